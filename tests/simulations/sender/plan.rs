//! The set-up of one world, and what happens in it.

use crate::dice::Dice;

/// The way of the servers' requests to Highlander.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// Each server has its own address, and keeps its connections.
    Direct,
    /// The same, with a new connection for each request.
    Closing,
    /// All servers have one address, and connections of their own.
    Nat,
    /// A balancer pools connections, and sets `X-Forwarded-For`.
    Balancer,
    /// The same, and `--trusted-proxies` names it.
    TrustedBalancer,
    OneRelay,
    /// Each server writes everything to both relays.
    TwoRelays,
    /// Each request goes to one of two relays.
    BalancedRelays,
    /// The first replica of every shard has one relay, and the second another.
    RelayOfReplica,
}

/// The series that have a value of their own in a label that identifies senders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnValues {
    None,
    /// Some series of one target have one, and its `up` has not.
    Exporter,
    /// All series of this many targets have one.
    Targets(usize),
    /// The servers federate a pair of other servers, with their `up`.
    Federated,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The first replica of the last shard dies for good.
    ReplicaDies,
    /// All replicas of a shard die, and return after so many seconds, if ever.
    ShardDies { shard: usize, returns_after: Option<u64> },
    /// A shard can't reach Highlander for so many seconds. Its first replica restarts meanwhile,
    /// loses its backlog, and is the first to return.
    ShardIsCutOff { shard: usize, seconds: u64 },
    /// New pods start and surplus ones end at once. The others reload within 150 s.
    Reshard { shards: usize },
    /// Pods with new names and addresses replace the old ones, one after the other.
    Rollout,
    /// The targets with their own `cluster` label come to outnumber the others.
    DatabaseGrows,
    /// The targets and exporters with values of their own appear only now.
    OwnValuesAppear,
    /// The leader is killed, and is back 20 s later. In a cluster it has lost its files.
    NodeRestarts,
}

#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    /// Seeds the order of all arrivals, and nothing else.
    pub order: u64,
    pub nodes: usize,
    pub way: Way,
    /// The servers are Prometheus, and not vmagent.
    pub is_prometheus: bool,
    /// Each server's URL has a `highlander_source`.
    pub has_source_names: bool,
    /// `--group-labels cluster` is set. Otherwise there is only one cluster.
    pub has_group_labels: bool,
    pub clusters: usize,
    pub shards: usize,
    pub replicas: usize,
    pub has_shard_label: bool,
    pub has_rules: bool,
    pub has_rulers: bool,
    /// The ordinary targets of each cluster.
    pub targets: usize,
    pub interval_ms: u64,
    /// One ordinary target in four has three times the interval.
    pub has_slow_job: bool,
    /// So many targets are pods that are replaced every few rounds.
    pub pods: usize,
    /// The second replica sends what it has scraped so long ago.
    pub lag_ms: u64,
    pub queues: usize,
    pub batch: usize,
    pub own_replica: OwnValues,
    pub own_cluster: OwnValues,
    /// Each with its second.
    pub events: Vec<(u64, Event)>,
    pub seconds: u64,
}

impl Way {
    pub fn is_relayed(self) -> bool {
        matches!(self, Way::OneRelay | Way::TwoRelays | Way::BalancedRelays | Way::RelayOfReplica)
    }
}

impl Plan {
    /// A pair of Prometheus servers that nothing happens to.
    pub fn plain() -> Plan {
        Plan {
            seed: 0,
            order: 0,
            nodes: 1,
            way: Way::Direct,
            is_prometheus: true,
            has_source_names: false,
            has_group_labels: false,
            clusters: 1,
            shards: 1,
            replicas: 2,
            has_shard_label: false,
            has_rules: false,
            has_rulers: false,
            targets: 12,
            interval_ms: 5_000,
            has_slow_job: false,
            pods: 0,
            lag_ms: 0,
            queues: 1,
            batch: 500,
            own_replica: OwnValues::None,
            own_cluster: OwnValues::None,
            events: Vec::new(),
            seconds: 500,
        }
    }

