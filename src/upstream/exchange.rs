//! Sending a request to an endpoint or to another node, over keep-alive connections of one thread.
//!
//! The response is awaited while the request is still being written. An endpoint may refuse a body
//! early, by responding and closing. A sender that finished writing first would lose that response
//! to a connection reset.

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use monoio::io::{AsyncReadRent as _, AsyncWriteRentExt as _};
use monoio::net::TcpStream;

use crate::base::limits::{ERROR_BODY_DEADLINE, FIRST_READ_BYTES, LEADER_WAIT_TIMEOUT};
use crate::base::text::{plain, shortened};
use crate::base::time::Millis;
use crate::runtime::deadlines::{BusyOrIdleWait, DeadlineSlot, Elapsed};
use crate::runtime::metrics::{AnswerClass, Counter};
use crate::runtime::resolver::ResolvedAddresses;
use crate::tls::ClientTls;
use crate::tls::fault::TlsFault;
use crate::upstream::conn::{Destination, EndpointId, UpstreamConn, dial};
use crate::upstream::dials::{Dialled, Dials};
use crate::upstream::endpoint::{Endpoint, Recipient, SendContext, Traffic};
use crate::upstream::net_error::{NetError, Operation, Reason};
use crate::wire::http::answer::{
    self, AnswerFraming, AnswerHead, ParsedAnswer, RequestMethod, is_html,
};
use crate::wire::http::body::Chunks;
use crate::wire::http::forward_proxy::WayOut;
use crate::wire::http::head::{HeadError, Persistence};
use crate::wire::http::meaning::{Meaning, WriteAnswer};
use crate::wire::http::redirect::CredentialPolicy;
use crate::wire::http::reply::Refusal;
use crate::wire::http::url::Scheme;
use crate::wire::remote_write::write_request::WriteRequest;

/// Why a request got no usable response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendError {
    /// No address accepted a connection, or the connection broke before a response.
    Unreachable(NetError),
    Tls(TlsFault),
    /// The outbound proxy refused with this status.
    Proxy(u16),
    /// The credential issuer, such as an OAuth server, has supplied none, or the endpoint has
    /// denied a credential that is now being renewed.
    NoCredentials,
    /// The answer is not HTTP.
    Unreadable,
    /// The endpoint did not connect, read or answer in time.
    TimedOut(NetError),
    /// This node lost the lead before the request was sent or resent.
    NotLeading,
    /// The endpoint sent a redirect that can't be followed.
    Redirected,
    /// The request's common head can't be rewritten for the endpoint.
    Head(HeadError),
    /// The endpoint accepts only remote write 1.0, and the 2.0 request can't be decoded.
    NotConvertible,
    /// The request may not have the endpoint's credentials, and can't go without them.
    NotLent,
    /// The endpoint has relabelling rules, and the request can't be decoded.
    NotRelabelled,
    /// The relabelling rule with this index makes a series too large.
    Overgrown(usize),
}

impl SendError {
    /// Returns the error for a connection that could not be made, broke, or stayed silent.
    fn of_network(operation: Operation, peer: SocketAddr, reason: Reason) -> SendError {
        let error = NetError::At(operation, peer, reason);
        if reason == Reason::TimedOut {
            SendError::TimedOut(error)
        } else {
            SendError::Unreachable(error)
        }
    }

    /// Returns whether the storage may have got the request.
    pub fn may_have_arrived(self) -> bool {
        match self {
            SendError::Unreachable(error) | SendError::TimedOut(error) => {
                matches!(error, NetError::At(Operation::Write | Operation::Read, ..))
            }
            other => other == SendError::Unreadable,
        }
    }

    /// Returns the error response for the source.
    pub fn refusal(self) -> Refusal {
        match self {
            SendError::Unreachable(_) | SendError::Tls(_) | SendError::Proxy(_) => {
                Refusal::EndpointUnreachable
            }
            SendError::NoCredentials => Refusal::EndpointLacksCredentials,
            SendError::Unreadable => Refusal::EndpointUnreadable,
            SendError::TimedOut(_) => Refusal::EndpointTimedOut,
            SendError::NotLeading => Refusal::NoLeader,
            SendError::NotRelabelled => Refusal::NotRelabelled,
            SendError::Overgrown(_) => Refusal::Overgrown,
            SendError::NotLent => Refusal::NotLent,
            SendError::Redirected => Refusal::EndpointRedirects,
            SendError::Head(error) => Refusal::Head(error),
            SendError::NotConvertible => Refusal::EndpointTakesVersion1,
        }
    }

