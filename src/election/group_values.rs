//! Decides which value of `--group-labels` names the group of a request's sender.
//!
//! An exporter may have a label `cluster` of its own, and can fill whole requests with it. But
//! Prometheus writes `up` itself, so a value that a client has sent with `up` is *proven*. A request
//! belongs to the first of these:
//!
//! 1. a proven value in it;
//! 2. its client's only proven value;
//! 3. the group in whose requests its target has come before. A balancer or a NAT is one client with
//!    many groups. If several have that target, the connection decides, unless connections are pooled;
//! 4. the value of most of its metrics, as in the time before a sender's first `up`.
//!
//! A request is never split, because the ledger needs each scrape together with its `up`.

use std::collections::HashMap;
use std::net::IpAddr;

use crate::base::time::Millis;
use crate::wire::remote_write::group_labels::GroupTally;

/// Evidence expires after this time: more than two of the longest common scrape intervals.
const EXPIRY: Millis = Millis(11 * 60_000);
const SWEEP_INTERVAL: Millis = Millis(60_000);
/// Limit on clients, values and targets together: 50 for each group of a full node, and some 10 MB.
const ENTRIES_MAX: usize = 50_000;
/// Of two values with `up` in one request, the first by name wins if it has this percentage of the
/// other's `up` series. So replicas agree even on a tie, and no small numbers of targets have this ratio.
const TIE_PERCENT: u64 = 62;

type Name = Box<[u8]>;

/// The evidence about each tenant's clients. A client is an address, with its source's name if it has one.
#[derive(Debug, Default)]
pub struct GroupValues {
    tenants: HashMap<Name, HashMap<(IpAddr, Name), Client>>,
    entries: usize,
    swept_at: Millis,
}

/// Where a request comes from.
#[derive(Debug)]
pub struct Origin<'o> {
    pub tenant: &'o [u8],
    pub address: IpAddr,
    pub source: &'o [u8],
    /// The group of the connection's previous request, if that came from the same client.
    pub connection: Option<&'o [u8]>,
}

#[derive(Debug, Default)]
struct Client {
    values: HashMap<Name, ValueWithUp>,
    /// The targets that have a value of their own, each with its group and when it last came. `None`: several groups have it.
    targets: HashMap<u64, (Option<Name>, Millis)>,
    /// One connection has carried two proven groups.
    is_pooled: bool,
    last_group: Name,
    heard_at: Millis,
}

#[derive(Debug, Default)]
struct ValueWithUp {
    ups: u64,
    /// The value has lost against another in one request, so it is a label of some targets only.
    is_of_targets: bool,
    heard_at: Millis,
}

impl GroupValues {
    /// Learns from a request, and returns its group. A request without series belongs to the last
    /// group of its connection or client, if there is one.
    pub fn on_request(
        &mut self,
        tallies: &[GroupTally],
        origin: &Origin<'_>,
        now: Millis,
    ) -> Option<Name> {
        self.sweep(now);
        let key = (origin.address, origin.source.into());
        if tallies.is_empty() {
            let of_client = || Some(&*self.tenants.get(origin.tenant)?.get(&key)?.last_group);
            return origin.connection.or_else(of_client).map(Name::from);
        }
        let clients = self.tenants.entry(origin.tenant.into()).or_default();
        self.entries -= clients.get(&key).map_or(0, Client::entries);
        let client = clients.entry(key).or_default();
        client.learn(tallies, now);
        client.last_group = client
            .by_proven_value(tallies, origin.connection)
            .unwrap_or_else(|| client.guess(tallies, origin.connection).into());
        self.entries += client.entries();
        Some(client.last_group.clone())
    }

    /// Forgets what has expired. At the limit, the tenants with the most entries begin anew.
    fn sweep(&mut self, now: Millis) {
        if self.entries <= ENTRIES_MAX && now.since(self.swept_at) < SWEEP_INTERVAL {
            return;
        }
        let mut sizes = Vec::from_iter(self.tenants.iter_mut().map(|(tenant, clients)| {
            clients.retain(|_, client| {
                client.values.retain(|_, it| now.since(it.heard_at) < EXPIRY);
                client.targets.retain(|_, it| now.since(it.1) < EXPIRY);
                now.since(client.heard_at) < EXPIRY
            });
            (clients.values().map(Client::entries).sum::<usize>(), tenant.clone())
        }));
        sizes.sort_unstable();
        (self.entries, self.swept_at) = (0, now);
        for (entries, tenant) in sizes {
            match entries > 0 && self.entries + entries <= ENTRIES_MAX / 4 * 3 {
                true => self.entries += entries,
                false => _ = self.tenants.remove(&tenant),
            }
        }
    }
}

