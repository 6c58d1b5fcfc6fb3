//! The targets of a group, each with its [scrapes](crate::ledger::state::scrapes).
//!
//! A target is a `job` and an `instance`. It may have several `up` series (a kubelet has one per
//! path), and nothing says which of them another series belongs to. So a source counts as having
//! scraped a round only if it has that round for every `up`.
//!
//! Series without a target, such as rule results, share one log. It shows when each source was
//! running at all.
//!
//! A target also keeps its name and its fills, for the [survey](crate::ledger::reports::survey).
//!
//! # Limits
//!
//! A target with several `up` series is filled if one of its scrapes fails. With eight or more `up`
//! series, it is filled series by series.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use crate::base::text::shortened;
use crate::ledger::state::intervals::{Interval, IntervalEstimator, PackedInterval, Timing};
use crate::ledger::state::link::SeriesIndex;
use crate::ledger::state::scrapes::{Presence, PresenceQuery, ScrapeLog, Scrapes};
use crate::ledger::state::series::{Series, Stamp};
use crate::ledger::state::sources::Slot;
use crate::wire::remote_write::samples::{Kind, TargetId};

/// Memory of a target with one `up` and two sources, in both collections.
const TARGET_BYTES: usize = 512;
/// Memory of each further `up` or source of a target.
const LOG_BYTES: usize = 160;
/// With this many `up` series, `job` and `instance` no longer identify one target. Its series are
/// then filled individually.
const UPS_MAX: usize = 8;
/// Scrapes remembered by timestamp, for series whose labels name no target or a different one, as a
/// Pushgateway's do.
const REMEMBERED_MAX: usize = 1024;
/// Target names kept per group. Only targets with problems get one; the rest are just counted.
const NAMES_MAX: usize = 10_000;
/// Memory of a name, at most.
const NAME_BYTES_MAX: usize = 200;
/// A pass over this many targets takes about a millisecond.
const TARGETS_PER_SECOND: usize = 20_000;

/// The index of a sample's target, or a special value for alerts and series without a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scope(u32);

impl Scope {
    pub const NO_TARGET: Scope = Scope(u32::MAX);
    /// Each replica evaluates alerts for itself, and mixing two replicas' alerts gives wrong
    /// results.
    pub const ALERT: Scope = Scope(u32::MAX - 1);
}

/// Recent fills of a target's samples from a standby.
#[derive(Clone, Copy, Debug)]
pub struct FillStreak {
    /// The promoted source that lacked the samples.
    pub lacked_by: Slot,
    /// One bit for each minute with a fill. The lowest bit is the current minute.
    pub minutes: u16,
    /// The timestamp of the first fill.
    pub since: i64,
}

/// The scrape history of one target (a `job` and an `instance`), and its data for reports.
#[derive(Debug, Default)]
pub struct Target {
    /// One for each `up`, or a single one of all series if the target has none.
    pub scrapes: Vec<Scrapes>,
    /// The recent minutes in which a standby has filled in samples of this target.
    pub fills: Option<FillStreak>,
    /// The number of good scrapes that a standby has filled in, and the times of the last two, newest first.
    pub filled_scrapes: Option<(u32, [i64; 2])>,
    pub name: Option<Arc<str>>,
    /// The target may appear in a report, so it needs a name.
    pub may_be_reported: bool,
    /// It has had a counter, and its `instance` is a loopback address.
    pub is_loopback: bool,
    /// The minute of its last sample, wrapping.
    minute: u8,
}

/// A sample's target, the sample, and the previous sample from the same source.
type Times = (Scope, Stamp, Option<Stamp>);

/// All scrape targets of a group, each with the scrapes that each source has made of it.
#[derive(Debug, Default)]
pub struct Targets {
    /// The index in `all` of each target.
    scopes: HashMap<TargetId, Scope>,
    all: Vec<Target>,
    free: Vec<Scope>,
    /// Stands for all series without a target.
    no_target: Target,
    /// The first failed scrape of each run of failures, across all targets.
    failures: VecDeque<Stamp>,
    /// A standby's good scrapes of targets that the promoted source did not reach.
    stand_ins: VecDeque<Stamp>,
    /// The number of targets whose name is stored.
    names: usize,
    /// The good scrapes that standbys have filled in, also of targets that have ended.
    pub filled_scrapes: u64,
    /// For memory accounting: the number of per-source scrape logs beyond the two per target that
    /// [`TARGET_BYTES`] includes, as of the last sweep.
    extra_scrape_logs: usize,
    /// Caches the last look-up: a target's samples arrive consecutively, mostly with equal
    /// timestamps.
    last: Option<((TargetId, u8), Scope)>,
    /// Caches the arguments and the result of the last `on_sample`.
    last_timing: Option<(Times, Timing)>,
}

