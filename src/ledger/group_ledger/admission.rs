//! Admission control: decides whether a request is accepted, or refused with 503.
//!
//! Each sender has a WAL or an on-disk queue that is designed for a backlog, so the ledger does not
//! keep one. A series holds about one `--hold-window` of samples.
//!
//! A standby that is further ahead is refused, as is one whose backlog piles up in a large group. The
//! promoted source is not: the [wait ends](crate::ledger::rule::waits) instead, and the source is
//! [paced](crate::ledger::state::pacing). [`GroupLedger::hindrance`] has the exceptions,
//! besides the 503 that stands for a lasting rate limit (`rate_limit.rs`).
//!
//! Nothing here asks the rule, and no refusal moves a deadline. So a refusal can't prolong the wait
//! that causes it.

use super::{Admission, GroupLedger, Push, Room, time_of};
use crate::base::limits::{SENDER_LAG_MAX, SENDER_RETRIES_WITHIN};
use crate::base::time::Millis;
use crate::ledger::rule::LedgerRole;
use crate::ledger::state::flow::Hindrance;
use crate::ledger::state::held::HeldRequest;
use crate::ledger::state::link::Link;
use crate::ledger::state::sources::{Slot, UNHEARD};
use crate::ledger::state::table::EntryPredictor;
use crate::wire::remote_write::samples::Sample;

/// How many of a request's series are checked to estimate the timestamp that its sender has
/// reached. The estimate is their median.
const POSITION_PROBES: usize = 15;

/// With more held than this (130 000 samples), a standby's backlog is taken a round at a time. Holding
/// several rounds of each series doubles the CPU time of a catch-up, and fills the memory.
const PILED_BYTES_MAX: usize = 4 << 20;

/// The obstacles that the new samples of a request would meet in their series.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Obstacles {
    /// A series holds a sample that is over a hold window older than the new one.
    is_window_ahead: bool,
    /// The number of samples whose series already holds an earlier sample of the same source.
    own_samples: usize,
    /// The number of samples that another source has already gone past in their series.
    overtaken_samples: usize,
    /// The newest timestamp in the series that are not in the table yet.
    newest_unknown: Option<i64>,
    /// A series that can hold no more of the promoted source is being filled after its absence.
    gap: bool,
    /// Such a series begins with a sample of this source that the endpoints have refused.
    refused: Option<Slot>,
    /// A sample could be sent at once, as far as its own source is concerned.
    has_free_sample: bool,
}

/// The series of a request in which obstacles are looked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Checked {
    /// Those in which the request is a window ahead.
    Ahead,
    /// All that hold a sample.
    Held,
}

/// The variants of [`Admission`] that refuse a request.
#[derive(Clone, Copy)]
pub(super) enum Refused {
    Behind,
    Ahead,
    Full,
}

impl From<Refused> for Admission {
    fn from(refused: Refused) -> Admission {
        match refused {
            Refused::Behind => Admission::Behind,
            Refused::Ahead => Admission::Ahead,
            Refused::Full => Admission::Full,
        }
    }
}

