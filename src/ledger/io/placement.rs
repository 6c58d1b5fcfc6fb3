//! Moves each source to the [seat](crate::sender::seating) that its
//! [overlap](crate::ledger::state::overlap) with the others suggests, and warns about likely
//! misconfigurations.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::limits::{REPLICA_OVERLAP_PERCENT_MIN, SENDER_BATCH_WAIT_MAX};
use crate::base::time::Millis;
use crate::election::group_state::GroupState;
use crate::election::group_view::{Event, NodeRole};
use crate::election::io::publish::publish;
use crate::election::replica_notes::ReplicaNote;
use crate::election::source::{Certainty, Disproof, SourceId};
use crate::election::source_state::SourceState;
use crate::ledger::group_ledger::GroupLedger;
use crate::ledger::io::context::LedgerContext;
use crate::ledger::io::ranking::Ranking;
use crate::ledger::reports::shared_name::SharedName;
use crate::ledger::shard_series::ShardSeries;
use crate::ledger::state::label_watch::LabelWatch;
use crate::ledger::state::overlap::OverlapCount;
use crate::sender::seating::{self, Choice, Seated, Twins};
use crate::wire::remote_write::labels::LabelSet;
use crate::wire::remote_write::samples::Sample;

/// A replica sends an `up` or a common series within two batches, if it has any.
const RULER_KNOWN_AFTER: Millis = Millis(2 * SENDER_BATCH_WAIT_MAX.0);
/// The percentage of a standby's series that the promoted source may lack without a warning.
const MISSING_PERCENT_MAX: usize = 20;
/// The overlap counts in a row in which it must lack them. One failed scrape shows in two.
const MISSING_COUNTS_MIN: u32 = 3;
/// How long a per-replica counter stays in the status after its last sample: a few slow scrapes.
const OWN_COUNTER_SHOWN_FOR: Millis = Millis(300_000);
/// A warning is logged only if its source has had none for this long.
const LOGGED_AGAIN_AFTER: Millis = Millis(600_000);

/// Assigns sources to seats by the series that they share, and keeps the data for related warnings.
#[derive(Debug, Default)]
pub struct Placement {
    /// For each source, the last finished measurement of the series that it shares with others.
    overlap_counts: BTreeMap<SourceId, OverlapCount<SourceId>>,
    /// Newer measurements during which all of the source's requests were refused. These are used
    /// only to postpone moving a source to another seat.
    refused_overlap_counts: BTreeMap<SourceId, OverlapCount<SourceId>>,
    /// Since when each source's move has been waiting for the promoted source's running count.
    postponed_since: BTreeMap<SourceId, Millis>,
    pub twins: Twins,
    /// A series of each standby that the promoted source lacks.
    pub missing: BTreeMap<SourceId, LabelSet>,
    /// For each standby, the latest overlap counts in a row in which the promoted source lacked many.
    missing_streaks: BTreeMap<SourceId, u32>,
    /// For each source, an example of a per-replica counter, and when one was last seen.
    pub replica_local_counters: BTreeMap<SourceId, (String, Millis)>,
    /// The new sources that scrape, in the seat of a promoted source that does not, each with its
    /// arrival. `None`: the two have a series in common.
    behind_ruler: BTreeMap<SourceId, Option<Millis>>,
    pub shared_names: BTreeMap<SourceId, SharedName>,
    /// The sources for which a warning was logged, and when they last had one.
    warning_last_seen: BTreeMap<SourceId, Millis>,
}

impl Placement {
    /// Notes a new source that scrapes, while the promoted one scrapes nothing.
    pub fn on_request(
        &mut self,
        (id, samples): (SourceId, &[Sample]),
        (ranking, ledger): (&Ranking, &GroupLedger),
        now: Millis,
    ) {
        let Some(ruler) = ruler_before(id, ranking, ledger) else { return };
        let since = self.behind_ruler.entry(id).or_insert(Some(now));
        since.take_if(|_| samples.iter().any(|it| ledger.sends(ruler, it.series)));
    }

