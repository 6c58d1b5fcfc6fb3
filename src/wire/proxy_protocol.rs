//! The PROXY protocol: a balancer names its client before the client's first byte.
//!
//! Version 1 is a line of text, and version 2 starts with a signature that no text protocol uses.
//! The first bytes distinguish both from a request, so a balancer may send a header or not. Parsing
//! is strict, because an ambiguous header would let a client choose its identity.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::base::limits::PROXY_HEADER_BYTES_MAX;

/// The first bytes of version 1.
const V1_PREFIX: &[u8] = b"PROXY ";
/// Longest line of version 1 by the specification, including its end.
const V1_BYTES_MAX: usize = 107;
/// The first bytes of version 2.
const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// Length of version 2 up to its addresses: signature, command, family and length.
const V2_FIXED_BYTES: usize = V2_SIGNATURE.len() + 4;
/// Type of the extension that holds a CRC32C over the whole header.
const V2_CHECKSUM: u8 = 0x03;

/// The result of looking for a PROXY protocol header at the start of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyHeader {
    /// The connection begins with the client's first byte.
    Absent,
    Present {
        /// Client that the balancer names. `None` stands for the balancer itself, or for a client
        /// without an IP address.
        client: Option<SocketAddr>,
        /// Length of the header.
        bytes: usize,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyHeaderError {
    TooLong,
    /// The line of version 1 is malformed.
    BadLine,
    /// Version 2 has an unknown version, command or family, or too few bytes for its family.
    BadBlock,
    /// The checksum of version 2 does not match.
    BadChecksum,
}

/// Parses the start of a connection. `Ok(None)` means that more bytes are needed, and nothing is
/// wrong so far.
pub fn parse(bytes: &[u8]) -> Result<Option<ProxyHeader>, ProxyHeaderError> {
    if bytes.starts_with(V1_PREFIX) {
        parse_v1(bytes)
    } else if bytes.starts_with(V2_SIGNATURE) {
        parse_v2(bytes)
    } else if V1_PREFIX.starts_with(bytes) || V2_SIGNATURE.starts_with(bytes) {
        Ok(None)
    } else {
        Ok(Some(ProxyHeader::Absent))
    }
}

/// Parses version 1: `PROXY TCP4 10.0.0.7 10.0.0.1 40000 9091`.
fn parse_v1(bytes: &[u8]) -> Result<Option<ProxyHeader>, ProxyHeaderError> {
    let within = &bytes[..bytes.len().min(V1_BYTES_MAX)];
    let Some(end) = memchr::memchr(b'\n', within) else {
        return match within.len() == V1_BYTES_MAX {
            true => Err(ProxyHeaderError::TooLong),
            false => Ok(None),
        };
    };
    let line = within[..end].strip_suffix(b"\r").ok_or(ProxyHeaderError::BadLine)?;
    let line = std::str::from_utf8(line).map_err(|_| ProxyHeaderError::BadLine)?;
    let mut words = line.split(' ').skip(1);
    let client = match words.next() {
        // The specification requires receivers to ignore the rest of the line.
        Some("UNKNOWN") => None,
        Some("TCP4") => Some(client_v1::<Ipv4Addr>(words)?),
        Some("TCP6") => Some(client_v1::<Ipv6Addr>(words)?),
        _ => return Err(ProxyHeaderError::BadLine),
    };
    Ok(Some(ProxyHeader::Present { client, bytes: end + 1 }))
}

/// Parses the addresses and ports of a version 1 line, and returns the client's.
fn client_v1<'l, A>(words: impl Iterator<Item = &'l str>) -> Result<SocketAddr, ProxyHeaderError>
where
    A: std::str::FromStr + Into<IpAddr>,
{
    let words: Vec<&str> = words.take(5).collect();
    let [from, to, from_port, to_port] = words[..] else { return Err(ProxyHeaderError::BadLine) };
    let address = |text: &str| text.parse::<A>().map_err(|_| ProxyHeaderError::BadLine);
    let (from, _) = (address(from)?, address(to)?);
    let (from_port, _) = (port(from_port)?, port(to_port)?);
    Ok(SocketAddr::new(from.into(), from_port))
}

fn port(text: &str) -> Result<u16, ProxyHeaderError> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_digit());
    let has_zeros = text.len() > 1 && text.starts_with('0');
    match text.parse() {
        Ok(port) if is_plain && !has_zeros => Ok(port),
        _ => Err(ProxyHeaderError::BadLine),
    }
}

