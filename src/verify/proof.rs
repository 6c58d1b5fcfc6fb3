//! Proves that a missing sample was meant to be stored under its computed name.
//!
//! The name follows today's rules, and the hole may be older than they are. A sample is written if
//!
//! * the storage has exactly that series before the hole and after it; or
//! * the target's whole scrape is missing, and at the intact scrapes beside the hole the computed
//!   series of that metric are exactly the stored ones. Where the target or the metric did not
//!   exist there, the same metric on the sender's other targets stands in. A failed scrape is not
//!   intact: it lacks every series, whatever the rules were.
//!
//! A time of [partial losses](super::partial_losses) counts as a missing scrape, and has its edges.
//!
//! Neither holds if the storage has a *stranger*, a series without a computed name, with the very
//! timestamps of the missing samples: those were stored then, under another name.
//!
//! A target that began or ended in its hole has a [`LoneEdge`]. That can speak against a sample,
//! but proves none: a rule that dropped the whole target would look the same.
//!
//! `--new-series` writes a sample without a proof, but none that something speaks against: an edge,
//! or another target whose scrapes of that time are stored without a series of the same metric.
//!
//! # Limits
//!
//! For a rule's result, or a target that began or ended in the hole, `repair` can check the labels
//! only against the pair's other targets.

use std::collections::BTreeMap;
use std::ops::Range;

use super::identity::IdentityValues;
use super::job::Job;
use super::partial_losses::{PartialLosses, hull};
use super::rounds::{Interval, Pick};
use super::scrapes::{Scrape, Scrapes, Target};
use super::senders::Sender;
use super::series::{
    INSTANCE, JOB, Labels, MINUTE_MS, NAME, Sample, has_time_within, neighbours, within,
};
use super::shards;
use super::tally::Reason;
use super::view::{Paired, View};

/// A sample so young may be on its way, also behind a newer one.
pub const FRESH_MS: i64 = MINUTE_MS;
/// The time by which a sender's slowest shard, or a sample that Highlander holds, may follow the
/// others.
pub const DELAY_MAX_MS: i64 = 3 * MINUTE_MS;

/// The stored scrapes on both sides of rounds that the storage has lost whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Edges {
    hole: Range<i64>,
    interval: Interval,
}

/// The stored scrapes of a target that has them on only one side of its hole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoneEdge {
    edges: Edges,
    side: Side,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Side {
    Before,
    After,
}

/// What the intact scrapes on one side of a hole say about computed names, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    None,
    Agrees,
    Unstored,
    Renamed,
}

struct Strangers<'s> {
    /// By metric, and by the times of their samples.
    by_time: BTreeMap<&'s str, BTreeMap<i64, Vec<&'s Labels>>>,
    /// The sorted times of the sender's strangers, by metric, job and instance.
    by_target: BTreeMap<[&'s str; 3], Vec<i64>>,
    identity: IdentityValues,
}

/// The target, or `None` for all, and then the metric, the side, its stored scrape and the
/// interval.
type EdgeKey<'k> = (Option<Option<usize>>, &'k str, Side, i64, Interval);

type ByTarget<'b> = BTreeMap<Option<usize>, Vec<(&'b Labels, &'b Paired)>>;

pub struct Prover<'p> {
    job: &'p Job,
    sender: &'p Sender,
    view: &'p View,
    scrapes: &'p Scrapes,
    now: i64,
    /// The view's series by metric and target.
    groups: BTreeMap<&'p str, ByTarget<'p>>,
    strangers: Strangers<'p>,
    stranger_scrapes: Strangers<'p>,
    losses: PartialLosses<'p>,
    newest_stored: i64,
    /// Results that many samples share.
    evidence: BTreeMap<EdgeKey<'p>, Evidence>,
    renamed: BTreeMap<(usize, i64), bool>,
    brief: BTreeMap<&'p str, bool>,
    dropped: BTreeMap<(&'p str, i64), bool>,
}

/// The empty rounds between two stored samples of a series, of which either may be lacking.
struct Hole<'h> {
    name: &'h Labels,
    series: &'h Paired,
    target: Option<usize>,
    around: [Option<&'h Sample>; 2],
    span: Range<i64>,
}

