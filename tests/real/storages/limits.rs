//! A pair meets the storage's limits. The standby's twin tenant has the same limit, and shows its cost
//! without the proxy.
//!
//! Thanos has no rate limit.

use std::path::Path;
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use super::cortex::Cortex;
use super::live::{A, B, Live, SERIES, Setup, TARGETS, Twin};
use super::tenant::Tenant;
use super::thanos::{Ring, Thanos};
use crate::program::fresh_dir;
use crate::prometheus::Prometheus;
use crate::series::{JOB, Sample};
use crate::target::now_ms;
use crate::verdict::ADDED;
use crate::wait::await_that;

const TENANTS: [&str; 2] = ["merged", "twin"];
/// Some batches long, and well under the minute for which the proxy lets a sender retry a rate limit.
const LIMITED: Duration = Duration::from_secs(15);
/// The default `batch_send_deadline`. A replica drops whole batches, and each replica has its own.
const BATCH_MS: i64 = 5_000;

/// Returns Cortex' overrides that give both tenants these limits.
fn for_both(limits: &Value) -> Value {
    json!({ TENANTS[0]: limits, TENANTS[1]: limits })
}

fn with_twin([merged, twin]: &[Tenant; 2]) -> Setup {
    Setup { twin: Twin::OfStandby(twin.clone()), ..Setup::new(merged) }
}

fn fail_over(live: &mut Live) {
    live.kill(A);
    live.await_run_of(B);
}

#[track_caller]
fn await_loss(live: &Live, words: &str) {
    await_that(&format!("a loss is listed with '{words}'"), || {
        live.losses().iter().any(|it| it["words"].to_string().contains(words))
    });
}

#[test]
#[ignore = "needs Cortex: .ci/long storages"]
fn cortex_rate_limit_of_some_seconds_costs_the_twin_samples_and_the_pair_none() {
    let dir = fresh_dir("cortex-rate");
    let mut cortex = Cortex::start(&dir, &[]);
    let tenants = TENANTS.map(|it| cortex.tenant(it));
    let mut live = Live::start(&dir, with_twin(&tenants));
    cortex.limit(for_both(&json!({ "ingestion_rate": 1, "ingestion_burst_size": 10 })));
    await_that("both tenants are limited", || {
        tenants.iter().all(|it| cortex.rate_limited(it) > 0.0)
    });
    thread::sleep(LIMITED);
    cortex.limit(json!({}));
    live.await_run_of(A);
    fail_over(&mut live);
    let period = live.from_ms..now_ms();
    let direct = live.gaps(&live.await_load(&tenants[1], period.end), &period);
    live.note(&format_args!("written directly: {direct}"));
    assert!(direct.missing_ms > 0, "the limit has cost nothing");
    live.assert_whole(1);
    live.assert_no_loss_listed();
}

/// Cortex answers 400 to each request with a series too many, and keeps the others.
#[test]
#[ignore = "needs Cortex: .ci/long storages"]
fn cortex_series_limit_costs_only_the_new_series_also_at_a_failover() {
    let dir = fresh_dir("cortex-series");
    let mut cortex = Cortex::start(&dir, &[]);
    let tenants = TENANTS.map(|it| cortex.tenant(it));
    let mut live = Live::start(&dir, with_twin(&tenants));
    let series_max = TARGETS * (SERIES + ADDED.len()) + SERIES / 2;
    cortex.limit(for_both(&json!({ "max_series_per_user": series_max })));
    live.add_target();
    await_loss(&live, "series limit");
    fail_over(&mut live);
    live.assert_whole(1);
    assert_eq!(tenants.each_ref().map(|it| it.stored(JOB).iter().count()), [series_max; 2]);
}

