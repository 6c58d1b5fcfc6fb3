//! The view of a group: which source is promoted, which node leads, how far a hand-over has come.
//!
//! `view × event → next view` is pure. A compare-and-swap publishes the result and may be retried
//! with another view, so nothing may happen but the calculation. One value, read once, decides the
//! route of a request.

use std::fmt;
use std::net::SocketAddr;

use crate::base::time::Millis;
use crate::election::source::{Payload, SourceId, Weight};

/// A source at its last request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeardSource {
    pub source: SourceId,
    pub weight: Weight,
    /// One of its many connections, for the log.
    pub address: SocketAddr,
    pub payload: Payload,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupView {
    /// Rises with each change.
    pub epoch: Epoch,
    /// The source whose data goes out, as it was heard when it was promoted.
    pub promoted: Option<HeardSource>,
    pub stage: HandoverStage,
    pub role: NodeRole,
    pub pin: PinState,
    /// The lead was lost during a hand-over, and nobody has led since: the next one replays from here.
    pub cut_off: Option<ReplayFrom>,
}

/// Protection of the promoted source against heavier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PinState {
    /// A heavier source is promoted in its place.
    Unpinned,
    /// An operator has pinned it. Only silence, or a hole in its data, ends its promotion, and the
    /// pin with it.
    Pinned,
}

/// The role of this node for one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeRole {
    Leader,
    /// Another node leads, and takes requests at this address: they are relayed.
    Relay(SocketAddr),
    /// Another node leads, and every source pushes to it as well: requests are held here.
    Mirror,
    /// The leader of a mirror is gone: the next one may need what comes now, so it is held, and
    /// nothing else is taken.
    LeaderGone,
    /// Requests wait.
    LeaderUnknown,
}

impl NodeRole {
    /// True if no node leads the group, as far as is known here.
    pub fn is_leaderless(self) -> bool {
        match self {
            NodeRole::LeaderUnknown | NodeRole::LeaderGone => true,
            NodeRole::Leader | NodeRole::Relay(_) | NodeRole::Mirror => false,
        }
    }

    /// True if a request that comes now is sent or held by this node.
    pub fn keeps_requests(self) -> bool {
        match self {
            NodeRole::Leader | NodeRole::Mirror | NodeRole::LeaderGone => true,
            NodeRole::Relay(_) | NodeRole::LeaderUnknown => false,
        }
    }
}

/// Progress of a hand-over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandoverStage {
    /// No hand-over: requests of the promoted source go out as they are.
    Steady,
    /// The promoted source may have a hole in its data: it was silent for too long, or its
    /// timestamps jump. Its requests wait until the next beat has looked for a source without that
    /// hole.
    Suspect {
        /// The stage that goes on when the suspicion ends.
        base: BaseStage,
        /// Silence of the source when the suspicion began.
        silence: Millis,
    },
    /// Held requests are being sent. Nothing else goes out.
    Closed(HandoverPlan),
    /// The new source has not yet sent samples of every series: live requests go through the
    /// filter.
    Open(HandoverPlan),
}

/// A stage without suspicion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BaseStage {
    Steady,
    /// See [`HandoverStage::Closed`].
    Closed(HandoverPlan),
    /// See [`HandoverStage::Open`].
    Open(HandoverPlan),
}

/// Number of a view. A higher epoch is a later decision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch(pub u64);

impl Epoch {
    /// The epoch of the first promotion.
    pub const FIRST: Epoch = Epoch(1);
}

/// One hand-over, from begin to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HandoverPlan {
    /// The change of the view that began the hand-over, and its name.
    pub epoch: Epoch,
    /// The source that was promoted before.
    pub from: Option<SourceId>,
    /// `None`: there is no live standby. Requests that were answered 2xx go out all the same.
    pub to: Option<SourceId>,
    /// A live source whose samples pass for each series that the new source has not yet sent.
    pub fallback: Option<SourceId>,
    pub cause: Cause,
    /// The sources whose held requests are sent.
    pub replay_from: ReplayFrom,
}

