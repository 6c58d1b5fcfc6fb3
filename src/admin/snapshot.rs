//! Reads the node's shared state into a [`Snapshot`].

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use crate::admin::repair_offer;
use crate::admin::seat_cache::Extent;
use crate::admin::state::{AdminState, lossy_text};
use crate::base::limits::SCRAPE_INTERVAL_MAX;
use crate::base::time::{Millis, Nanos};
use crate::diagnosis::notes::Remarks;
use crate::diagnosis::snapshot::{
    Core, Failover, ListedLoss, Process, Queue, Seat, Snapshot, Source, Storage, Time,
    WaitingSender,
};
use crate::election::clock_offset::ClockBasis;
use crate::election::group_state::{GroupMap, GroupState, Naming};
use crate::election::group_view::{NodeRole, PinState};
use crate::election::replica_notes::Difference;
use crate::election::source::{GroupName, Payload, SourceName, Weight};
use crate::election::source_state::SourceState;
use crate::incidents::kind::Kind;
use crate::incidents::loss_list::Loss;
use crate::ledger::io::context::{LedgerContext, Moment};
use crate::ledger::io::history::HandoverRecord;
use crate::ledger::io::registry::LedgerRegistry;
use crate::proxy::core::CoreHandle;
use crate::runtime::log::local_time;
use crate::runtime::metrics::AnswerClass;
use crate::upstream::endpoint::{Endpoint, LastError};
use crate::wire::http::rewrite::EndpointPath;

pub fn of(state: &AdminState, extent: Extent) -> Snapshot {
    // Locked before the clock is read, so that an older look can't follow a newer one.
    let mut cache = state.seats.lock().unwrap_or_else(PoisonError::into_inner);
    let at = Moment { now: state.clock.now(), unix_now: state.clock.unix_now() };
    let (upstreams, context) = (state.upstreams.load(), &state.ledgers.context);
    let seats = cache.read(&SeatReader::new(&state.ledgers, &upstreams.endpoints, at.now), extent);
    drop(cache);
    let of_cores = |kind: Kind, last_error: fn(&CoreHandle) -> &LastError| {
        Some((kind, state.cores.iter().filter_map(|core| last_error(core).last()).max()?))
    };
    let errors = [
        of_cores(Kind::HoldDir, |it| &it.hold_dir_error),
        of_cores(Kind::NoCopies, |it| &it.copies_error),
        of_cores(Kind::LoginFailed, |it| &it.login_error),
        of_cores(Kind::OddParameter, |it| &it.parameter_error),
        of_cores(Kind::UnknownGroup, |it| &it.grouping_error),
    ];
    let refusals = state.groups.refusals.reportable_reasons(at.now);
    let largest_tenant = (!refusals.is_empty()).then(|| state.groups.largest_tenant()).flatten();
    let queues = upstreams.queues.iter().map(|it| Queue {
        storage: it.endpoint.clone(),
        is_removed: it.is_removed,
        is_dir_removed: it.queue.is_dir_removed(),
        is_in_use: it.is_in_use(),
        bytes: it.queue.depth().bytes(),
        requests: it.queue.depth().records(),
        oldest: it.queue.depth().oldest(),
    });
    Snapshot {
        process: process(state),
        reach: state.listener.as_ref().map(|it| it.reach()),
        errors: errors.into_iter().flatten().collect(),
        reload_errors: state.reloads.load().faults.clone(),
        refusals,
        largest_tenant: largest_tenant.map(|(name, groups)| (lossy_text(&name).into(), groups)),
        cluster: state.peers.load().snapshot(at.now),
        storages: upstreams.endpoints.iter().map(|it| storage(state, it, at.now)).collect(),
        queues: queues.collect(),
        losses: context.losses.all().into_iter().map(|it| listed(state, it)).collect(),
        ..of_seats(seats, context, at)
    }
}

/// Reads the groups alone, and leaves the rest of the snapshot empty.
pub fn of_groups(ledgers: &LedgerRegistry, endpoints: &[Arc<Endpoint>], at: Moment) -> Snapshot {
    of_seats(Arc::new(SeatReader::new(ledgers, endpoints, at.now).all()), &ledgers.context, at)
}

