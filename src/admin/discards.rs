//! Messages that say whose requests are acknowledged and discarded unread.

use crate::admin::group_faults::describe_sources;
use crate::admin::state::{describe_group, source_name};
use crate::base::limits::SCRAPE_INTERVAL_MAX;
use crate::base::time::Millis;
use crate::election::group_state::GroupState;
use crate::election::source_state::SourceState;
use crate::incidents::finding::Finding;
use crate::incidents::kind::Kind;

/// Names the standbys that are taken for replicas, because the promoted source sends such requests too.
pub fn note(seat: &GroupState, now: Millis) -> Option<String> {
    let discarded = describe(seat, now, |standby, promoted| !is_unmatched(standby, promoted))?;
    Some(format!(
        "{discarded} is assumed to send the same data (if it does not, give each a highlander_group)"
    ))
}

/// Names the standbys whose discarded requests have no counterpart at all.
pub fn fault(seat: &GroupState, now: Millis) -> Option<Finding> {
    let discarded = describe(seat, now, is_unmatched)?;
    let found =
        Kind::OddReplica.found(format!("{discarded} sends only remote write")).aspect("unread");
    Some(found.remedy("Give the sender of the other protocol its own highlander_group."))
}

fn is_unmatched(standby: &SourceState, promoted: &SourceState) -> bool {
    standby.has_sent_other() && promoted.has_sent_remote_write() && !promoted.has_sent_other()
}

/// Begins a sentence about the standbys that match, and ends with the promoted source.
fn describe(
    seat: &GroupState,
    now: Millis,
    is_meant: impl Fn(&SourceState, &SourceState) -> bool,
) -> Option<String> {
    let (view, sources) = (seat.view(), seat.sources());
    let promoted = sources.all.iter().find(|it| view.is_promoted(it.id))?;
    let standbys = sources.all.iter().filter(|it| {
        let (count, last) = it.discarded();
        it.id != promoted.id
            && count > 0
            && now.since(last) < SCRAPE_INTERVAL_MAX
            && is_meant(it, promoted)
    });
    let names = Vec::from_iter(standbys.map(|it| source_name(&it.name)));
    (!names.is_empty()).then(|| {
        format!(
            "in {} requests of {} are discarded unread: the promoted {}",
            describe_group(&seat.name),
            describe_sources(names),
            describe_sources(vec![source_name(&promoted.name)])
        )
    })
}