/// Why the promoted source changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The source before was silent for too long.
    Silence,
    /// A heavier source took its place.
    Weight,
    /// No source was promoted.
    Empty,
    /// The source before came back from a pause with a hole in its data.
    Return,
    /// The source before was too far behind, `--max-lag`.
    Lag,
    /// The source before lacked too many series of another, `--min-coverage`.
    Coverage,
    /// This node took the lead of the group. The source stays, as far as is known.
    Lead,
    /// An operator wanted it.
    Order,
}

impl Cause {
    pub const ALL: &[Cause] = &[
        Cause::Silence,
        Cause::Weight,
        Cause::Empty,
        Cause::Return,
        Cause::Lag,
        Cause::Coverage,
        Cause::Lead,
        Cause::Order,
    ];

    /// Label in metrics and log lines.
    pub fn name(self) -> &'static str {
        match self {
            Cause::Silence => "silence",
            Cause::Weight => "weight",
            Cause::Empty => "empty",
            Cause::Return => "return",
            Cause::Lag => "lag",
            Cause::Coverage => "coverage",
            Cause::Lead => "lead",
            Cause::Order => "order",
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The sources whose held requests a hand-over sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayFrom {
    /// The new source's: it has no hole since the last delivered sample.
    Successor,
    /// All sources', the new one's last: it may have a hole itself.
    All,
}

impl HandoverPlan {
    fn if_epoch(self, epoch: Epoch) -> Option<HandoverPlan> {
        (self.epoch == epoch).then_some(self)
    }

    fn without_fallback(self) -> HandoverPlan {
        HandoverPlan { fallback: None, ..self }
    }
}

/// The source that is promoted when another is lost, and what its hand-over needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Successor {
    pub heard: HeardSource,
    pub replay_from: ReplayFrom,
    /// Another live standby, where the successor may have a hole.
    pub fallback: Option<SourceId>,
}

impl Successor {
    /// A successor that has everything which the source before it has not delivered.
    pub fn without_hole(heard: HeardSource) -> Successor {
        Successor { heard, replay_from: ReplayFrom::Successor, fallback: None }
    }

    /// The promoted source stays, and what is held of others fills its hole first.
    pub fn itself(heard: HeardSource) -> Successor {
        Successor { heard, replay_from: ReplayFrom::All, fallback: None }
    }
}

/// An event that can change a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A source has sent a whole request.
    Heard(HeardSource),
    /// The ticker has checked the silence of the promoted source.
    SilenceChecked {
        /// The source that was checked. If it is no longer promoted, nothing changes.
        at: SourceId,
        lost_after: Millis,
        /// The heaviest live standby.
        successor: Option<Successor>,
    },
    /// The promoted source, or the fallback of a hand-over, should have been heard by now, or its
    /// timestamps jump.
    HoleSuspected(SourceId),
    /// No source can fill the hole.
    SuspicionCleared(SourceId),
    /// Another source can fill the hole, and is promoted. Or the promoted one stays, and what is held
    /// of others fills it.
    HoleConfirmed {
        at: SourceId,
        to: Successor,
    },
    /// The promoted source `at` has delivered everything up to the first push of a heavier one.
    Outweighed {
        at: SourceId,
        by: HeardSource,
    },
    /// The promoted source `at` is too far behind, or lacks too many series, and another is better.
    Surpassed {
        at: SourceId,
        to: Successor,
        cause: Cause,
    },
    /// An operator wants `by` promoted, as if it were heavier.
    OperatorChose {
        at: SourceId,
        by: HeardSource,
        pin: PinState,
    },
    /// An operator pins the promoted source `at`, or takes the pin away.
    PinChanged {
        at: SourceId,
        pin: PinState,
    },
    /// Another node leads the group now, or none does.
    LeadLost(NodeRole),
    /// This node leads the group now.
    LeadTaken(PriorLead),
    /// All held requests have been sent.
    HandoverOpened(Epoch),
    HandoverEnded(Epoch),
}

