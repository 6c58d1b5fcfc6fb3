//! The rule: which of the samples that a series holds goes next.
//!
//! # Rounds
//!
//! After a stored sample, the next *round* reaches from half a step to one and a half steps. It is one step
//! wide, so each healthy source has one sample in it. The best source's sample in the round goes, and
//! covers the others. If no source has one there is a gap, and the next round begins at the oldest sample.
//!
//! The round is measured from the stored sample, and not from each waiting one. Replicas that scrape half a
//! step apart would otherwise both be stored whenever jitter makes their distances longer than half a step.
//!
//! A healthy pair needs no more than that, and `next_if_steady` answers it first: in the round after a value of the
//! promoted source, that source's value goes and a standby's waits.
//!
//! # Scrapes
//!
//! Rounds alone would store a standby's sample wherever the promoted source has none, also where a series is absent
//! on purpose. So a standby's sample that the rounds have chosen asks the [scrapes](super::scrapes) of the better sources:
//!
//! | a better source | the sample | in |
//! |---|---|---|
//! | has failed or left out a scrape beside it, was away, or was denied | goes with the rest of its scrape | `next_by_scrapes` |
//! | has good scrapes on both sides, and has never sent the series or has ended it | is *passed* | `next_beside_scrape` |
//! | has good scrapes on both sides, and has lost the series on the way | is *owed*, and goes | `owes` |
//! | lacks a series that a filled scrape has begun | is passed, and the series gets a stale marker | `orphan_end` |
//!
//! A stale marker of a good scrape ends its series on purpose. Any other gives way to a source that goes on (`goes_on`).
//!
//! The scrapes are those that a source has sent, and not the stored `up`. A stored one is known only after the endpoints'
//! answer, so each stale marker would wait for a round trip, and a catch-up would take twice as many.
//!
//! # Beside the rule
//!
//! A [counter](super::counters) that each source counts for itself is not filled. It stays with its *owner*, the source
//! of its newest stored sample, until that has been away for a whole window.
//!
//! `rule/waits.rs` says for whom a chosen sample waits, and how long. `rule/late.rs` is about samples that the series
//! has gone past, or that lie below the [`Floor`] of a ledger that begins.

mod late;
mod waits;

use crate::base::time::Millis;
use crate::ledger::gaps::Gaps;
use crate::ledger::held::{HeldRequests, HeldSample, SHORT_CHAIN_MAX, State};
use crate::ledger::link::Link;
use crate::ledger::scrapes::{Presence, Question};
use crate::ledger::series::{Series, Stamp, Stored};
use crate::ledger::sources::{Slot, Source, Sources, horizon};
use crate::ledger::steps::{Pace, PackedPace};
use crate::ledger::targets::{Scope, Targets};
use crate::queue::settings::OutOfOrder;
use crate::wire::remote_write::samples::Kind;

/// A better source's next sample is looked for among so many held ones: a window's, mostly.
const SEARCHED_MAX: usize = 256;

/// The round of a sample, seen from the newest stored value of its series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Round {
    Stored,
    Next,
    AfterGap,
}

impl Round {
    #[inline(always)]
    pub fn of(time: i64, stored: i64, pace: Pace) -> Round {
        match time - stored {
            ahead if ahead <= pace.half() => Round::Stored,
            ahead if ahead <= pace.gap => Round::Next,
            _ => Round::AfterGap,
        }
    }
}

/// A request of the promoted source or of its replica, while this node leads and nothing is refused.
#[derive(Clone, Copy, Debug)]
pub struct Calm {
    pub source: Slot,
    pub promoted: Slot,
    /// Later samples may be of a wrong clock.
    pub time_max: i64,
    /// Series with times of their own wait for any backlog.
    pub has_backlog: bool,
}

