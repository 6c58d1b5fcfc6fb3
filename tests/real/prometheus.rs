//! A real Prometheus: a replica that scrapes the target and writes through the proxy, or a storage
//! that accepts remote writes. A vmagent can replace a replica: it reads the same scrape
//! configuration, and speaks the same protocol.

use std::fmt::Write as _;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;

use crate::http;
use crate::program::{Program, free_port};
use crate::series::{JOB, Sample, Series};
use crate::target::Target;
use crate::wait::await_that;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Edition {
    /// The machine's own release: 2.x on Debian 12.
    Old,
    /// 3.x, installed by `.ci/peers`.
    New,
    /// The machine's own vmagent instead of a Prometheus. It keeps no samples that could be
    /// queried.
    Agent,
    /// A vmagent that speaks zstd, installed by `.ci/peers`.
    NewAgent,
}

impl Edition {
    fn binary(self) -> PathBuf {
        match self {
            Edition::Old => PathBuf::from("/usr/bin/prometheus"),
            Edition::New => peer("prometheus"),
            Edition::Agent => PathBuf::from("/usr/bin/vmagent"),
            Edition::NewAgent => peer("vmagent"),
        }
    }

    pub fn is_agent(self) -> bool {
        matches!(self, Edition::Agent | Edition::NewAgent)
    }
}

/// A program that `.ci/peers` has installed.
pub fn peer(name: &str) -> PathBuf {
    let default = || Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("peers");
    std::env::var_os("HIGHLANDER_PEERS").map_or_else(default, PathBuf::from).join(name)
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Batches {
    /// The defaults of Prometheus: up to 2000 samples (500 in 2.x), or after five seconds.
    Default,
    /// Batches so small that every shard sends at every scrape. Then the samples stored before a
    /// cut do not depend on which shard's five seconds were just over, and a failover can be
    /// measured in scrapes.
    EachScrape,
}

impl Batches {
    /// The longest usual time from the scrape of a sample into the storage.
    pub fn arrival_max(self) -> Duration {
        match self {
            Batches::Default => Duration::from_secs(8),
            Batches::EachScrape => Duration::from_secs(4),
        }
    }
}

/// The usual scrape interval. A busy machine delays a scrape by a small part of it.
pub const SCRAPE_SECONDS: u32 = 2;
pub const SCRAPE_MS: i64 = 1000 * SCRAPE_SECONDS as i64;

/// The least time between the scrapes of two replicas that are apart. A busy machine delays a scrape by
/// less.
const APART_MS: i64 = 250;

/// Settings of a replica.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The number above 0 that its values contain.
    pub replica: u64,
    pub edition: Edition,
    /// The parameters of its remote-write URL, e.g. `highlander_weight=50`.
    pub parameters: &'static str,
    /// The number of shards is fixed, so that a test knows what it tests.
    pub shards: u32,
    pub scrape_seconds: u32,
    pub batches: Batches,
    /// The replica speaks remote write 2.0.
    pub version_2: bool,
    /// The value of its external label `prometheus_replica`; empty for none.
    pub replica_label: &'static str,
    /// Changes the phase of the scrapes, which Prometheus derives from the target's URL.
    pub salt: u32,
}

impl Setup {
    /// A replica of the machine's own release with one shard, and defaults for the rest.
    pub fn new(replica: u64, parameters: &'static str) -> Setup {
        Setup {
            replica,
            edition: Edition::Old,
            parameters,
            shards: 1,
            scrape_seconds: SCRAPE_SECONDS,
            batches: Batches::Default,
            version_2: false,
            replica_label: "",
            salt: 0,
        }
    }

    /// The scrape configuration, as both programs read it.
    fn scrape_config(&self, target: u16) -> String {
        let Setup { replica, scrape_seconds, salt, replica_label, .. } = self;
        let external = match replica_label.is_empty() {
            true => String::new(),
            false => format!(
                "  external_labels: {{prometheus: k8s, prometheus_replica: {replica_label}}}\n"
            ),
        };
        format!(
            "global:\n  scrape_interval: {scrape_seconds}s\n  scrape_timeout: {scrape_seconds}s\n{external}\
             scrape_configs:\n- job_name: load\n  metrics_path: /replica/{replica}\n  \
             params: {{salt: ['{salt}']}}\n  static_configs: [{{targets: ['127.0.0.1:{target}']}}]\n"
        )
    }

    /// The remote write configuration of a Prometheus: each address gets all samples.
    fn write_config(&self, writes: &[SocketAddr]) -> String {
        let entries = writes.iter().map(|write| self.write_entry(*write));
        format!("remote_write:\n{}", entries.collect::<String>())
    }

