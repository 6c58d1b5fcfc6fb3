//! A sender's scrapes around one window, from `up`: which are stored, and which fill the other
//! rounds.
//!
//! Each metric is repaired by itself, yet all series of a target must get the same scrapes. So the
//! choice is made once, from `up` alone. A round goes to the replica that was stored before it, if
//! its scrape was good; else to another with a good one; else to a failed one.

use std::collections::BTreeMap;
use std::ops::Range;

use super::absence::{Absence, Purpose, is_rule_like};
use super::rounds::{Interval, Pick, fill};
use super::senders::Sender;
use super::series::{
    INSTANCE, JOB, Labels, Sample, UP, has_time_within, neighbours, sample_at, within,
};
use super::view::{Paired, View};

#[derive(Debug, Default)]
pub struct Scrapes {
    pub targets: Vec<Target>,
    /// The labels of each target's `up` on the replicas, and its place in `targets`, by job and
    /// instance.
    by_address: BTreeMap<(String, String), Vec<(Labels, usize)>>,
    replicas: Vec<ReplicaScrapes>,
    /// The times of the scrapes that are missing between two stored ones of their target.
    lost: Vec<i64>,
    /// Stored `up` series that have no computed name.
    pub strangers: BTreeMap<Labels, Vec<Sample>>,
}

#[derive(Debug)]
pub struct Target {
    /// The stored name of its `up`, or its own labels if that is dropped.
    pub name: Labels,
    pub up: Paired,
    /// One scrape for each round, in the order of time. Empty if the storage gets no `up` of the
    /// target.
    pub rounds: Vec<Scrape>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scrape {
    pub time: i64,
    /// `None` for a stored scrape that no replica has any more.
    pub replica: Option<usize>,
    pub is_good: bool,
    pub is_stored: bool,
}

/// Sorted times of scrapes, over all targets of one replica.
#[derive(Clone, Debug, Default)]
struct ReplicaScrapes {
    own: Vec<i64>,
    /// The stored scrapes of those targets, whichever replica made them.
    stored: Vec<i64>,
    /// The first of those whose name has the sender's identity.
    first_with_identity: Option<i64>,
    /// The stored scrapes that this replica made.
    delivered: Vec<i64>,
    /// The scrapes of this replica that are stored, or chosen for an empty round.
    chosen: Vec<i64>,
    shortest_interval: Option<Interval>,
    /// For each replica, whether it is of the same shard.
    peers: Vec<bool>,
}

impl Scrapes {
    /// `views` are the parts of the sender's `up`.
    pub fn of(views: Vec<View>, sender: &Sender) -> Scrapes {
        let replica = |peers: &Vec<bool>| ReplicaScrapes {
            peers: peers.clone(),
            ..ReplicaScrapes::default()
        };
        let mut scrapes =
            Scrapes { replicas: sender.peers.iter().map(replica).collect(), ..Scrapes::default() };
        let mut to_plan = Vec::new();
        for view in views {
            scrapes.strangers.extend(view.strangers);
            let sent = view.series.into_iter().map(|it| (it, true));
            for ((name, up), is_sent) in sent.chain(view.dropped.into_iter().map(|it| (it, false)))
            {
                if is_sent && !up.is_shared() && (up.rivals.is_empty() || !up.stored.is_empty()) {
                    to_plan.push((scrapes.targets.len(), view.near.clone()));
                }
                scrapes.add(Target { name, up, rounds: Vec::new() }, sender);
            }
        }
        for replica in &mut scrapes.replicas {
            for times in [&mut replica.own, &mut replica.stored, &mut replica.delivered] {
                times.sort_unstable();
                times.dedup();
            }
        }
        for (at, near) in to_plan {
            let (target, rounds) =
                (&scrapes.targets[at], scrapes.plan(&scrapes.targets[at], &near));
            let is_lost = |it: &&Scrape| {
                !it.is_stored && !neighbours(&target.up.stored, it.time).contains(&None)
            };
            scrapes.lost.extend(rounds.iter().filter(is_lost).map(|it| it.time));
            scrapes.targets[at].rounds = rounds;
        }
        scrapes.lost.sort_unstable();
        for Scrape { time, replica, .. } in scrapes.targets.iter().flat_map(|it| &it.rounds) {
            replica.iter().for_each(|it| scrapes.replicas[*it].chosen.push(*time));
        }
        scrapes.replicas.iter_mut().for_each(|it| it.chosen.sort_unstable());
        scrapes
    }

