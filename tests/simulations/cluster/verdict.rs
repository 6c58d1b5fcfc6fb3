//! The judge's findings of a group, less those that the world recognises as a known limit.
//!
//! Each finding goes back to one choice: a process has picked a sample for the endpoint. A limit is something
//! that had not reached this process by then. A process that had all it needed has no excuse. Nor has one that
//! another node should have told, unless the world has [disturbed](super::disturbances) that.

use std::collections::BTreeSet;

use highlander::cluster::io::cluster_sync::ClusterMode;

use crate::cluster::disturbances::Disturbances;
use crate::cluster::group::Group;
use crate::cluster::node::{EXPIRY, HOLD_WINDOW};
use crate::cluster::plan::{Leased, Plan};
use crate::cluster::record::{JobId, Known, Record, Term};
use crate::cluster::sender::{Point, REPLICAS_MAX, Source};
use crate::cluster::world::At;
use crate::judge::{Case, Finding, Interval, Sample};

// These are the manual's numbers. If they came from the program, it could widen its own limits.
/// The time for which a sender lets a batch wait.
const BATCH_WAIT: u64 = 5_000;
/// A new leader may send samples again that are so much older than the last low mark.
const UNTOLD: i64 = 10_000;
/// The age of a leader's last report when it dies.
const TOLD_LATE: u64 = 2_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limit {
    /// The series has begun one round after its first sample.
    AtBegin,
    /// No loss: the series had not begun, and the promoted source has delivered the rounds on both sides without it.
    AbsentOnPurpose,
    /// None of the last four distances that the leader had seen was of two scrapes in a row, so it could not
    /// know the interval.
    StepUnknown,
    /// A leader with an empty ledger took the sample for stored: it is older than the newest that was told,
    /// by gossip or by records.
    BelowFloor,
    /// A leader with an empty ledger began a series behind a hole that it could not tell from a usual pause.
    UnseenHole,
    /// The sample came when its series had gone on, and the leader had heard nothing of its source yet, or
    /// nothing that shows it to be a replica.
    LateOfUnknownSource,
    /// The sample came when its series had gone on, and its source was lost then.
    LateOfLostSource,
    /// It came when its series had gone on after waiting for the whole hold window.
    LateBeyondWindow,
    /// It came when its series had gone on, and after newer samples of its own source.
    LateBehindFront,
    /// It was held by a process that has died or lost the lead, and no living one had a copy.
    HeldWithoutCopy,
    /// Its copy was on another node than the one that came to lead.
    CopyElsewhere,
    /// A sample was sent again, because the endpoint's answer had not reached the leader.
    RepeatInFlight,
    /// An old request came after newer ones of its source. The storage decides about a source's own backfill.
    Backfill,
    /// A sample was sent again by a leader that had no copy of it. It is newer than what was told last.
    RepeatUntold,
    /// Another replica's sample was sent for the round of such a sample, or for an earlier one.
    OverlapUntold,
    /// All sources were silent for so long that the group was forgotten, and with it the last stored sample.
    Forgotten,
    /// Two nodes of a cluster without leases led at once. That doubles samples, and loses none.
    TwoLeaders,
    /// A sender has got a 429 for a sample of the round, and has dropped it or died with it.
    DroppedBySender,
    /// Only a twin or a mirror has it: its sender has died before a leader took it.
    DiedWithBacklog,
}

/// A process has picked a sample for the endpoint.
#[derive(Clone, Copy, Debug)]
struct Choice {
    by: At,
    when: u64,
    turn: u64,
}

struct Witness<'w> {
    plan: &'w Plan,
    disturbances: &'w Disturbances,
    /// The group's replicas, each with its place in the plan.
    sources: &'w [(usize, &'w Source)],
    record: &'w Record,
    series: usize,
}

