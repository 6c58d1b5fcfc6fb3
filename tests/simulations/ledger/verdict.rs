//! The judge's findings of a run, less those that the world recognises as a known limit.

use std::ops::Range;

use highlander::base::out_of_order::OutOfOrder;
use highlander::ledger::group_ledger::LimitKind;
use highlander::wire::remote_write::samples::Kind;

use crate::judge::{Case, Finding, Interval, Sample};
use crate::ledger::plan::{
    BATCH_WAIT_MAX, COUNTERS_KNOWN, Fault, JITTER, Origin, Plan, RuleLabels, SCRAPE_MAX, SETTLED,
    Target,
};
use crate::ledger::record::{Record, SeriesRecord, Way};
use crate::ledger::replica::{NEW, OLD, Outcome, SERIES_OF_TARGET, Tick};
use crate::ledger::world::STEP;

/// The longest pause of a sender between two tries of a request.
const RETRY_PAUSE_MAX: u64 = 5_000;

/// The manual's time for which a gap and an ended series are known in any case.
const REMEMBERED: u64 = 660_000;

/// The manual's number of scrapes in which a changed interval is learned.
const SCRAPES_TO_SETTLE: u64 = 13;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limit {
    /// The sample came when its series had gone on, and its source was lost then.
    LateOfLostSource,
    /// It came when its series had gone on after a whole hold window, in which nothing had delayed its source.
    LateBeyondWindow,
    /// It came when its series had gone on, and after much newer samples of its own source.
    LateBehindFront,
    /// It is older than the second stored value of its series: by one round, or it came after that had left.
    AtBegin,
    /// No loss: a better replica has scraped that round well and had no such series, or the series is an alert.
    AbsentOnPurpose,
    /// A better replica has first scraped the target less than a round later, or has lost it before its next scrape.
    FirstOrLastScrape,
    /// A better replica has lost the first samples of a series on their way, and has delivered the rest of the scrape.
    BeginLost,
    /// No replica had delivered two scrapes in a row, so nobody could know the interval.
    StepUnknown,
    /// One of a target's first scrapes was off its tick, and has taught a wrong interval for four more.
    BeganOffTick,
    /// It is of a rule whose offset takes up the window, or from within that offset after an outage.
    Offset,
    /// It came when its series had gone on, less than a round after its replica's scrape off the tick.
    SoonAfterWaking,
    /// The interval has changed within the last scrapes.
    StepChanged,
    /// A round has a second sample or a marker, because a backlog spans a change of the interval.
    StepChangedInBacklog,
    /// The series has times of its own, and another replica's sample came first, or a better replica has lost a
    /// single sample of a good scrape.
    OwnTimes,
    /// The storage may have stored a sample without saying so, and has denied it then.
    GivenUpInDoubt,
    /// The replica that went on after a stale marker was denied, with its own marker too.
    MarkerDenied,
    /// Its sender had got a 429 for it, and has dropped it or died with it.
    DroppedBySender,
    /// The storage has refused its series as one too many.
    OneSeriesTooMany,
    /// Only a twin has it: its sender died with a backlog that it had worked off there.
    DiedWithBacklog,
    /// It came more than ten minutes late, and its source was new, or the series had taken half of the memory.
    Forgotten,
    /// The series had filled the memory, so that a new one got no entry.
    TablesFull,
}

/// Returns the limits that were met, or the first finding that is none.
pub fn verdict(plan: &Plan, record: &Record) -> Result<Vec<Limit>, String> {
    let mut limits = Vec::new();
    for (number, series) in record.series.iter().enumerate() {
        let witness = Witness::of(plan, record, number);
        // A source whose credentials are refused has been told so, as by the storage itself.
        let kept = series.taken.iter().filter(|(_, way)| way.denied.is_none() && !way.is_made);
        let acknowledged: Vec<Sample> = kept.map(|(sample, _)| *sample).collect();
        let interval = |time| witness.target.interval_for_judge(time, witness.is_up);
        let case =
            Case { acknowledged: &acknowledged, stored: &series.stored, interval: &interval };
        // A twin has samples that never came to the proxy.
        let unsent = series.twins.keys().filter(|it| !series.taken.contains_key(it));
        let unsent = Vec::from_iter(unsent.copied());
        for finding in (Case { acknowledged: &unsent, ..case }).findings() {
            if let Finding::Missing { sample, .. } = finding {
                let limit =
                    witness.died_with_backlog(sample).or_else(|| witness.by_scrapes(sample));
                limits.push(limit.ok_or_else(|| witness.report(number, finding))?);
            }
        }
        for (sample, way) in
            series.taken.iter().filter(|it| it.1.throttled.is_some() && !it.1.is_stored)
        {
            let finding = Finding::Missing { sample: *sample, before: None, after: None };
            limits.push(given_up(way).ok_or_else(|| witness.report(number, finding))?);
        }
        // The replica goes on after a marker that the proxy has made of its sample.
        let made =
            series.stored.iter().filter(|it| series.taken[it].is_made).filter_map(|&marker| {
                let mut later = series.taken.range(marker..).map(|it| *it.0);
                let goes_on = later
                    .find(|it| it.replica == marker.replica && *it != marker)
                    .filter(|it| !it.is_marker);
                let last = series
                    .taken
                    .range(..marker)
                    .rfind(|(it, way)| it.replica == marker.replica && !way.is_made);
                goes_on
                    .filter(|it| {
                        it.time - marker.time <= interval(marker.time).gap
                            && last.is_none_or(|it| !it.0.is_marker)
                    })
                    .map(|goes_on| Finding::FalseMarker { marker, goes_on })
            });
        for finding in case.findings().into_iter().chain(made) {
            limits.push(
                witness
                    .limit_of(finding)
                    .or_else(|| witness.unknown(finding))
                    .ok_or_else(|| witness.report(number, finding))?,
            );
        }
    }
    Ok(limits)
}

