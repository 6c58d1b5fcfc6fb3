//! Messages that say whose requests are acknowledged and discarded unread.

use crate::diagnosis::snapshot::{Seat, Source};
use crate::diagnosis::words::{describe_group, describe_replicas};
use crate::incidents::finding::Finding;
use crate::incidents::kind::Kind;

/// Names the standbys that are taken for replicas, because the promoted source sends such requests too.
pub fn note(seat: &Seat) -> Option<String> {
    let discarded = describe(seat, |standby, promoted| !is_unmatched(standby, promoted))?;
    Some(format!(
        "{discarded} is assumed to send the same data (if it does not, give each a highlander_group)"
    ))
}

/// Names the standbys whose discarded requests have no counterpart at all.
pub fn fault(seat: &Seat) -> Option<Finding> {
    let discarded = describe(seat, is_unmatched)?;
    let found =
        Kind::OddReplica.found(format!("{discarded} sends only remote write")).aspect("unread");
    Some(found.remedy("Give the sender of the other protocol its own highlander_group."))
}

fn is_unmatched(standby: &Source, promoted: &Source) -> bool {
    standby.has_sent_other && promoted.has_sent_remote_write && !promoted.has_sent_other
}

/// Begins a sentence about the standbys that match, and ends with the promoted source.
fn describe(seat: &Seat, is_meant: impl Fn(&Source, &Source) -> bool) -> Option<String> {
    let promoted = seat.promoted_source()?;
    let standbys = seat.sources.iter().filter(|it| it.id != promoted.id && it.is_discarded);
    let names = Vec::from_iter(standbys.filter(|it| is_meant(it, promoted)).map(|it| &*it.name));
    (!names.is_empty()).then(|| {
        format!(
            "in {} requests of {} are discarded unread: the promoted {}",
            describe_group(&seat.name),
            describe_replicas(names),
            describe_replicas([&*promoted.name])
        )
    })
}
