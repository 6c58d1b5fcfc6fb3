//! Reads a seat's shared state for a [snapshot](super::snapshot).

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;

use crate::base::limits::SCRAPE_INTERVAL_MAX;
use crate::base::time::Millis;
use crate::diagnosis::snapshot::{Failover, Seat, Source};
use crate::election::clock_offset::ClockBasis;
use crate::election::group_state::{GroupMap, GroupState, Naming};
use crate::election::group_view::{NodeRole, PinState};
use crate::election::replica_notes::Difference;
use crate::election::source::{GroupName, Payload, SourceName, Weight};
use crate::election::source_state::SourceState;
use crate::ledger::io::history::HandoverRecord;
use crate::ledger::io::registry::LedgerRegistry;
use crate::upstream::endpoint::Endpoint;
use crate::wire::http::rewrite::EndpointPath;

/// Reads seats, with what they need to know of the others.
pub struct SeatReader<'r> {
    pub groups: Arc<GroupMap>,
    pub now: Millis,
    /// The leaders that some group's requests can't reach, in order.
    pub unreached: Vec<SocketAddr>,
    ledgers: &'r LedgerRegistry,
    endpoints: &'r [Arc<Endpoint>],
    last_handovers: HashMap<GroupName, HandoverRecord>,
    /// The groups that have further seats.
    parents: BTreeSet<GroupName>,
}

impl<'r> SeatReader<'r> {
    pub fn new(ledgers: &'r LedgerRegistry, endpoints: &'r [Arc<Endpoint>], now: Millis) -> Self {
        let (groups, records) =
            (ledgers.context.groups.all().clone(), ledgers.context.history.all());
        let (mut unreached, mut parents) = (BTreeSet::new(), BTreeSet::new());
        for seat in groups.values() {
            unreached.extend(seat.unreached_leader(now));
            parents.extend(seat.parent_group.clone());
        }
        let last_handovers = records.into_iter().map(|it| (it.group.clone(), it)).collect();
        let unreached = unreached.into_iter().collect();
        SeatReader { groups, now, unreached, ledgers, endpoints, last_handovers, parents }
    }

    pub fn all(&self) -> Vec<Seat> {
        self.groups.values().map(|it| self.read(it)).collect()
    }

    pub fn read(&self, seat: &Arc<GroupState>) -> Seat {
        let (SeatReader { ledgers, endpoints, now, .. }, context) = (self, &self.ledgers.context);
        let now = *now;
        // Read the operator's request before the view. If the request is already gone, the view then
        // shows its result.
        let wish = seat.operator_request().map(|it| (it.wanted, it.since));
        let (view, first, ledger) =
            (**seat.view(), context.groups.first_seat(seat), ledgers.status(seat));
        let failover = ledger.handovers.iter().find(|it| it.seat == seat.id);
        let last = self.last_handovers.get(&seat.name);
        let is_placed_apart = |name: &str| context.groups.is_in_other_seat(name, seat);
        // Senders that have seats of their own by now are both stored.
        let last = last.filter(|it| {
            it.cost.has_common_series == Some(false)
                && !is_placed_apart(&it.from)
                && !is_placed_apart(&it.to)
        });
        let mut sources = seat.sources().all.clone();
        sources.sort_by(|one, other| one.name.cmp(&other.name));
        // A source that is forwarded unread may write to several URLs.
        let is_compared = view.role == NodeRole::Leader
            && (ledger.parses_bodies_since.is_some() || sources.len() > 1);
        let promoted = sources.iter().find(|it| is_compared && view.is_promoted(it.id));
        let promoted = promoted.map(|it| &**it);
        Seat {
            name: seat.name.clone(),
            parent: seat.parent_group.clone(),
            role: view.role,
            has_lease: seat.lease_ends().is_some_and(|end| now < end),
            epoch: view.epoch,
            followed_at: first.followed_at(),
            promoted: view.promoted.map(|it| it.source),
            promoted_weight: view.promoted.map_or(Weight(0), |it| it.weight),
            is_pinned: view.promoted.is_some() && view.pin == PinState::Pinned,
            wish,
            low_mark: seat.marks.low_mark.known(),
            sources: sources.iter().map(|it| source(it, promoted, endpoints, now)).collect(),
            is_confirmed: first.naming() == Naming::Confirmed,
            silent_since: seat.silence().map(|it| it.since),
            silence_began: first.silence_began(),
            is_silent_with_group: (first.silence().is_some() || first.silence_began().is_some())
                && !seat.is_taken_over(),
            has_other_seats: self.parents.contains(&first.name),
            roster: seat.roster(),
            flapping: seat.seat_history().flapping(now),
            replica_notes: Arc::clone(&seat.replica_notes()),
            doubts: context.values.all.lock_blocking().replicas.doubts(&seat.name, now),
            refusals: seat.refusals.reportable_reasons(now),
            unreached_leader: self.unreached.iter().copied().find(|it| seat.is_leader_at(*it)),
            failover: failover.map(|it| Failover {
                from: it.from.clone(),
                to: it.to.clone(),
                began: it.began,
            }),
            unrelated: last.map(|it| [it.from.clone(), it.to.clone()]),
            ledger,
        }
    }
}

/// `promoted` is the source that this one is compared with, if any.
fn source(
    source: &SourceState,
    promoted: Option<&SourceState>,
    endpoints: &[Arc<Endpoint>],
    now: Millis,
) -> Source {
    let (presence, (discarded, last_discarded)) = (source.presence(), source.discarded());
    let mut other_credentials =
        promoted.map_or(Vec::new(), |it| source.credentials.differences(&it.credentials, now));
    other_credentials.retain(|header| endpoints.iter().any(|it| !it.replaces(header)));
    let mut other_destination =
        promoted.map_or(Vec::new(), |it| source.destinations.differences(&it.destinations, now));
    let takes_path = |it: &Arc<Endpoint>| matches!(it.route.target.path, EndpointPath::Prefix(_));
    other_destination.retain(|it| *it != Difference::Path || endpoints.iter().any(takes_path));
    Source {
        id: source.id,
        name: source.name_without_port.clone(),
        has_lasting_name: !matches!(source.name, SourceName::Connection(..)),
        weight: source.heard().weight,
        address: source.heard().address,
        requests: source.requests(),
        newest_sample: source.newest_sample(),
        is_connected: presence.connected,
        is_in_flight: presence.in_flight,
        silence: presence.silence(now),
        lost_after: source.lost_after(),
        failover_timeout: source.failover_timeout(),
        last_heard: presence.last_heard,
        is_only_expected: source.is_only_expected(),
        is_lost: source.is_lost(now),
        is_live: source.is_live(),
        live_since: source.live_since(),
        is_refused: presence.refused,
        is_throttled: source.is_throttled(),
        lacks_series: source.lacks_series(),
        is_held_back: source.start().is_held_back,
        is_disproved: source.disproof().is_some(),
        certainty: source.certainty(),
        targets_fate: source.targets_fate(),
        is_unplaced: !source.is_placed() && source.newest_sample().is_some(),
        refusals: source.refusals.reportable_reasons(now),
        clock_offset: source.clock_offset_ms().map(|ms| (ms, source.clock_basis())),
        batch_wait: source.batch_wait(),
        has_sent_remote_write: source.has_sent_remote_write(),
        is_merged: source.heard().payload == Payload::RemoteWrite,
        has_sent_up: source.clock_basis() == ClockBasis::Up,
        has_sent_other: source.has_sent_other(),
        is_discarded: discarded > 0 && now.since(last_discarded) < SCRAPE_INTERVAL_MAX,
        other_credentials,
        other_destination,
    }
}
