//! Samples that have ended unsent before the step of their series was confirmed.
//!
//! The step of a new series may be too long: `a` at 0 and 20 hides that it has missed the scrape at 10, and `b`'s 6
//! looks covered. Holding `b`'s sample until the step is certain would delay `a`'s. So only the count waits: the
//! sample is judged again once the step is [confirmed](super::steps::Steps::is_confirmed).
//!
//! Each series of a healthy pair has two such samples. They are kept by scrape, so that each needs only its series.
//! `--hold-memory` is their bound: while it is full, a visit judges them with the steps as they are.

use crate::ledger::sources::Slot;
use crate::ledger::table::{PARTS, SeriesIndex};

/// Memory of a scrape and of a sample, with the unused room in the lists.
const SCRAPE_BYTES: usize = 36;
const SAMPLE_BYTES: usize = 6;

/// All that tentative samples of one scrape have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scrape {
    pub time: i64,
    pub source: Slot,
    /// The minute in which the samples ended, wrapping.
    pub minute: u8,
    /// The samples were counted as covered then.
    pub is_counted: bool,
}

/// The samples are visited by the chunks of the table, so the order in which they have ended changes no count.
#[derive(Debug, Default)]
pub struct TentativeSamples {
    chunks: Vec<Chunk>,
    bytes: usize,
}

/// The tentative samples of the series in one chunk of the table.
#[derive(Debug, Default)]
struct Chunk {
    /// Each with the number of its entries in `series`.
    scrapes: Vec<(Scrape, usize)>,
    series: Vec<SeriesIndex>,
}

impl TentativeSamples {
    #[inline]
    pub fn add(&mut self, scrape: Scrape, series: SeriesIndex) {
        if self.chunks.len() <= series.chunk() {
            self.chunks.resize_with(series.chunk() + 1, Chunk::default);
        }
        let chunk = &mut self.chunks[series.chunk()];
        match chunk.scrapes.last_mut().filter(|(last, _)| *last == scrape) {
            Some((_, samples)) => *samples += 1,
            None => {
                chunk.scrapes.push((scrape, 1));
                self.bytes += SCRAPE_BYTES;
            }
        }
        chunk.series.push(series);
        self.bytes += SAMPLE_BYTES;
    }

    /// Takes out the samples of one of [`PARTS`] parts.
    pub fn take_part(&mut self, part: usize) -> Vec<(Scrape, SeriesIndex)> {
        let mut taken = Vec::new();
        for chunk in self.chunks.iter_mut().skip(part).step_by(PARTS) {
            let Chunk { scrapes, series } = std::mem::take(chunk);
            self.bytes -= scrapes.len() * SCRAPE_BYTES + series.len() * SAMPLE_BYTES;
            let scrapes =
                scrapes.into_iter().flat_map(|(it, samples)| std::iter::repeat_n(it, samples));
            taken.extend(scrapes.zip(series));
        }
        taken
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }
}
