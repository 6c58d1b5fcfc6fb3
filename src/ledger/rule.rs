//! The rule: which of the samples that a series holds goes next.
//!
//! After a stored sample, the next *round* reaches from half a step to one and a half steps. It is one step
//! wide, so each healthy source has one sample in it. The best source's sample in the round goes, and
//! covers the others. If no source has one there is a gap, and the next round begins at the oldest sample.
//!
//! The round is measured from the stored sample, and not from each waiting one. Replicas that scrape half a
//! step apart would otherwise both be stored whenever jitter makes their distances longer than half a step.
//!
//! The chosen sample waits for each live source that may still bring
//! * a better one in this round,
//! * any one that would fill the gap before it,
//! * or, if it is a stale marker, any one that shows that the series goes on.
//!
//! A sample that the series has gone past is covered, unless it is *late*: the first of a round in a gap. That
//! goes at once where the endpoints can take it.

use crate::base::time::Millis;
use crate::ledger::gaps::Gaps;
use crate::ledger::held::{HeldRequests, State};
use crate::ledger::link::Link;
use crate::ledger::series::{Kind, Series, Stamp, Stored};
use crate::ledger::sources::{Slot, Sources, horizon};
use crate::ledger::steps::{Pace, PackedPace};
use crate::queue::settings::OutOfOrder;

/// The next step of a series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    Nothing,
    /// With the pace by which the sample was chosen.
    Goes(Link, PackedPace),
    /// The sample goes at `due`, or once the source has passed the horizon. A new sample may change that.
    Waits {
        link: Link,
        awaited: Option<(Slot, i64)>,
        due: Millis,
    },
}

/// One series, and all that the rule looks at beside it.
pub struct Rule<'r> {
    pub series: &'r Series,
    /// The series' own, or what it will be when the samples in flight are acknowledged.
    pub stored: Stored,
    pub held: &'r HeldRequests,
    pub sources: &'r Sources,
    pub gaps: &'r Gaps,
    pub hold_window: Millis,
    /// The end of the endpoints' last trouble. The time that a sample has waited before does not count.
    pub well_since: Millis,
    pub out_of_order: OutOfOrder,
}

