//! One node: the program's threads as steps in simulated time. Groups, sources, marks, and the code
//! between cluster and groups are the program's own; only its I/O is modelled.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use crossbeam::channel::{Receiver, unbounded};
use highlander::base::limits::{
    GOSSIP_SLEEP_MAX, LEAD_TRANSFER_MAX, MARKS_EVERY, SETTLE_MAX, SOURCES_MAX, STANDSTILL,
};
use highlander::base::time::{Millis, Nanos, UnixMillis};
use highlander::cluster::group_status::GroupLeader as Led;
use highlander::cluster::io::cluster_sync::ClusterSync;
use highlander::cluster::member::{
    ClusterMember, LeaseKind, MemberEffect as Follows, MemberSettings,
};
use highlander::cluster::message::ClusterMessage;
use highlander::cluster::node::Node as Identity;
use highlander::cluster::swim::OutgoingDatagram;
use highlander::election::expiry::Expiry;
use highlander::election::group_state::{GroupRegistry, GroupState};
use highlander::election::group_view::{Event, NodeRole, ReplayFrom};
use highlander::election::source::{GroupId, GroupName};
use highlander::election::thread_settings::ThreadSettings;
use highlander::handover::io::messages::CoreToCoordinator;
use highlander::handover::low_mark::MemoryPressure;
use highlander::handover::memory::HandoverMemory;
use highlander::handover::sample_filter::BodyReader;
use highlander::proxy::group_monitor::GroupMonitor;
use highlander::runtime::clock::Clock;
use highlander::runtime::log::{Format, Level, Log};
use highlander::wire::remote_write::series::SeriesHasher;
use highlander::wire::seal::Stamp;

use crate::cluster::coordinator::Coordinator;
use crate::cluster::message::Message;
use crate::cluster::mutation::Mutation;
use crate::cluster::plan::{Leased, Plan};
use crate::cluster::requests::Requests;

pub const EXPIRY: Expiry = Expiry { expiry: Millis(5_000), expiry_max: Millis(12_000) };
const TICK: u64 = 1000;

/// Effects of a node on the world.
#[derive(Debug)]
pub enum Out {
    Datagram(SocketAddr, Stamp, Vec<u8>),
    /// A message from one of its threads to another, on this channel.
    Message(usize, Message),
    /// A request for the endpoint; whether the node leads and may send.
    Job(u64, bool),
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

pub fn group_name() -> GroupName {
    GroupName { tenant: Box::default(), group: (*b"g").into() }
}

pub fn address(place: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, place as u8 + 1], 6746))
}

pub fn listen(place: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, place as u8 + 1], 9091))
}

pub fn place_of(address: SocketAddr) -> usize {
    match address.ip() {
        std::net::IpAddr::V4(ip) => usize::from(ip.octets()[3]) - 1,
        std::net::IpAddr::V6(_) => unreachable!("the simulation has none"),
    }
}

/// Only events that must never happen are printed.
fn log() -> Log {
    static LOG: OnceLock<Log> = OnceLock::new();
    LOG.get_or_init(|| Log::start(Level::Error, Format::Text).expect("a thread")).clone()
}

pub struct Node {
    pub place: usize,
    pub generation: u64,
    pub mutation: Mutation,
    pub cores: usize,
    pub groups: Arc<GroupRegistry>,
    pub member: ClusterMember,
    pub requests: Requests,
    pub coordinator: Coordinator,
    pub body_reader: BodyReader,
    pub outs: Vec<Out>,
    pub inbox: Vec<(Stamp, Vec<u8>)>,
    /// The simulated time, the same for all nodes.
    pub world: u64,
    /// The number of times that a series may have changed its replica.
    pub changes_max: usize,
    /// The last change of the promoted source.
    pub changed: u64,
    /// An operator wants another node to lead.
    is_to_give: bool,
    cluster_sync: ClusterSync,
    view_changes: Receiver<CoreToCoordinator>,
    monitors: BTreeMap<GroupId, GroupMonitor>,
    born: u64,
    drift: i64,
    skew: i64,
    window: Millis,
    sequence: u64,
    next_number: u64,
    next_look: Millis,
    next_release: Millis,
    next_tick: Millis,
    last_beat: Millis,
    distrust_until: Millis,
    /// The last plan of each group that was counted.
    counted: BTreeMap<GroupId, u64>,
}