    /// Moves such sources into a seat of scrapers. An overlap count takes two rounds, and a ruler
    /// pushes too seldom to show sooner that it lacks their series. They stay together, as they may be
    /// replicas of each other, until their counts place them.
    pub fn part_from_ruler(
        &mut self,
        (group, ranking, ledger): (&Arc<GroupState>, &Ranking, &GroupLedger),
        context: &LedgerContext,
        now: Millis,
    ) -> Option<()> {
        self.behind_ruler.retain(|id, _| ruler_before(*id, ranking, ledger).is_some());
        let first = self.behind_ruler.values().flatten().min()?;
        // While the endpoints fail, a replica only repeats its first request.
        (now.since(*first) >= RULER_KNOWN_AFTER && !ledger.is_failing()).then_some(())?;
        let scrapes = |seat: &Arc<GroupState>| {
            seat.view().promoted.is_some_and(|it| ledger.scrapes(it.source))
        };
        let seat = context.groups.seats_of(group).into_iter().find(scrapes);
        let seat = seat.or_else(|| context.groups.open_seat(group, NodeRole::Leader).ok())?;
        let is_apart = |id| self.behind_ruler.get(&id).is_some_and(Option::is_some);
        let is_certain = |it: &SourceState| it.certainty() > Some(Certainty::Guessed);
        let mut moved = ranking.sources.iter().filter(|(_, it)| is_apart(it.id) && is_certain(it));
        moved.try_for_each(|(own, source)| move_source(source, [own, &seat], Move::Parts, context))
    }

    /// Returns when [`Placement::part_from_ruler`] may next move a source.
    pub fn next_parting(&self) -> Millis {
        let first = self.behind_ruler.values().flatten().min();
        first.map_or(Millis::NEVER, |it| it.after(RULER_KNOWN_AFTER))
    }

    /// Records a source's overlap count, and moves the source to the right seat if this node leads.
    pub fn on_overlap_count(
        &mut self,
        (id, mut overlap): (SourceId, OverlapCount<SourceId>),
        (group, ranking, ledger): (&Arc<GroupState>, &Ranking, &GroupLedger),
        context: &LedgerContext,
        now: Millis,
    ) {
        let Some((seat, source)) = ranking.find(id) else { return };
        if !overlap.has_taken {
            self.refused_overlap_counts.insert(id, overlap);
            return;
        }
        self.refused_overlap_counts.remove(&id);
        let alike = overlap.others_with(REPLICA_OVERLAP_PERCENT_MIN);
        let strangers = Vec::from_iter(alike.filter(|it| ledger.share_only_loopback(id, *it)));
        for other in &strangers {
            overlap.forget(*other);
            self.overlap_counts.entry(*other).and_modify(|it| it.forget(id));
            self.twins.part([id, *other]);
        }
        source.set_interval(overlap.shortest_interval());
        self.overlap_counts.insert(id, overlap);
        self.twins.on_seated(&ranking.seated);
        for other in ranking.seated.iter().map(|it| it.id).filter(|it| *it != id) {
            let percent = self.percent(id, other).min(self.percent(other, id));
            self.twins.on_count([id, other], percent, now);
        }
        let is_lacked =
            seat.view().promoted.is_some_and(|it| self.missing_percent(id, it.source).is_some());
        let streak = self.missing_streaks.entry(id).or_default();
        *streak = if is_lacked { streak.saturating_add(1) } else { 0 };
        if group.view().role != NodeRole::Leader {
            return;
        }
        let replicas = ranking.sources.iter().filter(|(it, _)| it.id == seat.id);
        let coverage_min = context.settings.load().coverage_min;
        let lacks = |other: SourceId| {
            let (has, is_had) = (self.percent(other, id), self.percent(id, other));
            has.is_some_and(|it| it < coverage_min)
                && is_had.is_some_and(|it| it >= coverage_min)
                && !self.is_behind(other, id)
                // After a new external label, the other one seems to send its old series for two more rounds.
                && self.overlap_counts.get(&other).is_some_and(|it| it.has_any_with(id))
                && ![id, other].into_iter().any(|it| ledger.is_newly_labelled(it))
                // A hand-over for a lack that is over gains nothing.
                && (!seat.view().is_promoted(id) || ledger.lacks_series_now(id, other))
        };
        let mut others =
            replicas.map(|(_, it)| it.id).filter(|it| *it != id && ranking.is_live(*it));
        source.on_overlap_count(others.any(lacks));
        // A promoted source that has not pushed to this process yet seems to share no series.
        let promoted = seat.view().promoted.and_then(|it| ranking.find(it.source));
        // A source that has just returned, or is being refused, may share series that the last
        // finished overlap count has missed. Such a source is not moved to another seat yet.
        // Only one running count is awaited: each may begin with the results of a rule that all shards have.
        let since = self.postponed_since.remove(&id).unwrap_or(now);
        let is_undecided = |other: SourceId| {
            let running = ledger.overlap(other).filter(|it| it.began <= since);
            let unfinished = running.iter().chain(self.refused_overlap_counts.get(&other));
            let so_far = unfinished.map(|it| it.percent_with(id)).max();
            self.shared_series_percent(id, other) < Some(REPLICA_OVERLAP_PERCENT_MIN)
                && so_far >= Some(REPLICA_OVERLAP_PERCENT_MIN)
                && !strangers.contains(&other)
        };
        // While the endpoints fail, a source retries its first requests, which show few series. A
        // replica's would at least be among this source's.
        let shares_any = |other: SourceId| {
            self.overlap_counts[&id].has_any_with(other)
                || ledger.overlap(other).is_some_and(|it| it.has_any_with(id))
        };
        let is_held_up = |other: SourceId| {
            ledger.is_failing() && !self.overlap_counts.contains_key(&other) && shares_any(other)
        };
        let can_compare = promoted.is_none_or(|(_, it)| {
            it.newest_sample().is_some() && !is_undecided(it.id) && !is_held_up(it.id)
        });
        if can_compare && self.place((seat, source), (group, ranking, ledger), context).is_some() {
            source.on_placed();
        } else {
            self.postponed_since.insert(id, since);
        }
    }

