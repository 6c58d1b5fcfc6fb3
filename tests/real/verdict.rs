//! Hands the samples of a storage and the scrapes of a target to the judge.
//!
//! The replicas are not asked, as the one that matters may be dead. The target knows when each
//! replica has scraped it, and a stored value shows its replica.

use std::collections::BTreeMap;
use std::fmt;

use crate::judge::{Case, Finding, Interval, Sample};
use crate::series::{self, LOAD, Series};

/// Series that every program adds to those it scrapes. A vmagent adds more, which no other replica
/// continues after a change: only the order of those is judged.
pub const ADDED: [&str; 5] = [
    "up",
    "scrape_duration_seconds",
    "scrape_samples_post_metric_relabeling",
    "scrape_samples_scraped",
    "scrape_series_added",
];

/// A scrape reaches the target a moment after its timestamp: within this part of an interval.
const JITTER_PARTS: i64 = 20;

/// A standby fills in for so many scrapes that a busy machine makes the promoted replica miss.
pub const FILLED_MAX: usize = 3;

/// Expected samples of a storage.
#[derive(Clone, Debug)]
pub struct Expected<'a> {
    pub series: usize,
    /// Expected replicas in each series.
    pub replicas: Replicas<'a>,
    /// The scrapes of all replicas, by time.
    pub scrapes: Vec<Sample>,
    pub scrape_ms: i64,
    /// Every series has begun by then.
    pub from_ms: i64,
    /// Every series goes on until then. Its first sample from then on is the last that is judged: a
    /// busy machine may cause another failover while the storage is asked.
    pub to_ms: i64,
}

impl Expected<'_> {
    fn judged<'s>(&self, samples: &'s [series::Sample]) -> &'s [series::Sample] {
        let before = samples.partition_point(|sample| sample.at_ms < self.to_ms);
        &samples[..samples.len().min(before + 1)]
    }

    /// Returns time and distance of each scrape that came early, after a late one of its replica.
    fn short_distances(&self) -> Vec<(i64, i64)> {
        let mut last = BTreeMap::new();
        let distances = self.scrapes.iter().filter_map(|scrape| {
            Some((scrape.time, scrape.time - last.insert(scrape.replica, scrape.time)?))
        });
        let regular_ms = self.scrape_ms - self.scrape_ms / JITTER_PARTS;
        distances.filter(|(_, distance)| *distance < regular_ms).collect()
    }

    /// Recognises the limit of uneven series: a replica that skips a scrape on a busy machine is
    /// late too, and a gap of up to two of its distances is then not filled.
    fn is_skipped_scrape(&self, finding: Finding) -> bool {
        let Finding::Missing { before: Some(before), after: Some(after), .. } = finding else {
            return false;
        };
        let between = before.time + self.scrape_ms / 2..after.time;
        let has_scraped = |it: &Sample| it.replica == before.replica && between.contains(&it.time);
        before.replica == after.replica
            && after.time - before.time < 3 * self.scrape_ms
            && !self.scrapes.iter().any(has_scraped)
    }
}

/// Replicas whose samples are in a series.
#[derive(Clone, Copy, Debug)]
pub enum Replicas<'a> {
    /// These replicas, one after the other.
    Exactly(&'a [u64]),
    /// Any replicas with at most so many changes: a source that is promoted for a moment only may
    /// deliver samples of one series and none of another.
    Changing(usize),
}

impl Replicas<'_> {
    /// A few filled samples are no change of the replica.
    fn are_in(&self, samples: &[Sample]) -> bool {
        let replicas = |length_min: usize| {
            let runs = samples.chunk_by(|one, next| one.replica == next.replica);
            let long = runs.filter(|run| run.len() >= length_min);
            let mut replicas: Vec<u64> = long.map(|run| run[0].replica as u64).collect();
            replicas.dedup();
            replicas
        };
        let lasting = replicas(FILLED_MAX + 1);
        match self {
            Replicas::Exactly(all) => is_within(all, &replicas(1)) && is_within(&lasting, all),
            Replicas::Changing(times) => lasting.len() <= times + 1,
        }
    }
}

/// Returns whether `whole` has all of `part` in its order.
fn is_within(part: &[u64], whole: &[u64]) -> bool {
    let mut rest = whole.iter();
    part.iter().all(|wanted| rest.any(|it| it == wanted))
}

/// The judge's findings in a storage, counted.
#[derive(Debug, Default)]
pub struct Verdict {
    series_expected: usize,
    series: usize,
    stored: usize,
    /// Scrapes without a stored sample in their round.
    missing: usize,
    /// Samples that share their time with another, or their round with another replica's.
    doubled: usize,
    /// Series with other replicas than expected, or in another order.
    out_of_turn: usize,
    /// Scrapes in a gap that is a known limit.
    skipped: usize,
    /// The first fault, with its series.
    example: Option<String>,
}

