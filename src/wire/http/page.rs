//! Answers of the admin listener to people and scrapers. No source ever gets one.

use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;

use crate::wire::http::date::HttpDate;
use crate::wire::http::head::Persistence;
use crate::wire::http::reply::BASIC_CHALLENGE;

/// A shorter body fits into one packet anyway.
const COMPRESSED_BYTES_MIN: usize = 1024;

/// The fastest level that builds its own Huffman codes.
const GZIP_LEVEL: Compression = Compression::new(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageStatus {
    Ok,
    Accepted,
    BadRequest,
    /// The answer asks for a name and a password.
    Unauthorized,
    Forbidden,
    NotFound,
    NotAllowed,
    Conflict,
    TooLarge,
    Unavailable,
}

impl PageStatus {
    fn line(self) -> &'static str {
        match self {
            PageStatus::Ok => "200 OK",
            PageStatus::Accepted => "202 Accepted",
            PageStatus::BadRequest => "400 Bad Request",
            PageStatus::Unauthorized => "401 Unauthorized",
            PageStatus::Forbidden => "403 Forbidden",
            PageStatus::NotFound => "404 Not Found",
            PageStatus::NotAllowed => "405 Method Not Allowed",
            PageStatus::Conflict => "409 Conflict",
            PageStatus::TooLarge => "413 Content Too Large",
            PageStatus::Unavailable => "503 Service Unavailable",
        }
    }
}

/// An HTTP response of the admin listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    pub status: PageStatus,
    pub content_type: &'static str,
    /// Value of the `Allow` header in a 405 response.
    pub allow: Option<&'static str>,
    /// Further header lines, each with its CRLF.
    pub headers: String,
    pub body: Vec<u8>,
}

impl Page {
    pub fn text(status: PageStatus, text: &str) -> Page {
        Page { status, ..Page::ok("text/plain; charset=utf-8", text.to_owned()) }
    }

    pub fn ok(content_type: &'static str, body: String) -> Page {
        let (status, headers) = (PageStatus::Ok, String::new());
        Page { status, content_type, allow: None, headers, body: body.into_bytes() }
    }

    /// Adds header lines, each with its CRLF.
    pub fn with_headers(self, headers: &str) -> Page {
        Page { headers: self.headers + headers, ..self }
    }

    /// Compresses the body with gzip, unless it is short.
    pub fn compressed(self) -> Page {
        if self.body.len() < COMPRESSED_BYTES_MIN {
            return self;
        }
        let mut encoder = GzEncoder::new(Vec::new(), GZIP_LEVEL);
        let body = encoder.write_all(&self.body).and_then(|()| encoder.finish());
        let body = body.expect("a vector takes every write");
        Page { body, ..self }.with_headers("Content-Encoding: gzip\r\n")
    }

    /// Formats the head. An answer to HEAD consists of nothing else.
    pub fn head(&self, persistence: Persistence, date: HttpDate) -> Vec<u8> {
        let Page { status: status_of, content_type, allow, headers, body } = self;
        let (status, length) = (status_of.line(), body.len());
        let mut head = format!(
            "HTTP/1.1 {status}\r\nDate: {date}\r\nContent-Type: {content_type}\r\nContent-Length: {length}\r\n\
             Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\n{headers}"
        );
        if let Some(allow) = allow {
            head += &format!("Allow: {allow}\r\n");
        }
        if *status_of == PageStatus::Unauthorized {
            head += BASIC_CHALLENGE;
        }
        if persistence == Persistence::Close {
            head += "Connection: close\r\n";
        }
        head += "\r\n";
        head.into_bytes()
    }
}
