//! A compressed request whose timestamps can be changed in place.
//!
//! Two replicas that catch up send a million samples a second, and encoding those would take a whole core.
//! So each request is compressed once. A timestamp is a literal in the snappy block, or a copy of one, so
//! changing the literals changes all. The values stay the same from round to round, and so are the same in all replicas:
//! counters that rest at two totals would be each replica's own. All series must have the time of their scrape.

use crate::body::varint;
use crate::fleet::{Batch, Fleet, Replica};
use crate::replica::{INTERVAL_MS, body_with};

/// A time between the years 1972 and 2108 takes six bytes.
const TIME_BYTES: usize = 6;
/// Any time of these years.
const FIRST_ROUND_MS: i64 = 1_770_000_000_000;
/// The longest literal whose length fits into its tag.
const LITERAL_BYTES_MAX: usize = 60;

pub struct Stencil {
    block: Vec<u8>,
    /// The places in the block that hold a byte of a timestamp.
    holes: Vec<(usize, TimeByte)>,
    /// The time from the begin of a round until the request is full.
    pub due_ms: i64,
    pub samples: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct TimeByte {
    /// The time from the begin of the round to the scrape.
    offset_ms: u16,
    index: u8,
}

impl Stencil {
    pub fn of(fleet: &Fleet, replica: Replica, batch: &Batch) -> Stencil {
        let resting = |series, _| fleet.value(series, FIRST_ROUND_MS);
        let block = body_with(resting, (fleet, replica), batch, FIRST_ROUND_MS);
        let message = snap::raw::Decoder::new().decompress_vec(&block).expect("it was just made");
        let times = time_bytes(&message, batch);
        let mut stencil = Stencil {
            block: varint(message.len() as u64),
            holes: Vec::new(),
            due_ms: offset_ms(batch.due()).into(),
            samples: batch.series.len(),
        };
        let (mut rest, mut at) = (&block[stencil.block.len()..], 0);
        while !rest.is_empty() {
            let (element_bytes, length, distance) = element(rest);
            let own = at..at + length;
            // A copy stays only if its bytes change together with those that it repeats.
            if distance.is_some_and(|back| times[at - back..][..length] == times[own.clone()]) {
                stencil.block.extend_from_slice(&rest[..element_bytes]);
            } else {
                stencil.put_literals(&message[own.clone()], &times[own]);
            }
            (rest, at) = (&rest[element_bytes..], at + length);
        }
        stencil.block.shrink_to_fit();
        stencil
    }

    /// Returns the body for the round that begins at this time.
    pub fn body(&self, round_ms: i64) -> Vec<u8> {
        let mut body = self.block.clone();
        for &(place, TimeByte { offset_ms, index }) in &self.holes {
            let bits = ((round_ms + i64::from(offset_ms)) >> (7 * index)) as u8 & 0x7f;
            body[place] = if usize::from(index) + 1 < TIME_BYTES { bits | 0x80 } else { bits };
        }
        body
    }

    fn put_literals(&mut self, bytes: &[u8], times: &[Option<TimeByte>]) {
        for (bytes, times) in bytes.chunks(LITERAL_BYTES_MAX).zip(times.chunks(LITERAL_BYTES_MAX)) {
            self.block.push((bytes.len() as u8 - 1) << 2);
            let places = (self.block.len()..).zip(times);
            self.holes.extend(places.filter_map(|(place, time)| Some((place, (*time)?))));
            self.block.extend_from_slice(bytes);
        }
    }
}

fn offset_ms(phase: f64) -> u16 {
    (phase * INTERVAL_MS as f64) as u16
}

/// Marks the bytes of a message that belong to timestamps: the last ones of each series.
fn time_bytes(message: &[u8], batch: &Batch) -> Vec<Option<TimeByte>> {
    let (mut times, mut end) = (vec![None; message.len()], 0);
    for (_, phase) in &batch.series {
        // A series has between 128 bytes and 16 KiB, so its length takes two.
        end += 3 + usize::from(message[end + 1] & 0x7f) + (usize::from(message[end + 2]) << 7);
        for (index, time) in (0..).zip(&mut times[end - TIME_BYTES..end]) {
            *time = Some(TimeByte { offset_ms: offset_ms(*phase), index });
        }
    }
    assert_eq!(end, message.len(), "the message is these series");
    times
}

/// Reads a snappy element: its own bytes, the bytes that it stands for, and a copy's distance.
fn element(block: &[u8]) -> (usize, usize, Option<usize>) {
    let number = |bytes: usize| {
        block[1..=bytes].iter().rev().fold(0, |number, byte| number << 8 | usize::from(*byte))
    };
    match (block[0] & 3, usize::from(block[0] >> 2)) {
        (0, short @ ..LITERAL_BYTES_MAX) => (short + 2, short + 1, None),
        (0, long) => {
            let length_bytes = long + 1 - LITERAL_BYTES_MAX;
            let length = number(length_bytes) + 1;
            (1 + length_bytes + length, length, None)
        }
        (1, tag) => (2, (tag & 7) + 4, Some(tag >> 3 << 8 | number(1))),
        (2, tag) => (3, tag + 1, Some(number(2))),
        (_, tag) => (5, tag + 1, Some(number(4))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fleet::Shape;
    use crate::reading::Reader;
    use crate::replica::{body_of, put_labels};

    #[test]
    fn a_later_round_has_the_same_series_and_values_at_its_own_times_and_the_usual_size() {
        let (fleet, replica) = (
            Fleet::new(&[Shape::Application], 8000),
            Replica { number: 1, shards: 4, is_labelled: false },
        );
        let reader = Reader::with_labels(8000, |series| {
            let mut labels = Vec::new();
            put_labels(&mut labels, &fleet.labels(series, replica));
            labels
        });
        let round_ms = FIRST_ROUND_MS + 987_654_321_012;
        for batch in fleet.batches(replica) {
            let (body, mut read) = (Stencil::of(&fleet, replica, &batch).body(round_ms), vec![]);
            reader.read(&body, |it| read.push((it.series, it.time_ms, it.value))).expect("a body");
            let due = batch.series.iter().map(|&(series, phase)| {
                (
                    series,
                    round_ms + i64::from(offset_ms(phase)),
                    fleet.value(series, FIRST_ROUND_MS),
                )
            });
            assert_eq!(read, Vec::from_iter(due));
            let usual = body_of(&fleet, replica, &batch, FIRST_ROUND_MS).len();
            assert!(body.len() < usual + usual / 10, "{} for {usual} bytes", body.len());
        }
    }
}
