//! Two replicas of a group before one storage, their failures, and the checks of the storage that
//! must hold after each.

use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use crate::prometheus::{Batches, Edition, Prometheus, Setup};
use crate::stage::{SERIES, Stage};
use crate::storage::Storage;
use crate::target::now_ms;
use crate::verdict::{ADDED, Expected, Replicas, Verdict};
use crate::wait::{WAIT_MAX, arrived, await_that};

/// Defaults of the proxy's `--health-expiry` and `--health-tick`.
pub const EXPIRY: Duration = Duration::from_secs(5);
const TICK: Duration = Duration::from_secs(1);
/// A busy machine may exceed a deadline by this.
const SLACK: Duration = Duration::from_secs(5);
/// The longest time from a heavier replica's start to its promotion. It scrapes after five seconds,
/// waits for a batch, and is then watched for a scrape and some six seconds.
const TAKE_OVER_MAX: Duration = Duration::from_secs(30);
/// A replica scrapes so often before anything happens to its pair: the proxy knows its pauses then.
pub const SETTLED_SCRAPES: usize = 8;

/// About the time in which a proxy and the promoted replica are killed, and both are back.
pub const ROUND_OF_KILLS: Duration = Duration::from_secs(40);

/// Another process waits so long for a replica whose pauses are not known yet.
pub const SHORT_PATIENCE: [&str; 2] = ["--health-expiry-max", "12s"];

/// Numbers of the replicas.
pub const HEAVY: u64 = 1;
pub const LIGHT: u64 = 2;

/// Log texts of the election: a source is promoted in an empty group, or over one with less weight.
pub const BIGGER: &str = "(bigger Highlander Weight) (0 -> 50)";
/// A source without a weight is promoted in an empty group.
pub const VACANT: &str = "(no current promoted source) (0)";
/// The promoted source is silent for too long.
pub const LOST: &str = "lost source : '";

pub struct Pair {
    pub stage: Stage,
    setups: [Setup; 2],
    running: [Option<Prometheus>; 2],
    promoted_ms: i64,
}

impl Pair {
    /// Settings of a pair in which both send at every scrape, and one is heavier.
    pub fn setups(editions: [Edition; 2]) -> [Setup; 2] {
        let setup = |replica, parameters, edition| Setup {
            edition,
            shards: 4,
            batches: Batches::EachScrape,
            ..Setup::new(replica, parameters)
        };
        [
            setup(HEAVY, "highlander_weight=50", editions[0]),
            setup(LIGHT, "highlander_weight=0", editions[1]),
        ]
    }

    /// Starts two replicas, the first of which is promoted, and lets them run for a while.
    pub fn start(stage: Stage, setups: [Setup; 2]) -> Pair {
        let [heavy, mut light] = setups;
        let first = stage.replica(&heavy);
        let (_, promoted_ms) = stage.proxy.await_election(1, WAIT_MAX);
        let second = stage.replica_apart(&mut light, &[HEAVY]);
        await_that("the standby has sent", || second.has_sent());
        stage.target.await_scrapes(LIGHT, SETTLED_SCRAPES);
        let running = [Some(first), Some(second)];
        Pair { stage, setups: [heavy, light], running, promoted_ms }
    }

    pub fn replica(&self, number: u64) -> &Prometheus {
        self.running[index(number)].as_ref().expect("it runs")
    }

    /// Kills a replica; it had reported no failure until then.
    pub fn kill(&mut self, number: u64) {
        self.take(number).kill();
    }

    /// Ends a replica in good order, so that it sends its last samples.
    pub fn stop(&mut self, number: u64) {
        self.take(number).stop();
    }

    /// The scrape interval of both.
    fn scrape(&self) -> Duration {
        Duration::from_secs(self.setups[0].scrape_seconds.into())
    }

    fn take(&mut self, number: u64) -> Prometheus {
        let replica = self.running[index(number)].take().expect("it runs");
        replica.assert_nothing_failed();
        replica
    }

    /// Starts a replica again, with its old data.
    pub fn start_again(&mut self, number: u64) {
        let place = index(number);
        assert!(self.running[place].is_none(), "it runs");
        self.running[place] = Some(self.stage.replica(&self.setups[place]));
    }