    /// Returns whether the request itself is at fault, so that a retry can't help.
    pub fn is_final(self) -> bool {
        matches!(
            self,
            SendError::Head(_)
                | SendError::NotLent
                | SendError::NotRelabelled
                | SendError::NotConvertible
        )
    }
}

/// Completes a sentence that begins with the endpoint's name.
impl fmt::Display for SendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SendError::Unreachable(error) => write!(f, "can't be reached: {error}"),
            SendError::Tls(fault) => write!(f, "fails: {fault}"),
            SendError::Proxy(status) => write!(f, "can't be reached: its proxy answers {status}"),
            SendError::NoCredentials => f.write_str("waits for new credentials"),
            SendError::Unreadable => f.write_str("answers something that is not HTTP"),
            SendError::TimedOut(error) => write!(f, "does not answer in time: {error}"),
            SendError::NotLeading => f.write_str("was not asked, as this node has lost the lead"),
            SendError::NotLent => {
                f.write_str("has a client certificate, which goes with writes only")
            }
            SendError::NotRelabelled => f.write_str(
                "has write_relabel_configs, and the body is malformed or above --max-decoded",
            ),
            SendError::Overgrown(rule) => write!(
                f,
                "gets nothing of a request, because write_relabel_configs[{rule}] makes a series far too large (correct the rules, and reload)"
            ),
            SendError::Redirected => f.write_str("redirects, which is not followed"),
            SendError::Head(error) => write!(f, "can't be given the request's head ({error:?})"),
            SendError::NotConvertible => f.write_str(
                "takes only remote write 1.0, and the body is malformed or above --max-decoded",
            ),
        }
    }
}

/// A response's head and its connection, whose `reader.bytes` start with that head.
pub type SendResult = Result<(UpstreamConn, AnswerHead), SendError>;

/// A request as it is written: `head`, then `bytes[range]`.
#[derive(Clone, Debug)]
pub struct OutgoingRequest {
    /// A separate head, used when `bytes` are shared with other endpoints.
    pub head: Option<Arc<Vec<u8>>>,
    /// Shared, because the caller may keep the bytes. A timed-out write holds them until the kernel
    /// is done.
    pub bytes: Arc<Vec<u8>>,
    /// The part of `bytes` to send: head and body, or only the body if `head` is set.
    pub range: Range<usize>,
    pub method: RequestMethod,
    /// Whether the endpoint's renewable credentials are added.
    pub credentials: CredentialPolicy,
}

impl OutgoingRequest {
    /// Creates a request whose head and body are contiguous.
    pub fn whole(
        bytes: Arc<Vec<u8>>,
        range: Range<usize>,
        method: RequestMethod,
    ) -> OutgoingRequest {
        OutgoingRequest { head: None, bytes, range, method, credentials: CredentialPolicy::Kept }
    }

    /// Creates a request from `head` and the body of `request`, which is shared, not copied.
    pub fn with_body_of(head: Vec<u8>, request: &WriteRequest) -> OutgoingRequest {
        let (bytes, whole) = request.bytes();
        let range = whole.end - request.body().len()..whole.end;
        OutgoingRequest {
            head: Some(Arc::new(head)),
            ..OutgoingRequest::whole(bytes, range, RequestMethod::Other)
        }
    }

    /// Returns the head, whether it is separate or part of `bytes`.
    pub fn head(&self) -> &[u8] {
        match &self.head {
            Some(head) => head,
            None => &self.bytes[self.range.start..self.body_start()],
        }
    }

    pub fn body(&self) -> &[u8] {
        &self.bytes[self.body_start()..self.range.end]
    }

    /// Returns a request with the same body and a different head.
    pub(super) fn with_other_head(&self, head: Vec<u8>) -> OutgoingRequest {
        let range = self.body_start()..self.range.end;
        OutgoingRequest { head: Some(Arc::new(head)), range, ..self.clone() }
    }

    fn body_start(&self) -> usize {
        if self.head.is_some() {
            return self.range.start;
        }
        let end = memchr::memmem::find(&self.bytes[self.range.clone()], b"\r\n\r\n");
        end.map_or(self.range.end, |end| self.range.start + end + 4)
    }

    fn layout(&self) -> Layout {
        if self.head.is_some() { Layout::Apart } else { Layout::InOnePiece }
    }
}

/// Whether a head and its body are contiguous in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Layout {
    InOnePiece,
    /// The head is in a separate buffer, see [`crate::upstream::conn`].
    Apart,
}

/// Result of one exchange on one connection.
enum ExchangeResult {
    Answered(AnswerHead),
    /// The connection closed or broke before the first byte of a response. If it was reused, the
    /// endpoint may simply have closed it while idle.
    Dead(Reason),
    Failed(SendError),
}

