//! Requests that a core keeps for a hand-over: delivered, in doubt, held.
//!
//! Bodies stay as received. Decoding every body to serve the one failover a week would cost a core;
//! they are read only when a hand-over asks.

use std::collections::{BTreeMap, VecDeque};

use crate::base::limits::{
    BEAT, DOUBT_FORGOTTEN, DOUBTS_MAX, LISTED_LATEST_MAX, LONE_SOURCE_SPAN_MIN,
};
use crate::base::time::{Millis, Nanos, UnixMillis};
use crate::election::group_view::Epoch;
use crate::election::source::SourceId;
use crate::handover::low_mark::LowMark;
use crate::wire::remote_write::write_request::WriteRequest;

#[derive(Clone, Debug)]
pub struct KeptRequest {
    /// When its last byte was read.
    pub arrived: Nanos,
    pub request: WriteRequest,
}

/// Kept requests in the order of arrival.
#[derive(Debug, Default)]
struct RequestLog {
    requests: VecDeque<KeptRequest>,
    bytes: usize,
}

impl RequestLog {
    fn push(&mut self, kept: KeptRequest) {
        self.bytes += bytes_of(&kept);
        self.requests.push_back(kept);
    }

    fn pop(&mut self) -> Option<KeptRequest> {
        let kept = self.requests.pop_front()?;
        self.bytes -= bytes_of(&kept);
        Some(kept)
    }

    fn since(&self) -> Option<Nanos> {
        self.requests.front().map(|kept| kept.arrived)
    }

    fn release(&mut self, mark: Nanos, released: &mut impl FnMut(KeptRequest)) {
        while self.since().is_some_and(|since| since < mark) {
            self.pop().into_iter().for_each(&mut *released);
        }
        if self.requests.capacity() > 64 && self.requests.len() < self.requests.capacity() / 4 {
            self.requests.shrink_to(self.requests.len() * 2);
        }
    }
}

pub(super) fn bytes_of(kept: &KeptRequest) -> usize {
    kept.request.bytes_allocated() + size_of::<KeptRequest>()
}

/// The end of a request to the endpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryOutcome {
    Acknowledged,
    /// The endpoint will never take it (4xx).
    Rejected,
    /// The endpoint may have stored it: no answer, or a 5xx.
    Doubtful,
    Unsent,
}

impl DeliveryOutcome {
    /// True if sending the request again would make no difference.
    pub fn is_certain(self) -> bool {
        match self {
            DeliveryOutcome::Acknowledged | DeliveryOutcome::Rejected => true,
            DeliveryOutcome::Doubtful | DeliveryOutcome::Unsent => false,
        }
    }

    /// The outcome at two endpoints together. If one may lack the request, both get it again. If
    /// one has it and the other will never take it, it is done with.
    pub fn and(self, other: DeliveryOutcome) -> DeliveryOutcome {
        match (self, other) {
            (DeliveryOutcome::Unsent, DeliveryOutcome::Unsent) => DeliveryOutcome::Unsent,
            (DeliveryOutcome::Doubtful | DeliveryOutcome::Unsent, _)
            | (_, DeliveryOutcome::Doubtful | DeliveryOutcome::Unsent) => DeliveryOutcome::Doubtful,
            (DeliveryOutcome::Acknowledged, _) | (_, DeliveryOutcome::Acknowledged) => {
                DeliveryOutcome::Acknowledged
            }
            (DeliveryOutcome::Rejected, DeliveryOutcome::Rejected) => DeliveryOutcome::Rejected,
        }
    }
}

/// A request that the endpoint may have stored without saying so.
#[derive(Clone, Debug)]
struct DoubtfulRequest {
    kept: KeptRequest,
    first_sample: Option<UnixMillis>,
    last_try: Millis,
    is_gathered: bool,
}

/// A request of the promoted source on its way to the endpoint.
#[derive(Debug)]
pub struct SentRequest {
    pub kept: KeptRequest,
    /// `None`: the timestamps were not read.
    pub first_sample: Option<UnixMillis>,
}

/// Sources whose held requests a hand-over needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HeldWanted {
    Of(Vec<SourceId>),
    /// But for these, and for those that have come after `newest`.
    AllBut {
        sources: Vec<SourceId>,
        newest: SourceId,
    },
    All,
}

