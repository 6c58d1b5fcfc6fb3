//! Each source's scrape history for one target, derived from `up`.
//!
//! A source's good scrapes are kept as *stretches*: runs in which no scrape is missing. A healthy
//! source has a single stretch, so the log covers a backlog of hours as easily as the last round.
//!
//! Series without an `up` have a log too, in which each value counts as a good scrape.

use crate::ledger::state::intervals::{Interval, IntervalEstimator};
use crate::ledger::state::link::SeriesIndex;
use crate::ledger::state::series::Stamp;
use crate::ledger::state::sources::{BATCH_WAIT_MS, Slot};
use crate::wire::remote_write::samples::Kind;

/// The most runs of successful scrapes that are kept per source and target. Beyond this, the oldest
/// run is evicted, and its scrapes count as missed.
const STRETCHES_MAX: usize = 16;
/// The number of latest scrapes whose exact times are kept. The remote-write shard of a series is
/// seldom more scrapes than this away from the shard of its `up`.
const RECENT_MAX: usize = 4;
/// Assumed while an interval is unknown: Prometheus' default.
pub const DEFAULT_INTERVAL_MS: i64 = 60_000;

/// Whether a source has scraped a target successfully in a given round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// `resumed` is the first good scrape after the source's last gap, if it has had one.
    Scraped {
        resumed: Option<i64>,
    },
    Missed,
    /// Not known until this source sends a later `up`, or passes this time.
    Unknown(Slot, i64),
}

/// Parameters for asking whether a better source has scraped the round of a standby's sample.
#[derive(Clone, Copy, Debug)]
pub struct PresenceQuery {
    pub sample: Stamp,
    pub better: Slot,
    /// The better source's next sample of the series. It may come before the `up` of its scrape.
    pub next: Option<Stamp>,
    /// The newest stored sample of the series.
    pub stored: Option<Stamp>,
    /// Whether a good scrape shortly before the sample counts for its round.
    pub may_be_covered: bool,
    /// The series' interval, used if the target's is unknown.
    pub interval: Option<Interval>,
}

/// A *stretch*: an unbroken run of successful scrapes, given by the times of its first and last.
#[derive(Clone, Copy, Debug)]
pub struct GoodScrapeSpan {
    pub first: i64,
    pub last: i64,
}

/// The scrape history of one `up` series, with a log for each source.
#[derive(Debug)]
pub struct Scrapes {
    /// The `up` series. [`SeriesIndex::NONE`] for series without an `up`.
    pub up: SeriesIndex,
    pub estimator: IntervalEstimator,
    /// The minute of the last scrape, wrapping.
    pub minute: u8,
    logs: Vec<ScrapeLog>,
}

/// The scrapes of one source.
#[derive(Debug)]
pub struct ScrapeLog {
    pub source: Slot,
    /// The first scrape since the source has discovered the target, good or not.
    pub began: i64,
    /// The unbroken runs of successful scrapes, oldest first.
    stretches: Vec<GoodScrapeSpan>,
    /// The times and results of the latest scrapes, newest first.
    recent: [(i64, Kind); RECENT_MAX],
}

impl Scrapes {
    pub fn new(up: SeriesIndex) -> Scrapes {
        Scrapes { up, estimator: IntervalEstimator::default(), minute: 0, logs: Vec::new() }
    }

    pub fn interval(&self) -> Option<Interval> {
        self.estimator.interval().unpack()
    }

    pub fn interval_ms_or_default(&self) -> i64 {
        self.interval().map_or(DEFAULT_INTERVAL_MS, |it| it.ms)
    }

    pub fn log(&self, source: Slot) -> Option<&ScrapeLog> {
        self.logs.iter().find(|it| it.source == source)
    }

    pub fn logs(&self) -> impl Iterator<Item = &ScrapeLog> {
        self.logs.iter()
    }

    /// Drops the logs of unknown sources, since replicas may get a new name at each restart.
    /// Returns how many logs are left.
    pub fn keep_logs(&mut self, is_known: impl Fn(Slot) -> bool) -> usize {
        self.logs.retain(|it| is_known(it.source));
        self.logs.len()
    }

