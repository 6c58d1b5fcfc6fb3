//! Decides whether a series ends at a stale marker.
//!
//! A marker from a good scrape ends its series on purpose. Any other marker is discarded if another
//! source continues the series.
//!
//! # Limits
//!
//! * A series with its own timestamps has no established interval in its first rounds. If a scrape
//!   fails then, the stale marker can be stored although a standby continues the series.
//! * A server that was paused makes its next scrape off schedule. If a scrape then fails, its stale
//!   marker can be stored in place of a sample, and its `up` = 0 beside the standby's 1. The
//!   simulated world `pauses, failed scrapes` counts both.
//! * If a standby is stopped in mid-scrape and the promoted source right after it, the standby's marker can
//!   end a series with its own timestamps until the next value.
//! * A sample that was lost in transit is not filled if a stale marker follows within two
//!   intervals.
//! * If the promoted source lacks a series after a failed scrape, the standby's sample is discarded
//!   and the series is marked stale.

use super::rounds::RelativeRound;
use super::{Next, Rule, Verdict};
use crate::base::time::Millis;
use crate::ledger::rule::reason::Reason;
use crate::ledger::state::link::Link;
use crate::ledger::state::scrapes::Presence;
use crate::ledger::state::series::Stamp;
use crate::ledger::state::sources::{Slot, required_watermark};

