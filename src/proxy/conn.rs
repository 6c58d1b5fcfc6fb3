//! Serves one connection from a source. `serve_request` shows every stage of a request.
//!
//! The head for the endpoint is written as soon as the source's head is parsed, so that the body
//! can be read right behind it and leave in the same buffer.
//!
//! A source gets a 2xx only when its samples are safe: at the endpoint, in a queue, or held by the
//! ledger.

mod answer;
mod forward;
mod merge;
mod opening;
mod query;
mod relay;
mod replicas;
mod turned_away;

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use monoio::net::TcpStream;

use crate::access::users::UnverifiedLogin;
use crate::base::limits::{
    BODY_PREALLOCATED_BYTES_MAX, BUFFER_BYTES, COPIES_BATCH_BYTES, HEAD_DEADLINE, IDLE_DEADLINE,
    LARGE_READ_CONNECTIONS_MAX, LEADER_WAIT_TIMEOUT, SHUTDOWN_NOTICE, ZERO_COPY_BODY_BYTES_MIN,
};
use crate::base::time::{Millis, Nanos};
use crate::election::group_view::{NodeRole, RouteDecision};
use crate::election::source::{MergeMode, Payload};
use crate::ledger::io::body_reader::{DecodedBody, OutgoingContent};
use crate::proxy::authenticator::{AuthDecision, Authenticator};
use crate::proxy::core::{ConfigSnapshot, Core, ReaderPlace};
use crate::proxy::journaling;
use crate::proxy::query_place::QueryPlace;
use crate::proxy::route::Route;
use crate::proxy::source_resolver::SourceResolver;
use crate::proxy::source_stream::{
    BodyUse, BufferSize, ReadBuffer, ReadError, ReadPool, SourceStream,
};
use crate::runtime::body_budget::BudgetShare;
use crate::runtime::deadlines::{BusyOrIdleWait, DeadlineSlot};
use crate::runtime::metrics::{Counter, RequestOutcome};
use crate::upstream::endpoint::{SendContext, Traffic};
use crate::wire::http::answer::RequestMethod;
use crate::wire::http::head::{Framing, Head, Persistence, Version, header_room, is_worth_parsing};
use crate::wire::http::loan::Loan;
use crate::wire::http::reply::{self, Refusal};
use crate::wire::http::rewrite::{HeadForm, LENGTH_LINE_BYTES_MAX, finish_head};
use crate::wire::remote_write::announcement::{BodyKind, Intent};
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::replica_labels::ReplicaLabels;
use crate::wire::remote_write::write_request::{WriteRequest, buffer_capacity};

/// The state of one connection from a source.
struct SourceConn {
    core: Rc<Core>,
    /// The connection's timer, which enforces the deadline of the current read or write.
    slot: Rc<DeadlineSlot>,
    stream: SourceStream,
    /// `None` if the listeners require neither a login nor TLS.
    authenticator: Option<Authenticator>,
    buffer: ReadBuffer,
    /// Identifies the source and group behind this connection.
    resolver: SourceResolver,
    /// The head for the endpoint, written as soon as the source's is read.
    endpoint_head: Vec<u8>,
    /// Only a connection that has sent a whole request gets large buffers.
    has_sent_request: bool,
    /// The first request that is no query decides whether its tenant has too many connections.
    has_sent_write: bool,
    /// Set while the connection has carried only queries.
    query_place: Option<QueryPlace>,
    /// Length of the previous request, if the next read buffer should have exactly that size.
    expected_bytes: Option<usize>,
    /// When to next read a timestamp from a request that is otherwise forwarded without decoding.
    next_progress_sample_at: Millis,
}

