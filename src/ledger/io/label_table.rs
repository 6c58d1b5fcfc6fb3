//! The [label cache](crate::wire::remote_write::label_cache) of the process, which all cores use without a lock.
//!
//! A sender's requests arrive over any of its connections, so per-core caches would each hold every
//! series. In this table, entries are appended once and never change. They are stored in the order
//! in which their series first arrived, which is also the order of later scrapes, so the index is
//! needed only where a request moves on to another target.
//!
//! Nothing is removed. A table that is full or an hour old is replaced by an empty one of the
//! required size, and each series is parsed again. The table uses at most half of the
//! `--hold-memory` that the ledgers leave free.
//!
//! An entry is checked by 61 bits of its key, and found in the index by 20 to 32 others.

use std::ops::Range;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwap, Guard};

use crate::base::time::Millis;
use crate::ledger::io::label_chunk::{
    CHUNK_ENTRIES, Chunk, ENTRY_BYTES, ENTRY_BYTES_MAX, LastShared,
};
use crate::ledger::state::table::EntryPredictor;
use crate::wire::remote_write::label_cache::{Cached, LabelCache, LabelSetKey, PREFETCHED_MAX};

/// How often the table is replaced, to forget ended series and learn the current order.
const RENEWED_EVERY: Millis = Millis(60 * 60_000);
/// The table is also replaced once the series of one entry in so many have moved to other nodes.
const LEFT_PARTS: usize = 8;
/// Entries that a reader reserves at once, so that those of two cores don't interleave.
const RUN_ENTRIES: usize = 128;
const ENTRIES_MIN: usize = 4 * CHUNK_ENTRIES;
/// The low bits of an index slot that hold an entry's number. The others hold part of the key's
/// hash.
const NUMBER_BITS: u32 = 25;
const ENTRIES_MAX: usize = (1 << NUMBER_BITS) - CHUNK_ENTRIES;
/// The most memory per cached series: an entry, and its one and a third slots in the index.
const SERIES_BYTES_MAX: usize = ENTRY_BYTES_MAX + (4 * size_of::<AtomicU32>()).div_ceil(3);
/// Nine keys in ten are within so many slots of their first one.
const NEAR_SLOTS: usize = 4;
/// Slots of the index in the smallest page of memory.
const SLOTS_PER_PAGE: usize = 4096 / size_of::<AtomicU32>();

/// A lock-free cache from a series' encoded labels to its ID, shared by all cores.
#[derive(Debug)]
pub struct LabelTable(ArcSwap<Table>);

/// One generation of the label cache. It only grows, and is eventually replaced as a whole.
#[derive(Debug)]
struct Table {
    generation: u64,
    /// When the table was created.
    made: Millis,
    chunks: Box<[OnceLock<Chunk>]>,
    /// Open-addressed, and at most three quarters full. 0 is a free slot.
    index: Box<[AtomicU32]>,
    /// The number of entries that readers have asked for. Keeps rising when the table is full.
    wanted: AtomicUsize,
    /// The number of series whose groups have moved to other nodes.
    left: AtomicUsize,
    /// The memory that the chunks have taken for their entries' targets.
    target_bytes: AtomicUsize,
}

/// One reader's position in the table, kept between requests.
#[derive(Debug, Default)]
pub struct Cursor {
    generation: u64,
    /// Predicts the entry of the next series from the order of earlier scrapes.
    trail: EntryPredictor,
    /// The entry numbers that this reader has reserved for new series.
    reserved: Range<usize>,
    last_shared: LastShared,
}

/// The table, as one reader uses it for one request.
pub struct OpenTable<'c> {
    table: Guard<Arc<Table>>,
    cursor: &'c mut Cursor,
}

impl Default for LabelTable {
    fn default() -> LabelTable {
        LabelTable(ArcSwap::from_pointee(Table::new(0, Millis(0), ENTRIES_MIN)))
    }
}

