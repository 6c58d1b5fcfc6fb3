//! Lists the series of a group's sources, and moves those that are no replicas to seats of their own.
//!
//! A census begins when a group has a standby whose place is not known, when a source begins to send
//! more or less than before, and now and then. Each source is listed until all of its series have come
//! twice, and placed then. What is held of a new source until then is not released: it goes out when the
//! source turns out to be nobody's replica.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::{Arc, Weak};

use crossbeam::channel::Sender;

use crate::base::limits::{LIST_SPAN_MAX, LISTED_PATIENCE_MAX, LISTED_TOGETHER_MAX};
use crate::base::time::{Millis, UnixMillis};
use crate::election::census::{self, Placement};
use crate::election::group_state::{GroupRegistry, GroupState};
use crate::election::group_view::{Event, NodeRole};
use crate::election::replica_notes::ReplicaNote;
use crate::election::series_list::SeriesList;
use crate::election::source::{GroupId, GroupName, Payload, SourceId, SourceName};
use crate::election::source_state::SourceState;
use crate::election::thread_settings::ThreadSettings;
use crate::handover::io::census_schedule::{CensusSchedule, Finding};
use crate::handover::io::group_census::{GroupCensus, Member, Seat};
use crate::handover::io::lone_sources::LoneSources;
use crate::handover::io::messages::{self, CoordinatorToCore, CoreMailbox, CoreToCoordinator};
use crate::runtime::log::Log;

pub struct CensusTaker {
    groups: Arc<GroupRegistry>,
    cores: Vec<Arc<CoreMailbox>>,
    coordinator: Sender<CoreToCoordinator>,
    log: Log,
    running: HashMap<GroupName, GroupCensus>,
    schedules: HashMap<GroupName, CensusSchedule>,
    /// Series of each seat's promoted source, of groups that have several seats.
    sketches: HashMap<GroupId, Arc<SeriesList>>,
    /// Standbys that were taken for replicas by a part of their series, because they had ended.
    placed_early: Vec<Weak<SourceState>>,
    looked: Millis,
    lone_sources: LoneSources,
}

/// See [`LISTED_TOGETHER_MAX`].
#[derive(Clone, Copy)]
struct ListRoom {
    for_census: bool,
    for_lone_source: bool,
}

impl CensusTaker {
    pub fn new(
        groups: Arc<GroupRegistry>,
        cores: Vec<Arc<CoreMailbox>>,
        coordinator: Sender<CoreToCoordinator>,
        log: Log,
    ) -> CensusTaker {
        CensusTaker {
            groups,
            cores,
            coordinator,
            log,
            running: HashMap::new(),
            schedules: HashMap::new(),
            sketches: HashMap::new(),
            placed_early: Vec::new(),
            looked: Millis(0),
            lone_sources: LoneSources::default(),
        }
    }

    /// A request of a source has come. Returns the list for its series, if they are wanted.
    pub fn on_request(&mut self, group: &GroupState, source: SourceId) -> Option<&mut SeriesList> {
        let name = group.seat_of.as_ref().unwrap_or(&group.name);
        let list = match self.running.get_mut(name) {
            Some(census) => {
                let member = census.unfinished(source)?;
                member.list.set_retried(member.is_promoted && member.source.presence().refused);
                &mut member.list
            }
            None => self.lone_sources.list_of(name, source)?,
        };
        list.on_request(self.looked).then_some(list)
    }

    /// That request can't be read. If none could, nobody can be compared with its source.
    pub fn on_unreadable(&mut self, group: &GroupState, source: SourceId) {
        if let Some(census) = self.running.get_mut(group.seat_of.as_ref().unwrap_or(&group.name))
            && let Some(member) = census.unfinished(source).filter(|it| it.list.is_empty())
        {
            let seat = member.seat;
            census.members.iter_mut().filter(|it| it.seat == seat).for_each(Member::give_up);
        }
    }

