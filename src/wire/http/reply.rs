//! Answers to sources that this program makes itself. One `match` maps each reason to a status.

use std::fmt::Write as _;

use crate::wire::http::answer::RequestMethod;
use crate::wire::http::body::ChunkError;
use crate::wire::http::date::HttpDate;
use crate::wire::http::head::{HeadError, Persistence, Version};
use crate::wire::proxy_protocol::ProxyHeaderError;

/// Reasons to refuse a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    Head(HeadError),
    /// The connection began with a malformed PROXY protocol header.
    ProxyHeader(ProxyHeaderError),
    /// The chunked body is malformed.
    Body(ChunkError),
    HeadTimedOut,
    BodyTimedOut,
    /// The body is larger than `--max-body`.
    BodyTooLarge,
    /// The body is neither snappy nor zstd, and no endpoint would say so to its source.
    BodyMalformed,
    /// Name and password are missing or wrong.
    Unauthorized,
    /// The request would administer the storage, and no setting lists its path.
    Administration,
    /// The request would read a storage that other machines can't reach themselves.
    LocalStorage,
    /// The request is no write, and would go with the endpoint's client certificate.
    NotLent,
    /// An endpoint has relabelling rules, and the request can't be decoded.
    NotRelabelled,
    /// An endpoint has relabelling rules, and the request is not remote write.
    Unfilterable,
    /// An endpoint's relabelling rules make a series too large. A reload can mend that.
    Overgrown,
    /// Too many passwords wait to be checked.
    PasswordChecksBusy,
    /// The name of a group, source or tenant is too long to be stored.
    NameTooLong,
    /// The request is not remote write, but every endpoint has a queue, which accepts nothing else.
    RemoteWriteOnly,
    /// The request is a query, but the URL of each endpoint has the whole write path.
    WritePathOnly,
    /// The request is a query, and a trial has no storage.
    NoStorage,
    /// Remote write with an unknown message or encoding, which can't be held, queued or sent to
    /// several endpoints.
    UnknownWrite,
    /// The queue of an endpoint has reached its size limit.
    QueueFull,
    /// The request is larger than the whole queue of an endpoint.
    QueueTooSmall,
    /// The queue of an endpoint can't be written.
    QueueFailed,
    /// The queue of an endpoint has too much to write, or did not write the request in time.
    QueueBusy,
    /// The endpoint could not be reached, or broke off.
    EndpointUnreachable,
    /// The endpoint's answer is not HTTP.
    EndpointUnreadable,
    EndpointTimedOut,
    /// The endpoint redirects, and that can't be followed.
    EndpointRedirects,
    /// The endpoint needs a token or keys, and their issuer has given none.
    EndpointLacksCredentials,
    /// The endpoint has answered 401 or 403 to the credentials of its entry.
    EndpointDenies,
    /// Something in front of the endpoint has answered, such as a maintenance page.
    EndpointIntercepted,
    /// One endpoint has failed, and another asks for a pause of so many seconds.
    EndpointPauses(u32),
    /// An endpoint has answered 429, and the source is to retry after so many seconds.
    RateLimited(u32),
    /// The endpoint accepts only remote write 1.0, and the request can't be decoded for conversion.
    EndpointTakesVersion1,
    /// The bodies under way occupy all memory that is allowed for them.
    NoBodyMemory,
    /// The group is beyond `--max-groups`.
    TooManyGroups,
    /// The source is beyond `--max-sources` in its group.
    TooManySources,
    /// Another source was promoted while the request came in.
    PromotionChanged,
    /// The request would wait behind samples that an endpoint has refused, or not yet been sent.
    Behind,
    /// The source is `--hold-window` ahead of the stored samples.
    Ahead,
    /// After a restart, the group waits for the source that was promoted before.
    PromotionReserved,
    /// There is no room to hold the request.
    HoldFull,
    /// `--hold-dir` is full, or can't be written.
    HoldDirFailed,
    /// The journal copies that another node has sent are damaged.
    CopiesUnreadable,
    /// The connection is beyond `--max-connections`.
    TooManyConnections,
    TooManyQueries,
    /// No known node leads the group.
    NoLeader,
    /// Another node relayed the request, but this node does not lead. The other has to find the
    /// leader again.
    NotLeader,
    /// The relay token is too old: the clocks of the two nodes differ.
    RelayTokenStale,
    /// No node of this cluster has made the relay token.
    RelayTokenForeign,
    ShuttingDown,
}

