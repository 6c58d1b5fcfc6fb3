//! Admission control: decides whether a request is accepted, or refused with 503.
//!
//! Each sender has a WAL or an on-disk queue that is designed for a backlog, so the ledger does not
//! keep one. It responds with 503 instead, and never has to drop an acknowledged sample.
//!
//! | a request is refused as | if |
//! |---|---|
//! | [`Admission::Behind`] | it is the promoted source's, and would queue behind samples that await a retry |
//! | [`Admission::Behind`] | its source is catching up and has many held requests, including the previous round |
//! | [`Admission::Ahead`] | it is more than `--hold-window` ahead of the oldest held sample of one of its series, and that series is blocked |
//! | [`Admission::Ahead`] | it is a standby's and that far ahead of any held request, and the endpoints have accepted nothing for as long |
//! | [`Admission::Full`] | the group has used its share of memory, and no held sample waits for the request |
//!
//! A request that held samples wait for is refused only while the endpoints are the bottleneck. So
//! a catch-up is a merge of ordered streams.
//!
//! A series is *blocked* while it waits for the endpoints, the leader or a source's watermark. The
//! rule awaits a watermark about a window ahead at most, so the awaited source can still get there.
//! A series' next sample, in contrast, may be any distance ahead. If a series that waits only for
//! that sample caused refusals, two sources could wait for each other until a deadline.

use super::{Admission, GroupLedger, Room, time_of};
use crate::base::limits::{
    REPLAYS_IN_FLIGHT_MAX, SENDER_LAG_MAX, SENDER_RETRIES_WITHIN, THROTTLED_WAIT_MAX,
};
use crate::base::time::Millis;
use crate::ledger::rule::{LedgerRole, Next, ahead_ms_max};
use crate::ledger::state::held::{RetryCause, State};
use crate::ledger::state::link::SeriesIndex;
use crate::ledger::state::series::Series;
use crate::ledger::state::sources::Slot;
use crate::ledger::state::table::EntryPredictor;
use crate::wire::remote_write::samples::Sample;

/// How many of a request's series are checked to estimate the timestamp that its sender has
/// reached. The estimate is their median.
const POSITION_PROBES: usize = 15;

/// The obstacles that the new samples of a request would meet in their series.
#[derive(Clone, Copy, Debug, Default)]
struct Obstacles {
    /// A series has a sample that awaits a retry, or is in flight while the endpoints are failing.
    refused: bool,
    /// A series that cannot advance holds a sample that is over a hold window older than the new
    /// one.
    window: bool,
    /// The number of samples whose series already holds an earlier sample of the same source.
    own_samples: usize,
    /// The number of samples that another source has already gone past in their series.
    overtaken_samples: usize,
    /// A round is missing before the sample.
    gap: bool,
    /// A series is not in the table yet.
    unknown_series: bool,
    /// A held sample may be waiting for this request to reveal its series' interval.
    unknown_interval: bool,
}

