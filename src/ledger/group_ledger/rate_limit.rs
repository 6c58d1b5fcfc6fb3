//! Ends a hand-over under a rate limit that lasts.
//!
//! A sender gets 503 for a 429 [while its samples are fresh](crate::upstream::outcome), and then
//! drops them. So it stays about a minute behind. Held samples have no such end. At a failover there
//! is a minute of them, and a storage that takes 80 % of the rate would never work that off.
//!
//! So once a limit has lasted for a minute, and unless the senders retry a 429 themselves:
//!
//! * a hand-over's samples are given up if they get a 429 at a minute's age, as their sender would;
//! * the promoted source keeps the requests that would queue behind those. What we acknowledge to
//!   it is retried for good, so the backlog would only be renewed.
//!
//! A standby's sample that is given up leaves its round open, since the promoted source may have one there.
//!
//! With several direct endpoints, the healthy ones would wait for either. There the minute is 15 s,
//! and the promoted source's held samples are given up like a hand-over's.

use crate::base::time::{Millis, UnixMillis};
use crate::ledger::group_ledger::{Answer, Batch, GroupLedger, LimitKind, time_of};
use crate::ledger::state::held::{RetryCause, State};
use crate::ledger::state::sources::Slot;
use crate::upstream::outcome::RETRIED_AGE_MAX;
use crate::wire::remote_write::samples::Sample;

impl GroupLedger {
    /// Returns the time from which the age of a waiting sender's samples counts. Samples from the
    /// future have none, since they would not age.
    pub fn scraped_at(&self, batch: &Batch) -> Option<UnixMillis> {
        let time = self.held[batch.index].oldest_scraped.unwrap_or(batch.forwarded?.position);
        Some(UnixMillis(time)).filter(|it| it.before(RETRIED_AGE_MAX).0 < self.present)
    }

    /// Returns whether this answer ends the retries of a held batch.
    pub fn is_given_up_at_limit(&self, batch: &Batch, answer: Answer, now: Millis) -> bool {
        let Answer::Throttled { quota: LimitKind::Rate, .. } = answer else { return false };
        let request = &self.held[batch.index];
        let is_old = |place: &u32| {
            let time = UnixMillis(request.samples[*place as usize].time);
            time.after(self.rate_limit.age_max()).0 <= self.present
        };
        let delays_others = self.rate_limit.direct_endpoints > 1
            && batch.forwarded.is_none()
            && self.is_leading_source(request.source);
        (request.is_handed_over || delays_others)
            && self.is_limit_lasting(request.source, now)
            && batch.places.iter().all(is_old)
    }

    /// Returns whether a limit has lasted, and this source would drop a request after a 429. A standby
    /// has never had one, so its replicas show what it would do.
    pub(super) fn is_limit_lasting(&self, source: Slot, now: Millis) -> bool {
        let mut replicas = self.sources[source].replicas.iter().copied().chain([source]);
        self.rate_limit.is_lasting(now)
            && !replicas.any(|it| self.sources[it].retries.retries_after_429())
    }

    /// Returns whether a request would queue behind a hand-over's samples that a lasting limit holds
    /// back.
    pub(super) fn is_behind_limit(&self, source: Slot, samples: &[Sample], now: Millis) -> bool {
        let is_behind = |sample: &Sample| {
            let index = self.table.find(sample.series)?;
            let link = self.first_refused(index, self.table[index].held)?;
            let (held, request) = (&self.held[link], &self.held[link.request]);
            Some(
                held.state == State::Refused(RetryCause::Throttled)
                    && held.time < time_of(sample)
                    && request.source == source
                    && request.is_handed_over,
            )
        };
        self.refused > 0
            && self.rate_limit.direct_endpoints == 1
            && self.is_limit_lasting(source, now)
            && samples.iter().any(|it| is_behind(it) == Some(true))
    }
}
