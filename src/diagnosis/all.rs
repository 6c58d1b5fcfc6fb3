//! The two questions that the admin listener asks: what is wrong, and why the node is not ready.

use crate::diagnosis::snapshot::{Seat, Snapshot, Storage};
use crate::diagnosis::{
    causes, cluster, command, discards, flow, losses, memory, node, refusals, replicas, senders,
    storage, targets,
};
use crate::incidents::finding::Finding;
use crate::ledger::state::flow::EndpointHealth;

/// Lists all that is wrong, or has been lately.
pub fn findings(snapshot: &Snapshot) -> Vec<Finding> {
    let mut all = node::of_process(&snapshot.process);
    all.extend(snapshot.losses.iter().filter_map(|it| losses::finding(it, snapshot)));
    all.extend(storage::all(snapshot));
    all.extend(cluster::leaderless(snapshot));
    all.extend(cluster::unreached_leader(snapshot));
    all.extend(node::errors(snapshot));
    all.extend(cluster::missing_nodes(snapshot));
    all.extend(refusals::of_node(snapshot));
    all.extend(senders::faults(snapshot));
    for seat in snapshot.seats.iter() {
        let own = of_seat(seat, snapshot).into_iter();
        let own = own.map(|it| memory::with_largest_group(it, seat, snapshot));
        all.extend(own.map(|it| it.in_group(Some(seat.name.labels()))));
    }
    causes::link(&mut all, snapshot);
    all.iter_mut().for_each(|it| command::address(it, snapshot.reach.as_ref()));
    all
}

/// Returns how the storage responds to a group. A ledger that sends nothing can't tell, so it goes by
/// the other groups' requests, or by the leader's report.
fn health_for(seat: &Seat, Snapshot { storages, cluster, time, .. }: &Snapshot) -> EndpointHealth {
    let is_down = || storages.iter().any(Storage::is_down) || !seat.is_led() && cluster.has_outage;
    match seat.ledger.endpoint_health {
        _ if storages.iter().any(|it| it.turns_away(&seat.name, *time)) => EndpointHealth::Down,
        EndpointHealth::Well if is_down() => EndpointHealth::Down,
        health => health,
    }
}

fn of_seat(seat: &Seat, snapshot: &Snapshot) -> Vec<Finding> {
    let (time, health) = (snapshot.time, health_for(seat, snapshot));
    let mut all = Vec::from_iter(memory::too_many_series(seat));
    all.extend(flow::slow_failover(seat, health, time));
    all.extend(flow::promoted_refusal(seat, health, snapshot.gap_wait, time));
    all.extend(refusals::of_seat(seat, health, time));
    all.extend(flow::refused_samples(seat));
    all.extend(replicas::flapping(seat));
    all.extend(replicas::no_common_series(seat));
    all.extend(targets::findings(seat, time).into_iter().map(|it| seat.as_leader(it)));
    all.extend(discards::fault(seat));
    all.extend(replicas::other_credentials(seat).map(|it| seat.as_leader(it)));
    all.extend(replicas::other_destination(seat).map(|it| seat.as_leader(it)));
    all.extend(replicas::clock_off(seat));
    all
}

/// Lists the reasons why this node is not ready. One faulty group among several is not a
/// reason: a load balancer would divert the healthy groups too.
pub fn unready_reasons(snapshot: &Snapshot) -> Vec<Finding> {
    let Snapshot { process, storages, seats, time, .. } = snapshot;
    let mut reasons = node::of_process(process);
    // An endpoint with a queue needs no address yet: its requests are stored anyway.
    let direct = storages.iter().filter(|it| snapshot.queue_of(it).is_none());
    reasons.extend(direct.filter_map(storage::missing_address));
    let stuck_failover = |seat: &Seat| {
        let health = Some(seat.ledger.endpoint_health).filter(|it| *it == EndpointHealth::Down);
        flow::slow_failover(seat, health?, *time)
    };
    if seats.iter().all(Seat::is_leaderless) {
        reasons.extend(cluster::leaderless(snapshot));
    } else if seats.iter().all(|it| it.is_leaderless() || stuck_failover(it).is_some()) {
        reasons.extend(seats.iter().filter_map(stuck_failover));
    }
    // Only some groups' senders need to have found out. If this node led any, all nodes might drop out together.
    if seats.iter().all(|it| it.is_leaderless() || it.unreached_leader.is_some()) {
        reasons.extend(cluster::unreached_leader(snapshot));
    }
    reasons
}
