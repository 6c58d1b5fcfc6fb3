//! State kept between retries of a replayed request: how long an endpoint has denied its source,
//! and the remaining pieces of a split request. All replays of a group run on the same core.
//!
//! # Limits
//!
//! After a 401, 403 or 404, a standby's held samples are given up at once. The promoted source's
//! are given up when its newest credentials fail too, so that a replica can fill in. They are
//! retried for a minute if no replica can, or if another endpoint has accepted the promoted
//! source's.

use std::cell::RefCell;
use std::collections::HashMap;

use crate::base::limits::{REPLAY_DENIED_MAX, RETRY_AFTER_MAX};
use crate::base::source_key::SourceKey;
use crate::base::time::Millis;
use crate::election::source::GroupId;
use crate::upstream::conn::EndpointId;
use crate::upstream::redelivery::Redelivery;

/// State is dropped after this long without a retry. Longer than the longest backoff plus a
/// timeout.
const FORGOTTEN_AFTER: Millis = Millis(2 * RETRY_AFTER_MAX.0);

/// One core's replays that an endpoint has not accepted yet.
#[derive(Default)]
pub struct FailedReplays(RefCell<HashMap<GroupId, FailedReplay>>);

/// One group's retry state for held requests that an endpoint has not accepted yet.
#[derive(Default)]
pub struct FailedReplay {
    last_try: Millis,
    /// The time of the last attempt and what remains to be sent, by endpoint and request digest.
    pub unfinished: HashMap<(EndpointId, u128), (Millis, Redelivery)>,
    /// Times of the first and the latest of consecutive denials.
    denied: HashMap<(EndpointId, SourceKey), (Millis, Millis)>,
}

impl FailedReplay {
    /// Records an attempt, and returns how long the endpoint has denied every request of this
    /// source.
    pub fn record_attempt(
        &mut self,
        source: (EndpointId, SourceKey),
        is_denied: bool,
        now: Millis,
    ) -> Millis {
        if !is_denied {
            self.denied.remove(&source);
            return Millis(0);
        }
        self.forget_old_denials(now);
        let (first, latest) = self.denied.entry(source).or_insert((now, now));
        *latest = now;
        now.since(*first)
    }

    /// Returns the time since which all these endpoints have been denying their source, or `None`
    /// if any of them is not.
    pub fn denied_since(
        &mut self,
        mut sources: impl Iterator<Item = (EndpointId, SourceKey)>,
        now: Millis,
    ) -> Option<Millis> {
        self.forget_old_denials(now);
        sources.try_fold(Millis(0), |since, it| Some(since.max(self.denied.get(&it)?.0)))
    }

    /// Forgets denials that have not recurred lately, so that those of an earlier hand-over do not
    /// count for the current one.
    fn forget_old_denials(&mut self, now: Millis) {
        self.denied.retain(|_, (_, latest)| now.since(*latest) < REPLAY_DENIED_MAX);
    }
}

impl FailedReplays {
    pub fn on_tick_100ms(&self, now: Millis) {
        self.0.borrow_mut().retain(|_, replay| {
            // The ledger may give a request up while the group's other replays go on.
            replay.unfinished.retain(|_, (tried, _)| now.since(*tried) < FORGOTTEN_AFTER);
            now.since(replay.last_try) < FORGOTTEN_AFTER
        });
    }

    /// Runs `change` on the group's retry state, and records `now` as the time of its last attempt.
    pub fn change<T>(
        &self,
        group: GroupId,
        now: Millis,
        change: impl FnOnce(&mut FailedReplay) -> T,
    ) -> T {
        let mut all = self.0.borrow_mut();
        let replay = all.entry(group).or_default();
        replay.last_try = now;
        change(replay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_is_never_retried_is_forgotten_although_its_group_goes_on() {
        let (all, group) = (FailedReplays::default(), GroupId(1));
        let kept = (Millis(0), Redelivery::default());
        all.change(group, Millis(0), |it| it.unfinished.insert((EndpointId(0), 7), kept));
        let left = [1, FORGOTTEN_AFTER.0 - 1, FORGOTTEN_AFTER.0].map(Millis).map(|now| {
            all.on_tick_100ms(now);
            all.change(group, now, |it| it.unfinished.len())
        });
        assert_eq!(left, [1, 1, 0]);
    }

    #[test]
    fn denials_count_from_the_first_in_a_row() {
        let mut replay = FailedReplay::default();
        let tries = [
            (0, true),
            (5_000, true),
            (6_000, false),
            (7_000, true),
            (9_000, true),
            (300_000, true),
        ];
        let denied_for = tries.map(|(now, is_denied)| {
            replay.record_attempt((EndpointId(0), SourceKey(1)), is_denied, Millis(now)).0
        });
        assert_eq!(denied_for, [0, 5_000, 0, 0, 2_000, 0]);
    }

    #[test]
    fn a_source_is_denied_everywhere_since_the_last_endpoint_has_begun_with_that() {
        let (mut replay, both) =
            (FailedReplay::default(), [0, 1].map(|it| (EndpointId(it), SourceKey(1))));
        let mut since = |denying: Option<usize>, now: u64| {
            denying
                .into_iter()
                .for_each(|it| _ = replay.record_attempt(both[it], true, Millis(now)));
            replay.denied_since(both.into_iter(), Millis(now)).map(|it| it.0)
        };
        let seen =
            [since(Some(0), 10), since(Some(1), 20), since(Some(0), 30), since(None, 300_000)];
        assert_eq!(seen, [None, Some(20), Some(20), None]);
    }
}
