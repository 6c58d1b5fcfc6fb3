//! The hand-over of one group: from the samples that the old source has delivered to those that the
//! new one may send.
//!
//! The order in which data goes out is its whole purpose. First come requests that the endpoint may
//! or may not have stored, then the held ones. Live requests follow through the filter, until the
//! new source has sent samples of every series.
//!
//! A promotion in the middle begins anew with everything the cores keep. The watermark knows what
//! was replayed meanwhile, so it is skipped, not sent twice.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use crate::base::limits::{
    BODIES_PER_TURN, DOUBTS_MAX, LOW_MARK_SPAN_MIN, PARK_MAX, SENDER_BACKOFF_MAX,
};
use crate::base::time::{Millis, Nanos, UnixMillis};
use crate::election::delivered_bounds::DeliveredBounds;
use crate::election::group_view::{Cause, Epoch, HandoverPlan, HandoverSide, ReplayFrom};
use crate::election::source::SourceId;
use crate::handover::delivery_clocks::{ClockOffsets, DeliveryClocks};
use crate::handover::kept_requests::{DeliveryOutcome, GatheredRequests, HeldWanted, KeptRequest};
use crate::handover::progress::{HandoverProgress, HandoverWait};
use crate::handover::replay::{FormerSources, doubted, read_spells, replay_order};
use crate::handover::replay_dispatch::{ReplayDispatch, ReplayId, ReplayedRequest};
use crate::handover::sample_filter::{
    BodyReader, FilterResult, FilteredRequest, NoteDelivered, SampleFilter,
};
use crate::handover::spells::SampleTimes;
use crate::wire::remote_write::write_request::WriteRequest;

/// Number of a live request that waits for its verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LiveRequestId {
    pub core: usize,
    /// The core's own count.
    pub number: u64,
}

/// A live request that waits for its verdict, or was sent after it.
#[derive(Debug)]
pub struct LiveRequest {
    pub id: LiveRequestId,
    pub side: HandoverSide,
    /// Without the samples that did not pass.
    pub request: WriteRequest,
}

/// The answer of an open hand-over to a live request.
#[derive(Clone, Debug)]
pub enum FilterVerdict {
    /// All samples are delivered, or are another source's to send: answered, not sent.
    Covered,
    Unchanged,
    /// Only this part is sent.
    Changed(WriteRequest),
    /// No hand-over is open: decide the route again.
    NotOpen,
}

/// Cost of one hand-over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HandoverCost {
    /// Time from the newest sample delivered before it to the newest one replayed.
    pub bridged: Millis,
    /// Number of replayed requests.
    pub bodies: u64,
    /// Replayed samples and histograms.
    pub replayed: u64,
    /// Samples and histograms of held requests that had been delivered already.
    pub skipped: u64,
    /// Samples and histograms that the endpoint rejected.
    pub lost: u64,
    /// Requests that could not be read, and were sent as they were.
    pub unreadable: u64,
    /// Time from the promotion to the endpoint's last answer to a held request.
    pub duration: Millis,
    /// The highest memory use, in bytes.
    pub peak_bytes: usize,
    /// False: no held request of the new source has a series that the old one has delivered, so they
    /// are no replicas of each other. `None`: not known.
    pub has_common_series: Option<bool>,
}

/// The fields of a log line.
impl fmt::Display for HandoverCost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HandoverCost { bridged, bodies, replayed, skipped, lost, duration, peak_bytes, .. } =
            self;
        write!(
            f,
            "bridged={bridged} bodies={bodies} replayed={replayed} skipped={skipped} lost={lost} \
             duration={duration} peak={peak_bytes}"
        )?;
        match self.unreadable {
            0 => Ok(()),
            unreadable => write!(f, " unreadable={unreadable}"),
        }
    }
}

