//! Finds the samples that the storage lacks of one series.
//!
//! A scraped series takes the scrapes that were chosen for its target. A rule's result, and a
//! series with timestamps of its own, belong to no scrape, and are filled round by round.

use std::ops::Range;

use super::rounds::{Filling, Pick, fill};
use super::scrapes::{Scrapes, Target};
use super::series::{Sample, sample_at};
use super::view::Paired;

/// Returns the samples for the empty rounds within `window`. Those of `near`, which lies around it,
/// are considered too.
pub fn find(series: &Paired, scrapes: &Scrapes, near: &Range<i64>, window: &Range<i64>) -> Filling {
    if series.uncovered(window).next().is_none() {
        return Filling::default();
    }
    let target = scrapes.target_of(series).map(|at| &scrapes.targets[at]);
    let mut filling =
        match target.filter(|it| !it.rounds.is_empty() && it.is_source_of(series, window)) {
            Some(target) => of_scrapes(series, target, scrapes, window),
            None => fill(
                |it| series.interval_at(it),
                &series.stored,
                &scrapes.turns(series, near),
                |pick, filled| scrapes.is_absent(series, target, pick, filled),
            ),
        };
    for picks in [&mut filling.missing, &mut filling.absent] {
        picks.retain(|it| window.contains(&it.sample.time));
    }
    filling
}

fn of_scrapes(series: &Paired, target: &Target, scrapes: &Scrapes, window: &Range<i64>) -> Filling {
    let interval_at = |time| target.up.interval_at(time);
    let mut chosen = Vec::new();
    // The scrapes just outside cover samples of other replicas inside.
    let span = window.start - interval_at(window.start).0..window.end + interval_at(window.end).0;
    for scrape in target.rounds.iter().filter(|it| span.contains(&it.time)) {
        // A series may begin or end up to a round apart from its target's stored scrapes.
        let is_empty = |_: &Pick| match scrape.is_stored {
            true => interval_at(scrape.time).is_missing(&series.stored, scrape.time),
            false => interval_at(scrape.time).is_free(&series.stored, scrape.time),
        };
        let pick = |replica| {
            Some(Pick { replica, sample: *sample_at(&series.own[replica], scrape.time)? })
        };
        chosen.extend(scrape.replica.and_then(pick).filter(is_empty));
    }
    // The storage may have doubled a round of `up`.
    chosen.dedup_by(|it, last| {
        it.replica != last.replica
            && it.sample.time - last.sample.time < interval_at(it.sample.time).0 / 2
    });
    let mut filled =
        Vec::from_iter(series.stored.iter().copied().chain(chosen.iter().map(|it| it.sample)));
    filled.sort_by_key(|it| it.time);
    // A good scrape that lacks the series leaves it out on purpose, if a replica can still show
    // that scrape.
    let is_absent = |pick: &Pick, filled: &[Sample]| {
        let is_good = sample_at(&target.up.own[pick.replica], pick.sample.time)
            .is_some_and(|it| it.value == 1.0);
        target.scrape_near(pick.sample.time).is_none_or(|it| {
            !it.is_stored
                || it.is_good && it.replica.is_some()
                || !it.is_good
                    && (!is_good || scrapes.is_absent(series, Some(target), pick, filled))
        })
    };
    let mut filling = fill(interval_at, &filled, &scrapes.turns(series, window), is_absent);
    filling.missing.extend(chosen);
    filling.missing.sort_by_key(|it| it.sample.time);
    filling
}
