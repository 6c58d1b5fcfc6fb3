//! The watermark: the newest delivered timestamp of each series.
//!
//! The table is built from the bodies of one source and asked for each sample of another, for a
//! million series and more. So it does not fit in a cache, and only cache misses count. An entry is
//! 20 bytes; three of them and their flags make one cache line, and nearly every operation touches
//! only that line. The lines of a batch are fetched together before they are used: the misses
//! overlap. Entries follow the order of the hashes, so growing and merging walk through memory from
//! front to back.
//!
//! An entry keeps 96 of the 128 bits of an identity. That any two of ten million series share them
//! has a chance of 6·10⁻¹⁶; that one of a million series that are not in a watermark of ten million
//! is taken for one that is, 10⁻¹⁶. Either would drop samples of one series until the hand-over is
//! done.

use std::hint::black_box;

use crate::wire::remote_write::error::BodyError;
use crate::wire::remote_write::filter::{Filter, FilterOutcome};
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::series::SeriesId;
use crate::wire::remote_write::survey::{SeriesMention, Surveyor};

/// Entries of a bucket.
const SLOTS: usize = 3;

/// Slots that may be used, of 20. A fuller table has longer ways to a free slot, an emptier one
/// takes more memory: at 17 an entry has 25 bytes, and 31 after the table has grown.
const USED_OF_20_MAX: usize = 17;

/// A smaller table would grow again and again at the start.
const BUCKETS_MIN: usize = 64;

/// Cache lines that are fetched together: more than a core can wait for at a time, and few enough
/// that the first are still in the fastest cache when the last has come.
const FETCHED: usize = 64;

/// Bits of [`Bucket::flags`]: the number of used slots, the series that the new source has taken
/// over, those that it nearly has, and a byte for the scrape interval of each series.
const SLOTS_USED: u32 = 0b11;
const TAKEN_OVER: u32 = 0b100;
const NEAR: u32 = TAKEN_OVER << SLOTS;
const INTERVALS_FROM: usize = 8;
const INTERVALS: u32 = u32::MAX << INTERVALS_FROM;
/// An interval too short to tell scrape rounds apart.
const INTERVAL_LEAST: u8 = 1;
/// The code of 64 ms.
const INTERVAL_FIRST: u8 = 2;

/// Newest timestamps by series, and the series that the new source of a hand-over has taken over.
#[derive(Clone, Debug)]
pub struct Watermark {
    buckets: Vec<Bucket>,
    entries: usize,
    taken_over: usize,
}

/// Three entries on one cache line. Slots are used from the front and never freed.
#[derive(Clone, Copy, Debug, Default)]
#[repr(align(64))]
struct Bucket {
    high: [u64; SLOTS],
    newest_ms: [i64; SLOTS],
    low: [u32; SLOTS],
    flags: u32,
}

/// The bits of an identity that are kept.
#[derive(Clone, Copy, Debug)]
struct SeriesKey {
    /// Entries are sorted by this part.
    high: u64,
    low: u32,
}

#[derive(Clone, Copy, Debug)]
struct EntryPlace {
    bucket: usize,
    slot: usize,
}

/// The steps from the newest sample that was noted of a series to those of a request, which may have
/// several scrapes.
#[derive(Clone, Copy, Debug)]
struct Steps {
    before_ms: Option<i64>,
    newest_ms: i64,
    /// Never zero.
    count: u32,
}

impl Watermark {
    /// Allocates nothing yet.
    pub fn new() -> Watermark {
        Watermark { buckets: Vec::new(), entries: 0, taken_over: 0 }
    }

    /// Has room for so many series without growing.
    pub fn with_capacity(series: usize) -> Watermark {
        let mut watermark = Watermark::new();
        watermark.reserve(series);
        watermark
    }

    /// Notes a delivered sample. An older one changes nothing.
    pub fn note(&mut self, id: SeriesId, timestamp_ms: i64) {
        self.reserve(1);
        let (place, before_ms) = self.raise_key(SeriesKey::of(id), timestamp_ms);
        self.learn_steps(place, Steps { before_ms, newest_ms: timestamp_ms, count: 1 });
    }

