//! Cluster settings: address, peers, keys and leases.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};

use super::address::port_alone;
use super::etcd;
use super::faults::Faults;
use super::named_files::read_text;
use crate::base::limits::{SETTLE_BY_NAME_MAX, SETTLE_MAX};
use crate::base::time::Millis;
use crate::base::word::split_list;
use crate::cli::Cli;
use crate::cluster::io::cluster_sync::ClusterMode;
use crate::cluster::io::etcd_client::EtcdConfig;
use crate::runtime::own_names;
use crate::wire::http::url::{is_host, port, redacted};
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

/// Default UDP port of the cluster's gossip.
const PORT: u16 = 6746;

/// Validates the `--cluster-*` flags. Returns `None` if no cluster is configured.
pub fn cluster(cli: &Cli, faults: &mut Faults) -> Option<Cluster> {
    if cli.cluster_bind.is_none() && cli.cluster_connect.is_empty() {
        let membership = [
            ("--cluster-advertise", cli.cluster_advertise.is_some()),
            ("--cluster-name", cli.cluster_name.is_some()),
            ("--cluster-key-file", cli.cluster_key_file.is_some()),
            ("--cluster-insecure", cli.cluster_insecure == Some(true)),
            ("--cluster-size", cli.cluster_size.is_some()),
            ("--cluster-lease", !cli.cluster_lease.is_empty()),
        ];
        let operation = [
            ("--cluster-mode", cli.cluster_mode.is_some()),
            ("--cluster-copies", cli.cluster_copies.is_some()),
            ("--cluster-settle", cli.cluster_settle.is_some()),
        ];
        let flags = [&membership[..], &etcd::given(cli), &operation].concat();
        faults.reject_given(&flags, "needs --cluster-bind or --cluster-connect");
        return None;
    }
    let bind = bind(cli.cluster_bind.as_deref().unwrap_or("0.0.0.0"), faults);
    let peers = peers(&cli.cluster_connect.join(","), faults);
    let is_ipv6 = |(host, _): &(String, u16)| host.contains(':');
    if bind.is_ipv4() && !peers.is_empty() && peers.iter().all(is_ipv6) {
        faults.add("--cluster-bind", "is IPv4, and all peers are IPv6: bind [::]");
    }
    let name = cli.cluster_name.clone().unwrap_or_else(|| "highlander".to_owned());
    if name.len() > 64 || !name.bytes().all(|byte| byte.is_ascii_graphic()) {
        faults.add("--cluster-name", "is not up to 64 visible ASCII characters");
    }
    let keys = keys(cli, bind, faults);
    let size = faults.number("--cluster-size", &cli.cluster_size);
    if size.is_some_and(|size| size < 3) {
        faults.add("--cluster-size", "is less than 3: two nodes can't outvote each other");
    }
    let etcd = etcd::etcd(cli, faults);
    if size.is_some() && etcd.is_some() {
        faults.add("--cluster-size", "excludes --cluster-lease: give one of them");
    }
    let mode = faults.choice(
        "--cluster-mode",
        &cli.cluster_mode,
        &[("relay", ClusterMode::Relay), ("mirror", ClusterMode::Mirror)],
    );
    let has_copies =
        faults.choice("--cluster-copies", &cli.cluster_copies, &[("true", true), ("false", false)]);
    let settle_max = faults.duration("--cluster-settle", &cli.cluster_settle, SETTLE_MAX.0);
    let has_names =
        peers.iter().any(|(host, _)| host != "localhost" && host.parse::<IpAddr>().is_err());
    let first_settle_max =
        if has_names && cli.cluster_settle.is_none() { SETTLE_BY_NAME_MAX } else { settle_max };
    let advertise = advertise(cli, bind, &peers, faults);
    Some(Cluster {
        bind,
        advertise,
        peers,
        name,
        keys,
        size,
        etcd,
        mode,
        has_copies,
        settle_max,
        first_settle_max,
    })
}

/// Returns the flag that made this node part of a cluster.
fn enabling_flag(cli: &Cli) -> &'static str {
    if cli.cluster_bind.is_some() { "--cluster-bind" } else { "--cluster-connect" }
}

