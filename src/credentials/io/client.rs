//! Requests to a token issuer: redirects, proxies, and error messages without secrets.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::base::text::{plain, shortened};
use crate::base::time::UnixMillis;
use crate::credentials::credential::{Credential, hide};
use crate::http_client::{Connection, Response, request_head};
use crate::runtime::clock::unix_now;
use crate::runtime::named_file;
use crate::tls::TlsForHost;
use crate::tls::fault::TlsFault;
use crate::wire::http::form;
use crate::wire::http::forward_proxy::ProxyRules;
use crate::wire::http::redirect::{HOPS_MAX, location, may_send_credentials, next_url};
use crate::wire::http::url::{Scheme, Url, redacted};

/// Timeout of one request, from the established connection to the end of the response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for the DNS lookup and all connection attempts together. A resolver tries its next name
/// server after 5 s.
const OPEN_TIMEOUT: Duration = Duration::from_secs(40);
/// Limit on an issuer's response, as in Go's OAuth 2 client.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// Limit on a quoted error message of an issuer. Azure's longest ones fit.
const MESSAGE_BYTES_MAX: usize = 600;

/// A blocking HTTP client for the servers that issue tokens or keys.
pub struct IssuerClient {
    pub tls: TlsForHost,
    pub proxies: ProxyRules,
}

/// A request to an issuer. It has no `Debug`, because headers and fields may be secrets.
#[derive(Default)]
pub struct IssuerRequest<'q> {
    pub method: &'q str,
    pub url: &'q str,
    pub headers: &'q [(&'q str, &'q str)],
    pub form: &'q [(&'q str, &'q str)],
    /// Secrets to redact from the issuer's error messages.
    pub secrets: &'q [&'q str],
    pub signed_by: Option<&'q Credential>,
    /// The request goes to a local metadata service, and so bypasses any proxy.
    pub is_local: bool,
}

/// The reason why no token or keys could be obtained.
pub struct IssuerFault {
    /// The issuer's HTTP status, or `None` if there was no response.
    pub status: Option<u16>,
    pub message: String,
}

impl<T: Into<String>> From<T> for IssuerFault {
    fn from(message: T) -> IssuerFault {
        IssuerFault { status: None, message: message.into() }
    }
}

impl IssuerClient {
    /// Sends a request, and parses the body of a 2xx response with `read`.
    pub fn ask<T>(
        &self,
        question: &IssuerRequest<'_>,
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
        question.signed_by.inspect(|it| it.redact_in(&mut body));
        let text = String::from_utf8_lossy(&body).split_whitespace().collect::<Vec<_>>().join(" ");
        Err(fault(
            Some(status),
            format!("answers {status}: {}", plain(&shortened(&text, MESSAGE_BYTES_MAX)))
                .trim_end_matches([':', ' ']),
        ))
    }

    /// Follows only redirects that are safe for secrets: to the same host or a subdomain, and never
    /// from https to http.
    fn follow(&self, question: &IssuerRequest<'_>, mut url: Url) -> io::Result<(u16, Vec<u8>)> {
        let first = url.clone();
        for _ in 0..HOPS_MAX {
            let Response { status, head, body, .. } = self.exchange(question, &url)?;
            let Some(location) = location(&head).filter(|_| (300..400).contains(&status)) else {
                return Ok((status, body));
            };
            let is_safe = |it: &Url| {
                may_send_credentials(&first.host, &it.host)
                    && (it.scheme == Scheme::Https || first.scheme == Scheme::Http)
            };
            match next_url(status, Some(location), &url).ok().filter(is_safe) {
                Some(next) => url = next,
                None => {
                    return Ok((status, format!("not followed to {}", redacted(location)).into()));
                }
            }
        }
        Err(io::Error::other("it redirects without end"))
    }

    /// Sends one request over a new connection, through the proxy if one applies.
    fn exchange(&self, question: &IssuerRequest<'_>, url: &Url) -> io::Result<Response> {
        let proxy = self.proxies.of(url.scheme, &url.host, url.port).filter(|_| !question.is_local);
        let (host, port) = proxy.map_or((&url.host, url.port), |it| (&it.host, it.port));
        let connection =
            Connection::open_within(&format!("{host}:{port}"), OPEN_TIMEOUT, CONNECT_TIMEOUT)?;
        let (body, deadline) =
            (form::encode(question.form).into_bytes(), Instant::now() + RESPONSE_TIMEOUT);
        let head = head_of(question, url, &body)?;
        let (connection, head) = connection.through(proxy, url, head, deadline)?;
        let tls = (url.scheme == Scheme::Https).then(|| (self.tls)(&url.host));
        let mut connection =
            connection.with_tls(tls.transpose().map_err(io::Error::other)?.as_ref())?;
        connection.send(&[head, body].concat(), deadline, ANSWER_BYTES_MAX)
    }
}

/// Reads a file with a secret, without the white space around it. The error names the file.
pub fn read_secret(path: &Path) -> Result<String, String> {
    let bytes = named_file::read(path).map_err(|error| format!("'{}': {error}", path.display()))?;
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}

/// Formats the HTTP head of a request to an issuer, and signs it if required.
fn head_of(question: &IssuerRequest<'_>, url: &Url, body: &[u8]) -> io::Result<Vec<u8>> {
    let (method, Url { authority, path, query, .. }) = (question.method, url);
    let (path, mark) =
        (if path.is_empty() { "/" } else { path }, if query.is_empty() { "" } else { "?" });
    let mut headers = question.headers.to_vec();
    if !body.is_empty() && headers.iter().all(|it| it.0 != "Content-Type") {
        headers.push(("Content-Type", "application/x-www-form-urlencoded"));
    }
    let head =
        request_head((method, &format!("{path}{mark}{query}")), authority, &headers, body.len())?;
    Ok(question.signed_by.map(|it| it.head_for(&head, body, unix_now())).unwrap_or(head))
}

/// Describes a connection error, worded to follow the issuer's URL in a sentence.
fn message_of(error: &io::Error) -> String {
    match (error.get_ref().and_then(|it| it.downcast_ref()), error.kind()) {
        (Some(tls), _) => format!("fails: {}", TlsFault::of(tls, true).describe("the issuer")),
        (None, io::ErrorKind::TimedOut) => "does not answer in time".into(),
        (None, _) => format!("can't be asked: {error}"),
    }
}
