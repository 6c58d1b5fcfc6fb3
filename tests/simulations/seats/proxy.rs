//! The program without its sockets: all that decides about a request is its own.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use crossbeam::channel::Receiver;
use highlander::base::limits::PARK_MAX;
use highlander::base::time::{Millis, UnixMillis};
use highlander::cluster::io::cluster_sync::{ClusterMode, ClusterSync};
use highlander::election::group_state::{GroupRegistry, GroupState};
use highlander::election::group_view::{Event, HandoverSide, RouteDecision};
use highlander::election::source::{GroupId, GroupName, Payload, SourceName, Weight};
use highlander::election::source_state::{AnswerEffect, SourceState};
use highlander::election::thread_settings::ThreadSettings;
use highlander::election::timestamp_sampler::TimestampSampler;
use highlander::handover::history::HandoverHistory;
use highlander::handover::io::census_taker::CensusTaker;
use highlander::handover::io::coordinator::{GroupHandovers, HandoverCoordinator, channel};
use highlander::handover::io::messages::{self, CoordinatorToCore, CoreMailbox, CoreToCoordinator};
use highlander::handover::io::replay_buffer::{GroupBuffer, ReplayBuffer};
use highlander::handover::io::window_learner::WindowLearner;
use highlander::handover::kept_requests::{DeliveryOutcome, KeptRequest, SentRequest};
use highlander::handover::memory::{HandoverMemory, MemoryShare};
use highlander::handover::procedure::{FilterVerdict, LiveRequestId};
use highlander::handover::replay_dispatch::ReplayId;
use highlander::handover::sample_filter::BodyReader;
use highlander::journal::io::recovery::HoldDirSettings;
use highlander::proxy::group_monitor::GroupMonitor;
use highlander::proxy::ticker::Ticker;
use highlander::runtime::buffers::BodyPool;
use highlander::runtime::clock::Clock;
use highlander::runtime::log::{Format, Level, Log};
use highlander::runtime::metrics::Counters;
use highlander::wire::remote_write::encoding::Decoder;
use highlander::wire::remote_write::replica_labels::ReplicaLabels;
use highlander::wire::remote_write::series::SeriesHasher;
use highlander::wire::remote_write::snappy::BlockEncoder;
use highlander::wire::remote_write::write_request::WriteRequest;

use crate::queue::disk::SimDisk;
use crate::seats::journal::{DueAnswer, Journal};
use crate::seats::lead::Lead;
use crate::seats::mutation::Mutation;
use crate::seats::plan::{Naming, Plan};
use crate::seats::world::is_traced;
use crate::times::{first_of, first_sample_of, span_of};

/// Member, shard, number of the attempt.
pub type Who = (usize, usize, u64);

struct Core {
    buffer: ReplayBuffer,
    mailbox: Arc<CoreMailbox>,
    counters: Counters,
}

/// The connection of one shard.
struct Connection {
    core: usize,
    name: SourceName,
    weight: Weight,
    resolved: Option<Rc<Resolved>>,
    sampler: TimestampSampler,
}

struct Resolved {
    group: Arc<GroupState>,
    source: Arc<SourceState>,
    buffer: Rc<GroupBuffer>,
}

/// A request that has been read and not been answered.
struct Open {
    who: Who,
    request: WriteRequest,
    since: u64,
    first: Option<UnixMillis>,
    is_held: bool,
}

/// A request on its way to the storage.
struct Job {
    request: WriteRequest,
    why: Why,
    due: Option<DueAnswer>,
}

enum Why {
    Forwarded { core: usize, open: u64, to: Rc<Resolved> },
    Filtered { core: usize, open: u64, to: Rc<Resolved>, id: LiveRequestId },
    Replayed { id: ReplayId, core: usize, group: Arc<GroupState> },
}

