//! Targets, replicas and faults that follow from a seed. Faults are drawn one by one, so any of them meet.

use std::ops::Range;

use highlander::base::out_of_order::OutOfOrder;

use crate::dice::Dice;
use crate::judge::Interval;
use crate::ledger::replica::SERIES_OF_TARGET;

/// Faults begin before this time.
const CALM: u64 = 400_000;
/// The last scrape comes no sooner than this, and two minutes after the last fault.
const LAST_SCRAPE_MIN: u64 = 700_000;
/// By this time each series has had its first scrape and four more.
pub const COUNTERS_KNOWN: u64 = 250_000;
/// By this time the replicas are known as such, and one is promoted for good.
pub const SETTLED: u64 = 200_000;
/// The most by which a scrape's time is off its schedule.
pub const JITTER: u64 = 20;
/// Prometheus' default `scrape_timeout`.
pub const SCRAPE_MAX: u64 = 10_000;
/// Prometheus' default `batch_send_deadline`.
pub const BATCH_WAIT_MAX: u64 = 5_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A replica is dead, and has lost what it had not sent.
    Dead(usize),
    /// A replica scrapes, and does not reach the proxy.
    Cut(usize),
    /// A replica stands still. It scrapes at once when it wakes, and then at its next tick.
    Frozen(usize),
    /// A replica's first shard loses all that it is given.
    LosingShard(usize),
    /// A replica pauses for so long after each request, as on a thin line.
    Slow(usize, u64),
    /// A replica sends each sample so much later.
    Lagging(usize, u64),
    /// The storage answers 500 for ever to a series of this target, as a replica scrapes it now.
    Poisoned(usize, usize),
    /// A replica does not reach a target.
    Blind(usize, usize),
    /// A replica has not loaded a target: it has no `up` of it either.
    Unloaded(usize, usize),
    /// No replica reaches a target.
    Down(usize),
    /// The storage refuses a replica's credentials.
    Denied(usize),
    /// The storage answers 5xx.
    Failing,
    /// The storage stores, and its answer is lost.
    Mute,
    /// The storage answers 429 to so many requests in a hundred.
    Throttling(u64),
    /// Like `Throttling`, but half of the series are stored.
    ThrottlingPart(u64),
    /// One series is beyond the storage's limit. It answers 429, says why, and stores the others.
    SeriesLimit,
    /// The storage answers 400.
    Rejecting,
}

/// The way in which a replica comes by the three series of a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The first is `up`.
    Scrape,
    /// An allow list drops `up`, and the first series is a plain one.
    ScrapeWithoutUp,
    /// The first series says that the replica's last scrape of another target has failed. The others are that scrape's.
    Rule { watched: usize, offset: u64, labels: RuleLabels },
    /// They are the results of a sender that scrapes nothing.
    Ruler,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleLabels {
    NoTarget,
    OfWatched,
    Alert,
}

#[derive(Clone, Debug)]
pub struct Target {
    pub origin: Origin,
    /// Its last two series are an info family: they take turns after this time. `None`: it has both.
    pub flips_after: Option<u64>,
    /// The times of its own are those of a housekeeping, so that replicas see the same ones.
    pub has_housekeeping: bool,
    /// The interval before and after `changes`.
    pub intervals: [u64; 2],
    pub changes: u64,
    pub life: Range<u64>,
    /// The exporter gives its samples times of their own, up to so much before the scrape.
    pub unevenness: u64,
    /// The exporter gives its samples times of their own, from a clock that is so far ahead.
    pub skew: i64,
    /// Only the replicas of this seat scrape it.
    pub seat: u32,
    /// The time from which each replica has the target's last series in place of the one before. Empty: all
    /// have both.
    pub relabelled: Vec<u64>,
}

impl Target {
    pub fn has_up(&self) -> bool {
        self.origin == Origin::Scrape
    }

    /// Returns by how much a rule is evaluated, and stamped, in the past.
    pub fn offset(&self) -> i64 {
        if let Origin::Rule { offset, .. } = self.origin { offset as i64 } else { 0 }
    }

