//! Judges the samples in a storage after a failure: nothing missing, no two replicas at once,
//! nothing twice.
//!
//! The replicas are not asked, as the one that matters may be dead: time alone shows gaps. Each
//! series has a sample at every scrape interval from the first election to the end of the test.
//! Replicas scrape at different phases, so the step from one to the next may last up to one and a
//! half intervals. A scrape that was late, or one that the replica has skipped, is no fault either.

use std::fmt;

use crate::series::{LOAD, Sample, Series};

/// Series that every program adds to those it scrapes. A vmagent adds more, which no other replica
/// continues after a change: only the times of those are judged.
pub const ADDED: [&str; 5] = [
    "up",
    "scrape_duration_seconds",
    "scrape_samples_post_metric_relabeling",
    "scrape_samples_scraped",
    "scrape_series_added",
];

/// Expected samples of a storage.
#[derive(Clone, Debug)]
pub struct Expected<'a> {
    pub series: usize,
    /// Expected replicas in each series.
    pub replicas: Replicas<'a>,
    pub scrape_ms: i64,
    /// Every series has begun by then.
    pub from_ms: i64,
    /// Every series goes on until then. Its first sample from then on is the last that is judged: a
    /// busy machine may cause another failover while the storage is asked.
    pub to_ms: i64,
}

impl Expected<'_> {
    fn judged<'s>(&self, samples: &'s [Sample]) -> &'s [Sample] {
        let before = samples.partition_point(|sample| sample.at_ms < self.to_ms);
        &samples[..samples.len().min(before + 1)]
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
    fn changes(&self) -> usize {
        match self {
            Replicas::Exactly(replicas) => replicas.len() - 1,
            Replicas::Changing(times) => *times,
        }
    }

    fn are(&self, heard: &[u64]) -> bool {
        match self {
            Replicas::Exactly(replicas) => heard == *replicas,
            Replicas::Changing(times) => (1..=times + 1).contains(&heard.len()),
        }
    }
}

/// Samples found in a storage, compared with the expected ones.
#[derive(Debug)]
pub struct Verdict<'a> {
    expected: &'a Expected<'a>,
    series: usize,
    stored: usize,
    /// Gaps within one replica's samples, and before the first and after the last of all.
    within: Holes,
    /// Gaps at each change of the replica.
    changes: Vec<Holes>,
    /// Series with other replicas than expected, or in another order: overlapping ones too.
    out_of_turn: usize,
    /// Samples that are not newer than the one before.
    doubled: usize,
    /// Series with more samples than one replica has, and one more at each change.
    crowded: usize,
    /// A series with a fault, in short.
    example: Option<String>,
}

