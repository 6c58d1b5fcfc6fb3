//! Clock of the demo, shared by senders, endpoint and script.

use std::thread;
use std::time::{Duration, Instant};

use crate::runtime::clock::unix_now;

/// Milliseconds since 1970 that never go back. The wall clock is read once, at the start: setting
/// it during the demo must not look like an overlap.
#[derive(Clone, Copy, Debug)]
pub struct DemoClock {
    started: Instant,
    started_ms: i64,
}

impl DemoClock {
    pub fn start() -> DemoClock {
        DemoClock { started: Instant::now(), started_ms: unix_now().0 }
    }

    pub fn now_ms(&self) -> i64 {
        let elapsed_ms = i64::try_from(self.started.elapsed().as_millis()).unwrap_or(0);
        self.started_ms.saturating_add(elapsed_ms)
    }

    /// Time left until `at_ms`; zero if that is past.
    pub fn until(&self, at_ms: i64) -> Duration {
        let left_ms = at_ms.saturating_sub(self.now_ms());
        Duration::from_millis(u64::try_from(left_ms).unwrap_or(0))
    }

    pub fn sleep_until(&self, at_ms: i64) {
        thread::sleep(self.until(at_ms));
    }
}
