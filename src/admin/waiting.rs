//! Describes the requests that wait for an endpoint, for the status.

use crate::admin::document;
use crate::admin::state::{AdminState, describe_group, lossy_text};
use crate::base::text::counted;
use crate::election::source::GroupName;
use crate::runtime::log::local_time;
use crate::upstream::endpoint::{Endpoint, Waiting, WaitingPlace};

/// Lists the requests that an endpoint has not taken, by source.
pub fn waiting_for_endpoint(state: &AdminState, endpoint: &Endpoint) -> Vec<Waiting> {
    let losses = &state.ledgers.context.losses;
    let given_up_at = |source| losses.last_given_up(&state.known_sources.group_of(source)?);
    let mut all = endpoint.history.waiting.by_source(given_up_at, state.clock.now());
    let upstreams = state.upstreams.load();
    if let Some(it) = upstreams.queues.iter().find(|it| it.endpoint == endpoint.name) {
        all.extend(it.queue.depth().waiting().iter().cloned());
    }
    all
}

/// Renders one source's requests that wait for an endpoint, for the status.
pub fn json(state: &AdminState, waiting: &Waiting) -> document::Waiting {
    let known = state.known_sources.find(waiting.source);
    let names = known.as_ref().map(|known| &known.names);
    document::Waiting {
        place: match waiting.place {
            WaitingPlace::Source => "source",
            WaitingPlace::Hold => "hold",
            WaitingPlace::Queue => "queue",
            WaitingPlace::SetAside => "set_aside",
        }
        .into(),
        tenant: names.map(|names| lossy_text(&names.tenant).into()),
        group: names.map(|names| lossy_text(&names.group).into()),
        source: names.map(|names| names.source.clone()),
        key: waiting.source.to_string(),
        requests: waiting.requests,
        since: waiting.since.0,
        words: waiting.message.clone(),
    }
}

/// Says in one sentence whose requests wait, where, and since when.
pub fn sentence(state: &AdminState, waiting: &Waiting) -> String {
    let sender = match state.known_sources.find(waiting.source) {
        Some(known) => {
            let (tenant, group) = (known.names.tenant.clone(), known.names.group.clone());
            let group = describe_group(&GroupName { tenant, group });
            format!("'{}' in {group}", known.names.source.escape_debug())
        }
        None => format!("{} (not seen since the start)", waiting.source),
    };
    let (requests, since) = (counted(waiting.requests, "request"), local_time(waiting.since));
    match waiting.place {
        WaitingPlace::Source => format!("Replica {sender} has been retrying since {since}"),
        WaitingPlace::Hold => {
            format!("Samples of replica {sender} have been buffered since {since}")
        }
        WaitingPlace::Queue => {
            format!(
                "A request of replica {sender} has been at the front of the queue since {since}"
            )
        }
        WaitingPlace::SetAside => {
            format!("The queue has set aside {requests} of replica {sender} since {since}")
        }
    }
}
