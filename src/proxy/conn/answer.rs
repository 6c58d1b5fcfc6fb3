//! Writes responses to the source: the endpoint's, the leader's, our own 2xx, and our own errors.
//!
//! A response that has arrived complete and has no connection headers is passed on verbatim in one
//! write. Longer responses are streamed, never buffered whole.
//!
//! # Limits
//!
//! Our own 204 for a request of remote write 2.0 counts the whole request as written.

use monoio::buf::{IoBuf, IoBufMut as _};

use crate::base::limits::{ANSWER_DEADLINE, BUFFER_BYTES, LINGER_DEADLINE};
use crate::election::source_state::SenderReaction;
use crate::proxy::conn::{InboundRequest, NextStep, RequestError, SourceConn};
use crate::runtime::deadlines::BusyOrIdleWait;
use crate::runtime::metrics::{Counter, RequestOutcome};
use crate::upstream::conn::UpstreamConn;
use crate::upstream::exchange;
use crate::wire::http::answer::{AnswerFraming, AnswerHead, RequestMethod};
use crate::wire::http::body::Chunks;
use crate::wire::http::head::{Persistence, Version};
use crate::wire::http::reply::{self, MISDIRECTED, Refusal};
use crate::wire::http::user_agent::is_denial_retried;
use crate::wire::remote_write::announcement::Intent;
use crate::wire::remote_write::points::Counts;
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::write_request::WriteRequest;

/// The request counter, the byte counter, and the label for the duration histogram.
pub(super) type RequestCounters = (Counter, Counter, RequestOutcome);

/// The metrics under which a request sent to an endpoint is counted.
pub(super) const FORWARDED: RequestCounters =
    (Counter::Forwarded, Counter::ForwardedBytes, RequestOutcome::Forwarded);
/// The metrics under which a request relayed to the leader is counted.
pub(super) const RELAYED: RequestCounters =
    (Counter::Relayed, Counter::RelayedBytes, RequestOutcome::Relayed);

impl SourceConn {
    /// Passes the response of an endpoint or another node on to the source. The response starts at
    /// the beginning of `upstream.reader.bytes`. `upstream` returns to its pool if it is reusable.
    pub(super) async fn forward_answer(
        &mut self,
        request: &InboundRequest,
        body_bytes: usize,
        (requests, bytes, outcome): RequestCounters,
        upstream: UpstreamConn,
        answer: AnswerHead,
    ) -> Result<Persistence, RequestError> {
        let effect = SenderReaction::of_status(answer.status);
        self.resolver.on_answered(effect);
        self.count(requests, bytes, body_bytes);
        // Error responses to relayed requests are counted by the leader.
        if requests == Counter::Forwarded && effect != SenderReaction::Done {
            self.core.handle.counters.add(Counter::EndpointRefused, 1);
        }
        self.core.on_answer(outcome, request.began);
        self.pass_answer(request, upstream, answer).await
    }

    /// Like [`SourceConn::forward_answer`], and counts nothing.
    pub(super) async fn pass_answer(
        &mut self,
        request: &InboundRequest,
        mut upstream: UpstreamConn,
        mut answer: AnswerHead,
    ) -> Result<Persistence, RequestError> {
        let framing = framing_for(&answer, request.version);
        let persistence = match framing {
            AnswerFraming::UntilClose => Persistence::Close,
            AnswerFraming::Chunked | AnswerFraming::Length(_) => request.persistence,
        };
        let is_verbatim = answer.verbatim
            && framing == answer.framing
            && persistence == Persistence::KeepAlive
            && request.version == Version::Http11;
        if !is_verbatim {
            let raw = std::mem::take(&mut upstream.reader.bytes);
            let mut rewritten = Vec::with_capacity(raw.len() + 64);
            answer.append_head(&raw, framing, request.version, persistence, &mut rewritten);
            let head_bytes = rewritten.len();
            rewritten.extend_from_slice(&raw[answer.bytes..]);
            upstream.reader.bytes = rewritten;
            answer.bytes = head_bytes;
        }
        self.copy_answer(&answer, request, upstream).await?;
        Ok(persistence)
    }