    /// Returns the percentage of a source's samples whose series the other one sends too.
    fn percent(&self, source: SourceId, other: SourceId) -> Option<usize> {
        Some(self.overlap_counts.get(&source)?.percent_with(other))
    }

    fn is_behind(&self, source: SourceId, other: SourceId) -> bool {
        let counts = self.overlap_counts.get(&source).zip(self.overlap_counts.get(&other));
        counts.is_some_and(|(own, other)| own.is_behind(other))
    }

    /// Returns the percentage of the smaller source's series that both sources send.
    pub fn shared_series_percent(&self, one: SourceId, other: SourceId) -> Option<usize> {
        self.percent(one, other).max(self.percent(other, one))
    }

    /// Moves a source to the seat that matches it best. `None`: it needs another seat and can't have
    /// it, or that seat has just been forgotten.
    fn place(
        &self,
        (own, source): (&Arc<GroupState>, &Arc<SourceState>),
        (group, ranking, ledger): (&Arc<GroupState>, &Ranking, &GroupLedger),
        context: &LedgerContext,
    ) -> Option<()> {
        let id = source.id;
        let shared_percent = |other: SourceId| {
            let series = self.shared_series_percent(id, other);
            // A standby with new labels stays a replica while it scrapes the same targets.
            let is_apart =
                series < Some(REPLICA_OVERLAP_PERCENT_MIN) && !own.view().is_promoted(id);
            let targets = is_apart.then(|| ledger.common_targets_percent(id, other)).flatten();
            series.max(targets)
        };
        let seated: &Seated = ranking.seated.iter().find(|it| it.id == id)?;
        let is_twin = |other| self.twins.contains([id, other]);
        let (seat, why) = match seating::choose(seated, &ranking.seated, is_twin, shared_percent)? {
            Choice::Stay => return Some(()),
            Choice::Join(seat) => {
                let seat = context.groups.seats_of(group).into_iter().find(|it| it.id == seat)?;
                let has_promoted = own.view().promoted.is_some_and(|it| it.source != id);
                (seat, if has_promoted && !source.is_placed() { Move::Parts } else { Move::Merges })
            }
            Choice::OpenSeat => {
                (context.groups.open_seat(group, NodeRole::Leader).ok()?, Move::Parts)
            }
        };
        // In two seats, the rule results of replicas would look like those of shards.
        let follows = |it: &SourceState| is_twin(it.id) && !own.view().is_promoted(it.id);
        let twins = ranking.sources.iter().filter(|(its, it)| its.id == own.id && follows(it));
        let twins = Vec::from_iter(twins.map(|it| &it.1));
        [source]
            .into_iter()
            .chain(twins)
            .try_for_each(|it| move_source(it, [own, &seat], why, context))
    }

