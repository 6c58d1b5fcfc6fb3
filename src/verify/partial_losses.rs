//! The times in which the storage has lost parts of scrapes, as under a rate limit.
//!
//! A stored `up` usually shows that its scrape has arrived, so a series that the storage lacks there
//! was dropped by a rule. That does not follow while the storage also lacks series which it has
//! before and after. Such a time is a hole like an outage, and the proof looks at its edges.
//!
//! Only the series of one view can speak: those of the same metric, or of the same target.

use std::collections::BTreeMap;
use std::ops::Range;

use super::scrapes::{Scrapes, Target};
use super::series::{Sample, UP, sample_at, within};
use super::view::{Paired, View};

/// Losses that are so few intervals apart are one, as no intact edge fits between them.
const INTERVALS_APART_MAX: i64 = 3;

#[derive(Default)]
pub struct PartialLosses<'l> {
    /// Each span ends at the rounds beside the lost ones. They are sorted, and don't overlap.
    by_metric: BTreeMap<&'l str, Vec<Range<i64>>>,
    by_target: BTreeMap<usize, Vec<Range<i64>>>,
}

/// Rounds in a row that a series has lost between two stored samples.
#[derive(Clone)]
struct Loss {
    span: Range<i64>,
    interval: i64,
    /// The storage has the `up` of a scrape in it.
    is_partial: bool,
}

impl<'l> PartialLosses<'l> {
    pub fn of(view: &'l View, scrapes: &Scrapes) -> PartialLosses<'l> {
        let mut by_metric = BTreeMap::<_, Vec<Loss>>::new();
        let mut by_target = BTreeMap::<_, Vec<Loss>>::new();
        let mut of_up = BTreeMap::<_, Vec<Loss>>::new();
        for (name, series) in &view.series {
            let is_gap = |it: &&[Sample]| series.interval().is_gap(it[0].time, it[1].time);
            let mut gaps = series.stored.windows(2).filter(is_gap).peekable();
            let Some(at) = gaps.peek().and_then(|_| scrapes.target_of(series)) else { continue };
            for loss in gaps.flat_map(|it| Loss::all(series, &scrapes.targets[at], it)) {
                if series.origins[0].labels.metric() == UP {
                    of_up.entry(name.metric()).or_default().push(loss.clone());
                } else if loss.is_partial {
                    by_metric.entry(name.metric()).or_default().push(loss.clone());
                }
                by_target.entry(at).or_default().push(loss);
            }
        }
        by_metric.extend(of_up.into_iter().map(|(metric, all)| (metric, shared(all))));
        PartialLosses {
            by_metric: by_metric.into_iter().map(|it| (it.0, joined(it.1))).collect(),
            by_target: by_target.into_iter().map(|it| (it.0, joined(it.1))).collect(),
        }
    }

    /// Returns the rounds around the losses of a metric and of a target at a time.
    pub fn around(&self, metric: &str, target: Option<usize>, time: i64) -> Option<Range<i64>> {
        let at_time = |all: &Vec<Range<i64>>| {
            all.get(all.partition_point(|it| it.end <= time)).filter(|it| it.start < time).cloned()
        };
        let both = [self.by_metric.get(metric), target.and_then(|it| self.by_target.get(&it))];
        both.into_iter().flatten().filter_map(at_time).reduce(|one, other| hull(&one, &other))
    }
}

impl Loss {
    /// Returns the losses in a gap, if one replica is stored on both sides of it. A series that
    /// comes and goes has lost nothing in the rounds in which it did not exist.
    fn all(series: &Paired, target: &Target, gap: &[Sample]) -> Vec<Loss> {
        let owner = series.owner(&gap[0]).filter(|it| series.owner(&gap[1]) == Some(*it));
        let (span, interval) = (gap[0].time..gap[1].time, series.interval());
        let lost = owner.map_or(&[][..], |it| within(&series.own[it], &(span.start + 1..span.end)));
        let edge = |stored: i64, last: i64, beside: i64| {
            if interval.is_gap(stored.min(last), stored.max(last)) { beside } else { stored }
        };
        let runs = lost.chunk_by(|one, next| !interval.is_gap(one.time, next.time));
        let loss = |run: &[Sample]| {
            let (first, last) = (run[0].time, run[run.len() - 1].time);
            Loss {
                span: edge(span.start, first, first - interval.0)
                    ..edge(span.end, last, last + interval.0),
                interval: interval.0,
                is_partial: run.iter().any(|it| sample_at(&target.up.stored, it.time).is_some()),
            }
        };
        runs.map(loss).collect()
    }
}

pub fn hull(one: &Range<i64>, other: &Range<i64>) -> Range<i64> {
    one.start.min(other.start)..one.end.max(other.end)
}

/// Returns the times in which several targets have lost their `up`.
fn shared(mut losses: Vec<Loss>) -> Vec<Loss> {
    losses.sort_by_key(|it| it.span.start);
    let (mut shared, mut latest_end) = (Vec::new(), i64::MIN);
    for Loss { span, interval, .. } in losses {
        let common = span.start..span.end.min(latest_end);
        shared.extend((!common.is_empty()).then_some(Loss {
            span: common,
            interval,
            is_partial: true,
        }));
        latest_end = latest_end.max(span.end);
    }
    shared
}

/// Joins losses that follow each other, and drops the times in which only whole scrapes were lost.
fn joined(mut losses: Vec<Loss>) -> Vec<Range<i64>> {
    losses.sort_by_key(|it| it.span.start);
    losses.dedup_by(|next, last| {
        let is_close = next.span.start <= last.span.end + INTERVALS_APART_MAX * next.interval;
        if is_close {
            last.span = hull(&last.span, &next.span);
            last.is_partial |= next.is_partial;
        }
        is_close
    });
    losses.into_iter().filter(|it| it.is_partial).map(|it| it.span).collect()
}
