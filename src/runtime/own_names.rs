//! DNS look-ups of this node's own addresses, without which it can't start.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

/// The system's resolver waits at least a second for a name server. An earlier failure is its answer.
const TIMED_OUT_AFTER: Duration = Duration::from_millis(900);
/// Each attempt takes ten seconds by default.
const ATTEMPTS_MAX: usize = 6;

/// Looks a name up, and asks again while the name server is too slow.
pub fn look_up(name: impl ToSocketAddrs) -> io::Result<Vec<SocketAddr>> {
    retried(|| {
        let began = Instant::now();
        (name.to_socket_addrs().map(Vec::from_iter), began.elapsed())
    })
}

fn retried<T>(mut attempt: impl FnMut() -> (io::Result<T>, Duration)) -> io::Result<T> {
    let answered = (1..ATTEMPTS_MAX)
        .map(|_| attempt())
        .find(|(found, took)| found.is_ok() || *took < TIMED_OUT_AFTER);
    answered.unwrap_or_else(attempt).0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_retried_a_few_times_and_an_unknown_name_is_not() {
        for (failures, seconds, is_found) in [(5, 10, true), (6, 10, false), (1, 0, false)] {
            let mut errors = (0..failures).map(|_| Err(io::Error::other("no answer")));
            let found = retried(|| (errors.next().unwrap_or(Ok(())), Duration::from_secs(seconds)));
            assert_eq!(found.is_ok(), is_found, "{failures} after {seconds} s");
        }
    }
}