impl LabelTable {
    pub fn open<'c>(&self, cursor: &'c mut Cursor) -> OpenTable<'c> {
        let table = self.0.load();
        if cursor.generation != table.generation {
            *cursor = Cursor { generation: table.generation, ..Cursor::default() };
        }
        OpenTable { table, cursor }
    }

    pub fn bytes(&self) -> usize {
        self.0.load().bytes()
    }

    /// Records that a group with so many series has moved to other nodes.
    pub fn on_series_left(&self, series: usize) {
        self.0.load().left.fetch_add(series, Ordering::Relaxed);
    }

    /// Replaces the table if necessary. Only one thread may call this, and not an event loop,
    /// because it initialises a whole index.
    pub fn on_tick(&self, free_bytes: usize, now: Millis) {
        let table = self.0.load();
        let bytes_max = free_bytes / 2;
        // Size a new table for half of `bytes_max`, so that it is not replaced each time the free
        // memory changes.
        let affordable = (bytes_max / 2 / SERIES_BYTES_MAX).clamp(ENTRIES_MIN, ENTRIES_MAX);
        let (wanted, capacity) = (table.wanted(), table.capacity());
        let left = table.left.load(Ordering::Relaxed).min(wanted);
        let is_due = left > wanted / LEFT_PARTS
            || wanted > capacity && affordable >= capacity / 2 * 3
            || table.bytes() > bytes_max && capacity > ENTRIES_MIN
            || now.since(table.made) >= RENEWED_EVERY;
        if is_due {
            let entries = (wanted - left).saturating_mul(2).clamp(ENTRIES_MIN, affordable);
            self.0.store(Arc::new(Table::new(table.generation + 1, now, entries)));
        }
    }
}

impl Table {
    fn new(generation: u64, made: Millis, entries: usize) -> Table {
        let chunks = entries / CHUNK_ENTRIES;
        let index: Box<[_]> =
            (0..chunks * CHUNK_ENTRIES * 4 / 3).map(|_| AtomicU32::new(0)).collect();
        // The allocator hands out zeros without touching their pages. A request would then take a
        // page fault for each of its series, and stall its core for 20 ms.
        index.iter().step_by(SLOTS_PER_PAGE).for_each(|slot| slot.store(0, Ordering::Relaxed));
        Table {
            generation,
            made,
            chunks: (0..chunks).map(|_| OnceLock::new()).collect(),
            index,
            wanted: AtomicUsize::new(0),
            left: AtomicUsize::new(0),
            target_bytes: AtomicUsize::new(0),
        }
    }

    fn capacity(&self) -> usize {
        self.chunks.len() * CHUNK_ENTRIES
    }

    fn wanted(&self) -> usize {
        // Relaxed: a counter that guards no other data.
        self.wanted.load(Ordering::Relaxed)
    }

    fn bytes(&self) -> usize {
        let entry_bytes = self.wanted().min(self.capacity()) * ENTRY_BYTES;
        entry_bytes + self.target_bytes.load(Ordering::Relaxed) + size_of_val(&*self.index)
    }

    /// Returns the chunk of the entry with this number.
    #[inline(always)]
    fn chunk(&self, number: usize) -> Option<&Chunk> {
        self.chunks.get(number / CHUNK_ENTRIES)?.get()
    }

    /// Returns the first slot of a key in the index.
    fn home(&self, LabelSetKey(key): LabelSetKey) -> usize {
        (((key as u64 >> 32) * self.index.len() as u64) >> 32) as usize
    }

    /// Returns the index slots in linear probing order, from the key's first slot on.
    fn probe(&self, key: LabelSetKey) -> impl Iterator<Item = &AtomicU32> {
        let (before, from_home) = self.index.split_at(self.home(key));
        from_home.iter().chain(before)
    }
}

