//! The head (status line and headers) of an endpoint's response.
//!
//! Usually its bytes go to the source unchanged. They are rewritten only if a line is about the
//! connection to the endpoint, or if the source's connection will be closed.

use httparse::Header;

use crate::base::limits::HEAD_BYTES_MAX;
use crate::base::time::{Millis, UnixMillis};
use crate::wire::http::head::{Persistence, Version, header_room};
use crate::wire::http::rewrite::is_hop_by_hop;

/// Errors in an endpoint's response. All lead to 502.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnswerError {
    /// The head is longer than [`HEAD_BYTES_MAX`] or has too many lines.
    TooLong,
    /// The answer is not HTTP/1.
    BadHead,
    /// Content-Length and Transfer-Encoding are malformed or contradict each other.
    BadFraming,
    /// The status is 101, although no other protocol was asked for.
    Switched,
}

/// Ways to find the end of an answer's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnswerFraming {
    /// The body has this many bytes: 0 for HEAD, 204 and 304, whatever the head says.
    Length(u64),
    Chunked,
    /// The endpoint closes the connection at the end.
    UntilClose,
}

/// Properties of an answer that matter for passing it on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AnswerHead {
    /// Final status, never 1xx.
    pub status: u16,
    pub framing: AnswerFraming,
    /// Whether the endpoint keeps the connection open.
    pub persistence: Persistence,
    /// The head may go to the source unchanged.
    pub verbatim: bool,
    /// Length of the head, including the empty line.
    pub bytes: usize,
}

/// Result of parsing the first bytes of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParsedAnswer {
    /// The head is incomplete.
    Partial,
    /// An interim answer (1xx) of this many bytes, which has to be skipped.
    Interim(usize),
    Final(AnswerHead),
}

/// Request methods, as far as the answer depends on them: an answer to HEAD has no body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestMethod {
    Head,
    Other,
}

/// Parses the head of an answer at the start of `bytes`.
pub fn parse(bytes: &[u8], method: RequestMethod) -> Result<ParsedAnswer, AnswerError> {
    let mut room = header_room();
    let mut response = httparse::Response::new(&mut []);
    let config = httparse::ParserConfig::default();
    let within = &bytes[..bytes.len().min(HEAD_BYTES_MAX)];
    let parsed = config.parse_response_with_uninit_headers(&mut response, within, &mut room);
    let head_bytes = match parsed {
        Ok(httparse::Status::Complete(head_bytes)) => head_bytes,
        Ok(httparse::Status::Partial) if bytes.len() >= HEAD_BYTES_MAX => {
            return Err(AnswerError::TooLong);
        }
        Ok(httparse::Status::Partial) => return Ok(ParsedAnswer::Partial),
        Err(httparse::Error::TooManyHeaders) => return Err(AnswerError::TooLong),
        Err(_) => return Err(AnswerError::BadHead),
    };
    // httparse accepts a bare LF, but the source's parser may split the lines differently.
    let raw = &bytes[..head_bytes];
    if memchr::memchr_iter(b'\n', raw).any(|at| at == 0 || raw[at - 1] != b'\r') {
        return Err(AnswerError::BadHead);
    }
    let (Some(status), Some(version)) = (response.code, response.version) else {
        return Err(AnswerError::BadHead);
    };
    match status {
        101 => Err(AnswerError::Switched),
        100..=199 => Ok(ParsedAnswer::Interim(head_bytes)),
        200..=999 if raw.starts_with(b"HTTP/1.") => {
            let version = if version == 0 { Version::Http10 } else { Version::Http11 };
            let found = AnswerFields::scan(response.headers)?;
            // RFC 9112, section 6.1, forbids the header here, and some clients refuse the answer.
            let has_false_encoding = status == 204 && found.transfer_encoding_count > 0;
            Ok(ParsedAnswer::Final(AnswerHead {
                status,
                framing: found.framing(status, version, method)?,
                persistence: found.persistence(version),
                verbatim: found.hop_by_hop == 0
                    && !has_false_encoding
                    && version == Version::Http11,
                bytes: head_bytes,
            }))
        }
        _ => Err(AnswerError::BadHead),
    }
}

