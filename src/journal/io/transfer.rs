//! Encodes a batch of a ledger [transfer](crate::ledger::io::driver::transfer) as records.
//!
//! A batch is sent the same way as journal copies. It starts with one record per source, by which
//! the receiver recognises it as a transfer.

use std::borrow::Cow;
use std::sync::Arc;

use crate::base::time::{Millis, UnixMillis};
use crate::election::group_state::{GroupRegistry, GroupState};
use crate::election::source_state::SourceState;
use crate::journal::io::summaries::build_record;
use crate::journal::record::{RecordContent, RecordKind};
use crate::ledger::io::body_reader::BodyReader;
use crate::ledger::io::driver::inherited::Inherited;
use crate::ledger::io::driver::transfer::{TransferBatch, TransferredRequest};
use crate::wire::remote_write::write_request::WriteRequest;

/// Encodes a batch. `common_head` must return a request's head without any endpoint's credentials.
pub fn encode(
    (batch, reader): (&TransferBatch, &mut BodyReader),
    (groups, group): (&GroupRegistry, &Arc<GroupState>),
    common_head: impl Fn(&WriteRequest) -> Option<Cow<'_, [u8]>>,
    time: UnixMillis,
) -> Vec<u8> {
    let (seats, mut bytes) = (groups.seats_of(group), Vec::new());
    let mut put = |source: &SourceState, content: RecordContent<'_>, time| {
        let seat = seats.iter().find(|seat| source.is_in_seat(seat.id)).unwrap_or(group);
        let mut record = build_record(seat, source, content, time);
        if !source.is_live() {
            record.source.summary.silence_max = Millis(0);
        }
        record.put_copy(&mut bytes);
    };
    for (source, slot) in &batch.sources {
        let slot = slot.map_or(u64::MAX, |slot| slot.0.into());
        put(source, RecordContent::plain(RecordKind::Source, slot, &[]), time);
    }
    if let Some((chunk, (source, _))) = batch.table.as_ref().zip(batch.sources.first()) {
        put(source, RecordContent::plain(RecordKind::Table, 0, chunk), time);
    }
    for it @ TransferredRequest { source, recorded, .. } in &batch.requests {
        let Some(inherited) = &it.write(reader) else { continue };
        // Never skips in practice: the heads that this proxy builds always parse.
        let Some(head) = inherited.request().and_then(&common_head) else { continue };
        match inherited {
            Inherited::Held(request) => put(source, RecordContent::held(request, &head), *recorded),
            Inherited::Sent(request) => put(source, RecordContent::sent(request, &head), *recorded),
            Inherited::Answered(_) | Inherited::Stored(..) => {}
        }
    }
    bytes
}
