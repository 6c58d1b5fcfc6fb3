//! The judge's findings of a run, less those that the world recognises as a known limit.

use std::ops::Range;

use highlander::ledger::group_ledger::Quota;
use highlander::queue::settings::OutOfOrder;
use highlander::wire::remote_write::samples::Kind;

use crate::judge::{Case, Finding, Interval, Sample};
use crate::ledger::plan::{
    BATCH_WAIT_MAX, COUNTERS_KNOWN, Fault, JITTER, Plan, SCRAPE_MAX, Target,
};
use crate::ledger::record::{Record, SeriesRecord, Way};
use crate::ledger::replica::{NEW, OLD, SERIES_OF_TARGET};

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
    /// The promoted source has delivered the target's `up` without the series, which it had never sent.
    Withheld,
    /// No replica had delivered two scrapes in a row, so nobody could know the interval.
    StepUnknown,
    /// The interval has changed within the last scrapes.
    StepChanged,
    /// A round has a second sample or a marker, because a backlog spans a change of the interval.
    StepChangedInBacklog,
    /// The exporter gives the times, and the gap is no longer than twice a recent distance or three usual
    /// ones, or the promoted source's sample came first.
    Uneven,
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
        let (target, is_up) =
            (&plan.targets[number / SERIES_OF_TARGET], number % SERIES_OF_TARGET == 0);
        // A source whose credentials are refused has been told so, as by the storage itself.
        let kept = series.taken.iter().filter(|(_, way)| way.denied.is_none());
        let acknowledged: Vec<Sample> = kept.map(|(sample, _)| *sample).collect();
        let interval = |time| target.interval_for_judge(time, is_up);
        let up = &record.series[number - number % SERIES_OF_TARGET];
        let witness = Witness { plan, record, series, up, target, is_up };
        let case =
            Case { acknowledged: &acknowledged, stored: &series.stored, interval: &interval };
        // A twin has samples that never came to the proxy.
        let unsent = series.twins.keys().filter(|it| !series.taken.contains_key(it));
        let unsent = Vec::from_iter(unsent.copied());
        for finding in (Case { acknowledged: &unsent, ..case }).findings() {
            if let Finding::Missing { sample, .. } = finding {
                let limit = witness.died_with_backlog(sample);
                limits.push(limit.ok_or_else(|| witness.report(number, finding))?);
            }
        }
        for (sample, way) in
            series.taken.iter().filter(|it| it.1.throttled.is_some() && !it.1.is_stored)
        {
            let finding = Finding::Missing { sample: *sample, before: None, after: None };
            limits.push(given_up(way).ok_or_else(|| witness.report(number, finding))?);
        }
        for finding in case.findings() {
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
        Quota::Series => Some(Limit::OneSeriesTooMany),
        Quota::Rate => {
            (way.told_throttled >= Some(way.last_taken)).then_some(Limit::DroppedBySender)
        }
    }
}

/// Checks that in this time the storage gets exactly the samples of the promoted sources' twins, and as early.
pub fn equals_promoted_twin(record: &Record, time: Range<u64>) -> Result<(), String> {
    let is_within = |it: &Sample| time.contains(&(it.time as u64));
    for (number, series) in record.series.iter().enumerate() {
        let is_meant = |it: &Sample| is_within(it) && record.was_promoted(it.replica, time.start);
        for (sample, arrived) in series.twins.iter().filter(|(it, _)| is_meant(it)) {
            let way = series.taken.get(sample).filter(|it| it.is_stored);
            // A twin does without the round trips to the storage.
            if way.and_then(|it| it.sent).is_none_or(|sent| sent > arrived + 2 * RETRY_PAUSE_MAX) {
                return Err(format!(
                    "series {number}: the twin has {sample:?} at {arrived}: {way:?}"
                ));
            }
        }
        let mut stored = series.stored.iter().filter(|it| is_within(it));
        if let Some(sample) = stored.find(|it| !is_meant(it)) {
            return Err(format!("series {number}: {sample:?} is a standby's"));
        }
    }
    Ok(())
}