/// Work for the coordinator.
#[derive(Debug)]
pub enum HandoverEffect {
    /// Ask every core for its kept requests.
    Gather(Epoch, HeldWanted),
    /// Send this to the endpoints, and tell how it ended.
    Send(ReplayId, WriteRequest),
    /// Answer a live request.
    Answer(LiveRequestId, FilterVerdict),
    /// Publish that the hand-over is open, tell the cores that all is replayed, and log the cost.
    Open(HandoverPlan, HandoverCost),
    /// Publish that the hand-over is over.
    End(HandoverPlan),
    /// Nothing to do for others; poll again.
    Continue,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Idle,
    Asking,
    /// Waiting for the cores' kept requests, and for requests under way.
    Gathering,
    /// Reading delivered requests into the watermark.
    Reading,
    Replaying,
    /// Live requests go through the filter.
    Open,
}

/// State of the hand-overs of one group. It lives for as long as there is something to remember.
#[derive(Debug)]
pub struct Handover {
    phase: Phase,
    plan: Option<HandoverPlan>,
    hold_window: Millis,
    began: Millis,
    /// Time when the new source last repeated a delivered sample, the fallback was dropped, or the
    /// hand-over opened.
    last_repeated: Millis,
    has_new_source_sent: bool,
    /// A request of the new source has to come again: repeated samples were filtered out of it.
    awaits_retry: bool,
    sample_filter: SampleFilter,
    /// Delivered requests that a core had no room for, not read yet.
    to_fold: VecDeque<KeptRequest>,
    cores_awaited: BTreeSet<usize>,
    gathered: GatheredRequests,
    /// Arrival of the newest gathered delivered request.
    delivered_until: Nanos,
    /// Requests delivered until then are not the promoted source's, but of those before it.
    promoted_after: Nanos,
    /// New sources of earlier hand-overs that were overtaken before their held requests were
    /// replayed. Requests they push later may have a hole before them.
    former_sources: FormerSources,
    to_filter: VecDeque<(HandoverSide, Option<SourceId>, KeptRequest)>,
    /// The old source whose requests were filtered last.
    old_source: Option<SourceId>,
    /// Digests of requests of old sources that may come again: they wait for the answer.
    may_come_again: BTreeSet<u128>,
    clocks: DeliveryClocks,
    /// Requests that go out next, as they are. The watermark counts them as delivered already.
    to_send: ReplayDispatch,
    live_waiting: VecDeque<LiveRequest>,
    live_sent: BTreeMap<LiveRequestId, LiveRequest>,
    /// Live requests of the new source that the endpoint may have stored without saying so.
    doubts: Vec<KeptRequest>,
    newest_before_replay: Option<UnixMillis>,
    forgotten_before: UnixMillis,
    cost: HandoverCost,
}

/// Rise of the floor after which the watermark is cleared of the series below it.
const FORGET_EVERY: Millis = Millis(10_000);

/// In this time each shard that has something to send has sent it: a batch waits for five seconds
/// at most, and so does another try. If none has repeated a sample, none has an old one left, of
/// whatever series.
const ALL_HEARD: Millis = Millis(LOW_MARK_SPAN_MIN.0 + SENDER_BACKOFF_MAX.0);

/// Requests of a fallback that are recognised if they come again.
const FALLBACK_REQUESTS_MAX: usize = 10_000;

impl Handover {
    /// `hold_window` limits the time for which a fallback's samples pass.
    pub fn new(hold_window: Millis) -> Handover {
        Handover {
            phase: Phase::Idle,
            plan: None,
            hold_window,
            began: Millis(0),
            last_repeated: Millis(0),
            has_new_source_sent: false,
            awaits_retry: false,
            sample_filter: SampleFilter::new(),
            to_fold: VecDeque::new(),
            cores_awaited: BTreeSet::new(),
            gathered: GatheredRequests::default(),
            delivered_until: Nanos(0),
            promoted_after: Nanos(0),
            former_sources: FormerSources::new(),
            to_filter: VecDeque::new(),
            old_source: None,
            may_come_again: BTreeSet::new(),
            clocks: DeliveryClocks::default(),
            to_send: ReplayDispatch::default(),
            live_waiting: VecDeque::new(),
            live_sent: BTreeMap::new(),
            doubts: Vec::new(),
            newest_before_replay: None,
            forgotten_before: UnixMillis::MIN,
            cost: HandoverCost::default(),
        }
    }

