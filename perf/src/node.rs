//! Highlander, alone or as a cluster.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use crate::fault::Fault;
use crate::link::Link;
use crate::machine::free_address;
use crate::process::{self, Process};

pub struct Node {
    pub process: Process,
    pub address: SocketAddr,
    pub admin: SocketAddr,
}

/// A node's page of metrics.
pub struct Metrics(String);

/// Returns the path of the proxy: `named`, or else the repository's build with the profile `lto`.
pub fn program(named: Option<&Path>) -> Result<PathBuf, Fault> {
    process::program(named, "lto/highlander")
}

impl Node {
    /// Starts one node in each folder, and waits until all are ready. Several form a cluster.
    pub async fn start_all(
        program: &Path,
        flags: &str,
        folders: &[&Path],
    ) -> Result<Vec<Node>, Fault> {
        let gossip = folders.iter().map(|_| Ok(free_address()?.to_string()));
        let gossip = gossip.collect::<Result<Vec<_>, Fault>>()?;
        let mut nodes = Vec::new();
        for (folder, own) in folders.iter().zip(&gossip) {
            let (address, admin) = (free_address()?, free_address()?);
            let mut flags = format!("--listen {address} --admin {admin} {flags}");
            if folders.len() > 1 {
                flags += &format!(" --cluster-bind {own} --cluster-connect {}", gossip.join(","));
            }
            let process = Process::start("highlander", program, &flags, folder)?;
            nodes.push(Node { process, address, admin });
        }
        for Node { process, admin, .. } in &mut nodes {
            let is_ready = async || Link::new(*admin, None).get("/-/ready", &[]).await.is_ok();
            process.wait_until(is_ready).await?;
        }
        Ok(nodes)
    }

    pub async fn metrics(&self) -> Result<Metrics, Fault> {
        let page = Link::new(self.admin, None).get("/metrics", &[]).await?;
        Ok(Metrics(String::from_utf8_lossy(&page).into_owned()))
    }
}

impl Metrics {
    /// Returns the sum over all series of a metric.
    pub fn sum(&self, name: &str) -> f64 {
        let value = |line: &str| {
            let rest = line.strip_prefix(name).filter(|rest| rest.starts_with([' ', '{']))?;
            rest.rsplit(' ').next()?.parse::<f64>().ok()
        };
        self.0.lines().filter_map(value).sum()
    }

    /// Returns the node's own count against `--hold-memory`.
    pub fn held_mib(&self) -> f64 {
        self.sum("highlander_hold_bytes") / f64::from(1 << 20)
    }
}
