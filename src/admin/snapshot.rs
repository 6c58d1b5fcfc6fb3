//! Reads the node's shared state into a [`Snapshot`].

use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use crate::admin::repair_offer;
use crate::admin::seat_cache::Extent;
use crate::admin::seat_reader::SeatReader;
use crate::admin::state::{AdminState, lossy_text};
use crate::base::time::{Millis, Nanos};
use crate::diagnosis::notes::Remarks;
use crate::diagnosis::snapshot::{
    Core, ListedLoss, Process, Queue, Seat, Snapshot, Storage, Time, WaitingSender,
};
use crate::election::source::GroupName;
use crate::incidents::kind::Kind;
use crate::incidents::loss_list::Loss;
use crate::ledger::io::context::{LedgerContext, Moment};
use crate::proxy::core::CoreHandle;
use crate::runtime::log::local_time;
use crate::runtime::metrics::AnswerClass;
use crate::upstream::endpoint::{Endpoint, LastError};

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

/// Adds what is known of lost and retired groups to the seats, and leaves the rest of the snapshot empty.
pub fn of_seats(seats: Arc<Vec<Seat>>, context: &LedgerContext, at: Moment) -> Snapshot {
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
