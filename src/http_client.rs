//! A blocking HTTP/1.1 client for everything but remote write: token issuers, etcd, and the
//! `ctl`, `demo` and `verify` commands.
//!
//! It is built on the proxy's own response parser and TLS, so that `tls_config` and `proxy_url`
//! mean the same for a token request as for data. Ready-made clients lack `server_name`, TLS
//! version bounds, or headers for `CONNECT`.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rustls::{ClientConnection, StreamOwned};

use crate::runtime::remembered_names;
use crate::tls::files::{ClientTlsFiles, Pem, ServerVerification, client_config};
use crate::tls::versions::TlsVersions;
use crate::tls::{ClientTls, server_name};
use crate::wire::http::answer::{self, AnswerFraming, ParsedAnswer, RequestMethod};
use crate::wire::http::body::Chunks;
use crate::wire::http::forward_proxy::ForwardProxy;
use crate::wire::http::head::Persistence;
use crate::wire::http::url::{Scheme, Url};

const USER_AGENT: &str = concat!("highlander/", env!("CARGO_PKG_VERSION"));
/// A proxy's refusal may come with an error page.
const TUNNEL_ANSWER_BYTES_MAX: usize = 1 << 20;

/// A connection to one server, for one request at a time.
pub enum Connection {
    Plain(TimedSocket),
    Tls(Box<StreamOwned<ClientConnection, TimedSocket>>),
}

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    /// The status line and the headers.
    pub head: Vec<u8>,
    pub body: Vec<u8>,
    /// Whether the server accepts another request on this connection.
    pub persistence: Persistence,
}

impl Connection {
    /// Connects to `host:port`. The name lookup and all addresses share the timeout.
    pub fn open(address: &str, timeout: Duration) -> io::Result<Connection> {
        Connection::open_within(address, timeout, timeout)
    }

    /// Like [`Connection::open`], and also gives each address up after `address_timeout`.
    pub fn open_within(
        address: &str,
        timeout: Duration,
        address_timeout: Duration,
    ) -> io::Result<Connection> {
        let deadline = Instant::now() + timeout;
        let addresses = resolve(address, timeout)?;
        let mut error = ErrorKind::NotFound.into();
        for (tried, address) in addresses.iter().enumerate() {
            let share = time_left(deadline)? / (addresses.len() - tried) as u32;
            match TcpStream::connect_timeout(address, share.min(address_timeout)) {
                Ok(stream) => {
                    stream.set_nodelay(true)?;
                    return Ok(Connection::Plain(TimedSocket { stream, deadline }));
                }
                Err(last) => error = name_timeout(last),
            }
        }
        Err(error)
    }

    /// Prepares a connection to a forward proxy, if it is one, for a request to `url`: by a tunnel
    /// for https, else by the request's head.
    pub fn through(
        mut self,
        proxy: Option<&ForwardProxy>,
        url: &Url,
        head: Vec<u8>,
        deadline: Instant,
    ) -> io::Result<(Connection, Vec<u8>)> {
        match (proxy, url.scheme) {
            (None, _) => Ok((self, head)),
            (Some(proxy), Scheme::Http) => Ok((self, proxy.plain_head(&head))),
            (Some(proxy), Scheme::Https) => {
                let tunnel = proxy.connect_head(&url.host, url.port);
                match self.send(&tunnel, deadline, TUNNEL_ANSWER_BYTES_MAX)?.status {
                    200..300 => Ok((self, head)),
                    status => Err(io::Error::other(format!("its proxy answers {status}"))),
                }
            }
        }
    }

    /// Switches to TLS, if there is any. The handshake happens with the next request.
    pub fn with_tls(self, tls: Option<&ClientTls>) -> io::Result<Connection> {
        match (self, tls) {
            (Connection::Plain(socket), Some(tls)) => {
                let session = tls.blocking().map_err(io::Error::other)?;
                Ok(Connection::Tls(Box::new(StreamOwned::new(session, socket))))
            }
            (connection, _) => Ok(connection),
        }
    }

