//! The replicas that a seat should have: which are live, at which rhythm, and which are missing.
//!
//! A missing replica never reaches the next leader or process, and a live one would take minutes to
//! show its rhythm there. So the roster is [passed on](crate::sender::absences) to both.
//!
//! The number of live replicas decides, not their names: one that returns from another address has a
//! new name, yet the seat has a standby again. A sender without a second replica has no roster.
//!
//! # Limits
//!
//! If three replicas end one after the other, the first is not counted as missing.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::limits::STANDBY_REMEMBERED;
use crate::base::time::UnixMillis;
use crate::election::expiry::Rhythm;
use crate::election::source::GroupName;

/// A roster has to fit into a datagram. It always has room for two replicas.
const LISTED_BYTES_MAX: usize = 600;
/// The room that a replica takes besides its name.
const ENTRY_BYTES: usize = 48;

/// This is a part of `groups.json` and of the reports between nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    /// The live replicas by name, each with its rhythm once that is known.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub live: BTreeMap<String, Option<Rhythm>>,
    /// `None` while the seat has a standby, or has never had one.
    pub absence: Option<Absence>,
}

/// All times are in Unix milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Absence {
    /// When the seat last had a standby.
    pub since: i64,
    /// The last request of each missing replica.
    pub last_heard: BTreeMap<String, i64>,
}

/// A group that was removed because all of its sources were lost, or that a restart has left behind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostGroup {
    pub name: GroupName,
    /// Empty if they are not known.
    pub replicas: Vec<String>,
    pub since: UnixMillis,
}

/// The leader's finding about one name. Of several sources with that name, the greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sighting {
    /// It has moved to another seat, or has turned out to stand for no sender.
    NoReplica,
    Lost {
        last_heard: UnixMillis,
    },
    /// It still has time to reach this leader.
    Awaited,
    /// It has pushed too briefly to tell its first pause from its end.
    New,
    Live(Option<Rhythm>),
}

impl Roster {
    /// Returns the roster after a health tick. `seen` has at least the replicas that are listed as live.
    #[must_use]
    pub fn step(&self, seen: &BTreeMap<&str, Sighting>, now: UnixMillis) -> Roster {
        let is_listed = *self != Roster::default();
        let Absence { since, last_heard: mut missing } = self.absence.clone().unwrap_or_default();
        let (mut live, mut newcomers) = (self.live.clone(), Vec::new());
        for (name, sighting) in seen {
            match *sighting {
                Sighting::NoReplica => _ = (live.remove(*name), missing.remove(*name)),
                Sighting::Lost { last_heard } => {
                    missing.extend(live.remove_entry(*name).map(|(name, _)| (name, last_heard.0)));
                }
                Sighting::Awaited => {}
                Sighting::New if !is_listed => {}
                Sighting::New | Sighting::Live(_) => match live.get_mut(*name) {
                    Some(known) => *known = Rhythm::renewed(*known, sighting.rhythm()),
                    None => newcomers.push((*name, sighting.rhythm())),
                },
            }
        }
        for (name, rhythm) in newcomers {
            // Probably the replica that was lost last has returned under another name.
            if missing.remove(name).is_none() && live.len() + missing.len() > 1 {
                let last = missing.iter().max_by_key(|it| it.1).map(|it| it.0.clone());
                missing.retain(|it, _| Some(it) != last.as_ref());
            }
            let bytes: usize = live.keys().map(|it| it.len() + ENTRY_BYTES).sum();
            if live.len() < 2 || bytes + name.len() + ENTRY_BYTES <= LISTED_BYTES_MAX {
                live.insert(name.into(), rhythm);
            }
        }
        let since = if self.absence.is_some() { since } else { now.0 };
        if live.len() > 1 || since <= now.before(STANDBY_REMEMBERED).0 {
            missing.clear();
        }
        Roster::of(live, Absence { since, last_heard: missing })
    }

    /// Returns the roster without the missing replicas that match, by name and last request.
    #[must_use]
    pub fn retiring(&self, is_meant: impl Fn(&str, UnixMillis) -> bool) -> Roster {
        let mut absence = self.absence.clone().unwrap_or_default();
        absence.last_heard.retain(|name, heard| !is_meant(name, UnixMillis(*heard)));
        Roster::of(self.live.clone(), absence)
    }

    fn of(live: BTreeMap<String, Option<Rhythm>>, absence: Absence) -> Roster {
        let absence = Some(absence).filter(|it| !it.last_heard.is_empty());
        match absence.is_none() && live.len() < 2 {
            true => Roster::default(),
            false => Roster { live, absence },
        }
    }

    /// Returns the replicas whose loss has left the seat without a standby, with their last requests.
    pub fn missing(&self) -> impl Iterator<Item = (&str, UnixMillis)> {
        let all = self.absence.iter().flat_map(|it| &it.last_heard);
        all.map(|(name, heard)| (&**name, UnixMillis(*heard)))
    }

    /// Returns when the seat last had a standby, if it has lost that.
    pub fn alone_since(&self) -> Option<UnixMillis> {
        self.absence.as_ref().map(|it| UnixMillis(it.since))
    }

    /// Returns the names of the live and the missing replicas.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.live.keys().map(|it| &**it).chain(self.missing().map(|it| it.0))
    }
}

