//! Decides which of the records that were read may be sent now, and when a failed one is retried.
//!
//! With `out_of_order: refused`, a record starts only when no earlier record that may still be
//! repeated shares a series with it or comes from another source. A record may be repeated until
//! the mark covers it, not just until it is answered. So after a crash, at most `max_in_flight`
//! records are repeated, no two of them share a series, and no repetition brings an older sample
//! behind a newer one.
//!
//! A change of source is always a barrier, even without common series. This keeps the order of
//! samples across a failover.
//!
//! With `out_of_order: allowed`, any record may start, fresh ones first.

use std::collections::VecDeque;

use crate::base::limits::RETRY_AFTER_MAX;
use crate::base::out_of_order::OutOfOrder;
use crate::base::source_key::SourceKey;
use crate::base::time::{Millis, UnixMillis};
use crate::queue::format::{RecordMeta, Sequence};
use crate::wire::remote_write::series_set::SeriesSet;
use crate::wire::remote_write::write_request::WriteRequest;

/// Settings of a queue's sender.
#[derive(Clone, Copy, Debug)]
pub struct SendSettings {
    pub out_of_order: OutOfOrder,
    /// Requests that may be in flight at once, and that a crash may repeat.
    pub in_flight_max: usize,
    pub backoff_min: Millis,
    pub backoff_max: Millis,
}

/// The state of one record in the sender. `Paused` holds the time of its next retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SendStage {
    Waiting,
    InFlight,
    Paused(Millis),
    /// Sent or dropped, but not yet covered by the mark.
    Ended,
}

/// A record that the sender has read from the queue, with its retry state.
#[derive(Debug)]
struct PendingRecord {
    sequence: Sequence,
    source: SourceKey,
    time: UnixMillis,
    series: SeriesSet,
    /// This record may start only when the mark has reached this sequence.
    waits_for: Sequence,
    stage: SendStage,
    /// The attempts started so far, including the one in flight.
    tries: u32,
    /// `None` once the record has ended.
    request: Option<WriteRequest>,
}

/// Schedules the sending and retrying of the records that were read from a queue.
#[derive(Debug)]
pub struct Dispatch {
    settings: SendSettings,
    backoff: Backoff,
    in_order: VecDeque<PendingRecord>,
    /// Records handed out before their turn; only with `out_of_order: allowed`.
    fresh: VecDeque<PendingRecord>,
    /// The mark: all records up to this one have been sent or dropped.
    sent_mark: Sequence,
    /// The endpoint's `Retry-After` forbids any request before this time.
    retry_after_until: Millis,
}

impl Dispatch {
    /// Creates an empty scheduler. `seed` randomizes the backoff.
    pub fn new(rule: SendSettings, seed: u64) -> Dispatch {
        Dispatch {
            backoff: Backoff::new(rule.backoff_min, rule.backoff_max, seed),
            settings: SendSettings { in_flight_max: rule.in_flight_max.max(1), ..rule },
            in_order: VecDeque::new(),
            fresh: VecDeque::new(),
            sent_mark: Sequence(0),
            retry_after_until: Millis(0),
        }
    }

    /// Returns whether a record that is read now could start at once.
    pub fn can_start(&self) -> bool {
        self.settings.out_of_order == OutOfOrder::Allowed
            || self.started() < self.settings.in_flight_max
    }

    /// Returns whether the order depends on the records' series; if not, [`SeriesSet::Unknown`]
    /// will do.
    pub fn needs_series(&self) -> bool {
        self.settings.out_of_order == OutOfOrder::Refused && self.settings.in_flight_max > 1
    }

