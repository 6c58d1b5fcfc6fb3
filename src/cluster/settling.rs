//! Settling: collecting the status of all groups before this node leads any.
//!
//! A node that has just started, or has stalled, first asks every peer, so that it does not lead a
//! group that another node already leads.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use crate::base::limits::{CLUSTER_REQUEST_RETRY_EVERY, SETTLE_GRACE};
use crate::base::time::Millis;
use crate::cluster::group_status::GroupKey;
use crate::cluster::message::MoreFollows;

/// The progress of collecting all groups' statuses from the peers, before this node may lead.
#[derive(Debug)]
pub struct Settling {
    since: Millis,
    wait_max: Millis,
    wait_until: Millis,
    peers: BTreeMap<SocketAddr, PeerProgress>,
    /// Configured peers without a known address. They are asked once it is known.
    unresolved_peers: usize,
    next_request: Millis,
    /// When the first peer finished sending its statuses.
    first_full_reply_at: Option<Millis>,
}

/// How many of its group statuses a peer has sent so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PeerProgress {
    /// The peer has been asked for the groups after this one.
    AskedAfter(Option<GroupKey>),
    Complete,
}

impl Settling {
    /// Starts collecting statuses. After `wait_max`, settling ends even without replies.
    pub fn new(now: Millis, wait_max: Millis) -> Settling {
        Settling {
            since: now,
            wait_max,
            wait_until: now,
            peers: BTreeMap::new(),
            unresolved_peers: 0,
            next_request: now,
            first_full_reply_at: None,
        }
    }

    /// Waits at least until `not_before`, whatever the peers answer.
    pub fn wait_until(self, not_before: Millis) -> Settling {
        Settling { wait_until: not_before, ..self }
    }

    pub fn set_wait_max(&mut self, wait_max: Millis) {
        self.wait_max = wait_max;
    }

    pub fn add_peer(&mut self, node: SocketAddr) {
        self.peers.entry(node).or_insert(PeerProgress::AskedAfter(None));
    }

    /// Sets the number of peers without a known address.
    pub fn set_unresolved_peers(&mut self, unknown: usize) {
        self.unresolved_peers = unknown;
    }

    /// Returns the peers to ask now, each with the key to continue after.
    pub fn poll_requests(&mut self, now: Millis) -> Vec<(SocketAddr, Option<GroupKey>)> {
        if now < self.next_request {
            return Vec::new();
        }
        self.next_request = now.after(CLUSTER_REQUEST_RETRY_EVERY);
        let open = self.peers.iter().filter_map(|(node, progress)| match progress {
            PeerProgress::AskedAfter(after) => Some((*node, *after)),
            PeerProgress::Complete => None,
        });
        open.collect()
    }

    /// Records a peer's page of statuses, from `after` to `last`. Returns the key to continue
    /// after, if more follow. A peer may reply from another address than the one it was asked at.
    pub fn on_status_reply(
        &mut self,
        from: SocketAddr,
        after: Option<GroupKey>,
        last: Option<GroupKey>,
        more: MoreFollows,
        now: Millis,
    ) -> Option<Option<GroupKey>> {
        let progress = self.peers.entry(from).or_insert(PeerProgress::AskedAfter(None));
        if *progress != PeerProgress::AskedAfter(after) {
            return None;
        }
        match (more, last) {
            (MoreFollows::Yes, Some(last)) => {
                *progress = PeerProgress::AskedAfter(Some(last));
                Some(Some(last))
            }
            (MoreFollows::Yes, None) | (MoreFollows::No, _) => {
                *progress = PeerProgress::Complete;
                self.first_full_reply_at.get_or_insert(now);
                None
            }
        }
    }

