//! Turns repeated findings into incidents, and is the only place that decides when one has ended.
//!
//! A state ends with the first look that does not find it. An event, such as a rejected request,
//! ends when it has not happened for [`QUIET`]. If it then comes back, the same incident opens
//! again, and stays open over pauses of that length.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;

use crate::base::fairness::evenly;
use crate::base::time::{Millis, UnixMillis};
use crate::incidents::finding::{Finding, GroupLabels, Key, Timing};
use crate::incidents::kind::{Kind, Severity};

/// More than twice the longest pause between Prometheus' retries.
pub const QUIET: Millis = Millis(12_000);
/// The longest pause of something that recurs: two of the longest usual scrape intervals.
const PAUSE_MAX: Millis = Millis(120_000);
/// Two times of an event that differ by less are the same: they are computed from an age.
const JITTER: Millis = Millis(500);
/// A state that returns once is two restarts. From this occurrence on it is flapping.
const STATE_RECURS_FROM: u32 = 3;
/// Limit on ended incidents. If one cause hits each group of a full node, all can still recur.
const ENDED_MAX: usize = 2_000;
/// A changed headline is logged at most so often.
const RELOG_AFTER: Millis = Millis(60_000);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incident {
    /// The latest finding, with the severity that applies now. After the end it has its worst.
    pub finding: Finding,
    pub start: UnixMillis,
    pub end: Option<UnixMillis>,
    /// When it last was the case.
    pub last: UnixMillis,
    /// The number of times that it has begun.
    pub times: u32,
    /// The last look has not found it. It is open because it may come back.
    pub is_pausing: bool,
    /// Its latest long pause, and when that ended.
    pause: Option<(Millis, UnixMillis)>,
    /// When and how it last stood in the log. `None` for a suspicion.
    told: Option<(UnixMillis, Severity, &'static str)>,
}

/// A line for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct News {
    pub severity: Severity,
    pub line: String,
}

#[derive(Debug, Default)]
pub struct Tracker {
    open: BTreeMap<Key, Incident>,
    /// The latest first.
    ended: VecDeque<Incident>,
}

impl Tracker {
    /// Takes all findings of one look, and returns what has begun, changed or ended.
    pub fn observe(&mut self, findings: Vec<Finding>, now: UnixMillis) -> Vec<News> {
        let (mut before, mut news) = (std::mem::take(&mut self.open), Vec::new());
        for finding in findings {
            let at = match finding.timing {
                Timing::Event { at } => at.min(now),
                Timing::State { .. } | Timing::Suspicion { .. } => now,
            };
            if self.open.contains_key(&finding.key) || between(at, now) >= QUIET {
                continue;
            }
            let known = before.remove(&finding.key).or_else(|| self.reopen(&finding.key, at));
            let mut incident = known.unwrap_or_else(|| {
                let earlier = before.values().chain(&self.ended);
                Incident::new(finding.clone(), end_of_other_cause(&finding.key, earlier), at)
            });
            incident.on_found(finding, at, now);
            let was_told = incident.told.is_some();
            news.extend(incident.news(now));
            if !was_told && incident.told.is_some() && incident.times > 1 {
                let (key, start) = (&incident.finding.key, incident.start);
                self.ended.retain(|it| (&it.finding.key, it.start) != (key, start));
            }
            self.open.insert(incident.finding.key.clone(), incident);
        }
        for (key, mut incident) in before.into_iter().filter(|it| it.1.told.is_some()) {
            // The clock may have been set back.
            incident.last = incident.last.min(now);
            if between(incident.last, now) < incident.quiet_time(now) {
                self.open.insert(key, Incident { is_pausing: true, ..incident });
                continue;
            }
            if incident.finding.is_in_hindsight {
                continue;
            }
            let confirmed = incident.finding.unconfirmed_since.take();
            incident.last = confirmed.map_or(incident.last, |it| it.max(incident.start));
            incident.end = Some(incident.last);
            incident.finding.severity = incident.told.map_or(Severity::Note, |it| it.1);
            news.push(News { severity: Severity::Well, line: incident.last_line() });
            self.ended.push_front(incident);
        }
        if self.ended.len() > ENDED_MAX {
            self.ended = evenly(self.ended.drain(..), ENDED_MAX, Incident::history).into();
        }
        news
    }

