//! Judges the six laws from what the world knows.
//!
//! 1. **One server, one place.** From its second round on, a server's series reach one group and
//!    one source.
//! 2. **Two series never become one.** A series keeps its own value of the replica label.
//! 3. **A replica's label is removed.** Only the rule results of shards without a label of their
//!    own get one back, and all but one shard's do.
//! 4. **The order of arrivals does not matter.** `mod.rs` compares the [`Verdict`]s of two orders.
//! 5. **A guess is no evidence.** A dead server is lost in time, and the seats are the shards.
//! 6. **Silence is about targets.** The status misses a shard just while nobody sends its targets,
//!    a gap is listed, and a backlog is stored once.
//!
//! In the worlds with a standby that is behind, the first replica's scrapes must also be stored in time.
//! The other simulations judge that duty against the source that the election has chosen.
//!
//! # Allowances
//!
//! Laws 1 to 3 leave a first round free:
//!
//! * a server's own;
//! * that of a new target with a value of its own, and of the other series in its requests;
//! * if some series have such values, the one after the servers have moved to another node.
//!
//! In a world that [can't be told](Plan::can_be_told), a breach of those laws has to be met by a
//! status that names a setting. Nothing more is asked of such a world once that has happened.

use std::collections::{BTreeMap, BTreeSet};

use highlander::election::group_state::GroupState;
use highlander::election::group_view::NodeRole;
use highlander::incidents::finding::{Finding, Timing};
use highlander::incidents::kind::{Kind, Severity};
use highlander::incidents::loss_list::{Loss, LossCause};
use highlander::wire::remote_write::v1;

use crate::lateness::GRACE;
use crate::sender::SEEDS;
use crate::sender::node::Node;
use crate::sender::plan::{Event, OwnValues, Plan, Way};
use crate::sender::server::{CLUSTERS, Duty, Labels, Series, Server};
use crate::sender::world::{START, Truth};

const SETTINGS: [&str; 4] =
    ["highlander_group", "highlander_source", "--trusted-proxies", "label of its own"];
/// A new leader is known, and the senders have reconnected, this long after a node's start or end.
const NODE_CHANGE_MS: u64 = 45_000;
/// By this time the preferred replica is promoted, and has waited one `--hold-window` behind the hole
/// that the standby's first samples have left.
const FAILBACK_MS: u64 = 60_000 + 120_000;
const LOOK_EVERY_MS: u64 = 5_000;

/// The outcome of a world that has kept the laws.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The group and the source of each running server, and the label on its rule results.
    Right(BTreeMap<(Duty, String), Place>),
    /// The traffic could not tell, and the status has said so.
    Said,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Place {
    group: String,
    source: String,
    rule_label: Option<String>,
}

#[derive(Default)]
pub struct Judge {
    changed_at: u64,
    node_changed_at: u64,
    places: BTreeMap<usize, Place>,
    /// When each server's last request reached a leader, and its first after the last pause.
    heard: BTreeMap<usize, [u64; 2]>,
    /// When a leader last got a good `up` of each target, and from which server.
    targets: BTreeMap<(usize, String), (u64, usize)>,
    /// The stored times of each `up` of the ordinary targets.
    stored: BTreeMap<Labels, Vec<u64>>,
    /// The first breach of laws 1 to 3, and its time.
    breach: Option<(u64, String)>,
    /// When the status last named a setting.
    said_at: Option<u64>,
}

impl Truth {
    fn led_seats(&self) -> impl Iterator<Item = std::sync::Arc<GroupState>> {
        let all = self
            .nodes
            .iter()
            .flatten()
            .flat_map(|it| Vec::from_iter(it.groups.all().values().cloned()));
        all.filter(|it| it.view().role == NodeRole::Leader)
    }

    fn running(&self) -> impl Iterator<Item = (usize, &Server)> {
        self.servers
            .iter()
            .enumerate()
            .filter(|(_, it)| it.ended.is_none() && it.cut_off_until <= self.now)
    }

    fn losses(&self) -> Vec<Loss> {
        let all = self.nodes.iter().flatten().flat_map(|it| it.ledgers.context.losses.all());
        all.filter(|it| !it.is_withdrawn()).collect()
    }
}

impl Node {
    pub fn leads_any(&self) -> bool {
        self.groups.all().values().any(|it| it.view().role == NodeRole::Leader)
    }
}

