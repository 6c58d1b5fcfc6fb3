//! Why a sample is sent, dropped or held. `reason_tests.rs` has a timeline for each reason.

use serde::Serialize;

/// [`Reason::words`] explains each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    Preferred,
    Missed,
    LostInTransit,
    Continued,
    OnlyTarget,
    WaitEnded,
    Late,
    OwnCounter,
    OwnMarker,
    EndsOldTarget,
    Overtakes,
    Retry,
    NotReplaced,
    Covered,
    Absent,
    NeedlessMarker,
    SeenLater,
    FailedTarget,
    ReplacedTarget,
    OtherLabels,
    AwaitsRound,
    AwaitsValue,
    AwaitsInterval,
    AwaitsScrapes,
    AwaitsOwed,
    AwaitsTargets,
    AwaitsRetry,
    AwaitsAnswer,
    AwaitsLeader,
}

impl Reason {
    /// Completes a sentence that begins with a sample.
    pub fn words(self) -> &'static str {
        match self {
            Reason::Preferred => "is sent: its replica is the preferred one for this scrape",
            Reason::Missed => "is sent: the preferred replica has failed or skipped that scrape",
            Reason::LostInTransit => {
                "is sent: the preferred replica made that scrape, but has not delivered this series"
            }
            Reason::Continued => "is sent: it continues a series that a standby has begun",
            Reason::OnlyTarget => "is sent: the promoted source lacks its target",
            Reason::WaitEnded => "is sent: its wait for another source has ended",
            Reason::Late => "is sent out of order: the storage may lack this scrape",
            Reason::OwnCounter => {
                "is sent: each replica counts this counter for itself, and this one's total is stored"
            }
            Reason::OwnMarker => "is sent: Highlander has made it, to end the series",
            Reason::EndsOldTarget => {
                "is sent ahead of a standby's: it ends a target that may have been replaced"
            }
            Reason::Overtakes => {
                "is sent ahead of a standby's, which must not hold the promoted source up"
            }
            Reason::Retry => "is sent again: an endpoint has not taken it",
            Reason::NotReplaced => "is sent: it is the promoted source's, and nothing replaces it",
            Reason::Covered => "is dropped: another sample is stored in its place",
            Reason::Absent => {
                "is dropped: the preferred replica's successful scrape lacks this series"
            }
            Reason::NeedlessMarker => {
                "is dropped: it is a stale marker for a series that is not stored, or has not ended"
            }
            Reason::SeenLater => {
                "is dropped: the series has timestamps of its own, and the preferred replica has the next sample"
            }
            Reason::FailedTarget => {
                "is dropped: its scrape has failed, and the promoted source lacks the target"
            }
            Reason::ReplacedTarget => {
                "is dropped: the promoted source had another target in that place"
            }
            Reason::OtherLabels => {
                "is dropped: the storage gets that scrape of its target under other labels"
            }
            Reason::AwaitsRound => {
                "is buffered until the preferred replica has sent this scrape and the one before"
            }
            Reason::AwaitsValue => {
                "is buffered until a value arrives that continues the stored series"
            }
            Reason::AwaitsInterval => "is buffered until the scrape interval is known",
            Reason::AwaitsScrapes => {
                "is buffered until the other replicas have sent their scrapes of that time"
            }
            Reason::AwaitsOwed => {
                "is buffered until the preferred replica sends its sample or a stale marker"
            }
            Reason::AwaitsTargets => "is buffered until the replicas agree on its target",
            Reason::AwaitsRetry => "is buffered for a retry",
            Reason::AwaitsAnswer => "is sent, and the storage has not responded yet",
            Reason::AwaitsLeader => "is buffered for the leading node",
        }
    }
}