    /// Records a scrape, given its series' `estimator`. Returns whether it is a failure or a stale
    /// marker that ends a stretch.
    pub fn on_scrape(
        &mut self,
        source: Slot,
        (time, kind): (i64, Kind),
        estimator: IntervalEstimator,
    ) -> bool {
        if estimator.interval().unpack().is_some() {
            self.estimator = estimator;
        }
        let interval = self.interval();
        if let Some(log) = self.logs.iter_mut().find(|it| it.source == source) {
            if time > log.newest().0 {
                return log.push(time, kind, interval);
            } else if let Some(interval) = interval.filter(|_| kind == Kind::Value) {
                log.insert_out_of_order(time, interval);
            }
            return false;
        }
        let recent = [(time, Kind::StaleMarker); RECENT_MAX];
        let mut log = ScrapeLog { source, began: time, stretches: Vec::new(), recent };
        log.push(time, kind, interval);
        log.recent = [(time, kind); RECENT_MAX];
        self.logs.reserve_exact(1);
        self.logs.push(log);
        false
    }

    /// Returns whether a better source has successfully scraped the round of a sample.
    pub fn presence(&self, question: PresenceQuery) -> Presence {
        let (own, interval) =
            (self.log(question.sample.source()), self.interval().or(question.interval));
        let (time, age_max) = (question.sample.time(), interval.map_or(0, |it| 2 * it.gap));
        // A target's first scrape may contain samples with older timestamps of their own.
        let time = own
            .filter(|it| it.is_first_discovery())
            .map(|it| it.began)
            .filter(|it| (time..=time + age_max).contains(it))
            .unwrap_or(time);
        // Only the first round waits where the better source lacks the target, or each sample of an
        // agent's share of the targets would be some 20 s late.
        let is_taken_over =
            question.stored.is_some_and(|it| it.is_value_of(question.sample.source()));
        let Some(log) = self.log(question.better) else {
            return match is_taken_over {
                true => Presence::Missed,
                false => Presence::Unknown(question.better, time + interval.map_or(0, |it| it.ms)),
            };
        };
        // No source has scraped twice yet, so both are in their first round.
        let Some(interval) = interval else {
            return log.stretch_where(|_| true).unwrap_or(Presence::Missed);
        };
        let covered = match question.may_be_covered {
            true => question.interval.unwrap_or(interval).half().min(interval.half()),
            false => 0,
        };
        if let Some(found) = log.stretch_where(|it| (it.first..=it.last + covered).contains(&time))
        {
            return found;
        }
        let is_open =
            question.stored.is_some_and(|it| !it.is_marker() && it.source() != question.better);
        // Two sources discover a target at the same moment, and scrape it up to a round apart.
        // If the better source's first scrape fails, the standby's `up` takes its round, and so must
        // the rest of that scrape.
        let is_replaced = log.began - time <= interval.half()
            && log.stretches.iter().all(|it| it.first != log.began);
        if !is_open && !is_replaced && (log.began - interval.ms..log.began).contains(&time) {
            return Presence::Scraped { resumed: None };
        }
        let (newest, kind) = log.newest();
        let last = log.stretches.last().map(|it| it.last).filter(|last| *last < time);
        let is_next = |next: i64| {
            question.sample.time() <= next && last.is_some_and(|it| next <= it + interval.gap)
        };
        let in_last = || log.stretch_where(|it| Some(it.last) == last).unwrap_or(Presence::Missed);
        // A scrape loop that has ended writes its markers two rounds after its last scrape.
        let known_at = time + 2 * interval.ms;
        // A series comes in order, so nothing is on its way from before the better source's first value.
        let has_begun_later =
            question.stored.is_none() && question.next.is_some_and(|it| !it.is_marker());
        match kind {
            Kind::Value
                if question.next.is_some_and(|it| !it.is_marker() && is_next(it.time())) =>
            {
                in_last()
            }
            // The better source has dropped the target. The standby's last round counts only if the
            // standby keeps scraping the target.
            Kind::StaleMarker if is_next(newest) => {
                match own.map(|it| (it.newest(), it.last_good_scrape_time())) {
                    Some(((_, Kind::StaleMarker), good)) if good <= Some(newest) => in_last(),
                    Some(((scrape, _), _)) if scrape > newest => Presence::Missed,
                    Some(_) | None => Presence::Unknown(question.sample.source(), known_at),
                }
            }
            // Without an `up`, nothing shows that the better source has missed the round. Its sample
            // may still be on its way in another request, so wait one interval.
            _ if self.up == SeriesIndex::NONE && !is_taken_over && !has_begun_later => {
                Presence::Unknown(question.better, time + interval.ms)
            }
            _ if time <= newest => Presence::Missed,
            Kind::Down | Kind::StaleMarker
                if time + interval.half() < newest + interval.soonest() =>
            {
                Presence::Missed
            }
            _ if is_taken_over && time > newest + 2 * interval.ms => Presence::Missed,
            _ => Presence::Unknown(question.better, known_at),
        }
    }