pub struct Proxy {
    mutation: Mutation,
    nanos: &'static AtomicU64,
    clock: Clock,
    groups: Arc<GroupRegistry>,
    log: Log,
    ticker: Ticker,
    monitors: HashMap<GroupId, GroupMonitor>,
    ticked: u64,
    /// `None`: it is in no cluster.
    lead: Option<Lead>,
    journal: Option<Journal>,
    coordinator: HandoverCoordinator,
    handovers: GroupHandovers,
    inbox: Receiver<CoreToCoordinator>,
    cores: Vec<Core>,
    replica_labels: Arc<ReplicaLabels>,
    tools: (Decoder, BlockEncoder),
    connections: BTreeMap<(usize, usize), Connection>,
    open: BTreeMap<u64, Open>,
    /// With their cores, and the sources that wait.
    parked: Vec<(u64, usize, Arc<SourceState>)>,
    asked: BTreeMap<LiveRequestId, (u64, Rc<Resolved>)>,
    jobs: BTreeMap<u64, Job>,
    next: u64,
    traced: BTreeMap<String, String>,
    pub jobs_out: VecDeque<u64>,
    pub answers_out: VecDeque<(Who, u16)>,
}

fn log() -> Log {
    static LOG: OnceLock<Log> = OnceLock::new();
    let level = if is_traced() { Level::Info } else { Level::Error };
    LOG.get_or_init(|| Log::start(level, Format::Text).expect("a thread")).clone()
}

fn simulated_nanos() -> &'static AtomicU64 {
    thread_local! {
        static NANOS: &'static AtomicU64 = Box::leak(Box::default());
    }
    NANOS.with(|nanos| *nanos)
}

impl Proxy {
    pub fn new(plan: &Plan, disk: &SimDisk, now: u64) -> Proxy {
        let nanos = simulated_nanos();
        nanos.store(now * 1_000_000, Ordering::Relaxed);
        let (clock, log) = (Clock::simulated(nanos), log());
        let groups = GroupRegistry::new(plan.cores, 100);
        let groups = Arc::new(if plan.has_lease { groups.without_leader() } else { groups });
        let memory = Arc::new(HandoverMemory::new(plan.hold_bytes));
        let (to_coordinator, inbox) = channel();
        let has_replica_labels = plan.naming == Naming::ReplicaLabels;
        let mut settings = ThreadSettings { has_replica_labels, ..ThreadSettings::default() };
        if plan.mutation == Mutation::IgnoreCoverage {
            settings.coverage_min = 0;
        }
        let settings = settings.shared();
        let counters = || Arc::new(Counters::of_endpoints(1));
        let new_core = |core| {
            // Nobody reads what wakes a core.
            let (waker, _) = UnixStream::pair().expect("a pair of sockets");
            let share = MemoryShare::new(memory.clone());
            let (pool, coordinator) = (BodyPool::new(0), to_coordinator.clone());
            Core {
                buffer: ReplayBuffer::new(core, share, pool, coordinator, clock),
                mailbox: Arc::new(CoreMailbox::new(waker)),
                counters: Counters::of_endpoints(1),
            }
        };
        let cores: Vec<Core> = (0..plan.cores).map(new_core).collect();
        let mailboxes: Vec<Arc<CoreMailbox>> = cores.iter().map(|it| it.mailbox.clone()).collect();
        let census_taker = CensusTaker::new(
            groups.clone(),
            mailboxes.clone(),
            to_coordinator.clone(),
            log.clone(),
        );
        let cluster_sync = ClusterSync {
            groups: groups.clone(),
            mode: ClusterMode::Relay,
            thread_settings: settings.clone(),
            memory: memory.clone(),
            cores: mailboxes.clone(),
            coordinator: to_coordinator.clone(),
            clock,
            log: log.clone(),
            counters: counters(),
            known_groups: Arc::default(),
            unregistered: Vec::new(),
            orphaned_groups: Vec::new(),
        };
        let coordinator = HandoverCoordinator {
            cores: mailboxes,
            settings: settings.clone(),
            body_reader: BodyReader::new(SeriesHasher::new(1), 1 << 20),
            census_taker,
            window_learner: WindowLearner::new(groups.clone(), memory.clone(), log.clone()),
            memory_share: MemoryShare::new(memory.clone()),
            history: Arc::new(HandoverHistory::default()),
            clock,
            log: log.clone(),
            counters: counters(),
        };
        let ticker = Ticker {
            cores: Vec::new(),
            groups: groups.clone(),
            clock,
            log: log.clone(),
            counters: counters(),
            settings: settings.load_full(),
            shared_settings: settings,
            memory,
            coordinator: to_coordinator,
            state_file: None,
        };
        let labels: &[String] = match has_replica_labels && plan.mutation != Mutation::KeepLabels {
            true => &["prometheus_replica".to_owned()],
            false => &[],
        };
        let replica_labels = Arc::new(ReplicaLabels::new(labels));
        let journal = plan.hold_dir_bytes.map(|bytes_max| {
            let settings = HoldDirSettings {
                bytes_max,
                memory_bytes_max: plan.hold_bytes,
                cores: plan.cores,
                replica_labels: replica_labels.clone(),
            };
            let (journal, found) = Journal::open(disk, &settings, &groups, clock, plan.mutation);
            found.into_iter().for_each(|message| cores[0].mailbox.send(message));
            cluster_sync.resume_alone(clock.now());
            journal
        });
        Proxy {
            mutation: plan.mutation,
            nanos,
            clock,
            groups,
            log,
            ticker,
            monitors: HashMap::new(),
            ticked: 0,
            lead: plan.has_lease.then(|| Lead::new(cluster_sync)),
            coordinator,
            handovers: GroupHandovers::default(),
            inbox,
            cores,
            replica_labels,
            journal,
            tools: Default::default(),
            connections: BTreeMap::new(),
            open: BTreeMap::new(),
            parked: Vec::new(),
            asked: BTreeMap::new(),
            jobs: BTreeMap::new(),
            // Jobs of the process before may still be on the agenda.
            next: now << 32,
            traced: BTreeMap::new(),
            jobs_out: VecDeque::new(),
            answers_out: VecDeque::new(),
        }
    }

