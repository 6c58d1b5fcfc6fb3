//! The sources of a group: their ranks, as the election gives them, and how far each has come.
//!
//! A source that lacks a series says nothing about it. Its [front](crate::ledger::state::watermark) says it instead: once everything that it
//! pushes is much newer than a round, it will not bring a sample of that round any more.

use crate::base::time::Millis;
use crate::election::source::SourceId;
use crate::ledger::reports::counts::SampleCounts;
use crate::ledger::state::backlog::Backlog;
use crate::ledger::state::overlap::OverlapCount;
use crate::ledger::state::retries::Retries;
use crate::ledger::state::watermark::{Tail, Watermark};

/// A sender keeps a sample for 5 s before it sends a batch that is not full.
pub const BATCH_WAIT_MS: i64 = 6_000;
/// Prometheus' default `scrape_timeout`. A sample has the time at which its scrape began.
const SCRAPE_MS_MAX: i64 = 10_000;

/// A source as the election sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RankedSource {
    pub id: SourceId,
    /// Sources with one number are replicas of each other.
    pub seat: u32,
    pub is_live: bool,
    /// Its samples fill only gaps in series that the promoted source sends before and after.
    pub is_authoritative: bool,
}

/// Number of a source in one ledger, of 15 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slot(pub u16);

/// No source of the election has this number.
const UNKNOWN: SourceId = SourceId(u64::MAX - 1);

const SLOTS_MAX: usize = 1 << 15;
/// So many slots of forgotten sources stay unused. Two replicas that come back with a backlog would otherwise
/// swap slots, and the distance between their samples would count as the step.
const SLOTS_RESTING: usize = 16;

#[derive(Debug)]
pub struct Source {
    pub id: SourceId,
    seat: u32,
    pub is_authoritative: bool,
    /// The last answer for good to its samples was 401 or 403.
    pub is_denied: bool,
    /// The time of its newest sample that was denied.
    pub denied_until: Option<i64>,
    /// 0 is the best. `usize::MAX`: the election has forgotten the source.
    pub rank: usize,
    pub is_live: bool,
    /// The live sources of its seat, without itself.
    pub replicas: Vec<Slot>,
    /// The sources that have had most of its series in some census.
    pub shares_with: Vec<Slot>,
    /// The front of all its samples, and that of the ones with the times of scrapes. Old timestamps hold up only
    /// the first.
    oldest: Watermark,
    pub scraped: Watermark,
    pub retries: Retries,
    pub backlog: Backlog,
    /// The latest [`required_watermark`] that a held sample waits for this source to pass, as of the last tick.
    pub awaited_up_to: Option<i64>,
    /// The oldest sample of its first request since this node leads, and the newest of all.
    pub first: Option<i64>,
    pub newest: i64,
    /// Like `newest`, but a time in the future counts as the present in which it came.
    pub reached: i64,
    /// The arrival of that sample.
    pub reached_at: Millis,
    /// The newest timestamp at the end of an accepted request. Unlike `newest`, a refused one does not move it.
    pub taken_until: i64,
    /// Its newest sample that has gone to the endpoints, in any series.
    pub sent_until: i64,
    /// The oldest sample of its first request since it was lost.
    pub back_since: Option<i64>,
    /// Its first scrape, or the newest after a missed one. It has not restarted since. `None`: it scrapes nothing.
    pub scrapes_since: Option<i64>,
    /// Its samples up to this time have come through another node. They may come again, and are no backfill.
    pub duplicates_until: i64,
    /// The source that was promoted before this one, and its newest sample at the change.
    pub predecessor: Option<(Slot, i64)>,
    /// The census under way.
    pub overlap: Option<OverlapCount<Slot>>,
    pub held_requests: usize,
    pub counts: SampleCounts,
}

impl Source {
    /// A request has come. `is_followed` takes the last sample of an earlier request, and says whether the source has
    /// sent a newer one of that series since.
    pub fn on_push(
        &mut self,
        oldest: i64,
        tail: Option<Tail>,
        is_followed: impl Fn(Tail) -> bool,
        now: Millis,
    ) {
        // A shard that has not been heard lately may be behind: after a pause, or if it has a request to repeat.
        let (is_back, owed) = (self.oldest.are_all_shards_back(now), self.retries.oldest_owed());
        let is_over = |time, tail| is_back && owed.is_none_or(|it| it > time) && is_followed(tail);
        self.oldest.forget(now, is_over);
        self.scraped.forget(now, is_over);
        self.oldest.on_push(oldest, tail, now);
        self.on_heard(oldest);
    }

