//! Hints that two sources of a group are not replicas: they send different credentials, or write to
//! different URLs. A hint changes no decision; the status merely reports it. Different users, databases
//! and workspaces are evidence, and get [groups of their own](crate::sender::destinations).
//!
//! # Credentials
//!
//! Different credentials may belong to two tenants. The hint must not flap whenever a token is
//! renewed:
//!
//! | the two sources | verdict |
//! |---|---|
//! | keep different tokens, or only one has a login | different |
//! | share a token, and one gets the next token some minutes earlier | same |
//! | have both rotated a token, as with OAuth 2.0 | same: such tokens identify no owner |
//! | sign each request, as with SigV4 | unknown: no value lasts |
//!
//! # Destinations
//!
//! A gateway may route by any path or parameter, but one may also just identify its sender. So the
//! status reports the difference, and the operator gives each destination its own group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arc_swap::ArcSwap;

use crate::base::limits::{
    CREDENTIAL_CHANGE_GRACE, CREDENTIAL_SETTLED_AFTER, TOKEN_ROTATION_REMEMBERED,
};
use crate::base::time::Millis;
use crate::election::replica_notes::Difference;
use crate::runtime::copy_on_write::CopyOnWrite;
use crate::wire::http::credentials::{CREDENTIAL_HEADERS, Fingerprint, Fingerprints};
use crate::wire::http::destination::DATABASE_PARAMETERS;
use crate::wire::http::head::{query_pairs, target_path};

/// Minimum time between recorded changes, so that per-request signatures cause no contention.
const CREDENTIAL_UPDATE_INTERVAL_MIN: Millis = Millis(1_000);

/// The history of each header that may carry credentials.
type Histories = [CredentialHistory; CREDENTIAL_HEADERS.len()];

/// One source's credentials, by header; `None` before its first request. Any thread may read and
/// write. If two writes race, one is lost, and the next request repeats it.
#[derive(Debug, Default)]
pub struct CredentialLog(ArcSwap<Option<Histories>>);

/// The current and previous value of one credential header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CredentialHistory {
    current: Fingerprint,
    since: Millis,
    previous: Option<Fingerprint>,
    /// Some value has stayed unchanged for [`CREDENTIAL_SETTLED_AFTER`].
    is_settled: bool,
}

impl CredentialLog {
    /// Records a request's credentials. Writes only while the source is new or when they change.
    pub fn on_request(&self, sent: &Fingerprints, now: Millis) {
        let next = match &**self.0.load() {
            None => sent.map(|sent| CredentialHistory::new(sent, now)),
            Some(known) if known.iter().zip(sent).all(|(it, sent)| it.is_settled_on(*sent)) => {
                return;
            }
            Some(known) => {
                let next = std::array::from_fn(|place| known[place].step(sent[place], now));
                if next == *known {
                    return;
                }
                next
            }
        };
        self.0.store(Arc::new(Some(next)));
    }

    /// Returns the source's latest credentials, `Authorization` first. `None` before its first request.
    pub fn current(&self) -> Option<Fingerprints> {
        self.0.load().map(|all| all.map(|it| it.current))
    }

    /// Lists the headers in which the credentials of two sources differ.
    pub fn differences(&self, other: &CredentialLog, now: Millis) -> Vec<&'static str> {
        let Some((own, other)) = (**self.0.load()).zip(**other.0.load()) else { return Vec::new() };
        let places = (0..own.len()).filter(|place| own[*place].differs(&other[*place], now));
        places.map(|place| CREDENTIAL_HEADERS[place]).collect()
    }
}

impl CredentialHistory {
    fn new(current: Fingerprint, since: Millis) -> CredentialHistory {
        CredentialHistory { current, since, previous: None, is_settled: false }
    }

    /// Returns whether the credentials count as stable, and `sent` is their current value.
    fn is_settled_on(&self, sent: Fingerprint) -> bool {
        self.is_settled && self.current == sent
    }

    /// Returns the history after a request with the credentials `sent`.
    fn step(self, sent: Fingerprint, now: Millis) -> CredentialHistory {
        let age = now.since(self.since);
        if sent == self.current {
            CredentialHistory {
                is_settled: self.is_settled || age >= CREDENTIAL_SETTLED_AFTER,
                ..self
            }
        } else if age >= CREDENTIAL_UPDATE_INTERVAL_MIN {
            CredentialHistory { current: sent, since: now, previous: Some(self.current), ..self }
        } else {
            self
        }
    }

    fn differs(&self, other: &CredentialHistory, now: Millis) -> bool {
        let is_alike = self.current == other.current
            || self.has_just_replaced(other.current, now)
            || other.has_just_replaced(self.current, now)
            || self.is_rotating(now) && other.is_rotating(now);
        self.is_settled && other.is_settled && !is_alike
    }

    fn has_just_replaced(&self, value: Fingerprint, now: Millis) -> bool {
        self.previous == Some(value) && now.since(self.since) < CREDENTIAL_CHANGE_GRACE
    }

    /// Returns whether the source has recently replaced one token with another.
    fn is_rotating(&self, now: Millis) -> bool {
        let change = (self.previous, self.current);
        matches!(change, (Some(Fingerprint::Token(_)), Fingerprint::Token(_)))
            && now.since(self.since) < TOKEN_ROTATION_REMEMBERED
    }
}

