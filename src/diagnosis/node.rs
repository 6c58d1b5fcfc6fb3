//! Finds what is wrong with this process: its threads, its files and its configuration.

use crate::base::limits::{CORE_STUCK, SOURCE_MISSED_AFTER};
use crate::base::time::Millis;
use crate::diagnosis::cluster;
use crate::diagnosis::snapshot::{LastError, Process, Snapshot};
use crate::incidents::finding::{Finding, Timing};
use crate::incidents::kind::{Kind, Severity};

/// After a pause of the whole process, a healthy core ticks again within this time.
const THAWED_WITHIN: Millis = Millis(1_500);

/// Lists the reasons why the process is not healthy.
pub fn unhealthy_reasons(process: &Process) -> Vec<Finding> {
    // Cores that have shut down no longer tick.
    let ages =
        process.cores.iter().map(|it| it.tick_age).enumerate().filter(|_| !process.is_ending);
    let stuck = ages.filter(|(_, age)| *age >= CORE_STUCK).map(|(core, age)| {
        let text = format!("the worker thread of core {core} has not responded for {age}");
        let timing = Timing::Suspicion { after: THAWED_WITHIN };
        Finding { timing, ..Kind::CoreStuck.found(text).aspect(core) }
    });
    stuck.collect()
}

pub(super) fn of_process(process: &Process) -> Vec<Finding> {
    let mut all = unhealthy_reasons(process);
    if process.is_ending {
        let ending = Kind::Ending.found("this node is shutting down");
        all.push(Finding { severity: Severity::Note, ..ending });
    }
    if process.is_joining {
        all.push(cluster::joining().fault_after(SOURCE_MISSED_AFTER));
    }
    all
}

/// Reports the cores' latest errors, and a reload that was refused.
pub(super) fn errors(snapshot: &Snapshot) -> Vec<Finding> {
    let of_cores = |(kind, error): &(Kind, LastError)| {
        let found = kind.found(&error.1).happened(snapshot.time.unix_at(error.0));
        match kind {
            Kind::NoCopies => cluster::failed_copies(found, error.0, &snapshot.cluster),
            Kind::HoldDir => found.part_of(HOLD_DIR),
            _ => found,
        }
    };
    snapshot.errors.iter().map(of_cores).chain(refused_reload(snapshot)).collect()
}

/// The problem of a failing hold directory, and of the refusals that follow from it.
pub(super) const HOLD_DIR: &str = "hold directory";

fn refused_reload(snapshot: &Snapshot) -> Option<Finding> {
    let (first, others) = snapshot.reload_errors.split_first()?;
    let more = if others.is_empty() { String::new() } else { format!(" ({} more)", others.len()) };
    let found = Kind::ConfigRefused.found(format!(
        "the last reload failed, so the previous configuration still applies: {first}{more}"
    ));
    Some(match snapshot.reach {
        Some(_) => found.remedy("Correct the file, then run:").command("highlander ctl reload"),
        None => found,
    })
}
