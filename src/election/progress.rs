//! How far a group's data has been sent, and so where its next samples must continue.
//!
//! A node that has just started, become leader or been unreachable has not heard the promoted
//! source, and cannot distinguish silence from death. The first sample to arrive settles it: if it
//! is much newer than the last sample sent, there is a gap. Other sources that were not heard
//! either may still have the samples for that gap.

use crate::base::limits::PROGRESS_AGE_MAX;
use crate::base::time::{Millis, UnixMillis};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupProgress {
    /// Timestamp of the newest sample sent.
    pub newest: UnixMillis,
    /// The largest distance between timestamps that is not a gap; `u64::MAX` if not known yet.
    pub interval_max: Millis,
    /// Number of live sources, the promoted one included. Some may have fallen silent together with
    /// it.
    pub sources: usize,
}

impl GroupProgress {
    /// Widens the allowed gap for progress that another process announced some time before it
    /// ended: a little more may have been delivered since.
    pub fn with_announcement_slack(self) -> GroupProgress {
        GroupProgress { interval_max: self.interval_max.after(PROGRESS_AGE_MAX), ..self }
    }
}