fn of_seats(seats: Arc<Vec<Seat>>, context: &LedgerContext, at: Moment) -> Snapshot {
    let (settings, now) = (context.settings.load(), at.now);
    // After a start, the groups of the last process get time to return.
    let lost = context.groups.lost_groups().into_iter();
    let lost = lost.filter(|_| now >= settings.expiry.longest());
    let retirements = context.losses.retirements().into_iter();
    Snapshot {
        retirements: retirements.map(|(it, at)| (GroupName::of_labels(&it), at)).collect(),
        time: Time { now, unix_now: at.unix_now, format: local_time },
        seats,
        lost_groups: lost.collect(),
        gap_wait: settings.gap_wait,
        failback_delay: settings.failback_delay,
        ..Snapshot::default()
    }
}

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

pub fn process(state: &AdminState) -> Process {
    let now = state.clock.now();
    // Relaxed: the values guard no other data.
    let cores = state.cores.iter().map(|core| Core {
        connections: core.load.connections.load(Ordering::Relaxed),
        tick_age: now.since(core.alarm.last_tick()),
        longest_turn: Nanos(core.load.longest_turn.load(Ordering::Relaxed)),
    });
    Process {
        began_at: state.began_at,
        cores: cores.collect(),
        is_ending: state.is_ending(),
        is_joining: state.cluster.as_ref().is_some_and(|cluster| !cluster.is_settled()),
    }
}

pub fn remarks(state: &AdminState) -> Remarks {
    let (context, upstreams) = (&state.ledgers.context, state.upstreams.load());
    let remark = |it: &Arc<Endpoint>| {
        Some((it.name.clone(), it.history.last_remark.recent(state.clock.now())?))
    };
    Remarks {
        assumptions: context.losses.assumptions.recent(state.clock.unix_now()),
        storages: upstreams.endpoints.iter().filter_map(remark).collect(),
        hold_dir: state.hold_dir_notes.load().to_vec(),
        odd_settings: state.odd_settings.load().to_vec(),
        group_doubts: Vec::from_iter(context.values.all.lock_blocking().groups.doubts()),
    }
}

fn listed(state: &AdminState, loss: Loss) -> ListedLoss {
    let groups = state.groups.all();
    let group = loss.group.as_ref().and_then(|it| groups.get(&GroupName::of_labels(it)));
    ListedLoss {
        is_of_agents: repair_offer::is_of_agents(state, &loss),
        is_of_first_shard: group.is_some_and(|it| !it.seats.is_empty()),
        loss,
    }
}

fn storage(state: &AdminState, endpoint: &Endpoint, now: Millis) -> Storage {
    let (losses, upstreams) = (&state.ledgers.context.losses, state.upstreams.load());
    let given_up_at =
        |source| losses.last_given_up(&state.ledgers.context.known_sources.group_of(source)?);
    let mut waiting = endpoint.history.waiting.by_source(given_up_at, now);
    if let Some(it) = upstreams.queues.iter().find(|it| it.endpoint == endpoint.name) {
        waiting.extend(it.queue.depth().waiting().iter().cloned());
    }
    let answers = |class: &AnswerClass| {
        let counts = state.all_counters().map(|it| it.endpoint_answers(endpoint.id.0, *class));
        (class.name(), counts.sum())
    };
    let waiting = waiting.into_iter().map(|waiting| {
        let names = state.ledgers.context.known_sources.find(waiting.source).map(|known| {
            let (tenant, group) = (known.names.tenant.clone(), known.names.group.clone());
            (GroupName { tenant, group }, known.names.source.clone())
        });
        WaitingSender { waiting, names }
    });
    let (last_error, history) = (endpoint.last_error.last(), &endpoint.history);
    Storage {
        name: endpoint.name.clone(),
        is_trial: endpoint.is_trial,
        addresses: endpoint.addresses.now().to_vec(),
        answers: AnswerClass::ALL.iter().map(answers).collect(),
        dropped_samples: endpoint.relabelling.dropped_samples(),
        timeout: endpoint.remote_timeout,
        has_answered_since: last_error.iter().any(|it| history.waiting.is_answered_since(it.0)),
        is_failing: history.is_failing(),
        accepted_at: history.conflicts.taken_at(),
        last_error,
        last_rejection: history.last_rejection.last(),
        waiting: waiting.collect(),
        issuer_error: endpoint.credentials.as_ref().and_then(|it| it.last_error(now)),
        files_error: endpoint.secret_files.fault(),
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
