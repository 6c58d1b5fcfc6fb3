//! Byte-level I/O on a source's connection, with or without TLS, and the read buffer for heads,
//! bodies and pipelined requests.
//!
//! Without TLS, reads go straight to the socket. With TLS, records are decrypted directly into the
//! caller's buffer, only as far as it has room.
//!
//! Memory is allocated as bytes arrive. A new connection starts with 4 KB for its head. Only a
//! connection that has sent a complete request gets a pooled 64 KB buffer, and only small bodies
//! get all their memory up front.

use std::cell::RefCell;
use std::io;
use std::pin::pin;
use std::rc::Rc;

use monoio::BufResult;
use monoio::buf::{IoBuf, IoBufMut as _, SliceMut};
use monoio::io::{AsyncReadRent as _, AsyncWriteRent as _, AsyncWriteRentExt as _};
use monoio::net::TcpStream;
use rustls::pki_types::CertificateDer;

use crate::base::limits::{
    BODY_DEADLINE, BODY_PROGRESS_BYTES, BODY_PROGRESS_STEPS, BUFFER_BYTES, BUFFERS_POOLED_MAX,
    FIRST_READ_BYTES, HEAD_BUFFER_BYTES,
};
use crate::base::time::Millis;
use crate::proxy::core::Core;
use crate::runtime::body_budget::BudgetShare;
use crate::runtime::deadlines::{BusyOrIdleWait, DeadlineSlot, Elapsed};
use crate::runtime::race::unless;
use crate::tls::fault::TlsFault;
use crate::tls::session::{TlsSession, sealed_bytes_max};
use crate::upstream::conn::write_sealed;
use crate::wire::http::body::{ChunkError, Chunks};
use crate::wire::remote_write::write_request::buffer_capacity;

/// A source's TCP connection, with or without TLS.
pub struct SourceStream {
    stream: TcpStream,
    tls: Option<Box<TlsState>>,
    /// If set, responses are buffered here instead of being written to the socket.
    captured: Option<Box<CapturedAnswer>>,
    /// The bytes that [`SourceStream::while_open`] has read. With TLS they join the ciphertext instead.
    early: Vec<u8>,
}

/// A response that is buffered instead of sent, so that the responses to a split request can be
/// combined.
struct CapturedAnswer {
    bytes: Vec<u8>,
    /// The number of bytes that may still be appended.
    room: usize,
}

impl CapturedAnswer {
    /// Appends bytes. On overflow the whole response is discarded, since a truncated one is
    /// useless.
    fn push(&mut self, bytes: &[u8]) {
        match self.room.checked_sub(bytes.len()) {
            Some(room) => {
                self.room = room;
                self.bytes.extend_from_slice(bytes);
            }
            None => (self.room, self.bytes) = (0, Vec::new()),
        }
    }
}

struct TlsState {
    session: TlsSession,
    /// Received ciphertext. The bytes from `opened` on have not been decrypted yet.
    ciphertext: Vec<u8>,
    /// The number of bytes of `ciphertext` that have been decrypted.
    opened: usize,
    /// The peer has sent at least one byte.
    has_received: bool,
}

impl SourceStream {
    pub fn new(stream: TcpStream) -> SourceStream {
        SourceStream { stream, tls: None, captured: None, early: Vec::new() }
    }

    /// Switches to TLS. `received` holds the bytes that were already read from the socket. The next
    /// call must be [`SourceStream::handshake`].
    pub fn start_tls(&mut self, session: TlsSession, received: &[u8]) {
        self.tls = Some(Box::new(TlsState {
            session,
            ciphertext: received.to_vec(),
            opened: 0,
            has_received: !received.is_empty(),
        }));
    }

