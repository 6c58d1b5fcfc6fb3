//! The interval of a series, from the replicas' own samples.
//!
//! An interval that is too short makes a standby's sample look missing, and `repair` would double
//! its round. One that is too long hides a hole. A reload from 60 s to 15 s gives both errors if
//! one interval stands for all samples, so each time has its own.
//!
//! # Limits
//!
//! Intervals of up to an hour are recognised, and changes to one of up to 15 minutes. A hole right
//! at such a change may go unnoticed.

use std::ops::Range;

use super::rounds::Interval;
use super::senders::Sender;
use super::series::{MINUTE_MS, Sample, neighbours, within};
use super::view::Paired;

/// The median distance of so few samples may span a gap.
const FEW_SAMPLES: usize = 3;
/// A longer step of all replicas is a break in the series, and no changed interval.
const INTERVAL_MS_MAX: i64 = 15 * MINUTE_MS;

impl Paired {
    /// Returns the interval, if a replica has enough samples to show it.
    pub fn own_interval(&self, sender: &Sender) -> Option<Interval> {
        self.likely_interval(sender).filter(|it| it.1 > FEW_SAMPLES).map(|it| it.0)
    }

    /// Returns the interval, and the number of samples that show it. The stored replica's counts,
    /// or else that of its peer with the most samples: another shard may evaluate a rule more
    /// often.
    pub fn likely_interval(&self, sender: &Sender) -> Option<(Interval, usize)> {
        let stored = self.stored.first().and_then(|it| self.owner(it));
        let shard = stored.or_else(|| self.replicas().min_by_key(|it| self.own[*it].len()))?;
        let peers = self.replicas().filter(|it| sender.peers[shard][*it]);
        let rank = |it: &usize| {
            (Some(*it) == stored && self.own[*it].len() > FEW_SAMPLES, self.own[*it].len())
        };
        let own = &self.own[peers.max_by_key(rank)?];
        Some((Interval::of(own.iter().map(|it| it.time))?, own.len()))
    }

    pub fn interval(&self) -> Interval {
        self.interval.unwrap_or(Interval::DEFAULT)
    }

    /// Notes whether the interval has changed, as after a reload with another `scrape_interval`.
    pub fn find_runs(&mut self) {
        let Some(Interval(usual)) = self.interval else { return };
        self.runs = self.own.iter().map(|it| Interval::runs(it)).collect();
        if self.runs.iter().flatten().all(|it| (it.1.0 - usual).abs() < usual / 10) {
            self.runs = Vec::new();
        }
    }

    /// Returns whether some replica has taken several steps of this length in a row.
    pub fn has_run_of(&self, interval: Interval) -> bool {
        self.own.iter().flat_map(|it| Interval::runs(it)).any(|it| interval.is_about(it.1.0))
    }

    /// Returns the interval at a time. If all replicas take longer steps there, it has just
    /// changed.
    pub fn interval_at(&self, time: i64) -> Interval {
        let steps = Vec::from_iter(self.replicas().map(|it| steps_around(&self.own[it], time)));
        let all = || steps.iter().flatten().flatten();
        // One replica's first long step begins with the sample that ends its last short one.
        let is_common = |step: &&Step| {
            let has_it = |own: &[Option<Step>; 2]| {
                own.iter().flatten().any(|it| it.length.is_about(step.length.0))
            };
            step.may_repeat && steps.len() > 1 && steps.iter().all(has_it)
        };
        let shortest = all()
            .filter(is_common)
            .map(|it| it.length.0)
            .max()
            .or(all().map(|it| it.length.0).min())
            .unwrap_or(0);
        let of_run = self.interval_of_run(time);
        if of_run.is_gap(0, shortest) && shortest <= INTERVAL_MS_MAX {
            Interval(shortest)
        } else {
            of_run
        }
    }

    /// Returns the shortest step that any replica has taken near a time, or else the interval.
    pub fn shortest_step(&self, time: i64) -> Interval {
        let interval = self.interval_of_run(time);
        let near = time - 2 * interval.0..time + 2 * interval.0;
        let steps = self
            .own
            .iter()
            .flat_map(|it| within(it, &near).windows(2))
            .map(|it| it[1].time - it[0].time);
        steps.filter(|it| *it > 0).map(Interval).fold(interval, Interval::min)
    }

    /// Returns the stored replica's interval around a time, or else any. Near a change the longer
    /// one counts.
    fn interval_of_run(&self, time: i64) -> Interval {
        if self.runs.is_empty() {
            return self.interval();
        }
        let covering = |runs: &Vec<(Range<i64>, Interval)>| {
            let covers = |(span, Interval(step)): &&(Range<i64>, Interval)| {
                (span.start - step..span.end + step).contains(&time)
            };
            runs.iter().filter(covers).map(|it| it.1).max()
        };
        let stored =
            neighbours(&self.stored, time).into_iter().flatten().find_map(|it| self.owner(it));
        let beside = |runs: &Vec<(Range<i64>, Interval)>| {
            let next = runs.partition_point(|it| it.0.start < time);
            runs[next.saturating_sub(1)..]
                .iter()
                .take(if next == 0 { 1 } else { 2 })
                .map(|it| it.1)
                .max()
        };
        let of_stored = stored.map(|it| &self.runs[it]);
        of_stored
            .and_then(covering)
            .or_else(|| self.runs.iter().filter_map(covering).max().max(of_stored.and_then(beside)))
            .or_else(|| self.runs.iter().filter_map(beside).max())
            .unwrap_or(self.interval())
    }

    /// Returns the times of the replicas' samples in a span whose round has no stored sample.
    pub fn uncovered(&self, span: &Range<i64>) -> impl Iterator<Item = i64> {
        let times = self.own.iter().flat_map(move |it| within(it, span)).map(|it| it.time);
        times.filter(|it| within(&self.stored, &self.interval_of_run(*it).round_of(*it)).is_empty())
    }
}

/// The time between two samples of a replica.
struct Step {
    length: Interval,
    /// A step beside it is as long, or has not been read. A break in the series has short ones on
    /// both sides.
    may_repeat: bool,
}

/// Returns the step that a time lies in, and the next one too if a sample has that very time.
fn steps_around(own: &[Sample], time: i64) -> [Option<Step>; 2] {
    let length = |end: usize| Some(own.get(end)?.time - own[end.checked_sub(1)?].time);
    let step = |end: usize| {
        let step = Interval(length(end)?);
        let may_repeat =
            [end - 1, end + 1].into_iter().any(|it| length(it).is_none_or(|it| step.is_about(it)));
        (step.0 > 0).then_some(Step { length: step, may_repeat })
    };
    let end = own.partition_point(|it| it.time < time);
    [step(end), own.get(end).filter(|it| it.time == time).and_then(|_| step(end + 1))]
}
