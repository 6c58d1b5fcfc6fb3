//! Binary encoding of group names, source names and addresses, shared by datagrams, relay tokens
//! and the journal.
//!
//! Numbers are in network order. These bytes are stored and sent to other releases, so they must
//! not change.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use bytes::{Buf, BufMut, TryGetError};

use crate::base::limits::NAME_BYTES_MAX;
use crate::base::source_key::SourceKey;
use crate::election::source::{GroupName, SourceName, Weight};

/// [`read_counter`] rejects values from this limit up, so that incrementing one cannot overflow.
pub const COUNTER_LIMIT: u64 = 1 << 62;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CodecError {
    /// The input is truncated, or the output buffer is full.
    Short,
    /// An unknown tag, or a value out of range.
    Unknown,
}

impl fmt::Display for CodecError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CodecError::Short => "there is not enough room, or not enough bytes",
            CodecError::Unknown => "a tag without a meaning",
        })
    }
}

impl std::error::Error for CodecError {}

impl From<TryGetError> for CodecError {
    fn from(_: TryGetError) -> CodecError {
        CodecError::Short
    }
}

/// Appends family, IP address and port.
pub fn put_address(address: SocketAddr, buf: &mut impl BufMut) {
    match address.ip() {
        IpAddr::V4(ip) => {
            buf.put_u8(4);
            buf.put_slice(&ip.octets());
        }
        IpAddr::V6(ip) => {
            buf.put_u8(6);
            buf.put_slice(&ip.octets());
        }
    }
    buf.put_u16(address.port());
}

pub fn read_u8(buf: &mut impl Buf) -> Result<u8, CodecError> {
    Ok(buf.try_get_u8()?)
}

fn read_octets<const N: usize>(buf: &mut impl Buf) -> Result<[u8; N], CodecError> {
    let mut octets = [0; N];
    buf.try_copy_to_slice(&mut octets)?;
    Ok(octets)
}

pub fn read_address(buf: &mut impl Buf) -> Result<SocketAddr, CodecError> {
    let ip = match read_u8(buf)? {
        4 => IpAddr::V4(Ipv4Addr::from(read_octets::<4>(buf)?)),
        6 => IpAddr::V6(Ipv6Addr::from(read_octets::<16>(buf)?)),
        _ => return Err(CodecError::Unknown),
    };
    let port = buf.try_get_u16()?;
    Ok(SocketAddr::new(ip, port))
}

/// Hashes the group and source names into a key that is the same in every process.
pub fn source_key(group: &GroupName, source: &SourceName) -> SourceKey {
    let mut name = Vec::with_capacity(64);
    put_source(source, &mut name);
    SourceKey::of(&[&group.tenant, &group.group, &name])
}

pub fn put_group(group: &GroupName, buf: &mut Vec<u8>) {
    put_name(&group.tenant, buf);
    put_name(&group.group, buf);
}

pub fn read_group(buf: &mut &[u8]) -> Result<GroupName, CodecError> {
    Ok(GroupName { tenant: read_name(buf)?, group: read_name(buf)? })
}

pub fn put_source(source: &SourceName, buf: &mut Vec<u8>) {
    match source {
        SourceName::Named(name) => {
            buf.put_u8(0);
            put_name(name, buf);
        }
        SourceName::Address(ip, weight) => {
            buf.put_u8(1);
            put_address(SocketAddr::new(*ip, 0), buf);
            buf.put_u64(weight.0);
        }
        SourceName::Connection(address, number) => {
            buf.put_u8(2);
            put_address(*address, buf);
            buf.put_u64(*number);
        }
    }
}

pub fn read_source(buf: &mut &[u8]) -> Result<SourceName, CodecError> {
    Ok(match read_u8(buf)? {
        0 => SourceName::Named(read_name(buf)?),
        1 => match read_address(buf)? {
            address if address.port() == 0 => {
                SourceName::Address(address.ip(), Weight(read_u64(buf)?))
            }
            _ => return Err(CodecError::Unknown),
        },
        2 => SourceName::Connection(read_address(buf)?, read_u64(buf)?),
        _ => return Err(CodecError::Unknown),
    })
}

/// Appends a length-prefixed name. Names were limited to [`NAME_BYTES_MAX`] on arrival.
fn put_name(name: &[u8], buf: &mut Vec<u8>) {
    buf.put_u16(u16::try_from(name.len()).expect("names are bounded"));
    buf.put_slice(name);
}

fn read_name(buf: &mut &[u8]) -> Result<Box<[u8]>, CodecError> {
    let length = usize::from(buf.try_get_u16()?);
    if length > NAME_BYTES_MAX {
        return Err(CodecError::Unknown);
    }
    let (name, rest) = buf.split_at_checked(length).ok_or(CodecError::Short)?;
    *buf = rest;
    Ok(name.into())
}

/// Appends a flag, and the value if there is one.
pub fn put_option<T>(value: Option<T>, buf: &mut Vec<u8>, put: impl FnOnce(T, &mut Vec<u8>)) {
    buf.put_u8(u8::from(value.is_some()));
    if let Some(value) = value {
        put(value, buf);
    }
}

pub fn put_optional(number: Option<u64>, buf: &mut Vec<u8>) {
    put_option(number, buf, |number, buf| buf.put_u64(number));
}

/// Reads a byte that must be 0 or 1.
pub fn read_flag(buf: &mut &[u8]) -> Result<bool, CodecError> {
    match read_u8(buf)? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(CodecError::Unknown),
    }
}

pub fn read_optional(buf: &mut &[u8]) -> Result<Option<u64>, CodecError> {
    read_flag(buf)?.then(|| read_u64(buf)).transpose()
}

/// Reads a counter, such as an epoch. Rejects huge values, so that incrementing it cannot overflow.
pub fn read_counter(buf: &mut &[u8]) -> Result<u64, CodecError> {
    read_u64(buf)
        .and_then(|count| if count < COUNTER_LIMIT { Ok(count) } else { Err(CodecError::Unknown) })
}

pub fn read_u64(buf: &mut &[u8]) -> Result<u64, CodecError> {
    Ok(buf.try_get_u64()?)
}
