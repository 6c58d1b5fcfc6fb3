//! Splits requests whose series have replica labels by sender, and removes each sender's labels.
//!
//! A body is decoded once. Nearly all requests have one sender and no other replica label value.
//! Such a body is kept unchanged, with its samples and a list of edits that remove the labels, so
//! that only outgoing samples are ever copied and encoded.
//!
//! A split request is acknowledged once every part is sent, queued or held. The only exception is a
//! standby's part for which there is no room.

use crate::base::limits::SPLIT_ANSWER_BYTES_MAX;
use crate::election::group_view::RouteDecision;
use crate::incidents::assumptions::{Assumption, Ground};
use crate::ledger::io::body_reader::{DecodedBody, Message};
use crate::proxy::conn::{InboundRequest, ReceivedBody, RequestError, SourceConn};
use crate::proxy::core::ReaderPlace;
use crate::proxy::labelled_body::{LabelledBody, cut, open};
use crate::runtime::metrics::RequestOutcome;
use crate::sender::attribution::Sender;
use crate::wire::http::head::{Framing, Persistence};
use crate::wire::http::reply::Refusal;
use crate::wire::remote_write::error::BodyError;
use crate::wire::remote_write::points::Counts;
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::write_request::{digest_of, head_for_block};

/// A request after its senders have been identified.
enum SplitRequest {
    /// The body needs no splitting: all its replica labels name one sender. `sender` is `None` for
    /// a request without series.
    Whole { sender: Option<Sender>, opened: DecodedBody, has_labels: bool },
    /// The request was re-encoded, because a label must stay or there are several senders. The
    /// counts are those of the whole request.
    Rewritten(Vec<ReplicaBody>, Counts),
    /// The request has no series, and its sender's group is not known yet.
    Ungrouped,
}

/// One sender's part of a request, ready to be routed.
struct ReplicaBody {
    sender: Sender,
    /// Digest of the whole request as it was received.
    digest: u64,
    /// The message without the sender's labels. `block` is its snappy encoding.
    message: Vec<u8>,
    block: Vec<u8>,
}

impl SourceConn {
    /// Returns whether a body would be decoded only to search it for replica labels, and
    /// [is unlikely to have any](crate::sender::label_search).
    pub(super) fn needs_no_search(&self, request: &InboundRequest, body: &ReceivedBody) -> bool {
        let is_undecoded = || match self.resolver.judge(request.payload()) {
            RouteDecision::Forward => self.is_unread(request),
            RouteDecision::AnswerOnly | RouteDecision::Relay(_) => true,
            RouteDecision::Hold | RouteDecision::Elect | RouteDecision::Park => false,
        };
        let (labels, limit) =
            (&request.config.identity_config.replica_labels, request.config.decoded_bytes_max);
        self.resolver.sender().is_unlabelled(self.core.cached_now())
            && is_undecoded()
            && !labels.may_be_at_start(self.content(body), limit)
    }

    /// Follows the route of a remote write request whose series may have replica labels.
    pub(super) async fn follow_route_by_replica(
        &mut self,
        request: &InboundRequest,
        mut body: ReceivedBody,
        protocol: Protocol,
    ) -> Result<Persistence, RequestError> {
        if self.resolver.sender().has_labels_removed() {
            if self.resolver.sender().is_borrowed_by_node() && !self.resolver.on_replica(None) {
                return self.discard_early_metadata(request, protocol).await;
            }
            return self.follow_route(request, body).await;
        }
        if let Some(persistence) = self.relay_unread(request, &mut body).await? {
            return Ok(persistence);
        }
        self.wait_to_decode().await;
        let (mut parts, counts) = match self.split_by_sender(request, &body, protocol).await {
            Ok(SplitRequest::Rewritten(parts, counts)) => (parts, counts),
            Ok(SplitRequest::Whole { sender, opened, has_labels }) => {
                if !self.resolver.on_replica(sender) {
                    return self.discard_early_metadata(request, protocol).await;
                }
                let labels = &request.config.identity_config.replica_labels;
                body.replica_labels = has_labels.then(|| labels.clone());
                body.opened = Some(opened);
                return self.follow_route(request, body).await;
            }
            Ok(SplitRequest::Ungrouped) => {
                return self.discard_early_metadata(request, protocol).await;
            }
            // Like any undecodable request, it is routed unchanged.
            Err(_) => return self.follow_route(request, body).await,
        };
        let share = body.share.take();
        let head = std::mem::take(&mut self.endpoint_head);
        if parts.len() == 1 {
            let part = parts.swap_remove(0);
            return self.route_replica_body(request, &head, part).await;
        }
        let mut persistence = request.persistence;
        let mut worst: Option<(u16, Vec<u8>)> = None;
        let (mut stored, mut without_room) = (Vec::new(), Vec::new());
        for part in parts {
            self.stream.capture_next_answer(SPLIT_ANSWER_BYTES_MAX);
            let followed = self.route_replica_body(request, &head, part).await;
            let answer = self.stream.captured_answer();
            if let Err(RequestError::Refused(
                Refusal::HoldFull | Refusal::Ahead | Refusal::HoldDirFailed,
            )) = followed
                && self.resolver.source().is_placed()
                && !self.resolver.is_promoted()
            {
                without_room.push(self.resolver.group().clone());
                continue;
            }
            if followed? == Persistence::Close {
                persistence = Persistence::Close;
            }
            let status = parse_status_code(&answer);
            if status < 300 && self.resolver.is_promoted() {
                stored.push(self.resolver.group().id);
            }
            if worst.as_ref().is_none_or(|(worst, _)| status > *worst) {
                worst = Some((status, answer));
            }
        }
        drop(share);
        // A standby's part that could not be held may be dropped if the promoted replica's part for
        // the same group was just stored: at most one scrape is then uncovered. Refusing the whole
        // request until there is room would also block the promoted replica's data.
        if !without_room.iter().all(|group| stored.contains(&group.id)) {
            return Err(Refusal::HoldFull.into());
        }
        for seat in without_room {
            let (group, now) = (seat.name.labels(), self.core.clock.unix_now());
            self.core.ledgers.context.losses.assumptions.add(Assumption {
                group,
                ground: Ground::NoRoom,
                span: [now; 2],
                count: 1,
                noted: now,
            });
        }
        let answer = match worst {
            Some((300.., answer)) => answer,
            // Respond with the sample counts of the whole request. With the counts of only one
            // part, a 2.0 sender would consider the rest unwritten.
            _ => {
                let counts = (protocol == Protocol::V2).then_some(counts);
                self.accepted_text(request.version, persistence, counts)
            }
        };
        self.write(answer).await?;
        Ok(persistence)
    }

