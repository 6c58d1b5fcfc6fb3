//! Retries after a 5xx or a 429: those that a source owes, and the ledger's own [`Retry`].
//!
//! A shard sends nothing else until its request is accepted. So a refused request that is never
//! retried shows that the source has restarted, and has lost the samples queued behind it. Another
//! shard may have delivered `up` for those rounds, so the absence of those samples must not count
//! as [intentional](crate::ledger::rule).
//!
//! After a 429, vmagent retries a request, while Prometheus drops it by default. The behaviour of
//! each source is learned by observation.

use std::collections::VecDeque;

use crate::base::limits::{
    REPLAY_BACKOFF_FIRST, REPLAY_BACKOFF_MAX, RETRY_AFTER_MAX, SENDER_LAG_MAX,
};
use crate::base::time::Millis;

/// More than any sender has shards. Further refused requests are not tracked.
const AWAITED_RETRIES_MAX: usize = 4096;
/// A throttled request that is not retried within this time counts as dropped. vmagent backs off
/// for a minute at most.
const REPEATED_WITHIN: Millis = Millis(75_000);

/// Identifies a request across retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    /// The oldest timestamp in the request.
    pub oldest: i64,
    /// Part of the first sample's series ID, and its timestamp. No other request has that sample.
    pub first: (u64, i64),
}

/// A request that was answered with 429.
#[derive(Debug)]
struct Throttled {
    request: Fingerprint,
    /// Deadline for the retry.
    due: Millis,
    /// The source has been heard since the deadline, and has a few more seconds.
    is_overdue: bool,
    /// The source has retried the request.
    is_repeated: bool,
    /// The samples of the request that the ledger has stopped retrying.
    given_up: Places,
}

/// A bit set of sample indices in a request.
#[derive(Clone, Debug, Default)]
pub struct Places(Vec<u64>);

impl Places {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn has(&self, place: u32) -> bool {
        self.0.get(place as usize / 64).is_some_and(|bits| bits >> (place % 64) & 1 == 1)
    }

    fn add(&mut self, place: u32) {
        self.0.resize(self.0.len().max(place as usize / 64 + 1), 0);
        self.0[place as usize / 64] |= 1 << (place % 64);
    }
}

/// The refused requests that one source is expected to retry, and whether it retries after a 429.
#[derive(Debug, Default)]
pub struct Retries {
    /// Requests that the source is expected to retry, as every sender does after a 5xx.
    owed: Vec<Fingerprint>,
    throttled: VecDeque<Throttled>,
    retries_after_429: bool,
    /// The source may have lost samples up to this timestamp: an expected retry never came, as
    /// after a restart.
    pub lost_until: Option<i64>,
}

impl Retries {
    pub fn on_failed(&mut self, request: Fingerprint) {
        if self.owed.len() < AWAITED_RETRIES_MAX {
            self.owed.push(request);
        }
    }

    /// Records that the source got a 429, and was asked to back off until `resumes`.
    pub fn on_throttled(&mut self, request: Fingerprint, resumes: Millis) {
        let given_up = self.given_up(request).unwrap_or_default();
        self.on_decided(request);
        if self.throttled.len() == AWAITED_RETRIES_MAX {
            self.throttled.pop_front();
        }
        let due = resumes.after(REPEATED_WITHIN);
        let (is_overdue, is_repeated) = (false, false);
        self.throttled.push_back(Throttled { request, due, is_overdue, is_repeated, given_up });
        if self.retries_after_429 {
            self.on_failed(request);
        }
    }

    /// Records that the ledger has given up these samples of a throttled request.
    pub fn on_given_up(&mut self, request: Fingerprint, places: impl Iterator<Item = u32>) {
        if let Some(throttled) = self.throttled.iter_mut().rfind(|it| it.request == request) {
            places.for_each(|place| throttled.given_up.add(place));
        }
    }

    pub fn on_request(&mut self, request: Fingerprint, now: Millis) {
        self.owed.retain(|owed| *owed != request);
        // A source that has stood still may send another shard's request before the retry.
        for throttled in self.throttled.iter_mut().take_while(|it| it.due <= now || it.is_overdue) {
            if !std::mem::replace(&mut throttled.is_overdue, true) {
                throttled.due = now.after(SENDER_LAG_MAX);
            }
        }
        while let Some(overdue) =
            self.throttled.pop_front_if(|it| it.request != request && it.due <= now)
        {
            self.retries_after_429 &= overdue.is_repeated;
        }
        for throttled in self.throttled.iter_mut().filter(|it| it.request == request) {
            (throttled.is_repeated, self.retries_after_429) = (true, true);
        }
    }

    /// Returns the samples of a request that the ledger gave up on an earlier attempt.
    pub fn given_up(&self, request: Fingerprint) -> Option<Places> {
        self.throttled.iter().find(|it| it.request == request).map(|it| it.given_up.clone())
    }

    /// Records that the storage has stored or rejected a request. A 401 is no such decision.
    pub fn on_decided(&mut self, request: Fingerprint) {
        self.throttled.retain(|it| it.request != request);
    }

    /// Returns whether the source retries after a 429, as last observed.
    pub fn retries_after_429(&self) -> bool {
        self.retries_after_429
    }

    /// Stops expecting retries older than the source's watermark, and records their samples as
    /// lost.
    pub fn on_watermark(&mut self, watermark: i64, newest: i64) {
        if self.oldest_awaiting_retry().is_some_and(|oldest| oldest < watermark) {
            self.lost_until = Some(newest);
        }
        self.owed.retain(|owed| owed.oldest >= watermark);
    }

    /// Returns the oldest timestamp among the requests that the source is expected to retry.
    pub fn oldest_awaiting_retry(&self) -> Option<i64> {
        self.owed.iter().map(|owed| owed.oldest).min()
    }
}

/// The failures of one held request, and when it is tried again.
#[derive(Clone, Copy, Debug, Default)]
pub struct Retry {
    /// The time of the first failure, or of the last one in an outage. `None`: it has not failed.
    pub failing_since: Option<Millis>,
    pub failed_at: Millis,
    pub due: Millis,
    /// In an [outage](super::outage), the retry also waits for this time.
    pub turn: Millis,
    pub pause: Millis,
    /// The endpoints have taken another request between two failures of this one.
    pub is_singled_out: bool,
}

impl Retry {
    pub fn has_failed(&self) -> bool {
        self.failing_since.is_some()
    }

    /// Doubles the pause, and honours `Retry-After`. `taken_at` is the last success of another
    /// request before this attempt.
    pub fn on_failed(
        &mut self,
        retry_after: Option<Millis>,
        taken_at: Option<Millis>,
        is_outage: bool,
        now: Millis,
    ) {
        self.is_singled_out |= self.has_failed() && taken_at > self.failing_since;
        self.failing_since = self.failing_since.filter(|_| !is_outage).or(Some(now));
        self.pause = self.pause.times(2).clamp(REPLAY_BACKOFF_FIRST, REPLAY_BACKOFF_MAX);
        let pause = self.pause.max(retry_after.unwrap_or_default().min(RETRY_AFTER_MAX));
        (self.failed_at, self.due) = (now, now.after(pause));
    }

    /// Returns whether the request has kept failing for this long, while the endpoints took others.
    pub fn is_refused_alone_for(&self, span: Millis) -> bool {
        self.is_singled_out && self.failing_since.is_some_and(|it| self.failed_at.since(it) >= span)
    }
}
