//! The requests that an endpoint has not accepted, as the status lists them.

use std::collections::BTreeMap;

use crate::base::source_key::SourceKey;
use crate::base::time::UnixMillis;

/// Begins the message of a request that was sent whole, and has had no response.
pub const READ_TIMEOUT: &str = "does not answer in time: read";

/// Requests of one source that an endpoint has not accepted, and that wait in one place for a
/// retry.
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

/// Where a request that an endpoint has not accepted waits for its retry.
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

impl Waiting {
    /// Returns whether the last attempt has taken the endpoint's whole timeout.
    pub fn has_timed_out(&self) -> bool {
        self.message.starts_with(READ_TIMEOUT)
    }
}

/// Adds up the requests of each source and place.
pub fn waiting_by_source(all: impl Iterator<Item = Waiting>) -> Vec<Waiting> {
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
