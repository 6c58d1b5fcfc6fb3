//! Searches passing requests for the series that an operator asks about.
//!
//! The ledger knows a series only by a hash of all its labels, while an operator typically knows
//! three of fifteen. Keeping all labels would take ten times the memory. So while a search is
//! active, each request is decoded once more and matched, and the series is found at its next
//! scrape.

use std::sync::Arc;

use arc_swap::ArcSwap;

use crate::base::limits::SERIES_SEARCH_MAX;
use crate::base::time::{Millis, UnixMillis};
use crate::election::group_state::GroupState;
use crate::election::source::GroupName;
use crate::election::source_state::SourceState;
use crate::runtime::copy_on_write::CopyOnWrite;
use crate::wire::remote_write::encoding::Decoder;
use crate::wire::remote_write::labels::{Label, LabelSet, each_series};
use crate::wire::remote_write::selector::Selector;
use crate::wire::remote_write::write_request::WriteRequest;

/// Concurrent searches. They share one pass over each request.
const SEARCHES_MAX: usize = 8;
/// A search ends once it has found this many series.
pub const FOUND_MAX: usize = 10;
/// Series with more label bytes than this are not kept.
const FOUND_BYTES_MAX: usize = 64 << 10;
/// A search ends if it is not polled for this long. The page and the terminal poll every second.
const ABANDONED_AFTER: Millis = Millis(5_000);

/// An operator's search for series: a selector, optionally limited to a tenant and a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    pub selector: Selector,
    /// The tenant to search in. `None`: any.
    pub tenant: Option<Box<[u8]>>,
    pub group: Option<Box<[u8]>>,
}

impl Question {
    pub fn matches_group(&self, GroupName { tenant, group }: &GroupName) -> bool {
        self.tenant.as_ref().is_none_or(|it| it == tenant)
            && self.group.as_ref().is_none_or(|it| it == group)
    }
}

/// A series, with the source and the time of the last sample that the search has seen.
#[derive(Clone, Debug)]
pub struct Found {
    pub group: GroupName,
    pub labels: LabelSet,
    pub source: String,
    pub time: UnixMillis,
}

#[derive(Debug)]
struct Search {
    question: Question,
    began: Millis,
    progress: CopyOnWrite<Progress>,
}

/// The series that a search has found so far, and when it was last polled.
#[derive(Clone, Debug)]
struct Progress {
    /// When the operator last polled the search.
    asked: Millis,
    found: Vec<Found>,
}

/// Operators' running searches for series, which are matched against passing requests.
#[derive(Debug, Default)]
pub struct Searches(ArcSwap<Vec<Arc<Search>>>);

impl Searches {
    /// Starts a search, or keeps it alive. Returns its results, and whether it is still running.
    /// `None`: there are too many searches.
    pub fn ask(&self, question: &Question, now: Millis) -> Option<(Vec<Found>, bool)> {
        self.forget_abandoned(now);
        self.0.rcu(|all| {
            let is_new = all.len() < SEARCHES_MAX && all.iter().all(|it| it.question != *question);
            let progress = CopyOnWrite::new(Progress { asked: now, found: Vec::new() });
            let new = is_new
                .then(|| Arc::new(Search { question: question.clone(), began: now, progress }));
            all.iter().cloned().chain(new).collect::<Vec<_>>()
        });
        let search = self.0.load().iter().find(|it| it.question == *question)?.clone();
        search.progress.update(|it| it.asked = now);
        let found = search.progress.load().found.clone();
        Some((found, search.is_active(now)))
    }

    /// Returns whether requests have to be passed to [`Searches::on_request`].
    #[inline]
    pub fn has_active_search(&self) -> bool {
        !self.0.load().is_empty()
    }

    #[cold]
    pub fn on_request(
        &self,
        (seat, source): (&GroupState, &SourceState),
        request: &WriteRequest,
        decoded_bytes_max: usize,
        now: Millis,
    ) {
        self.forget_abandoned(now);
        let (all, group) = (self.0.load(), seat.parent_group.as_ref().unwrap_or(&seat.name));
        let active: Vec<_> =
            all.iter().filter(|it| it.question.matches_group(group) && it.is_active(now)).collect();
        let mut decoder = Decoder::default();
        let message =
            (!active.is_empty()).then(|| request.message(&mut decoder, decoded_bytes_max));
        let Some(Ok(message)) = message else { return };
        // A malformed body is searched as far as it can be read.
        let _ = each_series(request.protocol(), &message, |labels, newest| {
            let Some(newest) = newest else { return };
            for search in active.iter().filter(|it| it.question.selector.matches(labels)) {
                search.on_found(group, labels, source, UnixMillis(newest.at_ms));
            }
        });
    }

    fn forget_abandoned(&self, now: Millis) {
        let is_wanted = |it: &Arc<Search>| now.since(it.progress.load().asked) < ABANDONED_AFTER;
        if !self.0.load().iter().all(is_wanted) {
            self.0.rcu(|all| all.iter().filter(|it| is_wanted(it)).cloned().collect::<Vec<_>>());
        }
    }
}

impl Search {
    fn is_active(&self, now: Millis) -> bool {
        now.since(self.began) < SERIES_SEARCH_MAX && self.progress.load().found.len() < FOUND_MAX
    }

    fn on_found(
        &self,
        group: &GroupName,
        labels: &[Label<'_>],
        source: &SourceState,
        time: UnixMillis,
    ) {
        let labels = LabelSet::of(labels.iter().copied());
        let place_in =
            |all: &[Found]| all.iter().position(|it| it.labels == labels && it.group == *group);
        let fits = |all: &[Found]| all.len() < FOUND_MAX && labels.bytes() <= FOUND_BYTES_MAX;
        // A broad selector matches every series, so avoid the copy once the results are full.
        let before = &self.progress.load().found;
        if !fits(before) && place_in(before).is_none() {
            return;
        }
        self.progress.update(|Progress { found: all, .. }| {
            let source = source.name_without_port.to_string();
            let found = Found { group: group.clone(), labels: labels.clone(), source, time };
            match place_in(all) {
                Some(place) => all[place] = found,
                None if fits(all) => all.push(found),
                None => {}
            }
        });
    }
}
