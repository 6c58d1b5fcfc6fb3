//! Binds a cluster node's socket and prepares its leases, before the threads that need them start.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

use super::start_error::StartError;
use crate::base::time::Millis;
use crate::cluster::cluster_handle::ClusterHandle;
use crate::cluster::io::cluster_sync::{ClusterMode, ClusterSync};
use crate::cluster::io::etcd_thread::EtcdThread;
use crate::cluster::io::gossip::Gossip;
use crate::cluster::io::gossip_thread::{GossipThread, RunningGossip};
use crate::cluster::io::lease_sync::LeaseSync;
use crate::cluster::member::{ClusterMember, LeaseKind, MemberSettings};
use crate::cluster::node::Node;
use crate::config::Config;
use crate::proxy::core::RelaySettings;
use crate::runtime::clock::Clock;
use crate::runtime::log::Log;
use crate::runtime::resolver::ResolvedAddresses;
use crate::tls::ClientTls;
use crate::wire::seal::Seal;

/// A cluster node's bound socket and settings, before its gossip thread starts.
pub struct ClusterSetup {
    socket: UdpSocket,
    /// Encrypts and authenticates messages with the cluster's keys.
    seal: Seal,
    setting: MemberSettings,
    peers: Vec<(String, u16)>,
    leases: Option<LeaseSync>,
    mode: ClusterMode,
    /// This node exchanges journal copies with other nodes (`--cluster-copies`).
    has_copies: bool,
    first_settle_max: Millis,
    /// The admin listener, if the other nodes can reach it.
    pub admin: Option<SocketAddr>,
}

/// Binds the gossip socket, and starts the etcd thread if one is configured. Returns `None` without
/// a cluster.
pub fn cluster_setup(
    config: &Config,
    listen: &[SocketAddr],
    admin: Option<SocketAddr>,
    clock: Clock,
    log: &Log,
) -> Result<Option<ClusterSetup>, StartError> {
    let Some(cluster) = &config.cluster else { return Ok(None) };
    let fault = |error| StartError::Cluster(cluster.bind, error);
    let socket = UdpSocket::bind(cluster.bind).map_err(fault)?;
    let bound = socket.local_addr().map_err(fault)?;
    let mut advertise = cluster.advertise;
    if advertise.port() == 0 {
        advertise.set_port(bound.port());
    }
    // Other nodes relay requests to the first listener that they can reach. A wildcard address is
    // replaced by the advertised IP.
    let is_reached = |at: &&SocketAddr| match at.ip().is_unspecified() {
        true => at.is_ipv6() || advertise.is_ipv4(),
        false => !at.ip().is_loopback() || advertise.ip().is_loopback(),
    };
    let public = |at: &SocketAddr| match at.ip().is_unspecified() {
        true => SocketAddr::new(advertise.ip(), at.port()),
        false => *at,
    };
    let Some(at) = listen.iter().find(is_reached).map(public) else {
        let why = "the other nodes can't reach any --listen address: all are loopback, \
                   or 0.0.0.0 although this node advertises IPv6";
        return Err(fault(io::Error::other(why)));
    };
    let generation = u64::try_from(clock.unix_now().0).unwrap_or_default();
    let leases = match (&cluster.etcd, cluster.size) {
        (Some(_), _) => LeaseKind::External,
        (None, Some(size)) => LeaseKind::Majority(size),
        (None, None) => LeaseKind::None,
    };
    let etcd = cluster.etcd.as_ref().map(|etcd| {
        EtcdThread::start(etcd, &cluster.name, &advertise.to_string(), clock, log)
            .map(LeaseSync::new)
    });
    let setting = MemberSettings {
        me: Node { address: advertise, generation },
        listen: at,
        leases,
        settle_max: cluster.settle_max,
        seed: RandomState::new().hash_one(0),
    };
    Ok(Some(ClusterSetup {
        socket,
        seal: cluster.seal(),
        setting,
        peers: cluster.peers.clone(),
        mode: cluster.mode,
        has_copies: cluster.has_copies,
        first_settle_max: cluster.first_settle_max,
        admin: admin.iter().find(is_reached).map(public),
        leases: etcd.transpose().map_err(StartError::Lease)?,
    }))
}

impl ClusterSetup {
    /// Returns the settings for relaying requests to other nodes.
    pub fn relaying(&self, tls: Option<ClientTls>) -> RelaySettings {
        let (node, mode) = (self.setting.me.address, self.mode);
        RelaySettings { seal: self.seal.for_relay_tokens(), node, mode, tls }
    }

    /// Returns a hash seed shared by all nodes with the same first key, so that they can exchange
    /// series tables.
    pub fn hash_seed(&self) -> Option<u64> {
        let secrets = self.seal.derived_secrets(b"seed of the series' hash");
        Some(u64::from_le_bytes(*secrets.first()?.first_chunk()?))
    }

    /// Starts to exchange messages with the peers.
    pub fn start(
        self,
        cluster_sync: ClusterSync,
        handle: Arc<ClusterHandle>,
    ) -> io::Result<RunningGossip> {
        let (clock, log) = (cluster_sync.clock, cluster_sync.log.clone());
        let peers = self.peers.iter();
        let peers = peers.map(|(host, port)| ResolvedAddresses::start("peer", host, *port, &log));
        let peers = peers.collect::<io::Result<_>>()?;
        let member = ClusterMember::new(self.setting, &[], clock.now())
            .with_first_settle_max(self.first_settle_max);
        let counters = cluster_sync.counters.clone();
        let mut gossip = Gossip::new(member, cluster_sync, self.has_copies);
        (gossip.handle, gossip.lease_sync, gossip.admin) = (handle, self.leases, self.admin);
        GossipThread { socket: self.socket, seal: self.seal, peers, gossip, clock, counters }
            .start()
    }
}
