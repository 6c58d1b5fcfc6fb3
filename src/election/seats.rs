//! Additional seats of a group, for sources that are not replicas of its promoted source: shards, a
//! ruler, a backfill.
//!
//! Each seat is a group of its own, named after its parent: `#2` for the second seat of the unnamed
//! group. It has its own promoted source, standbys and hand-overs, but shares the leader and the
//! ledger.
//!
//! # Limits
//!
//! While the endpoints fail, a new source gets no seat of its own before the promoted source has
//! delivered a whole round. A restart without `--hold-dir` starts the comparison of their series
//! again.
//!
//! # Thresholds
//!
//! A source is a replica if it shares a quarter of its series with a promoted source, counted for
//! the smaller of the two. Two seats merge when they share half. A new source's first samples are
//! held until that is clear: for up to two rounds, and for 10 s behind a ruler that has pushed
//! first.

use std::collections::{BTreeSet, HashMap};

use arc_swap::ArcSwap;

use crate::election::source::{GroupName, SourceName};

/// Maps each source that was moved to an additional seat to that seat's name.
#[derive(Debug, Default)]
pub struct Seats(ArcSwap<HashMap<SourceName, GroupName>>);

impl Seats {
    /// Returns the source's additional seat, or `None` if it is in the group itself.
    pub fn of(&self, source: &SourceName) -> Option<GroupName> {
        self.0.load().get(source).cloned()
    }

    pub fn is_empty(&self) -> bool {
        self.0.load().is_empty()
    }

    /// Returns the names of the additional seats that have sources, sorted.
    pub fn groups(&self) -> Vec<GroupName> {
        let seats = self.0.load();
        BTreeSet::from_iter(seats.values()).into_iter().cloned().collect()
    }

    pub fn assign(&self, source: SourceName, seat: GroupName) {
        self.0.rcu(|seats| {
            let mut seats = HashMap::clone(seats);
            seats.insert(source.clone(), seat.clone());
            seats
        });
    }

    /// Keeps the assignments for which `stays` is true. Other sources return to the group itself.
    /// Returns whether any has.
    pub fn retain(&self, stays: impl Fn(&SourceName, &GroupName) -> bool) -> bool {
        if self.0.load().iter().all(|(source, seat)| stays(source, seat)) {
            return false;
        }
        self.0.rcu(|seats| {
            let mut seats = HashMap::clone(seats);
            seats.retain(|source, seat| stays(source, seat));
            seats
        });
        true
    }
}

/// Parses the number from the name of an additional seat.
pub fn seat_number(name: &GroupName) -> Option<u16> {
    let number = name.group.rsplit(|byte| *byte == b'#').next()?;
    str::from_utf8(number).ok()?.parse().ok()
}

/// The name of a group's seat with this number. The first seat is the group itself.
pub fn seat_name(group: &GroupName, number: usize) -> GroupName {
    let GroupName { tenant, group } = group;
    let name = [group, format!("#{number}").as_bytes()].concat();
    GroupName { tenant: tenant.clone(), group: name.into() }
}
