//! Requests that leave from the buffer they were read into, because nothing of them is kept.
//!
//! The buffer is lent to the upstream connection by value. A timeout may lose it, so the beginning
//! of the next request, if one lies behind the body, is copied before.

use std::ops::Range;
use std::sync::Arc;

use crate::election::group_view::RouteDecision;
use crate::proxy::conn::answer::FORWARDED;
use crate::proxy::conn::write_request::WriteRequestHandler;
use crate::proxy::conn::{InboundRequest, ReceivedBody, RequestError, SourceConn};
use crate::proxy::fan_out::refusal_of;
use crate::runtime::buffers::BudgetShare;
use crate::runtime::metrics::Counter;
use crate::upstream::conn::EndpointId;
use crate::upstream::delivery::Delivery;
use crate::upstream::endpoint::Endpoint;
use crate::upstream::exchange::{OutgoingRequest, SendResult, log_taken};
use crate::upstream::hop;
use crate::upstream::redirect;
use crate::wire::http::head::{Framing, Persistence};
use crate::wire::http::reply::Refusal;
use crate::wire::http::rewrite::{HeadForm, finish_head};
use crate::wire::remote_write::announcement::Announcement;
use crate::wire::remote_write::encoding::Encoding;
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::write_request::{WriteRequest, digest_of};

/// The buffer of a request that is on its way to the endpoint, or to another node.
pub(super) struct LentBuffer {
    /// The endpoint's head, if there was no room for it before the body.
    head: Arc<Vec<u8>>,
    pub(super) bytes: Arc<Vec<u8>>,
    pub(super) range: Range<usize>,
    /// Number of bytes behind the body: the beginning of the next request.
    rest: usize,
    /// A copy of these bytes, should the buffer be lost to a timeout.
    spare: Vec<u8>,
    /// Only the connection's own buffer goes back to it. That of a gathered body is freed.
    is_connections: bool,
    _share: Option<BudgetShare>,
}

impl SourceConn {
    /// Sends a request of the promoted source that is no remote write to the first endpoint.
    pub(super) async fn forward_other(
        &mut self,
        request: &InboundRequest,
        body: ReceivedBody,
    ) -> Result<Persistence, RequestError> {
        let first =
            request.config.first.filter(|(id, _)| !request.config.endpoints.of(*id).is_trial);
        let Some((first, _)) = first else {
            return Err(Refusal::RemoteWriteOnly.into());
        };
        // The other endpoints would miss its samples.
        if request.announcement == Announcement::UnknownWrite
            && request.config.only_endpoint().is_none()
        {
            return Err(Refusal::UnknownWrite.into());
        }
        let body_bytes = body.bytes;
        let framing = match request.form {
            HeadForm::Own(_) => request.framing,
            // The request might have gone to another node.
            HeadForm::Common => self.write_own_head(request, body_bytes, first)?,
        };
        let (sent, lent) = self.send(request, framing, body, first).await;
        self.take_back(lent);
        let (upstream, answer) = sent.map_err(refusal_of)?;
        self.forward_answer(request, body_bytes, FORWARDED, upstream, answer).await
    }

    /// Sends remote write that goes past the ledger. To the only endpoint it leaves from where it was read.
    pub(super) async fn forward_unread(
        &mut self,
        request: &InboundRequest,
        body: ReceivedBody,
        protocol: Protocol,
    ) -> Result<Persistence, RequestError> {
        // A request in zstd may have to be written again in snappy, and one of 2.0 in 1.0. An operator's
        // search needs a copy too.
        let goes_as_it_is = |(id, _): &(EndpointId, _)| {
            let Endpoint { history, is_trial, .. } = request.config.endpoints.of(*id);
            let refusal = &history.version_2_unsupported;
            !is_trial
                && Encoding::of(self.content(&body)) == Encoding::Snappy
                && (protocol == Protocol::V1 || !refusal.is_on(self.core.just_now()))
                && !self.core.ledgers.context.searches.is_any()
        };
        let only = request.config.only_endpoint().filter(goes_as_it_is);
        let Some((endpoint, _)) = only.filter(|(_, own)| request.form == HeadForm::Own(*own))
        else {
            return self.handle_write(request, body, protocol, RouteDecision::Forward).await;
        };
        if self.is_sampling_due() {
            self.sample_unread(protocol, self.content(&body));
        }
        self.core.handle.counters.add(Counter::DeliveredDropped, 1);
        let body_bytes = body.bytes;
        let (sent, lent) = self.send(request, request.framing, body, endpoint).await;
        let (core, sent_bytes) = (self.core.clone(), lent.range.len());
        let sent = match sent {
            Ok((upstream, answer)) if !Delivery::is_unfinished(protocol, &upstream, &answer) => {
                let body = &lent.bytes[lent.range.end - body_bytes..lent.range.end];
                let history = &request.config.endpoints.of(endpoint).history;
                history.waiting.on_ended(|| digest_of(body), || core.now());
                log_taken(&core.send_context(&request.config), endpoint);
                self.take_back(lent);
                return self.forward_answer(request, body_bytes, FORWARDED, upstream, answer).await;
            }
            sent => sent,
        };
        // Only now is it copied: it has to be sent again, or the status has to name it.
        let mut bytes = Vec::with_capacity(lent.head.len() + sent_bytes);
        bytes.extend_from_slice(&lent.head);
        bytes.extend_from_slice(&lent.bytes[lent.range.clone()]);
        self.take_back(lent);
        let head_bytes = bytes.len() - body_bytes;
        let copy = WriteRequest::new(bytes, head_bytes, protocol).with_form(request.form);
        let handler = WriteRequestHandler::new(self, request, copy);
        // Boxed: the usual way must not get longer for it.
        Box::pin(handler.resume_forward(endpoint, sent)).await
    }

