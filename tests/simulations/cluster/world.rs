//! The world around the nodes: time, network, sources, endpoint, faults.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use highlander::cluster::group_status::{GroupKey, GroupLeader};
use highlander::cluster::io::cluster_sync::ClusterMode;
use highlander::journal::outbox::BatchError;
use highlander::ledger::group_ledger::Answer;
use highlander::wire::remote_write::write_request::WriteRequest;
use highlander::wire::seal::Stamp;

use crate::cluster::disturbances::{Cause, Disturbances, RECOVERY};
use crate::cluster::endpoint::Mood;
use crate::cluster::group::Group;
use crate::cluster::journal::{CopyId, Folder};
use crate::cluster::node::{Node, NodeConn, Out, Relayed, Who, place_of};
use crate::cluster::plan::{Fault, Plan};
use crate::cluster::record::Record;
use crate::cluster::requests::{Conn, Origin};
use crate::cluster::sender::{Point, Replica, Sender};
use crate::cluster::{law, verdict};
use crate::rates::Tally;

/// A node's number and its generation, which a restart raises.
pub type At = (usize, u64);

#[derive(Clone, Debug)]
pub enum Happens {
    /// Replica, series.
    Scrape(usize, usize),
    /// Queue, shard, generation.
    Send(usize, usize, u64),
    /// Attempt, status.
    Answer(Who, u16),
    ToNode(At, ToNode),
    Reach(At, Group, u64),
    Fault(usize),
    /// The run ends if the data has caught up.
    Check,
}

#[derive(Clone, Debug)]
pub enum ToNode {
    Gossip,
    Beat,
    Datagram(Stamp, Vec<u8>),
    Copies(At, CopyId, Vec<u8>),
    Copied(CopyId, Result<(), BatchError>),
    /// Boxed, because all events are moved at the size of the largest.
    Request(Box<(Conn, Origin, Sender, WriteRequest)>),
    Close(Conn),
    CloseAll(At),
    Returned(u64, Answer),
    RelayAnswered(u64, u16),
    RelayFailed(u64),
    /// An operator gives up the refused samples.
    Skip,
}

/// A machine on which a node runs, or does not.
pub struct Place {
    pub node: Option<Node>,
    pub lives: u64,
    pub stopped_until: u64,
    pub stopped_at: u64,
    /// The next run of the node's gossip thread.
    pub next_gossip: u64,
    /// The machine itself is gone, so that connections to it are not even refused.
    pub has_vanished: bool,
    /// The journal that the last process has left.
    pub folder: Option<Folder>,
    /// The time from which the name has the address of each replacement.
    pub renamed_at: Vec<u64>,
}

pub struct World {
    pub plan: Plan,
    pub now: u64,
    pub happens: BinaryHeap<Reverse<(u64, u64, usize)>>,
    pub what: Vec<Option<Happens>>,
    pub free: Vec<usize>,
    pub order: u64,
    pub tickets: u64,
    pub places: Vec<Place>,
    pub cuts: BTreeSet<(usize, usize)>,
    pub lost_percent: u64,
    /// The queues of all replicas, one after the other.
    pub queues: Vec<Replica>,
    pub per_replica: usize,
    /// The samples that each replica has yet to write to its [twin](super::twin).
    pub twin_queues: Vec<Vec<Point>>,
    /// The node that each shard of a queue pushes to.
    pub conns: BTreeMap<(usize, usize), At>,
    /// Requests that nodes have relayed and wait for, with the node that has them.
    pub relaying: BTreeMap<Relayed, usize>,
    /// Connections between nodes that were accepted.
    pub links: BTreeSet<NodeConn>,
    /// The mood of the main group's storage.
    pub mood: Mood,
    /// One for each group.
    pub records: Vec<Record>,
    pub disturbances: Disturbances,
    /// A cluster without leases has been cut, so two nodes may lead.
    pub may_split: bool,
    /// A queue to a mirror has caught up too late. That delays no sample, and counts as a wrong run.
    pub has_late_mirror: bool,
    /// The time for which the next node stands still that is about to send a request.
    pub armed: Option<u64>,
    /// The nodes that a rolling restart has yet to stop, and the process that it waits for.
    pub rollout: (Vec<usize>, Option<At>),
    pub violation: Option<String>,
    /// The threads visit all groups in each round, and not only those that are due.
    pub visits_all: bool,
}