    /// Sends a request and reads its whole response. A response of more than `bytes_max` fails with
    /// [`ErrorKind::FileTooLarge`]. After any error the connection must be dropped.
    pub fn send(
        &mut self,
        request: &[u8],
        deadline: Instant,
        bytes_max: usize,
    ) -> io::Result<Response> {
        // The response to CONNECT has no body, like that to HEAD.
        let is_tunnel = request.starts_with(b"CONNECT ");
        let method = if is_tunnel { RequestMethod::Head } else { RequestMethod::Other };
        match self {
            Connection::Plain(socket) => {
                socket.deadline = deadline;
                socket.write_all(request)?;
                Response::read(socket, method, bytes_max)
            }
            Connection::Tls(stream) => {
                stream.sock.deadline = deadline;
                stream.write_all(request)?;
                Response::read(stream, method, bytes_max)
            }
        }
    }

    /// Returns false if the server has closed this idle connection, or has sent something on it.
    pub fn is_reusable(&self) -> bool {
        let socket = self.socket();
        let peeked = socket.set_nonblocking(true).and_then(|()| socket.peek(&mut [0]));
        socket.set_nonblocking(false).is_ok()
            && peeked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }

    pub fn socket(&self) -> &TcpStream {
        match self {
            Connection::Plain(socket) => &socket.stream,
            Connection::Tls(stream) => &stream.sock.stream,
        }
    }
}

impl Response {
    /// Reads one response, skipping interim ones such as `100 Continue`.
    pub fn read(
        stream: &mut impl Read,
        method: RequestMethod,
        bytes_max: usize,
    ) -> io::Result<Response> {
        let malformed = || io::Error::other("its answer is not HTTP");
        let closed = || io::Error::other("it has closed the connection");
        let (mut bytes, mut room, mut total) = (Vec::new(), [0; 16 * 1024], 0);
        // Returns false at the end of the stream. Many servers end TLS without a close_notify.
        let mut read_more = |bytes: &mut Vec<u8>| {
            let count = match stream.read(&mut room) {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => 0,
                read => read?,
            };
            total += count;
            bytes.extend_from_slice(&room[..count]);
            match total > bytes_max {
                true => Err(io::Error::new(ErrorKind::FileTooLarge, "its answer is too long")),
                false => Ok(count > 0),
            }
        };
        let parsed = loop {
            match answer::parse(&bytes, method).map_err(|_| malformed())? {
                ParsedAnswer::Partial => read_more(&mut bytes)?.then_some(()).ok_or_else(closed)?,
                ParsedAnswer::Interim(length) => _ = bytes.drain(..length),
                ParsedAnswer::Final(parsed) => break parsed,
            }
        };
        let mut body = bytes.split_off(parsed.bytes);
        match parsed.framing {
            AnswerFraming::Length(length) => {
                while (body.len() as u64) < length {
                    read_more(&mut body)?.then_some(()).ok_or_else(closed)?;
                }
                body.truncate(length as usize);
            }
            AnswerFraming::UntilClose => while read_more(&mut body)? {},
            AnswerFraming::Chunked => {
                let (mut chunks, mut raw) = (Chunks::default(), std::mem::take(&mut body));
                loop {
                    let taken = chunks.feed(&raw, |piece| body.extend_from_slice(piece));
                    raw.drain(..taken.map_err(|_| malformed())?);
                    if chunks.is_done() {
                        break;
                    }
                    read_more(&mut raw)?.then_some(()).ok_or_else(closed)?;
                }
            }
        }
        Ok(Response { status: parsed.status, head: bytes, body, persistence: parsed.persistence })
    }
}

/// Writes a request line and headers. It adds `Host`, `User-Agent` and, unless the method is GET,
/// `Content-Length`.
pub fn request_head(
    (method, target): (&str, &str),
    authority: &str,
    headers: &[(&str, &str)],
    body_bytes: usize,
) -> io::Result<Vec<u8>> {
    let mut head = format!("{method} {target} HTTP/1.1\r\n");
    let is_given = |name: &str| headers.iter().any(|it| it.0.eq_ignore_ascii_case(name));
    let defaults = [("Host", authority), ("User-Agent", USER_AGENT)];
    for (name, value) in defaults.iter().filter(|it| !is_given(it.0)).chain(headers) {
        if name.contains(char::is_control) || value.contains(char::is_control) {
            return Err(io::Error::other(format!("the value for {name} is not one line")));
        }
        head += &format!("{name}: {value}\r\n");
    }
    if method != "GET" {
        head += &format!("Content-Length: {body_bytes}\r\n");
    }
    Ok((head + "\r\n").into_bytes())
}

/// Returns the value of `Authorization` for basic auth.
pub fn basic_auth(user: &str, password: &str) -> String {
    format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{password}")))
}

