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
use crate::incidents::finding::Finding;
use crate::incidents::kind::Kind;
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
) -> Option<Finding> {
    let PromotedFlow { source, refusal, awaited, .. } = ledger.flow_of(seat)?;
    let ((hindrance, since), standby) = ((*refusal)?, describe_standbys(seat, awaited));
    let mut command = None;
    let (why, remedy) = match hindrance {
        Hindrance::Gap => (
            format!("it has a gap in its data, and waits for {standby} to fill that gap first"),
            format!(
                "No action is needed: this ends when the gap is filled, or after {gap_wait} without an \
                 outage. To end it sooner, lower --gap-wait and reload."
            ),
        ),
        Hindrance::Refused(_) => (
            match awaited.is_empty() {
                true => "the storage has not accepted its earlier samples".into(),
                false => format!("the storage has not accepted earlier samples of {standby}"),
            },
            match ledger.endpoint_health {
                // In an outage nothing is wrong with the samples, and a skip would only lose them.
                EndpointHealth::Down => "This ends when the storage is back.".into(),
                EndpointHealth::Well | EndpointHealth::RefusesSome => {
                    command = Some(ctl_command("skip", &seat.name));
                    "If the storage will never accept those samples, give them up with:".into()
                }
            },
        ),
        Hindrance::Memory => (
            "the group has used its share of --hold-memory".into(),
            "The 503s end when the buffered samples are sent, or when you raise --hold-memory."
                .into(),
        ),
    };
    let storage = match ledger.endpoint_health {
        EndpointHealth::Well => "The storage is accepting requests",
        EndpointHealth::RefusesSome => "The storage accepts all but some buffered samples",
        EndpointHealth::Down => "The latest requests to the storage have all failed",
    };
    let (subject, since) =
        (format!("the promoted {}", describe_source(seat, *source)?), at.unix_at(since));
    let text = format!(
        "{subject} in {} has been getting 503 since {} from Highlander, so Prometheus keeps its data: {why}. {storage}",
        describe_group(&seat.name),
        local_time(since)
    );
    let found = Kind::Refusals.found(text).remedy(remedy);
    Some(Finding { subject, predicate: "is being held back", command, since: Some(since), ..found })
}

/// Reports each source of a seat whose acknowledged samples an endpoint refuses while it takes
/// others.
pub fn refused_samples(seat: &GroupState, ledger: &LedgerStatus) -> Vec<Finding> {
    let finding = |(source, refused): (&SourceId, &RefusedSamples)| {
        let (role, fate) = match refused.is_promoted {
            true => {
                ("the promoted", "They are retried without end, and block only their own series")
            }
            false => (
                "standby",
                "They will be dropped after --hold-window, or sooner if they delay the promoted replica",
            ),
        };
        let example = refused.example.as_ref().map(|it| format!(", such as {it}"));
        let mut found = Kind::RefusedSamples.found(format!(
            "the storage accepts other requests, but refuses {} of {role} {} in {}{}. {fate}",
            counted(refused.samples, "buffered sample"),
            describe_source(seat, *source)?,
            describe_group(&seat.name),
            example.unwrap_or_default(),
        ));
        found.remedy += " To give these samples up now, run:";
        Some(Finding { command: Some(ctl_command("skip", &seat.name)), ..found.aspect(source.0) })
    };
    ledger.refused.iter().filter_map(finding).collect()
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