/// The targets of which each source has sent an `up`, as of [`Targets::by_source`]. In a group of many
/// shards, a source has few of all targets.
#[derive(Debug)]
pub struct TargetsBySource(Vec<Vec<Scope>>);

impl TargetsBySource {
    /// Returns the targets of any of these sources, each once.
    pub fn of(&self, sources: impl IntoIterator<Item = Slot>) -> Vec<Scope> {
        let lists = sources.into_iter().filter_map(|it| self.0.get(usize::from(it.0)));
        let mut all = Vec::from_iter(lists.flatten().copied());
        // Each list ascends, and the stable sort only merges such runs.
        all.sort_by_key(|it| it.0);
        all.dedup();
        all
    }
}

impl Target {
    pub fn has_up(&self) -> bool {
        self.scrapes.first().is_some_and(|it| it.up != SeriesIndex::NONE)
    }

    /// Returns whether a source has begun an `up` after this time. A change of the external labels
    /// replaces each `up` in that way, without a stale marker.
    pub fn has_new_up_after(&self, source: Slot, time: i64) -> bool {
        self.scrapes.iter().filter_map(|it| it.log(source)).any(|it| it.began > time)
    }

    fn on_scrape(
        &mut self,
        up: SeriesIndex,
        source: Slot,
        scrape: (i64, Kind),
        estimator: IntervalEstimator,
    ) -> bool {
        if up != SeriesIndex::NONE && !self.has_up() {
            self.scrapes.clear();
        }
        if self.scrapes.len() < UPS_MAX && self.scrapes.iter().all(|it| it.up != up) {
            self.scrapes.reserve_exact(1);
            self.scrapes.push(Scrapes::new(up));
        }
        let Some(scrapes) = self.scrapes.iter_mut().find(|it| it.up == up) else { return false };
        scrapes.minute = self.minute;
        scrapes.on_scrape(source, scrape, estimator)
    }

    /// Drops the logs of unknown sources, and returns how many logs are left.
    fn keep_logs(&mut self, is_known: impl Fn(Slot) -> bool) -> usize {
        self.scrapes.iter_mut().map(|it| it.keep_logs(&is_known)).sum()
    }

    /// Returns the shortest interval among the target's `up` series.
    fn interval(&self) -> PackedInterval {
        let ups = self.scrapes.iter().filter(|_| self.has_up());
        ups.fold(PackedInterval::default(), |all, one| all.min(one.estimator.interval()))
    }

    /// Relates a source's previous sample, and the distance from it to `time`, to the target's
    /// scrapes.
    fn timing(&self, before: Stamp, time: i64) -> Timing {
        let logs = self.scrapes.iter().filter_map(|it| Some((it, it.log(before.source())?)));
        // Two paths of a kubelet can be scraped in the same millisecond, round after round.
        let misfit = |it: &Scrapes| {
            it.estimator.interval().unpack().map_or(0, |it| it.ms).abs_diff(time - before.time())
        };
        let at_time = logs.clone().filter(|(_, log)| log.scrape_at(before.time()).is_some());
        let found =
            at_time.reduce(|best, next| if misfit(next.0) < misfit(best.0) { next } else { best });
        let is_known = logs.clone().any(|(_, log)| log.remembers(before.time()));
        let interval = found.map_or_else(|| self.interval(), |(it, _)| it.estimator.interval());
        let is_whole = |it| self.is_whole(before.source(), [before.time(), time], it);
        let spans_gap = interval.unpack().and_then(is_whole) == Some(false);
        let matches_scrape_times = (found.is_some() || is_known).then_some(found.is_some());
        Timing {
            target_interval: interval.unpack().map_or(0, |it| it.ms),
            matches_scrape_times,
            spans_gap,
        }
    }

