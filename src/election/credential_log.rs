//! Tracks each source's credentials, to detect two tenants that are mistaken for replicas.
//!
//! Different credentials are only a hint, so they change no decision: the status merely reports
//! them. The hint must not flap whenever a token is renewed:
//!
//! | the two sources | verdict |
//! |---|---|
//! | keep different users or tokens | different |
//! | share a token, and one gets the next token some minutes earlier | same |
//! | have both rotated a token, as with OAuth 2.0 | same: such tokens identify no owner |
//! | sign each request, as with SigV4 | unknown: no value lasts |

use std::sync::Arc;

use arc_swap::ArcSwap;

use crate::base::limits::{
    CREDENTIAL_CHANGE_GRACE, CREDENTIAL_SETTLED_AFTER, TOKEN_ROTATION_REMEMBERED,
};
use crate::base::time::Millis;
use crate::wire::http::credentials::{CREDENTIAL_HEADERS, Fingerprint, Fingerprints};

/// Minimum time between recorded changes, so that per-request signatures cause no contention.
const UPDATE_INTERVAL_MIN: Millis = Millis(1_000);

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

    fn is_settled_on(&self, sent: Fingerprint) -> bool {
        self.is_settled && self.current == sent
    }

    fn step(self, sent: Fingerprint, now: Millis) -> CredentialHistory {
        let age = now.since(self.since);
        if sent == self.current {
            CredentialHistory {
                is_settled: self.is_settled || age >= CREDENTIAL_SETTLED_AFTER,
                ..self
            }
        } else if age >= UPDATE_INTERVAL_MIN {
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

    fn is_rotating(&self, now: Millis) -> bool {
        let change = (self.previous, self.current);
        matches!(change, (Some(Fingerprint::Token(_)), Fingerprint::Token(_)))
            && now.since(self.since) < TOKEN_ROTATION_REMEMBERED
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
        assert_eq!(changes(|_| User(1), |_| User(2)), [10]);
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
}
