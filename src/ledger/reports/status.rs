//! The values that a ledger publishes for the status page and the metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::time::{Millis, UnixMillis};
use crate::election::source::{GroupId, SourceId};
use crate::ledger::reports::refused::RefusedSamples;
use crate::ledger::reports::silent_seats::SilentSeat;
use crate::ledger::reports::survey::{FilledScrapes, SourceSurvey};
use crate::ledger::reports::timeline::Timeline;
use crate::ledger::state::counts::{GroupCounts, SampleCounts};
use crate::ledger::state::flow::{EndpointHealth, PromotedFlow};

/// A snapshot of a ledger's size, counts and reports, for the status page and the metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LedgerStatus {
    pub series: usize,
    /// Memory used to track what is stored.
    pub table_bytes: usize,
    pub held_bytes: usize,
    /// Set while the group is led here, and has no room for more series.
    pub largest_targets: Option<Vec<String>>,
    /// Arrival of the oldest held request.
    pub held_since: Option<Millis>,
    /// Since when requests have been parsed and tracked. `None`: they are forwarded unread.
    pub parses_bodies_since: Option<Millis>,
    pub counts: BTreeMap<SourceId, SampleCounts>,
    /// Series and target counts of each live source. Empty unless this node leads the group and
    /// parses its requests.
    pub survey: Arc<BTreeMap<SourceId, SourceSurvey>>,
    pub totals: GroupCounts,
    /// The end of the last second in which all endpoints have stored or queued some samples.
    pub stored_at: Option<UnixMillis>,
    /// The scrapes that standbys have filled in.
    pub filled: Arc<FilledScrapes>,
    /// What each source did during the last hour.
    pub timeline: Arc<Timeline>,
    pub handovers: Vec<HandoverUnderWay>,
    pub endpoint_health: EndpointHealth,
    /// The promoted sources whose data is delayed.
    pub flows: Vec<PromotedFlow>,
    pub refused: Arc<BTreeMap<SourceId, RefusedSamples>>,
    /// The seats whose targets nobody sends.
    pub silent_seats: Vec<SilentSeat>,
}

impl LedgerStatus {
    /// Returns whether the two differ only in what no incident is made from.
    pub fn has_same_findings(&self, other: &LedgerStatus) -> bool {
        (&self.largest_targets, &self.survey, &self.handovers, self.endpoint_health)
            == (&other.largest_targets, &other.survey, &other.handovers, other.endpoint_health)
            && (&self.flows, &self.refused, &self.silent_seats)
                == (&other.flows, &other.refused, &other.silent_seats)
    }
}

/// A hand-over in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandoverUnderWay {
    pub seat: GroupId,
    /// Names of the old and the new source. Copied, because both may be forgotten before the end.
    pub from: String,
    pub to: String,
    pub began: Millis,
}
