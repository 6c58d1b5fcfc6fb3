//! The series and targets of each source, and the targets that one replica has and another lacks.
//!
//! The survey is for operators, and affects no sample. It adds no cost to requests: it reads the
//! table and the targets once a second, a large table incrementally.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::limits::RESHARD_MAX;
use crate::election::source::SourceId;
use crate::ledger::state::scrapes::{DEFAULT_INTERVAL_MS, GoodScrapeSpan, Scrapes};
use crate::ledger::state::series::{Series, Stamp};
use crate::ledger::state::sources::{Slot, Sources, required_watermark};
use crate::ledger::state::table::SeriesTable;
use crate::ledger::state::targets::{Target, Targets, TargetsBySource};
use crate::wire::remote_write::samples::Kind;

/// The most targets with scrape problems that are listed by name for each source.
const WORST_MAX: usize = 5;
/// A source is compared with so many of its replicas, the best ones. Hundreds of new shards share one
/// seat until their series are counted, and each lacks the targets of all others.
const REPLICAS_COMPARED_MAX: usize = 4;
/// Targets with filled scrapes that are listed by name.
pub const FILLED_NAMED_MAX: usize = 10;
/// A large table is counted in this many increments, each of at least [`COUNTED_AT_ONCE_MIN`]
/// entries.
const COUNT_STEPS: usize = 30;
const COUNTED_AT_ONCE_MIN: usize = 1024;
/// Fills in this many of the last 16 minutes indicate a recurring problem.
const FILLED_MINUTES_MIN: u32 = 3;
/// If one scrape in 100 fails by chance, no target of 10 000 has fills in so many of those minutes for days.
const FILLED_MINUTES_BEYOND_CHANCE: u32 = 8;

/// The numbers of series and targets of one live source, and its targets with problems.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceSurvey {
    pub series: SeriesCount,
    pub targets: TargetCount,
}

/// How many series a source currently sends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SeriesCount {
    pub all: usize,
    /// Series that no other source sends.
    pub own: usize,
}

/// How many targets a source scrapes successfully, and how many it lacks compared with a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TargetCount {
    /// Targets that the source scrapes successfully.
    pub reached: usize,
    /// The number of targets with each [`TargetProblem`], in the order of its variants.
    pub lacking: [usize; 4],
    /// The few targets with the most serious problems.
    pub worst: Vec<ProblemTarget>,
}

/// The ways in which a source lacks a target that a replica has, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TargetProblem {
    /// The source's last two scrapes have failed.
    Unreachable,
    /// The source has not attempted a scrape for two rounds.
    Absent,
    /// The source has the target under other labels, for longer than a rollout takes.
    OtherLabels,
    /// The source has the target now, but a standby has to fill in again and again.
    Unsteady,
}

/// A target that a source fails to scrape, although a replica succeeds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProblemTarget {
    /// The way in which the source misses the target.
    pub lack: TargetProblem,
    /// Scrapes that fail at random do this to some target of a large pair every hour.
    pub may_be_chance: bool,
    pub since: i64,
    /// `None` until the target's next `up` has come.
    pub name: Option<Arc<str>>,
    pub healthy_source: SourceId,
}

/// The good scrapes that only a standby had.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FilledScrapes {
    pub count: u64,
    /// The number of current targets with such scrapes.
    pub targets: usize,
    /// The targets with the most filled scrapes, in descending order.
    pub most: Vec<FilledTarget>,
}

/// A target whose scrapes a standby has filled in: how many, and the time of the last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilledTarget {
    /// `None` until the target's next `up` has come.
    pub name: Option<Arc<str>>,
    pub scrapes: u32,
    pub last: i64,
}

/// Counts each source's series and targets for operators, a part of the table at a time.
#[derive(Debug, Default)]
pub struct Survey {
    pub sources: BTreeMap<SourceId, SourceSurvey>,
    pub filled: FilledScrapes,
    /// Table entries visited by the count in progress; `counts` has its sums by slot.
    counted: usize,
    counts: Vec<SeriesCount>,
    /// Calls of `advance` since the targets were last surveyed.
    calls_since_survey: u64,
}

