//! Describes the requests that wait for an endpoint, for the status.

use crate::admin::document;
use crate::admin::state::{AdminState, lossy_text};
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