    /// Passes on an endpoint's response to remote write. `None` means that the request was accepted
    /// and the 204 is ours.
    pub(super) async fn answer_forwarded(
        &mut self,
        (request, write): (&InboundRequest, &WriteRequest),
        mut answer: Option<(UpstreamConn, AnswerHead)>,
        counts: Option<Counts>,
    ) -> Result<Persistence, RequestError> {
        let body_bytes = write.body().len();
        if let Some((upstream, head)) =
            answer.take_if(|(_, it)| request.hides_success && it.status < 300)
        {
            exchange::discard(&self.core.send_context(&request.config), upstream, &head);
        }
        let Some((upstream, answer)) = answer else {
            self.count(Counter::Forwarded, Counter::ForwardedBytes, body_bytes);
            return self.answer_write((request, write), counts, RequestOutcome::Forwarded).await;
        };
        let is_waited_out = is_denial_retried(write.head(), answer.status);
        let answered = self.forward_answer(request, body_bytes, FORWARDED, upstream, answer).await;
        // Its backoff must not pass for its death.
        if is_waited_out {
            self.resolver.on_answered(SenderReaction::Retry);
        }
        answered
    }

    /// Responds with 204. For remote write 2.0 it reads the `counts` from the body if they are not
    /// given.
    pub(super) async fn answer_write(
        &mut self,
        (request, write): (&InboundRequest, &WriteRequest),
        counts: Option<Counts>,
        outcome: RequestOutcome,
    ) -> Result<Persistence, RequestError> {
        let counts = match write.protocol() {
            Protocol::V1 => None,
            Protocol::V2 if counts.is_none() => self.core.count_request_items(write).await,
            Protocol::V2 => counts,
        };
        self.answer_accepted(request, counts, outcome).await
    }

    /// Acknowledges the whole request. `counts` are the written counts for a 2.0 response.
    pub(super) async fn answer_accepted(
        &mut self,
        request: &InboundRequest,
        counts: Option<Counts>,
        outcome: RequestOutcome,
    ) -> Result<Persistence, RequestError> {
        self.resolver.on_answered(SenderReaction::Done);
        let text = match request.expects_ok {
            true => reply::healthy(self.core.date(), request.version, request.persistence),
            false => self.accepted_text(request.version, request.persistence, counts),
        };
        self.core.on_answer(outcome, request.began);
        self.write(text).await?;
        Ok(request.persistence)
    }

    /// Formats our own 204.
    pub(super) fn accepted_text(
        &self,
        version: Version,
        persistence: Persistence,
        counts: Option<Counts>,
    ) -> Vec<u8> {
        let date = self.core.date();
        let Some(Counts { samples, histograms, exemplars }) = counts else {
            return reply::accepted(date, version, persistence);
        };
        reply::accepted_with_counts([samples, histograms, exemplars], date, version, persistence)
    }

    pub(super) async fn write(
        &mut self,
        text: impl IoBuf + AsRef<[u8]>,
    ) -> Result<(), RequestError> {
        let due = self.core.cached_now().after(ANSWER_DEADLINE);
        let work = self.stream.write_all(text);
        let written = self
            .slot
            .within(due, BusyOrIdleWait::Busy, work)
            .await
            .map_err(|_| RequestError::Gone)?;
        written.map_err(|_| RequestError::Gone)
    }

    /// Streams the upstream response to the source, then returns the connection to the pool if it
    /// is reusable.
    async fn copy_answer(
        &mut self,
        answer: &AnswerHead,
        request: &InboundRequest,
        mut upstream: UpstreamConn,
    ) -> Result<(), RequestError> {
        let surplus = match answer.framing {
            AnswerFraming::Length(length) => {
                self.copy_fixed_length_body(&mut upstream, answer.bytes, length, request).await?
            }
            AnswerFraming::Chunked => {
                self.copy_chunks(&mut upstream, answer.bytes, request).await?
            }
            AnswerFraming::UntilClose => {
                return self.copy_until_close(&mut upstream, answer.bytes, request).await;
            }
        };
        // Surplus bytes after the response could be mistaken for the response to the next request.
        if surplus == 0 && answer.persistence == Persistence::KeepAlive {
            self.core.conn_pool.give(upstream, self.core.now());
        }
        Ok(())
    }

    /// Streams a response that has a `Content-Length` to the source. Returns the number of surplus
    /// bytes read after it.
    async fn copy_fixed_length_body(
        &mut self,
        upstream: &mut UpstreamConn,
        head_bytes: usize,
        length: u64,
        request: &InboundRequest,
    ) -> Result<usize, RequestError> {
        let mut left = (head_bytes as u64).saturating_add(length);
        loop {
            let bytes = &mut upstream.reader.bytes;
            let piece = usize::try_from(left).unwrap_or(usize::MAX).min(bytes.len());
            self.write_prefix(bytes, piece).await?;
            left -= piece as u64;
            if left == 0 {
                return Ok(upstream.reader.bytes.len());
            }
            self.read_more(upstream, request).await?;
        }
    }