/// A parsed request head. It does not borrow from the read buffer, whose bytes may move.
struct InboundRequest {
    config: ConfigSnapshot,
    head_bytes: usize,
    framing: Framing,
    method: RequestMethod,
    version: Version,
    /// Whether the connection stays open after the response.
    persistence: Persistence,
    expects_continue: bool,
    /// Whether the body is kept in memory, or only read and discarded.
    body_use: BodyUse,
    /// Whether `endpoint_head` was written for a specific endpoint, or in the common form.
    form: HeadForm,
    /// The request will probably go to the leader unchanged, from the read buffer.
    is_likely_relayed: bool,
    /// The kind of body that the headers announce: a version of remote write, or something else.
    announcement: BodyKind,
    intent: Intent,
    /// Our own answer is 200, not 204: see [`Intent::expects_ok`].
    expects_ok: bool,
    /// The request is forwarded without an election, see [`SourceResolver::lets_pass`].
    is_passing: bool,
    /// The request goes to an unknown path with an endpoint's credentials, so a 2xx must not show what is there.
    hides_success: bool,
    /// When the head was parsed, for the request duration histogram.
    began: Nanos,
}

/// The result of trying to parse a request head from the bytes received so far.
enum HeadProgress {
    Partial,
    /// The head is complete, but its password must be verified first.
    NeedsLogin(UnverifiedLogin),
    Complete(InboundRequest),
}

impl InboundRequest {
    /// Returns `None` unless the request is remote write in a format that we can decode.
    fn protocol(&self) -> Option<Protocol> {
        announced_protocol(self.announcement)
    }

    fn send_context<'c>(&'c self, core: &'c Core) -> SendContext<'c> {
        let traffic = if self.intent == Intent::Query { Traffic::Queries } else { Traffic::Writes };
        SendContext { traffic, ..core.send_context(&self.config) }
    }

    fn payload(&self) -> Payload {
        payload_kind(self.protocol(), self.config.merge)
    }
}

/// With `--merge off` the election treats remote write like any other request.
fn payload_kind(protocol: Option<Protocol>, merge: MergeMode) -> Payload {
    match (protocol, merge) {
        (Some(_), MergeMode::Series | MergeMode::Source) => Payload::RemoteWrite,
        (None, _) | (_, MergeMode::Off) => Payload::Other,
    }
}

/// Returns the remote write version that the headers announce, if it is one that we can decode.
fn announced_protocol(announcement: BodyKind) -> Option<Protocol> {
    match announcement {
        BodyKind::Write(protocol) => Some(protocol),
        BodyKind::UnknownWrite | BodyKind::Other => None,
    }
}

/// A body that has been read, and where its bytes are.
#[derive(Default)]
struct ReceivedBody {
    bytes: usize,
    /// A separate buffer for a chunked body, or for a body that did not fit after its head. Other
    /// bodies stay in the read buffer.
    separate_buffer: Option<Vec<u8>>,
    /// `separate_buffer` starts with the endpoint's head, so it can become a request without a copy.
    starts_with_head: bool,
    /// The body's reservation in the memory budget for large bodies. It covers `owned` too.
    share: Option<BudgetShare>,
    /// Replica labels that must still be removed from the body. See
    /// [`WriteRequest::with_replica_labels`].
    replica_labels: Option<Arc<ReplicaLabels>>,
    /// The digest of the original body, if this one was re-encoded. See
    /// [`WriteRequest::received_digest`].
    digest: Option<u64>,
    /// The body without its sender's replica labels, if it has been decoded already.
    opened: Option<DecodedBody>,
    /// The request in a buffer of its own, once the body has been moved there.
    owned: Option<WriteRequest>,
}

/// Why a request was not answered by the endpoint, the leader, or with our own 2xx.
#[derive(Debug)]
enum RequestError {
    Refused(Refusal),
    /// The source has disconnected, so no response is sent.
    Gone,
}

impl From<Refusal> for RequestError {
    fn from(refusal: Refusal) -> RequestError {
        RequestError::Refused(refusal)
    }
}

/// The next step of a connection after a request.
enum NextStep {
    Continue,
    Close,
    /// Drain any remaining input, then close.
    Linger,
}

