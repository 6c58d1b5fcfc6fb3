//! Tells a series that one replica lacks on purpose from one that it has missed, by that replica's
//! scrapes.
//!
//! | the sample of another replica | is left out on purpose if this replica |
//! |---|---|
//! | any | has a good scrape within half an interval, or one on each side |
//! | a rule's result | was running: its own evaluation had no such result |
//! | from a failed scrape | was running, and never had the target, or has dropped it |
//! | from a target's first or last rounds | was running, and has found the target up to a round or two minutes later, or dropped it that much earlier |
//!
//! # Limits
//!
//! * A target that the replicas found or dropped up to an interval or two minutes apart counts as
//!   `absent`.
//! * While the stored replica scrapes, a rule's result that it lacks counts as absent on purpose,
//!   also if the rule has failed.

use super::rounds::Interval;
use super::series::{MINUTE_MS, Sample, neighbours, sample_at, within};

/// Highlander waits so long, by default, for two replicas to agree on their targets.
const DISCOVERY_LAG_MS: i64 = 2 * MINUTE_MS;

/// What two replicas have scraped around a series.
#[derive(Clone, Copy)]
pub struct Absence<'s> {
    /// The `up` of the series' target, on the replica that lacks the sample.
    pub up: &'s [Sample],
    /// The `up` on the replica that has the sample.
    pub others_up: &'s [Sample],
    /// The target's interval.
    pub interval: Interval,
}

/// Whether a replica lacks a series on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Yes,
    IfRunning,
    No,
}

impl Absence<'_> {
    pub fn purpose(self, metric: &str, time: i64) -> Purpose {
        let Absence { up, others_up, interval: Interval(round) } = self;
        let is_good = |it: &Sample| it.value == 1.0;
        let is_between = matches!(neighbours(up, time), [Some(before), Some(after)]
            if is_good(before) && is_good(after) && !self.interval.is_gap(before.time, after.time));
        if is_between || within(up, &(time - round / 2..time + round / 2 + 1)).iter().any(is_good) {
            return Purpose::Yes;
        }
        let others_scrape = sample_at(others_up, time);
        let is_of_rule = is_rule_like(metric) && others_scrape.is_none();
        let lag = round.max(DISCOVERY_LAG_MS);
        // A failed first scrape is one to fill in.
        let has_failed_too = others_scrape.is_some_and(|it| it.value == 0.0);
        let is_first =
            up.first().is_some_and(|it| {
                (0..=lag).contains(&(it.time - time)) && (is_good(it) || has_failed_too)
            }) && others_up.first().zip(up.first()).is_some_and(|it| it.1.time - it.0.time <= lag);
        let is_last = up.last().is_some_and(|last| {
            (0..=lag).contains(&(time - last.time))
                && others_up.iter().all(|it| it.time <= last.time + lag || it.value == 0.0)
        });
        if is_of_rule
            || is_first
            || is_last
            || has_failed_too && up.last().is_none_or(|it| it.time < time)
        {
            Purpose::IfRunning
        } else {
            Purpose::No
        }
    }
}

/// Returns whether a metric is called as the results of rules are.
pub fn is_rule_like(metric: &str) -> bool {
    metric.starts_with("ALERTS") || metric.contains(':')
}

#[cfg(test)]
mod tests {
    use super::Purpose::*;
    use super::*;
    use crate::verify::series::samples;

    /// The other replica's sample is of second 0, and `x` marks a failed scrape.
    #[test]
    fn a_failed_or_skipped_scrape_is_a_hole_and_the_ends_of_a_pod_are_none() {
        for (metric, own, other, expected) in [
            ("work", "-39 -9 21", "-30 0 30", Yes),
            ("work", "-39 -9 21x", "-30 0", Yes),
            ("work", "-39 -9x 21", "-30 0 30", No),
            ("work", "-69 -39 21 51", "-30 0 30", No),
            ("work", "-50 -20", "-30 0", IfRunning),
            ("work", "-50 -20", "-30 0 30", IfRunning),
            ("work", "-50 -20", "-30 0 30 60 90 120", No),
            ("work", "29 59", "0 30", IfRunning),
            ("work", "2x 32", "0 30", No),
            ("up", "29x 59x", "0x 30x", IfRunning),
            ("up", "-64 -34", "-30 0x", IfRunning),
            ("ALERTS", "-49x -19x 11x", "-4x 26x", IfRunning),
            ("pod:work:rate", "-91 -61", "-56 -26", IfRunning),
            ("scraped:work", "-39 -9x 21", "-30 0 30", No),
        ] {
            let absence = Absence {
                up: &samples(own),
                others_up: &samples(other),
                interval: Interval(30_000),
            };
            assert_eq!(absence.purpose(metric, 0), expected, "{metric}: {own} | {other}");
        }
    }
}