    /// Returns whether a source has missed no scrape between two times. `None` if that is unknown.
    fn is_whole(&self, source: Slot, times: [i64; 2], interval: Interval) -> Option<bool> {
        self.scrapes.iter().filter_map(|it| it.is_whole(source, times, interval)).min()
    }
}

impl Targets {
    /// Returns the index of a target, adding the target if it is new.
    #[inline(always)]
    pub fn scope_of(&mut self, id: TargetId, minute: u8) -> Scope {
        match self.last {
            Some((last, scope)) if last == (id, minute) => scope,
            _ if id == TargetId::NONE => Scope::NO_TARGET,
            _ => self.look_up(id, minute),
        }
    }

    fn look_up(&mut self, id: TargetId, minute: u8) -> Scope {
        let scope = *self.scopes.entry(id).or_insert_with(|| {
            self.free.pop().unwrap_or_else(|| {
                self.all.push(Target::default());
                Scope(self.all.len() as u32 - 1)
            })
        });
        (self.last, self.all[scope.0 as usize].minute) = (Some(((id, minute), scope)), minute);
        scope
    }

    pub fn target(&self, scope: Scope) -> &Target {
        self.all.get(scope.0 as usize).unwrap_or(&self.no_target)
    }

    pub fn target_mut(&mut self, scope: Scope) -> &mut Target {
        self.all.get_mut(scope.0 as usize).unwrap_or(&mut self.no_target)
    }

    /// Records a sample of `up`. Its series must already have been updated with it.
    pub fn on_up(
        &mut self,
        scope: Scope,
        up: (SeriesIndex, IntervalEstimator),
        sample: Stamp,
        kind: Kind,
    ) {
        let ((index, estimator), source, time) = (up, sample.source(), sample.time());
        self.last_timing = None;
        if kind != Kind::StaleMarker {
            self.no_target.on_scrape(SeriesIndex::NONE, source, (time, Kind::Value), estimator);
        }
        let has_failed = self.all.get_mut(scope.0 as usize).map_or(kind != Kind::Value, |target| {
            target.may_be_reported |= kind == Kind::Down;
            target.on_scrape(index, source, (time, kind), estimator)
        });
        if has_failed {
            self.failures.truncate(REMEMBERED_MAX - 1);
            self.failures.push_front(Stamp::new(time, source, Kind::StaleMarker));
        }
    }

    /// Records a standby's good scrape, if the promoted source does not reach the target.
    pub fn on_standby_scrape(&mut self, scope: Scope, up: Stamp, promoted: Slot) {
        let is_reached =
            |it: &Scrapes| it.log(promoted).is_some_and(|it| it.newest().1 == Kind::Value);
        if !self.target(scope).scrapes.iter().any(is_reached) {
            self.stand_ins.truncate(REMEMBERED_MAX - 1);
            self.stand_ins.push_front(up);
        }
    }

    /// Records a sample other than `up`; call this before updating its series. Returns how the
    /// source's previous sample relates to the target's scrapes.
    #[inline(always)]
    pub fn on_sample(&mut self, scope: Scope, sample: Stamp, series: &Series) -> Timing {
        let key = (scope, sample, series.newest_of(sample.source()));
        match self.last_timing {
            Some((last, timing)) if last == key => timing,
            _ => self.on_new_time(key, series.estimator),
        }
    }

    /// Like [`Targets::on_sample`], for a caller that knows the timing already.
    #[inline(always)]
    pub fn on_known_sample(&mut self, scope: Scope, sample: Stamp, series: &Series) {
        match self.has_up(scope) {
            true => self.last_timing = None,
            false => _ = self.on_sample(scope, sample, series),
        }
    }

    /// The uncached part of `on_sample`. For a target without `up`, records the sample as a scrape.
    fn on_new_time(&mut self, key: Times, estimator: IntervalEstimator) -> Timing {
        let (scope, sample, before) = key;
        let target = self.all.get_mut(scope.0 as usize).unwrap_or(&mut self.no_target);
        if !target.has_up() && !sample.is_marker() {
            // Without an `up`, the target's interval comes from its series.
            target.on_scrape(
                SeriesIndex::NONE,
                sample.source(),
                (sample.time(), Kind::Value),
                estimator,
            );
        }
        let timing = before.filter(|_| target.has_up()).map(|it| target.timing(it, sample.time()));
        self.last_timing.insert((key, timing.unwrap_or_default())).1
    }

