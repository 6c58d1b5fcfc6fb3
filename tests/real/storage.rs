//! A real storage: VictoriaMetrics, or a Prometheus that accepts remote writes.
//!
//! VictoriaMetrics accepts samples in any order, and keeps repeats as long as no deduplication is
//! configured: it shows the faults of a proxy. A Prometheus refuses samples out of order and
//! reports that to the sender; a repeated sample it keeps once. Its acknowledged samples survive a
//! `kill -9`; VictoriaMetrics loses those of the last seconds.

use std::path::{Path, PathBuf};

use rustix::process::Signal;
use serde_json::Value;

use crate::http;
use crate::program::{Program, free_port};
use crate::prometheus::{Prometheus, peer};
use crate::series::{JOB, LOAD, Sample, Series};
use crate::target::now_ms;
use crate::verdict::FILLED_MAX;
use crate::wait::await_that;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    /// The machine's own release of VictoriaMetrics.
    OldVictoria,
    /// A newer VictoriaMetrics, installed by `.ci/peers`.
    NewVictoria,
    /// Prometheus 3.x, installed by `.ci/peers`: the only storage here that keeps remote write
    /// 2.0.
    Prometheus,
}

/// A storage on a port and with data of its own.
pub struct Storage {
    kind: Kind,
    dir: PathBuf,
    port: u16,
    running: StorageProcess,
}

enum StorageProcess {
    Victoria(Program),
    Prometheus(Prometheus),
    Killed,
}

impl Storage {
    /// Starts a storage with its data in `dir`.
    pub fn start(dir: &Path, kind: Kind) -> Storage {
        let port = free_port();
        Storage { kind, dir: dir.to_owned(), port, running: run(dir, kind, port) }
    }

    pub fn kill(&mut self) {
        self.running = StorageProcess::Killed;
    }

    /// Starts the storage again on its old port and data.
    pub fn start_again(&mut self) {
        assert!(matches!(self.running, StorageProcess::Killed), "it was not killed");
        self.running = run(&self.dir, self.kind, self.port);
    }

    /// Stops the process, as on an overloaded machine: its connections stay open and silent.
    pub fn freeze(&self) {
        match &self.running {
            StorageProcess::Victoria(program) => program.signal(Signal::STOP),
            StorageProcess::Prometheus(prometheus) => prometheus.freeze(),
            StorageProcess::Killed => panic!("it was killed"),
        }
    }

    pub fn thaw(&self) {
        match &self.running {
            StorageProcess::Victoria(program) => program.signal(Signal::CONT),
            StorageProcess::Prometheus(prometheus) => prometheus.thaw(),
            StorageProcess::Killed => panic!("it was killed"),
        }
    }

    /// The port for queries, and for remote writes at `/api/v1/write`.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// All stored samples of the scraped job.
    pub fn samples(&self) -> Series {
        self.samples_of(JOB)
    }

    /// Waits until the storage has a scrape that is newer than this call.
    #[track_caller]
    pub fn await_fresh(&self) {
        let from_ms = now_ms();
        await_that("the storage is up to date", || self.samples_of("up").newest_ms() > from_ms);
    }

    /// Waits until the storage has more new scrapes of a replica than a standby would fill in.
    #[track_caller]
    pub fn await_run_of(&self, replica: u64) {
        let (from_ms, first) = (now_ms(), format!(r#"{LOAD}{{handler="/api/v1/part/00000"}}"#));
        await_that(&format!("replica {replica} is stored"), || {
            let stored = self.samples_of(&first);
            let all = stored.iter().flat_map(|(_, samples)| samples);
            all.filter(|it| it.at_ms > from_ms && it.replica() == replica).count() > FILLED_MAX
        });
    }

    fn samples_of(&self, selector: &str) -> Series {
        match &self.running {
            StorageProcess::Victoria(_) => self.export(selector),
            StorageProcess::Prometheus(prometheus) => prometheus.samples_of(selector),
            StorageProcess::Killed => panic!("it was killed"),
        }
    }

    fn export(&self, selector: &str) -> Series {
        // Without the flush, the latest samples are not found yet.
        http::get(self.port, "/internal/force_flush").expect("a flush");
        // `reduce_mem_usage` returns the blocks as they are stored, one line each; merged blocks
        // would hide repeated samples.
        let matching = http::escape(selector);
        let target = format!("/api/v1/export?reduce_mem_usage=1&match[]={matching}");
        let answer = http::get(self.port, &target).expect("an export");
        let mut series = Series::default();
        // The older release writes a stale marker as NaN, which is no JSON.
        for line in answer.replace("NaN", "null").lines() {
            let block: Value = serde_json::from_str(line).expect("JSON");
            let [times, values] =
                ["timestamps", "values"].map(|it| block[it].as_array().expect("a list"));
            let samples = times.iter().zip(values).map(|(at, value)| Sample {
                at_ms: at.as_i64().expect("milliseconds"),
                value: value.as_f64().unwrap_or(f64::NAN),
            });
            series.add(&block["metric"], samples);
        }
        series
    }

    /// Writes lines of VictoriaMetrics's own import format.
    pub fn import(&self, lines: &str) {
        http::post(self.port, "/api/v1/import", lines).expect("an import");
    }
}

fn run(dir: &Path, kind: Kind, port: u16) -> StorageProcess {
    let binary = match kind {
        Kind::OldVictoria => PathBuf::from("/usr/bin/victoria-metrics"),
        Kind::NewVictoria => peer("victoria-metrics"),
        Kind::Prometheus => {
            return StorageProcess::Prometheus(Prometheus::start_storage(dir, port));
        }
    };
    let args = [
        format!("-httpListenAddr=127.0.0.1:{port}"),
        format!("-storageDataPath={}", dir.join("storage.data").display()),
        "-retentionPeriod=10y".to_owned(),
        "-loggerLevel=WARN".to_owned(),
    ];
    let mut program = Program::start(dir, "storage", &binary, &args);
    program.await_ready(|| http::get(port, "/health").is_ok());
    StorageProcess::Victoria(program)
}