    /// Waits until the promoted replica is lost after `lines` lines of the election, and a replica
    /// with the weight 0 is promoted.
    pub fn await_failover(&self, lines: usize, silence_max: Duration) {
        let (line, _) = self.stage.proxy.await_election(lines + 1, silence_max + TICK + SLACK);
        assert!(line.starts_with(LOST), "{line}");
        let (line, _) = self.stage.proxy.await_election(lines + 2, self.scrape() + SLACK);
        assert!(line.ends_with(VACANT), "{line}");
    }

    /// Waits until the heavier replica is promoted and stored, after `lines` lines of the election.
    pub fn await_take_over(&self, lines: usize) {
        let (line, _) = self.stage.proxy.await_election(lines + 1, TAKE_OVER_MAX);
        assert!(line.ends_with(BIGGER), "{line}");
        self.stage.storage.await_run_of(HEAVY);
    }

    /// Waits until the samples scraped by now are stored. From the first election on nothing is
    /// missing and nothing overlaps, the stored samples of a running replica equal its own, and
    /// these replicas report no failure. Status and alerts agree.
    pub fn assert_whole(&self, replicas: &[u64]) {
        let expected = Expected {
            series: SERIES + ADDED.len(),
            replicas: Replicas::Exactly(replicas),
            scrapes: self.stage.target.scrapes(),
            scrape_ms: self.scrape().as_millis() as i64,
            from_ms: self.promoted_ms,
            to_ms: now_ms(),
        };
        let arrival_max = self.setups.iter().map(|setup| setup.batches.arrival_max()).max();
        let look = || {
            let stored = self.stage.storage.samples();
            let verdict = Verdict::of(&stored, &expected);
            (stored, verdict)
        };
        let (stored, verdict) =
            arrived(arrival_max.expect("two replicas"), look, |(_, verdict)| verdict.missing() > 0);
        self.stage.note(&verdict);
        verdict.assert_whole();
        for (setup, replica) in self.setups.iter().zip(&self.running) {
            let Some(replica) = replica else { continue };
            replica.assert_nothing_failed();
            if !setup.edition.is_agent() {
                // A replica may send a scrape before its own queries show it.
                await_that("the replica has all that is stored as its own", || {
                    stored.foreign_to(setup.replica, &replica.samples()) == 0
                });
            }
        }
        if self.running.iter().any(Option::is_none) {
            self.stage.signals.explain(&["lost_standby", "HighlanderNoStandby"]);
        }
        self.stage.signals.assert_quiet();
    }

    /// Runs `highlander verify` on a storage, for the time from the first election until `to_ms`. Both replicas have to run.
    pub fn verify(&self, storage: &Storage, selector: &str, to_ms: i64) -> (Option<i32>, Value) {
        let url = |port| format!("http://127.0.0.1:{port}");
        let [from, to] = [self.promoted_ms, to_ms].map(|ms| (ms / 1000).to_string());
        let mut command = Command::new(env!("CARGO_BIN_EXE_highlander"));
        command.args(["verify", "--json", "--match", selector, "--from", &from, "--to", &to]);
        command.args(["--storage", &url(storage.port())]);
        [HEAVY, LIGHT]
            .into_iter()
            .for_each(|it| _ = command.args(["--replica", &url(self.replica(it).port())]));
        let output = command.output().expect("it was built");
        (
            output.status.code(),
            serde_json::from_slice(&output.stdout)
                .unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&output.stderr))),
        )
    }

    /// Asserts that `highlander verify` finds nothing until `to_ms`, which [`Pair::assert_whole`] has waited for.
    pub fn assert_verified(&self, to_ms: i64) {
        let (code, result) = self.verify(&self.stage.storage, "{job=\"load\"}", to_ms);
        assert!(
            code == Some(0) && result["stored_samples"].as_u64() > Some(SERIES as u64),
            "{result:#}"
        );
    }

    /// Asserts that the log has exactly these lines of the election, given by a part of each.
    pub fn assert_told(&self, parts: &[&str]) {
        let lines = self.stage.proxy.election();
        let same = lines.len() == parts.len()
            && lines.iter().zip(parts).all(|(line, part)| line.contains(part));
        assert!(same, "{parts:#?} are due, but {lines:#?}");
    }
}

fn index(number: u64) -> usize {
    match number {
        HEAVY => 0,
        LIGHT => 1,
        _ => panic!("a pair has no replica {number}"),
    }
}