    pub fn has_up(&self, scope: Scope) -> bool {
        self.target(scope).has_up()
    }

    pub fn interval(&self, scope: Scope) -> PackedInterval {
        self.target(scope).interval()
    }

    /// Returns whether a series' interval has been seen twice, in the series or in its target's `up`.
    pub fn is_interval_certain(&self, scope: Scope, series: IntervalEstimator) -> bool {
        let ups = || self.ups(scope).map(|it| it.estimator);
        ups().all(|it| it.has_recurred())
            && (series.has_recurred() || ups().any(|it| it.interval() == series.interval()))
    }

    /// Returns whether a scraped series has copied an interval that its `up` has since corrected.
    pub fn is_interval_outdated(&self, scope: Scope, series: IntervalEstimator) -> bool {
        series.is_scraped()
            && self.ups(scope).all(|it| it.estimator.interval() != series.interval())
    }

    /// Returns whether a series' interval may still be the distance across a gap. A scraped series
    /// copies the interval of its `up`, however uncertain that is.
    pub fn may_interval_be_too_long(&self, scope: Scope, series: IntervalEstimator) -> bool {
        (series.is_scraped() || !series.is_confirmed()) && !self.is_interval_certain(scope, series)
    }

    /// Returns whether a better source has scraped the round of a sample.
    pub fn presence(&self, scope: Scope, question: PresenceQuery) -> Presence {
        let (target, all) = (self.target(scope), &self.target(scope).scrapes);
        // Ignore an `up` that fails for the standby too, or has ended: its samples cannot come from there.
        let counts = |it: &&Scrapes| {
            let own = it.log(question.sample.source());
            let gap = it.interval().map_or(0, |it| it.gap);
            let reaches = |log: &ScrapeLog| {
                let (last, kind) = log.newest();
                kind == Kind::Value && !target.has_new_up_after(log.source, last)
                    || log.last_good_scrape_time() >= Some(question.sample.time() - gap)
            };
            all.len() == 1 || own.is_some_and(reaches)
        };
        let answers = all.iter().filter(counts).map(|it| it.presence(question));
        answers.reduce(weaker_presence).filter(|_| all.len() < UPS_MAX).unwrap_or(Presence::Missed)
    }

    /// Returns whether a stale marker comes from a good scrape, and so ends its series on purpose.
    pub fn presence_at(&self, scope: Scope, marker: Stamp, series: IntervalEstimator) -> Presence {
        let (source, time, all) = (marker.source(), marker.time(), &self.target(scope).scrapes);
        let kind = match scope {
            _ if self.is_from_failed_scrape(marker, series) => Some(Kind::Down),
            Scope::NO_TARGET => Some(Kind::Value),
            _ => all
                .iter()
                .filter_map(|it| it.log(source)?.scrape_at(time))
                .max_by_key(|it| *it != Kind::Value),
        };
        match kind {
            Some(Kind::Value) => Presence::Scraped { resumed: None },
            Some(Kind::Down | Kind::StaleMarker) => Presence::Missed,
            None => {
                let answers = all.iter().map(|it| it.presence_at(marker, series));
                answers
                    .reduce(weaker_presence)
                    .filter(|_| all.len() < UPS_MAX)
                    .unwrap_or(Presence::Missed)
            }
        }
    }

    /// Returns whether a source has sent an `up` of a good scrape at this time or later.
    pub fn has_scraped_since(&self, scope: Scope, source: Slot, time: i64) -> bool {
        self.last_good_scrape(scope, source) >= Some(time)
    }

    /// Returns the time of a source's last good scrape of a target with `up`.
    pub fn last_good_scrape(&self, scope: Scope, source: Slot) -> Option<i64> {
        self.ups(scope).filter_map(|it| it.log(source)?.last_good_scrape_time()).max()
    }

    /// Returns whether a stale marker has the same timestamp as a failed scrape of any target. This
    /// finds the scrape behind series whose labels do not name the scraped target, as a
    /// Pushgateway's.
    pub fn is_from_failed_scrape(&self, sample: Stamp, series: IntervalEstimator) -> bool {
        sample.is_marker() && !series.is_scraped() && self.is_first_failure(sample)
    }

