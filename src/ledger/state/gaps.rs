//! Recent stretches in which nothing of a series was stored.
//!
//! A sample that is older than the stored one is nearly always covered. But it may be the only one of a
//! round that nobody waited for any more, as when its source was lost. Only these gaps tell the two apart.

use std::collections::{BTreeMap, VecDeque};

use crate::base::time::Millis;
use crate::ledger::state::intervals::Interval;
use crate::ledger::state::link::SeriesIndex;
use crate::ledger::state::series::Stamp;

/// An outage of all sources leaves a gap in each series of a usual group. Beyond, the oldest are forgotten.
const GAPS_MAX: usize = 2_000_000;
/// Memory of a gap in both collections, with the unused room in them.
const GAP_BYTES: usize = 80;
/// Lies before any sample.
const NO_BEGIN: i64 = -2 * Stamp::TIME_MAX;

#[derive(Debug, Default)]
pub struct Gaps {
    /// The time of the stored sample before each gap, by the series and the time of the one after it.
    begins: BTreeMap<(SeriesIndex, i64), i64>,
    /// The keys of `begins`, the oldest first. Some are filled by now.
    order: VecDeque<(Millis, SeriesIndex, i64)>,
}

impl Gaps {
    /// Two samples of a series were stored one after the other. A gap that has ended at a stale marker between them
    /// becomes a part of theirs.
    pub fn on_stored(
        &mut self,
        series: SeriesIndex,
        [begin, end]: [i64; 2],
        interval: Interval,
        now: Millis,
    ) {
        if end - begin <= interval.gap {
            return;
        }
        if let Some((&key, _)) = self.begins.range((series, begin + 1)..(series, end)).next() {
            self.begins.remove(&key);
        }
        if self.begins.insert((series, end), begin).is_none() {
            if self.order.len() == GAPS_MAX {
                self.forget_oldest();
            }
            self.order.push_back((now, series, end));
        }
    }

    /// Returns the gap in which a sample at this time would be the first of its round.
    pub fn around(&self, series: SeriesIndex, time: i64, interval: Interval) -> Option<[i64; 2]> {
        let (&(_, end), &begin) = self.begins.range((series, time)..=(series, i64::MAX)).next()?;
        (time - begin > interval.half() && end - time > interval.half()).then_some([begin, end])
    }

    /// Notes the time before a series' first stored sample as a gap, unless that has been done.
    pub fn open_before(
        &mut self,
        series: SeriesIndex,
        first: i64,
        interval: Interval,
        now: Millis,
    ) {
        let oldest = self.begins.range((series, i64::MIN)..=(series, i64::MAX)).next();
        if oldest.is_none_or(|(_, begin)| *begin != NO_BEGIN) {
            self.on_stored(series, [NO_BEGIN, first], interval, now);
        }
    }

    /// A late sample is stored, or counted as lost.
    pub fn fill(&mut self, series: SeriesIndex, time: i64, interval: Interval, now: Millis) {
        if let Some([begin, end]) = self.around(series, time, interval) {
            self.begins.remove(&(series, end));
            self.on_stored(series, [begin, time], interval, now);
            self.on_stored(series, [time, end], interval, now);
        }
    }

    /// Forgets the oldest gaps, while `is_due` says so of the time at which one was noted and of its end. A gap must
    /// not outlive its series' entry.
    pub fn forget_while(&mut self, is_due: impl Fn(Millis, i64) -> bool) {
        while self.order.front().is_some_and(|(noted, _, end)| is_due(*noted, *end)) {
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        if let Some((_, series, end)) = self.order.pop_front() {
            self.begins.remove(&(series, end));
        }
    }

    pub fn bytes(&self) -> usize {
        self.order.len() * GAP_BYTES
    }
}
