//! The deduplication rule: decides which held sample of a series is sent next.
//!
//! [`Rule::next`] asks these questions, each once and in this order:
//!
//! | question | if so, the sample | file |
//! |---|---|---|
//! | Is its round stored, or does another source continue the series past its stale marker? | is *covered*, and dropped | [`rounds`], `markers.rs` |
//! | Is it older than the stored one, or of a per-replica counter? | is sent at once, or covered | `late.rs`, [`rounds`] |
//! | Has a better source a sample in its round? | gives way to that one | [`rounds`] |
//! | May a source still deliver a better or an earlier sample? | is held | [`waits`] |
//! | Does the storage get its target under other labels? | is skipped (*passed*) | `labels.rs` |
//! | Is it a standby's? | follows the table below | `scrapes.rs` |
//!
//! Each outcome has a [`Reason`].
//!
//! Rounds alone would store a standby's sample wherever the promoted source has none, even where
//! the series is absent on purpose. So the manual's table asks what the *better* (higher-ranked)
//! source has [scraped](crate::ledger::state::scrapes). Its rows are in the functions of this file:
//!
//! | if the better source | then the sample | see |
//! |---|---|---|
//! | failed or skipped a neighbouring scrape, was away, or was denied (401, 403) | is sent with the rest of its scrape | `next_by_scrapes` |
//! | failed its first scrape of the target, and the standby's `up` is stored instead | is sent with the rest of its scrape | `next_by_scrapes`, `next_by_targets` |
//! | has good scrapes before and after, and never sent the series or marked it stale | is skipped (*passed*) | `next_in_scraped_round` |
//! | has good scrapes before and after, but lost the sample in transit (*owes* it) | is sent | `next_in_scraped_round` |
//! | lacks a series that a filled scrape started (an *orphan*) | is passed, and the series gets a stale marker | `next_in_scraped_round` |
//! | lacks the target, and the standby's scrape has failed | is passed | `next_by_targets` |
//! | lacks the target, and has another that the standby lacks | waits a window, and is passed if they agree by then | `next_by_targets` |
//! | merely lacks the target, or the target is between shards | is sent | `next_by_targets` |
//!
//! The rule uses the scrapes that a source has sent, not the stored `up`. What is stored is known
//! only after the endpoints respond, so each stale marker would wait for a round trip, and a
//! catch-up would take twice as many round trips.
//!
//! # To add an outcome
//!
//! A new outcome for a sample is a variant of `Next`, where `Goes` means stored or filled, and
//! `Waits` means held. `group_ledger/dispatch.rs` carries it out. Its counter belongs in
//! `state/counts.rs`, whose `missed` feeds status and metrics.

pub mod fast_path;
mod labels;
mod late;
mod markers;
pub mod reason;
pub mod rounds;
mod scrapes;
pub mod waits;

use self::Verdict::{Abstains, Allows, Decides};

use crate::base::out_of_order::OutOfOrder;
use crate::base::time::Millis;
use crate::ledger::rule::reason::Reason;
use crate::ledger::state::gaps::Gaps;
use crate::ledger::state::held::{HeldRequests, HeldSample};
use crate::ledger::state::intervals::PackedInterval;
use crate::ledger::state::link::Link;
use crate::ledger::state::outage::Outage;
use crate::ledger::state::pairing::StandbyOnly;
use crate::ledger::state::scrapes::{Presence, ScrapeLog, Scrapes};
use crate::ledger::state::series::{Series, Stamp, Stored};
use crate::ledger::state::sources::{Pairing, Slot, Sources, required_watermark};
use crate::ledger::state::targets::Targets;
use crate::wire::remote_write::samples::Kind;

/// Held samples to search for another source's sample. Usually covers a whole hold window.
pub(super) const SEARCHED_MAX: usize = 256;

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
    Goes(Link, PackedInterval, Reason),
    /// Skip this sample: a better source's good scrape of the round lacks the series.
    Passed {
        link: Link,
        /// The series is still active in the storage, and needs a stale marker with this timestamp.
        ends: Option<i64>,
        reason: Reason,
    },
    /// Hold this sample until `due`, or until the awaited source has passed the given watermark. A
    /// new sample may change the decision.
    Waits {
        link: Link,
        awaited: Option<(Slot, i64)>,
        due: Millis,
        reason: Reason,
    },
}

