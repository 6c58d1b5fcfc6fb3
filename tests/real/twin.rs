//! While the promoted replica is well, the storage has exactly what that one would have written directly.
//!
//! Pods move, a rule records where they are, an exporter stamps its samples as cAdvisor does, and the standby
//! alone fails at a target. Both the promoted replica's direct copy and the proxy's output are recorded.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;
use std::thread;
use std::time::Duration;

use crate::http;
use crate::listener::Listener;
use crate::program::{LOCAL, free_port, fresh_dir};
use crate::prometheus::Prometheus;
use crate::proxy::{Place, Proxy};
use crate::recorder::{Labels, REPLICA_LABEL, Recorder};
use crate::scenes::serve_pages;
use crate::signals::Signals;
use crate::stage::note;
use crate::target::now_ms;
use crate::wait::{arrived, await_that};

/// Long enough that a busy machine does not make a scrape fail, or leave one out.
const INTERVAL_MS: i64 = 5_000;
/// The comparison begins with the standby's first sample.
const WATCHED: Duration = Duration::from_secs(60);
const PODS: i64 = 20;
const POD_STAYS_MS: i64 = 17_000;

const RULES: &str = "groups:
- name: pods
  rules:
  - {record: pod_node, expr: 'max by (pod, node) (pod_info)'}
  - {record: busiest, expr: 'topk(3, container_load)'}
  - {record: targets_down, expr: 'count by (job) (up == 0)'}
";

/// Returns the time of a container's last housekeeping. They are two to four thirds of an interval apart.
fn housekept_at(container: i64, now: i64) -> i64 {
    let of_round =
        |round: i64| round * INTERVAL_MS + container * 211 + round * 7_919 % (INTERVAL_MS / 3);
    (0..)
        .map(|back| of_round(now / INTERVAL_MS - back))
        .find(|it| *it <= now)
        .expect("it is endless")
}

/// Returns `None` where the scrape fails.
fn page(path: &str, now: i64) -> Option<String> {
    let mut page = String::new();
    for pod in 0..PODS {
        let (node, at) = ((now + pod * POD_STAYS_MS / PODS) / POD_STAYS_MS, housekept_at(pod, now));
        match path {
            "/flaky/1" if now / (3 * INTERVAL_MS) % 2 == 0 => return None,
            "/containers/0" | "/containers/1" => {
                writeln!(page, "container_load{{pod=\"{pod}\"}} {} {at}", at % 97)
            }
            "/pods/0" | "/pods/1" => writeln!(page, "pod_info{{pod=\"{pod}\",node=\"{node}\"}} 1"),
            _ => writeln!(page, "work{{part=\"{pod}\"}} {now}"),
        }
        .expect("text");
    }
    Some(page)
}

fn config(replica: usize, exporter: SocketAddr, rules: &str, writes: &[SocketAddr]) -> String {
    let mut config = format!(
        "global:\n  scrape_interval: {INTERVAL_MS}ms\n  evaluation_interval: {INTERVAL_MS}ms\n  \
         external_labels: {{{REPLICA_LABEL}: k8s-{replica}}}\nrule_files: ['{rules}']\nscrape_configs:\n"
    );
    for job in ["pods", "containers", "flaky"] {
        let target = format!("static_configs: [{{targets: ['{exporter}']}}]");
        writeln!(config, "- {{job_name: {job}, metrics_path: /{job}/{replica}, {target}}}")
            .expect("text");
    }
    config.push_str("remote_write:\n");
    for write in writes {
        let queue = "queue_config: {min_shards: 2, batch_send_deadline: 2s}";
        writeln!(config, "- {{url: 'http://{write}/api/v1/write', {queue}}}").expect("text");
    }
    config
}

/// Returns each acknowledged sample of a period with its labels, its time and its value's bits.
fn samples(recorder: &Recorder, period: &Range<i64>) -> BTreeSet<(Labels, i64, u64)> {
    let mut all = BTreeSet::new();
    for (labels, samples) in recorder.record() {
        let meant = samples.iter().filter(|it| it.is_acknowledged() && period.contains(&it.time));
        all.extend(meant.map(|it| (labels.clone(), it.time, it.bits)));
    }
    all
}

