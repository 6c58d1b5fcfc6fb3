//! CPU and memory of merging a large pair, beside vmagent's deduplication of the same load.
//!
//! Time counts from the first request and across a failover, so no warm-up hides a cost.

use std::fmt::Write as _;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use argh::FromArgs;

use crate::endpoint::Endpoint;
use crate::fault::{During, Fault};
use crate::rig;
use crate::runner::bench::{Folder, free_ports, wait_until_ready};
use crate::runner::child::{Child, Pipes, Recipe};
use crate::runner::{machine, proc};
use crate::scrape::{SAMPLES, nine_labels_of};
use crate::soak::source::{Rate, Scrapes, Source};
use crate::soak::steps::Steps;

/// The promoted replica leaves so long before the end: time to be lost, and for a round of the other.
const AFTER_FAILOVER: Duration = Duration::from_secs(25);

/// The standby starts so much later, so that the first replica is promoted.
const HEAD_START: Duration = Duration::from_millis(200);

/// Measure the merging of a large pair across a failover, beside vmagent's deduplication.
#[derive(FromArgs)]
#[argh(subcommand, name = "dedup")]
pub struct Options {
    /// seconds of a run of one pair; four pairs run for three quarters of them (default 60)
    #[argh(option, default = "60")]
    seconds: u64,
    /// samples a second of each replica (default 100000)
    #[argh(option, default = "100_000")]
    rate: usize,
    /// series of each pair (default 1500000)
    #[argh(option, default = "1_500_000")]
    series: usize,
    /// only these, of highlander, vmagent and four, with commas between them (default: all)
    #[argh(option, default = "String::from(\"highlander,vmagent,four\")")]
    runs: String,
    /// the proxy's binary (default ../target/release/highlander, seen from this package)
    #[argh(option)]
    highlander: Option<PathBuf>,
    /// a vmagent that can deduplicate (default ../target/peers/vmagent, seen from this package)
    #[argh(option)]
    vmagent: Option<PathBuf>,
    /// file for the results, which also go to stdout
    #[argh(option)]
    out: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Run {
    Highlander,
    Vmagent,
    FourPairs,
}

const RUNS: [(&str, Run); 3] =
    [("highlander", Run::Highlander), ("vmagent", Run::Vmagent), ("four", Run::FourPairs)];

struct Figures {
    cpu_s: f64,
    seconds: f64,
    received: u64,
    peak_mib: f64,
    /// Tries that were not accepted.
    refused: u64,
    /// The longest time from a due scrape to its answer.
    late_ms: u64,
    bodies_arrived: u64,
    /// The arrived samples, if they were read.
    steps: Option<Steps>,
}

pub fn run(options: &Options) -> Result<(), Fault> {
    let named = |word| RUNS.iter().find(|(name, _)| *name == word).copied();
    let runs = options.runs.split(',').map(named).collect::<Option<Vec<_>>>();
    let runs = runs.ok_or_else(|| Fault("--runs: highlander, vmagent or four".into()))?;
    let series = (options.series / SAMPLES).max(1) * SAMPLES;
    let rate = Rate { series, body_samples: SAMPLES, samples_per_s: options.rate, connections: 4 };
    let scrapes = [
        Scrapes::new(rate, 0.0, |number| nine_labels_of(number, "prometheus-main-0")),
        Scrapes::new(rate, 0.4, |number| nine_labels_of(number, "prometheus-main-1")),
    ];
    let mut all = Vec::new();
    for (name, run) in runs {
        eprintln!("dedup: {name}");
        all.push((name, run, measure(options, run, rate, &scrapes)?));
    }
    let text = machine::describe("Merging a pair", &[])? + &table(rate, &all);
    println!("{text}");
    if let Some(out) = &options.out {
        fs::write(out, &text).during(out.display())?;
    }
    match all.iter().find(|(_, run, figures)| *run != Run::Vmagent && !figures.is_whole()) {
        Some((name, ..)) => Err(Fault(format!("{name}: requests were refused, or samples wrong"))),
        None => Ok(()),
    }
}

fn measure(
    options: &Options,
    run: Run,
    rate: Rate,
    scrapes: &[Arc<Scrapes>; 2],
) -> Result<Figures, Fault> {
    let (folder, endpoint) = (Folder::create()?, Endpoint::start()?);
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_ports()?.0));
    let recipe = run.recipe(options, rate, address, endpoint.address)?;
    let mut child = Child::start(&recipe, &folder.0, Pipes::None)?;
    wait_until_ready(&mut child, || TcpStream::connect(address).map(drop).during(address))?;
    if run == Run::Highlander {
        endpoint.keep();
    }
    let start = |scrapes: &Arc<Scrapes>| {
        scrapes.rewind();
        let path = |pair| format!("/api/v1/write?highlander_group={pair}");
        let sources = (0..run.pairs()).map(|pair| Source::start(address, &path(pair), scrapes));
        sources.collect::<Result<Vec<Source>, Fault>>()
    };
    let (began, idle_s) = (Instant::now(), proc::cpu_s(child.pid())?);
    let promoted = start(&scrapes[0])?;
    thread::sleep(HEAD_START);
    let standbys = start(&scrapes[1])?;
    let counts: Vec<_> = promoted.iter().chain(&standbys).map(|it| it.counts.clone()).collect();
    let length = Duration::from_secs(options.seconds);
    if run == Run::FourPairs {
        thread::sleep(length * 3 / 4);
        drop(promoted);
    } else {
        thread::sleep(length.saturating_sub(AFTER_FAILOVER));
        drop(promoted);
        thread::sleep(AFTER_FAILOVER);
    }
    drop(standbys);
    child.check()?;
    let (cpu_s, seconds) = (proc::cpu_s(child.pid())? - idle_s, began.elapsed().as_secs_f64());
    let peak_mib = proc::peak_kib(child.pid())? as f64 / 1024.0;
    if run == Run::Highlander && !child.log()?.contains("lost source") {
        return Err(child.failure("has not lost the replica that left"));
    }
    drop(child);
    Ok(Figures {
        cpu_s,
        seconds,
        received: counts.iter().map(|it| it.bodies() * SAMPLES as u64).sum(),
        peak_mib,
        refused: counts.iter().map(|it| it.failures()).sum(),
        late_ms: counts.iter().map(|it| it.take_late_ms_max()).max().unwrap_or(0),
        bodies_arrived: endpoint.bodies(),
        steps: (run == Run::Highlander).then(|| Steps::of(rate, &endpoint.take())).transpose()?,
    })
}

