//! Connections to endpoints and other nodes: opened, used, and pooled while idle.
//!
//! A connection is always being read, even while idle. A byte that arrives while it is idle belongs
//! to no request. If it were taken for the start of the next response, every later response would
//! go to the wrong source. The same holds for TLS records. Both directions share one TLS session,
//! which is never borrowed across an await.
//!
//! A head and a body in separate buffers would cost two io_uring writes, two packets and two turns
//! of the event loop. A plaintext connection therefore has a second handle to its socket, which
//! writes as much of both as fits in one system call. A contiguous request is left to io_uring,
//! which batches the writes of several connections.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::future::{Future, poll_fn};
use std::io::{self, IoSlice};
use std::net::{SocketAddr, TcpStream as Handle};
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use monoio::buf::{IoBuf as _, IoBufMut as _};
use monoio::io::{
    AsyncReadRent as _, AsyncWriteRent, AsyncWriteRentExt as _, OwnedReadHalf, OwnedWriteHalf,
    Splitable as _,
};
use monoio::net::TcpStream;
use rustix::io::Errno;
use rustix::net::{SendAncillaryBuffer, SendFlags, sendmsg};
use socket2::{Domain, Protocol, Socket, Type};

use crate::base::limits::{
    BUFFER_BYTES, FIRST_READ_BYTES, HEAD_BYTES_MAX, UPSTREAM_IDLE, UPSTREAM_IDLE_MAX,
};
use crate::base::time::Millis;
use crate::runtime::driver::DriverKind;
use crate::tls::fault::TlsFault;
use crate::tls::session::{SEAL_CHUNK_BYTES, TlsSession};
use crate::wire::http::answer::AnswerHead;
use crate::wire::http::url::Scheme;

/// The least time between two searches for idle connections that have ended. Each is checked before its use anyway.
const PRUNED_EVERY: Millis = Millis(5_000);

/// Identifies an endpoint's name for the lifetime of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct EndpointId(pub usize);

/// Incremented when a reload changes an endpoint. A connection from an older version may lead to
/// another server, or use another certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ConfigVersion(pub u32);

/// The server that an outgoing connection leads to, and the key under which it is pooled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Destination {
    Endpoint(EndpointId, ConfigVersion),
    /// A server to which an endpoint has redirected, identified by its number.
    Redirected(EndpointId, ConfigVersion, u32),
    /// Another node's data listener, dedicated to one source connection, so that the leader sees it
    /// open and close along with the source's.
    Node(SocketAddr, u64),
}

/// A connection to an endpoint or to another node.
pub struct UpstreamConn {
    pub destination: Destination,
    /// The address that was dialled, for error messages.
    pub peer: SocketAddr,
    pub reader: UpstreamReader,
    pub writer: UpstreamWriter,
    /// The last request was written completely.
    pub wrote_all: bool,
    /// When the TLS files that the handshake has used had last changed.
    pub tls_since: Millis,
    /// The URL of the last request without its secrets, if an endpoint has answered 404.
    pub not_found_url: Option<Box<str>>,
}

/// The reading side. At most one read is under way at a time.
pub struct UpstreamReader {
    /// Received bytes that have not been consumed. Without TLS, empty while a read is in progress.
    pub bytes: Vec<u8>,
    socket: ReadSocket,
    tls: Option<Box<TlsReader>>,
}

/// The writing side.
pub struct UpstreamWriter {
    half: OwnedWriteHalf<TcpStream>,
    mode: WriteMode,
}

enum WriteMode {
    /// Unencrypted. The second handle writes a separate head and body in one call, see
    /// [`crate::upstream::conn`].
    Plain(Option<DirectWriteHandle>),
    Tls(Rc<RefCell<TlsSession>>),
}

/// The socket's read half, or the pending read that owns it.
struct ReadSocket {
    half: Option<OwnedReadHalf<TcpStream>>,
    pending: Option<Pin<Box<PendingRead>>>,
}

type PendingRead = dyn Future<Output = (io::Result<usize>, Vec<u8>, OwnedReadHalf<TcpStream>)>;

/// Decrypts received records.
struct TlsReader {
    session: Rc<RefCell<TlsSession>>,
    /// The buffer for ciphertext, which is empty except while it is being decrypted.
    sealed: Vec<u8>,
}

