//! The last decisions about the series that an operator is looking at.
//!
//! A series' entry has no room for them, so they are noted only from the first question on. The fast path notes none.

use std::collections::{BTreeMap, VecDeque};

use crate::base::time::Millis;
use crate::ledger::rule::reason::Reason;
use crate::ledger::state::series::{Series, Stamp};

/// More series than all searches find at once.
const WATCHED_MAX: usize = 1024;
/// Some three rounds of a pair.
const DECISIONS_MAX: usize = 8;
/// Time to ask again after a few of the longest scrape intervals.
const WATCHED_FOR: Millis = Millis(900_000);

/// For each series' key, the time of the last question, and its decisions with the oldest first.
#[derive(Debug, Default)]
pub struct Decisions(BTreeMap<u64, (Millis, VecDeque<(Stamp, Reason)>)>);

impl Decisions {
    pub fn watch(&mut self, series: &Series, now: Millis) {
        if self.0.len() < WATCHED_MAX {
            self.0.entry(series.key).or_default().0 = now;
        }
    }

    pub fn forget_old(&mut self, now: Millis) {
        self.0.retain(|_, it| now.since(it.0) < WATCHED_FOR);
    }

    #[inline]
    pub fn note(&mut self, series: &Series, decision: impl Fn() -> (Stamp, Reason)) {
        if let Some((_, all)) = self.0.get_mut(&series.key).filter(|it| !it.1.contains(&decision()))
        {
            all.push_back(decision());
            all.drain(..all.len().saturating_sub(DECISIONS_MAX));
        }
    }

    pub fn of(&self, series: &Series) -> impl Iterator<Item = &(Stamp, Reason)> {
        self.0.get(&series.key).into_iter().flat_map(|it| &it.1)
    }
}
