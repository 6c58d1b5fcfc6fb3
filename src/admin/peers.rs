//! The reports of the other nodes, so that each node's page gives the verdict for the whole cluster.
//!
//! A report is a JSON object. It travels in datagrams, so it is split into a head and one piece per
//! list item. All pieces are resent every few seconds, so a lost datagram only leaves one item
//! stale until then.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::Deserialize as _;
use serde_json::{Value, json};

use crate::admin::document::Component;
use crate::admin::report::Report;
use crate::base::limits::STANDBY_REMEMBERED;
use crate::base::time::{Millis, UnixMillis};
use crate::diagnosis::snapshot::{Cluster, Departure, InheritedOutage, ReportedPin};
use crate::diagnosis::storage::is_outage;
use crate::election::source::GroupName;
use crate::incidents::kind::Kind;

/// The interval at which a node sends its status report to the other nodes.
pub const REPORT_EVERY: Millis = Millis(2_000);
/// A node that has sent no report for this long is hung.
const REPORT_TIMEOUT: Millis = Millis(5 * REPORT_EVERY.0);
/// The keys of a report's lists. At most `ITEMS_MAX` items of each are sent.
const REPORT_LIST_KEYS: [&str; 7] =
    ["faults", "targets", "notes", "news", "replicas", "storages", "pins"];
/// Limit on the items of each list in a report, such as its faults.
pub const ITEMS_MAX: usize = 32;
/// Limit on remembered departed nodes; more than any cluster has.
const DEPARTED_PEERS_MAX: usize = 256;
/// Limit on remembered replicas, and on pins. A report lists at most half as many.
const REPLICAS_MAX: usize = 64;
/// After a takeover, a replica that has stayed up reaches the new leader within this time.
const TAKEOVER_MAX: Millis = Millis(90_000);

/// The other nodes' latest status reports, and the nodes that have left the cluster.
#[derive(Clone, Debug, Default)]
pub struct Peers {
    /// The number of nodes that `--cluster-connect` names, which may include this one.
    configured: usize,
    members: BTreeMap<SocketAddr, Member>,
    last_peer_joined_at: Millis,
    /// When another node last announced its shutdown.
    last_ending_at: Option<Millis>,
    /// Nodes that have left and have not been replaced, oldest first.
    gone: Vec<Departure>,
    /// Oldest first.
    inherited_outages: Vec<InheritedOutage>,
    /// The replicas that other nodes have reported as up, each with the time of the last such
    /// report. Oldest first.
    replicas: Vec<(Component, Millis)>,
    /// The last pin that another node has reported for each group. Oldest first.
    pins: Vec<ReportedPin>,
}

/// The parts of one live node's status report that have arrived so far.
#[derive(Clone, Debug, Default)]
struct Member {
    /// When the node's last report head arrived, or when it joined.
    last_report_at: Millis,
    /// The report's JSON object, with each list replaced by its length.
    head: Value,
    /// The items of each of the report's lists, by index.
    items: [BTreeMap<u64, Value>; REPORT_LIST_KEYS.len()],
}

/// Cuts a report into the pieces that [`Peers::on_report_piece`] takes.
pub fn split_report(report: &Report) -> Vec<Value> {
    let (mut report, mut pieces) = (json!(report), Vec::new());
    for list in REPORT_LIST_KEYS {
        let Value::Array(items) = report[list].take() else { continue };
        report[list] = items.len().min(ITEMS_MAX).into();
        let items = items.into_iter().take(ITEMS_MAX).enumerate();
        pieces.extend(items.map(|(at, item)| json!({ "list": list, "at": at, "item": item })));
    }
    pieces.push(json!({ "head": report }));
    pieces
}

impl Member {
    /// Puts the pieces together.
    fn report(&self) -> Option<Report> {
        let mut report = Some(self.head.clone()).filter(Value::is_object)?;
        for (list, items) in REPORT_LIST_KEYS.into_iter().zip(&self.items) {
            let length = report[list].as_u64().unwrap_or_default();
            report[list] = items.range(..length).map(|(_, item)| item.clone()).collect();
        }
        serde_json::from_value(report).ok()
    }
}

