//! An outbound HTTP proxy: which URLs go through it, and how requests to it are written.
//!
//! Both follow Go's HTTP client, which Prometheus uses. A request to an https URL goes through a
//! `CONNECT` tunnel. A request to an http URL goes to the proxy itself, with the whole URL as its
//! target.

use std::net::IpAddr;

use base64::Engine as _;
use percent_encoding::percent_decode_str;

use crate::base::net::Net;
use crate::base::secret::Secret;
use crate::wire::http::url::{Scheme, Url, port};

/// The status by which a proxy asks for credentials.
pub const PROXY_AUTHENTICATION_REQUIRED: u16 = 407;

/// An HTTP proxy for outgoing requests, as configured by `proxy_url` or the environment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForwardProxy {
    pub host: String,
    pub port: u16,
    /// The line `Proxy-Authorization` with the credentials of its URL, or nothing.
    authorization: Secret,
    /// The lines of `proxy_connect_header`.
    connect_lines: Secret,
}

/// Selects the proxy for a URL. The default uses no proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProxyRules {
    pub for_http: Option<ForwardProxy>,
    pub for_https: Option<ForwardProxy>,
    /// Hosts that are reached directly, as in `NO_PROXY`. If this is set at all, loopback hosts are
    /// too.
    pub exceptions: Option<String>,
}

impl ForwardProxy {
    /// Parses a proxy URL. An error is worded to follow the URL in a sentence, and contains no
    /// credentials.
    pub fn parse(url: &str, connect_lines: Secret) -> Result<ForwardProxy, String> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        if !scheme.eq_ignore_ascii_case("http") {
            return Err("is not supported: only a proxy that begins with http:// is".into());
        }
        let (login, address) = rest.rsplit_once('@').map_or((None, rest), |it| (Some(it.0), it.1));
        let Url { host, port, .. } =
            Url::parse(&format!("http://{address}")).map_err(|it| it.to_string())?;
        let is_given = connect_lines
            .0
            .lines()
            .any(|it| it.to_ascii_lowercase().starts_with("proxy-authorization:"));
        if is_given && login.is_some() {
            return Err("has credentials, and proxy_connect_header has some too".into());
        }
        let line = login.map(|login| {
            let login = if login.contains(':') { login.to_owned() } else { format!("{login}:") };
            let coded = base64::engine::general_purpose::STANDARD
                .encode(percent_decode_str(&login).collect::<Vec<u8>>());
            format!("Proxy-Authorization: Basic {coded}\r\n")
        });
        Ok(ForwardProxy {
            host,
            port,
            authorization: Secret(line.unwrap_or_default()),
            connect_lines,
        })
    }

    /// Returns the request that opens a tunnel to a server.
    pub fn connect_head(&self, host: &str, port: u16) -> Vec<u8> {
        let (lines, authorization) = (&self.connect_lines.0, &self.authorization.0);
        format!(
            "CONNECT {host}:{port} HTTP/1.1\r\nHost: {host}:{port}\r\n{lines}{authorization}\r\n"
        )
        .into()
    }

    /// Rewrites a request head for a plain HTTP proxy: makes the target an absolute URL and adds
    /// the proxy's credentials. The second line must be `Host`, as in every head we write.
    pub fn plain_head(&self, head: &[u8]) -> Vec<u8> {
        let mut lines = head.splitn(3, |byte| *byte == b'\n');
        let [first, host, rest] = [(); 3].map(|()| lines.next().unwrap_or_default());
        let (method, target) = first.split_at(memchr::memchr(b' ', first).map_or(0, |at| at + 1));
        let authority = host.strip_prefix(b"Host:").unwrap_or_default().trim_ascii();
        let authorization = self.authorization.0.as_bytes();
        [method, b"http://", authority, target, b"\n", host, b"\n", authorization, rest].concat()
    }
}

impl ProxyRules {
    /// Returns the proxy by which a server is reached.
    pub fn of(&self, scheme: Scheme, host: &str, port: u16) -> Option<&ForwardProxy> {
        let proxy = match scheme {
            Scheme::Http => self.for_http.as_ref(),
            Scheme::Https => self.for_https.as_ref(),
        };
        let host = host.trim_matches(['[', ']']).to_ascii_lowercase();
        let is_loopback =
            host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let is_listed = |list: &String| {
            is_loopback
                || list.split(',').any(|it| matches(&it.trim().to_ascii_lowercase(), &host, port))
        };
        proxy.filter(|_| !self.exceptions.as_ref().is_some_and(is_listed))
    }
}

/// How to reach a server: directly, or through an outbound proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum WayOut {
    #[default]
    Direct,
    /// The proxy gets each request, without TLS.
    Plain(ForwardProxy),
    /// The proxy opens a tunnel to this host and port.
    Tunnel(ForwardProxy, String, u16),
}

