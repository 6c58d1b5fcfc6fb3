//! A replica goes away and comes back: before or after it counts as lost, restarted or frozen.
//!
//! A heavier replica that comes back late is a standby at first, and is promoted about a scrape and
//! six seconds after its first push. A replica that comes back in time stays promoted, and its hole is
//! filled with the standby's samples.

use std::thread;
use std::time::Duration;

use crate::pair::{BIGGER, EXPIRY, HEAVY, LIGHT, LOST, Pair, VACANT};
use crate::prometheus::Edition;
use crate::stage::{SERIES, Stage};
use crate::storage::Kind;

fn start(name: &'static str, flags: &[&str]) -> Pair {
    let stage = Stage::set(name, SERIES, Kind::OldVictoria, flags);
    Pair::start(stage, Pair::setups([Edition::Old, Edition::Old]))
}

#[test]
fn a_restarted_heavier_one_is_promoted_again_and_nothing_is_missing() {
    let mut pair = start("restart", &[]);
    pair.stop(HEAVY);
    pair.await_failover(1, EXPIRY);
    pair.stage.storage.await_run_of(LIGHT);
    pair.start_again(HEAVY);
    pair.await_take_over(3);
    pair.assert_whole(&[HEAVY, LIGHT, HEAVY]);
    pair.assert_told(&[BIGGER, LOST, VACANT, BIGGER]);
    pair.stage.proxy.assert_handed_over(2);
}

#[test]
fn a_promoted_one_that_is_back_before_it_is_lost_keeps_its_seat_and_the_standby_fills_its_hole() {
    /// A Prometheus scrapes only five seconds after its start, so the hole is longer by that.
    const DOWN: Duration = Duration::from_secs(8);
    let mut pair = start("quick-restart", &["--health-expiry", "60s"]);
    for end in [Pair::kill, Pair::stop] {
        end(&mut pair, HEAVY);
        thread::sleep(DOWN);
        pair.start_again(HEAVY);
        pair.stage.storage.await_run_of(HEAVY);
    }
    pair.assert_whole(&[HEAVY, LIGHT, HEAVY, LIGHT, HEAVY]);
    pair.assert_told(&[BIGGER]);
}

#[test]
fn a_promoted_one_that_is_frozen_for_25_seconds_leaves_no_hole() {
    let pair = start("freeze-25s", &[]);
    pair.replica(HEAVY).freeze();
    thread::sleep(Duration::from_secs(25));
    pair.replica(HEAVY).thaw();
    pair.stage.storage.await_run_of(HEAVY);
    pair.assert_whole(&[HEAVY, LIGHT, HEAVY]);
    // The length of its history decides whether it is lost before it is back.
    if pair.stage.proxy.election().len() > 1 {
        pair.assert_told(&[BIGGER, LOST, VACANT, BIGGER]);
        pair.stage.proxy.assert_handed_over(2);
    }
}

#[test]
fn a_frozen_promoted_one_is_lost_and_promoted_again_and_nothing_is_missing() {
    // A source with an open connection has this long until it counts as lost.
    const EXPIRY_MAX: Duration = Duration::from_secs(8);
    let pair = start("freeze", &["--health-expiry-max", "8s"]);
    pair.replica(HEAVY).freeze();
    pair.await_failover(1, EXPIRY_MAX);
    pair.stage.storage.await_run_of(LIGHT);
    pair.replica(HEAVY).thaw();
    pair.await_take_over(3);
    pair.assert_whole(&[HEAVY, LIGHT, HEAVY]);
    pair.assert_told(&[BIGGER, LOST, VACANT, BIGGER]);
    pair.stage.proxy.assert_handed_over(2);
}
