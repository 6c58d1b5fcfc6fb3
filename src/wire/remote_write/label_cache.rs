//! Recognizes a series of version 1 by the bytes of its labels, so that they are parsed only once.
//!
//! A sender encodes the labels of a series the same way each time. Their raw bytes are hashed, and
//! a [`LabelCache`] returns the result of an earlier parse. A hit proves that the bytes are
//! complete labels, so their end can be guessed from the end of the series.
//!
//! Replica labels are left out of the hash, so that the replicas of a group share cache entries.
//! They must have the same bytes as in the previous series, or else the series is parsed.
//!
//! In version 2 the same bytes mean other labels in each request, see `known_pairs.rs`.

use std::ops::Range;

use memchr::memmem::Finder;

use super::edits::Edit;
pub use super::label_sum::Identity;
use super::series::{SeriesHasher, TextHash};

/// Number of series that are prefetched together when they don't arrive in the last scrape's order.
pub const PREFETCHED_MAX: usize = 32;

/// A series with more replica labels is parsed each time. No sender has so many, and each takes 300 bytes here.
pub(super) const REPLICA_LABELS_MAX: usize = 4;

/// A longer text is searched for by a slower method.
const SEARCHED_BYTES_MAX: usize = 32;

/// Keyed hash of the bytes of a series' labels, and of the settings that they are read with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LabelSetKey(pub u128);

/// Remembers identities. It may forget any, but must never return that of another key.
pub trait LabelCache {
    /// Checks only the entry that the order of an earlier scrape predicts.
    fn guess(&mut self, key: LabelSetKey) -> Option<Identity>;

    fn find(&mut self, key: LabelSetKey) -> Option<Identity>;

    /// Prepares for [`LabelCache::find`] of these keys.
    fn prefetch(&self, keys: &[LabelSetKey]);

    fn add(&mut self, key: LabelSetKey, identity: Identity);
}

/// Computes the keys of the series in one message.
pub(super) struct LabelSetKeys<'r, 'b> {
    message: &'b [u8],
    hasher: &'r SeriesHasher,
    settings: TextHash,
    /// The replica labels of the last series that was parsed.
    replica_labels: Vec<ReplicaLabel<'b>>,
}

struct ReplicaLabel<'b> {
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
