//! Everything that the world has seen of a group: at the sources, at the endpoint, and at the door of each process.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::cluster::endpoint::Mood;
use crate::cluster::sender::{Point, REPLICAS_MAX};
use crate::cluster::world::At;

/// A request to the endpoint: its process, and its number there.
pub type JobId = (At, u64);

/// Samples that have reached a process.
#[derive(Clone, Debug)]
pub enum News {
    /// A source's request, which the process has taken.
    Pushed(Vec<Point>),
    /// A source's request, which the process has answered with 503.
    Refused(Vec<Point>),
    /// A record or a transfer of another process.
    Inherited(Vec<Point>),
}

#[derive(Debug, Default)]
pub struct Process {
    pub samples: BTreeSet<Point>,
    pub died: Option<u64>,
}

/// A time in which a process led.
#[derive(Clone, Copy, Debug)]
pub struct Term {
    pub leader: At,
    pub from: u64,
    pub to: u64,
}

#[derive(Debug, Default)]
pub struct Record {
    pub acknowledged: BTreeSet<Point>,
    /// The samples of requests that a process has held and not refused, even if their sender has died
    /// before the answer.
    pub held: BTreeSet<Point>,
    /// The samples that the storages of the twins have.
    pub twins: BTreeSet<Point>,
    /// The last time at which a leader took each sample from its source.
    pub taken: BTreeMap<Point, u64>,
    /// The samples that the storage has ended for their sender: that drops them after a 429, or repeats them until
    /// it is mended.
    pub ended: BTreeMap<Point, u64>,
    /// The samples that a sender had when it died.
    pub died_with_sender: BTreeMap<Point, u64>,
    /// The periods from a failed try of each replica at the leader to its next try.
    pub refused: [Vec<Range<u64>>; REPLICAS_MAX],
    /// The periods in which the storage refused acknowledged samples of each promoted replica for ever.
    pub stuck: [Vec<Range<u64>>; REPLICAS_MAX],
    /// The times at which an operator has skipped the refused samples.
    pub skips: Vec<u64>,
    /// Each replica's periods as the promoted source of a seat.
    pub promotions: Vec<(usize, Range<u64>)>,
    /// The number of samples that have reached or left a process, and the ledgers' visits to samples.
    pub traffic: u64,
    pub steps: u64,
    /// The samples of each series at the endpoint, in the order and with the time of their arrival.
    pub stored: BTreeMap<usize, Vec<(Point, u64)>>,
    /// The samples of each job.
    pub jobs: BTreeMap<JobId, Vec<Point>>,
    /// The jobs of which the endpoint stores nothing, because it takes no late fill.
    pub late_fills: BTreeSet<JobId>,
    pub processes: BTreeMap<At, Process>,
    pub terms: Vec<Term>,
    /// The place in `terms` of each process that leads.
    leading: BTreeMap<At, usize>,
}

/// The end of a period that has not ended.
const OPEN: u64 = u64::MAX / 2;

impl Record {
    /// Returns each promotion, each change of leader and each stored sample, with their times.
    pub fn into_outcome(self) -> impl PartialEq {
        let terms = Vec::from_iter(self.terms.iter().map(|it| (it.leader, it.from, it.to)));
        (self.promotions, terms, self.stored)
    }

    pub fn on_chosen(&mut self, job: JobId, points: Vec<Point>) {
        self.traffic += points.len() as u64;
        self.jobs.insert(job, points);
    }

    pub fn on_reached(&mut self, job: JobId, mood: Mood, now: u64) {
        for point in self.jobs[&job].iter().filter(|it| mood.stores(it)) {
            self.stored.entry(point.series).or_default().push((*point, now));
        }
    }

    pub fn newest_stored(&self, series: usize) -> Option<i64> {
        self.stored.get(&series)?.iter().map(|(point, _)| point.at).max()
    }

    pub fn on_learned(&mut self, at: At, news: News, now: u64) {
        let (News::Pushed(points) | News::Refused(points) | News::Inherited(points)) = &news;
        self.traffic += points.len() as u64;
        if !matches!(news, News::Refused(_)) {
            self.processes.entry(at).or_default().samples.extend(points);
        }
        if matches!(news, News::Pushed(_)) && self.leading.contains_key(&at) {
            self.taken.extend(points.iter().map(|point| (*point, now)));
        }
    }

    /// A process has taken a step.
    pub fn on_step(&mut self, leader: At, leads: bool, now: u64) {
        if !leads {
            self.leading.remove(&leader);
            return;
        }
        let place = *self.leading.entry(leader).or_insert_with(|| {
            self.terms.push(Term { leader, from: now, to: now });
            self.terms.len() - 1
        });
        self.terms[place].to = now;
    }

    /// A leader has these replicas promoted.
    pub fn on_promoted(&mut self, replicas: &[usize], now: u64) {
        let ended =
            self.promotions.iter_mut().filter(|it| it.1.end == OPEN && !replicas.contains(&it.0));
        ended.for_each(|it| it.1.end = now);
        for &replica in replicas {
            if !self.is_promoted(replica) {
                self.promotions.push((replica, now..OPEN));
            }
        }
    }

    pub fn is_promoted(&self, replica: usize) -> bool {
        self.promotions.iter().any(|it| it.0 == replica && it.1.end == OPEN)
    }

    pub fn on_death(&mut self, at: At, now: u64) {
        self.processes.entry(at).or_default().died = Some(now);
    }
}
