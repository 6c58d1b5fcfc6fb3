//! Detects counters that have a different total on each replica, by comparing their values.
//!
//! Two servers that scrape themselves as `localhost:9090` send one series with two totals, 270 and
//! 5370. One filled sample would add the difference to `increase()`. The samples of a counter that
//! really is shared interleave: each is within one round's increase of the other source's. So if
//! the sources are many increases apart for several rounds in a row, the series stays with one
//! source; see the [rule](crate::ledger::rule).
//!
//! The comparison needs no ordering or history, only one source's last value and recent increase.
//!
//! A target at a loopback address gets no such tolerance. Two replicas that have started a minute
//! apart count totals that are close, and one filled sample would still look like a reset. So the
//! first value that would make the counter decrease decides. The address alone does not, because
//! replicas on one machine share their loopback targets.
//!
//! # Limits
//!
//! Only a `_total`, `_count`, `_sum` or `_bucket` series is detected. At another address than
//! loopback, its values must have differed by over eight rounds' increase for three rounds in a row.
//! Native histograms are not compared.

use std::collections::HashMap;

use crate::ledger::state::link::SeriesIndex;
use crate::ledger::state::series::{Series, Stamp};
use crate::ledger::state::sources::{BATCH_WAIT_MS, Slot};
use crate::wire::remote_write::samples::RoughValue;

/// If two replicas scrape the same counter, their values differ by at most this many per-round
/// increases, beyond what the time between the samples explains. A recording rule or a cache may
/// lag by a few rounds.
const RISES_APART_MAX: f64 = 8.0;
/// Rounds in a row in which the values must differ: one source sees a burst or reset a round early.
const ROUNDS_APART_MIN: u8 = 3;
/// Values in a row that must be in order before a loopback counter counts as shared again, as after
/// a reset of its target. That is eight rounds of a pair.
const VALUES_IN_ORDER_MIN: u8 = 16;

/// Detects counter series that have a different total on each replica, and so must not be mixed.
#[derive(Debug, Default)]
pub struct Counters {
    /// Indexed like the chunks of the series table, and grown only as far as the last counter.
    chunks: Vec<Vec<Counter>>,
    entries: usize,
    loopback: HashMap<SeriesIndex, LoopbackCounter>,
}

/// The newest value of a loopback counter, from any source.
#[derive(Clone, Copy, Debug)]
struct LoopbackCounter {
    sample: Stamp,
    value: RoughValue,
    /// The values that still have to be in order, since one was not.
    doubts: u8,
}

/// The state for comparing the values that different sources send for one counter series.
#[derive(Clone, Copy, Debug, Default)]
struct Counter {
    /// The source whose values the others are compared with, and its last value.
    reference: u16,
    value: RoughValue,
    /// The `f32` exponent of the recent increases. After a burst it decays by one per increase.
    rise: u8,
    /// Twice the number of consecutive rounds in which the sources differed, plus 1 if the last
    /// value has been compared.
    half_rounds: u8,
}

const _: () = assert!(size_of::<Counter>() == 8);

impl Counters {
    /// Records a value; call this before updating the series. Returns whether the value shows that
    /// its source has its own total.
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
        counter.differs_between_replicas()
    }

    /// Like [`Counters::on_value`], for a counter of a target at a loopback address.
    pub fn on_loopback_value(
        &mut self,
        (index, series): (SeriesIndex, &Series),
        sample: Stamp,
        value: RoughValue,
    ) -> bool {
        self.on_value((index, series), sample, value);
        let rise_max = self.entry(index).rise_max();
        let last =
            self.loopback.entry(index).or_insert(LoopbackCounter { sample, value, doubts: 0 });
        let (ahead, is_other) =
            (sample.time() - last.sample.time(), sample.source() != last.sample.source());
        if is_other {
            let rise = value.get() - last.value.get();
            let decrease = if ahead == 0 { rise.abs() } else { -rise * ahead.signum() as f64 };
            // Two scrapes of one round may be read in either order, and only one is stored.
            let is_one_round =
                series.estimator.interval().unpack().is_none_or(|it| ahead.abs() < it.half());
            let tolerance = if is_one_round { rise_max / 2.0 } else { 0.0 };
            last.doubts = if decrease > tolerance {
                VALUES_IN_ORDER_MIN
            } else {
                last.doubts.saturating_sub(1)
            };
        }
        if ahead > 0 {
            (last.sample, last.value) = (sample, value);
        }
        let is_doubted = last.doubts > 0;
        let counter = self.entry(index);
        if is_doubted {
            counter.half_rounds = 2 * ROUNDS_APART_MIN;
        }
        is_other && counter.differs_between_replicas()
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

    /// Resets the entry of a series that the table has removed, since the index will be reused.
    pub fn forget(&mut self, index: SeriesIndex) {
        self.loopback.remove(&index);
        let chunk = self.chunks.get_mut(index.chunk());
        if let Some(counter) = chunk.and_then(|it| it.get_mut(index.place_in_chunk())) {
            *counter = Counter::default();
        }
    }

    /// Returns whether each source has its own total for this series.
    #[inline(always)]
    pub fn is_per_replica(&self, index: SeriesIndex) -> bool {
        let chunk = self.chunks.get(index.chunk());
        chunk
            .and_then(|it| it.get(index.place_in_chunk()))
            .is_some_and(|it| it.differs_between_replicas())
    }

    pub fn bytes(&self) -> usize {
        self.entries * size_of::<Counter>()
            + self.loopback.capacity() * size_of::<(SeriesIndex, LoopbackCounter)>()
    }
}

impl Counter {
    /// Records the reference source's next value, and updates the typical increase.
    #[inline(always)]
    fn on_next(&mut self, value: RoughValue) {
        let rise = value.get() - std::mem::replace(&mut self.value, value).get();
        // A decrease suggests a gauge named like a counter. A restart causes one too, so a counter
        // already known to differ between the sources keeps that state.
        let may_be_gauge = rise < 0.0 && !self.differs_between_replicas();
        if rise > 0.0 || may_be_gauge {
            let exponent = ((rise.abs() as f32).to_bits() >> 23) as u8;
            self.rise = exponent.max(self.rise.saturating_sub(1));
        }
        self.half_rounds = if may_be_gauge { 0 } else { self.half_rounds & !1 };
    }

    /// Compares another source's value, taken `rounds` rounds before or after the reference value.
    #[inline(always)]
    fn compare(&mut self, value: RoughValue, rounds: f64) {
        let differs_between_replicas =
            (value.get() - self.value.get()).abs() > self.rise_max() * (RISES_APART_MAX + rounds);
        self.half_rounds = match differs_between_replicas {
            true if self.half_rounds & 1 == 0 => {
                (self.half_rounds + 2).min(2 * ROUNDS_APART_MIN) | 1
            }
            true => self.half_rounds,
            false => 0,
        };
    }

    /// Returns a bound of the recent increases, which is at most twice the largest.
    #[inline(always)]
    fn rise_max(&self) -> f64 {
        2.0 * f64::from(f32::from_bits(u32::from(self.rise) << 23))
    }

    fn differs_between_replicas(&self) -> bool {
        self.half_rounds >= 2 * ROUNDS_APART_MIN
    }
}
