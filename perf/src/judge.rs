//! Judges whether a storage gets each round once, where a round is one scrape of one series.
//!
//! The judge keeps only the newest time of each series. The distance to that tells missing and
//! doubled rounds, for the replicas scrape at different moments. An older sample is not stored, as
//! in a Prometheus.

use std::collections::HashMap;
use std::fmt;

use crate::fleet::INTERVAL_MS;
use crate::message::{STALE, Sample, SeriesKey};

#[derive(Clone, Default)]
pub struct Judge {
    series: HashMap<SeriesKey, Progress>,
    rounds: Rounds,
}

#[derive(Clone, Copy)]
enum Progress {
    /// No sample has come yet. The first round begins at this time.
    AwaitedFrom(i64),
    Newest(i64),
}

/// Counts of samples.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rounds {
    pub stored: u64,
    /// A later sample of the series is stored, so these are lost.
    pub missing: u64,
    /// These are due, and may still come.
    pub overdue: u64,
    pub doubled: u64,
    pub out_of_order: u64,
    /// The newest sample came once more, which storages ignore.
    pub repeated: u64,
    /// Samples of series that should not be stored, or not with these labels.
    pub unexpected: u64,
}

impl Judge {
    /// Expects each round of a series, the first within an interval from `start_ms`.
    pub fn expect(&mut self, series: SeriesKey, start_ms: i64) {
        let known = self.series.insert(series, Progress::AwaitedFrom(start_ms));
        assert!(known.is_none(), "no two series have the same labels");
    }

    pub fn add(&mut self, series: SeriesKey, Sample { value, time_ms }: Sample) {
        let (progress, rounds) = (self.series.get_mut(&series), &mut self.rounds);
        let Some(progress) = progress else { return rounds.unexpected += 1 };
        // A marker in place of the other replica's sample leaves the round missing.
        if value.to_bits() == STALE.to_bits() {
            return;
        }
        match *progress {
            Progress::AwaitedFrom(start_ms) => rounds.missing += whole_rounds(time_ms - start_ms),
            Progress::Newest(newest_ms) => match time_ms - newest_ms {
                ..0 => return rounds.out_of_order += 1,
                0 => return rounds.repeated += 1,
                distance if 2 * distance < INTERVAL_MS => rounds.doubled += 1,
                // A change of replica shifts a series by up to half an interval.
                distance => rounds.missing += whole_rounds(distance - INTERVAL_MS / 2 - 1),
            },
        }
        rounds.stored += 1;
        *progress = Progress::Newest(time_ms);
    }

    /// Returns the time that all series have reached.
    pub fn watermark_ms(&self) -> i64 {
        self.reached_ms().min().unwrap_or_default()
    }

    /// Counts as overdue the rounds before `due_ms` that have not come yet.
    pub fn rounds_until(&self, due_ms: i64) -> Rounds {
        let overdue = self.reached_ms().map(|time_ms| whole_rounds(due_ms - time_ms));
        Rounds { overdue: overdue.sum(), ..self.rounds }
    }

    fn reached_ms(&self) -> impl Iterator<Item = i64> {
        self.series.values().map(|&(Progress::AwaitedFrom(it) | Progress::Newest(it))| it)
    }
}

fn whole_rounds(span_ms: i64) -> u64 {
    (span_ms / INTERVAL_MS).try_into().unwrap_or(0)
}

impl Rounds {
    pub fn is_whole(&self) -> bool {
        self.missing + self.overdue + self.doubled + self.out_of_order + self.unexpected == 0
    }
}

impl fmt::Display for Rounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Rounds { stored, missing, overdue, doubled, out_of_order, repeated, unexpected } = self;
        write!(
            f,
            "{stored} stored, {missing} missing, {overdue} overdue, {doubled} doubled, \
             {out_of_order} out of order, {repeated} repeated, {unexpected} unexpected"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(samples: &[(i64, f64)], due_ms: i64) -> Rounds {
        let (mut judge, series) = (Judge::default(), SeriesKey::of([("__name__", "a")]));
        judge.expect(series, 0);
        samples.iter().for_each(|&(time_ms, value)| judge.add(series, Sample { value, time_ms }));
        judge.rounds_until(due_ms)
    }

    #[test]
    fn a_change_of_replica_is_whole_and_each_fault_is_counted_as_what_it_is() {
        let count = |times_ms: &[i64], due_ms| {
            let rounds = judge(&Vec::from_iter(times_ms.iter().map(|it| (*it, 1.0))), due_ms);
            let faults = [rounds.missing, rounds.overdue, rounds.doubled, rounds.out_of_order];
            assert_eq!(rounds.is_whole(), faults == [0; 4]);
            faults
        };
        assert_eq!(count(&[14_000, 29_000, 29_000, 51_500, 59_000], 60_000), [0; 4]);
        assert_eq!(count(&[0, 22_501], 0), [1, 0, 0, 0]);
        assert_eq!(count(&[0, 60_000], 0), [3, 0, 0, 0]);
        assert_eq!(count(&[31_000], 62_000), [2, 2, 0, 0]);
        assert_eq!(count(&[], 45_000), [0, 3, 0, 0]);
        assert_eq!(count(&[0, 4_000, 15_000], 0), [0, 0, 1, 0]);
        assert_eq!(count(&[0, 15_000, 4_000], 0), [0, 0, 0, 1]);
    }

    #[test]
    fn a_stale_marker_is_no_round() {
        assert_eq!(judge(&[(0, 1.0), (15_000, STALE), (30_000, 1.0)], 0).missing, 1);
    }

    #[test]
    fn a_series_with_other_labels_is_a_fault() {
        let mut judge = Judge::default();
        judge.add(SeriesKey::of([("__name__", "b")]), Sample { value: 1.0, time_ms: 0 });
        assert!(!judge.rounds_until(0).is_whole());
    }
}
