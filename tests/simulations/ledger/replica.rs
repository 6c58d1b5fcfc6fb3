//! A Prometheus: scrapes its targets, marks series as stale, and sends each shard's samples in order.

use std::collections::VecDeque;

use highlander::wire::remote_write::samples::Kind;

use crate::dice::Dice;
use crate::ledger::plan::{Fault, JITTER, Origin, Plan, SCRAPE_MAX, Sender, Target};

/// The first series of a scraped target is its `up`.
pub const SERIES_OF_TARGET: usize = 3;
/// The places of a target's series before and after a relabelling.
pub const OLD: usize = 1;
pub const NEW: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point {
    pub series: usize,
    pub time: i64,
    pub kind: Kind,
    /// The storage answers 500 to each request with this sample.
    pub is_poison: bool,
}

/// The truth about one tick of a replica's scrape loop or rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tick {
    pub time: i64,
    pub outcome: Outcome,
    pub has: [bool; SERIES_OF_TARGET],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Good,
    Failed,
    Unloaded,
    /// The replica was dead, stood still, or has reloaded.
    Skipped,
}

#[derive(Clone, Default)]
struct Shard {
    /// With the times at which they were queued.
    queue: VecDeque<(u64, Point)>,
    /// The request that is sent until it has a final answer.
    out: Vec<Point>,
    /// The number of samples that have left the queue.
    sent: usize,
    /// The try whose answer the shard waits for.
    awaited: Option<u64>,
    backoff: u64,
    paused_until: u64,
}

/// A scrape that has begun.
struct Scrape {
    ends: u64,
    points: Vec<Point>,
}

struct ScrapeLoop {
    next: u64,
    /// The series that the last scrape had, which get a stale marker if the next lacks them.
    had: [bool; SERIES_OF_TARGET],
    running: Vec<Scrape>,
    is_relabelled: bool,
    /// A tick has passed while the replica stood still.
    is_overdue: bool,
    /// The time of the last sample of an exporter's own.
    stamped: u64,
    ticks: Vec<Tick>,
}

pub struct Replica {
    number: usize,
    sender: Sender,
    loops: Vec<ScrapeLoop>,
    /// Before this time no scrape begins or ends, and no fault.
    idle_until: u64,
    /// Its remote write to the proxy.
    pub proxied: Queue,
    /// Its remote write to the storage of its [twin](super::twin).
    pub direct: Queue,
}

/// One `remote_write` entry.
#[derive(Clone)]
pub struct Queue {
    replica: usize,
    sender: Sender,
    shards: Vec<Shard>,
    tries: u64,
    is_frozen: bool,
    /// The pause after each request.
    pub pause: u64,
    /// No shard sends a request before this time, unless it gets a sample or an answer.
    idle_until: u64,
}

/// One try of a request.
#[derive(Clone, Copy, Debug)]
pub struct Try {
    pub replica: usize,
    pub shard: usize,
    number: u64,
    /// Decides the round trip of a full batch. A backlog then takes as long in the twin.
    pub luck: Option<u64>,
}

impl Replica {
    pub fn new(number: usize, plan: &Plan, dice: &mut Dice) -> Replica {
        // Replicas half an interval apart, or in step, are the hard cases of a round.
        let mut phase = |interval: u64| {
            let any = dice.between(0, interval - 1);
            1_000 + interval + dice.one_of(&[any, any, 0, interval / 2])
        };
        let loops = plan.targets.iter().map(|target| ScrapeLoop {
            next: phase(target.intervals[0]) + target.delay(),
            had: Default::default(),
            running: Vec::new(),
            is_relabelled: false,
            is_overdue: false,
            stamped: 0,
            ticks: Vec::new(),
        });
        let sender = plan.senders[number].clone();
        let [proxied, direct] = [(); 2].map(|()| {
            let shards = (0..sender.shards).map(|_| Shard::default()).collect();
            Queue {
                replica: number,
                sender: sender.clone(),
                shards,
                tries: 0,
                is_frozen: false,
                pause: 0,
                idle_until: 0,
            }
        });
        Replica { number, sender, loops: loops.collect(), idle_until: 0, proxied, direct }
    }

