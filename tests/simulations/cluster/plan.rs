//! Events that follow from a seed.

use std::ops::Range;

use highlander::cluster::io::cluster_sync::ClusterMode;
use highlander::cluster::spreading::STEADY_AFTER;
use highlander::wire::remote_write::protocol::Protocol;

use crate::cluster::endpoint::Mood;
use crate::cluster::group::Group;
use crate::cluster::mutation::Mutation;
use crate::cluster::sender::{Point, Queue, REPLICAS_MAX, SERIES_MAX, Sender, Source};
use crate::dice::Dice;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A node's process is killed: every peer notices at once.
    Kill(usize),
    /// A node's machine is gone with its disk: nothing answers any more.
    Vanish(usize),
    /// A node is stopped on purpose, and started again a while after it has ended.
    Terminate(usize),
    Start(usize),
    /// A node stands still until this time.
    Stop(usize, u64),
    /// No datagram or request goes from the first node to the second.
    Cut(usize, usize),
    /// The leader is cut off from all other nodes, and still reaches the storage.
    CutLeader,
    /// All cuts are mended; all dead nodes and sources start again.
    Mend,
    /// All dead nodes start again.
    Revive,
    /// This percentage of datagrams is lost from now on.
    Lose(u64),
    Crash(usize, Queue),
    Restart(usize),
    /// A Prometheus stands still, and goes on later where it was.
    Freeze(usize),
    Thaw(usize),
    Reshard(usize, usize),
    /// A Prometheus scrapes and reaches no node.
    Isolate(usize),
    Reach(usize),
    /// A Prometheus pauses for so long after each request from now on.
    Slow(usize, u64),
    Endpoint(Mood),
    /// An operator makes the leader give the group to another node.
    GiveAway,
    /// All nodes are stopped and started one after the other, as the manual says. This one is the last.
    RollingRestart(usize),
    CrashPromoted,
    /// The leader is killed, and the promoted source dies with it.
    KillBoth,
    /// The processes of all nodes are killed.
    KillAll,
    /// Like `KillAll`, and the nodes lose their `--hold-dir` too.
    WipeAll,
    /// The next node that is about to send a request stands still before that, for so long.
    StopSender(u64),
    /// A machine's wall clock is set forward or back by so many milliseconds.
    StepClock(usize, i64),
}

/// The issuer of the leases in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leased {
    Not,
    ByMajority,
}

#[derive(Clone, Debug)]
pub struct Plan {
    pub mutation: Mutation,
    pub mode: ClusterMode,
    pub leased: Leased,
    /// The leader copies its records to the node that would lead next.
    pub has_copies: bool,
    pub has_hold_dir: bool,
    /// Set if the nodes are pods: a replaced one has an empty directory and a new address, which its name gets after this
    /// time, and only ready ones get connections.
    pub name_delay: Option<u64>,
    /// `--hold-memory` of each node.
    pub memory: usize,
    pub cores: usize,
    pub nodes: usize,
    /// The last nodes that start only by a [`Fault::Start`]. With any, a node that stops stays away.
    pub joining: usize,
    /// How much faster each node's clock runs, in thousandths.
    pub drifts: Vec<i64>,
    /// The error of each node's wall clock.
    pub skews: Vec<i64>,
    pub lost_percent: u64,
    pub interval: u64,
    pub series: usize,
    pub groups: &'static [Group],
    /// The replicas of all groups, the main group's first.
    pub sources: Vec<Source>,
    pub faults: Vec<(u64, Fault)>,
    /// The time at which the faults have stopped.
    pub calm: u64,
    /// Every source pushes to the first node, whether it runs or not: there is no balancer.
    pub is_unbalanced: bool,
    /// In mirror mode, the replicas that have no `remote_write` entry for a node.
    pub unreached: Vec<(usize, usize)>,
    /// The storage answers 500 for ever to the last series of each of these replicas, as scraped in this time.
    pub poisoned: Vec<(usize, Range<u64>)>,
    /// The rates count the rounds from this time on.
    pub judged_from: i64,
    pub hash_seed: u64,
    pub dice: Dice,
}

/// Percentage of datagrams that a bad network loses for a while.
pub const LOST_PERCENT_HEAVY: u64 = 30;
/// The earliest fault: by then a leader is known.
const FIRST: u64 = 8_000;
/// Multiples of this seed have a second group, so that `CLUSTER_STEP` can select them.
const NEIGHBOUR_EVERY: u64 = 5;

