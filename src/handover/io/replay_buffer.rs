//! The replay buffer of one core: requests kept for hand-overs, by group, and the tasks that wait
//! for one.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};

use crossbeam::channel::Sender;

use crate::base::limits::{LISTED_REQUESTS_MAX, LONE_SOURCE_BYTES_MAX, SURVEYED_REQUESTS_MAX};
use crate::base::time::{Millis, Nanos, UnixMillis};
use crate::election::delivery_marks::{KeptExtent, KeptKind};
use crate::election::group_state::GroupState;
use crate::election::group_view::{Cause, Epoch, HandoverSide, NodeRole};
use crate::election::source::{GroupId, SourceId};
use crate::election::source_state::SourceState;
use crate::handover::inherited_requests::{Inherited, InheritedRequests, Resender};
use crate::handover::io::messages::CoreToCoordinator;
use crate::handover::kept_requests::{
    DeliveryOutcome, GroupRequests, HeldWanted, KeptRequest, SentRequest,
};
use crate::handover::low_mark::MemoryPressure;
use crate::handover::memory::MemoryShare;
use crate::handover::procedure::{FilterVerdict, LiveRequestId};
use crate::runtime::buffers::BodyPool;
use crate::runtime::clock::{Clock, DeadlineSlot, Elapsed, WaitKind};
use crate::runtime::metrics::{Counter, Counters};
use crate::runtime::pending_replies::PendingReplies;
use crate::wire::remote_write::write_request::WriteRequest;

/// One group's part of a core's replay buffer.
pub struct GroupBuffer {
    group: Arc<GroupState>,
    requests: RefCell<GroupRequests>,
    inherited: RefCell<InheritedRequests>,
}

pub struct ReplayBuffer {
    core: usize,
    groups: RefCell<HashMap<GroupId, Rc<GroupBuffer>>>,
    memory_share: MemoryShare,
    body_pool: BodyPool,
    coordinator: Sender<CoreToCoordinator>,
    clock: Clock,
    verdicts: PendingReplies<FilterVerdict>,
    parked: RefCell<ParkedTasks>,
}

/// Tasks that wait for the core to be woken, each once, in the order in which they came.
#[derive(Default)]
struct ParkedTasks {
    wakers: Vec<Waker>,
    /// Addresses of the same tasks.
    tasks: HashSet<usize>,
}

impl ParkedTasks {
    fn add(&mut self, waker: &Waker) {
        if self.tasks.insert(waker.data().addr()) {
            self.wakers.push(waker.clone());
        }
    }
}

impl ReplayBuffer {
    pub fn new(
        core: usize,
        memory_share: MemoryShare,
        body_pool: BodyPool,
        coordinator: Sender<CoreToCoordinator>,
        clock: Clock,
    ) -> ReplayBuffer {
        ReplayBuffer {
            core,
            groups: RefCell::default(),
            memory_share,
            body_pool,
            coordinator,
            clock,
            verdicts: PendingReplies::new(),
            parked: RefCell::default(),
        }
    }

    pub fn group_buffer(&self, group: &Arc<GroupState>) -> Rc<GroupBuffer> {
        let mut buffers = self.groups.borrow_mut();
        let new = || {
            Rc::new(GroupBuffer {
                group: group.clone(),
                requests: RefCell::default(),
                inherited: RefCell::default(),
            })
        };
        buffers.entry(group.id).or_insert_with(new).clone()
    }

    pub fn pressure(&self) -> MemoryPressure {
        self.memory_share.pressure()
    }

    pub fn coordinator(&self) -> &Sender<CoreToCoordinator> {
        &self.coordinator
    }

    /// Never waits. The memory for kept requests, and the number of connections, bound what is
    /// under way.
    pub fn tell_coordinator(&self, message: CoreToCoordinator) {
        // The coordinator ends after the cores.
        let _ = self.coordinator.send(message);
    }

