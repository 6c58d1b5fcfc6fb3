//! Time, the network between the parts, and the faults.

use highlander::handover::kept_requests::DeliveryOutcome;
use highlander::wire::remote_write::write_request::WriteRequest;

use crate::agenda::Agenda;
use crate::queue::disk::SimDisk;
use crate::seats::check::{Acknowledged, Record};
use crate::seats::member::Member;
use crate::seats::plan::{Fault, Plan};
use crate::seats::proxy::{Proxy, Who};
use crate::seats::storage::Storage;
use crate::sender::Point;

const REQUEST_BYTES_MAX: usize = 4096;

/// A newcomer that finds the memory full waits for its place until an open hand-over has ended: two windows at most.
const OVERTIME_MAX: u64 = 300_000;

#[derive(Clone, Debug)]
enum Happens {
    /// Member, generation, place of the target.
    Scrape(usize, u64, usize),
    Send(usize, usize, u64),
    Arrive(Who, WriteRequest),
    Answer(Who, u16),
    Reach(u64),
    Returned(u64, DeliveryOutcome),
    Coordinator,
    Core(usize),
    Beat,
    Fault(Fault),
}

pub struct World {
    pub plan: Plan,
    now: u64,
    agenda: Agenda<Happens>,
    tickets: u64,
    /// Requests up to this one were sent on connections that have broken.
    broken_tickets: u64,
    members: Vec<Member>,
    proxy: Proxy,
    is_proxy_dead: bool,
    disk: SimDisk,
    /// The number of acknowledged samples when all files were last on the disk.
    written_back: usize,
    /// Older samples may border on the hole that a power cut has left.
    promised_from: i64,
    pub storage: Storage,
    /// The age of the oldest kept request when the last fault began.
    pub kept_at_fault: i64,
    acknowledged: Vec<Acknowledged>,
    is_coordinator_due: bool,
    /// When a hand-over was last under way, or a source had no place.
    delayed_at: u64,
}

pub fn is_traced() -> bool {
    static TRACED: std::sync::OnceLock<bool> = std::sync::OnceLock::new();
    *TRACED.get_or_init(|| std::env::var("SEATS_TRACE").is_ok())
}

/// Each stored request with this target is printed.
fn traced_target() -> Option<usize> {
    static TARGET: std::sync::OnceLock<Option<usize>> = std::sync::OnceLock::new();
    *TARGET.get_or_init(|| std::env::var("SEATS_TARGET").ok()?.parse().ok())
}

impl World {
    pub fn new(plan: Plan) -> World {
        let members = plan.members.iter().enumerate();
        let disk = SimDisk::sound(plan.end);
        World {
            now: 0,
            agenda: Agenda::default(),
            tickets: 0,
            broken_tickets: 0,
            members: members.map(|(it, member)| Member::new(it, member, plan.naming)).collect(),
            proxy: Proxy::new(&plan, &disk, 0),
            is_proxy_dead: false,
            disk,
            written_back: 0,
            promised_from: 0,
            storage: Storage::default(),
            kept_at_fault: 0,
            acknowledged: Vec::new(),
            is_coordinator_due: false,
            delayed_at: 0,
            plan,
        }
    }

    pub fn run(&mut self) -> Result<(), String> {
        self.run_unchecked()?;
        let record = Record {
            plan: &self.plan,
            storage: &self.storage,
            acknowledged: &self.acknowledged,
            groups: self.proxy.groups(),
        };
        if is_traced() {
            record.print();
        }
        record.check()
    }

    /// Runs the plan, and does not look at what is stored.
    pub fn run_unchecked(&mut self) -> Result<(), String> {
        if is_traced() {
            self.plan.print();
        }
        for member in 0..self.members.len() {
            let joins = self.plan.members[member].joins;
            self.at(joins.max(1), Happens::Fault(Fault::Restart(member)));
        }
        for (at, fault) in self.plan.faults.clone() {
            self.at(at, Happens::Fault(fault));
        }
        self.at(self.beat(), Happens::Beat);
        // The promoted sources may overdraw it by a quarter, and by the requests that are under way.
        let shards: usize = self.plan.members.iter().map(|it| it.shards).sum();
        let memory_max = self.plan.hold_bytes * 5 / 4 + shards * REQUEST_BYTES_MAX;
        let end_max = self.plan.end + OVERTIME_MAX;
        while let Some((at, happens)) = self.agenda.next() {
            if at > self.plan.end {
                // Requests that wait at the senders, for a hand-over or a place, come after it.
                if at > self.delayed_at + 40_000 {
                    break;
                }
                if at > end_max {
                    return Err(format!("requests still wait at {at}"));
                }
                self.plan.end = at;
            }
            self.now = at;
            self.proxy.set_now(at);
            self.happen(happens);
            self.follow_up();
            let taken = self.proxy.memory_taken();
            if taken > memory_max {
                return Err(format!("P5: {taken} bytes at {at}, {memory_max} allowed"));
            }
        }
        Ok(())
    }

