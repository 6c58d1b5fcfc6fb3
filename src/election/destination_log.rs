//! Tracks the URL paths and queries that a source has recently written to.
//!
//! InfluxDB takes its database from `db=`, Amazon its workspace and Azure its rule from the path,
//! and any gateway may do likewise. Senders that differ here may not be replicas. They are still
//! not treated as separate tenants: that would rename existing groups, leak query tokens into group
//! names, and store both replicas wherever a parameter only identifies the sender. Instead the
//! status reports the difference, and the operator gives each destination its own group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::base::time::Millis;
use crate::runtime::copy_on_write::CopyOnWrite;
use crate::wire::http::target;

/// Destinations kept per source. A Prometheus may have several `remote_write` entries for this
/// proxy.
const DESTINATIONS_MAX: usize = 4;
/// Longer request targets are truncated before they are compared.
const TARGET_BYTES_MAX: usize = 1024;
/// Minimum time between updates of a destination, so that most requests only read.
const UPDATE_INTERVAL_MIN: Millis = Millis(2_000);
/// How long an unused destination is kept: longer than the longest common scrape interval.
const DESTINATION_RETENTION: Millis = Millis(150_000);
/// Parameters by which InfluxDB and GreptimeDB choose a database.
const DATABASE_PARAMETERS: [&str; 5] = ["db", "rp", "bucket", "org", "orgID"];

#[derive(Debug, Default)]
pub struct DestinationLog(CopyOnWrite<Vec<Destination>>);

/// A request target (path and query), with the times of its first and last use.
#[derive(Clone, Debug)]
pub struct Destination {
    target: Arc<[u8]>,
    first: Millis,
    last_used_at: Millis,
}

/// The part in which two request targets differ. Values are omitted, because they may be secrets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Difference {
    Path,
    /// A parameter that is known to choose a database.
    Database(String),
    Parameter(String),
}

impl DestinationLog {
    #[inline]
    pub fn on_request(&self, target: &[u8], now: Millis) {
        let target = &target[..target.len().min(TARGET_BYTES_MAX)];
        if self
            .0
            .load()
            .iter()
            .any(|it| *it.target == *target && now.since(it.last_used_at) < UPDATE_INTERVAL_MIN)
        {
            return;
        }
        self.0.update(|all| {
            all.retain(|it| now.since(it.last_used_at) < DESTINATION_RETENTION);
            let known = all.iter().position(|it| *it.target == *target).map(|at| all.remove(at));
            let (target, first) =
                known.map_or_else(|| (target.into(), now), |it| (it.target, it.first));
            all.truncate(DESTINATIONS_MAX - 1);
            all.insert(0, Destination { target, first, last_used_at: now });
        });
    }

    pub fn recent(&self, now: Millis) -> Vec<Destination> {
        self.0
            .load()
            .iter()
            .filter(|it| now.since(it.last_used_at) < DESTINATION_RETENTION)
            .cloned()
            .collect()
    }
}

impl Destination {
    /// Lists the parts in which two targets differ. Empty if they were never in use at the same
    /// time.
    pub fn differences(&self, other: &Destination) -> BTreeSet<Difference> {
        if self.last_used_at <= other.first || other.last_used_at <= self.first {
            return BTreeSet::new();
        }
        let [own, others] = [self, other].map(Destination::parameters);
        let names = own.keys().chain(others.keys()).filter(|it| own.get(*it) != others.get(*it));
        let of_name = |name: &String| match DATABASE_PARAMETERS.contains(&name.as_str()) {
            true => Difference::Database(name.clone()),
            // A parameter without a value may be a token itself.
            false
                if [&own, &others]
                    .iter()
                    .filter_map(|it| it.get(name))
                    .flatten()
                    .all(Vec::is_empty) =>
            {
                Difference::Parameter("?…".into())
            }
            false => Difference::Parameter(name.clone()),
        };
        let has_other_path = target::path(&self.target) != target::path(&other.target);
        names.map(of_name).chain(has_other_path.then_some(Difference::Path)).collect()
    }

    /// Returns the query parameters, except `highlander_*`, which never reach an endpoint, and
    /// `extra_label`, which already selects a tenant or names a replica.
    fn parameters(&self) -> BTreeMap<String, Vec<Vec<u8>>> {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for (name, value) in target::pairs(&self.target) {
            let name = String::from_utf8_lossy(&name).into_owned();
            if !name.starts_with("highlander_") && name != "extra_label" {
                all.entry(name).or_default().push(value.into_owned());
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn differences(requests: &[(&str, u64)]) -> Vec<Difference> {
        let log = DestinationLog::default();
        requests
            .iter()
            .for_each(|(target, at)| log.on_request(target.as_bytes(), Millis(at * 1000)));
        match &log.recent(Millis(100_000))[..] {
            [one, other] => Vec::from_iter(one.differences(other)),
            all => panic!("{all:?}"),
        }
    }

    #[test]
    fn targets_differ_in_whatever_reaches_the_endpoint_while_both_are_used() {
        let in_turn = |one, other| differences(&[(one, 1), (other, 2), (one, 16), (other, 17)]);
        assert_eq!(in_turn("/w?db=a&x=1", "/w?x=1&db=b"), [Difference::Database("db".into())]);
        assert_eq!(
            in_turn("/ws-1/w?key=a", "/ws-2/w"),
            [Difference::Path, Difference::Parameter("key".into())]
        );
        assert_eq!(in_turn("/w?secret-a", "/w?secret-b"), [Difference::Parameter("?…".into())]);
        assert_eq!(in_turn("/w?highlander_weight=1&db=%61", "/w?db=a&extra_label=replica=b"), []);
        assert_eq!(
            differences(&[("/w?db=a", 1), ("/w?db=a", 16), ("/w?db=b", 31), ("/w?db=b", 46)]),
            []
        );
    }
}
