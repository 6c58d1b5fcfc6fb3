//! Finds out if a source's scrapes come on time, by the series with which its requests begin.
//!
//! A source with few targets may scrape them all within seconds, and is silent until the next round.
//! That pause is no hole, and neither is the step of its timestamps, if the series behind it comes as
//! long after its own last sample as ever.

use crate::base::time::{Millis, UnixMillis};

/// Series that are remembered. With more of them at the front of its requests, a source is never
/// silent for long.
const SERIES_MAX: usize = 32;

#[derive(Debug, Default)]
pub struct ScrapeRounds {
    series: Vec<SeriesRound>,
    /// The place that is used again next.
    next: usize,
}

#[derive(Clone, Copy, Debug)]
struct SeriesRound {
    series: u64,
    newest: UnixMillis,
    last_step: Millis,
    /// The usual step; 0 until it is known.
    interval: Millis,
}

impl ScrapeRounds {
    /// A request has come that begins with a sample of this series. Returns the series' interval if
    /// the sample has come in time: no scrape of it is missing.
    pub fn on_first(&mut self, series: u64, at: UnixMillis) -> Option<Millis> {
        // A series of the same scrape is behind the same hole, and may have taken that for its interval.
        let others = self.series.iter().filter(|round| round.newest != at);
        // A series that is not at the front each time seems to come less often than it does.
        let known = others.map(|round| round.interval).filter(|it| *it > Millis(0));
        let shortest = known.min();
        let Some(round) = self.series.iter_mut().find(|round| round.series == series) else {
            self.remember(series, at);
            return None;
        };
        // A request may be sent again.
        let step = u64::try_from(at.0 - round.newest.0).ok().filter(|step| *step > 0)?;
        let (before, last) = (round.interval, round.last_step.0);
        (round.newest, round.last_step) = (at, Millis(step));
        // A hole makes a step longer, and a new interval makes all of them so.
        let is_repeated = step.abs_diff(last) <= last / 4;
        if before == Millis(0) || is_repeated || step < before.0 {
            round.interval = Millis(step);
        }
        match shortest {
            Some(interval) => is_within_round(Millis(step), interval).then_some(interval),
            // In its second round a source has no interval yet, and a scrape may be missing. Then only a
            // pause that is shorter than the rest of the round can be told from a hole.
            None => Some(Millis(step * 2 / 5)),
        }
    }

    fn remember(&mut self, series: u64, at: UnixMillis) {
        let new = SeriesRound { series, newest: at, last_step: Millis(0), interval: Millis(0) };
        match self.series.len() < SERIES_MAX {
            true => self.series.push(new),
            false => self.series[self.next] = new,
        }
        self.next = (self.next + 1) % SERIES_MAX;
    }
}

/// True if a pause, or a step of the timestamps, may lie between two series of one round.
pub fn is_within_round(pause: Millis, interval: Millis) -> bool {
    pause.0 <= interval.0 + interval.0 / 4
}

#[cfg(test)]
mod tests {
    use super::*;

    fn on_first(rounds: &mut ScrapeRounds, series: u64, seconds: i64) -> Option<u64> {
        rounds.on_first(series, UnixMillis(seconds * 1000)).map(|interval| interval.0 / 1000)
    }

    #[test]
    fn a_series_is_in_time_from_its_second_sample_on() {
        let mut rounds = ScrapeRounds::default();
        for (series, seconds, interval) in [
            (1, 0, None),
            (2, 5, None),
            (1, 60, Some(24)),
            (2, 65, Some(60)),
            (1, 120, Some(60)),
            (1, 120, None),
            (2, 125, Some(60)),
            // A scrape is missing.
            (1, 240, None),
            (1, 300, Some(60)),
        ] {
            assert_eq!(on_first(&mut rounds, series, seconds), interval, "{series} at {seconds}");
        }
    }

    #[test]
    fn the_shards_of_one_scrape_do_not_make_a_hole_an_interval_for_each_other() {
        let mut rounds = ScrapeRounds::default();
        assert_eq!([1, 2].map(|series| on_first(&mut rounds, series, 0)), [None, None]);
        assert_eq!([1, 2].map(|series| on_first(&mut rounds, series, 15)), [Some(6), Some(6)]);
    }

    #[test]
    fn a_new_interval_is_known_when_it_has_come_twice() {
        let mut rounds = ScrapeRounds::default();
        let all = [0, 15, 30, 90, 150, 210].map(|seconds| on_first(&mut rounds, 1, seconds));
        assert_eq!(all, [None, Some(6), Some(15), None, None, Some(60)]);
    }

    #[test]
    fn no_more_series_are_remembered_than_it_takes() {
        let mut rounds = ScrapeRounds::default();
        for round in 0..3 {
            for series in 0..1000 {
                assert_eq!(on_first(&mut rounds, series, round * 60), None);
            }
        }
        assert_eq!(rounds.series.len(), SERIES_MAX);
    }
}
