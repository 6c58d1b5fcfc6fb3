//! The interval of a series, from the distances between two samples of one source.
//!
//! The step is the shortest of the last four distances. A step that is too short stores a round twice, and
//! one that is too long loses a round; so a shorter distance counts at once.
//!
//! Some exporters, such as cAdvisor, give each sample a time of its own. Such a series is *uneven*: its
//! distances are no multiples of each other, as they are where scrapes were missed.

/// Distances are kept in [`DISTANCE_BITS`] of this many milliseconds: up to 13 minutes. A whole number of seconds,
/// and one and a half times that, are exact.
const UNIT_MS: i64 = 25;
const DISTANCE_BITS: usize = 15;
const DISTANCE_MAX: u16 = (1 << DISTANCE_BITS) - 1;
const UNEVENNESS_SHIFT: usize = 4 * DISTANCE_BITS;

/// A distance that is off a whole number of seconds by at most a hundredth is that number. Intervals are set in
/// seconds, and the bounds of a round should not move with the jitter of the last scrapes.
const ALIGNED_PARTS: i64 = 100;

/// A distance that is off by at most a tenth of the step is regular.
const JITTER_PARTS: i64 = 10;

/// An irregular distance adds this to the unevenness, and a regular one takes 1 off. A third of the
/// distances of an uneven series look regular by chance.
const IRREGULAR: u8 = 4;
/// A scrape that is late once makes two irregular distances, and a change of the interval one for each
/// replica. Neither may make a series uneven for long, so the limit is low.
const UNEVENNESS_MAX: u8 = 3 * IRREGULAR;

/// A span of time in 16 bits. Zero stands for one that is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Span(u16);

impl Span {
    /// Rounds a distance to the nearest span that is known.
    #[inline(always)]
    fn of(ms: i64) -> Span {
        let ms = ms.clamp(UNIT_MS, i64::from(DISTANCE_MAX) * UNIT_MS);
        let whole = (ms + 500) / 1000 * 1000;
        let ms = if (ms - whole).abs() * ALIGNED_PARTS <= whole { whole } else { ms };
        Span(((ms + UNIT_MS / 2) / UNIT_MS) as u16)
    }

    fn min_known(self, other: Span) -> Span {
        // Zero wraps to the greatest.
        Span(self.0.wrapping_sub(1).min(other.0.wrapping_sub(1)).wrapping_add(1))
    }

    fn ms(self) -> Option<i64> {
        (self.0 > 0).then(|| i64::from(self.0) * UNIT_MS)
    }
}

/// Four distances, the newest in the lowest bits, and the unevenness above them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Steps(pub(super) u64);

/// The measures by which the rule judges the samples of a series, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    pub step: i64,
    /// A longer distance between two stored samples is a gap.
    pub gap: i64,
}

impl Pace {
    /// Two samples that are no further apart belong to one round.
    pub fn half(self) -> i64 {
        self.step / 2
    }

    pub fn is_uneven(self) -> bool {
        self.gap > self.step + self.half()
    }

    /// A source's next sample comes no sooner than this after its last one.
    pub fn soonest(self) -> i64 {
        self.step - self.step / JITTER_PARTS
    }
}

/// A [`Pace`] that may be unknown, in 32 bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PackedPace {
    step: Span,
    gap: Span,
}

impl PackedPace {
    /// Returns the pace of an even series with this interval.
    pub fn even(ms: i64) -> PackedPace {
        PackedPace::of_step(Span::of(ms))
    }

    #[inline(always)]
    fn of_step(step: Span) -> PackedPace {
        PackedPace { step, gap: Span(step.0.saturating_add(step.0 / 2)) }
    }

    pub fn unpack(self) -> Option<Pace> {
        Some(Pace { step: self.step.ms()?, gap: self.gap.ms()? })
    }

    /// Returns the shorter step and the shorter gap, as far as they are known.
    pub fn min(self, other: PackedPace) -> PackedPace {
        PackedPace { step: self.step.min_known(other.step), gap: self.gap.min_known(other.gap) }
    }
}

impl Steps {
    pub fn on_distance(&mut self, ms: i64) {
        let unevenness = match self.step().ms() {
            Some(step) if !are_multiples(step, ms) => self.unevenness() + IRREGULAR,
            Some(_) | None => self.unevenness().saturating_sub(1),
        };
        *self = self.with(Span::of(ms), unevenness.min(UNEVENNESS_MAX));
    }

    /// Returns the steps with a new distance in place of the oldest.
    #[inline(always)]
    fn with(self, distance: Span, unevenness: u8) -> Steps {
        let older = self.0 << DISTANCE_BITS & ((1 << UNEVENNESS_SHIFT) - 1);
        Steps(u64::from(unevenness) << UNEVENNESS_SHIFT | older | u64::from(distance.0))
    }

    #[inline(always)]
    fn distances(self) -> [Span; 4] {
        std::array::from_fn(|age| Span((self.0 >> (age * DISTANCE_BITS)) as u16 & DISTANCE_MAX))
    }

    #[inline(always)]
    fn unevenness(self) -> u8 {
        (self.0 >> UNEVENNESS_SHIFT) as u8
    }

    #[inline(always)]
    fn step(self) -> Span {
        self.distances().into_iter().fold(Span::default(), Span::min_known)
    }

