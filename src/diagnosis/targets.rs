//! Finds the targets that one replica lacks or misses, although another has them.
//!
//! A standby fills those scrapes in, and in a large pair some always fail by chance. So a lack is a
//! note until it has lasted longer than chance explains.
//!
//! # Limits
//!
//! For two minutes after a takeover, a target that a replica does not scrape opens no incident.

use std::collections::BTreeMap;

use crate::base::limits::RESHARD_MAX;
use crate::base::text::counted;
use crate::base::time::UnixMillis;
use crate::diagnosis::snapshot::{Seat, Time};
use crate::diagnosis::words::describe_group;
use crate::election::source::SourceId;
use crate::incidents::finding::{Finding, Timing};
use crate::incidents::kind::{Kind, Severity};
use crate::ledger::reports::survey::{ProblemTarget, SourceSurvey, TargetCount, TargetProblem};
use crate::sender::group_values::TARGETS_SHOWN_AFTER;

/// Placeholder for a target whose `up` series has not arrived since the problem was noticed.
pub const UNNAMED_TARGET: &str = "a target whose name is known after its next scrape";

/// Targets that another replica has, but one source lacks or scrapes only intermittently.
pub struct Lack<'s> {
    /// The replica that lacks them.
    source: String,
    pub text: String,
    /// The most affected targets, as examples.
    pub worst: Vec<&'s ProblemTarget>,
    /// The replicas seem to shard their targets on purpose.
    is_intended: bool,
    /// Where each replica has targets that the other lacks, one may have replaced another, and is not filled in.
    is_filled: bool,
}

/// Lists the lacks of each source of a seat. `name_of` returns `None` for a source of another seat.
pub fn lacks(
    surveys: &BTreeMap<SourceId, SourceSurvey>,
    name_of: impl Fn(SourceId) -> Option<String>,
) -> Vec<Lack<'_>> {
    let name = |id| name_of(id).map(|it| it.escape_debug().to_string());
    let targets = |count: usize| counted(count as u64, "target");
    let mut all = Vec::new();
    for (id, survey) in surveys.iter().filter(|(_, it)| !it.targets.worst.is_empty()) {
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
            let lacks_too = surveys
                .get(&worst[0].healthy_source)
                .is_some_and(|it| it.targets.lacking[TargetProblem::Absent as usize] > 0);
            let text = format!("{holders} {} that '{own}' lacks", targets(unreachable + absent));
            let is_intended = *unreachable == 0 && lacks_too;
            let is_filled = *absent == 0 || !lacks_too;
            all.push(Lack { source: own.clone(), text, worst: lacked, is_intended, is_filled });
        }
        if *unsteady > 0 {
            let text = format!("standbys keep filling in for '{own}' at {}", targets(*unsteady));
            all.push(Lack {
                source: own,
                text,
                worst: now_and_then,
                is_intended: false,
                is_filled: true,
            });
        }
    }
    all
}

/// Returns the words with which the status describes a target's problem.
pub fn reason(lack: TargetProblem) -> &'static str {
    match lack {
        TargetProblem::Unreachable => "unreachable",
        TargetProblem::Absent => "not scraped",
        TargetProblem::Unsteady => "missed now and then",
    }
}

/// Reports each source that lacks targets, or keeps missing their scrapes.
pub(super) fn findings(seat: &Seat, time: Time) -> Vec<Finding> {
    let target = |it: &&ProblemTarget| {
        let name = it.name.as_deref().unwrap_or(UNNAMED_TARGET);
        format!("{name}, {} since {}", reason(it.lack), time.local(UnixMillis(it.since)))
    };
    // A new shard shares a seat with the others until its series are counted.
    let may_be_shards = seat.sources.iter().any(|it| it.is_unplaced && !it.is_lost);
    // A follower's copy of the ledger need not have every replica's last scrape of a target.
    let has_taken_over =
        seat.followed_at.is_some_and(|it| time.now.since(it) < TARGETS_SHOWN_AFTER);
    // In a reshard a new shard even passes for a replica of the shard that still has its targets.
    let live = || seat.sources.iter().filter(|it| !it.is_lost);
    let newcomers =
        live().filter(|it| it.live_since.is_some_and(|it| time.now.since(it) < RESHARD_MAX));
    let is_resharding = live().count() > 2 && newcomers.count() > 0;
    let sentence = |Lack { source, text, worst, is_filled, .. }| {
        let named = worst.iter().filter(|it| it.name.is_some()).take(2);
        let mut named = Vec::from_iter(named.map(target));
        named.extend(worst.first().filter(|_| named.is_empty()).map(target));
        let colon = if named.is_empty() { "" } else { ": " };
        let text = format!("in {}, {text}{colon}{}", describe_group(&seat.name), named.join("; "));
        let is_unsteady = worst.iter().all(|it| it.lack == TargetProblem::Unsteady);
        let is_chance = worst.iter().all(|it| it.may_be_chance);
        let severity = if is_chance || is_resharding { Severity::Note } else { Severity::Wrong };
        let mut found = Kind::LackingTargets.found(text).of("replica", &source).aspect(is_unsteady);
        if is_filled {
            found.remedy += " Another replica fills in meanwhile.";
        }
        // A failed scrape is the replica's own word. Neither a new shard nor an outage explains it.
        if worst.iter().any(|it| it.lack == TargetProblem::Unreachable) {
            return Finding { severity, ..found };
        }
        let is_uncertain = may_be_shards || has_taken_over && !is_unsteady;
        let timing = if is_uncertain { Timing::ONLY_IF_OPEN } else { found.timing };
        Finding { severity, timing, ..found.unless_outage() }
    };
    let all = lacks(&seat.ledger.survey, |id| Some(seat.source(id)?.name.to_string()));
    all.into_iter().filter(|it| !it.is_intended).map(sentence).collect()
}
