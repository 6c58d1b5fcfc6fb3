//! The status' notes: assumptions and limits that are worth knowing, and no faults.

use crate::base::limits::FAULTS_SHOWN_MAX;
use crate::base::text::{counted, plain};
use crate::diagnosis::snapshot::{Snapshot, Time};
use crate::diagnosis::words::describe_group;
use crate::diagnosis::{cluster, discards, replicas, senders};
use crate::election::source::GroupName;
use crate::incidents::assumption::{Assumption, Ground};

/// The facts that only notes need. They are read less often than a [`Snapshot`].
#[derive(Clone, Debug, Default)]
pub struct Remarks {
    pub assumptions: Vec<Assumption>,
    /// Each storage's name, with the end of a sentence about its latest unusual request.
    pub storages: Vec<(String, String)>,
    pub hold_dir: Vec<String>,
    pub odd_settings: Vec<String>,
    pub group_doubts: Vec<String>,
}

/// Returns this node's notes, with only the first few of each kind.
pub fn all(snapshot: &Snapshot, remarks: Remarks) -> Vec<String> {
    [
        first_few(remarks.assumptions.iter().map(|it| assumption(it, snapshot.time))),
        first_few(remarks.storages.iter().map(|(name, it)| format!("storage '{name}' {it}"))),
        first_few(cluster::ended_pins(snapshot)),
        first_few(remarks.hold_dir.into_iter()),
        first_few(remarks.odd_settings.into_iter()),
        first_few(snapshot.seats.iter().filter_map(discards::note)),
        first_few(snapshot.seats.iter().filter_map(replicas::note)),
        first_few(remarks.group_doubts.into_iter().chain(senders::notes(snapshot))),
    ]
    .concat()
}

fn first_few(mut notes: impl Iterator<Item = String>) -> Vec<String> {
    let mut shown =
        Vec::from_iter(notes.by_ref().take(FAULTS_SHOWN_MAX).map(|it| plain(&it).into_owned()));
    if let more @ 1.. = notes.count() {
        shown.push(format!("and {more} more notes of this kind"));
    }
    shown
}

fn assumption(Assumption { group, ground, span, count, .. }: &Assumption, time: Time) -> String {
    let ([from, to], group) =
        (span.map(|it| time.local(it)), describe_group(&GroupName::of_labels(group)));
    let (unit, why) = match ground {
        Ground::Retried => {
            return format!(
                "in {group} the span from {from} to {to} is assumed to be stored: the storage has answered a retry with a conflict, so it had probably kept a part of the failed attempt. Such retries had {}. To be sure, run highlander verify",
                counted(*count, "sample")
            );
        }
        Ground::BeforeLedger => ("sample", "that was before this node began to track the group"),
        Ground::Rejected => (
            "sample",
            "that was before this node began to track the group, and the storage has rejected them",
        ),
        Ground::ForeignGroup => (
            "sample",
            "they came before their sender's own group was known, and the storage has newer ones",
        ),
        Ground::NoRoom => (
            "request",
            "the buffer was full, so only the promoted replica's samples of a shared request were stored",
        ),
        Ground::Unreadable => (
            "request",
            "they are a standby's and can't be decoded, and the promoted replica has kept pushing",
        ),
        Ground::Untransferred => (
            "request",
            "another node did not pass them to the leader in time, but Prometheus may have sent them there too",
        ),
    };
    format!(
        "in {group} the span from {from} to {to} is assumed to be stored, so Highlander has dropped {} of it as duplicates: {why}. To be sure, run highlander verify",
        counted(*count, unit)
    )
}
