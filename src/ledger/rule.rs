//! The deduplication rule: decides which held sample of a series is sent next.
//!
//! # Rounds
//!
//! After a stored sample, the next *round* spans from half an interval to one and a half intervals
//! later. It is one interval wide, so each healthy source has one sample in it. The best source's
//! sample in the round is sent, and covers the others. If no source has a sample in it there is a
//! gap, and the next round begins at the oldest held sample.
//!
//! The round is measured from the stored sample, not from each held one. Otherwise two replicas
//! that scrape half an interval apart would both be stored whenever jitter pushes their samples
//! slightly further apart.
//!
//! A healthy pair needs nothing more, and `next_on_fast_path` handles that case first: in the round
//! after a value from the promoted source, that source's value is sent and a standby's is held.
//!
//! # Scrapes
//!
//! Rounds alone would store a standby's sample wherever the promoted source has none, even where
//! the series is absent on purpose. So a standby's sample that wins its round is checked against
//! the [scrapes](crate::ledger::state::scrapes) of the *better* (higher-ranked) sources:
//!
//! | if a better source | then the sample | see |
//! |---|---|---|
//! | failed or skipped a neighbouring scrape, was away, or was denied (401, 403) | is sent with the rest of its scrape | `next_by_scrapes` |
//! | has good scrapes before and after, and never sent the series or marked it stale | is skipped (*passed*) | `next_in_scraped_round` |
//! | has good scrapes before and after, but lost the sample in transit (*owes* it) | is sent | `should_have_delivered` |
//! | lacks a series that a filled scrape started (an *orphan*) | is passed, and the series gets a stale marker | `orphan_marker_time` |
//!
//! A stale marker from a good scrape ends its series on purpose. Any other stale marker is
//! discarded if another source continues the series (`goes_on`).
//!
//! The rule uses the scrapes that a source has sent, not the stored `up`. What is stored is known
//! only after the endpoints respond, so each stale marker would wait for a round trip, and a
//! catch-up would take twice as many round trips.
//!
//! # Waits
//!
//! A sample waits for each live source that may still deliver
//! * a better sample in the same round,
//! * a sample that would fill the gap before it,
//! * or, if it is a stale marker, a value that shows that the series continues.
//!
//! A standby's sample also waits until the scrapes of the better sources are known.
//!
//! [`waits`](crate::ledger::waits) has the deadlines.
//!
//! # Exceptions
//!
//! A [counter](crate::ledger::state::counters) with a different total on each replica is never
//! filled or held. It comes from its *owner*, the promoted source. After a failover it stays with
//! the former source for a window, so that a restart does not make it jump twice.
//!
//! A sample that is older than the newest stored one is covered, unless it is *late*: the first to
//! arrive for a round in a gap. A late sample is sent at once if the endpoints accept out-of-order
//! samples or it is the promoted source's, and is otherwise counted as lost. See also [`TrackedSince`].

use crate::base::limits::SENDER_RETRIES_WITHIN;
use crate::base::out_of_order::OutOfOrder;
use crate::base::time::Millis;
use crate::ledger::state::gaps::{GapKind, Gaps};
use crate::ledger::state::held::{HeldRequests, HeldSample, SHORT_CHAIN_MAX, State};
use crate::ledger::state::intervals::{Interval, PackedInterval};
use crate::ledger::state::link::Link;
use crate::ledger::state::scrapes::{Presence, PresenceQuery};
use crate::ledger::state::series::{Series, Stamp, Stored};
use crate::ledger::state::sources::{BATCH_WAIT_MS, Slot, Source, Sources, required_watermark};
use crate::ledger::state::targets::{Scope, Targets};
use crate::ledger::waits::Waits;
use crate::wire::remote_write::samples::Kind;

/// Held samples to search for a better source's next sample. Usually covers a whole hold window.
const SEARCHED_MAX: usize = 256;
/// Recheck period for a sample that waits for an `up`. Few samples do, so this is cheap.
const UP_RECHECK_PERIOD: Millis = Millis(1_000);

/// An awaited source with the watermark that it must pass, and the deadline of the wait.
type Wait = ((Slot, i64), Millis);

/// The round of a sample, relative to the newest stored value of its series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RelativeRound {
    Stored,
    Next,
    AfterGap,
}

impl RelativeRound {
    /// Classifies a sample at `time` by its distance from the value stored at `stored`.
    #[inline(always)]
    pub fn of(time: i64, stored: i64, interval: Interval) -> RelativeRound {
        match time - stored {
            ahead if ahead <= interval.half() => RelativeRound::Stored,
            ahead if ahead <= interval.gap => RelativeRound::Next,
            _ => RelativeRound::AfterGap,
        }
    }
}

/// Fast-path parameters for a request from the promoted source or one of its replicas. Applies only
/// while this node leads and no sample awaits a retry.
#[derive(Clone, Copy, Debug)]
pub struct FastPath {
    pub source: Slot,
    pub promoted: Slot,
    /// Rounds that begin before this time may belong to the previously promoted source.
    pub time_min: i64,
    /// Later timestamps may come from a wrong clock.
    pub time_max: i64,
}

impl FastPath {
    /// Returns the time of the newest stored sample and the interval, if the series qualifies for
    /// the fast path: that sample is a value from the promoted source, and the interval is
    /// confirmed.
    #[inline(always)]
    pub fn qualifies(self, series: &Series) -> Option<(i64, PackedInterval)> {
        let is_usual = |time: &i64| (self.time_min..=self.time_max).contains(time);
        let stored = series.stored_value_of(self.promoted).filter(is_usual)?;
        series.estimator.is_confirmed().then(|| (stored, series.estimator.interval()))
    }
}

/// The time up to which the storage may have samples that the ledger has never seen.
///
/// An older sample from a standby counts as covered once the promoted source has reached its round
/// in that series. Otherwise a standby's backlog would be stored a second time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrackedSince {
    pub time: i64,
    /// A source whose first sample is later than this has a gap, which other sources may fill.
    pub gapless_until: i64,
}

impl TrackedSince {
    /// The ledger has seen everything that the storage has.
    pub const ALWAYS: TrackedSince =
        TrackedSince { time: -Stamp::TIME_MAX, gapless_until: i64::MAX };
}

/// This node's role for a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LedgerRole {
    Leads,
    /// Another process sends the samples, and reports to this one what it has stored.
    Follows,
}

/// The rule's decision for a series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    Nothing,
    /// Send this sample. Carries the interval that was used to choose it.
    Goes(Link, PackedInterval),
    /// Skip this sample: a better source's good scrape of the round lacks the series.
    Passed {
        link: Link,
        /// The series is still active in the storage, and needs a stale marker with this timestamp.
        ends: Option<i64>,
    },
    /// Hold this sample until `due`, or until the awaited source has passed the given watermark. A
    /// new sample may change the decision.
    Waits {
        link: Link,
        awaited: Option<(Slot, i64)>,
        due: Millis,
    },
}

