//! Recognizes a series of version 1 by the bytes of its labels, so that they are parsed only once.
//!
//! A sender encodes the labels of a series the same way each time. Their raw bytes are hashed, and
//! a [`LabelCache`] returns the result of an earlier parse. A hit proves that the bytes are
//! complete labels, so their end can be guessed from the end of the series.
//!
//! The hash includes the replica labels, so each replica has entries of its own, in the order of its
//! own shards. Sharing them would save 30 bytes a series, but each look-up would have to search for
//! the label first. An entry tells where the replica labels are. The key is seeded with those of the
//! last parsed series, so a hit also proves that they are the same.
//!
//! Version 2 renumbers its symbols in each request, so nothing can be cached across requests. But
//! within a request nine labels in ten are repeats, and `KnownPairs` finds each of those by the
//! bytes of its two references.

use std::ops::Range;

use super::edits::Edit;
pub use super::series::Identity;
use super::series::{LabelSum, SeriesHasher, TextHash};

/// Number of series that are prefetched together when they don't arrive in the last scrape's order.
pub const PREFETCHED_MAX: usize = 32;

/// A series with more replica labels than this is not cached. Nearly all senders have one.
const REPLICA_LABELS_MAX: usize = 2;

/// Keyed hash of the bytes of a series' labels, and of the settings that they are read with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LabelSetKey(pub u128);

/// The result of parsing a series' labels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cached {
    pub identity: Identity,
    /// The offset of the first replica label in the series, or 0 without one.
    pub first_cut: u16,
    /// The distance from there to the second, or 0 without one.
    pub cut_distance: u16,
}

/// Remembers identities. It may forget any, but must never return that of another key.
pub trait LabelCache {
    /// Checks only the entry that the order of an earlier scrape predicts.
    fn guess(&mut self, key: LabelSetKey) -> Option<Cached>;

    /// Looks a key up in the whole cache.
    fn find(&mut self, key: LabelSetKey) -> Option<Cached>;

    /// Looks several keys up at once. It may overlook some that [`LabelCache::find`] would find.
    fn find_most(
        &mut self,
        keys: &[LabelSetKey; PREFETCHED_MAX],
    ) -> [Option<Cached>; PREFETCHED_MAX];

    fn add(&mut self, key: LabelSetKey, cached: Cached);
}

/// Computes the keys of the series in one message.
pub(super) struct LabelSetKeys<'r, 'b> {
    message: &'b [u8],
    hasher: &'r SeriesHasher,
    /// Hash of the replica label names and the aliases.
    settings: TextHash,
    /// The replica labels of the last series that was parsed, as encoded fields. Unused ones are empty.
    expected: [&'b [u8]; REPLICA_LABELS_MAX],
    /// Hash of `settings` and `expected`.
    seed: TextHash,
}

impl<'r, 'b> LabelSetKeys<'r, 'b> {
    pub fn new(message: &'b [u8], hasher: &'r SeriesHasher, settings: TextHash) -> Self {
        let expected = [&[][..]; REPLICA_LABELS_MAX];
        LabelSetKeys { message, hasher, settings, expected, seed: settings }
    }

    /// Returns the key of the labels in this range, or `None` if they are very long.
    #[inline(always)]
    pub fn key(&self, labels: Range<usize>) -> Option<LabelSetKey> {
        let hash = self.hasher.chain(self.seed, &self.message[labels.start..], labels.len())?;
        Some(LabelSetKey(hash.bits()))
    }

    /// Returns the number of bytes that the expected replica labels take.
    #[inline(always)]
    pub fn cut_bytes(&self) -> usize {
        self.expected.iter().map(|it| it.len()).sum()
    }

    /// Adds the edits that cut the replica labels of a cached series, which begins at `start`.
    #[inline(always)]
    pub fn push_cuts(&self, start: usize, cached: &Cached, edits: &mut Vec<Edit>) {
        let first = start + usize::from(cached.first_cut);
        let places: [_; REPLICA_LABELS_MAX] = [first, first + usize::from(cached.cut_distance)];
        for (field, at) in self.expected.iter().zip(places) {
            if !field.is_empty() {
                edits.push(Edit::cut(at..at + field.len()));
            }
        }
    }

    /// Expects the replica labels at `cuts` in the next series too. Returns whether they were already
    /// expected, or `None` if they are too many.
    pub fn expect(&mut self, cuts: &[Edit]) -> Option<bool> {
        let mut fields = [&[][..]; REPLICA_LABELS_MAX];
        for (field, cut) in fields.get_mut(..cuts.len())?.iter_mut().zip(cuts) {
            *field = &self.message[cut.place()];
        }
        let is_same = fields == self.expected;
        if !is_same {
            let hashes = fields[..cuts.len()].iter().map(|it| self.hasher.text(it));
            (self.expected, self.seed) = (fields, hashes.fold(self.settings, TextHash::then));
        }
        Some(is_same)
    }
}

/// Log2 of the slots in `KnownPairs`. A request of 2000 series has a few thousand distinct labels,
/// but only a few dozen are in use at a time.
const SLOT_BITS: u32 = 9;
const SLOTS: usize = 1 << SLOT_BITS;
/// Multiplier that hashes a `Pair` to its slot: the golden ratio in 32 bits. A collision only
/// causes a label to be parsed again.
const SPREAD: u32 = 0x9e37_79b9;
/// Marks an empty slot: four varint continuation bytes can't be two references.
const NO_PAIR: u32 = u32::MAX;

/// A version 2 label as the raw bytes of its name and value references, if those fit in four bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pair(u32);

/// A direct-mapped cache of the version 2 labels already hashed in the current request.
#[derive(Debug, Default)]
pub(super) struct KnownPairs(Option<Box<Slots>>);

/// The table of `KnownPairs`: keys and values in parallel arrays.
#[derive(Debug)]
struct Slots {
    pairs: [u32; SLOTS],
    /// The hashes of each cached label, and whether it is a replica label.
    sums: [(LabelSum, bool); SLOTS],
}

impl KnownPairs {
    /// Empties the cache. Call it before each request, because symbols are numbered per request.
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
