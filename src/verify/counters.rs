//! Keeps one replica's total out of another's counter.
//!
//! Servers that scrape themselves as `localhost:9090` send one series with different totals. One
//! sample of 1 000 000 in a counter that stands at 4800 would add the difference to `increase()`.
//!
//! # Limits
//!
//! A counter is known by its name: `_total`, `_count`, `_sum` or `_bucket`. Native histograms count
//! too. A gauge of such a name that stands at another value on each replica is taken for a
//! per-replica counter.

use std::ops::Range;

use super::rounds::{Interval, Pick, has_copy};
use super::series::{Sample, neighbours};
use super::tally::Reason;
use super::view::Paired;
use crate::wire::remote_write::series::Role;

/// Two replicas have totals of their own if these differ by so many increases, so many rounds in a
/// row. Highlander asks for twice the increases.
const RISES_APART_MIN: f64 = 4.0;
const ROUNDS_APART_MIN: usize = 3;
/// A counter's reset takes it below this share of its value. A gauge also falls by less.
const RESET_SHARE_MAX: f64 = 0.5;

/// Returns for each missing sample of a series why it must not be written, if it must not.
/// `near` is the span that has been read without a break.
pub fn objections(
    metric: &str,
    series: &Paired,
    missing: &[Pick],
    near: &Range<i64>,
    is_scrape_stored: impl Fn(&Pick) -> bool,
) -> Vec<Option<Reason>> {
    let mut objections = vec![None; missing.len()];
    if Role::of(metric.as_bytes()) != Role::Counter && !series.has_histograms() || is_gauge(series)
    {
        return objections;
    }
    let totals = totals(series);
    let mut start = 0;
    for picks in series.by_hole(missing) {
        let [before, after] = neighbours(&series.stored, picks[0].sample.time);
        let [of_before, of_after] = [before, after].map(|it| series.owner(it?));
        // A probe may have passed over a time in which the other replica was stored.
        let needs_near = totals == Totals::Own
            || totals == Totals::Unknown && of_before.zip(of_after).is_some_and(|it| it.0 != it.1);
        let mut beside = [before, after].into_iter().flatten();
        let own = match beside.find(|it| !needs_near || near.contains(&it.time)) {
            Some(stored) => series.owner(stored),
            None => (!needs_near).then_some(picks[0].replica),
        };
        // The stored replica's samples go on with its total. They may rise above that of its
        // successor.
        let is_own = |pick: &Pick| {
            let is_above = before.zip(after).is_some_and(|(before, after)| {
                before.value <= after.value && after.value < pick.sample.value
            });
            // Highlander lets such a counter pause at a failover, while it stores the rest of the
            // scrapes.
            let is_paused = totals == Totals::Own && of_after.is_some() && is_scrape_stored(pick);
            Some(pick.replica) == own && (of_after == own || !is_above && !is_paused)
        };
        let own_picks = picks.iter().filter(|it| is_own(it)).map(|it| &it.sample);
        let known = Vec::from_iter(before.into_iter().chain(own_picks).chain(after).copied());
        let is_between = |pick: &Pick| match neighbours(&known, pick.sample.time) {
            [Some(low), Some(high)] => (low.value..=high.value).contains(&pick.sample.value),
            [Some(low), None] => totals == Totals::Same && low.value <= pick.sample.value,
            [None, Some(high)] => totals == Totals::Same && pick.sample.value <= high.value,
            [None, None] => false,
        };
        let are_known =
            !needs_near || [before, after].into_iter().flatten().all(|it| near.contains(&it.time));
        let are_between = are_known && picks.iter().all(|it| is_own(it) || is_between(it));
        let is_others = |pick: &Pick| of_before.is_some() && of_before != Some(pick.replica);
        let objection = |pick: &Pick| match totals {
            Totals::Own if own.is_some() || is_others(pick) => Some(Reason::PerReplicaCounter),
            Totals::Own => Some(Reason::OtherCounter),
            _ => (!are_between).then_some(Reason::OtherCounter),
        };
        for (at, pick) in picks.iter().enumerate().filter(|it| !is_own(it.1)) {
            objections[start + at] = objection(pick);
        }
        start += picks.len();
    }
    objections
}

