//! The rounds of one series: which are empty, which are doubled, and which samples fill them.
//!
//! Replicas scrape at different moments, so samples can't be matched one to one. The interval is
//! taken from the replicas' own samples, and the storage should have one sample in each:
//!
//! | finding | meaning |
//! |---|---|
//! | missing | a replica has a sample well within more than one and a half intervals without a stored one |
//! | doubled | a stored sample is less than half an interval behind another replica's, or between two consecutive ones |
//! | foreign | no replica has a sample of that time and value |
//!
//! # Limits
//!
//! Differences from the tenth digit of a value onwards are ignored, because VictoriaMetrics rounds
//! values. So are digits that VictoriaMetrics cuts off a value which is below a millionth, or tiny
//! beside the others of its series.

use std::ops::Range;

use super::series::{Sample, neighbours, within};

/// A scrape may deviate from its schedule by up to a twentieth of the interval.
const JITTER_INTERVAL_DIVISOR: i64 = 20;
/// So many equal distances in a row show an interval. Fewer may be skipped scrapes.
const RUN_STEPS_MIN: usize = 3;
/// Equal distances differ by less than a hundredth. Those of an exporter's own timestamps rarely
/// do.
const RUN_TOLERANCE_DIVISOR: i64 = 100;
/// VictoriaMetrics keeps about twelve digits of a value.
const VALUE_TOLERANCE: f64 = 1e-9;
/// It also keeps one exponent for a block of values, and so only some sixteen digits of the
/// largest.
const BLOCK_TOLERANCE: f64 = 1e-15;
/// The largest may lie outside the compared time, so a value may be cut at any digit below this.
const CUT_DIGIT_MAX: f64 = 1e-6;

/// The time between two samples of a series, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Interval(pub i64);

/// A sample of one of a sender's replicas.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Pick {
    pub replica: usize,
    pub sample: Sample,
}

/// A stored sample that should not be there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Surplus {
    Doubled,
    Foreign,
}

/// The samples for the empty rounds of a series, in the order of time.
#[derive(Debug, Default)]
pub struct Filling {
    pub missing: Vec<Pick>,
    /// One sample for each round that is empty on purpose.
    pub absent: Vec<Pick>,
}

impl Interval {
    /// Stands in for the interval of a series with a single sample: Prometheus' default.
    pub const DEFAULT: Interval = Interval(60_000);

    /// Returns the median distance between consecutive times.
    pub fn of(times: impl Iterator<Item = i64> + Clone) -> Option<Interval> {
        let distances = times.clone().zip(times.skip(1)).map(|(one, next)| next - one);
        let mut distances = Vec::from_iter(distances.filter(|it| *it > 0));
        let middle = distances.len().checked_sub(1)? / 2;
        Some(Interval(*distances.select_nth_unstable(middle).1))
    }

    pub fn is_about(self, step: i64) -> bool {
        (self.0 - step).abs() * RUN_TOLERANCE_DIVISOR < self.0
    }

    fn jitter(self) -> i64 {
        self.0 / JITTER_INTERVAL_DIVISOR
    }

    /// Returns the times that belong to the same round as a sample.
    pub fn round_of(self, time: i64) -> Range<i64> {
        let reach = self.0 / 2 + self.jitter();
        time - reach..time + reach + 1
    }

    /// Returns whether a round fits between two samples.
    pub fn is_gap(self, before: i64, after: i64) -> bool {
        after - before > self.0 + self.0 / 2 + self.jitter()
    }

    /// Returns whether a sample would be the only one of its round.
    pub fn is_free(self, stored: &[Sample], time: i64) -> bool {
        within(stored, &self.round_of(time)).is_empty()
            && match neighbours(stored, time) {
                [Some(before), Some(after)] => self.is_gap(before.time, after.time),
                _ => true,
            }
    }

    /// Returns whether a sample shows that a round is missing. Unlike [`Interval::is_free`], this
    /// allows that a series starts and ends up to one interval apart in two replicas.
    pub fn is_missing(self, stored: &[Sample], time: i64) -> bool {
        match neighbours(stored, time) {
            [Some(other), None] | [None, Some(other)] => {
                (time - other.time).abs() >= self.0 - self.jitter()
            }
            _ => self.is_free(stored, time),
        }
    }