    fn add(&mut self, target: Target, sender: &Sender) {
        let up = &target.up;
        let first =
            up.stored.first().filter(|_| sender.has_identity(&target.name)).map(|it| it.time);
        for origin in up.origins.iter().filter(|_| !up.is_shared()) {
            let known = self.by_address.entry(address_of(&origin.labels)).or_default();
            known.push((origin.labels.clone(), self.targets.len()));
        }
        for (own, replica) in up.own.iter().zip(&mut self.replicas).filter(|it| !it.0.is_empty()) {
            replica.own.extend(own.iter().map(|it| it.time));
            replica.stored.extend(up.stored.iter().map(|it| it.time));
            replica.first_with_identity =
                replica.first_with_identity.into_iter().chain(first).min();
            replica.shortest_interval =
                [replica.shortest_interval, up.interval].into_iter().flatten().min();
        }
        for sample in &up.stored {
            up.owner(sample)
                .into_iter()
                .for_each(|it| self.replicas[it].delivered.push(sample.time));
        }
        self.targets.push(target);
    }

    fn plan(&self, target: &Target, near: &Range<i64>) -> Vec<Scrape> {
        let up = &target.up;
        let scrape = |sample: &Sample, replica, is_stored| Scrape {
            time: sample.time,
            replica,
            is_good: sample.value == 1.0,
            is_stored,
        };
        let mut rounds = Vec::from_iter(up.stored.iter().map(|it| scrape(it, up.owner(it), true)));
        if up.uncovered(near).next().is_some() {
            let turns = self.turns(up, near);
            let with_result = |is_good| {
                let only = move |turn: &Vec<Pick>| {
                    Vec::from_iter(
                        turn.iter().filter(|it| (it.sample.value == 1.0) == is_good).copied(),
                    )
                };
                turns.iter().map(only)
            };
            let turns = Vec::from_iter(with_result(true).chain(with_result(false)));
            let is_absent =
                |pick: &Pick, filled: &[Sample]| self.is_absent(up, Some(target), pick, filled);
            let missing = fill(|it| up.interval_at(it), &up.stored, &turns, is_absent).missing;
            rounds.extend(missing.iter().map(|it| scrape(&it.sample, Some(it.replica), false)));
            rounds.sort_by_key(|it| it.time);
        }
        rounds
    }

    /// Returns the replicas' samples within a span, in the order of preference: first those of the
    /// replica that was stored, and then those of each of its peers.
    pub fn turns(&self, series: &Paired, span: &Range<i64>) -> Vec<Vec<Pick>> {
        let mut turns = vec![Vec::new(); series.own.len() + 1];
        let is_scraped = series.origins[0].labels.has(INSTANCE);
        for (replica, own) in series.own.iter().enumerate() {
            for &sample in within(own, span) {
                let pick = Pick { replica, sample };
                match self.preferred(series, &pick) {
                    Some(preferred) if preferred == replica => turns[0].push(pick),
                    // Shards without a label of their own record one rule under one name.
                    Some(preferred) if !self.are_peers(preferred, replica) && !is_scraped => {}
                    _ => turns[replica + 1].push(pick),
                }
            }
        }
        // Where the preference changes within a hole, two replicas must not fill in one turn.
        let first = turns.remove(0);
        let of = |replica| Vec::from_iter(first.iter().filter(|it| it.replica == replica).copied());
        (0..series.own.len()).map(of).chain(turns).collect()
    }

