//! A pair lives through its ordinary days, and queries at the storage give what they give at a server
//! that never failed.
//!
//! Counting the rounds of each series would miss what this judge is for: two forms of one target that
//! double a sum, or the rule results of a replica that has just started. The proxy has no flag but its
//! addresses. Each day is played twice, once for each [`Naming`].
//!
//! Both replicas are young here, so no day disturbs one before the other's rules have warmed up. One
//! difference is allowed: a series that a restart has renamed lingers for five minutes, as it does
//! after the restart of a single Prometheus.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use crate::http;
use crate::listener::Listener;
use crate::program::{LOCAL, free_port, fresh_dir};
use crate::prometheus::{Edition, Prometheus};
use crate::proxy::Proxy;
use crate::scenes::serve_pages;
use crate::series::Sample;
use crate::target::now_ms;
use crate::wait::{arrived, await_that};

/// The interval of scrapes and rules. It is long enough that a busy machine makes no scrape fail.
const INTERVAL: i64 = 5;
/// The range of each `rate`, in seconds.
const RANGE: i64 = 45;
/// The `for` of the alert, in seconds.
const PENDING: i64 = 25;
/// The seconds that a slow restart takes, long enough for a failover.
const DOWN: i64 = 25;
/// The seconds between the two reloads of a relabelling: more than the default `--hold-window`.
const ROLLOUT: i64 = 130;
const TARGETS: usize = 4;
/// A failover shifts the scrapes, and `rate` may then miss an interval at the edge of its range. A lost
/// or doubled target is a quarter.
const RATE_ERROR_MAX: f64 = 0.15;

/// Replica `A` starts first, and has the higher weight if there are weights.
const A: usize = 0;
const B: usize = 1;

/// How the proxy can tell the replicas apart.
#[derive(Clone, Copy, Debug)]
enum Naming {
    /// Both have one URL, and differ in `prometheus_replica`.
    Label,
    /// They have the README's weights and names, and no external label.
    Weights,
}

/// A query, and how far the storage's result may be off, as a fraction.
struct Question {
    query: String,
    error_max: f64,
}

/// Questions whose answers no day changes.
fn questions() -> Vec<Question> {
    vec![
        Question::exact("sum by (team) (memory_bytes)"),
        Question::exact("count(up)"),
        Question::exact("count by (alertstate) (ALERTS)"),
        Question::rate(&format!("sum(rate(work_total[{RANGE}s]))")),
        Question::rate("sum(job:work:rate)"),
    ]
}

/// Questions about the histogram, whose buckets Prometheus 3 names differently.
fn bucket_questions() -> Vec<Question> {
    vec![Question::exact("count(wait_seconds_bucket)"), quantile()]
}

fn quantile() -> Question {
    let rate = format!("rate(wait_seconds_bucket[{RANGE}s])");
    Question::rate(&format!("histogram_quantile(0.9, sum by (le) ({rate}))"))
}

/// A pair, the proxy, a storage, and the targets. All times are seconds since 1970.
struct Day {
    dir: PathBuf,
    naming: Naming,
    exporter: Listener,
    storage: Prometheus,
    proxy: Proxy,
    replicas: [Option<Prometheus>; 2],
}

impl Day {
    /// Plays a day with each naming, side by side.
    fn play(name: &str, edition: Edition, story: impl Fn(Day) + Sync) {
        thread::scope(|scope| {
            for naming in [Naming::Label, Naming::Weights] {
                let (name, story) = (format!("day-{name}-{naming:?}").to_lowercase(), &story);
                scope.spawn(move || story(Day::begin(&name, naming, edition)));
            }
        });
    }

