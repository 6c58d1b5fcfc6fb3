//! Divides writes into requests, paces them, and reacts to the storage's refusals.
//!
//! A storage may keep a part of a request that it refuses: Cortex and Thanos keep every good sample,
//! Prometheus keeps none. So the unit is a *round*: one time of one series, or of all series of a
//! histogram. A round is never divided, and a refusal should cost only its own rounds.
//!
//! | the answer means | the courier |
//! |---|---|
//! | too large | halves its requests for the rest of the run |
//! | too old | searches for the oldest time that is taken, and sends nothing older from then on |
//! | a rate limit | halves its rate for the rest of the run, and retries |
//! | a limit of series | goes on: such a storage keeps the series that it has, or takes nothing |
//! | another rejection | halves the request until it has the rejected rounds |
//! | a failure | retries |
//! | a wrong login, URL or version | ends the run |
//!
//! The search for rejected rounds ends after a while, but never for stale markers. A storage without
//! an out-of-order window rejects most rounds, and takes the last samples of a series that has ended.
//! If the marker went down with its request, that series would live for five more minutes.
//!
//! The answer never says which samples were kept. [`super::written`] reads that back.

use std::collections::BTreeMap;
use std::ops::Range;

use super::converted::histogram_of;
use super::series::Labels;
use super::servers::{Failure, Point, Refusal, Servers, Write};
use super::tally::Reason;
use crate::base::limits::RETRY_AFTER_MAX;
use crate::base::text::grouped;
use crate::base::time::Millis;
use crate::wire::http::meaning::{Kept, Meaning};

/// Prometheus' `max_samples_per_send`, and a size that each storage takes by default.
const REQUEST_SAMPLES_MAX: usize = 2000;
const REQUEST_BYTES_MAX: usize = 512 << 10;
/// A float sample's size in a request, with its tags.
const FLOAT_BYTES: usize = 18;
/// A rate limit halves the rate and the requests down to so many samples.
const RATE_MIN: u32 = 100;
/// The pause doubles from the first, so a storage may fail for some four minutes.
const ATTEMPTS_MAX: u32 = 11;
const FIRST_PAUSE: Millis = Millis(250);
/// Enough to find a few rejected rounds among a request's 2000. If there are more, the search ends.
const SEARCHES_MAX: usize = 64;

pub struct Courier {
    samples_per_second: u32,
    request_samples_max: usize,
    next_request_at: i64,
    /// The number of requests in a row that have failed, or met a rate limit.
    attempts: u32,
    /// The storage has refused a round of this time as too old.
    too_old_until: i64,
    /// The storage's first answer for each reason, with the remedy.
    pub refusals: BTreeMap<Reason, String>,
}

/// The result of writing one point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The run has ended before its turn.
    Unsent,
    Taken,
    /// The storage may have kept it all the same.
    Doubtful(Reason),
    Refused(Reason),
}

/// The place of a point among the writes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    /// The first write of the point's histogram, or else its own.
    family: usize,
    time: i64,
    write: usize,
    point: usize,
}

struct Round {
    time: i64,
    places: Range<usize>,
    /// A failed or refused request may have left it in the storage.
    may_be_kept: bool,
}

/// One call of [`Courier::send`].
struct Shipment<'s> {
    extra_labels: &'s Labels,
    writes: &'s [Write],
    places: Vec<Place>,
    fates: Vec<Vec<Fate>>,
    servers: &'s mut dyn Servers,
}

impl Courier {
    pub fn new(samples_per_second: u32) -> Courier {
        Courier {
            samples_per_second: samples_per_second.max(1),
            request_samples_max: REQUEST_SAMPLES_MAX.min(samples_per_second as usize),
            next_request_at: i64::MIN,
            attempts: 0,
            too_old_until: i64::MIN,
            refusals: BTreeMap::new(),
        }
    }

    pub fn is_too_old(&self, time: i64) -> bool {
        time <= self.too_old_until
    }

    /// Returns the fate of each point of each write, and the failure that has ended the run.
    pub fn send(
        &mut self,
        extra_labels: &Labels,
        writes: &[Write],
        servers: &mut dyn Servers,
    ) -> (Vec<Vec<Fate>>, Result<(), Failure>) {
        let fates = writes.iter().map(|it| vec![Fate::Unsent; it.points.len()]).collect();
        let mut shipment =
            Shipment { extra_labels, writes, places: places_of(writes), fates, servers };
        let (mut next, mut result) = (0, Ok(()));
        while next < shipment.places.len() && result.is_ok() {
            let rounds = shipment.next_request(&mut next, self.request_samples_max);
            result = self.deliver(rounds, &mut shipment);
        }
        (shipment.fates, result)
    }