/// Calls `on` with the origin, the labels and the time of each sample that is no stale marker.
fn each_sample(truth: &Truth, message: &[u8], mut on: impl FnMut(&Series, Labels, u64)) {
    let walked = v1::walk(message, &mut |series| {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        for sample in series.samples().filter(|it| !it.value.is_nan()) {
            let labels = series.labels().map(|(name, value)| (text(name), text(value))).collect();
            on(&truth.catalogue[sample.value as usize - 1], labels, sample.timestamp_ms as u64);
        }
    });
    walked.expect("it is valid");
}

impl Judge {
    pub fn on_change(&mut self, now: u64) {
        self.changed_at = now;
    }

    pub fn on_node_change(&mut self, now: u64) {
        self.node_changed_at = now;
    }

    pub fn on_stored(&mut self, truth: &Truth, message: &[u8]) {
        each_sample(truth, message, |series, labels, time| {
            if labels["__name__"] == "up" && series.labels["job"] == "app" {
                self.stored.entry(labels).or_default().push(time);
            }
        });
    }

    pub fn on_attributed(&mut self, truth: &Truth, (group, source): (&str, &str), message: &[u8]) {
        each_sample(truth, message, |series, labels, time| {
            let (server, now) = (&truth.servers[series.server], truth.now);
            let [last, first] = self.heard.entry(series.server).or_insert([now; 2]);
            (*first, *last) = (if now - *last > truth.plan.round_ms() { now } else { *first }, now);
            if labels["__name__"] == "up" {
                let target = (server.duty.cluster, labels["instance"].clone());
                self.targets.insert(target, (now, series.server));
            }
            if !self.is_in_first_round(truth, series)
                && let Err(breach) = self.judge_series(truth, series, (group, source), &labels)
            {
                let sent = format!(
                    "{:?} of {} at second {}",
                    series.labels,
                    server.name,
                    (time - START) / 1000
                );
                self.breach.get_or_insert((now, format!("{breach}: {sent}")));
            }
        });
    }

    fn is_in_first_round(&self, Truth { plan, now, servers, .. }: &Truth, series: &Series) -> bool {
        let has_own_up = |label: &str, kind| {
            kind != OwnValues::Exporter
                && series.labels.get("job").is_some_and(|it| it.ends_with(label) || it == "leaf")
        };
        let is_of_own_target =
            has_own_up("replica", plan.own_replica) || has_own_up("cluster", plan.own_cluster);
        // The second scrape shows that the first round is over, and a replica may start 3 s later.
        let first_round = 2 * plan.round_ms() + 3_000;
        let server = &servers[series.server];
        let has_own_values =
            (plan.own_replica, plan.own_cluster) != (OwnValues::None, OwnValues::None);
        let has_moved = plan.nodes > 1 && *now < self.node_changed_at + first_round;
        // A request is attributed as a whole, so a new target's first round is its neighbours' too.
        let has_new_targets = plan.events.iter().any(|(second, it)| {
            *it == Event::OwnValuesAppear
                && plan.own_replica != OwnValues::Exporter
                && (0..first_round + 5_000).contains(&now.wrapping_sub(START + second * 1000))
        });
        *now < server.started + first_round
            || has_moved && has_own_values
            || is_of_own_target && *now < series.since + first_round
            || has_new_targets
    }

    fn judge_series(
        &mut self,
        truth: &Truth,
        series: &Series,
        (group, source): (&str, &str),
        labels: &Labels,
    ) -> Result<(), String> {
        let (plan, server) = (&truth.plan, &truth.servers[series.server]);
        let own_group = if plan.has_group_labels { CLUSTERS[server.duty.cluster] } else { "" };
        // A new process knows the values that are no replica's, but not yet who sends them.
        let is_unseen =
            series.has_own_replica && truth.now < self.node_changed_at + 2 * plan.round_ms();
        if group != own_group || source != server.name && !is_unseen {
            return Err(format!("law 1: source '{source}' in group '{group}' got a series"));
        }
        let place = self.places.entry(series.server).or_default();
        (place.group, place.source) = (group.into(), server.name.clone());
        let (kept, own) = (labels.get("replica"), series.labels.get("replica"));
        let may_collide = series.is_rule && server.duty.shard.is_some() && !plan.has_shard_label;
        match series.has_own_replica {
            true if kept != own => return Err("law 2: a series has lost its own label".into()),
            // Two replicas may be in two seats, and so collide, until they have been compared.
            false
                if may_collide
                    && kept.is_some()
                    && server.duty.shard == Some(0)
                    && truth.now > server.started + 4 * plan.round_ms()
                    && self.node_changed_at < START + 1_000 =>
            {
                return Err("law 1: the first shard's rule results have moved".into());
            }
            false if may_collide => place.rule_label = kept.cloned(),
            false if kept.is_some() => return Err("law 3: a replica's label has stayed".into()),
            _ => {}
        }
        Ok(())
    }

