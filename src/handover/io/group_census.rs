//! The series of a group's sources, listed at the same time, and what follows from them.

use std::sync::Arc;

use crate::base::limits::{
    GONE_AWAITED_MAX, JOINED_PERCENT_MIN, LISTED_BEHIND_MAX, REPLICA_PERCENT_MIN,
};
use crate::base::time::{Millis, UnixMillis};
use crate::election::census::{self, Placement, SeatList};
use crate::election::group_state::GroupState;
use crate::election::group_view::{HandoverStage, NodeRole};
use crate::election::series_list::{Likeness, SeriesList};
use crate::election::source::{Payload, SourceId};
use crate::election::source_state::SourceState;

pub struct GroupCensus {
    /// The group itself, and its further seats.
    pub seats: Vec<Seat>,
    pub members: Vec<Member>,
    pub began: Millis,
    pub has_replica_labels: bool,
}

pub struct Seat {
    pub group: Arc<GroupState>,
    /// Series of the source that was promoted there at the end of the last census.
    pub sketch: Option<Arc<SeriesList>>,
    /// It was vacant, and this census has found a source for it. What is held of that goes out.
    pub is_filled: bool,
}

pub struct Member {
    /// Its place in [`GroupCensus::seats`].
    pub seat: usize,
    pub source: Arc<SourceState>,
    pub is_promoted: bool,
    pub list: SeriesList,
    /// Its series as they were listed before it was lost, if it is back.
    list_before: SeriesList,
    pub is_finished: bool,
    /// It was listed before the promoted source of its seat, and is still to be compared with that.
    pub awaits_comparison: bool,
    /// When all of its series were listed.
    listed_at: Option<Millis>,
    was_lost: bool,
    /// When it last had to send a request again. Its other series wait behind that.
    refused_at: Option<Millis>,
    /// It began with old samples, maybe of series that are gone.
    pub was_behind: bool,
}

impl Drop for Member {
    fn drop(&mut self) {
        self.source.set_being_listed(false);
    }
}

impl GroupCensus {
    /// Follows the promotions since the last look. False: a source that can't be compared was promoted,
    /// or another node leads the group.
    pub fn is_valid(&mut self) -> bool {
        for (number, seat) in self.seats.iter().enumerate() {
            // The list of a source that was promoted still speaks for its vacant seat.
            let Some(promoted) = seat.group.view().promoted else { continue };
            let of_seat = || self.members.iter().filter(|member| member.seat == number);
            if !of_seat().any(|member| member.source.id == promoted.source) {
                return false;
            }
            for member in self.members.iter_mut().filter(|member| member.seat == number) {
                let was_promoted =
                    std::mem::replace(&mut member.is_promoted, member.source.id == promoted.source);
                if was_promoted && !member.is_promoted && !member.source.is_placed() {
                    // It had the seat, but it may be nobody's replica.
                    member.reopen();
                }
            }
        }
        self.seats[0].group.view().role == NodeRole::Leader
            && self.members.iter().any(|member| member.is_promoted)
    }

    /// A census may outlast a further seat. Its sources come back as newcomers, and nobody can follow them there.
    pub fn drop_forgotten_seats(&mut self) {
        for (number, seat) in
            self.seats.iter_mut().enumerate().filter(|it| it.1.group.is_forgotten())
        {
            seat.sketch = None;
            self.members.retain(|member| member.seat != number);
        }
    }

