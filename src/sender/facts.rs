//! All evidence about senders, and the part of it that outlasts a process.
//!
//! A first round can't always tell a sender's labels from its targets', and a new leader can't know
//! of a shard that is silent. So the conclusions are written to `groups.json` in the hold directory,
//! and told to the other nodes. Earlier releases ignore the fields and reports that they don't know.
//!
//! A node usually tells only what it has seen itself, or a conclusion would circle for ever. Just after
//! a node has joined, it also passes on what it was told. So a conclusion outlasts the replacement of
//! all nodes, even if its sender is cut off meanwhile.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::limits::{GROUPS_MAX, SOURCES_MAX, STANDBY_REMEMBERED};
use crate::base::time::{Millis, UnixMillis};
use crate::incidents::finding::GroupLabels;
use crate::sender::absences::{Absences, Absent, Entry};
use crate::sender::destinations::First;
use crate::sender::disproved_sources::{Disproved, DisprovedSources, NamedSource};
use crate::sender::dropped_groups::{DroppedGroups, Fate};
use crate::sender::group_values::GroupValues;
use crate::sender::group_values::saved::{Hearsay, ReportedTargets, SavedTenant};
use crate::sender::replica_values::ReplicaValues;
use crate::sender::replica_values::saved::SavedValue;

const VERSION: u64 = 1;
/// This covers several reports, since a datagram can be lost.
const HEARSAY_PASSED_ON_FOR: Millis = Millis(20_000);

/// The evidence about all groups. A request's group may not exist yet when its sender is determined.
#[derive(Debug, Default)]
pub struct Values {
    pub replicas: ReplicaValues,
    pub groups: GroupValues,
    /// The scrapers of each group that has several seats, as its leader last listed them.
    pub scrapers: BTreeMap<GroupLabels, ScraperList>,
    pub dropped: DroppedGroups,
    pub disproved: DisprovedSources,
    pub absences: Absences,
    node_joined_at: Option<Millis>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScraperList {
    /// In Unix milliseconds. A later list replaces an earlier one.
    pub listed_at: i64,
    pub all: Vec<ListedScraper>,
}

/// A source that scrapes, and some of its targets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedScraper {
    pub source: String,
    pub seat: String,
    /// The `job` and `instance` of each.
    pub targets: Vec<[String; 2]>,
    pub interval_ms: u64,
    /// The time of its last scrape, if the next one is overdue.
    pub newest: Option<i64>,
    /// Nobody sends its targets, and the status says so.
    pub is_missed: bool,
    /// A source that has lately had nearly all series in common with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub twin: Option<String>,
}

/// The content of `groups.json`.
#[derive(Serialize, Deserialize)]
pub struct Saved {
    version: u64,
    tenants: Vec<SavedTenant>,
    #[serde(default)]
    replica_values: Vec<SavedValue>,
    #[serde(default)]
    scrapers: Vec<(GroupLabels, ScraperList)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    dropped: Vec<(GroupLabels, Fate)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    absences: Vec<((GroupLabels, Absent), Entry)>,
    /// These are kept beside the [`Values`], so the caller adds them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub destinations: Vec<First>,
}

/// One conclusion, for the other nodes. It fits into a datagram.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fact {
    ForeignTargets(ReportedTargets),
    ReplicaValue(SavedValue),
    /// A list with at most one of its entries.
    Scraper(GroupLabels, ScraperList),
    DroppedGroup(GroupLabels, Fate),
    DisprovedSource(NamedSource, Disproved),
    Absence((GroupLabels, Absent), Entry),
}

impl Saved {
    pub fn parse(bytes: &[u8]) -> Option<Saved> {
        serde_json::from_slice(bytes).ok().filter(|it: &Saved| it.version == VERSION)
    }

    pub fn is_empty(&self) -> bool {
        self.tenants.is_empty()
            && self.replica_values.is_empty()
            && self.scrapers.is_empty()
            && self.dropped.is_empty()
            && self.absences.is_empty()
            && self.destinations.is_empty()
    }

    pub fn encode(&self) -> String {
        serde_json::to_string(self).expect("it has only texts, numbers and lists")
    }
}

