//! The connections of a node, and the requests on them, each of which follows the program's [`Route`].

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use highlander::base::limits::LEADER_WAIT_TIMEOUT;
use highlander::base::time::{Millis, UnixMillis};
use highlander::election::group_state::{GroupRegistry, GroupState};
use highlander::election::source::{Certainty, Payload, SourceName, Weight};
use highlander::election::source_state::{SenderReaction, SourceState};
use highlander::ledger::io::driver::{Outgoing, Path};
use highlander::proxy::commit::{Commit, Push};
use highlander::proxy::route::Route;
use highlander::sender::claim::{Claim, Hop};
use highlander::sender::connection::Connection;
use highlander::sender::io::attachment::{Attachment, HeardRequest};
use highlander::wire::http::head::{Head, Persistence, header_room};
use highlander::wire::http::reply::Refusal;
use highlander::wire::remote_write::announcement::{BodyKind, Intent};
use highlander::wire::remote_write::write_request::WriteRequest;

use crate::cluster::endpoint::read;
use crate::cluster::mutation::Mutation;
use crate::cluster::node::{Node, NodeConn, Out, Relayed, Who, log};
use crate::cluster::record::News;
use crate::cluster::relay::Relaying;
use crate::cluster::sender::Sender;
use crate::cluster::sending::Job;

/// The claim names the source, so the head does not.
const HEAD: &[u8] = b"POST /w HTTP/1.1\r\nHost: highlander\r\nContent-Length: 0\r\n\r\n";

/// A connection: a source's queue and shard, or one from another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Conn {
    Direct(usize, usize),
    Node(NodeConn),
}

/// The receiver of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Direct(Who),
    Relayed(Relayed),
}

/// A request whose last byte has been read.
#[derive(Clone)]
pub struct Received {
    pub origin: Origin,
    pub sender: Sender,
    pub push: WriteRequest,
    core: usize,
    source: Arc<SourceState>,
    /// A node notices that a connection is closed only when it has answered its request.
    link: Rc<RefCell<Link>>,
    /// The end of the wait for a leader, once that has begun.
    parked_until: Option<Millis>,
}

/// A connection, and the source behind it.
struct Link {
    connection: Connection,
    attachment: Attachment,
}

impl Received {
    pub fn conn(&self) -> Conn {
        match self.origin {
            Origin::Direct((queue, shard, _)) => Conn::Direct(queue, shard),
            Origin::Relayed(relayed) => Conn::Node(relayed),
        }
    }
}

#[derive(Default)]
pub struct Requests {
    links: BTreeMap<Conn, Rc<RefCell<Link>>>,
    pub received: BTreeMap<u64, Received>,
    parked: Vec<u64>,
    pub jobs: BTreeMap<u64, Job>,
    /// Relayed requests, by the number of the attempt.
    pub relays: BTreeMap<u64, Relaying>,
    /// Idle connections to other nodes, by the source connection whose requests they take, and the
    /// address of the other node.
    pub idle: BTreeMap<(Conn, SocketAddr), Vec<NodeConn>>,
}

impl Link {
    fn new(groups: &GroupRegistry, sender: Sender, hop: Hop) -> Link {
        let name = SourceName::Named(vec![b'a' + sender.replica as u8].into());
        let address = SocketAddr::from(([10, 1, sender.group as u8, sender.replica as u8], 1));
        let (group, weight) = (sender.group.name(), Weight(sender.weight));
        let claim =
            Claim { hop, ..Claim::relayed(group, name, weight, address, Certainty::Certain) };
        let attachment = Attachment::new(groups, &claim).expect("there is room");
        let (mut connection, mut room) =
            (Connection::new(address, 0, Arc::default()), header_room());
        let head = Head::parse(HEAD, &mut room).expect("it is valid").expect("it is whole");
        connection.on_head(&head, claim);
        Link { connection, attachment }
    }

    /// Attaches the source again if it has moved to another seat.
    fn follow_source(&mut self, groups: &GroupRegistry) {
        if !self.attachment.is_in_seat() {
            let claim = self.connection.claim().expect("a head came before");
            self.attachment = Attachment::new(groups, claim).expect("there is room");
        }
    }
}

