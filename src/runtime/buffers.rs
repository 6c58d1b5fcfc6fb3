//! Reusable request buffers.
//!
//! [`ReadPool`] holds the buffers that requests are read into, with headroom for a rewritten head.
//! Larger bodies draw on a [`LargeBodyBudget`] that all cores share.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::base::limits::{BUFFER_BYTES, BUFFERS_POOLED_MAX, LARGE_BODIES_BYTES_MAX};

/// Memory of all request bodies that exceed a pooled buffer, over all cores.
#[derive(Clone, Debug, Default)]
pub struct LargeBodyBudget(Arc<AtomicUsize>);

/// Part of the budget, given back when it is dropped.
#[derive(Debug)]
pub struct BudgetShare {
    budget: LargeBodyBudget,
    bytes: usize,
}

impl LargeBodyBudget {
    /// Reserves `bytes`, or returns `None` if the budget does not allow it.
    pub fn take(&self, bytes: usize) -> Option<BudgetShare> {
        // Relaxed: the count guards no other data.
        let taken = self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |taken| {
            taken.checked_add(bytes).filter(|sum| *sum <= LARGE_BODIES_BYTES_MAX)
        });
        taken.is_ok().then(|| BudgetShare { budget: self.clone(), bytes })
    }
}

impl BudgetShare {
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        // Relaxed: see `take`.
        self.budget.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Idle buffers of one core. Each starts with `headroom` bytes of zeros, followed by room for
/// [`BUFFER_BYTES`].
#[derive(Debug)]
pub struct ReadPool {
    idle: RefCell<Vec<Vec<u8>>>,
    headroom: usize,
}

impl ReadPool {
    pub fn new(headroom: usize) -> ReadPool {
        ReadPool { idle: RefCell::default(), headroom }
    }

    pub fn headroom(&self) -> usize {
        self.headroom
    }

    /// Returns a buffer of the pooled size. Its length is the headroom.
    pub fn take(&self) -> Vec<u8> {
        self.idle.borrow_mut().pop().unwrap_or_else(|| self.make(self.headroom, BUFFER_BYTES))
    }

    /// Allocates an unpooled buffer with room for `bytes`. It starts with `front` zeros, or the
    /// headroom if that is more.
    pub fn make(&self, front: usize, bytes: usize) -> Vec<u8> {
        let front = front.max(self.headroom);
        let mut buffer = Vec::with_capacity(front + bytes);
        buffer.resize(front, 0);
        buffer
    }

    /// Takes a buffer back. Buffers of other sizes are freed.
    pub fn give(&self, mut buffer: Vec<u8>) {
        let mut idle = self.idle.borrow_mut();
        if buffer.capacity() == self.headroom + BUFFER_BYTES && idle.len() < BUFFERS_POOLED_MAX {
            buffer.truncate(self.headroom);
            idle.push(buffer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_comes_back_empty_and_odd_sizes_are_freed() {
        let buffers = ReadPool::new(100);
        let mut buffer = buffers.take();
        assert_eq!((buffer.len(), buffer.capacity()), (100, 100 + BUFFER_BYTES));
        buffer.extend_from_slice(b"abc");
        buffers.give(buffer);
        buffers.give(buffers.make(0, 7));
        assert_eq!(buffers.idle.borrow().len(), 1);
        assert_eq!(buffers.take().len(), 100);
        assert_eq!(buffers.make(500, 7).len(), 500);
    }

    #[test]
    fn the_budget_is_given_back_with_the_share() {
        let budget = LargeBodyBudget::default();
        let share = budget.take(LARGE_BODIES_BYTES_MAX).expect("all of it is there");
        assert!(budget.take(1).is_none());
        drop(share);
        assert!(budget.take(1).is_some());
    }
}
