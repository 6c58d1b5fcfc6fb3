//! The state of a source, written by the cores that it sends to, read by the ticker.
//!
//! Every core has a cache line of its own per source and is its only writer. So 50 shards on all
//! cores cost each request plain stores, and no core waits for another's line.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use arc_swap::{ArcSwap, ArcSwapOption};
use crossbeam::utils::CachePadded;

use crate::base::limits::{LOW_MARK_SPAN_MIN, PROMOTION_RESERVED};
use crate::base::time::{Millis, UnixMillis};
use crate::election::credential_log::CredentialLog;
use crate::election::expiry::Presence;
use crate::election::group_view::HeardSource;
use crate::election::inherited::InheritedSource;
use crate::election::progress::GroupProgress;
use crate::election::refusals::RefusalLog;
use crate::election::scrape_rounds::{ScrapeRounds, is_within_round};
use crate::election::source::{GroupId, Payload, SourceId, SourceName, Weight};
use crate::wire::http::head::Persistence;

/// Value of `attached` for a forgotten source: no connection may attach any more.
const FORGOTTEN: u32 = u32::MAX;

/// Value of `lost_after` for a source that can't be lost now.
const NEVER: u64 = u64::MAX;

/// Value of a time of samples that is not there.
const NO_SAMPLE: i64 = i64::MIN;

/// Value of `in_time` if no series was read.
const NOT_READ: u64 = u64::MAX;

/// Value of a clock's offset, or of a reading of it, that is not there.
const NO_OFFSET: i64 = i64::MIN;

#[derive(Debug)]
pub struct SourceState {
    pub id: SourceId,
    pub name: SourceName,
    /// See [`SourceName::without_port`]. Each tick asks for it.
    pub name_without_port: Arc<str>,
    /// Its requests that were answered 503.
    pub refusals: RefusalLog,
    pub credentials: CredentialLog,
    /// Number of its connections, over all cores; or [`FORGOTTEN`].
    attached: AtomicU32,
    /// A balancer sends its requests, and those of others, over shared connections.
    is_behind_balancer: AtomicBool,
    /// The last answer ended its connection, as the source or a proxy in front of it wanted, or we.
    has_ended_connection: AtomicBool,
    weight: AtomicU64,
    sends_remote_write: AtomicBool,
    /// The largest jump of its timestamps that is no hole.
    jump_max: AtomicU64,
    /// The highest age of a request's first sample that is not behind.
    behind_max: AtomicU64,
    /// The silence that a next leader should allow it.
    silence_max_elsewhere: AtomicU64,
    /// Or [`NEVER`].
    lost_after: AtomicU64,
    /// Or [`NO_OFFSET`].
    clock_offset: AtomicI64,
    address: ArcSwap<SocketAddr>,
    /// Time when another node last heard it, and the silence allowed from then on.
    expected_since: AtomicU64,
    expected_within: AtomicU64,
    /// The oldest sample since the ticker last asked; `i64::MAX` if none was read.
    oldest_sample: AtomicI64,
    /// The sample from which it should go on, or [`NO_SAMPLE`], and the largest jump that is allowed
    /// until its own steps are known.
    goes_on_from: AtomicI64,
    step_granted: AtomicU64,
    inherited: ArcSwapOption<InheritedSource>,
    /// See [`SourceState::grant_whole_since`]; or [`NO_SAMPLE`].
    whole_since_granted: AtomicI64,
    whole_since: AtomicI64,
    rounds: Mutex<ScrapeRounds>,
    is_being_listed: AtomicBool,
    is_listed_alone: AtomicBool,
    /// Nobody has had time to list its series.
    is_just_heard: AtomicBool,
    is_placed: AtomicBool,
    seems_replica: AtomicBool,
    /// Its timestamps have jumped while no node led the group.
    has_jumped: AtomicBool,
    /// Number of the group in which it has its seat; 0 as long as it never had another one.
    seat: AtomicU64,
    /// Number of censuses in a row in which it lacked too many series of a replica.
    lacked_series: AtomicU32,
    /// See [`SourceState::take_in_time`]; or [`NOT_READ`].
    in_time: AtomicU64,
    cores: Box<[CachePadded<CoreTraces>]>,
}