impl GroupLedger {
    /// Returns the refusal of a request, or the obstacles that it is accepted in spite of.
    pub(super) fn admit(
        &mut self,
        source: Slot,
        samples: &[Sample],
        Push { position, .. }: Push,
        now: Millis,
    ) -> Result<Obstacles, Refused> {
        if self.is_leading_source(source) && self.is_behind_limit(source, samples, now) {
            let own = &mut self.sources[source];
            if own.flow.current(now).is_none() {
                // Their pauses have just become shorter.
                self.held.set_ready_where(|it| it.source == source);
            }
            own.flow.on_refused(Hindrance::Refused(own.id), now);
            return Err(Refused::Behind);
        }
        let oldest = self.held.oldest_position();
        let may_be_ahead = oldest.saturating_add(self.waits().window_ms()) < position;
        // Until a new ledger has heard all replicas, more of this one's samples would decide nothing.
        let awaits_others =
            self.sources.slot_of(UNHEARD).is_some_and(|it| self.sources[it].is_live);
        let may_pile_up = self.held.bytes() > PILED_BYTES_MAX
            && self.role == LedgerRole::Leads
            && !self.sources.is_promoted(source)
            && (self.sources[source].backlog.is_backlog(position) || awaits_others)
            && !self.is_failing();
        let checked =
            if may_pile_up || self.room >= Room::Short { Checked::Held } else { Checked::Ahead };
        if !may_be_ahead && checked == Checked::Ahead {
            self.sources[source].flow.on_admitted(now);
            return Ok(Obstacles::default());
        }
        let met = self.obstacles(source, samples, (position, checked), now);
        if !self.is_leading_source(source) {
            let half = samples.len() / 2;
            let piles_up = may_pile_up
                && met.own_samples > half
                && (awaits_others
                    || !self.is_needed(source, position, met.overtaken_samples > half, now));
            let refusal = self.standby_refusal(source, met, (position, may_be_ahead), now);
            return refusal.or(piles_up.then_some(Refused::Behind)).map_or(Ok(met), Err);
        }
        let Some(hindrance) = self.hindrance(source, met, now) else {
            self.sources[source].flow.on_admitted(now);
            return Ok(met);
        };
        self.sources[source].flow.on_refused(hindrance, now);
        self.sources[source].pacing.is_draining = true;
        if hindrance == Hindrance::Memory {
            // Their waits have just ended.
            self.held.set_ready_where(|it| it.source == source);
        }
        Err(match hindrance {
            Hindrance::Gap => Refused::Ahead,
            Hindrance::Refused(_) => Refused::Behind,
            Hindrance::Memory => Refused::Full,
        })
    }

    /// Returns why the promoted source is refused. Each reason needs samples of its own that are
    /// held, and each ends:
    fn hindrance(&self, source: Slot, met: Obstacles, now: Millis) -> Option<Hindrance> {
        let is_down = self.outage.failing_for(now) >= Some(self.settings.hold_window);
        match met {
            // When a standby's refused samples are overtaken, after a few seconds, or the endpoints
            // are back.
            Obstacles { refused: Some(standby), .. } if standby != source => {
                Some(Hindrance::Refused(self.sources[standby].id))
            }
            // When the endpoints take anything. A request with a free sample asks them itself.
            Obstacles { refused: Some(_), has_free_sample: false, .. } if is_down => {
                Some(Hindrance::Refused(self.sources[source].id))
            }
            // When the fills stop, and after `--gap-wait` at the latest.
            Obstacles { gap: true, .. } => Some(Hindrance::Gap),
            // When its own samples are sent. With memory short, they wait for no other source.
            Obstacles { own_samples: 1.., .. } if self.room >= Room::Short => {
                Some(Hindrance::Memory)
            }
            Obstacles { .. } => None,
        }
    }

    /// Returns whether the response to an accepted request waits until its held samples are sent.
    pub(super) fn is_paced(&mut self, source: Slot, met: Obstacles, is_forwarded: bool) -> bool {
        let is_leading = self.is_leading_source(source);
        let pacing = &mut self.sources[source].pacing;
        pacing.is_draining = !is_forwarded && (pacing.is_draining || met.is_window_ahead);
        is_leading && (pacing.is_draining || self.room >= Room::Short)
    }

    /// Returns why a standby is refused. On a follower every source is one.
    fn standby_refusal(
        &self,
        source: Slot,
        met: Obstacles,
        (position, may_be_ahead): (i64, bool),
        now: Millis,
    ) -> Option<Refused> {
        // A source that returns during an outage may find no held samples in its own series.
        let is_down =
            self.refused > 0 && self.outage.failing_for(now) >= Some(self.settings.hold_window);
        if met.is_window_ahead || may_be_ahead && is_down {
            return Some(Refused::Ahead);
        }
        let lacks_room = self.room >= Room::Short
            && (self.role == LedgerRole::Follows
                || self.would_hold(source, position, met, now)
                || self.would_overtake(source, met));
        lacks_room.then_some(Refused::Full)
    }

    /// Returns whether a standby's samples would be sent without a table entry, and ahead of the promoted
    /// source's. The storage would then reject that source's request.
    fn would_overtake(&self, source: Slot, met: Obstacles) -> bool {
        let promoted = self.sources.promoted_in_seat_of(source).map(|it| &self.sources[it]);
        self.room == Room::Full
            && met
                .newest_unknown
                .zip(promoted)
                .is_some_and(|(time, it)| it.watermark() <= Some(time))
    }

