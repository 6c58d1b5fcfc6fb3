//! A promoted source and a standby at a steady rate, for long: memory must stay where it is.
//!
//! In the end A leaves, and the samples that arrive through the failover are read one by one.

pub mod source;
pub mod steps;

use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use argh::FromArgs;

use crate::fault::{During, Fault};
use crate::rig::{self, PROMOTED, Rig, STANDBY};
use crate::runner::{machine, proc};
use crate::scrape::{SAMPLES, nine_labels};
use source::{Rate, Scrapes, Source};
use steps::Steps;

/// The promoted source pushes first, as the first source is promoted.
const SEAT_TIMEOUT: Duration = Duration::from_secs(10);

/// Arrived bodies are kept from at least this long before the promoted source leaves.
const BEFORE: Duration = Duration::from_secs(5);
/// Arrived bodies are kept until at least this long after the hand-over.
const AFTER: Duration = Duration::from_secs(5);
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(240);

/// Push as two sources for long, and look at the proxy's memory and CPU time.
#[derive(FromArgs)]
#[argh(subcommand, name = "soak")]
pub struct Options {
    /// seconds before the promoted source leaves (default 600)
    #[argh(option, default = "600")]
    seconds: u64,

    /// samples a second of each of the two sources (default 100000)
    #[argh(option, default = "100_000")]
    rate: usize,

    /// pairs of sources, each in a group of its own (default 1; with more there is no hand-over in the end)
    #[argh(option, default = "1")]
    pairs: usize,

    /// series, the same of both sources (default 100000)
    #[argh(option, default = "100_000")]
    series: usize,

    /// samples of a body (default 2000, what a Prometheus sends at most)
    #[argh(option, default = "SAMPLES")]
    body_samples: usize,

    /// connections of each source (default 4)
    #[argh(option, default = "4")]
    connections: usize,

    /// seconds between two looks (default 10)
    #[argh(option, default = "10")]
    every: u64,

    /// flags for the proxy, separated by spaces (default: none)
    #[argh(option, default = "String::new()")]
    flags: String,

    /// the proxy's binary (default ../target/release/highlander, seen from this package)
    #[argh(option)]
    highlander: Option<PathBuf>,

    /// file for the results, which also go to stdout
    #[argh(option)]
    out: Option<PathBuf>,
}

/// Two sources, and the proxy between them and the endpoint.
struct Run {
    // Dropped before the proxy, which would refuse them otherwise.
    promoted: Source,
    standby: Source,
    scrapes: [Arc<Scrapes>; 2],
    rig: Rig,
    idle_kib: u64,
    began: Instant,
}

/// Writes the results even if the run ends with a fault.
pub fn run(options: &Options) -> Result<(), Fault> {
    let binary = rig::binary(options.highlander.as_deref())?;
    let mut text = machine::describe("Soak", &[])?;
    let outcome = soak(options, &binary, &mut text);
    write_results(options, &text)?;
    outcome?;
    println!("{text}");
    Ok(())
}

fn write_results(options: &Options, text: &str) -> Result<(), Fault> {
    match &options.out {
        Some(path) => fs::write(path, text).during(path.display()),
        None => Ok(()),
    }
}

fn soak(options: &Options, binary: &Path, text: &mut String) -> Result<(), Fault> {
    let rate = options.rate(options.rate);
    let mut run = Run::start(binary, &options.flags, rate)?;
    let mut others = Vec::new();
    for pair in 1..options.pairs {
        for (path, scrapes) in [PROMOTED, STANDBY].iter().zip(&run.scrapes) {
            let path = format!("{path}&highlander_group={pair}");
            others.push(Source::start(run.rig.address, &path, scrapes)?);
        }
    }
    let _ = writeln!(text, "\n## soak\n\n{}", run.words(rate, &options.flags));
    text.push_str(
        "| s | VmRSS MiB | proxy CPU % | others CPU % | A bodies | B bodies | at the endpoint \
         | slowest answer A, B ms | latest body A, B ms |\n|--:|--:|--:|--:|--:|--:|--:|--:|--:|\n",
    );
    run.look_until(options, options.seconds, |run, looked| {
        let (a, b) = (&run.promoted.counts, &run.standby.counts);
        let _ = writeln!(
            text,
            "| {looked} | {} | {} | {} | {}, {} | {}, {} |",
            a.bodies(),
            b.bodies(),
            run.rig.endpoint.bodies(),
            a.take_answer_ms_max(),
            b.take_answer_ms_max(),
            a.take_late_ms_max(),
            b.take_late_ms_max(),
        );
    })?;
    let _ = writeln!(text, "\nAnswers to A: {}.", run.promoted.counts.words());
    let _ = writeln!(text, "Answers to B: {}.", run.standby.counts.words());
    if others.is_empty() {
        return run.hand_over(rate, text);
    }
    let failures: u64 = others.iter().map(|it| it.counts.failures()).sum();
    let _ = writeln!(
        text,
        "Tries of the other {} sources that were not accepted: {failures}.",
        others.len()
    );
    Ok(())
}

