//! The times in which the world has kept nodes, sources or the storage from doing their work.

use std::ops::Range;

/// The manual's time in which the nodes agree again, and copies flow.
pub const RECOVERY: u64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// This node stands still, or is not ready after a start, a stop or its death.
    Absent(usize),
    Cut,
    /// So many datagrams are lost that nodes take each other for dead.
    Lossy,
    /// The storage stores nothing, or does not say so.
    Outage,
    /// This replica is dead, stands still, or reaches no node.
    Away(usize),
    /// The lead moves, a sender changes, or the storage is slow or rejects.
    Other,
}

#[derive(Debug, Default)]
pub struct Disturbances(Vec<(Cause, Range<u64>)>);

impl Disturbances {
    pub fn begin(&mut self, cause: Cause, now: u64) {
        self.add(cause, now..u64::MAX);
    }

    pub fn add(&mut self, cause: Cause, time: Range<u64>) {
        if !self.0.iter().any(|it| it.0 == cause && it.1.end == u64::MAX) {
            self.0.push((cause, time));
        }
    }

    pub fn end(&mut self, cause: Cause, now: u64) {
        self.0
            .iter_mut()
            .filter(|it| it.0 == cause && it.1.end == u64::MAX)
            .for_each(|it| it.1.end = now);
    }

    /// Counts the disturbances that begin or end in this time.
    pub fn count(&self, time: Range<u64>) -> u64 {
        self.0.iter().filter(|(_, it)| time.contains(&it.start) || time.contains(&it.end)).count()
            as u64
    }

    /// Returns the periods in which a replica may have had no way to the storage.
    pub fn outages(&self, replica: usize) -> impl Iterator<Item = Range<u64>> {
        let is_outage = move |cause: Cause| match cause {
            Cause::Absent(_) | Cause::Cut | Cause::Lossy | Cause::Outage => true,
            Cause::Away(away) => away == replica,
            Cause::Other => false,
        };
        self.0.iter().filter(move |it| is_outage(it.0)).map(|it| it.1.clone())
    }
}
