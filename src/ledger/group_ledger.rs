//! The ledger of one group as a state machine: requests, responses and ticks in, batches out.
//!
//! The ledger never sees request bodies. Its caller parses a request into [`Sample`]s, keeps the
//! body until the request is released, and sends the samples that a [`Batch`] lists. A batch is
//! part of a single request, so it uses that sender's credentials, and is never larger than the
//! original.
//!
//! A series is examined only when a sample or a response arrives for it. A tick examines only
//! requests, each of which records the sources and the deadline that its samples wait for.

mod admission;
mod beginning;
mod coverage;
mod deadlines;
mod decision_cache;
mod dispatch;
mod failures;
mod fast_path;
mod following;
pub mod inspection;
mod intake;
mod invariants;
mod losses;
mod overtaking;
mod rate_limit;
mod steps;
pub mod transfer;
mod withholding;

use std::collections::BTreeSet;

use crate::base::limits::SCRAPE_INTERVAL_MAX;
use crate::base::out_of_order::OutOfOrder;
use crate::base::time::{Millis, UnixMillis};
use crate::election::source::SourceId;
use crate::election::start::RULES_WARM_UP;
pub use crate::ledger::attempt::Answer;
use crate::ledger::attempt::FailingEndpoints;
use crate::ledger::reports::decisions::Decisions;
use crate::ledger::reports::missed::ListedMisses;
use crate::ledger::reports::survey::Survey;
use crate::ledger::rule::reason::Reason;
use crate::ledger::rule::{LedgerRole, Rule, TrackedSince, Waits};
use crate::ledger::state::counters::Counters;
use crate::ledger::state::counts::SampleCounts;
use crate::ledger::state::gaps::Gaps;
use crate::ledger::state::held::{Custody, HeldRequests, HeldSample, RequestId, State};
use crate::ledger::state::intervals::PackedInterval;
use crate::ledger::state::link::{Link, RequestIndex, SeriesIndex};
use crate::ledger::state::outage::Outage;
use crate::ledger::state::overlap::OverlapCount;
use crate::ledger::state::pairing::{CommonTargets, MOVE_MS_MAX};
use crate::ledger::state::progress::Tail;
use crate::ledger::state::rate_limit::RateLimit;
use crate::ledger::state::retries::Fingerprint;
use crate::ledger::state::series::{Series, Stamp, Stored};
use crate::ledger::state::sources::{RankedSource, Slot, Source, Sources, required_watermark};
use crate::ledger::state::table::{PARTS, SeriesTable};
use crate::ledger::state::targets::{Scope, Targets};
use crate::ledger::state::usual_sources::UsualSources;
pub use crate::upstream::outcome::LimitKind;
use crate::wire::remote_write::samples::Sample;
use crate::wire::remote_write::series::SeriesId;

/// A series is forgotten after this long without a sample: more than the longest scrape interval.
const FORGOTTEN_AFTER_MINUTES: u8 = 11;
const MINUTE: Millis = Millis(60_000);
/// How often one part of the table is swept for ended series. A full sweep takes a minute.
const SWEEP_EVERY: Millis = Millis(MINUTE.0 / PARTS as u64);
/// A timestamp up to this far ahead of our clock is current; three times as far is in the future.
const CLOCK_AHEAD_TOLERANCE_MS: i64 = 5_000;
/// A held request is re-encoded as a smaller body once it has waited this long, and at most one in
/// [`SPARSE_PARTS`] samples is left. By then a healthy standby's samples are covered.
const SPARSE_AFTER: Millis = Millis(20_000);
/// A held request is worth shrinking if at most one in this many of its samples still waits.
const SPARSE_PARTS: usize = 16;

#[derive(Clone, Copy, Debug)]
pub struct LedgerSettings {
    /// The longest wait for another source, and the most that a standby may be ahead of the stored samples.
    pub hold_window: Millis,
    /// The longest that the promoted source waits while standbys fill a time in which it was away.
    pub gap_wait: Millis,
    pub out_of_order: OutOfOrder,
    /// Two sources that share a smaller percentage of their targets are no
    /// [pair](crate::ledger::state::pairing).
    pub coverage_min: usize,
    /// Enables shortcuts for healthy replicas, which change no decision. Only tests turn this off.
    pub uses_fast_path: bool,
}

/// How much memory is left for a group, from most to least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Room {
    Enough,
    /// The group holds its share, and must not hold more.
    Short,
    /// The group's series take its share, so its table must not grow.
    Full,
}

/// The outcome of an incoming request.
#[derive(Debug)]
pub enum Admission {
    /// The source gets the endpoints' response to `batch`, or 204 if there is no batch. The caller
    /// keeps the body until [`GroupLedger::poll_released`] returns the request.
    Taken {
        request: RequestId,
        batch: Option<Batch>,
        /// Some samples wait, so the request has to be written to the journal.
        is_held: bool,
        /// The response waits until the request is released, for
        /// [`PACED_MAX`](crate::ledger::state::pacing::PACED_MAX) at most.
        is_paced: bool,
    },
    /// 503: the request would queue behind samples that await a retry, or behind its standby's backlog.
    Behind,
    /// 503: the source is a hold window ahead of the stored samples.
    Ahead,
    /// 503: the group has no memory left for the request.
    Full,
}

