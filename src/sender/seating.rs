//! Decides the seat of a source, from the series that it shares with each seat's promoted source.
//!
//! A source that sends the same series as a promoted source is its replica, and joins its seat. A
//! source that sends other series gets a seat of its own. Sources in different seats do not wait
//! for each other, so in doubt they stay in one.
//!
//! A reshard reaches the two replicas of a shard minutes apart. Meanwhile either may have more in
//! common with another shard than with its replica. So sources that have lately been *twins*, with
//! nearly all series in common, stay together.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::limits::{REPLICA_OVERLAP_PERCENT_MIN, SEAT_MERGE_OVERLAP_PERCENT};
use crate::base::time::Millis;
use crate::election::source::{Certainty, GroupId, SourceId, TargetsFate};
use crate::sender::facts::ListedScraper;

/// A new configuration reaches a pod within two minutes, when its kubelet renews the Secret.
const TWINS_STAY_FOR: Millis = Millis(300_000);
/// Twins have this percentage of each one's series in common.
const TWINS_PERCENT_MIN: usize = 80;
/// They have that in so many counts in a row, which is two of each. A first count may consist of
/// nothing but the results of a rule that all shards have.
const TWINS_COUNTS_MIN: u8 = 4;

#[derive(Debug, Default)]
pub struct Twins {
    /// For each sorted pair of sources, the counts in a row that found them alike, and the last one's time.
    pairs: BTreeMap<[SourceId; 2], (u8, Millis)>,
    /// The names of another process's twins that have not both pushed yet, and since when they are known.
    listed: Vec<([String; 2], Millis)>,
}

impl Twins {
    pub fn resume(&mut self, listed: &[ListedScraper], now: Millis) {
        let pair = |it: &ListedScraper| Some(([it.source.clone(), it.twin.clone()?], now));
        self.listed = listed.iter().filter_map(pair).collect();
    }

    /// Finds the listed twins among the sources.
    pub fn on_seated(&mut self, all: &[Seated]) {
        if self.listed.is_empty() {
            return;
        }
        // The best source of a name comes last, and so stays.
        let ids = BTreeMap::from_iter(all.iter().rev().map(|it| (&*it.name, it.id)));
        let id = |name: &String| ids.get(name.as_str()).copied();
        self.listed.retain(|([one, other], since)| {
            let Some((one, other)) = id(one).zip(id(other)) else { return true };
            self.pairs.insert([one.min(other), one.max(other)], (TWINS_COUNTS_MIN, *since));
            false
        });
    }

    /// Maps the name of each source that has twins to the first name among them.
    pub fn names<'a>(&self, all: &'a [Seated]) -> BTreeMap<&'a str, &'a str> {
        let names = BTreeMap::from_iter(all.iter().map(|it| (it.id, &*it.name)));
        let mut twins = BTreeMap::new();
        for pair in self.pairs.keys().filter(|it| self.contains(**it)) {
            let [Some(one), Some(other)] = pair.map(|it| names.get(&it).copied()) else { continue };
            for (own, twin) in [(one, other), (other, one)] {
                let first = twins.entry(own).or_insert(twin);
                *first = twin.min(*first);
            }
        }
        twins
    }

    /// `percent` is the smaller of the two shares that the sources have in common.
    pub fn on_count(&mut self, [one, other]: [SourceId; 2], percent: Option<usize>, now: Millis) {
        let pair = [one.min(other), one.max(other)];
        if percent >= Some(TWINS_PERCENT_MIN) {
            let (counts, at) = self.pairs.entry(pair).or_default();
            (*counts, *at) = (counts.saturating_add(1), now);
        } else if !self.contains(pair) {
            self.pairs.remove(&pair);
        }
    }

    /// Takes back all counts of two sources that have turned out to be no replicas.
    pub fn part(&mut self, [one, other]: [SourceId; 2]) {
        self.pairs.remove(&[one.min(other), one.max(other)]);
    }

    pub fn contains(&self, [one, other]: [SourceId; 2]) -> bool {
        self.pairs.get(&[one.min(other), one.max(other)]).is_some_and(|it| it.0 >= TWINS_COUNTS_MIN)
    }

    pub fn forget_old(&mut self, now: Millis) {
        self.pairs.retain(|_, (_, at)| now.since(*at) < TWINS_STAY_FOR);
        self.listed.retain(|(_, at)| now.since(*at) < TWINS_STAY_FOR);
    }
}

