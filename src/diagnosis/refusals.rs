//! Finds the senders that keep getting 503 from Highlander itself, and says what ends that.

use crate::base::time::Millis;
use crate::diagnosis::cluster::CLUSTER;
use crate::diagnosis::flow::WHEN_STORAGE_IS_BACK;
use crate::diagnosis::memory::MEMORY;
use crate::diagnosis::node::HOLD_DIR;
use crate::diagnosis::snapshot::{Seat, Snapshot, Source, Time};
use crate::diagnosis::storage::STORAGE;
use crate::diagnosis::words::{describe_group, describe_replicas};
use crate::incidents::finding::Finding;
use crate::incidents::kind::Kind;
use crate::ledger::state::flow::EndpointHealth;
use crate::wire::http::meaning::Meaning;
use crate::wire::http::reply::Refusal;

/// Reports the refusals of senders that have no group.
pub fn of_node(snapshot: &Snapshot) -> impl Iterator<Item = Finding> {
    snapshot.refusals.iter().map(|last| {
        let mut found = refused("some senders get", *last, None, snapshot.time);
        let largest = snapshot.largest_tenant.as_ref().filter(|_| last.0 == Refusal::TooManyGroups);
        found.text.extend(largest.map(|(tenant, groups)| {
            format!(". Tenant '{}' has {groups} of them", tenant.escape_debug())
        }));
        found
    })
}

/// Reports a seat's sources that get 503, by reason. The ledger's refusals of the promoted source
/// have their own message, in `flow.rs`.
pub fn of_seat(seat: &Seat, health: EndpointHealth, time: Time) -> Vec<Finding> {
    let health = Some(health).filter(|it| seat.is_led() || it.is_outage());
    let hindered = seat.flow().filter(|it| it.refusal.is_some()).map(|it| it.source);
    let mut all: Vec<((Refusal, Millis), Vec<&Source>)> = Vec::new();
    for source in &seat.sources {
        let reasons =
            source.refusals.iter().filter(|it| hindered != Some(source.id) || !is_of_ledger(it.0));
        for &(reason, last) in reasons {
            match all.iter_mut().find(|((known, _), _)| known.status() == reason.status()) {
                Some(((_, latest), sources)) => {
                    *latest = last.max(*latest);
                    sources.push(source);
                }
                None => all.push(((reason, last), vec![source])),
            }
        }
    }
    let place = || describe_group(&seat.name);
    let registered = all.into_iter().map(|(last, sources)| {
        let subject = describe_replicas(sources.iter().map(|it| &*it.name));
        let verb = if sources.len() == 1 { "gets" } else { "get" };
        let found = refused(&format!("{subject} in {} {verb}", place()), last, health, time);
        let predicate =
            if sources.len() == 1 { "is being told to retry later" } else { found.predicate };
        let is_of_standbys = match seat.promoted {
            Some(promoted) if seat.is_led() => sources.iter().all(|it| it.id != promoted),
            // A mirror's ledger holds only a second copy of what the leader gets.
            _ => !seat.is_led() && (is_of_ledger(last.0) || last.0 == Refusal::HoldDirFailed),
        };
        Finding { subject, predicate, is_of_standbys, ..found }
    });
    let unregistered = seat.refusals.iter();
    let unregistered = unregistered
        .map(|it| refused(&format!("new senders in {} get", place()), *it, health, time));
    registered.chain(unregistered).collect()
}

fn is_of_ledger(refusal: Refusal) -> bool {
    matches!(refusal, Refusal::Behind | Refusal::Ahead | Refusal::HoldFull)
}

fn refused(
    who_gets: &str,
    (refusal, last): (Refusal, Millis),
    health: Option<EndpointHealth>,
    time: Time,
) -> Finding {
    let (status, why) = refusal.status();
    let found = Kind::Refusals.found(format!("{who_gets} {status} from Highlander: {why}"));
    let advice = remedy(refusal, health).unwrap_or(Kind::Refusals.wording().remedy);
    let found = found.aspect(why).remedy(advice).happened(time.unix_at(last));
    Finding { problem: problem(refusal, health).map(str::to_owned), ..found }
}