    /// The view has a new, closed hand-over.
    pub fn on_plan(
        &mut self,
        plan: HandoverPlan,
        bounds: DeliveredBounds,
        cores: usize,
        now: Millis,
    ) {
        if self.plan.is_some_and(|known| plan.epoch <= known.epoch) {
            return;
        }
        let is_sent = matches!(self.phase, Phase::Idle | Phase::Open);
        let before = self.plan.and_then(|before| before.to);
        // A source promoted for so short a time that its hand-over was never seen was overtaken
        // too.
        let unseen = self.plan.and(plan.from).filter(|from| Some(*from) != before);
        for source in before.filter(|_| !is_sent).into_iter().chain(unseen) {
            self.former_sources.insert(source, Nanos::from(now));
        }
        // Without a promoted source for a while, the new one follows the last, if that was promoted
        // here.
        let before = self.plan.filter(|_| plan.cause != Cause::Lead);
        let from = plan.from.or(before.and_then(|before| before.from));
        self.plan = Some(HandoverPlan { from, ..plan });
        self.phase = Phase::Asking;
        self.began = now;
        self.cores_awaited = (0..cores).collect();
        self.sample_filter.raise_bounds(bounds);
        self.cost = HandoverCost::default();
        self.gathered = GatheredRequests::default();
        self.to_filter.clear();
        self.to_send.interrupt();
    }

    /// The clocks of all sources have these offsets. To be called after [`Handover::on_plan`], if that
    /// has begun a hand-over.
    pub fn on_clocks(&mut self, offsets_ms: ClockOffsets) {
        let (from, to) = self.plan.map_or((None, None), |plan| (plan.from, plan.to));
        let by_ms = self.clocks.on_change(from, to, offsets_ms);
        if by_ms > 0 {
            self.sample_filter.lower_new_source(by_ms);
        }
    }

    /// See [`SampleFilter::set_common_interval`].
    pub fn set_common_interval(&mut self, interval: Option<Millis>) {
        self.sample_filter.set_common_interval(interval);
    }

    /// A core sends its kept requests. It may have released some before, as `bounds` say.
    pub fn on_gathered(
        &mut self,
        epoch: Epoch,
        core: usize,
        gathered: GatheredRequests,
        bounds: DeliveredBounds,
    ) {
        let is_asked = self.phase == Phase::Gathering && self.is_current(epoch);
        if is_asked && self.cores_awaited.remove(&core) {
            self.sample_filter.raise_bounds(bounds);
            self.gathered.delivered.extend(gathered.delivered);
            self.gathered.doubts.extend(gathered.doubts);
            self.gathered.held.extend(gathered.held);
        }
    }

    /// A core hands over delivered requests that it has no room for.
    pub fn on_folded(&mut self, delivered: Vec<KeptRequest>) {
        self.to_fold.extend(delivered);
    }

    /// The floor covers requests that arrived before this, and the cores have released theirs. If more is handed over
    /// than can be read, the memory would else stay full of them, and standbys be refused.
    pub fn drop_unfolded(&mut self, before: Nanos) {
        while self.phase == Phase::Idle
            && self.to_fold.front().is_some_and(|kept| kept.arrived < before)
        {
            self.to_fold.pop_front();
        }
    }

