//! The memory of all ledgers and their held requests, `--hold-memory`.
//!
//! All accesses are relaxed: these are lone numbers that guard no other data.

use std::sync::atomic::{AtomicUsize, Ordering};

#[derive(Debug)]
pub struct HoldMemory {
    taken: AtomicUsize,
    budget: AtomicUsize,
}

impl HoldMemory {
    /// `budget` is in bytes.
    pub fn new(budget: usize) -> HoldMemory {
        HoldMemory { taken: AtomicUsize::new(0), budget: AtomicUsize::new(budget) }
    }

    pub fn budget(&self) -> usize {
        self.budget.load(Ordering::Relaxed)
    }

    pub fn set_budget(&self, budget: usize) {
        self.budget.store(budget, Ordering::Relaxed);
    }

    pub fn taken(&self) -> usize {
        self.taken.load(Ordering::Relaxed)
    }

    /// Standbys are refused then, and the promoted sources go on without waiting for them.
    pub fn is_full(&self) -> bool {
        self.taken() >= self.budget()
    }

    /// The last quarter is kept for the groups that this node leads.
    pub fn has_room_for_copies(&self) -> bool {
        self.taken() < self.budget() / 4 * 3
    }

    /// A ledger took `before` bytes, and takes `after` now.
    pub fn change(&self, before: usize, after: usize) {
        if before != after {
            self.taken.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
        }
    }
}