/// Samples of one request to send now. Must be returned to [`GroupLedger::on_answer`].
#[derive(Debug)]
#[must_use]
pub struct Batch {
    pub request: RequestId,
    /// Indices of the samples in their request, ascending.
    pub places: Vec<u32>,
    /// The samples are a standby's, and older than stored ones. Many storages reject those.
    pub is_late_fill: bool,
    /// The position of the request in the ledger's list of held requests.
    index: RequestIndex,
    /// The original request, if its source is waiting for the response.
    forwarded: Option<Push>,
    /// When the endpoints had last taken a request, as this batch was built.
    taken_at: Option<Millis>,
    /// The answer speaks for the storage. See [`GroupLedger::on_attempt`].
    is_proof: bool,
    /// The `places` that need no retry, whatever the answer is.
    filtered: Vec<u32>,
}

/// Summary of an incoming request, made before its samples are added.
#[derive(Clone, Copy, Debug)]
struct Push {
    fingerprint: Fingerprint,
    /// The timestamp that the sender's remote-write shard had reached. See
    /// [`progress`](crate::ledger::state::progress#backlog).
    position: i64,
    /// For a backlog request, one of its last samples. A newer sample of that series shows that the
    /// sender's shard has moved on.
    tail: Option<Tail>,
}

/// How long held samples are retried while the endpoints deny them. Their series wait meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DenialTimeout {
    /// No retries: a standby must not hold up a source whose credentials are valid.
    None,
    /// A replica can fill in, but the promoted source's next request may bring a new token.
    UntilNextPush,
    /// The full timeout, because no replica can fill in.
    Full,
}

/// Identifies a sample independently of the request that carried it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SampleKey {
    source: Slot,
    series: SeriesIndex,
    time: i64,
}

/// A series that a standby's scrape started and the promoted source lacks. No source would ever
/// mark it stale.
#[derive(Clone, Copy, Debug)]
pub struct Orphan {
    /// The request, and the index in it, of a sample that has the series' labels.
    pub request: RequestId,
    pub place: u32,
    source: Slot,
    /// The stale marker.
    sample: HeldSample,
}

impl Orphan {
    pub fn time(&self) -> UnixMillis {
        UnixMillis(self.sample.time)
    }
}

/// What has become of a sample that the ledger has accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SampleWhereabouts {
    /// The sample, or an older one of its series, is waiting or in flight.
    Held,
    /// The sample is the newest stored one of its series.
    NewestStored,
    /// The sample was discarded, or a newer one has been stored.
    Gone,
}

/// The state of an alert's series at the endpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlertState {
    /// The series has a stale marker, or nothing was stored.
    Ended,
    Open,
    /// The promoted source does not know the alert and has pushed for two intervals without it. The
    /// series needs a stale marker with this timestamp.
    Abandoned(SourceId, UnixMillis),
}

/// The state machine that decides, for one group, which samples are sent, held or discarded.
#[derive(Debug)]
pub struct GroupLedger {
    pub settings: LedgerSettings,
    role: LedgerRole,
    /// The time up to which the storage may have samples that this ledger has never seen.
    tracked_since: TrackedSince,
    beginning: Beginning,
    /// A backlog from before `tracked_since` has been taken for stored.
    is_assuming: bool,
    /// How much of the memory budget is left for this group.
    room: Room,
    /// There is room to remember ended series for a source that is behind or away.
    keeps_ended_series: bool,
    /// The process is stopping or merging is off, so promoted sources' samples wait for no other.
    is_closing: bool,
    usual_sources: UsualSources,
    /// The time on the wall clock, as of the last tick.
    present: i64,
    /// When this process last became the leader.
    leads_since: Millis,
    /// The wall-clock time at which this process became the leader. The previous leader may have
    /// stored any source's samples up to this time.
    inherited_until: i64,
    table: SeriesTable,
    targets: Targets,
    /// Detects counter series that have a different total on each replica.
    counters: Counters,
    /// Index, in the last request, of a counter whose total differs between replicas.
    own_counter: Option<u32>,
    sources: Sources,
    held: HeldRequests,
    /// Recent time ranges in which no sample of a series was stored.
    gaps: Gaps,
    outage: Outage,
    failing_endpoints: FailingEndpoints,
    rate_limit: RateLimit,
    /// The series whose next sample of the promoted source is sent as a probe.
    probe: Option<SeriesIndex>,
    batches_in_flight: usize,
    /// The requests that are not sent.
    withheld: BTreeSet<RequestId>,
    /// A promoted source has an overdue request, as of the last tick.
    has_overdue: bool,
    ticked_at: Millis,
    /// When the standbys' targets are next compared with the promoted sources'.
    next_comparison: Millis,
    compared_at: Millis,
    /// The absences being filled, and whether an outage was ongoing, at that tick.
    at_last_tick: (usize, bool),
    newest_stored: Option<UnixMillis>,
    /// Series that a standby's fill has started, and that now need a generated stale marker.
    orphans: Vec<Orphan>,
    /// Statistics for operators about each source's series and targets.
    survey: Survey,
    decisions: Decisions,
    /// Samples that were lost since the last call of `take_missed`.
    missed: ListedMisses,
    /// The `up` samples of the last request, by index, whose targets need a name for reports.
    unnamed: Vec<(u32, Scope)>,
    /// The number of samples that await a retry, in [`State::Refused`].
    refused: usize,
    /// How many partitions of the series table have been due for a sweep since the process started.
    partitions_swept: u64,
}

