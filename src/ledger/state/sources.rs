//! The sources of a group: their ranks from the election, and their progress.
//!
//! A source sends nothing about a series that it lacks, so the absence is inferred from its
//! [watermark](crate::ledger::state::progress): once everything that it pushes is much newer than
//! a round, it will deliver no more samples for that round.

use std::collections::BTreeMap;

use crate::base::time::Millis;
use crate::election::source::SourceId;
use crate::ledger::state::absence::Absence;
use crate::ledger::state::counts::SampleCounts;
use crate::ledger::state::flow::RefusalStreak;
use crate::ledger::state::overlap::OverlapCount;
use crate::ledger::state::pacing::Pacing;
use crate::ledger::state::progress::{Backlog, Tail, Watermark};
use crate::ledger::state::retries::Retries;

/// A sender waits 5 s before it sends a partial batch; this adds a margin.
pub const BATCH_WAIT_MS: i64 = 6_000;
/// Prometheus' default `scrape_timeout`. A sample has the time at which its scrape began.
const SCRAPE_MS_MAX: i64 = 10_000;

/// A source as the election sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RankedSource {
    pub id: SourceId,
    /// Sources with the same seat number are replicas of each other.
    pub seat: u32,
    pub is_live: bool,
    /// The promoted source decides which series exist. This source's samples only fill gaps in
    /// series that the promoted source sends both before and after the gap.
    pub defers_to_preferred: bool,
    pub sender: SenderFacts,
}

/// The sender behind a source, as far as its requests' heads and connections show it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SenderFacts {
    /// A hash of its name, which a server keeps when it returns as a new source.
    pub name: Option<u64>,
    /// It has no weight, name or replica label.
    pub is_anonymous: bool,
    /// Changes with each restart that is seen.
    pub restarts: u16,
}

/// The result of a standby's [comparisons](super::pairing) with the promoted source, in the time of their samples.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pairing {
    /// The last time at which they shared `--min-coverage` of their targets.
    pub paired_at: Option<i64>,
    /// The last time at which the promoted source had an `up` that the standby lacked.
    pub differed_at: Option<i64>,
    /// The last time at which they had common targets, but no `up` in common.
    pub relabelled_at: Option<i64>,
    /// The time that both sources' scrapes had passed at the last comparison.
    pub compared_until: Option<i64>,
}

/// The 15-bit index of a source in one ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slot(pub u16);

/// Stands for sources that another node has forgotten, in a table imported from that node. An ID
/// that the election never assigns.
const UNKNOWN: SourceId = SourceId(u64::MAX - 1);

/// Stands in the ranking for replicas that a new ledger may have, and has not heard yet.
pub const UNHEARD: SourceId = SourceId(u64::MAX - 2);
const SLOTS_MAX: usize = 1 << 15;
/// Slots of forgotten sources that are kept unused. Two replicas that return with a backlog could
/// otherwise swap slots, and the distance between their samples would be taken for the interval.
const SLOTS_KEPT_UNUSED: usize = 16;