    /// Notes a time up to which a series is covered, though no sample was delivered then.
    pub fn note_bound(&mut self, id: SeriesId, covered_ms: i64) {
        self.reserve(1);
        let place = self.raise_key(SeriesKey::of(id), covered_ms).0;
        self.buckets[place.bucket].learn_interval(place.slot, INTERVAL_LEAST);
    }

    /// Notes that a sample is covered, though it was not delivered.
    pub fn note_covered(&mut self, id: SeriesId, timestamp_ms: i64) {
        self.reserve(1);
        self.raise_key(SeriesKey::of(id), timestamp_ms);
    }

    /// The shortest time between two delivered samples of a series, and a little less than that.
    /// Samples must be noted in order: else a longer time may be taken for it.
    pub fn interval_ms(&self, id: SeriesId) -> Option<i64> {
        let place = self.find(SeriesKey::of(id))?;
        decode_interval(self.buckets[place.bucket].interval(place.slot))
    }

    /// Notes the samples of a delivered batch, whose timestamps are so far ahead. All that was noted
    /// before is of the same source.
    pub fn note_all(&mut self, batch: &[SeriesMention], ahead_ms: i64) {
        self.note_each(batch, ahead_ms, Watermark::learn_steps);
    }

    /// Notes the samples of a delivered batch. What was noted before may be another source's, so that
    /// a step from there is no interval.
    pub fn raise_all(&mut self, batch: &[SeriesMention], ahead_ms: i64) {
        self.note_each(batch, ahead_ms, |_, _, _| {});
    }

    /// Notes the samples of a delivered batch, and marks their series as taken over. What was noted
    /// of those that are marked already is of the same source.
    pub fn note_all_taken_over(&mut self, batch: &[SeriesMention], ahead_ms: i64) {
        self.note_each(batch, ahead_ms, |watermark, place, steps| {
            if !watermark.mark_place(place) {
                watermark.learn_steps(place, steps);
            }
        });
    }

    /// Takes a time off all timestamps.
    pub fn lower_all(&mut self, by_ms: i64) {
        let all = self.buckets.iter_mut().flat_map(|bucket| &mut bucket.newest_ms);
        all.for_each(|newest_ms| *newest_ms = newest_ms.saturating_sub(by_ms));
    }

    /// Takes a time off the timestamps of all series that are taken over.
    pub fn lower_taken_over(&mut self, by_ms: i64) {
        for bucket in &mut self.buckets {
            for slot in 0..bucket.used_slots() {
                if bucket.is_taken_over(slot) {
                    bucket.newest_ms[slot] = bucket.newest_ms[slot].saturating_sub(by_ms);
                }
            }
        }
    }

    #[inline]
    fn note_each(
        &mut self,
        batch: &[SeriesMention],
        ahead_ms: i64,
        on_noted: impl Fn(&mut Watermark, EntryPlace, Steps),
    ) {
        self.reserve(batch.len());
        for mentions in batch.chunks(FETCHED) {
            self.fetch(mentions);
            for mention in mentions.iter().filter(|mention| mention.counts.dated() > 0) {
                let newest_ms = mention.newest_ms.saturating_sub(ahead_ms);
                let (place, before_ms) = self.raise_key(SeriesKey::of(mention.id), newest_ms);
                let count = mention.counts.dated();
                on_noted(self, place, Steps { before_ms, newest_ms, count });
            }
        }
    }

    /// The newest delivered timestamp of a series. `None`: the series is not known.
    pub fn newest(&self, id: SeriesId) -> Option<i64> {
        let place = self.find(SeriesKey::of(id))?;
        Some(self.buckets[place.bucket].newest_ms[place.slot])
    }

    /// Replaces `newest_ms` by the newest delivered timestamps of a batch, in its order.
    pub fn look_up(&self, batch: &[SeriesMention], newest_ms: &mut Vec<Option<i64>>) {
        newest_ms.clear();
        for mentions in batch.chunks(FETCHED) {
            self.fetch(mentions);
            newest_ms.extend(mentions.iter().map(|mention| self.newest(mention.id)));
        }
    }