impl Client {
    fn learn(&mut self, tallies: &[GroupTally], now: Millis) {
        self.heard_at = now;
        let with_up = || tallies.iter().filter(|it| it.ups > 0);
        for tally in with_up() {
            let known = self.values.entry(tally.value.clone()).or_default();
            (known.ups, known.heard_at) = (known.ups + tally.ups, now);
        }
        if with_up().any(|it| self.is_proven(&it.value)) {
            let ups = |it: &GroupTally| self.values[&it.value].ups;
            let least = with_up().map(ups).max().unwrap_or(0) * TIE_PERCENT;
            let winner = with_up()
                .filter(|it| it.value.is_empty() || ups(it) * 100 >= least)
                .map(|it| &it.value)
                .min();
            for GroupTally { value, .. } in with_up() {
                self.values.entry(value.clone()).or_default().is_of_targets = Some(value) != winner;
            }
        }
    }

    /// Returns the group if the request has a proven value, and records it for the targets with other values.
    fn by_proven_value(
        &mut self,
        tallies: &[GroupTally],
        connection: Option<&[u8]>,
    ) -> Option<Name> {
        let proven = tallies.iter().filter(|it| self.is_proven(&it.value));
        let group = &proven.max_by_key(|it| (it.value.is_empty(), it.ups, it.metrics))?.value;
        self.is_pooled |= connection.is_some_and(|it| *it != **group && self.is_proven(it));
        for other in tallies.iter().filter(|it| it.value != *group) {
            let known = self
                .targets
                .entry(other.target)
                .or_insert_with(|| (Some(group.clone()), self.heard_at));
            *known = (known.0.take().filter(|it| it == group), self.heard_at);
        }
        Some(group.clone())
    }

    fn guess<'g>(&'g self, tallies: &'g [GroupTally], connection: Option<&'g [u8]>) -> &'g [u8] {
        let mut proven = self.values.iter().filter(|it| !it.1.is_of_targets);
        if let (Some((only, _)), None) = (proven.next(), proven.next()) {
            return only;
        }
        match tallies.iter().find_map(|it| self.targets.get(&it.target)) {
            Some((Some(group), _)) => group,
            // In a wrong group the request could pass for a standby's. The unnamed one has no `up` to cover it.
            Some((None, _)) => connection.filter(|_| !self.is_pooled).unwrap_or_default(),
            // Reversed, so that the first value wins a tie.
            None => tallies.iter().rev().max_by_key(|it| it.metrics).map_or(&[], |it| &it.value),
        }
    }

    /// A series without the labels proves that its sender has none.
    fn is_proven(&self, value: &[u8]) -> bool {
        value.is_empty() || self.values.get(value).is_some_and(|it| !it.is_of_targets)
    }

    fn entries(&self) -> usize {
        1 + self.values.len() + self.targets.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends requests on one connection, and returns their groups. In a request, each `+` behind a value is an `up`,
    /// and the value's length stands for its target.
    fn groups(values: &mut GroupValues, (tenant, address): (&str, u32), requests: &str) -> String {
        let mut last = None;
        let groups = requests.split(", ").map(|request| {
            let tallies = Vec::from_iter(request.split_whitespace().map(|it| {
                let value = it.trim_end_matches('+');
                GroupTally {
                    value: value.as_bytes().into(),
                    metrics: 1,
                    ups: (it.len() - value.len()) as u64,
                    target: value.len() as u64,
                }
            }));
            let origin = Origin {
                tenant: tenant.as_bytes(),
                address: address.to_be_bytes().into(),
                source: b"",
                connection: last.as_deref(),
            };
            last = values.on_request(&tallies, &origin, Millis(1));
            String::from_utf8_lossy(last.as_deref().unwrap_or(b"?")).into_owned()
        });
        Vec::from_iter(groups).join(", ")
    }

    #[test]
    fn a_request_belongs_to_the_value_of_its_senders_up() {
        for (requests, expected) in [
            (", east, db east+, db, west, ", "?, east, east, east, east, east"),
            ("east+++ db+, db+, db+ es", "east, east, east"),
            ("b+ a+, a+ b++, b+", "a, a, a"),
            ("db+++ +, db+", ", "),
            (
                "east+ db, west+ search, db, search, east, north",
                "east, west, east, west, east, north",
            ),
            ("east+ db, west+ db, db", "east, west, "),
        ] {
            assert_eq!(
                groups(&mut GroupValues::default(), ("", 1), requests),
                expected,
                "{requests}"
            );
        }
    }

    #[test]
    fn behind_one_address_a_connection_keeps_its_group() {
        let values = &mut GroupValues::default();
        for group in ["east", "west", "east"] {
            assert_eq!(
                groups(values, ("", 1), &format!("{group}+ db, db")),
                format!("{group}, {group}")
            );
        }
    }

    #[test]
    fn a_tenant_with_ever_new_clients_costs_no_other_its_evidence() {
        let values = &mut GroupValues::default();
        groups(values, ("good", 1), "east+");
        (0..ENTRIES_MAX as u32).for_each(|address| _ = groups(values, ("noisy", address), "a+"));
        assert!(values.entries <= ENTRIES_MAX + 2);
        assert_eq!(groups(values, ("good", 1), "db"), "east");
    }
}
