//! Decides whether a sender gets 503 in place of a rate limit's 429.
//!
//! Prometheus drops a request on a 429, and keeps it on a 503. Most rate limits pass within seconds,
//! so the 503 saves those rounds. Under a limit that lasts, the sender would fall behind for ever,
//! and no fresh sample would be stored. So it gets the 429 once its samples are a minute old.
//!
//! The ledger sees such a 503 as a failure like any other.

use crate::base::time::{Millis, UnixMillis};
use crate::ledger::group_ledger::{Answer, Batch, GroupLedger, LimitKind};

/// The age up to which samples are worth a retry: alerts commonly tolerate a minute's delay.
const RETRIED_AGE_MAX: Millis = Millis(60_000);
/// The shortest pause that `Retry-After` can ask for.
const PAUSE_MIN: Millis = Millis(1_000);

impl GroupLedger {
    /// Returns the time before which the sender must retry this batch, if it is to keep it.
    pub fn retry_deadline(&self, batch: &Batch) -> Option<UnixMillis> {
        let time = self.held[batch.index].oldest_scraped.unwrap_or(batch.forwarded?.position);
        // Samples from the future would not age.
        let is_current = UnixMillis(time).before(RETRIED_AGE_MAX).0 < self.present;
        is_current.then(|| UnixMillis(time).after(RETRIED_AGE_MAX))
    }
}

impl Answer {
    /// Turns a rate limit into a failure, if its retry would come before the deadline.
    #[must_use]
    pub fn for_sender(self, retry_deadline: Option<UnixMillis>, now: UnixMillis) -> Answer {
        let Answer::Throttled { retry_after, quota: LimitKind::Rate } = self else { return self };
        let pause = retry_after.unwrap_or_default().max(PAUSE_MIN);
        match Some(now.after(pause)) < retry_deadline {
            true => Answer::Failed { retry_after: Some(pause) },
            false => self,
        }
    }
}