impl Edges {
    /// Returns the edges of the hole of a sample's target. If the target has begun or ended in the
    /// hole, or there is none, they are those of an outage of the whole sender.
    pub fn of(
        series: &Paired,
        scrapes: &Scrapes,
        target: Option<usize>,
        pick: &Pick,
    ) -> Option<Edges> {
        let (time, mut interval) = (pick.sample.time, series.interval_at(pick.sample.time));
        let Some(up) = target.map(|at| &scrapes.targets[at].up) else {
            return Some(Edges { hole: scrapes.outage(pick.replica, time)?, interval });
        };
        interval = interval.max(up.interval_at(time));
        let time = lost_round(up, time)?;
        let hole = match stored_edges(up, time) {
            [Some(before), Some(after)] => before..after,
            _ => scrapes.outage(pick.replica, time)?,
        };
        Some(Edges { hole, interval })
    }

    /// Returns the spans whose samples the proof needs.
    pub fn spans(&self) -> [Range<i64>; 2] {
        [Side::Before, Side::After].map(|side| self.span(side, 0..5))
    }

    /// Returns the times that lie so many half intervals outside the hole.
    fn span(&self, side: Side, halves: Range<i64>) -> Range<i64> {
        let [near, far] = [halves.start, halves.end].map(|it| it * self.interval.0 / 2);
        match side {
            Side::Before => self.hole.start - far..self.hole.start - near + 1,
            Side::After => self.hole.end + near..self.hole.end + far + 1,
        }
    }
}

impl LoneEdge {
    pub fn of(series: &Paired, target: Option<&Target>, pick: &Pick) -> Option<LoneEdge> {
        let (time, up) = (pick.sample.time, &target?.up);
        let (edge, side) = match stored_edges(up, lost_round(up, time)?) {
            [Some(before), None] => (before, Side::Before),
            [None, Some(after)] => (after, Side::After),
            _ => return None,
        };
        let interval = series.interval_at(time).max(up.interval_at(time));
        Some(LoneEdge { edges: Edges { hole: edge..edge, interval }, side })
    }

    /// Returns the span whose samples the proof needs.
    pub fn span(&self) -> Range<i64> {
        self.edges.span(self.side, 0..5)
    }
}

