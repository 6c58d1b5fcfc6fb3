//! Refuses the requests that would reach more of a storage than the data port is meant to open.
//!
//! A storage often asks for no login, because only its own machine or network reaches it. The data
//! port is open to more. So administration needs a listed path. Reads need one too where the storage
//! is at a loopback address and the data port is not.
//!
//! # Limits
//!
//! Only method and path are judged. A statement at InfluxDB's `/query` counts as a read. At an
//! unknown path, a request passes if it has a body or looks like a health check.

use crate::upstream::endpoint::{Endpoint, Endpoints};
use crate::wire::http::forward_proxy::WayOut;
use crate::wire::http::head::{Head, target_path};
use crate::wire::http::reply::Refusal;
use crate::wire::http::rewrite::EndpointPath;
use crate::wire::http::storage_path::{Effect, is_listed};
use crate::wire::remote_write::announcement::Intent;

/// The settings that decide how much of a storage the data port opens.
#[derive(Clone, Debug)]
pub struct Exposure {
    /// `--allow-paths`.
    pub allowed_paths: Vec<String>,
    /// Some listener for data has an address other than loopback.
    pub is_reached_from_network: bool,
}

impl Exposure {
    /// Judges a request for each endpoint that leaves the path to its senders.
    pub fn judge(
        &self,
        head: &Head<'_>,
        intent: Intent,
        endpoints: &Endpoints,
    ) -> Result<(), Refusal> {
        for endpoint in endpoints.all().iter().filter(|it| !it.is_trial) {
            let EndpointPath::Prefix(prefix) = &endpoint.route.target.path else { continue };
            let path = target_path(head.target);
            let refusal = match Effect::of(head.method, prefix, path) {
                Effect::Harmless => continue,
                Effect::Administers => Refusal::Administration,
                Effect::Unknown if intent != Intent::Query => continue,
                _ if self.is_reached_from_network && is_local(endpoint) => Refusal::LocalStorage,
                Effect::Reads | Effect::Unknown => continue,
            };
            let is_lent = endpoints.all().iter().any(|it| is_listed(&it.lent_paths, path));
            if !is_lent && !is_listed(&self.allowed_paths, path) {
                return Err(refusal);
            }
        }
        Ok(())
    }
}

/// Returns whether an endpoint's name leads to loopback, as Linux' unspecified address does too.
fn is_local(endpoint: &Endpoint) -> bool {
    let addresses = endpoint.addresses.now();
    let mut ips = addresses.iter().map(|it| it.ip().to_canonical());
    matches!(endpoint.way_out, WayOut::Direct)
        && ips.any(|it| it.is_loopback() || it.is_unspecified())
}