    /// Returns how much later than a scrape the first tick comes. Prometheus derives the phase of a rule from its name,
    /// so a rule does not share the millisecond of a scrape as two replicas' scrapes may.
    pub fn delay(&self) -> u64 {
        if let Origin::Rule { offset, .. } = self.origin { offset + 250 } else { 0 }
    }

    /// Returns the time of the last housekeeping. They are two to four thirds of an interval apart.
    pub fn housekept_at(&self, time: u64) -> u64 {
        let interval = self.intervals[0];
        let of_round = |round: u64| round * interval + Dice::new(round).between(0, interval / 3);
        Some(of_round(time / interval))
            .filter(|it| *it <= time)
            .unwrap_or_else(|| of_round(time / interval - 1))
    }

    pub fn interval_at(&self, time: u64) -> u64 {
        self.intervals[usize::from(time >= self.changes)]
    }

    pub fn longest_interval(&self) -> u64 {
        self.intervals[0].max(self.intervals[1])
    }

    /// Each replica takes a new interval after its next scrape, so both hold for a while.
    pub fn interval_for_judge(&self, time: i64, is_up: bool) -> Interval {
        let (time, long) = (time.max(0) as u64, self.longest_interval());
        let around = [time.saturating_sub(2 * long), time + long].map(|it| self.interval_at(it));
        let (short, long) = (around[0].min(around[1]) as i64, around[0].max(around[1]) as i64);
        let even = Interval { shortest: short, ..Interval::even(long, 2 * JITTER as i64) };
        match if is_up { 0 } else { self.unevenness as i64 } {
            0 => even,
            off => Interval { shortest: short - off, gap: 2 * (long + off), ..even },
        }
    }
}

#[derive(Clone, Debug)]
pub struct Sender {
    pub seat: u32,
    pub shards: usize,
    pub batch_max: usize,
    pub batch_wait: u64,
    /// Sends a request again after a 429, as vmagent does. Prometheus drops it.
    pub retries_throttled: bool,
}

/// The values of the series beside `up`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Values {
    Gauges,
    CommonCounters,
    /// Each replica has totals of its own.
    OwnCounters,
}

#[derive(Clone, Debug)]
pub struct Plan {
    pub targets: Vec<Target>,
    /// The last target has the `job` and `instance` of the first, and other labels.
    pub has_two_forms: bool,
    pub values: Values,
    pub senders: Vec<Sender>,
    pub faults: Vec<(Range<u64>, Fault)>,
    /// An operator promotes a replica.
    pub promotions: Vec<(u64, usize)>,
    pub failed_percent: u64,
    pub slow_percent: u64,
    pub hold_window: u64,
    pub gap_wait: u64,
    /// The endpoint's `retry_rate_limits`.
    pub retries_rate_limits: bool,
    /// The series that the endpoint's `write_relabel_configs` drop.
    pub filtered: Vec<usize>,
    /// The longest Retry-After of a 429. The senders do not heed it.
    pub retry_after: u64,
    pub out_of_order: OutOfOrder,
    /// `--hold-memory`, which the group shares with its neighbour.
    pub memory: usize,
    /// A group whose storage is well.
    pub neighbour: Option<Box<Plan>>,
    /// The rates count the rounds from this time on.
    pub judged_from: i64,
    pub dice: Dice,
}

impl Plan {
    /// Replicas of which nothing is wrong, and targets that stay.
    pub fn healthy(seed: u64) -> Plan {
        let mut dice = Dice::new(seed);
        let seats = dice.one_of(&[1, 1, 1, 2]);
        let replicas = dice.one_of(&[2, 2, 3]) * seats;
        let senders = (0..replicas).map(|number| Sender {
            seat: number % seats,
            shards: dice.one_of(&[1, 1, 2, 4]),
            batch_max: dice.one_of(&[2, 7, 500]),
            batch_wait: dice.one_of(&[100, 1_000, BATCH_WAIT_MAX]),
            retries_throttled: dice.chance(30),
        });
        let senders = senders.collect();
        let targets = (0..dice.between(2, 4) as u32 * seats).map(|number| {
            let interval = dice.one_of(&[5_000, 10_000, 15_000, 30_000]);
            Target {
                origin: Origin::Scrape,
                flips_after: None,
                has_housekeeping: false,
                intervals: [interval; 2],
                changes: 0,
                life: 0..u64::MAX,
                unevenness: if dice.chance(15) { interval / 2 } else { 0 },
                skew: 0,
                seat: number % seats,
                relabelled: Vec::new(),
            }
        });
        Plan {
            targets: targets.collect(),
            has_two_forms: false,
            values: Values::Gauges,
            senders,
            faults: Vec::new(),
            promotions: Vec::new(),
            failed_percent: 0,
            slow_percent: 0,
            hold_window: dice.one_of(&[60_000, 120_000]),
            gap_wait: 600_000,
            filtered: Vec::new(),
            retries_rate_limits: !seed.is_multiple_of(5),
            retry_after: 2_000,
            out_of_order: dice.one_of(&[
                OutOfOrder::Refused,
                OutOfOrder::Refused,
                OutOfOrder::Allowed,
            ]),
            memory: usize::MAX,
            neighbour: None,
            judged_from: i64::MIN,
            dice,
        }
    }

