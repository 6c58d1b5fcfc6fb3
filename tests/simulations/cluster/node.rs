//! One node: the program's threads as steps in simulated time. Its gossip, routes, commits, ticker and
//! ledgers are the program's own; only sockets, disk and clocks are modelled.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use highlander::base::limits::{SETTLE_BY_NAME_MAX, SETTLE_MAX, SOURCES_MAX, STALL_THRESHOLD};
use highlander::base::time::{Millis, UnixMillis};
use highlander::cluster::io::cluster_sync::ClusterMode;
use highlander::cluster::io::gossip::Gossip;
use highlander::cluster::member::{ClusterMember, LeaseKind, MemberSettings};
use highlander::cluster::node::Node as Identity;
use highlander::cluster::swim::OutgoingDatagram;
use highlander::election::expiry::Expiry;
use highlander::election::group_state::{GroupRegistry, GroupState};
use highlander::election::source::SourceName;
use highlander::election::thread_settings::ThreadSettings;
use highlander::journal::outbox::BatchError;
use highlander::ledger::io::body_reader::BodyReader;
use highlander::ledger::io::context::Moment;
use highlander::ledger::io::registry::{LedgerHandle, LedgerRegistry};
use highlander::proxy::ticker::{Monitors, Ticker};
use highlander::runtime::clock::Clock;
use highlander::runtime::log::{Format, Level, Log};
use highlander::wire::remote_write::series::SeriesHasher;
use highlander::wire::seal::Stamp;

use crate::cluster::group::Group;
use crate::cluster::journal::{CopyId, Journal};
use crate::cluster::mutation::Mutation;
use crate::cluster::plan::{Leased, Plan};
use crate::cluster::record::News;
use crate::cluster::requests::Requests;
use crate::cluster::sender::Point;
use crate::cluster::world::{At, is_traced};
use crate::process::{self, LedgerTicks};
use crate::time::SimulatedTime;

pub const EXPIRY: Expiry = Expiry { expiry: Millis(5_000), expiry_max: Millis(12_000) };
pub const HOLD_WINDOW: Millis = Millis(30_000);
pub const GAP_WAIT: Millis = Millis(120_000);
const TICK: u64 = 1000;

/// Effects of a node on the world.
#[derive(Debug)]
pub enum Out {
    Datagram(SocketAddr, Stamp, Vec<u8>),
    /// The samples of a request for the endpoint, which may have to wait for its copy.
    Chosen(Group, u64, Vec<Point>),
    /// The job has a standby's late samples.
    LateFill(Group, u64),
    /// The request leaves, after so many milliseconds.
    Job(Group, u64, u64),
    Learned(Group, News),
    /// The process has taken it upon itself to deliver these samples.
    Held(Group, Vec<Point>),
    Copies(CopyId, Vec<u8>),
    Copied(At, CopyId, Result<(), BatchError>),
    Answer(Who, u16),
    /// The attempt of this number relays this request to the leader, at this address.
    Relay(u64, u64, SocketAddr, NodeConn),
    RelayAnswer(Relayed, u16),
    Close(SocketAddr, NodeConn),
    Violation(String),
}

/// An attempt of a source: its queue, its shard, and the attempt's number.
pub type Who = (usize, usize, u64);

/// A connection between nodes: the node that opened it, that node's generation, and a number there.
pub type NodeConn = (usize, u64, u64);

/// A relayed request: the node that relays it, that node's generation, and a number there.
pub type Relayed = (usize, u64, u64);

/// `pod` counts the replacements of the node at this place.
pub fn address(place: usize, pod: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, pod, place as u8 + 1], 6746))
}

pub fn place_of(address: SocketAddr) -> usize {
    match address.ip() {
        std::net::IpAddr::V4(ip) => usize::from(ip.octets()[3]) - 1,
        std::net::IpAddr::V6(_) => unreachable!("the simulation has none"),
    }
}

/// Without a trace, only events that must never happen are printed.
pub fn log() -> Log {
    static LOG: OnceLock<Log> = OnceLock::new();
    let level = if is_traced() { Level::Info } else { Level::Error };
    LOG.get_or_init(|| Log::start(level, Format::Text).expect("a thread")).clone()
}

pub struct Node {
    pub place: usize,
    pub generation: u64,
    pub mutation: Mutation,
    pub cores: usize,
    pub groups: Arc<GroupRegistry>,
    pub gossip: Gossip,
    pub requests: Requests,
    pub ledgers: Arc<LedgerRegistry>,
    pub journal: Journal,
    pub body_reader: BodyReader,
    pub outs: Vec<Out>,
    pub inbox: Vec<(Stamp, Vec<u8>)>,
    /// The simulated time, the same for all nodes.
    pub world: u64,
    pub is_mirror: bool,
    /// A planned stop has begun.
    pub is_terminated: bool,
    /// The node has left, takes no more requests, and ends when its ledgers allow it.
    pub is_draining: bool,
    ticker: Ticker,
    monitors: Monitors,
    ledger_ticks: LedgerTicks,
    wall_time: &'static SimulatedTime,
    born: u64,
    drift: i64,
    skew: i64,
    sequence: u64,
    next_number: u64,
    next_tick: Millis,
    last_core_tick: Millis,
    distrust_until: Millis,
}