    /// Returns when `A` is stored, and `B` has scraped each target.
    fn begin(name: &str, naming: Naming, edition: Edition) -> Day {
        let (dir, began_ms) = (fresh_dir(name), now_ms());
        fs::write(dir.join("rules.yml"), rules().to_string()).expect("a file for the rules");
        let exporter = Listener::open(LOCAL, move |it| serve_pages(it, |_| Some(page(began_ms))));
        let storage = Prometheus::start_storage(&dir, free_port());
        let proxy = Proxy::start(&dir, storage.port(), &[]);
        let mut day = Day { dir, naming, exporter, storage, proxy, replicas: [None, None] };
        day.start(A, edition);
        await_targets(&day.storage);
        day.start(B, edition);
        await_targets(day.replica(B));
        day
    }

    fn replica(&self, replica: usize) -> &Prometheus {
        self.replicas[replica].as_ref().expect("it runs")
    }

    /// A second start finds the data of the first.
    fn start(&mut self, replica: usize, edition: Edition) {
        let (name, config) = (format!("replica-{replica}"), self.config(replica).to_string());
        self.replicas[replica] = Some(Prometheus::start_as(&self.dir, &name, edition, &config));
    }

    /// Restarts a replica as Prometheus 3, after it has been down for some seconds.
    fn restart(&mut self, replica: usize, down: i64) {
        self.replicas[replica].take().expect("it runs").stop();
        pass(down);
        self.start(replica, Edition::New);
    }

    /// Gives each target of a replica one more label, by a reload.
    fn relabel(&self, replica: usize) {
        let mut config = self.config(replica);
        config["scrape_configs"][0]["relabel_configs"] =
            json!([{"target_label": "team", "replacement": "shop"}]);
        self.replica(replica).reload(&config.to_string());
    }

    /// Starts a third server, which sends nothing.
    fn start_bystander(&self) -> Prometheus {
        let config = self.scrape_config("bystander").to_string();
        let server = Prometheus::start_with(&self.dir, "bystander", &config);
        await_targets(&server);
        server
    }

    fn config(&self, replica: usize) -> Value {
        let (name, weight) = [("a", 50), ("b", 10)][replica];
        let mut config = self.scrape_config(name);
        let mut url = format!("http://{}/api/v1/write", self.proxy.address());
        match self.naming {
            Naming::Label => {
                config["global"]["external_labels"] = json!({"prometheus_replica": name});
            }
            Naming::Weights => {
                url += &format!("?highlander_weight={weight}&highlander_source={name}")
            }
        }
        config["remote_write"] = json!([{"url": url}]);
        config
    }

    /// The server's name is in the path, so that each server scrapes at other moments.
    fn scrape_config(&self, name: &str) -> Value {
        let (interval, address) = (format!("{INTERVAL}s"), self.exporter.address().to_string());
        let target =
            |it| json!({"targets": [address], "labels": {"instance": format!("app-{it}")}});
        json!({
            "global": {"scrape_interval": interval, "evaluation_interval": interval},
            "rule_files": ["rules.yml"],
            "scrape_configs": [{
                "job_name": "app",
                "metrics_path": format!("/{name}"),
                "static_configs": Vec::from_iter((0..TARGETS).map(target)),
            }],
        })
    }

    /// Asserts that the storage answers as `truth` does, in each second of each period.
    fn judge(&self, truth: &Prometheus, asked: &[(Vec<Question>, Range<i64>)]) {
        let look = || {
            let all = asked.iter().flat_map(|(all, period)| all.iter().map(move |it| (it, period)));
            Vec::from_iter(
                all.filter_map(|(it, period)| it.difference(&self.storage, truth, period)),
            )
        };
        // A batch waits for five seconds, and a standby's for the promoted replica's.
        let differences = arrived(seconds(3 * INTERVAL), look, |it| !it.is_empty());
        assert!(
            differences.is_empty(),
            "{}:\n{}\n{}",
            self.dir.display(),
            differences.join("\n"),
            self.proxy.hand_overs().join("\n")
        );
        let fired = r#"count(last_over_time(ALERTS{alertstate="firing"}[1h]))"#;
        assert!(value_now(truth, fired).is_some(), "no alert has fired");
    }

