//! A time source that only moves when a test moves it.

use std::sync::atomic::{AtomicU64, Ordering};

use highlander::base::time::{Nanos, UnixMillis};
use highlander::runtime::clock::TimeSource;

/// Nanoseconds, which are both the uptime and the wall-clock time. All accesses are relaxed,
/// because the time guards no other data.
#[derive(Debug)]
pub struct SimulatedTime(AtomicU64);

impl SimulatedTime {
    pub const fn at(nanos: u64) -> SimulatedTime {
        SimulatedTime(AtomicU64::new(nanos))
    }

    pub fn pass(&self, nanos: u64) {
        self.0.fetch_add(nanos, Ordering::Relaxed);
    }

    /// Does nothing if it is later already.
    pub fn advance_to(&self, nanos: u64) {
        self.0.fetch_max(nanos, Ordering::Relaxed);
    }
}

impl TimeSource for SimulatedTime {
    fn uptime(&self) -> Nanos {
        Nanos(self.0.load(Ordering::Relaxed))
    }

    fn unix_now(&self) -> UnixMillis {
        UnixMillis((self.uptime().0 / 1_000_000) as i64)
    }
}
