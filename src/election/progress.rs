//! Progress of a group's data, from which its next samples have to go on.
//!
//! A node that begins, that takes the lead, or that nobody has reached for a while did not hear the
//! promoted source, and can't tell a silent one from a dead one. The first sample that comes tells
//! it: if it is much newer than the last one that went out, there is a hole. Sources that were not
//! heard either may have kept the samples of that time.

use crate::base::limits::PROGRESS_LATE;
use crate::base::time::{Millis, UnixMillis};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupProgress {
    /// The newest sample that went out.
    pub newest: UnixMillis,
    /// The largest jump of the timestamps that is no hole. `u64::MAX`: not known yet.
    pub interval_max: Millis,
    /// Number of live sources, the promoted one included. Some may have fallen silent together with
    /// it.
    pub sources: usize,
}

impl GroupProgress {
    /// The progress as another process has told it some time before its end: its source may have
    /// delivered a little more.
    pub fn announced_late(self) -> GroupProgress {
        GroupProgress { interval_max: self.interval_max.after(PROGRESS_LATE), ..self }
    }
}
