//! A source as another process knew it: the one before a restart, or the leader that sends copies.

use crate::base::time::{Millis, UnixMillis};
use crate::election::group_view::Epoch;
use crate::election::progress::GroupProgress;
use crate::election::source::SourceName;

/// The state of a source at one of its requests, from which another process goes on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceSummary {
    /// Silence after which the source is lost. Zero: it is lost already.
    pub silence_max: Millis,
    pub clock_offset_ms: Option<i64>,
    pub newest_sample: Option<UnixMillis>,
    /// End of its last hole. Only earlier releases read it.
    pub whole_since: UnixMillis,
    /// All older samples of its seat are delivered.
    pub tracked_since: UnixMillis,
    /// Only a leader knows it.
    pub seat: Option<SeatSummary>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeatSummary {
    /// 1 for the group itself.
    pub number: u16,
    /// The source is known to belong to this seat.
    pub is_placed: bool,
    pub epoch: Epoch,
    /// `None`: the seat is vacant.
    pub promoted: Option<SourceName>,
    pub progress: Option<GroupProgress>,
}

/// The summaries of a source that this process has taken in since it last took the lead.
#[derive(Clone, Debug)]
pub struct InheritedSource {
    pub summary: SourceSummary,
    /// Time of the newest summary with a seat.
    pub time: UnixMillis,
    pub taken_in: Millis,
}

impl InheritedSource {
    /// Keeps what only the summaries before this one have told.
    #[must_use]
    pub fn after(mut self, before: &InheritedSource) -> InheritedSource {
        if self.summary.seat.is_none() {
            self.summary.tracked_since =
                self.summary.tracked_since.max(before.summary.tracked_since);
            (self.summary.seat, self.time) = (before.summary.seat.clone(), before.time);
        }
        self
    }

    pub fn seat_number(&self) -> u16 {
        self.summary.seat.as_ref().map_or(1, |seat| seat.number)
    }
}