    /// Begins censuses that are due, and places the sources that are listed. To be called often: most
    /// calls do nothing.
    pub fn on_look(&mut self, now: Millis, unix_now: UnixMillis, settings: &ThreadSettings) {
        if now.since(self.looked) < settings.tick {
            return;
        }
        self.looked = now;
        self.displace_returned(now);
        let groups = self.groups.all();
        self.schedules.retain(|name, _| groups.contains_key(name));
        self.lone_sources.retain(|name| groups.contains_key(name));
        if !self.sketches.is_empty() {
            // Nobody comes back to a seat whose sources are forgotten.
            let is_used =
                |id| groups.values().any(|it| it.id == id && !it.sources().all.is_empty());
            self.sketches.retain(|id, _| is_used(*id));
        }
        let listed: usize = self.running.values().map(GroupCensus::series_listed).sum();
        let room = ListRoom {
            for_census: listed < LISTED_TOGETHER_MAX,
            for_lone_source: listed + self.lone_sources.series_listed() < LISTED_TOGETHER_MAX,
        };
        for group in groups.values().filter(|group| group.seat_of.is_none()) {
            if let Some(census) = self.begin(group, room, (now, unix_now), settings) {
                self.running.insert(group.name.clone(), census);
            }
        }
        drop(groups);
        for (name, mut census) in std::mem::take(&mut self.running) {
            let group = &census.seats[0].group;
            if group.view().role == NodeRole::LeaderUnknown && !group.is_forgotten() {
                // It goes on if this node leads again: a source may have ended that was listed.
                census.began = now;
                self.running.insert(name, census);
                continue;
            }
            census.drop_forgotten_seats();
            let known = census.members.len();
            census.join_newcomers(now, unix_now);
            self.list_kept(&census, known);
            if !census.is_valid() || census.has_replica_labels != settings.has_replica_labels {
                self.schedules.entry(name).or_default().repeat();
                continue;
            }
            for (place, seat) in census.find_likely_replicas(now) {
                self.move_member(&mut census, place, seat);
            }
            self.place_listed(&mut census, now);
            let is_late = now.since(census.began) >= LIST_SPAN_MAX;
            if census.try_end(now) || is_late && self.place_unlisted(&mut census, now) {
                let finding = self.conclude(&mut census, now, settings);
                let has_notes = !census.seats[0].group.replica_notes().is_empty();
                self.schedules.entry(name).or_default().on_end(now, finding, has_notes);
            } else {
                self.running.insert(name, census);
            }
        }
    }

    /// Begins a census if one is due, and more series can be listed. To be called at each tick.
    fn begin(
        &mut self,
        group: &Arc<GroupState>,
        room: ListRoom,
        (now, unix_now): (Millis, UnixMillis),
        settings: &ThreadSettings,
    ) -> Option<GroupCensus> {
        let sources = group.sources();
        if group.view().role != NodeRole::Leader {
            self.lone_sources.forget(&group.name);
            return None;
        }
        // A connection carries whatever its sender gives it.
        let is_connection = |it: &SourceName| matches!(it, SourceName::Connection(..));
        let promoted = group.view().promoted;
        if sources.all.iter().any(|it| is_connection(&it.name))
            || promoted.is_some_and(|promoted| promoted.payload != Payload::RemoteWrite)
        {
            sources.all.iter().for_each(|source| source.on_placed());
            self.lone_sources.forget(&group.name);
            return None;
        }
        let mut seats = vec![group.clone()];
        if !group.seats.is_empty() {
            let groups = self.groups.all();
            seats.extend(group.seats.groups().iter().filter_map(|it| groups.get(it).cloned()));
        }
        let is_promoted = |it: &Arc<SourceState>| promoted.is_some_and(|at| at.source == it.id);
        if seats.len() == 1 && promoted.is_some() && !sources.all.iter().any(is_promoted) {
            // Another process or node has promoted it, and it was not heard here.
            sources.all.iter().for_each(|source| source.on_likely_replica());
        }
        match sources.all.iter().find(|source| is_promoted(source)) {
            Some(_) if self.running.contains_key(&group.name) => {}
            Some(source) => {
                self.lone_sources.look(group, source, room.for_lone_source, now, &self.log)
            }
            None => self.lone_sources.forget(&group.name),
        }
        if seats.len() == 1 && sources.all.len() < 2 {
            return None;
        }
        let schedule = self.schedules.entry(group.name.clone()).or_default();
        schedule.look(seats.iter().map(Arc::as_ref), now);
        // One that is gone can't be listed.
        let has_newcomer = |seat: &Arc<GroupState>| {
            let sources = seat.sources();
            sources.all.iter().any(|source| !source.is_placed() && !source.is_lost(now))
        };
        if !room.for_census
            || self.running.contains_key(&group.name)
            || !schedule.is_due(now) && !seats.iter().any(has_newcomer)
        {
            return None;
        }
        let sketch_of = |group: &GroupState| self.sketches.get(&group.id).cloned();
        let seat =
            |group: Arc<GroupState>| Seat { sketch: sketch_of(&group), group, is_filled: false };
        let mut census = GroupCensus {
            seats: seats.into_iter().map(seat).collect(),
            members: Vec::new(),
            began: now,
            has_replica_labels: settings.has_replica_labels,
        };
        census.join_newcomers(now, unix_now);
        if !census.is_valid() || census.members.len() < 2 {
            return None;
        }
        schedule.on_begin();
        self.lone_sources.interrupt(&group.name, now);
        self.list_kept(&census, 0);
        Some(census)
    }

