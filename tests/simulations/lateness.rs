//! The terms of duty 1, which the ledger's and the cluster's judge share.
//!
//! These are the manual's numbers. If they came from the program, it could widen its own limits.

use std::ops::Range;

/// The time that one disturbance may delay the promoted source.
pub const GRACE: u64 = 20_000;

/// Returns the time that at least one of the periods covers, each cut to the range that follows it.
pub fn covered(periods: impl Iterator<Item = (Range<u64>, Range<u64>)>) -> u64 {
    let cut = periods.map(|(it, within)| it.start.max(within.start)..it.end.min(within.end));
    let mut all = Vec::from_iter(cut.filter(|it| !it.is_empty()));
    all.sort_unstable_by_key(|it| it.start);
    let (mut sum, mut end) = (0, 0);
    for period in all {
        sum += period.end.saturating_sub(period.start.max(end));
        end = end.max(period.end);
    }
    sum
}

/// Appends a period to some in the order of time, and joins it to the last if they touch.
pub fn push_period(periods: &mut Vec<Range<u64>>, new: Range<u64>) {
    match periods.last_mut().filter(|last| last.end >= new.start) {
        Some(last) => last.end = last.end.max(new.end),
        None => periods.push(new),
    }
}
