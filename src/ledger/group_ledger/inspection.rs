//! Queries for operators. Nothing here affects what happens to a sample.

use std::collections::BTreeMap;

use super::GroupLedger;
use crate::base::time::{Millis, UnixMillis};
use crate::election::source::SourceId;
use crate::ledger::reports::missed::ListedMisses;
use crate::ledger::reports::refused::RetriedRequest;
use crate::ledger::reports::survey::{FilledScrapes, SourceSurvey};
use crate::ledger::rule::reason::Reason;
use crate::ledger::rule::{LedgerRole, Next};
use crate::ledger::state::flow::{EndpointHealth, Hindrance, PromotedFlow};
use crate::ledger::state::held::{Custody, HeldRequest, State};
use crate::ledger::state::series::Stamp;
use crate::ledger::state::sources::Slot;
use crate::ledger::state::targets::Scope;
use crate::wire::remote_write::series::SeriesId;

/// A sample's source and time, and whether it is a stale marker, as shown to operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SampleFacts {
    pub source: SourceId,
    pub time: UnixMillis,
    pub is_marker: bool,
}

/// The state of one series.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeriesFacts {
    pub interval_ms: Option<Millis>,
    /// The newest sample of each source.
    pub sent: Vec<SampleFacts>,
    pub stored: Option<SampleFacts>,
    /// The unsettled samples, oldest first.
    pub waiting: Vec<SampleFacts>,
    /// What happens next to one of them.
    pub next: Option<(SampleFacts, Reason)>,
    /// The source that it waits for, and when it is looked at again.
    pub awaited: Option<(SourceId, Millis)>,
    /// The last decisions since [`GroupLedger::watch`], oldest first.
    pub decisions: Vec<(SampleFacts, Reason)>,
}

impl GroupLedger {
    /// Continues counting each source's series and targets, and returns the latest results. Call
    /// this once a second.
    pub fn survey(&mut self) -> &BTreeMap<SourceId, SourceSurvey> {
        self.survey.advance(&self.table, &mut self.targets, &self.sources);
        &self.survey.sources
    }

    /// Returns the filled scrapes as of the last [survey](GroupLedger::survey).
    pub fn filled_scrapes(&self) -> &FilledScrapes {
        &self.survey.filled
    }

    /// Returns the indices of the last request's samples whose targets need a name.
    pub fn take_unnamed(&mut self) -> Vec<(u32, Scope)> {
        self.unnamed.sort_unstable_by_key(|(place, _)| *place);
        std::mem::take(&mut self.unnamed)
    }

    /// Returns the index, in the last request, of a counter whose total differs between replicas.
    pub fn take_own_counter(&mut self) -> Option<u32> {
        self.own_counter.take()
    }

    pub fn set_target_name(&mut self, target: Scope, name: &str) {
        self.targets.set_name(target, name);
    }

    /// Returns the time that the scrapes of a source and of all its live replicas have passed.
    pub fn passed_by_seat_of(&self, source: SourceId) -> Option<i64> {
        let own = self.sources.slot_of(source)?;
        self.sources[own]
            .replicas
            .iter()
            .chain([&own])
            .map(|it| self.sources[*it].scrapes_watermark())
            .min()?
    }

    /// Returns the samples given up since the last call. Call this before releasing requests.
    pub fn take_missed(&mut self) -> ListedMisses {
        std::mem::take(&mut self.missed)
    }

    /// Returns the delay of each promoted source that has one. Empty on a follower.
    pub fn flows(&self, now: Millis) -> Vec<PromotedFlow> {
        let mut held_since = BTreeMap::new();
        for (_, request) in self.held.iter() {
            let since = held_since.entry(request.source).or_insert(request.arrived);
            *since = request.arrived.min(*since);
        }
        let flow = |promoted: Slot| {
            let refusal = self.sources[promoted].flow.current(now);
            let refusal = refusal.filter(|(why, _)| self.is_hindered(promoted, *why, now));
            let since = held_since
                .get(&promoted)
                .copied()
                .into_iter()
                .chain(refusal.map(|(_, since)| since));
            let awaited = match refusal {
                Some((Hindrance::Gap, _)) => self.fillers(promoted),
                Some((Hindrance::Refused(source), _)) => vec![source],
                Some((Hindrance::Memory, _)) | None => Vec::new(),
            };
            let source = self.sources[promoted].id;
            let awaited = awaited.into_iter().filter(|it| *it != source).collect();
            Some(PromotedFlow { source, delayed_since: since.min()?, refusal, awaited })
        };
        self.sources.promoted().filter(|it| self.is_leading_source(*it)).filter_map(flow).collect()
    }

