//! The scrape intervals of a source, from the timestamps of its samples.
//!
//! A table of all series would take much of the memory that this is to save. An interval belongs to a target or
//! to a rule, so one series of each target is watched, and one of each metric in each job.

use std::collections::HashMap;

use crate::base::limits::SURVEYED_SERIES_MAX;
use crate::base::time::Millis;
use crate::wire::remote_write::hashed_series::HashedSeries;
use crate::wire::remote_write::series_labels::NewestPoint;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrapeIntervals {
    pub shortest: Millis,
    pub longest: Millis,
    /// The longest time by which a series has come after the others, as rules with an offset do.
    pub delay: Millis,
}

#[derive(Debug, Default)]
pub struct IntervalSurvey {
    /// By metric, and by target.
    watched: HashMap<u64, SurveyedSeries>,
    newest_ms: i64,
    is_closed: bool,
    has_missed_series: bool,
}

#[derive(Debug)]
struct SurveyedSeries {
    series: u64,
    newest_ms: i64,
    /// The shortest and the longest.
    steps_ms: Option<(u64, u64)>,
    delay_ms: u64,
    has_ended: bool,
}

impl IntervalSurvey {
    pub fn on_series(&mut self, series: &HashedSeries<'_>, point: NewestPoint) {
        let (metric, target) = (series.job ^ series.name, !series.job ^ series.instance);
        self.newest_ms = self.newest_ms.max(point.at_ms);
        let delay_ms = self.newest_ms.abs_diff(point.at_ms);
        for key in [metric, target] {
            let is_full = self.watched.len() >= SURVEYED_SERIES_MAX;
            match self.watched.get_mut(&key).filter(|it| !it.has_ended || it.steps_ms.is_some()) {
                Some(it) if it.series == series.sum => it.on_point(point, delay_ms),
                Some(_) => {}
                None if self.is_closed || point.is_stale => {}
                None if is_full => self.has_missed_series = true,
                None => {
                    let new = SurveyedSeries {
                        series: series.sum,
                        newest_ms: point.at_ms,
                        steps_ms: None,
                        delay_ms,
                        has_ended: false,
                    };
                    self.watched.insert(key, new);
                }
            }
        }
    }

    /// A request was passed over, or can't be read.
    pub fn on_missed(&mut self) {
        self.has_missed_series = true;
    }

    /// Takes no further series: new ones come all the time.
    pub fn close(&mut self) {
        self.is_closed = true;
    }

    /// `None` until each series has come twice, or has ended.
    pub fn intervals(&self) -> Option<ScrapeIntervals> {
        let (mut shortest, mut longest, mut delay) = (u64::MAX, 0, 0);
        for series in self.watched.values().filter(|it| !it.has_ended || it.steps_ms.is_some()) {
            let (least, most) = series.steps_ms?;
            (shortest, longest, delay) =
                (shortest.min(least), longest.max(most), delay.max(series.delay_ms));
        }
        let [shortest, longest, delay] = [shortest, longest, delay].map(Millis);
        (shortest <= longest && !self.has_missed_series).then_some(ScrapeIntervals {
            shortest,
            longest,
            delay,
        })
    }
}

impl SurveyedSeries {
    fn on_point(&mut self, point: NewestPoint, delay_ms: u64) {
        self.has_ended |= point.is_stale;
        // A request may come twice.
        if self.has_ended || point.at_ms <= self.newest_ms {
            return;
        }
        let step = point.at_ms.abs_diff(std::mem::replace(&mut self.newest_ms, point.at_ms));
        let (least, most) = self.steps_ms.unwrap_or((step, step));
        self.steps_ms = Some((least.min(step), most.max(step)));
        self.delay_ms = self.delay_ms.max(delay_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn send(survey: &mut IntervalSurvey, [name, instance]: [&str; 2], second: i64, is_stale: bool) {
        let labels = [(&b"__name__"[..], name.as_bytes()), (b"instance", instance.as_bytes())];
        survey
            .on_series(&HashedSeries::of(&labels), NewestPoint { at_ms: second * 1000, is_stale });
    }

    /// Two minutes of a target that is scraped every 15 s, and of what `more` sends in each second.
    fn seconds(more: impl Fn(&mut IntervalSurvey, i64)) -> Option<[u64; 3]> {
        let mut survey = IntervalSurvey::default();
        for second in 600..720 {
            if second % 15 == 0 {
                send(&mut survey, ["up", "a"], second, false);
            }
            more(&mut survey, second);
        }
        survey.intervals().map(|it| [it.shortest, it.longest, it.delay].map(|it| it.0 / 1000))
    }

    #[test]
    fn one_slow_target_or_rule_is_found_with_its_delay() {
        for (series, every, delay, expected) in [
            (["up", "a"], 15, 0, Some([15, 15, 0])),
            (["up", "b"], 45, 0, Some([15, 45, 0])),
            (["rule:up", "a"], 30, 60, Some([15, 30, 60])),
            (["up", "b"], 300, 0, None),
        ] {
            let found = seconds(|survey, second| {
                if second % every == 0 {
                    send(survey, series, second - delay, false);
                }
            });
            assert_eq!(found, expected, "{series:?} {every}");
        }
    }

    #[test]
    fn series_that_end_or_begin_late_are_not_waited_for() {
        let found = seconds(|survey, second| match second {
            610 | 611 => send(survey, ["up", "b"], second, second == 611),
            700 => survey.close(),
            710 => send(survey, ["up", "c"], second, false),
            _ => {}
        });
        assert_eq!(found, Some([15, 15, 0]));
    }

    #[test]
    fn nothing_is_known_if_series_were_missed() {
        assert_eq!(seconds(|survey, _| survey.on_missed()), None);
        let too_many = seconds(|survey, second| {
            for target in (0..SURVEYED_SERIES_MAX).take_while(|_| second < 602) {
                send(survey, ["up", &target.to_string()], second, false);
            }
        });
        assert_eq!(too_many, None);
    }
}
