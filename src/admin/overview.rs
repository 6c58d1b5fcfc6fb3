//! One look at this node's incidents and losses, and the report that other nodes get about them.

use std::cmp::Reverse;

use crate::admin::peers::ITEMS_MAX;
use crate::admin::report::{Note, Report, ReportedFault};
use crate::admin::state::AdminState;
use crate::admin::{document, health, snapshot, waiting};
use crate::diagnosis::notes;
use crate::diagnosis::targets::UNNAMED_TARGET;
use crate::incidents::kind::Kind;
use crate::incidents::loss_list::Loss;
use crate::incidents::shown::{ShownIncident, shown};
use crate::incidents::verdict::{Past, verdict};
use crate::ledger::reports::survey::FILLED_NAMED_MAX;
use crate::ledger::state::counts::GroupCounts;
use crate::runtime::metrics::Counter;

pub struct Overview {
    /// This node's open incidents, the most severe first.
    pub open: Vec<ShownIncident>,
    /// The losses of all nodes, the withdrawn ones too.
    pub losses: Vec<Loss>,
}

impl Overview {
    pub fn of(state: &AdminState) -> Overview {
        Overview { open: state.open_incidents(), losses: state.ledgers.context.losses.all() }
    }

    /// Returns this node's contribution to the summary at the top of the status page.
    pub fn report(&self, state: &AdminState) -> Report {
        let (mut counts, mut filled, mut targets) = (GroupCounts::default(), (0, 0), Vec::new());
        for group in state.groups.all().values().filter(|it| it.parent_group.is_none()) {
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
        // Another node's start or stop says nothing about the groups that are led here.
        let is_shared = |it: &&ShownIncident| it.is_fault() || it.group.is_some();
        let shared = shown(&Vec::from_iter(self.open.iter().filter(is_shared).cloned()));
        let (upstreams, (replicas_up, replicas)) =
            (state.upstreams.load(), health::replicas_up(state, &self.open));
        let of_kind = |kind: Kind| self.open.iter().filter(move |it| it.is_present(kind));
        let (faults, news): (Vec<_>, Vec<_>) =
            shared.into_iter().take(ITEMS_MAX).partition(|it| it.is_fault());
        let own_faults = Vec::from_iter(self.open.iter().filter(|it| it.is_fault()).cloned());
        let notes = notes::all(&snapshot::of(state), snapshot::remarks(state));
        Report {
            verdict: verdict(&own_faults, Past::Clean).into(),
            faults: faults.into_iter().map(ReportedFault::of).collect(),
            news: news.into_iter().map(ReportedFault::of).collect(),
            notes: notes.into_iter().map(|text| Note { text }).collect(),
            received: counts.received,
            stored: counts.stored,
            covered: counts.covered,
            unread: state.total(Counter::DeliveredDropped),
            filled_scrapes: filled.0,
            filled_targets: filled.1 as u64,
            targets: most_gap_filled_targets(targets),
            waiting: upstreams
                .endpoints
                .iter()
                .any(|it| !waiting::waiting_for_endpoint(state, it).is_empty()),
            silent: of_kind(Kind::NothingPromoted).any(|it| it.is_fault()),
            trial: upstreams.endpoints.iter().any(|it| it.is_trial),
            queues: upstreams.queues.iter().any(|it| it.is_in_use()),
            drops: upstreams.endpoints.iter().any(|it| it.relabelling.dropped_samples() > 0),
            ending: state.is_ending(),
            replicas,
            replicas_up,
            replicas_down: of_kind(Kind::LostStandby).count() as u64,
            storages: health::reported_storages(state),
            began: Some(state.began_at.0),
        }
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