    pub fn of(seed: u64) -> Plan {
        use Way::*;
        let dice = &mut Dice::new(seed);
        let way = dice.one_of(&[
            Direct,
            Direct,
            Direct,
            Direct,
            Closing,
            Nat,
            Balancer,
            TrustedBalancer,
            OneRelay,
            TwoRelays,
            BalancedRelays,
            RelayOfReplica,
        ]);
        let has_group_labels = dice.chance(50);
        let own_values = |dice: &mut Dice, rare| match dice.between(0, 9) {
            0 => OwnValues::Exporter,
            1 => OwnValues::Targets(dice.between(1, 3) as usize),
            2 => rare,
            _ => OwnValues::None,
        };
        let rare_replica = dice.one_of(&[OwnValues::Federated, OwnValues::Targets(16)]);
        let rare_cluster = dice.one_of(&[OwnValues::Targets(2), OwnValues::Targets(16)]);
        let mut plan = Plan {
            seed,
            order: seed,
            nodes: dice.one_of(&[1, 1, 2]),
            way,
            is_prometheus: dice.chance(75),
            // A relay has one URL for all that it carries.
            has_source_names: !way.is_relayed() && dice.chance(15),
            has_group_labels,
            clusters: if has_group_labels { dice.one_of(&[1, 2]) } else { 1 },
            shards: dice.one_of(&[1, 1, 2, 3]),
            replicas: dice.one_of(&[1, 2, 2, 2, 2, 2]),
            has_shard_label: dice.chance(50),
            has_rules: dice.chance(60),
            has_rulers: dice.chance(15),
            targets: dice.between(12, 15) as usize,
            interval_ms: dice.one_of(&[5_000, 10_000, 10_000, 30_000]),
            has_slow_job: dice.chance(20),
            pods: 0,
            lag_ms: 0,
            queues: dice.one_of(&[1, 1, 2, 4]),
            batch: dice.one_of(&[6, 20, 500, 500]),
            own_replica: own_values(dice, rare_replica),
            own_cluster: if has_group_labels {
                own_values(dice, rare_cluster)
            } else {
                OwnValues::None
            },
            events: Vec::new(),
            seconds: 0,
        };
        let mut second = 130 + 2 * plan.round_ms() / 1000;
        let first = plan.event(dice);
        plan.events.push((second, first));
        // A restart comes in the middle of the first event as often as after it.
        if dice.chance(50) {
            for _ in 0..plan.nodes {
                second += dice.between(45, 300);
                plan.events.push((second, Event::NodeRestarts));
            }
        }
        let end = (plan.events[0].0 + plan.lasts(first)).max(second + 20);
        Plan { seconds: end + plan.settling_ms() / 1000 + 30, ..plan }
    }

    /// A pair whose standby is minutes behind from the start, while pods come and go.
    pub fn with_lagging_standby(seed: u64) -> Plan {
        let Plan { nodes, queues, batch, targets, .. } = Plan::of(seed);
        let dice = &mut Dice::new(!seed);
        let (pods, lag_ms) = (dice.between(2, 8) as usize, dice.between(60_000, 400_000));
        Plan { seed, order: seed, nodes, queues, batch, targets, pods, lag_ms, ..Plan::plain() }
    }

    /// Both nodes are replaced while a shard is cut off. Its first request afterwards is small, and may
    /// have only series with a value of their own.
    pub fn with_nodes_replaced_in_an_outage(seed: u64) -> Plan {
        use OwnValues::{Exporter, None, Targets};
        let Plan { clusters, shards, replicas, has_rules, targets, .. } = Plan::of(seed);
        let dice = &mut Dice::new(!seed);
        let (own_replica, own_cluster) =
            dice.one_of(&[(None, Exporter), (None, Targets(2)), (Exporter, None)]);
        let cut_off = dice.between(170, 200);
        let first = cut_off + dice.between(10, 60);
        let events = vec![
            (cut_off, Event::ShardIsCutOff { shard: 0, seconds: 220 }),
            (first, Event::NodeRestarts),
            (first + dice.between(45, 80), Event::NodeRestarts),
        ];
        Plan {
            seed,
            order: seed,
            nodes: 2,
            has_group_labels: true,
            clusters,
            shards,
            replicas,
            has_shard_label: true,
            has_rules,
            targets,
            batch: dice.between(3, 6) as usize,
            own_replica,
            own_cluster,
            events,
            seconds: 660,
            ..Plan::plain()
        }
    }

    /// Returns the time between two generations of pods.
    pub fn pod_life_ms(&self) -> u64 {
        self.interval_ms * (4 + self.seed % 5)
    }

