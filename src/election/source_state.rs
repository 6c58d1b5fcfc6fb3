//! The state of a source, written by the cores that serve it and read by the ticker.
//!
//! Each core has its own cache line per source, and is that line's only writer. So even with 50
//! shards spread over all cores, a request costs only plain stores, without contention.
//!
//! Each change that the election, the ledger or the gossip acts on rings the group's [`Bell`].

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU32, AtomicU64, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use crossbeam::utils::CachePadded;

use crate::base::limits::{RESTART_PROMOTION_GRACE, UP_TIMEOUT};
use crate::base::time::{Millis, UnixMillis};
use crate::election::agenda::{Bell, Duty};
use crate::election::clock_offset::ClockBasis;
use crate::election::expiry::{Path, Presence};
use crate::election::group_view::HeardSource;
use crate::election::inherited::InheritedSource;
use crate::election::mirror_state::MirrorState;
use crate::election::refusals::RefusalLog;
use crate::election::source::{
    Certainty, Disproof, GroupId, Payload, SourceId, SourceName, TargetsFate, Weight,
};
use crate::election::start::PublishedStart;
use crate::election::tenant_hints::{CredentialLog, DestinationLog};
use crate::runtime::published::Published;
use crate::wire::http::head::Persistence;
use crate::wire::remote_write::announcement::{BodyKind, Intent};
use crate::wire::remote_write::samples::Reading;

/// Value of `attached_connections` for a forgotten source: no connection may attach any more.
const ATTACHED_FORGOTTEN: u32 = u32::MAX;

/// Marks a missing clock offset or clock reading.
const NO_OFFSET: i64 = i64::MIN;

/// Value of `last_up_at` while the source is not known to send `up`.
const NO_UP: i64 = i64::MIN;

/// The state of a source that all threads share: its connections, activity and timeouts.
#[derive(Debug)]
pub struct SourceState {
    pub id: SourceId,
    pub name: SourceName,
    /// Caches [`SourceName::without_port`], which every tick needs.
    pub name_without_port: Arc<str>,
    /// The source's requests that were answered 503.
    pub refusals: RefusalLog,
    /// Fingerprints of the source's credentials, to warn if they differ from a replica's.
    pub credentials: CredentialLog,
    /// The URLs that the source writes to, to warn if they differ from a replica's.
    pub destinations: DestinationLog,
    /// In mirror mode, whether the source also reaches the leader.
    pub mirror: MirrorState,
    /// Number of its connections, over all cores; or [`ATTACHED_FORGOTTEN`].
    attached_connections: AtomicU32,
    requests: RequestFacts,
    address: ArcSwap<SocketAddr>,
    findings: TickerFindings,
    placement: Placement,
    takeover: Takeover,
    /// The clock offset in milliseconds as read from `up` or inherited, or [`NO_OFFSET`].
    clock_offset: Published<i64>,
    /// The clock offset as read from other samples, or [`NO_OFFSET`].
    guessed_offset: Published<i64>,
    /// How far the first `up` was ahead of its arrival; at least 0. It caps `guessed_offset`.
    first_up_ahead_ms: AtomicI64,
    /// Arrival of the last `up` in Unix milliseconds, to within a second; or [`NO_UP`].
    last_up_at: AtomicI64,
    cores: Box<[CachePadded<CoreActivity>]>,
    bell: Arc<Bell>,
}

/// The facts that the source's requests have shown. The cores write them.
#[derive(Debug, Default)]
struct RequestFacts {
    weight: Published<Weight>,
    /// The source's requests arrive over a load balancer's shared connections.
    is_behind_balancer: Published<bool>,
    /// The latest request ends its connection, whether the source, a proxy or this node asked for it.
    has_ended_connection: Published<bool>,
    path: Published<Path>,
    /// The best of its requests to this process. `None` before the first.
    certainty: Published<Option<Certainty>>,
    disproof: Published<Option<Disproof>>,
    sends_remote_write: Published<bool>,
    /// The source has sent this process a request that only reads, or one with data of any kind.
    has_read: Published<bool>,
    has_written: Published<bool>,
    /// The data was recognised as metrics, and so is not from a scanner.
    has_sent_metrics: Published<bool>,
    /// The `User-Agent` of the latest remote write names a program without a database.
    is_agent: Published<bool>,
    /// The source has sent remote write, merged or not; and data in another protocol.
    has_announced_write: Published<bool>,
    has_sent_other: Published<bool>,
    /// The source has sent results of recording rules, or alerts.
    has_rules: Published<bool>,
    /// An endpoint has taken some of its samples since the timeline last looked.
    was_accepted: Published<bool>,
}

