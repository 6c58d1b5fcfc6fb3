//! Requests that an endpoint refuses again and again, and the search for what it does not take of
//! them.
//!
//! [`Salvage`] decides what is sent and what is given up. This file remembers which requests need
//! it, and carries it out.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::collections::hash_map::RandomState;
use std::hash::BuildHasher as _;

use crate::base::limits::{REFUSED_SERIES_KNOWN_MAX, SALVAGE_MAX, STUCK_REQUESTS_MAX};
use crate::base::time::{Millis, UnixMillis};
use crate::runtime::clock::Clock;
use crate::upstream::conn::EndpointId;
use crate::wire::remote_write::salvage::{HANG_MIN, PieceAnswer, Salvage, SalvageStep, Salvaged};
use crate::wire::remote_write::series::{SeriesHasher, SeriesId};
use crate::wire::remote_write::write_request::WriteRequest;

/// Tries after which a request may be taken apart.
const TRIES_MIN: u32 = 3;
/// Time in which these tries must have failed: a restart of the endpoint takes about as long.
const FAILED_FOR: Millis = Millis(3_000);
/// A request that has not been tried for so long will not come again.
const FORGOTTEN_AFTER: Millis = Millis(60_000);
/// Time for which a dropped series is dropped at once: longer than the longest search, so that it is still
/// known when the next scrape brings it.
const KNOWN_FOR: Millis = Millis(3_600_000);
/// Shortest time in which a request may be halved, whatever others have taken: a rejected sample must not cost
/// half of it.
const HALVED_MIN: Millis = Millis(2_000);
/// First pause after a search that has found the endpoint down. It doubles up to the longest one.
const DOWN_FIRST: Millis = Millis(5_000);
const DOWN_MAX: Millis = Millis(15_000);

/// Time for which an endpoint that has turned out to be slow gets all of its timeout in a hand-over.
const SLOW_FOR: Millis = Millis(600_000);

/// Shortest time between two log lines about series that are rejected for good.
const REJECTED_TOLD_EVERY: Millis = Millis(60_000);

/// In each period of this length, the requests of hand-overs are taken apart for [`SALVAGE_MAX`] at
/// most: sources wait for them.
const HELD_PERIOD: Millis = Millis(60_000);

/// Refused requests and series of one thread.
pub struct StuckRequests {
    hasher: SeriesHasher,
    failed: RefCell<Vec<FailedRequest>>,
    /// Dropped series, and when.
    known: RefCell<BTreeMap<SeriesId, Millis>>,
    /// The endpoint was down when it was last looked for: no search before this time.
    closed_until: Cell<Millis>,
    down_pause: Cell<Millis>,
    /// Begin of the present period, and the time that hand-overs have used in it.
    held: Cell<(Millis, Millis)>,
    /// End of the last search of a hand-over. Searches that run side by side count once.
    held_until: Cell<Millis>,
    /// Series of hand-overs that an endpoint has hung over, and when that was seen.
    held_hung: RefCell<Vec<(EndpointId, SeriesId, Millis)>>,
    /// The time at which a search after a timeout last found no series at fault.
    was_slow: Cell<Option<Millis>>,
    /// A search has lasted for all of its time. Others need not wait as long for the same part of the
    /// endpoint.
    was_late: Cell<Option<Millis>>,
    /// Time of the last log line about series that were rejected for good.
    rejected_told: Cell<Option<Millis>>,
    /// The endpoint has hung over some of the dropped series.
    has_hung: Cell<bool>,
}

/// A try of a whole request that its sender will repeat, though the endpoint may take others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailedTry {
    /// Answered with a status after which a sender tries again.
    Refused,
    /// The endpoint can't be reached, or has closed the connection in place of an answer, or a proxy in
    /// front says so. Some do that over a request that they can't handle.
    Unavailable,
    TimedOut,
}

impl FailedTry {
    /// To be called with a status after which a sender tries again.
    pub fn of_status(status: u16) -> FailedTry {
        match status {
            502..=504 => FailedTry::Unavailable,
            _ => FailedTry::Refused,
        }
    }

    pub fn of_piece(self) -> PieceAnswer {
        match self {
            FailedTry::Refused => PieceAnswer::Refused,
            FailedTry::Unavailable => PieceAnswer::Unavailable,
            FailedTry::TimedOut => PieceAnswer::TimedOut,
        }
    }
}

struct FailedRequest {
    digest: u128,
    last_try: FailedTry,
    first: Millis,
    last: Millis,
    tries: u32,
}

