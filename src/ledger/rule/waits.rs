//! The sources that a chosen sample waits for.
//!
//! A sample waits for each live source that may still bring
//! * a better one in this round,
//! * any one that would fill the gap before it,
//! * or, if it is a stale marker, any one that shows that the series goes on.
//!
//! A standby's sample also waits until the scrapes of the better sources are known.
//!
//! The wait ends after `--hold-window`, unless the endpoints are the reason why the source is
//! [behind](crate::ledger::backlog). A source that lags by more than that for other reasons is not awaited at all.

use super::{Next, Rule, lead_max};
use crate::base::limits::SENDER_RETURN_MAX;
use crate::base::time::Millis;
use crate::ledger::held::SHORT_CHAIN_MAX;
use crate::ledger::link::Link;
use crate::ledger::scrapes::Presence;
use crate::ledger::series::Stamp;
use crate::ledger::sources::{BATCH_WAIT_MS, Slot, Source, horizon};
use crate::ledger::steps::Pace;
use crate::wire::remote_write::samples::Kind;

/// A sample whose fate hangs on an `up` is looked at again after this. They are few.
const UP_ASKED_EVERY: Millis = Millis(1_000);

/// An awaited source with the horizon that it has to pass, and the end of the wait.
type Wait = ((Slot, i64), Millis);