impl Plan {
    pub fn of(seed: u64, mutation: Mutation) -> Plan {
        Plan::with_nodes(&[2, 3, 3, 3, 5], seed, mutation)
    }

    fn with_nodes(counts: &[usize], seed: u64, mutation: Mutation) -> Plan {
        let mut dice = Dice::new(seed);
        let nodes = dice.one_of(counts);
        let is_leased = nodes > 2 && dice.chance(70);
        let interval = dice.one_of(&[1000, 1000, 2000]);
        let mut plan = Plan {
            mutation,
            mode: if dice.chance(50) { ClusterMode::Relay } else { ClusterMode::Mirror },
            leased: if is_leased { Leased::ByMajority } else { Leased::Not },
            has_copies: dice.chance(75),
            has_hold_dir: dice.chance(50),
            name_delay: None,
            memory: if dice.chance(20) { dice.one_of(&[32_000, 64_000]) } else { usize::MAX },
            cores: dice.between(1, 2) as usize,
            nodes,
            joining: 0,
            drifts: (0..nodes).map(|_| dice.between(0, 20) as i64 - 10).collect(),
            skews: (0..nodes).map(|_| dice.between(0, 100) as i64 - 50).collect(),
            lost_percent: dice.one_of(&[0, 0, 1]),
            interval,
            series: dice.between(1, 4) as usize,
            groups: &[Group::Main],
            sources: Vec::new(),
            faults: Vec::new(),
            calm: 0,
            is_unbalanced: dice.chance(15),
            unreached: Vec::new(),
            poisoned: Vec::new(),
            judged_from: 0,
            hash_seed: seed,
            dice: dice.clone(),
        };
        let replicas = dice.one_of(&[2, 2, 3]);
        plan.add_sources(&mut dice, Group::Main, replicas);
        let mut at = FIRST + dice.between(0, 25_000);
        if dice.chance(4) {
            at = plan.add_long_outage(&mut dice, at);
        }
        for _ in 0..dice.one_of(&[1, 1, 2, 3]) {
            plan.add_fault(&mut dice, at);
            at += dice.between(0, 15_000);
        }
        if dice.chance(15) {
            let shards = dice.between(1, 4) as usize;
            plan.faults.push((dice.between(FIRST, at), Fault::Reshard(0, shards)));
        }
        plan.faults.sort_by_key(|(at, _)| *at);
        plan.calm = plan.faults.last().map_or(FIRST, |(at, _)| *at);
        if seed.is_multiple_of(NEIGHBOUR_EVERY) {
            plan.groups = &Group::ALL;
            plan.add_sources(&mut dice, Group::Neighbour, 2);
        }
        plan.dice = dice;
        plan
    }

    /// The faults of [`Plan::of`] with the chart's settings. Two runs in five have an outage instead, in which all
    /// pods are replaced, or one is and the other's machine then dies with the promoted source.
    pub fn of_chart(seed: u64) -> Plan {
        let mut plan = Plan {
            mode: ClusterMode::Relay,
            has_copies: true,
            has_hold_dir: true,
            memory: usize::MAX,
            cores: 2,
            is_unbalanced: false,
            judged_from: FIRST as i64,
            ..Plan::with_nodes(&[2], seed, Mutation::None)
        };
        let dice = &mut plan.dice;
        plan.name_delay = Some(dice.one_of(&[2_000, 5_000, 30_000]));
        plan.sources.iter_mut().for_each(|it| it.sender.weight = 0);
        if dice.chance(40) {
            let (begin, place) = (FIRST + dice.between(5_000, 15_000), dice.between(0, 1) as usize);
            let (first, second) =
                (begin + dice.between(5_000, 30_000), begin + dice.between(65_000, 80_000));
            plan.calm = second + 10_000;
            plan.faults = match dice.chance(50) {
                true => vec![(first, Fault::RollingRestart(place))],
                false => vec![
                    (first, Fault::Terminate(place)),
                    (second, Fault::CrashPromoted),
                    (second, Fault::Vanish(1 - place)),
                    (plan.calm, Fault::Mend),
                ],
            };
            plan.faults.extend([
                (begin, Fault::Endpoint(Mood::Failing)),
                (plan.calm, Fault::Endpoint(Mood::Well)),
            ]);
        }
        plan
    }

