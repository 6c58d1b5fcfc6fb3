//! A snapshot of this node's faults, losses and badges, and the report that other nodes get about
//! them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::admin::badges::{self, Badge, Severity, severity_json};
use crate::admin::completeness::UNNAMED_TARGET;
use crate::admin::faults::{self, Fault, FaultKind};
use crate::admin::peers::ITEMS_MAX;
use crate::admin::report::{Note, Report, ReportedFault};
use crate::admin::state::AdminState;
use crate::admin::{document, losses, notes, waiting};
use crate::base::time::Millis;
use crate::election::group_state::GroupState;
use crate::election::group_view::NodeRole;
use crate::ledger::reports::survey::FILLED_NAMED_MAX;
use crate::ledger::state::counts::GroupCounts;
use crate::upstream::loss_list::{GroupLabels, Loss};

/// The verdict turns red when a request has waited so long for an endpoint. A restart is over sooner.
const STALLED_AFTER: Millis = Millis(60_000);

/// A snapshot of this node's faults, losses and group badges, for the status page.
pub struct Overview {
    pub faults: Vec<Fault>,
    /// The losses of all nodes.
    pub losses: Vec<Loss>,
    /// All groups in name order, each with its badges, worst first.
    pub rows: Vec<(Arc<GroupState>, Vec<Badge>)>,
    /// The overall severity and its one-line text.
    pub verdict: (Severity, String),
}

impl Overview {
    /// Takes the snapshot. The rows also get badges for the faults in other nodes' `reports`.
    pub fn of(state: &AdminState, reports: &[(SocketAddr, Report)]) -> Overview {
        let (faults, losses, now) =
            (state.faults(), state.ledgers.context.losses.all(), state.clock.unix_now());
        let mut badges_of: BTreeMap<GroupLabels, Vec<Badge>> = BTreeMap::new();
        let badge_of = |loss: &Loss| Badge::of_loss(loss).filter(|_| loss.is_ongoing(now));
        let own = faults.iter().filter_map(|it| it.group.clone().zip(Badge::of_fault(it.kind)));
        let reported = reports.iter().flat_map(|(_, it)| &it.faults).filter_map(reported_badge);
        for (group, badge) in own.chain(reported) {
            badges_of.entry(group).or_default().push(badge);
        }
        let (losses_of, groups) = (losses::by_group(&losses), state.groups.all());
        let row = |group: &Arc<GroupState>| {
            let labels = group.name.labels();
            let mut badges = badges_of.remove(&labels).unwrap_or_default();
            badges
                .extend(losses_of.get(&labels).into_iter().flatten().filter_map(|it| badge_of(it)));
            badges.extend(state.handover_under_way(group).map(|_| Badge::HANDOVER));
            (group.clone(), badges::group_badges(group, badges, state.clock.now()))
        };
        let rows: Vec<_> = groups.values().map(row).collect();
        let upstreams = state.upstreams.load();
        let mut all_waiting =
            upstreams.endpoints.iter().flat_map(|it| waiting::waiting_for_endpoint(state, it));
        let stalled =
            all_waiting.any(|it| now >= it.since.after(STALLED_AFTER)).then_some(Badge::STALLED);
        let of_faults = faults.iter().filter_map(|it| Badge::of_node_fault(it.kind));
        let of_node = losses.iter().filter_map(badge_of).chain(of_faults).chain(stalled).max();
        let verdict = badges::verdict(&rows, of_node, !faults.is_empty());
        Overview { faults, losses, rows, verdict }
    }

    /// Returns this node's contribution to the summary at the top of the status page.
    pub fn report(&self, state: &AdminState) -> Report {
        let (mut counts, mut filled, mut targets) = (GroupCounts::default(), (0, 0), Vec::new());
        for (group, _) in self.rows.iter().filter(|(group, _)| group.parent_group.is_none()) {
            let (ledger, (tenant, group)) = (state.ledgers.status(group), group.name.labels());
            counts.received += ledger.totals.received;
            counts.stored += ledger.totals.stored;
            counts.covered += ledger.totals.covered;
            filled = (filled.0 + ledger.filled.count, filled.1 + ledger.filled.targets);
            targets.extend(ledger.filled.most.iter().map(|it| {
                let name = it.name.as_deref().unwrap_or(UNNAMED_TARGET);
                document::FilledTarget {
                    tenant: tenant.clone(),
                    group: group.clone(),
                    name: name.into(),
                    scrapes: it.scrapes,
                    last: it.last,
                }
            }));
        }
        let mut faults = faults::shown(&self.faults);
        if faults.len() > ITEMS_MAX {
            let text = format!("further faults: {}", faults.len() - ITEMS_MAX + 1);
            faults.truncate(ITEMS_MAX);
            faults[ITEMS_MAX - 1] = Fault { kind: faults[ITEMS_MAX - 1].kind, text, group: None };
        }
        let fault = |it: &Fault| ReportedFault {
            kind: it.kind.name().into(),
            group: it.group.clone(),
            text: it.text.clone(),
        };
        let upstreams = state.upstreams.load();
        Report {
            verdict: severity_json(self.verdict.0, &self.verdict.1),
            faults: faults.iter().map(fault).collect(),
            notes: notes::all(state).into_iter().map(|text| Note { text }).collect(),
            received: counts.received,
            stored: counts.stored,
            covered: counts.covered,
            filled_scrapes: filled.0,
            filled_targets: filled.1 as u64,
            targets: most_gap_filled_targets(targets),
            waiting: upstreams
                .endpoints
                .iter()
                .any(|it| !waiting::waiting_for_endpoint(state, it).is_empty()),
            silent: self
                .losses
                .iter()
                .any(|it| it.noted.is_none() && self.leads_group(it.group.as_ref())),
            trial: upstreams.endpoints.iter().any(|it| it.is_trial),
            ending: state.is_ending(),
        }
    }

    /// Returns whether this node leads the group. Only the leader sees a silence end, and after a
    /// restart the group may be gone or led elsewhere.
    fn leads_group(&self, labels: Option<&GroupLabels>) -> bool {
        let mut led = self.rows.iter().filter(|(group, _)| group.view().role == NodeRole::Leader);
        led.any(|(group, _)| labels == Some(&group.name.labels()))
    }
}

/// Keeps the targets with the most filled scrapes, in that order.
pub fn most_gap_filled_targets(
    mut targets: Vec<document::FilledTarget>,
) -> Vec<document::FilledTarget> {
    targets.sort_by_key(|it| Reverse(it.scrapes));
    targets.truncate(FILLED_NAMED_MAX);
    targets
}

/// Returns the group and the badge for a fault in another node's report.
fn reported_badge(fault: &ReportedFault) -> Option<(GroupLabels, Badge)> {
    let kind = FaultKind::ALL.iter().find(|it| fault.kind == it.name())?;
    Some((fault.group.clone()?, Badge::of_fault(*kind)?))
}
