//! The memory limit for request bodies that do not fit into a pooled buffer.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::base::limits::{
    BODY_PREALLOCATED_BYTES_MAX, LARGE_BODIES_BYTES_MAX, USUAL_BODIES_RESERVE_BYTES,
};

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
        let reserve =
            if bytes <= BODY_PREALLOCATED_BYTES_MAX { USUAL_BODIES_RESERVE_BYTES } else { 0 };
        // Relaxed: the count guards no other data.
        let taken = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, |taken| {
            taken.checked_add(bytes).filter(|sum| *sum <= LARGE_BODIES_BYTES_MAX + reserve)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_is_given_back_with_the_share() {
        let budget = LargeBodyBudget::default();
        let share = budget.take(LARGE_BODIES_BYTES_MAX).expect("all of it is there");
        assert!(budget.take(BODY_PREALLOCATED_BYTES_MAX + 1).is_none());
        let usual = Vec::from_iter(std::iter::from_fn(|| budget.take(BODY_PREALLOCATED_BYTES_MAX)));
        assert_eq!(usual.len(), USUAL_BODIES_RESERVE_BYTES / BODY_PREALLOCATED_BYTES_MAX);
        drop(usual);
        drop(share);
        assert!(budget.take(1).is_some());
    }
}