// The index is accessed relaxed: a slot is only a hint, and each entry is checked by itself.
impl LabelCache for OpenTable<'_> {
    #[inline]
    fn guess(&mut self, key: LabelSetKey) -> Option<Cached> {
        let table = &**self.table;
        self.cursor.trail.guess(|number| table.chunk(number)?.read(number, key))
    }

    fn find(&mut self, key: LabelSetKey) -> Option<Cached> {
        let slots = self.table.probe(key).map(|it| it.load(Ordering::Relaxed));
        let tagged = slots.take_while(|it| *it != 0).filter(|it| it >> NUMBER_BITS == key_tag(key));
        let (number, cached) = tagged
            .map(slot_entry_number)
            .find_map(|number| Some((number, self.table.chunk(number)?.read(number, key)?)))?;
        self.cursor.trail.on_found(number);
        Some(cached)
    }

    /// Loads the slots, and then their entries. Without a branch between them, their cache misses overlap.
    fn find_most(
        &mut self,
        keys: &[LabelSetKey; PREFETCHED_MAX],
    ) -> [Option<Cached>; PREFETCHED_MAX] {
        let table = &**self.table;
        let near = keys.map(|key| {
            let slots = table.index[table.home(key)..].first_chunk();
            slots.map_or([0; NEAR_SLOTS], |it| it.each_ref().map(|it| it.load(Ordering::Relaxed)))
        });
        let numbers: [usize; PREFETCHED_MAX] = std::array::from_fn(|place| {
            let choose = |later, slot: &u32| {
                std::hint::select_unpredictable(
                    slot >> NUMBER_BITS == key_tag(keys[place]),
                    *slot,
                    later,
                )
            };
            slot_entry_number(near[place].iter().rfold(0, choose))
        });
        let chunks = numbers.map(|it| table.chunk(it));
        let touched = chunks.iter().zip(numbers).filter_map(|(it, at)| it.map(|it| it.touch(at)));
        std::hint::black_box(touched.fold(0, |all, it| all ^ it));
        let found = std::array::from_fn(|place| chunks[place]?.read(numbers[place], keys[place]));
        found
            .iter()
            .rposition(Option::is_some)
            .inspect(|last| self.cursor.trail.on_found(numbers[*last]));
        found
    }

    fn add(&mut self, key: LabelSetKey, cached: Cached) {
        let OpenTable { table, cursor } = self;
        let number = cursor.reserved.next().unwrap_or_else(|| {
            // Relaxed: only the numbers have to differ.
            let first = table.wanted.fetch_add(RUN_ENTRIES, Ordering::Relaxed);
            cursor.reserved = first + 1..first + RUN_ENTRIES;
            first
        });
        let Some(chunk) = table.chunks.get(number / CHUNK_ENTRIES) else { return };
        // The reader with the chunk's first entry allocates it. Other readers do not block on that,
        // and leave their series uncached until the next scrape.
        let entries = match number % CHUNK_ENTRIES {
            0 => Some(chunk.get_or_init(Chunk::default)),
            _ => chunk.get(),
        };
        let Some(entries) = entries else { return };
        if let bytes @ 1.. = entries.write(number, (key, cached), &mut cursor.last_shared) {
            table.target_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        let slot = key_tag(key) << NUMBER_BITS | (number as u32 + 1);
        let free = table.probe(key).filter(|it| it.load(Ordering::Relaxed) == 0);
        let mut taken =
            free.map(|it| it.compare_exchange(0, slot, Ordering::Relaxed, Ordering::Relaxed));
        taken.find(Result::is_ok);
    }
}

/// Returns the 7 bits of a key that its index slot stores, to skip most other entries unread.
fn key_tag(LabelSetKey(key): LabelSetKey) -> u32 {
    (key >> 64) as u32 >> NUMBER_BITS
}

