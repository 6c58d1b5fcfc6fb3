//! The `shapes` command: the cost of each shape of load, beside a peer's in the same run.
//!
//! A virtual machine's speed changes from minute to minute, so only a ratio within one run can be relied on.

mod catalogue;
mod receiver;
mod report;
mod rules;
mod trial;

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;

use argh::FromArgs;
use wildmatch::WildMatch;

use crate::fault::Fault;
use crate::fleet::INTERVAL_MS;
use crate::{event_loop, machine, node, process};
use catalogue::Shape;
use receiver::Programs;

/// Measure each shape of load, beside vmagent's deduplication in the same run.
#[derive(FromArgs)]
#[argh(subcommand, name = "shapes")]
pub struct Options {
    /// names of shapes, or patterns such as '*-small' (default: all)
    #[argh(positional)]
    shapes: Vec<String>,
    /// print the names of the shapes, and run none
    #[argh(switch)]
    list: bool,
    /// runs of each shape, of which the medians are given (default 1)
    #[argh(option, default = "1")]
    rounds: usize,
    /// runs at a time (default 1)
    #[argh(option, default = "1")]
    jobs: usize,
    /// the proxy's binary (default target/lto/highlander)
    #[argh(option)]
    highlander: Option<PathBuf>,
    /// another build of the proxy, which gets the same requests
    #[argh(option)]
    beside: Option<PathBuf>,
    /// further flags for both builds, separated by spaces
    #[argh(option, default = "String::new()")]
    highlander_args: String,
    /// a vmagent that can deduplicate (default target/peers/vmagent)
    #[argh(option)]
    vmagent: Option<PathBuf>,
    /// series of each pair, in place of the shape's own number
    #[argh(option)]
    series: Option<usize>,
    /// pairs of a fleet (default 1000)
    #[argh(option)]
    groups: Option<usize>,
    /// seconds before the measurement, in place of the shape's own
    #[argh(option)]
    warmup: Option<u32>,
    /// seconds of the measurement, in place of the shape's own; rounded up to whole scrapes
    #[argh(option)]
    seconds: Option<u32>,
}

pub fn run(options: &Options) -> Result<(), Fault> {
    let numbers = [Some(options.rounds), Some(options.jobs), options.series, options.groups];
    if numbers.contains(&Some(0)) || options.seconds == Some(0) {
        return Err(Fault("--rounds, --jobs, --series, --groups and --seconds can't be 0".into()));
    }
    let shapes = options.chosen()?;
    if options.list {
        shapes.iter().for_each(|(name, _)| println!("{name}"));
        return Ok(());
    }
    let programs = Programs {
        highlander: node::program(options.highlander.as_deref())?,
        beside: options.beside.as_deref().map(|it| node::program(Some(it))).transpose()?,
        highlander_args: options.highlander_args.clone(),
        vmagent: process::program(options.vmagent.as_deref(), "peers/vmagent")?,
    };
    println!("{}. Runs of each shape: {}.\n", machine::describe()?, options.rounds);
    println!("{}", report::HEAD);
    match play(&shapes, &programs, options) {
        failed if failed.is_empty() => Ok(()),
        failed => Err(Fault(format!("failed: {}", failed.join(", ")))),
    }
}

/// Prints each shape's line once all its runs have ended. Returns the names of the failed shapes.
fn play<'a>(shapes: &'a [(String, Shape)], programs: &Programs, options: &Options) -> Vec<&'a str> {
    let (next, (ended, outcomes)) = (AtomicUsize::new(0), mpsc::channel());
    thread::scope(|scope| {
        for ended in vec![ended; options.jobs.min(shapes.len() * options.rounds)] {
            let next = &next;
            scope.spawn(move || {
                loop {
                    let place = next.fetch_add(1, Ordering::Relaxed) / options.rounds;
                    let Some((_, shape)) = shapes.get(place) else { return };
                    let outcome = event_loop::block_on(trial::run(shape, programs));
                    ended.send((place, outcome)).expect("the receiver outlives the scope");
                }
            });
        }
        let (mut runs, mut failed) = (Vec::from_iter(shapes.iter().map(|_| Vec::new())), vec![]);
        for (place, outcome) in &outcomes {
            let (name, runs) = (shapes[place].0.as_str(), &mut runs[place]);
            runs.push(outcome);
            if runs.len() == options.rounds {
                println!("{}", report::line(name, runs));
                failed.extend(report::faults(runs).next().map(|_| name));
            }
        }
        failed
    })
}

impl Options {
    /// Returns the shapes that match, in the order of the catalogue.
    fn chosen(&self) -> Result<Vec<(String, Shape)>, Fault> {
        let mut all = catalogue::all();
        let matches = |pattern: &str, name: &str| WildMatch::new(pattern).matches(name);
        let is_idle = |pattern: &&String| !all.iter().any(|(name, _)| matches(pattern, name));
        if let Some(pattern) = self.shapes.iter().find(is_idle) {
            return Err(Fault(format!("no shape matches {pattern:?}; see --list")));
        }
        if !self.shapes.is_empty() {
            all.retain(|(name, _)| self.shapes.iter().any(|pattern| matches(pattern, name)));
        }
        all.iter_mut().for_each(|(_, shape)| self.resize(shape));
        Ok(all)
    }

    fn resize(&self, shape: &mut Shape) {
        shape.layout.series = self.series.unwrap_or(shape.layout.series);
        if shape.groups > 1 {
            shape.groups = self.groups.unwrap_or(shape.groups);
        }
        if let Some(seconds) = self.warmup {
            shape.warmup_ms = i64::from(seconds) * 1000;
        }
        if let Some(seconds) = self.seconds {
            // vmagent works once an interval, so a part of one would count too much or too little.
            let intervals = (u64::from(seconds) * 1000).div_ceil(INTERVAL_MS.cast_unsigned());
            shape.measured_ms = intervals.cast_signed() * INTERVAL_MS;
        }
    }
}
