//! Keeps the promoted source flowing: ends its waits, and lets its samples overtake a standby's.
//!
//! The rule decides about a series as if time were free. This file overrules it, so the promoted
//! source's delay is bounded whatever the rule waits for.

use super::{GroupLedger, Room};
use crate::base::time::Millis;
use crate::ledger::rule::reason::Reason;
use crate::ledger::rule::{LedgerRole, Next};
use crate::ledger::state::flow::Hindrance;
use crate::ledger::state::held::{HeldRequest, HeldSample, State, Turn};
use crate::ledger::state::intervals::{Interval, PackedInterval};
use crate::ledger::state::link::{Link, RequestIndex, SeriesIndex};
use crate::ledger::state::outage::FAILING_TOLERATED;
use crate::ledger::state::pacing::PACED_MAX;
use crate::ledger::state::series::Stored;
use crate::ledger::state::sources::Slot;
use crate::wire::remote_write::samples::Kind;

/// In a real outage, millions of samples may wait behind their own source's, and none can be a probe.
const PROBE_CANDIDATES_MAX: usize = 10_000;

/// Hardly any series is scraped more often.
const SHORT_INTERVAL_MS: i64 = 1_000;

impl GroupLedger {
    /// Returns whether a source is promoted, and this node sends its samples.
    pub(super) fn is_leading_source(&self, source: Slot) -> bool {
        self.role == LedgerRole::Leads && self.sources.is_promoted(source)
    }

    /// Returns the best promoted source that has reached `first` in its series, and the time of its
    /// newest sample there. Its samples may be held from `first` on.
    pub(super) fn promoted_in_chain(&self, index: SeriesIndex, first: Link) -> Option<(Slot, i64)> {
        let newest = self.table[index].newest().filter(|it| it.time() >= self.held[first].time);
        let promoted = newest.filter(|it| self.sources.is_promoted(it.source()));
        promoted.min_by_key(|it| self.sources[it.source()].rank).map(|it| (it.source(), it.time()))
    }

    /// Returns whether a sample is of this promoted source, and may not be overtaken by its later ones.
    ///
    /// A sample that nobody counts on keeps its turn only until it has failed. If a second such sample
    /// stayed the probe of the first, a series that the storage refuses would pass for an endless outage.
    fn keeps_its_turn(&self, link: Link, promoted: Slot) -> bool {
        self.held[link.request].source == promoted
            && (self.is_promoted_own(link.request) || self.held[link].is_untried())
    }

    /// Returns whether a promoted source counts on the retries of this request.
    pub(super) fn is_promoted_own(&self, request: RequestIndex) -> bool {
        let HeldRequest { source, custody, .. } = self.held[request];
        self.sources.is_promoted(source) && custody.is_counted_on()
    }

    /// Returns the promoted source's next sample, if it goes now, whatever is held before it from
    /// `first` on.
    pub(super) fn overtaker(&self, index: SeriesIndex, first: Link, now: Millis) -> Option<Link> {
        let is_probe = self.probe == Some(index);
        if !is_probe && (self.outage.is_ongoing() || !self.has_overdue && self.refused == 0) {
            return None;
        }
        let (promoted, _) = self.promoted_in_chain(index, first)?;
        // Nothing depends on a forgotten source, and each failure of its sample would pass for an outage.
        (self.sources[promoted].rank != usize::MAX).then_some(())?;
        let refused = self.first_refused(index, first);
        let is_own = |it| self.keeps_its_turn(it, promoted);
        let is_in_the_way = refused
            .is_some_and(|it| self.held[it.request].retry.is_refused_alone_for(FAILING_TOLERATED));
        let is_before_gap = |it: Link| {
            let sample = (&self.table[index], self.held[it].time);
            self.waits().gap_ends(sample, &self.sources[promoted], now).is_none()
        };
        let is_wanted = is_probe || is_in_the_way || self.has_overdue && is_before_gap(first);
        (is_wanted && !refused.is_some_and(is_own)).then_some(())?;
        let link = self.held.chain(first).find(|it| is_own(*it))?;
        // It has waited as a standby's, and the rule passes it at once.
        let is_left_out = self.held[link].state == State::Waiting
            && self.rule(index, self.table[index].stored()).is_left_out_before_failover(link);
        (link != first || !is_left_out).then_some(())?;
        let is_due = is_in_the_way || self.held[link.request].is_overdue && is_before_gap(link);
        let is_pausing = self.held[link].state.is_refused() && now < self.retry_due(link);
        (is_probe || is_due && !is_pausing).then_some(link)
    }