impl Node {
    pub fn new(plan: &Plan, place: usize, generation: u64, born: u64, seed: u64) -> Node {
        let (coordinator, view_changes) = unbounded();
        let groups = Arc::new(GroupRegistry::new(plan.cores, SOURCES_MAX).without_leader());
        let window = Millis(plan.window);
        let now = Millis(1);
        let leases = match (plan.leased, plan.mutation) {
            (Leased::Not, _) | (_, Mutation::LeadWithoutLease) => LeaseKind::None,
            (Leased::ByMajority, _) => LeaseKind::Majority(plan.nodes),
        };
        let settle_max = match plan.mutation {
            Mutation::ClaimUnsettled => Millis(0),
            _ => SETTLE_MAX,
        };
        let me = Identity { address: address(place), generation: 1_700_000_000_000 + born };
        let setting = MemberSettings { me, listen: listen(place), leases, settle_max, seed };
        let peers: Vec<SocketAddr> = (0..plan.nodes).map(address).collect();
        Node {
            place,
            generation,
            mutation: plan.mutation,
            cores: plan.cores,
            member: ClusterMember::new(setting, &peers, now),
            requests: Requests::default(),
            coordinator: Coordinator::new(window),
            body_reader: BodyReader::new(SeriesHasher::new(seed), 1 << 20),
            outs: Vec::new(),
            inbox: Vec::new(),
            world: born,
            changes_max: 0,
            changed: born,
            is_to_give: false,
            cluster_sync: ClusterSync {
                groups: groups.clone(),
                mode: plan.mode,
                thread_settings: ThreadSettings {
                    hold_window: window,
                    ..ThreadSettings::default()
                }
                .shared(),
                memory: Arc::new(HandoverMemory::new(usize::MAX)),
                cores: Vec::new(),
                coordinator,
                // The program's clock starts here, so that no simulated time is before it.
                clock: Clock::start(),
                log: log(),
                counters: Arc::default(),
                known_groups: Default::default(),
                unregistered: Vec::new(),
                orphaned_groups: Vec::new(),
            },
            groups,
            view_changes,
            monitors: BTreeMap::new(),
            born,
            drift: plan.drifts[place],
            skew: plan.skews[place],
            window,
            sequence: 0,
            next_number: 0,
            next_look: now,
            next_release: now,
            next_tick: Millis(TICK),
            last_beat: now,
            distrust_until: Millis(0),
            counted: BTreeMap::new(),
        }
    }

    /// Time since the node started, by its own clock.
    pub fn now(&self) -> Millis {
        let past = (self.world - self.born) as i64;
        Millis(1 + (past + past * self.drift / 1000) as u64)
    }

    pub fn unix_now(&self) -> UnixMillis {
        UnixMillis(self.world as i64 + self.skew)
    }

    /// A number for the order of arrival.
    pub fn nanos(&mut self) -> Nanos {
        Nanos(self.now().0 * 1_000_000 + self.number() % 1_000_000)
    }

    pub fn nanos_at(&self, at: UnixMillis) -> Nanos {
        let ahead = i128::from(at.0) - i128::from(self.unix_now().0);
        let nanos = (i128::from(self.now().0) + ahead) * 1_000_000;
        Nanos(u64::try_from(nanos.max(0)).unwrap_or(u64::MAX))
    }

    pub fn number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    pub fn send(&mut self, channel: usize, message: Message) {
        self.outs.push(Out::Message(channel, message));
    }

    /// The view says that the node leads, and the node acts on it.
    pub fn leads(&self) -> bool {
        let groups = self.groups.all();
        let group = groups.get(&group_name());
        group.is_some_and(|group| group.may_send(|| self.now()))
    }

    /// Moves the lead to another node, as an operator does, once no hand-over is under way.
    pub fn give_away(&mut self) {
        self.is_to_give = true;
    }

    /// The cluster has given the node the lead: it may have no group yet.
    pub fn has_lead(&self) -> bool {
        let now = self.now();
        self.member.led_groups().any(|led| now < led.until)
    }

