//! Tells an outage of the endpoints from a request that they refuse, and stops the clock of all
//! waits during an outage.
//!
//! Both look like a 5xx. So an outage begins only with the *first* failure of a request that the
//! promoted source depends on, and any success ends it. Retries of a request that fails for ever
//! therefore stop the clock once, until the next success.
//!
//! If everything else waits, no success can come. So after each [`FAILING_TOLERATED`] of failures, one
//! series of the promoted source is sent as a *probe*. Probing with a whole request would be
//! simpler. But if the endpoints return between the failure and the probe, the probe's series lose
//! their fills.
//!
//! A group of 1.5 million series holds 750 requests for each round. Retrying each every 5 s would keep
//! a core busy, and flood a storage that is down. So in an outage the retries take turns, at
//! [`RETRIED_SAMPLES_PER_MS`]. The first success ends the outage, and with it the wait for a turn.
//!
//! # Limits
//!
//! If an outage ends just as a probe is sent, the probe's series loses its waiting fills.

use crate::base::limits::SENDER_LAG_MAX;
use crate::base::time::Millis;

/// How long failing requests hold up the promoted source before it tries for itself. A probe, the
/// retries before and after it and a backoff fit into the 20 s that a disturbance may cost.
pub const FAILING_TOLERATED: Millis = Millis(7_000);

/// The rate of a group's retries in an outage: five requests of a Prometheus a second.
pub const RETRIED_SAMPLES_PER_MS: usize = 10;
/// The longest pause between two turns, so that a large request does not hide the end of an outage.
const TURN_MAX: Millis = Millis(250);

/// The recent responses of the endpoints, and the time that a group has spent in outages.
#[derive(Debug, Default)]
pub struct Outage {
    /// The time of the last failure, while an outage lasts.
    failed_at: Option<Millis>,
    /// The time of the first failure of any request since the last success.
    failing_since: Option<Millis>,
    /// When the endpoints last took a request.
    taken_at: Option<Millis>,
    probed_at: Millis,
    /// The last turn that was given out in this outage.
    last_turn: Millis,
    ticked_at: Millis,
    stopped: Millis,
}

impl Outage {
    pub fn is_ongoing(&self) -> bool {
        self.failed_at.is_some()
    }

    /// Returns how long every request has been failing. `None`: the last response was final.
    pub fn failing_for(&self, now: Millis) -> Option<Millis> {
        self.failing_since.map(|since| now.since(since))
    }

    pub fn taken_at(&self) -> Option<Millis> {
        self.taken_at
    }

    /// Returns the length of all outages so far.
    #[inline(always)]
    pub fn stopped(&self) -> Millis {
        self.stopped
    }

    /// Returns the time on the clock that stands still in an outage.
    pub fn clock(&self, now: Millis) -> Millis {
        now.since(self.stopped)
    }

    pub fn begin(&mut self, now: Millis) {
        if self.failed_at.replace(now).is_none() {
            self.last_turn = now;
        }
    }

    /// Returns when a batch of so many samples may be retried, if the outage lasts until then.
    pub fn take_turn(&mut self, samples: usize, now: Millis) -> Millis {
        if !self.is_ongoing() {
            return now;
        }
        let length = Millis((samples / RETRIED_SAMPLES_PER_MS) as u64).min(TURN_MAX);
        self.last_turn = self.last_turn.max(now).after(length);
        self.last_turn
    }

    /// Records a 5xx or a 429 of any request. Returns whether it is time for a probe.
    pub fn on_failed(&mut self, now: Millis) -> bool {
        self.failed_at = self.failed_at.map(|_| now);
        let since = *self.failing_since.get_or_insert(now);
        let is_due = now.since(since.max(self.probed_at)) >= FAILING_TOLERATED;
        if is_due {
            self.probed_at = now;
        }
        is_due
    }

    /// Records a final response from the storage itself.
    pub fn on_taken(&mut self, now: Millis) {
        self.taken_at = Some(now);
        self.end();
    }

    /// Ends the outage. A 401 does only this: it may come from a gateway, whose storage still fails.
    pub fn end(&mut self) {
        (self.failed_at, self.failing_since) = (None, None);
    }

    /// Advances the clock. An outage also ends when nothing is tried any more.
    pub fn on_tick(&mut self, batches_in_flight: usize, now: Millis) {
        self.failed_at.take_if(|at| batches_in_flight == 0 && now.since(*at) > SENDER_LAG_MAX);
        let passed = now.since(std::mem::replace(&mut self.ticked_at, now));
        if self.is_ongoing() {
            self.stopped = self.stopped.after(passed);
        }
    }
}