impl Calm {
    /// Returns the time of the newest stored sample and the pace, if the series is *steady*: that sample is a value
    /// of the promoted source, and the interval is certain.
    #[inline(always)]
    pub fn steady(self, series: &Series) -> Option<(i64, PackedPace, Pace)> {
        let stored = series.stored_value_of(self.promoted).filter(|time| *time <= self.time_max)?;
        let packed = Some(series.steps.pace()).filter(|_| series.steps.is_confirmed())?;
        Some((stored, packed, packed.unpack()?))
    }
}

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
    /// A better source has scraped the sample's round without its series, or another source owns the series.
    Passed {
        link: Link,
        /// The storage has the series open, and needs a stale marker of this time.
        ends: Option<i64>,
    },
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
    /// `None`: any source's samples may be stored.
    pub owner: Option<Slot>,
    pub held: &'r HeldRequests,
    pub sources: &'r Sources,
    pub gaps: &'r Gaps,
    pub targets: &'r Targets,
    pub floor: Floor,
    pub duty: Duty,
    /// See [`Ledger::set_closing`](super::group_ledger::Ledger::set_closing).
    pub is_closing: bool,
    pub hold_window: Millis,
    pub leads_since: Millis,
    /// Another process may have acknowledged samples up to this time, which this one has never seen.
    pub inherited_until: i64,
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
        } else if self.stored.is_past(sample) {
            return !self.is_sent_out_of_order(link, newest);
        }
        let is_owners = self.owner == Some(sample.source());
        // The storage may have taken a value without saying so, before it denied that.
        let has_ended = newest.is_marker() && !self.was_denied_after(sample.source(), newest);
        if sample.is_marker() && (has_ended || !is_owners && self.goes_on(link)) {
            return true;
        }
        self.is_of_stored_round(link) && !(sample.is_marker() && self.may_end_on_purpose(link))
    }

    fn was_denied_after(&self, source: Slot, stored: Stamp) -> bool {
        self.sources[source].denied_until > Some(stored.time())
    }

    /// Returns whether another source's stored value has the round of a sample.
    fn is_of_stored_round(&self, link: Link) -> bool {
        let sample = self.held.stamp(link);
        let is_own = |it: Stamp| {
            it.source() == sample.source() && !(it.is_marker() && self.series.is_mixed())
        };
        !self.stored.newest.is_some_and(is_own)
            && self.round_of(sample.time(), self.pace(link)) == Some(Round::Stored)
    }

    /// The rule's first lines. They decide about a steady series whose last sample is `link`, of a calm request, with
    /// at most one of a standby before it. `None`: [`Rule::next`] decides.
    #[inline(always)]
    pub fn next_if_steady(&self, link: Link, calm: Calm, now: Millis) -> Option<Next> {
        let (stored, packed, pace) = calm.steady(self.series)?;
        let is_of_round = |it: &HeldSample| {
            (it.state, it.kind) == (State::Waiting, Kind::Value)
                && (it.pace == packed || it.pace == PackedPace::default())
                && Round::of(it.time, stored, pace) == Round::Next
        };
        let (first, sample) = (self.series.held, &self.held[link]);
        let is_steady = self.owner.is_none()
            && (self.series.steps.is_scraped() || !calm.has_backlog)
            && sample.next == Link::NONE
            && is_of_round(sample);
        if !is_steady {
            return None;
        } else if calm.source == calm.promoted {
            let is_standby = || {
                self.held[first.request].source != calm.promoted
                    && self.held[first].next == link
                    && is_of_round(&self.held[first])
            };
            return (link == first || is_standby()).then_some(Next::Goes(link, packed));
        }
        let front = self.front(link, calm.promoted, horizon(stored + pace.gap, pace.step));
        let due = self.due(link, Some(pace));
        let waits = link == first
            && self.series.newest_of(calm.promoted).is_some_and(|it| it.time() == stored)
            && !self.sources[calm.promoted].has_passed(front)
            && now < due;
        waits.then_some(Next::Waits { link, awaited: Some((calm.promoted, front)), due })
    }

    /// Chooses among the samples from `first` on, none of which is in flight or refused.
    pub fn next(&self, first: Link, now: Millis) -> Next {
        let mut needed = self.held.chain(first).skip_while(|link| self.is_covered(*link));
        let Some(oldest) = needed.next() else { return Next::Nothing };
        if self.stored.is_past(self.held.stamp(oldest)) {
            return self.next_if_late(oldest, now);
        } else if let Some(next) = self.next_beside_owner(oldest, now) {
            return next;
        }
        let (link, by_rounds) = self.choose(oldest, needed, now);
        let HeldSample { time, kind, .. } = self.held[link];
        let has_promoted = self
            .series
            .newest()
            .any(|it| it.time() >= time && self.sources.is_promoted(it.source()));
        let holds =
            |it: &Next| !(self.is_closing && has_promoted) || matches!(it, Next::Passed { .. });
        let next = match by_rounds.filter(holds) {
            // The promoted source must not wait behind a sample that its scrapes have passed, so then these are asked first.
            Some(waits) if !has_promoted && kind != Kind::StaleMarker => Some(waits),
            waits => self.next_by_scrapes(link, now).filter(holds).or(waits),
        };
        next.unwrap_or(Next::Goes(link, self.packed_pace(oldest)))
    }

    /// Returns the best sample in the round of the oldest that is needed, and its wait for other sources.
    fn choose(
        &self,
        oldest: Link,
        later: impl Iterator<Item = Link>,
        now: Millis,
    ) -> (Link, Option<Next>) {
        let pace = self.pace(oldest);
        let leaves_gap =
            || !self.is_opinion(oldest) && pace.is_some_and(|it| self.leaves_gap(oldest, it));
        let (link, awaited) = match self.held[oldest].kind {
            _ if self.owner == Some(self.held[oldest.request].source) => (oldest, None),
            Kind::StaleMarker if self.ends_on_purpose(oldest) && !leaves_gap() => (oldest, None),
            Kind::StaleMarker => (oldest, self.awaited_by_marker(oldest, pace, now)),
            Kind::Value | Kind::Down => {
                let end = self.round_end(self.held[oldest].time, pace);
                let round =
                    later.take_while(|it| self.held[*it].time <= end && !self.ends_on_purpose(*it));
                let values = round.filter(|it| {
                    self.held[*it].kind != Kind::StaleMarker && !self.is_of_stored_round(*it)
                });
                let rank = |it: &Link| {
                    let HeldSample { time, kind, .. } = self.held[*it];
                    (kind == Kind::Down, self.sources.rank_at(self.held[it.request].source, time))
                };
                let best = values.fold(oldest, |best, it| std::cmp::min_by_key(best, it, rank));
                (best, self.awaited_by_value(best, end, pace, now))
            }
        };
        let waits = awaited.map(|(awaited, due)| Next::Waits { link, awaited: Some(awaited), due });
        (link, waits.or_else(|| self.waits_for_step(link, pace, now)))
    }

    /// Asks the scrapes about a chosen sample. `None`: no better source has its round, or one owes the series.
    fn next_by_scrapes(&self, link: Link, now: Millis) -> Option<Next> {
        let (sample, passed) = (self.held.stamp(link), Next::Passed { link, ends: None });
        if self.owner.is_some() || self.held[link.request].is_own {
            return None;
        }
        if sample.is_marker()
            && self.stored.newest.is_none()
            && self.better_sources(link).next().is_some()
        {
            return Some(passed);
        }
        for better in self.better_sources(link) {
            let next = self.next_sample_of(better, link);
            // A gap in a series that the better source sends before and after is owed, whatever its scrapes say.
            if next.is_some_and(|it| !it.is_marker())
                && !self.has_own_times(link)
                && self.owes(better, link, None)
            {
                match self.waits_for_rival(link, better, now) {
                    Some(waits) => return Some(waits),
                    None => break,
                }
            }
            match self.presence(link, better, next) {
                Presence::Missed => {}
                Presence::Scraped { resumed } => {
                    match self.next_beside_scrape(link, (better, next), resumed, now) {
                        Some(next) => return Some(next),
                        None => break,
                    }
                }
                Presence::Unknown(..) if self.has_ended_in_round(link, better) => {
                    return Some(passed);
                }
                Presence::Unknown(source, until) => {
                    match self.waits_for_scrapes(link, (source, until), now) {
                        Some(waits) => return Some(waits),
                        // The target has left the better source, and the sample's own has not gone on with it.
                        None if source != better && !self.has_gone_past(link, next) => {
                            return self.next_beside_scrape(link, (better, next), None, now);
                        }
                        None => {}
                    }
                }
            }
        }
        // A stale marker waits for its own `up`, unless it would go in either case.
        let marker = Some(sample).filter(|it| it.is_marker())?;
        let Presence::Unknown(own, until) = self.scrape_of(link, marker) else { return None };
        let is_overruled = self.has_value_after(link, |_| true);
        (is_overruled || self.better_sources(link).next().is_none() && !self.do_all_agree(link))
            .then_some(())?;
        self.waits_for_scrapes(link, (own, until), now).or(is_overruled.then_some(passed))
    }

    /// Returns whether a better source's stored stale marker is of a sample's round, and ends the series on purpose.
    /// A rule runs between the scrapes of the target that it names, so those may not tell yet.
    fn has_ended_in_round(&self, link: Link, better: Slot) -> bool {
        self.stored.newest.zip(self.pace(link)).is_some_and(|(stored, pace)| {
            stored.source() == better
                && Round::of(self.held[link].time, stored.time(), pace) == Round::Stored
                && self.is_on_purpose(link, stored)
        })
    }

    /// Returns whether a sample's source has sent a value of the series after a better source's `next` sample.
    fn has_gone_past(&self, link: Link, next: Option<Stamp>) -> bool {
        let newest = self.series.newest_of(self.held[link.request].source);
        newest.zip(next).is_some_and(|(it, next)| !it.is_marker() && it.time() > next.time())
    }

    /// Decides about a sample whose round a better source has scraped well. `next` is that one's next sample.
    fn next_beside_scrape(
        &self,
        link: Link,
        (better, next): (Slot, Option<Stamp>),
        resumed: Option<i64>,
        now: Millis,
    ) -> Option<Next> {
        let (sample, passed) = (self.held.stamp(link), |ends| Next::Passed { link, ends });
        let open = self.open_for(link, better);
        match next.filter(|it| it.time() <= self.answer_end(link)) {
            Some(next) if next.is_marker() => return Some(passed(None)),
            // The ranks have changed since, and the rounds have chosen this sample before the other.
            Some(_) if self.sources[better].rank > self.sources[sample.source()].rank => {
                return None;
            }
            Some(_) | None => {}
        }
        if !self.owes(better, link, resumed) {
            // A series that a fill has begun is ended, unless the better source takes it up with its next scrape.
            let step = self.pace(link).map_or(0, |it| it.step);
            // A fill in the round of the first good scrape has run over by one round already.
            let first = resumed.filter(|_| self.targets.has_up(self.held[link].scope));
            let has_run_over = open
                .zip(first)
                .is_some_and(|(it, first)| (1..=step / 2).contains(&(first - it.time())));
            let is_taken_up =
                !has_run_over && next.is_some_and(|it| it.time() <= sample.time() + step);
            let ends = open.and_then(|stored| self.orphan_end(link, stored, resumed));
            let goes = open.is_some() && (is_taken_up || sample.is_marker() && ends.is_none());
            // When the wait ends, a good `up` still decides. Other series of the source are no such evidence.
            let is_known = next.is_some()
                || self.is_opinion(link)
                || self.targets.has_up(self.held[link].scope)
                || self.has_passed_round(link, better);
            return self
                .waits_for_restart(link, better, next, now)
                .or(is_known.then_some(passed(ends)))
                .filter(|_| !goes);
        }
        let is_taken_over = open.is_some_and(|it| it.source() == sample.source());
        let waits = next.is_none().then(|| self.waits_for_owed(link, better, is_taken_over, now));
        let is_missed = || {
            !self.has_own_times(link)
                || sample.is_marker()
                || is_taken_over
                || self.has_lapped(link, next)
        };
        waits.flatten().or_else(|| (!is_missed()).then(|| passed(None)))
    }

    /// Returns the stored value that a sample continues. An alert that another source than `better` has left open
    /// rounds ago can only be ended.
    fn open_for(&self, link: Link, better: Slot) -> Option<Stamp> {
        let HeldSample { time, scope, kind, .. } = self.held[link];
        let is_left = |it: &Stamp| {
            (scope, kind) == (Scope::ALERT, Kind::Value)
                && it.source() != better
                && self.round_of(time, self.pace(link)) == Some(Round::AfterGap)
        };
        self.stored.newest.filter(|it| !it.is_marker() && !is_left(it))
    }

    /// Returns whether a source has sent the series of a sample before it, and has not ended it.
    fn owes(&self, source: Slot, link: Link, resumed: Option<i64>) -> bool {
        let Some(newest) = self.series.newest_of(source) else { return false };
        let is_open = self.open_for(link, source).is_some();
        let mut later = self
            .held
            .chain(link)
            .take(SEARCHED_MAX)
            .filter(|it| self.held[it.request].source == source);
        match newest.time() >= self.held[link].time {
            true if self.is_opinion(link) => is_open,
            true if self.is_of_inherited_round(link) => true,
            true => later.next().is_none_or(|it| self.held[it].follows_value),
            false if self.is_opinion(link) => is_open && self.held[link].kind == Kind::StaleMarker,
            // A restart or a reload may have renamed the series.
            false => {
                !newest.is_marker()
                    && Some(newest.time()) >= resumed.filter(|_| self.series.steps.is_scraped())
            }
        }
    }

    /// Returns whether a better source's sample before this one may have gone to another process.
    fn is_of_inherited_round(&self, link: Link) -> bool {
        let has_past = self.floor.whole_until != Floor::NONE.whole_until;
        let round = self.pace(link).filter(|_| has_past).map_or(0, |it| it.gap);
        self.held[link].time - round <= self.inherited_until
    }

    /// Returns whether a source has sent a second value before `next`, the better source's. Each sees other samples
    /// of a series with times of its own, but between two scrapes of one lies a scrape of the other.
    fn has_lapped(&self, link: Link, next: Option<Stamp>) -> bool {
        let (own, end) = (self.held[link.request].source, next.map_or(i64::MAX, Stamp::time));
        let gap = self.targets.pace(self.held[link].scope).unpack().map_or(0, |it| it.gap);
        self.stored.value_time.is_none_or(|it| end > it + gap)
            && self
                .near(link)
                .skip(1)
                .any(|it| it.source() == own && !it.is_marker() && it.time() < end)
    }

    /// Returns the time of a stale marker for a series that a fill has left open, unless a better source sends it.
    fn orphan_end(&self, link: Link, stored: Stamp, resumed: Option<i64>) -> Option<i64> {
        let is_sent = self.better_sources(link).any(|it| self.owes(it, link, resumed));
        let scrape = resumed.filter(|it| *it > stored.time()).unwrap_or(self.held[link].time);
        // The scrape's own sample may come after all, and needs its time.
        (!is_sent && !self.is_opinion(link) && self.pace(link).is_some())
            .then_some((scrape - 1).max(stored.time() + 1))
    }

    /// Returns the live sources whose scrapes go before a sample's own, the best first.
    fn better_sources(&self, link: Link) -> impl Iterator<Item = Slot> {
        let (own, time) = (self.held[link.request].source, self.held[link].time);
        let speaker = Some(self.sources.speaker(own, time)).filter(|it| *it != own);
        let is_better = move |it: &Slot| {
            speaker.is_some_and(|speaker| speaker != *it)
                && self.sources[*it].rank < self.sources[own].rank
        };
        speaker.into_iter().chain(self.sources[own].replicas.iter().copied().filter(is_better))
    }

    /// Says whether a better source has scraped the round of a sample, and has had its say at the endpoints.
    fn presence(&self, link: Link, better: Slot, next: Option<Stamp>) -> Presence {
        let (HeldSample { time, scope, .. }, source) = (self.held[link], &self.sources[better]);
        let half = self.pace(link).map_or(0, Pace::half);
        let is_hindered = Some(time - half) <= source.retries.lost_until.max(source.denied_until);
        let said = next.or(self.series.newest_of(better));
        let has_failed = said.is_some_and(|it| {
            self.targets.is_of_failure(it, self.series.steps)
                && !self.targets.has_left_at(scope, it)
        });
        match next.filter(|it| it.is_marker() && it.time() <= self.answer_end(link)) {
            _ if source.is_denied => Presence::Missed,
            _ if self.is_opinion(link) => Presence::Scraped { resumed: None },
            _ if is_hindered || has_failed => Presence::Missed,
            _ if !self.speaks_for(link, better) => Presence::Missed,
            Some(marker) if !self.targets.has_left_at(scope, marker) => {
                self.targets.presence_at(scope, marker, self.series.steps)
            }
            Some(_) | None => self.targets.presence(scope, self.question(link, better, next)),
        }
    }

    /// Returns whether it says anything about a sample that a better source was there.
    fn speaks_for(&self, link: Link, better: Slot) -> bool {
        let (sample, scope) = (self.held.stamp(link), self.held[link].scope);
        let is_sent = |it: Option<Stamp>| it.is_some_and(|it| !it.is_marker());
        // A sender that scrapes nothing has one offset for all its samples, so the rounds tell what it owes.
        let is_owed = scope == Scope::NO_TARGET
            && self.sources[better].scrapes_since.is_none()
            && is_sent(self.stored.newest)
            && is_sent(self.series.newest_of(better));
        // A ruler's or a backfill's series may name a target that only the others scrape.
        let is_replica = self.sources[sample.source()].shares_with.contains(&better)
            || self.targets.is_scraped_by(scope, sample.source());
        is_replica && !is_owed && !self.targets.is_of_stand_in(scope, sample)
    }

    fn question(&self, link: Link, better: Slot, next: Option<Stamp>) -> Question {
        let (sample, stored) = (self.held.stamp(link), self.stored.newest);
        // A sample with a time of its own comes with a later scrape.
        let is_early = !self.series.steps.is_scraped() && stored.is_some_and(|it| !it.is_marker());
        // The last scrape before a hole covers its half round, as its `up` does. In a series that it has, the rounds
        // see to that. Another standby's scrape may not be stored at all.
        let may_be_covered = !is_early
            && !next.is_some_and(Stamp::is_marker)
            && better == self.sources.speaker(sample.source(), sample.time());
        Question { sample, better, next, stored, may_be_covered, pace: self.pace(link) }
    }

    /// Returns whether a stale marker gives way to another source's value. Only a better source overrules a good scrape.
    fn goes_on(&self, link: Link) -> bool {
        match self.scrape_of(link, self.held.stamp(link)) {
            _ if self.held[link.request].is_own => false,
            Presence::Missed => self.has_value_after(link, |_| true),
            Presence::Scraped { .. } | Presence::Unknown(..) => self
                .better_sources(link)
                .any(|better| self.has_value_after(link, |it| it == better)),
        }
    }

    /// Returns whether one of some other sources has a value in the round that a stale marker would end.
    fn has_value_after(&self, link: Link, is_meant: impl Fn(Slot) -> bool) -> bool {
        let (marker, pace) = (self.held.stamp(link), self.pace(link));
        // A value that begins the series there says less against the marker than one that continues it.
        let end = |follows_value| {
            pace.map_or(Stamp::TIME_MAX, |it| {
                marker.time() + if follows_value { it.gap } else { it.half() }
            })
        };
        let is_value =
            |it: Stamp| it.source() != marker.source() && !it.is_marker() && is_meant(it.source());
        // A value that the stored one has covered is held no more.
        self.series
            .newest()
            .any(|it| is_value(it) && (marker.time()..=end(false)).contains(&it.time()))
            || self.held.chain(link).take_while(|it| self.held[*it].time <= end(true)).any(|it| {
                is_value(self.held.stamp(it))
                    && self.held[it].time <= end(self.held[it].follows_value)
            })
    }

    /// Returns whether each other source of the series has a stale marker in this one's round.
    fn do_all_agree(&self, marker: Link) -> bool {
        let (own, time) = (self.held[marker.request].source, self.held[marker].time);
        let since = time - self.pace(marker).map_or(0, Pace::soonest);
        let agrees = |other| {
            self.series.newest_of(other).is_some_and(|it| it.is_marker() && it.time() > since)
        };
        self.others(own).all(agrees)
    }

    /// Says whether a stale marker in the series of `link` is of a good scrape.
    fn scrape_of(&self, link: Link, marker: Stamp) -> Presence {
        let source = &self.sources[marker.source()];
        let step = self.pace(link).map_or(0, |it| it.step);
        let is_over = |until| source.has_passed(horizon(until, step) - source.old_timestamps_ms());
        let may_get_up = || {
            let first = self.targets.first_without_up(self.held[link].scope, marker.source());
            first.is_some_and(|it| source.backlog.has_piled_up(it) && !is_over(it))
        };
        match self.targets.presence_at(self.held[link].scope, marker, self.series.steps) {
            _ if !source.is_live => Presence::Missed,
            _ if self.is_opinion(link) => Presence::Scraped { resumed: None },
            Presence::Unknown(_, until) if is_over(until) => Presence::Missed,
            // In a backlog a new target's `up` may be far behind, and a rule may have the time of a failed scrape.
            Presence::Scraped { .. } if may_get_up() => {
                Presence::Unknown(marker.source(), marker.time())
            }
            presence => presence,
        }
    }

    /// Returns whether a sample in the series of `link` is the promoted source's stale marker of a good scrape.
    fn is_on_purpose(&self, link: Link, sample: Stamp) -> bool {
        sample.is_marker()
            && self.sources.speaker(sample.source(), sample.time()) == sample.source()
            && matches!(self.scrape_of(link, sample), Presence::Scraped { .. })
    }

    /// Returns whether a held sample is a stale marker that goes whatever other sources have.
    fn ends_on_purpose(&self, link: Link) -> bool {
        self.held[link.request].is_own || self.is_on_purpose(link, self.held.stamp(link))
    }

    /// Like [`Rule::ends_on_purpose`], and also true while the marker's `up` has not come.
    fn may_end_on_purpose(&self, link: Link) -> bool {
        self.held[link.request].is_own
            || self.better_sources(link).next().is_none()
                && self.scrape_of(link, self.held.stamp(link)) != Presence::Missed
    }

    /// Returns whether a round before a sample is missing, and not on purpose.
    fn leaves_gap(&self, link: Link, pace: Pace) -> bool {
        let (HeldSample { time, scope, follows_value, .. }, own) =
            (self.held[link], self.held[link.request].source);
        let Some(stored) = self.stored.newest else { return false };
        let is_whole = || {
            self.targets.is_whole(scope, own, [stored.time(), time], pace)
                && !self.was_denied_after(own, stored)
        };
        let is_meant = || match (stored.is_marker(), stored.source() == own) {
            (false, true) => self.has_own_times(link) && is_whole(),
            // An alert that another source has left open begins anew.
            (false, false) => scope == Scope::ALERT && !follows_value && is_whole(),
            (true, _) if follows_value => false,
            (true, true) => {
                self.is_on_purpose(link, stored) && (self.is_opinion(link) || is_whole())
            }
            (true, false) => self.sources.is_promoted(own) && is_whole(),
        };
        self.round_of(time, Some(pace)).is_none_or(|it| it == Round::AfterGap) && !is_meant()
    }

    fn round_of(&self, time: i64, pace: Option<Pace>) -> Option<Round> {
        Some(Round::of(time, self.stored.value_time?, pace?))
    }

    /// Returns the end of the round of the oldest value that is needed.
    fn round_end(&self, oldest: i64, pace: Option<Pace>) -> i64 {
        let Some(pace) = pace else { return Stamp::TIME_MAX };
        let stored =
            self.stored.value_time.filter(|it| Round::of(oldest, *it, pace) != Round::AfterGap);
        stored.map_or(oldest + pace.half(), |time| time + pace.gap)
    }

    /// Returns the time up to which a better source's sample takes the place of this one.
    fn answer_end(&self, link: Link) -> i64 {
        let (HeldSample { time, kind, .. }, pace) = (self.held[link], self.pace(link));
        match kind {
            Kind::StaleMarker => pace.map_or(Stamp::TIME_MAX, |it| time + it.gap),
            Kind::Value | Kind::Down => self.round_end(time, pace),
        }
    }

    /// Returns a source's first sample from `link` on. In a backlog that is far away, and its newest stands for it.
    fn next_sample_of(&self, source: Slot, link: Link) -> Option<Stamp> {
        let newest =
            self.series.newest_of(source).filter(|it| it.time() >= self.held[link].time)?;
        // A stale marker that has ended takes no sample's place.
        let may_be_held = || !newest.is_marker() || self.near(link).count() == SHORT_CHAIN_MAX;
        self.near(link).find(|it| it.source() == source).or_else(|| may_be_held().then_some(newest))
    }

    fn near(&self, link: Link) -> impl Iterator<Item = Stamp> {
        self.held.chain(link).take(SHORT_CHAIN_MAX).map(|it| self.held.stamp(it))
    }

    /// Returns whether a sample is of an alert, or of a group in which all series are treated like alerts.
    fn is_opinion(&self, link: Link) -> bool {
        self.held[link].scope == Scope::ALERT
            || self.sources[self.held[link.request].source].is_word_final
    }

    fn has_own_times(&self, link: Link) -> bool {
        !self.series.steps.is_scraped() && self.targets.has_up(self.held[link].scope)
    }

    /// The interval may have changed while the sample has waited. The shorter one loses no round.
    pub fn pace(&self, link: Link) -> Option<Pace> {
        self.packed_pace(link).unpack()
    }

    fn packed_pace(&self, link: Link) -> PackedPace {
        let (steps, HeldSample { pace, scope, .. }) = (self.series.steps, self.held[link]);
        Some(steps.pace().min(pace))
            .filter(|it| it.unpack().is_some())
            .unwrap_or_else(|| self.targets.pace(scope))
    }

    /// Returns the owner of the series, unless a sample is its own.
    fn other_owner(&self, link: Link) -> Option<Slot> {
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
            None => Some(Next::Passed { link, ends: None }),
        }
    }
}

/// Returns how far a source may be ahead of a series' oldest held sample, in milliseconds.
pub fn lead_max(series: &Series, hold_window: Millis) -> i64 {
    // The rule looks up to three rounds ahead, however short the window is.
    let rounds = series.steps.pace().unpack().map_or(0, |it| horizon(3 * it.step, it.step));
    rounds.max(hold_window.0.try_into().unwrap_or(i64::MAX))
}
