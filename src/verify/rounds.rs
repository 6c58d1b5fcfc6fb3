//! Compares the stored samples of one series with those of the replicas.
//!
//! Replicas scrape at different moments, so samples can't be matched one to one. The interval is taken from the
//! replicas' own samples, and the storage should have one sample in each:
//!
//! | finding | meaning |
//! |---|---|
//! | missing | a replica has a sample well within more than one and a half intervals without a stored one |
//! | doubled | a stored sample is less than half an interval behind another replica's, or between two consecutive ones |
//! | foreign | no replica has a sample of that time and value |
//!
//! A gap is not reported if a replica has the same gap, and its scrapes explain that: see `absence.rs`.

use std::ops::Range;

/// A scrape may deviate from its schedule by up to a twentieth of the interval.
const JITTER_INTERVAL_DIVISOR: i64 = 20;
/// Stands in for the interval of a series with a single sample: Prometheus' default.
const UNKNOWN_INTERVAL_MS: i64 = 60_000;
/// VictoriaMetrics keeps about twelve digits of a value.
const VALUE_TOLERANCE: f64 = 1e-9;
/// It also keeps one exponent for a block of values, and so only some sixteen digits of the largest.
const BLOCK_TOLERANCE: f64 = 1e-15;
/// The largest may lie outside the compared time, so a value may be cut at any digit below this.
const CUT_DIGIT_MAX: f64 = 1e-6;
/// Two replicas have totals of their own if these differ by so many increases, so many rounds in a
/// row. Highlander asks for twice the increases.
const RISES_APART_MIN: f64 = 4.0;
const ROUNDS_APART_MIN: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sample {
    pub time: i64,
    /// A native histogram is represented by its sum.
    pub value: f64,
    pub is_histogram: bool,
}

/// A way in which the storage differs from the replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Finding {
    /// The storage lacks a round that a replica has.
    Missing,
    /// The storage has samples of two replicas for one round.
    Doubled,
    /// No replica has a sample with the stored time and value.
    Foreign,
    /// The sample is not stored, because another replica's good scrapes lack its series.
    AbsentOnPurpose,
    /// The round is missing in a counter that each replica counts for itself.
    PerReplica,
}

/// The samples of one series, each list in the order of time.
pub struct Compared<'c> {
    pub stored: &'c [Sample],
    pub replicas: &'c [Vec<Sample>],
}

