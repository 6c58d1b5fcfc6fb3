//! The part of the status that a URL's query asks for.
//!
//! The status of 1000 groups has 3 MiB, and an open page polls each second. So the node filters and
//! sorts, and renders only the groups and losses that the page shows. The totals still cover all.

use std::cmp::Reverse;

use crate::admin::document::{Component, Mark};
use crate::admin::state::lossy_text;
use crate::diagnosis::snapshot::{ListedLoss, Seat};
use crate::incidents::kind::Severity;
use crate::incidents::loss_list::Loss;
use crate::wire::http::head::query_pairs;

/// The default is the whole status.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Excerpt {
    groups_max: Option<usize>,
    losses_max: Option<usize>,
    /// In lower case.
    filter: String,
}

/// The facts by which a group is counted, filtered and sorted. A healthy group's need no allocation.
pub struct GroupOutline<'s> {
    pub seat: &'s Seat,
    /// The worst first.
    pub marks: Vec<Mark>,
    /// The replicas that are down, and have left the seat's sources.
    pub down: Vec<Component>,
    /// Here, or on the node that leads it.
    pub is_pinned: bool,
}

impl Excerpt {
    /// Reads `groups`, `losses` and `filter` from the query of `target`, and ignores other parameters.
    pub fn parse(target: &[u8]) -> Result<Excerpt, String> {
        let mut excerpt = Excerpt::default();
        for (key, value) in query_pairs(target) {
            let (key, value) = (lossy_text(&key), lossy_text(&value));
            let number =
                || value.parse().map_err(|_| format!("{key} must be a number, such as 50"));
            match &*key {
                "groups" => excerpt.groups_max = Some(number()?),
                "losses" => excerpt.losses_max = Some(number()?),
                "filter" => excerpt.filter = value.trim().to_lowercase(),
                _ => {}
            }
        }
        Ok(excerpt)
    }

    pub fn is_whole(&self) -> bool {
        *self == Excerpt::default()
    }

    /// Returns whether the filter is part of a name of the group or its replicas, or of `pinned` for a pinned group.
    pub fn matches(&self, GroupOutline { seat, down, is_pinned, .. }: &GroupOutline<'_>) -> bool {
        let has_filter = |name: &str| name.to_lowercase().contains(&self.filter);
        self.filter.is_empty()
            || [&seat.name.tenant, &seat.name.group].iter().any(|it| has_filter(&lossy_text(it)))
            || seat.sources.iter().any(|it| has_filter(&it.name))
            || down.iter().any(|it| has_filter(&it.name))
            || *is_pinned && has_filter("pinned")
    }

    /// Keeps the most urgent groups: those with a fault, then the pinned ones, then those with a note.
    pub fn limit_groups(&self, groups: &mut Vec<GroupOutline<'_>>) {
        let Some(groups_max) = self.groups_max else { return };
        // The sort is stable, so equal groups stay in the order of their names.
        groups
            .sort_by_key(|it| Reverse((it.worst().max(Severity::Note), it.is_pinned, it.worst())));
        groups.truncate(groups_max);
    }

    /// Keeps the most urgent losses: the present ones, then those that began last.
    pub fn limit_losses(&self, losses: &mut Vec<&ListedLoss>, is_present: impl Fn(&Loss) -> bool) {
        let Some(losses_max) = self.losses_max else { return };
        // Present losses grow in turn. Sorted by their ends, they would swap places at every poll.
        losses.sort_by_cached_key(|it| Reverse((is_present(&it.loss), it.loss.from)));
        losses.truncate(losses_max);
    }
}