    /// Publishes the warnings about each seat's sources, and forgets sources that are gone.
    pub fn publish_notes(
        &mut self,
        seats: &[Arc<GroupState>],
        ranking: &Ranking,
        (labels, shard_series): (&LabelWatch, &ShardSeries),
        LedgerContext { log, settings, .. }: &LedgerContext,
        now: Millis,
    ) {
        self.twins.forget_old(now);
        self.overlap_counts.retain(|id, _| ranking.find(*id).is_some());
        self.refused_overlap_counts.retain(|id, _| ranking.find(*id).is_some());
        self.postponed_since.retain(|id, _| ranking.find(*id).is_some());
        self.missing.retain(|id, _| ranking.find(*id).is_some());
        self.missing_streaks.retain(|id, _| ranking.find(*id).is_some());
        self.shared_names.retain(|id, _| ranking.find(*id).is_some());
        self.replica_local_counters.retain(|_, (_, seen)| now.since(*seen) < OWN_COUNTER_SHOWN_FOR);
        self.warning_last_seen.retain(|_, seen| now.since(*seen) < LOGGED_AGAIN_AFTER);
        let mut live = BTreeMap::<_, Vec<_>>::new();
        for (seat, source) in ranking.sources.iter().filter(|(_, it)| ranking.is_live(it.id)) {
            live.entry(seat.id).or_default().push(source);
        }
        for seat in seats {
            let promoted = seat.view().promoted.and_then(|it| ranking.find(it.source));
            let seat_of = |id| ranking.find(id).map(|(seat, _)| seat.id);
            let mut notes = Vec::from_iter(labels.note(seat.id, seat_of));
            for source in live.remove(&seat.id).unwrap_or_default() {
                let (name, before) = (&source.name_without_port, notes.len());
                let is_twice =
                    self.shared_names.get(&source.id).is_some_and(SharedName::has_two_senders);
                let twice = || is_twice.then(|| ReplicaNote::twice(name));
                let grouped = settings.load().grouped_pair_labels;
                notes.extend(labels.shared_source_warning(source.id, name, grouped).or_else(twice));
                let shard =
                    shard_series.seat(seat.id).filter(|_| seat.view().is_promoted(source.id));
                notes.extend(shard.and_then(|it| {
                    Some(ReplicaNote::shards(&it.value, &it.beside, it.example.clone()?))
                }));
                let counter = self.replica_local_counters.get(&source.id);
                notes.extend(counter.map(|(example, _)| {
                    ReplicaNote::replica_local_counters(name, example.clone())
                }));
                let promoted = promoted.map(|(_, it)| it).filter(|it| it.id != source.id);
                notes.extend(promoted.and_then(|it| self.note_of_standby(source, it)));
                if notes.len() > before && self.warning_last_seen.insert(source.id, now).is_none() {
                    // A fault is logged as an incident.
                    let limits = notes[before..].iter().filter(|it| !it.is_fault);
                    limits.for_each(|it| log.info(&it.to_string()));
                }
            }
            seat.set_replica_notes(notes);
        }
    }