/// Parses version 2.
fn parse_v2(bytes: &[u8]) -> Result<Option<ProxyHeader>, ProxyHeaderError> {
    let behind = &bytes[V2_SIGNATURE.len()..];
    let Some(([command, family, high, low], rest)) = behind.split_first_chunk() else {
        return Ok(None);
    };
    let length = usize::from(u16::from_be_bytes([*high, *low]));
    if V2_FIXED_BYTES + length > PROXY_HEADER_BYTES_MAX {
        return Err(ProxyHeaderError::TooLong);
    }
    let Some(block) = rest.get(..length) else { return Ok(None) };
    let client = match command {
        // The balancer's own connection, a health check.
        0x20 => None,
        0x21 => client_v2(*family, block)?,
        _ => return Err(ProxyHeaderError::BadBlock),
    };
    let header = &bytes[..V2_FIXED_BYTES + length];
    check_sum(header, V2_FIXED_BYTES + address_bytes(*family))?;
    Ok(Some(ProxyHeader::Present { client, bytes: header.len() }))
}

/// Returns the length of the addresses before the extensions.
fn address_bytes(family: u8) -> usize {
    match family >> 4 {
        1 => 2 * 4 + 4,
        2 => 2 * 16 + 4,
        3 => 2 * 108,
        _ => 0,
    }
}

/// Verifies the header's checksum, if one is among the extensions that begin at `at`.
fn check_sum(header: &[u8], mut at: usize) -> Result<(), ProxyHeaderError> {
    while let Some([kind, high, low]) = header.get(at..).and_then(<[u8]>::first_chunk) {
        let value = at + 3..at + 3 + usize::from(u16::from_be_bytes([*high, *low]));
        if *kind == V2_CHECKSUM {
            // The sender computed the checksum with the checksum field set to zero.
            let said = header.get(value.clone()).ok_or(ProxyHeaderError::BadBlock)?;
            let (before, behind) = (&header[..value.start], &header[value.end..]);
            let parts = before.iter().chain(&[0; 4]).chain(behind);
            return match crc32c(parts).to_be_bytes() == *said {
                true => Ok(()),
                false => Err(ProxyHeaderError::BadChecksum),
            };
        }
        at = value.end;
    }
    Ok(())
}

/// Computes CRC32C without a table, which is fast enough for one short header per connection.
fn crc32c<'b>(bytes: impl Iterator<Item = &'b u8>) -> u32 {
    !bytes.fold(u32::MAX, |sum, byte| {
        (0..8).fold(sum ^ u32::from(*byte), |sum, _| {
            if sum & 1 == 1 { sum >> 1 ^ 0x82f6_3b78 } else { sum >> 1 }
        })
    })
}

/// Returns the client's address from the address block of a version 2 header.
fn client_v2(family: u8, block: &[u8]) -> Result<Option<SocketAddr>, ProxyHeaderError> {
    match family {
        // Unspecified.
        0x00 => Ok(None),
        // IPv4, TCP or UDP: both addresses, then both ports.
        0x11 | 0x12 => {
            let (from, port) = first_address::<4>(block)?;
            Ok(Some(SocketAddr::from((Ipv4Addr::from(from), port))))
        }
        // IPv6, TCP or UDP.
        0x21 | 0x22 => {
            let (from, port) = first_address::<16>(block)?;
            Ok(Some(SocketAddr::from((Ipv6Addr::from(from), port))))
        }
        // Two paths of Unix sockets.
        0x31 | 0x32 if block.len() >= 2 * 108 => Ok(None),
        _ => Err(ProxyHeaderError::BadBlock),
    }
}

/// Returns the client from two addresses of `N` bytes and two ports.
fn first_address<const N: usize>(block: &[u8]) -> Result<([u8; N], u16), ProxyHeaderError> {
    let (from, rest) = block.split_first_chunk::<N>().ok_or(ProxyHeaderError::BadBlock)?;
    let (_, ports) = rest.split_first_chunk::<N>().ok_or(ProxyHeaderError::BadBlock)?;
    match ports {
        [high, low, _, _, ..] => Ok((*from, u16::from_be_bytes([*high, *low]))),
        _ => Err(ProxyHeaderError::BadBlock),
    }
}

#[cfg(test)]
#[path = "proxy_protocol_tests.rs"]
mod tests;
