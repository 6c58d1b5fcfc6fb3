//! A remote write request whose body has been read: forwarded, held, parked, filtered or relayed.
//!
//! The source is answered only when its body has a place: at the endpoint, in a queue, or in the
//! replay buffer.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use crate::base::limits::{BEAT, PARK_MAX};
use crate::base::time::{Millis, UnixMillis};
use crate::election::group_view::{HandoverSide, NodeRole, RouteDecision};
use crate::election::source::Payload;
use crate::handover::io::messages::CoreToCoordinator;
use crate::handover::kept_requests::{DeliveryOutcome, KeptRequest, SentRequest};
use crate::handover::procedure::{FilterVerdict, LiveRequestId};
use crate::proxy::conn::answer::{FORWARDED, RELAYED};
use crate::proxy::conn::{InboundRequest, LeaderAnswer, ReceivedBody, RequestError, SourceConn};
use crate::proxy::core::{BodyScratch, Core};
use crate::proxy::fan_out::{self, EndpointResult, FanOutResult};
use crate::proxy::journaling::{self, PendingCopy};
use crate::proxy::source_keys;
use crate::runtime::metrics::{Counter, RequestOutcome};
use crate::upstream::conn::{EndpointId, UpstreamConn};
use crate::upstream::delivery::Delivery;
use crate::upstream::exchange::{self, OutgoingRequest, SendResult};
use crate::upstream::recipient::Recipient;
use crate::wire::http::answer::{AnswerHead, RequestMethod};
use crate::wire::http::head::{Framing, Persistence};
use crate::wire::http::reply::Refusal;
use crate::wire::http::rewrite::{add_relay_token, expect_zstd, finish_head};
use crate::wire::remote_write::encoding::Encoding;
use crate::wire::remote_write::points::Counts;
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::write_request::WriteRequest;

impl SourceConn {
    /// Gives a remote write request a buffer of its own, which may be kept, and follows `route`.
    pub(super) async fn handle_write(
        &mut self,
        request: &InboundRequest,
        mut body: ReceivedBody,
        protocol: Protocol,
        route: RouteDecision,
    ) -> Result<Persistence, RequestError> {
        let (share, replica_labels) = (body.share.take(), body.replica_labels.take());
        let digest = body.digest;
        if request.framing == Framing::Chunked {
            finish_head(body.bytes, &mut self.endpoint_head);
        }
        let head_bytes = self.endpoint_head.len();
        let (start, bytes) = match body.gathered.take_if(|_| body.may_be_kept) {
            Some(bytes) => (0, bytes),
            None => self.body_with_head(&body),
        };
        drop((share, body));
        let mut write = WriteRequest::with_offset(start, bytes, head_bytes, protocol);
        if let Some(labels) = replica_labels {
            write = write.with_replica_labels(labels);
        }
        if let Some(digest) = digest {
            write = write.with_received_digest(digest);
        }
        WriteRequestHandler::new(self, request, write.with_form(request.form)).run(route).await
    }

    /// Puts the endpoint's head right before the body, in the buffer that the body was read into if
    /// it can be given away, else in a new one.
    fn body_with_head(&mut self, body: &ReceivedBody) -> (usize, Vec<u8>) {
        let head = &self.endpoint_head;
        if let (Some(_), None) = (self.expected_bytes, &body.gathered)
            // See `head_before_body`.
            && self.buffer.used_bytes() >= head.len() + body.bytes
            && let Some((mut bytes, body_start)) = self.buffer.give_away(body.bytes)
        {
            let start = body_start - head.len();
            bytes[start..body_start].copy_from_slice(head);
            return (start, bytes);
        }
        let mut bytes = self.core.replay_buffer.body_buffer(head.len() + body.bytes);
        bytes.extend_from_slice(head);
        bytes.extend_from_slice(self.content(body));
        (0, bytes)
    }
}

/// One remote write request, from its last byte to its answer.
pub(super) struct WriteRequestHandler<'c> {
    conn: &'c mut SourceConn,
    inbound: &'c InboundRequest,
    request: WriteRequest,
    is_held: bool,
    has_parked: bool,
}

