//! Names of groups and sources, their weights, and the kinds of data that they send.
//!
//! A source is not identified by its port. A Prometheus has 1 to 50 shards, each on pooled
//! connections that come and go. Treating each connection as a source would lose all but one
//! shard's samples.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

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
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupName {
    /// The value of `X-Scope-OrgID`, or a name built from everything that identifies the tenant,
    /// see [`tenant`](crate::wire::http::tenant).
    pub tenant: Box<[u8]>,
    /// The `highlander_group` parameter, percent-decoded.
    pub group: Box<[u8]>,
}

/// Name of a source within its group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SourceName {
    /// The `highlander_source` parameter, percent-decoded; or the name of its login, see
    /// [`IdentityMode::User`].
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

/// Everything known about the sender of a request.
#[derive(Clone, Copy, Debug)]
pub struct SenderInfo<'w> {
    /// The user authenticated by password.
    pub user: Option<&'w str>,
    /// Name in the client certificate.
    pub cert: Option<&'w str>,
    /// The `highlander_source` parameter.
    pub source: Option<&'w [u8]>,
    pub address: SocketAddr,
    pub connection: u64,
}

/// Identity of a source, `--source-identity`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IdentityMode {
    /// The `highlander_source` parameter. Without it: address, weight, and the login if any.
    /// The user alone is not enough: both servers of a pair often share a configuration, and so a
    /// user. If they counted as one source, both would be forwarded.
    #[default]
    Auto,
    /// The user, else the certificate's name, else the `highlander_source` parameter, else address
    /// and weight. A verified login overrides the parameter, so no user can impersonate another.
    User,
    /// The connection, as in the original Highlander.
    Connection,
}

impl IdentityMode {
    /// Returns the sender's source name. `own_weight` is the weight in the request, not the one
    /// from the rules: a source must keep its name when the rules change.
    pub fn name(self, sender: &SenderInfo<'_>, own_weight: Weight) -> SourceName {
        if self == IdentityMode::Connection {
            return SourceName::Connection(sender.address, sender.connection);
        }
        let ip = sender.address.ip().to_canonical();
        match (self.stable_name(sender), self.login_of_unnamed(sender)) {
            (Some(name), _) => SourceName::Named(name.into()),
            (None, Some(login)) if !login.is_empty() => {
                SourceName::Named(format!("{login}@{ip}/{own_weight}").into_bytes().into())
            }
            (None, _) => SourceName::Address(ip, own_weight),
        }
    }

    fn stable_name<'w>(self, sender: &SenderInfo<'w>) -> Option<&'w [u8]> {
        let known = || sender.user.or(sender.cert).map(str::as_bytes);
        match self {
            IdentityMode::Connection => None,
            IdentityMode::Auto => non_empty(sender.source),
            IdentityMode::User => non_empty(known()).or_else(|| non_empty(sender.source)),
        }
    }

    /// Returns the user and certificate of a sender that is identified by its address; empty
    /// without a login. Returns `None` if the sender is identified by name or by connection.
    pub fn login_of_unnamed(self, sender: &SenderInfo<'_>) -> Option<String> {
        let is_named = self == IdentityMode::Connection || self.stable_name(sender).is_some();
        let shown = || sender.user.into_iter().chain(sender.cert).collect::<Vec<_>>().join("+");
        (!is_named).then(shown)
    }
}

fn non_empty(name: Option<&[u8]>) -> Option<&[u8]> {
    name.filter(|name| !name.is_empty())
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

    const HERE: &str = "10.0.0.7:1";

    fn sender(address: &str) -> SenderInfo<'static> {
        let address = address.parse().expect("an address");
        SenderInfo { user: None, cert: None, source: None, address, connection: 0 }
    }

    #[test]
    fn fifty_ports_of_one_address_are_one_source() {
        let names: std::collections::BTreeSet<_> = (1..=50)
            .map(|port| {
                let sender = SenderInfo {
                    connection: port,
                    ..sender(&format!("10.0.0.7:{}", 40_000 + port))
                };
                IdentityMode::Auto.name(&sender, Weight(5))
            })
            .collect();
        assert_eq!(names.len(), 1);
    }

    #[test]
    fn address_weight_name_and_connection_tell_sources_apart() {
        let there = "10.0.0.8:1";
        let auto = |source: Option<&'static str>, weight, at| {
            let source = source.map(str::as_bytes);
            IdentityMode::Auto.name(&SenderInfo { source, ..sender(at) }, Weight(weight))
        };
        assert_ne!(auto(None, 1, HERE), auto(None, 1, there));
        assert_ne!(auto(None, 1, HERE), auto(None, 2, HERE));
        assert_ne!(auto(Some("a"), 1, HERE), auto(Some("b"), 1, HERE));
        assert_eq!(auto(Some("a"), 1, HERE), auto(Some("a"), 2, there));
        assert_eq!(auto(Some(""), 1, HERE), auto(None, 1, HERE));
        let of = |connection| {
            let sender = SenderInfo { source: Some(b"a"), connection, ..sender(HERE) };
            IdentityMode::Connection.name(&sender, Weight(0))
        };
        assert_ne!(of(1), of(2));
    }

    #[test]
    fn an_ipv4_client_of_a_dual_stack_listener_is_the_same_source() {
        let name = |at| IdentityMode::Auto.name(&sender(at), Weight(0));
        assert_eq!(name("[::ffff:10.0.0.7]:80"), name("10.0.0.7:80"));
    }

    #[test]
    fn a_pair_that_shares_its_user_is_two_sources_unless_the_user_is_what_makes_one() {
        let of =
            |user: &'static str, at| SenderInfo { user: Some(user), cert: Some("c"), ..sender(at) };
        let (one, other) = (of("pair", HERE), of("pair", "10.0.0.8:1"));
        let name =
            |identity: IdentityMode, sender: &SenderInfo<'_>| identity.name(sender, Weight(1));
        assert_ne!(name(IdentityMode::Auto, &one), name(IdentityMode::Auto, &other));
        assert_eq!(name(IdentityMode::User, &one), name(IdentityMode::User, &other));
        assert_ne!(name(IdentityMode::User, &one), name(IdentityMode::User, &of("ann", HERE)));
        // Unnamed sources behind one address are distinguished by their users.
        assert_ne!(name(IdentityMode::Auto, &one), name(IdentityMode::Auto, &of("ann", HERE)));
        assert_eq!(name(IdentityMode::Auto, &one).to_string(), "pair+c@10.0.0.7/1");
    }

    #[test]
    fn the_user_comes_before_the_certificate_that_before_the_parameter_and_it_before_the_address() {
        let mut sender =
            SenderInfo { user: Some("ann"), cert: Some("c"), source: Some(b"a"), ..sender(HERE) };
        let name = |sender: &SenderInfo<'_>| IdentityMode::User.name(sender, Weight(1)).to_string();
        assert_eq!(name(&sender), "ann");
        sender.user = None;
        assert_eq!(name(&sender), "c");
        sender.cert = None;
        assert_eq!(name(&sender), "a");
        sender.source = Some(b"");
        assert_eq!(name(&sender), "10.0.0.7/1");
    }
}
