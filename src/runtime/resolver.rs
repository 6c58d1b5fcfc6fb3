//! DNS look-ups of endpoints and peers.
//!
//! A look-up blocks, so each host has its own thread. It is repeated periodically, because the
//! addresses behind a name change.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::thread;

use arc_swap::ArcSwap;
use crossbeam::channel::{Sender, bounded};

use crate::base::limits::RESOLVE_EVERY;
use crate::runtime::log::Log;

/// Addresses of one host from the last look-up, empty before the first one.
#[derive(Clone, Debug)]
pub struct ResolvedAddresses {
    found: Arc<ArcSwap<Vec<SocketAddr>>>,
    /// Asks the resolver thread for an early look-up. `None` if the host is an IP address.
    retry: Option<Sender<()>>,
}

impl ResolvedAddresses {
    /// Starts the look-ups of `host`. A name that can't be resolved yet is no error: requests are
    /// answered 502 until it can.
    ///
    /// `role` describes the host in log lines.
    pub fn start(
        role: &'static str,
        host: &str,
        port: u16,
        log: &Log,
    ) -> io::Result<ResolvedAddresses> {
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        if let Ok(ip) = bare.parse::<IpAddr>() {
            let found = Arc::new(ArcSwap::from_pointee(vec![SocketAddr::new(ip, port)]));
            return Ok(ResolvedAddresses { found, retry: None });
        }
        let (retry, retries) = bounded(1);
        let addresses = ResolvedAddresses { found: Arc::default(), retry: Some(retry) };
        let (host, log, found) = (host.to_owned(), log.clone(), addresses.found.clone());
        thread::Builder::new().name("resolver".into()).spawn(move || {
            let mut was_failing = false;
            loop {
                let error = look_up(&host, port, &found).err();
                match (&error, was_failing) {
                    (Some(error), false) => {
                        log.warn(&format!("{role} host '{host}' can't be resolved: {error}"));
                    }
                    (None, true) => log.info(&format!("{role} host '{host}' is resolved again")),
                    (Some(_), true) | (None, false) => {}
                }
                was_failing = error.is_some();
                let wait = if was_failing { RESOLVE_EVERY.0 / 10 } else { RESOLVE_EVERY.0 };
                let wait = std::time::Duration::from_millis(wait);
                // All handles have been dropped, so the addresses are no longer needed.
                if retries.recv_timeout(wait)
                    == Err(crossbeam::channel::RecvTimeoutError::Disconnected)
                {
                    return;
                }
                // Every failed connect asks for a look-up; one a second is enough.
                thread::sleep(std::time::Duration::from_secs(1));
            }
        })?;
        Ok(addresses)
    }

    /// Addresses to try, in this order.
    pub fn now(&self) -> Arc<Vec<SocketAddr>> {
        self.found.load_full()
    }

    /// Returns whether the name still has this address.
    pub fn contains(&self, address: SocketAddr) -> bool {
        self.retry.is_none() || self.found.load().contains(&address)
    }

    /// Looks the name up again, because its addresses fail.
    pub fn on_unreachable(&self) {
        if let Some(retry) = &self.retry {
            let _ = retry.try_send(());
        }
    }
}

/// Lets the families take turns, so that a dead one delays a connection only once.
fn alternating(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let (mut ordered, mut counts) = (addresses, [0, 0]);
    let first = ordered.first().map(SocketAddr::is_ipv4);
    ordered.sort_by_cached_key(|it| {
        let family = usize::from(Some(it.is_ipv4()) != first);
        counts[family] += 1;
        (counts[family], family)
    });
    ordered
}

fn look_up(host: &str, port: u16, found: &ArcSwap<Vec<SocketAddr>>) -> io::Result<()> {
    let addresses = alternating((host, port).to_socket_addrs()?.collect());
    if addresses.is_empty() {
        return Err(io::Error::from(io::ErrorKind::NotFound));
    }
    if **found.load() != addresses {
        found.store(Arc::new(addresses));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_families_of_a_hosts_addresses_take_turns() {
        let all = ["[::1]:1", "[::2]:1", "[::3]:1", "127.0.0.1:1", "127.0.0.2:1"];
        let all = all.map(|it| it.parse().expect("an address"));
        assert_eq!(alternating(all.to_vec()), [0, 3, 1, 4, 2].map(|it| all[it]));
    }

    #[test]
    fn an_address_that_the_name_has_lost_is_not_contained() {
        let addresses = ResolvedAddresses { found: Arc::default(), retry: Some(bounded(1).0) };
        for (host, is_contained) in [("127.0.0.1", true), ("127.0.0.2", false)] {
            look_up(host, 1, &addresses.found).expect("it is an address");
            assert_eq!(addresses.contains(([127, 0, 0, 1], 1).into()), is_contained);
        }
    }
}
