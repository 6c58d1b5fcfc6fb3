//! Samples per series, and their comparison with those of a replica.
//!
//! Every replica scrapes the same series from the same target, as a group does, so their labels are
//! equal. The value shows the replica: the target counts its scrapes by each replica and gives each
//! a range of numbers (see [`Sample::replica`]).

use std::collections::BTreeMap;
use std::fmt;

use serde_json::Value;

/// The name of the series whose values show their replica.
pub const LOAD: &str = "hl_load";

/// Selects all series of the scraped job.
pub const JOB: &str = r#"{job="load"}"#;

/// The factor of a replica's number in a value: no test scrapes a million times.
pub const REPLICA_STEP: u64 = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sample {
    /// Milliseconds since 1970.
    pub at_ms: i64,
    pub value: f64,
}

impl Sample {
    /// Reads the samples of one series in a range that Prometheus has returned.
    pub fn all_of(series: &Value) -> impl Iterator<Item = Sample> {
        series["values"].as_array().expect("a range").iter().map(|pair| Sample {
            at_ms: (pair[0].as_f64().expect("seconds") * 1000.0).round() as i64,
            value: pair[1].as_str().and_then(|it| it.parse().ok()).expect("a number in a string"),
        })
    }

    /// The replica that scraped the sample.
    pub fn replica(&self) -> u64 {
        self.value as u64 / REPLICA_STEP
    }
}

/// Series by their labels in one fixed spelling, each with its samples by rising time.
#[derive(Debug, Default)]
pub struct Series(BTreeMap<String, Vec<Sample>>);

impl Series {
    /// Adds samples of a series, in any order. A storage may return one series in several parts.
    ///
    /// Stale markers, which a scrape that timed out leaves, are dropped: Prometheus does not return
    /// its own, so there is nothing to compare them with.
    pub fn add(&mut self, metric: &Value, samples: impl Iterator<Item = Sample>) {
        let labels: Vec<String> = metric
            .as_object()
            .expect("labels")
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        let known = self.0.entry(labels.join(",")).or_default();
        known.extend(samples.filter(|sample| !sample.value.is_nan()));
        known.sort_by_key(|sample| sample.at_ms);
    }

    pub fn iter(&self) -> impl Iterator<Item = (&String, &Vec<Sample>)> {
        self.0.iter()
    }

    /// The series of the target on this port.
    pub fn of_target(&self, port: u16) -> Series {
        let instance = format!("instance=\"127.0.0.1:{port}\"");
        let of_target = self.0.iter().filter(|(labels, _)| labels.contains(&instance));
        Series(of_target.map(|(labels, samples)| (labels.clone(), samples.clone())).collect())
    }

    /// Returns the series that have a label of this name, and the others.
    pub fn split_by(self, label: &str) -> [Series; 2] {
        let (with, without) =
            self.0.into_iter().partition(|it| it.0.contains(&format!("{label}=")));
        [Series(with), Series(without)]
    }

    /// Counts two samples of one time and value once, and returns the number of repeats. A sender
    /// without an answer may repeat samples that have arrived: that is no fault.
    pub fn once(mut self) -> (Series, usize) {
        let mut left_out = 0;
        for samples in self.0.values_mut() {
            let before = samples.len();
            samples.sort_by(|a, b| a.at_ms.cmp(&b.at_ms).then(a.value.total_cmp(&b.value)));
            samples.dedup();
            left_out += before - samples.len();
        }
        (self, left_out)
    }

    /// These labels belong to a series of this name.
    pub fn is_named(labels: &str, name: &str) -> bool {
        labels.contains(&format!("__name__={name:?}"))
    }

    /// The newest timestamp of all series, or 0.
    pub fn newest_ms(&self) -> i64 {
        self.0.values().flatten().map(|sample| sample.at_ms).max().unwrap_or_default()
    }

    /// The oldest timestamp of all series.
    pub fn oldest_ms(&self) -> i64 {
        self.0
            .values()
            .filter_map(|samples| samples.first())
            .map(|first| first.at_ms)
            .min()
            .expect("a sample")
    }

    /// Compares these stored samples with the promoted replica's own, in a time window that
    /// includes both ends.
    pub fn against(&self, own: &Series, from_ms: i64, to_ms: i64) -> Tally {
        let cut = |samples: &[Sample]| -> Vec<Sample> {
            samples.iter().filter(|s| (from_ms..=to_ms).contains(&s.at_ms)).copied().collect()
        };
        let mut tally = Tally::default();
        for (labels, stored) in &self.0 {
            let stored = cut(stored);
            let own = cut(own.0.get(labels).map_or(&[], Vec::as_slice));
            tally.stored += stored.len();
            tally.doubled += stored.windows(2).filter(|two| two[0].at_ms == two[1].at_ms).count();
            tally.foreign += stored.iter().filter(|s| !has(&own, s)).count();
        }
        for (labels, own) in &own.0 {
            let stored = cut(self.0.get(labels).map_or(&[], Vec::as_slice));
            let own = cut(own);
            tally.own += own.len();
            tally.missing += own.iter().filter(|s| !has(&stored, s)).count();
        }
        tally
    }

    /// The number of samples stored here that seem to come from a replica, which has no such sample
    /// itself.
    pub fn foreign_to(&self, replica: u64, own: &Series) -> usize {
        let load = self.iter().filter(|(labels, _)| Series::is_named(labels, LOAD));
        let foreign = load.map(|(labels, stored)| {
            let own = own.0.get(labels).map_or(&[][..], Vec::as_slice);
            stored.iter().filter(|s| s.replica() == replica && !has(own, s)).count()
        });
        foreign.sum()
    }
}

/// True if a sample of this time and value is among `samples`, which are sorted. A stored value may
/// differ in its last digit: VictoriaMetrics keeps decimals.
fn has(samples: &[Sample], wanted: &Sample) -> bool {
    let first = samples.partition_point(|sample| sample.at_ms < wanted.at_ms);
    samples[first..]
        .iter()
        .take_while(|sample| sample.at_ms == wanted.at_ms)
        .any(|sample| (sample.value - wanted.value).abs() <= wanted.value.abs() * 1e-9)
}

/// The result of a comparison, in samples.
#[derive(Debug, Default, PartialEq)]
pub struct Tally {
    /// Samples of the promoted replica itself.
    pub own: usize,
    pub stored: usize,
    /// Samples of the replica that the storage lacks.
    pub missing: usize,
    /// Samples with the same time as the one before.
    pub doubled: usize,
    /// Samples in the storage that the replica never had.
    pub foreign: usize,
}

impl Tally {
    /// Asserts that each sample is stored exactly once.
    pub fn assert_exactly_once(&self) {
        assert!(self.own > 0, "nothing was compared");
        let faults = (self.missing, self.doubled, self.foreign);
        assert_eq!(faults, (0, 0, 0), "missing, doubled, foreign in {self}");
        assert_eq!(self.own, self.stored);
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Tally { own, stored, missing, doubled, foreign } = self;
        write!(
            f,
            "scraped {own}, stored {stored}, missing {missing}, doubled {doubled}, foreign {foreign}"
        )
    }
}