    /// Returns the source's certificate chain, leaf first. Empty without TLS.
    pub fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        self.tls.as_ref().map(|tls| tls.session.peer_certificates()).unwrap_or_default()
    }

    /// Returns whether any TLS bytes have been received.
    pub fn has_received(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.has_received)
    }

    /// Drops the TLS session, so that the raw socket can be drained and closed.
    pub fn drop_tls(&mut self) {
        self.tls = None;
    }

    /// Performs the TLS handshake. On error an alert has been sent, and the connection must be
    /// closed.
    pub async fn handshake(&mut self) -> Result<(), TlsFault> {
        let Some(tls) = &mut self.tls else { return Ok(()) };
        loop {
            tls.opened += tls.session.handshake(&tls.ciphertext[tls.opened..]);
            // If the write fails, the next read reports why.
            let _ = tls.flush_tls_output(&mut self.stream).await;
            match tls.session.end() {
                Some(end) => return Err(end.err().unwrap_or(TlsFault::Closed)),
                None if !tls.session.is_handshaking() => return Ok(()),
                None => {}
            }
            tls.read_ciphertext(&mut self.stream, FIRST_READ_BYTES)
                .await
                .map_err(|_| TlsFault::Closed)?;
        }
    }

    /// Reads once; 0 means end of stream. The slice must start at the end of its buffer's content.
    /// With TLS, an end without close_notify is an error.
    pub async fn read(&mut self, buffer: SliceMut<Vec<u8>>) -> BufResult<usize, SliceMut<Vec<u8>>> {
        match &mut self.tls {
            None if self.early.is_empty() => self.stream.read(buffer).await,
            None => {
                let (from, to) = (buffer.begin(), buffer.end());
                let (mut plain, bytes) = (buffer.into_inner(), self.early.len().min(to - from));
                plain.truncate(from);
                plain.extend(self.early.drain(..bytes));
                (Ok(bytes), plain.slice_mut(from..to))
            }
            Some(tls) => {
                let (from, to) = (buffer.begin(), buffer.end());
                let mut plain = buffer.into_inner();
                plain.truncate(from);
                let read = tls.read(&mut self.stream, &mut plain, to).await;
                (read, plain.slice_mut(from..to))
            }
        }
    }

    /// Runs `work`, and drops it if the peer closes first. A peer that sends its next request
    /// meanwhile counts as open once it has sent a buffer's worth.
    pub async fn while_open<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        loop {
            let unread =
                self.tls.as_ref().map_or(self.early.len(), |it| it.ciphertext.len() - it.opened);
            if unread >= FIRST_READ_BYTES {
                return Some(work.await);
            }
            // Unlike a read, this wait can be dropped without losing bytes.
            if let Some(done) = unless(work.as_mut(), self.stream.readable(false)).await {
                return Some(done);
            }
            let (read, bytes) = self.stream.read(Vec::with_capacity(FIRST_READ_BYTES)).await;
            read.ok().filter(|it| *it > 0)?;
            self.tls.as_mut().map_or(&mut self.early, |it| &mut it.ciphertext).extend(bytes);
        }
    }

    /// Starts buffering the next response, up to `room` bytes, instead of writing it.
    pub fn capture_next_answer(&mut self, room: usize) {
        self.captured = Some(Box::new(CapturedAnswer { bytes: Vec::new(), room }));
    }

    /// Ends the capture and returns the response, which is empty if none was written or it
    /// overflowed.
    pub fn captured_answer(&mut self) -> Vec<u8> {
        self.captured.take().map(|captured| captured.bytes).unwrap_or_default()
    }

    pub async fn write_all(&mut self, text: impl IoBuf + AsRef<[u8]>) -> io::Result<()> {
        if let Some(captured) = &mut self.captured {
            captured.push(text.as_ref());
            return Ok(());
        }
        match &mut self.tls {
            None => self.stream.write_all(text).await.0.map(drop),
            Some(tls) => tls.write(&mut self.stream, text.as_ref()).await,
        }
    }

    /// Writes the first `piece` bytes of `bytes`, and gives all of them back.
    pub async fn write_prefix(&mut self, bytes: Vec<u8>, piece: usize) -> BufResult<(), Vec<u8>> {
        if let Some(captured) = &mut self.captured {
            captured.push(&bytes[..piece]);
            return (Ok(()), bytes);
        }
        match &mut self.tls {
            None => {
                let (written, slice) = self.stream.write_all(bytes.slice(..piece)).await;
                (written.map(drop), slice.into_inner())
            }
            Some(tls) => {
                let written = tls.write(&mut self.stream, &bytes[..piece]).await;
                (written, bytes)
            }
        }
    }

    /// Shuts down the write side.
    pub async fn shutdown(&mut self) -> io::Result<()> {
        if let Some(tls) = &mut self.tls {
            tls.session.send_close_notify();
            tls.flush_tls_output(&mut self.stream).await?;
        }
        self.stream.shutdown().await
    }
}