impl UpstreamConn {
    /// Wraps a fresh connection without TLS.
    pub fn new(
        to: (Destination, SocketAddr),
        stream: TcpStream,
        second: Option<DirectWriteHandle>,
    ) -> UpstreamConn {
        UpstreamConn::with(to, stream, WriteMode::Plain(second))
    }

    /// Wraps a fresh connection that has to complete the TLS handshake first.
    pub fn over_tls(
        to: (Destination, SocketAddr),
        stream: TcpStream,
        session: TlsSession,
    ) -> UpstreamConn {
        UpstreamConn::with(to, stream, WriteMode::Tls(Rc::new(RefCell::new(session))))
    }

    fn with(
        (destination, peer): (Destination, SocketAddr),
        stream: TcpStream,
        mode: WriteMode,
    ) -> UpstreamConn {
        let (read, half) = stream.into_split();
        let tls = match &mode {
            WriteMode::Plain(_) => None,
            WriteMode::Tls(session) => {
                let sealed = Vec::with_capacity(FIRST_READ_BYTES);
                Some(Box::new(TlsReader { session: session.clone(), sealed }))
            }
        };
        let socket = ReadSocket { half: Some(read), pending: None };
        let reader = UpstreamReader { bytes: Vec::with_capacity(FIRST_READ_BYTES), socket, tls };
        UpstreamConn {
            destination,
            peer,
            reader,
            writer: UpstreamWriter { half, mode },
            wrote_all: true,
            tls_since: Millis(0),
            not_found_url: None,
        }
    }

    pub fn scheme(&self) -> Scheme {
        if self.reader.tls.is_some() { Scheme::Https } else { Scheme::Http }
    }

    /// Returns the bytes of the head that has just been read.
    pub fn head_of(&self, answer: &AnswerHead) -> &[u8] {
        self.reader.bytes.get(..answer.bytes).unwrap_or_default()
    }

    /// Returns whether the connection can take another request: the last exchange is complete, and
    /// nothing has arrived since, not even the end of the stream.
    pub fn is_reusable(&mut self) -> bool {
        self.wrote_all
            && self.reader.bytes.is_empty()
            && self.reader.poll(&mut Context::from_waker(Waker::noop())).is_pending()
            && self.reader.is_between_records()
    }

    /// Completes the TLS handshake. On error an alert has been sent, and the connection must be
    /// closed.
    pub async fn complete_handshake(&mut self) -> Result<(), TlsFault> {
        let UpstreamReader { bytes, socket, tls: Some(tls) } = &mut self.reader else {
            return Ok(());
        };
        loop {
            let mut due = Vec::new();
            tls.session.borrow_mut().write_pending(&mut due);
            if !due.is_empty() {
                // If the write fails, the next read reports why.
                let _ = self.writer.half.write_all(due).await;
            }
            let (end, is_handshaking) = {
                let session = tls.session.borrow();
                (session.end(), session.is_handshaking())
            };
            match end {
                Some(end) => return Err(end.err().unwrap_or(TlsFault::Closed)),
                None if !is_handshaking => return Ok(()),
                None => {}
            }
            let read = poll_fn(|context| tls.poll(socket, bytes, context)).await;
            read.map_err(|_| TlsFault::Closed)?;
        }
    }

    /// Returns the TLS error that has ended the connection, if any.
    pub fn tls_fault(&self) -> Option<TlsFault> {
        let tls = self.reader.tls.as_ref()?;
        tls.session.borrow().end()?.err()
    }
}

impl UpstreamReader {
    /// Appends to `bytes`, and returns the number of new bytes, or 0 at the end of the stream. The
    /// read continues even if the caller stops polling. With TLS, an end without close_notify is an
    /// error.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        match &mut self.tls {
            None => self.socket.poll(&mut self.bytes, context),
            Some(tls) => tls.poll_data(&mut self.socket, &mut self.bytes, context),
        }
    }

    /// Returns whether no TLS record is partly received. Always true without TLS.
    fn is_between_records(&self) -> bool {
        let is_between = |it: &TlsReader| it.session.borrow().is_between_records();
        self.tls.as_deref().is_none_or(is_between)
    }

    pub async fn read_more(&mut self) -> io::Result<usize> {
        poll_fn(|context| self.poll(context)).await
    }
}

