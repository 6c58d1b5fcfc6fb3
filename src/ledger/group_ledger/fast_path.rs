//! The fast path for series that [qualify](FastPath::qualifies), which nearly all do.
//!
//! Such a series holds at most two samples, so no search is needed. Each function here does the
//! work of a general one in a quarter of the time, or changes nothing and returns false. The
//! simulation and a fuzz target check that a ledger
//! [without the fast path](GroupLedger::without_fast_path) behaves identically.

use super::{CLOCK_AHEAD_TOLERANCE_MS, GroupLedger};
use crate::base::time::Millis;
use crate::ledger::rule::{FastPath, LedgerRole, Next, RelativeRound};
use crate::ledger::state::held::{HeldSample, State};
use crate::ledger::state::intervals::{LastDistanceCache, Timing};
use crate::ledger::state::link::{Link, RequestIndex};
use crate::ledger::state::series::{SendState, Stamp};
use crate::wire::remote_write::samples::Kind;

impl GroupLedger {
    /// Returns `None` unless this node leads, no sample awaits a retry, and the request comes from
    /// the best source or one of its replicas.
    pub(super) fn fast_path(&self, request: RequestIndex) -> Option<FastPath> {
        let (source, oldest) = (self.held[request].source, self.held[request].oldest);
        let best = self.sources.preferred_source(source, oldest);
        let is_fast_path = self.uses_fast_path
            && self.role == LedgerRole::Leads
            && !self.is_closing
            && self.refused == 0
            && !self.held.has_long_chains()
            && self.sources[best].rank == 0
            && self.sources[best].is_live;
        let has_backlog = self.sources.known().any(|it| it.backlog.may_be_awaited());
        let predecessor =
            self.sources[best].predecessor.filter(|(it, _)| self.sources[*it].is_live);
        is_fast_path.then_some(FastPath {
            source,
            promoted: best,
            has_backlog,
            time_min: predecessor.map_or(i64::MIN, |(_, until)| until),
            time_max: self.present + CLOCK_AHEAD_TOLERANCE_MS,
        })
    }

    /// Fast path of `link_sample`. Adds a sample that may already be covered to `early`.
    #[inline(always)]
    pub(super) fn link_on_fast_path(
        &mut self,
        fast_path: FastPath,
        (link, timing): (Link, Timing),
        minute: u8,
        (early, last): (&mut Vec<Link>, &mut LastDistanceCache),
    ) -> bool {
        let HeldSample { time, series: index, kind, .. } = self.held[link];
        let series = &mut self.table[index];
        let Some((stored, packed, interval)) = fast_path.qualifies(series) else { return false };
        let is_next = RelativeRound::of(time, stored, interval) != RelativeRound::Stored;
        let is_usual = |it: &HeldSample| {
            it.state == State::Waiting
                && it.next == Link::NONE
                && RelativeRound::of(it.time, stored, interval) != RelativeRound::Stored
                && it.time < time
        };
        let waiting = series.held.some();
        if kind != Kind::Value
            || time <= stored
            || time > fast_path.time_max
            || fast_path.source == fast_path.promoted && !is_next
            || self.counters.is_per_replica(index)
            || waiting
                .is_some_and(|it| !is_usual(&self.held[it]) || self.held[it].kind != Kind::Value)
            || !series.on_sample_fast_path(Stamp::new(time, fast_path.source, kind), timing, last)
        {
            return false;
        }
        series.minute = minute;
        self.held[link].interval = packed;
        match waiting {
            Some(before) => self.held[before].next = link,
            None => series.held = link,
        }
        if !is_next {
            early.push(link);
        }
        true
    }

    /// Fast path of `drop_covered` for a sample in `early`, if it is its series' only held sample.
    #[inline(always)]
    pub(super) fn drop_on_fast_path(&mut self, fast_path: FastPath, link: Link) -> bool {
        let HeldSample { series, next, state, .. } = self.held[link];
        let is_alone =
            state == State::Waiting && next == Link::NONE && self.table[series].held == link;
        if is_alone {
            self.table[series].held = Link::NONE;
            self.sources[fast_path.source].counts.covered += 1;
            self.held.settle(link);
        }
        is_alone
    }

    /// Fast path of `advance`, for a sample that
    /// [`next_on_fast_path`](crate::ledger::rule::Rule::next_on_fast_path) can decide.
    #[inline(always)]
    pub(super) fn advance_on_fast_path(
        &mut self,
        fast_path: FastPath,
        link: Link,
        places: &mut Vec<u32>,
        now: Millis,
    ) -> bool {
        let index = self.held[link].series;
        let series = &self.table[index];
        if series.flight != SendState::IDLE {
            return false;
        }
        match self.rule(index, series.stored()).next_on_fast_path(link, fast_path, now) {
            Some(Next::Goes(_, interval)) => {
                self.held[series.held].is_passed_over |= series.held != link;
                self.table[index].flight.set_in_flight();
                (self.held[link].state, self.held[link].interval) = (State::InFlight, interval);
                places.push(link.place);
            }
            Some(Next::Waits { awaited, due, .. }) => {
                self.held[link.request].on_waiting(awaited, due)
            }
            Some(Next::Nothing | Next::Passed { .. }) | None => return false,
        }
        true
    }

    /// Fast path of `on_answer`, for a stored sample of the best source that is last in its chain.
    /// The caller counts the sample.
    #[inline(always)]
    pub(super) fn store_on_fast_path(
        &mut self,
        fast_path: FastPath,
        link: Link,
        minute: u8,
    ) -> bool {
        let sample = self.held[link];
        let series = &mut self.table[sample.series];
        let Some((stored, interval)) = series
            .stored_value_of(fast_path.promoted)
            .zip(series.estimator.interval_or(sample.interval))
        else {
            return false;
        };
        let before = Some(series.held).filter(|first| *first != link);
        let is_covered = |it: &HeldSample| {
            it.state == State::Waiting && it.is_passed_over && it.next == link && it.time > stored
        };
        if sample.kind != Kind::Value
            || sample.next != Link::NONE
            || !(stored + 1..=fast_path.time_max.min(stored + interval.gap)).contains(&sample.time)
            || before.is_some_and(|it| {
                !is_covered(&self.held[it]) || self.held[it.request].source == fast_path.promoted
            })
        {
            return false;
        }
        series.on_stored(Stamp::new(sample.time, fast_path.promoted, sample.kind));
        (series.held, series.flight, series.minute) = (Link::NONE, SendState::IDLE, minute);
        if let Some(before) = before {
            self.sources[self.held[before.request].source].counts.covered += 1;
            self.held.settle(before);
        }
        self.held.settle(link);
        true
    }
}
