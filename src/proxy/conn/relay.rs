//! Requests that go to the node that leads, from where they were read.
//!
//! During an upgrade that node may be of an earlier release, which takes zstd for no remote write. So
//! a request in zstd says that it expects a node that can read it; another one refuses it, and gets
//! snappy.

use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::pin::pin;
use std::task::Poll;

use crate::election::group_view::RouteDecision;
use crate::proxy::conn::answer::RELAYED;
use crate::proxy::conn::write_request::WriteRequestHandler;
use crate::proxy::conn::{
    InboundRequest, LeaderAnswer, ReceivedBody, RelayRoom, RequestError, SourceConn,
};
use crate::proxy::source_keys;
use crate::runtime::metrics::Counter;
use crate::upstream::exchange::{self, OutgoingRequest, SendError};
use crate::wire::http::head::{Framing, Persistence};
use crate::wire::http::reply::{Refusal, is_misdirected};
use crate::wire::http::rewrite::{add_relay_token, expect_zstd, finish_head};
use crate::wire::remote_write::encoding::Encoding;
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::write_request::WriteRequest;

/// Status of a node that can't read zstd: Expectation Failed.
const EXPECTATION_FAILED: u16 = 417;

impl SourceConn {
    /// Sends a request to the node that takes requests at `to`. If that node does not answer, or
    /// does not lead, remote write is tried again for as long as a request may wait.
    pub(super) async fn relay(
        &mut self,
        request: &InboundRequest,
        body: ReceivedBody,
        to: SocketAddr,
    ) -> Result<Persistence, RequestError> {
        let token = self.resolver.own_relay_token();
        let Some(token) = token.filter(|_| request.relay_room == RelayRoom::Needed) else {
            // The leader has changed while the body came: no room was left for a token before it.
            return match request.protocol() {
                Some(protocol) => {
                    self.handle_write(request, body, protocol, RouteDecision::Park).await
                }
                None => Err(Refusal::NoLeader.into()),
            };
        };
        if !request.config.queued.is_empty() {
            // This node may have led before, and still have requests of the source in its queues.
            let (seat, source) = (self.resolver.group(), self.resolver.source());
            source_keys::on_head(&self.core, seat, &source.name, &self.endpoint_head);
        }
        let (plain_head, body_bytes) = (self.endpoint_head.clone(), body.bytes);
        let (framing, persistence) = (request.framing, request.persistence);
        add_relay_token(framing, persistence, &token, &mut self.endpoint_head);
        let encoding = match request.protocol() {
            Some(_) => Encoding::of(self.content(&body)),
            None => Encoding::Snappy,
        };
        if encoding == Encoding::Zstd {
            expect_zstd(request.framing, &mut self.endpoint_head);
        }
        let (outgoing, lent) = self.lend(request, request.framing, body);
        let answered = match encoding == Encoding::Snappy || self.core.takes_zstd(to) {
            true => self.ask_leader(to, outgoing, encoding).await,
            false => LeaderAnswer::WantsSnappy,
        };
        let own = match (&answered, request.protocol()) {
            (LeaderAnswer::Elsewhere | LeaderAnswer::WantsSnappy, Some(protocol)) => {
                let body = &lent.bytes[lent.range.end - body_bytes..lent.range.end];
                Some(self.copy_for_endpoint(plain_head, request.framing, body, protocol))
            }
            (LeaderAnswer::Answered(..), _) | (_, None) => None,
        };
        self.take_back(lent);
        let route = match answered {
            LeaderAnswer::Answered(upstream, answer) => {
                return self.forward_answer(request, body_bytes, RELAYED, upstream, answer).await;
            }
            LeaderAnswer::Elsewhere => RouteDecision::Park,
            LeaderAnswer::WantsSnappy => RouteDecision::Relay(to),
        };
        match own {
            Some(own) => WriteRequestHandler::new(self, request, own).run(route).await,
            None => Err(Refusal::NoLeader.into()),
        }
    }

    /// Sends a request with its relay token, and waits for the head of the answer. `encoding` is
    /// the one that the node is expected to read.
    pub(super) async fn ask_leader(
        &self,
        to: SocketAddr,
        outgoing: OutgoingRequest,
        encoding: Encoding,
    ) -> LeaderAnswer {
        let core = &self.core;
        let config = core.config();
        let context = core.send_context(&config);
        let destination = (to, self.resolver.connection());
        let relayed = exchange::relay(&context, &self.slot, destination, outgoing);
        let relayed = self.while_led_by(to, relayed).await;
        if let Some(Err(SendError::Tls(fault))) = relayed {
            core.log_tls_fault(fault, &format!("node at {to}"));
        }
        if let Some(Ok((upstream, answer))) = relayed {
            let head = upstream.head_of(&answer);
            if encoding == Encoding::Zstd && answer.status == EXPECTATION_FAILED {
                core.zstd_refused_by.borrow_mut().insert(to, core.now());
                return LeaderAnswer::WantsSnappy;
            }
            if !is_misdirected(answer.status, head) {
                return LeaderAnswer::Answered(upstream, answer);
            }
            exchange::discard(&context, upstream, &answer);
        }
        core.handle.counters.add(Counter::RelayRetried, 1);
        LeaderAnswer::Elsewhere
    }

    /// Does `work`, but only as long as the node that takes requests at `to` leads the group.
    async fn while_led_by<T>(&self, to: SocketAddr, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        poll_fn(|context| {
            if let Poll::Ready(done) = work.as_mut().poll(context) {
                return Poll::Ready(Some(done));
            }
            if !self.resolver.group().is_led_from(to) {
                return Poll::Ready(None);
            }
            self.core.parked.add(context.waker());
            Poll::Pending
        })
        .await
    }

    /// Copies a request as it goes to the endpoint, should this node have to send it.
    fn copy_for_endpoint(
        &self,
        mut head: Vec<u8>,
        framing: Framing,
        body: &[u8],
        protocol: Protocol,
    ) -> WriteRequest {
        if framing == Framing::Chunked {
            finish_head(body.len(), &mut head);
        }
        let mut bytes = Vec::with_capacity(head.len() + body.len());
        bytes.extend_from_slice(&head);
        bytes.extend_from_slice(body);
        // A request that may be relayed has the common head, no endpoint's own.
        WriteRequest::new(bytes, head.len(), protocol)
    }
}
