//! Refusals of our own, and the end of a connection.

use monoio::buf::IoBufMut as _;

use crate::base::limits::LINGER_DEADLINE;
use crate::election::source_state::AnswerEffect;
use crate::proxy::conn::{InboundRequest, NextStep, RequestError, SourceConn};
use crate::runtime::clock::WaitKind;
use crate::runtime::metrics::{Counter, RequestOutcome};
use crate::wire::http::answer::RequestMethod;
use crate::wire::http::head::{Persistence, Version};
use crate::wire::http::reply::{MISDIRECTED, Refusal};

impl SourceConn {
    /// Refuses a request that was read to its end.
    pub(super) async fn refuse(&mut self, refusal: Refusal, request: &InboundRequest) -> NextStep {
        self.resolver.on_answered(AnswerEffect::Retry);
        if refusal.status().0 == 503 {
            self.resolver.on_refused(refusal);
        }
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

    /// Refuses a request whose end was not found: nothing behind it can be trusted.
    pub(super) async fn refuse_unread(&mut self, error: RequestError) -> NextStep {
        let RequestError::Refused(refusal) = error else { return NextStep::Close };
        if refusal.status().0 == 503 {
            // The source is alive and tries again when we say: it must not be taken for lost.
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
            RequestOutcome::Failed => Counter::EndpointFailed,
            _ if refusal.status().0 == MISDIRECTED => Counter::Misdirected,
            RequestOutcome::Refused => Counter::Refused,
            _ if refusal == Refusal::Unauthorized => Counter::Unauthorized,
            _ => Counter::Malformed,
        };
        self.core.handle.counters.add(counter, 1);
        let mut text = Vec::new();
        let (retry_after_seconds, date) = (self.core.retry_after_seconds(), self.core.date.get());
        refusal.append(method, persistence, retry_after_seconds, date, &mut text);
        self.write(text).await
    }

    /// Ends the writing side, and reads away what the source still sends. Closing with unread bytes
    /// would reset the connection, and our answer would be lost.
    pub(super) async fn linger(&mut self) {
        let due = self.core.now().after(LINGER_DEADLINE);
        // With TLS this writes an alert, and a source that does not read would hold it up.
        let ending = self.slot.within(due, WaitKind::Idle, self.stream.shutdown()).await;
        if !matches!(ending, Ok(Ok(()))) {
            return;
        }
        let mut buffer = Vec::with_capacity(4096);
        // A source that sends fast enough is never waited for, so the loop looks at the time too.
        while self.core.now() < due && !self.core.draining.get() {
            let room = buffer.capacity();
            let work = self.stream.read(buffer.slice_mut(..room));
            match self.slot.within(due, WaitKind::Idle, work).await {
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