impl<'p> Prover<'p> {
    pub fn new(
        job: &'p Job,
        sender: &'p Sender,
        view: &'p View,
        scrapes: &'p Scrapes,
        now: i64,
    ) -> Prover<'p> {
        let mut groups = BTreeMap::<_, BTreeMap<_, Vec<_>>>::new();
        for (name, series) in view.series.iter().filter(|it| !view.is_unsent(it.1)) {
            let of_metric = groups.entry(name.metric()).or_default();
            of_metric.entry(scrapes.target_of(series)).or_default().push((name, series));
        }
        let newest = view.series.values().filter_map(|it| it.stored.last()).map(|it| it.time).max();
        Prover {
            job,
            sender,
            view,
            scrapes,
            now,
            groups,
            strangers: Strangers::of(&view.strangers, view.identity_values(sender)),
            stranger_scrapes: Strangers::of(
                &scrapes.strangers,
                IdentityValues::of(sender, scrapes.targets.iter().map(|it| &it.name)),
            ),
            losses: PartialLosses::of(view, scrapes),
            newest_stored: newest.unwrap_or(i64::MIN),
            evidence: BTreeMap::new(),
            renamed: BTreeMap::new(),
            brief: BTreeMap::new(),
            dropped: BTreeMap::new(),
        }
    }

    /// Returns for each missing sample of a series why it must not be written, if it must not.
    pub fn objections(
        &mut self,
        name: &'p Labels,
        series: &'p Paired,
        missing: &[Pick],
    ) -> Vec<Option<Reason>> {
        let (target, mut objections) = (self.scrapes.target_of(series), Vec::new());
        for picks in series.by_hole(missing) {
            let around = neighbours(&series.stored, picks[0].sample.time);
            let hole = Hole {
                name,
                series,
                target,
                around,
                span: hole_around(&series.stored, picks[0].sample.time),
            };
            let (of_hole, is_open) = (self.objection_to_hole(&hole), around.contains(&None));
            let is_skipped = is_open && self.is_skipped(&hole);
            for pick in picks {
                objections.push(if self.may_still_come(&hole, pick) {
                    Some(Reason::MayStillCome)
                } else if of_hole.is_some() {
                    of_hole
                } else if self.has_failed_scrape(&hole, pick) {
                    Some(Reason::FailedScrape)
                } else if is_open {
                    self.objection_to_open_hole(&hole, pick, is_skipped)
                } else {
                    None
                });
            }
        }
        objections
    }

    fn target(&self, hole: &Hole<'_>) -> Option<&'p Target> {
        hole.target.map(|at| &self.scrapes.targets[at])
    }

    /// Returns whether the storage has another replica's `up` = 0 for the round of a scraped
    /// sample.
    fn has_failed_scrape(&self, hole: &Hole<'_>, pick: &Pick) -> bool {
        let time = pick.sample.time;
        self.target(hole).is_some_and(|target| {
            target
                .scrape_near(time)
                .is_some_and(|it| it.is_stored && !it.is_good && it.replica != Some(pick.replica))
                && target.is_source_of(hole.series, &(time..time + 1))
        })
    }

    /// A sender delivers each series in order, so only the end of a series can be in its backlog.
    fn may_still_come(&self, hole: &Hole<'_>, pick: &Pick) -> bool {
        let has_stored_up = self.target(hole).is_some_and(|it| !it.rounds.is_empty());
        let newest = match self.scrapes.stored(pick.replica).last() {
            Some(newest) if has_stored_up => *newest,
            newest => newest.map_or(self.newest_stored, |it| self.newest_stored.max(*it)),
        };
        let time = pick.sample.time;
        time > self.now - FRESH_MS || hole.around[1].is_none() && newest < time + DELAY_MAX_MS
    }

    fn objection_to_hole(&self, hole: &Hole<'_>) -> Option<Reason> {
        let Hole { name, series, around, span, .. } = hole;
        // A replica that has lost its disk, or that was not named, leaves samples without an owner
        // too.
        let is_of_other_sender = |stored: &&Sample| {
            let round = series.interval().round_of(stored.time);
            series.owner(stored).is_none()
                && series.replicas().any(|it| {
                    !within(&series.own[it], &round).is_empty()
                        && self.is_promoted(hole, it, stored.time)
                })
        };
        if series.is_shared() {
            Some(Reason::SharedName)
        } else if shards::is_doubtful(series, self.sender, span) {
            Some(Reason::OtherSender)
        } else if self.strangers.have_times_of(name, series, span) {
            Some(Reason::OtherName)
        } else if around.iter().flatten().any(is_of_other_sender) || self.is_shard_unclear(hole) {
            Some(Reason::OtherSender)
        } else {
            None
        }
    }

    /// Returns whether the storage has a replica's own scrapes at a time.
    fn is_promoted(&self, hole: &Hole<'_>, replica: usize, time: i64) -> bool {
        match self.target(hole) {
            Some(Target { up, .. }) => {
                let near = within(&up.stored, &up.interval_at(time).round_of(time));
                !near.is_empty() && near.iter().all(|it| up.owner(it) == Some(replica))
            }
            None => self.scrapes.is_delivering(replica, &(time - hole.series.interval().0..time)),
        }
    }

    /// Returns whether several shards record a rule under one name, and nothing shows whose result
    /// is stored.
    fn is_shard_unclear(&self, Hole { series, target, around, .. }: &Hole<'_>) -> bool {
        let is_stored = !series.stored.is_empty();
        let mut others =
            (0..series.own.len()).filter(|it| is_stored || !series.own[*it].is_empty());
        target.is_none()
            && others.any(|other| series.replicas().any(|it| !self.scrapes.are_peers(it, other)))
            && around.iter().flatten().all(|it| series.owner(it).is_none())
    }

    /// Returns whether the storage has several scrapes of a series' target that lack it, although
    /// their replica has it. A single one may be torn, and so may all that lack other series too.
    /// Those count only if the target has no other scrapes that could speak.
    fn is_skipped(&self, hole: &Hole<'_>) -> bool {
        let Some(target) = self.target(hole) else { return false };
        let has_it = |scrape: &&Scrape| {
            let round = scrape.time - target.up.interval_at(scrape.time).0 / 2..scrape.time + 1;
            let has = |own: &Vec<Sample>| !within(own, &round).is_empty();
            scrape
                .replica
                .map_or_else(|| hole.series.own.iter().any(has), |it| has(&hole.series.own[it]))
        };
        let stored = target.rounds.iter().filter(|it| it.is_stored && hole.span.contains(&it.time));
        let is_intact = |it: &&Scrape| self.losses_around(hole, it.time).is_none();
        let has_only_these = || {
            hole.series.stored.is_empty()
                && !target.rounds.iter().any(|it| it.is_stored && is_intact(&it))
        };
        let lacking = stored.filter(has_it);
        lacking.clone().filter(is_intact).nth(1).is_some()
            || lacking.clone().nth(1).is_some() && has_only_these()
    }

    fn losses_around(&self, hole: &Hole<'_>, time: i64) -> Option<Range<i64>> {
        self.losses.around(hole.name.metric(), hole.target, time)
    }

    /// Judges a sample of a series that the storage lacks on one side of the hole, or on both.
    fn objection_to_open_hole(
        &mut self,
        hole: &Hole<'p>,
        pick: &Pick,
        is_skipped: bool,
    ) -> Option<Reason> {
        let (time, target) = (pick.sample.time, self.target(hole));
        let is_standbys_name = hole.series.is_contested && hole.series.stored.is_empty();
        if is_standbys_name || hole.target.is_some_and(|it| self.is_renamed(it, time)) {
            return Some(Reason::OtherName);
        } else if !hole.series.rivals.is_empty() {
            return Some(Reason::EntriesDiffer);
        }
        let losses = self.losses_around(hole, time).map(|it| with_lost_scrapes(it, target));
        let edges = match (Edges::of(hole.series, self.scrapes, hole.target, pick), &losses) {
            (Some(edges), Some(losses)) => Some(Edges { hole: hull(&edges.hole, losses), ..edges }),
            (None, Some(losses)) => {
                Some(Edges { hole: losses.clone(), interval: hole.series.interval_at(time) })
            }
            (edges, None) => edges,
        };
        let sides = edges.iter().flat_map(|it| [Side::Before, Side::After].map(|side| (it, side)));
        let metric = hole.name.metric();
        let of_lone_edge = LoneEdge::of(hole.series, target, pick)
            .filter(|it| {
                !losses.as_ref().is_some_and(|losses| losses.contains(&it.edges.hole.start))
            })
            .map(|it| self.evidence(metric, hole.target, &it.edges, it.side))
            .filter(|it| *it != Evidence::Agrees);
        let evidence = sides
            .map(|(edges, side)| self.evidence(metric, hole.target, edges, side))
            .chain(of_lone_edge)
            .max();
        let is_scrape_missing = match target.filter(|it| !it.rounds.is_empty()) {
            _ if losses.is_some() => true,
            Some(Target { up, .. }) => up.interval_at(time).is_free(&up.stored, time),
            None => edges.is_some() || self.scrapes.stored(pick.replica).is_empty(),
        };
        // Before its first stored scrape, a sender may have had other external labels.
        let is_sender_stored = match self.scrapes.stored(pick.replica).first() {
            Some(first) => *first < time,
            None => !self.sender.is_unknown && !self.scrapes.is_up_sent(),
        };
        // An earlier run has filled `up`, so a stored scrape is no reason to doubt a metric that
        // the user names.
        let is_ordered = self.job.new_series.is_some()
            && self.job.selection.equalities().metric() == hole.series.origins[0].labels.metric();
        let evidence = evidence.unwrap_or(Evidence::None);
        if evidence == Evidence::Renamed {
            Some(Reason::OtherName)
        } else if self.lacks_earlier_identity(hole, pick) {
            Some(Reason::Unstored)
        } else if evidence == Evidence::Agrees
            && !is_skipped
            && (is_scrape_missing || !hole.series.stored.is_empty())
            && self.has_witnesses(hole, pick, edges.as_ref())
        {
            None
        } else if !is_sender_stored {
            Some(Reason::Unstored)
        } else if evidence != Evidence::Unstored
            && !is_skipped
            && is_scrape_missing
            && self.has_lived_in_hole(hole.series, time)
            && !self.is_dropped_meanwhile(metric, time, hole.series.interval_at(time))
        {
            self.job.new_series.is_none().then_some(Reason::NewSeries)
        } else if self.is_brief(metric) {
            (!is_ordered).then_some(Reason::NewSeries)
        } else {
            Some(Reason::Unstored)
        }
    }

    /// Returns whether a series' name has the external labels, and all scrapes that are stored before
    /// a sample have values of their own. Those keep their names when an external label changes.
    fn lacks_earlier_identity(&self, hole: &Hole<'_>, pick: &Pick) -> bool {
        let is_earlier = |time: Option<i64>| time.is_some_and(|it| it < pick.sample.time);
        hole.around[0].is_none()
            && self.sender.has_identity(hole.name)
            && is_earlier(self.scrapes.stored(pick.replica).first().copied())
            && !is_earlier(self.scrapes.first_with_identity(pick.replica))
    }

    /// Returns whether a target's stored scrapes around a time lack one of their series of a
    /// metric. A series that is stored before and after that time is taken for lost.
    fn is_dropped_meanwhile(&mut self, metric: &'p str, time: i64, interval: Interval) -> bool {
        // Thousands of targets share one answer for each round.
        let time = time - time.rem_euclid(interval.0) + interval.0 / 2;
        let is_dropped = |target: Option<usize>, &(name, series): &(&Labels, &Paired)| {
            let (all, reach) = (hole_around(&series.stored, time), 3 * series.interval_at(time).0);
            let span = all.start.max(time - reach)..all.end.min(time + reach);
            let around = neighbours(&series.stored, time);
            around.contains(&None) && self.is_skipped(&Hole { name, series, target, around, span })
        };
        let is_dropped = self.dropped.get(&(metric, time)).copied().unwrap_or_else(|| {
            self.groups[metric].iter().any(|(at, all)| all.iter().any(|it| is_dropped(*at, it)))
        });
        self.dropped.insert((metric, time), is_dropped);
        is_dropped
    }

    /// Returns whether a replica has its scrapes on each side of a hole where the storage lacks the
    /// series. Else nothing shows whether the series did not exist there, or was dropped.
    fn has_witnesses(&self, hole: &Hole<'_>, pick: &Pick, edges: Option<&Edges>) -> bool {
        let peers =
            (0..hole.series.own.len()).filter(|it| self.scrapes.are_peers(*it, pick.replica));
        let has_witness = |side| {
            edges.is_some_and(|edges| {
                peers.clone().any(|it| self.is_witness(it, self.target(hole), edges, side))
            })
        };
        let mut sides = hole.around.iter().zip([Side::Before, Side::After]);
        sides.all(|(stored, side)| stored.is_some() || has_witness(side))
    }

    /// Returns whether a replica would have a target's series in the second round beside a hole, if
    /// they existed: it was running, and its scrape did not fail where the stored one was good.
    fn is_witness(
        &self,
        replica: usize,
        target: Option<&Target>,
        edges: &Edges,
        side: Side,
    ) -> bool {
        let round = edges.span(side, 1..3);
        let has_failed = |up: &[Sample]| within(up, &round).iter().any(|it| it.value != 1.0);
        self.scrapes.is_running(replica, round.start.midpoint(round.end), edges.interval)
            && target.is_none_or(|it| !has_failed(&it.up.own[replica]) || has_failed(&it.up.stored))
    }

    /// Returns whether the storage has a target's `up` under another name, within its hole around a
    /// time.
    fn is_renamed(&mut self, target: usize, time: i64) -> bool {
        let Target { name, up, .. } = &self.scrapes.targets[target];
        let hole = hole_around(&up.stored, time);
        *self
            .renamed
            .entry((target, hole.start))
            .or_insert_with(|| self.stranger_scrapes.have_times_of(name, up, &hole))
    }

    /// Returns whether a series has lived only while the storage lacked it: each of its ends is
    /// stored, or lies within what was read and while its replica was running.
    fn has_lived_in_hole(&self, series: &Paired, time: i64) -> bool {
        let (interval, [before, after]) = (series.interval(), neighbours(&series.stored, time));
        let has_begun = |replica: usize| {
            let earlier = series.own[replica][0].time - interval.0;
            earlier > self.view.read.start && self.scrapes.is_running(replica, earlier, interval)
        };
        let end = self.view.read.end - DELAY_MAX_MS - 2 * interval.0..i64::MAX;
        let has_ended = |replica: usize| within(&series.own[replica], &end).is_empty();
        (before.is_some() || series.replicas().all(has_begun))
            && (after.is_some() || series.replicas().all(has_ended))
    }

    /// Returns whether each series of a metric that the storage lacks has ended, and has lived only
    /// in its hole.
    fn is_brief(&mut self, metric: &'p str) -> bool {
        let is_brief = |series: &Paired| {
            series.uncovered(&self.view.near).max().is_none_or(|time| {
                // The single sample that a run writes first may be this series' last.
                within(&series.stored, &(time..i64::MAX)).len() <= 1
                    && self.has_lived_in_hole(series, time)
            })
        };
        let is_brief = self
            .brief
            .get(metric)
            .copied()
            .unwrap_or_else(|| self.groups[metric].values().flatten().all(|it| is_brief(it.1)));
        self.brief.insert(metric, is_brief);
        is_brief
    }

    fn evidence(
        &mut self,
        metric: &'p str,
        target: Option<usize>,
        edges: &Edges,
        side: Side,
    ) -> Evidence {
        let edge = if side == Side::Before { edges.hole.start } else { edges.hole.end };
        for scope in [Some(target), None] {
            let key = (scope, metric, side, edge, edges.interval);
            let evidence = self.evidence.get(&key).copied().unwrap_or_else(|| {
                let span = edges.span(side, 0..5);
                let is_in_scope = |other: &Option<usize>| match (scope, other) {
                    (Some(target), _) => target == *other,
                    // A target whose own scrapes are missing there says nothing.
                    (None, Some(at)) => {
                        !within(&self.scrapes.targets[*at].up.stored, &span).is_empty()
                    }
                    (None, None) => true,
                };
                let targets = &self.groups[metric];
                let targets = match scope {
                    Some(target) => targets.range(target..=target),
                    None => targets.range(..),
                };
                let all = targets.filter(|it| is_in_scope(it.0)).flat_map(|it| it.1);
                all.map(|it| self.evidence_of(it.0, it.1, edges, side))
                    .max()
                    .unwrap_or(Evidence::None)
            });
            self.evidence.insert(key, evidence);
            if evidence != Evidence::None {
                return evidence;
            }
        }
        Evidence::None
    }

    /// The scrape next to the hole may be torn, so only the one behind it can speak against a
    /// series.
    fn evidence_of(&self, name: &Labels, series: &Paired, edges: &Edges, side: Side) -> Evidence {
        let edges = &Edges { interval: edges.interval.max(series.interval()), ..edges.clone() };
        let (span, second_round) = (edges.span(side, 0..5), edges.span(side, 1..3));
        let has = |replica: usize| !within(&series.own[replica], &second_round).is_empty();
        let target = || self.scrapes.target_of(series).map(|at| &self.scrapes.targets[at]);
        let is_expected_of = |one: usize| {
            let lacks_it = |other: usize| {
                !has(other)
                    && self.scrapes.are_peers(one, other)
                    && self.is_witness(other, target(), edges, side)
            };
            has(one) && !(0..series.own.len()).any(lacks_it)
        };
        if !within(&series.stored, &span).is_empty() {
            Evidence::Agrees
        } else if self.strangers.have_times_of(name, series, &span) {
            Evidence::Renamed
        } else if (0..series.own.len()).any(is_expected_of) {
            Evidence::Unstored
        } else {
            Evidence::None
        }
    }
}

