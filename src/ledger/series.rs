//! Everything that the ledger knows of one series, in one cache line.
//!
//! [`Series::stored`] moves only when the endpoints have acknowledged. If it moved when a request is sent,
//! the retry after a 5xx would look covered, and be dropped.

use crate::ledger::link::Link;
use crate::ledger::sources::Slot;
use crate::ledger::steps::{Pace, Span, Steps};
use crate::wire::remote_write::samples::Kind;

/// Time and source of a sample, and whether it is a stale marker, in 64 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp(i64);

impl Stamp {
    /// The 48 bits of a time reach four thousand years from 1970.
    pub const TIME_MAX: i64 = (1 << 47) - 1;
    const NONE: Stamp = Stamp(i64::MIN);

    /// `time` must be within [`Stamp::TIME_MAX`] of zero.
    pub fn new(time: i64, source: Slot, kind: Kind) -> Stamp {
        debug_assert!(time.abs() <= Stamp::TIME_MAX);
        Stamp(time << 16 | i64::from(source.0) << 1 | i64::from(kind == Kind::StaleMarker))
    }

    pub fn time(self) -> i64 {
        self.0 >> 16
    }

    pub fn source(self) -> Slot {
        Slot(self.0 as u16 >> 1)
    }

    pub fn is_marker(self) -> bool {
        self.0 & 1 == 1
    }

    #[inline(always)]
    fn is_value_of(self, source: Slot) -> bool {
        self.0 as u16 == source.0 << 1
    }

    fn some(self) -> Option<Stamp> {
        (self != Stamp::NONE).then_some(self)
    }
}

/// The end of a series at the endpoints.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    pub newest: Option<Stamp>,
    /// Time of the newest sample that is no stale marker.
    pub value_time: Option<i64>,
    /// Time of the last late sample in the batch that is being put together.
    pub filled: Option<i64>,
}

impl Stored {
    pub fn with(self, sample: Stamp) -> Stored {
        let value_time = self.value_time.max(Some(sample.time()).filter(|_| !sample.is_marker()));
        match self.is_past(sample) {
            true => Stored { value_time, filled: Some(sample.time()), ..self },
            false => Stored { newest: Some(sample), value_time, ..self },
        }
    }

    /// Returns whether the series has gone past a sample.
    pub fn is_past(self, sample: Stamp) -> bool {
        self.newest.is_some_and(|newest| sample.time() <= newest.time())
    }
}

/// Sources whose newest sample a series remembers. Any further one is awaited until its front has passed.
const SENDERS_MAX: usize = 3;

#[derive(Clone, Debug)]
pub struct Series {
    /// The part of the series' identity that the [table](super::table) does not hold.
    pub key: u64,
    stored: Stamp,
    /// The oldest of the samples that wait or are in flight.
    pub held: Link,
    newest: [Stamp; SENDERS_MAX],
    pub steps: Steps,
    /// The minute of the last sample or answer, wrapping.
    pub minute: u8,
    /// Distance from a stored marker back to the value before it.
    value_before: Span,
    /// Seconds from the first stored sample to the newest, rounded up; at most 18 hours.
    known_seconds: u16,
    pub flight: Flight,
    /// More than one source, or another process, has stored samples of the series.
    pub is_mixed: bool,
}

/// Sums up the states of a series' held samples, so that nobody has to walk along them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flight {
    Idle,
    /// A batch with samples of the series is under way.
    UnderWay,
    /// Some samples may be refused.
    Refused,
}

const _: () = assert!(size_of::<Series>() == 64);

impl Series {
    pub fn new(key: u64) -> Series {
        Series {
            key,
            stored: Stamp::NONE,
            held: Link::NONE,
            newest: [Stamp::NONE; SENDERS_MAX],
            steps: Steps::default(),
            minute: 0,
            value_before: Span::default(),
            known_seconds: 0,
            flight: Flight::Idle,
            is_mixed: false,
        }
    }

    pub fn stored(&self) -> Stored {
        let value_time = self.stored.some().and_then(|newest| match newest.is_marker() {
            true => Some(newest.time() - self.value_before.ms()?),
            false => Some(newest.time()),
        });
        Stored { newest: self.stored.some(), value_time, filled: None }
    }