    /// Returns whether settling is over: all peers have replied in full and are live members, or
    /// one is and the others have had enough time, or the timeout has passed. A reply
    /// alone is not enough, because two nodes that do not see each other as members would lead the
    /// same groups.
    pub fn is_over(&self, is_alive: impl Fn(SocketAddr) -> bool, now: Millis) -> bool {
        let is_done = |(node, progress): (&SocketAddr, &PeerProgress)| {
            *progress == PeerProgress::Complete && is_alive(*node)
        };
        let has_waited = now >= self.wait_until;
        let is_answered = (self.unresolved_peers == 0 && self.peers.iter().all(is_done))
            || self.first_full_reply_at.is_some_and(|at| now.since(at) >= SETTLE_GRACE)
                && self.peers.iter().any(is_done)
            || now.since(self.since) >= self.wait_max;
        has_waited && is_answered
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(last: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, last], 6746))
    }

    const TIMEOUT: Millis = Millis(5000);

    #[test]
    fn with_nobody_to_ask_there_is_nothing_to_wait_for() {
        assert!(Settling::new(Millis(1), TIMEOUT).is_over(|_| true, Millis(1)));
    }

    #[test]
    fn each_is_asked_page_by_page_until_it_has_sent_all() {
        let mut settle = Settling::new(Millis(1), TIMEOUT);
        settle.add_peer(node(1));
        settle.add_peer(node(2));
        assert_eq!(settle.poll_requests(Millis(1)), [(node(1), None), (node(2), None)]);
        assert_eq!(settle.poll_requests(Millis(2)), []);
        let key = Some(GroupKey(7));
        let reply = |settle: &mut Settling, last, after, to, more| {
            settle.on_status_reply(node(last), after, to, more, Millis(10))
        };
        assert_eq!(reply(&mut settle, 1, None, key, MoreFollows::Yes), Some(key));
        assert_eq!(reply(&mut settle, 1, None, key, MoreFollows::Yes), None, "it comes twice");
        assert_eq!(reply(&mut settle, 2, None, None, MoreFollows::No), None);
        assert!(!settle.is_over(|_| true, Millis(10)));
        let later = Millis(1).after(CLUSTER_REQUEST_RETRY_EVERY);
        assert_eq!(settle.poll_requests(later), [(node(1), key)]);
        assert_eq!(reply(&mut settle, 1, key, None, MoreFollows::No), None);
        assert!(!settle.is_over(|it| it == node(1), Millis(10)), "one of them is not known yet");
        assert!(settle.is_over(|_| true, Millis(10)));
    }

    #[test]
    fn one_of_whom_nobody_knows_where_it_is_may_lead_and_is_waited_for() {
        let mut settle = Settling::new(Millis(1), TIMEOUT);
        settle.set_unresolved_peers(1);
        assert!(!settle.is_over(|_| true, Millis(TIMEOUT.0)));
        assert!(settle.is_over(|_| true, Millis(1).after(TIMEOUT)), "it has no name for ever");
        settle.add_peer(node(1));
        settle.set_unresolved_peers(0);
        assert!(!settle.is_over(|_| true, Millis(100)));
        settle.on_status_reply(node(1), None, None, MoreFollows::No, Millis(100));
        assert!(settle.is_over(|_| true, Millis(100)));
    }

    #[test]
    fn what_may_come_until_some_time_is_waited_for_whatever_is_reported() {
        let mut settle = Settling::new(Millis(1), TIMEOUT).wait_until(Millis(901));
        settle.add_peer(node(1));
        settle.on_status_reply(node(1), None, None, MoreFollows::No, Millis(10));
        assert!(!settle.is_over(|_| true, Millis(900)));
        assert!(settle.is_over(|_| true, Millis(901)));
    }

    #[test]
    fn one_that_is_down_is_waited_for_a_little_and_if_all_are_for_as_long_as_configured() {
        let mut settle = Settling::new(Millis(1), TIMEOUT);
        settle.add_peer(node(1));
        settle.add_peer(node(2));
        assert!(!settle.is_over(|_| true, Millis(TIMEOUT.0)));
        assert!(settle.is_over(|_| true, Millis(1).after(TIMEOUT)));
        settle.on_status_reply(node(1), None, None, MoreFollows::No, Millis(100));
        assert!(!settle.is_over(|_| true, Millis(99).after(SETTLE_GRACE)));
        assert!(settle.is_over(|_| true, Millis(100).after(SETTLE_GRACE)));
        assert!(!settle.is_over(|_| false, Millis(100).after(SETTLE_GRACE)), "no member yet");
    }
}