impl Options {
    fn rate(&self, samples_per_s: usize) -> Rate {
        let body_samples = self.body_samples.max(1);
        let series = (self.series / body_samples).max(1) * body_samples;
        Rate { series, body_samples, samples_per_s, connections: self.connections.max(1) }
    }
}

impl Run {
    fn start(binary: &Path, flags: &str, rate: Rate) -> Result<Self, Fault> {
        let scrapes = [0.0, 0.5].map(|phase| Scrapes::new(rate, phase, nine_labels));
        let rig = Rig::start(binary, flags)?;
        let idle_kib = proc::rss_kib(rig.proxy.pid())?;
        let promoted = Source::start(rig.address, PROMOTED, &scrapes[0])?;
        let began = Instant::now();
        while promoted.counts.bodies() == 0 {
            if began.elapsed() > SEAT_TIMEOUT {
                return Err(rig.proxy.failure("has taken nothing of the promoted source"));
            }
            thread::sleep(Duration::from_millis(5));
        }
        let standby = Source::start(rig.address, STANDBY, &scrapes[1])?;
        Ok(Self { rig, promoted, standby, scrapes, idle_kib, began })
    }

    fn words(&self, rate: Rate, flags: &str) -> String {
        let flags = if flags.is_empty() { "none" } else { flags };
        format!(
            "{} samples/s of each of two sources, {} series, {} in a body, {} connections each. \
             Flags of the proxy: {flags}. Idle it took {:.1} MiB.\n",
            rate.samples_per_s,
            rate.series,
            rate.body_samples,
            rate.connections,
            self.idle_kib as f64 / 1024.0,
        )
    }

    /// Reads the proxy's figures every few seconds, and returns them as cells of a table.
    fn look_until(
        &mut self,
        options: &Options,
        seconds: u64,
        mut on_look: impl FnMut(&Self, &str),
    ) -> Result<(), Fault> {
        let mut before = self.rig.busy()?;
        let mut due_s = self.began.elapsed().as_secs();
        while due_s < seconds {
            due_s = (due_s + options.every.max(1)).min(seconds);
            thread::sleep(Duration::from_secs(due_s).saturating_sub(self.began.elapsed()));
            self.rig.proxy.check()?;
            let after = self.rig.busy()?;
            let percent = |busy_s: f64| busy_s * 100.0 / after.s_since(&before);
            let looked = format!(
                "{due_s} | {:.1} | {:.1} | {:.1}",
                self.rss_kib()? as f64 / 1024.0,
                percent(after.proxy_s_since(&before)),
                percent(after.others_s_since(&before)),
            );
            eprintln!("soak: {looked}");
            on_look(self, &looked);
            before = after;
        }
        Ok(())
    }

    fn rss_kib(&self) -> Result<u64, Fault> {
        proc::rss_kib(self.rig.proxy.pid())
    }

    /// The promoted source leaves under full load.
    fn hand_over(mut self, rate: Rate, text: &mut String) -> Result<(), Fault> {
        self.rig.endpoint.keep();
        let (before, after) = (BEFORE.max(rate.interval()), AFTER.max(rate.interval()));
        thread::sleep(before);
        let left_ms = crate::body::now_ms()?;
        self.promoted.stop();
        self.standby.counts.take_answer_ms_max();
        self.standby.counts.take_late_ms_max();
        let line = self.rig.wait_for("hand-over :", HAND_OVER_TIMEOUT);
        let rss_mib = proc::rss_kib(self.rig.proxy.pid())? as f64 / 1024.0;
        let took_ms = crate::body::now_ms()? - left_ms;
        thread::sleep(after);
        let counts = self.standby.counts.clone();
        self.standby.stop();
        let steps = Steps::of(rate, &self.rig.endpoint.take())?;
        let _ = writeln!(
            text,
            "\nThen A left. {took_ms} ms later the log said\n\n    {}\n\nVmRSS was {rss_mib:.1} \
             MiB then. The slowest answer to B took {} ms, its latest body was {} ms late; answers \
             to B by then: {}. At the endpoint, of {} series from {} s before to {} s after it: {} \
             samples, {} not newer than the one before, {} with a gap before them (the longest \
             step {} ms of {} ms), {} with a wrong value.",
            line.as_ref().map_or_else(|Fault(why)| why.clone(), String::clone),
            counts.take_answer_ms_max(),
            counts.take_late_ms_max(),
            counts.words(),
            rate.series,
            before.as_secs(),
            after.as_secs(),
            steps.samples,
            steps.back,
            steps.gaps,
            steps.longest_ms,
            rate.interval().as_millis(),
            steps.wrong,
        );
        let log = self.rig.proxy.log()?;
        let _ = writeln!(text, "\nThe whole log:\n");
        for line in log.lines() {
            let _ = writeln!(text, "    {line}");
        }
        line.map(drop)
    }
}
