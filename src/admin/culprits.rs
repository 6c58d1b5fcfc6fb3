//! Names whoever uses most of a bound that tenants share.

use std::sync::Arc;

use crate::admin::state::{AdminState, describe_group};
use crate::election::group_state::GroupState;

/// Reports a group that has no room for more series.
pub fn too_many_series(state: &AdminState, group: &Arc<GroupState>) -> Option<String> {
    let status = state.ledgers.status(group);
    let targets = status.largest_targets.as_ref().filter(|_| group.parent_group.is_none())?;
    let targets =
        Vec::from_iter(targets.iter().map(|it| format!("'{}'", it.escape_debug()))).join(", ");
    let advice = if targets.is_empty() {
        String::new()
    } else {
        format!("look at its largest targets, {targets}, or ")
    };
    Some(format!(
        "{} has no room for more than its {} series: the promoted source is forwarded, but new series \
         are not merged, and can be doubled ({advice}raise --hold-memory)",
        describe_group(&group.name),
        status.series
    ))
}

/// Adds to a group's message about `--hold-memory` whether another group is the cause.
pub fn with_largest_group(state: &AdminState, group: &Arc<GroupState>, text: String) -> String {
    let bytes = |it: &Arc<GroupState>| {
        let status = state.ledgers.status(it);
        status.table_bytes + status.held_bytes
    };
    let groups = state.groups.all();
    let first_seats = groups.values().filter(|it| it.parent_group.is_none());
    match text.contains("--hold-memory").then(|| first_seats.max_by_key(|it| bytes(it))).flatten() {
        Some(largest) if bytes(largest) > 2 * bytes(group) => {
            format!("{text}; the cause is {}, which uses most of it", describe_group(&largest.name))
        }
        Some(_) | None => text,
    }
}

/// Returns the end of a message about `--max-groups`.
pub fn largest_tenant(state: &AdminState) -> Option<String> {
    let (tenant, groups) = state.groups.largest_tenant()?;
    Some(format!(
        "; tenant '{}' has {groups} of them",
        String::from_utf8_lossy(&tenant).escape_debug()
    ))
}
