//! In mirror mode, tracks whether a source that pushes to this node also reaches the leader.
//!
//! A follower acknowledges a request on the assumption that the leader receives it too. That fails
//! if a `remote_write` entry is missing or its network path is down. The follower then transfers
//! its held requests to the leader, and relays later ones.
//!
//! All accesses are relaxed: the values are independent, and a request that sees a stale value is
//! refused by its ledger.
//!
//! # A change of leader
//!
//! When the leader changes, a mirror without copies drops the standbys' samples of delivered
//! rounds, which the new leader could store a second time.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use crate::base::limits::{SENDER_BATCH_WAIT_MAX, TICK_100MS};
use crate::base::time::Millis;

/// In mirror mode, tracks whether a source that pushes to this node also reaches the leader.
#[derive(Debug, Default)]
pub struct MirrorState {
    /// Time of the last request that was not relayed by another node; 0 if there was none.
    heard_directly: AtomicU64,
    /// The last time at which a leader is known to have heard the source.
    heard_by_leader: AtomicU64,
    /// A `MirrorReach`: the nodes that the source's requests reach.
    reach: AtomicU8,
    is_standby: AtomicBool,
    /// The latest request has come through another node.
    was_relayed: AtomicBool,
}

/// Which nodes a source's requests reach, as seen by a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MirrorReach {
    Both,
    /// The leader has not confirmed the latest requests yet, so its low mark does not cover them.
    Unconfirmed,
    /// The leader misses this source. Held requests are being transferred, and new ones wait.
    OnlyHere,
    /// The leader misses this source, so this node relays its requests.
    Relayed,
}

impl MirrorState {
    pub fn on_direct_request(&self, now: Millis) {
        // Read first, to avoid writing a cache line that all cores share.
        if self.heard_directly().is_none_or(|last| now.since(last) >= TICK_100MS) {
            self.heard_directly.store(now.0, Ordering::Relaxed);
        }
        if self.was_relayed() {
            self.was_relayed.store(false, Ordering::Relaxed);
        }
    }

    pub fn on_relayed_request(&self) {
        if !self.was_relayed() {
            self.was_relayed.store(true, Ordering::Relaxed);
        }
    }

    pub fn was_relayed(&self) -> bool {
        self.was_relayed.load(Ordering::Relaxed)
    }

    /// Returns when the source last sent a request that no other node had relayed.
    pub fn heard_directly(&self) -> Option<Millis> {
        Some(Millis(self.heard_directly.load(Ordering::Relaxed))).filter(|it| *it > Millis(0))
    }

    pub fn on_heard_by_leader(&self, heard: Millis) {
        self.heard_by_leader.fetch_max(heard.0, Ordering::Relaxed);
    }

    /// Returns whether a request that arrived at `arrived` may not have reached a leader.
    pub fn is_unconfirmed(&self, arrived: Millis) -> bool {
        let heard = Millis(self.heard_by_leader.load(Ordering::Relaxed));
        self.reach() != MirrorReach::Both && arrived.after(SENDER_BATCH_WAIT_MAX) > heard
    }

    /// Returns whether the leader has last reported other sources as promoted.
    pub fn is_standby(&self) -> bool {
        self.is_standby.load(Ordering::Relaxed)
    }

    pub fn set_standby(&self, is_standby: bool) {
        self.is_standby.store(is_standby, Ordering::Relaxed);
    }

    /// Returns whether the source's requests reach the leader too, or only this node.
    pub fn reach(&self) -> MirrorReach {
        let all = [
            MirrorReach::Both,
            MirrorReach::Unconfirmed,
            MirrorReach::OnlyHere,
            MirrorReach::Relayed,
        ];
        all[usize::from(self.reach.load(Ordering::Relaxed))]
    }

    /// Only the cluster thread calls this.
    pub fn set_reach(&self, reach: MirrorReach) {
        if self.reach() != reach {
            self.reach.store(reach as u8, Ordering::Relaxed);
        }
    }

    /// Switches to relaying, now that the leader has all held requests of the source.
    pub fn on_transferred(&self) {
        let (from, to) = (MirrorReach::OnlyHere as u8, MirrorReach::Relayed as u8);
        let _ = self.reach.compare_exchange(from, to, Ordering::Relaxed, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_that_a_leader_has_confirmed_stay_confirmed() {
        let state = MirrorState::default();
        state.on_heard_by_leader(Millis(20_000));
        assert!(!state.is_unconfirmed(Millis(21_000)));
        state.set_reach(MirrorReach::Unconfirmed);
        let arrivals = [3_000, 19_000, 21_000].map(Millis);
        assert_eq!(arrivals.map(|it| state.is_unconfirmed(it)), [false, true, true]);
    }
}