    /// The promoted source has delivered everything up to these bounds.
    pub fn on_released(&mut self, bounds: DeliveredBounds) {
        if self.phase != Phase::Idle {
            return;
        }
        self.sample_filter.raise_bounds(bounds);
        if bounds.floor >= self.forgotten_before.after(FORGET_EVERY) {
            self.forgotten_before = bounds.floor;
            self.sample_filter.forget_below_floor();
        }
        if self.sample_filter.is_empty() {
            self.doubts = Vec::new();
        }
    }

    /// Another node leads the group now, or none. Work that is left is the next leader's; a request under way
    /// comes to its end. The watermark stays: live requests of a hand-over are kept nowhere else. It counts
    /// replayed requests before they are sent, so what is not sent yet stays, too, for the case that this node
    /// leads again.
    pub fn on_lead_lost(&mut self) {
        if self.phase == Phase::Idle
            && self.sample_filter.is_empty()
            && !self.to_send.has_under_way()
        {
            return;
        }
        self.phase = Phase::Idle;
        self.gathered = GatheredRequests::default();
        self.former_sources = FormerSources::new();
        self.to_filter = VecDeque::new();
        self.doubts = Vec::new();
        self.to_send.interrupt();
    }

    /// A live request waits for its verdict.
    pub fn on_live_request(
        &mut self,
        id: LiveRequestId,
        side: HandoverSide,
        request: WriteRequest,
    ) {
        self.live_waiting.push_back(LiveRequest { id, side, request });
    }

    /// A live request was sent, or was not.
    pub fn on_live_done(
        &mut self,
        reader: &mut BodyReader,
        id: LiveRequestId,
        outcome: DeliveryOutcome,
    ) {
        let Some(live) = self.live_sent.remove(&id) else { return };
        self.awaits_retry |= matches!(outcome, DeliveryOutcome::Unsent | DeliveryOutcome::Doubtful);
        match (outcome, live.side) {
            (DeliveryOutcome::Acknowledged | DeliveryOutcome::Rejected, side) => {
                let clock = match side {
                    HandoverSide::New => self.clocks.under_way(),
                    HandoverSide::Old => self.clocks.of(self.fallback()),
                };
                self.sample_filter.set_clock(clock);
                // An unreadable body was sent as it was.
                let _ = self.sample_filter.note_delivered(reader, side, &live.request);
            }
            (DeliveryOutcome::Unsent, _) => {}
            // The new source sends the same again. Until then no other source may send these
            // series, unless the new one dies.
            (DeliveryOutcome::Doubtful, HandoverSide::New) => {
                let _ = self.sample_filter.reserve_for_new_source(reader, &live.request);
                self.doubt(live.request);
            }
            // The new source may send the same series next: this request must be certain before.
            (DeliveryOutcome::Doubtful, HandoverSide::Old) => {
                self.sample_filter.set_clock(self.clocks.of(self.fallback()));
                let _ = self.sample_filter.note_delivered(reader, HandoverSide::Old, &live.request);
                self.to_send.push(ReplayedRequest::unread(live.request));
            }
        }
    }

    fn doubt(&mut self, request: WriteRequest) {
        let is_known = self.doubts.iter().any(|doubt| doubt.request.has_same_body(&request));
        if !is_known && self.doubts.len() < DOUBTS_MAX {
            self.doubts.push(KeptRequest { arrived: Nanos::default(), request });
        }
    }

    /// The endpoint does not take so many samples of a replayed request.
    pub fn on_dropped(&mut self, id: ReplayId, samples: u64) {
        self.to_send.on_dropped(id, samples);
        self.cost.lost += samples;
    }

    /// A replayed request has been answered, or has failed.
    pub fn on_sent(&mut self, id: ReplayId, outcome: DeliveryOutcome, now: Millis) {
        match outcome {
            DeliveryOutcome::Acknowledged => {
                self.cost.replayed += self.to_send.on_answered(id, now)
            }
            DeliveryOutcome::Rejected => self.cost.lost += self.to_send.on_answered(id, now),
            DeliveryOutcome::Doubtful | DeliveryOutcome::Unsent => {
                return self.to_send.on_failed(id, now);
            }
        }
        self.cost.bodies += 1;
    }