/// Returns a time, or one in the next round on either side, for which the storage lacks a target's
/// `up`. An outage that begins during a scrape takes a part of it, and may leave its `up`.
fn lost_round(up: &Paired, time: i64) -> Option<i64> {
    let rounds = [time, time + up.interval_at(time).0, time - up.interval_at(time).0];
    rounds.into_iter().find(|it| up.interval_at(time).is_free(&up.stored, *it))
}

/// Widens a time of partial losses to a target's stored scrapes, if its own hole lasts longer.
fn with_lost_scrapes(losses: Range<i64>, target: Option<&Target>) -> Range<i64> {
    let outer = |side: usize, edge: i64| {
        let up = &target?.up;
        let is_lost = up.uncovered(&up.interval_at(edge).round_of(edge)).next().is_some();
        stored_edges(up, edge)[side].filter(|_| is_lost)
    };
    outer(0, losses.start).unwrap_or(losses.start)..outer(1, losses.end).unwrap_or(losses.end)
}

/// Returns the times of a target's stored scrapes around a time: good ones, if it has any.
fn stored_edges(up: &Paired, time: i64) -> [Option<i64>; 2] {
    let (good, any) = (good_neighbours(&up.stored, time), neighbours(&up.stored, time));
    [0, 1].map(|side| Some(good[side].or(any[side])?.time))
}

