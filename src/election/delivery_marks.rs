//! How far the data of one group is delivered, for the threads that do not look into its ledger.
//!
//! Times are wall-clock milliseconds. Each number stands alone, so all accesses are relaxed: a reader
//! that sees one a beat late keeps more for a beat.

use std::sync::atomic::{AtomicI64, Ordering};

use crate::base::limits::LOW_MARK_SLACK;
use crate::base::time::UnixMillis;

#[derive(Debug, Default)]
pub struct DeliveryMarks {
    /// All older samples are delivered by this node.
    pub low_mark: AtomicTime,
    /// All older samples are delivered by another node, or by an earlier process.
    pub inherited_tracked_since: AtomicTime,
    /// No request that arrived before is held any more.
    pub held_since: AtomicTime,
    /// Records of requests that arrived before are not needed to tell what is stored either.
    pub recorded_since: AtomicTime,
}

impl DeliveryMarks {
    /// Older samples are of no use to another process. A slow scrape bears the time of its begin.
    pub fn delivered_before(&self) -> UnixMillis {
        self.low_mark.time().before(LOW_MARK_SLACK).max(self.inherited_tracked_since.time())
    }
}

/// A time that is [`UnixMillis::MIN`] while it is unknown.
#[derive(Debug)]
pub struct AtomicTime(AtomicI64);

impl Default for AtomicTime {
    fn default() -> AtomicTime {
        AtomicTime(AtomicI64::new(i64::MIN))
    }
}

impl AtomicTime {
    pub fn time(&self) -> UnixMillis {
        UnixMillis(self.0.load(Ordering::Relaxed))
    }

    pub fn known(&self) -> Option<UnixMillis> {
        Some(self.time()).filter(|time| *time != UnixMillis::MIN)
    }

    pub fn set(&self, time: UnixMillis) {
        self.0.store(time.0, Ordering::Relaxed);
    }

    pub fn raise(&self, time: UnixMillis) {
        self.0.fetch_max(time.0, Ordering::Relaxed);
    }
}