/// Counts the rounds that the storage has not acknowledged, although a replica was acknowledged for them.
/// The count has no tolerance for jitter.
pub fn missing_rounds(plan: &Plan, record: &Record) -> u64 {
    let of_series = |(number, series): (usize, &SeriesRecord)| {
        let target = &plan.targets[number / SERIES_OF_TARGET];
        let interval = |time| Interval::even(target.interval_at(time as u64) as i64, 0);
        // A sender that has not heard the denial sends the sample again.
        let kept = series.taken.iter().filter(|(_, way)| way.denied < Some(way.last_taken));
        let acknowledged = &Vec::from_iter(kept.map(|(sample, _)| *sample));
        let is_answered = |way: Way| !way.is_in_doubt || way.throttled.is_some();
        let answered = series.stored.iter().filter(|it| is_answered(series.taken[it]));
        let stored = &Vec::from_iter(answered.copied());
        Case { acknowledged, stored, interval: &interval }.missing_rounds()
    };
    record.series.iter().enumerate().map(of_series).sum()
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
/// samples of the replica that it stays with, and that it goes on to the end.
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
                has_waited && own.all(|(_, it)| Some(it.taken) >= way.sent)
            };
            if !is_right {
                return Err(format!("series {number}: {next:?} follows {one:?}: {way:?}"));
            }
        }
        let last = series.stored.last().map_or(0, |it| it.time as u64);
        if last + target.intervals[0] + JITTER < plan.last_scrape() {
            return Err(format!("series {number} ends at {last}"));
        }
    }
    Ok(())
}

/// Checks that the first target's series ends under its old name before it begins under the new one, and that
/// the change costs no more rounds than the reload of a lone Prometheus.
pub fn judge_relabelling(plan: &Plan, record: &Record) -> Result<(), String> {
    let [old, new] = [OLD, NEW].map(|place| &record.series[place]);
    let last_value = old.stored.iter().filter(|it| !it.is_marker).max();
    let first_value = new.stored.iter().filter(|it| !it.is_marker).min();
    let all = last_value.zip(old.stored.iter().max()).zip(first_value);
    let ((last_value, end), begin) = all.ok_or("a series is not stored")?;
    let (interval, jitter) = (plan.targets[0].intervals[0] as i64, JITTER as i64);
    let is_doubled = !end.is_marker || end.time > begin.time + jitter;
    if !is_doubled && begin.time - last_value.time <= 3 * interval + jitter {
        return Ok(());
    }
    let [old, new] = [old, new].map(|series| {
        let (up, target) = (&record.series[0], &plan.targets[0]);
        let witness = Witness { plan, record, series, up, target, is_up: false };
        witness.describe(Finding::MissingMarker(*begin.min(end)))
    });
    Err(format!("the old series ends with {end:?}, the new one begins with {begin:?}\n{old}{new}"))
}

struct Witness<'w> {
    plan: &'w Plan,
    record: &'w Record,
    series: &'w SeriesRecord,
    /// The series `up` of the target.
    up: &'w SeriesRecord,
    target: &'w Target,
    is_up: bool,
}