    /// The current hand-over, or the last one.
    pub fn plan(&self) -> Option<HandoverPlan> {
        self.plan
    }

    /// `None`: no hand-over is under way. Live requests wait until it is open, and are refused after
    /// [`PARK_MAX`]. An open one first gives up the fallback, then the old samples.
    pub fn progress(&self, now: Millis) -> Option<HandoverProgress> {
        let waits_for = match self.phase {
            Phase::Idle => return None,
            _ if self.to_send.has_failed() => HandoverWait::Endpoint,
            Phase::Asking | Phase::Gathering => HandoverWait::Answer,
            Phase::Reading => HandoverWait::Reading,
            Phase::Replaying => HandoverWait::Replay,
            Phase::Open if now.since(self.last_repeated) < ALL_HEARD => HandoverWait::OldSamples,
            Phase::Open => HandoverWait::LiveRequests,
        };
        let open_max = match self.phase {
            Phase::Open => self.hold_window.times(2).after(ALL_HEARD),
            Phase::Idle | Phase::Asking | Phase::Gathering | Phase::Reading | Phase::Replaying => {
                Millis(0)
            }
        };
        let due = self.began.after(PARK_MAX).after(open_max);
        Some(HandoverProgress { began: self.began, due, waits_for })
    }

    /// Nothing is handed over, and nothing is remembered.
    pub fn is_idle(&self) -> bool {
        self.phase == Phase::Idle
            && self.bytes() == 0
            && self.live_waiting.is_empty()
            && self.doubts.is_empty()
            && self.live_sent.is_empty()
            && !self.to_send.has_under_way()
    }

    /// Allocated bytes of the watermark and of requests to be read into it. The cores count the
    /// replayed requests.
    pub fn bytes(&self) -> usize {
        let folding: usize = self.to_fold.iter().map(|kept| kept.request.bytes_allocated()).sum();
        self.watermark_bytes() + folding
    }

    pub fn watermark_bytes(&self) -> usize {
        self.sample_filter.bytes()
    }

    /// The next effect. Call it until there is none.
    pub fn poll(&mut self, reader: &mut BodyReader, now: Millis) -> Option<HandoverEffect> {
        if let Some((id, request)) = self.to_send.poll_retry(now) {
            return Some(HandoverEffect::Send(id, request));
        }
        if !self.to_fold.is_empty() {
            self.fold(reader);
            return Some(HandoverEffect::Continue);
        }
        if self.phase != Phase::Open
            && let Some(live) = self.live_waiting.pop_front()
        {
            return Some(HandoverEffect::Answer(live.id, FilterVerdict::NotOpen));
        }
        match self.phase {
            Phase::Idle => None,
            Phase::Asking => self.ask_cores(),
            Phase::Gathering => {
                let is_complete = self.cores_awaited.is_empty()
                    && self.live_sent.is_empty()
                    && !self.to_send.has_under_way();
                is_complete.then(|| {
                    // Reading goes from the back, and so from the oldest on: the watermark learns the
                    // scrape intervals from it.
                    self.gathered.delivered.sort_by_key(|kept| Reverse(kept.arrived));
                    let newest = self.gathered.delivered.first().map(|kept| kept.arrived);
                    self.delivered_until = self.delivered_until.max(newest.unwrap_or_default());
                    self.phase = Phase::Reading;
                    HandoverEffect::Continue
                })
            }
            Phase::Reading => Some(self.read_delivered(reader)),
            Phase::Replaying => self.poll_replay(reader, now),
            Phase::Open => self.poll_open(reader, now),
        }
    }

    fn is_current(&self, epoch: Epoch) -> bool {
        self.plan.is_some_and(|plan| plan.epoch == epoch)
    }

