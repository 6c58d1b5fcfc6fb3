//! Many clusters behind one URL and one address, on two nodes, while the series of one more explode.
//!
//! Only Mimir's labels tell them apart: their pods and targets have the same names. In the midst of the
//! explosion each cluster gets a new target, and its first replica misses a scrape.

use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;

use argh::FromArgs;
use tempfile::TempDir;

use crate::event_loop::{Task, now_ms, poll_until, sleep_until};
use crate::fault::Fault;
use crate::fleet::{INTERVAL_MS, SAMPLES};
use crate::judge::{Judge, Rounds};
use crate::machine;
use crate::message::{Format, Message, Sample, SeriesKey};
use crate::node::{self, Node};
use crate::sender::Remote;
use crate::storage::{Storage, Tenant};

const ROUNDS: i64 = 16;
const EXPLOSION: Range<i64> = 4..12;
/// The round with the first scrape of the last target, and the missed one of the first.
const CHANGE: i64 = 8;
const TARGETS: usize = 10;
const TARGET_SERIES: usize = 100;
/// The manual's figures: the ledger's bytes for a series, and the most that ledgers and held requests take of `--hold-memory`.
const SERIES_BYTES: usize = 80;
const HELD_FACTOR_MAX: f64 = 1.3;

/// Measure many clusters behind one URL, while the series of one more explode.
#[derive(FromArgs)]
#[argh(subcommand, name = "gateway")]
pub struct Options {
    /// clusters that behave, each a pair with 1000 series (default 100)
    #[argh(option, default = "100")]
    clusters: usize,
    /// each node's --hold-memory in MiB; the explosion is ten times that (default 128)
    #[argh(option, default = "128")]
    hold_memory: usize,
    /// the proxy's binary (default target/lto/highlander)
    #[argh(option)]
    highlander: Option<PathBuf>,
}

/// One Prometheus, with one shard.
struct Server {
    cluster: usize,
    replica: usize,
    remote: Remote,
    start_ms: i64,
    /// Requests full of new series in each round of the explosion.
    floods: usize,
}

/// A series of a cluster. Id 0 is its target's `up`.
#[derive(Clone, Copy)]
struct Series {
    target: usize,
    id: usize,
}

pub async fn run(options: &Options) -> Result<(), Fault> {
    let Options { clusters, hold_memory, .. } = *options;
    let program = node::program(options.highlander.as_deref())?;
    println!("{}.\n", machine::describe()?);
    let storage = Storage::start(vec![Tenant::default()], None)?;
    let flags = format!(
        "--remote http://{} --group-labels cluster --replica-labels __replica__ \
         --hold-memory {hold_memory}MiB",
        storage.address
    );
    let folder = || TempDir::with_prefix("highlander-perf-");
    let folders = [folder()?, folder()?];
    let nodes = Node::start_all(&program, &flags, &folders.each_ref().map(TempDir::path)).await?;

    let began_ms = now_ms();
    let start_ms = |cluster: usize| began_ms + INTERVAL_MS * cluster as i64 / (clusters as i64 + 1);
    let floods = (10 * (hold_memory << 20) / SERIES_BYTES).div_ceil(SAMPLES * EXPLOSION.count());
    let (mut judge, answers, mut servers) = (Judge::default(), Rc::default(), Vec::new());
    for cluster in 0..=clusters {
        for series in (0..TARGETS).flat_map(Series::of_target).filter(|_| cluster < clusters) {
            let first_ms = start_ms(cluster) + first_round(series.target) * INTERVAL_MS;
            judge.expect(SeriesKey::of(borrowed(&series.labels(cluster, None))), first_ms);
        }
        for replica in 0..2 {
            let mut server = Server {
                cluster,
                replica,
                remote: Remote::plain(nodes[(cluster + replica) % 2].address),
                start_ms: start_ms(cluster) + replica as i64 * INTERVAL_MS / 3,
                floods,
            };
            if cluster < clusters {
                (server.floods, server.remote.answers) = (0, Rc::clone(&answers));
            }
            servers.push(Task::spawn(server.run()));
        }
    }
    storage.tenants[0].judge_by(judge);

    let (mut held, mut led) = ([0.0_f64; 2], [0.0; 2]);
    let watch = async || {
        for (number, node) in nodes.iter().enumerate() {
            let metrics = node.metrics().await?;
            held[number] = held[number].max(metrics.held_mib());
            led[number] = metrics.sum("highlander_leader");
        }
        Ok(false)
    };
    poll_until(began_ms + (ROUNDS + 1) * INTERVAL_MS, watch).await?;

    let rounds = storage.tenants[0].rounds_until(began_ms + (ROUNDS - 1) * INTERVAL_MS);
    // The judge is not told of the exploding pair: a full ledger may store its samples twice.
    let (exploded, rounds) = (rounds.unexpected, Rounds { unexpected: 0, ..rounds });
    let scrapes: i64 = (0..TARGETS).map(|target| ROUNDS - first_round(target)).sum();
    let sent = (floods * SAMPLES * EXPLOSION.count() + scrapes as usize * TARGET_SERIES) as u64;
    let refused = answers.borrow().refused;
    let peaks = [nodes[0].process.peak_mib()?, nodes[1].process.peak_mib()?];
    println!("* {clusters} clusters: {rounds}; {refused} requests refused");
    println!("* the exploding pair: {sent} samples scraped by each replica, {exploded} stored");
    println!(
        "* by node: {led:.0?} groups led, at most {held:.0?} MiB of {hold_memory} held, \
         at most {peaks:.0?} MiB resident"
    );
    let is_bounded = held.iter().all(|it| *it <= HELD_FACTOR_MAX * hold_memory as f64);
    let is_well =
        rounds.is_whole() && refused == 0 && exploded >= sent && !led.contains(&0.0) && is_bounded;
    is_well.then_some(()).ok_or_else(|| Fault("a cluster is harmed, or a bound is broken".into()))
}

