//! Connects the cluster member to the etcd thread: forwards its lease requests, and returns the
//! grants.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use crate::base::time::Millis;
use crate::cluster::etcd_lease::LeaseEvent;
use crate::cluster::group_status::GroupKey;
use crate::cluster::io::etcd_thread::{EtcdThread, LeaseCommand};
use crate::cluster::member::ClusterMember;

/// Passes the cluster member's lease requests to the etcd thread, and the grants back.
pub struct LeaseSync {
    etcd: EtcdThread,
    /// The groups whose keys the etcd thread has been asked to hold.
    wanted: BTreeSet<GroupKey>,
    /// Number of unconfirmed releases of each key. A grant that arrives meanwhile predates the
    /// release.
    releasing: BTreeMap<GroupKey, u32>,
}

impl LeaseSync {
    pub fn new(etcd: EtcdThread) -> LeaseSync {
        LeaseSync { etcd, wanted: BTreeSet::new(), releasing: BTreeMap::new() }
    }

    /// Passes events of etcd's thread to the member, and asks for the leases that the member wants
    /// now.
    pub fn exchange(&mut self, member: &mut ClusterMember, now: Millis) {
        for event in self.etcd.events().try_iter() {
            match event {
                LeaseEvent::Granted { key, until } => {
                    if !self.releasing.contains_key(&key) {
                        member.on_lease(key, until, now);
                    }
                }
                LeaseEvent::Released { key } => {
                    if let Entry::Occupied(mut times) = self.releasing.entry(key) {
                        *times.get_mut() -= 1;
                        if *times.get() == 0 {
                            times.remove();
                        }
                    }
                }
                LeaseEvent::HeldByOther { key, .. } | LeaseEvent::Lost { key } => {
                    member.on_lease(key, Millis(0), now);
                }
                // The next exchange asks again.
                LeaseEvent::Refused { key } => _ = self.wanted.remove(&key),
                // Grants expire by themselves.
                LeaseEvent::Unreachable(_) | LeaseEvent::ReachableAgain => {}
            }
        }
        let wanted: BTreeSet<GroupKey> = member.leases_wanted(now).into_iter().collect();
        let more: Vec<GroupKey> = wanted.difference(&self.wanted).copied().collect();
        let less: Vec<GroupKey> = self.wanted.difference(&wanted).copied().collect();
        // Void the grant now, even though it may not have expired.
        less.iter().for_each(|key| member.on_lease(*key, Millis(0), now));
        if self.send(LeaseCommand::Want(more.clone())) {
            self.wanted.extend(more);
        }
        if self.request_release(&less) {
            self.wanted.retain(|key| wanted.contains(key));
        }
    }

    /// Releases groups that this node does not lead any more.
    pub fn release_keys(&mut self, keys: &[GroupKey]) {
        let keys: Vec<GroupKey> =
            keys.iter().filter(|key| self.wanted.contains(*key)).copied().collect();
        if self.request_release(&keys) {
            keys.iter().for_each(|key| _ = self.wanted.remove(key));
        }
    }

    /// Gives all leases back.
    pub fn stop(self) {
        self.etcd.stop();
    }

    fn request_release(&mut self, keys: &[GroupKey]) -> bool {
        let is_asked = self.send(LeaseCommand::Release(keys.to_vec()));
        if is_asked {
            keys.iter().for_each(|key| *self.releasing.entry(*key).or_default() += 1);
        }
        is_asked
    }

