//! The [rosters](crate::election::roster) of all seats and the silences of all groups, as their leaders have noted them.
//!
//! Only a leader sees all sources of a group. So each leader notes what it has found, and the next
//! leader or process continues from there.
//!
//! # Limits
//!
//! A group that has been silent for hours is forgotten, and from then on only its last leader reports it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::limits::{GROUPS_MAX, STANDBY_REMEMBERED};
use crate::base::time::{Millis, UnixMillis};
use crate::election::roster::Roster;
use crate::incidents::finding::GroupLabels;

/// An entry expires after [`STANDBY_REMEMBERED`], so an unchanged one is renewed this often.
const RENEWED_EVERY: Millis = Millis(3_600_000);
/// Each group or seat has one entry of each kind.
const ENTRIES_MAX: usize = 2 * GROUPS_MAX;

#[derive(Debug, Default)]
pub struct Absences(BTreeMap<(GroupLabels, Absent), Entry>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Absent {
    /// All sources of a group. The entry has only the start of their absence.
    Group,
    /// The entry has the roster of a seat.
    Standbys,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// In Unix milliseconds. A later entry replaces an earlier one.
    pub noted_at: i64,
    #[serde(flatten)]
    pub roster: Roster,
}

impl Absences {
    pub fn get(&self, key: &(GroupLabels, Absent), now: UnixMillis) -> Option<&Entry> {
        self.0.get(key).filter(|it| it.noted_at > now.before(STANDBY_REMEMBERED).0)
    }

    /// Records what this node finds as the leader. Call this on each health tick.
    pub fn note(&mut self, key: (GroupLabels, Absent), roster: &Roster, now: UnixMillis) {
        let (known, is_empty) = (self.0.get(&key), *roster == Roster::default());
        let is_current = known.map_or(is_empty, |it| {
            it.roster == *roster && (is_empty || it.noted_at > now.before(RENEWED_EVERY).0)
        });
        if !is_current {
            // The last leader's clock may be ahead.
            let noted_at = now.0.max(known.map_or(0, |it| it.noted_at.saturating_add(1)));
            self.on_entry(key, Entry { noted_at, roster: roster.clone() });
        }
    }

    /// Takes in an entry, unless a later one is known or there is no room.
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
        // At the limit, the entries that no leader renews give way.
        let age_max =
            if self.0.len() < ENTRIES_MAX { STANDBY_REMEMBERED } else { RENEWED_EVERY.times(2) };
        self.0.retain(|_, it| it.noted_at > now.before(age_max).0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::roster::Absence;

    fn key(group: usize) -> (GroupLabels, Absent) {
        ((String::new(), group.to_string()), Absent::Group)
    }

    fn since(since: i64) -> Roster {
        Roster { absence: Some(Absence { since, ..Absence::default() }), ..Roster::default() }
    }

    #[test]
    fn an_absence_lasts_while_a_leader_renews_it() {
        let (mut all, start) = (Absences::default(), UnixMillis(1_000_000));
        let found = |all: &Absences, now| all.get(&key(0), now).map(|it| it.roster.clone());
        all.note(key(0), &Roster::default(), start);
        assert_eq!(found(&all, start), None, "a lone sender has no entry");
        all.note(key(0), &since(7), start);
        all.note(key(0), &since(7), start.after(RENEWED_EVERY));
        assert_eq!(found(&all, start.after(STANDBY_REMEMBERED)), Some(since(7)));
        assert_eq!(found(&all, start.after(STANDBY_REMEMBERED).after(RENEWED_EVERY)), None);
    }

    #[test]
    fn an_ended_absence_does_not_return_from_another_node() {
        let (mut all, now) = (Absences::default(), UnixMillis(1_000_000));
        let of_clock_ahead = Entry { noted_at: now.0 + 5_000, roster: since(7) };
        all.on_entry(key(0), of_clock_ahead.clone());
        all.note(key(0), &Roster::default(), now);
        all.on_entry(key(0), of_clock_ahead);
        assert_eq!(all.get(&key(0), now).map(|it| &it.roster), Some(&Roster::default()));
    }

    #[test]
    fn the_entries_are_bounded() {
        let mut all = Absences::default();
        (0..=ENTRIES_MAX).for_each(|it| all.note(key(it), &since(7), UnixMillis(9)));
        assert_eq!(all.entries().count(), ENTRIES_MAX);
        let later = UnixMillis(9).after(RENEWED_EVERY);
        all.note(key(0), &since(7), later);
        all.expire(later.after(RENEWED_EVERY));
        assert_eq!(all.entries().count(), 1);
    }
}
