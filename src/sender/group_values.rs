//! Decides which value of `--group-labels` names the group of a request's sender.
//!
//! A sender's external label is on each series that lacks such a label of its own. But an exporter
//! may have one, and a chart may put one on its targets, and so on their `up`. Either can fill whole
//! requests. The sender's value is that of most of its targets, and the others are *foreign*.
//! Once each target has been scraped twice, that value is *established*, and stays for as long as
//! `up` series come with it: a database that outgrows its cluster changes nothing. A new replica
//! follows, because it shows a target that is known to be foreign to that group.
//!
//! Counting by address would not do: behind a NAT or a balancer, one address has many senders. So
//! two values are compared only if one sender has shown both: in one request, or on one connection
//! that no balancer pools. That counts for its replicas too. With 6 targets of `east` and 2 of
//! `disks`, `disks` is foreign. `west` at the same address is never compared with `east`.
//!
//! A request belongs to the first of these:
//!
//! 1. a value in it that its client has sent with `up`, and that is not foreign;
//! 2. the group of its ruler, if that has shown several values (`ruler.rs`);
//! 3. the group of its connection, unless that is pooled;
//! 4. the one group in whose requests its target has come before;
//! 5. its client's only group;
//! 6. the unnamed group, if its value is foreign. The status reports that for a shared address;
//! 7. the value of most of its metrics, as in the time before a sender's first `up`.
//!
//! A request is never split, because the ledger needs each scrape together with its `up`.

mod client;
mod ruler;
pub mod saved;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;

use crate::base::time::Millis;
use crate::election::source::Certainty;
use crate::sender::doubt::shown;
use crate::wire::remote_write::group_labels::GroupTally;
pub use client::{Client, EXPIRY, Origin, TARGETS_SHOWN_AFTER};
use client::{Name, Standing};

const SWEEP_INTERVAL: Millis = Millis(60_000);
/// Limit on clients, values and targets together: 50 for each group of a full node, and some 20 MB.
const ENTRIES_MAX: usize = 50_000;
/// Evidence with more entries is not copied, so the requests that it concerns take the lock.
const COPIED_VALUES_MAX: usize = 8;
const COPIED_TARGETS_MAX: usize = 512;

/// The evidence about each tenant's clients.
#[derive(Debug, Default)]
pub struct GroupValues {
    tenants: HashMap<Name, Tenant>,
    entries: usize,
    swept_at: Millis,
}

/// The group of a request.
#[derive(Debug, PartialEq, Eq)]
pub struct Found {
    pub group: Name,
    /// Senders share the request's address, and nothing shows which of them has sent it.
    pub is_unattributed: bool,
    pub certainty: Certainty,
}

#[derive(Debug, Default)]
struct Tenant {
    /// A client is an address, with its source's name if it has one.
    clients: HashMap<(IpAddr, Name), Client>,
    targets: ForeignTargets,
}

/// The targets whose series have a foreign value. A restarted replica has a new address, and learns
/// from these before it has shown its own targets.
pub type ForeignTargets = HashMap<u64, ForeignTarget>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignTarget {
    group: Name,
    /// The number of targets that have the group's value.
    weight: u64,
    ground: Ground,
    /// When the target last came in another group than before.
    contested_at: Option<Millis>,
    heard_at: Millis,
}

/// How sure it is that a foreign target belongs to its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ground {
    /// The group's sender is in its first rounds.
    Open,
    Established,
    /// The group is established on another node.
    Reported,
}

impl GroupValues {
    /// Learns from a request, and returns its group. A request without series belongs to the last
    /// group of its connection or client, if there is one.
    pub fn on_request(
        &mut self,
        tallies: &[GroupTally],
        origin: &Origin<'_>,
        now: Millis,
    ) -> Option<Found> {
        self.sweep(now);
        let key = (origin.address, origin.source.into());
        if tallies.is_empty() {
            let client = self.tenants.get(origin.tenant).and_then(|it| it.clients.get(&key));
            return Some(of_last_group(client?, origin));
        }
        let Tenant { clients, targets } = self.tenants.entry(origin.tenant.into()).or_default();
        self.entries -= targets.len() + clients.get(&key).map_or(0, Client::entries);
        let client = clients.entry(key).or_default();
        let found = learn(client, targets, tallies, origin, now);
        self.entries += targets.len() + client.entries();
        Some(found)
    }

    /// Answers as [`GroupValues::on_request`] does, if that would learn nothing from the request.
    pub fn find_if_known(
        (client, targets): (&Client, &ForeignTargets),
        tallies: &[GroupTally],
        origin: &Origin<'_>,
        now: Millis,
    ) -> Option<Found> {
        if tallies.is_empty() {
            return Some(of_last_group(client, origin));
        }
        let named = tallies.iter().flat_map(GroupTally::targets);
        let own =
            ForeignTargets::from_iter(named.filter_map(|it| Some((it, targets.get(&it)?.clone()))));
        let mut after = (client.clone(), own.clone());
        let found = learn(&mut after.0, &mut after.1, tallies, origin, now);
        (after.0 == *client && after.1 == own).then_some(found)
    }

