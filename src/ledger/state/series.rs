//! Everything that the ledger knows of one series, in one cache line.
//!
//! [`Series::stored`] moves only when the endpoints have acknowledged. If it moved when a request is sent,
//! the retry after a 5xx would look covered, and be dropped.

use bytes::{Buf as _, BufMut as _};

use crate::ledger::state::intervals::{IntervalEstimator, PackedInterval, Timing};
use crate::ledger::state::link::Link;
use crate::ledger::state::sources::Slot;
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

    /// Returns whether the sample is a stale marker.
    pub fn is_marker(self) -> bool {
        self.0 & 1 == 1
    }

    fn with_source(self, source: Slot) -> Stamp {
        Stamp(self.0 & !0xfffe | i64::from(source.0) << 1)
    }

    /// Returns whether the sample comes from `source`, and is not a stale marker.
    #[inline(always)]
    pub fn is_value_of(self, source: Slot) -> bool {
        self.0 as u16 == source.0 << 1
    }

    /// Converts `Stamp::NONE` to `None`.
    fn some(self) -> Option<Stamp> {
        (self != Stamp::NONE).then_some(self)
    }
}

/// The newest samples of a series that the endpoints have stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    pub newest: Option<Stamp>,
    /// Time of the newest sample that is not a stale marker.
    pub value_time: Option<i64>,
}

impl Stored {
    /// Returns the state after `sample` has been stored too.
    pub fn with(self, sample: Stamp) -> Stored {
        let value_time = self.value_time.max((!sample.is_marker()).then_some(sample.time()));
        match self.is_past(sample) {
            true => Stored { value_time, ..self },
            false => Stored { newest: Some(sample), value_time },
        }
    }

    /// Returns whether the newest stored sample is at least as new as `sample`.
    pub fn is_past(self, sample: Stamp) -> bool {
        self.newest.is_some_and(|newest| sample.time() <= newest.time())
    }
}

/// Sources whose newest sample a series remembers. Any further source is awaited until its
/// watermark has passed.
const SENDERS_MAX: usize = 3;
/// Length of [`Series::export`].
pub const EXPORTED_BYTES: usize = (1 + SENDERS_MAX) * size_of::<Stamp>()
    + size_of::<IntervalEstimator>()
    + size_of::<PackedStoredHistory>();

/// Everything that the ledger knows of one series, in one cache line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Series {
    /// The part of the series' identity that the [table](crate::ledger::state::table) does not hold.
    pub key: u64,
    stored: Stamp,
    /// The oldest of the samples that wait or are in flight.
    pub held: Link,
    /// The newest sample from each of up to three sources.
    newest: [Stamp; SENDERS_MAX],
    pub estimator: IntervalEstimator,
    /// The minute of the last sample or response, wrapping.
    pub minute: u8,
    /// A summary of the stored samples before the newest one.
    past: PackedStoredHistory,
    /// Whether any held samples are in flight or await a retry.
    pub flight: SendState,
}

/// All of a series but its key, its minute and its held samples, in words that are quick to compare.
#[derive(Clone, Copy, Eq)]
pub struct History([u64; 3 + SENDERS_MAX]);

impl PartialEq for History {
    /// Has no branch, and calls no `memcmp`.
    #[inline(always)]
    fn eq(&self, other: &History) -> bool {
        self.0.iter().zip(other.0).fold(0, |all, (one, other)| all | one ^ other) == 0
    }
}

impl History {
    /// Mixes the stored sample and the interval estimate, for a hash.
    #[inline(always)]
    pub fn digest(&self) -> u64 {
        self.0[0].rotate_left(16) ^ self.0[1]
    }
}

/// The part of a series that a new sample changes.
#[derive(Clone, Copy)]
pub struct Senders([Stamp; SENDERS_MAX], IntervalEstimator);

/// Summarises the states of a series' held samples, to avoid walking their chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SendState(u8);

impl SendState {
    pub const IDLE: SendState = SendState(0);
    const IN_FLIGHT: u8 = 0x80;
    /// Set only while a request is added, or a batch is being built.
    const VISITED: u8 = 0x40;
    /// The mask of the bits that count samples awaiting a retry. A count that reaches this value
    /// stays there, and means "unknown".
    const MANY_REFUSED: u8 = 0x3f;

