//! Connects to the first of a host's addresses that answers, as in RFC 8305 ("Happy Eyeballs").
//!
//! An address that swallows packets would otherwise cost its whole timeout for each connection.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::Poll;

use monoio::net::TcpStream;

use crate::base::time::Millis;
use crate::runtime::clock::Clock;
use crate::runtime::deadlines::{BusyOrIdleWait, DeadlineSlot, Elapsed};
use crate::runtime::driver::DriverKind;
use crate::upstream::conn::{DirectWriteHandle, dial};

/// The next address is tried beside the earlier ones after this time. Go waits as long.
const NEXT_ADDRESS_AFTER: Millis = Millis(300);

pub type Dialled = (TcpStream, DirectWriteHandle);
type Dial = Pin<Box<dyn Future<Output = io::Result<Dialled>>>>;

/// The attempts to connect to one host. Dropping it ends those that are under way.
pub struct Dials<'a> {
    untried: std::slice::Iter<'a, SocketAddr>,
    under_way: Vec<(SocketAddr, Dial)>,
    due: Millis,
}

impl<'a> Dials<'a> {
    pub fn new(addresses: &'a [SocketAddr], due: Millis) -> Dials<'a> {
        Dials { untried: addresses.iter(), under_way: Vec::new(), due }
    }

    /// Returns the next attempt that ends, or `None` after the last.
    pub async fn next(
        &mut self,
        (clock, driver): (Clock, DriverKind),
        slot: &DeadlineSlot,
    ) -> Option<(SocketAddr, Result<io::Result<Dialled>, Elapsed>)> {
        loop {
            if let Some(&address) = self.untried.next() {
                self.under_way.push((address, Box::pin(dial(address, driver))));
            }
            let (oldest, is_last) = (self.under_way.first()?.0, self.untried.len() == 0);
            let until = if is_last { self.due } else { clock.now().after(NEXT_ADDRESS_AFTER) };
            let first = poll_fn(|task| {
                for (place, (_, dial)) in self.under_way.iter_mut().enumerate() {
                    if let Poll::Ready(result) = dial.as_mut().poll(task) {
                        return Poll::Ready((place, result));
                    }
                }
                Poll::Pending
            });
            match slot.within(until, BusyOrIdleWait::Busy, first).await {
                Ok((place, result)) => return Some((self.under_way.remove(place).0, Ok(result))),
                Err(Elapsed) if is_last => {
                    self.under_way.clear();
                    return Some((oldest, Err(Elapsed)));
                }
                Err(Elapsed) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;
    use std::pin::pin;
    use std::task::{Context, Waker};

    use socket2::{Domain, Socket, Type};

    use super::*;
    use crate::runtime::deadlines::Deadlines;
    use crate::runtime::driver::{self, DriverChoice};

    /// Returns a listener whose queue is full after one connection. It then ignores further ones.
    fn listener() -> (Socket, SocketAddr) {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).expect("a port");
        socket.listen(0).expect("it listens");
        let address = socket.local_addr().ok().and_then(|it| it.as_socket()).expect("an address");
        (socket, address)
    }

    #[test]
    fn a_silent_address_is_overtaken_by_the_next_and_times_out_last() {
        let ((_silent, silent), (_well, well)) = (listener(), listener());
        let _first = std::net::TcpStream::connect(silent).expect("the queue has one place");
        let ended = driver::run(DriverChoice::Epoll, |driver| async move {
            let (clock, addresses) = (Clock::start(), [silent, well]);
            let deadlines =
                Deadlines::new(UnixStream::pair().expect("a pair").0, Default::default());
            let (slot, due) = (deadlines.slot(), Millis(3_600_000));
            let (mut dials, mut ended) = (Dials::new(&addresses, due), Vec::new());
            for time in [Millis(due.0 - 1), due] {
                let mut next = pin!(dials.next((clock, driver), &slot));
                assert!(next.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
                deadlines.sweep(time, false);
                ended.extend(next.await.map(|(at, it)| (at, it.map(|it| it.is_ok()))));
            }
            assert!(dials.next((clock, driver), &slot).await.is_none());
            ended
        });
        assert_eq!(ended.expect("a runtime"), [(well, Ok(true)), (silent, Err(Elapsed))]);
    }
}