fn first_round(target: usize) -> i64 {
    if target + 1 == TARGETS { CHANGE } else { 0 }
}

impl Server {
    async fn run(self) {
        let mut link = self.remote.link();
        for round in 0..ROUNDS {
            let time_ms = self.start_ms + round * INTERVAL_MS;
            sleep_until(time_ms).await;
            let flood = |flood: usize| {
                let first = TARGET_SERIES + (round as usize * self.floods + flood) * SAMPLES;
                Vec::from_iter((first..first + SAMPLES).map(|id| Series { target: 1, id }))
            };
            let floods = (0..self.floods).filter(|_| EXPLOSION.contains(&round)).map(flood);
            let missed = usize::from((round, self.replica) == (CHANGE, 0));
            let targets = (missed..TARGETS).filter(|it| round >= first_round(*it));
            for batch in floods.chain([targets.flat_map(Series::of_target).collect()]) {
                let mut message = Message::new(Format::V1);
                for series in &batch {
                    let labels = series.labels(self.cluster, Some(self.replica));
                    message.push(borrowed(&labels), Sample { value: 1.0, time_ms });
                }
                self.remote.deliver(&mut link, message.finish().into(), batch.len()).await;
            }
        }
    }
}

impl Series {
    /// Returns the series of a target, with `up` last.
    fn of_target(target: usize) -> impl Iterator<Item = Series> {
        (0..TARGET_SERIES).rev().map(move |id| Series { target, id })
    }

    fn labels(self, cluster: usize, replica: Option<usize>) -> Vec<(&'static str, String)> {
        let Series { target, id } = self;
        let mut labels = vec![("__name__", if id == 0 { "up" } else { "open_requests" }.into())];
        labels.extend(replica.map(|it| ("__replica__", format!("prometheus-k8s-{it}"))));
        labels.push(("cluster", format!("cluster-{cluster}")));
        labels.push(("instance", format!("app-{target}:8080")));
        labels.push(("job", "app".into()));
        labels.extend((id > 0).then(|| ("path", format!("/item/{id}"))));
        labels
    }
}

fn borrowed<'a>(labels: &'a [(&str, String)]) -> impl Iterator<Item = (&'a str, &'a str)> {
    labels.iter().map(|(name, value)| (*name, value.as_str()))
}
