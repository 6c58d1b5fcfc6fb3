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
//! The wait ends after `--hold-window`, unless the endpoints are the reason why the source is
//! [behind](super::backlog). A source that lags by more than that for other reasons is not awaited at all.
//!
//! A sample that the series has gone past is covered, unless it is *late*: the first of a round in a gap. That
//! goes at once where the endpoints can take it.
//!
//! A [counter](super::counters) that each source counts for itself is not filled. It stays with its *owner*, the source
//! of its newest stored sample, until that has been away for a whole window.
//!
//! Two things come on top: the [`Floor`] of a ledger that begins, and the promoted source's [word](super::word).

use crate::base::limits::SENDER_RETURN_MAX;
use crate::base::time::Millis;
use crate::ledger::dropped::UnsettledSamples;
use crate::ledger::gaps::Gaps;
use crate::ledger::held::HeldRequests;
use crate::ledger::link::Link;
use crate::ledger::series::{Series, Stamp, Stored};
use crate::ledger::sources::{Slot, Source, Sources, horizon};
use crate::ledger::steps::{Pace, PackedPace};
use crate::ledger::targets::Targets;
use crate::ledger::word::{Word, WordRule};
use crate::queue::settings::OutOfOrder;
use crate::wire::remote_write::samples::Kind;

/// A sample whose fate hangs on its target's `up` is looked at again after this. They are few.
const WORD_ASKED_EVERY: Millis = Millis(1_000);

/// The time up to which the storage may have samples that the ledger has never seen.
///
/// A standby's sample below it is covered once the promoted source has reached its round in that series. Else a
/// standby's backlog would be stored a second time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Floor {
    pub time: i64,
    /// A source whose first sample is later has a hole, which others may fill.
    pub whole_until: i64,
}

impl Floor {
    pub const NONE: Floor = Floor { time: -Stamp::TIME_MAX, whole_until: i64::MAX };
}

/// The part of this node in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
    Leads,
    /// Another process sends, and tells this one what it has stored.
    Follows,
}

/// The next step of a series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    Nothing,
    /// With the pace by which the sample was chosen.
    Goes(Link, PackedPace),
    /// The promoted source's word is against the sample, or another source owns its series.
    Withheld(Link),
    /// The sample goes at `due`, or once the source has passed the horizon. A new sample may change that.
    Waits {
        link: Link,
        awaited: Option<(Slot, i64)>,
        due: Millis,
    },
}

/// An awaited source with the horizon that it has to pass, and the end of the wait.
type Wait = ((Slot, i64), Millis);

/// One series, and all that the rule looks at beside it.
pub struct Rule<'r> {
    pub series: &'r Series,
    /// The series' own, or what it will be when the samples in flight are acknowledged.
    pub stored: Stored,
    /// `None`: any source's samples may be stored.
    pub owner: Option<Slot>,
    pub held: &'r HeldRequests,
    pub sources: &'r Sources,
    pub gaps: &'r Gaps,
    pub unsettled: &'r UnsettledSamples,
    pub targets: &'r Targets,
    pub floor: Floor,
    pub duty: Duty,
    /// See [`Ledger::set_closing`](super::group_ledger::Ledger::set_closing).
    pub is_closing: bool,
    pub hold_window: Millis,
    pub leads_since: Millis,
    pub out_of_order: OutOfOrder,
}