    /// Runs the gossip thread once.
    pub fn on_gossip(&mut self) {
        let now = self.now();
        for (stamp, payload) in std::mem::take(&mut self.inbox) {
            self.promise_otherwise(&payload);
            // Membership effects of earlier datagrams are dropped.
            let _ = self.member.on_datagram(stamp, &payload, now);
        }
        if now >= self.next_look {
            self.next_look = now.after(GOSSIP_SLEEP_MAX);
            self.cluster_sync.sync_groups(&mut self.member, now);
            if self.is_to_give && self.cluster_sync.is_group_steady(&group_name()) {
                self.is_to_give = false;
                self.member.transfer_lead(&group_name(), now.after(LEAD_TRANSFER_MAX), now);
            }
        }
        self.member.on_time(now);
        for outcome in self.member.take_effects() {
            if let Follows::LeaderChanged(group, lead, status) = outcome {
                self.on_led(&group, lead, status, now);
            }
        }
        self.cluster_sync.update_lease_ends(&self.member);
        if now >= self.next_release {
            self.next_release = now.after(MARKS_EVERY);
            // It raises the floor too.
            if self.mutation != Mutation::SkipFloor {
                self.cluster_sync.release_covered(&self.member);
            }
            self.release_alone();
        }
        let changes = self.member.take_changes();
        if !changes.is_empty() {
            self.cluster_sync.on_members(now);
        }
        for change in changes {
            if crate::cluster::world::is_traced() {
                println!("{}: node {} {change:?}", self.world, self.place);
            }
        }
        for OutgoingDatagram { to, payload } in self.member.take_datagrams() {
            // No tenants are simulated, and each datagram draws from the dice of all later faults.
            if !matches!(ClusterMessage::decode(&payload), Ok(ClusterMessage::ReadsUrlTenants(_))) {
                self.say(to, payload);
            }
        }
        self.forward_view_changes();
    }

    fn on_led(
        &mut self,
        group: &GroupName,
        lead: Led,
        mut status: Option<Box<highlander::cluster::group_status::GroupStatus>>,
        now: Millis,
    ) {
        if let Some(status) = &mut status {
            match self.mutation {
                Mutation::SkipFloor => status.low_mark = None,
                Mutation::RaiseFloor => {
                    status.low_mark = Some(self.unix_now().after(Millis(10_000)))
                }
                Mutation::ForgetPromoted => status.promoted = None,
                _ => {}
            }
        }
        if crate::cluster::world::is_traced() {
            println!("{}: node {} {lead:?} {status:?}", self.world, self.place);
        }
        self.cluster_sync.on_leader_changed(&self.member, group, lead, status, now);
        if self.mutation == Mutation::ForgetProgress
            && let Some(group) = self.groups.all().get(group)
        {
            group.set_progress(None);
        }
        self.forward_view_changes();
        self.wake();
    }

    fn say(&mut self, to: SocketAddr, payload: Vec<u8>) {
        self.sequence += 1;
        let stamp =
            Stamp { process: self.generation << 8 | self.place as u64, sequence: self.sequence };
        self.outs.push(Out::Datagram(to, stamp, payload));
    }

    /// Sends the changes of the groups to the coordinator.
    pub fn forward_view_changes(&mut self) {
        while let Ok(CoreToCoordinator::ViewChanged(group)) = self.view_changes.try_recv() {
            self.on_changed(&group);
        }
    }

    /// Tells the coordinator about a new view, as every publisher does.
    pub fn on_changed(&mut self, group: &Arc<GroupState>) {
        let view = **group.view();
        if let Some(plan) = view.closed_plan()
            && self.counted.insert(group.id, plan.epoch.0) != Some(plan.epoch.0)
        {
            self.changed = self.world;
            // A chain of sources may each fill a hole; any other change counts once.
            self.changes_max += match plan.replay_from {
                ReplayFrom::Successor => 1,
                ReplayFrom::All => group.sources().all.len().max(1),
            };
        }
        if crate::cluster::world::is_traced() {
            println!("{}: node {} {view:?}", self.world, self.place);
        }
        self.send(Message::CHANGES, Message::Changed(group.clone()));
    }

