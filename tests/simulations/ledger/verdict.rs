//! The judge's findings of a run, less those that the world recognises as a known limit.

use highlander::queue::settings::OutOfOrder;
use highlander::wire::remote_write::samples::Kind;

use crate::judge::{Case, Finding, Interval, Sample};
use crate::ledger::plan::{BATCH_WAIT_MAX, Fault, JITTER, Plan, SCRAPE_MAX, Target};
use crate::ledger::record::{Record, SeriesRecord};
use crate::ledger::replica::{NEW, OLD, SERIES_OF_TARGET};

/// The longest pause between two tries of a request, and between two 429 that belong to one throttling.
const RETRY_PAUSE_MAX: u64 = 20_000;

/// So many samples after a change of the interval, the series counts as even again.
const SAMPLES_TO_SETTLE: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limit {
    /// The sample came when its series had gone on, and its source was lost then.
    LateOfLostSource,
    /// It came when its series had gone on after waiting for the whole hold window.
    LateBeyondWindow,
    /// It came when its series had gone on, and after much newer samples of its own source.
    LateBehindFront,
    /// It is older than the second stored value of its series: by one round, or it came after that had left.
    AtBegin,
    /// No replica had delivered two scrapes in a row, so nobody could know the interval.
    StepUnknown,
    /// The interval has just changed.
    StepChanged,
    /// The exporter gives the times, and the gap is no longer than twice a recent distance or three usual
    /// ones, or the promoted source's sample came first.
    Uneven,
    /// The storage had stored a sample without saying so, and it was given up: denied, or throttled.
    GivenUpInDoubt,
    /// The replica that went on after a stale marker was denied, with its own marker too.
    MarkerDenied,
    /// It waited while the storage had throttled for the whole hold window.
    Throttled,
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
        let witness = Witness { plan, record, series, target, is_up };
        let case =
            Case { acknowledged: &acknowledged, stored: &series.stored, interval: &interval };
        for finding in case.findings() {
            match witness.limit_of(finding) {
                Some(limit) => limits.push(limit),
                None => {
                    return Err(format!(
                        "series {number}: {finding:?}\n{}",
                        witness.describe(finding)
                    ));
                }
            }
        }
    }
    Ok(limits)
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
        let answered = series.stored.iter().filter(|it| !series.taken[it].is_in_doubt);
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
        let witness = Witness { plan, record, series, target: &plan.targets[0], is_up: false };
        witness.describe(Finding::MissingMarker(*begin.min(end)))
    });
    Err(format!("the old series ends with {end:?}, the new one begins with {begin:?}\n{old}{new}"))
}

struct Witness<'w> {
    plan: &'w Plan,
    record: &'w Record,
    series: &'w SeriesRecord,
    target: &'w Target,
    is_up: bool,
}