    /// No node fails. All are restarted in turn, perhaps in an outage with a dead source, or sources reach one mirror.
    pub fn without_failed_nodes(seed: u64, mutation: Mutation) -> Plan {
        let mut plan = Plan {
            faults: Vec::new(),
            lost_percent: 0,
            judged_from: FIRST as i64,
            ..Plan::of(seed, mutation)
        };
        let dice = &mut plan.dice;
        let (at, node) =
            (FIRST + dice.between(10_000, 20_000), dice.between(0, plan.nodes as u64 - 1) as usize);
        if plan.mode == ClusterMode::Mirror && dice.chance(25) {
            let others = (0..plan.nodes).filter(|place| *place != node);
            plan.unreached = others
                .flat_map(|place| (0..plan.sources.len()).map(move |it| (it, place)))
                .collect();
        } else {
            plan.faults.push((at, Fault::RollingRestart(node)));
        }
        if plan.unreached.is_empty() && dice.chance(50) {
            let (begin, end) = (at - dice.between(0, 8_000), at + dice.between(5_000, 40_000));
            plan.faults.extend([
                (begin, Fault::Endpoint(Mood::Failing)),
                (end, Fault::Endpoint(Mood::Well)),
            ]);
            plan.faults.extend(dice.chance(50).then_some((begin, Fault::CrashPromoted)));
        }
        plan.calm = plan.faults.iter().map(|(at, _)| *at).max().unwrap_or(at);
        plan
    }

    /// No node fails. The replicas miss one scrape in ten, and stand still in turn for some rounds.
    pub fn with_pauses(seed: u64) -> Plan {
        let mut plan = Plan {
            faults: Vec::new(),
            lost_percent: 0,
            judged_from: FIRST as i64,
            calm: FIRST,
            ..Plan::of(seed, Mutation::None)
        };
        plan.sources.iter_mut().for_each(|it| it.missed_percent = 10);
        for replica in [0, 1, 0] {
            let begin = plan.calm + plan.dice.between(5 * plan.interval, 8 * plan.interval);
            plan.calm = begin + plan.dice.between(plan.interval, 6 * plan.interval);
            plan.faults
                .extend([(begin, Fault::Freeze(replica)), (plan.calm, Fault::Thaw(replica))]);
        }
        plan
    }

    /// The clocks of one node or all are set forward or back, and perhaps right again. The replicas miss
    /// one scrape in ten, and the promoted one dies.
    pub fn with_clock_steps(seed: u64) -> Plan {
        let mut plan = Plan {
            faults: Vec::new(),
            lost_percent: 0,
            judged_from: FIRST as i64,
            ..Plan::of(seed, Mutation::None)
        };
        plan.sources.iter_mut().for_each(|it| it.missed_percent = 10);
        let dice = &mut plan.dice;
        // The world begins in 1970, and no clock may go back beyond that.
        let at = 65_000 + dice.between(0, 5_000);
        let step = dice.one_of(&[3_000, 10_000, 60_000]) * dice.one_of(&[-1, -1, 1]);
        let (one, is_all) = (dice.between(0, plan.nodes as u64 - 1) as usize, dice.chance(50));
        let mended = dice.chance(30).then(|| at + dice.between(1_000, 30_000));
        for place in (0..plan.nodes).filter(|it| is_all || *it == one) {
            plan.faults.push((at, Fault::StepClock(place, step)));
            plan.faults.extend(mended.map(|it| (it, Fault::StepClock(place, -step))));
        }
        plan.calm = at + 40_000;
        plan.faults.extend([
            (at + dice.between(0, 25_000), Fault::CrashPromoted),
            (plan.calm, Fault::Mend),
        ]);
        plan
    }

    /// Nodes join a running cluster, perhaps around an outage, and perhaps one leaves for good.
    pub fn with_scaling(seed: u64) -> Plan {
        let mut plan = Plan {
            mode: ClusterMode::Relay,
            leased: Leased::Not,
            memory: usize::MAX,
            lost_percent: 0,
            is_unbalanced: false,
            faults: Vec::new(),
            judged_from: FIRST as i64,
            ..Plan::of(seed, Mutation::None)
        };
        let dice = &mut plan.dice;
        plan.joining = dice.between(1, plan.nodes as u64 - 1) as usize;
        for place in plan.nodes - plan.joining..plan.nodes {
            plan.faults.push((FIRST + dice.between(0, 10_000), Fault::Start(place)));
        }
        // The groups move from here on.
        let steady = FIRST + STEADY_AFTER.0;
        if dice.chance(40) {
            let begin = steady + dice.between(0, 15_000);
            plan.faults.extend([
                (begin, Fault::Endpoint(Mood::Failing)),
                (begin + dice.between(1_000, 15_000), Fault::Endpoint(Mood::Well)),
            ]);
        }
        if dice.chance(50) {
            let place = dice.between(0, plan.nodes as u64 - 1) as usize;
            plan.faults.push((steady + dice.between(0, 20_000), Fault::Terminate(place)));
        }
        plan.calm = steady + 45_000;
        plan
    }

