//! Addresses of listeners and nodes, as people type them, and which of them clash.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::values::Parsed;
use crate::runtime::own_names;
use crate::wire::http::url::{is_host, port, redacted};

/// Port of the sources' listener if only its host is given.
pub const PORT: u16 = 9091;
/// Port of the admin listener if only its host is given.
pub const ADMIN_PORT: u16 = 9092;
/// UDP port of a cluster's node if only its host is given.
pub const CLUSTER_PORT: u16 = 6746;

/// Reads an address. A port alone (`9091`, `:9091`, `*:9091`) stands for all addresses, and a host
/// without a port gets the default one.
pub fn address(text: &str, default_port: u16) -> Parsed<SocketAddr> {
    let typed = text.trim();
    let fault = |why: &dyn std::fmt::Display| format!("'{}': {why}", redacted(text));
    if typed.contains("://") {
        return Err(fault(&"is a URL: write only its host and port"));
    }
    if let Some(ip) = bare_ip(typed) {
        return Ok(SocketAddr::new(ip, default_port));
    }
    let whole = match port_alone(typed) {
        Some(port) => format!("{}:{port}", Ipv4Addr::UNSPECIFIED),
        None => typed.to_owned(),
    };
    let addresses = own_names::look_up(whole).map_err(|error| fault(&error))?;
    addresses.first().copied().ok_or_else(|| fault(&"has no address"))
}

/// Parses an IP address without a port. Also accepts `localhost` and `*`.
fn bare_ip(text: &str) -> Option<IpAddr> {
    match text {
        "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
        "*" => Some(Ipv4Addr::UNSPECIFIED.into()),
        _ => match text.strip_circumfix('[', ']') {
            Some(bare) => bare.parse::<Ipv6Addr>().ok().map(IpAddr::from),
            None => text.parse().ok(),
        },
    }
}

/// Returns the port if the text names no host. Go writes `:9091`.
pub fn port_alone(text: &str) -> Option<&str> {
    let digits = text.strip_prefix("*:").or_else(|| text.strip_prefix(':')).unwrap_or(text);
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then_some(digits)
}

/// Parses `--cluster-bind`, where a port alone stands for all addresses.
pub fn cluster_bind(text: &str) -> Parsed<SocketAddr> {
    match port_alone(text.trim()) {
        Some(port) => cluster_address(&format!("{}:{port}", Ipv4Addr::UNSPECIFIED)),
        None => cluster_address(text.trim()),
    }
}

/// Resolves a node's host, with an optional port, to its first socket address.
pub fn cluster_address(text: &str) -> Parsed<SocketAddr> {
    let fault = |why: &dyn std::fmt::Display| format!("'{}' {why}", redacted(text));
    let (host, port) = host_and_port(text).ok_or_else(|| fault(&"is no address"))?;
    let found = own_names::look_up((host.as_str(), port)).map_err(|error| fault(&error))?;
    found.first().copied().ok_or_else(|| fault(&"has no address"))
}

/// Parses a node's `host`, `host:port` or `[v6]:port`.
pub fn host_and_port(text: &str) -> Option<(String, u16)> {
    // A resolver would parse a bare port number as an IPv4 address.
    if port_alone(text).is_some() {
        return None;
    }
    if text.parse::<Ipv6Addr>().is_ok() {
        return Some((text.to_owned(), CLUSTER_PORT));
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, digits)) if !text.ends_with(']') => (host, port(digits)?),
        _ => (text, CLUSTER_PORT),
    };
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    is_host(host).then(|| (bare.to_owned(), port))
}

/// Returns whether two listeners have an address in common.
pub fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let (a, b) = (one.ip(), other.ip());
    // Port 0 stands for a different free port each time.
    one.port() == other.port() && one.port() != 0 && (a == b || covers(a, b) || covers(b, a))
}