    /// Returns the open incidents, the most severe first.
    pub fn open(&self) -> Vec<&Incident> {
        let mut all = Vec::from_iter(self.open.values().filter(|it| it.told.is_some()));
        all.sort_by_key(|it| std::cmp::Reverse(it.finding.severity));
        all
    }

    /// Returns some ended incidents, the latest first. Many of one kind push no others out.
    pub fn ended(&self, most: usize) -> Vec<&Incident> {
        evenly(&self.ended, most, |it| it.history())
    }

    /// Ends the incidents that an operator has dealt with at the next look, even if they recur.
    pub fn dismiss(&mut self, is_meant: impl Fn(&Key) -> bool) {
        for incident in self.open.values_mut().filter(|it| is_meant(&it.finding.key)) {
            (incident.pause, incident.finding.timing) = (None, Timing::State { grace: Millis(0) });
        }
    }

    /// Drops the open incidents that the next leaders of some groups continue. They have not ended.
    pub fn hand_over(&mut self, is_given_up: impl Fn(&GroupLabels) -> bool) {
        self.open.retain(|_, it| !it.finding.led_group.as_ref().is_some_and(&is_given_up));
    }

    /// Continues a recent incident. That stays among the ended ones while its return is only suspected.
    fn reopen(&self, key: &Key, at: UnixMillis) -> Option<Incident> {
        let mut recent =
            self.ended.iter().take_while(|it| between(it.last, at) <= PAUSE_MAX.times(3));
        let ended =
            recent.find(|it| it.finding.key == *key && between(it.last, at) <= PAUSE_MAX)?.clone();
        let pause = Some((between(ended.last, at), at));
        Some(Incident { end: None, times: ended.times + 1, told: None, pause, ..ended })
    }
}

impl Incident {
    fn new(finding: Finding, earliest: Option<UnixMillis>, at: UnixMillis) -> Incident {
        let start = finding.since.max(finding.since.and(earliest)).map_or(at, |it| it.min(at));
        let (is_pausing, pause, told) = (false, None, None);
        Incident { finding, start, end: None, last: at, times: 1, is_pausing, pause, told }
    }

    fn on_found(&mut self, mut finding: Finding, at: UnixMillis, now: UnixMillis) {
        let pause = between(self.last, at);
        if pause >= QUIET && self.told.is_some() && self.is_recurring(now) {
            // Short and long pauses may alternate, as for two targets with one scrape interval.
            let is_kept = |(known, ended): &(Millis, UnixMillis)| {
                pause.times(3) < known.times(2) && between(*ended, at) < known.times(2)
            };
            self.pause = self.pause.filter(is_kept).or(Some((pause, at)));
            self.times += 1;
        }
        if pause >= JITTER {
            self.last = at;
        }
        if matches!(finding.timing, Timing::State { grace } if self.lasted(now) < grace) {
            finding.severity = Severity::Note;
        }
        (self.finding, self.is_pausing) = (finding, false);
    }

    /// Names the history that it belongs to. Each storage and node has its own, and notes stay apart.
    fn history(&self) -> (Kind, bool, Option<String>) {
        let Finding { key, severity, .. } = &self.finding;
        (key.kind, *severity > Severity::Note, key.group.is_none().then(|| key.name.clone()))
    }

    /// Returns when its present occurrence began, if that is not the first.
    pub fn recurred_at(&self) -> Option<UnixMillis> {
        self.pause.map(|(pause, at)| self.finding.since.unwrap_or(at).clamp(at.before(pause), at))
    }

    /// Returns the length of its present occurrence.
    fn lasted(&self, now: UnixMillis) -> Millis {
        between(self.pause.map_or(self.start, |it| it.1), now)
    }

    /// Returns whether it is kept open because it has come back before.
    pub fn is_recurring(&self, now: UnixMillis) -> bool {
        let is_event = matches!(self.finding.timing, Timing::Event { .. });
        // A pause says nothing about an incident that has gone on steadily since.
        self.pause.is_some_and(|(pause, at)| between(at, now) < pause.times(3))
            && (is_event || self.times >= STATE_RECURS_FROM)
    }

