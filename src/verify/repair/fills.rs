//! Chooses the replicas' samples that close the holes of one series.
//!
//! All series of a target must get the same scrapes, although each metric is repaired by itself. So a hole goes to
//! the replica whose `up` the storage has last before it, and only what that one lacks goes to the others, in their order.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::runtime::clock::unix_now;
use crate::verify::api::{Labels, QueryError};
use crate::verify::rounds::{Compared, Finding, Sample, has_time};
use crate::verify::{Comparison, MINUTE_MS, selector_of_series, up_of, with_margins};

/// The time by which a sender's slowest shard, or a sample that Highlander holds, may follow the others.
const DELAY_MAX_MS: i64 = 3 * MINUTE_MS;
/// A sender of which the storage has nothing so recent may have a backlog of any length.
const RECENT_MS: i64 = 15 * MINUTE_MS;

pub struct Fills {
    began: i64,
    /// The time until which all senders have delivered what they ever will.
    delivered: i64,
    /// For each target, the times of its stored scrapes around the window, each with its replica.
    stored_scrapes: BTreeMap<String, BTreeMap<i64, usize>>,
}

impl Fills {
    pub fn new(comparison: &Comparison<'_>) -> Result<Fills, QueryError> {
        let began = unix_now().0;
        let mut delivered = began;
        for replica in &comparison.replicas {
            let mut newest = None;
            // The storage may get no `up`.
            for selector in ["up", &comparison.options.selector] {
                for labels in replica.some_current(selector)? {
                    newest = newest.max(Some(newest_delivered(comparison, labels, began)?));
                }
                if newest > Some(0) {
                    break;
                }
            }
            delivered = delivered.min(newest.unwrap_or(began));
        }
        Ok(Fills { began, delivered: delivered - DELAY_MAX_MS, stored_scrapes: BTreeMap::new() })
    }

    pub fn on_next_window(&mut self) {
        self.stored_scrapes.clear();
    }

    /// Returns whether a sender may yet deliver a round. It sends each series in order.
    pub fn may_still_come(&self, compared: &Compared<'_>, time: i64) -> bool {
        time > self.began - MINUTE_MS
            || time > self.delivered && compared.stored.last().is_none_or(|it| it.time < time)
    }

    /// Returns the samples for the missing rounds of a window, each with its replica, in the order of time.
    pub fn choose(
        &mut self,
        comparison: &mut Comparison<'_>,
        labels: &Labels,
        compared: &Compared<'_>,
        window: &Range<i64>,
    ) -> Result<Vec<(usize, Sample)>, QueryError> {
        let (mut stored, mut chosen, interval) =
            (compared.stored.to_vec(), Vec::new(), compared.interval());
        for turn in std::iter::once(None).chain((0..compared.replicas.len()).map(Some)) {
            let mut missing =
                comparison.findings(labels, &Compared { stored: &stored, ..*compared }, window)?;
            missing.retain(|it| it.0 == Finding::Missing);
            if missing.is_empty() {
                break;
            }
            let scrapes = self.stored_scrapes(comparison, labels, compared)?;
            for (_, time) in missing {
                let replica = turn
                    .or(scrapes.range(..time + interval / 2).next_back().map(|it| *it.1))
                    .unwrap_or(0);
                let samples = &compared.replicas[replica];
                let near =
                    samples[samples.partition_point(|it| it.time <= time - interval)..].iter();
                for sample in near.take_while(|it| it.time < time + interval) {
                    let place = stored.partition_point(|it| it.time <= sample.time - interval / 2);
                    if stored.get(place).is_none_or(|it| it.time >= sample.time + interval / 2) {
                        stored.insert(place, *sample);
                        chosen.push((replica, *sample));
                    }
                }
            }
        }
        chosen.sort_by_key(|it| it.1.time);
        Ok(chosen)
    }

    /// Where the storage has no `up`, the series' own samples stand for its scrapes.
    fn stored_scrapes(
        &mut self,
        comparison: &Comparison<'_>,
        labels: &Labels,
        compared: &Compared<'_>,
    ) -> Result<BTreeMap<i64, usize>, QueryError> {
        let up = up_of(labels);
        if let Some(up) = up.as_ref().filter(|it| !self.stored_scrapes.contains_key(*it)) {
            self.stored_scrapes.insert(
                up.clone(),
                stored_times(comparison, up, &with_margins(&comparison.window))?,
            );
        }
        let known = up.and_then(|it| self.stored_scrapes.get(&it)).filter(|it| !it.is_empty());
        let owner =
            |time| Some((time, compared.replicas.iter().position(|it| has_time(it, time))?));
        Ok(known
            .cloned()
            .unwrap_or_else(|| compared.stored.iter().filter_map(|it| owner(it.time)).collect()))
    }
}

/// Returns the time of a series' newest stored sample that is of these replicas, or 0 if none is recent.
fn newest_delivered(
    comparison: &Comparison<'_>,
    mut labels: Labels,
    now: i64,
) -> Result<i64, QueryError> {
    let stored = comparison.naming.stored(&labels).unwrap_or_else(|| labels.clone());
    labels.retain(|name, value| {
        stored.get(name) == Some(value) && !comparison.options.ignore_label.contains(name)
    });
    Ok(stored_times(comparison, &selector_of_series(&labels), &(now - RECENT_MS..now))?
        .into_keys()
        .next_back()
        .unwrap_or(0))
}

/// Returns the times at which both the storage and a replica have a sample, each with the first such replica.
fn stored_times(
    comparison: &Comparison<'_>,
    selector: &str,
    span: &Range<i64>,
) -> Result<BTreeMap<i64, usize>, QueryError> {
    let (stored, mut times) =
        (comparison.storage.samples(&comparison.for_storage(selector), span)?, BTreeMap::new());
    for (number, replica) in
        comparison.replicas.iter().enumerate().rev().filter(|_| !stored.is_empty())
    {
        let own = replica.samples(selector, span)?.into_iter().flat_map(|it| it.1);
        times.extend(
            own.filter(|own| stored.iter().any(|it| has_time(&it.1, own.time)))
                .map(|it| (it.time, number)),
        );
    }
    Ok(times)
}
