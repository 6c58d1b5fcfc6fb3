//! Checks that the arrived series go on without a hole and without a step back.

use super::source::Rate;
use crate::fault::Fault;
use crate::reading::Reader;
use crate::scrape::{nine_labels, value};

/// Steps between the samples of each series.
#[derive(Debug, Default, PartialEq)]
pub struct Steps {
    /// All samples.
    pub samples: u64,
    /// Samples that are not newer than the one before.
    pub back: u64,
    /// Samples after a longer step than from scrape to scrape.
    pub gaps: u64,
    pub longest_ms: i64,
    /// Samples with a value that no source has sent.
    pub wrong: u64,
}

impl Steps {
    /// Checks the samples in these bodies.
    pub fn of(rate: Rate, bodies: &[Vec<u8>]) -> Result<Self, Fault> {
        let reader = Reader::with_labels(rate.series, nine_labels);
        // A sample within half an interval is of the same round. Each end may be rounded by a millisecond.
        let step_ms_max = rate.interval().as_millis() as i64 * 3 / 2 + 1;
        let mut last_ms = vec![None; rate.series];
        let mut steps = Self::default();
        for body in bodies {
            reader.read(body, |arrived| {
                let last = last_ms[arrived.series].replace(arrived.time_ms);
                let step_ms = last.map_or(1, |last| arrived.time_ms - last);
                let expected = value(arrived.series, arrived.time_ms);
                steps.samples += 1;
                steps.back += u64::from(step_ms <= 0);
                steps.gaps += u64::from(step_ms > step_ms_max);
                steps.longest_ms = steps.longest_ms.max(step_ms);
                steps.wrong += u64::from(expected.to_bits() != arrived.value.to_bits());
            })?;
        }
        Ok(steps)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scrape::Sheet;

    #[test]
    fn a_gap_and_a_step_back_are_found() {
        let rate = Rate { series: 2, body_samples: 2, samples_per_s: 2, connections: 1 };
        let mut sheet = Sheet::with_labels(0..2, 1, nine_labels);
        let start = 1_770_000_000_000;
        let mut steps = |times: &[i64]| {
            let bodies: Result<Vec<_>, _> =
                times.iter().map(|time| sheet.body(&[start + time])).collect();
            Steps::of(rate, &bodies.expect("bodies")).expect("readable")
        };
        let whole = steps(&[0, 1000, 1500, 2500]);
        assert_eq!((whole.samples, whole.back, whole.gaps, whole.longest_ms), (8, 0, 0, 1000));
        let gap = steps(&[0, 1000, 2600]);
        assert_eq!((gap.back, gap.gaps, gap.longest_ms), (0, 2, 1600));
        assert_eq!(steps(&[0, 1000, 1000]).back, 2);
        assert_eq!(whole.wrong, 0);
    }
}
