//! Duty 1: each sample that the promoted source's twin has stored is stored here, and in time.
//!
//! The terms are those of the ledger's law. A cluster adds hops to each round trip, so a twin's
//! catch-up is no measure here. A sample is as late as the cluster has made it: by the time that its
//! source was refused since it was last level, and the time that the sample was held.
//!
//! No time counts in which the storage fails, or a node or the network is down. A sample that all
//! its holders have died with can't be stored, and counts in the rates.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::cluster::disturbances::Disturbances;
use crate::cluster::group::Group;
use crate::cluster::node::{GAP_WAIT, HOLD_WINDOW};
use crate::cluster::plan::Plan;
use crate::cluster::record::Record;
use crate::cluster::sender::{Point, REPLICAS_MAX};
use crate::cluster::verdict::describe;
use crate::lateness::{GRACE, covered, push_period};

struct Term<'t> {
    plan: &'t Plan,
    disturbances: &'t Disturbances,
    record: &'t Record,
    /// The first arrival of each sample at the storage.
    stored: &'t BTreeMap<Point, u64>,
    /// The replica's number in its group, and its place in the plan.
    replica: (usize, usize),
    time: Range<u64>,
}

/// `end` is the end of the run.
pub fn check(
    plan: &Plan,
    disturbances: &Disturbances,
    (group, record): (Group, &Record),
    end: u64,
) -> Result<(), String> {
    let stored = record.stored.values().flatten().rev().copied().collect();
    record.promotions.iter().try_for_each(|(replica, time)| {
        let is_meant = |it: &crate::cluster::sender::Source| {
            it.sender.group == group && it.sender.replica == *replica
        };
        let replica = (*replica, plan.sources.iter().position(is_meant).expect("it has pushed"));
        Term { plan, disturbances, record, stored: &stored, replica, time: time.clone() }.check(end)
    })
}

impl Term<'_> {
    fn check(&self, end_of_run: u64) -> Result<(), String> {
        let is_due =
            |it: &&Point| it.replica() == self.replica.0 && self.time.contains(&(it.at as u64));
        // The previous sample, with the times at which it was taken and stopped being due.
        let mut before: Option<(Point, u64, u64)> = None;
        let (mut since, mut has_hole, fills) = (0, false, self.gap_fills());
        for &point in self.record.twins.iter().filter(is_due) {
            let (scraped, taken) = (point.at as u64, self.record.taken.get(&point).copied());
            let end = self.end_of(point, end_of_run);
            let taken = taken.unwrap_or(end).min(end);
            let before =
                before.replace((point, taken, end)).filter(|it| it.0.series == point.series);
            if before.is_none_or(|(_, _, end)| end <= scraped) {
                since = scraped;
            }
            let is_queued = before.is_some_and(|(_, _, end)| end > taken);
            let follows_hole = before.is_none_or(|(it, ..)| {
                point.at - it.at > self.plan.interval as i64 * 3 / 2
                    || !self.stored.contains_key(&it)
            });
            has_hole = follows_hole || has_hole && is_queued;
            if end <= since + GRACE {
                continue;
            }
            let late = self.lateness(since..end, taken, &fills);
            let allowed = GRACE * self.disturbances.count(since.saturating_sub(GRACE)..end).max(1)
                + if has_hole { HOLD_WINDOW.0 } else { 0 };
            if late > allowed {
                let lines = describe(self.plan, self.record, &[point]);
                return Err(format!(
                    "duty 1: {point:?} is {late} late since {since}, at {end}; {allowed} are allowed{lines}"
                ));
            }
        }
        Ok(())
    }

    /// Returns when a sample stopped being due.
    fn end_of(&self, point: Point, end_of_run: u64) -> u64 {
        let Record { ended, acknowledged, died_with_sender, processes, .. } = self.record;
        if let Some(stored) = self.stored.get(&point) {
            return self.time.end.min(*stored);
        }
        let holders = || processes.values().filter(|it| it.samples.contains(&point));
        let died = holders()
            .map(|it| it.died.unwrap_or(u64::MAX))
            .max()
            .filter(|_| acknowledged.contains(&point));
        // A sample that its series has gone past is lost, and not only late.
        let is_passed = self.record.newest_stored(point.series)
            > Some(point.at + 3 * self.plan.interval as i64)
            && acknowledged.contains(&point);
        let skipped = self.record.skips.iter().copied().find(|at| *at >= point.at as u64);
        let ends =
            [ended.get(&point).copied(), died_with_sender.get(&point).copied(), died, skipped];
        let ends =
            ends.into_iter().chain([self.round_stored(point), (!is_passed).then_some(end_of_run)]);
        ends.flatten().fold(self.time.end, u64::min)
    }

    /// Returns when other samples had made this one needless. A throttled one keeps its round.
    fn round_stored(&self, point: Point) -> Option<u64> {
        let (half, jitter) = (self.plan.interval as i64 / 2, REPLICAS_MAX as i64);
        let around =
            Point { at: point.at - 3 * half, ..point }..Point { at: point.at + 3 * half, ..point };
        let near =
            || self.stored.range(around.clone()).chain(self.record.ended.range(around.clone()));
        let same_round = near().filter(|(it, _)| (it.at - point.at).abs() <= half + jitter);
        let before = near().filter(|it| it.0.at < point.at).max();
        let after = near().filter(|it| it.0.at > point.at).min();
        let bridged =
            before.zip(after).filter(|(one, next)| next.0.at - one.0.at <= 3 * half + 2 * jitter);
        same_round.map(|it| *it.1).chain(bridged.map(|(one, next)| *one.1.max(next.1))).min()
    }

    /// Returns how much of this time the source was refused, or the sample held, while the clock ran.
    fn lateness(&self, time: Range<u64>, taken: u64, fills: &[Range<u64>]) -> u64 {
        let within = |it: &Range<u64>| (it.clone(), time.clone());
        let refused = self.record.refused[self.replica.0].iter().map(within);
        let lost = refused.chain([within(&(taken..time.end))]);
        let down = Vec::from_iter(self.disturbances.outages(self.replica.1));
        let stopped = down.iter().chain(&self.record.stuck[self.replica.0]).map(within);
        let with_fills = stopped.clone().chain(fills.iter().map(within));
        let late = covered(lost.clone().chain(stopped.clone())) - covered(stopped);
        let beside_fills = covered(lost.chain(with_fills.clone())) - covered(with_fills);
        beside_fills.max(late.saturating_sub(GAP_WAIT.0 * self.disturbances.count(0..time.end)))
    }

    /// Returns the periods in which standbys' samples kept being stored, of rounds that the source
    /// has never sent.
    fn gap_fills(&self) -> Vec<Range<u64>> {
        let half = self.plan.interval as i64 / 2;
        let is_in_gap = |point: &Point| {
            let near =
                Point { at: point.at - half, ..*point }..=Point { at: point.at + half, ..*point };
            !self.record.taken.range(near).any(|(it, _)| it.replica() == self.replica.0)
        };
        let mut times =
            Vec::from_iter(self.stored.iter().filter(|it| is_in_gap(it.0)).map(|it| *it.1));
        times.sort_unstable();
        let mut periods = Vec::new();
        times.into_iter().for_each(|at| push_period(&mut periods, at.saturating_sub(GRACE)..at));
        periods
    }
}