/// Returns the reason why a sample may stay unstored after a 429. There is none for an acknowledged one at a rate limit.
fn given_up(way: &Way) -> Option<Limit> {
    match way.throttled? {
        LimitKind::Series => Some(Limit::OneSeriesTooMany),
        LimitKind::Rate => {
            (way.told_throttled >= Some(way.last_taken)).then_some(Limit::DroppedBySender)
        }
    }
}

/// Checks that in this time the storage gets exactly the samples of the promoted sources' twins, and as early.
pub fn equals_promoted_twin(plan: &Plan, record: &Record, time: Range<u64>) -> Result<(), String> {
    for (number, series) in record.series.iter().enumerate() {
        let witness = Witness::of(plan, record, number);
        let is_within = |it: &Sample| time.contains(&(it.time as u64));
        let is_meant = |it: &Sample| is_within(it) && record.was_promoted(it.replica, time.start);
        // Series without a target follow the promoted source only once most series are known to be common to both.
        let is_of_stranger = |it: &Sample| {
            it.time as u64 + witness.target.longest_interval() >= time.start
                && !record.was_promoted(it.replica, time.start)
                && !has_most_in_common(record, *it, time.start)
        };
        if matches!(witness.target.origin, Origin::Rule { labels: RuleLabels::NoTarget, .. })
            && series.stored.iter().any(is_of_stranger)
        {
            continue;
        }
        for (sample, arrived) in series.twins.iter().filter(|(it, _)| is_meant(it)) {
            let way = series.taken.get(sample).filter(|it| it.is_stored);
            // A twin does without the round trips to the storage.
            // A stale marker looks for its `up` once a second.
            let waits = if sample.is_marker { 1_000 } else { 0 };
            let is_late = |sent: u64| {
                sent > arrived + 2 * RETRY_PAUSE_MAX + waits && !witness.may_wait(*sample)
            };
            if way.and_then(|it| it.sent).is_none_or(is_late) && !witness.began_off_tick(*sample) {
                let samples = witness.describe(Finding::MissingMarker(*sample));
                return Err(format!(
                    "series {number}: the twin has {sample:?} at {arrived}\n{samples}"
                ));
            }
        }
        // A source that was promoted before this time ends the series that it has left open.
        let ends_own = |marker: &Sample| {
            let before = series.stored.iter().filter(|it| it.time < marker.time).max();
            marker.is_marker
                && before.is_some_and(|it| {
                    !it.is_marker
                        && !is_within(it)
                        && it.replica == marker.replica
                        && record.was_promoted(it.replica, it.time as u64)
                })
        };
        let mut stored = series.stored.iter().filter(|it| is_within(it) && !ends_own(it));
        if let Some(sample) = stored.find(|it| !is_meant(it) && !witness.began_off_tick(**it)) {
            let samples = witness.describe(Finding::MissingMarker(*sample));
            return Err(format!("series {number}: {sample:?} is a standby's\n{samples}"));
        }
    }
    Ok(())
}

/// Returns whether most of a replica's values up to `sample` are in series that the source promoted at `at` had then.
fn has_most_in_common(record: &Record, sample: Sample, at: u64) -> bool {
    let (mut all, mut common) = (0, 0);
    for series in &record.series {
        let is_own = |it: &Sample| it.replica == sample.replica && it.time <= sample.time;
        for (_, own) in series.taken.iter().filter(|(it, _)| is_own(it) && !it.is_marker) {
            let before = series.taken.iter().filter(|(_, way)| way.taken <= own.taken);
            let newest =
                before.map(|it| it.0).filter(|it| record.was_promoted(it.replica, at)).max();
            (all, common) = (all + 1, common + usize::from(newest.is_some_and(|it| !it.is_marker)));
        }
    }
    2 * common > all
}

/// Returns the least and the most rounds that may be reported as missed. A gap may be off by a round at each end.
pub fn missing_rounds(plan: &Plan, record: &Record) -> [u64; 2] {
    let mut all = [0; 2];
    for (number, series) in record.series.iter().enumerate() {
        let witness = Witness::of(plan, record, number);
        let step = witness.target.intervals[0] as i64;
        let interval = |_| Interval::even(step, 0);
        // A sender that has not heard the denial sends the sample again.
        let kept = series.taken.iter().filter(|(_, way)| way.denied < Some(way.last_taken));
        let acknowledged = &Vec::from_iter(kept.map(|(sample, _)| *sample));
        let is_answered = |way: Way| !way.is_in_doubt || way.throttled.is_some();
        let stored = &Vec::from_iter(
            series.stored.iter().filter(|it| is_answered(series.taken[it])).copied(),
        );
        let findings = Case { acknowledged, stored, interval: &interval }.findings();
        let missing = findings.iter().filter_map(|it| match *it {
            Finding::Missing { sample, before, .. } => Some((before, sample)),
            _ => None,
        });
        for gap in Vec::from_iter(missing).chunk_by(|one, next| one.0 == next.0) {
            let rounds = |is_meant: &dyn Fn(Sample) -> bool| {
                let mut next = i64::MIN;
                let begins_round = |it: &Sample| {
                    it.time >= next && {
                        next = it.time + step * 9 / 10;
                        true
                    }
                };
                gap.iter().map(|it| it.1).filter(|it| is_meant(*it)).filter(begins_round).count()
                    as u64
            };
            all[0] += rounds(&|it| witness.by_scrapes(it).is_none()).saturating_sub(2);
            all[1] += rounds(&|_| true) + 2;
        }
    }
    all
}

/// Counts the stored samples `up` = 0 of which the round has another replica's `up` = 1. The round lies a half to
/// one and a half intervals after the stored sample before it.
pub fn needless_downs(plan: &Plan, record: &Record) -> usize {
    let ups = record.series.iter().step_by(SERIES_OF_TARGET).zip(&plan.targets);
    let of_series = |(series, target): (&SeriesRecord, &Target)| {
        let (half, jitter) = (target.intervals[0] as i64 / 2, 3 * JITTER as i64);
        let is_needless = |pair: &&[Sample]| {
            let round = pair[0].time + half + jitter..pair[0].time + 3 * half - jitter;
            let mut values = series.taken.iter().filter(|(_, way)| way.kind == Kind::Value);
            series.taken[&pair[1]].kind == Kind::Down
                && values.any(|(it, _)| round.contains(&it.time))
        };
        series.stored.windows(2).skip(2).filter(is_needless).count()
    };
    ups.map(of_series).sum()
}

