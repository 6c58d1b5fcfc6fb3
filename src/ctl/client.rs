//! Client of the admin listener: one request on one connection.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rustls::{ClientConnection, StreamOwned};

use crate::cli::AdminTarget;
use crate::config::address::{ADMIN_PORT, port_alone};
use crate::runtime::named_file;
use crate::tls::files::{ClientTlsFiles, ServerVerification, client_config};
use crate::tls::server_name;
use crate::tls::versions::TlsVersions;

/// The listener answers at once; a machine in trouble may be slower.
const TIMEOUT: Duration = Duration::from_secs(10);
/// A reload may open a queue, which is read to its end.
const ACTION_TIMEOUT: Duration = Duration::from_secs(60);
/// Far above the status of a node with as many groups and sources as possible.
const ANSWER_BYTES_MAX: u64 = 256 * 1024 * 1024;

#[derive(Clone, Copy, Debug)]
pub enum AdminMethod {
    Get,
    Post,
}

#[derive(Debug, PartialEq, Eq)]
pub struct AdminAnswer {
    pub status: u16,
    pub body: String,
}

impl AdminTarget<'_> {
    pub fn ask(&self, method: AdminMethod, target: &str) -> io::Result<AdminAnswer> {
        let (is_tls, host_port) = match self.admin.strip_prefix("https://") {
            Some(host_port) => (true, with_port(host_port)),
            None => (false, with_port(self.admin.trim_start_matches("http://"))),
        };
        let host_port = host_port.as_str();
        let (method, timeout) = match method {
            AdminMethod::Get => ("GET", TIMEOUT),
            AdminMethod::Post => ("POST", ACTION_TIMEOUT),
        };
        let authorization = self.authorization()?;
        let request = format!(
            "{method} {target} HTTP/1.1\r\nHost: {host_port}\r\nAccept: application/json\r\n\
             {authorization}Content-Length: 0\r\nConnection: close\r\n\r\n"
        );
        let stream = connect(host_port)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        let answer = match is_tls {
            true => exchange(self.sealed(stream, host_port)?, &request)?,
            false => exchange(stream, &request)?,
        };
        parse(&answer).ok_or_else(|| io::Error::other("what answers there is no HTTP server"))
    }

    fn authorization(&self) -> io::Result<String> {
        let Some(user) = self.user else { return Ok(String::new()) };
        let password = match self.password_file {
            Some(path) => named_file::read(path.as_ref())
                .and_then(|bytes| String::from_utf8(bytes).map_err(io::Error::other))
                .map_err(|error| io::Error::other(format!("'{path}': {error}")))?,
            None => String::new(),
        };
        let both =
            BASE64_STANDARD.encode(format!("{user}:{}", password.trim_end_matches(['\r', '\n'])));
        Ok(format!("Authorization: Basic {both}\r\n"))
    }

    fn sealed(
        &self,
        stream: TcpStream,
        host_port: &str,
    ) -> io::Result<StreamOwned<ClientConnection, TcpStream>> {
        let files = ClientTlsFiles {
            authority: self.ca_file.map(PathBuf::from),
            certificate: self.certificate.map(|(one, other)| (one.into(), other.into())),
            verification: ServerVerification::Required,
            versions: TlsVersions::default(),
        };
        let config = client_config(&files).map_err(|faults| {
            let faults: Vec<String> = faults.into_iter().map(|fault| fault.problem).collect();
            io::Error::other(faults.join(", "))
        })?;
        let host = host_port.rsplit_once(':').map_or(host_port, |(host, _)| host);
        let name = server_name(host).ok_or(io::ErrorKind::InvalidInput)?;
        let session = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
        Ok(StreamOwned::new(session, stream))
    }
}

/// Completes a port alone, which is one of this machine, and a host alone.
fn with_port(typed: &str) -> String {
    let typed = typed.trim_end_matches('/');
    match port_alone(typed) {
        Some(port) => format!("127.0.0.1:{port}"),
        None if !typed.contains(':') || typed.ends_with(']') => format!("{typed}:{ADMIN_PORT}"),
        None => typed.to_owned(),
    }
}

fn exchange(mut stream: impl Read + Write, request: &str) -> io::Result<Vec<u8>> {
    stream.write_all(request.as_bytes())?;
    let mut answer = Vec::new();
    stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer)?;
    Ok(answer)
}

/// Connects to the first address that answers.
fn connect(host_port: &str) -> io::Result<TcpStream> {
    let mut last = io::Error::from(io::ErrorKind::NotFound);
    for address in host_port.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, TIMEOUT) {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Reads an answer that ends with its connection.
fn parse(answer: &[u8]) -> Option<AdminAnswer> {
    let head_bytes = memchr::memmem::find(answer, b"\r\n\r\n")?;
    let head = std::str::from_utf8(&answer[..head_bytes]).ok()?;
    let status = head.strip_prefix("HTTP/1.")?.split(' ').nth(1)?.parse().ok()?;
    let body = String::from_utf8_lossy(&answer[head_bytes + 4..]).into_owned();
    Some(AdminAnswer { status, body })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_or_a_host_is_enough_to_find_a_node() {
        let cases = [
            ("9099", "127.0.0.1:9099"),
            (":9099", "127.0.0.1:9099"),
            ("node", "node:9092"),
            ("[::1]", "[::1]:9092"),
            ("node:1/", "node:1"),
        ];
        for (typed, expected) in cases {
            assert_eq!(with_port(typed), expected);
        }
    }

    #[test]
    fn an_answer_is_read_and_what_is_none_is_not() {
        let answer = parse(b"HTTP/1.1 409 Conflict\r\nA: b\r\n\r\n{}\r\n\r\n");
        assert_eq!(answer, Some(AdminAnswer { status: 409, body: "{}\r\n\r\n".into() }));
        for other in [&b"SSH-2.0-OpenSSH_9.2\r\n"[..], b"", b"HTTP/1.1 xx\r\n\r\n"] {
            assert_eq!(parse(other), None);
        }
    }
}
