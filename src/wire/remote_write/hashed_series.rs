//! The series of a request as sums of the hashes of their labels. One label can be taken off such a sum later.

use twox_hash::XxHash3_64;

use super::error::BodyError;
use super::protocol::Protocol;
use super::series_labels::{LABELS_REMEMBERED_MAX, Label, NewestPoint, each_series};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HashedSeries<'l> {
    pub labels: &'l [Label<'l>],
    pub sum: u64,
    /// The hash of `__name__`. It is zero without that label, as are the next two.
    pub name: u64,
    pub job: u64,
    pub instance: u64,
}

impl<'l> HashedSeries<'l> {
    pub fn of(labels: &'l [Label<'l>]) -> HashedSeries<'l> {
        HashedSeries::with_hashes(labels, labels.iter().map(label_hash))
    }

    #[inline]
    fn with_hashes(labels: &'l [Label<'l>], hashes: impl Iterator<Item = u64>) -> HashedSeries<'l> {
        let mut series = HashedSeries { labels, ..HashedSeries::default() };
        for ((name, _), hash) in labels.iter().zip(hashes) {
            series.sum = series.sum.wrapping_add(hash);
            if *name == b"__name__" {
                series.name = hash;
            } else if *name == b"job" {
                series.job = hash;
            } else if *name == b"instance" {
                series.instance = hash;
            }
        }
        series
    }
}

pub fn label_hash((name, value): &Label<'_>) -> u64 {
    XxHash3_64::oneshot_with_seed(XxHash3_64::oneshot(name), value)
}

/// Like [`each_series`], for the series that have a sample or histogram.
pub fn each_hashed_series<'m>(
    protocol: Protocol,
    message: &'m [u8],
    mut on: impl FnMut(&HashedSeries<'_>, NewestPoint),
) -> Result<(), BodyError> {
    // A label that comes again at its position is told as the very same bytes, so its address is enough to know it by.
    let mut last: Vec<(Label<'m>, u64)> = Vec::new();
    each_series(protocol, message, |labels, newest| {
        let Some(newest) = newest else { return };
        let hashes = labels.iter().enumerate().map(|(position, label)| {
            if position == last.len() && position < LABELS_REMEMBERED_MAX {
                last.push((*label, label_hash(label)));
            }
            let Some((known, hash)) = last.get_mut(position) else { return label_hash(label) };
            if !std::ptr::eq(known.0, label.0) || !std::ptr::eq(known.1, label.1) {
                (*known, *hash) = (*label, label_hash(label));
            }
            *hash
        });
        on(&HashedSeries::with_hashes(labels, hashes), newest);
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::remote_write::v1::{Sample, WriteRequestBuilder};
    use crate::wire::remote_write::v2::RequestBuilder;

    #[test]
    fn labels_and_hashes_of_a_series_do_not_depend_on_the_one_before() {
        let long = "x".repeat(200);
        let kinds = [
            vec![("__name__", "up"), ("instance", "a"), ("job", "node")],
            vec![("__name__", "up"), ("instance", "b"), ("job", "node")],
            vec![("__name__", "up"), ("job", "a")],
            vec![("__name__", "down"), ("id", &long), ("job", "node"), ("le", "")],
            vec![("many", "a"); LABELS_REMEMBERED_MAX + 2],
            vec![],
        ];
        let pairs = kinds.iter().flat_map(|one| kinds.iter().flat_map(move |next| [one, next]));
        let (mut one, mut two) = (WriteRequestBuilder::new(), RequestBuilder::new());
        for labels in pairs.clone() {
            let samples = [Sample { value: 1.0, timestamp_ms: 1 }];
            one.push(labels, &samples);
            two.push(labels, &samples);
        }
        for (protocol, message) in [(Protocol::V1, one.finish()), (Protocol::V2, two.finish())] {
            let mut expected = pairs.clone();
            let read = each_hashed_series(protocol, &message, |series, _| {
                let labels = expected.next().expect("no series is told twice").iter();
                let labels: Vec<_> = labels.map(|it| (it.0.as_bytes(), it.1.as_bytes())).collect();
                assert_eq!(*series, HashedSeries::of(&labels));
            });
            assert_eq!((read, expected.next()), (Ok(()), None));
        }
    }
}