/// A sender may choose the path. This is enough for Azure's URLs, which are the longest.
const QUOTED_URL_BYTES_MAX: usize = 250;

/// Connect timeout for another node. A live node accepts sooner, and a longer wait would outlast
/// the election of a new leader.
const NODE_CONNECT_TIMEOUT: Millis = Millis(2000);

/// Limit on reads that yield no final response while the request is being written. Reading then
/// pauses until the write is done, because endless 1xx responses would occupy the core.
const EARLY_READS_MAX: u32 = 64;

/// Time for an endpoint that has answered early to read the rest of the request.
const EARLY_ANSWER_TIMEOUT: Millis = Millis(2000);

/// Sends a request to an endpoint, or to a server to which it has redirected.
///
/// A pooled connection may turn out to be dead, and reconnecting can take long. So `may_send` is
/// checked again before the request is written to a new connection.
pub(super) async fn send_to(
    Recipient { context, slot, id: endpoint, may_send }: Recipient<'_>,
    to: Destination,
    outgoing: &OutgoingRequest,
) -> SendResult {
    let (now, begun) = context.clock.both();
    let mut result = try_send(context, slot, (to, now), may_send, outgoing).await;
    if context.traffic == Traffic::Queries {
        return result;
    }
    if let Ok((conn, answer)) = &mut result {
        conn.not_found_url = (answer.status == 404).then(|| url_of(conn.scheme(), outgoing.head()));
    }
    if let Some(class) = answer_class(&result) {
        let span = result.is_ok().then(|| context.clock.nanos().since(begun));
        context.counters.add_endpoint_answer(endpoint.0, class, span);
    }
    // A balancer that has lost its name may still answer.
    if result.as_ref().is_ok_and(|(_, answer)| (502..=504).contains(&answer.status)) {
        context.endpoints.of(endpoint).addresses.on_unreachable();
    }
    // For a redirect, only the final response is noted.
    if !result.as_ref().is_ok_and(|(_, answer)| (300..=399).contains(&answer.status)) {
        note_error(context, endpoint, result.as_ref().err());
    }
    result
}

/// Returns the URL that a head of ours asks for, without the query, which may hold a secret.
fn url_of(scheme: Scheme, head: &[u8]) -> Box<str> {
    let head = String::from_utf8_lossy(head);
    // `Host` is the second line.
    let mut seconds = head.lines().map(|line| line.split(' ').nth(1).unwrap_or_default());
    let (target, host) = (seconds.next().unwrap_or_default(), seconds.next().unwrap_or_default());
    let url = match target.starts_with('/') {
        true => format!("{}://{host}{target}", scheme.text()),
        // An outbound proxy gets the whole URL.
        false => target.to_owned(),
    };
    let (place, query) = url.split_once('?').map_or((&*url, ""), |it| (it.0, "?***"));
    format!("{}{query}", plain(&shortened(place, QUOTED_URL_BYTES_MAX))).into()
}

/// Returns a result's metric label, or `None` if the result is not counted.
fn answer_class(result: &SendResult) -> Option<AnswerClass> {
    match result {
        Ok((_, answer)) => Some(AnswerClass::of_status(answer.status)),
        Err(SendError::Unreachable(_) | SendError::Proxy(_)) => Some(AnswerClass::Unreachable),
        Err(SendError::Tls(_)) => Some(AnswerClass::Tls),
        Err(SendError::Unreadable) => Some(AnswerClass::Unreadable),
        Err(SendError::TimedOut(_)) => Some(AnswerClass::Timeout),
        Err(
            SendError::NotLeading
            | SendError::NoCredentials
            | SendError::Redirected
            | SendError::Head(_)
            | SendError::NotLent
            | SendError::NotRelabelled
            | SendError::Overgrown(_)
            | SendError::NotConvertible,
        ) => None,
    }
}

/// Sends a request to another node, on the connection dedicated to source connection `connection`.
pub async fn relay(
    context: &SendContext<'_>,
    slot: &DeadlineSlot,
    (node, connection): (SocketAddr, u64),
    outgoing: OutgoingRequest,
) -> SendResult {
    let to = Destination::Node(node, connection);
    try_send(context, slot, (to, context.now()), || true, &outgoing).await
}

/// Discards a response. The connection returns to the pool if the whole body has already arrived,
/// and is closed otherwise.
pub fn discard(context: &SendContext<'_>, mut conn: UpstreamConn, answer: &AnswerHead) {
    let is_whole = body_end(&conn.reader.bytes, answer) == Some(conn.reader.bytes.len());
    if is_whole && answer.persistence == Persistence::KeepAlive {
        conn.reader.bytes.clear();
        context.pool.give(conn, context.now());
    }
}

