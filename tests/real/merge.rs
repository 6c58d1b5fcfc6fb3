//! The storage has every round that either replica had, once, while the replicas miss different things.
//!
//! The pair is set up as by the prometheus-operator: one URL, a replica label, default batches. The
//! storage is a Prometheus, which refuses samples out of order. Recorders before and behind the proxy
//! give the judge its truth.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use crate::balancer::Balancer;
use crate::http;
use crate::program::{LOCAL, free_port, fresh_dir};
use crate::prometheus::{Prometheus, SCRAPE_SECONDS};
use crate::proxy::{Place, Proxy};
use crate::recorder::{Gate, REPLICA_LABEL, Recorded, Recorder};
use crate::scene_verdict::{SceneVerdict, World};
use crate::scenes::{Exporter, Job, SCENES_STEPS, Scene};
use crate::signals::Signals;
use crate::stage::note;
use crate::target::now_ms;
use crate::wait::{arrived, await_that};

/// Each replica pushes so many scrapes before the scenes, for the proxy to learn the intervals.
const WARM_SCRAPES: usize = 8;
/// A standby's sample waits until the promoted replica's pushes are some 6 s and three intervals newer.
const SETTLED: Duration = Duration::from_secs(20);
/// The storage's answer reaches the replica within this time, on a busy machine too.
const PASSED_ON_WITHIN_MS: i64 = 5_000;

const fn job(name: &'static str, scene: Scene, scrape_steps: i64, targets: usize) -> Job {
    Job { name, scene, scrape_seconds: scrape_steps * SCRAPE_SECONDS as i64, targets }
}

const CALM: [Job; 3] = [
    job("calm", Scene::FastPath, 1, 6),
    job("calm-slow", Scene::FastPath, 5, 6),
    job("down", Scene::DownForBoth, 2, 2),
];

const FAILING: [Job; 3] = [
    job("flaky", Scene::Flaky, 1, 4),
    job("flaky-slow", Scene::Flaky, 2, 4),
    job("thirds", Scene::Thirds, 2, 6),
];

const CHANGING: [Job; 6] = [
    job("unreachable", Scene::Unreachable, 1, 2),
    job("churn", Scene::Churn, 1, 8),
    job("new-at-0", Scene::NewJob(0), 1, 2),
    job("new-at-1", Scene::NewJob(1), 1, 2),
    job("relabelled-at-0", Scene::Relabelled(0), 2, 2),
    job("relabelled-at-1", Scene::Relabelled(1), 2, 2),
];

struct Run {
    name: &'static str,
    dir: PathBuf,
    jobs: Vec<Job>,
    exporter: Exporter,
    /// Each running replica with its current configuration.
    replicas: [Option<(Prometheus, String)>; 2],
    absences: Vec<(usize, i64)>,
    before_proxy: Recorder,
    _balancer: Option<Balancer>,
    /// Each node with its admin port.
    nodes: Vec<(Proxy, u16)>,
    signals: Signals,
    before_storage: Recorder,
    storage: Prometheus,
}

impl Run {
    /// Starts everything, and begins the scenes. Replica 0 is promoted.
    fn start(name: &'static str, jobs: Vec<Job>, node_count: usize, flags: &[&str]) -> Run {
        let (dir, local) = (fresh_dir(name), || SocketAddr::new(LOCAL, free_port()));
        let stored_at = local();
        let storage = Prometheus::start_storage(&dir, stored_at.port());
        let before_storage = Recorder::start(stored_at);
        let peers: Vec<String> = (0..node_count).map(|_| local().to_string()).collect();
        let node = |(number, peer): (usize, &String)| {
            let (address, admin, remote) = (local(), local(), before_storage.address());
            let mut line = format!("--listen {address} --admin {admin} --remote http://{remote}");
            if node_count > 1 {
                line += &format!(" --cluster-bind {peer} --cluster-connect {}", peers.join(","));
                // The balancer closes idle connections, and a batch waits as long as the default expiry.
                line += " --health-expiry 10s";
            }
            let args = line.split(' ').chain(flags.iter().copied()).map(str::to_owned).collect();
            let (dir, name) = (dir.clone(), format!("node-{number}"));
            (Proxy::start_at(Place { dir, name, address, by: Vec::new(), args }), admin.port())
        };
        let nodes: Vec<(Proxy, u16)> = peers.iter().enumerate().map(node).collect();
        let addresses: Vec<SocketAddr> = nodes.iter().map(|(node, _)| node.address()).collect();
        let balancer = (node_count > 1).then(|| Balancer::start(&dir, &addresses));
        let signals = Signals::watch(&dir, nodes.iter().map(|(node, _)| node));
        let mut run = Run {
            name,
            dir,
            exporter: Exporter::start(&jobs),
            jobs,
            replicas: [None, None],
            absences: Vec::new(),
            before_proxy: Recorder::start(
                balancer.as_ref().map_or(addresses[0], Balancer::address),
            ),
            _balancer: balancer,
            nodes,
            signals,
            before_storage,
            storage,
        };
        run.before_proxy.set_gate(Gate::ClosedTo(1));
        (0..2).for_each(|replica| run.start_replica(replica));
        run.await_scrapes(0, 1);
        run.before_proxy.set_gate(Gate::Open);
        run.await_scrapes(1, WARM_SCRAPES);
        run.exporter.begin();
        run
    }

