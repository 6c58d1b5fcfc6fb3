//! A long outage of the storage behind a pair, whose promoted replica restarts meanwhile.
//!
//! The measure is one replica that writes directly to the same storage. It runs first, and starts with the
//! outage's backlog already in its WAL, so only the pair has to wait the outage out.

pub mod sender;
mod stencil;
pub mod storage;

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use argh::FromArgs;

use crate::fault::{During, Fault};
use crate::fleet::{Fleet, Replica, SAMPLES, Shape, TARGET_SERIES};
use crate::programs;
use crate::replica::{Answers, INTERVAL_MS, SharedAnswers};
use crate::runner::bench::{Folder, free_ports, wait_until_ready};
use crate::runner::child::{Child, Pipes, Recipe};
use crate::runner::http::Client;
use crate::runner::{machine, proc};

use sender::{Sender, Service, Wal, clock_ms};
use storage::{Rounds, Storage, Tenant};

/// Time before the outage, in which the proxy learns the series and their interval.
const WARMUP_MS: i64 = 4 * INTERVAL_MS;
/// The promoted replica is away for so long, as for the replay of its WAL.
const RESTART_MS: i64 = 2 * INTERVAL_MS;
/// A storage has caught up when no series' newest sample is older than this.
const CAUGHT_UP_MS: i64 = 2 * INTERVAL_MS;
/// The real part of the direct sender's outage: it reaches its longest backoff in that time.
const DIRECT_REFUSED_MS: i64 = 10_000;
/// The pair goes on for so long after it has caught up: held samples that come late would show.
const COOLDOWN_MS: i64 = INTERVAL_MS;
/// The standby starts so much later, so that the first replica is promoted.
const HEAD_START: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(250);

/// Measure a pair through a long outage of its storage, beside one sender that writes directly.
#[derive(FromArgs)]
#[argh(subcommand, name = "outage")]
pub struct Options {
    /// series of the pair, each sent once in 15 s (default 1500000)
    #[argh(option, default = "1_500_000")]
    series: usize,
    /// seconds for which the storage answers 503, at least 60 (default 600)
    #[argh(option, default = "600")]
    outage: u32,
    /// speed of the storage, in multiples of one replica's rate, at least 2 (default 4)
    #[argh(option, default = "4")]
    storage_speed: u32,
    /// shards of each replica (default 4)
    #[argh(option, default = "4")]
    shards: usize,
    /// the proxy's binary (default ../target/release/highlander, seen from this package)
    #[argh(option)]
    highlander: Option<PathBuf>,
    /// further arguments for the proxy, separated by spaces
    #[argh(option, default = "String::new()")]
    highlander_args: String,
    /// file for the results, which also go to stdout
    #[argh(option)]
    out: Option<PathBuf>,
}

/// All that is prepared before the clock runs.
struct Scene {
    /// The WALs of each tenant's replicas, the promoted one first.
    wals: [[Arc<Wal>; 2]; 2],
    series: [usize; 2],
    samples_per_s: f64,
    outage_ms: i64,
    storage: Storage,
}

struct Figures {
    /// `None`: it has not caught up in time.
    catch_up_s: Option<f64>,
    rounds: [Rounds; 2],
    peak_rss_mib: f64,
    peak_held_mib: f64,
    held_limit_mib: f64,
    cpu_s: f64,
    /// The answers to the healthy tenant, from the begin of the outage.
    healthy: Answers,
}

/// The proxy, and the most that it has counted against `--hold-memory`.
pub struct Proxy {
    pub child: Child,
    pub address: SocketAddr,
    pub admin: SocketAddr,
    peak_held_bytes: f64,
    held_limit_bytes: f64,
}

pub fn run(options: &Options) -> Result<(), Fault> {
    if options.outage < 60 || options.storage_speed < 2 || options.series.min(options.shards) == 0 {
        let least = "--outage 60, --storage-speed 2, --series 1 and --shards 1 are the least";
        return Err(Fault(least.into()));
    }
    let binary = programs::binary(options.highlander.as_deref())?;
    let head = machine::describe("A long outage", &[("proxy", binary.display().to_string())])?;
    let scene = Scene::prepare(options)?;
    eprintln!("outage: one sender catches up directly");
    let direct_s = scene.catch_up_directly()?;
    eprintln!("outage: that took {direct_s:.1} s; now the pair, through the proxy");
    let folder = Folder::create()?;
    let proxy = Proxy::start(binary, &options.highlander_args, scene.storage.address, &folder)?;
    let figures = scene.through(proxy, direct_s)?;
    let text = head + &table(&scene, direct_s, &figures);
    println!("{text}");
    if let Some(out) = &options.out {
        fs::write(out, &text).during(out.display())?;
    }
    match figures.catch_up_s.is_some() && figures.rounds.iter().all(Rounds::is_whole) {
        true => Ok(()),
        false => Err(Fault("rounds are missing or doubled, or the pair has not caught up".into())),
    }
}