    pub fn on_step(&mut self, truth: &Truth) -> Result<(), String> {
        if !truth.now.is_multiple_of(LOOK_EVERY_MS) {
            return Ok(());
        }
        self.judge_flow(truth)?;
        let findings = Vec::from_iter(truth.nodes.iter().flatten().flat_map(Node::findings));
        let names_setting = |it: &Finding| {
            SETTINGS.iter().any(|name| it.text.contains(name) || it.remedy.contains(name))
        };
        if findings.iter().any(names_setting) {
            self.said_at = Some(truth.now);
        }
        let judged = match &self.breach {
            Some((_, breach)) if truth.plan.can_be_told() => Err(breach.clone()),
            Some((at, breach))
                if self.said_at < Some(*at)
                    && truth.now
                        > self.node_changed_at.max(*at)
                            + 4 * truth.plan.round_ms()
                            + NODE_CHANGE_MS =>
            {
                Err(format!("the status is silent about {breach}"))
            }
            Some(_) => Ok(()),
            None => match self.judge_status(truth, &findings) {
                // A target's value may have made a group or a source of its own, if only in a first round.
                Err(what)
                    if !truth.plan.can_be_told()
                        && ["db", "leaf", "the seats are"].iter().any(|it| what.contains(it)) =>
                {
                    self.breach = Some((truth.now - LOOK_EVERY_MS, what));
                    Ok(())
                }
                judged => judged,
            },
        };
        judged.map_err(|it| format!("second {}: {it}", (truth.now - START) / 1000))
    }

    /// Duty 1: a standby that is behind does not hold up the first replica, whoever is promoted.
    fn judge_flow(&self, Truth { plan, now, .. }: &Truth) -> Result<(), String> {
        let newest = self.stored.values().map(|times| times.iter().max()).min().flatten();
        // If the standby is the first to be stored, the other has a gap as long as the lag, and duty 1
        // lets it wait for the fills. The ledger seldom does, so only the fixed seeds must be sooner.
        let has_gap = self.stored.values().any(|times| times[0] < START);
        let gap_wait = if has_gap && SEEDS.is_unseen() { plan.lag_ms } else { 0 };
        let is_judged = plan.lag_ms > 0 && *now > START + FAILBACK_MS + gap_wait;
        match newest.map(|it| now - it).filter(|_| is_judged) {
            Some(age) if age > plan.round_ms() + GRACE => Err(format!(
                "duty 1: at second {}, a target's newest stored scrape is {age} ms old",
                (now - START) / 1000
            )),
            _ => Ok(()),
        }
    }

    fn judge_status(&self, truth: &Truth, findings: &[Finding]) -> Result<(), String> {
        // A breach shows only after the first round, in which it may have caused a fault.
        let is_open =
            !truth.plan.can_be_told() && truth.now < START + 20_000 + 4 * truth.plan.round_ms();
        if is_open || truth.now < self.node_changed_at + NODE_CHANGE_MS {
            return Ok(());
        }
        self.judge_deaths(truth)?;
        self.judge_silence(truth, findings)?;
        if truth.now < self.changed_at + truth.plan.settling_ms() {
            return Ok(());
        }
        self.judge_seats(truth)?;
        self.judge_rule_labels(truth)?;
        // A single server has a standby while its successor starts.
        let has_lost_replica = truth.plan.events.iter().any(|it| {
            it.1 == Event::ReplicaDies || it.1 == Event::Rollout && truth.plan.replicas == 1
        });
        let has_collisions = truth.plan.has_rules && !truth.plan.has_shard_label;
        let is_false = |it: &&Finding| match it.key.kind {
            Kind::NothingPromoted => false,
            Kind::LostStandby if has_lost_replica => false,
            _ if it.text.contains("look like shards") => !has_collisions,
            // The status may doubt what the traffic can't tell.
            Kind::OddReplica | Kind::UnknownGroup if !truth.plan.can_be_told() => false,
            // An agent that federates a pair looks like a relay that scrapes itself.
            Kind::OddReplica
                if truth.plan.own_replica == OwnValues::Federated
                    && it.text.contains("keep that label") =>
            {
                truth.plan.is_prometheus
                    && !truth.plan.has_source_names
                    && it.severity != Severity::Note
            }
            _ => it.severity != Severity::Note,
        };
        findings
            .iter()
            .find(is_false)
            .map_or(Ok(()), |it| Err(format!("a false fault: {}", it.text)))
    }