/// Status for a relayed request that reaches a node which does not lead: Misdirected Request.
pub const MISDIRECTED: u16 = 421;
/// Header that distinguishes our own 421 from one of the endpoint.
const LED_ELSEWHERE: &str = "X-Highlander-Lead: elsewhere\r\n";

/// Returns whether a response comes from a node that is not the leader.
pub fn is_misdirected(status: u16, head: &[u8]) -> bool {
    status == MISDIRECTED && memchr::memmem::find(head, LED_ELSEWHERE.as_bytes()).is_some()
}

/// Header that asks for a name and a password.
pub const BASIC_CHALLENGE: &str =
    "WWW-Authenticate: Basic realm=\"highlander\", charset=\"UTF-8\"\r\n";

impl Refusal {
    /// Returns the status and a short explanation for the sender's log.
    pub fn status(&self) -> (u16, &'static str) {
        match self {
            Refusal::Head(error) => head_refusal(*error),
            // The balancer is at fault, and the sender behind it must keep its data.
            Refusal::ProxyHeader(error) => (503, proxy_header_text(*error)),
            Refusal::Body(error) => (400, chunk_text(*error)),
            // Not 408: a Prometheus drops a request that gets a 4xx.
            Refusal::HeadTimedOut => (503, "the request's headers took too long to arrive"),
            Refusal::BodyTimedOut => (503, "the request's body took too long to arrive"),
            Refusal::BodyTooLarge => (413, "the body is larger than --max-body"),
            Refusal::BodyMalformed => (400, "the body is neither a snappy block nor a zstd frame"),
            Refusal::Unauthorized => (401, "the user name or password is missing or wrong"),
            Refusal::Administration => (
                403,
                "this request would administer the storage: ask the storage itself, or list the path in --allow-paths",
            ),
            Refusal::LocalStorage => (
                403,
                "the storage is at a loopback address, so only writes are passed on: ask the storage itself, or list the path in --allow-paths",
            ),
            Refusal::NotLent => (
                403,
                "only writes are passed on, because the storage gets Highlander's client certificate (see lend_credentials_to)",
            ),
            Refusal::NotRelabelled => {
                (400, "the body can't be relabelled: it is malformed or above --max-decoded")
            }
            Refusal::Unfilterable => {
                (415, "the storage has write_relabel_configs, which apply only to remote write")
            }
            Refusal::Overgrown => (503, "write_relabel_configs make a series far too large"),
            Refusal::PasswordChecksBusy => {
                (503, "too many logins are waiting for their password check")
            }
            Refusal::NameTooLong => (400, "group, source or tenant has too long a name"),
            Refusal::RemoteWriteOnly => (415, "only remote write in snappy or zstd can be queued"),
            Refusal::WritePathOnly => (
                404,
                "queries can't be passed on, because the endpoint's URL ends with its write path: query the storage itself, or take that path off the URL",
            ),
            Refusal::NoStorage => {
                (404, "Highlander runs with --remote none, so there is no storage to query")
            }
            // The specification asks for this status. Some senders then try another encoding.
            Refusal::UnknownWrite => (415, "remote write must be version 1 or 2 in snappy or zstd"),
            Refusal::QueueFull => (503, "the queue of an endpoint is full"),
            Refusal::QueueTooSmall => (413, "it is larger than the whole queue of an endpoint"),
            Refusal::QueueFailed => (503, "the queue of an endpoint can't be written"),
            Refusal::QueueBusy => (503, "the queue of an endpoint is too slow"),
            Refusal::EndpointUnreachable => (502, "the endpoint can't be reached"),
            Refusal::EndpointUnreadable => (502, "the endpoint's answer is not HTTP"),
            Refusal::EndpointTimedOut => (504, "the endpoint did not answer in time"),
            Refusal::EndpointRedirects => {
                (502, "the storage redirects: configure the URL that it redirects to")
            }
            Refusal::EndpointLacksCredentials => (503, "there are no credentials for the endpoint"),
            Refusal::EndpointDenies => (503, "the storage denies Highlander's credentials"),
            Refusal::EndpointIntercepted => {
                (503, "a gateway or a login page answers in place of the storage")
            }
            Refusal::RateLimited(_) => (503, "the storage is at its rate limit, and answers 429"),
            Refusal::EndpointPauses(_) => {
                (503, "one storage is failing, and another has sent Retry-After")
            }
            Refusal::EndpointTakesVersion1 => (
                415,
                "the body can't be converted to remote write 1.0 for the storage: it is malformed or above --max-decoded",
            ),
            Refusal::NoBodyMemory => (503, "no memory left for request bodies"),
            Refusal::TooManyGroups => (503, "more groups than --max-groups"),
            Refusal::TooManySources => (503, "more sources in the group than --max-sources"),
            Refusal::PromotionChanged => (503, "a failover is under way"),
            Refusal::Behind => (503, "earlier samples are still waiting for the storage"),
            Refusal::Ahead => (
                503,
                "new samples are more than --hold-window ahead of samples that are still buffered",
            ),
            Refusal::PromotionReserved => (503, "waiting for the replica that was promoted before"),
            Refusal::HoldFull => (503, "the buffer is full"),
            Refusal::HoldDirFailed => (503, "--hold-dir is full, or can't be written"),
            Refusal::CopiesUnreadable => (400, "the data from the other node can't be read"),
            Refusal::TooManyConnections => (503, "too many connections"),
            Refusal::TooManyQueries => (503, "queries already have half of --max-connections"),
            Refusal::NoLeader => (503, "no node leads this group"),
            Refusal::NotLeader => (MISDIRECTED, "this node does not lead the group"),
            Refusal::RelayTokenStale => {
                (503, "the clocks of two nodes differ by more than a minute")
            }
            Refusal::RelayTokenForeign => {
                (503, "relayed by a node with another cluster key or name")
            }
            Refusal::ShuttingDown => (503, "shutting down"),
        }
    }

