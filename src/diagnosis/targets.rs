//! Finds the targets that one replica lacks or misses, although another has them.
//!
//! A standby fills those scrapes in, and in a large pair some always fail by chance. So a lack is a
//! note until it has lasted longer than chance explains.
//!
//! # Limits
//!
//! For two minutes after a takeover, a target that a replica does not scrape opens no incident.

use crate::base::limits::RESHARD_MAX;
use crate::base::text::counted;
use crate::base::time::UnixMillis;
use crate::diagnosis::snapshot::{Seat, Time};
use crate::diagnosis::words::describe_group;
use crate::incidents::finding::{Finding, Timing};
use crate::incidents::kind::{Kind, Severity};
use crate::ledger::reports::survey::{ProblemTarget, TargetCount, TargetProblem};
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
    effect: Effect,
}

/// What a lack means for the stored data.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Filled,
    /// The senders seem to divide their targets on purpose.
    Intended,
    /// Each replica has targets that the other lacks, and those may be the same ones.
    BothStored,
    /// The replicas have the targets under different labels.
    OneFormStored,
}

/// Lists the lacks of each source of a seat.
pub fn lacks(seat: &Seat) -> Vec<Lack<'_>> {
    let surveys = &*seat.ledger.survey;
    let name = |id| seat.source(id).map(|it| it.name.escape_debug().to_string());
    let targets = |count: usize| counted(count as u64, "target");
    let mut all = Vec::new();
    for (id, survey) in surveys.iter().filter(|(_, it)| !it.targets.worst.is_empty()) {
        let TargetCount { lacking: [unreachable, absent, relabelled, unsteady], worst, reached } =
            &survey.targets;
        let Some((own, other)) = name(*id).zip(name(worst[0].healthy_source)) else { continue };
        let with = |problems: &[TargetProblem]| {
            Vec::from_iter(worst.iter().filter(|it| problems.contains(&it.lack)))
        };
        let lacked = with(&[TargetProblem::Unreachable, TargetProblem::Absent]);
        if !lacked.is_empty() {
            let holders = match lacked.iter().all(|it| it.healthy_source == worst[0].healthy_source)
            {
                true => format!("'{other}' has"),
                false => "other replicas have".to_owned(),
            };
            let of_other = surveys.get(&worst[0].healthy_source);
            let only_own =
                of_other.map_or(0, |it| it.targets.lacking[TargetProblem::Absent as usize]);
            // Agents that divide their targets have half of them in common at most, and a pair nearly all.
            let is_pair = reached.saturating_sub(only_own) >= 2 * only_own.max(*absent);
            let effect = match only_own.min(*absent) {
                0 => Effect::Filled,
                _ if !is_pair && *unreachable == 0 => Effect::Intended,
                _ => Effect::BothStored,
            };
            let text = format!("{holders} {} that '{own}' lacks", targets(unreachable + absent));
            all.push(Lack { source: own.clone(), text, worst: lacked, effect });
        }
        // Both replicas have this problem, and one of them names it.
        if *relabelled > 0 && *id > worst[0].healthy_source {
            let text =
                format!("'{own}' has other labels than '{other}' at {}", targets(*relabelled));
            let (worst, effect) = (with(&[TargetProblem::OtherLabels]), Effect::OneFormStored);
            all.push(Lack { source: own.clone(), text, worst, effect });
        }
        if *unsteady > 0 {
            let text = format!("standbys keep filling in for '{own}' at {}", targets(*unsteady));
            let (worst, effect) = (with(&[TargetProblem::Unsteady]), Effect::Filled);
            all.push(Lack { source: own, text, worst, effect });
        }
    }
    all
}

/// Returns the words with which the status describes a target's problem.
pub fn reason(lack: TargetProblem) -> &'static str {
    match lack {
        TargetProblem::Unreachable => "unreachable",
        TargetProblem::Absent => "not scraped",
        TargetProblem::OtherLabels => "labelled differently",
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
    let sentence = |Lack { source, text, worst, effect }| {
        let named = worst.iter().filter(|it| it.name.is_some()).take(2);
        let mut named = Vec::from_iter(named.map(target));
        named.extend(worst.first().filter(|_| named.is_empty()).map(target));
        let colon = if named.is_empty() { "" } else { ": " };
        let text = format!("in {}, {text}{colon}{}", describe_group(&seat.name), named.join("; "));
        let is_unsteady = worst.iter().all(|it| it.lack == TargetProblem::Unsteady);
        let is_chance = worst.iter().all(|it| it.may_be_chance);
        let severity = if is_chance || is_resharding { Severity::Note } else { Severity::Wrong };
        let kind =
            if effect == Effect::OneFormStored { Kind::OddReplica } else { Kind::LackingTargets };
        let mut found = kind.found(text).of("replica", &source).aspect(is_unsteady);
        if kind == Kind::OddReplica {
            found.predicate = "is labelling targets differently";
        }
        found.remedy += match effect {
            Effect::Filled => " Another replica fills in meanwhile.",
            Effect::Intended => "",
            Effect::BothStored => {
                " Each replica has targets that the other lacks, and all are stored. If one target has \
                 two names, sums count it twice: give it the same job and instance on both."
            }
            Effect::OneFormStored => {
                " Only the promoted replica's labels are stored, and no replica fills in for it at \
                 these targets. If the two are no replicas, give each its own highlander_group."
            }
        };
        // A failed scrape is the replica's own word. Neither a new shard nor an outage explains it.
        if worst.iter().any(|it| it.lack == TargetProblem::Unreachable) {
            return Finding { severity, ..found };
        }
        let is_uncertain = may_be_shards || has_taken_over && !is_unsteady;
        let timing = if is_uncertain { Timing::ONLY_IF_OPEN } else { found.timing };
        Finding { severity, timing, ..found.unless_outage() }
    };
    lacks(seat).into_iter().filter(|it| it.effect != Effect::Intended).map(sentence).collect()
}
