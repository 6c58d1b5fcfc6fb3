//! Waiting for a condition. A slow machine makes such a wait longer, and does not fail it.

use std::thread;
use std::time::{Duration, Instant};

/// Only a test that fails waits so long.
pub const WAIT_MAX: Duration = Duration::from_secs(120);
/// Most conditions ask another program, and many tests wait side by side.
const PAUSE: Duration = Duration::from_millis(300);

#[track_caller]
pub fn await_that(claim: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + WAIT_MAX;
    while !holds() {
        assert!(Instant::now() < deadline, "never true: {claim}");
        thread::sleep(PAUSE);
    }
}

/// Looks at a storage until no sample is missing, and returns the last look: late is not lost.
///
/// The first look comes after `watched`, because no condition shows that a double will not come.
pub fn arrived<T>(watched: Duration, look: impl Fn() -> T, missing: impl Fn(&T) -> bool) -> T {
    thread::sleep(watched);
    let deadline = Instant::now() + WAIT_MAX / 2;
    loop {
        let seen = look();
        if !missing(&seen) || Instant::now() >= deadline {
            return seen;
        }
        thread::sleep(Duration::from_secs(2));
    }
}
