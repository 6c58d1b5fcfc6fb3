//! Addresses of listeners, as people type them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _};

use crate::wire::http::url::redacted;

/// Port of the sources' listener if only its host is given.
pub const PORT: u16 = 9091;
/// Port of the admin listener if only its host is given.
pub const ADMIN_PORT: u16 = 9092;

/// Reads an address. A port alone (`9091`, `:9091`, `*:9091`) stands for all addresses, and a host
/// without a port gets the default one.
pub fn address(text: &str, default_port: u16) -> Result<SocketAddr, String> {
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
    let mut addresses = whole.to_socket_addrs().map_err(|error| fault(&error))?;
    addresses.next().ok_or_else(|| fault(&"has no address"))
}

fn bare_ip(text: &str) -> Option<IpAddr> {
    match text {
        "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
        "*" => Some(Ipv4Addr::UNSPECIFIED.into()),
        _ => match text.strip_prefix('[').and_then(|text| text.strip_suffix(']')) {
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
}
