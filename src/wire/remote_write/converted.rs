//! Remembers the histograms with custom buckets that an endpoint has got as
//! classic series.
//!
//! One request does not say enough. The stale marker of such a histogram has no bounds, and looks
//! like that of any native histogram. An exemplar travels apart from its histogram. And a sender may
//! have the classic series as well, in another shard.
//!
//! Of two forms of a sample, the first to arrive is written. Preferring one form would lose the
//! other's samples when a reload turns the preferred one off.
//!
//! # Limits
//!
//! * Each endpoint remembers its last 500 000 to a million converted series. If the sender has both
//!   forms of a histogram, the first scrape can be written twice, and turning one form off can
//!   leave a stale marker in place of one round.
//! * A vanished bucket gets no stale marker, nor does a histogram that ends right after a restart.

use std::collections::HashMap;
use std::sync::Arc;

use twox_hash::XxHash3_64;

use super::labels::Label;

/// Entries of one generation of each table: 30 000 histograms of 15 buckets, in 35 MB.
const GENERATION_MAX: usize = 500_000;

/// The form in which the sender had a classic series' sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Classic,
    Native,
}

/// The latest samples of a classic series that have all come from one form.
#[derive(Clone, Copy, Debug)]
struct Run {
    form: Form,
    first: i64,
    last: i64,
}

/// The converted histograms of one endpoint.
#[derive(Debug, Default)]
pub struct ConvertedHistograms {
    /// The metric names that have had custom buckets, each with its latest bounds.
    names: Recent<Arc<[f64]>>,
    /// The bounds of each native series.
    bounds: Recent<Arc<[f64]>>,
    runs: Recent<Run>,
}

/// The part of [`ConvertedHistograms`] that belongs to one tenant.
pub struct TenantHistograms<'h> {
    all: &'h mut ConvertedHistograms,
    tenant: u64,
}

impl ConvertedHistograms {
    pub fn is_empty(&self) -> bool {
        self.names.new.is_empty()
    }

    /// `tenant` is any hash of the tenant.
    pub fn of_tenant(&mut self, tenant: u64) -> TenantHistograms<'_> {
        TenantHistograms { all: self, tenant }
    }
}

impl TenantHistograms<'_> {
    pub fn on_custom_buckets(&mut self, name: &[u8], labels: &[Label<'_>], bounds: &[f64]) {
        let (name, series) = (self.key_of_name(name), self.key(labels));
        let shared = self.all.names.get(name).filter(|it| ***it == *bounds).cloned();
        let shared = shared.unwrap_or_else(|| bounds.into());
        self.all.names.insert(name, shared.clone());
        self.all.bounds.insert(series, shared);
    }

    /// Returns the latest bounds of a native series, if it has had custom buckets.
    pub fn bounds(&self, labels: &[Label<'_>]) -> Option<Arc<[f64]>> {
        self.all.bounds.get(self.key(labels)).cloned()
    }

    /// Returns whether a converted histogram has a series with this metric name.
    pub fn has_classic_name(&self, name: &[u8]) -> bool {
        if self.all.is_empty() {
            return false;
        }
        let suffixes = [&b"_bucket"[..], b"_sum", b"_count"];
        let family = suffixes.iter().find_map(|it| name.strip_suffix(*it));
        family.is_some_and(|it| self.all.names.get(self.key_of_name(it)).is_some())
    }

    /// Returns whether a classic series' sample is written, and records that. It is not if the other
    /// form has brought it. A retry gets the same answer, unless the forms have changed places since.
    pub fn claim(&mut self, labels: &[Label<'_>], form: Form, time: i64) -> bool {
        let key = self.key(labels);
        let run = match self.all.runs.get(key).copied() {
            Some(run) if time <= run.last => return run.form == form || time < run.first,
            Some(run) if run.form == form => Run { last: time, ..run },
            Some(_) | None => Run { form, first: time, last: time },
        };
        self.all.runs.insert(key, run);
        true
    }

    fn key_of_name(&self, name: &[u8]) -> u64 {
        XxHash3_64::oneshot_with_seed(self.tenant, name)
    }

    fn key(&self, labels: &[Label<'_>]) -> u64 {
        let texts = labels.iter().flat_map(|(name, value)| [name, value]);
        texts.fold(self.tenant, |seed, text| XxHash3_64::oneshot_with_seed(seed, text))
    }
}

/// A table that keeps what was written in the last one or two generations.
#[derive(Debug)]
struct Recent<V> {
    new: HashMap<u64, V>,
    old: HashMap<u64, V>,
}

impl<V> Default for Recent<V> {
    fn default() -> Recent<V> {
        Recent { new: HashMap::new(), old: HashMap::new() }
    }
}

impl<V> Recent<V> {
    fn get(&self, key: u64) -> Option<&V> {
        self.new.get(&key).or_else(|| self.old.get(&key))
    }

    fn insert(&mut self, key: u64, value: V) {
        if self.new.len() == GENERATION_MAX {
            self.old = std::mem::take(&mut self.new);
        }
        self.new.insert(key, value);
    }
}
