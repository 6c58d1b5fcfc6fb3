//! Runs a plan: the servers, their way to the nodes, and the events.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use highlander::sender::identity::IdentityConfig;
use highlander::wire::remote_write::group_labels::GroupLabelNames;
use highlander::wire::remote_write::replica_labels::ReplicaLabels;
use highlander::wire::remote_write::snappy;

use crate::cluster::node::place_of;
use crate::dice::Dice;
use crate::sender::judge::{Judge, Verdict};
use crate::sender::node::{Files, Node, Out, Refused, Request};
use crate::sender::plan::{Event, Plan, Way};
use crate::sender::server::{Catalogue, Deployment, Duty, Point, Queue, Server, message};

pub const START: u64 = 1_800_000_000_000;
const STEP_MS: u64 = 250;
const BALANCER: [u8; 4] = [10, 9, 9, 9];
/// Added to a connection's number for the connection on which its requests are relayed.
const RELAYED: u64 = 1 << 32;

/// The owner of a connection to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Line {
    /// One of the connections that a server's queues share. The last one carries only metadata.
    Queue(usize, usize),
    Balancer(usize),
    Relay(usize),
}

/// One step of an event.
#[derive(Clone, Debug)]
enum Step {
    Begin(Event),
    Start(Duty, usize, String),
    Kill(usize),
    Reload(usize),
    StartNode(usize),
    /// The judge learns that a shard is no longer cut off.
    EndOfOutage,
}

/// The part of the world that the judge may look at.
pub struct Truth {
    pub plan: Plan,
    pub now: u64,
    pub servers: Vec<Server>,
    pub catalogue: Catalogue,
    pub nodes: Vec<Option<Node>>,
}

struct World {
    truth: Truth,
    judge: Judge,
    dice: Dice,
    deployment: Deployment,
    agenda: Vec<(u64, Step)>,
    relays: [Queue; 2],
    /// The number and the node of each open connection.
    lines: BTreeMap<Line, (u64, usize)>,
    connections: u64,
    files: Option<Files>,
    rules: Arc<IdentityConfig>,
    /// Everything that the nodes have sent, and when.
    sent: Vec<(u64, Vec<u8>)>,
}

pub fn run(plan: &Plan) -> Result<Verdict, String> {
    let mut world = World::new(plan);
    while world.truth.now < START + plan.seconds * 1000 {
        world.step();
        world.judge.on_step(&world.truth)?;
    }
    world.judge.verdict(&world.truth)
}

/// Returns everything that the nodes send, with its time. With `visits_all`, their threads visit all
/// groups in each round, and not only those that are due.
pub fn sent_by_nodes(plan: &Plan, visits_all: bool) -> Vec<(u64, Vec<u8>)> {
    let mut world = World::new(plan);
    while world.truth.now < START + plan.seconds * 1000 {
        for node in world.truth.nodes.iter_mut().flatten().filter(|_| visits_all) {
            node.visit_all();
        }
        world.step();
    }
    world.sent
}

impl World {
    fn new(plan: &Plan) -> World {
        let trusted =
            (plan.way == Way::TrustedBalancer).then(|| "10.9.9.9".parse().expect("an address"));
        let rules = IdentityConfig {
            trusted_proxies: Vec::from_iter(trusted),
            replica_labels: Arc::new(ReplicaLabels::new(&["replica".into()])),
            group_labels: GroupLabelNames::new(&Vec::from_iter(
                plan.has_group_labels.then(|| "cluster".into()),
            )),
            ..IdentityConfig::default()
        };
        let has_own_values = plan.events.iter().all(|it| it.1 != Event::OwnValuesAppear);
        let events =
            plan.events.iter().map(|(second, it)| (START + second * 1000, Step::Begin(*it)));
        let mut world = World {
            truth: Truth {
                plan: plan.clone(),
                now: START,
                servers: Vec::new(),
                catalogue: Vec::new(),
                nodes: (0..plan.nodes).map(|_| None).collect(),
            },
            judge: Judge::default(),
            dice: Dice::new(!plan.order),
            deployment: Deployment {
                shards: plan.shards,
                has_own_values,
                has_grown: false,
                pods: 0,
            },
            agenda: events.chain((0..plan.nodes).map(|it| (START, Step::StartNode(it)))).collect(),
            relays: Default::default(),
            lines: BTreeMap::new(),
            connections: 0,
            files: None,
            rules: Arc::new(rules),
            sent: Vec::new(),
        };
        let rulers = plan.has_rulers.then_some(None);
        (0..plan.shards).map(Some).chain(rulers).for_each(|shard| world.deploy(shard, 8_000));
        world
    }

