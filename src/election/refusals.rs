//! Tracks why requests were answered 503, and whether that persists.
//!
//! A single refusal is harmless: a hand-over or a restart may cause a few, and the senders retry.
//! Refusals in quick succession for the same reason form a period, and only long periods are
//! reported.
//!
//! A period is updated at most once a second, so that a flood of refusals causes no contention.

use std::sync::Arc;

use arc_swap::ArcSwap;

use crate::base::limits::{REFUSAL_STREAK_GAP_MAX, REFUSALS_REPORTED_AFTER};
use crate::base::time::Millis;
use crate::wire::http::reply::Refusal;

/// Minimum time between two updates of a [`RefusalPeriod`].
const UPDATE_INTERVAL_MIN: Millis = Millis(1_000);

/// The latest refusals, by reason. Any thread may write and read.
#[derive(Debug, Default)]
pub struct RefusalLog(ArcSwap<Vec<RefusalPeriod>>);

/// A run of 503 responses in quick succession, all for the same reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RefusalPeriod {
    reason: Refusal,
    since: Millis,
    last_refused_at: Millis,
}

impl RefusalLog {
    /// Records that a request was answered 503.
    pub fn on_refused(&self, reason: Refusal, now: Millis) {
        let is_noted = |it: &RefusalPeriod| {
            it.reason == reason && now.since(it.last_refused_at) < UPDATE_INTERVAL_MIN
        };
        if !self.0.load().iter().any(is_noted) {
            self.0.rcu(|periods| Arc::new(with_refusal(periods, reason, now)));
        }
    }

    /// Returns the reasons for which requests are being refused persistently, each with its latest time.
    pub fn reportable_reasons(&self, now: Millis) -> Vec<(Refusal, Millis)> {
        let periods = self.0.load();
        periods
            .iter()
            .filter(|period| period.is_reportable(now))
            .map(|period| (period.reason, period.last_refused_at))
            .collect()
    }
}

impl RefusalPeriod {
    fn is_over(&self, now: Millis) -> bool {
        now.since(self.last_refused_at) >= REFUSAL_STREAK_GAP_MAX
    }

    fn is_reportable(&self, now: Millis) -> bool {
        !self.is_over(now) && self.last_refused_at.since(self.since) >= REFUSALS_REPORTED_AFTER
    }
}

/// Returns the ongoing periods with one refusal added. There is at most one period per reason.
fn with_refusal(periods: &[RefusalPeriod], reason: Refusal, now: Millis) -> Vec<RefusalPeriod> {
    let mut present: Vec<RefusalPeriod> =
        periods.iter().filter(|period| !period.is_over(now)).copied().collect();
    match present.iter_mut().find(|period| period.reason == reason) {
        // Timestamps from two cores may arrive out of order.
        Some(period) => period.last_refused_at = period.last_refused_at.max(now),
        None => present.push(RefusalPeriod { reason, since: now, last_refused_at: now }),
    }
    present
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reasons that last at `now`, after refusals at these seconds.
    fn reportable_reasons(refusals: &[(Refusal, u64)], now: u64) -> Vec<Refusal> {
        let log = RefusalLog::default();
        refusals.iter().for_each(|(reason, at)| log.on_refused(*reason, Millis(at * 1000)));
        log.reportable_reasons(Millis(now * 1000)).into_iter().map(|it| it.0).collect()
    }

    #[test]
    fn refusals_are_named_when_they_go_on_and_until_they_have_stopped() {
        let (held, queued) = (Refusal::HoldFull, Refusal::QueueFull);
        assert_eq!(reportable_reasons(&[], 100), []);
        assert_eq!(reportable_reasons(&[(held, 1)], 30), [], "it was refused once");
        assert_eq!(
            reportable_reasons(&[(held, 1), (held, 6), (held, 11)], 29),
            [],
            "as at a restart"
        );
        let long = [(held, 1), (held, 12), (queued, 13), (held, 23)];
        assert_eq!(reportable_reasons(&long, 23), [held]);
        assert_eq!(reportable_reasons(&long, 52), [held]);
        assert_eq!(reportable_reasons(&long, 53), [], "it is over");
        let twice = [(held, 1), (held, 40), (held, 50)];
        assert_eq!(reportable_reasons(&twice, 51), [], "two restarts are not one");
        let both = [(held, 1), (queued, 1), (held, 20), (queued, 20)];
        assert_eq!(reportable_reasons(&both, 21), [held, queued]);
    }

    #[test]
    fn a_flood_is_written_once_a_second() {
        let log = RefusalLog::default();
        log.on_refused(Refusal::NoLeader, Millis(1000));
        let before = log.0.load_full();
        (1000..2000).for_each(|now| log.on_refused(Refusal::NoLeader, Millis(now)));
        assert!(Arc::ptr_eq(&before, &log.0.load_full()));
        log.on_refused(Refusal::NoLeader, Millis(2000));
        assert!(!Arc::ptr_eq(&before, &log.0.load_full()));
    }
}
