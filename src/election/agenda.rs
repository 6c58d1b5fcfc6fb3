//! Tells a thread which groups need its attention, so that it does not visit all of them.
//!
//! A fleet has a thousand groups, and each gets a request every few seconds. Visiting them all ten
//! times a second would cost more than their requests. So a visit returns the time at which the
//! group next needs one, and whoever changes the group before then rings its [`Bell`].
//!
//! A visit that is left out must have had no effect. The simulations check that: they run each
//! world again with all bells rung before each tick, and expect the same result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};
use std::sync::{Arc, OnceLock};

use crossbeam::queue::SegQueue;

use crate::base::time::Millis;
use crate::election::source::GroupId;
use crate::runtime::alarm::Alarm;
use crate::runtime::published::Published;

/// So few groups cost too little to be visited in turns.
const IN_TURN_MIN: usize = 32;

/// The groups of one thread, each with the time of its next visit. `T` is the thread's state for a
/// group.
#[derive(Debug)]
pub struct Agenda<T> {
    duty: Duty,
    inbox: Arc<Inbox>,
    entries: BTreeMap<GroupId, Entry<T>>,
    deadlines: BTreeSet<(Millis, GroupId)>,
    /// See [`Agenda::next_in_turn`].
    in_turn: GroupId,
}

#[derive(Debug)]
struct Entry<T> {
    bell: Arc<Bell>,
    due: Millis,
    state: T,
}

/// The work that is done for each group from time to time. Each kind has its own thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
    Election,
    Ledger,
    Gossip,
    Status,
}

/// Asks for a visit to one group. Its seats and their sources share it.
#[derive(Debug)]
pub struct Bell {
    /// The group's first seat.
    pub group: GroupId,
    /// One for each [`Duty`].
    wires: [Wire; 4],
}

/// The connection from a bell to one agenda.
#[derive(Debug, Default)]
struct Wire {
    /// The group has been visited since the last ring. So an inbox has each group at most once, and
    /// a bell that no agenda follows queues nothing.
    is_armed: AtomicBool,
    /// The number of visits that have followed a ring.
    rings: AtomicU64,
    inbox: OnceLock<Arc<Inbox>>,
}

#[derive(Debug)]
struct Inbox {
    rung: SegQueue<GroupId>,
    /// Each round of visits is one of its ticks.
    alarm: Arc<Alarm>,
}

impl<T> Agenda<T> {
    /// The agenda sets `alarm` for each visit that becomes due.
    pub fn new(duty: Duty, alarm: Arc<Alarm>) -> Agenda<T> {
        let (rung, entries, deadlines) = Default::default();
        let inbox = Arc::new(Inbox { rung, alarm });
        Agenda { duty, inbox, entries, deadlines, in_turn: GroupId(0) }
    }

    /// Replaces the set of groups. `update` gets the state of a group that stays, and returns its
    /// new one. A new group is due at once.
    pub fn follow<G>(
        &mut self,
        groups: impl IntoIterator<Item = (Arc<Bell>, G)>,
        update: impl Fn(Option<T>, G) -> T,
    ) {
        let mut before = std::mem::take(&mut self.entries);
        for (bell, group) in groups {
            let known = before.remove(&bell.group);
            if known.is_none() {
                bell.wires[self.duty as usize].inbox.get_or_init(|| self.inbox.clone());
                self.deadlines.insert((Millis(0), bell.group));
            }
            let due = known.as_ref().map_or(Millis(0), |it| it.due);
            let state = update(known.map(|it| it.state), group);
            self.entries.insert(bell.group, Entry { bell, due, state });
        }
        for (group, gone) in before {
            self.deadlines.remove(&(gone.due, group));
        }
    }

    /// Visits the groups whose bell has rung or whose time has come, in the order of their IDs.
    /// `visit` returns when the group is next due.
    pub fn visit_due(&mut self, now: Millis, visit: impl FnMut(&mut T) -> Millis) {
        self.visit_due_and([], now, visit);
    }

    /// Like [`Agenda::visit_due`], and visits these groups too.
    pub fn visit_due_and(
        &mut self,
        others: impl IntoIterator<Item = GroupId>,
        now: Millis,
        visit: impl FnMut(&mut T) -> Millis,
    ) {
        let mut due = self.take_rung();
        due.extend(self.deadlines.iter().take_while(|it| it.0 <= now).map(|it| it.1).chain(others));
        due.sort_unstable();
        due.dedup();
        self.visit(due, now, visit);
    }

