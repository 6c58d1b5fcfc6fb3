//! Replicas, an election, the ledger and a storage, in steps of a tenth of a second.

use std::collections::BTreeMap;

use super::replica::SERIES_OF_TARGET;
use highlander::base::time::{Millis, UnixMillis};
use highlander::election::source::SourceId;
use highlander::ledger::group_ledger::{Admission, Answer, Batch, Ledger, LedgerSettings};
use highlander::ledger::held::RequestId;
use highlander::ledger::sources::RankedSource;
use highlander::wire::remote_write::samples::{Role, Sample, TargetId};
use highlander::wire::remote_write::series::SeriesId;

use crate::agenda::Agenda;
use crate::dice::Dice;
use crate::ledger::mutation::Mutation;
use crate::ledger::plan::{Fault, LAST_SCRAPE, Plan};
use crate::ledger::record::Record;
use crate::ledger::replica::{Point, Replica, Try};

const STEP: u64 = 100;
/// The time after which a request to a mute storage is given up.
const TIMEOUT: u64 = 10_000;
/// A source that is silent for longer than two of its longest pauses and this is lost.
const HEALTH_EXPIRY: u64 = 5_000;

enum Happens {
    Step,
    /// A batch reaches the storage. With the try of the sender that waits for the answer.
    Reaches(Batch, Option<Try>),
    Answered(Batch, Option<Try>, Answer),
}

pub struct World<'p> {
    plan: &'p Plan,
    mutation: Mutation,
    dice: Dice,
    now: u64,
    agenda: Agenda<Happens>,
    replicas: Vec<Replica>,
    /// The best first. The first live one of a seat is promoted.
    ranked: Vec<RankedSource>,
    heard: Vec<Option<u64>>,
    ledger: Ledger,
    /// The requests that the ledger has not released, each with its replica.
    bodies: BTreeMap<RequestId, (usize, Vec<Point>)>,
    record: Record,
}