    fn write_entry(&self, write: SocketAddr) -> String {
        let mut config = format!("- url: '{}'\n", self.write_url(write));
        if self.version_2 {
            config.push_str("  protobuf_message: io.prometheus.write.v2.Request\n");
        }
        let shards = self.shards;
        write!(config, "  queue_config: {{min_shards: {shards}, max_shards: {shards}")
            .expect("a string");
        match self.batches {
            Batches::Default => {}
            Batches::EachScrape => {
                config.push_str(", max_samples_per_send: 20, batch_send_deadline: 1s")
            }
        }
        config.push_str("}\n");
        config
    }

    fn write_url(&self, write: SocketAddr) -> String {
        format!("http://{write}/api/v1/write?{}", self.parameters)
    }
}

/// A running Prometheus, or a vmagent in its place.
pub struct Prometheus {
    program: Program,
    edition: Edition,
    port: u16,
    config_file: PathBuf,
}

impl Prometheus {
    /// Starts a replica that scrapes `target` and writes to each of `writes`. A second start in the
    /// same directory finds the data of the first.
    pub fn start(dir: &Path, setup: &Setup, target: &Target, writes: &[SocketAddr]) -> Prometheus {
        let name = format!("replica-{}-salt-{}", setup.replica, setup.salt);
        let scrapes = setup.scrape_config(target.port());
        if setup.edition.is_agent() {
            let urls: Vec<String> = writes.iter().map(|write| setup.write_url(*write)).collect();
            return run_agent(dir, &name, setup.edition, &scrapes, &urls);
        }
        let config = scrapes + &setup.write_config(writes);
        run(dir, &name, setup.edition, free_port(), &config, &[])
    }

    /// Starts a replica whose scrapes are well apart from those of `others`, and notes in `setup`
    /// the salt that did it. Samples scraped in the same millisecond show no order; in real
    /// installations the host names keep the phases apart.
    pub fn start_apart(
        dir: &Path,
        setup: &mut Setup,
        others: &[u64],
        target: &Target,
        writes: &[SocketAddr],
    ) -> Prometheus {
        let interval_ms = i64::from(setup.scrape_seconds) * 1000;
        let await_scrape = |replica: u64, seen: usize| {
            await_that("the replica scrapes", || target.scrapes_ms(replica).len() > seen);
        };
        others.iter().for_each(|other| await_scrape(*other, 0));
        for salt in 0..20 {
            setup.salt = salt;
            let seen = target.scrapes_ms(setup.replica).len();
            let started = Prometheus::start(dir, setup, target, writes);
            await_scrape(setup.replica, seen);
            let phase = |replica| target.scrapes_ms(replica).last().map(|ms| ms % interval_ms);
            let own = phase(setup.replica);
            let apart = others.iter().all(|other| match (own, phase(*other)) {
                (Some(a), Some(b)) => {
                    let distance = (a - b).rem_euclid(interval_ms);
                    distance.min(interval_ms - distance) > APART_MS
                }
                _ => panic!("a replica that has not scraped yet has no phase"),
            });
            if apart {
                return started;
            }
            started.kill();
        }
        panic!("no salt brings the scrapes apart");
    }

    /// Starts a Prometheus 3.x with this configuration. A second start under the same name finds the
    /// data of the first.
    pub fn start_with(dir: &Path, name: &str, config: &str) -> Prometheus {
        Prometheus::start_on(dir, name, free_port(), config)
    }

    /// Like [`Prometheus::start_with`], for any release of Prometheus.
    pub fn start_as(dir: &Path, name: &str, edition: Edition, config: &str) -> Prometheus {
        run(dir, name, edition, free_port(), config, &[])
    }

    pub fn start_on(dir: &Path, name: &str, port: u16, config: &str) -> Prometheus {
        run(dir, name, Edition::New, port, config, &[])
    }

    pub fn reload(&self, config: &str) {
        // The last reload may still be reading the file.
        let next = self.config_file.with_extension("next");
        fs::write(&next, config).expect("a configuration file");
        fs::rename(next, &self.config_file).expect("both are in one folder");
        self.program.signal(Signal::HUP);
    }

    /// Starts a storage that accepts remote writes of both versions and scrapes nothing.
    pub fn start_storage(dir: &Path, port: u16) -> Prometheus {
        let config = "global: {scrape_interval: 15s}\n";
        let flags = ["--web.enable-remote-write-receiver"];
        run(dir, "prometheus-storage", Edition::New, port, config, &flags)
    }

