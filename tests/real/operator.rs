//! Prometheus servers as the prometheus-operator runs them: two shards with two replicas each, one URL
//! for all, no weights and no names, behind one address.

use std::time::Duration;

use crate::ingress::Ingress;
use crate::pair::SETTLED_SCRAPES;
use crate::prometheus::{Batches, Prometheus, SCRAPE_MS, Setup};
use crate::stage::{SERIES, Stage};
use crate::storage::Kind;
use crate::target::{Target, now_ms};
use crate::verdict::{ADDED, Expected, Replicas, Verdict};
use crate::wait::{arrived, await_that};

/// The longest time until a source is lost whose connections others share.
const LOST_MAX: Duration = Duration::from_secs(30);

fn setup(replica: u64, replica_label: &'static str) -> Setup {
    let batches = Batches::EachScrape;
    Setup { shards: 8, batches, replica_label, ..Setup::new(replica, "") }
}

fn await_seats(stage: &Stage, count: usize) {
    await_that("each shard has a seat", || {
        stage.proxy.log().matches("so it is stored too, as group").count() >= count
    });
}

#[test]
fn of_two_shards_with_two_replicas_and_one_url_nothing_is_missing_whoever_dies_or_is_upgraded() {
    let flags = ["--health-expiry", "4s", "--health-expiry-max", "12s"];
    let stage = Stage::set("operator", SERIES, Kind::OldVictoria, &flags).behind(Ingress::haproxy);
    let (one, two) = (&stage.target, Target::start(SERIES));
    let mut setups = [setup(1, "0-a"), setup(2, "1-a"), setup(3, "0-b"), setup(4, "1-b")];
    let mut start = |number: usize, target: &Target, others: &[u64]| -> (Prometheus, i64) {
        (stage.replica_of(target, &mut setups[number - 1], others), now_ms())
    };
    let ((first, first_ms), (second, second_ms)) = (start(1, one, &[]), start(2, &two, &[]));
    await_seats(&stage, 1);
    let ((third, _), (fourth, _)) = (start(3, one, &[1]), start(4, &two, &[2]));
    await_seats(&stage, 2);
    two.await_scrapes(4, SETTLED_SCRAPES);
    let start_again = |number: usize, target: &Target| {
        Prometheus::start(&stage.dir, &setups[number - 1], target, &[stage.write_address()])
    };
    // Promoted: the first of each shard.
    for (promoted, standby, lines) in [(first, 3, 4), (second, 4, 6)] {
        promoted.kill();
        stage.proxy.await_election(lines, LOST_MAX);
        stage.storage.await_run_of(standby);
    }
    // The dead ones come back as standbys.
    let (first, second) = (start_again(1, one), start_again(2, &two));
    one.await_scrapes(1, SETTLED_SCRAPES / 2);
    two.await_scrapes(2, SETTLED_SCRAPES / 2);
    // An upgrade ends those that are promoted now, in good order.
    let mut back = Vec::new();
    for (promoted, number, target, lines) in [(third, 3, one, 8), (fourth, 4, &two, 10)] {
        promoted.stop();
        stage.proxy.await_election(lines, LOST_MAX);
        back.push(start_again(number, target));
        stage.storage.await_run_of(number as u64 - 2);
    }
    let to_ms = now_ms();
    for (target, from_ms, replicas) in [(one, first_ms, [1, 3, 1]), (&two, second_ms, [2, 4, 2])] {
        let expected = Expected {
            series: SERIES + ADDED.len(),
            replicas: Replicas::Exactly(&replicas),
            scrapes: target.scrapes(),
            scrape_ms: SCRAPE_MS,
            from_ms,
            to_ms,
        };
        let look = || {
            let stored = stage.storage.samples();
            assert!(stored.iter().all(|(labels, _)| !labels.contains("prometheus_replica")));
            Verdict::of(&stored.of_target(target.port()), &expected)
        };
        let arrival_max = Batches::EachScrape.arrival_max();
        let verdict = arrived(arrival_max, look, |verdict| verdict.missing() > 0);
        stage.note(&verdict);
        verdict.assert_whole();
    }
    [first, second].iter().chain(&back).for_each(Prometheus::assert_nothing_failed);
    stage.proxy.assert_handed_over(5);
    stage.signals.assert_quiet();
}