/// Returns where a response's body ends in `bytes`, which begin with its head, or `None` if it is
/// incomplete.
fn body_end(bytes: &[u8], answer: &AnswerHead) -> Option<usize> {
    let body = bytes.get(answer.bytes..)?;
    let length = match answer.framing {
        AnswerFraming::Length(length) => {
            usize::try_from(length).ok().filter(|it| *it <= body.len())?
        }
        AnswerFraming::Chunked => {
            let mut chunks = Chunks::default();
            chunks.feed(body, |_| {}).ok().filter(|_| chunks.is_done())?
        }
        AnswerFraming::UntilClose => return None,
    };
    Some(answer.bytes + length)
}

/// Sends a request on a pooled connection, or on a new one if there is none or it is dead.
async fn try_send(
    context: &SendContext<'_>,
    slot: &DeadlineSlot,
    (to, now): (Destination, Millis),
    may_send: impl Fn() -> bool,
    outgoing: &OutgoingRequest,
) -> SendResult {
    if let Some(mut conn) =
        std::iter::from_fn(|| context.pool.take(to)).find(|it| is_current(context, it))
    {
        match exchange(context, slot, &mut conn, outgoing.clone(), now).await {
            ExchangeResult::Answered(answer) => return Ok((conn, answer)),
            ExchangeResult::Failed(error) => return Err(error),
            ExchangeResult::Dead(_) => context.counters.add(Counter::EndpointRetried, 1),
        }
    }
    let layout = outgoing.layout();
    let mut conn = match to {
        Destination::Endpoint(id, _) => {
            let Endpoint { addresses, tls, way_out, secret_files, .. } = context.endpoints.of(id);
            let renewed = secret_files.tls.as_ref().map(|it| it.current());
            let tls = renewed.as_ref().map(|it| &it.value).or(tls.as_ref());
            let conn = connect_to_any(context, slot, to, (addresses, tls, way_out), layout).await?;
            UpstreamConn { tls_since: renewed.map_or(Millis(0), |it| it.since), ..conn }
        }
        Destination::Redirected(id, _, number) => {
            let server = context.endpoints.of(id).redirects.server(number);
            let server = server.ok_or(SendError::Unreachable(NetError::NoAddress))?;
            connect_to_any(context, slot, to, server.address(), layout).await?
        }
        Destination::Node(node, _) => {
            let (tls, due) = (context.nodes_tls, context.now().after(NODE_CONNECT_TIMEOUT));
            let dialled = slot.within(due, BusyOrIdleWait::Busy, dial(node, context.driver)).await;
            open(slot, to, (node, tls, &WayOut::Direct), reason_of(dialled), layout, due).await?
        }
    };
    if !may_send() {
        return Err(SendError::NotLeading);
    }
    match exchange(context, slot, &mut conn, outgoing.clone(), context.now()).await {
        ExchangeResult::Answered(answer) => Ok((conn, answer)),
        ExchangeResult::Failed(error) => Err(error),
        ExchangeResult::Dead(reason) => Err(broken_conn_error(&conn, reason)),
    }
}

/// Returns whether a pooled connection is still what a new one would be.
fn is_current(context: &SendContext<'_>, conn: &UpstreamConn) -> bool {
    match conn.destination {
        Destination::Endpoint(id, _) => {
            let Endpoint { secret_files, addresses, .. } = context.endpoints.of(id);
            secret_files.tls_since() == conn.tls_since && addresses.contains(conn.peer)
        }
        Destination::Redirected(id, _, number) => context
            .endpoints
            .of(id)
            .redirects
            .server(number)
            .is_some_and(|it| it.addresses.contains(conn.peer)),
        Destination::Node(..) => true,
    }
}

/// Classifies the failure of a new connection. TLS reports a rejected client certificate only at
/// this point.
fn broken_conn_error(conn: &UpstreamConn, reason: Reason) -> SendError {
    match conn.tls_fault() {
        None | Some(TlsFault::Truncated) => {
            SendError::of_network(Operation::Read, conn.peer, reason)
        }
        Some(fault) => SendError::Tls(fault),
    }
}

/// Records an endpoint's error, from which the admin listener makes an incident.
fn note_error(context: &SendContext<'_>, id: EndpointId, error: Option<&SendError>) {
    if let Some(error) = error.filter(|error| **error != SendError::NotLeading) {
        let endpoint = context.endpoints.of(id);
        endpoint.history.set_failing(true);
        endpoint.last_error.note(context.now(), || error.to_string());
    }
}