/// The ticker's findings about the source. A time or span of 0 is not known.
#[derive(Debug, Default)]
struct TickerFindings {
    /// The current silence timeout. 0 while the source can't be lost.
    lost_after: Published<Millis>,
    /// The silence timeout that the next leader should apply to this source.
    failover_timeout: Published<Millis>,
    /// The longest usual pause between its requests.
    usual_pause: Published<Millis>,
    /// Time of the source's last request, as of when it was last found lost.
    lost_at: Published<Millis>,
    /// Since when the source has been live without a break; 0 while it is lost.
    live_since: Published<Millis>,
    first_live_at: Published<Millis>,
    start: Published<PublishedStart>,
}

/// The ledger's findings, from comparing the source with the others of its group.
#[derive(Debug, Default)]
struct Placement {
    /// The source's shortest scrape interval; 0: not known.
    interval: Published<Millis>,
    /// The seat that the source belongs to has been determined.
    is_placed: Published<bool>,
    /// Id of the seat that the source was moved to; 0 if it was never moved.
    seat: Published<u64>,
    targets_fate: Published<TargetsFate>,
    /// Consecutive overlap counts in which the source lacked too many of a replica's series.
    lacking_series_streak: Published<u8>,
}

/// The source's past with another leader, or with the process before a restart.
#[derive(Debug, Default)]
struct Takeover {
    /// The start and the length of the grace period in which the source may reconnect to this node.
    expected_since: Published<Millis>,
    expected_within: Published<Millis>,
    inherited: ArcSwapOption<InheritedSource>,
}

/// A source's activity on one core. Only that core writes it.
#[derive(Debug, Default)]
struct CoreActivity {
    last_heard: AtomicU64,
    requests: AtomicU64,
    /// The requests with data that were acknowledged unread, and the time of the last.
    discarded: AtomicU64,
    discarded_at: AtomicU64,
    in_flight: AtomicU32,
    /// When a request last stopped being in flight. Its response is recorded a little later.
    last_returned: AtomicU64,
    /// Time of the last response times four, plus its [`SenderReaction`].
    last_answer_stamp: AtomicU64,
    /// Timestamp of the newest sample seen; 0 if there was none.
    newest_sample: AtomicI64,
    /// The last sample's timestamp minus its arrival time; [`NO_OFFSET`] once the ticker has taken
    /// it.
    clock_reading: AtomicI64,
}

impl CoreActivity {
    fn new() -> CoreActivity {
        CoreActivity { clock_reading: AtomicI64::new(NO_OFFSET), ..CoreActivity::default() }
    }

    /// Takes a sample that has just arrived as a sign of the source's progress and of its clock.
    fn on_sample(&self, time: UnixMillis, unix_now: UnixMillis) {
        self.on_progress(time, unix_now);
        let ahead_ms = time.0.saturating_sub(unix_now.0);
        // Relaxed: it guards no other data. If this races with the ticker, either reading will do.
        self.clock_reading.store(ahead_ms.max(NO_OFFSET + 1), Ordering::Relaxed);
    }

    fn on_progress(&self, time: UnixMillis, unix_now: UnixMillis) {
        // Relaxed: the value has one writer and guards no other data.
        let known = self.newest_sample.load(Ordering::Relaxed);
        self.newest_sample.store(known.max(time.min(unix_now).0), Ordering::Relaxed);
    }
}

/// How a source is expected to react to a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SenderReaction {
    /// The source does not retry.
    Done,
    /// The source backs off and retries.
    Retry,
    /// The endpoint has answered 429. Some sources retry.
    Throttled,
}

impl SenderReaction {
    pub fn of_status(status: u16) -> SenderReaction {
        match status {
            429 => SenderReaction::Throttled,
            500.. => SenderReaction::Retry,
            _ => SenderReaction::Done,
        }
    }
}

impl SourceState {
    pub fn new(
        id: SourceId,
        name: SourceName,
        heard: (Weight, SocketAddr),
        cores: usize,
        bell: Arc<Bell>,
    ) -> SourceState {
        SourceState {
            id,
            name_without_port: name.without_port().into(),
            name,
            refusals: RefusalLog::default(),
            credentials: CredentialLog::default(),
            destinations: DestinationLog::default(),
            mirror: MirrorState::default(),
            attached_connections: AtomicU32::new(0),
            requests: RequestFacts { weight: Published::new(heard.0), ..RequestFacts::default() },
            address: ArcSwap::from_pointee(heard.1),
            findings: TickerFindings {
                failover_timeout: Published::new(RESTART_PROMOTION_GRACE),
                ..TickerFindings::default()
            },
            placement: Placement::default(),
            takeover: Takeover::default(),
            clock_offset: Published::new(NO_OFFSET),
            guessed_offset: Published::new(NO_OFFSET),
            first_up_ahead_ms: AtomicI64::new(0),
            last_up_at: AtomicI64::new(NO_UP),
            cores: (0..cores).map(|_| CachePadded::new(CoreActivity::new())).collect(),
            bell,
        }
    }

