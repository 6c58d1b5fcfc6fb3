//! Threads of the cluster: datagrams to other nodes, and leases in etcd.

pub mod cluster_sync;
pub mod etcd_client;
pub mod etcd_thread;
pub mod gossip;
pub mod gossip_thread;
pub mod lead_transfers;
pub mod lease_sync;
pub mod mirror_watch;
mod spread;
