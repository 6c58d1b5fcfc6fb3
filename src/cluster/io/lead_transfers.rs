//! Moves groups to other nodes, at a planned shutdown, on an operator's request, or to spread them.
//!
//! 1. The group is paused: its requests wait, and nothing more is sent.
//! 2. Its home core [transfers](crate::ledger::io::driver::transfer) the ledger to the next node.
//! 3. That node is offered the leadership. If it refuses either, the node after it is tried.
//!
//! Continuing during the transfer would spare the senders a short pause, but every later change to
//! the ledger would then have to be transferred too.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use crate::base::limits::{
    ANNOUNCEMENT_TIMEOUT, LEASE, LEAVE_MAX, LEDGER_TRANSFER_TIMEOUT, LEDGER_TRANSFERS_MAX,
};
use crate::base::time::Millis;
use crate::cluster::group_status::GroupKey;
use crate::cluster::member::ClusterMember;
use crate::cluster::node::Node;
use crate::election::group_state::{GroupState, LeadTransfer};
use crate::election::source::GroupName;
use crate::ledger::io::registry::LedgerRegistry;

/// The groups whose leadership this node is handing to other nodes.
#[derive(Debug, Default)]
pub struct LeadTransfers {
    moves: BTreeMap<GroupName, PendingTransfer>,
    /// The progress of this node's shutdown. `None` unless it is shutting down.
    leaving: Option<LeavePhase>,
}

/// How far a stopping node has come in handing over its groups, and since when.
#[derive(Clone, Copy, Debug)]
enum LeavePhase {
    /// Each group's ledger is being transferred to another node.
    TransfersSince(Millis),
    /// The remaining groups are offered without their ledgers.
    OffersSince(Millis),
}

/// One group on its way to another node.
#[derive(Debug)]
struct PendingTransfer {
    began: Millis,
    /// The nodes that have already been tried as the next leader.
    tried: Vec<Node>,
    /// The only node to try. `None`: any.
    only: Option<Node>,
    stage: TransferStage,
    /// Why the last attempt failed.
    failure: Option<String>,
}

/// The progress of moving one group to another node.
#[derive(Debug)]
enum TransferStage {
    /// No node is being tried at the moment.
    Waiting,
    /// The ledger is being sent to this node.
    Sending(Node, Arc<LeadTransfer>),
    /// This node has been offered the leadership, and may take it until this time.
    OfferedUntil(Node, Millis),
    GivenUp,
}

impl LeadTransfers {
    /// Starts moving a group to another node.
    pub fn request(&mut self, group: GroupName, now: Millis) {
        self.moves.entry(group).or_insert(PendingTransfer::new(now)).only = None;
    }

    /// Starts moving a group to this node, or to none.
    pub fn request_to(&mut self, group: GroupName, to: Node, now: Millis) {
        let new = PendingTransfer { only: Some(to), ..PendingTransfer::new(now) };
        self.moves.entry(group).or_insert(new);
    }

    /// Returns the groups that are being moved.
    pub fn groups(&self) -> impl Iterator<Item = &GroupName> {
        self.moves.keys()
    }

    pub fn is_idle(&self) -> bool {
        self.moves.is_empty()
    }

    pub fn is_leaving(&self) -> bool {
        self.leaving.is_some()
    }

    /// Starts moving all groups away, because this node is shutting down.
    pub fn leave(&mut self, now: Millis) {
        self.leaving.get_or_insert(LeavePhase::TransfersSince(now));
    }

    /// Returns whether a leaving node may stop: its groups have new leaders, or waiting would not
    /// help.
    pub fn has_left(&self, member: &ClusterMember, now: Millis) -> bool {
        let Some(LeavePhase::OffersSince(since)) = self.leaving else { return false };
        member.leadership().has_left() || now.since(since) >= LEAVE_MAX
    }

    /// Advances every pending transfer. During a shutdown, first starts one for each group led
    /// here.
    pub fn on_time(&mut self, member: &mut ClusterMember, ledgers: &LedgerRegistry, now: Millis) {
        if let Some(LeavePhase::TransfersSince(since)) = self.leaving {
            ledgers.context.groups.set_leaving();
            member.leadership().own_groups().for_each(|group| self.request(group.clone(), since));
        }
        let groups = ledgers.context.groups.all();
        let mut sending =
            self.moves.values().filter(|it| matches!(it.stage, TransferStage::Sending(..))).count();
        self.moves.retain(|name, it| {
            let group = groups.get(name);
            let is_own =
                member.leadership().status(name).is_some_and(|it| it.leader == member.me());
            match it.stage {
                _ if !is_own => it.stage = TransferStage::Waiting,
                TransferStage::Waiting
                    if sending >= LEDGER_TRANSFERS_MAX
                        && now.since(it.began) < LEDGER_TRANSFER_TIMEOUT => {}
                _ => {
                    sending += usize::from(matches!(it.stage, TransferStage::Waiting));
                    it.step((name, group), member, ledgers, now);
                }
            }
            if matches!(it.stage, TransferStage::Waiting | TransferStage::GivenUp) {
                group.iter().for_each(|group| group.set_lead_transfer(None));
            }
            is_own && (self.leaving.is_some() || !matches!(it.stage, TransferStage::GivenUp))
        });
        let is_over = self.moves.values().all(|it| matches!(it.stage, TransferStage::GivenUp));
        if is_over && matches!(self.leaving, Some(LeavePhase::TransfersSince(_))) {
            self.leaving = Some(LeavePhase::OffersSince(now));
            member.leave(now);
        }
    }
}