    fn config(&self, replica: usize) -> String {
        let (exporter, step) = (self.exporter.address(), self.exporter.step());
        let jobs: String = self.jobs.iter().map(|it| it.config(exporter, replica, step)).collect();
        format!(
            "global:\n  external_labels: {{prometheus: k8s, {REPLICA_LABEL}: k8s-{replica}}}\n\
             remote_write:\n- url: http://{}/api/v1/write\n  queue_config: {{min_shards: 2}}\n\
             scrape_configs:\n{jobs}",
            self.before_proxy.address()
        )
    }

    fn start_replica(&mut self, replica: usize) {
        let config = self.config(replica);
        let running = Prometheus::start_with(&self.dir, &format!("replica-{replica}"), &config);
        self.replicas[replica] = Some((running, config));
    }

    /// Waits until so many samples of one series are acknowledged to a replica.
    fn await_scrapes(&self, replica: usize, count: usize) {
        let is_its = |it: &&Recorded| it.replica == Some(replica) && it.is_acknowledged();
        await_that("the replica pushes", || {
            self.before_proxy
                .record()
                .values()
                .any(|all| all.iter().filter(is_its).count() >= count)
        });
    }

    /// Ends a replica by `end`, and starts it again with its old data.
    fn restart(&mut self, replica: usize, end: fn(Prometheus)) {
        end(self.replicas[replica].take().expect("it runs").0);
        self.absences.push((replica, now_ms()));
        self.start_replica(replica);
    }

