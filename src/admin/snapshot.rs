//! Reads the node's shared state into a [`Snapshot`], for the [diagnosis](crate::diagnosis).

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use crate::admin::state::{AdminState, core_tick_age, lossy_text};
use crate::admin::{repair_offer, waiting};
use crate::base::limits::{LOSS_ONGOING_FOR, SCRAPE_INTERVAL_MAX};
use crate::base::time::Millis;
use crate::diagnosis::notes::Remarks;
use crate::diagnosis::snapshot::{
    Failover, ListedLoss, Process, Queue, Seat, Snapshot, Source, Storage, Time, WaitingSender,
};
use crate::election::clock_offset::ClockBasis;
use crate::election::group_state::{GroupState, Naming};
use crate::election::group_view::NodeRole;
use crate::election::replica_notes::Difference;
use crate::election::source::GroupName;
use crate::election::source_state::SourceState;
use crate::incidents::kind::Kind;
use crate::incidents::loss_list::Loss;
use crate::ledger::io::context::Moment;
use crate::ledger::io::registry::LedgerRegistry;
use crate::proxy::core::CoreHandle;
use crate::runtime::log::local_time;
use crate::upstream::endpoint::{Endpoint, LastError};
use crate::wire::http::rewrite::EndpointPath;

pub fn of(state: &AdminState) -> Snapshot {
    let at = Moment { now: state.clock.now(), unix_now: state.clock.unix_now() };
    let (upstreams, context) = (state.upstreams.load(), &state.ledgers.context);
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
        is_dir_removed: it.queue.is_dir_removed(),
        oldest: it.queue.depth().oldest(),
    });
    let recent = at.unix_now.before(LOSS_ONGOING_FOR);
    let losses = context.losses.all();
    let losses = losses.iter().filter(|it| it.node.is_none() && it.noted >= Some(recent));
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
        losses: losses.map(|it| listed(state, it)).collect(),
        ..of_groups(&state.ledgers, &upstreams.endpoints, at)
    }
}

/// Reads the groups alone, and leaves the rest of the snapshot empty.
pub fn of_groups(ledgers: &LedgerRegistry, endpoints: &[Arc<Endpoint>], at: Moment) -> Snapshot {
    let (context, now) = (&ledgers.context, at.now);
    let (settings, groups) = (context.settings.load(), context.groups.all());
    let records = context.history.all();
    let last_handovers: HashMap<_, _> = records.iter().map(|it| (&it.group, it)).collect();
    let unreached = BTreeSet::from_iter(groups.values().filter_map(|it| it.unreached_leader(now)));
    let parents = BTreeSet::from_iter(groups.values().filter_map(|it| it.parent_group.as_ref()));
    let seat = |seat: &Arc<GroupState>| {
        let (view, first, ledger) =
            (**seat.view(), context.groups.first_seat(seat), ledgers.status(seat));
        let failover = ledger.handovers.iter().find(|it| it.seat == seat.id);
        let last = last_handovers.get(&seat.name);
        let last = last.filter(|it| it.cost.has_common_series == Some(false));
        let sources = seat.sources();
        // A source that is forwarded unread may write to several URLs.
        let is_compared = view.role == NodeRole::Leader
            && (ledger.parses_bodies_since.is_some() || sources.all.len() > 1);
        let promoted = sources.all.iter().find(|it| is_compared && view.is_promoted(it.id));
        let promoted = promoted.map(|it| &**it);
        Seat {
            name: seat.name.clone(),
            parent: seat.parent_group.clone(),
            role: view.role,
            followed_at: first.followed_at(),
            promoted: view.promoted.map(|it| it.source),
            sources: sources.all.iter().map(|it| source(it, promoted, endpoints, now)).collect(),
            is_confirmed: first.naming() == Naming::Confirmed,
            silent_since: seat.silence().map(|it| it.since),
            silence_began: first.silence_began(),
            is_silent_with_group: (first.silence().is_some() || first.silence_began().is_some())
                && !seat.is_taken_over(),
            has_other_seats: parents.contains(&first.name),
            lost_standby: seat.lost_standby(),
            flapping: seat.seat_history().flapping(now),
            replica_notes: Arc::clone(&seat.replica_notes()),
            doubts: context.values.all.lock_blocking().replicas.doubts(&seat.name, now),
            refusals: seat.refusals.reportable_reasons(now),
            unreached_leader: unreached.iter().copied().find(|it| seat.is_leader_at(*it)),
            failover: failover.map(|it| Failover {
                from: it.from.clone(),
                to: it.to.clone(),
                began: it.began,
            }),
            unrelated: last.map(|it| [it.from.clone(), it.to.clone()]),
            ledger,
        }
    };
    // After a start, the groups of the last process get time to return.
    let lost = context.groups.lost_groups().into_iter();
    let lost = lost.filter(|_| now >= settings.expiry.longest());
    let retirements = context.losses.retirements().into_iter();
    Snapshot {
        retirements: retirements.map(|(it, at)| (GroupName::of_labels(&it), at)).collect(),
        time: Time { now, unix_now: at.unix_now, format: local_time },
        seats: groups.values().map(seat).collect(),
        lost_groups: lost.map(|it| (it.name, it.sources)).collect(),
        gap_wait: settings.gap_wait,
        ..Snapshot::default()
    }
}

pub fn process(state: &AdminState) -> Process {
    let now = state.clock.now();
    Process {
        core_tick_ages: state.cores.iter().map(|core| core_tick_age(core, now)).collect(),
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

pub fn listed(state: &AdminState, loss: &Loss) -> ListedLoss {
    let groups = state.groups.all();
    let group = loss.group.as_ref().and_then(|it| groups.get(&GroupName::of_labels(it)));
    ListedLoss {
        loss: loss.clone(),
        is_of_agents: repair_offer::is_of_agents(state, loss),
        is_of_first_shard: group.is_some_and(|it| !it.seats.is_empty()),
    }
}

fn storage(state: &AdminState, endpoint: &Endpoint, now: Millis) -> Storage {
    let waiting = waiting::waiting_for_endpoint(state, endpoint).into_iter().map(|waiting| {
        let names = state.known_sources.find(waiting.source).map(|known| {
            let (tenant, group) = (known.names.tenant.clone(), known.names.group.clone());
            (GroupName { tenant, group }, known.names.source.clone())
        });
        WaitingSender { waiting, names }
    });
    let (last_error, history) = (endpoint.last_error.last(), &endpoint.history);
    Storage {
        name: endpoint.name.clone(),
        has_address: !endpoint.addresses.now().is_empty(),
        timeout: endpoint.remote_timeout,
        has_answered_since: last_error.iter().any(|it| history.waiting.is_answered_since(it.0)),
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
        last_heard: presence.last_heard,
        is_only_expected: source.is_only_expected(),
        is_lost: source.is_lost(now),
        is_live: source.is_live(),
        live_since: source.live_since(),
        is_refused: presence.refused,
        certainty: source.certainty(),
        targets_fate: source.targets_fate(),
        is_unplaced: !source.is_placed() && source.newest_sample().is_some(),
        refusals: source.refusals.reportable_reasons(now),
        clock_offset: source.clock_offset_ms().map(|ms| (ms, source.clock_basis())),
        has_sent_remote_write: source.has_sent_remote_write(),
        has_sent_up: source.clock_basis() == ClockBasis::Up,
        has_sent_other: source.has_sent_other(),
        is_discarded: discarded > 0 && now.since(last_discarded) < SCRAPE_INTERVAL_MAX,
        other_credentials,
        other_destination,
    }
}