    fn fold(&mut self, reader: &mut BodyReader) {
        let dropped = self.sample_filter.bounds().dropped_until;
        let some = self.to_fold.len().min(BODIES_PER_TURN);
        let some: Vec<KeptRequest> = self.to_fold.drain(..some).collect();
        for kept in some.into_iter().filter(|kept| kept.arrived >= dropped) {
            self.note_delivered(reader, &kept);
        }
        if self.to_fold.is_empty() {
            self.to_fold = VecDeque::new();
        }
    }

    /// Notes a delivered request, and whether it is the promoted source's. An unreadable body was
    /// forwarded as it was, and belongs to no series.
    fn note_delivered(&mut self, reader: &mut BodyReader, kept: &KeptRequest) {
        self.sample_filter.set_clock(self.clocks.at(kept.arrived));
        let _ = match kept.arrived > self.promoted_after {
            true => self.sample_filter.note_promoted(reader, &kept.request),
            false => self.sample_filter.note_delivered(reader, HandoverSide::Old, &kept.request),
        };
    }

    fn fallback(&self) -> Option<SourceId> {
        self.plan?.fallback
    }

    fn ask_cores(&mut self) -> Option<HandoverEffect> {
        let plan = self.plan?;
        self.phase = Phase::Gathering;
        let wanted = match plan.replay_from {
            ReplayFrom::All => HeldWanted::All,
            ReplayFrom::Successor => {
                HeldWanted::Of(self.former_sources.keys().copied().chain(plan.to).collect())
            }
        };
        Some(HandoverEffect::Gather(plan.epoch, wanted))
    }

    /// Reads some delivered requests. After the last the order of the replay is fixed.
    fn read_delivered(&mut self, reader: &mut BodyReader) -> HandoverEffect {
        let dropped = self.sample_filter.bounds().dropped_until;
        let from = self.gathered.delivered.len().saturating_sub(BODIES_PER_TURN);
        let some = self.gathered.delivered.split_off(from);
        for kept in some.into_iter().rev().filter(|kept| kept.arrived >= dropped) {
            self.note_delivered(reader, &kept);
        }
        if self.gathered.delivered.is_empty() {
            self.order_replay(reader);
            self.phase = Phase::Replaying;
        }
        HandoverEffect::Continue
    }

    fn order_replay(&mut self, reader: &mut BodyReader) {
        // Another node may have led meanwhile, and have delivered what this one had left.
        let floor_ms = self.sample_filter.bounds().held_floor.0;
        let is_older = |times: SampleTimes| times.newest_ms < floor_ms;
        self.to_send.retain_waiting(|request| !reader.times_of(request).is_some_and(is_older));
        let mut gathered = std::mem::take(&mut self.gathered);
        // The doubts stay until all is replayed: this hand-over may be overtaken before.
        gathered.doubts.extend(self.doubts.iter().cloned());
        self.to_filter = replay_order(gathered, self.plan, &self.former_sources, |held| {
            read_spells(held, reader)
        });
        self.cost.has_common_series = self.has_common_series(reader);
        self.sample_filter.forget_taken_over();
        self.old_source = self.doubted();
        if !self.former_sources.is_empty() {
            self.sample_filter.on_other_old_source();
        }
        self.promoted_after = self.delivered_until;
        self.clocks.on_delivered_until(self.delivered_until);
        self.newest_before_replay = self.sample_filter.newest();
        let old_source = self.old_source;
        let doubts = self
            .to_filter
            .iter()
            .take_while(|(side, source, _)| *side == HandoverSide::Old && *source == old_source);
        self.may_come_again =
            doubts.take(FALLBACK_REQUESTS_MAX).map(|(.., kept)| kept.request.digest()).collect();
        let held: usize =
            self.to_filter.iter().map(|(.., kept)| kept.request.bytes_allocated()).sum();
        self.cost.peak_bytes = self.sample_filter.bytes() + held;
    }

