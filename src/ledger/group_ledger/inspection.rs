//! Queries for operators. Nothing here affects what happens to a sample.

use std::collections::BTreeMap;

use super::GroupLedger;
use crate::base::time::{Millis, UnixMillis};
use crate::election::source::SourceId;
use crate::ledger::reports::missed::ListedMisses;
use crate::ledger::reports::survey::{FilledScrapes, SourceSurvey};
use crate::ledger::rule::{LedgerRole, Next};
use crate::ledger::state::series::{SendState, Stamp};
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
    pub awaited: Awaited,
}

/// Identifies what the oldest held sample of a series is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    Nobody,
    Endpoints,
    /// The node that leads the group.
    Leader,
    /// This source, until this time at most.
    Source(SourceId, Millis),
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

    /// Returns the samples given up since the last call. Call this before releasing requests.
    pub fn take_missed(&mut self) -> ListedMisses {
        std::mem::take(&mut self.missed)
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
        let rule = self.rule(index, series.stored());
        let awaited = match series.held.some() {
            None => Awaited::Nobody,
            Some(_) if self.role == LedgerRole::Follows => Awaited::Leader,
            Some(_) if series.flight != SendState::IDLE => Awaited::Endpoints,
            Some(first) => match rule.next(first, now) {
                Next::Waits { awaited: Some((source, _)), due, .. } => {
                    Awaited::Source(self.sources[source].id, due)
                }
                Next::Goes(..) => Awaited::Endpoints,
                Next::Waits { .. } | Next::Passed { .. } | Next::Nothing => Awaited::Nobody,
            },
        };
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
        })
    }
}