    /// Makes a common head the endpoint's own. It then names the body's length, also where the body
    /// came in chunks.
    fn write_own_head(
        &mut self,
        request: &InboundRequest,
        body_bytes: usize,
        to: EndpointId,
    ) -> Result<Framing, RequestError> {
        if request.framing == Framing::Chunked {
            finish_head(body_bytes, &mut self.endpoint_head);
        }
        let own = request.config.endpoints.of(to).route.own_head(&self.endpoint_head);
        self.endpoint_head = own.map_err(Refusal::Head)?;
        Ok(Framing::Length(body_bytes as u64))
    }

    async fn send(
        &mut self,
        request: &InboundRequest,
        framing: Framing,
        body: ReceivedBody,
        to: EndpointId,
    ) -> (SendResult, LentBuffer) {
        let (outgoing, lent) = self.lend(request, framing, body);
        let _in_flight = self.resolver.in_flight();
        let may_send = || self.resolver.group().may_send(|| self.core.now());
        let context = self.core.send_context(&request.config);
        let sent = match request.announcement {
            // A browser follows its redirects itself.
            Announcement::Other => hop::send(&context, &self.slot, to, may_send, &outgoing).await,
            Announcement::Write(_) | Announcement::UnknownWrite => {
                redirect::send_write(&context, &self.slot, to, may_send, outgoing).await
            }
        };
        (sent, lent)
    }

    /// The request as it goes out, and its buffer, to be taken back after the answer.
    pub(super) fn lend(
        &mut self,
        request: &InboundRequest,
        framing: Framing,
        mut body: ReceivedBody,
    ) -> (OutgoingRequest, LentBuffer) {
        let (share, is_connections) = (body.share.take(), body.gathered.is_none());
        let (outgoing, rest) = self.head_before_body(request, framing, body);
        let (bytes, range) = (outgoing.bytes.clone(), outgoing.range.clone());
        let spare = bytes[range.end..].to_vec();
        let head = outgoing.head.clone().unwrap_or_default();
        (outgoing, LentBuffer { head, bytes, range, rest, spare, is_connections, _share: share })
    }

    /// Gives the connection its buffer back, or a new one if a timeout has lost it.
    pub(super) fn take_back(&mut self, lent: LentBuffer) {
        match (Arc::try_unwrap(lent.bytes), lent.is_connections) {
            (Ok(buffer), true) => self.buffer.restore(buffer, lent.rest),
            (Err(_), true) => self.buffer.replace(&lent.spare),
            (_, false) => {}
        }
    }

    /// Puts the endpoint's head right before the body, if there is room for it. The second number
    /// counts the bytes of the next request behind the body.
    fn head_before_body(
        &mut self,
        request: &InboundRequest,
        framing: Framing,
        body: ReceivedBody,
    ) -> (OutgoingRequest, usize) {
        let (mut buffer, start) = match body.gathered {
            Some(gathered) => {
                let start = gathered.len() - body.bytes;
                (gathered, start)
            }
            None => {
                let (buffer, end) = self.buffer.lend();
                (buffer, end - body.bytes)
            }
        };
        if framing == Framing::Chunked {
            finish_head(body.bytes, &mut self.endpoint_head);
        }
        let (end, method) = (start + body.bytes, request.method);
        let rest = buffer.len() - end;
        // A body that was read behind its own head has room for the endpoint's in that and the
        // headroom, unless a reload has made the route longer. Where the body was moved,
        // `read_body` left room.
        let Some(head_start) = start.checked_sub(self.endpoint_head.len()) else {
            let head = Some(Arc::new(std::mem::take(&mut self.endpoint_head)));
            let bytes = Arc::new(buffer);
            return (OutgoingRequest { head, bytes, range: start..end, method }, rest);
        };
        buffer[head_start..start].copy_from_slice(&self.endpoint_head);
        (OutgoingRequest::whole(Arc::new(buffer), head_start..end, method), rest)
    }
}
