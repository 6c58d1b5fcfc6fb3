//! Shares the [disproved sources](crate::sender::disproved_sources) with the other nodes.

use std::sync::Arc;

use crate::base::limits::CLOCKS_DRIFT_MAX;
use crate::base::time::UnixMillis;
use crate::election::group_state::GroupState;
use crate::election::source::GroupName;
use crate::election::source_state::SourceState;
use crate::ledger::io::context::{LedgerContext, Moment};
use crate::sender::group_values::TARGETS_SHOWN_AFTER;

/// Tells the other nodes if a source has turned out to stand for no sender.
pub fn note_disproved(
    group: &GroupState,
    source: &SourceState,
    context: &LedgerContext,
    at: Moment,
) {
    if let Some(disproof) = source.disproof()
        && let Some(last) = source.last_request()
        && let Some(mut values) = context.values.all.try_lock()
    {
        let named = (group.name.labels(), source.name.to_string());
        values.disproved.add(named, (at.unix_at(last).0, disproof));
    }
}

/// Has nobody miss the sources that another node has disproved, unless they have gone on since.
pub fn withdraw_disproved(LedgerContext { groups, values, .. }: &LedgerContext, at: Moment) {
    let Some(values) = values.all.try_lock() else { return };
    for ((group, name), (last_request, disproof)) in values.disproved.all() {
        let seats = groups.all().get(&GroupName::of_labels(group)).map(|it| groups.seats_of(it));
        let is_meant = |it: &Arc<SourceState>| {
            let own = it.last_request().map(|it| at.unix_at(it));
            it.disproof().is_none()
                && it.name.to_string() == *name
                && it.heard_for() < TARGETS_SHOWN_AFTER
                && own <= Some(UnixMillis(last_request).after(CLOCKS_DRIFT_MAX))
        };
        let sources = seats.into_iter().flatten().flat_map(|it| it.sources().all.clone());
        sources.filter(is_meant).for_each(|it| it.on_disproved(disproof));
    }
}