impl Default for StuckRequests {
    fn default() -> StuckRequests {
        StuckRequests {
            hasher: SeriesHasher::new(RandomState::new().hash_one(0)),
            failed: RefCell::default(),
            known: RefCell::default(),
            closed_until: Cell::new(Millis(0)),
            down_pause: Cell::new(DOWN_FIRST),
            held: Cell::default(),
            held_until: Cell::default(),
            held_hung: RefCell::default(),
            was_slow: Cell::default(),
            was_late: Cell::default(),
            rejected_told: Cell::default(),
            has_hung: Cell::new(false),
        }
    }
}

impl StuckRequests {
    /// The endpoint has taken a whole request.
    pub fn on_taken(&self, request: &WriteRequest) {
        let mut failed = self.failed.borrow_mut();
        if !failed.is_empty() {
            let digest = request.digest();
            failed.retain(|it| it.digest != digest);
        }
    }

    /// A whole request has failed, and its sender tries it again.
    pub fn on_failed(&self, request: &WriteRequest, last_try: FailedTry, now: Millis) {
        let (digest, mut failed) = (request.digest(), self.failed.borrow_mut());
        if let Some(it) = failed.iter_mut().find(|it| it.digest == digest) {
            (it.last, it.tries, it.last_try) = (now, it.tries + 1, last_try);
            return;
        }
        failed.retain(|it| now.since(it.last) < FORGOTTEN_AFTER);
        if failed.len() < STUCK_REQUESTS_MAX {
            failed.push(FailedRequest { digest, last_try, first: now, last: now, tries: 1 });
        }
    }

    /// True if the request has failed for long enough to be taken apart.
    pub fn is_due(&self, request: &WriteRequest, now: impl Fn() -> Millis) -> bool {
        let failed = self.failed.borrow();
        if failed.is_empty() {
            return false;
        }
        let now = now();
        if now < self.closed_until.get() {
            return false;
        }
        let digest = request.digest();
        let has_known = !self.known.borrow().is_empty();
        failed.iter().find(|it| it.digest == digest).is_some_and(|it| {
            match it.last_try {
                // After the first timeout its source has given up too, and would not get the answer.
                FailedTry::TimedOut => it.tries > 1 || self.has_hung.get(),
                FailedTry::Refused | FailedTry::Unavailable => {
                    has_known || it.tries >= TRIES_MIN && now.since(it.first) >= FAILED_FOR
                }
            }
        })
    }

    /// A short wait for a request that has hung before, or has a series that has: its sender waits as long as
    /// we do, and could not wait for the pieces after that. `None`: as configured.
    #[inline]
    pub fn timeout(
        &self,
        request: &WriteRequest,
        decoded_bytes_max: impl FnOnce() -> usize,
        clock: Clock,
    ) -> Option<Millis> {
        let is_well = self.failed.borrow().is_empty() && !self.has_hung.get();
        (!is_well && self.may_hang(request, decoded_bytes_max(), clock)).then_some(HANG_MIN)
    }

    fn may_hang(&self, request: &WriteRequest, decoded_bytes_max: usize, clock: Clock) -> bool {
        let (now, digest) = (clock.now(), request.digest());
        let has_hung =
            |it: &FailedRequest| it.digest == digest && it.last_try == FailedTry::TimedOut;
        let has_known_series = || {
            let times = (now, clock.unix_now());
            let search =
                self.search(request, decoded_bytes_max, Patience::Sender(Millis(0)), times);
            self.has_hung.set(!self.known.borrow().is_empty());
            search.is_some_and(|it| it.has_known_series())
        };
        now >= self.closed_until.get()
            && (self.failed.borrow().iter().any(has_hung)
                || self.has_hung.get() && has_known_series())
    }