impl Node {
    pub fn new(
        plan: &Plan,
        (place, pod): (usize, u8),
        generation: u64,
        born: u64,
        seed: u64,
    ) -> Node {
        let groups = Arc::new(GroupRegistry::new(plan.cores, SOURCES_MAX).without_leader());
        let settings = ThreadSettings {
            tick: Millis(TICK),
            expiry: EXPIRY,
            hold_window: HOLD_WINDOW,
            gap_wait: GAP_WAIT,
            is_mirror: plan.mode == ClusterMode::Mirror,
            ..ThreadSettings::default()
        };
        let hasher = SeriesHasher::new(plan.hash_seed);
        let ledgers = process::ledgers(&groups, settings, plan.memory, hasher.clone());
        let wall_time: &SimulatedTime = Box::leak(Box::new(SimulatedTime::at(0)));
        let clock = Clock::new(wall_time);
        let now = Millis(1);
        let leases = match (plan.leased, plan.mutation) {
            (Leased::Not, _) | (_, Mutation::LeadWithoutLease) => LeaseKind::None,
            (Leased::ByMajority, _) => LeaseKind::Majority(plan.nodes),
        };
        let settle_max = match plan.mutation {
            Mutation::ClaimUnsettled => Millis(0),
            _ => SETTLE_MAX,
        };
        let me = Identity {
            address: address(place, pod),
            generation: born.saturating_add_signed(plan.skews[place]),
        };
        let setting = MemberSettings {
            me,
            listen: SocketAddr::new(me.address.ip(), 9091),
            leases,
            settle_max,
            seed,
        };
        let peers: Vec<SocketAddr> = (0..plan.nodes).map(|it| address(it, 0)).collect();
        let member = ClusterMember::new(setting, &peers, now)
            .with_first_settle_max(plan.name_delay.map_or(settle_max, |_| SETTLE_BY_NAME_MAX));
        let gossip =
            Gossip::new(member, process::cluster_sync(&ledgers, plan.mode, clock), plan.has_copies);
        // The simulated storage has no queue.
        gossip.handle.set_delivering(true);
        Node {
            place,
            generation,
            mutation: plan.mutation,
            cores: plan.cores,
            gossip,
            requests: Requests::default(),
            journal: Journal::new(plan),
            body_reader: BodyReader::new(hasher, 1 << 20),
            outs: Vec::new(),
            inbox: Vec::new(),
            world: born,
            is_mirror: plan.mode == ClusterMode::Mirror,
            is_terminated: false,
            is_draining: false,
            ticker: process::ticker(&ledgers, clock),
            monitors: Monitors::new(&groups),
            groups,
            ledgers,
            ledger_ticks: LedgerTicks::default(),
            wall_time,
            born,
            drift: plan.drifts[place],
            skew: plan.skews[place],
            sequence: 0,
            next_number: 0,
            next_tick: Millis(TICK),
            last_core_tick: now,
            distrust_until: Millis(0),
        }
    }

    /// Time since the node started, by its own clock.
    pub fn now(&self) -> Millis {
        let past = (self.world - self.born) as i64;
        Millis(1 + (past + past * self.drift / 1000) as u64)
    }

    pub fn unix_now(&self) -> UnixMillis {
        UnixMillis(self.world as i64 + self.skew + self.wall_time.stepped_ms())
    }

    pub fn moment(&self) -> Moment {
        Moment { now: self.now(), unix_now: self.unix_now() }
    }

    /// Sets the clocks before a step.
    pub fn enter(&mut self, world: u64) {
        self.world = world;
        self.wall_time.advance_to(world.saturating_add_signed(self.skew) * 1_000_000);
    }

    pub fn step_clock(&self, ms: i64) {
        self.wall_time.step(ms);
    }

    /// Keeps the records of one millisecond in order.
    pub fn pass_nanosecond(&self) {
        self.wall_time.pass(1);
    }

    pub fn clock(&self) -> Clock {
        self.ticker.clock
    }

    pub fn number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    /// Returns the first seat of a group.
    pub fn group(&self, group: Group) -> Option<Arc<GroupState>> {
        let all = self.groups.all();
        all.values().find(|it| it.parent_group.is_none() && Group::of(&it.name) == group).cloned()
    }

    /// The view says that the node leads, and the node acts on it.
    pub fn leads(&self, group: Group) -> bool {
        self.group(group).is_some_and(|group| group.may_send(|| self.now()))
    }

    /// Returns the promoted replica of each of a group's seats.
    pub fn promoted(&self, group: Group) -> Vec<usize> {
        let seats = self.group(group).map(|it| self.groups.seats_of(&it)).unwrap_or_default();
        let name = |seat: &Arc<GroupState>| match seat.source_name(seat.view().promoted?.source)? {
            SourceName::Named(name) => Some(usize::from(name[0] - b'a')),
            SourceName::Address(..) | SourceName::Connection(..) => None,
        };
        seats.iter().filter_map(name).collect()
    }

