//! Dropped samples, and the number of rounds that are lost with them.
//!
//! A dropped sample is no loss yet. Each replica brings its round, a vmagent brings it again and again, and any
//! of these may be stored in the end. So a sample is settled only when nobody can bring its round any more.
//!
//! A stretch without a stored sample has no rounds of its own: replicas that scrape at 0, 10, 20 and at 6, 16, 26
//! can be paired in two ways. Counting from whichever sample came first gives a number that depends on the
//! network. Instead, the number of lost rounds is *the greatest number of lost samples that lie a scrape apart*
//! ([`Pace::soonest`]). One source's samples each count, and a replica adds only the scrapes that the others lack.
//!
//! Taking the oldest sample, and then always the next that is far enough, gives that number. It never falls when
//! a sample is added, so it can be a counter. Lost samples are remembered for a source that brings a backlog.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, RangeInclusive};

use crate::base::time::Millis;
use crate::ledger::missed::Miss;
use crate::ledger::sources::Slot;
use crate::ledger::steps::{Pace, PackedPace};
use crate::ledger::table::SeriesIndex;

/// Memory of an unsettled or a lost sample, with the unused room in the collections.
const SAMPLE_BYTES: usize = 72;
/// Bounds the work for one sample. Three replicas have fewer samples of a series in an hour, at 15 s.
const NEIGHBOURS_MAX: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SampleKey {
    pub series: SeriesIndex,
    pub time: i64,
    pub source: Slot,
}

#[derive(Clone, Copy, Debug)]
pub struct Dropping {
    pub at: Millis,
    pub pace: PackedPace,
    pub cause: Miss,
    /// The sample has counted as covered before.
    pub is_counted: bool,
}

/// The dropped samples whose rounds may still be stored.
#[derive(Debug, Default)]
pub struct UnsettledSamples {
    samples: BTreeMap<SampleKey, Dropping>,
    last_visited: Option<SampleKey>,
}

impl UnsettledSamples {
    /// A sample that is dropped again keeps its first entry.
    pub fn add(&mut self, sample: SampleKey, dropping: Dropping) {
        self.samples.entry(sample).or_insert(dropping);
    }

    pub fn remove(&mut self, sample: SampleKey) {
        self.samples.remove(&sample);
    }

    pub fn within(
        &self,
        series: SeriesIndex,
        times: RangeInclusive<i64>,
    ) -> impl Iterator<Item = SampleKey> {
        let key = |time: &i64, source| SampleKey { series, time: *time, source: Slot(source) };
        self.samples.range(key(times.start(), 0)..=key(times.end(), u16::MAX)).map(|(it, _)| *it)
    }

    /// Returns the samples in turn, so that one that stays unsettled holds up no other.
    pub fn visit_next(&mut self) -> Option<(SampleKey, Dropping)> {
        let after = self.last_visited.map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.samples.range((after, Bound::Unbounded)).next();
        let (sample, dropping) = next.or_else(|| self.samples.first_key_value())?;
        self.last_visited = Some(*sample);
        Some((*sample, *dropping))
    }

    pub fn count(&self) -> usize {
        self.samples.len()
    }

    pub fn bytes(&self) -> usize {
        self.count() * SAMPLE_BYTES
    }
}

/// The samples of rounds that the storage lacks for good.
#[derive(Debug, Default)]
pub struct LostSamples {
    begins_round: BTreeMap<(SeriesIndex, i64), bool>,
    /// The keys of `begins_round`, each with the time at which it was added.
    order: VecDeque<(Millis, SeriesIndex, i64)>,
}

impl LostSamples {
    /// Returns whether one more round is lost with this sample.
    pub fn add(&mut self, sample: SampleKey, pace: Option<Pace>, now: Millis) -> bool {
        let SampleKey { series, time, .. } = sample;
        self.begins_round.entry((series, time)).or_insert_with(|| {
            self.order.push_back((now, series, time));
            false
        });
        let scrape = pace.map_or(1, Pace::soonest);
        let before = self.begins_round.range((series, time - scrape + 1)..=(series, time));
        if before.rev().take(NEIGHBOURS_MAX).any(|(_, begins)| *begins) {
            return false;
        }
        // The later rounds may begin with other samples now, up to the first that begins as before.
        let (mut next, mut added) = (time, 0);
        let after = self.begins_round.range_mut((series, time)..=(series, i64::MAX));
        for (&(_, time), begins) in after.take(NEIGHBOURS_MAX) {
            match (std::mem::replace(begins, time >= next), time >= next) {
                (true, true) => break,
                (true, false) => added -= 1,
                (false, true) => (next, added) = (time + scrape, added + 1),
                (false, false) => {}
            }
        }
        added > 0
    }

    /// Forgets the oldest samples, while `is_due` says so of the time at which one was added and the number of all.
    pub fn forget_while(&mut self, is_due: impl Fn(Millis, usize) -> bool) {
        while let Some(&(added, series, time)) = self.order.front()
            && is_due(added, self.order.len())
        {
            self.begins_round.remove(&(series, time));
            self.order.pop_front();
        }
        if self.order.is_empty() {
            self.order.shrink_to_fit();
        }
    }

    pub fn count(&self) -> usize {
        self.order.len()
    }

    pub fn bytes(&self) -> usize {
        self.count() * SAMPLE_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the rounds that samples at these seconds count as, at an interval of 10 s.
    fn rounds(seconds: &[i64]) -> usize {
        let (mut lost, pace) = (LostSamples::default(), Some(Pace { step: 10_000, gap: 15_000 }));
        let key =
            |it: i64| SampleKey { series: SeriesIndex::NONE, time: it * 1000, source: Slot(0) };
        seconds.iter().filter(|it| lost.add(key(**it), pace, Millis(0))).count()
    }

    #[test]
    fn the_number_of_lost_rounds_is_the_same_in_whatever_order_the_samples_come() {
        let cases: [(&[i64], usize); 5] = [
            (&[0, 10, 20, 20], 3),
            (&[0, 5, 10, 15, 20, 25], 3),
            (&[0, 3, 7, 10, 13, 17], 2),
            // Each replica has missed scrapes that the other has.
            (&[0, 10, 16, 26, 36, 50], 5),
            (&[6, 10, 16, 20, 26], 3),
        ];
        for (seconds, expected) in cases {
            let count = seconds.len();
            for number in 0..(1..=count).product() {
                let (mut rest, mut digits) = (seconds.to_vec(), number);
                let pick = |left: usize| {
                    let place = digits % left;
                    digits /= left;
                    rest.remove(place)
                };
                let order = Vec::from_iter((1..=count).rev().map(pick));
                assert_eq!(rounds(&order), expected, "{order:?}");
            }
        }
    }
}