    /// Starts the replicas of a shard in all clusters, within some seconds after `delay_ms`.
    fn deploy(&mut self, shard: Option<usize>, delay_ms: u64) {
        for cluster in 0..self.truth.plan.clusters {
            for replica in 0..self.truth.plan.replicas {
                let name = match shard {
                    None => format!("ruler-{replica}"),
                    Some(0) => format!("k8s-{replica}"),
                    Some(shard) => format!("k8s-shard-{shard}-{replica}"),
                };
                let delay_ms = delay_ms + self.dice.between(0, 3_000);
                self.later(delay_ms, Step::Start(Duty { cluster, shard }, replica, name));
            }
        }
    }

    fn later(&mut self, delay_ms: u64, step: Step) {
        self.agenda.push((self.truth.now + delay_ms, step));
    }

    fn step(&mut self) {
        self.truth.now += STEP_MS;
        let now = self.truth.now;
        while let Some(place) = self.agenda.iter().position(|it| it.0 <= now) {
            let (_, step) = self.agenda.remove(place);
            self.take(step);
        }
        self.replace_pods();
        for place in 0..self.truth.nodes.len() {
            self.truth.nodes[place].iter_mut().for_each(|it| it.on_tick(now));
            self.pass_on(place);
        }
        if let [Some(one), Some(other)] = &self.truth.nodes[..]
            && now.is_multiple_of(2_000)
        {
            one.on_report(other);
            other.on_report(one);
        }
        let mut running = self.running(|_| true);
        running.sort_by_cached_key(|_| self.dice.next());
        running.into_iter().for_each(|it| self.run_server(it));
        for relay in 0..self.relays.len() {
            while let Some(points) = self.relays[relay].batch(500, now)
                && self.push(Line::Relay(relay), None, &points).is_ok()
            {
                self.relays[relay].points.drain(..points.len());
            }
        }
    }

    fn replace_pods(&mut self) {
        let Truth { plan, now, servers, catalogue, .. } = &mut self.truth;
        for (number, server) in servers.iter_mut().enumerate().filter(|_| plan.pods > 0) {
            let generation = (*now - server.lag_ms) / plan.pod_life_ms();
            if std::mem::replace(&mut server.deployment.pods, generation) != generation {
                server.reload(plan, number, catalogue, &mut self.dice, *now);
            }
        }
    }

    fn running(&self, is_meant: impl Fn(&Server) -> bool) -> Vec<usize> {
        let servers = &self.truth.servers;
        (0..servers.len())
            .filter(|it| servers[*it].ended.is_none() && is_meant(&servers[*it]))
            .collect()
    }

    fn take(&mut self, step: Step) {
        let Truth { plan, now, servers, catalogue, nodes } = &mut self.truth;
        self.judge.on_change(*now);
        match step {
            Step::Begin(event) => self.begin(event),
            Step::EndOfOutage => {}
            Step::Start(duty, replica, name) => {
                let server = Server::new(plan, duty, replica, name, self.deployment, *now);
                servers.push(Server { metadata_due: *now + self.dice.between(0, 8_000), ..server });
                self.take(Step::Reload(self.truth.servers.len() - 1));
            }
            Step::Reload(number) => {
                servers[number].deployment = self.deployment;
                servers[number].reload(plan, number, catalogue, &mut self.dice, *now);
            }
            Step::Kill(number) => {
                servers[number].ended = Some(*now);
                self.close(|line, _| matches!(line, Line::Queue(server, _) if server == number));
            }
            Step::StartNode(place) => {
                let files = self.files.take().filter(|_| plan.nodes == 1);
                nodes[place] =
                    Some(Node::start((place, plan.nodes), self.rules.clone(), files, *now));
                nodes.iter().flatten().for_each(Node::on_node_joined);
                self.judge.on_node_change(*now);
            }
        }
    }

