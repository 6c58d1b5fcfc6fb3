use std::net::SocketAddr;

/// A process of the cluster: its address and its generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Node {
    /// Source and target of its datagrams, `--cluster-advertise`.
    pub address: SocketAddr,
    /// Milliseconds since 1970 when the process began, plus one for each time that it was taken for
    /// dead and came back.
    pub generation: u64,
}

/// Generations that one process may use up before the next one begins. Being taken for dead costs
/// one; a process never comes back so often between two leaders of a group.
const GENERATIONS_PER_PROCESS: u64 = 1000;

impl Node {
    /// A node without a known generation.
    pub fn with_address(address: SocketAddr) -> Node {
        Node { address, generation: 0 }
    }

    /// The first generation of a process that follows this one.
    pub fn next_process_after(self) -> Node {
        Node { generation: self.generation.saturating_add(GENERATIONS_PER_PROCESS), ..self }
    }

    /// True if this is a later process than `before` at the same address, and not the same one that
    /// was only taken for dead: that is a generation or two further, a new process is further by
    /// the milliseconds that the last one ran.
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
