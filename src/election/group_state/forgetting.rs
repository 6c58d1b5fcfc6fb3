//! Removes groups from the registry, and remembers that they were there.
//!
//! *Lost* and *forgotten* are two times. Silent sources may return with hours of backlog, and only
//! their group's ledger knows how much of that is stored. So a silent group stays until its room
//! is needed.
//!
//! # Limits
//!
//! With `--group-labels`, a group that has pushed for under two minutes, and has not sent the `up` of
//! each target twice, is forgotten as soon as it is silent. Neither the status nor the log reports that.
//!
//! # Eviction
//!
//! Silent groups are evicted when the ledgers take half of `--hold-memory`, or four fifths of it
//! are in use. The largest groups go first, and small ones stay. At `--max-groups`, any silent group
//! gives way to a new one, whichever tenant it belongs to.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::base::fairness;
use crate::base::limits::{GROUPS_MAX, GROUPS_PER_RESERVED_GROUP, LOST_GROUPS_MAX};
use crate::base::time::UnixMillis;
use crate::election::group_state::{GroupMap, GroupRegistry, GroupState, Retention};
use crate::election::group_view::NodeRole;
use crate::election::roster::{LostGroup, Roster};
use crate::election::source::{GroupName, SourceName};

impl GroupRegistry {
    /// Forgets the groups that have no source, and are not kept for the return of one.
    pub fn forget_unused(&self) {
        self.forget_seats();
        let groups = self.groups.load();
        let unused = groups.values().filter(|it| !it.is_kept() && it.close_if_unused());
        self.remove(&Vec::from_iter(unused.cloned()));
    }

    /// Returns the groups that give way when room is needed, the longest silent first.
    pub fn spare_groups(&self) -> Vec<Arc<GroupState>> {
        let is_spare =
            |it: &&Arc<GroupState>| it.silence().is_some_and(|it| it.retention == Retention::Spare);
        let mut spare = Vec::from_iter(self.groups.load().values().filter(is_spare).cloned());
        spare.sort_by_cached_key(|it| it.silence().map(|it| it.since));
        spare
    }

    /// Forgets a silent group with its seats. Returns false if a connection or a held request keeps it.
    pub fn evict(&self, group: &Arc<GroupState>) -> bool {
        let mut seats = self.seats_of(group);
        if seats.iter().any(|seat| seat.view().promoted.is_some()) {
            return false;
        }
        seats.iter().for_each(|seat| seat.forget(|_| true));
        self.forget_seats();
        seats.retain(|seat| seat.close_if_unused());
        self.remove(&seats);
        group.is_forgotten()
    }

    /// Evicts a group that is gone for good, and remembers nothing of it.
    pub fn retire(&self, group: &Arc<GroupState>) {
        group.set_silence(None);
        group.set_silence_began(None);
        self.seats_of(group).iter().for_each(|seat| seat.update_roster(|_| Roster::default()));
        if self.evict(group) {
            self.remembered_progress.rcu(|all| {
                let mut all = HashMap::clone(all);
                all.remove(&group.name);
                all
            });
        }
    }

    /// Evicts a silent group for a new group or seat, from the tenant with the most groups that has one.
    /// Returns false if no group can give way.
    pub(super) fn make_room(&self) -> bool {
        let (groups, mut spare) = (self.groups.load(), self.spare_groups());
        let counts = groups_of_tenants(&groups);
        spare.sort_by_key(|it| Reverse(counts.get(&*it.name.tenant)));
        spare.iter().any(|group| self.evict(group))
    }

    /// Returns whether a tenant may exceed `--max-groups`, because another one has used that up. It always leaves
    /// as much of the reserve as it has groups.
    pub(super) fn may_use_reserve(&self, tenant: &[u8]) -> bool {
        // Relaxed: the limit guards no other data.
        let (groups, limit) = (self.groups.load(), self.groups_max.load(Ordering::Relaxed));
        let counts = groups_of_tenants(&groups);
        let (own, left) = (
            counts.get(tenant).map_or(0, |it| *it),
            (limit + limit / GROUPS_PER_RESERVED_GROUP).saturating_sub(groups.len()),
        );
        own < left && counts.values().any(|it| *it > 2 * (own + 1))
    }

