//! Duty 1: each sample that the promoted source's twin has stored is stored here, and in time.
//!
//! | a sample | may be later than in the twin by |
//! |---|---|
//! | any | [`GRACE`] for each fault or promotion that begins or ends while it is on its way |
//! | behind a hole of its series, an `up` = 0 or a stale marker | one `--hold-window` more |
//! | behind a gap of its source | the time in which standbys' samples of the gap are stored, up to `--gap-wait` |
//! | behind acknowledged samples of its source that the storage refuses for ever | the time until an operator skips them |
//! | behind samples that the twin has dropped, and that a 503 of ours has made its sender keep | the time of those 503s, and that in which the sender delivers the samples |
//!
//! No time counts in which the storage fails, or the source can't reach the proxy. A sample needs no
//! storing if its round is stored, or if the storage has given it an answer that ends it for a sender
//! that writes directly too. For one window after a failover, per-replica counters stay with the
//! former source.

use std::ops::Range;

use highlander::wire::remote_write::samples::Kind;

use crate::judge::{Interval, Sample};
use crate::lateness::{GRACE, covered, push_period};
use crate::ledger::plan::{Fault, JITTER, Plan, Target, Values};
use crate::ledger::record::{Record, SeriesRecord};
use crate::ledger::replica::SERIES_OF_TARGET;
use crate::ledger::verdict::describe;

/// A sample that a twin has stored while its replica was promoted.
#[derive(Clone, Copy)]
struct Due {
    in_twin: u64,
    series: usize,
    sample: Sample,
}

/// The time since which the source, or one series, has been behind its twin, and until when.
#[derive(Clone, Copy, Default)]
struct Behind {
    since: u64,
    until: u64,
}

struct Term<'t> {
    plan: &'t Plan,
    record: &'t Record,
    replica: usize,
    time: Range<u64>,
}

pub fn check(plan: &Plan, record: &Record) -> Result<(), String> {
    let mut terms = record.terms().into_iter();
    terms.try_for_each(|(replica, time)| Term { plan, record, replica, time }.check())
}