/// Returns the problem that a refusal follows from, if that has a finding of its own.
fn problem(refusal: Refusal, health: Option<EndpointHealth>) -> Option<&'static str> {
    match refusal {
        _ if is_of_ledger(refusal) && health.is_some_and(EndpointHealth::is_outage) => {
            Some(STORAGE)
        }
        // Also if the storage has just recovered, and its incident is still open.
        Refusal::Behind | Refusal::Ahead => Some(STORAGE),
        Refusal::QueueFull | Refusal::RateLimited(_) | Refusal::EndpointPauses(_) => Some(STORAGE),
        Refusal::HoldFull => Some(MEMORY),
        Refusal::HoldDirFailed => Some(HOLD_DIR),
        Refusal::NoLeader => Some(CLUSTER),
        _ => None,
    }
}

/// Returns advice for the operator on how to stop this kind of 503, if there is any. `health` is
/// `None` on a node that does not send the group's samples itself.
fn remedy(refusal: Refusal, health: Option<EndpointHealth>) -> Option<&'static str> {
    match refusal {
        Refusal::HeadTimedOut | Refusal::BodyTimedOut => {
            Some("Check the network, and any proxy in front of this node.")
        }
        Refusal::PasswordChecksBusy => Some("Hash the passwords at a lower bcrypt cost."),
        Refusal::QueueFull => Some("Check the storage, or raise max_size of the queue."),
        Refusal::QueueFailed => Some("Check the queue's disk."),
        Refusal::QueueBusy => Some("Give the queue a faster disk."),
        Refusal::NoBodyMemory => Some(
            "Lower max_samples_per_send in Prometheus, or raise Highlander's memory limit if it is under 4 GiB.",
        ),
        Refusal::TooManyGroups => Some(
            "Raise --max-groups, or keep the highlander_group in each remote_write URL the same across restarts.",
        ),
        Refusal::TooManySources => Some(
            "Raise --max-sources, or keep the highlander_source in each remote_write URL the same across restarts.",
        ),
        Refusal::TooManyConnections => Some("Raise --max-connections."),
        Refusal::HoldFull if health.is_some_and(EndpointHealth::is_outage) => {
            Some(WHEN_STORAGE_IS_BACK)
        }
        Refusal::HoldFull => Some("Raise --hold-memory, or shorten --hold-window."),
        Refusal::HoldDirFailed => Some("Check its disk, or raise --hold-dir-size."),
        Refusal::CopiesUnreadable => Some("Check the network between the nodes."),
        Refusal::NoLeader => Some("Check the network between the nodes, and etcd if you use it."),
        Refusal::RelayTokenStale => Some("Check NTP on the nodes."),
        Refusal::RelayTokenForeign => {
            Some("Give all nodes the same --cluster-key-file and --cluster-name.")
        }
        Refusal::Overgrown => Some("Correct the rules, and reload."),
        Refusal::RateLimited(_) => Some(Meaning::RateLimit.remedy()),
        Refusal::EndpointPauses(_) => Some(WHEN_STORAGE_IS_BACK),
        Refusal::Behind | Refusal::Ahead => Some(match health {
            Some(EndpointHealth::Down | EndpointHealth::Hangs) => WHEN_STORAGE_IS_BACK,
            Some(EndpointHealth::RefusesSome) => {
                "The storage refuses some buffered samples. Read its error message."
            }
            Some(EndpointHealth::Well) => {
                "No action is needed: the storage is well, and this ends when the other replicas have caught up."
            }
            None => {
                "This ends when the leading node has caught up. Prometheus keeps its data meanwhile."
            }
        }),
        Refusal::ProxyHeader(_) => Some("Check the PROXY protocol settings of the load balancer."),
        // These refusals end by themselves.
        Refusal::PromotionChanged | Refusal::PromotionReserved | Refusal::ShuttingDown => None,
        // These refusals are not 503s.
        Refusal::Head(_)
        | Refusal::EndpointTakesVersion1
        | Refusal::Body(_)
        | Refusal::BodyTooLarge
        | Refusal::Unauthorized
        | Refusal::NameTooLong
        | Refusal::RemoteWriteOnly
        | Refusal::Administration
        | Refusal::LocalStorage
        | Refusal::Unfilterable
        | Refusal::WritePathOnly
        | Refusal::NoStorage
        | Refusal::UnknownWrite
        | Refusal::QueueTooSmall
        | Refusal::EndpointUnreachable
        | Refusal::EndpointUnreadable
        | Refusal::EndpointTimedOut
        | Refusal::EndpointRedirects
        | Refusal::EndpointLacksCredentials
        | Refusal::EndpointDenies
        | Refusal::EndpointIntercepted
        | Refusal::BodyMalformed
        | Refusal::NotLent
        | Refusal::NotRelabelled
        | Refusal::TooManyQueries
        | Refusal::NotLeader => None,
    }
}