    /// A leader with a lease and copies is cut off, and has some seconds of its lease left.
    pub fn with_leader_cut_off(seed: u64, mutation: Mutation) -> Plan {
        let mut plan = Plan {
            leased: Leased::ByMajority,
            has_copies: true,
            memory: usize::MAX,
            lost_percent: 0,
            judged_from: FIRST as i64,
            ..Plan::with_nodes(&[3], seed, mutation)
        };
        let cut = FIRST + plan.dice.between(5_000, 15_000);
        plan.calm = cut + plan.dice.between(5_000, 20_000);
        plan.faults = vec![(cut, Fault::CutLeader), (plan.calm, Fault::Mend)];
        plan
    }

    /// Two leaders die in one long outage, each with the promoted source, and the first is back at once.
    pub fn with_two_deaths_in_an_outage(seed: u64) -> Plan {
        let mut plan = Plan::of(seed, Mutation::None);
        let dice = &mut plan.dice;
        let begin = FIRST + dice.between(5_000, 15_000);
        let first = begin + dice.between(35_000, 50_000);
        let second = first + dice.between(5_000, 15_000);
        plan.calm = second + dice.between(5_000, 20_000);
        plan.faults = vec![
            (begin, Fault::Endpoint(Mood::Failing)),
            (first, Fault::KillBoth),
            (first + dice.between(300, 3_000), Fault::Revive),
            (second, Fault::KillBoth),
            (second + dice.between(300, 5_000), Fault::Mend),
            (plan.calm, Fault::Endpoint(Mood::Well)),
        ];
        plan
    }

    /// All nodes are killed in an outage, and only their `--hold-dir` has what they have acknowledged.
    pub fn with_all_killed_in_an_outage(seed: u64, mutation: Mutation) -> Plan {
        let mut plan = Plan { has_hold_dir: true, ..Plan::of(seed, mutation) };
        let dice = &mut plan.dice;
        let begin = FIRST + dice.between(5_000, 15_000);
        let killed = begin + dice.between(10_000, 25_000);
        plan.calm = killed + dice.between(5_000, 15_000);
        plan.faults = vec![
            (begin, Fault::Endpoint(Mood::Failing)),
            (killed, Fault::CrashPromoted),
            (killed, Fault::KillAll),
            (killed + dice.between(300, 3_000), Fault::Mend),
            (plan.calm, Fault::Endpoint(Mood::Well)),
        ];
        plan
    }

    /// Like [`Plan::with_all_killed_in_an_outage`], but long after the failover. The journal then has
    /// unanswered requests of both replicas.
    pub fn with_restart_after_a_failover(seed: u64) -> Plan {
        let mut plan = Plan { has_hold_dir: true, ..Plan::of(seed, Mutation::None) };
        let dice = &mut plan.dice;
        let begin = FIRST + dice.between(10_000, 20_000);
        let crashed = begin + dice.between(2_000, 10_000);
        let killed = crashed + dice.between(15_000, 25_000);
        plan.calm = killed + dice.between(3_000, 6_000);
        plan.faults = vec![
            (begin, Fault::Endpoint(Mood::Failing)),
            (crashed, Fault::CrashPromoted),
            (killed, Fault::KillAll),
            (killed + dice.between(300, 3_000), Fault::Mend),
            (plan.calm, Fault::Endpoint(Mood::Well)),
        ];
        plan.judged_from = FIRST as i64;
        plan
    }

