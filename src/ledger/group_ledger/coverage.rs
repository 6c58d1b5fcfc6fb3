//! Says whether a source lacks another's series at present.
//!
//! An [overlap count](crate::ledger::state::overlap) looks back on up to a minute. One failed scrape
//! shows in two counts, and the second ends when the target has long been back.

use super::GroupLedger;
use crate::election::source::SourceId;
use crate::ledger::state::intervals::Interval;
use crate::ledger::state::series::{Series, Stamp};
use crate::ledger::state::sources::required_watermark;

/// A larger table is sampled. This many entries take about a millisecond.
const VISITED_MAX: usize = 65_536;

impl GroupLedger {
    /// Returns whether a source sends under `--min-coverage` of the series that another sends now. A
    /// series is lacked once its source has gone on past a second scrape without it.
    pub fn lacks_series_now(&self, source: SourceId, other: SourceId) -> bool {
        let Some((source, other)) = self.sources.slot_of(source).zip(self.sources.slot_of(other))
        else {
            return false;
        };
        let is_shared = |series: &Series| {
            let interval = series.estimator.interval().unpack()?;
            let sends = |it: Stamp| self.is_recent(it, interval, self.present);
            series.newest_of(other).filter(|it| !it.is_marker() && sends(*it))?;
            Some(series.newest_of(source).is_some_and(sends))
        };
        let entries = self.table.entries();
        let visited = (0..entries).step_by(entries.div_ceil(VISITED_MAX).max(1));
        let found = visited.filter_map(|it| is_shared(self.table.entry(it)?));
        let (all, shared) = found.fold((0, 0), |sum, it| (sum.0 + 1, sum.1 + usize::from(it)));
        100 * shared < self.settings.coverage_min * all
    }

    /// Returns whether a source's newest sample of a series is too recent to show that it lacks the
    /// series at this time. That stays so while the source is behind, silent or refused.
    pub(super) fn is_recent(&self, newest: Stamp, interval: Interval, time: i64) -> bool {
        let source = &self.sources[newest.source()];
        let watermark = source.watermark().unwrap_or(i64::MIN).min(source.taken_until);
        // A stale marker stands for the first missed scrape.
        let span = if newest.is_marker() { interval.ms } else { 2 * interval.gap };
        required_watermark(newest.time() + span, interval.ms) >= time.min(watermark)
    }
}