    /// Marks that the new source has sent a sample of the series. True only the first time, and
    /// never for an unknown series: nobody waits for that.
    pub fn mark_taken_over(&mut self, id: SeriesId) -> bool {
        self.find(SeriesKey::of(id)).is_some_and(|place| self.mark_place(place))
    }

    #[inline]
    fn mark_place(&mut self, place: EntryPlace) -> bool {
        let flags = &mut self.buckets[place.bucket].flags;
        let is_first = *flags & TAKEN_OVER << place.slot == 0;
        *flags |= TAKEN_OVER << place.slot;
        self.taken_over += usize::from(is_first);
        is_first
    }

    /// Marks all series of a batch that have samples or histograms. Exemplars alone do not continue
    /// a series.
    pub fn mark_all_taken_over(&mut self, batch: &[SeriesMention]) {
        for mentions in batch.chunks(FETCHED) {
            self.fetch(mentions);
            for mention in mentions.iter().filter(|mention| mention.counts.dated() > 0) {
                self.mark_taken_over(mention.id);
            }
        }
    }

    /// Marks that the new source has nearly caught up with a series. An unknown series stays
    /// unknown.
    pub fn mark_near(&mut self, id: SeriesId) {
        if let Some(place) = self.find(SeriesKey::of(id)) {
            self.buckets[place.bucket].flags |= NEAR << place.slot;
        }
    }

    /// True if the new source has taken over a series, or has nearly caught up with it.
    pub fn is_near(&self, id: SeriesId) -> bool {
        let either = TAKEN_OVER | NEAR;
        let of = |place: EntryPlace| self.buckets[place.bucket].flags & either << place.slot != 0;
        self.find(SeriesKey::of(id)).is_some_and(of)
    }

    /// For the next hand-over, with another new source.
    pub fn forget_taken_over(&mut self) {
        self.taken_over = 0;
        self.buckets.iter_mut().for_each(|bucket| bucket.flags &= SLOTS_USED | INTERVALS);
    }

    pub fn is_taken_over(&self, id: SeriesId) -> bool {
        self.find(SeriesKey::of(id))
            .is_some_and(|place| self.buckets[place.bucket].is_taken_over(place.slot))
    }

    /// Number of series that the new source has not yet sent.
    pub fn not_taken_over(&self) -> usize {
        self.entries - self.taken_over
    }

    /// Number of known series.
    pub fn len(&self) -> usize {
        self.entries
    }

    pub fn is_empty(&self) -> bool {
        self.entries == 0
    }

    /// Allocated bytes. While the table grows, the old one is there too for a moment.
    pub fn bytes(&self) -> usize {
        self.buckets.capacity() * size_of::<Bucket>()
    }

    /// Notes a delivered body. After an error, the samples before the fault are noted: the endpoint
    /// has taken them.
    pub fn learn(
        &mut self,
        protocol: Protocol,
        body: &[u8],
        surveyor: &mut Surveyor,
    ) -> Result<(), BodyError> {
        let mut survey = surveyor.open(protocol, body)?;
        loop {
            let batch = survey.next_batch()?;
            if batch.is_empty() {
                return Ok(());
            }
            self.note_all(batch, 0);
        }
    }

    /// Filters a decoded body. Newer samples of known series pass, and all samples of other series.
    /// `newest_ms` is scratch.
    pub fn filter(
        &self,
        protocol: Protocol,
        body: &[u8],
        surveyor: &mut Surveyor,
        newest_ms: &mut Vec<Option<i64>>,
    ) -> Result<FilterOutcome, BodyError> {
        let mut survey = surveyor.open(protocol, body)?;
        let mut filter = Filter::of(protocol, body);
        loop {
            let batch = survey.next_batch()?;
            if batch.is_empty() {
                return Ok(filter.finish(survey.has_metadata()));
            }
            self.look_up(batch, newest_ms);
            for (mention, newest_ms) in batch.iter().zip(newest_ms.iter()) {
                filter
                    .take(mention, |timestamp_ms| newest_ms.is_none_or(|it| timestamp_ms > it))?;
            }
        }
    }