    /// Streams a chunked response to the source, dechunked for HTTP/1.0. Returns the number of
    /// surplus bytes read after it.
    async fn copy_chunks(
        &mut self,
        upstream: &mut UpstreamConn,
        head_bytes: usize,
        request: &InboundRequest,
    ) -> Result<usize, RequestError> {
        let version = request.version;
        let mut chunks = Chunks::default();
        let mut body_start = head_bytes;
        loop {
            let mut data = Vec::new();
            let taken = chunks.feed(&upstream.reader.bytes[body_start..], |piece| {
                if version == Version::Http10 {
                    data.extend_from_slice(piece);
                }
            });
            let mut piece = body_start + taken.map_err(|_| RequestError::Gone)?;
            if version == Version::Http10 {
                upstream.reader.bytes.splice(body_start..piece, data.iter().copied());
                piece = body_start + data.len();
            }
            self.write_prefix(&mut upstream.reader.bytes, piece).await?;
            if chunks.is_done() {
                return Ok(upstream.reader.bytes.len());
            }
            body_start = 0;
            self.read_more(upstream, request).await?;
        }
    }

    /// Streams a response to the source until the upstream server closes the connection.
    async fn copy_until_close(
        &mut self,
        upstream: &mut UpstreamConn,
        head_bytes: usize,
        request: &InboundRequest,
    ) -> Result<(), RequestError> {
        let in_chunks = request.version == Version::Http11;
        let mut data_start = head_bytes;
        loop {
            if in_chunks {
                make_chunk(&mut upstream.reader.bytes, data_start);
            }
            let piece = upstream.reader.bytes.len();
            self.write_prefix(&mut upstream.reader.bytes, piece).await?;
            data_start = 0;
            match self.read_upstream(upstream, request).await {
                Ok(0) if in_chunks => {
                    let mut last = b"0\r\n\r\n".to_vec();
                    let piece = last.len();
                    return self.write_prefix(&mut last, piece).await;
                }
                Ok(0) => return Ok(()),
                Ok(_) => {}
                Err(_) => return Err(RequestError::Gone),
            }
        }
    }

    async fn read_more(
        &mut self,
        upstream: &mut UpstreamConn,
        request: &InboundRequest,
    ) -> Result<(), RequestError> {
        let bytes = &mut upstream.reader.bytes;
        if bytes.is_empty() && bytes.capacity() < BUFFER_BYTES {
            // The response is long, so read it in larger pieces.
            bytes.reserve(BUFFER_BYTES);
        }
        match self.read_upstream(upstream, request).await? {
            0 => Err(RequestError::Gone),
            _ => Ok(()),
        }
    }

    /// Reads more of an upstream response. Returns 0 at its end.
    async fn read_upstream(
        &mut self,
        upstream: &mut UpstreamConn,
        request: &InboundRequest,
    ) -> Result<usize, RequestError> {
        let timeout = request.send_context(&self.core).answer_timeout(upstream.destination);
        let (slot, due) = (&*self.slot, self.core.now().after(timeout));
        let read = match request.intent {
            // Boxed to keep the future of the common case small.
            Intent::Query => {
                Box::pin(self.stream.while_open(exchange::read_more(upstream, slot, due))).await
            }
            _ => Some(exchange::read_more(upstream, slot, due).await),
        };
        read.and_then(Result::ok).ok_or(RequestError::Gone)
    }

    /// Writes the first `piece` bytes of `bytes` to the source; the rest moves to the front.
    async fn write_prefix(
        &mut self,
        bytes: &mut Vec<u8>,
        piece: usize,
    ) -> Result<(), RequestError> {
        let work = self.stream.write_prefix(std::mem::take(bytes), piece);
        let due = self.core.now().after(ANSWER_DEADLINE);
        let written = self.slot.within(due, BusyOrIdleWait::Busy, work).await;
        let (written, back) = written.map_err(|_| RequestError::Gone)?;
        *bytes = back;
        bytes.drain(..piece);
        written.map_err(|_| RequestError::Gone)
    }
}

/// Chooses how to frame the response body for the source. A body that the endpoint ends by closing
/// is sent chunked, so that the source can keep its connection. HTTP/1.0 has no chunked encoding,
/// so there a chunked body is ended by closing.
fn framing_for(answer: &AnswerHead, version: Version) -> AnswerFraming {
    match (answer.framing, version) {
        (AnswerFraming::UntilClose, Version::Http11) => AnswerFraming::Chunked,
        (AnswerFraming::Chunked, Version::Http10) => AnswerFraming::UntilClose,
        (framing, _) => framing,
    }
}

