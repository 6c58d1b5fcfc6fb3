//! Names of groups and sources, their weights, and the kinds of data that they send.
//!
//! A source is not identified by its port. A Prometheus has 1 to 50 shards, each on pooled
//! connections that come and go. Treating each connection as a source would lose all but one
//! shard's samples.

use std::cmp::Ordering;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::base::text::compare_names;

/// `highlander_weight`: the highest weight wins. It is 0 if absent or not a number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Weight(pub u64);

impl Weight {
    /// Parses the parameter. Returns `None` if it is not a number; the caller then uses 0 and
    /// counts the error.
    pub fn parse(text: &[u8]) -> Option<Weight> {
        let text = std::str::from_utf8(text).ok()?;
        let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        if digits { text.parse().ok().map(Weight) } else { None }
    }
}

impl fmt::Display for Weight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies a group within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(pub u64);

/// Identifies a source within this process. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SourceId(pub u64);

/// Identifies a group of sources that send the same data: the tenant (`X-Scope-OrgID`) and
/// `highlander_group`, both empty by default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct GroupName {
    /// The value of `X-Scope-OrgID`, or a name built from everything that identifies the tenant,
    /// see [`tenant`](crate::wire::http::tenant).
    pub tenant: Box<[u8]>,
    /// The `highlander_group` parameter, percent-decoded.
    pub group: Box<[u8]>,
}

impl Ord for GroupName {
    fn cmp(&self, other: &GroupName) -> Ordering {
        compare_names(&self.tenant, &other.tenant)
            .then_with(|| compare_names(&self.group, &other.group))
    }
}

impl PartialOrd for GroupName {
    fn partial_cmp(&self, other: &GroupName) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl GroupName {
    /// Returns tenant and group as text, as the metrics and the list of losses name them.
    pub fn labels(&self) -> (String, String) {
        let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
        (text(&self.tenant), text(&self.group))
    }

    pub fn of_labels((tenant, group): &(String, String)) -> GroupName {
        GroupName { tenant: tenant.as_bytes().into(), group: group.as_bytes().into() }
    }
}

/// Name of a source within its group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SourceName {
    /// The `highlander_source` parameter, percent-decoded; or the name of its login, see
    /// [`IdentityMode::User`](crate::sender::identity::IdentityMode::User).
    Named(Box<[u8]>),
    /// An unnamed source: the client's address and weight. Two Prometheus servers behind one NAT
    /// share an address, but have different weights.
    Address(IpAddr, Weight),
    /// `--source-identity connection`: each connection is a source, as in the original Highlander.
    /// The number distinguishes successive connections from the same port.
    Connection(SocketAddr, u64),
}

impl SourceName {
    /// A name that outlasts connections: the port is left out.
    pub fn without_port(&self) -> String {
        match self {
            SourceName::Named(name) => String::from_utf8_lossy(name).into_owned(),
            SourceName::Address(..) => self.to_string(),
            SourceName::Connection(address, _) => address.ip().to_string(),
        }
    }
}

impl fmt::Display for SourceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SourceName::Named(name) => String::from_utf8_lossy(name).escape_debug().fmt(f),
            SourceName::Address(ip, weight) => write!(f, "{ip}/{weight}"),
            SourceName::Connection(address, _) => address.fmt(f),
        }
    }
}

/// Whether a request has shown whose it is. A guess is no evidence about its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Certainty {
    /// The request has no series, and goes under the name of some live source.
    Borrowed,
    Guessed,
    /// The source is certain, but the value that names its group is not established yet.
    Provisional,
    Certain,
}

/// What a first request has got wrong about a source that stands for no sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Disproof {
    /// It is named after an ordinary label of some series.
    Name,
    /// It is a ruler that has moved on to another group.
    Group,
}

/// Whether the targets of a source go on, in a group with several seats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TargetsFate {
    /// The source scrapes nothing, or its group has one seat.
    #[default]
    Unwatched,
    /// It sends them, or has been lost too recently to tell.
    Watched,
    /// It is lost, and nobody sends them.
    Unsent,
    /// It is lost, and others send them or an operator has retired them.
    TakenOver,
}

/// Kind of data that a source sends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Payload {
    /// Any other request: it is forwarded or discarded, and cannot be held.
    #[default]
    Other,
    /// Remote write: it can be held, filtered and replayed.
    RemoteWrite,
}

/// How much of the standbys' data is stored, `--merge`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MergeMode {
    /// A standby fills in every sample that the promoted source misses.
    #[default]
    Series,
    /// A standby fills in only while the promoted source is away.
    Source,
    /// A standby's requests are acknowledged and discarded.
    Off,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_weight_is_a_number_without_a_sign() {
        assert_eq!(Weight::parse(b"50"), Some(Weight(50)));
        assert_eq!(Weight::parse(b"18446744073709551615"), Some(Weight(u64::MAX)));
        for text in ["", "-1", "+1", "1e3", " 1", "18446744073709551616", "ten", "\u{661}"] {
            assert_eq!(Weight::parse(text.as_bytes()), None, "{text:?}");
        }
    }
}
