//! Answers on their way to the source: the endpoint's, the leader's, and our own 2xx.
//!
//! An answer that has come whole and says nothing about its connection is one write of the bytes as
//! they came. Longer answers are copied piece by piece, never gathered.

use monoio::buf::IoBuf;

use crate::base::limits::{ANSWER_DEADLINE, BUFFER_BYTES};
use crate::base::time::Millis;
use crate::election::source_state::AnswerEffect;
use crate::proxy::conn::{InboundRequest, RequestError, SourceConn};
use crate::runtime::clock::WaitKind;
use crate::runtime::metrics::{Counter, RequestOutcome};
use crate::upstream::conn::UpstreamConn;
use crate::upstream::exchange;
use crate::wire::http::answer::{AnswerFraming, AnswerHead};
use crate::wire::http::body::Chunks;
use crate::wire::http::head::{Persistence, Version};
use crate::wire::http::reply;
use crate::wire::remote_write::points::Counts;

/// Counters of a request and of its bytes, and the label of its duration.
pub(super) type RequestCounters = (Counter, Counter, RequestOutcome);

pub(super) const FORWARDED: RequestCounters =
    (Counter::Forwarded, Counter::ForwardedBytes, RequestOutcome::Forwarded);
pub(super) const RELAYED: RequestCounters =
    (Counter::Relayed, Counter::RelayedBytes, RequestOutcome::Relayed);

impl SourceConn {
    /// Sends the answer of an endpoint, or of another node, to the source. The answer stands at the
    /// start of `upstream.reader.bytes`; `upstream` goes back to its pool if it can be used again.
    pub(super) async fn forward_answer(
        &mut self,
        request: &InboundRequest,
        body_bytes: usize,
        (requests, bytes, outcome): RequestCounters,
        mut upstream: UpstreamConn,
        mut answer: AnswerHead,
    ) -> Result<Persistence, RequestError> {
        let effect = AnswerEffect::of_status(answer.status);
        self.resolver.on_answered(effect);
        self.count(requests, bytes, body_bytes);
        // The leader counts refusals of what was relayed to it.
        if requests == Counter::Forwarded && effect != AnswerEffect::Done {
            self.core.handle.counters.add(Counter::EndpointRefused, 1);
        }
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
        self.core.on_answer(outcome, request.began);
        self.copy_answer(&answer, request.version, upstream).await?;
        Ok(persistence)
    }

    /// Answers that all of a request was taken. `counts` is what the answer to version 2 has to
    /// say.
    pub(super) async fn answer_accepted(
        &mut self,
        request: &InboundRequest,
        counts: Option<Counts>,
        outcome: RequestOutcome,
    ) -> Result<Persistence, RequestError> {
        self.resolver.on_answered(AnswerEffect::Done);
        let (version, persistence, date) =
            (request.version, request.persistence, self.core.date.get());
        let text = match counts {
            Some(Counts { samples, histograms, exemplars }) => {
                let counts = [samples, histograms, exemplars];
                reply::accepted_with_counts(counts, date, version, persistence)
            }
            None => reply::accepted(date, version, persistence),
        };
        self.core.on_answer(outcome, request.began);
        self.write(text).await?;
        Ok(persistence)
    }

    pub(super) async fn write(
        &mut self,
        text: impl IoBuf + AsRef<[u8]>,
    ) -> Result<(), RequestError> {
        let due = self.core.just_now().after(ANSWER_DEADLINE);
        let work = self.stream.write_all(text);
        let written =
            self.slot.within(due, WaitKind::Busy, work).await.map_err(|_| RequestError::Gone)?;
        written.map_err(|_| RequestError::Gone)
    }

    async fn copy_answer(
        &mut self,
        answer: &AnswerHead,
        version: Version,
        mut upstream: UpstreamConn,
    ) -> Result<(), RequestError> {
        let surplus = match answer.framing {
            AnswerFraming::Length(length) => {
                self.copy_length(&mut upstream, answer.bytes, length).await?
            }
            AnswerFraming::Chunked => {
                self.copy_chunks(&mut upstream, answer.bytes, version).await?
            }
            AnswerFraming::UntilClose => {
                return self.copy_until_close(&mut upstream, answer.bytes, version).await;
            }
        };
        // A byte behind the answer belongs to no request: the next one could be given it as its
        // answer.
        if surplus == 0 && answer.persistence == Persistence::KeepAlive {
            self.core.conn_pool.give(upstream, self.core.now());
        }
        Ok(())
    }

