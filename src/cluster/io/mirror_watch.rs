//! In mirror mode, finds the sources that push to this node but
//! [not to the leader](crate::election::mirror_state).
//!
//! Once a second, each leader reports when it last heard each source of its groups. Relayed
//! requests do not count. A mirror also notes which sources are standbys there.

use std::collections::BTreeMap;

use crate::base::limits::{GROUP_STATUS_EXPIRY, MIRROR_UNCONFIRMED_TIMEOUT, SENDER_BATCH_WAIT_MAX};
use crate::base::source_key::SourceKey;
use crate::base::time::Millis;
use crate::cluster::group_status::{SeatStatus, SourceStatus};
use crate::cluster::member::ClusterMember;
use crate::cluster::node::Node;
use crate::election::codec::source_key;
use crate::election::group_view::NodeRole;
use crate::election::mirror_state::MirrorReach;
use crate::election::source::{Payload, SourceId, SourceName};
use crate::ledger::io::registry::LedgerRegistry;

/// In mirror mode, detects sources whose requests reach this node but not their group's leader.
#[derive(Debug, Default)]
pub struct MirrorWatch {
    /// When another node last heard a source, and when it last reported that.
    heard_elsewhere: BTreeMap<(Node, SourceKey), (Millis, Millis)>,
    /// For each leader and source: since when this node has had requests from the source that the
    /// leader has not reported receiving too.
    unconfirmed: BTreeMap<(Node, SourceId), Millis>,
}

impl MirrorWatch {
    /// Records other nodes' reports of how long each of their sources has been silent.
    pub fn on_reports(&mut self, reports: Vec<(Node, Vec<(SourceKey, Millis)>)>, now: Millis) {
        for (node, sources) in reports {
            let heard = |(key, silence)| ((node, key), (now.since(silence), now));
            self.heard_elsewhere.extend(sources.into_iter().map(heard));
        }
    }

    /// Reports the sources of the groups led here, and checks those of other groups. Call once a
    /// second.
    pub fn on_time(&mut self, member: &mut ClusterMember, ledgers: &LedgerRegistry, now: Millis) {
        self.heard_elsewhere.retain(|_, (_, reported)| now.since(*reported) < GROUP_STATUS_EXPIRY);
        let (before, mut heard_here) = (std::mem::take(&mut self.unconfirmed), Vec::new());
        for seat in ledgers.context.groups.all().values() {
            let name = seat.parent_group.as_ref().unwrap_or(&seat.name);
            let (status, seats) =
                (member.leadership().status(name), member.leadership().seats(name));
            let leader = status.map(|it| it.leader);
            let promoted = status.and_then(|it| it.promoted.as_ref());
            let other = leader
                .filter(|_| seat.view().role == NodeRole::Mirror && seat.other_leader().is_some());
            for source in &seat.sources().all {
                let Some(heard) = source.mirror.heard_directly() else { continue };
                let key = source_key(name, &source.name);
                // A source sends nothing while it waits for a storage that hangs.
                let is_waiting = source.presence().in_flight && !source.mirror.was_relayed();
                let silence = if is_waiting { Millis(0) } else { now.since(heard) };
                heard_here.extend((leader == Some(member.me())).then_some((key, silence)));
                source.mirror.set_standby(is_standby(&source.name, promoted, &seats));
                let since = other.and_then(|leader| {
                    let there = self.heard_elsewhere.get(&(leader, key));
                    there.iter().for_each(|(there, _)| source.mirror.on_heard_by_leader(*there));
                    there
                        .is_none_or(|(there, _)| there.after(SENDER_BATCH_WAIT_MAX) < heard)
                        .then_some(())?;
                    // An older request may predate the leader, which could never confirm it.
                    let is_recent = now.since(heard) <= SENDER_BATCH_WAIT_MAX;
                    let since =
                        before.get(&(leader, source.id)).copied().or(is_recent.then_some(heard))?;
                    Some(*self.unconfirmed.entry((leader, source.id)).or_insert(since))
                });
                let reach = source.mirror.reach();
                match since {
                    None => source.mirror.set_reach(MirrorReach::Both),
                    Some(since) if now.since(since) < MIRROR_UNCONFIRMED_TIMEOUT => {
                        source.mirror.set_reach(MirrorReach::Unconfirmed)
                    }
                    Some(_) if source.mirror.reach() >= MirrorReach::OnlyHere => {}
                    Some(_) => {
                        // Only remote write is held, and held requests must be transferred before
                        // relaying starts.
                        let holds = source.heard().payload == Payload::RemoteWrite
                            && ledgers.all().contains_key(&seat.id);
                        source.mirror.set_reach(if holds {
                            MirrorReach::OnlyHere
                        } else {
                            MirrorReach::Relayed
                        });
                        let group = String::from_utf8_lossy(&name.group);
                        ledgers.context.log.warn(&format!(
                            "source '{}' does not push to the node that leads group '{}', so this node relays its requests. Check its remote_write URLs",
                            source.name_without_port.escape_debug(),
                            group.escape_debug()
                        ));
                    }
                }
                if source.mirror.reach() != reach {
                    seat.bell.ring();
                }
            }
        }
        member.report_heard_sources(&heard_here);
    }
}

/// Returns whether the group and each of its seats have promoted another source.
fn is_standby(source: &SourceName, promoted: Option<&SourceStatus>, seats: &[SeatStatus]) -> bool {
    let is_other = |it: &SourceStatus| it.name != *source;
    promoted.is_some_and(is_other) && seats.iter().filter_map(|it| it.sources.first()).all(is_other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::group_view::Epoch;
    use crate::election::source::Weight;

    #[test]
    fn a_source_is_a_standby_only_if_each_seat_has_promoted_another() {
        let all = b"abcd".map(|name| SourceStatus {
            name: SourceName::Named([name].into()),
            weight: Weight(0),
            address: ([10, 0, 0, 1], 1).into(),
            payload: Payload::RemoteWrite,
            silence_max: Millis(0),
        });
        let sources = all[2..].to_vec();
        let seats = [SeatStatus { number: 2, epoch: Epoch::FIRST, low_mark: None, sources }];
        let standbys = |promoted| all.each_ref().map(|it| is_standby(&it.name, promoted, &seats));
        assert_eq!(standbys(Some(&all[0])), [false, true, false, true]);
        assert_eq!(standbys(None), [false; 4]);
    }
}
