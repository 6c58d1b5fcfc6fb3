//! Buffers of requests, used again and again.
//!
//! [`ReadPool`] has those that requests are read into, with room in front for a rewritten head, and
//! a budget over all cores for the large ones.
//!
//! [`BodyPool`] has those of held requests. A body that is held for two minutes leaves every cache.
//! An allocator that gets it back returns its pages to the kernel, which clears them for the next
//! request: a tenth of the cost of holding one. This pool keeps buffers for the next request of
//! about their size, through the pauses between batches.
//!
//! When much less is kept than before, the buffers that are left lie all over the allocator's pages, and
//! none of those can be returned. Then the pool lets all buffers go back for a while: the allocator fills page after page.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::base::limits::{BEAT, BUFFER_BYTES, BUFFERS_POOLED_MAX, LARGE_BODIES_BYTES_MAX};
use crate::base::time::Millis;
use crate::wire::remote_write::write_request::{allocator_bytes, buffer_capacity};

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
        // Relaxed: a lone count that guards no other data.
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

    /// Makes a buffer of another size, with `front` bytes of zeros or the headroom, whichever is
    /// more. They are its length.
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

/// Buffers of other sizes go back to the allocator.
const SMALLEST_BYTES: usize = 512;
const LARGEST_BYTES: usize = 512 * 1024;
/// Each power of two is split into four sizes.
const CLASSES: usize = 4 * (LARGEST_BYTES / SMALLEST_BYTES).ilog2() as usize + 1;
/// Idle buffers are freed after this. It is longer than the pause between two batches, because the
/// next batch would have to clear a freed buffer again.
const TRIM_EVERY: Millis = Millis(10_000);
/// Buffers are renewed when a quarter less is kept than before, and at least this much less.
const SHRUNK_BYTES_MIN: usize = 8 * 1024 * 1024;

/// Idle buffers of one core.
#[derive(Debug)]
pub struct BodyPool {
    classes: RefCell<[SizeClass; CLASSES]>,
    bytes: Cell<usize>,
    bytes_max: usize,
    beats: Cell<u64>,
    /// The most that the core has kept since buffers were last renewed.
    kept_bytes_peak: Cell<usize>,
    /// So many bytes are still to go back to the allocator.
    bytes_to_renew: Cell<usize>,
}

#[derive(Debug, Default)]
struct SizeClass {
    idle: Vec<Vec<u8>>,
    /// Fewest buffers that were idle at any moment since the last trim.
    spare: usize,
}

impl BodyPool {
    /// Makes an empty pool that will keep up to `bytes_max` idle bytes.
    pub fn new(bytes_max: usize) -> BodyPool {
        BodyPool {
            classes: RefCell::new(std::array::from_fn(|_| SizeClass::default())),
            bytes: Cell::new(0),
            bytes_max,
            beats: Cell::new(0),
            kept_bytes_peak: Cell::new(0),
            bytes_to_renew: Cell::new(0),
        }
    }

    /// Returns an empty buffer with room for `bytes`.
    pub fn take(&self, bytes: usize) -> Vec<u8> {
        let size = buffer_capacity(bytes);
        let idle = class_of(size).and_then(|class| {
            let class = &mut self.classes.borrow_mut()[class];
            let buffer = class.idle.pop();
            class.spare = class.spare.min(class.idle.len());
            buffer
        });
        match idle {
            Some(buffer) => {
                self.bytes.set(self.bytes.get() - allocator_bytes(size));
                buffer
            }
            None => Vec::with_capacity(size),
        }
    }

    pub fn give(&self, mut buffer: Vec<u8>) {
        let size = buffer.capacity();
        if self.bytes_to_renew.get() > 0 {
            return self.bytes_to_renew.set(self.bytes_to_renew.get().saturating_sub(size));
        }
        let Some(class) = class_of(size) else { return };
        let bytes = self.bytes.get() + allocator_bytes(size);
        if bytes <= self.bytes_max {
            buffer.clear();
            self.classes.borrow_mut()[class].idle.push(buffer);
            self.bytes.set(bytes);
        }
    }

