//! The rounds whose samples were dropped, until it is known whether they are lost.
//!
//! A sample that is dropped after a long 429 is no loss yet. Each replica brings the round, a vmagent brings it
//! again and again, and any of these may be stored in the end. Nor is one behind a stale marker, if the series
//! goes on soon. So a round is noted once, and counted when nobody can bring it any more.
//! The round is remembered beyond that, for a source that comes back with a backlog.

use std::collections::{BTreeMap, VecDeque};

use crate::base::time::Millis;
use crate::ledger::missed::Miss;
use crate::ledger::sources::Slot;
use crate::ledger::steps::{Pace, PackedPace};
use crate::ledger::table::SeriesIndex;

/// Memory of a round in both collections, with the unused room in them.
const ROUND_BYTES: usize = 88;

#[derive(Clone, Copy, Debug)]
pub struct DroppedRound {
    pub series: SeriesIndex,
    /// Time, source and pace of the round's first dropped sample.
    pub time: i64,
    pub source: Slot,
    pub pace: PackedPace,
    pub dropped: Millis,
    pub cause: Miss,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    /// The time of the round's last dropped sample. A stored sample may be near only one of the two.
    last: i64,
    source: Slot,
    is_lost: bool,
}

#[derive(Debug, Default)]
pub struct DroppedRounds {
    times: BTreeMap<(SeriesIndex, i64), Entry>,
    /// The oldest first. The first `settled` ones are settled.
    order: VecDeque<DroppedRound>,
    settled: usize,
}

impl DroppedRounds {
    /// Returns whether a late sample is of a dropped round, or between two that leave no gap.
    pub fn covers(&self, series: SeriesIndex, time: i64, pace: Pace) -> bool {
        let before = self.times.range((series, time - pace.gap)..=(series, time)).next_back();
        let after = self.times.range((series, time)..=(series, time + pace.gap)).next();
        let both = [before, after].map(|it| Some(it?.0.1));
        both.iter().flatten().any(|it| (it - time).abs() <= pace.half())
            || both[0].zip(both[1]).is_some_and(|(before, after)| after - before <= pace.gap)
    }

    /// Returns false if the round is noted already.
    pub fn add(&mut self, round: DroppedRound) -> bool {
        let DroppedRound { series, time, source, .. } = round;
        let half = round.pace.unpack().map_or(0, Pace::half);
        let known = self.times.range_mut((series, time - half)..=(series, time + half)).next();
        if let Some((_, entry)) = known {
            entry.last = entry.last.max(time);
            return false;
        }
        self.times.insert((series, time), Entry { last: time, source, is_lost: false });
        self.order.push_back(round);
        true
    }

    pub fn last_time_of(&self, round: DroppedRound) -> i64 {
        self.times.get(&(round.series, round.time)).map_or(round.time, |it| it.last)
    }

    /// Returns time and source of the series' round before this one, if that is lost.
    pub fn lost_before(
        &self,
        DroppedRound { series, time, .. }: DroppedRound,
    ) -> Option<(i64, Slot)> {
        let ((_, time), entry) =
            self.times.range((series, i64::MIN)..(series, time)).next_back()?;
        entry.is_lost.then_some((*time, entry.source))
    }

    pub fn next_after(&self, DroppedRound { series, time, .. }: DroppedRound) -> Option<i64> {
        Some(self.times.range((series, time + 1)..=(series, i64::MAX)).next()?.0.1)
    }

    pub fn first_unsettled(&self) -> Option<DroppedRound> {
        self.order.get(self.settled).copied()
    }

    pub fn on_lost(&mut self, round: DroppedRound) {
        self.times.entry((round.series, round.time)).and_modify(|it| it.is_lost = true);
        self.settled += 1;
    }

    pub fn on_covered(&mut self, round: DroppedRound) {
        self.times.remove(&(round.series, round.time));
        self.settled += 1;
    }

    /// Forgets the oldest settled rounds, while `is_due` says so of their age and the number of all.
    pub fn forget_while(&mut self, is_due: impl Fn(Millis, usize) -> bool) {
        while let Some(round) = self.order.front().filter(|_| self.settled > 0)
            && is_due(round.dropped, self.order.len())
        {
            self.times.remove(&(round.series, round.time));
            self.order.pop_front();
            self.settled -= 1;
        }
        if self.order.is_empty() {
            self.order.shrink_to_fit();
        }
    }

    pub fn unsettled(&self) -> usize {
        self.order.len() - self.settled
    }

    pub fn bytes(&self) -> usize {
        self.order.len() * ROUND_BYTES
    }
}
