//! The pause of a group's own requests after the endpoints have refused one.
//!
//! A 5xx is tried for ever. A 429 is tried for `--hold-window`: a tenant that sends more than its limit would
//! fall further behind for good, where a Prometheus drops what is throttled and stays current.

use crate::base::limits::{REPLAY_BACKOFF_FIRST, REPLAY_BACKOFF_MAX, RETRY_AFTER_MAX};
use crate::base::time::Millis;

#[derive(Debug, Default)]
pub struct Backoff {
    pause: Millis,
    paused_until: Millis,
    trouble: Millis,
    /// The first 429 of those in a row, and the time until which a further one belongs to that row.
    throttled: Option<(Millis, Millis)>,
}

impl Backoff {
    pub fn is_paused(&self, now: Millis) -> bool {
        now < self.paused_until
    }

    /// Returns the sum of all times in which the endpoints have refused, to the end of the last pause.
    pub fn trouble(&self) -> Millis {
        self.trouble
    }

    /// Returns the part of that sum which is over.
    pub fn trouble_until(&self, now: Millis) -> Millis {
        self.trouble.since(self.paused_until.since(now))
    }

    /// Returns whether the endpoints' last answer was a refusal.
    pub fn is_failing(&self) -> bool {
        self.pause > Millis(0)
    }

    pub fn on_taken(&mut self) {
        self.pause = Millis(0);
    }

    pub fn on_refused(&mut self, retry_after: Option<Millis>, now: Millis) {
        let since = if self.is_failing() { self.paused_until } else { self.paused_until.max(now) };
        // Requests that were in flight together have failed together.
        if !self.is_paused(now) {
            self.pause = self.pause.times(2).clamp(REPLAY_BACKOFF_FIRST, REPLAY_BACKOFF_MAX);
        }
        let pause = self.pause.max(retry_after.unwrap_or_default().min(RETRY_AFTER_MAX));
        self.paused_until = self.paused_until.max(now.after(pause));
        self.trouble = self.trouble.after(self.paused_until.since(since));
    }

    /// Returns the time for which the endpoints have been throttling.
    pub fn on_throttled(&mut self, retry_after: Option<Millis>, now: Millis) -> Millis {
        self.on_refused(retry_after, now);
        let since = self.throttled.filter(|(_, end)| now <= *end).map_or(now, |(since, _)| since);
        // Some requests are taken at any limit, so one of those does not end the row.
        self.throttled = Some((since, self.paused_until.after(REPLAY_BACKOFF_MAX.times(2))));
        now.since(since)
    }
}
