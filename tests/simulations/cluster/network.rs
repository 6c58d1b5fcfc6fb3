//! The network between the nodes, and from a node to the endpoint.

use std::net::SocketAddr;

use highlander::base::limits::{COPIES_DEADLINE, LEADER_WAIT_TIMEOUT, TRANSFER_BATCH_TIMEOUT};
use highlander::journal::outbox::BatchError;
use highlander::ledger::group_ledger::{Answer, LimitKind};
use highlander::wire::seal::Stamp;

use crate::cluster::endpoint::Mood;
use crate::cluster::group::Group;
use crate::cluster::journal::CopyId;
use crate::cluster::node::{NodeConn, address, place_of};
use crate::cluster::plan::Fault;
use crate::cluster::requests::{Conn, Origin};
use crate::cluster::sender::Point;
use crate::cluster::world::{At, Happens, ToNode, World, is_traced};
use crate::lateness::{GRACE, push_period};

const UNANSWERED: Answer = Answer::Failed { retry_after: None };
const SKIPPED_AFTER: u64 = 3_000;
const REMOTE_TIMEOUT: u64 = 3_000;
/// The timeout for a node that has taken the connection, and for one that has not.
const RELAY_TIMEOUT: u64 = 3 * REMOTE_TIMEOUT + LEADER_WAIT_TIMEOUT.0;
const CONNECT_TIMEOUT: u64 = 2_000;

impl World {
    /// Returns false for the address of a node that has been replaced.
    pub fn is_current(&self, to: SocketAddr) -> bool {
        let place = place_of(to);
        to.ip() == address(place, self.places[place].renamed_at.len() as u8).ip()
    }

    pub fn look_up_peers(&mut self, place: usize) {
        let pods =
            self.places.iter().map(|it| it.renamed_at.partition_point(|at| *at <= self.now) as u8);
        let peers = Vec::from_iter(pods.enumerate().map(|(place, pod)| address(place, pod)));
        self.places[place].node.iter_mut().for_each(|it| it.gossip.member.set_peers(&peers));
    }

    pub fn post(&mut self, from: usize, to: usize, stamp: Stamp, payload: Vec<u8>) {
        let copies = if self.plan.dice.chance(2) { 2 } else { 1 };
        for _ in 0..copies {
            let is_lost = self.plan.dice.chance(self.lost_percent);
            let late = self.plan.dice.one_of(&[1, 1, 1, 2, 5, 5, 20, 60]);
            if !is_lost && !self.cuts.contains(&(from, to)) {
                let at = (to, self.places[to].lives);
                let datagram = ToNode::Datagram(stamp, payload.clone());
                self.after(late, Happens::ToNode(at, datagram));
            }
        }
    }

    /// A node has chosen samples for the endpoint.
    pub fn on_chosen(&mut self, at: At, group: Group, job: u64, points: Vec<Point>) {
        if is_traced() {
            println!("{}: node {} chooses job {job} of {group:?} {points:?}", self.now, at.0);
        }
        self.check_lead(at.0, group);
        self.records[group as usize].on_chosen((at, job), points);
        if let Some(length) = self.armed.take() {
            self.plan.calm = self.plan.calm.max(self.now + length);
            self.fault(Fault::Stop(at.0, self.now + length));
        }
    }

    /// Sends a request to the endpoint.
    pub fn job(&mut self, at: At, group: Group, job: u64, waited: u64) {
        // After a short wait for its copy a request is under way: the margin of a lease covers that.
        if waited * 2 >= COPIES_DEADLINE.0 {
            self.check_lead(at.0, group);
        }
        let conn = self.plan.dice.between(1, 30);
        self.after(conn, Happens::Reach(at, group, job));
        self.after(REMOTE_TIMEOUT, Happens::ToNode(at, ToNode::Returned(job, UNANSWERED)));
    }

    /// Checks that a node that sends may lead, and no other.
    fn check_lead(&mut self, place: usize, group: Group) {
        if !self.places[place].node.as_ref().is_some_and(|node| node.leads(group)) {
            self.violation.get_or_insert(format!("node {place} sends {group:?} and may not lead"));
        }
        if let Some(other) = self.other_leader(place, group).filter(|_| !self.may_split) {
            self.violation
                .get_or_insert(format!("node {place} sends {group:?} and {other} leads too"));
        }
    }

    /// Sends a batch of copies to the node that would lead next.
    pub fn copy(&mut self, at: At, id: CopyId, bytes: Vec<u8>) {
        let (to, delay) = (place_of(id.to), self.delay());
        let it = &self.places[to];
        let timeout = if id.is_transfer { TRANSFER_BATCH_TIMEOUT } else { COPIES_DEADLINE };
        let failed = |error| Happens::ToNode(at, ToNode::Copied(id, Err(error)));
        if !self.is_joined(at.0, to) || it.has_vanished || !self.is_current(id.to) {
            self.after(timeout.0, failed(BatchError::TimedOut));
        } else if it.node.as_ref().is_some_and(|node| !node.is_draining) {
            self.after(delay, Happens::ToNode((to, it.lives), ToNode::Copies(at, id, bytes)));
            self.after(timeout.0, failed(BatchError::TimedOut));
        } else {
            self.after(delay, failed(BatchError::Failed("it refuses connections".into())));
        }
    }

