//! Majority leases: a node leads a group only while more than half of the nodes have promised the
//! group to it.
//!
//! A promise is never revoked early, because its holder may merely be unreachable. The giver
//! measures its duration from the promise, and the holder from its request, which is earlier;
//! clocks may drift apart by almost 2 %. A restarted node has forgotten its promises, so it gives
//! none until those have expired.
//!
//! # Limits
//!
//! Despite leases, a request that a paused leader has already sent can still arrive. A suspended
//! virtual machine uses the rest of its lease when it resumes.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use crate::base::limits::{LEASE, LEASE_DRIFT};
use crate::base::time::Millis;
use crate::cluster::group_status::GroupKey;

/// The votes for majority leases that this node has given, to other nodes and to itself.
#[derive(Debug)]
pub struct LeasePromises {
    promises: BTreeMap<GroupKey, LeasePromise>,
    /// Promises given before a restart may be valid until this time.
    no_promises_until: Millis,
}

/// This node's vote for a majority lease: until it expires, only `holder` gets its vote for the
/// group.
#[derive(Clone, Copy, Debug)]
struct LeasePromise {
    holder: SocketAddr,
    /// The request that was answered with this promise.
    request: LeaseRequestId,
    until: Millis,
}

/// Identifies a lease request. A node's ids always increase, even across a restart, unless its wall
/// clock goes back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseRequestId(pub u64);

impl LeasePromises {
    pub fn new(now: Millis) -> LeasePromises {
        LeasePromises { promises: BTreeMap::new(), no_promises_until: now.after(LEASE) }
    }

    /// Returns whether promises from before a restart may still be valid, so that none can be
    /// given.
    pub fn is_in_startup_wait(&self, now: Millis) -> bool {
        now < self.no_promises_until
    }

    /// Promises a group to `holder`. Returns false if another node holds the promise, the request
    /// is outdated, or this node has only just started.
    pub fn give(
        &mut self,
        key: GroupKey,
        holder: SocketAddr,
        request: LeaseRequestId,
        now: Millis,
    ) -> bool {
        let is_another = |given: &LeasePromise| {
            given.holder != holder && now < given.until
                || given.request > request && given.holder == holder
        };
        if self.is_in_startup_wait(now) || self.promises.get(&key).is_some_and(is_another) {
            return false;
        }
        self.promises.insert(key, LeasePromise { holder, request, until: now.after(LEASE) });
        true
    }

    /// Removes a promise that its holder returns. A promise made for a later request is kept.
    pub fn take_back(&mut self, key: GroupKey, holder: SocketAddr, request: LeaseRequestId) {
        let is_it = |given: &LeasePromise| given.holder == holder && given.request <= request;
        if self.promises.get(&key).is_some_and(is_it) {
            self.promises.remove(&key);
        }
    }

    /// Drops expired promises. Call periodically.
    pub fn forget_expired(&mut self, now: Millis) {
        self.promises.retain(|_, given| now < given.until);
    }
}

/// The votes for majority leases that this node has received.
#[derive(Debug)]
pub struct HeldPromises {
    /// The number of nodes that form a majority.
    promises_needed: usize,
    /// For each group, the nodes that have promised it to this node, and until when.
    held: BTreeMap<GroupKey, BTreeMap<SocketAddr, Millis>>,
    requested_at: BTreeMap<LeaseRequestId, Millis>,
    last_request: LeaseRequestId,
}

impl HeldPromises {
    /// `size` is the cluster size. Request ids start after `first`.
    pub fn new(size: usize, first: LeaseRequestId) -> HeldPromises {
        HeldPromises {
            promises_needed: size / 2 + 1,
            held: BTreeMap::new(),
            requested_at: BTreeMap::new(),
            last_request: first,
        }
    }

    /// Starts a request and returns its number.
    pub fn ask(&mut self, now: Millis) -> LeaseRequestId {
        let request = LeaseRequestId(self.last_request.0 + 1);
        self.last_request = request;
        self.requested_at.insert(request, now);
        self.requested_at.retain(|_, asked| now.since(*asked) < LEASE);
        request
    }

