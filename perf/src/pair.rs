//! Costs of sources that push as fast as real ones do, with real bodies, and with a standby beside the
//! promoted one.
//!
//! haproxy and nginx throw the standby's requests away, and so does Highlander with `--merge off`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use argh::FromArgs;

use crate::body::now_ms;
use crate::endpoint::Endpoint;
use crate::fault::{During, Fault};
use crate::histogram::Histogram;
use crate::ring;
use crate::runner::bench::{Folder, free_ports, wait_until_ready};
use crate::runner::candidate::{Candidate, Programs, Site};
use crate::runner::child::{Child, Pipes};
use crate::runner::http::Client;
use crate::runner::{machine, proc};
use crate::scrape::{Sheet, nine_labels};

/// Compare the costs of one source, and of a pair, at the rates of real ones.
#[derive(FromArgs)]
#[argh(subcommand, name = "pair")]
pub struct Options {
    /// measured rounds (default 5)
    #[argh(option, default = "5")]
    rounds: usize,
    /// measured seconds in a round (default 8)
    #[argh(option, default = "8")]
    seconds: u64,
    /// seconds before them (default 2)
    #[argh(option, default = "2")]
    warmup: u64,
    /// only these, of one, pair and large, with commas between them (default: all)
    #[argh(option, default = "String::from(\"one,pair,large\")")]
    loads: String,
    /// only these, of highlander, highlander-before, haproxy and nginx (default highlander,haproxy,nginx)
    #[argh(option, default = "String::from(\"highlander,haproxy,nginx\")")]
    candidates: String,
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

/// Requests that the sources push.
#[derive(Debug)]
struct Load {
    name: &'static str,
    sources: &'static [&'static str],
    /// Requests a second of each source.
    rate: u64,
    /// Samples in a request.
    samples: usize,
}

const LOADS: [Load; 3] = [
    Load { name: "one", sources: &["a"], rate: 2000, samples: 500 },
    Load { name: "pair", sources: &["a", "b"], rate: 1000, samples: 500 },
    Load { name: "large", sources: &["a", "b"], rate: 200, samples: 2000 },
];

/// Shards of a source.
const CONNECTIONS: u64 = 8;

/// Above any body of these loads.
const BODY_BYTES_MAX: usize = 100_000;

const CANDIDATE_CORE: usize = 0;
const LOAD_CORE: usize = 1;

/// The figures of one round of one candidate.
#[derive(Clone, Copy, Debug)]
struct Sample {
    cpu_s_per_10k: f64,
    p50_us: f64,
    p99_us: f64,
    peak_mib: f64,
}

type Samples = BTreeMap<(usize, usize), Vec<Sample>>;

/// Runs the rounds of each load, one candidate after the other in each, and prints the table.
pub fn run(options: &Options) -> Result<(), Fault> {
    ring::pin(Some(LOAD_CORE))?;
    let named = options.candidates.split(',').map(|word| word.parse::<Candidate>().map_err(Fault));
    let candidates = named.collect::<Result<Vec<_>, _>>()?;
    let is_chosen = |load: &&Load| options.loads.split(',').any(|word| word == load.name);
    let loads: Vec<&Load> = LOADS.iter().filter(is_chosen).collect();
    let mut samples = Samples::new();
    for (row, load) in loads.iter().enumerate() {
        for round in 1..=options.rounds {
            for (column, candidate) in candidates.iter().enumerate() {
                let sample = measure(options, load, *candidate)?;
                eprintln!("{} round {round}: {candidate}: {sample:?}", load.name);
                samples.entry((row, column)).or_default().push(sample);
            }
        }
    }
    let about = [
        ("candidate", format!("core {CANDIDATE_CORE}")),
        ("load and endpoint", format!("core {LOAD_CORE}")),
        ("haproxy", machine::version("haproxy", "-v")),
        ("nginx", machine::version("nginx", "-v")),
    ];
    let mut text = machine::describe("Sources at their real rates", &about)?;
    text.push_str(&table(options, &loads, &candidates, &samples));
    println!("{text}");
    if let Some(out) = &options.out {
        fs::write(out, &text).during("writing the result")?;
    }
    Ok(())
}

