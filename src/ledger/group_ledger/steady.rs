//! Shortcuts for the series of healthy replicas, which nearly all are.
//!
//! A series is *steady* if its newest stored sample is a value of the best source, its interval is known, it has
//! no owner, and at most one value of a standby waits. Then the rule needs only the sample's [`Round`]: the best
//! source's next value goes, a standby's value of the stored round is covered, and one of the next round waits.
//! Each function here does the bookkeeping of that in a quarter of the time, or changes nothing and returns false.
//!
//! The shortcuts decide nothing. The simulation and a fuzz target run each ledger beside one
//! [without them](Ledger::without_shortcuts), and both must do the same.

use super::{Ledger, PRESENT_MS};
use crate::base::time::Millis;
use crate::ledger::held::{HeldSample, State};
use crate::ledger::link::{Link, RequestIndex};
use crate::ledger::rule::{Duty, Round, front_for};
use crate::ledger::series::{Flight, Series, Stamp};
use crate::ledger::sources::{Slot, horizon};
use crate::ledger::steps::{Pace, PackedPace, Timing};
use crate::wire::remote_write::samples::Kind;

/// The conditions that hold for all steady series of one request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Calm {
    source: Slot,
    best: Slot,
    /// Later samples may be of a wrong clock.
    time_max: i64,
    /// Series with times of their own wait for any backlog.
    has_backlog: bool,
}

impl Calm {
    pub fn is_of_best(&self) -> bool {
        self.source == self.best
    }

    /// Returns the time of the stored sample and the pace of a steady series.
    #[inline(always)]
    fn of(self, series: &Series) -> Option<(i64, PackedPace, Pace)> {
        let stored = series.stored_value_of(self.best).filter(|time| *time <= self.time_max)?;
        let packed = series.steps.pace();
        Some((stored, packed, packed.unpack()?))
    }
}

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
        is_calm.then_some(Calm { source, best, has_backlog, time_max: self.present + PRESENT_MS })
    }

    /// Does the work of `link_sample`. A sample that may be covered joins `early`.
    #[inline(always)]
    pub(super) fn link_steady(
        &mut self,
        calm: Calm,
        (link, timing): (Link, Timing),
        minute: u8,
        early: &mut Vec<Link>,
    ) -> bool {
        let HeldSample { time, series: index, kind, .. } = self.held[link];
        let series = &mut self.table[index];
        let Some((stored, packed, pace)) = calm.of(series) else { return false };
        let is_next = Round::of(time, stored, pace) != Round::Stored;
        let is_usual = |it: &HeldSample| {
            it.state == State::Waiting
                && it.next == Link::NONE
                && Round::of(it.time, stored, pace) != Round::Stored
                && it.time < time
        };
        let waiting = series.held.some();
        if kind != Kind::Value
            || !series.steps.is_confirmed()
            || time <= stored
            || time > calm.time_max
            || calm.source == calm.best && !is_next
            || self.counters.are_apart(index)
            || waiting
                .is_some_and(|it| !is_usual(&self.held[it]) || self.held[it].kind != Kind::Value)
            || !series.on_usual(Stamp::new(time, calm.source, kind), timing, pace)
        {
            return false;
        }
        series.minute = minute;
        self.held[link].pace = series.steps.lasting(packed);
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

    /// Does the work of `advance` for the series of a sample, if the sample is the last of its chain.
    #[inline(always)]
    pub(super) fn advance_steady(
        &mut self,
        calm: Calm,
        link: Link,
        places: &mut Vec<u32>,
        now: Millis,
    ) -> bool {
        let sample = self.held[link];
        let series = &mut self.table[sample.series];
        let Some((stored, packed, pace)) = calm.of(series) else { return false };
        let is_of_round = |it: &HeldSample| {
            it.state == State::Waiting
                && it.kind == Kind::Value
                && (it.pace == packed || it.pace == PackedPace::default())
                && Round::of(it.time, stored, pace) == Round::Next
        };
        if series.flight != Flight::IDLE
            || !series.steps.is_confirmed()
            || calm.has_backlog && !series.steps.is_scraped()
            || sample.next != Link::NONE
            || !is_of_round(&sample)
            || self.counters.are_apart(sample.series)
        {
            return false;
        }
        if calm.source != calm.best {
            let (request, best) = (&self.held[link.request], &self.sources[calm.best]);
            let horizon = horizon(stored + pace.gap, pace.step);
            let horizon =
                front_for(series, (request, sample.time), best, horizon, self.settings.hold_window);
            let since = self.held[link.request].arrived.max(self.leads_since);
            let due = since.after(Millis(pace.step.unsigned_abs()).max(self.settings.hold_window));
            let waits = series.held == link
                && series.newest_of(calm.best).is_some_and(|it| it.time() == stored)
                && !self.sources[calm.best].has_passed(horizon)
                && now < due;
            if waits {
                self.held[link.request].on_waiting(Some((calm.best, horizon)), due);
            }
            return waits;
        }
        if series.held != link {
            let is_standby = self.held[series.held.request].source != calm.best;
            let before = &mut self.held[series.held];
            if !(is_standby && before.next == link && is_of_round(before)) {
                return false;
            }
            before.is_passed_over = true;
        }
        series.flight.set_under_way();
        (self.held[link].state, self.held[link].pace) =
            (State::InFlight, series.steps.lasting(packed));
        places.push(link.place);
        true
    }

    /// Does the work of `on_answer` for a sample of the best source that is stored, and the last of its chain.
    /// The caller counts it.
    #[inline(always)]
    pub(super) fn store_steady(&mut self, calm: Calm, link: Link, minute: u8) -> bool {
        let sample = self.held[link];
        let series = &mut self.table[sample.series];
        let Some((stored, pace)) =
            series.stored_value_of(calm.best).zip(series.steps.pace_or(sample.pace))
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
                !is_covered(&self.held[it]) || self.held[it.request].source == calm.best
            })
        {
            return false;
        }
        series.on_stored(Stamp::new(sample.time, calm.best, sample.kind));
        (series.held, series.flight, series.minute) = (Link::NONE, Flight::IDLE, minute);
        if let Some(before) = before {
            self.sources[self.held[before.request].source].counts.covered += 1;
            self.held.settle(before);
        }
        self.held.settle(link);
        true
    }
}
