//! Replicas, an election, the ledger and a storage, in steps of a tenth of a second. Groups share the memory.

use std::collections::BTreeMap;

use super::replica::SERIES_OF_TARGET;
use highlander::base::time::{Millis, UnixMillis};
use highlander::election::source::SourceId;
use highlander::election::tenant_usage::TenantUsage;
use highlander::ledger::group_ledger::{
    Admission, Answer, Batch, GroupLedger, LedgerSettings, Orphan,
};
use highlander::ledger::io::memory::{HoldMemory, MemoryUse};
use highlander::ledger::state::held::RequestId;
use highlander::ledger::state::pacing::PACED_MAX;
use highlander::ledger::state::sources::RankedSource;
use highlander::upstream::outcome::Outcome;
use highlander::wire::remote_write::samples::{Kind, Role, RoughValue, Sample, TargetId};
use highlander::wire::remote_write::series::SeriesId;

use crate::agenda::Agenda;
use crate::dice::Dice;
use crate::lateness::{GRACE, push_period};
use crate::ledger::mutation::Mutation;
use crate::ledger::plan::{Fault, Origin, Plan, RuleLabels, Values};
use crate::ledger::record::{Record, promoted};
use crate::ledger::replica::{Point, Replica, Try};
use crate::ledger::storage::Reply;
use crate::ledger::twin;
use crate::outcome::{attempt_of, outcome_of};

pub const STEP: u64 = 100;
/// While no sender does anything, the ledger is ticked only this often.
const IDLE_STEP: u64 = 5 * STEP;
/// A source that is silent for longer than two of its longest pauses and this is lost.
const HEALTH_EXPIRY: u64 = 5_000;
/// `--min-coverage`. With two to four targets, no difference would leave the default's 80 %.
const COVERAGE_MIN: usize = 50;
/// Bytes of a sample in a body.
const SAMPLE_BYTES: usize = 40;
/// The ledger's invariants are checked after this time, which is no multiple of an interval.
const CHECKED_EVERY: u64 = 97 * STEP;
/// A run ends at the latest after so many times its scrapes.
const LENGTH_TIMES_MAX: u64 = 10;

pub fn is_traced() -> bool {
    static TRACED: std::sync::OnceLock<bool> = std::sync::OnceLock::new();
    *TRACED.get_or_init(|| std::env::var("LEDGER_TRACE").is_ok())
}

enum Happens {
    /// A batch reaches the storage. With the try of the sender that waits, and the delay of the answer.
    Reaches(Batch, Option<Try>, u64),
    Answered(Batch, Option<Try>, Reply),
}

pub struct World<'p> {
    plan: &'p Plan,
    mutation: Mutation,
    dice: Dice,
    /// The twins have their own, so that they change nothing else.
    twin_dice: Dice,
    memory: &'p HoldMemory,
    used: MemoryUse,
    body_bytes: usize,
    last_scrape: u64,
    /// The last time at which a sender had a sample.
    busy_until: u64,
    now: u64,
    agenda: Agenda<Happens>,
    replicas: Vec<Replica>,
    /// The best first. The first live one of a seat is promoted.
    ranked: Vec<RankedSource>,
    heard: Vec<Option<u64>>,
    /// Before this time the election has nothing to do, unless a source is heard.
    elects_at: u64,
    ledger: GroupLedger,
    /// The requests that the ledger has not released, each with its replica.
    bodies: BTreeMap<RequestId, (usize, Vec<Point>)>,
    /// The requests whose senders got a 400. The ledger still answers for their held samples.
    rejected: Vec<RequestId>,
    /// The paced requests, each with its try, its answer once that is known, and the time of its arrival.
    paced: Vec<(RequestId, Try, Option<u16>, u64)>,
    /// The newest sample of each replica's latest request.
    newest: Vec<i64>,
    /// The end of the last Retry-After.
    paused_until: u64,
    checked_at: u64,
    record: Record,
}

