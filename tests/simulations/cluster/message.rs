//! Messages between the threads of a node.

use std::sync::Arc;

use highlander::election::group_state::GroupState;
use highlander::election::group_view::{Epoch, HandoverSide};
use highlander::election::source::SourceId;
use highlander::handover::kept_requests::{DeliveryOutcome, GatheredRequests, HeldWanted};
use highlander::handover::procedure::{FilterVerdict, LiveRequestId};
use highlander::handover::replay_dispatch::ReplayId;
use highlander::wire::remote_write::write_request::WriteRequest;

#[derive(Clone, Debug)]
pub enum Message {
    // To the coordinator.
    Changed(Arc<GroupState>),
    Gathered(Arc<GroupState>, Epoch, usize, GatheredRequests),
    Asked(Arc<GroupState>, LiveRequestId, HandoverSide, WriteRequest),
    Done(Arc<GroupState>, LiveRequestId, DeliveryOutcome),
    Sent(Arc<GroupState>, ReplayId, DeliveryOutcome),
    // To a core.
    Gather(Arc<GroupState>, usize, Epoch, HeldWanted),
    Send(Arc<GroupState>, usize, ReplayId, WriteRequest),
    Tell(Arc<GroupState>, LiveRequestId, FilterVerdict),
    Replayed(Arc<GroupState>, usize, Option<SourceId>),
}

impl Message {
    /// The channel of all threads that publish a view.
    pub const CHANGES: usize = 0;

    /// The channel from a core, and the one to it.
    pub fn from_core(core: usize) -> usize {
        1 + 2 * core
    }

    pub fn to_core(core: usize) -> usize {
        2 + 2 * core
    }
}