impl Verdict {
    /// Judges all stored samples.
    pub fn of(stored: &Series, expected: &Expected) -> Verdict {
        let Expected { scrape_ms, from_ms, to_ms, .. } = *expected;
        let due = expected.scrapes.iter().filter(|it| (from_ms..=to_ms).contains(&it.time));
        let due: Vec<Sample> = due.copied().collect();
        assert!(!due.is_empty(), "nothing was scraped");
        let short = expected.short_distances();
        let interval = |time: i64| {
            let near = short.iter().filter(|(at, _)| (at - time).abs() <= 5 * scrape_ms);
            let shortest = near.map(|(_, distance)| *distance).min().unwrap_or(scrape_ms);
            Interval { shortest, ..Interval::even(scrape_ms, scrape_ms / JITTER_PARTS) }
        };
        // The added series share the timestamps of a scrape, and so its replica.
        let load = stored.iter().filter(|(labels, _)| Series::is_named(labels, LOAD));
        let replica_at: BTreeMap<i64, u64> =
            load.flat_map(|(_, samples)| samples).map(|it| (it.at_ms, it.replica())).collect();
        let mut verdict = Verdict { series_expected: expected.series, ..Verdict::default() };
        for (labels, samples) in stored.iter() {
            let is_load = Series::is_named(labels, LOAD);
            let is_shared = is_load || ADDED.iter().any(|name| Series::is_named(labels, name));
            let for_judge = |it: &series::Sample| {
                let known = replica_at.get(&it.at_ms).copied().unwrap_or_default();
                let replica = if is_load { it.replica() } else { known } as usize;
                Sample { time: it.at_ms, replica, is_marker: false }
            };
            let stored: Vec<Sample> = expected.judged(samples).iter().map(for_judge).collect();
            let acknowledged = if is_shared { &due[..] } else { &[] };
            verdict.series += usize::from(is_shared);
            verdict.stored += stored.len();
            for finding in (Case { acknowledged, stored: &stored, interval: &interval }).findings()
            {
                if expected.is_skipped_scrape(finding) {
                    verdict.skipped += 1;
                    continue;
                }
                match finding {
                    Finding::Missing { .. } => verdict.missing += 1,
                    _ => verdict.doubled += 1,
                }
                verdict.example.get_or_insert_with(|| format!("{labels}: {finding:?}"));
            }
            if is_load && !expected.replicas.are_in(&stored) {
                verdict.out_of_turn += 1;
                verdict.example.get_or_insert_with(|| format!("{labels}: {}", spell(&stored)));
            }
        }
        verdict
    }

    /// Asserts the result that every failover must have.
    pub fn assert_whole(&self) {
        assert_eq!(self.series, self.series_expected, "series in {self}");
        let example = self.example.as_deref().unwrap_or_default();
        assert_eq!(self.faults(), (0, 0, 0), "{self}; for example {example}");
    }

    pub fn missing(&self) -> usize {
        self.missing
    }

    fn faults(&self) -> (usize, usize, usize) {
        (self.missing, self.doubled, self.out_of_turn)
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Verdict { series, stored, missing, doubled, out_of_turn, skipped, .. } = self;
        write!(
            f,
            "{series} series, {stored} samples: missing {missing}, doubled {doubled}, \
             out of turn {out_of_turn}, skipped by their replica {skipped}"
        )
    }
}

/// Names the replica and the length of each run of a series, for the message of a failure.
fn spell(samples: &[Sample]) -> String {
    let runs = samples.chunk_by(|one, next| one.replica == next.replica);
    let runs = runs.map(|run| format!("{} of replica {}", run.len(), run[0].replica));
    runs.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::series::REPLICA_STEP;

    /// Reads "a0 b4": replicas and seconds.
    fn samples(text: &str) -> Vec<Sample> {
        let sample = |word: &str| Sample {
            time: 1000 * word[1..].parse::<i64>().expect("a number"),
            replica: usize::from(word.as_bytes()[0] - b'a' + 1),
            is_marker: false,
        };
        text.split(' ').map(sample).collect()
    }

    /// Counts missing, doubled and out of turn, where `a` comes before `b` and scrapes are 10 s apart.
    fn faults(scrapes: &str, stored: &str) -> (usize, usize, usize) {
        let mut series = Series::default();
        let stored = samples(stored).into_iter().map(|it| series::Sample {
            at_ms: it.time,
            value: (it.replica as u64 * REPLICA_STEP) as f64,
        });
        series.add(&serde_json::json!({ "__name__": LOAD }), stored);
        let scrapes = samples(scrapes);
        let (replicas, to_ms) = (Replicas::Exactly(&[1, 2]), scrapes[scrapes.len() - 1].time);
        let expected =
            Expected { series: 1, replicas, scrapes, scrape_ms: 10_000, from_ms: 0, to_ms };
        Verdict::of(&series, &expected).faults()
    }

    #[test]
    fn a_single_sample_too_few_or_too_many_at_a_failover_is_a_fault() {
        let scrapes = "a0 b4 a10 b14 b24 b34";
        assert_eq!(faults(scrapes, "a0 a10 b24 b34"), (0, 0, 0));
        assert_eq!(faults(scrapes, "a0 a10 b34"), (1, 0, 0));
        assert_eq!(faults(scrapes, "a0 a10 b24"), (1, 0, 0));
        assert_eq!(faults(scrapes, "a0 a10 b14 b24 b34"), (0, 1, 0));
        assert_eq!(faults(scrapes, "a0 a10 a10 b24 b34"), (0, 1, 0));
        assert_eq!(faults(scrapes, "b4 b14 b24 b34"), (0, 0, 1));
    }

    #[test]
    fn a_scrape_that_its_replica_skipped_is_no_lost_sample() {
        let stored = "a0 a22 a30 b44";
        assert_eq!(faults("a0 b4 b14 a22 b24 a30 b34 b44", stored), (0, 0, 0));
        assert_eq!(faults("a0 b4 a10 b14 a22 b24 a30 b34 b44", stored), (2, 0, 0));
    }

    #[test]
    fn a_filled_sample_is_no_change_of_the_replica_and_a_long_run_is_one() {
        let filled = samples("a0 a1 a2 a3 b4 a5 a6 a7 a8");
        assert!(Replicas::Exactly(&[1]).are_in(&filled) && Replicas::Changing(0).are_in(&filled));
        let changed = samples("a0 a1 a2 a3 b4 b5 b6 b7");
        assert!(!Replicas::Exactly(&[1]).are_in(&changed));
        assert!(!Replicas::Changing(0).are_in(&changed));
    }
}
