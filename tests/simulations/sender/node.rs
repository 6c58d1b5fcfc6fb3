//! One node: the program's own code from a request's head and body to its group, source and seat,
//! with the ledger, the journal and the cluster behind it. Only the I/O is modelled, and takes no time.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use highlander::admin::snapshot;
use highlander::base::limits::{SETTLE_MAX, SOURCES_MAX};
use highlander::base::time::{Millis, UnixMillis};
use highlander::cluster::io::cluster_sync::{ClusterMode, ClusterSync};
use highlander::cluster::member::{ClusterMember, LeaseKind, MemberEffect, MemberSettings};
use highlander::cluster::node::Node as Identity;
use highlander::diagnosis::senders;
use highlander::election::agenda::{Agenda, Duty};
use highlander::election::group_state::{GroupRegistry, GroupState};
use highlander::election::group_view::{NodeRole, RouteDecision};
use highlander::election::io::publish::publish;
use highlander::election::source::Payload;
use highlander::election::source_state::{SenderReaction, SourceState};
use highlander::election::thread_settings::ThreadSettings;
use highlander::incidents::finding::Finding;
use highlander::incidents::kind::{Kind, Severity};
use highlander::incidents::loss_list::Loss;
use highlander::journal::io::hold_dir::HoldDir;
use highlander::journal::io::recovery::{self, HoldDirSettings};
use highlander::journal::io::summaries::{build_record, has_single_source};
use highlander::journal::record::RecordContent;
use highlander::ledger::group_ledger::Answer;
use highlander::ledger::io::body_reader::BodyReader;
use highlander::ledger::io::context::{LedgerContext, Moment};
use highlander::ledger::io::driver::inherited::RecordOrigin;
use highlander::ledger::io::driver::{IntakeOutcome, Outgoing, Path};
use highlander::ledger::io::memory::HoldMemory;
use highlander::ledger::io::registry::{LedgerAgenda, LedgerHandle, LedgerRegistry};
use highlander::proxy::inheriting::{InheritedBatch, inherit_at_startup};
use highlander::proxy::labelled_body::{cut, open};
use highlander::proxy::silence_watch::expect_silent_groups;
use highlander::proxy::ticker::{Monitors, Ticker};
use highlander::runtime::clock::Clock;
use highlander::sender::claim::{Claim, Hop};
use highlander::sender::connection::Connection;
use highlander::sender::facts::{Saved, Values};
use highlander::sender::identity::IdentityConfig;
use highlander::sender::io::attachment::{
    Attachment, HeardRequest, find_source_of_metadata, withdraw_sources,
};
use highlander::sender::io::shared_values::Senders;
use highlander::wire::http::head::{Head, header_room};
use highlander::wire::remote_write::added_label::with_label;
use highlander::wire::remote_write::announcement::{BodyKind, Intent};
use highlander::wire::remote_write::protocol::Protocol;
use highlander::wire::remote_write::series::SeriesHasher;
use highlander::wire::remote_write::write_request::WriteRequest;
use highlander::wire::remote_write::{encoding, snappy};
use highlander::wire::seal::Stamp;

use crate::cluster::node::{address, log};
use crate::queue::disk::SimDisk;
use crate::time::SimulatedTime;

const DECODED_BYTES_MAX: usize = 1 << 20;
const V1: Protocol = Protocol::V1;

/// A request on its way to a node.
#[derive(Clone, Debug)]
pub struct Request {
    pub connection: u64,
    pub peer: SocketAddr,
    pub head: Vec<u8>,
    pub block: Vec<u8>,
    /// The content of the relay token.
    pub token: Option<Claim>,
}

/// The effects of a node on the world.
#[derive(Debug)]
pub enum Out {
    Datagram(SocketAddr, Stamp, Vec<u8>),
    Copy(Vec<u8>),
    /// A message as the leader has attributed it, with the labels that it is stored under.
    Attributed {
        group: String,
        source: String,
        message: Vec<u8>,
    },
    Stored(Vec<u8>),
}

