//! The times in which the world has kept nodes from doing their work.
//!
//! The manual allows a new leader to lack something only after a failure. With copies it takes two things that go
//! wrong at once, and a planned stop is never a reason by itself.

use std::ops::RangeInclusive;

/// The manual's time in which the nodes agree again, and copies flow.
pub const RECOVERY: u64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// This node stands still, or was killed and is not ready again.
    Failed(usize),
    /// This node is not ready after its first start, or after it was stopped on purpose.
    Absent(usize),
    Cut,
    /// So many datagrams are lost that nodes take each other for dead.
    Lossy,
    /// The network has taken longer for a copy than a leader waits.
    Slow,
    ShortOfMemory(usize),
    /// This replica is dead, stands still, or reaches no node.
    Away(usize),
}

#[derive(Debug, Default)]
pub struct Disturbances(Vec<(Cause, u64, u64)>);

impl Disturbances {
    pub fn begin(&mut self, cause: Cause, now: u64) {
        self.add(cause, now..=u64::MAX);
    }

    pub fn add(&mut self, cause: Cause, time: RangeInclusive<u64>) {
        if !self.0.iter().any(|it| it.0 == cause && it.2 == u64::MAX) {
            self.0.push((cause, *time.start(), *time.end()));
        }
    }

    /// A node stands still. It can't end a split of the cluster before it runs again.
    pub fn prolong_splits(&mut self, time: RangeInclusive<u64>) {
        let (from, to) = time.into_inner();
        if self.during(&(from..=from)).any(|it| matches!(it, Cause::Cut | Cause::Lossy)) {
            self.0.push((Cause::Cut, from, to));
        }
    }

    pub fn end(&mut self, cause: Cause, now: u64) {
        self.0.iter_mut().filter(|it| it.0 == cause && it.2 == u64::MAX).for_each(|it| it.2 = now);
    }

    fn overlapping(&self, time: &RangeInclusive<u64>) -> impl Iterator<Item = &(Cause, u64, u64)> {
        let overlaps = |it: &&(Cause, u64, u64)| {
            it.1 <= *time.end() && *time.start() <= it.2.saturating_add(RECOVERY)
        };
        self.0.iter().filter(overlaps)
    }

    fn during(&self, time: &RangeInclusive<u64>) -> impl Iterator<Item = Cause> {
        self.overlapping(time).map(|it| it.0)
    }

    /// Returns whether a node or the network has failed in this time, or two nodes were absent at once.
    pub fn has_failure(&self, time: &RangeInclusive<u64>) -> bool {
        let absences = || self.overlapping(time).filter(|it| matches!(it.0, Cause::Absent(_)));
        let is_second = |one: &(Cause, u64, u64)| {
            absences().any(|it| it.0 != one.0 && (it.1..it.2).contains(&one.1))
        };
        self.during(time).any(|it| matches!(it, Cause::Failed(_) | Cause::Cut | Cause::Lossy))
            || absences().any(is_second)
    }

    /// Returns whether something else than one node's failure has kept copies from the next leader.
    pub fn hinders_copies(&self, time: &RangeInclusive<u64>) -> bool {
        let of_nodes = |it: &Cause| !matches!(it, Cause::Away(_));
        self.during(time).any(|it| matches!(it, Cause::Cut | Cause::Lossy))
            || self.during(time).filter(of_nodes).count() > 1
    }

    /// Returns whether a replica was away at this moment, or a short while before.
    pub fn was_away(&self, replica: usize, time: u64) -> bool {
        self.during(&(time..=time)).any(|it| it == Cause::Away(replica))
    }
}
