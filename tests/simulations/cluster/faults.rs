//! Faults of a run, and their repair.

use crate::cluster::disturbances::Cause;
use crate::cluster::endpoint::Mood;
use crate::cluster::group::Group;
use crate::cluster::node::{Node, Relayed};
use crate::cluster::plan::{Fault, LOST_PERCENT_HEAVY, Leased};
use crate::cluster::requests::Conn;
use crate::cluster::sender::Queue;
use crate::cluster::world::{Happens, ToNode, World, is_traced, promoted_source};

impl World {
    pub fn fault(&mut self, fault: Fault) {
        if is_traced() {
            println!("{}: {fault:?}", self.now);
        }
        // If a second's datagrams are all lost by chance, that is a cut too.
        let is_cut =
            matches!(fault, Fault::Cut(..) | Fault::CutLeader | Fault::Lose(LOST_PERCENT_HEAVY));
        self.may_split |= is_cut && self.plan.leased == Leased::Not;
        self.note_disturbance(fault);
        match fault {
            Fault::Terminate(place) => self.terminate(place),
            Fault::Kill(place) => self.kill(place),
            Fault::KillAll => (0..self.plan.nodes).for_each(|place| self.kill(place)),
            Fault::WipeAll => {
                for place in 0..self.plan.nodes {
                    self.kill(place);
                    self.places[place].folder = None;
                }
            }
            Fault::Vanish(place) => {
                self.bury(place);
                self.places[place].has_vanished = true;
                self.places[place].folder = None;
            }
            Fault::Start(place) => self.start(place),
            Fault::Stop(place, until) => {
                self.places[place].stopped_until = until;
                self.places[place].stopped_at = self.now;
            }
            Fault::Cut(from, to) => drop(self.cuts.insert((from, to))),
            Fault::CutLeader => {
                let Some(leader) = self.main_leader().map(|node| node.place) else { return };
                let others = (0..self.plan.nodes).filter(|it| *it != leader);
                self.cuts.extend(others.flat_map(|it| [(leader, it), (it, leader)]));
            }
            Fault::Mend => self.mend(),
            Fault::Revive => self.revive(),
            Fault::Lose(percent) => self.lost_percent = percent,
            Fault::Crash(replica, queue) => self.crash(replica, queue),
            Fault::Restart(replica) => self.restart(replica),
            Fault::Freeze(replica) => {
                self.queues_of(replica).for_each(|queue| self.queues[queue].frozen = true);
            }
            Fault::Thaw(replica) => {
                self.queues_of(replica).for_each(|queue| self.queues[queue].frozen = false);
                self.send_all(replica);
            }
            Fault::Reshard(replica, shards) => {
                self.queues_of(replica).for_each(|queue| self.queues[queue].reshard(shards));
                self.send_all(replica);
            }
            Fault::Isolate(replica) => {
                self.queues_of(replica).for_each(|queue| self.queues[queue].cut());
            }
            Fault::Reach(replica) => {
                self.queues_of(replica).for_each(|queue| self.queues[queue].cut = false);
                self.send_all(replica);
            }
            Fault::Slow(replica, pause) => {
                self.queues_of(replica).for_each(|queue| self.queues[queue].pause = pause);
            }
            Fault::Endpoint(mood) => self.mood = mood,
            Fault::StepClock(place, ms) => {
                self.plan.skews[place] += ms;
                self.places[place].node.iter().for_each(|node| node.step_clock(ms));
            }
            Fault::StopSender(length) => self.armed = Some(length),
            Fault::RollingRestart(first) => {
                let nodes = self.plan.nodes;
                self.rollout.0 = (0..nodes).map(|it| (first + it) % nodes).collect();
            }
            Fault::CrashPromoted => {
                let promoted = self.main_leader().and_then(promoted_source);
                promoted.into_iter().for_each(|replica| self.crash(replica, Queue::Lost));
            }
            Fault::GiveAway => {
                let leader = self.main_leader().map(|node| node.place);
                let node = leader.and_then(|place| self.places[place].node.as_mut());
                node.into_iter().for_each(Node::give_away);
            }
            Fault::KillBoth => {
                let leader = self.main_leader();
                let both = leader.and_then(|node| Some((node.place, promoted_source(node)?)));
                let Some((place, replica)) = both else { return };
                self.kill(place);
                self.crash(replica, Queue::Lost);
            }
        }
    }

    fn main_leader(&self) -> Option<&Node> {
        self.nodes().find(|node| node.leads(Group::Main))
    }

    /// Notes the begin or end of a disturbance that lasts. Those of dead processes are noted where they die.
    fn note_disturbance(&mut self, fault: Fault) {
        let (all, now) = (&mut self.disturbances, self.now);
        match fault {
            Fault::Stop(place, until) => all.add(Cause::Absent(place), now..until),
            Fault::Cut(..) | Fault::CutLeader => all.begin(Cause::Cut, now),
            Fault::Mend => all.end(Cause::Cut, now),
            Fault::Lose(LOST_PERCENT_HEAVY) => all.begin(Cause::Lossy, now),
            Fault::Lose(_) => all.end(Cause::Lossy, now),
            Fault::Freeze(it) | Fault::Isolate(it) => all.begin(Cause::Away(it), now),
            Fault::Thaw(it) | Fault::Reach(it) => all.end(Cause::Away(it), now),
            Fault::Endpoint(mood) => {
                all.end(Cause::Outage, now);
                match mood {
                    Mood::Well | Mood::Slow | Mood::Rejecting => all.add(Cause::Other, now..now),
                    _ => all.begin(Cause::Outage, now),
                }
            }
            Fault::GiveAway | Fault::Reshard(..) | Fault::Slow(..) => {
                all.add(Cause::Other, now..now)
            }
            _ => {}
        }
    }