    fn search(
        &self,
        request: &WriteRequest,
        decoded_bytes_max: usize,
        patience: Patience,
        (now, unix_now): (Millis, UnixMillis),
    ) -> Option<Salvage> {
        let was_late = self.was_late.get().is_some_and(|late| now.since(late) < KNOWN_FOR);
        let (time, must_end) = match patience {
            Patience::Sender(time) if was_late => (time.min(SALVAGE_MAX), false),
            Patience::Sender(time) => (time, false),
            Patience::AllSources(time, _) => (time, true),
        };
        let left_out = match patience {
            Patience::Sender(_) => Vec::new(),
            Patience::AllSources(_, endpoint) => self.just_hung(endpoint, now),
        };
        let leaves_out = !left_out.is_empty();
        let mut known = self.known.borrow_mut();
        known.retain(|_, dropped| now.since(*dropped) < KNOWN_FOR);
        let known = if leaves_out { left_out } else { known.keys().copied().collect() };
        let (hasher, digest) = (self.hasher.clone(), request.digest());
        let salvage =
            Salvage::new(request.clone(), decoded_bytes_max, hasher, known, time, unix_now)?;
        let salvage = if leaves_out { salvage.without_known() } else { salvage };
        let failed = self.failed.borrow();
        let halves_until = now.after(time.clamp(HALVED_MIN, SALVAGE_MAX));
        let salvage = salvage.halving_until(halves_until);
        let salvage = if must_end { salvage.ending_soon() } else { salvage };
        let Some(failed) = failed.iter().find(|it| it.digest == digest) else {
            return Some(salvage);
        };
        // It may have failed for hours, because the endpoint was down: that tells nothing about its series.
        let tried = now.since(failed.first).min(FAILED_FOR);
        let salvage = salvage.failed_since(Millis(now.0 - tried.0));
        Some(match failed.last_try {
            FailedTry::Refused => salvage,
            FailedTry::Unavailable => salvage.greeting_first(),
            FailedTry::TimedOut => salvage.after_timeout(),
        })
    }

    /// Returns whether a series was dropped for the first time, or rejected for the first time in a
    /// while.
    fn on_found(&self, salvaged: &Salvaged, now: Millis) -> bool {
        self.down_pause.set(DOWN_FIRST);
        let mut known = self.known.borrow_mut();
        let is_told = |told: Millis| now.since(told) < REJECTED_TOLD_EVERY;
        let mut is_news = salvaged.rejected > 0 && !self.rejected_told.get().is_some_and(is_told);
        if is_news {
            self.rejected_told.set(Some(now));
        }
        if salvaged.is_late {
            self.was_late.set(Some(now));
        }
        for id in &salvaged.recovered {
            known.remove(id);
        }
        for id in &salvaged.dropped {
            is_news |= !known.contains_key(id);
            if known.len() < REFUSED_SERIES_KNOWN_MAX {
                // It is to be looked for anew after a while, however often it comes.
                known.entry(*id).or_insert(now);
            }
        }
        is_news
    }

    /// Time that is left for taking the requests of hand-overs apart.
    pub fn held_patience(&self, now: Millis) -> Millis {
        let (began, used) = self.held.get();
        if now.since(began) >= HELD_PERIOD {
            self.held.set((now, Millis(0)));
            return SALVAGE_MAX;
        }
        SALVAGE_MAX.since(used)
    }

    /// A request of a hand-over was taken apart in this time.
    pub fn on_held_sent(&self, from: Millis, now: Millis) {
        let (began, used) = self.held.get();
        let took = now.since(from.max(self.held_until.replace(now)));
        self.held.set((began, used.after(took)));
    }

    pub fn on_held_hung(&self, endpoint: EndpointId, series: &[SeriesId], now: Millis) {
        let known = self.just_hung(endpoint, now);
        let new = series.iter().filter(|id| !known.contains(id));
        self.held_hung.borrow_mut().extend(new.map(|id| (endpoint, *id, now)));
    }

    /// Series that a hand-over does not send to this endpoint for now, in order.
    pub fn just_hung(&self, endpoint: EndpointId, now: Millis) -> Vec<SeriesId> {
        let mut all = self.held_hung.borrow_mut();
        all.retain(|(.., seen)| now.since(*seen) < SALVAGE_MAX);
        all.sort_unstable_by_key(|(_, id, _)| *id);
        all.iter().filter(|(it, ..)| *it == endpoint).map(|(_, id, _)| *id).collect()
    }

    /// True if late answers had nothing to do with certain series lately.
    pub fn is_only_slow(&self, now: Millis) -> bool {
        self.was_slow.get().is_some_and(|at| now.since(at) < SLOW_FOR)
    }

    fn on_down(&self, now: Millis) {
        let pause = self.down_pause.get();
        self.closed_until.set(now.after(pause));
        self.down_pause.set(pause.times(2).min(DOWN_MAX));
    }
}

/// The longest time for which refused series are tried, by who waits for that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Patience {
    Sender(Millis),
    /// A hand-over to this endpoint: it has to end, whatever that costs.
    AllSources(Millis, EndpointId),
}

