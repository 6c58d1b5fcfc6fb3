//! Moves groups to other nodes, at a planned shutdown or on an operator's request.
//!
//! 1. The group is paused: its requests wait, and nothing more is sent.
//! 2. Its home core [transfers](crate::ledger::io::driver::transfer) the ledger to the next node.
//! 3. That node is offered the leadership. If it refuses either, the node after it is tried.
//!
//! Continuing during the transfer would spare the senders a short pause, but every later change to
//! the ledger would then have to be transferred too.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use crate::base::limits::{ANNOUNCEMENT_AWAITED, LEASE, LEAVE_MAX, TRANSFER_MAX, TRANSFERS_MAX};
use crate::base::time::Millis;
use crate::cluster::group_status::GroupKey;
use crate::cluster::member::ClusterMember;
use crate::cluster::node::Node;
use crate::election::group_state::{GroupState, LeadTransfer};
use crate::election::source::GroupName;
use crate::ledger::io::registry::LedgerRegistry;

#[derive(Debug, Default)]
pub struct LeadTransfers {
    moves: BTreeMap<GroupName, Move>,
    leaving: Option<Leaving>,
}

#[derive(Clone, Copy, Debug)]
enum Leaving {
    TransfersSince(Millis),
    /// The remaining groups are offered without their ledgers.
    OffersSince(Millis),
}

/// One group on its way to another node.
#[derive(Debug)]
struct Move {
    began: Millis,
    tried: Vec<Node>,
    stage: Stage,
    /// Why the last attempt failed.
    failure: Option<String>,
}

#[derive(Debug)]
enum Stage {
    Waiting,
    Sending(Node, Arc<LeadTransfer>),
    OfferedUntil(Node, Millis),
    GivenUp,
}

impl LeadTransfers {
    /// Starts moving a group to another node.
    pub fn request(&mut self, group: GroupName, now: Millis) {
        let new = Move { began: now, tried: Vec::new(), stage: Stage::Waiting, failure: None };
        self.moves.entry(group).or_insert(new);
    }

    /// Starts moving all groups away, because this node is shutting down.
    pub fn leave(&mut self, now: Millis) {
        self.leaving.get_or_insert(Leaving::TransfersSince(now));
    }

    /// Returns whether a leaving node may stop: its groups have new leaders, or waiting would not
    /// help.
    pub fn has_left(&self, member: &ClusterMember, now: Millis) -> bool {
        let Some(Leaving::OffersSince(since)) = self.leaving else { return false };
        member.leadership().has_left() || now.since(since) >= LEAVE_MAX
    }

    pub fn on_time(&mut self, member: &mut ClusterMember, ledgers: &LedgerRegistry, now: Millis) {
        if let Some(Leaving::TransfersSince(since)) = self.leaving {
            ledgers.context.groups.set_leaving();
            member.leadership().own_groups().for_each(|group| self.request(group.clone(), since));
        }
        let groups = ledgers.context.groups.all();
        let mut sending =
            self.moves.values().filter(|it| matches!(it.stage, Stage::Sending(..))).count();
        self.moves.retain(|name, it| {
            let group = groups.get(name);
            let is_own =
                member.leadership().status(name).is_some_and(|it| it.leader == member.me());
            match it.stage {
                _ if !is_own => it.stage = Stage::Waiting,
                Stage::Waiting
                    if sending >= TRANSFERS_MAX && now.since(it.began) < TRANSFER_MAX => {}
                _ => {
                    sending += usize::from(matches!(it.stage, Stage::Waiting));
                    it.step((name, group), member, ledgers, now);
                }
            }
            if matches!(it.stage, Stage::Waiting | Stage::GivenUp) {
                group.iter().for_each(|group| group.set_lead_transfer(None));
            }
            is_own && (self.leaving.is_some() || !matches!(it.stage, Stage::GivenUp))
        });
        let is_over = self.moves.values().all(|it| matches!(it.stage, Stage::GivenUp));
        if is_over && matches!(self.leaving, Some(Leaving::TransfersSince(_))) {
            self.leaving = Some(Leaving::OffersSince(now));
            member.leave(now);
        }
    }
}

impl Move {
    fn step(
        &mut self,
        (name, group): (&GroupName, Option<&Arc<GroupState>>),
        member: &mut ClusterMember,
        ledgers: &LedgerRegistry,
        now: Millis,
    ) {
        let is_late = now.since(self.began) >= TRANSFER_MAX;
        let failure = match &self.stage {
            Stage::GivenUp => return,
            _ if is_late => "the time is over".to_owned(),
            Stage::Waiting => return self.try_next((name, group), member, ledgers, now),
            Stage::Sending(to, _) | Stage::OfferedUntil(to, _) if !member.others().contains(to) => {
                "the other node has gone".to_owned()
            }
            Stage::Sending(to, transfer) => match transfer.result.get() {
                None => return,
                Some(Ok(())) => return self.offer(name, *to, member, now),
                Some(Err(why)) => {
                    format!("the node at {} was given it, but {why}", transfer.to.listen)
                }
            },
            Stage::OfferedUntil(_, until) if now < *until => return,
            Stage::OfferedUntil(..) => "the other node has not taken the lead".to_owned(),
        };
        (self.stage, self.failure) = (Stage::Waiting, Some(failure));
        if is_late {
            self.give_up(name, ledgers);
        }
    }

    fn try_next(
        &mut self,
        (name, group): (&GroupName, Option<&Arc<GroupState>>),
        member: &mut ClusterMember,
        ledgers: &LedgerRegistry,
        now: Millis,
    ) {
        let mut nodes = member.leadership().candidates(GroupKey::of(name));
        nodes.retain(|node| *node != member.me() && !self.tried.contains(node));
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
                self.stage = Stage::Sending(node, transfer);
            }
            (None, Some(_)) if now.since(self.began) < ANNOUNCEMENT_AWAITED => {}
            // A node of an older release accepts no transfer, and relies on the journal copies.
            _ => self.offer(name, first, member, now),
        }
        if let Stage::Sending(node, _) | Stage::OfferedUntil(node, _) = self.stage {
            self.tried.push(node);
        }
    }

    fn offer(&mut self, name: &GroupName, to: Node, member: &mut ClusterMember, now: Millis) {
        // If the datagrams that return the lease are lost, it has to expire first.
        let until = now.after(LEAVE_MAX).after(LEASE);
        member.transfer_lead(name, to, until, now);
        self.stage = Stage::OfferedUntil(to, until);
    }

    fn give_up(&mut self, name: &GroupName, ledgers: &LedgerRegistry) {
        self.stage = Stage::GivenUp;
        if let Some(why) = &self.failure {
            let group = String::from_utf8_lossy(&name.group);
            let group = group.escape_debug();
            ledgers
                .context
                .log
                .warn(&format!("no other node has taken the ledger of group '{group}': {why}"));
        }
    }
}
