//! Remembered places in long chains of held samples.
//!
//! Few series have one, but each sample that is linked or unlinked has to ask. A bit for each series
//! answers that without a search.

use std::collections::BTreeMap;

use crate::ledger::state::link::{Link, SeriesIndex};
use crate::ledger::state::sources::Slot;

/// Memory per cursor, including spare capacity in the map.
const CURSOR_BYTES: usize = 32;

/// Selects one of a source's two remembered insertion points in a series' list of held samples. It
/// needs two because its new samples may alternate with old ones: retries, or samples that another
/// process has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cursor {
    Newer,
    /// No insertion point, and of no source: no sample before this one awaits a retry.
    Refused,
    Older,
}

type Key = (SeriesIndex, Slot, Cursor);

#[derive(Debug, Default)]
pub struct Cursors {
    all: BTreeMap<Key, Link>,
    /// The bit of each series that has a cursor.
    bits: Vec<u8>,
}

impl Cursors {
    #[inline(always)]
    pub fn has_any(&self, SeriesIndex(number): SeriesIndex) -> bool {
        self.bits.get(number as usize / 8).is_some_and(|it| it >> (number % 8) & 1 == 1)
    }

    #[inline(always)]
    pub fn get(&self, key: &Key) -> Option<&Link> {
        self.has_any(key.0).then(|| self.all.get(key))?
    }

    pub fn insert(&mut self, key @ (SeriesIndex(number), ..): Key, link: Link) {
        self.bits.resize(self.bits.len().max(number as usize / 8 + 1), 0);
        self.bits[number as usize / 8] |= 1 << (number % 8);
        self.all.insert(key, link);
    }

    pub fn remove(&mut self, key @ &(series, ..): &Key) {
        if self.all.remove(key).is_some() && self.of(series).next().is_none() {
            self.bits[series.0 as usize / 8] &= !(1 << (series.0 % 8));
        }
    }

    /// Moves the cursors at a sample that has left its chain to the one before it, if there is one.
    #[inline(always)]
    pub fn on_unlinked(&mut self, series: SeriesIndex, link: Link, before: Option<Link>) {
        while self.has_any(series) {
            let Some((&key, _)) = self.of(series).find(|(_, it)| **it == link) else { return };
            match before {
                Some(before) => self.insert(key, before),
                None => self.remove(&key),
            }
        }
    }

    fn of(&self, series: SeriesIndex) -> impl Iterator<Item = (&Key, &Link)> {
        self.all.range((series, Slot(0), Cursor::Newer)..).take_while(move |it| it.0.0 == series)
    }

    pub fn bytes(&self) -> usize {
        self.all.len() * CURSOR_BYTES
    }
}