impl<'a> Verdict<'a> {
    /// Judges all stored samples.
    pub fn of(stored: &Series, expected: &'a Expected<'a>) -> Verdict<'a> {
        let mut verdict = Verdict {
            expected,
            series: 0,
            stored: 0,
            within: Holes::default(),
            changes: vec![Holes::default(); expected.replicas.changes()],
            out_of_turn: 0,
            doubled: 0,
            crowded: 0,
            example: None,
        };
        for (labels, samples) in stored.iter() {
            let samples = expected.judged(samples);
            let faults = verdict.faults();
            let is_load = Series::is_named(labels, LOAD);
            verdict.judge_times(samples);
            if is_load || ADDED.iter().any(|name| Series::is_named(labels, name)) {
                verdict.series += 1;
                verdict.judge_ends(samples, is_load);
                verdict.judge_replicas(samples, is_load);
            }
            if verdict.example.is_none() && verdict.faults() != faults {
                verdict.example = Some(format!("{labels}: {}", spell(samples)));
            }
        }
        verdict
    }

    /// Asserts the result that every hand-over must have.
    pub fn assert_whole(&self) {
        assert_eq!(self.series, self.expected.series, "series in {self}");
        let example = self.example.as_deref().unwrap_or_default();
        let name = "missing, out of turn, doubled, crowded";
        assert_eq!(self.faults(), (0, 0, 0, 0), "{name} in {self}; for example {example}");
    }

    /// Missing samples of all series together.
    pub fn missing(&self) -> i64 {
        self.within.samples + self.changes.iter().map(|holes| holes.samples).sum::<i64>()
    }

    fn faults(&self) -> (i64, usize, usize, usize) {
        (self.missing(), self.out_of_turn, self.doubled, self.crowded)
    }

    /// Each sample comes once, and there are no more than the time from the first to the last has
    /// room for.
    fn judge_times(&mut self, samples: &[Sample]) {
        self.stored += samples.len();
        self.doubled += samples.windows(2).filter(|two| two[0].at_ms >= two[1].at_ms).count();
        let [first, .., last] = samples else { return };
        let intervals = rounded(last.at_ms - first.at_ms, self.expected.scrape_ms);
        let room = intervals + 1 + self.changes.len() as i64;
        self.crowded += usize::from(samples.len() as i64 > room);
    }

    /// Each series lasts from the beginning to the end. Before a replica's first scrape there was
    /// nothing, however late that came on a busy machine.
    fn judge_ends(&mut self, samples: &[Sample], shows_replica: bool) {
        let Expected { scrape_ms, from_ms, to_ms, .. } = *self.expected;
        let first_ms = samples.first().map_or(to_ms, |first| first.at_ms);
        let last_ms = samples.last().map_or(to_ms, |last| last.at_ms);
        if !shows_replica || samples.first().is_none_or(|first| first.scrape() > 0) {
            self.within.add(first_ms - from_ms, rounded(first_ms - from_ms, scrape_ms) - 1);
        }
        self.within.add(to_ms - last_ms, rounded(to_ms - last_ms, scrape_ms) - 1);
    }

    /// One replica follows the other, each without a hole, and without a hole between them. Samples
    /// of some series do not show their replica: those count as one replica's.
    fn judge_replicas(&mut self, samples: &[Sample], shows_replica: bool) {
        let scrape_ms = self.expected.scrape_ms;
        let runs: Vec<&[Sample]> =
            samples.chunk_by(|a, b| !shows_replica || a.replica() == b.replica()).collect();
        let heard: Vec<u64> = runs.iter().map(|run| run[0].replica()).collect();
        let is_expected = shows_replica && self.expected.replicas.are(&heard);
        self.out_of_turn += usize::from(shows_replica && !is_expected);
        for two in runs.iter().flat_map(|run| run.windows(2)) {
            let left_out = match shows_replica {
                true => two[1].scrape() as i64 - two[0].scrape() as i64 - 1,
                false => 0,
            };
            let gap_ms = two[1].at_ms - two[0].at_ms;
            // On a busy machine a replica may skip one scrape, and be late with the next. The numbers of its
            // scrapes tell that from a lost one.
            let lost = match gap_ms < 3 * scrape_ms - scrape_ms / 20 {
                true => 0,
                false => rounded(gap_ms, scrape_ms) - 1,
            };
            self.within.add(gap_ms, lost.max(left_out));
        }
        for (change, two) in runs.windows(2).enumerate() {
            let gap_ms = two[1][0].at_ms - two[0][two[0].len() - 1].at_ms;
            let holes = if is_expected { &mut self.changes[change] } else { &mut self.within };
            let late_ms = lateness_of_first_ms(two[1], scrape_ms);
            holes.add(gap_ms, rounded(gap_ms - late_ms, scrape_ms) - 1);
        }
    }
}

/// The time by which the first scrape of a replica's run was late, as the next one shows.
fn lateness_of_first_ms(run: &[Sample], scrape_ms: i64) -> i64 {
    let [first, second, ..] = run else { return 0 };
    (scrape_ms - (second.at_ms - first.at_ms)).clamp(0, scrape_ms / 2)
}

impl fmt::Display for Verdict<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Verdict { series, stored, within, out_of_turn, doubled, crowded, .. } = self;
        let missing = self.missing();
        write!(
            f,
            "{series} series, {stored} samples: missing {missing}, out of turn {out_of_turn}, \
             doubled {doubled}, crowded {crowded}; within one replica {within}"
        )?;
        match self.expected.replicas {
            Replicas::Exactly(replicas) => {
                for (holes, two) in self.changes.iter().zip(replicas.windows(2)) {
                    write!(f, "; replica {} after {} {holes}", two[1], two[0])?;
                }
            }
            Replicas::Changing(_) => {
                for (number, holes) in self.changes.iter().enumerate() {
                    write!(f, "; change {} {holes}", number + 1)?;
                }
            }
        }
        Ok(())
    }
}

