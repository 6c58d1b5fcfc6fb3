//! Shortens the window of large groups to what a failover [needs](crate::handover::needed_window).
//!
//! A survey reads all that the promoted source sends, and a slow target that is added later is not known until the
//! next one. So all this is done only where it saves much memory.
//!
//! A survey that misses a request is worth nothing. So surveys begin one by one while the thread keeps up, and the
//! youngest gives way when it does not.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::limits::{
    SURVEY_BACKLOG_LONG, SURVEY_BACKLOG_SHORT, SURVEY_LOOK_EVERY, SURVEYED_GROUP_BYTES_MIN,
    SURVEYED_GROUPS_MAX,
};
use crate::base::time::Millis;
use crate::election::delivery_marks::KeptKind;
use crate::election::group_state::{GroupRegistry, GroupState};
use crate::election::group_view::NodeRole;
use crate::election::source::{GroupId, SourceId};
use crate::handover::interval_survey::{IntervalSurvey, ScrapeIntervals};
use crate::handover::memory::HandoverMemory;
use crate::handover::needed_window::NeededWindow;
use crate::runtime::log::Log;
use crate::runtime::process;

pub struct WindowLearner {
    groups: Arc<GroupRegistry>,
    memory: Arc<HandoverMemory>,
    log: Log,
    /// By group and promoted source.
    windows: BTreeMap<(GroupId, SourceId), NeededWindow>,
    /// Groups whose window has not grown back yet, with the time at which it was last shortened.
    shortened: BTreeMap<GroupId, (Millis, ScrapeIntervals)>,
    hold_window: Millis,
    looked: Millis,
    /// The fewest requests that have waited to be read since the last look.
    backlog: Option<usize>,
}

impl WindowLearner {
    pub fn new(groups: Arc<GroupRegistry>, memory: Arc<HandoverMemory>, log: Log) -> WindowLearner {
        WindowLearner {
            groups,
            memory,
            log,
            windows: BTreeMap::new(),
            shortened: BTreeMap::new(),
            hold_window: Millis(0),
            looked: Millis(0),
            backlog: None,
        }
    }

    /// The interval of all series, if too little may be kept to tell it from their samples.
    pub fn common_interval(&self, group: GroupId) -> Option<Millis> {
        self.shortened.get(&group)?.1.common()
    }

    /// The survey under way, for the series of a source.
    pub fn survey(&mut self, group: GroupId, source: SourceId) -> Option<&mut IntervalSurvey> {
        self.windows.get_mut(&(group, source))?.survey()
    }

    /// So many requests wait to be read.
    pub fn on_backlog(&mut self, requests: usize) {
        self.backlog = Some(self.backlog.map_or(requests, |fewest| fewest.min(requests)));
    }

    /// Publishes the window of each group. To be called often: most calls do nothing.
    pub fn on_look(&mut self, hold_window: Millis, now: Millis) {
        if now.since(self.looked) < SURVEY_LOOK_EVERY {
            return;
        }
        self.looked = now;
        let backlog = self.backlog.take().unwrap_or(0);
        self.shortened.retain(|_, (at, _)| now.since(*at) < hold_window);
        let is_much_taken = self.memory.taken() >= self.memory.budget() / 4;
        if !is_much_taken && self.windows.is_empty() {
            return;
        }
        let mut known = std::mem::take(&mut self.windows);
        if std::mem::replace(&mut self.hold_window, hold_window) != hold_window {
            known.clear();
        }
        let surveys = known.values().filter_map(NeededWindow::survey_began).count();
        if surveys > 1
            && backlog >= SURVEY_BACKLOG_LONG
            && let Some(youngest) = known.values_mut().max_by_key(|it| it.survey_began())
        {
            youngest.put_off_survey();
        }
        let mut may_begin =
            surveys == 0 || surveys < SURVEYED_GROUPS_MAX && backlog < SURVEY_BACKLOG_SHORT;
        let large_bytes = SURVEYED_GROUP_BYTES_MIN.min(self.memory.budget() / 16);
        for group in self.groups.all().values() {
            let is_worth_it =
                is_much_taken && group.marks.kept(KeptKind::Held).bytes >= large_bytes;
            let window = promoted_of_replicas(group).and_then(|source| {
                let key = (group.id, source);
                Some((key, known.remove(&key).or_else(|| is_worth_it.then(NeededWindow::default))?))
            });
            let Some((key, mut window)) = window else {
                group.marks.set_needed_window(None, false);
                continue;
            };
            self.advance(group, &mut window, now);
            if may_begin && window.begin_survey(now) {
                may_begin = false;
                process::stop_huge_pages();
            }
            let intervals = window.intervals().filter(|_| is_much_taken);
            group.marks.set_needed_window(
                intervals.map(ScrapeIntervals::window),
                window.survey().is_some(),
            );
            self.shortened.extend(intervals.map(|it| (group.id, (now, it))));
            self.windows.insert(key, window);
        }
    }