    /// Starts a server that takes remote writes, also out of order within this window.
    pub fn start_receiver(dir: &Path, name: &str, window: &str) -> Prometheus {
        Prometheus::start_receiver_with(dir, name, window, "")
    }

    /// `more` has further lines of its configuration.
    pub fn start_receiver_with(dir: &Path, name: &str, window: &str, more: &str) -> Prometheus {
        let config = format!("storage: {{tsdb: {{out_of_order_time_window: {window}}}}}\n{more}");
        run(
            dir,
            name,
            Edition::New,
            free_port(),
            &config,
            &["--web.enable-remote-write-receiver", "--enable-feature=native-histograms"],
        )
    }

    /// All samples of the scraped job in its own storage.
    pub fn samples(&self) -> Series {
        self.samples_of(JOB)
    }

    pub fn samples_of(&self, selector: &str) -> Series {
        let query = http::escape(&format!("{selector}[1d]"));
        let answer = http::get_json(self.port, &format!("/api/v1/query?query={query}"));
        let mut series = Series::default();
        for one in answer["data"]["result"].as_array().expect("a list") {
            series.add(&one["metric"], Sample::all_of(one));
        }
        series
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// The sum of one of its own metrics over all labels.
    pub fn metric(&self, name: &str) -> f64 {
        http::metric(self.port, name, "")
    }

    /// A request of the replica was accepted.
    pub fn has_sent(&self) -> bool {
        self.metric(match self.edition {
            Edition::Old | Edition::New => "prometheus_remote_storage_samples_total",
            Edition::Agent | Edition::NewAgent => "vmagent_remotewrite_blocks_sent_total",
        }) > 0.0
    }

    /// Asserts that none of its samples was refused or dropped.
    pub fn assert_nothing_failed(&self) {
        if self.edition.is_agent() {
            let name = "vmagent_remotewrite_packets_dropped_total";
            assert_eq!(self.metric(name), 0.0, "{name}");
            return;
        }
        for kind in ["samples", "metadata", "exemplars", "histograms"] {
            for outcome in ["failed", "dropped"] {
                let name = format!("prometheus_remote_storage_{kind}_{outcome}_total");
                assert_eq!(self.metric(&name), 0.0, "{name}");
            }
        }
    }

    /// The number of samples that it sent again.
    pub fn samples_retried(&self) -> f64 {
        self.metric("prometheus_remote_storage_samples_retried_total")
    }

    pub fn kill(mut self) {
        self.program.kill();
    }

    /// Ends the program in good order, so that it sends its last samples.
    pub fn stop(mut self) {
        // A Prometheus flushes for up to a minute while the endpoint is away.
        self.program.stop(Duration::from_secs(70));
    }

    /// Stops the process, as on an overloaded machine: its connections stay open and silent.
    pub fn freeze(&self) {
        self.program.signal(Signal::STOP);
    }

    pub fn thaw(&self) {
        self.program.signal(Signal::CONT);
    }
}

fn run(
    dir: &Path,
    name: &str,
    edition: Edition,
    port: u16,
    config: &str,
    flags: &[&str],
) -> Prometheus {
    let file = dir.join(format!("{name}.yml"));
    fs::write(&file, config).expect("a configuration file");
    let mut args = vec![
        format!("--config.file={}", file.display()),
        format!("--storage.tsdb.path={}", dir.join(format!("{name}.data")).display()),
        format!("--web.listen-address=127.0.0.1:{port}"),
        "--log.level=warn".to_owned(),
    ];
    args.extend(flags.iter().map(|flag| (*flag).to_owned()));
    let mut program = Program::start(dir, name, &edition.binary(), &args);
    program.await_ready(|| http::get(port, "/-/ready").is_ok());
    Prometheus { program, edition, port, config_file: file }
}

fn run_agent(
    dir: &Path,
    name: &str,
    edition: Edition,
    scrapes: &str,
    write_urls: &[String],
) -> Prometheus {
    let file = dir.join(format!("{name}.yml"));
    fs::write(&file, scrapes).expect("a configuration file");
    let port = free_port();
    let mut args = vec![
        format!("-promscrape.config={}", file.display()),
        format!("-remoteWrite.tmpDataPath={}", dir.join(format!("{name}.data")).display()),
        format!("-httpListenAddr=127.0.0.1:{port}"),
        "-loggerLevel=WARN".to_owned(),
    ];
    args.extend(write_urls.iter().map(|url| format!("-remoteWrite.url={url}")));
    let mut program = Program::start(dir, name, &edition.binary(), &args);
    program.await_ready(|| http::get(port, "/health").is_ok());
    Prometheus { program, edition, port, config_file: file }
}
