//! The evidence about groups, as it is kept over a restart and told to other nodes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::client::{Client, Name, Standing};
use super::{ForeignTarget, Ground, GroupValues};
use crate::base::time::Millis;

/// These fit into a datagram. A new replica has to show only one of a group's reported targets.
const REPORTED_TARGETS_MAX: usize = 24;

/// Whether a node tells the conclusions that it has only been told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hearsay {
    Withheld,
    PassedOn,
}

/// Some foreign targets of an established group.
#[derive(Default, Serialize, Deserialize)]
pub struct ReportedTargets {
    tenant: String,
    group: String,
    weight: u64,
    hashes: Vec<u64>,
    /// Further targets, which another group has too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    contested: Vec<u64>,
}

#[derive(Serialize, Deserialize)]
pub struct SavedTenant {
    tenant: String,
    clients: Vec<SavedClient>,
    targets: Vec<SavedTarget>,
}

#[derive(Serialize, Deserialize)]
struct SavedClient {
    address: IpAddr,
    source: String,
    is_pooled: bool,
    last_group: String,
    values: Vec<SavedValue>,
}

#[derive(Serialize, Deserialize)]
struct SavedValue {
    value: String,
    targets: u64,
    in_request: Option<String>,
    on_connection: Option<String>,
    #[serde(default)]
    is_established: bool,
}

#[derive(Serialize, Deserialize)]
struct SavedTarget {
    hash: u64,
    group: String,
    weight: u64,
    is_contested: bool,
    #[serde(default)]
    is_established: bool,
}

impl GroupValues {
    pub fn save(&self) -> Vec<SavedTenant> {
        let tenants = self.tenants.iter().map(|(name, tenant)| SavedTenant {
            tenant: text(name),
            clients: tenant.clients.iter().map(|(key, it)| save_client(key, it)).collect(),
            targets: Vec::from_iter(tenant.targets.iter().map(|(hash, it)| SavedTarget {
                hash: *hash,
                group: text(&it.group),
                weight: it.weight,
                is_contested: it.contested_at.is_some(),
                is_established: it.ground != Ground::Open,
            })),
        });
        tenants.collect()
    }

    /// The evidence expires as if it had come at `now`.
    pub fn restored(saved: Vec<SavedTenant>, now: Millis) -> GroupValues {
        let mut all = GroupValues::default();
        for SavedTenant { tenant, clients, targets } in saved {
            let tenant = all.tenants.entry(name(tenant)).or_default();
            for SavedTarget { hash, group, weight, is_contested, is_established } in targets {
                let ground = if is_established { Ground::Established } else { Ground::Open };
                let (group, contested_at) = (name(group), is_contested.then_some(now));
                tenant.targets.insert(
                    hash,
                    ForeignTarget { group, weight, ground, contested_at, heard_at: now },
                );
            }
            for SavedClient { address, source, is_pooled, last_group, values } in clients {
                let client = tenant.clients.entry((address, name(source))).or_default();
                (client.is_pooled, client.last_group) = (is_pooled, name(last_group));
                client.heard_at = now;
                for SavedValue { value, targets, in_request, on_connection, is_established } in
                    values
                {
                    let value = client.values.entry(name(value)).or_default();
                    value.standing =
                        if is_established { Standing::Inherited } else { Standing::Open };
                    (value.targets_before, value.heard_at) = (targets, now);
                    (value.in_request, value.on_connection) =
                        (in_request.map(name), on_connection.map(name));
                }
            }
        }
        all.entries = all.tenants.values().map(|it| it.entries()).sum();
        all
    }

    /// Returns some foreign targets of each established group, for the other nodes.
    pub fn report(&self, hearsay: Hearsay) -> Vec<ReportedTargets> {
        let is_told = |target: &ForeignTarget| match target.ground {
            Ground::Open => false,
            Ground::Established => true,
            Ground::Reported => hearsay == Hearsay::PassedOn,
        };
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (tenant, known) in &self.tenants {
            for (hash, target) in known.targets.iter().filter(|it| is_told(it.1)) {
                groups.entry((tenant, &target.group)).or_default().push((*hash, target));
            }
        }
        let reported = groups.into_iter().map(|((tenant, group), mut targets)| {
            let (tenant, group) = (text(tenant), text(group));
            let mut reported = ReportedTargets { tenant, group, ..ReportedTargets::default() };
            reported.weight = targets.iter().map(|it| it.1.weight).max().unwrap_or_default();
            targets.sort_unstable_by_key(|it| it.0);
            for (hash, target) in targets.into_iter().take(REPORTED_TARGETS_MAX) {
                match target.contested_at {
                    Some(_) => reported.contested.push(hash),
                    None => reported.hashes.push(hash),
                }
            }
            reported
        });
        reported.collect()
    }

    pub fn on_reported(&mut self, reported: ReportedTargets, now: Millis) {
        let ReportedTargets { tenant, group, weight, hashes, contested } = reported;
        self.sweep(now);
        let (targets, group) =
            (&mut self.tenants.entry(name(tenant)).or_default().targets, name(group));
        let contested = contested.into_iter().map(|it| (it, Some(now)));
        for (hash, contested_at) in hashes.into_iter().map(|it| (it, None)).chain(contested) {
            // The exporters of two clusters may have one name, and reach different nodes.
            let known = targets.get_mut(&hash).filter(|it| it.ground != Ground::Open);
            let contested_here = known
                .as_ref()
                .and_then(|it| if it.group == group { it.contested_at } else { Some(now) });
            match known {
                // Two nodes that took over each other's doubt would never end it.
                Some(own) if own.ground == Ground::Established => own.contested_at = contested_here,
                _ => {
                    let (group, ground) = (group.clone(), Ground::Reported);
                    let contested_at = contested_at.or(contested_here);
                    let target =
                        ForeignTarget { group, weight, ground, contested_at, heard_at: now };
                    self.entries += usize::from(targets.insert(hash, target).is_none());
                }
            }
        }
    }
}

fn save_client((address, source): &(IpAddr, Name), client: &Client) -> SavedClient {
    let values = client.values.iter().map(|(value, it)| SavedValue {
        value: text(value),
        targets: client.targets(value),
        in_request: it.in_request.as_deref().map(text),
        on_connection: it.on_connection.as_deref().map(text),
        is_established: it.standing != Standing::Open,
    });
    SavedClient {
        address: *address,
        source: text(source),
        is_pooled: client.is_pooled,
        last_group: text(&client.last_group),
        values: values.collect(),
    }
}

fn text(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

fn name(text: String) -> Name {
    text.into_bytes().into()
}
