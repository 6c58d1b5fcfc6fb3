//! The refused requests that a source has yet to repeat.
//!
//! A shard sends nothing else until its request is taken. A refused request that never comes again therefore
//! shows that the source has restarted, and has lost the samples that waited behind it. Another shard may have
//! brought `up` for those rounds, so their lack must not count as [meant](crate::ledger::rule#scrapes).
//!
//! After a 429 vmagent repeats a request, and Prometheus drops it by default. A source shows which kind it is.

use std::collections::VecDeque;

use crate::base::time::Millis;

/// More shards than a sender has. Further refusals are not followed.
const OWED_MAX: usize = 4096;
/// A throttled request that has not come again after this time is dropped. A vmagent pauses for a minute at most.
const REPEATED_WITHIN: Millis = Millis(75_000);

/// Recognises a request when it comes again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    pub oldest: i64,
    /// A part of the first sample's series, and its time. No other request has that sample.
    pub first: (u64, i64),
}

/// A request that has got a 429.
#[derive(Debug)]
struct Throttled {
    request: Fingerprint,
    /// A retry would have come by then.
    due: Millis,
    is_repeated: bool,
    given_up: Places,
}

/// A set of places in a request.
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

#[derive(Debug, Default)]
pub struct Retries {
    /// Every sender repeats a request after a 5xx.
    owed: Vec<Fingerprint>,
    throttled: VecDeque<Throttled>,
    repeats_throttled: bool,
    /// The source's newest sample at the time when a retry was last found to stay out.
    pub lost_until: Option<i64>,
}

impl Retries {
    pub fn on_failed(&mut self, request: Fingerprint) {
        if self.owed.len() < OWED_MAX {
            self.owed.push(request);
        }
    }

    /// The source has got a 429, and is asked to pause until `resumes`.
    pub fn on_throttled(&mut self, request: Fingerprint, resumes: Millis) {
        let given_up = self.given_up(request).unwrap_or_default();
        self.on_decided(request);
        if self.throttled.len() == OWED_MAX {
            self.throttled.pop_front();
        }
        let due = resumes.after(REPEATED_WITHIN);
        self.throttled.push_back(Throttled { request, due, is_repeated: false, given_up });
        if self.repeats_throttled {
            self.on_failed(request);
        }
    }

    /// The ledger has given up the samples at these places of a throttled request.
    pub fn on_given_up(&mut self, request: Fingerprint, places: impl Iterator<Item = u32>) {
        if let Some(throttled) = self.throttled.iter_mut().rfind(|it| it.request == request) {
            places.for_each(|place| throttled.given_up.add(place));
        }
    }

    pub fn on_request(&mut self, request: Fingerprint, now: Millis) {
        self.owed.retain(|owed| *owed != request);
        while self.throttled.front().is_some_and(|it| it.request != request && it.due <= now) {
            self.repeats_throttled &= self.throttled.pop_front().is_some_and(|it| it.is_repeated);
        }
        for throttled in self.throttled.iter_mut().filter(|it| it.request == request) {
            (throttled.is_repeated, self.repeats_throttled) = (true, true);
        }
    }

    /// Returns the samples of a request that the ledger has given up at an earlier try.
    pub fn given_up(&self, request: Fingerprint) -> Option<Places> {
        self.throttled.iter().find(|it| it.request == request).map(|it| it.given_up.clone())
    }

    /// The storage has decided about the samples of a request. After a 401 it has not.
    pub fn on_decided(&mut self, request: Fingerprint) {
        self.throttled.retain(|it| it.request != request);
    }

    /// Returns whether the source was last seen to send a request again after a 429.
    pub fn repeats_throttled(&self) -> bool {
        self.repeats_throttled
    }

    /// The source's recent samples lie between these two times.
    pub fn on_watermark(&mut self, watermark: i64, newest: i64) {
        if self.oldest_owed().is_some_and(|oldest| oldest < watermark) {
            self.lost_until = Some(newest);
        }
        self.owed.retain(|owed| owed.oldest >= watermark);
    }

    /// Returns the oldest sample of the requests that the source will repeat if it lives.
    pub fn oldest_owed(&self) -> Option<i64> {
        self.owed.iter().map(|owed| owed.oldest).min()
    }
}
