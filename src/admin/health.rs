//! Lists the replicas, storages and nodes, each up or down, and since when.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use crate::admin::document::Component;
use crate::admin::peers::Peers;
use crate::admin::report::{Report, ReportedStorage};
use crate::admin::state::lossy_text;
use crate::diagnosis::snapshot::{Seat, Snapshot, Source, Storage};
use crate::incidents::kind::{Kind, Severity};
use crate::incidents::shown::{ShownIncident, UNKNOWN};

/// With more replicas, those that are up are only counted.
const REPLICAS_LISTED_MAX: usize = 12;

impl Component {
    pub fn is_same_as(&self, other: &Component) -> bool {
        (&self.name, &self.group, &self.tenant) == (&other.name, &other.group, &other.tenant)
    }

    fn up(name: &str, since: Option<i64>, text: &str) -> Component {
        let (state, severity) = ("up".into(), Severity::Well);
        Component {
            name: name.into(),
            state,
            severity,
            since,
            text: text.into(),
            ..Component::default()
        }
    }

    fn unwell(state: &str, incident: &ShownIncident) -> Component {
        Component {
            name: incident.name.clone(),
            tenant: incident.tenant.clone().unwrap_or_default(),
            group: incident.group.clone().unwrap_or_default(),
            state: state.into(),
            severity: incident.severity,
            since: Some(incident.recurred.unwrap_or(incident.start)),
            text: String::new(),
        }
    }
}

/// Returns the number of replicas that are up in the groups that this node leads, and lists a few.
pub fn replicas_up(
    snapshot: &Snapshot,
    peers: &Peers,
    open: &[ShownIncident],
    ended: &[ShownIncident],
) -> (u64, Vec<Component>) {
    let was_down_after = |replica: &Component, time: i64| {
        let downs = open.iter().chain(ended).filter(|it| it.kind == Kind::LostStandby);
        let mut downs = downs.map(|it| Component::unwell("down", it));
        downs.any(|down| down.is_same_as(replica) && down.since > Some(time))
    };
    let down = replicas_down(open);
    let down = BTreeSet::from_iter(down.iter().map(|it| (&*it.tenant, &*it.group, &*it.name)));
    let mut up: Vec<(&Seat, &Source)> = Vec::new();
    for seat in snapshot.seats.iter().filter(|it| it.is_led()) {
        let (tenant, group) = (lossy_text(&seat.name.tenant), lossy_text(&seat.name.group));
        let live =
            seat.sources.iter().filter(|it| it.requests > 0 && !it.is_lost && !it.is_disproved);
        for source in live.filter(|it| !down.contains(&(&*tenant, &*group, &*it.name))) {
            up.push((seat, source));
        }
    }
    if up.len() > REPLICAS_LISTED_MAX {
        return (up.len() as u64, Vec::new());
    }
    let mut all = Vec::new();
    for (seat, source) in up {
        let role = if seat.promoted == Some(source.id) { "promoted" } else { "standby" };
        let (tenant, group) = seat.name.labels();
        let up = Component { tenant, group, ..Component::up(&source.name, None, role) };
        let since = source.live_since.map(|live_since| {
            let inherited = peers.up_since(&up, live_since);
            let inherited = inherited.filter(|since| !was_down_after(&up, *since));
            inherited.unwrap_or(snapshot.time.unix_at(live_since).0)
        });
        all.push(Component { since, ..up });
    }
    all.sort_by(|a, b| (&a.tenant, &a.group, &a.name).cmp(&(&b.tenant, &b.group, &b.name)));
    (all.len() as u64, all)
}

pub fn replicas_down<'o>(open: impl IntoIterator<Item = &'o ShownIncident>) -> Vec<Component> {
    let down =
        open.into_iter().filter(|it| it.is_present(Kind::LostStandby) && !it.name.is_empty());
    down.map(|it| Component::unwell("down", it)).collect()
}

/// Lists the pinned replicas of the groups that this node leads.
pub fn pins(snapshot: &Snapshot) -> Vec<Component> {
    let pins = snapshot.seats.iter().filter(|it| it.is_pinned).filter_map(|seat| {
        let (tenant, group) = seat.name.labels();
        Some(Component { tenant, group, ..Component::up(&seat.promoted_source()?.name, None, "") })
    });
    pins.collect()
}

/// Lists the replicas of the whole cluster, those that are down first.
pub fn replicas<'r>(
    reports: impl Iterator<Item = &'r Report>,
    open: &[ShownIncident],
) -> Vec<Component> {
    let reports = Vec::from_iter(reports);
    let are_few =
        reports.iter().map(|it| it.replicas_up).sum::<u64>() <= REPLICAS_LISTED_MAX as u64;
    let mut up: Vec<Component> = Vec::new();
    for report in reports.iter().filter(|_| are_few) {
        // While the lead moves, the former leader's last report lists the same groups.
        let is_listed = |it: &&Component| {
            up.iter().any(|up| (&up.tenant, &up.group) == (&it.tenant, &it.group))
        };
        up.extend(Vec::from_iter(report.replicas.iter().filter(|it| !is_listed(it)).cloned()));
    }
    replicas_down(open).into_iter().take(REPLICAS_LISTED_MAX).chain(up).collect()
}

/// Returns whether an incident is a fault of this storage, or was one until nobody tried it any more.
fn is_fault_of(storage: &str, incident: &ShownIncident) -> bool {
    (incident.kind == Kind::Endpoint || incident.kind == Kind::NoAddress)
        && incident.name == storage
        && (incident.is_fault() || incident.state == UNKNOWN)
}