/// Returns the entry number in a slot, or an out-of-range number for a free slot.
fn slot_entry_number(slot: u32) -> usize {
    (slot as usize % (1 << NUMBER_BITS)).wrapping_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::remote_write::series::{Identity, Role, SeriesHasher, SeriesId, TargetId};

    const FREE: usize = 1 << 30;

    /// Returns series of which half have a target of their own.
    fn all_series(count: usize) -> Vec<(LabelSetKey, Cached)> {
        series_of_targets(count, |number| if number % 5000 < 2500 { number } else { number / 70 })
    }

    fn series_of_targets(count: usize, target: fn(usize) -> usize) -> Vec<(LabelSetKey, Cached)> {
        let hasher = SeriesHasher::new(1);
        let series = |number: usize| {
            let [key, series] = [b"k", b"s"].map(|it| hasher.sum(&[(it, &number.to_le_bytes())]));
            let identity = Identity {
                series: SeriesId::of_sum(series),
                target: TargetId((target(number) as u64).wrapping_neg()),
                role: [
                    Role::Plain,
                    Role::Recorded,
                    Role::Counter,
                    Role::LoopbackCounter,
                    Role::Up,
                    Role::Alert,
                ][number % 6],
            };
            let (first_cut, cut_distance) = ((number % 8192) as u16, (number / 900) as u16);
            (LabelSetKey(key), Cached { identity, first_cut, cut_distance })
        };
        (0..count).map(series).collect()
    }

    /// Looks each series up as a reader does. Returns how many were guessed, and how many were found.
    fn scrape(
        table: &LabelTable,
        cursor: &mut Cursor,
        all: &[(LabelSetKey, Cached)],
    ) -> [usize; 2] {
        let (mut open, mut counts) = (table.open(cursor), [0; 2]);
        for some in all.as_chunks().0.iter().take(10) {
            let found = table.open(&mut Cursor::default()).find_most(&some.map(|it| it.0));
            assert!(
                found.iter().zip(some).all(|(found, it)| found.is_none_or(|found| found == it.1))
            );
        }
        for (key, identity) in all {
            let guessed = open.guess(*key);
            match guessed.or_else(|| open.find(*key)) {
                Some(found) => {
                    assert_eq!(found, *identity);
                    counts[usize::from(guessed.is_none())] += 1;
                }
                None => open.add(*key, *identity),
            }
        }
        counts
    }

    #[test]
    fn the_order_of_the_last_scrape_is_guessed_and_any_other_is_found() {
        let (table, mut all) = (LabelTable::default(), all_series(5000));
        assert_eq!(scrape(&table, &mut Cursor::default(), &all), [0, 0]);
        assert_eq!(scrape(&table, &mut Cursor::default(), &all), [5000, 0]);
        all.reverse();
        assert_eq!(scrape(&table, &mut Cursor::default(), &all).iter().sum::<usize>(), 5000);
    }

    #[test]
    fn readers_on_several_threads_find_only_right_entries_while_the_table_is_replaced() {
        let (table, all) = (LabelTable::default(), all_series(20_000));
        let read = || {
            let cursor = &mut Cursor::default();
            (0..20).flat_map(|_| all.chunks(1_000)).for_each(|it| _ = scrape(&table, cursor, it));
        };
        std::thread::scope(|scope| {
            let readers = [(); 3].map(|()| scope.spawn(read));
            while !readers.iter().all(|it| it.is_finished()) {
                table.on_tick(FREE, Millis(1));
                std::thread::yield_now();
            }
        });
        let known = [(); 3].map(|()| {
            table.on_tick(FREE, Millis(1));
            scrape(&table, &mut Cursor::default(), &all).iter().sum::<usize>()
        });
        assert_eq!(known[2], all.len());
    }

    #[test]
    fn a_full_table_grows_and_an_old_one_shrinks_to_the_series_that_still_come() {
        let (table, cursor) = (LabelTable::default(), &mut Cursor::default());
        let all = all_series(50_000);
        let mut known_at = |all: &[_], now: Millis| {
            table.on_tick(FREE, now);
            scrape(&table, cursor, all).iter().sum::<usize>()
        };
        assert_eq!([1, 2, 3].map(|now| known_at(&all, Millis(now))), [0, 0, 50_000]);
        let large = table.bytes();
        for hour in 1..=2 {
            let now = RENEWED_EVERY.times(hour).after(Millis(2));
            assert_eq!([now; 2].map(|now| known_at(&all[..100], now)), [0, 100]);
        }
        assert!(table.bytes() < large / 20, "{} of {large}", table.bytes());
    }

    #[test]
    fn a_series_takes_less_memory_if_its_neighbours_have_its_target() {
        let bytes = |target| {
            let (table, all) = (LabelTable::default(), series_of_targets(100_000, target));
            for _ in 0..2 {
                table.on_tick(FREE, Millis(1));
                scrape(&table, &mut Cursor::default(), &all);
            }
            assert_eq!(scrape(&table, &mut Cursor::default(), &all), [all.len(), 0]);
            table.bytes() / all.len()
        };
        // The table is half full, so the index takes 11 bytes for each series.
        assert_eq!([bytes(|it| it / 100), bytes(|it| it)], [35, 50]);
    }

    #[test]
    fn the_table_takes_only_free_memory_and_keeps_the_series_that_fit() {
        let (table, cursor) = (LabelTable::default(), &mut Cursor::default());
        let all = all_series(100_000);
        for (free, expected) in [(FREE, 100_000), (4 << 20, 22_528), (0, ENTRIES_MIN)] {
            let rounds = [(); 4].map(|()| {
                table.on_tick(free, Millis(1));
                scrape(&table, cursor, &all).iter().sum::<usize>()
            });
            assert_eq!(rounds[2..], [expected; 2]);
            assert!(table.bytes() <= (free / 2).max(ENTRIES_MIN * SERIES_BYTES_MAX));
        }
    }
}