    /// Returns a warning if a standby has many more series than the promoted source.
    fn note_of_standby(
        &self,
        standby: &SourceState,
        promoted: &SourceState,
    ) -> Option<ReplicaNote> {
        let (own, other) = (&standby.name_without_port, &promoted.name_without_port);
        self.missing_streaks.get(&standby.id).filter(|it| **it >= MISSING_COUNTS_MIN)?;
        let missing = self.missing_percent(standby.id, promoted.id)?;
        let example = self.missing.get(&standby.id).map(LabelSet::describe).unwrap_or_default();
        Some(ReplicaNote::missing(own, other, missing / 10, example))
    }

    /// Returns the percentage of a standby's series that the promoted source lacks, if it is large.
    fn missing_percent(&self, standby: SourceId, promoted: SourceId) -> Option<usize> {
        let missing = 100 - self.percent(standby, promoted).filter(|_| standby != promoted)?;
        // Agents that divide targets among themselves each lack some of the others' series.
        let is_one_sided = self.percent(promoted, standby)? >= 100 - MISSING_PERCENT_MAX;
        (missing > MISSING_PERCENT_MAX && is_one_sided && !self.is_behind(standby, promoted))
            .then_some(missing)
    }
}

/// Gives a seat to the rulers that have moved on to another group. No overlap count will place them,
/// and their first results would be held until the storage has later ones.
pub fn part_former_rulers(
    (group, ranking): (&Arc<GroupState>, &Ranking),
    context: &LedgerContext,
) -> Option<()> {
    let has_left = |it: &SourceState| it.disproof() == Some(Disproof::Group);
    let is_theirs = |seat: &GroupState| {
        let promoted = seat.view().promoted.and_then(|it| ranking.find(it.source));
        promoted.is_none_or(|(_, it)| has_left(it))
    };
    let is_held_up = |(seat, it): &&(Arc<GroupState>, Arc<SourceState>)| {
        has_left(it) && !it.is_placed() && !is_theirs(seat)
    };
    let (own, source) = ranking.sources.iter().find(is_held_up)?;
    (group.view().role == NodeRole::Leader).then_some(())?;
    let seats = context.groups.seats_of(group).into_iter();
    let seat = seats.filter(|it| it.view().promoted.is_some()).find(|it| is_theirs(it));
    let seat = seat.or_else(|| context.groups.open_seat(group, NodeRole::Leader).ok())?;
    move_source(source, [own, &seat], Move::Parts, context)?;
    source.on_placed();
    Some(())
}

/// Returns the promoted source of a new scraper's seat, if that has pushed and scrapes nothing.
fn ruler_before(id: SourceId, ranking: &Ranking, ledger: &GroupLedger) -> Option<SourceId> {
    let (seat, _) = ranking.find(id).filter(|(_, it)| !it.is_placed() && ranking.is_live(id))?;
    let (_, promoted) = ranking.find(seat.view().promoted?.source)?;
    let is_ruler = promoted.newest_sample().is_some() && !ledger.scrapes(promoted.id);
    (is_ruler && ledger.scrapes(id)).then_some(promoted.id)
}

/// Why a source changes its seat.
#[derive(Clone, Copy, Debug)]
enum Move {
    /// It is no replica of its seat's promoted source.
    Parts,
    /// It had its seat or was the first in it, and now shares series with another one, as in a reshard.
    Merges,
}

/// Returns `None` if the new seat has just been forgotten.
fn move_source(
    source: &Arc<SourceState>,
    [own, seat]: [&Arc<GroupState>; 2],
    why: Move,
    LedgerContext { groups, log, .. }: &LedgerContext,
) -> Option<()> {
    groups.move_source(source, own, seat).then_some(())?;
    let [from, to] = [own, seat].map(|it| String::from_utf8_lossy(&it.name.group));
    let [name, from, to] = [&*source.name_without_port, &from, &to].map(str::escape_debug);
    log.info(&match why {
        Move::Parts => format!(
            "source '{name}' sends other series than the promoted replica of group '{from}', so it is stored too, as group '{to}'"
        ),
        Move::Merges => format!(
            "source '{name}' now shares its series with the replicas of group '{to}', so it moves there from group '{from}'"
        ),
    });
    publish(groups, log, own, Event::Left(source.id), Millis(0));
    publish(groups, log, seat, Event::Heard(source.heard()), Millis(0));
    Some(())
}