    /// Takes in another watermark. A series in both gets the newer timestamp, and is taken over if
    /// either says so.
    pub fn merge(&mut self, other: &Watermark) {
        for bucket in &other.buckets {
            for slot in 0..bucket.used_slots() {
                self.reserve(1);
                self.copy_entry(bucket, slot);
            }
        }
    }

    /// Forgets series whose newest timestamp is older, and frees their memory. Series come and go,
    /// and a watermark kept for long would hold all there ever were.
    pub fn forget_before(&mut self, timestamp_ms: i64) {
        let stays = |bucket: &Bucket, slot: usize| bucket.newest_ms[slot] >= timestamp_ms;
        let slots = |bucket: &Bucket| 0..bucket.used_slots();
        let count = |bucket: &Bucket| slots(bucket).filter(|slot| stays(bucket, *slot)).count();
        let left = self.buckets.iter().map(count).sum();
        if left == self.entries && left > 0 {
            return;
        }
        let old = std::mem::replace(self, Watermark::with_capacity(left));
        for bucket in &old.buckets {
            for slot in slots(bucket).filter(|slot| stays(bucket, *slot)) {
                self.copy_entry(bucket, slot);
            }
        }
    }

    /// Copies an entry of another table; there must be room.
    fn copy_entry(&mut self, from: &Bucket, slot: usize) {
        let key = SeriesKey { high: from.high[slot], low: from.low[slot] };
        let place = self.raise_key(key, from.newest_ms[slot]).0;
        let bucket = &mut self.buckets[place.bucket];
        if bucket.interval(place.slot) == INTERVAL_LEAST && from.interval(slot) != 0 {
            // It stands for a bound, from which no interval can be learned.
            bucket.forget_interval(place.slot);
        }
        bucket.learn_interval(place.slot, from.interval(slot));
        bucket.flags |= (from.flags >> slot & NEAR) << place.slot;
        if from.is_taken_over(slot) && !bucket.is_taken_over(place.slot) {
            bucket.flags |= TAKEN_OVER << place.slot;
            self.taken_over += 1;
        }
    }

    /// Makes room for so many series more.
    fn reserve(&mut self, more: usize) {
        let needed = (self.entries + more) * 20;
        if needed <= self.buckets.len() * SLOTS * USED_OF_20_MAX {
            return;
        }
        // By a quarter at a time: doubling would leave half of the memory unused at worst, and
        // moving entries in the order of the table is cheap.
        let grown = self.buckets.len() + self.buckets.len() / 4;
        let buckets = needed.div_ceil(SLOTS * USED_OF_20_MAX).max(grown).max(BUCKETS_MIN);
        let old = std::mem::replace(&mut self.buckets, vec![Bucket::default(); buckets]);
        (self.entries, self.taken_over) = (0, 0);
        for bucket in &old {
            for slot in 0..bucket.used_slots() {
                self.copy_entry(bucket, slot);
            }
        }
    }

    /// Fetches the cache lines of a batch by reading a part of each. No read waits for another, as
    /// it would behind a comparison that the processor must guess.
    #[inline]
    fn fetch(&self, mentions: &[SeriesMention]) {
        let flags = mentions.iter().filter_map(|mention| {
            let bucket = self.buckets.get(self.home(SeriesKey::of(mention.id)))?;
            Some(bucket.flags)
        });
        black_box(flags.fold(0, |all, flags| all ^ flags));
    }

    /// The bucket where the search for a key begins: the table stretched over all hashes.
    #[inline]
    fn home(&self, key: SeriesKey) -> usize {
        ((u128::from(key.high) * self.buckets.len() as u128) >> 64) as usize
    }

    #[inline]
    fn find(&self, key: SeriesKey) -> Option<EntryPlace> {
        if self.buckets.is_empty() {
            return None;
        }
        let mut bucket = self.home(key);
        loop {
            match self.buckets[bucket].find(key) {
                Some(slot) => return Some(EntryPlace { bucket, slot }),
                // A free slot: had the key come this far, it would be there.
                None if self.buckets[bucket].used_slots() < SLOTS => return None,
                None => bucket = self.after(bucket),
            }
        }
    }