impl TlsState {
    /// Decrypts records and appends them to `plain`, up to a length of `to`. Returns as soon as
    /// there is new data.
    async fn read(
        &mut self,
        stream: &mut TcpStream,
        plain: &mut Vec<u8>,
        to: usize,
    ) -> io::Result<usize> {
        let from = plain.len();
        loop {
            self.opened += self.session.open_up_to(&self.ciphertext[self.opened..], plain, to);
            if plain.len() > from {
                return Ok(plain.len() - from);
            }
            match self.session.end() {
                None => {}
                Some(Ok(())) => return Ok(0),
                Some(Err(fault)) => {
                    // The source gets an alert, if it still reads.
                    let _ = self.flush_tls_output(stream).await;
                    return Err(io::Error::other(fault));
                }
            }
            self.read_ciphertext(stream, to - from).await?;
        }
    }

    /// Reads about enough ciphertext for `room` bytes of plaintext. All earlier ciphertext must
    /// have been decrypted.
    async fn read_ciphertext(&mut self, stream: &mut TcpStream, room: usize) -> io::Result<()> {
        let wanted = sealed_bytes_max(room.min(BUFFER_BYTES)).max(FIRST_READ_BYTES);
        let mut ciphertext = std::mem::take(&mut self.ciphertext);
        self.opened = 0;
        // Shrink the buffer too, so that a stream that expects little data holds little memory.
        if ciphertext.capacity() < wanted
            || ciphertext.capacity() > wanted.max(FIRST_READ_BYTES) * 8
        {
            ciphertext = Vec::with_capacity(wanted);
        }
        ciphertext.clear();
        let (read, ciphertext) = stream.read(ciphertext).await;
        self.ciphertext = ciphertext;
        match read? {
            0 => {
                self.ciphertext.clear();
                self.session.on_end();
            }
            _ => self.has_received = true,
        }
        Ok(())
    }

    async fn write(&mut self, stream: &mut TcpStream, plain: &[u8]) -> io::Result<()> {
        let session = &mut self.session;
        let seal = |piece: &[u8], ciphertext: &mut Vec<u8>| {
            session.seal(piece, ciphertext);
            session.end()
        };
        write_sealed(stream, plain, seal).await
    }

