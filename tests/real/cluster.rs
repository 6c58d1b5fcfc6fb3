//! Nodes of one cluster before one storage, two replicas that write to them, and the checks of the
//! storage that must hold whatever happens to the nodes.
//!
//! A sender without an answer sends again: where a node ends or is cut off, a sample may be stored
//! twice with the same value. Every other fault of the judge is a fault here too.

use std::fmt::Display;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use highlander::cluster::group_status::GroupKey;
use highlander::election::source::GroupName;

use crate::http;
use crate::pair::{HEAVY, LIGHT, SETTLED_SCRAPES};
use crate::program::{LOCAL, free_port, fresh_dir};
use crate::prometheus::{Batches, Prometheus, SCRAPE_SECONDS, Setup};
use crate::proxy::{Place, Proxy};
use crate::signals::Signals;
use crate::stage::{SERIES, note};
use crate::storage::{Kind, Storage};
use crate::tap::Tap;
use crate::target::{Target, now_ms};
use crate::verdict::{ADDED, Expected, Replicas, Verdict};
use crate::wait::{WAIT_MAX, arrived, await_that};

/// The longest time without a leader after its death, which is noticed within two seconds.
pub const LEADERLESS_MAX: Duration = Duration::from_secs(5);

const ELECTED: &str = "isLeader changed to ";

/// The address of a node, and its namespace.
#[derive(Clone, Debug)]
pub struct Site {
    pub ip: IpAddr,
    /// The command that runs the node in its namespace, see [`Place::by`].
    pub by: Vec<String>,
}

impl Site {
    /// Sites for `count` nodes on the loopback.
    pub fn local(count: usize) -> Vec<Site> {
        vec![Site { ip: LOCAL, by: Vec::new() }; count]
    }
}

/// A node, and the tap between it and the storage.
pub struct Node {
    pub proxy: Proxy,
    pub tap: Tap,
    peer: SocketAddr,
}

/// A replica, with the settings to start it again.
struct Source {
    setup: Setup,
    running: Option<Prometheus>,
}

/// A cluster with its storage, target and replicas.
pub struct Cluster {
    name: &'static str,
    dir: PathBuf,
    pub target: Target,
    pub storage: Storage,
    pub nodes: Vec<Node>,
    pub signals: Signals,
    /// The values of `prometheus_replica` for replicas that start from now on; empty for none.
    pub replica_labels: [&'static str; 2],
    sources: Vec<Source>,
    promoted_ms: i64,
}

impl Cluster {
    /// Starts a node at each site with these extra flags; the nodes reach the storage at
    /// `storage_ip`.
    pub fn start(
        name: &'static str,
        sites: &[Site],
        storage_ip: IpAddr,
        flags: &[&str],
    ) -> Cluster {
        Cluster::start_with_key(name, sites, storage_ip, flags, "")
    }

    /// Starts the cluster with this text in a file `cluster.key` in the nodes' working directory.
    pub fn start_with_key(
        name: &'static str,
        sites: &[Site],
        storage_ip: IpAddr,
        flags: &[&str],
        key: &str,
    ) -> Cluster {
        let dir = fresh_dir(name);
        fs::write(dir.join("cluster.key"), key).expect("a file for the key");
        let target = Target::start(SERIES);
        let storage = Storage::start(&dir, Kind::OldVictoria);
        let stored_at = SocketAddr::new(LOCAL, storage.port());
        let address = |site: &Site| SocketAddr::new(site.ip, free_port());
        let peers: Vec<SocketAddr> = sites.iter().map(address).collect();
        let connect: Vec<String> = peers.iter().map(SocketAddr::to_string).collect();
        let node = |(number, (site, peer)): (usize, (&Site, &SocketAddr))| {
            let tap = Tap::start(storage_ip, stored_at);
            let address = SocketAddr::new(site.ip, free_port());
            let args = [
                ["--listen", &address.to_string()],
                ["--remote", &format!("http://{}", tap.address())],
                ["--cluster-bind", &peer.to_string()],
                ["--cluster-connect", &connect.join(",")],
            ];
            let args = args.as_flattened().iter().chain(flags).map(|arg| (*arg).to_owned());
            let (name, args, by) = (format!("node-{number}"), args.collect(), site.by.clone());
            let proxy = Proxy::start_at(Place { dir: dir.clone(), name, address, by, args });
            Node { proxy, tap, peer: *peer }
        };
        let nodes: Vec<Node> = sites.iter().zip(&peers).enumerate().map(node).collect();
        let signals = Signals::watch(&dir, nodes.iter().map(|it| &it.proxy));
        Cluster {
            name,
            dir,
            target,
            storage,
            nodes,
            signals,
            replica_labels: [""; 2],
            sources: Vec::new(),
            promoted_ms: 0,
        }
    }

