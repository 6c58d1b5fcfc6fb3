//! A remote write request whose body has been read: given to the ledger, forwarded unread, parked or relayed.
//!
//! The source is answered only when its samples have a place: at the endpoint, in a queue, or in the ledger.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::base::limits::{PARK_MAX, TICK_100MS};
use crate::base::time::Millis;
use crate::election::group_view::RouteDecision;
use crate::ledger::io::body_reader::Content;
use crate::ledger::io::body_reader::Opened;
use crate::proxy::conn::answer::{FORWARDED, RELAYED};
use crate::proxy::conn::{InboundRequest, LeaderAnswer, ReceivedBody, RequestError, SourceConn};
use crate::proxy::fan_out::{self, EndpointResult, RetryOwner};
use crate::proxy::side_reader::ReaderPlace;
use crate::proxy::source_keys;
use crate::runtime::metrics::{Counter, RequestOutcome};
use crate::upstream::conn::{EndpointId, UpstreamConn};
use crate::upstream::delivery::Delivery;
use crate::upstream::exchange::{OutgoingRequest, SendResult};
use crate::upstream::recipient::Recipient;
use crate::wire::http::answer::{AnswerHead, RequestMethod};
use crate::wire::http::head::{Framing, Persistence};
use crate::wire::http::reply::Refusal;
use crate::wire::http::rewrite::{add_relay_token, expect_zstd, finish_head};
use crate::wire::remote_write::encoding::Encoding;
use crate::wire::remote_write::points::Counts;
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::write_request::{WriteRequest, buffer_capacity};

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
        let (digest, opened) = (body.digest, body.opened.take());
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
        let handler = WriteRequestHandler::new(self, request, write.with_form(request.form));
        WriteRequestHandler { opened, ..handler }.run(route).await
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
        let mut bytes = Vec::with_capacity(buffer_capacity(head.len() + body.bytes));
        bytes.extend_from_slice(head);
        bytes.extend_from_slice(self.content(body));
        (0, bytes)
    }
}

/// One remote write request, from its last byte to its answer.
pub(super) struct WriteRequestHandler<'c> {
    pub(super) conn: &'c mut SourceConn,
    inbound: &'c InboundRequest,
    pub(super) request: WriteRequest,
    /// See [`ReceivedBody::opened`].
    pub(super) opened: Option<Opened>,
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
        WriteRequestHandler { conn, inbound, request, opened: None, has_parked: false }
    }

    /// Sees the request to its answer. `route` was decided when its last byte had come.
    pub(super) async fn run(mut self, route: RouteDecision) -> Result<Persistence, RequestError> {
        let due = self.conn.core.just_now().after(PARK_MAX);
        let mut route = route;
        let SourceConn { core, resolver, .. } = &*self.conn;
        if core.ledgers.context.searches.is_any() {
            let (of, bytes_max) =
                ((&**resolver.group(), &**resolver.source()), core.config().decoded_bytes_max);
            core.ledgers.context.searches.on_request(of, &self.request, bytes_max, core.just_now());
        }
        loop {
            match route {
                RouteDecision::Forward if self.conn.is_unread(self.inbound) => {
                    return self.forward_unread().await;
                }
                RouteDecision::Forward | RouteDecision::Hold => match self.merge().await {
                    // A transfer has begun since the route was decided.
                    Err(RequestError::Refused(Refusal::NoLeader))
                        if self.conn.resolver.group().lead_transfer().is_some() =>
                    {
                        self.park(due).await?
                    }
                    answered => return answered,
                },
                RouteDecision::AnswerOnly => {
                    self.conn.count(
                        Counter::Standby,
                        Counter::StandbyBytes,
                        self.request.body().len(),
                    );
                    return self.accept(None, RequestOutcome::Standby).await;
                }
                RouteDecision::Park => self.park(due).await?,
                RouteDecision::Relay(to) => {
                    self.take_out_replica_labels().await;
                    if let Some(persistence) = self.relay(to).await? {
                        return Ok(persistence);
                    }
                    // The next leader is known after a moment.
                    self.park(due).await?;
                }
                RouteDecision::Elect => return Err(Refusal::PromotionChanged.into()),
            }
            // A node that stops still relays to the next leader. The request is
            // given up only at the last beat at which it can be answered.
            let core = &self.conn.core;
            if core
                .handle
                .stops_at()
                .is_some_and(|end| core.now().after(TICK_100MS.times(2)) >= end)
            {
                return Err(Refusal::ShuttingDown.into());
            }
            // The source may have got another seat meanwhile.
            self.conn.resolver.attach()?;
            route = self.conn.resolver.decide(self.inbound.payload())?;
        }
    }

    /// To be called before the whole request is sent past the ledger.
    async fn take_out_replica_labels(&mut self) {
        if self.request.replica_labels().is_none() {
            return;
        }
        let (request, opened) = (self.request.clone(), self.opened.take());
        let written = self.conn.core.with_reader(ReaderPlace::of(request.body()), move |reader| {
            reader.write(&request, opened.as_ref().map(|it| &it.message), &Content::Whole)
        });
        // The body was read when its labels were found, so writing it does not fail.
        if let Ok(request) = written.await {
            self.request = request;
        }
    }

    async fn forward_unread(&mut self) -> Result<Persistence, RequestError> {
        self.take_out_replica_labels().await;
        if self.conn.is_sampling_due() {
            self.conn.sample_unread(self.request.protocol(), self.request.body());
        }
        let SourceConn { core, resolver, slot, .. } = &*self.conn;
        core.handle.counters.add(Counter::DeliveredDropped, 1);
        let result = {
            let _in_flight = resolver.in_flight();
            fan_out::send(core, slot, resolver.group(), None, (&self.request, RetryOwner::Source))
                .await
        };
        self.answer(result.answer?, None).await
    }

    /// Goes on with a request that was sent to the only endpoint from where it was read, and not taken.
    pub(super) async fn resume_forward(
        mut self,
        id: EndpointId,
        sent: SendResult,
    ) -> Result<Persistence, RequestError> {
        let SourceConn { core, resolver, slot, .. } = &*self.conn;
        let context = core.send_context(&self.inbound.config);
        let may_send = || resolver.group().may_send(|| core.now());
        let to = Recipient { context: &context, slot, id, may_send: &may_send };
        let delivery = {
            let _in_flight = resolver.in_flight();
            Delivery::resume(&self.request, to, sent).await
        };
        let result =
            EndpointResult::of(delivery, to, &self.request, RetryOwner::Source).alone(core);
        self.answer(result.answer?, None).await
    }

    /// Answers with the endpoint's answer, see [`fan_out::SourceAnswer`].
    pub(super) async fn answer(
        &mut self,
        answer: Option<(UpstreamConn, AnswerHead)>,
        counts: Option<Counts>,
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
                self.accept(counts, RequestOutcome::Forwarded).await
            }
        }
    }

    /// Answers 204. The answer to version 2 names the `counts`, which are read if they are not given.
    pub(super) async fn accept(
        &mut self,
        counts: Option<Counts>,
        outcome: RequestOutcome,
    ) -> Result<Persistence, RequestError> {
        let counts = match self.request.protocol() {
            Protocol::V1 => None,
            Protocol::V2 if counts.is_none() => self.conn.core.counts_of(&self.request).await,
            Protocol::V2 => counts,
        };
        self.conn.answer_accepted(self.inbound, counts, outcome).await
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
        let changed = core.parked.wait_for_change(&self.conn.slot, due).await;
        if changed.is_err() || core.now() >= due {
            return Err(Refusal::NoLeader.into());
        }
        Ok(())
    }
}
