//! Client of the admin listener: one request on one connection.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::base::text::shell_word;
use crate::cli::AdminTarget;
use crate::config::address::{ADMIN_PORT, port_alone};
use crate::http_client::{Connection, basic_auth, request_head, tls_to};
use crate::runtime::named_file;

/// Timeout for connecting and for GET requests. It allows for an overloaded machine.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for POST requests. It is longer because a reload may have to scan a queue on disk.
const ACTION_TIMEOUT: Duration = Duration::from_secs(60);
/// Limit on a response, far above the status of a node with the most groups and sources.
const ANSWER_BYTES_MAX: usize = 256 * 1024 * 1024;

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
    /// Returns the flags of the login as they were given, each behind a blank.
    pub fn login_flags(&self) -> String {
        let (certificate, key) = self.certificate.unzip();
        let flags = [
            ("user", self.user),
            ("password-file", self.password_file),
            ("ca-file", self.ca_file),
            ("cert-file", certificate),
            ("key-file", key),
        ];
        flags
            .iter()
            .filter_map(|(flag, value)| Some(format!(" --{flag} {}", shell_word((*value)?))))
            .collect()
    }

    /// Sends one request to the node's admin listener, and returns its response.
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
        let mut headers = vec![("Accept", "application/json"), ("Connection", "close")];
        headers.extend(authorization.as_deref().map(|value| ("Authorization", value)));
        let request = request_head((method, target), host_port, &headers, 0)?;
        let connection = Connection::open(host_port, TIMEOUT)?;
        let certificate = self.certificate.map(|(chain, key)| (chain.into(), key.into()));
        let tls = is_tls.then(|| tls_to(host_port, self.ca_file.map(PathBuf::from), certificate));
        let mut connection = connection.with_tls(tls.transpose()?.as_ref())?;
        let response = connection.send(&request, Instant::now() + timeout, ANSWER_BYTES_MAX)?;
        let body = String::from_utf8_lossy(&response.body).into_owned();
        Ok(AdminAnswer { status: response.status, body })
    }

    /// Returns a warning for each flag that has no effect without another.
    pub fn idle_flags(&self) -> impl Iterator<Item = &'static str> {
        let has_tls_files = self.ca_file.is_some() || self.certificate.is_some();
        let all = [
            (
                self.password_file.is_some() && self.user.is_none(),
                "--password-file has no effect without --user",
            ),
            (
                has_tls_files && !self.admin.starts_with("https://"),
                "--ca-file and --cert-file have no effect unless --admin begins with https://",
            ),
        ];
        all.into_iter().filter(|(is_idle, _)| *is_idle).map(|(_, warning)| warning)
    }

    fn authorization(&self) -> io::Result<Option<String>> {
        let Some(user) = self.user else { return Ok(None) };
        let password = match self.password_file {
            Some(path) => named_file::read(path.as_ref())
                .and_then(|bytes| String::from_utf8(bytes).map_err(io::Error::other))
                .map_err(|error| io::Error::other(format!("'{path}': {error}")))?,
            None => String::new(),
        };
        Ok(Some(basic_auth(user, password.trim_end_matches(['\r', '\n']))))
    }
}

/// Completes an address: a bare port means localhost, and a bare host gets the default port.
fn with_port(typed: &str) -> String {
    let typed = typed.trim_end_matches('/');
    match port_alone(typed) {
        Some(port) => format!("127.0.0.1:{port}"),
        None if !typed.contains(':') || typed.ends_with(']') => format!("{typed}:{ADMIN_PORT}"),
        None => typed.to_owned(),
    }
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
}
