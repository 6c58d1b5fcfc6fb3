//! Stale markers for the alerts that the promoted source no longer has.
//!
//! A Prometheus that has just been promoted never marks an alert as stale that it does not have. The
//! storage would show it for five more minutes, perhaps as pending beside the same alert as firing.
//! Writing the marker needs the labels, so these are kept, for alerts only.
//!
//! A server that has just started lacks alerts that should fire. Those get no marker, and stay
//! visible for as long as when it writes directly.
//!
//! # Limits
//!
//! The marker is written only after two intervals. If the alert's sender scrapes nothing, as vmalert
//! does, it is written once that sender is lost.

use std::collections::BTreeMap;

use crate::base::time::{Millis, UnixMillis};
use crate::election::source::SourceId;
use crate::ledger::group_ledger::{AlertState, GroupLedger};

use crate::wire::remote_write::labels::LabelSet;
use crate::wire::remote_write::series::SeriesId;
use crate::wire::remote_write::write_request::WriteRequest;

/// Alert series tracked per group. Further ones get no generated stale marker.
const ALERTS_MAX: usize = 100_000;
/// The most stale markers in one generated request: as many samples as a Prometheus sends at once.
const MARKERS_MAX: usize = 2_000;
/// Memory per alert, excluding its labels.
const ALERT_BYTES: usize = 96;

/// The labels of a group's active alerts, kept so that stale markers can be generated for them.
#[derive(Debug, Default)]
pub struct Alerts {
    /// Each alert's labels, and when a promoted source last sent it.
    all: BTreeMap<SeriesId, (LabelSet, Millis)>,
    /// An empty request with the headers of a promoted source's last request that had alerts.
    pub template: Option<WriteRequest>,
    bytes: usize,
}

/// A stale marker to generate on behalf of a source.
pub struct OwedMarker<'a> {
    pub series: SeriesId,
    pub labels: &'a LabelSet,
    pub time: UnixMillis,
}

impl Alerts {
    pub fn on_request(
        &mut self,
        request: &WriteRequest,
        alerts: Vec<(SeriesId, LabelSet)>,
        is_promoted: bool,
        now: Millis,
    ) {
        if !alerts.is_empty() && (is_promoted || self.template.is_none()) {
            self.template = Some(request.emptied());
        }
        for (series, labels) in alerts {
            let has_room = self.all.len() < ALERTS_MAX;
            match self.all.get_mut(&series) {
                Some((_, sent)) if is_promoted => *sent = now,
                None if has_room => {
                    self.bytes += ALERT_BYTES + labels.bytes();
                    self.all.insert(series, (labels, now));
                }
                Some(_) | None => {}
            }
        }
    }

    /// Returns whether an alert is abandoned, or will be if it stays silent.
    pub fn may_owe_markers(&self, ledger: &GroupLedger) -> bool {
        let state = |series: &SeriesId| ledger.alert_state(*series, Millis::NEVER);
        self.all.keys().any(|it| matches!(state(it), AlertState::Abandoned(..)))
    }

    /// Forgets the alerts that have ended, and returns the stale markers to generate for one
    /// source.
    pub fn poll_owed_markers(
        &mut self,
        ledger: &GroupLedger,
        now: Millis,
    ) -> Option<(SourceId, Vec<OwedMarker<'_>>)> {
        let mut abandoned = Vec::new();
        self.all.retain(|series, (labels, sent)| {
            let state = ledger.alert_state(*series, now.since(*sent));
            match state {
                AlertState::Ended => self.bytes -= ALERT_BYTES + labels.bytes(),
                AlertState::Open => {}
                AlertState::Abandoned(source, time) => abandoned.push((source, *series, time)),
            }
            state != AlertState::Ended
        });
        let source = abandoned.first()?.0;
        let own = abandoned.into_iter().filter(|(of, ..)| *of == source).take(MARKERS_MAX);
        let owed =
            own.map(|(_, series, time)| OwedMarker { series, labels: &self.all[&series].0, time });
        Some((source, owed.collect()))
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }
}
