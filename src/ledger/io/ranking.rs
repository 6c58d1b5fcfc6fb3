//! Ranks the sources of all seats of a group: promoted sources first, then by weight and seniority.
//!
//! After all sources were silent, the first to return may have a gap that another can fill. So the
//! previous number of sources is awaited for a while, including sources that this process has never
//! seen: a stand-in represents them in the ranking.
//!
//! # Limits
//!
//! After a time in which no source has pushed, the first source to return waits only 30 s for
//! others that may have the missing data.

use std::cmp::Reverse;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use crate::base::limits::{SENDER_BACKOFF_MAX, SENDER_RETRIES_WITHIN};
use crate::base::time::Millis;
use crate::election::group_state::GroupState;
use crate::election::group_view::{NodeRole, PinState};
use crate::election::source::{Payload, SourceId, SourceName, TargetsFate, Weight};
use crate::election::source_state::SourceState;
use crate::ledger::state::sources::{RankedSource, SenderFacts, UNHEARD};
use crate::sender::seating::Seated;

/// A placeholder in the ranking for a source that is expected, but has not pushed to this node yet.
const STAND_IN: SourceId = SourceId(u64::MAX);
/// A Prometheus that could not reach this node retries within this time.
const ONE_RETRY: Millis = Millis(SENDER_BACKOFF_MAX.0 + 2_000);

/// The sources of a group in order of preference, as last read from the election.
#[derive(Debug, Default)]
pub struct Ranking {
    /// The best first.
    pub ranked: Vec<RankedSource>,
    /// The seat and the state of each entry in `ranked`, except for placeholders.
    pub sources: Vec<(Arc<GroupState>, Arc<SourceState>)>,
    /// The same sources, for the pure decisions about seats.
    pub seated: Vec<Seated>,
    /// Each source with its index in these three lists, sorted.
    places: Vec<(SourceId, usize)>,
    /// The number of sources that are expected back, and since when.
    expected: Option<(usize, Millis)>,
    /// The largest number of sources that this process has seen, or another node has reported.
    most_sources: usize,
    /// At the last update, this node led the group and the group had a live source.
    was_led: bool,
    /// Until this time an unknown number of sources may still come.
    unheard_until: Millis,
}

impl Ranking {
    /// Re-reads the election, and returns whether the ranks have changed. `seats[0]` is the group.
    /// `pushing` is the source of the current request, which may have just left its seat.
    pub fn update(
        &mut self,
        seats: &[Arc<GroupState>],
        pushing: Option<&Arc<SourceState>>,
        defers_to_preferred: impl Fn(SourceId) -> bool,
        now: Millis,
    ) -> bool {
        let group = &seats[0];
        self.sources.clear();
        for seat in seats {
            let sources = seat.sources();
            let own = sources.all.iter().filter(|it| it.is_in_seat(seat.id));
            let own = own.filter(|it| it.heard().payload == Payload::RemoteWrite);
            self.sources.extend(own.map(|source| (seat.clone(), source.clone())));
        }
        if let Some(source) =
            pushing.filter(|own| self.sources.iter().all(|(_, it)| it.id != own.id))
        {
            self.sources.push((group.clone(), source.clone()));
        }
        self.sources.sort_by_cached_key(|(seat, source)| {
            let view = seat.view();
            let is_promoted = view.is_promoted(source.id);
            let is_pinned = is_promoted && view.pin == PinState::Pinned;
            (!is_promoted, !is_pinned, Reverse(source.heard().weight), source.id)
        });
        self.places.clear();
        self.places.extend(self.sources.iter().map(|(_, it)| it.id).zip(0..));
        self.places.sort_unstable();
        self.seated.clear();
        self.seated.extend(self.sources.iter().map(|(seat, source)| {
            let (id, is_promoted) = (source.id, seat.view().is_promoted(source.id));
            let is_live = is_promoted || source.is_live() || pushing.is_some_and(|it| it.id == id);
            let (name, is_placed, certainty) =
                (source.name_without_port.clone(), source.is_placed(), source.certainty());
            Seated {
                id,
                name,
                seat: seat.id,
                is_promoted,
                is_placed,
                is_live,
                certainty,
                targets_fate: source.targets_fate(),
            }
        }));
        // The first replica of a silent shard to return may have a gap that another can fill.
        let is_awaited = |seat: &GroupState, source: &SourceState| {
            let promoted = || self.find(seat.view().promoted?.source);
            source.targets_fate() == TargetsFate::Unsent
                && promoted().is_some_and(|(_, it)| it.awaits_failback(SENDER_RETRIES_WITHIN, now))
        };
        let rank = |(seat, source): &(Arc<GroupState>, Arc<SourceState>)| RankedSource {
            id: source.id,
            seat: seat.id.0 as u32,
            is_live: seat.view().is_promoted(source.id)
                || source.is_live()
                || pushing.is_some_and(|it| it.id == source.id)
                || is_awaited(seat, source),
            defers_to_preferred: defers_to_preferred(source.id),
            sender: SenderFacts {
                name: Some(BuildHasherDefault::<DefaultHasher>::new().hash_one(&source.name)),
                is_anonymous: !matches!(source.name, SourceName::Named(_))
                    && source.heard().weight == Weight(0),
                restarts: source.start().restarts,
            },
        };
        let mut ranked: Vec<RankedSource> = self.sources.iter().map(rank).collect();
        let live = ranked.iter().filter(|it| it.is_live).count();
        let is_led = live > 0 && group.view().role == NodeRole::Leader;
        let reported = group.progress().map(|it| it.sources);
        self.most_sources = self.most_sources.max(reported.unwrap_or(0)).max(self.sources.len());
        if is_led && !self.was_led {
            // Without a report from the previous leader, expect the most sources ever seen: that
            // leader may have known a source that this node has forgotten.
            self.expected = Some((reported.unwrap_or(self.most_sources), now));
        }
        self.was_led = is_led;
        self.expected.take_if(|(count, since)| {
            // A source known from an earlier term looks live for a moment, but is not back yet.
            let is_back = |(seat, source): &&(Arc<GroupState>, Arc<SourceState>)| {
                seat.view().is_promoted(source.id) || source.presence().last_heard >= *since
            };
            let back = self.sources.iter().filter(is_back).count();
            !is_led || back >= *count || now.since(*since) >= SENDER_RETRIES_WITHIN
        });
        let unheard = (is_led && now < self.unheard_until).then_some(UNHEARD);
        if let Some(id) = self.expected.map(|_| STAND_IN).or(unheard) {
            let seat = group.id.0 as u32;
            ranked.push(RankedSource {
                id,
                seat,
                is_live: true,
                defers_to_preferred: false,
                sender: Default::default(),
            });
        }
        std::mem::replace(&mut self.ranked, ranked) != self.ranked
    }