    /// Adds the sources that are not listed yet, and lists those anew that are back.
    pub fn join_newcomers(&mut self, now: Millis, unix_now: UnixMillis) {
        for member in self.members.iter_mut().filter(|member| !member.is_finished) {
            if member.source.presence().refused {
                member.refused_at = Some(now);
                member.list.on_refused(now);
            }
            let was_lost = std::mem::replace(&mut member.was_lost, member.source.is_lost(now));
            if was_lost && !member.was_lost {
                let mut before = std::mem::replace(&mut member.list, SeriesList::new(now));
                before.finish();
                if !before.is_empty() {
                    member.list_before = before;
                }
                member.listed_at = None;
            }
        }
        for (number, seat) in self.seats.iter().enumerate() {
            let promoted = seat.group.view().promoted.map(|promoted| promoted.source);
            let sources = seat.group.sources();
            let is_new = |it: &Arc<SourceState>| Some(it.id) == promoted && !it.is_placed();
            let has_new_promoted = sources.all.iter().any(is_new);
            for source in &sources.all {
                let (heard, presence) = (source.heard(), source.presence());
                // The deliveries of a promoted source that has died young still tell who may follow it.
                let is_there = heard.payload == Payload::RemoteWrite
                    && presence.last_heard != Millis(0)
                    && (!source.is_lost(now) || is_new(source));
                if !is_there || self.members.iter().any(|it| it.source.id == source.id) {
                    continue;
                }
                if has_new_promoted {
                    // It had its place beside another one.
                    source.on_place_lost();
                }
                source.set_being_listed(true);
                let newest = source.newest_sample();
                self.members.push(Member {
                    seat: number,
                    source: source.clone(),
                    is_promoted: promoted == Some(source.id),
                    list: SeriesList::new(now),
                    list_before: SeriesList::new(now),
                    is_finished: false,
                    awaits_comparison: false,
                    listed_at: None,
                    was_lost: false,
                    refused_at: None,
                    was_behind: newest.is_none_or(|it| it.after(LISTED_BEHIND_MAX) < unix_now),
                });
            }
        }
    }

    /// Finds standbys that send the same series as a promoted source, as far as they are listed: they may
    /// follow it before they are placed. Returns those that are in another seat than the one that needs them
    /// now, with that.
    pub fn find_likely_replicas(&mut self, now: Millis) -> Vec<(usize, usize)> {
        let mut elsewhere = Vec::new();
        let is_open =
            |it: &Member| !it.is_promoted && !it.source.is_placed() && !it.list.is_empty();
        if !self.members.iter().any(is_open) {
            return elsewhere;
        }
        self.members.iter_mut().for_each(|member| member.list.finish());
        for seat in 0..self.seats.len() {
            let (promoted, is_silent) = (self.list_of(seat, now), self.is_silent(seat, now));
            let is_held_up = self.is_held_up(seat, now);
            for (place, standby) in self.members.iter().enumerate().filter(|it| is_open(it.1)) {
                let likeness =
                    promoted.map(|it| standby.list.likeness(it, self.has_replica_labels));
                let percent = likeness.map(|likeness| match is_held_up {
                    true => likeness.coverage_percent()[1],
                    false => likeness.percent(),
                });
                if !standby.source.awaits_place(true) {
                    // Its first series may have been those that all shards send.
                    if standby.seat == seat && percent.is_some_and(|it| it < REPLICA_PERCENT_MIN) {
                        standby.source.on_place_lost();
                    }
                    continue;
                }
                let is_likely = match percent {
                    Some(percent) => percent >= JOINED_PERCENT_MIN,
                    // Another process or node has promoted it, or its requests wait. Most groups have one seat
                    // only.
                    None => {
                        self.seats.len() == 1
                            && !self.has_placed(seat)
                            && !self.is_refused(seat, now)
                    }
                };
                if is_likely && standby.seat == seat {
                    standby.source.on_likely_replica();
                } else if is_likely && is_silent {
                    standby.source.on_likely_replica();
                    elsewhere.push((place, seat));
                }
            }
        }
        elsewhere
    }

    /// True if the promoted source of a seat was listed before. It is silent if it has no series now.
    fn has_placed(&self, seat: usize) -> bool {
        let mut promoted = self.members.iter().filter(|it| it.is_promoted && it.seat == seat);
        promoted.any(|it| it.source.is_placed())
    }

