//! The cost of a run: the lead of the sources, memory, work, and the time to catch up with the twins.

use crate::ledger::plan::{Fault, Plan};
use crate::ledger::record::Record;

/// Visits to samples, for each sample that a sender has pushed or the proxy has sent.
const STEPS_PER_SAMPLE_MAX: u64 = 40;
/// The proxy has the round trip to the storage that a twin does without, and replicas take turns.
const CATCH_UP_TIMES_MAX: u64 = 4;

pub fn check(plan: &Plan, record: &Record) -> Result<(), String> {
    let Record { steps, traffic, .. } = *record;
    if steps > STEPS_PER_SAMPLE_MAX * traffic.max(1) {
        return Err(format!("{steps} steps for {traffic} samples"));
    }
    if let Some((time, lead)) =
        longest_lead(plan, record).filter(|it| it.1 > 3 * plan.hold_window + 120_000)
    {
        return Err(format!("{lead} ms of a series are acknowledged in the outage from {time}"));
    }
    let (calm, [proxied, direct]) = (plan.faults_end(), record.behind_until);
    // A sender that was answered 503 has kept what its twin has dropped after a 429, and has to send that too.
    let own_time = direct.saturating_sub(calm) + record.twin_dropped.values().max().unwrap_or(&0);
    let allowed = calm + CATCH_UP_TIMES_MAX * own_time + 2 * plan.hold_window;
    if proxied > allowed {
        return Err(format!(
            "after {calm} the twins are behind until {direct}, the senders until {proxied}: {plan:?}"
        ));
    }
    Ok(())
}

/// Returns the outage in which the most of one replica's series was acknowledged, and the time that this spans.
fn longest_lead(plan: &Plan, record: &Record) -> Option<(u64, u64)> {
    let outages = plan.faults.iter().filter(|(_, fault)| *fault == Fault::Failing);
    // An earlier fault in the list may give another answer for a while.
    let outages = outages.filter_map(|(outage, _)| {
        let ways = record.series.iter().flat_map(|it| it.taken.values());
        let answers = ways.filter_map(|it| it.decided).filter(|at| outage.contains(at));
        let mut bounds = Vec::from_iter(answers.chain([outage.start, outage.end]));
        bounds.sort_unstable();
        bounds.windows(2).map(|it| (it[0], it[1])).max_by_key(|(start, end)| end - start)
    });
    let leads = outages.flat_map(|(start, end)| {
        record.series.iter().filter_map(move |series| {
            let during = |at: u64| (start..end).contains(&at);
            let lead = |replica| {
                let taken = series.taken.iter().filter(|(it, way)| {
                    it.replica == replica && during(way.taken) && during(it.time as u64)
                });
                // One request may be of any length.
                let begins = taken.map(|(it, way)| (it.time, way.request_from));
                let (first, last) =
                    begins.reduce(|all, one| (all.0.min(one.0), all.1.max(one.1)))?;
                Some((start, (last - first).max(0) as u64))
            };
            (0..plan.senders.len()).filter_map(lead).max()
        })
    });
    leads.max_by_key(|(_, lead)| *lead)
}
