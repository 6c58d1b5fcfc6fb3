//! One node: the program's own code from a request's head and body to its group, source and seat,
//! with the ledger, the journal and the cluster behind it. Only the I/O is modelled, and takes no time.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use highlander::admin::seat_reader::SeatReader;
use highlander::admin::snapshot;
use highlander::base::limits::{SETTLE_MAX, SOURCES_MAX};
use highlander::base::time::{Millis, UnixMillis};
use highlander::cluster::io::cluster_sync::ClusterMode;
use highlander::cluster::io::gossip::Gossip;
use highlander::cluster::member::{ClusterMember, LeaseKind, MemberSettings};
use highlander::cluster::node::Node as Identity;
use highlander::diagnosis::senders;
use highlander::election::group_state::GroupRegistry;
use highlander::election::group_view::NodeRole;
use highlander::election::source::Payload;
use highlander::election::source_state::SenderReaction;
use highlander::election::thread_settings::ThreadSettings;
use highlander::incidents::finding::Finding;
use highlander::incidents::kind::{Kind, Severity};
use highlander::incidents::loss_list::Loss;
use highlander::journal::io::hold_dir::HoldDir;
use highlander::journal::io::recovery::{self, HoldDirSettings};
use highlander::ledger::attempt::Attempt;
use highlander::ledger::io::body_reader::BodyReader;
use highlander::ledger::io::context::{LedgerContext, Moment};
use highlander::ledger::io::driver::inherited::RecordOrigin;
use highlander::ledger::io::driver::{Outgoing, Path};
use highlander::ledger::io::registry::{LedgerHandle, LedgerRegistry};
use highlander::proxy::commit::{Commit, Copied, Entry, JournalMode, Push, Step};
use highlander::proxy::inheriting::{InheritedBatch, inherit_at_startup};
use highlander::proxy::labelled_body::{cut, open};
use highlander::proxy::route::Route;
use highlander::proxy::silence_watch::expect_silent_groups;
use highlander::proxy::ticker::{Monitors, Ticker};
use highlander::runtime::clock::Clock;
use highlander::sender::claim::Claim;
use highlander::sender::connection::Connection;
use highlander::sender::facts::{Saved, Values};
use highlander::sender::identity::IdentityConfig;
use highlander::sender::io::attachment::{
    Attachment, HeardRequest, find_source_of_metadata, withdraw_sources,
};
use highlander::sender::io::shared_values::Senders;
use highlander::upstream::outcome::Outcome;
use highlander::wire::http::head::{Head, header_room};
use highlander::wire::remote_write::added_label::with_label;
use highlander::wire::remote_write::announcement::{BodyKind, Intent};
use highlander::wire::remote_write::protocol::Protocol;
use highlander::wire::remote_write::series::SeriesHasher;
use highlander::wire::remote_write::write_request::WriteRequest;
use highlander::wire::remote_write::{encoding, snappy};
use highlander::wire::seal::Stamp;