impl Values {
    /// Returns a copy that can be encoded without the lock.
    pub fn save(&self, now: Millis) -> Saved {
        let (tenants, replica_values) = (self.groups.save(), self.replicas.save(now));
        Saved {
            version: VERSION,
            tenants,
            replica_values,
            scrapers: self.scrapers.clone().into_iter().collect(),
            dropped: self.dropped.fates().map(|(group, it)| (group.clone(), *it)).collect(),
            absences: self.absences.entries().collect(),
            destinations: Vec::new(),
        }
    }

    /// The evidence expires as if it had come at `now`.
    pub fn restored(saved: Saved, now: Millis) -> Values {
        let mut replicas = ReplicaValues::default();
        saved.replica_values.into_iter().for_each(|it| replicas.adopt(it, now));
        let mut dropped = DroppedGroups::default();
        saved.dropped.into_iter().for_each(|(group, fate)| dropped.on_fate(group, fate));
        let mut absences = Absences::default();
        saved.absences.into_iter().for_each(|(key, entry)| absences.on_entry(key, entry));
        Values {
            replicas,
            dropped,
            absences,
            groups: GroupValues::restored(saved.tenants, now),
            scrapers: saved.scrapers.into_iter().collect(),
            ..Values::default()
        }
    }

    pub fn on_node_joined(&mut self, now: Millis) {
        self.node_joined_at = Some(now);
    }

    /// Returns all but the absences, of which a fleet has too many to share a rotation with these.
    pub fn facts(&self, now: Millis) -> Vec<Fact> {
        let hearsay = match self.node_joined_at {
            Some(at) if now.since(at) < HEARSAY_PASSED_ON_FOR => Hearsay::PassedOn,
            _ => Hearsay::Withheld,
        };
        let targets = self.groups.report(hearsay).into_iter().map(Fact::ForeignTargets);
        let values = self.replicas.save(now).into_iter();
        let values = values.filter(|it| !it.is_hearsay || hearsay == Hearsay::PassedOn);
        let mut all = Vec::from_iter(targets.chain(values.map(Fact::ReplicaValue)));
        for (group, ScraperList { listed_at, all: scrapers }) in &self.scrapers {
            let parts = scrapers.chunks(1).chain(scrapers.is_empty().then_some(&[][..]));
            all.extend(parts.map(|it| {
                Fact::Scraper(group.clone(), ScraperList { listed_at: *listed_at, all: it.into() })
            }));
        }
        all.extend(self.dropped.fates().map(|(group, it)| Fact::DroppedGroup(group.clone(), *it)));
        all.extend(
            self.disproved.all().map(|(it, found)| Fact::DisprovedSource(it.clone(), found)),
        );
        all
    }

    pub fn on_fact(&mut self, fact: Fact, now: Millis) {
        match fact {
            Fact::ForeignTargets(targets) => self.groups.on_reported(targets, now),
            Fact::ReplicaValue(label) => self.replicas.adopt(label, now),
            Fact::Scraper(group, list) => self.on_scrapers(group, list),
            Fact::DroppedGroup(group, fate) => self.dropped.on_fate(group, fate),
            Fact::DisprovedSource(source, found) => self.disproved.add(source, found),
            Fact::Absence(key, entry) => self.absences.on_entry(key, entry),
        }
    }

    /// Takes in a group's list of scrapers, or a part of it.
    pub fn on_scrapers(&mut self, group: GroupLabels, list: ScraperList) {
        if self.scrapers.len() >= GROUPS_MAX && !self.scrapers.contains_key(&group) {
            return;
        }
        let known = self.scrapers.entry(group).or_default();
        if list.listed_at > known.listed_at {
            *known = list;
        } else if list.listed_at == known.listed_at && known.all.len() < SOURCES_MAX {
            let new = Vec::from_iter(list.all.into_iter().filter(|it| !known.all.contains(it)));
            known.all.extend(new);
        }
    }

    /// Forgets the lists that no leader has renewed for a day, and the other old entries.
    pub fn expire(&mut self, now: UnixMillis) {
        self.dropped.expire(now);
        self.disproved.expire(now);
        self.absences.expire(now);
        self.scrapers.retain(|_, it| it.listed_at > now.before(STANDBY_REMEMBERED).0);
    }
}
