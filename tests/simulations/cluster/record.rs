//! Everything that the world has seen of a group: at the sources, at the endpoint, and at the door of each process.

use std::collections::{BTreeMap, BTreeSet};

use highlander::base::limits::COPIES_DEADLINE;

use crate::cluster::endpoint::Mood;
use crate::cluster::node::EXPIRY;
use crate::cluster::sender::Point;
use crate::cluster::world::At;

/// A request to the endpoint: its process, and its number there.
pub type JobId = (At, u64);

/// Something that has reached a process.
#[derive(Clone, Debug)]
pub enum News {
    /// A source's request, which the process has taken.
    Pushed(Vec<Point>),
    /// The source of the next such request is promoted.
    OfPromoted(Vec<Point>),
    /// A source's request, which the process has answered with 503.
    Refused(Vec<Point>),
    /// The endpoint's final answer to the job of this number.
    Returned(u64),
    /// Records of another process. A sent request and its answer have one digest.
    Held(Vec<Point>),
    Sent(u64, Vec<Point>),
    Answered(u64),
    /// A held request of another node's transfer.
    Transferred(Vec<Point>),
}

/// The first time at which a process has learned each thing about a sample.
#[derive(Clone, Copy, Debug, Default)]
pub struct Known {
    pub pushed: Option<u64>,
    /// The last time that another try of its source has come.
    pub pushed_again: Option<u64>,
    /// It has come while its source was promoted.
    pub of_promoted: Option<u64>,
    /// A record had the sample.
    pub inherited: Option<u64>,
    /// That record, or a later one, was of a transfer.
    pub transferred: Option<u64>,
    /// The process has chosen it for the endpoint, or has heard that another one has.
    pub sent: Option<u64>,
    pub stored: Option<u64>,
    /// The [turns](Record::turn) at which the process first had it, and first knew it stored.
    pub had_turn: Option<u64>,
    pub stored_turn: Option<u64>,
}

#[derive(Debug, Default)]
pub struct Process {
    pub samples: BTreeMap<Point, Known>,
    /// Arrival, turn and replica of each request of a source.
    pub heard: Vec<(u64, u64, usize)>,
    pub died: Option<u64>,
    /// The end of each silence in which the process may have forgotten the group, and its ledger.
    pub silences: Vec<u64>,
    last_news: Option<u64>,
    sent: BTreeMap<u64, Vec<Point>>,
}

/// A time in which a process led.
#[derive(Clone, Copy, Debug)]
pub struct Term {
    pub leader: At,
    pub from: u64,
    pub to: u64,
    pub told: Told,
}

/// The last numbers that a leader has told the other nodes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Told {
    /// All older samples are delivered.
    pub low_mark: Option<i64>,
    pub newest: Option<i64>,
}

#[derive(Debug, Default)]
pub struct Record {
    pub acknowledged: BTreeSet<Point>,
    /// The samples that the storages of the twins have.
    pub twins: BTreeSet<Point>,
    /// The samples for which a sender's queue has got a 429, and no acknowledgement since.
    pub throttled: BTreeSet<(Point, usize)>,
    /// The samples that a sender had when it died.
    pub died_with_sender: BTreeSet<Point>,
    /// The number of samples that have reached or left a process, and the ledgers' visits to samples.
    pub traffic: u64,
    pub steps: u64,
    /// The samples of each series at the endpoint, in the order of their arrival.
    pub stored: BTreeMap<usize, Vec<(Point, JobId)>>,
    /// The samples of each job, and the time and the turn at which they were chosen.
    pub jobs: BTreeMap<JobId, (Vec<Point>, u64, u64)>,
    pub processes: BTreeMap<At, Process>,
    pub terms: Vec<Term>,
    /// The place in `terms` of each process that leads.
    leading: BTreeMap<At, usize>,
    /// Counts news and choices, to tell their order within one millisecond.
    turn: u64,
}

impl Record {
    pub fn on_acknowledged(&mut self, points: &[Point], queue: usize) {
        points.iter().for_each(|point| _ = self.throttled.remove(&(*point, queue)));
        self.acknowledged.extend(points);
    }