    /// Returns the time before which the replica does nothing, unless it gets an answer.
    pub fn idle_until(&self) -> u64 {
        self.idle_until.min(self.proxied.idle_until).min(self.direct.idle_until)
    }

    /// Makes the twin go on from where the replica is. What it had to keep as a standby is not its
    /// twin's head start.
    pub fn on_promoted(&mut self) {
        self.direct = Queue { idle_until: 0, ..self.proxied.clone() };
        self.direct.shards.iter_mut().for_each(|shard| shard.awaited = None);
    }

    /// Returns the ticks of each target.
    pub fn into_ticks(self) -> Vec<Vec<Tick>> {
        self.loops.into_iter().map(|it| it.ticks).collect()
    }

    /// Begins the scrapes that are due before `until`, and queues the samples of those that have ended.
    pub fn scrape(&mut self, plan: &Plan, now: u64, until: u64, dice: &mut Dice) {
        if now < self.idle_until {
            return;
        }
        let [is_dead, is_frozen, is_losing] = [Fault::Dead, Fault::Frozen, Fault::LosingShard]
            .map(|it| plan.has(it(self.number), now));
        let (mut pause, mut lag) = (0, 0);
        for fault in plan.faults_at(now) {
            match fault {
                Fault::Slow(replica, ms) if replica == self.number => pause = ms,
                Fault::Lagging(replica, ms) if replica == self.number => lag = ms,
                _ => {}
            }
        }
        for queue in [&mut self.proxied, &mut self.direct] {
            (queue.is_frozen, queue.pause, queue.idle_until) = (is_frozen, pause, 0);
        }
        if is_dead {
            let shards = self.proxied.shards.iter_mut().chain(&mut self.direct.shards);
            shards.for_each(|shard| *shard = Shard::default());
        }
        for (number, target) in plan.targets.iter().enumerate() {
            if target.seat != self.sender.seat {
                continue;
            }
            let it = &mut self.loops[number];
            if is_dead {
                (it.had, it.running, it.is_overdue) = Default::default();
            }
            let ended = it.running.extract_if(.., |it| it.ends <= now && !is_frozen);
            for point in ended.flat_map(|it| it.points) {
                let shard = point.series % self.sender.shards;
                for queue in [&mut self.proxied, &mut self.direct] {
                    let queue = &mut queue.shards[shard].queue;
                    let queued = queue.back().map_or(0, |it| it.0).max(now + lag);
                    queue.extend((shard > 0 || !is_losing).then_some((queued, point)));
                }
            }
            let due = it.next;
            if due <= now.min(until) {
                it.next += target.interval_at(due - target.offset() as u64);
                it.is_overdue = is_frozen;
                match is_dead || is_frozen {
                    true => it.skip(due, target),
                    false => self.begin_scrape(number, plan, due, dice),
                }
            } else if !is_frozen
                && std::mem::take(&mut it.is_overdue)
                && now + JITTER < due.min(until)
            {
                self.begin_scrape(number, plan, now, dice);
            }
        }
        let own = self.loops.iter().zip(&plan.targets).filter(|it| it.1.seat == self.sender.seat);
        let scrapes = own.flat_map(|(it, _)| {
            let next = Some(it.next).filter(|next| *next <= until);
            it.running.iter().map(|it| it.ends).chain(next).chain(it.is_overdue.then_some(now))
        });
        let faults = plan.faults.iter().flat_map(|(time, _)| [time.start, time.end]);
        self.idle_until = scrapes.chain(faults.filter(|at| *at > now)).min().unwrap_or(u64::MAX);
    }

