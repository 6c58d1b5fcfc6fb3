//! A time source that only moves when a test moves it.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use highlander::base::time::{Nanos, UnixMillis};
use highlander::runtime::clock::TimeSource;

/// Nanoseconds of uptime, which the wall clock shows too until it is stepped. All accesses are relaxed,
/// because the time guards no other data.
#[derive(Debug)]
pub struct SimulatedTime {
    nanos: AtomicU64,
    /// The sum of the wall clock's steps.
    stepped_ms: AtomicI64,
}

impl SimulatedTime {
    pub const fn at(nanos: u64) -> SimulatedTime {
        SimulatedTime { nanos: AtomicU64::new(nanos), stepped_ms: AtomicI64::new(0) }
    }

    pub fn pass(&self, nanos: u64) {
        self.nanos.fetch_add(nanos, Ordering::Relaxed);
    }

    /// Sets the wall clock forward or back, and not the uptime.
    pub fn step(&self, ms: i64) {
        self.stepped_ms.fetch_add(ms, Ordering::Relaxed);
    }

    pub fn stepped_ms(&self) -> i64 {
        self.stepped_ms.load(Ordering::Relaxed)
    }

    /// Does nothing if it is later already.
    pub fn advance_to(&self, nanos: u64) {
        self.nanos.fetch_max(nanos, Ordering::Relaxed);
    }
}

impl TimeSource for SimulatedTime {
    fn uptime(&self) -> Nanos {
        Nanos(self.nanos.load(Ordering::Relaxed))
    }

    fn unix_now(&self) -> UnixMillis {
        UnixMillis((self.uptime().0 / 1_000_000) as i64 + self.stepped_ms())
    }
}