impl AnswerHead {
    /// Appends the rewritten head to `out`. `raw` holds the bytes that were parsed; `framing`,
    /// `version` and `persistence` describe the answer to the source.
    pub fn append_head(
        &self,
        raw: &[u8],
        framing: AnswerFraming,
        version: Version,
        persistence: Persistence,
        out: &mut Vec<u8>,
    ) {
        let head = &raw[..self.bytes];
        let mut lines = head[..self.bytes - 2].split_inclusive(|byte| *byte == b'\n');
        let status_line = lines.next().unwrap_or_default();
        out.extend_from_slice(b"HTTP/1.1");
        out.extend_from_slice(status_line.get(b"HTTP/1.1".len()..).unwrap_or_default());
        let tokens =
            header_values(head, b"connection").flat_map(|it| it.split(|byte| *byte == b','));
        let named: Vec<&[u8]> = tokens.map(<[u8]>::trim_ascii).collect();
        for line in lines {
            let name = line.split(|byte| *byte == b':').next().unwrap_or_default();
            let name = std::str::from_utf8(name).unwrap_or_default();
            let chunked =
                name.eq_ignore_ascii_case("transfer-encoding") && framing == AnswerFraming::Chunked;
            let is_named = named.iter().any(|token| token.eq_ignore_ascii_case(name.as_bytes()))
                && !name.eq_ignore_ascii_case("content-length");
            if chunked || !(is_hop_by_hop(name) || is_named) {
                out.extend_from_slice(line);
            }
        }
        if self.framing == AnswerFraming::UntilClose && framing == AnswerFraming::Chunked {
            out.extend_from_slice(b"Transfer-Encoding: chunked\r\n");
        }
        out.extend_from_slice(persistence.last_lines(version));
    }
}

/// The response headers that decide framing and keep-alive, collected in one pass.
#[derive(Default)]
struct AnswerFields {
    length: Option<u64>,
    transfer_encoding_count: usize,
    chunked: bool,
    close: bool,
    keep_alive: bool,
    /// Number of hop-by-hop headers other than `Transfer-Encoding`.
    hop_by_hop: usize,
}

impl AnswerFields {
    fn scan(headers: &[Header<'_>]) -> Result<AnswerFields, AnswerError> {
        let mut found = AnswerFields::default();
        for header in headers {
            let is = |name: &str| header.name.eq_ignore_ascii_case(name);
            if header.name.len() == 14 && is("content-length") {
                let digits = std::str::from_utf8(header.value).ok();
                let digits = digits.filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
                let length = digits.and_then(|text| text.parse().ok());
                let length = length.ok_or(AnswerError::BadFraming)?;
                if found.length.replace(length).is_some() {
                    return Err(AnswerError::BadFraming);
                }
            } else if header.name.len() == 17 && is("transfer-encoding") {
                found.transfer_encoding_count += 1;
                found.chunked = header.value.eq_ignore_ascii_case(b"chunked");
            } else if is_hop_by_hop(header.name) {
                found.hop_by_hop += 1;
                if is("connection") {
                    found.take_connection(header.value);
                }
            }
        }
        Ok(found)
    }

    /// Records the `close` and `keep-alive` tokens of a `Connection` header.
    fn take_connection(&mut self, value: &[u8]) {
        for token in value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii) {
            self.close |= token.eq_ignore_ascii_case(b"close");
            self.keep_alive |= token.eq_ignore_ascii_case(b"keep-alive");
        }
    }

    fn framing(
        &self,
        status: u16,
        version: Version,
        method: RequestMethod,
    ) -> Result<AnswerFraming, AnswerError> {
        let bodiless = method == RequestMethod::Head || status == 204 || status == 304;
        match (self.transfer_encoding_count, self.length) {
            (1.., Some(_)) | (2.., None) => Err(AnswerError::BadFraming),
            (1, None) if !self.chunked || version == Version::Http10 => {
                Err(AnswerError::BadFraming)
            }
            _ if bodiless => Ok(AnswerFraming::Length(0)),
            (1, None) => Ok(AnswerFraming::Chunked),
            (_, Some(length)) => Ok(AnswerFraming::Length(length)),
            (_, None) => Ok(AnswerFraming::UntilClose),
        }
    }