    /// Settles the fate of one request's rounds.
    fn deliver(&mut self, rounds: Vec<Round>, shipment: &mut Shipment<'_>) -> Result<(), Failure> {
        let (mut stack, mut searches_left) = (vec![rounds], SEARCHES_MAX);
        while let Some(rounds) = stack.pop() {
            let (too_old, mut rounds): (Vec<_>, Vec<_>) =
                rounds.into_iter().partition(|it| self.is_too_old(it.time));
            shipment.refuse(&too_old, Reason::TooOld);
            let samples = samples_of(&rounds);
            if rounds.is_empty() {
                continue;
            } else if samples > self.request_samples_max && rounds.len() > 1 {
                stack.extend([rounds.split_off(rounds.len() / 2), rounds]);
                continue;
            }
            let Some(refusal) = self.request(&mut rounds, shipment) else { continue };
            match refusal.answer.meaning {
                Meaning::Failed | Meaning::RateLimit => {
                    self.await_retry(&refusal, shipment.servers)?;
                    stack.push(rounds);
                }
                Meaning::TooLarge | Meaning::OverBurst if rounds.len() > 1 => {
                    self.request_samples_max = samples / 2;
                    stack.push(rounds);
                }
                Meaning::TooOld | Meaning::BeyondMaxAge if searches_left > 0 => {
                    searches_left -= 1;
                    self.note(Reason::TooOld, &refusal);
                    stack.push(self.find_oldest_taken(rounds, shipment));
                }
                Meaning::Conflict | Meaning::Rejected | Meaning::TooNew
                    if rounds.len() > 1 && searches_left > 0 =>
                {
                    searches_left -= 1;
                    stack.extend([rounds.split_off(rounds.len() / 2), rounds]);
                }
                Meaning::Conflict
                | Meaning::Rejected
                | Meaning::TooNew
                | Meaning::TooOld
                | Meaning::BeyondMaxAge
                    if rounds.len() > 1 =>
                {
                    let (mut markers, others): (Vec<_>, Vec<_>) =
                        rounds.into_iter().partition(|it| shipment.has_marker(it));
                    self.give_up(&others, &refusal, shipment);
                    stack.extend([markers.split_off(markers.len() / 2), markers]);
                }
                Meaning::Denied
                | Meaning::NotFound
                | Meaning::Intercepted
                | Meaning::UnknownVersion
                | Meaning::NotElected => return Err(Failure::Fatal(refusal.with_remedy())),
                _ => self.give_up(&rounds, &refusal, shipment),
            }
        }
        Ok(())
    }

    fn give_up(&mut self, rounds: &[Round], refusal: &Refusal, shipment: &mut Shipment<'_>) {
        let reason = Reason::of_refusal(refusal.answer.meaning);
        self.note(reason, refusal);
        shipment.refuse(rounds, reason);
    }

    /// Sends single rounds to find the time up to which the storage refuses them. Returns the rounds
    /// that it has not taken meanwhile.
    fn find_oldest_taken(&mut self, mut rounds: Vec<Round>, to: &mut Shipment<'_>) -> Vec<Round> {
        rounds.sort_by_key(|it| it.time);
        if let [round] = &rounds[..] {
            self.too_old_until = round.time;
            return rounds;
        }
        let mut open = 0..rounds.len();
        while !open.is_empty() {
            let middle = open.start.midpoint(open.end);
            match self.request(&mut rounds[middle..=middle], to).map(|it| it.answer.meaning) {
                None => {
                    rounds.remove(middle);
                    open.end = middle;
                }
                Some(Meaning::TooOld | Meaning::BeyondMaxAge) => {
                    self.too_old_until = rounds[middle].time;
                    open.start = middle + 1;
                }
                Some(_) => break,
            }
        }
        rounds
    }

    /// Sends one request at its time. Returns `None` if it is taken.
    fn request(&mut self, rounds: &mut [Round], shipment: &mut Shipment<'_>) -> Option<Refusal> {
        let now = shipment.servers.now();
        shipment.servers.sleep(self.next_request_at.saturating_sub(now).max(0));
        let pause = (samples_of(rounds) as u64 * 1000).div_ceil(self.samples_per_second.into());
        self.next_request_at = self.next_request_at.max(now) + pause as i64;
        let request = shipment.writes_of(rounds);
        let refusal = shipment.servers.write(shipment.extra_labels, &request).err();
        match refusal.as_ref().map(|it| it.answer) {
            None => rounds.iter().for_each(|it| shipment.settle(it, Fate::Taken)),
            Some(answer) => {
                rounds.iter_mut().for_each(|it| it.may_be_kept |= answer.kept != Kept::Nothing);
            }
        }
        if !refusal.as_ref().is_some_and(Refusal::is_passing) {
            self.attempts = 0;
        }
        refusal
    }