    /// Law 5: nothing keeps a dead server alive.
    fn judge_deaths(&self, truth: &Truth) -> Result<(), String> {
        // A request that has passed for another sender's makes a connection look like a balancer's.
        let has_own_connections = matches!(truth.plan.way, Way::Direct | Way::Nat)
            && truth.plan.own_replica == OwnValues::None
            && truth.plan.can_be_told();
        for (number, server) in truth.servers.iter().enumerate() {
            let Some((ended, place)) = server.ended.zip(self.places.get(&number)) else { continue };
            let is_back = truth.servers[number..]
                .iter()
                .any(|it| (it.duty, &it.name, it.ended) == (server.duty, &server.name, None));
            let may_be_expected = self.node_changed_at + 120_000 > ended;
            let timeout = if has_own_connections && !may_be_expected {
                8_000
            } else {
                100_000 + truth.plan.round_ms()
            };
            let is_live = |seat: &GroupState| {
                seat.name.labels().1.starts_with(&place.group)
                    && seat
                        .sources()
                        .all
                        .iter()
                        .any(|it| it.name.to_string() == place.source && it.is_live())
            };
            if !is_back
                && truth.now > ended.max(self.node_changed_at) + timeout
                && truth.led_seats().any(|it| is_live(&it))
            {
                return Err(format!(
                    "law 5: '{}' counts as live {} s after its end",
                    server.name,
                    (truth.now - ended) / 1000
                ));
            }
        }
        Ok(())
    }

    /// Law 6: the status misses a shard just while nobody sends its targets.
    fn judge_silence(&self, truth: &Truth, findings: &[Finding]) -> Result<(), String> {
        let (plan, now) = (&truth.plan, truth.now);
        let is_due = |it: &&Finding| match (it.timing, it.since) {
            (Timing::State { grace }, Some(since)) => since.after(grace).0 <= now as i64,
            _ => true,
        };
        let missed = findings.iter().filter(|it| it.key.kind == Kind::NothingPromoted).find(is_due);
        let silence_of = |duty: Duty| {
            let targets = self.targets.values().filter(|it| truth.servers[it.1].duty == duty);
            targets
                .map(|it| now - it.0)
                .min()
                .filter(|_| truth.running().all(|(_, it)| it.duty != duty))
        };
        // Once others have taken a shard's targets, a few that are left over are no silent shard.
        let is_given_up = |it: &Server| {
            plan.events.iter().any(|(_, event)| matches!(event, Event::Reshard { shards } if it.duty.shard >= Some(*shards)))
        };
        let longest = truth
            .servers
            .iter()
            .filter(|it| !is_given_up(it))
            .filter_map(|it| silence_of(it.duty))
            .max();
        let is_any_unsent =
            self.targets.values().any(|it| {
                now - it.0 > plan.round_ms() || truth.running().all(|(number, _)| number != it.1)
            }) || self.heard.values().any(|[_, first]| now - first < plan.round_ms())
                || now < self.changed_at + plan.round_ms();
        match missed {
            // A new process gives the groups of the last one 90 s to return.
            None if longest > Some(130_000 + 2 * plan.round_ms())
                && now > self.node_changed_at + 95_000 =>
            {
                Err("law 6: a silent shard is not missed".into())
            }
            Some(found) if !is_any_unsent => {
                Err(format!("law 6: all targets are sent, but {}", found.text))
            }
            _ => Ok(()),
        }
    }

    /// Law 5: the live sources of a seat are the running replicas of one shard.
    fn judge_seats(&self, truth: &Truth) -> Result<(), String> {
        let mut shards = BTreeMap::<Duty, BTreeSet<String>>::new();
        truth
            .running()
            .for_each(|(_, it)| _ = shards.entry(it.duty).or_default().insert(it.name.clone()));
        let live = |seat: std::sync::Arc<GroupState>| {
            BTreeSet::from_iter(
                seat.sources().all.iter().filter(|it| it.is_live()).map(|it| it.name.to_string()),
            )
        };
        let mut seats = Vec::from_iter(truth.led_seats().map(live).filter(|it| !it.is_empty()));
        let mut shards = Vec::from_iter(shards.into_values());
        [&mut seats, &mut shards].into_iter().for_each(|it| it.sort());
        if seats == shards {
            Ok(())
        } else {
            Err(format!("law 5: the seats are {seats:?}, and the shards {shards:?}"))
        }
    }