    async fn flush_tls_output(&mut self, stream: &mut TcpStream) -> io::Result<()> {
        let mut due = Vec::new();
        self.session.write_pending(&mut due);
        if due.is_empty() { Ok(()) } else { stream.write_all(due).await.0.map(drop) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadError {
    /// The source closed or reset the connection.
    Gone,
    TimedOut,
    /// The body is larger than `body_bytes_max`.
    TooLarge,
    /// No memory is left for large bodies.
    NoRoom,
    /// The chunked transfer encoding is malformed.
    Chunks(ChunkError),
}

/// Size of the buffer for the next request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BufferSize {
    /// Room for a head: for a connection that has sent nothing yet, or may be idle for long.
    Small,
    /// Room for a usual request.
    Large,
    /// Room for a request of this size and little more, so that the request can keep the buffer.
    Exactly(usize),
}

/// A reassembled chunked body.
#[derive(Debug)]
pub struct ChunkedBody {
    /// Free space for a head, followed by the body's data unless the body was skipped.
    pub buffer: Vec<u8>,
    pub data_bytes: usize,
    /// The body's reservation in the memory budget for large bodies.
    pub share: Option<BudgetShare>,
}

/// Whether a request's body is kept in memory, or only read and discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyUse {
    Keep,
    /// Count the bytes and discard them.
    Skip,
}

/// A connection's buffer for incoming requests, with free space in front for a rewritten head.
pub struct ReadBuffer {
    core: Rc<Core>,
    pool: Rc<ReadPool>,
    /// Headroom, then consumed bytes, then unconsumed bytes from `start` on.
    buffer: Vec<u8>,
    start: usize,
    /// The buffer's reservation in the memory budget, if it is larger than a pooled buffer.
    share: Option<BudgetShare>,
}

impl ReadBuffer {
    /// [`ReadBuffer::rewind`] must come before the first read.
    pub fn new(core: Rc<Core>, pool: Rc<ReadPool>) -> ReadBuffer {
        ReadBuffer { core, pool, buffer: Vec::new(), start: 0, share: None }
    }

    /// Returns the bytes that have been read but not consumed.
    pub fn bytes(&self) -> &[u8] {
        &self.buffer[self.start..]
    }

    /// Marks `bytes` as consumed. They stay in the buffer until the next rewind or skip.
    pub fn consume(&mut self, bytes: usize) {
        self.start += bytes;
        assert!(self.start <= self.buffer.len(), "only what was read can be used up");
    }

    /// Prepares for the next request: unconsumed bytes move to the front of a buffer of the wanted
    /// size.
    pub fn rewind(&mut self, wanted: BufferSize) {
        self.share = None;
        let headroom = self.pool.headroom;
        let bytes = match wanted {
            BufferSize::Small => FIRST_READ_BYTES,
            BufferSize::Large => BUFFER_BYTES,
            BufferSize::Exactly(bytes) => buffer_capacity(headroom + bytes) - headroom,
        };
        let is_piece = matches!(wanted, BufferSize::Exactly(_)) && bytes >= self.bytes().len();
        if self.buffer.capacity() == headroom + bytes {
            self.move_to_front();
        } else if is_piece {
            let mut piece = Vec::with_capacity(buffer_capacity(headroom + bytes));
            piece.resize(headroom, 0);
            self.switch_to(piece);
        } else {
            self.exchange_buffer(0, bytes.max(self.bytes().len()));
        }
    }

    /// Grows the buffer if a head has filled it. Growth beyond the pooled size is charged to the
    /// budget for large bodies, which bounds the total memory of incomplete heads.
    pub fn grow_for_head(&mut self) -> Result<(), ReadError> {
        if self.buffer.len() < self.buffer.capacity() {
            return Ok(());
        }
        let is_long = self.bytes().len() >= BUFFER_BYTES;
        let bytes = if is_long { HEAD_BUFFER_BYTES } else { BUFFER_BYTES };
        let mut share = self.share.take();
        self.reserve_body_budget(bytes, &mut share)?;
        self.share = share;
        self.exchange_buffer(0, bytes);
        Ok(())
    }

    /// Reads once, appending to the unconsumed bytes. The buffer must have room.
    pub async fn read(
        &mut self,
        stream: &mut SourceStream,
        slot: &DeadlineSlot,
        due: Millis,
        wait: BusyOrIdleWait,
    ) -> Result<(), ReadError> {
        let buffer = std::mem::take(&mut self.buffer);
        let start = std::mem::take(&mut self.start);
        let (from, to) = (buffer.len(), buffer.capacity());
        assert!(from < to, "a read needs room");
        match slot.within(due, wait, stream.read(buffer.slice_mut(from..to))).await {
            Err(Elapsed) => Err(ReadError::TimedOut),
            Ok((read, slice)) => {
                self.buffer = slice.into_inner();
                self.start = start;
                match read {
                    Ok(0) | Err(_) => Err(ReadError::Gone),
                    Ok(_) => Ok(()),
                }
            }
        }
    }

