//! The rule for a healthy pair: in the round after a value from the promoted source, that source's
//! value is sent and a standby's is held.

use super::rounds::RelativeRound;
use super::{Next, Rule};
use crate::base::time::Millis;
use crate::ledger::rule::reason::Reason;
use crate::ledger::state::held::{HeldSample, State};
use crate::ledger::state::intervals::PackedInterval;
use crate::ledger::state::link::Link;
use crate::ledger::state::series::Series;
use crate::ledger::state::sources::{Slot, required_watermark};
use crate::wire::remote_write::samples::Kind;

/// Fast-path parameters for a request from the promoted source or one of its replicas. Applies only
/// while this node leads.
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
    /// the fast path: that sample is a value from the promoted source, the interval is
    /// confirmed, and no sample awaits a retry.
    #[inline(always)]
    pub fn qualifies(self, series: &Series) -> Option<(i64, PackedInterval)> {
        let is_usual = |time: &i64| (self.time_min..=self.time_max).contains(time);
        let stored = series.stored_value_of(self.promoted).filter(is_usual)?;
        (series.estimator.is_confirmed() && !series.flight.has_refused())
            .then(|| (stored, series.estimator.interval()))
    }
}

impl Rule<'_> {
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
            return goes.then_some(Next::Goes(link, packed, Reason::Preferred));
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
        waits.then_some(Next::Waits {
            link,
            awaited: Some((fast_path.promoted, watermark)),
            due,
            reason: Reason::AwaitsRound,
        })
    }
}
