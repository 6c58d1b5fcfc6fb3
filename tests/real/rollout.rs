//! A relabelling reaches two real replicas 30 s apart, and queries see what the promoted one has sent.
//!
//! One job gets other values of `instance`, and another gets one more target label. The promoted replica also
//! writes directly, to a storage of its own.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use crate::http;
use crate::listener::Listener;
use crate::program::{LOCAL, free_port, fresh_dir};
use crate::prometheus::Prometheus;
use crate::recorder::{REPLICA_LABEL, Recorder};
use crate::scenes::serve_pages;
use crate::series::Sample;
use crate::signals::Signals;
use crate::target::now_ms;
use crate::twin::{await_push, start_proxy};
use crate::wait::arrived;

/// Long enough that a busy machine does not make a scrape fail, or leave one out.
const INTERVAL: Duration = Duration::from_secs(5);
const APART: Duration = Duration::from_secs(30);
/// Each job with its number of targets.
const JOBS: [(&str, usize); 3] = [("renamed", 2), ("labelled", 2), ("same", 12)];

#[derive(Clone, Copy, PartialEq)]
enum Labels {
    Old,
    New,
}

fn config(replica: usize, labels: Labels, exporter: SocketAddr, writes: &[SocketAddr]) -> String {
    let mut config = format!(
        "global:\n  scrape_interval: {}s\n  external_labels: {{{REPLICA_LABEL}: k8s-{replica}}}\nscrape_configs:\n",
        INTERVAL.as_secs()
    );
    for (job, targets) in JOBS {
        writeln!(config, "- job_name: {job}\n  static_configs:").expect("text");
        for target in 0..targets {
            let labels = match (job, labels) {
                ("renamed", Labels::New) => format!("instance: host-{target}"),
                ("labelled", Labels::New) => format!("instance: '{target}', team: a"),
                _ => format!("instance: '{target}'"),
            };
            writeln!(config, "  - {{targets: ['{exporter}'], labels: {{{labels}}}}}")
                .expect("text");
        }
    }
    config.push_str("remote_write:\n");
    for write in writes {
        writeln!(
            config,
            "- {{url: 'http://{write}/api/v1/write', queue_config: {{min_shards: 2}}}}"
        )
        .expect("text");
    }
    config
}

/// Returns the result of a query for each second of a period, each with its job.
fn query(storage: &Prometheus, query: &str, [from, to]: [i64; 2]) -> Vec<(String, Sample)> {
    let (query, [from, to]) = (http::escape(query), [from / 1000, to / 1000]);
    let path = format!("/api/v1/query_range?query={query}&start={from}&end={to}&step=1");
    let answer = http::get_json(storage.port(), &path);
    let mut all = Vec::new();
    for series in answer["data"]["result"].as_array().expect("a list") {
        all.extend(Sample::all_of(series).map(|it| (series["metric"]["job"].to_string(), it)));
    }
    all
}

/// Replica 0 is promoted, and the change reaches `first` first.
fn assert_rollout_as_written_directly(name: &str, first: usize) {
    let dirs = [name.to_owned(), format!("{name}-direct")].map(|it| fresh_dir(&it));
    let exporter = Listener::open(LOCAL, |it| serve_pages(it, |_| Some("work 1\n".to_owned())));
    let storages = dirs.each_ref().map(|dir| Prometheus::start_storage(dir, free_port()));
    let [stored_at, direct] = storages.each_ref().map(|it| SocketAddr::new(LOCAL, it.port()));
    let proxied = Recorder::start(stored_at);
    let (proxy, _) = start_proxy(&dirs[0], &proxied);
    let signals = Signals::watch(&dirs[0], [&proxy]);
    let pushed = Recorder::start(proxy.address());
    let writes = [pushed.address(), direct];
    let config =
        |replica, labels| config(replica, labels, exporter.address(), &writes[..2 - replica]);
    let replicas = [0, 1].map(|replica| {
        let config = config(replica, Labels::Old);
        let running = Prometheus::start_with(&dirs[0], &format!("replica-{replica}"), &config);
        await_push(&pushed, replica);
        running
    });
    thread::sleep(APART);
    let from = now_ms() - INTERVAL.as_millis() as i64;
    for replica in [first, 1 - first] {
        replicas[replica].reload(&config(replica, Labels::New));
        thread::sleep(APART);
    }
    let period = [from, now_ms()];
    for text in ["sum by (job) (work)", "count by (job) (up)", r#"count by (job) (work{team="a"})"#]
    {
        let look = || storages.each_ref().map(|it| query(it, text, period));
        let [through, directly] = arrived(2 * INTERVAL, look, |[one, other]| one != other);
        assert!(directly.len() >= 10, "{text}: {directly:?}");
        assert_eq!(through, directly, "{text}");
    }
    assert_eq!(storages[0].metric("prometheus_tsdb_out_of_order_samples_total"), 0.0);
    signals.assert_quiet();
}

#[test]
fn a_relabelling_that_reaches_the_promoted_replica_first_doubles_no_sum() {
    assert_rollout_as_written_directly("rollout-promoted", 0);
}

#[test]
fn a_relabelling_that_reaches_the_standby_first_doubles_no_sum() {
    assert_rollout_as_written_directly("rollout-standby", 1);
}
