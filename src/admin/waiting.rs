//! Describes the requests that wait for an endpoint, for the status.

use crate::admin::document;
use crate::admin::state::{AdminState, describe_group, lossy_text};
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

/// Says in one sentence what waits, since when, why, and what an operator can do.
pub fn sentence(state: &AdminState, endpoint: &str, waiting: &Waiting) -> String {
    let Waiting { place, source, requests, since, message } = waiting;
    let sender = match state.known_sources.find(*source) {
        Some(known) => {
            let (tenant, group) = (known.names.tenant.clone(), known.names.group.clone());
            let group = describe_group(&GroupName { tenant, group });
            format!("source '{}' in {group}", known.names.source.escape_debug())
        }
        None => format!("source {source}, which has not pushed since the start,"),
    };
    let (what, waits) = match requests {
        1 => ("1 request".to_owned(), "waits"),
        _ => (format!("{requests} requests"), "wait"),
    };
    let (place, remedy) = match place {
        WaitingPlace::Source => ("at the source, which tries again", String::new()),
        WaitingPlace::Hold => ("among the held requests", String::new()),
        WaitingPlace::Queue if !may_blame_request(message) => {
            ("at the front of the queue", String::new())
        }
        WaitingPlace::Queue => (
            "at the front of the queue",
            format!(
                "; if it will never be taken, drop it with: highlander ctl skip --endpoint {endpoint}"
            ),
        ),
        WaitingPlace::SetAside => (
            "beside the queue",
            format!(
                "; correct the credentials or the URL, or drop them with: highlander ctl skip \
                 --endpoint {endpoint} --source {source} --all"
            ),
        ),
    };
    let since = local_time(*since);
    format!(
        "endpoint '{endpoint}' {message}; since {since} {what} of {sender} {waits} {place}{remedy}"
    )
}

/// Returns whether an endpoint's error may be about one request. In a plain outage, a skip would only lose data.
fn may_blame_request(message: &str) -> bool {
    let code = message.strip_prefix("answers ").and_then(|it| it.get(..3));
    message.starts_with("does not answer in time: read")
        || code.is_some_and(|it| !["429", "502", "503", "504"].contains(&it))
}