/// Sets up TLS to `host:port`. Without a `ca_file`, the system's certificates are trusted.
/// `certificate` names the files of a client certificate and its key.
pub fn tls_to(
    address: &str,
    ca_file: Option<PathBuf>,
    certificate: Option<(PathBuf, PathBuf)>,
) -> io::Result<ClientTls> {
    let (verification, versions) = (ServerVerification::Required, TlsVersions::default());
    let files = ClientTlsFiles {
        authority: ca_file.map(Pem::File),
        certificate: certificate.map(Pem::files),
        verification,
        versions,
    };
    let mut config = client_config(&files).map_err(|faults| {
        let faults: Vec<String> = faults.into_iter().map(|fault| fault.problem).collect();
        io::Error::other(faults.join(", "))
    })?;
    // An etcd may offer only HTTP/2 in ALPN, and serve HTTP/1.1 to clients that ask for nothing.
    config.alpn_protocols.clear();
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    Ok(ClientTls::new(config, server_name(host).ok_or(ErrorKind::InvalidInput)?))
}

/// Resolves `host:port`.
fn resolve(address: &str, timeout: Duration) -> io::Result<Vec<SocketAddr>> {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    let port: u16 = port.parse().map_err(|_| io::Error::other("invalid port value"))?;
    let host = host.trim_matches(['[', ']']);
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    remembered_names::look_up(host, port, timeout).map_err(name_timeout)
}

/// A blocking socket whose reads and writes share one deadline, then fail with `TimedOut`.
pub struct TimedSocket {
    pub stream: TcpStream,
    pub deadline: Instant,
}

impl Read for TimedSocket {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        loop {
            self.stream.set_read_timeout(Some(time_left(self.deadline)?))?;
            match self.stream.read(room) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                read => return read.map_err(name_timeout),
            }
        }
    }
}

impl Write for TimedSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.set_write_timeout(Some(time_left(self.deadline)?))?;
        self.stream.write(bytes).map_err(name_timeout)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn time_left(deadline: Instant) -> io::Result<Duration> {
    let left = deadline.checked_duration_since(Instant::now());
    left.filter(|it| !it.is_zero()).ok_or_else(timeout_error)
}

/// Turns an expired socket timeout into `TimedOut`. Linux reports it as "Resource temporarily
/// unavailable".
fn name_timeout(error: io::Error) -> io::Error {
    let is_timeout = matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut);
    if is_timeout { timeout_error() } else { error }
}

fn timeout_error() -> io::Error {
    io::Error::new(ErrorKind::TimedOut, "timeout")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(mut stream: impl Read, bytes_max: usize) -> Result<(u16, Vec<u8>), ErrorKind> {
        let response = Response::read(&mut stream, RequestMethod::Other, bytes_max);
        response.map(|it| (it.status, it.body)).map_err(|error| error.kind())
    }

    #[test]
    fn a_response_is_whole_only_with_its_last_byte_however_it_is_cut() {
        let framings = [
            "Content-Length: 2\r\n\r\nab",
            "Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n1\r\nb\r\n0\r\n\r\n",
        ];
        for framing in framings {
            let all = format!("HTTP/1.1 100 Go on\r\n\r\nHTTP/1.1 200 OK\r\n{framing}");
            for end in 0..all.len() {
                let (first, rest) = all.as_bytes().split_at(end);
                assert!(read(first, 1000).is_err(), "{framing} {end}");
                assert_eq!(read(first.chain(rest), 1000), Ok((200, b"ab".to_vec())));
            }
        }
    }

    #[test]
    fn a_response_without_a_length_ends_with_the_connection_or_at_the_bound() {
        let response = &b"HTTP/1.1 409 Conflict\r\nA: b\r\n\r\n{}\r\n\r\n"[..];
        assert_eq!(read(response, 1000), Ok((409, b"{}\r\n\r\n".to_vec())));
        assert_eq!(read(response.chain(io::repeat(0)), 100_000), Err(ErrorKind::FileTooLarge));
        for other in [&b"SSH-2.0-OpenSSH_9.2\r\n"[..], b"", b"HTTP/1.1 xx\r\n\r\n"] {
            assert_eq!(read(other, 1000), Err(ErrorKind::Other));
        }
    }

    #[test]
    fn a_header_cannot_smuggle_in_another() {
        assert!(request_head(("GET", "/"), "a", &[("Key", "x\r\nHost: b")], 0).is_err());
    }
}