    /// Gives up the main group's refused samples, as an operator does.
    pub fn skip(&mut self) {
        if let Some(group) = self.group(Group::Main) {
            self.ledgers.of(&group).ledger.lock_blocking().skip(self.moment());
        }
    }

    /// Moves the main group's lead to another node, as an operator does.
    pub fn give_away(&mut self) {
        self.gossip.handle.request_lead_transfer(Group::Main.name());
    }

    /// Begins a planned stop.
    pub fn terminate(&mut self) {
        self.is_terminated = true;
        self.gossip.leave(self.now());
    }

    /// Returns whether a planned stop has come to its end, and tells the other nodes then.
    pub fn has_stopped(&mut self) -> bool {
        let is_done = |it: &Arc<LedgerHandle>| {
            let mut ledger = it.ledger.lock_blocking();
            ledger.on_draining();
            !ledger.has_untransferred()
        };
        let is_idle = self.requests.received.is_empty() && self.requests.jobs.is_empty();
        let has_stopped = self.is_draining && self.ledgers.all().values().all(is_done) && is_idle;
        if has_stopped {
            let datagrams = self.gossip.last_turn(self.now());
            self.say(datagrams);
        }
        has_stopped
    }

    pub fn steps(&self, group: Group) -> u64 {
        let all = self.ledgers.all();
        let own = all.values().filter(|it| Group::of(&it.group.name) == group);
        own.map(|it| it.ledger.lock_blocking().ledger.work_done()).sum()
    }

    /// The cluster has given the node the lead: it may have no group yet.
    pub fn has_lead(&self, group: Group) -> bool {
        let now = self.now();
        self.gossip.member.led_groups().any(|led| Group::of(led.group) == group && now < led.until)
    }

    /// Runs the gossip thread once.
    pub fn on_gossip(&mut self) {
        let now = self.now();
        for (stamp, payload) in std::mem::take(&mut self.inbox) {
            let payload = self.mutate_datagram(payload);
            // A datagram that the network has doubled is refused.
            let _ = self.gossip.member.on_datagram(stamp, &payload, now);
        }
        let roles = |node: &Node| Group::ALL.map(|it| node.group(it).map(|it| it.view().role));
        let before = roles(self);
        let datagrams = self.gossip.turn(now);
        let after = roles(self);
        self.mutate_groups(before);
        self.is_draining |= self.gossip.has_left(now);
        if after != before {
            if is_traced() {
                println!("{}: node {} is {after:?}", self.world, self.place);
            }
            self.wake();
        }
        self.say(datagrams);
    }

    pub fn say(&mut self, datagrams: Vec<OutgoingDatagram>) {
        for OutgoingDatagram { to, payload } in datagrams {
            let stamp = self.stamp();
            self.outs.push(Out::Datagram(to, stamp, payload));
        }
    }

    pub fn stamp(&mut self) -> Stamp {
        self.sequence += 1;
        Stamp { process: self.generation << 8 | self.place as u64, sequence: self.sequence }
    }

    pub fn visit_all(&mut self) {
        self.ledger_ticks.visit_all(&self.groups);
    }

    /// Runs the ticker once, and the cores that it wakes.
    pub fn on_tick_100ms(&mut self) {
        let now = self.now();
        if now.since(self.last_core_tick) > STALL_THRESHOLD {
            self.distrust_until = now.after(Millis(2 * TICK));
        }
        self.last_core_tick = now;
        let is_tick = now >= self.next_tick;
        if is_tick {
            self.next_tick = now.after(Millis(TICK));
        }
        let epochs = is_traced()
            .then(|| Group::ALL.map(|it| (it, self.group(it).map(|it| it.view().epoch))));
        self.ticker.tick_100ms(&mut self.monitors, now, now >= self.distrust_until, is_tick);
        for (group, before) in epochs.into_iter().flatten() {
            if let Some(seat) = self.group(group).filter(|it| before != Some(it.view().epoch)) {
                println!("{}: node {} {group:?} {:?}", self.world, self.place, seat.view());
            }
        }
        self.journal.on_tick_100ms(now);
        let (at, mut ticks) = (self.moment(), std::mem::take(&mut self.ledger_ticks));
        ticks.run(&self.ledgers.clone(), now, |shared| {
            shared.ledger.lock_blocking().on_tick(&self.ticker.counters, at);
            self.send_due(shared);
            shared.run_jobs(&mut self.body_reader, &self.ticker.counters, now);
            self.transfer(shared);
        });
        self.ledger_ticks = ticks;
        for shared in self.ledgers.all().values().filter(|_| is_tick) {
            shared.ledger.lock_blocking().assert_invariants();
        }
        self.gossip.member.leadership().assert_invariants();
        self.answer_paced();
        self.wake();
    }
}