    /// Lists what is kept of the members from a place on: a source may end before it sends more.
    fn list_kept(&self, census: &GroupCensus, from: usize) {
        for member in &census.members[from..] {
            let group = &census.seats[member.seat].group;
            for core in &self.cores {
                core.send(CoordinatorToCore::List(group.clone(), member.source.id));
            }
        }
    }

    /// Has the sources that were placed early listed again, once they are back.
    fn displace_returned(&mut self, now: Millis) {
        self.placed_early.retain(|source| {
            let Some(source) = source.upgrade() else { return false };
            let is_gone = source.is_lost(now);
            if !is_gone {
                source.on_place_lost();
                for census in self.running.values_mut() {
                    census.members.retain(|it| it.source.id != source.id);
                }
            }
            is_gone
        });
    }

    /// Places the standbys whose series are known.
    fn place_listed(&mut self, census: &mut GroupCensus, now: Millis) {
        for place in 0..census.members.len() {
            let member = &census.members[place];
            if member.is_finished && !member.awaits_comparison || !census.is_listed(place, now) {
                continue;
            }
            if member.list.is_empty() {
                // It may be back.
                continue;
            }
            if member.is_promoted {
                census.members[place].finish();
            } else if census.must_stay(place, now) {
                census.members[place].finish();
                census.members[place].awaits_comparison = true;
            } else if let Some(placement) = census.find_place(place, now) {
                let member = &mut census.members[place];
                member.finish();
                if !member.list.is_complete(now) && matches!(placement, Placement::Replica(..)) {
                    self.placed_early.push(Arc::downgrade(&member.source));
                }
                self.settle(census, place, placement);
            }
        }
    }

    /// Places the standbys that have not sent all of their series after the longest time: a backfill sends each
    /// only once. The others are compared without them. One that has come lately may be a replica of which only
    /// a few series were sent: the next census tells. False: a hand-over has begun.
    fn place_unlisted(&self, census: &mut GroupCensus, now: Millis) -> bool {
        let is_new = |it: &Member| {
            !it.is_promoted
                && !it.source.is_placed()
                && now.since(it.list.began()) < LISTED_PATIENCE_MAX
        };
        for place in 0..census.members.len() {
            let member = &census.members[place];
            let has_place = member.is_promoted || member.source.is_placed();
            if member.is_finished || has_place || member.list.is_empty() || is_new(member) {
                continue;
            }
            let Some(placement) = census.find_last_place(place, now) else { return false };
            census.members[place].finish();
            self.settle(census, place, placement);
        }
        for member in &mut census.members {
            if !is_new(member) {
                member.source.on_placed();
            }
            if !member.list.is_complete(now) {
                member.list = SeriesList::new(now);
            }
        }
        true
    }

