//! Result of the demo: samples stored, missing and overlapping, and silence.
//!
//! Everything is counted from the samples that arrived at the endpoint. Every sender scrapes once
//! in each interval, so each series should have one stored sample per interval, from any sender.

use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredSample {
    /// Number of the series, from 0 in the order of arrival.
    pub series: usize,
    /// Number of the sender that scraped the sample.
    pub sender: u32,
    pub timestamp_ms: i64,
    pub arrived_ms: i64,
    /// The sample is of the target that the sender with the highest weight cannot reach.
    pub is_distant: bool,
}

/// Everything that has arrived at the endpoint.
#[derive(Debug, Default)]
pub struct Arrivals {
    /// All samples but `up`, in the order of arrival.
    pub samples: Vec<StoredSample>,
    /// Timestamp of each `up` = 0 of the distant target.
    pub down_ms: Vec<i64>,
}

/// The time for which samples are expected.
#[derive(Clone, Copy, Debug)]
pub struct ScrapePeriod {
    /// First scrape of the first sender.
    pub start_ms: i64,
    /// End of scraping.
    pub end_ms: i64,
    /// Span between two scrapes of a sender.
    pub interval_ms: i64,
}

/// The demo's figures, counted from the samples that reached its endpoint.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DemoResult {
    /// Stored samples by the number of their sender.
    pub stored: BTreeMap<u32, usize>,
    /// Scrapes without a stored sample, summed over all series.
    pub missing: usize,
    /// Stored samples that are not newer than the last of their series, or that come from a second
    /// sender at the same time.
    pub overlapping: usize,
    /// Sum of all silences of more than one and a half intervals.
    pub silence_ms: i64,
    /// Stored samples of the distant target.
    pub distant: usize,
    /// Rounds in which the distant target is stored as down, though a standby has reached it.
    pub distant_down: usize,
}

impl DemoResult {
    /// Counts the stored, missing and overlapping samples. `series` is the expected number of
    /// series.
    pub fn of(arrivals: &Arrivals, series: usize, period: &ScrapePeriod) -> DemoResult {
        let stored = &arrivals.samples;
        // Ignore the first and last intervals, in which a standby may have no scrape to fill in.
        let shared = period.start_ms + period.interval_ms..period.end_ms - period.interval_ms;
        let mut result = DemoResult {
            distant: stored.iter().filter(|sample| sample.is_distant).count(),
            distant_down: arrivals.down_ms.iter().filter(|ms| shared.contains(ms)).count(),
            ..DemoResult::default()
        };
        let mut samples_of: Vec<Vec<StoredSample>> = vec![Vec::new(); series];
        for sample in stored {
            *result.stored.entry(sample.sender).or_default() += 1;
            // A series beyond those known would be the endpoint's mistake; it is counted anyway.
            if sample.series >= samples_of.len() {
                samples_of.resize(sample.series + 1, Vec::new());
            }
            samples_of[sample.series].push(*sample);
        }
        for samples in &samples_of {
            let times = samples.iter().map(|sample| sample.timestamp_ms);
            let gaps = gaps(times, period).into_iter();
            result.missing += gaps.map(|gap| scrapes_in(gap, period)).sum::<usize>();
            result.overlapping += overlapping(samples, period);
        }
        let arrivals = stored.iter().map(|sample| sample.arrived_ms);
        let gaps = gaps(arrivals, period).into_iter();
        result.silence_ms = gaps.filter(|gap| is_long(*gap, period)).sum();
        result
    }

    pub fn stored_total(&self) -> usize {
        self.stored.values().sum()
    }
}

/// Returns the gaps between consecutive times, including those at both ends of the period.
fn gaps(times: impl Iterator<Item = i64>, period: &ScrapePeriod) -> Vec<i64> {
    let mut times: Vec<i64> = times.chain([period.start_ms, period.end_ms]).collect();
    times.sort_unstable();
    times.array_windows().map(|[earlier, later]| later - earlier).collect()
}

