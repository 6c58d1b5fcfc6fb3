//! The memory limit for request bodies that do not fit into a pooled buffer.
//!
//! The limit follows the cgroup's, which may leave less than `--max-body`. A body that is larger than
//! the whole budget therefore passes alone, or its sender would retry it for good.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::base::limits::{BODY_PREALLOCATED_BYTES_MAX, LARGE_BODIES_BYTES_MAX};

/// Bodies get one in so many parts of the cgroup's limit. `--hold-memory` takes half of the limit, and a
/// body may be in the other half four times: as read, as a request, decoded, and encoded again.
const MEMORY_LIMIT_PARTS: usize = 8;
/// The reserve is one in so many parts of the budget, and comes on top of it.
const RESERVE_PARTS: usize = 8;

/// Memory of all request bodies that exceed a pooled buffer, over all cores.
#[derive(Clone, Debug)]
pub struct LargeBodyBudget {
    common: Arc<Pool>,
    /// Only for bodies of up to [`BODY_PREALLOCATED_BYTES_MAX`], as a Prometheus sends them.
    reserve: Arc<Pool>,
}

#[derive(Debug)]
struct Pool {
    taken: AtomicUsize,
    bytes_max: usize,
}

/// Part of the budget, given back when it is dropped.
#[derive(Debug)]
pub struct BudgetShare {
    pool: Arc<Pool>,
    bytes: usize,
}

impl LargeBodyBudget {
    /// `memory_limit` is that of the process' cgroup, if it has one.
    pub fn new(memory_limit: Option<usize>) -> LargeBodyBudget {
        let part = memory_limit.map_or(usize::MAX, |it| it / MEMORY_LIMIT_PARTS);
        let bytes_max = part.min(LARGE_BODIES_BYTES_MAX);
        let pool = |bytes_max| Arc::new(Pool { taken: AtomicUsize::new(0), bytes_max });
        LargeBodyBudget { common: pool(bytes_max), reserve: pool(bytes_max / RESERVE_PARTS) }
    }

    /// Reserves `bytes`, or returns `None` if the budget does not allow it.
    pub fn take(&self, bytes: usize) -> Option<BudgetShare> {
        let reserve = (bytes <= BODY_PREALLOCATED_BYTES_MAX).then_some(&self.reserve);
        let pool = reserve.into_iter().chain([&self.common]).find(|it| it.take(bytes))?;
        Some(BudgetShare { pool: pool.clone(), bytes })
    }
}

impl Pool {
    /// Returns false if the bytes do not fit beside those that are taken.
    fn take(&self, bytes: usize) -> bool {
        // Relaxed: the count guards no other data.
        let taken = self.taken.try_update(Ordering::Relaxed, Ordering::Relaxed, |taken| {
            taken.checked_add(bytes).filter(|sum| taken == 0 || *sum <= self.bytes_max)
        });
        taken.is_ok()
    }
}

impl BudgetShare {
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        // Relaxed: see `Pool::take`.
        self.pool.taken.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn fill(budget: &LargeBodyBudget, bytes: usize) -> Vec<BudgetShare> {
        std::iter::from_fn(|| budget.take(bytes)).collect()
    }

    #[test]
    fn the_budget_follows_the_memory_limit_and_is_given_back_with_the_shares() {
        for (limit, mebibytes) in [(None, 512), (Some(64 << 30), 512), (Some(256 * MIB), 32)] {
            let budget = LargeBodyBudget::new(limit);
            assert_eq!([(); 2].map(|()| fill(&budget, MIB).len()), [mebibytes; 2], "{limit:?}");
        }
    }

    #[test]
    fn a_body_beyond_the_budget_passes_alone_and_usual_bodies_pass_beside_it() {
        let budget = LargeBodyBudget::new(Some(64 * MIB));
        let _usual = budget.take(BODY_PREALLOCATED_BYTES_MAX);
        let large = fill(&budget, 30 * MIB);
        assert!(large.len() == 1 && budget.take(BODY_PREALLOCATED_BYTES_MAX + 1).is_none());
        assert_eq!(fill(&budget, BODY_PREALLOCATED_BYTES_MAX).len(), 3);
    }
}
