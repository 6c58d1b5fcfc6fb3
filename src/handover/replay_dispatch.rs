//! The requests of a replay that go out now, and the tries of each.
//!
//! A source sends with many shards at once, and a distant endpoint answers each request after tens of milliseconds. One
//! by one, a replay would take far longer than the time that it bridges. So requests without a common series go out side
//! by side. The sources were told that these requests are safe: each is tried until the endpoint has answered for good.

use std::collections::VecDeque;

use crate::base::limits::{REPLAY_BACKOFF_FIRST, REPLAY_BACKOFF_MAX, REPLAY_IN_FLIGHT_MAX};
use crate::base::time::Millis;
use crate::wire::remote_write::series_set::SeriesSet;
use crate::wire::remote_write::write_request::WriteRequest;

/// A shorter replay needs only one connection.
const WIDENS_AFTER: Millis = Millis(1_000);
/// Later answers mean that requests wait for each other at the endpoint. More of them would run into the timeout.
const QUICK_ANSWER_MAX: Millis = Millis(2_000);

/// Number of a replayed request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplayId(u64);

#[derive(Debug)]
pub struct ReplayedRequest {
    pub request: WriteRequest,
    /// Number of samples and histograms.
    pub points: u64,
    pub series: SeriesSet,
}

impl ReplayedRequest {
    /// A request that goes out alone, and whose samples are not counted.
    pub fn unread(request: WriteRequest) -> ReplayedRequest {
        ReplayedRequest { request, points: 0, series: SeriesSet::Unknown }
    }
}

#[derive(Debug)]
struct Attempt {
    id: ReplayId,
    replayed: ReplayedRequest,
    began: Millis,
    /// The pause before the last try. `None`: no try has failed.
    backoff: Option<Millis>,
    /// The time of the next try. `None`: one is in flight.
    due: Option<Millis>,
}

#[derive(Debug, Default)]
pub struct ReplayDispatch {
    waiting: VecDeque<ReplayedRequest>,
    /// No two of these have a common series.
    under_way: Vec<Attempt>,
    last_id: ReplayId,
    began: Option<Millis>,
    /// Number of requests that may be under way beside the first.
    further_max: usize,
}

impl ReplayDispatch {
    pub fn push(&mut self, replayed: ReplayedRequest) {
        self.waiting.push_back(replayed);
    }

    pub fn retain_waiting(&mut self, mut stays: impl FnMut(&WriteRequest) -> bool) {
        self.waiting.retain(|it| stays(&it.request));
    }

    /// Ends this replay. Requests that wait for another try go out first in the next one.
    pub fn interrupt(&mut self) {
        for attempt in self.under_way.extract_if(.., |it| it.due.is_some()) {
            self.waiting.push_front(attempt.replayed);
        }
        (self.began, self.further_max) = (None, 0);
    }

    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub fn has_under_way(&self) -> bool {
        !self.under_way.is_empty()
    }

    pub fn has_failed(&self) -> bool {
        self.under_way.iter().any(|it| it.backoff.is_some())
    }

    /// The first waiting request, if it may go out now.
    pub fn poll_next(&mut self, now: Millis) -> Option<(ReplayId, WriteRequest)> {
        let series = &self.waiting.front()?.series;
        if self.under_way.len() > self.further_max
            || self.has_failed()
            || self.under_way.iter().any(|it| it.replayed.series.overlaps(series))
        {
            return None;
        }
        let replayed = self.waiting.pop_front()?;
        self.began.get_or_insert(now);
        self.last_id.0 += 1;
        let (id, request) = (self.last_id, replayed.request.clone());
        self.under_way.push(Attempt { id, replayed, began: now, backoff: None, due: None });
        Some((id, request))
    }

    /// A request whose next try is due.
    pub fn poll_retry(&mut self, now: Millis) -> Option<(ReplayId, WriteRequest)> {
        let attempt = self.under_way.iter_mut().find(|it| it.due.is_some_and(|due| now >= due))?;
        attempt.due = None;
        Some((attempt.id, attempt.replayed.request.clone()))
    }

    /// Takes so many samples off a request, because the endpoint does not take them.
    pub fn on_dropped(&mut self, id: ReplayId, samples: u64) {
        if let Some(attempt) = self.under_way.iter_mut().find(|it| it.id == id) {
            attempt.replayed.points = attempt.replayed.points.saturating_sub(samples);
        }
    }