use crate::cluster::node::{address, log};
use crate::process::{self, LedgerTicks};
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
    /// `None` without a cluster. It spreads no groups, since no ledger is transferred here.
    gossip: Option<Gossip>,
    ticker: Ticker,
    monitors: Monitors,
    ledger_ticks: LedgerTicks,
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
        let (memory_bytes_max, replica_labels) = (usize::MAX, rules.replica_labels.clone());
        let hold_dir = HoldDirSettings { bytes_max: 64 << 20, memory_bytes_max, replica_labels };
        let opened =
            recovery::open(journal.clone(), &hold_dir, &groups, clock).expect("the disk works");
        // Only the nodes of a cluster share their secret.
        let hasher = SeriesHasher::new(if nodes > 1 { 1 } else { opened.seed.unwrap_or(born) });
        let ledgers = process::ledgers(&groups, settings, 1 << 30, hasher.clone());
        ledgers.context.losses.restore(losses);
        expect_silent_groups(
            &ledgers.context,
            Moment { now: Millis(1), unix_now: UnixMillis(born as i64) },
        );
        if let Some(saved) = saved.and_then(|it| Saved::parse(it.as_bytes())) {
            *ledgers.context.values.all.lock_blocking() = Values::restored(saved, Millis(1));
        }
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
        let cluster_sync = process::cluster_sync(&ledgers, ClusterMode::Relay, clock);
        if nodes == 1 {
            cluster_sync.resume_without_cluster(Millis(1));
        }
        Node {
            gossip: (nodes > 1).then(|| {
                Gossip::new(ClusterMember::new(member, &peers, Millis(1)), cluster_sync, true)
            }),
            ticker: process::ticker(&ledgers, clock),
            monitors: Monitors::new(&groups),
            ledgers,
            groups,
            outs: Vec::new(),
            born,
            rules,
            connections: BTreeMap::new(),
            ledger_ticks: LedgerTicks::default(),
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
        let decide = |node: &Node| {
            let is_unread = || node.ledgers.of(&attachment.seat).is_unread();
            Route::decide(&node.ledgers.context, attachment, payload, is_unread, || now)
        };
        let mut route = decide(self);
        // Such a request waits on its connection for the next tick, which here comes at once.
        if route == Ok(Route::Park) && attachment.source.start().may_be_restarting {
            self.ticker.tick_100ms(&mut self.monitors, now, true, false);
            route = decide(self);
        }
        match route {
            Ok(route @ (Route::Forward | Route::Merge)) => {
                let merged = self.merge(attachment, &claim, block, route);
                let reaction =
                    merged.as_ref().map_or(SenderReaction::Retry, |()| SenderReaction::Done);
                if is_heard {
                    attachment.source.on_answered(0, now, reaction);
                }
                merged.map(|()| None)
            }
            Ok(Route::Relay(_)) => {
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
            // The sender's retry stands in for the wait for a leader.
            Ok(Route::Park | Route::Discard) | Err(_) => Err(Refused),
        }
    }

    fn merge(
        &mut self,
        Attachment { seat, source, .. }: &Attachment,
        claim: &Claim,
        block: &[u8],
        route: Route,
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
        let is_unread = route == Route::Forward;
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
        let (seat, source) = (seat.clone(), source.clone());
        let mut push = Push { seat, source, request, path: Path::Usual, series: None };
        let seed = self.ledgers.context.hasher.seed();
        push.pack(&reading, &shared.aliases(), seed, self.journal_mode());
        let intake = shared.ledger.lock_blocking().on_request(
            (&push.seat, &push.source),
            &push.request,
            Some(reading),
            Path::Usual,
            at,
        );
        let commit = Commit::of_push(push, intake, self.journal_mode(), |_, it| self.encode(it));
        self.commit(&shared, commit.map_err(|_| Refused)?)
    }

    /// The nodes of a cluster lose their files.
    fn journal_mode(&self) -> JournalMode {
        let copies = self.gossip.is_some().then_some(ClusterMode::Relay);
        JournalMode { has_hold_dir: copies.is_none(), copies }
    }

    fn encode(&mut self, outgoing: &Outgoing) -> WriteRequest {
        self.reader.write(&outgoing.request, None, &outgoing.content).expect("it was read")
    }

    /// Takes all steps of a commit at once.
    fn commit(&mut self, shared: &LedgerHandle, mut commit: Commit) -> Result<(), Refused> {
        let at = self.moment();
        loop {
            match commit.step() {
                Step::Record(entry) => {
                    self.record(&entry);
                    let waited = entry.copy_to.map(|_| Millis(0));
                    commit.on_recorded(Ok(Copied { waited, unanswered_since: None }), || at.now);
                }
                Step::Send(_, request) => {
                    let message = encoding::decode(request.body(), DECODED_BYTES_MAX);
                    self.outs.push(Out::Stored(message.expect("it is valid")));
                    commit.on_attempt(Attempt::of([(0, Outcome::Stored)]), None);
                }
                Step::Report => commit.report(&mut shared.ledger.lock_blocking(), at),
                Step::Pace(_) => commit.on_paced(),
                Step::Answer(result) => return result.map_err(|_| Refused),
            }
        }
    }

    fn record(&mut self, entry: &Entry<'_>) {
        self.wall_time.pass(1);
        let head = entry.request.map_or(&[][..], WriteRequest::head);
        let record = entry.record(&self.groups, head, self.moment().unix_now);
        if entry.copy_to.is_some() {
            let mut bytes = Vec::new();
            record.put_copy(&mut bytes);
            self.outs.push(Out::Copy(bytes));
        }
        if entry.disk.is_some() && self.journal_mode().has_hold_dir {
            let mut batch = [(record, &self.groups.first_seat(entry.seat))];
            self.journal.1.append_all(&mut batch).remove(0).expect("there is room");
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
        let _ = self.gossip.as_mut().map(|it| it.member.on_datagram(stamp, payload, now));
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

    pub fn visit_all(&mut self) {
        self.ledger_ticks.visit_all(&self.groups);
    }

    /// Runs the gossip thread, the ticker and the core once.
    pub fn on_tick(&mut self, world: u64) {
        self.world = world;
        self.wall_time.advance_to(world * 1_000_000);
        let (at, is_second) = (self.moment(), world.is_multiple_of(1000));
        self.gossip();
        self.ticker.tick_100ms(&mut self.monitors, at.now, true, is_second);
        self.journal.1.on_tick_100ms().expect("the disk works");
        let mut ticks = std::mem::take(&mut self.ledger_ticks);
        ticks.run(&self.ledgers.clone(), at.now, |shared| {
            shared.ledger.lock_blocking().on_tick(&self.ticker.counters, at);
            loop {
                let outgoing = shared.ledger.lock_blocking().poll_outgoing(at);
                match outgoing {
                    Some(outgoing) => {
                        let (request, mode) = (self.encode(&outgoing), self.journal_mode());
                        let commit = Commit::of_held(shared.group.clone(), outgoing, request, mode);
                        self.commit(shared, commit).expect("the storage never fails");
                    }
                    None if shared.ledger.lock_blocking().has_due(at.now) => {}
                    None => break,
                }
            }
            shared.run_jobs(&mut self.reader, &self.ticker.counters, at.now);
        });
        self.ledger_ticks = ticks;
    }

    fn gossip(&mut self) {
        let now = self.moment().now;
        for datagram in self.gossip.iter_mut().flat_map(|it| it.turn(now)) {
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
        let seats = SeatReader::new(&self.ledgers, &[], at.now).all().into();
        let snapshot = snapshot::of_seats(seats, &self.ledgers.context, at);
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
