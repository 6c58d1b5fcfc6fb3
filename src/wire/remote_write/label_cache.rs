//! Recognizes a series of version 1 by the bytes of its labels, so that they are parsed only once.
//!
//! A sender encodes the labels of a series the same way each time. Their raw bytes are hashed, and
//! a [`LabelCache`] returns the result of an earlier parse. A hit proves that the bytes are
//! complete labels, so their end can be guessed from the end of the series.
//!
//! Replica labels are left out of the hash, so that the replicas of a group share cache entries.
//! They must have the same bytes as in the previous series, or else the series is parsed.
//!
//! Version 2 renumbers its symbols in each request, so nothing can be cached across requests. But
//! within a request nine labels in ten are repeats, and `KnownPairs` finds each of those by the
//! bytes of its two references.

use std::ops::Range;

use memchr::memmem::Finder;

use super::edits::Edit;
pub use super::series::Identity;
use super::series::{LabelSum, SeriesHasher, TextHash};

/// Number of series that are prefetched together when they don't arrive in the last scrape's order.
pub const PREFETCHED_MAX: usize = 32;

/// A series with more replica labels than this is not cached. No sender has so many, and tracking
/// each takes 300 bytes.
pub(super) const REPLICA_LABELS_MAX: usize = 4;

/// Only this many bytes of a replica label are searched for, because `memmem` is slower with a
/// longer needle.
const SEARCHED_BYTES_MAX: usize = 32;

/// Keyed hash of the bytes of a series' labels, and of the settings that they are read with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LabelSetKey(pub u128);

/// Remembers identities. It may forget any, but must never return that of another key.
pub trait LabelCache {
    /// Checks only the entry that the order of an earlier scrape predicts.
    fn guess(&mut self, key: LabelSetKey) -> Option<Identity>;

    /// Looks a key up in the whole cache.
    fn find(&mut self, key: LabelSetKey) -> Option<Identity>;

    /// Looks several keys up at once. It may overlook some that [`LabelCache::find`] would find.
    fn find_most(
        &mut self,
        keys: &[LabelSetKey; PREFETCHED_MAX],
    ) -> [Option<Identity>; PREFETCHED_MAX];

    fn add(&mut self, key: LabelSetKey, identity: Identity);
}

/// Computes the keys of the series in one message.
pub(super) struct LabelSetKeys<'r, 'b> {
    message: &'b [u8],
    hasher: &'r SeriesHasher,
    /// Hash of the replica label names and the aliases, which seeds every key.
    settings: TextHash,
    /// The replica labels of the last series that was parsed.
    replica_labels: Vec<ReplicaLabel<'b>>,
}

/// A replica label that is expected in the next series, and is left out of its cache key.
struct ReplicaLabel<'b> {
    /// The label's encoded protobuf field, including tag and length.
    field: &'b [u8],
    /// Searches for the first bytes of the field.
    finder: Finder<'b>,
    /// The field's offset in the last series, and its distance from the end of the labels.
    at: usize,
    from_end: usize,
}

impl<'r, 'b> LabelSetKeys<'r, 'b> {
    pub fn new(message: &'b [u8], hasher: &'r SeriesHasher, settings: TextHash) -> Self {
        LabelSetKeys { message, hasher, settings, replica_labels: Vec::new() }
    }

    /// Returns the key of the labels in this range, or `None` if they lack an expected replica
    /// label or are very long.
    #[inline(always)]
    pub fn key(&mut self, Range { start, end }: Range<usize>) -> Option<LabelSetKey> {
        let (mut from, mut hash) = (start, self.settings);
        for label in &mut self.replica_labels {
            let (rest, field) = (&self.message[from..end], label.field);
            let is_there = |at: &usize| rest[*at..].starts_with(field);
            let same_place = rest.len().checked_sub(label.from_end).filter(is_there);
            let offset = same_place.or_else(|| label.finder.find(rest).filter(is_there))?;
            hash = self.hasher.chain(hash, &self.message[from..], offset)?;
            (label.at, label.from_end) = (from + offset, rest.len() - offset);
            from += offset + field.len();
        }
        Some(LabelSetKey(self.hasher.chain(hash, &self.message[from..], end - from)?.bits()))
    }

    /// Returns the places of the replica labels that the last [`LabelSetKeys::key`] has left out.
    #[inline(always)]
    pub fn left_out(&self) -> impl Iterator<Item = Edit> {
        self.replica_labels.iter().map(|it| Edit::cut(it.at..it.at + it.field.len()))
    }

    /// Expects the replica labels at `cuts` in the next series too. Returns whether the same labels
    /// were already expected.
    pub fn expect(&mut self, cuts: &[Edit]) -> bool {
        let message = self.message;
        let fields = cuts.iter().map(|it| &message[it.place()]);
        let is_same = fields.clone().eq(self.replica_labels.iter().map(|it| it.field));
        if !is_same {
            let label = |field: &'b [u8]| {
                let finder = Finder::new(&field[..field.len().min(SEARCHED_BYTES_MAX)]);
                ReplicaLabel { field, finder, at: 0, from_end: 0 }
            };
            self.replica_labels = fields.map(label).collect();
        }
        is_same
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