const TICK_100MS: u64 = 100;
/// The cluster has one leader at the latest this long after the last fault.
const AT_ONE: u64 = RECOVERY;
/// A run goes on until each series is stored this far beyond the last fault.
const STORED_BEYOND: u64 = AT_ONE + 3_000;
/// The data has caught up at the latest this long after the last fault, and as long as the faults have lasted.
const CAUGHT_UP: u64 = 120_000;
/// Visits to samples, for each sample that has reached or left a process.
const STEPS_PER_SAMPLE_MAX: u64 = 40;

pub fn is_traced() -> bool {
    static TRACED: std::sync::OnceLock<bool> = std::sync::OnceLock::new();
    *TRACED.get_or_init(|| std::env::var("CLUSTER_TRACE").is_ok())
}

impl World {
    pub fn new(plan: Plan) -> World {
        let place = || Place {
            renamed_at: Vec::new(),
            node: None,
            lives: 0,
            stopped_until: 0,
            stopped_at: 0,
            next_gossip: 0,
            has_vanished: false,
            folder: None,
        };
        let per_replica = if plan.mode == ClusterMode::Mirror { plan.nodes } else { 1 };
        let of_one = |source| (0..per_replica).map(move |_| Replica::new(source));
        World {
            now: 0,
            happens: BinaryHeap::new(),
            what: Vec::new(),
            free: Vec::new(),
            order: 0,
            tickets: 0,
            places: (0..plan.nodes).map(|_| place()).collect(),
            cuts: BTreeSet::new(),
            lost_percent: plan.lost_percent,
            queues: plan.sources.iter().flat_map(of_one).collect(),
            per_replica,
            twin_queues: vec![Vec::new(); plan.sources.len()],
            conns: BTreeMap::new(),
            relaying: BTreeMap::new(),
            links: BTreeSet::new(),
            mood: Mood::Well,
            records: plan.groups.iter().map(|_| Record::default()).collect(),
            disturbances: Disturbances::default(),
            may_split: false,
            has_late_mirror: false,
            armed: None,
            rollout: (Vec::new(), None),
            violation: None,
            visits_all: false,
            plan,
        }
    }

    pub fn run(&mut self) -> Result<Tally, String> {
        if is_traced() {
            println!("{:?}", self.plan);
        }
        for place in 0..self.plan.nodes - self.plan.joining {
            let begins = self.plan.dice.between(0, 300);
            self.plan.faults.push((begins, Fault::Start(place)));
            self.disturbances.begin(Cause::Absent(place), 0);
        }
        for (replica, place) in self.plan.unreached.clone() {
            self.queues[replica * self.per_replica + place].cut();
        }
        for replica in 0..self.plan.sources.len() {
            self.scrape_all(replica, 1000 + self.plan.sources[replica].phase);
        }
        for (number, (at, _)) in self.plan.faults.clone().into_iter().enumerate() {
            self.at(at, Happens::Fault(number));
        }
        self.at(self.plan.calm + STORED_BEYOND, Happens::Check);
        while let Some(Reverse((at, _, place))) = self.happens.pop() {
            self.now = at;
            self.free.push(place);
            if let Some(happens) = self.what[place].take() {
                self.happen(happens);
            }
            if let Some(violation) = self.violation.take() {
                return Err(format!("at {at} ms: {violation}"));
            }
        }
        if let Some(group) = self.plan.groups.iter().find(|it| !self.is_spread(**it)) {
            return Err(format!("{group:?} is not led by the first node in its order"));
        }
        let judge = |group: &Group| self.judge(*group).map_err(|what| format!("{group:?}: {what}"));
        let mut run = Tally::ONE_RUN;
        if self.has_late_mirror {
            run.add_wrong_run();
        }
        self.plan.groups.iter().map(judge).chain([Ok(run)]).sum()
    }

    /// Returns whether a group has reached its node, if the cluster has grown.
    fn is_spread(&self, group: Group) -> bool {
        let key = GroupKey::of(&group.name());
        let first = self.nodes().max_by_key(|it| key.score(it.gossip.member.me().address));
        self.plan.joining == 0 || first.is_some_and(|it| it.leads(group))
    }