/// The origin of a ledger's [`TrackedSince`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Beginning {
    /// A record of progress, or a fresh first request.
    Settled,
    /// There is no record, and no request has come yet.
    Open,
    /// The first request was a backlog. Another that begins before this time shows a gap in it.
    Backlog { gap_before: i64 },
}

impl GroupLedger {
    /// Creates a leader's ledger, assuming that nothing has been stored yet.
    pub fn new(settings: LedgerSettings) -> GroupLedger {
        let (table, targets, sources, held, gaps, outage) = Default::default();
        GroupLedger {
            settings,
            role: LedgerRole::Leads,
            tracked_since: TrackedSince::ALWAYS,
            beginning: Beginning::Settled,
            is_assuming: false,
            room: Room::Enough,
            decisions: Decisions::default(),
            keeps_ended_series: true,
            is_closing: false,
            usual_sources: UsualSources::default(),
            present: Stamp::TIME_MAX,
            leads_since: Millis(0),
            inherited_until: i64::MIN,
            table,
            targets,
            counters: Counters::default(),
            own_counter: None,
            sources,
            held,
            gaps,
            outage,
            failing_endpoints: FailingEndpoints::default(),
            rate_limit: RateLimit::default(),
            probe: None,
            batches_in_flight: 0,
            withheld: BTreeSet::new(),
            has_overdue: false,
            ticked_at: Millis(0),
            next_comparison: Millis(0),
            compared_at: Millis(0),
            at_last_tick: (0, false),
            newest_stored: None,
            orphans: Vec::new(),
            survey: Survey::default(),
            missed: ListedMisses::default(),
            unnamed: Vec::new(),
            refused: 0,
            partitions_swept: 0,
        }
    }

    /// Updates the ranks from all sources that the election knows, best first. Call this on every
    /// change, and before a source's first request.
    pub fn on_election(&mut self, ranked: &[RankedSource]) {
        let seats = self.sources.on_election(ranked, self.present);
        let held = self.held.iter().filter(|(_, it)| seats.contains(&self.sources[it.source].seat));
        for index in Vec::from_iter(held.map(|it| it.0)) {
            self.held[index].is_handed_over = true;
        }
        self.held.set_ready_where(|_| true);
    }

    pub fn role(&self) -> LedgerRole {
        self.role
    }

    pub fn set_role(&mut self, role: LedgerRole, now: Millis) {
        if std::mem::replace(&mut self.role, role) == LedgerRole::Follows
            && role == LedgerRole::Leads
        {
            (self.leads_since, self.inherited_until) = (now, self.present);
            // A follower ranks sources as their records arrive, which does not show whose scrapes
            // were stored.
            self.sources.iter_mut().for_each(|source| source.predecessor = None);
            self.put_probes_behind_fills();
            self.held.set_ready_where(|_| true);
        }
    }

    pub fn set_room(&mut self, room: Room) {
        self.room = room;
    }

    /// Sets whether there is enough memory to remember ended series for a source that is behind.
    pub fn set_keeps_ended(&mut self, keeps_ended_series: bool) {
        self.keeps_ended_series = keeps_ended_series;
    }

    /// A ledger closes when the process stops with nowhere to keep its requests, or when merging is
    /// turned off. The promoted sources' samples are then sent without waiting for other sources.
    pub fn set_closing(&mut self, is_closing: bool) {
        if !std::mem::replace(&mut self.is_closing, is_closing) && is_closing {
            self.held.set_ready_where(|_| true);
        }
    }

    /// Sets the time up to which samples were stored by another process, or forwarded unread.
    pub fn set_tracked_since(&mut self, tracked_since: TrackedSince) {
        self.tracked_since = tracked_since;
        (self.beginning, self.is_assuming) = (Beginning::Settled, false);
        self.sources
            .iter_mut()
            .for_each(|source| (source.first, source.has_first_backlog) = (None, false));
    }