/// Returns the limits that were met, or the first finding that is none.
pub fn verdict(
    plan: &Plan,
    disturbances: &Disturbances,
    group: Group,
    record: &Record,
) -> Result<Vec<Limit>, String> {
    let is_taken =
        |point: &Point| record.processes.values().any(|it| it.samples.contains_key(point));
    if let Some(point) = record.acknowledged.iter().find(|point| !is_taken(point)) {
        return Err(format!("{point:?} was acknowledged, and no ledger has taken it"));
    }
    let sources = plan.sources.iter().enumerate().filter(|(_, it)| it.sender.group == group);
    let sources = &Vec::from_iter(sources);
    let mut limits = Vec::new();
    let interval = |_| Interval::even(plan.interval as i64, REPLICAS_MAX as i64);
    for (&series, arrivals) in &record.stored {
        let witness = Witness { plan, disturbances, sources, record, series };
        let (mut stored, mut seen) = (Vec::new(), BTreeSet::new());
        for &(point, job) in arrivals {
            match seen.insert(point) {
                true => stored.push(sample_of(point)),
                false => limits.push(witness.repeat(point, job).ok_or_else(|| {
                    format!("{point:?} is sent again by {job:?}{}", witness.describe(&[point]))
                })?),
            }
        }
        // The run has ended in the midst of the later rounds.
        let end = record.newest_stored(series);
        let own = record.acknowledged.iter().filter(|it| it.series == series && Some(it.at) <= end);
        let acknowledged: Vec<Sample> = own.copied().map(sample_of).collect();
        let until = end.min(Some(plan.calm as i64));
        let direct = record.twins.iter().filter(|it| it.series == series && Some(it.at) <= until);
        let direct = direct.filter(|it| !record.acknowledged.contains(it));
        let direct: Vec<Sample> = direct.copied().map(sample_of).collect();
        for finding in
            (Case { acknowledged: &direct, stored: &stored, interval: &interval }).findings()
        {
            if let Finding::Missing { .. } = finding {
                let limit = witness.limit_of(finding);
                limits.push(limit.ok_or_else(|| witness.report("a twin has more", finding))?);
            }
        }
        for finding in
            (Case { acknowledged: &acknowledged, stored: &stored, interval: &interval }).findings()
        {
            let limit = witness.limit_of(finding);
            limits.push(limit.ok_or_else(|| witness.report("acknowledged", finding))?);
        }
    }
    Ok(limits)
}

fn sample_of(point: Point) -> Sample {
    Sample { time: point.at, replica: point.replica(), is_marker: false }
}