/// Kept requests of one core, for a hand-over.
#[derive(Clone, Debug, Default)]
pub struct GatheredRequests {
    /// Acknowledged by the endpoint, whatever their source.
    pub delivered: Vec<KeptRequest>,
    /// Perhaps stored by the endpoint.
    pub doubts: Vec<KeptRequest>,
    /// Pushed by standbys.
    pub held: Vec<(SourceId, Vec<KeptRequest>)>,
}

/// All requests that one core keeps for one group.
#[derive(Debug, Default)]
pub struct GroupRequests {
    delivered: RequestLog,
    doubts: Vec<DoubtfulRequest>,
    held: BTreeMap<SourceId, RequestLog>,
    /// The sum over `held`: each request asks for it several times.
    held_bytes: usize,
    in_flight: usize,
    gather_request: Option<(Epoch, HeldWanted)>,
    /// Arrival of each source's last held request that a hand-over was given.
    gathered_until: BTreeMap<SourceId, Nanos>,
    /// Arrival of each source's last held request that a hand-over has sent, or skipped.
    sent_until: BTreeMap<SourceId, Nanos>,
    low_mark: LowMark,
    low_mark_source: Option<SourceId>,
    /// Arrival of the last request that another source than this one has delivered.
    delivered_by_others_until: Nanos,
    is_alone: bool,
    keeps_nothing: bool,
    /// Bytes delivered and not kept since the last beat.
    unkept_bytes: usize,
}

impl GroupRequests {
    /// A request of the promoted source goes to the endpoint unfiltered.
    pub fn on_sent(&mut self, source: SourceId, first: Option<UnixMillis>) {
        if self.low_mark_source != Some(source) {
            self.low_mark_source = Some(source);
            self.low_mark = LowMark::default();
            let last = self.delivered.requests.back().map(|kept| kept.arrived);
            self.delivered_by_others_until = last.unwrap_or_default();
        }
        self.in_flight += 1;
        if let Some(first) = first {
            self.low_mark.on_sent(first);
        }
    }

    /// The endpoint has answered for good: stored, or never to be stored.
    pub fn on_acknowledged(&mut self, sent: SentRequest, now: Millis) {
        self.in_flight -= 1;
        if let Some(first) = sent.first_sample {
            self.low_mark.on_acknowledged(first, now);
        }
        // A source that is told to try again sends the same bytes again.
        if !self.doubts.is_empty() {
            self.doubts.retain(|doubt| !doubt.kept.request.has_same_body(&sent.kept.request));
        }
        self.delivered.push(sent.kept);
    }

    /// A delivered request is not kept. The caller says so in the group's [`DeliveredBounds`].
    ///
    /// [`DeliveredBounds`]: crate::election::delivered_bounds::DeliveredBounds
    pub fn on_unkept(&mut self, first: Option<UnixMillis>, bytes: usize, now: Millis) {
        self.in_flight -= 1;
        self.unkept_bytes += bytes;
        if let Some(first) = first {
            self.low_mark.on_acknowledged(first, now);
        }
    }

    /// True if a request with this outcome need not be kept. A request in doubt must be made
    /// certain; and while there are doubts, this may be one of them, sent again.
    pub fn may_forget(&self, outcome: DeliveryOutcome) -> bool {
        outcome.is_certain() && self.doubts.is_empty()
    }

    /// The endpoint may have stored the request: it has not answered, or with a 5xx. The low mark
    /// needs its first sample, so `look` reads that if nothing has before. True: an older doubt had
    /// to be forgotten for it.
    pub fn on_doubtful(
        &mut self,
        sent: SentRequest,
        now: Millis,
        look: impl FnOnce(&WriteRequest) -> Option<UnixMillis>,
    ) -> bool {
        self.in_flight -= 1;
        let SentRequest { kept, first_sample: first } = sent;
        if let Some(first) = first {
            self.low_mark.on_failed(first);
        }
        let first = first.or_else(|| look(&kept.request));
        if let Some(doubt) =
            self.doubts.iter_mut().find(|it| it.kept.request.has_same_body(&kept.request))
        {
            doubt.last_try = now;
            return false;
        }
        self.doubts.push(DoubtfulRequest {
            kept,
            first_sample: first,
            last_try: now,
            is_gathered: false,
        });
        let is_full = self.doubts.len() > DOUBTS_MAX;
        if is_full {
            let oldest = self.doubts.iter().enumerate().min_by_key(|(_, doubt)| doubt.last_try);
            let place = oldest.map_or(0, |(place, _)| place);
            self.doubts.remove(place);
        }
        is_full
    }