    /// Returns whether a batch with samples of the series is in flight.
    pub fn is_in_flight(self) -> bool {
        self.0 & SendState::IN_FLIGHT != 0
    }

    pub fn set_in_flight(&mut self) {
        self.0 |= SendState::IN_FLIGHT;
    }

    pub fn on_answered(&mut self) {
        self.0 &= !SendState::IN_FLIGHT;
    }

    /// Returns false if the series was already marked.
    pub fn mark_visited(&mut self) -> bool {
        let is_new = self.0 & SendState::VISITED == 0;
        self.0 |= SendState::VISITED;
        is_new
    }

    pub fn clear_visited(&mut self) {
        self.0 &= !SendState::VISITED;
    }

    /// Returns whether a sample of the series may be awaiting a retry.
    pub fn has_refused(self) -> bool {
        self.0 & SendState::MANY_REFUSED != 0
    }

    pub fn add_refused(&mut self) {
        self.0 += u8::from(self.0 & SendState::MANY_REFUSED != SendState::MANY_REFUSED);
    }

    pub fn remove_refused(&mut self) {
        debug_assert!(self.has_refused(), "a refused sample is counted");
        self.0 -= u8::from(self.0 & SendState::MANY_REFUSED != SendState::MANY_REFUSED);
    }

    /// Resets the count, once it is known that no sample awaits a retry.
    pub fn clear_refused(&mut self) {
        self.0 &= !SendState::MANY_REFUSED;
    }
}

const _: () = assert!(size_of::<Series>() == 64);

impl Series {
    pub fn new(key: u64) -> Series {
        Series {
            key,
            stored: Stamp::NONE,
            held: Link::NONE,
            newest: [Stamp::NONE; SENDERS_MAX],
            estimator: IntervalEstimator::default(),
            minute: 0,
            past: PackedStoredHistory::default(),
            flight: SendState::IDLE,
        }
    }

    #[inline(always)]
    pub fn history(&self) -> History {
        let ([a, b, c, d, e, f], [one, two, three]) =
            (self.past.0, self.newest.map(|it| it.0 as u64));
        let rest = u64::from_le_bytes([a, b, c, d, e, f, self.flight.0, 0]);
        History([self.stored.0 as u64, self.estimator.0, one, two, three, rest])
    }

    pub fn senders(&self) -> Senders {
        Senders(self.newest, self.estimator)
    }

    #[inline(always)]
    pub fn set_senders(&mut self, Senders(newest, estimator): Senders) {
        (self.newest, self.estimator) = (newest, estimator);
    }

    #[inline(always)]
    pub fn has_stored_after(&self, time: i64) -> bool {
        self.stored.time() > time
    }

    /// Returns whether two series have the same history.
    #[inline(always)]
    pub fn is_like(&self, other: &Series) -> bool {
        *self == Series { key: self.key, held: self.held, ..*other }
    }

    pub fn stored(&self) -> Stored {
        let value_time = self.stored.some().and_then(|newest| match newest.is_marker() {
            true => self.previous_value_time(),
            false => Some(newest.time()),
        });
        Stored { newest: self.stored.some(), value_time }
    }

    /// Returns the time of the last stored value before the newest sample.
    fn previous_value_time(&self) -> Option<i64> {
        let distance = self.past.unpack().ms_to_previous_value;
        (distance > 0).then(|| self.stored.time() - distance)
    }

    /// Returns the times of the last two stored values, unless a stale marker has followed.
    pub fn last_values(&self) -> Option<[i64; 2]> {
        Some([self.previous_value_time().filter(|_| !self.stored.is_marker())?, self.stored.time()])
    }

    /// Returns whether more than one source, or another process, has stored samples of the series.
    pub fn is_mixed(&self) -> bool {
        self.past.unpack().is_mixed
    }

    /// Returns the time of the newest stored sample, if that is a value of this source.
    #[inline(always)]
    pub fn stored_value_of(&self, source: Slot) -> Option<i64> {
        self.stored.some().filter(|it| it.is_value_of(source)).map(Stamp::time)
    }

