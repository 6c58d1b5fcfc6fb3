//! Counts a tenant's part of the bounds that all tenants share.
//!
//! All accesses are relaxed: these counters guard no other data.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::base::fairness::exceeds_share;

/// The sums over all tenants of a process.
#[derive(Debug, Default)]
pub struct TotalUsage {
    tenants: AtomicUsize,
    connections: AtomicUsize,
}

/// One tenant's counters, which all of its groups share.
#[derive(Debug)]
pub struct TenantUsage {
    total: Arc<TotalUsage>,
    connections: AtomicUsize,
    pub ledgers: AtomicUsize,
    pub table_bytes: AtomicUsize,
    pub held_bytes: AtomicUsize,
}

impl TenantUsage {
    pub fn new(total: &Arc<TotalUsage>) -> TenantUsage {
        total.tenants.fetch_add(1, Ordering::Relaxed);
        let (connections, ledgers, table_bytes, held_bytes) = Default::default();
        TenantUsage { total: total.clone(), connections, ledgers, table_bytes, held_bytes }
    }

    /// A tenant without neighbours may use the whole of each bound.
    pub fn has_neighbours(&self) -> bool {
        self.total.tenants.load(Ordering::Relaxed) > 1
    }

    pub fn on_connected(&self) {
        self.connections.fetch_add(1, Ordering::Relaxed);
        self.total.connections.fetch_add(1, Ordering::Relaxed);
    }

    pub fn on_disconnected(&self) {
        self.connections.fetch_sub(1, Ordering::Relaxed);
        self.total.connections.fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns whether the connections that are still free must be left to other tenants.
    pub fn has_too_many_connections(&self, connections_max: usize) -> bool {
        let free = connections_max.saturating_sub(self.total.connections.load(Ordering::Relaxed));
        self.has_neighbours()
            && exceeds_share(self.connections.load(Ordering::Relaxed) as u64, free as u64)
    }
}

impl Drop for TenantUsage {
    fn drop(&mut self) {
        self.total.tenants.fetch_sub(1, Ordering::Relaxed);
    }
}