    /// Returns the spans in which a series has kept one interval, each with that interval.
    pub fn runs(samples: &[Sample]) -> Vec<(Range<i64>, Interval)> {
        let steps = Vec::from_iter(samples.array_windows().map(|[from, to]| from.time..to.time));
        let length = |step: &Range<i64>| step.end - step.start;
        let runs = steps.chunk_by(|one, next| Interval(length(one)).is_about(length(next)));
        let run = |steps: &[Range<i64>]| {
            (steps[0].start..steps[steps.len() - 1].end, Interval(length(&steps[0])))
        };
        runs.filter(|it| it.len() >= RUN_STEPS_MIN).map(run).collect()
    }
}

/// Fills the empty rounds from each list of `turns` in turn. `is_absent` gets a sample and the
/// rounds that are filled so far, and tells whether its round is empty on purpose.
pub fn fill(
    interval_at: impl Fn(i64) -> Interval,
    stored: &[Sample],
    turns: &[Vec<Pick>],
    is_absent: impl Fn(&Pick, &[Sample]) -> bool,
) -> Filling {
    let (mut filled, mut filling) = (stored.to_vec(), Filling::default());
    // A sample beside an open end can be missing once the samples behind it are in.
    for turn in turns.iter().flat_map(|it| [it, it]).chain(turns) {
        let is_due = |it: &&Pick| {
            interval_at(it.sample.time).is_missing(&filled, it.sample.time)
                && !is_absent(it, &filled)
        };
        let mut due = Vec::from_iter(turn.iter().filter(is_due).copied());
        due.dedup_by_key(|it| it.sample.time);
        filled.extend(due.iter().map(|it| it.sample));
        filled.sort_by_key(|it| it.time);
        filling.missing.extend(due);
    }
    filling.missing.sort_by_key(|it| it.sample.time);
    let empty = turns
        .iter()
        .flatten()
        .filter(|it| interval_at(it.sample.time).is_missing(&filled, it.sample.time));
    filling.absent.extend(empty);
    filling.absent.sort_by_key(|it| it.sample.time);
    filling.absent.dedup_by(|it, last| {
        it.sample.time - last.sample.time < interval_at(it.sample.time).0 * 9 / 10
    });
    filling
}

/// Finds the stored samples that no replica has, and those that are the second in their round.
pub fn surplus(
    interval_at: impl Fn(i64) -> Interval,
    stored: &[Sample],
    replicas: &[Vec<Sample>],
) -> Vec<(Surplus, i64)> {
    let span = stored.first().zip(stored.last()).map_or(0..0, |it| it.0.time..it.1.time + 1);
    if replicas.iter().any(|it| within(it, &span) == stored) {
        return Vec::new();
    }
    let (mut found, mut known) = (Vec::new(), Vec::<(i64, Vec<Option<usize>>)>::new());
    let largest = largest_of(stored);
    for sample in stored {
        let places = Vec::from_iter(replicas.iter().map(|it| place_of(sample, it, largest)));
        match places.iter().any(Option::is_some) {
            true => known.push((sample.time, places)),
            false => found.push((Surplus::Foreign, sample.time)),
        }
    }
    let mut last = 0;
    for at in 1..known.len() {
        let [(before, of_before), (time, of_own)] = [&known[last], &known[at]];
        let interval = interval_at(*time);
        let has_one_replica =
            of_before.iter().zip(of_own).any(|both| matches!(both, (Some(a), Some(b)) if a < b));
        let is_between = known.get(at + 1).is_some_and(|(after, of_after)| {
            let follows = |both| matches!(both, (&Some(a), &Some(b)) if a + 1 == b);
            after - before <= interval.0 + interval.jitter()
                && of_before.iter().zip(of_after).any(follows)
        });
        match !has_one_replica && (is_between || time - before < interval.0 / 2 - interval.jitter())
        {
            true => found.push((Surplus::Doubled, *time)),
            false => last = at,
        }
    }
    found
}

/// Returns whether a replica has a stored sample.
pub fn has_copy(stored: &Sample, own: &[Sample]) -> bool {
    place_of(stored, own, 0.0).is_some()
}

/// Returns the first replica that has a sample of a stored series.
pub fn owner(sample: &Sample, stored: &[Sample], replicas: &[Vec<Sample>]) -> Option<usize> {
    let owner = |largest| replicas.iter().position(|it| place_of(sample, it, largest).is_some());
    owner(0.0).or_else(|| owner(largest_of(stored)))
}