    /// Records an acknowledged sample. A late sample does not replace the newest.
    #[inline(always)]
    pub fn on_stored(&mut self, sample: Stamp) {
        let Some(newest) = self.stored.some() else { return self.stored = sample };
        let (mut past, ahead) = (self.past.unpack(), sample.time() - newest.time());
        past.is_mixed |= newest.source() != sample.source();
        if ahead > 0 {
            if let Some(time) = self.stored().value_time {
                (past.ms_to_previous_value, past.known) =
                    (sample.time() - time, past.known + ahead);
            }
            self.stored = sample;
        } else if ahead < 0
            && !sample.is_marker()
            && Some(sample.time()) > self.previous_value_time()
        {
            past.ms_to_previous_value = -ahead;
        }
        self.past = past.pack();
    }

    /// Records a late value as lost, so that no other sample of its round is counted as lost too.
    pub fn on_lost(&mut self, time: i64) {
        self.on_stored(Stamp::new(time, self.stored.source(), Kind::Value));
    }

    /// Records a sample that the endpoints have acknowledged to another process.
    pub fn on_stored_elsewhere(&mut self, sample: Stamp) {
        self.on_stored(sample);
        self.past = StoredHistory { is_mixed: true, ..self.past.unpack() }.pack();
    }

    /// Appends the state that another node needs to take over the series.
    pub fn export(&self, out: &mut Vec<u8>) {
        [self.stored].iter().chain(&self.newest).for_each(|stamp| out.put_i64(stamp.0));
        out.put_u64(self.estimator.0);
        out.put_slice(&self.past.0);
    }

    /// Merges the output of [`Series::export`], where it is newer. `slot_here` translates the other
    /// node's slots; `unknown` replaces sources that it has forgotten.
    pub fn import(
        &mut self,
        bytes: &[u8; EXPORTED_BYTES],
        slot_here: impl Fn(Slot) -> Option<Slot>,
        unknown: Slot,
    ) {
        let mut buf = &bytes[..];
        let [stored, newest @ ..] = [(); 1 + SENDERS_MAX].map(|()| Stamp(buf.get_i64()).some());
        let (estimator, mut past) =
            (IntervalEstimator(buf.get_u64()), PackedStoredHistory::default());
        buf.copy_to_slice(&mut past.0);
        if let Some(stored) = stored.filter(|it| it.time() >= self.stored.time()) {
            self.stored = stored.with_source(slot_here(stored.source()).unwrap_or(unknown));
            self.past = past;
        }
        if estimator.is_confirmed() || self.estimator.interval().unpack().is_none() {
            self.estimator = estimator;
        }
        for stamp in newest.into_iter().flatten() {
            let Some(source) = slot_here(stamp.source()) else { continue };
            let is_other = |it: Stamp| it.some().is_none_or(|it| it.source() != source);
            let place = self.newest.iter_mut().min_by_key(|it| (is_other(**it), it.time()));
            if let Some(place) = place.filter(|it| it.time() < stamp.time()) {
                *place = stamp.with_source(source);
            }
        }
    }

    /// Forgets the stored sample, and the newest of `source`, if they are after `time`: a clock was
    /// wrong.
    pub fn forget_after(&mut self, time: i64, source: Slot) {
        if self.stored.time() > time {
            self.stored = Stamp::NONE;
            self.past =
                StoredHistory { is_mixed: self.is_mixed(), ..StoredHistory::default() }.pack();
        }
        self.newest
            .iter_mut()
            .filter(|it| it.time() > time && it.source() == source)
            .for_each(|it| *it = Stamp::NONE);
    }

    /// Returns the time of the first stored value. The ledger does not know what the storage has before it.
    pub fn known_since(&self) -> Option<i64> {
        self.stored().value_time.map(|_| self.stored.time() - self.past.unpack().known)
    }

    /// Returns the newest sample of each remembered source.
    pub fn newest(&self) -> impl Iterator<Item = Stamp> {
        self.newest.into_iter().filter_map(Stamp::some)
    }

