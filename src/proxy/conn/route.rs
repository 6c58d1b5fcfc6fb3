//! Follows the route of a request, from the last byte of its body to its response.
//!
//! A source gets a 2xx only when its samples are safe: at the endpoint, in a queue, or held by the
//! ledger.

use crate::base::limits::{LEADER_WAIT_TIMEOUT, TICK_100MS};
use crate::base::time::Millis;
use crate::election::group_view::RouteDecision;
use crate::ledger::io::body_reader::OutgoingContent;
use crate::proxy::conn::{InboundRequest, ReceivedBody, RequestError, SourceConn};
use crate::proxy::side_reader::ReaderPlace;
use crate::proxy::source_keys;
use crate::proxy::source_stream::BodyUse;
use crate::runtime::metrics::{Counter, RequestOutcome};
use crate::wire::http::head::{Framing, Persistence};
use crate::wire::http::reply::Refusal;
use crate::wire::http::rewrite::finish_head;
use crate::wire::remote_write::announcement::BodyKind;
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::write_request::{WriteRequest, buffer_capacity};

impl SourceConn {
    /// Decides the route of a complete request and follows it. The route is decided again only
    /// after the request has waited for a leader.
    pub(super) async fn follow_route(
        &mut self,
        request: &InboundRequest,
        mut body: ReceivedBody,
    ) -> Result<Persistence, RequestError> {
        use RouteDecision::{AnswerOnly, Elect, Forward, Hold, Park, Relay};
        let mut route = self.resolver.on_request(request.payload())?;
        let mut parked_until = None;
        loop {
            // Each arm either returns, or falls through because the group has no leader right now.
            match (route, request.protocol()) {
                (AnswerOnly, _) => return self.discard(request, body).await,
                (Park, None) => {}
                // The source was promoted while its body was being skipped. It will retry.
                _ if request.body_use == BodyUse::Skip => {
                    return Err(Refusal::PromotionChanged.into());
                }
                (Forward, None) => return self.forward_non_remote_write(request, body).await,
                (Forward, Some(protocol)) if self.is_unread(request) => {
                    return self.forward_unread(request, body, protocol).await;
                }
                (Forward | Hold, Some(protocol)) => {
                    match self.merge(request, &mut body, protocol).await {
                        // The group has begun to move to another node since the route was decided.
                        Err(RequestError::Refused(Refusal::NoLeader))
                            if self.resolver.group().lead_transfer().is_some() => {}
                        answered => return answered,
                    }
                }
                (Relay(to), _) => {
                    if let Some(persistence) = self.relay(request, &mut body, to).await? {
                        return Ok(persistence);
                    }
                }
                (Park, Some(protocol)) => _ = self.write_request(request, &mut body, protocol),
                // The promoted source has changed again since the election saw this request.
                (Elect, _) | (Hold, None) => return Err(Refusal::PromotionChanged.into()),
            }
            // Only remote write is safe to send twice.
            if request.protocol().is_none() {
                return Err(Refusal::NoLeader.into());
            }
            let due = *parked_until.get_or_insert_with(|| {
                self.core.handle.counters.add(Counter::Parked, 1);
                self.core.now().after(LEADER_WAIT_TIMEOUT)
            });
            self.park(due).await?;
            // The source may have moved to another seat meanwhile.
            self.resolver.attach()?;
            route = self.resolver.decide(request.payload())?;
        }
    }

    /// Acknowledges a standby's request without keeping it.
    async fn discard(
        &mut self,
        request: &InboundRequest,
        mut body: ReceivedBody,
    ) -> Result<Persistence, RequestError> {
        // A 204 would lose the samples. After a 415 the source may resend them in another format.
        if request.announcement == BodyKind::UnknownWrite {
            return Err(Refusal::UnknownWrite.into());
        }
        let bytes = body.owned.as_ref().map_or(body.bytes, |it| it.body().len());
        self.count(Counter::Standby, Counter::StandbyBytes, bytes);
        let counts = match request.protocol() {
            Some(Protocol::V2) => {
                let write = self.write_request(request, &mut body, Protocol::V2);
                self.core.count_request_items(&write).await
            }
            Some(Protocol::V1) | None => None,
        };
        self.answer_accepted(request, counts, RequestOutcome::Standby).await
    }