    pub fn of(seed: u64) -> Plan {
        let mut plan = Plan::healthy(seed);
        let dice = &mut plan.dice;
        (plan.failed_percent, plan.slow_percent) =
            (dice.one_of(&[0, 0, 5, 20]), dice.one_of(&[0, 5]));
        for target in &mut plan.targets {
            if dice.chance(25) {
                let begin = dice.between(0, CALM / 2);
                target.life = begin..begin + dice.between(20_000, CALM);
            }
            if dice.chance(15) && target.unevenness == 0 {
                target.intervals[1] = dice.one_of(&[5_000, 10_000, 15_000, 30_000]);
                target.changes = dice.between(0, CALM);
            }
        }
        let last = [plan.senders.len(), plan.targets.len()].map(|count| count as u64 - 1);
        for _ in 0..dice.between(1, 10) {
            let [replica, target] = last.map(|last| dice.between(0, last) as usize);
            let percent = dice.one_of(&[50, 100]);
            let fault = dice.one_of(&[
                Fault::Dead(replica),
                Fault::Dead(replica),
                Fault::Cut(replica),
                Fault::Blind(replica, target),
                Fault::Unloaded(replica, target),
                Fault::Down(target),
                Fault::Denied(replica),
                Fault::Failing,
                Fault::Mute,
                Fault::Throttling(percent),
                Fault::ThrottlingPart(percent),
                Fault::SeriesLimit,
                Fault::Rejecting,
            ]);
            let (begin, longest) = (dice.between(0, CALM), dice.one_of(&[10_000, 40_000, 180_000]));
            plan.faults.push((begin..begin + dice.between(1_000, longest), fault));
        }
        for _ in 0..dice.one_of(&[0, 0, 1, 3]) {
            plan.promotions.push((dice.between(0, CALM), dice.between(0, last[0]) as usize));
        }
        if dice.chance(12) {
            plan.add_long_fault();
        }
        if plan.dice.chance(35) {
            plan.memory = plan.dice.one_of(&[16_000, 24_000, 48_000]);
            if plan.dice.chance(40) {
                let neighbour = Plan { failed_percent: 5, ..Plan::healthy(plan.dice.next()) };
                (plan.memory, plan.neighbour) = (2 * plan.memory, Some(Box::new(neighbour)));
            }
        }
        plan
    }

    /// Like [`Plan::of`], with series that come and go, rules, and replicas that stand still or lose a shard.
    pub fn with_changing_series(seed: u64) -> Plan {
        let mut plan = Plan::of(seed);
        plan.vary_targets();
        for _ in 0..plan.dice.between(0, 3) {
            let dice = &mut plan.dice;
            let replica = dice.between(0, plan.senders.len() as u64 - 1) as usize;
            let fault = dice.one_of(&[Fault::Frozen(replica), Fault::LosingShard(replica)]);
            let (begin, longest) = (dice.between(0, CALM), dice.one_of(&[10_000, 40_000, 180_000]));
            plan.faults.push((begin..begin + dice.between(1_000, longest), fault));
        }
        plan
    }