/// The ledger's state of one source: its rank, its progress and its counts.
#[derive(Debug)]
pub struct Source {
    pub id: SourceId,
    pub seat: u32,
    /// This source only fills gaps in series that the promoted source sends before and after.
    pub defers_to_preferred: bool,
    sender: SenderFacts,
    /// The time that it had `reached` at its last restart.
    pub restarted_after: Option<i64>,
    /// The last final response to this source's samples was 401 or 403.
    pub is_denied: bool,
    /// The time of its newest sample that was denied.
    pub denied_until: Option<i64>,
    /// The time of its newest sample that has kept its round although a rate limit refused it.
    pub throttled_until: Option<i64>,
    /// 0 is the best. `usize::MAX`: the election has forgotten the source.
    pub rank: usize,
    pub is_live: bool,
    /// The first tick at which it was live.
    pub joined_at: Option<Millis>,
    /// The other live sources in the same seat, best first.
    pub replicas: Vec<Slot>,
    /// The sources that have at some time been found to send most of this source's series too.
    pub shares_with: Vec<Slot>,
    /// The source whose standby this one was, by the records of another process.
    pub recorded_replica: Option<Slot>,
    /// The oldest timestamp in the source's recent requests: its watermark.
    oldest: Watermark,
    /// Like `oldest`, but only of samples that carry the time of a scrape, not an older timestamp.
    pub scraped: Watermark,
    /// The refused requests that the source is expected to retry.
    pub retries: Retries,
    /// How far the source is behind.
    pub backlog: Backlog,
    /// The [position](crate::ledger::state::progress#backlog) of its latest request, accepted or not.
    pub position: i64,
    /// The latest rounds for which the source has no `up`.
    pub absence: Option<Absence>,
    /// A wait for this standby has run out, and none begins until it has caught up.
    pub is_left_behind: bool,
    pub pacing: Pacing,
    /// How its targets compare with the promoted source's, while it is a standby.
    pub pairing: Pairing,
    /// Its refusals while it is promoted, for the status.
    pub flow: RefusalStreak,
    /// The oldest timestamp in the source's first request since this node began tracking the group.
    pub first: Option<i64>,
    /// The ledger has begun with its backlog. The others' samples of that time count as stored only
    /// because this source sends its own, even if it is no longer promoted by then.
    pub has_first_backlog: bool,
    /// The newest timestamp in any of the source's requests.
    pub newest: i64,
    /// Like `newest`, but a timestamp in the future is clamped to about its arrival time.
    pub reached: i64,
    /// When the sample at `reached` arrived.
    pub reached_at: Millis,
    /// The newest timestamp at the end of an accepted request. Unlike `newest`, a refused one does not move it.
    pub taken_until: i64,
    /// The newest timestamp of this source that was sent to the endpoints, in any series.
    pub sent_until: i64,
    /// The oldest timestamp in the first request after the source was lost.
    pub back_since: Option<i64>,
    /// Time of the first scrape, or of the latest one that followed a missed scrape. The source has
    /// not restarted since. `None`: it scrapes nothing.
    pub scrapes_since: Option<i64>,
    /// Samples up to this time came through another node. If they arrive again, they are duplicates
    /// and not backfill.
    pub duplicates_until: i64,
    /// The last other source to lose this one's seat, and the time of that on the wall clock.
    pub stood_behind: Option<(Slot, i64)>,
    /// The source that was promoted before this one, and its newest sent sample at the change.
    pub predecessor: Option<(Slot, i64)>,
    /// The predecessor was lost at the change, and has not been back since.
    has_replaced_lost: bool,
    /// The running measurement of how many series this source shares with each other source.
    pub overlap: Option<OverlapCount<Slot>>,
    pub held_requests: usize,
    /// Batches of its held samples that are in flight. No sender awaits the response to these.
    pub replays: usize,
    pub counts: SampleCounts,
}

impl Source {
    /// Records a request. `is_followed` is given the last sample of an earlier request, and returns
    /// whether the source has since sent a newer sample of that series.
    pub fn on_push(
        &mut self,
        oldest: i64,
        tail: Option<Tail>,
        is_followed: impl Fn(Tail) -> bool,
        now: Millis,
    ) {
        // A shard that has been silent may be behind: after a pause, or with a request to retry.
        let (is_back, owed) =
            (self.oldest.are_all_shards_back(now), self.retries.oldest_awaiting_retry());
        let is_over = |time, tail| is_back && owed.is_none_or(|it| it > time) && is_followed(tail);
        self.oldest.forget(now, is_over);
        self.scraped.forget(now, is_over);
        self.oldest.on_push(oldest, tail, now);
        self.on_heard(oldest);
    }

    /// Records that the source awaits the response to a request. The arguments are the request's
    /// oldest timestamp, and its oldest scrape timestamp.
    pub fn on_forwarded(&mut self, oldest: i64, scraped: Option<i64>) {
        self.oldest.on_forwarded(oldest);
        scraped.into_iter().for_each(|it| self.scraped.on_forwarded(it));
    }

