//! One blocking request to an issuer, on a connection of its own.
//!
//! `ureq` is not used here: it has no `server_name`, no versions of TLS and no headers for `CONNECT`, and a
//! `tls_config` or a proxy has to mean the same for tokens as for data.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::path::Path;
use std::time::{Duration, Instant};

use crate::base::text::{plain, shortened};
use crate::base::time::UnixMillis;
use crate::credentials::credential::{Credential, hide};
use crate::runtime::clock::unix_now;
use crate::runtime::named_file;
use crate::tls::TlsForHost;
use crate::tls::fault::TlsFault;
use crate::wire::http::answer::{self, AnswerFraming, ParsedAnswer, RequestMethod};
use crate::wire::http::body::Chunks;
use crate::wire::http::form;
use crate::wire::http::forward_proxy::ProxyRules;
use crate::wire::http::redirect::{HOPS_MAX, location, may_know_credentials, next_url};
use crate::wire::http::url::{Scheme, Url, redacted};

/// Time for one request, from its connection to the end of its answer.
const ANSWER_MAX: Duration = Duration::from_secs(10);
const CONNECT_MAX: Duration = Duration::from_secs(3);
/// As in Go's client for OAuth 2.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// Enough for the longest explanations of Azure.
const MESSAGE_BYTES_MAX: usize = 600;
const USER_AGENT: &str = concat!("highlander/", env!("CARGO_PKG_VERSION"));

pub struct IssuerClient {
    pub tls: TlsForHost,
    pub proxies: ProxyRules,
}

/// The header values and fields may be secrets, so there is no `Debug`.
#[derive(Default)]
pub struct Question<'q> {
    pub method: &'q str,
    pub url: &'q str,
    pub headers: &'q [(&'q str, &'q str)],
    pub form: &'q [(&'q str, &'q str)],
    /// Texts that an issuer's words must not repeat.
    pub secrets: &'q [&'q str],
    pub signed_by: Option<&'q Credential>,
    /// A metadata service is of this machine, and no proxy can reach it.
    pub is_local: bool,
}

struct Answer {
    status: u16,
    /// Only a redirect has one.
    location: Option<String>,
    body: Vec<u8>,
}

pub struct IssuerFault {
    /// `None`: there was no answer.
    pub status: Option<u16>,
    pub message: String,
}

impl<T: Into<String>> From<T> for IssuerFault {
    fn from(message: T) -> IssuerFault {
        IssuerFault { status: None, message: message.into() }
    }
}

impl IssuerClient {
    /// Returns what `read` makes of the body of a 2xx answer.
    pub fn ask<T>(
        &self,
        question: &Question<'_>,
        read: impl FnOnce(&str, UnixMillis) -> Result<T, &'static str>,
    ) -> Result<T, IssuerFault> {
        let fault = |status, message: &str| IssuerFault {
            status,
            message: format!("{} {message}", redacted(question.url)),
        };
        let url = Url::parse(question.url).map_err(|it| fault(None, &it.to_string()))?;
        let (status, mut body) =
            self.follow(question, url).map_err(|it| fault(None, &message_of(&it)))?;
        if (200..300).contains(&status) {
            return read(&String::from_utf8_lossy(&body), unix_now())
                .map_err(|it| fault(Some(status), it));
        }
        for secret in question.secrets {
            hide(secret, &mut body);
            hide(&form::escape_field(secret), &mut body);
        }
        question.signed_by.inspect(|it| it.hide_in(&mut body));
        let text = String::from_utf8_lossy(&body).split_whitespace().collect::<Vec<_>>().join(" ");
        Err(fault(
            Some(status),
            &format!("answers {status}: {}", plain(&shortened(&text, MESSAGE_BYTES_MAX))),
        ))
    }

    /// Follows redirects as far as the secrets may go: on the same host, and not from https to http.
    fn follow(&self, question: &Question<'_>, mut url: Url) -> io::Result<(u16, Vec<u8>)> {
        let first = url.clone();
        for _ in 0..HOPS_MAX {
            let Answer { status, location, body } = self.exchange(question, &url)?;
            let Some(location) = location else { return Ok((status, body)) };
            let is_safe = |it: &Url| {
                may_know_credentials(&first.host, &it.host)
                    && (it.scheme == Scheme::Https || first.scheme == Scheme::Http)
            };
            match next_url(status, Some(&location), &url).ok().filter(is_safe) {
                Some(next) => url = next,
                None => {
                    return Ok((status, format!("not followed to {}", redacted(&location)).into()));
                }
            }
        }
        Err(io::Error::other("it redirects without end"))
    }

    fn exchange(&self, question: &Question<'_>, url: &Url) -> io::Result<Answer> {
        let proxy = self.proxies.of(url.scheme, &url.host, url.port).filter(|_| !question.is_local);
        let mut socket = match proxy {
            Some(proxy) => connect(&proxy.host, proxy.port)?,
            None => connect(&url.host, url.port)?,
        };
        let body = form::encode(question.form).into_bytes();
        let head = head_of(question, url, &body)?;
        if url.scheme == Scheme::Http {
            let head = proxy.map(|it| it.plain_head(&head)).unwrap_or(head);
            return round_trip(&mut socket, &[head, body].concat(), RequestMethod::Other);
        }
        if let Some(proxy) = proxy {
            let Answer { status, .. } = round_trip(
                &mut socket,
                &proxy.connect_head(&url.host, url.port),
                RequestMethod::Head,
            )?;
            if !(200..300).contains(&status) {
                return Err(io::Error::other(format!("its proxy answers {status}")));
            }
        }
        let tls = (self.tls)(&url.host)
            .map_err(io::Error::other)?
            .blocking()
            .map_err(io::Error::other)?;
        round_trip(
            &mut rustls::StreamOwned::new(tls, socket),
            &[head, body].concat(),
            RequestMethod::Other,
        )
    }
}