/// Serves a connection until it closes.
pub async fn serve(
    core: Rc<Core>,
    pool: Rc<ReadPool>,
    stream: TcpStream,
    peer: SocketAddr,
    number: u64,
) {
    let mut conn = SourceConn {
        slot: core.deadlines.slot(),
        stream: SourceStream::new(stream),
        authenticator: Authenticator::new(&core),
        buffer: ReadBuffer::new(core.clone(), pool),
        resolver: SourceResolver::new(core.clone(), peer, number),
        endpoint_head: Vec::new(),
        has_sent_request: false,
        has_sent_write: false,
        query_place: None,
        expected_bytes: None,
        next_progress_sample_at: Millis(0),
        core,
    };
    let mut next = conn.read_proxy_header().await;
    let is_open = matches!(next, NextStep::Continue);
    if is_open && conn.authenticator.is_some() && conn.start_tls().await.is_err() {
        return;
    }
    loop {
        match next {
            NextStep::Continue => {
                next = conn.serve_request().await;
                conn.resolver.on_request_served();
            }
            NextStep::Close => return,
            NextStep::Linger => {
                conn.resolver.on_closing();
                return conn.linger().await;
            }
        }
    }
}

impl SourceConn {
    /// Serves one request, from reading its first byte to writing the last byte of the response.
    async fn serve_request(&mut self) -> NextStep {
        self.buffer.rewind(self.next_buffer_size());
        let request = match self.read_head().await {
            Ok(request) => request,
            Err(error) => return self.refuse_unread(error, None).await,
        };
        let body = match self.read_body(&request).await {
            Ok(body) => body,
            Err(error) => return self.refuse_unread(error, Some(&request)).await,
        };
        self.has_sent_request = true;
        self.has_sent_write |= request.intent != Intent::Query;
        self.query_place.take_if(|_| self.has_sent_write);
        let has_labels = request.config.identity_config.reads_labels();
        let followed = match request.protocol() {
            // Boxed to keep the future of the common case small.
            _ if request.intent == Intent::Query => Box::pin(self.pass_query(&request, body)).await,
            _ if self.resolver.carries_journal_copies() => {
                self.receive_journal_copies(&request, body).await
            }
            None if request.is_passing => self.forward_non_remote_write(&request, body).await,
            Some(_) if has_labels && self.needs_no_search(&request, &body) => {
                self.follow_route(&request, body).await
            }
            Some(protocol) if has_labels && request.body_use == BodyUse::Keep => {
                // Boxed to keep the future of the common case small.
                Box::pin(self.follow_route_by_replica(&request, body, protocol)).await
            }
            Some(_) | None => self.follow_route(&request, body).await,
        };
        match followed {
            Ok(Persistence::KeepAlive) => NextStep::Continue,
            Ok(Persistence::Close) => NextStep::Linger,
            Err(RequestError::Gone) => NextStep::Close,
            Err(RequestError::Refused(refusal)) => self.refuse(refusal, &request).await,
        }
    }

    /// Applies a batch of journal records from another node, and acknowledges it.
    async fn receive_journal_copies(
        &mut self,
        request: &InboundRequest,
        body: ReceivedBody,
    ) -> Result<Persistence, RequestError> {
        journaling::on_copies(&self.core, self.content(&body)).await?.wait(&self.core).await?;
        // Refresh the cached clock: the connection's idle timeout starts here.
        self.core.now();
        self.write(self.accepted_text(request.version, request.persistence, None)).await?;
        Ok(request.persistence)
    }

    fn next_buffer_size(&self) -> BufferSize {
        // Relaxed: the count only feeds a heuristic.
        let connections = self.core.handle.load.connections.load(Ordering::Relaxed);
        let all = |bytes: usize| connections.saturating_mul(bytes as u64);
        let fits = |bytes| all(bytes) <= (LARGE_READ_CONNECTIONS_MAX * BUFFER_BYTES) as u64;
        match self.expected_bytes {
            _ if !self.has_sent_request => BufferSize::Small,
            Some(bytes) if fits(bytes) => BufferSize::Exactly(bytes),
            _ if fits(BUFFER_BYTES) => BufferSize::Large,
            _ => BufferSize::Small,
        }
    }