/// The request was refused, and its sender retries.
#[derive(Debug)]
pub struct Refused;

/// The content of a hold directory.
pub struct Files {
    journal: SimDisk,
    losses: Vec<Loss>,
    groups: Option<String>,
}

pub struct Node {
    pub ledgers: Arc<LedgerRegistry>,
    pub groups: Arc<GroupRegistry>,
    pub outs: Vec<Out>,
    pub born: u64,
    rules: Arc<IdentityConfig>,
    connections: BTreeMap<u64, (Connection, Option<Attachment>)>,
    member: Option<ClusterMember>,
    cluster_sync: ClusterSync,
    ticker: Ticker,
    monitors: Monitors,
    ledger_agenda: LedgerAgenda,
    /// Each ledger gets every tick, whether it is due or not.
    ticks_all: bool,
    reader: BodyReader,
    journal: (SimDisk, HoldDir<SimDisk>),
    wall_time: &'static SimulatedTime,
    world: u64,
    datagrams: u64,
    grouping_error: Option<Millis>,
}

impl Node {
    /// Starts the node at `place` in a cluster of `nodes`, on the files of its last process.
    pub fn start(
        (place, nodes): (usize, usize),
        rules: Arc<IdentityConfig>,
        files: Option<Files>,
        born: u64,
    ) -> Node {
        let groups = GroupRegistry::new(1, SOURCES_MAX);
        let groups = Arc::new(if nodes > 1 { groups.without_leader() } else { groups });
        let has_group_labels = !rules.group_labels.is_empty();
        let settings = ThreadSettings {
            has_replica_labels: true,
            has_group_labels,
            grouped_pair_labels: rules.group_labels.pair_labels(),
            ..ThreadSettings::default()
        };
        // Only the nodes of a cluster share their secret.
        let (shared_settings, hasher) =
            (settings.shared(), SeriesHasher::new(if nodes > 1 { 1 } else { born }));
        let ledgers = Arc::new(LedgerRegistry::new(LedgerContext {
            groups: groups.clone(),
            settings: shared_settings.clone(),
            memory: Arc::new(HoldMemory::new(1 << 30)),
            history: Arc::default(),
            losses: Arc::default(),
            values: Arc::default(),
            searches: Default::default(),
            hasher: hasher.clone(),
            label_table: Arc::default(),
            log: log(),
        }));
        let wall_time: &SimulatedTime = Box::leak(Box::new(SimulatedTime::at(born * 1_000_000)));
        let (clock, me) =
            (Clock::new(wall_time), Identity { address: address(place, 0), generation: born });
        let listen = SocketAddr::new(me.address.ip(), 9091);
        let member = MemberSettings {
            me,
            listen,
            leases: LeaseKind::None,
            settle_max: SETTLE_MAX,
            seed: born,
        };
        let peers = Vec::from_iter((0..nodes).map(|it| address(it, 0)));
        let Files { journal, losses, groups: saved } =
            files.unwrap_or(Files { journal: SimDisk::sound(0), losses: Vec::new(), groups: None });
        ledgers.context.losses.restore(losses);
        expect_silent_groups(
            &ledgers.context,
            Moment { now: Millis(1), unix_now: UnixMillis(born as i64) },
        );
        if let Some(saved) = saved.and_then(|it| Saved::parse(it.as_bytes())) {
            *ledgers.context.values.all.lock_blocking() = Values::restored(saved, Millis(1));
        }
        let (memory_bytes_max, replica_labels) = (usize::MAX, rules.replica_labels.clone());
        let hold_dir = HoldDirSettings { bytes_max: 64 << 20, memory_bytes_max, replica_labels };
        let opened =
            recovery::open(journal.clone(), &hold_dir, &groups, clock).expect("the disk works");
        let mut reader = BodyReader::new(hasher, DECODED_BYTES_MAX);
        for (seat, source, inherited, unix_now) in opened.records {
            let at = Moment { now: Millis(1), unix_now };
            inherit_at_startup(
                &ledgers,
                &mut reader,
                (&seat, &source),
                inherited,
                RecordOrigin::HoldDir,
                at,
            );
        }
        let cluster_sync = ClusterSync {
            groups: groups.clone(),
            mode: ClusterMode::Relay,
            thread_settings: shared_settings.clone(),
            ledgers: ledgers.clone(),
            cores: Vec::new(),
            clock,
            log: log(),
            counters: Arc::default(),
            synced: Default::default(),
            unregistered: Vec::new(),
            leaderless_groups: Vec::new(),
            transfers: Default::default(),
            mirrors: Default::default(),
        };
        if nodes == 1 {
            cluster_sync.resume_without_cluster(Millis(1));
        }
        Node {
            member: (nodes > 1).then(|| ClusterMember::new(member, &peers, Millis(1))),
            cluster_sync,
            ticker: Ticker {
                cores: Vec::new(),
                groups: groups.clone(),
                clock,
                log: log(),
                counters: Arc::default(),
                shared_settings,
                settings: Arc::new(settings),
                ledgers: ledgers.clone(),
                state_file: None,
            },
            ledgers,
            groups,
            outs: Vec::new(),
            born,
            rules,
            connections: BTreeMap::new(),
            monitors: Monitors::default(),
            ledger_agenda: LedgerAgenda::default(),
            ticks_all: false,
            reader,
            journal: (journal, opened.dir),
            wall_time,
            world: born,
            datagrams: 0,
            grouping_error: None,
        }
    }

