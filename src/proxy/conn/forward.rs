//! Requests that bypass the ledger: those of a group's only source, and all that are not remote
//! write.
//!
//! Where possible they are sent from the buffer that they were read into. The buffer is lent to the
//! upstream connection by value, and a timeout may lose it. So any bytes of the next request that
//! lie behind the body are copied first.

use std::sync::Arc;

use crate::base::limits::TIMESTAMP_PROBE_EVERY;
use crate::base::time::UnixMillis;
use crate::incidents::loss_list::{Loss, LossCause};
use crate::proxy::conn::answer::FORWARDED;
use crate::proxy::conn::{InboundRequest, ReceivedBody, RequestError, SourceConn};
use crate::proxy::fan_out::{self, FanOutResult, RetryOwner};
use crate::runtime::body_budget::BudgetShare;
use crate::runtime::metrics::{Counter, RequestOutcome};
use crate::upstream::conn::EndpointId;
use crate::upstream::delivery::Delivery;
use crate::upstream::endpoint::{Ending, Endpoint, Recipient};
use crate::upstream::exchange::{
    OutgoingRequest, SendError, SendResult, error_message, write_answer,
};
use crate::wire::http::head::{Framing, Persistence};
use crate::wire::http::redirect::CredentialPolicy;
use crate::wire::http::reply::Refusal;
use crate::wire::http::rewrite::{EndpointPath, HeadForm, finish_head};
use crate::wire::remote_write::announcement::{BodyKind, Intent};
use crate::wire::remote_write::encoding::Encoding;
use crate::wire::remote_write::points::first_timestamp;
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::write_request::{WriteRequest, digest_of};

/// The buffer of a request that is on its way to the endpoint, or to the leader.
pub(super) struct LentBuffer {
    pub outgoing: OutgoingRequest,
    /// A copy of the bytes after the body, which belong to the next request, in case the buffer is
    /// lost to a timeout.
    spare: Vec<u8>,
    /// Whether this is the connection's read buffer, which is given back. A body's separate buffer
    /// is freed.
    is_read_buffer: bool,
    /// Keeps the body's memory reserved in the budget for large bodies.
    _share: Option<BudgetShare>,
}

impl SourceConn {
    /// Forwards a request that is not remote write to the first endpoint.
    pub(super) async fn forward_non_remote_write(
        &mut self,
        request: &InboundRequest,
        body: ReceivedBody,
    ) -> Result<Persistence, RequestError> {
        let first =
            request.config.first.filter(|(id, _)| !request.config.endpoints.of(*id).is_trial);
        // A queue takes no health check, and a storage refuses one at its write path.
        let keeps_path = |id| {
            matches!(request.config.endpoints.of(id).route.target.path, EndpointPath::Prefix(_))
        };
        if request.expects_ok && !first.is_some_and(|(id, _)| keeps_path(id)) {
            return self.answer_accepted(request, None, RequestOutcome::Standby).await;
        }
        let Some((first, _)) = first else {
            return Err(Refusal::RemoteWriteOnly.into());
        };
        // Only the first endpoint would get this request, so the others would miss its samples.
        if request.announcement == BodyKind::UnknownWrite
            && request.config.only_endpoint().is_none()
        {
            return Err(Refusal::UnknownWrite.into());
        }
        let has_rules = !request.config.endpoints.of(first).relabelling.rules.is_empty();
        if has_rules && request.intent != Intent::Read {
            return Err(match request.announcement {
                BodyKind::UnknownWrite => Refusal::UnknownWrite.into(),
                BodyKind::Write(_) | BodyKind::Other => Refusal::Unfilterable.into(),
            });
        }
        let body_bytes = body.bytes;
        let head = match request.form {
            HeadForm::Own(_) => (request.framing, CredentialPolicy::Kept),
            // The head was left endpoint-independent in case the request had to be relayed, or may
            // not have the endpoint's credentials.
            HeadForm::Common => self.write_own_head(request, body_bytes, first)?,
        };
        let (sent, lent) = self.send(request, head, body, first).await;
        let endpoint = request.config.endpoints.of(first);
        let is_own_denial = request.intent == Intent::Metrics
            && head.1 == CredentialPolicy::Kept
            && sent
                .as_ref()
                .is_ok_and(|it| endpoint.denies_own_login(lent.outgoing.head(), it.1.status));
        self.take_back(lent);
        let (upstream, answer) = sent.map_err(SendError::refusal)?;
        if is_own_denial {
            // The text may quote our secret.
            endpoint.last_error.note(self.core.now(), || format!("answers {}", answer.status));
            return Err(Refusal::EndpointDenies.into());
        }
        let (status, message) =
            (write_answer(&upstream, &answer).status, || error_message(&upstream, &answer));
        // The client follows a redirect itself.
        let is_write = request.intent == Intent::Metrics && !(300..400).contains(&answer.status);
        if is_write {
            endpoint.on_answer(status, self.core.now(), message);
        }
        if let Some(cause) = LossCause::of(status).filter(|_| is_write) {
            if cause == LossCause::Rejected {
                endpoint.history.last_rejection.note(self.core.now(), message);
            }
            let loss = Loss::new(cause, message(), self.core.clock.unix_now());
            let endpoint = Some(endpoint.name.clone());
            let group = self.resolver.group_labels();
            self.core.ledgers.context.losses.add(Loss { group, endpoint, requests: 1, ..loss });
        }
        self.forward_answer(request, body_bytes, FORWARDED, upstream, answer).await
    }

