//! The series table: finds the entry of a series by its identity hash.
//!
//! Entries never move, so a held sample refers to its series with 32 bits. They are stored in the
//! order in which their series first arrived, which is also the order of every later scrape.
//!
//! The index has 256 parts that grow independently. With 20 million series a part has 80 000, and
//! is rebuilt in about a millisecond without reading any entry.
//!
//! 104 bits of the hash are used: 8 choose the part, 32 are kept in the index and 64 in the entry.
//! Among 20 million series, the chance of a collision is 1 in 10^17.

use crate::ledger::state::link::SeriesIndex;
use crate::ledger::state::series::Series;
use crate::wire::remote_write::samples::Sample;
use crate::wire::remote_write::series::SeriesId;

/// The number of partitions of the hash index. Each is grown and swept on its own.
pub const PARTS: usize = 256;
/// Look-ups to prefetch together, so that their cache misses overlap.
const PREFETCHED_MAX: usize = 32;
/// Nine series in ten are within so many slots of their first one.
const NEAR_PLACES: usize = 4;
/// Marks a free entry in [`SeriesTable::series_id_upper_halves`]. Real values use only 40 bits.
pub const FREE: u64 = u64::MAX;
/// Entries that are allocated together: 1 MiB. Blocks of up to half that share the allocator's pages
/// with other groups', so a freed table would give no memory back.
const CHUNK_ENTRIES: usize = 16_384;
/// A chunk takes memory only as it is written, and is counted in steps of so many entries.
const COUNTED_ENTRIES: usize = 4096;

impl SeriesIndex {
    /// Stands for a series that the table had no room for.
    pub const NONE: SeriesIndex = SeriesIndex(u32::MAX);

    /// Returns the number of the entry's chunk. The series of a target mostly share a chunk.
    #[inline(always)]
    pub fn chunk(self) -> usize {
        self.0 as usize / CHUNK_ENTRIES
    }

    #[inline(always)]
    pub fn place_in_chunk(self) -> usize {
        self.0 as usize % CHUNK_ENTRIES
    }
}

/// A hash table of all series of a group, whose entries never move.
#[derive(Debug)]
pub struct SeriesTable {
    parts: Box<[IndexPartition]>,
    chunks: Vec<Vec<Series>>,
    free: Vec<SeriesIndex>,
    series: usize,
    index_bytes: usize,
    /// Stands for the entries that were given back. A gap or a target may still name one.
    ended: Series,
}

/// An open-addressed table, at most three quarters full.
#[derive(Debug, Default)]
struct IndexPartition {
    places: Box<[Place]>,
    used: usize,
}

/// A slot of the hash index: 32 bits of a series' hash, and the number of its entry.
#[derive(Clone, Copy, Debug)]
struct Place {
    /// 32 bits of the series' hash.
    tag: u32,
    entry: SeriesIndex,
}

const EMPTY: Place = Place { tag: 0, entry: SeriesIndex::NONE };

impl Default for SeriesTable {
    fn default() -> SeriesTable {
        let parts = (0..PARTS).map(|_| IndexPartition::default()).collect();
        SeriesTable {
            parts,
            chunks: Vec::new(),
            free: Vec::new(),
            series: 0,
            index_bytes: 0,
            ended: Series::new(0),
        }
    }
}

impl SeriesTable {
    pub fn find(&self, id: SeriesId) -> Option<SeriesIndex> {
        let (part, tag, key) = split(id);
        let mut places = self.parts[part].probe(tag).take_while(|place| place.entry != EMPTY.entry);
        places
            .find(|place| place.tag == tag && self[place.entry].key == key)
            .map(|place| place.entry)
    }

    /// Returns the series' entry if `trail` predicts it. The 64-bit key suffices for so few
    /// candidates.
    #[inline(always)]
    pub fn guess(&self, trail: &mut EntryPredictor, id: SeriesId) -> Option<SeriesIndex> {
        let key = split(id).2;
        trail.guess(|place| (self.entry(place)?.key == key).then_some(SeriesIndex(place as u32)))
    }

