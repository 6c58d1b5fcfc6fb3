//! Messages that say what holds up a promoted source, for whom, and what ends it.
//!
//! A 503 alone suggests a failing storage. So each message says whether the endpoints take
//! requests, and sends the operator to the storage only if its latest requests have failed or hang.

use crate::base::limits::HANDOVER_SLOW;
use crate::base::text::counted;
use crate::base::time::Millis;
use crate::diagnosis::command::ctl_command;
use crate::diagnosis::memory::MEMORY;
use crate::diagnosis::snapshot::{Failover, Seat, Time};
use crate::diagnosis::storage::STORAGE;
use crate::diagnosis::words::{describe_group, describe_replicas};
use crate::election::source::SourceId;
use crate::incidents::finding::Finding;
use crate::incidents::kind::Kind;
use crate::ledger::reports::refused::RefusedSamples;
use crate::ledger::state::flow::{EndpointHealth, Hindrance, PromotedFlow};

pub const WHEN_STORAGE_IS_BACK: &str =
    "This ends when the storage is back. Prometheus keeps its data meanwhile.";

/// Reports an unusually slow failover, and what it is waiting for.
pub fn slow_failover(seat: &Seat, health: EndpointHealth, time: Time) -> Option<Finding> {
    let Failover { from, to, began } = seat.failover.as_ref()?;
    let lasted = Some(time.now.since(*began)).filter(|it| *it >= HANDOVER_SLOW)?;
    let (why, remedy) = match health {
        EndpointHealth::Down => {
            ("the storage does not accept the buffered samples", WHEN_STORAGE_IS_BACK)
        }
        EndpointHealth::Hangs => ("the storage does not answer", WHEN_STORAGE_IS_BACK),
        EndpointHealth::RefusesSome => (
            "the storage refuses some of the buffered samples",
            "Read the storage's error message. Only the series with refused samples are delayed.",
        ),
        EndpointHealth::Well => (
            "the buffered samples are still being sent",
            "No action is needed: the storage is accepting them.",
        ),
    };
    let source =
        |word, name: &str| if name == "-" { String::new() } else { format!(" {word} '{name}'") };
    let text = format!(
        "the failover{}{} in {} has not finished after {}: {why}",
        source("from", from),
        source("to", to),
        describe_group(&seat.name),
        rounded(lasted)
    );
    let problem = (health != EndpointHealth::Well).then(|| STORAGE.into());
    Some(Finding { problem, ..Kind::SlowHandover.found(text).remedy(remedy) })
}

/// Reports that the ledger refuses a seat's promoted source.
pub fn promoted_refusal(
    seat: &Seat,
    health: EndpointHealth,
    gap_wait: Millis,
    time: Time,
) -> Option<Finding> {
    let PromotedFlow { source, refusal, awaited, .. } = seat.flow()?;
    let ((hindrance, since), standby) = ((*refusal)?, describe_standbys(seat, awaited));
    let why = match hindrance {
        Hindrance::Gap => {
            format!("it has a gap in its data, and waits for {standby} to fill that gap first")
        }
        Hindrance::Refused(_) if awaited.is_empty() => {
            "the storage has not accepted its earlier samples".into()
        }
        Hindrance::Refused(_) => {
            format!("the storage has not accepted earlier samples of {standby}")
        }
        Hindrance::Memory => "the group has used its share of --hold-memory".into(),
    };
    let storage = match health {
        EndpointHealth::Well => "The storage is accepting requests",
        EndpointHealth::RefusesSome => "The storage accepts all but some buffered samples",
        EndpointHealth::Hangs => "The storage does not answer",
        EndpointHealth::Down => "The latest requests to the storage have all failed",
    };
    let (subject, since) =
        (format!("the promoted {}", describe_source(seat, *source)?), time.unix_at(since));
    let found = Kind::Refusals.found(format!(
        "{subject} in {} has been getting 503 since {} from Highlander, so Prometheus keeps its data: {why}. {storage}",
        describe_group(&seat.name),
        time.local(since)
    ));
    let found = match hindrance {
        // In an outage nothing is wrong with the samples or the memory, and a skip would only lose data.
        _ if health.is_outage() => {
            found.remedy("This ends when the storage is back.").part_of(STORAGE)
        }
        Hindrance::Gap => found.remedy(format!(
            "No action is needed: this ends when the gap is filled, or after {gap_wait} without an \
             outage. To end it sooner, lower --gap-wait and reload."
        )),
        Hindrance::Refused(_) => found
            .remedy("If the storage will never accept those samples, give them up with:")
            .command(ctl_command("skip", &seat.name))
            .part_of(STORAGE),
        Hindrance::Memory => found
            .remedy(
                "The 503s end when the buffered samples are sent, or when you raise --hold-memory.",
            )
            .part_of(MEMORY),
    };
    Some(Finding { subject, predicate: "is being held back", since: Some(since), ..found })
}

/// Reports each source of a seat whose acknowledged samples an endpoint refuses while it takes
/// others.
pub fn refused_samples(seat: &Seat) -> Vec<Finding> {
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
        Some(found.aspect(source.0).command(ctl_command("skip", &seat.name)).part_of(STORAGE))
    };
    seat.ledger.refused.iter().filter_map(finding).collect()
}

/// Names a source within a sentence. Returns `None` if it is not in this seat.
fn describe_source(seat: &Seat, source: SourceId) -> Option<String> {
    Some(describe_replicas([&*seat.source(source)?.name]))
}

fn describe_standbys(seat: &Seat, standbys: &[SourceId]) -> String {
    match Vec::from_iter(standbys.iter().filter_map(|it| Some(&*seat.source(*it)?.name))) {
        names if names.is_empty() => "a standby that is expected back".into(),
        names => format!("standby {}", describe_replicas(names)),
    }
}

/// Rounds a duration down to ten seconds, minutes or hours, so that a message stays stable for a
/// while.
fn rounded(span: Millis) -> Millis {
    let unit = match span.0 {
        0..60_000 => 10_000,
        60_000..3_600_000 => 60_000,
        _ => 3_600_000,
    };
    Millis(span.0 / unit * unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_stays_the_same_for_a_while() {
        let spans = [(9_999, 0), (59_999, 50_000), (119_999, 60_000), (7_199_999, 3_600_000)];
        for (span, shown) in spans {
            assert_eq!(rounded(Millis(span)), Millis(shown));
        }
    }
}