    /// Returns whether a further source's samples would not be remembered.
    pub fn has_all_senders(&self) -> bool {
        self.newest().count() == SENDERS_MAX
    }

    /// Returns whether a sample is the newest of its source.
    #[inline(always)]
    pub fn is_newest(&self, sample: Stamp) -> bool {
        self.newest.contains(&sample)
    }

    #[inline(always)]
    pub fn newest_of(&self, source: Slot) -> Option<Stamp> {
        self.newest().find(|newest| newest.source() == source)
    }

    /// Returns the source's previous sample, if [`Series::on_sample`] would only update a confirmed
    /// interval: that sample is an older value, and the new one is not backlog.
    #[inline(always)]
    pub fn value_before(&self, sample: Stamp) -> Option<Stamp> {
        let previous = self.newest().find(|it| it.is_value_of(sample.source()))?;
        let distance = sample.time() - previous.time();
        let is_usual = distance > 0
            && self.stored.time() < sample.time() + distance
            && self.estimator.is_confirmed();
        is_usual.then_some(previous)
    }

    /// Fast path of [`Series::on_sample`], for a sample that has a [`Series::value_before`].
    #[inline(always)]
    pub fn on_next_value(&mut self, [previous, sample]: [Stamp; 2], estimator: IntervalEstimator) {
        self.newest = self.newest.map(|it| if it == previous { sample } else { it });
        self.estimator = estimator;
    }

    /// Returns whether any source has sent a sample after this time.
    #[inline(always)]
    pub fn has_sample_after(&self, time: i64) -> bool {
        self.newest.iter().any(|it| it.time() > time)
    }

    /// Returns the distance from the newest value of any source to this one, if their values form one
    /// even sequence. A balancer then deals one application's pushes to them, and each source's own
    /// distances span several rounds. Replicas scrape at unrelated times, or at the same ones.
    pub fn dealt_distance(&self, sample: Stamp) -> Option<i64> {
        let mut earlier = self.newest.map(Stamp::time);
        earlier.sort_unstable_by(|one, other| other.cmp(one));
        let (distance, own) = (sample.time() - earlier[0], self.newest_of(sample.source()));
        let (step, own) = (PackedInterval::of(distance), own.map(Stamp::time));
        let is_even = || {
            let mut since_own = earlier.array_windows().filter(|[_, from]| Some(*from) >= own);
            own.is_some() && since_own.all(|[to, from]| PackedInterval::of(to - from) == step)
        };
        let is_dealt = distance > 0
            && own < Some(earlier[0])
            && step.is_whole()
            && !self.newest().chain([sample]).any(Stamp::is_marker)
            && (step == self.estimator.interval() || is_even());
        is_dealt.then_some(distance)
    }

    /// Records a sample from a source. `rank` orders the sources, best first. For backlog that is
    /// older than the stored sample, returns the sample's own interval, which says nothing about
    /// the current one.
    pub fn on_sample(
        &mut self,
        sample: Stamp,
        timing: Timing,
        dealt_distance: Option<i64>,
        rank: impl Fn(Slot) -> usize,
    ) -> Option<i64> {
        let is_own = |it: &&mut Stamp| it.some().is_some_and(|it| it.source() == sample.source());
        if let Some(last) = self.newest.iter_mut().find(is_own) {
            let distance = sample.time() - last.time();
            if distance <= 0 {
                return None;
            }
            let was_absent = std::mem::replace(last, sample).is_marker();
            let has_marker = was_absent || sample.is_marker();
            let is_past = self.stored.time() >= sample.time() + distance;
            match self.estimator.interval().unpack() {
                // A replaced scrape loop writes its stale markers just when the new loop scrapes.
                Some(interval)
                    if has_marker && distance <= (interval.ms - interval.soonest()).min(1_000) => {}
                // Intervals are whole seconds, unlike the distance after an off-schedule scrape.
                Some(_) if is_past && self.estimator.is_confirmed() => {
                    return Some(distance).filter(|it| PackedInterval::of(*it).is_whole());
                }
                Some(_) | None => self.estimator.on_distance(
                    dealt_distance.unwrap_or(distance),
                    Timing { spans_gap: timing.spans_gap || was_absent, ..timing },
                ),
            }
            return None;
        }
        // Evict a source that has stopped sending the series, or else the lowest-ranked one.
        let recent = sample.time()
            - self.estimator.interval().unpack().map_or(0, |interval| 2 * interval.gap);
        let dispensability = |it: Stamp| (it == Stamp::NONE, it.time() < recent, rank(it.source()));
        let victim = self.newest.iter_mut().max_by_key(|it| dispensability(**it));
        if let Some(victim) = victim.filter(|it| dispensability(**it) > dispensability(sample)) {
            *victim = sample;
        }
        None
    }
}