    /// Attaches a connection. Returns false if the source was removed and must be looked up again.
    pub fn attach(&self, weight: Weight, address: SocketAddr) -> bool {
        // AcqRel: a thread that forgets the source must see all attached connections, and the other
        // way round.
        let attached_connections =
            self.attached_connections.try_update(Ordering::AcqRel, Ordering::Acquire, |count| {
                (count != ATTACHED_FORGOTTEN).then(|| count + 1)
            });
        if attached_connections.is_err() {
            return false;
        }
        self.requests.weight.set(weight);
        self.address.store(Arc::new(address));
        self.bell.ring();
        true
    }

    /// Detaches a connection that has closed, or now carries another source.
    pub fn detach(&self) {
        // AcqRel: see `attach`.
        let before = self.attached_connections.fetch_sub(1, Ordering::AcqRel);
        assert!(before != 0 && before != ATTACHED_FORGOTTEN, "detached more often than attached");
        self.bell.ring();
    }

    /// Records that the source uses a shared connection, so its own connection state is unknown.
    pub fn on_shared_connection(&self) {
        self.bell.publish(&self.requests.is_behind_balancer, true);
    }

    /// Records whether a request ends its connection. If so, being disconnected until the next
    /// request is not held against the source.
    pub fn on_connection(&self, persistence: Persistence) {
        // A source that is identified by its connection cannot come back.
        let has_ended =
            persistence == Persistence::Close && !matches!(self.name, SourceName::Connection(..));
        self.bell.publish(&self.requests.has_ended_connection, has_ended);
    }

    /// Records the way of a request.
    pub fn on_path(&self, path: Path) {
        self.requests.path.set(path);
    }

    /// Records that nodes have come or gone. A source that was lost before has not lost its connections to that.
    pub fn on_members_changed(&self) {
        if self.is_live() && self.requests.path.get() == Path::Relayed {
            self.bell.publish(&self.requests.path, Path::Interrupted);
        }
    }

    /// Marks the source as forgotten, if no connection is attached.
    pub fn forget(&self) -> bool {
        // AcqRel: see `attach`.
        let before = self.attached_connections.compare_exchange(
            0,
            ATTACHED_FORGOTTEN,
            Ordering::AcqRel,
            Ordering::Acquire,
        );
        matches!(before, Ok(_) | Err(ATTACHED_FORGOTTEN))
    }

    pub fn is_forgotten(&self) -> bool {
        // Relaxed: it never changes back, and guards no other data.
        self.attached_connections.load(Ordering::Relaxed) == ATTACHED_FORGOTTEN
    }

