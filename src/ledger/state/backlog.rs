//! The backlog of a source: whether it is behind because of the endpoints, or by itself.
//!
//! After an hour's outage a standby has an hour of samples in its WAL, and they may fill an hour that the
//! promoted source has lost. The wait for that standby must outlast `--hold-window`. A standby on a slow line is
//! an hour behind too, and waiting for it would only delay the promoted source.
//!
//! A request's *position* is the time that its shard has reached. Unlike its oldest sample, it is not moved by a few
//! old timestamps.

use std::collections::VecDeque;

use crate::base::limits::SENDER_BACKOFF_MAX;
use crate::base::time::Millis;

/// Each shard of a source pushes within this time, also after the longest pause of a vmagent.
const SHARDS_PUSH_WITHIN: Millis = Millis(60_000);

#[derive(Debug, Default)]
pub struct Backlog {
    /// The earliest position in the span before this one, and in this one with its begin.
    slowest: (Option<i64>, Option<(Millis, i64)>),
    /// The wall clock at the last delay. Older samples have piled up behind it.
    piled_until: Option<i64>,
    /// The positions of delayed requests, each with the end of the wait that it earns. Both ascend.
    delays: VecDeque<(Millis, i64)>,
    /// Since then all of the source's samples have been older than the window, and nothing has delayed it.
    lags_since: Option<Millis>,
    /// The source was told to try again, and has been neither heard nor lost since.
    is_due_back: bool,
}

impl Backlog {
    /// A request was refused because the endpoints fail or are catching up. It is awaited until `due`.
    pub fn on_delayed(&mut self, position: i64, present: i64, due: Millis) {
        (self.piled_until, self.is_due_back) = (Some(present), true);
        self.await_next(position, due);
    }

    /// A request has brought new samples. If it is of the backlog, the next one is awaited until `due`.
    pub fn on_progress(&mut self, position: i64, due: Millis, now: Millis) {
        self.slowest = match self.slowest {
            (before, Some((began, slowest))) if now.since(began) < SHARDS_PUSH_WITHIN => {
                (before, Some((began, slowest.min(position))))
            }
            (_, last) => (last.map(|(_, slowest)| slowest), Some((now, position))),
        };
        if self.has_piled_up(position) {
            self.await_next(position, due);
        }
    }

    /// Returns whether a request at this position has had to wait for the endpoints.
    pub fn has_piled_up(&self, position: i64) -> bool {
        Some(position) < self.piled_until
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

    /// A request has come. `is_late`: even the source's newest sample is older than the window.
    pub fn on_request(&mut self, is_late: bool, now: Millis) {
        while self.delays.front().is_some_and(|(due, _)| *due <= now) {
            self.delays.pop_front();
        }
        self.is_due_back = false;
        self.lags_since = is_late.then(|| self.lags_since.unwrap_or(now));
    }

    /// A source that comes back gets a new window to catch up.
    pub fn on_lost(&mut self) {
        (self.lags_since, self.is_due_back) = (None, false);
    }

    /// Returns the end of the wait for samples up to `time`, if the endpoints have kept the source from sending them.
    pub fn awaited_until(&self, time: i64, now: Millis) -> Option<Millis> {
        let earlier = self.delays.partition_point(|(_, position)| *position <= time);
        let (due, _) = *self.delays.get(earlier.checked_sub(1)?)?;
        // The election may take longer than a window to lose a source that hangs.
        Some(due)
            .filter(|due| now < *due)
            .or(self.is_due_back.then(|| now.after(SENDER_BACKOFF_MAX)))
    }

    /// Returns false if the source is not awaited for any time.
    pub fn may_be_awaited(&self) -> bool {
        !self.delays.is_empty()
    }

    /// Returns whether the source has had a whole window to catch up, and has not.
    pub fn lags(&self, window: Millis, now: Millis) -> bool {
        self.lags_since.is_some_and(|since| now.since(since) >= window)
    }
}