/// Checks that a counter changes its replica only if the last one has sent nothing newer for a window less two rounds, that it has all
/// samples of the replica that it stays with or goes to, and that it goes on to the end.
pub fn judge_own_counters(plan: &Plan, record: &Record) -> Result<(), String> {
    let counters = record.series.iter().enumerate().filter(|it| it.0 % SERIES_OF_TARGET > 0);
    for (number, series) in counters {
        let target = &plan.targets[number / SERIES_OF_TARGET];
        let judged = series.stored.iter().filter(|it| it.time >= COUNTERS_KNOWN as i64 - 30_000);
        for (one, next) in judged.clone().zip(judged.skip(1)) {
            let (way, later) = (series.taken[next], series.taken.range(*one..).skip(1));
            let mut own = later.filter(|(it, _)| it.replica == one.replica && !it.is_marker);
            let is_right = if one.replica == next.replica {
                own.next().is_none_or(|(it, _)| it.time >= next.time)
            } else {
                let has_waited =
                    way.sent >= Some(one.time as u64 + plan.hold_window - 2 * target.intervals[0]);
                has_waited
                    && own.all(|(_, it)| Some(it.taken) >= way.sent)
                    && !skips_waiting_samples(plan, target, series, [*one, *next])
            };
            if !is_right {
                let samples =
                    Witness::of(plan, record, number).describe(Finding::Doubled(*one, *next));
                return Err(format!(
                    "series {number}: {next:?} follows {one:?}: {way:?}\n{samples}"
                ));
            }
        }
        let last = series.stored.last().map_or(0, |it| it.time as u64);
        if last + target.intervals[0] + JITTER < plan.last_scrape() {
            return Err(format!("series {number} ends at {last}"));
        }
    }
    Ok(())
}

/// Returns whether the source that takes a counter over with `next` has lost earlier samples by
/// waiting for the owner, although it has scraped every round since the owner's `last`, and could reach the proxy.
fn skips_waiting_samples(
    plan: &Plan,
    target: &Target,
    series: &SeriesRecord,
    [last, next]: [Sample; 2],
) -> bool {
    let gap = (target.intervals[0] * 3 / 2 + 2 * JITTER) as i64;
    let window = last.time..last.time + (plan.hold_window as i64).max(3 * gap) + gap;
    let is_value = |it: &&Sample| it.replica == next.replica && !it.is_marker;
    let times = series.taken.keys().filter(is_value).map(|it| it.time);
    let times = times.filter(|it| window.contains(it));
    let times = Vec::from_iter([window.start].into_iter().chain(times).chain([window.end]));
    let is_cut = plan.faults.iter().any(|(time, fault)| {
        *fault == Fault::Cut(next.replica)
            && time.start <= series.taken[&next].sent.unwrap_or(u64::MAX)
            && time.end as i64 >= last.time
    });
    !is_cut && times.windows(2).all(|two| two[1] - two[0] <= gap) && next.time > last.time + gap
}

/// Checks that a sum over the first target's series, under its old name and its new one, is never doubled for longer than
/// the rest of a round, and never empty for longer than in the reload of a lone Prometheus.
pub fn judge_relabelling(plan: &Plan, record: &Record) -> Result<(), String> {
    let all =
        [OLD, NEW].map(|place| record.series[place].stored.iter().map(move |it| (*it, place)));
    let mut all = Vec::from_iter(all.into_iter().flatten());
    all.sort();
    let (interval, jitter) = (plan.targets[0].intervals[0] as i64, 2 * JITTER as i64);
    let is_pair = plan.senders.iter().filter(|it| it.seat == 0).count() == 2;
    let doubled_max = if is_pair { interval / 2 } else { interval * 3 / 2 };
    let (mut is_open, mut since) = ([false; SERIES_OF_TARGET], None);
    for (sample, place) in all {
        let sum = |is_open: [bool; SERIES_OF_TARGET]| is_open.iter().filter(|it| **it).count();
        let before = sum(is_open);
        is_open[place] = !sample.is_marker;
        let longest = [2 * interval, i64::MAX - jitter, doubled_max][before] + jitter;
        if since.is_some_and(|it| sample.time - it > longest) {
            let samples = [OLD, NEW]
                .map(|it| Witness::of(plan, record, it).describe(Finding::MissingMarker(sample)));
            return Err(format!(
                "the sum is {before} from {since:?} to {sample:?}\n{}",
                samples.concat()
            ));
        }
        since = if sum(is_open) == before { since } else { Some(sample.time) };
    }
    (is_open == [false, false, true])
        .then_some(())
        .ok_or(format!("in the end {is_open:?} are open"))
}

