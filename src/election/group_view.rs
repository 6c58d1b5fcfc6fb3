//! The view of a group: which source is promoted, and which node leads.
//!
//! `view × event → next view` is a pure function, because the compare-and-swap that publishes the
//! result may be retried. A request reads the view once, and that value decides its route.

use std::fmt;
use std::net::SocketAddr;

use crate::base::time::Millis;
use crate::election::source::{Payload, SourceId, Weight};

/// A source as seen in its latest request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeardSource {
    pub source: SourceId,
    pub weight: Weight,
    /// One of the source's connections, for the log.
    pub address: SocketAddr,
    pub payload: Payload,
}

/// The published state of a seat: which source is promoted, and which node leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupView {
    /// Increases with each change.
    pub epoch: Epoch,
    /// The promoted source, as it was seen at its promotion.
    pub promoted: Option<HeardSource>,
    pub role: NodeRole,
    /// Whether an operator has protected the promoted source from sources with a higher weight.
    pub pin: PinState,
    /// The latest change of the promoted source, if it involved remote write.
    pub handover: Option<Handover>,
}

/// Whether the promoted source is protected from sources with a higher weight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PinState {
    /// A source with a higher weight replaces it.
    Unpinned,
    /// Pinned by an operator. Only silence or lag ends the promotion, and the pin with it.
    Pinned,
}

/// The role of this node for one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeRole {
    Leader,
    /// Another node leads; requests are relayed to it at this address.
    Relay(SocketAddr),
    /// Another node leads, and every source pushes to it as well: requests are held here.
    Mirror,
    /// In mirror mode, the leader is gone. Remote write is held for the next leader; other requests
    /// wait.
    LeaderGone,
    /// No leader is known, so requests wait.
    LeaderUnknown,
}

impl NodeRole {
    /// Returns whether another node is known to lead the group.
    pub fn is_following(self) -> bool {
        matches!(self, NodeRole::Relay(_) | NodeRole::Mirror)
    }

    /// Returns whether this node knows of no leader for the group.
    pub fn is_leaderless(self) -> bool {
        match self {
            NodeRole::LeaderUnknown | NodeRole::LeaderGone => true,
            NodeRole::Leader | NodeRole::Relay(_) | NodeRole::Mirror => false,
        }
    }
}

/// Another node that accepts ledger transfers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    pub listen: SocketAddr,
    /// About the process's start in Unix milliseconds. After a restart the node may have lost what was
    /// transferred to it.
    pub generation: u64,
    /// When this node first heard of that process. Older requests may have gone to its predecessor.
    pub known_since: Millis,
}

/// Version number of a view. A higher epoch is a later decision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch(pub u64);

impl Epoch {
    /// The epoch of the first promotion.
    pub const FIRST: Epoch = Epoch(1);
}

/// A change of the promoted source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handover {
    /// The epoch of the view that began the hand-over; it also identifies the hand-over.
    pub epoch: Epoch,
    pub from: Option<SourceId>,
    /// `None` if there is no live standby. Acknowledged requests are still sent.
    pub to: Option<SourceId>,
    pub cause: Cause,
}

/// Why the promoted source changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The previous source was silent for too long.
    Silence,
    /// A source with a higher weight took over.
    Weight,
    /// No source was promoted.
    Empty,
    /// The previous source lagged by more than `--max-lag`.
    Lag,
    /// The previous source lacked too many of a replica's series, see `--min-coverage`.
    Coverage,
    /// This node became the group's leader. The promoted source stays, if it is known.
    Lead,
    /// An operator requested the change.
    Order,
    /// The previous source has just started, and an older one is well.
    Restart,
}

impl Cause {
    pub const ALL: &[Cause] = &[
        Cause::Silence,
        Cause::Weight,
        Cause::Empty,
        Cause::Lag,
        Cause::Coverage,
        Cause::Lead,
        Cause::Order,
        Cause::Restart,
    ];