    /// Sends remote write to all endpoints without decoding it.
    pub(super) async fn forward_unread(
        &mut self,
        request: &InboundRequest,
        mut body: ReceivedBody,
        protocol: Protocol,
    ) -> Result<Persistence, RequestError> {
        self.sample_progress(protocol, &body);
        self.core.handle.counters.add(Counter::DeliveredDropped, 1);
        if let Some(endpoint) = self.endpoint_for_zero_copy(request, &body, protocol) {
            return self.send_zero_copy(request, (body, protocol), endpoint).await;
        }
        let is_decoded = body.opened.is_some();
        let write = self.without_replica_labels(request, &mut body, protocol).await;
        let SourceConn { core, resolver, slot, .. } = &*self;
        if !is_decoded {
            core.check_encoding(&write).await?;
        }
        let result = {
            let _in_flight = resolver.in_flight();
            fan_out::send(core, slot, resolver.group(), &write, RetryOwner::Source).await
        };
        self.answer_unread((request, &write), result).await
    }

    /// Reads the first timestamp of a request now and then, so that the status and the ledger know
    /// how far its source has come.
    fn sample_progress(&mut self, protocol: Protocol, body: &ReceivedBody) {
        let now = self.core.cached_now();
        if now < self.next_progress_sample_at {
            return;
        }
        self.next_progress_sample_at = now.after(TIMESTAMP_PROBE_EVERY);
        let (core, limit) = (&self.core, self.core.config().decoded_bytes_max);
        if let Some(first) = first_timestamp(protocol, self.content(body), limit, &mut Vec::new()) {
            let source = self.resolver.source();
            source.on_unread(core.handle.index, UnixMillis(first), core.clock.unix_now());
        }
    }

    /// Returns the only endpoint, if the request can go there straight from the read buffer. A copy
    /// is needed to change labels, to convert from zstd or from 2.0, and while `ctl explain` is
    /// searching requests.
    fn endpoint_for_zero_copy(
        &self,
        request: &InboundRequest,
        body: &ReceivedBody,
        protocol: Protocol,
    ) -> Option<EndpointId> {
        let (id, route) = request.config.only_endpoint()?;
        let Endpoint { history, is_trial, relabelling, .. } = request.config.endpoints.of(id);
        let goes_unchanged = !is_trial
            && relabelling.rules.is_empty()
            && request.form == HeadForm::Own(route)
            && body.owned.is_none()
            && body.replica_labels.is_none()
            && Encoding::of(self.content(body)) == Encoding::Snappy
            && (protocol == Protocol::V1
                || !history.version_2_unsupported.is_on(self.core.cached_now()))
            && !self.core.ledgers.context.searches.has_active_search();
        goes_unchanged.then_some(id)
    }

    /// Sends remote write to the only endpoint straight from the read buffer, and responds to the
    /// source.
    async fn send_zero_copy(
        &mut self,
        request: &InboundRequest,
        (body, protocol): (ReceivedBody, Protocol),
        endpoint: EndpointId,
    ) -> Result<Persistence, RequestError> {
        let body_bytes = body.bytes;
        let (sent, lent) =
            self.send(request, (request.framing, CredentialPolicy::Kept), body, endpoint).await;
        let core = self.core.clone();
        let to = request.config.endpoints.of(endpoint);
        let sent = match sent {
            Ok((upstream, answer))
                if !Delivery::is_unfinished(protocol, to, &upstream, &answer) =>
            {
                to.history.waiting.on_ended(
                    Ending::Answered,
                    || digest_of(lent.outgoing.body()),
                    || core.now(),
                );
                self.resolver.source().on_accepted();
                self.take_back(lent);
                return self.forward_answer(request, body_bytes, FORWARDED, upstream, answer).await;
            }
            sent => sent,
        };
        // Copy the request only now that it may have to be resent, or shown in the status.
        let bytes = [lent.outgoing.head(), lent.outgoing.body()].concat();
        self.take_back(lent);
        let head_bytes = bytes.len() - body_bytes;
        let copy =
            self.register(WriteRequest::new(bytes, head_bytes, protocol).with_form(request.form));
        // Boxed to keep the future of the common case small.
        Box::pin(self.resume_delivery((request, &copy), endpoint, sent)).await
    }