/// Reads more of a response, appending to `conn.reader.bytes`.
pub async fn read_more(
    conn: &mut UpstreamConn,
    slot: &DeadlineSlot,
    due: Millis,
) -> Result<usize, SendError> {
    let read = slot.within(due, BusyOrIdleWait::Busy, conn.reader.read_more()).await;
    reason_of(read).map_err(|reason| SendError::of_network(Operation::Read, conn.peer, reason))
}

/// Returns the result of an operation with a deadline, or why it has failed.
fn reason_of<T>(result: Result<io::Result<T>, Elapsed>) -> Result<T, Reason> {
    result.map_err(|Elapsed| Reason::TimedOut)?.map_err(|error| Reason::from(&error))
}

/// Tries the addresses until one accepts the connection.
async fn connect_to_any(
    context: &SendContext<'_>,
    slot: &DeadlineSlot,
    to: Destination,
    (resolved, tls, way_out): (&ResolvedAddresses, Option<&ClientTls>, &WayOut),
    layout: Layout,
) -> Result<UpstreamConn, SendError> {
    let addresses = resolved.now();
    let mut error = SendError::Unreachable(NetError::NoAddress);
    let timeout = Millis(context.remote_timeout(to).0.max(1000));
    let mut dials = Dials::new(&addresses, context.now().after(timeout));
    // The addresses share one timeout for their handshakes too.
    let each = Millis((timeout.0 / addresses.len().max(1) as u64).max(1000));
    while let Some((address, dialled)) = dials.next((context.clock, context.driver), slot).await {
        let due = context.now().after(each);
        match open(slot, to, (address, tls, way_out), reason_of(dialled), layout, due).await {
            Ok(conn) => {
                context.counters.add(Counter::EndpointConnections, 1);
                return Ok(conn);
            }
            // An error of TLS or of a proxy says more than that of another address.
            Err(SendError::Unreachable(_)) if !matches!(error, SendError::Unreachable(_)) => {}
            Err(more) => error = more,
        }
    }
    resolved.on_unreachable();
    Err(error)
}

/// Makes a connection of a dialled socket, with its tunnel and its TLS handshake.
async fn open(
    slot: &DeadlineSlot,
    to: Destination,
    (address, tls, way_out): (SocketAddr, Option<&ClientTls>, &WayOut),
    dialled: Result<Dialled, Reason>,
    layout: Layout,
    due: Millis,
) -> Result<UpstreamConn, SendError> {
    let failed = |reason| SendError::of_network(Operation::Dial, address, reason);
    let (mut stream, second) = dialled.map_err(failed)?;
    let to = (to, address);
    let Some(tls) = tls else {
        return Ok(UpstreamConn::new(to, stream, (layout == Layout::Apart).then_some(second)));
    };
    // The duplicate socket handle serves vectored writes, which are used only without TLS.
    drop(second);
    if let WayOut::Tunnel(proxy, host, port) = way_out {
        let opened = Box::pin(open_tunnel(&mut stream, address, proxy.connect_head(host, *port)));
        slot.within(due, BusyOrIdleWait::Busy, opened)
            .await
            .map_err(|Elapsed| failed(Reason::TimedOut))??;
    }
    let session = tls.session().map_err(SendError::Tls)?;
    // Boxed, because a handshake is rare and would enlarge the future of every request.
    Box::pin(complete_handshake(slot, due, UpstreamConn::over_tls(to, stream, session))).await
}

/// Opens a CONNECT tunnel through a proxy. In TLS the client speaks first, so no bytes may follow
/// the proxy's response.
async fn open_tunnel(
    stream: &mut TcpStream,
    proxy: SocketAddr,
    connect: Vec<u8>,
) -> Result<(), SendError> {
    let written = stream.write_all(connect).await.0;
    written
        .map_err(|error| SendError::of_network(Operation::Write, proxy, Reason::from(&error)))?;
    let mut came = Vec::new();
    loop {
        let (Ok(1..), more) = stream.read(Vec::with_capacity(FIRST_READ_BYTES)).await else {
            return Err(SendError::of_network(Operation::Read, proxy, Reason::Closed));
        };
        came.extend(more);
        match answer::parse(&came, RequestMethod::Head) {
            Ok(ParsedAnswer::Partial) => {}
            Ok(ParsedAnswer::Final(head)) if head.status >= 300 => {
                return Err(SendError::Proxy(head.status));
            }
            Ok(ParsedAnswer::Final(head)) if head.bytes == came.len() => return Ok(()),
            Ok(ParsedAnswer::Final(_) | ParsedAnswer::Interim(_)) | Err(_) => {
                return Err(SendError::Unreadable);
            }
        }
    }
}