/// Wraps the bytes from `data_start` on in one chunk. Does nothing if there are none, because an
/// empty chunk would end the body.
fn make_chunk(bytes: &mut Vec<u8>, data_start: usize) {
    let data_bytes = bytes.len() - data_start;
    if data_bytes > 0 {
        let size = format!("{data_bytes:x}\r\n");
        bytes.splice(data_start..data_start, size.bytes());
        bytes.extend_from_slice(b"\r\n");
    }
}

/// Error responses, and closing the connection.
impl SourceConn {
    /// Refuses a request that was read to its end.
    pub(super) async fn refuse(&mut self, refusal: Refusal, request: &InboundRequest) -> NextStep {
        self.resolver.on_answered(SenderReaction::Retry);
        if refusal.status().0 == 503 && request.intent != Intent::Query {
            self.resolver.on_refused(refusal);
        }
        self.list_if_lost(refusal, Some(request));
        let persistence = match (request.persistence, refusal.persistence()) {
            (Persistence::KeepAlive, Persistence::KeepAlive) => Persistence::KeepAlive,
            (Persistence::Close, _) | (_, Persistence::Close) => Persistence::Close,
        };
        self.core.on_answer(request_outcome(refusal), request.began);
        let written = self.write_refusal(refusal, request.method, persistence).await;
        match (written, persistence) {
            (Err(_), _) => NextStep::Close,
            (Ok(()), Persistence::KeepAlive) if request.version == Version::Http11 => {
                NextStep::Continue
            }
            (Ok(()), _) => NextStep::Linger,
        }
    }

    /// Refuses a request that was not read to its end. The connection must close, because the start
    /// of the next request is unknown. Without a `request`, the head itself is refused.
    pub(super) async fn refuse_unread(
        &mut self,
        error: RequestError,
        request: Option<&InboundRequest>,
    ) -> NextStep {
        let RequestError::Refused(refusal) = error else { return NextStep::Close };
        self.list_if_lost(refusal, request);
        if refusal.status().0 == 503 && request.is_none_or(|it| it.intent != Intent::Query) {
            // The source is alive and will obey Retry-After, so it must not count as lost.
            self.resolver.on_refused_unread();
            self.resolver.on_refused(refusal);
        }
        match self.write_refusal(refusal, RequestMethod::Other, Persistence::Close).await {
            Ok(()) => NextStep::Linger,
            Err(_) => NextStep::Close,
        }
    }

    async fn write_refusal(
        &mut self,
        refusal: Refusal,
        method: RequestMethod,
        persistence: Persistence,
    ) -> Result<(), RequestError> {
        let counter = match request_outcome(refusal) {
            _ if refusal == Refusal::TooManyQueries => Counter::QueriesRefused,
            RequestOutcome::Failed => Counter::EndpointFailed,
            _ if refusal.status().0 == MISDIRECTED => Counter::Misdirected,
            RequestOutcome::Refused => Counter::Refused,
            _ if refusal == Refusal::Unauthorized => Counter::Unauthorized,
            _ => Counter::Malformed,
        };
        self.core.handle.counters.add(counter, 1);
        let mut text = Vec::new();
        let (retry_after_seconds, date) = (self.core.retry_after_seconds(), self.core.date());
        refusal.append(method, persistence, retry_after_seconds, date, &mut text);
        self.write(text).await
    }

    /// Shuts down the write side, and drains what the source still sends. Closing with unread bytes
    /// would reset the connection, and our response would be lost.
    pub(super) async fn linger(&mut self) {
        let due = self.core.now().after(LINGER_DEADLINE);
        // With TLS this writes an alert, which blocks if the source is not reading.
        let ending = self.slot.within(due, BusyOrIdleWait::Idle, self.stream.shutdown()).await;
        if !matches!(ending, Ok(Ok(()))) {
            return;
        }
        let mut buffer = Vec::with_capacity(4096);
        // Reads from a fast sender never wait and so never time out: check the clock here too.
        while self.core.now() < due && !self.core.draining.get() {
            let room = buffer.capacity();
            let work = self.stream.read(buffer.slice_mut(..room));
            match self.slot.within(due, BusyOrIdleWait::Idle, work).await {
                Ok((Ok(bytes), back)) if bytes > 0 => {
                    buffer = back.into_inner();
                    buffer.clear();
                }
                Ok(_) | Err(_) => return,
            }
        }
    }
}

fn request_outcome(refusal: Refusal) -> RequestOutcome {
    match refusal.status().0 {
        502 | 504 => RequestOutcome::Failed,
        503 | MISDIRECTED => RequestOutcome::Refused,
        _ => RequestOutcome::Malformed,
    }
}