impl GroupLedger {
    /// Returns the reason to refuse a request at this [position](crate::ledger::state::progress), if there is one.
    pub(super) fn refusal(
        &mut self,
        source: Slot,
        samples: &[Sample],
        (oldest, position): (i64, i64),
        now: Millis,
    ) -> Option<Admission> {
        let leads = self.role == LedgerRole::Leads;
        let is_promoted = leads && self.sources.is_promoted(source);
        let may_be_behind = is_promoted && (self.refused > 0 || self.backoff.is_refusing(now));
        let may_be_ahead = self.held.oldest_position().saturating_add(self.window_ms()) < position;
        // A source that returns during an outage may find no held samples in its own series.
        let is_down =
            self.refused > 0 && self.backoff.failing_for(now) >= Some(self.settings.hold_window);
        // Holding a catch-up's requests uses memory that the merge needs, and costs more than
        // forwarding them.
        let may_pile_up = leads
            && !self.backoff.is_failing()
            && self.sources[source].held_requests > REPLAYS_IN_FLIGHT_MAX
            && self.sources[source].backlog.is_backlog(position);
        if !may_be_behind && !may_be_ahead && !may_pile_up && self.room < Room::Short {
            return None;
        }
        let holds_watermark = self.sources[source].awaited_up_to >= Some(oldest);
        // If held samples wait for this request's oldest timestamps, use those timestamps to judge
        // how far ahead the request is.
        let reached = match holds_watermark && !self.is_sending(source) {
            true => oldest.max(position.saturating_sub(self.window_ms())),
            false => position,
        };
        let met = self.obstacles(source, samples, reached, now);
        let is_awaited =
            holds_watermark || met.unknown_interval || 2 * met.overtaken_samples > samples.len();
        let is_needed = is_awaited && !self.is_sending(source);
        let piles_up = may_pile_up && !is_needed && 2 * met.own_samples > samples.len();
        let lacks_room = self.room >= Room::Short
            && (!leads || !is_needed && self.would_hold(source, position, met, now));
        match () {
            () if is_promoted && met.refused => Some(Admission::Behind),
            () if met.window || may_be_ahead && is_down && !is_promoted => Some(Admission::Ahead),
            () if lacks_room => Some(Admission::Full),
            () => piles_up.then_some(Admission::Behind),
        }
    }

    /// Returns whether a request would occupy memory for longer than the endpoints take to respond.
    fn would_hold(&self, source: Slot, position: i64, met: Obstacles, now: Millis) -> bool {
        let is_ahead = !self.is_furthest_behind(source, position, now);
        met.own_samples > 0
            || match self.sources.is_promoted(source) {
                // When memory is short, a standby's request is accepted only if a held sample waits
                // for it. So let the promoted source hold one request.
                true => is_ahead && met.gap && self.sources[source].held_requests > 0,
                false => {
                    is_ahead
                        || self.is_sending(source) && self.backoff.is_failing()
                        || self.room == Room::Full && met.unknown_series
                }
            }
    }

    /// Returns whether held samples wait for the endpoints, and not only for sources. Batches in
    /// flight count only for their own seat, because another seat's fills may never stop.
    pub(super) fn is_sending(&self, source: Slot) -> bool {
        self.refused > 0 || self.held.has_ready() || self.sources.has_replays_in_seat_of(source)
    }

    /// Returns `--hold-window` in milliseconds.
    pub(super) fn window_ms(&self) -> i64 {
        self.settings.hold_window.0.try_into().unwrap_or(i64::MAX)
    }

    /// Looks up a request's series, and collects the reasons for which its samples would have to
    /// wait.
    fn obstacles(
        &mut self,
        source: Slot,
        samples: &[Sample],
        position: i64,
        now: Millis,
    ) -> Obstacles {
        let (mut met, mut trail) = (Obstacles::default(), EntryPredictor::default());
        let (is_refusing, is_promoted) =
            (self.backoff.is_refusing(now), self.sources.is_promoted(source));
        // The sender has moved on after a 429, so it has dropped that request, and the ledger has
        // retried it for long enough.
        let gives_up = self.role == LedgerRole::Leads
            && !self.sources[source].retries.retries_after_429()
            && self.backoff.throttled_for(now) >= Some(THROTTLED_WAIT_MAX);
        self.held.add_work_done(samples.len());
        for sample in samples {
            let found = self.table.guess(&mut trail, sample.series);
            let look_up =
                || self.table.find(sample.series).inspect(|it| trail.on_found(it.0 as usize));
            let Some(index) = found.or_else(look_up) else {
                met.unknown_series = true;
                continue;
            };
            let (time, sent) = (time_of(sample), self.table[index].newest_of(source));
            met.refused |= is_refusing && self.table[index].flight.is_in_flight();
            // A retry replaces its first attempt.
            if sent.is_some_and(|it| time <= it.time()) {
                continue;
            }
            if gives_up {
                self.give_up_blocking_throttled(index, source, now);
            }
            let series = &self.table[index];
            let (stored, interval) = (series.stored(), series.estimator.interval().unpack());
            met.gap |=
                stored.value_time.zip(interval).is_some_and(|(last, it)| time > last + it.gap);
            met.overtaken_samples += usize::from(series.newest().any(|it| it.time() > time));
            let Some(oldest) = series.held.some().map(|link| self.held[link].time) else {
                continue;
            };
            met.refused |= series.flight.has_refused();
            // A standby's backlog from before tracking began may already be stored. Only a sample
            // of the promoted source can show that, so do not refuse that sample.
            let is_awaited =
                is_promoted && stored.newest.is_none() && oldest <= self.tracked_since.time;
            let is_ahead = oldest.saturating_add(self.ahead_ms_max(series)) < time.min(position);
            met.window = met.window || is_ahead && !is_awaited && self.is_blocked(index, now);
            met.unknown_interval |= interval.is_none();
            met.own_samples += usize::from(sent.is_some_and(|it| it.time() >= oldest));
        }
        met
    }

