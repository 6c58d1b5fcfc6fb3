//! A connection of the admin listener, with or without TLS.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::{ServerConfig, ServerConnection, StreamOwned};

/// Reads and writes return an error of kind `TimedOut` or `WouldBlock` after a while, and may be
/// tried again.
pub enum AdminStream {
    Plain(TcpStream),
    Tls(Box<StreamOwned<ServerConnection, DeadlineSocket>>),
}

/// The socket under TLS, with a deadline for each call. Without it, a TLS read would continue for
/// as long as single bytes trickle in.
pub struct DeadlineSocket {
    stream: TcpStream,
    until: Instant,
}

/// Matches the socket's own read timeout.
const SOCKET_CALL_TIMEOUT: Duration = Duration::from_millis(250);

impl DeadlineSocket {
    fn start_deadline(&mut self) {
        self.until = Instant::now() + SOCKET_CALL_TIMEOUT;
    }

    fn check_deadline(&self) -> io::Result<()> {
        match Instant::now() >= self.until {
            true => Err(io::ErrorKind::TimedOut.into()),
            false => Ok(()),
        }
    }
}

impl Read for DeadlineSocket {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.check_deadline()?;
        self.stream.read(bytes)
    }
}

impl Write for DeadlineSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.check_deadline()?;
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

impl AdminStream {
    pub fn new(stream: TcpStream, tls: Option<&Arc<ServerConfig>>) -> io::Result<AdminStream> {
        let Some(tls) = tls else { return Ok(AdminStream::Plain(stream)) };
        let session = ServerConnection::new(tls.clone()).map_err(io::Error::other)?;
        let timed = DeadlineSocket { stream, until: Instant::now() };
        Ok(AdminStream::Tls(Box::new(StreamOwned::new(session, timed))))
    }

    pub fn socket(&self) -> &TcpStream {
        match self {
            AdminStream::Plain(stream) => stream,
            AdminStream::Tls(stream) => &stream.sock.stream,
        }
    }

    /// Ends the writing side.
    pub fn close_write(&mut self) -> io::Result<()> {
        if let AdminStream::Tls(stream) = self {
            stream.conn.send_close_notify();
            stream.sock.start_deadline();
            // An error does no harm: the client has got its answer.
            let _ = stream.flush();
        }
        self.socket().shutdown(Shutdown::Write)
    }
}

impl Read for AdminStream {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        match self {
            AdminStream::Plain(stream) => stream.read(bytes),
            AdminStream::Tls(stream) => {
                stream.sock.start_deadline();
                stream.read(bytes)
            }
        }
    }
}

impl Write for AdminStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            AdminStream::Plain(stream) => stream.write(bytes),
            AdminStream::Tls(stream) => {
                stream.sock.start_deadline();
                stream.write(bytes)
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            AdminStream::Plain(stream) => stream.flush(),
            AdminStream::Tls(stream) => {
                stream.sock.start_deadline();
                stream.flush()
            }
        }
    }
}