    fn begin(&mut self, event: Event) {
        let of_shard =
            |shard| move |it: &Server| it.duty == Duty { cluster: 0, shard: Some(shard) };
        let again = |it: &Server, name| Step::Start(it.duty, it.replica, name);
        match event {
            Event::ReplicaDies => {
                let replicas = self.running(of_shard(self.deployment.shards - 1));
                let first = replicas.into_iter().find(|it| self.truth.servers[*it].replica == 0);
                self.take(Step::Kill(first.expect("it runs")));
            }
            Event::ShardDies { shard, returns_after } => {
                for number in self.running(of_shard(shard)) {
                    let (server, delay_ms) =
                        (&self.truth.servers[number], self.dice.between(0, 3_000));
                    let start = again(server, server.name.clone());
                    returns_after
                        .into_iter()
                        .for_each(|it| self.later(it * 1000 + delay_ms, start.clone()));
                    self.later(delay_ms, Step::Kill(number));
                }
            }
            Event::ShardIsCutOff { shard, seconds } => {
                for number in self.running(of_shard(shard)) {
                    let server = &mut self.truth.servers[number];
                    server.cut_off_until = self.truth.now + seconds * 1000 + 4_000;
                    if server.replica == 0 && self.truth.plan.replicas > 1 {
                        let start = again(server, server.name.clone());
                        self.later(seconds * 500, Step::Kill(number));
                        self.later(seconds * 1000 - 4_000, start);
                    }
                    self.close(
                        |line, _| matches!(line, Line::Queue(server, _) if server == number),
                    );
                }
                self.later(seconds * 1000 + 4_000, Step::EndOfOutage);
            }
            Event::Reshard { shards } => {
                let before = std::mem::replace(&mut self.deployment.shards, shards);
                (before..shards).for_each(|it| self.deploy(Some(it), 0));
                for number in self.running(|it| it.duty.shard.is_some()) {
                    let delay_ms = self.dice.between(0, 150_000);
                    match self.truth.servers[number].duty.shard < Some(shards) {
                        true => self.later(delay_ms, Step::Reload(number)),
                        false => self.later(0, Step::Kill(number)),
                    }
                }
            }
            Event::Rollout => {
                for number in self.running(|it| it.duty.shard.is_some()) {
                    let server = &self.truth.servers[number];
                    let start = again(server, format!("{}-new", server.name));
                    let delay_ms = 15_000 * server.replica as u64 + self.dice.between(0, 3_000);
                    self.later(delay_ms, start);
                    self.later(delay_ms + 8_000, Step::Kill(number));
                }
            }
            Event::DatabaseGrows | Event::OwnValuesAppear => {
                self.deployment.has_own_values = true;
                self.deployment.has_grown |= event == Event::DatabaseGrows;
                for number in self.running(|_| true) {
                    let delay_ms = self.dice.between(0, 5_000);
                    self.later(delay_ms, Step::Reload(number));
                }
            }
            Event::NodeRestarts => {
                let oldest = |it: &usize| {
                    self.truth.nodes[*it].as_ref().map(|it| (!it.leads_any(), it.born))
                };
                let place =
                    (0..self.truth.nodes.len()).min_by_key(oldest).expect("there is a node");
                self.files = self.truth.nodes[place].take().map(Node::kill);
                self.close(|_, node| node == place);
                self.judge.on_node_change(self.truth.now);
                self.later(20_000, Step::StartNode(place));
            }
        }
    }

    fn close(&mut self, is_meant: impl Fn(Line, usize) -> bool) {
        self.lines.retain(|line, (number, node)| {
            let is_meant = is_meant(*line, *node);
            for node in self.truth.nodes.iter_mut().flatten().filter(|_| is_meant) {
                [*number, *number + RELAYED].into_iter().for_each(|it| node.on_closed(it));
            }
            !is_meant
        });
    }

    fn run_server(&mut self, number: usize) {
        let Truth { plan, now, servers, .. } = &mut self.truth;
        let (now, batch, queues, server) = (*now, plan.batch, plan.queues, &mut servers[number]);
        server.scrape(if plan.is_prometheus { 5_000 } else { 1_000 }, now);
        if now < server.cut_off_until {
            return;
        }
        // Relays drop metadata.
        if now >= server.metadata_due && !plan.way.is_relayed() {
            server.metadata_due = now + 60_000;
            let _ = self.write(number, queues, &[]);
        }
        for queue in 0..queues {
            // A backlog takes its time.
            for _ in 0..8 {
                let Some(points) = self.truth.servers[number].queues[queue].batch(batch, now)
                else {
                    break;
                };
                let connection = self.dice.between(0, queue as u64) as usize;
                if self.write(number, connection, &points).is_err() {
                    break;
                }
                let queue = &mut self.truth.servers[number].queues[queue];
                queue.points.drain(..points.len());
            }
        }
    }