    pub fn kill(self) -> Files {
        let LedgerContext { losses, values, .. } = &*self.ledgers.context;
        let groups = values.all.lock_blocking().save(self.moment().now).encode();
        Files { journal: self.journal.0.clone(), losses: losses.all(), groups: Some(groups) }
    }

    pub fn moment(&self) -> Moment {
        Moment { now: Millis(1 + self.world - self.born), unix_now: UnixMillis(self.world as i64) }
    }

    pub fn on_closed(&mut self, connection: u64) {
        self.connections.remove(&connection);
    }

    /// Serves a request as `proxy::conn` does. Returns the requests that go on to the leader.
    pub fn on_request(&mut self, request: &Request) -> Result<Vec<Request>, Refused> {
        let new = || (Connection::new(request.peer, request.connection, self.rules.clone()), None);
        let mut state = self.connections.remove(&request.connection).unwrap_or_else(new);
        let relayed = self.serve(&mut state, request);
        state.1.take_if(|it| it.is_borrowed());
        self.connections.insert(request.connection, state);
        relayed
    }

    fn serve(
        &mut self,
        state: &mut (Connection, Option<Attachment>),
        request: &Request,
    ) -> Result<Vec<Request>, Refused> {
        let (mut room, now) = (header_room(), self.moment().now);
        let head =
            Head::parse(&request.head, &mut room).expect("it is valid").expect("it is whole");
        let (connection, attachment) = &mut *state;
        if request.token.is_some() || !connection.is_same_head(&head) {
            let of_head = || connection.read_head(&head).expect("its names are short").0;
            connection.on_head(&head, request.token.clone().unwrap_or_else(of_head));
        }
        attachment.take_if(|it| !it.is_claimed_by(connection));
        let is_led_elsewhere = |it: &Attachment| matches!(it.seat.view().role, NodeRole::Relay(_));
        let is_relayed_unread = connection.knows_replica(now)
            && connection.leaves_labels_to_leader()
            && attachment.as_ref().is_some_and(is_led_elsewhere);
        if connection.has_labels_removed() || is_relayed_unread {
            if connection.is_borrowed_by_node()
                && find_source_of_metadata(connection, &self.groups).is_none()
            {
                return Ok(Vec::new());
            }
            return Ok(Vec::from_iter(self.route(state, (&head, request), &request.block)?));
        }
        let rules = (&*self.rules, connection.is_grouped_by_labels());
        let body = open(&mut self.reader, (V1, &request.block), rules, DECODED_BYTES_MAX)
            .expect("it is valid");
        let values = &self.ledgers.context.values;
        let found = values.find(None, connection, &body.values, now).or_else(|| {
            values.find(Some(&mut values.all.lock_blocking()), connection, &body.values, now)
        });
        attachment.take_if(|it| !it.is_claimed_by(connection));
        let Some(Senders::Found { senders, is_unattributed, disproved }) = found else {
            return Ok(Vec::new());
        };
        withdraw_sources(disproved, connection, &self.groups);
        self.grouping_error = is_unattributed.then_some(now).or(self.grouping_error);
        if senders.is_empty() {
            return Ok(match find_source_of_metadata(connection, &self.groups) {
                Some(()) => Vec::from_iter(self.route(state, (&head, request), &request.block)?),
                None => Vec::new(),
            });
        }
        let opened = (V1, &request.block[..], body.opened.message);
        let (parts, _) = cut(&mut self.reader, opened, &self.rules.replica_labels, &senders)
            .expect("it is valid");
        let mut relayed = Vec::new();
        for (sender, [_, block]) in senders.into_iter().zip(parts) {
            state.0.on_replica(sender);
            relayed.extend(self.route(state, (&head, request), &block)?);
        }
        Ok(relayed)
    }