impl UpstreamWriter {
    /// Writes `head`, if there is one, and `bytes[range]` behind it. With TLS, one chunk is
    /// encrypted each time the socket has taken the last one.
    pub async fn write_all(
        &mut self,
        head: Option<Arc<Vec<u8>>>,
        bytes: Arc<Vec<u8>>,
        range: Range<usize>,
    ) -> io::Result<()> {
        let Some(head) = head else { return self.write(bytes, range).await };
        let written = match &self.mode {
            WriteMode::Plain(Some(second)) => second.write_at_once([&head, &bytes[range.clone()]]),
            WriteMode::Plain(None) | WriteMode::Tls(_) => 0,
        };
        let of_head = written.min(head.len());
        let (rest_of_head, rest) =
            (of_head..head.len(), range.start + written - of_head..range.end);
        self.write(head, rest_of_head).await?;
        self.write(bytes, rest).await
    }

    async fn write(&mut self, bytes: Arc<Vec<u8>>, range: Range<usize>) -> io::Result<()> {
        if range.is_empty() {
            return Ok(());
        }
        match &self.mode {
            WriteMode::Plain(_) => self.half.write_all(bytes.slice(range)).await.0.map(drop),
            WriteMode::Tls(session) => {
                let seal = |chunk: &[u8], sealed: &mut Vec<u8>| {
                    let mut session = session.borrow_mut();
                    session.seal(chunk, sealed);
                    session.end()
                };
                write_sealed(&mut self.half, &bytes[range], seal).await
            }
        }
    }
}

impl ReadSocket {
    /// Appends to `bytes`. All polls of one read must pass the same vector.
    fn poll(&mut self, bytes: &mut Vec<u8>, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let pending = match &mut self.pending {
            Some(pending) => pending,
            None => {
                let half = self.half.take().expect("no read is under way");
                let bytes = with_room(std::mem::take(bytes));
                self.pending.insert(Box::pin(read(half, bytes)))
            }
        };
        let Poll::Ready((result, read, half)) = pending.as_mut().poll(context) else {
            return Poll::Pending;
        };
        self.pending = None;
        self.half = Some(half);
        *bytes = read;
        Poll::Ready(result)
    }
}

impl TlsReader {
    /// Reads until new data has been appended to `plain`, or to the end.
    fn poll_data(
        &mut self,
        socket: &mut ReadSocket,
        plain: &mut Vec<u8>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        loop {
            if let Some(end) = self.session.borrow().end() {
                return Poll::Ready(end.map(|()| 0).map_err(io::Error::other));
            }
            match self.poll(socket, plain, context) {
                // The TLS records were incomplete, or held no application data, only session
                // tickets for example. The session ends the connection if a peer keeps sending such
                // records.
                Poll::Ready(Ok(0)) => {}
                done => return done,
            }
        }
    }

    /// Reads once and decrypts. Ready with the number of data bytes.
    fn poll(
        &mut self,
        socket: &mut ReadSocket,
        plain: &mut Vec<u8>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let read = match socket.poll(&mut self.sealed, context) {
            Poll::Ready(Ok(read)) => read,
            failed_or_pending => return failed_or_pending,
        };
        let mut session = self.session.borrow_mut();
        if read == 0 {
            session.on_end();
            return Poll::Ready(Ok(0));
        }
        let opened = session.open(&self.sealed, plain);
        if read == self.sealed.capacity() && read < BUFFER_BYTES {
            // The answer is long, so larger reads pay off.
            self.sealed = Vec::with_capacity(2 * read);
        }
        self.sealed.clear();
        Poll::Ready(Ok(opened))
    }
}

/// Writes data as TLS records. `seal` encrypts a chunk each time the socket has taken the last one,
/// and returns how the session has ended, if it has.
pub async fn write_sealed(
    socket: &mut impl AsyncWriteRent,
    plain: &[u8],
    mut seal: impl FnMut(&[u8], &mut Vec<u8>) -> Option<Result<(), TlsFault>>,
) -> io::Result<()> {
    let mut sealed = Vec::new();
    for chunk in plain.chunks(SEAL_CHUNK_BYTES) {
        if let Some(Err(fault)) = seal(chunk, &mut sealed) {
            return Err(io::Error::other(fault));
        }
        let (written, room) = socket.write_all(sealed).await;
        written?;
        sealed = room;
        sealed.clear();
    }
    Ok(())
}

