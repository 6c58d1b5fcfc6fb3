//! Duties 2 to 4: the judge's findings of a run, and the checks that single worlds add.

use std::ops::Range;

use highlander::base::out_of_order::OutOfOrder;
use highlander::wire::remote_write::samples::Kind;

use crate::judge::{Case, Finding, Interval, Sample};
use crate::ledger::plan::{
    COUNTERS_KNOWN, Fault, JITTER, Origin, Plan, RuleLabels, SETTLED, Target,
};
use crate::ledger::record::{Record, SeriesRecord, Way};
use crate::ledger::replica::{NEW, OLD, Outcome, SERIES_OF_TARGET, Tick};
use crate::ledger::world::is_traced;
use crate::rates::Tally;

/// The longest pause of a sender between two tries of a request.
const RETRY_PAUSE_MAX: u64 = 5_000;

/// Counts the findings about the rounds in this time. A round is due if any replica was acknowledged for
/// it or has it in its twin, unless a better replica's good scrape lacks the series, or its target is replaced.
pub fn tally(plan: &Plan, record: &Record, time: Range<i64>) -> Tally {
    let mut tally = Tally::ONE_RUN;
    for (number, series) in
        record.series.iter().enumerate().filter(|it| !plan.filtered.contains(&it.0))
    {
        let witness = Witness::of(plan, record, number);
        let own = series.taken.iter().filter(|(_, way)| way.is_acknowledged).map(|it| it.0);
        let mut had = Vec::from_iter(own.chain(series.twins.keys()).copied());
        had.sort();
        had.dedup();
        let is_stored = |it: &Sample| series.taken[it].is_stored;
        let stored = Vec::from_iter(series.stored.iter().copied().filter(is_stored));
        let interval = |time| witness.target.interval_for_judge(time, witness.is_up);
        let mut findings =
            Case { acknowledged: &had, stored: &stored, interval: &interval }.findings();
        findings.retain(|finding| match *finding {
            Finding::Missing { sample, .. } | Finding::FalseMarker { goes_on: sample, .. } => {
                time.contains(&sample.time) && !witness.is_absent_on_purpose(sample)
            }
            // A sender repeats a sample without a proxy too, and some storages take any order.
            Finding::OutOfOrder { sample, .. } => {
                time.contains(&sample.time)
                    && plan.out_of_order == OutOfOrder::Refused
                    && stored.iter().filter(|it| **it == sample).count() == 1
            }
            Finding::Doubled(_, sample) | Finding::MissingMarker(sample) => {
                time.contains(&sample.time)
            }
        });
        if let Some(first) = findings.first().filter(|_| is_traced()) {
            println!("series {number}: {first:?}\n{}", witness.describe(*first));
        }
        let rounds = stored.iter().filter(|it| !it.is_marker && time.contains(&it.time)).count();
        tally.add_series(rounds, &findings, |time| interval(time).gap * 2 / 3);
    }
    tally
}