    /// Finds the next series of a request, without the index if `trail` predicts its entry.
    #[inline(always)]
    pub fn find_next(&self, trail: &mut EntryPredictor, id: SeriesId) -> Option<SeriesIndex> {
        self.guess(trail, id).or_else(|| self.find(id).inspect(|it| trail.on_found(it.0 as usize)))
    }

    /// Finds the entries of a request's series, with [`SeriesIndex::NONE`] for unknown ones.
    pub fn find_all(&self, samples: &[Sample]) -> Vec<SeriesIndex> {
        let (mut found, mut trail, mut missed) =
            (Vec::with_capacity(samples.len()), EntryPredictor::default(), usize::MAX);
        while let Some(sample) = samples.get(found.len()) {
            if let Some(entry) = self.guess(&mut trail, sample.series) {
                found.push(entry);
                continue;
            }
            // One wrong prediction means that the next target begins. Two in a row mean new series, or a sender
            // that shards differently.
            match missed == found.len() {
                true => self.find_unordered(&samples[found.len()..], &mut found),
                false => found.push(self.find(sample.series).unwrap_or(SeriesIndex::NONE)),
            }
            missed = found.len();
            found
                .last()
                .filter(|it| **it != SeriesIndex::NONE)
                .inspect(|it| trail.on_found(it.0 as usize));
        }
        found
    }

    /// Finds the first few series by the index. Each loop is short and has no branch that depends on
    /// its loads, so their cache misses overlap.
    fn find_unordered(&self, samples: &[Sample], found: &mut Vec<SeriesIndex>) {
        let samples = &samples[..samples.len().min(PREFETCHED_MAX)];
        let (mut places, mut entries) =
            ([[EMPTY; NEAR_PLACES]; PREFETCHED_MAX], [SeriesIndex::NONE; PREFETCHED_MAX]);
        let ids = || samples.iter().map(|it| split(it.series));
        for (near, (part, tag, _)) in places.iter_mut().zip(ids()) {
            let part = &self.parts[part];
            *near = *part.places[part.home(tag)..].first_chunk().unwrap_or(&[EMPTY; NEAR_PLACES]);
        }
        for ((entry, near), (_, tag, _)) in entries.iter_mut().zip(&places).zip(ids()) {
            *entry = near.iter().fold(*entry, |entry, it| {
                std::hint::select_unpredictable(it.tag == tag, it.entry, entry)
            });
        }
        let keys = entries.map(|it| self.entry(it.0 as usize).map(|it| it.key));
        found.extend(samples.iter().zip(entries).zip(keys).map(|((sample, entry), key)| {
            match key == Some(split(sample.series).2) {
                true => entry,
                false => self.find(sample.series).unwrap_or(SeriesIndex::NONE),
            }
        }));
    }

    #[inline(always)]
    pub fn entry(&self, number: usize) -> Option<&Series> {
        self.chunks.get(number / CHUNK_ENTRIES)?.get(number % CHUNK_ENTRIES)
    }

    pub fn find_or_add(&mut self, id: SeriesId) -> SeriesIndex {
        self.find(id).unwrap_or_else(|| self.add(id))
    }

    fn add(&mut self, id: SeriesId) -> SeriesIndex {
        let (part, tag, key) = split(id);
        let entry = self.free.pop().unwrap_or_else(|| {
            if self.chunks.last().is_none_or(|chunk| chunk.len() == CHUNK_ENTRIES) {
                // Only the first chunk starts small, because most groups are small.
                self.chunks.push(Vec::with_capacity(self.chunks.len().min(1) * CHUNK_ENTRIES));
            }
            let last = self.chunks.len() - 1;
            self.chunks[last].push(Series::new(key));
            let number = last * CHUNK_ENTRIES + self.chunks[last].len() - 1;
            SeriesIndex(u32::try_from(number).expect("memory ends before 4 billion series"))
        });
        self[entry] = Series::new(key);
        self.series += 1;
        if 4 * (self.parts[part].used + 1) > 3 * self.parts[part].places.len() {
            let places = self.parts[part].entries().collect();
            self.rebuild(part, places);
        }
        self.parts[part].insert(Place { tag, entry });
        entry
    }