    /// Returns whether the endpoint keeps the connection open after this response.
    fn persistence(&self, version: Version) -> Persistence {
        let keeps = match version {
            Version::Http11 => !self.close,
            Version::Http10 => self.keep_alive && !self.close,
        };
        if keeps { Persistence::KeepAlive } else { Persistence::Close }
    }
}

/// Returns the pause that an endpoint asks for, where `now` is the time of the wall clock. `None`
/// means that the header is missing or unreadable. A date in the past is a pause of zero.
pub fn retry_after(head: &[u8], now: UnixMillis) -> Option<Millis> {
    let text = std::str::from_utf8(header_values(head, b"retry-after").next()?).ok()?;
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        // A number beyond `u64` is just a long pause.
        return Some(Millis(text.parse::<u64>().unwrap_or(u64::MAX).saturating_mul(1000)));
    }
    let ahead = date(text)?.0.saturating_sub(now.0);
    Some(Millis(u64::try_from(ahead).unwrap_or_default()))
}

const SAMPLES_WRITTEN: &[u8] = b"x-prometheus-remote-write-samples-written";
const HISTOGRAMS_WRITTEN: &[u8] = b"x-prometheus-remote-write-histograms-written";
const EXEMPLARS_WRITTEN: &[u8] = b"x-prometheus-remote-write-exemplars-written";

/// Returns whether a response has the `X-Prometheus-Remote-Write-*-Written` headers, which every
/// receiver of remote write 2.0 sends.
pub fn has_written_counts(head: &[u8]) -> bool {
    let mut counts = [SAMPLES_WRITTEN, HISTOGRAMS_WRITTEN, EXEMPLARS_WRITTEN].into_iter();
    counts.any(|name| header_values(head, name).next().is_some())
}

/// Returns how many samples and histograms a response calls written, if it has a count of samples.
pub fn written_samples(head: &[u8]) -> Option<u64> {
    let count = |name| str::from_utf8(header_values(head, name).next()?).ok()?.parse::<u64>().ok();
    Some(count(SAMPLES_WRITTEN)?.saturating_add(count(HISTOGRAMS_WRITTEN).unwrap_or_default()))
}

pub fn has_header(head: &[u8], name: &str) -> bool {
    header_values(head, name.as_bytes()).next().is_some()
}

/// Returns the values of the headers with this name in a parsed head.
pub(super) fn header_values<'h>(head: &'h [u8], name: &[u8]) -> impl Iterator<Item = &'h [u8]> {
    head.split(|byte| *byte == b'\n').filter_map(|line| {
        let colon = memchr::memchr(b':', line)?;
        line[..colon].eq_ignore_ascii_case(name).then(|| line[colon + 1..].trim_ascii())
    })
}

/// Parses `Sun, 06 Nov 1994 08:49:37 GMT`, `Sunday, 06-Nov-94 08:49:37 GMT` or `Sun Nov  6 08:49:37
/// 1994`.
fn date(text: &str) -> Option<UnixMillis> {
    let words: Vec<&str> = text.split([' ', '-', ',']).filter(|word| !word.is_empty()).collect();
    let (day, month, year, time) = match words[..] {
        [_, day, month, year, time, "GMT"] => (day, month, year, time),
        [_, month, day, time, year] => (day, month, year, time),
        _ => return None,
    };
    let format = if year.len() == 2 { "%d %b %y %T %z" } else { "%d %b %Y %T %z" };
    let parsed = jiff::Timestamp::strptime(format, format!("{day} {month} {year} {time} +0000"));
    Some(UnixMillis(parsed.ok()?.as_millisecond()))
}