    /// Reads a body of `length` bytes, which begins where [`ReadBuffer::bytes`] begins. `front`
    /// bytes are left free before it for a head. At most `at_once` bytes are allocated before they
    /// arrive.
    pub async fn read_body(
        &mut self,
        stream: &mut SourceStream,
        slot: &DeadlineSlot,
        (front, length): (usize, usize),
        at_once: usize,
    ) -> Result<(), ReadError> {
        let mut deadline = BodyDeadline::new(&self.core, self.bytes().len(), length);
        while self.bytes().len() < length {
            self.make_room(front, length, at_once)?;
            self.read(stream, slot, deadline.due, BusyOrIdleWait::Busy).await?;
            deadline.on_bytes(&self.core, self.bytes().len());
        }
        Ok(())
    }

    /// Reads a body of `length` bytes into the separate buffer `piece`, which must have the
    /// capacity.
    pub async fn read_body_into(
        &mut self,
        stream: &mut SourceStream,
        slot: &DeadlineSlot,
        mut piece: Vec<u8>,
        length: usize,
    ) -> Result<(Vec<u8>, Option<BudgetShare>), ReadError> {
        let mut share = None;
        self.reserve_body_budget(length, &mut share)?;
        let (start, end) = (piece.len(), piece.len() + length);
        let have = length.min(self.bytes().len());
        piece.extend_from_slice(&self.bytes()[..have]);
        self.consume(have);
        let mut deadline = BodyDeadline::new(&self.core, have, length);
        while piece.len() < end {
            let from = piece.len();
            let read = stream.read(piece.slice_mut(from..end));
            let read = slot.within(deadline.due, BusyOrIdleWait::Busy, read).await;
            let (read, slice) = read.map_err(|Elapsed| ReadError::TimedOut)?;
            piece = slice.into_inner();
            match read {
                Ok(0) | Err(_) => return Err(ReadError::Gone),
                Ok(_) => deadline.on_bytes(&self.core, piece.len() - start),
            }
        }
        Ok((piece, share))
    }

    pub async fn skip_body(
        &mut self,
        stream: &mut SourceStream,
        slot: &DeadlineSlot,
        length: usize,
    ) -> Result<(), ReadError> {
        let mut deadline = BodyDeadline::new(&self.core, 0, length);
        let mut left = length;
        loop {
            let have = self.bytes().len();
            if have >= left {
                self.consume(left);
                return Ok(());
            }
            left -= have;
            self.consume(have);
            self.move_to_front();
            if left > self.buffer.capacity() - self.buffer.len() {
                self.exchange_buffer(0, BUFFER_BYTES);
            }
            self.read(stream, slot, deadline.due, BusyOrIdleWait::Busy).await?;
            deadline.on_bytes(&self.core, length - left + self.bytes().len());
        }
    }

    /// Reads a body in chunks, of `limit` bytes at most. There is room for a head of `front` bytes
    /// before it.
    pub async fn read_chunks(
        &mut self,
        stream: &mut SourceStream,
        slot: &DeadlineSlot,
        (front, limit): (usize, usize),
        body_use: BodyUse,
    ) -> Result<ChunkedBody, ReadError> {
        let mut body = ChunkedBody { buffer: self.pool.make(front, 0), data_bytes: 0, share: None };
        let mut chunks = Chunks::default();
        let mut deadline = BodyDeadline::new(&self.core, 0, 0);
        loop {
            let fed = chunks.feed(self.bytes(), |piece| {
                body.data_bytes += piece.len();
                if body_use == BodyUse::Keep && body.data_bytes <= limit {
                    body.buffer.extend_from_slice(piece);
                }
            });
            self.consume(fed.map_err(ReadError::Chunks)?);
            if body.data_bytes > limit {
                return Err(ReadError::TooLarge);
            }
            self.reserve_body_budget(body.buffer.capacity(), &mut body.share)?;
            if chunks.is_done() {
                return Ok(body);
            }
            self.move_to_front();
            self.read(stream, slot, deadline.due, BusyOrIdleWait::Busy).await?;
            deadline.on_bytes(&self.core, body.data_bytes);
        }
    }

