//! Tells a series that one replica lacks on purpose from one that it has missed, by that replica's scrapes.
//!
//! | the sample of another replica | is left out on purpose if this replica |
//! |---|---|
//! | any | has a good scrape within half an interval, or one on each side |
//! | a rule's result | was running: its own evaluation had no such result |
//! | from a failed scrape | was running, and never had the target, or has dropped it |
//! | from a target's first or last round | was running, and has found the target up to a round later, or dropped it that much earlier |

use super::rounds::{Sample, has_time, interval_of};

/// What one replica has scraped around a series.
#[derive(Clone, Copy)]
pub struct Scrapes<'s> {
    /// The `up` of the series' target.
    pub up: &'s [Sample],
    /// The same of the replica that has the sample.
    pub others_up: &'s [Sample],
    pub interval: i64,
}

/// Whether a replica lacks a series on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Yes,
    IfRunning,
    No,
}

impl Scrapes<'_> {
    pub fn purpose(self, metric: &str, time: i64) -> Purpose {
        let Scrapes { up, others_up, interval } = self;
        let good = Vec::from_iter(up.iter().filter(|it| it.value == 1.0).map(|it| it.time));
        let round = interval_of(up.iter().map(|it| it.time)).unwrap_or(interval);
        if good.iter().any(|it| (it - time).abs() <= round / 2) || is_between(&good, time, round) {
            return Purpose::Yes;
        }
        let is_of_rule =
            (metric.starts_with("ALERTS") || metric.contains(':')) && !has_time(others_up, time);
        // A failed first scrape is one to fill in.
        let has_failed_too = others_up.iter().any(|it| it.time == time && it.value == 0.0);
        let is_first = up.first().is_some_and(|it| {
            (0..=round).contains(&(it.time - time)) && (it.value == 1.0 || has_failed_too)
        }) && others_up.first().is_some_and(|it| it.time >= time);
        let is_last = up.last().is_some_and(|it| (0..=round).contains(&(time - it.time)))
            && others_up.iter().all(|it| it.time <= time || it.value == 0.0);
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

/// Returns whether two scrapes in a row lie around a time.
pub fn is_between(scrapes: &[i64], time: i64, interval: i64) -> bool {
    let next = scrapes.partition_point(|it| *it < time);
    next.checked_sub(1)
        .zip(scrapes.get(next))
        .is_some_and(|(before, after)| after - scrapes[before] <= interval * 3 / 2)
}

#[cfg(test)]
mod tests {
    use super::Purpose::*;
    use super::*;

    /// The other replica's sample is of second 0, and `x` marks a failed scrape.
    #[test]
    fn a_failed_or_skipped_scrape_is_a_hole_and_the_ends_of_a_pod_are_none() {
        let samples = |text: &str| {
            Vec::from_iter(text.split(' ').map(|it| Sample {
                time: 1000 * it.trim_end_matches('x').parse::<i64>().expect("seconds"),
                value: f64::from(!it.ends_with('x')),
                is_histogram: false,
            }))
        };
        for (metric, own, other, expected) in [
            ("work", "-39 -9 21", "-30 0 30", Yes),
            ("work", "-39 -9 21x", "-30 0", Yes),
            ("work", "-39 -9x 21", "-30 0 30", No),
            ("work", "-69 -39 21 51", "-30 0 30", No),
            ("work", "-50 -20", "-30 0", IfRunning),
            ("work", "-50 -20", "-30 0 30", No),
            ("work", "29 59", "0 30", IfRunning),
            ("work", "2x 32", "0 30", No),
            ("up", "29x 59x", "0x 30x", IfRunning),
            ("up", "-64 -34", "-30 0x", IfRunning),
            ("ALERTS", "-49x -19x 11x", "-4x 26x", IfRunning),
            ("pod:work:rate", "-91 -61", "-56 -26", IfRunning),
            ("scraped:work", "-39 -9x 21", "-30 0 30", No),
        ] {
            let scrapes =
                Scrapes { up: &samples(own), others_up: &samples(other), interval: 30_000 };
            assert_eq!(scrapes.purpose(metric, 0), expected, "{metric}: {own} | {other}");
        }
    }
}
