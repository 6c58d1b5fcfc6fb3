//! The promoted replica dies: the other one takes over, nothing is missing, and no series ever has
//! samples of two replicas at once.
//!
//! Samples that the standby pushed meanwhile were held, and are sent on from the last delivered
//! sample of each series. So every test of a pair ends with the same checks: nothing is missing,
//! nothing overlaps, nothing has failed (see [`Pair::assert_whole`]), there was no other promotion,
//! and the log has the cost of each hand-over.

use std::time::Duration;

use crate::pair::{BIGGER, EXPIRY, HEAVY, LIGHT, LOST, Pair, VACANT};
use crate::prometheus::{Batches, Edition, Setup};
use crate::stage::{SERIES, Stage};
use crate::storage::Kind;
use crate::target::now_ms;

/// Kills the promoted replica of a pair on this stage; the other one takes over. Returns what still
/// runs.
pub fn kill_promoted(name: &'static str, kind: Kind, setups: [Setup; 2], flags: &[&str]) -> Pair {
    fail_over(Pair::start(Stage::set(name, SERIES, kind, flags), setups), EXPIRY)
}

/// Kills the promoted replica, which is lost after `silence_max` at the latest.
pub fn fail_over(mut pair: Pair, silence_max: Duration) -> Pair {
    pair.kill(HEAVY);
    pair.await_failover(1, silence_max);
    pair.stage.storage.await_run_of(LIGHT);
    pair.assert_whole(&[HEAVY, LIGHT]);
    pair.assert_told(&[BIGGER, LOST, VACANT]);
    pair.stage.proxy.assert_handed_over(1);
    pair
}

#[test]
fn after_kill_9_of_the_promoted_one_nothing_is_missing_and_no_series_overlaps() {
    let setups = Pair::setups([Edition::Old, Edition::Old]);
    kill_promoted("kill-9", Kind::OldVictoria, setups, &[]);
}

#[test]
fn on_epoll_and_with_batches_as_they_come_nothing_is_missing_either() {
    // The dead replica had not sent its last seconds yet, and the other one has them.
    let setups = Pair::setups([Edition::Old, Edition::Old])
        .map(|setup| Setup { batches: Batches::Default, ..setup });
    kill_promoted("kill-9-epoll", Kind::OldVictoria, setups, &["--driver", "epoll"]);
}

#[test]
fn after_ten_failovers_in_a_row_under_eight_shards_nothing_is_missing_and_no_series_overlaps() {
    const FAILOVERS: usize = 10;
    // With equal weights, a source is replaced only when it is lost.
    let setup = |replica, parameters| Setup { shards: 8, ..Setup::new(replica, parameters) };
    let setups = [setup(HEAVY, "highlander_source=a"), setup(LIGHT, "highlander_source=b")];
    let stage = Stage::set("ten-failovers", SERIES, Kind::OldVictoria, &[]);
    let mut pair = Pair::start(stage, setups);
    let mut replicas = vec![HEAVY];
    let mut lines = vec![VACANT];
    for _ in 0..FAILOVERS {
        let promoted = replicas[replicas.len() - 1];
        pair.kill(promoted);
        pair.await_failover(lines.len(), EXPIRY);
        lines.extend([LOST, VACANT]);
        replicas.push(if promoted == HEAVY { LIGHT } else { HEAVY });
        pair.start_again(promoted);
        // Both have been heard for a while before the next one dies.
        pair.stage.target.await_scrapes(promoted, 6);
    }
    let to_ms = now_ms();
    pair.stage.signals.explain(&["restless_seat"]);
    pair.assert_whole(&replicas);
    pair.assert_verified(to_ms);
    pair.assert_told(&lines);
    pair.stage.proxy.assert_handed_over(FAILOVERS);
}