    /// Returns whether a sample is the promoted source's, and nothing that is stored makes it needless.
    /// The rule may count on a standby's sample, which the storage can still refuse.
    pub(super) fn is_due(&self, link: Link, stored: Stored) -> bool {
        let (sample, index) = (self.held.stamp(link), self.held[link].series);
        let is_needless = || match stored.newest {
            None => false,
            Some(_) if stored.is_past(sample) => true,
            // A second marker does no harm, and a standby's value may yet be stored between the two.
            Some(newest) if sample.is_marker() && newest.is_marker() => {
                sample.time() - newest.time() <= self.safe_interval(link).half()
            }
            Some(newest) if newest.source() == sample.source() => false,
            Some(newest)
                if self.sources[newest.source()].throttled_until >= Some(newest.time()) =>
            {
                false
            }
            // A failover does not undo what the rule would have made of a standby's sample.
            Some(_)
                if self.sources[sample.source()]
                    .stood_behind
                    .is_some_and(|it| sample.time() < it.1)
                    && self.rule(index, stored).is_round_already_stored(link) =>
            {
                true
            }
            Some(_) => stored.value_time >= Some(sample.time() - self.safe_interval(link).half()),
        };
        self.is_leading_source(sample.source())
            && self.sources.preferred_source(sample.source(), sample.time()) == sample.source()
            && !self.rule(index, stored).is_passed_by_owner(link)
            && !is_needless()
            && !self.rule(index, stored).is_left_out_before_failover(link)
    }

    /// Returns an interval that is not too long. A series' distances may span gaps, or date from
    /// before a reload. The promoted source's samples would then look like second ones in a round.
    pub(super) fn safe_interval(&self, link: Link) -> Interval {
        let HeldSample { series, scope, kind, .. } = self.held[link];
        let entry = &self.table[series];
        let estimate = self.rule(series, entry.stored()).packed_interval(link);
        let safe = estimate.min(match kind {
            _ if self.targets.may_interval_be_too_long(scope, entry.estimator) => {
                PackedInterval::of(SHORT_INTERVAL_MS)
            }
            // A marker of a failed scrape would not be overruled by a slow series' next value.
            Kind::StaleMarker => estimate,
            // A kubelet's paths share a target, each with an interval of its own.
            _ if self.targets.ups(scope).any(|it| it.estimator.interval() == estimate) => estimate,
            Kind::Value | Kind::Down => self.targets.interval(scope),
        });
        safe.unpack().expect("a certain interval is known")
    }

    /// Holds a failed scrape of the promoted source that a standby's good one covers, if the target's
    /// interval is as long as it seems. The next sample of either source tells, or their stale markers.
    pub(super) fn waits_for_certainty(&self, (link, stored): (Link, Stored), now: Millis) -> Next {
        let HeldSample { series, scope, kind, .. } = self.held[link];
        let due = self.waits().deadline(&self.held[link.request], None);
        let waits = kind == Kind::Down
            && now < due
            && !self.rule(series, stored).is_hurried
            && self.targets.may_interval_be_too_long(scope, self.table[series].estimator)
            && self.is_due(link, stored);
        match waits {
            true => Next::Waits { link, awaited: None, due, reason: Reason::AwaitsInterval },
            false => Next::Nothing,
        }
    }

