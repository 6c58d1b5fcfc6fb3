//! The ends that samples have come to, by source.

/// A sample that its source sends again is counted once while it is held.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SampleCounts {
    pub stored: u64,
    /// Stored samples that came in place of a better live source's.
    pub filled: u64,
    pub covered: u64,
    pub rejected: u64,
    pub denied: u64,
    /// The only sample of a round in a gap, which the endpoints can't take any more.
    pub late: u64,
    /// Given up after a 429, as its sender does. The storage may have kept it.
    pub throttled: u64,
    /// The first sample of a round before all that the ledger has stored of the series. The storage may have it.
    pub before_first: u64,
}

impl SampleCounts {
    /// Returns the samples that the storage may lack, by the label of their cause.
    pub fn missed(&self) -> [(&'static str, u64); 6] {
        [
            ("rejected", self.rejected),
            ("denied", self.denied),
            ("late", self.late),
            ("throttled", self.throttled),
            // A series that the promoted source lacks on purpose is no loss. Dashboards may still ask for the label.
            ("withheld", 0),
            ("before_first", self.before_first),
        ]
    }
}

/// The samples of all sources of a group, also of forgotten ones, while this node has led it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupCounts {
    /// Samples that still wait count when they end.
    pub received: u64,
    pub stored: u64,
    pub covered: u64,
}

impl GroupCounts {
    /// Adds the growth of one source's counts.
    pub fn add(&mut self, before: &SampleCounts, now: &SampleCounts) {
        let ended = |it: &SampleCounts| {
            it.stored + it.covered + it.missed().iter().map(|(_, count)| count).sum::<u64>()
        };
        self.received += ended(now).saturating_sub(ended(before));
        self.stored += now.stored.saturating_sub(before.stored);
        self.covered += now.covered.saturating_sub(before.covered);
    }
}