/// The group before this node took the lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PriorLead {
    /// No node has led it before.
    None,
    /// The last known epoch, and the source that was promoted.
    Known(Epoch, Option<HeardSource>),
    /// As [`PriorLead::Known`], of a node that has led the group itself until it lost its lease.
    Own(Epoch, Option<HeardSource>),
}

/// The side of an open hand-over that a live request comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandoverSide {
    /// The new source: everything newer than what was delivered passes.
    New,
    /// The fallback: the same, but only for series that the new source has not yet sent.
    Old,
}

/// The route of a request, as far as the view decides it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteDecision {
    /// The promoted source's: to the endpoints.
    Forward,
    /// A standby's remote write: kept for a hand-over, and answered.
    Hold,
    /// Any other request of a standby: read and answered, not sent.
    AnswerOnly,
    /// Wait until the view changes, then decide again.
    Park,
    /// Ask the open hand-over which samples pass.
    Filter(HandoverSide),
    /// Let the election hear of the source first, then decide again.
    Elect,
    /// To the node that leads.
    Relay(SocketAddr),
}

impl GroupView {
    pub const EMPTY: GroupView = GroupView {
        epoch: Epoch(0),
        promoted: None,
        stage: HandoverStage::Steady,
        role: NodeRole::Leader,
        pin: PinState::Unpinned,
        cut_off: None,
    };
    /// For a cluster, before the leader is known.
    pub const LEADERLESS: GroupView =
        GroupView { role: NodeRole::LeaderUnknown, ..GroupView::EMPTY };

    /// Decides the route of a request, without effect. Asked for each request.
    pub fn judge(&self, source: SourceId, weight: Weight, payload: Payload) -> RouteDecision {
        match (self.role, payload) {
            (NodeRole::Leader, _) => {}
            (NodeRole::Relay(to), _) => return RouteDecision::Relay(to),
            (NodeRole::Mirror | NodeRole::LeaderGone, Payload::RemoteWrite) => {
                return RouteDecision::Hold;
            }
            (NodeRole::Mirror, Payload::Other) => return RouteDecision::AnswerOnly,
            (NodeRole::LeaderGone, Payload::Other) | (NodeRole::LeaderUnknown, _) => {
                return RouteDecision::Park;
            }
        }
        let Some(promoted) = &self.promoted else { return RouteDecision::Elect };
        if promoted.source == source {
            return match (self.stage, payload) {
                _ if promoted.weight != weight => RouteDecision::Elect,
                (_, Payload::Other) | (HandoverStage::Steady, _) if promoted.has_sent(payload) => {
                    RouteDecision::Forward
                }
                (HandoverStage::Steady, _) => RouteDecision::Elect,
                (
                    HandoverStage::Suspect { .. } | HandoverStage::Closed(_),
                    Payload::RemoteWrite,
                ) => RouteDecision::Park,
                (HandoverStage::Open(_), Payload::RemoteWrite) => {
                    RouteDecision::Filter(HandoverSide::New)
                }
                (_, Payload::Other) => RouteDecision::Forward,
            };
        }
        match (self.stage, payload) {
            // Remote write can be handed over, so the ticker promotes the heavier source in good
            // time.
            _ if self.outweighs(weight, promoted) && !promoted.can_hand_over_to(payload) => {
                RouteDecision::Elect
            }
            (_, Payload::Other) => RouteDecision::AnswerOnly,
            // A request held now would come too late for the hand-over, and the new source may have
            // a hole.
            (HandoverStage::Closed(plan), _) if plan.replay_from == ReplayFrom::All => {
                RouteDecision::Park
            }
            // The fallback goes on from its held requests. The source before may be back with a
            // hole.
            (HandoverStage::Closed(plan), _)
                if [plan.fallback, plan.from].contains(&Some(source)) =>
            {
                RouteDecision::Park
            }
            (HandoverStage::Open(plan), _) if plan.fallback == Some(source) => {
                RouteDecision::Filter(HandoverSide::Old)
            }
            // If the suspicion is cleared the fallback goes on, and would leave out what was held meanwhile.
            (HandoverStage::Suspect { .. }, _) if self.forwards_from(source) => RouteDecision::Park,
            _ => RouteDecision::Hold,
        }
    }

