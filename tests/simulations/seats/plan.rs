//! The senders with their targets, and the faults, that follow from a seed.

use std::collections::BTreeSet;
use std::ops::Range;

use highlander::base::limits::REPLICA_PERCENT_MIN;

use crate::dice::Dice;
use crate::seats::mutation::Mutation;

/// The way in which the replicas of a set are told apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Naming {
    /// A label, which `--replica-labels` names.
    ReplicaLabels,
    /// A label that the program does not know.
    UnknownLabels,
    /// Their addresses.
    Addresses,
    /// `highlander_source` in their URLs.
    Names,
}

/// One Prometheus.
#[derive(Clone, Debug)]
pub struct MemberPlan {
    /// Members of one set are replicas of each other.
    pub set: usize,
    pub targets: BTreeSet<usize>,
    pub weight: u64,
    /// The first scrape's place within the interval.
    pub phase: u64,
    pub shards: usize,
    /// The longest that a sample waits for others.
    pub batch_wait: u64,
    pub joins: u64,
}

impl MemberPlan {
    /// A sender without weight that is there from the beginning.
    fn of(set: usize, targets: Range<usize>) -> MemberPlan {
        let targets = targets.collect();
        MemberPlan { set, targets, weight: 0, phase: 0, shards: 1, batch_wait: 50, joins: 0 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Samples that it has not sent are lost with it.
    Crash(usize),
    Restart(usize),
    /// It does not reach the proxy, and keeps its samples.
    Cut(usize),
    Mend(usize),
    /// It reaches only this percentage of its targets.
    Shrink(usize, usize),
    /// The proxy has no right to lead until the next [`Fault::Lead`].
    LoseLead,
    Lead,
    /// The process of the proxy dies, and is away until the next [`Fault::StartProxy`].
    KillProxy,
    StartProxy,
    /// All files are on the disk, as they are now.
    WriteBack,
    /// The files of a dead proxy are torn where they were not on the disk.
    CutPower,
}

#[derive(Clone, Debug)]
pub struct Plan {
    pub mutation: Mutation,
    pub cores: usize,
    pub interval: u64,
    /// Target 0 is scraped once in so many intervals.
    pub rounds_of_first: u64,
    pub naming: Naming,
    /// All senders share it.
    pub has_one_address: bool,
    /// The proxy belongs to a cluster, and needs a lease.
    pub has_lease: bool,
    /// `--hold-memory`.
    pub hold_bytes: usize,
    /// `--hold-dir-size`, if there is a `--hold-dir`.
    pub hold_dir_bytes: Option<u64>,
    pub members: Vec<MemberPlan>,
    /// In the order of time.
    pub faults: Vec<(u64, Fault)>,
    /// Targets that only one of several replicas has, and that nobody may store.
    pub odd: BTreeSet<usize>,
    /// Targets of several sets: each set stores them.
    pub common: BTreeSet<usize>,
    /// Spans in which the storage answers 503.
    pub outages: Vec<(u64, u64)>,
    pub end: u64,
    pub dice: Dice,
}

/// The ranges from which a plan is drawn.
pub struct Scale {
    intervals: &'static [u64],
    sets: &'static [usize],
    targets: &'static [u64],
    overlapping_targets_max: u64,
    /// Sources join, and the storage fails, within this time.
    joins_max: u64,
    /// The first fault of a set comes within so many rounds.
    quiet_rounds_max: u64,
    /// The fewest and the most of each set.
    faults: (u64, u64),
    /// A run without faults lasts so long, and twelve rounds and 45 s more.
    watched_min: u64,
}

impl Scale {
    /// Up to twelve sources, with one fault after the other.
    pub const LARGE: Scale = Scale {
        intervals: &[1_000, 5_000, 5_000, 15_000],
        sets: &[1, 2, 2, 3, 4],
        targets: &[1, 3, 6, 12],
        overlapping_targets_max: 12,
        joins_max: 60_000,
        quiet_rounds_max: 10,
        faults: (0, 3),
        watched_min: 60_000,
    };
    /// Few sources, whose faults come while they are being placed. Most that has gone wrong needed no more, and a run
    /// takes a fraction of the time.
    pub const SMALL: Scale = Scale {
        intervals: &[2_000, 5_000, 5_000, 5_000, 5_000, 5_000, 15_000, 30_000],
        sets: &[1, 2, 2],
        targets: &[1, 2, 3, 6],
        overlapping_targets_max: 6,
        joins_max: 15_000,
        quiet_rounds_max: 4,
        faults: (1, 1),
        watched_min: 0,
    };
}

/// Time in which a source that has lost targets gives up its seat.
const SHRINK_SPAN_MIN: u64 = 150_000;

/// Targets of each set have numbers of their own.
const SET_SIZE: usize = 100;

const PLENTY_BYTES: usize = 64 << 20;

/// About the memory that a request with one sample takes.
const SAMPLE_BYTES: u64 = 400;

impl Plan {
    pub fn of(seed: u64, scale: &Scale, mutation: Mutation) -> Plan {
        match seed % 8 {
            6 => Plan::with_any_overlap(seed, scale, mutation),
            7 => Plan::with_scarce_memory(seed, scale, mutation),
            _ => Plan::of_sets(seed, scale, mutation),
        }
    }

    /// Two sources with none to all of their targets in common.
    fn with_any_overlap(seed: u64, scale: &Scale, mutation: Mutation) -> Plan {
        let Plan { cores, interval, naming, mut dice, .. } = Plan::of_sets(seed, scale, mutation);
        let count = dice.between(4, scale.overlapping_targets_max) as usize;
        let shared = dice.between(0, count as u64) as usize;
        let are_replicas = shared * 100 / count >= REPLICA_PERCENT_MIN;
        let mut member = |set, first: usize| MemberPlan {
            weight: dice.one_of(&[0, 0, 10, 50]),
            phase: dice.between(0, interval - 1),
            shards: dice.one_of(&[1, 2]),
            ..MemberPlan::of(set, first..first + count)
        };
        let members = vec![member(0, 0), member(usize::from(!are_replicas), count - shared)];
        let mut plan = Plan { mutation, cores, naming, ..Plan::of_members(interval, members, &[]) };
        let (one, other) = (&plan.members[0].targets, &plan.members[1].targets);
        match are_replicas {
            true => plan.odd = one ^ other,
            false => plan.common = one & other,
        }
        // By then both are known: the first few series of a source may have any overlap.
        let (at, victim) =
            (20_000 + dice.between(4 * interval, 8 * interval), dice.one_of(&[0, 1]));
        let until = at + 3 * interval + dice.between(2_000, 20_000);
        plan.faults = match dice.chance(60) {
            true => vec![(at, Fault::Crash(victim)), (until, Fault::Restart(victim))],
            false => vec![(at, Fault::Cut(victim)), (until, Fault::Mend(victim))],
        };
        Plan { end: until + 6 * interval + 45_000, dice, ..plan }
    }

    /// The storage is away for longer than the memory lasts, perhaps before all sources have their seats.
    fn with_scarce_memory(seed: u64, scale: &Scale, mutation: Mutation) -> Plan {
        let mut plan = Plan::of_sets(seed, scale, mutation);
        let (dice, interval) = (&mut plan.dice, plan.interval);
        let targets: u64 = plan.members.iter().map(|it| it.targets.len() as u64).sum();
        let lasts = dice.between(10_000, 30_000) + 2 * interval;
        plan.hold_bytes = (SAMPLE_BYTES * targets * lasts / interval).max(20_000) as usize;
        let from = dice.between(1_000, scale.joins_max);
        let to = from + dice.between(lasts, 3 * lasts);
        let joined = plan.members.iter().map(|it| it.joins).max().unwrap_or(0);
        plan.end = to.max(joined) + 6 * interval + 60_000;
        (plan.faults, plan.outages, plan.has_lease) = (Vec::new(), vec![(from, to)], false);
        plan
    }

    /// Sets of replicas, each with its own faults.
    fn of_sets(seed: u64, scale: &Scale, mutation: Mutation) -> Plan {
        let mut dice = Dice::new(seed);
        let interval = dice.one_of(scale.intervals);
        let namings =
            [Naming::ReplicaLabels, Naming::UnknownLabels, Naming::Addresses, Naming::Names];
        let mut plan = Plan {
            mutation,
            cores: dice.between(1, 3) as usize,
            interval,
            naming: dice.one_of(&namings),
            rounds_of_first: 1,
            has_one_address: false,
            has_lease: false,
            hold_bytes: PLENTY_BYTES,
            hold_dir_bytes: None,
            members: Vec::new(),
            faults: Vec::new(),
            odd: BTreeSet::new(),
            common: BTreeSet::new(),
            outages: Vec::new(),
            end: 0,
            dice: dice.clone(),
        };
        for set in 0..dice.one_of(scale.sets) {
            plan.make_set(set, scale, &mut dice);
        }
        plan.add_common(&mut dice);
        let last = plan.draw_faults(scale, &mut dice);
        if dice.chance(15) {
            let from = dice.between(1_000, scale.joins_max);
            plan.outages.push((from, from + dice.between(500, 8_000)));
        }
        plan.end = last + 6 * interval + 45_000;
        if dice.chance(15) {
            plan.draw_lost_leads(last, &mut dice);
        }
        plan.dice = dice;
        plan
    }

    /// The proxy dies and comes back with its files, and one replica of a set may die with it.
    pub fn with_restarts(seed: u64, mutation: Mutation) -> Plan {
        let mut plan = Plan::of_sets(seed, &Scale::LARGE, mutation);
        let (mut dice, interval) = (Dice::new(seed ^ 0x401d), plan.interval);
        (plan.faults, plan.outages, plan.has_lease) = (Vec::new(), Vec::new(), false);
        // The smaller one is so small that files are used again.
        let targets: usize = plan.members.iter().map(|it| it.targets.len()).sum();
        plan.hold_dir_bytes =
            Some(dice.one_of(&[200_000, 2_000_000]) * targets as u64 * 1_000 / interval.min(3_000));
        let mut at = plan.members.iter().map(|it| it.joins).max().unwrap_or(0);
        for _ in 0..dice.between(1, 2) {
            at += 30_000 + 8 * interval + dice.between(0, 20_000);
            at = plan.draw_restart(at, &mut dice);
        }
        plan.faults.sort_by_key(|(at, _)| *at);
        // An unknown label is named by a census that finds both replicas up to date.
        plan.end =
            at + 6 * interval + if plan.naming == Naming::UnknownLabels { 200_000 } else { 60_000 };
        plan
    }

    /// Returns the time at which all are back.
    fn draw_restart(&mut self, at: u64, dice: &mut Dice) -> u64 {
        let mut back = at + dice.one_of(&[100, 2_000, 20_000]);
        self.faults.extend([(at, Fault::KillProxy), (back, Fault::StartProxy)]);
        match dice.between(0, 9) {
            0..2 => self
                .faults
                .extend([(at - dice.between(1, 20_000), Fault::WriteBack), (at, Fault::CutPower)]),
            2..4 => self.outages.push((at - dice.between(500, 8_000), at + 50)),
            4..6 => {
                // It dies again before it has got far.
                back += dice.between(100, 8_000);
                self.faults.extend([(back, Fault::KillProxy), (back + 100, Fault::StartProxy)]);
            }
            _ => {}
        }
        for set in 0..self.sets() {
            let of_set: Vec<usize> =
                (0..self.members.len()).filter(|it| self.members[*it].set == set).collect();
            if dice.chance(80) {
                let (victim, before) = (dice.one_of(&of_set), dice.one_of(&[0, 0, 4_000, 12_000]));
                let until = at + 3 * self.interval + dice.between(2_000, 40_000);
                self.faults.extend([
                    (at - dice.between(0, before), Fault::Crash(victim)),
                    (until, Fault::Restart(victim)),
                ]);
                back = back.max(until);
            }
        }
        back
    }

    /// These senders with addresses of their own, and these faults, each with its time.
    fn of_members(interval: u64, members: Vec<MemberPlan>, faults: &[(u64, Fault)]) -> Plan {
        let last = faults.last().map_or(0, |(at, _)| *at);
        Plan {
            mutation: Mutation::None,
            cores: 2,
            interval,
            naming: Naming::Addresses,
            rounds_of_first: 1,
            has_one_address: false,
            has_lease: false,
            hold_bytes: PLENTY_BYTES,
            hold_dir_bytes: None,
            members,
            faults: faults.to_vec(),
            odd: BTreeSet::new(),
            common: BTreeSet::new(),
            outages: Vec::new(),
            end: last + 12 * interval + 60_000,
            dice: Dice::new(1),
        }
    }

    /// A pair whose whole window takes some 400 KB. The promoted one has this fault.
    pub fn of_a_large_pair(phase: u64, fault: (u64, Fault)) -> Plan {
        let member =
            |phase, weight| MemberPlan { phase, weight, shards: 4, ..MemberPlan::of(0, 0..90) };
        let members = vec![member(0, 50), MemberPlan { joins: 15_000, ..member(phase, 10) }];
        Plan::of_members(15_000, members, &[fault])
    }

    pub fn interval_of(&self, target: usize) -> u64 {
        self.interval * if target == 0 { self.rounds_of_first } else { 1 }
    }

    /// Two replicas behind one address, for some minutes.
    pub fn behind_one_address(naming: Naming) -> Plan {
        let member = |phase| MemberPlan { phase, shards: 2, ..MemberPlan::of(0, 0..20) };
        let members = vec![member(0), member(6_100)];
        Plan { naming, has_one_address: true, ..Plan::of_members(15_000, members, &[]) }
    }

    /// The promoted source ends while the series of all are listed, and comes back. The others send other
    /// series.
    pub fn of_a_lone_source_that_ends(at: u64) -> Plan {
        let other =
            |phase, weight| MemberPlan { phase, weight, joins: 38_000, ..MemberPlan::of(0, 0..6) };
        let lone = MemberPlan { phase: 800, ..MemberPlan::of(1, 100..106) };
        let faults = [
            (at, Fault::Crash(2)),
            (at + 47_000, Fault::Restart(2)),
            (at + 157_000, Fault::Cut(2)),
            (at + 215_000, Fault::Mend(2)),
        ];
        let members = vec![other(7_500, 50), other(10_900, 10), lone];
        let mut plan = Plan::of_members(15_000, members, &faults);
        plan.common = [10_000].into();
        plan.members.iter_mut().for_each(|member| _ = member.targets.insert(10_000));
        plan
    }

    /// The replicas of one shard, of a ruler, or of another team.
    fn make_set(&mut self, set: usize, scale: &Scale, dice: &mut Dice) {
        let first = set * SET_SIZE;
        let count = dice.one_of(scale.targets) as usize;
        let targets: BTreeSet<usize> = (first..first + count).collect();
        let replicas = dice.one_of(&[1, 2, 2, 3]);
        let (shards, batch_wait) = (dice.one_of(&[1, 1, 2, 4]), dice.one_of(&[50, 800, 5_000]));
        let joins = if dice.chance(30) { dice.between(0, scale.joins_max) } else { 0 };
        // One of them may scrape other targets too, by a mistake in its configuration.
        let odd = if replicas > 1 && count >= 6 && dice.chance(20) { count / 2 } else { 0 };
        for replica in 0..replicas {
            let mut own = targets.clone();
            if odd > 0 && replica == replicas - 1 {
                let others = first + count..first + count + odd;
                self.odd.extend(others.clone());
                own.extend(others);
            }
            self.members.push(MemberPlan {
                set,
                targets: own,
                weight: dice.one_of(&[0, 0, 10, 50]),
                phase: dice.between(0, self.interval - 1),
                shards,
                batch_wait,
                joins: if dice.chance(15) {
                    joins + dice.between(0, scale.joins_max * 2 / 3)
                } else {
                    joins
                },
            });
        }
    }

    /// Each shard may scrape a few targets that all do, such as itself.
    fn add_common(&mut self, dice: &mut Dice) {
        let sizes = self.members.iter().map(|member| member.targets.len());
        let count = sizes.min().unwrap_or(0) / 6;
        if count > 0 && dice.chance(40) {
            self.common = (10_000..10_000 + count).collect();
            for member in &mut self.members {
                member.targets.extend(&self.common);
            }
        }
    }

    /// Each set has one fault after the other: a sample that nobody has scraped and kept can't be
    /// stored. Returns the end of the last one.
    fn draw_faults(&mut self, scale: &Scale, dice: &mut Dice) -> u64 {
        let sets = self.members.last().map_or(0, |member| member.set + 1);
        let mut last = scale.watched_min + 6 * self.interval;
        for set in 0..sets {
            let of_set: Vec<usize> =
                (0..self.members.len()).filter(|it| self.members[*it].set == set).collect();
            let joined = of_set.iter().map(|it| self.members[*it].joins).max().unwrap_or(0);
            let mut at = joined + dice.between(0, scale.quiet_rounds_max) * self.interval + 2_000;
            for _ in 0..dice.between(scale.faults.0, scale.faults.1) {
                let victim = dice.one_of(&of_set);
                let length = 3 * self.interval + dice.between(2_000, 20_000);
                let (begin, end) = match dice.between(0, 9) {
                    0..6 => (Fault::Crash(victim), Fault::Restart(victim)),
                    6..9 => (Fault::Cut(victim), Fault::Mend(victim)),
                    _ => {
                        self.faults.push((at, Fault::Shrink(victim, dice.one_of(&[0, 20, 50]))));
                        at += SHRINK_SPAN_MIN + 12 * self.interval;
                        self.faults.push((at, Fault::Shrink(victim, 100)));
                        at += 12 * self.interval + 10_000;
                        continue;
                    }
                };
                self.faults.push((at, begin));
                self.faults.push((at + length, end));
                at += length + dice.between(5, 12) * self.interval + 5_000;
            }
            last = last.max(at);
        }
        self.faults.sort_by_key(|(at, _)| *at);
        last
    }

    /// The proxy loses the lead for a moment whatever else happens, and for longer when all other faults are
    /// over, at `last`.
    fn draw_lost_leads(&mut self, last: u64, dice: &mut Dice) {
        self.has_lease = true;
        let mut lose = |at, length| {
            self.faults.extend([(at, Fault::LoseLead), (at + length, Fault::Lead)]);
        };
        let mut at = 30_000;
        while at < last {
            at += dice.between(0, last / 2);
            lose(at, dice.one_of(&[200, 2_000]));
            at += 10_000;
        }
        lose(at, 20_000);
        self.end = at + 20_000 + 6 * self.interval + 45_000;
        self.faults.sort_by_key(|(at, _)| *at);
    }

    /// Prints it, for a trace.
    pub fn print(&self) {
        let Plan { interval, naming, cores, end, hold_bytes, .. } = self;
        println!("{cores} cores, every {interval} ms, {naming:?}, {hold_bytes} bytes, until {end}");
        println!("outages {:?}, common {:?}, odd {:?}", self.outages, self.common, self.odd);
        self.members.iter().enumerate().for_each(|(it, member)| println!("{it}: {member:?}"));
        println!("{:?}", self.faults);
    }

    pub fn sets(&self) -> usize {
        self.members.last().map_or(0, |member| member.set + 1)
    }
}
