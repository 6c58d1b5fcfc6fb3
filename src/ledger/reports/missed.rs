//! Samples that the ledger has given up.

use crate::ledger::state::held::RequestId;

/// Discarded samples that are reported to operators as lost, by cause.
#[derive(Debug, Default)]
pub struct ListedMisses {
    pub throttled: Missed,
    /// A standby's samples that the endpoints kept refusing.
    pub refused: Missed,
    pub skipped: Missed,
    /// Samples that were dropped because the storage presumably has their rounds: no known loss.
    pub assumed: Missed,
}

/// The samples that were given up for one reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Missed {
    pub samples: u64,
    /// The oldest and the newest timestamp.
    pub span: Option<(i64, i64)>,
    /// The request and index of one such sample.
    pub example: Option<(RequestId, u32)>,
}

impl Missed {
    pub fn add_all(&mut self, other: Missed) {
        let spans = self.span.into_iter().chain(other.span);
        self.span = spans.reduce(|all, one| (all.0.min(one.0), all.1.max(one.1)));
        (self.samples, self.example) =
            (self.samples + other.samples, self.example.or(other.example));
    }

    pub fn add(&mut self, time: i64, example: (RequestId, u32)) {
        self.example.get_or_insert(example);
        let (from, to) = self.span.unwrap_or((time, time));
        (self.samples, self.span) = (self.samples + 1, Some((from.min(time), to.max(time))));
    }
}