impl Compared<'_> {
    /// Returns the findings within `window`, each with its time. The samples should extend beyond
    /// the window on both sides. `is_absent` tells whether a replica that has the same gap lacks the series on
    /// purpose at a time.
    pub fn findings<E>(
        &self,
        (window, interval): (&Range<i64>, i64),
        mut is_absent: impl FnMut(usize, i64) -> Result<bool, E>,
    ) -> Result<Vec<(Finding, i64)>, E> {
        let mut found = self.surplus(interval);
        for (gap, time) in
            self.empty_rounds(interval).into_iter().filter(|(_, it)| window.contains(it))
        {
            let mut finding = Finding::Missing;
            for (replica, samples) in self.replicas.iter().enumerate() {
                // A sample in the round of the stored one is none of the gap.
                let next = samples.get(
                    samples.partition_point(|it| it.time <= gap.start.saturating_add(interval / 2)),
                );
                if next.is_none_or(|it| it.time >= gap.end) && is_absent(replica, time)? {
                    finding = Finding::AbsentOnPurpose;
                }
            }
            found.push((finding, time));
        }
        found.retain(|(_, time)| window.contains(time));
        Ok(found)
    }

    pub fn interval(&self) -> i64 {
        let intervals =
            self.replicas.iter().filter_map(|it| interval_of(it.iter().map(|it| it.time)));
        intervals.min().unwrap_or(UNKNOWN_INTERVAL_MS)
    }

    /// Returns whether there are stored samples, and no replica has any of them: the series may be another sender's.
    pub fn is_all_foreign(&self) -> bool {
        !self.stored.is_empty()
            && self.stored.iter().all(|it| self.replicas.iter().all(|own| !has_time(own, it.time)))
    }

    /// Returns whether the series, taken as a counter, has another total on each replica.
    pub fn has_own_totals(&self) -> bool {
        let gap = self.interval() * 3 / 2;
        let is_apart = |sample: &Sample, other: &[Sample]| {
            let next = other.partition_point(|it| it.time < sample.time);
            let around = [other.get(next.checked_sub(1)?)?, other.get(next)?];
            // The value may have been anything in a hole.
            (around[1].time - around[0].time <= gap).then_some(())?;
            let [before, after] = around.map(|it| it.value);
            let slack = RISES_APART_MIN * (after - before);
            Some(after >= before && !(before - slack..=after + slack).contains(&sample.value))
        };
        let mut pairs = self
            .replicas
            .iter()
            .flat_map(|one| self.replicas.iter().map(move |other| (one, other)));
        pairs.any(|(one, other)| {
            one.windows(ROUNDS_APART_MIN)
                .any(|run| run.iter().all(|it| is_apart(it, other) == Some(true)))
        })
    }

    /// Finds the stored samples that no replica has, and those that are the second in their round.
    fn surplus(&self, interval: i64) -> Vec<(Finding, i64)> {
        let (mut found, mut known) = (Vec::new(), Vec::<(i64, Vec<Option<usize>>)>::new());
        let sizes = self.stored.iter().map(|it| it.value.abs());
        let largest = sizes.filter(|it| it.is_finite()).fold(0.0, f64::max);
        for sample in self.stored {
            let places: Vec<_> =
                self.replicas.iter().map(|it| place_of(sample, it, largest)).collect();
            match places.iter().any(Option::is_some) {
                true => known.push((sample.time, places)),
                false => found.push((Finding::Foreign, sample.time)),
            }
        }
        let mut last = 0;
        for at in 1..known.len() {
            let [(before, of_before), (time, of_own)] = [&known[last], &known[at]];
            let has_one_replica = of_before
                .iter()
                .zip(of_own)
                .any(|both| matches!(both, (Some(a), Some(b)) if a < b));
            let is_between = known.get(at + 1).is_some_and(|(after, of_after)| {
                let follows = |both| matches!(both, (&Some(a), &Some(b)) if a + 1 == b);
                after - before <= interval + interval / JITTER_INTERVAL_DIVISOR
                    && of_before.iter().zip(of_after).any(follows)
            });
            match !has_one_replica
                && (is_between || time - before < interval / 2 - interval / JITTER_INTERVAL_DIVISOR)
            {
                true => found.push((Finding::Doubled, *time)),
                false => last = at,
            }
        }
        found
    }

    /// Returns one replica's sample for each round that the storage lacks, with the stored samples around it.
    fn empty_rounds(&self, interval: i64) -> Vec<(Range<i64>, i64)> {
        let mut times: Vec<i64> = self.replicas.iter().flatten().map(|it| it.time).collect();
        times.sort_unstable();
        let (half, jitter) = (interval / 2, interval / JITTER_INTERVAL_DIVISOR);
        let mut found: Vec<(Range<i64>, i64)> = Vec::new();
        for time in times {
            let next = self.stored.partition_point(|it| it.time < time);
            let before = next.checked_sub(1).map(|at| self.stored[at].time);
            let after = self.stored.get(next).map(|it| it.time);
            let is_empty = match (before, after) {
                (Some(before), Some(after)) => {
                    after - before > interval + half + jitter
                        && (time - before).min(after - time) > half + jitter
                }
                // A series starts and ends up to one interval apart in the two replicas.
                (Some(other), None) | (None, Some(other)) => {
                    (time - other).abs() >= interval - jitter
                }
                (None, None) => true,
            };
            if is_empty && found.last().is_none_or(|(_, last)| time - last >= interval - jitter) {
                found.push((before.unwrap_or(i64::MIN)..after.unwrap_or(i64::MAX), time));
            }
        }
        found
    }
}

/// Returns the index of the sample in `all` with the same time and nearly the same value as a stored
/// one. `largest` is the largest stored magnitude in its series.
fn place_of(stored: &Sample, all: &[Sample], largest: f64) -> Option<usize> {
    let at = all.binary_search_by_key(&stored.time, |it| it.time).ok()?;
    let (own, other) = (stored.value, all[at].value);
    let (difference, relative) =
        ((own - other).abs(), VALUE_TOLERANCE * own.abs().min(other.abs()));
    let is_same = own == other
        || difference <= relative.max(BLOCK_TOLERANCE * largest)
        || difference < last_digit(own).min(CUT_DIGIT_MAX);
    is_same.then_some(at)
}

/// Returns the weight of a value's last decimal digit that is not zero: 0.01 for 1.25.
fn last_digit(value: f64) -> f64 {
    let text = format!("{:.12e}", value.abs());
    let Some((digits, exponent)) = text.split_once('e').filter(|_| value != 0.0) else {
        return f64::MAX;
    };
    let decimals = digits.trim_end_matches('0').len() as i32 - "1.".len() as i32;
    10_f64.powi(exponent.parse::<i32>().unwrap_or_default() - decimals)
}

pub fn has_time(samples: &[Sample], time: i64) -> bool {
    samples.binary_search_by_key(&time, |it| it.time).is_ok()
}