/// Checks what a query sees of each scrape whose `up` = 1 is stored: the series that its replica had, and as parts of
/// one histogram all from that replica. Around a change of source a series may begin or end one round off.
pub fn judge_queries(plan: &Plan, record: &Record) -> Result<usize, String> {
    // In the end all sources are lost, one after the other.
    let (mut fills, judged) = (0, SETTLED..plan.last_scrape() - 100_000);
    for (number, target) in
        plan.targets.iter().enumerate().filter(|it| it.1.has_up() && it.1.unevenness == 0)
    {
        let (first, gap) = (number * SERIES_OF_TARGET, target.intervals[0] as i64 * 3 / 2);
        // With a third replica, or a series that lives for less than two rounds, a change of source takes a round more.
        let is_pair = plan.senders.iter().filter(|it| it.seat == target.seat).count() == 2;
        let before = if is_pair && target.flips_after.is_none_or(|it| it >= 2 * target.intervals[0])
        {
            1
        } else {
            2
        };
        for ups in record.series[first]
            .stored
            .windows(before + 2)
            .filter(|it| judged.contains(&(it[0].time as u64)))
        {
            let up = ups[before];
            let ticks = &record.ticks[up.replica][number];
            let Some(tick) =
                ticks.iter().find(|it| it.time == up.time && it.outcome == Outcome::Good)
            else {
                continue;
            };
            fills += usize::from(!record.was_promoted(up.replica, up.time as u64));
            let is_good = |it: &Sample| record.series[first].taken[it].kind == Kind::Value;
            let is_steady = ups.iter().all(|it| {
                it.replica == up.replica
                    && is_good(it)
                    && (it.time - up.time).abs() <= gap + (before as i64 - 1) * gap * 2 / 3
            });
            // At half an interval, the rounds of `up` can pass a good scrape of the promoted source.
            let witness = Witness::of(plan, record, first);
            let is_near =
                |it: &Tick| it.outcome == Outcome::Good && (it.time - up.time).abs() < gap * 2 / 3;
            let is_steady =
                is_steady && !witness.better(up).any(|it| witness.ticks(it).iter().any(is_near));
            let is_opposite =
                |time: i64| ((time - up.time).abs() - gap / 3).abs() <= 2 * JITTER as i64;
            let is_tied = !is_pair
                && (0..plan.senders.len())
                    .any(|it| witness.ticks(it).iter().any(|it| is_opposite(it.time)));
            let is_steady = is_steady && !is_tied;
            let seen = |place: usize| {
                let stored = record.series[first + place].stored.iter();
                stored.filter(|it| it.time <= up.time).max().filter(|it| !it.is_marker)
            };
            let is_histogram = target.flips_after.is_none() && target.relabelled.is_empty();
            for (place, other) in [(OLD, NEW), (NEW, OLD)] {
                let (seen, beside) = (seen(place), seen(other));
                // A lost source may have had any series in the backlog that it has not sent.
                let is_of_failover = seen.is_some_and(|it| {
                    let sent = record.series[first + place].taken[it].sent.unwrap_or_default();
                    it.replica != up.replica && !record.was_live(up.replica, sent)
                });
                // A series that both have can keep the other's rounds for as long as their jitter decides.
                let keeps_rounds = tick.has[place] && seen.is_some_and(|it| is_opposite(it.time));
                let is_right = match is_steady && !is_of_failover && !keeps_rounds {
                    true => seen == tick.has[place].then_some(&up),
                    false => !is_histogram || seen == beside,
                };
                if !is_right {
                    let samples = [0, place].map(|it| {
                        Witness::of(plan, record, first + it).describe(Finding::MissingMarker(up))
                    });
                    return Err(format!(
                        "series {}: a query at {up:?} sees {seen:?}\n{}",
                        first + place,
                        samples.concat()
                    ));
                }
            }
        }
    }
    Ok(fills)
}

struct Witness<'w> {
    plan: &'w Plan,
    record: &'w Record,
    number: usize,
    series: &'w SeriesRecord,
    target: &'w Target,
    is_up: bool,
}

