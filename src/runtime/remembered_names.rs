//! DNS look-ups for the blocking clients, as of etcd and of token issuers.
//!
//! The system's resolver has no timeout, so it runs on a thread of its own. A late answer still
//! serves the next attempt, and while the name server is slow or fails, a name keeps its last addresses.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::Duration;

/// With known addresses, a look-up gets one in so many parts of the time. The rest is for the request.
const TIMEOUT_PARTS: u32 = 4;

/// All names come from the configuration, which bounds them.
static NAMES: Mutex<BTreeMap<(String, u16), Vec<SocketAddr>>> = Mutex::new(BTreeMap::new());

pub fn look_up(host: &str, port: u16, timeout: Duration) -> io::Result<Vec<SocketAddr>> {
    look_up_by(|name| name.to_socket_addrs().map(Vec::from_iter), (host.into(), port), timeout)
}

fn look_up_by(
    resolver: impl FnOnce(&(String, u16)) -> io::Result<Vec<SocketAddr>> + Send + 'static,
    name: (String, u16),
    timeout: Duration,
) -> io::Result<Vec<SocketAddr>> {
    let names = || NAMES.lock().unwrap_or_else(PoisonError::into_inner);
    let (known, (sender, found)) = (names().get(&name).cloned(), mpsc::channel());
    let run =
        move || _ = sender.send(resolver(&name).inspect(|it| _ = names().insert(name, it.clone())));
    std::thread::Builder::new().name("lookup".into()).spawn(run)?;
    let found = found.recv_timeout(if known.is_some() { timeout / TIMEOUT_PARTS } else { timeout });
    found.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())).or_else(|error| known.ok_or(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_that_comes_too_late_serves_while_the_name_server_fails() {
        let (name, address, (answer, answered)) = (
            || ("slow.test".to_owned(), 1),
            SocketAddr::from(([127, 0, 0, 1], 1)),
            mpsc::channel(),
        );
        assert!(
            look_up_by(move |_| answered.recv().map_err(io::Error::other), name(), Duration::ZERO)
                .is_err()
        );
        answer.send(vec![address]).expect("the look-up waits");
        let found = (0..6000).find_map(|_| {
            std::thread::sleep(Duration::from_millis(10));
            look_up_by(|_| Err(ErrorKind::NotFound.into()), name(), Duration::from_secs(1)).ok()
        });
        assert_eq!(found, Some(vec![address]));
    }
}