    /// Keeps a standby's request.
    pub fn hold(&mut self, source: SourceId, kept: KeptRequest) {
        self.held_bytes += bytes_of(&kept);
        self.held.entry(source).or_default().push(kept);
    }

    /// A hand-over asks for the kept requests. A later hand-over replaces an earlier one.
    pub fn on_gather(&mut self, epoch: Epoch, wanted: HeldWanted) {
        if self.gather_request.as_ref().is_none_or(|(asked, _)| *asked < epoch) {
            self.gather_request = Some((epoch, wanted));
        }
    }

    /// The answer to a hand-over, once nothing is in flight.
    pub fn poll_gathered(&mut self) -> Option<(Epoch, GatheredRequests)> {
        let (epoch, wanted) = self.gather_request.take_if(|_| self.in_flight == 0)?;
        Some((epoch, self.gather(&wanted)))
    }

    fn gather(&mut self, wanted: &HeldWanted) -> GatheredRequests {
        let is_wanted = |source: &SourceId| match wanted {
            HeldWanted::All => true,
            HeldWanted::Of(sources) => sources.contains(source),
            HeldWanted::AllBut { sources, newest } => !sources.contains(source) && source <= newest,
        };
        self.doubts.iter_mut().for_each(|doubt| doubt.is_gathered = true);
        let last = |log: &RequestLog| log.requests.back().map_or(Nanos(0), |kept| kept.arrived);
        self.gathered_until = self.held.iter().map(|(source, log)| (*source, last(log))).collect();
        self.gathered_until.retain(|source, _| is_wanted(source));
        let held = self.held.iter().filter(|(source, _)| is_wanted(source));
        GatheredRequests {
            delivered: self.delivered.requests.iter().cloned().collect(),
            doubts: self.doubts.iter().map(|doubt| doubt.kept.clone()).collect(),
            held: held.map(|(id, log)| (*id, log.requests.iter().cloned().collect())).collect(),
        }
    }

    /// The gathered requests have been replayed. The doubts among them are certain now, and the new
    /// source's held requests are sent or skipped. Later ones stay: the new source may have been
    /// replaced meanwhile.
    pub fn on_replayed(&mut self, to: Option<SourceId>) {
        self.doubts.retain(|doubt| !doubt.is_gathered);
        let gathered = std::mem::take(&mut self.gathered_until);
        self.sent_until.extend(gathered.iter());
        self.sent_until.retain(|source, _| self.held.contains_key(source));
        let Some((source, until)) = to.and_then(|to| gathered.get_key_value(&to)) else { return };
        if let Some(log) = self.held.get_mut(source) {
            log.release(Nanos(until.0 + 1), &mut drop);
        }
        self.on_held_released();
    }

    fn on_held_released(&mut self) {
        self.held.retain(|_, log| !log.requests.is_empty());
        self.held_bytes = self.held.values().map(|log| log.bytes).sum();
    }

    /// True while a source has to send a request again.
    pub fn has_doubts(&self, now: Millis) -> bool {
        self.doubts.iter().any(|doubt| now.since(doubt.last_try) < DOUBT_FORGOTTEN)
    }

    /// True if this is another try of a request in doubt. It takes no more memory, and only it can free some.
    pub fn is_in_doubt(&self, request: &WriteRequest) -> bool {
        self.doubts.iter().any(|doubt| doubt.kept.request.has_same_body(request))
    }

    /// Number of requests in doubt.
    pub fn doubts(&self) -> usize {
        self.doubts.len()
    }

    /// The oldest first sample of `source` that this core has lately seen delivered, or that is not
    /// delivered yet. See [`LowMark::mark`].
    pub fn low_mark(&mut self, source: SourceId, now: Millis, span: Millis) -> Option<UnixMillis> {
        if self.low_mark_source != Some(source) {
            return None;
        }
        // A source tries again within seconds. One that does not has cut its samples into other
        // requests.
        let is_alive = |doubt: &&DoubtfulRequest| now.since(doubt.last_try) < DOUBT_FORGOTTEN;
        let doubts =
            self.doubts.iter().filter(is_alive).filter_map(|doubt| doubt.first_sample).min();
        [self.low_mark.mark(now, span), doubts].into_iter().flatten().min()
    }

    /// Releases the requests that came before `mark`, and gives them to `released`.
    pub fn release(&mut self, mark: Nanos, released: impl FnMut(KeptRequest)) {
        self.release_but_of(&[], mark, released);
    }

