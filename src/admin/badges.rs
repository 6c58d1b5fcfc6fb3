//! The badges in a group's row of the status, and the overall verdict above the rows.
//!
//! The verdict is the worst badge, so it can't contradict a row. The page and the terminal both
//! show these texts unchanged, so they always agree.

use std::cmp::Reverse;
use std::sync::Arc;

use crate::admin::document;
use crate::admin::faults::FaultKind;
use crate::admin::state::describe_group;
use crate::base::time::Millis;
use crate::election::group_state::GroupState;
use crate::election::group_view::NodeRole;
use crate::upstream::loss_list::{Loss, LossCause};

/// How serious a status message is, from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Nothing is wrong.
    Well,
    /// Worth knowing, and no fault.
    Note,
    /// A fault that needs attention.
    Wrong,
    /// Samples do not reach the storage.
    Missing,
}

impl Severity {
    pub const ALL: [Severity; 4] =
        [Severity::Well, Severity::Note, Severity::Wrong, Severity::Missing];

    pub fn named(name: &str) -> Option<Severity> {
        Severity::ALL.into_iter().find(|it| it.name() == name)
    }

    pub fn name(self) -> &'static str {
        match self {
            Severity::Well => "well",
            Severity::Note => "note",
            Severity::Wrong => "wrong",
            Severity::Missing => "missing",
        }
    }
}

/// A short label in a group's row of the status page, with its severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Badge(Severity, &'static str);

impl Badge {
    pub const HANDOVER: Badge = Badge(Severity::Note, "a hand-over is under way");

    pub const STALLED: Badge = Badge(Severity::Missing, "samples do not reach an endpoint");

    pub fn json(&self) -> document::Mark {
        severity_json(self.0, self.1)
    }

    /// Returns a fault's badge. `None` for faults of the whole node, and for those that the group's
    /// state already shows sooner.
    pub fn of_fault(kind: FaultKind) -> Option<Badge> {
        use FaultKind::*;
        let text = match kind {
            SlowHandover => "a hand-over is slow",
            Refusals => "sources get 503",
            RefusedSamples => "an endpoint refuses some series",
            LostStandby => "the standby is lost",
            FlappingSeat => "the seat is restless",
            NoCommonSeries => "the sources are no replicas",
            OddReplica => "the replicas differ",
            OtherCredentials => "credentials differ",
            OtherDestination => "URLs differ",
            TooManySeries => "too many series",
            ClockOff => "a clock is off",
            LackingTargets => "a replica lacks targets",
            CoreStuck | Ending | Unsettled | NoAddress | Endpoint | QueueBehind | HoldDir
            | NoCopies | NodeGone | ConfigRefused | NoLeader | NothingPromoted | SamplesLost
            | LoginFailed | OddParameter | UnknownGroup => {
                return None;
            }
        };
        Some(Badge(Severity::Wrong, text))
    }

    /// Returns the verdict for a fault that may have no row.
    pub fn of_node_fault(kind: FaultKind) -> Option<Badge> {
        match kind {
            FaultKind::NothingPromoted => Some(Badge(Severity::Missing, "nothing is promoted")),
            FaultKind::Endpoint => Some(Badge(Severity::Wrong, "an endpoint fails")),
            _ => None,
        }
    }

    /// Returns the badge for a loss, which must be ongoing.
    pub fn of_loss(loss: &Loss) -> Option<Badge> {
        use LossCause::*;
        match loss.cause {
            Rejected | Denied | Throttled | TurnedAway | Invalid | Refused => {
                Some(Badge(Severity::Missing, "samples are refused"))
            }
            Late | Dropped | Undelivered => Some(Badge(Severity::Missing, "samples are missing")),
            Silence => None,
        }
    }
}

/// Adds the badges for a group's state to those for its faults and losses, and sorts them worst
/// first.
pub fn group_badges(group: &GroupState, mut badges: Vec<Badge>, now: Millis) -> Vec<Badge> {
    let (view, sources) = (**group.view(), group.sources());
    let (promoted, others): (Vec<_>, Vec<_>) =
        sources.all.iter().partition(|it| view.is_promoted(it.id));
    let has_standby =
        others.iter().any(|it| it.presence().last_heard > Millis(0) && !it.is_lost(now));
    let has_badge = Badge::of_fault(FaultKind::LostStandby).is_some_and(|it| badges.contains(&it));
    badges.extend(match view.role {
        NodeRole::LeaderGone | NodeRole::LeaderUnknown => {
            Some(Badge(Severity::Wrong, "no node leads"))
        }
        NodeRole::Leader if view.promoted.is_none() => {
            Some(Badge(Severity::Missing, "nothing is promoted"))
        }
        NodeRole::Leader if !has_standby && !has_badge => Some(Badge(Severity::Note, "no standby")),
        NodeRole::Leader | NodeRole::Relay(_) | NodeRole::Mirror => None,
    });
    badges.extend(promoted.iter().find(|it| it.presence().refused).map(
        |it| match it.is_throttled() {
            true => Badge(Severity::Wrong, "the promoted source gets 429"),
            false => Badge(Severity::Wrong, "the promoted source gets 5xx"),
        },
    ));
    badges.extend(group.operator_request().map(|_| Badge(Severity::Note, "a change is wanted")));
    badges.sort_by_key(|badge| Reverse(*badge));
    badges.dedup();
    badges
}

/// Returns the overall verdict. `of_node` is the worst badge that may have no row.
pub fn verdict(
    rows: &[(Arc<GroupState>, Vec<Badge>)],
    of_node: Option<Badge>,
    has_faults: bool,
) -> (Severity, String) {
    let of_rows = rows.iter().filter_map(|(_, badges)| badges.first().copied()).max();
    // Of two with the same severity, the row's says more.
    let worst = of_node.into_iter().chain(of_rows).max_by_key(|it| it.0);
    let Some(worst @ Badge(severity @ (Severity::Wrong | Severity::Missing), text)) = worst else {
        return match has_faults {
            true => (Severity::Wrong, "something is wrong".into()),
            false => (Severity::Well, "all is well".into()),
        };
    };
    match &rows.iter().filter(|(_, badges)| badges.contains(&worst)).collect::<Vec<_>>()[..] {
        [] => (severity, text.into()),
        [(one, _)] => (severity, format!("{text} in {}", describe_group(&one.name))),
        several => (severity, format!("{text} in {} groups", several.len())),
    }
}

pub fn severity_json(severity: Severity, text: &str) -> document::Mark {
    document::Mark { severity: severity.name().into(), text: text.into() }
}