    pub fn on_answered(
        &mut self,
        oldest: i64,
        scraped: Option<i64>,
        tail: Option<Tail>,
        now: Millis,
    ) {
        self.oldest.on_answered(oldest, tail, now);
        scraped.into_iter().for_each(|it| self.scraped.on_answered(it, tail, now));
        self.on_heard(oldest);
    }

    fn on_heard(&mut self, oldest: i64) {
        self.back_since.get_or_insert(oldest);
        self.retries.on_watermark(self.oldest.time(), self.reached);
    }

    /// Returns the time after which no restart of the sender was seen.
    pub fn running_since(&self) -> Option<i64> {
        self.scrapes_since.or(self.back_since).max(self.restarted_after)
    }

    /// Returns the oldest timestamp in the source's recent or unanswered requests.
    pub fn watermark(&self) -> Option<i64> {
        (self.oldest.time() != i64::MIN).then_some(self.oldest.time())
    }

    /// Like [`Source::watermark`], but an exporter's or a rule's old timestamps do not hold it back.
    pub fn scrapes_watermark(&self) -> Option<i64> {
        Some(self.watermark()? + self.old_timestamps_ms())
    }

    /// Returns how far old timestamps, as from a rule with a `query_offset`, hold the watermark
    /// back.
    pub fn old_timestamps_ms(&self) -> i64 {
        self.scrapes_since
            .map_or(0, |_| self.scraped.time().max(self.oldest.time()) - self.oldest.time())
    }

    /// Returns whether the watermark has passed a [`required_watermark`], so that the source will
    /// send no more samples up to the time that it was computed for.
    pub fn has_passed(&self, required_watermark: i64) -> bool {
        self.oldest.time() > required_watermark
    }

    /// Returns the time by which all of the source's shards will have pushed after a pause. See
    /// [`Watermark::all_shards_due`].
    pub fn all_shards_due(&self, required_watermark: i64) -> Option<Millis> {
        self.oldest.all_shards_due(required_watermark)
    }
}

/// Returns the watermark that a source must pass before it can have no more samples up to `time`.
pub fn required_watermark(time: i64, interval_ms: i64) -> i64 {
    time.saturating_add(BATCH_WAIT_MS + interval_ms.min(SCRAPE_MS_MAX))
}

/// All sources of a ledger, indexed by `Slot`.
#[derive(Debug, Default)]
pub struct Sources {
    by_slot: Vec<Source>,
    slots: BTreeMap<SourceId, Slot>,
    /// The live sources of each seat that has any, best first.
    seats: BTreeMap<u32, Vec<Slot>>,
}

impl Sources {
    /// Updates the ranks from all sources that the election knows, best first. Returns the seats
    /// that are handed over. A lost source that returns to an empty seat replaces nobody.
    pub fn on_election(&mut self, ranked: &[RankedSource], present: i64) -> Vec<u32> {
        let before: Vec<(u32, Slot)> = self.promoted().map(|it| (self[it].seat, it)).collect();
        let mut is_known = vec![false; self.by_slot.len()];
        for slot in ranked.iter().filter_map(|it| self.slot_of(it.id)) {
            is_known[usize::from(slot.0)] = true;
        }
        for (source, _) in self.by_slot.iter_mut().zip(is_known).filter(|(_, is_known)| !is_known) {
            (source.rank, source.is_live) = (usize::MAX, false);
        }
        let mut slots = Vec::with_capacity(ranked.len());
        for (rank, source) in ranked.iter().enumerate() {
            let slot =
                self.slot_of(source.id).unwrap_or_else(|| self.add(source.id, source.sender));
            if std::mem::replace(&mut self[slot].sender, source.sender).restarts
                != source.sender.restarts
            {
                self[slot].restarted_after = Some(self[slot].reached);
            }
            (self[slot].rank, self[slot].is_live) = (rank, source.is_live);
            (self[slot].seat, self[slot].defers_to_preferred) =
                (source.seat, source.defers_to_preferred);
            if !source.is_live {
                self[slot].back_since = None;
            }
            slots.push(slot);
        }
        self.list_replicas();
        let mut handed_over = Vec::new();
        for (seat, old) in before {
            if self.promoted_in(seat) != Some(old) {
                let id = self[old].id;
                let others = self.iter_mut().filter(|it| it.seat == seat && it.id != id);
                others.for_each(|it| it.stood_behind = Some((old, present)));
            }
            if let Some(new) = self.promoted_in(seat).filter(|new| *new != old) {
                let is_replica = self[old].seat == seat;
                self[new].predecessor = is_replica.then_some((old, self[old].sent_until));
                self[new].has_replaced_lost = true;
                handed_over.extend(is_replica.then_some(seat));
            }
        }
        for slot in slots {
            let is_lost = self[slot].predecessor.is_some_and(|(it, _)| !self[it].is_live);
            self[slot].has_replaced_lost &= is_lost;
        }
        handed_over
    }

