//! `highlander repair` fills holes in a tenant, and leaves it no worse where a limit is in the way.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use serde_json::json;

use super::cortex::Cortex;
use super::history::{HISTOGRAM_SERIES, History, JOB, Plan};
use super::tenant::Tenant;
use super::thanos::{Ring, Thanos};
use crate::http;
use crate::program::fresh_dir;
use crate::series::Tally;

const TARGETS: usize = 10;
const HOLE: Range<i64> = 35..43;
const CORTEX_WINDOW: &str = "-ingester.out-of-order-time-window=2h";
const THANOS_WINDOW: &str = "--tsdb.out-of-order.time-window=2h";

/// Asserts that one run makes the tenant equal to the replica, and that it counts what it wrote.
fn assert_closes(history: &History) {
    let (before, repair) = (history.missing(), history.repair());
    assert!(before > 0, "the tenant has no hole");
    assert_eq!((repair.code, history.missing()), (Some(0), 0), "{repair}");
    assert_eq!(repair.result["written"], before, "{repair}");
    let verify = history.verify();
    assert_eq!(verify.code, Some(0), "{verify}");
}

/// Without its stale marker, a pod's old `pod_info` lives for five more minutes, and a join fails.
fn assert_ends_series(dir: &Path, tenant: &Tenant) {
    let plan = Plan { pods_move_at: Some(HOLE.end - 2), ..Plan::new(TARGETS, HOLE) };
    let history = History::start(dir, tenant, plan);
    let repair = history.repair();
    assert_eq!((repair.code, history.missing()), (Some(0), 0), "{repair}");
    let seconds = [HOLE.start - 5, HOLE.end + 10].map(|it| history.second_of(it));
    let pods = |of: &Tenant| {
        Vec::from_iter(of.graph("count(pod_info)", seconds).iter().map(|it| it.value))
    };
    let (mut stored, own) = (pods(tenant), pods(&history.replica()));
    let is_same = stored == own;
    stored.dedup();
    assert!(is_same && stored == [TARGETS as f64], "the number of pods goes {stored:?}");
    let again = history.repair();
    assert_eq!((again.code, &again.result["written"]), (Some(0), &json!(0)), "{again}");
}

#[test]
#[ignore = "needs Cortex: .ci/long storages"]
fn cortex_gets_a_hole_filled_and_the_series_that_ended_in_it_marked_stale() {
    let dir = fresh_dir("cortex-repair");
    assert_ends_series(&dir, &Cortex::start(&dir, &[CORTEX_WINDOW]).tenant("team"));
}

#[test]
#[ignore = "needs Thanos: .ci/long storages"]
fn thanos_gets_a_hole_filled_and_the_series_that_ended_in_it_marked_stale() {
    let dir = fresh_dir("thanos-repair");
    let thanos = Thanos::start(&dir, Ring::SINGLE, &json!({}), &[THANOS_WINDOW]);
    assert_ends_series(&dir, &thanos.tenant("team"));
}

/// The tenant's window of half an hour ends inside the older hole. The storage refuses a request that
/// reaches beyond it, and keeps a part all the same.
fn assert_no_harm_at_the_edge(dir: &Path, tenant: &Tenant) {
    let (older, younger) = (26..34, 45..47);
    let plan = Plan { holes: vec![older, younger.clone()], ..Plan::new(TARGETS, HOLE) };
    let history = History::start(dir, tenant, plan);
    let (before, repair) = (history.missing(), history.repair());
    let after = history.missing();
    assert!(after > 0 && repair.code != Some(0), "the window has refused nothing: {repair}");
    let torn: usize = (0..TARGETS).map(|it| torn_histograms(&history, it)).sum();
    assert_eq!(torn, 0, "scrapes with a part of their histogram: {repair}");
    history.tallies(&younger).iter().for_each(Tally::assert_exactly_once);
    assert_eq!(repair.result["written"], before - after, "{repair}");
}

fn torn_histograms(history: &History, target: usize) -> usize {
    let mut series_at = BTreeMap::<i64, usize>::new();
    let stored = history.stored(target);
    let parts = stored.iter().filter(|(labels, _)| labels.contains("wait_seconds"));
    for sample in parts.flat_map(|(_, samples)| samples) {
        *series_at.entry(sample.at_ms).or_default() += 1;
    }
    series_at.values().filter(|it| **it != HISTOGRAM_SERIES).count()
}

#[test]
#[ignore = "needs Cortex: .ci/long storages"]
fn cortex_gets_no_torn_histogram_at_the_edge_of_its_window_and_the_younger_hole_filled() {
    let dir = fresh_dir("cortex-repair-edge");
    let cortex = Cortex::start(&dir, &["-ingester.out-of-order-time-window=30m"]);
    assert_no_harm_at_the_edge(&dir, &cortex.tenant("team"));
}