    async fn read_head(&mut self) -> Result<InboundRequest, RequestError> {
        // A connection that has never sent a request gets a short timeout, so that silent
        // connections cannot use up the file descriptors.
        let mut due = match self.has_sent_request {
            // The clock was read for the previous response a moment ago.
            true => self.core.cached_now().after(IDLE_DEADLINE),
            false => self.core.now().after(HEAD_DEADLINE),
        };
        let mut wait = BusyOrIdleWait::Idle;
        let mut parsed_bytes = 0;
        loop {
            if !self.buffer.bytes().is_empty() {
                let progress = match is_worth_parsing(self.buffer.bytes(), parsed_bytes) {
                    true => {
                        parsed_bytes = self.buffer.bytes().len();
                        self.parse_head()?
                    }
                    false => HeadProgress::Partial,
                };
                match progress {
                    HeadProgress::Complete(request) => return Ok(request),
                    HeadProgress::NeedsLogin(login) => {
                        if let Some(authenticator) = &self.authenticator {
                            let from = self.resolver.sender().peer().ip();
                            let (core, slot) = (&self.core, &self.slot);
                            // Boxed: this future is rarely needed, and would enlarge every
                            // connection's task.
                            Box::pin(authenticator.check_password(core, slot, login, from)).await?;
                        }
                        parsed_bytes = 0;
                        continue;
                    }
                    HeadProgress::Partial => {}
                }
                // An empty line is not yet the beginning of a request.
                let has_begun = !b"\r\n".starts_with(self.buffer.bytes());
                if wait == BusyOrIdleWait::Idle && has_begun {
                    due = self.core.now().after(HEAD_DEADLINE);
                    wait = BusyOrIdleWait::Busy;
                }
            } else if self.core.draining.get() {
                return Err(RequestError::Gone);
            }
            self.read_more_of_head(due, wait).await?;
        }
    }

    /// Reads more of a request head. A timeout gets an error response if the head has begun (`wait`
    /// is `Busy`), and otherwise just closes the connection.
    async fn read_more_of_head(
        &mut self,
        due: Millis,
        wait: BusyOrIdleWait,
    ) -> Result<(), RequestError> {
        self.buffer.grow_for_head().map_err(|_| Refusal::NoBodyMemory)?;
        match self.buffer.read(&mut self.stream, &self.slot, due, wait).await {
            Ok(()) => Ok(()),
            Err(ReadError::TimedOut) if wait == BusyOrIdleWait::Busy => {
                self.buffer.replace(b"");
                Err(Refusal::HeadTimedOut.into())
            }
            Err(_) => Err(RequestError::Gone),
        }
    }