    /// Like [`Agenda::visit_due`], for all groups.
    pub fn visit_all(&mut self, now: Millis, visit: impl FnMut(&mut T) -> Millis) {
        self.take_rung();
        self.visit(self.entries.keys().copied().collect(), now, visit);
    }

    /// Returns the time of the last round of visits, whichever groups it has included.
    pub fn last_round(&self) -> Millis {
        self.inbox.alarm.last_tick()
    }

    /// Returns the groups whose visits have asked for a time up to this one.
    pub fn due_until(&self, until: Millis) -> impl Iterator<Item = &T> {
        let due = self.deadlines.iter().take_while(move |it| it.0 <= until);
        due.filter_map(|it| Some(&self.entries.get(&it.1)?.state))
    }

    /// Returns the groups that are next in turn, and moves the turn on. So many calls return each group.
    pub fn next_in_turn(&mut self, calls: usize) -> Vec<GroupId> {
        let count = self.entries.len().div_ceil(calls).max(IN_TURN_MIN).min(self.entries.len());
        let all = self.entries.range(self.in_turn..).chain(&self.entries).map(|it| *it.0);
        let next = Vec::from_iter(all.take(count));
        self.in_turn = GroupId(next.last().map_or(0, |it| it.0 + 1));
        next
    }

    fn take_rung(&self) -> Vec<GroupId> {
        let rung = &self.inbox.rung;
        std::iter::from_fn(|| rung.pop()).take(rung.len()).collect()
    }

    fn visit(
        &mut self,
        groups: Vec<GroupId>,
        now: Millis,
        mut visit: impl FnMut(&mut T) -> Millis,
    ) {
        for group in groups {
            let Some(entry) = self.entries.get_mut(&group) else { continue };
            entry.bell.wires[self.duty as usize].arm();
            let due = visit(&mut entry.state);
            if due != entry.due {
                self.deadlines.remove(&(std::mem::replace(&mut entry.due, due), group));
                self.deadlines.insert((due, group));
            }
        }
        self.inbox.alarm.on_tick(now);
        self.inbox.alarm.set(self.deadlines.first().map_or(Millis::NEVER, |it| it.0));
    }
}

impl Bell {
    pub fn new(group: GroupId) -> Bell {
        Bell { group, wires: Default::default() }
    }

    /// Has every thread visit the group in its next round. Call this after the change.
    pub fn ring(&self) {
        // Pairs with the fence in `Wire::arm`: either the visit sees the change, or this sees the
        // armed wire.
        fence(Ordering::SeqCst);
        self.wires.iter().for_each(|wire| wire.ring(self.group));
    }

    /// Like [`Bell::ring`], for a change that concerns only one duty.
    pub fn ring_for(&self, duty: Duty) {
        // See `ring`.
        fence(Ordering::SeqCst);
        self.wires[duty as usize].ring(self.group);
    }

    /// Returns the number of visits that have followed a ring, so that a visit can tell whether only
    /// its deadline has caused it.
    pub fn rings(&self, duty: Duty) -> u64 {
        // Relaxed: see `Wire::arm`.
        self.wires[duty as usize].rings.load(Ordering::Relaxed)
    }

    /// See [`Agenda::last_round`]. Zero while no agenda follows the group.
    pub fn last_round(&self, duty: Duty) -> Millis {
        self.wires[duty as usize].inbox.get().map_or(Millis(0), |it| it.alarm.last_tick())
    }

    /// Sets a value, and rings if that is a change. Returns whether it is.
    #[inline]
    pub fn publish<T: Copy + PartialEq>(&self, cell: &Published<T>, value: T) -> bool {
        let is_change = cell.set(value);
        if is_change {
            self.ring();
        }
        is_change
    }
}