    /// Returns the time of the newest stored sample, if that is a value of this source.
    #[inline(always)]
    pub fn stored_value_of(&self, source: Slot) -> Option<i64> {
        self.stored.some().filter(|it| it.is_value_of(source)).map(Stamp::time)
    }

    /// The endpoints have acknowledged a sample. A late one leaves the newest as it is.
    #[inline(always)]
    pub fn on_stored(&mut self, sample: Stamp) {
        let (before, after) = (self.stored(), self.stored().with(sample));
        if let Some(newest) = before.newest.filter(|_| !before.is_past(sample)) {
            let seconds = sample.time().div_euclid(1000) - newest.time().div_euclid(1000);
            self.known_seconds =
                self.known_seconds.saturating_add(u16::try_from(seconds).unwrap_or(u16::MAX));
        }
        self.is_mixed |= before.newest.is_some_and(|it| it.source() != sample.source());
        self.stored = after.newest.unwrap_or(sample);
        self.value_before =
            after.value_time.map_or(Span::default(), |time| Span::of(self.stored.time() - time));
    }

    /// Forgets the samples after `time`: their source's clock was wrong.
    pub fn forget_after(&mut self, time: i64) {
        if self.stored.time() > time {
            (self.stored, self.known_seconds) = (Stamp::NONE, 0);
        }
        self.newest.iter_mut().filter(|it| it.time() > time).for_each(|it| *it = Stamp::NONE);
    }

    /// Returns the whole second before which the ledger does not know what is stored.
    pub fn known_since(&self) -> Option<i64> {
        Some((self.stored.some()?.time().div_euclid(1000) - i64::from(self.known_seconds)) * 1000)
    }

    /// The newest samples of the sources that are remembered.
    pub fn newest(&self) -> impl Iterator<Item = Stamp> {
        self.newest.into_iter().filter_map(Stamp::some)
    }

    /// Returns whether a sample is the newest of its source.
    #[inline(always)]
    pub fn is_newest(&self, sample: Stamp) -> bool {
        self.newest.contains(&sample)
    }

    pub fn newest_of(&self, source: Slot) -> Option<Stamp> {
        self.newest().find(|newest| newest.source() == source)
    }

    /// Does the work of [`Series::on_sample`] for a value that comes one step after its source's last, and is
    /// the newest of all. Returns false for any other.
    #[inline(always)]
    pub fn on_punctual(&mut self, sample: Stamp, pace: Pace) -> bool {
        let is_own = |it: &Stamp| *it != Stamp::NONE && it.is_value_of(sample.source());
        let Some(place) = self.newest.iter().position(is_own) else { return false };
        let is_punctual = self.newest.iter().all(|it| it.time() <= sample.time())
            && self.steps.on_usual_distance(sample.time() - self.newest[place].time(), pace.step);
        if is_punctual {
            self.newest[place] = sample;
        }
        is_punctual
    }

    /// A source has sent a sample. `rank` orders the sources, the best first.
    pub fn on_sample(&mut self, sample: Stamp, rank: impl Fn(Slot) -> usize) {
        let is_own = |it: &&mut Stamp| it.some().is_some_and(|it| it.source() == sample.source());
        if let Some(last) = self.newest.iter_mut().find(is_own) {
            let distance = sample.time() - last.time();
            if distance <= 0 {
                return;
            }
            let has_marker = std::mem::replace(last, sample).is_marker() || sample.is_marker();
            let is_news = match self.steps.pace().unpack() {
                None => true,
                // A scrape loop that was replaced writes its markers at the tick at which the new one scrapes.
                Some(pace) if has_marker && distance <= pace.step - pace.soonest() => false,
                Some(pace) if distance < pace.soonest() => true,
                // A backlog may be of an earlier interval, and a step that is too long loses rounds.
                Some(_) => self.newest().all(|other| other.time() < sample.time() + distance),
            };
            if is_news {
                self.steps.on_distance(distance);
            }
            return;
        }
        // The sources that have stopped sending the series make room first, and then the worst.
        let recent = sample.time() - self.steps.pace().unpack().map_or(0, |pace| 2 * pace.gap);
        let dispensability = |it: Stamp| (it == Stamp::NONE, it.time() < recent, rank(it.source()));
        let victim = self.newest.iter_mut().max_by_key(|it| dispensability(**it));
        if let Some(victim) = victim.filter(|it| dispensability(**it) > dispensability(sample)) {
            *victim = sample;
        }
    }
}
