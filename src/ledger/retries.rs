//! The refused requests that a source has yet to repeat.
//!
//! A shard sends nothing else until its request is taken. A refused request that never comes again therefore
//! shows that the source has restarted, and has lost the samples that waited behind it. Another shard may have
//! brought `up` for those rounds, so their lack must not count as the source's [word](super::word).

/// More shards than a sender has. Further refusals are not followed.
const OWED_MAX: usize = 4096;

/// Recognises a request when it comes again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    pub oldest: i64,
    /// A part of the first sample's series, and its time. No other request has that sample.
    pub first: (u64, i64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Every sender repeats the request after a 5xx.
    Failed,
    /// After a 429 vmagent repeats the request, and Prometheus drops it.
    Throttled,
}

#[derive(Debug, Default)]
pub struct Retries {
    owed: Vec<(Fingerprint, Refusal)>,
    repeats_throttled: bool,
    /// The source's newest sample at the time when a retry was last found to stay out.
    pub lost_until: Option<i64>,
}

impl Retries {
    pub fn on_refused(&mut self, request: Fingerprint, refusal: Refusal) {
        if self.owed.len() < OWED_MAX {
            self.owed.push((request, refusal));
        }
    }

    pub fn on_request(&mut self, request: Fingerprint) {
        for (_, refusal) in self.owed.extract_if(.., |(owed, _)| *owed == request) {
            self.repeats_throttled |= refusal == Refusal::Throttled;
        }
    }

    /// The source's recent samples lie between these two times.
    pub fn on_front(&mut self, front: i64, newest: i64) {
        if self.oldest_owed().is_some_and(|oldest| oldest < front) {
            self.lost_until = Some(newest);
        }
        self.owed.retain(|(owed, _)| owed.oldest >= front);
    }

    /// Returns the oldest sample of the requests that the source will repeat if it lives.
    pub fn oldest_owed(&self) -> Option<i64> {
        let is_repeated = |refusal| refusal == Refusal::Failed || self.repeats_throttled;
        self.owed.iter().filter(|it| is_repeated(it.1)).map(|(owed, _)| owed.oldest).min()
    }
}