    /// Sets the clock. No two moments are the same.
    pub fn set_now(&mut self, now: u64) {
        let before = self.nanos.load(Ordering::Relaxed);
        self.nanos.store((now * 1_000_000).max(before + 1), Ordering::Relaxed);
    }

    pub fn groups(&self) -> &GroupRegistry {
        &self.groups
    }

    /// Bytes of `--hold-memory` that requests take.
    pub fn memory_taken(&self) -> usize {
        self.ticker.memory.taken_by_requests()
    }

    /// Gives this proxy the right to lead, or takes it away.
    pub fn set_lease_granted(&mut self, is_granted: bool) {
        if let Some(lead) = &mut self.lead {
            lead.is_granted = is_granted;
            lead.on_beat(self.clock.now());
        }
    }

    /// True while held requests go out: not everything is stored yet.
    pub fn is_replaying(&self) -> bool {
        self.groups.all().values().any(|group| group.view().closed_plan().is_some())
    }

    /// True while it is not known whose replica a standby is.
    pub fn has_unplaced(&self) -> bool {
        let is_unplaced = |group: &GroupState, it: &SourceState| {
            !it.is_forgotten() && group.unplaced().contains(&it.id)
        };
        self.groups
            .all()
            .values()
            .any(|group| group.sources().all.iter().any(|it| is_unplaced(group, it)))
    }

    /// A member has opened the connection of a shard.
    pub fn connect(&mut self, member: usize, shard: usize, plan: &Plan) {
        if self.connections.contains_key(&(member, shard)) {
            return;
        }
        let name = format!("prometheus-{member}").into_bytes().into();
        let weight = Weight(plan.members[member].weight);
        let name = match plan.naming {
            Naming::ReplicaLabels | Naming::Names => SourceName::Named(name),
            Naming::UnknownLabels | Naming::Addresses => {
                let seen = if plan.has_one_address { 0 } else { member };
                SourceName::Address(address(seen).ip(), weight)
            }
        };
        let core = (member * 7 + shard) % self.cores.len();
        let sampler = TimestampSampler::default();
        let connection = Connection { core, name, weight, resolved: None, sampler };
        self.connections.insert((member, shard), connection);
    }