    /// Records a complete request.
    pub fn on_heard(&self, core: usize, now: Millis) {
        let traces = &self.cores[core];
        // Relaxed: the values have one writer and guard no other data.
        traces.last_heard.store(now.0, Ordering::Relaxed);
        traces.requests.store(traces.requests.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        self.bell.ring();
    }

    /// Returns the best of its requests to this process. `None`: it is known only from records.
    pub fn certainty(&self) -> Option<Certainty> {
        self.requests.certainty.get()
    }

    pub fn on_certainty(&self, certainty: Certainty) {
        // If two cores race, the next request mends it.
        if self.certainty() < Some(certainty) {
            self.requests.disproof.set(None);
            self.bell.publish(&self.requests.certainty, Some(certainty));
        }
    }

    /// Records that the source stands for no sender, until a request shows otherwise.
    pub fn on_disproved(&self, disproof: Disproof) {
        self.requests.certainty.set(Some(Certainty::Guessed));
        self.bell.publish(&self.requests.disproof, Some(disproof));
    }

    pub fn disproof(&self) -> Option<Disproof> {
        self.requests.disproof.get()
    }

    /// Returns when its last request reached this process. A source that is only expected has none.
    pub fn last_request(&self) -> Option<Millis> {
        // Relaxed: see `on_heard`.
        let last = self.cores.iter().map(|core| core.last_heard.load(Ordering::Relaxed)).max();
        last.filter(|it| *it > 0).map(Millis)
    }

    /// Returns whether it has not pushed since a new leader began to [expect](Self::expect) it.
    pub fn is_only_expected(&self) -> bool {
        self.last_request().unwrap_or_default() < self.presence().last_heard
    }

    pub fn targets_fate(&self) -> TargetsFate {
        self.placement.targets_fate.get()
    }

    pub fn set_targets_fate(&self, fate: TargetsFate) {
        self.bell.publish(&self.placement.targets_fate, fate);
    }

    /// Counts a standby's request that is acknowledged without being kept.
    pub fn on_discarded(&self, core: usize, now: Millis) {
        let CoreActivity { discarded, discarded_at, .. } = &*self.cores[core];
        // Relaxed: the values have one writer and guard no other data.
        discarded.store(discarded.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        discarded_at.store(now.0, Ordering::Relaxed);
        self.bell.ring();
    }

    /// Returns the number of discarded requests, and the time of the last.
    pub fn discarded(&self) -> (u64, Millis) {
        // Relaxed: see `on_discarded`.
        let count = self.cores.iter().map(|it| it.discarded.load(Ordering::Relaxed)).sum();
        let last = self.cores.iter().map(|it| it.discarded_at.load(Ordering::Relaxed)).max();
        (count, Millis(last.unwrap_or(0)))
    }

    /// Counts a request as in flight to the endpoint.
    pub fn on_sent(&self, core: usize) {
        let in_flight = &self.cores[core].in_flight;
        // Relaxed: a counter with one writer.
        in_flight.store(in_flight.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        self.bell.ring();
    }

    /// Ends an in-flight request, whether it got a response or was abandoned.
    pub fn on_returned(&self, core: usize, now: Millis) {
        let CoreActivity { in_flight, last_returned, .. } = &*self.cores[core];
        // Release: whoever sees the end of the flight also sees its time. Both have one writer.
        last_returned.store(now.0, Ordering::Relaxed);
        in_flight.store(in_flight.load(Ordering::Relaxed) - 1, Ordering::Release);
        self.bell.ring();
    }

    pub fn on_answered(&self, core: usize, now: Millis, answered: SenderReaction) {
        let stamp = now.0 * 4 + answered as u64;
        // Relaxed: the time and the sender's expected reaction share one atomic, so they always
        // match.
        self.cores[core].last_answer_stamp.store(stamp, Ordering::Relaxed);
        self.bell.ring();
    }

    /// Returns whether the last response to the source was a 429.
    pub fn is_throttled(&self) -> bool {
        // Relaxed: see `on_answered`.
        let last = self.cores.iter().map(|core| core.last_answer_stamp.load(Ordering::Relaxed));
        last.max().is_some_and(|stamp| stamp % 4 == SenderReaction::Throttled as u64)
    }

    /// Returns whether the source's seat has been determined.
    pub fn is_placed(&self) -> bool {
        self.placement.is_placed.get()
    }

    /// Records that the source's seat has been determined.
    pub fn on_placed(&self) {
        self.bell.publish(&self.placement.is_placed, true);
    }

    /// Marks the source's seat as undetermined, because another node now leads and assigns seats.
    pub fn clear_placement(&self) {
        self.bell.publish(&self.placement.is_placed, false);
    }

    /// Returns false if the source has moved to another seat, and must be looked up again.
    pub fn is_in_seat(&self, group: GroupId) -> bool {
        // A request that sees a stale value still reaches the same ledger.
        [0, group.0].contains(&self.placement.seat.get())
    }

    /// Records that the source has moved to the seat `to`.
    pub fn on_moved(&self, to: GroupId) {
        self.bell.publish(&self.placement.seat, to.0);
    }

    /// Returns whether two overlap counts in a row found the source lacking a replica's series. One
    /// is not enough: a source that has just started has not scraped all of its targets.
    pub fn lacks_series(&self) -> bool {
        self.placement.lacking_series_streak.get() > 1
    }

    /// Returns whether only the last overlap count found the source lacking series.
    pub fn may_lack_series(&self) -> bool {
        self.placement.lacking_series_streak.get() == 1
    }

    /// Records whether the latest comparison found the source lacking too many of a replica's
    /// series.
    pub fn on_overlap_count(&self, lacks_series: bool) {
        let streak = &self.placement.lacking_series_streak;
        self.bell.publish(streak, if lacks_series { (streak.get() + 1).min(2) } else { 0 });
    }

    /// Marks the source as lost. `last_heard` is the time of its last request.
    pub fn on_lost(&self, last_heard: Millis) {
        // A concurrent request has a later time, and keeps the source live.
        self.bell.publish(&self.findings.lost_at, last_heard);
    }

    /// True if the source was heard, or is expected, and has not been found lost since.
    pub fn is_live(&self) -> bool {
        self.presence().last_heard > self.findings.lost_at.get()
    }

    /// Returns the source's shortest scrape interval, if the ledger knows it.
    pub fn interval(&self) -> Option<Millis> {
        Some(self.placement.interval.get()).filter(|it| *it > Millis(0))
    }

    pub fn set_interval(&self, interval: Millis) {
        self.bell.publish(&self.placement.interval, interval);
    }

    /// Returns the number of complete requests on all cores.
    pub fn requests(&self) -> u64 {
        // Relaxed: the values guard no other data.
        self.cores.iter().map(|core| core.requests.load(Ordering::Relaxed)).sum()
    }

    /// Returns the silence timeout as of the last tick, or `None` if the source could not be lost
    /// then.
    pub fn lost_after(&self) -> Option<Millis> {
        Some(self.findings.lost_after.get()).filter(|it| *it > Millis(0))
    }

    /// Records the ticker's finding. A loss starts the failback delay again.
    pub fn on_checked(&self, is_live: bool, now: Millis) {
        let TickerFindings { live_since, first_live_at, .. } = &self.findings;
        if is_live != self.live_since().is_some() {
            live_since.set(if is_live { now } else { Millis(0) });
            if first_live_at.get() == Millis(0) {
                first_live_at.set(now);
            }
            self.bell.ring_for(Duty::Ledger);
        }
    }

    /// Returns when the source last appeared or came back. `None` while it is lost.
    pub fn live_since(&self) -> Option<Millis> {
        Some(self.findings.live_since.get()).filter(|it| *it > Millis(0))
    }

    /// Returns the time between the source's first and last request to this process.
    pub fn heard_for(&self) -> Millis {
        let first = Some(self.findings.first_live_at.get()).filter(|it| *it > Millis(0));
        first.map_or(Millis(0), |it| self.presence().last_heard.since(it))
    }

    /// Returns whether the source has been back for less than `delay`.
    pub fn awaits_failback(&self, delay: Millis, now: Millis) -> bool {
        now.since(self.live_since().unwrap_or(now)) < delay
    }

    pub fn start(&self) -> PublishedStart {
        self.findings.start.get()
    }

    pub fn set_start(&self, start: PublishedStart) {
        if self.findings.start.set(start) {
            self.bell.ring_for(Duty::Ledger);
        }
    }

    /// Returns whether the source has sent results of recording rules, or alerts.
    pub fn has_rules(&self) -> bool {
        self.requests.has_rules.get()
    }

    pub fn on_rule_result(&self) {
        self.bell.publish(&self.requests.has_rules, true);
    }

    /// Returns whether the source has been silent for longer than its timeout.
    pub fn is_lost(&self, now: Millis) -> bool {
        self.lost_after().is_some_and(|after| self.presence().silence(now) >= after)
    }

    pub fn set_lost_after(&self, after: Option<Millis>) {
        self.findings.lost_after.set(after.unwrap_or_default());
    }

    /// Returns the silence timeout for a new leader to use, since it will not know the source's
    /// pauses.
    pub fn failover_timeout(&self) -> Millis {
        self.findings.failover_timeout.get()
    }

    /// Returns the grace period for a source to reach a new process: `granted`, capped at two
    /// scrape intervals, or two batches, plus `expiry` if the interval is known.
    pub fn reconnect_grace_period(&self, granted: Millis, expiry: Millis) -> Millis {
        let round = self.interval().map(|it| it.max(self.batch_wait()));
        round.map_or(granted, |round| granted.min(round.times(2).after(expiry)))
    }

    /// Returns how long an agent may keep a sample for its next batch. A collector can scrape each
    /// 15 s, and push once a minute.
    pub fn batch_wait(&self) -> Millis {
        if self.is_agent() { self.findings.usual_pause.get() } else { Millis(0) }
    }

    pub fn set_usual_pause(&self, pause: Millis) {
        self.findings.usual_pause.set(pause);
    }

    pub fn set_failover_timeout(&self, silence_max: Millis) {
        if self.findings.failover_timeout.set(silence_max) {
            self.bell.ring_for(Duty::Gossip);
        }
    }

    /// Gives a source that was sending to another node `silence_max` to reach this node.
    pub fn expect(&self, now: Millis, silence_max: Millis) {
        self.takeover.expected_within.set(silence_max);
        self.takeover.expected_since.set(now);
        self.bell.ring();
    }

    /// Records that an endpoint has taken samples of this source.
    pub fn on_accepted(&self) {
        self.requests.was_accepted.set(true);
    }

    /// Returns whether an endpoint has taken samples of this source since the last call.
    pub fn take_accepted(&self) -> bool {
        self.requests.was_accepted.set(false)
    }

    /// Stores a summary from another process. If two cores race, either summary will do.
    pub fn on_inherited(&self, inherited: InheritedSource) {
        let merged = match self.takeover.inherited.load().as_deref() {
            Some(before) => inherited.after(before),
            None => inherited,
        };
        self.takeover.inherited.store(Some(Arc::new(merged)));
    }

    /// Returns the source's state as reported by another leader, or by the process before a
    /// restart.
    pub fn inherited(&self) -> Option<Arc<InheritedSource>> {
        self.takeover.inherited.load_full()
    }

    pub fn forget_inherited(&self) {
        self.takeover.inherited.store(None);
    }

    /// Returns whether another leader or an earlier process has reported this source recently:
    /// within `span`, or within the time for which the source may be silent, if that is longer.
    pub fn was_inherited_within(&self, span: Millis, now: Millis) -> bool {
        let inherited = self.takeover.inherited.load();
        inherited
            .as_ref()
            .is_some_and(|it| now.since(it.inherited_at) < span.max(it.summary.silence_max))
    }

    /// Records a request's intent. Returns whether it is the source's first of that kind.
    pub fn on_intent(&self, intent: Intent) -> bool {
        let RequestFacts { has_sent_metrics, has_read, has_written, .. } = &self.requests;
        if intent == Intent::Metrics {
            has_sent_metrics.set(true);
        }
        self.bell.publish(if intent == Intent::Read { has_read } else { has_written }, true)
    }

    pub fn has_sent_metrics(&self) -> bool {
        self.requests.has_sent_metrics.get()
    }

    /// Records the protocol of a request with data.
    pub fn on_body(&self, kind: BodyKind) {
        let RequestFacts { has_sent_other, has_announced_write, .. } = &self.requests;
        self.bell.publish(
            if kind == BodyKind::Other { has_sent_other } else { has_announced_write },
            true,
        );
    }

    pub fn has_sent_remote_write(&self) -> bool {
        self.requests.has_announced_write.get() || self.requests.sends_remote_write.get()
    }

    /// Returns whether the source has sent data that is not remote write.
    pub fn has_sent_other(&self) -> bool {
        self.requests.has_sent_other.get()
    }

    pub fn set_agent(&self, is_agent: bool) {
        self.requests.is_agent.set(is_agent);
    }

    /// Returns whether the source has no database, by its `User-Agent` or by sending no remote write.
    pub fn is_agent(&self) -> bool {
        self.requests.is_agent.get() || self.has_sent_other() && !self.has_sent_remote_write()
    }

    pub fn is_writer(&self) -> bool {
        self.requests.has_written.get() || self.requests.sends_remote_write.get()
    }

    /// Returns whether the source has sent requests, but never any data.
    pub fn is_reader(&self) -> bool {
        self.requests.has_read.get() && !self.is_writer()
    }

    pub fn on_remote_write(&self) {
        self.bell.publish(&self.requests.sends_remote_write, true);
    }

    /// Reads the source's clock and progress from a request that has just arrived.
    ///
    /// An exporter may set its own timestamps, but `up` has the scraper's. So once a source has sent
    /// `up`, no other sample counts. Until then the middle sample does.
    pub fn on_decoded(&self, core: usize, reading: &Reading, unix_now: UnixMillis) {
        let Some(middle) = reading.samples.get(reading.samples.len() / 2) else { return };
        match (reading.last_up, self.last_up_at()) {
            (Some(up), _) => self.on_up(core, up, unix_now),
            (None, None) => self.cores[core].on_sample(middle.time, unix_now),
            // Otherwise a source that has lost its last target would exceed `--max-lag` for good.
            (None, Some(at)) if at.after(UP_TIMEOUT) < unix_now => {
                self.cores[core].on_progress(middle.time, unix_now);
            }
            (None, Some(_)) => {}
        }
        self.bell.ring();
    }

    /// Records the first timestamp of a request that is forwarded without decoding. No `up` is seen
    /// in such requests, so any sample counts again.
    pub fn on_unread(&self, core: usize, first: UnixMillis, unix_now: UnixMillis) {
        if self.last_up_at().is_some() {
            // Relaxed: `NO_UP` guards no other data.
            self.last_up_at.store(NO_UP, Ordering::Relaxed);
        }
        self.cores[core].on_sample(first, unix_now);
        self.bell.ring();
    }

    fn on_up(&self, core: usize, up: UnixMillis, unix_now: UnixMillis) {
        let before = self.last_up_at();
        if before.is_none() {
            // Relaxed: the store to `last_up_at` publishes these values.
            let ahead_ms = up.0.saturating_sub(unix_now.0).max(0);
            self.first_up_ahead_ms.store(ahead_ms, Ordering::Relaxed);
            self.cores.iter().for_each(|it| it.clock_reading.store(NO_OFFSET, Ordering::Relaxed));
        }
        // Coarse: all cores share the cache line.
        if before.is_none_or(|at| at.0.abs_diff(unix_now.0) >= 1000) {
            // Release: see `last_up_at`.
            self.last_up_at.store(unix_now.0, Ordering::Release);
        }
        self.cores[core].on_sample(up, unix_now);
    }

    fn last_up_at(&self) -> Option<UnixMillis> {
        // Acquire: a thread that sees the first `up` sees its cap, and no reading from before it.
        let at = self.last_up_at.load(Ordering::Acquire);
        (at != NO_UP).then_some(UnixMillis(at))
    }

    /// Returns which samples the clock readings currently come from.
    pub fn clock_basis(&self) -> ClockBasis {
        if self.last_up_at().is_some() { ClockBasis::Up } else { ClockBasis::AnySample }
    }

    /// Takes a new clock reading: sample timestamp minus arrival time. `turn` rotates through the
    /// cores, so that one shard with a backlog does not dominate.
    pub fn take_clock_reading(&self, turn: u64) -> Option<i64> {
        let from = (turn % self.cores.len().max(1) as u64) as usize;
        let of = |core: &CachePadded<CoreActivity>| {
            // Relaxed: see `CoreActivity::on_sample`.
            let ahead_ms = core.clock_reading.swap(NO_OFFSET, Ordering::Relaxed);
            (ahead_ms != NO_OFFSET).then_some(ahead_ms)
        };
        self.cores[from..].iter().chain(&self.cores[..from]).find_map(of)
    }

    pub fn has_clock_reading(&self) -> bool {
        // Relaxed: see `CoreActivity::on_sample`.
        self.cores.iter().any(|core| core.clock_reading.load(Ordering::Relaxed) != NO_OFFSET)
    }

    /// Returns the estimated clock offset, if known. Positive means that the source's clock is
    /// ahead. A few seconds below zero are normal, because samples wait to be sent.
    pub fn clock_offset_ms(&self) -> Option<i64> {
        match (load_offset(&self.guessed_offset), self.clock_basis()) {
            (None, _) => load_offset(&self.clock_offset),
            (guessed, ClockBasis::AnySample) => guessed,
            // The guess may be an exporter's clock, and an estimate from `up` takes two scrapes.
            (Some(guessed), ClockBasis::Up) => {
                // Relaxed: see `on_up`.
                Some(guessed.min(self.first_up_ahead_ms.load(Ordering::Relaxed)))
            }
        }
    }

    /// Publishes the ticker's estimate. A guess or an inherited offset stays until `up` has given
    /// an estimate.
    pub fn on_clock_estimate(&self, offset_ms: Option<i64>, basis: ClockBasis) {
        match (basis, offset_ms) {
            (ClockBasis::Up, None) => {}
            (ClockBasis::Up, Some(_)) => self.set_clock_offset_ms(offset_ms),
            (ClockBasis::AnySample, _) => {
                self.guessed_offset.set(offset_ms.unwrap_or(NO_OFFSET));
                self.clock_offset.set(NO_OFFSET);
            }
        }
    }

    pub fn set_clock_offset_ms(&self, offset_ms: Option<i64>) {
        self.clock_offset.set(offset_ms.unwrap_or(NO_OFFSET));
        self.guessed_offset.set(NO_OFFSET);
    }

    /// Returns the newest sample timestamp on any core. Future timestamps are capped at their
    /// arrival.
    pub fn newest_sample(&self) -> Option<UnixMillis> {
        // Relaxed: see `presence`.
        let newest = self.cores.iter().map(|core| core.newest_sample.load(Ordering::Relaxed)).max();
        newest.filter(|newest| *newest > 0).map(UnixMillis)
    }

    /// Returns the source as its latest request showed it.
    pub fn heard(&self) -> HeardSource {
        let weight = self.requests.weight.get();
        let payload = match self.requests.sends_remote_write.get() {
            true => Payload::RemoteWrite,
            false => Payload::Other,
        };
        HeardSource { source: self.id, weight, address: **self.address.load(), payload }
    }

    /// Combines the source's activity on all cores into a snapshot.
    pub fn presence(&self) -> Presence {
        // Acquire: pairs with `on_returned`, so that a wait for the endpoint never looks like silence.
        let in_flight = self.cores.iter().any(|core| core.in_flight.load(Ordering::Acquire) > 0);
        // Relaxed: the other values are independent, and the next tick corrects a stale read.
        let traces = |read: fn(&CoreActivity) -> &AtomicU64| {
            self.cores.iter().map(|core| read(core).load(Ordering::Relaxed)).max().unwrap_or(0)
        };
        let last_answer = traces(|core| &core.last_answer_stamp);
        let last_heard = Millis(traces(|core| &core.last_heard));
        let expected = self.takeover.expected_since.get();
        let granted = match last_heard < expected {
            true => self.takeover.expected_within.get(),
            false => Millis(0),
        };
        Presence {
            last_heard: last_heard.max(expected),
            grace_period: granted,
            last_answered: Millis((last_answer / 4).max(traces(|core| &core.last_returned))),
            connected: !matches!(
                self.attached_connections.load(Ordering::Relaxed),
                0 | ATTACHED_FORGOTTEN
            ) || self.requests.is_behind_balancer.get()
                || self.requests.has_ended_connection.get(),
            ends_connections: false,
            path: self.requests.path.get(),
            in_flight,
            refused: last_answer % 4 != SenderReaction::Done as u64,
        }
    }
}

fn load_offset(offset: &Published<i64>) -> Option<i64> {
    Some(offset.get()).filter(|it| *it != NO_OFFSET)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::remote_write::protocol::{Protocol, STALE_MARKER};
    use crate::wire::remote_write::samples::SampleReader;
    use crate::wire::remote_write::series::SeriesHasher;
    use crate::wire::remote_write::v1::{Sample, WriteRequestBuilder};

    /// Hands the source a request with these names, timestamps and values, which arrives at `now`.
    fn push(source: &SourceState, samples: &[(&str, i64, f64)], now: i64) {
        let mut request = WriteRequestBuilder::new();
        for &(name, timestamp_ms, value) in samples {
            request.push(&[("__name__", name)], &[Sample { value, timestamp_ms }]);
        }
        let mut reader = SampleReader::new(SeriesHasher::new(1));
        let reading = reader.read(Protocol::V1, &request.finish(), &[], 1 << 20);
        source.on_decoded(0, &reading.expect("well-formed"), UnixMillis(now));
    }

    fn source() -> SourceState {
        let address = SocketAddr::from(([10, 0, 0, 1], 1));
        let (name, bell) = (SourceName::Named((*b"a").into()), Arc::new(Bell::new(GroupId(1))));
        SourceState::new(SourceId(1), name, (Weight(0), address), 2, bell)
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
        source.on_answered(0, Millis(5), SenderReaction::Retry);
        let presence = source.presence();
        assert_eq!(presence.last_heard, Millis(10));
        assert!(presence.in_flight && presence.refused && !presence.connected);
        source.on_returned(1, Millis(6));
        source.on_answered(1, Millis(6), SenderReaction::Done);
        let presence = source.presence();
        assert!(!presence.in_flight && !presence.refused);
    }

    #[test]
    fn a_long_flight_is_no_silence_before_its_response_is_recorded() {
        let source = source();
        source.on_heard(0, Millis(10));
        source.on_sent(0);
        source.on_returned(0, Millis(30_000));
        assert_eq!(source.presence().silence(Millis(30_001)), Millis(1));
    }

    #[test]
    fn a_reading_of_the_clock_is_taken_once_and_from_each_core_in_turn() {
        let source = source();
        assert_eq!((source.take_clock_reading(0), source.clock_offset_ms()), (None, None));
        source.on_unread(0, UnixMillis(70_000), UnixMillis(10_000));
        source.on_unread(1, UnixMillis(9_000), UnixMillis(10_000));
        assert_eq!(source.take_clock_reading(1), Some(-1_000));
        assert_eq!(source.take_clock_reading(1), Some(60_000));
        assert_eq!(source.take_clock_reading(2), None);
        source.set_clock_offset_ms(Some(60_000));
        assert_eq!(source.clock_offset_ms(), Some(60_000));
    }

    #[test]
    fn once_a_source_has_sent_up_no_other_sample_shows_its_clock_or_its_progress() {
        let source = source();
        let seen = || (source.take_clock_reading(0), source.newest_sample().map(|it| it.0));
        let marker = f64::from_bits(STALE_MARKER);
        push(&source, &[("up", 1, marker), ("a", 900, 1.0), ("b", 2, 1.0)], 1_000);
        assert_eq!(seen(), (Some(-100), Some(900)), "without `up`, the middle sample counts");
        push(&source, &[("up", 2_000, 0.0), ("a", 99_000, 1.0), ("b", 3, 1.0)], 9_000);
        assert_eq!(seen(), (Some(-7_000), Some(2_000)));
        push(&source, &[("a", 99_000, 1.0)], 10_000);
        assert_eq!(seen(), (None, Some(2_000)));
        let later = 10_000 + UP_TIMEOUT.0 as i64;
        push(&source, &[("a", later, 1.0)], later);
        assert_eq!(seen(), (None, Some(later)), "it has no targets any more");
        source.on_unread(0, UnixMillis(later + 1), UnixMillis(later + 2));
        assert_eq!(seen(), (Some(-1), Some(later + 1)));
    }

    #[test]
    fn the_first_up_overrules_a_guessed_offset_at_once_and_not_an_inherited_one() {
        for (up, offset_ms) in [(900, 0), (60_000, 59_000), (900_000, 120_000)] {
            let source = source();
            source.on_unread(1, UnixMillis(121_000), UnixMillis(1_000));
            source.on_clock_estimate(Some(120_000), ClockBasis::AnySample);
            push(&source, &[("up", up, 1.0)], 1_000);
            source.on_clock_estimate(None, ClockBasis::Up);
            assert_eq!(source.clock_offset_ms(), Some(offset_ms));
            assert_eq!(source.take_clock_reading(1), Some(up - 1_000));
        }
        // After a restart, `up` is as old as the backlog.
        let source = source();
        source.set_clock_offset_ms(Some(60_000));
        push(&source, &[("up", 1_000, 1.0)], 300_000);
        assert_eq!(source.clock_offset_ms(), Some(60_000));
    }

    #[test]
    fn a_source_that_was_found_lost_is_live_again_with_its_next_request() {
        let source = source();
        assert!(!source.is_live(), "it has not been heard");
        source.on_heard(0, Millis(1000));
        source.on_lost(Millis(1000));
        assert!(!source.is_live());
        source.on_heard(1, Millis(9000));
        source.on_lost(Millis(1000));
        assert!(source.is_live(), "the ticker was late");
    }

    #[test]
    fn a_source_whose_interval_is_known_gets_two_scrapes_and_the_expiry_to_return() {
        let (source, granted, expiry) = (source(), Millis(90_000), Millis(5_000));
        assert_eq!(source.reconnect_grace_period(granted, expiry), granted);
        source.set_interval(Millis(15_000));
        assert_eq!(source.reconnect_grace_period(granted, expiry), Millis(35_000));
    }
}
