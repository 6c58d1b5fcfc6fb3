//! Clock skew correction: the offset subtracted from each source's timestamps before comparison.
//!
//! Only a clock that is ahead is corrected: one that is behind looks like a backlog. The offset
//! that the election measures varies with the sender's batching delay, and each change would shift
//! the source's rounds. So a correction is kept until it is far off, and sources with similar
//! offsets share one. That also keeps replicas aligned when it is our own clock that is behind.
//!
//! When our own clock steps back, all sources seem to leap ahead, and correcting them would shift their
//! rounds too. The uptime shows such a step. So the ledger's present goes on as before it, and
//! *leads* the wall clock for as long as the sources' timestamps do.

use std::collections::BTreeMap;

use crate::base::limits::SENDER_LAG_MAX;
use crate::base::time::{Millis, UnixMillis};
use crate::election::clock_offset::REPORTABLE_CLOCK_OFFSET_MIN;
use crate::election::source::SourceId;

/// Two readings of wall clock and uptime differ by less than this without a step.
const STEP_MS_MIN: i64 = 1_000;
/// The offsets of sources that push rarely have followed a step within this time.
const STEP_MEASURED_WITHIN: Millis = Millis(600_000);

#[derive(Debug, Default)]
pub struct Clocks {
    /// The milliseconds to subtract from the timestamps of each source whose clock is ahead.
    corrections: BTreeMap<SourceId, i64>,
    /// The highest difference of wall clock and uptime that the present goes by.
    origin_ms: Option<i64>,
    /// How far the present is ahead of the wall clock.
    lead_ms: i64,
    stepped_at: Millis,
}

impl Clocks {
    /// Returns the ledger's present, which does not step back with the wall clock.
    pub fn present(&mut self, now: Millis, unix_now: UnixMillis) -> UnixMillis {
        let origin_ms = unix_now.0 - now.0 as i64;
        let highest_ms = self.origin_ms.unwrap_or(origin_ms + self.lead_ms).max(origin_ms);
        self.origin_ms = Some(highest_ms);
        let step_ms = highest_ms - origin_ms;
        if step_ms >= self.lead_ms + STEP_MS_MIN {
            (self.lead_ms, self.stepped_at) = (step_ms, now);
        }
        UnixMillis(unix_now.0 + self.lead_ms)
    }

    /// Gives up as much of the lead as no source's offset bears out. The step may have set our clock right.
    pub fn review_lead(&mut self, offsets_ms: impl Iterator<Item = i64>, now: Millis) {
        if self.lead_ms == 0 || now.since(self.stepped_at) < STEP_MEASURED_WITHIN {
            return;
        }
        let needed_ms = match offsets_ms.max() {
            Some(offset_ms @ STEP_MS_MIN..) => offset_ms.saturating_add(SENDER_LAG_MAX.0 as i64),
            Some(_) => 0,
            None => return,
        };
        if needed_ms < self.lead_ms {
            (self.origin_ms, self.lead_ms) = (None, needed_ms);
        }
    }

    /// Returns the milliseconds to subtract, given the source's latest offset from the wall clock.
    pub fn on_offset(&mut self, source: SourceId, offset_ms: Option<i64>) -> i64 {
        let Some(offset_ms) = offset_ms.map(|it| it.saturating_sub(self.lead_ms).max(0)) else {
            return self.ahead_ms(source);
        };
        let mut known =
            [self.ahead_ms(source), 0].into_iter().chain(self.corrections.values().copied());
        let near = known.find(|it| it.abs_diff(offset_ms) < REPORTABLE_CLOCK_OFFSET_MIN.0);
        drop(known);
        match near.unwrap_or(offset_ms) {
            0 => _ = self.corrections.remove(&source),
            ahead_ms => _ = self.corrections.insert(source, ahead_ms),
        }
        self.ahead_ms(source)
    }

    /// Returns the current correction for a source's clock; 0 if it has none.
    pub fn ahead_ms(&self, source: SourceId) -> i64 {
        self.corrections.get(&source).copied().unwrap_or(0)
    }

    pub fn retain(&mut self, is_known: impl Fn(SourceId) -> bool) {
        self.corrections.retain(|source, _| is_known(*source));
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

    /// Returns how far the present is from the true time, when the wall clock is `off_ms` from that.
    fn present_off(clocks: &mut Clocks, second: u64, off_ms: i64) -> i64 {
        let time = 1_000_000 + 1_000 * second as i64;
        clocks.present(Millis(1_000 * second), UnixMillis(time + off_ms)).0 - time
    }

    #[test]
    fn a_step_back_of_our_clock_moves_neither_the_present_nor_a_source() {
        let clocks = &mut Clocks::default();
        assert_eq!([present_off(clocks, 1, 0), present_off(clocks, 2, -60_000)], [0, 0]);
        clocks.review_lead([58_000].into_iter(), Millis(700_000));
        assert_eq!(present_off(clocks, 700, -60_000), 0);
        assert_eq!(clocks.on_offset(SourceId(1), Some(58_000)), 0);
        // The clock is set right, and the measured offset follows only later.
        present_off(clocks, 701, 0);
        assert_eq!(clocks.on_offset(SourceId(1), Some(58_000)), 0);
        clocks.review_lead([-2_000].into_iter(), Millis(760_000));
        assert_eq!(present_off(clocks, 760, 0), 0);
    }

    #[test]
    fn the_present_follows_a_step_that_has_set_our_clock_right_once_the_sources_show_that() {
        let clocks = &mut Clocks::default();
        assert_eq!([present_off(clocks, 1, 90_000), present_off(clocks, 2, 0)], [90_000; 2]);
        let offs = [3, 602, 603].map(|second| {
            clocks.review_lead([-2_000].into_iter(), Millis(1_000 * second));
            present_off(clocks, second, 0)
        });
        assert_eq!(offs, [90_000, 0, 0]);
    }
}
