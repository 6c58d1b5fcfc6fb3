//! The groups that their leaders have lately dropped: those that a first round had named after a
//! target's value, and those that an operator has retired.
//!
//! Other nodes still have such a group's claim, and perhaps a copy of its ledger. Unless they are told,
//! the next leader resumes the group, and reports that its replicas are silent. So does the next process,
//! which finds the group in the journal.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::limits::GROUPS_MAX;
use crate::base::time::{Millis, UnixMillis};
use crate::incidents::finding::GroupLabels;

/// A claim lasts for a minute after the group's end, and again after each change of leader.
const REMEMBERED_FOR: Millis = Millis(10 * 60_000);

#[derive(Debug, Default)]
pub struct DroppedGroups(BTreeMap<GroupLabels, Fate>);

/// A leader's last decision about a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fate {
    /// In Unix milliseconds.
    pub at: i64,
    /// The group has pushed again after it was dropped, and so has to be missed again.
    pub has_returned: bool,
}

impl DroppedGroups {
    /// Records a decision, unless a later one is known.
    pub fn on_fate(&mut self, group: GroupLabels, fate: Fate) {
        if self.0.len() < GROUPS_MAX || self.0.contains_key(&group) {
            self.0.entry(group).and_modify(|known| *known = fate.max(*known)).or_insert(fate);
        }
    }

    /// Returns when a group was dropped, unless it has returned.
    pub fn dropped_at(&self, group: &GroupLabels) -> Option<UnixMillis> {
        self.0.get(group).filter(|it| !it.has_returned).map(|it| UnixMillis(it.at))
    }

    pub fn fates(&self) -> impl Iterator<Item = (&GroupLabels, &Fate)> {
        self.0.iter()
    }

    pub fn expire(&mut self, now: UnixMillis) {
        self.0.retain(|_, fate| fate.at > now.before(REMEMBERED_FOR).0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_decision_counts_and_the_list_is_bounded() {
        let group = |number: usize| (String::new(), number.to_string());
        let fate = |at, has_returned| Fate { at, has_returned };
        let mut dropped = DroppedGroups::default();
        (0..=GROUPS_MAX).for_each(|it| dropped.on_fate(group(it), fate(5, false)));
        assert_eq!(dropped.fates().count(), GROUPS_MAX);
        dropped.on_fate(group(0), fate(9, true));
        dropped.on_fate(group(0), fate(7, false));
        assert_eq!([0, 1].map(|it| dropped.dropped_at(&group(it))), [None, Some(UnixMillis(5))]);
        dropped.expire(UnixMillis(8).after(REMEMBERED_FOR));
        assert_eq!(Vec::from_iter(dropped.fates()), [(&group(0), &fate(9, true))]);
    }
}
