//! Finds the groups that are short of `--hold-memory`, and names whoever uses most of it.

use crate::diagnosis::snapshot::{Seat, Snapshot};
use crate::diagnosis::words::describe_group;
use crate::incidents::finding::Finding;
use crate::incidents::kind::Kind;

/// The problem of all that follows from a full `--hold-memory`.
pub const MEMORY: &str = "memory";

/// Reports a group that has no room for more series.
pub fn too_many_series(seat: &Seat) -> Option<Finding> {
    let targets = seat.ledger.largest_targets.as_ref().filter(|_| seat.parent.is_none())?;
    let targets =
        Vec::from_iter(targets.iter().map(|it| format!("'{}'", it.escape_debug()))).join(", ");
    let mut text = format!(
        "{} has no room for more than its {} series. The promoted replica is still forwarded, but new \
         series are not deduplicated, and can be stored twice",
        describe_group(&seat.name),
        seat.ledger.series
    );
    text.extend((!targets.is_empty()).then(|| format!(". Its largest targets are {targets}")));
    Some(Kind::TooManySeries.found(text).part_of(MEMORY))
}

/// Adds to a group's finding about the memory whether another group is the cause.
pub fn with_largest_group(mut found: Finding, seat: &Seat, snapshot: &Snapshot) -> Finding {
    if found.problem.as_deref() != Some(MEMORY) {
        return found;
    }
    let bytes = |it: &Seat| it.ledger.table_bytes + it.ledger.held_bytes;
    let largest = snapshot.seats.iter().filter(|it| it.parent.is_none()).max_by_key(|it| bytes(it));
    found.text.extend(largest.filter(|it| bytes(it) > 2 * bytes(seat)).map(|it| {
        format!(". The cause is {}, which uses most of that memory", describe_group(&it.name))
    }));
    found
}