    /// Returns whether a sender drops the request on this answer, and nothing else lists that loss.
    pub fn is_unlisted_loss(&self) -> bool {
        match self {
            // Only other nodes get these.
            Refusal::NotLeader | Refusal::CopiesUnreadable => false,
            // The loss is listed for its endpoint.
            Refusal::NotLent | Refusal::NotRelabelled | Refusal::EndpointTakesVersion1 => false,
            _ => self.status().0 < 500,
        }
    }

    /// Returns whether the connection can stay open after this refusal. It closes if the end of the
    /// request is uncertain or was not read, because the next request could not be found. It also closes
    /// if a new connection may reach a node that can deliver.
    pub fn persistence(&self) -> Persistence {
        match self {
            Refusal::Head(_)
            | Refusal::ProxyHeader(_)
            | Refusal::Body(_)
            | Refusal::HeadTimedOut
            | Refusal::BodyTimedOut
            | Refusal::BodyTooLarge
            | Refusal::NoBodyMemory
            | Refusal::Unauthorized
            | Refusal::Administration
            | Refusal::LocalStorage
            | Refusal::PasswordChecksBusy
            | Refusal::NameTooLong
            | Refusal::TooManyGroups
            | Refusal::TooManySources
            | Refusal::RelayTokenStale
            | Refusal::RelayTokenForeign
            | Refusal::TooManyConnections
            | Refusal::TooManyQueries
            | Refusal::NoLeader
            | Refusal::ShuttingDown => Persistence::Close,
            Refusal::RemoteWriteOnly
            | Refusal::WritePathOnly
            | Refusal::NoStorage
            | Refusal::BodyMalformed
            | Refusal::UnknownWrite
            | Refusal::QueueFull
            | Refusal::QueueTooSmall
            | Refusal::QueueFailed
            | Refusal::QueueBusy
            | Refusal::EndpointUnreachable
            | Refusal::EndpointUnreadable
            | Refusal::EndpointTimedOut
            | Refusal::EndpointRedirects
            | Refusal::EndpointLacksCredentials
            | Refusal::EndpointDenies
            | Refusal::EndpointIntercepted
            | Refusal::EndpointPauses(_)
            | Refusal::RateLimited(_)
            | Refusal::EndpointTakesVersion1
            | Refusal::PromotionChanged
            | Refusal::Behind
            | Refusal::Ahead
            | Refusal::PromotionReserved
            | Refusal::NotLeader
            | Refusal::HoldDirFailed
            | Refusal::CopiesUnreadable
            | Refusal::NotLent
            | Refusal::NotRelabelled
            | Refusal::Unfilterable
            | Refusal::Overgrown
            | Refusal::HoldFull => Persistence::KeepAlive,
        }
    }