    /// Forgets the series of one part for which `has_ended` returns true, and returns their entries.
    pub fn sweep(&mut self, part: usize, has_ended: impl Fn(&Series) -> bool) -> &[SeriesIndex] {
        if !self.parts[part].entries().any(|place| has_ended(&self[place.entry])) {
            return &[];
        }
        let (ended, kept): (Vec<Place>, Vec<Place>) =
            self.parts[part].entries().partition(|place| has_ended(&self[place.entry]));
        if !ended.is_empty() {
            self.series -= ended.len();
            // A free entry must not be guessed.
            ended.iter().for_each(|place| self[place.entry].key = !self[place.entry].key);
            self.free.extend(ended.iter().map(|place| place.entry));
            self.rebuild(part, kept);
        }
        &self.free[self.free.len() - ended.len()..]
    }

    /// Gives back the free entries at the end of a mostly empty table. New series then take the first free ones.
    pub fn shrink(&mut self) {
        if self.free.len() < self.series.max(CHUNK_ENTRIES) {
            return;
        }
        self.free.sort_unstable_by(|one, other| other.cmp(one));
        let entries = self.entries();
        let at_end = self
            .free
            .iter()
            .zip((0..entries).rev())
            .take_while(|(free, last)| free.0 as usize == *last)
            .count();
        let kept = (entries - at_end).next_multiple_of(CHUNK_ENTRIES).min(entries);
        self.chunks.truncate(kept.div_ceil(CHUNK_ENTRIES));
        self.free = self.free.split_off(entries - kept);
    }

    /// Rebuilds a part so that it is half full.
    fn rebuild(&mut self, part: usize, places: Vec<Place>) {
        let mut rebuilt =
            IndexPartition { places: vec![EMPTY; 2 * places.len() + 4].into(), used: 0 };
        places.into_iter().for_each(|place| rebuilt.insert(place));
        self.index_bytes += size_of_val(&*rebuilt.places);
        self.index_bytes -= size_of_val(&*std::mem::replace(&mut self.parts[part], rebuilt).places);
    }

    /// Returns the entries from this number on, including free ones.
    pub fn entries_from(&self, number: usize) -> impl Iterator<Item = &Series> {
        let mut chunks = self.chunks.iter().skip(number / CHUNK_ENTRIES);
        let first = chunks.next().and_then(|chunk| chunk.get(number % CHUNK_ENTRIES..));
        first.into_iter().flatten().chain(chunks.flatten())
    }

    /// Returns the upper half of each entry's identity, in the order of the entries. Free ones have [`FREE`].
    pub fn series_id_upper_halves(&self) -> Vec<u64> {
        let mut halves = vec![FREE; self.entries()];
        for (number, part) in (0..).zip(&self.parts) {
            part.entries()
                .for_each(|it| halves[it.entry.0 as usize] = number << 32 | u64::from(it.tag));
        }
        halves
    }

    /// Number of entries, including free ones.
    pub fn entries(&self) -> usize {
        self.series + self.free.len()
    }

    /// Number of series.
    pub fn series(&self) -> usize {
        self.series
    }

    /// Free entries do not count. They are used again before the table grows.
    pub fn bytes(&self) -> usize {
        let last = self
            .chunks
            .last()
            .map_or(0, |it| it.capacity().min(it.len().next_multiple_of(COUNTED_ENTRIES)));
        let entries = self.chunks.len().saturating_sub(1) * CHUNK_ENTRIES + last;
        (entries - self.free.len()) * size_of::<Series>() + self.index_bytes
    }
}

