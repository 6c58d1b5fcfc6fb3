//! Messages between the cores and the hand-over coordinator, and the one way to change a group's
//! view.
//!
//! A request that is forwarded or held sends none of them.

use std::io::Write as _;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use crossbeam::channel::Sender;
use crossbeam::queue::SegQueue;

use crate::base::time::{Millis, Nanos};
use crate::election::group_state::{GroupRegistry, GroupState};
use crate::election::group_view::{Epoch, Event, HandoverSide};
use crate::election::source::SourceId;
use crate::election::source_state::SourceState;
use crate::handover::inherited_requests::Inherited;
use crate::handover::kept_requests::{DeliveryOutcome, GatheredRequests, HeldWanted, KeptRequest};
use crate::handover::procedure::{FilterVerdict, LiveRequestId};
use crate::handover::replay_dispatch::ReplayId;
use crate::runtime::log::Log;
use crate::wire::remote_write::write_request::WriteRequest;

/// Message of the coordinator to one core.
#[derive(Debug)]
pub enum CoordinatorToCore {
    /// Send back what is kept, once nothing is in flight.
    Gather(Arc<GroupState>, Epoch, HeldWanted),
    /// Send this to the endpoints, and tell how it ended.
    Send(Arc<GroupState>, ReplayId, WriteRequest),
    /// The answer to a live request.
    Verdict(Arc<GroupState>, LiveRequestId, FilterVerdict),
    /// All held requests of the new source have been sent.
    Replayed(Arc<GroupState>, Option<SourceId>),
    /// Have the series listed of what is kept of a source.
    List(Arc<GroupState>, SourceId),
    /// Keep a request of an earlier process. It was found at this time, before any other came.
    Inherit(Arc<GroupState>, SourceId, Inherited, Nanos),
    /// Move the held requests of a source to another seat.
    Move { source: SourceId, from: Arc<GroupState>, to: Arc<GroupState> },
}

/// Message of a core, or of a thread that has changed a view, to the coordinator.
#[derive(Debug)]
pub enum CoreToCoordinator {
    ViewChanged(Arc<GroupState>),
    /// The requests that core number `usize` keeps, for the hand-over of this epoch.
    Gathered(Arc<GroupState>, Epoch, usize, GatheredRequests),
    /// Delivered requests that a core has no room for.
    Folded(Arc<GroupState>, Vec<KeptRequest>),
    /// A live request waits for its verdict.
    LiveRequest(Arc<GroupState>, LiveRequestId, HandoverSide, WriteRequest),
    /// A live request was sent after its verdict, or was not.
    LiveRequestDone(Arc<GroupState>, LiveRequestId, DeliveryOutcome),
    /// A request of a source whose series are listed.
    Listed(Arc<GroupState>, SourceId, WriteRequest),
    /// The answer to [`CoordinatorToCore::Send`], and the number of samples that were dropped.
    ReplaySent(Arc<GroupState>, ReplayId, DeliveryOutcome, u64),
}

impl CoreToCoordinator {
    pub fn group(&self) -> &Arc<GroupState> {
        match self {
            CoreToCoordinator::ViewChanged(group)
            | CoreToCoordinator::Gathered(group, ..)
            | CoreToCoordinator::Folded(group, _)
            | CoreToCoordinator::LiveRequest(group, ..)
            | CoreToCoordinator::LiveRequestDone(group, ..)
            | CoreToCoordinator::Listed(group, ..)
            | CoreToCoordinator::ReplaySent(group, ..) => group,
        }
    }
}

/// Applies an event to the view of a group. A change is counted, logged and told to the
/// coordinator. False: the event changes nothing.
///
/// Parked requests read the new view when their core is woken next.
pub fn publish(
    groups: &GroupRegistry,
    log: &Log,
    coordinator: &Sender<CoreToCoordinator>,
    group: &Arc<GroupState>,
    event: Event,
    silence: Millis,
) -> bool {
    let Some(change) = group.on_event(event, silence) else { return false };
    if let Some(cause) = change.cause() {
        groups.add_promotion(cause);
    }
    for line in change.log_lines().into_iter().chain(change.pin_log_line()) {
        log.info(&line);
    }
    // The coordinator ends after all threads that call this.
    let _ = coordinator.send(CoreToCoordinator::ViewChanged(group.clone()));
    true
}

/// Gives a source its place in another seat of its group, with all that is held of it. False: that seat has
/// just been forgotten.
pub fn move_source(
    groups: &GroupRegistry,
    cores: &[Arc<CoreMailbox>],
    source: &Arc<SourceState>,
    [from, to]: [&Arc<GroupState>; 2],
) -> bool {
    if !groups.move_source(source, from, to) {
        return false;
    }
    for core in cores {
        let (from, to) = (from.clone(), to.clone());
        core.send(CoordinatorToCore::Move { source: source.id, from, to });
    }
    true
}

/// The way to one core for other threads: messages of hand-overs, and the socket that wakes it.
#[derive(Debug)]
pub struct CoreMailbox {
    messages: SegQueue<CoordinatorToCore>,
    waker: UnixStream,
}

impl CoreMailbox {
    /// The core reads the other end of `waker`.
    pub fn new(waker: UnixStream) -> CoreMailbox {
        CoreMailbox { messages: SegQueue::new(), waker }
    }

    /// Needs no bound: there are never more messages than replayed requests in flight, and live
    /// requests that wait.
    pub fn send(&self, message: CoordinatorToCore) {
        self.messages.push(message);
        self.wake();
    }

    /// The next message; for the core itself.
    pub fn take(&self) -> Option<CoordinatorToCore> {
        self.messages.pop()
    }

    /// Wakes the core: for a beat, or because something waits for it.
    pub fn wake(&self) {
        // A full pipe means that it will wake anyway.
        let _ = (&self.waker).write(&[1]);
    }
}