    /// Returns for how long it stays open after it last was the case.
    fn quiet_time(&self, now: UnixMillis) -> Millis {
        let pause = self.pause.filter(|_| self.is_recurring(now)).map_or(0, |it| it.0.0);
        let least = if matches!(self.finding.timing, Timing::Event { .. }) { QUIET.0 } else { 0 };
        Millis(least.max(pause * 3 / 2))
    }

    fn news(&mut self, now: UnixMillis) -> Option<News> {
        let Finding { severity, predicate, timing, .. } = self.finding;
        let word = match self.told {
            None if matches!(timing, Timing::Suspicion { after } if self.lasted(now) < after) => {
                None
            }
            None if self.times > 1 => Some("incident again"),
            None => Some("incident"),
            Some((_, before, _)) if severity > before => Some("incident worsens"),
            Some((at, _, before)) if before != predicate && between(at, now) >= RELOG_AFTER => {
                Some("incident changes")
            }
            Some(_) => None,
        }?;
        let worsens = self.told.is_some_and(|it| severity > it.1);
        let worst = self.told.map_or(severity, |it| it.1.max(severity));
        self.told = Some((now, worst, predicate));
        let mut finding = self.finding.clone();
        if worsens {
            // Often nothing else has changed.
            let age = in_seconds(between(self.start, now));
            finding.text += &format!(" ({})", extent(self.times, age));
        }
        Some(News { severity, line: format!("{word}: {}", finding.line()) })
    }

    fn last_line(&self) -> String {
        let lasted = in_seconds(between(self.start, self.last));
        let extent = match (self.times, lasted) {
            (1, Millis(0)) => String::new(),
            (times, _) => format!(" {}", extent(times, lasted)),
        };
        format!("resolved: {}{extent}", self.finding.past_title())
    }
}

/// Returns when the same thing was last unwell for another cause. A request may have waited through both.
fn end_of_other_cause<'i>(
    key: &Key,
    earlier: impl Iterator<Item = &'i Incident>,
) -> Option<UnixMillis> {
    (!key.cause.is_empty()).then_some(())?;
    let is_other = |Key { kind, name, cause, .. }: &Key| {
        (*kind, name) == (key.kind, &key.name) && *cause != key.cause
    };
    earlier.filter(|it| is_other(&it.finding.key)).map(|it| it.last).max()
}

/// Says how long an incident has lasted. One that has begun several times was not there throughout.
pub fn extent(times: u32, age: impl Display) -> String {
    if times > 1 { format!("{times} times in {age}") } else { format!("for {age}") }
}

fn in_seconds(span: Millis) -> Millis {
    Millis(span.0 / 1000 * 1000)
}