    fn settle(&self, census: &mut GroupCensus, place: usize, placement: Placement) {
        match placement {
            Placement::Replica(seat, _) => {
                self.move_member(census, place, seat);
                let member = &mut census.members[place];
                match member.seat == seat {
                    true => member.source.on_placed(),
                    // That seat has just been forgotten.
                    false => member.reopen(),
                }
            }
            Placement::Vacant => self.fill_seat(census, place, census.members[place].seat),
            Placement::NewSeat => self.fill_new_seat(census, place),
        }
    }

    fn fill_new_seat(&self, census: &mut GroupCensus, place: usize) {
        let Ok(group) = self.groups.open_seat(&census.seats[0].group, NodeRole::Leader) else {
            let source = &census.members[place].source;
            source.on_placed();
            return self.log.warn(&format!(
                "source '{}' sends other series than the promoted one, and there is no room for a group of its \
                 own: it is not stored",
                source.name_without_port.escape_debug()
            ));
        };
        census.seats.push(Seat { group, sketch: None, is_filled: false });
        self.fill_seat(census, place, census.seats.len() - 1);
    }

    /// Gives a vacant seat to a source and all its replicas, as far as they are known. The heaviest live
    /// one is promoted, or the first if one has a backlog, and all that is held of any of them goes out.
    fn fill_seat(&self, census: &mut GroupCensus, place: usize, seat: usize) {
        census.seats[seat].is_filled = true;
        let mut all = census.replicas(place);
        for place in &all {
            self.move_member(census, *place, seat);
            census.members[*place].source.on_placed();
        }
        // A source that was refused still has a backlog, which one that came later would cover. The election
        // promotes the heavier one when that is delivered.
        let has_backlog = all.iter().any(|place| census.members[*place].was_refused());
        // Among equals, the one that came first.
        all.sort_by_key(|place| {
            let source = &census.members[*place].source;
            let weight = (!has_backlog).then_some(source.heard().weight);
            (source.presence().connected, weight, Reverse(source.id))
        });
        let Some(promoted) = all.last() else { return };
        census.members[*promoted].is_promoted = true;
        let event = Event::Heard(census.members[*promoted].source.heard());
        self.publish(&census.seats[seat].group, event);
    }

    /// Compares all sources when each is listed.
    fn conclude(
        &mut self,
        census: &mut GroupCensus,
        now: Millis,
        settings: &ThreadSettings,
    ) -> Finding {
        // First of all: a seat may have a promoted source with other series than its last sketch.
        self.keep_sketches(census, now);
        let joined = census::find_joined(&census.promoted(now), census.has_replica_labels);
        if let Some((seat, to)) = joined {
            self.join_seats(census, seat, to);
            return Finding::Unconfirmed;
        }
        let mut notes = Vec::new();
        let listed = || census.members.iter().filter(|member| !member.list.is_empty());
        for standby in listed().filter(|member| !member.is_promoted && !member.was_behind) {
            let is_promoted = |it: &&Member| it.is_promoted && it.seat == standby.seat;
            let Some(promoted) = listed().find(is_promoted) else { continue };
            let likeness = standby.list.likeness(&promoted.list, census.has_replica_labels);
            let example = || standby.list.example_beyond(&promoted.list, census.has_replica_labels);
            let names = [&standby, &promoted].map(|it| &it.source.name);
            notes.extend(ReplicaNote::of(names, &likeness, example));
        }
        // Two proxies in front may each carry the data of both replicas.
        notes.extend(listed().filter_map(|it| ReplicaNote::of_one(&it.source.name, &it.list)));
        let lacking = census.lacking(settings.coverage_min);
        let group = &census.seats[0].group;
        for note in notes.iter().filter(|note| !group.replica_notes().contains(note)) {
            self.log.warn(&note.to_string());
        }
        // The notes on a pair stay until both are listed again, or one is forgotten.
        let is_listed =
            |name: &str| listed().any(|it| !it.was_behind && *it.source.name_without_port == *name);
        let is_known = |name: &str| census.knows(name);
        // That a source is several senders takes more rounds to tell.
        let is_of_one = |note: &ReplicaNote| {
            listed().any(|it| note.is_about(&it.source.name) && !it.list.has_rounds())
        };
        let is_kept = |note: &&ReplicaNote| {
            let sources = note.sources();
            (!sources.into_iter().all(is_listed) || is_of_one(note))
                && sources.into_iter().all(is_known)
        };
        for note in group.replica_notes().iter().filter(is_kept) {
            if !notes.contains(note) {
                notes.push(note.clone());
            }
        }
        group.set_replica_notes(notes);
        census.displace_absent();
        // A source that has sent nothing meanwhile stays as it is.
        let mut finding = match listed().any(|it| {
            !it.source.is_placed() || it.source.lacks_series() != lacking.contains(&it.source.id)
        }) {
            true => Finding::Something,
            false => Finding::Nothing,
        };
        for member in listed() {
            let source = &member.source;
            match member.is_doubtful(now) {
                true => source.on_place_lost(),
                false => source.on_placed(),
            }
            if source.on_census(lacking.contains(&source.id)) {
                finding = Finding::Unconfirmed;
            }
        }
        finding
    }