impl Peers {
    pub fn new(configured: usize) -> Peers {
        Peers { configured, ..Peers::default() }
    }

    /// Updates the set of other live nodes. Returns whether one has joined.
    pub fn on_members(&mut self, living: &[SocketAddr], now: Millis, unix_now: UnixMillis) -> bool {
        // A node's departure is not a fault if enough nodes remain, and either it announced its
        // shutdown or a new node has joined since its last report. A rollout may start the
        // replacement first.
        let are_enough = living.len() + 1 >= self.configured.max(2);
        for (address, member) in self.members.iter().filter(|(it, _)| !living.contains(it)) {
            let report = member.report().unwrap_or_default();
            let is_planned = report.ending;
            let is_replaced = is_planned || self.last_peer_joined_at > member.last_report_at;
            if self.gone.len() < DEPARTED_PEERS_MAX && !(are_enough && is_replaced) {
                self.gone.push(Departure {
                    address: *address,
                    at: now,
                    unix_at: unix_now,
                    is_planned,
                });
            }
            let inherit =
                |(storage, start)| InheritedOutage { storage, start, node_left_at: unix_now };
            self.inherited_outages.extend(outages(&report).into_iter().map(inherit));
        }
        self.inherited_outages
            .drain(..self.inherited_outages.len().saturating_sub(DEPARTED_PEERS_MAX));
        self.members.retain(|address, _| living.contains(address));
        let joined = living.iter().filter(|it| !self.members.contains_key(it));
        let mut joined: Vec<_> = joined.copied().collect();
        joined.sort_by_key(|address| self.gone.iter().all(|it| it.address != *address));
        for address in &joined {
            self.last_peer_joined_at = now;
            self.members.insert(*address, Member { last_report_at: now, ..Member::default() });
            // A restarted pod may have a new address, so an unknown node replaces the oldest
            // departed one.
            let replaced = self.gone.iter().position(|it| it.address == *address).unwrap_or(0);
            self.gone.drain(replaced..self.gone.len().min(replaced + 1));
        }
        self.gone.retain(|it| now.since(it.at) < STANDBY_REMEMBERED);
        !joined.is_empty()
    }

    /// Stores one datagram of a node's report: its head, or one list item.
    pub fn on_report_piece(&mut self, from: SocketAddr, mut piece: Value, now: Millis) {
        let Some(member) = self.members.get_mut(&from) else { return };
        let list = REPORT_LIST_KEYS.iter().position(|it| piece["list"] == *it);
        match list.zip(piece["at"].as_u64().filter(|at| *at < ITEMS_MAX as u64)) {
            Some((list, at)) => {
                let component = || Component::deserialize(&piece["item"]).ok();
                member.items[list].insert(at, piece["item"].clone());
                match REPORT_LIST_KEYS[list] {
                    "replicas" => component().into_iter().for_each(|it| self.on_replica(it, now)),
                    "pins" => component().into_iter().for_each(|it| self.on_pin(it, now)),
                    _ => {}
                }
            }
            None if piece["head"].is_object() => {
                if piece["head"]["ending"] == true {
                    self.last_ending_at = Some(now);
                }
                (member.head, member.last_report_at) = (piece["head"].take(), now)
            }
            None => {}
        }
    }

    fn on_replica(&mut self, replica: Component, now: Millis) {
        self.replicas.retain(|it| !it.0.is_same_as(&replica));
        self.replicas.push((replica, now));
        self.replicas.drain(..self.replicas.len().saturating_sub(REPLICAS_MAX));
    }

    fn on_pin(&mut self, Component { name, tenant, group, .. }: Component, now: Millis) {
        let pin =
            ReportedPin { group: GroupName::of_labels(&(tenant, group)), replica: name, at: now };
        self.pins.retain(|it| it.group != pin.group);
        self.pins.push(pin);
        self.pins.drain(..self.pins.len().saturating_sub(REPLICAS_MAX));
    }

