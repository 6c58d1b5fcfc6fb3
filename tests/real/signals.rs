//! The judge of signals: holds status, log and alerts against what a test knows to be true.
//!
//! A real Prometheus scrapes the nodes and evaluates `dist/alerts.yml`. Most alerts wait minutes
//! before they fire, so a pending one counts too: once the trouble is over, none may be left.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::http;
use crate::prometheus::Prometheus;
use crate::proxy::Proxy;

/// A loss is reported within this time.
pub const SAID_WITHIN: Duration = Duration::from_secs(60);
/// An incident that has recurred stays open for half as long again as its last pause.
const GREEN_WITHIN: Duration = Duration::from_secs(100);

/// The words with which the log reports a loss, and the causes that they may stand for.
const LOGGED_LOSSES: [(&str, &[&str]); 4] = [
    (" turned away: ", &["turned_away"]),
    (" given up: ", &["refused"]),
    (" were dropped: ", &["dropped"]),
    ("a held request is dropped", &["rejected", "denied"]),
];

/// Watches the nodes of one test.
pub struct Signals {
    watcher: Prometheus,
    admins: Vec<SocketAddr>,
    logs: Vec<PathBuf>,
    /// Kinds of faults, causes of losses and names of alerts that the test's world makes right.
    explained: RefCell<BTreeSet<&'static str>>,
}

