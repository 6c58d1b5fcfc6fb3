//! The entries of the [label table](super::label_table), packed into 24 bytes each.
//!
//! ```text
//! check: key 60 | 1 | role 3      low: series 64      high: first cut 13 | shared 11 | series 40
//! ```
//!
//! Series arrive target by target, so neighbours have the same target. It is stored once for them,
//! and the entry holds its number in the chunk.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU16, AtomicU64, AtomicUsize, Ordering};

use crate::wire::remote_write::label_cache::{Cached, Identity, LabelSetKey};
use crate::wire::remote_write::samples::{Role, TargetId};
use crate::wire::remote_write::series::{SERIES_ID_BITS, SeriesId};

/// Entries that are allocated together: 48 KiB.
pub const CHUNK_ENTRIES: usize = 2048;
/// Memory of an entry, without its share of the values that it has in common with its neighbours.
pub const ENTRY_BYTES: usize = size_of::<Entry>();
/// The most memory of an entry: no neighbour has its target.
pub const ENTRY_BYTES_MAX: usize = ENTRY_BYTES + size_of::<Shared>();
/// Values of [`Shared`] that are allocated together. Most chunks need no more.
const BLOCK_SHARED: usize = 64;

/// The places in an entry's `high` of the number of its [`Shared`], and of its first cut. 13 bits
/// are left for the cut, and labels that have a key are shorter than 8 KiB.
const SHARED_SHIFT: u32 = SERIES_ID_BITS - u64::BITS;
const CUT_SHIFT: u32 = SHARED_SHIFT + CHUNK_ENTRIES.ilog2();

/// The kinds of series, indexed by the low bits of an entry's `check`. The last two are unused.
const ROLES: [Role; ROLE_MASK as usize + 1] = {
    use Role::{Alert, Counter, LoopbackCounter, Plain, Recorded, Up};
    [Plain, Recorded, Counter, LoopbackCounter, Up, Alert, Plain, Plain]
};
/// The bits of an entry's `check` that hold the kind of series.
const ROLE_MASK: u64 = 7;

/// Entries that any core may read. Each is written once, by the reader that reserved it.
#[derive(Debug)]
pub struct Chunk {
    entries: Box<[Entry; CHUNK_ENTRIES]>,
    shared: Box<[OnceLock<Box<[Shared; BLOCK_SHARED]>>; CHUNK_ENTRIES / BLOCK_SHARED]>,
    /// An entry adds at most one [`Shared`], so there is always room.
    shared_count: AtomicUsize,
}

#[derive(Debug, Default)]
struct Entry {
    /// A hash that verifies the key, and the kind of series. 0 until all else is written.
    check: AtomicU64,
    low: AtomicU64,
    high: AtomicU64,
}

/// The values that neighbouring entries have in common.
#[derive(Debug, Default)]
struct Shared {
    target: AtomicU64,
    /// The distance from the first cut to the second, or 0 without a second.
    cut_distance: AtomicU16,
}

/// The shared values that a reader wrote last.
#[derive(Debug, Default)]
pub struct LastShared {
    /// The number of its chunk, its target, and its distance of cuts.
    values: Option<(usize, TargetId, u16)>,
    number: usize,
}

impl Default for Chunk {
    fn default() -> Chunk {
        Chunk { entries: defaults(), shared: defaults(), shared_count: AtomicUsize::new(0) }
    }
}

impl Chunk {
    /// Returns the entry with this number in the table, if it has this key.
    #[inline(always)]
    pub fn read(&self, number: usize, key: LabelSetKey) -> Option<Cached> {
        let entry = &self.entries[number % CHUNK_ENTRIES];
        // Acquire: whoever sees the check sees all else, which never changes afterwards.
        let check = entry.check.load(Ordering::Acquire);
        if check & !ROLE_MASK != check_value(key) {
            return None;
        }
        let (low, high) = (entry.low.load(Ordering::Relaxed), entry.high.load(Ordering::Relaxed));
        let number = (high >> SHARED_SHIFT) as usize % CHUNK_ENTRIES;
        let shared = &self.shared[number / BLOCK_SHARED].get()?[number % BLOCK_SHARED];
        let identity = Identity {
            series: SeriesId::of_sum(u128::from(high) << u64::BITS | u128::from(low)),
            target: TargetId(shared.target.load(Ordering::Relaxed)),
            role: ROLES[(check & ROLE_MASK) as usize],
        };
        let first_cut = (high >> CUT_SHIFT) as u16;
        let cut_distance = shared.cut_distance.load(Ordering::Relaxed);
        Some(Cached { identity, first_cut, cut_distance })
    }

    /// Loads an entry into the processor's cache. The caller must keep the result from being
    /// optimised away.
    #[inline(always)]
    pub fn touch(&self, number: usize) -> u64 {
        self.entries[number % CHUNK_ENTRIES].check.load(Ordering::Relaxed)
    }

    /// Writes the entry with this number in the table. Returns the bytes that this allocated.
    pub fn write(
        &self,
        number: usize,
        (key, cached): (LabelSetKey, Cached),
        last: &mut LastShared,
    ) -> usize {
        let Cached { identity: Identity { series, target, role }, first_cut, cut_distance } =
            cached;
        let (values, mut allocated) = (Some((number / CHUNK_ENTRIES, target, cut_distance)), 0);
        if last.values != values {
            // Relaxed: only the numbers have to differ.
            let number = self.shared_count.fetch_add(1, Ordering::Relaxed);
            let block = &self.shared[number / BLOCK_SHARED];
            // As with chunks, the first user allocates, and no other reader waits for it.
            if number.is_multiple_of(BLOCK_SHARED) {
                allocated = size_of_val(&**block.get_or_init(defaults));
            }
            let Some(block) = block.get() else { return allocated };
            let shared = &block[number % BLOCK_SHARED];
            shared.target.store(target.0, Ordering::Relaxed);
            shared.cut_distance.store(cut_distance, Ordering::Relaxed);
            *last = LastShared { values, number };
        }
        let places = u64::from(first_cut) << CUT_SHIFT | (last.number as u64) << SHARED_SHIFT;
        let entry = &self.entries[number % CHUNK_ENTRIES];
        entry.low.store(series.0 as u64, Ordering::Relaxed);
        entry.high.store(places | (series.0 >> u64::BITS) as u64, Ordering::Relaxed);
        // Release: see `read`.
        entry.check.store(check_value(key) | role as u64, Ordering::Release);
        allocated
    }
}

/// Makes an array on the heap, without a copy on the stack.
fn defaults<T: Default, const LENGTH: usize>() -> Box<[T; LENGTH]> {
    let all: Box<[T]> = (0..LENGTH).map(|_| T::default()).collect();
    all.try_into().ok().expect("it has that length")
}

/// Returns a key's check value, which is never 0 and leaves the role bits free.
#[inline(always)]
fn check_value(LabelSetKey(key): LabelSetKey) -> u64 {
    (key as u64 ^ (key >> 64) as u64) & !ROLE_MASK | (ROLE_MASK + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unwritten_entry_is_not_taken_for_that_of_a_key_of_zeros() {
        let identity = Identity { series: SeriesId(7), target: TargetId(8), role: Role::Plain };
        let cached = Cached { identity, first_cut: 9, cut_distance: 0 };
        let (chunk, key) = (Chunk::default(), LabelSetKey(0));
        chunk.write(0, (key, cached), &mut LastShared::default());
        assert_eq!([0, 1].map(|number| chunk.read(number, key)), [Some(cached), None]);
    }
}
