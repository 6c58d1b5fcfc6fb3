//! Gives the records of another process to the ledgers: those of `--hold-dir`, copies and transfers.

use std::sync::Arc;

use crate::election::group_state::GroupState;
use crate::election::source_state::SourceState;
use crate::journal::io::summaries::{inherited_of, take_in};
use crate::journal::record::{COPY_SALT, Record, RecordKind, Records};
use crate::ledger::io::body_reader::BodyReader;
use crate::ledger::io::context::Moment;
use crate::ledger::io::request_ledger::inherited::Inherited;
use crate::ledger::io::request_ledger::transfer::Moving;
use crate::ledger::io::shared_ledger::{Ledgers, SharedLedger};
use crate::ledger::sources::Slot;
use crate::proxy::source_keys;
use crate::wire::http::reply::Refusal;
use crate::wire::remote_write::replica_labels::ReplicaLabels;
use crate::wire::remote_write::samples::Reading;

type Seated<'s> = (&'s Arc<GroupState>, &'s Arc<SourceState>);

/// Takes in a request of another node. `keep` gets the records that belong in `--hold-dir`.
pub fn on_batch(
    (ledgers, reader): (&Ledgers, &mut BodyReader),
    bytes: &[u8],
    labels: &Arc<ReplicaLabels>,
    at: Moment,
    mut keep: impl FnMut(Record<'_>, &Arc<GroupState>),
) -> Result<(), Refusal> {
    let (memory, mut records) = (&ledgers.context.memory, Records::of(bytes, COPY_SALT));
    let (mut has_room, mut is_transfer, mut slots) =
        (memory.has_room_for_copies(), false, Vec::new());
    for record in &mut records {
        let known = take_in(&ledgers.context.groups, &record.source, at.unix_now, at.now);
        let (seat, source) = known.map_err(|_| Refusal::TooManySources)?;
        match (record.content.kind, inherited_of(&record.content, labels)) {
            (RecordKind::Source, _) if !memory.has_room_for_transfers() => {
                return Err(Refusal::HoldFull);
            }
            (RecordKind::Source, _) => {
                (has_room, is_transfer) = (true, true);
                slots.extend(u16::try_from(record.content.id).map(|slot| (Slot(slot), source.id)));
            }
            (_, None) => {
                let taken = ledgers.of(&seat).lock().on_table(record.content.body, &slots, at);
                taken.map_err(|Moving| Refusal::ShuttingDown)?;
            }
            // Sent and answered requests cover held ones, and so make room.
            (_, Some(Inherited::Held(_))) if !has_room => {}
            (_, Some(inherited)) => {
                if is_transfer {
                    let (ledger, inherited, reading) =
                        read(ledgers, reader, (&seat, &source), inherited);
                    let request = (&inherited, record.time);
                    let taken = ledger.lock().on_transferred_request(&source, request, reading, at);
                    taken.map_err(|Moving| Refusal::ShuttingDown)?;
                } else {
                    inherit(ledgers, reader, (&seat, &source), inherited, at);
                }
                // After all nodes have restarted, this one may be the first to lead.
                keep(Record { time: at.unix_now, ..record }, &seat);
            }
        }
    }
    if !has_room {
        return Err(Refusal::HoldFull);
    }
    if records.rest().is_empty() { Ok(()) } else { Err(Refusal::CopiesUnreadable) }
}

/// Gives a record of an earlier process, or of the node that leads, to its group's ledger.
pub fn inherit(
    ledgers: &Ledgers,
    reader: &mut BodyReader,
    seated: Seated<'_>,
    inherited: Inherited,
    at: Moment,
) {
    let (ledger, inherited, reading) = read(ledgers, reader, seated, inherited);
    ledger.lock().on_inherited(seated.1, &inherited, reading, at);
}

/// Gives a record's request its source's key, and reads its samples.
fn read(
    ledgers: &Ledgers,
    reader: &mut BodyReader,
    (seat, source): Seated<'_>,
    inherited: Inherited,
) -> (Arc<SharedLedger>, Inherited, Option<Reading>) {
    let keyed = |request| source_keys::of_inherited(seat, &source.name, request);
    let inherited = match inherited {
        Inherited::Held(request) => Inherited::Held(keyed(request)),
        Inherited::Sent(request) => Inherited::Sent(keyed(request)),
        Inherited::Answered(digest) => Inherited::Answered(digest),
    };
    let ledger = ledgers.of(seat);
    let reading =
        inherited.request().and_then(|it| reader.read(it, None, &ledger.aliases()).ok()?.reading);
    (ledger, inherited, reading)
}
