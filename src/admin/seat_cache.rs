//! Keeps the seats of the last look, so that the next one reads only the groups that have changed.
//!
//! A group is read again when its [bell](crate::election::agenda) has rung, and while it has a finding.
//! The others take turns, which keeps their counts and notes at most 15 looks old. A node with few
//! groups reads all each time.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::admin::seat_reader::SeatReader;
use crate::base::time::Millis;
use crate::diagnosis::snapshot::Seat;
use crate::election::agenda::{Agenda, Duty};
use crate::election::group_state::{GroupMap, GroupState};

const READ_ONCE_IN: usize = 15;

/// How much of the node a look reads anew.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    All,
    Changed,
}

#[derive(Debug)]
pub struct SeatCache {
    groups: Arc<GroupMap>,
    /// Each group's seats, with their places in `seats`.
    agenda: Agenda<Vec<(usize, Arc<GroupState>)>>,
    seats: Arc<Vec<Seat>>,
    /// The leaders that some group's requests could not reach.
    unreached: Vec<SocketAddr>,
    read_at: Millis,
}

impl Default for SeatCache {
    fn default() -> SeatCache {
        let (groups, seats, unreached, read_at) = Default::default();
        let agenda = Agenda::new(Duty::Status, Arc::default());
        SeatCache { groups, agenda, seats, unreached, read_at }
    }
}

impl SeatCache {
    /// Returns all seats, in the order of their names.
    pub fn read(&mut self, reader: &SeatReader<'_>, extent: Extent) -> Arc<Vec<Seat>> {
        let passed = reader.now.since(std::mem::replace(&mut self.read_at, reader.now));
        let has_same_groups = Arc::ptr_eq(&self.groups, &reader.groups);
        if !has_same_groups {
            self.follow(&reader.groups);
        }
        if extent == Extent::All || !has_same_groups || self.unreached != reader.unreached {
            self.unreached.clone_from(&reader.unreached);
            self.agenda.visit_all(reader.now, |_| Millis::NEVER);
            self.seats = Arc::new(reader.all());
            return self.seats.clone();
        }
        let seats = Arc::make_mut(&mut self.seats);
        for source in seats.iter_mut().flat_map(|it| &mut it.sources).filter(|it| !it.is_in_flight)
        {
            source.silence = source.silence.after(passed);
        }
        let in_turn = self.agenda.next_in_turn(READ_ONCE_IN);
        self.agenda.visit_due_and(in_turn, reader.now, |group| {
            group.iter().for_each(|(place, seat)| seats[*place] = reader.read(seat));
            Millis::NEVER
        });
        self.seats.clone()
    }

    fn follow(&mut self, groups: &Arc<GroupMap>) {
        self.groups = groups.clone();
        let mut all = BTreeMap::<_, (_, Vec<_>)>::new();
        for (place, seat) in groups.values().enumerate() {
            let new = || (seat.bell.clone(), Vec::new());
            all.entry(seat.bell.group).or_insert_with(new).1.push((place, seat.clone()));
        }
        self.agenda.follow(all.into_values(), |_, seats| seats);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::group_state::GroupRegistry;
    use crate::election::source::{GroupName, SourceName, Weight};
    use crate::ledger::io::context::LedgerContext;
    use crate::ledger::io::registry::LedgerRegistry;

    #[test]
    fn a_request_shows_at_the_next_look_and_a_change_without_a_ring_in_its_turn() {
        let ledgers = LedgerRegistry::new(LedgerContext::for_test(GroupRegistry::new(1, 1)));
        let attach = |number: usize| {
            let group = GroupName::of_labels(&(String::new(), format!("{number:03}")));
            let (name, address) = (SourceName::Named((*b"a").into()), ([10, 0, 0, 1], 1).into());
            ledgers
                .context
                .groups
                .attach(&group, &name, Weight(0), address)
                .expect("there is room")
                .1
        };
        let (sources, mut cache) = (Vec::from_iter((0..900).map(attach)), SeatCache::default());
        let mut look = |second: u64| {
            cache.read(&SeatReader::new(&ledgers, &[], Millis(second * 1_000)), Extent::Changed)
        };
        sources.iter().for_each(|it| it.on_heard(0, Millis(1_000)));
        look(1);
        sources[700].on_heard(0, Millis(2_000));
        sources.iter().for_each(|it| it.set_lost_after(Some(Millis(7))));
        let seen = [700, 701].map(|it| look(3)[it].sources[0].clone());
        assert_eq!(seen.map(|it| (it.requests, it.silence.0)), [(2, 1_000), (1, 2_000)]);
        let mut fresh =
            |at| look(at).iter().filter(|it| it.sources[0].lost_after == Some(Millis(7))).count();
        assert_eq!(Vec::from_iter((4..17).map(&mut fresh))[11..], [840, 900]);
    }
}