    pub fn on_chosen(&mut self, job: JobId, points: Vec<Point>, now: u64) {
        self.turn += 1;
        self.traffic += points.len() as u64;
        self.processes.entry(job.0).or_default().note(&points, now, |it| &mut it.sent);
        self.jobs.insert(job, (points, now, self.turn));
    }

    pub fn on_reached(&mut self, job: JobId, mood: Mood) {
        for point in self.jobs[&job].0.iter().filter(|it| mood.stores(it)) {
            self.stored.entry(point.series).or_default().push((*point, job));
        }
    }

    pub fn newest_stored(&self, series: usize) -> Option<i64> {
        self.stored.get(&series)?.iter().map(|(point, _)| point.at).max()
    }

    pub fn on_learned(&mut self, at: At, news: News, now: u64) {
        // A leader's records that come so long after the next lead has begun count as lost on their way.
        let leads_since = self.leading.get(&at).map(|term| self.terms[*term].from);
        if matches!(news, News::Held(_) | News::Sent(..))
            && leads_since.is_some_and(|since| now - since > COPIES_DEADLINE.0)
        {
            return;
        }
        self.turn += 1;
        let (process, turn) = (self.processes.entry(at).or_default(), self.turn);
        if let News::Pushed(points)
        | News::Held(points)
        | News::Transferred(points)
        | News::Sent(_, points) = &news
        {
            process.note(points, turn, |it| &mut it.had_turn);
            self.traffic += points.len() as u64;
        }
        if !matches!(news, News::Returned(_))
            && process.last_news.replace(now).is_some_and(|last| now - last >= EXPIRY.expiry_max.0)
        {
            process.silences.push(now);
        }
        match news {
            News::Pushed(points) => {
                process.heard.push((now, turn, points[0].replica()));
                for point in points {
                    let known = process.samples.entry(point).or_default();
                    known.pushed_again = known.pushed.map(|_| now);
                    known.pushed.get_or_insert(now);
                }
            }
            News::OfPromoted(points) => process.note(&points, now, |it| &mut it.of_promoted),
            News::Refused(points) => {
                process.heard.push((now, turn, points[0].replica()));
                self.traffic += points.len() as u64;
            }
            News::Returned(job) => process.note_stored(&self.jobs[&(at, job)].0, now, turn),
            News::Held(points) => process.note(&points, now, |it| &mut it.inherited),
            News::Transferred(points) => {
                process.note(&points, now, |it| &mut it.inherited);
                process.note(&points, now, |it| &mut it.transferred);
            }
            News::Sent(digest, points) => {
                process.note(&points, now, |it| &mut it.inherited);
                process.note(&points, now, |it| &mut it.sent);
                process.sent.insert(digest, points);
            }
            // By then the new leader has the request in its own hands.
            News::Answered(_) if self.leading.contains_key(&at) => {}
            News::Answered(digest) => {
                let points = process.sent.remove(&digest).unwrap_or_default();
                process.note_stored(&points, now, turn);
            }
        }
    }

    /// A process has taken a step. `lead` is `None` unless it leads.
    pub fn on_step(&mut self, leader: At, lead: Option<Told>, now: u64) {
        let Some(told) = lead else {
            self.leading.remove(&leader);
            return;
        };
        let place = *self.leading.entry(leader).or_insert_with(|| {
            self.terms.push(Term { leader, from: now, to: now, told });
            self.terms.len() - 1
        });
        self.terms[place].to = now;
    }

    pub fn on_death(&mut self, at: At, now: u64) {
        self.processes.entry(at).or_default().died = Some(now);
    }
}

impl Process {
    fn note_stored(&mut self, points: &[Point], now: u64, turn: u64) {
        self.note(points, now, |it| &mut it.stored);
        self.note(points, turn, |it| &mut it.stored_turn);
    }

    fn note(&mut self, points: &[Point], now: u64, field: fn(&mut Known) -> &mut Option<u64>) {
        for point in points {
            field(self.samples.entry(*point).or_default()).get_or_insert(now);
        }
    }
}

impl Known {
    /// Returns the time since which the process has had the sample.
    pub fn since(self) -> Option<u64> {
        self.pushed.into_iter().chain(self.inherited).min()
    }
}