impl std::ops::Index<SeriesIndex> for SeriesTable {
    type Output = Series;

    fn index(&self, SeriesIndex(number): SeriesIndex) -> &Series {
        debug_assert_ne!(number, SeriesIndex::NONE.0);
        self.entry(number as usize).unwrap_or(&self.ended)
    }
}

impl std::ops::IndexMut<SeriesIndex> for SeriesTable {
    fn index_mut(&mut self, SeriesIndex(number): SeriesIndex) -> &mut Series {
        debug_assert_ne!(number, SeriesIndex::NONE.0);
        let chunk = self.chunks.get_mut(number as usize / CHUNK_ENTRIES);
        chunk.and_then(|it| it.get_mut(number as usize % CHUNK_ENTRIES)).unwrap_or(&mut self.ended)
    }
}

impl IndexPartition {
    /// Returns where probing starts. It depends only on the tag and the table's size.
    fn home(&self, tag: u32) -> usize {
        ((u64::from(tag) * self.places.len() as u64) >> 32) as usize
    }

    /// Returns the slots in linear probing order, from the tag's first slot on.
    fn probe(&self, tag: u32) -> impl Iterator<Item = &Place> {
        let (before, from_home) = self.places.split_at(self.home(tag));
        from_home.iter().chain(before)
    }

    fn insert(&mut self, place: Place) {
        let taken = self.probe(place.tag).take_while(|it| it.entry != EMPTY.entry).count();
        self.places[(self.home(place.tag) + taken) % self.places.len()] = place;
        self.used += 1;
    }

    fn entries(&self) -> impl Iterator<Item = Place> {
        self.places.iter().copied().filter(|place| place.entry != EMPTY.entry)
    }
}

/// Splits a series ID into its partition number, the tag kept in the index, and the key kept in the
/// entry.
fn split(SeriesId(id): SeriesId) -> (usize, u32, u64) {
    ((id >> 96) as usize % PARTS, (id >> 64) as u32, id as u64)
}

/// How many table entries a prediction may skip, for series that are missing from a scrape.
const SKIPPED_MAX: usize = 3;

/// Predicts the table entry of a request's next series, given entries in the order of an earlier
/// scrape.
///
/// A scrape repeats that order, but not exactly. Prometheus omits a cAdvisor sample whose timestamp
/// has not changed, so each scrape lacks some series, and those that the first scrape lacked form a
/// second run of entries. A guess costs a comparison in a cache line that is already loaded. An
/// index look-up costs a cache miss, and would be needed for every fifth sample.
#[derive(Clone, Copy, Debug, Default)]
pub struct EntryPredictor {
    /// The index after the last series found.
    next: usize,
    /// The value of `next` before the last jump to another part of the table.
    left: usize,
}

impl EntryPredictor {
    /// Predicts this entry.
    pub fn at(SeriesIndex(number): SeriesIndex) -> EntryPredictor {
        EntryPredictor { next: number as usize, left: 0 }
    }

    /// Tries the likely indices. `look` returns the entry at an index if it is the wanted one.
    #[inline(always)]
    pub fn guess<T>(&mut self, look: impl Fn(usize) -> Option<T>) -> Option<T> {
        let Some(found) = look(self.next) else { return self.guess_nearby(look) };
        self.next += 1;
        Some(found)
    }

    #[inline(never)]
    fn guess_nearby<T>(&mut self, look: impl Fn(usize) -> Option<T>) -> Option<T> {
        let first = |from: usize, skipped: usize| {
            (from + skipped..=from + SKIPPED_MAX).find_map(|place| Some((place, look(place)?)))
        };
        if let Some((place, found)) = first(self.next, 1) {
            self.next = place + 1;
            return Some(found);
        }
        let (place, found) = first(self.left, 0)?;
        self.on_found(place);
        Some(found)
    }