    fn begin_scrape(&mut self, number: usize, plan: &Plan, due: u64, dice: &mut Dice) {
        let target = &plan.targets[number];
        let watched = match target.origin {
            Origin::Rule { watched, .. } => Some(self.loops[watched].ticks.last().copied()),
            Origin::Scrape | Origin::ScrapeWithoutUp | Origin::Ruler => None,
        };
        let it = &mut self.loops[number];
        let is_loaded =
            target.life.contains(&due) && !plan.has(Fault::Unloaded(self.number, number), due);
        let is_away =
            plan.has(Fault::Down(number), due) || plan.has(Fault::Blind(self.number, number), due);
        let is_up = is_loaded && !is_away && !dice.chance(plan.failed_percent);
        let time = due + dice.between(0, JITTER);
        let relabelled = target.relabelled.get(self.number).map(|from| due >= *from);
        if relabelled == Some(true) && !std::mem::replace(&mut it.is_relabelled, true) {
            // A reload replaces the loop. The old one writes its markers more than a round later, and the new
            // one may begin too late for this round.
            let series = number * SERIES_OF_TARGET + OLD;
            let marker =
                Point { series, time: time as i64, kind: Kind::StaleMarker, is_poison: false };
            let points = Vec::from_iter(std::mem::take(&mut it.had[OLD]).then_some(marker));
            it.running.push(Scrape { ends: time + (it.next - due) * 11 / 10, points });
            if dice.chance(50) {
                return it.skip(due, target);
            }
        }
        let is_new = relabelled.or(target.flips_after.map(|after| time / after % 2 == 1));
        let is_named = |place| is_new.is_none_or(|is_new| is_new == (place == NEW));
        let has = std::array::from_fn(|place| match (watched, place) {
            (Some(seen), 0) => is_loaded && seen.is_some_and(|it| it.outcome == Outcome::Failed),
            (Some(seen), _) => is_loaded && seen.is_some_and(|it| it.has[place]),
            (None, 0) if target.has_up() => is_loaded,
            (None, 0) => is_up,
            (None, _) => is_up && is_named(place),
        });
        let outcome = match is_up {
            _ if watched.is_some() => Outcome::Good,
            true => Outcome::Good,
            false if is_loaded => Outcome::Failed,
            false => Outcome::Unloaded,
        };
        let tick = Tick { time: time as i64 - target.offset(), outcome, has };
        let mut points = it.on_tick(tick, number, target, dice);
        if plan.has(Fault::Poisoned(self.number, number), due) {
            points.iter_mut().for_each(|it| it.is_poison = it.series % SERIES_OF_TARGET == NEW);
        }
        // A scrape and the age of an exporter's own times together stay within the scrape's timeout.
        let timeout = (it.next - due).min(SCRAPE_MAX).saturating_sub(target.unevenness + 200);
        let lasts = match dice.chance(plan.slow_percent) {
            // Prometheus writes the markers of a target that is gone more than a round later.
            _ if due >= target.life.end && !self.sender.retries_throttled => {
                (it.next - due) * 11 / 10
            }
            true => dice.between(0, timeout),
            false => 0,
        };
        it.running.push(Scrape { ends: time + lasts, points });
    }
}

impl ScrapeLoop {
    fn skip(&mut self, due: u64, target: &Target) {
        let time = due as i64 - target.offset();
        self.ticks.push(Tick { time, outcome: Outcome::Skipped, has: Default::default() });
    }