    /// The replicas restart one after the other, and are then all silent for minutes, as while they
    /// read their WAL. A node may be restarted meanwhile.
    pub fn with_silence(seed: u64) -> Plan {
        let mut plan = Plan {
            faults: Vec::new(),
            judged_from: FIRST as i64,
            ..Plan::of(seed, Mutation::None)
        };
        let dice = &mut plan.dice;
        let silent = FIRST + 40_000;
        // Now and then it outlasts the 11 minutes for which a ledger keeps an ended series.
        let back = silent + if dice.chance(3) { 800_000 } else { dice.between(60_000, 180_000) };
        for replica in 0..plan.sources.len() {
            let stop = silent - dice.between(0, 30_000);
            plan.faults.extend([
                (stop, Fault::Crash(replica, dice.one_of(&[Queue::Lost, Queue::Kept]))),
                (stop, Fault::Isolate(replica)),
                (stop + dice.between(500, 10_000), Fault::Restart(replica)),
                (back + dice.between(0, 20_000), Fault::Reach(replica)),
            ]);
        }
        if dice.chance(30) {
            let place = dice.between(0, plan.nodes as u64 - 1) as usize;
            plan.faults.push((dice.between(silent, back), Fault::Terminate(place)));
        }
        plan.calm = back + 20_000;
        plan
    }

    /// All nodes are away for long, and return with an empty directory. Mostly a replica restarts
    /// meanwhile, and loses its backlog.
    pub fn with_empty_nodes(seed: u64) -> Plan {
        let mut plan = Plan { judged_from: FIRST as i64, ..Plan::of(seed, Mutation::None) };
        let dice = &mut plan.dice;
        let gone = FIRST + dice.between(10_000, 20_000);
        plan.calm = gone + dice.between(20_000, 180_000);
        plan.faults = vec![(gone, Fault::WipeAll), (plan.calm, Fault::Revive)];
        if dice.chance(70) {
            let replica = dice.between(0, plan.sources.len() as u64 - 1) as usize;
            let stop = dice.between(gone, plan.calm - 3_000);
            plan.faults.extend([
                (stop, Fault::Crash(replica, Queue::Lost)),
                (stop + dice.between(500, 3_000), Fault::Restart(replica)),
            ]);
        }
        plan
    }

    /// Like [`Plan::of`], with samples that the storage refuses for ever, a slow replica, a series that only
    /// one replica has, or a ruler.
    pub fn with_hindrances(seed: u64) -> Plan {
        let mut plan = Plan { groups: &[Group::Main], ..Plan::of(seed, Mutation::None) };
        plan.sources.retain(|it| it.sender.group == Group::Main);
        let dice = &mut plan.dice;
        let last = plan.sources.len() - 1;
        plan.sources[last].series.end += usize::from(dice.chance(30));
        let mut replica = dice.between(0, last as u64) as usize;
        if dice.chance(25) {
            let sender = Sender { replica: REPLICAS_MAX - 1, ..plan.sources[0].sender };
            // A ruler's number in its group is its place in the plan.
            plan.sources
                .resize(REPLICAS_MAX - 1, Source { series: 0..0, ..plan.sources[0].clone() });
            let ruler = Source {
                sender,
                phase: 0,
                series: SERIES_MAX - 1..SERIES_MAX,
                ..plan.sources[0].clone()
            };
            plan.sources.push(ruler);
            replica = REPLICAS_MAX - 1;
        }
        let begin = dice.one_of(&[0, FIRST, 3 * FIRST]);
        let end = begin + dice.between(5_000, 90_000);
        if dice.chance(70) {
            plan.poisoned.push((replica, begin..end));
            // The sender is mended and restarted, or switched off for long.
            let back = end + dice.one_of(&[500, 3_000, 60_000]);
            plan.faults.extend([
                (end, Fault::Crash(replica, Queue::Lost)),
                (back, Fault::Restart(replica)),
            ]);
        } else {
            plan.faults.extend([
                (begin, Fault::Slow(replica, dice.one_of(&[500, 3_000]))),
                (end, Fault::Slow(replica, 0)),
            ]);
        }
        plan.calm = plan.faults.iter().map(|(at, _)| *at).fold(plan.calm, u64::max);
        plan
    }

    /// Returns whether the storage refuses a sample of the main group for ever.
    pub fn is_poison(&self, point: &Point) -> bool {
        self.poisoned.iter().any(|(replica, time)| {
            point.replica() == *replica
                && point.series + 1 == self.sources[*replica].series.end
                && time.contains(&(point.at as u64 + REPLICAS_MAX as u64))
        })
    }

