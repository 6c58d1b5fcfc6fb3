//! Detects that a group has lost its last standby.
//!
//! The number of live sources decides, not their names: an unnamed source that returns from another
//! address counts as a new source, yet the group has a standby again.
//!
//! # Limits
//!
//! If a replica dies together with the leader, the next leader knows of it only from its copies. Without
//! those, only the alert `HighlanderNoStandby` shows the loss, or a node that has led before reports it from
//! the last request that it saw itself.
//! If three sources end one after the other, the first is never reported.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::base::limits::STANDBY_REMEMBERED;
use crate::base::time::{Millis, UnixMillis};

/// Live sources of a group when it last had more than one.
#[derive(Clone, Debug, Default)]
pub struct StandbyTracker {
    names: BTreeSet<Arc<str>>,
    last_seen: Millis,
}

/// Sources whose loss has left a group without a standby.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LostStandby {
    pub names: Vec<String>,
    /// When the group last had a standby.
    pub since: Millis,
    /// The time by which that precedes this process, whose clock begins at 0.
    pub before_start: Millis,
    /// The last request of each, which stays known after the source is forgotten.
    pub last_heard: BTreeMap<String, UnixMillis>,
}

impl LostStandby {
    /// Returns for how long the group has had no standby.
    pub fn age(&self, now: Millis) -> Millis {
        now.since(self.since).after(self.before_start)
    }
}

impl StandbyTracker {
    /// Returns the sources whose loss left the group without a standby. Call at every tick. `known`
    /// counts the live sources observed for long enough to distinguish a pause from a loss. Returns
    /// `None` if the group has a standby, or the loss is too old to report.
    pub fn on_tick(
        &mut self,
        live: BTreeSet<Arc<str>>,
        known: usize,
        now: Millis,
    ) -> Option<LostStandby> {
        if live.len() > 1 {
            if known > 1 || !self.names.is_empty() {
                (self.names, self.last_seen) = (live, now);
            }
            return None;
        }
        // If all others have turned out to be no standbys, the one that is left has never had any.
        let was_alone = self.names.len() == 1 && self.names == live;
        if was_alone || now.since(self.last_seen) >= STANDBY_REMEMBERED {
            self.names.clear();
        }
        let names: Vec<String> = self.names.difference(&live).map(ToString::to_string).collect();
        (!names.is_empty()).then_some(LostStandby {
            names,
            since: self.last_seen,
            ..LostStandby::default()
        })
    }

    /// Continues from another leader's loss. `live` has the sources that are left.
    pub fn resume(&mut self, lost: &LostStandby, live: &BTreeSet<Arc<str>>) {
        self.names = lost.names.iter().map(|it| it.as_str().into()).chain(live.clone()).collect();
        self.last_seen = lost.since;
    }

    /// Returns whether any remembered source is missing from `live`.
    pub fn has_missing_sources(&self, live: &BTreeSet<Arc<str>>) -> bool {
        !self.names.is_subset(live)
    }

    /// Forgets sources that moved to their own seat, and so never were standbys.
    pub fn forget(&mut self, moved: &[String]) {
        self.names.retain(|name| !moved.iter().any(|moved| **moved == **name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Group(StandbyTracker);

    impl Group {
        /// Names of the lost ones, with these live sources, of which so many are known.
        fn lost(&mut self, live: &[&str], known: usize, now: u64) -> Option<String> {
            let live = live.iter().map(|name| (*name).into()).collect();
            self.0.on_tick(live, known, Millis(now)).map(|lost| lost.names.join(" "))
        }
    }

    #[test]
    fn a_group_that_had_a_standby_misses_it_until_it_has_one_again_or_has_forgotten_it() {
        let mut group = Group(StandbyTracker::default());
        assert_eq!(group.lost(&["a"], 1, 1_000), None, "it never had one");
        assert_eq!(group.lost(&["a", "b"], 2, 2_000), None);
        assert_eq!(group.lost(&["a"], 1, 3_000).as_deref(), Some("b"));
        assert_eq!(group.lost(&["a", "b"], 1, 4_000), None, "it is back");
        // The promoted one may be lost too: then the standby is not one any more.
        assert_eq!(group.lost(&["b"], 1, 5_000).as_deref(), Some("a"));
        assert_eq!(group.lost(&["b", "10.0.0.9/0"], 1, 6_000), None, "from another address");
        assert_eq!(group.lost(&["b"], 1, 7_000).as_deref(), Some("10.0.0.9/0"));
        let forgotten = 6_000 + STANDBY_REMEMBERED.0;
        assert!(group.lost(&["b"], 1, forgotten - 1).is_some());
        assert_eq!(group.lost(&["b"], 1, forgotten), None);
        assert_eq!(group.lost(&["b"], 1, forgotten + 1), None);
    }

    #[test]
    fn a_source_that_was_moved_is_not_missed() {
        let mut group = Group(StandbyTracker::default());
        assert_eq!(group.lost(&["a", "b"], 2, 1_000), None);
        group.0.forget(&["b".into()]);
        assert_eq!(group.lost(&["a"], 1, 2_000), None);
        assert_eq!(group.lost(&["a2"], 1, 3_000), None, "the other one never had a standby");
    }

    #[test]
    fn a_source_that_is_hardly_known_is_no_standby_that_could_be_lost() {
        let mut group = Group(StandbyTracker::default());
        assert_eq!(group.lost(&["a", "b"], 1, 1_000), None);
        assert_eq!(group.lost(&["a"], 1, 2_000), None, "its first pause may look like its end");
    }

    #[test]
    fn of_three_sources_one_may_go() {
        let mut group = Group(StandbyTracker::default());
        assert_eq!(group.lost(&["a", "b", "c"], 3, 1_000), None);
        assert_eq!(group.lost(&["a", "b"], 2, 2_000), None);
        assert_eq!(group.lost(&["b"], 1, 3_000).as_deref(), Some("a"));
    }
}