/// Destinations kept per source. A Prometheus may have several `remote_write` entries for this
/// proxy.
const DESTINATIONS_MAX: usize = 4;
/// Longer request targets are truncated before they are compared.
const TARGET_BYTES_MAX: usize = 1024;
/// Minimum time between updates of a destination, so that most requests only read.
const DESTINATION_UPDATE_INTERVAL_MIN: Millis = Millis(2_000);
/// How long an unused destination is kept: longer than the longest common scrape interval.
const DESTINATION_RETENTION: Millis = Millis(150_000);

/// The paths and queries that one source has recently written to.
#[derive(Debug, Default)]
pub struct DestinationLog(CopyOnWrite<Vec<Destination>>);

/// A request target (path and query), with the times of its first and last use.
#[derive(Clone, Debug)]
pub struct Destination {
    target: Arc<[u8]>,
    first: Millis,
    last_used_at: Millis,
}

impl DestinationLog {
    #[inline]
    pub fn on_request(&self, target: &[u8], now: Millis) {
        let target = &target[..target.len().min(TARGET_BYTES_MAX)];
        if self.0.load().iter().any(|it| {
            *it.target == *target && now.since(it.last_used_at) < DESTINATION_UPDATE_INTERVAL_MIN
        }) {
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

    /// Lists the parts in which this source's recent targets differ from another source's latest.
    pub fn differences(&self, other: &DestinationLog, now: Millis) -> Vec<Difference> {
        let is_recent = |it: &&Destination| now.since(it.last_used_at) < DESTINATION_RETENTION;
        let (own, others) = (self.0.load(), other.0.load());
        let Some(latest) = others.iter().find(is_recent) else { return Vec::new() };
        let others = own.iter().filter(is_recent).filter(|it| it.target != latest.target);
        others.flat_map(|it| latest.differences(it)).collect()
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
    pub fn path(&self) -> &[u8] {
        self.target.split(|it| *it == b'?').next().unwrap_or_default()
    }

    /// Returns the parameters that choose a database, as they are written.
    pub fn database_parameters(&self) -> String {
        let query = String::from_utf8_lossy(&self.target[self.path().len()..]);
        let is_database = |pair: &&str| {
            pair.split_once('=').is_some_and(|it| DATABASE_PARAMETERS.contains(&it.0))
        };
        Vec::from_iter(query.split(['?', '&']).filter(is_database)).join("&")
    }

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
        let has_other_path = target_path(&self.target) != target_path(&other.target);
        names.map(of_name).chain(has_other_path.then_some(Difference::Path)).collect()
    }

    /// Returns the query parameters, except `highlander_*`, which never reach an endpoint, and
    /// `extra_label`, which already selects a tenant or names a replica.
    fn parameters(&self) -> BTreeMap<String, Vec<Vec<u8>>> {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for (name, value) in query_pairs(&self.target) {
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

    use Fingerprint::{Absent, Token, User};

    /// Two sources push every 5 s for three hours. Returns the seconds at which the verdict
    /// changes.
    fn changes(one: impl Fn(u64) -> Fingerprint, other: impl Fn(u64) -> Fingerprint) -> Vec<u64> {
        let logs = [CredentialLog::default(), CredentialLog::default()];
        let mut changes = Vec::new();
        for second in (0..3 * 3600).step_by(5) {
            let now = Millis(second * 1000);
            logs[0].on_request(&[one(second), Absent, Absent, Absent], now);
            logs[1].on_request(&[other(second), Absent, Absent, Absent], now);
            let headers = logs[0].differences(&logs[1], now);
            assert_eq!(headers, logs[1].differences(&logs[0], now));
            if (headers == ["Authorization"]) != (changes.len() % 2 == 1) {
                changes.push(second);
            }
        }
        changes
    }

    #[test]
    fn credentials_that_stay_different_are_named_for_good() {
        assert_eq!(changes(|_| Token(1), |_| Token(2)), [10]);
        assert_eq!(changes(|_| Token(1), |_| Absent), [10]);
        assert_eq!(changes(|_| Token(99), |at| Token(at / 600)), [10], "only one rotates");
        assert_eq!(changes(|at| User(at / 600), |at| User(99 + at / 600)), [10]);
    }

    #[test]
    fn shared_credentials_may_change_in_one_source_first() {
        assert!(changes(|_| Absent, |_| Absent).is_empty());
        assert!(changes(|at| Token(at / 3600), |at| Token((at + 300) / 3600)).is_empty());
        assert_eq!(changes(|_| User(1), |at| User(1 + u64::from(at >= 60))), [660], "it stays");
    }

    #[test]
    fn tokens_that_both_replace_are_named_only_until_that_shows() {
        assert_eq!(changes(|at| Token(at / 900), |at| Token(99 + (at + 60) / 900)), [10, 900]);
        assert!(changes(Token, |at| Token(at + 1)).is_empty(), "signatures");
    }

    #[test]
    fn steady_credentials_are_not_written_again() {
        let log = CredentialLog::default();
        let sent = [User(1), Absent, Absent, Absent];
        log.on_request(&sent, Millis(0));
        log.on_request(&sent, CREDENTIAL_SETTLED_AFTER);
        let before = log.0.load_full();
        log.on_request(&sent, Millis(900_000));
        assert!(Arc::ptr_eq(&before, &log.0.load_full()));
    }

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

    #[test]
    fn only_the_database_is_taken_from_a_query() {
        let log = DestinationLog::default();
        log.on_request(b"/w?db=a%20b&p=secret&rp=c&highlander_weight=1", Millis(0));
        assert_eq!(log.recent(Millis(0))[0].database_parameters(), "db=a%20b&rp=c");
    }
}
