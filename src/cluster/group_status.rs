//! The status of a group that nodes exchange: its leader, promoted source and low mark.
//!
//! A new leader resumes from the last status that it received.

use std::net::SocketAddr;

use twox_hash::XxHash3_128;

use crate::base::time::{Millis, UnixMillis};
use crate::cluster::node::Node;
use crate::election::group_view::Epoch;
use crate::election::source::{GroupName, Payload, SourceName, Weight};

/// Counts the changes of a group's leader. A higher term is a later one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

/// Terms reserved per leader: the term of its claim, plus one for each later generation of its
/// node.
const TERMS_PER_LEADER: u64 = 256;

impl Term {
    /// Returns the term for a node that takes over from this leader. It is higher than any term
    /// that this leader can reach on its own while partitioned.
    pub fn next(self) -> Term {
        Term((self.0 / TERMS_PER_LEADER + 1) * TERMS_PER_LEADER)
    }

    /// Returns the term in which the same leader continues in its next generation. Another node may
    /// have claimed the group meanwhile, so the result stays below [`Term::next`], saturating if
    /// necessary.
    pub fn renewed(self) -> Term {
        Term((self.0 + 1).min(self.0 / TERMS_PER_LEADER * TERMS_PER_LEADER + TERMS_PER_LEADER - 1))
    }
}

/// Hash of a group's name. All nodes and releases must agree on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupKey(pub u64);

impl GroupKey {
    pub fn of(group: &GroupName) -> GroupKey {
        let length = (group.tenant.len() as u64).to_le_bytes();
        GroupKey(hash(&[&length[..], &group.tenant, &group.group].concat()))
    }

    /// Ranks a node for this group by rendezvous hashing: the highest score takes a leaderless
    /// group. All nodes compute the same order, and groups spread evenly over the nodes.
    pub fn score(self, node: SocketAddr) -> u64 {
        hash(format!("{:016x} {node}", self.0).as_bytes())
    }
}

/// Hashes to 64 bits, which is enough: group names are not chosen by attackers, and a collision
/// only makes two groups share a leader.
fn hash(bytes: &[u8]) -> u64 {
    XxHash3_128::oneshot(bytes) as u64
}

/// The state of a source that another node needs in order to take over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceStatus {
    /// The source's name. Its ID would mean nothing to another node.
    pub name: SourceName,
    /// For a promoted source, its weight at the time of promotion.
    pub weight: Weight,
    /// Last known address, for the log.
    pub address: SocketAddr,
    /// Whether the source sends remote write, or other requests.
    pub payload: Payload,
    /// Silence after which the source counts as lost.
    pub silence_max: Millis,
}

/// A leader's announcement about its group, from which the next leader can resume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    pub group: GroupName,
    pub term: Term,
    pub leader: Node,
    /// Address on which the leader accepts requests.
    pub listen: SocketAddr,
    /// Epoch of the group's view at its leader.
    pub epoch: Epoch,
    pub promoted: Option<SourceStatus>,
    /// All samples older than this time have been delivered.
    pub low_mark: Option<UnixMillis>,
}

/// One seat of a group whose sources do not all send the same series.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeatStatus {
    /// The seat's number. The group's first seat is 1.
    pub number: u16,
    /// The version of the seat's view at the leader.
    pub epoch: Epoch,
    /// All samples older than this time have been delivered.
    pub low_mark: Option<UnixMillis>,
    /// The promoted source first, then the seat's other sources.
    pub sources: Vec<SourceStatus>,
}

impl GroupStatus {
    pub fn key(&self) -> GroupKey {
        GroupKey::of(&self.group)
    }

    /// Returns whether this status wins over `other`. The later term wins. If two nodes claimed the
    /// same term independently, every node breaks the tie the same way.
    pub fn overrules(&self, other: &GroupStatus) -> bool {
        let key = self.key();
        let rank = |it: &GroupStatus| (it.term, key.score(it.leader.address), it.leader);
        rank(self) > rank(other)
    }

    /// True if both come from one leader in one term.
    pub fn is_same_claim(&self, other: &GroupStatus) -> bool {
        (self.term, self.leader) == (other.term, other.leader)
    }
}

/// A group's leader, from this node's point of view.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GroupLeader {
    ThisNode,
    /// Another node, which accepts requests at this address.
    OtherNode(SocketAddr),
    /// No leader is known.
    #[default]
    Nobody,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(tenant: &str, group: &str) -> GroupName {
        GroupName { tenant: tenant.as_bytes().into(), group: group.as_bytes().into() }
    }

    fn node(last: u8) -> Node {
        Node::with_address(SocketAddr::from(([10, 0, 0, last], 6746)))
    }

    #[test]
    fn tenant_and_group_are_distinguished_and_a_key_never_changes() {
        assert_ne!(GroupKey::of(&group("ab", "c")), GroupKey::of(&group("a", "bc")));
        // Nodes of different versions must agree.
        assert_eq!(GroupKey::of(&group("", "")), GroupKey(KEY_OF_NOTHING));
    }

    const KEY_OF_NOTHING: u64 = 5_027_060_195_534_464_434;

    #[test]
    fn a_node_that_takes_a_group_counts_more_than_its_leader_in_any_generation() {
        let first = Term::default().next();
        let mut renewed = first;
        for _ in 0..2 * TERMS_PER_LEADER {
            assert!(renewed.renewed() >= renewed && renewed.renewed() < first.next());
            renewed = renewed.renewed();
        }
        assert!(first < first.renewed() && renewed.next() == first.next());
    }

    #[test]
    fn every_node_is_first_for_about_as_many_groups() {
        let mut firsts = [0; 5];
        for number in 0..1000 {
            let key = GroupKey::of(&group("", &number.to_string()));
            let first = (0..5).max_by_key(|last| key.score(node(*last as u8).address));
            firsts[first.expect("there are five")] += 1;
        }
        assert!(firsts.iter().all(|first| (140..260).contains(first)), "{firsts:?}");
    }

    #[test]
    fn of_two_that_claim_one_term_exactly_one_counts() {
        let status = |term, last| GroupStatus {
            group: group("", ""),
            term: Term(term),
            leader: node(last),
            listen: node(last).address,
            epoch: Epoch(0),
            promoted: None,
            low_mark: None,
        };
        let (one, two) = (status(3, 1), status(3, 2));
        assert!(one.overrules(&two) != two.overrules(&one));
        assert!(status(4, 1).overrules(&two) && status(4, 2).overrules(&one));
        assert!(!one.overrules(&one) && one.is_same_claim(&one));
    }
}