/// The answer to one of the rule's questions about a sample.
#[derive(Clone, Copy, Debug)]
enum Verdict {
    /// The question does not concern this sample.
    Abstains,
    /// The sample is sent, unless another question decides otherwise.
    Allows(Reason),
    Decides(Next),
}

impl Next {
    /// Returns the same decision about another sample.
    pub fn about(mut self, other: Link) -> Next {
        if let Next::Goes(link, ..) | Next::Passed { link, .. } | Next::Waits { link, .. } =
            &mut self
        {
            *link = other;
        }
        self
    }

    /// Returns the sample that the decision is about, and the reason.
    pub fn subject(self) -> Option<(Link, Reason)> {
        match self {
            Next::Nothing => None,
            Next::Goes(link, _, reason)
            | Next::Passed { link, reason, .. }
            | Next::Waits { link, reason, .. } => Some((link, reason)),
        }
    }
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

/// The settings and clocks that deadlines are made from, in [`waits`].
#[derive(Clone, Copy, Debug)]
pub struct Waits<'w> {
    pub hold_window: Millis,
    pub gap_wait: Millis,
    /// When this process last became the group's leader. A follower cannot end a wait.
    pub leads_since: Millis,
    pub outage: &'w Outage,
}

impl Rule<'_> {
    /// Returns whether a stored sample makes this held sample redundant. All earlier held samples
    /// of the series must be covered.
    pub fn is_covered(&self, link: Link) -> bool {
        let sample = self.held.stamp(link);
        let Some(newest) = self.stored.newest else {
            return self.is_untracked_and_sent(link);
        };
        if self.is_passed_by_owner(link) {
            return true;
        } else if self.stored.is_past(sample) {
            return !self.is_sent_out_of_order(link, newest);
        }
        let is_owners = self.owner(link).is_some();
        if sample.is_marker() && (newest.is_marker() || !is_owners && self.goes_on(link)) {
            return true;
        }
        self.is_round_already_stored(link) && !(sample.is_marker() && self.may_end_on_purpose(link))
    }

    /// Chooses among the held samples from `first` on. None may be in flight or awaiting a retry.
    pub fn next(&self, first: Link, now: Millis) -> Next {
        let mut needed = self.held.chain(first).skip_while(|link| self.is_covered(*link));
        let Some(oldest) = needed.next() else { return Next::Nothing };
        // A late sample, or a per-replica counter's, waits for nobody.
        let goes = |link, reason| Next::Goes(link, self.packed_interval(oldest), reason);
        if self.stored.is_past(self.held.stamp(oldest)) {
            return goes(oldest, Reason::Late);
        } else if self.owner(oldest).is_some() {
            return goes(oldest, Reason::OwnCounter);
        } else if self.is_left_out_before_failover(oldest) {
            return Next::Passed { link: oldest, ends: None, reason: Reason::OtherLabels };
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
        let mut reason = Reason::Preferred;
        let mut decision = |verdict| {
            match verdict {
                Abstains => {}
                Allows(given) => reason = given,
                Decides(Next::Waits { .. }) if is_hurried => reason = Reason::WaitEnded,
                Decides(next) => return Some(next),
            }
            None
        };
        let next = match decision(by_rounds.map_or(Abstains, Decides)) {
            Some(waits) if !has_promoted && kind != Kind::StaleMarker => Some(waits),
            // Once the promoted source has reached this time, the scrapes are checked first. They
            // may discard the sample, so that the promoted source's samples don't wait behind it.
            waits => decision(self.next_by_scrapes(link, now)).or(waits),
        };
        let next = next.or_else(|| decision(self.next_by_labels(link)));
        let next = next.or_else(|| decision(self.next_by_targets((first, link), now)));
        next.unwrap_or_else(|| goes(link, reason))
    }

    /// Checks a chosen sample against the better sources' scrapes.
    fn next_by_scrapes(&self, link: Link, now: Millis) -> Verdict {
        let (sample, passed) =
            (self.held.stamp(link), |reason| Decides(Next::Passed { link, ends: None, reason }));
        if self.held[link.request].is_own {
            return Allows(Reason::OwnMarker);
        }
        if sample.is_marker()
            && self.stored.newest.is_none()
            && self.better_sources(link).next().is_some()
        {
            return passed(Reason::NeedlessMarker);
        }
        let mut verdict = Abstains;
        for better in self.better_sources(link) {
            let next = self.next_sample_of(better, link);
            // If the better source sends the series before and after a gap, the sample was lost in
            // transit, whatever its scrapes say.
            if next.is_some_and(|it| !it.is_marker())
                && !self.has_own_timestamps(link)
                && self.should_have_delivered(better, link, None)
            {
                verdict = Allows(Reason::LostInTransit);
                break;
            }
            match self.presence(link, better, next) {
                // It has failed or skipped the scrape, was away, or was denied: filled in.
                Presence::Missed => verdict = Allows(Reason::Missed),
                Presence::Scraped { resumed } => {
                    verdict = self.next_in_scraped_round(link, (better, next), resumed, now);
                    break;
                }
                Presence::Unknown(..) if self.has_ended_in_round(link, better) => {
                    return passed(Reason::Absent);
                }
                Presence::Unknown(source, until) => {
                    match self.waits_for_scrapes(
                        (link, Reason::AwaitsScrapes),
                        (source, until),
                        now,
                    ) {
                        Some(waits) => return Decides(waits),
                        None => verdict = Allows(Reason::WaitEnded),
                    }
                }
            }
        }
        match verdict {
            Abstains | Allows(_) if sample.is_marker() => {
                self.next_by_own_scrape(link, verdict, now)
            }
            verdict => verdict,
        }
    }

    /// Decides about a sample in a round that a better source has scraped successfully. `next` is
    /// that source's next sample of the series.
    fn next_in_scraped_round(
        &self,
        link: Link,
        (better, next): (Slot, Option<Stamp>),
        resumed: Option<i64>,
        now: Millis,
    ) -> Verdict {
        let (sample, passed) =
            (self.held.stamp(link), |ends, reason| Next::Passed { link, ends, reason });
        let open = self.continued_value(link, better);
        match next.filter(|it| it.time() <= self.replaceable_until(link)) {
            Some(next) if next.is_marker() => return Decides(passed(None, Reason::Absent)),
            // `better` was preferred at the sample's time, but now ranks lower, and this sample was
            // chosen over `next` for the round. So send it.
            Some(_) if self.sources[better].rank > self.sources[sample.source()].rank => {
                return Allows(Reason::Preferred);
            }
            Some(_) | None => {}
        }
        if !self.should_have_delivered(better, link, resumed) {
            // It has never sent the series, or has ended it: dropped. If a filled scrape has started
            // the series, that gets a stale marker, unless the better source's next scrape has it.
            let interval_ms = self.interval(link).map_or(0, |it| it.ms);
            let reach = self.uneven_distance_max(link).unwrap_or(interval_ms);
            let is_taken_up = next.is_some_and(|it| it.time() <= sample.time() + reach);
            let ends = open.and_then(|stored| self.orphan_marker_time(link, stored, resumed));
            let goes = open.is_some() && (is_taken_up || sample.is_marker() && ends.is_none());
            let waits = self.waits_for_restart(link, better, next, now);
            return if goes {
                Allows(Reason::Continued)
            } else {
                Decides(waits.unwrap_or(passed(ends, Reason::Absent)))
            };
        }
        // It has sent the series before without ending it, and so owes it: filled in.
        let is_taken_over = open.is_some_and(|it| it.source() == sample.source());
        let waits = next.is_none().then(|| self.waits_for_owed(link, better, now));
        let is_missed = || {
            !self.has_own_timestamps(link)
                || is_taken_over
                || self.has_two_values_before(link, next)
        };
        match waits.flatten() {
            Some(waits) => Decides(waits),
            None if is_missed() => Allows(Reason::LostInTransit),
            None => Decides(passed(None, Reason::SeenLater)),
        }
    }

    /// Finds out whether a standby's value is from a target that the promoted source does not have, while that scrapes
    /// others. Returns the promoted source, and the target's scrapes.
    fn target_of_standby_only(&self, link: Link) -> Option<(Slot, &Scrapes, StandbyOnly)> {
        let (HeldSample { time, scope, kind, .. }, own) =
            (self.held[link], self.held[link.request].source);
        let promoted = self.better_sources(link).next().filter(|_| kind != Kind::StaleMarker)?;
        (self.sources[own].pairing.paired_at? >= time.saturating_sub(self.waits.window_ms()))
            .then_some(())?;
        let (up, only @ StandbyOnly { since, is_dropped, interval, .. }) =
            self.targets.ups(scope).find_map(|up| {
                Some((up, StandbyOnly::find(up, self.sources, [own, promoted], time)?))
            })?;
        // After a pause, a series may be back before the shard that has its `up`.
        let is_back = up.log(promoted).is_some_and(|it| it.began <= time)
            && self.series.newest_of(promoted).is_some_and(|it| it.time() > time);
        let since = match is_dropped {
            true => since,
            false if is_back => return None,
            false => since.max(self.targets.running_since(promoted, time, interval)?),
        };
        Some((promoted, up, StandbyOnly { since, ..only }))
    }

    /// Decides about such a value. `first` begins the held samples.
    fn next_by_targets(&self, (first, link): (Link, Link), now: Millis) -> Verdict {
        let Some((promoted, up, only)) = self.target_of_standby_only(link) else { return Abstains };
        let StandbyOnly { since, until, is_over, is_dropped, interval } = only;
        let (HeldSample { time, kind, scope, .. }, own) =
            (self.held[link], self.held[link.request].source);
        let Pairing { differed_at, compared_until, .. } = self.sources[own].pairing;
        let fill = self.stored.newest.filter(|it| !it.is_marker() && it.source() != promoted);
        let (ends, sent) = (fill.map(|_| time), Allows(Reason::OnlyTarget));
        let has_failed = |log: &ScrapeLog| {
            self.series.estimator.is_scraped()
                && time <= log.newest().0
                && log.last_good_up_to(time) < Some(time)
        };
        // The standby's scrape has failed: dropped.
        if kind == Kind::Down || up.log(own).is_some_and(has_failed) {
            // A source that has just started takes a round to scrape all of its targets.
            let is_lacked = is_dropped || time - since >= interval.ms;
            return Decides(Next::Passed {
                link,
                ends: ends.filter(|_| is_lacked),
                reason: Reason::FailedTarget,
            });
        }
        if until - since >= self.waits.window_ms()
            || self.targets.replaces_failed_first_scrape(scope, self.held.stamp(link), promoted)
            || only.is_between_shards((up, self.targets.ups(scope)), self.sources, promoted, time)
        {
            return sent;
        }
        let waits = self.waits_for_targets(link, interval, now);
        if differed_at < Some(since) {
            // The target that has replaced this one is scraped up to a round later.
            let is_known =
                compared_until > Some(required_watermark(since + interval.ms, interval.ms));
            return waits.filter(|_| !is_known).map_or(sent, Decides);
        } else if is_over || !self.sources[own].is_live {
            return Decides(Next::Passed { link, ends, reason: Reason::ReplacedTarget });
        }
        // Until its marker is stored, queries see the old target beside the new one.
        let mut held = self.held.chain(first).take(SEARCHED_MAX);
        let next = held.find(|it| self.held[it.request].source == promoted);
        let marker = next.filter(|it| self.held[*it].kind == Kind::StaleMarker);
        marker
            .map(|it| Next::Goes(it, self.packed_interval(it), Reason::EndsOldTarget))
            .or(waits)
            .map_or(sent, Decides)
    }
}
