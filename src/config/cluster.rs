//! Cluster settings: address, peers, keys and leases.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};

use super::address::CLUSTER_PORT;
use super::etcd;
use super::faults::Faults;
use super::named_files::read_text;
use super::settings::{Cli, Settings};
use crate::base::limits::SETTLE_BY_NAME_MAX;
use crate::base::time::Millis;
use crate::cluster::io::cluster_sync::ClusterMode;
use crate::cluster::io::etcd_client::EtcdConfig;
use crate::wire::seal::{ClusterKeys, Seal};

/// The validated `--cluster-*` settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// Address for datagrams.
    pub bind: SocketAddr,
    /// Address at which other nodes reach this one. Port 0 stands for the bound port.
    pub advertise: SocketAddr,
    /// Host and port of each node in `--cluster-connect`.
    pub peers: Vec<(String, u16)>,
    pub name: String,
    pub keys: Option<ClusterKeys>,
    /// Number of nodes, if a majority of them grants leases.
    pub size: Option<usize>,
    /// The etcd that grants leases instead.
    pub etcd: Option<EtcdConfig>,
    pub mode: ClusterMode,
    /// The next leader gets copies of requests.
    pub has_copies: bool,
    /// Longest wait for the peers after a stall.
    pub settle_max: Millis,
    /// The same at the start, when their names may still have old addresses.
    pub first_settle_max: Millis,
}

impl Cluster {
    /// Returns the cipher that encrypts and authenticates this cluster's datagrams.
    pub fn seal(&self) -> Seal {
        match &self.keys {
            Some(keys) => Seal::with_keys(keys, &self.name),
            None => Seal::without_key(&self.name),
        }
    }
}

/// Checks the `--cluster-*` settings against each other. Returns `None` if no cluster is configured.
pub fn cluster(cli: &Cli, settings: &Settings, faults: &mut Faults) -> Option<Cluster> {
    if cli.cluster_bind.is_none() && cli.cluster_connect.is_empty() {
        let what = "needs --cluster-bind or --cluster-connect";
        cli.reject(|flag| flag.starts_with("--cluster-"), what, faults);
        return None;
    }
    // Loopback in place of a faulty address causes no further faults.
    let bind = settings.cluster_bind.unwrap_or((Ipv4Addr::LOCALHOST, CLUSTER_PORT).into());
    let peers = &settings.cluster_connect;
    let is_ipv6 = |(host, _): &(String, u16)| host.contains(':');
    if bind.is_ipv4() && !peers.is_empty() && peers.iter().all(is_ipv6) {
        faults.add("--cluster-bind", "is IPv4, and all peers are IPv6: bind [::]");
    }
    let keys = keys(cli, settings, bind, faults);
    let etcd = etcd::etcd(cli, settings, faults);
    if settings.cluster_size.is_some() && etcd.is_some() {
        faults.add("--cluster-size", "excludes --cluster-lease: give one of them");
    }
    let has_names =
        peers.iter().any(|(host, _)| host != "localhost" && host.parse::<IpAddr>().is_err());
    let waits_longer = has_names && cli.cluster_settle.is_none();
    let advertise = match cli.cluster_advertise {
        Some(_) => settings.cluster_advertise,
        None => own_address(bind, peers).or_else(|| {
            let why = "needs --cluster-advertise: this machine has no route to any peer yet";
            faults.add(enabling_flag(cli), why);
            None
        }),
    };
    Some(Cluster {
        bind,
        advertise: advertise.unwrap_or(bind),
        peers: peers.clone(),
        name: settings.cluster_name.clone(),
        keys,
        size: settings.cluster_size,
        etcd,
        mode: settings.cluster_mode,
        has_copies: settings.cluster_copies,
        settle_max: settings.cluster_settle,
        first_settle_max: if waits_longer { SETTLE_BY_NAME_MAX } else { settings.cluster_settle },
    })
}

/// Returns the flag that made this node part of a cluster.
fn enabling_flag(cli: &Cli) -> &'static str {
    if cli.cluster_bind.is_some() { "--cluster-bind" } else { "--cluster-connect" }
}

/// Reads `--cluster-key-file`. Without it, requires a loopback address or `--cluster-insecure`.
fn keys(
    cli: &Cli,
    settings: &Settings,
    bind: SocketAddr,
    faults: &mut Faults,
) -> Option<ClusterKeys> {
    let Some(path) = &settings.cluster_key_file else {
        if !bind.ip().is_loopback() && !settings.cluster_insecure {
            let why = "is no loopback address: anybody on the network could pose as a node. \
                       Give --cluster-key-file, or --cluster-insecure";
            faults.add(enabling_flag(cli), format_args!("'{bind}' {why}"));
        }
        return None;
    };
    if settings.cluster_insecure {
        faults.add("--cluster-insecure", "excludes --cluster-key-file: give one of them");
    }
    let shown = path.display();
    let text = read_text(path).map_err(|error| format!("'{shown}': {error}"));
    let keys =
        text.and_then(|it| ClusterKeys::parse(&it).map_err(|why| format!("'{shown}' {why}")));
    keys.map_err(|why| faults.add("--cluster-key-file", why)).ok()
}

/// Returns the bound address, or for a wildcard the local address of the route to the first
/// reachable peer or to the internet.
fn own_address(bind: SocketAddr, peers: &[(String, u16)]) -> Option<SocketAddr> {
    if !bind.ip().is_unspecified() {
        return Some(bind);
    }
    let towards = |host: &str, port| {
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let mut all = Vec::from_iter((host, port).to_socket_addrs().ok()?);
        // A socket that is bound to `[::]` speaks both families. IPv4 comes first.
        all.retain(|it| it.is_ipv4() || bind.is_ipv6());
        all.sort_by_key(SocketAddr::is_ipv6);
        all.into_iter().find_map(local_ip_towards)
    };
    let of_peers = peers.iter().find_map(|(host, port)| towards(host, *port));
    let of_internet =
        || ["192.0.2.1", "2001:db8::1"].iter().find_map(|it| towards(it, CLUSTER_PORT));
    Some(SocketAddr::new(of_peers.or_else(of_internet)?, bind.port()))
}

/// Returns the local address that the kernel would use to reach this one.
fn local_ip_towards(to: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    // Nothing is sent: connecting a datagram socket only picks the local address.
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|ip| !ip.is_unspecified())
}
