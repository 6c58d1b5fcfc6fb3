//! Tracks whether a source is behind because of the endpoints, or for reasons of its own.
//!
//! After an hour's outage a standby has an hour of samples in its WAL, which may fill an hour that
//! the promoted source has lost. The wait for that standby must outlast `--hold-window`. A standby
//! on a slow link can be an hour behind too, but waiting for it would only delay the promoted
//! source.
//!
//! A request's *position* is the time that its remote-write shard has reached. Unlike the request's
//! oldest sample, it is not affected by a few old timestamps.

use std::collections::VecDeque;

use crate::base::limits::SENDER_BACKOFF_MAX;
use crate::base::time::Millis;

/// Every shard of a source pushes within this time, even after vmagent's longest backoff.
const SHARDS_PUSH_WITHIN: Millis = Millis(60_000);

#[derive(Debug, Default)]
pub struct Backlog {
    /// The earliest position in the previous period, and the current period's start and earliest
    /// one.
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

    /// Records a request with new samples. If it is backlog, the next is awaited until `due`.
    pub fn on_progress(&mut self, position: i64, due: Millis, now: Millis) {
        self.slowest = match self.slowest {
            (before, Some((began, slowest))) if now.since(began) < SHARDS_PUSH_WITHIN => {
                (before, Some((began, slowest.min(position))))
            }
            (_, last) => (last.map(|(_, slowest)| slowest), Some((now, position))),
        };
        if self.is_backlog(position) {
            self.await_next(position, due);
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

    fn await_next(&mut self, position: i64, due: Millis) {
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

    /// A source that comes back gets a new window to catch up.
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