    /// Returns whether a series' held samples wait for the endpoints, the leader or a watermark.
    fn is_blocked(&self, index: SeriesIndex, now: Millis) -> bool {
        let series = &self.table[index];
        let next = || self.rule(index, series.stored()).next(series.held, now);
        self.role == LedgerRole::Follows
            || self.backoff.is_failing()
            || series.flight.is_in_flight()
            || series.flight.has_refused()
            || !matches!(next(), Next::Waits { awaited: None, .. })
    }

    /// Gives up this source's throttled request that blocks a series, if the sender got the 429.
    fn give_up_blocking_throttled(&mut self, index: SeriesIndex, source: Slot, now: Millis) {
        let Some(link) = self.first_awaiting_retry(index, self.table[index].held) else { return };
        let request = &self.held[link.request];
        // After a 5xx the sender would not have dropped the sample.
        let throttled = State::Refused(RetryCause::Throttled);
        if request.source == source
            && request.throttled.is_some()
            && self.held[link].state == throttled
        {
            let places = (0..).zip(&request.samples).filter(|(_, it)| it.state == throttled);
            let places: Vec<u32> = places.map(|(place, _)| place).collect();
            self.give_up_throttled(link.request, &places, now);
        }
    }

    /// Returns how far a source may be ahead of a series' oldest held sample, in milliseconds.
    fn ahead_ms_max(&self, series: &Series) -> i64 {
        // A follower may learn what is stored only from the leader's low mark, which lags.
        let late =
            if self.role == LedgerRole::Follows { SENDER_RETRIES_WITHIN.0 as i64 } else { 0 };
        ahead_ms_max(series, self.settings.hold_window).saturating_add(late)
    }

    /// Returns whether each replica that may be awaited has reached this position.
    fn is_furthest_behind(&self, source: Slot, position: i64, now: Millis) -> bool {
        self.sources[source].replicas.iter().map(|it| &self.sources[*it]).all(|other| {
            other.newest >= position
                || other.watermark().is_none()
                || other.backlog.lags(self.settings.hold_window, now)
        })
    }

    /// Returns a request's position: the time that its shard had reached before sending it. `span`
    /// is the range of the request's timestamps.
    pub(super) fn position_of(&self, source: Slot, samples: &[Sample], span: (i64, i64)) -> i64 {
        let (oldest, newest) = span;
        if newest.abs_diff(oldest) <= SENDER_LAG_MAX.0 {
            return oldest;
        }
        // One request may contain hours of a small sender's backlog, so the samples' own timestamps
        // would overestimate the position.
        let reached = |sample: &Sample| {
            self.newest_sent(source, sample).map_or(oldest, |it| it.min(time_of(sample)))
        };
        let probes = samples.iter().step_by(samples.len().div_ceil(POSITION_PROBES));
        let mut times: Vec<i64> = probes.map(reached).collect();
        times.sort_unstable();
        times[times.len() / 2].max(oldest)
    }

    /// Returns the timestamp of the source's newest accepted sample in this sample's series.
    pub(super) fn newest_sent(&self, source: Slot, sample: &Sample) -> Option<i64> {
        Some(self.table[self.table.find(sample.series)?].newest_of(source)?.time())
    }
}
