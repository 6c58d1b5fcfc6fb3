//! Messages that say what holds up a promoted source, for whom, and what ends it.
//!
//! A 503 alone suggests a failing storage. So each message says whether the endpoints take
//! requests, and sends the operator to the storage only if its latest requests have all failed.

use crate::admin::command::ctl_command;
use crate::admin::group_faults::describe_sources;
use crate::admin::state::{describe_group, source_name};
use crate::base::text::counted;
use crate::base::time::Millis;
use crate::election::group_state::GroupState;
use crate::election::source::SourceId;
use crate::ledger::io::context::Moment;
use crate::ledger::io::driver::LedgerStatus;
use crate::ledger::reports::refused::RefusedSamples;
use crate::ledger::state::flow::{EndpointHealth, Hindrance, PromotedFlow};
use crate::runtime::log::local_time;

/// Reports that the ledger refuses a seat's promoted source.
pub fn promoted_refusal(
    seat: &GroupState,
    ledger: &LedgerStatus,
    gap_wait: Millis,
    at: Moment,
) -> Option<String> {
    let PromotedFlow { source, refusal, awaited, .. } = ledger.flow_of(seat)?;
    let ((hindrance, since), standby) = ((*refusal)?, describe_standbys(seat, awaited));
    let (why, end) = match hindrance {
        Hindrance::Gap => (
            format!("it was away, and waits for {standby} to fill that gap"),
            format!(
                "this ends when the gap is filled, or after {gap_wait} without an outage: to end it \
                 sooner, lower --gap-wait and reload"
            ),
        ),
        Hindrance::Refused(_) => (
            match awaited.is_empty() {
                true => "an endpoint refuses earlier samples of its own".into(),
                false => format!("an endpoint refuses earlier samples of {standby}"),
            },
            match ledger.endpoint_health {
                // In an outage nothing is wrong with the samples, and a skip would only lose them.
                EndpointHealth::Down => "this ends when the endpoints are back".into(),
                EndpointHealth::Well | EndpointHealth::RefusesSome => format!(
                    "this ends when those are stored; if they will never be, give them up with: {}",
                    ctl_command("skip", &seat.name)
                ),
            },
        ),
        Hindrance::Memory => (
            "the group has used its share of --hold-memory".into(),
            "this ends when its earlier samples are sent, or when you raise --hold-memory".into(),
        ),
    };
    let endpoints = match ledger.endpoint_health {
        EndpointHealth::Well => "the endpoints take what is sent",
        EndpointHealth::RefusesSome => "the endpoints take all but some held samples",
        EndpointHealth::Down => {
            "the latest requests have all failed: see what the endpoints answer"
        }
    };
    Some(format!(
        "the promoted {} in {} has been answered 503 since {}, and keeps its data: {why} \
         ({endpoints}); {end}",
        describe_source(seat, *source)?,
        describe_group(&seat.name),
        local_time(at.unix_at(since))
    ))
}

/// Reports each source of a seat whose acknowledged samples an endpoint refuses while it takes
/// others.
pub fn refused_samples(seat: &GroupState, ledger: &LedgerStatus) -> Vec<String> {
    let sentence = |(source, refused): (&SourceId, &RefusedSamples)| {
        let (role, fate) = match refused.is_promoted {
            true => ("the promoted", "they are retried for good, and block only their own series"),
            false => (
                "standby",
                "they are given up after --hold-window, or if they hold up the promoted source",
            ),
        };
        let example = refused.example.as_ref().map(|it| format!(", such as {it}"));
        Some(format!(
            "an endpoint takes other requests, but refuses {} of {role} {} in {}{}: {fate}; to \
             give them up now, run: {}",
            counted(refused.samples, "held sample"),
            describe_source(seat, *source)?,
            describe_group(&seat.name),
            example.unwrap_or_default(),
            ctl_command("skip", &seat.name)
        ))
    };
    ledger.refused.iter().filter_map(sentence).collect()
}

/// Names a source within a sentence. Returns `None` if it is not in this seat.
fn describe_source(seat: &GroupState, source: SourceId) -> Option<String> {
    Some(describe_sources(vec![source_name(&seat.source_name(source)?)]))
}

fn describe_standbys(seat: &GroupState, standbys: &[SourceId]) -> String {
    let known = standbys.iter().filter_map(|it| seat.source_name(*it));
    match Vec::from_iter(known.map(|it| source_name(&it))) {
        names if names.is_empty() => "a standby that is expected back".into(),
        names => format!("standby {}", describe_sources(names)),
    }
}
