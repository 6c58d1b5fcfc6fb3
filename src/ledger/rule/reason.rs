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
            Reason::Preferred => "is sent: its source is the best for its round",
            Reason::Missed => "is sent: the better source has failed or skipped that scrape",
            Reason::LostInTransit => {
                "is sent: the better source has scraped that round, but has not delivered this series"
            }
            Reason::Continued => "is sent: it continues a series that a standby has begun",
            Reason::OnlyTarget => "is sent: the promoted source lacks its target",
            Reason::WaitEnded => "is sent: its wait for another source has ended",
            Reason::Late => "is sent out of order: the storage may lack its round",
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
            Reason::Absent => "is dropped: the better source's good scrape lacks this series",
            Reason::NeedlessMarker => {
                "is dropped: it would end a series that is not stored, or goes on"
            }
            Reason::SeenLater => {
                "is dropped: the series has timestamps of its own, and the better source has the next"
            }
            Reason::FailedTarget => {
                "is dropped: its scrape has failed, and the promoted source lacks the target"
            }
            Reason::ReplacedTarget => {
                "is dropped: the promoted source had another target in that place"
            }
            Reason::AwaitsRound => {
                "waits for a better sample of its round, or for the round before"
            }
            Reason::AwaitsValue => "waits for a value that would continue the series",
            Reason::AwaitsInterval => "waits until the interval is known",
            Reason::AwaitsScrapes => "waits until the scrapes of that time are known",
            Reason::AwaitsOwed => {
                "waits for a sample or a stale marker that the better source owes"
            }
            Reason::AwaitsTargets => "waits until the replicas agree on its target",
            Reason::AwaitsRetry => "waits for its next attempt",
            Reason::AwaitsAnswer => "waits for the endpoints' answer",
            Reason::AwaitsLeader => "waits for the node that leads",
        }
    }
}
