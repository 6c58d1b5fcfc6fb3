//! Samples that the ledger has given up.

use crate::ledger::held::RequestId;

/// The reasons for which the ledger gives up a sample that the storage lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Miss {
    Late,
    BeforeFirst,
    Withheld,
}

/// The misses that the list of losses has. The storage may have the rounds of the others, or is meant to lack them.
#[derive(Debug, Default)]
pub struct ListedMisses {
    pub late: Missed,
    pub throttled: Missed,
}

impl ListedMisses {
    pub fn of(&mut self, miss: Miss) -> Option<&mut Missed> {
        match miss {
            Miss::Late => Some(&mut self.late),
            Miss::BeforeFirst | Miss::Withheld => None,
        }
    }
}

/// The samples that were given up for one reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Missed {
    pub samples: u64,
    /// The times of the oldest and the newest.
    pub span: Option<(i64, i64)>,
    /// The request and the place of a sample that is given up. It may be counted only later.
    pub example: Option<(RequestId, u32)>,
}

impl Missed {
    pub fn add(&mut self, time: i64) {
        let (from, to) = self.span.unwrap_or((time, time));
        (self.samples, self.span) = (self.samples + 1, Some((from.min(time), to.max(time))));
    }
}