    fn judge(&self, group: Group) -> Result<Tally, String> {
        let record @ Record { steps, traffic, .. } = &self.records[group as usize];
        law::check(&self.plan, &self.disturbances, (group, record), self.now)?;
        let steps = steps + self.nodes().map(|node| node.steps(group)).sum::<u64>();
        let mut tally = verdict::tally(&self.plan, record)?;
        if steps > STEPS_PER_SAMPLE_MAX * traffic {
            tally.add_wrong_run();
        }
        Ok(tally)
    }

    fn check(&mut self) {
        let until = (self.plan.calm + STORED_BEYOND) as i64;
        let is_to_mirror = |queue: usize| {
            let node = self.places[queue % self.plan.nodes].node.as_ref();
            let group = self.group_of(self.replica_of(queue));
            node.is_some_and(|it| it.is_mirror && !it.leads(group))
        };
        // A mirror without the memory for half a minute of all sources keeps their queues to it behind.
        let may_lag = |queue: usize| self.plan.memory < usize::MAX && is_to_mirror(queue);
        let is_pushed = |number: usize| {
            let queue = &self.queues[number];
            let is_past = queue.oldest_unsent().is_none_or(|oldest| oldest > until);
            queue.cut || is_past || may_lag(number)
        };
        let is_stored = |record: &Record| {
            (0..self.plan.series).all(|series| record.newest_stored(series) > Some(until))
        };
        let behind = Vec::from_iter((0..self.queues.len()).filter(|it| !is_pushed(*it)));
        let has_storage_all =
            self.records.iter().all(is_stored) && behind.iter().all(|it| is_to_mirror(*it));
        // A mirror without copies begins its catch-up when the leader has ended its own.
        let due = 2 * self.plan.calm + CAUGHT_UP;
        if has_storage_all && behind.is_empty() {
            self.happens.clear();
        } else if self.now > if has_storage_all { 2 * due } else { due } {
            self.violation.get_or_insert("the data does not catch up".into());
        } else {
            self.has_late_mirror |= self.now > due;
            self.after(1_000, Happens::Check);
        }
    }

    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.places.iter().filter_map(|place| place.node.as_ref())
    }

    pub fn at(&mut self, at: u64, happens: Happens) {
        self.order += 1;
        let place = self.free.pop().unwrap_or_else(|| {
            self.what.push(None);
            self.what.len() - 1
        });
        self.what[place] = Some(happens);
        self.happens.push(Reverse((at, self.order, place)));
    }

    pub fn after(&mut self, delay: u64, happens: Happens) {
        self.at(self.now + delay, happens);
    }

    pub fn delay(&mut self) -> u64 {
        self.plan.dice.delay()
    }

    fn happen(&mut self, happens: Happens) {
        match happens {
            Happens::Scrape(replica, series) => self.scrape(replica, series),
            Happens::Send(queue, shard, generation) => self.send(queue, shard, generation),
            Happens::Answer(who, status) => self.answer(who, status),
            Happens::ToNode(at, what) => self.on_node(at, what),
            Happens::Reach(at, group, job) => self.reach(at, group, job),
            Happens::Check => self.check(),
            Happens::Fault(number) => self.fault(self.plan.faults[number].1),
        }
    }

    pub fn start(&mut self, place: usize) {
        if self.places[place].node.is_some() {
            return;
        }
        let seed = self.plan.dice.next();
        if self.places[place].has_vanished {
            // The machine's kernel does not know the connections that its peers still hold, and
            // resets them.
            self.reset(place, 2_000);
        }
        let it = &mut self.places[place];
        if let Some(delay) = self.plan.name_delay.filter(|_| it.lives > 0 && it.folder.is_none()) {
            it.renamed_at.push(self.now + delay);
        }
        self.plan.calm = self.plan.name_delay.map_or(0, |it| self.now + it).max(self.plan.calm);
        it.lives += 1;
        (it.has_vanished, it.stopped_until) = (false, 0);
        let mut node =
            Node::new(&self.plan, (place, it.renamed_at.len() as u8), it.lives, self.now, seed);
        node.enter(self.now);
        if self.plan.has_hold_dir {
            node.recover(it.folder.take().unwrap_or_else(|| Folder::new(seed)));
        }
        it.node = Some(node);
        let at = (place, it.lives);
        self.follow_up(at);
        let phase = self.plan.dice.between(1, TICK_100MS);
        self.schedule_gossip(at, self.now + 1);
        self.after(phase, Happens::ToNode(at, ToNode::Beat));
    }

    pub fn is_running(&self, (place, generation): At) -> bool {
        self.places[place].node.as_ref().is_some_and(|node| node.generation == generation)
    }

    fn on_node(&mut self, at: At, what: ToNode) {
        let (place, _) = at;
        if self.plan.name_delay.is_some() && matches!(what, ToNode::Beat) {
            self.look_up_peers(place);
        }
        if !self.is_running(at) {
            return;
        }
        if self.now < self.places[place].stopped_until {
            // The event waits in a socket, or in a queue between threads, which go on in any order.
            let until = self.places[place].stopped_until;
            let late = match what {
                ToNode::Gossip | ToNode::Beat => self.plan.dice.between(0, 30),
                _ => 0,
            };
            if matches!(what, ToNode::Gossip) {
                return self.schedule_gossip(at, until + late);
            }
            return self.at(until + late, Happens::ToNode(at, what));
        }
        match &what {
            ToNode::Gossip if self.places[place].next_gossip != self.now => return,
            ToNode::Beat => self.after(TICK_100MS, Happens::ToNode(at, ToNode::Beat)),
            _ => {}
        }
        let Some(node) = &mut self.places[place].node else { return };
        node.enter(self.now);
        let (is_gossip, is_beat) = (matches!(what, ToNode::Gossip), matches!(what, ToNode::Beat));
        let was_moving = node.gossip.member.spreading().under_way().is_some();
        if self.visits_all && (is_gossip || is_beat) {
            node.visit_all();
        }
        let mut next_gossip = None;
        match what {
            ToNode::Gossip => {
                node.on_gossip();
                let due = node.gossip.pause(node.now()).0.max(1);
                next_gossip = Some(self.now + due);
            }
            ToNode::Beat => node.on_tick_100ms(),
            ToNode::Datagram(stamp, payload) => {
                node.inbox.push((stamp, payload));
                next_gossip = Some(self.now);
            }
            ToNode::Copies(from, id, bytes) => node.on_copies(from, id, &bytes),
            ToNode::Copied(id, result) => node.on_copied(id, result),
            ToNode::Request(request) => {
                let (conn, origin, sender, push) = *request;
                node.on_request(conn, origin, sender, push);
            }
            ToNode::Close(conn) => node.on_closed(|other| *other == conn),
            ToNode::CloseAll(of) => node.on_closed(|conn| match conn {
                Conn::Node((from, generation, _)) => (*from, *generation) == of,
                Conn::Direct(..) => false,
            }),
            ToNode::Returned(job, outcome) => node.on_returned(job, outcome),
            ToNode::RelayAnswered(serial, status) => node.on_relay_answered(serial, status),
            ToNode::Skip => node.skip(),
            ToNode::RelayFailed(serial) => node.on_relay_failed(serial),
        }
        let has_stopped = is_gossip && node.has_stopped();
        if node.gossip.member.spreading().under_way().is_some() {
            self.plan.calm = self.plan.calm.max(self.now);
            if !was_moving {
                self.disturbances.add(Cause::Other, self.now..self.now);
            }
        }
        if node.is_terminated {
            self.plan.calm = self.plan.calm.max(self.now);
        } else if is_gossip && node.gossip.member.is_ready(node.now()) {
            self.disturbances.end(Cause::Absent(place), self.now);
        }
        for (&group, record) in self.plan.groups.iter().zip(&mut self.records) {
            let leads = node.leads(group);
            record.on_step(at, leads, self.now);
            if leads && is_beat {
                record.on_promoted(&node.promoted(group), self.now);
            }
        }
        if let Some(due) =
            next_gossip.filter(|due| is_gossip || *due < self.places[place].next_gossip)
        {
            // Threads that wake go on in any order.
            let just_woken = self.now <= self.places[place].stopped_until + 1;
            let late = if just_woken { self.plan.dice.between(0, 30) } else { 0 };
            self.schedule_gossip(at, due + late);
        }
        self.follow_up(at);
        if has_stopped {
            return self.on_stopped(place);
        }
        self.roll_on();
        if self.now >= self.plan.calm + AT_ONE && is_gossip {
            self.plan.groups.iter().for_each(|group| self.is_at_one(*group));
        }
    }

    /// Schedules the next run of a node's gossip thread.
    pub fn schedule_gossip(&mut self, at: At, due: u64) {
        self.places[at.0].next_gossip = due;
        self.at(due, Happens::ToNode(at, ToNode::Gossip));
    }

    /// Carries out the effects of a node.
    pub fn follow_up(&mut self, at: At) {
        loop {
            let Some(node) = &mut self.places[at.0].node else { return };
            let outs = std::mem::take(&mut node.outs);
            if outs.is_empty() {
                return;
            }
            for out in outs {
                self.carry_out(at, out);
            }
        }
    }

    fn carry_out(&mut self, at: At, out: Out) {
        match out {
            Out::Datagram(to, ..) if !self.is_current(to) => {}
            Out::Datagram(to, stamp, payload) => self.post(at.0, place_of(to), stamp, payload),
            Out::Chosen(group, job, points) => self.on_chosen(at, group, job, points),
            Out::LateFill(group, job) => {
                _ = self.records[group as usize].late_fills.insert((at, job))
            }
            Out::Job(group, job, waited) => self.job(at, group, job, waited),
            Out::Learned(group, news) => {
                if is_traced() {
                    println!("{}: node {} learns of {group:?} {news:?}", self.now, at.0);
                }
                self.records[group as usize].on_learned(at, news, self.now);
            }
            Out::Held(group, points) => self.records[group as usize].held.extend(points),
            Out::Copies(id, bytes) => self.copy(at, id, bytes),
            Out::Copied(to, id, result) => self.answer_copy(at, to, id, result),
            Out::Answer(who, status) => {
                let delay = self.delay();
                self.after(delay, Happens::Answer(who, status));
            }
            Out::Relay(serial, id, to, link) => self.relay(at, (serial, id), to, link),
            Out::RelayAnswer((to, generation, serial), status) => {
                if self.is_joined(at.0, to) {
                    let delay = self.delay();
                    let answer = ToNode::RelayAnswered(serial, status);
                    self.after(delay, Happens::ToNode((to, generation), answer));
                }
            }
            Out::Close(to, link) => {
                let to = place_of(to);
                let generation = self.places[to].lives;
                let delay = self.delay();
                let close = ToNode::Close(Conn::Node(link));
                self.after(delay, Happens::ToNode((to, generation), close));
            }
            Out::Violation(violation) => drop(self.violation.get_or_insert(violation)),
        }
    }

    /// Checks that a group has one leader, and that all nodes name it.
    fn is_at_one(&mut self, group: Group) {
        let (now, name) = (self.now, group.name());
        let nodes = self.places.iter_mut().filter_map(|place| place.node.as_mut());
        nodes.for_each(|node| node.world = now);
        let leaders: Vec<usize> =
            self.nodes().filter(|node| node.has_lead(group)).map(|node| node.place).collect();
        let named: Vec<(usize, GroupLeader)> = self
            .nodes()
            .filter(|node| node.groups.all().contains_key(&name))
            .map(|node| (node.place, node.gossip.member.leadership().leader(&name)))
            .collect();
        let is_right = |(place, lead): &(usize, GroupLeader)| match lead {
            GroupLeader::ThisNode => leaders == [*place],
            GroupLeader::OtherNode(at) => {
                leaders.iter().all(|leader| place_of(*at) == *leader && self.is_current(*at))
            }
            GroupLeader::Nobody => false,
        };
        if leaders.len() != 1 || !named.iter().all(is_right) {
            let violation =
                format!("not at one: {leaders:?} lead {group:?}, and they say {named:?}");
            self.violation.get_or_insert(violation);
        }
        let has_next = |node: &Node| node.group(group).is_some_and(|it| it.next_leader().is_some());
        let has_copies = self.plan.has_copies && self.nodes().count() > 1;
        if has_copies && self.nodes().any(|node| node.leads(group) && !has_next(node)) {
            self.violation.get_or_insert("the leader knows no node for its copies".into());
        }
    }
}

/// The main group's promoted source, as a node sees it.
pub fn promoted_source(node: &Node) -> Option<usize> {
    node.promoted(Group::Main).first().copied()
}
