//! What a conflict costs: nothing if it answers a retry, and no endless retries if it comes as a 5xx.
//!
//! A storage of several servers may keep a part of a request that it fails. Thanos then answers the
//! retry with 409, and stores the rest. Nothing is lost, so that is listed as an assumption. The
//! ledger may retry a part of a request, or more than it, so a retry is recognised by its times and
//! not by its bytes. Prometheus keeps nothing of a request with a conflict, so there the retry is no
//! loss only if the earlier attempt got a 2xx.
//!
//! While one of three Receives is down, and another has newer samples, Thanos answers 500 or 503 until the
//! first is back. The newer samples may be a dead replica's, which a replica that writes directly
//! would never meet. But a real outage can quote a conflict too, and must not drain a queue. So after
//! a grace that 5xx is final only with further evidence: see [`ConflictHistory::on_failed_conflict`].
//!
//! # Limits
//!
//! * A restart or another leader knows nothing of the failed attempts, and lists the conflict as a loss.
//! * A true conflict passes for a retry's if its request is as old as one that has failed.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::base::limits::{KNOWN_SOURCES_MAX, RETRY_AFTER_MAX, SENDER_BACKLOG_MAX};
use crate::base::source_key::SourceKey;
use crate::base::time::{Millis, UnixMillis};
use crate::incidents::finding::GroupLabels;
use crate::wire::http::meaning::Kept;

/// A server that restarts may be back in this time. With the pause before the next retry, it fits into
/// the 20 s that a disturbance may cost.
const GRACE: Millis = Millis(7_000);
/// Conflicts of a source that are further apart than any two retries are separate disturbances.
const DISTURBANCE_GAP: Millis = Millis(2 * RETRY_AFTER_MAX.0);
/// A sample from further in the future does not make later requests look like retries.
const CLOCK_AHEAD_MAX: Millis = Millis(60_000);
/// The time of the last success is updated no more often, since all cores share it.
const SUCCESS_RESOLUTION: Millis = Millis(500);

/// One endpoint's failed attempts, as far as they explain its conflicts.
#[derive(Debug, Default)]
pub struct Conflicts {
    history: Mutex<ConflictHistory>,
    taken_at: AtomicU64,
}

#[derive(Debug, Default)]
pub struct ConflictHistory {
    kept: HashMap<SourceKey, MaybeKept>,
    /// The first and the latest 5xx with a conflict of each source's current disturbance.
    disturbances: HashMap<SourceKey, [Millis; 2]>,
}

/// The requests of one source that will be retried, although the storage may have a part of them.
#[derive(Debug)]
struct MaybeKept {
    group: GroupLabels,
    /// The newest sample of these requests.
    newest: UnixMillis,
    /// The newest sample of those that the storage has acknowledged. Another endpoint has failed them.
    stored_until: Option<UnixMillis>,
    failed_at: UnixMillis,
}

/// The sender and the times of a request.
#[derive(Clone, Debug)]
pub struct RequestSpan {
    pub source: SourceKey,
    pub group: GroupLabels,
    pub oldest: UnixMillis,
    pub newest: UnixMillis,
}

/// The party that would retry a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retrier {
    Sender,
    /// The request is held or queued, and so acknowledged.
    Highlander,
}

/// The fate of a request that has got a 5xx with a conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    Retried,
    GivenUp,
    /// The request conflicts with its own earlier attempt.
    AssumedStored,
}

impl Conflicts {
    #[inline]
    pub fn on_taken(&self, now: Millis) {
        // Relaxed, here and below: the timestamp guards no other data.
        if now.since(self.taken_at()) >= SUCCESS_RESOLUTION {
            self.taken_at.store(now.0, Ordering::Relaxed);
        }
    }

    /// Returns roughly when the storage last answered a write with 2xx, or 0.
    pub fn taken_at(&self) -> Millis {
        Millis(self.taken_at.load(Ordering::Relaxed))
    }

    /// Only requests that have failed take this lock.
    pub fn history(&self) -> MutexGuard<'_, ConflictHistory> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ConflictHistory {
    /// Records a request that will be retried, although the storage has `kept` some or all of it.
    pub fn on_kept(&mut self, request: RequestSpan, kept: Kept, now: UnixMillis) {
        let before = self.kept.remove(&request.source);
        if before.is_none() {
            self.kept.retain(|_, it| it.is_recent(now));
        }
        let newest = request.newest.min(now.after(CLOCK_AHEAD_MAX));
        let stored_until = before.as_ref().and_then(|it| it.stored_until);
        let stored_until = stored_until.max((kept == Kept::All).then_some(newest));
        let newest = before.map_or(newest, |it| it.newest.max(newest));
        if self.kept.len() < KNOWN_SOURCES_MAX {
            let kept = MaybeKept { group: request.group, newest, stored_until, failed_at: now };
            self.kept.insert(request.source, kept);
        }
    }

    /// Returns whether a request may repeat samples of its source that the storage has kept.
    pub fn is_retry(&self, request: &RequestSpan, now: UnixMillis) -> bool {
        self.kept.get(&request.source).is_some_and(|it| {
            it.reaches(request, now) && request.newest <= it.newest.max(it.failed_at)
        })
    }

    /// Returns whether a request repeats only samples of its source that the storage has acknowledged.
    pub fn is_retry_of_stored(&self, request: &RequestSpan, now: UnixMillis) -> bool {
        let kept = self.kept.get(&request.source).filter(|it| it.is_recent(now));
        kept.is_some_and(|it| it.stored_until >= Some(request.newest))
    }

