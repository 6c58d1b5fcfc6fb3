//! Acknowledged samples that the endpoints refuse, and that the ledger is retrying.

use crate::election::source::SourceId;
use crate::ledger::state::held::RequestId;

/// The acknowledged samples of one request that have got a 5xx or a 429, and are being retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetriedRequest {
    pub id: RequestId,
    pub source: SourceId,
    pub is_promoted: bool,
    pub samples: u64,
    /// The index of one of these samples in the request.
    pub example: u32,
    /// The endpoints have accepted other requests between two failures of this one.
    pub is_singled_out: bool,
}

/// The acknowledged samples of one source that the endpoints refuse while they accept others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusedSamples {
    pub is_promoted: bool,
    pub samples: u64,
    /// The oldest request with such samples.
    pub request: RequestId,
    /// The labels of one of that request's refused samples, once they have been looked up.
    pub example: Option<String>,
}
