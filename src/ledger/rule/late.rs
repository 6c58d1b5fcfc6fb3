//! Samples that their series has gone past, or that are older than the ledger.
//!
//! Such a sample is covered, unless it is *late*: the first of a round in a gap. That goes at once where the endpoints
//! can take it, and is counted as lost elsewhere.

use super::{Duty, Next, Rule};
use crate::base::time::Millis;
use crate::ledger::held::HeldSample;
use crate::ledger::link::Link;
use crate::ledger::scrapes::Presence;
use crate::ledger::series::Stamp;
use crate::ledger::sources::Slot;
use crate::ledger::steps::Pace;
use crate::queue::settings::OutOfOrder;
use crate::wire::remote_write::samples::Kind;

impl Rule<'_> {
    /// Returns whether a sample goes although it is no newer than `newest`, the stored one.
    pub(super) fn is_sent_out_of_order(&self, link: Link, newest: Stamp) -> bool {
        // The storage decides about a source's own older samples, as it would without this program.
        // Samples held for another leader have come in order, and that leader has passed them.
        // A retry may bring samples that another source had covered or passed at the first try.
        let (sample, request) = (self.held.stamp(link), &self.held[link.request]);
        let is_last = newest.source() == sample.source()
            && request.arrived >= self.leads_since
            && sample.time() > self.sources[sample.source()].duplicates_until;
        let has_rival = || self.series.is_mixed() || self.better_sources(link).next().is_some();
        let is_own = is_last && !(request.is_retry && has_rival());
        let may_fill = is_own || self.out_of_order == OutOfOrder::Allowed;
        let is_backfill =
            is_last && self.held[link].is_backfill || is_own && self.is_before_first(link);
        (may_fill && self.late_round(link).is_some() || is_backfill)
            && !request.is_own
            && self.duty == Duty::Leads
    }

    /// Returns the fate of a sample that is not covered, although the series has gone past it.
    pub(super) fn next_if_late(&self, link: Link, now: Millis) -> Next {
        match self.late_round(link).filter(|_| !self.held[link].is_backfill) {
            Some(Presence::Unknown(own, until)) => {
                (self.waits_for_scrapes(link, (own, until), now))
                    .unwrap_or(Next::Passed { link, ends: None })
            }
            Some(_) | None => Next::Goes(link, self.packed_pace(link)),
        }
    }

    /// Returns whether a value that the series has gone past is the first of a round in a gap.
    pub fn is_late(&self, link: Link) -> bool {
        self.late_round(link) == Some(Presence::Missed)
    }

    /// Says whether the storage has missed the round of such a value. `None`: it has not.
    fn late_round(&self, link: Link) -> Option<Presence> {
        let (sample, pace) = (self.held[link], self.pace(link)?);
        let newest = self.stored.newest.filter(|it| sample.time < it.time())?;
        let is_after = |time: i64| sample.time > time + pace.half();
        let may_be_late = sample.kind != Kind::StaleMarker
            && !sample.is_passed_over
            && !self.is_before_first(link)
            && !self.is_passed_by_owner(link)
            && !self.is_opinion(link)
            && self.stored.filled.is_none_or(is_after);
        // The gap before the marker of a failed scrape has no end yet.
        let is_in_open_gap =
            || self.stored.value_time.is_some_and(is_after) && !self.is_on_purpose(link, newest);
        let is_last = sample.time + pace.step > newest.time();
        match () {
            () if !may_be_late => None,
            () if self.gaps.around(sample.series, sample.time, pace).is_some() => {
                Some(Presence::Missed)
            }
            () if !is_in_open_gap() => None,
            () if is_last && self.targets.has_left_at(sample.scope, newest) => {
                let question = self.question(link, newest.source(), None);
                Some(self.targets.presence(sample.scope, question))
                    .filter(|it| !matches!(it, Presence::Scraped { .. }))
            }
            () => Some(self.awaited_up(link, newest).unwrap_or(Presence::Missed)),
        }
    }

    /// Returns the wait for the `up` that tells whether the promoted source's stored marker ends the series on purpose.
    fn awaited_up(&self, link: Link, stored: Stamp) -> Option<Presence> {
        let is_promoted = self.sources.speaker(stored.source(), stored.time()) == stored.source();
        let scrape = (stored.is_marker() && is_promoted).then(|| self.scrape_of(link, stored));
        scrape.filter(|it| matches!(it, Presence::Unknown(..)))
    }

    /// Returns whether a sample that is stored now ends a gap, or lies in one.
    pub fn may_border_gap(&self, link: Link, pace: Pace) -> bool {
        let sample = self.held.stamp(link);
        match self.stored.value_time.is_some_and(|it| sample.time() <= it) {
            true => !sample.is_marker(),
            false => {
                self.leaves_gap(link, pace)
                    && (!sample.is_marker() || self.may_end_on_purpose(link))
            }
        }
    }

    /// Returns the time of the first stored sample, if the storage may lack the round of a value well before it.
    pub fn first_stored_after(&self, link: Link, pace: Pace) -> Option<i64> {
        let HeldSample { time, scope, .. } = self.held[link];
        let first = self.series.known_since().unwrap_or(self.stored.newest?.time());
        let has_scraped = |it| {
            matches!(
                self.targets.presence(scope, self.question(link, it, None)),
                Presence::Scraped { .. }
            )
        };
        let may_lack = (self.floor.time + 1..first - pace.gap).contains(&time)
            && !self.has_own_times(link)
            && !self.is_opinion(link)
            && !self.better_sources(link).any(has_scraped);
        may_lack.then_some(first)
    }

    /// Returns whether a sample is of a round before all that the ledger knows of its series.
    fn is_before_first(&self, link: Link) -> bool {
        let half = self.pace(link).map_or(0, Pace::half);
        let is_before = |since: i64| self.held[link].time + half < since;
        self.series.known_since().map_or(self.series.stored().newest.is_some(), is_before)
    }

    /// Returns whether a sample of a series without a stored one is a standby's, and of a round that the
    /// promoted source may have delivered before the ledger began.
    pub(super) fn is_below_floor(&self, link: Link) -> bool {
        let (own, time) = (self.held[link.request].source, self.held[link].time);
        if self.stored.newest.is_some()
            || self.duty == Duty::Follows
            || self.sources.is_promoted(own)
        {
            return false;
        }
        let goes_on = self.hole_until(self.sources[own].replicas[0]).is_none();
        time <= self.floor.time + self.pace(link).filter(|_| goes_on).map_or(0, Pace::half)
    }

    pub(super) fn is_below_floor_and_sent(&self, link: Link) -> bool {
        self.is_below_floor(link) && {
            let promoted = self.sources[self.held[link.request].source].replicas[0];
            // A sample that has ended without being stored, as after a 401, covers nothing.
            let sent = self.series.newest_of(promoted).map(Stamp::time);
            // The promoted source sends in order, so it can't have delivered a round that it has not reached.
            let round = self.held[link].time - self.pace(link).map_or(0, Pace::half);
            sent > self.sources[promoted].denied_until && sent >= Some(round)
        }
    }

    /// Returns the first sample of a source that has come with a hole behind the floor.
    pub(super) fn hole_until(&self, source: Slot) -> Option<i64> {
        self.sources[source].first.filter(|first| *first > self.floor.whole_until)
    }
}