    /// Releases the requests that came before `mark`, but for the held ones of these sources.
    pub fn release_but_of(
        &mut self,
        spared: &[SourceId],
        mark: Nanos,
        mut released: impl FnMut(KeptRequest),
    ) {
        self.delivered.release(mark, &mut released);
        if self.held_since().is_none_or(|since| since >= mark) {
            return;
        }
        for (_, log) in self.held.iter_mut().filter(|(source, _)| !spared.contains(source)) {
            log.release(mark, &mut released);
        }
        self.on_held_released();
    }

    /// The latest requests that are kept of a source: the held ones, or the delivered ones if it is promoted.
    pub fn latest_of(&self, source: SourceId, is_promoted: bool) -> Vec<WriteRequest> {
        let log = match is_promoted && self.low_mark_source == Some(source) {
            true => Some((&self.delivered, self.delivered_by_others_until)),
            false => self.held.get(&source).map(|log| (log, Nanos(0))),
        };
        let latest = log.into_iter().flat_map(|(log, others_until)| {
            let latest = log.requests.iter().rev().take(LISTED_LATEST_MAX);
            latest.take_while(move |kept| kept.arrived > others_until)
        });
        latest.map(|kept| kept.request.clone()).collect()
    }

    /// Takes out all that is held of a source and was not sent. The source has its place elsewhere.
    pub fn take_held(&mut self, source: SourceId) -> Vec<KeptRequest> {
        self.gathered_until.remove(&source);
        let sent = self.sent_until.remove(&source).unwrap_or_default();
        let held = self.held.remove(&source).map(|log| log.requests).unwrap_or_default();
        self.on_held_released();
        held.into_iter().filter(|kept| kept.arrived > sent).collect()
    }

    /// Takes in whether the group has only one source. Then nobody holds samples that need to be
    /// compared with its deliveries. To be called at every beat.
    pub fn set_alone(&mut self, is_alone: bool, bytes_max: usize) {
        let beats = (LONE_SOURCE_SPAN_MIN.0 / BEAT.0) as usize;
        let unkept_bytes = std::mem::take(&mut self.unkept_bytes);
        self.is_alone = is_alone;
        self.keeps_nothing &= is_alone && unkept_bytes.saturating_mul(beats) > bytes_max;
    }

    /// True if a lone source delivers too much to be kept for a useful time. Then none of it is
    /// kept, see [`GroupRequests::on_unkept`].
    pub fn keeps_nothing(&self) -> bool {
        self.keeps_nothing
    }

    /// Drops delivered requests of a lone source until they take `bytes_max` at most, and all of
    /// them if the rest does not reach back [`LONE_SOURCE_SPAN_MIN`]. Returns the time since which
    /// all are there, if any were dropped.
    pub fn drop_delivered(&mut self, bytes_max: usize, now: Nanos) -> Option<Nanos> {
        if !self.is_alone {
            return None;
        }
        let mut last = None;
        while self.delivered.bytes > bytes_max {
            last = self.delivered.pop().map(|kept| kept.arrived);
        }
        let last = last?;
        if now.0 < last.0 + Nanos::from(LONE_SOURCE_SPAN_MIN).0 {
            self.keeps_nothing = true;
            self.delivered = RequestLog::default();
            return Some(now);
        }
        Some(Nanos(last.0 + 1))
    }

    /// Takes out the older half of the delivered requests, to be folded into the watermark.
    pub fn take_older_delivered(&mut self) -> Vec<KeptRequest> {
        let half = self.delivered.requests.len().div_ceil(2);
        (0..half).filter_map(|_| self.delivered.pop()).collect()
    }

    /// Allocated bytes.
    pub fn delivered_bytes(&self) -> usize {
        self.delivered.bytes
    }

    /// Arrival of the oldest delivered request.
    pub fn delivered_since(&self) -> Option<Nanos> {
        self.delivered.since()
    }

    /// Arrival of the oldest held request.
    pub fn held_since(&self) -> Option<Nanos> {
        self.held.values().filter_map(RequestLog::since).min()
    }

    /// Allocated bytes.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Allocated bytes of all requests.
    pub fn bytes(&self) -> usize {
        let doubts: usize = self.doubts.iter().map(|doubt| bytes_of(&doubt.kept)).sum();
        self.delivered.bytes + doubts + self.held_bytes()
    }