    /// Appends the answer to `out`. Only a 503 contains `retry_after_seconds`.
    pub fn append(
        &self,
        method: RequestMethod,
        persistence: Persistence,
        retry_after_seconds: u32,
        date: HttpDate,
        out: &mut Vec<u8>,
    ) {
        let (status, why) = self.status();
        let mut text = format!("HTTP/1.1 {status} {}\r\nDate: {date}\r\n", reason_phrase(status));
        let retry_after_seconds = match self {
            Refusal::EndpointPauses(seconds) | Refusal::RateLimited(seconds) => *seconds,
            _ => retry_after_seconds,
        };
        if status == 503 {
            // Writing to a String can't fail.
            let _ = write!(text, "Retry-After: {retry_after_seconds}\r\n");
        }
        if *self == Refusal::Unauthorized {
            text.push_str(BASIC_CHALLENGE);
        }
        if *self == Refusal::NotLeader {
            text.push_str(LED_ELSEWHERE);
        }
        let _ = write!(
            text,
            "Content-Type: text/plain; charset=utf-8\r\nContent-Length: {}\r\n",
            why.len() + "highlander: \n".len()
        );
        text.push_str(match persistence {
            Persistence::Close => "Connection: close\r\n\r\n",
            Persistence::KeepAlive => "\r\n",
        });
        if method == RequestMethod::Other {
            let _ = writeln!(text, "highlander: {why}");
        }
        out.extend_from_slice(text.as_bytes());
    }
}

/// Answer to an accepted request of a standby. It has no `X-Prometheus-Remote-Write-*` header,
/// because wrong counts would be reported as failed samples.
pub fn accepted(date: HttpDate, version: Version, persistence: Persistence) -> Vec<u8> {
    [ACCEPTED, date.as_bytes(), b"\r\n", persistence.last_lines(version)].concat()
}

/// Answer to a held request of version 2, with the exact counts. Without these headers its sender
/// would count everything as failed, and never retry.
pub fn accepted_with_counts(
    [samples, histograms, exemplars]: [u32; 3],
    date: HttpDate,
    version: Version,
    persistence: Persistence,
) -> Vec<u8> {
    let counts = format!(
        "\r\nX-Prometheus-Remote-Write-Samples-Written: {samples}\r\n\
         X-Prometheus-Remote-Write-Histograms-Written: {histograms}\r\n\
         X-Prometheus-Remote-Write-Exemplars-Written: {exemplars}\r\n"
    );
    [ACCEPTED, date.as_bytes(), counts.as_bytes(), persistence.last_lines(version)].concat()
}

/// Answer to a health check that the storage does not get.
pub fn healthy(date: HttpDate, version: Version, persistence: Persistence) -> Vec<u8> {
    let start = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nDate: ";
    [&start[..], date.as_bytes(), b"\r\n", persistence.last_lines(version)].concat()
}

/// Start of the 204 response that acknowledges a request, up to the value of `Date`.
const ACCEPTED: &[u8] = b"HTTP/1.1 204 No Content\r\nDate: ";

/// Interim answer to a source that waits for it before it sends the body.
pub const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

/// Returns the status and the message with which a malformed request head is refused.
fn head_refusal(error: HeadError) -> (u16, &'static str) {
    match error {
        HeadError::TooLong => (431, "the request's headers are longer than 64 KiB"),
        HeadError::TooManyHeaders => (431, "more than 100 header lines"),
        HeadError::TargetTooLong => (414, "the URL is longer than 63 KiB"),
        HeadError::BadLine => (400, "no HTTP/1.1 request"),
        HeadError::BareLineEnd => (400, "a line without CRLF"),
        HeadError::BadHeader => (400, "a malformed header line"),
        HeadError::BadTarget => (400, "a malformed target"),
        HeadError::BadHost => {
            (400, "the Host header is missing or repeated, or a tenant header is repeated")
        }
        HeadError::BadLength => (400, "a malformed Content-Length"),
        HeadError::BadEncoding => (400, "a Transfer-Encoding other than chunked"),
        HeadError::LengthAndChunked => (400, "both Content-Length and Transfer-Encoding"),
        HeadError::BadExpectation => (417, "an expectation other than 100-continue"),
    }
}