impl Witness<'_> {
    fn point(&self, sample: Sample) -> Point {
        Point { series: self.series, at: sample.time }
    }

    fn points_of(&self, finding: Finding) -> Vec<Point> {
        let samples = match finding {
            Finding::Missing { sample, before, after } => [Some(sample), before, after],
            Finding::Doubled(one, other) | Finding::OutOfOrder { sample: one, behind: other } => {
                [Some(one), Some(other), None]
            }
            Finding::FalseMarker { .. } | Finding::MissingMarker(_) => [None; 3],
        };
        samples.into_iter().flatten().map(|sample| self.point(sample)).collect()
    }

    fn limit_of(&self, finding: Finding) -> Option<Limit> {
        let points = self.points_of(finding);
        match finding {
            Finding::Missing { sample, before, after } => (self.dropped_by_sender(points[0]))
                .or_else(|| self.unsent(points[0]))
                .or_else(|| self.missing(sample, before, after?)),
            Finding::Doubled(..) | Finding::OutOfOrder { .. } => {
                self.two_leaders(&points).or_else(|| self.overlap(points[0], points[1]))
            }
            Finding::FalseMarker { .. } | Finding::MissingMarker(_) => None,
        }
    }

    /// Recognises a sample that its sender has not brought to a leader.
    fn unsent(&self, point: Point) -> Option<Limit> {
        let has_led_with =
            |term: &Term| self.known(term.leader, point).since().is_some_and(|it| it <= term.to);
        let is_unsent = self.record.died_with_sender.contains(&point)
            && !(self.record.acknowledged.contains(&point)
                && self.record.terms.iter().any(has_led_with));
        is_unsent.then_some(Limit::DiedWithBacklog)
    }

    /// A sample that got a 429 keeps its round, since the storage may have it.
    fn dropped_by_sender(&self, point: Point) -> Option<Limit> {
        let near = |by: i64| Point { at: point.at + by * (self.plan.interval as i64 - 1), ..point };
        let is_dropped = |(it, _): &(Point, usize)| {
            !self.sources[it.replica()].1.retries_throttled
                || self.record.died_with_sender.contains(it)
        };
        let mut throttled = self.record.throttled.range((near(-1), 0)..(near(1), usize::MAX));
        throttled.any(is_dropped).then_some(Limit::DroppedBySender)
    }

    /// Returns whether the world has given a leader a reason to lack what another node knew of this sample.
    fn is_disturbed(&self, point: Point, choice: Choice) -> bool {
        let (all, time) = (self.disturbances, point.at as u64..=choice.when);
        // A source that is alone in its group needs no copies.
        let mut others = self.sources.iter().filter(|(_, it)| it.sender.replica != point.replica());
        let was_alone = others.all(|(place, _)| all.was_away(*place, point.at as u64));
        all.has_failure(&time) && (!self.plan.has_copies || was_alone || all.hinders_copies(&time))
    }

    fn missing(&self, sample: Sample, before: Option<Sample>, after: Sample) -> Option<Limit> {
        if before.is_none() && after.time - sample.time <= (self.plan.interval * 3 / 2) as i64 {
            return Some(Limit::AtBegin);
        }
        let (point, after) = (self.point(sample), self.point(after));
        let choice = self.first_choice(after)?;
        let is_disturbed = self.is_disturbed(point, choice);
        let has_failed = self.disturbances.has_failure(&(point.at as u64..=choice.when));
        let limit = match self.had(choice, point) {
            true => (before.is_none() && self.promoted_lacks(point, choice))
                .then_some(Limit::AbsentOnPurpose),
            false => (self.held_elsewhere(point, choice).filter(|_| is_disturbed))
                .or_else(|| self.late(point, after, choice))
                .or_else(|| self.unseen_hole(after, choice).filter(|_| has_failed)),
        };
        // A sample is dropped as soon as the one before it is stored, which may be before the interval shows.
        let covered = before.and_then(|it| self.known(choice.by, self.point(it)).stored_turn);
        let dropped = self.known(choice.by, point).had_turn.zip(covered).map(|(a, b)| a.max(b) + 1);
        let dropped = Choice { turn: dropped.unwrap_or(u64::MAX).min(choice.turn), ..choice };
        (limit.or_else(|| self.step_unknown(choice)))
            .or_else(|| self.step_unknown(dropped))
            .or_else(|| self.below_floor(point, choice).filter(|_| has_failed))
    }

    /// Returns whether another replica, as the promoted one, has brought the leader samples of the interval before
    /// a point and of the one after it, and none of this series until then.
    fn promoted_lacks(&self, point: Point, choice: Choice) -> bool {
        let interval = self.plan.interval as i64;
        (0..REPLICAS_MAX).filter(|it| *it != point.replica()).any(|replica| {
            let own = || self.all_had(choice).filter(move |it| it.replica() == replica);
            let promoted = || own().filter(|it| self.known(choice.by, *it).of_promoted.is_some());
            let has_any =
                |from: i64| promoted().any(|it| (from..=from + interval).contains(&it.at));
            has_any(point.at - interval)
                && has_any(point.at)
                && own().all(|it| it.series != point.series || it.at > point.at + interval / 2)
        })
    }

    fn held_elsewhere(&self, point: Point, choice: Choice) -> Option<Limit> {
        let holders = || {
            self.record.processes.keys().filter(|by| self.had(Choice { by: **by, ..choice }, point))
        };
        let lives = |by: &At| self.record.processes[by].died.is_none_or(|died| died > choice.when);
        // A mirror gets each sample from its source while that lives, whatever other nodes have.
        let is_gone = self.record.died_with_sender.contains(&point) && !holders().any(lives);
        let is_relay = self.plan.mode == ClusterMode::Relay;
        holders().find(|by| is_relay || is_gone || by.0 == choice.by.0)?;
        let has_copy = |by: &At| self.known(*by, point).inherited.is_some() && lives(by);
        Some(if holders().any(has_copy) { Limit::CopyElsewhere } else { Limit::HeldWithoutCopy })
    }

    fn late(&self, point: Point, after: Point, choice: Choice) -> Option<Limit> {
        let passed = point.at + (BATCH_WAIT + self.plan.interval) as i64;
        let is_front = |it: Point| {
            it.replica() == point.replica()
                && it.at > if it.series == point.series { point.at } else { passed }
        };
        let waited = choice.when - self.known(choice.by, after).since()?;
        let series_of = |replica: usize| -> BTreeSet<usize> {
            self.all_had(choice).filter(|it| it.replica() == replica).map(|it| it.series).collect()
        };
        let own = series_of(point.replica());
        let is_unknown = match own.is_empty() {
            true => self.term_of(choice)?.told.newest.is_none(),
            false => own.is_disjoint(&series_of(after.replica())),
        };
        if self.is_lost(point.replica(), choice) {
            Some(Limit::LateOfLostSource)
        } else if is_unknown {
            Some(Limit::LateOfUnknownSource)
        } else if self.all_had(choice).any(is_front) {
            Some(Limit::LateBehindFront)
        } else {
            (self.by_fastest_clock(waited) >= HOLD_WINDOW.0).then_some(Limit::LateBeyondWindow)
        }
    }

    /// Returns whether a replica has been silent for the expiry while a node listened, and ever since.
    fn is_lost(&self, replica: usize, choice: Choice) -> bool {
        let is_mirror = self.plan.mode == ClusterMode::Mirror;
        let listeners =
            self.record.processes.iter().filter(|(by, _)| !is_mirror || **by == choice.by);
        // A leader on one side of a cut can't know whom the other side hears.
        let has_led = |when: u64| {
            let mut terms = self.record.terms.iter();
            terms.any(|it| it.leader == choice.by && (it.from..=it.to).contains(&when))
        };
        let heard = listeners.flat_map(|(by, process)| {
            process.heard.iter().filter(move |(when, ..)| *by == choice.by || !has_led(*when))
        });
        let own = heard.filter(|(_, turn, from)| *from == replica && *turn < choice.turn);
        let last = own.map(|(when, ..)| *when).max().unwrap_or_default();
        let listened = |term: &Term| term.to.min(choice.when).saturating_sub(term.from.max(last));
        let silence = match is_mirror {
            true => choice.when - last,
            false => (self.record.processes.keys())
                .map(|by| {
                    self.record.terms.iter().filter(|it| it.leader == *by).map(listened).sum()
                })
                .max()
                .unwrap_or_default(),
        };
        self.by_fastest_clock(silence) >= EXPIRY.expiry.0
    }

    fn by_fastest_clock(&self, span: u64) -> u64 {
        span.saturating_add_signed(span as i64 * self.plan.drifts.iter().max().unwrap_or(&0) / 1000)
    }

    fn step_unknown(&self, choice: Choice) -> Option<Limit> {
        let is_kept = |it: &Point| !self.is_forgotten(self.known(choice.by, *it).since(), choice);
        let own = self.all_had(choice).filter(|it| it.series == self.series).filter(is_kept);
        let mut own: Vec<Point> = own.collect();
        own.sort_by_key(|it| self.known(choice.by, *it).had_turn);
        let mut newest = [None; REPLICAS_MAX];
        let distances: Vec<i64> = (own.iter())
            .filter_map(|it| {
                let before = newest[it.replica()];
                newest[it.replica()] = before.max(Some(it.at));
                Some(it.at - before?).filter(|distance| *distance > 0)
            })
            .collect();
        let is_known = distances.iter().rev().take(4).any(|it| *it == self.plan.interval as i64);
        (!is_known).then_some(Limit::StepUnknown)
    }

    fn repeat(&self, point: Point, job: JobId) -> Option<Limit> {
        let (_, when, turn) = self.record.jobs[&job];
        let choice = Choice { by: job.0, when, turn };
        let Known { sent, stored, pushed_again, inherited, .. } = self.known(choice.by, point);
        let is_unanswered = |by: &At| {
            let known = self.known(*by, point);
            known.sent.is_some() && known.stored.is_none_or(|stored| stored > choice.when)
        };
        let others = || self.record.processes.keys().filter(|by| **by != choice.by);
        let limit = if stored.is_some_and(|stored| stored < choice.when) {
            let forgotten = self.is_forgotten(stored, choice).then_some(Limit::Forgotten);
            // The last leader's record of its own try was under way when the lead changed.
            let in_flight = (inherited > stored).then_some(Limit::RepeatInFlight);
            forgotten.or(in_flight).or((pushed_again > stored).then_some(Limit::Backfill))
        } else if sent < Some(choice.when) || others().any(is_unanswered) {
            Some(Limit::RepeatInFlight)
        } else {
            (self.is_after_told(point, choice) && self.is_disturbed(point, choice))
                .then_some(Limit::RepeatUntold)
        };
        self.two_leaders(&[point]).or(limit)
    }

    /// Later tries have to follow a first choice. But a try that never reaches the endpoint does no harm.
    fn overlap(&self, one: Point, other: Point) -> Option<Limit> {
        [Witness::first_choice, Witness::stored_choice].iter().find_map(|choice_of| {
            self.overlap_of([(one, choice_of(self, one)?), (other, choice_of(self, other)?)])
        })
    }

    fn overlap_of(&self, mut both: [(Point, Choice); 2]) -> Option<Limit> {
        both.sort_by_key(|(_, choice)| choice.when);
        let [(earlier, first), (later, choice)] = both;
        let Known { pushed, pushed_again, .. } = self.known(choice.by, later);
        if earlier.replica() == later.replica() && pushed.max(pushed_again) > Some(first.when) {
            return Some(Limit::Backfill);
        }
        if self.is_forgotten(self.known(choice.by, earlier).sent, choice) {
            return Some(Limit::Forgotten);
        }
        let is_untold = self.known(choice.by, earlier).sent.is_none_or(|sent| sent > choice.when);
        let limit = (is_untold
            && self.is_disturbed(earlier, choice)
            && [earlier, later].iter().any(|it| self.is_after_told(*it, choice)))
        .then_some(Limit::OverlapUntold);
        limit.or_else(|| self.step_unknown(choice))
    }

    /// Returns whether the leader had not been told that this sample is delivered. A low mark says nothing of
    /// old samples that come after its time, to this node or to one that transfers them.
    fn is_after_told(&self, point: Point, choice: Choice) -> bool {
        // Only a hold directory tells a process what the one before it on its machine has had.
        let is_known =
            |by: &&At| **by == choice.by || self.plan.has_hold_dir && by.0 == choice.by.0;
        let machine = self.record.processes.keys().filter(is_known);
        let arrived = machine.filter_map(|by| self.known(*by, point).since()).min();
        let time = arrived.map(|it| it as i64 + self.plan.skews[choice.by.0]).max(Some(point.at));
        let transferred = self.known(choice.by, point).transferred.filter(|it| *it <= choice.when);
        let elsewhere = self.record.processes.keys().filter_map(|by| {
            let pushed = self.known(*by, point).pushed.filter(|it| Some(*it) < transferred)?;
            Some(pushed as i64 + self.plan.skews[by.0])
        });
        let time = time.max(elsewhere.max());
        let low_mark = self.term_of(choice).and_then(|term| term.told.low_mark);
        low_mark.is_none_or(|told| time >= Some(told - UNTOLD))
    }

    fn is_forgotten(&self, learned: Option<u64>, choice: Choice) -> bool {
        let silences = &self.record.processes[&choice.by].silences;
        learned
            .is_some_and(|learned| silences.iter().any(|end| learned < *end && *end <= choice.when))
    }

    fn term_of(&self, choice: Choice) -> Option<&Term> {
        self.record.terms.iter().rfind(|it| it.leader == choice.by && it.from <= choice.when)
    }

    /// Recognises a sample from before a ledger that began without any knowledge of its series.
    fn below_floor(&self, point: Point, choice: Choice) -> Option<Limit> {
        let term = self.term_of(choice)?;
        let mut heard = self.record.processes[&choice.by].heard.iter().map(|(when, ..)| *when);
        let began = heard.find(|when| *when >= term.from).unwrap_or(term.from);
        let tracked_since = term.told.newest.unwrap_or(began as i64 + self.plan.skews[choice.by.0]);
        let tracked_since =
            self.newest_recorded(term).map_or(tracked_since, |newest| newest.max(tracked_since));
        let is_below = point.at <= tracked_since + self.plan.interval as i64 / 2;
        // The sample may be dropped as soon as the leader has it, long before the next one is chosen.
        let since = self.known(choice.by, point).since().map(|it| it.max(term.from));
        let dropped = Choice { when: since.unwrap_or(u64::MAX).min(choice.when), ..choice };
        (is_below && self.knows_nothing_stored(dropped)).then_some(Limit::BelowFloor)
    }

    /// Returns the newest sample that an earlier leader has sent, if records may have told its time.
    fn newest_recorded(&self, term: &Term) -> Option<i64> {
        let earlier = self.record.jobs.values().filter(|(_, when, _)| *when < term.from);
        let newest = earlier.flat_map(|(points, ..)| points).map(|it| it.at).max();
        newest.filter(|_| self.plan.has_copies || self.plan.has_hold_dir)
    }

    fn unseen_hole(&self, after: Point, choice: Choice) -> Option<Limit> {
        let pause = 2 * self.plan.interval + BATCH_WAIT + TOLD_LATE;
        let is_usual =
            self.term_of(choice)?.told.newest.is_none_or(|it| after.at <= it + pause as i64);
        (is_usual && self.knows_nothing_stored(choice)).then_some(Limit::UnseenHole)
    }

    fn knows_nothing_stored(&self, choice: Choice) -> bool {
        let all = self.record.processes[&choice.by].samples.iter();
        all.filter(|(point, _)| point.series == self.series).all(|(_, Known { stored, .. })| {
            stored.is_none_or(|stored| stored > choice.when) || self.is_forgotten(*stored, choice)
        })
    }

    /// Recognises samples of which one was taken, chosen or stored by a leader while another node led too.
    fn two_leaders(&self, points: &[Point]) -> Option<Limit> {
        let leaders = |when: u64| {
            self.record.terms.iter().filter(move |it| (it.from..=it.to).contains(&when))
        };
        let is_split =
            |by: &At, when| leaders(when).count() > 1 && leaders(when).any(|it| it.leader == *by);
        let is_touched = |by: &At| {
            let known = points.iter().map(|point| self.known(*by, *point));
            known
                .flat_map(|it| [it.pushed, it.sent, it.stored])
                .flatten()
                .any(|when| is_split(by, when))
        };
        let is_met =
            self.plan.leased == Leased::Not && self.record.processes.keys().any(is_touched);
        is_met.then_some(Limit::TwoLeaders)
    }

    fn first_choice(&self, point: Point) -> Option<Choice> {
        let jobs = self.record.jobs.iter().filter(|(_, (points, ..))| points.contains(&point));
        jobs.map(|(&(by, _), &(_, when, turn))| Choice { by, when, turn }).min_by_key(|it| it.turn)
    }

    /// Returns the choice of the try that has reached the endpoint first.
    fn stored_choice(&self, point: Point) -> Option<Choice> {
        let (_, job) = self.record.stored[&point.series].iter().find(|(it, _)| *it == point)?;
        let (_, when, turn) = self.record.jobs[job];
        Some(Choice { by: job.0, when, turn })
    }

    fn known(&self, by: At, point: Point) -> Known {
        self.record.processes[&by].samples.get(&point).copied().unwrap_or_default()
    }

    fn had(&self, choice: Choice, point: Point) -> bool {
        self.known(choice.by, point).had_turn.is_some_and(|turn| turn < choice.turn)
    }

    fn all_had(&self, choice: Choice) -> impl Iterator<Item = Point> {
        let all = self.record.processes[&choice.by].samples.keys().copied();
        all.filter(move |point| self.had(choice, *point))
    }

    fn report(&self, what: &str, finding: Finding) -> String {
        let described = self.describe(&self.points_of(finding));
        format!("series {}, {what}: {finding:?}{described}", self.series)
    }

    fn describe(&self, points: &[Point]) -> String {
        let Plan { mode, leased, has_copies, has_hold_dir, memory, interval, faults, .. } =
            self.plan;
        let mut text = format!(
            "\n  {mode:?}, leased {leased:?}, copies {has_copies}, hold dir {has_hold_dir}, memory {memory}, every {interval} ms\n  {faults:?}"
        );
        for Term { leader, from, to, told } in &self.record.terms {
            text += &format!("\n  {leader:?} leads {from}..{to}, {told:?}");
        }
        for point in points {
            text += &format!("\n  {} of replica {}:", point.at, point.replica());
            for (by, process) in &self.record.processes {
                let Some(known) = process.samples.get(point) else { continue };
                let times = [known.pushed, known.inherited, known.sent, known.stored];
                text += &format!(" {by:?}");
                for (name, time) in ["pushed", "inherited", "sent", "stored"].iter().zip(times) {
                    text.extend(time.map(|time| format!(" {name} {time}")));
                }
            }
        }
        text
    }
}