    /// A request of the promoted source goes to the endpoint.
    pub fn on_sent(&self, buffer: &GroupBuffer, source: &SourceState, first: Option<UnixMillis>) {
        buffer.requests.borrow_mut().on_sent(source.id, first);
    }

    /// The endpoint has answered, or has not: the request is kept as delivered, or as a doubt.
    pub fn on_forwarded(
        &self,
        buffer: &GroupBuffer,
        source: &SourceState,
        sent: SentRequest,
        outcome: DeliveryOutcome,
        counters: &Counters,
        look: impl FnOnce(&WriteRequest) -> Option<UnixMillis>,
    ) {
        let ((now, nanos), is_certain) = (self.clock.both(), outcome.is_certain());
        if is_certain && buffer.group.marks.is_surveyed() {
            self.survey(buffer, source.id, &sent.kept.request);
        } else if source.is_being_listed() || is_certain && source.is_listed_alone() {
            // While the endpoint is down, refused requests are all that tells whose replica a standby is.
            self.list(buffer, source.id, &sent.kept.request);
        }
        self.change(buffer, |requests| {
            if is_certain {
                requests.on_acknowledged(sent, now);
            } else if requests.on_doubtful(sent, now, look) {
                counters.add(Counter::DoubtsForgotten, 1);
            }
        });
        self.drop_delivered(buffer, nanos, counters);
        if !is_certain || source.has_doubts() {
            source.set_doubts(self.core, buffer.requests.borrow().doubts());
        }
        if is_certain && self.pressure() >= MemoryPressure::Fold {
            self.fold(buffer, counters);
        }
        self.gather(buffer);
    }

    /// The endpoint has answered, and the request is not kept. See [`GroupRequests::may_forget`].
    pub fn on_unkept(
        &self,
        buffer: &GroupBuffer,
        source: &SourceState,
        first: Option<UnixMillis>,
        bytes: usize,
        counters: &Counters,
    ) {
        let (now, nanos) = self.clock.both();
        buffer.requests.borrow_mut().on_unkept(first, bytes, now);
        buffer.group.marks.on_dropped(nanos, self.clock.unix_now());
        counters.add(Counter::DeliveredDropped, 1);
        if source.has_doubts() {
            source.set_doubts(self.core, 0);
        }
        self.gather(buffer);
    }

    /// An empty buffer for a request that may be kept.
    pub fn body_buffer(&self, bytes: usize) -> Vec<u8> {
        let idle_bytes = self.body_pool.bytes();
        let body_buffer = self.body_pool.take(bytes);
        self.memory_share.change(idle_bytes, self.body_pool.bytes());
        body_buffer
    }

    /// False if not even a request of the promoted source can be kept.
    pub fn may_forward(&self, buffer: &GroupBuffer, request: &WriteRequest) -> bool {
        self.pressure() < MemoryPressure::Over || buffer.requests.borrow().is_in_doubt(request)
    }

    /// False if a standby's request can't be kept: memory is full, or its samples could not be compared
    /// with the delivered ones later.
    pub fn has_room_for(
        &self,
        buffer: &GroupBuffer,
        source: &SourceState,
        request: &WriteRequest,
    ) -> bool {
        // Also without room: there may be some as soon as the place of the source is known.
        if source.is_being_listed() {
            self.list(buffer, source.id, request);
        }
        self.pressure() < MemoryPressure::Full && self.reaches_back(buffer)
    }

    /// Keeps a standby's request, after [`ReplayBuffer::has_room_for`].
    pub fn hold(&self, buffer: &GroupBuffer, source: &SourceState, request: WriteRequest) {
        let kept = KeptRequest { arrived: self.clock.nanos(), request };
        self.change(buffer, |requests| requests.hold(source.id, kept));
    }