    /// All that the program finds odd about the senders.
    pub fn notes(&self) -> Vec<String> {
        let groups = self.proxy.groups().all();
        let notes = groups.values().map(|group| group.replica_notes().clone());
        notes.flat_map(|notes| notes.iter().map(ToString::to_string).collect::<Vec<_>>()).collect()
    }

    /// The program beats more often; nothing may depend on that.
    fn beat(&self) -> u64 {
        (self.plan.interval / 5).clamp(500, 1_000)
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
            Happens::Arrive(who, _) if self.is_proxy_dead => self.answer(who, 503),
            Happens::Coordinator if self.is_proxy_dead => self.is_coordinator_due = false,
            Happens::Returned(..) | Happens::Core(_) if self.is_proxy_dead => {}
            Happens::Beat if self.is_proxy_dead => self.after(self.beat(), Happens::Beat),
            Happens::Scrape(member, generation, target) => self.scrape(member, generation, target),
            Happens::Send(member, shard, generation) => self.send(member, shard, generation),
            Happens::Arrive((.., ticket), _) if ticket <= self.broken_tickets => {}
            Happens::Arrive(who, request) => self.proxy.on_request(who, &request, self.now),
            Happens::Answer(who, status) => self.answer(who, status),
            Happens::Reach(job) => self.reach(job),
            Happens::Returned(job, outcome) => self.proxy.on_returned(job, outcome),
            Happens::Coordinator => {
                self.is_coordinator_due = false;
                if self.proxy.on_coordinator() {
                    self.wake_coordinator();
                }
                for core in 0..self.proxy.cores() {
                    let delay = self.plan.dice.between(0, 5);
                    self.after(delay, Happens::Core(core));
                }
            }
            Happens::Core(core) => self.proxy.on_core(core, self.now),
            Happens::Beat => {
                self.proxy.on_beat(self.now);
                if self.proxy.is_replaying()
                    || self.now > self.plan.end - 1_000 && self.proxy.has_unplaced()
                {
                    self.delayed_at = self.now;
                }
                self.wake_coordinator();
                self.after(self.beat(), Happens::Beat);
            }
            Happens::Fault(fault) => self.fault(fault),
        }
    }

    fn wake_coordinator(&mut self) {
        if !std::mem::replace(&mut self.is_coordinator_due, true) {
            let delay = self.plan.dice.between(0, 5);
            self.after(delay, Happens::Coordinator);
        }
    }

    fn follow_up(&mut self) {
        while let Some(job) = self.proxy.jobs_out.pop_front() {
            let delay = self.storage_delay();
            self.after(delay, Happens::Reach(job));
        }
        while let Some((who, status)) = self.proxy.answers_out.pop_front() {
            let delay = self.delay();
            self.after(delay, Happens::Answer(who, status));
        }
        if self.proxy.has_news() && !self.is_proxy_dead {
            self.wake_coordinator();
        }
    }

    /// Each target has its own moment in the interval, another one at each replica.
    fn scrape_all(&mut self, member: usize) {
        let (generation, interval) = (self.members[member].generation, self.plan.interval);
        for place in 0..self.members[member].targets.len() {
            let target = self.members[member].targets[place] as u64;
            let offset = (self.plan.members[member].phase + target * 7_919) % interval;
            self.after(1 + offset, Happens::Scrape(member, generation, place));
        }
    }

    fn scrape(&mut self, member: usize, generation: u64, place: usize) {
        let (now, source) = (self.now, &mut self.members[member]);
        if source.generation != generation || !source.is_alive {
            return;
        }
        let is_reached = place < source.reached;
        let was_reached = std::mem::replace(&mut source.was_reached[place], is_reached);
        if is_reached || was_reached {
            let series = source.targets[place];
            let shard = source.scrape(Point { series, at: now as i64, is_stale: !is_reached });
            let delay = self.plan.dice.between(0, self.plan.members[member].batch_wait);
            self.after(delay, Happens::Send(member, shard, generation));
        }
        let interval = self.plan.interval_of(self.members[member].targets[place]);
        let kind = usize::from(interval != self.plan.interval);
        self.agenda.plan_limit(kind, now + interval, Happens::Scrape(member, generation, place));
    }

    fn send(&mut self, member: usize, shard: usize, generation: u64) {
        let source = &mut self.members[member];
        let is_there = source.generation == generation && source.is_alive && !source.is_cut;
        if !is_there || source.shards[shard].awaited.is_some() {
            return;
        }
        let Some(request) = source.load(shard) else { return };
        self.tickets += 1;
        source.shards[shard].awaited = Some(self.tickets);
        self.proxy.connect(member, shard, &self.plan);
        let (ticket, delay) = (self.tickets, self.delay());
        self.after(delay, Happens::Arrive((member, shard, ticket), request));
    }

    fn send_all(&mut self, member: usize) {
        let generation = self.members[member].generation;
        for shard in 0..self.members[member].shards.len() {
            self.after(1, Happens::Send(member, shard, generation));
        }
    }

    fn answer(&mut self, (member, shard, ticket): Who, status: u16) {
        let source = &mut self.members[member];
        if !source.is_alive || source.shards[shard].awaited != Some(ticket) {
            return;
        }
        let (points, delay) = source.shards[shard].on_answer(status);
        let generation = source.generation;
        let points = points.into_iter().filter(|point| point.at >= self.promised_from);
        self.acknowledged.extend(points.map(|point| Acknowledged { point, member }));
        self.after(delay, Happens::Send(member, shard, generation));
    }

    /// The way to the storage, and back.
    fn storage_delay(&mut self) -> u64 {
        match self.plan.dice.chance(1) {
            true => self.plan.dice.between(100, 900),
            false => self.plan.dice.between(1, 3),
        }
    }

    fn reach(&mut self, job: u64) {
        let Some(request) = self.proxy.request_of(job) else { return };
        let mut outages = self.plan.outages.iter();
        let is_down = outages.any(|(from, to)| (*from..*to).contains(&self.now));
        if !is_down {
            self.storage.store(request);
            if let Some(target) = traced_target() {
                let why = self.proxy.why(job);
                let told = Storage::told(target, request);
                if !told.is_empty() {
                    println!("{}: {why} {told:?}", self.now);
                }
            }
        }
        let outcome =
            if is_down { DeliveryOutcome::Doubtful } else { DeliveryOutcome::Acknowledged };
        let delay = self.storage_delay();
        self.after(delay, Happens::Returned(job, outcome));
    }

    fn fault(&mut self, fault: Fault) {
        if is_traced() {
            println!("{}: {fault:?}", self.now);
        }
        let released =
            self.proxy.groups().all().values().map(|it| it.marks.unneeded_before().0).min();
        self.kept_at_fault = self.now as i64 - released.unwrap_or(0).max(0);
        match fault {
            Fault::Crash(member) => {
                self.members[member].crash();
                self.proxy.disconnect(member);
            }
            Fault::Restart(member) => {
                self.members[member].is_alive = true;
                self.scrape_all(member);
            }
            Fault::Cut(member) => {
                self.members[member].is_cut = true;
                self.members[member].shards.iter_mut().for_each(|shard| shard.awaited = None);
                self.proxy.disconnect(member);
            }
            Fault::Mend(member) => {
                self.members[member].is_cut = false;
                self.send_all(member);
            }
            Fault::Shrink(member, percent) => {
                let source = &mut self.members[member];
                // It still reaches itself.
                source.reached = (source.targets.len() * percent / 100).max(1);
            }
            Fault::LoseLead => self.proxy.set_lease_granted(false),
            Fault::Lead => self.proxy.set_lease_granted(true),
            Fault::KillProxy => {
                self.is_proxy_dead = true;
                self.break_connections();
            }
            Fault::StartProxy => {
                self.is_proxy_dead = false;
                self.proxy = Proxy::new(&self.plan, &self.disk, self.now);
                self.break_connections();
            }
            Fault::WriteBack => {
                self.disk.write_back().expect("the disk works");
                self.written_back = self.acknowledged.len();
            }
            Fault::CutPower => {
                self.disk.0.borrow_mut().cut_power();
                self.acknowledged.truncate(self.written_back);
                self.promised_from = (self.now + self.plan.interval) as i64;
            }
        }
    }

    /// Each request that is under way fails.
    fn break_connections(&mut self) {
        self.broken_tickets = self.tickets;
        for member in 0..self.members.len() {
            for shard in 0..self.members[member].shards.len() {
                if let Some(ticket) = self.members[member].shards[shard].awaited {
                    self.answer((member, shard, ticket), 503);
                }
            }
        }
    }
}