    /// One fault at a time, and replicas that keep up.
    pub fn plain(seed: u64) -> Plan {
        let mut plan = Plan { judged_from: SETTLED as i64, ..Plan::healthy(seed) };
        plan.targets.iter_mut().for_each(|it| it.unevenness = 0);
        let last = [plan.senders.len(), plan.targets.len()].map(|count| count as u64 - 1);
        let (dice, mut begin) = (&mut plan.dice, SETTLED);
        for _ in 0..2 {
            let [replica, target] = last.map(|last| dice.between(0, last) as usize);
            let fault = dice.one_of(&[
                Fault::Dead(replica),
                Fault::Cut(replica),
                Fault::Blind(replica, target),
                Fault::Down(target),
                Fault::Denied(replica),
                Fault::Failing,
                Fault::Mute,
            ]);
            begin += dice.between(0, 30_000);
            let longest = dice.one_of(&[10_000, 40_000, 180_000]);
            let end = begin + dice.between(1_000, longest);
            plan.faults.push((begin..end, fault));
            begin = end + plan.hold_window + 60_000;
        }
        plan
    }

    pub fn with_failed_scrapes(seed: u64) -> Plan {
        Plan { failed_percent: 20, ..Plan::healthy(seed) }
    }

    /// The replicas of a pair stand still in turn for some rounds, and wake off their schedule.
    pub fn with_pauses(seed: u64, failed_percent: u64) -> Plan {
        let mut plan = Plan { judged_from: SETTLED as i64, failed_percent, ..Plan::healthy(seed) };
        plan.senders.retain(|it| it.seat == 0);
        plan.senders.truncate(2);
        plan.targets.iter_mut().for_each(|it| (it.seat, it.unevenness) = (0, 0));
        let (interval, mut begin) = (plan.targets[0].intervals[0], SETTLED);
        for replica in [0, 1, 0] {
            let end = begin + plan.dice.between(interval, 6 * interval);
            plan.faults.push((begin..end, Fault::Frozen(replica)));
            begin = end + plan.dice.between(5 * interval, 8 * interval);
        }
        plan
    }

    /// A replica returns with a backlog. It has scrapes that the others have failed, and a target that
    /// has ended too long ago to be remembered otherwise.
    pub fn with_long_cut(seed: u64) -> Plan {
        let mut plan =
            Plan { judged_from: SETTLED as i64, failed_percent: 2, ..Plan::healthy(seed) };
        let replica = plan.dice.between(0, plan.senders.len() as u64 - 1) as usize;
        let end = SETTLED + plan.dice.between(900_000, 1_500_000);
        plan.faults.push((SETTLED..end, Fault::Cut(replica)));
        let ended = Target { life: 0..SETTLED + 120_000, ..plan.targets[0].clone() };
        plan.targets.push(ended);
        plan
    }

    /// The endpoint drops some series or most, so that whole requests are not sent.
    pub fn with_filter(seed: u64) -> Plan {
        let mut plan =
            if seed.is_multiple_of(3) { Plan::of(seed) } else { Plan::with_hindrances(seed) };
        let (count, percent) =
            (plan.targets.len() * SERIES_OF_TARGET, plan.dice.one_of(&[30, 60, 90]));
        let kept = plan.dice.between(0, count as u64 - 1) as usize;
        plan.filtered = (0..count).filter(|it| *it != kept && plan.dice.chance(percent)).collect();
        plan
    }