    fn event(&self, dice: &mut Dice) -> Event {
        let shard = dice.between(0, self.shards as u64 - 1) as usize;
        let seconds = dice.between(200, 320);
        match dice.between(0, 9) {
            _ if matches!(self.own_cluster, OwnValues::Targets(..=3)) && dice.chance(60) => {
                Event::DatabaseGrows
            }
            _ if (self.own_cluster, self.own_replica) != (OwnValues::None, OwnValues::None)
                && dice.chance(25) =>
            {
                Event::OwnValuesAppear
            }
            0 => Event::ReplicaDies,
            1 => Event::ShardDies { shard, returns_after: None },
            2 | 3 => Event::ShardDies { shard, returns_after: Some(seconds) },
            4 => Event::ShardIsCutOff { shard, seconds },
            5..=7 => Event::Reshard { shards: (self.shards + dice.between(0, 1) as usize) % 3 + 1 },
            _ => Event::Rollout,
        }
    }

    /// Returns for how many seconds an event changes the world.
    pub fn lasts(&self, event: Event) -> u64 {
        match event {
            Event::ShardDies { returns_after, .. } => returns_after.unwrap_or(0),
            Event::ShardIsCutOff { seconds, .. } => seconds + 10,
            Event::Reshard { .. } => 150,
            Event::Rollout
            | Event::NodeRestarts
            | Event::DatabaseGrows
            | Event::OwnValuesAppear => 40,
            Event::ReplicaDies => 0,
        }
    }

    /// The time in which a server scrapes each of its targets, and sends that.
    pub fn round_ms(&self) -> u64 {
        self.interval_ms * if self.has_slow_job { 3 } else { 1 } + 7_000
    }

    /// The time after a change within which sources are lost and placed anew, and losses are listed.
    pub fn settling_ms(&self) -> u64 {
        100_000 + 6 * self.round_ms()
    }

    /// Returns whether the traffic that each node sees shows whose every series is. The laws allow
    /// a wrong conclusion only in other worlds, and only if the status names a setting for it.
    pub fn can_be_told(&self) -> bool {
        let has_own_address = match self.way {
            Way::Direct | Way::Closing | Way::TrustedBalancer => true,
            // The pods of two clusters have the same names.
            _ => self.has_source_names && self.clusters == 1,
        };
        let keeps_connections = !matches!(self.way, Way::Closing);
        let is_replica_told = match self.own_replica {
            // By chance each relay has had only one replica of some shard so far. It then looks like
            // that replica, which federates the other shards.
            OwnValues::None if self.way == Way::BalancedRelays => {
                self.shards == 1
                    && !self.events.iter().any(|it| matches!(it.1, Event::Reshard { .. }))
            }
            OwnValues::None => true,
            _ if self.has_source_names => {
                self.own_replica != OwnValues::Targets(16) || self.replicas > 1 && self.nodes == 1
            }
            // A relay's new sender looks the same.
            OwnValues::Exporter => self.way == Way::Direct && self.is_prometheus,
            // One node has to see that two servers send the value.
            OwnValues::Targets(_) | OwnValues::Federated => {
                has_own_address
                    && self.replicas > 1
                    && self.nodes == 1
                    && (self.own_replica != OwnValues::Federated || self.way == Way::Direct)
            }
        };
        let is_group_told = match self.own_cluster {
            // Series without `up` show their cluster only beside an `up` of it, on the same node.
            OwnValues::None if self.clusters > 1 && !has_own_address => {
                !self.way.is_relayed() && self.nodes == 1 && !self.has_rulers
            }
            OwnValues::None => true,
            OwnValues::Exporter => has_own_address,
            // Without any link, the values could be those of two clusters behind a NAT.
            OwnValues::Targets(count) => has_own_address && keeps_connections && count <= 3,
            OwnValues::Federated => false,
        };
        // A target's replica label makes its connection look pooled, which then links no values.
        let has_both = self.own_replica != OwnValues::None && self.own_cluster != OwnValues::None;
        // A node that gets only some of a server's requests may never see the ones that tell.
        let is_seen_whole = self.nodes == 1 || self.way == Way::Direct && self.queues == 1;
        let has_none = (self.own_replica, self.own_cluster) == (OwnValues::None, OwnValues::None);
        is_replica_told && is_group_told && !has_both && (is_seen_whole || has_none)
    }
}
