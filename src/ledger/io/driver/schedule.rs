//! When a ledger needs its next tick.
//!
//! | state | when | ticks |
//! |---|---|---|
//! | busy | something is in flight, is retried, or waits for a standby | every 100 ms |
//! | resting | it holds only standbys' samples, or none | at its next deadline, and once a second for its reviews |
//! | idle | the reviews have seen everything since the last input | at its next deadline, and every [`IDLE_MAX`] |
//!
//! Any input, and any ring of the group's [bell](crate::election::agenda), brings the next tick
//! forward. A tick that is left out must not change what is sent, or when.

use super::{LedgerDriver, Schedule};
use crate::base::time::Millis;
use crate::election::agenda::Duty;
use crate::ledger::reports::silent_seats::SilentSeats;

/// The longest time between two ticks. Until then old warnings stay in the status, and old records
/// in the journal.
const IDLE_MAX: Millis = Millis(10_000);

impl LedgerDriver {
    /// Returns when the next tick is needed, unless the group's bell rings before. Call this after
    /// a tick and the polls that follow it.
    pub fn rest(&mut self, now: Millis) -> Millis {
        let is_busy = self.unanswered > 0
            || !self.unread.is_empty()
            || !self.handovers.is_idle()
            || self.exemplars.has_due()
            || self.jobs.has_lookups();
        if is_busy {
            return now;
        }
        let deadlines = [
            self.ledger.next_deadline(now),
            self.ranking.next_change(now),
            self.placement.next_parting(),
            self.next_transfer(now),
        ];
        let deadline = deadlines.into_iter().fold(now.after(IDLE_MAX), Millis::min);
        if deadline > now && self.is_reviewed() {
            self.schedule.idle_until = deadline;
        }
        let due = deadline.min(self.next_review());
        self.schedule.rest = Some(now..due);
        due
    }

    /// Stands in for the tick of an idle ledger, and returns when it is next due. The reviews keep
    /// their rhythm, so that a fill comes at the same time whether the ledger was idle or not.
    pub fn pass_if_idle(&mut self, now: Millis) -> Option<Millis> {
        let Schedule { idle_until, last_change: (rings, _), .. } = self.schedule;
        (now < idle_until && rings == self.group.bell.rings(Duty::Ledger)).then_some(())?;
        if now >= self.next_second {
            self.next_second = now.after(Millis(1_000));
        }
        self.ledger.pass_comparison(now);
        let due = idle_until.min(self.next_review());
        self.schedule.rest.as_mut()?.end = due;
        Some(due)
    }

    /// Brings the next tick forward. Call this before each change of the ledger outside a tick.
    pub(super) fn on_input(&mut self) {
        self.end_rest();
        // That tick needs the lock, so it can't come before the change.
        self.group.bell.ring_for(Duty::Ledger);
    }

    pub(super) fn begin_tick(&mut self, now: Millis) {
        let is_early = self.schedule.rest.as_ref().is_some_and(|it| it.contains(&now));
        self.end_rest();
        let rings = self.group.bell.rings(Duty::Ledger);
        self.schedule.is_early = is_early && rings == self.schedule.last_change.0;
        if rings != self.schedule.last_change.0 {
            self.on_changed(now);
        }
    }

    /// Fails in a simulation that ticks every ledger, if a tick that could be left out has had work.
    pub(super) fn assert_due(&self, work: &str) {
        debug_assert!(!self.schedule.is_early, "{work} had neither a deadline nor a ring");
    }

    /// Has the reviews run again. Time alone changes a ledger when a wait for a source ends.
    pub(super) fn on_changed(&mut self, now: Millis) {
        let rings = self.group.bell.rings(Duty::Ledger);
        (self.schedule.last_change, self.schedule.reviews) = ((rings, now), 0);
    }

    /// Makes up for the ticks that were left out. They would only have moved the ledger's clocks on.
    fn end_rest(&mut self) {
        (self.schedule.idle_until, self.schedule.is_early) = (Millis(0), false);
        let Some(rest) = self.schedule.rest.take() else { return };
        let left_out = self.group.bell.last_round(Duty::Ledger);
        if rest.start < left_out && left_out < rest.end {
            self.ledger.on_tick(left_out);
        }
    }

    fn next_review(&self) -> Millis {
        self.next_second.min(self.ledger.next_comparison())
    }

    /// Returns whether the reviews have seen the last change, and none of them waits for a time.
    fn is_reviewed(&self) -> bool {
        let Schedule { last_change: (_, changed_at), reviews, .. } = self.schedule;
        let marks = &self.group.marks;
        self.ledger.is_reviewed(changed_at, reviews)
            // The low mark of a source whose clock is ahead follows our clock.
            && marks.low_mark.time() < marks.held_since.time()
            && self.epochs.len() <= 1
            && self.rejected.is_empty()
            && self.sent_elsewhere.is_empty()
            && (self.single_source_since.is_none() || self.parses_bodies_since.is_none())
            && !self.reports.silent_seats.as_ref().is_some_and(SilentSeats::has_silences)
            && !self.alerts.may_owe_markers(&self.ledger)
    }
}
