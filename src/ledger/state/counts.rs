//! Counts of samples by outcome, per source and per group.

/// The outcomes of one source's samples. A sample that is resent while held is counted once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SampleCounts {
    pub stored: u64,
    /// Stored samples that came in place of a better live source's.
    pub filled: u64,
    /// Samples that were discarded as redundant.
    pub covered: u64,
    /// Samples that the storage refused for good, as with 400 or 409.
    pub rejected: u64,
    /// Samples that the storage answered with 401 or 403.
    pub denied: u64,
    /// Samples that would have filled a gap, but arrived too late for the endpoints to accept.
    pub late: u64,
    /// Samples given up after a 429, as their sender does. The storage may have kept them.
    pub throttled: u64,
    /// Discarded samples that are older than the first sample that the ledger stored of their
    /// series, counted once per round. The storage may have those rounds from earlier.
    pub before_first: u64,
    /// A standby's samples that were given up, because the storage answered them with 5xx or 429
    /// while it took the promoted source's.
    pub refused: u64,
    /// Samples that an operator has given up.
    pub skipped: u64,
}

impl SampleCounts {
    /// Returns the samples that the storage may lack, by the label of their cause.
    pub fn missed(&self) -> [(&'static str, u64); 7] {
        [
            ("rejected", self.rejected),
            ("denied", self.denied),
            ("late", self.late),
            ("throttled", self.throttled),
            ("before_first", self.before_first),
            ("refused", self.refused),
            ("skipped", self.skipped),
        ]
    }
}

/// Totals over all sources of a group, including forgotten ones, while this node was its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupCounts {
    /// Held samples are counted once they are settled.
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
