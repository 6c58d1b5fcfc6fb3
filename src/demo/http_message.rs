//! Reads the requests of the demo's endpoint: one at a time, with a declared length.
//!
//! This reader is lenient and slow on purpose, and shares no code with `wire::http`: the proxy's
//! parser must not be checked against itself.

use std::io::{BufRead, Error, ErrorKind, Read, Result};

/// Limit on a request's head, far above what the demo sends.
const HEAD_BYTES_MAX: u64 = 16 << 10;

/// Limit on a request's body. A scrape of the demo takes only a few kilobytes.
const BODY_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, PartialEq, Eq)]
pub struct HttpMessage {
    /// The request line.
    pub first_line: String,
    /// Empty without a `Content-Length`.
    pub body: Vec<u8>,
    headers: Vec<(String, String)>,
}

impl HttpMessage {
    /// Reads the next message. `None` if the connection has ended before its first byte.
    pub fn read(from: &mut impl BufRead) -> Result<Option<HttpMessage>> {
        let mut head = from.by_ref().take(HEAD_BYTES_MAX);
        let Some(first_line) = read_line(&mut head)? else { return Ok(None) };
        let mut message = HttpMessage { first_line, headers: Vec::new(), body: Vec::new() };
        loop {
            let line = read_line(&mut head)?.ok_or(ErrorKind::UnexpectedEof)?;
            if line.is_empty() {
                break;
            }
            let (name, value) = line.split_once(':').ok_or(ErrorKind::InvalidData)?;
            message.headers.push((name.to_ascii_lowercase(), value.trim().to_owned()));
        }
        let length = message.header("content-length").unwrap_or("0").parse::<usize>();
        let length = length.map_err(|_| ErrorKind::InvalidData)?;
        if length > BODY_BYTES_MAX {
            return Err(Error::from(ErrorKind::FileTooLarge));
        }
        message.body.resize(length, 0);
        from.read_exact(&mut message.body)?;
        Ok(Some(message))
    }

    /// Returns the first value of a header. `name` must be in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(it, _)| it == name).map(|(_, value)| value.as_str())
    }

    /// True if the connection ends with this message.
    pub fn closes(&self) -> bool {
        self.header("connection").is_some_and(|it| it.eq_ignore_ascii_case("close"))
    }
}

fn read_line(from: &mut impl BufRead) -> Result<Option<String>> {
    let mut line = String::new();
    if from.read_line(&mut line)? == 0 {
        return Ok(None);
    }
    let line = line.strip_suffix("\r\n").ok_or(ErrorKind::UnexpectedEof)?;
    Ok(Some(line.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUEST: &[u8] = b"POST /x HTTP/1.1\r\nHost: a\r\nContent-Length:  3\r\n\r\nabc";
    const LAST: &[u8] = b"GET / HTTP/1.1\r\nConnection: Close\r\n\r\n";

    #[test]
    fn messages_follow_each_other_on_one_connection() {
        let stream = [REQUEST, LAST].concat();
        let mut rest = stream.as_slice();
        let request = HttpMessage::read(&mut rest).expect("well-formed").expect("there is one");
        assert_eq!(request.first_line, "POST /x HTTP/1.1");
        assert_eq!(request.body, b"abc");
        assert!(!request.closes());
        let last = HttpMessage::read(&mut rest).expect("well-formed").expect("there is one");
        assert!(last.closes());
        assert_eq!(HttpMessage::read(&mut rest).expect("no error at the end"), None);
    }

    #[test]
    fn a_message_cut_at_any_byte_is_an_error() {
        for end in 1..REQUEST.len() {
            assert!(HttpMessage::read(&mut &REQUEST[..end]).is_err(), "cut at {end}");
        }
    }

    #[test]
    fn a_body_beyond_the_bound_is_refused_before_it_is_read() {
        let head = b"POST / HTTP/1.1\r\nContent-Length: 99999999999\r\n\r\n";
        let error = HttpMessage::read(&mut head.as_slice()).expect_err("far too long");
        assert_eq!(error.kind(), ErrorKind::FileTooLarge);
    }
}
