//! A long outage of the storage behind a pair, whose promoted replica restarts meanwhile.
//!
//! The measure is one replica that writes directly to a like storage. It runs first, and starts with
//! the outage's backlog already in its WAL, so only the pair has to wait the outage out.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use argh::FromArgs;
use tempfile::TempDir;

use crate::event_loop::{Task, now_ms, poll_until, sleep_until};
use crate::fault::Fault;
use crate::fleet::{INTERVAL_MS, SAMPLES};
use crate::judge::Judge;
use crate::machine;
use crate::message::SeriesKey;
use crate::node::{self, Node};
use crate::scrapes::{Batch, External, Layout, Scrapes};
use crate::sender::{Begin, NAMED_PATHS, Remote, Sender};
use crate::storage::{Speed, Storage, Tenant};

/// The tenants' places. The outage and the limit of speed are the first one's.
const FAILING: usize = 0;
const HEALTHY: usize = 1;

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
/// The time of a request besides that of its samples: the network, and a write to the storage's WAL.
const LATENCY: Duration = Duration::from_millis(2);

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
    /// the proxy's binary (default target/lto/highlander)
    #[argh(option)]
    highlander: Option<PathBuf>,
    /// further flags for the proxy, separated by spaces
    #[argh(option, default = "String::new()")]
    highlander_args: String,
}

/// The pair of one tenant.
struct Pair {
    tenant: usize,
    scrapes: Rc<Scrapes>,
    batches: [Rc<[Vec<Batch>]>; 2],
    speed: Speed,
}

/// The proxy, and the most that it has counted against `--hold-memory`.
struct Watched {
    node: Node,
    peak_held_mib: f64,
}

pub async fn run(options: &Options) -> Result<(), Fault> {
    let Options { series, outage, storage_speed, shards, .. } = *options;
    if outage < 60 || storage_speed < 2 || series.min(shards) == 0 {
        let least = "--outage 60, --storage-speed 2, --series 1 and --shards 1 are the least";
        return Err(Fault(least.into()));
    }
    let (program, outage_ms) =
        (node::program(options.highlander.as_deref())?, i64::from(outage) * 1000);
    println!("{}.\n", machine::describe()?);
    let mut pairs =
        [Pair::new(FAILING, series, shards), Pair::new(HEALTHY, (series / 15).max(5 * SAMPLES), 1)];
    let round = f64::from(storage_speed) * pairs[FAILING].scrapes.count() as f64;
    pairs[FAILING].speed.per_sample = Duration::from_millis(INTERVAL_MS as u64).div_f64(round);

    let direct_ms = catch_up_directly(&pairs[FAILING], outage_ms).await?;
    println!("* one sender, directly: caught up in {:.1} s", direct_ms as f64 / 1000.0);
    let storage = Storage::start(pairs.iter().map(|it| Tenant::new(it.speed)).collect(), None)?;
    let flags = format!("--remote http://{} {}", storage.address, options.highlander_args);
    let folder = TempDir::with_prefix("highlander-perf-")?;
    let node = Node::start_all(&program, &flags, &[folder.path()]).await?.remove(0);
    play(Watched { node, peak_held_mib: 0.0 }, &pairs, &storage, outage_ms, direct_ms).await
}

/// Returns the time that one replica needs after the outage.
async fn catch_up_directly(pair: &Pair, outage_ms: i64) -> Result<i64, Fault> {
    let storage = Storage::start(vec![Tenant::new(pair.speed)], None)?;
    let (tenant, start_ms) = (&storage.tenants[FAILING], now_ms() + DIRECT_REFUSED_MS - outage_ms);
    tenant.judge_by(pair.judge(start_ms));
    tenant.is_down.set(true);
    let remote = pair.remote(storage.address);
    let _shards = pair.start(&remote, 0, start_ms, Begin::WithBacklog(start_ms));
    sleep_until(start_ms + outage_ms).await;
    // At twice the replica's rate it takes as long as the outage.
    let took_ms = catch_up(tenant, 2 * outage_ms, async || Ok(())).await?;
    match (took_ms, tenant.rounds_until(now_ms() - CAUGHT_UP_MS)) {
        (None, _) => Err(Fault("the machine is too slow for one sender".into())),
        (Some(took_ms), rounds) if rounds.is_whole() => Ok(took_ms),
        (_, rounds) => Err(Fault(format!("the direct sender's data is not whole: {rounds}"))),
    }
}

