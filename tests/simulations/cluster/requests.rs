//! Requests on a node: forwarded, held, parked, filtered or relayed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use highlander::base::limits::PARK_MAX;
use highlander::base::time::{Millis, UnixMillis};
use highlander::election::group_state::GroupState;
use highlander::election::group_view::{Event, HandoverSide, HeardSource, NodeRole, RouteDecision};
use highlander::election::source::{GroupId, Payload, SourceName, Weight};
use highlander::election::source_state::{AnswerEffect, SourceState};
use highlander::election::timestamp_sampler::TimestampSampler;
use highlander::handover::kept_requests::{
    DeliveryOutcome, GroupRequests, KeptRequest, SentRequest,
};
use highlander::handover::procedure::{FilterVerdict, LiveRequestId};
use highlander::handover::replay_dispatch::ReplayId;
use highlander::wire::http::reply::MISDIRECTED;
use highlander::wire::remote_write::write_request::WriteRequest;

use crate::cluster::message::Message;
use crate::cluster::mutation::Mutation;
use crate::cluster::node::{Node, NodeConn, Out, Relayed, Who, group_name};
use crate::cluster::relay::Relaying;
use crate::times::{first_of, first_sample_of, span_of};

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
    pub replica: usize,
    pub weight: u64,
    pub push: WriteRequest,
    core: usize,
    group: Arc<GroupState>,
    source: Arc<SourceState>,
    first: Option<UnixMillis>,
    is_sampled: bool,
    is_held: bool,
    due: Millis,
}

impl Received {
    pub fn conn(&self) -> Conn {
        match self.origin {
            Origin::Direct((queue, shard, _)) => Conn::Direct(queue, shard),
            Origin::Relayed(relayed) => Conn::Node(relayed),
        }
    }
}