impl Node {
    /// Ends closed connections, with those over which their requests were relayed.
    pub fn on_closed(&mut self, is_closed: impl Fn(&Conn) -> bool) {
        self.requests.links.retain(|conn, _| !is_closed(conn));
        let outs = &mut self.outs;
        self.requests.idle.retain(|(conn, to), links| {
            let is_closed = is_closed(conn);
            if is_closed {
                outs.extend(links.iter().map(|link| Out::Close(*to, *link)));
            }
            !is_closed
        });
    }

    /// Takes a request that has been read whole.
    pub fn on_request(&mut self, conn: Conn, origin: Origin, sender: Sender, push: WriteRequest) {
        let (now, id) = (self.now(), self.number());
        let core = match conn {
            Conn::Direct(queue, shard) => (queue * 7 + shard) % self.cores,
            Conn::Node((from, _, link)) => (from + link as usize) % self.cores,
        };
        let is_direct =
            matches!(origin, Origin::Direct(_)) || self.mutation == Mutation::RelayTwice;
        let hop = if is_direct { Hop::FromSource } else { Hop::FromNode };
        let new = || Rc::new(RefCell::new(Link::new(&self.groups, sender, hop)));
        let link = self.requests.links.entry(conn).or_insert_with(new).clone();
        let heard = HeardRequest {
            payload: Payload::RemoteWrite,
            kind: BodyKind::Write(push.protocol()),
            intent: Intent::Metrics,
            persistence: Persistence::KeepAlive,
            is_mirror: self.is_mirror,
            core,
            now,
        };
        link.borrow_mut().follow_source(&self.groups);
        let source = {
            let Link { connection, attachment } = &mut *link.borrow_mut();
            attachment.on_request(connection, heard, &self.groups, &log());
            attachment.source.clone()
        };
        let received = Received { origin, sender, push, core, source, link, parked_until: None };
        self.requests.received.insert(id, received);
        self.route(id);
    }

    fn route(&mut self, id: u64) {
        let received = self.requests.received[&id].clone();
        let now = if self.mutation == Mutation::IgnoreUntil { Millis(0) } else { self.now() };
        let (route, seat) = {
            let mut link = received.link.borrow_mut();
            link.follow_source(&self.groups);
            let (context, attachment) = (&self.ledgers.context, &link.attachment);
            let is_unread = || self.ledgers.of(&attachment.seat).is_unread();
            let route = Route::decide(context, attachment, Payload::RemoteWrite, is_unread, || now);
            (route, attachment.seat.clone())
        };
        match route {
            Ok(Route::Forward) => self.forward_unread(id, received),
            Ok(Route::Merge) => self.merge(id, seat, received),
            Ok(Route::Relay(to)) => self.relay(id, to),
            Ok(Route::Park) => self.park(id),
            Ok(Route::Discard) => {
                self.outs.push(Out::Violation("remote write is discarded".into()))
            }
            Err(refusal) => self.answer(id, Err(refusal)),
        }
    }

    fn forward_unread(&mut self, id: u64, Received { sender, push, source, core, .. }: Received) {
        let points = read(push.protocol(), push.body());
        source.on_unread(core, UnixMillis(points[0].at), self.unix_now());
        source.on_sent(core);
        self.outs.push(Out::Learned(sender.group, News::Pushed(points)));
        self.on_chosen(sender.group, id, &push);
        self.outs.push(Out::Job(sender.group, id, 0));
    }