async fn complete_handshake(
    slot: &DeadlineSlot,
    due: Millis,
    mut conn: UpstreamConn,
) -> Result<UpstreamConn, SendError> {
    match slot.within(due, BusyOrIdleWait::Busy, conn.complete_handshake()).await {
        Ok(Ok(())) if conn.reader.bytes.is_empty() => Ok(conn),
        // The endpoint sent data before it had a request.
        Ok(Ok(())) => Err(SendError::Unreadable),
        Ok(Err(fault)) => Err(SendError::Tls(fault)),
        Err(Elapsed) => Err(SendError::of_network(Operation::Dial, conn.peer, Reason::TimedOut)),
    }
}

/// Writes a request and reads until the head of its answer is complete.
async fn exchange(
    context: &SendContext<'_>,
    slot: &DeadlineSlot,
    conn: &mut UpstreamConn,
    outgoing: OutgoingRequest,
    now: Millis,
) -> ExchangeResult {
    conn.wrote_all = false;
    let method = outgoing.method;
    match write_and_read(context, slot, conn, outgoing, now).await {
        Ok(0) if conn.reader.bytes.is_empty() => ExchangeResult::Dead(Reason::Closed),
        Err(SendError::Unreachable(NetError::At(.., reason))) if conn.reader.bytes.is_empty() => {
            ExchangeResult::Dead(reason)
        }
        Ok(0) => failed_read(conn, Reason::Closed),
        Err(error) => ExchangeResult::Failed(error),
        Ok(_) => read_head(context, slot, conn, method).await,
    }
}

fn failed_read(conn: &UpstreamConn, reason: Reason) -> ExchangeResult {
    ExchangeResult::Failed(SendError::of_network(Operation::Read, conn.peer, reason))
}

/// Reads on until the head is complete. Its first bytes have arrived.
async fn read_head(
    context: &SendContext<'_>,
    slot: &DeadlineSlot,
    conn: &mut UpstreamConn,
    method: RequestMethod,
) -> ExchangeResult {
    let mut due = None;
    loop {
        match answer::parse(&conn.reader.bytes, method) {
            Ok(ParsedAnswer::Final(answer)) => return ExchangeResult::Answered(answer),
            Ok(ParsedAnswer::Interim(bytes)) => {
                conn.reader.bytes.drain(..bytes);
                continue;
            }
            Ok(ParsedAnswer::Partial) => {}
            Err(_) => return ExchangeResult::Failed(SendError::Unreadable),
        }
        // Most heads arrive in one piece and never get here, which saves reading the clock.
        let now = context.now();
        let due = *due.get_or_insert_with(|| now.after(context.remote_timeout(conn.destination)));
        // A read of bytes that have already arrived does not check the deadline.
        if now >= due {
            return failed_read(conn, Reason::TimedOut);
        }
        match read_more(conn, slot, due).await {
            Ok(0) => return failed_read(conn, Reason::Closed),
            Ok(_) => {}
            Err(error) => return ExchangeResult::Failed(error),
        }
    }
}

/// Writes a request while the answer is already awaited.
async fn write_and_read(
    context: &SendContext<'_>,
    slot: &DeadlineSlot,
    conn: &mut UpstreamConn,
    outgoing: OutgoingRequest,
    now: Millis,
) -> Result<usize, SendError> {
    let timeout = context.remote_timeout(conn.destination);
    let OutgoingRequest { head, bytes, range, method, .. } = outgoing;
    let answer_timeout = match conn.destination {
        Destination::Endpoint(..) | Destination::Redirected(..) => {
            context.answer_timeout(conn.destination)
        }
        // Wait longer than the other node can take: it may wait for a leader, and then spend one
        // timeout each on connecting, writing and awaiting the endpoint's response.
        Destination::Node(..) => timeout.times(3).after(LEADER_WAIT_TIMEOUT),
    };
    let UpstreamConn { reader, writer, wrote_all, peer, .. } = conn;
    let mut write = pin!(writer.write_all(head, bytes, range));
    let (mut early, mut early_reads) = (None, 0);
    slot.arm(now.after(timeout), BusyOrIdleWait::Busy);
    let written = poll_fn(|cx| {
        if let Poll::Ready(written) = write.as_mut().poll(cx) {
            return Poll::Ready(Ok(written));
        }
        while early.is_none()
            && let Poll::Ready(read) = reader.poll(cx)
        {
            early_reads += 1;
            let is_answer =
                early_reads > EARLY_READS_MAX || has_answered(&mut reader.bytes, method);
            if matches!(read, Ok(1..)) && !is_answer {
                continue;
            }
            early = Some(read);
            // The endpoint has answered or closed. It need not read the rest, so the write gets
            // little time.
            slot.arm(context.now().after(timeout.min(EARLY_ANSWER_TIMEOUT)), BusyOrIdleWait::Busy);
        }
        slot.poll_elapsed(cx)
    });
    let written = written.await;
    if let Ok(written) = &written {
        *wrote_all = written.is_ok();
    }
    let read = match (early, written) {
        (Some(read), _) => Ok(read),
        // The endpoint neither reads nor responds.
        (None, Err(Elapsed)) => {
            return Err(SendError::of_network(Operation::Write, *peer, Reason::TimedOut));
        }
        (None, Ok(_)) => {
            let due = context.now().after(answer_timeout);
            slot.within(due, BusyOrIdleWait::Busy, reader.read_more()).await
        }
    };
    reason_of(read).map_err(|reason| SendError::of_network(Operation::Read, *peer, reason))
}

