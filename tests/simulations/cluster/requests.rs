//! Requests on a node: given to the ledger, forwarded unread, parked or relayed, as `proxy::conn` does.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use highlander::base::limits::LEADER_WAIT_TIMEOUT;
use highlander::base::time::{Millis, UnixMillis};
use highlander::election::group_state::GroupState;
use highlander::election::group_view::{Event, HeardSource, NodeRole, RouteDecision};
use highlander::election::io::publish::publish;
use highlander::election::source::{Payload, SourceName, Weight};
use highlander::election::source_state::{SenderReaction, SourceState};
use highlander::ledger::io::driver::{IntakeOutcome, Path};
use highlander::ledger::state::held::RequestId;
use highlander::ledger::state::pacing::PACED_MAX;
use highlander::wire::http::reply::MISDIRECTED;
use highlander::wire::remote_write::write_request::WriteRequest;

use crate::cluster::endpoint::read;
use crate::cluster::mutation::Mutation;
use crate::cluster::node::{Node, NodeConn, Out, Relayed, Who, log};
use crate::cluster::record::News;
use crate::cluster::relay::Relaying;
use crate::cluster::sender::Sender;
use crate::cluster::sending::Job;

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
#[derive(Clone, Debug)]
pub struct Received {
    pub origin: Origin,
    pub sender: Sender,
    pub push: WriteRequest,
    pub core: usize,
    pub source: Arc<SourceState>,
    /// The answer, once the endpoint has given it or has no part in it.
    pub status: Option<u16>,
    pub awaits_copy: bool,
    /// The request is held, and is recorded once the endpoint has answered for its other samples.
    pub is_unrecorded: bool,
    /// The ledger's name of a paced request, and the end of its delay once that has begun.
    paced: Option<(RequestId, Option<Millis>)>,
    group: Arc<GroupState>,
    due: Millis,
}

impl Received {
    pub fn is_relayed(&self) -> bool {
        matches!(self.origin, Origin::Relayed(_))
    }

    pub fn conn(&self) -> Conn {
        match self.origin {
            Origin::Direct((queue, shard, _)) => Conn::Direct(queue, shard),
            Origin::Relayed(relayed) => Conn::Node(relayed),
        }
    }
}

#[derive(Default)]
pub struct Requests {
    /// The source behind each connection, with the first seat of its group.
    known: BTreeMap<Conn, (Arc<GroupState>, Arc<SourceState>)>,
    pub received: BTreeMap<u64, Received>,
    parked: Vec<u64>,
    pub jobs: BTreeMap<u64, Job>,
    /// Relayed requests, by the number of the attempt.
    pub relays: BTreeMap<u64, Relaying>,
    /// Idle connections to other nodes, by the source connection whose requests they take, and the
    /// address of the other node.
    pub idle: BTreeMap<(Conn, SocketAddr), Vec<NodeConn>>,
}

pub fn name(replica: usize) -> SourceName {
    SourceName::Named(vec![b'a' + replica as u8].into())
}

fn address_of(sender: Sender) -> SocketAddr {
    SocketAddr::from(([10, 1, sender.group as u8, sender.replica as u8], 1))
}

impl Node {
    /// Ends closed connections, with those over which their requests were relayed.
    pub fn on_closed(&mut self, is_closed: impl Fn(&Conn) -> bool) {
        self.requests.known.retain(|conn, (_, source)| {
            let is_closed = is_closed(conn);
            if is_closed {
                source.detach();
            }
            !is_closed
        });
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
        let name = name(sender.replica);
        if self.requests.known.get(&conn).is_some_and(|(_, source)| source.name != name) {
            self.on_closed(|other| *other == conn);
        }
        let (group, source) = self.requests.known.entry(conn).or_insert_with(|| {
            let (group, weight) = (sender.group.name(), Weight(sender.weight));
            let attached = self.groups.attach(&group, &name, weight, address_of(sender));
            let (seat, source) = attached.expect("there is room");
            (self.groups.first_seat(&seat), source)
        });
        source.on_heard(core, now);
        source.on_remote_write();
        if self.is_mirror && matches!(origin, Origin::Direct(_)) {
            source.mirror.on_direct_request(now);
        } else if self.is_mirror {
            source.mirror.on_relayed_request();
        }
        let received = Received {
            origin,
            sender,
            push,
            core,
            source: source.clone(),
            status: None,
            awaits_copy: false,
            is_unrecorded: false,
            paced: None,
            group: group.clone(),
            due: now.after(LEADER_WAIT_TIMEOUT),
        };
        self.requests.received.insert(id, received);
        self.route(id);
    }