    /// Gives each source its replicas. A forgotten source has some too, or it would count as promoted.
    fn list_replicas(&mut self) {
        let mut live = Vec::from_iter(self.live());
        live.sort_by_cached_key(|it| self[*it].rank);
        self.seats.clear();
        for slot in live {
            self.seats.entry(self[slot].seat).or_default().push(slot);
        }
        for slot in self.all() {
            let live = self.seats.get(&self[slot].seat).map_or(&[][..], Vec::as_slice);
            self[slot].replicas =
                match live.binary_search_by_key(&self[slot].rank, |it| self[*it].rank) {
                    Ok(own) => [&live[..own], &live[own + 1..]].concat(),
                    Err(_) => live.to_vec(),
                };
        }
    }

    /// Assigns a slot to a new source. Series may still refer to a slot's previous source, so the
    /// longest-unused slot is reused.
    fn add(&mut self, id: SourceId, sender: SenderFacts) -> Slot {
        let (replicas, shares_with, counts) = Default::default();
        let source = Source {
            id,
            seat: 0,
            defers_to_preferred: false,
            sender,
            restarted_after: None,
            recorded_replica: None,
            is_denied: false,
            denied_until: None,
            throttled_until: None,
            first: None,
            has_first_backlog: false,
            back_since: None,
            scrapes_since: None,
            newest: i64::MIN,
            reached: i64::MIN,
            reached_at: Millis(0),
            taken_until: i64::MIN,
            sent_until: i64::MIN,
            duplicates_until: i64::MIN,
            predecessor: None,
            stood_behind: None,
            has_replaced_lost: false,
            overlap: None,
            rank: 0,
            is_live: false,
            joined_at: None,
            replicas,
            shares_with,
            oldest: Watermark::NONE,
            scraped: Watermark::NONE,
            retries: Retries::default(),
            backlog: Backlog::default(),
            position: i64::MIN,
            absence: None,
            is_left_behind: false,
            pacing: Pacing::default(),
            pairing: Pairing::default(),
            flow: RefusalStreak::default(),
            held_requests: 0,
            replays: 0,
            counts,
        };
        let is_free = |place: &usize| {
            self.by_slot[*place].rank == usize::MAX && self.by_slot[*place].held_requests == 0
        };
        let free = || (0..self.by_slot.len()).filter(is_free);
        let free = free()
            .min_by_key(|it| self.by_slot[*it].newest)
            .filter(|_| free().count() > SLOTS_KEPT_UNUSED);
        let place = free.unwrap_or(self.by_slot.len());
        assert!(place < SLOTS_MAX, "a group has far fewer sources");
        let is_same_server =
            |it: &Slot| sender.name.is_some() && self[*it].sender.name == sender.name;
        let former = self.all().filter(is_same_server).max_by_key(|it| self[*it].newest);
        let was_replica = |other: &Slot| former.is_some_and(|it| self.have_shared(it, *other));
        let (slot, shares_with) = (Slot(place as u16), self.all().filter(was_replica).collect());
        for other in &mut self.by_slot {
            other.shares_with.retain(|it| *it != slot);
            other.recorded_replica.take_if(|it| *it == slot);
        }
        let source = Source { shares_with, ..source };
        match free {
            Some(place) => {
                self.slots.remove(&self.by_slot[place].id);
                self.by_slot[place] = source;
            }
            None => self.by_slot.push(source),
        }
        self.slots.insert(id, slot);
        slot
    }

