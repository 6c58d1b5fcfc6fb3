//! Decides about one view: its findings are counted, and the samples to write come out.

use std::collections::BTreeMap;
use std::ops::Range;

use super::converted::histogram_of;
use super::job::{Job, Mode};
use super::proof::Prover;
use super::rounds::{Pick, Surplus, is_same_value, surplus};
use super::scrapes::Scrapes;
use super::selector::Selector;
use super::senders::Sender;
use super::series::{Labels, Sample, UP, within};
use super::tally::{Reason, Tally};
use super::view::{Paired, View};
use super::{counters, holes};

pub struct Decider<'d> {
    pub job: &'d Job,
    pub sender: &'d Sender,
    pub scrapes: &'d Scrapes,
    pub window: Range<i64>,
    pub now: i64,
    /// Whether a replica has failed, and is left out.
    pub lacks_replica: bool,
}

/// The samples to write into one series, in the order of time.
pub struct Fill<'f> {
    pub name: &'f Labels,
    pub series: &'f Paired,
    pub picks: Vec<Pick>,
}

impl<'d> Decider<'d> {
    /// `selector` is that of the view's part.
    pub fn decide(&self, view: &'d View, selector: &Selector, tally: &mut Tally) -> Vec<Fill<'d>> {
        let (mut prover, mut judged, mut refused) = (None, Vec::new(), BTreeMap::new());
        for (name, series) in &view.dropped {
            self.count_dropped(name, series, tally);
        }
        for (name, series) in &view.series {
            if view.is_unsent(series) {
                self.count_dropped(name, series, tally);
                continue;
            }
            self.count_samples(series, tally);
            if self.job.mode == Mode::Verify {
                self.count_surplus(name, series, tally);
            }
            let mut filling =
                holes::find(series, self.scrapes, &view.near, &self.span_to_fill(series));
            // No server has two samples, so the series has had a single round.
            if series.interval.is_none() {
                filling.missing.truncate(usize::from(series.stored.is_empty()));
            }
            filling
                .absent
                .iter()
                .for_each(|it| tally.leave_out(Reason::Absent, name, it.sample.time));
            let missing = self.without_deduplicated(name, series, filling.missing, tally);
            if missing.is_empty() {
                continue;
            }
            let prover = prover.get_or_insert_with(|| {
                Prover::new(self.job, self.sender, view, self.scrapes, self.now)
            });
            let objections = self.objections(prover, (name, series), &missing, &view.near);
            for (pick, reason) in
                missing.iter().zip(&objections).filter_map(|it| Some((it.0, (*it.1)?)))
            {
                refused.extend(histogram_of(name).map(|it| ((it.0, pick.sample.time), reason)));
            }
            judged.push((Fill { name, series, picks: missing }, objections));
        }
        let mut fills = Vec::new();
        for (mut fill, objections) in judged {
            // A histogram with only some of its buckets would give a wrong quantile.
            let histogram = histogram_of(fill.name).map(|it| it.0).filter(|_| !refused.is_empty());
            let mut objections = objections.into_iter();
            fill.picks.retain(|Pick { sample: Sample { time, .. }, .. }| {
                let of_histogram = || refused.get(&(histogram.clone()?, *time)).copied();
                let objection = objections.next().flatten().or_else(of_histogram);
                if !objection.is_some_and(Reason::is_on_purpose) {
                    tally.missing.add(1, fill.name, *time);
                }
                objection.inspect(|it| tally.leave_out(*it, fill.name, *time)).is_none()
            });
            fills.extend((!fill.picks.is_empty()).then_some(fill));
        }
        // The storage's selector can be wider than the part, where rules change its labels. A stranger
        // with a value of its own in place of the sender's may be any sender's.
        let is_counted = |name| selector.matches(name) && self.sender.has_identity(name);
        for (name, stored) in view.strangers.iter().filter(|it| is_counted(it.0)) {
            if let stored @ [first, ..] = within(stored, &self.window) {
                tally.stored_samples += stored.len() as u64;
                tally.foreign.add(stored.len() as u64, name, first.time);
            }
        }
        fills
    }

    /// The window before may have chosen another replica, and left its last round to this one. That
    /// round then has an uncovered sample in this window, and only for such a series has the reader
    /// looked far enough back.
    fn span_to_fill(&self, series: &Paired) -> Range<i64> {
        let looks_back =
            self.job.mode == Mode::Repair && series.uncovered(&self.window).next().is_some();
        let overlap = series.interval.filter(|_| looks_back).map_or(0, |it| it.0);
        self.job.span.start.max(self.window.start - overlap)..self.window.end
    }

    /// Returns for each missing sample why it must not be written, if it must not.
    fn objections(
        &self,
        prover: &mut Prover<'d>,
        (name, series): (&'d Labels, &'d Paired),
        missing: &[Pick],
        near: &Range<i64>,
    ) -> Vec<Option<Reason>> {
        let is_scrape_stored = |it: &Pick| {
            self.scrapes.is_delivering(it.replica, &(it.sample.time..it.sample.time + 1))
        };
        let of_counter =
            counters::objections(name.metric(), series, missing, near, is_scrape_stored);
        let both = prover.objections(name, series, missing).into_iter().zip(of_counter);
        // The absent replica's scrape may be good, and this run may have written its samples.
        let is_doubtful_up = self.lacks_replica && series.origins[0].labels.metric() == UP;
        both.zip(missing)
            .map(|((of_proof, of_counter), pick)| {
                let of_up = (is_doubtful_up && pick.sample.value == 0.0).then_some(Reason::MayBeUp);
                of_counter.filter(|it| it.is_on_purpose()).or(of_proof).or(of_counter).or(of_up)
            })
            .collect()
    }

    fn count_samples(&self, series: &Paired, tally: &mut Tally) {
        let count = |samples: &[Sample]| within(samples, &self.window).len() as u64;
        tally.stored_samples +=
            count(&series.stored) + series.classic.iter().map(|it| count(&it.2)).sum::<u64>();
        tally.replica_samples += series.own.iter().map(|it| count(it)).sum::<u64>();
    }

    fn count_dropped(&self, name: &Labels, series: &Paired, tally: &mut Tally) {
        self.count_samples(series, tally);
        let longest =
            series.own.iter().map(|it| within(it, &self.window)).max_by_key(|it| it.len());
        if let Some(samples @ [first, ..]) = longest {
            tally.left_out.entry(Reason::Dropped).or_default().add(
                samples.len() as u64,
                name,
                first.time,
            );
        }
    }

    fn count_surplus(&self, name: &Labels, series: &Paired, tally: &mut Tally) {
        let found = surplus(|it| series.shortest_step(it), &series.stored, &series.own);
        for (surplus, time) in found.into_iter().filter(|it| self.window.contains(&it.1)) {
            match surplus {
                Surplus::Doubled => tally.doubled.add(1, name, time),
                Surplus::Foreign => tally.foreign.add(1, name, time),
            }
        }
        for (name, part, stored) in &series.classic {
            for sample in within(stored, &self.window) {
                let mut own = (0..series.own.len())
                    .filter_map(|it| part.of(series.histogram(it, sample.time)?));
                if !own.any(|it| is_same_value(sample.value, it, 0.0)) {
                    tally.foreign.add(1, name, sample.time);
                }
            }
        }
    }

    /// VictoriaMetrics' deduplication keeps the last sample of each fixed span. A second one would
    /// vanish, or replace the stored one.
    fn without_deduplicated(
        &self,
        name: &Labels,
        series: &Paired,
        missing: Vec<Pick>,
        tally: &mut Tally,
    ) -> Vec<Pick> {
        let Some(length) = self.job.storage.dedup_interval else { return missing };
        let span_of = |pick: &Pick| {
            let start = (pick.sample.time - 1).div_euclid(length) * length + 1;
            start..start + length
        };
        let mut kept = Vec::new();
        for (at, pick) in missing.iter().enumerate() {
            let is_last = missing.get(at + 1).is_none_or(|next| span_of(next) != span_of(pick));
            match is_last && within(&series.stored, &span_of(pick)).is_empty() {
                true => kept.push(*pick),
                false => tally.leave_out(Reason::Deduplicated, name, pick.sample.time),
            }
        }
        kept
    }
}
