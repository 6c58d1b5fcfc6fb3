//! An IP network, written as `10.0.0.0/8` or as one address alone.
//!
//! An IPv4 client of a dual-stack listener has an IPv4-mapped IPv6 address. Both sides of a
//! comparison are reduced to the IPv4 address, so that nobody has to write both forms.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;

/// Bits before the IPv4 address in an IPv4-mapped one.
const MAPPED_BITS: u8 = 96;

/// An IP network in CIDR notation, or a single address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Net(IpNet);

/// The reason why text could not be parsed as an IP network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetFault {
    Malformed,
    /// The address has host bits set, so either it or the prefix length is a mistake. Holds the
    /// corrected network.
    HostBitsSet(IpNet),
}

impl Net {
    pub fn contains(&self, ip: IpAddr) -> bool {
        self.0.contains(&ip.to_canonical())
    }
}

impl FromStr for Net {
    type Err = NetFault;

    fn from_str(text: &str) -> Result<Net, NetFault> {
        let net = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        let net: IpNet = net.map_err(|_| NetFault::Malformed)?;
        if net.trunc() != net {
            return Err(NetFault::HostBitsSet(net.trunc()));
        }
        match net.addr().to_canonical() {
            // A mapped address has ones up to its last 32 bits, so a shorter prefix was refused above.
            ip if ip != net.addr() => {
                Ok(Net(IpNet::new_assert(ip, net.prefix_len() - MAPPED_BITS)))
            }
            _ => Ok(Net(net)),
        }
    }
}

impl fmt::Display for NetFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NetFault::Malformed => {
                f.write_str("is not an address or a network such as 10.0.0.7 or 10.0.0.0/8")
            }
            NetFault::HostBitsSet(net) => {
                write!(
                    f,
                    "has bits set beyond its /{} prefix: did you mean {net}?",
                    net.prefix_len()
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn net(text: &str) -> Net {
        text.parse().unwrap_or_else(|fault| panic!("{text}: {fault}"))
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap_or_else(|_| panic!("{text}"))
    }

    #[test]
    fn a_network_contains_the_addresses_that_begin_as_it_does_and_no_others() {
        let cases = [
            ("10.0.0.0/8", "10.0.0.0", true),
            ("10.0.0.0/8", "10.255.255.255", true),
            ("10.0.0.0/8", "11.0.0.0", false),
            ("10.0.0.0/8", "9.255.255.255", false),
            ("10.1.2.0/23", "10.1.3.255", true),
            ("10.1.2.0/23", "10.1.4.0", false),
            ("10.0.0.7", "10.0.0.7", true),
            ("10.0.0.7", "10.0.0.6", false),
            ("10.0.0.7/32", "10.0.0.7", true),
            ("0.0.0.0/0", "255.255.255.255", true),
            ("0.0.0.0/0", "::1", false),
            ("::/0", "2001:db8::1", true),
            ("::/0", "10.0.0.7", false),
            ("2001:db8::/33", "2001:db8:7fff::1", true),
            ("2001:db8::/33", "2001:db8:8000::1", false),
            ("::1", "::1", true),
            ("::1", "::2", false),
        ];
        for (text, address, expected) in cases {
            assert_eq!(net(text).contains(ip(address)), expected, "{address} in {text}");
        }
    }

    #[test]
    fn an_ipv4_address_is_the_same_one_however_it_is_written() {
        for text in ["10.0.0.0/8", "::ffff:10.0.0.0/104"] {
            assert!(net(text).contains(ip("10.0.0.7")), "{text}");
            assert!(net(text).contains(ip("::ffff:10.0.0.7")), "{text}");
            assert!(!net(text).contains(ip("::ffff:11.0.0.7")), "{text}");
        }
        assert_eq!(net("::ffff:10.0.0.7"), net("10.0.0.7/32"));
        assert_eq!(net("::ffff:0.0.0.0/96"), net("0.0.0.0/0"));
    }

    #[test]
    fn what_is_no_network_is_refused_and_bits_behind_it_are_reported() {
        let texts = [
            "",
            "10.0.0",
            "10.0.0.0/",
            "10.0.0.0/33",
            "::/129",
            "10.0.0.0/-8",
            "10.0.0.0/+8",
            "010.0.0.0/8",
            "10.0.0.0/8/8",
            "10.0.0.0/255.0.0.0",
            " 10.0.0.0/8",
            "10.0.0.0:80",
            "[::1]",
            "fe80::1%eth0",
            "localhost",
        ];
        for text in texts {
            assert_eq!(text.parse::<Net>(), Err(NetFault::Malformed), "{text:?}");
        }
        let error_of = |text: &str| text.parse::<Net>().expect_err(text).to_string();
        assert_eq!(
            error_of("10.1.2.3/8"),
            "has bits set beyond its /8 prefix: did you mean 10.0.0.0/8?"
        );
        assert_eq!(error_of("::1/64"), "has bits set beyond its /64 prefix: did you mean ::/64?");
        assert!(error_of("::ffff:10.0.0.0/90").contains("did you mean ::"));
    }
}