impl<'c> WriteRequestHandler<'c> {
    pub(super) fn new(
        conn: &'c mut SourceConn,
        inbound: &'c InboundRequest,
        request: WriteRequest,
    ) -> WriteRequestHandler<'c> {
        let (seat, source) = (conn.resolver.group(), conn.resolver.source());
        let request = source_keys::on_request(&conn.core, seat, &source.name, request);
        WriteRequestHandler { conn, inbound, request, is_held: false, has_parked: false }
    }

    /// Sees the request to its answer. `route` was decided when its last byte had come.
    pub(super) async fn run(mut self, route: RouteDecision) -> Result<Persistence, RequestError> {
        let due = self.conn.core.just_now().after(PARK_MAX);
        let core = self.conn.core.handle.index;
        self.conn.resolver.source().on_body(core, self.request.body().len());
        let (mut route, mut first_sample, mut is_sampled) = (route, None, false);
        loop {
            // Another node may take the request, or this one takes the lead and learns how far the
            // data has come.
            if !is_sampled && self.conn.resolver.group().view().role.keeps_requests() {
                let (protocol, body) = (self.request.protocol(), self.request.body());
                (route, first_sample) = self.conn.resolver.sample(route, protocol, body)?;
                is_sampled = true;
            }
            if !matches!(route, RouteDecision::Hold | RouteDecision::Park) {
                self.take_out_replica_labels();
            }
            match route {
                RouteDecision::Forward => return self.forward(first_sample).await,
                RouteDecision::Hold => return self.hold().await,
                RouteDecision::Park => self.park(due).await?,
                RouteDecision::Filter(side) => {
                    if let Some(persistence) = self.filter(side, due).await? {
                        return Ok(persistence);
                    }
                }
                RouteDecision::Relay(to) => {
                    if let Some(persistence) = self.relay(to).await? {
                        return Ok(persistence);
                    }
                    // The next leader is known after a moment.
                    self.park(due).await?;
                }
                RouteDecision::Elect | RouteDecision::AnswerOnly => {
                    return Err(Refusal::PromotionChanged.into());
                }
            }
            // A node that stops still relays to the next leader, and ends its hand-overs. The request is
            // given up only at the last beat at which it can be answered.
            let core = &self.conn.core;
            if core.handle.stops_at().is_some_and(|end| core.now().after(BEAT.times(2)) >= end) {
                return Err(Refusal::ShuttingDown.into());
            }
            if !self.is_held {
                // It may have got another seat meanwhile.
                self.conn.resolver.attach()?;
            }
            route = self.conn.resolver.decide(Payload::RemoteWrite)?;
        }
    }

    /// To be called before the request is sent.
    fn take_out_replica_labels(&mut self) {
        if self.request.replica_labels().is_none() {
            return;
        }
        let core = &self.conn.core;
        let mut scratch = core.body_scratch.borrow_mut();
        let BodyScratch { decoder, encoder, .. } = &mut *scratch;
        let limit = core.config().decoded_bytes_max;
        match self.request.without_replica_labels(decoder, encoder, limit) {
            Ok(request) => self.request = request.unwrap_or_else(|| self.request.clone()),
            Err(_) => core.handle.counters.add(Counter::Unreadable, 1),
        }
    }

    /// Sends the promoted source's request to the endpoints, keeps it as delivered, and answers.
    /// Nothing is kept of a lone source that sends too much for it.
    async fn forward(
        &mut self,
        first_sample: Option<UnixMillis>,
    ) -> Result<Persistence, RequestError> {
        let (core, resolver) = (&self.conn.core, &self.conn.resolver);
        if !core.replay_buffer.may_forward(resolver.buffer(), &self.request) {
            return Err(Refusal::HoldFull.into());
        }
        let (buffer, source) = (resolver.buffer(), resolver.source());
        core.replay_buffer.on_sent(buffer, source, first_sample);
        let result = {
            let _in_flight = resolver.in_flight();
            fan_out::send(core, &self.conn.slot, resolver.group(), &self.request).await
        };
        self.on_forwarded(result, first_sample).await
    }

    /// Goes on with a request that was sent to the only endpoint from where it was read, and not taken.
    pub(super) async fn resume_forward(
        mut self,
        id: EndpointId,
        sent: SendResult,
        first_sample: Option<UnixMillis>,
    ) -> Result<Persistence, RequestError> {
        let SourceConn { core, resolver, slot, .. } = &*self.conn;
        let context = core.send_context(&self.inbound.config);
        let may_send = || resolver.group().may_send(|| core.now());
        let to = Recipient { context: &context, slot, id, may_send: &may_send };
        let delivery = {
            let _in_flight = resolver.in_flight();
            Delivery::resume(&self.request, to, sent).await
        };
        let result = EndpointResult::of(delivery, to, &self.request).alone(core);
        self.on_forwarded(result, first_sample).await
    }

    async fn on_forwarded(
        &mut self,
        FanOutResult { answer, outcome }: FanOutResult,
        first_sample: Option<UnixMillis>,
    ) -> Result<Persistence, RequestError> {
        let (core, resolver) = (&self.conn.core, &self.conn.resolver);
        let (buffer, source) = (resolver.buffer(), resolver.source());
        let counters = &core.handle.counters;
        let has_waited = self.is_held || self.has_parked;
        if !has_waited && resolver.keeps_nothing() && buffer.may_forget(outcome) {
            let bytes = self.request.whole().len();
            core.replay_buffer.on_unkept(buffer, source, first_sample, bytes, counters);
        } else {
            let kept = KeptRequest { arrived: core.clock.nanos(), request: self.request.clone() };
            let sent = SentRequest { kept, first_sample };
            let look = |it: &WriteRequest| resolver.first_timestamp(it.protocol(), it.body());
            core.replay_buffer.on_forwarded(buffer, source, sent, outcome, counters, look);
        }
        self.answer(answer?).await
    }

    /// Answers with the endpoint's answer, see [`fan_out::SourceAnswer`].
    async fn answer(
        &mut self,
        answer: Option<(UpstreamConn, AnswerHead)>,
    ) -> Result<Persistence, RequestError> {
        let body_bytes = self.request.body().len();
        match answer {
            Some((upstream, answer)) => {
                self.conn
                    .forward_answer(self.inbound, body_bytes, FORWARDED, upstream, answer)
                    .await
            }
            None => {
                self.conn.count(Counter::Forwarded, Counter::ForwardedBytes, body_bytes);
                self.accept(RequestOutcome::Forwarded).await
            }
        }
    }

    async fn accept(&mut self, outcome: RequestOutcome) -> Result<Persistence, RequestError> {
        let counts = self.counts();
        self.conn.answer_accepted(self.inbound, counts, outcome).await
    }

    /// Samples and more of a version 2 request, whose answer names them. `None` for version 1, and
    /// for a body that cannot be read.
    fn counts(&self) -> Option<Counts> {
        if self.request.protocol() == Protocol::V1 {
            return None;
        }
        self.conn.core.counts_of(&self.request)
    }

    /// Keeps a standby's request in the replay buffer, and answers.
    async fn hold(&mut self) -> Result<Persistence, RequestError> {
        let core = self.conn.core.clone();
        if let Some(copy) = self.keep(&core)? {
            let _in_flight = self.conn.resolver.in_flight();
            copy.received().await;
        }
        self.conn.count(Counter::Held, Counter::HeldBytes, self.request.body().len());
        self.accept(RequestOutcome::Held).await
    }

    fn keep<'k>(&mut self, core: &'k Rc<Core>) -> Result<PendingCopy<'k>, RequestError> {
        if self.is_held {
            return Ok(None);
        }
        let resolver = &self.conn.resolver;
        let (buffer, source) = (resolver.buffer(), resolver.source());
        if !source.is_in(resolver.group().id) {
            return Err(Refusal::PromotionChanged.into());
        }
        if !core.replay_buffer.has_room_for(buffer, source, &self.request) {
            core.handle.counters.add(Counter::HoldRefused, 1);
            return Err(Refusal::HoldFull.into());
        }
        let copy = match core.journal.is_on() {
            true => journaling::on_held(core, resolver.group(), source, &self.request)?,
            false => None,
        };
        core.replay_buffer.hold(buffer, source, self.request.clone());
        self.is_held = true;
        Ok(copy)
    }

    /// Sends the request to the node that takes requests at `to`. `None`: that node does not
    /// answer, or does not lead.
    async fn relay(&mut self, to: SocketAddr) -> Result<Option<Persistence>, RequestError> {
        let Some(token) = self.conn.resolver.own_relay_token() else {
            return Err(Refusal::NoLeader.into());
        };
        let core = self.conn.core.clone();
        let config = core.config();
        // The endpoint's own headers are no other node's business: it adds those that it knows
        // itself.
        let mut common = config.with_common_head(&self.request).map_err(Refusal::Head)?;
        let (upstream, answer) = loop {
            let mut encoding = common.encoding();
            if encoding == Encoding::Zstd && !core.takes_zstd(to) {
                // A body that can't be read goes as it is.
                encoding = Encoding::Snappy;
                if let Ok(in_snappy) = common.in_snappy(config.decoded_bytes_max) {
                    core.handle.counters.add(Counter::Reencoded, 1);
                    common = in_snappy;
                }
            }
            let (mut bytes, body) = (common.head().to_vec(), common.body());
            let framing = Framing::Length(body.len() as u64);
            add_relay_token(framing, self.inbound.persistence, &token, &mut bytes);
            if encoding == Encoding::Zstd {
                expect_zstd(framing, &mut bytes);
            }
            bytes.extend_from_slice(body);
            let range = 0..bytes.len();
            let outgoing = OutgoingRequest::whole(Arc::new(bytes), range, RequestMethod::Other);
            match self.conn.ask_leader(to, outgoing, encoding).await {
                LeaderAnswer::Answered(upstream, answer) => break (upstream, answer),
                LeaderAnswer::Elsewhere => return Ok(None),
                LeaderAnswer::WantsSnappy => {}
            }
        };
        let body_bytes = self.request.body().len();
        let answered =
            self.conn.forward_answer(self.inbound, body_bytes, RELAYED, upstream, answer).await;
        answered.map(Some)
    }

    /// Waits until the view may have changed.
    async fn park(&mut self, due: Millis) -> Result<(), RequestError> {
        let (core, resolver) = (&self.conn.core, &self.conn.resolver);
        if !std::mem::replace(&mut self.has_parked, true) {
            core.handle.counters.add(Counter::Parked, 1);
        }
        let _in_flight = resolver.in_flight();
        let changed = core.replay_buffer.wait_for_change(&self.conn.slot, due).await;
        if changed.is_err() || core.now() >= due {
            return Err(match resolver.group().view().role {
                NodeRole::Leader => Refusal::HandOver,
                NodeRole::Relay(_)
                | NodeRole::Mirror
                | NodeRole::LeaderGone
                | NodeRole::LeaderUnknown => Refusal::NoLeader,
            }
            .into());
        }
        Ok(())
    }

    /// Sends what the open hand-over lets pass. `None`: it is not open any more.
    async fn filter(
        &mut self,
        side: HandoverSide,
        due: Millis,
    ) -> Result<Option<Persistence>, RequestError> {
        let (core, group) = (self.conn.core.clone(), self.conn.resolver.group().clone());
        // The new source may die before it has taken over each series: then all of this is needed.
        let copy = if side == HandoverSide::Old { self.keep(&core)? } else { None };
        let _in_flight = self.conn.resolver.in_flight();
        let request = self.request.clone();
        let asked =
            core.replay_buffer.ask_coordinator(&group, side, request, &self.conn.slot, due).await;
        let (id, verdict) = asked.map_err(|_| Refusal::HandOver)?;
        if !matches!(verdict, FilterVerdict::NotOpen) {
            core.handle.counters.add(Counter::Filtered, 1);
        }
        match verdict {
            FilterVerdict::NotOpen => Ok(None),
            // The verdict may have taken long: the next leader may have sent newer samples by now.
            FilterVerdict::Unchanged | FilterVerdict::Changed(_)
                if !group.may_send(|| core.now()) =>
            {
                let unsent = DeliveryOutcome::Unsent;
                let done = CoreToCoordinator::LiveRequestDone(group, id, unsent);
                core.replay_buffer.tell_coordinator(done);
                Ok(None)
            }
            FilterVerdict::Covered => {
                // Only now: the hand-over might have changed meanwhile. A request that is sent waits for a later copy.
                if let Some(copy) = copy {
                    copy.received().await;
                }
                core.handle.counters.add(Counter::Covered, 1);
                self.accept(RequestOutcome::Covered).await.map(Some)
            }
            FilterVerdict::Unchanged => {
                let answer = self.send_filtered(id, &self.request).await?;
                self.answer(answer).await.map(Some)
            }
            FilterVerdict::Changed(part) => {
                let mut answer = self.send_filtered(id, &part).await?;
                // A 2xx to a part is no answer to the whole.
                if let Some((upstream, head)) =
                    answer.take_if(|(_, head)| (200..300).contains(&head.status))
                {
                    exchange::discard(&core.send_context(&core.config()), upstream, &head);
                }
                self.answer(answer).await.map(Some)
            }
        }
    }

    /// Sends what the hand-over let pass, and tells it how that ended.
    async fn send_filtered(
        &self,
        id: LiveRequestId,
        request: &WriteRequest,
    ) -> Result<Option<(UpstreamConn, AnswerHead)>, RequestError> {
        let (core, group) = (&self.conn.core, self.conn.resolver.group());
        let FanOutResult { answer, outcome } =
            fan_out::send(core, &self.conn.slot, group, request).await;
        let done = CoreToCoordinator::LiveRequestDone(group.clone(), id, outcome);
        core.replay_buffer.tell_coordinator(done);
        Ok(answer?)
    }
}