    async fn copy_length(
        &mut self,
        upstream: &mut UpstreamConn,
        head_bytes: usize,
        length: u64,
    ) -> Result<usize, RequestError> {
        let mut left = (head_bytes as u64).saturating_add(length);
        loop {
            let bytes = &mut upstream.reader.bytes;
            let piece = usize::try_from(left).unwrap_or(usize::MAX).min(bytes.len());
            self.write_front(bytes, piece).await?;
            left -= piece as u64;
            if left == 0 {
                return Ok(upstream.reader.bytes.len());
            }
            self.read_more(upstream).await?;
        }
    }

    async fn copy_chunks(
        &mut self,
        upstream: &mut UpstreamConn,
        head_bytes: usize,
        version: Version,
    ) -> Result<usize, RequestError> {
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
            self.write_front(&mut upstream.reader.bytes, piece).await?;
            if chunks.is_done() {
                return Ok(upstream.reader.bytes.len());
            }
            body_start = 0;
            self.read_more(upstream).await?;
        }
    }

    async fn copy_until_close(
        &mut self,
        upstream: &mut UpstreamConn,
        head_bytes: usize,
        version: Version,
    ) -> Result<(), RequestError> {
        let in_chunks = version == Version::Http11;
        let mut data_start = head_bytes;
        loop {
            if in_chunks {
                make_chunk(&mut upstream.reader.bytes, data_start);
            }
            let piece = upstream.reader.bytes.len();
            self.write_front(&mut upstream.reader.bytes, piece).await?;
            data_start = 0;
            match exchange::read_more(upstream, &self.slot, self.answer_due(upstream)).await {
                Ok(0) if in_chunks => {
                    let mut last = b"0\r\n\r\n".to_vec();
                    let piece = last.len();
                    return self.write_front(&mut last, piece).await;
                }
                Ok(0) => return Ok(()),
                Ok(_) => {}
                Err(_) => return Err(RequestError::Gone),
            }
        }
    }

    async fn read_more(&self, upstream: &mut UpstreamConn) -> Result<(), RequestError> {
        let bytes = &mut upstream.reader.bytes;
        if bytes.is_empty() && bytes.capacity() < BUFFER_BYTES {
            // The answer is long: take larger pieces.
            bytes.reserve(BUFFER_BYTES);
        }
        match exchange::read_more(upstream, &self.slot, self.answer_due(upstream)).await {
            Ok(0) | Err(_) => Err(RequestError::Gone),
            Ok(_) => Ok(()),
        }
    }

    fn answer_due(&self, upstream: &UpstreamConn) -> Millis {
        let config = self.core.config();
        let timeout = self.core.send_context(&config).remote_timeout(upstream.destination);
        self.core.now().after(timeout)
    }

    /// Writes the first `piece` bytes of `bytes` to the source; the rest moves to the front.
    async fn write_front(&mut self, bytes: &mut Vec<u8>, piece: usize) -> Result<(), RequestError> {
        let work = self.stream.write_front(std::mem::take(bytes), piece);
        let due = self.core.now().after(ANSWER_DEADLINE);
        let written = self.slot.within(due, WaitKind::Busy, work).await;
        let (written, back) = written.map_err(|_| RequestError::Gone)?;
        *bytes = back;
        bytes.drain(..piece);
        written.map_err(|_| RequestError::Gone)
    }
}

/// Framing of the body towards the source. A body that ends with the endpoint's connection is sent
/// in chunks, so that the source keeps its own connection. HTTP/1.0 knows no chunks: only a close
/// ends their data.
fn framing_for(answer: &AnswerHead, version: Version) -> AnswerFraming {
    match (answer.framing, version) {
        (AnswerFraming::UntilClose, Version::Http11) => AnswerFraming::Chunked,
        (AnswerFraming::Chunked, Version::Http10) => AnswerFraming::UntilClose,
        (framing, _) => framing,
    }
}

/// Makes one chunk of all from `data_start` on. An empty chunk would be the last, so nothing stays
/// nothing.
fn make_chunk(bytes: &mut Vec<u8>, data_start: usize) {
    let data_bytes = bytes.len() - data_start;
    if data_bytes > 0 {
        let size = format!("{data_bytes:x}\r\n");
        bytes.splice(data_start..data_start, size.bytes());
        bytes.extend_from_slice(b"\r\n");
    }
}
