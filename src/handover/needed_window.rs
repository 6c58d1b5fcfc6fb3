//! The part of `--hold-window` that a failover of one group needs.
//!
//! The last delivered sample of each series must be known, and the standby's next one held: that is one scrape
//! interval. It holds while all sources go on as they did. A promoted source that loses targets is found out only
//! after a minute and more, but it sends less from the next round on: then the whole window is kept.

use std::collections::{BTreeMap, VecDeque};

use crate::base::limits::{
    HOLD_WINDOW_MIN, LOW_MARK_SPAN_MIN, SENDER_BATCH_WAIT_MAX, SURVEYED_EVERY, SURVEYED_EVERY_MIN,
};
use crate::base::time::Millis;
use crate::election::source::SourceId;
use crate::handover::interval_survey::{IntervalSurvey, ScrapeIntervals};

/// A rate may differ for so long: the scrape of a large target falls into some spans twice.
const UNSTEADY_MAX: Millis = Millis(3_000);

impl ScrapeIntervals {
    /// The interval, if all series have the same.
    pub fn common(self) -> Option<Millis> {
        (self.longest.since(self.shortest).0 <= self.shortest.0 / 4).then_some(self.shortest)
    }

    /// A hand-over skips the scrape round that was delivered last. Where intervals differ, it takes two samples of
    /// a series to know how long that is.
    pub fn window(self) -> Millis {
        let longest = self.longest.0;
        let window = match self.common() {
            // Lost targets send one round of stale markers. Then a third of them shows within a third of a round. The low
            // mark is old enough for the looks that it takes.
            Some(_) => longest
                .saturating_add(Millis(longest / 3).since(LOW_MARK_SPAN_MIN.since(UNSTEADY_MAX)).0),
            None => longest.saturating_mul(2),
        };
        Millis(window.saturating_add(self.delay.0)).max(HOLD_WINDOW_MIN)
    }
}

/// To be made anew for each promoted source.
#[derive(Debug, Default)]
pub struct NeededWindow {
    /// With its begin.
    survey: Option<(Millis, IntervalSurvey)>,
    surveyed: Option<Millis>,
    intervals: Option<ScrapeIntervals>,
    /// A rate has changed, or the last survey was given up.
    is_due_soon: bool,
    steady_at: Millis,
    /// Bytes that each source had sent at each look, the newest first.
    sent: BTreeMap<SourceId, VecDeque<(Millis, u64)>>,
}

impl NeededWindow {
    /// `None`: the whole window is needed, for all that is known.
    pub fn intervals(&self) -> Option<ScrapeIntervals> {
        self.intervals
    }

    /// The survey under way, for the series of the promoted source.
    pub fn survey(&mut self) -> Option<&mut IntervalSurvey> {
        self.survey.as_mut().map(|(_, survey)| survey)
    }

    /// Takes in the bytes that each source has sent so far. To be called about once a second.
    pub fn on_look(
        &mut self,
        sent: impl Iterator<Item = (SourceId, u64)>,
        hold_window: Millis,
        now: Millis,
    ) {
        let mut before = std::mem::take(&mut self.sent);
        for (source, bytes) in sent {
            let mut looks = before.remove(&source).unwrap_or_default();
            looks.push_front((now, bytes));
            looks.truncate(looks.partition_point(|(at, _)| now.since(*at) <= hold_window));
            self.sent.insert(source, looks);
        }
        self.advance_survey(hold_window, now);
        let is_steady =
            |it: ScrapeIntervals| self.sent.values().all(|looks| is_steady(looks, it.longest));
        if self.intervals.is_none_or(is_steady) {
            self.steady_at = now;
        } else if now.since(self.steady_at) >= UNSTEADY_MAX {
            self.give_up(now);
        }
    }

    /// Keeps the whole window until the next survey, which comes soon.
    pub fn give_up(&mut self, now: Millis) {
        (self.intervals, self.survey, self.surveyed) = (None, None, Some(now));
        self.is_due_soon = true;
    }

    pub fn survey_began(&self) -> Option<Millis> {
        self.survey.as_ref().map(|(began, _)| *began)
    }

    /// Drops the survey under way. It stays due.
    pub fn put_off_survey(&mut self) {
        self.survey = None;
    }