    /// Returns copies of the evidence about a request's client and tenant, unless that is too much.
    pub fn copies_for(&self, origin: &Origin<'_>) -> (Option<Client>, Option<ForeignTargets>) {
        let Some(Tenant { clients, targets }) = self.tenants.get(origin.tenant) else {
            return (None, None);
        };
        let client = clients.get(&(origin.address, origin.source.into()));
        (
            client.filter(|it| it.values.len() <= COPIED_VALUES_MAX).cloned(),
            (targets.len() <= COPIED_TARGETS_MAX).then(|| targets.clone()),
        )
    }

    /// Returns whether a group's name has turned out to be no sender's value, but a foreign one.
    pub fn is_foreign(&self, tenant: &[u8], value: &[u8]) -> bool {
        let clients = || self.tenants.get(tenant).into_iter().flat_map(|it| it.clients.values());
        clients().any(|it| it.is_foreign(value))
            && clients().all(|it| it.targets_of_own(value).is_none())
    }

    /// Returns whether a group is named after a sender's own value, and not by `highlander_group`.
    pub fn is_own(&self, tenant: &[u8], value: &[u8]) -> bool {
        let mut clients = self.tenants.get(tenant).into_iter().flat_map(|it| it.clients.values());
        clients.any(|it| it.targets_of_own(value).is_some())
    }

    /// Describes each address whose `up` series have several values, since traffic alone can't prove
    /// what those are.
    pub fn doubts(&self) -> BTreeSet<String> {
        let clients =
            self.tenants.iter().flat_map(|(name, it)| it.clients.iter().map(move |it| (name, it)));
        let doubt = |(tenant, ((address, _), client)): (&Name, (&(IpAddr, Name), &Client))| {
            // A value that has come only without `up` is an exporter's if it has come with another.
            let is_open = |(name, it): &(&Name, &client::Value)| {
                client.counted(name) > 0 || it.in_request.is_none()
            };
            let with_up = client.values.iter().filter(is_open).map(|it| it.0);
            let (mut own, foreign): (Vec<_>, Vec<_>) =
                with_up.partition(|it| client.targets_of_own(it).is_some());
            own.sort();
            Some(match (&own[..], foreign.iter().min()) {
                ([one, other, ..], _) => format!(
                    "the address {address} sends the groups '{}' and '{}'. If that is a load balancer, list it in \
                     --trusted-proxies. If it is a relay, or one server whose targets have their own values in that label, \
                     set highlander_group",
                    shown(one),
                    shown(other)
                ),
                ([group], Some(value)) if self.is_own(tenant, value) => format!(
                    "series with the value '{}' in --group-labels count as part of group '{}' if they come from {address}, \
                     although that value is a group too. Give each sender at that address a highlander_group",
                    shown(value),
                    shown(group)
                ),
                ([group], Some(value)) => format!(
                    "series with the value '{}' in --group-labels count as part of group '{}', whose senders have \
                     sent them. If that is not the senders' own value, set highlander_group",
                    shown(value),
                    shown(group)
                ),
                _ => return None,
            })
        };
        clients.filter_map(doubt).collect()
    }

    /// Forgets what has expired. Beyond the limit, the tenants with the most entries begin anew.
    fn sweep(&mut self, now: Millis) {
        if self.entries <= ENTRIES_MAX && now.since(self.swept_at) < SWEEP_INTERVAL {
            return;
        }
        let mut sizes = Vec::from_iter(self.tenants.iter_mut().map(|(name, tenant)| {
            tenant.expire(now);
            (tenant.entries(), name.clone())
        }));
        sizes.sort_unstable();
        // Freeing a quarter keeps the next request from sweeping again.
        let is_full = self.entries > ENTRIES_MAX;
        let kept_max = if is_full { ENTRIES_MAX / 4 * 3 } else { ENTRIES_MAX };
        (self.entries, self.swept_at) = (0, now);
        for (entries, tenant) in sizes {
            match entries > 0 && self.entries + entries <= kept_max {
                true => self.entries += entries,
                false => _ = self.tenants.remove(&tenant),
            }
        }
    }
}

impl Tenant {
    fn expire(&mut self, now: Millis) {
        self.clients.retain(|_, client| client.expire(now));
        self.targets.retain(|_, target| {
            target.contested_at.take_if(|at| now.since(*at) >= EXPIRY);
            now.since(target.heard_at) < EXPIRY
        });
    }

    fn entries(&self) -> usize {
        self.targets.len() + self.clients.values().map(Client::entries).sum::<usize>()
    }
}

fn of_last_group(client: &Client, origin: &Origin<'_>) -> Found {
    match origin.connection {
        Some(group) => found_in(client, group, false),
        // Another cluster may have the same address, and send its series to another node.
        None => {
            Found { certainty: Certainty::Guessed, ..found_in(client, &client.last_group, false) }
        }
    }
}

