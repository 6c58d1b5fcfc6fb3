//! Finds the nodes that are missing, and the groups that no node leads.

use crate::base::limits::STANDBY_REMEMBERED;
use crate::base::time::Millis;
use crate::diagnosis::snapshot::{Cluster, Departure, Snapshot};
use crate::diagnosis::words::{describe_group, describe_replicas};
use crate::election::group_view::NodeRole;
use crate::incidents::finding::Finding;
use crate::incidents::kind::{Kind, Severity};

/// The problem of whatever a missing node can cause, until `causes.rs` knows that node.
pub const CLUSTER: &str = "cluster";
/// A change of leader takes less, also after a node's death.
const LEADER_MISSED_AFTER: Millis = Millis(15_000);
/// The others have seen a node come or go within this time.
const NOTICED_WITHIN: Millis = Millis(10_000);
/// A node that was stopped on purpose is a fault after this: a pod needs less to move to another
/// machine, with its image and its volume.
const RESTART_MAX: Millis = Millis(180_000);
const NORMAL_IN_RESTART: &str = "That is normal in a restart.";

pub fn joining() -> Finding {
    Kind::Unsettled
        .found("this node is joining its cluster, and does not know yet which node leads")
}

/// Returns one finding for all groups that have no leader, if there are any.
pub fn leaderless(Snapshot { seats, process, time, .. }: &Snapshot) -> Option<Finding> {
    let all = Vec::from_iter(seats.iter().filter(|it| it.is_leaderless()));
    let first = describe_group(&all.first()?.name);
    // A node that has just started knows its groups from its files, and has not heard of their leaders yet.
    let is_new = process.is_joining || time.now < LEADER_MISSED_AFTER;
    if is_new && all.iter().all(|it| it.role == NodeRole::LeaderUnknown) {
        return (!process.is_joining).then(|| Finding { severity: Severity::Note, ..joining() });
    }
    let groups = match all.len() {
        1 => first,
        count => format!("{first} and {} more", count - 1),
    };
    let found = Kind::NoLeader.found(format!("no node leads {groups}, so its senders get 503"));
    Some(found.fault_after(LEADER_MISSED_AFTER).part_of(CLUSTER))
}

pub fn unreached_leader(snapshot: &Snapshot) -> Option<Finding> {
    let leader = snapshot.seats.iter().find_map(|it| it.unreached_leader)?;
    let text =
        format!("the leading node is up, but its data port {leader} can't be reached from here");
    let remedy = "Let the nodes connect to each other's data port. A service mesh needs that \
                  port in the headless Service.";
    let found = Kind::NoLeader.found(text).of("the leader at", &leader.to_string());
    Some(Finding { predicate: "is unreachable", ..found.remedy(remedy).part_of(CLUSTER) })
}

/// Reports copies or a transfer that failed at this time. That is only a note if a node was
/// stopping then: it closes its port before the others have all seen it leave.
pub fn failed_copies(found: Finding, failed_at: Millis, cluster: &Cluster) -> Finding {
    match cluster.last_ending_at.is_some_and(|it| failed_at.since(it) < NOTICED_WITHIN) {
        true => Finding { severity: Severity::Note, ..found.remedy(NORMAL_IN_RESTART) },
        false => found.part_of(CLUSTER),
    }
}

/// Describes the pins that a group had until this node took it over.
pub fn ended_pins(snapshot: &Snapshot) -> impl Iterator<Item = String> {
    let Snapshot { cluster, seats, time, .. } = snapshot;
    seats.iter().filter(|it| it.is_led() && !it.is_pinned).filter_map(|seat| {
        let pin = cluster.pin_at(&seat.name, seat.followed_at?)?;
        (time.now.since(pin.at) < STANDBY_REMEMBERED).then(|| {
            format!(
                "in {} the pin of {} ended at about {}, because the leading node changed. The weights decide again",
                describe_group(&seat.name),
                describe_replicas([&*pin.replica]),
                time.local(time.unix_at(pin.at))
            )
        })
    })
}

/// Describes the nodes that have left, or reports that some have never joined.
pub fn missing_nodes(Snapshot { cluster, time, .. }: &Snapshot) -> Vec<Finding> {
    let (there, configured) = (cluster.others + 1, cluster.configured);
    if cluster.gone.is_empty() && there < configured && time.now >= NOTICED_WITHIN {
        let text = format!(
            "the cluster has only {there} of the {configured} nodes that --cluster-connect names"
        );
        let remedy = "Start the others, and check the network between the nodes.";
        return vec![Kind::NodeGone.found(text).remedy(remedy).part_of(CLUSTER)];
    }
    let gone = |Departure { address, at, unix_at, is_planned, .. }: &Departure| {
        let since = time.local(*unix_at);
        let text = match is_planned {
            true => format!("node {address} was stopped at {since}, and is not back yet"),
            false => format!("node {address} has not answered since {since}"),
        };
        let found = Kind::NodeGone.found(text).of("node", &address.to_string());
        let found = Finding { since: Some(*unix_at), ..found.part_of(format!("node {address}")) };
        match *is_planned && time.now.since(*at) < RESTART_MAX {
            true => Finding { severity: Severity::Note, ..found.remedy(NORMAL_IN_RESTART) },
            false => found,
        }
    };
    cluster.gone.iter().map(gone).collect()
}