    /// Laws 2 and 3: each shard's rule results have a series of their own, and those of the first
    /// shard have no label.
    fn judge_rule_labels(&self, truth: &Truth) -> Result<(), String> {
        let mut owners = BTreeMap::new();
        let collides = |it: &Server| {
            it.duty.shard.is_some() && truth.plan.has_rules && !truth.plan.has_shard_label
        };
        for (number, server) in truth.running().filter(|(_, it)| collides(it)) {
            let label = self.places.get(&number).and_then(|it| it.rule_label.clone());
            let is_shared =
                *owners.entry((server.duty.cluster, label.clone())).or_insert(server.duty)
                    != server.duty;
            let has_all = |shard| {
                truth.running().any(|(_, it)| it.duty == Duty { shard: Some(shard), ..server.duty })
            };
            if is_shared
                || server.duty.shard == Some(0) && label.is_some()
                || server.duty.shard > Some(0) && has_all(0) && label.is_none()
            {
                return Err(format!(
                    "law 3: the rule results of '{}' have the label {label:?}",
                    server.name
                ));
            }
        }
        Ok(())
    }

    pub fn verdict(&self, truth: &Truth) -> Result<Verdict, String> {
        match &self.breach {
            Some((at, breach)) if truth.plan.can_be_told() || self.said_at < Some(*at) => {
                return Err(breach.clone());
            }
            Some(_) => return Ok(Verdict::Said),
            None => self.judge_losses(truth)?,
        }
        let has_new_names =
            truth.plan.events.iter().any(|it| matches!(it.1, Event::Rollout | Event::ReplicaDies));
        let place = |(number, it): (usize, &Server)| {
            // The label may have a former pod's name. The status asks for a label of the shard's own.
            let mut place = self.places.get(&number)?.clone();
            place.rule_label.iter_mut().filter(|_| has_new_names).for_each(String::clear);
            Some(((it.duty, it.name.clone()), place))
        };
        Ok(Verdict::Right(truth.running().filter_map(place).collect()))
    }

    /// Law 6: the gap of a shard is listed, and a backlog leaves neither a gap nor a loss.
    fn judge_losses(&self, truth: &Truth) -> Result<(), String> {
        let Plan { events, interval_ms, .. } = &truth.plan;
        let (losses, Some(&(second, event))) = (truth.losses(), events.first()) else {
            return Ok(());
        };
        let is_silence =
            |it: &&Loss| matches!(it.cause, LossCause::Silence | LossCause::Undelivered);
        let listed_at = |second: u64| {
            let time = (START + second * 1000) as i64;
            losses
                .iter()
                .filter(is_silence)
                .find(|it| it.from.0 <= time && (time <= it.to.0 || it.noted.is_none()))
        };
        match event {
            Event::ShardDies { returns_after: Some(after), .. }
                if listed_at(second + after / 2).is_none() =>
            {
                Err(format!("law 6: the gap of a shard is not among {losses:?}"))
            }
            Event::ShardDies { returns_after: None, .. } => {
                let gap = losses.iter().find(|it| it.cause == LossCause::Undelivered);
                gap.map_or(Ok(()), |it| Err(format!("law 6: a shard that went on has {it:?}")))
            }
            Event::ReplicaDies if truth.plan.replicas == 1 => Ok(()),
            _ if losses.iter().any(|it| it.noted.is_none()) => {
                Err("law 6: a silence has no end".into())
            }
            // A new process has no ledger of a group that was silent before it.
            // Balanced relays reorder a backlog, which loses samples without Highlander too.
            Event::ShardIsCutOff { .. }
                if events.len() == 1 && truth.plan.way != Way::BalancedRelays =>
            {
                let uneven = self.stored.iter().find_map(|(labels, times)| {
                    // Of two relays, either may be the first to pass a sample on.
                    let mut times = times.clone();
                    times.sort_unstable();
                    // They repeat a whole request if one replica's part is refused.
                    times.dedup();
                    let is_uneven = |two: &&[u64]| {
                        two[0] > START + second * 1000
                            && !(interval_ms / 3..2 * interval_ms)
                                .contains(&two[1].wrapping_sub(two[0]))
                    };
                    Some((
                        labels,
                        times
                            .windows(2)
                            .find(is_uneven)?
                            .iter()
                            .map(|it| it - START)
                            .collect::<Vec<_>>(),
                    ))
                });
                uneven.map_or(Ok(()), |it| {
                    Err(format!("law 6: a backlog is not stored once: {it:?}"))
                })
            }
            _ => Ok(()),
        }
    }
}