    /// True if a survey was due, and has begun.
    pub fn begin_survey(&mut self, now: Millis) -> bool {
        let pause = if self.is_due_soon { SURVEYED_EVERY_MIN } else { SURVEYED_EVERY };
        let is_due = self.survey.is_none() && self.surveyed.is_none_or(|at| now.since(at) >= pause);
        if is_due {
            self.survey = Some((now, IntervalSurvey::default()));
        }
        is_due
    }

    fn advance_survey(&mut self, hold_window: Millis, now: Millis) {
        let Some((began, survey)) = &mut self.survey else { return };
        // By then each series has come for which the whole window would do.
        let length = now.since(*began);
        if length < hold_window {
            return;
        }
        survey.close();
        let (intervals, half) = (survey.intervals(), Millis(hold_window.0 / 2));
        if intervals.is_some() || length >= hold_window.after(half) {
            // A change of a rate shows only between two rounds within the window.
            self.intervals = intervals.filter(|it| it.longest < half && it.window() < hold_window);
            (self.survey, self.surveyed, self.is_due_soon) = (None, Some(now), false);
        }
    }
}

/// True if a source has sent as much in the last scrape round as it usually does, give or take a tenth.
fn is_steady(looks: &VecDeque<(Millis, u64)>, interval: Millis) -> bool {
    let span = interval.max(SENDER_BATCH_WAIT_MAX);
    let Some(mut end) = looks.front().copied() else { return true };
    let mut rates = looks.iter().filter_map(|&(at, bytes)| {
        let (until, sent) =
            (end.0.since(at) >= span).then(|| std::mem::replace(&mut end, (at, bytes)))?;
        Some(sent.saturating_sub(bytes) * 1000 / until.since(at).0)
    });
    let (last, mut earlier) = (rates.next().unwrap_or(0), rates.collect::<Vec<u64>>());
    earlier.sort_unstable();
    earlier.get(earlier.len() / 2).is_none_or(|usual| usual.abs_diff(last) <= usual / 10)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::HOLD_WINDOW;
    use crate::wire::remote_write::hashed_series::HashedSeries;
    use crate::wire::remote_write::series_labels::NewestPoint;

    /// Each second at which the window changes, with its new length. The functions give the interval of the only
    /// series, and the bytes of each second.
    fn changes(interval: fn(u64) -> u64, rate: fn(u64) -> u64) -> Vec<(u64, u64)> {
        let (mut needed, mut sent, mut changes) = (NeededWindow::default(), 0, Vec::new());
        for second in 0..4000 {
            sent += rate(second);
            needed.on_look([(SourceId(1), sent)].into_iter(), HOLD_WINDOW, Millis(second * 1000));
            needed.begin_survey(Millis(second * 1000));
            if let Some(survey) = needed.survey().filter(|_| second % interval(second) == 0) {
                survey.on_series(
                    &HashedSeries::of(&[]),
                    NewestPoint { at_ms: second as i64 * 1000, is_stale: false },
                );
            }
            changes.push((
                second,
                needed.intervals().map_or(HOLD_WINDOW, ScrapeIntervals::window).0 / 1000,
            ));
        }
        changes.dedup_by_key(|(_, window)| *window);
        changes
    }

    #[test]
    fn the_interval_is_known_after_a_whole_window_and_is_surveyed_again_each_hour() {
        let interval = |second| if second < 1000 { 15 } else { 30 };
        assert_eq!(changes(interval, |_| 100), [(0, 120), (120, 17), (3840, 37)]);
        assert_eq!(changes(|_| 300, |_| 100), [(0, 120)]);
    }

    #[test]
    fn the_whole_window_is_kept_as_soon_as_a_source_sends_a_fifth_less() {
        let rate = |second| if second < 1000 { 100 } else { 80 };
        assert_eq!(changes(|_| 15, rate), [(0, 120), (120, 17), (1009, 120), (1729, 17)]);
    }

    #[test]
    fn unequal_intervals_and_delays_lengthen_the_window() {
        for (ms, window) in [
            ([15_000, 15_010, 300], 17_313),
            ([15_000, 30_000, 5_000], 65_000),
            ([1, u64::MAX, 7], u64::MAX),
        ] {
            let [shortest, longest, delay] = ms.map(Millis);
            assert_eq!(ScrapeIntervals { shortest, longest, delay }.window(), Millis(window));
        }
    }

    #[test]
    fn a_large_target_whose_scrapes_come_a_little_early_or_late_is_no_change() {
        let rate = |second| if [0, 16].contains(&(second % 30)) { 900 } else { 100 };
        assert_eq!(changes(|_| 15, rate), [(0, 120), (120, 17)]);
    }
}