    /// Nothing is kept, and nothing is in flight.
    pub fn is_empty(&self) -> bool {
        self.bytes() == 0 && self.in_flight == 0 && self.gather_request.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::remote_write::protocol::Protocol;

    const A: SourceId = SourceId(1);
    const B: SourceId = SourceId(2);
    const NOW: Millis = Millis(1);

    fn kept(arrived: u64, body: &[u8]) -> KeptRequest {
        KeptRequest {
            arrived: Nanos(arrived),
            request: WriteRequest::new(body.to_vec(), 0, Protocol::V1),
        }
    }

    fn sent(arrived: u64, body: &[u8]) -> SentRequest {
        SentRequest { kept: kept(arrived, body), first_sample: None }
    }

    #[test]
    fn a_hand_over_waits_for_what_is_in_flight_and_gets_what_came_of_it() {
        let mut requests = GroupRequests::default();
        requests.on_sent(A, None);
        requests.on_sent(A, None);
        requests.hold(B, kept(1, b"held"));
        requests.on_gather(Epoch(2), HeldWanted::Of(vec![B]));
        assert!(requests.poll_gathered().is_none());
        requests.on_acknowledged(sent(2, b"stored"), NOW);
        requests.on_doubtful(sent(3, b"perhaps"), NOW, |_| None);
        let (epoch, gathered) = requests.poll_gathered().expect("nothing is in flight");
        assert_eq!(epoch, Epoch(2));
        assert_eq!((gathered.delivered.len(), gathered.doubts.len()), (1, 1));
        assert_eq!(gathered.held.len(), 1);
        assert!(requests.poll_gathered().is_none(), "it asked once");
        requests.on_replayed(Some(B));
        assert_eq!(requests.held_bytes(), 0);
    }

    #[test]
    fn what_is_held_of_a_source_whose_place_is_not_known_stays_until_it_is_moved() {
        let mut requests = GroupRequests::default();
        (1..4).for_each(|arrived| requests.hold(A, kept(arrived, b"replica")));
        (1..4).for_each(|arrived| requests.hold(B, kept(arrived, b"shard")));
        requests.release_but_of(&[B], Nanos(3), drop);
        let arrived =
            |held: Vec<KeptRequest>| held.iter().map(|it| it.arrived.0).collect::<Vec<_>>();
        assert_eq!(arrived(requests.take_held(A)), [3]);
        assert_eq!(arrived(requests.take_held(B)), [1, 2, 3]);
        assert_eq!(requests.held_bytes(), 0);
    }

    #[test]
    fn what_came_after_it_was_gathered_is_not_taken_for_sent_on() {
        let mut requests = GroupRequests::default();
        requests.hold(B, kept(1, b"gathered"));
        requests.on_gather(Epoch(2), HeldWanted::All);
        assert!(requests.poll_gathered().is_some());
        requests.hold(B, kept(2, b"later"));
        requests.on_sent(A, None);
        requests.on_doubtful(sent(3, b"later, too"), NOW, |_| None);
        requests.on_replayed(Some(B));
        let left = requests.gather(&HeldWanted::All);
        assert_eq!((left.held[0].1.len(), left.doubts.len()), (1, 1));
    }

    #[test]
    fn a_doubt_ends_when_the_same_body_is_acknowledged_and_they_are_bounded() {
        let mut requests = GroupRequests::default();
        for _ in 0..3 {
            requests.on_sent(A, None);
            requests.on_doubtful(sent(1, b"again"), NOW, |_| None);
        }
        assert_eq!(requests.gather(&HeldWanted::All).doubts.len(), 1);
        requests.on_sent(A, None);
        requests.on_acknowledged(sent(1, b"again"), NOW);
        assert_eq!(requests.gather(&HeldWanted::All).doubts.len(), 0);
        for number in 0..=DOUBTS_MAX as u64 {
            requests.on_sent(A, None);
            let is_full = requests.on_doubtful(sent(1, &number.to_le_bytes()), NOW, |_| None);
            assert_eq!(is_full, number == DOUBTS_MAX as u64);
        }
    }

    #[test]
    fn a_doubt_holds_the_low_mark_while_its_source_tries_again() {
        let mut requests = GroupRequests::default();
        let first = Some(UnixMillis(5));
        // The first sample is read only when the request has failed.
        requests.on_sent(A, None);
        assert_eq!(requests.low_mark(A, NOW, Millis(10)), None);
        requests.on_doubtful(sent(1, b"x"), NOW, |_| first);
        assert_eq!(requests.low_mark(A, NOW, Millis(10)), first);
        assert_eq!(requests.low_mark(B, NOW, Millis(10)), None);
        assert_eq!(requests.low_mark(A, NOW.after(DOUBT_FORGOTTEN), Millis(10)), None);
    }

    #[test]
    fn what_is_kept_is_released_by_arrival_and_every_byte_is_accounted_for() {
        let mut requests = GroupRequests::default();
        for arrived in 0..100 {
            requests.on_sent(A, None);
            requests.on_acknowledged(sent(arrived, &[0; 1000]), NOW);
            requests.hold(B, kept(arrived, &[0; 500]));
        }
        assert!(requests.bytes() >= 150_000 && requests.bytes() <= 175_000, "{}", requests.bytes());
        requests.release(Nanos(60), drop);
        assert_eq!(requests.gather(&HeldWanted::All).delivered.len(), 40);
        assert_eq!(requests.take_older_delivered().len(), 20);
        requests.release(Nanos(100), drop);
        assert!(requests.is_empty());
    }

    #[test]
    fn of_a_source_that_is_alone_the_last_is_kept_and_nothing_if_that_is_too_little() {
        const BYTES_MAX: usize = 20_000;
        let span = LONE_SOURCE_SPAN_MIN.0;
        // So many requests of a thousand bytes fit, and their overhead.
        for (pause, is_thin) in [(span / 10, false), (span / 100, true)] {
            let mut requests = GroupRequests::default();
            let mut dropped = None;
            for number in 0..200 {
                let now = Nanos::from(Millis(pause * number));
                requests.on_sent(A, None);
                let kept = KeptRequest { arrived: now, ..kept(0, &[0; 1000]) };
                requests.on_acknowledged(SentRequest { kept, first_sample: None }, NOW);
                assert_eq!(requests.drop_delivered(BYTES_MAX, now), None, "it is not alone");
            }
            requests.set_alone(true, BYTES_MAX);
            let now = Nanos::from(Millis(pause * 200));
            dropped = requests.drop_delivered(BYTES_MAX, now).or(dropped);
            let from = requests.gather(&HeldWanted::All).delivered.first().map(|it| it.arrived);
            assert_eq!(requests.keeps_nothing(), is_thin);
            match is_thin {
                true => assert_eq!((dropped, from), (Some(now), None)),
                false => assert!(dropped <= from && dropped > Some(Nanos(0)), "{dropped:?}"),
            }
        }
    }

    #[test]
    fn it_is_kept_again_when_the_source_has_become_slower_or_is_not_alone_any_more() {
        const BYTES_MAX: usize = 120_000;
        let thin = || {
            let mut requests = GroupRequests { keeps_nothing: true, ..GroupRequests::default() };
            requests.on_sent(A, None);
            requests
        };
        let mut doubtful = thin();
        assert!(
            doubtful.may_forget(DeliveryOutcome::Rejected)
                && !doubtful.may_forget(DeliveryOutcome::Unsent)
        );
        doubtful.on_doubtful(sent(1, b"perhaps"), NOW, |_| None);
        assert!(!doubtful.may_forget(DeliveryOutcome::Acknowledged), "it may be the one in doubt");
        for (is_alone, bytes, is_thin) in
            [(true, 2_000, true), (true, 500, false), (false, 2_000, false)]
        {
            let mut requests = thin();
            requests.on_unkept(None, bytes, NOW);
            requests.set_alone(is_alone, BYTES_MAX);
            assert_eq!(requests.keeps_nothing(), is_thin, "{is_alone} {bytes}");
        }
    }

    #[test]
    fn what_one_endpoint_may_not_have_is_in_doubt_whatever_the_others_say() {
        use DeliveryOutcome::*;
        let cases = [
            (Acknowledged, Acknowledged, Acknowledged),
            (Acknowledged, Rejected, Acknowledged),
            (Rejected, Rejected, Rejected),
            (Acknowledged, Doubtful, Doubtful),
            (Rejected, Doubtful, Doubtful),
            (Acknowledged, Unsent, Doubtful),
            (Unsent, Doubtful, Doubtful),
            (Unsent, Unsent, Unsent),
        ];
        for (one, other, both) in cases {
            assert_eq!((one.and(other), other.and(one)), (both, both), "{one:?} {other:?}");
        }
    }
}
