//! A blocking HTTP client, just enough to query the programs under test.
//!
//! HTTP/1.0 keeps it simple: an answer is neither chunked nor kept alive, and ends with its
//! connection.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

/// The longest wait for an answer; reading a whole storage back is the slowest.
const ANSWER_MAX: Duration = Duration::from_secs(60);

/// Gets `target` from the loopback's `port`, and returns the body of a 2xx answer.
pub fn get(port: u16, target: &str) -> io::Result<String> {
    get_at((Ipv4Addr::LOCALHOST, port).into(), target)
}

pub fn get_at(address: SocketAddr, target: &str) -> io::Result<String> {
    ask(address, &format!("GET {target} HTTP/1.0\r\nHost: {address}\r\n\r\n"))
}

/// Posts `body` to `target` on the loopback's `port`, and returns the body of a 2xx answer.
pub fn post(port: u16, target: &str, body: &str) -> io::Result<String> {
    let length = body.len();
    ask(
        (Ipv4Addr::LOCALHOST, port).into(),
        &format!(
            "POST {target} HTTP/1.0\r\nHost: 127.0.0.1:{port}\r\nContent-Length: {length}\r\n\r\n{body}"
        ),
    )
}

/// Gets `target` from `address`, and returns the status.
pub fn status(address: SocketAddr, target: &str) -> io::Result<u16> {
    let (status, _) =
        exchange(address, &format!("GET {target} HTTP/1.0\r\nHost: {address}\r\n\r\n"))?;
    Ok(status)
}

fn ask(address: SocketAddr, request: &str) -> io::Result<String> {
    let (status, body) = exchange(address, request)?;
    match status {
        200..=299 => Ok(body),
        _ => Err(io::Error::other(format!("status {status}: {body}"))),
    }
}

fn exchange(address: SocketAddr, request: &str) -> io::Result<(u16, String)> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(5))?;
    stream.set_read_timeout(Some(ANSWER_MAX))?;
    stream.write_all(request.as_bytes())?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer)?;
    let answer = String::from_utf8(answer).map_err(io::Error::other)?;
    let (head, body) = answer.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    Ok((status.ok_or(io::ErrorKind::InvalidData)?, body.to_owned()))
}

/// Escapes `text` for a query.
pub fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) {
            escaped.push(char::from(byte));
        } else {
            escaped.push_str(&format!("%{byte:02X}"));
        }
    }
    escaped
}
