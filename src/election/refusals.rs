//! Requests that were answered 503: why, and whether that lasts.
//!
//! One refusal is no fault: a hand-over or a restart may cause some, and their senders come again. So
//! refusals for one reason that follow soon on one another make a spell, and the length of that is
//! what counts.
//!
//! A spell is written at most once a second, so that a flood of refusals does not make the cores
//! contend for it.

use std::sync::Arc;

use arc_swap::ArcSwap;

use crate::base::limits::{REFUSALS_APART_MAX, REFUSALS_NAMED_AFTER};
use crate::base::time::Millis;
use crate::wire::http::reply::Refusal;

/// Shortest time between two notes about one spell.
const NOTED_EVERY: Millis = Millis(1_000);

/// The latest refusals, by reason. Any thread may write and read.
#[derive(Debug, Default)]
pub struct RefusalLog(ArcSwap<Vec<RefusalPeriod>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RefusalPeriod {
    reason: Refusal,
    since: Millis,
    last: Millis,
}

impl RefusalLog {
    /// A request was answered 503.
    pub fn on_refused(&self, reason: Refusal, now: Millis) {
        let is_noted = |it: &RefusalPeriod| it.reason == reason && now.since(it.last) < NOTED_EVERY;
        if !self.0.load().iter().any(is_noted) {
            self.0.rcu(|spells| Arc::new(with_refusal(spells, reason, now)));
        }
    }

    /// Reasons that are given again and again.
    pub fn lasting(&self, now: Millis) -> Vec<Refusal> {
        let spells = self.0.load();
        spells.iter().filter(|spell| spell.lasts(now)).map(|spell| spell.reason).collect()
    }
}

impl RefusalPeriod {
    fn is_over(&self, now: Millis) -> bool {
        now.since(self.last) >= REFUSALS_APART_MAX
    }

    fn lasts(&self, now: Millis) -> bool {
        !self.is_over(now) && self.last.since(self.since) >= REFUSALS_NAMED_AFTER
    }
}

/// The present spells with one more refusal. There are never more of them than reasons.
fn with_refusal(spells: &[RefusalPeriod], reason: Refusal, now: Millis) -> Vec<RefusalPeriod> {
    let mut present: Vec<RefusalPeriod> =
        spells.iter().filter(|spell| !spell.is_over(now)).copied().collect();
    match present.iter_mut().find(|spell| spell.reason == reason) {
        // The clocks of two cores may be read in either order.
        Some(spell) => spell.last = spell.last.max(now),
        None => present.push(RefusalPeriod { reason, since: now, last: now }),
    }
    present
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reasons that last at `now`, after refusals at these seconds.
    fn lasting(refusals: &[(Refusal, u64)], now: u64) -> Vec<Refusal> {
        let log = RefusalLog::default();
        refusals.iter().for_each(|(reason, at)| log.on_refused(*reason, Millis(at * 1000)));
        log.lasting(Millis(now * 1000))
    }

    #[test]
    fn refusals_are_named_when_they_go_on_and_until_they_have_stopped() {
        let (held, queued) = (Refusal::HoldFull, Refusal::QueueFull);
        assert_eq!(lasting(&[], 100), []);
        assert_eq!(lasting(&[(held, 1)], 30), [], "it was refused once");
        assert_eq!(lasting(&[(held, 1), (held, 6), (held, 11)], 29), [], "as at a restart");
        let long = [(held, 1), (held, 12), (queued, 13), (held, 23)];
        assert_eq!(lasting(&long, 23), [held]);
        assert_eq!(lasting(&long, 52), [held]);
        assert_eq!(lasting(&long, 53), [], "it is over");
        let twice = [(held, 1), (held, 40), (held, 50)];
        assert_eq!(lasting(&twice, 51), [], "two restarts are not one");
        let both = [(held, 1), (queued, 1), (held, 20), (queued, 20)];
        assert_eq!(lasting(&both, 21), [held, queued]);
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