    /// The view after `event`, or `None` if it changes nothing. `silence` is that of the promoted
    /// source.
    pub fn step(&self, event: Event, silence: Millis) -> Option<GroupView> {
        match (event, self.role) {
            (Event::LeadLost(role), _) => return self.on_lead_lost(role),
            (Event::LeadTaken(prior), _) => return self.on_lead_taken(prior),
            (_, NodeRole::Leader) => {}
            // Another node decides.
            (
                _,
                NodeRole::Relay(_)
                | NodeRole::Mirror
                | NodeRole::LeaderGone
                | NodeRole::LeaderUnknown,
            ) => return None,
        }
        let epoch = Epoch(self.epoch.0 + 1);
        let promoted_if = |at: SourceId| self.promoted.filter(|promoted| promoted.source == at);
        let (promoted, stage) = match event {
            Event::Heard(heard) => self.on_heard(heard, epoch)?,
            Event::SilenceChecked { at, lost_after, successor } => {
                promoted_if(at).filter(|_| silence >= lost_after)?;
                match successor {
                    Some(successor) => self.promote(successor, Cause::Silence, None, epoch),
                    None => (None, self.vacate(epoch)),
                }
            }
            Event::HoleSuspected(at) => self.on_suspected(at, silence)?,
            Event::SuspicionCleared(at) => match self.stage {
                HandoverStage::Suspect { base, .. } => (Some(promoted_if(at)?), base.stage()),
                HandoverStage::Steady | HandoverStage::Closed(_) | HandoverStage::Open(_) => {
                    return None;
                }
            },
            Event::HoleConfirmed { at, to } => {
                promoted_if(at).filter(|_| matches!(self.stage, HandoverStage::Suspect { .. }))?;
                self.promote(to, Cause::Return, None, epoch)
            }
            Event::Outweighed { at, by } => {
                let promoted = promoted_if(at).filter(|_| self.stage == HandoverStage::Steady)?;
                if !self.outweighs(by.weight, &promoted) {
                    return None;
                }
                self.promote(Successor::without_hole(by), Cause::Weight, Some(at), epoch)
            }
            Event::OperatorChose { at, by, .. } => {
                promoted_if(at)
                    .filter(|_| self.stage == HandoverStage::Steady && by.source != at)?;
                self.promote(Successor::without_hole(by), Cause::Order, Some(at), epoch)
            }
            Event::PinChanged { at, pin } => {
                (Some(promoted_if(at).filter(|_| self.pin != pin)?), self.stage)
            }
            Event::Surpassed { at, to, cause } => {
                promoted_if(at).filter(|_| self.stage == HandoverStage::Steady)?;
                self.promote(to, cause, Some(at), epoch)
            }
            Event::HandoverOpened(of) => {
                let BaseStage::Closed(plan) = self.base_stage() else { return None };
                (self.promoted, self.with_base(BaseStage::Open(plan.if_epoch(of)?)))
            }
            Event::HandoverEnded(of) => {
                self.plan()?.if_epoch(of)?;
                (self.promoted, self.with_base(BaseStage::Steady))
            }
            Event::LeadLost(_) | Event::LeadTaken(_) => return None,
        };
        let promoted_before = self.promoted.map(|before| before.source);
        let pin = match event {
            Event::OperatorChose { pin, .. } | Event::PinChanged { pin, .. } => pin,
            _ if promoted.is_some_and(|now| Some(now.source) == promoted_before) => self.pin,
            _ => PinState::Unpinned,
        };
        Some(GroupView { epoch, promoted, stage, pin, ..*self })
    }

    /// True if a source of this weight takes the promoted one's place.
    fn outweighs(&self, weight: Weight, promoted: &HeardSource) -> bool {
        self.pin == PinState::Unpinned && weight > promoted.weight
    }

    /// True if samples of `source` go out: then a hole in them must be filled first.
    pub fn forwards_from(&self, source: SourceId) -> bool {
        let promoted = self.promoted.map(|promoted| promoted.source);
        let fallback = self.plan().and_then(|plan| plan.fallback);
        [promoted, fallback].contains(&Some(source))
    }