    fn await_retry(&mut self, refusal: &Refusal, servers: &mut dyn Servers) -> Result<(), Failure> {
        self.attempts += 1;
        if self.attempts == ATTEMPTS_MAX {
            return Err(Failure::Fatal(refusal.with_remedy()));
        }
        let mut slower = String::new();
        if refusal.answer.meaning == Meaning::RateLimit {
            // The retries of one request meet one episode, so they halve the rate only once. Their
            // size may be above the limit's burst, though.
            if self.attempts == 1 && self.samples_per_second > RATE_MIN {
                self.samples_per_second = RATE_MIN.max(self.samples_per_second / 2);
                slower =
                    format!(", at {} samples a second", grouped(self.samples_per_second.into()));
            }
            let halved = (self.request_samples_max / 2).max(RATE_MIN as usize);
            self.request_samples_max = self.request_samples_max.min(halved);
        }
        let backoff = FIRST_PAUSE.times(1 << (self.attempts - 1));
        let pause = refusal.retry_after.unwrap_or_default().clamp(backoff, RETRY_AFTER_MAX);
        servers.warn(&format!("the storage {}; trying again in {pause}{slower}", refusal.message));
        servers.sleep(pause.0 as i64);
        Ok(())
    }

    fn note(&mut self, reason: Reason, refusal: &Refusal) {
        self.refusals.entry(reason).or_insert_with(|| refusal.with_remedy());
    }
}

impl Shipment<'_> {
    /// Takes whole rounds from the place `next` on, until a request is full.
    fn next_request(&self, next: &mut usize, samples_max: usize) -> Vec<Round> {
        let (mut rounds, mut bytes, first) = (Vec::new(), 0, *next);
        let mut family = None;
        for round in self.places[first..].chunk_by(|a, b| (a.family, a.time) == (b.family, b.time))
        {
            let is_full = *next - first + round.len() > samples_max || bytes > REQUEST_BYTES_MAX;
            if is_full && !rounds.is_empty() {
                break;
            }
            let is_new = family.replace(round[0].family) != Some(round[0].family);
            for Place { write, point, .. } in round {
                let Write { labels, points } = &self.writes[*write];
                let label_bytes = || labels.iter().map(|it| it.0.len() + it.1.len()).sum::<usize>();
                bytes += match &points[*point] {
                    Point::Histogram(_, message) => label_bytes() + message.len(),
                    _ if is_new => label_bytes() + FLOAT_BYTES,
                    _ => FLOAT_BYTES,
                };
            }
            let places = *next..*next + round.len();
            *next = places.end;
            rounds.push(Round { time: round[0].time, places, may_be_kept: false });
        }
        rounds
    }

    fn writes_of(&self, rounds: &[Round]) -> Vec<Write> {
        let mut places =
            Vec::from_iter(rounds.iter().flat_map(|it| &self.places[it.places.clone()]));
        places.sort_by_key(|it| (it.write, it.point));
        let write = |places: &[&Place]| {
            let Write { labels, points } = &self.writes[places[0].write];
            Write {
                labels: labels.clone(),
                points: places.iter().map(|it| points[it.point].clone()).collect(),
            }
        };
        places.chunk_by(|one, next| one.write == next.write).map(write).collect()
    }

    fn has_marker(&self, round: &Round) -> bool {
        let mut places = self.places[round.places.clone()].iter();
        places.any(|it| self.writes[it.write].points[it.point].is_marker())
    }

    fn refuse(&mut self, rounds: &[Round], reason: Reason) {
        for round in rounds {
            let fate = if round.may_be_kept { Fate::Doubtful } else { Fate::Refused };
            self.settle(round, fate(reason));
        }
    }

    fn settle(&mut self, round: &Round, fate: Fate) {
        for Place { write, point, .. } in &self.places[round.places.clone()] {
            self.fates[*write][*point] = fate;
        }
    }
}

/// Returns the places of all points, with those of one round side by side.
fn places_of(writes: &[Write]) -> Vec<Place> {
    let (mut families, mut places) = (BTreeMap::new(), Vec::new());
    for (write, Write { labels, points }) in writes.iter().enumerate() {
        let family =
            histogram_of(labels).map_or(write, |it| *families.entry(it.0).or_insert(write));
        let place = |(point, it): (usize, &Point)| Place { family, time: it.time(), write, point };
        places.extend(points.iter().enumerate().map(place));
    }
    places.sort_unstable();
    places
}

fn samples_of(rounds: &[Round]) -> usize {
    rounds.iter().map(|it| it.places.len()).sum()
}
