//! Samples that the ledger has given up, for the list of losses.

use crate::ledger::held::RequestId;

/// The reasons for which the ledger gives up a sample that the storage lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Miss {
    Late,
    Throttled,
}

/// The samples that were given up for one reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Missed {
    pub samples: u64,
    pub from: i64,
    pub to: i64,
    /// The request and the place of one of them.
    pub example: (RequestId, u32),
}