    /// The source waits for the answer to a request with these oldest samples: of all, and of the scraped ones.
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

    /// Returns the oldest sample that the source has pushed lately, or waits for.
    pub fn watermark(&self) -> Option<i64> {
        (self.oldest.time() != i64::MIN).then_some(self.oldest.time())
    }

    /// Returns by how much old timestamps hold the front back, as those of a rule with a `query_offset` do.
    pub fn old_timestamps_ms(&self) -> i64 {
        self.scrapes_since
            .map_or(0, |_| self.scraped.time().max(self.oldest.time()) - self.oldest.time())
    }

    /// Returns whether the source will bring no sample from before the time that [`required_watermark`] was given.
    pub fn has_passed(&self, required_watermark: i64) -> bool {
        self.oldest.time() > required_watermark
    }

    /// See [`Watermark::all_shards_due`].
    pub fn all_shards_due(&self, required_watermark: i64) -> Option<Millis> {
        self.oldest.all_shards_due(required_watermark)
    }
}

/// Returns the time that all of a source's pushes must be newer than, before it counts as past `time`.
pub fn required_watermark(time: i64, interval_ms: i64) -> i64 {
    time.saturating_add(BATCH_WAIT_MS + interval_ms.min(SCRAPE_MS_MAX))
}

#[derive(Debug, Default)]
pub struct Sources(Vec<Source>);

impl Sources {
    /// Takes all sources that the election knows, the best first.
    pub fn on_election(&mut self, ranked: &[RankedSource]) {
        let before: Vec<(u32, Slot)> = self.promoted().map(|it| (self[it].seat, it)).collect();
        let is_known = |source: &Source| ranked.iter().any(|it| it.id == source.id);
        for source in self.0.iter_mut().filter(|source| !is_known(source)) {
            (source.rank, source.is_live, source.replicas) = (usize::MAX, false, Vec::new());
        }
        let mut slots = Vec::with_capacity(ranked.len());
        for (rank, source) in ranked.iter().enumerate() {
            let slot = self.slot_of(source.id).unwrap_or_else(|| self.add(source.id));
            (self[slot].rank, self[slot].is_live) = (rank, source.is_live);
            (self[slot].seat, self[slot].is_authoritative) = (source.seat, source.is_authoritative);
            if !source.is_live {
                self[slot].back_since = None;
                self[slot].backlog.on_lost();
            }
            slots.push(slot);
        }
        for (source, slot) in ranked.iter().zip(&slots) {
            let is_replica = |other: &RankedSource| {
                other.seat == source.seat && other.is_live && other.id != source.id
            };
            let replicas = ranked.iter().zip(&slots).filter(|(other, _)| is_replica(other));
            self[*slot].replicas = replicas.map(|(_, slot)| *slot).collect();
        }
        for (seat, old) in before {
            if let Some(new) = self.promoted_in(seat).filter(|new| *new != old) {
                let is_replica = self[old].seat == seat;
                self[new].predecessor = is_replica.then_some((old, self[old].reached));
            }
        }
    }

    /// Series may still name the slot's last source, so the slot that has rested longest is taken.
    fn add(&mut self, id: SourceId) -> Slot {
        let (replicas, shares_with, counts) = Default::default();
        let source = Source {
            id,
            seat: 0,
            is_authoritative: false,
            is_denied: false,
            denied_until: None,
            first: None,
            back_since: None,
            scrapes_since: None,
            newest: i64::MIN,
            reached: i64::MIN,
            reached_at: Millis(0),
            taken_until: i64::MIN,
            sent_until: i64::MIN,
            duplicates_until: i64::MIN,
            predecessor: None,
            overlap: None,
            rank: 0,
            is_live: false,
            replicas,
            shares_with,
            oldest: Watermark::NONE,
            scraped: Watermark::NONE,
            retries: Retries::default(),
            backlog: Backlog::default(),
            awaited_up_to: None,
            held_requests: 0,
            counts,
        };
        let is_free =
            |place: &usize| self.0[*place].rank == usize::MAX && self.0[*place].held_requests == 0;
        let free = || (0..self.0.len()).filter(is_free);
        let free =
            free().min_by_key(|it| self.0[*it].newest).filter(|_| free().count() > SLOTS_RESTING);
        let place = free.unwrap_or(self.0.len());
        assert!(place < SLOTS_MAX, "a group has far fewer sources");
        match free {
            Some(place) => self.0[place] = source,
            None => self.0.push(source),
        }
        Slot(place as u16)
    }

