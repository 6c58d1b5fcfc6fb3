//! How far a source has come.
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
//! The samples that a source had when it was last told to retry are its *backlog*.
//!
//! A request's *position* is the time that its remote-write shard has reached. Unlike the request's
//! oldest sample, it is not affected by a few old timestamps.

use std::collections::{BTreeMap, VecDeque};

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

/// Tracks how far a source is behind.
#[derive(Debug, Default)]
pub struct Backlog {
    /// The lowest timestamp that a shard had reached in the previous minute-long period; then the
    /// start of the current period, and the lowest such timestamp in it.
    slowest: (Option<i64>, Option<(Millis, i64)>),
    /// Wall-clock time of the last delay. Older samples count as backlog.
    backlog_until: Option<i64>,
    /// When new samples last arrived or were stored, on the [clock that an outage stops](super::outage).
    pub advanced_at: Millis,
}

impl Backlog {
    /// Records that the source was told to retry a request.
    pub fn on_told_to_retry(&mut self, present: i64) {
        self.backlog_until = Some(present);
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