#[test]
#[ignore = "needs Thanos: .ci/long storages"]
fn thanos_gets_no_torn_histogram_at_the_edge_of_its_window_and_the_younger_hole_filled() {
    let dir = fresh_dir("thanos-repair-edge");
    let thanos =
        Thanos::start(&dir, Ring::SINGLE, &json!({}), &["--tsdb.out-of-order.time-window=30m"]);
    assert_no_harm_at_the_edge(&dir, &thanos.tenant("team"));
}

#[test]
#[ignore = "needs Cortex: .ci/long storages"]
fn cortex_gets_a_repair_that_is_too_large_in_halves() {
    let dir = fresh_dir("cortex-repair-size");
    let cortex = Cortex::start(&dir, &[CORTEX_WINDOW, "-distributor.max-recv-msg-size=8192"]);
    assert_closes(&History::start(&dir, &cortex.tenant("team"), Plan::new(TARGETS, HOLE)));
}

#[test]
#[ignore = "needs Thanos: .ci/long storages"]
fn thanos_gets_a_repair_that_is_too_large_in_halves() {
    let dir = fresh_dir("thanos-repair-size");
    let limits = json!({ "default": { "request": { "samples_limit": 100 } } });
    let thanos = Thanos::start(&dir, Ring::SINGLE, &limits, &[THANOS_WINDOW]);
    assert_closes(&History::start(&dir, &thanos.tenant("team"), Plan::new(TARGETS, HOLE)));
}

/// Cortex answers 500 if a result exceeds its message size, here a small one.
#[test]
#[ignore = "needs Cortex: .ci/long storages"]
fn cortex_is_asked_in_halves_if_a_result_is_too_large() {
    let dir = fresh_dir("cortex-repair-result");
    let cortex =
        Cortex::start(&dir, &[CORTEX_WINDOW, "-server.grpc-max-recv-msg-size-bytes=100000"]);
    let tenant = cortex.tenant("team");
    let history = History::start(&dir, &tenant, Plan::new(2 * TARGETS, HOLE));
    let query = format!("/prometheus/api/v1/query?query={}", http::escape(&format!("{JOB}[15m]")));
    let refusal = http::get_with(tenant.query_port, &query, &[tenant.header]).map(|it| it.len());
    assert!(
        refusal.as_ref().is_err_and(|it| it.to_string().contains("larger than max")),
        "{refusal:?}"
    );
    assert_closes(&history);
}

/// A tenant's rate limit is shared, so each 429 to `repair` could as well hit a live Prometheus.
#[test]
#[ignore = "needs Cortex: .ci/long storages"]
fn cortex_at_mimirs_default_rate_limit_refuses_nothing_of_a_repair() {
    let dir = fresh_dir("cortex-repair-rate");
    let mut cortex = Cortex::start(&dir, &[CORTEX_WINDOW]);
    let tenant = cortex.tenant("team");
    let history = History::start(&dir, &tenant, Plan::new(4 * TARGETS, 25..45));
    // The burst is one second's worth, so that a hole of 51 200 samples is large enough to use it up.
    cortex.limit(json!({ "team": { "ingestion_rate": 10_000, "ingestion_burst_size": 10_000 } }));
    let before = cortex.rate_limited(&tenant);
    assert_closes(&history);
    assert_eq!(cortex.rate_limited(&tenant), before, "samples that got 429");
}

#[test]
#[ignore = "needs Cortex: .ci/long storages"]
fn cortex_at_its_series_limit_gets_the_holes_of_its_series_filled() {
    let dir = fresh_dir("cortex-repair-series");
    let mut cortex = Cortex::start(&dir, &[CORTEX_WINDOW]);
    let (tenant, mut plan) = (cortex.tenant("team"), Plan::new(TARGETS, HOLE));
    // The first target lives only in the hole, so its series are new to Cortex.
    plan.targets[0] = HOLE.start + 1..HOLE.end - 1;
    let history = History::start(&dir, &tenant, plan);
    cortex.limit(json!({ "team": { "max_series_per_user": tenant.stored(JOB).iter().count() } }));
    let (before, repair) = (history.missing(), history.repair());
    assert!(cortex.refused_by_ingester() > 0.0, "the limit was not met: {repair}");
    history.tallies(&HOLE)[1..].iter().for_each(Tally::assert_exactly_once);
    assert_ne!(repair.code, Some(0), "{repair}");
    assert_eq!(repair.result["written"], before - history.missing(), "{repair}");
}