    /// True while the promoted source of a seat tries a request again and again, as when its endpoint is down.
    fn is_refused(&self, seat: usize, now: Millis) -> bool {
        let mut promoted = self.members.iter().filter(|it| it.is_promoted && it.seat == seat);
        let is_steady = self.seats[seat].group.view().stage == HandoverStage::Steady;
        is_steady && promoted.any(|it| it.refused_at == Some(now) && !it.source.is_lost(now))
    }

    /// True if the promoted source of a seat lives, but refusals have kept most of its series back. The few that
    /// are listed may be those that all shards send.
    fn is_held_up(&self, seat: usize, now: Millis) -> bool {
        let mut promoted = self.members.iter().filter(|it| it.is_promoted && it.seat == seat);
        promoted.any(|it| it.was_refused() && !it.source.is_lost(now)) && !self.is_known(seat, now)
    }

    /// True if a seat is vacant, or about to be.
    fn is_silent(&self, seat: usize, now: Millis) -> bool {
        let promoted = self.members.iter().find(|it| it.is_promoted && it.seat == seat);
        promoted.is_none_or(|it| {
            let lost_after = it.source.lost_after().unwrap_or(Millis(u64::MAX));
            it.source.presence().silence(now).times(2) >= lost_after
        })
    }

    /// The place of a standby whose series are known. `None`: something may still change it, or a
    /// hand-over begins.
    pub fn find_place(&mut self, member: usize, now: Millis) -> Option<Placement> {
        self.members[member].listed_at.get_or_insert(now);
        let (placement, is_sure) = self.judge_place(member, now)?;
        let standby = &self.members[member];
        let waits =
            self.awaits_promoted(standby.seat, standby, now) || self.awaits_successor(standby);
        (is_sure || !waits).then_some(placement)
    }

    /// True if the promoted source of a standby's seat has no list, and the standby may follow it. The standby is
    /// compared with the source that does.
    fn awaits_successor(&self, standby: &Member) -> bool {
        let Member { seat, source, .. } = standby;
        let mut promoted = self.members.iter().filter(|it| it.is_promoted && it.seat == *seat);
        promoted.any(|it| it.list.is_empty() && !it.source.is_placed())
            && self.seats[*seat].group.view().promoted.is_some()
            && !source.awaits_place(true)
    }

    /// The place of a standby of which new series come to the end, such as a backfill, by those that were
    /// listed until now. `None`: a hand-over has begun.
    pub fn find_last_place(&mut self, member: usize, now: Millis) -> Option<Placement> {
        self.judge_place(member, now).map(|(placement, _)| placement)
    }

    /// The second value tells whether more series could not change it.
    fn judge_place(&mut self, member: usize, now: Millis) -> Option<(Placement, bool)> {
        // A replica has sent as much in the same time, so the promoted ones need not be finished.
        self.members.iter_mut().for_each(|member| member.list.finish());
        let Member { seat: own, list, .. } = &self.members[member];
        let promoted = self.seats[*own].group.view().promoted;
        let placement = census::place(list, *own, &self.promoted(now), self.has_replica_labels);
        let placement = match placement {
            // Nothing is known of its source, which another process or node has promoted.
            Placement::Vacant if promoted.is_some() => {
                Placement::Replica(*own, Likeness::default())
            }
            placement => placement,
        };
        let (is_sure, to) = match &placement {
            Placement::Replica(to, likeness) => {
                // The first few series of the promoted source may be those that all shards send.
                let percent = if self.is_known(*to, now) {
                    likeness.percent()
                } else {
                    likeness.coverage_percent()[1]
                };
                (percent >= JOINED_PERCENT_MIN, *to)
            }
            Placement::Vacant | Placement::NewSeat => (false, *own),
        };
        (self.is_steady(*own) && self.is_steady(to)).then_some((placement, is_sure))
    }

    /// True for a source that has its place, unless all series of the promoted one there are known.
    pub fn must_stay(&self, member: usize, now: Millis) -> bool {
        let Member { seat, source, .. } = &self.members[member];
        source.is_placed() && !self.is_known(*seat, now)
    }

