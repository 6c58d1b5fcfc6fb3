//! Finds where the replicas of one group disagree: in their series, their logins, their URLs or their clocks.

use std::collections::BTreeSet;

use crate::base::limits::{SENDER_BATCH_WAIT_MAX, SOURCE_MISSED_AFTER};
use crate::base::time::Millis;
use crate::diagnosis::snapshot::{Seat, Source};
use crate::diagnosis::words::{describe_group, describe_replicas};
use crate::election::clock_offset::{ClockBasis, describe_clock_skew};
use crate::election::group_view::Cause;
use crate::election::replica_notes::Difference;
use crate::election::source::Certainty;
use crate::incidents::finding::{Finding, Timing};
use crate::incidents::kind::Kind;

/// Reports that the promoted source is flapping, and suggests a remedy.
pub fn flapping(seat: &Seat) -> Option<Finding> {
    let flapping = seat.flapping.as_ref()?;
    let place = describe_group(&seat.name);
    let sources = describe_replicas(flapping.sources.iter().map(|it| &**it));
    let text = match flapping.sources.len() {
        1 => format!("{sources} in {place} goes down and comes back again and again"),
        _ => format!("Highlander fails over again and again between {sources} in {place}"),
    };
    let has = |cause| flapping.causes.contains(&cause);
    // Each failover for coverage is followed by a failback for the weight.
    let remedy = if flapping.causes.iter().filter(|it| **it == Cause::Coverage).count() > 1 {
        "One of them keeps losing many of its series. Look for failing scrapes on its /targets page, \
         or lower --min-coverage."
    } else if has(Cause::Lag) {
        "They fall behind in turn. Find out what slows them down, or raise --max-lag."
    } else if has(Cause::Weight) {
        "Check whether one of them keeps restarting. If it only pauses, raise --health-expiry, \
         or give both the same weight."
    } else {
        "Check for restarts. If there are none, raise --health-expiry, or turn on keep-alive in \
         any proxy in front of Highlander."
    };
    Some(Kind::FlappingSeat.found(text).remedy(remedy).unless_outage())
}

/// Reports that the two sources of the last failover are not replicas of each other.
pub fn no_common_series(seat: &Seat) -> Option<Finding> {
    let [from, to] = seat.unrelated.as_ref().filter(|_| seat.is_led())?;
    // Either may have been disproved since the failover.
    let is_guessed = |it: &Source| {
        it.certainty == Some(Certainty::Guessed) && [from, to].iter().any(|name| **name == *it.name)
    };
    (!seat.sources.iter().any(is_guessed)).then_some(())?;
    let place = describe_group(&seat.name);
    let text = format!("senders '{from}' and '{to}' in {place} have no series in common");
    Some(Kind::NoCommonSeries.found(text).unless_outage())
}

/// Reports differences between the series of the group's replicas.
pub fn mismatches(seat: &Seat) -> impl Iterator<Item = Finding> {
    let faults = seat.replica_notes.iter().filter(|it| seat.is_led() && it.is_fault).enumerate();
    faults.map(|(place, it)| {
        Kind::OddReplica.found(&it.text).remedy(&it.remedy).aspect(place).unless_outage()
    })
}

/// Describes the limits that apply to the group, and are no faults.
pub fn note(seat: &Seat) -> Option<String> {
    let note = seat.replica_notes.iter().find(|it| seat.is_led() && !it.is_fault)?;
    Some(format!("in {} {note}", describe_group(&seat.name)))
}

/// Reports standbys whose credentials differ from the promoted source's. Named groups are exempt.
pub fn other_credentials(seat: &Seat) -> Option<Finding> {
    let promoted = seat.promoted_source().filter(|_| seat.is_led() && !seat.is_named())?;
    let differs = |it: &&Source| !it.is_lost && !it.is_unplaced && !it.other_credentials.is_empty();
    let standbys = Vec::from_iter(seat.sources.iter().filter(differs));
    (!standbys.is_empty()).then(|| {
        let headers = standbys.iter().flat_map(|it| it.other_credentials.iter().copied());
        let text = format!(
            "in {} the credentials of standby {} differ from those of the promoted {}, and only the promoted replica's samples are stored",
            describe_group(&seat.name),
            describe_replicas(standbys.iter().map(|it| &*it.name)),
            describe_replicas([&*promoted.name]),
        );
        Kind::OtherCredentials.found(text).remedy(format!(
            "If they are different tenants, set --tenant-headers {}. If they are replicas, give them \
             the same highlander_group.",
            Vec::from_iter(BTreeSet::from_iter(headers)).join(",")
        ))
    })
}

/// Reports sources whose URLs differ. In a named group only the path and known database parameters count.
pub fn other_destination(seat: &Seat) -> Option<Finding> {
    let promoted = seat.promoted_source().filter(|it| seat.is_led() && !it.is_lost)?;
    let (mut names, mut parts) = (vec![&*promoted.name], BTreeSet::new());
    let is_compared = |it: &&Source| !it.is_lost && (!it.is_unplaced || it.id == promoted.id);
    for source in seat.sources.iter().filter(is_compared) {
        for difference in &source.other_destination {
            parts.insert(match difference {
                Difference::Path => "the path".to_owned(),
                Difference::Database(name) => format!("'{name}'"),
                Difference::Parameter(_) if seat.is_named() => continue,
                Difference::Parameter(name) => format!("'{}'", name.escape_debug()),
            });
            names.push(&source.name);
        }
    }
    (!parts.is_empty()).then(|| {
        Kind::OtherDestination.found(format!(
            "in {} the URLs of {} differ in {}, but they count as replicas, so a series that both send reaches only one of those URLs",
            describe_group(&seat.name),
            describe_replicas(names),
            Vec::from_iter(parts).join(" and ")
        ))
    })
}

/// Names the source whose clock is furthest off, and how many others there are.
pub fn clock_off(seat: &Seat) -> Option<Finding> {
    let of = |source: &Source| {
        // Rulers evaluate the past on purpose: vmalert by 30 s. Only an `up` shows a slow clock, and
        // only while its sender has no backlog.
        let (offset_ms, basis) = source.clock_offset?;
        let is_late = offset_ms.unsigned_abs() > source.batch_wait.after(SENDER_BATCH_WAIT_MAX).0;
        (offset_ms > 0 || basis == ClockBasis::Up && !source.is_refused && is_late).then_some(())?;
        let fault = describe_clock_skew(offset_ms)?;
        Some((offset_ms.unsigned_abs(), offset_ms, fault, source.name.clone()))
    };
    let mut wrong = Vec::from_iter(seat.sources.iter().filter_map(of));
    wrong.sort();
    let (_, offset_ms, fault, name) = wrong.pop()?;
    let (place, quoted) = (describe_group(&seat.name), name.escape_debug());
    let mut text = format!("the clock of replica '{quoted}' in {place} {fault}");
    text.extend(
        (!wrong.is_empty()).then(|| format!(". Further clocks that are off: {}", wrong.len())),
    );
    // Old samples may be a backlog.
    let is_behind = offset_ms < 0;
    Some(Finding {
        subject: format!("the clock of replica '{quoted}'"),
        timing: Timing::Suspicion {
            after: if is_behind { SOURCE_MISSED_AFTER } else { Millis(0) },
        },
        may_follow_from_outage: is_behind,
        ..Kind::ClockOff.found(text)
    })
}