    /// All connections of a member have ended.
    pub fn disconnect(&mut self, member: usize) {
        let is_its = |connection: &(usize, usize)| connection.0 == member;
        let ended: Vec<(usize, usize)> = self.connections.keys().copied().filter(is_its).collect();
        for key in ended {
            let connection = self.connections.remove(&key);
            if let Some(resolved) = connection.and_then(|it| it.resolved) {
                resolved.source.detach();
            }
        }
    }

    /// Takes a request that has been read whole.
    pub fn on_request(&mut self, who: Who, request: &WriteRequest, now: u64) {
        if !self.connections.contains_key(&(who.0, who.1)) {
            return;
        }
        let request = self.with_replica_labels(request);
        let Some(to) = self.resolve(who) else { return self.answers_out.push_back((who, 503)) };
        to.source.on_heard(self.core_of(who), self.clock.now());
        to.source.on_remote_write();
        to.source.on_body(self.core_of(who), request.body().len());
        // The first route may be another after the samples have been looked at.
        self.decide(who, &to);
        let first = self.sample(who, &to, &request, now);
        self.next += 1;
        let open = Open { who, request, since: now, first, is_held: false };
        self.open.insert(self.next, open);
        // Like the first one on each connection. Sent again, it may keep them.
        if who.2.is_multiple_of(4) {
            self.take_out_replica_labels(self.next);
        }
        self.follow(self.next);
    }

    /// Declares the labels that the request may still have: it is held as it came.
    fn with_replica_labels(&self, request: &WriteRequest) -> WriteRequest {
        match self.replica_labels.is_empty() {
            true => request.clone(),
            false => request.clone().with_replica_labels(self.replica_labels.clone()),
        }
    }

    fn take_out_replica_labels(&mut self, number: u64) {
        let Some(open) = self.open.get_mut(&number) else { return };
        let (decoder, encoder) = &mut self.tools;
        let without = open.request.without_replica_labels(decoder, encoder, 1 << 20);
        if let Some(request) = without.expect("it is readable") {
            open.request = request;
        }
    }

    fn core_of(&self, (member, shard, _): Who) -> usize {
        self.connections.get(&(member, shard)).map_or(0, |connection| connection.core)
    }

    /// The source of a connection, looked up again after it has moved.
    fn resolve(&mut self, (member, shard, _): Who) -> Option<Rc<Resolved>> {
        let connection = self.connections.get_mut(&(member, shard))?;
        if let Some(moved) = connection.resolved.take_if(|it| !it.source.is_in(it.group.id)) {
            moved.source.detach();
        }
        if connection.resolved.is_none() {
            let (name, weight) = (&connection.name, connection.weight);
            let attached = self.groups.attach(&GroupName::default(), name, weight, address(member));
            let (group, source) = attached.ok()?;
            let buffer = self.cores[connection.core].buffer.group_buffer(&group);
            connection.resolved = Some(Rc::new(Resolved { group, source, buffer }));
        }
        connection.resolved.clone()
    }

    fn publish(&self, group: &Arc<GroupState>, event: Event) {
        let coordinator = &self.ticker.coordinator;
        messages::publish(&self.groups, &self.log, coordinator, group, event, Millis(0));
    }

    fn decide(&self, (member, ..): Who, to: &Resolved) -> RouteDecision {
        let heard = to.source.heard();
        let judge = || to.group.view().judge(to.source.id, heard.weight, Payload::RemoteWrite);
        match judge() {
            RouteDecision::Elect
                if self.mutation != Mutation::ElectAtOnce
                    && self.groups.awaits_place(&to.group, &to.source) =>
            {
                RouteDecision::Hold
            }
            RouteDecision::Elect => {
                let heard = highlander::election::group_view::HeardSource {
                    address: address(member),
                    payload: Payload::RemoteWrite,
                    ..heard
                };
                self.publish(&to.group, Event::Heard(heard));
                judge()
            }
            route => route,
        }
    }