    /// Looks at one group, and logs the news.
    fn advance(&self, group: &GroupState, window: &mut NeededWindow, now: Millis) {
        let (was_known, was_surveyed) = (window.intervals().is_some(), window.survey().is_some());
        let has_missed = group.marks.take_passed_survey() && was_surveyed;
        if has_missed {
            window.give_up(now);
        }
        let sources = group.sources();
        window.on_look(
            sources.all.iter().map(|it| (it.id, it.body_bytes())),
            self.hold_window,
            now,
        );
        let whole = |why| format!("requests are kept for all of --hold-window: {why}");
        let news = match window.intervals() {
            Some(it) if !was_known => format!(
                "requests need to be kept for {} only: the slowest series comes every {}",
                it.window(),
                it.longest
            ),
            None if has_missed => whole("there was no time to read all series"),
            None if was_known => whole("a rate or an interval has changed"),
            None if was_surveyed && window.survey().is_none() => {
                whole("some series are slow or irregular, or not all could be read")
            }
            Some(_) | None => return,
        };
        let group = String::from_utf8_lossy(&group.name.group);
        self.log.info(&format!("{news} (group '{}')", group.escape_debug()));
    }
}

/// The source that this node has promoted, if it has standbys and all of their series.
fn promoted_of_replicas(group: &GroupState) -> Option<SourceId> {
    let (view, sources) = (group.view(), group.sources());
    let promoted =
        view.promoted.filter(|_| view.role == NodeRole::Leader && sources.all.len() > 1)?;
    let source = sources.all.iter().find(|it| it.id == promoted.source)?;
    (!source.lacks_series() && !source.may_lack_series()).then_some(source.id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::{HOLD_WINDOW, SURVEYED_REQUESTS_MAX};
    use crate::election::delivery_marks::KeptExtent;
    use crate::election::group_view::Event;
    use crate::election::source::{GroupName, SourceName, Weight};
    use crate::handover::memory::MemoryShare;
    use crate::runtime::log::{Format, Level};
    use crate::wire::remote_write::hashed_series::HashedSeries;
    use crate::wire::remote_write::series_labels::NewestPoint;

    /// The minute in which the windows of ten large pairs are known. Each sends 50 requests a second, and
    /// `readable` tells how many the thread can read in each second.
    fn minute_of_short_windows(readable: fn(u64) -> usize) -> Option<u64> {
        let (groups, memory) =
            (Arc::new(GroupRegistry::new(1, 100)), Arc::new(HandoverMemory::new(1024)));
        let share = MemoryShare::new(memory.clone());
        share.change(0, 512);
        let pair = |number: u8| {
            let name = GroupName { group: [number].into(), ..GroupName::default() };
            let [(group, promoted), _] = [b"a", b"b"].map(|source| {
                let source = SourceName::Named((*source).into());
                groups
                    .attach(&name, &source, Weight(0), ([10, 0, 0, 1], 1).into())
                    .expect("there is room")
            });
            group.on_event(Event::Heard(promoted.heard()), Millis(0));
            group.marks.set_kept(0, KeptKind::Held, KeptExtent { bytes: 64, since: None });
            (group, promoted.id)
        };
        let pairs: Vec<_> = (0..10).map(pair).collect();
        let log = Log::start(Level::Error, Format::Text).expect("a thread");
        let (mut learner, mut backlog) = (WindowLearner::new(groups, memory, log), 0_usize);
        let known = (1..3_600).find(|second: &u64| {
            for (group, source) in &pairs {
                let Some(survey) = learner.survey(group.id, *source) else { continue };
                let point = NewestPoint { at_ms: *second as i64 * 1_000, is_stale: false };
                survey.on_series(&HashedSeries::of(&[]), point);
                match backlog < SURVEYED_REQUESTS_MAX {
                    true => backlog += 50,
                    false => group.marks.on_passed_survey(),
                }
            }
            backlog = backlog.saturating_sub(readable(*second));
            learner.on_backlog(backlog);
            learner.on_look(HOLD_WINDOW, Millis(second * 1_000));
            pairs.iter().all(|(group, _)| group.marks.needed_window().is_some())
        });
        known.map(|second| second / 60)
    }

    #[test]
    fn as_many_groups_are_surveyed_at_a_time_as_can_be_read() {
        assert_eq!(minute_of_short_windows(|_| 1_000), Some(2));
        assert_eq!(minute_of_short_windows(|_| 160), Some(8));
    }

    #[test]
    fn a_survey_for_which_there_was_no_time_is_repeated_after_ten_minutes() {
        assert_eq!(minute_of_short_windows(|second| if second < 60 { 0 } else { 1_000 }), Some(12));
    }
}
