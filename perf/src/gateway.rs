//! Many clusters behind one URL and one address, on two nodes, while the series of one more explode.
//!
//! Only Mimir's labels tell them apart: their pods and targets have the same names. In the midst of the
//! explosion each cluster gets a new target, and its first replica misses a scrape.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, thread};

use argh::FromArgs;
use highlander::wire::remote_write::v1::{self, Sample, WriteRequestBuilder};

use crate::endpoint::Endpoint;
use crate::fault::{During, Fault};
use crate::outage::sender::clock_ms;
use crate::outage::storage::{Rounds, Series};
use crate::outage::{gauge, poll_until};
use crate::programs;
use crate::replica::INTERVAL_MS;
use crate::runner::http::Client;
use crate::runner::{machine, proc};
use crate::scale::Cluster;

const ROUNDS: i64 = 16;
const EXPLOSION: Range<i64> = 4..12;
/// The round with the first scrape of the last target, and the missed one of the first.
const CHANGE: i64 = 8;
const TARGETS: usize = 10;
const TARGET_SERIES: usize = 100;
/// Prometheus' `max_samples_per_send`.
const BATCH_SAMPLES: usize = 2000;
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
    /// the proxy's binary (default ../target/release/highlander, seen from this package)
    #[argh(option)]
    highlander: Option<PathBuf>,
    /// file for the results, which also go to stdout
    #[argh(option)]
    out: Option<PathBuf>,
}

/// One Prometheus, with one shard.
struct Server {
    cluster: usize,
    replica: usize,
    node: SocketAddr,
    start_ms: i64,
    /// Requests full of new series in each round of the explosion.
    floods: usize,
    client: Option<Client>,
    refused: usize,
}

pub fn run(options: &Options) -> Result<(), Fault> {
    let Options { clusters, hold_memory, .. } = *options;
    let (binary, storage) = (programs::binary(options.highlander.as_deref())?, Endpoint::start()?);
    let mut text =
        machine::describe("A gateway for a fleet", &[("proxy", binary.display().to_string())])?;
    let flags = format!(
        "--group-labels cluster --replica-labels __replica__ --hold-memory {hold_memory}MiB"
    );
    let mut gateway = Cluster::new(binary, storage.address, flags)?;
    gateway.scale_to(2)?;
    storage.keep();

    let (began_ms, floods) = (
        clock_ms()?,
        (10 * (hold_memory << 20) / SERIES_BYTES).div_ceil(BATCH_SAMPLES * EXPLOSION.count()),
    );
    let start_ms = |cluster: usize| began_ms + INTERVAL_MS * cluster as i64 / (clusters as i64 + 1);
    let servers = Vec::from_iter((0..=clusters).flat_map(|it| [(it, 0), (it, 1)]).map(
        |(cluster, replica)| {
            let (node, floods) = (
                gateway.nodes[(cluster + replica) % 2].address,
                if cluster == clusters { floods } else { 0 },
            );
            let server = Server {
                cluster,
                replica,
                node,
                start_ms: start_ms(cluster) + replica as i64 * INTERVAL_MS / 3,
                floods,
                client: None,
                refused: 0,
            };
            thread::spawn(move || server.run())
        },
    ));
    let mut targets = Vec::from_iter((0..clusters * TARGETS).map(|it| {
        Series::new(TARGET_SERIES, start_ms(it / TARGETS) + first_round(it % TARGETS) * INTERVAL_MS)
    }));
    let (mut exploded, mut held, mut led) = (0, [0.0_f64; 2], [0; 2]);
    poll_until(began_ms + (ROUNDS + 1) * INTERVAL_MS, || {
        for body in storage.take() {
            exploded += record(&body, &mut targets)?;
        }
        for (number, node) in gateway.nodes.iter().enumerate() {
            let page = Client::open(node.admin)?.get("/metrics")?;
            held[number] =
                held[number].max(gauge(&page, "highlander_hold_bytes ") / f64::from(1 << 20));
            led[number] = page
                .lines()
                .filter(|it| it.starts_with("highlander_leader{") && it.ends_with(" 1"))
                .count();
        }
        Ok(false)
    })?;

    let refused = servers
        .into_iter()
        .take(2 * clusters)
        .map(|it| it.join().expect("no server panics"))
        .sum::<Result<usize, Fault>>()?;
    let (mut rounds, sent) = (Rounds::default(), floods * BATCH_SAMPLES * EXPLOSION.count());
    targets.iter().for_each(|it| rounds += it.rounds_until(began_ms + (ROUNDS - 1) * INTERVAL_MS));
    let peaks = gateway
        .nodes
        .iter()
        .map(|it| Ok(proc::peak_kib(it.child.pid())? / 1024))
        .collect::<Result<Vec<_>, Fault>>()?;
    let _ = write!(
        text,
        "\n* {clusters} clusters: {rounds}; {refused} requests refused\n* the explosion: {sent} series, {exploded} samples stored\n\
         * by node: {led:?} groups led, at most {held:.0?} MiB of {hold_memory} held, at most {peaks:?} MiB resident\n"
    );
    println!("{text}");
    if let Some(out) = &options.out {
        fs::write(out, &text).during(out.display())?;
    }
    let is_bounded = held.iter().all(|it| *it <= HELD_FACTOR_MAX * hold_memory as f64);
    let is_well =
        rounds.is_whole() && refused == 0 && exploded >= sent && !led.contains(&0) && is_bounded;
    is_well.then_some(()).ok_or_else(|| Fault("a cluster is harmed, or a bound is broken".into()))
}