    /// Parses a head, checks the login, resolves the source and writes the head for the endpoint.
    fn parse_head(&mut self) -> Result<HeadProgress, RequestError> {
        let mut room = header_room();
        let head = Head::parse(self.buffer.bytes(), &mut room).map_err(Refusal::Head)?;
        let Some(mut head) = head else { return Ok(HeadProgress::Partial) };
        if let Some(authenticator) = &mut self.authenticator
            // The node that relayed it has checked the login.
            && !self.resolver.has_valid_relay_token(&head)
        {
            match authenticator.check(&head, &self.stream) {
                Ok(AuthDecision::Allowed) => {}
                Ok(AuthDecision::CheckPassword(login)) => {
                    return Ok(HeadProgress::NeedsLogin(login));
                }
                Ok(AuthDecision::Close) => return Err(RequestError::Gone),
                // A node with a different cluster key may have relayed the request without its
                // password. A 401 would make the source drop the samples.
                Err(Refusal::Unauthorized) if self.resolver.has_relay_token(&head) => {
                    return Err(Refusal::RelayTokenForeign.into());
                }
                Err(refusal) => return Err(refusal.into()),
            }
            self.resolver.on_login(authenticator.login());
        }
        let config = self.core.config();
        // A storage that reads its tenant from the login needs it too.
        head.has_own_login = self.authenticator.as_ref().is_some_and(Authenticator::has_users)
            && !config.identity_config.tenant_headers.contain(b"authorization");
        let announcement = BodyKind::of(&head);
        let (protocol, intent) =
            (announced_protocol(announcement), Intent::of(&head, announcement));
        config.exposure.judge(&head, intent, &config.endpoints)?;
        let is_passing = match intent {
            Intent::Query => {
                self.resolver.on_query();
                true
            }
            _ => {
                self.resolver.identify(&head, announcement)?;
                if !self.has_sent_write && self.resolver.has_too_many_connections() {
                    self.core.handle.counters.add(Counter::ConnectionsRefused, 1);
                    return Err(Refusal::TooManyConnections.into());
                }
                if protocol.is_none() {
                    self.resolver.leave_group_of_labels();
                }
                announcement == BodyKind::Other
                    && intent != Intent::Read
                    && self.resolver.lets_pass(config.merge)
            }
        };
        // This only predicts how to read the body. `follow_route` decides once it is complete.
        let likely_route = match is_passing {
            true => RouteDecision::Forward,
            false => self.resolver.judge(payload_kind(protocol, config.merge)),
        };
        // The body is needed for the counts in a 2.0 response, or because its replica labels may
        // name a different source.
        let is_needed = protocol == Some(Protocol::V2)
            || protocol.is_some() && config.identity_config.reads_labels();
        let (body_use, form) = match likely_route {
            RouteDecision::AnswerOnly if !is_needed => (BodyUse::Skip, HeadForm::Common),
            // The head is written again for whichever endpoint or node gets the request.
            RouteDecision::Hold => (BodyUse::Keep, HeadForm::Common),
            _ if intent == Intent::Query => (BodyUse::Keep, HeadForm::Common),
            RouteDecision::Relay(_) | RouteDecision::Elect | RouteDecision::Park
                if config.relay.is_some() =>
            {
                (BodyUse::Keep, HeadForm::Common)
            }
            _ => (BodyUse::Keep, config.head_form(&head, protocol)),
        };
        self.endpoint_head.clear();
        if body_use == BodyUse::Keep {
            config.route(form).append_head(&head, &mut self.endpoint_head);
        }
        let request = InboundRequest {
            head_bytes: head.bytes,
            framing: head.framing,
            method: if head.method == "HEAD" { RequestMethod::Head } else { RequestMethod::Other },
            version: head.version,
            persistence: match self.core.draining.get()
                || intent == Intent::Query && QueryPlace::are_scarce(&self.core)
            {
                true => Persistence::Close,
                false => head.persistence,
            },
            expects_continue: head.expects_continue,
            body_use,
            form,
            is_likely_relayed: matches!(likely_route, RouteDecision::Relay(_))
                && (config.identity_config.replica_labels.is_empty()
                    || self.resolver.sender().is_unlabelled(self.core.cached_now())
                    || self.resolver.leaves_labels_to_leader()),
            announcement,
            intent,
            expects_ok: intent.expects_ok(&head),
            is_passing,
            hides_success: form == HeadForm::Common
                && config
                    .direct
                    .iter()
                    .any(|id| config.endpoints.of(*id).loan(&head) == Loan::IfRemoteWrite),
            began: self.core.nanos(),
            config,
        };
        self.buffer.consume(request.head_bytes);
        Ok(HeadProgress::Complete(request))
    }