    /// By these, a newcomer is known as a replica of a source that is silent at that time.
    fn keep_sketches(&mut self, census: &GroupCensus, now: Millis) {
        let promoted =
            census.members.iter().filter(|it| it.is_promoted && it.list.is_complete(now));
        for promoted in promoted.filter(|_| census.seats.len() > 1) {
            let seat = census.seats[promoted.seat].group.id;
            self.sketches.insert(seat, Arc::new(promoted.list.sketch()));
        }
    }

    /// Moves all sources of a seat to another, whose replicas they are.
    fn join_seats(&self, census: &mut GroupCensus, seat: usize, to: usize) {
        let promoted = census.members.iter().find(|it| it.is_promoted && it.seat == seat);
        let Some(at) = promoted.map(|promoted| promoted.source.id) else { return };
        let event = Event::SilenceChecked { at, lost_after: Millis(0), successor: None };
        self.publish(&census.seats[seat].group, event);
        for place in 0..census.members.len() {
            if census.members[place].seat == seat {
                self.move_member(census, place, to);
            }
        }
    }

    /// Gives a source its place in another seat, with all that is held of it.
    fn move_member(&self, census: &mut GroupCensus, place: usize, seat: usize) {
        let member = &mut census.members[place];
        let (from, to) = (&census.seats[member.seat].group, &census.seats[seat].group);
        if member.seat == seat
            || !messages::move_source(&self.groups, &self.cores, &member.source, [from, to])
        {
            return;
        }
        let text = |name: &[u8]| String::from_utf8_lossy(name).escape_debug().to_string();
        self.log.info(&format!(
            "source '{}' sends other series than the promoted one of group '{}': it has a seat in group \
             '{}'",
            member.source.name_without_port.escape_debug(),
            text(&from.name.group),
            text(&to.name.group)
        ));
        (member.seat, member.is_promoted) = (seat, false);
    }

