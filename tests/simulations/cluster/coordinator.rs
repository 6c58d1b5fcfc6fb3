//! The hand-over coordinator of a node: one production `Handover` for each group, with its
//! messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use highlander::base::time::Millis;
use highlander::election::group_state::GroupState;
use highlander::election::group_view::{Event, HandoverStage, NodeRole};
use highlander::election::source::GroupId;
use highlander::handover::procedure::{Handover, HandoverEffect};

use crate::cluster::message::Message;
use crate::cluster::mutation::Mutation;
use crate::cluster::node::Node;

pub struct Coordinator {
    window: Millis,
    led: BTreeMap<GroupId, (Arc<GroupState>, Handover)>,
}

impl Coordinator {
    pub fn new(window: Millis) -> Coordinator {
        Coordinator { window, led: BTreeMap::new() }
    }
}

impl Node {
    pub fn on_message(&mut self, message: Message) {
        let now = self.now();
        match message {
            Message::Changed(group) => drop(self.led(&group)),
            Message::Gathered(group, epoch, core, gathered) => {
                let covered = group.marks.bounds();
                self.led(&group).on_gathered(epoch, core, gathered, covered);
            }
            Message::Asked(group, id, side, push) => {
                self.led(&group).on_live_request(id, side, push)
            }
            Message::Done(group, id, outcome) => self.on_done(&group, id, outcome),
            Message::Sent(group, id, outcome) => self.led(&group).on_sent(id, outcome, now),
            Message::Gather(group, core, epoch, wanted) => {
                self.requests.kept(&group, core).on_gather(epoch, wanted);
                return self.gather(&group, core);
            }
            Message::Send(group, core, id, push) => return self.send_on(&group, core, id, push),
            Message::Tell(group, id, verdict) => return self.on_verdict(&group, id, verdict),
            Message::Replayed(group, core, to) => {
                self.requests.kept(&group, core).on_replayed(to);
                for source in &group.sources().all {
                    source.set_doubts(core, 0);
                }
                return;
            }
        }
        self.poll_handovers();
    }

    fn led(&mut self, group: &Arc<GroupState>) -> &mut Handover {
        let Coordinator { window, led } = &mut self.coordinator;
        let new = || (group.clone(), Handover::new(*window));
        &mut led.entry(group.id).or_insert_with(new).1
    }

    fn on_done(
        &mut self,
        group: &Arc<GroupState>,
        id: highlander::handover::procedure::LiveRequestId,
        outcome: highlander::handover::kept_requests::DeliveryOutcome,
    ) {
        self.led(group);
        if let Some((_, handover)) = self.coordinator.led.get_mut(&group.id) {
            handover.on_live_done(&mut self.body_reader, id, outcome);
        }
    }

    /// Carries out the effects of all hand-overs.
    pub fn poll_handovers(&mut self) {
        let ids: Vec<GroupId> = self.coordinator.led.keys().copied().collect();
        for id in ids {
            self.lead(id);
        }
        self.coordinator
            .led
            .retain(|_, (group, handover)| !handover.is_idle() && !group.is_forgotten());
    }

    fn lead(&mut self, id: GroupId) {
        let (now, cores) = (self.now(), self.cores);
        loop {
            let Some((group, handover)) = self.coordinator.led.get_mut(&id) else { return };
            let group = group.clone();
            if let Some(plan) = group.view().closed_plan() {
                handover.on_plan(plan, group.marks.bounds(), cores, now);
            }
            if group.view().role != NodeRole::Leader && self.mutation != Mutation::KeepHandover {
                handover.on_lead_lost();
            }
            if group.view().stage == HandoverStage::Steady {
                handover.on_released(group.marks.bounds());
            }
            let mut is_busy = false;
            while let Some((_, handover)) = self.coordinator.led.get_mut(&id)
                && let Some(effect) = handover.poll(&mut self.body_reader, now)
            {
                is_busy = matches!(effect, HandoverEffect::Continue);
                self.carry_out(&group, effect);
                if is_busy {
                    break;
                }
            }
            if !is_busy {
                return;
            }
        }
    }

    fn carry_out(&mut self, group: &Arc<GroupState>, effect: HandoverEffect) {
        let cores = self.cores;
        match effect {
            HandoverEffect::Gather(epoch, wanted) => {
                for core in 0..cores {
                    let message = Message::Gather(group.clone(), core, epoch, wanted.clone());
                    self.send(Message::to_core(core), message);
                }
            }
            HandoverEffect::Send(id, push) => {
                let core = group.id.0 as usize % cores;
                self.send(Message::to_core(core), Message::Send(group.clone(), core, id, push));
            }
            HandoverEffect::Answer(id, verdict) => {
                self.send(Message::to_core(id.core), Message::Tell(group.clone(), id, verdict));
            }
            HandoverEffect::Open(plan, _) => {
                for core in 0..cores {
                    let message = Message::Replayed(group.clone(), core, plan.to);
                    self.send(Message::to_core(core), message);
                }
                self.publish_stage(group, Event::HandoverOpened(plan.epoch));
            }
            HandoverEffect::End(plan) => {
                self.publish_stage(group, Event::HandoverEnded(plan.epoch))
            }
            HandoverEffect::Continue => {}
        }
    }

    /// Parked requests check the view again.
    fn publish_stage(&mut self, group: &GroupState, event: Event) {
        if group.on_event(event, Millis(0)).is_some() {
            if crate::cluster::world::is_traced() {
                println!("{}: node {} {event:?}", self.world, self.place);
            }
            self.wake();
        }
    }
}