    /// Reads a whole body. A body larger than `body_bytes_max` is refused: here if the head
    /// declares its length, by [`ReadBuffer::read_chunks`] if it is chunked. Journal copies from
    /// another node get extra room for their batch.
    async fn read_body(&mut self, request: &InboundRequest) -> Result<ReceivedBody, RequestError> {
        let of_copies =
            if self.resolver.carries_journal_copies() { 2 * COPIES_BATCH_BYTES } else { 0 };
        let bytes_max = request.config.body_bytes_max + of_copies;
        if let Framing::Length(length) = request.framing
            && length > bytes_max as u64
        {
            return Err(Refusal::BodyTooLarge.into());
        }
        if request.expects_continue && self.buffer.bytes().is_empty() {
            self.write(reply::CONTINUE).await?;
        }
        // Leave room before the body for the endpoint's head, including the `Content-Length` that
        // replaces chunked encoding.
        let front = self.endpoint_head.len() + LENGTH_LINE_BYTES_MAX;
        let at_once =
            if self.has_sent_request { BODY_PREALLOCATED_BYTES_MAX } else { BUFFER_BYTES };
        let length = self.trusted_length(request);
        let is_zero_copy = || match request.form {
            HeadForm::Own(_) => self.is_unread(request),
            HeadForm::Common => request.is_likely_relayed,
        };
        let is_kept = request.protocol().is_some() && !is_zero_copy();
        // Small bodies are copied instead: keeping their buffer would also keep the original head
        // and the headroom.
        let kept = length.filter(|bytes| is_kept && *bytes >= ZERO_COPY_BODY_BYTES_MIN);
        // Size the next buffer for large bodies too: in a pooled buffer, most of such a body would
        // have to be moved.
        let large = length.filter(|bytes| *bytes >= BUFFER_BYTES);
        self.expected_bytes = kept.or(large).map(|bytes| request.head_bytes + bytes);
        let apart = kept.filter(|bytes| !self.buffer.has_room(*bytes));
        let (stream, slot) = (&mut self.stream, &self.slot);
        let read = match (request.framing, request.body_use, apart) {
            (Framing::Length(_), BodyUse::Keep, Some(bytes)) => {
                let head = &self.endpoint_head;
                let mut buffer = Vec::with_capacity(buffer_capacity(head.len() + bytes));
                buffer.extend_from_slice(head);
                let read = self.buffer.read_body_into(stream, slot, buffer, bytes).await;
                read.map(|(buffer, share)| ReceivedBody {
                    bytes,
                    separate_buffer: Some(buffer),
                    starts_with_head: true,
                    share,
                    ..ReceivedBody::default()
                })
            }
            (Framing::Length(length), BodyUse::Keep, None) => {
                // The length is within the limit, which is a usize.
                let bytes = length as usize;
                let read = self.buffer.read_body(stream, slot, (front, bytes), at_once).await;
                read.map(|()| {
                    // Consume the body now, so that the next request is found however this one
                    // ends.
                    self.buffer.consume(bytes);
                    ReceivedBody { bytes, ..ReceivedBody::default() }
                })
            }
            (Framing::Length(length), BodyUse::Skip, _) => {
                let bytes = length as usize;
                let read = self.buffer.skip_body(stream, slot, bytes).await;
                read.map(|()| ReceivedBody { bytes, ..ReceivedBody::default() })
            }
            (Framing::Chunked, body_use, _) => {
                let limits = (front, bytes_max);
                let read = self.buffer.read_chunks(stream, slot, limits, body_use).await;
                read.map(|chunked| ReceivedBody {
                    bytes: chunked.data_bytes,
                    separate_buffer: Some(chunked.buffer),
                    share: chunked.share,
                    ..ReceivedBody::default()
                })
            }
        };
        read.map_err(|error| match error {
            ReadError::Gone => RequestError::Gone,
            ReadError::TimedOut => {
                self.buffer.replace(b"");
                Refusal::BodyTimedOut.into()
            }
            ReadError::TooLarge => Refusal::BodyTooLarge.into(),
            ReadError::NoRoom => Refusal::NoBodyMemory.into(),
            ReadError::Chunks(error) => Refusal::Body(error).into(),
        })
    }

    /// Returns whether this source's remote write bypasses the ledger, without being decoded.
    fn is_unread(&self, request: &InboundRequest) -> bool {
        request.config.merge == MergeMode::Off || self.resolver.is_unread()
    }

