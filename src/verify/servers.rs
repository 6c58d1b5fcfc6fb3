//! All that a comparison needs of the world: queries, writes and a clock.

use std::ops::Range;

use super::selector::Selector;
use super::series::{Labels, Sample, Series};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Server {
    Storage,
    /// The number is the replica's place in the job.
    Replica(usize),
}

/// The size from which an answer counts as too large.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnswerSize {
    Usual,
    /// For a query that no label can split.
    Largest,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// A narrower query may succeed.
    TooLarge(String),
    /// The run can go on with the other replicas.
    Replica(usize, String),
    Fatal(String),
}

/// A sample as it is written.
#[derive(Clone, Debug, PartialEq)]
pub enum Point {
    Float(Sample),
    /// The time, and a `prometheus.Histogram`.
    Histogram(i64, Vec<u8>),
}

/// The samples to write into one series, in the order of time.
#[derive(Clone, Debug, PartialEq)]
pub struct Write {
    pub labels: Labels,
    pub points: Vec<Point>,
}

/// Native histograms of one series of a replica.
pub struct HistogramQuery<'q> {
    pub labels: &'q Labels,
    pub samples: Vec<Sample>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    pub parts_done: usize,
    /// Grows when a part is split.
    pub parts: usize,
    pub stored_samples: u64,
    pub findings: u64,
    pub written: u64,
}

pub trait Servers {
    /// Returns the series that have samples within `span`, without NaN: VictoriaMetrics returns
    /// stale markers as that, and Prometheus omits them.
    fn samples(
        &mut self,
        server: Server,
        selector: &Selector,
        span: &Range<i64>,
        size: AnswerSize,
    ) -> Result<Vec<Series>, Failure>;

    /// Returns the number of series that are current at a time.
    fn count(&mut self, server: Server, selector: &Selector, time: i64) -> Result<u64, Failure>;

    fn label_names(
        &mut self,
        server: Server,
        selector: &Selector,
        span: &Range<i64>,
    ) -> Result<Vec<String>, Failure>;

    /// The result may have values of series from around `span` too.
    fn label_values(
        &mut self,
        server: Server,
        label: &str,
        selector: &Selector,
        span: &Range<i64>,
    ) -> Result<Vec<String>, Failure>;

    /// Returns, for each query, those of its histograms that can be written exactly.
    fn histograms(&mut self, replica: usize, queries: &[HistogramQuery<'_>]) -> Vec<Vec<Point>>;

    /// Returns when the storage has acknowledged all. `extra_labels` go into the URL.
    fn write(&mut self, extra_labels: &Labels, writes: &[Write]) -> Result<(), Failure>;

    fn now(&self) -> i64;

    fn sleep(&mut self, millis: i64);

    fn show(&mut self, progress: &Progress);
}

impl Failure {
    pub fn message(self) -> String {
        match self {
            Failure::TooLarge(message) => format!("{message}: narrow --match"),
            Failure::Replica(_, message) | Failure::Fatal(message) => message,
        }
    }
}

impl Point {
    pub fn time(&self) -> i64 {
        match self {
            Point::Float(sample) => sample.time,
            Point::Histogram(time, _) => *time,
        }
    }
}
