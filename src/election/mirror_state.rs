//! In mirror mode, tracks whether a source that pushes to this node also reaches the leader.
//!
//! A follower acknowledges a request on the assumption that the leader receives it too. That fails
//! if a `remote_write` entry is missing or its network path is down. The follower then transfers
//! its held requests to the leader, and relays later ones.
//!
//! A request that sees a stale value is
//! refused by its ledger.
//!
//! # A change of leader
//!
//! When the leader changes, a mirror without copies drops the standbys' samples of delivered
//! rounds, which the new leader could store a second time.

use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam::atomic::AtomicCell;

use crate::base::limits::{SENDER_BATCH_WAIT_MAX, TICK_100MS};
use crate::base::time::Millis;
use crate::runtime::published::Published;

/// In mirror mode, tracks whether a source that pushes to this node also reaches the leader.
#[derive(Debug, Default)]
pub struct MirrorState {
    /// Time of the last request that was not relayed by another node; 0 if there was none.
    heard_directly: Published<Millis>,
    /// The last time at which a leader is known to have heard the source.
    heard_by_leader: AtomicU64,
    reach: AtomicCell<MirrorReach>,
    is_standby: Published<bool>,
    /// The latest request has come through another node.
    was_relayed: Published<bool>,
}

/// Which nodes a source's requests reach, as seen by a follower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum MirrorReach {
    #[default]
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
        // Coarse: all cores share the cache line.
        if self.heard_directly().is_none_or(|last| now.since(last) >= TICK_100MS) {
            self.heard_directly.set(now);
        }
        self.was_relayed.set(false);
    }

    pub fn on_relayed_request(&self) {
        self.was_relayed.set(true);
    }

    pub fn was_relayed(&self) -> bool {
        self.was_relayed.get()
    }

    /// Returns when the source last sent a request that no other node had relayed.
    pub fn heard_directly(&self) -> Option<Millis> {
        Some(self.heard_directly.get()).filter(|it| *it > Millis(0))
    }

    pub fn on_heard_by_leader(&self, heard: Millis) {
        // Relaxed, here and below: it guards no other data.
        self.heard_by_leader.fetch_max(heard.0, Ordering::Relaxed);
    }

    /// Returns whether a request that arrived at `arrived` may not have reached a leader.
    pub fn is_unconfirmed(&self, arrived: Millis) -> bool {
        let heard = Millis(self.heard_by_leader.load(Ordering::Relaxed));
        self.reach() != MirrorReach::Both && arrived.after(SENDER_BATCH_WAIT_MAX) > heard
    }

    /// Returns whether the leader has last reported other sources as promoted.
    pub fn is_standby(&self) -> bool {
        self.is_standby.get()
    }

    pub fn set_standby(&self, is_standby: bool) {
        self.is_standby.set(is_standby);
    }

    /// Returns whether the source's requests reach the leader too, or only this node.
    pub fn reach(&self) -> MirrorReach {
        self.reach.load()
    }

    /// Only the cluster thread calls this.
    pub fn set_reach(&self, reach: MirrorReach) {
        if self.reach() != reach {
            self.reach.store(reach);
        }
    }

    /// Switches to relaying, now that the leader has all held requests of the source.
    pub fn on_transferred(&self) {
        let _ = self.reach.compare_exchange(MirrorReach::OnlyHere, MirrorReach::Relayed);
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
