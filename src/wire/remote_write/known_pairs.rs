//! Per-request cache of version 2 labels, keyed by the bytes of their two symbol references.
//!
//! Symbols are renumbered in each request, so nothing can be cached across requests. But within a
//! request nine labels in ten are repeats, and each of those costs only a lookup and an addition.

use std::ops::Range;

use super::edits::Edit;
use super::label_sum::LabelSum;

/// A request of 2000 series has some thousand labels, of which a few dozen are in use at a time.
const SLOT_BITS: u32 = 9;
const SLOTS: usize = 1 << SLOT_BITS;
/// Spreads pairs over the slots: the golden ratio in 32 bits. Pairs that collide are only read again.
const SPREAD: u32 = 0x9e37_79b9;
/// Marks an empty slot: four varint continuation bytes can't be two references.
const NO_PAIR: u32 = u32::MAX;

/// The bytes of two references that take four at most.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pair(u32);

#[derive(Debug, Default)]
pub(super) struct KnownPairs(Option<Box<Slots>>);

#[derive(Debug)]
struct Slots {
    pairs: [u32; SLOTS],
    sums: [(LabelSum, bool); SLOTS],
}

impl KnownPairs {
    /// To be called before each request.
    pub fn clear(&mut self) {
        let empty = || Slots { pairs: [NO_PAIR; SLOTS], sums: [(LabelSum::EMPTY, false); SLOTS] };
        self.0.get_or_insert_with(|| Box::new(empty())).pairs.fill(NO_PAIR);
    }

    /// Adds labels to `sum` while they are cached, and records cuts for replica labels. Returns the
    /// offset after them, and the uncached pair there if it can be inserted.
    #[inline(always)]
    pub fn add_known(
        &self,
        sum: &mut LabelSum,
        message: &[u8],
        Range { start: mut at, end }: Range<usize>,
        edits: &mut Option<Vec<Edit>>,
    ) -> (usize, Option<Pair>) {
        let Some(slots) = &self.0 else { return (at, None) };
        while let Some(word) = message.get(at..at + 4).and_then(<[u8]>::first_chunk) {
            let word = u32::from_le_bytes(*word);
            let ends = !word & 0x8080_8080;
            let second_end = ends & ends.wrapping_sub(1);
            let behind = at + second_end.trailing_zeros() as usize / 8 + 1;
            if second_end == 0 || behind > end {
                break;
            }
            let pair = Pair(word & (second_end ^ (second_end - 1)));
            if slots.pairs[pair.slot()] != pair.0 {
                return (at, Some(pair));
            }
            let (label, is_replica) = &slots.sums[pair.slot()];
            sum.add(label);
            if *is_replica && let Some(edits) = edits {
                edits.push(Edit::cut(at..behind));
            }
            at = behind;
        }
        (at, None)
    }

    pub fn insert(&mut self, pair: Pair, label: LabelSum, is_replica: bool) {
        if let Some(slots) = &mut self.0 {
            (slots.pairs[pair.slot()], slots.sums[pair.slot()]) = (pair.0, (label, is_replica));
        }
    }
}

impl Pair {
    #[inline(always)]
    fn slot(self) -> usize {
        (self.0.wrapping_mul(SPREAD) >> (u32::BITS - SLOT_BITS)) as usize
    }
}