impl Rule<'_> {
    /// Returns whether a stale marker is overruled because another source continues the series.
    /// Only a better source can overrule the marker of a good scrape.
    pub(super) fn goes_on(&self, link: Link) -> bool {
        match self.marker_scrape_presence(link, self.held.stamp(link)) {
            Presence::Missed => self.has_value_after(link, |_| true),
            Presence::Scraped { .. } | Presence::Unknown(..) => self
                .better_sources(link)
                .any(|better| self.has_value_after(link, |it| it == better)),
        }
    }

    /// Returns whether another source that matches `is_meant` has a value in the round that this
    /// stale marker would end.
    fn has_value_after(&self, link: Link, is_meant: impl Fn(Slot) -> bool) -> bool {
        let (marker, interval) = (self.held.stamp(link), self.interval(link));
        // A value that starts the series is weaker evidence than one that continues it.
        let uneven = self.uneven_reach(link);
        let end = |follows_value| {
            interval.map_or(Stamp::TIME_MAX, |it| {
                marker.time() + uneven.unwrap_or(if follows_value { it.gap } else { it.half() })
            })
        };
        let is_value =
            |it: Stamp| it.source() != marker.source() && !it.is_marker() && is_meant(it.source());
        // Covered values are no longer held, so check each source's newest sample too.
        self.series
            .newest()
            .any(|it| is_value(it) && (marker.time()..=end(false)).contains(&it.time()))
            || self.held.chain(link).take_while(|it| self.held[*it].time <= end(true)).any(|it| {
                is_value(self.held.stamp(it))
                    && self.held[it].time <= end(self.held[it].follows_value)
            })
    }

    /// Returns how far after a failed scrape's marker the next value of an uneven series may lie.
    pub fn uneven_reach(&self, marker: Link) -> Option<i64> {
        let (stamp, estimator) = (self.held.stamp(marker), self.series.estimator);
        self.uneven_distance_max(marker)
            .filter(|_| self.targets.is_from_failed_scrape(stamp, estimator))
    }

    /// Returns how far apart two values may lie, if the series has uneven timestamps of its own. Its
    /// interval is only its shortest distance, and a scrape may miss a value.
    pub(super) fn uneven_distance_max(&self, link: Link) -> Option<i64> {
        let is_uneven = !self.series.estimator.is_scraped() && !self.series.estimator.is_exact();
        let target = self.targets.interval(self.held[link].scope).unpack().filter(|_| is_uneven)?;
        Some(2 * target.gap.max(self.interval(link)?.gap))
    }

    /// Lets a stale marker wait for the `up` of its own scrape, unless it would be sent either way.
    /// Then the verdict `so_far` stands.
    pub(super) fn next_by_own_scrape(&self, link: Link, so_far: Verdict, now: Millis) -> Verdict {
        let Presence::Unknown(own, until) =
            self.marker_scrape_presence(link, self.held.stamp(link))
        else {
            return so_far;
        };
        let is_overruled = self.has_value_after(link, |_| true);
        if !is_overruled && self.better_sources(link).next().is_some() {
            return so_far;
        }
        match self.waits_for_scrapes((link, Reason::AwaitsScrapes), (own, until), now) {
            Some(waits) => Verdict::Decides(waits),
            None if is_overruled => {
                Verdict::Decides(Next::Passed { link, ends: None, reason: Reason::NeedlessMarker })
            }
            None => so_far,
        }
    }

    /// Returns whether a stale marker in the series of `link` comes from a good scrape.
    fn marker_scrape_presence(&self, link: Link, marker: Stamp) -> Presence {
        let source = &self.sources[marker.source()];
        let interval_ms = self.interval(link).map_or(0, |it| it.ms);
        let is_over = |until| {
            source.has_passed(required_watermark(until, interval_ms) - source.old_timestamps_ms())
        };
        match self.targets.presence_at(self.held[link].scope, marker, self.series.estimator) {
            _ if !source.is_live => Presence::Missed,
            _ if self.is_preferred_authoritative(link) => Presence::Scraped { resumed: None },
            Presence::Unknown(_, until) if is_over(until) => Presence::Missed,
            presence => presence,
        }
    }

    /// Returns whether `sample` is a stale marker from a good scrape of the promoted source.
    pub(super) fn is_deliberate_marker(&self, link: Link, sample: Stamp) -> bool {
        sample.is_marker()
            && self.sources.preferred_source(sample.source(), sample.time()) == sample.source()
            && matches!(self.marker_scrape_presence(link, sample), Presence::Scraped { .. })
    }

    /// Returns whether a held sample is a stale marker that is sent regardless of other sources.
    pub(super) fn ends_on_purpose(&self, link: Link) -> bool {
        self.held[link.request].is_own || self.is_deliberate_marker(link, self.held.stamp(link))
    }

    /// Like [`Rule::ends_on_purpose`], but also true while the marker's `up` has not arrived.
    pub(super) fn may_end_on_purpose(&self, link: Link) -> bool {
        self.held[link.request].is_own
            || self.better_sources(link).next().is_none()
                && self.marker_scrape_presence(link, self.held.stamp(link)) != Presence::Missed
    }

    /// Returns whether a better source has ended the series on purpose, with a stored stale marker
    /// in the sample's round. A recording rule runs between the scrapes of the target in its
    /// labels, so those scrapes may not show this yet.
    pub(super) fn has_ended_in_round(&self, link: Link, better: Slot) -> bool {
        self.stored.newest.zip(self.interval(link)).is_some_and(|(stored, interval)| {
            stored.source() == better
                && RelativeRound::of(self.held[link].time, stored.time(), interval)
                    == RelativeRound::Stored
                && self.is_deliberate_marker(link, stored)
        })
    }

    /// Returns the timestamp for a stale marker that ends a series which a fill has left active.
    /// `None` if no marker is needed, as when a better source sends the series.
    pub(super) fn orphan_marker_time(
        &self,
        link: Link,
        stored: Stamp,
        resumed: Option<i64>,
    ) -> Option<i64> {
        let is_sent =
            self.better_sources(link).any(|it| self.should_have_delivered(it, link, resumed));
        let scrape = resumed.filter(|it| *it > stored.time()).unwrap_or(self.held[link].time);
        // Put the marker a millisecond before the scrape, whose own sample may still arrive.
        (!is_sent && !self.is_preferred_authoritative(link) && self.interval(link).is_some())
            .then_some((scrape - 1).max(stored.time() + 1))
    }
}