/// Checks that in this time the storage gets exactly the samples of the promoted sources' twins, and as early.
pub fn equals_promoted_twin(plan: &Plan, record: &Record, time: Range<u64>) -> Result<(), String> {
    for (number, series) in record.series.iter().enumerate() {
        let witness = Witness::of(plan, record, number);
        let is_within = |it: &Sample| time.contains(&(it.time as u64));
        let is_meant = |it: &Sample| is_within(it) && record.was_promoted(it.replica, time.start);
        for (sample, arrived) in series.twins.iter().filter(|(it, _)| is_meant(it)) {
            let way = series.taken.get(sample).filter(|it| it.is_stored);
            // A twin does without the round trips to the storage.
            // A stale marker looks for its `up` once a second.
            let waits = if sample.is_marker { 1_000 } else { 0 };
            let is_late = |sent: u64| {
                sent > arrived + 2 * RETRY_PAUSE_MAX + waits && !witness.may_wait(*sample)
            };
            if way.and_then(|it| it.sent).is_none_or(is_late) {
                let samples = witness.describe(Finding::MissingMarker(*sample));
                return Err(format!(
                    "series {number}: the twin has {sample:?} at {arrived}\n{samples}"
                ));
            }
        }
        if let Some(sample) = series.stored.iter().find(|it| is_within(it) && !is_meant(it)) {
            let samples = witness.describe(Finding::MissingMarker(*sample));
            return Err(format!("series {number}: {sample:?} is a standby's\n{samples}"));
        }
    }
    Ok(())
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
            all[0] += rounds(&|it| !witness.is_absent_on_purpose(it)).saturating_sub(2);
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

/// Checks that a counter changes its replica only for the promoted one, a window after its promotion.
pub fn judge_own_counters(plan: &Plan, record: &Record) -> Result<(), String> {
    let counters = record.series.iter().enumerate().filter(|it| it.0 % SERIES_OF_TARGET > 0);
    let terms = record.terms();
    for (number, series) in counters {
        let interval = plan.targets[number / SERIES_OF_TARGET].intervals[0];
        let judged = series.stored.iter().filter(|it| it.time >= COUNTERS_KNOWN as i64 - 30_000);
        for (one, next) in
            judged.clone().zip(judged.skip(1)).filter(|it| it.0.replica != it.1.replica)
        {
            let sent = series.taken[next].sent.unwrap_or_default();
            let term = terms.iter().find(|it| it.0 == next.replica && it.1.contains(&sent));
            // The former source was last heard two rounds before it was lost.
            let away_since = |term: u64| term.min(one.time as u64);
            if term.is_none_or(|it| {
                sent + 3 * interval + 10_000 < away_since(it.1.start) + plan.hold_window
            }) {
                let samples = describe(plan, record, number, *next);
                return Err(format!("series {number}: {next:?} follows {one:?}\n{samples}"));
            }
        }
    }
    Ok(())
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

/// Checks that no query sees the first target beside the last one, which replaces it, for over a round. A restart
/// writes no markers, so each sample counts for its round only.
pub fn judge_rollout(plan: &Plan, record: &Record) -> Result<(), String> {
    let interval = (plan.targets[0].intervals[0] + 2 * JITTER) as i64;
    for place in 0..SERIES_OF_TARGET {
        let [old, new] = [place, record.series.len() - SERIES_OF_TARGET + place];
        let values = |it: usize| record.series[it].stored.iter().filter(|it| !it.is_marker);
        let (Some(last), Some(first)) = (values(old).max(), values(new).min()) else {
            return Err(format!("series {old} or {new} is not stored"));
        };
        if last.time - first.time > interval {
            let samples = [(old, last), (new, first)].map(|it| describe(plan, record, it.0, *it.1));
            return Err(format!("{first:?} is new, and {last:?} is old\n{}", samples.concat()));
        }
    }
    Ok(())
}

/// Checks that no query sees one round of the first target from two replicas, under two sets of labels.
pub fn judge_labels(plan: &Plan, record: &Record) -> Result<(), String> {
    let last = record.series.len() - SERIES_OF_TARGET;
    let forms = match plan.has_two_forms {
        true => Vec::from_iter((0..SERIES_OF_TARGET).map(|it| [it, last + it])),
        false => vec![[OLD, NEW]],
    };
    let round = plan.targets[0].intervals[0] / 2 - 2 * JITTER;
    let values = |series: usize| record.series[series].stored.iter().filter(|it| !it.is_marker);
    for [old, new] in forms {
        for one in values(old) {
            let is_beside = |it: &&Sample| {
                let (earlier, between) = match one.time < it.time {
                    true => (old, one.time..=it.time),
                    false => (new, it.time..=one.time),
                };
                let ends = |it: &Sample| it.is_marker && between.contains(&it.time);
                it.replica != one.replica
                    && it.time.abs_diff(one.time) < round
                    && !record.series[earlier].stored.iter().any(ends)
            };
            if let Some(other) = values(new).find(is_beside) {
                let samples =
                    [(old, one), (new, other)].map(|it| describe(plan, record, it.0, *it.1));
                return Err(format!("{one:?} is old, and {other:?} is new\n{}", samples.concat()));
            }
        }
    }
    Ok(())
}

/// Checks what a query sees of each scrape whose `up` = 1 is stored: the series that its replica had, and as parts of
/// one histogram all from that replica. Around a change of source a series may begin or end one round off.
pub fn judge_queries(plan: &Plan, record: &Record) -> Result<(), String> {
    // In the end all sources are lost, one after the other.
    let judged = SETTLED..plan.last_scrape() - 100_000;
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
    Ok(())
}

/// Returns the plan, and the samples of a series around one.
pub fn describe(plan: &Plan, record: &Record, series: usize, sample: Sample) -> String {
    Witness::of(plan, record, series).describe(Finding::MissingMarker(sample))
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
        let until = taken + self.plan.hold_window;
        let others = (0..self.plan.senders.len()).filter(move |it| *it != sample.replica);
        others.filter(move |it| {
            self.plan.senders[*it].seat == self.target.seat
                && self.record.was_better([*it, sample.replica], from..=until)
        })
    }

    /// Returns whether a better replica had a good scrape without the series less than a round from a sample. Of an
    /// alert, the better replica's view always counts.
    fn is_absent_on_purpose(&self, sample: Sample) -> bool {
        let is_alert = matches!(self.target.origin, Origin::Rule { labels: RuleLabels::Alert, .. });
        let round = self.target.interval_for_judge(sample.time, true).gap * 2 / 3 + JITTER as i64;
        let lacks =
            |it: &Tick| it.outcome == Outcome::Good && !it.has[self.number % SERIES_OF_TARGET];
        self.better(sample).any(|replica| {
            let ticks = self.ticks(replica);
            let near = &ticks[ticks.partition_point(|it| it.time < sample.time - round)..];
            let mut near = near.iter().take_while(|it| it.time <= sample.time + round);
            is_alert
                || near.any(|it| {
                    lacks(it)
                        || it.outcome == Outcome::Unloaded && self.is_replaced(sample, replica)
                })
        })
    }

    /// Returns whether a standby's sample of a target that a better replica lacks is not asked for: the standby's
    /// scrape has failed, or within a window it has lacked a target of the better replica.
    fn is_replaced(&self, sample: Sample, better: usize) -> bool {
        let has_failed = |it: &Tick| (it.time, it.outcome) == (sample.time, Outcome::Failed);
        let (time, window) = (sample.time.max(0) as u64, self.plan.hold_window);
        let differs = |(during, fault): &(Range<u64>, Fault)| {
            let Fault::Unloaded(replica, target) = *fault else { return false };
            let [from, to] =
                [during.start.max(time.saturating_sub(window)), during.end.min(time + window)];
            let had = |it: &Tick| (from..to).contains(&(it.time as u64)) && it.has[0];
            replica == sample.replica && self.record.ticks[better][target].iter().any(had)
        };
        self.ticks(sample.replica).iter().any(has_failed) || self.plan.faults.iter().any(differs)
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
            "    {:?}, {hold_window}, {out_of_order:?}, memory {memory}\n    {senders:?}\n    {faults:?}\n    live ranks {ranks:?}\n{lines}",
            self.target
        )
    }
}