    fn have_shared(&self, one: Slot, other: Slot) -> bool {
        self[one].shares_with.contains(&other) || self[other].shares_with.contains(&one)
    }

    /// Returns whether two servers have at some time sent the same series.
    pub fn were_replicas(&self, one: Slot, other: Slot) -> bool {
        self.have_shared(one, other)
            || self[one].recorded_replica == Some(other)
            || self[other].recorded_replica == Some(one)
    }

    /// Returns whether nothing but its series suggests that a source is a replica: it has no `up`,
    /// weight, name or replica label. It may be one of several gateways to which pushes are dealt.
    pub fn is_anonymous(&self, slot: Slot) -> bool {
        let source = self.by_slot.get(usize::from(slot.0));
        source.is_some_and(|it| it.sender.is_anonymous && it.scrapes_since.is_none())
    }

    /// Returns a slot for the samples of sources that another node has forgotten.
    pub fn unknown(&mut self) -> Slot {
        let slot =
            self.slot_of(UNKNOWN).unwrap_or_else(|| self.add(UNKNOWN, SenderFacts::default()));
        self[slot].rank = usize::MAX;
        slot
    }

    pub fn slot_of(&self, id: SourceId) -> Option<Slot> {
        self.slots.get(&id).copied()
    }

    /// Returns a greater number for a worse source, and the greatest for one that is not live.
    pub fn rank_of(&self, slot: Slot) -> usize {
        self.by_slot
            .get(usize::from(slot.0))
            .filter(|it| it.is_live)
            .map_or(usize::MAX, |it| it.rank)
    }

    /// Returns the live and the lost sources, without those that the election has forgotten.
    pub fn known(&self) -> impl Iterator<Item = &Source> {
        self.by_slot.iter().filter(|source| source.rank != usize::MAX && source.id != UNHEARD)
    }

    /// Returns every slot, including unused ones.
    pub fn all(&self) -> impl Iterator<Item = Slot> + use<> {
        (0..self.by_slot.len() as u16).map(Slot)
    }

