//! Finds the stored series that a replica's samples belong in.
//!
//! In a long hole the window has no stored sample, so the labels come from the day before and after.
//! A series from then may be another sender's, or one that its sender has dropped since.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::runtime::clock::unix_now;
use crate::verify::api::{Labels, QueryError};
use crate::verify::rounds::Sample;
use crate::verify::{Comparison, MINUTE_MS, SideBySide, selector_of_series, side_by_side, up_of};

/// A series counts as known to the storage if that has it within this time of a window.
const KNOWN_WITHIN_MS: i64 = 24 * 60 * MINUTE_MS;
/// A replica's sample may take so long to be stored.
const DELAY_MS: i64 = 3 * MINUTE_MS;
/// Any living series has a sample in this time, which is PromQL's lookback.
const LIVING_MS: i64 = 5 * MINUTE_MS;

/// The stored values of a label, by the selector of `up` and the label's name. Valid for one window.
#[derive(Default)]
pub struct SenderLabels(BTreeMap<(String, String), Vec<String>>);

impl SenderLabels {
    /// Fails if the labels that `stored` has beyond `own` may be those of another sender.
    pub fn check(
        &mut self,
        comparison: &Comparison<'_>,
        own: &Labels,
        stored: &Labels,
    ) -> Result<(), QueryError> {
        if comparison.options.storage_match.is_some() {
            return Ok(());
        }
        let expected = comparison.naming.stored(own).unwrap_or_else(|| own.clone());
        for (name, value) in stored.iter().filter(|it| !expected.contains_key(it.0)) {
            let key = (up_of(own).unwrap_or_else(|| "up".into()), name.clone());
            if !self.0.contains_key(&key) {
                let values = comparison.storage.label_values(name, &key.0, &around(comparison))?;
                self.0.insert(key.clone(), values);
            }
            if self.0[&key].iter().any(|it| it != value) {
                let series = selector_of_series(stored);
                return Err(format!("{series} in the storage may be another sender's: name the replicas' {name} with --storage-match").into());
            }
        }
        Ok(())
    }
}

/// Returns the stored series that each of the replicas' series may be.
pub fn stored_labels(
    comparison: &Comparison<'_>,
    selector: &str,
    all: &SideBySide,
) -> Result<BTreeMap<Labels, Vec<Labels>>, QueryError> {
    let stored =
        comparison.storage.series(&comparison.for_storage(selector), &around(comparison))?;
    let assigned = |further: &[Labels]| {
        let originals = comparison.naming.originals(of_replicas(all).map(|it| it.0).chain(further));
        let mut known = BTreeMap::<_, Vec<_>>::new();
        for stored in &stored {
            known
                .entry(originals.of(stored).unwrap_or(stored).clone())
                .or_default()
                .push(stored.clone());
        }
        known
    };
    let (known, mut further) = (assigned(&[]), Vec::new());
    if known.values().all(|it| it.len() == 1) {
        return Ok(known);
    }
    // The replicas may have had the series with a further label at another time.
    for replica in &comparison.replicas {
        further.extend(replica.series(selector, &around(comparison))?);
    }
    further
        .iter_mut()
        .for_each(|it| it.retain(|name, _| !comparison.options.ignore_label.contains(name)));
    Ok(assigned(&further))
}

/// Returns the series that the replicas still have at the end of that day, and that no longer reach the storage.
pub fn dropped_since(
    comparison: &Comparison<'_>,
    selector: &str,
) -> Result<BTreeSet<Labels>, QueryError> {
    let end = around(comparison).end - DELAY_MS;
    let stored = comparison.storage.samples(
        &comparison.for_storage(selector),
        &(end - LIVING_MS - DELAY_MS..end + DELAY_MS),
    )?;
    let replicas = comparison
        .replicas
        .iter()
        .map(|it| it.samples(selector, &(end - LIVING_MS..end + DELAY_MS)));
    let all = side_by_side(
        stored,
        replicas.collect::<Result<_, _>>()?,
        &comparison.options.ignore_label,
        &comparison.naming,
    );
    let goes_on = |own: &Vec<Sample>| {
        own.first().zip(own.last()).is_some_and(|(first, last)| first.time < end && last.time > end)
    };
    Ok(all
        .into_iter()
        .filter(|(_, (stored, replicas))| stored.is_empty() && replicas.iter().any(goes_on))
        .map(|it| it.0)
        .collect())
}

pub fn of_replicas(all: &SideBySide) -> impl Iterator<Item = <&SideBySide as IntoIterator>::Item> {
    all.iter().filter(|(_, (_, replicas))| replicas.iter().any(|it| !it.is_empty()))
}

fn around(comparison: &Comparison<'_>) -> Range<i64> {
    comparison.window.start - KNOWN_WITHIN_MS
        ..(comparison.window.end + KNOWN_WITHIN_MS).min(unix_now().0)
}