/// Returns whether `bytes` hold a final response head, or can never become one. Removes 1xx
/// responses: an endpoint that sends `100 Continue` wants the rest of the request.
fn has_answered(bytes: &mut Vec<u8>, method: RequestMethod) -> bool {
    loop {
        match answer::parse(bytes, method) {
            Ok(ParsedAnswer::Interim(interim)) => drop(bytes.drain(..interim)),
            Ok(ParsedAnswer::Partial) => return false,
            Ok(ParsedAnswer::Final(_)) | Err(_) => return true,
        }
    }
}

/// Characters of a response body that are shown in the log and the status.
const MESSAGE_CHARS_MAX: usize = 1000;
/// Bytes of a response body to read for a message. A UTF-8 character takes at most four.
const MESSAGE_BYTES_MAX: usize = 4 * MESSAGE_CHARS_MAX;

/// Longer responses are not read to their end; the connection is closed instead.
const ANSWER_BYTES_MAX: usize = 64 * 1024;

/// Reads a response to its end, and returns the connection to the pool. Errors in the body are
/// ignored, since they do not change the status.
pub async fn drain(
    context: &SendContext<'_>,
    slot: &DeadlineSlot,
    mut conn: UpstreamConn,
    answer: &AnswerHead,
) {
    read_body(context, slot, &mut conn, answer, ANSWER_BYTES_MAX).await;
    discard(context, conn, answer);
}

/// Waits for the beginning of an answer's body, which [`error_message`] needs. The answer can still be
/// passed on afterwards.
pub async fn await_error_message(
    context: &SendContext<'_>,
    slot: &DeadlineSlot,
    conn: &mut UpstreamConn,
    answer: &AnswerHead,
) {
    read_body(context, slot, conn, answer, MESSAGE_BYTES_MAX).await;
}

/// Reads the body until it is complete, reaches `bytes_max` bytes, or times out.
async fn read_body(
    context: &SendContext<'_>,
    slot: &DeadlineSlot,
    conn: &mut UpstreamConn,
    answer: &AnswerHead,
    bytes_max: usize,
) {
    let mut due = None;
    while body_end(&conn.reader.bytes, answer).is_none()
        && conn.reader.bytes.len() < answer.bytes + bytes_max
    {
        let timeout = ERROR_BODY_DEADLINE.min(context.remote_timeout(conn.destination));
        let due = *due.get_or_insert_with(|| context.now().after(timeout));
        // A read that times out does not return its buffer, so give it an empty one and keep the
        // bytes received so far.
        let mut bytes = std::mem::take(&mut conn.reader.bytes);
        let read = read_more(conn, slot, due).await;
        bytes.append(&mut conn.reader.bytes);
        conn.reader.bytes = bytes;
        if !matches!(read, Ok(1..)) {
            return;
        }
    }
}

/// Returns the status and the beginning of the body in one line, as in "answers 400: out of order".
pub fn error_message(conn: &UpstreamConn, answer: &AnswerHead) -> String {
    if is_web_page(conn, answer) {
        return "answers 200 with an HTML page, probably a login page: check its URL and credentials".into();
    }
    let (status, text) = (answer.status, answer_text(conn, answer));
    let url = conn.not_found_url.as_ref().map(|it| format!(" for {it}")).unwrap_or_default();
    match WriteAnswer::of(status, &text).meaning {
        // The sender sees a success, so the log is the only place for the explanation.
        it @ Meaning::NotElected => format!("answers {status}: {text} ({})", it.remedy()),
        _ if text.is_empty() => format!("answers {status}{url}"),
        _ => format!("answers {status}{url}: {}", page_title(&text).unwrap_or(&text)),
    }
}