    /// The core keeps so much now, idle buffers included.
    pub fn on_kept(&self, bytes: usize) {
        let peak = self.kept_bytes_peak.get().max(bytes);
        let has_shrunk = peak - bytes >= SHRUNK_BYTES_MIN.max(peak / 4);
        self.kept_bytes_peak.set(if has_shrunk { bytes } else { peak });
        if has_shrunk {
            // The first new buffers fill the gaps between old ones.
            self.bytes_to_renew.set(3 * bytes);
        }
    }

    /// Frees the buffers that nobody has needed since the last trim.
    pub fn on_beat(&self) {
        self.beats.set(self.beats.get() + 1);
        if !self.beats.get().is_multiple_of(TRIM_EVERY.0 / BEAT.0) {
            return;
        }
        for class in self.classes.borrow_mut().iter_mut() {
            let left = class.idle.len() - class.spare;
            for buffer in class.idle.drain(left..) {
                self.bytes.set(self.bytes.get() - allocator_bytes(buffer.capacity()));
            }
            class.spare = class.idle.len();
            class.idle.shrink_to(2 * left);
        }
    }

    /// Memory of the idle buffers, as the allocator counts it.
    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }
}

/// The class of buffers with exactly `size` bytes, `None` if there is none.
fn class_of(size: usize) -> Option<usize> {
    if !(SMALLEST_BYTES..=LARGEST_BYTES).contains(&size) || size != buffer_capacity(size) {
        return None;
    }
    // Power of two below the size, and the number of quarters on top of it.
    let (power, smallest) = (size.ilog2(), SMALLEST_BYTES.ilog2());
    let quarters = (size - (1 << power)) >> (power - 2);
    Some(4 * (power - smallest) as usize + quarters)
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

    #[test]
    fn each_size_has_a_class_of_its_own() {
        let mut sizes: Vec<usize> = (SMALLEST_BYTES..=LARGEST_BYTES).map(buffer_capacity).collect();
        sizes.dedup();
        let classes: Vec<_> = sizes.iter().map(|size| class_of(*size)).collect();
        assert_eq!(classes, (0..CLASSES).map(Some).collect::<Vec<_>>());
        assert_eq!((class_of(511), class_of(513), class_of(600_000)), (None, None, None));
    }

    #[test]
    fn a_buffer_comes_back_empty_for_a_request_of_about_its_size() {
        let pool = BodyPool::new(1 << 20);
        let mut buffer = pool.take(33_000);
        buffer.extend_from_slice(b"abc");
        let at = buffer.as_ptr();
        pool.give(buffer);
        assert_eq!(pool.bytes(), 40_960);
        let (other, again) = (pool.take(32_000), pool.take(40_000));
        assert_ne!(other.as_ptr(), at);
        assert_eq!((again.as_ptr(), again.len(), pool.bytes()), (at, 0, 0));
    }

    #[test]
    fn what_is_idle_is_bounded_and_what_nobody_asks_for_is_given_back() {
        let pool = BodyPool::new(100_000);
        let all: Vec<_> = (0..3).map(|_| pool.take(40_960)).collect();
        all.into_iter().for_each(|buffer| pool.give(buffer));
        assert_eq!(pool.bytes(), 81_920);
        let trim = || (0..TRIM_EVERY.0 / BEAT.0).for_each(|_| pool.on_beat());
        trim();
        pool.give(pool.take(40_960));
        trim();
        assert_eq!(pool.bytes(), 40_960, "one was in use");
        trim();
        assert_eq!(pool.bytes(), 0);
    }

    #[test]
    fn buffers_go_back_to_the_allocator_for_a_while_when_much_less_is_kept() {
        let pool = BodyPool::new(1 << 20);
        let renewed_mib = [100, 80, 100, 20, 20, 14].map(|kept_mib| {
            pool.on_kept(kept_mib << 20);
            let is_renewed = |_: &usize| {
                pool.give(pool.take(1 << 16));
                pool.bytes() == 0
            };
            (0..10_000).take_while(is_renewed).count() / 16
        });
        assert_eq!(renewed_mib, [0, 0, 0, 60, 0, 0]);
    }
}