/// Returns whether an endpoint's host and port lead to the listener at `listen`. No resolver or
/// kernel is asked, because names and the machine's addresses may change until the start.
pub fn points_to_listener(host: &str, port: u16, listen: SocketAddr) -> bool {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    let ips = match bare.parse::<IpAddr>() {
        // A connection to the unspecified address reaches the machine itself.
        Ok(ip) if ip == Ipv4Addr::UNSPECIFIED => vec![Ipv4Addr::LOCALHOST.into()],
        Ok(ip) if ip == Ipv6Addr::UNSPECIFIED => vec![Ipv6Addr::LOCALHOST.into()],
        Ok(ip) => vec![ip.to_canonical()],
        Err(_) if bare.eq_ignore_ascii_case("localhost") => {
            vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]
        }
        Err(_) => Vec::new(),
    };
    let is_there = |ip: IpAddr| {
        ip == listen.ip().to_canonical() || ip.is_loopback() && covers(listen.ip(), ip)
    };
    port == listen.port() && ips.into_iter().any(is_there)
}

/// Returns whether `all` is a wildcard address that includes `ip`. `[::]` includes IPv4.
fn covers(all: IpAddr, ip: IpAddr) -> bool {
    all.is_unspecified() && (all.is_ipv6() || ip.is_ipv4())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_read_as_it_is_typed() {
        let cases = [
            ("127.0.0.1:80", "127.0.0.1:80"),
            ("9092", "0.0.0.0:9092"),
            (":9092", "0.0.0.0:9092"),
            ("*:9092", "0.0.0.0:9092"),
            (" 10.0.0.7\n", "10.0.0.7:9091"),
            ("localhost", "127.0.0.1:9091"),
            ("*", "0.0.0.0:9091"),
            ("[::1]:80", "[::1]:80"),
            ("[::1]", "[::1]:9091"),
            ("::", "[::]:9091"),
        ];
        for (text, expected) in cases {
            assert_eq!(address(text, 9091).map(|it| it.to_string()), Ok(expected.into()), "{text}");
        }
        for text in ["", ":", "99999", "nowhere", "http://me:geheim@a", "127.0.0.1:x"] {
            let error = address(text, 9091).expect_err(text);
            assert!(!error.contains("geheim"), "{error}");
        }
    }

    #[test]
    fn a_listener_for_all_addresses_has_each_of_them_in_it() {
        let cases = [
            ("127.0.0.1:1", "127.0.0.1:1", true),
            ("127.0.0.1:1", "127.0.0.1:2", false),
            ("127.0.0.1:0", "127.0.0.1:0", false),
            ("127.0.0.1:1", "127.0.0.2:1", false),
            ("0.0.0.0:1", "127.0.0.1:1", true),
            ("0.0.0.0:1", "[::1]:1", false),
            ("[::]:1", "127.0.0.1:1", true),
            ("[::]:1", "0.0.0.0:1", true),
        ];
        for (one, other, expected) in cases {
            let [a, b] = [one, other].map(|text| text.parse().expect("an address"));
            assert_eq!((overlap(a, b), overlap(b, a)), (expected, expected), "{one} {other}");
        }
    }

    #[test]
    fn an_endpoint_is_the_program_itself_only_where_that_is_plain() {
        let cases = [
            ("127.0.0.1", 1, "127.0.0.1:1", true),
            ("10.0.0.7", 1, "10.0.0.7:1", true),
            ("127.0.0.1", 2, "127.0.0.1:1", false),
            ("127.0.0.1", 1, "0.0.0.0:1", true),
            ("127.0.0.1", 1, "127.0.0.2:1", false),
            ("0.0.0.0", 1, "127.0.0.1:1", true),
            ("localhost", 1, "0.0.0.0:1", true),
            ("LOCALHOST", 1, "[::1]:1", true),
            ("[::1]", 1, "[::]:1", true),
            ("[::1]", 1, "0.0.0.0:1", false),
            ("10.0.0.7", 1, "0.0.0.0:1", false),
            ("storage", 1, "0.0.0.0:1", false),
        ];
        for (host, port, listen, expected) in cases {
            let at = listen.parse().expect("an address");
            assert_eq!(points_to_listener(host, port, at), expected, "{host}:{port} {listen}");
        }
    }
}