/// Starts a proxy with default flags for a pair with a replica label. Returns its admin address too.
pub fn start_proxy(dir: &Path, storage: &Recorder) -> (Proxy, SocketAddr) {
    let [address, admin] = [(); 2].map(|()| SocketAddr::new(LOCAL, free_port()));
    let line = format!("--listen {address} --admin {admin} --remote http://{}", storage.address());
    let (dir, args) = (dir.to_owned(), line.split(' ').map(str::to_owned).collect());
    (Proxy::start_at(Place { dir, name: "node".into(), address, by: Vec::new(), args }), admin)
}

pub fn await_push(recorder: &Recorder, replica: usize) {
    await_that("a push of the replica is acknowledged", || {
        let mut all = recorder.record().into_values().flatten();
        all.any(|it| it.replica == Some(replica) && it.is_acknowledged())
    });
}

#[test]
fn while_the_promoted_replica_is_well_the_storage_equals_its_direct_copy_and_the_status_is_quiet() {
    let (dir, local) = (fresh_dir("twin"), || SocketAddr::new(LOCAL, free_port()));
    let (exporter, rules, stored_at) = (
        Listener::open(LOCAL, |stream| serve_pages(stream, |path| page(path, now_ms()))),
        dir.join("rules.yml"),
        local(),
    );
    fs::write(&rules, RULES).expect("a file for the rules");
    // The direct copy keeps its replica label, so one storage has room for both.
    let storage = Prometheus::start_storage(&dir, stored_at.port());
    let [direct, proxied] = [(); 2].map(|()| Recorder::start(stored_at));
    let (proxy, admin) = start_proxy(&dir, &proxied);
    let signals = Signals::watch(&dir, [&proxy]);
    let pushed = Recorder::start(proxy.address());
    let writes = [pushed.address(), direct.address()];
    let replicas = [&writes[..], &writes[..1]].into_iter().enumerate().map(|(replica, writes)| {
        let config = config(replica, exporter.address(), &rules.to_string_lossy(), writes);
        let running = Prometheus::start_with(&dir, &format!("replica-{replica}"), &config);
        await_push(&pushed, replica);
        running
    });
    let _replicas = Vec::from_iter(replicas);
    let joined = pushed.record().into_values().flatten().filter(|it| it.replica == Some(1));
    let joined = joined.map(|it| it.time).min().expect("it has pushed");

    let sum = |name: &str| -> f64 {
        let page = http::get(admin.port(), "/metrics").expect("its metrics");
        page.lines()
            .filter(|it| it.starts_with(name))
            .filter_map(|it| it.rsplit(' ').next()?.parse::<f64>().ok())
            .sum()
    };
    thread::sleep(WATCHED);
    let period = joined..now_ms();
    let look = || [&direct, &proxied].map(|it| samples(it, &period));
    let [directly, through] = arrived(Duration::from_secs(15), look, |[one, other]| one != other);
    note(
        "twin",
        &format_args!("{} samples directly, {} through the proxy", directly.len(), through.len()),
    );
    let differing = Vec::from_iter(directly.symmetric_difference(&through).take(8));
    assert!(differing.is_empty(), "{differing:#?}");

    let count = |all: &BTreeSet<(Labels, i64, u64)>, name: &str| {
        all.iter().filter(|it| it.0["__name__"] == name).count()
    };
    assert!(
        ["pod_info", "pod_node", "busiest", "container_load"]
            .iter()
            .all(|it| count(&through, it) > 20)
    );
    assert!(count(&samples(&pushed, &period), "targets_down") > 0, "the standby has failed");
    assert_eq!(sum("highlander_source_samples_filled_total"), 0.0);
    assert_eq!(sum("highlander_source_samples_missed_total"), 0.0);
    assert_eq!(storage.metric("prometheus_tsdb_out_of_order_samples_total"), 0.0);
    // The standby's failing target is a fault of its own.
    let status = http::get_json(admin.port(), "/api/v1/status");
    let wrong = status["wrong"].as_array().expect("a list");
    assert!(wrong.iter().all(|it| it.to_string().contains("flaky")), "{wrong:#?}");
    signals.explain(&["lacking_targets"]);
    signals.assert_quiet();
}