    /// True if a body of `length` bytes fits into the buffer.
    pub fn has_room(&self, length: usize) -> bool {
        self.start + length <= self.buffer.capacity()
    }

    /// Returns the offset of the first unconsumed byte.
    pub fn used_bytes(&self) -> usize {
        self.start
    }

    /// Returns the last `length` consumed bytes, that is, the body that was just read.
    pub fn last_consumed_bytes(&self, length: usize) -> &[u8] {
        &self.buffer[self.start - length..self.start]
    }

    /// Gives up the buffer, whose last `length` consumed bytes are a body, and returns it with the
    /// body's offset. Returns `None` if the buffer is oversized. Bytes after the body move to a new
    /// buffer.
    pub fn take_buffer_with_body(&mut self, length: usize) -> Option<(Vec<u8>, usize)> {
        let (start, end) = (self.start - length, self.start);
        if self.buffer.capacity() > buffer_capacity(end) {
            return None;
        }
        let mut given = std::mem::take(&mut self.buffer);
        self.start = 0;
        if end < given.len() {
            self.replace(&given[end..]);
        }
        given.truncate(end);
        Some((given, start))
    }

    /// Lends the buffer out for sending. The number is the offset of the unconsumed bytes.
    pub fn lend(&mut self) -> (usize, Vec<u8>) {
        (std::mem::take(&mut self.start), std::mem::take(&mut self.buffer))
    }

    /// Takes the buffer back. Its last `rest` bytes are unconsumed.
    pub fn restore(&mut self, buffer: Vec<u8>, rest: usize) {
        self.start = buffer.len() - rest;
        self.buffer = buffer;
    }

    /// Allocates a new buffer after the old one was lost. `rest` is the start of the next request.
    pub fn replace(&mut self, rest: &[u8]) {
        let mut buffer = self.pool.make(0, FIRST_READ_BYTES.max(rest.len()));
        self.start = buffer.len();
        buffer.extend_from_slice(rest);
        self.buffer = buffer;
    }

    /// Makes room for the next read of a body. Beyond `at_once` bytes, the buffer doubles when
    /// full.
    fn make_room(&mut self, front: usize, length: usize, at_once: usize) -> Result<(), ReadError> {
        let is_full = self.buffer.len() == self.buffer.capacity();
        let have = if is_full { self.bytes().len() * 2 } else { 0 };
        let wanted = length.min(have.max(at_once));
        if self.buffer.capacity() - self.start < wanted {
            let mut share = self.share.take();
            // The budget no longer covers a refused body, and its connection lingers for seconds.
            self.reserve_body_budget(wanted, &mut share).inspect_err(|_| self.replace(b""))?;
            self.share = share;
            self.exchange_buffer(front, wanted);
        }
        Ok(())
    }

    /// Reserves a buffer of `bytes` from the budget for large bodies, unless `share` already covers
    /// it.
    fn reserve_body_budget(
        &self,
        bytes: usize,
        share: &mut Option<BudgetShare>,
    ) -> Result<(), ReadError> {
        if bytes <= BUFFER_BYTES || share.as_ref().is_some_and(|s| s.bytes() >= bytes) {
            return Ok(());
        }
        *share = None;
        *share = Some(self.core.config().body_budget.take(bytes).ok_or(ReadError::NoRoom)?);
        Ok(())
    }

    /// Moves to a buffer for `bytes`, with room for a head of `front` bytes before them.
    fn exchange_buffer(&mut self, front: usize, bytes: usize) {
        let buffers = &self.pool;
        let is_usual =
            (FIRST_READ_BYTES + 1..=BUFFER_BYTES).contains(&bytes) && front <= buffers.headroom;
        let other = if is_usual { buffers.take() } else { buffers.make(front, bytes) };
        self.switch_to(other);
    }