    /// True if all series of a source are listed, or it sends no more. One that is gone waits for the
    /// others of its seat: a live replica goes on where it has ended. If it has a place, it keeps that: what
    /// is still held of it may be the few series that its replicas don't send.
    pub fn is_listed(&self, member: usize, now: Millis) -> bool {
        let member = &self.members[member];
        // The few requests of one that has ended early tell little: it may be back.
        let may_be_back = member.source.presence().silence(now) < GONE_AWAITED_MAX;
        let is_open = |it: &Member| {
            it.seat == member.seat
                && (may_be_back || !it.is_finished)
                && !it.source.is_placed()
                && !it.source.is_lost(now)
        };
        match member.source.is_lost(now) {
            true if member.is_promoted => true,
            true => !member.source.is_placed() && !self.members.iter().any(is_open),
            false => member.list.is_complete(now),
        }
    }

    /// Ends the census if all are listed that can be, and no hand-over begins. The lists of sources that are
    /// gone are dropped then: they have a part of the series.
    pub fn try_end(&mut self, now: Millis) -> bool {
        let is_over = self.is_over(now);
        if is_over {
            let is_gone = |it: &&mut Member| !it.is_finished && it.is_gone(now);
            self.members.iter_mut().filter(is_gone).for_each(|it| it.list = SeriesList::new(now));
        }
        is_over
    }

    fn is_over(&self, now: Millis) -> bool {
        self.members.iter().all(|member| member.is_finished || member.is_gone(now))
            && (0..self.seats.len()).all(|seat| self.is_steady(seat))
    }

    /// False while a hand-over of a seat replays what is held, but for one to a source that this census
    /// has placed.
    fn is_steady(&self, seat: usize) -> bool {
        let Seat { group, is_filled, .. } = &self.seats[seat];
        *is_filled || group.view().closed_plan().is_none()
    }

    /// A source, and those without a place that send the same series, as far as they are listed.
    pub fn replicas(&self, member: usize) -> Vec<usize> {
        let (seat, list) = (self.members[member].seat, &self.members[member].list);
        let promoted = self.members.iter().find(|it| it.is_promoted && it.seat == seat);
        let is_replica = |it: &Member| {
            let known = if it.list.is_empty() { &it.list_before } else { &it.list };
            let likeness = |list| known.likeness(list, self.has_replica_labels).percent();
            // A few series that all sources send tell nothing.
            it.seat == seat
                && !it.is_promoted
                && !it.source.is_placed()
                && likeness(list) >= JOINED_PERCENT_MIN
                && promoted.is_none_or(|promoted| likeness(&promoted.list) < likeness(list))
        };
        let all = 0..self.members.len();
        all.filter(|it| *it == member || is_replica(&self.members[*it])).collect()
    }

    /// True as long as a seat's promoted source may still have to send the series that a standby has sent:
    /// it may scrape less often or at another time, or its endpoint be down.
    fn awaits_promoted(&self, seat: usize, standby: &Member, now: Millis) -> bool {
        let promoted = self.members.iter().find(|it| it.is_promoted && it.seat == seat);
        let Some(promoted) = promoted.filter(|_| !self.is_known(seat, now)) else { return false };
        // It has had twice the time that the standby took, and a round at least.
        let listed_at = standby.listed_at.unwrap_or(now);
        let free_since = listed_at.max(promoted.refused_at.unwrap_or_default());
        let took = listed_at.since(standby.list.began()).max(standby.list.round());
        let is_over = now.since(free_since) >= took;
        (promoted.list.is_empty() || !is_over) && !promoted.source.is_lost(now)
    }

    /// True if all series of a seat's promoted source are known.
    fn is_known(&self, seat: usize, now: Millis) -> bool {
        let mut promoted = self.members.iter().filter(|it| it.is_promoted && it.seat == seat);
        promoted.any(|it| it.list.is_complete(now)) || self.sketch_of(seat).is_some()
    }