    pub fn on_failed(&mut self, id: ReplayId, now: Millis) {
        let Some(attempt) = self.under_way.iter_mut().find(|it| it.id == id) else { return };
        let longer = |pause: Millis| pause.times(2).min(REPLAY_BACKOFF_MAX);
        let pause = attempt.backoff.map_or(REPLAY_BACKOFF_FIRST, longer);
        (attempt.backoff, attempt.due) = (Some(pause), Some(now.after(pause)));
        self.further_max /= 2;
    }

    /// The endpoint has answered for good. Returns the number of samples and histograms.
    pub fn on_answered(&mut self, id: ReplayId, now: Millis) -> u64 {
        let Some(place) = self.under_way.iter().position(|it| it.id == id) else { return 0 };
        let attempt = self.under_way.remove(place);
        if now.since(attempt.began) > QUICK_ANSWER_MAX {
            self.further_max /= 2;
        } else if self.began.is_some_and(|began| now.since(began) >= WIDENS_AFTER) {
            self.further_max = (self.further_max + 1).min(REPLAY_IN_FLIGHT_MAX - 1);
        }
        attempt.replayed.points
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::remote_write::protocol::Protocol;

    /// Requests that hold one of so many series each, in turn.
    fn dispatch(requests: u64, series: u64) -> ReplayDispatch {
        let mut dispatch = ReplayDispatch::default();
        for number in 0..requests {
            let request = WriteRequest::new(number.to_string().into_bytes(), 0, Protocol::V1);
            let series = SeriesSet::of(vec![number % series]);
            dispatch.push(ReplayedRequest { request, points: 1, series });
        }
        dispatch
    }

    /// Returns the duration of the replay, and the most requests in flight. `answered_at` gets the time of sending.
    fn run(mut dispatch: ReplayDispatch, mut answered_at: impl FnMut(u64) -> u64) -> (u64, usize) {
        let (mut in_flight, mut now, mut most) = (VecDeque::new(), 0, 0);
        loop {
            while let Some((id, _)) = dispatch.poll_next(Millis(now)) {
                in_flight.push_back((id, answered_at(now)));
            }
            most = most.max(in_flight.len());
            let Some((id, at)) = in_flight.pop_front() else { return (now, most) };
            now = at;
            assert_eq!(dispatch.on_answered(id, Millis(now)), 1);
        }
    }

    #[test]
    fn a_distant_endpoint_gets_requests_side_by_side_unless_they_share_a_series() {
        let (duration, most) = run(dispatch(1_000, 750), |now| now + 100);
        assert!(duration < 4_000 && most == REPLAY_IN_FLIGHT_MAX, "{duration} ms, {most}");
        assert_eq!(run(dispatch(1_000, 3), |now| now + 100).1, 3);
        assert_eq!(run(dispatch(1_000, 1), |now| now + 100), (100_000, 1));
    }

    #[test]
    fn an_endpoint_that_takes_one_request_at_a_time_is_not_overrun() {
        let mut free_at = 0;
        let (duration, _) = run(dispatch(200, 200), |now| {
            free_at = free_at.max(now) + 600;
            assert!(free_at - now < 5_000, "at {now}");
            free_at
        });
        assert_eq!(duration, 120_000);
    }

    #[test]
    fn a_failed_request_holds_up_the_next_and_goes_first_in_another_replay() {
        let mut dispatch = ReplayDispatch { further_max: 8, ..dispatch(3, 3) };
        let (id, _) = dispatch.poll_next(Millis(0)).expect("it is the first");
        dispatch.on_failed(id, Millis(0));
        assert!(dispatch.poll_next(Millis(0)).is_none());
        dispatch.interrupt();
        assert_eq!(dispatch.poll_next(Millis(0)).expect("it waits again").1.body(), b"0");
    }

    #[test]
    fn the_pauses_between_tries_double_up_to_a_bound() {
        let mut dispatch = dispatch(1, 1);
        let (id, _) = dispatch.poll_next(Millis(0)).expect("it is the first");
        for pause in [30, 60, 120, 240, 480, 960, 1_920, 3_840, 5_000, 5_000] {
            dispatch.on_failed(id, Millis(0));
            assert!(dispatch.poll_retry(Millis(pause - 1)).is_none());
            assert!(dispatch.poll_retry(Millis(pause)).is_some());
        }
    }
}