    pub fn plan(&self) -> Option<HandoverPlan> {
        match self.base_stage() {
            BaseStage::Closed(plan) | BaseStage::Open(plan) => Some(plan),
            BaseStage::Steady => None,
        }
    }

    /// The closed hand-over, also while its new source is under suspicion: its held requests are to
    /// be sent.
    pub fn closed_plan(&self) -> Option<HandoverPlan> {
        match self.base_stage() {
            BaseStage::Closed(plan) => Some(plan),
            BaseStage::Open(_) | BaseStage::Steady => None,
        }
    }

    fn base_stage(&self) -> BaseStage {
        match self.stage {
            HandoverStage::Steady => BaseStage::Steady,
            HandoverStage::Closed(plan) => BaseStage::Closed(plan),
            HandoverStage::Open(plan) => BaseStage::Open(plan),
            HandoverStage::Suspect { base, .. } => base,
        }
    }

    /// The stage for this progress. A suspicion stays.
    fn with_base(&self, base: BaseStage) -> HandoverStage {
        match self.stage {
            HandoverStage::Suspect { silence, .. } => HandoverStage::Suspect { base, silence },
            HandoverStage::Steady | HandoverStage::Closed(_) | HandoverStage::Open(_) => {
                base.stage()
            }
        }
    }

    fn on_suspected(
        &self,
        at: SourceId,
        silence: Millis,
    ) -> Option<(Option<HeardSource>, HandoverStage)> {
        let base = match self.base_stage() {
            // Samples of a fallback with a hole would end up before those that fill the hole.
            BaseStage::Closed(plan) if plan.fallback == Some(at) => {
                BaseStage::Closed(plan.without_fallback())
            }
            BaseStage::Open(plan) if plan.fallback == Some(at) => {
                BaseStage::Open(plan.without_fallback())
            }
            base if !matches!(self.stage, HandoverStage::Suspect { .. }) => {
                let promoted = self.promoted.filter(|promoted| promoted.source == at)?;
                return Some((Some(promoted), HandoverStage::Suspect { base, silence }));
            }
            _ => return None,
        };
        Some((self.promoted, self.with_base(base)))
    }

    fn on_heard(
        &self,
        heard: HeardSource,
        epoch: Epoch,
    ) -> Option<(Option<HeardSource>, HandoverStage)> {
        if self.judge(heard.source, heard.weight, heard.payload) != RouteDecision::Elect {
            return None;
        }
        let successor = Successor { heard, replay_from: ReplayFrom::All, fallback: None };
        Some(match (self.promoted, self.stage) {
            // Only the weight, or the kind of payload, has changed.
            (Some(promoted), stage) if promoted.source == heard.source => {
                let payload = promoted.payload.max(heard.payload);
                (Some(HeardSource { payload, ..heard }), stage)
            }
            (Some(promoted), _) => {
                self.promote(successor, Cause::Weight, Some(promoted.source), epoch)
            }
            // No source has ever been promoted: nothing was delivered, nothing is held.
            (None, _) if self.epoch == GroupView::EMPTY.epoch => {
                (Some(heard), HandoverStage::Steady)
            }
            (None, _) => self.promote(successor, Cause::Empty, None, epoch),
        })
    }

    /// `alive` is the source before, if it still sends.
    fn promote(
        &self,
        successor: Successor,
        cause: Cause,
        alive: Option<SourceId>,
        epoch: Epoch,
    ) -> (Option<HeardSource>, HandoverStage) {
        let plan = HandoverPlan {
            epoch,
            from: self.promoted.map(|before| before.source),
            to: Some(successor.heard.source),
            fallback: alive.or(successor.fallback),
            cause,
            replay_from: successor.replay_from,
        };
        (Some(successor.heard), self.close(plan, successor.heard.payload))
    }