fn measure(options: &Options, load: &Load, candidate: Candidate) -> Result<Sample, Fault> {
    let folder = Folder::create()?;
    let endpoint = Endpoint::start()?;
    let (port, _) = free_ports()?;
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let site = Site {
        folder: &folder.0,
        port,
        sink_port: endpoint.address.port(),
        body_bytes: BODY_BYTES_MAX,
        cores: 1,
        cpu_list: CANDIDATE_CORE.to_string(),
        drops_standby: true,
    };
    let (highlander, before) = (options.highlander.as_deref(), options.before.as_deref());
    let programs = Programs::find(highlander, before, &options.highlander_args)?;
    let recipe = candidate.recipe(&programs, &site)?;
    let mut child = Child::start(&recipe, &folder.0, Pipes::None)?;
    // The first body is the source's own: another one would make a second source.
    let first = Sheet::with_labels(0..load.samples, 1, nine_labels).body(&[time_ms()?])?;
    wait_until_ready(&mut child, || {
        match Client::open(address)?.push_body(&path(load.sources[0]), &first)? {
            200..300 => Ok(()),
            status => Err(Fault(format!("answered {status}"))),
        }
    })?;
    push(load, address, Duration::from_secs(options.warmup))?;
    let (arrived, before) = (endpoint.bodies(), proc::threads_cpu_s(child.pid())?);
    let (requests, latencies) = push(load, address, Duration::from_secs(options.seconds))?;
    let cpu_s = proc::threads_cpu_s(child.pid())? - before;
    let (arrived, expected) = (endpoint.bodies() - arrived, requests / load.sources.len() as u64);
    if arrived.abs_diff(expected) > expected / 100 {
        return Err(child.failure(&format!("{arrived} requests arrived, not {expected}")));
    }
    Ok(Sample {
        cpu_s_per_10k: cpu_s / requests as f64 * 1e4,
        p50_us: latencies.quantile_us(0.5),
        p99_us: latencies.quantile_us(0.99),
        peak_mib: proc::peak_kib(child.pid())? as f64 / 1024.0,
    })
}

fn path(source: &str) -> String {
    let weight = if source == "a" { 50 } else { 10 };
    format!("/api/v1/write?highlander_source={source}&highlander_weight={weight}")
}

fn time_ms() -> Result<i64, Fault> {
    i64::try_from(now_ms()?).during("the clock")
}

/// Pushes scrape after scrape from all sources, and returns the number of requests and the time of their
/// answers.
fn push(load: &Load, address: SocketAddr, length: Duration) -> Result<(u64, Histogram), Fault> {
    let (start, latencies) = (Instant::now(), Mutex::new(Histogram::new()));
    let shard = |source: &str, number: u64| -> Result<u64, Fault> {
        let mut client = Client::open(address)?;
        let first = number as usize * load.samples;
        let mut sheet = Sheet::with_labels(first..first + load.samples, 1, nine_labels);
        let path = path(source);
        let mut sent = 0;
        loop {
            let place = sent * CONNECTIONS + number;
            let due = Duration::from_micros(place * 1_000_000 / load.rate);
            if due >= length {
                return Ok(sent);
            }
            let body = sheet.body(&[time_ms()?])?;
            thread::sleep((start + due).saturating_duration_since(Instant::now()));
            let asked = Instant::now();
            match client.push_body(&path, &body)? {
                200..300 => {}
                status => return Err(Fault(format!("{source} was answered {status}"))),
            }
            latencies.lock().expect("no holder panics").record(asked.elapsed());
            sent += 1;
        }
    };
    let sent: u64 = thread::scope(|scope| {
        let all =
            load.sources.iter().flat_map(|source| (0..CONNECTIONS).map(move |it| (*source, it)));
        let shards: Vec<_> =
            all.map(|(source, it)| scope.spawn(move || shard(source, it))).collect();
        let joined = shards.into_iter().map(|it| it.join().map_err(|_| Fault("a panic".into()))?);
        joined.sum::<Result<u64, Fault>>()
    })?;
    Ok((sent, latencies.into_inner().expect("no holder panics")))
}

fn table(
    options: &Options,
    loads: &[&Load],
    candidates: &[Candidate],
    samples: &Samples,
) -> String {
    let mut text = format!(
        "\n{} rounds of {} s, {CONNECTIONS} connections for each source.\n\n\
         | load | candidate | CPU s per 10k (min..max) | beside the best peer | p50 µs | p99 µs | peak MiB |\n\
         |---|---|--:|--:|--:|--:|--:|\n",
        options.rounds, options.seconds
    );
    for (row, load) in loads.iter().enumerate() {
        let of = |column: usize, figure: fn(&Sample) -> f64| {
            let mut all: Vec<f64> = samples[&(row, column)].iter().map(figure).collect();
            all.sort_by(f64::total_cmp);
            (all[all.len() / 2], all[0], all[all.len() - 1])
        };
        let peers = (0..candidates.len()).filter(|column| !candidates[*column].is_highlander());
        let best = peers.map(|column| of(column, |it| it.cpu_s_per_10k).0).reduce(f64::min);
        for (column, candidate) in candidates.iter().enumerate() {
            let (cpu, least, most) = of(column, |it| it.cpu_s_per_10k);
            let (p50, p99) = (of(column, |it| it.p50_us).0, of(column, |it| it.p99_us).0);
            let ratio = best.map_or("-".to_owned(), |best| format!("{:.2}", cpu / best));
            let _ = writeln!(
                text,
                "| {} × {} a second × {} samples | {candidate} | {cpu:.3} ({least:.3}..{most:.3}) \
                 | {ratio} | {p50:.0} | {p99:.0} | {:.0} |",
                load.sources.len(),
                load.rate,
                load.samples,
                of(column, |it| it.peak_mib).0,
            );
        }
    }
    text
}