    /// Adds the next record of the queue. Records must be added in order.
    pub fn on_read(&mut self, meta: RecordMeta, request: WriteRequest, series: SeriesSet) {
        let last = self.in_order.back().map_or(Sequence(0), |item| item.sequence);
        assert!(meta.sequence > last, "records are read in order");
        let meets =
            |item: &&PendingRecord| item.source != meta.source || item.series.overlaps(&series);
        let behind = match self.settings.out_of_order {
            OutOfOrder::Refused => self.in_order.iter().rev().find(meets).map(|item| item.sequence),
            OutOfOrder::Allowed => None,
        };
        self.in_order.push_back(PendingRecord::new(
            meta,
            request,
            series,
            behind.unwrap_or_default(),
        ));
    }

    /// Adds a record that overtakes the backlog; only with `out_of_order: allowed`.
    pub fn on_fresh(&mut self, meta: RecordMeta, request: WriteRequest) {
        assert!(self.settings.out_of_order == OutOfOrder::Allowed, "the order counts");
        self.fresh.push_back(PendingRecord::new(meta, request, SeriesSet::Unknown, Sequence(0)));
    }

    /// Returns the next request that may be sent now. It is in flight until [`Dispatch::on_ended`]
    /// or [`Dispatch::on_failed`].
    pub fn poll_start(&mut self, now: Millis) -> Option<(Sequence, WriteRequest)> {
        if self.is_paused(now) {
            return None;
        }
        let has_slot = self.started() < self.settings.in_flight_max;
        let first = self.in_order.front().map_or(Sequence(u64::MAX), |item| item.sequence);
        let may_start = |item: &&mut PendingRecord| match item.stage {
            SendStage::Waiting => has_slot && item.waits_for < first,
            SendStage::Paused(until) => until <= now,
            SendStage::InFlight | SendStage::Ended => false,
        };
        let item = self.fresh.iter_mut().chain(&mut self.in_order).find(may_start)?;
        item.stage = SendStage::InFlight;
        item.tries = item.tries.saturating_add(1);
        Some((item.sequence, item.request.clone()?))
    }

    /// Reports that a record was sent, or dropped for good.
    pub fn on_ended(&mut self, sequence: Sequence) {
        if let Some(item) = self.item(sequence) {
            (item.stage, item.request) = (SendStage::Ended, None);
        }
        self.drop_finished();
    }

    /// Schedules another try after a backoff. `retry_after`, if the endpoint gave one, holds back
    /// all other records too.
    pub fn on_failed(&mut self, sequence: Sequence, retry_after: Option<Millis>, now: Millis) {
        let tries = self.item(sequence).map_or(1, |item| item.tries);
        let mut until = now.after(self.backoff.pause(tries));
        if let Some(asked) = retry_after {
            let asked = now.after(asked.min(RETRY_AFTER_MAX));
            self.retry_after_until = self.retry_after_until.max(asked);
            // Spread the retries: several senders may have been given the same time.
            until = until.max(asked.after(self.backoff.jitter(self.settings.backoff_min)));
        }
        if let Some(item) = self.item(sequence) {
            item.stage = SendStage::Paused(until);
        }
        self.drop_finished();
    }

    /// Handles a change of the endpoint's address. Waiting records are due at once, because backoff
    /// and `Retry-After` applied to the old address. Requests in flight are unaffected.
    pub fn on_address_changed(&mut self) {
        self.retry_after_until = Millis(0);
        for item in self.fresh.iter_mut().chain(&mut self.in_order) {
            if let SendStage::Paused(until) = &mut item.stage {
                (*until, item.tries) = (Millis(0), 0);
            }
        }
    }

    /// Advances the mark: all records up to `sequence` have been sent, or dropped to make room.
    /// Returns whether the mark has moved.
    pub fn advance_sent_mark(&mut self, sequence: Sequence) -> bool {
        let is_news = sequence > self.sent_mark;
        self.sent_mark = self.sent_mark.max(sequence);
        self.drop_finished();
        is_news
    }

    /// Returns whether a finished record is not yet covered by the persisted send position.
    pub fn waits_for_mark(&self) -> bool {
        self.in_order.iter().any(|item| item.stage == SendStage::Ended)
    }