async fn read(
    mut half: OwnedReadHalf<TcpStream>,
    bytes: Vec<u8>,
) -> (io::Result<usize>, Vec<u8>, OwnedReadHalf<TcpStream>) {
    let (from, to) = (bytes.len(), bytes.capacity());
    let (result, slice) = half.read(bytes.slice_mut(from..to)).await;
    (result, slice.into_inner(), half)
}

/// Grows a full buffer. A response's head must fit, even if it arrives in small pieces.
fn with_room(mut bytes: Vec<u8>) -> Vec<u8> {
    if bytes.capacity() == bytes.len() {
        bytes.reserve(bytes.len().clamp(FIRST_READ_BYTES, HEAD_BYTES_MAX));
    }
    bytes
}

/// Idle connections by destination, the most recently used last.
#[derive(Default)]
pub struct ConnPool {
    idle: RefCell<HashMap<Destination, Vec<(Millis, UpstreamConn)>>>,
    pruned_at: Cell<Millis>,
}

impl ConnPool {
    /// Takes a connection back after its answer has been read to the end.
    pub fn give(&self, mut conn: UpstreamConn, now: Millis) {
        let mut idle = self.idle.borrow_mut();
        let idle = idle.entry(conn.destination).or_default();
        if idle.len() < UPSTREAM_IDLE_MAX && conn.is_reusable() {
            idle.push((now, conn));
        }
    }

    /// Returns the most recently used idle connection that is still good.
    pub fn take(&self, to: Destination) -> Option<UpstreamConn> {
        let mut idle = self.idle.borrow_mut();
        let idle = idle.get_mut(&to)?;
        while let Some((_, mut conn)) = idle.pop() {
            if conn.is_reusable() {
                return Some(conn);
            }
        }
        None
    }

    /// Closes the connections over which a closed source connection was relayed.
    pub fn on_closed(&self, connection: u64) {
        let of =
            |to: &Destination| matches!(to, Destination::Node(_, number) if *number == connection);
        self.idle.borrow_mut().retain(|to, _| !of(to));
    }

    /// Closes connections that have been idle for too long, or that the other end has closed.
    /// Most calls do nothing: a node has a connection for each sender that it relays.
    pub fn prune(&self, now: Millis) {
        if now.since(self.pruned_at.get()) < PRUNED_EVERY {
            return;
        }
        self.pruned_at.set(now);
        let is_good = |since: Millis, conn: &mut UpstreamConn| {
            let is_used = now.since(since) < UPSTREAM_IDLE
                || matches!(conn.destination, Destination::Node(..));
            is_used && conn.is_reusable()
        };
        self.idle.borrow_mut().retain(|_, idle| {
            idle.retain_mut(|(since, conn)| is_good(*since, conn));
            !idle.is_empty()
        });
    }

    /// Closes idle connections to destinations that are no longer used. A busy connection returns
    /// to the pool later, and is closed by the idle timeout.
    pub fn close_unused(&self, is_used: impl Fn(&Destination) -> bool) {
        self.idle.borrow_mut().retain(|to, _| is_used(to));
    }

    pub fn close_all(&self) {
        self.idle.borrow_mut().clear();
    }
}

/// A duplicate handle to a socket, for non-blocking vectored writes.
#[derive(Debug)]
pub struct DirectWriteHandle(Handle);

impl DirectWriteHandle {
    /// Writes as much of both pieces as there is room for, and returns the number of bytes. An
    /// error counts as 0 bytes: the ordinary write that follows will report it.
    pub fn write_at_once(&self, pieces: [&[u8]; 2]) -> usize {
        let pieces = pieces.map(IoSlice::new);
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        sendmsg(&self.0, &pieces, &mut SendAncillaryBuffer::default(), flags).unwrap_or(0)
    }
}