/// Returns the median distance between consecutive times.
pub fn interval_of(times: impl Iterator<Item = i64> + Clone) -> Option<i64> {
    let mut distances: Vec<i64> =
        times.clone().zip(times.skip(1)).map(|(one, next)| next - one).collect();
    distances.sort_unstable();
    distances.get(distances.len().checked_sub(1)? / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::Finding::*;
    use super::*;

    /// Times are seconds. The replica `a` scrapes at 0, 15, 30, …, and well but at `a_fails`.
    fn findings([a, b, stored]: [&[i64]; 3], a_fails: &[i64]) -> Vec<(Finding, i64)> {
        let samples = |times: &[i64]| {
            Vec::from_iter(times.iter().map(|it| Sample {
                is_histogram: false,
                time: it * 1000,
                value: 1.0,
            }))
        };
        let is_absent = |replica, time: i64| {
            Ok::<_, ()>(replica == 0 && !a_fails.contains(&(time / 15_000 * 15)))
        };
        let compared = Compared { stored: &samples(stored), replicas: &[samples(a), samples(b)] };
        let found = compared
            .findings((&(0..100_000), compared.interval()), is_absent)
            .expect("nothing is asked");
        found.into_iter().map(|(finding, time)| (finding, time / 1000)).collect()
    }

    const A: &[i64] = &[0, 15, 30, 45, 60];
    const B: &[i64] = &[4, 19, 34, 49, 64];

    #[test]
    fn one_replica_a_failover_and_a_filled_scrape_are_whole() {
        assert_eq!(findings([A, B, A], &[]), []);
        assert_eq!(findings([&[0, 15], B, &[0, 15, 34, 49, 64]], &[30, 45, 60, 75]), []);
        assert_eq!(findings([&[0, 15, 45, 60], B, &[0, 15, 34, 45, 60]], &[30]), []);
    }

    #[test]
    fn each_empty_round_counts_once() {
        assert_eq!(findings([A, B, &[0, 45, 60]], &[]), [(Missing, 15), (Missing, 30)]);
        assert_eq!(findings([&[0, 15, 45, 60], B, &[0, 15, 45, 60]], &[30]), [(Missing, 34)]);
        assert_eq!(findings([A, B, &[0, 15, 30]], &[]), [(Missing, 45), (Missing, 60)]);
        assert_eq!(findings([A, B, &[]], &[]).len(), 5);
    }

    #[test]
    fn a_series_that_good_scrapes_lack_is_not_missing() {
        assert_eq!(findings([&[0, 15, 45, 60], B, &[0, 15, 45, 60]], &[]), [(AbsentOnPurpose, 34)]);
        assert_eq!(findings([&[], &[34], &[]], &[]), [(AbsentOnPurpose, 34)]);
    }

    #[test]
    fn a_second_sample_of_a_round_is_doubled_at_any_phase_and_an_unknown_one_is_foreign() {
        assert_eq!(findings([A, B, &[0, 15, 19, 30, 45, 60]], &[]), [(Doubled, 19)]);
        assert_eq!(findings([A, B, &[0, 15, 15, 30, 45, 60]], &[]), [(Doubled, 15)]);
        assert_eq!(
            findings([A, &[8, 23, 38, 53], &[0, 8, 15, 23, 30, 45, 60]], &[]),
            [(Doubled, 8), (Doubled, 23)]
        );
        assert_eq!(findings([A, B, &[0, 15, 21, 30, 45, 60]], &[]), [(Foreign, 21)]);
        let [own, rounded, other] = [1.234_567_890_123_4, 1.234_567_890_123, 1.3]
            .map(|value| Sample { is_histogram: false, time: 0, value });
        assert_eq!([rounded, other].map(|it| place_of(&it, &[own], 2.0)), [Some(0), None]);
    }

    #[test]
    fn a_fading_value_may_be_cut_at_the_exponent_of_its_block_but_not_changed() {
        let is_same = |stored, scraped, largest| {
            let [stored, scraped] =
                [stored, scraped].map(|value| Sample { is_histogram: false, time: 0, value });
            place_of(&stored, &[scraped], largest).is_some()
        };
        assert!(
            is_same(1.2e-15, 1.234e-15, 1e-14)
                && is_same(0.0, 3e-17, 0.0)
                && is_same(12.0, 12.3, 1e17)
        );
        assert!(
            !is_same(1.2e-15, 1.4e-15, 1e-14)
                && !is_same(0.0, 0.001, 120.0)
                && !is_same(12.0, 12.3, 120.0)
        );
    }

    #[test]
    fn replicas_have_their_own_totals_only_if_their_values_do_not_interleave() {
        let has_own_totals = |offset: f64| {
            let of = |phase: i64, offset: f64| {
                let times = (0..6).map(|round| round * 15_000 + phase);
                Vec::from_iter(times.map(|time| Sample {
                    is_histogram: false,
                    time,
                    value: time as f64 + offset,
                }))
            };
            Compared { stored: &[], replicas: &[of(0, 0.0), of(4_000, offset)] }.has_own_totals()
        };
        assert_eq!([0.0, -30_000.0, 200_000.0].map(has_own_totals), [false, false, true]);
    }

    #[test]
    fn a_value_that_changes_in_a_hole_of_one_replica_is_no_total_of_the_other() {
        let sample = |second: i64| Sample {
            is_histogram: false,
            time: second * 1000,
            value: if (30..70).contains(&second) { 7.0 } else { 5.0 },
        };
        let replicas = [[0, 15, 75, 90, 105], [19, 34, 49, 64, 79]].map(|it| it.map(sample).into());
        assert!(!Compared { stored: &[], replicas: &replicas }.has_own_totals());
    }
}
