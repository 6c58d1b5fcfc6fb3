//! Servers to which endpoints redirect: their addresses, and the TLS to use there.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::thread;

use arc_swap::ArcSwap;

use crate::base::limits::REDIRECT_SERVERS_MAX;
use crate::base::time::Millis;
use crate::runtime::log::Log;
use crate::runtime::resolver::ResolvedAddresses;
use crate::tls::{ClientTls, TlsForHost};
use crate::wire::http::forward_proxy::{ProxyRules, WayOut};
use crate::wire::http::url::{Scheme, Url};

/// Servers to which an endpoint has redirected, shared by all threads.
#[derive(Default)]
pub struct Redirects {
    /// Builds the TLS settings for a redirect's target host. `None` if redirects are not followed.
    pub(super) tls: Option<TlsForHost>,
    proxies: ProxyRules,
    servers: ArcSwap<Vec<Arc<RedirectServer>>>,
}

/// The target of a redirect.
#[derive(Clone, Debug)]
pub struct RedirectServer {
    /// The ID by which pooled connections refer to this server.
    pub(super) number: u32,
    /// The server's scheme, host and port, and when the TLS files had last changed.
    place: (Scheme, String, u16, Millis),
    /// Whether the server is reached directly or through an outbound proxy.
    pub(super) way_out: WayOut,
    pub(super) addresses: ResolvedAddresses,
    /// The server's TLS settings, or an error about their files. A separate thread loads them, so
    /// that no core reads files.
    pub(super) tls: Arc<OnceLock<Result<Option<ClientTls>, String>>>,
}

impl fmt::Debug for Redirects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Redirects").field("servers", &self.servers).finish_non_exhaustive()
    }
}

impl RedirectServer {
    /// Returns the addresses to connect to, the TLS settings, and the outbound proxy settings.
    pub fn address(&self) -> (&ResolvedAddresses, Option<&ClientTls>, &WayOut) {
        let tls = self.tls.get().and_then(|tls| tls.as_ref().ok());
        (&self.addresses, tls.and_then(Option::as_ref), &self.way_out)
    }
}

impl Redirects {
    /// Enables following redirects, with this TLS for https targets.
    pub fn followed(tls: TlsForHost, proxies: ProxyRules) -> Redirects {
        Redirects { tls: Some(tls), proxies, servers: ArcSwap::default() }
    }

    pub fn server(&self, number: u32) -> Option<Arc<RedirectServer>> {
        self.servers.load().iter().find(|server| server.number == number).cloned()
    }

    /// Returns the server of a URL, which may be a new one.
    pub(super) fn server_of(
        &self,
        url: &Url,
        (tls_for_host, tls_since): (&TlsForHost, Millis),
        log: &Log,
    ) -> std::io::Result<Arc<RedirectServer>> {
        let place = (url.scheme, url.host.clone(), url.port, tls_since);
        let known = |all: &[Arc<RedirectServer>]| all.iter().find(|it| it.place == place).cloned();
        if let Some(server) = known(&self.servers.load()) {
            return Ok(server);
        }
        let way_out = WayOut::to(url.scheme, &url.host, url.port, &self.proxies);
        let (host, port) = way_out.first_host((&url.host, url.port));
        let addresses = ResolvedAddresses::start("redirected", host, port, log)?;
        let tls = Arc::new(OnceLock::new());
        match url.scheme {
            Scheme::Http => _ = tls.set(Ok(None)),
            Scheme::Https => {
                let (tls, make, host) = (tls.clone(), tls_for_host.clone(), url.host.clone());
                thread::Builder::new()
                    .name("redirect".into())
                    .spawn(move || tls.set(make(&host).map(Some)))?;
            }
        }
        let made = RedirectServer { number: 0, place: place.clone(), way_out, addresses, tls };
        self.servers.rcu(|servers| {
            // Another core may have added the server meanwhile.
            if known(servers).is_some() {
                return servers.clone();
            }
            let number = servers.last().map_or(0, |last| last.number.wrapping_add(1));
            let surplus = (servers.len() + 1).saturating_sub(REDIRECT_SERVERS_MAX);
            let mut next = servers[surplus..].to_vec();
            next.push(Arc::new(RedirectServer { number, ..made.clone() }));
            Arc::new(next)
        });
        known(&self.servers.load()).ok_or(std::io::ErrorKind::NotFound.into())
    }
}