/// The reason for a request to the endpoint.
#[derive(Clone, Debug)]
enum Why {
    Forward(u64),
    Filtered(u64, LiveRequestId, IsChanged),
    Replay(Arc<GroupState>, usize, ReplayId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IsChanged {
    Yes,
    No,
}

/// State of a source's connection.
struct SourceConn {
    group: Arc<GroupState>,
    source: Arc<SourceState>,
    sampler: TimestampSampler,
}

#[derive(Default)]
pub struct Requests {
    kept: BTreeMap<(GroupId, usize), GroupRequests>,
    known: BTreeMap<Conn, SourceConn>,
    pub received: BTreeMap<u64, Received>,
    parked: Vec<u64>,
    live_requests: BTreeMap<LiveRequestId, u64>,
    jobs: BTreeMap<u64, (Why, WriteRequest)>,
    /// Relayed requests, by the number of the attempt.
    pub relays: BTreeMap<u64, Relaying>,
    /// Idle connections to other nodes, by the source connection whose requests they take, and the
    /// address of the other node.
    pub idle: BTreeMap<(Conn, SocketAddr), Vec<NodeConn>>,
}

pub fn name(replica: usize) -> SourceName {
    SourceName::Named(vec![b'a' + replica as u8].into())
}

impl Requests {
    pub fn kept(&mut self, group: &GroupState, core: usize) -> &mut GroupRequests {
        self.kept.entry((group.id, core)).or_default()
    }

    pub fn push_of(&self, job: u64) -> Option<WriteRequest> {
        self.jobs.get(&job).map(|(_, push)| push.clone())
    }

    pub fn received(&self, id: u64) -> Option<&Received> {
        self.received.get(&id)
    }

    /// Drops everything kept for groups that are forgotten.
    pub fn forget(&mut self, groups: &[Arc<GroupState>]) {
        self.kept
            .retain(|(id, _), kept| !kept.is_empty() || groups.iter().any(|group| group.id == *id));
    }
}

impl Node {
    /// Ends closed connections, with those over which their requests were relayed.
    pub fn on_closed(&mut self, is_closed: impl Fn(&Conn) -> bool) {
        self.requests.known.retain(|conn, known| {
            let is_closed = is_closed(conn);
            if is_closed {
                known.source.detach();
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
    pub fn on_request(
        &mut self,
        conn: Conn,
        origin: Origin,
        (replica, weight): (usize, u64),
        push: WriteRequest,
    ) {
        let (now, id) = (self.now(), self.number());
        let core = match conn {
            Conn::Direct(queue, shard) => (queue * 7 + shard) % self.cores,
            Conn::Node((from, _, link)) => (from + link as usize) % self.cores,
        };
        let name = name(replica);
        if self.requests.known.get(&conn).is_some_and(|known| known.source.name != name) {
            self.on_closed(|other| *other == conn);
        }
        if !self.requests.known.contains_key(&conn) {
            let at = SocketAddr::from(([10, 1, 0, replica as u8], 1));
            let attached = self.groups.attach(&group_name(), &name, Weight(weight), at);
            let (group, source) = attached.expect("there is room");
            let known = SourceConn { group, source, sampler: TimestampSampler::default() };
            self.requests.known.insert(conn, known);
        }
        let known = &self.requests.known[&conn];
        let (group, source) = (known.group.clone(), known.source.clone());
        source.on_heard(core, now);
        source.on_remote_write();
        let due = now.after(PARK_MAX);
        let is_held = false;
        let received = Received {
            origin,
            replica,
            weight,
            push,
            core,
            group,
            source,
            first: None,
            is_sampled: false,
            is_held,
            due,
        };
        self.requests.received.insert(id, received);
        match self.decide(id) {
            Some(RouteDecision::Relay(to)) => self.relay(id, to, true),
            Some(decision) => self.pass(id, conn, decision),
            None => {}
        }
    }

    /// Handles a request that stays on this node, at least for now.
    pub fn pass(&mut self, id: u64, conn: Conn, decision: RouteDecision) {
        let Some(received) = self.requests.received.get(&id) else { return };
        let is_due = !received.is_sampled && received.group.view().role.keeps_requests();
        let first = if is_due { self.sample_first(id, conn) } else { None };
        let Some(received) = self.requests.received.get_mut(&id) else { return };
        received.is_sampled |= is_due;
        received.first = received.first.or(first);
        let decision = match first {
            // A jump of its timestamps may just have put its source under suspicion.
            Some(_) => self.decide(id),
            None => Some(decision),
        };
        if let Some(decision) = decision {
            self.go(id, decision);
        }
    }

    fn sample_first(&mut self, id: u64, conn: Conn) -> Option<UnixMillis> {
        let (now, unix_now) = (self.now(), self.unix_now());
        let Received { core, push, group, source, .. } = self.requests.received.get(&id)?.clone();
        // The connection may belong to another source by now; then it counts as a new one.
        let known = self.requests.known.get_mut(&conn).filter(|it| it.source.id == source.id);
        let mut fresh = TimestampSampler::default();
        let sampler = known.map_or(&mut fresh, |known| &mut known.sampler);
        if !sampler.is_due(now) {
            return None;
        }
        let Some((first, series)) = first_sample_of(&push) else {
            sampler.on_undated(now);
            return None;
        };
        let depth = sampler.on_first(first, source.behind_max(), now, unix_now);
        let span = span_of(&push, depth);
        let (ends, gap) = match span {
            None => ((first, first), None),
            Some(span) => {
                let gap = (Millis(span.gap_ms), UnixMillis(span.gap_to_ms));
                ((UnixMillis(span.oldest_ms), UnixMillis(span.newest_ms)), Some(gap))
            }
        };
        series.into_iter().for_each(|it| source.on_first_series(it, first));
        if group.on_samples(&source, core, ends, gap) {
            self.publish(&group, Some((Event::HoleSuspected(source.id), Millis(0))));
        }
        Some(ends.0)
    }

    fn judge(&self, received: &Received) -> RouteDecision {
        let weight = Weight(received.weight);
        let decision =
            received.group.view().judge(received.source.id, weight, Payload::RemoteWrite);
        let may_lead =
            received.group.may_lead(|| self.now()) || self.mutation == Mutation::IgnoreUntil;
        match decision {
            RouteDecision::Forward | RouteDecision::Filter(_) | RouteDecision::Elect
                if !may_lead =>
            {
                RouteDecision::Park
            }
            _ => decision,
        }
    }

    /// Applies the route decision; `None` if the request was refused.
    fn decide(&mut self, id: u64) -> Option<RouteDecision> {
        let received = self.requests.received.get(&id)?.clone();
        let decision = match self.judge(&received) {
            RouteDecision::Elect => {
                let (source, weight) = (received.source.id, Weight(received.weight));
                let address = SocketAddr::from(([10, 1, 0, received.replica as u8], 1));
                let payload = Payload::RemoteWrite;
                let heard = HeardSource { source, weight, address, payload };
                self.publish(&received.group, Some((Event::Heard(heard), Millis(0))));
                self.judge(&received)
            }
            decision => decision,
        };
        let is_relayed = matches!(received.origin, Origin::Relayed(_));
        if matches!(decision, RouteDecision::Relay(_))
            && is_relayed
            && self.mutation != Mutation::RelayTwice
        {
            self.refuse(id, MISDIRECTED);
            return None;
        }
        Some(decision)
    }

    fn go(&mut self, id: u64, decision: RouteDecision) {
        match decision {
            RouteDecision::Forward => self.forward(id),
            RouteDecision::Hold => {
                self.keep(id);
                self.take(id);
            }
            RouteDecision::Park => self.park(id),
            RouteDecision::Filter(side) => self.filter(id, side),
            RouteDecision::Relay(to) => self.relay(id, to, false),
            RouteDecision::Elect | RouteDecision::AnswerOnly => self.refuse(id, 503),
        }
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
            received.source.on_returned(received.core);
            let conn = received.conn();
            if now >= received.due {
                self.refuse(id, 503);
            } else if let Some(decision) = self.decide(id) {
                self.pass(id, conn, decision);
            }
        }
        let tries = self.requests.relays.iter().map(|(serial, it)| (*serial, it.id, it.to));
        for (serial, id, to) in tries.collect::<Vec<_>>() {
            let Some(received) = self.requests.received.get(&id) else { continue };
            if received.group.view().role != NodeRole::Relay(to) {
                self.on_relay_failed(serial);
            }
        }
        let is_late = |id: &u64| self.requests.received.get(id).is_some_and(|it| now >= it.due);
        let late = self.requests.live_requests.iter().filter(|(_, id)| is_late(id));
        let late: Vec<(LiveRequestId, u64)> = late.map(|(live_id, id)| (*live_id, *id)).collect();
        for (live_id, id) in late {
            self.requests.live_requests.remove(&live_id);
            if let Some(received) = self.requests.received.get(&id) {
                received.source.on_returned(received.core);
            }
            self.refuse(id, 503);
        }
    }

    fn start(&mut self, group: &GroupState, why: Why, push: WriteRequest) {
        let job = self.number();
        self.requests.jobs.insert(job, (why, push));
        let leads = group.may_send(|| self.now());
        self.outs.push(Out::Job(job, leads));
    }

    fn forward(&mut self, id: u64) {
        let Some(received) = self.requests.received.get(&id).cloned() else { return };
        self.requests
            .kept(&received.group, received.core)
            .on_sent(received.source.id, received.first);
        received.source.on_sent(received.core);
        self.start(&received.group, Why::Forward(id), received.push);
    }

    fn keep(&mut self, id: u64) {
        let arrived = self.nanos();
        let Some(received) = self.requests.received.get_mut(&id) else { return };
        if received.is_held || self.mutation == Mutation::AcknowledgeBeforeHolding {
            return;
        }
        received.is_held = true;
        let (group, core, source) = (received.group.clone(), received.core, received.source.id);
        let kept = KeptRequest { arrived, request: received.push.clone() };
        self.requests.kept(&group, core).hold(source, kept);
    }

    fn filter(&mut self, id: u64, side: HandoverSide) {
        if side == HandoverSide::Old {
            // The whole request is held too: the new source may die before it has delivered anything.
            self.keep(id);
        }
        let number = self.number();
        let Some(received) = self.requests.received.get(&id).cloned() else { return };
        received.source.on_sent(received.core);
        let live_id = LiveRequestId { core: received.core, number };
        self.requests.live_requests.insert(live_id, id);
        let message = Message::Asked(received.group, live_id, side, received.push);
        self.send(Message::from_core(received.core), message);
    }

    /// Applies the coordinator's verdict on a live request.
    pub fn on_verdict(
        &mut self,
        group: &Arc<GroupState>,
        live_id: LiveRequestId,
        verdict: FilterVerdict,
    ) {
        let id = self.requests.live_requests.remove(&live_id);
        let Some((id, received)) =
            id.and_then(|id| Some((id, self.requests.received.get(&id)?.clone())))
        else {
            // The source has given this request up.
            let message = Message::Done(group.clone(), live_id, DeliveryOutcome::Unsent);
            return self.send(Message::from_core(live_id.core), message);
        };
        let leads = received.group.may_send(|| self.now());
        let is_late = !leads && self.mutation != Mutation::LetOutLate;
        match verdict {
            FilterVerdict::Unchanged | FilterVerdict::Changed(_) if is_late => {
                let message = Message::Done(group.clone(), live_id, DeliveryOutcome::Unsent);
                self.send(Message::from_core(live_id.core), message);
                received.source.on_returned(received.core);
                if let Some(decision) = self.decide(id) {
                    self.go(id, decision);
                }
            }
            FilterVerdict::NotOpen => {
                received.source.on_returned(received.core);
                if let Some(decision) = self.decide(id) {
                    self.go(id, decision);
                }
            }
            FilterVerdict::Covered => {
                received.source.on_returned(received.core);
                self.take(id);
            }
            FilterVerdict::Unchanged => {
                self.start(
                    &received.group,
                    Why::Filtered(id, live_id, IsChanged::No),
                    received.push,
                );
            }
            FilterVerdict::Changed(push) => {
                self.start(&received.group, Why::Filtered(id, live_id, IsChanged::Yes), push);
            }
        }
    }

    /// Sends a held request for a hand-over.
    pub fn send_on(
        &mut self,
        group: &Arc<GroupState>,
        core: usize,
        id: ReplayId,
        push: WriteRequest,
    ) {
        let leads = group.may_send(|| self.now());
        let is_mutated = matches!(self.mutation, Mutation::SendOnLate | Mutation::KeepHandover);
        if !leads && !is_mutated {
            let message = Message::Sent(group.clone(), id, DeliveryOutcome::Unsent);
            return self.send(Message::from_core(core), message);
        }
        self.start(group, Why::Replay(group.clone(), core, id), push);
    }

    /// Handles the endpoint's answer, or its absence.
    pub fn on_returned(&mut self, job: u64, outcome: DeliveryOutcome) {
        let Some((why, push)) = self.requests.jobs.remove(&job) else { return };
        let status = match outcome {
            DeliveryOutcome::Acknowledged => 204,
            DeliveryOutcome::Rejected => 400,
            DeliveryOutcome::Doubtful | DeliveryOutcome::Unsent => 503,
        };
        match why {
            Why::Forward(id) => {
                self.on_forwarded(id, push, outcome);
                self.answer(id, status);
            }
            Why::Filtered(id, live_id, is_changed) => {
                let Some(received) = self.requests.received.get(&id).cloned() else { return };
                received.source.on_returned(received.core);
                let message = Message::Done(received.group, live_id, outcome);
                self.send(Message::from_core(received.core), message);
                match is_changed {
                    IsChanged::Yes if status < 300 => self.take(id),
                    IsChanged::Yes | IsChanged::No => self.answer(id, status),
                }
            }
            Why::Replay(group, core, id) => {
                self.send(Message::from_core(core), Message::Sent(group, id, outcome));
            }
        }
    }

    fn on_forwarded(&mut self, id: u64, push: WriteRequest, outcome: DeliveryOutcome) {
        let (arrived, now) = (self.nanos(), self.now());
        let Some(received) = self.requests.received.get(&id).cloned() else { return };
        let Received { group, core, source, first, .. } = received;
        source.on_returned(core);
        let sent =
            SentRequest { first_sample: first, kept: KeptRequest { arrived, request: push } };
        let kept = self.requests.kept(&group, core);
        match outcome.is_certain() {
            true => kept.on_acknowledged(sent, now),
            false => drop(kept.on_doubtful(sent, now, first_of)),
        }
        let doubts = kept.doubts();
        if !outcome.is_certain() || source.has_doubts() {
            source.set_doubts(core, doubts);
        }
        self.gather(&group, core);
    }

    pub fn gather(&mut self, group: &Arc<GroupState>, core: usize) {
        if let Some((epoch, gathered)) = self.requests.kept(group, core).poll_gathered() {
            let message = Message::Gathered(group.clone(), epoch, core, gathered);
            self.send(Message::from_core(core), message);
        }
    }

    fn take(&mut self, id: u64) {
        let Some(received) = self.requests.received.remove(&id) else { return };
        received.source.on_answered(received.core, self.now(), AnswerEffect::Done);
        self.say_answer(&received, 204);
    }

    /// Returns an answer of the endpoint or of another node.
    pub fn answer(&mut self, id: u64, status: u16) {
        let Some(received) = self.requests.received.remove(&id) else { return };
        let answered = if status >= 500 { AnswerEffect::Retry } else { AnswerEffect::Done };
        received.source.on_answered(received.core, self.now(), answered);
        self.say_answer(&received, status);
    }

    fn refuse(&mut self, id: u64, status: u16) {
        let Some(received) = self.requests.received.remove(&id) else { return };
        received.source.on_answered(received.core, self.now(), AnswerEffect::Retry);
        self.say_answer(&received, status);
    }

    fn say_answer(&mut self, received: &Received, status: u16) {
        self.outs.push(match received.origin {
            Origin::Direct(who) => Out::Answer(who, status),
            Origin::Relayed(relayed) => Out::RelayAnswer(relayed, status),
        });
    }
}