impl Scene {
    fn prepare(options: &Options) -> Result<Scene, Fault> {
        let series = [options.series, (options.series / 15).max(5 * SAMPLES)];
        let series = series.map(|it| it.next_multiple_of(TARGET_SERIES));
        let replica = |number, shards| Replica { number, shards, is_labelled: false };
        let wals = [(series[0], options.shards), (series[1], 1)].map(|(series, shards)| {
            let fleet = Fleet::new(&[Shape::Application], series);
            [0, 1].map(|number| Arc::new(Wal::of(&fleet, replica(number, shards))))
        });
        let fleet = Fleet::new(&[Shape::Application], series[0].max(series[1]));
        let samples_per_s =
            f64::from(options.storage_speed) * series[0] as f64 * 1000.0 / INTERVAL_MS as f64;
        let storage = Storage::start(&fleet, &series, samples_per_s)?;
        let outage_ms = i64::from(options.outage) * 1000;
        Ok(Scene { wals, series, samples_per_s, outage_ms, storage })
    }

    /// Returns the seconds that one replica needs after the outage.
    fn catch_up_directly(&self) -> Result<f64, Fault> {
        let back_ms = clock_ms()? + DIRECT_REFUSED_MS;
        let start_ms = back_ms - self.outage_ms;
        self.storage.reset(&self.series, start_ms);
        self.storage.set_down(true);
        let (to, answers) =
            ((&Service::of(&[self.storage.address]), Tenant::FAILING), Answers::shared());
        let _sender = Sender::start(to, &self.wals[0][0], start_ms..start_ms, &answers);
        poll_until(back_ms, || Ok(false))?;
        // At twice the replica's rate it takes as long as the outage.
        let took = self.catch_up(2 * self.outage_ms, || Ok(()))?;
        let took = took.ok_or_else(|| Fault("the machine is too slow for one sender".into()))?;
        match self.storage.rounds(Tenant::FAILING, clock_ms()? - CAUGHT_UP_MS)? {
            rounds if rounds.is_whole() => Ok(took),
            rounds => Err(Fault(format!("the direct sender's data is not whole: {rounds:?}"))),
        }
    }

    fn through(&self, mut proxy: Proxy, direct_s: f64) -> Result<Figures, Fault> {
        let (start_ms, address) = (clock_ms()?, proxy.address);
        self.storage.reset(&self.series, start_ms);
        let answers = [Answers::shared(), Answers::shared()];
        let start = |tenant: Tenant, replica: usize, from_ms: i64| {
            let (wal, answers) = (&self.wals[tenant.0][replica], &answers[tenant.0]);
            Sender::start((&Service::of(&[address]), tenant), wal, start_ms..from_ms, answers)
        };
        let promoted = start(Tenant::FAILING, 0, start_ms);
        let mut others = vec![start(Tenant::HEALTHY, 0, start_ms)];
        thread::sleep(HEAD_START);
        others.extend([Tenant::FAILING, Tenant::HEALTHY].map(|it| start(it, 1, start_ms)));

        let down_ms = start_ms + WARMUP_MS;
        proxy.watch_until(down_ms)?;
        self.storage.set_down(true);
        take(&answers[Tenant::HEALTHY.0]);
        proxy.watch_until(down_ms + (self.outage_ms - RESTART_MS) / 2)?;
        eprintln!("outage: the promoted replica restarts");
        // A Prometheus that starts never sends what it had waiting.
        drop(promoted);
        proxy.watch_until(down_ms + (self.outage_ms + RESTART_MS) / 2)?;
        others.push(start(Tenant::FAILING, 0, clock_ms()?));
        proxy.watch_until(down_ms + self.outage_ms)?;

        eprintln!("outage: the storage is back");
        let catch_up_s = self.catch_up((direct_s * 3000.0) as i64 + 120_000, || proxy.watch())?;
        proxy.watch_until(clock_ms()? + COOLDOWN_MS)?;
        let due_ms = clock_ms()? - CAUGHT_UP_MS;
        let rounds = |tenant| self.storage.rounds(tenant, due_ms);
        Ok(Figures {
            catch_up_s,
            rounds: [rounds(Tenant::FAILING)?, rounds(Tenant::HEALTHY)?],
            peak_rss_mib: proc::peak_kib(proxy.child.pid())? as f64 / 1024.0,
            peak_held_mib: proxy.peak_held_bytes / f64::from(1 << 20),
            held_limit_mib: proxy.held_limit_bytes / f64::from(1 << 20),
            cpu_s: proc::cpu_s(proxy.child.pid())?,
            healthy: take(&answers[Tenant::HEALTHY.0]),
        })
    }

