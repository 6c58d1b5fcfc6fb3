//! The storage dies and comes back: the senders wait for it, the promoted one and the standby.

use std::thread;
use std::time::Duration;

use crate::pair::{BIGGER, EXPIRY, HEAVY, LIGHT, LOST, Pair, VACANT};
use crate::prometheus::Edition;
use crate::stage::{SERIES, Stage};
use crate::storage::Kind;
use crate::wait::await_that;

/// The longest time until a Prometheus tries again: a source that got a 503 does not count as dead
/// for so long.
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// A pair before a storage whose acknowledged samples survive a `kill -9`.
fn start(name: &'static str) -> Pair {
    let stage = Stage::set(name, SERIES, Kind::Prometheus, &[]);
    Pair::start(stage, Pair::setups([Edition::Old, Edition::Old]))
}

#[test]
fn a_storage_that_is_killed_and_back_costs_no_sample_and_promotes_no_other() {
    let mut pair = start("storage-down");
    pair.stage.storage.kill();
    // The outage outlasts the expiry of a silent source.
    thread::sleep(2 * EXPIRY);
    let reason = format!("dial tcp 127.0.0.1:{}: connection refused", pair.stage.storage.port());
    await_that("status and log have the reason", || {
        let said = pair.stage.signals.statuses()[0]["wrong"].to_string();
        said.contains(&reason) && pair.stage.proxy.log().contains(&reason)
    });
    pair.stage.storage.start_again();
    pair.stage.storage.await_run_of(HEAVY);
    pair.assert_whole(&[HEAVY]);
    pair.assert_told(&[BIGGER]);
}

#[test]
fn the_promoted_one_dies_while_the_storage_is_down_for_30_seconds_and_nothing_is_missing() {
    let half = Duration::from_secs(15);
    let mut pair = start("storage-down-kill-9");
    pair.stage.storage.kill();
    thread::sleep(half);
    pair.kill(HEAVY);
    thread::sleep(half);
    pair.stage.storage.start_again();
    pair.await_failover(1, EXPIRY + BACKOFF_MAX);
    pair.stage.storage.await_run_of(LIGHT);
    pair.assert_whole(&[HEAVY, LIGHT]);
    pair.assert_told(&[BIGGER, LOST, VACANT]);
    pair.stage.proxy.assert_handed_over(1);
}
