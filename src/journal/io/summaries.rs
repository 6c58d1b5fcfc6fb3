//! From the state of a source to a record, and from a record of another process back.

use std::sync::Arc;

use crate::base::time::{Millis, UnixMillis};
use crate::election::group_state::{GroupRegistry, GroupState, RegistryFull};
use crate::election::group_view::{HandoverStage, NodeRole, ReplayFrom};
use crate::election::inherited::{InheritedSource, SeatSummary, SourceSummary};
use crate::election::progress::GroupProgress;
use crate::election::seats::seat_number;
use crate::election::source::SourceName;
use crate::election::source_state::SourceState;
use crate::handover::inherited_requests::Inherited;
use crate::journal::record::{Record, RecordContent, RecordKind, RecordSource};
use crate::wire::remote_write::replica_labels::ReplicaLabels;
use crate::wire::remote_write::write_request::WriteRequest;

/// The record of a request of a source in this seat. A file gives it its sequence.
pub fn record_of<'r>(
    seat: &GroupState,
    source: &SourceState,
    content: RecordContent<'r>,
    time: UnixMillis,
) -> Record<'r> {
    let heard = source.heard();
    let source = RecordSource {
        group: seat.seat_of.as_ref().unwrap_or(&seat.name).clone(),
        name: source.name.clone(),
        weight: heard.weight,
        address: heard.address,
        summary: SourceSummary {
            silence_max: source.silence_max_elsewhere(),
            clock_offset_ms: source.clock_offset_ms(),
            newest_sample: source.newest_sample(),
            whole_since: source.whole_since(),
            floor: seat.marks.delivered_before(),
            seat: seat_summary(seat, source, time),
        },
    };
    Record { sequence: 0, time, source, content }
}

fn seat_summary(seat: &GroupState, source: &SourceState, time: UnixMillis) -> Option<SeatSummary> {
    let (view, sources) = (**seat.view(), seat.sources());
    if view.role != NodeRole::Leader {
        return None;
    }
    let promoted = view.promoted.and_then(|at| sources.all.iter().find(|it| it.id == at.source));
    // The ticker's progress is a request behind, which may be a whole scrape interval.
    let is_sent = !matches!(view.stage, HandoverStage::Suspect { .. });
    let sent = promoted.filter(|_| is_sent).and_then(|it| it.newest_sample());
    let sent = sent.map_or(UnixMillis::MIN, |newest| newest.min(time));
    let replays_all = view.closed_plan().is_some_and(|plan| plan.replay_from == ReplayFrom::All);
    // A connection does not outlive its process.
    let stays = |name: &SourceName| !replays_all && !matches!(name, SourceName::Connection(..));
    Some(SeatSummary {
        number: seat.seat_of.as_ref().and_then(|_| seat_number(&seat.name)).unwrap_or(1),
        is_placed: source.is_placed(),
        epoch: view.epoch,
        promoted: promoted.map(|it| it.name.clone()).filter(stays),
        progress: seat.progress().map(|it| GroupProgress { newest: it.newest.max(sent), ..it }),
    })
}

/// True if nothing of this group is held here: its one source sends again whatever was not answered.
pub fn has_lone_source(seat: &GroupState) -> bool {
    seat.sources().all.len() < 2
        && seat.seat_of.is_none()
        && seat.seats.is_empty()
        && seat.view().closed_plan().is_none()
}

/// The source under which the sent requests of a seat are recorded.
pub fn sender_of(seat: &GroupState) -> Option<Arc<SourceState>> {
    let (view, sources) = (**seat.view(), seat.sources());
    let id = view.promoted.map(|promoted| promoted.source).or_else(|| view.plan()?.from);
    sources.all.iter().max_by_key(|it| (Some(it.id) == id, it.is_placed())).cloned()
}

/// Copies the request of a record into memory of its own.
pub fn inherited_of(content: &RecordContent<'_>, labels: &Arc<ReplicaLabels>) -> Inherited {
    let RecordContent { kind, protocol, id, head, body, .. } = *content;
    let request =
        || WriteRequest::new([head, body].concat(), head.len(), protocol).with_received_digest(id);
    match kind {
        RecordKind::HeldWithLabels if !labels.is_empty() => {
            Inherited::Held(request().with_replica_labels(labels.clone()))
        }
        RecordKind::Held | RecordKind::HeldWithLabels => Inherited::Held(request()),
        RecordKind::Sent => Inherited::Sent(request()),
        RecordKind::Answered => Inherited::Answered(id),
    }
}

/// Registers the source of a record, and notes what the record says of it.
pub fn take_in(
    groups: &GroupRegistry,
    told: &RecordSource,
    inherited: &Inherited,
    time: UnixMillis,
    now: Millis,
) -> Result<(Arc<GroupState>, Arc<SourceState>), RegistryFull> {
    let (seat, source) = groups.attach(&told.group, &told.name, told.weight, told.address)?;
    let held_since = matches!(inherited, Inherited::Held(_)).then_some(time);
    source.on_remote_write();
    source.on_inherited(InheritedSource {
        summary: told.summary.clone(),
        time,
        held_since,
        taken_in: now,
    });
    source.detach();
    Ok((seat, source))
}