    /// Returns true if the command was sent or is empty. Otherwise the next exchange retries.
    fn send(&self, command: LeaseCommand) -> bool {
        let (LeaseCommand::Want(keys) | LeaseCommand::Release(keys)) = &command;
        keys.is_empty() || self.etcd.send(command).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use crossbeam::channel::{Receiver, Sender};

    use super::*;
    use crate::cluster::group_status::GroupLeader;
    use crate::cluster::member::{LeaseKind, MemberSettings};
    use crate::cluster::node::Node;
    use crate::election::source::GroupName;

    const UNTIL: Millis = Millis(60_000);

    fn group(name: &str) -> GroupName {
        GroupName { tenant: Box::default(), group: name.as_bytes().into() }
    }

    fn key(name: &str) -> GroupKey {
        GroupKey::of(&group(name))
    }

    /// A settled member without other nodes, and its leases, with room for so many commands.
    fn alone(
        room: usize,
    ) -> (ClusterMember, LeaseSync, Receiver<LeaseCommand>, Sender<LeaseEvent>) {
        let me = Node::with_address(SocketAddr::from(([10, 0, 0, 1], 1)));
        let leases = LeaseKind::External;
        let setting =
            MemberSettings { me, listen: me.address, leases, settle_max: Millis(0), seed: 1 };
        let mut member = ClusterMember::new(setting, &[], Millis(1));
        member.on_time(Millis(1));
        let (etcd, commands, events) = EtcdThread::without_thread(room);
        (member, LeaseSync::new(etcd), commands, events)
    }

    /// A member as of [`alone`] that wants these groups.
    fn wanting(
        names: &[&str],
        room: usize,
    ) -> (ClusterMember, LeaseSync, Receiver<LeaseCommand>, Sender<LeaseEvent>) {
        let (mut member, mut leases, commands, events) = alone(room);
        names.iter().for_each(|name| assert!(member.on_group_added(&group(name), Millis(1))));
        leases.exchange(&mut member, Millis(1));
        let Ok(LeaseCommand::Want(keys)) = commands.try_recv() else { panic!("it wants nothing") };
        assert_eq!(keys.len(), names.len());
        (member, leases, commands, events)
    }

    fn leads(member: &ClusterMember, name: &str) -> bool {
        member.leadership().leader(&group(name)) == GroupLeader::ThisNode
    }

    #[test]
    fn what_was_granted_before_a_release_was_heard_does_not_count() {
        let (mut member, mut leases, commands, events) = wanting(&["a"], 9);
        leases.release_keys(&[key("a")]);
        assert_eq!(commands.try_recv(), Ok(LeaseCommand::Release(vec![key("a")])));
        // The key is wanted again at once. The grant under way belongs to the time before the
        // release.
        let granted = || LeaseEvent::Granted { key: key("a"), until: UNTIL };
        events.send(granted()).expect("there is room");
        leases.exchange(&mut member, Millis(2));
        assert_eq!(commands.try_recv(), Ok(LeaseCommand::Want(vec![key("a")])));
        assert!(!leads(&member, "a"));
        events.send(LeaseEvent::Released { key: key("a") }).expect("there is room");
        events.send(granted()).expect("there is room");
        leases.exchange(&mut member, Millis(3));
        assert!(leads(&member, "a"));
    }

    #[test]
    fn a_want_that_was_asked_is_remembered_though_its_release_finds_no_room() {
        let (mut member, mut leases, commands, _telling) = wanting(&["a"], 1);
        member.on_group_removed(&group("a"), Millis(1));
        member.on_time(Millis(120_000));
        assert!(member.on_group_added(&group("b"), Millis(120_000)));
        leases.exchange(&mut member, Millis(120_000));
        assert_eq!(
            commands.try_recv(),
            Ok(LeaseCommand::Want(vec![key("b")])),
            "that is all there was room for"
        );
        leases.exchange(&mut member, Millis(120_001));
        assert_eq!(commands.try_recv(), Ok(LeaseCommand::Release(vec![key("a")])));
        leases.release_keys(&[key("b")]);
        assert_eq!(
            commands.try_recv(),
            Ok(LeaseCommand::Release(vec![key("b")])),
            "it is known to be wanted"
        );
    }

    #[test]
    fn what_was_refused_is_asked_for_again_and_what_is_given_away_goes_in_one_ask() {
        let (mut member, mut leases, commands, events) = wanting(&["a", "b"], 9);
        events.send(LeaseEvent::Refused { key: key("b") }).expect("there is room");
        leases.exchange(&mut member, Millis(2));
        assert_eq!(commands.try_recv(), Ok(LeaseCommand::Want(vec![key("b")])));
        leases.release_keys(&[key("a"), key("b"), GroupKey(7)]);
        assert_eq!(commands.try_recv(), Ok(LeaseCommand::Release(vec![key("a"), key("b")])));
        assert!(commands.is_empty());
    }
}
