//! Pairs the replicas' native histograms with the classic series that a storage has in their place.
//!
//! An endpoint that takes only remote write 1.0 gets a histogram `h` with custom buckets as
//! `h_bucket`, `h_sum` and `h_count`. So a series that the storage lacks is compared with its `_sum`,
//! and a stored series that no replica has is compared with the same part of their histogram.

use std::collections::BTreeSet;
use std::ops::Range;

use serde_json::Value;

use super::api::{Labels, QueryError, number, series_within};
use super::{Comparison, NAME, SideBySide, matcher, side_by_side};
use crate::admin::state::list;

impl Comparison<'_> {
    /// Adds the other side's samples to the series of one metric that only one side has.
    pub(super) fn add_converted(
        &self,
        all: &mut SideBySide,
        span: &Range<i64>,
    ) -> Result<(), QueryError> {
        let Some(name) = all.keys().next().and_then(|it| it.get(NAME)).cloned() else {
            return Ok(());
        };
        let (ignored, renamed) = (&self.options.ignore_label, |mut labels: Labels| {
            labels.insert(NAME.to_owned(), name.clone());
            labels
        });
        let unstored =
            Vec::from_iter(all.iter().filter(|(_, it)| it.0.is_empty()).map(|it| it.0.clone()));
        if !unstored.is_empty() {
            let selector =
                self.for_storage(&selector_of(&format!("{name}_sum"), &unstored, |_| true));
            let sums = self.storage.samples(&selector, span)?.into_iter();
            let sums = sums.map(|(labels, samples)| (renamed(labels), samples)).collect();
            let wanted = unstored.into_iter().map(|it| (it, Vec::new())).collect();
            for (labels, (sum, _)) in side_by_side(sums, vec![wanted], ignored, &self.naming) {
                all.get_mut(&labels)
                    .filter(|it| it.0.is_empty())
                    .into_iter()
                    .for_each(|it| it.0.clone_from(&sum));
            }
        }
        let Some((base, part @ ("bucket" | "sum" | "count"))) = name.rsplit_once('_') else {
            return Ok(());
        };
        let foreign = Vec::from_iter(
            all.iter().filter(|(_, it)| it.1.iter().all(Vec::is_empty)).map(|it| it.0.clone()),
        );
        if foreign.is_empty() {
            return Ok(());
        }
        // Any other label may be an external one, which the replicas' own series lack.
        let selector = selector_of(base, &foreign, |label| matches!(label, "job" | "instance"));
        let bounds =
            BTreeSet::from_iter(foreign.iter().map(|it| it.get("le").filter(|_| part == "bucket")));
        let mut replicas = Vec::new();
        for replica in &self.replicas {
            let (data, mut classic) = (replica.raw(&selector, span)?, Vec::new());
            for bound in &bounds {
                for (mut labels, samples) in
                    series_within(&data, span, |it| part_of(it, part, *bound))
                {
                    labels.extend(bound.map(|it| ("le".to_owned(), it.clone())));
                    classic.extend((!samples.is_empty()).then(|| (renamed(labels), samples)));
                }
            }
            replicas.push(classic);
        }
        let stored =
            foreign.iter().filter_map(|it| Some((it.clone(), all.remove(it)?.0))).collect();
        all.extend(
            side_by_side(stored, replicas, ignored, &self.naming)
                .into_iter()
                .filter(|(_, it)| !it.0.is_empty()),
        );
        Ok(())
    }
}

/// Returns a selector for a metric, with the wanted labels that all of `series` have in common.
fn selector_of(metric: &str, series: &[Labels], is_wanted: impl Fn(&str) -> bool) -> String {
    let is_common = |(name, value): &(&String, &String)| {
        *name != NAME && is_wanted(name) && series.iter().all(|it| it.get(*name) == Some(value))
    };
    let common = series[0].iter().filter(is_common).map(|(name, value)| matcher(name, value));
    format!("{{{}}}", Vec::from_iter([matcher(NAME, metric)].into_iter().chain(common)).join(","))
}

/// Returns a native histogram's `sum`, its `count`, or the count of its buckets up to a bound.
fn part_of(histogram: &Value, part: &str, bound: Option<&String>) -> Option<f64> {
    match bound.map(|it| it.parse::<f64>()) {
        None => number(&histogram[part]),
        Some(Ok(f64::INFINITY)) => number(&histogram["count"]),
        Some(bound) => {
            let (bound, buckets) = (bound.ok()?, list(&histogram["buckets"]).iter());
            // A bucket is its kind of bounds, the lower, the upper, and its count.
            let below = buckets.filter(|it| number(&it[2]).is_some_and(|upper| upper <= bound));
            histogram.is_object().then(|| below.filter_map(|it| number(&it[3])).sum())
        }
    }
}
