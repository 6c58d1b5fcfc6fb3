//! Shortens the window of large groups to what a failover [needs](crate::handover::needed_window).
//!
//! A survey reads all that the promoted source sends, and a slow target that is added later is not known until the
//! next one. So all this is done only where it saves much memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::limits::{SURVEY_LOOK_EVERY, SURVEYED_GROUP_BYTES_MIN, SURVEYED_GROUPS_MAX};
use crate::base::time::Millis;
use crate::election::delivery_marks::KeptKind;
use crate::election::group_state::{GroupRegistry, GroupState};
use crate::election::group_view::NodeRole;
use crate::election::source::{GroupId, SourceId};
use crate::handover::interval_survey::ScrapeIntervals;
use crate::handover::memory::HandoverMemory;
use crate::handover::needed_window::NeededWindow;
use crate::runtime::log::Log;
use crate::runtime::process;
use crate::wire::remote_write::encoding::Decoder;
use crate::wire::remote_write::series_labels::{Label, NewestPoint, each_series};
use crate::wire::remote_write::write_request::WriteRequest;

pub struct WindowLearner {
    groups: Arc<GroupRegistry>,
    memory: Arc<HandoverMemory>,
    log: Log,
    decoder: Decoder,
    /// By group and promoted source.
    windows: BTreeMap<(GroupId, SourceId), NeededWindow>,
    /// Groups whose window has not grown back yet, with the time at which it was last shortened.
    shortened: BTreeMap<GroupId, (Millis, ScrapeIntervals)>,
    hold_window: Millis,
    looked: Millis,
}

impl WindowLearner {
    pub fn new(groups: Arc<GroupRegistry>, memory: Arc<HandoverMemory>, log: Log) -> WindowLearner {
        WindowLearner {
            groups,
            memory,
            log,
            decoder: Decoder::default(),
            windows: BTreeMap::new(),
            shortened: BTreeMap::new(),
            hold_window: Millis(0),
            looked: Millis(0),
        }
    }

    /// The interval of all series, if too little may be kept to tell it from their samples.
    pub fn common_interval(&self, group: GroupId) -> Option<Millis> {
        self.shortened.get(&group)?.1.common()
    }

    pub fn on_request(
        &mut self,
        group: GroupId,
        source: SourceId,
        request: &WriteRequest,
        decoded_bytes_max: usize,
    ) {
        let Some(survey) = self.windows.get_mut(&(group, source)).and_then(NeededWindow::survey)
        else {
            return;
        };
        let on_series = |labels: &[Label<'_>], newest: Option<NewestPoint>| {
            newest.into_iter().for_each(|newest| survey.on_series(labels, newest));
        };
        let message = request.message(&mut self.decoder, decoded_bytes_max);
        if message.and_then(|it| each_series(request.protocol(), &it, on_series)).is_err() {
            survey.on_missed();
        }
    }

    /// Publishes the window of each group. To be called often: most calls do nothing.
    pub fn on_look(&mut self, hold_window: Millis, now: Millis) {
        if now.since(self.looked) < SURVEY_LOOK_EVERY {
            return;
        }
        self.looked = now;
        self.shortened.retain(|_, (at, _)| now.since(*at) < hold_window);
        let is_much_taken = self.memory.taken() >= self.memory.budget() / 4;
        if !is_much_taken && self.windows.is_empty() {
            return;
        }
        let mut known = std::mem::take(&mut self.windows);
        if std::mem::replace(&mut self.hold_window, hold_window) != hold_window {
            known.clear();
        }
        let mut surveys = known.values_mut().filter_map(NeededWindow::survey).count();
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
            if surveys < SURVEYED_GROUPS_MAX && window.begin_survey(now) {
                surveys += 1;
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
        if group.marks.take_passed_survey()
            && let Some(survey) = window.survey()
        {
            survey.on_missed();
        }
        let (was_known, was_surveyed) = (window.intervals().is_some(), window.survey().is_some());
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
