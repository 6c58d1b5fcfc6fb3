//! Deliberate bugs in the simulated node: each must be found by the checks.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    None,
    LeadWithoutLease,
    /// A node promises a group to every node that asks.
    PromiseTwice,
    /// Promises are forgotten before their time.
    ReleasePromises,
    /// A node that was frozen goes on sending when it wakes.
    IgnoreUntil,
    /// A node that starts does not ask how the groups stand.
    ClaimUnsettled,
    /// A node ignores the time before which the leader has delivered everything.
    IgnoreFloor,
    /// A node that takes the lead counts everything older than now as delivered.
    RaiseFloor,
    /// A follower drops held requests without a message from the leader.
    ReleaseAlone,
    /// A relayed request is relayed again.
    RelayTwice,
    /// A relayed request is answered before the leader has answered.
    AnswerRelayed,
    /// A follower answers and holds nothing.
    AcknowledgeBeforeHolding,
    /// A node that takes the lead does not know how far the data has come.
    ForgetProgress,
    /// A request that has waited for its copy is sent although the lead has been lost meanwhile.
    SendLate,
    /// The next leader acknowledges copies and drops them.
    DropCopies,
    /// No record of a held request reaches another process.
    DropHeld,
    /// No record says that the endpoint has answered.
    DropAnswered,
    /// A node that starts does not read its journal.
    IgnoreJournal,
    /// A node that stops does not give its table to the next leader.
    DropTable,
    /// A node that stops does not give its held requests to another one.
    DropTransferred,
    /// A mirror believes that each source reaches the leader.
    TrustMirrors,
}

impl Mutation {
    /// Each is found among planned stops, or sources that reach one mirror.
    pub const OF_TRANSFERS: &[Mutation] =
        &[Mutation::DropTable, Mutation::DropTransferred, Mutation::TrustMirrors];

    pub const ALL: &[Mutation] = &[
        Mutation::LeadWithoutLease,
        Mutation::PromiseTwice,
        Mutation::ReleasePromises,
        Mutation::IgnoreUntil,
        Mutation::ClaimUnsettled,
        Mutation::IgnoreFloor,
        Mutation::RaiseFloor,
        Mutation::ReleaseAlone,
        Mutation::RelayTwice,
        Mutation::AnswerRelayed,
        Mutation::AcknowledgeBeforeHolding,
        Mutation::ForgetProgress,
        Mutation::SendLate,
        Mutation::DropCopies,
        Mutation::DropHeld,
        Mutation::DropAnswered,
    ];
}