    /// Routes a request, or a part of it, whose `block` has no replica labels of its sender.
    fn route(
        &mut self,
        (connection, attachment): &mut (Connection, Option<Attachment>),
        (head, request): (&Head<'_>, &Request),
        block: &[u8],
    ) -> Result<Option<Request>, Refused> {
        let claim = connection.claim().expect("a head came before").clone();
        attachment.take_if(|it| !it.is_claimed_by(connection));
        if !attachment.as_ref().is_some_and(Attachment::is_in_seat) {
            *attachment = Some(Attachment::new(&self.groups, &claim).expect("there is room"));
        }
        let (attachment, now) = (attachment.as_mut().expect("it is attached"), self.moment().now);
        let (payload, kind, intent) = (Payload::RemoteWrite, BodyKind::Write(V1), Intent::Metrics);
        let heard = HeardRequest {
            payload,
            kind,
            intent,
            persistence: head.persistence,
            is_mirror: false,
            core: 0,
            now,
        };
        let is_heard = attachment.on_request(connection, heard, &self.groups, &log());
        if attachment.judge(payload, || now) == RouteDecision::Elect {
            publish(
                &self.groups,
                &log(),
                &attachment.seat,
                attachment.candidacy(payload),
                Millis(0),
            );
        }
        match attachment.judge(payload, || now) {
            RouteDecision::Forward | RouteDecision::Hold => {
                let merged = self.merge(attachment, &claim, block);
                let reaction =
                    merged.as_ref().map_or(SenderReaction::Retry, |()| SenderReaction::Done);
                if is_heard {
                    attachment.source.on_answered(0, now, reaction);
                }
                merged.map(|()| None)
            }
            RouteDecision::Relay(_) if claim.hop == Hop::FromSource => {
                let (named, block) = match connection.leaves_labels_to_leader() {
                    true => (
                        connection.claim_of_head().expect("a head came before"),
                        &request.block[..],
                    ),
                    false => (&claim, block),
                };
                let Claim { group, name, weight, address, certainty, .. } = named.clone();
                let token = Some(Claim::relayed(group, name, weight, address, certainty));
                Ok(Some(Request { block: block.into(), token, ..request.clone() }))
            }
            _ => Err(Refused),
        }
    }

    fn merge(
        &mut self,
        Attachment { seat, source, .. }: &Attachment,
        claim: &Claim,
        block: &[u8],
    ) -> Result<(), Refused> {
        let (shared, at) = (self.ledgers.of(seat), self.moment());
        let read = |reader: &mut BodyReader, block: &[u8]| {
            let head = b"POST /api/v1/write HTTP/1.1\r\n\r\n";
            let request = WriteRequest::new([head, block].concat(), head.len(), V1);
            let reading =
                reader.read(&request, None, &shared.aliases()).ok().and_then(|it| it.reading);
            (request, reading.expect("it is valid"))
        };
        let mut message = encoding::decode(block, DECODED_BYTES_MAX).expect("it is valid");
        let (mut request, mut reading) = read(&mut self.reader, block);
        let is_unread = shared.is_unread() && seat.view().is_promoted(source.id);
        let label = shared.ledger.lock_blocking().shard_label(source, (&request, &reading), at.now);
        if let Some((places, value)) = label.filter(|_| !is_unread) {
            message = with_label(V1, &message, &places, (b"replica", value.as_bytes()))
                .expect("it is valid");
            (request, reading) =
                read(&mut self.reader, &snappy::encode(&message).expect("it is small"));
        }
        let (group, name) = (claim.group.labels().1, source.name.to_string());
        self.outs.push(Out::Attributed { group, source: name, message: message.clone() });
        if is_unread {
            reading.samples.first().iter().for_each(|it| source.on_unread(0, it.time, at.unix_now));
            self.outs.push(Out::Stored(message));
            return Ok(());
        }
        source.on_decoded(0, &reading, at.unix_now);
        let intake = shared.ledger.lock_blocking().on_request(
            (seat, source),
            &request,
            Some(reading),
            Path::Usual,
            at,
        );
        let IntakeOutcome::Taken { outgoing, is_held, .. } = intake else { return Err(Refused) };
        if let Some(outgoing) = outgoing {
            self.send(&shared, outgoing, is_held || !has_single_source(seat));
        }
        if is_held {
            self.record(seat, source, RecordContent::held(&request, request.head()));
        }
        Ok(())
    }

    fn send(&mut self, shared: &LedgerHandle, outgoing: Outgoing, is_recorded: bool) {
        let request =
            self.reader.write(&outgoing.request, None, &outgoing.content).expect("it was read");
        self.outs.push(Out::Stored(
            encoding::decode(request.body(), DECODED_BYTES_MAX).expect("it is valid"),
        ));
        let seats = self.groups.seats_of(&shared.group);
        if let Some(seat) = seats.iter().find(|it| is_recorded && outgoing.source.is_in_seat(it.id))
        {
            self.record(seat, &outgoing.source, RecordContent::sent(&request, request.head()));
            self.record(seat, &outgoing.source, RecordContent::sent(&request, &[]).answered());
        }
        shared.ledger.lock_blocking().on_answer(outgoing, Answer::Stored, self.moment());
    }

    fn record(&mut self, seat: &Arc<GroupState>, source: &SourceState, content: RecordContent<'_>) {
        self.wall_time.pass(1);
        let record = build_record(seat, source, content, self.moment().unix_now);
        if seat.next_leader().is_some() {
            let mut bytes = Vec::new();
            record.put_copy(&mut bytes);
            self.outs.push(Out::Copy(bytes));
        }
        // The nodes of a cluster lose their files.
        if self.member.is_none() {
            self.journal
                .1
                .append_all(&mut [(record, &self.groups.first_seat(seat))])
                .remove(0)
                .expect("there is room");
        }
    }

    pub fn on_copy(&mut self, bytes: &[u8]) {
        let (at, mut batch) =
            (self.moment(), InheritedBatch::new(&self.ledgers, bytes, &self.rules.replica_labels));
        while let Ok(Some((shared, record))) = batch.read_next(&mut self.reader, at) {
            let _ = batch.take_in(record, &mut shared.ledger.lock_blocking(), at);
        }
    }

    pub fn on_datagram(&mut self, stamp: Stamp, payload: &[u8]) {
        let now = self.moment().now;
        let _ = self.member.as_mut().map(|it| it.on_datagram(stamp, payload, now));
    }

    pub fn on_node_joined(&self) {
        self.ledgers.context.values.all.lock_blocking().on_node_joined(self.moment().now);
    }

    /// Takes in what another node tells in its reports.
    pub fn on_report(&self, other: &Node) {
        for (key, entry) in other.ledgers.context.values.all.lock_blocking().absences.entries() {
            self.ledgers.context.values.all.lock_blocking().absences.on_entry(key, entry);
        }
        for fact in other.ledgers.context.values.all.lock_blocking().facts(other.moment().now) {
            self.ledgers.context.values.all.lock_blocking().on_fact(fact, self.moment().now);
        }
        for loss in other.ledgers.context.losses.all().into_iter().filter(|it| it.noted.is_some()) {
            self.ledgers
                .context
                .losses
                .on_reported(Loss { node: Some(other.born.to_string()), ..loss });
        }
    }

    /// Has each thread visit all groups in its next round, as if there were no deadlines. A ledger's
    /// bell stays silent, so that it can assert that such a tick has no work.
    pub fn visit_all(&mut self) {
        self.ticks_all = true;
        for group in self.groups.all().values() {
            [Duty::Election, Duty::Gossip].into_iter().for_each(|it| group.bell.ring_for(it));
        }
    }

    /// Runs the gossip thread, the ticker and the core once.
    pub fn on_tick(&mut self, world: u64) {
        self.world = world;
        self.wall_time.advance_to(world * 1_000_000);
        let (at, is_second) = (self.moment(), world.is_multiple_of(1000));
        self.gossip(is_second);
        self.ticker.tick_100ms(&mut self.monitors, at.now, true, is_second);
        self.journal.1.on_tick_100ms().expect("the disk works");
        let mut agenda = std::mem::take(&mut self.ledger_agenda);
        let (own, ticks_all) = (agenda.updated(&self.ledgers, |_| true), self.ticks_all);
        let visit = if ticks_all { Agenda::visit_all } else { Agenda::visit_due };
        visit(own, at.now, |shared: &mut Arc<LedgerHandle>| {
            if !ticks_all && let Some(due) = shared.ledger.lock_blocking().pass_if_idle(at.now) {
                return due;
            }
            shared.ledger.lock_blocking().on_tick(&self.ticker.counters, at);
            loop {
                let outgoing = shared.ledger.lock_blocking().poll_outgoing(at);
                match outgoing {
                    Some(outgoing) => self.send(shared, outgoing, true),
                    None if shared.ledger.lock_blocking().has_due(at.now) => {}
                    None => break,
                }
            }
            shared.run_jobs(&mut self.reader, &self.ticker.counters, at.now);
            shared.ledger.lock_blocking().rest(at.now)
        });
        self.ledger_agenda = agenda;
    }

    fn gossip(&mut self, is_second: bool) {
        let (now, sync) = (self.moment().now, &mut self.cluster_sync);
        let Some(member) = &mut self.member else { return };
        sync.sync_groups(member, now);
        member.on_time(now);
        for effect in member.take_effects() {
            if let MemberEffect::LeaderChanged(group, leader, status) = effect {
                sync.on_leader_changed(member, &group, leader, status, now);
            }
        }
        sync.update_lease_ends(member);
        if is_second {
            sync.release_delivered_samples(member);
            member.announce_accepts_copies();
            sync.update_next_leaders(member);
        }
        if !member.take_changes().is_empty() {
            sync.on_members();
        }
        for datagram in member.take_datagrams() {
            self.datagrams += 1;
            let stamp = Stamp {
                process: self.born + u64::from(datagram.to.ip() == address(0, 0).ip()),
                sequence: self.datagrams,
            };
            self.outs.push(Out::Datagram(datagram.to, stamp, datagram.payload));
        }
    }

    /// Returns what the status says about senders and seats.
    pub fn findings(&self) -> Vec<Finding> {
        let at = self.moment();
        let snapshot = snapshot::of_groups(&self.ledgers, &[], at);
        let mut all = senders::faults(&snapshot);
        let of_groups =
            Vec::from_iter(self.ledgers.context.values.all.lock_blocking().groups.doubts());
        let notes = of_groups.into_iter().chain(senders::notes(&snapshot));
        all.extend(
            notes.map(|it| Finding { severity: Severity::Note, ..Kind::OddReplica.found(it) }),
        );
        let is_recent = self.grouping_error.is_some_and(|it| at.now.since(it) < Millis(60_000));
        all.extend(is_recent.then(|| Kind::UnknownGroup.found("")));
        all
    }
}