/// A source in its seat, as of the last tick.
#[derive(Clone, Debug)]
pub struct Seated {
    pub id: SourceId,
    pub name: Arc<str>,
    pub seat: GroupId,
    pub is_promoted: bool,
    /// The source is known to belong to this seat.
    pub is_placed: bool,
    pub is_live: bool,
    pub targets_fate: TargetsFate,
    /// The best of its requests to this process. `None`: it is known only from records.
    pub certainty: Option<Certainty>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    Stay,
    Join(GroupId),
    OpenSeat,
}

/// Chooses the seat of `source` among those of `all` sources. Returns `None` if it needs a new one,
/// but only guesses or records say so. `shared_percent` gives the percentage of the smaller one's series
/// that it and a promoted source both send, if that has been counted.
pub fn choose(
    source: &Seated,
    all: &[Seated],
    is_twin: impl Fn(SourceId) -> bool,
    shared_percent: impl Fn(SourceId) -> Option<usize>,
) -> Option<Choice> {
    let others = || all.iter().filter(|it| it.id != source.id);
    let own_twins = || others().filter(|it| it.seat == source.seat && is_twin(it.id));
    if own_twins().any(|it| it.is_promoted) {
        return Some(Choice::Stay);
    }
    let has_twin = own_twins().any(|it| it.is_live);
    let alike = others().filter(|it| it.is_promoted).filter_map(|other| {
        let percent = shared_percent(other.id);
        // When two seats merge, a newcomer goes to the other, and otherwise the older seat remains.
        let gives_way = (source.is_placed, other.seat) < (other.is_placed, source.seat);
        let is_alike = match source.is_promoted {
            true => {
                percent? >= SEAT_MERGE_OVERLAP_PERCENT
                    && gives_way
                    && (!has_twin || is_twin(other.id))
            }
            false => percent? >= REPLICA_OVERLAP_PERCENT_MIN,
        };
        is_alike.then_some((percent, other.seat == source.seat, other.seat))
    });
    match alike.max() {
        Some((_, true, _)) => Some(Choice::Stay),
        Some((_, false, seat)) => Some(Choice::Join(seat)),
        None if !others().any(|it| it.seat == source.seat && it.is_promoted) => Some(Choice::Stay),
        None => (source.certainty > Some(Certainty::Guessed)).then_some(Choice::OpenSeat),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seated(id: u64, seat: u64, is_promoted: bool) -> Seated {
        Seated {
            id: SourceId(id),
            name: id.to_string().into(),
            seat: GroupId(seat),
            is_promoted,
            is_placed: true,
            is_live: true,
            targets_fate: TargetsFate::Watched,
            certainty: Some(Certainty::Certain),
        }
    }

    /// Chooses for a standby of the first seat, which has these percentages in common with the
    /// promoted sources of two seats.
    fn choice(percents: [usize; 2], is_twin: bool, certainty: Option<Certainty>) -> Option<Choice> {
        let all =
            [seated(0, 0, true), seated(1, 1, true), Seated { certainty, ..seated(2, 0, false) }];
        choose(&all[2], &all, |it| is_twin && it.0 == 0, |it| Some(percents[it.0 as usize]))
    }

    #[test]
    fn a_standby_joins_the_likest_seat_unless_its_twin_is_promoted_in_its_own() {
        let certain = Some(Certainty::Certain);
        assert_eq!(choice([90, 10], false, certain), Some(Choice::Stay));
        assert_eq!(choice([10, 90], false, certain), Some(Choice::Join(GroupId(1))));
        assert_eq!(choice([10, 90], true, certain), Some(Choice::Stay));
    }

    #[test]
    fn neither_a_guess_nor_a_record_opens_a_seat() {
        let all = [Some(Certainty::Certain), Some(Certainty::Guessed), None];
        assert_eq!(all.map(|it| choice([0, 0], false, it)), [Some(Choice::OpenSeat), None, None]);
    }

    #[test]
    fn twins_need_several_counts_in_a_row_and_outlast_a_reshard() {
        let (mut twins, pair) = (Twins::default(), [SourceId(2), SourceId(1)]);
        let are_twins = [100, 100, 100, 10, 100, 100, 100, 100, 10].map(|percent| {
            twins.on_count(pair, Some(percent), Millis(0));
            twins.contains(pair)
        });
        assert_eq!(are_twins, [false, false, false, false, false, false, false, true, true]);
        twins.forget_old(TWINS_STAY_FOR);
        assert!(!twins.contains(pair));
    }
}