impl World<'_> {
    pub fn run(plan: &Plan, mutation: Mutation) -> Result<Record, String> {
        World::run_with(Ledger::new, plan, mutation)
    }

    pub fn run_with(
        new_ledger: fn(LedgerSettings) -> Ledger,
        plan: &Plan,
        mutation: Mutation,
    ) -> Result<Record, String> {
        let mut dice = plan.dice.clone();
        let replicas =
            (0..plan.senders.len()).map(|it| Replica::new(it, plan, &mut dice)).collect();
        let hold_window =
            Millis(if mutation == Mutation::WaitOneStep { 0 } else { plan.hold_window });
        let mut world = World {
            plan,
            mutation,
            dice,
            now: 0,
            agenda: Agenda::default(),
            replicas,
            ranked: Vec::new(),
            heard: vec![None; plan.senders.len()],
            ledger: new_ledger(LedgerSettings {
                hold_window,
                out_of_order: mutation.out_of_order(plan),
            }),
            bodies: BTreeMap::new(),
            record: Record::new(plan),
        };
        world.agenda.plan(0, Happens::Step);
        while let Some((now, happens)) = world.agenda.next() {
            world.now = now;
            world.on(happens);
            world.poll();
        }
        // The ledger counts a dropped round when no source may bring it any more, or after ten minutes.
        world.ledger.on_tick(Millis(world.now + 600_000));
        let sources = (0..plan.senders.len() as u64).map(SourceId);
        world.record.counts =
            sources.map(|it| world.ledger.counts(it).unwrap_or_default()).collect();
        match world.bodies.first_key_value() {
            Some(request) => Err(format!("never released: {request:?}")),
            None => Ok(world.record),
        }
    }

    fn on(&mut self, happens: Happens) {
        match happens {
            Happens::Step => self.step(),
            Happens::Reaches(batch, tried) => self.on_reached(batch, tried),
            Happens::Answered(batch, tried, answer) => {
                if answer == Answer::Stored {
                    let (replica, points) = self.points_of(&batch);
                    self.record.on_taken_by_storage(replica, &points, &self.ranked);
                }
                self.ledger.on_answer(batch, self.mutation.answer(answer), Millis(self.now));
                let status = match answer {
                    Answer::Stored => 204,
                    Answer::Rejected => 400,
                    Answer::Denied => 401,
                    Answer::Throttled { .. } => 429,
                    Answer::Failed { .. } => 503,
                };
                tried.into_iter().for_each(|tried| self.answer(tried, status));
            }
        }
    }

    fn step(&mut self) {
        for replica in 0..self.replicas.len() {
            self.replicas[replica].scrape(self.plan, self.now, LAST_SCRAPE, &mut self.dice);
            while let Some((tried, points)) = self.replicas[replica].poll_request(self.now) {
                match self.plan.has(Fault::Cut(replica), self.now) {
                    true => self.answer(tried, 503),
                    false => self.on_request(tried, points),
                }
            }
        }
        self.elect();
        self.ledger.set_present(UnixMillis(self.now as i64));
        self.ledger.on_tick(Millis(self.now));
        // By then every source is lost, and nothing has a reason to wait.
        if self.now < LAST_SCRAPE + 2 * self.plan.hold_window {
            self.agenda.plan(self.now + STEP, Happens::Step);
        }
    }

    /// Stands in for the election: a lost source goes to the end, and one that an operator wants to the front.
    fn elect(&mut self) {
        let before = self.ranked.clone();
        for (replica, heard) in self.heard.iter().enumerate() {
            let (Some(heard), id) = (*heard, SourceId(replica as u64)) else { continue };
            let seat = self.plan.senders[replica].seat;
            let own = self.plan.targets.iter().filter(|it| it.seat == seat);
            let pause = own.map(|it| it.longest_interval()).min().unwrap_or_default();
            let is_live = self.now <= heard + 2 * pause + HEALTH_EXPIRY
                || self.replicas[replica].is_waiting();
            match self.ranked.iter_mut().find(|it| it.id == id) {
                Some(known) => known.is_live = is_live,
                None => self.ranked.push(RankedSource { id, seat, is_live, is_word_final: false }),
            }
        }
        let wanted = self.plan.promotions.iter().find(|(at, _)| at / STEP == self.now / STEP);
        let is_wanted =
            |it: &RankedSource| wanted.is_some_and(|(_, replica)| it.id.0 == *replica as u64);
        self.ranked.sort_by_key(|it| (!it.is_live, !is_wanted(it)));
        if self.ranked != before {
            self.record.on_election(&self.ranked, self.now);
            self.ledger.on_election(&self.mutation.ranked(&self.ranked));
        }
    }

    fn on_request(&mut self, tried: Try, points: Vec<Point>) {
        self.heard[tried.replica] = Some(self.now);
        self.elect();
        let sample = |point: &Point| Sample {
            series: SeriesId((point.series as u128 + 1).wrapping_mul(u128::MAX / 0x1_0001_0003)),
            time: UnixMillis(point.time),
            target: TargetId((point.series / SERIES_OF_TARGET) as u64 + 1),
            kind: self.mutation.kind(point.kind),
            role: if point.series.is_multiple_of(SERIES_OF_TARGET) {
                Role::Up
            } else {
                Role::Plain
            },
        };
        let samples: Vec<Sample> = points.iter().map(sample).collect();
        self.record.on_pushed(tried.replica, &points, self.now);
        match self.ledger.on_request(SourceId(tried.replica as u64), &samples, Millis(self.now)) {
            Admission::Behind => self.answer(tried, 503),
            Admission::Taken { request, batch, .. } => {
                let goes = batch.as_ref().map_or(0, |it| it.places.len());
                self.record.on_taken(tried.replica, &points, goes, self.now);
                self.bodies.insert(request, (tried.replica, points));
                match batch {
                    Some(batch) => self.send(batch, Some(tried)),
                    None => self.answer(tried, 204),
                }
            }
        }
    }

    fn answer(&mut self, tried: Try, status: u16) {
        let is_cut = self.plan.has(Fault::Cut(tried.replica), self.now);
        if !is_cut {
            self.heard[tried.replica] = Some(self.now);
        }
        self.replicas[tried.replica].on_status(tried, if is_cut { 503 } else { status }, self.now);
    }

    fn poll(&mut self) {
        while let Some(batch) = self.ledger.poll_batch(Millis(self.now)) {
            self.send(batch, None);
        }
        while let Some(request) = self.ledger.poll_released() {
            self.bodies.remove(&request).expect("a request is released once");
        }
    }

    fn points_of(&self, batch: &Batch) -> (usize, Vec<Point>) {
        let (replica, points) = &self.bodies[&batch.request];
        (*replica, batch.places.iter().map(|place| points[*place as usize]).collect())
    }

    fn send(&mut self, batch: Batch, tried: Option<Try>) {
        let (replica, points) = self.points_of(&batch);
        self.record.on_sent(replica, &points, self.now);
        self.agenda.plan(self.now + self.dice.delay(), Happens::Reaches(batch, tried));
    }

    fn on_reached(&mut self, batch: Batch, tried: Option<Try>) {
        let (replica, points) = self.points_of(&batch);
        let retry_after = self.dice.chance(30).then_some(Millis(2_000));
        let fault = self.plan.faults_at(self.now).find(|fault| match *fault {
            Fault::Denied(denied) => denied == replica,
            Fault::Throttling(percent) => self.dice.chance(percent),
            other => matches!(other, Fault::Failing | Fault::Mute | Fault::Rejecting),
        });
        let answer = match fault {
            None => Answer::Stored,
            Some(Fault::Denied(_)) => Answer::Denied,
            Some(Fault::Throttling(_)) => Answer::Throttled { retry_after },
            Some(Fault::Rejecting) => Answer::Rejected,
            Some(_) => Answer::Failed { retry_after: None },
        };
        let is_mute = fault == Some(Fault::Mute);
        self.record.on_reached(replica, &points, answer, is_mute, self.now);
        let delay = if is_mute { TIMEOUT } else { self.dice.delay() };
        self.agenda.plan(self.now + delay, Happens::Answered(batch, tried, answer));
    }
}
