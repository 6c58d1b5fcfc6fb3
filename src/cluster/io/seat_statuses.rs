//! Builds the seat statuses that a group's leader announces to the other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::cluster::group_status::{SeatStatus, SourceStatus};
use crate::election::group_state::GroupState;
use crate::election::group_view::HeardSource;
use crate::election::seats::seat_number;
use crate::election::source::{GroupName, SourceName};
use crate::election::source_state::SourceState;

pub type GroupMap = BTreeMap<GroupName, Arc<GroupState>>;

/// Returns the status of each seat that has a promoted source. Empty if the group has only one
/// seat.
pub fn seat_statuses(groups: &GroupMap, group: &GroupState) -> Vec<SeatStatus> {
    if group.seats.is_empty() {
        return Vec::new();
    }
    let status = |(seat, number): (&GroupState, u16)| {
        let view = **seat.view();
        let promoted = view.promoted?;
        let sources = seat.sources();
        let is_standby = |it: &&Arc<SourceState>| it.id != promoted.source && it.is_placed();
        let standbys = sources.all.iter().filter(is_standby).map(|source| source.heard());
        let mut statuses = vec![source_status(seat, &promoted)?];
        statuses.extend(standbys.filter_map(|heard| source_status(seat, &heard)));
        let low_mark = seat.marks.low_mark.known();
        Some(SeatStatus { number, epoch: view.epoch, low_mark, sources: statuses })
    };
    let further = group.seats.groups();
    let further =
        further.iter().filter_map(|name| Some((&**groups.get(name)?, seat_number(name)?)));
    [(group, 1)].into_iter().chain(further).filter_map(status).collect()
}

/// Returns a source's status for other nodes, or `None` if it is gone or identified by its
/// connection.
pub fn source_status(group: &GroupState, heard: &HeardSource) -> Option<SourceStatus> {
    let sources = group.sources();
    let source = sources.all.iter().find(|source| source.id == heard.source)?;
    // A connection does not outlive its node.
    let name = Some(source.name.clone()).filter(|it| !matches!(it, SourceName::Connection(..)))?;
    Some(SourceStatus {
        name,
        weight: heard.weight,
        address: heard.address,
        payload: heard.payload,
        silence_max: source.failover_timeout(),
    })
}