    /// Returns since when a former leader had a replica as up, unless the replica has been down since.
    /// This node has heard it from `live_since` on.
    pub fn up_since(&self, replica: &Component, live_since: Millis) -> Option<i64> {
        let (reported, at) = self.replicas.iter().find(|it| it.0.is_same_as(replica))?;
        reported.since.filter(|_| live_since.since(*at) < TAKEOVER_MAX)
    }

    /// Returns the report of each living node that sends any.
    pub fn reports(&self, now: Millis) -> Vec<(SocketAddr, Report)> {
        let fresh =
            self.members.iter().filter(|(_, it)| now.since(it.last_report_at) < REPORT_TIMEOUT);
        fresh.filter_map(|(address, it)| Some((*address, it.report()?))).collect()
    }

    /// Returns the live nodes that send no reports, whose groups the verdict therefore can't cover.
    pub fn unreported(&self, now: Millis) -> impl Iterator<Item = SocketAddr> {
        let silent = self
            .members
            .iter()
            .filter(move |(_, it)| now.since(it.last_report_at) >= REPORT_TIMEOUT);
        silent.map(|(address, _)| *address)
    }

    pub fn snapshot(&self, now: Millis) -> Cluster {
        Cluster {
            configured: self.configured,
            others: self.members.len(),
            last_ending_at: self.last_ending_at,
            gone: self.gone.clone(),
            inherited_outages: self.inherited_outages.clone(),
            pins: self.pins.clone(),
            has_outage: self.reports(now).iter().any(|(_, it)| !outages(it).is_empty()),
        }
    }
}