impl Witness<'_> {
    fn limit_of(&self, finding: Finding) -> Option<Limit> {
        let is_strict = self.plan.out_of_order == OutOfOrder::Refused;
        match finding {
            Finding::Missing { sample, before, after } => (self.at_begin(sample))
                .or_else(|| self.late(sample).filter(|_| is_strict || self.is_time_taken(sample)))
                .or_else(|| self.withheld(sample, after.filter(|_| before.is_none())?))
                .or_else(|| self.denied_after_429(sample))
                .or_else(|| self.step_unknown_for_missing(sample))
                .or_else(|| self.step_changed(sample))
                .or_else(|| self.uneven(sample, before?, after?)),
            Finding::OutOfOrder { sample, behind } => {
                let is_repeat = self.series.stored.iter().filter(|it| **it == sample).count() > 1;
                let late = || {
                    self.late(sample)
                        .or_else(|| self.overtaken(sample))
                        .or_else(|| self.step_unknown_at(sample, self.waited_until(sample)))
                        .or_else(|| self.step_changed(sample))
                        .or_else(|| self.step_changed_in_backlog(sample))
                };
                self.given_up_in_doubt(behind)
                    .or_else(|| late().filter(|_| !is_strict && !is_repeat))
            }
            Finding::FalseMarker { marker, goes_on } => self
                .late_for(goes_on, marker)
                .or_else(|| self.step_changed(goes_on))
                .or_else(|| self.step_changed_in_backlog(marker)),
            Finding::MissingMarker(marker) => {
                let is_denied =
                    self.series.taken.range(marker..).any(|(_, way)| way.denied.is_some());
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
        let is_last_cut = |(time, it): &&(Range<u64>, Fault)| {
            *it == Fault::Cut(sample.replica) && time.contains(&died)
        };
        let stopped = self.plan.faults.iter().filter(is_last_cut).map(|it| it.0.start).min();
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
        let mut short = self.series.taken.iter().filter(|(it, _)| is_short(it.time));
        let is_shown = short.any(|(_, way)| on_its_way.contains(&way.taken));
        (old != new && !is_short(sample.time) && is_shown).then_some(Limit::StepChangedInBacklog)
    }

    fn unevenness(&self) -> u64 {
        if self.is_up { 0 } else { self.target.unevenness }
    }

    fn uneven(&self, sample: Sample, before: Sample, after: Sample) -> Option<Limit> {
        let taken = |it: Sample| self.series.taken[&it].taken;
        let chosen = self.series.taken[&after].sent?;
        let recent = |replica| {
            let earlier =
                self.distances(replica, taken(before).min(taken(sample))).len().saturating_sub(4);
            self.distances(replica, chosen.max(taken(sample))).into_iter().skip(earlier)
        };
        let is_other = |distance: &i64| {
            before.replica != after.replica || *distance != after.time - before.time
        };
        let longest = (0..self.plan.senders.len()).flat_map(recent).filter(is_other).max()?;
        let usual = (self.target.longest_interval() + self.unevenness() + JITTER) as i64;
        let is_usual = after.time - before.time <= (2 * (longest + JITTER as i64)).max(3 * usual);
        (self.unevenness() > 0 && is_usual)
            .then_some(Limit::Uneven)
            .or_else(|| self.overtaken(sample))
    }

    /// The promoted source's samples of an uneven series wait for nobody.
    fn overtaken(&self, sample: Sample) -> Option<Limit> {
        let gone = self.series.stored.iter().find(|it| it.time >= sample.time)?;
        let sent = self.series.taken[gone]
            .sent
            .filter(|sent| *sent <= self.series.taken[&sample].taken)?;
        (self.unevenness() > 0 && self.record.was_promoted(gone.replica, sent))
            .then_some(Limit::Uneven)
    }

    fn at_begin(&self, sample: Sample) -> Option<Limit> {
        let earlier = self.series.stored.iter().filter(|it| !it.is_marker && it.time < sample.time);
        let next = self.series.stored.iter().find(|it| it.time > sample.time)?;
        let is_near =
            next.time - sample.time <= self.target.interval_for_judge(sample.time, self.is_up).gap;
        let has_begun = self.waited_until(sample) <= self.series.taken[&sample].taken;
        (earlier.count() < 2 && (is_near || has_begun)).then_some(Limit::AtBegin)
    }

    /// The promoted source has died between the `up` of a scrape and the first sample of a series, and is back
    /// after one missed scrape. A reload that brings a new series looks the same.
    fn withheld(&self, sample: Sample, first: Sample) -> Option<Limit> {
        let interval = self.target.interval_at(sample.time as u64) as i64;
        let mut ups = self.up.taken.keys().filter(|it| it.replica == first.replica);
        let up = ups.find(|it| it.time < first.time && first.time - it.time < 3 * interval)?;
        let has_died = self.plan.faults.iter().any(|(time, fault)| {
            *fault == Fault::Dead(first.replica)
                && (up.time..first.time).contains(&(time.start as i64))
        });
        let is_promoted = self.record.was_promoted(first.replica, self.series.taken[&first].taken);
        (has_died && is_promoted && up.time <= sample.time + interval / 2)
            .then_some(Limit::Withheld)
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
        let near =
            self.series.taken.iter().filter(|(it, _)| {
                it.time.abs_diff(sample.time) < 3 * self.target.longest_interval()
            });
        let line = |(it, way): (&Sample, _)| {
            let place = self.series.stored.iter().position(|stored| stored == it);
            format!("    {} of {}, stored as {place:?}: {way:?}\n", it.time, it.replica)
        };
        let Plan { faults, hold_window, out_of_order, memory, senders, .. } = self.plan;
        let lines: String = near.map(line).collect();
        format!(
            "    {:?}, {hold_window}, {out_of_order:?}, memory {memory}, full {:?}\n    {senders:?}\n    {faults:?}\n{lines}",
            self.target, self.record.tables_full
        )
    }
}