impl Term<'_> {
    fn check(&self) -> Result<(), String> {
        let (mut source, mut by_series) =
            (Behind::default(), vec![Behind::default(); self.record.series.len()]);
        let (mut fills, mut kept) = (None, None);
        for Due { in_twin, series: number, sample } in self.due() {
            let (series, own) = (&self.record.series[number], &mut by_series[number]);
            let way = series.taken.get(&sample);
            let (taken, scraped) =
                (way.map_or(u64::MAX, |it| it.taken), self.scraped(number, sample));
            let end = self.end_of(number, sample);
            if in_twin > source.until {
                source.since = self.backlog_since(number, sample, in_twin);
            }
            source.until = source.until.max(taken.min(end));
            let is_queued = own.until > in_twin.min(taken);
            let since =
                if is_queued { own.since.min(source.since) } else { source.since }.min(scraped);
            *own = Behind { since, until: end.max(own.until) };
            if end <= in_twin + GRACE {
                continue;
            }
            let fills = fills.get_or_insert_with(|| self.gap_fills());
            let kept = &kept.get_or_insert_with(|| self.kept_backlogs())[self.shard(number)];
            let stopped = self.stopped(since, in_twin..end, fills, (kept, taken));
            let has_hole = self.is_behind_hole(number, sample);
            let allowed = GRACE * self.disturbances(since..end).max(1)
                + if has_hole { self.plan.hold_window } else { 0 };
            if end - in_twin > allowed + stopped {
                let lines = describe(self.plan, self.record, number, sample);
                return Err(format!(
                    "duty 1: series {number}: the twin has {sample:?} at {in_twin}, and we at {end}; \
                     {allowed} are allowed, and the clock stood for {stopped} since {since}\n{lines}"
                ));
            }
        }
        Ok(())
    }

    /// Returns the samples that were scraped, and stored by the twin, in this term.
    fn due(&self) -> Vec<Due> {
        let mut all = Vec::new();
        for (number, series) in self.record.series.iter().enumerate() {
            let is_counter = !self.is_up(number) && self.plan.values == Values::OwnCounters;
            let from =
                self.time.start + if is_counter { self.plan.hold_window + JITTER } else { 0 };
            let own = series.twins.iter().filter(|(it, at)| {
                it.replica == self.replica
                    && self.time.contains(at)
                    && it.time > from as i64
                    && self.scraped(number, **it) > self.time.start
            });
            all.extend(own.map(|(sample, at)| Due {
                in_twin: *at,
                series: number,
                sample: *sample,
            }));
        }
        all.sort_unstable_by_key(|it| (it.in_twin, it.sample.time));
        all
    }

    /// Returns the first scrape of a series that its source still had to send at this time. The twin
    /// may have dropped it.
    fn backlog_since(&self, series: usize, sample: Sample, at: u64) -> u64 {
        let earlier = self.record.series[series].taken.range(..sample).rev();
        let own = earlier.filter(|(it, way)| it.replica == self.replica && !way.is_made);
        self.scraped(
            series,
            own.take_while(|(_, way)| way.taken > at).last().map_or(sample, |it| *it.0),
        )
    }

    fn target(&self, series: usize) -> &Target {
        &self.plan.targets[series / SERIES_OF_TARGET]
    }

    fn shard(&self, series: usize) -> usize {
        series % self.plan.senders[self.replica].shards
    }

    fn is_up(&self, series: usize) -> bool {
        series.is_multiple_of(SERIES_OF_TARGET) && self.target(series).has_up()
    }

    fn interval(&self, series: usize, time: i64) -> Interval {
        self.target(series).interval_for_judge(time, self.is_up(series))
    }

    /// Returns the time of a sample's scrape, whatever its exporter's clock says.
    fn scraped(&self, series: usize, sample: Sample) -> u64 {
        let skew = if self.is_up(series) { 0 } else { self.target(series).skew };
        (sample.time - skew) as u64
    }

    /// Returns when the sample stopped being due: it or its round was stored, the term ended, its
    /// sender died with it, or an operator skipped it.
    fn end_of(&self, number: usize, sample: Sample) -> u64 {
        let series = &self.record.series[number];
        let way = series.taken.get(&sample);
        if let Some(delivered) =
            way.and_then(|it| it.delivered).filter(|at| *at <= series.twins[&sample] + GRACE)
        {
            return delivered;
        }
        let deaths = self.plan.faults.iter().filter(|it| it.1 == Fault::Dead(self.replica));
        let deaths = deaths.map(|it| it.0.start).filter(|at| *at >= self.scraped(number, sample));
        let died = deaths.min().filter(|_| way.is_none_or(|it| !it.is_acknowledged));
        let skipped =
            self.record.skips.iter().copied().find(|at| way.is_some_and(|it| it.taken <= *at));
        let ends =
            [way.and_then(|it| it.delivered), self.round_stored(number, sample), died, skipped];
        ends.into_iter().flatten().fold(self.time.end, u64::min)
    }

    /// Returns when other samples had made this one needless.
    fn round_stored(&self, number: usize, sample: Sample) -> Option<u64> {
        let SeriesRecord { taken, .. } = &self.record.series[number];
        let Interval { gap, jitter, .. } = self.interval(number, sample.time);
        let at = |time| Sample { time, replica: 0, is_marker: false };
        let stored = |(it, way): (&Sample, &crate::ledger::record::Way)| {
            way.delivered
                .filter(|_| {
                    *it != sample && way.sent.is_some() && way.denied.is_none() || way.is_stored
                })
                .map(|when| (*it, when))
        };
        let before = taken.range(..at(sample.time + 1)).rev();
        let after = taken.range(at(sample.time + 1)..).filter_map(stored);
        let distance = |it: &Sample| (it.time - sample.time).abs();
        let is_near =
            |it: &Sample| it.replica != sample.replica && distance(it) <= gap / 3 + jitter;
        let after = after.take_while(|it| distance(&it.0) <= gap + jitter);
        if sample.is_marker {
            // The series has ended already, or a replica goes on with it. A value that arrives after the
            // marker's deadline is a late fill, and can't call for that marker.
            let deadline =
                taken.get(&sample).map_or(u64::MAX, |it| it.taken + self.plan.hold_window);
            let ended = [deadline, u64::MAX].into_iter().filter_map(|deadline| {
                let mut known =
                    before.clone().filter(|it| it.1.taken <= deadline).filter_map(stored);
                known
                    .next()
                    .map_or(Some(0), |(it, when)| (it.is_marker || is_near(&it)).then_some(when))
            });
            return ended.chain(after.map(|it| it.1)).min();
        }
        let before = before.filter_map(stored).take_while(|it| distance(&it.0) <= gap + jitter);
        let [before, after] = [Vec::from_iter(before), Vec::from_iter(after)]
            .map(|all| Vec::from_iter(all.into_iter().filter(|it| !it.0.is_marker)));
        let near = before.iter().chain(&after).filter(|it| is_near(&it.0)).map(|it| it.1);
        let pairs = before.iter().flat_map(|one| after.iter().map(move |next| (one, next)));
        let bridged = pairs.filter(|(one, next)| next.0.time - one.0.time <= gap + 2 * jitter);
        near.chain(bridged.map(|(one, next)| one.1.max(next.1))).min()
    }

    /// Returns whether a sample follows a hole, or has come while an earlier one that does was held.
    fn is_behind_hole(&self, number: usize, sample: Sample) -> bool {
        let all = &self.record.series[number].taken;
        let mut taken = all.get(&sample).map_or(sample.time as u64, |it| it.taken);
        let earlier = all
            .range(..sample)
            .rev()
            .filter(|(it, way)| it.replica == self.replica && !way.is_made);
        let mut queue = earlier.take_while(|(_, way)| {
            way.delivered.max(way.sent).is_none_or(|at| at > taken) && {
                taken = way.taken;
                true
            }
        });
        self.follows_hole(number, sample) || queue.any(|(it, _)| self.follows_hole(number, *it))
    }

    /// Returns whether a standby may have a better sample, or one that belongs before this one.
    fn follows_hole(&self, number: usize, sample: Sample) -> bool {
        let (taken, target) = (&self.record.series[number].taken, self.target(number));
        let shortest = target.intervals[0].min(target.intervals[1]);
        let shortest = (shortest - if self.is_up(number) { 0 } else { target.unevenness }) as i64;
        let before =
            taken.range(..sample).rfind(|(it, way)| it.replica == self.replica && !way.is_made);
        sample.is_marker
            || taken.get(&sample).is_some_and(|it| it.kind == Kind::Down)
            || before.is_none_or(|(it, way)| {
                it.is_marker || !way.is_stored || way.is_in_doubt || sample.time - it.time > shortest * 3 / 2
                    // The former source may have that round.
                    || self.scraped(number, *it).min(it.time as u64) <= self.time.start
            })
    }

    /// Returns the periods in which standbys' samples kept being stored, of rounds in which the
    /// source was away.
    fn gap_fills(&self) -> Vec<Range<u64>> {
        let mut times = Vec::new();
        for (number, series) in self.record.series.iter().enumerate() {
            let up = number - number % SERIES_OF_TARGET;
            let up = if self.target(number).has_up() { &self.record.series[up] } else { series };
            let was_away = |time: i64| {
                let half = self.interval(number, time).shortest / 2;
                let [from, to] = [time - half, time + half].map(|time| Sample {
                    time,
                    replica: 0,
                    is_marker: false,
                });
                !up.taken.range(from..to).any(|(it, _)| it.replica == self.replica)
            };
            let fills =
                series.taken.iter().filter(|(it, way)| it.replica != self.replica && way.is_stored);
            let fills =
                fills.filter(|_| self.target(number).seat == self.plan.senders[self.replica].seat);
            times.extend(
                fills
                    .filter(|(it, _)| {
                        self.was_away_at(it.time) && was_away(it.time)
                            || self.has_lost_shard_at(it.time)
                    })
                    .filter_map(|(_, way)| way.delivered),
            );
        }
        times.sort_unstable();
        let mut periods = Vec::new();
        times.into_iter().for_each(|at| push_period(&mut periods, at.saturating_sub(GRACE)..at));
        periods
    }

    /// Returns, for each shard, the periods in which it still had a sample that the twin had dropped, and
    /// that had waited behind a 503 of ours.
    fn kept_backlogs(&self) -> Vec<Vec<Range<u64>>> {
        let mut shards = vec![Vec::new(); self.plan.senders[self.replica].shards];
        for (number, series) in self.record.series.iter().enumerate() {
            let shard = self.shard(number);
            let Some(refusals) = self.record.refusals.get(&(self.replica, shard)) else { continue };
            let own = series.dropped_by_twins.iter().filter(|it| it.0.replica == self.replica);
            shards[shard].extend(own.filter_map(|(sample, dropped)| {
                let scraped = self.scraped(number, *sample);
                let refused = refusals.get(refusals.partition_point(|at| *at < scraped))?;
                Some(*refused.max(dropped)..series.taken.get(sample)?.taken)
                    .filter(|it| !it.is_empty())
            }));
        }
        shards
    }

    /// Returns whether a time lies before the end of a fault that costs the source scrapes. A death
    /// also costs those that were not sent yet.
    fn was_away_at(&self, time: i64) -> bool {
        let is_away =
            |it: Fault| it == Fault::Dead(self.replica) || it == Fault::Frozen(self.replica);
        self.plan.faults.iter().any(|(during, it)| is_away(*it) && time <= during.end as i64)
    }

    fn has_lost_shard_at(&self, time: i64) -> bool {
        self.plan.has(Fault::LosingShard(self.replica), time as u64)
    }

    /// Returns how long the clock stood still. What costs only us time counts from `since`, when the
    /// source was last level with its twin. So does throttling, in which the twin drops requests.
    /// A `kept` backlog counts if its shard has delivered it by the time that this sample was `taken`.
    fn stopped(
        &self,
        since: u64,
        late: Range<u64>,
        fills: &[Range<u64>],
        (kept, taken): (&[Range<u64>], u64),
    ) -> u64 {
        let behind = since..late.end;
        let outages = self.plan.faults.iter().filter_map(|(time, fault)| match *fault {
            Fault::Throttling(_) | Fault::ThrottlingPart(_) => Some((time.clone(), behind.clone())),
            Fault::Failing | Fault::Mute | Fault::SeriesLimit => Some((time.clone(), late.clone())),
            Fault::Cut(it) | Fault::Frozen(it) if it == self.replica => {
                Some((time.clone(), late.clone()))
            }
            _ => None,
        });
        // A request hangs until its timeout, however soon the storage answers others again. The twin's
        // may have just missed the fault.
        let mute = self.plan.faults.iter().filter(|it| it.1 == Fault::Mute).map(|it| it.0.end);
        let hanging = mute.filter_map(|end| {
            let last = self.record.unanswered[self.replica].iter().find(|it| it.contains(&end))?;
            Some((end..last.end, behind.clone()))
        });
        let kept = kept.iter().filter(|it| it.end <= taken).map(|it| (it.clone(), behind.clone()));
        let outages = outages.chain(hanging).chain(kept);
        let stuck = self.record.stuck[self.replica].iter().map(|it| (it.clone(), behind.clone()));
        let without_fills = covered(outages.clone().chain(stuck.clone()));
        let with_fills = covered(
            outages.chain(stuck).chain(fills.iter().map(|it| (it.clone(), behind.clone()))),
        );
        let gaps = self.plan.faults.iter().filter(|it| {
            [Fault::Dead, Fault::Frozen, Fault::LosingShard]
                .map(|of| of(self.replica))
                .contains(&it.1)
        });
        with_fills.min(without_fills + self.plan.gap_wait * gaps.count() as u64)
    }

    /// Counts the faults that begin or end in this time or just before, and the term's own beginning.
    fn disturbances(&self, time: Range<u64>) -> u64 {
        let time = time.start.saturating_sub(GRACE)..time.end;
        let faults = self
            .plan
            .faults
            .iter()
            .filter(|(it, _)| time.contains(&it.start) || time.contains(&it.end));
        faults.count() as u64 + u64::from(time.contains(&self.time.start))
    }
}