    /// Waits until the group's view may have changed.
    async fn park(&self, due: Millis) -> Result<(), Refusal> {
        let core = &self.core;
        let _in_flight = self.resolver.in_flight();
        let changed = core.parked.wait_for_change(&self.slot, due).await;
        if changed.is_err() || core.now() >= due {
            return Err(Refusal::NoLeader);
        }
        // A node that is shutting down still relays to the next leader. It gives a request up only
        // at the last tick at which it can still respond.
        match core.handle.stops_at() {
            Some(end) if core.now().after(TICK_100MS.times(2)) >= end => Err(Refusal::ShuttingDown),
            Some(_) | None => Ok(()),
        }
    }
}

/// Conversions of a received body into a request that outlives the connection's buffer.
impl SourceConn {
    /// Returns the request with a buffer of its own. The first call moves the body there.
    pub(super) fn write_request(
        &mut self,
        request: &InboundRequest,
        body: &mut ReceivedBody,
        protocol: Protocol,
    ) -> WriteRequest {
        if let Some(write) = &body.owned {
            return write.clone();
        }
        if request.framing == Framing::Chunked {
            finish_head(body.bytes, &mut self.endpoint_head);
        }
        let (start, bytes) = match body.separate_buffer.take_if(|_| body.starts_with_head) {
            Some(bytes) => (0, bytes),
            None => self.body_with_head(body),
        };
        (body.separate_buffer, body.share) = (None, None);
        let mut write = WriteRequest::with_offset(start, bytes, self.endpoint_head.len(), protocol);
        if let Some(labels) = body.replica_labels.take() {
            write = write.with_replica_labels(labels);
        }
        if let Some(digest) = body.digest {
            write = write.with_received_digest(digest);
        }
        body.owned.insert(self.register(write.with_form(request.form))).clone()
    }

    /// Like [`SourceConn::write_request`], for a request that bypasses the ledger, which would
    /// otherwise remove the replica labels.
    pub(super) async fn without_replica_labels(
        &mut self,
        request: &InboundRequest,
        body: &mut ReceivedBody,
        protocol: Protocol,
    ) -> WriteRequest {
        let write = self.write_request(request, body, protocol);
        if write.replica_labels().is_none() {
            return write;
        }
        let (labelled, opened) = (write.clone(), body.opened.take());
        let written = self.core.with_reader(ReaderPlace::of(write.body()), move |reader| {
            reader.write(&labelled, opened.as_ref().map(|it| &it.message), &OutgoingContent::Whole)
        });
        // The body was decoded when its labels were found, so encoding it does not fail.
        body.owned.insert(written.await.unwrap_or(write)).clone()
    }

    /// Tags a request with its source's key, and shows it to any search of `highlander ctl explain`.
    pub(super) fn register(&self, write: WriteRequest) -> WriteRequest {
        let (core, seat, source) = (&self.core, self.resolver.group(), self.resolver.source());
        let write = source_keys::on_request(core, seat, &source.name, write);
        let searches = &core.ledgers.context.searches;
        if searches.has_active_search() {
            let bytes_max = core.config().decoded_bytes_max;
            searches.on_request((seat, source), &write, bytes_max, core.cached_now());
        }
        write
    }

    /// Puts the endpoint's head directly before the body: in the read buffer if that can be given
    /// away, else in a new one. Returns the offset of the head, and the buffer.
    fn body_with_head(&mut self, body: &ReceivedBody) -> (usize, Vec<u8>) {
        let head = &self.endpoint_head;
        if let (Some(_), None) = (self.expected_bytes, &body.separate_buffer)
            // See `head_before_body`.
            && self.buffer.used_bytes() >= head.len() + body.bytes
            && let Some((mut bytes, body_start)) = self.buffer.take_buffer_with_body(body.bytes)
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