fn between(earlier: UnixMillis, later: UnixMillis) -> Millis {
    Millis(later.0.saturating_sub(earlier.0).max(0).unsigned_abs())
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    fn at(second: i64) -> UnixMillis {
        UnixMillis(1000 * second)
    }

    /// Looks once a second, and returns the log with the second of each line.
    fn play(seconds: Range<i64>, find: impl Fn(i64) -> Option<Finding>) -> Vec<String> {
        let (mut tracker, mut log) = (Tracker::default(), Vec::new());
        for second in seconds {
            let news = tracker.observe(Vec::from_iter(find(second)), at(second));
            log.extend(news.iter().map(|it| format!("{second} {}", it.line)));
        }
        log
    }

    fn down() -> Finding {
        Kind::LostStandby.found("b is down").of("replica", "b").remedy("Start it.")
    }

    fn rejected(times: &[i64], now: i64) -> Option<Finding> {
        let last = times.iter().rfind(|it| **it <= now)?;
        Some(Kind::SamplesLost.found("rejected").remedy("").happened(at(*last)))
    }

    #[test]
    fn a_state_has_one_line_for_its_start_and_one_for_its_end() {
        let log = play(0..200, |now| (10..=50).contains(&now).then(down));
        assert_eq!(
            log,
            ["10 incident: b is down. Start it.", "51 resolved: replica 'b' was down for 40s"]
        );
    }

    #[test]
    fn an_event_ends_within_15_seconds() {
        let log = play(0..200, |now| rejected(&[10, 15, 20], now));
        assert_eq!(log, ["10 incident: rejected", "32 resolved: samples were being lost for 10s"]);
    }

    #[test]
    fn an_event_of_each_minute_becomes_one_open_incident() {
        let log = play(0..900, |now| rejected(&[0, 60, 120, 180, 240, 300], now));
        let last = "390 resolved: samples were being lost 6 times in 5m0s";
        assert_eq!(log[2..], ["60 incident again: rejected", last]);
    }

    #[test]
    fn events_with_short_and_long_pauses_in_turn_become_one_open_incident() {
        for offsets in [&[0, 15][..], &[0, 13, 26], &[0, 20], &[0, 25], &[0, 45]] {
            let minutes = (0..10).flat_map(|minute| offsets.iter().map(move |it| 60 * minute + it));
            let times = Vec::from_iter(minutes);
            let log = play(0..540, |now| rejected(&times, now));
            let last = log.last().and_then(|it| it.split_once(" incident again"));
            assert!(last.is_some_and(|it| it.0.len() == 2), "{offsets:?}: {log:?}");
        }
    }

    #[test]
    fn an_early_pause_does_not_delay_the_end_of_a_steady_incident() {
        let times = Vec::from_iter([0].into_iter().chain((60..=400).step_by(5)));
        let log = play(0..900, |now| rejected(&times, now));
        assert!(log[3].starts_with("412 resolved"), "{log:?}");
    }

    #[test]
    fn a_second_restart_ends_at_once_and_a_crash_loop_stays_open() {
        let log = play(0..900, |now| (now < 400 && now % 50 < 10).then(down));
        let seconds = Vec::from_iter(log.iter().filter_map(|it| it.split(' ').next()));
        assert_eq!(seconds, ["0", "10", "50", "60", "100", "421"]);
    }

    #[test]
    fn a_state_that_has_returned_is_not_said_to_have_lasted_since_its_first_start() {
        let is_down = |now| !(10..100).contains(&now);
        let log = play(0..140, |now| is_down(now).then(|| down().fault_after(Millis(30_000))));
        assert_eq!(log[3], "130 incident worsens: b is down (2 times in 2m10s). Start it.");
    }

    #[test]
    fn an_incident_leaves_the_history_only_when_its_return_is_certain() {
        let timing = Timing::Suspicion { after: Millis(30_000) };
        for (until, times) in [(70, 1), (100, 2)] {
            let mut tracker = Tracker::default();
            for now in 0..200 {
                let is_found = now < 40 || (60..until).contains(&now);
                let found = is_found.then(|| Finding { timing, ..down() });
                tracker.observe(Vec::from_iter(found), at(now));
            }
            assert_eq!(Vec::from_iter(tracker.ended(9).iter().map(|it| it.times)), [times]);
        }
    }

    #[test]
    fn the_incidents_of_many_groups_push_no_storage_out_of_the_history() {
        let mut tracker = Tracker::default();
        let outages = ["s", "t"].map(|it| Kind::Endpoint.found("down").of("storage", it));
        let of_group = |it: usize| down().in_group(Some((String::new(), it.to_string())));
        let looks =
            [outages.into(), Vec::new(), (0..=ENDED_MAX).map(of_group).collect(), Vec::new()];
        for (second, findings) in (0..).zip(looks) {
            tracker.observe(findings, at(second));
        }
        let names = Vec::from_iter(tracker.ended(4).into_iter().map(|it| &*it.finding.key.name));
        assert_eq!((names, tracker.ended(usize::MAX).len()), (vec!["b", "b", "t", "s"], ENDED_MAX));
    }

    #[test]
    fn a_state_is_a_note_during_its_grace_and_a_suspicion_is_not_mentioned() {
        let log = play(0..60, |_| Some(down().fault_after(Millis(30_000))));
        assert!(log.len() == 2 && log[1].starts_with("30 incident worsens"), "{log:?}");
        let timing = Timing::Suspicion { after: Millis(30_000) };
        let suspected =
            |until| play(0..60, move |now| (now < until).then(|| Finding { timing, ..down() }));
        assert_eq!((suspected(30).len(), suspected(31).len()), (0, 2));
    }
}