    /// Returns the tenant with the most groups, and their number, if there are several tenants.
    pub fn largest_tenant(&self) -> Option<(Vec<u8>, usize)> {
        let groups = self.groups.load();
        let counts = Some(groups_of_tenants(&groups)).filter(|it| it.len() > 1)?;
        counts.into_iter().max_by_key(|it| it.1).map(|it| (it.0.into(), it.1))
    }

    fn remove(&self, closed: &[Arc<GroupState>]) {
        if closed.is_empty() {
            return;
        }
        self.remember_lost(closed);
        self.remember_progress(closed);
        self.groups.rcu(|groups| {
            let mut kept = BTreeMap::clone(groups);
            kept.retain(|_, group| !closed.iter().any(|closed| Arc::ptr_eq(closed, group)));
            kept
        });
        closed.iter().for_each(|seat| seat.bell.ring());
    }

    /// Drops the seat assignments of sources that are no longer in their seat.
    fn forget_seats(&self) {
        let groups = self.groups.load();
        let is_there = |source: &SourceName, seat: &GroupName| {
            // Reload the map: a seat may have just been opened.
            self.groups
                .load()
                .get(seat)
                .is_some_and(|it| it.sources().all.iter().any(|it| it.name == *source))
        };
        for group in groups.values() {
            if group.seats.retain(is_there) {
                group.bell.ring();
            }
        }
    }

    /// Records the closed groups that this node has led as lost. In a cluster a mere seat is left
    /// out: its sources may return to another leader, unseen.
    fn remember_lost(&self, closed: &[Arc<GroupState>]) {
        self.forget_lost(|lost| closed.iter().any(|group| group.name == lost.name));
        for group in closed.iter().filter(|it| it.view().role == NodeRole::Leader) {
            let roster = group.roster();
            let alone_since =
                roster.alone_since().filter(|_| self.initial_view.role == NodeRole::Leader);
            if let Some(since) = group.silence_began().or(alone_since) {
                let replicas = roster.missing().map(|it| it.0.into()).collect();
                self.add_lost(LostGroup { name: group.name.clone(), replicas, since });
            }
        }
    }

    /// Records that a group has been silent since this time, and that its sources are not known.
    pub fn on_missed(&self, name: GroupName, since: UnixMillis) {
        self.add_lost(LostGroup { name, replicas: Vec::new(), since });
    }

    fn add_lost(&self, new: LostGroup) {
        self.lost_groups.update(|all| {
            all.retain(|it| it.name != new.name);
            all.insert(0, new.clone());
            fairness::truncate(all, LOST_GROUPS_MAX, |it| (&it.name.tenant, &it.name.group));
        });
    }

    /// Stops reporting the lost groups that match.
    pub fn forget_lost(&self, is_meant: impl Fn(&LostGroup) -> bool) {
        if self.lost_groups.load().iter().any(&is_meant) {
            self.lost_groups.update(|all| all.retain(|it| !is_meant(it)));
        }
    }

    /// Returns the groups that lost all of their sources and have not reappeared.
    pub fn lost_groups(&self) -> Vec<LostGroup> {
        let groups = self.groups.load();
        let lost = self.lost_groups.load();
        lost.iter().rev().filter(|lost| !groups.contains_key(&lost.name)).cloned().collect()
    }

    /// Saves the progress of closed groups, evicting the oldest entries at the limit.
    fn remember_progress(&self, closed: &[Arc<GroupState>]) {
        self.remembered_progress.rcu(|before| {
            let mut before = HashMap::clone(before);
            let progress = closed.iter().filter_map(|it| Some((it.name.clone(), it.progress()?)));
            before.extend(progress);
            let mut all = Vec::from_iter(before);
            all.sort_unstable_by_key(|(_, progress)| Reverse(progress.newest));
            fairness::truncate(&mut all, GROUPS_MAX, |(name, _)| (&name.tenant, &name.group));
            HashMap::from_iter(all)
        });
    }
}

fn groups_of_tenants(groups: &GroupMap) -> BTreeMap<&[u8], usize> {
    let mut counts = BTreeMap::new();
    groups.keys().for_each(|it| *counts.entry(&*it.tenant).or_default() += 1);
    counts
}