/// Parses `host`, `host:port` or `[v6]:port`.
fn host_and_port(text: &str) -> Option<(String, u16)> {
    // A resolver would parse a bare port number as an IPv4 address.
    if port_alone(text).is_some() {
        return None;
    }
    if text.parse::<Ipv6Addr>().is_ok() {
        return Some((text.to_owned(), PORT));
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, digits)) if !text.ends_with(']') => (host, port(digits)?),
        _ => (text, PORT),
    };
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    is_host(host).then(|| (bare.to_owned(), port))
}

/// Parses `--cluster-bind`. On an error, adds a fault and returns a placeholder.
fn bind(text: &str, faults: &mut Faults) -> SocketAddr {
    let whole = match port_alone(text.trim()) {
        Some(port) => format!("{}:{port}", Ipv4Addr::UNSPECIFIED),
        None => text.trim().to_owned(),
    };
    resolved(&whole).unwrap_or_else(|why| {
        faults.add("--cluster-bind", format_args!("'{}' {why}", redacted(text)));
        SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), PORT)
    })
}

/// Resolves a host with an optional port to its first socket address.
fn resolved(text: &str) -> Result<SocketAddr, String> {
    let (host, port) = host_and_port(text).ok_or("is no address")?;
    let found = own_names::look_up((host.as_str(), port)).map_err(|error| error.to_string())?;
    found.first().copied().ok_or_else(|| "has no address".to_owned())
}

/// Parses the comma-separated list of `--cluster-connect`.
fn peers(text: &str, faults: &mut Faults) -> Vec<(String, u16)> {
    // Redact before splitting at commas, because a password may contain one.
    let may_be_shown = redacted(text);
    if may_be_shown != text {
        faults.add("--cluster-connect", format_args!("'{may_be_shown}' is no list of host:port"));
        return Vec::new();
    }
    let mut peers = Vec::new();
    for text in split_list(text) {
        match host_and_port(text) {
            Some(peer) if peer.1 > 0 => peers.push(peer),
            Some(_) => {
                faults.add("--cluster-connect", format_args!("'{text}' has no valid port"));
            }
            None => faults.add("--cluster-connect", format_args!("'{text}' is no host and port")),
        }
    }
    peers
}

/// Reads `--cluster-key-file`. Without it, requires a loopback address or `--cluster-insecure`.
fn keys(cli: &Cli, bind: SocketAddr, faults: &mut Faults) -> Option<ClusterKeys> {
    let Some(path) = &cli.cluster_key_file else {
        if !bind.ip().is_loopback() && cli.cluster_insecure != Some(true) {
            let why = "is no loopback address: anybody on the network could pose as a node. \
                       Give --cluster-key-file, or --cluster-insecure";
            faults.add(enabling_flag(cli), format_args!("'{bind}' {why}"));
        }
        return None;
    };
    if cli.cluster_insecure == Some(true) {
        faults.add("--cluster-insecure", "excludes --cluster-key-file: give one of them");
    }
    let text = match read_text(path.as_ref()) {
        Ok(text) => text,
        Err(error) => {
            faults.add("--cluster-key-file", format_args!("'{path}': {error}"));
            return None;
        }
    };
    match ClusterKeys::parse(&text) {
        Ok(keys) => Some(keys),
        Err(error) => {
            faults.add("--cluster-key-file", format_args!("'{path}' {error}"));
            None
        }
    }
}

/// Returns `--cluster-advertise`, else the bound address, else the local address of the route to
/// the first reachable peer or to the internet.
fn advertise(
    cli: &Cli,
    bind: SocketAddr,
    peers: &[(String, u16)],
    faults: &mut Faults,
) -> SocketAddr {
    if let Some(text) = &cli.cluster_advertise {
        return resolved(text).unwrap_or_else(|why| {
            faults.add("--cluster-advertise", format_args!("'{}' {why}", redacted(text)));
            bind
        });
    }
    if !bind.ip().is_unspecified() {
        return bind;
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
    match of_peers.or_else(|| ["192.0.2.1", "2001:db8::1"].iter().find_map(|it| towards(it, PORT)))
    {
        Some(ip) => SocketAddr::new(ip, bind.port()),
        None => {
            let why = "needs --cluster-advertise: this machine has no route to any peer yet";
            faults.add(enabling_flag(cli), why);
            bind
        }
    }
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
