//! Bookkeeping for [steady](Calm::steady) series, which nearly all are.
//!
//! Such a series holds two samples at most, so nothing has to be searched. Each function here does the work of another in
//! a quarter of the time, or changes nothing and returns false. The simulation and a fuzz target run each ledger beside
//! one [without these and the rule's first lines](Ledger::without_shortcuts), and both must do the same.

use super::{Ledger, PRESENT_MS};
use crate::base::time::Millis;
use crate::ledger::held::{HeldSample, State};
use crate::ledger::link::{Link, RequestIndex};
use crate::ledger::rule::{Calm, Duty, Next, Round};
use crate::ledger::series::{Flight, Stamp};
use crate::ledger::steps::{LastDistance, Timing};
use crate::wire::remote_write::samples::Kind;

impl Ledger {
    /// Returns `None` unless this node leads, nothing is refused, and a request's source is the best one or
    /// its replica.
    pub(super) fn calm(&self, request: RequestIndex) -> Option<Calm> {
        let (source, oldest) = (self.held[request].source, self.held[request].oldest);
        let best = self.sources.speaker(source, oldest);
        let is_calm = self.takes_shortcuts
            && self.duty == Duty::Leads
            && !self.is_closing
            && self.refused == 0
            && !self.held.has_long_chains()
            && self.sources[best].rank == 0
            && self.sources[best].is_live;
        let has_backlog = self.sources.known().any(|it| it.backlog.may_be_awaited());
        let predecessor =
            self.sources[best].predecessor.filter(|(it, _)| self.sources[*it].is_live);
        is_calm.then_some(Calm {
            source,
            promoted: best,
            has_backlog,
            time_min: predecessor.map_or(i64::MIN, |(_, until)| until),
            time_max: self.present + PRESENT_MS,
        })
    }

    /// Does the work of `link_sample`. A sample that may be covered joins `early`.
    #[inline(always)]
    pub(super) fn link_steady(
        &mut self,
        calm: Calm,
        (link, timing): (Link, Timing),
        minute: u8,
        (early, last): (&mut Vec<Link>, &mut LastDistance),
    ) -> bool {
        let HeldSample { time, series: index, kind, .. } = self.held[link];
        let series = &mut self.table[index];
        let Some((stored, packed, pace)) = calm.steady(series) else { return false };
        let is_next = Round::of(time, stored, pace) != Round::Stored;
        let is_usual = |it: &HeldSample| {
            it.state == State::Waiting
                && it.next == Link::NONE
                && Round::of(it.time, stored, pace) != Round::Stored
                && it.time < time
        };
        let waiting = series.held.some();
        if kind != Kind::Value
            || time <= stored
            || time > calm.time_max
            || calm.source == calm.promoted && !is_next
            || self.counters.are_apart(index)
            || waiting
                .is_some_and(|it| !is_usual(&self.held[it]) || self.held[it].kind != Kind::Value)
            || !series.on_usual(Stamp::new(time, calm.source, kind), timing, last)
        {
            return false;
        }
        series.minute = minute;
        self.held[link].pace = packed;
        match waiting {
            Some(before) => self.held[before].next = link,
            None => series.held = link,
        }
        if !is_next {
            early.push(link);
        }
        true
    }

    /// Does the work of `drop_covered` for an early sample, unless its series has got another since.
    #[inline(always)]
    pub(super) fn drop_steady(&mut self, calm: Calm, link: Link) -> bool {
        let HeldSample { series, next, state, .. } = self.held[link];
        let is_alone =
            state == State::Waiting && next == Link::NONE && self.table[series].held == link;
        if is_alone {
            self.table[series].held = Link::NONE;
            self.sources[calm.source].counts.covered += 1;
            self.held.settle(link);
        }
        is_alone
    }

    /// Does the work of `advance` for the series of a sample, if the rule's first lines decide about it.
    #[inline(always)]
    pub(super) fn advance_steady(
        &mut self,
        calm: Calm,
        link: Link,
        places: &mut Vec<u32>,
        now: Millis,
    ) -> bool {
        let index = self.held[link].series;
        let series = &self.table[index];
        if series.flight != Flight::IDLE {
            return false;
        }
        match self.rule(index, series.stored()).next_if_steady(link, calm, now) {
            Some(Next::Goes(_, pace)) => {
                self.held[series.held].is_passed_over |= series.held != link;
                self.table[index].flight.set_under_way();
                (self.held[link].state, self.held[link].pace) = (State::InFlight, pace);
                places.push(link.place);
            }
            Some(Next::Waits { awaited, due, .. }) => {
                self.held[link.request].on_waiting(awaited, due)
            }
            Some(Next::Nothing | Next::Passed { .. }) | None => return false,
        }
        true
    }

    /// Does the work of `on_answer` for a sample of the best source that is stored, and the last of its chain.
    /// The caller counts it.
    #[inline(always)]
    pub(super) fn store_steady(&mut self, calm: Calm, link: Link, minute: u8) -> bool {
        let sample = self.held[link];
        let series = &mut self.table[sample.series];
        let Some((stored, pace)) =
            series.stored_value_of(calm.promoted).zip(series.steps.pace_or(sample.pace))
        else {
            return false;
        };
        let before = Some(series.held).filter(|first| *first != link);
        let is_covered = |it: &HeldSample| {
            it.state == State::Waiting && it.is_passed_over && it.next == link && it.time > stored
        };
        if sample.kind != Kind::Value
            || sample.next != Link::NONE
            || !(stored + 1..=calm.time_max.min(stored + pace.gap)).contains(&sample.time)
            || before.is_some_and(|it| {
                !is_covered(&self.held[it]) || self.held[it.request].source == calm.promoted
            })
        {
            return false;
        }
        series.on_stored(Stamp::new(sample.time, calm.promoted, sample.kind));
        (series.held, series.flight, series.minute) = (Link::NONE, Flight::IDLE, minute);
        if let Some(before) = before {
            self.sources[self.held[before.request].source].counts.covered += 1;
            self.held.settle(before);
        }
        self.held.settle(link);
        true
    }
}