    /// Discards metadata that comes before a group's first samples. It is resent every minute.
    async fn discard_early_metadata(
        &mut self,
        request: &InboundRequest,
        protocol: Protocol,
    ) -> Result<Persistence, RequestError> {
        let counts = (protocol == Protocol::V2).then(Counts::default);
        self.answer_accepted(request, counts, RequestOutcome::Standby).await
    }

    /// Decodes a body, identifies the sending replicas by their labels, and splits it if there are
    /// several.
    async fn split_by_sender(
        &mut self,
        request: &InboundRequest,
        body: &ReceivedBody,
        protocol: Protocol,
    ) -> Result<SplitRequest, BodyError> {
        let (core, labels) = (self.core.clone(), &request.config.identity_config.replica_labels);
        let (place, limit) =
            (ReaderPlace::of(self.content(body)), request.config.decoded_bytes_max);
        let (config, is_grouped) =
            (&request.config.identity_config, self.resolver.sender().is_grouped_by_labels());
        let labelled = match place {
            ReaderPlace::Core => open(
                &mut core.body_scratch.borrow_mut(),
                (protocol, self.content(body)),
                (config, is_grouped),
                limit,
            ),
            ReaderPlace::Side => {
                let (block, config) = (self.content(body).to_vec(), config.clone());
                core.with_reader(place, move |it| {
                    open(it, (protocol, &block), (&config, is_grouped), limit)
                })
                .await
            }
        }?;
        let Some(mut senders) = self.resolver.find_senders(&labelled.values).await else {
            return Ok(SplitRequest::Ungrouped);
        };
        if labelled.is_whole(&senders) {
            let LabelledBody { opened, has_labels, .. } = labelled;
            return Ok(SplitRequest::Whole { sender: senders.pop(), opened, has_labels });
        }
        let (labels, block, owners) =
            (labels.clone(), self.content(body).to_vec(), senders.clone());
        let cut = core.with_reader(place, move |reader| {
            cut(reader, (protocol, &block, labelled.opened.message), &labels, &owners)
        });
        let (parts, counts) = cut.await?;
        let digest = digest_of(self.content(body)) as u64;
        let parts = senders.into_iter().zip(parts);
        let parts =
            parts.map(|(sender, [message, block])| ReplicaBody { sender, digest, message, block });
        Ok(SplitRequest::Rewritten(parts.collect(), counts))
    }

    /// Routes one replica's part of a split request as if it were a request of its own.
    async fn route_replica_body(
        &mut self,
        request: &InboundRequest,
        head: &[u8],
        ReplicaBody { sender, digest, message, block }: ReplicaBody,
    ) -> Result<Persistence, RequestError> {
        self.resolver.on_replica(Some(sender));
        // For a chunked request, `Content-Length` is added later.
        let length = matches!(request.framing, Framing::Length(_)).then_some(block.len());
        self.endpoint_head = head_for_block(head, length);
        let body = ReceivedBody {
            bytes: block.len(),
            separate_buffer: Some(block),
            digest: Some(digest),
            opened: Some(DecodedBody { message: Message::Whole(message), reading: None }),
            ..ReceivedBody::default()
        };
        self.follow_route(request, body).await
    }
}

/// Parses the status of a captured response. A response too long to be captured counts as 500.
fn parse_status_code(answer: &[u8]) -> u16 {
    let text = answer.get(9..12).and_then(|digits| str::from_utf8(digits).ok());
    text.and_then(|digits| digits.parse().ok()).unwrap_or(500)
}
