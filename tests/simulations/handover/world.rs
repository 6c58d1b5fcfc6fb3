//! Time, the network between the parts, and the faults.

use std::collections::BTreeMap;

use crate::agenda::Agenda;
use crate::check::{self, Acknowledged, Violation};
use crate::endpoint::{Endpoint, Mood, read};
use crate::handover::cause::Evidence;
use crate::handover::message::Message;
use crate::handover::mutation::Mutation;
use crate::handover::plan::{Fault, Plan, SLOW_INTERVAL, SLOW_MAX};
use crate::handover::proxy::Proxy;
use crate::sender::{Point, Queue, REPLICAS_MAX, Replica, stamp};
use highlander::election::group_view::HandoverStage;
use highlander::handover::kept_requests::DeliveryOutcome;
use highlander::wire::remote_write::write_request::WriteRequest;

#[derive(Clone, Debug)]
pub enum Happens {
    /// Replica, generation, series.
    Scrape(usize, u64, usize),
    /// A scrape is over: replica, generation, sample.
    Scraped(usize, u64, Point),
    Metadata(usize),
    Send(usize, usize, u64),
    Arrive(usize, usize, u64, WriteRequest),
    /// Replica, shard, number of the attempt, status, and when it was decided.
    Answer(usize, usize, u64, u16, u64),
    Reach(u64),
    Returned(u64, DeliveryOutcome),
    Proxy(Box<Message>),
    Beat,
    Fault(usize),
}

impl Happens {
    /// Only a sender is concerned, not the proxy.
    fn is_senders(&self) -> bool {
        use Happens::{Answer, Metadata, Scrape, Scraped, Send};
        matches!(self, Scrape(..) | Scraped(..) | Metadata(_) | Send(..) | Answer(..))
    }
}

pub struct World {
    pub plan: Plan,
    pub now: u64,
    agenda: Agenda<Happens>,
    tickets: u64,
    replicas: Vec<Replica>,
    proxy: Proxy,
    endpoint: Endpoint,
    /// Begin of the closed hand-over, or of the endpoint's good mood in it.
    closed_since: Option<u64>,
    scraped: Vec<Point>,
    acknowledged: Vec<Acknowledged>,
    /// Spans in which each replica did not run, or did not reach the proxy.
    absent: Vec<Vec<(u64, u64)>>,
    violation: Option<String>,
    /// Arrival of the last message of each channel.
    channels: BTreeMap<usize, u64>,
}

/// Timeouts of a sender, and of the proxy for the endpoint.
const SENDER_TIMEOUT: u64 = 30_000;
const REMOTE_TIMEOUT: u64 = 3_000;
/// The longest hand-over while the endpoint is well.
const CLOSED_MAX: u64 = 30_000;
/// The time after which a source is replaced whose last samples are missing.
const LOST_AFTER_MAX: i64 = 30_000;