/// Returns what this node has seen of each storage.
pub fn reported_storages(snapshot: &Snapshot, ended: &[ShownIncident]) -> Vec<ReportedStorage> {
    let one = |Storage { name, answers, .. }: &Storage| ReportedStorage {
        name: name.clone(),
        is_tried: answers.iter().any(|it| it.1 > 0),
        recovered: ended.iter().find(|it| is_fault_of(name, it)).and_then(|it| it.end),
    };
    snapshot.storages.iter().filter(|it| !it.is_trial).map(one).collect()
}

/// Lists this node's storages, by what any node has seen of them.
pub fn storages(
    own: &Report,
    others: &[(SocketAddr, Report)],
    open: &[ShownIncident],
) -> Vec<Component> {
    let reports = || [own].into_iter().chain(others.iter().map(|it| &it.1));
    let one = |ReportedStorage { name, .. }: &ReportedStorage| {
        // The incident of an earlier answer may still be open.
        let faults = open.iter().filter(|it| is_fault_of(name, it));
        if let Some(incident) =
            faults.max_by_key(|it| (it.severity, it.recurred.unwrap_or(it.start)))
        {
            // A node of release 1.3.0 names no state.
            let state = if incident.state.is_empty() { "failing" } else { &incident.state };
            return Component::unwell(state, incident);
        }
        let seen = || reports().flat_map(|it| &it.storages).filter(|it| it.name == *name);
        let has_senders = |it: &Report| it.replicas_up > 0;
        // The leader may have another name for the storage.
        let is_untold = |it: &Report| it.storages.iter().all(|it| it.name != *name);
        if seen().any(|it| it.is_tried) || reports().any(|it| has_senders(it) && is_untold(it)) {
            return Component::up(
                name,
                seen().filter_map(|it| it.recovered).max().or(own.began),
                "",
            );
        }
        let text = match reports().any(has_senders) {
            true => "it has not answered a request yet",
            false => "nothing has been sent to it yet",
        };
        let (state, severity) = (UNKNOWN.into(), Severity::Note);
        Component { state, severity, ..Component::up(name, None, text) }
    };
    own.storages.iter().map(one).collect()
}

pub fn nodes(
    own: &Report,
    others: &[(SocketAddr, Report)],
    members: &[SocketAddr],
    open: &[ShownIncident],
) -> Vec<Component> {
    let gone = open
        .iter()
        .filter(|it| it.is_present(Kind::NodeGone) && it.node.is_none() && !it.name.is_empty());
    let mut all = Vec::from_iter(gone.map(|it| Component::unwell("down", it)));
    all.push(Component::up("this node", own.began, ""));
    for address in members {
        let report = others.iter().find(|it| it.0 == *address).map(|it| &it.1);
        let text = if report.is_some_and(|it| it.ending) { "shutting down" } else { "" };
        all.push(Component::up(&address.to_string(), report.and_then(|it| it.began), text));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time::UnixMillis;
    use crate::incidents::finding::Finding;
    use crate::incidents::tracker::Tracker;

    /// Returns a storage's row on a node that has started at 100 and has sent nothing itself.
    fn row(of_leader: Option<(bool, Option<i64>)>) -> (String, Option<i64>, String) {
        let seen =
            |(is_tried, recovered)| ReportedStorage { name: "s".into(), is_tried, recovered };
        let own =
            Report { storages: vec![seen((false, None))], began: Some(100), ..Report::default() };
        let listed = Vec::from_iter(of_leader.map(seen));
        let leader = Report { storages: listed, replicas_up: 2, ..Report::default() };
        let row = storages(&own, &[(([10, 0, 0, 2], 1).into(), leader)], &[]).remove(0);
        (row.state, row.since, row.text)
    }

    #[test]
    fn the_replicas_that_two_leaders_report_are_listed_once() {
        let listed = ["promoted", "standby"].map(|it| Component::up("10.0.0.1", None, it)).into();
        let report = Report { replicas: listed, replicas_up: 2, ..Report::default() };
        assert_eq!(replicas([&report, &report].into_iter(), &[]).len(), 2);
    }

    #[test]
    fn a_storage_is_up_since_the_last_outage_that_any_node_has_seen() {
        assert_eq!(row(Some((true, Some(500)))), ("up".into(), Some(500), String::new()));
        assert_eq!(row(Some((true, None))), ("up".into(), Some(100), String::new()));
        assert_eq!(
            row(None),
            ("up".into(), Some(100), String::new()),
            "the leader has another name for it"
        );
    }

    #[test]
    fn a_storage_whose_fault_is_pausing_is_not_called_failing() {
        let storage = ReportedStorage { name: "s".into(), is_tried: true, recovered: None };
        let own = Report { storages: vec![storage], ..Report::default() };
        let mut tracker = Tracker::default();
        for second in 0..230 {
            let down =
                Finding { predicate: "is down", ..Kind::Endpoint.found("").of("storage", "s") };
            tracker.observe(
                Vec::from_iter((second % 100 < 20).then_some(down)),
                UnixMillis(1000 * second),
            );
        }
        let open = [ShownIncident::of(tracker.open()[0], UnixMillis(230_000), |_| String::new())];
        assert_eq!(storages(&own, &[], &open)[0].state, "down again and again");
    }

    #[test]
    fn a_storage_that_has_answered_no_node_is_not_called_up() {
        let expected = ("unknown".into(), None, "it has not answered a request yet".into());
        assert_eq!(row(Some((false, None))), expected);
    }
}
