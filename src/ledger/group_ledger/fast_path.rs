//! The fast path for the samples of a healthy pair.
//!
//! The series of one scrape have the same history, so a sample's effect on its series is computed
//! once, and then found in the [`ScrapeCache`]. A standby's sample in a round that is already
//! stored costs that look-up and a comparison with the stored time, and needs no holding.
//!
//! Each function here does the work of a general one, or tells its caller to use that one. The
//! simulation and a fuzz target check that a ledger
//! [without the fast path](super::LedgerSettings::uses_fast_path) behaves identically.

use super::{CLOCK_AHEAD_TOLERANCE_MS, GroupLedger, own_interval};
use crate::base::time::Millis;
use crate::ledger::rule::fast_path::FastPath;
use crate::ledger::rule::{LedgerRole, Next};
use crate::ledger::state::held::{HeldSample, State, Turn};
use crate::ledger::state::intervals::{IntervalEstimator, PackedInterval, Timing};
use crate::ledger::state::link::{Link, RequestIndex};
use crate::ledger::state::series::{SendState, Stamp};
use crate::ledger::state::targets::Scope;
use crate::wire::remote_write::samples::Kind;

/// The `ScrapeCache` has up to 2 to this power entries. A scrape of cAdvisor has one timestamp for
/// each container, and a node has a few hundred containers.
const CACHED_BITS: u32 = 8;

/// Caches the interval estimate that results from a sample, for the duration of one request. The
/// series of one scrape mostly have the same result.
pub(super) struct ScrapeCache {
    entries: Box<[Option<(History, Effect)>]>,
    /// The number of `up` samples so far. Each changes its target, and so invalidates the entries.
    pub ups: u32,
}

/// The key of the `ScrapeCache`: everything that a sample's [`Effect`] on its series depends on.
#[derive(Clone, Copy, PartialEq, Eq)]
struct History {
    sample: Stamp,
    /// The same source's previous sample of the series.
    previous: Stamp,
    estimator: IntervalEstimator,
    scope: Scope,
    ups: u32,
}

/// A series' estimator after a sample, and the interval that is kept with the sample.
type Effect = (IntervalEstimator, PackedInterval);

impl ScrapeCache {
    /// Makes the cache for a request with so many samples. A small one need not clear 14 KiB.
    pub fn new(samples: usize) -> ScrapeCache {
        let entries = (2 * samples).next_power_of_two().min(1 << CACHED_BITS);
        ScrapeCache { entries: vec![None; entries].into(), ups: 0 }
    }

    #[inline(always)]
    fn entry(&mut self, history: &History) -> &mut Option<(History, Effect)> {
        // Multiplying by the golden ratio in 64 bits moves all differences into the highest bits.
        let mixed = history.sample.time() ^ history.previous.time() << 24;
        let hash = (mixed as u64 ^ history.estimator.0).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        &mut self.entries[(hash >> (u64::BITS - CACHED_BITS)) as usize & (self.entries.len() - 1)]
    }
}

impl GroupLedger {
    /// Returns the parameters of the shortcut for healthy replicas. `None` unless this node leads,
    /// and the request is not overdue and comes from the best source or one of its replicas.
    pub(super) fn fast_path(&self, request: RequestIndex) -> Option<FastPath> {
        let (source, oldest) = (self.held[request].source, self.held[request].oldest);
        let best = self.sources.preferred_source(source, oldest);
        let is_fast_path = self.settings.uses_fast_path
            && self.role == LedgerRole::Leads
            && !self.is_closing
            && !self.held[request].is_overdue
            && self.probe.is_none()
            && self.sources[best].rank == 0
            && self.sources[best].is_live;
        let predecessor =
            self.sources[best].predecessor.filter(|(it, _)| self.sources[*it].is_live);
        is_fast_path.then_some(FastPath {
            source,
            promoted: best,
            time_min: predecessor.map_or(i64::MIN, |(_, until)| until),
            time_max: self.present + CLOCK_AHEAD_TOLERANCE_MS,
        })
    }

    /// Fast path of `link_sample`, for a current value that follows a value of its source, in a
    /// series with a confirmed interval. Updates the series, but leaves the sample unlinked, and
    /// returns the held sample after which it belongs, or [`Link::NONE`] for the front of the chain.
    /// `None`: nothing has changed, and the sample needs `link_sample`.
    #[inline(always)]
    pub(super) fn record_on_fast_path(
        &mut self,
        link: Link,
        may_span_gap: bool,
        cache: &mut ScrapeCache,
    ) -> Option<Link> {
        let (HeldSample { series, kind, scope, .. }, sample) =
            (self.held[link], self.held.stamp(link));
        (!self.held.has_long_chain(series)).then_some(())?;
        let series = &mut self.table[series];
        let previous = series.value_before(sample).filter(|_| kind == Kind::Value)?;
        // Only `link_sample` notices an absence.
        series
            .estimator
            .interval()
            .unpack()
            .filter(|it| sample.time() - previous.time() <= it.gap)?;
        let before = self.held.place_in_short_chain(series.held, sample)?;
        let history =
            History { sample, previous, estimator: series.estimator, scope, ups: cache.ups };
        let entry = cache.entry(&history);
        let (estimator, interval) = match entry.filter(|(cached, _)| *cached == history) {
            Some((_, effect)) => {
                self.targets.on_known_sample(scope, sample, series);
                effect
            }
            None => {
                let timing = self.targets.on_sample(scope, sample, series);
                let timing = Timing { spans_gap: timing.spans_gap || may_span_gap, ..timing };
                let mut estimator = series.estimator;
                estimator.on_distance(sample.time() - previous.time(), timing);
                let interval = estimator.interval_since(series.estimator, timing);
                let interval = own_interval(&self.sources, [previous, sample])
                    .map_or(interval, |it| it.min(interval));
                entry.insert((history, (estimator, interval))).1
            }
        };
        series.on_next_value([previous, sample], estimator);
        self.held[link].interval = interval;
        Some(before)
    }

