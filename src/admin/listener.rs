//! The admin listener's address and login, as an offered command must name them.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use crate::access::rules::ListenerAccess;
use crate::incidents::finding::Reach;

pub struct Listener {
    address: SocketAddr,
    access: Arc<ListenerAccess>,
}

impl Listener {
    /// `address` may be unspecified, as `0.0.0.0` is. The listener is then reached on its own machine.
    pub fn new(mut address: SocketAddr, access: Arc<ListenerAccess>) -> Listener {
        if address.ip().is_unspecified() {
            address.set_ip(match address {
                SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
                SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
            });
        }
        Listener { address, access }
    }

    pub fn reach(&self) -> Reach {
        let rules = self.access.current();
        let scheme = if rules.tls.is_some() { "https://" } else { "" };
        let login = [
            (!rules.users.is_empty(), " --user NAME --password-file FILE"),
            (rules.tls.is_some(), " --ca-file FILE"),
            (
                rules.tls.as_ref().is_some_and(|it| it.requires_certificate()),
                " --cert-file FILE --key-file FILE",
            ),
        ];
        let login = login.into_iter().filter_map(|(is_needed, flags)| is_needed.then_some(flags));
        Reach { admin: format!("{scheme}{}", self.address), login: login.collect() }
    }
}
