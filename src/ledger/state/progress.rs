//! How far a source has come, and why it is behind.
//!
//! # Watermark
//!
//! A source's watermark is the oldest timestamp in its recent requests.
//!
//! Nothing identifies the remote-write shard that a request comes from. So a request holds the
//! watermark back until every shard has had time to push again. During a catch-up that delay would
//! use up most of each window, so there a request counts only until its last active series arrives
//! again, which shows that its shard has moved on.
//!
//! # Backlog
//!
//! A source may be behind because of the endpoints, or for reasons of its own.
//!
//! After an hour's outage a standby has an hour of samples in its WAL, which may fill an hour that
//! the promoted source has lost. The wait for that standby must outlast `--hold-window`. A standby
//! on a slow link can be an hour behind too, but waiting for it would only delay the promoted
//! source.
//!
//! The wait for a backlog is extended when the ledger accepts new samples of it. A refused request
//! extends it too, if held samples wait for the endpoints or for the leader, or if new samples of any
//! backlog were accepted within the last window. So retries alone prolong no wait by more than a
//! window, and a held sample and the request that it blocks cannot wait for each other forever.
//!
//! A request's *position* is the time that its remote-write shard has reached. Unlike the request's
//! oldest sample, it is not affected by a few old timestamps.

use std::collections::{BTreeMap, VecDeque};

use crate::base::limits::SENDER_BACKOFF_MAX;
use crate::base::time::Millis;
use crate::ledger::state::link::SeriesIndex;

/// Every shard with data to send pushes within this time, including batching delay or backoff.
const SHARD_PUSH_PERIOD_MAX: Millis = Millis(10_000);
/// Backlog requests tracked individually. Further ones count for the whole of [`SHARD_PUSH_PERIOD_MAX`].
const BACKLOG_REQUESTS_MAX: usize = 4096;

/// One of the last samples of a [backlog](crate::ledger::state::progress) request, as series and
/// timestamp. A newer sample of that series shows that the sender's shard has moved on.
pub type Tail = (SeriesIndex, i64);

/// Tracks the oldest timestamp in a source's recent requests, to show how far all its shards are.
#[derive(Debug)]
pub struct Watermark {
    /// The arrival time and oldest timestamp of recent requests. Both ascend.
    pushed: VecDeque<(Millis, i64)>,
    /// The arrival time of each recent backlog request, keyed by its oldest timestamp.
    backlog_requests: BTreeMap<(i64, Tail), Millis>,
    /// The oldest timestamp of each unanswered request, which blocks its shard.
    unanswered: Vec<i64>,
    /// The watermark: the minimum over the three collections above.
    time: i64,
    /// The end of the last pause of more than [`SHARD_PUSH_PERIOD_MAX`], and `time` before that.
    resumed: (Millis, i64),
}

impl Watermark {
    pub const NONE: Watermark = Watermark {
        pushed: VecDeque::new(),
        backlog_requests: BTreeMap::new(),
        unanswered: Vec::new(),
        time: i64::MIN,
        resumed: (Millis(0), i64::MIN),
    };

    /// Returns `i64::MIN` before the first request.
    pub fn time(&self) -> i64 {
        self.time
    }

    pub fn on_push(&mut self, time: i64, tail: Option<Tail>, now: Millis) {
        self.forget(now, |_, _| false);
        if self.pushed.is_empty() && self.backlog_requests.is_empty() {
            self.resumed = (now, self.time);
        }
        if let Some(tail) = tail.filter(|_| self.backlog_requests.len() < BACKLOG_REQUESTS_MAX) {
            self.backlog_requests.insert((time, tail), now);
        } else {
            while self.pushed.back().is_some_and(|(_, later)| *later >= time) {
                self.pushed.pop_back();
            }
            self.pushed.push_back((now, time));
        }
        let pushed = self.pushed.front().map(|(_, time)| time);
        let backlog_requests = self.backlog_requests.keys().next().map(|(time, _)| time);
        let all = self.unanswered.iter().chain(pushed).chain(backlog_requests);
        self.time = all.fold(time, |all, one| all.min(*one));
    }

    /// Forgets requests that no longer count. The watermark moves only with the next push.
    pub fn forget(&mut self, now: Millis, is_over: impl Fn(i64, Tail) -> bool) {
        while self.pushed.front().is_some_and(|(at, _)| now.since(*at) > SHARD_PUSH_PERIOD_MAX) {
            self.pushed.pop_front();
        }
        while let Some(first) = self.backlog_requests.first_entry()
            && (now.since(*first.get()) > SHARD_PUSH_PERIOD_MAX
                || is_over(first.key().0, first.key().1))
        {
            first.remove();
        }
    }

    /// Holds the watermark at `time` until the forwarded request is answered.
    pub fn on_forwarded(&mut self, time: i64) {
        self.unanswered.push(time);
    }

    pub fn on_answered(&mut self, time: i64, tail: Option<Tail>, now: Millis) {
        if let Some(place) = self.unanswered.iter().position(|it| *it == time) {
            self.unanswered.swap_remove(place);
        }
        self.on_push(time, tail, now);
    }

    /// Returns whether every remote-write shard has had time to push since the source's last pause.
    pub fn are_all_shards_back(&self, now: Millis) -> bool {
        now.since(self.resumed.0) >= SHARD_PUSH_PERIOD_MAX
    }