impl Rule<'_> {
    /// Returns whether the endpoints have a sample that makes this waiting one needless. All before it
    /// must be covered.
    pub fn is_covered(&self, link: Link) -> bool {
        let sample = self.held.stamp(link);
        let Some(newest) = self.stored.newest else {
            return sample.is_marker() && self.goes_on(link);
        };
        if self.stored.is_past(sample) {
            // The storage decides about a source's own older samples, as it would without this program.
            let is_own = newest.source() == sample.source();
            let may_fill = is_own || self.out_of_order == OutOfOrder::Allowed;
            return !(may_fill && self.is_late(link) || is_own && self.is_before_first(link));
        }
        if sample.is_marker() && (newest.is_marker() || self.goes_on(link)) {
            return true;
        }
        let is_own = newest.source() == sample.source() && !newest.is_marker();
        let round_end =
            self.stored.value_time.zip(self.pace(link)).map(|(time, pace)| time + pace.half());
        !is_own && round_end.is_some_and(|end| sample.time() <= end)
    }

    /// Returns whether a value that the series has gone past is the first of a round in a gap.
    pub fn is_late(&self, link: Link) -> bool {
        let (sample, Some(pace)) = (self.held[link], self.pace(link)) else { return false };
        let is_after = |time: i64| sample.time > time + pace.half();
        // The gap before a marker at the end of a series has no end yet.
        let is_in_open_gap = self.stored.value_time.is_some_and(is_after)
            && self.stored.newest.is_some_and(|it| sample.time < it.time());
        let is_in_gap =
            is_in_open_gap || self.gaps.around(sample.series, sample.time, pace).is_some();
        is_in_gap
            && sample.kind != Kind::StaleMarker
            && !sample.is_passed_over
            && self.stored.filled.is_none_or(is_after)
    }

    /// Returns whether a sample is of a round before all that the ledger knows of its series.
    pub fn is_before_first(&self, link: Link) -> bool {
        let half = self.pace(link).map_or(0, Pace::half);
        self.series.known_since().is_some_and(|since| self.held[link].time + half < since)
    }

    /// Returns whether another source has a value in the round that this stale marker would end.
    fn goes_on(&self, link: Link) -> bool {
        let marker = self.held.stamp(link);
        let round = marker.time()
            ..=self.pace(link).map_or(Stamp::TIME_MAX, |pace| marker.time() + pace.gap);
        let mut known = self
            .series
            .newest()
            .chain(self.held.chain(self.series.held).map(|it| self.held.stamp(it)));
        known.any(|it| {
            round.contains(&it.time()) && it.source() != marker.source() && !it.is_marker()
        })
    }

    /// The interval may have changed while the sample has waited. The shorter one loses no round.
    pub fn pace(&self, link: Link) -> Option<Pace> {
        self.packed_pace(link).unpack()
    }

    fn packed_pace(&self, link: Link) -> PackedPace {
        self.series.steps.pace().min(self.held[link].pace)
    }

    /// Chooses among the samples from `first` on, none of which is in flight.
    pub fn next(&self, first: Link, now: Millis) -> Next {
        let chain = self.held.chain(first);
        if let Some(refused) = chain.clone().find(|link| self.held[*link].state == State::Refused) {
            return Next::Goes(refused, self.held[refused].pace);
        }
        let mut needed = chain.skip_while(|link| self.is_covered(*link));
        let Some(oldest) = needed.next() else { return Next::Nothing };
        if self.stored.is_past(self.held.stamp(oldest)) {
            return Next::Goes(oldest, self.packed_pace(oldest));
        }
        let pace = self.pace(oldest);
        let (link, awaited) = match self.held[oldest].kind {
            Kind::StaleMarker => (oldest, self.awaited_by_marker(self.held.stamp(oldest), pace)),
            Kind::Value | Kind::Down => {
                let end = self.round_end(self.held[oldest].time, pace);
                let is_in_round = |link: &Link| {
                    self.held[*link].time <= end && self.held[*link].kind != Kind::StaleMarker
                };
                let rank = |link: &Link| {
                    (
                        self.held[*link].kind == Kind::Down,
                        self.sources[self.held[link.request].source].rank,
                    )
                };
                let best = needed
                    .take_while(is_in_round)
                    .fold(oldest, |best, link| std::cmp::min_by_key(best, link, rank));
                (best, self.awaited_by_value(best, end, pace))
            }
        };
        // Without a step it is unknown whether another source's sample is of the stored one's round.
        let is_other = |newest: Stamp| newest.source() != self.held[link.request].source;
        let awaits_step = pace.is_none() && self.stored.newest.is_some_and(is_other);
        let patience =
            Millis(pace.map_or(0, |pace| pace.step.unsigned_abs())).max(self.hold_window);
        let due = self.held[link.request].arrived.max(self.well_since).after(patience);
        match now < due && (awaited.is_some() || awaits_step) {
            true => Next::Waits { link, awaited, due },
            false => Next::Goes(link, self.packed_pace(oldest)),
        }
    }

    /// Returns the end of the round of the oldest value that is needed.
    fn round_end(&self, oldest: i64, pace: Option<Pace>) -> i64 {
        let Some(pace) = pace else { return Stamp::TIME_MAX };
        match self.stored.value_time.map(|time| time + pace.gap) {
            Some(end) if oldest <= end => end,
            Some(_) | None => oldest + pace.half(),
        }
    }

    fn awaited_by_value(
        &self,
        link: Link,
        round_end: i64,
        pace: Option<Pace>,
    ) -> Option<(Slot, i64)> {
        let (sample, is_down) = (self.held.stamp(link), self.held[link].kind == Kind::Down);
        let (own, step) = (sample.source(), pace.map_or(0, |pace| pace.step));
        // A source that has taken a series over does not wait each round for one that has stopped sending it.
        let has_taken_over = self.stored.newest.is_some_and(|newest| newest.source() == own);
        let recent = pace.map_or(i64::MIN, |pace| sample.time() - pace.gap - pace.step);
        let sends = |other| {
            self.series.newest_of(other).is_some_and(|it| !it.is_marker() && it.time() > recent)
        };
        let is_better = |other| is_down || self.sources[other].rank < self.sources[own].rank;
        // Each distance of an uneven series could be a gap, and the promoted source must not wait for each.
        let minds_gaps = !(self.series.steps.is_uneven() && self.sources.is_promoted(own));
        let leaves_gap = |pace: &Pace| {
            self.stored.newest.is_some()
                && self.stored.value_time.is_none_or(|time| sample.time() > time + pace.gap)
        };
        let gap_end =
            pace.filter(leaves_gap).filter(|_| minds_gaps).map(|pace| sample.time() - pace.half());
        self.others(own).find_map(|other| {
            let until = match is_better(other) && (sends(other) || !has_taken_over) {
                true => round_end,
                false => gap_end?,
            };
            let has_spoken = self.series.newest_of(other).is_some_and(|it| {
                pace.map_or(it.time() >= sample.time(), |pace| it.time() + pace.soonest() > until)
            });
            self.unless_passed(other, until, step).filter(|_| !has_spoken)
        })
    }

    fn awaited_by_marker(&self, marker: Stamp, pace: Option<Pace>) -> Option<(Slot, i64)> {
        let step = pace.map_or(0, |pace| pace.step);
        let until = pace.map_or(Stamp::TIME_MAX, |pace| marker.time() + pace.gap);
        // A value of this round would have covered the marker.
        let agrees = |newest: Stamp| {
            let pause = pace.filter(|_| newest.is_marker()).map_or(0, Pace::soonest);
            newest.time() + pause > marker.time()
        };
        let undecided = self
            .others(marker.source())
            .filter(|other| !self.series.newest_of(*other).is_some_and(agrees));
        undecided.filter_map(|other| self.unless_passed(other, until, step)).next()
    }

    /// The live sources that share this one's seat, or have sent the series. Some come twice.
    fn others(&self, own: Slot) -> impl Iterator<Item = Slot> {
        let senders = self.series.newest().map(Stamp::source);
        let senders = senders.filter(move |other| *other != own && self.sources[*other].is_live);
        self.sources[own].replicas.iter().copied().chain(senders)
    }

    fn unless_passed(&self, source: Slot, time: i64, step: i64) -> Option<(Slot, i64)> {
        let horizon = horizon(time, step);
        (!self.sources[source].has_passed(horizon)).then_some((source, horizon))
    }
}