    /// Label in metrics and log lines.
    pub fn name(self) -> &'static str {
        match self {
            Cause::Silence => "silence",
            Cause::Weight => "weight",
            Cause::Empty => "empty",
            Cause::Lag => "lag",
            Cause::Coverage => "coverage",
            Cause::Lead => "lead",
            Cause::Order => "order",
            Cause::Restart => "restart",
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// An event that can change a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A source has sent a complete request.
    Heard(HeardSource),
    /// The ticker has checked the silence of the promoted source.
    SilenceChecked {
        /// The source that was checked. If it is no longer promoted, nothing changes.
        at: SourceId,
        lost_after: Millis,
        /// The best live standby, normally the one with the highest weight.
        successor: Option<HeardSource>,
    },
    /// The promoted source `at` is live, but `by` is better or was chosen by an operator.
    Replaced { at: SourceId, by: HeardSource, cause: Cause, pin: PinState },
    /// The source has moved to another seat.
    Left(SourceId),
    /// An operator pins or unpins the promoted source `at`.
    PinChanged { at: SourceId, pin: PinState },
    /// Another node leads the group now, or none does.
    LeadLost(NodeRole),
    /// This node leads the group now.
    LeadTaken(PriorLead),
}

/// The state of a group under its previous leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PriorLead {
    /// No node has led it before.
    None,
    /// The last known epoch, and the source that was promoted.
    Known(Epoch, Option<HeardSource>),
    /// Like [`PriorLead::Known`], but the previous leader was this node, until it lost its lease.
    Own(Epoch, Option<HeardSource>),
}

/// The route of a request, as far as the view decides it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteDecision {
    /// From the promoted source: send it to the endpoints, through the ledger if it is remote
    /// write.
    Forward,
    /// Remote write from a standby, or on a mirror: the ledger holds the samples that are not
    /// covered.
    Hold,
    /// Any other request from a standby: read and acknowledge it, but do not forward it.
    AnswerOnly,
    /// Wait until the view changes, then decide again.
    Park,
    /// Report the source to the election first, then decide again.
    Elect,
    /// Relay it to the leader at this address.
    Relay(SocketAddr),
}

impl RouteDecision {
    pub fn of_standby(payload: Payload) -> RouteDecision {
        match payload {
            Payload::RemoteWrite => RouteDecision::Hold,
            Payload::Other => RouteDecision::AnswerOnly,
        }
    }
}

impl GroupView {
    pub const EMPTY: GroupView = GroupView {
        epoch: Epoch(0),
        promoted: None,
        role: NodeRole::Leader,
        pin: PinState::Unpinned,
        handover: None,
    };

    /// The initial view in a cluster, before the leader is known.
    pub const LEADERLESS: GroupView =
        GroupView { role: NodeRole::LeaderUnknown, ..GroupView::EMPTY };

    /// Decides the route of a request. Has no side effects.
    pub fn judge(&self, source: SourceId, weight: Weight, payload: Payload) -> RouteDecision {
        let standby = RouteDecision::of_standby(payload);
        match (self.role, payload) {
            (NodeRole::Leader, _) => {}
            (NodeRole::Relay(to), _) => return RouteDecision::Relay(to),
            (NodeRole::Mirror, _) | (NodeRole::LeaderGone, Payload::RemoteWrite) => return standby,
            (NodeRole::LeaderGone, Payload::Other) | (NodeRole::LeaderUnknown, _) => {
                return RouteDecision::Park;
            }
        }
        let Some(promoted) = &self.promoted else { return RouteDecision::Elect };
        if promoted.source == source {
            let is_known = promoted.weight == weight && payload <= promoted.payload;
            return if is_known { RouteDecision::Forward } else { RouteDecision::Elect };
        }
        // A remote write source with a higher weight may not be a replica. The ticker promotes it
        // once that is known.
        let is_merged = promoted.payload.min(payload) == Payload::RemoteWrite;
        let outweighs = self.pin == PinState::Unpinned && weight > promoted.weight;
        if outweighs && !is_merged { RouteDecision::Elect } else { standby }
    }

    pub fn is_promoted(&self, source: SourceId) -> bool {
        self.promoted.is_some_and(|promoted| promoted.source == source)
    }