    /// Returns the seat in which a source is now.
    pub fn seat_of(&self, group: &Arc<GroupState>, source: &SourceState) -> Arc<GroupState> {
        let own = self.groups.seats_of(group).into_iter().find(|seat| source.is_in_seat(seat.id));
        own.unwrap_or_else(|| group.clone())
    }

    fn judge(&self, seat: &GroupState, received: &Received) -> RouteDecision {
        let (source, weight) = (&*received.source, Weight(received.sender.weight));
        match self.mutation {
            Mutation::IgnoreUntil => seat.view().judge(source.id, weight, Payload::RemoteWrite),
            _ => seat.judge((source, weight), Payload::RemoteWrite, || self.now()),
        }
    }

    fn route(&mut self, id: u64) {
        let Some(received) = self.requests.received.get(&id).cloned() else { return };
        let seat = self.seat_of(&received.group, &received.source);
        if self.judge(&seat, &received) == RouteDecision::Elect {
            let heard = HeardSource {
                source: received.source.id,
                weight: Weight(received.sender.weight),
                address: address_of(received.sender),
                payload: Payload::RemoteWrite,
            };
            publish(&self.groups, &log(), &seat, Event::Heard(heard), Millis(0));
        }
        let may_relay =
            matches!(received.origin, Origin::Direct(_)) || self.mutation == Mutation::RelayTwice;
        let follows = !matches!(seat.view().role, NodeRole::Leader | NodeRole::LeaderUnknown);
        match self.judge(&seat, &received) {
            _ if follows && !may_relay => self.answer(id, MISDIRECTED),
            RouteDecision::Forward if self.ledgers.of(&seat).is_unread() => {
                self.forward_unread(id, &seat, received)
            }
            RouteDecision::Forward | RouteDecision::Hold => self.merge(id, &seat, received),
            RouteDecision::Park => self.park(id),
            RouteDecision::Relay(to) => self.relay(id, to),
            RouteDecision::Elect | RouteDecision::AnswerOnly => self.answer(id, 503),
        }
    }

    fn forward_unread(&mut self, id: u64, seat: &Arc<GroupState>, received: Received) {
        let Received { sender, push, source, core, .. } = received;
        let points = read(push.protocol(), push.body());
        source.on_unread(core, UnixMillis(points[0].at), self.unix_now());
        source.on_sent(core);
        self.outs.push(Out::Learned(sender.group, News::Pushed(points)));
        self.send(Job::unread(id, seat, core, push));
    }

    fn merge(&mut self, id: u64, seat: &Arc<GroupState>, received: Received) {
        let path =
            if self.is_mirror && received.is_relayed() { Path::ThroughMirror } else { Path::Usual };
        let Received { sender, push, source, core, .. } = received;
        let (shared, at) = (self.ledgers.of(seat), self.moment());
        let points = read(push.protocol(), push.body());
        if self.mutation == Mutation::AcknowledgeBeforeHolding && !self.leads(sender.group) {
            self.outs.push(Out::Learned(sender.group, News::Pushed(points)));
            return self.answer(id, 204);
        }
        let reading = self.body_reader.read(&push, None, &shared.aliases()).ok();
        let reading = reading.and_then(|opened| opened.reading).expect("it is well formed");
        source.on_decoded(core, &reading, at.unix_now);
        let intake = shared.ledger.lock_blocking().on_request(
            (seat, &source),
            &push,
            Some(reading),
            path,
            at,
        );
        let IntakeOutcome::Taken { outgoing, is_held, paced } = intake else {
            self.outs.push(Out::Learned(sender.group, News::Refused(points)));
            return self.answer(id, 503);
        };
        self.outs.push(Out::Learned(sender.group, News::Pushed(points)));
        source.on_sent(core);
        if let Some(received) = self.requests.received.get_mut(&id) {
            (received.is_unrecorded, received.paced) = (is_held, paced.map(|it| (it, None)));
        }
        match outgoing {
            Some(outgoing) => self.send_forwarded(id, core, seat, outgoing, is_held),
            None => self.on_status(id, 204),
        }
    }