impl<'w> Witness<'w> {
    fn of(plan: &'w Plan, record: &'w Record, number: usize) -> Witness<'w> {
        let target = &plan.targets[number / SERIES_OF_TARGET];
        let is_up = number.is_multiple_of(SERIES_OF_TARGET) && target.has_up();
        Witness { plan, record, number, series: &record.series[number], target, is_up }
    }

    /// Returns the series that teaches this one's interval.
    fn up(&self) -> &SeriesRecord {
        let first = self.number - self.number % SERIES_OF_TARGET;
        if self.target.has_up() { &self.record.series[first] } else { self.series }
    }

    fn ticks(&self, replica: usize) -> &[Tick] {
        &self.record.ticks[replica][self.number / SERIES_OF_TARGET]
    }

    /// Returns whether a sample is the marker of a target that is gone. A standby may still have the target.
    fn may_wait(&self, sample: Sample) -> bool {
        let mut ticks = self.ticks(sample.replica).iter();
        sample.is_marker
            && ticks.any(|it| it.time == sample.time && it.outcome == Outcome::Unloaded)
    }

    /// Returns the replicas that were ranked above a sample's own while the proxy decided about it.
    fn better(&self, sample: Sample) -> impl Iterator<Item = usize> {
        let taken = self.series.taken.get(&sample).map_or(sample.time as u64, |it| it.last_taken);
        let from = (sample.time as u64).saturating_sub(self.target.longest_interval());
        let until = self
            .waited_until(sample)
            .min(taken + self.plan.faults_end())
            .max(taken + self.plan.hold_window);
        let others = (0..self.plan.senders.len()).filter(move |it| *it != sample.replica);
        others.filter(move |it| {
            self.plan.senders[*it].seat == self.target.seat
                && self.record.was_better([*it, sample.replica], from..=until)
        })
    }

    /// Explains a sample that is not stored by the true scrapes of a better replica.
    fn by_scrapes(&self, sample: Sample) -> Option<Limit> {
        let place = self.number % SERIES_OF_TARGET;
        let is_rule = matches!(self.target.origin, Origin::Rule { .. });
        let round = self.target.interval_for_judge(sample.time, true).gap * 2 / 3 + JITTER as i64;
        let reach = round + 3 * self.unevenness() as i64;
        let of_tick = |replica: usize, at: usize| {
            let (ticks, tick) = (self.ticks(replica), self.ticks(replica)[at]);
            let was_loaded = at > 0 && ticks[at - 1].outcome != Outcome::Unloaded;
            let is_loaded = tick.outcome != Outcome::Unloaded;
            let is_first = || {
                ticks[..at]
                    .iter()
                    .rfind(|it| it.outcome != Outcome::Skipped)
                    .is_none_or(|it| it.outcome == Outcome::Unloaded)
            };
            let ends = || {
                self.ticks(sample.replica)
                    .iter()
                    .find(|it| it.time > tick.time)
                    .is_none_or(|it| it.outcome != Outcome::Good)
            };
            let is_later = tick.time >= sample.time;
            match tick.outcome {
                _ if matches!(
                    self.target.origin,
                    Origin::Rule { labels: RuleLabels::Alert, .. }
                ) =>
                {
                    Some(Limit::AbsentOnPurpose)
                }
                Outcome::Good if !tick.has[place] => Some(Limit::AbsentOnPurpose),
                _ if is_later
                    && if is_loaded {
                        is_first()
                    } else {
                        was_loaded && (ends() || self.was_lost(sample))
                    } =>
                {
                    Some(Limit::FirstOrLastScrape)
                }
                _ if at + 1 == ticks.len() && !is_later => Some(Limit::FirstOrLastScrape),
                Outcome::Good => self.lost_on_the_way(replica, at),
                Outcome::Skipped if is_rule => self.lost_on_the_way(replica, at),
                Outcome::Failed if self.begins_ahead_of_up(replica, at) => Some(Limit::BeginLost),
                Outcome::Failed | Outcome::Unloaded | Outcome::Skipped => None,
            }
        };
        self.better(sample).find_map(|replica| {
            let near = self
                .ticks(replica)
                .iter()
                .enumerate()
                .filter(|(_, it)| (it.time - sample.time).abs() <= reach);
            near.into_iter().find_map(|(at, _)| of_tick(replica, at))
        })
    }

    /// Returns whether a replica begins the series right after a failed scrape, and has delivered that before the `up` = 0.
    fn begins_ahead_of_up(&self, replica: usize, at: usize) -> bool {
        let (ticks, place) = (self.ticks(replica), self.number % SERIES_OF_TARGET);
        let taken = |series: &SeriesRecord, tick: &Tick| {
            Some(series.taken.get(&Sample { time: tick.time, replica, is_marker: false })?.taken)
        };
        let begins = ticks.get(at + 1).and_then(|it| taken(self.series, it));
        ticks[..at].last().is_some_and(|it| it.outcome == Outcome::Good && !it.has[place])
            && begins.zip(taken(self.up(), &ticks[at])).is_some_and(|(begins, up)| begins <= up)
    }

    /// Returns whether a sample's replica was lost, or has lost its next samples, before it could show that it goes on.
    fn was_lost(&self, sample: Sample) -> bool {
        let soon = sample.time as u64..sample.time as u64 + 4 * self.target.longest_interval();
        let mut later = self
            .series
            .taken
            .keys()
            .filter(|it| it.replica == sample.replica && it.time > sample.time);
        later.next().is_none_or(|it| !soon.contains(&(it.time as u64)))
            || soon.step_by(STEP as usize).any(|at| !self.record.was_live(sample.replica, at))
    }

    /// Recognises a tick whose sample has never come, and was not seen to be owed.
    fn lost_on_the_way(&self, replica: usize, at: usize) -> Option<Limit> {
        let (ticks, time) = (self.ticks(replica), self.ticks(replica)[at].time);
        let mut own =
            self.series.taken.iter().filter(|(it, way)| it.replica == replica && !way.is_made);
        let is_young = own.clone().filter(|(it, _)| it.time <= time).count() < 3;
        let last = own
            .rfind(|(it, way)| it.time <= time && (way.denied.is_none() || !self.has_own_times()))
            .map(|it| *it.0);
        let has_come = last.is_some_and(|it| it.time >= time - self.unevenness() as i64);
        // A reload or a restart may have renamed the series.
        let has_paused = |last: Sample| {
            let mut deaths = self.plan.faults.iter().filter(|it| it.1 == Fault::Dead(replica));
            deaths.any(|(dead, _)| (last.time..time).contains(&(dead.start as i64)))
                || ticks[..at].iter().any(|it| it.time > last.time && it.outcome != Outcome::Good)
        };
        match last {
            _ if has_come => None,
            Some(last) if !last.is_marker && !has_paused(last) && !is_young => {
                self.has_own_times().then_some(Limit::OwnTimes)
            }
            Some(_) | None => Some(Limit::BeginLost),
        }
    }

    fn limit_of(&self, finding: Finding) -> Option<Limit> {
        let is_strict = self.plan.out_of_order == OutOfOrder::Refused;
        match finding {
            Finding::Missing { sample, .. } => (self.by_scrapes(sample))
                .or_else(|| self.at_begin(sample))
                .or_else(|| self.late(sample).filter(|_| is_strict || self.is_time_taken(sample)))
                .or_else(|| self.soon_after_waking(sample))
                .or_else(|| self.denied_after_429(sample))
                .or_else(|| self.step_unknown_for_missing(sample))
                .or_else(|| self.step_changed(sample))
                .or_else(|| self.overtaken(sample)),
            Finding::OutOfOrder { sample, behind } => {
                let is_repeat = self.series.stored.iter().filter(|it| **it == sample).count() > 1;
                let late = || {
                    self.late(sample)
                        .or_else(|| self.by_scrapes(sample))
                        .or_else(|| self.overtaken(sample))
                        .or_else(|| self.soon_after_waking(sample))
                        .or_else(|| self.step_unknown_at(sample, self.waited_until(sample)))
                        .or_else(|| self.step_changed(sample))
                        .or_else(|| self.step_changed_in_backlog(sample))
                };
                self.given_up_in_doubt(behind)
                    .or_else(|| late().filter(|_| !is_strict && !is_repeat))
            }
            Finding::FalseMarker { marker, goes_on } => self
                .by_scrapes(goes_on)
                .or_else(|| {
                    self.by_scrapes(Sample { time: marker.time, ..goes_on })
                        .filter(|_| self.series.taken[&marker].is_made)
                })
                .or_else(|| self.late_for(goes_on, marker))
                .or_else(|| {
                    let mut before = self.series.taken.range(..goes_on).map(|it| *it.0);
                    self.soon_after_waking(before.rfind(|it| it.replica == goes_on.replica)?)
                })
                .or_else(|| self.step_changed(goes_on))
                .or_else(|| self.step_changed_in_backlog(marker)),
            Finding::MissingMarker(marker) => {
                let gap = self.target.interval_for_judge(marker.time, self.is_up).gap;
                let mut near = self.series.taken.iter().filter(|(it, way)| {
                    **it >= marker || way.is_made && it.time > marker.time - gap
                });
                let is_denied = near.any(|(_, way)| way.denied.is_some());
                is_denied.then_some(Limit::MarkerDenied)
            }
            Finding::Doubled(one, next) => [one, next].into_iter().find_map(|sample| {
                self.given_up_in_doubt(sample)
                    .or_else(|| self.step_unknown(sample))
                    .or_else(|| self.step_changed(sample))
                    .or_else(|| self.step_changed_in_backlog(sample))
            }),
        }
    }

    /// Recognises a finding in a time that the proxy could not know.
    fn unknown(&self, finding: Finding) -> Option<Limit> {
        let samples = match finding {
            Finding::Missing { sample, .. } | Finding::OutOfOrder { sample, .. } => [sample; 2],
            Finding::Doubled(one, other) | Finding::FalseMarker { marker: one, goes_on: other } => {
                [one, other]
            }
            Finding::MissingMarker(marker) => [marker; 2],
        };
        samples.into_iter().find_map(|sample| {
            let (taken, time) = (self.series.taken[&sample].taken, sample.time as u64);
            let is_new = self.record.pushed[sample.replica]
                .first()
                .is_some_and(|it| it.0 > time + REMEMBERED);
            let has_no_room = self.record.tables_half_full.is_some_and(|since| since <= taken);
            let is_first = self.series.stored.first().is_some_and(|it| {
                let sent = self.series.taken[it].sent;
                self.record.tables_full.is_some_and(|since| Some(since) <= sent)
            });
            match taken > time + REMEMBERED && (is_new || has_no_room) {
                true => Some(Limit::Forgotten),
                false if self.is_lost_by_offset(sample) => Some(Limit::Offset),
                false if self.began_off_tick(sample) => Some(Limit::BeganOffTick),
                false => is_first.then_some(Limit::TablesFull),
            }
        })
    }

    /// No storage takes two samples of one time.
    fn is_time_taken(&self, sample: Sample) -> bool {
        self.series.stored.iter().any(|it| it.time == sample.time)
    }

    fn given_up_in_doubt(&self, sample: Sample) -> Option<Limit> {
        let way = self.series.taken[&sample];
        (way.was_in_doubt && way.denied.is_some()).then_some(Limit::GivenUpInDoubt)
    }

    /// Another replica's sample of the round was throttled, so it kept the round, and its retry was denied.
    fn denied_after_429(&self, sample: Sample) -> Option<Limit> {
        let gap = self.target.interval_for_judge(sample.time, self.is_up).gap;
        let mut near =
            self.series.taken.iter().filter(|(it, _)| (it.time - sample.time).abs() < gap);
        near.any(|(_, way)| way.told_throttled.is_some() && way.denied.is_some())
            .then_some(Limit::GivenUpInDoubt)
    }

    /// A sender is behind its twin by some round trips, or after the proxy has told it to try again.
    fn died_with_backlog(&self, sample: Sample) -> Option<Limit> {
        let (arrived, dead) = (self.series.twins[&sample], Fault::Dead(sample.replica));
        let deaths = self
            .plan
            .faults
            .iter()
            .filter(|(time, it)| *it == dead && time.start as i64 >= sample.time);
        let died = deaths.map(|(time, _)| time.start).min()?;
        // A sender that is cut off until its death gets no further than it was at the cut.
        let cut_before = |at: &u64| {
            let mut cuts = self.plan.faults.iter().filter(|it| it.1 == Fault::Cut(sample.replica));
            cuts.find(|(time, _)| (time.start + 1..=time.end).contains(at)).map(|it| it.0.start)
        };
        let stopped = std::iter::successors(Some(died), cut_before).last();
        let was_delayed = self.record.delayed[sample.replica]
            .iter()
            .any(|at| (sample.time as u64..=died + 100).contains(at));
        (was_delayed || stopped.unwrap_or(died) <= arrived + 3 * RETRY_PAUSE_MAX)
            .then_some(Limit::DiedWithBacklog)
    }

    /// Returns the distances between the samples of a replica that were taken before `now`, in their order.
    fn distances(&self, replica: usize, now: u64) -> Vec<i64> {
        let own =
            self.series.taken.iter().filter(|(it, way)| it.replica == replica && way.taken < now);
        let times: Vec<i64> = own.map(|(it, _)| it.time).collect();
        times.windows(2).map(|pair| pair[1] - pair[0]).collect()
    }

    fn step_unknown(&self, sample: Sample) -> Option<Limit> {
        let way = self.series.taken[&sample];
        self.step_unknown_at(sample, way.sent.unwrap_or(way.taken))
    }

    /// Where the storage takes a late sample, one that shows the interval itself must fill its gap.
    fn step_unknown_for_missing(&self, sample: Sample) -> Option<Limit> {
        match self.plan.out_of_order {
            OutOfOrder::Refused => self.step_unknown(sample),
            OutOfOrder::Allowed => {
                self.step_unknown_at(sample, self.series.taken[&sample].taken + 1)
            }
        }
    }

    fn step_unknown_at(&self, sample: Sample, now: u64) -> Option<Limit> {
        let in_a_row =
            (self.target.interval_at(sample.time as u64) + self.unevenness() + JITTER) as i64;
        let shows_step = |replica| self.distances(replica, now).iter().any(|it| *it <= in_a_row);
        (!(0..self.plan.senders.len()).any(shows_step)).then_some(Limit::StepUnknown)
    }

    /// Returns whether a sample is among the first of a target, one of which a replica has scraped off its tick.
    fn began_off_tick(&self, sample: Sample) -> bool {
        let mut came = Vec::from_iter(self.up().taken.iter().map(|(it, way)| (way.taken, *it)));
        came.sort_unstable();
        let is_off_tick = |(_, it): &(u64, Sample)| {
            self.plan.faults.iter().any(|(time, fault)| {
                *fault == Fault::Frozen(it.replica)
                    && (it.time + self.target.offset()).abs_diff(time.end as i64) <= STEP + JITTER
            })
        };
        let replicas = self.plan.senders.iter().filter(|it| it.seat == self.target.seat).count();
        // Each replica's first sample gives no distance, and four distances make the interval certain.
        // Of a series that comes and goes, every second sample may give none.
        let young = (replicas + 4) * if self.target.has_up() { 1 } else { 2 };
        let place = came.iter().take(young).rposition(is_off_tick);
        place.is_some_and(|it| {
            let taught = came.iter().take(it + 5 + 2 * replicas);
            let mut own = Vec::from_iter(
                self.series.taken.values().map(|way| way.taken).filter(|at| *at >= came[it].0),
            );
            own.sort_unstable();
            let taught = taught.map(|(taken, _)| taken).chain(own.iter().take(4 + 2 * replicas));
            taught.max().is_some_and(|at| *at as i64 >= sample.time)
                || !self.has_four_rounds(came[it].0, sample)
        })
    }

    /// Returns whether four distances in a row have shown the interval, between a time and the arrival of a sample.
    /// Those that follow a stale marker show nothing, nor those of a backlog that the series has gone past.
    fn has_four_rounds(&self, since: u64, sample: Sample) -> bool {
        let (all, came) = (&self.up().taken, self.series.taken.get(&sample).map(|it| it.taken));
        let new = all.iter().filter(|(it, way)| {
            (since..came.unwrap_or(u64::MAX)).contains(&way.taken)
                && !all.range(*it..).any(|(_, newer)| newer.sent.is_some_and(|at| at < way.taken))
        });
        let mut distances = Vec::from_iter(new.filter_map(|(it, way)| {
            let (before, _) = all.range(..it).rfind(|(before, _)| before.replica == it.replica)?;
            let is_round = it.time - before.time
                <= (self.target.interval_at(before.time as u64) + JITTER) as i64;
            (!before.is_marker).then_some((way.taken, it.time, is_round))
        }));
        distances.sort_unstable();
        distances.windows(4).any(|four| four.iter().all(|(.., is_round)| *is_round))
    }

    fn step_changed(&self, sample: Sample) -> Option<Limit> {
        let Target { intervals: [old, new], changes, .. } = self.target;
        // Scrapes that are still in a sender's backlog teach nothing.
        let came = self.series.taken[&sample].taken;
        let scrapes = |replica: usize| {
            let had = self.series.taken.iter().filter(|(_, way)| way.taken <= came).map(|it| it.0);
            let own = had.filter(|it| it.replica == replica && !it.is_marker);
            own.filter(|it| (*changes as i64..sample.time).contains(&it.time)).count() as u64
        };
        let most = (0..self.plan.senders.len()).map(scrapes).max().unwrap_or_default();
        let is_near =
            sample.time as u64 + 2 * old.max(new) >= *changes && most <= SCRAPES_TO_SETTLE;
        (old != new && is_near).then_some(Limit::StepChanged)
    }

    /// A sample of the longer interval was still on its way when a replica brought samples of the shorter one.
    fn step_changed_in_backlog(&self, sample: Sample) -> Option<Limit> {
        let Target { intervals: [old, new], changes, .. } = *self.target;
        let is_short = |time: i64| {
            if old < new { time as u64 <= changes + old + JITTER } else { time as u64 > changes }
        };
        let on_its_way = sample.time as u64..=self.series.taken[&sample].sent?;
        let mut short =
            self.series.taken.iter().chain(&self.up().taken).filter(|(it, _)| is_short(it.time));
        let is_shown = short.any(|(_, way)| on_its_way.contains(&way.taken));
        (old != new && !is_short(sample.time) && is_shown).then_some(Limit::StepChangedInBacklog)
    }

    /// Returns whether a rule's offset leaves less than two rounds and a batch's wait of the window, or the proxy
    /// has told a replica to try again between a sample's time and the rule's evaluation.
    fn is_lost_by_offset(&self, sample: Sample) -> bool {
        let (offset, round) = (self.target.offset() as u64, self.target.longest_interval());
        let around =
            (sample.time as u64).saturating_sub(round)..sample.time as u64 + offset + round;
        offset > 0
            && (offset + 2 * round + BATCH_WAIT_MAX + SCRAPE_MAX > self.plan.hold_window
                || self.record.delayed.iter().flatten().any(|at| around.contains(at)))
    }

    fn has_own_times(&self) -> bool {
        self.unevenness() > 0
            || matches!(self.target.origin, Origin::Rule { labels: RuleLabels::OfWatched, .. })
    }

    /// Recognises a sample of the first tick after its replica has woken. It came sooner than any should, and its
    /// series had gone on.
    fn soon_after_waking(&self, sample: Sample) -> Option<Limit> {
        let (time, round) =
            ((sample.time + self.target.offset()) as u64, self.target.longest_interval());
        let mut wakings =
            self.plan.faults.iter().filter(|it| it.1 == Fault::Frozen(sample.replica));
        let is_first =
            wakings.any(|(frozen, _)| (frozen.end + STEP..frozen.end + round).contains(&time));
        (is_first && self.waited_until(sample) <= self.series.taken[&sample].taken)
            .then_some(Limit::SoonAfterWaking)
    }

    fn unevenness(&self) -> u64 {
        if self.is_up { 0 } else { self.target.unevenness }
    }

    /// The promoted source's samples of an uneven series wait for nobody.
    fn overtaken(&self, sample: Sample) -> Option<Limit> {
        let gone = self.series.stored.iter().find(|it| it.time >= sample.time)?;
        let sent = self.series.taken[gone]
            .sent
            .filter(|sent| *sent <= self.series.taken[&sample].taken)?;
        (self.unevenness() > 0 && self.record.was_promoted(gone.replica, sent))
            .then_some(Limit::OwnTimes)
    }

    fn at_begin(&self, sample: Sample) -> Option<Limit> {
        // An info series and the result of a rule begin again and again.
        let recurs =
            self.target.flips_after.is_some() || matches!(self.target.origin, Origin::Rule { .. });
        let ended = self
            .series
            .stored
            .iter()
            .filter(|it| recurs && it.is_marker && it.time < sample.time)
            .max();
        let life = ended.map_or(i64::MIN, |it| it.time)..sample.time;
        let earlier =
            self.series.stored.iter().filter(|it| !it.is_marker && life.contains(&it.time));
        let next = self.series.stored.iter().find(|it| it.time > sample.time)?;
        let is_near =
            next.time - sample.time <= self.target.interval_for_judge(sample.time, self.is_up).gap;
        let has_begun = self.waited_until(sample) <= self.series.taken[&sample].taken;
        let is_at_begin = if ended.is_some() {
            earlier.count() == 0 && is_near
        } else {
            earlier.count() < 2 && (is_near || has_begun)
        };
        is_at_begin.then_some(Limit::AtBegin)
    }

    /// Returns the time at which a newer sample of the series first left the proxy for good.
    fn waited_until(&self, sample: Sample) -> u64 {
        let newer = self.series.stored.iter().find(|it| it.time > sample.time);
        newer.and_then(|it| self.series.taken[it].sent).unwrap_or(u64::MAX)
    }

    /// The series has gone past the sample with the first newer one that reached the storage. If that may have
    /// been given up, the next one counts too.
    fn late(&self, sample: Sample) -> Option<Limit> {
        for gone in self.series.stored.iter().filter(|it| it.time >= sample.time) {
            let limit = self.late_for(sample, *gone);
            if limit.is_some() || self.given_up_in_doubt(*gone).is_none() {
                return limit;
            }
        }
        None
    }

    fn late_for(&self, sample: Sample, gone: Sample) -> Option<Limit> {
        let (way, gone) = (self.series.taken[&sample], self.series.taken[&gone]);
        // One that was given up is chosen anew when its sender repeats it.
        // A denied one is gone until its sender, which has not heard the denial, repeats it.
        let came = if way.denied.is_some() { way.last_taken } else { way.taken };
        let sendings = [gone.sent?, gone.last_sent].into_iter().filter(|sent| *sent <= came);
        sendings.filter_map(|sent| self.not_awaited(sample, gone.taken, sent)).next()
    }

    /// Returns the reason why one that was taken and sent at these times need not have waited for the sample.
    fn not_awaited(&self, sample: Sample, taken: u64, sent: u64) -> Option<Limit> {
        let behind =
            (BATCH_WAIT_MAX + SCRAPE_MAX.min(self.target.interval_at(sample.time as u64))) as i64;
        let pushed =
            || self.record.pushed[sample.replica].iter().take_while(|(at, ..)| *at <= sent);
        // A shard with a backlog keeps pushing, however far the others have come.
        let is_on_its_way =
            pushed().any(|(at, oldest, _)| at + RETRY_PAUSE_MAX >= sent && *oldest <= sample.time);
        let is_behind_front =
            !is_on_its_way && pushed().any(|(.., newest)| *newest > sample.time + behind);
        let was_delayed = self.record.delayed[sample.replica]
            .iter()
            .any(|at| (sample.time as u64..sent).contains(at));
        match () {
            () if !self.record.was_live(sample.replica, sent) => Some(Limit::LateOfLostSource),
            () if !was_delayed && sent >= taken + self.plan.hold_window => {
                Some(Limit::LateBeyondWindow)
            }
            () => is_behind_front.then_some(Limit::LateBehindFront),
        }
    }

    fn report(&self, number: usize, finding: Finding) -> String {
        format!("series {number}: {finding:?}\n{}", self.describe(finding))
    }

    /// The samples around a finding, one a line.
    fn describe(&self, finding: Finding) -> String {
        let (Finding::Missing { sample, .. }
        | Finding::Doubled(sample, _)
        | Finding::OutOfOrder { sample, .. }
        | Finding::FalseMarker { marker: sample, .. }
        | Finding::MissingMarker(sample)) = finding;
        let near = self.series.taken.iter().filter(|(it, _)| {
            it.time.abs_diff(sample.time) < 5 * self.target.longest_interval() / 2
        });
        let line = |(it, way): (&Sample, &Way)| {
            let place = self.series.stored.iter().position(|stored| stored == it);
            let Way { kind, taken, sent, denied, throttled, is_made, .. } = way;
            let made = if *is_made { " (made)" } else { "" };
            format!(
                "    {} of {}: {kind:?}{made}, taken {taken}, sent {sent:?}, denied {denied:?}, 429 {throttled:?}, place {place:?}\n",
                it.time, it.replica
            )
        };
        let came = self.series.taken.get(&sample).map_or(sample.time as u64, |it| it.taken);
        let ranks =
            self.record.elections.iter().filter(|(at, _)| *at < came + self.plan.hold_window);
        let ranks = ranks.rev().take(4).map(|(at, all)| {
            (at, Vec::from_iter(all.iter().filter(|it| it.is_live).map(|it| it.id.0)))
        });
        let ranks = Vec::from_iter(ranks);
        let Plan { faults, hold_window, out_of_order, memory, senders, .. } = self.plan;
        let lines: String = near.map(line).collect();
        format!(
            "    {:?}, {hold_window}, {out_of_order:?}, memory {memory}, full {:?}\n    {senders:?}\n    {faults:?}\n    live ranks {ranks:?}\n{lines}",
            self.target, self.record.tables_full
        )
    }
}
