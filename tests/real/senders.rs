//! All kinds of senders in one group: old and new, of both versions of the protocol, and vmagents.

use crate::failover::kill_promoted;
use crate::pair::{BIGGER, EXPIRY, HEAVY, LIGHT, LOST, Pair, VACANT};
use crate::prometheus::{Edition, Setup};
use crate::stage::{SERIES, Stage};
use crate::storage::Kind;

/// Part of the proxy's log line about a storage that has refused zstd.
const NO_ZSTD: &str = "does not take zstd";

/// Kills the promoted replica of a pair and starts it again when the other one is heard, so that
/// each takes over from the other.
fn there_and_back(name: &'static str, kind: Kind, setups: [Setup; 2]) {
    let mut pair = Pair::start(Stage::set(name, SERIES, kind, &[]), setups);
    pair.kill(HEAVY);
    pair.await_failover(1, EXPIRY);
    pair.stage.storage.await_run_of(LIGHT);
    pair.start_again(HEAVY);
    pair.await_take_over(3);
    pair.assert_whole(&[HEAVY, LIGHT, HEAVY]);
    pair.assert_told(&[BIGGER, LOST, VACANT, BIGGER]);
    pair.stage.proxy.assert_handed_over(2);
}

fn version_2(setup: Setup) -> Setup {
    Setup { edition: Edition::New, version_2: true, ..setup }
}

#[test]
fn an_old_and_a_new_prometheus_are_a_pair_before_the_newer_storage_on_epoll_too() {
    let setups = Pair::setups([Edition::New, Edition::Old]);
    kill_promoted("old-and-new", Kind::NewVictoria, setups, &["--driver", "epoll"]);
}

#[test]
fn a_pair_that_speaks_version_2_fails_over_and_no_sender_counts_a_failed_sample() {
    // A 2.0 sender counts samples as failed unless the answer to a held request says that they were
    // written.
    let setups = Pair::setups([Edition::New, Edition::New]).map(version_2);
    kill_promoted("version-2", Kind::Prometheus, setups, &[]);
}

#[test]
fn version_1_and_version_2_in_one_group_take_over_from_each_other() {
    let [heavy, light] = Pair::setups([Edition::Old, Edition::New]);
    there_and_back("versions-1-and-2", Kind::Prometheus, [heavy, version_2(light)]);
}

#[test]
fn a_vmagent_and_a_prometheus_take_over_from_each_other() {
    let setups = Pair::setups([Edition::Agent, Edition::Old]);
    there_and_back("vmagent", Kind::OldVictoria, setups);
}

/// Kills the promoted one of two vmagents that speak zstd, and returns what the proxy has logged.
fn kill_promoted_agent(name: &'static str, kind: Kind) -> String {
    let setups = Pair::setups([Edition::NewAgent, Edition::NewAgent]);
    kill_promoted(name, kind, setups, &[]).stage.proxy.log()
}

#[test]
fn a_pair_of_vmagents_in_zstd_fails_over_before_a_storage_that_takes_zstd() {
    let log = kill_promoted_agent("vmagents-zstd", Kind::NewVictoria);
    assert!(!log.contains(NO_ZSTD), "{log}");
}

#[test]
fn a_pair_of_vmagents_in_zstd_fails_over_before_a_storage_that_takes_snappy_only() {
    let log = kill_promoted_agent("vmagents-snappy", Kind::Prometheus);
    assert!(log.contains(NO_ZSTD), "{log}");
}
