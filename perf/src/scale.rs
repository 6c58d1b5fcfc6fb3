//! A cluster that grows from two nodes to five and shrinks to three, under the load of many pairs.
//!
//! The nodes have the chart's flags, and the pairs the operator's replica label. Connections stay
//! where they are when nodes join, so the first two nodes go on relaying everything.

use std::fmt::Write as _;
use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use argh::FromArgs;

use crate::fault::{During, Fault};
use crate::fleet::{Fleet, Replica, Shape, TARGET_SERIES};
use crate::outage::sender::{Sender, Service, Wal, clock_ms};
use crate::outage::storage::{Rounds, Storage, Tenant};
use crate::outage::{Proxy, gauge, poll_until, take};
use crate::programs;
use crate::replica::{Answers, INTERVAL_MS};
use crate::runner::bench::{Folder, wait_until_ready};
use crate::runner::http::Client;
use crate::runner::{machine, proc};

/// The number of nodes in each phase, and the seconds before it is measured. New nodes get groups
/// after a minute, and the old ones free their tables a `--hold-window` later.
const PHASES: [(usize, i64); 3] = [(2, 75), (5, 300), (3, 45)];
const MEASURED_MS: i64 = 3 * INTERVAL_MS;
/// Kubernetes' default time from SIGTERM to SIGKILL.
const STOP_GRACE: Duration = Duration::from_secs(30);

/// Measure a cluster that grows from two nodes to five, and shrinks to three, under load.
#[derive(FromArgs)]
#[argh(subcommand, name = "scale")]
pub struct Options {
    /// pairs, each a tenant of its own (default 40)
    #[argh(option, default = "40")]
    pairs: usize,
    /// series of each pair, each sent once in 15 s (default 30000)
    #[argh(option, default = "30_000")]
    series: usize,
    /// the proxy's binary (default ../target/release/highlander, seen from this package)
    #[argh(option)]
    highlander: Option<PathBuf>,
    /// file for the results, which also go to stdout
    #[argh(option)]
    out: Option<PathBuf>,
}

pub struct Cluster {
    pub nodes: Vec<Proxy>,
    service: Service,
    /// The gossip address of each node that may run.
    peers: Vec<String>,
    binary: PathBuf,
    storage: SocketAddr,
    flags: String,
    folder: Folder,
}

pub fn run(options: &Options) -> Result<(), Fault> {
    if options.pairs.min(options.series) == 0 {
        return Err(Fault("--pairs 1 and --series 1 are the least".into()));
    }
    let binary = programs::binary(options.highlander.as_deref())?;
    let mut text =
        machine::describe("Scaling out and in", &[("proxy", binary.display().to_string())])?;
    let series = vec![options.series.next_multiple_of(TARGET_SERIES); options.pairs];
    let fleet = Fleet::new(&[Shape::Application], series[0]);
    let wals = [0, 1]
        .map(|number| Arc::new(Wal::of(&fleet, Replica { number, shards: 2, is_labelled: true })));
    let storage = Storage::start(&fleet, &series, f64::INFINITY)?;
    let mut cluster =
        Cluster::new(binary, storage.address, "--replica-labels prometheus_replica".into())?;
    cluster.scale_to(PHASES[0].0)?;

    let (start_ms, answers, mut senders) = (clock_ms()?, Answers::shared(), Vec::new());
    // The pairs begin one after the other, and the last one's first round ends an interval later.
    storage.reset(&series, start_ms + INTERVAL_MS);
    for tenant in (0..options.pairs).map(Tenant) {
        let from_ms = start_ms + INTERVAL_MS * tenant.0 as i64 / options.pairs as i64;
        let start =
            |wal| Sender::start((&cluster.service, tenant), wal, from_ms..from_ms, &answers);
        senders.extend(wals.iter().map(start));
    }
    let _ = write!(
        text,
        "\n{} pairs of {} series. Lists are by node, and rounds count from the start.\n\n\
         | nodes | groups led | CPU, % of a core | RSS, MiB | ledgers and label cache, MiB | longest wait of a sender | rounds |\n|---|---|---|---|---|---|---|\n",
        options.pairs, series[0]
    );
    let mut rounds = Rounds::default();
    for (nodes, settling_s) in PHASES {
        cluster.scale_to(nodes)?;
        cluster.run_for(settling_s * 1000)?;
        let (costs, due_ms) = (cluster.measure()?, clock_ms()? - 2 * INTERVAL_MS);
        rounds = Rounds::default();
        for tenant in (0..options.pairs).map(Tenant) {
            rounds += storage.rounds(tenant, due_ms)?;
        }
        let wait_s = take(&answers).longest_wait.as_secs_f64();
        let row = format!("| {nodes} | {costs} | {wait_s:.1} s | {rounds} |\n");
        eprint!("scale: {row}");
        text += &row;
    }
    println!("{text}");
    if let Some(out) = &options.out {
        fs::write(out, &text).during(out.display())?;
    }
    rounds.is_whole().then_some(()).ok_or_else(|| Fault("rounds are missing or doubled".into()))
}

