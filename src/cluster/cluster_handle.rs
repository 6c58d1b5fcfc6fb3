//! Cluster state that the gossip thread publishes, and the operator requests that it receives.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use crossbeam::channel::{Receiver, Sender, bounded};
use crossbeam::queue::ArrayQueue;

use crate::base::limits::{LEAD_TRANSFERS_MAX, REPORTS_WAITING_MAX};
use crate::cluster::node::NodeAddresses;
use crate::election::source::GroupName;

/// The cluster state that the gossip thread shares with the admin threads.
#[derive(Debug)]
pub struct ClusterHandle {
    /// This node knows the state of all groups, and is ready to take part in a failover.
    settled: AtomicBool,
    other_nodes: ArcSwap<Vec<SocketAddr>>,
    addresses: ArcSwap<Vec<NodeAddresses>>,
    /// Groups that operators want other nodes to lead.
    lead_transfers: ArrayQueue<GroupName>,
    /// An operator has asked this node to give up all groups.
    is_drained: AtomicBool,
    /// No request waits for an endpoint, or in a queue.
    is_delivering: AtomicBool,
    /// Chunks of this node's status for the other nodes. Dropped when full, since they are resent.
    pub own_reports: ArrayQueue<Vec<u8>>,
    /// Chunks of the other nodes' status, each with the node's gossip address.
    pub peer_reports: ArrayQueue<(SocketAddr, Vec<u8>)>,
    /// Has a message when there are such chunks, or the other nodes have changed.
    news: (Sender<()>, Receiver<()>),
}

impl Default for ClusterHandle {
    fn default() -> ClusterHandle {
        let (settled, others, addresses, is_drained, is_delivering) = Default::default();
        ClusterHandle {
            settled,
            addresses,
            is_drained,
            is_delivering,
            other_nodes: others,
            lead_transfers: ArrayQueue::new(LEAD_TRANSFERS_MAX),
            own_reports: ArrayQueue::new(REPORTS_WAITING_MAX),
            peer_reports: ArrayQueue::new(REPORTS_WAITING_MAX),
            news: bounded(1),
        }
    }
}

impl ClusterHandle {
    /// Returns whether this node knows the state of all groups and, with majority leases, grants
    /// them.
    pub fn is_settled(&self) -> bool {
        // Relaxed: the flag guards no other data.
        self.settled.load(Ordering::Relaxed)
    }

    /// Returns the gossip addresses of the other live nodes.
    pub fn other_nodes(&self) -> Arc<Vec<SocketAddr>> {
        self.other_nodes.load_full()
    }

    /// The addresses of the other nodes that have an admin listener.
    pub fn addresses(&self) -> Arc<Vec<NodeAddresses>> {
        self.addresses.load_full()
    }

    /// Publishes the other nodes' listener addresses. Only the gossip thread calls this.
    pub fn set_addresses(&self, addresses: Vec<NodeAddresses>) {
        self.addresses.store(Arc::new(addresses));
    }

    /// Wakes the thread that reads the other nodes' reports.
    pub fn on_news(&self) {
        // A full channel wakes it anyway.
        let _ = self.news.0.try_send(());
    }

    pub fn news(&self) -> &Receiver<()> {
        &self.news.1
    }

    /// Asks the cluster thread to move a group to another leader. Returns false if the queue is
    /// full.
    pub fn request_lead_transfer(&self, group: GroupName) -> bool {
        self.lead_transfers.push(group).is_ok()
    }

    /// Takes the next group that another node is to lead. Called by the cluster thread.
    pub fn next_lead_transfer(&self) -> Option<GroupName> {
        self.lead_transfers.pop()
    }

    /// Keeps groups from being spread to this node, until it is restarted.
    pub fn drain(&self) {
        // Relaxed: the flags guard no other data.
        self.is_drained.store(true, Ordering::Relaxed);
    }

    pub fn is_drained(&self) -> bool {
        self.is_drained.load(Ordering::Relaxed)
    }

    pub fn set_delivering(&self, is_delivering: bool) {
        self.is_delivering.store(is_delivering, Ordering::Relaxed);
    }

    pub fn is_delivering(&self) -> bool {
        self.is_delivering.load(Ordering::Relaxed)
    }

    /// Publishes this node's readiness and the other live nodes. Only the gossip thread calls this.
    pub fn publish(&self, settled: bool, others: impl Iterator<Item = SocketAddr>) {
        self.settled.store(settled, Ordering::Relaxed);
        let known = self.other_nodes.load();
        let others: Vec<SocketAddr> = others.collect();
        if **known != others {
            self.other_nodes.store(Arc::new(others));
        }
    }
}
