//! Requests whose series have replica labels: parted by replica, each without its labels.
//!
//! All that is sent, and all that is compared, are the series that the replicas have in common. A
//! request of one replica, which all but a few are, is one part. The answer to several parts is written
//! when each of them has its place. Only a standby's part may do without, while there is no room for it.
//!
//! A standby's request is held as it came: its labels are taken out when it is needed.

use crate::base::limits::ANSWERS_CAPTURED_BYTES_MAX;
use crate::election::group_view::RouteDecision;
use crate::election::source::Payload;
use crate::proxy::conn::{InboundRequest, ReceivedBody, RequestError, SourceConn};
use crate::proxy::core::BodyScratch;
use crate::runtime::metrics::{Counter, RequestOutcome};
use crate::wire::http::head::{Framing, Persistence};
use crate::wire::http::reply::{self, Refusal};
use crate::wire::remote_write::error::BodyError;
use crate::wire::remote_write::points::Counts;
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::write_request::{digest_of, head_for_block};

/// All of one replica in a request, ready to go on.
struct ReplicaBody {
    replica: Option<Vec<u8>>,
    /// Digest of the whole request, as it came.
    digest: u64,
    /// The message without replica labels, in snappy.
    block: Vec<u8>,
}

impl SourceConn {
    /// Follows the route of a remote write request whose series may have replica labels.
    pub(super) async fn follow_route_by_replica(
        &mut self,
        request: &InboundRequest,
        mut body: ReceivedBody,
        protocol: Protocol,
    ) -> Result<Persistence, RequestError> {
        if self.is_one_standbys(request, &body, protocol) {
            body.replica_labels = Some(request.config.identity_config.replica_labels.clone());
            let route = self.resolver.on_request(Payload::RemoteWrite)?;
            return self.handle_write(request, body, protocol, route).await;
        }
        let Ok((mut parts, counts)) = self.part_by_replica(request, &body, protocol) else {
            // Like any unreadable request, it goes on as it is.
            self.core.handle.counters.add(Counter::Unreadable, 1);
            return self.follow_route(request, body).await;
        };
        let share = body.share.take();
        let head = std::mem::take(&mut self.endpoint_head);
        if parts.len() == 1 {
            let part = parts.swap_remove(0);
            return self.follow_part(request, &head, part).await;
        }
        let mut persistence = request.persistence;
        let mut worst: Option<(u16, Vec<u8>)> = None;
        let (mut stored, mut without_room) = (Vec::new(), Vec::new());
        for part in parts {
            self.stream.capture_answers(ANSWERS_CAPTURED_BYTES_MAX);
            let followed = self.follow_part(request, &head, part).await;
            let answer = self.stream.captured_answer();
            if let Err(RequestError::Refused(Refusal::HoldFull | Refusal::HoldDirFailed)) = followed
                && self.resolver.source().is_placed()
                && !self.resolver.is_promoted()
            {
                without_room.push(self.resolver.group().id);
                continue;
            }
            if followed? == Persistence::Close {
                persistence = Persistence::Close;
            }
            let status = status_of(&answer);
            if status < 300 && self.resolver.is_promoted() {
                stored.push(self.resolver.group().id);
            }
            if worst.as_ref().is_none_or(|(worst, _)| status > *worst) {
                worst = Some((status, answer));
            }
        }
        drop(share);
        // Nobody else brings the promoted replica's data: if all of this came again until there is room for
        // the standby's, none would go on. What was stored just now covers that, but for a scrape at most.
        if !without_room.iter().all(|group| stored.contains(group)) {
            return Err(Refusal::HoldFull.into());
        }
        let answer = match worst {
            Some((300.., answer)) => answer,
            // A part's own counts would make the rest of version 2 look unwritten.
            _ => match protocol {
                Protocol::V1 => reply::accepted(self.core.date.get(), request.version, persistence),
                Protocol::V2 => reply::accepted_with_counts(
                    [counts.samples, counts.histograms, counts.exemplars],
                    self.core.date.get(),
                    request.version,
                    persistence,
                ),
            },
        };
        self.write(answer).await?;
        Ok(persistence)
    }

    /// True if all series are of one replica, and its requests are held.
    fn is_one_standbys(
        &mut self,
        request: &InboundRequest,
        body: &ReceivedBody,
        protocol: Protocol,
    ) -> bool {
        let is_held =
            |it: &SourceConn| it.resolver.judge(Payload::RemoteWrite) == RouteDecision::Hold;
        // Most likely it comes from the same replica as the last one.
        if !is_held(self) {
            return false;
        }
        let config = &request.config;
        let replica = {
            let mut scratch = self.core.body_scratch.borrow_mut();
            let message = scratch.decoder.decode(self.content(body), config.decoded_bytes_max);
            let labels = &config.identity_config.replica_labels;
            message.ok().and_then(|message| labels.only_replica(protocol, message))
        };
        replica.is_some_and(|it| self.resolver.on_replica(it.as_deref())) && is_held(self)
    }

    /// Counts are those of the whole request.
    fn part_by_replica(
        &self,
        request: &InboundRequest,
        body: &ReceivedBody,
        protocol: Protocol,
    ) -> Result<(Vec<ReplicaBody>, Counts), BodyError> {
        let config = &request.config;
        let mut scratch = self.core.body_scratch.borrow_mut();
        let BodyScratch { decoder, encoder, .. } = &mut *scratch;
        let content = self.content(body);
        let (message, digest) =
            (decoder.decode(content, config.decoded_bytes_max)?, digest_of(content) as u64);
        let parts = config.identity_config.replica_labels.part(protocol, message)?;
        let counts = match (parts.len(), protocol) {
            (2.., Protocol::V2) => Counts::of(protocol, message)?,
            _ => Counts::default(),
        };
        let parts = parts.into_iter().map(|part| {
            let block = encoder.encode(&part.message)?;
            Ok::<_, BodyError>(ReplicaBody { replica: part.replica, digest, block })
        });
        Ok((parts.collect::<Result<_, _>>()?, counts))
    }

    async fn follow_part(
        &mut self,
        request: &InboundRequest,
        head: &[u8],
        ReplicaBody { replica, digest, block }: ReplicaBody,
    ) -> Result<Persistence, RequestError> {
        if !self.resolver.on_replica(replica.as_deref()) {
            // Metadata comes again every minute, then most likely after samples.
            let counts = (request.protocol() == Some(Protocol::V2)).then(Counts::default);
            return self.answer_accepted(request, counts, RequestOutcome::Standby).await;
        }
        // The length of chunks is added later.
        let length = matches!(request.framing, Framing::Length(_)).then_some(block.len());
        self.endpoint_head = head_for_block(head, length);
        let body = ReceivedBody {
            bytes: block.len(),
            gathered: Some(block),
            may_be_kept: false,
            share: None,
            replica_labels: None,
            digest: Some(digest),
        };
        self.follow_route(request, body).await
    }
}

/// Status of a written answer. One that was too long to be captured is no success.
fn status_of(answer: &[u8]) -> u16 {
    let text = answer.get(9..12).and_then(|digits| str::from_utf8(digits).ok());
    text.and_then(|digits| digits.parse().ok()).unwrap_or(500)
}
