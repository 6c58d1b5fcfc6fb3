//! Cluster membership by the SWIM protocol, using the foca crate.
//!
//! A dead node is detected within two seconds: half a probe period until it is probed, one period
//! for the direct and indirect probes to fail, and the time it gets to refute the suspicion. A node
//! that stalls for longer is declared dead, learns of that when it resumes, and rejoins in its next
//! generation.
//!
//! foca goes quiet when it knows no live member, after a partition each side considers the other
//! dead, and a member addressed by an old generation does not reply. So this node never stops
//! announcing itself to its configured peers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

use foca::{
    Codec as _, Config, Foca, Header, Member, NoCustomBroadcast, Notification, PeriodicParams,
    Runtime, State, Timer,
};
use rand::SeedableRng as _;
use rand::rngs::Xoshiro256PlusPlus;

use crate::base::limits::{ANNOUNCE_EVERY, PROBE_PERIOD, PROBE_REPLY_MAX, SUSPECT_MAX};
use crate::base::time::Millis;
use crate::cluster::membership_codec::MembershipCodec;
use crate::cluster::message::MESSAGE_TAG_BYTES;
use crate::cluster::node::Node;
use crate::wire::seal::PAYLOAD_BYTES_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    Up(Node),
    /// The node has left, or was declared dead.
    Down(Node),
}

/// A datagram before it is sealed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutgoingDatagram {
    pub to: SocketAddr,
    /// At most [`PAYLOAD_BYTES_MAX`] bytes.
    pub payload: Vec<u8>,
}

/// An authenticated message could not be decoded; its sender may run another release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnreadableMessage;

/// This node's instance of the SWIM membership protocol, which detects live and dead nodes.
pub struct Swim {
    foca: Foca<Node, MembershipCodec, Xoshiro256PlusPlus, NoCustomBroadcast>,
    runtime: FocaRuntime,
    peers: Vec<SocketAddr>,
    /// When this node next announces itself to its configured peers.
    announce_due: Millis,
    /// Members as of the last [`Swim::take_changes`].
    reported_members: BTreeSet<Node>,
    /// Suspected members with their incarnation, and since when, as of the last probe.
    suspects: BTreeMap<(Node, u16), Millis>,
    /// Peers that have restarted with a lower generation than before, because their clock went
    /// back. Each entry has the old, higher generation, which that peer must be told to exceed.
    newer_generations: Vec<Node>,
}

impl fmt::Debug for Swim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Swim").field("me", &self.me()).finish_non_exhaustive()
    }
}

/// Timers and datagrams that foca asks for.
#[derive(Debug, Default)]
struct FocaRuntime {
    now: Millis,
    timers: BTreeMap<(Millis, u64), Timer<Node>>,
    /// A serial number that distinguishes timers with the same due time.
    next_timer: u64,
    /// Members, with their incarnation, for which foca has just started a suspicion timer.
    suspected: Vec<(Node, u16)>,
    datagrams: Vec<OutgoingDatagram>,
}

impl Runtime<Node> for &mut FocaRuntime {
    fn notify(&mut self, _: Notification<'_, Node>) {
        // Notifications are ignored: callers poll [`Swim::members`] instead.
    }

    fn send_to(&mut self, to: Node, data: &[u8]) {
        self.datagrams.push(OutgoingDatagram { to: to.address, payload: data.to_vec() });
    }

    fn submit_after(&mut self, event: Timer<Node>, after: Duration) {
        let due = self.now.after(after.into());
        if let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = &event
            && !self.timers.values().any(|other| *other == event)
        {
            self.suspected.push((*member_id, *incarnation));
        }
        self.next_timer += 1;
        self.timers.insert((due, self.next_timer), event);
    }
}