impl WayOut {
    /// Chooses how to reach the server at `host` and `port` under these proxy rules.
    pub fn to(scheme: Scheme, host: &str, port: u16, rules: &ProxyRules) -> WayOut {
        match (rules.of(scheme, host, port).cloned(), scheme) {
            (None, _) => WayOut::Direct,
            (Some(proxy), Scheme::Http) => WayOut::Plain(proxy),
            (Some(proxy), Scheme::Https) => WayOut::Tunnel(proxy, host.to_owned(), port),
        }
    }

    /// Returns the host and port to connect to. Only the proxy looks up the name of a server behind it.
    pub fn first_host<'w>(&'w self, server: (&'w str, u16)) -> (&'w str, u16) {
        match self {
            WayOut::Direct => server,
            WayOut::Plain(proxy) | WayOut::Tunnel(proxy, ..) => (&proxy.host, proxy.port),
        }
    }

    /// Returns the proxy if requests are sent to it as plain HTTP, without a tunnel.
    pub fn plain_proxy(&self) -> Option<&ForwardProxy> {
        match self {
            WayOut::Plain(proxy) => Some(proxy),
            WayOut::Direct | WayOut::Tunnel(..) => None,
        }
    }
}

/// Returns whether a `NO_PROXY` entry matches a server. `example.com` matches that domain and its
/// subdomains; `.example.com` matches only the subdomains.
fn matches(entry: &str, host: &str, host_port: u16) -> bool {
    let ip = host.parse::<IpAddr>().ok();
    if let Ok(net) = entry.parse::<Net>() {
        return ip.is_some_and(|ip| net.contains(ip));
    }
    let (name, is_its_port) = match entry.rsplit_once(':').filter(|_| !entry.ends_with(']')) {
        Some((name, text)) => (name, port(text) == Some(host_port)),
        None => (entry, true),
    };
    let is_below = |domain: &str| host.strip_suffix(domain).is_some_and(|it| it.ends_with('.'));
    let is_its_host = match name.strip_prefix("*.").or(name.strip_prefix('.')) {
        _ if ip.is_some() => name.trim_matches(['[', ']']).parse().ok() == ip,
        Some(domain) => is_below(domain),
        None => host == name || !name.is_empty() && is_below(name),
    };
    entry == "*" || is_its_host && is_its_port
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy(url: &str) -> Result<ForwardProxy, String> {
        ForwardProxy::parse(url, Secret("X-A: 1\r\n".into()))
    }

    #[test]
    fn the_exceptions_are_those_of_go() {
        let cases = [
            (None, "localhost", 80, true),
            (Some(""), "localhost", 80, false),
            (Some(""), "[::1]", 80, false),
            (Some(""), "a.example", 80, true),
            (Some("*"), "a.example", 80, false),
            (Some("x, A.example"), "a.EXAMPLE", 80, false),
            (Some("a.example"), "b.a.example", 80, false),
            (Some("a.example"), "ba.example", 80, true),
            (Some(".a.example"), "a.example", 80, true),
            (Some("*.a.example"), "b.a.example", 80, false),
            (Some("a.example:81"), "a.example", 80, true),
            (Some("a.example:81"), "a.example", 81, false),
            (Some("10.0.0.0/8"), "10.1.2.3", 80, false),
            (Some("10.0.0.0/8"), "11.1.2.3", 80, true),
            (Some("10.1.2.3:81"), "10.1.2.3", 81, false),
            (Some("2.3"), "10.1.2.3", 80, true),
            (Some("[fd00::1]:81"), "[fd00::1]", 81, false),
            (Some("fd00::1"), "[fd00:0::1]", 80, false),
        ];
        for (list, host, port, is_used) in cases {
            let exceptions = list.map(str::to_owned);
            let rules = ProxyRules { for_http: proxy("p:1").ok(), for_https: None, exceptions };
            assert_eq!(rules.of(Scheme::Http, host, port).is_some(), is_used, "{list:?} {host}");
            assert_eq!(rules.of(Scheme::Https, host, port), None);
        }
    }

    #[test]
    fn a_tunnel_gets_the_connect_headers_and_a_plain_request_only_the_credentials() {
        let proxy = proxy("http://me:p%40ss@proxy:3128").expect("a good url");
        let login = "Proxy-Authorization: Basic bWU6cEBzcw==\r\n";
        let connect = format!("CONNECT s:443 HTTP/1.1\r\nHost: s:443\r\nX-A: 1\r\n{login}\r\n");
        assert_eq!(proxy.connect_head("s", 443), connect.as_bytes());
        let plain = format!("POST http://s:81/w?a HTTP/1.1\r\nHost: s:81\r\n{login}B: 2\r\n\r\n");
        assert_eq!(
            proxy.plain_head(b"POST /w?a HTTP/1.1\r\nHost: s:81\r\nB: 2\r\n\r\n"),
            plain.as_bytes()
        );
        assert!(!format!("{proxy:?}").contains("bWU6"));
    }

    #[test]
    fn other_kinds_of_proxies_are_refused() {
        for url in ["socks5://p:1", "https://p:1", "http://me:secret@", "http://p:x"] {
            assert!(proxy(url).is_err_and(|why| !why.contains("secret")), "{url}");
        }
    }
}