/// One core's part. That core alone writes it, except for [`SourceState::forget_samples`].
#[derive(Debug)]
struct CoreTraces {
    last_heard: AtomicU64,
    requests: AtomicU64,
    /// Bytes of its remote write bodies.
    bytes: AtomicU64,
    in_flight: AtomicU32,
    /// Time of the last answer, times two, plus one if the source has to try again.
    last_answer_stamp: AtomicU64,
    /// The newest first sample that was read; 0 if none was.
    newest_sample: AtomicI64,
    /// The longest step from one first sample to the next since the ticker last asked.
    longest_step: AtomicU64,
    /// The first sample after that step.
    step_to: AtomicI64,
    /// Requests that the endpoint may have stored without saying so, and that must be tried again.
    in_doubt: AtomicU32,
    /// The last sample's time minus that of its arrival, until the ticker takes it; or
    /// [`NO_OFFSET`].
    clock_reading: AtomicI64,
}

impl CoreTraces {
    fn new() -> CoreTraces {
        CoreTraces {
            last_heard: AtomicU64::new(0),
            requests: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            in_flight: AtomicU32::new(0),
            last_answer_stamp: AtomicU64::new(0),
            newest_sample: AtomicI64::new(0),
            longest_step: AtomicU64::new(0),
            step_to: AtomicI64::new(0),
            in_doubt: AtomicU32::new(0),
            clock_reading: AtomicI64::new(NO_OFFSET),
        }
    }
}

/// Reaction of a source to an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnswerEffect {
    /// The request is done with.
    Done,
    /// The source waits, and sends the request again.
    Retry,
}

impl AnswerEffect {
    pub fn of_status(status: u16) -> AnswerEffect {
        match status {
            429 | 500.. => AnswerEffect::Retry,
            _ => AnswerEffect::Done,
        }
    }
}

impl SourceState {
    pub fn new(
        id: SourceId,
        name: SourceName,
        heard: (Weight, SocketAddr),
        cores: usize,
    ) -> SourceState {
        SourceState {
            id,
            name_without_port: name.without_port().into(),
            name,
            refusals: RefusalLog::default(),
            credentials: CredentialLog::default(),
            attached: AtomicU32::new(0),
            is_behind_balancer: AtomicBool::new(false),
            has_ended_connection: AtomicBool::new(false),
            weight: AtomicU64::new(heard.0.0),
            sends_remote_write: AtomicBool::new(false),
            jump_max: AtomicU64::new(u64::MAX),
            behind_max: AtomicU64::new(LOW_MARK_SPAN_MIN.0),
            silence_max_elsewhere: AtomicU64::new(PROMOTION_RESERVED.0),
            lost_after: AtomicU64::new(NEVER),
            clock_offset: AtomicI64::new(NO_OFFSET),
            address: ArcSwap::from_pointee(heard.1),
            expected_since: AtomicU64::new(0),
            expected_within: AtomicU64::new(0),
            oldest_sample: AtomicI64::new(i64::MAX),
            goes_on_from: AtomicI64::new(NO_SAMPLE),
            step_granted: AtomicU64::new(u64::MAX),
            inherited: ArcSwapOption::empty(),
            whole_since_granted: AtomicI64::new(NO_SAMPLE),
            whole_since: AtomicI64::new(UnixMillis::MIN.0),
            rounds: Mutex::default(),
            is_being_listed: AtomicBool::new(false),
            is_listed_alone: AtomicBool::new(false),
            is_just_heard: AtomicBool::new(true),
            is_placed: AtomicBool::new(false),
            seems_replica: AtomicBool::new(false),
            has_jumped: AtomicBool::new(false),
            seat: AtomicU64::new(0),
            lacked_series: AtomicU32::new(0),
            in_time: AtomicU64::new(NOT_READ),
            cores: (0..cores).map(|_| CachePadded::new(CoreTraces::new())).collect(),
        }
    }

    /// Attaches a connection. `false`: the source has been forgotten, look it up again.
    pub fn attach(&self, weight: Weight, address: SocketAddr) -> bool {
        // AcqRel: a thread that forgets the source must see all attached connections, and the other
        // way round.
        let attached = self.attached.fetch_update(Ordering::AcqRel, Ordering::Acquire, |count| {
            (count != FORGOTTEN).then(|| count + 1)
        });
        if attached.is_err() {
            return false;
        }
        // Relaxed: the weight guards no other data; the next tick reads it.
        self.weight.store(weight.0, Ordering::Relaxed);
        self.address.store(Arc::new(address));
        true
    }

    /// The connection has ended, or carries another source now.
    pub fn detach(&self) {
        // AcqRel: see `attach`.
        let before = self.attached.fetch_sub(1, Ordering::AcqRel);
        assert!(before != 0 && before != FORGOTTEN, "detached more often than attached");
    }

