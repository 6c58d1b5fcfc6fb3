//! Counts each tenant's bytes in a queue, so that the largest is refused before the queue is full.
//!
//! The counts are not stored: the records of an earlier process belong to no tenant.

use std::collections::BTreeMap;

use crate::base::fairness::exceeds_share;
use crate::base::source_key::SourceKey;
use crate::queue::format::Sequence;

#[derive(Debug, Default)]
pub struct TenantShares {
    by_segment: BTreeMap<(Sequence, SourceKey), u64>,
    totals: BTreeMap<SourceKey, u64>,
}

impl TenantShares {
    pub fn on_stored(&mut self, segment: Sequence, tenant: SourceKey, bytes: u64) {
        *self.by_segment.entry((segment, tenant)).or_default() += bytes;
        *self.totals.entry(tenant).or_default() += bytes;
    }

    /// Forgets a segment, which must be the oldest.
    pub fn on_removed(&mut self, segment: Sequence) {
        while let Some(entry) = self.by_segment.first_entry().filter(|it| it.key().0 == segment) {
            let ((_, tenant), bytes) = entry.remove_entry();
            self.totals.entry(tenant).and_modify(|total| *total -= bytes);
        }
        self.totals.retain(|_, total| *total > 0);
    }

    /// Returns whether a tenant must leave the free bytes to the others that have records here.
    pub fn is_used_up(&self, tenant: SourceKey, free: u64) -> bool {
        self.totals.len() > 1
            && self.totals.get(&tenant).is_some_and(|own| exceeds_share(*own, free))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_used_up_only_beside_another_tenant_and_until_its_segments_are_removed() {
        let (mut shares, [large, small]) =
            (TenantShares::default(), [b"l", b"s"].map(|it| SourceKey::of(&[it])));
        shares.on_stored(Sequence(1), large, 900);
        shares.on_stored(Sequence(5), large, 10);
        assert!(!shares.is_used_up(large, 80));
        shares.on_stored(Sequence(5), small, 10);
        assert_eq!([large, small].map(|it| shares.is_used_up(it, 80)), [true, false]);
        shares.on_removed(Sequence(1));
        assert!(!shares.is_used_up(large, 80));
    }
}
