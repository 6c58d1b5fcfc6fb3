//! Drops late samples and those that a 429 has held up for too long, and counts the
//! [rounds](crate::ledger::dropped) that are lost by that.

use super::{FORGOTTEN_AFTER_MINUTES, Ledger, MINUTE, minute_of};
use crate::base::time::Millis;
use crate::ledger::dropped::DroppedRound;
use crate::ledger::held::HeldSample;
use crate::ledger::link::Link;
use crate::ledger::missed::Miss;
use crate::ledger::rule::Duty;
use crate::ledger::sources::horizon;
use crate::ledger::steps::Pace;
use crate::wire::remote_write::samples::Kind;

/// More than a round of a usual group. Beyond, the oldest rounds are counted at once.
const DROPPED_ROUNDS_MAX: usize = 2_000_000;
/// A round is counted and forgotten after this time at the latest, while its series is still in the table.
const DROPPED_WAIT_MAX: Millis = Millis(MINUTE.0 * (FORGOTTEN_AFTER_MINUTES as u64 - 1));

impl Ledger {
    /// Fresh data wins: ends all samples that are not in flight.
    pub(super) fn drop_throttled(&mut self, now: Millis) {
        self.given_up = Some(self.present);
        for link in self.waiting_before(i64::MAX, |_| true) {
            self.drop_round(link, Miss::Throttled, now);
        }
    }

    /// Ends a sample of a round that the storage lacks, and can't take any more.
    pub(super) fn drop_late(&mut self, link: Link, pace: Pace, now: Millis) {
        let HeldSample { series, time, .. } = self.held[link];
        if self.duty == Duty::Follows || self.dropped.covers(series, time, pace) {
            return self.end(link, |counts| counts.covered += 1);
        }
        if self.gaps.around(series, time, pace).is_none() {
            return self.drop_round(link, Miss::Late, now);
        }
        // A round is missed once, however many sources bring it.
        self.gaps.fill(series, time, pace, now);
        let missed = &mut self.missed[Miss::Late as usize];
        missed.example.get_or_insert((self.held[link.request].id, link.place));
        missed.add(time);
        self.end(link, |counts| counts.late += 1);
    }

    fn drop_round(&mut self, link: Link, cause: Miss, now: Millis) {
        let HeldSample { series, time, kind, pace, .. } = self.held[link];
        let (request, entry) = (&self.held[link.request], &mut self.table[series]);
        entry.minute = minute_of(now);
        let (source, pace) = (request.source, entry.steps.pace().min(pace));
        let round = DroppedRound { series, time, source, pace, dropped: now, cause };
        let example = (request.id, link.place);
        let is_new = kind != Kind::StaleMarker
            && self.stored_around(round, time).is_some()
            && self.dropped.add(round);
        if is_new {
            self.missed[cause as usize].example.get_or_insert(example);
        }
        self.end(link, |counts| counts.covered += u64::from(!is_new));
        self.count_dropped(|ledger, _| ledger.dropped.unsettled() > DROPPED_ROUNDS_MAX);
        self.dropped.forget_while(|_, all| all > DROPPED_ROUNDS_MAX);
    }

    /// Counts the dropped rounds that no live source may still bring.
    pub(super) fn count_settled_drops(&mut self, now: Millis) {
        let needs_room = self.duty == Duty::Hurries;
        let is_over = |dropped: Millis| needs_room || now.since(dropped) >= DROPPED_WAIT_MAX;
        self.count_dropped(|ledger, round| {
            let step = ledger.pace_of(round).map_or(0, |pace| pace.step);
            let has_passed =
                |it| step > 0 && ledger.sources[it].has_passed(horizon(round.time + step, step));
            let oldest_held = ledger.table[round.series].held.some();
            is_over(round.dropped)
                || ledger.sources.live().all(has_passed)
                    && oldest_held.is_none_or(|it| ledger.held[it].time > round.time + step)
        });
        self.dropped.forget_while(|dropped, _| is_over(dropped));
    }

    pub(super) fn count_dropped(&mut self, is_due: impl Fn(&Ledger, DroppedRound) -> bool) {
        while let Some(round) = self.dropped.first_unsettled().filter(|it| is_due(self, *it)) {
            if self.is_lost(round) {
                self.dropped.on_lost(round);
                let counts = &mut self.sources[round.source].counts;
                match round.cause {
                    Miss::Late => counts.late += 1,
                    Miss::Throttled => counts.throttled += 1,
                }
                self.missed[round.cause as usize].add(round.time);
            } else {
                self.dropped.on_covered(round);
                self.sources[round.source].counts.covered += 1;
            }
        }
    }

    /// As in the rule, a sample is needless between two that leave no gap. Else replicas that scrape half a step
    /// apart would both count.
    fn is_lost(&self, round: DroppedRound) -> bool {
        let mut times = [round.time, self.dropped.last_time_of(round)].into_iter();
        let Some(stored) = times.find_map(|it| self.stored_around(round, it)) else { return false };
        let lost = self.dropped.lost_before(round).filter(|(time, _)| Some(*time) > stored[0]);
        let (Some((before, source)), Some(pace)) = (lost, self.pace_of(round)) else { return true };
        let is_half_apart = source != round.source
            && round.time - before + pace.soonest() <= pace.half() + pace.step;
        let next = self.dropped.next_after(round).filter(|_| is_half_apart);
        round.time - before > pace.half()
            && [stored[1], next].into_iter().flatten().all(|it| it - before > pace.gap)
    }

    /// The step may have been unknown when the round was dropped.
    fn pace_of(&self, round: DroppedRound) -> Option<Pace> {
        round.pace.unpack().or(self.table[round.series].steps.pace().unpack())
    }

    /// Returns the times of the stored samples before and after a dropped one. `None`: its round is stored.
    fn stored_around(&self, round: DroppedRound, time: i64) -> Option<[Option<i64>; 2]> {
        let (series, pace) = (&self.table[round.series], self.pace_of(round));
        let half = pace.map_or(0, Pace::half);
        match series.stored().value_time {
            newest if newest.is_none_or(|it| time > it + half) => Some([newest, None]),
            _ if series.known_since().is_some_and(|it| time + half < it) => Some([None; 2]),
            _ => Some(self.gaps.around(round.series, time, pace?)?.map(Some)),
        }
    }
}