impl Signals {
    pub fn watch<'p>(dir: &Path, nodes: impl IntoIterator<Item = &'p Proxy>) -> Signals {
        Signals::watch_at(dir, nodes.into_iter().map(|it| (it.admin(), it.log_file())))
    }

    /// Watches the nodes with these admin addresses and log files.
    pub fn watch_at(dir: &Path, nodes: impl IntoIterator<Item = (SocketAddr, PathBuf)>) -> Signals {
        let (admins, logs): (Vec<_>, _) = nodes.into_iter().unzip();
        let targets = Vec::from_iter(admins.iter().map(ToString::to_string));
        let config = format!(
            "global: {{scrape_interval: 3s, evaluation_interval: 3s}}\nrule_files: ['{}/dist/alerts.yml']\n\
             scrape_configs: [{{job_name: highlander, static_configs: [{{targets: {targets:?}}}]}}]\n",
            env!("CARGO_MANIFEST_DIR")
        );
        let watcher =
            Prometheus::start_with(dir, &format!("watcher-{}", admins[0].port()), &config);
        Signals { watcher, admins, logs, explained: RefCell::default() }
    }

    /// Declares kinds of faults, causes of losses, alerts or logged words that are true of this test's world.
    pub fn explain(&self, names: &[&'static str]) {
        self.explained.borrow_mut().extend(names);
    }

    /// Returns the status of each node that answers.
    pub fn statuses(&self) -> Vec<Value> {
        let pages = self.admins.iter().filter_map(|it| http::get_at(*it, "/api/v1/status").ok());
        pages.map(|it| serde_json::from_str(&it).expect("JSON")).collect()
    }

    /// Returns one label of each series in a query's result.
    fn labels(&self, query: &str, label: &str) -> BTreeSet<String> {
        let path = format!("/api/v1/query?query={}", http::escape(query));
        let answer = http::get_json(self.watcher.port(), &path);
        let all = answer["data"]["result"].as_array().expect("a vector").iter();
        all.map(|it| it["metric"][label].as_str().expect("each has it").to_owned()).collect()
    }

    /// Returns what is said, and is not explained by the test's world.
    fn unexplained(&self) -> Vec<String> {
        let (statuses, mut explained) = (self.statuses(), self.explained.borrow().clone());
        if statuses.len() < self.admins.len() {
            explained.extend(["HighlanderDown", "node_gone"]);
        }
        let losses = statuses.iter().flat_map(|it| it["losses"].as_array().into_iter().flatten());
        let causes = Vec::from_iter(losses.filter_map(|it| it["cause"].as_str()));
        if !causes.is_empty() && causes.iter().all(|it| explained.contains(it)) {
            explained.extend(["samples_lost", "HighlanderLosses", "HighlanderLosingSamples"]);
        }
        let mut said = self.labels("highlander_faults > 0", "kind");
        let has_faults = !said.is_empty();
        said.extend(self.labels(r#"ALERTS{alertname!="HighlanderFault"}"#, "alertname"));
        said.extend(self.labels(r#"ALERTS{alertname="HighlanderFault"}"#, "kind"));
        said.retain(|it| !explained.contains(it.as_str()));
        if self.labels("highlander_build_info", "instance").len() != statuses.len().max(1) {
            said.insert("the watcher does not see the running nodes".into());
        }
        for status in statuses.iter().filter(|_| !explained.contains("samples_lost")) {
            let is_green =
                |part: &str| matches!(status[part]["severity"].as_str(), Some("well" | "note"));
            let is_red = status["verdict"]["severity"] == "missing";
            if !is_green("missing") || is_red || !is_green("verdict") && !has_faults {
                said.insert(format!(
                    "{} {} {}",
                    status["verdict"], status["missing"]["text"], status["losses"]
                ));
            }
        }
        said.into_iter().collect()
    }

    /// Asserts the signals of a run in which nothing was lost: no critical alert has fired, the log
    /// reports no loss, and soon nothing is said that the test has not explained.
    pub fn assert_quiet(&self) {
        self.await_that(GREEN_WITHIN, || Some(self.unexplained()).filter(|it| !it.is_empty()));
        self.assert_no_loss_reported();
    }

    fn assert_no_loss_reported(&self) {
        let fired = r#"max_over_time(ALERTS{severity="critical",alertstate="firing"}[1d])"#;
        let mut fired = self.labels(fired, "alertname");
        fired.retain(|it| !self.explained.borrow().contains(it.as_str()));
        assert!(fired.is_empty(), "nothing was lost, but these have fired: {fired:?}");
        for log in self.logs.iter().map(|it| std::fs::read_to_string(it).expect("its log")) {
            for (words, causes) in LOGGED_LOSSES {
                let is_explained =
                    causes.iter().chain([&words]).any(|it| self.explained.borrow().contains(it));
                let line = log.lines().find(|it| it.contains(words) && !is_explained);
                assert_eq!(line, None, "nothing was lost, but the log says so");
            }
        }
    }

    /// Asserts that a loss which has just begun is said in time: in the status with its cause, in the
    /// log with these words, and by both alerts.
    pub fn assert_loss_said(&self, node: &Proxy, cause: &str, words: &str) {
        self.await_that(SAID_WITHIN, || {
            let is_listed = |it: &Value| {
                it["losses"][0]["cause"] == cause
                    && it["losses"][0]["words"].to_string().contains(words)
                    && it["missing"]["severity"] == "missing"
            };
            let alerts = self.labels(&format!(r#"ALERTS{{cause=~"|{cause}"}}"#), "alertname");
            let checks = [
                ("status", self.statuses().iter().all(is_listed)),
                ("log", node.log().contains(words)),
                (
                    "alerts",
                    ["HighlanderLosses", "HighlanderLosingSamples"]
                        .iter()
                        .all(|it| alerts.contains(*it)),
                ),
            ];
            checks
                .iter()
                .find(|(_, is_said)| !is_said)
                .map(|(place, _)| format!("no loss in the {place}"))
        });
    }

    /// Asserts that a fault which costs no data is said in time, in the status with these words and by
    /// its alert, and that nothing else is said.
    pub fn assert_fault_said(&self, kind: &'static str, words: &str) {
        self.await_fault(kind, words);
        self.explain(&[kind]);
        self.assert_quiet();
    }

    /// Asserts that samples which wait for an endpoint are said to wait, with these words for the
    /// reason, and not to be lost.
    pub fn assert_wait_said(&self, words: &str) {
        self.await_fault("endpoint", words);
        let waiting = "No loss is known, but samples are waiting for a storage";
        self.await_that(SAID_WITHIN, || {
            let mut headlines = self.statuses().into_iter().map(|it| it["missing"].clone());
            headlines.find(|it| it["text"] != waiting)
        });
        self.assert_no_loss_reported();
    }

    fn await_fault(&self, kind: &str, words: &str) {
        self.assert_soon(&format!(r#"ALERTS{{kind="{kind}"}}"#), SAID_WITHIN);
        self.await_that(SAID_WITHIN, || {
            let is_said = self.statuses().iter().any(|it| it["wrong"].to_string().contains(words));
            (!is_said).then_some(words)
        });
    }

    /// Asserts that this query has a result within `wait_max`.
    pub fn assert_soon(&self, query: &str, wait_max: Duration) {
        self.await_that(wait_max, || self.labels(query, "job").is_empty().then_some(query));
    }

    /// Waits until `complaint` has none.
    fn await_that<T: std::fmt::Debug>(
        &self,
        wait_max: Duration,
        complaint: impl Fn() -> Option<T>,
    ) {
        let deadline = Instant::now() + wait_max;
        while let Some(complaint) = complaint() {
            let wrong = || Vec::from_iter(self.statuses().iter().map(|it| it["wrong"].to_string()));
            assert!(Instant::now() < deadline, "signals: {complaint:?}; wrong: {:#?}", wrong());
            thread::sleep(Duration::from_secs(1));
        }
    }
}