impl GroupOutline<'_> {
    pub fn worst(&self) -> Severity {
        self.marks.first().map_or(Severity::Well, |it| it.severity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::seat_reader::SeatReader;
    use crate::admin::snapshot;
    use crate::base::time::{Millis, UnixMillis};
    use crate::election::group_state::GroupRegistry;
    use crate::election::source::{GroupName, SourceName, Weight};
    use crate::incidents::loss_list::LossCause;
    use crate::ledger::io::context::{LedgerContext, Moment};
    use crate::ledger::io::registry::LedgerRegistry;

    fn excerpt(query: &str) -> Excerpt {
        Excerpt::parse(format!("/status?{query}").as_bytes()).expect("a valid query")
    }

    /// Returns the names of the groups that a query selects.
    fn selected(query: &str) -> Vec<String> {
        let groups = [
            ("fine", None, false),
            ("lone", Some(Severity::Note), false),
            ("lossy", Some(Severity::Missing), false),
            ("steered", None, true),
            ("unwell", Some(Severity::Wrong), false),
            ("Östlich", None, false),
        ];
        let ledgers = LedgerRegistry::new(LedgerContext::for_test(GroupRegistry::new(10, 10)));
        for (group, ..) in groups {
            let name = GroupName::of_labels(&(format!("team-{}", group.len()), group.into()));
            let source = SourceName::Named(format!("{group}-0").as_bytes().into());
            let address = ([10, 0, 0, 1], 1).into();
            ledgers.context.groups.attach(&name, &source, Weight(1), address).expect("room");
        }
        let at = Moment { now: Millis(0), unix_now: UnixMillis(0) };
        let seats = SeatReader::new(&ledgers, &[], at.now).all().into();
        let snapshot = snapshot::of_seats(seats, &ledgers.context, at);
        let mut outlines = Vec::from_iter(groups.map(|(group, severity, is_pinned)| {
            let seat = snapshot.seats.iter().find(|it| *it.name.group == *group.as_bytes());
            let gone = Component { name: "gone".into(), ..Component::default() };
            GroupOutline {
                seat: seat.expect("it is attached"),
                marks: Vec::from_iter(severity.map(|it| Mark::from((it, String::new())))),
                down: Vec::from_iter((group == "unwell").then_some(gone)),
                is_pinned,
            }
        }));
        let excerpt = excerpt(query);
        outlines.retain(|it| excerpt.matches(it));
        excerpt.limit_groups(&mut outlines);
        outlines.iter().map(|it| it.seat.name.labels().1).collect()
    }

    #[test]
    fn faults_come_first_then_pins_then_notes() {
        assert_eq!(selected("groups=9"), ["lossy", "unwell", "steered", "lone", "fine", "Östlich"]);
        assert_eq!(selected("groups=2"), ["lossy", "unwell"]);
        assert!(selected("groups=0").is_empty());
        assert_eq!(selected(""), ["fine", "lone", "lossy", "steered", "unwell", "Östlich"]);
    }

    #[test]
    fn the_filter_finds_groups_tenants_replicas_and_pins_in_any_case() {
        assert_eq!(selected("filter=+LO+"), ["lone", "lossy"]);
        assert_eq!(selected("filter=lo&groups=1"), ["lossy"]);
        assert_eq!(selected("filter=%C3%B6st"), ["Östlich"]);
        assert_eq!(selected("filter=team-4"), ["fine", "lone"]);
        assert_eq!(selected("filter=fine-0"), ["fine"]);
        assert_eq!(selected("filter=gone"), ["unwell"]);
        assert_eq!(selected("filter=pin"), ["steered"]);
        assert!(selected("filter=%FF").is_empty());
    }

    #[test]
    fn present_losses_come_first_then_the_latest() {
        let all = [2, 1, 3].map(|from| ListedLoss {
            loss: Loss::new(LossCause::Rejected, String::new(), UnixMillis(from)),
            is_of_agents: false,
            is_of_first_shard: false,
        });
        let starts = |query| {
            let mut losses = Vec::from_iter(&all);
            excerpt(query).limit_losses(&mut losses, |it| it.from == UnixMillis(1));
            Vec::from_iter(losses.iter().map(|it| it.loss.from.0))
        };
        assert_eq!(starts("losses=2"), [1, 3]);
        assert_eq!(starts("groups=1"), [2, 1, 3]);
    }

    #[test]
    fn a_bad_number_is_refused_and_an_unknown_parameter_ignored() {
        for query in ["groups=", "groups=-1", "losses=many", "groups=99999999999999999999"] {
            assert!(Excerpt::parse(format!("/status?{query}").as_bytes()).is_err(), "{query}");
        }
        assert!(excerpt("x=y&filter=").is_whole());
    }
}