    /// Returns whether all four distances are known. Fewer may each span a missed scrape.
    #[inline(always)]
    pub fn is_confirmed(&self) -> bool {
        self.distances()[3].0 > 0
    }

    /// Returns whether each distance is a whole number of steps, so that a long one proves missed scrapes. The times
    /// of cAdvisor's samples and of vmagent's stale markers are of no scrape.
    pub fn is_exact(&self) -> bool {
        let step = self.step().0;
        step > 0 && self.distances().iter().all(|it| it.0 % step == 0)
    }

    /// Returns a pace to be kept with a sample: none while the step may still turn out shorter.
    #[inline(always)]
    pub fn lasting(&self, pace: PackedPace) -> PackedPace {
        if self.is_confirmed() { pace } else { PackedPace::default() }
    }

    /// Returns the pace that was kept with a sample, or else the present one.
    #[inline(always)]
    pub fn pace_or(&self, kept: PackedPace) -> Option<Pace> {
        kept.unpack().or_else(|| self.pace().unpack())
    }

    fn is_uneven(&self) -> bool {
        self.unevenness() >= IRREGULAR
    }

    /// Returns whether the distances take turns, as those of two senders with one interval do. A federation
    /// that leaves out every third sample makes them multiples.
    pub fn is_alternating(&self) -> bool {
        let [Some(a), Some(b), Some(c), Some(d)] = self.distances().map(Span::ms) else {
            return false;
        };
        let is_same = |one: i64, other: i64| (one - other).abs() <= (a + b) / (5 * JITTER_PARTS);
        is_same(a, c) && is_same(b, d) && ![a, 2 * a, a / 2].iter().any(|it| is_same(*it, b))
    }

    /// Returns the pace if it is known, and the series is even.
    #[inline(always)]
    pub fn even_pace(&self) -> Option<PackedPace> {
        let step = self.step();
        (self.unevenness() == 0 && step.0 > 0).then_some(PackedPace::of_step(step))
    }

    /// Takes a distance of an even series that leaves its step as it is. Returns false for any other.
    #[inline(always)]
    pub fn on_usual_distance(&mut self, ms: i64, step: i64) -> bool {
        let next = self.with(Span::of(ms), 0);
        let is_usual =
            next.step().ms() == Some(step) && (ms - step).abs() * JITTER_PARTS <= ms.min(step);
        if is_usual {
            *self = next;
        }
        is_usual
    }

    /// Unknown until a source has sent two samples.
    pub fn pace(&self) -> PackedPace {
        let (step, longest) = (self.step(), self.distances().into_iter().max().unwrap_or_default());
        let gap = match self.is_uneven() {
            // A distance may be a gap itself, and must not make every shorter gap look usual.
            true => longest.0.saturating_mul(2).min(step.0.saturating_mul(3)),
            false => step.0.saturating_add(step.0 / 2),
        };
        PackedPace { step, gap: Span(gap) }
    }
}

/// Returns whether both distances may be whole numbers of one interval, to a tenth of it.
fn are_multiples(one: i64, other: i64) -> bool {
    let (short, long) = (one.min(other).max(1), one.max(other));
    let rest = long % short;
    // Beyond three intervals, the jitter of the short distance adds up to more than the tenth.
    long > 3 * short + short / 2 || rest.min(short - rest) <= short / JITTER_PARTS
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pace_after(distances: &[i64]) -> Option<Pace> {
        let mut steps = Steps::default();
        distances.iter().for_each(|ms| steps.on_distance(*ms));
        steps.pace().unpack()
    }

    #[test]
    fn missed_scrapes_and_jitter_leave_the_step_as_it_is() {
        assert_eq!(pace_after(&[]), None);
        let pace = Some(Pace { step: 16_000, gap: 24_000 });
        assert_eq!(pace_after(&[16_000, 32_010, 48_100, 160_000]), pace);
    }

    #[test]
    fn an_interval_of_whole_seconds_is_known_exactly_and_any_other_to_a_unit() {
        assert_eq!(pace_after(&[4_960, 5_040]), Some(Pace { step: 5_000, gap: 7_500 }));
        assert_eq!(pace_after(&[600_300]), Some(Pace { step: 600_000, gap: 900_000 }));
        let step = |ms| pace_after(&[ms]).map(|pace| pace.step);
        assert_eq!([1, 252, 7_490, i64::MAX].map(step), [25, 250, 7_500, 819_000].map(Some));
    }

    #[test]
    fn a_shorter_interval_counts_at_once_and_a_longer_one_after_four_distances() {
        let step = |distances: &[i64]| pace_after(distances).map(|pace| pace.step);
        assert_eq!(step(&[32_000, 32_000, 16_000]), Some(16_000));
        assert_eq!(step(&[16_000, 32_000, 32_000, 32_000]), Some(16_000));
        assert_eq!(step(&[16_000, 32_000, 32_000, 32_000, 32_000]), Some(32_000));
    }

    #[test]
    fn an_uneven_series_has_a_gap_only_beyond_twice_its_longest_distance_or_three_steps() {
        assert_eq!(pace_after(&[11_200, 14_400]), Some(Pace { step: 11_200, gap: 28_800 }));
        assert_eq!(
            pace_after(&[11_200, 14_400, 16_000, 96_000]),
            Some(Pace { step: 11_200, gap: 33_600 })
        );
    }
}
