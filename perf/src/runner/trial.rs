//! One measurement: warm up, read the candidate's CPU time, push, read it again.
//!
//! The figure is CPU time per request, not requests a second: on two cores the load and the sink
//! take their share of the machine, but none of the candidate's time. The sink's counts confirm
//! each run: forwarded requests have arrived.

use std::time::Instant;

use super::bench::{Bench, LoadPlan};
use super::candidate::Candidate;
use super::proc;
use super::settings::Settings;
use crate::fault::Fault;
use crate::load::Report;

/// The path of all pushes.
const PATH: &str = "/api/v1/write";

/// Half a second of CPU time and more: the kernel counts in hundredths.
const REQUESTS_DEFAULT: u64 = 50_000;

/// The settings of one measurement.
#[derive(Clone, Copy, Debug)]
pub struct Trial {
    pub candidate: Candidate,
    pub cores: usize,
    pub body_bytes: usize,
    /// Connections at a time.
    pub connections: usize,
}

/// The figures of one measurement.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// CPU seconds of the candidate for 10 000 requests.
    pub cpu_s_per_10k: f64,
    /// Requests a second.
    pub per_second: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    /// Wrong or missing answers, requests gone astray, streams the sink could not read.
    pub failures: u64,
    /// The share of the candidate's cores that other processes took, in percent of one core.
    pub others_percent: f64,
}

impl Trial {
    /// Starts everything, measures once, ends everything.
    pub fn run(&self, settings: &Settings) -> Result<Sample, Fault> {
        let path = path(50);
        let mut bench = Bench::start(settings, self.candidate, self.cores, self.body_bytes, &path)?;
        let plan = LoadPlan {
            path: &path,
            connections: self.connections,
            body_bytes: self.body_bytes,
            warmup: settings.warmup,
            requests: settings.requests.unwrap_or(REQUESTS_DEFAULT),
            requests_per_connection: None,
        };
        let mut load = bench.load(settings, &plan)?;
        load.warm()?;

        let pid = bench.candidate.pid();
        let sink_before = bench.sink_stats.stats()?;
        let others_before = settings.candidate_busy_s(self.cores)?;
        let cpu_before = proc::threads_cpu_s(pid)?;
        let began = Instant::now();
        let report = load.measure()?;
        let cpu_s = proc::threads_cpu_s(pid)? - cpu_before;
        let elapsed_s = began.elapsed().as_secs_f64();
        let others_s = settings.candidate_busy_s(self.cores)? - others_before - cpu_s;
        let sink_after = bench.sink_stats.stats()?;
        bench.candidate.check()?;

        let bad_stream = sink_after.slips + sink_after.truncated;
        let arrived = sink_after.requests - sink_before.requests;
        let failures = failures(&report) + report.ok.abs_diff(arrived) + bad_stream;
        if failures > 0 {
            eprintln!(
                "    FAILED {failures}: answers {:?}, errors {:?}, arrived at the sink {arrived}, \
                 bad streams there {bad_stream}",
                report.statuses, report.error_texts
            );
        }
        if report.connects > 0 {
            // Allowed, but it costs both sides, so it explains a figure.
            eprintln!("    closed by the candidate, opened anew: {}", report.connects);
        }
        let answers = report.ok + report.refused;
        if answers == 0 {
            return Err(bench.candidate.failure("has answered nothing"));
        }
        Ok(Sample {
            cpu_s_per_10k: cpu_s / answers as f64 * 1e4,
            per_second: report.per_second,
            p50_us: report.p50_us,
            p99_us: report.p99_us,
            failures,
            others_percent: (others_s / elapsed_s * 100.0).max(0.0),
        })
    }
}

/// Answers other than 2xx, and requests without an answer.
pub fn failures(report: &Report) -> u64 {
    report.refused + report.errors
}

/// The target for a source of this weight.
pub fn path(weight: u64) -> String {
    format!("{PATH}?highlander_weight={weight}")
}

/// The trust in the figures; the worse value wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// All answers were right.
    Clean,
    /// Some answers were wrong; the table shows where.
    Failures,
}