fn found_in(client: &Client, group: &[u8], is_unattributed: bool) -> Found {
    let certainty = match client.standing(group) {
        _ if is_unattributed => Certainty::Guessed,
        Standing::Open if !group.is_empty() => Certainty::Provisional,
        Standing::Open if client.targets_of_own(group).is_none() => Certainty::Guessed,
        _ => Certainty::Certain,
    };
    Found { group: group.into(), is_unattributed, certainty }
}

/// Adds a request with series to the evidence, and returns its group. Unless that changes `client`,
/// only the request's own `targets` are read or changed.
fn learn(
    client: &mut Client,
    targets: &mut ForeignTargets,
    tallies: &[GroupTally],
    origin: &Origin<'_>,
    now: Millis,
) -> Found {
    let evidence = |tally: &GroupTally| {
        let known = || tally.targets().filter_map(|it| targets.get(&it));
        let established = known().find(|it| it.ground != Ground::Open).map(|it| it.group.clone());
        (known().map(|it| it.weight).max().unwrap_or_default(), established)
    };
    let group_before = client.only_group().map(Name::from);
    client.learn(tallies, origin, evidence, now);
    // The targets that came before the majority was known would otherwise be noted a round later.
    if let Some(group) = client.only_group()
        && Some(group) != group_before.as_deref()
        && !client.is_shared()
    {
        note_targets(targets, client.shown_targets(), (client, group), now);
    }
    let found = match client.own_value_among(tallies) {
        Some(group) => found_in(client, group, false),
        None => guess(client, targets, tallies, origin.connection),
    };
    if client.targets_of_own(&found.group).is_some() && !found.is_unattributed {
        let named = tallies.iter().flat_map(|it| it.targets().map(|target| (&*it.value, target)));
        note_targets(targets, named, (client, &found.group), now);
    }
    client.last_group.clone_from(&found.group);
    found
}

/// Finds the group of a request that has none of its client's own values: steps 2 to 7.
fn guess(
    client: &Client,
    targets: &ForeignTargets,
    tallies: &[GroupTally],
    connection: Option<&[u8]>,
) -> Found {
    let found = |group, is_unattributed| found_in(client, group, is_unattributed);
    // A server's rules may come before its first `up`, but then its known targets tell more.
    let is_scraped = |it: &GroupTally| !it.has_results && targets.contains_key(&it.target);
    if let Some(group) = client.group_of_ruler().filter(|_| !tallies.iter().any(is_scraped)) {
        return Found { certainty: Certainty::Provisional, ..found(group, false) };
    }
    let connection =
        connection.filter(|it| !client.is_pooled && client.targets_of_own(it).is_some());
    let known = || tallies.iter().flat_map(GroupTally::targets).filter_map(|it| targets.get(&it));
    let may_be_own =
        |group: &&[u8]| client.targets_of_own(group).is_some() || client.groups().next().is_none();
    let of_target =
        known().filter(|it| it.contested_at.is_none()).map(|it| &*it.group).find(may_be_own);
    let is_foreign =
        known().next().is_some() || tallies.iter().any(|it| client.is_foreign(&it.value));
    match (connection.or(of_target), client.only_group()) {
        (Some(group), _) => found(group, false),
        // At a shared address, an unknown value may be that of a cluster which has just joined.
        (None, Some(only)) if is_foreign || !client.is_shared() => found(only, client.is_pooled),
        // In a wrong group the request could pass for a standby's, and be dropped.
        (None, _) if is_foreign => {
            Found { certainty: Certainty::Guessed, ..found(b"", client.is_shared()) }
        }
        (None, _) => {
            // Reversed, so that the first value wins a tie.
            let most = tallies.iter().rev().max_by_key(|it| it.metrics);
            found(most.map_or(&[], |it| &it.value), false)
        }
    }
}

/// Records that a sender's targets with other values belong to its group.
fn note_targets<'v>(
    targets: &mut ForeignTargets,
    values_and_targets: impl Iterator<Item = (&'v [u8], u64)>,
    (client, group): (&Client, &[u8]),
    now: Millis,
) {
    let weight = client.targets(group);
    let is_open = client.standing(group) == Standing::Open;
    let ground = if is_open { Ground::Open } else { Ground::Established };
    for (value, target) in values_and_targets {
        // A guess of a first round must not undo what is established.
        if is_open && targets.get(&target).is_some_and(|it| it.ground != Ground::Open) {
            continue;
        }
        if value == group {
            targets.remove(&target);
            continue;
        }
        let contested_at = targets.get(&target).and_then(|before| {
            let is_same_sender = *before.group == *group || client.may_have_guessed(&before.group);
            if is_same_sender { before.contested_at } else { Some(now) }
        });
        let group = group.into();
        targets
            .insert(target, ForeignTarget { group, weight, ground, contested_at, heard_at: now });
    }
}
