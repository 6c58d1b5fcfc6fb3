//! Lists the replicas, storages and nodes, each up or down, and since when.

use std::net::SocketAddr;

use crate::admin::document::{Component, Incident};
use crate::admin::report::Report;
use crate::admin::state::{AdminState, source_name};
use crate::base::time::Millis;
use crate::election::group_view::NodeRole;
use crate::incidents::kind::{Kind, Severity};
use crate::runtime::metrics::AnswerClass;
use crate::upstream::endpoint::Endpoint;

/// With more replicas, those that are up are only counted.
const REPLICAS_LISTED_MAX: usize = 12;

impl Component {
    fn up(name: &str, since: Option<i64>, text: &str) -> Component {
        let (state, severity) = ("up".into(), Severity::Well.name().into());
        Component {
            name: name.into(),
            state,
            severity,
            since,
            text: text.into(),
            ..Component::default()
        }
    }

    fn unwell(state: &str, incident: &Incident) -> Component {
        Component {
            name: incident.name.clone(),
            tenant: incident.tenant.clone().unwrap_or_default(),
            group: incident.group.clone().unwrap_or_default(),
            state: state.into(),
            severity: incident.severity.clone(),
            since: Some(incident.recurred.unwrap_or(incident.start)),
            text: String::new(),
        }
    }
}

/// Returns the number of replicas that are up in the groups that this node leads, and lists a few.
pub fn replicas_up(state: &AdminState, open: &[Incident]) -> (u64, Vec<Component>) {
    let (now, mut all) = (state.clock.now(), Vec::new());
    let began = state.clock.unix_now().before(now);
    for group in state.groups.all().values().filter(|it| it.view().role == NodeRole::Leader) {
        let (tenant, name) = group.name.labels();
        let sources = group.sources();
        let live = sources
            .all
            .iter()
            .filter(|it| it.presence().last_heard > Millis(0) && !it.is_lost(now));
        for source in live {
            let role = if group.view().is_promoted(source.id) { "promoted" } else { "standby" };
            let since = source.live_since().map(|it| began.after(it).0);
            let up = Component::up(&source_name(&source.name), since, role);
            all.push(Component { tenant: tenant.clone(), group: name.clone(), ..up });
        }
    }
    let down = replicas_down(open);
    all.retain(|up| {
        !down
            .iter()
            .any(|it| (&it.name, &it.group, &it.tenant) == (&up.name, &up.group, &up.tenant))
    });
    all.sort_by(|a, b| (&a.tenant, &a.group, &a.name).cmp(&(&b.tenant, &b.group, &b.name)));
    (all.len() as u64, if all.len() > REPLICAS_LISTED_MAX { Vec::new() } else { all })
}

fn replicas_down(open: &[Incident]) -> Vec<Component> {
    let down = open.iter().filter(|it| it.is_present(Kind::LostStandby) && !it.name.is_empty());
    down.map(|it| Component::unwell("down", it)).collect()
}

/// Lists the replicas of the whole cluster, those that are down first.
pub fn replicas<'r>(
    reports: impl Iterator<Item = &'r Report>,
    open: &[Incident],
) -> Vec<Component> {
    let reports = Vec::from_iter(reports);
    let are_few =
        reports.iter().map(|it| it.replicas_up).sum::<u64>() <= REPLICAS_LISTED_MAX as u64;
    let up = reports.iter().filter(|_| are_few).flat_map(|it| &it.replicas).cloned();
    replicas_down(open).into_iter().take(REPLICAS_LISTED_MAX).chain(up).collect()
}

pub fn storages(
    state: &AdminState,
    open: &[Incident],
    ended: &[Incident],
    others: &[(SocketAddr, Report)],
) -> Vec<Component> {
    let one = |endpoint: &Endpoint| {
        let is_its = |it: &&Incident| {
            let kind = Kind::named(&it.kind);
            matches!(kind, Some(Kind::Endpoint | Kind::NoAddress))
                && it.name == endpoint.name
                && it.is_fault()
        };
        if let Some(incident) = open.iter().find(is_its) {
            let word = incident.label.rsplit_once("' is ").map_or("failing", |it| it.1);
            return Component::unwell(word, incident);
        }
        let since = ended.iter().find(is_its).and_then(|it| it.end).unwrap_or(state.began_at.0);
        let is_used = AnswerClass::ALL.iter().any(|it| state.endpoint_answers(endpoint, *it) > 0)
            || others.iter().any(|it| it.1.replicas_up > 0);
        match is_used {
            true => Component::up(&endpoint.name, Some(since), ""),
            false => Component {
                state: "unknown".into(),
                severity: Severity::Note.name().into(),
                ..Component::up(&endpoint.name, None, "nothing has been sent to it yet")
            },
        }
    };
    state.upstreams.load().endpoints.iter().filter(|it| !it.is_trial).map(|it| one(it)).collect()
}

pub fn nodes(
    state: &AdminState,
    open: &[Incident],
    others: &[(SocketAddr, Report)],
) -> Vec<Component> {
    let gone = open
        .iter()
        .filter(|it| it.is_present(Kind::NodeGone) && it.node.is_none() && !it.name.is_empty());
    let mut all = Vec::from_iter(gone.map(|it| Component::unwell("down", it)));
    all.push(Component::up("this node", Some(state.began_at.0), ""));
    for address in state.cluster.iter().flat_map(|it| it.other_nodes().to_vec()) {
        let report = others.iter().find(|it| it.0 == address).map(|it| &it.1);
        let text = if report.is_some_and(|it| it.ending) { "shutting down" } else { "" };
        all.push(Component::up(&address.to_string(), report.and_then(|it| it.began), text));
    }
    all
}
