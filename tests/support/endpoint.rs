//! The fake storage, and the one reader of HTTP requests. They share no code with the proxy.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use crate::listener::Listener;

pub const NO_CONTENT: &[u8] = b"HTTP/1.1 204 No Content\r\n\r\n";

/// A request as the endpoint got it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Got {
    pub head: String,
    pub body: Vec<u8>,
    /// The number of the endpoint's connection.
    pub connection: usize,
}

/// A simulated endpoint on the loopback. It serves until the test process ends, so that a proxy
/// that is still stopping can deliver.
pub struct Endpoint {
    pub address: SocketAddr,
    got: Arc<Mutex<Vec<Got>>>,
}

impl Endpoint {
    /// Records each request, and answers as [`answer_each`] does.
    pub fn start(answer: impl Fn(&Got) -> Vec<u8> + Send + Sync + 'static) -> Endpoint {
        let got: Arc<Mutex<Vec<Got>>> = Arc::default();
        let record = got.clone();
        let endpoint = Endpoint::raw(move |mut stream, connection| {
            answer_each(&mut stream, connection, |request| {
                record.lock().expect("no test panics in here").push(request.clone());
                answer(&request)
            });
        });
        Endpoint { got, ..endpoint }
    }

    /// Gives each connection to `part`, with its number.
    pub fn raw(part: impl Fn(TcpStream, usize) + Send + Sync + 'static) -> Endpoint {
        let socket = TcpListener::bind("127.0.0.1:0").expect("a free port");
        Endpoint::at(Listener::on(socket, part).keep_open())
    }

    /// An endpoint that records nothing, at an address where anything or nothing may listen.
    pub fn at(address: SocketAddr) -> Endpoint {
        Endpoint { address, got: Arc::default() }
    }

    pub fn got(&self) -> Vec<Got> {
        self.got.lock().expect("no test panics in here").clone()
    }
}

/// Answers each request of a connection with the result of `answer`; an empty one closes instead.
pub fn answer_each(
    stream: &mut (impl Read + Write),
    connection: usize,
    answer: impl Fn(Got) -> Vec<u8>,
) {
    let mut unread = Vec::new();
    while let Some(request) = read_request(stream, &mut unread, connection) {
        let bytes = answer(request);
        if bytes.is_empty() || stream.write_all(&bytes).and_then(|()| stream.flush()).is_err() {
            return;
        }
    }
}

/// Reads one request with a Content-Length or without a body, `None` at the end of the connection.
pub fn read_request(
    stream: &mut impl Read,
    unread: &mut Vec<u8>,
    connection: usize,
) -> Option<Got> {
    let mut fill = |unread: &mut Vec<u8>| {
        let mut piece = [0; 64 * 1024];
        let bytes = stream.read(&mut piece).unwrap_or(0);
        unread.extend_from_slice(&piece[..bytes]);
        bytes > 0
    };
    let head_bytes = loop {
        match memchr::memmem::find(unread, b"\r\n\r\n") {
            Some(at) => break at + 4,
            None if fill(unread) => {}
            None => return None,
        }
    };
    let head = String::from_utf8_lossy(&unread[..head_bytes]).into_owned();
    assert!(!head.to_lowercase().contains("transfer-encoding"), "bodies come with a length");
    let end = head_bytes + content_length(&head).unwrap_or(0);
    while unread.len() < end {
        if !fill(unread) {
            return None;
        }
    }
    let body = unread[head_bytes..end].to_vec();
    unread.drain(..end);
    Some(Got { head, body, connection })
}

/// Returns the Content-Length in the head of a request or an answer.
pub fn content_length(head: &str) -> Option<usize> {
    let lower = head.to_lowercase();
    let length = lower.lines().find_map(|line| line.strip_prefix("content-length:"))?;
    Some(length.trim().parse().expect("a length"))
}
