//! The thread that exchanges UDP datagrams with the other nodes.
//!
//! It only moves datagrams and looks up the peers. All else is done in a turn of [`Gossip`].

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam::channel::{Receiver, Sender, bounded};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::base::limits::{
    DATAGRAM_ROOM_BYTES, DATAGRAMS_PER_TURN, GOSSIP_SLEEP_MAX, LEAVE_MAX, LEDGER_TRANSFER_TIMEOUT,
};
use crate::base::time::Millis;
use crate::cluster::io::gossip::Gossip;
use crate::cluster::member::{ClusterMember, DatagramError};
use crate::cluster::swim::OutgoingDatagram;
use crate::runtime::clock::Clock;
use crate::runtime::metrics::{Counter, Counters};
use crate::runtime::resolver::ResolvedAddresses;
use crate::wire::seal::{DATAGRAM_BYTES_MAX, Nonce, Seal, Stamp};

/// Everything needed to start the gossip thread.
pub struct GossipThread {
    pub socket: UdpSocket,
    /// Encrypts and authenticates datagrams with the cluster's keys.
    pub seal: Seal,
    pub peers: Vec<ResolvedAddresses>,
    pub gossip: Gossip,
    pub clock: Clock,
    pub counters: Arc<Counters>,
}

/// A handle to the running gossip thread, to leave the cluster and to stop the thread.
pub struct RunningGossip {
    leave_requested: Arc<AtomicBool>,
    stop_requested: Arc<AtomicBool>,
    /// Signals that this node has finished handing over its groups.
    left: Receiver<()>,
    thread: JoinHandle<()>,
}

impl RunningGossip {
    /// Offers this node's groups to the other nodes. Returns once they have taken over, or on
    /// timeout.
    pub fn leave(&self) {
        // Relaxed: the flags guard no other data.
        self.leave_requested.store(true, Ordering::Relaxed);
        let _ = self
            .left
            .recv_timeout(LEDGER_TRANSFER_TIMEOUT.after(LEAVE_MAX).after(Millis(1000)).into());
    }

    /// Announces that this node is leaving, and stops the thread.
    pub fn stop(self) {
        self.stop_requested.store(true, Ordering::Relaxed);
        // The thread is not expected to panic.
        let _ = self.thread.join();
    }
}

/// A UDP socket that encrypts outgoing datagrams and authenticates incoming ones.
struct GossipSocket {
    socket: UdpSocket,
    /// Encrypts and authenticates datagrams with the cluster's keys.
    seal: Seal,
    /// This process's ID and last sequence number, by which receivers detect replayed datagrams.
    stamp: Stamp,
    counters: Arc<Counters>,
}