    /// Returns the body's length if the body is needed and its memory may be allocated up front.
    fn trusted_length(&self, request: &InboundRequest) -> Option<usize> {
        let Framing::Length(length) = request.framing else { return None };
        let is_trusted = self.has_sent_request && length <= BODY_PREALLOCATED_BYTES_MAX as u64;
        (is_trusted && request.body_use == BodyUse::Keep).then_some(length as usize)
    }

    /// Returns the compressed body, in whichever buffer it is by now.
    fn content<'b>(&'b self, body: &'b ReceivedBody) -> &'b [u8] {
        match (&body.owned, &body.separate_buffer) {
            (Some(owned), _) => owned.body(),
            (None, Some(separate_buffer)) => &separate_buffer[separate_buffer.len() - body.bytes..],
            (None, None) => self.buffer.last_consumed_bytes(body.bytes),
        }
    }

    /// Counts one request and the bytes of its body.
    fn count(&self, requests: Counter, bytes: Counter, body_bytes: usize) {
        self.core.handle.counters.add(requests, 1);
        self.core.handle.counters.add(bytes, body_bytes as u64);
    }
}

/// The route of a request, from the last byte of its body to its response.
impl SourceConn {
    /// Decides the route of a complete request and follows it. The route is decided again only
    /// after the request has waited for a leader.
    async fn follow_route(
        &mut self,
        request: &InboundRequest,
        mut body: ReceivedBody,
    ) -> Result<Persistence, RequestError> {
        use Route::{Discard, Forward, Merge, Park, Relay};
        let mut route = self.resolver.on_request(
            request.payload(),
            (request.announcement, request.intent),
            request.persistence,
        )?;
        let mut parked_until = None;
        loop {
            // Each arm either returns, or falls through because the group has no leader right now, or
            // its election has not seen the source's restart yet.
            match (route, request.protocol()) {
                (Discard, _) => return self.discard(request, body).await,
                (Park, None) => {}
                // The source was promoted while its body was being skipped. It will retry.
                _ if request.body_use == BodyUse::Skip => {
                    return Err(Refusal::PromotionChanged.into());
                }
                (Forward | Merge, None) => {
                    return self.forward_non_remote_write(request, body).await;
                }
                (Forward, Some(protocol)) => {
                    return self.forward_unread(request, body, protocol).await;
                }
                (Merge, Some(protocol)) => {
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
            }
            // Only remote write is safe to send twice.
            if request.protocol().is_none() {
                return Err(Refusal::NoLeader.into());
            }
            let due = *parked_until.get_or_insert_with(|| {
                self.core.handle.counters.add(Counter::Parked, 1);
                self.core.now().after(LEADER_WAIT_TIMEOUT)
            });
            let parked = self.park(due).await;
            if let (Err(Refusal::NoLeader), Relay(to)) = (parked, route) {
                self.resolver.group().set_unreached_leader(Some((to, self.core.now())));
            }
            parked?;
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
        // A mirror discards what the leader gets too.
        if request.intent != Intent::Read && self.resolver.group().view().role == NodeRole::Leader {
            self.resolver.source().on_discarded(self.core.handle.index, self.core.cached_now());
        }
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
            Some(end) if core.now().after(SHUTDOWN_NOTICE) >= end => Err(Refusal::ShuttingDown),
            Some(_) | None => Ok(()),
        }
    }
}

/// Conversions of a received body into a request that outlives the connection's buffer.
impl SourceConn {
    /// Returns the request with a buffer of its own. The first call moves the body there.
    fn write_request(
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
        body.separate_buffer = None;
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
    async fn without_replica_labels(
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
    fn register(&self, write: WriteRequest) -> WriteRequest {
        let (core, seat, source) = (&self.core, self.resolver.group(), self.resolver.source());
        let key = core.config().common_head(&write).map(|head| self.resolver.on_common_head(&head));
        let write = write.with_source(key.unwrap_or_default());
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
            // The head may not fit before the body, for the reasons given in `lend`.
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