/// Reasons for which a request was not taken apart to the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Undecided {
    /// The whole request must be tried again.
    Later,
    /// It can't be read, or has no series.
    Unreadable,
}

/// Sends a request in pieces until all of it is stored or given up. `send` gets a piece and its timeout, and
/// returns `None` if this node may not send any more; `pause` returns false if nobody may wait any longer. The
/// second value is a text for the log, if a series was dropped for the first time.
pub async fn take_apart(
    stuck: &StuckRequests,
    request: &WriteRequest,
    decoded_bytes_max: usize,
    patience: Patience,
    clock: Clock,
    pause: impl AsyncFn(Millis) -> bool,
    send: impl AsyncFn(&WriteRequest, Option<Millis>) -> Option<PieceAnswer>,
) -> Result<(Salvaged, Option<String>), Undecided> {
    let times = (clock.now(), clock.unix_now());
    let salvage = stuck.search(request, decoded_bytes_max, patience, times);
    let mut salvage = salvage.ok_or(Undecided::Unreadable)?;
    loop {
        match salvage.poll(clock.now()) {
            SalvageStep::Send(piece) => {
                salvage.on_answer(send(&piece, salvage.timeout()).await.ok_or(Undecided::Later)?);
            }
            SalvageStep::Wait(Millis(0)) => {}
            SalvageStep::Wait(time) => {
                if !pause(time).await {
                    return Err(Undecided::Later);
                }
            }
            SalvageStep::Done(salvaged) => {
                if salvaged.has_hung {
                    stuck.has_hung.set(true);
                } else if salvage.has_hung_pieces() {
                    stuck.was_slow.set(Some(clock.now()));
                }
                let is_news = stuck.on_found(&salvaged, clock.now());
                stuck.on_taken(request);
                let text = is_news.then(|| text_of(&salvaged));
                return Ok((salvaged, text));
            }
            SalvageStep::Down => {
                if salvage.has_hung_pieces() {
                    stuck.was_slow.set(Some(clock.now()));
                }
                if !salvage.is_cheap() {
                    stuck.on_down(clock.now());
                }
                return Err(Undecided::Later);
            }
        }
    }
}

fn text_of(Salvaged { lost, dropped, rejected, named, .. }: &Salvaged) -> String {
    let series = dropped.len() + rejected;
    let more = if series > named.len() { " and more" } else { "" };
    let named = named.join(", ");
    format!("took all but {series} series of a request, {lost} samples dropped: {named}{more}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::remote_write::protocol::Protocol;

    #[test]
    fn hand_overs_may_take_requests_apart_for_a_part_of_each_minute() {
        let stuck = StuckRequests::default();
        assert_eq!(stuck.held_patience(Millis(100_000)), SALVAGE_MAX);
        stuck.on_held_sent(Millis(100_000), Millis(112_000));
        stuck.on_held_sent(Millis(101_000), Millis(115_000));
        assert_eq!(stuck.held_patience(Millis(116_000)), Millis(5_000));
        stuck.on_held_sent(Millis(116_000), Millis(124_000));
        assert_eq!(stuck.held_patience(Millis(125_000)), Millis(0));
        assert_eq!(stuck.held_patience(Millis(160_000)), SALVAGE_MAX);
    }

    #[test]
    fn a_request_is_taken_apart_after_three_tries_and_three_seconds() {
        let stuck = StuckRequests::default();
        let request = |body: &[u8]| WriteRequest::new(body.to_vec(), 0, Protocol::V1);
        let (bad, good) = (request(b"bad"), request(b"good"));
        for (at, due) in [(0, false), (100, false), (2_900, false), (3_000, true)] {
            stuck.on_failed(&bad, FailedTry::Refused, Millis(at));
            assert_eq!(stuck.is_due(&bad, || Millis(at)), due, "{at}");
            assert!(!stuck.is_due(&good, || Millis(at)));
        }
        stuck.on_down(Millis(3_000));
        let is_due = |request, at| stuck.is_due(request, || Millis(at));
        assert!(!is_due(&bad, 7_900) && is_due(&bad, 8_000));
        stuck.on_taken(&bad);
        assert!(!is_due(&bad, 9_000));
        // Once a series was dropped, one failure is enough.
        let _ = stuck
            .on_found(&Salvaged { dropped: vec![SeriesId(1)], ..Salvaged::default() }, Millis(0));
        stuck.on_failed(&good, FailedTry::Refused, Millis(10_000));
        assert!(is_due(&good, 10_000));
    }
}
