//! Divides a selection into parts whose samples fit one answer.
//!
//! A Prometheus builds a whole result in memory before it sends the first byte. So a part's series
//! are counted first, and it is split before it is asked for. Together the parts select each
//! series exactly once, at any time, so one division serves all windows.
//!
//! # Sizes
//!
//! Queries run one at a time, each for about half an hour of some 7000 series. A larger selection
//! is split into ranges of a label that no rule changes: the metric's name, the instance, or else
//! the label with the most values. A query is also split at an answer of 32 MiB, or at a server's
//! limit (413 or 422). If no label is left, the query is split by time, and at last the command
//! exits with 2.

use std::collections::BTreeSet;
use std::ops::Range;

use super::converted::{SUFFIXES, SUM_SUFFIX};
use super::job::Job;
use super::selector::{Matcher, Selector, bound_between, is_plain_name};
use super::senders::Sender;
use super::series::{INSTANCE, NAME};
use super::servers::{AnswerSize, Failure, Server, Servers};

/// With half an hour of samples every 15 s, so many series make an answer of 20 MB. Smaller
/// parts would take longer, since a server tries each part's range on all values of the label.
const PART_SERIES: u64 = 7_000;
/// A part that is too large in spite of its count is split into so many.
const PIECES_MIN: usize = 4;
/// The values of a label are rarely even, so a further count is better than more pieces at once.
const PIECES_MAX: usize = 64;

#[derive(Clone, Debug)]
pub struct Part {
    pub selector: Selector,
    pub size: AnswerSize,
    is_counted: bool,
}

pub struct Splitter<'s> {
    pub job: &'s Job,
    pub sender: &'s Sender,
    pub span: Range<i64>,
}

impl Part {
    pub fn of(selector: Selector) -> Part {
        Part { selector, size: AnswerSize::Usual, is_counted: false }
    }
}

impl Splitter<'_> {
    /// Splits the part at this place until the first of its pieces has few enough series.
    pub fn prepare(
        &self,
        parts: &mut Vec<Part>,
        at: usize,
        servers: &mut dyn Servers,
    ) -> Result<(), Failure> {
        while !std::mem::replace(&mut parts[at].is_counted, true) {
            let mut series = 0;
            for replica in self.replicas() {
                series =
                    series.max(match servers.count(replica, &parts[at].selector, self.span.end) {
                        Err(Failure::TooLarge(_)) => PART_SERIES * PIECES_MAX as u64,
                        count => count?,
                    });
            }
            // Some slack, or uneven pieces would all be split again.
            if series > PART_SERIES * 5 / 4 {
                let pieces = self.pieces(&parts[at].selector, Some(series), servers)?;
                pieces.into_iter().for_each(|it| _ = parts.splice(at..=at, it));
            }
        }
        Ok(())
    }

    /// Splits a part whose answer was too large. If no label can, its answers may be larger.
    pub fn split(
        &self,
        parts: &mut Vec<Part>,
        at: usize,
        message: String,
        servers: &mut dyn Servers,
    ) -> Result<(), Failure> {
        if parts[at].size == AnswerSize::Largest {
            return Err(Failure::TooLarge(message));
        }
        match self.pieces(&parts[at].selector, None, servers)? {
            Some(pieces) => _ = parts.splice(at..=at, pieces),
            None => parts[at].size = AnswerSize::Largest,
        }
        Ok(())
    }

    fn replicas(&self) -> impl Iterator<Item = Server> + Clone {
        self.sender.replicas.iter().map(|it| Server::Replica(it.0))
    }

    /// Returns `None` if no label can split the selector. `series` is their number, if it is known.
    fn pieces(
        &self,
        selector: &Selector,
        series: Option<u64>,
        servers: &mut dyn Servers,
    ) -> Result<Option<Vec<Part>>, Failure> {
        let mut labels = BTreeSet::new();
        for replica in self.replicas() {
            labels.extend(servers.label_names(replica, selector, &self.span)?);
        }
        let all = Vec::from_iter(labels.iter().cloned());
        labels.retain(|label| {
            self.sender.replicas.iter().all(|it| it.1.keeps(label, &all))
                && label != "le"
                && !self.sender.added.has(label)
                && !self.job.storage.free_labels.contains(label)
        });
        let mut best: Option<(String, Vec<String>)> = None;
        let mut labels = Vec::from_iter(labels);
        // A proof looks at all series of a metric and a target. Older servers can't select by a
        // quoted name.
        labels.sort_by_key(|it| (it != NAME, it != INSTANCE, !is_plain_name(it)));
        for label in labels {
            let is_good =
                |it: &(String, _)| [NAME, INSTANCE].contains(&&*it.0) || !is_plain_name(&label);
            if best.as_ref().is_some_and(is_good) {
                break;
            }
            let bounds = self.bounds(selector, &label, servers)?;
            if bounds.len() > best.as_ref().map_or(0, |it| it.1.len()) {
                best = Some((label, bounds));
            }
        }
        Ok(best.map(|(label, bounds)| {
            let wanted = series.map_or(PIECES_MIN, |it| it.div_ceil(PART_SERIES) as usize);
            let count = wanted.min(PIECES_MAX).min(bounds.len() + 1);
            // If nearly each series has a value of its own, the pieces are even.
            let is_counted =
                count == wanted && series.is_some_and(|it| it * 9 / 10 <= bounds.len() as u64);
            let bound = |piece: usize| {
                (0 < piece && piece < count)
                    .then(|| &*bounds[piece * (bounds.len() + 1) / count - 1])
            };
            let piece = |it| Part {
                is_counted,
                ..Part::of(selector.with_range(&label, bound(it), bound(it + 1)))
            };
            (0..count).map(piece).collect()
        }))
    }

    /// Returns the bounds between the values that a label has on any of the servers.
    fn bounds(
        &self,
        selector: &Selector,
        label: &str,
        servers: &mut dyn Servers,
    ) -> Result<Vec<String>, Failure> {
        let stored = selector.and(self.job.storage_match.0.iter().cloned());
        let mut values = BTreeSet::from_iter(servers.label_values(
            Server::Storage,
            label,
            &stored,
            &self.span,
        )?);
        for replica in self.replicas() {
            values.extend(servers.label_values(replica, label, selector, &self.span)?);
        }
        values.retain(|it| selector.allows(label, it));
        // The series that lack the label can be a piece too.
        if values.len() == 1 && label != NAME {
            let without = selector.and(Matcher::one_of(label, [""]));
            for replica in self.replicas() {
                let metrics = servers.label_values(replica, NAME, &without, &self.span)?;
                values.extend((!metrics.is_empty()).then(String::new));
            }
        }
        let (mut bounds, mut family_end) = (Vec::new(), String::new());
        let sorted = Vec::from_iter(values.iter().filter(|it| selector.allows(label, it)));
        for pair in sorted.windows(2) {
            // The series of a histogram stay together, also those that a storage makes of a native
            // one.
            let histogram =
                SUFFIXES.iter().find_map(|it| pair[0].strip_suffix(it)).unwrap_or(pair[0]);
            let sum = format!("{histogram}{SUM_SUFFIX}");
            if label == NAME && values.contains(&sum) {
                family_end = family_end.max(sum);
            }
            let bound = bound_between(pair[0], pair[1]).filter(|_| *pair[1] > family_end);
            bounds.extend(bound.map(str::to_owned));
        }
        Ok(bounds)
    }
}
