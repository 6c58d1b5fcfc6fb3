//! Duties 2 to 4: the judge's findings of a group.

use std::collections::BTreeSet;

use crate::cluster::plan::Plan;
use crate::cluster::record::{Record, Term};
use crate::cluster::sender::{Point, REPLICAS_MAX};
use crate::cluster::world::is_traced;
use crate::judge::{Case, Finding, Interval, Sample};
use crate::rates::Tally;

/// Counts the findings. The very same sample, stored again, counts as resent. Markers are not judged here.
pub fn tally(plan: &Plan, record: &Record) -> Result<Tally, String> {
    let is_taken = |point: &Point| record.processes.values().any(|it| it.samples.contains(point));
    if let Some(point) = record.acknowledged.iter().find(|point| !is_taken(point)) {
        return Err(format!("{point:?} was acknowledged, and no ledger has taken it"));
    }
    let mut tally = Tally::default();
    let interval = |_| Interval::even(plan.interval as i64, REPLICAS_MAX as i64);
    for (&series, arrivals) in &record.stored {
        let mut seen = BTreeSet::new();
        let (stored, resent): (Vec<_>, Vec<_>) =
            arrivals.iter().map(|(point, _)| sample_of(*point)).partition(|it| seen.insert(*it));
        tally.add_resent(resent.iter().filter(|it| it.time >= plan.judged_from).count());
        // The run has ended in the midst of the later rounds.
        let end = record.newest_stored(series);
        let until = end.min(Some(plan.calm as i64));
        let own = record.acknowledged.iter().filter(|it| it.series == series && Some(it.at) <= end);
        let direct = record.twins.iter().filter(|it| it.series == series && Some(it.at) <= until);
        let mut had = Vec::from_iter(own.chain(direct).copied().map(sample_of));
        had.sort();
        let mut findings =
            Case { acknowledged: &had, stored: &stored, interval: &interval }.findings();
        findings.retain(|it| match it {
            Finding::Missing { sample, .. }
            | Finding::OutOfOrder { sample, .. }
            | Finding::Doubled(_, sample) => sample.time >= plan.judged_from,
            Finding::FalseMarker { .. } | Finding::MissingMarker(_) => true,
        });
        if let Some(first) = findings.first().filter(|_| is_traced()) {
            println!("series {series}: {first:?}{}", describe(plan, record, &[]));
        }
        tally.add_series(stored.len(), &findings, |_| plan.interval as i64);
    }
    Ok(tally)
}

fn sample_of(point: Point) -> Sample {
    Sample { time: point.at, replica: point.replica(), is_marker: false }
}

/// Returns the plan, the leaders, the promoted sources, and who has had these samples.
pub fn describe(plan: &Plan, record: &Record, points: &[Point]) -> String {
    let Plan { mode, leased, has_copies, has_hold_dir, memory, interval, faults, .. } = plan;
    let mut text = format!(
        "\n  {mode:?}, leased {leased:?}, copies {has_copies}, hold dir {has_hold_dir}, memory {memory}, every {interval} ms\n  {faults:?}"
    );
    for Term { leader, from, to } in &record.terms {
        text += &format!("\n  {leader:?} leads {from}..{to}");
    }
    text += &format!("\n  promoted: {:?}", record.promotions);
    for point in points {
        let holders = record.processes.iter().filter(|(_, it)| it.samples.contains(point));
        let holders = Vec::from_iter(holders.map(|(at, it)| (at, it.died)));
        text += &format!("\n  taken {:?}, had by {holders:?}", record.taken.get(point));
    }
    text
}
