//! Deliberate bugs between the parts of the program: each must be found by the checks.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    None,
    /// Every source counts as a replica at once.
    PlaceAtOnce,
    /// A source moves to its seat without what is held of it.
    ForgetHeld,
    /// Replica labels stay in the series, although they are known.
    KeepLabels,
    /// A source that lacks many series keeps its seat.
    IgnoreCoverage,
    /// Series are never listed.
    ListNothing,
    /// A source that comes back is promoted before its place is known.
    ElectAtOnce,
    /// Requests are held though the memory is full.
    HoldWithoutRoom,
    /// A request for which there is no room is acknowledged.
    DropWithoutRoom,
    /// Held requests are not written to `--hold-dir`.
    RecordNoHeld,
    /// Sent requests are not written.
    RecordNoSent,
    /// A request counts as delivered when it is sent.
    RecordAnswerAtOnce,
    /// The next process does not learn that a request has replica labels.
    RecordNoLabels,
    /// The next process finds all sources in one seat.
    RecordOneSeat,
    /// The next process does not learn how far the data had come.
    RecordNoProgress,
    /// The next process takes all held samples for delivered.
    RecordAllDelivered,
}

impl Mutation {
    pub const ALL: &[Mutation] = &[
        Mutation::PlaceAtOnce,
        Mutation::ForgetHeld,
        Mutation::KeepLabels,
        Mutation::IgnoreCoverage,
        Mutation::ListNothing,
        Mutation::ElectAtOnce,
        Mutation::HoldWithoutRoom,
        Mutation::DropWithoutRoom,
    ];

    /// These show only after a restart of the proxy.
    pub const OF_JOURNAL: &[Mutation] = &[
        Mutation::RecordNoHeld,
        Mutation::RecordNoSent,
        Mutation::RecordAnswerAtOnce,
        Mutation::RecordNoLabels,
        Mutation::RecordOneSeat,
        Mutation::RecordNoProgress,
        Mutation::RecordAllDelivered,
    ];
}
