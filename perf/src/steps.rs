//! Checks that the arrived series go on without a hole and without a step back.

use crate::fault::Fault;
use crate::fleet::{Fleet, LOOK_JITTER_MS, Replica};
use crate::reading::Reader;
use crate::replica::{INTERVAL_MS, put_labels};

/// Steps between the samples of each series.
#[derive(Debug, Default, PartialEq)]
pub struct Steps {
    /// All samples.
    pub samples: u64,
    /// Samples that are not newer than the one before.
    pub back: u64,
    /// Samples after a longer step than from scrape to scrape.
    pub gaps: u64,
    /// Samples with a value that no source has sent.
    pub wrong: u64,
}

impl Steps {
    /// Checks the samples in these bodies, which have no replica label.
    pub fn of(fleet: &Fleet, series: usize, bodies: &[Vec<u8>]) -> Result<Self, Fault> {
        let reader = Reader::with_labels(series, |number| {
            let (mut labels, replica) =
                (Vec::new(), Replica { number: 0, shards: 1, is_labelled: false });
            put_labels(&mut labels, &fleet.labels(number, replica));
            labels
        });
        // A sample within half an interval is of the same round. The proxy knows an interval to 16 ms.
        let step_ms_max = INTERVAL_MS * 3 / 2 + 16;
        let mut last_ms = vec![None; series];
        let mut steps = Self::default();
        for body in bodies {
            reader.read(body, |arrived| {
                let last = last_ms[arrived.series].replace(arrived.time_ms);
                let step_ms = last.map_or(1, |last| arrived.time_ms - last);
                let expected = fleet.value(arrived.series, arrived.time_ms);
                steps.samples += 1;
                steps.back += u64::from(step_ms <= 0);
                // A sample with a time of its own is up to one look older than its scrape.
                let age_ms =
                    (INTERVAL_MS + LOOK_JITTER_MS) * i64::from(fleet.has_own_times(arrived.series));
                steps.gaps += u64::from(step_ms > step_ms_max + age_ms);
                steps.wrong += u64::from(expected.to_bits() != arrived.value.to_bits());
            })?;
        }
        Ok(steps)
    }

    pub fn is_whole(&self) -> bool {
        self.samples > 0 && self.back + self.gaps + self.wrong == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fleet::Shape;
    use crate::replica::body_of;

    #[test]
    fn a_gap_and_a_step_back_are_found() {
        let (fleet, replica) = (
            Fleet::new(&[Shape::Application], 500),
            Replica { number: 0, shards: 1, is_labelled: false },
        );
        let batch = fleet.batches(replica).remove(0);
        let steps = |seconds: &[i64]| {
            let body =
                |second: &i64| body_of(&fleet, replica, &batch, 1_770_000_000_000 + 1000 * second);
            Steps::of(&fleet, 500, &Vec::from_iter(seconds.iter().map(body))).expect("readable")
        };
        assert_eq!(steps(&[0, 15, 22, 37]), Steps { samples: 2000, ..Steps::default() });
        assert_eq!(steps(&[0, 15, 39]), Steps { samples: 1500, gaps: 500, ..Steps::default() });
        assert_eq!(steps(&[0, 15, 15]), Steps { samples: 1500, back: 500, ..Steps::default() });
    }
}