    /// No source is promoted any more.
    fn vacate(&self, epoch: Epoch) -> HandoverStage {
        let from = self.promoted.map(|before| before.source);
        let (cause, replay_from) = (Cause::Silence, ReplayFrom::All);
        let plan = HandoverPlan { epoch, from, to: None, fallback: None, cause, replay_from };
        self.close(plan, Payload::Other)
    }

    fn close(&self, plan: HandoverPlan, payload: Payload) -> HandoverStage {
        let before = self.promoted.map_or(Payload::Other, |before| before.payload);
        match before.max(payload) {
            Payload::RemoteWrite => HandoverStage::Closed(plan),
            // Only remote write is held.
            Payload::Other => HandoverStage::Steady,
        }
    }
}

impl GroupView {
    /// A hand-over under way ends here: the next leader begins its own.
    fn on_lead_lost(&self, role: NodeRole) -> Option<GroupView> {
        (role != self.role).then_some(GroupView {
            epoch: Epoch(self.epoch.0 + u64::from(self.role == NodeRole::Leader)),
            promoted: None,
            stage: HandoverStage::Steady,
            role,
            // It ends when another node leads.
            pin: if role.is_leaderless() { self.pin } else { PinState::Unpinned },
            cut_off: match (role, self.stage) {
                // The next leader does it.
                (NodeRole::Relay(_) | NodeRole::Mirror, _) => None,
                (_, HandoverStage::Steady) => self.cut_off,
                (_, HandoverStage::Suspect { .. }) => Some(ReplayFrom::All),
                (_, HandoverStage::Closed(plan)) => Some(plan.replay_from),
                (_, HandoverStage::Open(_)) => Some(ReplayFrom::Successor),
            },
        })
    }

    fn on_lead_taken(&self, prior: PriorLead) -> Option<GroupView> {
        if self.role == NodeRole::Leader {
            return None;
        }
        let (before, successor) = match prior {
            PriorLead::None if self.epoch == GroupView::EMPTY.epoch => {
                return Some(GroupView::EMPTY);
            }
            PriorLead::None => (self.epoch, None),
            PriorLead::Known(epoch, successor) | PriorLead::Own(epoch, successor) => {
                (epoch.max(self.epoch), successor)
            }
        };
        let epoch = Epoch(before.0 + 1);
        // A pin ends with the lead of the node that made it.
        let pin = match prior {
            PriorLead::Own(_, Some(_)) => self.pin,
            _ => PinState::Unpinned,
        };
        if matches!(prior, PriorLead::Own(_, Some(_))) && self.cut_off.is_none() {
            // Nobody else has delivered anything, and the source has kept what it could not send.
            return Some(GroupView { epoch, promoted: successor, pin, ..GroupView::EMPTY });
        }
        // Requests pushed to this node, and deliveries it knows of, come first.
        let plan = HandoverPlan {
            epoch,
            from: None,
            to: successor.map(|successor| successor.source),
            fallback: None,
            cause: Cause::Lead,
            replay_from: match successor {
                Some(_) => self.cut_off.unwrap_or(ReplayFrom::Successor),
                None => ReplayFrom::All,
            },
        };
        let stage = match successor.map_or(Payload::RemoteWrite, |successor| successor.payload) {
            Payload::RemoteWrite => HandoverStage::Closed(plan),
            Payload::Other => HandoverStage::Steady,
        };
        Some(GroupView {
            epoch,
            promoted: successor,
            stage,
            role: NodeRole::Leader,
            pin,
            cut_off: None,
        })
    }
}

impl BaseStage {
    fn stage(self) -> HandoverStage {
        match self {
            BaseStage::Steady => HandoverStage::Steady,
            BaseStage::Closed(plan) => HandoverStage::Closed(plan),
            BaseStage::Open(plan) => HandoverStage::Open(plan),
        }
    }
}

impl HeardSource {
    fn has_sent(&self, payload: Payload) -> bool {
        payload <= self.payload
    }

    fn can_hand_over_to(&self, payload: Payload) -> bool {
        self.payload == Payload::RemoteWrite && payload == Payload::RemoteWrite
    }
}

#[cfg(test)]
#[path = "group_view_tests.rs"]
mod tests;
