//! A small value that all cores read and change without a lock, such as the list of losses.
//!
//! An update replaces the value with a modified copy. That suits lists which change only when
//! something fails.

use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};

/// A value that is read without a lock, and updated by swapping in a modified copy.
#[derive(Debug, Default)]
pub struct CopyOnWrite<T>(ArcSwap<T>);

impl<T: Clone> CopyOnWrite<T> {
    pub fn new(value: T) -> CopyOnWrite<T> {
        CopyOnWrite(ArcSwap::from_pointee(value))
    }

    #[inline]
    pub fn load(&self) -> Guard<Arc<T>> {
        self.0.load()
    }

    /// Applies `change` to a copy and swaps it in. `change` runs again if another thread has
    /// updated the value meanwhile.
    pub fn update<R>(&self, mut change: impl FnMut(&mut T) -> R) -> R {
        loop {
            let current = self.0.load_full();
            let mut copy = T::clone(&current);
            let result = change(&mut copy);
            if Arc::ptr_eq(&self.0.compare_and_swap(&current, Arc::new(copy)), &current) {
                return result;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_that_is_overtaken_is_made_again_and_neither_is_lost() {
        let (list, mut tries) = (CopyOnWrite::<Vec<u8>>::default(), 0);
        let length = list.update(|copy| {
            tries += 1;
            if tries == 1 {
                list.update(|other| other.push(1));
            }
            copy.push(2);
            copy.len()
        });
        assert_eq!((&list.load()[..], length, tries), (&[1, 2][..], 2, 2));
    }
}