    /// Hands each replica the configuration of the moment, until this step of the scenes.
    fn play_until(&mut self, step: i64) {
        while self.exporter.step() < step {
            for replica in 0..2 {
                let due = self.config(replica);
                let (running, config) = self.replicas[replica].as_mut().expect("it runs");
                if *config != due {
                    running.reload(&due);
                    *config = due;
                }
            }
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// Plays the scenes to their end, and asserts that the storage has all of them.
    fn finish(&mut self) -> SceneVerdict {
        self.play_until(SCENES_STEPS);
        let period = self.exporter.begin()..now_ms();
        let look = || {
            SceneVerdict::of(&World {
                jobs: &self.jobs,
                delivered: self.before_storage.record(),
                pushed: self.before_proxy.record(),
                absences: &self.absences,
                period: period.clone(),
            })
        };
        let verdict = arrived(SETTLED, look, |verdict| !verdict.faults.is_empty());
        note(self.name, &verdict);
        verdict.assert_whole();
        assert_eq!(verdict.stored.len(), self.jobs.len(), "jobs in {verdict}");
        assert_eq!(self.storage.metric("prometheus_tsdb_out_of_order_samples_total"), 0.0);
        if self.jobs.iter().any(|it| matches!(it.scene, Scene::Flaky | Scene::Unreachable)) {
            self.signals.explain(&["lacking_targets"]);
        }
        if !self.absences.is_empty() {
            self.signals.explain(&["late"]);
        }
        self.signals.assert_quiet();
        verdict
    }

    fn assert_nothing_refused(&self) {
        for cause in ["rejected", "denied", "refused"] {
            let part = format!("cause=\"{cause}\"");
            assert_eq!(
                self.metric("highlander_source_samples_missed_total", &part),
                0.0,
                "{cause}"
            );
        }
    }

    /// Sums the lines of a metric that contain `part`, over all nodes.
    fn metric(&self, name: &str, part: &str) -> f64 {
        let page = |(_, port): &(Proxy, u16)| http::get(*port, "/metrics").expect("its metrics");
        let pages: String = self.nodes.iter().map(page).collect();
        let lines = pages.lines().filter(|line| line.starts_with(name) && line.contains(part));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
    }
}

fn miss_different_things(name: &'static str, nodes: usize) {
    // Without these targets each replica lacks about a fifth of the other's series, and so chance
    // decides whether `--min-coverage` brings a failover in the middle of the relabellings.
    let common = [job("common", Scene::FastPath, 1, 16)];
    let mut run = Run::start(name, [&CALM[..], &common, &FAILING, &CHANGING].concat(), nodes, &[]);
    let verdict = run.finish();
    assert_eq!(verdict.stored["common"][1], 0, "the promoted replica has changed");
    for job in ["flaky", "thirds", "unreachable"] {
        assert!(
            verdict.stored[job].iter().all(|count| *count > 0),
            "{job} needed one replica only"
        );
    }
    assert!(run.metric("highlander_source_samples_filled_total", "") > 0.0);
    run.assert_nothing_refused();
}

/// A 429 beside failing scrapes is left to the simulations: what it costs depends on the millisecond.
fn throttle(name: &'static str, nodes: usize) {
    let mut run = Run::start(name, CALM[..2].to_vec(), nodes, &[]);
    run.play_until(2);
    run.before_storage.set_gate(Gate::Throttled);
    run.play_until(8);
    run.before_storage.set_gate(Gate::Open);
    run.signals.explain(&["throttled"]);
    let verdict = run.finish();
    let [given, passed_on] = [&run.before_storage, &run.before_proxy].map(|recorder| {
        let throttled = recorder.record().into_values().flatten().filter(|it| it.status == 429);
        BTreeSet::from_iter(throttled.map(|it| it.answered_ms))
    });
    assert!(!given.is_empty(), "the storage has throttled nothing");
    for time in passed_on {
        let cause = given.range(time - PASSED_ON_WITHIN_MS..=time).next();
        assert!(cause.is_some(), "the 429 at {time} is none of the storage's: {given:?}");
    }
    let is_said = |it: &serde_json::Value| it["losses"].to_string().contains("throttled");
    // The proxy's own retries may have saved all that the replica has dropped.
    let is_said = run.signals.statuses().iter().any(is_said);
    assert!(is_said || !verdict.has_throttled_losses(), "the dropped requests are a loss");
    run.assert_nothing_refused();
}

fn restart_in_turn_and_kill(name: &'static str, nodes: usize) {
    let mut run = Run::start(name, [CALM, FAILING].concat(), nodes, &[]);
    run.restart(0, Prometheus::stop);
    run.play_until(13);
    run.restart(1, Prometheus::stop);
    run.play_until(27);
    run.restart(0, Prometheus::kill);
    run.finish();
}

#[test]
fn replicas_that_miss_different_things_are_stored_whole_and_once() {
    miss_different_things("merge-scenes", 1);
}

#[test]
fn replicas_that_miss_different_things_are_stored_whole_and_once_by_two_nodes() {
    miss_different_things("merge-scenes-cluster", 2);
}

#[test]
fn a_429_reaches_the_replica_and_costs_only_what_that_drops() {
    throttle("merge-throttled", 1);
}

#[test]
fn a_429_is_relayed_to_the_replica_and_costs_only_what_that_drops() {
    throttle("merge-throttled-cluster", 2);
}

#[test]
fn a_rolling_restart_and_a_kill_among_failing_scrapes_cost_no_round() {
    restart_in_turn_and_kill("merge-restarts", 1);
}

#[test]
fn a_rolling_restart_and_a_kill_among_failing_scrapes_cost_no_round_on_two_nodes() {
    restart_in_turn_and_kill("merge-restarts-cluster", 2);
}

#[test]
fn the_backlog_of_a_standby_that_was_away_for_longer_than_the_window_is_not_stored_again() {
    let mut run = Run::start("merge-backlog", CALM.to_vec(), 1, &["--hold-window", "20s"]);
    run.before_proxy.set_gate(Gate::ClosedTo(1));
    run.absences.push((1, run.exporter.begin()));
    run.play_until(32);
    run.before_proxy.set_gate(Gate::Open);
    run.finish();
    let mut pushed = run.before_proxy.record().into_values().flatten();
    let is_old = |it: Recorded| it.answered_ms - it.time > 50_000;
    assert!(pushed.any(is_old), "the standby has sent no backlog");
}
