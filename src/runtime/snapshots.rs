//! Copies of small parts of a locked structure, which any core reads without the lock.
//!
//! The holder of the lock publishes the part that it has changed. A copy counts only for the period
//! in which it was published, so nobody has to withdraw it. The table is a cache: it may forget any
//! copy, and its reader then takes the lock.

use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::Arc;

use arc_swap::ArcSwap;

use crate::base::time::Millis;

/// Publishing copies one bucket's list. Together they have room for four keys of each group of a
/// full node, and as many again for an uneven spread.
const BUCKETS: usize = 512;
const BUCKET_ENTRIES_MAX: usize = 16;

#[derive(Debug)]
pub struct Snapshots<K, V> {
    buckets: Box<[ArcSwap<Bucket<K, V>>]>,
    hasher: RandomState,
}

/// The latest entry first.
type Bucket<K, V> = Vec<Arc<Snapshot<K, V>>>;

#[derive(Debug)]
pub struct Snapshot<K, V> {
    key: K,
    period: Millis,
    pub value: V,
}

impl<K, V> Default for Snapshots<K, V> {
    fn default() -> Self {
        let buckets = (0..BUCKETS).map(|_| ArcSwap::default()).collect();
        Snapshots { buckets, hasher: RandomState::new() }
    }
}

impl<K: Hash + Eq, V> Snapshots<K, V> {
    /// Returns the copy that was last published in this period.
    pub fn get(&self, key: &K, period: Millis) -> Option<Arc<Snapshot<K, V>>> {
        self.bucket(key).load().iter().find(|it| it.period == period && it.key == *key).cloned()
    }

    /// Replaces a key's copy, or removes it. The caller must hold the lock of the original.
    pub fn publish(&self, key: K, period: Millis, value: Option<V>) {
        let bucket = self.bucket(&key);
        let others = bucket.load_full();
        let others = others.iter().filter(|it| it.period >= period && it.key != key);
        let mut next = Vec::from_iter(others.take(BUCKET_ENTRIES_MAX - 1).cloned());
        next.splice(..0, value.map(|value| Arc::new(Snapshot { key, period, value })));
        bucket.store(Arc::new(next));
    }

    fn bucket(&self, key: &K) -> &ArcSwap<Bucket<K, V>> {
        &self.buckets[self.hasher.hash_one(key) as usize % BUCKETS]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_copy_of_the_period_is_read_and_their_number_has_a_bound() {
        let all = Snapshots::default();
        let read = |key, period| all.get(&key, Millis(period)).map(|it| it.value);
        ['a', 'b'].into_iter().for_each(|it| all.publish(1, Millis(0), Some(it)));
        assert_eq!([read(1, 0), read(1, 10), read(2, 0)], [Some('b'), None, None]);
        all.publish(1, Millis(0), None);
        assert_eq!(read(1, 0), None);
        (0..100_000).for_each(|key| all.publish(key, Millis(0), Some('c')));
        let kept = (0..100_000).filter(|key| read(*key, 0).is_some()).count();
        assert_eq!((kept, read(99_999, 0)), (BUCKETS * BUCKET_ENTRIES_MAX, Some('c')));
    }
}