    /// Learns the interval of a series from steps between samples of one source.
    #[inline]
    fn learn_steps(&mut self, place: EntryPlace, steps: Steps) {
        let Steps { before_ms, newest_ms, count } = steps;
        if let Some(before_ms) = before_ms.filter(|before_ms| *before_ms != newest_ms) {
            let all_ms = newest_ms.saturating_sub(before_ms).saturating_abs();
            let interval = encode_interval(all_ms / i64::from(count));
            self.buckets[place.bucket].learn_interval(place.slot, interval);
        }
    }

    /// Raises the newest time of a series, and returns the one before. There must be room.
    #[inline]
    fn raise_key(&mut self, key: SeriesKey, timestamp_ms: i64) -> (EntryPlace, Option<i64>) {
        let mut bucket = self.home(key);
        loop {
            let line = &mut self.buckets[bucket];
            if let Some(slot) = line.find(key) {
                let before_ms = line.newest_ms[slot];
                line.newest_ms[slot] = before_ms.max(timestamp_ms);
                return (EntryPlace { bucket, slot }, Some(before_ms));
            }
            let slot = line.used_slots();
            if slot < SLOTS {
                line.high[slot] = key.high;
                line.low[slot] = key.low;
                line.newest_ms[slot] = timestamp_ms;
                line.flags += 1;
                self.entries += 1;
                return (EntryPlace { bucket, slot }, None);
            }
            bucket = self.after(bucket);
        }
    }

    fn after(&self, bucket: usize) -> usize {
        if bucket + 1 == self.buckets.len() { 0 } else { bucket + 1 }
    }
}

impl Default for Watermark {
    fn default() -> Watermark {
        Watermark::new()
    }
}

impl Bucket {
    #[inline]
    fn used_slots(&self) -> usize {
        (self.flags & SLOTS_USED) as usize
    }

    #[inline]
    fn is_taken_over(&self, slot: usize) -> bool {
        self.flags & TAKEN_OVER << slot != 0
    }

    #[inline]
    fn interval(&self, slot: usize) -> u8 {
        (self.flags >> (INTERVALS_FROM + 8 * slot)) as u8
    }

    /// Keeps the shorter one; zero is unknown.
    #[inline]
    fn learn_interval(&mut self, slot: usize, interval: u8) {
        let known = self.interval(slot);
        if interval != 0 && (known == 0 || interval < known) {
            let from = INTERVALS_FROM + 8 * slot;
            self.flags = self.flags & !(0xff << from) | u32::from(interval) << from;
        }
    }

    fn forget_interval(&mut self, slot: usize) {
        self.flags &= !(0xff << (INTERVALS_FROM + 8 * slot));
    }

    #[inline]
    fn find(&self, key: SeriesKey) -> Option<usize> {
        let taken = self.used_slots();
        (0..SLOTS).find(|slot| {
            self.high[*slot] == key.high && self.low[*slot] == key.low && *slot < taken
        })
    }
}

/// Writes a time as four bits of exponent and four of mantissa, from 64 ms to 35 minutes. Rounds
/// down; zero is a longer time, of which no sample interval is.
fn encode_interval(interval_ms: i64) -> u8 {
    let steps = (interval_ms / 4) as u64;
    if steps < 16 {
        return INTERVAL_LEAST;
    }
    let exponent = steps.ilog2() - 4;
    if exponent > 14 {
        return 0;
    }
    let code = exponent << 4 | (steps >> exponent) as u32 & 15;
    code as u8 + INTERVAL_FIRST
}

fn decode_interval(code: u8) -> Option<i64> {
    let code = code.checked_sub(INTERVAL_FIRST)?;
    let (exponent, mantissa) = (code >> 4, i64::from(code & 15));
    Some((16 + mantissa) << exponent << 2)
}

impl SeriesKey {
    #[inline]
    fn of(id: SeriesId) -> SeriesKey {
        SeriesKey { high: (id.0 >> 64) as u64, low: id.0 as u32 }
    }
}

#[cfg(test)]
#[path = "watermark_tests.rs"]
mod tests;
