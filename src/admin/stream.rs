//! A connection of the admin listener, with or without TLS. No wait on it outlasts the listener.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustls::{ServerConfig, ServerConnection, Stream};

use crate::base::limits::{ADMIN_IO_TIMEOUT, LINGER_DEADLINE};
use crate::base::time::Millis;
use crate::http_client::TimedSocket;

/// How often a waiting connection checks whether the listener is stopping.
const STOP_CHECK_EVERY: Duration = Duration::from_millis(250);

pub struct AdminStream<'s> {
    /// Gets a new deadline for each call. With only a timeout, a TLS read would continue for as
    /// long as single bytes trickle in.
    socket: TimedSocket,
    tls: Option<ServerConnection>,
    is_stopping: &'s AtomicBool,
}

impl<'s> AdminStream<'s> {
    pub fn new(
        stream: TcpStream,
        tls: Option<&Arc<ServerConfig>>,
        is_stopping: &'s AtomicBool,
    ) -> io::Result<AdminStream<'s>> {
        stream.set_nonblocking(false)?;
        stream.set_nodelay(true)?;
        let tls = tls.cloned().map(ServerConnection::new).transpose().map_err(io::Error::other)?;
        let socket = TimedSocket { stream, deadline: Instant::now() };
        Ok(AdminStream { socket, tls, is_stopping })
    }

    /// Reads some bytes. Returns false if the client has closed, the timeout has passed, or the
    /// listener is stopping.
    pub fn read_more(
        &mut self,
        bytes: &mut Vec<u8>,
        begun: Instant,
        timeout: impl Fn() -> Millis,
    ) -> io::Result<bool> {
        let mut some = [0; 4096];
        while !self.is_over(begun, timeout()) {
            self.socket.deadline = Instant::now() + STOP_CHECK_EVERY;
            let read = match &mut self.tls {
                Some(tls) => Stream::new(tls, &mut self.socket).read(&mut some),
                None => self.socket.read(&mut some),
            };
            match read {
                Ok(read) => {
                    bytes.extend_from_slice(&some[..read]);
                    return Ok(read > 0);
                }
                Err(error) if is_retryable(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    /// Writes a response within [`ADMIN_IO_TIMEOUT`].
    pub fn write_response(&mut self, head: &[u8], body: &[u8]) -> io::Result<()> {
        let begun = Instant::now();
        for mut part in [head, body] {
            while !part.is_empty() {
                if self.is_over(begun, ADMIN_IO_TIMEOUT) {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                self.socket.deadline = Instant::now() + STOP_CHECK_EVERY;
                let written = match &mut self.tls {
                    Some(tls) => Stream::new(tls, &mut self.socket).write(part),
                    None => self.socket.write(part),
                };
                match written {
                    Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                    Ok(written) => part = &part[written..],
                    Err(error) if is_retryable(&error) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        loop {
            match self.flush_tls() {
                Err(error) if is_retryable(&error) => {}
                done => return done,
            }
            if self.is_over(begun, ADMIN_IO_TIMEOUT) {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
    }

    /// Ends the writing side, and reads the rest of the request: closing a socket with unread
    /// bytes would destroy the answer.
    pub fn linger(mut self) -> io::Result<()> {
        if let Some(tls) = &mut self.tls {
            tls.send_close_notify();
        }
        // An error does no harm: the client has got its answer.
        let _ = self.flush_tls();
        self.socket.stream.shutdown(Shutdown::Write)?;
        let (begun, mut bytes) = (Instant::now(), Vec::new());
        while self.read_more(&mut bytes, begun, || LINGER_DEADLINE)? {
            bytes.clear();
        }
        Ok(())
    }

    /// Sends the bytes that TLS still buffers.
    fn flush_tls(&mut self) -> io::Result<()> {
        let Some(tls) = &mut self.tls else { return Ok(()) };
        self.socket.deadline = Instant::now() + STOP_CHECK_EVERY;
        Stream::new(tls, &mut self.socket).flush()
    }

    /// Returns whether `timeout` has passed since `begun`, or the listener is stopping.
    fn is_over(&self, begun: Instant, timeout: Millis) -> bool {
        // Relaxed: the flag guards no other data.
        self.is_stopping.load(Ordering::Relaxed) || Millis::from(begun.elapsed()) >= timeout
    }
}

fn is_retryable(error: &io::Error) -> bool {
    use io::ErrorKind::{Interrupted, TimedOut, WouldBlock};
    matches!(error.kind(), WouldBlock | TimedOut | Interrupted)
}