    /// Returns whether a stale marker comes from a good scrape, when no recent scrape has exactly
    /// its timestamp.
    pub fn presence_at(&self, marker: Stamp, series: IntervalEstimator) -> Presence {
        let (source, time) = (marker.source(), marker.time());
        let Some(log) = self.log(source) else { return Presence::Missed };
        let interval = self.interval().or(series.interval().unpack());
        let (jitter, gap) = interval.map_or((0, 0), |it| (it.ms - it.soonest(), it.gap));
        // Without an `up`, only a value with the same timestamp proves a good scrape, and any shard
        // may still deliver one.
        if self.up == SeriesIndex::NONE && log.remembers(time) {
            return Presence::Unknown(source, time);
        }
        // A rule may end a series at any time. Only when the next scrape is due could the marker
        // come from a failed scrape.
        let is_rule = self.up != SeriesIndex::NONE && !series.is_scraped();
        let after = interval.filter(|_| is_rule).map_or(1, Interval::soonest);
        let found = log.stretch_where(|it| (it.first..it.last + after).contains(&time));
        let (newest, kind) = log.newest();
        let is_open = time > newest + if kind == Kind::Value { 0 } else { jitter };
        found.unwrap_or(if is_open {
            Presence::Unknown(source, time + gap)
        } else {
            Presence::Missed
        })
    }

    /// Returns whether a source has missed no scrape between two times. `None`: it has had no good
    /// scrape since `from`.
    pub fn is_whole(&self, source: Slot, [from, to]: [i64; 2], interval: Interval) -> Option<bool> {
        let (log, interval) = (self.log(source)?, self.interval().unwrap_or(interval));
        log.last_good_scrape_time().filter(|last| *last >= from - interval.gap)?;
        Some(log.stretches.iter().any(|it| {
            // The last `up` may still wait in another shard.
            let is_open = log.newest() == (it.last, Kind::Value);
            it.first <= from
                && to <= it.last + if is_open { interval.gap + BATCH_WAIT_MS } else { 0 }
        }))
    }
}

impl ScrapeLog {
    /// Appends a scrape. Returns whether it is a failure or stale marker that follows a good
    /// scrape.
    fn push(&mut self, time: i64, kind: Kind, interval: Option<Interval>) -> bool {
        let (before, kind_before) = self.newest();
        self.recent.rotate_right(1);
        self.recent[0] = (time, kind);
        // A reload just before a target is dropped makes Prometheus send two markers.
        if kind_before == Kind::StaleMarker && kind != Kind::StaleMarker {
            self.began = time;
        }
        let is_next = interval.is_none_or(|it| time - before <= it.gap);
        let goes_on = kind_before == Kind::Value && is_next;
        match self.stretches.last_mut() {
            _ if kind != Kind::Value => {}
            Some(stretch) if goes_on => stretch.last = time,
            Some(_) | None => {
                self.stretches.drain(..self.stretches.len().saturating_sub(STRETCHES_MAX - 1));
                self.stretches.reserve_exact(1);
                self.stretches.push(GoodScrapeSpan { first: time, last: time });
            }
        }
        kind != Kind::Value && kind_before == Kind::Value
    }

    /// Records a good scrape that arrives after a later one, through another shard or request.
    fn insert_out_of_order(&mut self, time: i64, interval: Interval) {
        if let Some(place) =
            self.recent.iter().position(|it| it.0 <= time).filter(|it| self.recent[*it].0 < time)
        {
            self.recent[place..].rotate_right(1);
            self.recent[place] = (time, Kind::Value);
        }
        let Some(place) = self.stretches.iter().rposition(|it| it.first <= time) else { return };
        let (last, next) = (self.stretches[place].last, self.stretches.get(place + 1).copied());
        if let Some(next) = next.filter(|_| (last + 1..=last + interval.gap).contains(&time)) {
            let joins = next.first <= time + interval.gap;
            self.stretches[place].last =
                if joins { self.stretches.remove(place + 1).last } else { time };
        }
    }

    pub fn newest(&self) -> (i64, Kind) {
        self.recent[0]
    }

    /// Returns the time of the last scrape, good or failed.
    pub fn last_scrape_time(&self) -> i64 {
        self.recent.iter().find(|it| it.1 != Kind::StaleMarker).map_or(self.began, |it| it.0)
    }

    /// Returns false once the source has dropped the target and discovered it again.
    fn is_first_discovery(&self) -> bool {
        self.stretches.first().is_none_or(|it| it.first >= self.began)
    }

    pub fn last_stretch(&self) -> Option<GoodScrapeSpan> {
        self.stretches.last().copied()
    }

    pub fn last_good_scrape_time(&self) -> Option<i64> {
        self.last_stretch().map(|it| it.last)
    }

