//! Decides about samples that are older than the newest stored one, or older than the ledger.
//!
//! Such a sample is covered, unless it is *late*: the first to arrive for a round in a gap. A late
//! sample is sent at once, and the storage decides. See also [`TrackedSince`](super::TrackedSince).
//!
//! # Limits
//!
//! * A standby's older sample, as in a backfill, is sent only if that standby has stored the series
//!   and no other source can have filled the round.
//! * A new ledger can overlook a gap of two scrapes plus 7 s, and the rounds of a source that has
//!   not yet pushed to it. The ledger assumes that an unknown series is stored up to the old
//!   leader's newest sample, and 3 s beyond if the promoted source goes on without a gap.
//! * A leader that knows no interval yet can send the first samples of a series twice when a mirror
//!   passes it a backlog.
//! * The promoted source's older samples, as in a backfill, are sent unless their round is stored.
//!   The storage then decides whether it accepts them.

use super::{LedgerRole, Rule};
use crate::base::out_of_order::OutOfOrder;
use crate::ledger::state::gaps::GapKind;
use crate::ledger::state::held::HeldSample;
use crate::ledger::state::intervals::Interval;
use crate::ledger::state::link::Link;
use crate::ledger::state::scrapes::Presence;
use crate::ledger::state::series::Stamp;
use crate::ledger::state::sources::Slot;
use crate::wire::remote_write::samples::Kind;

/// A process reports its progress once a second, so one that is killed has stored a little more.
const RECORD_LAG_MAX_MS: i64 = 3_000;