/// One series, with all the other state that the rule reads to decide about it.
pub struct Rule<'r> {
    pub series: &'r Series,
    /// The series' stored state, or what it will be once the samples in flight are acknowledged.
    pub stored: Stored,
    /// The series is a counter that each replica counts for itself.
    pub is_per_replica: bool,
    pub held: &'r HeldRequests,
    pub sources: &'r Sources,
    /// Recent time ranges in which no sample of a series was stored.
    pub gaps: &'r Gaps,
    pub targets: &'r Targets,
    /// The time up to which the storage may have samples that the ledger has never seen.
    pub tracked_since: TrackedSince,
    pub role: LedgerRole,
    /// Nothing waits that the promoted source has reached: its wait has ended early, or the ledger
    /// [is closing](crate::ledger::group_ledger::GroupLedger::set_closing).
    pub is_hurried: bool,
    pub waits: Waits<'r>,
    /// Another process may have acknowledged samples up to this time, which this one has never seen.
    pub inherited_until: i64,
    pub out_of_order: OutOfOrder,
}

/// Rounds and scrapes.
impl Rule<'_> {
    /// Returns whether a stored sample makes this held sample redundant. All earlier held samples
    /// of the series must be covered.
    pub fn is_covered(&self, link: Link) -> bool {
        let sample = self.held.stamp(link);
        let Some(newest) = self.stored.newest else {
            return sample.is_marker() && self.goes_on(link) || self.is_untracked_and_sent(link);
        };
        if self.is_passed_by_owner(link) {
            return true;
        } else if self.stored.is_past(sample) {
            return !self.is_sent_out_of_order(link, newest);
        }
        let is_owners = self.owner(link).is_some();
        // The storage may have stored a value without acknowledging it, and then denied the retry.
        let has_ended = newest.is_marker() && !self.was_denied_after(sample.source(), newest);
        if sample.is_marker() && (has_ended || !is_owners && self.goes_on(link)) {
            return true;
        }
        self.is_round_already_stored(link) && !(sample.is_marker() && self.may_end_on_purpose(link))
    }

    /// Returns whether a sample of `source` that is newer than `stored` got a 401 or 403.
    fn was_denied_after(&self, source: Slot, stored: Stamp) -> bool {
        self.sources[source].denied_until > Some(stored.time())
    }

    /// Returns whether another source's stored value already occupies the sample's round.
    fn is_round_already_stored(&self, link: Link) -> bool {
        let sample = self.held.stamp(link);
        let is_own = |it: Stamp| {
            it.source() == sample.source() && !(it.is_marker() && self.series.is_mixed())
        };
        !self.stored.newest.is_some_and(is_own)
            && self.round_of(sample.time(), self.interval(link)) == Some(RelativeRound::Stored)
    }

    /// Answers [`Rule::is_covered`] for the oldest held sample, if the series qualifies for the fast
    /// path and that sample cannot be a loss. `None`: the general function must decide.
    #[inline(always)]
    pub fn is_covered_on_fast_path(&self, link: Link, fast_path: FastPath) -> Option<bool> {
        let (stored, packed) = fast_path.qualifies(self.series)?;
        let HeldSample { time, series, kind, state, interval, .. } = self.held[link];
        let is_standby = self.held[link.request].source != fast_path.promoted;
        let interval = packed.min(interval).unpack()?;
        let may_be_lost = || {
            Some(time + interval.gap) < self.series.known_since()
                || self.gaps.gap_containing(series, time, interval).is_some()
        };
        let is_usual = kind == Kind::Value
            && !self.is_per_replica
            && !self.series.has_sample_after(fast_path.time_max)
            && (time > stored || is_standby && (time == stored || !may_be_lost()));
        is_usual
            .then_some(is_standby && state == State::Waiting && time - stored <= interval.half())
    }

    /// Decides the common case: the series qualifies for the fast path, `link` is its last held
    /// sample, and at most one standby sample precedes it. `None`: [`Rule::next`] must decide.
    #[inline(always)]
    pub fn next_on_fast_path(&self, link: Link, fast_path: FastPath, now: Millis) -> Option<Next> {
        let (stored, packed) = fast_path.qualifies(self.series)?;
        let (first, sample) = (self.series.held, &self.held[link]);
        let oldest = &self.held[first];
        let packed = packed.min(oldest.interval);
        let interval = packed.unpack()?;
        let round = RelativeRound::of(oldest.time, stored, interval);
        let is_value = |it: &HeldSample| (it.state, it.kind) == (State::Waiting, Kind::Value);
        let qualifies = !self.is_per_replica
            && sample.next == Link::NONE
            && round != RelativeRound::Stored
            && is_value(sample);
        if !qualifies {
            return None;
        } else if fast_path.source == fast_path.promoted {
            let beats_standby = || {
                self.held[first.request].source != fast_path.promoted
                    && oldest.next == link
                    && is_value(oldest)
                    && sample.time <= self.round_end(oldest.time, Some(interval))
            };
            let goes = (link == first || beats_standby())
                && (round == RelativeRound::Next || !self.leaves_gap(link, interval));
            return goes.then_some(Next::Goes(link, packed));
        }
        let watermark = self.watermark(
            link,
            fast_path.promoted,
            required_watermark(stored + interval.gap, interval.ms),
        );
        let due = self.due(link, Some(interval));
        let waits = link == first
            && round == RelativeRound::Next
            && self.series.newest_of(fast_path.promoted).is_some_and(|it| it.time() == stored)
            && !self.sources[fast_path.promoted].has_passed(watermark)
            && now < due;
        waits.then_some(Next::Waits { link, awaited: Some((fast_path.promoted, watermark)), due })
    }

    /// Chooses among the held samples from `first` on. None may be in flight or awaiting a retry.
    pub fn next(&self, first: Link, now: Millis) -> Next {
        let mut needed = self.held.chain(first).skip_while(|link| self.is_covered(*link));
        let Some(oldest) = needed.next() else { return Next::Nothing };
        if self.stored.is_past(self.held.stamp(oldest)) {
            return self.next_if_late(oldest, now);
        } else if self.owner(oldest).is_some() {
            return Next::Goes(oldest, self.packed_interval(oldest));
        }
        let (link, by_rounds) = self.choose(oldest, needed, now);
        let HeldSample { time, kind, .. } = self.held[link];
        let has_reached = |time| {
            self.series
                .newest()
                .any(|it| it.time() >= time && self.sources.is_promoted(it.source()))
        };
        let has_promoted = has_reached(time);
        let is_hurried = self.is_hurried && has_reached(self.held[first].time);
        let holds = |it: &Next| !is_hurried || matches!(it, Next::Passed { .. });
        let next = match by_rounds.filter(holds) {
            Some(waits) if !has_promoted && kind != Kind::StaleMarker => Some(waits),
            // Once the promoted source has reached this time, the scrapes are checked first. They
            // may discard the sample, so that the promoted source's samples don't wait behind it.
            waits => self.next_by_scrapes(link, now).filter(holds).or(waits),
        };
        next.unwrap_or(Next::Goes(link, self.packed_interval(oldest)))
    }

    /// Returns the best sample in the round of `oldest`, and the wait for other sources, if any.
    fn choose(
        &self,
        oldest: Link,
        later: impl Iterator<Item = Link>,
        now: Millis,
    ) -> (Link, Option<Next>) {
        let interval = self.interval(oldest);
        let leaves_gap = || {
            !self.is_preferred_authoritative(oldest)
                && interval.is_some_and(|it| self.leaves_gap(oldest, it))
        };
        let (link, awaited) = match self.held[oldest].kind {
            Kind::StaleMarker if self.ends_on_purpose(oldest) && !leaves_gap() => (oldest, None),
            Kind::StaleMarker => (oldest, self.awaited_by_marker(oldest, interval, now)),
            Kind::Value | Kind::Down => {
                let end = self.round_end(self.held[oldest].time, interval);
                let round =
                    later.take_while(|it| self.held[*it].time <= end && !self.ends_on_purpose(*it));
                let values = round.filter(|it| {
                    self.held[*it].kind != Kind::StaleMarker && !self.is_round_already_stored(*it)
                });
                let rank = |it: &Link| {
                    let HeldSample { time, kind, .. } = self.held[*it];
                    (kind == Kind::Down, self.sources.rank_at(self.held[it.request].source, time))
                };
                let best = values.fold(oldest, |best, it| std::cmp::min_by_key(best, it, rank));
                (best, self.awaited_by_value(best, end, interval, now))
            }
        };
        let waits = awaited.map(|(awaited, due)| Next::Waits { link, awaited: Some(awaited), due });
        (link, waits.or_else(|| self.waits_for_interval(link, interval, now)))
    }

    /// Checks a chosen sample against the better sources' scrapes. `None` means that it may be
    /// sent: no better source has scraped its round, or one has lost the sample in transit.
    fn next_by_scrapes(&self, link: Link, now: Millis) -> Option<Next> {
        let (sample, passed) = (self.held.stamp(link), Next::Passed { link, ends: None });
        if self.held[link.request].is_own {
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
            // If the better source sends the series before and after a gap, the sample was lost in
            // transit, whatever its scrapes say.
            if next.is_some_and(|it| !it.is_marker())
                && !self.has_own_timestamps(link)
                && self.should_have_delivered(better, link, None)
            {
                match self.waits_for_better_standby(link, better, now) {
                    Some(waits) => return Some(waits),
                    None => break,
                }
            }
            match self.presence(link, better, next) {
                Presence::Missed => {}
                Presence::Scraped { resumed } => {
                    match self.next_in_scraped_round(link, (better, next), resumed, now) {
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
                        // The better source has dropped the target, and the sample's source has not
                        // continued the series beyond that point.
                        None if source != better && !self.has_gone_past(link, next) => {
                            return self.next_in_scraped_round(link, (better, next), None, now);
                        }
                        None => {}
                    }
                }
            }
        }
        // A stale marker waits for the `up` of its own scrape, unless it would be sent either way.
        let marker = Some(sample).filter(|it| it.is_marker())?;
        let Presence::Unknown(own, until) = self.marker_scrape_presence(link, marker) else {
            return None;
        };
        let is_overruled = self.has_value_after(link, |_| true);
        (is_overruled
            || self.better_sources(link).next().is_none() && !self.all_sources_are_stale(link))
        .then_some(())?;
        self.waits_for_scrapes(link, (own, until), now).or(is_overruled.then_some(passed))
    }

    /// Returns whether a better source has ended the series on purpose, with a stored stale marker
    /// in the sample's round. A recording rule runs between the scrapes of the target in its
    /// labels, so those scrapes may not show this yet.
    fn has_ended_in_round(&self, link: Link, better: Slot) -> bool {
        self.stored.newest.zip(self.interval(link)).is_some_and(|(stored, interval)| {
            stored.source() == better
                && RelativeRound::of(self.held[link].time, stored.time(), interval)
                    == RelativeRound::Stored
                && self.is_deliberate_marker(link, stored)
        })
    }

    /// Returns whether a sample's source has sent a value of the series after a better source's `next` sample.
    fn has_gone_past(&self, link: Link, next: Option<Stamp>) -> bool {
        let newest = self.series.newest_of(self.held[link.request].source);
        newest.zip(next).is_some_and(|(it, next)| !it.is_marker() && it.time() > next.time())
    }

    /// Decides about a sample in a round that a better source has scraped successfully. `next` is
    /// that source's next sample of the series. `None`: the sample may be sent.
    fn next_in_scraped_round(
        &self,
        link: Link,
        (better, next): (Slot, Option<Stamp>),
        resumed: Option<i64>,
        now: Millis,
    ) -> Option<Next> {
        let (sample, passed) = (self.held.stamp(link), |ends| Next::Passed { link, ends });
        let open = self.continued_value(link, better);
        match next.filter(|it| it.time() <= self.replaceable_until(link)) {
            Some(next) if next.is_marker() => return Some(passed(None)),
            // `better` was preferred at the sample's time, but now ranks lower, and this sample was
            // chosen over `next` for the round. So send it.
            Some(_) if self.sources[better].rank > self.sources[sample.source()].rank => {
                return None;
            }
            Some(_) | None => {}
        }
        if !self.should_have_delivered(better, link, resumed) {
            // The better source lacks the series on purpose. If a standby's fill has started it in
            // the storage, end it with a stale marker, unless the better source's next scrape has
            // it.
            let interval_ms = self.interval(link).map_or(0, |it| it.ms);
            // If a standby's sample was stored just before the better source resumed scraping, the
            // series has already been extended by one round. Do not extend it again.
            let first = resumed.filter(|_| self.targets.has_up(self.held[link].scope));
            let has_run_over = open
                .zip(first)
                .is_some_and(|(it, first)| (1..=interval_ms / 2).contains(&(first - it.time())));
            let is_taken_up =
                !has_run_over && next.is_some_and(|it| it.time() <= sample.time() + interval_ms);
            let ends = open.and_then(|stored| self.orphan_marker_time(link, stored, resumed));
            let goes = open.is_some() && (is_taken_up || sample.is_marker() && ends.is_none());
            // Once the wait has timed out, a successful `up` of the target still proves that the
            // series is absent on purpose. The mere arrival of the source's other series does not.
            let is_known = next.is_some()
                || self.is_preferred_authoritative(link)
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
            !self.has_own_timestamps(link)
                || sample.is_marker()
                || is_taken_over
                || self.has_two_values_before(link, next)
        };
        waits.flatten().or_else(|| (!is_missed()).then(|| passed(None)))
    }

    /// Returns the stored value that a sample continues. An alert that a source other than `better`
    /// left active several rounds ago cannot be continued, only ended.
    fn continued_value(&self, link: Link, better: Slot) -> Option<Stamp> {
        let HeldSample { time, scope, kind, .. } = self.held[link];
        let is_left = |it: &Stamp| {
            (scope, kind) == (Scope::ALERT, Kind::Value)
                && it.source() != better
                && self.round_of(time, self.interval(link)) == Some(RelativeRound::AfterGap)
        };
        self.stored.newest.filter(|it| !it.is_marker() && !is_left(it))
    }

    /// Returns whether `source` should have delivered this round: it sent the series before the
    /// sample, and has not marked it stale.
    fn should_have_delivered(&self, source: Slot, link: Link, resumed: Option<i64>) -> bool {
        let Some(newest) = self.series.newest_of(source) else { return false };
        let is_open = self.continued_value(link, source).is_some();
        let mut later = self
            .held
            .chain(link)
            .take(SEARCHED_MAX)
            .filter(|it| self.held[it.request].source == source);
        match newest.time() >= self.held[link].time {
            true if self.is_preferred_authoritative(link) => is_open,
            true if self.may_be_inherited_round(link) => true,
            true => later.next().is_none_or(|it| self.held[it].follows_value),
            false if self.is_preferred_authoritative(link) => {
                is_open && self.held[link].kind == Kind::StaleMarker
            }
            // A restart or a reload may have renamed the series.
            false => {
                !newest.is_marker()
                    && Some(newest.time()) >= resumed.filter(|_| self.series.estimator.is_scraped())
            }
        }
    }

    /// Returns whether a better source's preceding sample may have been sent to another process.
    fn may_be_inherited_round(&self, link: Link) -> bool {
        let has_past = self.tracked_since.gapless_until != TrackedSince::ALWAYS.gapless_until;
        let round = self.interval(link).filter(|_| has_past).map_or(0, |it| it.gap);
        self.held[link].time - round <= self.inherited_until
    }

    /// Returns whether the sample's source has sent a second value before `next`, the better
    /// source's next sample. Replicas see different samples of a series with its own timestamps,
    /// but a healthy replica always scrapes once between two scrapes of the other.
    fn has_two_values_before(&self, link: Link, next: Option<Stamp>) -> bool {
        let (own, end) = (self.held[link.request].source, next.map_or(i64::MAX, Stamp::time));
        let gap = self.targets.interval(self.held[link].scope).unpack().map_or(0, |it| it.gap);
        self.stored.value_time.is_none_or(|it| end > it + gap)
            && self
                .near(link)
                .skip(1)
                .any(|it| it.source() == own && !it.is_marker() && it.time() < end)
    }

    /// Returns the timestamp for a stale marker that ends a series which a fill has left active.
    /// `None` if no marker is needed, as when a better source sends the series.
    fn orphan_marker_time(&self, link: Link, stored: Stamp, resumed: Option<i64>) -> Option<i64> {
        let is_sent =
            self.better_sources(link).any(|it| self.should_have_delivered(it, link, resumed));
        let scrape = resumed.filter(|it| *it > stored.time()).unwrap_or(self.held[link].time);
        // Put the marker a millisecond before the scrape, whose own sample may still arrive.
        (!is_sent && !self.is_preferred_authoritative(link) && self.interval(link).is_some())
            .then_some((scrape - 1).max(stored.time() + 1))
    }

    /// Returns the live sources whose scrapes take precedence over the sample's source, best first.
    fn better_sources(&self, link: Link) -> impl Iterator<Item = Slot> {
        let (own, time) = (self.held[link.request].source, self.held[link].time);
        let preferred_source =
            Some(self.sources.preferred_source(own, time)).filter(|it| *it != own);
        let is_better = move |it: &Slot| {
            preferred_source.is_some_and(|preferred_source| preferred_source != *it)
                && self.sources[*it].rank < self.sources[own].rank
        };
        preferred_source
            .into_iter()
            .chain(self.sources[own].replicas.iter().copied().filter(is_better))
    }

    /// Returns whether a better source has scraped the sample's round. The round counts as missed
    /// if that source's samples were denied or lost.
    fn presence(&self, link: Link, better: Slot, next: Option<Stamp>) -> Presence {
        let (HeldSample { time, scope, .. }, source) = (self.held[link], &self.sources[better]);
        let half = self.interval(link).map_or(0, Interval::half);
        let is_hindered = Some(time - half) <= source.retries.lost_until.max(source.denied_until);
        let said = next.or(self.series.newest_of(better));
        let has_failed = said.is_some_and(|it| {
            self.targets.is_from_failed_scrape(it, self.series.estimator)
                && !self.targets.is_target_dropped_at(scope, it)
        });
        match next.filter(|it| it.is_marker() && it.time() <= self.replaceable_until(link)) {
            _ if source.is_denied => Presence::Missed,
            _ if self.is_preferred_authoritative(link) => Presence::Scraped { resumed: None },
            _ if is_hindered || has_failed => Presence::Missed,
            _ if !self.can_scrape_prove_absence(link, better) => Presence::Missed,
            Some(marker) if !self.targets.is_target_dropped_at(scope, marker) => {
                self.targets.presence_at(scope, marker, self.series.estimator)
            }
            Some(_) | None => self.targets.presence(scope, self.question(link, better, next)),
        }
    }

    /// Returns whether a better source's scrapes may count as evidence about this series. If not,
    /// its absence there is a missed sample.
    fn can_scrape_prove_absence(&self, link: Link, better: Slot) -> bool {
        let (sample, scope) = (self.held.stamp(link), self.held[link].scope);
        let is_sent = |it: Option<Stamp>| it.is_some_and(|it| !it.is_marker());
        // A sender that scrapes nothing, such as a ruler, has no `up` to judge by. If it sends the
        // series at all, a round without its sample counts as missed.
        let is_owed = scope == Scope::NO_TARGET
            && self.sources[better].scrapes_since.is_none()
            && is_sent(self.stored.newest)
            && is_sent(self.series.newest_of(better));
        // A series from a ruler or a backfill may name a target that only other sources scrape.
        let is_replica = self.sources[sample.source()].shares_with.contains(&better)
            || self.targets.is_scraped_by(scope, sample.source());
        is_replica && !is_owed && !self.targets.is_from_standby_only_scrape(scope, sample)
    }

    /// Builds the query that asks whether the source `better` has scraped the round of a sample.
    fn question(&self, link: Link, better: Slot, next: Option<Stamp>) -> PresenceQuery {
        let (sample, stored) = (self.held.stamp(link), self.stored.newest);
        // A sample with its own timestamp arrives with a later scrape.
        let is_early =
            !self.series.estimator.is_scraped() && stored.is_some_and(|it| !it.is_marker());
        // The better source's last scrape before a gap also counts for the following half interval,
        // even for series that it lacks. This applies only to the preferred source, because another
        // standby's scrape may never be stored.
        let may_be_covered = !is_early
            && !next.is_some_and(Stamp::is_marker)
            && better == self.sources.preferred_source(sample.source(), sample.time());
        PresenceQuery {
            sample,
            better,
            next,
            stored,
            may_be_covered,
            interval: self.interval(link),
        }
    }

    /// Returns whether a stale marker is overruled because another source continues the series.
    /// Only a better source can overrule the marker of a good scrape.
    fn goes_on(&self, link: Link) -> bool {
        match self.marker_scrape_presence(link, self.held.stamp(link)) {
            _ if self.held[link.request].is_own => false,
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
        let end = |follows_value| {
            interval.map_or(Stamp::TIME_MAX, |it| {
                marker.time() + if follows_value { it.gap } else { it.half() }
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

    /// Returns whether every other source of the series has a stale marker in this marker's round.
    fn all_sources_are_stale(&self, marker: Link) -> bool {
        let (own, time) = (self.held[marker.request].source, self.held[marker].time);
        let since = time - self.interval(marker).map_or(0, Interval::soonest);
        let agrees = |other| {
            self.series.newest_of(other).is_some_and(|it| it.is_marker() && it.time() > since)
        };
        self.others(own).all(agrees)
    }

    /// Returns whether a stale marker in the series of `link` comes from a good scrape.
    fn marker_scrape_presence(&self, link: Link, marker: Stamp) -> Presence {
        let source = &self.sources[marker.source()];
        let interval_ms = self.interval(link).map_or(0, |it| it.ms);
        let is_over = |until| {
            source.has_passed(required_watermark(until, interval_ms) - source.old_timestamps_ms())
        };
        let may_get_up = || {
            let first = self.targets.first_without_up(self.held[link].scope, marker.source());
            first.is_some_and(|it| source.backlog.is_backlog(it) && !is_over(it))
        };
        match self.targets.presence_at(self.held[link].scope, marker, self.series.estimator) {
            _ if !source.is_live => Presence::Missed,
            _ if self.is_preferred_authoritative(link) => Presence::Scraped { resumed: None },
            Presence::Unknown(_, until) if is_over(until) => Presence::Missed,
            // In a backlog, a new target's `up` may lag far behind, and a rule's result may have
            // the timestamp of a failed scrape.
            Presence::Scraped { .. } if may_get_up() => {
                Presence::Unknown(marker.source(), marker.time())
            }
            presence => presence,
        }
    }

    /// Returns whether `sample` is a stale marker from a good scrape of the promoted source.
    fn is_deliberate_marker(&self, link: Link, sample: Stamp) -> bool {
        sample.is_marker()
            && self.sources.preferred_source(sample.source(), sample.time()) == sample.source()
            && matches!(self.marker_scrape_presence(link, sample), Presence::Scraped { .. })
    }

    /// Returns whether a held sample is a stale marker that is sent regardless of other sources.
    fn ends_on_purpose(&self, link: Link) -> bool {
        self.held[link.request].is_own || self.is_deliberate_marker(link, self.held.stamp(link))
    }

    /// Like [`Rule::ends_on_purpose`], but also true while the marker's `up` has not arrived.
    fn may_end_on_purpose(&self, link: Link) -> bool {
        self.held[link.request].is_own
            || self.better_sources(link).next().is_none()
                && self.marker_scrape_presence(link, self.held.stamp(link)) != Presence::Missed
    }

    /// Returns whether a round before the sample is missing unintentionally.
    fn leaves_gap(&self, link: Link, interval: Interval) -> bool {
        let (HeldSample { time, scope, follows_value, .. }, own) =
            (self.held[link], self.held[link.request].source);
        let Some(stored) = self.stored.newest else { return false };
        let is_whole = || {
            self.targets.is_whole(scope, own, [stored.time(), time], interval)
                && !self.was_denied_after(own, stored)
        };
        let is_meant = || match (stored.is_marker(), stored.source() == own) {
            (false, true) => self.has_own_timestamps(link) && is_whole(),
            // An alert that another source has left active starts afresh.
            (false, false) => scope == Scope::ALERT && !follows_value && is_whole(),
            (true, _) if follows_value => false,
            (true, true) => {
                self.is_deliberate_marker(link, stored)
                    && (self.is_preferred_authoritative(link) || is_whole())
            }
            (true, false) => self.sources.is_promoted(own) && is_whole(),
        };
        self.round_of(time, Some(interval)).is_none_or(|it| it == RelativeRound::AfterGap)
            && !is_meant()
    }

    /// Returns the round of `time`, relative to the newest stored value. `None` if that is unknown.
    fn round_of(&self, time: i64, interval: Option<Interval>) -> Option<RelativeRound> {
        Some(RelativeRound::of(time, self.stored.value_time?, interval?))
    }

    /// Returns the end of the round that contains `oldest`, the oldest uncovered value.
    fn round_end(&self, oldest: i64, interval: Option<Interval>) -> i64 {
        let Some(interval) = interval else { return Stamp::TIME_MAX };
        let stored = self
            .stored
            .value_time
            .filter(|it| RelativeRound::of(oldest, *it, interval) != RelativeRound::AfterGap);
        stored.map_or(oldest + interval.half(), |time| time + interval.gap)
    }

    /// Returns the latest time at which a better source's sample would replace this one.
    fn replaceable_until(&self, link: Link) -> i64 {
        let (HeldSample { time, kind, .. }, interval) = (self.held[link], self.interval(link));
        match kind {
            Kind::StaleMarker => interval.map_or(Stamp::TIME_MAX, |it| time + it.gap),
            Kind::Value | Kind::Down => self.round_end(time, interval),
        }
    }

    /// Returns a source's first sample from `link` on. In a backlog that sample is too far away to
    /// search for, and the source's newest sample is returned instead.
    fn next_sample_of(&self, source: Slot, link: Link) -> Option<Stamp> {
        let newest =
            self.series.newest_of(source).filter(|it| it.time() >= self.held[link].time)?;
        // A stale marker that is already settled replaces no sample.
        let may_be_held = || !newest.is_marker() || self.near(link).count() == SHORT_CHAIN_MAX;
        self.near(link).find(|it| it.source() == source).or_else(|| may_be_held().then_some(newest))
    }

    /// Returns the first few held samples of the series, from `link` on.
    fn near(&self, link: Link) -> impl Iterator<Item = Stamp> {
        self.held.chain(link).take(SHORT_CHAIN_MAX).map(|it| self.held.stamp(it))
    }

    /// Returns whether a sample belongs to an alert, or its source's series are all treated like
    /// alerts. For these, the preferred source is authoritative on whether the series exists.
    fn is_preferred_authoritative(&self, link: Link) -> bool {
        self.held[link].scope == Scope::ALERT
            || self.sources[self.held[link.request].source].defers_to_preferred
    }

    /// Returns whether the series' timestamps differ from its target's scrape times, as cAdvisor's
    /// do.
    fn has_own_timestamps(&self, link: Link) -> bool {
        !self.series.estimator.is_scraped() && self.targets.has_up(self.held[link].scope)
    }

    /// Returns the shorter of the series' current interval and its interval when the sample
    /// arrived. The interval may have changed meanwhile, and the shorter one loses no round.
    pub fn interval(&self, link: Link) -> Option<Interval> {
        self.packed_interval(link).unpack()
    }

    /// Like `interval`, but in the 16-bit form.
    pub fn packed_interval(&self, link: Link) -> PackedInterval {
        let (estimator, HeldSample { interval, scope, .. }) =
            (self.series.estimator, self.held[link]);
        Some(estimator.interval().min(interval))
            .filter(|it| it.unpack().is_some())
            .unwrap_or_else(|| self.targets.interval(scope))
    }

    /// Returns the only source whose samples of a per-replica counter are stored at this sample's
    /// time. `None`: any source's are.
    fn owner(&self, link: Link) -> Option<Slot> {
        let last = self.stored.newest.filter(|_| self.is_per_replica)?.source();
        let promoted = self.sources.promoted_in_seat_of(last);
        let Some(promoted) = promoted.filter(|it| self.series.newest_of(*it).is_some()) else {
            return Some(last);
        };
        let Source { predecessor, is_denied, .. } = self.sources[promoted];
        let is_recent = |(_, until): (Slot, i64)| {
            self.held[link].time <= until.saturating_add(self.waits.window_ms())
        };
        (!is_denied).then_some(if predecessor.is_some_and(is_recent) { last } else { promoted })
    }

    /// Returns whether a sample is of a per-replica counter that comes from another source.
    pub fn is_passed_by_owner(&self, link: Link) -> bool {
        self.owner(link).is_some_and(|it| it != self.held[link.request].source)
    }
}

/// Waits.
impl Rule<'_> {
    /// Returns the source that a value must wait for, because that source may still send a better
    /// sample for the round, or fill the gap before it.
    fn awaited_by_value(
        &self,
        link: Link,
        round_end: i64,
        interval: Option<Interval>,
        now: Millis,
    ) -> Option<Wait> {
        let (sample, is_down) = (self.held.stamp(link), self.held[link].kind == Kind::Down);
        let (own, interval_ms) = (sample.source(), interval.map_or(0, |interval| interval.ms));
        // After taking a series over, do not wait each round for a source that stopped sending it.
        let has_taken_over = self.stored.newest.is_some_and(|it| it.is_value_of(own));
        // A source that merely lags has not stopped sending the series.
        let is_recent = |last: Stamp| {
            let reached =
                self.sources[last.source()].watermark().unwrap_or(i64::MAX).min(sample.time());
            interval
                .is_none_or(|it| required_watermark(last.time() + it.gap, interval_ms) > reached)
        };
        let round_begin = (round_end - interval_ms).min(sample.time() - interval_ms / 2);
        let sends = |other| {
            self.series.newest_of(other).is_some_and(|it| !it.is_marker() && is_recent(it))
                || self.targets.has_scraped_since(self.held[link].scope, other, round_begin)
        };
        let rank = self.sources.rank_at(own, sample.time());
        let is_better = |other| is_down || self.sources.rank_at(other, round_begin) < rank;
        let gap_end =
            interval.filter(|it| self.leaves_gap(link, *it)).map(|it| self.gap_end(link, it));
        // While sources reconnect, one shard may have a gap that the first request did not show.
        let is_return =
            self.held[link.request].arrived < self.waits.leads_since.after(SENDER_RETRIES_WITHIN);
        let own_hole =
            Some(sample.time()).filter(|it| is_return && *it > self.tracked_since.gapless_until);
        let hole_end =
            own_hole.or(self.initial_gap_end(own)).filter(|_| self.stored.newest.is_none());
        let gap_end = gap_end.or(hole_end.map(|end| end - 1));
        let round_end = match self.is_untracked(link) {
            true => {
                round_end.max(self.tracked_since.time + interval.map_or(0, |interval| interval.gap))
            }
            false => round_end,
        };
        let wait = |other: Slot, until: i64| {
            self.wait_unless_passed(
                link,
                (other, required_watermark(until, interval_ms)),
                self.due(link, interval),
                now,
            )
        };
        let by_rounds = |other: Slot| {
            let is_preferred = is_better(other) && (sends(other) || !has_taken_over);
            let until = if is_preferred { round_end } else { gap_end? };
            let has_spoken = self.series.newest_of(other).is_some_and(|it| {
                interval.map_or(it.time() >= sample.time(), |interval| {
                    it.time() + interval.soonest() > until
                })
            });
            wait(other, until).filter(|_| !has_spoken)
        };
        self.others(own).find_map(by_rounds)
    }

    /// Returns the latest time of a sample that would fill the gap before this one.
    fn gap_end(&self, link: Link, interval: Interval) -> i64 {
        // For a target with `up`, wait for the whole round after the stored sample. An `up` of 0
        // waits that long for a replica's successful scrape, and all series of the target must be
        // filled from the same scrape.
        let stored = self.stored.value_time.filter(|_| self.targets.has_up(self.held[link].scope));
        let time = self.held[link].time;
        stored.map_or(i64::MIN, |it| (it + interval.gap).min(time - 1)).max(time - interval.half())
    }

    /// Returns the source that a stale marker must wait for, because it may still continue the
    /// series.
    fn awaited_by_marker(
        &self,
        link: Link,
        interval: Option<Interval>,
        now: Millis,
    ) -> Option<Wait> {
        let (marker, interval_ms) =
            (self.held.stamp(link), interval.map_or(0, |interval| interval.ms));
        let until = interval.map_or(Stamp::TIME_MAX, |interval| marker.time() + interval.gap);
        // Another source need not be awaited once it has reached the marker's round. Had it sent a
        // value there, the marker would already have been discarded.
        let agrees = |newest: Stamp| {
            let pause = interval.filter(|_| newest.is_marker()).map_or(0, Interval::soonest);
            newest.time() + pause > marker.time()
        };
        let undecided = self
            .others(marker.source())
            .filter(|other| !self.series.newest_of(*other).is_some_and(agrees));
        let (required_watermark, due) =
            (required_watermark(until, interval_ms), self.due(link, interval));
        undecided
            .filter_map(|other| {
                self.wait_unless_passed(link, (other, required_watermark), due, now)
            })
            .next()
    }

    /// Waits for the interval to be known. Without it, there is no telling whether another source's
    /// sample is in the same round as the stored one.
    fn waits_for_interval(
        &self,
        link: Link,
        interval: Option<Interval>,
        now: Millis,
    ) -> Option<Next> {
        let (own, due) = (self.held[link.request].source, self.due(link, interval));
        let stored = self.stored.newest.filter(|_| interval.is_none())?.source();
        let may_tell = self.sources[own].is_live || self.sources[stored].is_live;
        (stored != own && may_tell && now < due).then_some(Next::Waits { link, awaited: None, due })
    }

    /// Waits until it is clear that a better source has not restarted and lost the series along
    /// with its backlog.
    fn waits_for_restart(
        &self,
        link: Link,
        better: Slot,
        next: Option<Stamp>,
        now: Millis,
    ) -> Option<Next> {
        let (interval, time) = (self.interval(link), self.held[link].time);
        let until = time + interval.map_or(0, Interval::half);
        if next.is_none() {
            return self.waits_for_scrapes(link, (better, until), now);
        }
        let oldest = self.sources[better]
            .retries
            .oldest_awaiting_retry()
            .filter(|it| *it <= until && !self.is_preferred_authoritative(link))?;
        let (awaited, due) =
            self.wait_unless_passed(link, (better, oldest), self.due(link, interval), now)?;
        Some(Next::Waits { link, awaited: Some(awaited), due })
    }

    /// Returns whether a source's watermark shows that it will send no sample for this round.
    fn has_passed_round(&self, link: Link, source: Slot) -> bool {
        let (half, interval_ms) = self.interval(link).map_or((0, 0), |it| (it.half(), it.ms));
        self.sources[source].has_passed(self.watermark(
            link,
            source,
            required_watermark(self.held[link].time + half, interval_ms),
        ))
    }

    /// Waits for a better source's missing sample, or for its stale marker, which arrives two
    /// rounds after a configuration reload.
    fn waits_for_owed(
        &self,
        link: Link,
        better: Slot,
        is_taken_over: bool,
        now: Millis,
    ) -> Option<Next> {
        let (time, interval) = (self.held[link].time, self.interval(link));
        let (interval_ms, gap) = interval.map_or((0, 0), |it| (it.ms, it.gap));
        if is_taken_over && self.series.newest_of(better).is_none_or(|it| time > it.time() + gap) {
            return None;
        }
        self.waits_for_scrapes(link, (better, time + 2 * interval_ms), now).or_else(|| {
            // A rule with a `query_offset` sends old timestamps, so the source's other samples do
            // not show how far the rule has come. Wait for one more evaluation.
            let may_have_offset = !self.series.estimator.is_scraped()
                && !self.sources[better].backlog.is_backlog(time);
            let span = Millis(required_watermark(interval_ms, interval_ms).unsigned_abs());
            let due = self.waits.after(&self.held[link.request], span);
            (may_have_offset && now < due).then_some(Next::Waits { link, awaited: None, due })
        })
    }

    /// Waits for the `up` of a better standby, whose scrape would fill the round that `owing`
    /// lacks.
    fn waits_for_better_standby(&self, link: Link, owing: Slot, now: Millis) -> Option<Next> {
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

    /// Waits until all remote-write shards of a source have passed `until`.
    fn waits_for_scrapes(
        &self,
        link: Link,
        (slot, until): (Slot, i64),
        now: Millis,
    ) -> Option<Next> {
        let (source, interval) = (&self.sources[slot], self.interval(link));
        let interval_ms = interval.map_or(0, |it| it.ms);
        let required_watermark = required_watermark(until, interval_ms);
        let watermark = self.watermark(link, slot, required_watermark);
        if source.has_passed(watermark) {
            let due = source.all_shards_due(watermark).filter(|due| now < *due)?;
            return Some(Next::Waits { link, awaited: None, due });
        }
        // With a long scrape interval, the evidence takes more than a window to arrive.
        let rounds = Millis(3 * interval_ms.unsigned_abs());
        let due = self.due(link, interval).max(self.waits.after(&self.held[link.request], rounds));
        let end = self.wait_for(link, slot, due, now).filter(|_| source.is_live)?;
        // An `up` wakes no request, so check periodically whether it has arrived.
        // Check most often if a sample of the promoted source is held up: this one, or a new stale
        // marker behind it, whose `up` arrives with the next batch.
        let is_promoted = |it: Link| self.sources.is_promoted(self.held[it.request].source);
        let is_new_marker = |it: Link| {
            self.held[it].kind == Kind::StaleMarker
                && now.since(self.held[it.request].arrived).0 <= BATCH_WAIT_MS.unsigned_abs()
        };
        let has_marker = self.series.newest().any(Stamp::is_marker);
        let mut behind = self.held.chain(link).take(if has_marker { SHORT_CHAIN_MAX } else { 0 });
        let pause = if is_promoted(link) || behind.any(|it| is_promoted(it) && is_new_marker(it)) {
            UP_RECHECK_PERIOD
        } else {
            UP_RECHECK_PERIOD.max(Millis(interval_ms.unsigned_abs() / 4))
        };
        let due = if now < due { now.after(pause) } else { end };
        Some(Next::Waits { link, awaited: Some((slot, watermark)), due })
    }

    /// Adjusts `required_watermark` for the source's old timestamps, so that they delay only
    /// samples that are equally old.
    #[inline(always)]
    fn watermark(&self, link: Link, source: Slot, required_watermark: i64) -> i64 {
        let watermark = required_watermark - self.sources[source].old_timestamps_ms();
        match self.age_ms(link, source) {
            0 => watermark,
            // Never require the source to get more than a hold window ahead of this sample: its
            // requests would get 503 before it got there.
            age => {
                let gap = self.series.estimator.interval().unpack().map_or(0, |it| it.gap);
                let lead = self.waits.lead_ms_max(self.series) - gap;
                self.held[link]
                    .time
                    .saturating_add(lead)
                    .clamp(watermark, watermark.saturating_add(age))
            }
        }
    }

    /// Returns how much older a sample is than the scrapes that it came with.
    #[inline(always)]
    fn age_ms(&self, link: Link, source: Slot) -> i64 {
        let has_age =
            !self.series.estimator.is_scraped() && self.sources[source].scrapes_since.is_some();
        let time = self.held[link].time;
        if has_age { self.held[link.request].reached.max(time) - time } else { 0 }
    }

    /// Returns the time at which a sample has waited for a whole window.
    fn due(&self, link: Link, interval: Option<Interval>) -> Millis {
        self.waits.deadline(&self.held[link.request], interval)
    }

    /// Returns the other live sources that share the seat of `own`, or have sent the series. May
    /// contain duplicates.
    fn others(&self, own: Slot) -> impl Iterator<Item = Slot> {
        let senders = self.series.newest().map(Stamp::source);
        let senders = senders.filter(move |other| *other != own && self.sources[*other].is_live);
        self.sources[own].replicas.iter().copied().chain(senders)
    }

    /// Returns the wait for a source, unless it has passed the watermark or the wait has timed out.
    fn wait_unless_passed(
        &self,
        link: Link,
        (source, required_watermark): (Slot, i64),
        due: Millis,
        now: Millis,
    ) -> Option<Wait> {
        let watermark = self.watermark(link, source, required_watermark);
        if self.sources[source].has_passed(watermark) {
            return None;
        }
        Some(((source, watermark), self.wait_for(link, source, due, now)?))
    }

    /// Returns the deadline of the wait for a source. `None`: the wait is over, or pointless.
    fn wait_for(&self, link: Link, source: Slot, due: Millis, now: Millis) -> Option<Millis> {
        let own = self.held[link.request].source;
        let gap_ends =
            || self.waits.gap_ends((self.series, self.held[link].time), &self.sources[own], now);
        if let Some(end) = self.sources.is_promoted(own).then(gap_ends).flatten() {
            return Some(end);
        }
        let awaited = &self.sources[source];
        let backlog_recheck = || {
            let is_promoted = source != own && awaited.is_live && self.sources.is_promoted(source);
            let is_replica = self.sources[own].replicas.contains(&source) && is_promoted;
            self.waits.backlog_recheck(awaited, self.held[link].time, now).filter(|_| is_replica)
        };
        let is_awaited = now < due && !(awaited.is_left_behind && source != own);
        is_awaited.then_some(due).or_else(backlog_recheck)
    }
}

/// Samples that are older than the newest stored one, or older than the ledger.
impl Rule<'_> {
    /// Returns whether a sample is sent although it is no newer than `newest`, the stored one.
    fn is_sent_out_of_order(&self, link: Link, newest: Stamp) -> bool {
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
        let is_lacked = self.late_round_presence(link).is_some()
            || is_promoted && self.is_round_lacked(link, newest);
        (may_fill && is_lacked || is_backfill) && !request.is_own && self.role == LedgerRole::Leads
    }

    /// Returns whether nothing shows that the storage has the round of the promoted source's
    /// out-of-order sample. Of a stale marker: that no stored sample follows it within a round.
    fn is_round_lacked(&self, link: Link, newest: Stamp) -> bool {
        let (HeldSample { kind, series, time, follows_value, is_passed_over, .. }, request) =
            (self.held[link], &self.held[link.request]);
        let is_wanted = self.sources.preferred_source(request.source, time) == request.source
            && (time < newest.time() || newest.is_marker() && kind != Kind::StaleMarker)
            && !(is_passed_over || self.is_passed_by_owner(link));
        let is_first_hand = request.arrived >= self.waits.leads_since
            && (time > self.sources[request.source].duplicates_until.max(self.tracked_since.time)
                || request.is_inherited);
        let is_certain =
            !self.targets.may_interval_be_too_long(self.held[link].scope, self.series.estimator);
        let Some(interval) = self.interval(link).filter(|_| is_wanted && is_certain) else {
            return is_wanted && is_first_hand && !request.is_retry;
        };
        let gap = self.gaps.gap_containing(series, time, interval).map(|([_, end], _)| end);
        let is_open = self.stored.value_time.is_none_or(|it| time > it + interval.half());
        let before_first = self.series.known_since().filter(|it| time + interval.half() < *it);
        let unknown = (time < self.gaps.forgotten_until()).then_some(newest.time());
        // Only a recorded gap shows that the first attempt has not delivered it.
        let unrecorded = unknown.or(before_first).filter(|_| !request.is_retry);
        let end = gap.or(is_open.then_some(newest.time()).or(unrecorded).filter(|_| is_first_hand));
        end.is_some_and(|end| {
            kind != Kind::StaleMarker
                || (follows_value || request.is_retry) && end - time > interval.gap
        })
    }

    /// Decides about a sample that is older than the newest stored one, but not covered.
    fn next_if_late(&self, link: Link, now: Millis) -> Next {
        match self.late_round_presence(link).filter(|_| !self.held[link].is_backfill) {
            Some(Presence::Unknown(own, until)) => {
                (self.waits_for_scrapes(link, (own, until), now))
                    .unwrap_or(Next::Passed { link, ends: None })
            }
            Some(_) | None => Next::Goes(link, self.packed_interval(link)),
        }
    }

    /// Returns whether an out-of-order value is the first to arrive for a round in a gap.
    pub fn is_late(&self, link: Link) -> bool {
        self.late_round_presence(link) == Some(Presence::Missed)
    }

    /// Checks whether the storage lacks the round of an out-of-order value. Returns `Missed` if it
    /// does, `Unknown` if that depends on an `up` still to come, and otherwise `None`.
    fn late_round_presence(&self, link: Link) -> Option<Presence> {
        let (sample, interval) = (self.held[link], self.interval(link)?);
        let newest = self.stored.newest.filter(|it| sample.time < it.time())?;
        let is_after = |time: i64| sample.time > time + interval.half();
        let may_be_late = sample.kind != Kind::StaleMarker
            && !sample.is_passed_over
            && !self.is_before_first(link)
            && !self.is_passed_by_owner(link)
            && !self.is_preferred_authoritative(link)
            && self.stored.filled.is_none_or(is_after);
        // The gap before the stale marker of a failed scrape is still open-ended.
        let is_in_open_gap = || {
            self.stored.value_time.is_some_and(is_after) && !self.is_deliberate_marker(link, newest)
        };
        let is_last = sample.time + interval.ms > newest.time();
        match () {
            () if !may_be_late => None,
            () if self
                .gaps
                .gap_containing(sample.series, sample.time, interval)
                .is_some_and(|(_, kind)| kind == GapKind::Missed) =>
            {
                Some(Presence::Missed)
            }
            () if !is_in_open_gap() => None,
            () if is_last && self.targets.is_target_dropped_at(sample.scope, newest) => {
                let question = self.question(link, newest.source(), None);
                Some(self.targets.presence(sample.scope, question))
                    .filter(|it| !matches!(it, Presence::Scraped { .. }))
            }
            () => Some(self.wait_for_up(link, newest).unwrap_or(Presence::Missed)),
        }
    }

    /// Returns the wait for the `up` that shows whether the promoted source's stored stale marker
    /// ends the series on purpose.
    fn wait_for_up(&self, link: Link, stored: Stamp) -> Option<Presence> {
        let is_promoted =
            self.sources.preferred_source(stored.source(), stored.time()) == stored.source();
        let scrape =
            (stored.is_marker() && is_promoted).then(|| self.marker_scrape_presence(link, stored));
        scrape.filter(|it| matches!(it, Presence::Unknown(..)))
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
    fn is_untracked(&self, link: Link) -> bool {
        let (own, time) = (self.held[link.request].source, self.held[link].time);
        if self.stored.newest.is_some()
            || self.role == LedgerRole::Follows
            || self.sources.is_promoted(own)
        {
            return false;
        }
        let goes_on = self.initial_gap_end(self.sources[own].replicas[0]).is_none();
        time <= self.tracked_since.time
            + self.interval(link).filter(|_| goes_on).map_or(0, Interval::half)
    }

    /// Returns whether a standby's sample predates tracking, and the promoted source has reached
    /// its round. The storage then presumably has that round.
    fn is_untracked_and_sent(&self, link: Link) -> bool {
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
    fn initial_gap_end(&self, source: Slot) -> Option<i64> {
        self.sources[source].first.filter(|first| *first > self.tracked_since.gapless_until)
    }
}