    /// A node has promised these groups in answer to a request.
    pub fn on_grant(&mut self, from: SocketAddr, request: LeaseRequestId, keys: &[GroupKey]) {
        let Some(asked) = self.requested_at.get(&request) else { return };
        let until = Millis(asked.after(LEASE).0.saturating_sub(LEASE_DRIFT.0));
        for key in keys {
            let of = self.held.entry(*key).or_default();
            let known = of.entry(from).or_default();
            *known = until.max(*known);
        }
    }

    /// Returns when the lease ends: the time until which a majority has promised the group.
    pub fn until(&self, key: GroupKey) -> Millis {
        let Some(of) = self.held.get(&key) else { return Millis(0) };
        let mut untils: Vec<Millis> = of.values().copied().collect();
        untils.sort_unstable_by(|a, b| b.cmp(a));
        untils.get(self.promises_needed - 1).copied().unwrap_or_default()
    }

    /// Gives up the lease of a group. Promises up to the returned request may be given back.
    pub fn release_promises(&mut self, key: GroupKey) -> LeaseRequestId {
        self.held.remove(&key);
        // Forget the open requests, so that a grant that arrives late does not revive the lease.
        self.requested_at.clear();
        self.last_request
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: GroupKey = GroupKey(7);
    const START: Millis = Millis(10_000);

    fn node(last: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, last], 6746))
    }

    fn later(span: u64) -> Millis {
        START.after(LEASE).after(Millis(span))
    }

    #[test]
    fn a_group_is_promised_to_one_at_a_time_and_never_released_early() {
        let mut promises = LeasePromises::new(START);
        let one = LeaseRequestId(1);
        assert!(!promises.give(KEY, node(1), one, Millis(later(0).0 - 1)));
        assert!(promises.give(KEY, node(1), one, later(0)));
        assert!(!promises.give(KEY, node(2), one, later(LEASE.0 - 1)));
        assert!(promises.give(KEY, node(1), LeaseRequestId(2), later(LEASE.0 - 1)), "it holds it");
        assert!(!promises.give(KEY, node(2), one, later(2 * LEASE.0 - 2)));
        promises.take_back(KEY, node(2), one);
        promises.take_back(KEY, node(1), one);
        promises.forget_expired(later(2 * LEASE.0 - 2));
        assert!(!promises.give(KEY, node(2), one, later(2 * LEASE.0 - 2)));
        assert!(promises.give(KEY, node(2), one, later(2 * LEASE.0 - 1)));
        promises.take_back(KEY, node(2), one);
        assert!(promises.give(KEY, node(3), one, later(2 * LEASE.0)));
    }

    #[test]
    fn what_is_given_back_late_is_not_what_was_promised_since() {
        let mut promises = LeasePromises::new(START);
        assert!(promises.give(KEY, node(1), LeaseRequestId(5), later(0)));
        assert!(promises.give(KEY, node(1), LeaseRequestId(6), later(1)));
        promises.take_back(KEY, node(1), LeaseRequestId(5));
        assert!(!promises.give(KEY, node(2), LeaseRequestId(1), later(2)));
        assert!(!promises.give(KEY, node(1), LeaseRequestId(4), later(2)), "an old question");
        promises.take_back(KEY, node(1), LeaseRequestId(6));
        assert!(promises.give(KEY, node(2), LeaseRequestId(1), later(2)));
    }

    #[test]
    fn a_majority_holds_as_long_as_its_weakest_promise() {
        let mut majority = HeldPromises::new(3, LeaseRequestId(5));
        let first = majority.ask(START);
        majority.on_grant(node(1), first, &[KEY]);
        assert_eq!(majority.until(KEY), Millis(0));
        let second = majority.ask(START.after(Millis(500)));
        majority.on_grant(node(2), second, &[KEY]);
        let of_first = Millis(START.after(LEASE).0 - LEASE_DRIFT.0);
        assert_eq!(majority.until(KEY), of_first);
        majority.on_grant(node(1), second, &[KEY]);
        assert_eq!(majority.until(KEY), of_first.after(Millis(500)));
        majority.on_grant(node(3), LeaseRequestId(99), &[KEY]);
        majority.release_promises(KEY);
        majority.on_grant(node(1), second, &[KEY]);
        majority.on_grant(node(2), second, &[KEY]);
        assert_eq!(majority.until(KEY), Millis(0), "what was let go of is not held again");
    }
}