    /// Sends one request of a server's queue on its way.
    fn write(&mut self, server: usize, queue: usize, points: &[Point]) -> Result<(), Refused> {
        let relays = match self.truth.plan.way {
            Way::Direct | Way::Closing | Way::Nat => {
                return self.push(Line::Queue(server, queue), Some(server), points);
            }
            Way::Balancer | Way::TrustedBalancer => {
                let line = Line::Balancer(self.dice.one_of(&[0, 0, 0, 1, 2]));
                return self.push(line, Some(server), points);
            }
            Way::OneRelay => vec![0],
            Way::TwoRelays => vec![0, 1],
            Way::BalancedRelays => vec![self.dice.one_of(&[0, 1])],
            Way::RelayOfReplica => vec![self.truth.servers[server].replica],
        };
        for relay in relays {
            self.relays[relay]
                .push(points.iter().copied(), self.truth.now + self.dice.between(250, 1_000));
        }
        Ok(())
    }

    /// Sends a request to a node. `server` is `None` for a relay's.
    fn push(&mut self, line: Line, server: Option<usize>, points: &[Point]) -> Result<(), Refused> {
        let Truth { plan, nodes, catalogue, .. } = &self.truth;
        let up = Vec::from_iter((0..nodes.len()).filter(|it| nodes[*it].is_some()));
        if up.is_empty() {
            return Err(Refused);
        }
        let (connection, place) = *self.lines.entry(line).or_insert_with(|| {
            self.connections += 1;
            (self.connections, self.dice.one_of(&up))
        });
        let block = snappy::encode(&message(points, catalogue)).expect("it is small");
        let ip = match (line, plan.way) {
            (Line::Relay(relay), _) => [10, 8, 0, relay as u8],
            (Line::Balancer(_), _) | (_, Way::Nat) => BALANCER,
            (Line::Queue(server, _), _) => [10, 1, 0, server as u8],
        };
        let (peer, head) = (SocketAddr::from((ip, connection as u16)), self.head(line, server));
        let answer = self.deliver(place, &Request { connection, peer, head, block, token: None });
        if self.truth.plan.way == Way::Closing {
            self.close(|it, _| it == line);
        }
        answer
    }

    fn head(&self, line: Line, server: Option<usize>) -> Vec<u8> {
        let Truth { plan, servers, .. } = &self.truth;
        let mut head = "POST /api/v1/write".to_owned();
        head.extend(
            server
                .filter(|_| plan.has_source_names)
                .map(|it| format!("?highlander_source={}", servers[it].name)),
        );
        let is_preferred = plan.lag_ms > 0 && server.is_some_and(|it| servers[it].replica == 0);
        head.extend(is_preferred.then_some("?highlander_weight=1"));
        let agent =
            if plan.is_prometheus && server.is_some() { "Prometheus/3.5.0" } else { "vmagent" };
        head += &format!(
            " HTTP/1.1\r\nHost: highlander\r\nContent-Length: 0\r\nUser-Agent: {agent}\r\n"
        );
        head.extend(
            server
                .filter(|_| matches!(line, Line::Balancer(_)))
                .map(|it| format!("X-Forwarded-For: 10.1.0.{it}\r\n")),
        );
        head.extend((plan.way == Way::Closing).then_some("Connection: close\r\n"));
        (head + "\r\n").into_bytes()
    }

    fn deliver(&mut self, place: usize, request: &Request) -> Result<(), Refused> {
        let relayed = self
            .truth
            .nodes
            .get_mut(place)
            .and_then(Option::as_mut)
            .ok_or(Refused)?
            .on_request(request);
        self.pass_on(place);
        relayed?.into_iter().try_for_each(|it| {
            self.deliver(1 - place, &Request { connection: it.connection + RELAYED, ..it })
        })
    }

    /// Carries out a node's effects.
    fn pass_on(&mut self, place: usize) {
        let outs = self.truth.nodes[place].as_mut().map(|it| std::mem::take(&mut it.outs));
        for out in outs.unwrap_or_default() {
            if let Out::Stored(bytes) | Out::Datagram(_, _, bytes) = &out {
                self.sent.push((self.truth.now, bytes.to_vec()));
            }
            let nodes = &mut self.truth.nodes;
            match out {
                Out::Datagram(to, stamp, payload) => {
                    nodes[place_of(to)].iter_mut().for_each(|it| it.on_datagram(stamp, &payload))
                }
                Out::Copy(bytes) => nodes[1 - place].iter_mut().for_each(|it| it.on_copy(&bytes)),
                Out::Attributed { group, source, message } => {
                    self.judge.on_attributed(&self.truth, (&group, &source), &message)
                }
                Out::Stored(message) => self.judge.on_stored(&self.truth, &message),
            }
        }
    }
}