    /// Ends the outage, and returns the seconds until the storage has caught up.
    fn catch_up(
        &self,
        timeout_ms: i64,
        mut watch: impl FnMut() -> Result<(), Fault>,
    ) -> Result<Option<f64>, Fault> {
        self.storage.set_down(false);
        let back_ms = clock_ms()?;
        let has_caught_up = poll_until(back_ms + timeout_ms, || {
            watch()?;
            Ok(clock_ms()? - self.storage.watermark_ms(Tenant::FAILING) <= CAUGHT_UP_MS)
        })?;
        Ok(has_caught_up.then_some((clock_ms()? - back_ms) as f64 / 1000.0))
    }
}

impl Proxy {
    pub fn start(
        binary: PathBuf,
        more: &str,
        storage: SocketAddr,
        folder: &Folder,
    ) -> Result<Proxy, Fault> {
        let (port, admin_port) = free_ports()?;
        let [address, admin] =
            [port, admin_port].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let flags = format!("--listen {address} --admin {admin} --remote http://{storage} {more}");
        let mut argv = vec![binary.display().to_string()];
        argv.extend(flags.split_whitespace().map(str::to_owned));
        let recipe =
            Recipe { name: format!("highlander-{port}"), argv, cores: programs::all_cores()? };
        let mut child = Child::start(&recipe, &folder.0, Pipes::None)?;
        wait_until_ready(&mut child, || TcpStream::connect(admin).map(drop).during(admin))?;
        Ok(Proxy { child, address, admin, peak_held_bytes: 0.0, held_limit_bytes: 0.0 })
    }

    fn watch_until(&mut self, end_ms: i64) -> Result<(), Fault> {
        poll_until(end_ms, || self.watch().map(|()| false)).map(drop)
    }

    fn watch(&mut self) -> Result<(), Fault> {
        self.child.check()?;
        // A proxy that is stuck shows in the other figures.
        let Ok(page) = Client::open(self.admin).and_then(|mut it| it.get("/metrics")) else {
            return Ok(());
        };
        self.peak_held_bytes = self.peak_held_bytes.max(gauge(&page, "highlander_hold_bytes "));
        self.held_limit_bytes =
            self.held_limit_bytes.max(gauge(&page, "highlander_hold_limit_bytes "));
        Ok(())
    }
}

/// Returns the number that follows `prefix` on a page of metrics, or 0.
pub fn gauge(page: &str, prefix: &str) -> f64 {
    page.lines().find_map(|line| line.strip_prefix(prefix)?.parse().ok()).unwrap_or_default()
}

/// Returns whether `is_done` has become true before `end_ms`.
pub fn poll_until(
    end_ms: i64,
    mut is_done: impl FnMut() -> Result<bool, Fault>,
) -> Result<bool, Fault> {
    while clock_ms()? < end_ms {
        if is_done()? {
            return Ok(true);
        }
        thread::sleep(POLL);
    }
    Ok(false)
}

/// Returns the answers so far, and counts anew.
pub fn take(answers: &SharedAnswers) -> Answers {
    std::mem::replace(&mut *answers.lock().expect("nobody panics with it"), Answers::new())
}

fn table(scene: &Scene, direct_s: f64, figures: &Figures) -> String {
    let Figures { rounds: [failing, healthy], healthy: answers, .. } = figures;
    let catch_up = figures.catch_up_s.map_or("not in time".into(), |seconds| {
        format!("{seconds:.1} s, {:.2} times the direct sender's", seconds / direct_s)
    });
    let (p99_ms, slowest_ms) =
        (answers.times.quantile_us(0.99) / 1000.0, answers.times.max_us() / 1000.0);
    let rows = [
        ("the pair's rounds", failing.to_string()),
        ("the healthy tenant's rounds", healthy.to_string()),
        ("catch-up of one sender, directly", format!("{direct_s:.1} s")),
        ("catch-up of the pair", catch_up),
        (
            "peak of `highlander_hold_bytes`",
            format!("{:.0} of {:.0} MiB", figures.peak_held_mib, figures.held_limit_mib),
        ),
        ("peak RSS", format!("{:.0} MiB", figures.peak_rss_mib)),
        ("CPU time of the proxy", format!("{:.1} s", figures.cpu_s)),
        (
            "answers to the healthy tenant",
            format!("p99 {p99_ms:.1} ms, slowest {slowest_ms:.1} ms, {} refused", answers.refused),
        ),
    ];
    let rows = rows.map(|(name, value)| format!("| {name} | {value} |\n")).concat();
    format!(
        "\nA pair of {} series, and a healthy one of {}. The storage is down for {} s, and takes {:.0} samples a \
         second afterwards.\n\n| figure | result |\n|---|---|\n{rows}",
        scene.series[0],
        scene.series[1],
        scene.outage_ms / 1000,
        scene.samples_per_s,
    )
}