/// Returns the message with which a malformed PROXY protocol header is refused.
fn proxy_header_text(error: ProxyHeaderError) -> &'static str {
    match error {
        ProxyHeaderError::TooLong => "the PROXY header is too long",
        ProxyHeaderError::BadLine | ProxyHeaderError::BadBlock => "the PROXY header is malformed",
        ProxyHeaderError::BadChecksum => "the PROXY header has a wrong checksum",
    }
}

/// Returns the message with which a malformed chunked body is refused.
fn chunk_text(error: ChunkError) -> &'static str {
    match error {
        ChunkError::BadSize => "a malformed chunk size",
        ChunkError::BadExtension => "a malformed chunk extension",
        ChunkError::BadEnd => {
            "the request's chunked transfer encoding is broken: a chunk is longer than its header says"
        }
        ChunkError::BadTrailer => "a malformed trailer",
    }
}

fn reason_phrase(status: u16) -> &'static str {
    match status {
        400 => "Bad Request",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        413 => "Content Too Large",
        414 => "URI Too Long",
        415 => "Unsupported Media Type",
        417 => "Expectation Failed",
        MISDIRECTED => "Misdirected Request",
        431 => "Request Header Fields Too Large",
        502 => "Bad Gateway",
        503 => "Service Unavailable",
        504 => "Gateway Timeout",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::base::time::UnixMillis;

    const DATE: &str = "Date: Thu, 01 Jan 1970 00:00:00 GMT\r\n";

    fn written(refusal: Refusal, method: RequestMethod, persistence: Persistence) -> String {
        let mut out = Vec::new();
        refusal.append(method, persistence, 3, HttpDate::at(UnixMillis(0)), &mut out);
        String::from_utf8(out).expect("text")
    }

    #[test]
    fn a_refusal_is_a_whole_answer_of_the_length_it_says() {
        let text = written(Refusal::NoBodyMemory, RequestMethod::Other, Persistence::Close);
        let (head, body) = text.split_once("\r\n\r\n").expect("a head and a body");
        let front = format!("HTTP/1.1 503 Service Unavailable\r\n{DATE}Retry-After: 3\r\n");
        assert!(head.starts_with(&front));
        assert!(head.ends_with("Connection: close"));
        assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())));
        let to_head = written(Refusal::NoBodyMemory, RequestMethod::Head, Persistence::Close);
        assert_eq!(to_head.split_once("\r\n\r\n"), Some((head, "")));
    }

    #[test]
    fn only_a_503_asks_to_come_back() {
        let text = written(Refusal::EndpointTimedOut, RequestMethod::Other, Persistence::KeepAlive);
        assert!(text.starts_with(&format!("HTTP/1.1 504 Gateway Timeout\r\n{DATE}Content-Type")));
        assert!(!text.contains("Connection"));
    }

    #[test]
    fn an_acceptance_has_the_counts_that_it_is_given_and_no_others() {
        let date = HttpDate::at(UnixMillis(0));
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("text");
        let bare = text(accepted(date, Version::Http11, Persistence::KeepAlive));
        assert_eq!(bare, format!("HTTP/1.1 204 No Content\r\n{DATE}\r\n"));
        let old = text(accepted(date, Version::Http10, Persistence::KeepAlive));
        assert!(old.ends_with("GMT\r\nConnection: keep-alive\r\n\r\n"));
        let counts = accepted_with_counts([7, 8, 9], date, Version::Http11, Persistence::Close);
        let counts = text(counts);
        assert!(counts.contains("GMT\r\nX-Prometheus-Remote-Write-Samples-Written: 7\r\n"));
        assert!(counts.ends_with("Exemplars-Written: 9\r\nConnection: close\r\n\r\n"), "{counts}");
    }

    #[test]
    fn a_node_that_does_not_lead_is_distinguished_from_an_endpoint_that_answers_421() {
        let text = written(Refusal::NotLeader, RequestMethod::Other, Persistence::KeepAlive);
        assert!(is_misdirected(MISDIRECTED, text.as_bytes()), "{text}");
        assert!(!is_misdirected(MISDIRECTED, b"HTTP/1.1 421 Misdirected Request\r\n\r\n"));
        assert!(!is_misdirected(200, text.as_bytes()));
    }

    #[test]
    fn nothing_is_ever_refused_with_429() {
        let all = [Refusal::NoBodyMemory, Refusal::TooManySources, Refusal::TooManyConnections];
        assert!(all.iter().all(|refusal| refusal.status().0 == 503));
    }
}