    /// Returns the promoted source's sample that goes in spite of the rule's decision: the rule would
    /// skip it without a replacement, or hold it although its series has no hole.
    pub(super) fn overruling(&self, (first, stored): (Link, Stored), next: Next) -> Option<Link> {
        let index = self.held[first].series;
        let (promoted, _) = self.promoted_in_chain(index, first)?;
        let rule = self.rule(index, stored);
        let is_own = |it: &Link| self.held[it.request].source == promoted;
        let mut chain = self.held.chain(first);
        match next {
            Next::Goes(link, ..) => chain
                .take_while(|it| *it != link)
                .find(|it| self.is_due(*it, stored) && !self.is_replaced(*it, link, stored)),
            // An earlier stale marker takes its place.
            Next::Passed { link, ends: Some(_), .. } if self.held.stamp(link).is_marker() => None,
            Next::Passed { link, .. } => Some(link).filter(|it| self.is_due(*it, stored)),
            Next::Nothing => chain.find(|it| self.is_due(*it, stored)),
            Next::Waits { .. } => {
                let last = stored.newest.filter(|it| it.is_value_of(promoted))?.time();
                let end = last + rule.interval(first)?.gap;
                let own = chain.take_while(|it| self.held[*it].time <= end).find(is_own)?;
                Some(own)
                    .filter(|it| self.held[*it].kind == Kind::Value && self.held[*it].time > last)
            }
        }
    }

    /// Returns whether the promoted source's sample is needless once `next`, a later one, is stored.
    fn is_replaced(&self, link: Link, next: Link, stored: Stored) -> bool {
        let (sample, next) = (self.held.stamp(link), self.held.stamp(next));
        let is_own = next.source() == sample.source();
        let interval = self.safe_interval(link);
        let own_value = stored.newest.filter(|it| it.is_value_of(sample.source()));
        let distance = next.time() - sample.time();
        let leaves_no_hole = stored.value_time >= Some(next.time() - interval.gap);
        match self.held[link].kind {
            // A series that comes and goes may have a shorter interval than its values show.
            Kind::StaleMarker => {
                let last = own_value.filter(|_| is_own).map(|it| sample.time() - it.time());
                let even = last.map_or(interval.gap, |it| interval.gap.min(it + it / 2));
                distance
                    <= self.rule(self.held[link].series, stored).uneven_reach(link).unwrap_or(even)
            }
            _ if next.is_marker() => false,
            Kind::Down if is_own => own_value.is_none() && leaves_no_hole,
            Kind::Down | Kind::Value => !is_own && (distance <= interval.half() || leaves_no_hole),
        }
    }

    /// Returns when the waits in a series end early, because they hold up the promoted source.
    pub(super) fn early_end(&self, index: SeriesIndex, first: Link, now: Millis) -> Option<Millis> {
        let (slot, newest) = self.promoted_in_chain(index, first)?;
        let (series, promoted) = (&self.table[index], &self.sources[slot]);
        let lead = newest.min(promoted.position).saturating_sub(self.held[first].time);
        if self.waits().gap_ends((series, newest), promoted, now).is_some() {
            return None;
        } else if self.room >= Room::Short || lead > self.waits().lead_ms_max(series) {
            return Some(now);
        }
        let own = self.held.chain(first).find(|it| self.held[it.request].source == slot)?;
        let HeldSample { kind, follows_value, scope, turn, .. } = self.held[own];
        if turn == Turn::Tried && !self.outage.is_ongoing() {
            return Some(now);
        }
        let is_certain = self.targets.is_interval_certain(scope, series.estimator)
            && !self.targets.is_interval_outdated(scope, series.estimator)
            && self.rule(index, series.stored()).packed_interval(first)
                == series.estimator.interval();
        (kind == Kind::Value && follows_value && !is_certain)
            .then(|| self.waits().doubtful_deadline(&self.held[own.request]))
    }

    /// Stops waiting for a standby until it has caught up.
    pub(super) fn leave_behind(&mut self, source: Slot) {
        self.sources[source].is_left_behind |= !self.sources.is_promoted(source);
    }

