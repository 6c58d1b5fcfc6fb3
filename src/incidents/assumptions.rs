//! The spans in which samples were dropped because the storage presumably has their rounds.
//!
//! They are no known losses, so they raise no alert. The status names them, and an operator can
//! check them against the storage.

use crate::base::fairness;
use crate::base::limits::{GROUPS_MAX, STANDBY_REMEMBERED};
use crate::base::time::UnixMillis;
pub use crate::incidents::assumption::{Assumption, Ground};
use crate::incidents::finding::GroupLabels;
use crate::runtime::copy_on_write::CopyOnWrite;

/// The assumptions of this process. Both lists have the latest entry first.
#[derive(Debug, Default)]
pub struct Assumptions {
    all: CopyOnWrite<Vec<Assumption>>,
    /// The groups that may send rounds which the storage has, each with the latest start and the
    /// latest end of such a request.
    expected: CopyOnWrite<Vec<(GroupLabels, Ground, [UnixMillis; 2])>>,
}

impl Assumptions {
    /// Extends the group's recent entry with the same ground, or starts one.
    pub fn add(&self, new: Assumption) {
        self.all.update(|all| {
            all.retain(|it| it.is_recent(new.noted));
            let mut sum = new.clone();
            for old in all.extract_if(.., |it| (&it.group, it.ground) == (&new.group, new.ground)) {
                sum.span = [sum.span[0].min(old.span[0]), sum.span[1].max(old.span[1])];
                sum.count = sum.count.saturating_add(old.count);
            }
            all.insert(0, sum);
            fairness::truncate(all, GROUPS_MAX, |it| (&it.group.0, &it.group.1));
        });
    }

    /// Records that a group may send rounds that the storage has. `span` bounds the start and the
    /// end of such a request.
    pub fn expect_rejections(&self, group: GroupLabels, ground: Ground, span: [UnixMillis; 2]) {
        self.expected.update(|all| {
            all.retain(|it| it.0 != group);
            all.insert(0, (group.clone(), ground, span));
            fairness::truncate(all, GROUPS_MAX, |(it, ..)| (&it.0, &it.1));
        });
    }

    /// Returns why the storage may have rejected a request with this span for having it already.
    pub fn expected_rejection(
        &self,
        group: &GroupLabels,
        [from, to]: [UnixMillis; 2],
    ) -> Option<Ground> {
        self.expected.load().iter().find_map(|(of, ground, [before, began])| {
            (of == group && from < *before && to < *began).then_some(*ground)
        })
    }

    /// Removes the entries of the groups that match, and returns their number.
    pub fn acknowledge(&self, is_meant: impl Fn(&GroupLabels) -> bool) -> usize {
        self.all.update(|all| all.extract_if(.., |it| is_meant(&it.group)).count())
    }

    /// Returns the entries of the last day.
    pub fn recent(&self, now: UnixMillis) -> Vec<Assumption> {
        self.all.load().iter().filter(|it| it.is_recent(now)).cloned().collect()
    }
}

impl Assumption {
    fn is_recent(&self, now: UnixMillis) -> bool {
        now < self.noted.after(STANDBY_REMEMBERED)
    }
}