    /// Keeps a request that another process has held or sent.
    pub fn inherit(
        &self,
        group: &Arc<GroupState>,
        source: SourceId,
        inherited: Inherited,
        arrived: Nanos,
    ) {
        let buffer = self.group_buffer(group);
        let kept = |request| KeptRequest { arrived, request };
        match inherited {
            Inherited::Held(request) => self.change(&buffer, |it| it.hold(source, kept(request))),
            Inherited::Sent(request) => {
                self.change_inherited(&buffer, |it| it.on_sent(source, kept(request)))
            }
            Inherited::Answered(digest) => buffer.inherited.borrow_mut().on_answered(digest),
        }
        self.memory_share.excuse_overdraft();
    }

    /// Has the coordinator list the series of a request. If it is busy, they come again.
    fn list(&self, buffer: &GroupBuffer, source: SourceId, request: &WriteRequest) {
        if self.coordinator.len() < LISTED_REQUESTS_MAX {
            let group = buffer.group.clone();
            self.tell_coordinator(CoreToCoordinator::Listed(group, source, request.clone()));
        }
    }

    /// Like [`ReplayBuffer::list`], but a slow series may not come again.
    fn survey(&self, buffer: &GroupBuffer, source: SourceId, request: &WriteRequest) {
        if self.coordinator.len() >= SURVEYED_REQUESTS_MAX {
            return buffer.group.marks.on_passed_survey();
        }
        self.tell_coordinator(CoreToCoordinator::Listed(
            buffer.group.clone(),
            source,
            request.clone(),
        ));
    }

    /// Has the coordinator list what is kept of a source.
    pub fn on_list(&self, group: &Arc<GroupState>, source: SourceId) {
        let buffer = self.group_buffer(group);
        let view = **group.view();
        // After another promotion, only new requests tell whether a source has lost series.
        let is_new = || group.sources().all.iter().any(|it| it.id == source && !it.is_placed());
        let is_promoted = view.promoted.is_some_and(|promoted| promoted.source == source)
            && (view.epoch == Epoch::FIRST || is_new());
        let latest = buffer.requests.borrow().latest_of(source, is_promoted);
        latest.iter().for_each(|request| self.list(&buffer, source, request));
    }

    /// Moves what is held of a source to another group.
    pub fn on_move(&self, source: SourceId, from: &Arc<GroupState>, to: &Arc<GroupState>) {
        let (from, to, mut held) = (self.group_buffer(from), self.group_buffer(to), Vec::new());
        from.inherited.borrow_mut().move_to(source, &mut to.inherited.borrow_mut());
        self.change(&from, |requests| held = requests.take_held(source));
        self.change(&to, |requests| {
            held.into_iter().for_each(|kept| requests.hold(source, kept));
        });
    }

    fn reaches_back(&self, buffer: &GroupBuffer) -> bool {
        buffer.group.marks.can_tell_apart(self.clock.unix_now())
    }

    pub fn on_gather(&self, group: &Arc<GroupState>, epoch: Epoch, wanted: HeldWanted) {
        let buffer = self.group_buffer(group);
        buffer.requests.borrow_mut().on_gather(epoch, wanted);
        self.gather(&buffer);
    }

    pub fn on_replayed(&self, group: &Arc<GroupState>, to: Option<SourceId>) {
        let buffer = self.group_buffer(group);
        self.change(&buffer, |requests| requests.on_replayed(to));
        self.change_inherited(&buffer, InheritedRequests::on_replayed);
        for source in &group.sources().all {
            source.set_doubts(self.core, 0);
        }
    }

