//! Tracks requests that an endpoint has not accepted and that will be retried, for the status.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::limits::{ERROR_SHOWN_FOR, WAITING_REQUESTS_MAX};
use crate::base::source_key::SourceKey;
use crate::base::time::{Millis, UnixMillis};
use crate::runtime::copy_on_write::CopyOnWrite;

/// Requests of one source that wait in one place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiting {
    pub place: WaitingPlace,
    pub source: SourceKey,
    pub requests: u64,
    /// Time of the first failed attempt. For requests that are set aside, the arrival of the
    /// oldest.
    pub since: UnixMillis,
    /// The last attempt's error message, such as "answers 503: no ingester".
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WaitingPlace {
    /// The source has got a 5xx, and keeps the request.
    Source,
    /// The request was held, and the ledger sends it.
    Hold,
    /// The request is at the front of a queue.
    Queue,
    /// The endpoint denies the source, whose requests were moved out of the queue's way.
    SetAside,
}

/// Adds up the requests of each source and place.
pub fn by_source(all: impl Iterator<Item = Waiting>) -> Vec<Waiting> {
    let mut sums = BTreeMap::<_, Waiting>::new();
    for one in all {
        let add = |sum: &mut Waiting| {
            sum.requests += one.requests;
            sum.since = sum.since.min(one.since);
        };
        sums.entry((one.place, one.source)).and_modify(add).or_insert(one);
    }
    sums.into_values().collect()
}

/// Requests that wait for an endpoint without a queue. A retry is recognised by its body's digest.
#[derive(Debug, Default)]
pub struct WaitingRequests(CopyOnWrite<Vec<Arc<FailedRequest>>>);

#[derive(Debug)]
struct FailedRequest {
    digest: u128,
    waiting: Waiting,
    /// If no retry has been seen by this time, the source is assumed to have given up.
    forgotten_at: Millis,
}

impl WaitingRequests {
    /// Records a failed attempt. `next_answer` is when the retry should have finished, not counting
    /// backoff.
    pub fn on_failed(&self, digest: u128, waiting: Waiting, next_answer: Millis, now: Millis) {
        let forgotten_at = next_answer.after(ERROR_SHOWN_FOR);
        self.0.update(|all| {
            all.retain(|it| now < it.forgotten_at);
            let place = all.iter().position(|it| it.digest == digest);
            let since = place.map_or(waiting.since, |place| all.swap_remove(place).waiting.since);
            if all.len() < WAITING_REQUESTS_MAX {
                let waiting = Waiting { since, ..waiting.clone() };
                all.push(Arc::new(FailedRequest { digest, waiting, forgotten_at }));
            }
        });
    }

    /// Removes a request that has had its final response. `digest` is only called if some request
    /// is waiting.
    #[inline]
    pub fn on_ended(&self, digest: impl FnOnce() -> u128, now: impl FnOnce() -> Millis) {
        let all = self.0.load();
        if all.is_empty() {
            return;
        }
        let (digest, now) = (digest(), now());
        let stays = |it: &Arc<FailedRequest>| it.digest != digest && now < it.forgotten_at;
        if !all.iter().all(stays) {
            self.0.update(|all| all.retain(stays));
        }
    }

    pub fn by_source(&self, now: Millis) -> Vec<Waiting> {
        let all = self.0.load();
        by_source(all.iter().filter(|it| now < it.forgotten_at).map(|it| it.waiting.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_waits_from_its_first_failure_until_it_is_taken_or_given_up() {
        let all = WaitingRequests::default();
        let fail = |digest, now: u64| {
            let (place, source, since) =
                (WaitingPlace::Source, SourceKey(1), UnixMillis(now as i64));
            let waiting = Waiting { place, source, requests: 1, since, message: String::new() };
            all.on_failed(digest, waiting, Millis(now), Millis(now));
        };
        let shown = |now| -> Vec<(u64, i64)> {
            all.by_source(Millis(now)).iter().map(|it| (it.requests, it.since.0)).collect()
        };
        [(1, 100), (2, 200), (1, 300)].into_iter().for_each(|(digest, now)| fail(digest, now));
        assert_eq!(shown(300), [(2, 100)]);
        all.on_ended(|| 1, || Millis(400));
        assert_eq!(shown(400), [(1, 200)]);
        assert_eq!(shown(200 + ERROR_SHOWN_FOR.0), []);
    }
}
