//! Learns which pauses between a source's requests, or between its timestamps, are usual.
//!
//! A scrape interval recurs constantly. A restart also leaves a pause, but two restarts within
//! minutes are not a pattern. So a duration is usual if it occurs often, or accounts for most of
//! the time.

use crate::base::limits::UNUSUAL_PAUSES_MAX;
use crate::base::time::Millis;

/// Number of histogram buckets: the first ends at one second, and each further bound doubles.
const DURATION_BUCKETS: usize = 12;
/// A duration that occurs this often is usual.
const USUAL_OCCURRENCES_MIN: u32 = UNUSUAL_PAUSES_MAX + 1;

/// A histogram of durations, such as a source's pauses, that tells usual ones from outliers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DurationHistogram {
    pub longest: Millis,
    /// The second longest duration: at least two durations were this long or longer.
    pub second: Millis,
    /// The longest duration that is not an outlier. Cached, because it is read every 100 ms and
    /// changes far less often.
    usual: Millis,
    /// The buckets, shortest durations first.
    classes: [DurationBucket; DURATION_BUCKETS],
}

/// A histogram bucket of durations within a factor of two.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct DurationBucket {
    longest: Millis,
    total: Millis,
    count: u32,
}

impl DurationHistogram {
    /// Returns the longest usual duration. Longer ones are within a factor of two, or outliers.
    pub fn usual(&self) -> Millis {
        self.usual
    }

    /// Computes the longest duration that occurs often, or accounts for most of the time.
    fn find_usual(&self) -> Millis {
        let repeated = if self.longest > self.second.times(2) { self.second } else { self.longest };
        let all: u64 = self.classes.iter().map(|class| class.total.0).sum();
        let (mut total, mut count) = (0, 0);
        let usual = self.classes.iter().rev().find(|class| {
            total += class.total.0;
            count += class.count;
            class.count > 0 && (total * 2 >= all || count >= USUAL_OCCURRENCES_MIN)
        });
        let often = usual.map_or(repeated, |class| class.longest);
        if repeated > often.times(2) { often } else { repeated }
    }

    pub fn add(&mut self, length: Millis) {
        self.add_occurrences(length, 1);
    }

    /// Adds a duration that is known to recur.
    pub fn add_usual(&mut self, length: Millis) {
        self.add_occurrences(length, USUAL_OCCURRENCES_MIN);
    }

    fn add_occurrences(&mut self, length: Millis, times: u32) {
        if length == Millis(0) {
            return;
        }
        let class = (length.0 / 1000).checked_ilog2().map_or(0, |class| class as usize + 1);
        let class = &mut self.classes[class.min(DURATION_BUCKETS - 1)];
        class.longest = class.longest.max(length);
        class.total = class.total.after(length);
        class.count += times;
        self.second = self.second.max(if times > 1 { length } else { self.longest.min(length) });
        self.longest = self.longest.max(length);
        self.usual = self.find_usual();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rhythm(lengths: &[(u64, usize)]) -> DurationHistogram {
        let all = lengths.iter().flat_map(|(length, times)| std::iter::repeat_n(*length, *times));
        let mut rhythm = DurationHistogram::default();
        all.for_each(|length| rhythm.add(Millis(length)));
        rhythm
    }

    #[test]
    fn a_scrape_interval_is_usual_and_two_restarts_are_not() {
        assert_eq!(rhythm(&[(15_000, 2), (50, 40)]).usual(), Millis(15_000));
        assert_eq!(rhythm(&[(1_000, 60), (11_000, 1)]).usual(), Millis(1_000));
        assert_eq!(rhythm(&[(1_000, 25), (11_000, 1), (12_500, 1)]).usual(), Millis(1_000));
        assert_eq!(rhythm(&[(600_000, 2)]).usual(), Millis(600_000));
    }

    #[test]
    fn what_comes_often_is_usual_though_it_takes_little_of_the_time() {
        // Three targets close together, then a gap.
        assert_eq!(rhythm(&[(1_000, 60), (5_000, 4)]).usual(), Millis(5_000));
        let mut known = rhythm(&[(1_000, 60)]);
        known.add_usual(Millis(7_000));
        assert_eq!(known.usual(), Millis(7_000));
    }
}
