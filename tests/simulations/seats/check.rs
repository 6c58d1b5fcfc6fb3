//! Checks of a whole run, series by series.

use std::collections::{BTreeMap, BTreeSet};

use highlander::election::group_state::GroupRegistry;

use crate::seats::plan::{Fault, Naming, Plan};
use crate::seats::storage::{Storage, Stored};
use crate::sender::Point;

/// A sample whose member got a 2xx.
#[derive(Clone, Copy)]
pub struct Acknowledged {
    pub point: Point,
    pub member: usize,
}

/// A whole run: its plan, and all that was acknowledged and stored.
pub struct Record<'r> {
    pub plan: &'r Plan,
    pub storage: &'r Storage,
    pub acknowledged: &'r [Acknowledged],
    pub groups: &'r GroupRegistry,
}

/// A source that has lost targets is found out after this, and two scrapes.
const SHRINK_NOTICED_MAX: i64 = 60_000;

/// The longest way of a sample from its scrape to the storage, without waits.
const DELAY_MAX: i64 = 2_500;

impl Record<'_> {
    pub fn check(&self) -> Result<(), String> {
        if self.plan.naming == Naming::ReplicaLabels && self.storage.has_replica_labels {
            return Err("a replica label was stored".to_owned());
        }
        self.check_notes()?;
        self.check_covered()?;
        // After a power cut nobody knows all that was delivered before it.
        let cut = self.plan.faults.iter().rfind(|(_, fault)| *fault == Fault::CutPower);
        let is_known = |it: &&Stored| cut.is_none_or(|(at, _)| it.at > *at as i64);
        for (target, stored) in &self.storage.series {
            let samples: Vec<&Stored> =
                stored.iter().filter(|it| it.by.is_some()).filter(is_known).collect();
            if !self.is_excused(*target) {
                self.check_order(*target, &samples)?;
                self.check_number(*target, &samples)?;
            }
        }
        self.check_seats()
    }

    /// Everything acknowledged is stored, or a sample of another replica at most one interval away is.
    fn check_covered(&self) -> Result<(), String> {
        let interval = self.plan.interval as i64;
        let waits = self.plan.members.iter().map(|member| member.batch_wait as i64);
        let batch_wait = waits.max().unwrap_or(0);
        let under_way = 2 * interval + DELAY_MAX + batch_wait;
        let mut acknowledged: BTreeMap<usize, Vec<&Acknowledged>> = BTreeMap::new();
        for it in self.acknowledged {
            acknowledged.entry(it.point.series).or_default().push(it);
        }
        for (number, set) in self.targets() {
            let stored = self.storage.series.get(&number).map_or(&[][..], Vec::as_slice);
            let times: BTreeSet<i64> =
                stored.iter().filter(|it| it.by.is_some()).map(|it| it.at).collect();
            let is_young = |at: i64| at > self.plan.end as i64 - under_way;
            // The end of a series covers its scrape round, though a replica goes on.
            let ends: BTreeSet<i64> =
                stored.iter().filter(|it| it.by.is_none()).map(|it| it.at).collect();
            let is_near_end = |at: i64| ends.range(at - interval..=at + interval).next().is_some();
            // The first batch of a standby may come after newer samples of the promoted source are stored.
            let first = times.first().copied().unwrap_or(i64::MAX);
            let is_first = |at: i64| at < first && first <= at + 2 * interval + batch_wait;
            let is_missing = |it: &&&Acknowledged| {
                let at = it.point.at;
                let near = if self.has_shrunk(set, at) { SHRINK_NOTICED_MAX } else { 0 } + interval;
                !it.point.is_stale
                    && !is_young(at)
                    && !is_near_end(at)
                    && !is_first(at)
                    && times.range(at - near..=at + near).next().is_none()
            };
            let of_target = acknowledged.get(&number).map_or(&[][..], Vec::as_slice);
            if let Some(missing) = of_target.iter().find(is_missing) {
                let around = times.range(..missing.point.at).next_back();
                let next = times.range(missing.point.at..).next();
                let (at, member) = (missing.point.at, missing.member);
                return Err(format!(
                    "the sample of {number} at {at}, acknowledged to {member} of set {set}, is not \
                     covered: stored are {around:?} and {next:?}"
                ));
            }
        }
        Ok(())
    }

    /// True while a member of a set has lost targets, or has just got them back.
    fn has_shrunk(&self, set: usize, at: i64) -> bool {
        let mut since = None;
        for (when, fault) in &self.plan.faults {
            let Fault::Shrink(member, percent) = fault else { continue };
            if self.plan.members[*member].set != set {
                continue;
            }
            let until = *when as i64 + 2 * self.plan.interval as i64;
            if *percent < 100 {
                since = Some(*when as i64);
            } else if since.take().is_some_and(|since| (since..until).contains(&at)) {
                return true;
            }
        }
        false
    }

    /// Targets that must be stored, with a set that has them.
    fn targets(&self) -> BTreeSet<(usize, usize)> {
        let of = |member: &crate::seats::plan::MemberPlan| {
            let set = member.set;
            member.targets.iter().map(move |target| (*target, set)).collect::<Vec<_>>()
        };
        let all = self.plan.members.iter().flat_map(of);
        all.filter(|(target, _)| !self.plan.odd.contains(target)).collect()
    }

    /// Its samples may come more than once, or in another order.
    fn is_excused(&self, target: usize) -> bool {
        // With the unknown label, the storage has a series of each replica.
        self.plan.naming == Naming::UnknownLabels
            || self.plan.common.contains(&target)
            || self.plan.odd.contains(&target)
    }

    fn check_order(&self, target: usize, stored: &[&Stored]) -> Result<(), String> {
        match stored.windows(2).find(|pair| pair[0].at > pair[1].at) {
            Some(pair) => Err(format!("samples of {target} in another order: {pair:?}")),
            None => Ok(()),
        }
    }

    /// A series has no more samples than one replica has scraped, but for one at each change.
    fn check_number(&self, target: usize, stored: &[&Stored]) -> Result<(), String> {
        let (Some(first), Some(last)) = (stored.first(), stored.last()) else { return Ok(()) };
        let changes = stored.windows(2).filter(|pair| pair[0].by != pair[1].by).count();
        let set = self.plan.members[first.by.unwrap_or(0)].set;
        let is_its = |fault: &Fault| match fault {
            Fault::Crash(member)
            | Fault::Restart(member)
            | Fault::Cut(member)
            | Fault::Mend(member)
            | Fault::Shrink(member, _) => self.plan.members[*member].set == set,
            Fault::CutPower => true,
            Fault::LoseLead
            | Fault::Lead
            | Fault::KillProxy
            | Fault::StartProxy
            | Fault::WriteBack => false,
        };
        let faults = self.plan.faults.iter().filter(|(_, fault)| is_its(fault)).count();
        let members = self.plan.members.iter().filter(|member| member.set == set).count();
        let changes_max = if members == 1 { 0 } else { 2 * members + faults };
        if changes > changes_max {
            return Err(format!(
                "{target} changed its replica {changes} times: {changes_max} allowed"
            ));
        }
        let expected = (last.at - first.at) as usize / self.plan.interval as usize + 1;
        if stored.len() > expected + changes {
            let found = stored.len();
            return Err(format!("{found} samples of {target}, at most {expected}+{changes}"));
        }
        Ok(())
    }

    /// Each set has one seat, and all seats but those of one set belong to others.
    fn check_seats(&self) -> Result<(), String> {
        let groups = self.groups.all();
        let promoted = groups.values().filter(|group| group.view().promoted.is_some()).count();
        match promoted == self.plan.sets() {
            true => Ok(()),
            false => Err(format!("{promoted} seats for {} sets", self.plan.sets())),
        }
    }

    /// A label that makes replicas look different is named.
    fn check_notes(&self) -> Result<(), String> {
        let groups = self.groups.all();
        let notes: Vec<String> = groups
            .values()
            .flat_map(|group| {
                group.replica_notes().iter().map(ToString::to_string).collect::<Vec<_>>()
            })
            .collect();
        let has_pair = self.plan.members.windows(2).any(|pair| pair[0].set == pair[1].set);
        if has_pair
            && self.plan.naming == Naming::UnknownLabels
            && !notes.iter().any(|note| note.contains("--replica-labels prometheus_replica"))
        {
            return Err(format!("the unknown label is not named: {notes:?}"));
        }
        Ok(())
    }

    /// Prints the stored samples, for a trace.
    pub fn print(&self) {
        for (target, stored) in &self.storage.series {
            let all: Vec<_> = stored.iter().map(|it| (it.at, it.by)).collect();
            println!("{target}: {all:?}");
        }
        for group in self.groups.all().values() {
            let name = String::from_utf8_lossy(&group.name.group).into_owned();
            println!("group '{name}': {:?}, {:?}", **group.view(), **group.replica_notes());
        }
    }
}