    /// The view after `event`, or `None` if it changes nothing. `silence` is that of the promoted
    /// source.
    pub fn step(&self, event: Event, silence: Millis) -> Option<GroupView> {
        let next = GroupView { epoch: Epoch(self.epoch.0 + 1), ..*self };
        match event {
            Event::LeadLost(role) => self.on_lead_lost(role),
            Event::LeadTaken(prior) => self.on_lead_taken(prior),
            // Another node decides.
            _ if self.role != NodeRole::Leader => None,
            Event::Heard(heard) => self.on_heard(heard),
            Event::SilenceChecked { at, lost_after, successor } => (self.is_promoted(at)
                && silence >= lost_after)
                .then(|| self.promote(successor, Cause::Silence)),
            Event::Replaced { at, by, cause, pin } => {
                // An operator may have pinned the source since the ticker's check.
                let is_free = self.pin == PinState::Unpinned
                    || !matches!(cause, Cause::Weight | Cause::Restart);
                (self.is_promoted(at) && by.source != at && is_free)
                    .then(|| GroupView { pin, ..self.promote(Some(by), cause) })
            }
            Event::Left(at) => self.is_promoted(at).then_some(GroupView {
                promoted: None,
                pin: PinState::Unpinned,
                ..next
            }),
            Event::PinChanged { at, pin } => {
                (self.is_promoted(at) && self.pin != pin).then_some(GroupView { pin, ..next })
            }
        }
    }

    /// Returns the view after a request from a source, which may promote it. `None`: no change.
    fn on_heard(&self, heard: HeardSource) -> Option<GroupView> {
        if self.judge(heard.source, heard.weight, heard.payload) != RouteDecision::Elect {
            return None;
        }
        let next = GroupView { epoch: Epoch(self.epoch.0 + 1), ..*self };
        Some(match self.promoted {
            // Only the weight, or the kind of payload, has changed.
            Some(promoted) if promoted.source == heard.source => {
                let payload = promoted.payload.max(heard.payload);
                GroupView { promoted: Some(HeardSource { payload, ..heard }), ..next }
            }
            Some(_) => self.promote(Some(heard), Cause::Weight),
            // The very first promotion needs no hand-over.
            None if self.epoch == GroupView::EMPTY.epoch => {
                GroupView { promoted: Some(heard), ..next }
            }
            None => self.promote(Some(heard), Cause::Empty),
        })
    }

    fn promote(&self, promoted: Option<HeardSource>, cause: Cause) -> GroupView {
        let epoch = Epoch(self.epoch.0 + 1);
        let [from, to] = [self.promoted, promoted].map(|it| Some(it?.source));
        let mut both = self.promoted.iter().chain(&promoted);
        let handover = match both.any(|it| it.payload == Payload::RemoteWrite) {
            true => Some(Handover { epoch, from, to, cause }),
            false => None,
        };
        GroupView { epoch, promoted, role: self.role, pin: PinState::Unpinned, handover }
    }

    /// Returns the view once another node, or no node, leads the group. `None`: no change.
    fn on_lead_lost(&self, role: NodeRole) -> Option<GroupView> {
        (role != self.role).then_some(GroupView {
            epoch: Epoch(self.epoch.0 + u64::from(self.role == NodeRole::Leader)),
            promoted: None,
            role,
            // A pin ends when another node leads.
            pin: if role.is_leaderless() { self.pin } else { PinState::Unpinned },
            handover: None,
        })
    }

    /// Returns the view once this node leads the group. `None`: it already does.
    fn on_lead_taken(&self, prior: PriorLead) -> Option<GroupView> {
        if self.role == NodeRole::Leader {
            return None;
        }
        let (before, promoted) = match prior {
            PriorLead::None if self.epoch == GroupView::EMPTY.epoch => {
                return Some(GroupView::EMPTY);
            }
            PriorLead::None => (self.epoch, None),
            PriorLead::Known(epoch, promoted) | PriorLead::Own(epoch, promoted) => {
                (epoch.max(self.epoch), promoted)
            }
        };
        let taken = GroupView { epoch: Epoch(before.0 + 1), promoted, ..GroupView::EMPTY };
        let to = promoted.map(|promoted| promoted.source);
        let handover = Handover { epoch: taken.epoch, from: None, to, cause: Cause::Lead };
        Some(match prior {
            // A pin survives only if the node that set it leads again.
            PriorLead::Own(_, Some(_)) => GroupView { pin: self.pin, ..taken },
            _ if promoted.is_some_and(|it| it.payload == Payload::Other) => taken,
            _ => GroupView { handover: Some(handover), ..taken },
        })
    }
}

#[cfg(test)]
#[path = "group_view_tests.rs"]
mod tests;
