//! A target, a storage, the proxy between them, and a directory, for each test.

use std::fmt::Display;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::ingress::Ingress;
use crate::program::fresh_dir;
use crate::prometheus::{Batches, Prometheus, Setup};
use crate::proxy::Proxy;
use crate::signals::Signals;
use crate::storage::{Kind, Storage};
use crate::target::{Target, now_ms};
use crate::wait::arrived;

/// The number of series of a target: enough for several requests of each scrape.
pub const SERIES: usize = 100;

pub struct Stage {
    name: &'static str,
    pub dir: PathBuf,
    pub target: Target,
    pub storage: Storage,
    pub proxy: Proxy,
    pub signals: Signals,
    pub ingress: Option<Ingress>,
}

impl Stage {
    /// Starts everything under the test's name; `flags` are the proxy's.
    pub fn set(name: &'static str, series: usize, kind: Kind, flags: &[&str]) -> Stage {
        Stage::set_with(name, series, kind, |dir, port| Proxy::start(dir, port, flags))
    }

    /// Starts everything with a proxy that `start` creates before the storage on this port.
    pub fn set_with(
        name: &'static str,
        series: usize,
        kind: Kind,
        start: impl FnOnce(&Path, u16) -> Proxy,
    ) -> Stage {
        let dir = fresh_dir(name);
        let target = Target::start(series);
        let storage = Storage::start(&dir, kind);
        let proxy = start(&dir, storage.port());
        let signals = Signals::watch(&dir, [&proxy]);
        Stage { name, dir, target, storage, proxy, signals, ingress: None }
    }

    /// Starts another proxy before ours, which all replicas write through.
    pub fn behind(self, start: impl FnOnce(&Path, SocketAddr) -> Ingress) -> Stage {
        let ingress = Some(start(&self.dir, self.proxy.address()));
        Stage { ingress, ..self }
    }

    pub fn write_address(&self) -> SocketAddr {
        self.ingress.as_ref().map_or(self.proxy.address(), Ingress::address)
    }

    /// Starts a replica that writes through the proxy.
    pub fn replica(&self, setup: &Setup) -> Prometheus {
        Prometheus::start(&self.dir, setup, &self.target, &[self.write_address()])
    }

    /// Starts a replica whose scrapes are apart from those of the `others`.
    pub fn replica_apart(&self, setup: &mut Setup, others: &[u64]) -> Prometheus {
        Prometheus::start_apart(&self.dir, setup, others, &self.target, &[self.write_address()])
    }

    /// Starts a replica that scrapes another target, apart from those of the `others`.
    pub fn replica_of(&self, target: &Target, setup: &mut Setup, others: &[u64]) -> Prometheus {
        Prometheus::start_apart(&self.dir, setup, others, target, &[self.write_address()])
    }

    /// Asserts a steady state: one replica from the first sample to now, every sample of it once,
    /// no failure at the sender, and this many lines about the election.
    pub fn assert_steady(&self, promoted: &Prometheus, batches: Batches, lines: usize) {
        let to_ms = now_ms();
        let look = || {
            let own = promoted.samples();
            self.storage.samples().against(&own, own.oldest_ms(), to_ms)
        };
        let tally = arrived(batches.arrival_max(), look, |tally| tally.missing > 0);
        self.note(&format_args!("{tally}, sent again {}", promoted.samples_retried()));
        tally.assert_exactly_once();
        promoted.assert_nothing_failed();
        assert_eq!(self.proxy.election().len(), lines, "{:#?}", self.proxy.election());
        if self.target.scrapes().iter().all(|it| it.replica == 1) {
            self.signals.explain(&["HighlanderNoStandby"]);
        }
        self.signals.assert_quiet();
    }

    /// Prints a note about this test.
    pub fn note(&self, what: &dyn Display) {
        note(self.name, what);
    }
}

/// Prints a note about a test even if it passes: libtest swallows the output of a passing test.
pub fn note(name: &str, what: &dyn Display) {
    let _ = writeln!(std::io::stderr(), "{name}: {what}");
}

/// The time for which a steady state is watched.
pub fn watch() -> Duration {
    watch_or(Duration::from_secs(25))
}

/// `HIGHLANDER_REAL_SECONDS`, or `default` if it is not set.
pub fn watch_or(default: Duration) -> Duration {
    let given = std::env::var("HIGHLANDER_REAL_SECONDS").ok();
    let seconds = given.map(|text| text.parse().expect("HIGHLANDER_REAL_SECONDS is a number"));
    seconds.map_or(default, Duration::from_secs)
}
