//! Everything that the world has seen of a run.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use highlander::ledger::group_ledger::{Answer, LimitKind};
use highlander::ledger::state::counts::SampleCounts;
use highlander::ledger::state::sources::RankedSource;
use highlander::wire::remote_write::samples::Kind;

use crate::judge::Sample;
use crate::ledger::plan::{Fault, Plan};
use crate::ledger::replica::{Point, SERIES_OF_TARGET, Tick};
use crate::ledger::storage::Reply;

/// The way of a sample that the proxy has taken, in the world's time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Way {
    pub kind: Kind,
    pub taken: u64,
    pub last_taken: u64,
    /// The oldest sample of the request in which it first came.
    pub request_from: i64,
    /// The first time that it left the proxy.
    pub sent: Option<u64>,
    /// The first time at which the storage had it, or gave an answer that ends it without a proxy too.
    pub delivered: Option<u64>,
    pub is_acknowledged: bool,
    /// Its request had samples that had to wait.
    pub is_held: bool,
    pub denied: Option<u64>,
    /// The time of the storage's last answer, unless that was a 5xx.
    pub decided: Option<u64>,
    /// The storage's last answer was a 429 about this limit.
    pub throttled: Option<LimitKind>,
    /// The last time at which its sender was told 429.
    pub told_throttled: Option<u64>,
    /// The storage has it.
    pub is_stored: bool,
    /// The storage may have it, and the proxy has not been told.
    pub is_in_doubt: bool,
    /// The proxy has made this stale marker itself.
    pub is_made: bool,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct SeriesRecord {
    pub taken: BTreeMap<Sample, Way>,
    /// Stored, rejected and throttled samples, in the order of arrival. A repeat of one in doubt is left out.
    pub stored: Vec<Sample>,
    /// The samples that the storages of the twins have, each with the time of its last arrival.
    pub twins: BTreeMap<Sample, u64>,
    /// The samples that the twins have dropped after a 4xx, each with the time of that answer.
    pub dropped_by_twins: BTreeMap<Sample, u64>,
}

#[derive(Debug, PartialEq)]
pub struct Record {
    pub series: Vec<SeriesRecord>,
    /// The ticks of each target, by replica.
    pub ticks: Vec<Vec<Vec<Tick>>>,
    pub elections: Vec<(u64, Vec<RankedSource>)>,
    /// The periods in which the storage refused acknowledged samples of a promoted source for ever, by replica.
    pub stuck: Vec<Vec<Range<u64>>>,
    /// The periods from each replica's requests that a mute storage has left hanging to its next try.
    pub unanswered: Vec<Vec<Range<u64>>>,
    /// The times at which the proxy has answered 503 by itself, by replica and shard.
    pub refusals: BTreeMap<(usize, usize), Vec<u64>>,
    /// The times at which an operator has skipped the refused samples.
    pub skips: Vec<u64>,
    /// The number of samples that were pushed to the proxy or sent by it, and the ledger's visits to samples.
    pub traffic: u64,
    pub steps: u64,
    /// The times of the promoted sources' requests that did not go on whole and at once.
    pub split: Vec<u64>,
    /// The samples that the storage has taken while a better replica was alive.
    pub filled: u64,
    /// The samples that the storage has rejected, and denied.
    pub refused: [u64; 2],
    /// The ledger's own counts at the end, by replica. The judge does not look at them.
    pub counts: Vec<SampleCounts>,
}

fn sample_of(replica: usize, point: &Point) -> Sample {
    Sample { time: point.time, replica, is_marker: point.kind == Kind::StaleMarker }
}

/// Returns each seat with its promoted replica.
pub fn promoted(ranked: &[RankedSource]) -> impl Iterator<Item = (u32, usize)> {
    let is_first = |(place, it): &(usize, &RankedSource)| {
        ranked[..*place].iter().all(|other| other.seat != it.seat)
    };
    ranked.iter().enumerate().filter(is_first).map(|(_, it)| (it.seat, it.id.0 as usize))
}

