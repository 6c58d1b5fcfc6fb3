//! Counters that each replica counts for itself, told by their values.
//!
//! Two servers that scrape themselves as `localhost:9090` send one series with two totals, 270 and 5370. One filled
//! sample would add the difference to `increase()`. The samples of a true common counter interleave: each is within a
//! round's rise of the other source's. So a series whose sources are many rises apart, in several rounds in a row, stays
//! with one source, see the [rule](crate::ledger::rule).
//!
//! The comparison needs no order and no history: one source's last value, and how much that has lately risen.

use crate::ledger::state::link::SeriesIndex;
use crate::ledger::state::series::{Series, Stamp};
use crate::ledger::state::sources::{BATCH_WAIT_MS, Slot};
use crate::wire::remote_write::samples::RoughValue;

/// Two values of one counter are at most so many rises further apart than their times explain. A rule or a cache
/// lags by a few rounds.
const RISES_APART_MAX: f64 = 8.0;
/// One source sees a burst or a reset first, and the other in the next round.
const ROUNDS_APART_MIN: u8 = 3;

#[derive(Debug, Default)]
pub struct Counters {
    /// By the chunks of the table, and as far as these have counters.
    chunks: Vec<Vec<Counter>>,
    entries: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct Counter {
    /// The source whose values the others are compared with, and its last value.
    reference: u16,
    value: RoughValue,
    /// The exponent of its recent rises, as in an `f32`. After a burst it falls by one with each rise.
    rise: u8,
    /// Twice the number of rounds in a row in which the sources were apart, and 1 if the last value is compared.
    half_rounds: u8,
}

const _: () = assert!(size_of::<Counter>() == 8);

impl Counters {
    /// Takes a value before its series does. Returns whether it shows that its source counts for itself.
    #[inline(always)]
    pub fn on_value(
        &mut self,
        (index, series): (SeriesIndex, &Series),
        sample: Stamp,
        value: RoughValue,
    ) -> bool {
        let counter = self.entry(index);
        let Some(last) = series.newest_of(Slot(counter.reference)) else {
            (counter.reference, counter.value) = (sample.source().0, value);
            return false;
        };
        let ahead = sample.time() - last.time();
        if last.source() == sample.source() {
            if ahead > 0 {
                counter.on_next(value);
            }
            return false;
        }
        let is_near =
            |interval_ms: &i64| !last.is_marker() && ahead.abs() <= 2 * interval_ms + BATCH_WAIT_MS;
        match series.estimator.interval().unpack().map(|it| it.ms).filter(is_near) {
            Some(interval_ms) => counter.compare(value, ahead.abs() as f64 / interval_ms as f64),
            None if ahead > 0 => (counter.reference, counter.value) = (sample.source().0, value),
            None => {}
        }
        counter.is_apart()
    }

    #[inline(always)]
    fn entry(&mut self, index: SeriesIndex) -> &mut Counter {
        if self.chunks.len() <= index.chunk() {
            self.chunks.resize_with(index.chunk() + 1, Vec::new);
        }
        let (chunk, place) = (&mut self.chunks[index.chunk()], index.place_in_chunk());
        if chunk.len() <= place {
            self.entries += place + 1 - chunk.len();
            chunk.resize(place + 1, Counter::default());
        }
        &mut chunk[place]
    }

    /// The table has forgotten a series, and will use its index again.
    pub fn forget(&mut self, index: SeriesIndex) {
        let chunk = self.chunks.get_mut(index.chunk());
        if let Some(counter) = chunk.and_then(|it| it.get_mut(index.place_in_chunk())) {
            *counter = Counter::default();
        }
    }

    /// Returns whether each source counts this series for itself.
    #[inline(always)]
    pub fn are_apart(&self, index: SeriesIndex) -> bool {
        let chunk = self.chunks.get(index.chunk());
        chunk.and_then(|it| it.get(index.place_in_chunk())).is_some_and(|it| it.is_apart())
    }

    pub fn bytes(&self) -> usize {
        self.entries * size_of::<Counter>()
    }
}

impl Counter {
    #[inline(always)]
    fn on_next(&mut self, value: RoughValue) {
        let rise = value.get() - std::mem::replace(&mut self.value, value).get();
        // A gauge with a counter's name falls. So does a counter whose server has restarted, and that stays apart.
        let may_be_gauge = rise < 0.0 && !self.is_apart();
        if rise > 0.0 || may_be_gauge {
            let exponent = ((rise.abs() as f32).to_bits() >> 23) as u8;
            self.rise = exponent.max(self.rise.saturating_sub(1));
        }
        self.half_rounds = if may_be_gauge { 0 } else { self.half_rounds & !1 };
    }

    /// Takes another source's value, so many rounds before or after the last of the reference.
    #[inline(always)]
    fn compare(&mut self, value: RoughValue, rounds: f64) {
        let rise = 2.0 * f64::from(f32::from_bits(u32::from(self.rise) << 23));
        let is_apart = (value.get() - self.value.get()).abs() > rise * (RISES_APART_MAX + rounds);
        self.half_rounds = match is_apart {
            true if self.half_rounds & 1 == 0 => {
                (self.half_rounds + 2).min(2 * ROUNDS_APART_MIN) | 1
            }
            true => self.half_rounds,
            false => 0,
        };
    }

    fn is_apart(&self) -> bool {
        self.half_rounds >= 2 * ROUNDS_APART_MIN
    }
}
