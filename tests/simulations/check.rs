//! Checks of a run whose faults have stopped.

use std::collections::BTreeSet;

use highlander::base::limits::SENDER_BATCH_WAIT_MAX;
use highlander::election::source::SourceId;

use crate::endpoint::{Endpoint, Series, Stored};
use crate::sender::{Point, REPLICAS_MAX};

/// The longest delay of a request between its scrape and the proxy, in milliseconds.
const DELAY_MAX: i64 = 1_200;

/// A standby with less memory than this may be refused for long, and fall behind.
const PLENTY_BYTES: usize = 50_000;
/// A sample that its source had to keep for so long was refused again and again.
const REFUSED_MIN: i64 = 5_000;

/// A sample whose source got a 2xx, and when that was decided.
#[derive(Clone, Copy, Debug)]
pub struct Acknowledged {
    pub point: Point,
    pub decided: u64,
}

/// A broken promise.
pub struct Violation {
    pub text: String,
    /// A sample that could have filled a gap.
    pub missing: Option<Acknowledged>,
}

impl From<String> for Violation {
    fn from(text: String) -> Violation {
        Violation { text, missing: None }
    }
}

impl From<Violation> for String {
    fn from(violation: Violation) -> String {
        violation.text
    }
}

/// Settings and events of a run that the checks look at. Times are in milliseconds.
pub struct Record<'r> {
    /// Begin and end of each series.
    pub series: &'r [(u64, u64)],
    /// Pause between two scrapes.
    pub interval: u64,
    pub end: u64,
    /// The longest delay of a slow scrape's sample.
    pub slow_max: u64,
    /// The longest time that a sample waits at its source.
    pub wait_max: u64,
    /// Time by which the promoted source is behind in the end: it sends one request after the other.
    pub backlog: u64,
    pub hold_bytes_max: usize,
    pub endpoint: &'r Endpoint,
    pub acknowledged: &'r [Acknowledged],
    /// Spans in which each replica did not run, or did not reach the proxy.
    pub absent: &'r [Vec<(u64, u64)>],
    pub changes_max: usize,
    /// The replica that is promoted in the end.
    pub promoted: Option<usize>,
    pub changed: u64,
    /// The last delivery of which no copy was kept. If the source dies before the low mark has come
    /// as far, nobody can say which samples before it are missing.
    pub thin: i64,
    /// Spans in which a source was promoted whose clock is behind. Until that has come as far as the
    /// data, nothing of it is newer, so the samples of others are not covered in time.
    pub behind: &'r [(i64, i64)],
    /// Begin and source of each promotion.
    pub terms: &'r [(u64, Option<SourceId>)],
}

