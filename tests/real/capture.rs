//! A capture of the packets in the test's own network namespace.
//!
//! A [tap](crate::tap) can't stand between nodes: each tells the others the address that it listens on.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::net::{self, AddressFamily, RecvFlags, SocketFlags, SocketType, eth, ipproto, sockopt};

/// The kernel keeps the packets until they are read. A short test makes a few MiB.
const KEPT_BYTES_MAX: usize = 256 << 20;

pub struct Capture {
    socket: OwnedFd,
    flows: BTreeMap<[u16; 2], Vec<u8>>,
}

impl Capture {
    /// Call this only within a [`Network`](crate::namespaces::Network): it sees every interface.
    pub fn start() -> Capture {
        let (family, kind) = (AddressFamily::PACKET, SocketType::DGRAM);
        let socket = net::socket_with(family, kind, SocketFlags::CLOEXEC, Some(eth::IP));
        let socket = socket.expect("root: the tests of a network need it");
        sockopt::set_socket_recv_buffer_size_force(&socket, KEPT_BYTES_MAX).expect("root");
        Capture { socket, flows: BTreeMap::new() }
    }

    /// Returns the payload of TCP and UDP so far, by source port and destination port.
    pub fn flows(&mut self) -> &BTreeMap<[u16; 2], Vec<u8>> {
        let (flows, mut room) = (&mut self.flows, vec![0; 1 << 16]);
        let [tcp, udp] = [ipproto::TCP, ipproto::UDP].map(|it| it.as_raw().get());
        loop {
            let packet = match net::recv(&self.socket, &mut room[..], RecvFlags::DONTWAIT) {
                Err(Errno::AGAIN) => return flows,
                received => &room[..received.expect("a packet").0],
            };
            let segment = &packet[usize::from(packet[0] & 0xf) * 4..];
            let header_bytes = match u32::from(packet[9]) {
                protocol if protocol == tcp => usize::from(segment[12] >> 4) * 4,
                protocol if protocol == udp => 8,
                _ => continue,
            };
            let ports = [0, 2].map(|at| u16::from_be_bytes([segment[at], segment[at + 1]]));
            flows.entry(ports).or_default().extend(&segment[header_bytes..]);
        }
    }
}