    /// Returns the samples of a tick.
    fn on_tick(
        &mut self,
        tick: Tick,
        number: usize,
        target: &Target,
        dice: &mut Dice,
    ) -> Vec<Point> {
        let before =
            self.ticks.iter().rfind(|it| it.outcome != Outcome::Skipped).map_or(0, |it| it.time);
        self.ticks.push(tick);
        let stamp = target.has_housekeeping.then(|| target.housekept_at(tick.time as u64));
        let is_repeated =
            tick.has[OLD] && stamp.is_some_and(|it| std::mem::replace(&mut self.stamped, it) == it);
        let mut points = Vec::new();
        for (place, had) in std::mem::replace(&mut self.had, tick.has).into_iter().enumerate() {
            let (kind, time) = match (tick.has[place], had) {
                (false, false) => continue,
                // Prometheus marks no series as stale that has times of its own.
                (false, true) if place > 0 && (target.unevenness > 0 || target.skew != 0) => {
                    continue;
                }
                (false, true) => (Kind::StaleMarker, tick.time),
                (true, _) if place == 0 && tick.outcome == Outcome::Failed => {
                    (Kind::Down, tick.time)
                }
                (true, _) if place == 0 => (Kind::Value, tick.time),
                (true, _) if is_repeated => continue,
                (true, _) => {
                    let early = dice.between(0, target.unevenness) as i64;
                    let time = stamp.map_or((tick.time - early).max(before + 1), |it| it as i64);
                    (Kind::Value, time + target.skew)
                }
            };
            points.push(Point {
                series: number * SERIES_OF_TARGET + place,
                time,
                kind,
                is_poison: false,
            });
        }
        points
    }
}

impl Shard {
    /// Returns when the shard sends its next request.
    fn due(&self, Sender { batch_max, batch_wait, .. }: &Sender) -> u64 {
        let waited = self.queue.front().map_or(u64::MAX, |(queued, _)| queued + batch_wait);
        let full = self.queue.get(batch_max - 1).map_or(u64::MAX, |(queued, _)| *queued);
        match self.awaited {
            Some(_) => u64::MAX,
            None if self.out.is_empty() => waited.min(full).max(self.paused_until),
            None => self.paused_until,
        }
    }
}

impl Queue {
    /// Returns a request that a shard sends now. [`Queue::points`] has its samples.
    pub fn poll_request(&mut self, now: u64) -> Option<Try> {
        if now < self.idle_until {
            return None;
        }
        let dues = self
            .shards
            .iter()
            .map(|it| if self.is_frozen { u64::MAX } else { it.due(&self.sender) });
        let Some(place) = dues.clone().position(|due| due <= now) else {
            self.idle_until = dues.min().unwrap_or(u64::MAX);
            return None;
        };
        let (shard, batch_max) = (&mut self.shards[place], self.sender.batch_max);
        if shard.out.is_empty() {
            let count = shard.queue.iter().take(batch_max).take_while(|it| it.0 <= now).count();
            shard.out.extend(shard.queue.drain(..count).map(|(_, it)| it));
            shard.sent += count;
        }
        self.tries += 1;
        shard.awaited = Some(self.tries);
        let luck = (shard.out.len() == batch_max)
            .then_some((shard.sent / batch_max * 64 + place * 8 + self.replica) as u64);
        Some(Try { replica: self.replica, shard: place, number: self.tries, luck })
    }

    /// Returns the samples of a try, unless its sender has died since.
    pub fn points(&self, tried: Try) -> &[Point] {
        let shard = &self.shards[tried.shard];
        if shard.awaited == Some(tried.number) { &shard.out } else { &[] }
    }

    pub fn retries(&self, status: u16) -> bool {
        status >= 500 || status == 429 && self.sender.retries_throttled
    }

    /// An answer comes at this time, or the connection fails, which counts as a 503.
    pub fn on_status(&mut self, tried: Try, status: u16, at: u64) {
        let (retries, shard) = (self.retries(status), &mut self.shards[tried.shard]);
        if shard.awaited.take_if(|it| *it == tried.number).is_none() {
            return;
        }
        if retries {
            shard.backoff = (2 * shard.backoff).clamp(30, 5_000);
        } else {
            shard.backoff = 0;
            shard.out.clear();
        }
        (shard.paused_until, self.idle_until) = (at + shard.backoff + self.pause, 0);
    }

    pub fn is_empty(&self) -> bool {
        self.shards.iter().all(|it| it.out.is_empty() && it.queue.is_empty())
    }

    pub fn is_waiting(&self) -> bool {
        self.shards.iter().any(|shard| shard.awaited.is_some())
    }
}
