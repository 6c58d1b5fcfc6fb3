//! Counts how many of a source's samples belong to series that other sources also send.
//!
//! Each count lasts one scrape round, and the next starts immediately. A series counts from its
//! second sample on: by then a replica has scraped it too. The result is used to rank sources, to
//! warn operators, and to decide which source a series without a target follows.

use crate::base::limits::SENDER_LAG_MAX;
use crate::base::time::Millis;
use crate::ledger::state::intervals::Interval;

/// Long enough for every shard of a sender to push.
const COUNT_DURATION_MIN: Millis = Millis(6_000);
/// A few slow series must not put off the result.
const COUNT_DURATION_MAX: Millis = Millis(60_000);

/// Measures, for about one scrape round, how many of a source's samples belong to series that other
/// sources send too. `S` is the type that identifies a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OverlapCount<S> {
    pub began: Millis,
    /// The age of the source's newest sample at that time.
    lag: Millis,
    samples: u64,
    /// For each other source, the number of samples whose series that source sends too.
    common: Vec<(S, u64)>,
    /// The shortest and the longest interval seen.
    intervals_ms: [i64; 2],
    /// Some samples were accepted. A refused request is retried again and again, and shows only a
    /// few of its source's series.
    pub has_taken: bool,
}

impl<S: Copy + Eq> OverlapCount<S> {
    pub fn new(began: Millis, lag: Millis) -> OverlapCount<S> {
        let intervals_ms = [i64::MAX, 0];
        OverlapCount { began, lag, samples: 0, common: Vec::new(), intervals_ms, has_taken: false }
    }

    /// Counts a sample, `weight` times, of a series that the `others` also send.
    pub fn on_sample(&mut self, interval: Interval, others: impl Iterator<Item = S>, weight: u64) {
        self.samples += weight;
        self.intervals_ms =
            [self.intervals_ms[0].min(interval.ms), self.intervals_ms[1].max(interval.ms)];
        for other in others {
            match self.common.iter_mut().find(|(known, _)| *known == other) {
                Some((_, count)) => *count += weight,
                None => self.common.push((other, weight)),
            }
        }
    }

    pub fn ends(&self) -> Millis {
        let longest_interval = Millis(self.intervals_ms[1].unsigned_abs());
        self.began.after(longest_interval.clamp(COUNT_DURATION_MIN, COUNT_DURATION_MAX))
    }

    /// Returns the percentage of the samples whose series the other source sends too.
    pub fn percent_with(&self, other: S) -> usize {
        let common = self.common.iter().find(|(known, _)| *known == other);
        (common.map_or(0, |(_, count)| *count) * 100 / self.samples.max(1)) as usize
    }

    /// Returns whether this count is of an earlier time than the other, by more than replicas differ.
    /// Its source then has the pods of that time, which is no evidence that the other lacks anything.
    pub fn is_behind(&self, other: &OverlapCount<S>) -> bool {
        let round = Millis(self.intervals_ms[1].unsigned_abs()).min(COUNT_DURATION_MAX);
        self.lag > other.lag.after(round).after(SENDER_LAG_MAX)
    }

    /// Returns whether the other source sends any of the series too.
    pub fn has_any_with(&self, other: S) -> bool {
        self.common.iter().any(|(known, _)| *known == other)
    }

    /// Returns the sources that send most of the series too.
    pub fn sharing(&self) -> Vec<S> {
        self.common.iter().filter(|it| 2 * it.1 > self.samples).map(|it| it.0).collect()
    }

    /// Takes back what is common with the other source.
    pub fn forget(&mut self, other: S) {
        self.common.retain(|(known, _)| *known != other);
    }

    /// Returns the sources that send at least this percentage of the series too.
    pub fn others_with(&self, percent: usize) -> impl Iterator<Item = S> {
        self.common
            .iter()
            .filter(move |it| 100 * it.1 >= percent as u64 * self.samples)
            .map(|it| it.0)
    }

    pub fn shortest_interval(&self) -> Millis {
        Millis(self.intervals_ms[0].unsigned_abs())
    }

    /// Converts the identifiers of the other sources.
    pub fn renamed<T>(&self, name: impl Fn(S) -> T) -> OverlapCount<T> {
        let OverlapCount { began, lag, samples, intervals_ms, has_taken, .. } = *self;
        let common = self.common.iter().map(|(other, count)| (name(*other), *count)).collect();
        OverlapCount { began, lag, samples, common, intervals_ms, has_taken }
    }
}