/// True beyond one and a half intervals. The half allows for another phase: after a failover the
/// next sample may come later, but a healthy successor scrapes within one interval.
fn is_long(gap_ms: i64, period: &ScrapePeriod) -> bool {
    2 * gap_ms > 3 * period.interval_ms
}

/// Number of missed scrapes in a gap: one for each whole interval that ends more than half an
/// interval before the gap does. Zero for a gap that is not long.
fn scrapes_in(gap_ms: i64, period: &ScrapePeriod) -> usize {
    let doubled = 2 * gap_ms - period.interval_ms - 1;
    usize::try_from(doubled.div_euclid(2 * period.interval_ms)).unwrap_or(0)
}

/// Counts the samples of one series, in the order of arrival, that overlap with others.
///
/// A sample overlaps if it is not newer than all before it. That alone would miss two senders whose
/// scrapes alternate in time. So a sample also overlaps if its sender comes back within one and a
/// half of its own intervals: it had never stopped, and the samples in between came from a second
/// sender. In a right failover one sender ends before the next begins; the first may come back
/// later.
fn overlapping(samples: &[StoredSample], period: &ScrapePeriod) -> usize {
    let mut newest_ms = i64::MIN;
    let mut last_sender = None;
    let mut last_ms = BTreeMap::new();
    let mut count = 0;
    for sample in samples {
        let own_last = last_ms.insert(sample.sender, sample.timestamp_ms);
        let changes = last_sender.replace(sample.sender) != Some(sample.sender);
        let never_stopped =
            own_last.is_some_and(|last| !is_long(sample.timestamp_ms - last, period));
        count += usize::from(sample.timestamp_ms <= newest_ms || (changes && never_stopped));
        newest_ms = newest_ms.max(sample.timestamp_ms);
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: u32 = 1;
    const B: u32 = 2;

    /// Ten seconds with a scrape each.
    const PERIOD: ScrapePeriod = ScrapePeriod { start_ms: 0, end_ms: 10_000, interval_ms: 1000 };

    /// The result for one series whose samples arrive as they are scraped.
    fn result_of(samples: &[(u32, i64)]) -> DemoResult {
        let stored: Vec<StoredSample> =
            samples.iter().map(|(sender, ms)| stored(*sender, *ms)).collect();
        DemoResult::of(&arrivals(&stored), 1, &PERIOD)
    }

    fn stored(sender: u32, timestamp_ms: i64) -> StoredSample {
        StoredSample {
            series: 0,
            sender,
            timestamp_ms,
            arrived_ms: timestamp_ms,
            is_distant: false,
        }
    }

    fn arrivals(samples: &[StoredSample]) -> Arrivals {
        Arrivals { samples: samples.to_vec(), down_ms: Vec::new() }
    }

    #[test]
    fn the_distant_target_counts_as_down_only_in_rounds_that_a_standby_has_scraped() {
        let samples = vec![stored(A, 0), StoredSample { is_distant: true, ..stored(B, 400) }];
        let result =
            DemoResult::of(&Arrivals { samples, down_ms: vec![0, 5000, 9800] }, 1, &PERIOD);
        assert_eq!((result.distant, result.distant_down), (1, 1));
    }

    /// Scrapes of `sender` at its phase, from the second `first` up to but without `end`.
    fn scrapes(sender: u32, phase_ms: i64, first: i64, end: i64) -> Vec<(u32, i64)> {
        (first..end).map(|second| (sender, second * 1000 + phase_ms)).collect()
    }

    #[test]
    fn one_sender_without_a_pause_is_all_well() {
        let result = result_of(&scrapes(A, 0, 0, 10));
        assert_eq!((result.missing, result.overlapping, result.silence_ms), (0, 0, 0));
        assert_eq!(result.stored, BTreeMap::from([(A, 10)]));
        assert_eq!(result.stored_total(), 10);
    }

    #[test]
    fn a_failover_and_one_back_later_are_all_well() {
        let samples = [scrapes(A, 0, 0, 3), scrapes(B, 400, 2, 7), scrapes(A, 0, 7, 10)].concat();
        let result = result_of(&samples);
        assert_eq!((result.missing, result.overlapping, result.silence_ms), (0, 0, 0));
    }

    #[test]
    fn a_time_without_a_sender_is_missing_scrapes_and_silence() {
        // The last sample of A is at 2.0, the first of B at 7.4: none near 3, 4, 5, 6.
        let samples = [scrapes(A, 0, 0, 3), scrapes(B, 400, 7, 10)].concat();
        let result = result_of(&samples);
        assert_eq!((result.missing, result.overlapping, result.silence_ms), (4, 0, 5400));
    }

    #[test]
    fn a_gap_counts_from_one_and_a_half_intervals_on() {
        let cases = [(0, 0), (999, 0), (1000, 0), (1500, 0), (1501, 1), (2000, 1), (2500, 1)];
        let more = [(2501, 2), (3000, 2), (5400, 4), (5600, 5)];
        for (gap_ms, missing) in cases.into_iter().chain(more) {
            assert_eq!(scrapes_in(gap_ms, &PERIOD), missing, "{gap_ms} ms");
            assert_eq!(is_long(gap_ms, &PERIOD), missing > 0, "{gap_ms} ms");
        }
    }

    #[test]
    fn what_is_missing_at_either_end_counts_too() {
        assert_eq!(result_of(&scrapes(A, 0, 3, 10)).missing, 2, "1 and 2");
        assert_eq!(result_of(&scrapes(A, 0, 0, 6)).missing, 4, "6, 7, 8 and 9");
    }

    #[test]
    fn a_series_never_stored_is_missing_as_a_whole() {
        let stored: Vec<StoredSample> =
            scrapes(A, 0, 0, 10).iter().map(|(sender, ms)| stored(*sender, *ms)).collect();
        assert_eq!(DemoResult::of(&arrivals(&stored), 3, &PERIOD).missing, 2 * 9);
        let nothing = DemoResult::of(&arrivals(&[]), 1, &PERIOD);
        assert_eq!((nothing.missing, nothing.silence_ms), (9, 10_000));
    }

    #[test]
    fn two_senders_at_a_time_overlap_although_their_timestamps_rise() {
        let mut samples = [scrapes(A, 0, 0, 10), scrapes(B, 400, 0, 10)].concat();
        samples.sort_by_key(|(_, ms)| *ms);
        let result = result_of(&samples);
        assert_eq!(result.overlapping, 20 - 2, "all but the first of each");
        assert_eq!(result.missing, 0);
    }

    #[test]
    fn one_sample_of_a_second_sender_overlaps() {
        let mut samples = scrapes(A, 0, 0, 10);
        samples.insert(4, (B, 3400));
        assert_eq!(result_of(&samples).overlapping, 1);
    }

    #[test]
    fn a_timestamp_that_does_not_rise_overlaps() {
        // B begins before the last sample of A, with three samples that A has covered.
        let late = [scrapes(A, 0, 0, 6), scrapes(B, 400, 2, 10)].concat();
        assert_eq!(result_of(&late).overlapping, 3);
        let twice = [(A, 0), (A, 1000), (A, 1000), (A, 2000)];
        assert_eq!(result_of(&twice).overlapping, 1);
        let back = [(A, 0), (B, 3000), (A, 2900), (A, 3900)];
        assert_eq!(result_of(&back).overlapping, 1);
    }

    #[test]
    fn series_are_counted_each_on_its_own() {
        let both = |ms| [stored(A, ms), StoredSample { series: 1, ..stored(A, ms) }];
        let all: Vec<StoredSample> = (0..10).flat_map(|second| both(second * 1000)).collect();
        let result = DemoResult::of(&arrivals(&all), 2, &PERIOD);
        assert_eq!((result.missing, result.overlapping), (0, 0));
        assert_eq!(result.stored_total(), 20);
    }
}