    /// Links a recorded sample after `before`, or settles it at once if it is covered. Returns
    /// false if the series needs `drop_covered`. With `has_repeats`, a later sample of the request
    /// may still reveal a shorter interval.
    #[inline(always)]
    pub(super) fn link_on_fast_path(
        &mut self,
        link: Link,
        before: Link,
        fast_path: Option<FastPath>,
        has_repeats: bool,
    ) -> bool {
        let index = self.held[link].series;
        let is_alone = self.table[index].held == Link::NONE;
        if !is_alone {
            self.held.link_after(before, &mut self.table[index].held, link);
            self.held.inherit_interval(link);
        }
        let series = &self.table[index];
        let (rule, first) = (self.rule(index, series.stored()), series.held.some().unwrap_or(link));
        let is_covered = fast_path.and_then(|it| rule.is_covered_on_fast_path(first, it));
        if is_alone && is_covered == Some(true) && !has_repeats {
            self.sources[self.held[link.request].source].counts.covered += 1;
            self.held.settle(link);
            return true;
        } else if is_alone {
            self.table[index].held = link;
        }
        is_covered == Some(false)
    }

    /// Returns the decision about a sample, if
    /// [`next_on_fast_path`](crate::ledger::rule::Rule::next_on_fast_path) can make it.
    #[inline(always)]
    pub(super) fn next_on_fast_path(
        &self,
        fast_path: FastPath,
        link: Link,
        now: Millis,
    ) -> Option<Next> {
        let index = self.held[link].series;
        let series = Some(&self.table[index]).filter(|it| it.flight == SendState::IDLE)?;
        self.rule(index, series.stored()).next_on_fast_path(link, fast_path, now)
    }

    /// Fast path of `advance`, for the result of [`GroupLedger::next_on_fast_path`].
    #[inline(always)]
    pub(super) fn advance_on_fast_path(
        &mut self,
        next: Option<Next>,
        link: Link,
        places: &mut Vec<u32>,
    ) -> bool {
        match next {
            Some(Next::Goes(_, interval, _)) => {
                let own = &mut self.held[link];
                (own.state, own.interval) = (State::InFlight, interval);
                let series = &mut self.table[own.series];
                series.flight.set_in_flight();
                if series.held != link {
                    self.held[series.held].is_passed_over = true;
                }
                places.push(link.place);
            }
            Some(Next::Waits { awaited, due, .. }) => {
                self.held[link.request].on_waiting(awaited, due)
            }
            Some(Next::Nothing | Next::Passed { .. }) | None => return false,
        }
        true
    }

    /// Fast path of `on_answer`, for a stored sample of the best source that is last in its chain.
    /// The caller counts the sample.
    #[inline(always)]
    pub(super) fn store_on_fast_path(
        &mut self,
        fast_path: FastPath,
        link: Link,
        minute: u8,
    ) -> bool {
        let sample = self.held[link];
        let series = &self.table[sample.series];
        let Some((stored, interval)) = series
            .stored_value_of(fast_path.promoted)
            .zip(series.estimator.interval_or(sample.interval))
        else {
            return false;
        };
        let before = Some(series.held).filter(|first| *first != link);
        let is_covered = |it: &HeldSample| {
            it.state == State::Waiting && it.is_passed_over && it.next == link && it.time > stored
        };
        if sample.kind != Kind::Value
            || sample.turn != Turn::InOrder
            || self.held.has_long_chain(sample.series)
            || sample.next != Link::NONE
            || !(stored + 1..=fast_path.time_max).contains(&sample.time)
            || before.is_some_and(|it| {
                !is_covered(&self.held[it]) || self.held[it.request].source == fast_path.promoted
            })
            || sample.time > stored + interval.gap
                && self.rule(sample.series, series.stored()).may_border_gap(link, interval)
        {
            return false;
        }
        let series = &mut self.table[sample.series];
        series.on_stored(Stamp::new(sample.time, fast_path.promoted, sample.kind));
        (series.held, series.flight, series.minute) = (Link::NONE, SendState::IDLE, minute);
        if let Some(before) = before {
            self.sources[self.held[before.request].source].counts.covered += 1;
            self.held.settle(before);
        }
        self.held.settle(link);
        true
    }
}
