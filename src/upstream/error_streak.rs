//! Tracks a run of error responses from an endpoint, so that only its start and end are logged.
//!
//! A storage that refuses every tenth request must not flood the log, so a streak ends only after a
//! quiet period.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::base::time::Millis;

/// A streak ends with the first accepted request at least this long after the last error.
const QUIET: Millis = Millis(10_000);
/// Replaces `QUIET` for a streak that began within this time of the previous one, so that one bad
/// sample in every scrape makes a single streak.
const QUIET_AFTER_RELAPSE: Millis = Millis(300_000);

/// All accesses are relaxed: a race between two cores costs a log line or a count.
#[derive(Debug, Default)]
pub struct ErrorStreak {
    /// One bit for each status already logged in this streak. 0 if there is no streak.
    statuses: AtomicU64,
    count: AtomicU64,
    first_error_at: AtomicU64,
    last_error_at: AtomicU64,
    quiet_period_ms: AtomicU64,
}

impl ErrorStreak {
    /// Returns whether the status is new in this streak.
    pub fn on_refused(&self, status: u16, now: Millis) -> bool {
        let bit = 1 << (status % 100 % 32 + if status < 500 { 0 } else { 32 });
        let last_error_at = Millis(self.last_error_at.swap(now.0, Ordering::Relaxed));
        self.count.fetch_add(1, Ordering::Relaxed);
        let before = self.statuses.fetch_or(bit, Ordering::Relaxed);
        if before == 0 {
            let is_relapse =
                last_error_at != Millis(0) && now.since(last_error_at) < QUIET_AFTER_RELAPSE;
            let quiet_period_ms = if is_relapse { QUIET_AFTER_RELAPSE } else { QUIET };
            self.quiet_period_ms.store(quiet_period_ms.0, Ordering::Relaxed);
            self.first_error_at.store(now.0, Ordering::Relaxed);
        }
        before & bit == 0
    }

    /// Records a success. If that ends a streak, returns its error count and duration.
    #[inline]
    pub fn on_taken(&self, now: impl FnOnce() -> Millis) -> Option<(u64, Millis)> {
        let read = |time: &AtomicU64| Millis(time.load(Ordering::Relaxed));
        let ends = self.statuses.load(Ordering::Relaxed) != 0
            && now().since(read(&self.last_error_at)) >= read(&self.quiet_period_ms)
            && self.statuses.swap(0, Ordering::Relaxed) != 0;
        ends.then(|| {
            (
                self.count.swap(0, Ordering::Relaxed),
                read(&self.last_error_at).since(read(&self.first_error_at)),
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_status_is_news_once_and_a_streak_ends_only_after_a_pause() {
        let streak = ErrorStreak::default();
        let news = [(400, 1), (401, 2), (400, 3), (500, 4), (429, 5), (503, 6), (503, 9)];
        let news = news.map(|(status, at)| streak.on_refused(status, Millis(at * 1000)));
        assert_eq!(news, [true, true, false, true, true, true, false]);
        let ends = [10, 19, 20].map(|at| streak.on_taken(|| Millis(at * 1000)));
        assert_eq!(ends, [None, Some((7, Millis(8_000))), None]);
        assert!(streak.on_refused(400, Millis(21_000)));
        let ends = [31, 320, 321].map(|at| streak.on_taken(|| Millis(at * 1000)).is_some());
        assert_eq!(ends, [false, false, true], "a relapse is awaited for longer");
    }
}