    /// Compares some held requests of the new source, from the oldest to the newest, with the series
    /// of the old one.
    fn has_common_series(&self, reader: &mut BodyReader) -> Option<bool> {
        let are_two = |plan: &HandoverPlan| {
            plan.cause != Cause::Lead && plan.from.is_some() && plan.from != plan.to
        };
        // After an overtaken hand-over, the delivered series may be of either source.
        self.plan.filter(are_two).filter(|_| self.former_sources.is_empty())?;
        let of_new = self.to_filter.iter().filter(|(side, ..)| *side == HandoverSide::New);
        let held: Vec<&WriteRequest> = of_new.map(|(.., kept)| &kept.request).collect();
        let step = held.len().div_ceil(BODIES_PER_TURN).max(1);
        self.sample_filter.has_common_series(reader, held.into_iter().step_by(step))
    }

    fn poll_replay(&mut self, reader: &mut BodyReader, now: Millis) -> Option<HandoverEffect> {
        // While one request is under way the next is filtered: it counts as delivered, and is sent
        // whatever happens.
        if !self.to_send.has_waiting() && !self.to_filter.is_empty() {
            self.filter_some(reader);
            return Some(HandoverEffect::Continue);
        }
        if self.to_send.has_waiting() || self.to_send.has_under_way() {
            return self.send_next(now);
        }
        self.phase = Phase::Open;
        self.doubts = Vec::new();
        self.last_repeated = now;
        self.has_new_source_sent = false;
        self.former_sources.clear();
        let newest = self.sample_filter.newest().zip(self.newest_before_replay);
        let bridged = newest.map_or(0, |(to, from)| u64::try_from(to.0 - from.0).unwrap_or(0));
        let duration = now.since(self.began);
        let cost = HandoverCost { bridged: Millis(bridged), duration, ..self.cost };
        self.plan.map(|plan| HandoverEffect::Open(plan, cost))
    }

    fn send_next(&mut self, now: Millis) -> Option<HandoverEffect> {
        self.to_send.poll_next(now).map(|(id, request)| HandoverEffect::Send(id, request))
    }

    fn filter_some(&mut self, reader: &mut BodyReader) {
        for _ in 0..BODIES_PER_TURN {
            let Some((side, source, kept)) = self.to_filter.pop_front() else { return };
            self.before_filter(side, source);
            // The source has sent its doubtful requests again, and got an answer to some.
            self.sample_filter.set_repeated(source == self.doubted());
            let filtered =
                self.sample_filter.filter(reader, side, NoteDelivered::AtOnce, &kept.request);
            let Ok(FilterResult { passed, passed_points: points, skipped_points: skipped }) =
                filtered
            else {
                self.cost.unreadable += 1;
                return self.to_send.push(ReplayedRequest::unread(kept.request));
            };
            self.cost.skipped += skipped;
            let request = match passed {
                FilteredRequest::Nothing => continue,
                FilteredRequest::All => kept.request,
                FilteredRequest::Some(request) => request,
            };
            let series = reader.passed_series();
            return self.to_send.push(ReplayedRequest { request, points, series });
        }
    }

    fn doubted(&self) -> Option<SourceId> {
        doubted(self.plan, &self.former_sources)
    }

    fn before_filter(&mut self, side: HandoverSide, source: Option<SourceId>) {
        let plan = self.plan.map(|plan| match side {
            HandoverSide::New => plan.to,
            HandoverSide::Old => source.or(plan.from),
        });
        self.sample_filter.set_clock(self.clocks.of(plan.flatten()));
        if side == HandoverSide::Old && source != self.old_source {
            self.old_source = source;
            self.sample_filter.on_other_old_source();
        }
    }