    fn promise_otherwise(&mut self, payload: &[u8]) {
        let (now, me) = (self.now(), self.member.me());
        let Ok(ClusterMessage::LeaseRequest(from, round, wanted)) = ClusterMessage::decode(payload)
        else {
            return;
        };
        let keys: Vec<_> = wanted.iter().map(|(key, _)| *key).collect();
        match self.mutation {
            Mutation::PromiseTwice => {
                self.say(from.address, ClusterMessage::LeaseGrant(me, round, keys).encode());
            }
            Mutation::ReleasePromises => {
                for place in 0..8 {
                    let other = Identity::with_address(address(place));
                    let round = highlander::cluster::lease::LeaseRequestId(u64::MAX);
                    let back = ClusterMessage::LeaseReturn(other, round, keys.clone());
                    self.sequence += 1;
                    let process = 1 << 40 | self.generation << 8 | self.place as u64;
                    let stamp = Stamp { process, sequence: self.sequence };
                    let _ = self.member.on_datagram(stamp, &back.encode(), now);
                }
            }
            _ => {}
        }
    }

    fn release_alone(&mut self) {
        if self.mutation == Mutation::ReleaseAlone {
            let groups = self.groups.all();
            for group in groups
                .values()
                .filter(|it| matches!(it.view().role, NodeRole::Mirror | NodeRole::LeaderGone))
            {
                group.marks.raise_release(self.unix_now().before(Millis(1000)));
            }
        }
    }

    /// Runs the ticker once, and the cores that it wakes.
    pub fn on_beat(&mut self) {
        let now = self.now();
        if now.since(self.last_beat) > STANDSTILL {
            self.distrust_until = now.after(Millis(2 * TICK));
        }
        self.last_beat = now;
        let is_tick = now >= self.next_tick;
        if is_tick {
            self.next_tick = now.after(Millis(TICK));
        }
        let groups: Vec<Arc<GroupState>> = self.groups.all().values().cloned().collect();
        for group in &groups {
            self.tick(group, now, is_tick);
        }
        if is_tick {
            self.monitors.retain(|id, _| groups.iter().any(|group| group.id == *id));
            self.groups.forget_unused();
        }
        for group in &groups {
            self.release_covered(group, now);
        }
        self.requests.forget(&groups);
        self.poll_handovers();
        self.wake();
    }

    fn tick(&mut self, group: &Arc<GroupState>, now: Millis, is_tick: bool) {
        let unix_now = self.unix_now();
        let monitor = self.monitors.entry(group.id).or_default();
        monitor.update(group, now, unix_now);
        monitor.update_progress(group, &EXPIRY, now);
        if is_tick {
            monitor.publish_silence_limits(group, &EXPIRY);
        }
        if now >= self.distrust_until {
            let beat = monitor
                .snapshot(**group.view(), None, now, unix_now)
                .check_replacement(&EXPIRY, None);
            self.publish(group, beat);
            if is_tick {
                let monitor = self.monitors.entry(group.id).or_default();
                let tick =
                    monitor.snapshot(**group.view(), None, now, unix_now).check_silence(&EXPIRY);
                self.publish(group, tick);
            }
        }
        let monitor = self.monitors.entry(group.id).or_default();
        let released = monitor.release(**group.view(), self.window, MemoryPressure::Low, unix_now);
        if let Some((mark, _)) = released {
            group.marks.raise_release(mark);
        }
        if is_tick {
            let promoted = group.view().promoted.map(|promoted| promoted.source);
            let candidates = monitor.candidates();
            group.forget(|source| {
                let candidate = candidates.iter().find(|it| it.heard.source == source.id);
                Some(source.id) != promoted
                    && candidate.is_none_or(|it| it.silence(now) >= EXPIRY.expiry_max)
            });
        }
    }

    pub fn publish(&mut self, group: &Arc<GroupState>, event: Option<(Event, Millis)>) {
        let Some((event, silence)) = event else { return };
        if group.on_event(event, silence).is_some() {
            if crate::cluster::world::is_traced() {
                println!("{}: node {} {event:?}", self.world, self.place);
            }
            self.on_changed(group);
        }
    }

    /// Releases covered requests on the cores, and reports their low marks.
    fn release_covered(&mut self, group: &Arc<GroupState>, now: Millis) {
        let (promoted, span) = (group.view().promoted, group.marks.low_mark_span());
        let mark = self.nanos_at(group.marks.release_before());
        for core in 0..self.cores {
            let kept = self.requests.kept(group, core);
            if let Some(promoted) = promoted {
                group.marks.set_core_low_mark(core, kept.low_mark(promoted.source, now, span));
            }
            kept.release(mark, drop);
        }
    }
}