async fn play(
    mut proxy: Watched,
    pairs: &[Pair; 2],
    storage: &Storage,
    outage_ms: i64,
    direct_ms: i64,
) -> Result<(), Fault> {
    let (start_ms, remotes) = (now_ms(), pairs.each_ref().map(|it| it.remote(proxy.node.address)));
    pairs.iter().for_each(|it| storage.tenants[it.tenant].judge_by(it.judge(start_ms)));
    let start = |tenant: usize, replica: usize, begin: Begin| {
        pairs[tenant].start(&remotes[tenant], replica, start_ms, begin)
    };
    // The standbys begin when the first replicas have been promoted.
    let (at_once, later) =
        (Begin::WithBacklog(start_ms), Begin::WithBacklog(start_ms + INTERVAL_MS));
    let promoted = start(FAILING, 0, at_once);
    let _others = [start(HEALTHY, 0, at_once), start(FAILING, 1, later), start(HEALTHY, 1, later)];

    let down_ms = start_ms + WARMUP_MS;
    proxy.watch_until(down_ms).await?;
    storage.tenants[FAILING].is_down.set(true);
    remotes[HEALTHY].answers.take();
    proxy.watch_until(down_ms + (outage_ms - RESTART_MS) / 2).await?;
    drop(promoted);
    let _restarted = start(FAILING, 0, Begin::WithoutBacklog(now_ms() + RESTART_MS));
    proxy.watch_until(down_ms + outage_ms).await?;

    let timeout_ms = 3 * direct_ms + 120_000;
    let took_ms = catch_up(&storage.tenants[FAILING], timeout_ms, async || proxy.watch().await);
    let took_ms = took_ms.await?;
    proxy.watch_until(now_ms() + COOLDOWN_MS).await?;

    let rounds =
        [FAILING, HEALTHY].map(|it| storage.tenants[it].rounds_until(now_ms() - CAUGHT_UP_MS));
    let catch_up = took_ms.map_or("not caught up in time".into(), |took_ms| {
        let (seconds, ratio) = (took_ms as f64 / 1000.0, took_ms as f64 / direct_ms as f64);
        format!("caught up in {seconds:.1} s, {ratio:.2} times that")
    });
    println!("* the pair: {catch_up}; {}", rounds[FAILING]);
    let mut answers = remotes[HEALTHY].answers.take();
    answers.times.sort_unstable();
    let time = |percent: usize| {
        let place = answers.times.len().saturating_sub(1) * percent / 100;
        answers.times.get(place).copied().unwrap_or_default()
    };
    let (p99, slowest, refused) = (time(99), time(100), answers.refused);
    println!("* the healthy tenant: {}", rounds[HEALTHY]);
    println!("* its answers: p99 {p99:.1?}, slowest {slowest:.1?}, {refused} refused");
    let (cpu_s, peak_mib) = (proxy.node.process.cpu_s()?, proxy.node.process.peak_mib()?);
    let held_mib = proxy.peak_held_mib;
    println!(
        "* the proxy: {cpu_s:.1} s of CPU, {held_mib:.0} MiB held, {peak_mib:.0} MiB resident"
    );
    match took_ms.is_some() && rounds.iter().all(|it| it.is_whole()) {
        true => Ok(()),
        false => Err(Fault("rounds are missing or doubled, or the pair has not caught up".into())),
    }
}

/// Ends the outage, and returns the time until the tenant has caught up.
async fn catch_up(
    tenant: &Tenant,
    timeout_ms: i64,
    mut watch: impl AsyncFnMut() -> Result<(), Fault>,
) -> Result<Option<i64>, Fault> {
    tenant.is_down.set(false);
    let back_ms = now_ms();
    let has_caught_up = poll_until(back_ms + timeout_ms, async || {
        watch().await?;
        Ok(now_ms() - tenant.watermark_ms() <= CAUGHT_UP_MS)
    });
    Ok(has_caught_up.await?.then(|| now_ms() - back_ms))
}

impl Pair {
    fn new(tenant: usize, series: usize, shards: usize) -> Pair {
        let scrapes = Rc::new(Scrapes::new(Layout { series, shards, ..Layout::DEFAULT }));
        let batches = [0, 1].map(|replica| scrapes.batches(replica).into());
        Pair { tenant, scrapes, batches, speed: Speed { latency: LATENCY, ..Speed::default() } }
    }

    fn judge(&self, start_ms: i64) -> Judge {
        let (mut judge, external) = (Judge::default(), External::default());
        for series in 0..self.scrapes.count() {
            judge.expect(SeriesKey::of(self.scrapes.labels(series, &external)), start_ms);
        }
        judge
    }

    fn remote(&self, address: SocketAddr) -> Remote {
        Remote { tenant: Some(self.tenant), ..Remote::plain(address) }
    }

    fn start(&self, remote: &Remote, replica: usize, start_ms: i64, begin: Begin) -> Vec<Task> {
        let sender = Sender {
            remote: Remote { path: NAMED_PATHS[replica], ..remote.clone() },
            scrapes: self.scrapes.clone(),
            batches: self.batches[replica].clone(),
            external: External::default(),
            start_ms,
            is_flaky: false,
        };
        sender.start(begin)
    }
}

impl Watched {
    async fn watch_until(&mut self, end_ms: i64) -> Result<(), Fault> {
        poll_until(end_ms, async || self.watch().await.map(|()| false)).await.map(drop)
    }

    async fn watch(&mut self) -> Result<(), Fault> {
        // A proxy that is stuck shows in the other figures.
        if let Ok(metrics) = self.node.metrics().await {
            self.peak_held_mib = self.peak_held_mib.max(metrics.held_mib());
        }
        self.node.process.check()
    }
}