    /// Returns whether the reason for a refusal still applies. The sender may be backing off, so
    /// no accepted request shows its end.
    fn is_hindered(&self, promoted: Slot, hindrance: Hindrance, now: Millis) -> bool {
        let mut held = self.held.iter().map(|(_, it)| it);
        match hindrance {
            Hindrance::Gap => self.waits().absence_ends(&self.sources[promoted], now).is_some(),
            Hindrance::Refused(source) => {
                held.any(|it| it.retry.has_failed() && self.sources[it.source].id == source)
            }
            Hindrance::Memory => held.any(|it| it.source == promoted),
        }
    }

    /// Returns the standbys that still have rounds of the promoted source's absence to deliver, or
    /// else all standbys.
    fn fillers(&self, promoted: Slot) -> Vec<SourceId> {
        let (promoted, id) = (&self.sources[promoted], |it: &Slot| self.sources[*it].id);
        let last_round = promoted.absence.map_or(i64::MIN, |it| it.last_round());
        let is_filling = |standby: &&Slot| {
            self.sources[**standby].position <= last_round
                || self.held.iter().any(|(_, it)| it.source == **standby && it.oldest <= last_round)
        };
        match Vec::from_iter(promoted.replicas.iter().filter(is_filling).map(id)) {
            filling if filling.is_empty() => promoted.replicas.iter().map(id).collect(),
            filling => filling,
        }
    }

    /// Tells an outage from single requests that the endpoints refuse. The last response alone does
    /// not show that: such a request is retried more often than a small sender pushes.
    pub fn endpoint_health(&self) -> EndpointHealth {
        let mut held = self.held.iter().map(|(_, it)| it);
        if self.outage.is_ongoing() || self.is_failing() && !held.any(|it| it.retry.is_singled_out)
        {
            EndpointHealth::Down
        } else if self.held.iter().any(|(_, it)| self.is_retried(it)) {
            EndpointHealth::RefusesSome
        } else {
            EndpointHealth::Well
        }
    }

    /// Returns the acknowledged requests that this node is retrying, oldest first.
    pub fn retried_requests(&self) -> Vec<RetriedRequest> {
        let retried = |request: &HeldRequest| {
            let places = (0..).zip(&request.samples);
            let mut places =
                places.filter(|(_, it)| it.state.is_refused() || it.state == State::InFlight);
            Some(RetriedRequest {
                id: request.id,
                source: self.sources[request.source].id,
                is_promoted: self.sources.is_promoted(request.source),
                example: places.next()?.0,
                samples: 1 + places.count() as u64,
                is_singled_out: request.retry.is_singled_out,
            })
        };
        let held = self.held.iter().map(|(_, it)| it);
        let mut all = Vec::from_iter(held.filter(|it| self.is_retried(it)).filter_map(retried));
        all.sort_unstable_by_key(|it| it.id);
        all
    }

    fn is_retried(&self, request: &HeldRequest) -> bool {
        self.role == LedgerRole::Leads
            && request.custody == Custody::Ledger
            && request.retry.has_failed()
    }

    /// Notes the decisions about a series from now on.
    pub fn watch(&mut self, id: SeriesId, now: Millis) {
        if let Some(index) = self.table.find(id) {
            self.decisions.watch(&self.table[index], now);
        }
    }

    /// Describes the state of a series for an operator. Returns `None` for a series that no source
    /// has sent in the last minutes.
    pub fn explain(&self, id: SeriesId, now: Millis) -> Option<SeriesFacts> {
        let index = self.table.find(id)?;
        let series = &self.table[index];
        let facts = |it: Stamp| SampleFacts {
            source: self.sources[it.source()].id,
            time: UnixMillis(it.time()),
            is_marker: it.is_marker(),
        };
        let waits = |link, reason| Next::Waits { link, awaited: None, due: now, reason };
        let next = match series.held.some() {
            None => Next::Nothing,
            Some(first) if self.role == LedgerRole::Follows => waits(first, Reason::AwaitsLeader),
            Some(first) if series.flight.is_in_flight() => waits(first, Reason::AwaitsAnswer),
            Some(_) => self.next_in_series(index, now),
        };
        let awaited = match next {
            Next::Waits { awaited: Some((source, _)), due, .. } if now < due => {
                Some((self.sources[source].id, due))
            }
            _ => None,
        };
        let next = next.subject().or(series.held.some().map(|it| (it, Reason::Covered)));
        Some(SeriesFacts {
            interval_ms: series
                .estimator
                .interval()
                .unpack()
                .map(|interval| Millis(interval.ms.unsigned_abs())),
            sent: series.newest().map(facts).collect(),
            stored: series.stored().newest.map(facts),
            waiting: self.held.chain(series.held).map(|it| facts(self.held.stamp(it))).collect(),
            awaited,
            next: next.map(|(link, reason)| (facts(self.held.stamp(link)), reason)),
            decisions: self
                .decisions
                .of(series)
                .map(|(it, reason)| (facts(*it), *reason))
                .collect(),
        })
    }
}