    /// Chooses a series of the promoted source to find out whether the endpoints take anything.
    /// `failed` are the series of the batch that has just failed.
    pub(super) fn choose_probe(&mut self, failed: &[SeriesIndex]) {
        let own =
            self.held.iter().map(|(_, it)| it).filter(|it| self.sources.is_promoted(it.source));
        let mut own = Vec::from_iter(own);
        own.sort_unstable_by_key(|it| it.id);
        let waiting = own.iter().flat_map(|it| &it.samples).filter(|it| it.state == State::Waiting);
        let waiting = waiting.take(PROBE_CANDIDATES_MAX).map(|it| it.series);
        let waiting = waiting.filter(|it| !self.table[*it].flight.has_refused());
        let own_first = |index: SeriesIndex| {
            let first = self.table[index].held.some()?;
            let (promoted, _) = self.promoted_in_chain(index, first)?;
            let own = self.held.chain(first).find(|it| self.keeps_its_turn(*it, promoted))?;
            let is_behind = self.held[own].state == State::Waiting
                || self.first_refused(index, first).is_some_and(|it| it != own);
            is_behind.then_some((index, own.request))
        };
        let found = failed.iter().copied().chain(waiting).find_map(own_first);
        self.probe = found.map(|(index, _)| index);
        found.into_iter().for_each(|(_, request)| self.held.set_ready(request));
    }

    /// Advances the clocks of all waits, and queues the promoted sources' requests that may wait no
    /// longer.
    pub(super) fn check_deadlines(&mut self, now: Millis) {
        let passed = now.since(std::mem::replace(&mut self.ticked_at, now));
        self.outage.on_tick(self.batches_in_flight, now);
        let mut filling = 0;
        for source in self.sources.all() {
            let promoted = self.sources[source].replicas.first().copied().unwrap_or(source);
            let (own, clock) = (&self.sources[source], self.outage.clock(now));
            if own.is_left_behind
                && (self.sources.is_promoted(source)
                    || self.waits().has_caught_up(own, &self.sources[promoted]))
            {
                self.sources[source].is_left_behind = false;
            }
            if !self.is_leading_source(source) {
                self.sources[source].absence.iter_mut().for_each(|it| it.postpone(clock));
            } else if self.waits().absence_ends(&self.sources[source], now).is_some() {
                filling += 1;
            }
        }
        // Each of these ends waits that no deadline of a request covers.
        let is_stopped = self.outage.is_ongoing();
        let (were_filling, was_stopped) =
            std::mem::replace(&mut self.at_last_tick, (filling, is_stopped));
        let has_resumed = was_stopped && !is_stopped;
        if filling < were_filling {
            self.held.set_ready_where(|_| true);
        } else if has_resumed {
            self.held.set_ready_where(|it| it.retry.turn > now);
        }
        let own =
            self.held.iter().filter(|(_, it)| it.has_waited && self.is_leading_source(it.source));
        let own: Vec<RequestIndex> = own.map(|(index, _)| index).collect();
        self.has_overdue = false;
        let is_refused = |it: &Slot| {
            let own = &self.sources[*it];
            own.flow
                .current(now)
                .is_some_and(|(why, _)| why != Hindrance::Gap && why != Hindrance::Refused(own.id))
        };
        let mut held_up =
            Vec::from_iter(self.sources.all().filter(|it| !is_stopped && is_refused(it)));
        for index in own {
            let request = &self.held[index];
            let source = &self.sources[request.source];
            let is_overdue = self.waits().is_overdue(request, source, now);
            let is_busy = source.replays > 0 && !self.sources.has_fills_for(request.source);
            if request.is_paced
                && now.since(request.arrived) <= PACED_MAX
                && !is_busy
                && !is_stopped
            {
                held_up.push(request.source);
            }
            if is_overdue && (!request.is_overdue || has_resumed) {
                for (awaited, _) in request.awaited.clone() {
                    self.leave_behind(awaited);
                }
                self.held.set_ready(index);
            } else if has_resumed && request.retry.has_failed() {
                self.held.set_ready(index);
            }
            self.held[index].is_overdue = is_overdue;
            self.has_overdue |= is_overdue;
        }
        held_up.sort_unstable();
        held_up.dedup();
        held_up.into_iter().for_each(|source| self.sources[source].pacing.on_held_up(passed, now));
    }
}