impl Cluster {
    pub fn new(binary: PathBuf, storage: SocketAddr, flags: String) -> Result<Cluster, Fault> {
        let sockets = (0..PHASES[1].0).map(|_| UdpSocket::bind("127.0.0.1:0"));
        let sockets = sockets.collect::<Result<Vec<_>, _>>()?;
        let peers = sockets.iter().map(|it| Ok(it.local_addr()?.to_string()));
        let peers = peers.collect::<Result<_, Fault>>()?;
        Ok(Cluster {
            nodes: Vec::new(),
            service: Service::of(&[]),
            peers,
            binary,
            storage,
            flags,
            folder: Folder::create()?,
        })
    }

    /// Starts or stops the last nodes one by one, as a StatefulSet does.
    pub fn scale_to(&mut self, count: usize) -> Result<(), Fault> {
        while self.nodes.len() != count {
            let leaving = if self.nodes.len() > count { self.nodes.pop() } else { None };
            if leaving.is_none() {
                self.nodes.push(self.start_node(self.nodes.len())?);
            }
            self.service.set(self.nodes.iter().map(|it| it.address).collect());
            leaving.map_or(Ok(()), |mut it| it.child.end(STOP_GRACE))?;
        }
        Ok(())
    }

    fn start_node(&self, number: usize) -> Result<Proxy, Fault> {
        let (own, peers) = (&self.peers[number], self.peers[..=number].join(","));
        let flags = format!("{} -b {own} -c {peers} --hold-dir hold-{number}", self.flags);
        let mut node = Proxy::start(self.binary.clone(), &flags, self.storage, &self.folder)?;
        wait_until_ready(&mut node.child, || {
            match Client::open(node.admin)?.answer_to_get("/-/ready")?.status {
                200 => Ok(()),
                status => Err(Fault(format!("/-/ready answers {status}"))),
            }
        })?;
        Ok(node)
    }

    fn run_for(&mut self, span_ms: i64) -> Result<(), Fault> {
        let check = || self.nodes.iter_mut().try_for_each(|it| it.child.check()).map(|()| false);
        poll_until(clock_ms()? + span_ms, check).map(drop)
    }

    /// Returns the cells with the nodes' groups, CPU and memory.
    fn measure(&mut self) -> Result<String, Fault> {
        let before = self.nodes.iter().map(|it| proc::cpu_s(it.child.pid()));
        let before = before.collect::<Result<Vec<_>, _>>()?;
        self.run_for(MEASURED_MS)?;
        let [mut groups, mut cpu, mut memory, mut used]: [Vec<String>; 4] = Default::default();
        for (node, before_s) in self.nodes.iter().zip(before) {
            let (pid, page) = (node.child.pid(), Client::open(node.admin)?.get("/metrics")?);
            let leads =
                |line: &&str| line.starts_with("highlander_leader{") && line.ends_with(" 1");
            groups.push(page.lines().filter(leads).count().to_string());
            cpu.push(format!("{:.1}", (proc::cpu_s(pid)? - before_s) * 1e5 / MEASURED_MS as f64));
            memory.push((proc::rss_kib(pid)? / 1024).to_string());
            let bytes = gauge(&page, "highlander_hold_bytes ")
                + gauge(&page, "highlander_label_cache_bytes ");
            used.push(format!("{:.0}", bytes / f64::from(1 << 20)));
        }
        Ok([groups, cpu, memory, used].map(|it| it.join(", ")).join(" | "))
    }
}