    /// The node that leads the replicas' group first, as long as all live.
    pub fn first(&self) -> usize {
        let group = GroupName { tenant: (*b"").into(), group: (*b"").into() };
        let score = |number: &usize| {
            let peer = self.nodes[*number].peer;
            (GroupKey::of(&group).score(peer), peer)
        };
        (0..self.nodes.len()).max_by_key(score).expect("a node")
    }

    /// Addresses at which the nodes accept requests.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.proxy.address()).collect()
    }

    pub fn dir(&self) -> &PathBuf {
        &self.dir
    }

    /// Starts two replicas, the heavier of which is promoted. Each has four shards and writes to
    /// all of its addresses. Both run for a while.
    pub fn start_sources(&mut self, writes: [&[SocketAddr]; 2]) {
        self.start_sources_every(SCRAPE_SECONDS, writes);
        await_that("the standby has sent", || self.source(LIGHT).has_sent());
        self.target.await_scrapes(LIGHT, SETTLED_SCRAPES);
    }

    /// Starts the replicas with this scrape interval, and returns when both have begun.
    pub fn start_sources_every(&mut self, scrape_seconds: u32, writes: [&[SocketAddr]; 2]) {
        // A node refuses requests until it knows the others.
        self.await_members();
        let setup = |replica, parameters, replica_label| Setup {
            shards: 4,
            replica_label,
            scrape_seconds,
            batches: Batches::EachScrape,
            ..Setup::new(replica, parameters)
        };
        let heavy =
            setup(HEAVY, "highlander_weight=50&highlander_source=heavy", self.replica_labels[0]);
        let mut light = setup(LIGHT, "highlander_source=light", self.replica_labels[1]);
        let running = Prometheus::start(&self.dir, &heavy, &self.target, writes[0]);
        self.await_promotions(1, WAIT_MAX);
        self.promoted_ms = now_ms();
        self.sources.push(Source { setup: heavy, running: Some(running) });
        let running =
            Prometheus::start_apart(&self.dir, &mut light, &[HEAVY], &self.target, writes[1]);
        self.sources.push(Source { setup: light, running: Some(running) });
    }

    fn scrape(&self, setup: &Setup) -> Duration {
        Duration::from_secs(setup.scrape_seconds.into())
    }

    pub fn source(&self, replica: u64) -> &Prometheus {
        let source = self.sources.iter().find(|source| source.setup.replica == replica);
        source.and_then(|source| source.running.as_ref()).expect("it runs")
    }

    /// Takes a replica out, to be killed.
    pub fn take_source(&mut self, replica: u64) -> Prometheus {
        let source = self.sources.iter_mut().find(|source| source.setup.replica == replica);
        let replica = source.and_then(|source| source.running.take()).expect("it runs");
        replica.assert_nothing_failed();
        replica
    }

    /// Starts a replica again that was taken out, with its old data.
    pub fn start_source_again(&mut self, replica: u64, writes: &[SocketAddr]) {
        let source = self.sources.iter_mut().find(|source| source.setup.replica == replica);
        let source = source.expect("it has run before");
        source.running = Some(Prometheus::start(&self.dir, &source.setup, &self.target, writes));
    }

