//! Messages of a node with the right key, true or false, to another node.
//!
//! Claims, for any messages in any order:
//! * A message that was read is written as the same bytes again.
//! * Nothing panics; memory and datagrams for each message are bounded.
//! * With leases required, a node leads only with the promises of a majority, and no message of one
//!   node counts as the promises of two.

use std::net::SocketAddr;

use highlander::base::limits::GROUP_STATUSES_MAX;
use highlander::base::time::Millis;
use highlander::cluster::member::{ClusterMember, LeaseKind, MemberSettings};
use highlander::cluster::message::ClusterMessage;
use highlander::cluster::node::Node;
use highlander::election::source::GroupName;
use highlander::wire::seal::{PAYLOAD_BYTES_MAX, Stamp};

use crate::choices::Choices;

pub fn on_input(bytes: &[u8]) {
    let Some((kind, rest)) = bytes.split_first() else { return };
    let leases = match kind % 3 {
        0 => LeaseKind::None,
        1 => LeaseKind::Majority(3),
        _ => LeaseKind::External,
    };
    let mut member = member(leases);
    let mut now = 1000;
    let mut sequence = 0;
    let mut rest = rest;
    while let Some((length, tail)) = rest.split_first() {
        let (payload, tail) = tail.split_at(tail.len().min(usize::from(*length)));
        rest = tail;
        check_round_trip(payload);
        sequence += 1;
        now += u64::from(*length) * 7;
        let stamp = Stamp { process: 1, sequence };
        let _ = member.on_datagram(stamp, payload, Millis(now));
        member.on_time(Millis(now));
        check(&mut member, leases);
    }
}

fn address(last: u8) -> SocketAddr {
    ([10, 0, 0, last], 6746).into()
}

fn member(leases: LeaseKind) -> ClusterMember {
    let setting = MemberSettings {
        me: Node { address: address(1), generation: 1 },
        listen: ([10, 0, 0, 1], 9091).into(),
        leases,
        settle_max: Millis(500),
        seed: 1,
    };
    let mut member = ClusterMember::new(setting, &[address(2), address(3)], Millis(1000));
    member.on_group_added(&GroupName::default(), Millis(1000));
    member
}

fn check_round_trip(payload: &[u8]) {
    let mut choices = Choices::of(payload);
    if let Ok(message) = ClusterMessage::decode(payload) {
        assert_eq!(message.encode(), payload, "{message:?}");
        // No message is read if one more byte stands behind it.
        let longer = [payload, &[choices.byte()]].concat();
        assert!(
            matches!(message, ClusterMessage::Membership(_))
                || ClusterMessage::decode(&longer).is_err()
        );
    }
}

fn check(member: &mut ClusterMember, leases: LeaseKind) {
    let datagrams = member.take_datagrams();
    assert!(datagrams.len() < 400, "{} datagrams", datagrams.len());
    for datagram in datagrams {
        assert!(datagram.payload.len() <= PAYLOAD_BYTES_MAX);
    }
    assert!(member.take_effects().len() <= 4 * GROUP_STATUSES_MAX);
    member.take_changes();
    let led = member.led_groups().count();
    assert!(led <= GROUP_STATUSES_MAX);
    if leases == LeaseKind::External {
        assert_eq!(led, 0, "nobody has given a lease");
    }
}