    /// Records that the series was found at this index, in another run.
    pub fn on_found(&mut self, place: usize) {
        (self.left, self.next) = (self.next, place + 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> SeriesId {
        SeriesId(u128::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835))
    }

    #[test]
    fn the_usual_million_and_a_half_series_keep_their_places_in_80_bytes_each() {
        let mut table = SeriesTable::default();
        for round in 0..2 {
            for number in 0..1_500_000 {
                assert_eq!(table.find_or_add(id(number)), SeriesIndex(number as u32), "{round}");
            }
        }
        assert_eq!((table.series(), table.find(id(1_500_000))), (1_500_000, None));
        assert!(table.bytes() <= 80 * 1_500_000, "{}", table.bytes());
    }

    #[test]
    fn series_that_differ_in_their_keys_alone_are_two() {
        let mut table = SeriesTable::default();
        let places: Vec<_> =
            (0..100).map(|key| table.find_or_add(SeriesId(u128::MAX - key))).collect();
        assert_eq!(places, (0..100).map(SeriesIndex).collect::<Vec<_>>());
    }

    #[test]
    fn ended_series_leave_their_entries_to_new_ones() {
        let mut table = SeriesTable::default();
        for number in 0..10_000 {
            let entry = table.find_or_add(id(number));
            table[entry].minute = (number % 2) as u8;
        }
        let before = table.bytes();
        (0..PARTS).for_each(|part| _ = table.sweep(part, |series| series.minute == 1));
        assert!(table.bytes() <= before - 5_000 * size_of::<Series>());
        assert!((0..10_000).all(|number| table.find(id(number)).is_some() == (number % 2 == 0)));
        for number in 10_000..15_000 {
            let entry = table.find_or_add(id(number));
            assert!(entry.0 < 10_000 && table[entry].minute == 0);
        }
        assert_eq!(table.series(), 10_000);
    }

    #[test]
    fn only_the_first_series_of_each_run_needs_the_index() {
        let (mut trail, mut asked) = (EntryPredictor::default(), Vec::new());
        for place in [100, 101, 103, 500, 104, 108, 502, 503, 109, 900] {
            if trail.guess(|it| (it == place).then_some(())).is_none() {
                trail.on_found(place);
                asked.push(place);
            }
        }
        assert_eq!(asked, [100, 500, 900]);
    }

    #[test]
    fn the_memory_of_an_explosion_is_given_back_and_the_older_series_stay() {
        let mut table = SeriesTable::default();
        let entries = Vec::from_iter((0..50_000).map(|it| table.find_or_add(id(it))));
        entries[100..].iter().for_each(|it| table[*it].minute = 7);
        (0..PARTS).for_each(|part| _ = table.sweep(part, |it| it.minute == 7));
        table.shrink();
        assert_eq!((table.chunks.len(), table.series(), table[entries[49_999]].key), (1, 100, 0));
        assert_eq!(Vec::from_iter((0..50_000).map(|it| table.find_or_add(id(it)))), entries);
    }

    #[test]
    fn the_series_of_a_request_are_found_in_any_order_and_unknown_ones_are_not() {
        use crate::base::time::UnixMillis;
        use crate::wire::remote_write::samples::{Kind, Role, RoughValue, TargetId};
        let mut table = SeriesTable::default();
        (0..20_000).for_each(|number| _ = table.find_or_add(id(number)));
        let sample = |number| Sample {
            series: id(number),
            time: UnixMillis(0),
            target: TargetId::NONE,
            kind: Kind::Value,
            role: Role::Plain,
            value: RoughValue::default(),
        };
        for stride in [1, 3, 12, 7919] {
            let samples =
                Vec::from_iter((0..2001).map(|it| sample((19_000 + it * stride) % 21_000)));
            let expected =
                samples.iter().map(|it| table.find(it.series).unwrap_or(SeriesIndex::NONE));
            assert_eq!(table.find_all(&samples), Vec::from_iter(expected), "{stride}");
        }
    }
}