    /// Like [`Plan::of`] or [`Plan::with_changing_series`], with all that could hold up the promoted source.
    pub fn with_hindrances(seed: u64) -> Plan {
        let mut plan =
            if seed.is_multiple_of(2) { Plan::of(seed) } else { Plan::with_changing_series(seed) };
        // Fewer of the usual faults leave the new ones time to show.
        let kept = plan.dice.between(0, 3) as usize;
        plan.faults.drain(..plan.faults.len().saturating_sub(kept));
        (plan.gap_wait, plan.retry_after) =
            (plan.dice.one_of(&[120_000, 600_000]), plan.dice.one_of(&[2_000, 60_000]));
        plan.add_odd_targets();
        let last = [plan.senders.len(), plan.targets.len()].map(|count| count as u64 - 1);
        for _ in 0..plan.dice.between(1, 4) {
            let dice = &mut plan.dice;
            let [replica, target] = last.map(|last| dice.between(0, last) as usize);
            let (pause, lag) =
                (dice.one_of(&[300, 2_000, 10_000]), dice.one_of(&[30_000, 200_000]));
            let (begin, longest) =
                (dice.between(0, CALM), dice.one_of(&[10_000, 180_000, 400_000]));
            let time = begin..begin + dice.between(1_000, longest);
            let fault = dice.one_of(&[
                Fault::Poisoned(replica, target),
                Fault::Poisoned(replica, target),
                Fault::Slow(replica, pause),
                Fault::Slow(replica, pause),
                Fault::Lagging(replica, lag),
                Fault::Down(target),
                Fault::Unloaded(replica, target),
                Fault::Blind(replica, target),
                Fault::Failing,
            ]);
            if let Fault::Poisoned(..) = fault {
                // The sender is mended and restarted, or switched off.
                let away = dice.one_of(&[500, 3_000, 300_000]);
                plan.faults.push((time.end..time.end + away, Fault::Dead(replica)));
            }
            let is_lasting =
                matches!(fault, Fault::Down(_) | Fault::Unloaded(..)) && dice.chance(50);
            plan.faults.push((if is_lasting { 0..2 * CALM } else { time }, fault));
        }
        plan
    }

    /// May add a target that is scraped every few minutes, one with a wrong clock, and a ruler.
    fn add_odd_targets(&mut self) {
        let dice = &mut self.dice;
        let usual = Target {
            origin: Origin::Scrape,
            flips_after: None,
            has_housekeeping: false,
            intervals: [15_000; 2],
            changes: 0,
            life: 0..u64::MAX,
            unevenness: 0,
            skew: 0,
            seat: 0,
            relabelled: Vec::new(),
        };
        if dice.chance(30) {
            self.targets
                .push(Target { intervals: [dice.one_of(&[120_000, 300_000]); 2], ..usual.clone() });
        }
        if dice.chance(30) {
            let skew: i64 = dice.one_of(&[120_000, 20_000, -45_000, -300_000]);
            self.targets.push(Target {
                skew,
                life: skew.min(0).unsigned_abs()..u64::MAX,
                ..usual.clone()
            });
        }
        if dice.chance(30) {
            let seat = self.senders.iter().map(|it| it.seat + 1).max().unwrap_or_default();
            self.targets.push(Target { origin: Origin::Ruler, seat, ..usual });
            self.senders.push(Sender { seat, shards: 1, ..self.senders[0].clone() });
        }
    }

    /// Gives some targets series that come and go, and makes rules of others. A seat's first target stays one.
    fn vary_targets(&mut self) {
        let dice = &mut self.dice;
        for (number, target) in self.targets.iter_mut().enumerate() {
            let (watched, interval) = (target.seat as usize, target.intervals[0]);
            target.has_housekeeping = target.unevenness > 0 && dice.chance(70);
            if target.unevenness > 0 {
                continue;
            }
            target.flips_after = dice.chance(60).then(|| dice.between(interval / 2, 8 * interval));
            let offset = dice.one_of(&[0, 0, 0, 60_000]);
            let rule = |labels| Origin::Rule { watched, offset, labels };
            let origins = [
                Origin::Scrape,
                Origin::Scrape,
                Origin::Scrape,
                Origin::ScrapeWithoutUp,
                rule(RuleLabels::NoTarget),
                rule(RuleLabels::NoTarget),
                rule(RuleLabels::OfWatched),
                rule(RuleLabels::Alert),
            ];
            target.origin = if number == watched { Origin::Scrape } else { dice.one_of(&origins) };
        }
    }