impl Wire {
    fn arm(&self) {
        // Release: whoever sees this finds the inbox. Read first: all cores share the cache line.
        if !self.is_armed.load(Ordering::Relaxed) {
            self.is_armed.store(true, Ordering::Release);
            // Relaxed: a counter with one writer, which is also its reader.
            self.rings.store(self.rings.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
            // See `Bell::ring`.
            fence(Ordering::SeqCst);
        }
    }

    fn ring(&self, group: GroupId) {
        // Acquire: see `arm`. Read first, so that only one request in a round writes.
        if self.is_armed.load(Ordering::Relaxed)
            && self.is_armed.swap(false, Ordering::Acquire)
            && let Some(inbox) = self.inbox.get()
        {
            inbox.rung.push(group);
            inbox.alarm.set_next();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn agenda_of(bells: &[Arc<Bell>]) -> Agenda<u64> {
        let mut agenda = Agenda::new(Duty::Ledger, Arc::default());
        follow(&mut agenda, bells);
        agenda
    }

    fn follow(agenda: &mut Agenda<u64>, bells: &[Arc<Bell>]) {
        agenda.follow(bells.iter().map(|it| (it.clone(), it.group.0)), |_, id| id);
    }

    /// Returns the groups that are visited. Each is next due after as many seconds as its ID says.
    fn round(agenda: &mut Agenda<u64>, now: u64) -> Vec<u64> {
        let mut visited = Vec::new();
        agenda.visit_due(Millis(now), |id| {
            visited.push(*id);
            Millis(now + *id * 1000)
        });
        visited
    }

    fn bells() -> [Arc<Bell>; 3] {
        [1, 2, 3].map(|id| Arc::new(Bell::new(GroupId(id))))
    }

    #[test]
    fn a_group_is_visited_when_it_is_new_and_then_only_at_its_deadline() {
        let mut agenda = agenda_of(&bells());
        assert_eq!(round(&mut agenda, 0), [1, 2, 3]);
        assert_eq!(round(&mut agenda, 999), [0; 0]);
        assert_eq!(round(&mut agenda, 1000), [1]);
        assert_eq!(round(&mut agenda, 2500), [1, 2]);
        assert_eq!(agenda.last_round(), Millis(2500));
    }

    #[test]
    fn any_number_of_rings_brings_one_visit_forward() {
        let bells = bells();
        let mut agenda = agenda_of(&bells);
        round(&mut agenda, 0);
        (0..1000).for_each(|_| bells[2].ring());
        bells[1].ring_for(Duty::Gossip);
        assert_eq!(agenda.inbox.rung.len(), 1);
        assert_eq!(round(&mut agenda, 100), [3]);
        assert_eq!(round(&mut agenda, 200), [0; 0]);
        assert_eq!(round(&mut agenda, 3000), [1, 2], "the visit has moved the deadline");
    }

    #[test]
    fn the_alarm_is_set_for_the_first_deadline_and_by_a_ring() {
        let bells = bells();
        let mut agenda = agenda_of(&bells);
        let alarm = agenda.inbox.alarm.clone();
        alarm.reset(Millis::NEVER);
        round(&mut agenda, 0);
        assert_eq!(alarm.due(), Millis(1000));
        bells[2].ring();
        assert_eq!(alarm.due(), Millis(0));
    }

    #[test]
    fn each_group_has_its_turn() {
        for (groups, turns) in [(3, 1), (100, 4), (1001, 10)] {
            let bells = Vec::from_iter((1..=groups).map(|id| Arc::new(Bell::new(GroupId(id)))));
            let mut agenda = agenda_of(&bells);
            for _ in 0..3 {
                let seen = BTreeSet::from_iter((0..turns).flat_map(|_| agenda.next_in_turn(10)));
                assert_eq!(seen.len(), bells.len());
            }
        }
    }

    #[test]
    fn a_ring_during_a_visit_gets_another() {
        let bells = bells();
        let mut agenda = agenda_of(&bells);
        agenda.visit_all(Millis(0), |_| {
            bells[0].ring();
            Millis::NEVER
        });
        assert_eq!(round(&mut agenda, 100), [1]);
    }

    #[test]
    fn groups_that_stay_keep_their_deadlines_and_others_leave_none() {
        let bells = bells();
        let mut agenda = agenda_of(&bells[..2]);
        round(&mut agenda, 0);
        bells[0].ring();
        follow(&mut agenda, &bells[1..]);
        assert_eq!(round(&mut agenda, 1000), [3]);
        assert_eq!(agenda.deadlines.len(), 2);
    }
}