impl Record {
    pub fn new(plan: &Plan) -> Record {
        Record {
            series: vec![SeriesRecord::default(); plan.targets.len() * SERIES_OF_TARGET],
            ticks: Vec::new(),
            elections: Vec::new(),
            stuck: vec![Vec::new(); plan.senders.len()],
            unanswered: vec![Vec::new(); plan.senders.len()],
            refusals: BTreeMap::new(),
            skips: Vec::new(),
            traffic: 0,
            steps: 0,
            split: Vec::new(),
            filled: 0,
            refused: [0; 2],
            counts: Vec::new(),
        }
    }

    pub fn on_election(&mut self, ranked: &[RankedSource], now: u64) {
        self.elections.push((now, ranked.to_vec()));
    }

    pub fn on_twin_stored(&mut self, replica: usize, point: &Point, now: u64) {
        self.series[point.series].twins.insert(sample_of(replica, point), now);
    }

    pub fn on_twin_dropped(&mut self, replica: usize, point: &Point, now: u64) {
        self.series[point.series].dropped_by_twins.insert(sample_of(replica, point), now);
    }

    /// The sender of these samples gets a 429.
    pub fn on_told_throttled(&mut self, replica: usize, points: &[Point], now: u64) {
        points.iter().for_each(|point| self.way_of(replica, point).told_throttled = Some(now));
    }

    /// The storage has ended a request for its sender: that drops it, or repeats it until it is mended.
    pub fn on_ended(&mut self, replica: usize, points: &[Point], now: u64) {
        points.iter().for_each(|it| _ = self.way_of(replica, it).delivered.get_or_insert(now));
    }

    pub fn on_acknowledged(&mut self, replica: usize, points: &[Point]) {
        points.iter().for_each(|point| self.way_of(replica, point).is_acknowledged = true);
    }

    pub fn is_acknowledged(&mut self, replica: usize, point: &Point) -> bool {
        self.way_of(replica, point).is_acknowledged
    }

    /// `goes` of the request's samples go on at once.
    pub fn on_taken(
        &mut self,
        replica: usize,
        points: &[Point],
        (goes, is_held): (usize, bool),
        now: u64,
    ) {
        let request_from = points.iter().map(|it| it.time).min().unwrap_or_default();
        for point in points {
            let way = Way {
                kind: point.kind,
                taken: now,
                last_taken: now,
                request_from,
                decided: None,
                throttled: None,
                told_throttled: None,
                is_stored: false,
                sent: None,
                delivered: None,
                is_acknowledged: false,
                is_held,
                denied: None,
                is_in_doubt: false,
                is_made: false,
            };
            self.series[point.series]
                .taken
                .entry(sample_of(replica, point))
                .or_insert(way)
                .last_taken = now;
        }
        if goes < points.len() && self.was_promoted(replica, now) {
            self.split.push(now);
        }
    }

    pub fn on_made(&mut self, replica: usize, markers: &[Point], now: u64) {
        let is_new =
            |it: &&Point| !self.series[it.series].taken.contains_key(&sample_of(replica, it));
        let new = Vec::from_iter(markers.iter().filter(is_new).copied());
        self.on_taken(replica, &new, (new.len(), false), now);
        new.iter().for_each(|marker| self.way_of(replica, marker).is_made = true);
    }

    fn way_of(&mut self, replica: usize, point: &Point) -> &mut Way {
        let way = self.series[point.series].taken.get_mut(&sample_of(replica, point));
        way.expect("the proxy invents no sample")
    }

    pub fn on_sent(&mut self, replica: usize, points: &[Point], now: u64) {
        self.traffic += points.len() as u64;
        for point in points {
            self.way_of(replica, point).sent.get_or_insert(now);
        }
    }

