//! Recent time ranges in which no sample of a series was stored.
//!
//! A sample that is older than the stored one is nearly always covered. But it may be the only
//! sample for a round that was no longer awaited, for example because its source was lost. Only the
//! recorded gaps distinguish the two cases.
//!
//! A gap may look intentional, as after a standby's stale marker. That says nothing against a sample
//! of the promoted source, so such gaps are recorded too, and count only for that source.
//!
//! # Limits
//!
//! * The ledger forgets a series or a gap 11 minutes after its last sample, and keeps up to 2
//!   million gaps per group. While there is room, it keeps them longer for a source that lags or is
//!   away.
//! * In a backlog that is older than 11 minutes, series that have ended can therefore be stored
//!   twice. That happens if its source is new or was away for a day, or if the ledgers use half of
//!   `--hold-memory`.

use std::collections::{BTreeMap, VecDeque};

use crate::base::time::Millis;
use crate::ledger::state::intervals::Interval;
use crate::ledger::state::link::SeriesIndex;
use crate::ledger::state::series::Stamp;

/// Room for a gap in every series of a typical group, as after an outage of all sources. Beyond
/// this, the oldest gaps are evicted.
const GAPS_MAX: usize = 2_000_000;
/// Memory per gap in both collections, including spare capacity.
const GAP_BYTES: usize = 80;
/// Start of a gap that has no stored sample before it; earlier than any timestamp.
const NO_BEGIN: i64 = -2 * Stamp::TIME_MAX;

/// Whether rounds are missing in a gap, as far as the rule could tell when it was recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GapKind {
    Missed,
    Intentional,
}

#[derive(Clone, Copy, Debug)]
struct Gap {
    begin: i64,
    /// Up to this time the rounds are absent on purpose, or have been counted as lost.
    settled_until: i64,
}

/// The recent time ranges in which no sample of a series was stored, for all series of a group.
#[derive(Debug, Default)]
pub struct Gaps {
    /// The start of each gap, keyed by series and end. Both are times of stored samples.
    begins: BTreeMap<(SeriesIndex, i64), Gap>,
    /// The keys of `begins`, oldest first. Some of these gaps have since been filled.
    order: VecDeque<(Millis, SeriesIndex, i64)>,
    /// The latest end of a gap that was evicted.
    forgotten_until: Option<i64>,
}

impl Gaps {
    /// Records the gap, if any, between two consecutively stored samples. It absorbs a gap that
    /// ended at a stale marker between them.
    pub fn on_stored(
        &mut self,
        series: SeriesIndex,
        ([begin, end], kind): ([i64; 2], GapKind),
        interval: Interval,
        now: Millis,
    ) {
        let settled_until = if kind == GapKind::Missed { NO_BEGIN } else { end };
        self.insert(series, (Gap { begin, settled_until }, end), interval, now);
    }

    fn insert(
        &mut self,
        series: SeriesIndex,
        (gap, end): (Gap, i64),
        interval: Interval,
        now: Millis,
    ) {
        let begin = gap.begin;
        if end - begin <= interval.gap {
            return;
        }
        if let Some((&key, _)) = self.begins.range((series, begin + 1)..(series, end)).next() {
            self.begins.remove(&key);
        }
        if self.begins.insert((series, end), gap).is_none() {
            if self.order.len() == GAPS_MAX {
                self.forget_oldest();
            }
            self.order.push_back((now, series, end));
        }
    }

    /// Returns the gap in which a sample at this time would be the first of its round.
    pub fn gap_containing(
        &self,
        series: SeriesIndex,
        time: i64,
        interval: Interval,
    ) -> Option<([i64; 2], GapKind)> {
        let (&(_, end), &Gap { begin, settled_until }) =
            self.begins.range((series, time)..=(series, i64::MAX)).next()?;
        let kind = if time > settled_until { GapKind::Missed } else { GapKind::Intentional };
        (time - begin > interval.half() && end - time > interval.half())
            .then_some(([begin, end], kind))
    }

    /// Returns whether a gap of the series ends at this time or later.
    #[inline(always)]
    pub fn has_any_after(&self, series: SeriesIndex, time: i64) -> bool {
        !self.begins.is_empty()
            && self.begins.range((series, time)..=(series, i64::MAX)).next().is_some()
    }

    /// Records the time before a series' first stored sample as a gap, unless already recorded.
    pub fn open_initial_gap(
        &mut self,
        series: SeriesIndex,
        first: i64,
        interval: Interval,
        now: Millis,
    ) {
        let oldest = self.begins.range((series, i64::MIN)..=(series, i64::MAX)).next();
        if oldest.is_none_or(|(_, it)| it.begin != NO_BEGIN) {
            self.on_stored(series, ([NO_BEGIN, first], GapKind::Missed), interval, now);
        }
    }

    /// Splits a gap at a late sample that was stored.
    pub fn fill(&mut self, series: SeriesIndex, time: i64, interval: Interval, now: Millis) {
        if let Some(([_, end], _)) = self.gap_containing(series, time, interval)
            && let Some(gap) = self.begins.remove(&(series, end))
        {
            self.insert(series, (gap, time), interval, now);
            self.insert(series, (Gap { begin: time, ..gap }, end), interval, now);
        }
    }

    /// Records that a round of a gap, and all before it, need not be counted as lost again. Returns
    /// whether it had to be.
    pub fn on_lost(&mut self, series: SeriesIndex, time: i64, interval: Interval) -> bool {
        let missed =
            self.gap_containing(series, time, interval).filter(|it| it.1 == GapKind::Missed);
        let gap = missed.and_then(|([_, end], _)| self.begins.get_mut(&(series, end)));
        gap.map(|it| it.settled_until = time + interval.half()).is_some()
    }

    /// Evicts the oldest gaps while `is_due(recorded_at, end)` is true. A gap must not outlive its
    /// series' table entry.
    pub fn forget_while(&mut self, is_due: impl Fn(Millis, i64) -> bool) {
        while self.order.front().is_some_and(|(noted, _, end)| is_due(*noted, *end)) {
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        if let Some((_, series, end)) = self.order.pop_front()
            && self.begins.remove(&(series, end)).is_some()
        {
            self.forgotten_until = self.forgotten_until.max(Some(end));
        }
    }

    /// Returns the time before which a round may be missing although no gap contains it.
    pub fn forgotten_until(&self) -> i64 {
        self.forgotten_until.unwrap_or(i64::MIN)
    }

    pub fn bytes(&self) -> usize {
        self.order.len() * GAP_BYTES
    }
}