/// Lists the storages that a report has as down, each with the start of its outage.
fn outages(report: &Report) -> Vec<(String, UnixMillis)> {
    let of_storages = report.faults.iter().filter(|it| it.kind == Kind::Endpoint);
    let incidents = of_storages.map(|it| &it.incident);
    let down = incidents.filter(|it| is_outage(it.problem.as_deref()));
    down.map(|it| (it.name.clone(), UnixMillis(it.start))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::all;
    use crate::diagnosis::snapshot::{Snapshot, Time};
    use crate::incidents::finding::Finding;
    use crate::incidents::kind::Severity;

    fn snapshot(peers: &Peers, now: Millis) -> Snapshot {
        let time = Time { now, ..Time::default() };
        Snapshot { time, cluster: peers.snapshot(now), ..Snapshot::default() }
    }

    fn findings(peers: &Peers, now: Millis) -> Vec<Finding> {
        all::findings(&snapshot(peers, now))
    }

    fn node(port: u16) -> SocketAddr {
        ([10, 0, 0, 1], port).into()
    }

    fn with_members(peers: &mut Peers, ports: &[u16]) -> Vec<String> {
        peers.on_members(
            &Vec::from_iter(ports.iter().copied().map(node)),
            REPORT_TIMEOUT,
            UnixMillis(0),
        );
        findings(peers, REPORT_TIMEOUT)
            .iter()
            .map(|it| it.text.chars().take(22).collect())
            .collect()
    }

    #[test]
    fn a_node_is_missed_until_it_or_another_in_its_place_is_back() {
        let peers = &mut Peers::new(3);
        assert_eq!(with_members(peers, &[1]), ["the cluster has only 2"]);
        assert!(with_members(peers, &[1, 2]).is_empty());
        assert_eq!(with_members(peers, &[]), ["node 10.0.0.1:1 has no", "node 10.0.0.1:2 has no"]);
        assert_eq!(with_members(peers, &[2]), ["node 10.0.0.1:1 has no"]);
        assert!(with_members(peers, &[2, 3]).is_empty());
        with_members(peers, &[2, 3, 4]);
        peers.on_report_piece(node(2), json!({ "head": { "ending": true } }), REPORT_TIMEOUT);
        assert!(with_members(peers, &[3, 4]).is_empty(), "its successor came first");
        peers.on_members(&[3, 4, 5].map(node), REPORT_TIMEOUT.times(2), UnixMillis(0));
        assert!(with_members(peers, &[4, 5]).is_empty(), "a node that is killed says no goodbye");
    }

    #[test]
    fn the_start_of_an_outage_is_kept_when_the_node_that_reported_it_is_back() {
        let peers = &mut Peers::new(2);
        with_members(peers, &[1]);
        let incident = json!({ "name": "s", "start": 7, "problem": "storage s: outage" });
        let report = json!({ "faults": [{ "kind": Kind::Endpoint.name(), "incident": incident }] });
        let report = serde_json::from_value(report).expect("a report");
        for piece in split_report(&report) {
            peers.on_report_piece(node(1), piece, REPORT_TIMEOUT);
        }
        with_members(peers, &[]);
        with_members(peers, &[1]);
        let outages = peers.snapshot(REPORT_TIMEOUT).inherited_outages;
        assert_eq!(Vec::from_iter(outages.iter().map(|it| (&*it.storage, it.start.0))), [("s", 7)]);
    }

    #[test]
    fn a_replica_stays_up_since_the_time_that_the_former_leader_had() {
        let peers = &mut Peers::new(2);
        with_members(peers, &[1]);
        let replica = Component { name: "a".into(), since: Some(7), ..Component::default() };
        for piece in split_report(&Report { replicas: vec![replica.clone()], ..Report::default() })
        {
            peers.on_report_piece(node(1), piece, Millis(10_000));
        }
        with_members(peers, &[]);
        assert_eq!(peers.up_since(&replica, Millis(15_000)), Some(7));
        assert_eq!(peers.up_since(&replica, Millis(200_000)), None, "it was down in between");
        let namesake = Component { group: "other".into(), ..replica };
        assert_eq!(peers.up_since(&namesake, Millis(15_000)), None);
    }

    #[test]
    fn a_planned_stop_is_a_fault_only_when_it_takes_longer_than_a_restart() {
        let peers = &mut Peers::new(2);
        with_members(peers, &[1]);
        peers.on_report_piece(node(1), json!({ "head": { "ending": true } }), REPORT_TIMEOUT);
        with_members(peers, &[]);
        let severity = |now| findings(peers, now)[0].severity;
        assert_eq!(
            [Millis(180_000), Millis(180_000).after(REPORT_TIMEOUT)].map(severity),
            [Severity::Note, Severity::Wrong]
        );
    }

    #[test]
    fn copies_that_fail_during_a_planned_stop_are_no_fault() {
        let mut peers = Peers::new(2);
        let severity = |peers: &Peers, at| {
            let errors = vec![(Kind::NoCopies, (Millis(at), "refused".into()).into())];
            all::findings(&Snapshot { errors, ..snapshot(peers, Millis(at)) })[0].severity
        };
        with_members(&mut peers, &[1]);
        peers.on_report_piece(node(1), json!({ "head": { "ending": false } }), Millis(18_000));
        assert_eq!(severity(&peers, 19_000), Severity::Wrong);
        peers.on_report_piece(node(1), json!({ "head": { "ending": true } }), Millis(20_000));
        with_members(&mut peers, &[]);
        let seen = [21_000, 40_000].map(|at| severity(&peers, at));
        assert_eq!(seen, [Severity::Note, Severity::Wrong]);
    }

    #[test]
    fn a_report_arrives_whole_shrinks_and_expires() {
        let mut peers = Peers::new(2);
        peers.on_members(&[node(1)], Millis(0), UnixMillis(0));
        for faults in [json!([{ "text": "a" }, { "kind": "new" }]), json!([{ "text": "c" }])] {
            let report = json!({ "stored": 5, "faults": faults, "notes": [{}], "new": 1 });
            let report: Report =
                serde_json::from_value(report).expect("another release is understood");
            split_report(&report)
                .into_iter()
                .for_each(|it| peers.on_report_piece(node(1), it, Millis(0)));
            assert_eq!(peers.reports(Millis(1)), [(node(1), report)]);
        }
        [json!(7), json!({ "head": 7 }), json!({ "list": "faults", "at": 99 })]
            .into_iter()
            .for_each(|it| peers.on_report_piece(node(1), it, Millis(1)));
        assert!(
            peers.reports(REPORT_TIMEOUT).is_empty()
                && peers.unreported(REPORT_TIMEOUT).eq([node(1)])
        );
    }
}