impl Sighting {
    fn rhythm(self) -> Option<Rhythm> {
        if let Sighting::Live(rhythm) = self { rhythm } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::Sighting::{Awaited, New, NoReplica};
    use super::*;

    const LIVE: Sighting = Sighting::Live(None);

    struct Seat(Roster, UnixMillis);

    impl Seat {
        fn new() -> Seat {
            Seat(Roster::default(), UnixMillis(0))
        }

        /// Returns the missing names a second later. A live replica that is not seen is lost.
        fn missing(&mut self, seen: &[(&str, Sighting)]) -> String {
            self.1.0 += 1_000;
            let lost = self.0.live.keys().map(|it| (&**it, Sighting::Lost { last_heard: self.1 }));
            let mut all = BTreeMap::from_iter(lost);
            all.extend(seen.iter().copied());
            self.0 = self.0.step(&all, self.1);
            Vec::from_iter(self.0.missing().map(|it| it.0)).join(" ")
        }

        fn pair() -> Seat {
            let mut seat = Seat::new();
            assert_eq!(seat.missing(&[("a", LIVE), ("b", LIVE)]), "");
            seat
        }
    }

    #[test]
    fn a_seat_that_had_a_standby_misses_it_until_it_has_one_again_or_for_a_day() {
        let mut seat = Seat::pair();
        assert_eq!(seat.missing(&[("a", LIVE)]), "b");
        assert_eq!(seat.missing(&[("a", LIVE), ("b", New)]), "", "it is back");
        assert_eq!(seat.missing(&[("b", LIVE)]), "a");
        assert_eq!(seat.missing(&[("b", LIVE), ("10.0.0.9", New)]), "", "from another address");
        assert_eq!(seat.missing(&[("b", LIVE)]), "10.0.0.9");
        seat.1.0 += STANDBY_REMEMBERED.0 as i64 - 2_000;
        assert_eq!(seat.missing(&[("b", LIVE)]), "10.0.0.9");
        assert_eq!(seat.missing(&[("b", LIVE)]), "");
        assert_eq!(seat.0, Roster::default());
    }

    #[test]
    fn the_replica_that_is_left_may_get_new_names() {
        let mut seat = Seat::pair();
        assert_eq!(seat.missing(&[("a", LIVE)]), "b");
        for name in ["a2", "a3", "a4"] {
            assert!(seat.missing(&[]).ends_with(" b"));
            assert_eq!(seat.missing(&[(name, New)]), "b");
        }
    }

    #[test]
    fn a_source_that_was_moved_or_is_hardly_known_is_not_missed() {
        let mut seat = Seat::pair();
        assert_eq!(seat.missing(&[("a", LIVE), ("b", NoReplica)]), "");
        assert_eq!(seat.missing(&[("a2", LIVE), ("c", New)]), "", "a has never had a standby");
        assert_eq!(seat.missing(&[("a2", LIVE)]), "", "its first pause may look like its end");
    }

    #[test]
    fn of_three_sources_one_may_go() {
        let mut seat = Seat::new();
        assert_eq!(seat.missing(&[("a", LIVE), ("b", LIVE), ("c", LIVE)]), "");
        assert_eq!(seat.missing(&[("a", LIVE), ("b", LIVE)]), "");
        assert_eq!(seat.missing(&[("b", LIVE)]), "a");
    }

    #[test]
    fn an_awaited_replica_stays_what_it_was() {
        let mut seat = Seat::pair();
        assert_eq!(seat.missing(&[("a", Awaited), ("b", Awaited)]), "");
        assert_eq!(seat.missing(&[("a", New)]), "b");
        assert_eq!(seat.missing(&[("a", LIVE), ("b", Awaited)]), "b");
    }

    #[test]
    fn a_stored_absence_without_live_replicas_outlasts_the_first_of_them() {
        let stored = r#"{"absence":{"since":5,"last_heard":{"b":3}}}"#;
        let mut seat = Seat(serde_json::from_str(stored).expect("a roster"), UnixMillis(9));
        assert_eq!(seat.missing(&[("a", New)]), "b");
        assert_eq!(seat.0.alone_since(), Some(UnixMillis(5)));
    }

    #[test]
    fn a_retired_replica_is_missed_again_only_after_it_has_returned() {
        let mut seat = Seat::pair();
        assert_eq!(seat.missing(&[("a", LIVE)]), "b");
        seat.0 = seat.0.retiring(|name, _| name == "b");
        assert_eq!(seat.missing(&[("a", LIVE), ("b", Sighting::Lost { last_heard: seat.1 })]), "");
        assert_eq!(seat.missing(&[("a", LIVE), ("b", LIVE)]), "");
        assert_eq!(seat.missing(&[("a", LIVE)]), "b");
    }

    #[test]
    fn many_replicas_fit_into_a_datagram_and_the_last_standby_is_still_missed() {
        let names = Vec::from_iter((0..100).map(|it| format!("replica-{it:02}")));
        let (mut seat, all) = (Seat::new(), Vec::from_iter(names.iter().map(|it| (&**it, LIVE))));
        assert_eq!(seat.missing(&all), "");
        assert!(serde_json::to_string(&seat.0).expect("JSON").len() < LISTED_BYTES_MAX);
        assert_eq!(seat.missing(&all[98..]), "");
        assert_eq!(seat.missing(&all[99..]), "replica-98");
    }
}
