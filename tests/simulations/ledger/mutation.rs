//! Planted faults: each tells the ledger something wrong, and the judge must find what follows.

use highlander::base::out_of_order::OutOfOrder;
use highlander::base::time::UnixMillis;
use highlander::ledger::group_ledger::{Answer, LimitKind};
use highlander::ledger::state::sources::RankedSource;
use highlander::wire::remote_write::samples::{Kind, Role, Sample, TargetId};

use crate::ledger::plan::{Origin, Plan};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    None,
    /// A sample counts as stored once it is sent.
    TakeFailureAsStored,
    /// A sample that was throttled counts as stored.
    TakeThrottledAsStored,
    /// A sample that was denied covers another source's.
    TakeDeniedAsStored,
    /// After a timeout another source's sample may go.
    ForgetDoubts,
    /// A request that the filter has dropped whole counts as a success of the storage.
    TakeUnsentAsProof,
    /// A 400 is tried again.
    RetryRejected,
    TakeMarkersAsValues,
    TakeDownAsValue,
    AwaitNoStandby,
    /// A sample waits no longer than one step.
    WaitOneStep,
    /// Late samples go to a strict storage.
    SendLateSamples,
    /// Late samples stay away from a storage that takes them.
    DropLateSamples,
    /// Acknowledged samples are dropped after a 429.
    DropThrottled,
    /// A 429 at the limit of series is tried again like any other.
    RetryAtSeriesLimit,
    /// A standby is acknowledged for as long as the storage is down.
    TakeAnyLead,
    /// When any group has filled the memory, promoted sources go past their gaps.
    HurryWithoutRoom,
    /// Each sample walks along all that its series holds.
    WalkChains,
    /// Ended series are forgotten while a standby is away.
    ForgetEndedSeries,
    /// A counter that each replica counts for itself is filled like any series.
    FillOwnCounters,
    /// No scrape of one replica says anything about another's, so each series is filled by itself.
    FillBySeries,
    /// A series that only a filled scrape had stays open.
    LeaveOrphans,
    /// A request that its sender got a 5xx for is the ledger's to deliver.
    OwnFailedRequests,
    /// Each wait lasts ten windows, as if it were renewed.
    RenewWaits,
    /// The promoted source is refused once it is a window ahead of a live standby.
    RefuseAheadOfStandby,
    /// A Retry-After pauses the whole group.
    PauseGroup,
    /// A ruler is the promoted source of everybody.
    AwaitRuler,
    /// An exporter's clock that is ahead counts as the first replica's.
    TakeExportersClock,
    /// No two sources share enough targets to be a pair.
    PairNobody,
}

impl Mutation {
    pub const OF_PLAIN_WORLD: &[Mutation] = &[
        Mutation::TakeFailureAsStored,
        Mutation::TakeDeniedAsStored,
        Mutation::ForgetDoubts,
        Mutation::TakeMarkersAsValues,
        Mutation::TakeDownAsValue,
        Mutation::AwaitNoStandby,
        Mutation::WaitOneStep,
    ];

    pub const ALL: &[Mutation] = &[
        Mutation::TakeThrottledAsStored,
        Mutation::RetryRejected,
        Mutation::SendLateSamples,
        Mutation::DropThrottled,
        Mutation::TakeAnyLead,
        Mutation::HurryWithoutRoom,
        Mutation::WalkChains,
    ];

    /// Ways to hold up the promoted source, or to replace its samples.
    pub const HINDRANCES: &[Mutation] = &[
        Mutation::OwnFailedRequests,
        Mutation::RenewWaits,
        Mutation::RefuseAheadOfStandby,
        Mutation::PauseGroup,
        Mutation::AwaitRuler,
        Mutation::TakeExportersClock,
    ];

    pub fn hold_window(self, plan: &Plan) -> u64 {
        match self {
            Mutation::WaitOneStep => 0,
            Mutation::RenewWaits => 10 * plan.hold_window,
            _ => plan.hold_window,
        }
    }

    pub fn answer(self, answer: Answer) -> Answer {
        match (self, answer) {
            (Mutation::TakeFailureAsStored, Answer::Failed { .. })
            | (Mutation::TakeThrottledAsStored, Answer::Throttled { .. })
            | (Mutation::TakeDeniedAsStored, Answer::Denied) => Answer::Stored,
            (Mutation::DropThrottled, Answer::Throttled { retry_after, .. }) => {
                Answer::Throttled { retry_after, quota: LimitKind::Series }
            }
            (Mutation::RetryAtSeriesLimit, Answer::Throttled { retry_after, .. }) => {
                Answer::Throttled { retry_after, quota: LimitKind::Rate }
            }
            (Mutation::ForgetDoubts, Answer::Failed { .. }) => Answer::Denied,
            (Mutation::RetryRejected, Answer::Rejected) => Answer::Failed { retry_after: None },
            _ => answer,
        }
    }

    pub fn sample(self, sample: Sample, replica: usize, plan: &Plan) -> Sample {
        match (self, sample.kind) {
            (Mutation::TakeExportersClock, _) if replica == 0 => {
                let ahead = plan.targets.iter().map(|it| it.skew).max().unwrap_or_default();
                Sample { time: UnixMillis(sample.time.0 - ahead), ..sample }
            }
            (Mutation::TakeMarkersAsValues, Kind::StaleMarker)
            | (Mutation::TakeDownAsValue, Kind::Down) => Sample { kind: Kind::Value, ..sample },
            (Mutation::FillOwnCounters, _) if sample.role == Role::Counter => {
                Sample { role: Role::Plain, ..sample }
            }
            (Mutation::FillBySeries, _) => {
                Sample { target: TargetId(100 * sample.target.0 + replica as u64 + 1), ..sample }
            }
            _ => sample,
        }
    }

    pub fn ranked(self, ranked: &[RankedSource], plan: &Plan) -> Vec<RankedSource> {
        let mut ranked = ranked.to_vec();
        if self == Mutation::AwaitNoStandby {
            ranked.iter_mut().skip(1).for_each(|source| source.is_live = false);
        }
        let ruler = plan.targets.iter().find(|it| it.origin == Origin::Ruler);
        if let Some(ruler) = ruler.filter(|_| self == Mutation::AwaitRuler) {
            ranked.sort_by_key(|it| (!it.is_live, it.seat != ruler.seat));
            ranked.iter_mut().filter(|it| it.seat == ruler.seat).for_each(|it| it.seat = 0);
        }
        ranked
    }

    pub fn out_of_order(self, plan: &Plan) -> OutOfOrder {
        match self {
            Mutation::SendLateSamples => OutOfOrder::Allowed,
            Mutation::DropLateSamples => OutOfOrder::Refused,
            _ => plan.out_of_order,
        }
    }
}