    /// Nothing befalls the first replica of each seat, which is promoted. The others have any trouble.
    pub fn with_well_promoted(seed: u64) -> Plan {
        let mut plan = Plan::healthy(seed);
        plan.vary_targets();
        let seats = plan.senders.iter().map(|it| it.seat as usize + 1).max().unwrap_or(1);
        let (dice, last) =
            (&mut plan.dice, [plan.senders.len(), plan.targets.len()].map(|it| it as u64 - 1));
        // The election takes a source for lost that leaves out two rounds of its seat's fastest target.
        let shortest = plan.targets.iter().map(|it| it.intervals[0]).min().unwrap_or_default();
        for (number, target) in plan.targets.iter_mut().enumerate() {
            if number < seats {
                (target.intervals, target.unevenness, target.has_housekeeping) =
                    ([shortest; 2], 0, false);
                plan.promotions.push((70_000 + 1_000 * number as u64, number));
            } else if matches!(target.origin, Origin::Scrape) && dice.chance(40) {
                let begin = dice.between(0, CALM);
                target.life = begin..begin + dice.between(2 * target.intervals[0], CALM);
            }
        }
        for _ in 0..dice.between(0, 6) {
            let (replica, target) =
                (dice.between(seats as u64, last[0]) as usize, dice.between(0, last[1]) as usize);
            let fault = dice.one_of(&[
                Fault::Dead(replica),
                Fault::Cut(replica),
                Fault::Frozen(replica),
                Fault::LosingShard(replica),
                Fault::Blind(replica, target),
                Fault::Blind(replica, replica % seats),
                Fault::Unloaded(replica, target),
            ]);
            let (begin, longest) =
                (dice.between(SETTLED, 2 * CALM - SETTLED), dice.one_of(&[10_000, 180_000]));
            plan.faults.push((begin..begin + dice.between(1_000, longest), fault));
        }
        plan
    }

    /// Scrapes fail or are left out, while each replica delivers all that it has.
    pub fn with_missed_scrapes(seed: u64) -> Plan {
        let mut plan = Plan::healthy(seed);
        plan.vary_targets();
        let (dice, last) =
            (&mut plan.dice, [plan.senders.len(), plan.targets.len()].map(|it| it as u64 - 1));
        plan.failed_percent = dice.one_of(&[0, 5, 20]);
        if plan.targets[0].unevenness == 0 && dice.chance(30) {
            plan.targets[0].flips_after = None;
            plan.targets[0].relabelled =
                plan.senders.iter().map(|_| dice.between(SETTLED, CALM)).collect();
        }
        for _ in 0..dice.between(1, 6) {
            let [replica, target] = last.map(|last| dice.between(0, last) as usize);
            let fault =
                dice.one_of(&[Fault::Blind(replica, target), Fault::Down(target), Fault::Failing]);
            let (begin, longest) =
                (dice.between(SETTLED, CALM), dice.one_of(&[10_000, 40_000, 180_000]));
            plan.faults.push((begin..begin + dice.between(1_000, longest), fault));
        }
        plan
    }

    /// Adds a fault of many windows, now and then of hours. A replica may restart in it, and pods come and go.
    fn add_long_fault(&mut self) {
        let dice = &mut self.dice;
        let longest = if dice.chance(4) { 3 * 3_600_000 } else { 1_200_000 };
        let begin = dice.between(0, CALM);
        let end = begin + dice.between(longest / 4, longest);
        let [one, other] =
            [(); 2].map(|()| dice.between(0, self.senders.len() as u64 - 1) as usize);
        let fault = dice.one_of(&[
            Fault::Failing,
            Fault::Failing,
            Fault::Failing,
            Fault::Throttling(100),
            Fault::SeriesLimit,
            Fault::Cut(one),
        ]);
        self.faults.push((begin..end, fault));
        if dice.chance(60) {
            let dies = dice.between(begin, end);
            self.faults.push((dies..dies + dice.between(1_000, 60_000), Fault::Dead(other)));
        }
        if dice.chance(50) {
            let born = dice.between(begin, end);
            self.targets[0].life = born..born + dice.between(60_000, 600_000);
        }
    }

    /// The promoted source is replaced late in a long outage, too quickly for a failover. A target has
    /// begun in the backlog that it loses, and that the standby keeps.
    pub fn with_target_born_in_gap(seed: u64) -> Plan {
        let mut plan = Plan { judged_from: SETTLED as i64, ..Plan::healthy(seed) };
        plan.senders.retain(|it| it.seat == 0);
        plan.targets.iter_mut().for_each(|it| (it.seat, it.unevenness) = (0, 0));
        let born = SETTLED + plan.hold_window + plan.dice.between(30_000, 60_000);
        let replaced = born + plan.dice.between(30_000, 120_000);
        plan.promotions.push((70_000, 0));
        plan.faults = vec![
            (SETTLED..replaced + plan.dice.between(5_000, 60_000), Fault::Failing),
            (replaced..replaced + 1_000, Fault::Dead(0)),
        ];
        plan.targets.push(Target { life: born..u64::MAX, ..plan.targets[0].clone() });
        plan
    }

