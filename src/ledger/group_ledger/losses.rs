//! Ends the samples that are not sent, and counts the [rounds](crate::ledger::dropped) that are lost by that.

use super::{FORGOTTEN_AFTER_MINUTES, Ledger, MINUTE, Room, minute_of};
use crate::base::time::Millis;
use crate::ledger::counts::SampleCounts;
use crate::ledger::dropped::{Dropping, SampleKey};
use crate::ledger::held::HeldSample;
use crate::ledger::link::Link;
use crate::ledger::missed::Miss;
use crate::ledger::rule::Duty;
use crate::ledger::series::Stamp;
use crate::ledger::sources::{Slot, horizon};
use crate::ledger::steps::{Pace, PackedPace};
use crate::ledger::table::{PARTS, SeriesIndex};
use crate::ledger::tentative::Scrape;
use crate::ledger::word::is_always_final;
use crate::queue::settings::OutOfOrder;
use crate::wire::remote_write::samples::Kind;

/// A round of both replicas of a usual group. Beyond, a dropped sample is settled at once, and the oldest lost
/// one is forgotten.
const DROPPED_SAMPLES_MAX: usize = 3_000_000;
/// A lost sample is remembered as long as its gap, and its series is in the table for that time.
const LOST_KEPT: Millis = Millis(MINUTE.0 * FORGOTTEN_AFTER_MINUTES as u64);
/// A sample is settled after this time at the latest, while its gap is still known.
const DROPPED_WAIT_MAX: Millis = Millis(LOST_KEPT.0 - MINUTE.0);
/// Each unsettled sample is visited once in this time. The sweep of ended series goes by
/// time too, so it overtakes no visit when ticks are rare.
const VISITED_EVERY: Millis = Millis(6_000);
/// Up to so many unsettled samples are all visited at each tick, so that a small loss is reported at once.
const VISITED_MIN: usize = 4096;

impl Ledger {
    /// Ends a sample that the rule does not need.
    pub(super) fn on_covered(&mut self, link: Link, now: Millis) {
        let HeldSample { series, time, kind, .. } = self.held[link];
        if self.duty == Duty::Follows || kind == Kind::StaleMarker {
            return self.end(link, |counts| counts.covered += 1);
        }
        let rule = self.rule(series, self.table[series].stored());
        if rule.is_in_lacking_round(link) {
            return self.drop_sample(link, Miss::Late, now);
        }
        let is_covered = time <= self.floor.time || !rule.is_before_first(link);
        if self.note_if_tentative(link, is_covered, minute_of(now)) || is_covered {
            self.end(link, |counts| counts.covered += u64::from(is_covered));
        } else {
            self.drop_sample(link, Miss::BeforeFirst, now);
        }
    }

    /// Keeps a value that ends unsent for a second judgement, unless its step was confirmed. Returns whether it is kept.
    /// `is_counted`: the caller counts it as covered now.
    #[inline(always)]
    pub(super) fn note_if_tentative(&mut self, link: Link, is_counted: bool, minute: u8) -> bool {
        let (HeldSample { series, time, pace, scope, .. }, source) =
            (self.held[link], self.held[link.request].source);
        let is_tentative = pace.unpack().is_none()
            && time > self.floor.time
            && !is_always_final(scope, &self.sources[source]);
        if is_tentative {
            self.tentative.add(Scrape { time, source, minute, is_counted }, series);
            self.table[series].minute = minute;
        }
        is_tentative
    }

    /// Ends a sample whose round may be missing. It is counted when it is settled.
    pub(super) fn drop_sample(&mut self, link: Link, cause: Miss, now: Millis) {
        let (sample, HeldSample { kind, pace, .. }) = (self.key_of(link), self.held[link]);
        let series = &mut self.table[sample.series];
        series.minute = minute_of(now);
        let pace = series.steps.lasting(series.steps.pace().min(pace));
        let dropping = Dropping { at: now, pace, cause, is_counted: false };
        let is_needless = pace.unpack().is_some() && !self.lacks_round_of(sample, dropping);
        if kind == Kind::StaleMarker || is_needless {
            return self.end(link, |counts| counts.covered += 1);
        }
        if let Some(missed) = self.missed.of(cause) {
            missed.example.get_or_insert((self.held[link.request].id, link.place));
        }
        self.end(link, |_| {});
        self.await_settling(sample, dropping, now);
    }