    /// Looks at the timestamps of a request, if one is due.
    fn sample(
        &mut self,
        who: Who,
        to: &Resolved,
        request: &WriteRequest,
        now: u64,
    ) -> Option<UnixMillis> {
        let connection = self.connections.get_mut(&(who.0, who.1))?;
        let (now, unix_now) = (Millis(now), UnixMillis(now as i64));
        if !connection.sampler.is_due(now) {
            return None;
        }
        let (first, series) = first_sample_of(request)?;
        let depth = connection.sampler.on_first(first, to.source.behind_max(), now, unix_now);
        let span = span_of(request, depth);
        let (ends, gap) = match span {
            Some(span) => {
                let gap = (Millis(span.gap_ms), UnixMillis(span.gap_to_ms));
                ((UnixMillis(span.oldest_ms), UnixMillis(span.newest_ms)), Some(gap))
            }
            None => ((first, first), None),
        };
        series.into_iter().for_each(|it| to.source.on_first_series(it, first));
        let has_hole = to.group.on_samples(&to.source, connection.core, ends, gap);
        to.source.on_clock_reading(connection.core, ends.1, unix_now);
        if has_hole {
            self.publish(&to.group, Event::HoleSuspected(to.source.id));
        }
        Some(ends.0)
    }

    /// Follows the route of an open request.
    fn follow(&mut self, number: u64) {
        let Some(who) = self.open.get(&number).map(|open| open.who) else { return };
        let connection = self.connections.get(&(who.0, who.1));
        let Some(to) = connection.and_then(|connection| connection.resolved.clone()) else {
            // Its sender is gone.
            self.open.remove(&number);
            return;
        };
        let core = self.core_of(who);
        let route = self.decide(who, &to);
        if !matches!(route, RouteDecision::Hold | RouteDecision::Park) {
            self.take_out_replica_labels(number);
        }
        match route {
            RouteDecision::Forward
                if !self.cores[core]
                    .buffer
                    .may_forward(&to.buffer, &self.open[&number].request) =>
            {
                self.answer(number, 503)
            }
            RouteDecision::Forward => {
                let open = &self.open[&number];
                let (request, first) = (open.request.clone(), open.first);
                self.cores[core].buffer.on_sent(&to.buffer, &to.source, first);
                to.source.on_sent(core);
                self.start(request, Why::Forwarded { core, open: number, to });
            }
            RouteDecision::Hold => {
                let status = if self.hold(number, core, &to) { 204 } else { 503 };
                self.answer(number, status);
            }
            RouteDecision::Park => {
                to.source.on_sent(core);
                self.parked.push((number, core, to.source.clone()));
            }
            RouteDecision::Filter(side) => {
                if side == HandoverSide::Old && !self.hold(number, core, &to) {
                    return self.answer(number, 503);
                }
                to.source.on_sent(core);
                self.next += 1;
                let id = LiveRequestId { core, number: self.next };
                let request = self.open[&number].request.clone();
                let message = CoreToCoordinator::LiveRequest(to.group.clone(), id, side, request);
                self.asked.insert(id, (number, to));
                self.cores[core].buffer.tell_coordinator(message);
            }
            RouteDecision::Relay(_) => unreachable!("there is one node"),
            RouteDecision::Elect | RouteDecision::AnswerOnly => self.answer(number, 503),
        }
    }

    fn hold(&mut self, number: u64, core: usize, to: &Resolved) -> bool {
        let Some(open) = self.open.get_mut(&number) else { return false };
        if !open.is_held && to.source.is_in(to.group.id) {
            let (buffer, request) = (&self.cores[core].buffer, &open.request);
            let has_room = buffer.has_room_for(&to.buffer, &to.source, request);
            if !has_room && self.mutation == Mutation::DropWithoutRoom {
                return true;
            }
            open.is_held = (has_room || self.mutation == Mutation::HoldWithoutRoom)
                && self
                    .journal
                    .as_mut()
                    .is_none_or(|it| it.on_held(core, &to.group, &to.source, request));
            if open.is_held {
                buffer.hold(&to.buffer, &to.source, request.clone());
            }
        }
        open.is_held
    }