    /// A healthy group whose tenant reaches its limit of series, and whose senders drop what is throttled.
    pub fn at_series_limit(seed: u64) -> Plan {
        let mut plan = Plan::healthy(seed);
        plan.senders.iter_mut().for_each(|it| it.retries_throttled = false);
        plan.faults.push((CALM / 2..CALM * 2, Fault::SeriesLimit));
        plan
    }

    /// The promoted source changes under a rate limit that lasts, so that held samples are given up.
    pub fn with_failovers_at_limit(seed: u64) -> Plan {
        let mut plan = Plan::healthy(seed);
        plan.add_odd_targets();
        let (dice, last) = (&mut plan.dice, plan.senders.len() as u64 - 1);
        plan.failed_percent = dice.one_of(&[0, 20]);
        let (end, percent) = (SETTLED + dice.between(70_000, CALM), dice.one_of(&[50, 100]));
        let limit = dice.one_of(&[Fault::Throttling(percent), Fault::ThrottlingPart(percent)]);
        plan.faults.push((SETTLED..end, limit));
        for _ in 0..dice.between(1, 4) {
            let (replica, begin) =
                (dice.between(0, last) as usize, dice.between(SETTLED - 60_000, end));
            let time = begin..begin + dice.between(10_000, 180_000);
            match dice.one_of(&[Some(Fault::Dead(replica)), Some(Fault::Cut(replica)), None]) {
                Some(fault) => plan.faults.push((time, fault)),
                None => plan.promotions.push((begin, replica)),
            }
        }
        plan
    }

    /// Replicas that count for themselves, and miss scrapes, die or are cut off after [`COUNTERS_KNOWN`].
    pub fn with_own_counters(seed: u64) -> Plan {
        let mut plan = Plan { values: Values::OwnCounters, ..Plan::healthy(seed) };
        plan.targets.iter_mut().for_each(|it| it.unevenness = 0);
        let last = [plan.senders.len(), plan.targets.len()].map(|count| count as u64 - 1);
        for _ in 0..plan.dice.between(1, 6) {
            let dice = &mut plan.dice;
            let [replica, target] = last.map(|last| dice.between(0, last) as usize);
            let fault = dice.one_of(&[
                Fault::Dead(replica),
                Fault::Cut(replica),
                Fault::Blind(replica, target),
                Fault::Down(target),
                Fault::Failing,
            ]);
            let begin = dice.between(COUNTERS_KNOWN, COUNTERS_KNOWN + CALM);
            let longest = dice.one_of(&[10_000, 40_000, 300_000]);
            plan.faults.push((begin..begin + dice.between(1_000, longest), fault));
        }
        plan
    }

    pub fn with_own_counters_and_any_fault(seed: u64) -> Plan {
        Plan { values: Values::OwnCounters, ..Plan::with_changing_series(seed) }
    }

    /// Returns the value of a series beside `up`: a counter that rises in bursts, and is reset now and then.
    pub fn value(&self, replica: usize, series: usize, time: i64) -> f64 {
        let since_reset = (time + 37_000 * series as i64) % 900_000;
        let common = since_reset / 1_000 + 50 * (since_reset / 70_000);
        match self.values {
            Values::OwnCounters => (time / 1_000 + 100_000 * replica as i64) as f64,
            Values::Gauges | Values::CommonCounters => common as f64,
        }
    }

    pub fn faults_end(&self) -> u64 {
        self.faults.iter().map(|(time, _)| time.end).max().unwrap_or_default()
    }

    pub fn last_scrape(&self) -> u64 {
        LAST_SCRAPE_MIN.max(self.faults_end() + 120_000)
    }