    /// Releases requests, and publishes the low mark of this core.
    pub fn on_beat(&self, counters: &Counters) {
        let now = self.clock.now();
        let buffers: Vec<Rc<GroupBuffer>> = self.groups.borrow().values().cloned().collect();
        for buffer in buffers {
            self.release_covered(&buffer, now, counters);
        }
        let idle_bytes = self.body_pool.bytes();
        self.body_pool.on_kept(self.memory_share.bytes());
        self.body_pool.on_beat();
        self.memory_share.change(idle_bytes, self.body_pool.bytes());
        // A forgotten group has replayed its held requests, and needs its delivered ones no more.
        let is_used = |buffer: &Rc<GroupBuffer>| {
            let is_empty =
                buffer.requests.borrow().is_empty() && buffer.inherited.borrow().bytes() == 0;
            let is_of_use = !buffer.group.is_forgotten() && !is_empty;
            Rc::strong_count(buffer) > 1 || is_of_use
        };
        self.groups.borrow_mut().retain(|_, buffer| {
            let is_used = is_used(buffer);
            if !is_used {
                let bytes = buffer.requests.borrow().bytes() + buffer.inherited.borrow().bytes();
                self.memory_share.change(bytes, 0);
            }
            is_used
        });
    }

    fn release_covered(&self, buffer: &GroupBuffer, now: Millis, counters: &Counters) {
        let group = &buffer.group;
        if let Some(promoted) = group.view().promoted {
            let span = group.marks.low_mark_span();
            let low = buffer.requests.borrow_mut().low_mark(promoted.source, now, span);
            group.marks.set_core_low_mark(self.core, low);
        }
        let mark = self.clock.nanos_at(group.marks.unneeded_before());
        let idle_bytes = self.body_pool.bytes();
        let sources = group.sources();
        // If they are no replicas, nobody else delivers their samples.
        let unplaced = match group.view().role {
            NodeRole::Leader | NodeRole::LeaderUnknown => group.unplaced(),
            _ => Vec::new(),
        };
        self.change(buffer, |requests| {
            requests.release_but_of(&unplaced, mark, |kept| {
                kept.request
                    .into_buffer()
                    .into_iter()
                    .for_each(|body_buffer| self.body_pool.give(body_buffer));
            });
        });
        self.memory_share.change(idle_bytes, self.body_pool.bytes());
        // Inherited requests can't be folded. Without old ones only the intervals of slow series are unknown.
        let early = (self.pressure() >= MemoryPressure::Fold)
            .then(|| self.clock.nanos_at(group.marks.delivered_before()));
        self.change_inherited(buffer, |inherited| {
            inherited.release(early.map_or(mark, |it| it.max(mark)))
        });
        let is_alone = sources.all.len() <= 1 && !sources.all.iter().any(|it| it.is_being_listed());
        buffer.requests.borrow_mut().set_alone(is_alone, LONE_SOURCE_BYTES_MAX);
        self.drop_delivered(buffer, self.clock.nanos(), counters);
        self.publish_kept(buffer);
    }

    fn publish_kept(&self, buffer: &GroupBuffer) {
        let requests = buffer.requests.borrow();
        let held = KeptExtent { bytes: requests.held_bytes(), since: requests.held_since() };
        let (bytes, since) = (requests.delivered_bytes(), requests.delivered_since());
        buffer.group.marks.set_kept(self.core, KeptKind::Held, held);
        buffer.group.marks.set_kept(self.core, KeptKind::Delivered, KeptExtent { bytes, since });
    }

    fn drop_delivered(&self, buffer: &GroupBuffer, now: Nanos, counters: &Counters) {
        let mut dropped = None;
        self.change(buffer, |requests| {
            dropped = requests.drop_delivered(LONE_SOURCE_BYTES_MAX, now)
        });
        if let Some(dropped) = dropped {
            buffer.group.marks.on_dropped(dropped, self.clock.unix_at(dropped));
            counters.add(Counter::DeliveredDropped, 1);
        }
    }

    /// Hands the older half of the delivered requests to the coordinator, which reads them.
    fn fold(&self, buffer: &GroupBuffer, counters: &Counters) {
        let mut folded = Vec::new();
        self.change(buffer, |requests| folded = requests.take_older_delivered());
        counters.add(Counter::DeliveredFolded, folded.len() as u64);
        self.tell_coordinator(CoreToCoordinator::Folded(buffer.group.clone(), folded));
    }

