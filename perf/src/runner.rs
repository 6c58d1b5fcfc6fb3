//! Runs the candidates side by side and writes the results.
//!
//! Rounds are interleaved (A B C, A B C, …): other load of the machine affects all candidates
//! alike, and the spread between rounds shows its size.

pub mod bench;
pub mod candidate;
pub mod child;
mod churn;
mod half_sent;
pub mod http;
pub mod machine;
pub mod proc;
mod report;
mod scenario;
mod settings;
mod trial;

use std::fmt::Write;
use std::fs;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use argh::FromArgs;
use signal_hook::consts::{SIGINT, SIGTERM};

use crate::fault::{During, Fault};
use crate::load::Shape;
use crate::ring;
use crate::tls::Certificate;
use candidate::{Candidate, Programs};
use report::Row;
use scenario::Scenario;
use settings::Settings;
use trial::{Trial, Verdict};

/// Compare candidates: each alone on one core, load and sink on another, in interleaved rounds.
#[derive(FromArgs)]
#[argh(subcommand, name = "runner")]
pub struct Options {
    /// forward, tls, cores, churn, half-sent; several with commas (default
    /// forward,cores)
    #[argh(option, default = "List(Scenario::USUAL.to_vec())")]
    scenario: List<Scenario>,

    /// highlander, highlander-epoll, highlander-before, highlander-pair, highlander-tls,
    /// highlander-tls-before, haproxy, haproxy-tls, haproxy-204, nginx, relay; several with commas
    /// (default: all that the scenario is about)
    #[argh(option, default = "List(Vec::new())")]
    candidates: List<Candidate>,

    /// sizes of bodies (default 2048,32768,102400)
    #[argh(option, default = "List(vec![2048, 32768, 102_400])")]
    bodies: List<usize>,

    /// connections at a time (default 1,16,64)
    #[argh(option, default = "List(vec![1, 16, 64])")]
    connections: List<usize>,

    /// rounds (default 5)
    #[argh(option, default = "5")]
    rounds: usize,

    /// measured requests in a round; for churn, the connections in all (default 50000, churn
    /// 100000)
    #[argh(option)]
    requests: Option<u64>,

    /// requests before them (default 5000)
    #[argh(option, default = "5000")]
    warmup: u64,

    /// clients that stay half-sent (default 400)
    #[argh(option, default = "400")]
    stalled: usize,

    /// how the load sends: whole or codec (default whole)
    #[argh(option, default = "Shape::Whole")]
    send: Shape,

    /// the core of the candidate, and of the runs on several cores the first (default 0)
    #[argh(option, default = "0")]
    candidate_core: usize,

    /// the core of load and sink (default 1)
    #[argh(option, default = "1")]
    load_core: usize,

    /// haproxy's tune.bufsize (default 65536)
    #[argh(option, default = "65536")]
    haproxy_bufsize: usize,

    /// the proxy's binary (default ../target/release/highlander, seen from this package)
    #[argh(option)]
    highlander: Option<PathBuf>,

    /// another build of the proxy, the candidate highlander-before
    #[argh(option)]
    before: Option<PathBuf>,

    /// further arguments for the proxy, separated by spaces
    #[argh(option, default = "String::new()")]
    highlander_args: String,

    /// file for the results, which also go to stdout
    #[argh(option)]
    out: Option<PathBuf>,
}

/// Runs the scenarios one after the other and writes the results after each, so that a fault costs
/// no more than its own scenario.
pub fn run(options: Options) -> Result<(), Fault> {
    // The children inherit this core; those that need another are moved.
    ring::pin(Some(options.load_core))?;
    let settings = Settings::new(&options)?;
    let mut text = machine::describe("Side by side", &settings.describe())?;
    // Written before the first scenario too: an unwritable file must not cost an hour.
    write_results(&options, &text)?;
    let mut verdict = Verdict::Clean;
    for scenario in &options.scenario.0 {
        let outcome = scenario.run(&settings, &options, &mut text);
        if outcome.is_err() {
            text.push_str("\n**Ended by a fault: what is missing was not measured.**\n");
            println!("{text}");
        }
        write_results(&options, &text)?;
        verdict = verdict.max(outcome?);
    }
    println!("{text}");
    match verdict {
        Verdict::Clean => Ok(()),
        Verdict::Failures => {
            Err(Fault(String::from("there were failures; the figures are not to be trusted")))
        }
    }
}