/// Bits for the milliseconds from the newest stored sample back to the previous value. Up to 34
/// minutes: longer than a series without samples is kept.
const VALUE_BITS: u32 = 21;
/// Bits for the milliseconds from the newest stored sample back to the first one. Up to 18 hours:
/// longer than the backlog of most senders.
const KNOWN_BITS: u32 = 26;

/// A summary of a series' stored samples before the newest one, which packs into 48 bits.
///
/// Times are offsets back from the newest sample, exact to the millisecond. Rounding would change
/// the decision about a sample that lies half an interval from a stored one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct StoredHistory {
    /// Milliseconds back to the last value before the newest sample; 0 if there is none.
    pub ms_to_previous_value: i64,
    /// Milliseconds back to the first stored value.
    pub known: i64,
    /// More than one source, or another process, has stored samples of the series.
    pub is_mixed: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct PackedStoredHistory([u8; 6]);

impl StoredHistory {
    /// Offsets that do not fit are clamped.
    #[inline(always)]
    pub fn pack(self) -> PackedStoredHistory {
        let fitted = |ms: i64, bits: u32| ms.min((1 << bits) - 1);
        let all = fitted(self.ms_to_previous_value, VALUE_BITS)
            | fitted(self.known, KNOWN_BITS) << VALUE_BITS
            | i64::from(self.is_mixed) << (VALUE_BITS + KNOWN_BITS);
        let [bytes @ .., _, _] = all.to_le_bytes();
        PackedStoredHistory(bytes)
    }
}

impl PackedStoredHistory {
    #[inline(always)]
    pub fn unpack(self) -> StoredHistory {
        let mut bytes = [0; 8];
        bytes[..6].copy_from_slice(&self.0);
        let all = i64::from_le_bytes(bytes);
        StoredHistory {
            ms_to_previous_value: all & ((1 << VALUE_BITS) - 1),
            known: all >> VALUE_BITS & ((1 << KNOWN_BITS) - 1),
            is_mixed: all >> (VALUE_BITS + KNOWN_BITS) == 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_known_past_begins_at_the_first_value_and_has_exact_times() {
        let mut series = Series::new(0);
        let mut store = |time, kind| {
            series.on_stored(Stamp::new(time, Slot(0), kind));
            (series.known_since(), series.stored().value_time, series.last_values())
        };
        assert_eq!(store(1_001, Kind::StaleMarker), (None, None, None));
        assert_eq!(store(16_003, Kind::Value), (Some(16_003), Some(16_003), None));
        assert_eq!(
            store(31_007, Kind::Value),
            (Some(16_003), Some(31_007), Some([16_003, 31_007]))
        );
        assert_eq!(store(46_002, Kind::StaleMarker), (Some(16_003), Some(31_007), None));
    }

    #[test]
    fn distances_are_kept_exactly_and_one_that_is_too_long_spoils_no_other_field() {
        let past =
            StoredHistory { ms_to_previous_value: 600_001, known: 64_800_001, is_mixed: true };
        assert_eq!(past.pack().unpack(), past);
        let long = StoredHistory { ms_to_previous_value: i64::MAX, known: 7, is_mixed: false };
        assert_eq!(long.pack().unpack(), StoredHistory { ms_to_previous_value: 2_097_151, ..long });
        let old = StoredHistory { ms_to_previous_value: 7, known: i64::MAX, is_mixed: false };
        assert_eq!(old.pack().unpack(), StoredHistory { known: 67_108_863, ..old });
    }
}