    /// Returns whether a standby's request would occupy memory for longer than the endpoints take
    /// to respond.
    fn would_hold(&self, source: Slot, position: i64, met: Obstacles, now: Millis) -> bool {
        !self.is_needed(source, position, met.overtaken_samples > met.own_samples, now)
            && (met.own_samples > 0
                || !self.is_furthest_behind(source, position)
                || self.outage.is_ongoing()
                || self.room == Room::Full && met.newest_unknown.is_some())
    }

    /// Returns whether held samples may wait for a standby's request, and not for the endpoints.
    fn is_needed(&self, source: Slot, position: i64, is_overtaken: bool, now: Millis) -> bool {
        let is_sending = self.refused > 0
            || self.held.has_ready()
            || self.sources.has_replays_in_seat_of(source);
        let promoted = self.sources.promoted_in_seat_of(source).map(|it| &self.sources[it]);
        let fills_absence = promoted.is_some_and(|it| {
            self.waits().absence_ends(it, now).is_some()
                && it.absence.is_some_and(|it| position <= it.last_round())
        });
        (fills_absence || is_overtaken) && !is_sending
    }

    /// Looks up a request's series, and collects the reasons for which its samples would have to
    /// wait.
    fn obstacles(
        &mut self,
        source: Slot,
        samples: &[Sample],
        (position, checked): (i64, Checked),
        now: Millis,
    ) -> Obstacles {
        let (mut met, mut trail) = (Obstacles::default(), EntryPredictor::default());
        // A follower may learn what is stored only from the leader's low mark, which lags.
        let late =
            if self.role == LedgerRole::Follows { SENDER_RETRIES_WITHIN.0 as i64 } else { 0 };
        self.held.add_work_done(samples.len());
        for sample in samples {
            let Some(index) = self.table.find_next(&mut trail, sample.series) else {
                met.newest_unknown = met.newest_unknown.max(Some(time_of(sample)));
                met.has_free_sample = true;
                continue;
            };
            let (series, time) = (&self.table[index], time_of(sample));
            let sent = series.newest_of(source).map(|it| it.time());
            // A retry replaces its first attempt.
            if sent >= Some(time) {
                continue;
            }
            met.overtaken_samples += usize::from(series.newest().any(|it| it.time() > time));
            let Some(oldest) = series.held.some().map(|link| self.held[link].time) else {
                met.has_free_sample = true;
                continue;
            };
            let lead_max = self.waits().lead_ms_max(series).saturating_add(late);
            let is_ahead = oldest.saturating_add(lead_max) < time.min(position);
            if !is_ahead && checked == Checked::Ahead {
                continue;
            }
            let refused = self.first_failing(index).map(|it| &self.held[it.request]);
            // The source's next sample ends the wait for the retry of an unacknowledged one.
            if refused.is_some_and(|it| it.source == source && it.is_senders_business()) {
                continue;
            }
            // Samples that nobody has acknowledged are no reason to refuse their source's next one.
            let is_own = |it: Link| {
                let HeldRequest { source: of, custody, .. } = self.held[it.request];
                of == source && (custody.is_counted_on() || self.held[it].is_untried())
            };
            let has_own = sent >= Some(oldest) && self.held.chain(series.held).any(is_own);
            met.is_window_ahead |= is_ahead;
            let is_in_gap = has_own
                && self.is_leading_source(source)
                && self.waits().gap_ends((series, time), &self.sources[source], now).is_some();
            // However short memory is, the fills of a gap need to see the rounds after it.
            // A series that has only just begun shows its interval with those.
            let is_young = || is_own(series.held) && series.estimator.interval().unpack().is_none();
            if is_in_gap
                && (time <= oldest.saturating_add(self.waits().look_ahead_ms(series)) || is_young())
            {
                continue;
            }
            met.own_samples += usize::from(has_own);
            if has_own {
                met.gap |= is_in_gap;
                // A standby's own retries would renew the refusal, for samples that nobody counts on.
                let refused =
                    refused.filter(|it| !it.is_senders_business() || self.outage.is_ongoing());
                let refused = refused.map(|it| it.source);
                met.refused = met.refused.filter(|it| *it != source).or(refused).or(met.refused);
            }
        }
        met
    }

    /// Returns whether each replica that may be awaited has reached this position.
    fn is_furthest_behind(&self, source: Slot, position: i64) -> bool {
        let mut others = self.sources[source].replicas.iter().map(|it| &self.sources[*it]);
        others.all(|it| it.newest >= position || it.watermark().is_none() || it.is_left_behind)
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
