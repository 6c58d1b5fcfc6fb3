//! Simulated sources: they scrape, push to the node that a balancer picks, and try again.

use highlander::cluster::io::cluster_sync::ClusterMode;

use crate::cluster::group::Group;
use crate::cluster::node::Who;
use crate::cluster::requests::{Conn, Origin};
use crate::cluster::sender::{Point, stamp};
use crate::cluster::world::{Happens, Place, ToNode, World, is_traced};

const SENDER_TIMEOUT: u64 = 12_000;
/// The time after which a balancer notices that a node stands still.
const CHECKED: u64 = 1_000;

impl World {
    pub fn replica_of(&self, queue: usize) -> usize {
        queue / self.per_replica
    }

    pub fn group_of(&self, replica: usize) -> Group {
        self.plan.sources[replica].sender.group
    }

    pub fn queues_of(&self, replica: usize) -> std::ops::Range<usize> {
        replica * self.per_replica..(replica + 1) * self.per_replica
    }

    /// A target keeps its place in the interval when its Prometheus restarts.
    pub fn scrape_all(&mut self, replica: usize, first: u64) {
        for series in self.plan.sources[replica].series.clone() {
            let offset =
                (series % self.plan.series) as u64 * self.plan.interval / self.plan.series as u64;
            self.at(first + offset, Happens::Scrape(replica, series));
        }
    }

    pub fn scrape(&mut self, replica: usize, series: usize) {
        let queues = self.queues_of(replica);
        let generation = self.queues[queues.start].generation;
        self.after(self.plan.interval, Happens::Scrape(replica, series));
        let is_missed = self.plan.dice.chance(self.plan.sources[replica].missed_percent);
        if is_missed || !self.queues[queues.start].is_running() {
            return;
        }
        let point =
            Point { series, at: stamp(self.now, self.plan.sources[replica].sender.replica) };
        self.twin_queues[replica].push(point);
        self.write_directly(replica);
        for queue in queues {
            let shard = self.queues[queue].scrape(point);
            let delay = self.plan.dice.between(0, self.plan.sources[replica].batch_wait);
            self.after(delay, Happens::Send(queue, shard, generation));
        }
    }

    pub fn send(&mut self, queue: usize, shard: usize, generation: u64) {
        let source = &mut self.queues[queue];
        if source.generation != generation || !source.is_running() || source.cut {
            return;
        }
        if source
            .shards
            .get(shard)
            .is_none_or(|it| it.awaited.is_some() || self.now < it.paused_until)
        {
            return;
        }
        let Some(push) = source.load(shard).map(|batch| batch.push.clone()) else { return };
        self.tickets += 1;
        (source.shards[shard].awaited, source.shards[shard].tried_at) =
            (Some(self.tickets), self.now);
        let ticket = self.tickets;
        let late = self.now + SENDER_TIMEOUT;
        self.at(late, Happens::Answer((queue, shard, ticket), 504));
        let delay = self.delay();
        let Some(place) = self.connect(queue, shard) else {
            return self.after(delay, Happens::Answer((queue, shard, ticket), 502));
        };
        let it = &self.places[place];
        let at = (place, it.lives);
        let replica = self.replica_of(queue);
        if it.node.as_ref().is_some_and(|node| !node.is_draining) {
            let origin = Origin::Direct((queue, shard, ticket));
            let sender = self.plan.sources[replica].sender;
            let request =
                ToNode::Request(Box::new((Conn::Direct(queue, shard), origin, sender, push)));
            self.after(delay, Happens::ToNode(at, request));
        } else if !it.has_vanished {
            self.after(delay, Happens::Answer((queue, shard, ticket), 502));
        }
    }

    /// The node that a shard pushes to: its own, or the one that a balancer finds.
    pub fn connect(&mut self, queue: usize, shard: usize) -> Option<usize> {
        let known = self.conns.get(&(queue, shard)).copied();
        // A balancer keeps a connection on its node as long as it lasts.
        if let Some(at) = known.filter(|at| self.is_running(*at)) {
            return Some(at.0);
        }
        let place = match self.plan.mode {
            ClusterMode::Mirror => queue % self.plan.nodes,
            ClusterMode::Relay if self.plan.is_unbalanced => 0,
            ClusterMode::Relay => {
                let seems_well = |place: &Place| {
                    let stands = self.now < place.stopped_until;
                    place.node.as_ref().is_some_and(|it| {
                        self.plan.name_delay.is_none() || it.gossip.member.is_ready(it.now())
                    }) && !(stands && self.now > place.stopped_at + CHECKED)
                };
                let all = self.places.iter().enumerate().filter(|(_, place)| seems_well(place));
                let all: Vec<usize> = all.map(|(number, _)| number).collect();
                if all.is_empty() {
                    return None;
                }
                self.plan.dice.one_of(&all)
            }
        };
        let at = (place, self.places[place].lives);
        self.conns.insert((queue, shard), at);
        if let Some(before) = known.filter(|before| *before != at) {
            let close = ToNode::Close(Conn::Direct(queue, shard));
            self.after(1, Happens::ToNode(before, close));
        }
        Some(place)
    }

    pub fn send_all(&mut self, replica: usize) {
        for queue in self.queues_of(replica) {
            let generation = self.queues[queue].generation;
            for shard in 0..self.queues[queue].shards.len() {
                self.after(1, Happens::Send(queue, shard, generation));
            }
        }
    }

    pub fn answer(&mut self, who: Who, status: u16) {
        let (queue, shard, ticket) = who;
        let group = self.group_of(self.replica_of(queue));
        let mirror = self.places[queue % self.plan.nodes].node.as_ref().filter(|it| it.is_mirror);
        let is_to_leader = status >= 500 && mirror.is_none_or(|node| node.leads(group));
        let source = &mut self.queues[queue];
        let generation = source.generation;
        let awaited = source.shards.get(shard).and_then(|shard| shard.awaited);
        if !source.alive || awaited != Some(ticket) {
            return;
        }
        if source.frozen {
            // The answer lies in the socket until the source goes on.
            return self.after(200, Happens::Answer(who, status));
        }
        let settings = &self.plan.sources[queue / self.per_replica];
        let record = &mut self.records[settings.sender.group as usize];
        let shard_state = &mut source.shards[shard];
        let is_poisoned = status >= 500
            && group == Group::Main
            && shard_state.sending().iter().any(|it| self.plan.is_poison(it));
        if is_poisoned || status == 429 && !settings.retries_throttled {
            shard_state
                .sending()
                .iter()
                .for_each(|it| _ = record.ended.entry(*it).or_insert(self.now));
        }
        let (points, backoff) = shard_state.on_answer(status, settings);
        let delay = backoff + source.pause;
        if source.pause > 0 {
            shard_state.paused_until = self.now + delay;
        }
        if is_to_leader && !is_poisoned {
            record.refused[settings.sender.replica].push(shard_state.tried_at..self.now + delay);
        }
        if is_traced() && status >= 300 {
            println!("{}: queue {queue} shard {shard} is told {status}", self.now);
        }
        record.acknowledged.extend(points);
        self.after(delay, Happens::Send(queue, shard, generation));
        if matches!(status, 502 | 504) {
            // The shard opens a new connection.
            if let Some(at) = self.conns.remove(&(queue, shard)) {
                let close = ToNode::Close(Conn::Direct(queue, shard));
                self.after(1, Happens::ToNode(at, close));
            }
        }
    }
}