    /// Moves the unconsumed bytes to `other`, and returns the old buffer to the pool.
    fn switch_to(&mut self, mut other: Vec<u8>) {
        let start = other.len();
        other.extend_from_slice(self.bytes());
        self.start = start;
        self.pool.give(std::mem::replace(&mut self.buffer, other));
    }

    fn move_to_front(&mut self) {
        let headroom = self.pool.headroom;
        let left = self.bytes().len();
        self.buffer.copy_within(self.start.., headroom);
        self.buffer.truncate(headroom + left);
        self.start = headroom;
    }
}

impl Drop for ReadBuffer {
    fn drop(&mut self) {
        self.pool.give(std::mem::take(&mut self.buffer));
    }
}

/// Idle buffers of one core. Each starts with `headroom` bytes of zeros for a rewritten head,
/// followed by room for [`BUFFER_BYTES`].
#[derive(Debug)]
pub struct ReadPool {
    idle: RefCell<Vec<Vec<u8>>>,
    /// Free bytes at the front of each buffer, so that a longer head can be written before the
    /// body.
    headroom: usize,
}

impl ReadPool {
    pub fn new(headroom: usize) -> ReadPool {
        ReadPool { idle: RefCell::default(), headroom }
    }

    /// Returns a buffer of the pooled size. Its length is the headroom.
    fn take(&self) -> Vec<u8> {
        self.idle.borrow_mut().pop().unwrap_or_else(|| self.make(self.headroom, BUFFER_BYTES))
    }

    /// Allocates an unpooled buffer with room for `bytes`. It starts with `front` zeros, or the
    /// headroom if that is more.
    fn make(&self, front: usize, bytes: usize) -> Vec<u8> {
        let front = front.max(self.headroom);
        let mut buffer = Vec::with_capacity(front + bytes);
        buffer.resize(front, 0);
        buffer
    }

    /// Takes a buffer back. Buffers of other sizes are freed.
    fn give(&self, mut buffer: Vec<u8>) {
        let mut idle = self.idle.borrow_mut();
        if buffer.capacity() == self.headroom + BUFFER_BYTES && idle.len() < BUFFERS_POOLED_MAX {
            buffer.truncate(self.headroom);
            idle.push(buffer);
        }
    }
}

/// A deadline that is extended whenever the body has made enough progress.
struct BodyDeadline {
    due: Millis,
    next_extension_at_bytes: usize,
    /// The number of bytes that must arrive for the deadline to be extended.
    step: usize,
}

impl BodyDeadline {
    /// `length` is 0 if it is not known.
    fn new(core: &Core, bytes: usize, length: usize) -> BodyDeadline {
        let step = BODY_PROGRESS_BYTES.max(length / BODY_PROGRESS_STEPS);
        BodyDeadline {
            due: core.cached_now().after(BODY_DEADLINE),
            next_extension_at_bytes: bytes + step,
            step,
        }
    }

    fn on_bytes(&mut self, core: &Core, bytes: usize) {
        if bytes >= self.next_extension_at_bytes {
            *self = BodyDeadline {
                due: core.now().after(BODY_DEADLINE),
                next_extension_at_bytes: bytes + self.step,
                ..*self
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_comes_back_empty_and_odd_sizes_are_freed() {
        let buffers = ReadPool::new(100);
        let mut buffer = buffers.take();
        assert_eq!((buffer.len(), buffer.capacity()), (100, 100 + BUFFER_BYTES));
        buffer.extend_from_slice(b"abc");
        buffers.give(buffer);
        buffers.give(buffers.make(0, 7));
        assert_eq!(buffers.idle.borrow().len(), 1);
        assert_eq!(buffers.take().len(), 100);
        assert_eq!(buffers.make(500, 7).len(), 500);
    }
}
