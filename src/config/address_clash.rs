//! Finds addresses that can't be used together: two equal listeners, and endpoints that are the
//! program itself.
//!
//! No resolver or kernel is asked, because names and the machine's addresses may change until the
//! start.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// Returns whether two listeners have an address in common.
pub fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let (a, b) = (one.ip(), other.ip());
    // Port 0 stands for a different free port each time.
    one.port() == other.port() && one.port() != 0 && (a == b || covers(a, b) || covers(b, a))
}

/// Returns whether an endpoint's host and port lead to the listener at `listen`.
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