fn first_round(target: usize) -> i64 {
    if target + 1 == TARGETS { CHANGE } else { 0 }
}

/// Judges a stored body, in which each value is its series' number. Returns the explosion's samples.
fn record(body: &[u8], targets: &mut [Series]) -> Result<usize, Fault> {
    let (message, mut exploded) =
        (snap::raw::Decoder::new().decompress_vec(body).during("a body")?, 0);
    let walked = v1::walk(&message, &mut |series| {
        for Sample { value, timestamp_ms } in series.samples() {
            match (value as usize).checked_sub(1) {
                Some(number) => targets
                    .get_mut(number / TARGET_SERIES)
                    .into_iter()
                    .for_each(|it| it.add(number % TARGET_SERIES, timestamp_ms)),
                None => exploded += usize::from(value == 0.0),
            }
        }
    });
    walked.during("a body").map(|()| exploded)
}

impl Server {
    /// Returns the number of refused requests.
    fn run(mut self) -> Result<usize, Fault> {
        for round in 0..ROUNDS {
            let time_ms = self.start_ms + round * INTERVAL_MS;
            thread::sleep(Duration::from_millis((time_ms - clock_ms()?).max(0) as u64));
            for flood in (0..self.floods).filter(|_| EXPLOSION.contains(&round)) {
                let first = (round as usize * self.floods + flood) * BATCH_SAMPLES;
                self.deliver(
                    (first..first + BATCH_SAMPLES).map(|id| (1, TARGET_SERIES + id, 0)),
                    time_ms,
                )?;
            }
            let (first, missed) = (
                self.cluster * TARGETS * TARGET_SERIES + 1,
                usize::from((round, self.replica) == (CHANGE, 0)),
            );
            let targets = (missed..TARGETS).filter(|it| round >= first_round(*it));
            self.deliver(
                targets.flat_map(|it| {
                    (0..TARGET_SERIES)
                        .rev()
                        .map(move |id| (it, id, first + it * TARGET_SERIES + id))
                }),
                time_ms,
            )?;
        }
        Ok(self.refused)
    }

    /// Pushes series, each given by target, id and value, until they are taken or the run ends. Id 0 is `up`.
    fn deliver(
        &mut self,
        series: impl Iterator<Item = (usize, usize, usize)>,
        timestamp_ms: i64,
    ) -> Result<(), Fault> {
        let (mut message, replica, cluster) = (
            WriteRequestBuilder::new(),
            format!("prometheus-k8s-{}", self.replica),
            format!("cluster-{}", self.cluster),
        );
        for (target, id, value) in series {
            let (name, instance, path) = (
                if id == 0 { "up" } else { "open_requests" },
                format!("app-{target}:8080"),
                format!("/item/{id}"),
            );
            let labels = [
                ("__name__", name),
                ("__replica__", &replica),
                ("cluster", &cluster),
                ("instance", &instance),
                ("job", "app"),
                ("path", &path),
            ];
            message.push(
                &labels[..labels.len() - usize::from(id == 0)],
                &[Sample { value: value as f64, timestamp_ms }],
            );
        }
        let body = snap::raw::Encoder::new().compress_vec(&message.finish()).during("a body")?;
        while clock_ms()? < self.start_ms + ROUNDS * INTERVAL_MS {
            let mut client = self.client.take().map_or_else(|| Client::open(self.node), Ok)?;
            let answer = client.push_as("fleet", "/api/v1/push", &body).ok();
            self.client = answer.as_ref().filter(|it| !it.closes).map(|_| client);
            if answer.is_some_and(|it| it.status < 300) {
                break;
            }
            self.refused += 1;
            thread::sleep(Duration::from_secs(1));
        }
        Ok(())
    }
}