    /// The source came over a connection that carries others too. Whether it still holds one can't
    /// be seen.
    pub fn on_shared_connection(&self) {
        // Relaxed: it guards no other data. Read first: the line is shared by all cores.
        if !self.is_behind_balancer.load(Ordering::Relaxed) {
            self.is_behind_balancer.store(true, Ordering::Relaxed);
        }
    }

    /// An answer has been sent. If it ends its connection, the source needs none until its next
    /// request.
    pub fn on_connection(&self, persistence: Persistence) {
        // No connection will ever be this source again.
        let has_ended =
            persistence == Persistence::Close && !matches!(self.name, SourceName::Connection(..));
        // Relaxed: it guards no other data. Read first: the line is shared by all cores.
        if self.has_ended_connection.load(Ordering::Relaxed) != has_ended {
            self.has_ended_connection.store(has_ended, Ordering::Relaxed);
        }
    }

    /// Marks the source as forgotten, if no connection is attached.
    pub fn forget(&self) -> bool {
        // AcqRel: see `attach`.
        let before =
            self.attached.compare_exchange(0, FORGOTTEN, Ordering::AcqRel, Ordering::Acquire);
        matches!(before, Ok(_) | Err(FORGOTTEN))
    }

    /// A census may still move it, so that what is held of it goes out.
    pub fn is_forgotten(&self) -> bool {
        // Relaxed: it never changes back, and guards no other data.
        self.attached.load(Ordering::Relaxed) == FORGOTTEN
    }