    pub fn answer_copy(&mut self, from: At, to: At, id: CopyId, result: Result<(), BatchError>) {
        let delay = self.delay();
        if self.is_joined(from.0, to.0) {
            self.after(delay, Happens::ToNode(to, ToNode::Copied(id, result)));
        }
    }

    pub fn other_leader(&mut self, place: usize, group: Group) -> Option<usize> {
        let now = self.now;
        let mut others = self.places.iter_mut().filter_map(|place| place.node.as_mut());
        others.find_map(|node| {
            node.world = now;
            (node.place != place && node.leads(group)).then_some(node.place)
        })
    }

    pub fn is_joined(&self, one: usize, other: usize) -> bool {
        !self.cuts.contains(&(one, other)) && !self.cuts.contains(&(other, one))
    }

    pub fn relay(&mut self, at: At, (serial, id): (u64, u64), to: SocketAddr, link: NodeConn) {
        let (is_current, to) = (self.is_current(to), place_of(to));
        let received = self.places[at.0]
            .node
            .as_ref()
            .and_then(|node| node.requests.received.get(&id).cloned());
        let Some(received) = received else { return };
        let late = ToNode::RelayFailed(serial);
        let is_new = !self.links.contains(&link);
        let timeout = if is_new { CONNECT_TIMEOUT } else { RELAY_TIMEOUT };
        let it = &self.places[to];
        let (is_there, has_vanished, generation) =
            (it.node.is_some() && is_current, it.has_vanished || !is_current, it.lives);
        let delay = self.delay();
        if is_there && self.is_joined(at.0, to) {
            self.links.insert(link);
            self.after(RELAY_TIMEOUT, Happens::ToNode(at, late));
            let relayed = (at.0, at.1, serial);
            self.relaying.insert(relayed, to);
            let (conn, origin) = (Conn::Node(link), Origin::Relayed(relayed));
            let request = ToNode::Request(Box::new((conn, origin, received.sender, received.push)));
            self.after(delay, Happens::ToNode((to, generation), request));
        } else if !has_vanished && self.is_joined(at.0, to) {
            self.after(delay, Happens::ToNode(at, late));
        } else {
            self.after(timeout, Happens::ToNode(at, late));
        }
    }

    pub fn mood_of(&self, group: Group) -> Mood {
        match group {
            Group::Main => self.mood,
            Group::Neighbour => Mood::Well,
        }
    }

    /// The storage refuses a sample for ever. If the promoted source was acknowledged for it, an operator skips it
    /// once that source is mended.
    fn on_poison(&mut self, at: At, point: Point) {
        let (record, now) = (&mut self.records[Group::Main as usize], self.now);
        let is_ours = record.acknowledged.contains(&point) || record.held.contains(&point);
        if !record.is_promoted(point.replica()) || !is_ours {
            return;
        }
        push_period(&mut record.stuck[point.replica()], now.saturating_sub(GRACE)..now);
        if self.plan.poisoned.iter().all(|(_, time)| time.end <= now) {
            record.skips.push(now + SKIPPED_AFTER);
            // A skip leaves the samples that are in flight.
            for later in (1_000..=SKIPPED_AFTER).step_by(1_000) {
                self.after(later, Happens::ToNode(at, ToNode::Skip));
            }
        }
    }

    pub fn reach(&mut self, at: At, group: Group, job: u64) {
        let points = &self.records[group as usize].jobs[&(at, job)];
        let poison =
            points.iter().copied().find(|it| group == Group::Main && self.plan.is_poison(it));
        let mood = if poison.is_some() { Mood::Failing } else { self.mood_of(group) };
        poison.into_iter().for_each(|point| self.on_poison(at, point));
        let is_late = self.records[group as usize].late_fills.contains(&(at, job));
        if !is_late {
            self.records[group as usize].on_reached((at, job), mood, self.now);
        }
        let (answer, delay) = match mood {
            Mood::Well | Mood::Slow if is_late => (Answer::Rejected, self.delay()),
            Mood::Well => (Answer::Stored, self.delay()),
            Mood::Slow => (Answer::Stored, self.plan.dice.between(300, 2500)),
            Mood::Failing => (UNANSWERED, self.delay()),
            Mood::Rejecting => (Answer::Rejected, self.delay()),
            Mood::Throttling | Mood::ThrottlingPart => {
                (Answer::Throttled { retry_after: None, quota: LimitKind::Rate }, self.delay())
            }
            Mood::Mute | Mood::Gone => return,
        };
        self.after(delay, Happens::ToNode(at, ToNode::Returned(job, answer)));
    }
}
