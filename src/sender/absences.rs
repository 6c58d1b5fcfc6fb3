//! Who is missing from each group, as its leaders have found.
//!
//! Only a leader sees all sources of a group, and a missing one never reaches the next leader. So
//! each leader notes what it has found, and the next one continues from there.
//!
//! # Limits
//!
//! A group that has been silent for hours is forgotten, and from then on only its last leader reports it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::limits::GROUPS_MAX;
use crate::base::time::{Millis, UnixMillis};
use crate::incidents::finding::GroupLabels;

/// An entry that no leader renews may have ended unseen, as under a leader of an earlier release.
const VALID_FOR: Millis = Millis(3 * 60_000);
const RENEWED_EVERY: Millis = Millis(30_000);
/// Each group or seat has one entry of each kind.
const ENTRIES_MAX: usize = 2 * GROUPS_MAX;

#[derive(Debug, Default)]
pub struct Absences(BTreeMap<(GroupLabels, Absent), Entry>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Absent {
    /// All sources of a group.
    Group,
    /// The sources whose loss has left a seat without a standby.
    Standbys,
}

/// All times are in Unix milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Absence {
    pub since: i64,
    /// The last request of each missing standby.
    pub last_heard: BTreeMap<String, i64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// In Unix milliseconds. A later entry replaces an earlier one.
    pub noted_at: i64,
    /// `None` if the absence has ended.
    pub absence: Option<Absence>,
}

impl Absences {
    pub fn get(&self, key: &(GroupLabels, Absent), now: UnixMillis) -> Option<&Entry> {
        self.0.get(key).filter(|it| it.noted_at > now.before(VALID_FOR).0)
    }

    /// Records what this node finds as the leader. Call this on each health tick.
    pub fn note(&mut self, key: (GroupLabels, Absent), absence: Option<Absence>, now: UnixMillis) {
        let known = self.0.get(&key);
        let is_current = match (known.and_then(|it| it.absence.as_ref()), &absence) {
            (None, None) => true,
            // The times are computed from ages, so they differ a little each time.
            (Some(before), Some(found)) => {
                before.last_heard.keys().eq(found.last_heard.keys())
                    && known.is_some_and(|it| it.noted_at > now.before(RENEWED_EVERY).0)
            }
            _ => false,
        };
        if !is_current {
            // The last leader's clock may be ahead.
            let noted_at = now.0.max(known.map_or(0, |it| it.noted_at.saturating_add(1)));
            self.on_entry(key, Entry { noted_at, absence });
        }
    }

    /// Takes in an entry, unless a later one is known.
    pub fn on_entry(&mut self, key: (GroupLabels, Absent), entry: Entry) {
        let is_news = match self.0.get(&key) {
            Some(known) => known.noted_at < entry.noted_at,
            None => self.0.len() < ENTRIES_MAX,
        };
        if is_news {
            self.0.insert(key, entry);
        }
    }

    pub fn entries(&self) -> impl Iterator<Item = ((GroupLabels, Absent), Entry)> {
        self.0.iter().map(|(key, entry)| (key.clone(), entry.clone()))
    }

    pub fn expire(&mut self, now: UnixMillis) {
        self.0.retain(|_, it| it.noted_at > now.before(VALID_FOR).0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(group: usize) -> (GroupLabels, Absent) {
        ((String::new(), group.to_string()), Absent::Group)
    }

    fn since(since: i64) -> Option<Absence> {
        Some(Absence { since, ..Absence::default() })
    }

    #[test]
    fn an_absence_lasts_while_a_leader_renews_it() {
        let (mut all, start) = (Absences::default(), UnixMillis(1_000_000));
        let found = |all: &Absences, now| all.get(&key(0), now).map(|it| it.absence.clone());
        all.note(key(0), None, start);
        assert_eq!(found(&all, start), None, "a healthy group has no entry");
        all.note(key(0), since(7), start);
        all.note(key(0), since(7), start.after(RENEWED_EVERY));
        assert_eq!(found(&all, start.after(VALID_FOR)), Some(since(7)));
        assert_eq!(found(&all, start.after(VALID_FOR).after(RENEWED_EVERY)), None);
    }

    #[test]
    fn an_ended_absence_does_not_return_from_another_node() {
        let (mut all, now) = (Absences::default(), UnixMillis(1_000_000));
        let of_clock_ahead = Entry { noted_at: now.0 + 5_000, absence: since(7) };
        all.on_entry(key(0), of_clock_ahead.clone());
        all.note(key(0), None, now);
        all.on_entry(key(0), of_clock_ahead);
        assert_eq!(all.get(&key(0), now).map(|it| &it.absence), Some(&None));
    }

    #[test]
    fn the_entries_are_bounded() {
        let mut all = Absences::default();
        (0..=ENTRIES_MAX).for_each(|it| all.note(key(it), since(7), UnixMillis(9)));
        assert_eq!(all.entries().count(), ENTRIES_MAX);
    }
}
