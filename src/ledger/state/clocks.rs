//! Clock skew correction: the offset subtracted from each source's timestamps before comparison.
//!
//! Only a clock that is ahead is corrected: one that is behind looks like a backlog. The offset
//! that the election measures varies with the sender's batching delay, and each change would shift
//! the source's rounds. So a correction is kept until it is far off, and sources with similar
//! offsets share one. That also keeps replicas aligned when it is our own clock that is behind.

use std::collections::BTreeMap;

use crate::election::clock_offset::REPORTABLE_CLOCK_OFFSET_MIN;
use crate::election::source::SourceId;

/// The milliseconds to subtract from the timestamps of each source whose clock is ahead.
#[derive(Debug, Default)]
pub struct Clocks(BTreeMap<SourceId, i64>);

impl Clocks {
    /// Returns the milliseconds to subtract, given the source's latest measured offset.
    pub fn on_offset(&mut self, source: SourceId, offset_ms: Option<i64>) -> i64 {
        let Some(offset_ms) = offset_ms.map(|it| it.max(0)) else { return self.ahead_ms(source) };
        let mut known = [self.ahead_ms(source), 0].into_iter().chain(self.0.values().copied());
        let near = known.find(|it| it.abs_diff(offset_ms) < REPORTABLE_CLOCK_OFFSET_MIN.0);
        drop(known);
        match near.unwrap_or(offset_ms) {
            0 => _ = self.0.remove(&source),
            ahead_ms => _ = self.0.insert(source, ahead_ms),
        }
        self.ahead_ms(source)
    }

    /// Returns the current correction for a source's clock; 0 if it has none.
    pub fn ahead_ms(&self, source: SourceId) -> i64 {
        self.0.get(&source).copied().unwrap_or(0)
    }

    pub fn retain(&mut self, is_known: impl Fn(SourceId) -> bool) {
        self.0.retain(|source, _| is_known(*source));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_correction_does_not_waver_and_is_shared_by_clocks_that_agree() {
        let (mut clocks, a, b) = (Clocks::default(), SourceId(1), SourceId(2));
        let mut on = |source, offset_ms| clocks.on_offset(source, Some(offset_ms));
        assert_eq!(
            [on(a, -9_000), on(a, 4_000), on(a, 60_000), on(a, 57_000)],
            [0, 0, 60_000, 60_000]
        );
        assert_eq!([on(b, 58_000), on(b, 90_000), on(a, -1_000)], [60_000, 90_000, 0]);
    }
}