impl PendingTransfer {
    fn new(began: Millis) -> PendingTransfer {
        let stage = TransferStage::Waiting;
        PendingTransfer { began, tried: Vec::new(), only: None, stage, failure: None }
    }

    /// Advances the transfer by one stage, or moves on to the next node after a failure.
    fn step(
        &mut self,
        (name, group): (&GroupName, Option<&Arc<GroupState>>),
        member: &mut ClusterMember,
        ledgers: &LedgerRegistry,
        now: Millis,
    ) {
        let is_late = now.since(self.began) >= LEDGER_TRANSFER_TIMEOUT;
        let failure = match &self.stage {
            TransferStage::GivenUp => return,
            _ if is_late => "the time is over".to_owned(),
            TransferStage::Waiting => {
                return self.try_next_candidate((name, group), member, ledgers, now);
            }
            TransferStage::Sending(to, _) | TransferStage::OfferedUntil(to, _)
                if !member.others().contains(to) =>
            {
                "the other node has gone".to_owned()
            }
            TransferStage::Sending(to, transfer) => match transfer.result.get() {
                None => return,
                Some(Ok(())) => return self.offer(name, *to, member, now),
                Some(Err(why)) => {
                    format!(
                        "the group was offered to the node at {}, but {why}",
                        transfer.to.listen
                    )
                }
            },
            TransferStage::OfferedUntil(_, until) if now < *until => return,
            TransferStage::OfferedUntil(..) => "the other node has not taken the lead".to_owned(),
        };
        (self.stage, self.failure) = (TransferStage::Waiting, Some(failure));
        if is_late {
            self.give_up(name, ledgers);
        }
    }

    fn try_next_candidate(
        &mut self,
        (name, group): (&GroupName, Option<&Arc<GroupState>>),
        member: &mut ClusterMember,
        ledgers: &LedgerRegistry,
        now: Millis,
    ) {
        let mut nodes = member.leadership().candidates(GroupKey::of(name));
        nodes.retain(|node| *node != member.me() && !self.tried.contains(node));
        nodes.retain(|node| self.only.is_none_or(|it| it == *node));
        let Some(first) = nodes.first().copied() else { return self.give_up(name, ledgers) };
        match (nodes.iter().find_map(|node| Some((*node, member.peer(*node)?))), group) {
            (Some((node, to)), Some(group)) => {
                let transfer = Arc::new(LeadTransfer { to, result: OnceLock::new() });
                group.set_lead_transfer(Some(transfer.clone()));
                // Check only after setting the transfer: a ledger created later accepts no
                // requests.
                if !ledgers.all().contains_key(&group.id) {
                    let _ = transfer.result.set(Ok(()));
                }
                self.stage = TransferStage::Sending(node, transfer);
            }
            (None, Some(_)) if now.since(self.began) < ANNOUNCEMENT_TIMEOUT => {}
            // A node that has announced no address relies on the journal copies.
            _ => self.offer(name, first, member, now),
        }
        if let TransferStage::Sending(node, _) | TransferStage::OfferedUntil(node, _) = self.stage {
            self.tried.push(node);
        }
    }

    /// Offers the group's leadership to the node `to`.
    fn offer(&mut self, name: &GroupName, to: Node, member: &mut ClusterMember, now: Millis) {
        // If the datagrams that return the lease are lost, it has to expire first.
        let until = now.after(LEAVE_MAX).after(LEASE);
        member.transfer_lead(name, to, until, now);
        self.stage = TransferStage::OfferedUntil(to, until);
    }

    fn give_up(&mut self, name: &GroupName, ledgers: &LedgerRegistry) {
        self.stage = TransferStage::GivenUp;
        if let Some(why) = &self.failure {
            let group = String::from_utf8_lossy(&name.group);
            let group = group.escape_debug();
            ledgers.context.log.warn(&format!(
                "no other node has taken over the buffered samples of group '{group}': {why}"
            ));
        }
    }
}