    /// Returns whether a sample has the timestamp of the first of some failed scrapes of its source.
    pub fn is_first_failure(&self, sample: Stamp) -> bool {
        self.failures.contains(&Stamp::new(sample.time(), sample.source(), Kind::StaleMarker))
    }

    /// Returns whether a standby's value has the timestamp of a scrape that only the standby made.
    /// Applies to series whose `job` and `instance` have no `up`, such as those from a Pushgateway.
    pub fn is_from_standby_only_scrape(&self, scope: Scope, sample: Stamp) -> bool {
        !self.has_up(scope) && self.stand_ins.contains(&sample)
    }

    /// Returns whether a value is from a scrape whose `up` is stored in place of the better source's
    /// failed first one. That is decided before the interval is known, so it can be any earlier scrape.
    pub fn replaces_failed_first_scrape(&self, scope: Scope, value: Stamp, better: Slot) -> bool {
        let (target, time) = (self.target(scope), value.time());
        let mut logs = target.scrapes.iter().filter_map(|it| it.log(better));
        target.filled_scrapes.is_some_and(|(_, times)| times.contains(&time))
            && !value.is_marker()
            && logs.any(|it| time < it.began && it.last_good_up_to(it.began).is_none())
    }

    /// Returns whether a source has sent an `up` of a target.
    pub fn is_scraped_by(&self, scope: Scope, source: Slot) -> bool {
        self.has_up(scope) && self.target(scope).scrapes.iter().any(|it| it.log(source).is_some())
    }

    /// Returns whether a stale marker was written because the source has dropped the target.
    pub fn is_target_dropped_at(&self, scope: Scope, marker: Stamp) -> bool {
        let mut logs = self.target(scope).scrapes.iter().filter_map(|it| it.log(marker.source()));
        logs.any(|it| it.scrape_at(marker.time()) == Some(Kind::StaleMarker))
    }

    /// Returns whether a source has missed no scrape of a target between two times.
    pub fn is_whole(
        &self,
        scope: Scope,
        source: Slot,
        times: [i64; 2],
        interval: Interval,
    ) -> bool {
        self.target(scope).is_whole(source, times, interval) == Some(true)
    }

    /// Returns whether a source's `up` follows a skipped scrape, as after a restart.
    pub fn follows_missed_scrape(&self, scope: Scope, up: SeriesIndex, sample: Stamp) -> bool {
        let scrapes = self.target(scope).scrapes.iter().find(|it| it.up == up);
        let known = scrapes.and_then(|it| it.log(sample.source()).zip(it.interval()));
        known.is_some_and(|(log, interval)| {
            !sample.is_marker() && sample.time() > log.newest().0 + interval.gap
        })
    }

    /// Counts a good scrape that the promoted source, or its lost predecessor, did not have. Call
    /// this for each sample that is stored in their place.
    pub fn count_filled_scrape(
        &mut self,
        scope: Scope,
        series: SeriesIndex,
        (time, kind): (i64, Kind),
    ) {
        let Some(target) = self.all.get_mut(scope.0 as usize) else { return };
        if kind == Kind::Value && target.scrapes.iter().any(|it| it.up == series) {
            let (count, [last, _]) = target.filled_scrapes.unwrap_or((0, [time; 2]));
            (target.filled_scrapes, target.may_be_reported) =
                (Some((count.saturating_add(1), [time, last])), true);
            self.filled_scrapes += 1;
        }
    }

    /// Records that a standby's sample was stored in place of the promoted source's.
    pub fn on_filled(&mut self, scope: Scope, time: i64, lacked_by: Slot) {
        let Some(target) = self.all.get_mut(scope.0 as usize) else { return };
        let before = target.fills.filter(|it| it.lacked_by == lacked_by);
        let fills = before.unwrap_or(FillStreak { lacked_by, minutes: 0, since: time });
        target.fills = Some(FillStreak { minutes: fills.minutes | 1, ..fills });
    }

    /// Returns whether a target may appear in a report, and its `job` and `instance` should be
    /// looked up.
    pub fn needs_name(&self, scope: Scope) -> bool {
        let target = self.all.get(scope.0 as usize);
        target.is_some_and(|it| it.may_be_reported && it.name.is_none()) && self.names < NAMES_MAX
    }