    fn terminate(&mut self, place: usize) {
        if let Some(node) = &mut self.places[place].node {
            node.enter(self.now);
            node.terminate();
            self.disturbances.begin(Cause::Absent(place), self.now);
        }
    }

    /// Stops the next node of a rolling restart, once the last one is ready again.
    pub fn roll_on(&mut self) {
        if let Some((place, generation)) = self.rollout.1 {
            self.plan.calm = self.plan.calm.max(self.now);
            let node = self.places[place].node.as_ref().filter(|it| it.generation >= generation);
            if !node.is_some_and(|node| node.gossip.member.is_ready(node.now())) {
                return;
            }
        }
        self.rollout.1 = self.rollout.0.pop().map(|place| (place, self.places[place].lives + 1));
        self.rollout.1.into_iter().for_each(|(place, _)| self.terminate(place));
    }

    /// A planned stop has come to its end, and the node is started again unless the cluster is scaled.
    pub fn on_stopped(&mut self, place: usize) {
        self.bury(place);
        self.reset(place, 15);
        self.places[place].folder.take_if(|_| self.plan.name_delay.is_some());
        if self.plan.joining > 0 {
            return self.disturbances.end(Cause::Absent(place), self.now);
        }
        let starts = self.now + self.plan.dice.between(1_000, 12_000);
        self.plan.calm = self.plan.calm.max(starts);
        self.plan.faults.push((starts, Fault::Start(place)));
        self.at(starts, Happens::Fault(self.plan.faults.len() - 1));
    }

    /// Ends a process: every peer of its connections notices.
    pub fn kill(&mut self, place: usize) {
        self.bury(place);
        self.reset(place, 15);
    }

    pub fn reset(&mut self, place: usize, late_max: u64) {
        let at = (place, self.places[place].lives);
        let spoken: Vec<_> = self.conns.iter().filter(|it| *it.1 == at).map(|it| *it.0).collect();
        for (queue, shard) in spoken {
            let awaited = self.queues[queue].shards.get(shard).and_then(|it| it.awaited);
            if let Some(ticket) = awaited {
                let delay = self.plan.dice.between(1, late_max);
                self.after(delay, Happens::Answer((queue, shard, ticket), 502));
            }
        }
        let relayed = self.relaying.iter().filter(|it| *it.1 == place).map(|it| *it.0);
        for (from, generation, serial) in relayed.collect::<Vec<Relayed>>() {
            let delay = self.plan.dice.between(1, late_max);
            let failed = ToNode::RelayFailed(serial);
            self.after(delay, Happens::ToNode((from, generation), failed));
        }
        for other in 0..self.plan.nodes {
            let to = (other, self.places[other].lives);
            self.after(5, Happens::ToNode(to, ToNode::CloseAll(at)));
        }
    }

    pub fn bury(&mut self, place: usize) {
        self.disturbances.begin(Cause::Absent(place), self.now);
        if let Some(node) = self.places[place].node.take() {
            for (group, record) in self.plan.groups.iter().zip(&mut self.records) {
                record.steps += node.steps(*group);
                record.on_death((place, node.generation), self.now);
            }
            self.places[place].folder = node.journal.folder;
        }
    }

    pub fn mend(&mut self) {
        self.cuts.clear();
        self.armed = None;
        self.revive();
        for replica in 0..self.plan.sources.len() {
            if !self.queues[replica * self.per_replica].alive {
                self.restart(replica);
            }
        }
    }

    pub fn revive(&mut self) {
        for place in 0..self.plan.nodes {
            self.start(place);
        }
    }

    pub fn crash(&mut self, replica: usize, queue: Queue) {
        self.disturbances.begin(Cause::Away(replica), self.now);
        let group = self.group_of(replica);
        for number in self.queues_of(replica) {
            if queue == Queue::Lost {
                self.records[group as usize]
                    .died_with_sender
                    .extend(self.queues[number].unsent().map(|it| (*it, self.now)));
                self.twin_queues[replica].clear();
            }
            self.queues[number].crash(queue);
            let shards = self.queues[number].shards.len();
            for shard in 0..shards {
                if let Some(at) = self.conns.remove(&(number, shard)) {
                    let close = ToNode::Close(Conn::Direct(number, shard));
                    self.after(5, Happens::ToNode(at, close));
                }
            }
        }
    }

    pub fn restart(&mut self, replica: usize) {
        self.disturbances.end(Cause::Away(replica), self.now);
        for queue in self.queues_of(replica) {
            self.queues[queue].alive = true;
        }
        self.send_all(replica);
    }
}
