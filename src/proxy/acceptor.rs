//! The one thread that accepts connections, and assigns each to the core with the fewest.
//!
//! A Prometheus opens few connections. With one listener per core (SO_REUSEPORT) a hash would place
//! them, and 8 connections on 2 cores would all land on the same core in one case out of 100.

use std::collections::VecDeque;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::access::password_checker::PasswordChecker;
use crate::base::limits::{ACCEPTS_MAX, LINGER_DEADLINE};
use crate::election::group_state::GroupRegistry;
use crate::election::thread_settings::SharedThreadSettings;
use crate::proxy::core::{AcceptedConnection, CoreHandle};
use crate::runtime::clock::{Clock, unix_now};
use crate::runtime::log::Log;
use crate::runtime::metrics::{Counter, Counters};
use crate::wire::http::answer::RequestMethod;
use crate::wire::http::date::HttpDate;
use crate::wire::http::head::Persistence;
use crate::wire::http::reply::Refusal;

/// Limit on refused connections that are kept open so that their sources can read the 503.
const LINGERING_MAX: usize = 1024;
/// Backoff after `accept` has run out of descriptors or memory. The connection stays in the
/// backlog, so retrying at once would only burn CPU.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Binds `address`; a port that is taken is an error, never a second listener.
pub fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    use socket2::{Domain, Protocol, Socket, Type};
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // Like std, allow binding a port whose previous connections are still in TIME_WAIT.
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    // A large backlog: after a restart, many Prometheus servers reconnect at once, with up to 50
    // shards each.
    socket.listen(4096)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

/// The state of the thread that accepts connections and assigns them to cores.
pub struct Acceptor {
    pub listeners: Vec<TcpListener>,
    /// Each core, and whether its I/O driver needs non-blocking sockets.
    pub cores: Vec<(Arc<CoreHandle>, bool)>,
    pub settings: SharedThreadSettings,
    pub groups: Arc<GroupRegistry>,
    pub clock: Clock,
    /// `None` if the listeners require neither a login nor TLS.
    pub password_checker: Option<Arc<PasswordChecker>>,
    pub counters: Arc<Counters>,
    pub log: Log,
}

/// A handle to stop the running acceptor thread.
pub struct AcceptorThread {
    stop: UnixStream,
    thread: JoinHandle<()>,
}

impl AcceptorThread {
    /// Stops accepting and closes the listeners.
    pub fn stop(self) {
        drop(self.stop);
        // The thread does not panic, and if it did, it would have stopped accepting too.
        let _ = self.thread.join();
    }
}

impl Acceptor {
    pub fn start(self) -> io::Result<AcceptorThread> {
        let (stop, stopped) = UnixStream::pair()?;
        let thread =
            thread::Builder::new().name("acceptor".into()).spawn(move || self.run(&stopped))?;
        Ok(AcceptorThread { stop, thread })
    }

    fn run(self, stopped: &UnixStream) {
        let mut lingering: VecDeque<(Instant, TcpStream)> = VecDeque::new();
        let mut number = 0;
        let mut failing = false;
        loop {
            let mut polled: Vec<PollFd<'_>> =
                self.listeners.iter().map(|l| PollFd::new(l, PollFlags::IN)).collect();
            polled.push(PollFd::new(stopped, PollFlags::IN));
            let timeout =
                (!lingering.is_empty()).then_some(Timespec { tv_sec: 0, tv_nsec: 200_000_000 });
            // Treat an interrupted poll as an early wake-up.
            let _ = poll(&mut polled, timeout.as_ref());
            let is_over = polled.last().is_some_and(|fd| !fd.revents().is_empty());
            drop(polled);
            if is_over {
                return;
            }
            for listener in &self.listeners {
                match self.accept_all(listener, &mut number, &mut lingering) {
                    Ok(()) => failing = false,
                    Err(error) => {
                        if !std::mem::replace(&mut failing, true) {
                            self.log.error(&format!("connections can't be accepted: {error}"));
                        }
                        thread::sleep(ACCEPT_PAUSE);
                    }
                }
            }
            close_expired_lingering(&mut lingering);
        }
    }

    fn accept_all(
        &self,
        listener: &TcpListener,
        number: &mut u64,
        lingering: &mut VecDeque<(Instant, TcpStream)>,
    ) -> io::Result<()> {
        for _ in 0..ACCEPTS_MAX {
            match listener.accept() {
                Ok((stream, peer)) => {
                    *number += 1;
                    if let Some(stream) = self.assign(stream, peer, *number) {
                        self.refuse(stream, lingering);
                    }
                }
                Err(error) => match error.kind() {
                    io::ErrorKind::WouldBlock => return Ok(()),
                    // The peer has already disconnected.
                    io::ErrorKind::ConnectionAborted | io::ErrorKind::Interrupted => {}
                    _ => return Err(error),
                },
            }
        }
        Ok(())
    }

    /// Assigns a connection to the least loaded core. Returns it if a connection limit is reached.
    fn assign(&self, stream: TcpStream, peer: SocketAddr, number: u64) -> Option<TcpStream> {
        // Relaxed: the counts guard no other data. Only this thread increments them, so the limit
        // holds.
        let of = |core: &CoreHandle| core.load.connections.load(Ordering::Relaxed);
        let all: u64 = self.cores.iter().map(|(core, _)| of(core)).sum();
        if all >= self.settings.load().connections_max as u64 {
            return Some(stream);
        }
        let (core, nonblocking) = self.cores.iter().min_by_key(|(core, _)| of(core))?;
        // Accepted sockets are blocking; both calls fail only on a socket that is gone.
        if stream.set_nodelay(true).is_err() || stream.set_nonblocking(*nonblocking).is_err() {
            return None;
        }
        core.offer(AcceptedConnection { stream, peer, number })
            .err()
            .map(|accepted| accepted.stream)
    }

    /// Responds with 503 to a connection over the limit, and keeps it in `lingering` so that the
    /// client can read the response.
    fn refuse(&self, mut stream: TcpStream, lingering: &mut VecDeque<(Instant, TcpStream)>) {
        self.counters.add(Counter::ConnectionsRefused, 1);
        self.groups.refusals.on_refused(Refusal::TooManyConnections, self.clock.now());
        if self.password_checker.as_ref().is_some_and(|checker| checker.rules().tls.is_some()) {
            // A plaintext 503 would only look like broken TLS.
            return;
        }
        let mut text = Vec::new();
        let (refusal, date) = (Refusal::TooManyConnections, HttpDate::at(unix_now()));
        refusal.append(RequestMethod::Other, Persistence::Close, 5, date, &mut text);
        let sent = stream.set_nonblocking(true).and_then(|()| stream.write_all(&text));
        if sent.is_ok() && stream.shutdown(Shutdown::Write).is_ok() {
            if lingering.len() == LINGERING_MAX {
                lingering.pop_front();
            }
            lingering.push_back((Instant::now(), stream));
        }
    }
}

/// Drains refused connections, and closes those that have ended or timed out. Closing with unread
/// bytes would reset the connection, and the source would not see the 503.
fn close_expired_lingering(lingering: &mut VecDeque<(Instant, TcpStream)>) {
    let mut scrap = [0; 16 * 1024];
    lingering.retain_mut(|(since, stream)| {
        let ended = match stream.read(&mut scrap) {
            Ok(bytes) => bytes == 0,
            Err(error) => error.kind() != io::ErrorKind::WouldBlock,
        };
        !ended && since.elapsed() < Duration::from(LINGER_DEADLINE)
    });
}