    /// Returns a slot for the samples of sources that another node has forgotten.
    pub fn unknown(&mut self) -> Slot {
        let slot = self.slot_of(UNKNOWN).unwrap_or_else(|| self.add(UNKNOWN));
        self[slot].rank = usize::MAX;
        slot
    }

    pub fn slot_of(&self, id: SourceId) -> Option<Slot> {
        self.0.iter().position(|source| source.id == id).map(|place| Slot(place as u16))
    }

    /// Returns a greater number for a worse source, and the greatest for one that is not live.
    pub fn rank_of(&self, slot: Slot) -> usize {
        self.0.get(usize::from(slot.0)).filter(|it| it.is_live).map_or(usize::MAX, |it| it.rank)
    }

    /// Returns the live and the lost sources, without those that the election has forgotten.
    pub fn known(&self) -> impl Iterator<Item = &Source> {
        self.0.iter().filter(|source| source.rank != usize::MAX)
    }

    pub fn live(&self) -> impl Iterator<Item = Slot> {
        (0..self.0.len() as u16).map(Slot).filter(|slot| self[*slot].is_live)
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Source> {
        self.0.iter_mut()
    }

    /// Returns the best live source of each seat.
    pub fn promoted(&self) -> impl Iterator<Item = Slot> {
        self.live().filter(|slot| self.is_promoted(*slot))
    }

    fn promoted_in(&self, seat: u32) -> Option<Slot> {
        self.promoted().find(|slot| self[*slot].seat == seat)
    }

    /// Returns the best live source of the seat in which this one is, or was.
    pub fn promoted_beside(&self, slot: Slot) -> Option<Slot> {
        self.promoted_in(self[slot].seat)
    }

    /// Returns whether another live source of the seat in which this one is, or was, may have good credentials.
    /// A source that is only expected may never come.
    pub fn has_undenied_replica(&self, slot: Slot) -> bool {
        let mut others = self.live().filter(|it| *it != slot).map(|it| &self[it]);
        others.any(|it| it.seat == self[slot].seat && it.watermark().is_some() && !it.is_denied)
    }

    /// Returns a time after which only `own` has sent samples of a series to the endpoints. `newest_of` gives the
    /// newest sample of each sender that the series remembers.
    pub fn others_sent_until(&self, own: Slot, newest_of: impl Fn(Slot) -> Option<i64>) -> i64 {
        let others = (0..self.0.len() as u16).map(Slot).filter(|it| *it != own);
        let until = |other: Slot| match newest_of(other) {
            Some(newest) => Some(newest.min(self[other].sent_until)),
            None => (self[other].seat == self[own].seat).then_some(self[other].sent_until),
        };
        others.filter_map(until).max().unwrap_or(i64::MIN)
    }

    /// Returns the source that speaks for this one's seat about a time: the one that was promoted then.
    pub fn preferred_source(&self, slot: Slot, time: i64) -> Slot {
        let promoted = if self.is_promoted(slot) { slot } else { self[slot].replicas[0] };
        match self[promoted].predecessor {
            Some((before, until)) if time <= until && self[before].is_live => before,
            Some(_) | None => promoted,
        }
    }

    /// Orders the sources for a sample of this time, the best first. A promotion does not change the order of older
    /// samples: some shards have stored those scrapes already, and the others have to follow.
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
        &self.0[usize::from(place)]
    }
}

impl std::ops::IndexMut<Slot> for Sources {
    fn index_mut(&mut self, Slot(place): Slot) -> &mut Source {
        &mut self.0[usize::from(place)]
    }
}