    /// Returns the last run of successful scrapes that had begun by this time.
    pub fn stretch_up_to(&self, time: i64) -> Option<GoodScrapeSpan> {
        self.stretches.iter().rfind(|it| it.first <= time).copied()
    }

    /// Returns the end of [`ScrapeLog::stretch_up_to`], which may lie after this time.
    pub fn last_good_up_to(&self, time: i64) -> Option<i64> {
        self.stretch_up_to(time).map(|it| it.last)
    }

    /// Returns `Scraped` if any run of successful scrapes satisfies `is_meant`.
    fn stretch_where(&self, is_meant: impl Fn(GoodScrapeSpan) -> bool) -> Option<Presence> {
        let place = self.stretches.iter().rposition(|it| is_meant(*it))?;
        Some(Presence::Scraped { resumed: (place > 0).then(|| self.stretches[place].first) })
    }

    /// Returns the kind of the recent scrape that has exactly this time.
    pub fn scrape_at(&self, time: i64) -> Option<Kind> {
        self.recent.iter().find(|it| it.0 == time).map(|it| it.1)
    }

    /// Returns whether this is the time of one of the source's scrapes. Those before the recent ones
    /// are known by their rhythm, which a scraper keeps within a hundredth of its interval.
    pub fn has_scrape_at(&self, time: i64, interval: Option<Interval>) -> bool {
        let is_in_rhythm = |(stretch, Interval { ms, .. }): (GoodScrapeSpan, Interval)| {
            let slack = ms / 100;
            time <= stretch.last && (stretch.last - time + slack) % ms.max(1) <= 2 * slack
        };
        self.scrape_at(time).is_some()
            || self.stretch_up_to(time).zip(interval).is_some_and(is_in_rhythm)
    }

    /// Returns the time of the last recent scrape in this range that was good.
    pub fn good_scrape_in(&self, times: std::ops::Range<i64>) -> Option<i64> {
        self.recent.iter().find(|it| it.1 == Kind::Value && times.contains(&it.0)).map(|it| it.0)
    }

    /// Returns whether a scrape at this time would be among the recent ones.
    pub fn remembers(&self, time: i64) -> bool {
        (self.recent[RECENT_MAX - 1].0..=self.newest().0).contains(&time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::state::intervals::Timing;

    const A: Slot = Slot(0);
    const INTERVAL: Interval = Interval { ms: 10_000, gap: 15_000 };

    /// `a` has scraped every ten seconds, and well at these.
    fn good_at(seconds: impl IntoIterator<Item = i64>) -> Scrapes {
        let (mut scrapes, mut estimator) =
            (Scrapes::new(SeriesIndex::NONE), IntervalEstimator::default());
        estimator.on_distance(INTERVAL.ms, Timing::default());
        seconds
            .into_iter()
            .for_each(|it| _ = scrapes.on_scrape(A, (1000 * it, Kind::Value), estimator));
        scrapes
    }

    #[test]
    fn a_standby_that_has_taken_a_target_over_does_not_wait_in_each_round() {
        let (scrapes, standby) = (good_at([0, 10]), Slot(1));
        let of = |second: i64| Stamp::new(1000 * second, standby, Kind::Value);
        for better in [A, Slot(2)] {
            let (sample, stored, interval) = (of(54), Some(of(44)), Some(INTERVAL));
            let question = PresenceQuery {
                sample,
                better,
                next: None,
                stored,
                may_be_covered: true,
                interval,
            };
            assert_eq!(scrapes.presence(question), Presence::Missed);
        }
    }

    #[test]
    fn without_an_up_a_later_first_value_of_a_series_shows_that_a_round_is_not_on_its_way() {
        let scrapes = good_at([0, 10, 50]);
        let presence = |next| {
            scrapes.presence(PresenceQuery {
                sample: Stamp::new(43_000, Slot(1), Kind::Value),
                better: A,
                next,
                stored: None,
                may_be_covered: true,
                interval: Some(INTERVAL),
            })
        };
        assert_eq!(presence(None), Presence::Unknown(A, 53_000));
        assert_eq!(presence(Some(Stamp::new(50_000, A, Kind::Value))), Presence::Missed);
    }

    #[test]
    fn a_scrape_that_a_later_one_has_overtaken_closes_its_hole() {
        let is_whole =
            |seconds: &[i64]| good_at(seconds.to_vec()).is_whole(A, [0, 30_000], INTERVAL);
        assert_eq!([is_whole(&[0, 10, 30]), is_whole(&[0, 10, 30, 20])], [Some(false), Some(true)]);
    }
}
