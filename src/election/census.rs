//! The places of a group's sources, by lists of their series.
//!
//! A source that sends the series of a promoted one is a replica of it, and belongs to its seat. One
//! that sends others would never be stored there: it gets a seat of its own.

use crate::base::limits::{JOINED_PERCENT_MIN, REPLICA_PERCENT_MIN};
use crate::election::series_list::{Likeness, SeriesList};

/// The list of a seat's promoted source.
#[derive(Clone, Copy, Debug)]
pub struct SeatList<'l> {
    pub seat: usize,
    pub list: &'l SeriesList,
}

/// The place of a standby.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Placement {
    /// It is a replica of this seat's promoted source.
    Replica(usize, Likeness),
    /// It is nobody's replica, and its own seat is vacant.
    Vacant,
    NewSeat,
}

/// Places a standby that is in the seat `own` now. Its list is finished.
pub fn place(
    list: &SeriesList,
    own: usize,
    promoted: &[SeatList<'_>],
    has_replica_labels: bool,
) -> Placement {
    let likenesses =
        promoted.iter().map(|it| (it.seat, list.likeness(it.list, has_replica_labels)));
    let nearest = likenesses.max_by_key(|(seat, likeness)| (likeness.percent(), *seat == own));
    match nearest.filter(|(_, it)| it.percent() >= REPLICA_PERCENT_MIN) {
        Some((seat, likeness)) => Placement::Replica(seat, likeness),
        None if promoted.iter().all(|it| it.seat != own) => Placement::Vacant,
        None => Placement::NewSeat,
    }
}

/// Finds a seat whose promoted source is a replica of an earlier seat's, and that seat.
pub fn find_joined(promoted: &[SeatList<'_>], has_replica_labels: bool) -> Option<(usize, usize)> {
    promoted.iter().enumerate().find_map(|(place, later)| {
        let is_same = |earlier: &&SeatList<'_>| {
            let likeness = later.list.likeness(earlier.list, has_replica_labels);
            likeness.percent() >= JOINED_PERCENT_MIN
        };
        Some((later.seat, promoted[..place].iter().find(is_same)?.seat))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time::Millis;
    use crate::wire::remote_write::hashed_series::HashedSeries;
    use crate::wire::remote_write::series_labels::{Label, NewestPoint};

    fn list(replica: &str, targets: std::ops::Range<u32>) -> SeriesList {
        let mut list = SeriesList::new(Millis(0));
        for target in targets {
            let instance = format!("node{target}");
            let labels: [Label<'_>; 2] =
                [(b"instance", instance.as_bytes()), (b"replica", replica.as_bytes())];
            list.on_series(&HashedSeries::of(&labels), NewestPoint { at_ms: 0, is_stale: false });
        }
        list.finish();
        list
    }

    #[test]
    fn replicas_find_their_seat_and_others_one_of_their_own() {
        let (one, two) = (list("0-a", 0..50), list("1-a", 50..100));
        let promoted = [SeatList { seat: 0, list: &one }, SeatList { seat: 1, list: &two }];
        let seat = |list: &SeriesList, own| match place(list, own, &promoted, false) {
            Placement::Replica(seat, _) => Some(seat),
            Placement::Vacant => panic!("no seat is vacant"),
            Placement::NewSeat => None,
        };
        assert_eq!(seat(&list("0-b", 0..50), 0), Some(0));
        assert_eq!(seat(&list("1-b", 50..100), 0), Some(1));
        // It has lost most of its targets.
        assert_eq!(seat(&list("1-c", 98..99), 0), Some(1));
        assert_eq!(seat(&list("ruler", 1000..1003), 0), None);
        // It scrapes what both do, and stays where it is.
        assert_eq!(seat(&list("both", 40..60), 1), Some(1));
        assert_eq!(seat(&list("both", 40..60), 0), Some(0));
    }

    #[test]
    fn a_vacant_seat_is_for_a_source_in_it_that_is_nobodys_replica() {
        let other = list("a", 0..50);
        let promoted = [SeatList { seat: 1, list: &other }];
        assert!(matches!(place(&list("b", 0..50), 0, &promoted, false), Placement::Replica(1, _)));
        assert_eq!(place(&list("c", 100..150), 0, &promoted, false), Placement::Vacant);
    }

    #[test]
    fn a_replica_says_which_label_tells_it_apart_unless_that_is_known() {
        let one = list("a", 0..50);
        let promoted = [SeatList { seat: 0, list: &one }];
        let Placement::Replica(0, likeness) = place(&list("b", 0..50), 0, &promoted, false) else {
            panic!("a replica");
        };
        assert_eq!(likeness.differing, ["replica"]);
        let place = place(&list("b", 0..50), 0, &promoted, true);
        assert_eq!(place, Placement::NewSeat, "the label is none that is left out");
    }

    #[test]
    fn two_seats_with_one_series_each_become_one() {
        let lists = [list("a", 0..50), list("b", 50..100), list("c", 45..100), list("d", 0..9)];
        let all = |count: usize| -> Vec<SeatList<'_>> {
            let lists = lists.iter().take(count).enumerate();
            lists.map(|(seat, list)| SeatList { seat, list }).collect()
        };
        assert_eq!(find_joined(&all(2), false), None);
        assert_eq!(find_joined(&all(3), false), Some((2, 1)));
        let both = [all(4)[0], all(4)[3]];
        assert_eq!(find_joined(&both, false), Some((3, 0)));
    }
}