impl GossipThread {
    pub fn start(self) -> io::Result<RunningGossip> {
        self.socket.set_nonblocking(true)?;
        enlarge_receive_buffer(&self.socket);
        let (leave_requested, stop_requested) =
            (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
        let (say_left, left) = bounded(1);
        let flags = (leave_requested.clone(), stop_requested.clone());
        let thread = thread::Builder::new().name("gossip".into());
        let thread = thread.spawn(move || self.run(&flags.0, &flags.1, &say_left))?;
        Ok(RunningGossip { leave_requested, stop_requested, left, thread })
    }

    fn run(self, leave_requested: &AtomicBool, stop_requested: &AtomicBool, say_left: &Sender<()>) {
        let GossipThread { socket, seal, peers, mut gossip, clock, counters } = self;
        // A random id, because two processes may start at the same moment.
        let stamp = Stamp { process: RandomState::new().hash_one(gossip.member.me()), sequence: 0 };
        let mut socket = GossipSocket { socket, seal, stamp, counters };
        let mut next_look_up = Millis(0);
        // Relaxed, here and below: see `RunningGossip`.
        while !stop_requested.load(Ordering::Relaxed) {
            socket.wait(gossip.pause(clock.now()));
            let now = clock.now();
            if now >= next_look_up {
                next_look_up = now.after(GOSSIP_SLEEP_MAX);
                update_peers(&mut gossip.member, &peers);
                look_up_silent_peers(&gossip.member, &peers);
            }
            socket.receive(&mut gossip.member, now);
            if leave_requested.load(Ordering::Relaxed) {
                gossip.leave(now);
            }
            socket.send(gossip.turn(now));
            if gossip.has_left(now) {
                let _ = say_left.try_send(());
            }
        }
        socket.send(gossip.last_turn(clock.now()));
        if let Some(lease_sync) = gossip.lease_sync {
            lease_sync.stop();
        }
    }
}

/// Enlarges the socket's receive buffer as far as allowed, so that peers' datagrams survive a
/// flood.
fn enlarge_receive_buffer(socket: &UdpSocket) {
    use rustix::net::sockopt::{
        set_socket_recv_buffer_size as ask, set_socket_recv_buffer_size_force as force,
    };
    // Only root may exceed the system's limit; others get up to the limit.
    let _ = force(socket, DATAGRAM_ROOM_BYTES).or_else(|_| ask(socket, DATAGRAM_ROOM_BYTES));
}

/// Passes the current addresses of the configured peers to the member, and how many are unknown.
fn update_peers(member: &mut ClusterMember, peers: &[ResolvedAddresses]) {
    let known: Vec<_> = peers.iter().map(ResolvedAddresses::now).collect();
    let all: Vec<SocketAddr> =
        known.iter().flat_map(|addresses| addresses.iter().copied()).collect();
    member.set_peers(&all);
    member.set_unresolved_peers(known.iter().filter(|addresses| addresses.is_empty()).count());
}

/// Has the names looked up again behind which no member lives. A new pod has a new address.
fn look_up_silent_peers(member: &ClusterMember, peers: &[ResolvedAddresses]) {
    let (me, others) = (member.me().address, member.others());
    for peer in peers {
        let addresses = peer.now();
        // A name for all nodes may have only this one's address so far.
        let is_own = addresses.contains(&me) && !others.is_empty();
        if !is_own && !others.iter().any(|it| addresses.contains(&it.address)) {
            peer.on_unreachable();
        }
    }
}

impl GossipSocket {
    /// Waits for a datagram, at most for `timeout`.
    fn wait(&self, timeout: Millis) {
        let timeout = Timespec::try_from(Duration::from(timeout)).unwrap_or_default();
        let mut fds = [PollFd::new(&self.socket, PollFlags::IN)];
        // A signal ends the wait early, which does no harm.
        let _ = poll(&mut fds, Some(&timeout));
    }

    fn receive(&self, member: &mut ClusterMember, now: Millis) {
        // One byte more than the longest datagram reveals a longer one.
        let mut buffer = [0; DATAGRAM_BYTES_MAX + 1];
        for _ in 0..DATAGRAMS_PER_TURN {
            let bytes = match self.socket.recv_from(&mut buffer) {
                Ok((bytes, _)) => bytes,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                // The error refers to an earlier datagram.
                Err(_) => continue,
            };
            let counter = match self.seal.open(&buffer[..bytes]) {
                Err(_) => Counter::DatagramsForeign,
                Ok((stamp, payload)) => match member.on_datagram(stamp, &payload, now) {
                    Ok(()) => Counter::Datagrams,
                    Err(DatagramError::Replayed) => Counter::DatagramsReplayed,
                    Err(DatagramError::Unreadable) => Counter::DatagramsUnreadable,
                },
            };
            self.counters.add(counter, 1);
        }
    }

    fn send(&mut self, datagrams: Vec<OutgoingDatagram>) {
        for OutgoingDatagram { to, payload } in datagrams {
            self.stamp.sequence += 1;
            let mut nonce: Nonce = [0; 24];
            let dice = rustix::rand::getrandom(&mut nonce, rustix::rand::GetRandomFlags::empty());
            let sealed = dice.ok().and_then(|_| self.seal.seal(nonce, self.stamp, &payload));
            let sent = sealed.and_then(|datagram| self.socket.send_to(&datagram, to).ok());
            match sent {
                Some(bytes) => {
                    self.counters.add(Counter::DatagramsSent, 1);
                    self.counters.add(Counter::DatagramBytesSent, bytes as u64);
                }
                // The peer or the network may be down; the message is repeated later.
                None => self.counters.add(Counter::DatagramsUnsent, 1),
            }
        }
    }
}
