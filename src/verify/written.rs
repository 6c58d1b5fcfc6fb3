//! Turns fills into writes, and remembers enough of them to see whether the storage shows them.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

use super::converted::{Part, SUM_SUFFIX, histogram_of};
use super::decision::Fill;
use super::job::Job;
use super::reader::samples;
use super::rounds::Pick;
use super::selector::{Matcher, Selector};
use super::senders::Sender;
use super::series::{Labels, NAME, within};
use super::servers::{AnswerSize, Failure, HistogramQuery, Point, Server, Servers, Write};
use super::tally::{Count, Reason, Tally};
use super::view::without_storage_labels;

/// The writes into one part. A window can have millions of series, so only their hashes are kept.
pub struct Written<'w> {
    sender: &'w Sender,
    /// Selects the part in the storage.
    selector: Selector,
    series: HashMap<u64, Expected>,
    /// Stands in for a series that the storage does not return at all.
    first: Labels,
}

struct Expected {
    span: Range<i64>,
    /// The samples that the storage should have within the span.
    samples: usize,
    unseen: usize,
}

/// Returns the writes for some fills. Histograms that can't be copied exactly are left out.
pub fn writes_of(
    fills: &[Fill<'_>],
    sender: &Sender,
    servers: &mut dyn Servers,
    tally: &mut Tally,
) -> Vec<Write> {
    let mut writes = Vec::new();
    let mut queries = Vec::from_iter(sender.replicas.iter().map(|_| (Vec::new(), Vec::new())));
    for (at, Fill { name, series, picks }) in fills.iter().enumerate() {
        let (histograms, floats): (Vec<&Pick>, Vec<&Pick>) =
            picks.iter().partition(|it| series.histogram(it.replica, it.sample.time).is_some());
        let points = floats.iter().map(|it| Point::Float(it.sample)).collect();
        writes.push(Write { labels: (*name).clone(), points });
        for origin in series.origins.iter().filter(|_| !histograms.is_empty()) {
            let own = histograms.iter().filter(|it| it.replica == origin.replica);
            let samples =
                Vec::from_iter(own.map(|it| it.sample).filter(|it| origin.span.contains(&it.time)));
            if !samples.is_empty() {
                queries[origin.replica].0.push(at);
                queries[origin.replica].1.push(HistogramQuery { labels: &origin.labels, samples });
            }
        }
    }
    for ((place, _), (places, queries)) in sender.replicas.iter().zip(queries) {
        for (at, points) in places.into_iter().zip(servers.histograms(*place, &queries)) {
            writes[at].points.extend(points);
            writes[at].points.sort_by_key(Point::time);
        }
    }
    for (fill, write) in fills.iter().zip(&writes).filter(|it| it.0.picks.len() > it.1.points.len())
    {
        for pick in &fill.picks {
            if write.points.binary_search_by_key(&pick.sample.time, Point::time).is_err() {
                tally.leave_out(Reason::InexactHistogram, fill.name, pick.sample.time);
            }
        }
    }
    writes
}

impl<'w> Written<'w> {
    /// `writes` are those of `fills`, in the same order.
    pub fn of(
        sender: &'w Sender,
        selector: Selector,
        fills: &[Fill<'_>],
        writes: &[Write],
    ) -> Written<'w> {
        let expected = |(fill, write): (&Fill<'_>, &Write)| {
            let span = write.points.first()?.time()..write.points.last()?.time() + 1;
            let samples = within(&fill.series.stored, &span).len() + write.points.len();
            Some((hash(&write.labels), Expected { span, samples, unseen: write.points.len() }))
        };
        let first = writes.iter().find(|it| !it.points.is_empty()).map(|it| it.labels.clone());
        let series = fills.iter().zip(writes).filter_map(expected).collect();
        Written { sender, selector, series, first: first.unwrap_or_default() }
    }

    /// Remembers the write of a single sample.
    pub fn of_sample(sender: &'w Sender, job: &Job, labels: &Labels, time: i64) -> Written<'w> {
        let expected = Expected { span: time..time + 1, samples: 1, unseen: 1 };
        let metrics = [labels.metric().to_owned(), format!("{}{SUM_SUFFIX}", labels.metric())];
        let others =
            labels.iter().filter(|it| it.0 != NAME).filter_map(|it| Matcher::one_of(it.0, [it.1]));
        let selector = job
            .storage_match
            .and(others)
            .and(Matcher::one_of(NAME, metrics.iter().map(|it| &**it)));
        Written {
            sender,
            selector,
            series: [(hash(labels), expected)].into(),
            first: labels.clone(),
        }
    }

    /// Asks the storage, and returns the written samples that it does not show.
    pub fn check(&mut self, job: &Job, servers: &mut dyn Servers) -> Result<Count, Failure> {
        let spans = || self.series.values().map(|it| &it.span);
        let Some((start, end)) =
            spans().map(|it| it.start).min().zip(spans().map(|it| it.end).max())
        else {
            return Ok(Count::default());
        };
        let mut examples = Vec::new();
        for stored in
            samples(servers, Server::Storage, &self.selector, &(start..end), AnswerSize::Largest)?
        {
            let Some(name) = without_storage_labels(&stored.labels, self.sender, job) else {
                continue;
            };
            // The storage was said to add these.
            if !self.sender.free_labels.iter().all(|it| stored.labels.has(it)) {
                continue;
            }
            let histogram = histogram_of(&name).filter(|it| it.1 == Part::Sum).map(|it| it.0);
            // A series' own label may have the name and the value of one that the storage adds.
            for name in [Some(name), histogram, Some(stored.labels)].into_iter().flatten() {
                let Some(expected) = self.series.get_mut(&hash(&name)) else { continue };
                let shown = within(&stored.samples, &expected.span).len();
                expected.unseen = expected.unseen.min(expected.samples.saturating_sub(shown));
                if expected.unseen > 0 && examples.is_empty() {
                    examples.push((name, expected.span.start));
                }
            }
        }
        self.series.retain(|_, it| it.unseen > 0);
        let count = self.series.values().map(|it| it.unseen as u64).sum();
        if examples.is_empty() && count > 0 {
            examples.push((self.first.clone(), start));
        }
        Ok(Count { count, examples })
    }
}

fn hash(labels: &Labels) -> u64 {
    let mut hasher = DefaultHasher::new();
    labels.hash(&mut hasher);
    hasher.finish()
}