    /// Asks all questions about the time from `from` until now.
    fn judge_all(&self, truth: &Prometheus, from: i64) {
        self.judge(truth, &[(questions(), from..now()), (bucket_questions(), from..now())]);
    }
}

impl Question {
    fn exact(query: &str) -> Question {
        Question { query: query.to_owned(), error_max: 0.0 }
    }

    fn rate(query: &str) -> Question {
        Question { query: query.to_owned(), error_max: RATE_ERROR_MAX }
    }

    /// Describes the seconds in which two servers' answers differ, if there are any.
    fn difference(
        &self,
        storage: &Prometheus,
        truth: &Prometheus,
        period: &Range<i64>,
    ) -> Option<String> {
        let [stored, expected] = [storage, truth].map(|it| self.answers(it, period));
        assert!(!expected.is_empty(), "nothing was compared: {}", self.query);
        let is_wrong = |key: &&(i64, String)| match (stored.get(key), expected.get(key)) {
            (Some(it), Some(right)) if it.is_nan() && right.is_nan() => false,
            (Some(it), Some(right)) => it.is_nan() || (it - right).abs() > self.error_max * right,
            _ => true,
        };
        let wrong = BTreeSet::from_iter(stored.keys().chain(expected.keys()).filter(is_wrong));
        let (first, last) = (*wrong.first()?, *wrong.last()?);
        Some(format!(
            "{}: {} wrong results from {} to {} of {period:?}; the first is {} {:?} for {:?}",
            self.query,
            wrong.len(),
            first.0,
            last.0,
            first.1,
            stored.get(first),
            expected.get(first),
        ))
    }

    /// Returns a server's results by second and labels.
    fn answers(&self, server: &Prometheus, period: &Range<i64>) -> BTreeMap<(i64, String), f64> {
        let (query, from, to) = (http::escape(&self.query), period.start, period.end - 1);
        let path = format!("/api/v1/query_range?query={query}&start={from}&end={to}&step=1");
        let answer = http::get_json(server.port(), &path);
        let all = answer["data"]["result"].as_array().expect("a list").iter().flat_map(|series| {
            Sample::all_of(series)
                .map(|it| ((it.at_ms / 1000, series["metric"].to_string()), it.value))
        });
        all.collect()
    }
}

fn rules() -> Value {
    json!({"groups": [{"name": "app", "rules": [
        {"record": "job:work:rate", "expr": format!("sum by (job) (rate(work_total[{RANGE}s]))")},
        {"alert": "MemoryInUse", "expr": "memory_bytes > 0", "for": format!("{PENDING}s")},
    ]}]})
}

/// The counters follow the clock, so they are the same for each server.
fn page(began_ms: i64) -> String {
    let count = now_ms() - began_ms;
    let mut page = format!(
        "memory_bytes 100\n# TYPE work_total counter\nwork_total {count}\n\
         # TYPE wait_seconds histogram\nwait_seconds_sum {count}\nwait_seconds_count {count}\n"
    );
    for (bound, percent) in [("0.5", 50), ("1", 80), ("2.5", 85), ("5", 97), ("+Inf", 100)] {
        writeln!(page, "wait_seconds_bucket{{le=\"{bound}\"}} {}", count * percent / 100)
            .expect("a string takes everything");
    }
    page
}

fn value_now(server: &Prometheus, query: &str) -> Option<f64> {
    let answer =
        http::get_json(server.port(), &format!("/api/v1/query?query={}", http::escape(query)));
    answer["data"]["result"][0]["value"][1].as_str()?.parse().ok()
}

fn await_targets(server: &Prometheus) {
    await_that("the server has each target", || {
        value_now(server, "sum(up)") >= Some(TARGETS as f64)
    });
}

/// Waits until the rules of the servers that run have their whole range, and their alerts fire.
/// Returns the time from which all of them give the same answers.
fn warm_up() -> i64 {
    pass(RANGE + INTERVAL);
    let warm = now();
    pass(INTERVAL);
    warm
}

fn now() -> i64 {
    now_ms() / 1000
}