    /// A whole request has come.
    pub fn on_heard(&self, core: usize, now: Millis) {
        let traces = &self.cores[core];
        // Relaxed: lone numbers that guard no other data, with one writer.
        traces.last_heard.store(now.0, Ordering::Relaxed);
        traces.requests.store(traces.requests.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }

    /// A remote write request has come, with a body of so many bytes.
    pub fn on_body(&self, core: usize, bytes: usize) {
        let all = &self.cores[core].bytes;
        // Relaxed: a lone count with one writer.
        all.store(all.load(Ordering::Relaxed) + bytes as u64, Ordering::Relaxed);
    }

    /// Bytes of its remote write bodies, over all cores.
    pub fn body_bytes(&self) -> u64 {
        // Relaxed: lone numbers.
        self.cores.iter().map(|core| core.bytes.load(Ordering::Relaxed)).sum()
    }

    /// A request goes to the endpoint.
    pub fn on_sent(&self, core: usize) {
        let in_flight = &self.cores[core].in_flight;
        // Relaxed: a lone count with one writer.
        in_flight.store(in_flight.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }

    /// The request has come back, or never will.
    pub fn on_returned(&self, core: usize) {
        let in_flight = &self.cores[core].in_flight;
        // Relaxed: a lone count with one writer.
        in_flight.store(in_flight.load(Ordering::Relaxed) - 1, Ordering::Relaxed);
    }

    pub fn on_answered(&self, core: usize, now: Millis, answered: AnswerEffect) {
        let stamp = now.0 * 2 + u64::from(answered == AnswerEffect::Retry);
        // Relaxed: time and kind are one number, so they can't be seen apart.
        self.cores[core].last_answer_stamp.store(stamp, Ordering::Relaxed);
    }

    /// True while its series are listed: the coordinator reads each of its requests.
    pub fn is_being_listed(&self) -> bool {
        // Relaxed: it guards no other data; a request more or less does not matter.
        self.is_being_listed.load(Ordering::Relaxed)
    }

    /// True while its series are listed though no other source is there: that changes nothing else.
    pub fn is_listed_alone(&self) -> bool {
        // Relaxed: see `is_being_listed`.
        self.is_listed_alone.load(Ordering::Relaxed)
    }

    pub fn set_listed_alone(&self, is_listed_alone: bool) {
        // Relaxed: see `is_being_listed`.
        self.is_listed_alone.store(is_listed_alone, Ordering::Relaxed);
    }

    pub fn set_just_heard(&self, is_just_heard: bool) {
        // Relaxed: see `is_placed`. Read first: the line is shared.
        if self.is_just_heard.load(Ordering::Relaxed) != is_just_heard {
            self.is_just_heard.store(is_just_heard, Ordering::Relaxed);
        }
    }

    /// True if its series are being listed, or will be in a moment.
    pub fn will_be_placed(&self) -> bool {
        // Relaxed: see `is_placed`.
        self.is_being_listed() || self.is_just_heard.load(Ordering::Relaxed)
    }

    pub fn set_being_listed(&self, is_being_listed: bool) {
        // Relaxed: see `is_being_listed`.
        self.is_being_listed.store(is_being_listed, Ordering::Relaxed);
    }

    /// True if it is known which seat it belongs to, or can't be known.
    pub fn is_placed(&self) -> bool {
        // Relaxed: it guards no other data.
        self.is_placed.load(Ordering::Relaxed)
    }

    pub fn on_placed(&self) {
        // Relaxed: see `is_placed`.
        self.is_placed.store(true, Ordering::Relaxed);
    }

    /// Its place must be found again: its seat has got a source whose series may be others, or too few of
    /// its own were listed.
    pub fn on_place_lost(&self) {
        // Relaxed: see `is_placed`.
        self.is_placed.store(false, Ordering::Relaxed);
        self.seems_replica.store(false, Ordering::Relaxed);
    }

    /// It sends the series of the promoted source, as far as they are listed.
    pub fn on_likely_replica(&self) {
        // Relaxed: see `is_placed`.
        self.seems_replica.store(true, Ordering::Relaxed);
    }

    /// True if it may not be promoted yet: it may belong to another seat. Nothing tells that if the group
    /// has only one, and its series are not being listed.
    pub fn awaits_place(&self, has_seats: bool) -> bool {
        // Relaxed: see `is_placed`.
        let seems_replica = self.seems_replica.load(Ordering::Relaxed);
        !self.is_placed() && !seems_replica && (has_seats || self.will_be_placed())
    }

    /// False if the source has its seat in another group now, and must be looked up again.
    pub fn is_in(&self, group: GroupId) -> bool {
        // Relaxed: the message that moves its held requests comes later, and orders both.
        [0, group.0].contains(&self.seat.load(Ordering::Relaxed))
    }

    pub fn on_moved(&self, to: GroupId) {
        // Relaxed: see `is_in`.
        self.seat.store(to.0, Ordering::Relaxed);
    }

    /// It lacks too many series of a replica. Once may be by chance: a source that has just started has
    /// not scraped all of its targets.
    pub fn lacks_series(&self) -> bool {
        // Relaxed: see `is_being_listed`.
        self.lacked_series.load(Ordering::Relaxed) > 1
    }

    /// The last census has found that for the first time.
    pub fn may_lack_series(&self) -> bool {
        // Relaxed: see `is_being_listed`.
        self.lacked_series.load(Ordering::Relaxed) == 1
    }

    /// A census has ended. Returns whether the next one must confirm it.
    pub fn on_census(&self, lacks_series: bool) -> bool {
        // Relaxed: a lone number with one writer.
        let before = self.lacked_series.load(Ordering::Relaxed);
        let now = if lacks_series { (before + 1).min(2) } else { 0 };
        self.lacked_series.store(now, Ordering::Relaxed);
        now == 1
    }

    /// Number of whole requests, over all cores.
    pub fn requests(&self) -> u64 {
        // Relaxed: lone numbers.
        self.cores.iter().map(|core| core.requests.load(Ordering::Relaxed)).sum()
    }

    /// The silence after which it is lost, as of the last tick. `None`: it could not be lost then.
    pub fn lost_after(&self) -> Option<Millis> {
        // Relaxed: a lone number.
        let after = self.lost_after.load(Ordering::Relaxed);
        (after != NEVER).then_some(Millis(after))
    }

    /// True if it has been silent for too long, as of the last tick.
    pub fn is_lost(&self, now: Millis) -> bool {
        self.lost_after().is_some_and(|after| self.presence().silence(now) >= after)
    }

    pub fn set_lost_after(&self, after: Option<Millis>) {
        // Relaxed: a lone number. Read first: the line is shared.
        if self.lost_after() != after {
            self.lost_after.store(after.map_or(NEVER, |after| after.0), Ordering::Relaxed);
        }
    }

    /// The silence that another node should allow it, should that take the lead without knowing its
    /// pauses.
    pub fn silence_max_elsewhere(&self) -> Millis {
        // Relaxed: a lone number.
        Millis(self.silence_max_elsewhere.load(Ordering::Relaxed))
    }

    pub fn set_silence_max_elsewhere(&self, silence_max: Millis) {
        // Relaxed: a lone number. Read first: the line is shared.
        if self.silence_max_elsewhere() != silence_max {
            self.silence_max_elsewhere.store(silence_max.0, Ordering::Relaxed);
        }
    }

    /// Another node has heard it until now. It has so much silence to come to this one.
    pub fn expect(&self, now: Millis, silence_max: Millis) {
        // Relaxed: lone numbers; a tick that sees one without the other sees both next time.
        self.expected_within.store(silence_max.0, Ordering::Relaxed);
        self.expected_since.store(now.0, Ordering::Relaxed);
    }

    /// Another process has told of it. If two cores hear that at once, either summary will do.
    pub fn on_inherited(&self, told: InheritedSource) {
        let merged = match self.inherited.load().as_deref() {
            Some(before) => told.after(before),
            None => told,
        };
        self.inherited.store(Some(Arc::new(merged)));
    }

    pub fn inherited(&self) -> Option<Arc<InheritedSource>> {
        self.inherited.load_full()
    }

    pub fn forget_inherited(&self) {
        self.inherited.store(None);
    }

    /// True if another process has told of it within this span, or within the silence that it allows.
    pub fn was_inherited_within(&self, span: Millis, now: Millis) -> bool {
        let told = self.inherited.load();
        told.as_ref().is_some_and(|it| now.since(it.taken_in) < span.max(it.summary.silence_max))
    }

    /// Time since which its data has no hole, as of the last beat.
    pub fn whole_since(&self) -> UnixMillis {
        // Relaxed: a lone number.
        UnixMillis(self.whole_since.load(Ordering::Relaxed))
    }

    pub fn set_whole_since(&self, since: UnixMillis) {
        // Relaxed: a lone number. Read first: the line is shared.
        if self.whole_since() != since {
            self.whole_since.store(since.0, Ordering::Relaxed);
        }
    }

    /// Another process has read this sample of it last: a hole counts from there.
    pub fn resume_from(&self, newest: UnixMillis, progress: Option<GroupProgress>) {
        if self.newest_sample().is_none() {
            self.go_on_from(progress);
            // Relaxed: a lone number.
            self.cores[0].newest_sample.fetch_max(newest.0, Ordering::Relaxed);
        }
    }

    /// Its requests are held since then, though this process has not heard it for so long.
    pub fn grant_whole_since(&self, since: UnixMillis) {
        // Relaxed: the view that makes this node the leader is published after it.
        self.whole_since_granted.store(since.0, Ordering::Relaxed);
    }

    pub fn take_granted_whole_since(&self) -> Option<UnixMillis> {
        // Relaxed: a lone number. Read first: the line is shared.
        let is_granted = self.whole_since_granted.load(Ordering::Relaxed) != NO_SAMPLE;
        is_granted.then(|| UnixMillis(self.whole_since_granted.swap(NO_SAMPLE, Ordering::Relaxed)))
    }

    pub fn on_remote_write(&self) {
        // Relaxed: see `attach`. Read first: the line is shared by all cores.
        if !self.sends_remote_write.load(Ordering::Relaxed) {
            self.sends_remote_write.store(true, Ordering::Relaxed);
        }
    }

    /// A request with samples from `oldest` to `newest` has come. `gap` is the longest time without
    /// samples in it, and its end. True: the timestamps have jumped too far, there must be a hole.
    pub fn on_samples(
        &self,
        core: usize,
        (oldest, newest): (UnixMillis, UnixMillis),
        gap: Option<(Millis, UnixMillis)>,
    ) -> bool {
        // Relaxed: lone numbers.
        if oldest.0 < self.oldest_sample.load(Ordering::Relaxed) {
            self.oldest_sample.fetch_min(oldest.0, Ordering::Relaxed);
        }
        let jump_max = self.jump_max.load(Ordering::Relaxed);
        let seen = self.newest_sample().unwrap_or_else(|| self.begin(oldest, jump_max));
        let since = |to: UnixMillis| Millis(u64::try_from(to.0 - seen.0).unwrap_or(0));
        // Another shard may have sent samples of that gap.
        let gap = gap.map(|(gap, to)| (gap.min(since(to)), to));
        let (step, to) =
            gap.map_or((since(oldest), oldest), |gap| gap.max((since(oldest), oldest)));
        let traces = &self.cores[core];
        // Relaxed: lone numbers. The ticker takes the step away, so it is exchanged.
        let known = traces.newest_sample.load(Ordering::Relaxed);
        traces.newest_sample.store(known.max(newest.0), Ordering::Relaxed);
        if traces.longest_step.fetch_max(step.0, Ordering::Relaxed) < step.0 {
            traces.step_to.store(to.0, Ordering::Relaxed);
        }
        // Relaxed: a lone number, noted just before by this thread. Or the ticker has taken it: then it
        // judges the step.
        let in_time = Some(self.in_time.load(Ordering::Relaxed)).filter(|it| *it != NOT_READ);
        step.0 > jump_max && !in_time.is_some_and(|in_time| is_within_round(step, Millis(in_time)))
    }

    /// A request has come that begins with a sample of this series. To be called before
    /// [`SourceState::on_samples`].
    pub fn on_first_series(&self, series: u64, at: UnixMillis) {
        // Nobody waits for this: another core notes a series of its own at this moment.
        let Ok(mut rounds) = self.rounds.try_lock() else { return };
        let in_time = rounds.on_first(series, at).unwrap_or(Millis(0));
        // Relaxed: a lone number.
        self.in_time.store(in_time.0, Ordering::Relaxed);
    }

    /// The interval of the series with which the last request began, if it has come in time; else 0.
    /// `None`: no series was read since the last call.
    pub fn take_in_time(&self) -> Option<Millis> {
        // Relaxed: a lone number. It is taken away, so it is exchanged.
        let in_time = self.in_time.swap(NOT_READ, Ordering::Relaxed);
        (in_time != NOT_READ).then_some(Millis(in_time))
    }

    /// The sample before the first one, if they are too far apart: a shorter step is not the
    /// source's own.
    fn begin(&self, first: UnixMillis, jump_max: u64) -> UnixMillis {
        // Relaxed: a lone number.
        let from = self.goes_on_from.load(Ordering::Relaxed);
        let step = u64::try_from(first.0.saturating_sub(from)).unwrap_or(0);
        if from != NO_SAMPLE && step > jump_max { UnixMillis(from) } else { first }
    }

    /// Sets where the source should go on, before its first samples are taken in.
    pub fn go_on_from(&self, progress: Option<GroupProgress>) {
        let from = progress.map_or(NO_SAMPLE, |progress| progress.newest.0);
        let granted = progress.map_or(u64::MAX, |progress| progress.step_max.0);
        // Relaxed: lone numbers.
        self.goes_on_from.store(from, Ordering::Relaxed);
        self.step_granted.store(granted, Ordering::Relaxed);
        self.jump_max.store(granted, Ordering::Relaxed);
    }

    /// The oldest sample since the last call.
    pub fn take_oldest(&self) -> Option<UnixMillis> {
        // Relaxed: a lone number. It is taken away, so it is exchanged.
        let oldest = self.oldest_sample.swap(i64::MAX, Ordering::Relaxed);
        (oldest != i64::MAX).then_some(UnixMillis(oldest))
    }

    /// The largest jump that is allowed until its own steps are known.
    pub fn step_granted(&self) -> Millis {
        // Relaxed: a lone number.
        Millis(self.step_granted.load(Ordering::Relaxed))
    }

    /// A request with a sample of this time has arrived just now.
    pub fn on_clock_reading(&self, core: usize, newest: UnixMillis, unix_now: UnixMillis) {
        let ahead_ms = newest.0.saturating_sub(unix_now.0).max(NO_OFFSET + 1);
        // Relaxed: a lone number. The ticker takes it away; either of two readings will do.
        self.cores[core].clock_reading.store(ahead_ms, Ordering::Relaxed);
    }

    /// A reading of its clock since the last call: sample time minus time of arrival. The cores
    /// take turns, so that one shard with a backlog does not speak for all.
    pub fn take_clock_reading(&self, turn: u64) -> Option<i64> {
        let from = (turn % self.cores.len().max(1) as u64) as usize;
        let of = |core: &CachePadded<CoreTraces>| {
            // Relaxed: see `on_clock_reading`.
            let ahead_ms = core.clock_reading.swap(NO_OFFSET, Ordering::Relaxed);
            (ahead_ms != NO_OFFSET).then_some(ahead_ms)
        };
        self.cores[from..].iter().chain(&self.cores[..from]).find_map(of)
    }

    /// The offset of its clock, as of the last beat. Positive: its samples are ahead of our time of
    /// arrival. Some seconds below zero are usual, for samples wait to be sent. `None`: not known
    /// yet.
    pub fn clock_offset_ms(&self) -> Option<i64> {
        // Relaxed: a lone number.
        let offset_ms = self.clock_offset.load(Ordering::Relaxed);
        (offset_ms != NO_OFFSET).then_some(offset_ms)
    }

    pub fn set_clock_offset_ms(&self, offset_ms: Option<i64>) {
        // Relaxed: a lone number. Read first: the line is shared.
        if self.clock_offset_ms() != offset_ms {
            self.clock_offset.store(offset_ms.unwrap_or(NO_OFFSET), Ordering::Relaxed);
        }
    }

    /// A request whose first sample is older than this is behind: all of its timestamps are to be
    /// read.
    pub fn behind_max(&self) -> Millis {
        // Relaxed: a lone number.
        Millis(self.behind_max.load(Ordering::Relaxed))
    }

    /// The longest step since the last call, and the sample behind it.
    pub fn take_step(&self) -> Option<(Millis, UnixMillis)> {
        // Relaxed: see `on_samples`.
        let of = |core: &CachePadded<CoreTraces>| {
            let step = core.longest_step.swap(0, Ordering::Relaxed);
            (Millis(step), UnixMillis(core.step_to.load(Ordering::Relaxed)))
        };
        self.cores.iter().map(of).max().filter(|(step, _)| *step > Millis(0))
    }

    /// There may be a hole that the next leader has to look into.
    pub fn on_jump_unled(&self) {
        // Relaxed: a lone flag.
        self.has_jumped.store(true, Ordering::Relaxed);
    }

    /// True if the timestamps have jumped while no node led the group, since the last call.
    pub fn take_jump_unled(&self) -> bool {
        // Relaxed: a lone flag. It is taken away, so it is exchanged.
        self.has_jumped.swap(false, Ordering::Relaxed)
    }

    /// Forgets the newest samples: other nodes have seen newer ones. A sample that a core sees at
    /// the same time may or may not be forgotten.
    pub fn forget_samples(&self) {
        // Relaxed: a lone number.
        self.oldest_sample.store(i64::MAX, Ordering::Relaxed);
        for core in &self.cores {
            // Relaxed: lone numbers.
            core.newest_sample.store(0, Ordering::Relaxed);
            core.longest_step.store(0, Ordering::Relaxed);
        }
    }

    pub fn set_steps_max(&self, jump_max: Millis, behind_max: Millis) {
        // Relaxed: lone numbers.
        self.jump_max.store(jump_max.0, Ordering::Relaxed);
        self.behind_max.store(behind_max.0, Ordering::Relaxed);
    }

    pub fn set_doubts(&self, core: usize, doubts: usize) {
        let doubts = u32::try_from(doubts).unwrap_or(u32::MAX);
        // Relaxed: a lone number with one writer.
        self.cores[core].in_doubt.store(doubts, Ordering::Relaxed);
    }

    pub fn has_doubts(&self) -> bool {
        // Relaxed: see `presence`.
        self.cores.iter().any(|core| core.in_doubt.load(Ordering::Relaxed) > 0)
    }

    /// The newest first sample, over all cores.
    pub fn newest_sample(&self) -> Option<UnixMillis> {
        // Relaxed: see `presence`.
        let newest = self.cores.iter().map(|core| core.newest_sample.load(Ordering::Relaxed)).max();
        newest.filter(|newest| *newest > 0).map(UnixMillis)
    }

    pub fn heard(&self) -> HeardSource {
        // Relaxed: see `attach`.
        let weight = Weight(self.weight.load(Ordering::Relaxed));
        let payload = match self.sends_remote_write.load(Ordering::Relaxed) {
            true => Payload::RemoteWrite,
            false => Payload::Other,
        };
        HeardSource { source: self.id, weight, address: **self.address.load(), payload }
    }

    /// The state over all cores.
    pub fn presence(&self) -> Presence {
        // Relaxed: each is a lone number; a tick that sees one of them late sees it next time.
        let traces = |read: fn(&CoreTraces) -> &AtomicU64| {
            self.cores.iter().map(|core| read(core).load(Ordering::Relaxed)).max().unwrap_or(0)
        };
        let last_answer = traces(|core| &core.last_answer_stamp);
        let last_heard = Millis(traces(|core| &core.last_heard));
        let expected = Millis(self.expected_since.load(Ordering::Relaxed));
        let granted = match last_heard < expected {
            true => Millis(self.expected_within.load(Ordering::Relaxed)),
            false => Millis(0),
        };
        Presence {
            last_heard: last_heard.max(expected),
            granted_silence: granted,
            last_answered: Millis(last_answer / 2),
            connected: !matches!(self.attached.load(Ordering::Relaxed), 0 | FORGOTTEN)
                || self.is_behind_balancer.load(Ordering::Relaxed)
                || self.has_ended_connection.load(Ordering::Relaxed),
            ends_connections: false,
            may_reconnect: false,
            in_flight: self.cores.iter().any(|core| core.in_flight.load(Ordering::Relaxed) > 0),
            refused: last_answer % 2 == 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source() -> SourceState {
        let address = SocketAddr::from(([10, 0, 0, 1], 1));
        SourceState::new(SourceId(1), SourceName::Named((*b"a").into()), (Weight(0), address), 2)
    }

    #[test]
    fn a_source_with_a_connection_is_not_forgotten() {
        let source = source();
        let address = SocketAddr::from(([10, 0, 0, 1], 2));
        assert!(source.attach(Weight(5), address));
        assert!(!source.forget());
        assert_eq!(
            source.heard(),
            HeardSource {
                source: SourceId(1),
                weight: Weight(5),
                address,
                payload: Payload::Other
            }
        );
        source.detach();
        assert!(source.forget());
        assert!(!source.attach(Weight(5), address));
        assert!(!source.presence().connected);
    }

    #[test]
    fn one_that_is_passed_on_counts_as_connected_and_is_forgotten_all_the_same() {
        let source = source();
        let address = SocketAddr::from(([10, 0, 0, 1], 2));
        assert!(source.attach(Weight(5), address));
        source.on_shared_connection();
        source.detach();
        assert!(source.presence().connected);
        assert!(source.forget());
    }

    #[test]
    fn one_whose_connection_was_to_end_counts_as_connected_until_it_keeps_one() {
        let source = source();
        assert!(source.attach(Weight(5), ([10, 0, 0, 1], 2).into()));
        source.on_connection(Persistence::Close);
        source.detach();
        assert!(source.presence().connected);
        assert!(source.attach(Weight(5), ([10, 0, 0, 1], 3).into()));
        source.on_connection(Persistence::KeepAlive);
        source.detach();
        assert!(!source.presence().connected);
    }

    #[test]
    fn the_presence_is_the_latest_of_all_cores() {
        let source = source();
        source.on_heard(0, Millis(10));
        source.on_heard(1, Millis(7));
        source.on_sent(1);
        source.on_answered(0, Millis(5), AnswerEffect::Retry);
        let presence = source.presence();
        assert_eq!(presence.last_heard, Millis(10));
        assert!(presence.in_flight && presence.refused && !presence.connected);
        source.on_returned(1);
        source.on_answered(1, Millis(6), AnswerEffect::Done);
        let presence = source.presence();
        assert!(!presence.in_flight && !presence.refused);
    }

    #[test]
    fn a_reading_of_the_clock_is_taken_once_and_from_each_core_in_turn() {
        let source = source();
        assert_eq!((source.take_clock_reading(0), source.clock_offset_ms()), (None, None));
        source.on_clock_reading(0, UnixMillis(70_000), UnixMillis(10_000));
        source.on_clock_reading(1, UnixMillis(9_000), UnixMillis(10_000));
        assert_eq!(source.take_clock_reading(1), Some(-1_000));
        assert_eq!(source.take_clock_reading(1), Some(60_000));
        assert_eq!(source.take_clock_reading(2), None);
        source.set_clock_offset_ms(Some(60_000));
        assert_eq!(source.clock_offset_ms(), Some(60_000));
    }

    #[test]
    fn the_first_sample_is_a_jump_if_the_groups_data_ended_long_before() {
        let at = UnixMillis;
        let progress = |newest| GroupProgress { newest, step_max: Millis(4000), sources: 2 };
        for (from, step) in [
            (None, None),
            (Some(at(30_000)), None),
            (Some(at(26_000)), None),
            (Some(at(25_999)), Some((Millis(4001), at(30_000)))),
        ] {
            let source = source();
            source.go_on_from(from.map(progress));
            assert_eq!(source.on_samples(0, (at(30_000), at(30_000)), None), step.is_some());
            assert_eq!((source.take_step(), source.take_oldest()), (step, Some(at(30_000))));
            assert_eq!(source.take_oldest(), None);
            // From then on its own samples count.
            assert!(!source.on_samples(0, (at(31_000), at(31_000)), None));
            assert_eq!(source.take_step(), Some((Millis(1000), at(31_000))));
        }
    }

    #[test]
    fn a_step_is_long_only_if_no_core_has_seen_anything_in_it() {
        let source = source();
        source.set_steps_max(Millis(2000), Millis(1000));
        let at = UnixMillis;
        assert!(!source.on_samples(0, (at(1000), at(1000)), None), "the first of all");
        assert!(!source.on_samples(1, (at(2000), at(3000)), None));
        assert!(!source.on_samples(0, (at(2000), at(9000)), Some((Millis(2000), at(5000)))));
        assert_eq!(source.take_step(), Some((Millis(2000), at(5000))));
        assert_eq!(source.take_step(), None);
        assert!(
            !source.on_samples(1, (at(3000), at(8000)), Some((Millis(5000), at(8000)))),
            "seen"
        );
        assert!(source.on_samples(0, (at(11_500), at(12_000)), None));
        assert!(source.on_samples(1, (at(11_000), at(20_000)), Some((Millis(7000), at(19_000)))));
        assert_eq!(source.newest_sample(), Some(at(20_000)));
    }
}