    /// Waits until there have been so many promotions.
    pub fn await_promotions(&self, count: usize, wait_max: Duration) {
        let deadline = Instant::now() + wait_max;
        while self.promotions() < count {
            assert!(Instant::now() < deadline, "{} of {count} promotions", self.promotions());
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// The number of samples that the replicas sent again, together.
    pub fn samples_retried(&self) -> f64 {
        let running = self.sources.iter().filter_map(|source| source.running.as_ref());
        running.map(Prometheus::samples_retried).sum()
    }

    /// Waits until every node has heard of every other one.
    pub fn await_members(&self) {
        let knows = |node: &Node, other: &Node| {
            node.peer == other.peer
                || self.life(node).contains(&format!("node up : '{}'", other.peer))
        };
        await_that("the nodes hear of each other", || {
            self.nodes.iter().all(|node| self.nodes.iter().all(|other| knows(node, other)))
        });
    }

    /// Waits until each node counts all as members and is ready, and the storage is up to date.
    #[track_caller]
    pub fn await_recovery(&self) {
        let members = format!("\nhighlander_cluster_members {}\n", self.nodes.len());
        for admin in self.nodes.iter().map(|it| it.proxy.admin()) {
            await_that("the node is ready, and knows the others", || {
                http::get_at(admin, "/-/ready").is_ok()
                    && http::get_at(admin, "/metrics").is_ok_and(|it| it.contains(&members))
            });
        }
        self.storage.await_run_of(HEAVY);
    }

    /// The node's own status says that it leads.
    pub fn leads(&self, number: usize) -> bool {
        let life = self.life(&self.nodes[number]);
        life.lines()
            .rev()
            .find_map(|line| line.split_once(ELECTED))
            .is_some_and(|it| it.1 == "true")
    }

    /// Waits until one of these nodes leads, and returns it with the time that took.
    pub fn await_leader(&self, among: &[usize], wait_max: Duration) -> (usize, Duration) {
        let begun = Instant::now();
        loop {
            if let Some(leader) = among.iter().find(|number| self.leads(**number)) {
                return (*leader, begun.elapsed());
            }
            assert!(begun.elapsed() < wait_max, "none of {among:?} leads in {wait_max:?}");
            thread::sleep(Duration::from_millis(20));
        }
    }

    /// The leader among all nodes.
    pub fn leader(&self) -> usize {
        let all: Vec<usize> = (0..self.nodes.len()).collect();
        self.await_leader(&all, LEADERLESS_MAX).0
    }

    pub fn others(&self, number: usize) -> Vec<usize> {
        (0..self.nodes.len()).filter(|other| *other != number).collect()
    }

    /// The number of times that a node took the lead.
    pub fn leads_taken(&self) -> usize {
        let taken = |node: &Node| node.proxy.log().matches("isLeader changed to true").count();
        self.nodes.iter().map(taken).sum()
    }

    /// The number of promotions, on all nodes.
    pub fn promotions(&self) -> usize {
        let taken = |node: &Node| node.proxy.log().matches("new source : '").count();
        self.nodes.iter().map(taken).sum()
    }

    /// The log of a node since its last start.
    fn life(&self, node: &Node) -> String {
        let log = node.proxy.log();
        log.rsplit("binding address: ").next().unwrap_or_default().to_owned()
    }

    /// Waits until the samples scraped by now are stored. Then nothing is missing and nothing
    /// overlaps, repeated samples are identical, no replica reports a failure, and the lead was
    /// taken this often.
    ///
    /// No series changes its replica more often than the promoted source changed: a source that is
    /// promoted for a moment only may deliver nothing.
    pub fn assert_whole(&self, leads: usize) {
        let to_ms = now_ms();
        thread::sleep(Batches::EachScrape.arrival_max());
        // A promotion in that time counts too.
        let expected = Expected {
            series: SERIES + ADDED.len(),
            replicas: Replicas::Changing(self.promotions() - 1),
            scrapes: self.target.scrapes(),
            scrape_ms: self.scrape(&self.sources[0].setup).as_millis() as i64,
            from_ms: self.promoted_ms,
            to_ms,
        };
        let look = || {
            let (stored, resent) = self.storage.samples().once();
            let verdict = Verdict::of(&stored, &expected);
            (stored, resent, verdict)
        };
        let (stored, resent, verdict) =
            arrived(Duration::ZERO, look, |(.., verdict)| verdict.missing() > 0);
        let (retried, promotions, leads_taken) =
            (self.samples_retried(), self.promotions(), self.leads_taken());
        self.note(&format_args!(
            "{verdict}; stored twice {resent}, sent again {retried}, promotions {promotions}, \
             leads taken {leads_taken}"
        ));
        verdict.assert_whole();
        assert_eq!(self.leads_taken(), leads, "how often the lead was taken");
        for source in &self.sources {
            let Some(replica) = &source.running else { continue };
            replica.assert_nothing_failed();
            // A replica may send a scrape before its own queries show it.
            await_that("the replica has all that is stored as its own", || {
                stored.foreign_to(source.setup.replica, &replica.samples()) == 0
            });
        }
        for node in &self.nodes {
            node.proxy.assert_handed_over(0);
        }
        if self.sources.iter().any(|it| it.running.is_none()) {
            self.signals.explain(&["lost_standby", "HighlanderNoStandby"]);
        }
        self.signals.assert_quiet();
    }

    /// Prints a note about this test.
    pub fn note(&self, what: &dyn Display) {
        note(self.name, what);
    }
}