fn seconds(count: i64) -> Duration {
    Duration::from_secs(count.unsigned_abs())
}

fn pass(count: i64) {
    thread::sleep(seconds(count));
}

/// Restarts the promoted replica, and watches until its rules have warmed up again.
fn restart_the_promoted_replica(name: &str, down: i64) {
    Day::play(name, Edition::New, |mut day| {
        let from = warm_up();
        day.restart(A, down);
        pass(RANGE);
        day.judge_all(day.replica(B), from);
    });
}

#[test]
fn a_quick_restart_of_the_promoted_replica_changes_no_answer() {
    restart_the_promoted_replica("quick", 0);
}

#[test]
fn a_slow_restart_of_the_promoted_replica_changes_no_answer() {
    restart_the_promoted_replica("slow", DOWN);
}

#[test]
fn restarts_of_the_standby_change_no_answer() {
    Day::play("standby", Edition::New, |mut day| {
        let from = now();
        pass(PENDING + 2 * INTERVAL);
        for down in [0, DOWN] {
            day.restart(B, down);
            pass(PENDING + 2 * INTERVAL);
        }
        day.judge_all(day.replica(A), from);
    });
}

#[test]
fn an_upgrade_from_prometheus_2_to_3_mixes_no_buckets() {
    Day::play("upgrade", Edition::Old, |mut day| {
        let truth = day.start_bystander();
        day.restart(B, 0);
        // Its database has the scrapes before the restart, but with the old buckets.
        await_that("the standby has the new buckets", || {
            value_now(day.replica(B), r#"count(wait_seconds_bucket{le="1.0"})"#)
                == Some(TARGETS as f64)
        });
        let upgraded = now();
        let from = warm_up();
        let is_old = value_now(&day.storage, r#"count(wait_seconds_bucket{le="1"})"#).is_some();
        assert!(is_old, "/usr/bin/prometheus is no Prometheus 2");
        // The standby's first stored scrape lies up to an interval before or after the stop.
        let renamed = now() - INTERVAL..now() + 2 * INTERVAL;
        day.restart(A, 2 * INTERVAL);
        pass(RANGE + INTERVAL);
        let new_buckets = Question::exact(r#"count(wait_seconds_bucket{le!~"1|5"})"#);
        day.judge(
            &truth,
            &[
                (questions(), from..now()),
                (bucket_questions(), upgraded + 2 * INTERVAL..renamed.start),
                (vec![new_buckets], renamed.end..now()),
                (vec![quantile()], renamed.end + RANGE..now()),
            ],
        );
    });
}

/// Relabels one replica long before the other. The promoted one never fails.
fn relabel_in_turn(name: &str, [first, second]: [usize; 2]) {
    Day::play(name, Edition::New, |day| {
        let from = now();
        // Until the proxy has compared the two, and knows them as a pair.
        pass(4 * INTERVAL);
        day.relabel(first);
        pass(ROLLOUT);
        let reloaded = now();
        day.relabel(second);
        await_that("both replicas have the new label", || {
            let has_label = |it| value_now(day.replica(it), r#"count(up{team="shop"})"#);
            [A, B].map(has_label) == [Some(TARGETS as f64); 2]
        });
        pass(3 * INTERVAL);
        let settled = now();
        pass(INTERVAL);
        // A reload costs a round or two. A standby that has the new labels rightly fills them in.
        let until = if second == A { reloaded } else { now() };
        let counts = ["sum by (team) (memory_bytes)", "count(up)"].map(Question::exact).into();
        let asked = [
            (questions(), from..until),
            (bucket_questions(), from..until),
            (counts, settled..now()),
        ];
        day.judge(day.replica(A), &asked);
    });
}

#[test]
fn a_relabelling_that_reaches_the_standby_first_changes_no_answer() {
    relabel_in_turn("standby-first", [B, A]);
}

#[test]
fn a_relabelling_that_reaches_the_promoted_replica_first_changes_no_answer() {
    relabel_in_turn("promoted-first", [A, B]);
}