/// Returns the nearest good scrapes around a time that have another good one behind them, from the
/// samples of `up`.
pub fn good_neighbours(up: &[Sample], time: i64) -> [Option<&Sample>; 2] {
    let (before, after) = up.split_at(up.partition_point(|it| it.time < time));
    let are_good = |pair: &&[Sample]| pair.iter().all(|it| it.value == 1.0);
    [
        before.windows(2).rfind(are_good).map(|pair| &pair[1]),
        after.windows(2).find(are_good).map(|pair| &pair[0]),
    ]
}

/// Returns the times between the stored samples around a time.
fn hole_around(stored: &[Sample], time: i64) -> Range<i64> {
    let [before, after] = neighbours(stored, time);
    before.map_or(i64::MIN, |it| it.time + 1)..after.map_or(i64::MAX, |it| it.time)
}

impl<'s> Strangers<'s> {
    fn of(all: &'s BTreeMap<Labels, Vec<Sample>>, identity: IdentityValues) -> Strangers<'s> {
        let mut strangers =
            Strangers { by_time: BTreeMap::new(), by_target: BTreeMap::new(), identity };
        for (labels, samples) in all {
            let of_metric = strangers.by_time.entry(labels.metric()).or_default();
            for sample in samples {
                let known = of_metric.entry(sample.time).or_default();
                if known.last().is_none_or(|it| address(it) != address(labels)) {
                    known.push(labels);
                }
            }
            if labels.has(INSTANCE) && strangers.identity.allow(labels) {
                strangers
                    .by_target
                    .entry(address(labels))
                    .or_default()
                    .extend(samples.iter().map(|it| it.time));
            }
        }
        strangers.by_target.values_mut().for_each(|it| it.sort_unstable());
        strangers
    }

    /// Returns whether a stranger of the same metric and target has the time of one of a series'
    /// samples.
    fn have_times_of(&self, name: &Labels, series: &Paired, span: &Range<i64>) -> bool {
        let Some(by_time) = self.by_time.get(name.metric()) else { return false };
        // The rule of that time may have changed the instance too.
        let is_related = |stranger: &&Labels| {
            ["", name.value(INSTANCE)].contains(&stranger.value(INSTANCE))
                || self.identity.allow(stranger)
                    && (!name.has(INSTANCE) || stranger.value(JOB) == name.value(JOB))
        };
        series.own.iter().map(|it| within(it, span)).any(|own| {
            let life = own.first().zip(own.last()).map_or(0..0, |it| it.0.time..it.1.time);
            own.iter().filter_map(|it| by_time.get(&it.time)).flatten().any(is_related)
                // The stored replica may have lost those scrapes since.
                || self.by_target.get(&address(name)).is_some_and(|it| has_time_within(it, &life))
        })
    }
}

fn address(labels: &Labels) -> [&str; 3] {
    [NAME, JOB, INSTANCE].map(|it| labels.value(it))
}
