//! URLs of endpoints.

use std::fmt;
use std::net::Ipv6Addr;

use percent_encoding::percent_decode_str;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    pub scheme: Scheme,
    /// Without the port.
    pub host: String,
    pub port: u16,
    /// Host and port as they go into `Host`.
    pub authority: String,
    /// As written; may be empty.
    pub path: String,
    /// Without `?`.
    pub query: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    Http,
    Https,
}

impl Scheme {
    pub fn text(self) -> &'static str {
        match self {
            Scheme::Http => "http",
            Scheme::Https => "https",
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum UrlFault {
    /// Another scheme, or none.
    Scheme,
    /// Bytes that no URL may hold, or a fragment.
    Bytes,
    Credentials,
    Host,
    Port,
}

impl fmt::Display for UrlFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            UrlFault::Scheme => "does not begin with http:// or https://",
            UrlFault::Bytes => "holds bytes that a URL may not, or a fragment",
            UrlFault::Credentials => "holds credentials",
            UrlFault::Host => "has no valid host: a name, or an address, IPv6 in brackets",
            UrlFault::Port => "has no valid port",
        })
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", self.scheme.text(), self.authority, self.path)?;
        if self.query.is_empty() { Ok(()) } else { write!(f, "?{}", self.query) }
    }
}

impl Url {
    pub fn parse(text: &str) -> Result<Url, UrlFault> {
        let (scheme, after) = text.split_once("://").ok_or(UrlFault::Scheme)?;
        let (scheme, default_port) = match scheme.to_ascii_lowercase().as_str() {
            "http" => (Scheme::Http, 80),
            "https" => (Scheme::Https, 443),
            _ => return Err(UrlFault::Scheme),
        };
        if !after.bytes().all(|byte| byte.is_ascii_graphic()) || after.contains('#') {
            return Err(UrlFault::Bytes);
        }
        let end = after.find(['/', '?']).unwrap_or(after.len());
        let (authority, rest) = after.split_at(end);
        if authority.contains('@') {
            return Err(UrlFault::Credentials);
        }
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
            _ => (authority, None),
        };
        if !is_host(host) {
            return Err(UrlFault::Host);
        }
        let port = match port {
            None => default_port,
            Some(port) => self::port(port).filter(|port| *port > 0).ok_or(UrlFault::Port)?,
        };
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        Ok(Url {
            scheme,
            host: host.to_owned(),
            port,
            authority: authority.to_owned(),
            path: path.to_owned(),
            query: query.to_owned(),
        })
    }
}

/// Returns the decoded user and password of a URL, if it has any, and the URL without them.
pub fn split_login(text: &str) -> (Option<[String; 2]>, String) {
    let (scheme, rest) = text.split_once("://").unwrap_or_default();
    let Some(at) = rest.split(['/', '?', '#']).next().and_then(|it| it.rfind('@')) else {
        return (None, text.into());
    };
    let (user, password) = rest[..at].split_once(':').unwrap_or((&rest[..at], ""));
    let login = [user, password].map(|it| percent_decode_str(it).decode_utf8_lossy().into_owned());
    (Some(login), format!("{scheme}://{}", &rest[at + 1..]))
}

/// Parses a port. Only digits are allowed, because `parse` would take a leading `+`.
pub fn port(text: &str) -> Option<u16> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok())?
}

/// Returns whether `host` is a name, an IPv4 address, or an IPv6 address in brackets. Anything else
/// in `Host` would be refused by servers.
pub fn is_host(host: &str) -> bool {
    match host.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']').is_some_and(|ip| ip.parse::<Ipv6Addr>().is_ok()),
        None => {
            let is_of_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
            !host.is_empty() && host.bytes().all(is_of_name)
        }
    }
}

/// Hides secrets in a URL, or in a text that was meant to be one.
///
/// A password may occur even without a scheme, or before a percent-encoded `@`. So this hides
/// everything before the last `@`, and the query.
pub fn redacted(text: &str) -> String {
    let begins_with = |scheme: &&str| {
        text.get(..scheme.len()).is_some_and(|start| start.eq_ignore_ascii_case(scheme))
    };
    let scheme = ["http://", "https://"].iter().find(|scheme| begins_with(scheme));
    let (scheme, rest) = text.split_at(scheme.map_or(0, |scheme| scheme.len()));
    let at = rest.rfind('@').max(rest.rfind("%40"));
    let (hidden, rest) = at.map_or(("", rest), |at| ("***", &rest[at..]));
    match rest.split_once('?') {
        Some((rest, _)) => format!("{scheme}{hidden}{rest}?***"),
        None => format!("{scheme}{hidden}{rest}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_taken_apart() {
        let cases = [
            ("http://a", Scheme::Http, "a", 80, "a", "", ""),
            ("http://a/", Scheme::Http, "a", 80, "a", "/", ""),
            ("HTTP://a:8428/x/y/?k=v&w", Scheme::Http, "a", 8428, "a:8428", "/x/y/", "k=v&w"),
            ("http://[::1]:80?k", Scheme::Http, "[::1]", 80, "[::1]:80", "", "k"),
            ("http://[::1]", Scheme::Http, "[::1]", 80, "[::1]", "", ""),
            ("https://a/b", Scheme::Https, "a", 443, "a", "/b", ""),
        ];
        for (text, scheme, host, port, authority, path, query) in cases {
            let url = Url::parse(text).expect(text);
            assert_eq!((url.scheme, url.host.as_str(), url.port), (scheme, host, port), "{text}");
            let parts = (url.authority.as_str(), url.path.as_str(), url.query.as_str());
            assert_eq!(parts, (authority, path, query), "{text}");
        }
    }

    #[test]
    fn what_may_be_secret_in_a_url_is_not_shown_however_it_is_written() {
        let cases = [
            ("http://a:80/w", "http://a:80/w"),
            ("a:80", "a:80"),
            ("http://me:geheim@a:80/w", "http://***@a:80/w"),
            ("HTTPS://me:ge@heim@a/w", "HTTPS://***@a/w"),
            ("http://me:geheim%40a:80/", "http://***%40a:80/"),
            ("http://me:ge/he?im@a/", "http://***@a/"),
            ("me:geheim@a:80/w", "***@a:80/w"),
            ("//me:geheim@a", "***@a"),
            ("http:/me:geheim@a", "***@a"),
            ("me:geheim@http://a", "***@http://a"),
            ("http://a/w?token=geheim", "http://a/w?***"),
            ("a?token=geheim", "a?***"),
        ];
        for (text, expected) in cases {
            assert_eq!(redacted(text), expected);
        }
    }

    #[test]
    fn what_is_no_url_of_an_endpoint_is_refused() {
        let cases = [
            ("a:80", UrlFault::Scheme),
            ("ftp://a", UrlFault::Scheme),
            ("http://", UrlFault::Host),
            ("http://:80", UrlFault::Host),
            ("http://a:0", UrlFault::Port),
            ("http://a:x", UrlFault::Port),
            ("http://a:+80", UrlFault::Port),
            ("http://::1", UrlFault::Host),
            ("http://[::1", UrlFault::Host),
            ("http://[a]:80", UrlFault::Host),
            ("http://{a}:80", UrlFault::Host),
            ("http://a\"b", UrlFault::Host),
            ("http://a/#b", UrlFault::Bytes),
            ("http://a b", UrlFault::Bytes),
            ("http://u:p@a", UrlFault::Credentials),
        ];
        for (text, fault) in cases {
            assert_eq!(Url::parse(text), Err(fault), "{text}");
        }
    }
}