    /// Returns the replica that was stored beside a sample's time: in its series, or else in any.
    fn preferred(&self, series: &Paired, pick: &Pick) -> Option<usize> {
        let time = pick.sample.time;
        let owner =
            neighbours(&series.stored, time).into_iter().flatten().find_map(|it| series.owner(it));
        owner.or_else(|| {
            let peers = (0..self.replicas.len()).filter(|it| self.are_peers(*it, pick.replica));
            let last_delivery = |replica: usize| {
                let delivered = &self.replicas[replica].delivered;
                Some((*delivered[..delivered.partition_point(|it| *it < time)].last()?, replica))
            };
            peers.filter_map(last_delivery).max().map(|it| it.1)
        })
    }

    /// Returns whether another replica lacks a sample's round on purpose, so that Highlander has
    /// dropped the sample, or would have.
    pub fn is_absent(
        &self,
        series: &Paired,
        target: Option<&Target>,
        pick: &Pick,
        filled: &[Sample],
    ) -> bool {
        let (time, Interval(round)) = (pick.sample.time, series.interval_at(pick.sample.time));
        let [before, after] = neighbours(filled, time);
        let metric = series.origins[0].labels.metric();
        // An alert comes and goes, so a long step that does not repeat is more likely a break.
        let may_be_break = is_rule_like(metric)
            && round > Interval::DEFAULT.0
            && !series.has_run_of(Interval(round));
        let reach = 2 * if may_be_break { Interval::DEFAULT.0 } else { round };
        // A sample in the round of the stored one is none of the gap.
        let start = before.map_or(i64::MIN, |it| it.time + round / 2 + 1).max(time - reach);
        let gap = start..after.map_or(i64::MAX, |it| it.time).min(time + reach);
        let is_preferred_to = |other: usize| match [pick.replica, other]
            .map(|it| self.chosen_near(it, time, round))
        {
            _ if metric != UP
                && target
                    .and_then(|it| it.scrape_near(time))
                    .is_some_and(|it| it.replica == Some(pick.replica))
                && !is_rule_like(metric) =>
            {
                true
            }
            // All rules of a sender follow one replica, or an alert would be pending and firing at
            // once.
            [own, others] if metric != UP && own + others > 0 => {
                (own, other) > (others, pick.replica)
            }
            _ => self.preferred(series, pick) == Some(pick.replica),
        };
        let lacks_it_on_purpose = |other: usize| {
            let purpose = target.map_or(Purpose::IfRunning, |Target { up, .. }| {
                let (own, others_up) = (&up.own[other], &up.own[pick.replica]);
                let absence = Absence { up: own, others_up, interval: up.interval_at(time) };
                // A sample with a timestamp of its own has come with the next scrape.
                let scrape = within(others_up, &(time..time + up.interval_at(time).0)).first();
                match scrape.is_some_and(|it| absence.purpose(metric, it.time) == Purpose::Yes) {
                    true => Purpose::Yes,
                    false => absence.purpose(metric, time),
                }
            });
            let is_delivering = self.is_delivering(other, &(time - round..time + round));
            // A short stall skips a rule's evaluation, and need not show in `up`. So within a hole,
            // a short break in one replica's results is filled too.
            let is_break_in_hole = matches!(neighbours(&series.own[other], time), [Some(before), Some(after)]
    if metric != UP && after.time - before.time < 4 * round && [before, after].iter().any(|it| sample_at(&series.stored, it.time).is_none()));
            match purpose {
                // A standby's lack is no reason to drop a sample of the promoted source.
                _ if !is_delivering && is_preferred_to(other) => false,
                Purpose::Yes => true,
                Purpose::IfRunning if is_break_in_hole => false,
                Purpose::IfRunning => self.is_running(other, time, series.interval()),
                Purpose::No => false,
            }
        };
        (0..self.replicas.len()).any(|other| {
            other != pick.replica
                && self.are_peers(other, pick.replica)
                && within(&series.own[other], &gap).is_empty()
                && lacks_it_on_purpose(other)
        })
    }

    /// Returns the target whose `up` has a series' job and instance. A kubelet has an `up` for each
    /// path, so the further labels decide among several.
    pub fn target_of(&self, series: &Paired) -> Option<usize> {
        let labels = &series.origins.first()?.labels;
        let agreement = |up: &Labels| -> i32 {
            let known = up.iter().filter(|it| labels.has(it.0));
            known.map(|(name, value)| if labels.value(name) == value { 1 } else { -1 }).sum()
        };
        let candidates = self.by_address.get(&address_of(labels))?;
        candidates.iter().max_by_key(|it| agreement(&it.0)).map(|it| it.1)
    }

