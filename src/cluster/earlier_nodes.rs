//! Detects nodes of older releases, which do not derive tenants from `extra_label` or a prefixed
//! path.
//!
//! Two nodes that name a sender's tenant differently put its requests into two groups. If those
//! groups promote different replicas, a request that each replica sends to the group where it is
//! the standby is never stored: a quarter of all samples behind a load balancer. So every node uses
//! the old tenant names while an older node is alive.
//!
//! An older node cannot report its release. Newer nodes announce themselves once a second, and
//! right before each status request and reply. A starting node therefore knows its peers' releases
//! by the time it has settled, before it forwards anything.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::base::limits::ANNOUNCEMENT_TIMEOUT;
use crate::base::time::Millis;
use crate::cluster::node::Node;

/// The release of each other node, as far as it is known.
#[derive(Debug, Default)]
pub struct OlderReleaseNodes(BTreeMap<SocketAddr, KnownNode>);

#[derive(Clone, Copy, Debug)]
struct KnownNode {
    node: Node,
    /// When the node starts to count as an older release; `None` once it has announced itself.
    counts_as_older_from: Option<Millis>,
    /// When the node was last seen as a member, or last sent a message.
    last_noted_at: Millis,
}

impl OlderReleaseNodes {
    /// Records that `node` has announced the newer tenant naming, and so is not of an older
    /// release.
    pub fn on_announcement(&mut self, node: Node, now: Millis) {
        self.0.insert(
            node.address,
            KnownNode { node, counts_as_older_from: None, last_noted_at: now },
        );
    }

    /// Records a status request or reply. A newer node would have announced itself before sending
    /// it.
    pub fn on_status_message(&mut self, node: Node, now: Millis) {
        self.note(node, now, now);
    }

    /// Begins to wait for the announcements of new members, and forgets the nodes that have gone.
    pub fn on_members(&mut self, members: &BTreeSet<Node>, now: Millis) {
        members.iter().for_each(|node| self.note(*node, now.after(ANNOUNCEMENT_TIMEOUT), now));
        self.0.retain(|_, known| now.since(known.last_noted_at) < ANNOUNCEMENT_TIMEOUT);
    }

    /// Returns whether any of these members runs an older release.
    pub fn is_any_among(&self, members: &BTreeSet<Node>, now: Millis) -> bool {
        let mut known = members.iter().filter_map(|node| self.0.get(&node.address));
        known.any(|known| known.counts_as_older_from.is_some_and(|from| from <= now))
    }

    /// Records a sign of life from `node`. Unless it announces itself, it counts as an older
    /// release from the given time.
    fn note(&mut self, node: Node, counts_as_older_from: Millis, now: Millis) {
        let new = KnownNode {
            node,
            counts_as_older_from: Some(counts_as_older_from),
            last_noted_at: now,
        };
        let known = self.0.entry(node.address).or_insert(new);
        if node.is_later_process_than(known.node) {
            *known = new;
        }
        known.counts_as_older_from =
            known.counts_as_older_from.map(|from| from.min(counts_as_older_from));
        known.last_noted_at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(generation: u64) -> Node {
        Node { address: SocketAddr::from(([10, 0, 0, 2], 6746)), generation }
    }

    #[test]
    fn a_node_is_earlier_from_its_first_status_message_until_it_is_upgraded_or_gone() {
        let (mut nodes, members) = (OlderReleaseNodes::default(), BTreeSet::from([node(1)]));
        nodes.on_status_message(node(1), Millis(5));
        assert!(nodes.is_any_among(&members, Millis(5)));
        assert!(!nodes.is_any_among(&BTreeSet::new(), Millis(5)));
        nodes.on_announcement(node(9000), Millis(6));
        nodes.on_status_message(node(9000), Millis(6));
        nodes.on_members(&members, Millis(7));
        assert!(!nodes.is_any_among(&members, Millis(900_000)));
        nodes.on_status_message(node(9001), Millis(8));
        assert!(!nodes.is_any_among(&members, Millis(8)), "it was only taken for dead");
        nodes.on_status_message(node(20_000), Millis(9));
        assert!(nodes.is_any_among(&members, Millis(9)), "it was downgraded");
    }

    #[test]
    fn a_new_member_has_time_to_announce_itself() {
        let (mut nodes, members) = (OlderReleaseNodes::default(), BTreeSet::from([node(1)]));
        for now in (0..2 * ANNOUNCEMENT_TIMEOUT.0).step_by(500).map(Millis) {
            nodes.on_members(&members, now);
            assert_eq!(nodes.is_any_among(&members, now), now >= ANNOUNCEMENT_TIMEOUT);
        }
        nodes.on_members(&BTreeSet::new(), Millis(900_000));
        assert!(nodes.0.is_empty());
    }
}