    /// Decides about a 5xx that says that the storage has newer samples. After the grace it is final
    /// if another replica has left such samples, or if the request is ours to retry and the storage
    /// has lately taken another, at `taken_at`.
    pub fn on_failed_conflict(
        &mut self,
        request: &RequestSpan,
        retrier: Retrier,
        taken_at: Millis,
        now: Millis,
        unix_now: UnixMillis,
    ) -> Fate {
        let since = self.disturbed_since(request.source, now);
        if now.since(since) < GRACE {
            return Fate::Retried;
        }
        let is_behind_replica = self.kept.iter().any(|(source, it)| {
            *source != request.source && it.group == request.group && it.reaches(request, unix_now)
        });
        let is_singled_out =
            retrier == Retrier::Highlander && taken_at > since && now.since(taken_at) <= GRACE;
        match (is_behind_replica, is_singled_out) {
            (false, false) => Fate::Retried,
            (false, true) if self.is_retry(request, unix_now) => Fate::AssumedStored,
            _ => Fate::GivenUp,
        }
    }

    /// Extends a source's disturbance to `now`, and returns its start.
    fn disturbed_since(&mut self, source: SourceKey, now: Millis) -> Millis {
        self.disturbances.retain(|_, [_, latest]| now.since(*latest) < DISTURBANCE_GAP);
        let since = self.disturbances.remove(&source).map_or(now, |[since, _]| since);
        if self.disturbances.len() < KNOWN_SOURCES_MAX {
            self.disturbances.insert(source, [since, now]);
        }
        since
    }
}

impl MaybeKept {
    fn is_recent(&self, now: UnixMillis) -> bool {
        now < self.failed_at.after(SENDER_BACKLOG_MAX)
    }

    /// Returns whether the kept samples can conflict with a request.
    fn reaches(&self, request: &RequestSpan, now: UnixMillis) -> bool {
        self.is_recent(now) && request.oldest <= self.newest
    }
}

#[cfg(test)]
mod tests {
    use super::Fate::*;
    use super::*;

    fn request(source: u64, group: &str, [oldest, newest]: [i64; 2]) -> RequestSpan {
        let (source, group) = (SourceKey(source), (String::new(), group.to_owned()));
        RequestSpan { source, group, oldest: UnixMillis(oldest), newest: UnixMillis(newest) }
    }

    /// Source 1 of group "g" has failed at time 100, with samples from 50 to 60.
    fn after_failure() -> ConflictHistory {
        let mut history = ConflictHistory::default();
        history.on_kept(request(1, "g", [50, 60]), Kept::MaybePart, UnixMillis(100));
        history
    }

    /// Returns the fates of a request that gets the 5xx at second 1, just within the grace, and after it.
    fn fates(request: &RequestSpan, retrier: Retrier, taken_at: u64) -> [Fate; 3] {
        let mut history = after_failure();
        [1_000, 7_999, 10_000].map(|now| {
            let taken_at = Millis(taken_at.min(now));
            history.on_failed_conflict(request, retrier, taken_at, Millis(now), UnixMillis(200))
        })
    }

    #[test]
    fn a_retry_has_a_time_of_the_failed_request_and_none_from_after_its_failure() {
        let is_retry = |source, span, now| {
            after_failure().is_retry(&request(source, "g", span), UnixMillis(now))
        };
        let spans = [[50, 60], [50, 50], [60, 100], [61, 70], [50, 101]];
        assert_eq!(spans.map(|it| is_retry(1, it, 200)), [true, true, true, false, false]);
        assert!(!is_retry(2, [50, 60], 200), "another source's request is no retry");
        assert!(!is_retry(1, [50, 60], 100 + SENDER_BACKLOG_MAX.0 as i64));
    }

    #[test]
    fn a_sample_from_the_future_does_not_make_all_later_requests_retries() {
        let mut history = ConflictHistory::default();
        history.on_kept(request(1, "g", [0, i64::MAX]), Kept::MaybePart, UnixMillis(0));
        let is_retry = |at| history.is_retry(&request(1, "g", [at; 2]), UnixMillis(at));
        assert_eq!([60_000, 60_001].map(is_retry), [true, false]);
    }

    #[test]
    fn a_request_behind_another_replicas_samples_is_given_up_after_the_grace() {
        for retrier in [Retrier::Sender, Retrier::Highlander] {
            assert_eq!(fates(&request(2, "g", [55, 70]), retrier, 0), [Retried, Retried, GivenUp]);
            for unrelated in [request(2, "g", [61, 70]), request(2, "other", [55, 70])] {
                assert_eq!(fates(&unrelated, retrier, 0), [Retried; 3]);
            }
        }
    }

    #[test]
    fn otherwise_an_acknowledged_request_ends_only_while_the_storage_takes_others() {
        let (own, other) = (request(1, "g", [50, 60]), request(2, "g", [61, 70]));
        let last = |request, retrier, taken_at| fates(request, retrier, taken_at)[2];
        assert_eq!(last(&own, Retrier::Highlander, 9_000), AssumedStored);
        assert_eq!(last(&other, Retrier::Highlander, 9_000), GivenUp);
        assert_eq!([0, 2_000].map(|it| last(&own, Retrier::Highlander, it)), [Retried; 2]);
        assert_eq!([&own, &other].map(|it| last(it, Retrier::Sender, 9_000)), [Retried; 2]);
    }

    #[test]
    fn a_later_disturbance_has_a_grace_of_its_own() {
        let (mut history, request) = (after_failure(), request(2, "g", [55, 55]));
        let fates = [0, GRACE.0, GRACE.0 + 1, GRACE.0 + 1 + DISTURBANCE_GAP.0].map(|now| {
            let (retrier, now) = (Retrier::Sender, Millis(now));
            history.on_failed_conflict(&request, retrier, Millis(0), now, UnixMillis(200))
        });
        assert_eq!(fates, [Retried, GivenUp, GivenUp, Retried]);
    }
}
