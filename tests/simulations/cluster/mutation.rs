//! Deliberate bugs in the simulated node: each must be found by the checks.
//!
//! The program has no switch for them. A node brings one about from outside: it tells the program
//! something false, or undoes its work.

use highlander::base::time::Millis;
use highlander::cluster::lease::LeaseRequestId;
use highlander::cluster::message::ClusterMessage;
use highlander::cluster::node::Node as Identity;
use highlander::cluster::swim::OutgoingDatagram;
use highlander::election::group_view::NodeRole;
use highlander::election::mirror_state::MirrorReach;
use highlander::wire::seal::Stamp;

use crate::cluster::group::Group;
use crate::cluster::node::{Node, address};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    None,
    LeadWithoutLease,
    /// A node promises a group to every node that asks.
    PromiseTwice,
    /// Promises are forgotten before their time.
    ReleasePromises,
    /// A node that was frozen goes on sending when it wakes.
    IgnoreUntil,
    /// A node that starts does not ask how the groups stand.
    ClaimUnsettled,
    /// A node ignores the time before which the leader has delivered everything.
    IgnoreFloor,
    /// A node that takes the lead counts everything older than now as delivered.
    RaiseFloor,
    /// A follower drops held requests without a message from the leader.
    ReleaseAlone,
    /// A relayed request is relayed again.
    RelayTwice,
    /// A relayed request is answered before the leader has answered.
    AnswerRelayed,
    /// A follower answers and holds nothing.
    AcknowledgeBeforeHolding,
    /// A node that takes the lead does not know how far the data has come.
    ForgetProgress,
    /// A request that has waited for its copy is sent although the lead has been lost meanwhile.
    SendLate,
    /// A leader that may be cut off sends requests of which the next leader has no copy.
    SendWithoutCopy,
    /// The next leader acknowledges copies and drops them.
    DropCopies,
    /// No record of a held request reaches another process.
    DropHeld,
    /// No record says that the endpoint has answered.
    DropAnswered,
    /// A node that starts does not read its journal.
    IgnoreJournal,
    /// A node that stops does not give its table to the next leader.
    DropTable,
    /// A node that stops does not give its held requests to another one.
    DropTransferred,
    /// A mirror believes that each source reaches the leader.
    TrustMirrors,
}

impl Mutation {
    /// Each is found among planned stops, or sources that reach one mirror.
    pub const OF_TRANSFERS: &[Mutation] =
        &[Mutation::DropTable, Mutation::DropTransferred, Mutation::TrustMirrors];

    pub const ALL: &[Mutation] = &[
        Mutation::LeadWithoutLease,
        Mutation::PromiseTwice,
        Mutation::ReleasePromises,
        Mutation::IgnoreUntil,
        Mutation::ClaimUnsettled,
        Mutation::IgnoreFloor,
        Mutation::RaiseFloor,
        Mutation::ReleaseAlone,
        Mutation::RelayTwice,
        Mutation::AnswerRelayed,
        Mutation::AcknowledgeBeforeHolding,
        Mutation::ForgetProgress,
        Mutation::SendLate,
        Mutation::DropCopies,
        Mutation::DropHeld,
        Mutation::DropAnswered,
    ];
}

impl Node {
    /// Returns a datagram as the member gets it.
    pub fn mutate_datagram(&mut self, payload: Vec<u8>) -> Vec<u8> {
        use Mutation::{IgnoreFloor, PromiseTwice, ReleasePromises};
        if !matches!(self.mutation, PromiseTwice | ReleasePromises | IgnoreFloor) {
            return payload;
        }
        let mut message = ClusterMessage::decode(&payload).expect("a node has written it");
        match (self.mutation, &mut message) {
            (PromiseTwice, ClusterMessage::LeaseRequest(from, request, wanted)) => {
                let keys = wanted.iter().map(|it| it.0).collect();
                let grant = ClusterMessage::LeaseGrant(self.gossip.member.me(), *request, keys);
                self.say(vec![OutgoingDatagram { to: from.address, payload: grant.encode() }]);
            }
            (ReleasePromises, ClusterMessage::LeaseRequest(_, _, wanted)) => {
                for place in 0..8 {
                    let keys = wanted.iter().map(|it| it.0).collect();
                    let other = Identity::with_address(address(place, 0));
                    let back = ClusterMessage::LeaseReturn(other, LeaseRequestId(u64::MAX), keys);
                    let (own, now) = (self.stamp(), self.now());
                    let stamp = Stamp { process: 1 << 40 | own.process, ..own };
                    let _ = self.gossip.member.on_datagram(stamp, &back.encode(), now);
                }
            }
            (IgnoreFloor, ClusterMessage::LowMarks(_, marks)) => marks.clear(),
            (IgnoreFloor, ClusterMessage::LeadOffer(_, status)) => status.low_mark = None,
            (
                IgnoreFloor,
                ClusterMessage::GroupStatuses(all) | ClusterMessage::StatusReply(_, _, all, _),
            ) => {
                all.iter_mut().for_each(|it| it.low_mark = None);
            }
            _ => {}
        }
        message.encode()
    }

    /// Changes the groups after a turn of gossip, before which they had these roles.
    pub fn mutate_groups(&self, before: [Option<NodeRole>; 2]) {
        for (group, before) in
            Group::ALL.into_iter().zip(before).filter(|_| self.mutation != Mutation::None)
        {
            let Some(group) = self.group(group) else { continue };
            let role = group.view().role;
            let has_changed = before != Some(role);
            match (self.mutation, role) {
                (Mutation::RaiseFloor, NodeRole::Leader) if has_changed => {
                    group.on_delivered_elsewhere(self.unix_now());
                }
                (Mutation::ReleaseAlone, NodeRole::Mirror | NodeRole::LeaderGone) => {
                    group.on_delivered_elsewhere(self.unix_now().before(Millis(1000)));
                }
                (Mutation::ForgetProgress, _) if has_changed => group.set_progress(None),
                (Mutation::TrustMirrors, _) => {
                    group
                        .sources()
                        .all
                        .iter()
                        .for_each(|it| it.mirror.set_reach(MirrorReach::Both));
                }
                _ => {}
            }
        }
    }
}