    fn poll_open(&mut self, reader: &mut BodyReader, now: Millis) -> Option<HandoverEffect> {
        if self.to_send.has_under_way() {
            return None;
        }
        if self.live_sent.is_empty()
            && let Some(effect) = self.send_next(now)
        {
            return Some(effect);
        }
        if let Some(effect) = self.poll_live(reader, now) {
            return Some(effect);
        }
        if std::mem::take(&mut self.awaits_retry) {
            self.last_repeated = now;
        }
        let mut plan = self.plan?;
        let quiet = now.since(self.last_repeated);
        if quiet >= self.hold_window && plan.fallback.take().is_some() {
            // The new source may still repeat the fallback's last samples, so the filter stays for
            // a while.
            (self.plan, self.last_repeated) = (Some(plan), now);
            return None;
        }
        // Without a fallback, the new source only has to be done with old samples.
        let is_all_taken_over = self.sample_filter.series_not_taken_over() == 0
            || plan.fallback.is_none() && self.has_new_source_sent;
        // A node that took the lead and knows of no deliveries has nothing to filter.
        let is_nothing_known = plan.cause == Cause::Lead && self.sample_filter.is_empty();
        let is_over = plan.to.is_none()
            || is_nothing_known
            || quiet >= self.hold_window
            || quiet >= ALL_HEARD && is_all_taken_over;
        if !is_over
            || !self.live_sent.is_empty()
            || !self.live_waiting.is_empty()
            || self.to_send.has_waiting()
        {
            return None;
        }
        self.may_come_again = BTreeSet::new();
        self.sample_filter.join_new_source();
        self.phase = Phase::Idle;
        Some(HandoverEffect::End(plan))
    }

    /// Requests of the new source go out side by side, one of the fallback alone. So two sources
    /// never have samples of one series under way.
    fn poll_live(&mut self, reader: &mut BodyReader, now: Millis) -> Option<HandoverEffect> {
        let old_is_out = self.live_sent.values().any(|live| live.side == HandoverSide::Old);
        let may_go = match self.live_waiting.front()?.side {
            HandoverSide::New => !old_is_out && !self.to_send.has_waiting(),
            HandoverSide::Old => self.live_sent.is_empty() && !self.to_send.has_waiting(),
        };
        if !may_go {
            return None;
        }
        let live = self.live_waiting.pop_front()?;
        self.has_new_source_sent |= live.side == HandoverSide::New;
        if live.side == HandoverSide::Old && self.plan.is_none_or(|plan| plan.fallback.is_none()) {
            return Some(HandoverEffect::Answer(live.id, FilterVerdict::Covered));
        }
        self.before_filter(live.side, self.fallback());
        if live.side == HandoverSide::Old {
            let is_first = self.may_come_again.len() < FALLBACK_REQUESTS_MAX
                && self.may_come_again.insert(live.request.digest());
            self.sample_filter.set_repeated(!is_first);
        }
        let verdict =
            match self.sample_filter.filter(reader, live.side, NoteDelivered::Later, &live.request)
            {
                Err(_) => FilterVerdict::Unchanged,
                Ok(filtered) => {
                    if live.side == HandoverSide::New && filtered.skipped_points > 0 {
                        // The new source repeats a delivered sample: its next ones may be old too.
                        self.last_repeated = now;
                    }
                    match filtered.passed {
                        FilteredRequest::Nothing => FilterVerdict::Covered,
                        FilteredRequest::All => FilterVerdict::Unchanged,
                        FilteredRequest::Some(request) => FilterVerdict::Changed(request),
                    }
                }
            };
        let request = match &verdict {
            FilterVerdict::Covered | FilterVerdict::NotOpen => None,
            FilterVerdict::Unchanged => Some(live.request.clone()),
            FilterVerdict::Changed(request) => Some(request.clone()),
        };
        if let Some(request) = request {
            self.live_sent.insert(live.id, LiveRequest { request, ..live });
        }
        Some(HandoverEffect::Answer(live.id, verdict))
    }
}

#[cfg(test)]
#[path = "procedure_end_tests.rs"]
mod end_tests;
#[cfg(test)]
#[path = "procedure_tests.rs"]
mod tests;