impl Rule<'_> {
    /// Returns whether a sample is sent although it is no newer than `newest`, the stored one.
    pub(super) fn is_sent_out_of_order(&self, link: Link, newest: Stamp) -> bool {
        // The storage decides about a source's own out-of-order samples, as it would without the
        // proxy. Two cases do not count as such: samples held for another leader arrived in order,
        // and that leader skipped them; and a retry may contain samples that were covered or passed
        // on the first attempt.
        let (sample, request) = (self.held.stamp(link), &self.held[link.request]);
        let is_first_hand = request.arrived >= self.waits.leads_since
            && sample.time() > self.sources[sample.source()].duplicates_until;
        let is_last = newest.source() == sample.source() && is_first_hand;
        let has_rival = || self.series.is_mixed() || self.better_sources(link).next().is_some();
        let is_own = is_last && !(request.is_retry && has_rival());
        let is_promoted = self.sources.is_promoted(sample.source());
        let may_fill = is_own || is_promoted || self.out_of_order == OutOfOrder::Allowed;
        let is_backfill = (is_last || is_promoted && is_first_hand) && self.held[link].is_backfill
            || is_own && self.is_before_first(link);
        let is_lacked = self.is_late(link) || is_promoted && self.is_round_lacked(link, newest);
        (is_lacked && (may_fill || self.is_lost_without(link)) || is_backfill)
            && !request.is_own
            && self.role == LedgerRole::Leads
    }

    /// Returns whether the storage lacks a round for good unless it takes this sample. Other late
    /// samples of a standby are not worth an error in the log of a storage that takes none.
    pub fn is_lost_without(&self, link: Link) -> bool {
        let Some((newest, interval)) = self.stored.newest.zip(self.interval(link)) else {
            return false;
        };
        // A later sample may still fill the round of a stale marker.
        self.is_late(link)
            && self.held[link].time + interval.half() < newest.time()
            && !self.is_seen_later(link, interval)
    }

    /// Returns whether nothing shows that the storage has the round of the promoted source's
    /// out-of-order sample. Of a stale marker: that no stored sample follows it within a round.
    fn is_round_lacked(&self, link: Link, newest: Stamp) -> bool {
        let (HeldSample { kind, series, time, follows_value, is_passed_over, .. }, request) =
            (self.held[link], &self.held[link.request]);
        let is_wanted = self.sources.preferred_source(request.source, time) == request.source
            && (time < newest.time() || newest.is_marker() && kind != Kind::StaleMarker)
            && !(is_passed_over || self.is_passed_by_owner(link));
        if !is_wanted {
            return false;
        }
        let is_ours = request.arrived >= self.waits.leads_since;
        let is_first_hand = is_ours
            && (time > self.sources[request.source].duplicates_until || request.is_inherited);
        let is_certain =
            !self.targets.may_interval_be_too_long(self.held[link].scope, self.series.estimator);
        let interval = self.interval(link).filter(|_| is_certain);
        // Whichever way it has come, and however often: the ledger knows nothing of that time.
        let half = interval.map_or(0, Interval::half);
        let before_first = self.series.known_since().filter(|it| is_ours && time + half < *it);
        let Some(interval) = interval else {
            // A mirror may have transferred much later samples, whose distance is no gap yet.
            let is_skipped = self.series.last_values().is_some_and(|[from, to]| {
                is_ours && newest.source() == request.source && from < time && time < to
            });
            return before_first.is_some() || (is_first_hand || is_skipped) && !request.is_retry;
        };
        let gap = self.gaps.gap_containing(series, time, interval).map(|([_, end], _)| end);
        let is_open = self.stored.value_time.is_none_or(|it| time > it + half);
        // The first attempt may have filled a gap that is forgotten since.
        let is_unknown = time < self.gaps.forgotten_until() && !request.is_retry;
        let unrecorded = (is_first_hand && (is_open || is_unknown)).then_some(newest.time());
        let end = gap.or(unrecorded).or(before_first);
        end.is_some_and(|end| {
            kind != Kind::StaleMarker
                || (follows_value || request.is_retry) && end - time > interval.gap
        })
    }

    /// Returns whether an out-of-order value is the first to arrive for a round in a gap.
    fn is_late(&self, link: Link) -> bool {
        let sample = self.held[link];
        let newest = self.stored.newest.filter(|it| sample.time < it.time());
        let Some((newest, interval)) = newest.zip(self.interval(link)) else { return false };
        let is_after = |time: i64| sample.time > time + interval.half();
        let may_be_late = sample.kind != Kind::StaleMarker
            && !sample.is_passed_over
            && !self.is_before_first(link)
            && !self.is_passed_by_owner(link)
            && !self.is_preferred_authoritative(link);
        let gap = || self.gaps.gap_containing(sample.series, sample.time, interval);
        // The gap before the stale marker of a failed scrape is still open-ended.
        let is_in_open_gap = || {
            self.stored.value_time.is_some_and(is_after) && !self.is_deliberate_marker(link, newest)
        };
        may_be_late && (gap().is_some_and(|(_, kind)| kind == GapKind::Missed) || is_in_open_gap())
    }

    /// Returns whether a late value with a timestamp of its own was replaced before a better source's next
    /// scrape. If that source has missed no scrape since, no round is lost.
    fn is_seen_later(&self, link: Link, interval: Interval) -> bool {
        let (sample, HeldSample { series, scope, .. }) = (self.held.stamp(link), self.held[link]);
        let gap = self.gaps.gap_containing(series, sample.time(), interval);
        let Some((newest, ([_, next], _))) = self.stored.newest.zip(gap) else { return false };
        // In its first rounds, any series seems to have timestamps of its own.
        let mut logs = self.targets.ups(scope).filter_map(|up| up.log(sample.source()));
        self.has_own_timestamps(link)
            && self
                .targets
                .interval(scope)
                .unpack()
                .is_some_and(|it| next - sample.time() <= it.gap)
            && logs.all(|it| it.scrape_at(sample.time()).is_none())
            && self.better_sources(link).any(|it| it == newest.source())
            && self.targets.is_whole(
                scope,
                newest.source(),
                [sample.time(), newest.time()],
                interval,
            )
    }

    /// Returns whether a newly stored sample ends a gap, or lies inside one.
    pub fn may_border_gap(&self, link: Link, interval: Interval) -> bool {
        let sample = self.held.stamp(link);
        match self.stored.value_time.is_some_and(|it| sample.time() <= it) {
            true => !sample.is_marker(),
            false => {
                self.leaves_gap(link, interval)
                    && (!sample.is_marker() || self.may_end_on_purpose(link))
            }
        }
    }

    /// Returns the time of the series' first stored sample, if this value is well before it and the
    /// storage may lack the value's round.
    pub fn first_stored_after(&self, link: Link, interval: Interval) -> Option<i64> {
        let HeldSample { time, scope, .. } = self.held[link];
        let first = self.series.known_since().unwrap_or(self.stored.newest?.time());
        let has_scraped = |it| {
            matches!(
                self.targets.presence(scope, self.question(link, it, None)),
                Presence::Scraped { .. }
            )
        };
        let may_lack = (self.tracked_since.time + 1..first - interval.gap).contains(&time)
            && !self.has_own_timestamps(link)
            && !self.is_preferred_authoritative(link)
            && !self.better_sources(link).any(has_scraped);
        may_lack.then_some(first)
    }

    /// Returns whether a sample's round precedes the first stored sample that the ledger knows of.
    fn is_before_first(&self, link: Link) -> bool {
        let half = self.interval(link).map_or(0, Interval::half);
        let is_before = |since: i64| self.held[link].time + half < since;
        self.series.known_since().map_or(self.series.stored().newest.is_some(), is_before)
    }

    /// Returns whether the promoted source may have delivered the round of this standby sample
    /// before tracking began. Applies only to series without a stored sample.
    pub(super) fn is_untracked(&self, link: Link) -> bool {
        let (own, time) = (self.held[link.request].source, self.held[link].time);
        if self.stored.newest.is_some()
            || self.role == LedgerRole::Follows
            || self.sources.is_promoted(own)
            || self.sources[own].has_first_backlog
        {
            return false;
        }
        let goes_on = self.initial_gap_end(self.sources[own].replicas[0]).is_none();
        let recorded = self.tracked_since.time;
        let stored = self.inherited_until.clamp(recorded, recorded + RECORD_LAG_MAX_MS);
        time <= if goes_on {
            stored + self.interval(link).map_or(0, Interval::half)
        } else {
            recorded
        }
    }

    /// Returns whether a standby's sample predates tracking, and the promoted source has reached
    /// its round. The storage then presumably has that round.
    pub(super) fn is_untracked_and_sent(&self, link: Link) -> bool {
        self.is_untracked(link) && {
            let promoted = self.sources[self.held[link.request].source].replicas[0];
            // A sample that was settled without being stored, as after a 401, covers nothing.
            let sent = self.series.newest_of(promoted).map(Stamp::time);
            // The promoted source sends in order, so it can't have delivered a round that it has not reached.
            let round = self.held[link].time - self.interval(link).map_or(0, Interval::half);
            sent > self.sources[promoted].denied_until && sent >= Some(round)
        }
    }

    /// Returns the time of a source's first sample, if there is a gap between `tracked_since` and
    /// it.
    pub(super) fn initial_gap_end(&self, source: Slot) -> Option<i64> {
        self.sources[source].first.filter(|first| *first > self.tracked_since.gapless_until)
    }
}