/// Returns whether a response announces HTML.
pub fn is_html(head: &[u8]) -> bool {
    header_values(head, b"content-type")
        .any(|it| it.get(..9).is_some_and(|it| it.eq_ignore_ascii_case(b"text/html")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(bytes: &str, method: RequestMethod) -> AnswerHead {
        match parse(bytes.as_bytes(), method) {
            Ok(ParsedAnswer::Final(answer)) => answer,
            other => panic!("{bytes:?} is {other:?}"),
        }
    }

    /// Cut at any byte, the first part must be incomplete, or as wrong as the whole.
    fn assert_cuts_agree(bytes: &[u8]) {
        let whole = parse(bytes, RequestMethod::Other);
        for cut in 0..bytes.len() {
            match (parse(&bytes[..cut], RequestMethod::Other), whole) {
                (Ok(ParsedAnswer::Partial), _) => {}
                (Ok(part), Ok(whole)) => assert_eq!(part, whole, "cut at {cut}"),
                (Err(_), Err(_)) => {}
                (part, whole) => panic!("cut at {cut}: {part:?}, whole: {whole:?}"),
            }
        }
    }

    #[test]
    fn a_plain_answer_goes_on_as_it_is() {
        let bytes = "HTTP/1.1 204 No Content\r\nDate: today\r\n\r\n";
        let answer = answer(bytes, RequestMethod::Other);
        assert_eq!(answer.status, 204);
        assert_eq!(answer.framing, AnswerFraming::Length(0));
        assert_eq!(answer.persistence, Persistence::KeepAlive);
        assert!(answer.verbatim);
        assert_eq!(answer.bytes, bytes.len());
        assert_cuts_agree(bytes.as_bytes());
    }

    #[test]
    fn the_end_of_a_body_is_found_as_the_rfc_says() {
        use AnswerFraming::*;
        let cases = [
            ("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n", RequestMethod::Other, Length(5)),
            ("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n", RequestMethod::Head, Length(0)),
            (
                "HTTP/1.1 304 Not Modified\r\nContent-Length: 5\r\n\r\n",
                RequestMethod::Other,
                Length(0),
            ),
            (
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n",
                RequestMethod::Other,
                Chunked,
            ),
            (
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n",
                RequestMethod::Head,
                Length(0),
            ),
            ("HTTP/1.1 200 OK\r\n\r\n", RequestMethod::Other, UntilClose),
            ("HTTP/1.0 200 OK\r\n\r\n", RequestMethod::Other, UntilClose),
            ("HTTP/1.1 400\r\nContent-Length: 0\r\n\r\n", RequestMethod::Other, Length(0)),
        ];
        for (bytes, method, framing) in cases {
            assert_eq!(answer(bytes, method).framing, framing, "{bytes:?} {method:?}");
            assert_cuts_agree(bytes.as_bytes());
        }
    }

    #[test]
    fn an_answer_without_content_goes_on_without_an_encoding_of_it() {
        let bytes = "HTTP/1.1 204 No Content\r\nA: b\r\ntransfer-encoding: chunked\r\n\r\n";
        let answer = answer(bytes, RequestMethod::Other);
        assert_eq!((answer.framing, answer.verbatim), (AnswerFraming::Length(0), false));
        let (version, persistence) = (Version::Http11, Persistence::KeepAlive);
        let mut out = Vec::new();
        answer.append_head(bytes.as_bytes(), answer.framing, version, persistence, &mut out);
        assert_eq!(String::from_utf8_lossy(&out), "HTTP/1.1 204 No Content\r\nA: b\r\n\r\n");
    }

    #[test]
    fn interim_answers_are_distinguished() {
        let bytes = b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n";
        assert_eq!(parse(bytes, RequestMethod::Other), Ok(ParsedAnswer::Interim(25)));
        assert_eq!(
            parse(b"HTTP/1.1 101 Switching Protocols\r\n\r\n", RequestMethod::Other),
            Err(AnswerError::Switched)
        );
    }

    #[test]
    fn answers_that_could_be_read_in_two_ways_are_refused() {
        use AnswerError::*;
        let cases = [
            ("HTTP/1.1 200 OK\r\nContent-Length: 5\r\nContent-Length: 5\r\n\r\n", BadFraming),
            ("HTTP/1.1 200 OK\r\nContent-Length: 5, 5\r\n\r\n", BadFraming),
            ("HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n", BadFraming),
            (
                "HTTP/1.1 200 OK\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n",
                BadFraming,
            ),
            ("HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\n", BadFraming),
            ("HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n", BadFraming),
            ("HTTP/1.1 200 OK\nContent-Length: 5\n\n", BadHead),
            ("HTTP/1.1 200 OK\r\nX : a\r\n\r\n", BadHead),
            ("HTTP/1.1 200 OK\r\nX: a\r\n b\r\n\r\n", BadHead),
            ("HTTP/2.0 200 OK\r\n\r\n", BadHead),
            ("SSH-2.0-OpenSSH_9.2\r\n", BadHead),
        ];
        for (bytes, error) in cases {
            assert_eq!(parse(bytes.as_bytes(), RequestMethod::Other), Err(error), "{bytes:?}");
            assert_cuts_agree(bytes.as_bytes());
        }
        let long = format!("HTTP/1.1 200 OK\r\nX: {}\r\n\r\n", "a".repeat(HEAD_BYTES_MAX));
        assert_eq!(parse(long.as_bytes(), RequestMethod::Other), Err(TooLong));
    }

    #[test]
    fn lines_about_the_connection_stay_behind() {
        let bytes = "HTTP/1.0 200 Fine so far\r\nA: 1\r\nConnection: close, x-hop\r\nX-Hop: 1\r\n\
                 Keep-Alive: timeout=5\r\nContent-Length: 5\r\n\r\nhello";
        let answer = answer(bytes, RequestMethod::Other);
        assert!(!answer.verbatim);
        assert_eq!(answer.persistence, Persistence::Close);
        let written = |version, persistence| {
            let mut out = Vec::new();
            answer.append_head(bytes.as_bytes(), answer.framing, version, persistence, &mut out);
            String::from_utf8(out).expect("text stays text")
        };
        let kept = "HTTP/1.1 200 Fine so far\r\nA: 1\r\nContent-Length: 5\r\n";
        assert_eq!(written(Version::Http11, Persistence::KeepAlive), format!("{kept}\r\n"));
        assert_eq!(
            written(Version::Http11, Persistence::Close),
            format!("{kept}Connection: close\r\n\r\n")
        );
        assert_eq!(
            written(Version::Http10, Persistence::KeepAlive),
            format!("{kept}Connection: keep-alive\r\n\r\n")
        );
    }

    fn of(value: &str, now_ms: i64) -> Option<Millis> {
        let head = format!("HTTP/1.1 429 Slow\r\nA: b\r\nretry-AFTER:{value}\r\n\r\n");
        retry_after(head.as_bytes(), UnixMillis(now_ms))
    }

    #[test]
    fn seconds_and_dates_are_read() {
        const THEN: i64 = 784_111_777_000;
        let long = "9".repeat(30);
        let seconds = [("0", 0), (" 7 ", 7000), ("120", 120_000), (&long, u64::MAX)];
        for (value, expected) in seconds {
            assert_eq!(of(value, 5), Some(Millis(expected)), "{value}");
        }
        let dates = [
            "Sun, 06 Nov 1994 08:49:37 GMT",
            "Sunday, 06-Nov-94 08:49:37 GMT",
            "Sun Nov  6 08:49:37 1994",
        ];
        for value in dates {
            assert_eq!(of(value, THEN - 2500), Some(Millis(2500)), "{value}");
            assert_eq!(of(value, THEN + 1), Some(Millis(0)), "{value}");
        }
        assert_eq!(of("Thu, 29 Feb 2024 00:00:00 GMT", 1_709_164_800_000), Some(Millis(0)));
        assert_eq!(of("Fri, 01 Mar 2024 00:00:01 GMT", 1_709_251_200_000), Some(Millis(1000)));
        assert_eq!(of("Thu, 01 Jan 1970 00:00:00 GMT", 0), Some(Millis(0)));
    }

    #[test]
    fn what_is_no_time_says_nothing() {
        for value in ["", "soon", "-1", "1.5", "Sun, 06 Nov 1994 24:49:37 GMT", "Sun, 6 Nov 1994"] {
            assert_eq!(of(value, 0), None, "{value}");
        }
        assert_eq!(retry_after(b"HTTP/1.1 429 X\r\nX-Retry-After: 5\r\n\r\n", UnixMillis(0)), None);
    }
}