    fn add_sources(&mut self, dice: &mut Dice, group: Group, count: usize) {
        let one_weight = dice.chance(60);
        let (shards, batch_max) = (dice.one_of(&[1, 2, 3]), dice.one_of(&[1, 3, 8]));
        let batch_wait = dice.one_of(&[50, 50, 800]);
        let missed_percent = dice.one_of(&[0, 0, 5]);
        for replica in 0..count {
            let weight = if one_weight || replica > 0 { 10 } else { 50 };
            self.sources.push(Source {
                sender: Sender { group, replica, weight },
                phase: dice.between(0, self.interval - 1),
                series: 0..self.series,
                shards,
                protocol: if dice.chance(70) { Protocol::V1 } else { Protocol::V2 },
                batch_max,
                batch_wait,
                missed_percent,
                retries_throttled: dice.chance(30),
            });
        }
    }

    /// Adds an outage of several windows, now and then of hours. Returns a time in it for further faults.
    fn add_long_outage(&mut self, dice: &mut Dice, at: u64) -> u64 {
        let longest = if dice.chance(1) { 2 * 3_600_000 } else { 150_000 };
        let end = at + dice.between(longest / 3, longest);
        let mood = dice.one_of(&[Mood::Failing, Mood::Failing, Mood::Throttling]);
        self.faults.extend([(at, Fault::Endpoint(mood)), (end, Fault::Endpoint(Mood::Well))]);
        dice.between(at, end)
    }

    fn add_fault(&mut self, dice: &mut Dice, at: u64) {
        let node = dice.between(0, self.nodes as u64 - 1) as usize;
        let source = dice.between(0, self.sources.len() as u64 - 1) as usize;
        let length_max = dice.one_of(&[3_000, 12_000, 12_000, 30_000]);
        let length = dice.between(300, length_max);
        let (begin, end) = match dice.between(0, 137) {
            0..20 => (Fault::Kill(node), Fault::Start(node)),
            20..28 => (Fault::Vanish(node), Fault::Start(node)),
            28..42 => (Fault::Stop(node, at + length), Fault::Mend),
            42..56 => {
                self.cut(dice, at, node);
                (Fault::Lose(self.lost_percent), Fault::Mend)
            }
            56..64 => return self.faults.push((at, Fault::GiveAway)),
            64..69 => (Fault::Lose(LOST_PERCENT_HEAVY), Fault::Lose(self.lost_percent)),
            69..75 => {
                let queue = dice.one_of(&[Queue::Lost, Queue::Kept]);
                (Fault::Crash(source, queue), Fault::Restart(source))
            }
            75..79 => (Fault::Freeze(source), Fault::Thaw(source)),
            79..83 => (Fault::Isolate(source), Fault::Reach(source)),
            83..96 => {
                if dice.chance(50) {
                    // A supervisor starts the process again at once.
                    self.faults.push((at + dice.between(300, 3_000), Fault::Revive));
                }
                (Fault::KillBoth, Fault::Mend)
            }
            96..100 => (Fault::StopSender(length), Fault::Mend),
            100..110 => (Fault::KillAll, Fault::Revive),
            110..122 => return self.faults.push((at, Fault::Terminate(node))),
            122..124 => return self.faults.push((at, Fault::RollingRestart(node))),
            _ => {
                use Mood::{Failing, Gone, Mute, Rejecting, Slow, Throttling, ThrottlingPart};
                let all = [Failing, Mute, Gone, Slow, Rejecting, Throttling, ThrottlingPart];
                (Fault::Endpoint(dice.one_of(&all)), Fault::Endpoint(Mood::Well))
            }
        };
        self.faults.extend([(at, begin), (at + length, end)]);
    }

    /// Cuts a node off from the others, wholly or in part.
    fn cut(&mut self, dice: &mut Dice, at: u64, node: usize) {
        let others: Vec<usize> = (0..self.nodes).filter(|other| *other != node).collect();
        let other = dice.one_of(&others);
        let (to, from) = (|other: &usize| (node, *other), |other: &usize| (*other, node));
        let cuts: Vec<(usize, usize)> = match dice.between(0, 4) {
            0..2 => others.iter().flat_map(|it| [to(it), from(it)]).collect(),
            2 => others.iter().map(to).collect(),
            3 => others.iter().map(from).collect(),
            _ => vec![to(&other)],
        };
        self.faults.extend(cuts.into_iter().map(|(from, to)| (at, Fault::Cut(from, to))));
    }
}
