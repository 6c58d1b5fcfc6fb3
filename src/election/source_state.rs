//! The state of a source, written by the cores that it sends to, read by the ticker.
//!
//! Every core has a cache line of its own per source and is its only writer. So 50 shards on all
//! cores cost each request plain stores, and no core waits for another's line.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use crossbeam::utils::CachePadded;

use crate::base::limits::PROMOTION_RESERVED;
use crate::base::time::{Millis, UnixMillis};
use crate::election::credential_log::CredentialLog;
use crate::election::destination_log::DestinationLog;
use crate::election::expiry::Presence;
use crate::election::group_view::HeardSource;
use crate::election::inherited::InheritedSource;
use crate::election::mirror_state::MirrorState;
use crate::election::refusals::RefusalLog;
use crate::election::source::{GroupId, Payload, SourceId, SourceName, Weight};
use crate::wire::http::head::Persistence;

/// Value of `attached` for a forgotten source: no connection may attach any more.
const FORGOTTEN: u32 = u32::MAX;

/// Value of `lost_after` for a source that can't be lost now.
const NEVER: u64 = u64::MAX;

/// Value of a clock's offset, or of a reading of it, that is not there.
const NO_OFFSET: i64 = i64::MIN;

#[derive(Debug)]
pub struct SourceState {
    pub id: SourceId,
    pub name: SourceName,
    /// See [`SourceName::without_port`]. Each tick asks for it.
    pub name_without_port: Arc<str>,
    /// The source's requests that were answered 503.
    pub refusals: RefusalLog,
    pub credentials: CredentialLog,
    pub destinations: DestinationLog,
    pub mirror: MirrorState,
    /// Number of its connections, over all cores; or [`FORGOTTEN`].
    attached: AtomicU32,
    /// A balancer sends its requests, and those of others, over shared connections.
    is_behind_balancer: AtomicBool,
    /// The last answer ended its connection, as the source or a proxy in front of it wanted, or we.
    has_ended_connection: AtomicBool,
    weight: AtomicU64,
    sends_remote_write: AtomicBool,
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
    inherited: ArcSwapOption<InheritedSource>,
    /// The time of its last request when the ticker found it lost.
    lost_at: AtomicU64,
    /// The source's shortest scrape interval; 0: not known.
    interval: AtomicU64,
    is_placed: AtomicBool,
    /// Number of the group in which it has its seat; 0 as long as it never had another one.
    seat: AtomicU64,
    /// Number of censuses in a row in which it lacked too many series of a replica.
    lacked_series: AtomicU32,
    cores: Box<[CachePadded<CoreTraces>]>,
}

/// One core's part. That core alone writes it.
#[derive(Debug)]
struct CoreTraces {
    last_heard: AtomicU64,
    requests: AtomicU64,
    in_flight: AtomicU32,
    /// Time of the last answer times four, plus its [`AnswerEffect`].
    last_answer_stamp: AtomicU64,
    /// The newest sample that was read; 0 if none was.
    newest_sample: AtomicI64,
    /// The last sample's time minus that of its arrival, until the ticker takes it; or
    /// [`NO_OFFSET`].
    clock_reading: AtomicI64,
}

