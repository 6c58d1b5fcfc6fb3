//! Ties effects to their causes, after each file has looked at its own thing.
//!
//! Findings with the same `problem` count once in the headline. An effect knows only that it follows
//! from some storage or some node, and gets the problem of the one that is unwell here.

use crate::base::time::Millis;
use crate::diagnosis::cluster::CLUSTER;
use crate::diagnosis::snapshot::Snapshot;
use crate::diagnosis::storage::{STORAGE, is_outage, queue_problem};
use crate::incidents::finding::{Finding, Timing};
use crate::incidents::kind::{Kind, Severity};
use crate::incidents::tracker::QUIET;

/// After an outage the replicas send their backlogs at different speeds, and look unlike for so long.
const CATCH_UP: Millis = Millis(60_000);

pub fn link(all: &mut [Finding], snapshot: &Snapshot) {
    let is_within = |found: &Finding, span: Millis| match found.timing {
        Timing::Event { at } => snapshot.time.unix_now < at.after(span),
        Timing::State { .. } | Timing::Suspicion { .. } => true,
    };
    let has_outage = snapshot.cluster.has_outage
        || snapshot.seats.iter().any(|it| it.ledger.endpoint_health.is_outage())
        || all.iter().any(|it| is_outage(it.problem.as_deref()) && is_within(it, CATCH_UP));
    let problem_of = |is_cause: &dyn Fn(&Finding) -> bool| {
        let faults = all.iter().filter(|it| it.severity > Severity::Note && is_within(it, QUIET));
        faults.filter(|it| is_cause(it)).find_map(|it| it.problem.clone())
    };
    let is_storage = |it: &Finding| matches!(it.key.kind, Kind::Endpoint | Kind::NoAddress);
    let (storage, node) =
        (problem_of(&is_storage), problem_of(&|it| it.key.kind == Kind::NodeGone));
    let of_queues = Vec::from_iter(all.iter().map(|queue| {
        queue.problem.as_ref().filter(|it| **it == queue_problem(&queue.key.name))?;
        problem_of(&|it| is_storage(it) && it.key.name == queue.key.name)
    }));
    let refused_logins =
        all.iter().filter(|it| it.key.kind == Kind::LoginFailed && is_within(it, CATCH_UP));
    let refused_logins = Vec::from_iter(refused_logins.map(|it| it.text.clone()));
    all.iter_mut().for_each(|it| link_login(it, &refused_logins));
    for (found, of_queue) in all.iter_mut().zip(of_queues) {
        let cause = match found.problem.as_deref() {
            Some(STORAGE) => storage.clone(),
            Some(CLUSTER) => node.clone(),
            _ => of_queue,
        };
        found.problem = cause.or(found.problem.take());
        // An incident that is open already has another cause, and stays.
        if has_outage && found.may_follow_from_outage {
            found.timing = Timing::ONLY_IF_OPEN;
        }
    }
}

/// Lets a standby that pushes with a wrong password not pass for one that is down.
fn link_login(found: &mut Finding, refused_logins: &[String]) {
    let is_named =
        |text: &String| text.contains(&format!("standby '{}'", found.key.name.escape_debug()));
    match found.key.kind {
        Kind::LoginFailed => {}
        Kind::LostStandby if refused_logins.iter().any(is_named) => {
            let wording = Kind::LoginFailed.wording();
            found.text = found.text.replacen("has sent nothing", "has had nothing accepted", 1);
            (found.predicate, found.remedy) = (wording.predicate, wording.remedy.into());
        }
        _ => return,
    }
    found.problem = Some("login".into());
}
