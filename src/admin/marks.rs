//! The short marks in a group's row of the status: its open incidents, and notes on its state.

use std::cmp::Reverse;

use crate::admin::document::Mark;
use crate::base::time::Millis;
use crate::election::group_state::GroupState;
use crate::election::group_view::NodeRole;
use crate::incidents::kind::{Kind, Severity};
use crate::incidents::shown::ShownIncident;

/// Returns the marks, the worst first. `open` are the group's incidents, and `leaderless` is the
/// severity of the one for all groups without a leader.
pub fn of(
    group: &GroupState,
    open: &[&ShownIncident],
    leaderless: Severity,
    is_failing_over: bool,
    now: Millis,
) -> Vec<Mark> {
    let (view, sources) = (**group.view(), group.sources());
    let (promoted, others): (Vec<_>, Vec<_>) =
        sources.all.iter().partition(|it| view.is_promoted(it.id));
    let has_standby =
        others.iter().any(|it| it.presence().last_heard > Millis(0) && !it.is_lost(now));
    let is_alone = view.role == NodeRole::Leader
        && view.promoted.is_some()
        && !has_standby
        && open.iter().all(|it| !it.is_present(Kind::LostStandby));
    let refused = promoted.iter().find(|it| it.presence().refused);
    let notes = [
        is_failing_over.then_some("a failover is under way"),
        refused.map(|it| match it.is_throttled() {
            true => "the promoted replica gets 429",
            false => "the promoted replica gets 5xx",
        }),
        is_alone.then_some("no standby"),
        group.operator_request().map(|_| "an operator has asked for a change"),
    ];
    let mut all = Vec::from_iter(open.iter().map(|it| (it.severity, &*it.label)));
    let is_leaderless = matches!(view.role, NodeRole::LeaderUnknown | NodeRole::LeaderGone);
    all.extend(is_leaderless.then_some((leaderless, "no node leads")));
    all.extend(notes.into_iter().flatten().map(|it| (Severity::Note, it)));
    all.sort_by_key(|it| Reverse(it.0));
    all.dedup();
    all.into_iter().map(|(severity, text)| Mark { severity, text: text.into() }).collect()
}