    fn merge(&mut self, id: u64, seat: Arc<GroupState>, received: Received) {
        let Received { origin, sender, push: request, source, core, .. } = received;
        let is_relayed = matches!(origin, Origin::Relayed(_));
        let path = if self.is_mirror && is_relayed { Path::ThroughMirror } else { Path::Usual };
        let (shared, at) = (self.ledgers.of(&seat), self.moment());
        let points = read(request.protocol(), request.body());
        if self.mutation == Mutation::AcknowledgeBeforeHolding && !self.leads(sender.group) {
            self.outs.push(Out::Learned(sender.group, News::Pushed(points)));
            return self.answer(id, Ok(204));
        }
        let reading = self.body_reader.read(&request, None, &shared.aliases()).ok();
        let reading = reading.and_then(|opened| opened.reading).expect("it is well formed");
        source.on_sent(core);
        source.on_decoded(core, &reading, at.unix_now);
        let mut push = Push { seat, source, request, path, series: None };
        let seed = self.ledgers.context.hasher.seed();
        push.pack(&reading, &shared.aliases(), seed, self.journal.mode());
        let intake = shared.ledger.lock_blocking().on_request(
            (&push.seat, &push.source),
            &push.request,
            Some(reading),
            path,
            at,
        );
        let mut chosen = None;
        let encode = |request: &WriteRequest, outgoing: &Outgoing| {
            let written = self.body_reader.write(request, None, &outgoing.content);
            chosen.insert(written.expect("it was read")).clone()
        };
        let commit = Commit::of_push(push, intake, self.journal.mode(), encode);
        let news = if commit.is_ok() { News::Pushed(points) } else { News::Refused(points) };
        self.outs.push(Out::Learned(sender.group, news));
        match commit {
            Ok(commit) => {
                match chosen {
                    Some(request) => self.on_chosen(sender.group, id, &request),
                    None if commit.is_held() => self.on_held(id),
                    None => {}
                }
                self.begin(id, commit, shared, core);
            }
            // The group has begun to move to another node. The request stays in flight.
            Err(Refusal::NoLeader) if shared.group.lead_transfer().is_some() => self.wait(id),
            Err(refusal) => self.finish(id, Err(refusal)),
        }
    }

    /// Tells the world that this process will deliver the samples of a request itself.
    pub fn on_held(&mut self, id: u64) {
        let Received { sender, push, .. } = &self.requests.received[&id];
        self.outs.push(Out::Held(sender.group, read(push.protocol(), push.body())));
    }

    pub fn park(&mut self, id: u64) {
        if let Some(received) = self.requests.received.get(&id) {
            received.source.on_sent(received.core);
            self.wait(id);
        }
    }

    fn wait(&mut self, id: u64) {
        let due = self.now().after(LEADER_WAIT_TIMEOUT);
        self.requests.received.entry(id).and_modify(|it| _ = it.parked_until.get_or_insert(due));
        self.requests.parked.push(id);
    }

    /// Wakes all cores: waiting requests check the view again.
    pub fn wake(&mut self) {
        let now = self.now();
        for id in std::mem::take(&mut self.requests.parked) {
            let Some(received) = self.requests.received.get(&id) else { continue };
            received.source.on_returned(received.core, now);
            match received.parked_until <= Some(now) {
                true => self.answer(id, Err(Refusal::NoLeader)),
                false => self.route(id),
            }
        }
        let tries = self.requests.relays.iter().map(|(serial, it)| (*serial, it.id, it.to));
        for (serial, id, to) in tries.collect::<Vec<_>>() {
            let Some(received) = self.requests.received.get(&id) else { continue };
            if !received.link.borrow().attachment.seat.is_leader_at(to) {
                self.on_relay_failed(serial);
            }
        }
    }

    /// Answers a request that has counted as in flight.
    pub fn finish(&mut self, id: u64, answer: Result<u16, Refusal>) {
        if let Some(received) = self.requests.received.get(&id) {
            received.source.on_returned(received.core, self.now());
            self.answer(id, answer);
        }
    }

    pub fn answer(&mut self, id: u64, answer: Result<u16, Refusal>) {
        let Some(received) = self.requests.received.remove(&id) else { return };
        let reaction = answer.map_or(SenderReaction::Retry, SenderReaction::of_status);
        received.source.on_answered(received.core, self.now(), reaction);
        let status = answer.unwrap_or_else(|refusal| refusal.status().0);
        self.outs.push(match received.origin {
            Origin::Direct(who) => Out::Answer(who, status),
            Origin::Relayed(relayed) => Out::RelayAnswer(relayed, status),
        });
    }
}
