//! Renders as JSON how complete a group's data is: its last hour, and the targets that a replica lacks.

use crate::admin::document;
use crate::base::time::UnixMillis;
use crate::diagnosis::snapshot::Seat;
use crate::diagnosis::targets::{Lack, UNNAMED_TARGET, lacks, reason};
use crate::incidents::loss_list::{Loss, LossCause};
use crate::ledger::reports::survey::ProblemTarget;
use crate::ledger::reports::timeline::{Activity, CELL, CELLS, Row, Timeline, cell_of};

/// Renders as JSON, for the status, the scrape targets that one replica lacks or misses and another
/// has.
pub fn findings_json(seat: &Seat) -> Vec<document::Finding> {
    let target = |it: &&ProblemTarget| document::LackedTarget {
        name: it.name.as_deref().unwrap_or(UNNAMED_TARGET).into(),
        why: reason(it.lack).into(),
        since: it.since,
    };
    let one = |it: &Lack<'_>| document::Finding {
        text: it.text.clone(),
        targets: it.worst.iter().map(target).collect(),
    };
    lacks(seat).iter().map(one).collect()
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