impl Rule<'_> {
    pub(super) fn awaited_by_value(
        &self,
        link: Link,
        round_end: i64,
        pace: Option<Pace>,
        now: Millis,
    ) -> Option<Wait> {
        let (sample, is_down) = (self.held.stamp(link), self.held[link].kind == Kind::Down);
        let (own, step) = (sample.source(), pace.map_or(0, |pace| pace.step));
        // A source that has taken a series over does not wait each round for one that has stopped sending it.
        let has_taken_over = self.stored.newest.is_some_and(|it| it.is_value_of(own));
        // A source that is behind has not stopped.
        let is_recent = |last: Stamp| {
            let reached =
                self.sources[last.source()].front().unwrap_or(i64::MAX).min(sample.time());
            pace.is_none_or(|it| horizon(last.time() + it.gap, step) > reached)
        };
        let round_begin = (round_end - step).min(sample.time() - step / 2);
        let sends = |other| {
            self.series.newest_of(other).is_some_and(|it| !it.is_marker() && is_recent(it))
                || self.targets.has_scraped_since(self.held[link].scope, other, round_begin)
        };
        let rank = self.sources.rank_at(own, sample.time());
        let is_better = |other| is_down || self.sources.rank_at(other, round_begin) < rank;
        let gap_end = pace.filter(|it| self.leaves_gap(link, *it)).map(|it| self.gap_end(link, it));
        // While the sources come back, one shard may have a hole that the source's first request had not.
        let is_return = self.held[link.request].arrived < self.leads_since.after(SENDER_RETURN_MAX);
        let own_hole = Some(sample.time()).filter(|it| is_return && *it > self.floor.whole_until);
        let hole_end = own_hole.or(self.hole_until(own)).filter(|_| self.stored.newest.is_none());
        let gap_end = gap_end.or(hole_end.map(|end| end - 1));
        let round_end = match self.is_below_floor(link) {
            true => round_end.max(self.floor.time + pace.map_or(0, |pace| pace.gap)),
            false => round_end,
        };
        let wait = |other: Slot, until: i64| {
            self.unless_passed(link, (other, horizon(until, step)), self.due(link, pace), now)
        };
        let by_rounds = |other: Slot| {
            let is_preferred = is_better(other) && (sends(other) || !has_taken_over);
            let until = if is_preferred { round_end } else { gap_end? };
            let has_spoken = self.series.newest_of(other).is_some_and(|it| {
                pace.map_or(it.time() >= sample.time(), |pace| it.time() + pace.soonest() > until)
            });
            wait(other, until).filter(|_| !has_spoken)
        };
        // Without known rounds, any backlog may have the series' beginning or fill a gap.
        let has_rounds = self.stored.newest.is_some()
            && self.series.steps.is_confirmed()
            && !self.has_own_times(link);
        let by_backlog = |other: Slot| {
            let is_behind = self.series.newest_of(other).is_none_or(|it| it.time() < sample.time())
                && self.sources[other].backlog.awaited_until(sample.time(), now).is_some();
            wait(other, sample.time() - 1).filter(|_| is_behind)
        };
        self.others(own)
            .find_map(|it| by_rounds(it).or_else(|| (!has_rounds).then(|| by_backlog(it))?))
    }

    /// Returns the latest time of a sample that would fill the gap before this one.
    fn gap_end(&self, link: Link, pace: Pace) -> i64 {
        // A failed `up` waits for the whole round after the stored one, and the series must follow the same scrape.
        let stored = self.stored.value_time.filter(|_| self.targets.has_up(self.held[link].scope));
        let time = self.held[link].time;
        stored.map_or(i64::MIN, |it| (it + pace.gap).min(time - 1)).max(time - pace.half())
    }

    pub(super) fn awaited_by_marker(
        &self,
        link: Link,
        pace: Option<Pace>,
        now: Millis,
    ) -> Option<Wait> {
        let (marker, step) = (self.held.stamp(link), pace.map_or(0, |pace| pace.step));
        let until = pace.map_or(Stamp::TIME_MAX, |pace| marker.time() + pace.gap);
        // A value of this round would have covered the marker.
        let agrees = |newest: Stamp| {
            let pause = pace.filter(|_| newest.is_marker()).map_or(0, Pace::soonest);
            newest.time() + pause > marker.time()
        };
        let undecided = self
            .others(marker.source())
            .filter(|other| !self.series.newest_of(*other).is_some_and(agrees));
        let (horizon, due) = (horizon(until, step), self.due(link, pace));
        undecided.filter_map(|other| self.unless_passed(link, (other, horizon), due, now)).next()
    }

    /// Without a step it is unknown whether another source's sample is of the stored one's round.
    pub(super) fn waits_for_step(
        &self,
        link: Link,
        pace: Option<Pace>,
        now: Millis,
    ) -> Option<Next> {
        let (own, due) = (self.held[link.request].source, self.due(link, pace));
        let stored = self.stored.newest.filter(|_| pace.is_none())?.source();
        let may_tell = self.sources[own].is_live || self.sources[stored].is_live;
        (stored != own && may_tell && now < due).then_some(Next::Waits { link, awaited: None, due })
    }

    /// Waits until it is known that a better source has not restarted, and lost the series with its backlog.
    pub(super) fn waits_for_restart(
        &self,
        link: Link,
        better: Slot,
        next: Option<Stamp>,
        now: Millis,
    ) -> Option<Next> {
        let (pace, time) = (self.pace(link), self.held[link].time);
        let until = time + pace.map_or(0, Pace::half);
        if next.is_none() {
            return self.waits_for_scrapes(link, (better, until), now);
        }
        let oldest = self.sources[better]
            .retries
            .oldest_owed()
            .filter(|it| *it <= until && !self.is_opinion(link))?;
        let (awaited, due) =
            self.unless_passed(link, (better, oldest), self.due(link, pace), now)?;
        Some(Next::Waits { link, awaited: Some(awaited), due })
    }

    /// Returns whether a source that has no later sample of the series will bring none for the round of this one.
    pub(super) fn has_passed_round(&self, link: Link, source: Slot) -> bool {
        let (half, step) = self.pace(link).map_or((0, 0), |it| (it.half(), it.step));
        self.sources[source].has_passed(self.front(
            link,
            source,
            horizon(self.held[link].time + half, step),
        ))
    }

    /// Waits for a sample that a better source owes, or for its stale marker. That comes two rounds after a reload.
    pub(super) fn waits_for_owed(
        &self,
        link: Link,
        better: Slot,
        is_taken_over: bool,
        now: Millis,
    ) -> Option<Next> {
        let (time, pace) = (self.held[link].time, self.pace(link));
        let (step, gap) = pace.map_or((0, 0), |it| (it.step, it.gap));
        if is_taken_over && self.series.newest_of(better).is_none_or(|it| time > it.time() + gap) {
            return None;
        }
        self.waits_for_scrapes(link, (better, time + 2 * step), now).or_else(|| {
            // The front says nothing about a rule with a `query_offset` between two of its evaluations.
            let may_have_offset =
                !self.series.steps.is_scraped() && !self.sources[better].backlog.has_piled_up(time);
            let due =
                self.held[link.request].arrived.after(Millis(horizon(step, step).unsigned_abs()));
            (may_have_offset && now < due).then_some(Next::Waits { link, awaited: None, due })
        })
    }

    /// Waits for the `up` of a better standby, whose scrape would fill the round that `owing` lacks.
    pub(super) fn waits_for_rival(&self, link: Link, owing: Slot, now: Millis) -> Option<Next> {
        let has_up = self.targets.has_up(self.held[link].scope);
        self.better_sources(link).filter(|it| has_up && *it != owing).find_map(|rival| {
            match self.presence(link, rival, self.next_sample_of(rival, link)) {
                Presence::Unknown(source, until) => {
                    self.waits_for_scrapes(link, (source, until), now)
                }
                Presence::Scraped { .. } | Presence::Missed => None,
            }
        })
    }

    /// Waits until all shards of a source have passed a time.
    pub(super) fn waits_for_scrapes(
        &self,
        link: Link,
        (slot, until): (Slot, i64),
        now: Millis,
    ) -> Option<Next> {
        let (source, pace) = (&self.sources[slot], self.pace(link));
        let step = pace.map_or(0, |it| it.step);
        let horizon = horizon(until, step);
        let front = self.front(link, slot, horizon);
        if source.has_passed(front) {
            let due = source.all_shards_due(front).filter(|due| now < *due)?;
            return Some(Next::Waits { link, awaited: None, due });
        }
        // Slow scrapes take longer than a window to tell.
        let told = self.held[link.request]
            .arrived
            .max(self.leads_since)
            .after(Millis(3 * step.unsigned_abs()));
        let due = self.due(link, pace).max(told);
        let end = self.wait_for(link, (slot, horizon), due, now).filter(|_| source.is_live)?;
        // The wait for a backlog can last for hours, and ends soon after that source goes on.
        // Only the promoted source's own samples are in a hurry. Its marker behind this sample gets
        // its `up` with the next batch.
        let is_promoted = |it: Link| self.sources.is_promoted(self.held[it.request].source);
        let is_new_marker = |it: Link| {
            self.held[it].kind == Kind::StaleMarker
                && now.since(self.held[it.request].arrived).0 <= BATCH_WAIT_MS.unsigned_abs()
        };
        let has_marker = self.series.newest().any(Stamp::is_marker);
        let mut behind = self.held.chain(link).take(if has_marker { SHORT_CHAIN_MAX } else { 0 });
        let pause = if is_promoted(link) || behind.any(|it| is_promoted(it) && is_new_marker(it)) {
            UP_ASKED_EVERY
        } else {
            UP_ASKED_EVERY.max(Millis(step.unsigned_abs() / 4))
        };
        let due = if now < due { now.after(pause) } else { end };
        Some(Next::Waits { link, awaited: Some((slot, front)), due })
    }

    /// Returns the time that a source's front has to pass for a `horizon` of a sample. The source's old timestamps
    /// hold up only the samples that are as old.
    #[inline(always)]
    pub(super) fn front(&self, link: Link, source: Slot, horizon: i64) -> i64 {
        let front = horizon - self.sources[source].old_timestamps_ms();
        match self.age_ms(link, source) {
            0 => front,
            // Further on the source would be refused for this series' sake.
            age => {
                let gap = self.series.steps.pace().unpack().map_or(0, |it| it.gap);
                let lead = lead_max(self.series, self.hold_window) - gap;
                self.held[link].time.saturating_add(lead).clamp(front, front + age)
            }
        }
    }

    /// Returns how much older a sample is than the scrapes that it came with.
    #[inline(always)]
    fn age_ms(&self, link: Link, source: Slot) -> i64 {
        let has_age =
            !self.series.steps.is_scraped() && self.sources[source].scrapes_since.is_some();
        let time = self.held[link].time;
        if has_age { self.held[link.request].reached.max(time) - time } else { 0 }
    }

    /// Returns the time at which a sample has waited for a whole window.
    pub(super) fn due(&self, link: Link, pace: Option<Pace>) -> Millis {
        let step = Millis(pace.map_or(0, |pace| pace.step.unsigned_abs()));
        self.held[link.request].arrived.max(self.leads_since).after(step.max(self.hold_window))
    }

    /// The live sources that share this one's seat, or have sent the series. Some come twice.
    pub(super) fn others(&self, own: Slot) -> impl Iterator<Item = Slot> {
        let senders = self.series.newest().map(Stamp::source);
        let senders = senders.filter(move |other| *other != own && self.sources[*other].is_live);
        self.sources[own].replicas.iter().copied().chain(senders)
    }

    pub(super) fn unless_passed(
        &self,
        link: Link,
        (source, horizon): (Slot, i64),
        due: Millis,
        now: Millis,
    ) -> Option<Wait> {
        let front = self.front(link, source, horizon);
        if self.sources[source].has_passed(front) {
            return None;
        }
        Some(((source, front), self.wait_for(link, (source, horizon), due, now)?))
    }

    /// Returns the end of the wait for a source that has not passed the horizon. `None`: it is over, or in vain.
    pub(super) fn wait_for(
        &self,
        link: Link,
        (source, horizon): (Slot, i64),
        due: Millis,
        now: Millis,
    ) -> Option<Millis> {
        let Source { backlog, newest, .. } = &self.sources[source];
        // A source that is far behind the present may be the one that this series is being stored from.
        let is_far_behind = |stored: Stamp| {
            stored.time() > *newest && stored.time().abs_diff(*newest) > self.hold_window.0
        };
        if backlog.lags(self.hold_window, now) && self.stored.newest.is_some_and(is_far_behind) {
            return None;
        }
        // A source that is further ahead is refused for this series' sake, and the series must not wait for it.
        // Samples before one that goes in this batch are about to end.
        let oldest = self.series.held.some().filter(|_| self.stored == self.series.stored());
        let oldest = self.held[oldest.unwrap_or(link)].time;
        let window_end = oldest.saturating_add(lead_max(self.series, self.hold_window));
        // A rule with a `query_offset` comes in requests of a later position.
        let age = self.age_ms(link, source);
        let until = horizon.saturating_add(age).min(window_end);
        Some(due).filter(|due| now < *due).or_else(|| backlog.awaited_until(until, now))
    }
}