    /// Forgets the records that no longer restrict which other records may be sent.
    fn drop_finished(&mut self) {
        let sent_mark = self.sent_mark;
        // Requests in flight stay even when their records were dropped: later records must not
        // overtake them.
        self.in_order.retain(|item| item.sequence > sent_mark || item.stage == SendStage::InFlight);
        if self.settings.out_of_order == OutOfOrder::Allowed {
            self.in_order.retain(|item| item.stage != SendStage::Ended);
            self.fresh.retain(|item| item.stage != SendStage::Ended);
        }
    }

    /// Returns the next time after `now` at which [`Dispatch::poll_start`] may have a request.
    pub fn due(&self, now: Millis) -> Option<Millis> {
        let due = self.items().filter_map(|item| match item.stage {
            SendStage::Waiting => Some(self.retry_after_until),
            SendStage::Paused(until) => Some(until.max(self.retry_after_until)),
            SendStage::InFlight | SendStage::Ended => None,
        });
        due.filter(|due| *due > now).min()
    }

    /// Returns whether the endpoint's `Retry-After` forbids any request now.
    pub fn is_paused(&self, now: Millis) -> bool {
        now < self.retry_after_until
    }

    /// Returns the backoff after `tries` failures, for a record that is tracked elsewhere.
    pub fn pause_after(&mut self, tries: u32) -> Millis {
        self.backoff.pause(tries)
    }

    /// Returns a pending record's metadata, or `None` if it is finished or was dropped to make
    /// room.
    pub fn meta(&self, sequence: Sequence) -> Option<RecordMeta> {
        let item =
            self.items().find(|it| it.sequence == sequence && it.stage != SendStage::Ended)?;
        Some(RecordMeta { sequence, time: item.time, source: item.source })
    }

    pub fn is_in_flight(&self, sequence: Sequence) -> bool {
        self.items().any(|item| item.sequence == sequence && item.stage == SendStage::InFlight)
    }

    pub fn in_flight(&self) -> usize {
        self.items().filter(|item| item.stage == SendStage::InFlight).count()
    }

    /// Returns the arrival time of the oldest unsent record, fresh ones not counted.
    pub fn oldest(&self) -> Option<UnixMillis> {
        let unsent = self.in_order.iter().filter(|item| item.stage != SendStage::Ended);
        unsent.map(|item| item.time).min()
    }

    /// Counts the records that have started, and so may be repeated after a crash.
    fn started(&self) -> usize {
        self.items().filter(|item| item.stage != SendStage::Waiting).count()
    }

    fn items(&self) -> impl Iterator<Item = &PendingRecord> {
        self.fresh.iter().chain(&self.in_order)
    }

    fn item(&mut self, sequence: Sequence) -> Option<&mut PendingRecord> {
        self.fresh.iter_mut().chain(&mut self.in_order).find(|item| item.sequence == sequence)
    }
}

impl PendingRecord {
    fn new(
        meta: RecordMeta,
        request: WriteRequest,
        series: SeriesSet,
        waits_for: Sequence,
    ) -> PendingRecord {
        let RecordMeta { sequence, time, source } = meta;
        let (stage, tries, request) = (SendStage::Waiting, 0, Some(request));
        PendingRecord { sequence, source, time, series, waits_for, stage, tries, request }
    }
}

/// Exponential backoff with jitter, between `min_backoff` and `max_backoff`.
#[derive(Debug)]
pub struct Backoff {
    min: Millis,
    max: Millis,
    random_state: u64,
}

impl Backoff {
    /// `max` must be at least `min`. `seed` should differ between processes, so that senders that
    /// failed together don't retry together.
    pub fn new(min: Millis, max: Millis, seed: u64) -> Backoff {
        Backoff { min, max, random_state: seed }
    }

    /// Returns the backoff after `tries` attempts (at least 1): a random time in the upper half of
    /// a range that doubles with each attempt, clamped to the two bounds.
    pub fn pause(&mut self, tries: u32) -> Millis {
        let doubled = self.min.times(1_u64.checked_shl(tries).unwrap_or(u64::MAX));
        let most = doubled.min(self.max);
        let least = Millis(most.0 / 2).max(self.min);
        least.after(self.jitter(most.since(least)))
    }

