//! The allocator of all targets, which counts the memory taken.
//!
//! A result does not show that a bound was kept. A block that declares 4 GiB must be refused before
//! memory is taken for it. Without a sanitizer libFuzzer sees no allocation, only resident memory,
//! and pages that are never written don't count as that.

#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// An input has some kilobytes: a target that holds this much has met a bound that does not hold.
const TAKEN_BYTES_MAX: usize = 64 << 20;

#[global_allocator]
pub static MEMORY: Counting = Counting { taken: AtomicUsize::new(0), peak: AtomicUsize::new(0) };

/// The system's allocator, with the bytes taken from it.
#[derive(Debug)]
pub struct Counting {
    // Relaxed: a target runs on one thread, and the numbers guard nothing.
    taken: AtomicUsize,
    peak: AtomicUsize,
}

impl Counting {
    /// The result of `work`, and the most bytes that it held at a time. A vector that grows holds
    /// its old memory and its new one for a moment; both count.
    pub fn peak_of<T>(&self, work: impl FnOnce() -> T) -> (T, usize) {
        let before = self.taken.load(Relaxed);
        self.peak.store(before, Relaxed);
        let given = work();
        (given, self.peak.load(Relaxed) - before)
    }
}

// SAFETY: both functions pass their arguments to the system's allocator unchanged and return its
// result, or null; counting touches no memory of theirs. Growing is left to the trait, which
// allocates, copies and frees by these two.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.size() > TAKEN_BYTES_MAX.saturating_sub(self.taken.load(Relaxed)) {
            // Rust reports the size and aborts, and libFuzzer saves the input.
            return std::ptr::null_mut();
        }
        let taken = self.taken.fetch_add(layout.size(), Relaxed) + layout.size();
        self.peak.fetch_max(taken, Relaxed);
        // SAFETY: the caller keeps to the contract, which is the same.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        self.taken.fetch_sub(layout.size(), Relaxed);
        // SAFETY: as above; all memory came from the system's allocator.
        unsafe { System.dealloc(memory, layout) }
    }
}