impl Witness<'_> {
    fn limit_of(&self, finding: Finding) -> Option<Limit> {
        let is_strict = self.plan.out_of_order == OutOfOrder::Refused;
        match finding {
            Finding::Missing { sample, before, after } => (self.at_begin(sample))
                .or_else(|| self.throttled(sample))
                .or_else(|| self.late(sample).filter(|_| is_strict || self.is_time_taken(sample)))
                .or_else(|| self.step_unknown_for_missing(sample))
                .or_else(|| self.step_changed(sample))
                .or_else(|| self.uneven(sample, before?, after?)),
            Finding::OutOfOrder { sample, behind } => {
                let is_repeat = self.series.stored.iter().filter(|it| **it == sample).count() > 1;
                let late = || {
                    self.late(sample)
                        .or_else(|| self.throttled(sample))
                        .or_else(|| self.overtaken(sample))
                        .or_else(|| self.step_unknown_at(sample, self.waited_until(sample)))
                        .or_else(|| self.step_changed(sample))
                };
                self.given_up_in_doubt(behind)
                    .or_else(|| late().filter(|_| !is_strict && !is_repeat))
            }
            Finding::FalseMarker { marker, goes_on } => self
                .late_for(goes_on, marker)
                .or_else(|| self.throttled(goes_on))
                .or_else(|| self.step_changed(goes_on)),
            Finding::MissingMarker(marker) => {
                let is_denied =
                    self.series.taken.range(marker..).any(|(_, way)| way.denied.is_some());
                self.throttled(marker).or(is_denied.then_some(Limit::MarkerDenied))
            }
            Finding::Doubled(one, next) => [one, next].into_iter().find_map(|sample| {
                self.given_up_in_doubt(sample)
                    .or_else(|| self.step_unknown(sample))
                    .or_else(|| self.step_changed(sample))
            }),
        }
    }

    /// No storage takes two samples of one time.
    fn is_time_taken(&self, sample: Sample) -> bool {
        self.series.stored.iter().any(|it| it.time == sample.time)
    }

    fn given_up_in_doubt(&self, sample: Sample) -> Option<Limit> {
        let way = self.series.taken[&sample];
        let is_given_up = way.denied.is_some()
            || self
                .throttled_at(way.taken)
                .is_some_and(|begin| way.is_in_doubt || way.last_sent >= begin);
        (way.was_in_doubt && is_given_up).then_some(Limit::GivenUpInDoubt)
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
        let (Target { intervals: [old, new], changes, .. }, way) =
            (self.target, self.series.taken[&sample]);
        // A backlog brings the old interval long after the change.
        let of_old = self
            .series
            .taken
            .iter()
            .take_while(|(it, _)| it.time <= (changes + old + JITTER) as i64);
        let last_shown = of_old.map(|(_, way)| way.taken).max().unwrap_or_default();
        let since = self
            .series
            .stored
            .iter()
            .filter(|it| (last_shown as i64..sample.time).contains(&it.time));
        let is_near = *changes
            <= way.sent.unwrap_or(self.waited_until(sample)).max(way.taken).saturating_add(*old)
            && since.count() < SAMPLES_TO_SETTLE;
        (old != new && is_near).then_some(Limit::StepChanged)
    }

    fn unevenness(&self) -> u64 {
        if self.is_up { 0 } else { self.target.unevenness }
    }

    fn uneven(&self, sample: Sample, before: Sample, after: Sample) -> Option<Limit> {
        let taken = |it: Sample| self.series.taken[&it].taken;
        let recent = |replica| {
            let earlier =
                self.distances(replica, taken(before).min(taken(sample))).len().saturating_sub(4);
            self.distances(replica, taken(after).max(taken(sample))).into_iter().skip(earlier)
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

    fn throttled(&self, sample: Sample) -> Option<Limit> {
        let taken = self.series.taken[&sample].taken;
        let (begin, until) = (self.throttled_at(taken)?, self.waited_until(sample));
        // A late sample waits for the storage alone.
        let is_in_trouble = |time| self.plan.faults_at(time).any(Fault::is_of_storage);
        let is_backfill = until <= taken
            && self.plan.out_of_order == OutOfOrder::Allowed
            && (taken..taken + RETRY_PAUSE_MAX).step_by(100).any(is_in_trouble);
        (until >= begin || is_backfill).then_some(Limit::Throttled)
    }

    /// Returns the first time from which the storage has throttled for the whole window, until after `taken`.
    fn throttled_at(&self, taken: u64) -> Option<u64> {
        let rows = self.record.throttled.chunk_by(|one, next| next - one <= RETRY_PAUSE_MAX);
        // The answers take up to a second.
        let spans =
            rows.map(|row| (row[0] + self.plan.hold_window - 1_000, row[row.len() - 1] + 1_000));
        spans.filter(|(begin, end)| end >= begin && *end >= taken).map(|(begin, _)| begin).next()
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
        let sendings = [gone.sent?, gone.last_sent].into_iter().filter(|sent| *sent <= way.taken);
        sendings.filter_map(|sent| self.not_awaited(sample, gone.taken, sent)).next()
    }

    /// Returns the reason why one that was taken and sent at these times need not have waited for the sample.
    fn not_awaited(&self, sample: Sample, taken: u64, sent: u64) -> Option<Limit> {
        let behind =
            (BATCH_WAIT_MAX + SCRAPE_MAX.min(self.target.interval_at(sample.time as u64))) as i64;
        let pushed = self.record.pushed[sample.replica].iter();
        let is_behind_front =
            pushed.take_while(|(at, _)| *at <= sent).any(|(_, time)| *time > sample.time + behind);
        match () {
            () if !self.record.was_live(sample.replica, sent) => Some(Limit::LateOfLostSource),
            () if sent >= taken + self.plan.hold_window => Some(Limit::LateBeyondWindow),
            () => is_behind_front.then_some(Limit::LateBehindFront),
        }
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
        let Plan { faults, hold_window, out_of_order, .. } = self.plan;
        let lines: String = near.map(line).collect();
        format!("    {:?}, {hold_window}, {out_of_order:?}\n    {faults:?}\n{lines}", self.target)
    }
}
