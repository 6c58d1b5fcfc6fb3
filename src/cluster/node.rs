//! The identity of a node, which tells a restart from a rejoin.

use std::net::SocketAddr;

/// A process of the cluster: its address and its generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Node {
    /// The node's gossip address, `--cluster-advertise`.
    pub address: SocketAddr,
    /// The process's start time in Unix milliseconds, plus one for each time it was declared dead
    /// and rejoined.
    pub generation: u64,
}

/// Two generations that differ by less than this belong to the same process. Each rejoin adds one,
/// and a process never rejoins this often between two changes of a group's leader.
const GENERATIONS_PER_PROCESS: u64 = 1000;

impl Node {
    /// A node without a known generation.
    pub fn with_address(address: SocketAddr) -> Node {
        Node { address, generation: 0 }
    }

    /// Returns this node with a generation high enough to count as a restarted process.
    pub fn next_process_after(self) -> Node {
        Node { generation: self.generation.saturating_add(GENERATIONS_PER_PROCESS), ..self }
    }

    /// Returns whether this is a restart of `before`, rather than the same process after a rejoin.
    /// A rejoin adds one generation; a restart adds as many as the previous process ran
    /// milliseconds.
    pub fn is_later_process_than(&self, before: Node) -> bool {
        let generations = self.generation.saturating_sub(before.generation);
        self.address == before.address && generations >= GENERATIONS_PER_PROCESS
    }
}

impl foca::Identity for Node {
    type Addr = SocketAddr;

    fn renew(&self) -> Option<Node> {
        Some(Node { generation: self.generation.saturating_add(1), ..*self })
    }

    fn addr(&self) -> SocketAddr {
        self.address
    }

    fn win_addr_conflict(&self, adversary: &Node) -> bool {
        self.generation > adversary.generation
    }
}

/// The listeners of a node, as others reach them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeAddresses {
    pub listen: SocketAddr,
    pub admin: SocketAddr,
}