/// Opens a connection with TCP_NODELAY, set up for the given I/O driver.
pub async fn dial(
    address: SocketAddr,
    driver_kind: DriverKind,
) -> io::Result<(TcpStream, DirectWriteHandle)> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_tcp_nodelay(true)?;
    socket.set_nonblocking(true)?;
    let is_under_way = match socket.connect(&address.into()) {
        Ok(()) => false,
        Err(error) if Errno::from_io_error(&error) == Some(Errno::INPROGRESS) => true,
        Err(error) => return Err(error),
    };
    let handle = Handle::from(socket.try_clone()?);
    let stream = TcpStream::from_std(socket.into())?;
    if is_under_way {
        stream.writable(false).await?;
        if let Some(error) = handle.take_error()? {
            return Err(error);
        }
    }
    handle.set_nonblocking(driver_kind.wants_nonblocking())?;
    Ok((stream, DirectWriteHandle(handle)))
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::TcpListener;
    use std::thread;

    use socket2::{Domain, Socket, Type};

    use super::*;
    use crate::runtime::driver::{self, DriverChoice};
    use crate::upstream::conn::dial;

    #[test]
    fn a_head_and_a_body_that_lie_apart_arrive_in_order_however_little_there_is_room_for() {
        let head = b"the head ".to_vec();
        for choice in [DriverChoice::Auto, DriverChoice::Epoll] {
            for length in [0, 1, 70_000, 16 << 20] {
                let body: Vec<u8> = (0..length).map(|at: u32| (at / 7) as u8).collect();
                let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
                let address = listener.local_addr().expect("its address");
                let reader = thread::spawn(move || {
                    let mut came = Vec::new();
                    let (mut stream, _) = listener.accept().expect("a connection");
                    stream.read_to_end(&mut came).expect("what comes");
                    came
                });
                let (front, range) = (Arc::new(head.clone()), 3..body.len() + 3);
                let bytes = Arc::new([b"...".to_vec(), body.clone(), b"...".to_vec()].concat());
                let written = driver::run(choice, |driver| async move {
                    let (stream, second) = dial(address, driver).await?;
                    let to = (Destination::Node(address, 0), address);
                    let mut conn = UpstreamConn::new(to, stream, Some(second));
                    conn.writer.write_all(Some(front), bytes, range).await
                });
                written.expect("a loop").expect("it is written");
                let came = reader.join().expect("it reads");
                assert!(came == [head.clone(), body].concat(), "{choice:?}: {length}");
            }
        }
    }

    #[test]
    fn what_there_is_room_for_is_written_at_once_and_nothing_is_waited_for() {
        for choice in [DriverChoice::Auto, DriverChoice::Epoll] {
            let body = vec![7; 64 << 20];
            // Nobody reads, and nobody needs to.
            let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
            let address = listener.local_addr().expect("its address");
            let written = driver::run(choice, |driver_kind| async move {
                dial(address, driver_kind).await.map(|(_stream, second)| {
                    let write = |bytes: &[u8]| second.write_at_once([b"head", bytes]);
                    // Sent bytes make room only some time later, when the kernel hears of their
                    // arrival.
                    (write(&body[..1000]), write(&body), (0..1000).any(|_| write(&body) == 0))
                })
            });
            let (small, large, is_full) = written.expect("a loop").expect("it connects");
            assert!(small == 1004 && is_full, "{choice:?}: {small}, {is_full}");
            assert!((4..64 << 20).contains(&large), "{choice:?}: {large}");
        }
    }

    #[test]
    #[cfg_attr(not(feature = "all-tests"), ignore = "needs IPv6")]
    fn an_address_of_either_version_is_dialled_without_delay() {
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let listener = TcpListener::bind(address).expect("a port of each version");
            let address = listener.local_addr().expect("its address");
            let dialled = driver::run(DriverChoice::Auto, |driver_kind| dial(address, driver_kind))
                .expect("a loop");
            let (_stream, second) = dialled.expect("it connects");
            assert!(second.0.nodelay().expect("it is open"));
        }
    }

    #[test]
    fn what_takes_no_connections_is_an_error_of_the_dialling() {
        for choice in [DriverChoice::Auto, DriverChoice::Epoll] {
            // Bound but not listening: it refuses connections, and no other test can get its port.
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
            socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).expect("a port");
            let closed = socket.local_addr().expect("it is bound").as_socket().expect("it is IP");
            let dialled =
                driver::run(choice, |driver_kind| dial(closed, driver_kind)).expect("a loop");
            let error = dialled.map(drop).expect_err("nobody listens");
            assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused, "{choice:?}");
        }
    }
}