/// A Receive answers 429 to every request of a tenant above its limit, and keeps nothing.
#[test]
#[ignore = "needs Thanos: .ci/long storages"]
fn thanos_series_limit_costs_no_more_than_the_twin_and_is_listed() {
    let dir = fresh_dir("thanos-series");
    // A Receive learns its own number of series from a Prometheus that scrapes it.
    let monitor = Prometheus::start_with(&dir, "monitor", "{}");
    let limits = |series_max: usize| {
        json!({
            "global": { "meta_monitoring_url": format!("http://127.0.0.1:{}", monitor.port()) },
            "default": { "head_series_limit": series_max },
        })
    };
    let thanos = Thanos::start(&dir, Ring::SINGLE, &limits(1_000_000), &[]);
    monitor.reload(&format!(
        "scrape_configs: [{{job_name: receive, scrape_interval: 5s, static_configs: [{{targets: ['127.0.0.1:{}']}}]}}]",
        thanos.receives[0].port
    ));
    let tenants = TENANTS.map(|it| thanos.tenant(it));
    let mut live = Live::start(&dir, with_twin(&tenants));
    await_that("the monitor has the series of both tenants", || {
        let head = monitor.samples_of("prometheus_tsdb_head_series{tenant=~'merged|twin'}");
        let is_full = |it: &Sample| it.value > SERIES as f64;
        head.iter().filter(|(_, samples)| samples.iter().any(is_full)).count() == 2
    });
    thanos.limit(&limits(SERIES));
    await_loss(&live, "above active series limit");
    thread::sleep(LIMITED);
    thanos.limit(&limits(1_000_000));
    live.await_run_of(A);
    fail_over(&mut live);
    let period = live.from_ms..now_ms();
    let [merged, direct] =
        tenants.each_ref().map(|it| live.gaps(&live.await_load(it, period.end), &period));
    live.note(&format_args!("through Highlander: {merged}; written directly: {direct}"));
    assert!(direct.missing_ms > 0, "the limit has cost nothing");
    // A batch more at each end of the limit is chance.
    assert!(merged.missing_ms <= direct.missing_ms + 2 * BATCH_MS, "{merged}");
    assert_eq!((merged.series, merged.doubled), (direct.series, 0));
}

/// A batch of the replicas is too large for the storage, and the endpoint has a queue.
fn assert_queue_halves(dir: &Path, tenants: &[Tenant; 2]) {
    let endpoint = json!({ "delivery": "queued", "queue": { "dir": dir.join("queue") } });
    let mut live = Live::start(dir, Setup { endpoint, ..with_twin(tenants) });
    await_that("the twin's requests are refused", || {
        live.replica(B).metric("prometheus_remote_storage_samples_failed_total") > 0.0
    });
    fail_over(&mut live);
    live.assert_whole(1);
    live.assert_no_loss_listed();
}

/// Cortex answers such a request with 400, and not with 413.
#[test]
#[ignore = "needs Cortex: .ci/long storages"]
fn cortex_gets_a_queued_request_that_is_too_large_in_halves() {
    let dir = fresh_dir("cortex-size");
    let cortex = Cortex::start(&dir, &["-distributor.max-recv-msg-size=8192"]);
    assert_queue_halves(&dir, &TENANTS.map(|it| cortex.tenant(it)));
}

#[test]
#[ignore = "needs Thanos: .ci/long storages"]
fn thanos_gets_a_queued_request_that_is_too_large_in_halves() {
    let dir = fresh_dir("thanos-size");
    let limits = json!({ "default": { "request": { "samples_limit": 50 } } });
    let thanos = Thanos::start(&dir, Ring::SINGLE, &limits, &[]);
    assert_queue_halves(&dir, &TENANTS.map(|it| thanos.tenant(it)));
}

/// With an out-of-order window the storage refuses no second sample of a round, so it would show one.
fn assert_window_doubles_nothing(dir: &Path, tenant: &Tenant) {
    let mut live = Live::start(dir, Setup::new(tenant));
    live.targets[0].refuse(Some(A));
    live.await_scrapes(B, 3);
    live.targets[0].refuse(None);
    fail_over(&mut live);
    live.assert_whole(3);
    live.assert_no_loss_listed();
}

#[test]
#[ignore = "needs Cortex: .ci/long storages"]
fn cortex_with_an_out_of_order_window_has_no_round_twice() {
    let dir = fresh_dir("cortex-window");
    let cortex = Cortex::start(&dir, &["-ingester.out-of-order-time-window=1h"]);
    assert_window_doubles_nothing(&dir, &cortex.tenant("team"));
}

#[test]
#[ignore = "needs Thanos: .ci/long storages"]
fn thanos_with_an_out_of_order_window_has_no_round_twice() {
    let dir = fresh_dir("thanos-window");
    let thanos =
        Thanos::start(&dir, Ring::SINGLE, &json!({}), &["--tsdb.out-of-order.time-window=1h"]);
    assert_window_doubles_nothing(&dir, &thanos.tenant("team"));
}