thread_local! {
    /// The steps of the runs that look for a simpler plan are not printed.
    pub static IS_SHRINKING: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

pub fn is_traced() -> bool {
    static TRACED: std::sync::OnceLock<bool> = std::sync::OnceLock::new();
    *TRACED.get_or_init(|| std::env::var("SIM_TRACE").is_ok()) && !IS_SHRINKING.get()
}

impl World {
    pub fn new(plan: Plan) -> World {
        World {
            now: 0,
            agenda: Agenda::default(),
            tickets: 0,
            replicas: plan.sources.iter().map(Replica::new).collect(),
            proxy: Proxy::new(&plan),
            endpoint: Endpoint {
                clock_ms: plan.clocks_ms(),
                overtakes: plan.overtakes(),
                refused: plan.refused,
                ..Endpoint::new()
            },
            closed_since: None,
            scraped: Vec::new(),
            acknowledged: Vec::new(),
            absent: plan.sources.iter().map(|source| absent_at_first(source.joins)).collect(),
            violation: None,
            channels: BTreeMap::new(),
            plan,
        }
    }

    pub fn run(&mut self) -> Result<(), String> {
        if is_traced() {
            println!("{:#?}", self.plan);
        }
        for replica in 0..self.replicas.len() {
            let source = self.plan.sources[replica].clone();
            self.scrape_all(replica, 0, 1000 + source.phase, 0);
            self.at(5000 + source.phase, Happens::Metadata(replica));
            if source.joins > 0 {
                self.plan.faults.push((source.joins, Fault::Mend(replica)));
            }
        }
        for (number, (at, _)) in self.plan.faults.clone().into_iter().enumerate() {
            self.at(at, Happens::Fault(number));
        }
        self.at(100, Happens::Beat);
        while let Some((at, happens)) = self.agenda.next() {
            if at > self.plan.end {
                break;
            }
            self.now = at;
            self.proxy.ticker.now = at;
            let is_senders = happens.is_senders();
            self.happen(happens);
            if !is_senders {
                self.follow_up();
                self.look();
            }
            if let Some(violation) = self.violation.take() {
                return Err(format!("at {at} ms: {violation}"));
            }
        }
        let waits = self.plan.sources.iter().map(|source| source.batch_wait + source.lag);
        let is_slow = self.plan.sources.iter().any(|source| source.slow_percent > 0);
        let record = check::Record {
            series: &self.plan.series,
            interval: self.plan.interval,
            end: self.plan.end,
            slow_max: if is_slow { SLOW_MAX } else { 0 },
            wait_max: waits.max().unwrap_or_default(),
            backlog: self.backlog(),
            hold_bytes_max: self.plan.hold_bytes_max,
            endpoint: &self.endpoint,
            acknowledged: &self.acknowledged,
            absent: &self.absent,
            changes_max: self.proxy.changes_max,
            promoted: self.proxy.view.promoted.map(|promoted| promoted.source.0 as usize),
            changed: self.proxy.changed,
            thin: self.proxy.thin.0,
            behind: &self.behind(),
            terms: &self.proxy.terms,
        };
        if is_traced() {
            record.print();
        }
        if let Err(Violation { text, missing }) =
            record.check_covered().and_then(|()| record.check_whole())
        {
            let evidence = Evidence {
                plan: &self.plan,
                record: &record,
                proxy: &self.proxy,
                scraped: &self.scraped,
            };
            let cause = missing.map(|it| format!("\n  cause: {:?}", evidence.cause_of(it)));
            return Err(text + &cause.unwrap_or_default());
        }
        self.check_rest()
    }

    /// Number of promotions so far.
    pub fn promotions(&self) -> usize {
        self.proxy.terms.len()
    }

    /// See [`check::Record::backlog`].
    fn backlog(&self) -> u64 {
        let promoted = self.proxy.view.promoted.map(|promoted| promoted.source.0 as usize);
        let oldest = promoted.and_then(|promoted| self.replicas[promoted].oldest_unsent());
        let true_time = oldest.map_or(self.now as i64, |oldest| self.endpoint.true_time(oldest));
        self.now.saturating_sub(u64::try_from(true_time).unwrap_or(0))
    }

    /// A wrong clock is no reason to change the promoted source.
    fn check_rest(&self) -> Result<(), String> {
        let is_off = self.plan.clocks_ms() != [0; REPLICAS_MAX];
        // Between two scrapes further apart than the allowed lag, each source lags in turn.
        let may_change = self.plan.lag_max.is_some() || self.plan.interval >= SLOW_INTERVAL;
        let (promotions, faults) = (self.proxy.terms.len(), self.plan.faults.len());
        match is_off && !may_change && promotions > 2 * self.plan.sources.len() + faults {
            true => Err(format!("{promotions} promotions for {faults} faults")),
            false => Ok(()),
        }
    }

    /// See [`check::Record::behind`].
    fn behind(&self) -> Vec<(i64, i64)> {
        let ends = self.proxy.terms.iter().skip(1).map(|(from, _)| *from).chain([self.plan.end]);
        let terms = self.proxy.terms.iter().zip(ends);
        let of_behind = terms.filter(|((_, source), _)| {
            source.is_some_and(|source| self.plan.sources[source.0 as usize].clock_ms < 0)
        });
        of_behind.map(|((from, _), to)| (*from as i64 - LOST_AFTER_MAX, to as i64)).collect()
    }

    /// Checks the promises that hold at every step.
    fn look(&mut self) {
        let taken = self.proxy.taken();
        if taken > self.plan.hold_bytes_max && taken > self.proxy.taken_max() {
            let violation = format!("P5: {taken} bytes, {} allowed", self.proxy.taken_max());
            self.violation.get_or_insert(violation);
        }
        let is_closed = matches!(self.proxy.view.stage, HandoverStage::Closed(_));
        let is_well = is_closed && self.endpoint.mood == Mood::Well;
        self.closed_since = is_well.then(|| self.closed_since.unwrap_or(self.now));
        if self.closed_since.is_some_and(|since| self.now > since + CLOSED_MAX) {
            self.violation.get_or_insert("P9: a hand-over keeps everybody waiting".to_owned());
        }
    }

    fn at(&mut self, at: u64, happens: Happens) {
        self.agenda.plan(at, happens);
    }

    fn after(&mut self, delay: u64, happens: Happens) {
        self.at(self.now + delay, happens);
    }

    fn delay(&mut self) -> u64 {
        self.plan.dice.delay()
    }

    fn happen(&mut self, happens: Happens) {
        match happens {
            Happens::Scrape(replica, generation, series) => {
                self.scrape(replica, generation, series)
            }
            Happens::Scraped(replica, generation, point) => {
                self.scraped(replica, generation, point)
            }
            Happens::Metadata(replica) => self.metadata(replica),
            Happens::Send(replica, shard, generation) => self.send(replica, shard, generation),
            Happens::Arrive(replica, shard, ticket, push) => {
                // Requests that a dead source had written are still read.
                self.proxy.on_request((replica, shard, ticket), push, self.now);
            }
            Happens::Answer(replica, shard, ticket, status, decided) => {
                self.answer((replica, shard, ticket), status, decided);
            }
            Happens::Reach(job) => self.reach(job),
            Happens::Returned(job, outcome) => self.proxy.on_returned(job, outcome, self.now),
            Happens::Proxy(message) => self.proxy.on_message(*message, self.now),
            Happens::Beat => {
                let reaches: [bool; REPLICAS_MAX] = std::array::from_fn(|it| {
                    self.replicas.get(it).is_some_and(|it| it.alive && !it.cut)
                });
                self.proxy.on_beat(self.now, &reaches[..self.replicas.len()]);
                self.drop_met_limits();
                self.after(100, Happens::Beat);
            }
            Happens::Fault(number) => self.fault(self.plan.faults[number].1),
        }
    }

    fn drop_met_limits(&mut self) {
        let is_met = |limit: &Happens| match *limit {
            Happens::Returned(job, _) => !self.proxy.has_job(job),
            Happens::Answer(replica, shard, ticket, ..) => {
                self.replicas[replica].shards.get(shard).and_then(|it| it.awaited) != Some(ticket)
            }
            _ => false,
        };
        self.agenda.drop_limits(0, is_met);
        self.agenda.drop_limits(1, is_met);
    }

    /// Carries out the effects of the proxy.
    fn follow_up(&mut self) {
        for job in self.proxy.jobs_out.drain(..) {
            self.agenda.plan(self.now + self.plan.dice.delay(), Happens::Reach(job));
            // The proxy does not wait for ever, whatever the endpoint does.
            let late = Happens::Returned(job, DeliveryOutcome::Doubtful);
            self.agenda.plan_limit(0, self.now + REMOTE_TIMEOUT, late);
        }
        for ((replica, shard, ticket), status) in self.proxy.answers_out.drain(..) {
            let answer = Happens::Answer(replica, shard, ticket, status, self.now);
            self.agenda.plan(self.now + self.plan.dice.delay(), answer);
        }
        for message in std::mem::take(&mut self.proxy.messages_out) {
            // One channel keeps its order; two of them do not.
            let channel = message.channel();
            let at = self.now + self.plan.dice.between(0, 5);
            let last = self.channels.entry(channel).or_default();
            *last = at.max(*last);
            let at = *last;
            self.at(at, Happens::Proxy(Box::new(message)));
        }
    }

    /// A Prometheus scrapes its targets one after the other, spread over the interval; after a
    /// restart it needs an interval to have them all.
    fn scrape_all(&mut self, replica: usize, generation: u64, first: u64, late: u64) {
        let count = self.plan.series.len() as u64;
        for series in 0..self.plan.series.len() {
            let spread = self.plan.interval * self.plan.spread_percent / 100;
            let offset = (series as u64 * spread) / count;
            let offset = offset + if series == 0 { late } else { 0 };
            self.at(first + offset, Happens::Scrape(replica, generation, series));
        }
    }

    fn scrape(&mut self, replica: usize, generation: u64, series: usize) {
        let (now, interval) = (self.now, self.plan.interval);
        if self.replicas[replica].generation != generation {
            return;
        }
        self.at(now + interval, Happens::Scrape(replica, generation, series));
        let (from, to) = self.plan.series[series];
        if !self.replicas[replica].is_running() || now < from {
            return;
        }
        // A replica that was absent when a series ended does not know of it any more.
        if now >= to.saturating_add(interval) {
            return;
        }
        let is_stale = now >= to;
        let at = stamp(now, replica) + self.plan.sources[replica].clock_ms;
        let point = Point { series, at, is_stale };
        let is_slow = self.plan.dice.chance(self.plan.sources[replica].slow_percent);
        let longest = SLOW_MAX.min(interval - 1);
        let slow = if is_slow { self.plan.dice.between(longest / 4, longest) } else { 0 };
        let delay = self.plan.sources[replica].lag + slow;
        self.after(delay, Happens::Scraped(replica, generation, point));
    }

    fn scraped(&mut self, replica: usize, generation: u64, point: Point) {
        let source = &mut self.replicas[replica];
        if source.generation != generation || !source.is_running() {
            return;
        }
        let shard = source.scrape(point);
        self.scraped.push(point);
        let delay = self.plan.dice.between(0, self.plan.sources[replica].batch_wait);
        self.after(delay, Happens::Send(replica, shard, generation));
    }

    fn metadata(&mut self, replica: usize) {
        let generation = self.replicas[replica].generation;
        self.replicas[replica].shards[0].owes_metadata = true;
        self.after(1, Happens::Send(replica, 0, generation));
        self.after(20_000, Happens::Metadata(replica));
    }

    fn send(&mut self, replica: usize, shard: usize, generation: u64) {
        let source = &mut self.replicas[replica];
        if source.generation != generation || !source.is_running() || shard >= source.shards.len() {
            return;
        }
        if source.shards[shard].awaited.is_some() {
            return;
        }
        let Some(push) = source.load(shard).map(|batch| batch.push.clone()) else { return };
        if source.cut {
            return;
        }
        self.tickets += 1;
        source.shards[shard].awaited = Some(self.tickets);
        let (ticket, delay) = (self.tickets, self.delay());
        self.after(delay, Happens::Arrive(replica, shard, ticket, push));
        let late = self.now + SENDER_TIMEOUT;
        let answer = Happens::Answer(replica, shard, ticket, 504, late);
        self.agenda.plan_limit(1, late, answer);
    }

    fn send_all(&mut self, replica: usize) {
        let generation = self.replicas[replica].generation;
        for shard in 0..self.replicas[replica].shards.len() {
            self.after(1, Happens::Send(replica, shard, generation));
        }
    }

    fn answer(&mut self, who: (usize, usize, u64), status: u16, decided: u64) {
        let (replica, shard, ticket) = who;
        let source = &mut self.replicas[replica];
        let generation = source.generation;
        let awaited = source.shards.get(shard).and_then(|shard| shard.awaited);
        if !source.alive || awaited != Some(ticket) {
            return;
        }
        if source.frozen {
            // The answer lies in the socket until the source goes on.
            return self.after(200, Happens::Answer(replica, shard, ticket, status, decided));
        }
        let (points, delay) = source.shards[shard].on_answer(status);
        let points = points.into_iter();
        self.acknowledged.extend(points.map(|point| Acknowledged { point, decided }));
        self.after(delay, Happens::Send(replica, shard, generation));
    }

    fn reach(&mut self, job: u64) {
        let Some(push) = self.proxy.push_of(job) else { return };
        let mood = self.endpoint.mood;
        if is_traced() {
            println!("{}: job {job} {mood:?} {}", self.now, self.proxy.describe(job));
        }
        let is_taking = matches!(mood, Mood::Well | Mood::Mute | Mood::Slow);
        if is_taking && self.endpoint.refused.is_some() && self.is_refused(&push) {
            let delay = self.delay();
            return self.after(delay, Happens::Returned(job, DeliveryOutcome::Doubtful));
        }
        if is_taking {
            let (changes_max, given_up) = (self.proxy.changes_max, self.given_up(job));
            let stored = self.endpoint.store(&push, self.now, changes_max, given_up);
            self.violation = stored.err();
        }
        if mood == Mood::Rejecting {
            self.endpoint.reject(&push);
        }
        let (outcome, delay) = match mood {
            Mood::Well => (DeliveryOutcome::Acknowledged, self.delay()),
            Mood::Slow => (DeliveryOutcome::Acknowledged, self.plan.dice.between(300, 2500)),
            Mood::Failing => (DeliveryOutcome::Doubtful, self.delay()),
            Mood::Rejecting => (DeliveryOutcome::Rejected, self.delay()),
            Mood::Mute | Mood::Gone => return,
        };
        self.after(delay, Happens::Returned(job, outcome));
    }

    /// True if the sender gets the endpoint's 500 for an invalid series. `upstream::delivery` takes that
    /// series out, and sends the rest at once.
    fn is_refused(&self, push: &WriteRequest) -> bool {
        let is_invalid = |point: &Point| Some(point.series) == self.endpoint.refused;
        self.plan.mutation == Mutation::KeepInvalidSeries && read(push).iter().any(is_invalid)
    }

    /// The replica that sent this live request and does not wait for it any more. With other shards
    /// it sends the same samples at once, and either of the two may come first.
    fn given_up(&self, job: u64) -> Option<usize> {
        let (replica, shard, ticket) = self.proxy.who_of(job)?;
        let awaited = self.replicas[replica].shards.get(shard).and_then(|shard| shard.awaited);
        (awaited != Some(ticket)).then_some(replica)
    }

    fn fault(&mut self, fault: Fault) {
        if is_traced() {
            println!("{}: {fault:?}", self.now);
        }
        match fault {
            Fault::Crash(replica, queue) => {
                self.leave(replica);
                self.replicas[replica].crash(queue);
            }
            Fault::Restart(replica) => {
                self.come_back(replica);
                let source = &mut self.replicas[replica];
                source.alive = true;
                let generation = source.generation;
                let delay = self.plan.dice.between(0, self.plan.interval - 1);
                let late = self.plan.sources[replica].late;
                self.scrape_all(replica, generation, self.now + delay, late);
                self.send_all(replica);
            }
            Fault::Freeze(replica) => {
                self.leave(replica);
                self.replicas[replica].frozen = true;
            }
            Fault::Thaw(replica) => {
                self.come_back(replica);
                self.replicas[replica].frozen = false;
                self.send_all(replica);
            }
            Fault::Cut(replica) => {
                self.leave(replica);
                self.replicas[replica].cut();
            }
            Fault::Mend(replica) => {
                self.come_back(replica);
                self.replicas[replica].cut = false;
                self.send_all(replica);
            }
            Fault::Outage => {
                for replica in 0..self.replicas.len() {
                    self.leave(replica);
                    self.replicas[replica].cut();
                }
                if let Some(promoted) = self.proxy.view.promoted {
                    self.replicas[promoted.source.0 as usize].crash(Queue::Lost);
                }
            }
            Fault::Revive => {
                for replica in 0..self.replicas.len() {
                    if !std::mem::replace(&mut self.replicas[replica].alive, true) {
                        let generation = self.replicas[replica].generation;
                        let delay = self.plan.dice.between(0, self.plan.interval - 1);
                        self.scrape_all(replica, generation, self.now + delay, 0);
                    }
                }
            }
            Fault::Reshard(replica, shards) => {
                self.replicas[replica].reshard(shards);
                self.send_all(replica);
            }
            Fault::Weigh(replica, weight) => self.proxy.traces[replica].weight = weight,
            Fault::Want(replica, pin) => self.proxy.on_wanted(replica, pin, self.now),
            Fault::Endpoint(mood) => self.endpoint.mood = mood,
        }
    }

    fn leave(&mut self, replica: usize) {
        self.absent[replica].push((self.now, u64::MAX));
    }

    fn come_back(&mut self, replica: usize) {
        if let Some((_, to)) = self.absent[replica].last_mut() {
            *to = self.now;
        }
    }
}

fn absent_at_first(joins: u64) -> Vec<(u64, u64)> {
    if joins > 0 { vec![(0, u64::MAX)] } else { Vec::new() }
}
