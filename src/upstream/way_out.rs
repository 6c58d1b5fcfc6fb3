//! How to reach a server: directly, or through an outbound proxy.

use crate::wire::http::forward_proxy::{ForwardProxy, ProxyRules};
use crate::wire::http::url::Scheme;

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

    pub fn plain_proxy(&self) -> Option<&ForwardProxy> {
        match self {
            WayOut::Plain(proxy) => Some(proxy),
            WayOut::Direct | WayOut::Tunnel(..) => None,
        }
    }
}