    /// A relabelling reaches the replicas one by one, while the storage is in trouble and single scrapes fail.
    pub fn relabelling(seed: u64) -> Plan {
        let mut plan = Plan::healthy(seed);
        let (dice, target) = (&mut plan.dice, &mut plan.targets[0]);
        target.unevenness = 0;
        target.relabelled = plan.senders.iter().map(|_| dice.between(CALM / 2, CALM)).collect();
        let interval = target.intervals[0];
        // No replica fails twice in a row: the promoted source would be away, and have no word.
        for (replica, relabelled) in target.relabelled.iter().enumerate() {
            let begin = dice.between(CALM / 2, CALM);
            if begin.abs_diff(*relabelled) > 3 * interval {
                plan.faults.push((begin..begin + interval, Fault::Blind(replica, 0)));
            }
        }
        let (begin, percent) = (dice.between(CALM / 2, CALM), dice.one_of(&[50, 100]));
        let fault = dice.one_of(&[Fault::Failing, Fault::Mute, Fault::Throttling(percent)]);
        plan.faults.push((begin..begin + dice.between(1_000, 40_000), fault));
        plan
    }

    /// A change gives the first target another identity, the last one's. It reaches the replicas one by one, by a
    /// reload or by a restart.
    pub fn rollout(seed: u64) -> Plan {
        let mut plan =
            Plan { hold_window: 120_000, judged_from: SETTLED as i64, ..Plan::healthy(seed) };
        plan.senders.retain(|it| it.seat == 0);
        plan.targets.iter_mut().for_each(|it| (it.seat, it.unevenness) = (0, 0));
        plan.targets.extend([
            plan.targets[1].clone(),
            plan.targets[1].clone(),
            plan.targets[0].clone(),
        ]);
        let (last, interval) = (plan.targets.len() - 1, plan.targets[0].intervals[0]);
        let is_restart = plan.dice.chance(25);
        for replica in 0..plan.senders.len() {
            let changed = CALM + plan.dice.between(0, plan.hold_window - 3 * interval);
            plan.faults.push((0..changed, Fault::Unloaded(replica, last)));
            plan.faults.push((changed..2 * CALM, Fault::Unloaded(replica, 0)));
            plan.faults
                .extend(is_restart.then_some((changed..changed + 2_000, Fault::Dead(replica))));
        }
        plan.targets[0].life.end = 2 * CALM;
        plan
    }

    /// New labels for the first target, or for one of its series, reach the replicas up to ten minutes
    /// apart. Meanwhile scrapes fail, and a replica may die.
    pub fn with_other_labels(seed: u64) -> Plan {
        let mut plan = Plan { judged_from: SETTLED as i64, ..Plan::healthy(seed) };
        plan.senders.retain(|it| it.seat == 0);
        plan.targets.iter_mut().for_each(|it| (it.seat, it.unevenness) = (0, 0));
        let (last, end) = (plan.targets.len(), 4 * CALM);
        let changes =
            Vec::from_iter(plan.senders.iter().map(|_| plan.dice.between(CALM, CALM + 600_000)));
        plan.has_two_forms = plan.dice.chance(70);
        if plan.has_two_forms {
            plan.targets.push(plan.targets[0].clone());
            plan.targets[0].life.end = end;
            for (replica, changed) in changes.into_iter().enumerate() {
                plan.faults.push((0..changed, Fault::Unloaded(replica, last)));
                plan.faults.push((changed..end, Fault::Unloaded(replica, 0)));
            }
        } else {
            plan.targets[0].relabelled = changes;
        }
        plan.failed_percent = plan.dice.one_of(&[0, 0, 5]);
        let replica = plan.dice.between(0, plan.senders.len() as u64 - 1) as usize;
        let dies = plan.dice.between(CALM, CALM + 600_000);
        let away = dies..dies + plan.dice.one_of(&[2_000, 60_000, 300_000]);
        plan.faults.push((away, Fault::Dead(replica)));
        plan
    }

    pub fn faults_at(&self, now: u64) -> impl Iterator<Item = Fault> {
        self.faults.iter().filter(move |(time, _)| time.contains(&now)).map(|(_, fault)| *fault)
    }

    pub fn has(&self, fault: Fault, now: u64) -> bool {
        self.faults_at(now).any(|it| it == fault)
    }
}
