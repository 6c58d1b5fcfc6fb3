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

#[derive(Default)]
struct Shard {
    /// With the times at which they were queued.
    queue: VecDeque<(u64, Point)>,
    /// The request that is sent until it has a final answer.
    out: Vec<Point>,
    out_since: u64,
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
pub struct Queue {
    replica: usize,
    sender: Sender,
    shards: Vec<Shard>,
    tries: u64,
    is_frozen: bool,
    /// No shard has a sample.
    is_empty: bool,
}

/// One try of a request.
#[derive(Clone, Copy, Debug)]
pub struct Try {
    pub replica: usize,
    pub shard: usize,
    number: u64,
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
                is_empty: true,
            }
        });
        Replica { number, sender, loops: loops.collect(), idle_until: 0, proxied, direct }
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
        (self.proxied.is_frozen, self.direct.is_frozen) = (is_frozen, is_frozen);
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
                    queue.is_empty = false;
                    queue.shards[shard]
                        .queue
                        .extend((shard > 0 || !is_losing).then_some((now, point)));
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
            Origin::Scrape | Origin::ScrapeWithoutUp => None,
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
            let marker = Point { series, time: time as i64, kind: Kind::StaleMarker };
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
        let points = it.on_tick(tick, number, target, dice);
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
                (false, true) if place > 0 && target.unevenness > 0 => continue,
                (false, true) => (Kind::StaleMarker, tick.time),
                (true, _) if place == 0 && tick.outcome == Outcome::Failed => {
                    (Kind::Down, tick.time)
                }
                (true, _) if place == 0 => (Kind::Value, tick.time),
                (true, _) if is_repeated => continue,
                (true, _) => {
                    let early = dice.between(0, target.unevenness) as i64;
                    (Kind::Value, stamp.map_or((tick.time - early).max(before + 1), |it| it as i64))
                }
            };
            points.push(Point { series: number * SERIES_OF_TARGET + place, time, kind });
        }
        points
    }
}

impl Queue {
    /// Returns a request that a shard sends now.
    pub fn poll_request(&mut self, now: u64) -> Option<(Try, Vec<Point>)> {
        if self.is_empty {
            return None;
        }
        let Sender { batch_max, batch_wait, .. } = self.sender;
        let is_due = |it: &Shard| {
            let has_waited = it.queue.front().is_some_and(|(queued, _)| now >= queued + batch_wait);
            let has_batch = !it.out.is_empty() || has_waited || it.queue.len() >= batch_max;
            has_batch && it.awaited.is_none() && now >= it.paused_until
        };
        let place = self.shards.iter().position(is_due).filter(|_| !self.is_frozen)?;
        let shard = &mut self.shards[place];
        if shard.out.is_empty() {
            shard.out_since = shard.queue[0].0;
            shard.out =
                shard.queue.drain(..batch_max.min(shard.queue.len())).map(|(_, it)| it).collect();
        }
        self.tries += 1;
        shard.awaited = Some(self.tries);
        Some((Try { replica: self.replica, shard: place, number: self.tries }, shard.out.clone()))
    }

    /// An answer has come, or the connection has failed, which counts as a 503.
    pub fn on_status(&mut self, tried: Try, status: u16, now: u64) {
        let shard = &mut self.shards[tried.shard];
        if shard.awaited.take_if(|it| *it == tried.number).is_none() {
            return;
        }
        if status >= 500 || status == 429 && self.sender.retries_throttled {
            shard.backoff = (2 * shard.backoff).clamp(30, 5_000);
            shard.paused_until = now + shard.backoff;
        } else {
            (shard.out, shard.backoff) = Default::default();
            self.is_empty = self.oldest().is_none();
        }
    }

    /// Returns the time at which the oldest sample without a final answer was queued.
    pub fn oldest(&self) -> Option<u64> {
        let of = |it: &Shard| match it.out.is_empty() {
            true => it.queue.front().map(|(queued, _)| *queued),
            false => Some(it.out_since),
        };
        if self.is_empty { None } else { self.shards.iter().filter_map(of).min() }
    }

    pub fn is_waiting(&self) -> bool {
        self.shards.iter().any(|shard| shard.awaited.is_some())
    }
}