/// Returns whether a series that is called like a counter, such as `threads_count`, falls on each
/// replica as none does.
fn is_gauge(series: &Paired) -> bool {
    let falls = |own: &[Sample]| {
        own.array_windows().any(|[earlier, later]| {
            (earlier.value * RESET_SHARE_MAX..earlier.value).contains(&later.value)
        })
    };
    let mut long_enough = series.own.iter().filter(|it| it.len() > ROUNDS_APART_MIN).peekable();
    long_enough.peek().is_some() && long_enough.all(|it| falls(it))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Totals {
    /// The replicas' values interleave.
    Same,
    /// Each replica counts for itself.
    Own,
    Unknown,
}

fn totals(series: &Paired) -> Totals {
    let (mut are_close, mut are_apart, interval) = (false, false, series.interval());
    // The stored replica may be unreachable, so its stored samples stand in for it.
    let unowned = Vec::from_iter(
        series.stored.iter().filter(|it| !series.own.iter().any(|own| has_copy(it, own))).copied(),
    );
    for (at, one) in series.own.iter().chain([&unowned]).enumerate() {
        for other in series.own.iter().enumerate().filter(|it| it.0 != at).map(|it| it.1) {
            let apart = Vec::from_iter(one.iter().map(|it| is_apart(it, other, interval)));
            if apart.windows(ROUNDS_APART_MIN).any(|run| run.iter().all(|it| *it == Some(true))) {
                return Totals::Own;
            }
            are_close |= apart.contains(&Some(false));
            are_apart |= apart.contains(&Some(true));
        }
    }
    if are_close && !are_apart { Totals::Same } else { Totals::Unknown }
}

/// Returns whether a sample is far from another replica's around it, or `None` if that has none.
fn is_apart(sample: &Sample, other: &[Sample], interval: Interval) -> Option<bool> {
    let [Some(before), Some(after)] = neighbours(other, sample.time) else { return None };
    // The value may have been anything in a hole.
    (!interval.is_gap(before.time, after.time)).then(|| {
        let slack = RISES_APART_MIN * (after.value - before.value);
        slack >= 0.0 && !(before.value - slack..=after.value + slack).contains(&sample.value)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verify::series::samples;

    fn paired(replicas: [&str; 2], stored: &str) -> Paired {
        let (own, interval) = (replicas.map(samples).into(), Some(Interval(10_000)));
        Paired { own, stored: samples(stored), interval, ..Paired::default() }
    }

    /// Returns the objection to each sample of one replica that lies between seconds 10 and 40.
    fn objections_to(replica: usize, metric: &str, series: &Paired) -> Vec<Option<Reason>> {
        let inside = series.own[replica].iter().filter(|it| (11_000..40_000).contains(&it.time));
        objections(
            metric,
            series,
            &Vec::from_iter(inside.map(|&sample| Pick { replica, sample })),
            &(0..60_000),
            |_| false,
        )
    }

    #[test]
    fn another_replicas_counter_must_lie_between_the_stored_values() {
        let a = "0=1 10=2 40=5 50=6";
        let of_b = |b, metric| objections_to(1, metric, &paired([a, b], a));
        assert_eq!(of_b("22=3 32=4", "x_total"), [None; 2]);
        assert_eq!(of_b("22=3 32=900", "x_total"), [Some(Reason::OtherCounter); 2]);
        assert_eq!(of_b("22=3 32=900", "x"), [None; 2]);
    }

    #[test]
    fn the_stored_replicas_own_samples_are_written_whatever_their_values() {
        let series = paired(["0=9 10=7 20=30 30=2 40=8", ""], "0=9 10=7 40=8");
        assert_eq!(objections_to(0, "threads_count", &series), [None; 2]);
    }

    #[test]
    fn a_gauge_that_is_called_like_a_counter_is_filled_from_any_replica() {
        let a = "-10=21 0=20 10=22 40=22 50=19";
        assert_eq!(
            objections_to(1, "threads_count", &paired([a, "2=20 22=25 32=18 42=20"], a)),
            [None; 2]
        );
    }

    #[test]
    fn replicas_have_their_own_totals_only_if_their_values_do_not_interleave() {
        let of = |b| totals(&paired(["0=0 10=10 20=20 30=30 40=40", b], ""));
        assert_eq!(of("4=4 14=14 24=24 34=34"), Totals::Same);
        assert_eq!(of("4=904 14=914 24=924 34=934"), Totals::Own);
    }

    #[test]
    fn a_value_that_changes_in_a_hole_of_one_replica_is_no_total_of_the_other() {
        let series = paired(["0=5 10=5 50=5 60=5", "13=5 23=7 33=7 43=7 53=5"], "");
        assert_ne!(totals(&series), Totals::Own);
    }
}
