//! Makes the headline from the open incidents. Nothing else decides it.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::incidents::kind::{AnyKind, Kind, Severity};
use crate::incidents::shown::ShownIncident;

/// Chooses the words for a node without a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Past {
    NoSender,
    /// There has been a loss, and no replica counts as up, as for a moment when the lead moves.
    Pause,
    /// The headline about losses stands right below.
    Loss,
    Clean,
}

impl Past {
    pub fn of(has_loss: bool, has_groups: bool, replicas_up: u64) -> Past {
        match (has_loss, replicas_up) {
            // After a restart the list of losses is there before any sender.
            (_, 0) if !has_groups => Past::NoSender,
            (true, 0) => Past::Pause,
            (true, 1..) => Past::Loss,
            (false, _) => Past::Clean,
        }
    }
}

/// Returns the most severe of the incidents that count for the verdict.
fn worst(open: &[ShownIncident]) -> Option<&ShownIncident> {
    // Other notes, such as a replica's restart, leave the data flowing.
    let stops_data = |it: &ShownIncident| {
        matches!(it.kind, AnyKind::Known(kind) if kind.makes_unready())
            || it.kind == Kind::NothingPromoted
    };
    let counted = open.iter().filter(|it| it.is_fault() || stops_data(it));
    counted.min_by_key(|it| (Reverse(it.severity), &it.kind))
}

/// Returns the place of the storage's or node's fault from which the worst incidents of several
/// groups follow. A headline with one of those groups would hide the others.
pub fn common_cause(open: &[ShownIncident]) -> Option<usize> {
    let worst = worst(open)?;
    let is_common = |problem: &String| {
        let alike =
            open.iter().filter(|it| (&it.kind, it.severity) == (&worst.kind, worst.severity));
        let effects = alike.filter(|it| it.group.is_some() && it.problem.as_ref() == Some(problem));
        BTreeSet::from_iter(effects.map(|it| (&it.tenant, &it.group))).len() > 1
    };
    open.iter().position(|it| {
        let may_be_cause = it.kind == Kind::Endpoint || it.kind == Kind::NodeGone;
        may_be_cause && it.is_fault() && it.problem.as_ref().is_some_and(is_common)
    })
}

pub fn verdict(open: &[ShownIncident], past: Past) -> (Severity, String) {
    let Some(worst) = worst(open) else {
        let text = match past {
            Past::NoSender => "waiting for the first sender",
            Past::Pause => "waiting for the next request",
            Past::Loss => "data is flowing again",
            Past::Clean => "all is well",
        };
        return (Severity::Well, text.into());
    };
    let (faults, mut seen) = (open.iter().filter(|it| it.is_fault()), BTreeSet::new());
    // An effect whose cause another node has found has only that problem's first word, such as `storage`.
    let has_cause = |effect: &str| {
        let mut all = faults.clone().filter_map(|it| it.problem.as_ref()?.strip_prefix(effect));
        all.any(|rest| rest.starts_with(' '))
    };
    let is_new = |it: &&ShownIncident| {
        it.problem.as_ref().is_none_or(|it| !has_cause(it) && seen.insert(it.clone()))
    };
    let title = &common_cause(open).map_or(worst, |at| &open[at]).title;
    let text = match faults.clone().filter(is_new).count() {
        0 | 1 => title.clone(),
        2 => format!("{title} (and 1 more problem)"),
        all => format!("{title} (and {} more problems)", all - 1),
    };
    (worst.severity, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(kind: Kind, severity: Severity) -> ShownIncident {
        let title = kind.name().into();
        ShownIncident { kind: AnyKind::Known(kind), severity, title, ..ShownIncident::default() }
    }

    #[test]
    fn the_worst_incident_makes_the_headline_and_a_cause_stands_before_its_effects() {
        let wrong =
            [Kind::LostStandby, Kind::Refusals, Kind::Endpoint].map(|it| open(it, Severity::Wrong));
        let expected = (Severity::Wrong, "endpoint (and 2 more problems)".into());
        assert_eq!(verdict(&wrong, Past::Clean), expected);
        let both = [wrong[2].clone(), open(Kind::NothingPromoted, Severity::Missing)];
        assert_eq!(verdict(&both, Past::Clean).1, "nothing_promoted (and 1 more problem)");
    }

    #[test]
    fn data_is_said_to_flow_again_only_when_a_replica_is_up() {
        let headlines = [0, 1].map(|up| verdict(&[], Past::of(true, true, up)).1);
        assert_eq!(headlines, ["waiting for the next request", "data is flowing again"]);
        assert_eq!(Past::of(true, false, 0), Past::NoSender);
    }

    #[test]
    fn an_effect_counts_with_a_cause_that_another_node_has_found() {
        let of = |kind, problem: &str| ShownIncident {
            problem: Some(problem.into()),
            ..open(kind, Severity::Wrong)
        };
        let both = [of(Kind::SlowHandover, "storage"), of(Kind::Endpoint, "storage s: outage")];
        assert_eq!(verdict(&both, Past::Clean).1, "endpoint");
        let apart = [both[0].clone(), open(Kind::LostStandby, Severity::Wrong)];
        assert!(verdict(&apart, Past::Clean).1.ends_with("(and 1 more problem)"));
    }

    #[test]
    fn a_note_makes_the_headline_only_if_no_data_flows() {
        let of = |kind| verdict(&[open(kind, Severity::Note)], Past::Clean);
        assert_eq!(of(Kind::NodeGone), (Severity::Well, "all is well".into()));
        assert_eq!(of(Kind::NothingPromoted), (Severity::Note, "nothing_promoted".into()));
    }

    #[test]
    fn all_is_not_called_well_before_a_sender_has_come() {
        assert_eq!(verdict(&[], Past::NoSender).1, "waiting for the first sender");
    }
}