/// Returns the title of an HTML page, such as a proxy sends with its errors.
fn page_title(text: &str) -> Option<&str> {
    let (_, rest) = text.strip_prefix('<')?.split_once("<title>")?;
    Some(rest.split_once("</title>")?.0.trim()).filter(|it| !it.is_empty())
}

/// 202 Accepted, which a storage's HA tracker also sends for a request that it has dropped.
pub const ACCEPTED: u16 = 202;

/// Classifies a response to remote write. Call [`await_error_message`] first.
#[inline]
pub fn write_answer(conn: &UpstreamConn, answer: &AnswerHead) -> WriteAnswer {
    if answer.status < 300 && !is_doubtful_success(conn, answer) {
        return WriteAnswer::TAKEN;
    }
    match is_web_page(conn, answer) {
        true => WriteAnswer::WEB_PAGE,
        false => WriteAnswer::of(answer.status, &answer_text(conn, answer)),
    }
}

/// Returns whether a 2xx needs its body to show that nothing was stored.
pub fn is_doubtful_success(conn: &UpstreamConn, answer: &AnswerHead) -> bool {
    answer.status == ACCEPTED || announces_html(conn, answer)
}

fn announces_html(conn: &UpstreamConn, answer: &AnswerHead) -> bool {
    answer.status == 200
        && answer.framing != AnswerFraming::Length(0)
        && is_html(conn.head_of(answer))
}

/// Some web frameworks call any response HTML, even "OK", so the body must begin with a tag too.
fn is_web_page(conn: &UpstreamConn, answer: &AnswerHead) -> bool {
    announces_html(conn, answer)
        && answer_text(conn, answer).trim_start_matches('\u{feff}').starts_with('<')
}

/// Returns the beginning of an answer's body in one line.
pub(super) fn answer_text(conn: &UpstreamConn, answer: &AnswerHead) -> String {
    let came = conn.reader.bytes.get(answer.bytes..).unwrap_or_default();
    let mut text = Vec::new();
    match answer.framing {
        AnswerFraming::Chunked => {
            // Ignore a malformed chunk: the text before it is still usable.
            let _ = Chunks::default().feed(came, |piece| text.extend_from_slice(piece));
        }
        AnswerFraming::Length(_) | AnswerFraming::UntilClose => text.extend_from_slice(came),
    }
    in_one_line(&text)
}

/// Truncates a response body and replaces its control characters, for the log and the status.
fn in_one_line(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(&body[..body.len().min(MESSAGE_BYTES_MAX)]);
    let signs = text.trim().chars().take(MESSAGE_CHARS_MAX);
    // Replace control characters, so that an endpoint can't forge lines in our log.
    signs.map(|sign| if sign.is_control() { ' ' } else { sign }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::http::rewrite::Route;
    use crate::wire::remote_write::protocol::Protocol;

    #[test]
    fn an_error_page_is_quoted_by_its_title() {
        let page = "<html>  <head><title>502 Bad Gateway</title></head>  <body>";
        assert_eq!(page_title(page), Some("502 Bad Gateway"));
        for other in ["bad label <title>x</title>", "<html><title></title>", "<html><title>cut"] {
            assert_eq!(page_title(other), None);
        }
    }

    #[test]
    fn all_endpoints_get_one_body_and_none_the_head_of_another() {
        let head = "POST /w HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\n";
        let bytes = format!("rest {head}body").into_bytes();
        let request = WriteRequest::with_offset(5, bytes, head.len(), Protocol::V1);
        for host in ["one", "other"] {
            let route = Route { host: host.into(), ..Route::default() };
            let own = OutgoingRequest::with_body_of(
                route.head_for_endpoint(request.head()).expect("a head"),
                &request,
            );
            assert!(Arc::ptr_eq(&own.bytes, &request.bytes().0));
            assert_eq!(&own.bytes[own.range], b"body");
            let head_for_endpoint = String::from_utf8(own.head.expect("a head").to_vec());
            assert_eq!(head_for_endpoint, Ok(head.replace("Host: a", &format!("Host: {host}"))));
        }
    }

    #[test]
    fn a_reason_is_one_line_of_a_thousand_signs() {
        assert_eq!(in_one_line(b" out of\norder\x1b[0m\n"), "out of order [0m");
        assert_eq!(in_one_line("\u{fc}".repeat(5000).as_bytes()).chars().count(), 1000);
        assert_eq!(in_one_line(b"\xff"), "\u{fffd}");
    }
}