    pub fn set_name(&mut self, scope: Scope, name: &str) {
        if self.needs_name(scope) {
            self.all[scope.0 as usize].name = Some(shortened(name, NAME_BYTES_MAX).into());
            self.names += 1;
        }
    }

    /// Returns the scrapes of each `up` of a target, or those of all its series if it has none.
    pub fn scrapes(&self, scope: Scope) -> &[Scrapes] {
        &self.target(scope).scrapes
    }

    /// See [`Target::has_new_up_after`].
    pub fn has_new_up_after(&self, scope: Scope, source: Slot, time: i64) -> bool {
        self.target(scope).has_new_up_after(source, time)
    }

    pub fn set_loopback(&mut self, scope: Scope) {
        self.target_mut(scope).is_loopback = true;
    }

    /// Returns the `up` series of a target.
    pub fn ups(&self, scope: Scope) -> impl Iterator<Item = &Scrapes> {
        self.target(scope).scrapes.iter().filter(|it| it.up != SeriesIndex::NONE)
    }

    /// Returns since when a source had been scraping without a pause, if it was at this time.
    pub fn running_since(&self, source: Slot, time: i64, interval: Interval) -> Option<i64> {
        let log = self.no_target.scrapes.first()?.log(source)?;
        let stretch = log.stretch_up_to(time)?;
        // The end of the last stretch may still be on its way.
        let is_open = log.last_good_scrape_time() == Some(stretch.last);
        (time <= stretch.last + if is_open { interval.gap } else { 0 }).then_some(stretch.first)
    }

    /// Returns how seldom periodic work may visit all targets.
    pub fn seconds_between_passes(&self) -> u64 {
        self.all.len().div_ceil(TARGETS_PER_SECOND).max(1) as u64
    }

    /// Lists each source's targets, in one pass over all.
    pub fn by_source(&self) -> TargetsBySource {
        let mut lists = Vec::<Vec<Scope>>::new();
        for (place, target) in (0..).zip(&self.all).filter(|(_, it)| it.has_up()) {
            for log in target.scrapes.iter().flat_map(Scrapes::logs) {
                let source = usize::from(log.source.0);
                lists.resize_with(lists.len().max(source + 1), Vec::new);
                lists[source].push(Scope(place));
            }
        }
        TargetsBySource(lists)
    }

    /// Returns all targets, including unused entries.
    pub fn iter(&self) -> impl Iterator<Item = &Target> {
        self.all.iter()
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Target> {
        self.all.iter_mut()
    }

    /// Forgets targets whose last minute satisfies `has_ended`, and the scrapes of forgotten
    /// sources. Call this once a minute.
    pub fn sweep(&mut self, has_ended: impl Fn(u8) -> bool, is_known: impl Fn(Slot) -> bool) {
        (self.last, self.last_timing, self.extra_scrape_logs) = (None, None, 0);
        self.no_target.keep_logs(&is_known);
        self.scopes.retain(|_, scope| {
            let target = &mut self.all[scope.0 as usize];
            target.scrapes.retain(|it| !has_ended(it.minute));
            self.extra_scrape_logs += target.keep_logs(&is_known).saturating_sub(2);
            let has_ended = has_ended(target.minute);
            target.fills.iter_mut().for_each(|fills| fills.minutes <<= 1);
            target.fills.take_if(|fills| fills.minutes == 0);
            if has_ended {
                self.names -= usize::from(target.name.is_some());
                *target = Target::default();
                self.free.push(*scope);
            }
            !has_ended
        });
    }

    pub fn bytes(&self) -> usize {
        (self.all.len() - self.free.len()) * TARGET_BYTES
            + self.names * NAME_BYTES_MAX
            + self.extra_scrape_logs * LOG_BYTES
            + (self.failures.len() + self.stand_ins.len()) * size_of::<Stamp>()
    }
}

/// Combines the results for two `up` series: missed wins over unknown, and unknown over scraped.
fn weaker_presence(one: Presence, other: Presence) -> Presence {
    match (one, other) {
        (Presence::Missed, _) | (_, Presence::Missed) => Presence::Missed,
        (unknown @ Presence::Unknown(..), _) | (_, unknown @ Presence::Unknown(..)) => unknown,
        (Presence::Scraped { resumed }, Presence::Scraped { resumed: later }) => {
            Presence::Scraped { resumed: resumed.min(later) }
        }
    }
}