    /// Continues with a request that the endpoint did not accept at the first attempt.
    async fn resume_delivery(
        &mut self,
        (request, write): (&InboundRequest, &WriteRequest),
        id: EndpointId,
        sent: SendResult,
    ) -> Result<Persistence, RequestError> {
        let SourceConn { core, resolver, slot, .. } = &*self;
        let context = core.send_context(&request.config);
        let may_send = || resolver.group().may_send(|| core.now());
        let to = Recipient { context: &context, slot, id, may_send: &may_send };
        let delivery = {
            let _in_flight = resolver.in_flight();
            Delivery::resume(write, to, sent).await
        };
        let delivery = fan_out::settle(delivery, to, write, (RetryOwner::Source, 1));
        let result = fan_out::combine(core, &context, [(0, delivery)]);
        self.answer_unread((request, write), result).await
    }

    /// Responds to a remote write request that no ledger has seen.
    async fn answer_unread(
        &mut self,
        requests: (&InboundRequest, &WriteRequest),
        FanOutResult { answer, attempt }: FanOutResult,
    ) -> Result<Persistence, RequestError> {
        if attempt.is_accepted {
            self.resolver.source().on_accepted();
        }
        self.answer_forwarded(requests, answer?, None).await
    }

    /// Rewrites a common head for the endpoint `to`. The result has a `Content-Length`, even if the
    /// body arrived chunked.
    pub(super) fn write_own_head(
        &mut self,
        request: &InboundRequest,
        body_bytes: usize,
        to: EndpointId,
    ) -> Result<(Framing, CredentialPolicy), RequestError> {
        if request.framing == Framing::Chunked {
            finish_head(body_bytes, &mut self.endpoint_head);
        }
        let context = self.core.send_context(&request.config);
        let to = Recipient { context: &context, slot: &self.slot, id: to, may_send: &|| true };
        let (own, credentials) =
            to.head_for(&self.endpoint_head, || false).map_err(SendError::refusal)?;
        self.endpoint_head = own;
        Ok((Framing::Length(body_bytes as u64), credentials))
    }

    /// Sends the request to endpoint `id` from the buffer that it was read into. Pass the returned
    /// buffer to `take_back`.
    pub(super) async fn send(
        &mut self,
        request: &InboundRequest,
        (framing, credentials): (Framing, CredentialPolicy),
        body: ReceivedBody,
        id: EndpointId,
    ) -> (SendResult, LentBuffer) {
        let (outgoing, lent) = self.lend(request, framing, body);
        let outgoing = OutgoingRequest { credentials, ..outgoing };
        let _in_flight = self.resolver.in_flight();
        let may_send = || request.is_passing || self.resolver.group().may_send(|| self.core.now());
        let context = request.send_context(&self.core);
        let to = Recipient { context: &context, slot: &self.slot, id, may_send: &may_send };
        let sent = match request.announcement {
            // Not remote write: the client follows redirects itself, as a browser does.
            BodyKind::Other => to.send_once(&outgoing).await,
            BodyKind::Write(_) | BodyKind::UnknownWrite => to.send_write(outgoing).await,
        };
        (sent, lent)
    }

    /// Builds the outgoing request, with `endpoint_head` directly before the body if it fits. Pass
    /// the returned buffer to `take_back` after the response.
    pub(super) fn lend(
        &mut self,
        request: &InboundRequest,
        framing: Framing,
        body: ReceivedBody,
    ) -> (OutgoingRequest, LentBuffer) {
        let is_read_buffer = body.separate_buffer.is_none();
        let (end, mut buffer) = match body.separate_buffer {
            Some(buffer) => (buffer.len(), buffer),
            None => self.buffer.lend(),
        };
        if framing == Framing::Chunked {
            finish_head(body.bytes, &mut self.endpoint_head);
        }
        let start = end - body.bytes;
        // The endpoint's head fits into the original head plus the headroom, unless a reload has
        // made the route longer, or a relay token is very long. If the body was moved,
        // `read_body` has left room.
        let (head, range) = match start.checked_sub(self.endpoint_head.len()) {
            Some(head_start) => {
                buffer[head_start..start].copy_from_slice(&self.endpoint_head);
                (None, head_start..end)
            }
            None => (Some(Arc::new(std::mem::take(&mut self.endpoint_head))), start..end),
        };
        let (spare, bytes) = (buffer[end..].to_vec(), Arc::new(buffer));
        let outgoing =
            OutgoingRequest { head, ..OutgoingRequest::whole(bytes, range, request.method) };
        (outgoing.clone(), LentBuffer { outgoing, spare, is_read_buffer, _share: body.share })
    }

    /// Gives the connection its buffer back, or a new one if a timeout has lost it.
    pub(super) fn take_back(&mut self, lent: LentBuffer) {
        match (Arc::try_unwrap(lent.outgoing.bytes), lent.is_read_buffer) {
            (Ok(buffer), true) => self.buffer.restore(buffer, lent.spare.len()),
            (Err(_), true) => self.buffer.replace(&lent.spare),
            (_, false) => {}
        }
    }
}