    fn start(&mut self, request: WriteRequest, why: Why) {
        self.next += 1;
        let (core, seat) = match &why {
            Why::Forwarded { core, to, .. } | Why::Filtered { core, to, .. } => (*core, &to.group),
            Why::Replayed { core, group, .. } => (*core, group),
        };
        let due = self.journal.as_mut().and_then(|it| it.on_sent(core, seat, &request));
        self.jobs.insert(self.next, Job { request, why, due });
        self.jobs_out.push_back(self.next);
    }

    fn answer(&mut self, number: u64, status: u16) {
        let Some(open) = self.open.remove(&number) else { return };
        let connection = self.connections.get(&(open.who.0, open.who.1));
        if let Some(to) = connection.and_then(|connection| connection.resolved.as_ref()) {
            let effect = AnswerEffect::of_status(status);
            to.source.on_answered(self.core_of(open.who), self.clock.now(), effect);
        }
        self.answers_out.push_back((open.who, status));
    }

    pub fn request_of(&self, job: u64) -> Option<&WriteRequest> {
        self.jobs.get(&job).map(|job| &job.request)
    }

    /// For a trace.
    pub fn why(&self, job: u64) -> &'static str {
        match self.jobs.get(&job).map(|job| &job.why) {
            Some(Why::Forwarded { .. }) => "forwarded",
            Some(Why::Filtered { .. }) => "filtered",
            Some(Why::Replayed { .. }) => "replayed",
            None => "gone",
        }
    }

    /// The storage has answered.
    pub fn on_returned(&mut self, job: u64, outcome: DeliveryOutcome) {
        let Some(Job { request, why, due }) = self.jobs.remove(&job) else { return };
        if let Some((journal, due)) = self.journal.as_mut().zip(due)
            && outcome.is_certain()
        {
            journal.on_answered(&due);
        }
        let status = if outcome.is_certain() { 204 } else { 503 };
        match why {
            Why::Forwarded { core, open, to } => {
                let first_sample = self.open.get(&open).and_then(|open| open.first);
                let kept = KeptRequest { arrived: self.clock.nanos(), request };
                let sent = SentRequest { kept, first_sample };
                let Core { buffer, counters, .. } = &self.cores[core];
                buffer.on_forwarded(&to.buffer, &to.source, sent, outcome, counters, first_of);
                to.source.on_returned(core);
                self.answer(open, status);
            }
            Why::Filtered { core, open, to, id } => {
                let done = CoreToCoordinator::LiveRequestDone(to.group.clone(), id, outcome);
                self.cores[core].buffer.tell_coordinator(done);
                to.source.on_returned(core);
                self.answer(open, status);
            }
            Why::Replayed { id, core, group } => {
                let sent = CoreToCoordinator::ReplaySent(group, id, outcome, 0);
                self.cores[core].buffer.tell_coordinator(sent);
            }
        }
    }

    /// The coordinator was told something.
    pub fn has_news(&self) -> bool {
        !self.inbox.is_empty()
    }

    /// The coordinator takes in what it was told. True: it has more to do at once.
    pub fn on_coordinator(&mut self) -> bool {
        while let Ok(message) = self.inbox.try_recv() {
            if self.mutation == Mutation::ListNothing
                && let CoreToCoordinator::Listed(..) = message
            {
                continue;
            }
            self.coordinator.on_message(&mut self.handovers, message);
        }
        self.coordinator.work(&mut self.handovers)
    }

    pub fn cores(&self) -> usize {
        self.cores.len()
    }

    /// A core takes in what it was told, and wakes its tasks.
    pub fn on_core(&mut self, core: usize, now: u64) {
        while let Some(message) = self.cores[core].mailbox.take() {
            self.on_message(core, message);
        }
        if self.parked.is_empty() {
            return;
        }
        let parked = std::mem::take(&mut self.parked).into_iter();
        let (woken, others) = parked.partition(|(_, of, _)| *of == core);
        self.parked = others;
        for (number, _, source) in woken {
            source.on_returned(core);
            match self.open.get(&number) {
                Some(open) if now >= open.since + PARK_MAX.0 => self.answer(number, 503),
                _ => self.follow(number),
            }
        }
    }

    fn on_message(&mut self, core: usize, message: CoordinatorToCore) {
        let buffer = &self.cores[core].buffer;
        match message {
            CoordinatorToCore::Gather(group, epoch, wanted) => {
                buffer.on_gather(&group, epoch, wanted);
            }
            CoordinatorToCore::Replayed(group, to) => buffer.on_replayed(&group, to),
            CoordinatorToCore::List(group, source) => buffer.on_list(&group, source),
            CoordinatorToCore::Inherit(group, source, found, at) => {
                buffer.inherit(&group, source, found, at)
            }
            CoordinatorToCore::Move { .. } if self.mutation == Mutation::ForgetHeld => {}
            CoordinatorToCore::Move { source, from, to } => buffer.on_move(source, &from, &to),
            CoordinatorToCore::Send(group, id, request) => {
                self.start(request, Why::Replayed { id, core, group });
            }
            CoordinatorToCore::Verdict(group, id, verdict) => self.on_verdict(group, id, verdict),
        }
    }

    fn on_verdict(&mut self, group: Arc<GroupState>, id: LiveRequestId, verdict: FilterVerdict) {
        let unsent = |group| CoreToCoordinator::LiveRequestDone(group, id, DeliveryOutcome::Unsent);
        let buffer = &self.cores[id.core].buffer;
        let Some((number, to)) = self.asked.remove(&id) else {
            return buffer.tell_coordinator(unsent(group));
        };
        let Some(open) = self.open.get(&number) else {
            to.source.on_returned(id.core);
            return buffer.tell_coordinator(unsent(group));
        };
        let part = match verdict {
            FilterVerdict::Unchanged => open.request.clone(),
            FilterVerdict::Changed(part) => part,
            FilterVerdict::Covered => {
                to.source.on_returned(id.core);
                return self.answer(number, 204);
            }
            FilterVerdict::NotOpen => {
                to.source.on_returned(id.core);
                return self.follow(number);
            }
        };
        self.start(part, Why::Filtered { core: id.core, open: number, to, id });
    }

    /// Prints each group whose sources have changed since the last call.
    pub fn trace(&mut self, now: u64) {
        for group in self.groups.all().values() {
            let view = **group.view();
            let name_of = |id| group.source_name(id).map_or("-".into(), |name| name.to_string());
            let promoted = view.promoted.map(|it| name_of(it.source));
            let all = group
                .sources()
                .all
                .iter()
                .map(|it| (name_of(it.id), it.is_placed()))
                .collect::<Vec<_>>();
            let candidates = self.monitors.get(&group.id).map_or(&[][..], GroupMonitor::candidates);
            let holes = candidates
                .iter()
                .map(|it| it.continuity)
                .map(|it| (it.hole_from(), it.whole_since(), it.back_from(), it.is_missed()));
            let holes: Vec<_> = holes.collect();
            let text = format!("{promoted:?} {:?} {all:?} {holes:?}", view.stage);
            let name = String::from_utf8_lossy(&group.name.group).into_owned();
            if self.traced.get(&name) != Some(&text) {
                println!(
                    "{now}: group '{name}': {text} {:?} low {:?}",
                    group.progress(),
                    group.marks.low_mark()
                );
                self.traced.insert(name, text);
            }
        }
    }

    /// The ticker looks at all groups, and the cores release what is covered.
    pub fn on_beat(&mut self, now: u64) {
        if is_traced() {
            self.trace(now);
        }
        if let Some(lead) = &mut self.lead {
            lead.on_beat(self.clock.now());
        }
        let is_tick = now >= self.ticked + 1000;
        if is_tick {
            self.ticked = now;
        }
        self.ticker.beat(&mut self.monitors, self.clock.now(), true, is_tick);
        for core in 0..self.cores.len() {
            self.on_core(core, now);
            self.cores[core].buffer.on_beat(&self.cores[core].counters);
        }
        if let Some(journal) = &mut self.journal {
            journal.on_beat(&self.groups);
        }
        if self.mutation == Mutation::PlaceAtOnce {
            let groups = self.groups.all();
            groups.values().for_each(|it| it.sources().all.iter().for_each(|it| it.on_placed()));
        }
    }
}

fn address(member: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, member as u8 + 1], 1))
}
