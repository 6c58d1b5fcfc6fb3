//! Names the cause of a gap, from what has happened around it.
//!
//! A gap is final when the sample after it is stored. So the question is always why that sample was sent before
//! the missing one.

use highlander::election::group_view::Event;

use crate::check::{Acknowledged, Record};
use crate::endpoint::Stored;
use crate::handover::plan::Plan;
use crate::handover::proxy::Proxy;
use crate::sender::Point;

/// "The source" is that of the sample after the gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The source has sent the newer sample first, and has died or was replaced before the older came.
    Overtaken,
    /// Samples from a clock that is ahead were stored, and have counted as covering the missing one.
    ClockAhead,
    /// Held samples were dropped, because the other series of the group had come as far.
    SeriesBehind,
    /// The source has a hole, and the other had not got its samples through yet: it was refused, or cut off.
    StandbyBehind,
    /// The source has found this target later than its others.
    LateTarget,
    /// The source has a hole, and was promoted or replayed because another had one too.
    HoleInHandover,
    /// The source has a hole. It was suspected, and no other source was known to have that time.
    SuspicionCleared,
    /// The source has a hole, and is too new for its rhythm to be known.
    RhythmUnknown,
    /// The source has a hole that is no longer than its pauses before.
    HoleLikeRhythm,
    /// The source has a hole, and the timestamps that were read of its requests have shown no jump.
    JumpUnseen,
    Unknown,
}

pub struct Evidence<'e> {
    pub plan: &'e Plan,
    pub record: &'e Record<'e>,
    pub proxy: &'e Proxy,
    pub scraped: &'e [Point],
}

impl Evidence<'_> {
    pub fn cause_of(&self, missing: Acknowledged) -> Cause {
        let endpoint = self.record.endpoint;
        let true_time = |at| endpoint.true_time(at);
        let missing_at = true_time(missing.point.at);
        let stored = &endpoint.series[&missing.point.series].stored;
        let Some(after) = stored.iter().find(|it| true_time(it.at) > missing_at) else {
            return self.cause_of_drop(missing, u64::MAX);
        };
        let earlier = stored.iter().map(|it| true_time(it.at)).filter(|at| *at < missing_at);
        let gap_from = earlier.max().unwrap_or_default();
        let is_in_gap = |it: &&Point| {
            it.replica() == after.replica() && gap_from < true_time(it.at) && it.at < after.at
        };
        let (own, of_other_series): (Vec<&Point>, Vec<&Point>) =
            self.scraped.iter().filter(is_in_gap).partition(|it| it.series == missing.point.series);
        let is_near = |it: &&Point| true_time(it.at).abs_diff(missing_at) <= self.plan.interval;
        let was_acknowledged = |point: &&Point| {
            let all = self.record.acknowledged;
            all.iter().any(|it| it.point == **point && it.decided < after.when)
        };
        let source = &self.plan.sources[after.replica()];
        let own: Vec<&Point> = own.into_iter().filter(is_near).collect();
        if source.overtakes && !own.iter().all(was_acknowledged) {
            Cause::Overtaken
        } else if own.iter().any(was_acknowledged) {
            self.cause_of_drop(missing, after.when)
        } else if missing.decided >= after.when {
            Cause::StandbyBehind
        } else if source.late > 0 && own.is_empty() && of_other_series.iter().any(is_near) {
            Cause::LateTarget
        } else {
            self.cause_of_hole(missing_at, true_time(after.at) - gap_from, after)
        }
    }

    /// The proxy had a sample of that time, and has taken it for delivered.
    fn cause_of_drop(&self, missing: Acknowledged, until: u64) -> Cause {
        let endpoint = self.record.endpoint;
        let missing_at = endpoint.true_time(missing.point.at);
        let all = endpoint.series.values().flat_map(|series| &series.stored);
        let covering: Vec<_> = all.filter(|it| it.when < until && it.at >= missing_at).collect();
        let clock_ms = |replica: usize| endpoint.clock_ms[replica];
        let slowest_ms = endpoint.clock_ms.into_iter().min().unwrap_or_default();
        if covering.iter().any(|it| clock_ms(it.replica()) > slowest_ms) {
            Cause::ClockAhead
        } else if covering.is_empty() {
            Cause::Unknown
        } else {
            Cause::SeriesBehind
        }
    }

    /// The source of `after` has not brought a sample of that time.
    fn cause_of_hole(&self, missing_at: i64, gap_ms: i64, after: &Stored) -> Cause {
        let meanwhile = |when: &u64| (missing_at..=after.when as i64).contains(&(*when as i64));
        let mut events = self.proxy.events.iter().filter(|(when, _)| meanwhile(when));
        let jumps_max = &self.proxy.traces[after.replica()].jumps_max;
        let jump_max = jumps_max.iter().rfind(|(when, _)| when + 1000 < after.when);
        let is_handed_over = self.proxy.terms.iter().any(|(when, _)| meanwhile(when))
            || events.clone().any(|(_, it)| matches!(it, Event::HandoverOpened(_)));
        if is_handed_over {
            return Cause::HoleInHandover;
        }
        if events.any(|(_, it)| matches!(it, Event::SuspicionCleared { .. })) {
            return Cause::SuspicionCleared;
        }
        match jump_max.map(|(_, it)| it.0) {
            None | Some(u64::MAX) => Cause::RhythmUnknown,
            Some(jump_max) if jump_max + self.plan.interval >= gap_ms as u64 => {
                Cause::HoleLikeRhythm
            }
            Some(_) => Cause::JumpUnseen,
        }
    }
}