impl CoreTraces {
    fn new() -> CoreTraces {
        CoreTraces {
            last_heard: AtomicU64::new(0),
            requests: AtomicU64::new(0),
            in_flight: AtomicU32::new(0),
            last_answer_stamp: AtomicU64::new(0),
            newest_sample: AtomicI64::new(0),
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
    /// The endpoint has answered 429. Some sources retry.
    Throttled,
}

impl AnswerEffect {
    pub fn of_status(status: u16) -> AnswerEffect {
        match status {
            429 => AnswerEffect::Throttled,
            500.. => AnswerEffect::Retry,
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
            destinations: DestinationLog::default(),
            mirror: MirrorState::default(),
            attached: AtomicU32::new(0),
            is_behind_balancer: AtomicBool::new(false),
            has_ended_connection: AtomicBool::new(false),
            weight: AtomicU64::new(heard.0.0),
            sends_remote_write: AtomicBool::new(false),
            silence_max_elsewhere: AtomicU64::new(PROMOTION_RESERVED.0),
            lost_after: AtomicU64::new(NEVER),
            clock_offset: AtomicI64::new(NO_OFFSET),
            address: ArcSwap::from_pointee(heard.1),
            expected_since: AtomicU64::new(0),
            expected_within: AtomicU64::new(0),
            inherited: ArcSwapOption::empty(),
            lost_at: AtomicU64::new(0),
            interval: AtomicU64::new(0),
            is_placed: AtomicBool::new(false),
            seat: AtomicU64::new(0),
            lacked_series: AtomicU32::new(0),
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
        let stamp = now.0 * 4 + answered as u64;
        // Relaxed: time and kind are one number, so they can't be seen apart.
        self.cores[core].last_answer_stamp.store(stamp, Ordering::Relaxed);
    }

    /// True if its last answer was a 429.
    pub fn is_throttled(&self) -> bool {
        // Relaxed: see `on_answered`.
        let last = self.cores.iter().map(|core| core.last_answer_stamp.load(Ordering::Relaxed));
        last.max().is_some_and(|stamp| stamp % 4 == AnswerEffect::Throttled as u64)
    }

    /// True if it is known which seat it belongs to.
    pub fn is_placed(&self) -> bool {
        // Relaxed: it guards no other data.
        self.is_placed.load(Ordering::Relaxed)
    }

    pub fn on_placed(&self) {
        // Relaxed: see `is_placed`.
        self.is_placed.store(true, Ordering::Relaxed);
    }

    /// The source needs a seat again: another node leads, and has seats of its own.
    pub fn on_place_lost(&self) {
        // Relaxed: see `is_placed`.
        self.is_placed.store(false, Ordering::Relaxed);
    }

    /// False if the source has its seat in another group now, and must be looked up again.
    pub fn is_in(&self, group: GroupId) -> bool {
        // Relaxed: a request that sees it late goes to the same ledger.
        [0, group.0].contains(&self.seat.load(Ordering::Relaxed))
    }

    pub fn on_moved(&self, to: GroupId) {
        // Relaxed: see `is_in`.
        self.seat.store(to.0, Ordering::Relaxed);
    }

    /// The source lacks too many series of a replica. Once may be by chance: a source that has just started has
    /// not scraped all of its targets.
    pub fn lacks_series(&self) -> bool {
        // Relaxed: see `is_placed`.
        self.lacked_series.load(Ordering::Relaxed) > 1
    }

    /// The last census has found that for the first time.
    pub fn may_lack_series(&self) -> bool {
        // Relaxed: see `is_placed`.
        self.lacked_series.load(Ordering::Relaxed) == 1
    }

    pub fn on_overlap_count(&self, lacks_series: bool) {
        // Relaxed: a lone number with one writer.
        let before = self.lacked_series.load(Ordering::Relaxed);
        let now = if lacks_series { (before + 1).min(2) } else { 0 };
        self.lacked_series.store(now, Ordering::Relaxed);
    }

    /// The ticker has found the source lost, which was last heard then.
    pub fn on_lost(&self, last_heard: Millis) {
        // Relaxed: a lone number. A request that came meanwhile is later, and keeps the source live.
        self.lost_at.store(last_heard.0, Ordering::Relaxed);
    }

    /// True if the source was heard, or is expected, and has not been found lost since.
    pub fn is_live(&self) -> bool {
        // Relaxed: see `on_lost`.
        self.presence().last_heard.0 > self.lost_at.load(Ordering::Relaxed)
    }

    /// The shortest interval of its series, if the ledger knows one.
    pub fn interval(&self) -> Option<Millis> {
        // Relaxed: a lone number.
        Some(Millis(self.interval.load(Ordering::Relaxed))).filter(|it| *it > Millis(0))
    }

    pub fn set_interval(&self, interval: Millis) {
        // Relaxed: a lone number. Read first: the line is shared.
        if self.interval() != Some(interval) {
            self.interval.store(interval.0, Ordering::Relaxed);
        }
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

    /// Shortens a silence that is granted to a source which has to come to another process: a source whose
    /// interval is known needs two scrapes, and `expiry`.
    pub fn silence_to_return(&self, granted: Millis, expiry: Millis) -> Millis {
        self.interval().map_or(granted, |interval| granted.min(interval.times(2).after(expiry)))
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

    pub fn on_remote_write(&self) {
        // Relaxed: see `attach`. Read first: the line is shared by all cores.
        if !self.sends_remote_write.load(Ordering::Relaxed) {
            self.sends_remote_write.store(true, Ordering::Relaxed);
        }
    }

    /// A request with a sample of this time has arrived just now.
    pub fn on_sample(&self, core: usize, newest: UnixMillis, unix_now: UnixMillis) {
        let (traces, ahead_ms) = (&self.cores[core], newest.0.saturating_sub(unix_now.0));
        // Relaxed: lone numbers. The ticker takes the reading away; either of two will do.
        let known = traces.newest_sample.load(Ordering::Relaxed);
        traces.newest_sample.store(known.max(newest.min(unix_now).0), Ordering::Relaxed);
        traces.clock_reading.store(ahead_ms.max(NO_OFFSET + 1), Ordering::Relaxed);
    }

    /// A reading of its clock since the last call: sample time minus time of arrival. The cores
    /// take turns, so that one shard with a backlog does not speak for all.
    pub fn take_clock_reading(&self, turn: u64) -> Option<i64> {
        let from = (turn % self.cores.len().max(1) as u64) as usize;
        let of = |core: &CachePadded<CoreTraces>| {
            // Relaxed: see `on_sample`.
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

    /// The newest sample, over all cores. One from the future counts as of its arrival.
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
            last_answered: Millis(last_answer / 4),
            connected: !matches!(self.attached.load(Ordering::Relaxed), 0 | FORGOTTEN)
                || self.is_behind_balancer.load(Ordering::Relaxed)
                || self.has_ended_connection.load(Ordering::Relaxed),
            ends_connections: false,
            may_reconnect: false,
            in_flight: self.cores.iter().any(|core| core.in_flight.load(Ordering::Relaxed) > 0),
            refused: last_answer % 4 != AnswerEffect::Done as u64,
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
        source.on_sample(0, UnixMillis(70_000), UnixMillis(10_000));
        source.on_sample(1, UnixMillis(9_000), UnixMillis(10_000));
        assert_eq!(source.take_clock_reading(1), Some(-1_000));
        assert_eq!(source.take_clock_reading(1), Some(60_000));
        assert_eq!(source.take_clock_reading(2), None);
        source.set_clock_offset_ms(Some(60_000));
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
        assert_eq!(source.silence_to_return(granted, expiry), granted);
        source.set_interval(Millis(15_000));
        assert_eq!(source.silence_to_return(granted, expiry), Millis(35_000));
    }
}
