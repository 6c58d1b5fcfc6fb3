//! Backoff for sending a group's held samples after a 5xx or 429, and how long errors have lasted.

use crate::base::limits::{REPLAY_BACKOFF_FIRST, REPLAY_BACKOFF_MAX, RETRY_AFTER_MAX};
use crate::base::time::Millis;

#[derive(Debug, Default)]
pub struct Backoff {
    pause: Millis,
    paused_until: Millis,
    /// Time of the first error since the endpoints last accepted a request.
    failing_since: Option<Millis>,
    /// Time of the first 429 in a streak, and the time until which another 429 extends the streak.
    throttled: Option<(Millis, Millis)>,
}

impl Backoff {
    pub fn is_paused(&self, now: Millis) -> bool {
        now < self.paused_until
    }

    /// Returns whether the endpoints' last response was a retryable error.
    pub fn is_failing(&self) -> bool {
        self.failing_since.is_some()
    }

    /// Returns how long every request to the endpoints has been failing.
    pub fn failing_for(&self, now: Millis) -> Option<Millis> {
        self.failing_since.map(|since| now.since(since))
    }

    /// Like [`Backoff::is_failing`], and also true between the 429s of a rate limit.
    pub fn is_refusing(&self, now: Millis) -> bool {
        self.is_failing() || self.throttled_for(now).is_some()
    }

    /// Returns the time for which the endpoints have been throttling.
    pub fn throttled_for(&self, now: Millis) -> Option<Millis> {
        self.throttled.filter(|(_, end)| now <= *end).map(|(since, _)| now.since(since))
    }

    pub fn on_taken(&mut self) {
        (self.pause, self.failing_since) = (Millis(0), None);
    }

    pub fn on_refused(&mut self, retry_after: Option<Millis>, now: Millis) {
        self.failing_since.get_or_insert(now);
        // Requests that were in flight together have failed together.
        if !self.is_paused(now) {
            self.pause = self.pause.times(2).clamp(REPLAY_BACKOFF_FIRST, REPLAY_BACKOFF_MAX);
        }
        let pause = self.pause.max(retry_after.unwrap_or_default().min(RETRY_AFTER_MAX));
        self.paused_until = self.paused_until.max(now.after(pause));
    }

    pub fn on_throttled(&mut self, retry_after: Option<Millis>, now: Millis) {
        // A sender that drops throttled requests does not back off, and its 429s must not postpone
        // the held requests forever.
        if !self.is_paused(now) || self.throttled_for(now).is_none() {
            self.on_refused(retry_after, now);
        }
        let since = now.since(self.throttled_for(now).unwrap_or_default());
        // Some requests get through any rate limit, so a single success does not end the streak.
        self.throttled = Some((since, self.paused_until.after(REPLAY_BACKOFF_MAX.times(2))));
    }
}
