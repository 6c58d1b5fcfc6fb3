//! The storage has every round that either replica had, once, while the replicas miss different things.
//!
//! The pair is set up as by the prometheus-operator: one URL, a replica label, default batches. The
//! storage is a Prometheus, which refuses samples out of order. Recorders before and behind the proxy
//! give the judge its truth.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use crate::balancer::Balancer;
use crate::http;
use crate::pair::FIRST_PUSH_MAX;
use crate::program::{LOCAL, free_port, fresh_dir};
use crate::prometheus::Prometheus;
use crate::proxy::{Place, Proxy};
use crate::recorder::{Gate, REPLICA_LABEL, Recorded, Recorder};
use crate::scene_verdict::{SceneVerdict, World};
use crate::scenes::{Exporter, Job, SCENES_SECONDS, Scene};
use crate::signals::Signals;
use crate::stage::{arrived, note};
use crate::target::now_ms;

/// After their first pushes the replicas run so long, for the proxy to learn the intervals.
const WARM: Duration = Duration::from_secs(6);
/// A standby's sample waits until the promoted replica's pushes are some 6 s and three intervals newer.
const SETTLED: Duration = Duration::from_secs(15);
/// The storage's answer reaches the replica within this time, on a busy machine too.
const PASSED_ON_WITHIN_MS: i64 = 5_000;

const fn job(name: &'static str, scene: Scene, scrape_seconds: i64, targets: usize) -> Job {
    Job { name, scene, scrape_seconds, targets }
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
    /// Replica and time of each waking.
    wakings: Vec<(usize, i64)>,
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
            let mut line = format!(
                "--listen {address} --admin {admin} --remote http://{remote} \
                 --replica-labels {REPLICA_LABEL}"
            );
            if node_count > 1 {
                line += &format!(" --cluster-bind {peer} --cluster-connect {}", peers.join(","));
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
            wakings: Vec::new(),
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
        run.await_push(0);
        run.before_proxy.set_gate(Gate::Open);
        run.await_push(1);
        thread::sleep(WARM);
        run.exporter.begin();
        run
    }

    fn config(&self, replica: usize) -> String {
        let (exporter, second) = (self.exporter.address(), self.exporter.second());
        let jobs: String =
            self.jobs.iter().map(|it| it.config(exporter, replica, second)).collect();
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

    fn await_push(&self, replica: usize) {
        let deadline = Instant::now() + 2 * FIRST_PUSH_MAX;
        let has_pushed = || {
            let mut all = self.before_proxy.record().into_values().flatten();
            all.any(|it| it.replica == Some(replica) && it.is_acknowledged())
        };
        while !has_pushed() {
            assert!(Instant::now() < deadline, "replica {replica} has pushed nothing");
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// Ends a replica by `end`, and starts it again with its old data.
    fn restart(&mut self, replica: usize, end: fn(Prometheus)) {
        end(self.replicas[replica].take().expect("it runs").0);
        self.absences.push((replica, now_ms()));
        self.start_replica(replica);
    }

    /// Lets a replica stand still for a time that is no multiple of an interval.
    fn freeze(&mut self, replica: usize) {
        let (running, _) = self.replicas[replica].as_ref().expect("it runs");
        running.freeze();
        thread::sleep(Duration::from_millis(5_300));
        running.thaw();
        self.wakings.push((replica, now_ms()));
    }

    /// Hands each replica the configuration of the moment, until this second of the scenes.
    fn play_until(&mut self, second: i64) {
        while self.exporter.second() < second {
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
        self.play_until(SCENES_SECONDS);
        let period = self.exporter.begin()..now_ms();
        let look = || {
            SceneVerdict::of(&World {
                jobs: &self.jobs,
                delivered: self.before_storage.record(),
                pushed: self.before_proxy.record(),
                absences: &self.absences,
                wakings: &self.wakings,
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

    /// Sums the lines of a metric that contain `part`, over all nodes.
    fn metric(&self, name: &str, part: &str) -> f64 {
        let page = |(_, port): &(Proxy, u16)| http::get(*port, "/metrics").expect("its metrics");
        let pages: String = self.nodes.iter().map(page).collect();
        let lines = pages.lines().filter(|line| line.starts_with(name) && line.contains(part));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
    }
}

fn miss_different_things(name: &'static str, nodes: usize) {
    let mut run = Run::start(name, [&CALM[..], &FAILING, &CHANGING].concat(), nodes, &[]);
    run.play_until(12);
    run.before_storage.set_gate(Gate::Throttled);
    run.play_until(22);
    run.before_storage.set_gate(Gate::Open);
    run.signals.explain(&["throttled"]);
    let verdict = run.finish();
    for job in ["flaky", "thirds", "unreachable"] {
        assert!(
            verdict.stored[job].iter().all(|count| *count > 0),
            "{job} needed one replica only"
        );
    }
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
    assert!(run.metric("highlander_source_samples_filled_total", "") > 0.0);
    for cause in ["rejected", "denied", "refused"] {
        let part = format!("cause=\"{cause}\"");
        assert_eq!(run.metric("highlander_source_samples_missed_total", &part), 0.0, "{cause}");
    }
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

fn stand_still_in_turn(name: &'static str, nodes: usize) {
    let mut run = Run::start(name, [CALM, FAILING].concat(), nodes, &[]);
    for (replica, until) in [(0, 13), (1, 24), (0, 30)] {
        run.play_until(run.exporter.second() + 2);
        run.freeze(replica);
        run.play_until(until);
    }
    assert!(run.finish().stored["calm"][1] > 0, "the standby has filled in");
}

#[test]
fn replicas_that_stand_still_among_failing_scrapes_cost_no_round_and_double_none() {
    stand_still_in_turn("merge-still", 1);
}

#[test]
fn replicas_that_stand_still_among_failing_scrapes_cost_no_round_and_double_none_on_two_nodes() {
    stand_still_in_turn("merge-still-cluster", 2);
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
fn a_rolling_restart_and_a_kill_among_failing_scrapes_cost_no_round() {
    restart_in_turn_and_kill("merge-restarts", 1);
}

#[test]
fn a_rolling_restart_and_a_kill_among_failing_scrapes_cost_no_round_on_two_nodes() {
    restart_in_turn_and_kill("merge-restarts-cluster", 2);
}

#[test]
fn the_backlog_of_a_standby_that_was_away_for_longer_than_the_window_is_not_stored_again() {
    let mut run = Run::start("merge-backlog", CALM.to_vec(), 1, &["--hold-window", "10s"]);
    run.before_proxy.set_gate(Gate::ClosedTo(1));
    run.absences.push((1, run.exporter.begin()));
    run.play_until(32);
    run.before_proxy.set_gate(Gate::Open);
    run.finish();
    let mut pushed = run.before_proxy.record().into_values().flatten();
    let is_old = |it: Recorded| it.answered_ms - it.time > 25_000;
    assert!(pushed.any(is_old), "the standby has sent no backlog");
}