    /// Sources that have far fewer series than a replica. All are compared with the one that has the most:
    /// else two that lack the same would take turns. So would two that have half of their series in common,
    /// if that alone counted: a few series more or less would make the other one the better.
    pub fn lacking(&self, coverage_min: usize) -> Vec<SourceId> {
        let mut lacking = Vec::new();
        for seat in 0..self.seats.len() {
            let of_seat = self.members.iter().filter(|member| member.seat == seat);
            let listed = || of_seat.clone().filter(|it| !it.list.is_empty() && !it.was_behind);
            let Some(most) = listed().max_by_key(|member| member.list.series()) else { continue };
            let lacks = |it: &&Member| {
                let likeness = it.list.likeness(&most.list, self.has_replica_labels);
                let [series, of_most] = likeness.series;
                likeness.coverage_percent()[0] < coverage_min
                    && series * 100 < of_most * coverage_min
            };
            lacking.extend(listed().filter(lacks).map(|member| member.source.id));
        }
        lacking
    }

    /// The first census of a promoted source tells nothing of those that had their place there before, and
    /// are gone.
    pub fn displace_absent(&self) {
        for promoted in self.members.iter().filter(|it| it.is_promoted && !it.source.is_placed()) {
            for source in &self.seats[promoted.seat].group.sources().all {
                let mut listed = self.members.iter().filter(|it| !it.list.is_empty());
                if !listed.any(|it| it.source.id == source.id) {
                    source.on_place_lost();
                }
            }
        }
    }

    /// True if a source of this name has a place in the group, listed or not.
    pub fn knows(&self, name: &str) -> bool {
        let mut seats = self.seats.iter();
        seats.any(|it| it.group.sources().all.iter().any(|it| *it.name_without_port == *name))
    }

    pub fn unfinished(&mut self, source: SourceId) -> Option<&mut Member> {
        self.members.iter_mut().find(|it| it.source.id == source && !it.is_finished)
    }

    pub fn series_listed(&self) -> usize {
        self.members.iter().map(|member| member.list.listed()).sum()
    }

    /// The series of each seat's promoted source.
    pub fn promoted(&self, now: Millis) -> Vec<SeatList<'_>> {
        let of = |seat| Some(SeatList { seat, list: self.list_of(seat, now)? });
        (0..self.seats.len()).filter_map(of).collect()
    }

    /// `None` as well if the seat was vacant, and has got a source that may be none of its own.
    fn sketch_of(&self, seat: usize) -> Option<&SeriesList> {
        let mut promoted = self.members.iter().filter(|it| it.is_promoted && it.seat == seat);
        let is_new = promoted.any(|it| !it.source.is_placed());
        self.seats[seat].sketch.as_deref().filter(|_| !is_new)
    }

    fn list_of(&self, seat: usize, now: Millis) -> Option<&SeriesList> {
        let promoted = self.members.iter().find(|it| it.is_promoted && it.seat == seat);
        let listed = promoted.map(|it| &it.list).filter(|list| !list.is_empty());
        let sketch = self.sketch_of(seat);
        match listed.is_some_and(|list| list.is_complete(now)) {
            true => listed,
            false => sketch.or(listed),
        }
    }
}

impl Member {
    /// True if the source has ended before it had sent all of its series. A seat of its own may be wrong.
    pub fn is_doubtful(&self, now: Millis) -> bool {
        self.is_promoted && !self.list.is_complete(now) && self.source.is_lost(now)
    }

    pub fn was_refused(&self) -> bool {
        self.refused_at.is_some()
    }

    /// True for a standby that is lost, and whose place needs no list, or that has none.
    fn is_gone(&self, now: Millis) -> bool {
        self.source.is_lost(now)
            && (self.list.is_empty() || self.source.is_placed() && !self.is_promoted)
    }

    /// Its place can't be told: it stays where it is.
    pub fn give_up(&mut self) {
        self.source.on_placed();
        self.finish();
    }