    /// Returns when the next wait for a source ends, which may change the ranks.
    pub fn next_change(&self, now: Millis) -> Millis {
        let is_any_awaited = self.seated.iter().any(|it| it.targets_fate == TargetsFate::Unsent);
        let returns =
            self.sources.iter().filter(|_| is_any_awaited).filter_map(|it| it.1.live_since());
        let starts = returns.chain(self.expected.map(|(_, since)| since));
        let ends = starts.map(|it| it.after(SENDER_RETRIES_WITHIN)).chain([self.unheard_until]);
        ends.filter(|it| *it > now).min().unwrap_or(Millis::NEVER)
    }

    /// Ranks a placeholder from the next update on, for one retry of the senders.
    pub fn await_unheard(&mut self, now: Millis) {
        self.unheard_until = now.after(ONE_RETRY);
    }

    pub fn find(&self, source: SourceId) -> Option<&(Arc<GroupState>, Arc<SourceState>)> {
        Some(&self.sources[self.place_of(source)?])
    }

    fn place_of(&self, source: SourceId) -> Option<usize> {
        let (id, place) = self.places.get(self.places.partition_point(|it| it.0 < source))?;
        (*id == source).then_some(*place)
    }

    pub fn is_live(&self, source: SourceId) -> bool {
        self.place_of(source).is_some_and(|it| self.ranked[it].is_live)
    }

    /// Returns whether a source has been placed or moved since the last update.
    pub fn is_reseated(&self, source: SourceId) -> bool {
        self.place_of(source).is_some_and(|place| {
            let (seat, source) = &self.sources[place];
            !source.is_in_seat(seat.id) || source.is_placed() != self.seated[place].is_placed
        })
    }

    /// Returns whether no live source of its seat is better.
    pub fn is_best(&self, source: SourceId) -> bool {
        let Some(own) = self.place_of(source).map(|it| &self.ranked[it]) else { return false };
        let mut live = self.ranked.iter().filter(|it| it.seat == own.seat && it.is_live);
        live.next().is_none_or(|best| [source, STAND_IN, UNHEARD].contains(&best.id))
    }

    /// Returns the number of live sources, including those that are expected back.
    pub fn live(&self) -> usize {
        let live = || self.ranked.iter().filter(|it| it.is_live && it.id != UNHEARD).count();
        self.expected.map_or_else(live, |(count, _)| count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::group_state::GroupRegistry;
    use crate::election::group_view::Event;
    use crate::election::source::GroupName;

    #[test]
    fn a_leader_without_a_report_expects_a_source_that_it_has_forgotten() {
        let groups = GroupRegistry::new(1, 10);
        let [(group, a), (_, b)] = [b"a", b"b"].map(|name| {
            let (name, address) = (SourceName::Named((*name).into()), ([10, 0, 0, 1], 1).into());
            groups.attach(&GroupName::default(), &name, Weight(0), address).expect("there is room")
        });
        [&a, &b].iter().for_each(|source| source.on_remote_write());
        let mut ranking = Ranking::default();
        group.on_event(Event::LeadLost(NodeRole::Mirror), Millis(0));
        ranking.update(&[group], None, |_| false, Millis(1));
        let led = GroupRegistry::new(1, 10).group(&GroupName::default()).expect("there is room");
        ranking.update(&[led], Some(&b), |_| false, Millis(2));
        assert_eq!(ranking.live(), 2);
    }
}