/// Reads a file with a secret, which is replaced from time to time.
pub fn read_secret(path: &Path) -> Result<String, IssuerFault> {
    let bytes = named_file::read(path).map_err(|error| format!("'{}': {error}", path.display()))?;
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}

fn head_of(question: &Question<'_>, url: &Url, body: &[u8]) -> io::Result<Vec<u8>> {
    let (method, Url { authority, path, query, .. }) = (question.method, url);
    let (path, mark) =
        (if path.is_empty() { "/" } else { path }, if query.is_empty() { "" } else { "?" });
    let mut head = format!(
        "{method} {path}{mark}{query} HTTP/1.1\r\nHost: {authority}\r\nUser-Agent: {USER_AGENT}\r\n"
    );
    for (name, value) in question.headers {
        if value.contains(char::is_control) {
            return Err(io::Error::other(format!("the value for {name} is not one line")));
        }
        head += &format!("{name}: {value}\r\n");
    }
    if !body.is_empty() && question.headers.iter().all(|it| it.0 != "Content-Type") {
        head += "Content-Type: application/x-www-form-urlencoded\r\n";
    }
    if method != "GET" {
        head += &format!("Content-Length: {}\r\n", body.len());
    }
    let head = (head + "\r\n").into_bytes();
    Ok(question.signed_by.map(|it| it.head_for(&head, body, unix_now())).unwrap_or(head))
}

/// A socket whose reads and writes together end at one time.
struct TimedSocket(TcpStream, Instant);

impl TimedSocket {
    fn left(&self) -> io::Result<Option<Duration>> {
        let left = self.1.checked_duration_since(Instant::now()).filter(|it| !it.is_zero());
        left.map(Some).ok_or(io::ErrorKind::TimedOut.into())
    }
}

impl Read for TimedSocket {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        self.0.set_read_timeout(self.left()?)?;
        self.0.read(room)
    }
}

impl Write for TimedSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.set_write_timeout(self.left()?)?;
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn connect(host: &str, port: u16) -> io::Result<TimedSocket> {
    let mut error = io::ErrorKind::NotFound.into();
    for address in (host.trim_matches(['[', ']']), port).to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, CONNECT_MAX) {
            Ok(stream) => return Ok(TimedSocket(stream, Instant::now() + ANSWER_MAX)),
            Err(last) => error = last,
        }
    }
    Err(error)
}

fn round_trip(
    stream: &mut (impl Read + Write),
    request: &[u8],
    method: RequestMethod,
) -> io::Result<Answer> {
    stream.write_all(request)?;
    let (mut came, mut room) = (Vec::new(), [0; 16 * 1024]);
    loop {
        // Many servers end TLS without saying so. A token that is cut short is no JSON.
        let count = match stream.read(&mut room) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => 0,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            read => read?,
        };
        came.extend_from_slice(&room[..count]);
        match whole_answer(&mut came, method, count == 0)
            .ok_or_else(|| io::Error::other("its answer is not HTTP"))?
        {
            Some(answer) => return Ok(answer),
            None if count == 0 => return Err(io::Error::other("it has closed the connection")),
            None if came.len() > ANSWER_BYTES_MAX => {
                return Err(io::Error::other("its answer is too long"));
            }
            None => {}
        }
    }
}

/// `None`: the answer is malformed. `Some(None)`: more has to come.
fn whole_answer(
    came: &mut Vec<u8>,
    method: RequestMethod,
    has_ended: bool,
) -> Option<Option<Answer>> {
    let head = loop {
        match answer::parse(came, method).ok()? {
            ParsedAnswer::Partial => return Some(None),
            ParsedAnswer::Interim(bytes) => _ = came.drain(..bytes),
            ParsedAnswer::Final(head) => break head,
        }
    };
    let rest = &came[head.bytes..];
    let body = match head.framing {
        AnswerFraming::Length(length) => {
            rest.get(..usize::try_from(length).ok()?).map(<[u8]>::to_vec)
        }
        AnswerFraming::UntilClose => has_ended.then(|| rest.to_vec()),
        AnswerFraming::Chunked => {
            let (mut chunks, mut body) = (Chunks::default(), Vec::new());
            chunks.feed(rest, |piece| body.extend_from_slice(piece)).ok()?;
            chunks.is_done().then_some(body)
        }
    };
    let location = location(&came[..head.bytes])
        .filter(|_| (300..400).contains(&head.status))
        .map(str::to_owned);
    Some(body.map(|body| Answer { status: head.status, location, body }))
}

fn message_of(error: &io::Error) -> String {
    match (error.get_ref().and_then(|it| it.downcast_ref()), error.kind()) {
        (Some(tls), _) => format!("fails: {}", TlsFault::of(tls, true).describe("the issuer")),
        (None, io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock) => {
            "does not answer in time".into()
        }
        (None, _) => format!("can't be asked: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_whole_only_with_its_last_byte() {
        let framings = [
            "Content-Length: 2\r\n\r\nab",
            "Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n1\r\nb\r\n0\r\n\r\n",
        ];
        for framing in framings {
            let all =
                format!("HTTP/1.1 100 Go on\r\n\r\nHTTP/1.1 200 OK\r\n{framing}").into_bytes();
            let read = |end: usize| {
                whole_answer(&mut all[..end].to_vec(), RequestMethod::Other, true)
                    .map(|it| it.map(|it| (it.status, it.body)))
            };
            assert!((0..all.len()).all(|end| read(end) == Some(None)), "{framing}");
            assert_eq!(read(all.len()), Some(Some((200, b"ab".to_vec()))));
        }
    }
}