impl Survey {
    /// Returns the most increments that it takes until a change shows: the rest of one count, and
    /// another.
    pub fn steps_max(table: &SeriesTable, targets: &Targets) -> usize {
        let steps = table.entries() / counted_at_once(table) + 1;
        (2 * steps - 1).max(targets.seconds_between_passes() as usize)
    }

    /// Does the next increment of the survey. Call this once a second.
    pub fn advance(&mut self, table: &SeriesTable, targets: &mut Targets, sources: &Sources) {
        let is_surveyed = |slot: Slot| sources[slot].is_live && sources[slot].watermark().is_some();
        let live = Vec::from_iter(sources.all().filter(|it| is_surveyed(*it)));
        self.sources.retain(|id, _| sources.slot_of(*id).is_some_and(is_surveyed));
        let count = counted_at_once(table);
        let seen =
            table.entries_from(self.counted).take(count).map(|it| self.count(it, sources)).count();
        self.counted += seen;
        if seen < count {
            for slot in &live {
                let count = self.counts.get(usize::from(slot.0)).copied().unwrap_or_default();
                self.sources.entry(sources[*slot].id).or_default().series = count;
            }
            self.counted = 0;
            self.counts.clear();
        }
        self.calls_since_survey += 1;
        if self.calls_since_survey >= targets.seconds_between_passes() {
            self.calls_since_survey = 0;
            self.filled = count_filled(targets);
            let by_source = targets.by_source();
            for slot in live {
                let count = count_targets(targets, &by_source, sources, slot);
                self.sources.entry(sources[slot].id).or_default().targets = count;
            }
        }
    }

    fn count(&mut self, series: &Series, sources: &Sources) {
        let interval_ms = series
            .estimator
            .interval()
            .unpack()
            .map_or(DEFAULT_INTERVAL_MS, |interval| interval.ms);
        let is_sent = |it: &Stamp| {
            !it.is_marker() && is_current(sources, it.source(), it.time(), interval_ms)
        };
        let is_own = series.newest().filter(is_sent).count() == 1;
        for place in series.newest().filter(is_sent).map(|it| usize::from(it.source().0)) {
            self.counts.resize(self.counts.len().max(place + 1), SeriesCount::default());
            self.counts[place].all += 1;
            self.counts[place].own += usize::from(is_own);
        }
    }
}

fn counted_at_once(table: &SeriesTable) -> usize {
    (table.series() / COUNT_STEPS).max(COUNTED_AT_ONCE_MIN)
}

/// Returns whether a source is live, and may still deliver the round after `time`.
fn is_current(sources: &Sources, source: Slot, time: i64, interval_ms: i64) -> bool {
    sources[source].is_live
        && !sources[source].has_passed(required_watermark(time + 2 * interval_ms, interval_ms))
}

fn count_filled(targets: &mut Targets) -> FilledScrapes {
    let mut filled = FilledScrapes { count: targets.filled_scrapes, ..FilledScrapes::default() };
    for target in targets.iter_mut() {
        let Some((scrapes, [last, _])) = target.filled_scrapes else { continue };
        filled.targets += 1;
        let place = filled.most.partition_point(|it| it.scrapes >= scrapes);
        if place < FILLED_NAMED_MAX {
            filled.most.truncate(FILLED_NAMED_MAX - 1);
            filled.most.insert(place, FilledTarget { name: target.name.clone(), scrapes, last });
        }
    }
    filled
}

fn compared_replicas(sources: &Sources, source: Slot) -> impl Iterator<Item = Slot> {
    sources[source].replicas.iter().copied().take(REPLICAS_COMPARED_MAX)
}

fn count_targets(
    targets: &mut Targets,
    by_source: &TargetsBySource,
    sources: &Sources,
    source: Slot,
) -> TargetCount {
    let mut count = TargetCount::default();
    for scope in by_source.of(compared_replicas(sources, source).chain([source])) {
        let target = targets.target_mut(scope);
        let mut ups = target.scrapes.iter();
        let odd =
            ups.clone().filter_map(|it| find_target_problem(target, it, sources, source)).min();
        count.reached += usize::from(ups.any(|it| good_stretch(it, sources, source).is_some()));
        if let Some(odd) = odd {
            target.may_be_reported = true;
            count.lacking[odd.lack as usize] += 1;
            count.worst.insert(count.worst.partition_point(|it| *it < odd), odd);
            count.worst.truncate(WORST_MAX);
        }
    }
    count
}

