//! The one way to change a group's view: each change is counted and logged.

use crate::base::time::Millis;
use crate::election::group_state::{GroupRegistry, GroupState};
use crate::election::group_view::Event;
use crate::runtime::log::Log;

/// Applies an event to a group's view. Returns false if nothing changes.
///
/// Parked requests see the new view when their core next wakes, and the ledger at its next input.
pub fn publish(
    groups: &GroupRegistry,
    log: &Log,
    group: &GroupState,
    event: Event,
    silence: Millis,
) -> bool {
    let Some(change) = group.on_event(event, silence) else { return false };
    if let Some(cause) = change.cause() {
        groups.add_promotion(cause);
    }
    for line in change.log_lines().into_iter().chain(change.pin_log_line()) {
        log.info(&line);
    }
    true
}