    fn publish(&self, group: &Arc<GroupState>, event: Event) {
        messages::publish(&self.groups, &self.log, &self.coordinator, group, event, Millis(0));
        self.cores.iter().for_each(|core| core.wake());
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;
    use crate::election::source::Weight;
    use crate::runtime::log::{Format, Level};
    use crate::wire::remote_write::hashed_series::HashedSeries;
    use crate::wire::remote_write::series_labels::{Label, NewestPoint};

    /// Lists a request with one sample of each target.
    fn scrape(list: Option<&mut SeriesList>, targets: std::ops::Range<u64>, second: u64) {
        let Some(list) = list else { return };
        for target in targets.map(|it| it.to_string()) {
            let labels: [Label<'_>; 2] = [(b"__name__", b"up"), (b"instance", target.as_bytes())];
            list.on_series(
                &HashedSeries::of(&labels),
                NewestPoint { at_ms: second as i64 * 1_000, is_stale: false },
            );
        }
    }

    /// Sources with these names, which push to one group.
    fn sources<const N: usize>(names: [&str; N]) -> (CensusTaker, [Arc<SourceState>; N]) {
        let groups = Arc::new(GroupRegistry::new(1, 10));
        let (coordinator, _) = crossbeam::channel::unbounded();
        let log = Log::start(Level::Error, Format::Text).expect("a thread");
        let sources = names.map(|name| {
            let address = SocketAddr::from(([10, 0, 0, 1], 1));
            let name = SourceName::Named(name.as_bytes().into());
            let attached = groups.attach(&GroupName::default(), &name, Weight(0), address);
            let (_, source) = attached.expect("there is room");
            source.on_remote_write();
            source
        });
        (CensusTaker::new(groups, Vec::new(), coordinator, log), sources)
    }

    /// Has `a`, which is promoted, `b` and `c` send the targets that these functions give, every ten seconds.
    /// Returns the groups after so many.
    fn groups_after(
        seconds: u64,
        targets: [fn(u64) -> std::ops::Range<u64>; 3],
    ) -> Vec<Arc<GroupState>> {
        let (mut taker, sources) = sources(["a", "b", "c"]);
        let groups = taker.groups.clone();
        let group = groups.group(&GroupName::default()).expect("it is there");
        for source in &sources {
            group.on_event(Event::Heard(source.heard()), Millis(0));
        }
        for second in (10..seconds).step_by(10) {
            let now = Millis(second * 1_000);
            for (source, targets) in sources.iter().zip(targets) {
                let at = UnixMillis(now.0 as i64);
                source.on_heard(0, now);
                source.on_samples(0, (at, at), None);
                scrape(taker.on_request(&group, source.id), targets(second), second);
            }
            taker.on_look(now, UnixMillis(now.0 as i64), &ThreadSettings::default());
        }
        let mut all: Vec<Arc<GroupState>> = groups.all().values().cloned().collect();
        all.sort_by(|one, next| one.name.cmp(&next.name));
        all
    }

    fn promoted(groups: &[Arc<GroupState>]) -> Vec<String> {
        let promoted = |group: &Arc<GroupState>| group.source_name(group.view().promoted?.source);
        groups.iter().filter_map(promoted).map(|name| name.to_string()).collect()
    }

    #[test]
    fn a_backfill_that_sends_each_series_once_has_a_seat_of_its_own_at_last() {
        let targets = [|_| 0..6, |_| 0..6, |second| second..second + 1];
        assert_eq!(promoted(&groups_after(1_400, targets)), ["a"]);
        assert_eq!(promoted(&groups_after(1_600, targets)), ["a", "c"]);
    }

    #[test]
    fn a_replica_that_becomes_a_shard_gets_a_seat_though_it_is_listed_sooner_than_the_promoted_source()
     {
        let slow = |second| if second % 60 == 0 { 0..6 } else { 0..0 };
        let changed = |second| if second < 300 { 0..6 } else { 10..16 };
        assert_eq!(promoted(&groups_after(1_400, [slow, slow, changed])), ["a", "c"]);
    }

    #[test]
    fn a_backfill_does_not_hide_that_the_promoted_source_has_lost_its_targets() {
        let groups = groups_after(3_400, [|_| 0..2, |_| 0..6, |second| second..second + 1]);
        let sources = groups[0].sources();
        let lacking: Vec<String> = sources
            .all
            .iter()
            .filter(|it| it.lacks_series())
            .map(|it| it.name.to_string())
            .collect();
        assert_eq!(lacking, ["a"]);
    }

    #[test]
    fn two_senders_that_look_like_one_are_named_though_the_group_has_another_source() {
        let (mut taker, [shared, standby]) = sources(["a", "b"]);
        let group = taker.groups.group(&GroupName::default()).expect("it is there");
        let settings = ThreadSettings::default();
        for second in 1..1_200 {
            let now = Millis(second * 1_000);
            // Two servers share an address, and one has its own.
            for (source, phase) in [(&shared, 0), (&shared, 4), (&standby, 9)] {
                if second % 15 == phase {
                    source.on_heard(0, now);
                    if source.is_being_listed() || source.is_listed_alone() {
                        scrape(taker.on_request(&group, source.id), 0..10, second);
                    }
                }
            }
            if second == 15 {
                group.on_event(Event::Heard(shared.heard()), now).expect("the seat is vacant");
            }
            taker.on_look(now, UnixMillis(now.0 as i64), &settings);
        }
        let notes = group.replica_notes();
        assert!(notes.iter().any(|note| note.to_string().contains("twice")), "{notes:?}");
    }
}