    /// Returns the first scrape that any replica has. Among shards, the latest one's counts.
    pub fn first_scrape(&self) -> Option<i64> {
        let of_shard = |replica: &ReplicaScrapes| {
            let peers = self.replicas.iter().zip(&replica.peers).filter(|it| *it.1);
            peers.filter_map(|it| it.0.own.first().copied()).min()
        };
        self.replicas.iter().map(of_shard).collect::<Option<Vec<_>>>()?.into_iter().max()
    }

    pub fn is_up_sent(&self) -> bool {
        self.replicas.iter().any(|it| !it.chosen.is_empty())
    }

    pub fn are_peers(&self, one: usize, other: usize) -> bool {
        self.replicas[one].peers[other]
    }

    /// Returns whether two of a replica's scrapes in a row lie around a time.
    pub fn is_running(&self, replica: usize, time: i64, interval: Interval) -> bool {
        let ReplicaScrapes { own, shortest_interval, .. } = &self.replicas[replica];
        let interval = shortest_interval.map_or(interval, |it| it.max(interval));
        matches!(around(own, time), [Some(before), Some(after)] if !interval.is_gap(before, after))
    }

    /// Returns whether a scrape of this very replica is stored within a span.
    pub fn is_delivering(&self, replica: usize, span: &Range<i64>) -> bool {
        has_time_within(&self.replicas[replica].delivered, span)
    }

    /// Returns how many of the scrapes around a time are a replica's.
    fn chosen_near(&self, replica: usize, time: i64, round: i64) -> usize {
        let ReplicaScrapes { chosen, shortest_interval, .. } = &self.replicas[replica];
        let reach = shortest_interval.map_or(round, |it| it.0);
        chosen.partition_point(|it| *it <= time + reach)
            - chosen.partition_point(|it| *it < time - reach)
    }

    /// Returns the times of the stored scrapes of a replica's targets.
    pub fn stored(&self, replica: usize) -> &[i64] {
        &self.replicas[replica].stored
    }

    /// Returns the time of the first of those that is stored with the sender's external labels.
    pub fn first_with_identity(&self, replica: usize) -> Option<i64> {
        self.replicas[replica].first_with_identity
    }

    /// Returns the stored scrapes of a replica's targets around a time, if the storage has lost all
    /// between them.
    pub fn outage(&self, replica: usize, time: i64) -> Option<Range<i64>> {
        let ReplicaScrapes { stored, shortest_interval, .. } = &self.replicas[replica];
        let [Some(before), Some(after)] = around(stored, time) else { return None };
        let is_outage = shortest_interval.is_some_and(|it| it.is_gap(before, after))
            || has_time_within(&self.lost, &(before + 1..after));
        (is_outage && after > time).then_some(before..after)
    }
}

impl Target {
    /// Returns whether a series has the times of this target's scrapes. A rule's result has not,
    /// and neither has a series with timestamps of its own.
    pub fn is_source_of(&self, series: &Paired, span: &Range<i64>) -> bool {
        let mut replicas = series.own.iter().zip(&self.up.own);
        replicas
            .all(|(own, up)| within(own, span).iter().all(|it| sample_at(up, it.time).is_some()))
    }

    /// Returns the chosen scrape of the round that a time lies in.
    pub fn scrape_near(&self, time: i64) -> Option<&Scrape> {
        let round = self.up.interval_at(time).round_of(time);
        let from = &self.rounds[self.rounds.partition_point(|it| it.time < round.start)..];
        from.iter().take_while(|it| it.time < round.end).min_by_key(|it| (it.time - time).abs())
    }
}

fn address_of(labels: &Labels) -> (String, String) {
    (labels.value(JOB).to_owned(), labels.value(INSTANCE).to_owned())
}

fn around(times: &[i64], time: i64) -> [Option<i64>; 2] {
    let next = times.partition_point(|it| *it < time);
    [next.checked_sub(1).map(|at| times[at]), times.get(next).copied()]
}