fn write_results(options: &Options, text: &str) -> Result<(), Fault> {
    match &options.out {
        Some(path) => fs::write(path, text).during(path.display()),
        None => Ok(()),
    }
}

impl Settings {
    fn new(options: &Options) -> Result<Self, Fault> {
        let (highlander, before) = (options.highlander.as_deref(), options.before.as_deref());
        let programs = Programs::find(highlander, before, &options.highlander_args)?;
        let interrupted = Arc::new(AtomicBool::new(false));
        for signal in [SIGTERM, SIGINT] {
            signal_hook::flag::register(signal, Arc::clone(&interrupted)).during("signals")?;
        }
        Ok(Self {
            programs: Programs { haproxy_bufsize: options.haproxy_bufsize, ..programs },
            certificate: Certificate::make()?,
            requests: options.requests,
            warmup: options.warmup,
            send: options.send,
            candidate_core: options.candidate_core,
            load_core: options.load_core,
            interrupted,
        })
    }
}

impl Scenario {
    /// Runs the scenario and adds its results to `text`, as far as they go when a fault ends it.
    fn run(
        self,
        settings: &Settings,
        options: &Options,
        text: &mut String,
    ) -> Result<Verdict, Fault> {
        let candidates = self.candidates(&options.candidates.0)?;
        match self {
            Self::Forward | Self::Tls | Self::Cores => {
                self.compare(settings, options, &candidates, text)
            }
            Self::Churn => churn::run(settings, &candidates, text),
            Self::HalfSent => half_sent::run(settings, options.stalled, &candidates, text),
        }
    }

    fn compare(
        self,
        settings: &Settings,
        options: &Options,
        candidates: &[Candidate],
        text: &mut String,
    ) -> Result<Verdict, Fault> {
        let mut rows = Vec::new();
        let mut outcome = Ok(());
        'all: for &body_bytes in &options.bodies.0 {
            for &connections in &options.connections.0 {
                let mut group = self.rows(candidates, body_bytes, connections);
                outcome = measure(settings, options.rounds, &mut group);
                rows.append(&mut group);
                if outcome.is_err() {
                    break 'all;
                }
            }
        }
        let _ = write!(text, "\n## {}\n\n{}", self.name(), report::tables(self, &rows));
        outcome?;
        let failures = rows.iter().flat_map(|row| &row.samples).any(|sample| sample.failures > 0);
        Ok(if failures { Verdict::Failures } else { Verdict::Clean })
    }

    fn rows(self, candidates: &[Candidate], body_bytes: usize, connections: usize) -> Vec<Row> {
        let cores: &[usize] = if self == Self::Cores { &[1, 2] } else { &[1] };
        let mut rows = Vec::new();
        for &candidate in candidates {
            for &cores in cores {
                let trial = Trial { candidate, cores, body_bytes, connections };
                rows.push(Row { trial, samples: Vec::new() });
            }
        }
        rows
    }
}

/// All rounds of one group, one candidate after the other in each.
fn measure(settings: &Settings, rounds: usize, group: &mut [Row]) -> Result<(), Fault> {
    for round in 1..=rounds {
        for row in &mut *group {
            let trial = &row.trial;
            let sample = trial.run(settings)?;
            eprintln!(
                "{} B x {} round {round}: {} on {}: {:.3} s per 10k, {:.0}/s",
                trial.body_bytes,
                trial.connections,
                trial.candidate,
                trial.cores,
                sample.cpu_s_per_10k,
                sample.per_second
            );
            row.samples.push(sample);
            settings.check_interrupted()?;
        }
    }
    Ok(())
}

/// Values with commas between them. A type of its own, because argh takes a Vec for an option that
/// is given several times.
struct List<T>(Vec<T>);

impl<T: FromStr> FromStr for List<T>
where
    T::Err: std::fmt::Display,
{
    type Err = String;

    fn from_str(words: &str) -> Result<Self, String> {
        let values = words.split(',').map(|word| word.trim().parse::<T>());
        values.collect::<Result<_, _>>().map(Self).map_err(|why| format!("{words}: {why}"))
    }
}