    fn gather(&self, buffer: &GroupBuffer) {
        let gathered = buffer.requests.borrow_mut().poll_gathered();
        if let Some((epoch, mut gathered)) = gathered {
            let resender = match buffer.group.view().plan() {
                Some(plan) if plan.cause == Cause::Lead && plan.to.is_some() => Resender::Source,
                Some(_) | None => Resender::Handover,
            };
            buffer.inherited.borrow_mut().gather(resender, &mut gathered);
            self.tell_coordinator(CoreToCoordinator::Gathered(
                buffer.group.clone(),
                epoch,
                self.core,
                gathered,
            ));
        }
    }

    fn change(&self, buffer: &GroupBuffer, change: impl FnOnce(&mut GroupRequests)) {
        let mut requests = buffer.requests.borrow_mut();
        let before = requests.bytes();
        change(&mut requests);
        self.memory_share.change(before, requests.bytes());
    }

    fn change_inherited(&self, buffer: &GroupBuffer, change: impl FnOnce(&mut InheritedRequests)) {
        let mut inherited = buffer.inherited.borrow_mut();
        let before = inherited.bytes();
        change(&mut inherited);
        self.memory_share.change(before, inherited.bytes());
    }

    /// Asks the coordinator for the verdict on a live request, and waits for it.
    pub async fn ask_coordinator(
        &self,
        group: &Arc<GroupState>,
        side: HandoverSide,
        request: WriteRequest,
        slot: &DeadlineSlot,
        due: Millis,
    ) -> Result<(LiveRequestId, FilterVerdict), Elapsed> {
        let pending = self.verdicts.open();
        let id = LiveRequestId { core: self.core, number: pending.number };
        self.tell_coordinator(CoreToCoordinator::LiveRequest(group.clone(), id, side, request));
        let reply = slot.within(due, WaitKind::Busy, pending.received()).await;
        reply.map(|verdict| (id, verdict))
    }

    /// A verdict that no request waits for any more counts as unsent.
    pub fn on_verdict(&self, group: Arc<GroupState>, id: LiveRequestId, verdict: FilterVerdict) {
        if self.verdicts.deliver(id.number, verdict).is_err() {
            self.tell_coordinator(CoreToCoordinator::LiveRequestDone(
                group,
                id,
                DeliveryOutcome::Unsent,
            ));
        }
    }

    /// Waits until the core has been woken: the view may have changed.
    pub async fn wait_for_change(&self, slot: &DeadlineSlot, due: Millis) -> Result<(), Elapsed> {
        let mut is_back = false;
        let turned = poll_fn(|context| {
            if std::mem::replace(&mut is_back, true) {
                return Poll::Ready(());
            }
            self.parked.borrow_mut().add(context.waker());
            Poll::Pending
        });
        slot.within(due, WaitKind::Busy, turned).await
    }

    /// Wakes a task together with the parked ones. For a poll that other things wake too.
    pub fn wake_with_parked(&self, waker: &Waker) {
        self.parked.borrow_mut().add(waker);
    }

    /// Lets the parked requests read the view again.
    pub fn wake_parked(&self) {
        let ParkedTasks { wakers, mut tasks } = self.parked.take();
        // The set keeps its allocation.
        tasks.clear();
        self.parked.borrow_mut().tasks = tasks;
        wakers.into_iter().for_each(Waker::wake);
    }
}

// Not the `Ref` itself is given out: a caller that kept it would make the next change panic.
impl GroupBuffer {
    /// See [`GroupRequests::may_forget`].
    pub fn may_forget(&self, outcome: DeliveryOutcome) -> bool {
        self.requests.borrow().may_forget(outcome)
    }

    /// See [`GroupRequests::keeps_nothing`].
    pub fn keeps_nothing(&self) -> bool {
        self.requests.borrow().keeps_nothing()
    }
}
