//! Drops late samples and those that a 429 has held up for too long, and counts the
//! [rounds](crate::ledger::dropped) that are lost by that.

use super::{FORGOTTEN_AFTER_MINUTES, Ledger, MINUTE, minute_of};
use crate::base::time::Millis;
use crate::ledger::dropped::{Dropping, SampleKey};
use crate::ledger::held::HeldSample;
use crate::ledger::link::Link;
use crate::ledger::missed::Miss;
use crate::ledger::rule::Duty;
use crate::ledger::sources::horizon;
use crate::ledger::steps::Pace;
use crate::queue::settings::OutOfOrder;
use crate::wire::remote_write::samples::Kind;

/// A round of both replicas of a usual group. Beyond, a dropped sample is settled at once, and the oldest lost
/// one is forgotten.
const DROPPED_SAMPLES_MAX: usize = 3_000_000;
/// A lost sample is remembered as long as its gap, and its series is in the table for that time.
const LOST_KEPT: Millis = Millis(MINUTE.0 * FORGOTTEN_AFTER_MINUTES as u64);
/// A sample is settled after this time at the latest, while its gap is still known.
const DROPPED_WAIT_MAX: Millis = Millis(LOST_KEPT.0 - MINUTE.0);
/// A tick visits one in so many unsettled samples, so each is visited within seconds.
const VISITED_PARTS: usize = 64;
/// Up to so many are all visited at each tick, so that a small loss is reported at once.
const VISITED_MIN: usize = 4096;

impl Ledger {
    /// Fresh data wins: ends all samples that are not in flight.
    pub(super) fn drop_throttled(&mut self, now: Millis) {
        self.given_up = Some(self.present);
        for link in self.waiting_before(i64::MAX, |_| true) {
            self.drop_sample(link, Miss::Throttled, now);
        }
    }

    /// Ends a sample that will not be sent. It is counted when it is settled.
    pub(super) fn drop_sample(&mut self, link: Link, cause: Miss, now: Millis) {
        let (sample, HeldSample { kind, pace, .. }) = (self.key_of(link), self.held[link]);
        let series = &mut self.table[sample.series];
        series.minute = minute_of(now);
        let dropping = Dropping { at: now, pace: series.steps.pace().min(pace), cause };
        if kind == Kind::StaleMarker || !self.lacks_round_of(sample, dropping) {
            return self.end(link, |counts| counts.covered += 1);
        }
        self.missed[cause as usize].example.get_or_insert((self.held[link.request].id, link.place));
        self.end(link, |_| {});
        match self.unsettled.count() < DROPPED_SAMPLES_MAX {
            true => self.unsettled.add(sample, dropping),
            false => self.settle(sample, dropping, now),
        }
    }

    /// A sample that was dropped, and sent again by its source, counts under the denial alone.
    pub(super) fn on_denied(&mut self, link: Link) {
        let sample = self.key_of(link);
        let source = &mut self.sources[sample.source];
        source.denied_until = source.denied_until.max(Some(sample.time.min(self.present)));
        self.unsettled.remove(sample);
        self.end(link, |counts| counts.denied += 1);
    }

    fn key_of(&self, link: Link) -> SampleKey {
        let HeldSample { series, time, .. } = self.held[link];
        SampleKey { series, time, source: self.held[link.request].source }
    }

    /// Counts the dropped samples whose rounds no source may still bring.
    pub(super) fn count_settled_drops(&mut self, now: Millis) {
        let share = |count: usize| (count / VISITED_PARTS).max(VISITED_MIN).min(count);
        let needs_room = self.duty == Duty::Hurries;
        for _ in 0..share(self.unsettled.count()) {
            if let Some((sample, dropping)) = self.unsettled.visit_next()
                && (needs_room
                    || now.since(dropping.at) >= DROPPED_WAIT_MAX
                    || !self.may_get_round_of(sample, dropping, now))
            {
                self.settle(sample, dropping, now);
            }
        }
        let kept = self.lost.count() - if needs_room { share(self.lost.count()) } else { 0 };
        self.lost.forget_while(|added, all| all > kept || now.since(added) >= LOST_KEPT);
    }

    /// Counts all dropped samples at once, since this ledger will not learn who fills their rounds.
    pub fn count_all_drops(&mut self, now: Millis) {
        while let Some((sample, dropping)) = self.unsettled.visit_next() {
            self.settle(sample, dropping, now);
        }
    }

    pub fn has_uncounted_drops(&self) -> bool {
        self.unsettled.count() > 0
    }

    fn may_get_round_of(&self, sample: SampleKey, dropping: Dropping, now: Millis) -> bool {
        let Some(Pace { step, .. }) = self.pace_of(sample, dropping) else { return true };
        let (series, end) = (&self.table[sample.series], sample.time + step);
        let is_open = self.settings.out_of_order == OutOfOrder::Allowed
            || series.stored().value_time.is_none_or(|newest| newest < sample.time);
        // A lost source counts too: it may come back with a backlog.
        is_open
            && self
                .sources
                .known()
                .any(|it| !it.has_passed_with_all_shards(horizon(end, step), now))
            || series.held.some().is_some_and(|oldest| self.held[oldest].time <= end)
    }

    fn settle(&mut self, sample: SampleKey, dropping: Dropping, now: Millis) {
        self.unsettled.remove(sample);
        let is_missed = self.lacks_round_of(sample, dropping) && {
            self.table[sample.series].minute = minute_of(now);
            self.lost.add(sample, self.pace_of(sample, dropping), now)
        };
        self.lost.forget_while(|_, all| all > DROPPED_SAMPLES_MAX);
        let source = self.sources.heir_of(sample.source);
        let counts = &mut self.sources[source].counts;
        match dropping.cause {
            _ if !is_missed => return counts.covered += 1,
            Miss::Late => counts.late += 1,
            Miss::Throttled => counts.throttled += 1,
        }
        self.missed[dropping.cause as usize].add(sample.time);
    }

    /// The step may have been unknown when the sample was dropped.
    fn pace_of(&self, sample: SampleKey, dropping: Dropping) -> Option<Pace> {
        dropping.pace.unpack().or(self.table[sample.series].steps.pace().unpack())
    }

    /// Returns whether a sample lies after the stored ones, before them, or in a gap between two.
    fn lacks_round_of(&self, sample: SampleKey, dropping: Dropping) -> bool {
        let (series, pace) = (&self.table[sample.series], self.pace_of(sample, dropping));
        let half = pace.map_or(0, Pace::half);
        series.stored().value_time.is_none_or(|newest| sample.time > newest + half)
            || series.known_since().is_some_and(|first| sample.time + half < first)
            || pace.is_some_and(|it| self.gaps.around(sample.series, sample.time, it).is_some())
    }
}
