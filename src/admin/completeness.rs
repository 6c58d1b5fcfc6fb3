//! Reports how complete a group's data is, as text and JSON: its last hour, and the targets that a
//! replica lacks.

use crate::admin::document;
use crate::admin::state::{describe_group, source_name};
use crate::base::time::UnixMillis;
use crate::election::group_state::GroupState;
use crate::incidents::finding;
use crate::incidents::kind::Kind;
use crate::incidents::loss_list::{Loss, LossCause};
use crate::ledger::io::driver::LedgerStatus;
use crate::ledger::reports::survey::{ProblemTarget, TargetCount, TargetProblem};
use crate::ledger::reports::timeline::{Activity, CELL, CELLS, Row, Timeline, cell_of};
use crate::runtime::log::local_time;

/// Placeholder for a target whose `up` series has not arrived since the problem was noticed.
pub const UNNAMED_TARGET: &str = "a target whose name is known after its next scrape";

/// Targets that another replica has, but one source lacks or scrapes only intermittently.
struct Finding<'s> {
    /// The replica that lacks them.
    source: String,
    text: String,
    /// The most affected targets, as examples.
    worst: Vec<&'s ProblemTarget>,
    /// The finding is reported as a fault. False if the replicas seem to shard their targets on
    /// purpose.
    is_fault: bool,
}

/// Lists, for each source, the scrape targets that it lacks or misses although a replica has them.
fn findings<'s>(seat: &GroupState, ledger: &'s LedgerStatus) -> Vec<Finding<'s>> {
    let name = |id| seat.source_name(id).map(|it| source_name(&it).escape_debug().to_string());
    let targets =
        |count| if count == 1 { "1 target".to_owned() } else { format!("{count} targets") };
    let mut all = Vec::new();
    for (id, survey) in ledger.survey.iter().filter(|(_, it)| !it.targets.worst.is_empty()) {
        let TargetCount { lacking: [unreachable, absent, unsteady], worst, .. } = &survey.targets;
        let Some((own, other)) = name(*id).zip(name(worst[0].healthy_source)) else { continue };
        let (now_and_then, lacked): (Vec<_>, _) =
            worst.iter().partition(|it| it.lack == TargetProblem::Unsteady);
        if !lacked.is_empty() {
            let holders = match lacked.iter().all(|it| it.healthy_source == worst[0].healthy_source)
            {
                true => format!("'{other}' has"),
                false => "other replicas have".to_owned(),
            };
            // Agents that shard their targets each lack some of the others' targets on purpose.
            let lacks_too = |it: &ProblemTarget| {
                ledger
                    .survey
                    .get(&it.healthy_source)
                    .is_some_and(|it| it.targets.lacking[TargetProblem::Absent as usize] > 0)
            };
            let text = format!("{holders} {} that '{own}' lacks", targets(unreachable + absent));
            all.push(Finding {
                source: own.clone(),
                text,
                is_fault: *unreachable > 0 || !lacks_too(&worst[0]),
                worst: lacked,
            });
        }
        if *unsteady > 0 {
            let text = format!("standbys keep filling in for '{own}' at {}", targets(*unsteady));
            all.push(Finding { source: own, text, worst: now_and_then, is_fault: true });
        }
    }
    all
}

/// Returns the words with which the status describes a target's problem.
fn reason(lack: TargetProblem) -> &'static str {
    match lack {
        TargetProblem::Unreachable => "unreachable",
        TargetProblem::Absent => "not scraped",
        TargetProblem::Unsteady => "missed now and then",
    }
}

/// Returns a fault message for each source that lacks targets, or keeps missing their scrapes.
pub fn faults(seat: &GroupState, ledger: &LedgerStatus) -> Vec<finding::Finding> {
    let target = |it: &&ProblemTarget| {
        let (name, since) =
            (it.name.as_deref().unwrap_or(UNNAMED_TARGET), local_time(UnixMillis(it.since)));
        format!("{name}, {} since {since}", reason(it.lack))
    };
    let sentence = |Finding { source, text, worst, .. }| {
        let named: Vec<String> = worst.iter().take(2).map(target).collect();
        let colon = if named.is_empty() { "" } else { ": " };
        let text = format!("in {}, {text}{colon}{}", describe_group(&seat.name), named.join("; "));
        let is_unsteady = worst.iter().all(|it| it.lack == TargetProblem::Unsteady);
        Kind::LackingTargets.found(text).of("replica", &source).aspect(is_unsteady)
    };
    findings(seat, ledger).into_iter().filter(|it| it.is_fault).map(sentence).collect()
}

/// Renders as JSON, for the status, the scrape targets that one replica lacks or misses and another
/// has.
pub fn findings_json(seat: &GroupState, ledger: &LedgerStatus) -> Vec<document::Finding> {
    let target = |it: &&ProblemTarget| document::LackedTarget {
        name: it.name.as_deref().unwrap_or(UNNAMED_TARGET).into(),
        why: reason(it.lack).into(),
        since: it.since,
    };
    let one = |it: &Finding<'_>| document::Finding {
        text: it.text.clone(),
        targets: it.worst.iter().map(target).collect(),
    };
    findings(seat, ledger).iter().map(one).collect()
}

/// Renders the last hour's timeline. Each row is a string with one character per cell, oldest
/// first. `docs/operation.md` explains the characters.
pub fn last_hour_json(
    timeline: &Timeline,
    losses: &[&Loss],
    now: UnixMillis,
) -> document::LastHour {
    let last = cell_of(now);
    let cells = last + 1 - CELLS as i64..=last;
    let letter = |activity| match activity {
        Activity::Silent => ' ',
        Activity::Standby => '.',
        Activity::Stored => '=',
        Activity::Filled => '+',
    };
    let mut rows: Vec<&Row> = timeline.rows.iter().collect();
    rows.sort_by_key(|row| &row.source);
    let row = |row: &&Row| {
        let cells: String = cells.clone().map(|cell| letter(row.at(cell))).collect();
        document::Strip { name: row.source.to_string(), cells }
    };
    let missing = cells.clone().map(|cell| {
        let end = |it: &Loss| if it.noted.is_some() { cell_of(it.to) } else { last };
        let within = losses.iter().filter(|it| (cell_of(it.from)..=end(it)).contains(&cell));
        within.map(|it| if it.cause == LossCause::Silence { '?' } else { 'x' }).max().unwrap_or(' ')
    });
    document::LastHour {
        until: (last + 1) * CELL.0 as i64,
        cell: CELL.0,
        sources: rows.iter().map(row).collect(),
        missing: missing.collect::<String>(),
    }
}