    fn await_settling(&mut self, sample: SampleKey, dropping: Dropping, now: Millis) {
        match self.unsettled.count() < DROPPED_SAMPLES_MAX {
            true => self.unsettled.add(sample, dropping),
            false => self.settle(sample, dropping, now),
        }
    }

    /// Judges the tentative samples of a part again, as far as their steps are known.
    pub(super) fn visit_tentative(&mut self, part: usize, now: Millis) {
        for (scrape, index) in self.tentative.take_part(part) {
            let series = &self.table[index];
            // One marker may lie on a tick by chance. Those of the other sources show that.
            let is_known = series.steps.is_confirmed() && !series.newest().any(Stamp::is_marker);
            match is_known || self.room == Room::Full || age_of(scrape, now) >= DROPPED_WAIT_MAX {
                true => self.judge_again(scrape, index, now),
                false => self.tentative.add(scrape, index),
            }
        }
    }

    fn judge_again(&mut self, scrape: Scrape, series: SeriesIndex, now: Millis) {
        let Scrape { time, source, is_counted, .. } = scrape;
        let is_before_first = self.table[series].known_since().is_none_or(|first| time < first);
        let cause = if is_before_first { Miss::BeforeFirst } else { Miss::Late };
        let sample = SampleKey { series, time, source };
        let at = now.since(age_of(scrape, now));
        let dropping = Dropping { at, pace: PackedPace::default(), cause, is_counted };
        let may_lack = is_before_first || self.table[series].steps.is_exact();
        match may_lack && self.lacks_round_of(sample, dropping) {
            true => self.await_settling(sample, dropping, now),
            false => self.counts_of(source).covered += u64::from(!is_counted),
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
        let elapsed = now.since(std::mem::replace(&mut self.visited, now)).min(VISITED_EVERY);
        let due = |count: usize| (count as u64 * elapsed.0 / VISITED_EVERY.0) as usize;
        let share = |count: usize| due(count).max(VISITED_MIN).min(count);
        let needs_room = self.room == Room::Full;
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
        for part in 0..PARTS {
            for (scrape, series) in self.tentative.take_part(part) {
                self.judge_again(scrape, series, now);
            }
        }
        while let Some((sample, dropping)) = self.unsettled.visit_next() {
            self.settle(sample, dropping, now);
        }
    }

    pub fn has_uncounted_drops(&self) -> bool {
        self.unsettled.count() > 0
    }

    fn may_get_round_of(&self, sample: SampleKey, dropping: Dropping, now: Millis) -> bool {
        let may_learn_step = !self.table[sample.series].steps.is_confirmed()
            && self.sources.known().next().is_some();
        let pace = self.pace_of(sample, dropping).filter(|_| !may_learn_step);
        let Some(Pace { step, .. }) = pace else { return true };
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
        let counts = self.counts_of(sample.source);
        match dropping.cause {
            _ if !is_missed => return counts.covered += u64::from(!dropping.is_counted),
            Miss::Late => counts.late += 1,
            Miss::Withheld => counts.withheld += 1,
            Miss::BeforeFirst => counts.before_first += 1,
        }
        if let Some(missed) = self.missed.of(dropping.cause) {
            missed.add(sample.time);
        }
    }

    fn counts_of(&mut self, source: Slot) -> &mut SampleCounts {
        let heir = self.sources.heir_of(source);
        &mut self.sources[heir].counts
    }

    /// The step may not have been confirmed when the sample was dropped.
    fn pace_of(&self, sample: SampleKey, dropping: Dropping) -> Option<Pace> {
        self.table[sample.series].steps.pace_or(dropping.pace)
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

fn age_of(scrape: Scrape, now: Millis) -> Millis {
    MINUTE.times(minute_of(now).wrapping_sub(scrape.minute).into())
}