impl<'p> World<'p> {
    /// Returns the record of the group, and then that of its neighbour.
    pub fn run_all(
        uses_fast_path: bool,
        plan: &Plan,
        mutation: Mutation,
    ) -> Result<Vec<Record>, String> {
        let (memory, last_scrape) = (HoldMemory::new(plan.memory), plan.last_scrape());
        let plans = [plan].into_iter().chain(plan.neighbour.as_deref());
        let new = |plan| World::new(uses_fast_path, plan, mutation, &memory, last_scrape);
        let mut worlds: Vec<World<'_>> = plans.map(new).collect();
        let mut now = 0;
        while now < LENGTH_TIMES_MAX * last_scrape {
            worlds.iter_mut().for_each(|world| world.step(now));
            // By then every source is lost, and nothing has a reason to wait.
            let is_over = |it: &World<'_>| {
                now >= it.busy_until.max(last_scrape)
                    + if it.bodies.is_empty() { 30_000 } else { 8 * it.plan.hold_window }
                    && it.replicas.iter().all(|it| it.proxied.is_empty())
            };
            if worlds.iter().all(is_over) {
                return worlds.into_iter().map(World::finish).collect();
            }
            let next = worlds.iter().map(World::next_event).fold(now + IDLE_STEP, u64::min);
            now = next.next_multiple_of(STEP).max(now + STEP);
        }
        Err("the senders never get rid of their samples".into())
    }

    fn new(
        uses_fast_path: bool,
        plan: &'p Plan,
        mutation: Mutation,
        memory: &'p HoldMemory,
        last_scrape: u64,
    ) -> World<'p> {
        let mut dice = plan.dice.clone();
        let replicas =
            (0..plan.senders.len()).map(|it| Replica::new(it, plan, &mut dice)).collect();
        let (hold_window, gap_wait) = (Millis(mutation.hold_window(plan)), Millis(plan.gap_wait));
        World {
            plan,
            mutation,
            twin_dice: Dice::new(dice.next()),
            dice,
            memory,
            used: MemoryUse::default(),
            body_bytes: 0,
            last_scrape,
            busy_until: 0,
            now: 0,
            agenda: Agenda::default(),
            replicas,
            ranked: Vec::new(),
            heard: vec![None; plan.senders.len()],
            elects_at: 0,
            ledger: GroupLedger::new(LedgerSettings {
                hold_window,
                gap_wait,
                out_of_order: mutation.out_of_order(plan),
                coverage_min: if mutation == Mutation::PairNobody { 101 } else { COVERAGE_MIN },
                uses_fast_path,
            }),
            bodies: BTreeMap::new(),
            rejected: Vec::new(),
            paced: Vec::new(),
            newest: vec![0; plan.senders.len()],
            paused_until: 0,
            checked_at: 0,
            record: Record::new(plan),
        }
    }

    /// Returns the time before which nothing happens but ticks.
    fn next_event(&self) -> u64 {
        let senders = self.replicas.iter().map(Replica::idle_until);
        senders.chain(self.agenda.next_at()).fold(self.elects_at, u64::min)
    }

    fn finish(mut self) -> Result<Record, String> {
        self.record.steps = self.ledger.work_done();
        self.record.ticks = self.replicas.into_iter().map(Replica::into_ticks).collect();
        let sources = (0..self.plan.senders.len() as u64).map(SourceId);
        self.record.counts = sources.map(|it| self.ledger.counts(it).unwrap_or_default()).collect();
        match self.bodies.first_key_value() {
            Some(request) => Err(format!("never released: {request:?}")),
            None => Ok(self.record),
        }
    }

    fn on(&mut self, happens: Happens) {
        match happens {
            Happens::Reaches(batch, tried, back) => self.on_reached(batch, tried, back),
            Happens::Answered(batch, tried, reply) => self.on_answered(batch, tried, reply),
        }
    }

    /// Tells the ledger what the attempt has reached, and returns the reply as a waiting sender gets
    /// it: a short rate limit becomes a 503 of the proxy's.
    fn on_attempt(&mut self, batch: &mut Batch, tried: Option<Try>, reply: Reply) -> Reply {
        let is_kept = tried.is_some() && self.plan.retries_rate_limits;
        let is_sent = reply.is_sent || self.mutation == Mutation::TakeUnsentAsProof;
        let outcome = if is_sent { outcome_of(reply.answer) } else { Outcome::NothingSent };
        let scraped_at = self.ledger.scraped_at(batch).filter(|_| is_kept);
        let mut attempt = attempt_of(outcome, scraped_at, UnixMillis(self.now as i64));
        if tried.is_none() && reply.status() >= 429 {
            let points = self.points_of(batch).1;
            attempt.filtered =
                points.iter().map(|it| self.plan.filtered.contains(&it.series)).collect();
        }
        self.ledger.on_attempt(batch, &attempt, Millis(self.now));
        if let Some(tried) = tried.filter(|_| attempt.answer != reply.answer) {
            self.record.refusals.entry((tried.replica, tried.shard)).or_default().push(self.now);
        }
        Reply { answer: attempt.answer, ..reply }
    }

    fn on_answered(&mut self, mut batch: Batch, tried: Option<Try>, reply: Reply) {
        let reply = self.on_attempt(&mut batch, tried, reply);
        let ((replica, points), request, now) = (self.points_of(&batch), batch.request, self.now);
        let (is_poison, status) =
            (matches!(reply.fault, Some(Fault::Poisoned(..))), reply.status());
        if is_traced() && reply.answer != Answer::Stored {
            println!("{now}: {request:?} gets {status}, for {:?}", reply.fault);
        }
        let whole = &self.bodies[&request].1;
        if tried.is_some() && status == 204 {
            self.record.on_acknowledged(replica, whole);
        }
        if reply.answer == Answer::Stored {
            self.record.on_taken_by_storage(replica, &points, &self.ranked);
        } else if tried.is_some() && status == 429 {
            self.record.on_told_throttled(replica, whole, now);
        }
        if tried.is_some()
            && (is_poison || status == 429 && !self.plan.senders[replica].retries_throttled)
        {
            self.record.on_ended(replica, whole, now);
        }
        if let Answer::Throttled { retry_after: Some(pause), .. } = reply.answer {
            self.paused_until = now + pause.0;
        }
        let owned =
            (self.mutation == Mutation::OwnFailedRequests && tried.is_some() && status >= 500)
                .then(|| whole.clone());
        self.ledger.on_answer(batch, self.mutation.answer(reply.answer), Millis(now));
        if let Some(points) = owned {
            let samples = self.samples_of(replica, &points);
            let admission =
                self.ledger.on_acknowledged(SourceId(replica as u64), &samples, Millis(now));
            self.on_admission(admission, (replica, None), points);
        }
        if is_poison
            && points.iter().any(|it| it.is_poison && self.record.is_acknowledged(replica, it))
        {
            self.on_stuck(replica);
        } else if is_poison && self.rejected.contains(&request) && now > self.last_scrape {
            // The law allows no delay behind the rest of a rejected request. It is only cleared away.
            self.ledger.skip(Millis(now));
        }
        self.rejected.extend(tried.filter(|_| status == 400).map(|_| request));
        match self.paced.iter_mut().find(|it| it.0 == request && tried.is_some()) {
            Some((_, _, answer, since)) => (*answer, *since) = (Some(status), now),
            None => tried.into_iter().for_each(|tried| self.answer(tried, status)),
        }
        self.busy_until = now;
    }

    /// The storage refuses acknowledged samples for ever. Once their sender is mended, an operator skips
    /// them if it is the promoted source, and otherwise only at the end.
    fn on_stuck(&mut self, replica: usize) {
        let (now, is_promoted) = (self.now, self.record.was_promoted(replica, self.now));
        if is_promoted {
            push_period(&mut self.record.stuck[replica], now.saturating_sub(GRACE)..now);
        }
        let is_mended = !self
            .plan
            .faults_at(now)
            .any(|it| matches!(it, Fault::Poisoned(of, _) if of == replica));
        if is_promoted && is_mended || now > self.last_scrape {
            self.record.skips.push(now);
            self.ledger.skip(Millis(now));
        }
    }

    fn step(&mut self, now: u64) {
        while let Some((at, happens)) = self.agenda.next_until(now) {
            self.now = at;
            self.on(happens);
            self.poll();
        }
        self.now = now;
        self.ledger.set_present(UnixMillis(now as i64));
        for number in 0..self.replicas.len() {
            let replica = &mut self.replicas[number];
            replica.scrape(self.plan, now, self.last_scrape, &mut self.dice);
            twin::write_directly(replica, self.plan, &mut self.record, &mut self.twin_dice, now);
            while let Some(tried) = self.replicas[number].proxied.poll_request(now) {
                self.busy_until = now;
                match self.plan.has(Fault::Cut(number), now) {
                    true => self.answer(tried, 503),
                    false => self.on_request(tried),
                }
            }
        }
        if now >= self.elects_at {
            self.elect();
        }
        self.ledger.on_tick(Millis(now));
        while self.ledger.poll_overlap_count(Millis(now)).is_some() {}
        self.poll();
        if now >= self.checked_at + CHECKED_EVERY {
            self.checked_at = now;
            self.ledger.assert_invariants();
        }
    }

    /// Frees the released bodies, and tells the ledger how much room is left.
    fn release(&mut self) {
        for orphans in self
            .ledger
            .take_orphans()
            .into_iter()
            .filter(|_| self.mutation != Mutation::LeaveOrphans)
        {
            let (replica, points) = &self.bodies[&orphans[0].request];
            let marker = |it: &Orphan| Point {
                time: it.time().0,
                kind: Kind::StaleMarker,
                ..points[it.place as usize]
            };
            let (replica, markers) = (*replica, Vec::from_iter(orphans.iter().map(marker)));
            self.record.on_made(replica, &markers, self.now);
            self.body_bytes += markers.len() * SAMPLE_BYTES;
            self.bodies
                .insert(self.ledger.on_orphans(&orphans, Millis(self.now)), (replica, markers));
        }
        while let Some(request) = self.ledger.poll_released() {
            let (_, points) = self.bodies.remove(&request).expect("a request is released once");
            self.body_bytes -= points.len() * SAMPLE_BYTES;
        }
        let table = self.ledger.table_bytes();
        let used = MemoryUse { table, held: self.ledger.bytes() - table + self.body_bytes };
        // Each world is a tenant with one group, whose own use is all that counts.
        let tenant = TenantUsage::new(&Default::default());
        self.memory.change(&tenant, std::mem::replace(&mut self.used, used), used);
        let room = self.memory.room_for(used);
        self.ledger.set_room(room);
        let keeps_ended = self.memory.has_room_for_ended_series();
        self.ledger.set_keeps_ended(keeps_ended && self.mutation != Mutation::ForgetEndedSeries);
        self.ledger.set_closing(
            self.mutation == Mutation::HurryWithoutRoom && self.memory.is_nearly_full(),
        );
    }

    /// Stands in for the election: a lost source goes to the end, and one that an operator wants to the front.
    fn elect(&mut self) {
        let before = self.ranked.clone();
        let promotions = self.plan.promotions.iter().map(|(at, _)| at / STEP * STEP);
        self.elects_at = promotions.filter(|at| at + STEP > self.now).min().unwrap_or(u64::MAX);
        for (replica, heard) in self.heard.iter().enumerate() {
            let (Some(heard), id) = (*heard, SourceId(replica as u64)) else { continue };
            let seat = self.plan.senders[replica].seat;
            let own = self.plan.targets.iter().filter(|it| it.seat == seat);
            let pause = own.map(|it| it.longest_interval()).min().unwrap_or_default();
            let expires = heard + 2 * pause + HEALTH_EXPIRY;
            let is_live = self.now <= expires || self.replicas[replica].proxied.is_waiting();
            if is_live {
                self.elects_at = self.elects_at.min(expires);
            }
            match self.ranked.iter_mut().find(|it| it.id == id) {
                Some(known) => known.is_live = is_live,
                None => self.ranked.push(RankedSource {
                    id,
                    seat,
                    is_live,
                    defers_to_preferred: false,
                    sender: Default::default(),
                }),
            }
        }
        let wanted = self.plan.promotions.iter().find(|(at, _)| at / STEP == self.now / STEP);
        let is_wanted =
            |it: &RankedSource| wanted.is_some_and(|(_, replica)| it.id.0 == *replica as u64);
        self.ranked.sort_by_key(|it| (!it.is_live, !is_wanted(it)));
        if self.ranked != before {
            self.record.on_election(&self.ranked, self.now);
            self.ledger.on_election(&self.mutation.ranked(&self.ranked, self.plan));
            for new in promoted(&self.ranked).filter(|it| !promoted(&before).any(|old| old == *it))
            {
                self.replicas[new.1].on_promoted();
            }
        }
    }

    fn sample_of(&self, replica: usize, point: &Point) -> Sample {
        let (number, is_first) =
            (point.series / SERIES_OF_TARGET, point.series.is_multiple_of(SERIES_OF_TARGET));
        let is_first_again =
            |number| self.plan.has_two_forms && number + 1 == self.plan.targets.len();
        let of =
            |number: usize| TargetId(if is_first_again(number) { 1 } else { number as u64 + 1 });
        let (target, role) = match self.plan.targets[number].origin {
            Origin::Rule { labels: RuleLabels::NoTarget, .. } | Origin::Ruler => {
                (TargetId::NONE, Role::Plain)
            }
            Origin::Rule { labels: RuleLabels::OfWatched, watched, .. } => {
                (of(watched), Role::Plain)
            }
            Origin::Rule { labels: RuleLabels::Alert, .. } => (TargetId::NONE, Role::Alert),
            Origin::Scrape if is_first => (of(number), Role::Up),
            _ if self.plan.values == Values::Gauges => (of(number), Role::Plain),
            _ => (of(number), Role::Counter),
        };
        let sample = Sample {
            series: SeriesId((point.series as u128 + 1).wrapping_mul(u128::MAX / 0x1_0001_0003)),
            time: UnixMillis(point.time),
            target,
            kind: point.kind,
            role,
            value: RoughValue::of_bits(
                self.plan.value(replica, point.series, point.time).to_bits(),
            ),
        };
        self.mutation.sample(sample, replica, self.plan)
    }

    fn samples_of(&self, replica: usize, points: &[Point]) -> Vec<Sample> {
        points.iter().map(|it| self.sample_of(replica, it)).collect()
    }

    fn on_request(&mut self, tried: Try) {
        let points = self.replicas[tried.replica].proxied.points(tried).to_vec();
        self.heard[tried.replica] = Some(self.now);
        self.elect();
        let samples = self.samples_of(tried.replica, &points);
        self.newest[tried.replica] = points.last().map_or(0, |it| it.time);
        self.record.traffic += points.len() as u64;
        self.release();
        let (source, now) = (SourceId(tried.replica as u64), Millis(self.now));
        if self.mutation == Mutation::WalkChains {
            samples.iter().for_each(|it| _ = self.ledger.explain(it.series, now));
        }
        let admission = match self.mutation {
            Mutation::TakeAnyLead | Mutation::WalkChains
                if !self.record.was_promoted(tried.replica, self.now) =>
            {
                self.ledger.on_acknowledged(source, &samples, now)
            }
            Mutation::PauseGroup if self.now < self.paused_until => Admission::Behind,
            Mutation::RefuseAheadOfStandby if self.is_ahead_of_standby(tried.replica) => {
                Admission::Ahead
            }
            _ => self.ledger.on_request(source, &samples, now),
        };
        if is_traced() {
            let points = Vec::from_iter(points.iter().map(|it| (it.series, it.time)));
            let room = self.memory.room_for(self.used);
            println!("{}: {} pushes {points:?}, {room:?}: {admission:?}", self.now, tried.replica);
            for (sample, (series, _)) in samples.iter().zip(points) {
                self.ledger.watch(sample.series, now);
                let facts = self.ledger.explain(sample.series, now).into_iter();
                let reasons = facts.flat_map(|it| it.decisions.into_iter().chain(it.next));
                println!(
                    "    series {series}: {:?}",
                    Vec::from_iter(reasons.map(|(it, reason)| (it.time.0, reason)))
                );
            }
        }
        self.on_admission(admission, (tried.replica, Some(tried)), points);
    }

    fn is_ahead_of_standby(&self, replica: usize) -> bool {
        let seat = self.plan.senders[replica].seat;
        let mut others = self.ranked.iter().filter(|it| it.is_live && it.seat == seat);
        others.any(|it| {
            self.newest[it.id.0 as usize] + (self.plan.hold_window as i64) < self.newest[replica]
        })
    }

    fn on_admission(
        &mut self,
        admission: Admission,
        (replica, tried): (usize, Option<Try>),
        points: Vec<Point>,
    ) {
        let Admission::Taken { request, batch, is_held, is_paced } = admission else {
            let Some(tried) = tried else { return };
            self.record.refusals.entry((replica, tried.shard)).or_default().push(self.now);
            return self.answer(tried, 503);
        };
        let goes = batch.as_ref().map_or(0, |it| it.places.len());
        self.record.on_taken(replica, &points, (goes, is_held), self.now);
        // The proxy is bound from now on, even if the sender dies before a paced response.
        if batch.is_none() && tried.is_some() {
            self.record.on_acknowledged(replica, &points);
        }
        self.body_bytes += points.len() * SAMPLE_BYTES;
        self.bodies.insert(request, (replica, points));
        let paced = tried.filter(|_| is_paced);
        self.paced.extend(paced.map(|it| (request, it, batch.is_none().then_some(204), self.now)));
        match batch {
            Some(batch) => self.send(batch, tried),
            None => {
                tried.filter(|_| !is_paced).into_iter().for_each(|tried| self.answer(tried, 204))
            }
        }
    }

    fn answer(&mut self, tried: Try, status: u16) {
        let is_cut = self.plan.has(Fault::Cut(tried.replica), self.now);
        self.elects_at = 0;
        if !is_cut {
            self.heard[tried.replica] = Some(self.now);
        }
        self.replicas[tried.replica].proxied.on_status(
            tried,
            if is_cut { 503 } else { status },
            self.now,
        );
    }

    fn poll(&mut self) {
        while self.ledger.has_due() {
            if let Some(batch) = self.ledger.poll_batch(Millis(self.now)) {
                self.send(batch, None);
            }
        }
        self.release();
        let is_due = |(request, _, status, since): &(RequestId, Try, Option<u16>, u64)| {
            status.is_some_and(|it| {
                it >= 500 || !self.bodies.contains_key(request) || self.now >= since + PACED_MAX.0
            })
        };
        let due = Vec::from_iter(self.paced.extract_if(.., |it| is_due(it)));
        due.into_iter()
            .for_each(|(_, tried, status, _)| self.answer(tried, status.unwrap_or_default()));
    }

    fn points_of(&self, batch: &Batch) -> (usize, Vec<Point>) {
        let (replica, points) = &self.bodies[&batch.request];
        (*replica, batch.places.iter().map(|place| points[*place as usize]).collect())
    }

    fn send(&mut self, batch: Batch, tried: Option<Try>) {
        let (replica, points) = self.points_of(&batch);
        self.record.on_sent(replica, &points, self.now);
        if is_traced() {
            let points = Vec::from_iter(points.iter().map(|it| (it.series, it.time)));
            println!("{}: sends {:?} of {replica}: {points:?}", self.now, batch.request);
        }
        let [there, back] = Reply::delays(tried.and_then(|it| it.luck), &mut self.dice);
        self.agenda.plan(self.now + there, Happens::Reaches(batch, tried, back));
    }

    fn on_reached(&mut self, batch: Batch, tried: Option<Try>, back: u64) {
        let (replica, points) = self.points_of(&batch);
        let reply = Reply::to(replica, &points, self.plan, self.now, &mut self.dice);
        let reply = if batch.is_late_fill { reply.to_late_fill() } else { reply };
        let (dropped, sent): (Vec<_>, Vec<_>) =
            points.iter().partition(|it| self.plan.filtered.contains(&it.series));
        if !batch.is_late_fill || reply.answer != Answer::Rejected {
            self.record.on_reached(replica, &sent, reply, self.plan, self.now);
        }
        if tried.is_none() || reply.status() < 429 {
            self.record.on_reached(replica, &dropped, Reply::NOTHING_SENT, self.plan, self.now);
        }
        let answered = reply.answered(self.now, back);
        if reply.fault == Some(Fault::Mute) && tried.is_some() {
            let next_try = answered + self.replicas[replica].proxied.pause;
            push_period(&mut self.record.unanswered[replica], self.now..next_try);
        }
        self.agenda.plan(answered, Happens::Answered(batch, tried, reply));
    }
}
