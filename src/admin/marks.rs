//! The short marks in a group's row of the status: its open incidents, and notes on its state.

use std::cmp::Reverse;

use crate::admin::document::Mark;
use crate::diagnosis::snapshot::Seat;
use crate::incidents::kind::{Kind, Severity};
use crate::incidents::shown::ShownIncident;

/// Returns the marks, the worst first. `open` are the group's incidents, and `leaderless` is the
/// severity of the one for all groups without a leader.
pub fn of(seat: &Seat, open: &[&ShownIncident], leaderless: Severity) -> Vec<Mark> {
    let mut standbys = seat.sources.iter().filter(|it| seat.promoted != Some(it.id));
    let is_alone = seat.is_led()
        && seat.promoted.is_some()
        && !standbys.any(|it| it.was_heard() && !it.is_lost)
        && open.iter().all(|it| !it.is_present(Kind::LostStandby));
    let refused = seat.promoted_source().filter(|it| it.is_refused);
    let notes = [
        seat.failover.as_ref().map(|_| "a failover is under way"),
        refused.map(|it| match it.is_throttled {
            true => "the promoted replica gets 429",
            false => "the promoted replica gets 5xx",
        }),
        is_alone.then_some("no standby"),
        seat.wish.map(|_| "an operator has asked for a change"),
    ];
    let mut all = Vec::from_iter(open.iter().map(|it| (it.severity, &*it.label)));
    all.extend(seat.is_leaderless().then_some((leaderless, "no node leads")));
    all.extend(notes.into_iter().flatten().map(|it| (Severity::Note, it)));
    all.sort_by_key(|it| Reverse(it.0));
    all.dedup();
    all.into_iter().map(|(severity, text)| Mark { severity, text: text.into() }).collect()
}