    /// Returns a random time up to `most`.
    pub fn jitter(&mut self, most: Millis) -> Millis {
        // A linear congruential generator is random enough to spread retries.
        self.random_state =
            self.random_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        Millis((self.random_state >> 33) % most.0.saturating_add(1).max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::remote_write::protocol::Protocol;

    const RULE: SendSettings = SendSettings {
        out_of_order: OutOfOrder::Refused,
        in_flight_max: 4,
        backoff_min: Millis(30),
        backoff_max: Millis(5000),
    };

    fn meta(sequence: u64, source: u64) -> RecordMeta {
        let (sequence, time) = (Sequence(sequence), UnixMillis(sequence as i64));
        RecordMeta { sequence, time, source: SourceKey(source) }
    }

    fn request() -> WriteRequest {
        WriteRequest::new(Vec::new(), 0, Protocol::V1)
    }

    fn dispatch(rule: SendSettings, records: &[(u64, &[u64])]) -> Dispatch {
        let mut dispatch = Dispatch::new(rule, 1);
        for (number, (source, series)) in (1..).zip(records) {
            dispatch.on_read(meta(number, *source), request(), SeriesSet::of(series.to_vec()));
        }
        dispatch
    }

    fn started(dispatch: &mut Dispatch, now: u64) -> Vec<u64> {
        let next = || dispatch.poll_start(Millis(now)).map(|(sequence, _)| sequence.0);
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn what_has_no_series_in_common_goes_at_once_and_the_rest_when_it_is_covered() {
        let mut all = dispatch(RULE, &[(1, &[1, 2]), (1, &[3]), (1, &[2, 4]), (1, &[5])]);
        assert_eq!(started(&mut all, 0), [1, 2, 4]);
        all.on_ended(Sequence(1));
        assert_eq!(started(&mut all, 0), [0_u64; 0], "after a crash it would be repeated");
        all.advance_sent_mark(Sequence(1));
        assert_eq!(started(&mut all, 0), [3]);
    }

    #[test]
    fn a_change_of_the_source_is_a_barrier() {
        let mut all = dispatch(RULE, &[(1, &[1]), (2, &[2]), (2, &[3]), (1, &[4])]);
        for expected in [&[1][..], &[2, 3], &[4]] {
            assert_eq!(started(&mut all, 0), expected);
            expected.iter().for_each(|number| all.on_ended(Sequence(*number)));
            all.advance_sent_mark(Sequence(expected[expected.len() - 1]));
        }
        assert_eq!((all.oldest(), all.due(Millis(0))), (None, None));
    }

    #[test]
    fn no_more_go_than_may_be_repeated() {
        let rule = SendSettings { in_flight_max: 2, ..RULE };
        let mut all = dispatch(rule, &[(1, &[1]), (1, &[2]), (1, &[3]), (1, &[4])]);
        assert_eq!(started(&mut all, 0), [1, 2]);
        all.on_ended(Sequence(2));
        assert_eq!(started(&mut all, 0), [0_u64; 0], "the first holds the mark");
        all.on_failed(Sequence(1), None, Millis(100));
        assert_eq!(started(&mut all, 129), [0_u64; 0]);
        let due = all.due(Millis(129)).expect("it is tried again");
        assert!((130..=160).contains(&due.0), "{due:?}");
        assert_eq!(started(&mut all, due.0), [1]);
        all.on_ended(Sequence(1));
        all.advance_sent_mark(Sequence(2));
        assert_eq!(started(&mut all, 200), [3, 4]);
    }

    #[test]
    fn the_endpoint_says_when_it_wants_more_but_not_next_week() {
        let mut all = dispatch(RULE, &[(1, &[1]), (1, &[2])]);
        assert_eq!(all.poll_start(Millis(0)).map(|it| it.0), Some(Sequence(1)));
        all.on_failed(Sequence(1), Some(Millis(20_000)), Millis(0));
        assert_eq!(started(&mut all, 19_999), [0_u64; 0]);
        assert_eq!(started(&mut all, 20_030), [1, 2]);
        all.on_failed(Sequence(1), Some(Millis(u64::MAX)), Millis(20_100));
        assert_eq!(started(&mut all, 20_100 + RETRY_AFTER_MAX.0 + 30), [1]);
    }

    #[test]
    fn an_endpoint_in_another_place_gets_all_at_once_and_in_order() {
        let mut all = dispatch(RULE, &[(1, &[1]), (1, &[2]), (1, &[1]), (1, &[3])]);
        assert_eq!(started(&mut all, 0), [1, 2, 4]);
        all.on_failed(Sequence(1), Some(Millis(20_000)), Millis(0));
        all.on_failed(Sequence(4), None, Millis(0));
        assert_eq!(started(&mut all, 10), [0_u64; 0]);
        all.on_address_changed();
        assert_eq!(started(&mut all, 10), [1, 4], "and 2 is under way to where it was");
        all.on_failed(Sequence(1), None, Millis(10));
        assert!(all.due(Millis(10)) <= Some(Millis(10 + 30 + 30)), "as after a first failure");
        assert_eq!(started(&mut all, 100), [1]);
        all.on_ended(Sequence(1));
        all.advance_sent_mark(Sequence(1));
        assert_eq!(started(&mut all, 100), [3]);
    }

    #[test]
    fn what_was_dropped_is_not_begun_and_what_is_under_way_is_waited_for() {
        let mut all =
            dispatch(SendSettings { in_flight_max: 1, ..RULE }, &[(1, &[1]), (1, &[1]), (1, &[1])]);
        assert_eq!(started(&mut all, 0), [1]);
        all.advance_sent_mark(Sequence(2));
        assert_eq!(started(&mut all, 0), [0_u64; 0]);
        all.on_ended(Sequence(1));
        assert_eq!(started(&mut all, 0), [3]);
    }

    #[test]
    fn where_the_order_is_free_what_is_fresh_goes_first() {
        let rule = SendSettings { out_of_order: OutOfOrder::Allowed, in_flight_max: 2, ..RULE };
        let mut all = dispatch(rule, &[(1, &[1]), (2, &[1]), (1, &[1])]);
        assert!(!all.needs_series());
        assert_eq!(started(&mut all, 0), [1, 2]);
        all.on_fresh(meta(90, 1), request());
        all.on_ended(Sequence(2));
        assert_eq!(started(&mut all, 0), [90]);
        all.on_ended(Sequence(90));
        assert_eq!(started(&mut all, 0), [3]);
        assert_eq!((all.in_flight(), all.oldest()), (2, Some(UnixMillis(1))));
    }

    #[test]
    fn pauses_double_up_to_the_longest_and_differ() {
        let mut backoff = Backoff::new(Millis(30), Millis(5000), 7);
        let ranges = [(1, 30, 60), (2, 60, 120), (5, 480, 960), (8, 2500, 5000), (99, 2500, 5000)];
        for (tries, least, most) in ranges {
            let pauses: std::collections::BTreeSet<u64> =
                (0..200).map(|_| backoff.pause(tries).0).collect();
            let ends = (*pauses.first().expect("some"), *pauses.last().expect("some"));
            assert!(ends.0 >= least && ends.1 <= most, "{tries}: {ends:?}");
            assert!(pauses.len() > 15, "{tries}: {pauses:?}");
        }
        let mut fixed = Backoff::new(Millis(9), Millis(9), 7);
        assert_eq!([1, 2, 70].map(|tries| fixed.pause(tries)), [Millis(9); 3]);
        assert_eq!(Backoff::new(Millis(0), Millis(0), 1).pause(1), Millis(0));
    }
}