fn foca_config() -> Config {
    let some = |number| NonZeroUsize::new(number).expect("not zero");
    let every = |span: Millis, number| {
        Some(PeriodicParams { frequency: span.into(), num_members: some(number) })
    };
    Config {
        probe_period: PROBE_PERIOD.into(),
        probe_rtt: PROBE_REPLY_MAX.into(),
        num_indirect_probes: some(3),
        max_transmissions: NonZeroU8::new(10).expect("not zero"),
        suspect_to_down_after: SUSPECT_MAX.into(),
        // A node rejoins under a new generation, so the dead generation can stay dead.
        remove_down_after: Some(Duration::from_hours(1)),
        max_packet_size: some(PAYLOAD_BYTES_MAX - MESSAGE_TAG_BYTES),
        notify_down_members: true,
        periodic_announce: every(Millis(10_000), 1),
        periodic_announce_to_down_members: every(Millis(10_000), 1),
        periodic_gossip: every(Millis(200), 3),
    }
}

impl Swim {
    /// Creates the protocol state. `seed` seeds its random choices, such as the member to probe.
    pub fn new(me: Node, seed: u64, now: Millis) -> Swim {
        Swim {
            foca: Foca::new(
                me,
                foca_config(),
                Xoshiro256PlusPlus::seed_from_u64(seed),
                MembershipCodec,
            ),
            runtime: FocaRuntime { now, ..FocaRuntime::default() },
            peers: Vec::new(),
            announce_due: now,
            reported_members: BTreeSet::new(),
            suspects: BTreeMap::new(),
            newer_generations: Vec::new(),
        }
    }

    /// This node in its current generation.
    pub fn me(&self) -> Node {
        *self.foca.identity()
    }

    /// Sets the configured peers, as last resolved. This node announces itself to them for ever.
    pub fn set_peers(&mut self, peers: Vec<SocketAddr>) {
        let me = self.me().address;
        self.peers = peers;
        self.peers.retain(|peer| *peer != me);
    }

    /// Handles a message. Delayed messages from this node's own earlier generations are ignored.
    pub fn on_message(&mut self, payload: &[u8], now: Millis) -> Result<(), UnreadableMessage> {
        self.runtime.now = now;
        self.check_sender_generation(payload);
        match self.foca.handle_data(payload, &mut self.runtime) {
            Ok(()) | Err(foca::Error::DataFromOurselves) => Ok(()),
            Err(_) => Err(UnreadableMessage),
        }
    }

    /// Detects a sender whose clock went back across a restart. foca considers such a node dead
    /// while it remembers the higher generation, and each rejoin adds only one generation.
    fn check_sender_generation(&mut self, mut payload: &[u8]) {
        let Ok(Header { src, .. }) = MembershipCodec.decode_header(&mut payload) else { return };
        let known = self.foca.iter_membership_state().map(|member| *member.id());
        let later = known.filter(|it| it.address == src.address && it.generation > src.generation);
        self.newer_generations.extend(later);
    }

    /// Takes the peers that have restarted with a lower generation than before. Each has its old,
    /// higher generation, which the caller sends to that peer.
    pub fn take_newer_generations(&mut self) -> Vec<Node> {
        std::mem::take(&mut self.newer_generations)
    }

    /// Moves this node past the generation of `node`, under which it was known before a restart.
    pub fn restart_after(&mut self, node: Node, now: Millis) {
        let me = self.me();
        if node.address == me.address && node.generation > me.generation {
            self.runtime.now = now;
            // This cannot fail: the generation differs, and the announcement fits into a datagram.
            let _ = self.foca.change_identity(node.next_process_after(), &mut self.runtime);
        }
    }

    /// Fires the timers that are due, and periodically announces this node to its peers.
    pub fn on_time(&mut self, now: Millis) {
        self.runtime.now = now;
        // A timer may schedule another, but never one that is due immediately, so this loop ends.
        while let Some(entry) = self.runtime.timers.first_entry().filter(|it| it.key().0 <= now) {
            let timer = entry.remove();
            if self.is_refuted(&timer) {
                continue;
            }
            if matches!(timer, Timer::ProbeRandomMember(_)) {
                self.update_suspects(now);
            }
            // foca returns an error for a late timer, but reschedules it.
            let _ = self.foca.handle_timer(timer, &mut self.runtime);
            self.suspect_again(now);
        }
        if now >= self.announce_due {
            self.announce_due = now.after(ANNOUNCE_EVERY);
            for peer in &self.peers {
                // An announcement has a fixed size and always fits.
                let _ = self.foca.announce(Node::with_address(*peer), &mut self.runtime);
            }
        }
    }

