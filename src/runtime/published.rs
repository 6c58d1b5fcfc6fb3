//! Values that one thread publishes, and that all cores read without a lock.
//!
//! A write that changes nothing is left out, because all cores share the cache line. Each value
//! stands alone and guards no other data: a reader that sees a stale one is corrected by its next look.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use crossbeam::atomic::AtomicCell;

/// A value that fits into an atomic word.
#[derive(Default)]
pub struct Published<T>(AtomicCell<T>);

/// A larger value, or none.
#[derive(Debug)]
pub struct PublishedOption<T>(ArcSwapOption<T>);

impl<T: Copy + PartialEq> Published<T> {
    pub fn new(value: T) -> Published<T> {
        Published(AtomicCell::new(value))
    }

    #[inline]
    pub fn get(&self) -> T {
        const { assert!(AtomicCell::<T>::is_lock_free()) };
        self.0.load()
    }

    /// Returns whether that is a change. Of several threads that set the same value, one is told so.
    #[inline]
    pub fn set(&self, value: T) -> bool {
        self.get() != value && self.0.swap(value) != value
    }
}

impl<T: Copy + std::fmt::Debug> std::fmt::Debug for Published<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.load().fmt(f)
    }
}

impl<T: Copy + PartialEq> PublishedOption<T> {
    #[inline]
    pub fn get(&self) -> Option<T> {
        self.0.load().as_deref().copied()
    }

    /// Returns whether that is a change.
    pub fn set(&self, value: Option<T>) -> bool {
        let is_change = self.get() != value;
        if is_change {
            self.0.store(value.map(Arc::new));
        }
        is_change
    }
}

impl<T> Default for PublishedOption<T> {
    fn default() -> PublishedOption<T> {
        PublishedOption(ArcSwapOption::empty())
    }
}
