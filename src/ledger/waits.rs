//! How long samples wait. Every deadline is made here, from the arrival of a request, and nothing
//! renews it.
//!
//! | a sample of | waits |
//! |---|---|
//! | a standby | for `--hold-window`, or for one interval if that is longer |
//! | a standby, ahead of the promoted source's backlog | until that backlog has reached it, or has stood still for a window. Once it is stored, the storage would take none of the backlog |
//! | the promoted source | for `--hold-window`. Then it is *overdue*: the fills that are held before it get 2 s, and it overtakes the rest |
//! | the promoted source, behind what may be no hole | for 15 s: the interval of a young series is a guess |
//! | the promoted source, behind an [absence](crate::ledger::state::absence) of its own | while standbys' samples from that absence keep being stored, and for `--gap-wait` at most |
//!
//! An [outage](crate::ledger::state::outage) stops these clocks.
//!
//! Waiting never turns into refusing. When the promoted source has come a window ahead of a waiting
//! sample, or memory is short, the wait ends early. The standby is then *left behind*: nothing waits
//! for it until it has caught up. With a backlog of ten minutes and a target that is down, waiting
//! for it again at each `up` = 0 would hold the promoted source to the standby's speed.

use crate::base::time::Millis;
use crate::ledger::state::absence::Absence;
use crate::ledger::state::held::HeldRequest;
use crate::ledger::state::intervals::Interval;
use crate::ledger::state::outage::Outage;
use crate::ledger::state::series::Series;
use crate::ledger::state::sources::{Source, required_watermark};

/// The longest wait behind a hole that may be none. It is less than what any disturbance may cost.
const DOUBTFUL_WAIT: Millis = Millis(15_000);

/// The time in which fills that are already held may still go before an overdue sample.
const LAST_CALL: Millis = Millis(2_000);

/// The settings and clocks that deadlines are made from.
#[derive(Clone, Copy, Debug)]
pub struct Waits<'w> {
    pub hold_window: Millis,
    pub gap_wait: Millis,
    /// When this process last became the group's leader. A follower cannot end a wait.
    pub leads_since: Millis,
    pub outage: &'w Outage,
}

impl Waits<'_> {
    /// Returns when a request will have waited for `span`, unless an outage comes first.
    #[inline(always)]
    pub fn after(self, request: &HeldRequest, span: Millis) -> Millis {
        let stopped = self.outage.stopped().since(request.stopped_before);
        request.arrived.max(self.leads_since).after(stopped).after(span)
    }

    /// Returns when a sample of this request stops waiting for other sources.
    #[inline(always)]
    pub fn deadline(self, request: &HeldRequest, interval: Option<Interval>) -> Millis {
        let interval = Millis(interval.map_or(0, |it| it.ms.unsigned_abs()));
        self.after(request, self.hold_window.max(interval))
    }

    /// Returns whether a request of the promoted source may wait no longer, however long the
    /// intervals of its series are.
    pub fn is_overdue(self, request: &HeldRequest, promoted: &Source, now: Millis) -> bool {
        now >= self.deadline(request, None) || promoted.pacing.has_cost_too_much()
    }

    /// Returns whether a request's wait has only just ended.
    pub fn is_last_call(self, request: &HeldRequest, promoted: &Source, now: Millis) -> bool {
        let absence =
            promoted.absence.map(|it| it.ends(self.gap_wait).after(self.outage.stopped()));
        let mut ends = absence.into_iter().chain([self.deadline(request, None)]);
        ends.any(|end| (end..end.after(LAST_CALL)).contains(&now))
    }

    /// Returns when the promoted source's sample stops waiting behind a hole that may be none.
    pub fn doubtful_deadline(self, request: &HeldRequest) -> Millis {
        self.after(request, DOUBTFUL_WAIT)
    }

    /// Returns when to look again at a standby's sample that the promoted source's backlog has not
    /// reached. This wait holds up only standbys. `None`: it is over.
    pub fn backlog_recheck(self, promoted: &Source, time: i64, now: Millis) -> Option<Millis> {
        let is_on_its_way = promoted.backlog.slowest_position().is_some_and(|it| it < time)
            && !promoted.has_passed(time.saturating_add(self.window_ms()));
        let end = promoted.backlog.advanced_at.after(self.outage.stopped()).after(self.hold_window);
        (is_on_its_way && now < end).then_some(end)
    }

    /// Returns until when the promoted source's absence is being filled. `None`: that is over.
    pub fn absence_ends(self, promoted: &Source, now: Millis) -> Option<Millis> {
        let end = promoted.absence.as_ref()?.ends(self.gap_wait).after(self.outage.stopped());
        (now < end).then_some(end)
    }

    /// Like [`Waits::absence_ends`], for a sample after the start of the absence, in a series that is
    /// not yet stored to its end.
    pub fn gap_ends(
        self,
        (series, time): (&Series, i64),
        promoted: &Source,
        now: Millis,
    ) -> Option<Millis> {
        let stored = series.stored().newest.map(|it| it.time());
        let is_behind = |it: &Absence| stored < Some(it.last_round()) && it.begins_before(time);
        self.absence_ends(promoted, now).filter(|_| promoted.absence.iter().any(is_behind))
    }

    /// Returns how far a source may be ahead of a series' oldest held sample, in milliseconds.
    pub fn lead_ms_max(self, series: &Series) -> i64 {
        self.look_ahead_ms(series).max(self.window_ms())
    }

    /// Returns how far a source must get beyond a sample for the rule to decide about it.
    pub fn look_ahead_ms(self, series: &Series) -> i64 {
        let interval = series.estimator.interval().unpack();
        interval.map_or(0, |it| required_watermark(3 * it.ms, it.ms))
    }

    /// Returns whether a standby that was left behind is near enough to be awaited again.
    pub fn has_caught_up(self, standby: &Source, promoted: &Source) -> bool {
        standby.position.saturating_add(self.window_ms() / 2) >= promoted.position
    }

    /// Returns `--hold-window` in milliseconds.
    pub fn window_ms(self) -> i64 {
        self.hold_window.0.try_into().unwrap_or(i64::MAX)
    }
}