    pub fn on_reached(
        &mut self,
        replica: usize,
        points: &[Point],
        reply: Reply,
        plan: &Plan,
        now: u64,
    ) {
        let Reply { answer, fault, .. } = reply;
        for (count, refusal) in self.refused.iter_mut().zip([Answer::Rejected, Answer::Denied]) {
            *count += if answer == refusal { points.len() as u64 } else { 0 };
        }
        for point in points {
            let way = self.way_of(replica, point);
            if answer == Answer::Denied {
                way.denied = Some(now);
            }
            if !matches!(answer, Answer::Failed { .. }) {
                way.decided = Some(now);
            }
            way.throttled = match answer {
                Answer::Throttled { quota, .. } => Some(quota),
                Answer::Failed { .. } => way.throttled,
                Answer::Stored | Answer::Rejected | Answer::Denied => None,
            };
            // A sender that repeats a request after a 429 would do so without the proxy too.
            let is_senders_repeat = way.is_stored && way.told_throttled.is_some();
            way.is_stored |= reply.stores(point, plan) || answer == Answer::Rejected;
            if way.is_stored || answer == Answer::Denied || fault == Some(Fault::SeriesLimit) {
                way.delivered.get_or_insert(now);
            }
            // A throttled sample keeps its round: nobody knows whether the storage has it.
            let is_in_doubt =
                fault == Some(Fault::Mute) || matches!(answer, Answer::Throttled { .. });
            let (sample, has_no_round) =
                (sample_of(replica, point), answer == Answer::Denied && !way.is_stored);
            if has_no_round && std::mem::take(&mut way.is_in_doubt) {
                self.series[point.series].stored.retain(|it| *it != sample);
            } else if (is_in_doubt || matches!(answer, Answer::Stored | Answer::Rejected))
                && !std::mem::replace(&mut way.is_in_doubt, is_in_doubt)
                && !is_senders_repeat
            {
                self.series[point.series].stored.push(sample);
            }
        }
    }

    /// The proxy hears that the storage has taken these samples.
    pub fn on_taken_by_storage(
        &mut self,
        replica: usize,
        points: &[Point],
        ranked: &[RankedSource],
    ) {
        let seat = ranked.iter().find(|it| it.id.0 == replica as u64).map(|it| it.seat);
        let best = ranked.iter().find(|it| Some(it.seat) == seat && it.is_live);
        if best.is_some_and(|it| it.id.0 != replica as u64) {
            self.filled += points.len() as u64;
        }
    }

    /// Returns the rankings that were in force within that millisecond.
    fn rankings(&self, now: u64) -> impl Iterator<Item = &[RankedSource]> {
        let first = self.elections.partition_point(|(at, _)| *at < now).saturating_sub(1);
        self.elections[first..]
            .iter()
            .take_while(move |(at, _)| *at <= now)
            .map(|(_, ranked)| &ranked[..])
    }

    /// Returns each replica's periods as the promoted source of its seat.
    pub fn terms(&self) -> Vec<(usize, Range<u64>)> {
        let (mut all, mut current) = (Vec::<(usize, Range<u64>)>::new(), BTreeMap::new());
        for (at, ranked) in &self.elections {
            for (seat, replica) in promoted(ranked) {
                match current.get(&seat).map(|it: &usize| &mut all[*it]) {
                    Some((same, _)) if *same == replica => continue,
                    Some((_, time)) => time.end = *at,
                    None => {}
                }
                current.insert(seat, all.len());
                all.push((replica, *at..u64::MAX / 2));
            }
        }
        all
    }

    /// Returns whether one replica was live and ranked above another at any moment of this time.
    pub fn was_better(&self, [one, other]: [usize; 2], time: RangeInclusive<u64>) -> bool {
        let first = self.elections.partition_point(|(at, _)| at < time.start()).saturating_sub(1);
        self.elections[first..].iter().take_while(|(at, _)| at <= time.end()).any(|(_, ranked)| {
            let mut pair = ranked.iter().filter(|it| [one, other].contains(&(it.id.0 as usize)));
            pair.next().is_some_and(|it| it.id.0 == one as u64 && it.is_live)
        })
    }

    pub fn was_live(&self, replica: usize, now: u64) -> bool {
        self.rankings(now)
            .all(|ranked| ranked.iter().any(|it| it.id.0 == replica as u64 && it.is_live))
    }

    pub fn was_promoted(&self, replica: usize, now: u64) -> bool {
        self.rankings(now).any(|ranked| {
            let seat = ranked.iter().find(|it| it.id.0 == replica as u64).map(|it| it.seat);
            ranked
                .iter()
                .find(|it| Some(it.seat) == seat)
                .is_some_and(|it| it.id.0 == replica as u64)
        })
    }
}