/// Returns the source's unbroken run of successful scrapes of a target, if that run is still going.
fn good_stretch(scrapes: &Scrapes, sources: &Sources, source: Slot) -> Option<GoodScrapeSpan> {
    let (log, interval_ms) = (scrapes.log(source)?, scrapes.interval_ms_or_default());
    let (newest, kind) = log.newest();
    log.last_stretch()
        .filter(|_| kind == Kind::Value && is_current(sources, source, newest, interval_ms))
}

fn find_target_problem(
    target: &Target,
    scrapes: &Scrapes,
    sources: &Sources,
    source: Slot,
) -> Option<ProblemTarget> {
    let (own, log, interval_ms) = (&sources[source], scrapes.log(source), scrapes.interval()?.ms);
    let (healthy_source, other) = compared_replicas(sources, source)
        .filter_map(|it| Some((it, good_stretch(scrapes, sources, it)?)))
        .find(|(replica, stretch)| !target.has_new_up_after(*replica, stretch.last))?;
    let last = log.and_then(|it| it.last_stretch()).map(|it| it.last + interval_ms);
    // The first round that the replica has and this source lacks.
    let since = other.first.max(own.back_since?).max(last.unwrap_or(i64::MIN));
    let failed = log.map(|it| it.newest()).filter(|it| it.1 == Kind::Down).map(|it| it.0);
    // A source that has discovered the target later has not failed before that.
    let failing_since = log.map_or(since, |it| it.began.max(since));
    let second = failing_since + interval_ms / 2;
    // A target that crashes fails for the replica too, a moment earlier or later. Only the fills since then count.
    let steady_minutes = ((other.last - other.first) / 60_000).clamp(0, 16);
    let filled_minutes =
        target.fills.map_or(0, |it| (u32::from(it.minutes) % (1 << steady_minutes)).count_ones());
    let often = target.fills.filter(|it| {
        let is_lasting = it.minutes.trailing_zeros() < FILLED_MINUTES_MIN;
        it.lacked_by == source && filled_minutes >= FILLED_MINUTES_MIN && is_lasting
    });
    // The target may just have ended, unless the replica has reached it after this source's second miss.
    let is_alive = other.last >= since + interval_ms;
    // New labels reach one replica first, and each then has an `up` that the other lacks.
    let has_other_labels = || {
        let is_good = |up| good_stretch(up, sources, source).is_some();
        let is_given_up = |up: &Scrapes| {
            let good = good_stretch(up, sources, healthy_source);
            good.is_none_or(|it| it.last < other.first)
        };
        target.scrapes.iter().any(|it| is_good(it) && is_given_up(it))
    };
    let (lack, since) = match failed {
        Some(failed) if failed >= second && is_alive => (TargetProblem::Unreachable, failing_since),
        _ if is_alive && has_other_labels() => (other.last - since >= RESHARD_MAX.0 as i64)
            .then_some((TargetProblem::OtherLabels, since))?,
        _ if is_alive
            && own.has_passed(required_watermark(since + 2 * interval_ms, interval_ms)) =>
        {
            (TargetProblem::Absent, since)
        }
        _ => (TargetProblem::Unsteady, often?.since),
    };
    let may_be_chance = match lack {
        // The third miss counts only if the replica has had a third round.
        TargetProblem::Unreachable => {
            failed < Some(second + interval_ms) || other.last < since + interval_ms * 3 / 2
        }
        TargetProblem::Absent | TargetProblem::OtherLabels => false,
        TargetProblem::Unsteady => filled_minutes < FILLED_MINUTES_BEYOND_CHANCE,
    };
    Some(ProblemTarget {
        lack,
        may_be_chance,
        since,
        name: target.name.clone(),
        healthy_source: sources[healthy_source].id,
    })
}
