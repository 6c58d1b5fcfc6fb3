//! Everything that the world has seen of a run.

use std::collections::BTreeMap;

use highlander::ledger::counts::SampleCounts;
use highlander::ledger::group_ledger::Answer;
use highlander::ledger::sources::RankedSource;
use highlander::wire::remote_write::samples::Kind;

use crate::judge::Sample;
use crate::ledger::plan::Plan;
use crate::ledger::replica::{Point, SERIES_OF_TARGET};

/// The way of a sample that the proxy has taken, in the world's time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Way {
    pub kind: Kind,
    pub taken: u64,
    pub last_taken: u64,
    /// The first time that it left the proxy.
    pub sent: Option<u64>,
    pub last_sent: u64,
    pub denied: Option<u64>,
    /// The storage has it, and the proxy has not been told.
    pub is_in_doubt: bool,
    pub was_in_doubt: bool,
    /// The storage has taken it while a better replica was alive.
    pub has_filled_in: bool,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct SeriesRecord {
    pub taken: BTreeMap<Sample, Way>,
    /// Stored and rejected samples, in the order of arrival. A repeat of one in doubt is left out.
    pub stored: Vec<Sample>,
}

#[derive(Debug, PartialEq)]
pub struct Record {
    pub series: Vec<SeriesRecord>,
    pub elections: Vec<(u64, Vec<RankedSource>)>,
    /// Arrival and newest sample of each request, by replica.
    pub pushed: Vec<Vec<(u64, i64)>>,
    /// The times of all 429.
    pub throttled: Vec<u64>,
    /// The times of the promoted sources' requests that did not go on whole and at once.
    pub split: Vec<u64>,
    /// The samples that the storage has rejected, and denied.
    pub refused: [u64; 2],
    /// The ledger's own counts at the end, by replica. The judge does not look at them.
    pub counts: Vec<SampleCounts>,
}

fn sample_of(replica: usize, point: &Point) -> Sample {
    Sample { time: point.time, replica, is_marker: point.kind == Kind::StaleMarker }
}

impl Record {
    pub fn new(plan: &Plan) -> Record {
        Record {
            series: vec![SeriesRecord::default(); plan.targets.len() * SERIES_OF_TARGET],
            elections: Vec::new(),
            pushed: vec![Vec::new(); plan.senders.len()],
            throttled: Vec::new(),
            split: Vec::new(),
            refused: [0; 2],
            counts: Vec::new(),
        }
    }

    pub fn on_election(&mut self, ranked: &[RankedSource], now: u64) {
        self.elections.push((now, ranked.to_vec()));
    }

    pub fn on_pushed(&mut self, replica: usize, points: &[Point], now: u64) {
        self.pushed[replica].extend(points.iter().map(|it| (now, it.time)).max());
    }

    /// `goes` of the request's samples go on at once.
    pub fn on_taken(&mut self, replica: usize, points: &[Point], goes: usize, now: u64) {
        for point in points {
            let way = Way {
                kind: point.kind,
                taken: now,
                last_taken: now,
                sent: None,
                last_sent: 0,
                denied: None,
                is_in_doubt: false,
                was_in_doubt: false,
                has_filled_in: false,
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

    fn way_of(&mut self, replica: usize, point: &Point) -> &mut Way {
        let way = self.series[point.series].taken.get_mut(&sample_of(replica, point));
        way.expect("the proxy invents no sample")
    }

    pub fn on_sent(&mut self, replica: usize, points: &[Point], now: u64) {
        for point in points {
            let way = self.way_of(replica, point);
            (way.sent, way.last_sent) = (way.sent.or(Some(now)), now);
        }
    }

    pub fn on_reached(
        &mut self,
        replica: usize,
        points: &[Point],
        answer: Answer,
        is_mute: bool,
        now: u64,
    ) {
        if matches!(answer, Answer::Throttled { .. }) {
            self.throttled.push(now);
        }
        for (count, refusal) in self.refused.iter_mut().zip([Answer::Rejected, Answer::Denied]) {
            *count += if answer == refusal { points.len() as u64 } else { 0 };
        }
        for point in points {
            let way = self.way_of(replica, point);
            if answer == Answer::Denied {
                way.denied = Some(now);
            }
            way.was_in_doubt |= is_mute;
            let is_decided = is_mute || matches!(answer, Answer::Stored | Answer::Rejected);
            if is_decided && !std::mem::replace(&mut way.is_in_doubt, is_mute) {
                self.series[point.series].stored.push(sample_of(replica, point));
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
        for point in points {
            self.way_of(replica, point).has_filled_in =
                best.is_some_and(|it| it.id.0 != replica as u64);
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

    /// Returns whether the first seat's promoted source has changed since the first relabelling.
    pub fn has_failed_over(&self, plan: &Plan) -> bool {
        let since = plan.targets[0].relabelled.iter().min().copied().unwrap_or_default();
        let first = self.elections.partition_point(|(at, _)| *at < since).saturating_sub(1);
        let promoted = |ranked: &[RankedSource]| Some(ranked.iter().find(|it| it.seat == 0)?.id);
        self.elections[first..].windows(2).any(|two| promoted(&two[0].1) != promoted(&two[1].1))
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