fn largest_of(samples: &[Sample]) -> f64 {
    samples.iter().map(|it| it.value.abs()).filter(|it| it.is_finite()).fold(0.0, f64::max)
}

/// Returns the index of the sample in `all` with the same time and nearly the same value as a
/// stored one. `largest` is the largest stored magnitude in its series.
fn place_of(stored: &Sample, all: &[Sample], largest: f64) -> Option<usize> {
    let first = all.partition_point(|it| it.time < stored.time);
    let mut same_time = all[first..].iter().take_while(|it| it.time == stored.time);
    same_time.position(|it| is_same_value(stored.value, it.value, largest)).map(|at| first + at)
}

pub fn is_same_value(stored: f64, own: f64, largest: f64) -> bool {
    let (difference, relative) =
        ((stored - own).abs(), VALUE_TOLERANCE * stored.abs().min(own.abs()));
    stored == own
        || difference <= relative.max(BLOCK_TOLERANCE * largest)
        || difference < CUT_DIGIT_MAX && difference < last_digit(stored)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verify::series::samples;

    const INTERVAL: Interval = Interval(15_000);
    const A: &str = "0 15 30 45 60";
    const B: &str = "4 19 34 49 64";

    /// Returns the seconds of the samples that fill the stored ones.
    fn missing(replicas: [&str; 2], stored: &str) -> Vec<i64> {
        let picks = |replica: usize| {
            Vec::from_iter(
                samples(replicas[replica]).into_iter().map(|sample| Pick { replica, sample }),
            )
        };
        let filling = fill(|_| INTERVAL, &samples(stored), &[picks(0), picks(1)], |_, _| false);
        filling.missing.iter().map(|it| it.sample.time / 1000).collect()
    }

    fn surplus(replicas: [&str; 2], stored: &str) -> Vec<(Surplus, i64)> {
        let found = super::surplus(|_| INTERVAL, &samples(stored), &replicas.map(samples));
        found.into_iter().map(|(finding, time)| (finding, time / 1000)).collect()
    }

    #[test]
    fn one_replica_a_failover_and_a_filled_scrape_are_whole() {
        for (a, stored) in [(A, A), ("0 15", "0 15 34 49 64"), ("0 15 45 60", "0 15 34 45 60")] {
            assert_eq!((missing([a, B], stored), surplus([a, B], stored)), (vec![], vec![]));
        }
    }

    #[test]
    fn each_empty_round_gets_one_sample_and_the_first_turn_is_preferred() {
        assert_eq!(missing([A, B], "0 45 60"), [15, 30]);
        assert_eq!(missing(["0 15 45 60", B], "0 15 45 60"), [34]);
        assert_eq!(missing([A, B], "0 15 30"), [45, 60]);
        assert_eq!(missing([A, B], ""), [0, 15, 30, 45, 60]);
        assert_eq!(missing(["0", "11 26 41"], "0"), [11, 26, 41]);
    }

    #[test]
    fn a_second_sample_of_a_round_is_doubled_at_any_phase_and_an_unknown_one_is_foreign() {
        use Surplus::*;
        assert_eq!(surplus([A, B], "0 15 19 30 45 60"), [(Doubled, 19)]);
        assert_eq!(surplus([A, B], "0 15 15 30 45 60"), [(Doubled, 15)]);
        assert_eq!(surplus([A, "8 23 38 53"], "0 8 15 23 30 45 60"), [(Doubled, 8), (Doubled, 23)]);
        assert_eq!(surplus([A, B], "0 15 21 30 45 60"), [(Foreign, 21)]);
        assert_eq!(surplus(["0=1.2345678901234", ""], "0=1.234567890123"), []);
        assert_eq!(surplus(["0=1.2345678901234", ""], "0=1.3"), [(Foreign, 0)]);
    }

    #[test]
    fn a_fading_value_may_be_cut_at_the_exponent_of_its_block_but_not_changed() {
        assert!(
            is_same_value(1.2e-15, 1.234e-15, 1e-14)
                && is_same_value(0.0, 3e-17, 0.0)
                && is_same_value(12.0, 12.3, 1e17)
        );
        assert!(
            !is_same_value(1.2e-15, 1.4e-15, 1e-14)
                && !is_same_value(0.0, 0.001, 120.0)
                && !is_same_value(12.0, 12.3, 120.0)
        );
    }
}
