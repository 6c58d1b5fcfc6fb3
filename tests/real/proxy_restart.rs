//! The proxy itself ends under load, asked to or not: the senders keep unacknowledged samples.

use std::thread;
use std::time::Duration;

use crate::pair::{BIGGER, HEAVY, LIGHT, Pair, ROUND_OF_KILLS, SETTLED_SCRAPES, SHORT_PATIENCE};
use crate::prometheus::{Batches, Edition, Setup};
use crate::stage::{SERIES, Stage, watch_or};
use crate::storage::Kind;
use crate::wait::WAIT_MAX;

#[test]
fn the_proxy_ends_under_load_with_exit_code_0_and_after_its_restart_nothing_is_missing() {
    let mut stage = Stage::set("proxy-restart", SERIES, Kind::OldVictoria, &[]);
    let setup =
        Setup { shards: 8, batches: Batches::EachScrape, ..Setup::new(1, "highlander_weight=50") };
    let sender = stage.replica(&setup);
    stage.proxy.await_election(1, WAIT_MAX);
    let rounds = 3;
    for _ in 0..rounds {
        stage.storage.await_fresh();
        let status = stage.proxy.restart();
        assert!(status.success(), "{status}");
    }
    stage.storage.await_run_of(HEAVY);
    stage.assert_steady(&sender, Batches::EachScrape, 1 + rounds);
}

#[test]
fn after_kill_9_of_the_proxy_the_promoted_one_is_promoted_again_and_nothing_is_missing() {
    // Samples that were stored but not acknowledged when the proxy died come again; only a
    // Prometheus stores such a repeat once.
    // With a hold directory the source would stay promoted, and `--state` would not be tried.
    let flags = ["--state", "promoted.state", "--hold-dir", "none"];
    let stage = Stage::set("proxy-kill-9", SERIES, Kind::Prometheus, &flags);
    let mut pair = Pair::start(stage, Pair::setups([Edition::Old, Edition::Old]));
    for down in [0, 5] {
        pair.stage.proxy.kill();
        thread::sleep(Duration::from_secs(down));
        pair.stage.proxy.start_again();
        pair.stage.storage.await_run_of(HEAVY);
    }
    pair.assert_whole(&[HEAVY]);
    pair.assert_told(&[BIGGER, BIGGER, BIGGER]);
}

#[test]
fn kill_9_of_the_proxy_and_the_promoted_source_at_once_costs_nothing_with_a_hold_dir() {
    let flags = [["--hold-dir", "hold"], SHORT_PATIENCE].concat();
    let stage = Stage::set("proxy-kill-both", SERIES, Kind::Prometheus, &flags);
    let mut setups = Pair::setups([Edition::Old, Edition::Old]);
    // It dies with seconds of samples that only the proxy has besides.
    setups[0].batches = Batches::Default;
    let mut pair = Pair::start(stage, setups);
    let mut replicas = vec![HEAVY];
    for round in 0..watch_or(ROUND_OF_KILLS).as_secs().div_ceil(ROUND_OF_KILLS.as_secs()) {
        if round > 0 {
            let lines = pair.stage.proxy.election().len();
            pair.start_again(HEAVY);
            pair.await_take_over(lines);
            replicas.push(HEAVY);
            pair.stage.target.await_scrapes(HEAVY, SETTLED_SCRAPES);
        }
        pair.kill(HEAVY);
        pair.stage.proxy.kill();
        let lines = pair.stage.proxy.election().len();
        pair.stage.proxy.start_again();
        pair.await_failover(lines, ROUND_OF_KILLS);
        replicas.push(LIGHT);
    }
    pair.assert_whole(&replicas);
}
