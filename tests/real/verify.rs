//! `highlander verify` on real servers: it finds nothing after a failover, and each fault that is put into a storage.

use serde_json::{Value, json};

use crate::http;
use crate::pair::{EXPIRY, HEAVY, LIGHT, Pair};
use crate::program::fresh_dir;
use crate::prometheus::{Edition, Prometheus, SCRAPE_MS};
use crate::series::Sample;
use crate::stage::{SERIES, Stage};
use crate::storage::{Kind, Storage};
use crate::target::now_ms;
use crate::wait::arrived;

/// The promoted replica is killed, and comes back with its data. Returns the time until which all is stored.
fn after_a_failover(name: &'static str, kind: Kind, editions: [Edition; 2]) -> (Pair, i64) {
    let mut pair = Pair::start(Stage::set(name, SERIES, kind, &[]), Pair::setups(editions));
    pair.kill(HEAVY);
    pair.await_failover(1, EXPIRY);
    pair.start_again(HEAVY);
    pair.await_take_over(3);
    let to_ms = now_ms();
    pair.assert_whole(&[HEAVY, LIGHT, HEAVY]);
    pair.assert_verified(to_ms);
    (pair, to_ms)
}

/// Returns the labels of a replica's `up`, and its times.
fn up_of(replica: &Prometheus) -> (Value, Vec<i64>) {
    let path = format!("/api/v1/query?query={}", http::escape("up[1h]"));
    let series = &http::get_json(replica.port(), &path)["data"]["result"][0];
    (series["metric"].clone(), Sample::all_of(series).map(|it| it.at_ms).collect())
}

#[test]
fn it_finds_nothing_in_a_prometheus_after_a_failover() {
    after_a_failover("verify-prometheus", Kind::Prometheus, [Edition::New, Edition::Old]);
}

#[test]
fn it_finds_nothing_in_victoria_metrics_after_a_failover_but_a_hole_a_doubled_round_and_a_foreign_sample()
 {
    let (pair, to_ms) =
        after_a_failover("verify-victoria", Kind::NewVictoria, [Edition::Old, Edition::New]);
    let ((metric, heavy), (_, light)) = (up_of(pair.replica(HEAVY)), up_of(pair.replica(LIGHT)));
    // The standby's times, and the other's before it began. The faults lie where both ran.
    let mut times: Vec<i64> = heavy
        .iter()
        .copied()
        .filter(|it| *it < light[0] - SCRAPE_MS / 2)
        .chain(light.iter().copied())
        .collect();
    // Beside a delayed scrape, a hole is two rounds wide, and a further sample no double.
    let closest = |places: std::ops::Range<usize>, before: usize| {
        light[places.min_by_key(|it| light[it + 1] - light[it - before]).expect("some places")]
    };
    let (hole, before_double, foreign) = (closest(1..3, 1), closest(4..6, 0), light[7] + 1);
    let doubled =
        *heavy.iter().find(|it| **it > before_double).expect("both have run for eight scrapes");
    times.retain(|it| *it != hole);
    times.extend([doubled, foreign]);
    let storage = Storage::start(&fresh_dir("verify-faults"), Kind::OldVictoria);
    storage.import(
        &json!({ "metric": metric, "values": vec![1; times.len()], "timestamps": times })
            .to_string(),
    );
    arrived(std::time::Duration::ZERO, || storage.samples(), |it| it.iter().next().is_none());
    let (code, result) = pair.verify(&storage, "up", to_ms);
    let counts = ["missing", "doubled", "foreign"].map(|it| result[it]["count"].clone());
    assert_eq!((code, json!(counts)), (Some(1), json!([1, 1, 1])), "{result:#}");
    let [at_hole, at_double, at_foreign] =
        ["missing", "doubled", "foreign"].map(|it| result[it]["examples"][0]["time"].as_i64());
    let is_near =
        |found: Option<i64>, put: i64| found.is_some_and(|it| (it - put).abs() < SCRAPE_MS);
    assert!(
        is_near(at_hole, hole) && is_near(at_double, doubled) && at_foreign == Some(foreign),
        "{result:#}"
    );
}