impl Rule<'_> {
    /// Returns whether the endpoints have a sample that makes this waiting one needless. All before it
    /// must be covered.
    pub fn is_covered(&self, link: Link) -> bool {
        let sample = self.held.stamp(link);
        let Some(newest) = self.stored.newest else {
            return sample.is_marker() && self.goes_on(link) || self.is_below_floor_and_sent(link);
        };
        if self.is_passed_by_owner(link) {
            return true;
        }
        if self.stored.is_past(sample) {
            // The storage decides about a source's own older samples, as it would without this program.
            // Samples held for another leader have come in order, and that leader has passed them.
            // A retry may bring samples that another source's had covered at the first try.
            let request = &self.held[link.request];
            let is_last = newest.source() == sample.source()
                && request.arrived >= self.leads_since
                && sample.time() > self.sources[sample.source()].duplicates_until;
            let is_own = is_last && !(request.is_retry && self.series.is_mixed());
            let may_fill = is_own || self.out_of_order == OutOfOrder::Allowed;
            let is_backfill =
                is_last && self.held[link].is_backfill || is_own && self.is_before_first(link);
            let is_needed = may_fill && self.is_late(link) || is_backfill;
            return !is_needed || self.duty == Duty::Follows;
        }
        let is_owners = self.owner == Some(sample.source());
        if sample.is_marker() && (newest.is_marker() || !is_owners && self.goes_on(link)) {
            return true;
        }
        let is_own = newest.source() == sample.source() && !newest.is_marker();
        if is_own
            || sample.is_marker() && self.word().for_marker(link, self.pace(link)) != Word::None
        {
            return false;
        }
        let round_end =
            self.stored.value_time.zip(self.pace(link)).map(|(time, pace)| time + pace.half());
        round_end.is_some_and(|end| sample.time() <= end)
    }

    /// Returns the owner of the series, unless a sample is its own.
    pub fn other_owner(&self, link: Link) -> Option<Slot> {
        self.owner.filter(|it| *it != self.held[link.request].source)
    }

    /// Returns whether another source owns the series, and has gone past a sample.
    fn is_passed_by_owner(&self, link: Link) -> bool {
        let owner = self.other_owner(link).filter(|it| !self.sources[*it].is_denied);
        let newest = owner.and_then(|it| self.series.newest_of(it));
        newest.is_some_and(|it| it.time() >= self.held[link].time)
    }

    /// Returns the fate of a sample whose series another source owns. `None`: its source takes the series over.
    fn next_beside_owner(&self, link: Link, now: Millis) -> Option<Next> {
        // The next process will not know the owner either.
        let owner = self.other_owner(link).filter(|_| !self.is_closing)?;
        let (own, pace) = (self.held[link.request].source, self.pace(link));
        // A source is refused once it is a window ahead of this sample, so the round before has to do.
        let window = lead_max(self.series, self.hold_window) - pace.map_or(0, |it| it.gap);
        let end = self.stored.newest?.time().saturating_add(window);
        let has_outlasted = self.series.newest_of(own).is_some_and(|it| it.time() > end);
        let Source { is_live, is_denied, .. } = self.sources[owner];
        let (horizon, due) = (horizon(end, pace.map_or(0, |it| it.step)), self.due(link, pace));
        let wait = match has_outlasted {
            true if !is_live || is_denied => None,
            true => self
                .unless_passed(link, (owner, horizon), due, now)
                .map(|(it, due)| (Some(it), due)),
            false => self.wait_for(link, (own, horizon), due, now).map(|due| (None, due)),
        };
        match wait {
            Some((awaited, due)) => Some(Next::Waits { link, awaited, due }),
            None if has_outlasted || self.held[link].kind == Kind::StaleMarker => None,
            // The series has ended for both, and a last value would be a jump.
            None => Some(Next::Withheld(link)),
        }
    }

    fn word(&self) -> WordRule<'_> {
        let Rule { series, stored, held, sources, targets, .. } = *self;
        WordRule { series, stored, held, sources, targets }
    }

    /// Returns whether a sample of a series without a stored one is a standby's, and of a round that the
    /// promoted source may have delivered before the ledger began.
    fn is_below_floor(&self, link: Link) -> bool {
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

    fn is_below_floor_and_sent(&self, link: Link) -> bool {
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
    fn hole_until(&self, source: Slot) -> Option<i64> {
        self.sources[source].first.filter(|first| *first > self.floor.whole_until)
    }

    /// Returns whether a value that the series has gone past is the first of a round in a gap.
    pub fn is_late(&self, link: Link) -> bool {
        let is_time_taken = self.stored.newest.is_some_and(|it| it.time() == self.held[link].time);
        !is_time_taken && self.is_in_lacking_round(link)
    }

    /// Like [`Rule::is_late`], and also true for a value that can't be sent because the last marker has its time.
    pub fn is_in_lacking_round(&self, link: Link) -> bool {
        let (sample, Some(pace)) = (self.held[link], self.pace(link)) else { return false };
        let is_after = |time: i64| sample.time > time + pace.half();
        // The gap before a marker at the end of a series has no end yet.
        let is_in_open_gap = self.stored.value_time.is_some_and(is_after)
            && self.stored.newest.is_some_and(|it| sample.time <= it.time());
        let is_in_gap =
            is_in_open_gap || self.gaps.around(sample.series, sample.time, pace).is_some();
        is_in_gap
            && sample.kind != Kind::StaleMarker
            && !sample.is_passed_over
            && !self.is_passed_by_owner(link)
            && !self.word().is_always_final(link)
            && self.stored.filled.is_none_or(is_after)
    }

    /// Returns whether a sample is of a round before all that the ledger knows of its series.
    pub fn is_before_first(&self, link: Link) -> bool {
        let half = self.pace(link).map_or(0, Pace::half);
        let is_before = |since: i64| self.held[link].time + half < since;
        self.series.known_since().map_or(self.series.stored().newest.is_some(), is_before)
    }

    /// Returns whether another source has a value in the round that this stale marker would end.
    fn goes_on(&self, link: Link) -> bool {
        let marker = self.held.stamp(link);
        let round = marker.time()
            ..=self.pace(link).map_or(Stamp::TIME_MAX, |pace| marker.time() + pace.gap);
        let held = self.held.chain(link).map(|it| self.held.stamp(it));
        let dropped = self.unsettled.within(self.held[link].series, round.clone());
        let dropped = dropped.map(|it| Stamp::new(it.time, it.source, Kind::Value));
        let held = held.take_while(|it| it.time() <= *round.end());
        let mut known = self.series.newest().chain(held).chain(dropped);
        let is_value = |it: Stamp| it.source() != marker.source() && !it.is_marker();
        known.any(|it| round.contains(&it.time()) && is_value(it))
            && self.word().for_marker(link, self.pace(link)) == Word::None
    }

    /// The interval may have changed while the sample has waited. The shorter one loses no round.
    pub fn pace(&self, link: Link) -> Option<Pace> {
        self.packed_pace(link).unpack()
    }

    fn packed_pace(&self, link: Link) -> PackedPace {
        self.series.steps.pace().min(self.held[link].pace)
    }

    /// Chooses among the samples from `first` on, none of which is in flight or refused.
    pub fn next(&self, first: Link, now: Millis) -> Next {
        let mut needed = self.held.chain(first).skip_while(|link| self.is_covered(*link));
        let Some(oldest) = needed.next() else { return Next::Nothing };
        if self.stored.is_past(self.held.stamp(oldest)) {
            return Next::Goes(oldest, self.packed_pace(oldest));
        }
        if let Some(next) = self.next_beside_owner(oldest, now) {
            return next;
        }
        let pace = self.pace(oldest);
        let (link, awaited) = match self.held[oldest].kind {
            _ if self.owner == Some(self.held[oldest.request].source) => (oldest, None),
            Kind::StaleMarker if self.is_last_word(oldest) => (oldest, None),
            Kind::StaleMarker => (oldest, self.awaited_by_marker(oldest, pace, now)),
            Kind::Value | Kind::Down => {
                let end = self.round_end(self.held[oldest].time, pace);
                let end = self.before_scrape_after_down(oldest, end, pace).unwrap_or(end);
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
                (best, self.awaited_by_value(best, end, pace, now))
            }
        };
        // Without a step it is unknown whether another source's sample is of the stored one's round.
        let own = self.held[link.request].source;
        let may_tell = |source: Slot| self.sources[source].is_live;
        let is_other = |it: Stamp| it.source() != own && (may_tell(own) || may_tell(it.source()));
        let awaits_step = pace.is_none() && self.stored.newest.is_some_and(is_other);
        let due = self.due(link, pace);
        let is_promoted =
            |it: Stamp| it.time() >= self.held[link].time && self.sources.is_promoted(it.source());
        let may_wait = !self.is_closing || !self.series.newest().any(is_promoted);
        if let Some((awaited, due)) = awaited.filter(|_| may_wait) {
            return Next::Waits { link, awaited: Some(awaited), due };
        } else if may_wait && awaits_step && now < due {
            return Next::Waits { link, awaited: None, due };
        }
        let word = match self.held[link].kind {
            Kind::StaleMarker => self.word().for_marker(link, pace),
            Kind::Value | Kind::Down => {
                pace.map_or(Word::None, |it| self.word().against_value(link, it, now))
            }
        };
        // The word takes two more rounds than a sample.
        let due = due.after(Millis(pace.map_or(0, |pace| 2 * pace.step.unsigned_abs())));
        if let Word::Open(source, horizon) = word
            && let Some(end) = self.wait_for(link, (source, horizon), due, now).filter(|_| may_wait)
        {
            // The wait for a backlog can last for hours, and ends soon after that source goes on.
            let due = if now < due { now.after(WORD_ASKED_EVERY) } else { end };
            return Next::Waits { link, awaited: Some((source, horizon)), due };
        }
        match word {
            Word::Final if self.held[link].kind != Kind::StaleMarker => Next::Withheld(link),
            Word::None | Word::Open(..) | Word::Final => Next::Goes(link, self.packed_pace(oldest)),
        }
    }

    /// Returns the time at which a sample has waited for a whole window.
    fn due(&self, link: Link, pace: Option<Pace>) -> Millis {
        let step = Millis(pace.map_or(0, |pace| pace.step.unsigned_abs()));
        self.held[link.request].arrived.max(self.leads_since).after(step.max(self.hold_window))
    }

    fn is_last_word(&self, marker: Link) -> bool {
        self.word().is_always_final(marker) && self.word().for_marker(marker, None) == Word::Final
    }

    /// Returns the end of the round of the oldest value that is needed.
    fn round_end(&self, oldest: i64, pace: Option<Pace>) -> i64 {
        let Some(pace) = pace else { return Stamp::TIME_MAX };
        match self.stored.value_time.map(|time| time + pace.gap) {
            Some(end) if oldest <= end => end,
            Some(_) | None => oldest + pace.half(),
        }
    }

    /// Returns an earlier end for the round of an uneven `up` with a failed scrape. That round is so wide that the
    /// same source's next scrape would hide the failure.
    fn before_scrape_after_down(&self, oldest: Link, end: i64, pace: Option<Pace>) -> Option<i64> {
        let pace = pace.filter(|it| it.is_uneven())?;
        let samples = self.held.chain(oldest).map(|link| &self.held[link]);
        let down = samples.take_while(|it| it.time <= end).find(|it| it.kind == Kind::Down)?;
        Some(end.min(down.time + pace.soonest() - 1))
    }

    fn awaited_by_value(
        &self,
        link: Link,
        round_end: i64,
        pace: Option<Pace>,
        now: Millis,
    ) -> Option<Wait> {
        let (sample, is_down) = (self.held.stamp(link), self.held[link].kind == Kind::Down);
        let (own, step) = (sample.source(), pace.map_or(0, |pace| pace.step));
        // A source that has taken a series over does not wait each round for one that has stopped sending it.
        let has_taken_over = self.stored.newest.is_some_and(|newest| newest.source() == own);
        let is_recent =
            |time: i64| pace.is_none_or(|it| horizon(time + it.gap, step) > sample.time());
        let sends = |other| {
            self.series.newest_of(other).is_some_and(|it| !it.is_marker() && is_recent(it.time()))
        };
        let is_better = |other| is_down || self.sources[other].rank < self.sources[own].rank;
        // Each distance of an uneven series could be a gap, and the promoted source must not wait for each.
        let minds_gaps = !(pace.is_some_and(Pace::is_uneven) && self.sources.is_promoted(own));
        let leaves_gap = |pace: &Pace| {
            self.stored.newest.is_some()
                && self.stored.value_time.is_none_or(|time| sample.time() > time + pace.gap)
        };
        let gap_end =
            pace.filter(leaves_gap).filter(|_| minds_gaps).map(|pace| sample.time() - pace.half());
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
            && pace.is_some_and(|it| !it.is_uneven());
        let by_backlog = |other: Slot| {
            let is_behind = self.series.newest_of(other).is_none_or(|it| it.time() < sample.time())
                && self.sources[other].backlog.awaited_until(sample.time(), now).is_some();
            wait(other, sample.time() - 1).filter(|_| is_behind)
        };
        self.others(own)
            .find_map(|it| by_rounds(it).or_else(|| (!has_rounds).then(|| by_backlog(it))?))
    }

    fn awaited_by_marker(&self, link: Link, pace: Option<Pace>, now: Millis) -> Option<Wait> {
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

    /// The live sources that share this one's seat, or have sent the series. Some come twice.
    fn others(&self, own: Slot) -> impl Iterator<Item = Slot> {
        let senders = self.series.newest().map(Stamp::source);
        let senders = senders.filter(move |other| *other != own && self.sources[*other].is_live);
        self.sources[own].replicas.iter().copied().chain(senders)
    }

    fn unless_passed(
        &self,
        link: Link,
        (source, horizon): (Slot, i64),
        due: Millis,
        now: Millis,
    ) -> Option<Wait> {
        if self.sources[source].has_passed(horizon) {
            return None;
        }
        Some(((source, horizon), self.wait_for(link, (source, horizon), due, now)?))
    }

    /// Returns the end of the wait for a source that has not passed the horizon. `None`: it is over, or in vain.
    fn wait_for(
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
        Some(due)
            .filter(|due| now < *due)
            .or_else(|| backlog.awaited_until(horizon.min(window_end), now))
    }
}

/// Returns how far a source may be ahead of a series' oldest held sample, in milliseconds.
pub fn lead_max(series: &Series, hold_window: Millis) -> i64 {
    // The rule looks up to three rounds ahead, however short the window is.
    let rounds = series.steps.pace().unpack().map_or(0, |it| horizon(3 * it.step, it.step));
    rounds.max(hold_window.0.try_into().unwrap_or(i64::MAX))
}
