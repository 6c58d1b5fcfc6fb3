//! The cost of a run: the ledger's work, and how much it acknowledges in an outage.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::ledger::plan::{Fault, Plan, Target};
use crate::ledger::record::Record;

/// Visits to samples, for each sample that a sender has pushed or the proxy has sent.
const STEPS_PER_SAMPLE_MAX: u64 = 40;

/// Checks the ledger's work. That costs the promoted source no sample, so it counts in a rate.
pub fn check_work(&Record { steps, traffic, .. }: &Record) -> Result<(), String> {
    let is_bounded = steps <= STEPS_PER_SAMPLE_MAX * traffic.max(1);
    is_bounded.then_some(()).ok_or_else(|| format!("{steps} steps for {traffic} samples"))
}

pub fn check(plan: &Plan, record: &Record) -> Result<(), String> {
    // A request may be of any length, so one that begins in time is taken whole. So is one in which
    // a series of the promoted source holds nothing yet.
    let longest = plan.targets.iter().map(Target::longest_interval).max().unwrap_or_default();
    let in_time = 3 * plan.hold_window.max(longest) + 120_000;
    for outage in outages(plan, record) {
        let mut late = BTreeSet::new();
        for series in &record.series {
            // A sender may start in the outage.
            let mut first_taken = BTreeMap::new();
            for (sample, way) in series.taken.iter().filter(|it| outage.contains(&it.1.taken)) {
                let end = *first_taken.entry(sample.replica).or_insert(way.taken) + in_time;
                if way.is_acknowledged
                    && way.is_held
                    && way.taken.min(way.request_from as u64) >= end
                {
                    late.insert((sample.replica, way.taken));
                }
            }
        }
        let requests = late.len();
        if requests > record.series.len() {
            return Err(format!(
                "{requests} requests are acknowledged late in the outage {outage:?}"
            ));
        }
    }
    Ok(())
}

/// Returns the longest part of each outage in which the storage has answered only 5xx, and no
/// operator has made room.
fn outages(plan: &Plan, record: &Record) -> impl Iterator<Item = Range<u64>> {
    let outages = plan
        .faults
        .iter()
        .filter(|(time, fault)| *fault == Fault::Failing && time.end - time.start > 300_000);
    // An earlier fault in the list may give another answer for a while.
    outages.filter_map(|(outage, _)| {
        let ways = record.series.iter().flat_map(|it| it.taken.values());
        let answers = ways.filter_map(|it| it.decided).chain(record.skips.iter().copied());
        let answers = answers.filter(|at| outage.contains(at));
        let mut bounds = Vec::from_iter(answers.chain([outage.start, outage.end]));
        bounds.sort_unstable();
        bounds.windows(2).map(|it| it[0]..it[1]).max_by_key(|it| it.end - it.start)
    })
}
