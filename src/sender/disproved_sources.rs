//! The sources that a first round had named after a target's value, or had put into the wrong group.
//!
//! Often only the node that relays for the real sender finds that out. Unless the leader is told,
//! it lists such a source as a replica, and later misses it.

use std::collections::BTreeMap;

use crate::base::limits::GROUPS_MAX;
use crate::base::time::{Millis, UnixMillis};
use crate::election::source::Disproof;
use crate::incidents::finding::GroupLabels;

/// A source that has stopped is forgotten within this time.
const REMEMBERED_FOR: Millis = Millis(5 * 60_000);
const ENTRIES_MAX: usize = 4 * GROUPS_MAX;

/// A group, and the name of a source in it.
pub type NamedSource = (GroupLabels, String);

/// The time of a source's last request in Unix milliseconds, and what was wrong.
pub type Disproved = (i64, Disproof);

#[derive(Debug, Default)]
pub struct DisprovedSources(BTreeMap<NamedSource, Disproved>);

impl DisprovedSources {
    pub fn add(&mut self, source: NamedSource, found: Disproved) {
        if self.0.len() < ENTRIES_MAX || self.0.contains_key(&source) {
            self.0.entry(source).and_modify(|known| *known = found.max(*known)).or_insert(found);
        }
    }

    pub fn all(&self) -> impl Iterator<Item = (&NamedSource, Disproved)> {
        self.0.iter().map(|(source, found)| (source, *found))
    }

    pub fn expire(&mut self, now: UnixMillis) {
        self.0.retain(|_, (at, _)| *at > now.before(REMEMBERED_FOR).0);
    }
}