/// Missing samples at one place, over all series.
#[derive(Clone, Debug, Default)]
struct Holes {
    /// The longest time without a sample.
    gap_max_ms: i64,
    /// Missing samples of the series that has lost the most.
    scrapes_max: i64,
    /// Missing samples of all series together.
    samples: i64,
}

impl Holes {
    /// Adds the time between two samples, between which there is room for so many others.
    fn add(&mut self, gap_ms: i64, scrapes: i64) {
        let scrapes = scrapes.max(0);
        self.gap_max_ms = self.gap_max_ms.max(gap_ms);
        self.scrapes_max = self.scrapes_max.max(scrapes);
        self.samples += scrapes;
    }
}

impl fmt::Display for Holes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Holes { gap_max_ms, scrapes_max, samples } = self;
        write!(f, "{samples} ({scrapes_max} scrapes at most, in {gap_max_ms} ms)")
    }
}

/// The number of scrape intervals in a time; one and a half count as one.
fn rounded(span_ms: i64, scrape_ms: i64) -> i64 {
    (span_ms + scrape_ms / 2 - 1).div_euclid(scrape_ms)
}

/// A series in short, for the message of a failure: the replica, scrapes and times of each unbroken
/// run.
fn spell(samples: &[Sample]) -> String {
    let origin_ms = samples.first().map_or(0, |sample| sample.at_ms);
    let runs = samples
        .chunk_by(|a, b| a.replica() == b.replica() && a.scrape() + 1 == b.scrape())
        .map(|run| {
            let (first, last) = (run[0], run[run.len() - 1]);
            let (from_ms, to_ms) = (first.at_ms - origin_ms, last.at_ms - origin_ms);
            let (replica, from, to) = (first.replica(), first.scrape(), last.scrape());
            format!("{replica}#{from}-{to} at {from_ms}-{to_ms}")
        });
    runs.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::Json;
    use crate::series::REPLICA_STEP;

    /// One series of samples, each given by its replica, scrape and time.
    fn stored(samples: &[(u64, u64, i64)]) -> Series {
        let mut series = Series::default();
        let samples = samples.iter().map(|(replica, scrape, at_ms)| Sample {
            at_ms: *at_ms,
            value: (replica * REPLICA_STEP + scrape) as f64,
        });
        series.add(&Json::read(r#"{"__name__":"hl_load"}"#), samples);
        series
    }

    /// The numbers of missing, misplaced, doubled and crowded samples, where replica 1 comes before
    /// replica 2.
    fn faults(samples: &[(u64, u64, i64)], from_ms: i64, to_ms: i64) -> (i64, usize, usize, usize) {
        faults_of(samples, Replicas::Exactly(&[1, 2]), from_ms, to_ms)
    }

    fn faults_of(
        samples: &[(u64, u64, i64)],
        replicas: Replicas,
        from_ms: i64,
        to_ms: i64,
    ) -> (i64, usize, usize, usize) {
        let expected = Expected { series: 1, replicas, scrape_ms: 1000, from_ms, to_ms };
        Verdict::of(&stored(samples), &expected).faults()
    }

    const WHOLE: [(u64, u64, i64); 5] =
        [(1, 0, 1000), (1, 1, 2003), (2, 4, 3500), (2, 5, 4500), (2, 6, 5900)];

    #[test]
    fn the_judge_finds_no_fault_in_replicas_that_follow_each_other() {
        assert_eq!(faults(&WHOLE, 1000, 5900), (0, 0, 0, 0));
        assert_eq!(faults(&WHOLE, 0, 7000), (0, 0, 0, 0));
    }

    #[test]
    fn the_judge_tells_a_late_scrape_after_a_change_from_a_missing_one() {
        let missing = |first_ms, second_ms| {
            let samples = [(1, 0, 1000), (1, 1, 2000), (2, 4, first_ms), (2, 5, second_ms)];
            faults(&samples, 1000, 4000).0
        };
        assert_eq!(missing(3501, 4487), 0);
        assert_eq!(missing(3501, 4501), 1);
        assert_eq!(missing(3900, 4520), 1);
    }

    #[test]
    fn the_judge_counts_what_is_missing_wherever_it_is() {
        let at_the_change = [(1, 0, 1000), (1, 1, 2000), (2, 5, 5400), (2, 6, 6400)];
        assert_eq!(faults(&at_the_change, 1000, 6400), (2, 0, 0, 0));
        let within = [(1, 0, 1000), (1, 1, 2000), (2, 2, 2600), (2, 5, 5600)];
        assert_eq!(faults(&within, 1000, 5600), (2, 0, 0, 0));
        // The times do not show the gap, for a scrape was late.
        let left_out = [(1, 0, 1000), (1, 1, 2300), (1, 3, 3000), (2, 4, 3600)];
        assert_eq!(faults(&left_out, 1000, 3600), (1, 0, 0, 0));
        let late = [(1, 0, 1000), (1, 1, 2000), (1, 2, 3800), (1, 3, 4000), (2, 4, 4600)];
        assert_eq!(faults(&late, 1000, 4600), (0, 0, 0, 0), "a scrape was late");
        let skipped = [(1, 0, 1000), (1, 1, 3400), (1, 2, 4000), (2, 4, 4600)];
        assert_eq!(faults(&skipped, 1000, 4600), (0, 0, 0, 0), "the replica never took it");
        let lost = [(1, 0, 1000), (1, 2, 3000), (1, 3, 4000), (2, 4, 4600)];
        assert_eq!(faults(&lost, 1000, 4600), (1, 0, 0, 0));
        // No scrape is left out, but the replica has slept.
        let slept = [(1, 0, 1000), (1, 1, 2000), (1, 2, 9000), (2, 4, 9500)];
        assert_eq!(faults(&slept, 1000, 9500), (6, 0, 0, 0));
        assert_eq!(faults(&WHOLE[1..], -1000, 5900), (2, 0, 0, 0), "before the first");
        assert_eq!(faults(&WHOLE, -2000, 5900), (0, 0, 0, 0), "its first scrape came late");
        assert_eq!(faults(&WHOLE, 1000, 8900), (2, 0, 0, 0), "after the last");
    }

    #[test]
    fn the_judge_finds_replicas_that_overlap_and_samples_that_are_there_twice() {
        let overlap =
            [(1, 0, 1000), (2, 1, 1500), (1, 1, 2000), (2, 2, 2500), (1, 2, 3000), (2, 3, 3500)];
        assert_eq!(faults(&overlap, 1000, 3500), (0, 1, 0, 1));
        let never_spoke = [(1, 0, 1000), (1, 1, 2000)];
        assert_eq!(faults(&never_spoke, 1000, 2000), (0, 1, 0, 0));
        let twice = [(1, 0, 1000), (1, 0, 1000), (2, 1, 2400)];
        assert_eq!(faults(&twice, 1000, 2400), (0, 0, 1, 0));
    }

    #[test]
    fn the_judge_does_not_mind_what_comes_after_the_end() {
        let another_failover = [&WHOLE[..], &[(1, 7, 6400), (1, 8, 7400)]].concat();
        assert_eq!(faults(&another_failover, 1000, 5900), (0, 0, 0, 0));
        assert_eq!(faults(&another_failover, 1000, 6000), (0, 1, 0, 0), "it came before the end");
    }

    #[test]
    fn the_judge_finds_replicas_that_change_more_often_than_promotions() {
        let back = [(1, 0, 1000), (2, 1, 1900), (1, 2, 3000), (1, 3, 4000)];
        let faults = |times| faults_of(&back, Replicas::Changing(times), 1000, 4000);
        assert_eq!(faults(2), (0, 0, 0, 0));
        assert_eq!(faults(3), (0, 0, 0, 0), "one had nothing to say");
        assert_eq!(faults(1), (0, 1, 0, 0));
        let twice = [(1, 0, 1000), (1, 0, 1000), (1, 1, 2000), (2, 1, 2000), (2, 2, 3000)];
        let (once, resent) = stored(&twice).once();
        assert_eq!(resent, 1, "of two of one time and value one is a resend");
        let expected = Expected {
            series: 1,
            replicas: Replicas::Changing(1),
            scrape_ms: 1000,
            from_ms: 1000,
            to_ms: 3000,
        };
        assert_eq!(Verdict::of(&once, &expected).doubled, 1, "another value is none");
    }
}
