//! A small value that all cores read and change without a lock, such as the list of losses.
//!
//! A change replaces the value with a changed copy. That suits lists which only faults change.

use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};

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

    /// `change` is called again, on a new copy, if another thread has changed the value meanwhile.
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