impl Run {
    fn pairs(self) -> usize {
        if self == Run::FourPairs { 4 } else { 1 }
    }

    fn recipe(
        self,
        options: &Options,
        rate: Rate,
        listen: SocketAddr,
        endpoint: SocketAddr,
    ) -> Result<Recipe, Fault> {
        let (name, binary, flags, cores) = if self == Run::Vmagent {
            let installed = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/peers/vmagent");
            // Snappy, as Highlander sends it: zstd would cost the vmagent more.
            let flags = format!(
                "-httpListenAddr={listen} -remoteWrite.url=http://{endpoint}/api/v1/write \
                 -remoteWrite.forcePromProto -remoteWrite.tmpDataPath=queue -loggerLevel=ERROR \
                 -streamAggr.dedupInterval={}ms -streamAggr.dropInputLabels=prometheus_replica",
                rate.interval().as_millis()
            );
            let binary = rig::binary(Some(options.vmagent.as_deref().unwrap_or(&installed)))?;
            ("vmagent", binary, flags, format!("0-{}", rig::cores()? - 1))
        } else {
            let flags = format!(
                "-l {listen} -r http://{endpoint} -i perf --cores 1 \
                 --replica-labels prometheus_replica --hold-memory {}MiB",
                512 * self.pairs()
            );
            ("highlander", rig::binary(options.highlander.as_deref())?, flags, "0".to_owned())
        };
        let mut argv = vec![binary.to_string_lossy().into_owned()];
        argv.extend(flags.split(' ').map(str::to_owned));
        Ok(Recipe { name: name.to_owned(), argv, cores })
    }
}

impl Figures {
    fn ns_per_sample(&self) -> f64 {
        self.cpu_s * 1e9 / self.received as f64
    }

    fn is_whole(&self) -> bool {
        let is_right =
            |steps: &Steps| steps.samples > 0 && steps.back + steps.gaps + steps.wrong == 0;
        self.refused == 0 && self.steps.as_ref().is_none_or(is_right)
    }
}

fn table(rate: Rate, all: &[(&str, Run, Figures)]) -> String {
    let mut text = format!(
        "\n{} samples a second of each replica, {} series of each pair.\n\n\
         | run | s | samples received | CPU % | ns a sample | vmagent's / this | peak MiB | refused \
         | latest body ms | bodies at the endpoint |\n|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|\n",
        rate.samples_per_s, rate.series
    );
    let peer = all.iter().find(|(_, run, _)| *run == Run::Vmagent).map(|it| it.2.ns_per_sample());
    for (name, _, figures) in all {
        let Figures {
            cpu_s, seconds, received, peak_mib, refused, late_ms, bodies_arrived, ..
        } = figures;
        let (percent, ns) = (100.0 * cpu_s / seconds, figures.ns_per_sample());
        let ratio = peer.map_or("-".to_owned(), |peer| format!("{:.1}", peer / ns));
        let _ = writeln!(
            text,
            "| {name} | {seconds:.0} | {received} | {percent:.1} | {ns:.0} | {ratio} | {peak_mib:.0} \
             | {refused} | {late_ms} | {bodies_arrived} |"
        );
    }
    for steps in all.iter().filter_map(|(.., figures)| figures.steps.as_ref()) {
        let Steps { samples, back, gaps, longest_ms, wrong } = steps;
        let _ = writeln!(
            text,
            "\nHighlander delivered {samples} samples of one pair: {back} not newer than the one \
             before, {gaps} after a gap (the longest step {longest_ms} ms), {wrong} with a wrong value."
        );
    }
    text
}