    pub fn reopen(&mut self) {
        self.is_finished = false;
        self.source.set_being_listed(true);
    }

    pub fn finish(&mut self) {
        self.list.finish();
        (self.is_finished, self.awaits_comparison) = (true, false);
        self.source.set_being_listed(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::group_state::GroupRegistry;
    use crate::election::group_view::Event;
    use crate::election::source::{GroupName, SourceName, Weight};
    use crate::wire::remote_write::hashed_series::HashedSeries;
    use crate::wire::remote_write::series_labels::{Label, NewestPoint};

    fn list_targets(member: &mut Member, targets: std::ops::Range<u32>, at_ms: i64) {
        for target in targets {
            let instance = target.to_string();
            let labels: [Label<'_>; 1] = [(b"instance", instance.as_bytes())];
            member
                .list
                .on_series(&HashedSeries::of(&labels), NewestPoint { at_ms, is_stale: false });
        }
    }

    /// A promoted source and a standby with these lists, heard until the second 19 and 1. Both are placed, or
    /// none is.
    fn census(are_placed: bool) -> (GroupCensus, Millis) {
        let groups = GroupRegistry::new(1, 10);
        let [(group, promoted), (_, standby)] = [b"a", b"b"].map(|name| {
            let name = SourceName::Named((*name).into());
            let address = std::net::SocketAddr::from(([10, 0, 0, 1], 1));
            let attached = groups.attach(&GroupName::default(), &name, Weight(0), address);
            attached.expect("there is room")
        });
        for source in [&promoted, &standby] {
            source.on_remote_write();
            source.set_lost_after(Some(Millis(5_000)));
            source.on_heard(0, Millis(1_000));
            if are_placed {
                source.on_placed();
            }
        }
        group.on_event(Event::Heard(promoted.heard()), Millis(0)).expect("the seat is vacant");
        let mut census = GroupCensus {
            seats: vec![Seat { group, sketch: None, is_filled: false }],
            members: Vec::new(),
            began: Millis(1_000),
            has_replica_labels: false,
        };
        census.join_newcomers(Millis(1_000), UnixMillis(1_000));
        assert!(census.is_valid());
        for second in 1..20 {
            promoted.on_heard(0, Millis(second * 1_000));
            list_targets(&mut census.members[0], 0..6, second as i64 * 1_000);
        }
        list_targets(&mut census.members[1], 6..9, 1_000);
        (census, Millis(20_000))
    }

    /// All targets of the promoted source are the standby's too, but nothing of those is held any more.
    #[test]
    fn a_standby_that_is_gone_keeps_its_place_whatever_is_held_of_it() {
        let (mut census, now) = census(true);
        assert!(census.is_listed(0, now) && !census.is_listed(1, now));
        assert!(!census.try_end(now));
        census.members[0].finish();
        assert!(census.try_end(now));
        assert_eq!(census.lacking(80), [], "a part of its series tells nothing");
        assert!(census.members[1].list.is_empty());
    }

    #[test]
    fn a_source_lacks_series_if_a_replica_has_far_more_and_not_if_it_has_others() {
        for (series, lacks) in [(3..10, false), (0..10, true)] {
            let (mut census, _) = census(true);
            list_targets(&mut census.members[1], series, 1_000);
            for member in &mut census.members {
                member.was_behind = false;
                member.list.finish();
            }
            let expected = lacks.then_some(census.members[0].source.id);
            assert_eq!(census.lacking(80), Vec::from_iter(expected));
        }
    }

    #[test]
    fn a_source_that_is_gone_is_awaited_for_some_minutes() {
        let (mut census, now) = census(false);
        census.members[0].finish();
        assert!(!census.is_listed(1, now), "it may be back");
        let later = now.after(GONE_AWAITED_MAX);
        census.members[0].source.on_heard(0, later);
        assert!(census.is_listed(1, later));
    }
}