impl Record<'_> {
    /// See [`HandoverRecord::is_covered`].
    pub fn check_covered(&self) -> Result<(), Violation> {
        let is_taken = |number: &usize| Some(*number) != self.endpoint.refused;
        for number in (0..self.series.len()).filter(is_taken) {
            let series = self.endpoint.series.get(&number);
            match series {
                Some(series) => self.is_covered(number, series)?,
                None if self.behind.is_empty() => {
                    return Err(format!("series {number} never arrived").into());
                }
                None => {}
            }
        }
        Ok(())
    }

    pub fn check_whole(&self) -> Result<(), Violation> {
        for (number, series) in &self.endpoint.series {
            // A short series may have been there while the endpoint wanted nothing.
            if !series.stored.is_empty() || series.rejected.is_empty() {
                self.is_whole(*number, series)?;
            }
        }
        Ok(())
    }

    /// Everything acknowledged is stored, or a sample of another replica at most one interval away
    /// is. Rejected samples were not wanted by the endpoint. Samples acknowledged when the endpoint
    /// already had newer ones of their series could not be stored by anybody: they are no broken
    /// promise but a gap, see below.
    ///
    /// A clock that is ahead is no excuse: the true times of samples are compared. One that is
    /// behind can't be told from samples that always come late, so their timestamps count too: after
    /// another source it is silent until its clock has come as far. That costs only its own samples.
    fn is_covered(&self, number: usize, series: &Series) -> Result<(), Violation> {
        let interval = self.interval as i64;
        let all = series.stored.iter().map(|stored| stored.at);
        let stamps: BTreeSet<i64> = all.chain(series.rejected.iter().copied()).collect();
        let true_time = |at: i64| self.endpoint.true_time(at);
        let mut true_times: Vec<i64> = stamps.iter().map(|at| true_time(*at)).collect();
        true_times.sort_unstable();
        let near = |at: i64| at - interval..=at + interval;
        let is_near = |at: i64| {
            let next = true_times.partition_point(|it| *it < true_time(at) - interval);
            true_times.get(next).is_some_and(|it| *it <= true_time(at) + interval)
                || stamps.range(near(at)).any(|at| !self.endpoint.is_ahead(*at))
        };
        let of_series = |it: &&Acknowledged| {
            it.point.series == number
                && !self.is_behind(it.point)
                && !is_near(it.point.at)
                && it.point.at > self.thin
        };
        for Acknowledged { point, decided } in self.acknowledged.iter().filter(of_series) {
            let newer = series.stored.iter().find(|stored| {
                true_time(stored.at) > true_time(point.at)
                    || stored.at > point.at && !self.endpoint.is_ahead(stored.at)
            });
            let is_late = newer.is_some_and(|newer| newer.when <= *decided);
            // A newer one may have overtaken it.
            let is_last = newer.is_none() || self.endpoint.overtakes.contains(&true);
            let is_young = is_last && point.at > self.end as i64 - self.under_way_max();
            if !is_late && !is_young {
                return Err(Violation {
                    missing: Some(Acknowledged { point: *point, decided: *decided }),
                    text: format!(
                        "P2: {point:?} of {} was acknowledged at {decided} and is not covered: {:?}",
                        point.replica(),
                        around(series, point.at)
                    ),
                });
            }
        }
        Ok(())
    }

    /// No series has a gap that a replica which was there all the time could have filled. None has
    /// more samples than one replica, apart from one more at each change of its replica.
    fn is_whole(&self, number: usize, series: &Series) -> Result<(), Violation> {
        let interval = self.interval as i64;
        let slow = self.slow_max.min(self.interval) as i64;
        // One replica ends, and the next begins in the scrape round after that: within one and a half
        // intervals. The sample with the longest delay may come too late for that.
        let wide = interval * 3 / 2 + DELAY_MAX + slow + self.wait_max as i64;
        let times: BTreeSet<i64> = series.stored.iter().map(|stored| stored.at).collect();
        let true_time = |at: i64| self.endpoint.true_time(at);
        let gap = |pair: &&[Stored]| {
            let (from, to) = (pair[0].at, pair[1].at);
            (to - from).min(true_time(to) - true_time(from))
        };
        let mut stored = series.stored.clone();
        if self.endpoint.clock_ms != [0; REPLICAS_MAX] {
            // A source whose clock is ahead repeats some time, with its own gaps.
            stored.sort_by_key(|stored| true_time(stored.at));
        }
        if self.endpoint.overtakes.contains(&true) {
            stored.sort_by_key(|stored| true_time(stored.at));
            self.is_unbroken(number, series, &stored)?;
        }
        for pair in stored.windows(2).filter(|pair| gap(pair) > wide) {
            self.is_nobodys(number, series, pair)?;
        }
        let (from, to) = self.series[number];
        let (first, last) = (times.first(), times.last());
        let (first, last) = first.zip(last).ok_or("nothing is stored".to_owned())?;
        let expected = ((last - first) / interval) as usize + 1;
        // With a clock that is off, a change repeats samples by their true time or their timestamps.
        let clock_ms = self.endpoint.clock_ms.map(i64::unsigned_abs).into_iter().max();
        let repeated = match clock_ms.unwrap_or_default() {
            0 => 0,
            clock_ms => (clock_ms + SENDER_BATCH_WAIT_MAX.0).div_ceil(self.interval) as usize,
        };
        let (found, changes_max) = (times.len(), self.changes_max * (1 + repeated));
        if found > expected + changes_max + usize::from(to != u64::MAX) {
            return Err(format!(
                "series {number}: {found} samples, at most {expected}+{changes_max}"
            )
            .into());
        }
        let last = times.iter().chain(&series.rejected).map(|at| true_time(*at)).max();
        let last = last.unwrap_or_default();
        let age_min = (self.under_way_max() as u64).max(4 * self.interval);
        let has_ended = (last as u64) < to.min(self.end).saturating_sub((to - from).min(age_min));
        if has_ended && self.behind.is_empty() {
            return Err(format!("series {number} ended at {last}").into());
        }
        let replica = series.stored.last().map(Stored::replica);
        let is_settled = (self.changed as i64) < self.end as i64 - 2 * self.under_way_max();
        let may_lag = self.behind.last().is_some_and(|(_, to)| *to >= self.end as i64);
        if to == u64::MAX && is_settled && replica != self.promoted && !may_lag {
            return Err(format!(
                "series {number} is {replica:?}'s in the end, and {:?} is promoted",
                self.promoted
            )
            .into());
        }
        Ok(())
    }

    /// The sample is of a source whose clock is behind, or came while one was promoted.
    fn is_behind(&self, point: Point) -> bool {
        let at = self.endpoint.true_time(point.at);
        self.endpoint.clock_ms[point.replica()] < 0
            || self.behind.iter().any(|(from, to)| *from <= at && at <= *to)
    }

    /// Between two samples of a replica whose requests overtake each other, none is missing: only a
    /// newer one of another replica is a reason to drop it, or the replica's end as the promoted one.
    /// The endpoint may have rejected what another replica had sent at that time.
    /// `stored` is in the order of time.
    fn is_unbroken(
        &self,
        number: usize,
        series: &Series,
        stored: &[Stored],
    ) -> Result<(), Violation> {
        let is_known = |at: i64| series.times.contains(&at) || series.rejected.contains(&at);
        let all = self.acknowledged.iter().filter(|it| it.point.series == number);
        for Acknowledged { point, decided } in all.filter(|it| !is_known(it.point.at)) {
            let replica = point.replica();
            let true_time = |at: i64| self.endpoint.true_time(at);
            let place = stored.partition_point(|it| true_time(it.at) < true_time(point.at));
            let around = stored.get(place.saturating_sub(1)..=place).unwrap_or_default();
            let is_own = around.len() == 2 && around.iter().all(|it| it.replica() == replica);
            // Another one whose clock is off may have sent samples with timestamps of that time.
            let is_covered_by_stamp = around.len() == 2
                && stored.iter().any(|it| {
                    it.replica() != replica && (around[0].at..around[1].at).contains(&it.at)
                });
            let is_rejected = around.len() == 2 && {
                let (from, to) = (true_time(around[0].at), true_time(around[1].at));
                series.rejected.iter().any(|at| (from..to).contains(&true_time(*at)))
            };
            let is_covered =
                stored[place..].iter().any(|it| it.replica() != replica && it.when <= *decided);
            let is_replaced = self.terms.iter().any(|(begin, source)| {
                let span = true_time(point.at)..=*decided as i64;
                span.contains(&(*begin as i64)) && *source != Some(SourceId(replica as u64))
            });
            if self.endpoint.overtakes[replica]
                && is_own
                && !is_covered_by_stamp
                && !is_covered
                && !is_replaced
                && !is_rejected
            {
                return Err(Violation {
                    missing: Some(Acknowledged { point: *point, decided: *decided }),
                    text: format!("{point:?} of {replica} is missing between {around:?}"),
                });
            }
        }
        Ok(())
    }

    /// Samples younger than this may still be under way when the run ends.
    fn under_way_max(&self) -> i64 {
        2 * self.interval as i64 + 4 * DELAY_MAX + (self.wait_max + self.backlog) as i64
    }

    /// A replica that ran and reached the proxy from before the gap until it was closed could have
    /// filled it.
    fn is_nobodys(&self, number: usize, series: &Series, pair: &[Stored]) -> Result<(), Violation> {
        let (from, to) = (pair[0].at, pair[1].at);
        let true_time = |at: i64| self.endpoint.true_time(at);
        if series
            .rejected
            .iter()
            .any(|at| (true_time(from)..true_time(to)).contains(&true_time(*at)))
        {
            return Ok(());
        }
        let missing = self.acknowledged.iter().find(|it| {
            let (point, at) = (it.point, true_time(it.point.at));
            let is_there = self.absent[point.replica()]
                .iter()
                .all(|(begin, end)| *begin > pair[1].when || (*end as i64) < true_time(from));
            // Samples that a source could not push, for lack of room, are still in its own queue.
            let is_scarce = self.hold_bytes_max < PLENTY_BYTES;
            let is_refused = is_scarce && it.decided as i64 >= at + REFUSED_MIN;
            let is_in_gap =
                point.series == number && true_time(from).max(self.thin) < at && at < true_time(to);
            is_in_gap && is_there && !is_refused && !self.is_behind(point)
        });
        match missing {
            None => Ok(()),
            Some(missing) => Err(Violation {
                missing: Some(*missing),
                text: format!(
                    "a gap of {} ms in series {number} from {pair:?}, {missing:?} of {} was there",
                    to - from,
                    missing.point.replica()
                ),
            }),
        }
    }

    /// Prints the stored samples, for a trace.
    pub fn print(&self) {
        for (number, series) in &self.endpoint.series {
            let all: Vec<_> = series.stored.iter().map(|it| (it.at, it.replica())).collect();
            println!("{number}: {all:?}");
        }
    }
}

fn around(series: &Series, at: i64) -> Vec<Stored> {
    let place = series.stored.partition_point(|stored| stored.at < at);
    let end = (place + 1).min(series.stored.len());
    series.stored[place.saturating_sub(1)..end].to_vec()
}