    pub fn live(&self) -> impl Iterator<Item = Slot> {
        self.all().filter(|slot| self[*slot].is_live)
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Source> {
        self.by_slot.iter_mut()
    }

    /// Returns the best live source of each seat.
    pub fn promoted(&self) -> impl Iterator<Item = Slot> {
        self.live().filter(|slot| self.is_promoted(*slot))
    }

    fn promoted_in(&self, seat: u32) -> Option<Slot> {
        self.seats.get(&seat)?.first().copied()
    }

    /// Returns the best live source of the seat in which this one is, or was.
    pub fn promoted_in_seat_of(&self, slot: Slot) -> Option<Slot> {
        self.promoted_in(self[slot].seat)
    }

    /// Returns whether a source has no live replica, but had one that sent samples after `time`.
    pub fn is_left_alone_since(&self, slot: Slot, time: i64) -> bool {
        let own = &self[slot];
        let was_replica = |it: &Source| it.id != own.id && it.seat == own.seat && it.reached > time;
        own.replicas.is_empty() && self.by_slot.iter().any(was_replica)
    }

    /// Returns whether any batch of held samples is in flight.
    pub fn has_replays(&self) -> bool {
        self.by_slot.iter().any(|it| it.replays > 0)
    }

    /// Returns whether a batch of held samples is in flight for any source in this source's seat.
    pub fn has_replays_in_seat_of(&self, slot: Slot) -> bool {
        self.by_slot.iter().any(|it| it.replays > 0 && it.seat == self[slot].seat)
    }

    /// Returns whether a batch of held samples is in flight for another source in this source's seat.
    pub fn has_fills_for(&self, slot: Slot) -> bool {
        self.all().any(|it| it != slot && self[it].replays > 0 && self[it].seat == self[slot].seat)
    }

    /// Returns whether another live source in this source's current or last seat may have valid
    /// credentials. A source that is only expected does not count: it may never appear.
    pub fn has_undenied_replica(&self, slot: Slot) -> bool {
        let mut others = self.live().filter(|it| *it != slot).map(|it| &self[it]);
        others.any(|it| it.seat == self[slot].seat && it.watermark().is_some() && !it.is_denied)
    }

    /// Returns a time after which only `own` has sent samples of a series to the endpoints. `newest_of` gives the
    /// newest sample of each sender that the series remembers.
    pub fn others_sent_until(&self, own: Slot, newest_of: impl Fn(Slot) -> Option<i64>) -> i64 {
        let others = self.all().filter(|it| *it != own);
        let until = |other: Slot| match newest_of(other) {
            Some(newest) => Some(newest.min(self[other].sent_until)),
            None => (self[other].seat == self[own].seat).then_some(self[other].sent_until),
        };
        others.filter_map(until).max().unwrap_or(i64::MIN)
    }

    /// Returns the source whose data is preferred in this source's seat at `time`: the one that was
    /// promoted then.
    pub fn preferred_source(&self, slot: Slot, time: i64) -> Slot {
        let promoted = if self.is_promoted(slot) { slot } else { self[slot].replicas[0] };
        match self[promoted].predecessor {
            Some((before, until)) if time <= until && self[before].is_live => before,
            Some(_) | None => promoted,
        }
    }

    /// Returns whether a promoted source has replaced one that is lost, and not yet forgotten.
    pub fn stands_in(&self, slot: Slot) -> bool {
        let is_known = |(it, _): (Slot, i64)| self[it].rank != usize::MAX;
        self[slot].has_replaced_lost && self[slot].predecessor.is_some_and(is_known)
    }

    /// Returns a source's rank for a sample at `time`; lower is better. A promotion does not affect
    /// older samples: some shards have already stored those scrapes, and the others must match
    /// them.
    pub fn rank_at(&self, slot: Slot, time: i64) -> usize {
        let was_promoted = !self.is_promoted(slot) && self.preferred_source(slot, time) == slot;
        if was_promoted { 0 } else { self[slot].rank.saturating_add(1) }
    }

    /// Returns whether no live source of its seat is better.
    pub fn is_promoted(&self, slot: Slot) -> bool {
        self[slot].replicas.first().is_none_or(|best| self[*best].rank > self[slot].rank)
    }
}

impl std::ops::Index<Slot> for Sources {
    type Output = Source;

    fn index(&self, Slot(place): Slot) -> &Source {
        &self.by_slot[usize::from(place)]
    }
}

impl std::ops::IndexMut<Slot> for Sources {
    fn index_mut(&mut self, Slot(place): Slot) -> &mut Source {
        &mut self.by_slot[usize::from(place)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_stands_in_only_for_one_that_was_promoted_when_it_was_lost() {
        let mut sources = Sources::default();
        let mut stands_in_after = |ranking: [(u64, bool); 2]| {
            let ranked = |(id, is_live)| RankedSource {
                id: SourceId(id),
                seat: 0,
                is_live,
                defers_to_preferred: false,
                sender: Default::default(),
            };
            sources.on_election(&ranking.map(ranked), 0);
            sources.slot_of(SourceId(ranking[0].0)).is_some_and(|it| sources.stands_in(it))
        };
        assert!(!stands_in_after([(1, true), (2, true)]));
        assert!(stands_in_after([(2, true), (1, false)]), "a failover");
        assert!(!stands_in_after([(1, true), (2, true)]), "a failback");
        assert!(!stands_in_after([(1, true), (2, false)]), "a standby's death");
    }
}
