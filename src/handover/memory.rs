//! The memory for hand-overs, `--hold-memory`: one budget for all cores and the coordinator.
//!
//! Each thread counts its own part and reports it in steps, so that no request waits for the cache
//! line that all share.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::base::limits::HOLD_GRANT_BYTES;
use crate::handover::low_mark::MemoryPressure;

#[derive(Debug)]
pub struct HandoverMemory {
    taken: AtomicUsize,
    /// Beside `taken`: they are always read together.
    budget: AtomicUsize,
    /// The budget that was set. `budget` follows it as memory is released.
    budget_wanted: AtomicUsize,
    /// The part of `taken` that watermarks take.
    watermarks: AtomicUsize,
}

/// One thread's part of the memory.
#[derive(Debug)]
pub struct MemoryShare {
    memory: Arc<HandoverMemory>,
    bytes: Cell<usize>,
    reported: Cell<usize>,
    step: usize,
}

impl HandoverMemory {
    /// `budget` is in bytes.
    pub fn new(budget: usize) -> HandoverMemory {
        let (budget, budget_wanted) = (AtomicUsize::new(budget), AtomicUsize::new(budget));
        HandoverMemory {
            taken: AtomicUsize::new(0),
            budget,
            budget_wanted,
            watermarks: AtomicUsize::new(0),
        }
    }

    pub fn budget(&self) -> usize {
        // Relaxed: a lone number.
        self.budget.load(Ordering::Relaxed)
    }

    /// A budget below what is taken is full until enough has been released. It never counts as
    /// overdrawn: then even the promoted source would be refused.
    pub fn set_budget(&self, budget: usize) {
        // Relaxed: lone numbers.
        self.budget_wanted.store(budget, Ordering::Relaxed);
        self.follow_budget();
    }

    /// Lowers the budget towards the one that was set, as far as memory has been released. To be
    /// called now and then.
    pub fn follow_budget(&self) {
        // Relaxed: lone numbers; a late thread does it again.
        let wanted = self.budget_wanted.load(Ordering::Relaxed);
        let budget = wanted.max(self.taken().min(self.budget()));
        self.budget.store(budget, Ordering::Relaxed);
    }

    pub fn pressure(&self) -> MemoryPressure {
        match MemoryPressure::of(self.taken(), self.budget()) {
            MemoryPressure::Over => MemoryPressure::of(self.taken_by_requests(), self.budget())
                .max(MemoryPressure::Full),
            pressure => pressure,
        }
    }

    /// Leaves out watermarks, up to the size of the budget. They shrink only when the promoted sources go on: if those
    /// were refused for them, it would be for ever.
    pub fn taken_by_requests(&self) -> usize {
        // Relaxed: a lone number.
        self.taken().saturating_sub(self.watermarks.load(Ordering::Relaxed).min(self.budget()))
    }

    /// The bytes that all threads have reported.
    pub fn taken(&self) -> usize {
        // Relaxed: a lone count that guards no other data.
        self.taken.load(Ordering::Relaxed)
    }
}

impl MemoryShare {
    pub fn new(memory: Arc<HandoverMemory>) -> MemoryShare {
        // Unreported steps must not use up a small budget.
        let step = HOLD_GRANT_BYTES.min(memory.budget() / 256);
        MemoryShare { memory, bytes: Cell::new(0), reported: Cell::new(0), step }
    }

    /// This thread held `before` bytes, and holds `after` now.
    pub fn change(&self, before: usize, after: usize) {
        let bytes = self.bytes.get() + after - before;
        self.bytes.set(bytes);
        let reported = self.reported.get();
        if bytes.abs_diff(reported) < self.step.max(1) {
            return;
        }
        self.reported.set(bytes);
        // Relaxed: see `HandoverMemory::taken`.
        match bytes > reported {
            true => self.memory.taken.fetch_add(bytes - reported, Ordering::Relaxed),
            false => self.memory.taken.fetch_sub(reported - bytes, Ordering::Relaxed),
        };
    }

    pub fn pressure(&self) -> MemoryPressure {
        self.memory.pressure()
    }

    /// The bytes that this thread holds.
    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// So many of the bytes that this thread holds are watermarks. Only one thread has any.
    pub fn set_watermark_bytes(&self, bytes: usize) {
        // Relaxed: a lone number.
        self.memory.watermarks.store(bytes, Ordering::Relaxed);
    }

    /// Treats all that is taken like a budget that was lowered: an earlier process may have had more.
    pub fn excuse_overdraft(&self) {
        // Relaxed: a lone number.
        self.memory.budget.fetch_max(self.memory.taken(), Ordering::Relaxed);
    }
}

impl Drop for MemoryShare {
    fn drop(&mut self) {
        // Relaxed: see `HandoverMemory::taken`.
        self.memory.taken.fetch_sub(self.reported.get(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_budget_that_shrinks_is_full_and_never_overdrawn_until_it_is_what_was_wanted() {
        let memory = Arc::new(HandoverMemory::new(100_000));
        let share = MemoryShare::new(memory.clone());
        share.change(0, 90_000);
        memory.set_budget(30_000);
        assert_eq!((memory.budget(), memory.pressure()), (90_000, MemoryPressure::Full));
        share.change(90_000, 60_000);
        memory.follow_budget();
        assert_eq!((memory.budget(), memory.pressure()), (60_000, MemoryPressure::Full));
        // More use does not raise it again.
        share.change(60_000, 61_000);
        memory.follow_budget();
        assert_eq!(memory.budget(), 60_000);
        share.change(61_000, 1000);
        memory.follow_budget();
        assert_eq!(memory.budget(), 30_000);
        memory.set_budget(200_000);
        assert_eq!(memory.budget(), 200_000);
    }

    #[test]
    fn holders_tell_in_steps_and_give_everything_back() {
        let memory = Arc::new(HandoverMemory::new(256_000));
        let (one, two) = (MemoryShare::new(memory.clone()), MemoryShare::new(memory.clone()));
        one.change(0, 999);
        assert_eq!(memory.taken(), 0);
        one.change(0, 1);
        two.change(0, 50_000);
        assert_eq!(memory.taken(), 51_000);
        two.change(50_000, 10);
        assert_eq!(memory.taken(), 1_010);
        drop((one, two));
        assert_eq!(memory.taken(), 0);
    }

    #[test]
    fn watermarks_stop_the_promoted_source_only_beyond_a_budget_of_their_own() {
        for (watermarks, pressure) in
            [(50_000, MemoryPressure::Full), (130_000, MemoryPressure::Over)]
        {
            let share = MemoryShare::new(Arc::new(HandoverMemory::new(100_000)));
            share.change(0, 100_000 + watermarks);
            share.set_watermark_bytes(watermarks);
            assert_eq!(share.pressure(), pressure);
        }
    }
}