    /// Returns the time by which all shards will have pushed after a pause, since the first shard
    /// to resume may be far ahead. `None` if `required_watermark` was passed before the pause.
    pub fn all_shards_due(&self, required_watermark: i64) -> Option<Millis> {
        let (resumed, before) = self.resumed;
        (before <= required_watermark).then(|| resumed.after(SHARD_PUSH_PERIOD_MAX))
    }
}

/// Every shard of a source pushes within this time, even after vmagent's longest backoff.
const SHARDS_PUSH_WITHIN: Millis = Millis(60_000);

/// Tracks how far a source is behind and why, to decide how long other samples wait for it.
#[derive(Debug, Default)]
pub struct Backlog {
    /// The lowest timestamp that a shard had reached in the previous minute-long period; then the
    /// start of the current period, and the lowest such timestamp in it.
    slowest: (Option<i64>, Option<(Millis, i64)>),
    /// Wall-clock time of the last delay. Older samples count as backlog.
    backlog_until: Option<i64>,
    /// The deadline of the wait for each delayed request, and its position. Both ascend.
    delays: VecDeque<(Millis, i64)>,
    /// Since when all of the source's samples have been older than the window, without any delay
    /// caused by the endpoints.
    lags_since: Option<Millis>,
    /// The source was asked to retry, and has neither pushed nor been declared lost since.
    is_retry_expected: bool,
}

impl Backlog {
    /// Records a request that was refused because the endpoints are failing or catching up. Its
    /// retry is awaited until `due`.
    pub fn on_delayed(&mut self, position: i64, present: i64, due: Millis) {
        (self.backlog_until, self.is_retry_expected) = (Some(present), true);
        self.await_next(position, due);
    }

    /// Records the timestamp that a shard has reached with a request of new samples, accepted or
    /// not.
    pub fn on_position(&mut self, position: i64, now: Millis) {
        self.slowest = match self.slowest {
            (before, Some((began, slowest))) if now.since(began) < SHARDS_PUSH_WITHIN => {
                (before, Some((began, slowest.min(position))))
            }
            (_, last) => (last.map(|(_, slowest)| slowest), Some((now, position))),
        };
        if self.is_backlog(position) {
            self.lags_since = None;
        }
    }

    /// Returns whether a request at this position has had to wait for the endpoints.
    pub fn is_backlog(&self, position: i64) -> bool {
        Some(position) < self.backlog_until
    }

    /// Returns the position of the source's slowest shard, as of a minute or two ago.
    pub fn slowest_position(&self) -> Option<i64> {
        let (before, last) = self.slowest;
        last.map(|(_, slowest)| slowest.min(before.unwrap_or(slowest)))
    }

    /// Awaits the request that continues from this position until `due`.
    pub fn await_next(&mut self, position: i64, due: Millis) {
        while self.delays.back().is_some_and(|(_, later)| *later >= position) {
            self.delays.pop_back();
        }
        self.delays.push_back((due, position));
        self.lags_since = None;
    }

    /// Records a request. `is_late` means that even the source's newest sample is older than the
    /// window.
    pub fn on_request(&mut self, is_late: bool, now: Millis) {
        while self.delays.front().is_some_and(|(due, _)| *due <= now) {
            self.delays.pop_front();
        }
        self.is_retry_expected = false;
        self.lags_since = is_late.then(|| self.lags_since.unwrap_or(now));
    }

    /// Records that the source was declared lost. A source that comes back gets a new window to
    /// catch up.
    pub fn on_lost(&mut self) {
        (self.lags_since, self.is_retry_expected) = (None, false);
    }

    /// Returns the deadline for samples up to `time`, if the endpoints have kept the source from
    /// sending them.
    pub fn awaited_until(&self, time: i64, now: Millis) -> Option<Millis> {
        let earlier = self.delays.partition_point(|(_, position)| *position <= time);
        let (due, _) = *self.delays.get(earlier.checked_sub(1)?)?;
        // The election may take longer than a window to declare a hanging source lost.
        Some(due)
            .filter(|due| now < *due)
            .or(self.is_retry_expected.then(|| now.after(SENDER_BACKOFF_MAX)))
    }

    /// Returns false if [`Backlog::awaited_until`] would return `None` for every time.
    pub fn may_be_awaited(&self) -> bool {
        !self.delays.is_empty()
    }

    /// Returns whether the source has had a whole window to catch up, and has not.
    pub fn lags(&self, window: Millis, now: Millis) -> bool {
        self.lags_since.is_some_and(|since| now.since(since) >= window)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_of_a_backlog_beyond_the_bound_count_for_the_whole_time() {
        let mut front = Watermark::NONE;
        let push = |front: &mut Watermark, time: i64, now: Millis| {
            front.on_push(time, Some((SeriesIndex::NONE, time)), now);
        };
        (0..2 * BACKLOG_REQUESTS_MAX as i64).for_each(|time| push(&mut front, time, Millis(0)));
        assert_eq!((front.time(), front.backlog_requests.len()), (0, BACKLOG_REQUESTS_MAX));
        for (now, time) in [
            (SHARD_PUSH_PERIOD_MAX, BACKLOG_REQUESTS_MAX as i64),
            (Millis(SHARD_PUSH_PERIOD_MAX.0 + 1), 1_000_000),
        ] {
            front.forget(now, |_, _| true);
            push(&mut front, 1_000_000, now);
            assert_eq!(front.time(), time);
        }
    }
}
