//! Names whoever uses most of a bound that tenants share.

use std::sync::Arc;

use crate::admin::state::{AdminState, describe_group};
use crate::election::group_state::GroupState;
use crate::incidents::finding::Finding;
use crate::incidents::kind::Kind;

/// Reports a group that has no room for more series.
pub fn too_many_series(state: &AdminState, group: &Arc<GroupState>) -> Option<Finding> {
    let status = state.ledgers.status(group);
    let targets = status.largest_targets.as_ref().filter(|_| group.parent_group.is_none())?;
    let targets =
        Vec::from_iter(targets.iter().map(|it| format!("'{}'", it.escape_debug()))).join(", ");
    let mut text = format!(
        "{} has no room for more than its {} series. The promoted replica is still forwarded, but new \
         series are not deduplicated, and can be stored twice",
        describe_group(&group.name),
        status.series
    );
    text.extend((!targets.is_empty()).then(|| format!(". Its largest targets are {targets}")));
    Some(Kind::TooManySeries.found(text))
}

/// Adds to a group's message about `--hold-memory` whether another group is the cause.
pub fn with_largest_group(
    state: &AdminState,
    group: &Arc<GroupState>,
    mut found: Finding,
) -> Finding {
    if !found.remedy.contains("--hold-memory") {
        return found;
    }
    let bytes = |it: &Arc<GroupState>| {
        let status = state.ledgers.status(it);
        status.table_bytes + status.held_bytes
    };
    let groups = state.groups.all();
    let first_seats = groups.values().filter(|it| it.parent_group.is_none());
    if let Some(largest) =
        first_seats.max_by_key(|it| bytes(it)).filter(|it| bytes(it) > 2 * bytes(group))
    {
        found.text += &format!(
            ". The cause is {}, which uses most of that memory",
            describe_group(&largest.name)
        );
    }
    found
}

/// Returns the end of a message about `--max-groups`.
pub fn largest_tenant(state: &AdminState) -> Option<String> {
    let (tenant, groups) = state.groups.largest_tenant()?;
    Some(format!(
        ". Tenant '{}' has {groups} of them",
        String::from_utf8_lossy(&tenant).escape_debug()
    ))
}