    /// Tells the ledger the current wall-clock time.
    pub fn set_present(&mut self, present: UnixMillis) {
        self.present = present.0;
    }

    /// Forgets all series, and frees their memory. No request may be held.
    pub fn forget_series(&mut self) {
        assert!(self.held.iter().next().is_none(), "a held sample names its series");
        (self.table, self.targets, self.gaps, self.survey) = Default::default();
        (self.counters, self.probe) = Default::default();
    }

    /// Returns a source's index in this ledger. Panics if the election has not reported the source.
    fn slot(&self, source: SourceId) -> Slot {
        self.sources.slot_of(source).expect("the election has named the source")
    }

    #[inline(always)]
    fn waits(&self) -> Waits<'_> {
        let LedgerSettings { hold_window, gap_wait, .. } = self.settings;
        Waits { hold_window, gap_wait, leads_since: self.leads_since, outage: &self.outage }
    }

    /// Collects the state that the deduplication rule needs to decide about one series.
    #[inline(always)]
    fn rule(&self, index: SeriesIndex, stored: Stored) -> Rule<'_> {
        let GroupLedger { table, held, sources, gaps, targets, .. } = self;
        Rule {
            series: &table[index],
            stored,
            is_per_replica: self.counters.is_per_replica(index),
            held,
            sources,
            gaps,
            targets,
            tracked_since: self.tracked_since,
            role: self.role,
            is_hurried: self.is_closing,
            waits: self.waits(),
            inherited_until: self.inherited_until,
            out_of_order: self.settings.out_of_order,
        }
    }

    /// Settles the waiting samples of a series that are covered by what the endpoints have acknowledged.
    fn drop_covered(&mut self, index: SeriesIndex, now: Millis) {
        while let Some(link) = self.table[index].held.some() {
            self.forget_future((index, link), false);
            let is_past = || self.table[index].stored().is_past(self.held.stamp(link));
            let follows = self.role == LedgerRole::Follows;
            match self.held[link].state {
                // A follower sends no late sample and counts no loss, so it need not ask the rule.
                State::Waiting | State::Refused(_) if follows && is_past() => {
                    self.end(link, |_| {});
                    continue;
                }
                State::Waiting => {}
                // The leader has sent this sample, and may know the scrape interval better than a
                // follower. So keep the sample until one at least as new is stored.
                State::Refused(_) if follows => return,
                State::Refused(_) if is_past() && self.is_overtaken(link) => {
                    self.on_overtaken(link);
                    continue;
                }
                State::Refused(_) | State::InFlight | State::Settled => return,
            }
            let stored = self.table[index].stored();
            if !self.rule(index, stored).is_covered(link) || self.is_due(link, stored) {
                return;
            }
            self.decisions.note(&self.table[index], || (self.held.stamp(link), Reason::Covered));
            self.on_covered(link, now);
        }
    }

    /// Forgets a stored timestamp that lies in the future. It would make this current sample look
    /// redundant. A source that lags behind an exporter whose clock is ahead sends current timestamps
    /// too. So the sample must have arrived after its source's future one (`is_step_back`), or be of a
    /// promoted source that has sent none.
    #[inline(always)]
    fn forget_future(&mut self, (index, link): (SeriesIndex, Link), is_step_back: bool) {
        let (series, future) =
            (&mut self.table[index], self.present + 3 * CLOCK_AHEAD_TOLERANCE_MS);
        let is_stored = series.stored().newest.is_some_and(|it| it.time() > future);
        if !is_stored && !series.has_sample_after(future) {
            return;
        }
        let (time, source) = (self.held[link].time, self.held[link.request].source);
        let is_wrong = match series.newest_of(source).is_some_and(|it| it.time() > future) {
            true => is_step_back && self.held.chain(link).all(|it| self.held[it].time <= future),
            false => is_stored && self.sources.is_promoted(source),
        };
        if is_wrong && time <= self.present + CLOCK_AHEAD_TOLERANCE_MS {
            series.forget_after(future, source);
        }
    }

    /// Returns whether a refused sample that is older than the stored one is given up: it is a
    /// standby's or its sender may retry it, and the endpoints refuse it in particular.
    fn is_overtaken(&self, link: Link) -> bool {
        let (request, sample) = (&self.held[link.request], &self.held[link]);
        let newest = self.table[sample.series].stored().newest;
        let is_behind_own =
            sample.is_backfill && newest.is_some_and(|it| it.source() == request.source);
        // An outage says nothing about a request that another process may have acknowledged.
        let is_left = request.custody == Custody::Unknown && request.is_senders_business();
        (!self.sources.is_promoted(request.source) || is_left)
            && !is_behind_own
            && request.retry.is_singled_out
    }

    /// Removes a held sample from its series, marks it as settled, and counts the outcome. A
    /// follower counts only samples that it has sent itself.
    fn end(&mut self, link: Link, count: impl FnOnce(&mut SampleCounts)) {
        let HeldSample { series, state, .. } = self.held[link];
        let entry = &mut self.table[series];
        self.held.unlink(&mut entry.held, link);
        if state.is_refused() {
            self.refused -= 1;
            entry.flight.remove_refused();
        }
        if entry.held == Link::NONE {
            entry.flight.clear_refused();
        }
        if self.role != LedgerRole::Follows || state == State::InFlight {
            count(&mut self.sources[self.held[link.request].source].counts);
        }
        self.held.settle(link);
    }

    /// Returns the samples older than `time` that are not in flight, in the requests that match.
    fn waiting_before(&self, time: i64, is_meant: impl Fn(RequestId) -> bool) -> Vec<Link> {
        let mut waiting = Vec::new();
        for (request, held) in
            self.held.iter().filter(|(_, it)| it.oldest < time && is_meant(it.id))
        {
            let waits = |it: &HeldSample| {
                matches!(it.state, State::Waiting | State::Refused(_)) && it.time < time
            };
            self.held.add_work_done(held.samples.len());
            let places = (0..).zip(&held.samples).filter(|(_, sample)| waits(sample));
            waiting.extend(places.map(|(place, _)| Link { request, place }));
        }
        // Request indices are reused, so only the IDs order equal timestamps deterministically.
        waiting.sort_by_key(|link| (self.held[*link].time, self.held[link.request].id));
        waiting
    }

    /// Call this soon after each input, at [`GroupLedger::next_deadline`], and at
    /// [`GroupLedger::next_comparison`].
    pub fn on_tick(&mut self, now: Millis) {
        self.check_deadlines(now);
        if self.pass_comparison(now) {
            self.compared_at = now;
            self.compare_targets();
            self.decisions.forget_old(now);
        }
        if self.refused > 0 && self.role == LedgerRole::Leads {
            self.forget_abandoned(now);
        }
        let has_passed = |(source, required_watermark): &(Slot, i64)| {
            self.sources[*source].has_passed(*required_watermark)
        };
        // In an outage a deadline moves on with the clock.
        let is_stopped = self.outage.is_ongoing();
        self.held.set_ready_where(|request| {
            now >= request.due && (!is_stopped || request.awaits_retry)
                || request.awaited.iter().any(has_passed)
        });
        let due = now.0 / SWEEP_EVERY.0;
        let parts = self.partitions_swept.max(due.saturating_sub(PARTS as u64))..due;
        let parts = parts.map(|part| part as usize % PARTS);
        let has_ended = |minute: u8| minute_of(now).wrapping_sub(minute) > FORGOTTEN_AFTER_MINUTES;
        self.usual_sources.on_tick(&mut self.sources, now);
        let needed = self.stored_times_needed();
        let kept = MINUTE.times(FORGOTTEN_AFTER_MINUTES.into());
        self.gaps.forget_while(|noted, end| {
            // A catch-up produces hours of gaps within minutes, which must not crowd out series.
            let is_old = !self.keeps_ended_series && end < self.present - kept.0 as i64;
            is_old || now.since(noted) > kept && !needed.contains(&end)
        });
        let is_needed =
            |it: &Series| it.stored().newest.is_some_and(|it| needed.contains(&it.time()));
        for part in parts {
            let ended = self.table.sweep(part, |series| {
                series.held == Link::NONE && has_ended(series.minute) && !is_needed(series)
            });
            ended.iter().for_each(|index| self.counters.forget(*index));
            // Held samples refer to their targets, so these must outlive them.
            if part == 0 && self.held.iter().all(|(_, it)| !has_ended(minute_of(it.arrived))) {
                // The scrapes of a removed shard show which targets are moving.
                let is_known = |it| {
                    self.sources[it].rank != usize::MAX
                        || self.sources.promoted_in_seat_of(it).is_none()
                            && self.sources[it].reached > self.present - MOVE_MS_MAX
                };
                self.targets.sweep(has_ended, is_known);
                self.table.shrink();
            }
        }
        self.partitions_swept = due;
    }

    fn compare_targets(&mut self) {
        let is_standby = |it: &Slot| !self.sources.is_promoted(*it);
        let standbys = Vec::from_iter(self.sources.live().filter(is_standby));
        if standbys.is_empty() {
            return;
        }
        let (by_source, coverage_min) = (self.targets.by_source(), self.settings.coverage_min);
        for source in standbys {
            let Source { pairing, ref replicas, .. } = self.sources[source];
            let pair = [source, replicas[0]];
            let targets = by_source.of(pair).into_iter().map(|it| self.targets.target(it));
            self.sources[source].pairing =
                pairing.compare(targets, &self.sources, pair, coverage_min);
        }
    }

    /// Returns the range of last stored timestamps for which an ended series stays in the table. A
    /// backlog may still contain its rounds, which would otherwise be stored a second time.
    fn stored_times_needed(&self) -> std::ops::Range<i64> {
        let live = self.sources.live().filter_map(|it| self.sources[it].backlog.slowest_position());
        let from = match live.min() {
            _ if self.expects_source_backlog() => i64::MIN,
            // A source's next sample of a slow series may be minutes older than its position.
            Some(slowest) if self.keeps_ended_series => slowest - SCRAPE_INTERVAL_MAX.0 as i64,
            Some(_) | None => i64::MAX,
        };
        from..self.present
    }

    /// Returns whether an absent source may return with a backlog, and there is enough memory to
    /// keep ended series for it.
    pub fn expects_source_backlog(&self) -> bool {
        self.keeps_ended_series && self.usual_sources.is_any_missing(&self.sources)
    }

    /// Returns a request whose samples are all settled, so that its body can be freed.
    pub fn poll_released(&mut self) -> Option<RequestId> {
        let (request, source) = self.held.poll_released()?;
        self.sources[source].held_requests -= 1;
        Some(request)
    }

    /// Returns a request with few samples left, and their indices. The caller may re-encode the
    /// body with only those samples, and then call [`GroupLedger::on_shrunk`].
    pub fn sparse_request(&self, now: Millis) -> Option<(RequestId, Vec<u32>)> {
        let mut old = self.held.iter().filter(|(_, it)| now.since(it.arrived) >= SPARSE_AFTER);
        let (_, request) = old.find(|(index, _)| self.held.is_sparse(*index, SPARSE_PARTS))?;
        let left = (0..).zip(&request.samples).filter(|(_, it)| it.state == State::Waiting);
        Some((request.id, left.map(|(place, _)| place).collect()))
    }

    /// Reduces a request to the samples at these indices.
    pub fn on_shrunk(&mut self, request: RequestId, places: &[u32]) {
        let Some((request, _)) = self.held.iter().find(|(_, it)| it.id == request) else { return };
        for (place, old) in (0..).zip(places) {
            let (old, new) = (Link { request, place: *old }, Link { request, place });
            let first = &mut self.table[self.held[old].series].held;
            self.held.unlink(first, old);
            self.held.relocate(old, new);
            self.held.link(first, new);
        }
        self.held.truncate(request, places.len());
        // The indices no longer match the request that the sender may retry.
        self.held[request].throttled = None;
    }

    /// Returns a finished measurement of how many series a source shares with each other source.
    pub fn poll_overlap_count(
        &mut self,
        now: Millis,
    ) -> Option<(SourceId, OverlapCount<SourceId>)> {
        let (source, overlap) = self.sources.iter_mut().find_map(|source| {
            let overlap = source.overlap.take_if(|overlap| now >= overlap.ends())?;
            source.shares_with.extend(overlap.sharing());
            source.shares_with.sort_unstable();
            source.shares_with.dedup();
            Some((source.id, overlap))
        })?;
        Some((source, overlap.renamed(|other| self.sources[other].id)))
    }

    /// Returns the running measurement of how many series a source shares with each other source.
    pub fn overlap(&self, source: SourceId) -> Option<OverlapCount<SourceId>> {
        let overlap = self.sources[self.sources.slot_of(source)?].overlap.as_ref()?;
        Some(overlap.renamed(|other| self.sources[other].id))
    }

    /// Returns the series that need a generated stale marker, grouped by request. Call this before
    /// releasing requests. The caller writes the markers, and passes each list to
    /// [`GroupLedger::on_orphans`].
    pub fn take_orphans(&mut self) -> Vec<Vec<Orphan>> {
        let mut orphans = std::mem::take(&mut self.orphans);
        for index in orphans.iter().map(|it| it.sample.series) {
            self.table[index].flight.on_answered();
            self.held.resume_behind(index);
            self.table[index]
                .held
                .some()
                .into_iter()
                .for_each(|it| self.held.set_ready(it.request));
        }
        orphans.sort_by_key(|it| (it.request, it.place));
        orphans.chunk_by(|one, next| one.request == next.request).map(Vec::from).collect()
    }

    /// Returns whether a source's latest sample of a series is a value, not a stale marker.
    pub fn sends(&self, source: SourceId, series: SeriesId) -> bool {
        let found = self.sources.slot_of(source).zip(self.table.find(series));
        found
            .and_then(|(slot, it)| self.table[it].newest_of(slot))
            .is_some_and(|it| !it.is_marker())
    }

    /// Returns the percentage of the smaller source's targets that both scrape, under any labels.
    /// `None` unless the two have at some time sent the same series.
    pub fn common_targets_percent(&self, one: SourceId, other: SourceId) -> Option<usize> {
        let (one, other) = self.sources.slot_of(one).zip(self.sources.slot_of(other))?;
        let count = || CommonTargets::count(self.targets.iter(), &self.sources, [one, other]);
        self.sources.were_replicas(one, other).then(|| count().percent())
    }

    /// See [`CommonTargets::are_only_loopback`].
    pub fn share_only_loopback(&self, one: SourceId, other: SourceId) -> bool {
        self.sources.slot_of(one).zip(self.sources.slot_of(other)).is_some_and(|both| {
            CommonTargets::count(self.targets.iter(), &self.sources, both.into())
                .are_only_loopback()
        })
    }

    /// Returns whether a source's targets have lately had other labels than its replica's. Rules and
    /// alerts start afresh under new labels, so the two have different results for a while.
    pub fn is_newly_labelled(&self, source: SourceId) -> bool {
        let since = self.present - RULES_WARM_UP.0 as i64;
        self.sources
            .slot_of(source)
            .is_some_and(|it| self.sources[it].pairing.relabelled_at > Some(since))
    }

    /// Records that another process has found a source to be the standby of another.
    pub fn on_recorded_replicas(&mut self, standby: SourceId, promoted: SourceId) {
        if let Some(standby) = self.sources.slot_of(standby) {
            self.sources[standby].recorded_replica = self.sources.slot_of(promoted);
        }
    }

    /// Returns whether a source has sent any `up`.
    pub fn scrapes(&self, source: SourceId) -> bool {
        self.sources.slot_of(source).is_some_and(|it| self.sources[it].scrapes_since.is_some())
    }

    /// Returns the span of the sample times that a source has sent to this ledger.
    pub fn span_of(&self, source: SourceId) -> Millis {
        let source = self.sources.slot_of(source).map(|it| &self.sources[it]);
        Millis(
            source.and_then(|it| Some(it.reached.max(it.first?).abs_diff(it.first?))).unwrap_or(0),
        )
    }

    /// Returns the live sources other than `own` that send the sample's series around its
    /// timestamp, each with the time within which it will send the series again.
    pub fn other_senders(
        &self,
        own: SourceId,
        sample: &Sample,
    ) -> impl Iterator<Item = (SourceId, Millis)> {
        let series = self.table.find(sample.series).map(|index| &self.table[index]);
        let time = time_of(sample);
        series.into_iter().flat_map(move |series| {
            let interval = series.estimator.interval().unpack();
            let reach = interval.map_or(MINUTE.0 as i64, |it| required_watermark(it.gap, it.ms));
            let values =
                series.newest().filter(move |it| !it.is_marker() && it.time() + reach >= time);
            let others = values.map(|it| &self.sources[it.source()]);
            let others = others.filter(move |it| it.is_live && it.id != own);
            others.map(move |it| (it.id, Millis(reach.unsigned_abs())))
        })
    }

    /// Identifies a source's sample of a series at `time`, or its newest if `time` is `None`.
    pub fn find_sample(
        &self,
        source: SourceId,
        series: SeriesId,
        time: Option<UnixMillis>,
    ) -> Option<SampleKey> {
        let (source, series) = self.sources.slot_of(source).zip(self.table.find(series))?;
        let time = time.map(|it| it.0).or(self.table[series].newest_of(source).map(Stamp::time))?;
        Some(SampleKey { source, series, time })
    }

    /// Returns whether a sample of this source may be waiting. Samples in flight do not count.
    pub fn has_waiting(&self, source: SourceId) -> bool {
        let slot = self.slot(source);
        self.held.iter().any(|(_, it)| it.source == slot && it.has_waited)
    }

    pub fn samples_of(&self, batch: &Batch) -> impl Iterator<Item = SampleKey> {
        let request = &self.held[batch.index];
        let samples = batch.places.iter().map(|place| &request.samples[*place as usize]);
        samples.map(|it| SampleKey { source: request.source, series: it.series, time: it.time })
    }

    pub fn sample_whereabouts(
        &self,
        SampleKey { source, series, time }: SampleKey,
    ) -> SampleWhereabouts {
        let is_meant = |it: Stamp| (it.source(), it.time()) == (source, time);
        let series = &self.table[series];
        match series.stored().newest.is_some_and(is_meant) {
            true => SampleWhereabouts::NewestStored,
            false if series.held.some().is_some_and(|it| self.held[it].time <= time) => {
                SampleWhereabouts::Held
            }
            false => SampleWhereabouts::Gone,
        }
    }

    /// Returns the state of an alert. `silence` is the time since the promoted source last sent the
    /// series, which matters because rule results may be written late.
    pub fn alert_state(&self, series: SeriesId, silence: Millis) -> AlertState {
        let Some(series) = self.table.find(series).map(|index| &self.table[index]) else {
            return AlertState::Ended;
        };
        let Some(stored) = series.stored().newest.filter(|it| !it.is_marker()) else {
            return if series.held == Link::NONE { AlertState::Ended } else { AlertState::Open };
        };
        // Rules are evaluated once a minute by default.
        let interval_ms =
            series.estimator.interval().unpack().map_or(MINUTE.0 as i64, |interval| interval.ms);
        let Some(promoted) = self.sources.promoted_in_seat_of(stored.source()) else {
            return AlertState::Open;
        };
        let (time, end) = (
            stored.time() + interval_ms / 2,
            required_watermark(stored.time() + 2 * interval_ms, interval_ms),
        );
        // The silence of a sender that scrapes nothing may be a slow query.
        let (sender, source) = (&self.sources[stored.source()], &self.sources[promoted]);
        if sender.is_live && sender.scrapes_since.is_none() {
            return AlertState::Open;
        }
        let sent = series.newest_of(promoted);
        let lacks = |since: i64| match sent.filter(|it| since <= it.time()) {
            // A server that has the alert writes the marker itself, however seldom it evaluates the rule.
            Some(sent) => sent.is_marker(),
            None => since + RULES_WARM_UP.0 as i64 <= stored.time(),
        };
        let has_abandoned = source.running_since().is_some_and(lacks)
            && source.has_passed(end)
            && silence.0 >= end.abs_diff(stored.time())
            && sent.is_none_or(|it| it.time() <= stored.time());
        match has_abandoned {
            true => AlertState::Abandoned(self.sources[promoted].id, UnixMillis(time)),
            false => AlertState::Open,
        }
    }

    /// Returns the low mark: no older sample is held, or still to come from a promoted source.
    /// Of a source that sends `up`, only its scrapes count, and not an exporter's old timestamps.
    pub fn low_mark(&self) -> Option<UnixMillis> {
        let watermarks =
            self.sources.promoted().filter_map(|it| self.sources[it].scrapes_watermark()).min()?;
        let held = self.held.iter().map(|(_, it)| match self.sources[it.source].scrapes_since {
            Some(_) => it.oldest.max(it.reached),
            None => it.oldest,
        });
        Some(UnixMillis(held.fold(watermarks, i64::min)))
    }

    /// Returns whether every unsettled sample is in flight, with its source awaiting the response.
    pub fn holds_nothing(&self) -> bool {
        let waits = |it: &HeldSample| matches!(it.state, State::Waiting | State::Refused(_));
        !self.sources.has_replays() && !self.held.iter().any(|(_, it)| it.samples.iter().any(waits))
    }

    pub fn newest_stored(&self) -> Option<UnixMillis> {
        self.newest_stored
    }

    pub fn last_request(&self) -> RequestId {
        self.held.last_id()
    }

    /// Returns the oldest request with samples to send or retry.
    pub fn oldest_unsent(&self) -> Option<RequestId> {
        self.held.oldest_unsent()
    }

    /// Returns whether the endpoints' last response was a retryable error.
    pub fn is_failing(&self) -> bool {
        self.outage.failing_for(self.ticked_at).is_some()
    }

    /// Returns how long this batch is retried if the endpoints respond with 401, 403 or 404.
    pub fn denial_timeout(&self, batch: &Batch) -> DenialTimeout {
        let source = self.held[batch.index].source;
        if !self.sources.has_undenied_replica(source) {
            DenialTimeout::Full
        } else if self.sources.promoted_in_seat_of(source) == Some(source) {
            DenialTimeout::UntilNextPush
        } else {
            DenialTimeout::None
        }
    }

    /// Returns `None` for a source that the election has forgotten.
    pub fn counts(&self, source: SourceId) -> Option<SampleCounts> {
        self.sources.slot_of(source).map(|slot| self.sources[slot].counts)
    }

    /// Returns how many held samples have been visited so far. See [`HeldRequests::work_done`].
    pub fn work_done(&self) -> u64 {
        self.held.work_done()
    }

    /// Returns the number of series in the table.
    pub fn series(&self) -> usize {
        self.table.series()
    }

    /// Returns the memory used to track what is stored.
    pub fn table_bytes(&self) -> usize {
        self.table.bytes() + self.targets.bytes() + self.counters.bytes() + self.gaps.bytes()
    }

    /// Memory of the ledger, without the bodies that its caller keeps.
    pub fn bytes(&self) -> usize {
        self.table_bytes() + self.held.bytes()
    }
}

/// Returns the interval that the promoted source's value and its previous sample show. The series'
/// estimate may come from a standby or from before a reload, and make the value look covered.
fn own_interval(sources: &Sources, [previous, sample]: [Stamp; 2]) -> Option<PackedInterval> {
    let distance = sample.time() - previous.time();
    let is_shown = distance > 0 && !sample.is_marker();
    let is_wanted = is_shown
        && sources.is_promoted(sample.source())
        && sources.preferred_source(sample.source(), sample.time()) == sample.source();
    is_wanted.then(|| PackedInterval::of(distance)).filter(|it| it.is_whole())
}

/// Returns a sample's timestamp, clamped to the 48 bits that the ledger stores.
fn time_of(sample: &Sample) -> i64 {
    sample.time.0.clamp(-Stamp::TIME_MAX, Stamp::TIME_MAX)
}

/// Returns the minutes since the process started, wrapping at 256.
fn minute_of(now: Millis) -> u8 {
    (now.0 / MINUTE.0) as u8
}