    /// The answer to a request is known. One that is held is recorded, unless its source will repeat it.
    pub fn on_status(&mut self, id: u64, status: u16) {
        let Some(received) = self.requests.received.get(&id).cloned() else { return };
        let Received { source, core, push, .. } = &received;
        let seat = self.seat_of(&received.group, source);
        let is_held = received.is_unrecorded && status < 500;
        if is_held {
            self.outs.push(Out::Held(received.sender.group, read(push.protocol(), push.body())));
        }
        let awaits_copy = is_held && self.record_held(id, *core, (&seat, source), push);
        let paced = received
            .paced
            .filter(|_| status < 500)
            .map(|it| (it.0, Some(self.now().after(PACED_MAX))));
        self.requests
            .received
            .insert(id, Received { status: Some(status), awaits_copy, paced, ..received });
        self.answer_if_done(id);
    }

    /// Answers a request that waits neither for the endpoint, nor for its copy, nor for its held samples.
    pub fn answer_if_done(&mut self, id: u64) {
        let Some(received @ Received { status: Some(status), awaits_copy: false, .. }) =
            self.requests.received.get(&id)
        else {
            return;
        };
        let is_held =
            |request| self.ledgers.of(&received.group).ledger.lock_blocking().is_held(request);
        if received.paced.is_none_or(|(request, due)| due <= Some(self.now()) || !is_held(request))
        {
            received.source.on_returned(received.core, self.now());
            self.answer(id, *status);
        }
    }

    pub fn answer_paced(&mut self) {
        let paced =
            self.requests.received.iter().filter(|(_, it)| it.paced.is_some()).map(|(id, _)| *id);
        Vec::from_iter(paced).into_iter().for_each(|id| self.answer_if_done(id));
    }

    pub fn park(&mut self, id: u64) {
        let Some(received) = self.requests.received.get(&id) else { return };
        received.source.on_sent(received.core);
        self.requests.parked.push(id);
    }

    /// Wakes all cores: waiting requests check the view again.
    pub fn wake(&mut self) {
        let now = self.now();
        for id in std::mem::take(&mut self.requests.parked) {
            let Some(received) = self.requests.received.get(&id) else { continue };
            received.source.on_returned(received.core, now);
            if now >= received.due { self.answer(id, 503) } else { self.route(id) }
        }
        let tries = self.requests.relays.iter().map(|(serial, it)| (*serial, it.id, it.to));
        for (serial, id, to) in tries.collect::<Vec<_>>() {
            let Some(received) = self.requests.received.get(&id) else { continue };
            if !received.group.is_leader_at(to) {
                self.on_relay_failed(serial);
            }
        }
    }

    pub fn answer(&mut self, id: u64, status: u16) {
        let Some(received) = self.requests.received.remove(&id) else { return };
        received.source.on_answered(received.core, self.now(), SenderReaction::of_status(status));
        self.say_answer(&received, status);
    }

    fn say_answer(&mut self, received: &Received, status: u16) {
        self.outs.push(match received.origin {
            Origin::Direct(who) => Out::Answer(who, status),
            Origin::Relayed(relayed) => Out::RelayAnswer(relayed, status),
        });
    }
}
