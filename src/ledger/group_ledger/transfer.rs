//! Exports the series table and held samples to another node, and imports another node's.
//!
//! ```text
//! chunk: hash probe 16 | is last 1 | tracked since 16 | usual sources 2 | age of that 8 | entries
//! entry: identity 16 | see `Series::export`
//! ```
//!
//! Entries are sent in table order, which is scrape order, so look-ups are as fast on the next
//! leader.

use bytes::{Buf as _, BufMut as _};

use super::{GroupLedger, minute_of, time_of};
use crate::base::limits::COPIES_BATCH_BYTES;
use crate::base::time::{Millis, UnixMillis};
use crate::election::source::SourceId;
use crate::ledger::rule::TrackedSince;
use crate::ledger::state::held::{Custody, HeldRequest, RequestId, State};
use crate::ledger::state::series::EXPORTED_BYTES;
use crate::ledger::state::sources::Slot;
use crate::ledger::state::table::FREE;
use crate::wire::remote_write::samples::Sample;
use crate::wire::remote_write::series::SeriesId;

const HEAD_BYTES: usize = 43;
const ENTRY_BYTES: usize = size_of::<SeriesId>() + EXPORTED_BYTES;
const CHUNK_ENTRIES: usize = COPIES_BATCH_BYTES / ENTRY_BYTES;

/// A table export in progress.
#[derive(Debug)]
pub struct TableExport {
    /// The upper 64 bits of each entry's series ID, which the entries themselves do not store.
    series_id_upper_halves: Vec<u64>,
    exported: usize,
}

/// The unsettled samples of a request.
#[derive(Debug)]
pub struct Unsettled {
    pub request: RequestId,
    pub has_waiting: bool,
    /// The indices of the samples that the endpoints may have stored.
    pub in_doubt: Vec<u32>,
}

impl GroupLedger {
    /// Starts exporting the series table to another node. A series that is added before the
    /// export has ended is left out.
    pub fn begin_export(&self) -> TableExport {
        TableExport { series_id_upper_halves: self.table.series_id_upper_halves(), exported: 0 }
    }

    /// Returns the next chunk, and whether it is the last. `probe` is the hash of a fixed series,
    /// which shows whether both nodes hash alike.
    pub fn export(&self, export: &mut TableExport, probe: u128, now: Millis) -> (Vec<u8>, bool) {
        let (from, all) = (export.exported, export.series_id_upper_halves.len());
        export.exported = all.min(from + CHUNK_ENTRIES);
        let is_last = export.exported == all;
        let mut chunk = Vec::with_capacity(HEAD_BYTES + (export.exported - from) * ENTRY_BYTES);
        chunk.put_u128(probe);
        chunk.put_u8(u8::from(is_last));
        chunk.put_i64(self.tracked_since.time);
        chunk.put_i64(self.tracked_since.gapless_until);
        chunk.put_u16(self.usual_sources.count as u16);
        chunk.put_u64(now.since(self.usual_sources.seen_at).0);
        let halves = export.series_id_upper_halves[from..export.exported].iter();
        for (half, series) in halves.zip(self.table.entries_from(from)).filter(|it| *it.0 != FREE) {
            chunk.put_u64(*half);
            chunk.put_u64(series.key);
            series.export(&mut chunk);
        }
        (chunk, is_last)
    }

    /// Imports a chunk, unless the other node hashes differently. `sources` maps that node's slots.
    /// For the last chunk, returns that node's `tracked_since`, after which this table is complete.
    pub fn import(
        &mut self,
        chunk: &[u8],
        sources: &[(Slot, SourceId)],
        probe: u128,
        now: Millis,
    ) -> Option<TrackedSince> {
        let (mut head, entries) = chunk.split_at_checked(HEAD_BYTES)?;
        (head.get_u128() == probe).then_some(())?;
        let is_last = head.get_u8() == 1;
        let tracked_since = TrackedSince {
            time: head.get_i64().max(TrackedSince::ALWAYS.time).min(self.present),
            gapless_until: head.get_i64(),
        };
        self.usual_sources.merge(usize::from(head.get_u16()), now.since(Millis(head.get_u64())));
        let unknown = self.sources.unknown();
        let slots =
            sources.iter().filter_map(|(there, id)| Some((*there, self.sources.slot_of(*id)?)));
        let slots: Vec<(Slot, Slot)> = slots.collect();
        let slot_here = |there: Slot| slots.iter().find(|it| it.0 == there).map(|it| it.1);
        for entry in entries.as_chunks::<ENTRY_BYTES>().0 {
            let (id, exported) = (entry.first_chunk()?, entry.last_chunk()?);
            let index = self.table.find_or_add(SeriesId(u128::from_be_bytes(*id)));
            let series = &mut self.table[index];
            series.import(exported, slot_here, unknown);
            series.minute = minute_of(now);
            if let Some(stored) = series.stored().newest {
                let source = &mut self.sources[stored.source()];
                source.duplicates_until =
                    source.duplicates_until.max(stored.time().min(self.present));
                let stored = UnixMillis(stored.time().min(self.present));
                self.newest_stored = self.newest_stored.max(Some(stored));
            }
            self.drop_covered(index, now);
        }
        is_last.then_some(tracked_since)
    }

    /// Returns the unsettled samples of the requests that match, oldest request first.
    pub fn unsettled(&self, is_meant: impl Fn(RequestId, Custody) -> bool) -> Vec<Unsettled> {
        let of = |held: &HeldRequest| {
            let places = (0..).zip(&held.samples);
            let in_doubt =
                places.filter(|it| matches!(it.1.state, State::InFlight | State::Refused(_)));
            Unsettled {
                request: held.id,
                has_waiting: held.samples.iter().any(|it| it.state == State::Waiting),
                in_doubt: in_doubt.map(|(place, _)| place).collect(),
            }
        };
        let mut all: Vec<_> = self
            .held
            .iter()
            .filter(|it| is_meant(it.1.id, it.1.custody))
            .map(|it| of(it.1))
            .collect();
        all.sort_unstable_by_key(|it| it.request);
        all
    }

    /// Records that these samples came through another node, and may also arrive directly.
    pub fn expect_duplicates(&mut self, source: SourceId, samples: &[Sample]) {
        let (slot, newest) = (self.slot(source), samples.iter().map(time_of).max());
        let until = &mut self.sources[slot].duplicates_until;
        *until = newest.map_or(*until, |newest| newest.min(self.present).max(*until));
    }

    pub fn slot_of(&self, source: SourceId) -> Option<Slot> {
        self.sources.slot_of(source)
    }
}