    /// Returns whether the timer would declare a member dead that has since refuted the suspicion.
    /// foca 2.0.0 keeps such a member alive but notifies it that it is dead, so it starts a new
    /// generation: one lost datagram would cost a leader its groups.
    fn is_refuted(&self, timer: &Timer<Node>) -> bool {
        let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = timer else { return false };
        let mut members = self.foca.iter_members().filter(|member| member.id() == member_id);
        members.any(|member| member.incarnation() > *incarnation)
    }

    /// Notes the suspected members, each with its incarnation.
    fn update_suspects(&mut self, now: Millis) {
        let before = std::mem::take(&mut self.suspects);
        let suspects = self.foca.iter_members().filter(|it| it.state() == State::Suspect);
        let keys = suspects.map(|member| (*member.id(), member.incarnation()));
        self.suspects = keys.map(|key| (key, *before.get(&key).unwrap_or(&now))).collect();
    }

    /// Renews a suspicion that foca has stopped tracking.
    ///
    /// foca drops its suspicion timers when this node starts a new generation. A member that misses
    /// a later probe is then already suspected, so foca gossips nothing and the member cannot
    /// refute it. Suspecting its next incarnation is a new update, which does reach it. A dead
    /// member misses the next probe too.
    fn suspect_again(&mut self, now: Millis) {
        for key in std::mem::take(&mut self.runtime.suspected) {
            let since = self.suspects.get(&key).copied().unwrap_or(now);
            if now.since(since) >= SUSPECT_MAX.times(2) {
                let (node, incarnation) = key;
                let next = Member::new(node, incarnation.saturating_add(1), State::Suspect);
                // An update about one member always fits.
                let _ = self.foca.apply_many(std::iter::once(next), true, &mut self.runtime);
            }
        }
    }

    /// Latest time for the next call of [`Swim::on_time`].
    pub fn due(&self) -> Millis {
        let timer = self.runtime.timers.first_key_value().map(|((due, _), _)| *due);
        timer.map_or(self.announce_due, |due| due.min(self.announce_due))
    }

    /// Announces that this node is leaving.
    pub fn leave(&mut self, now: Millis) {
        self.runtime.now = now;
        // An error means that there is no other member to notify.
        let _ = self.foca.leave_cluster(&mut self.runtime);
    }

    pub fn take_datagrams(&mut self) -> Vec<OutgoingDatagram> {
        let me = self.me().address;
        let mut datagrams = std::mem::take(&mut self.runtime.datagrams);
        // foca periodically contacts dead members, which include this node's earlier generations.
        datagrams.retain(|datagram| datagram.to != me);
        datagrams
    }

    /// Takes the changes since the last call.
    pub fn take_changes(&mut self) -> Vec<MembershipChange> {
        let is_same = self.members().count() == self.reported_members.len()
            && self.members().all(|node| self.reported_members.contains(&node));
        if is_same {
            return Vec::new();
        }
        let members: BTreeSet<Node> = self.members().collect();
        let before = std::mem::replace(&mut self.reported_members, members);
        let down =
            before.difference(&self.reported_members).map(|node| MembershipChange::Down(*node));
        down.chain(
            self.reported_members.difference(&before).map(|node| MembershipChange::Up(*node)),
        )
        .collect()
    }

    /// Returns the other live nodes, in no particular order.
    pub fn members(&self) -> impl Iterator<Item = Node> {
        self.foca.iter_members().map(|member| *member.id())
    }
}

#[cfg(test)]
#[path = "swim_tests.rs"]
mod tests;
