//! Takes the samples of a request into their series.

use std::collections::BTreeSet;

use super::{Admission, Batch, Ledger, minute_of, time_of};
use crate::base::time::Millis;
use crate::election::source::SourceId;
use crate::ledger::census::Census;
use crate::ledger::held::{HeldSample, RequestId, State};
use crate::ledger::link::{Link, RequestIndex};
use crate::ledger::rule::Duty;
use crate::ledger::series::Stamp;
use crate::ledger::sources::{Slot, horizon};
use crate::ledger::steps::PackedPace;
use crate::ledger::table::SeriesIndex;
use crate::ledger::targets::Scope;
use crate::wire::remote_write::samples::{Kind, Role, Sample};

/// The samples of a larger request are taken in by time. In a sender's order each could cost a walk along all
/// others, if they are of one series.
const UNSORTED_SAMPLES_MAX: usize = 8192;

/// Look-ups whose cache misses overlap.
const PREFETCHED_SERIES: usize = 32;

impl Ledger {
    pub fn on_request(&mut self, source: SourceId, samples: &[Sample], now: Millis) -> Admission {
        let source = self.slot(source);
        let oldest = samples.iter().map(time_of).min();
        if let Some((oldest, newest)) = oldest.zip(samples.iter().map(time_of).max()) {
            let known = &mut self.sources[source];
            known.on_push(oldest, now);
            (known.first, known.newest) = (known.first.or(Some(oldest)), known.newest.max(newest));
        }
        let may_be_behind = match self.duty {
            Duty::Leads => self.refused > 0 || self.backoff.is_failing(),
            Duty::Hurries => true,
            Duty::Follows => false,
        };
        if may_be_behind && self.sources.is_promoted(source) && self.is_behind(source, samples) {
            return Admission::Behind;
        }
        let (index, untracked) = self.take_in(source, samples, now);
        let batch = self.batch_of(index, untracked, now);
        let batch = batch.map(|batch| Batch { forwarded: oldest, ..batch });
        if let Some(oldest) = oldest.filter(|_| batch.is_some()) {
            self.sources[source].on_forwarded(oldest);
        }
        let waits = |it: &HeldSample| matches!(it.state, State::Waiting | State::Refused);
        let (request, is_held) = (self.held[index].id, self.held[index].samples.iter().any(waits));
        self.held.unpin(index);
        Admission::Taken { request, batch, is_held }
    }

    /// Takes samples that this program has made for a source. They say nothing about how far that has come.
    pub fn on_own_request(
        &mut self,
        source: SourceId,
        samples: &[Sample],
        now: Millis,
    ) -> RequestId {
        let (index, _) = self.take_in(self.slot(source), samples, now);
        let request = self.held[index].id;
        self.held.set_ready(index);
        self.held.unpin(index);
        request
    }

    /// Returns whether a request of a promoted source would wait behind samples that the endpoints have refused,
    /// or behind its own when memory is full. It is better kept by its source then. A retry takes their place.
    fn is_behind(&mut self, source: Slot, samples: &[Sample]) -> bool {
        let (mut ahead, mut repeated, mut seen) = (0, BTreeSet::new(), BTreeSet::new());
        for sample in order_of(samples).into_iter().map(|place| &samples[place as usize]) {
            let Some(series) = self.table.find(sample.series) else { continue };
            let first = self.table[series].held;
            let stamp = Stamp::new(time_of(sample), source, sample.kind);
            let twin = self
                .held
                .twin_of(first, stamp)
                .filter(|it| self.held[*it].state != State::InFlight);
            let is_ahead = |link: &Link| {
                let is_own = self.held[link.request].source == source;
                match self.held[*link].state {
                    State::Refused => true,
                    State::InFlight if self.backoff.is_failing() => true,
                    _ => is_own && self.duty == Duty::Hurries,
                }
            };
            if first != Link::NONE && seen.insert(series) {
                ahead += self.held.chain(first).filter(is_ahead).count();
            }
            repeated.extend(twin.filter(is_ahead));
        }
        ahead > repeated.len()
    }

    /// Returns the request, pinned, and the places of the samples whose series the table has no room for.
    pub(super) fn take_in(
        &mut self,
        source: Slot,
        samples: &[Sample],
        now: Millis,
    ) -> (RequestIndex, Vec<u32>) {
        let request = self.held.add(source, samples.len(), now);
        self.held[request].trouble_before = self.backoff.trouble_until(now);
        self.sources[source].held_requests += 1;
        let may_grow = self.duty != Duty::Hurries || !self.sources.is_promoted(source);
        let (mut untracked, mut is_retry) = (Vec::new(), false);
        let (mut last, mut prefetched) = (SeriesIndex::NONE, 0);
        for (place, sample) in (0..).zip(samples) {
            let series = self.table.find_behind(last, sample.series).or_else(|| {
                if place as usize >= prefetched {
                    let next = samples[place as usize..].iter().take(PREFETCHED_SERIES);
                    self.table.prefetch(next.map(|it| it.series));
                    prefetched = place as usize + PREFETCHED_SERIES;
                }
                match may_grow {
                    true => Some(self.table.find_or_add(sample.series)),
                    false => self.table.find(sample.series),
                }
            });
            last = series.unwrap_or(last);
            let held = self.held_sample(source, sample, series.unwrap_or(SeriesIndex::NONE), now);
            match series {
                Some(series) => {
                    // A shard sends nothing else until it has an answer, so a retry has its newest samples.
                    let stamp = Stamp::new(held.time, source, held.kind);
                    is_retry |= self.table[series].newest_of(source) == Some(stamp);
                    self.held.push(request, held);
                }
                None => {
                    untracked.push(place);
                    self.held.push_settled(request, held);
                }
            }
        }
        for link in order_of(samples).into_iter().map(|place| Link { request, place }) {
            if self.held[link].state != State::Settled {
                self.link_sample(link, is_retry, now);
            }
        }
        (request, untracked)
    }

    fn held_sample(
        &mut self,
        source: Slot,
        sample: &Sample,
        series: SeriesIndex,
        now: Millis,
    ) -> HeldSample {
        let scope = match sample.role {
            Role::Alert => Scope::ALWAYS,
            Role::Plain | Role::Up => self.targets.scope_of(sample.target, minute_of(now)),
        };
        let time = time_of(sample);
        if sample.role == Role::Up && series != SeriesIndex::NONE {
            let pace = self.table[series].steps.pace().unpack();
            self.targets.on_up(scope, Stamp::new(time, source, sample.kind), sample.kind, pace);
        }
        let kind = match sample.kind {
            Kind::Down if self.sources[source].is_word_final => Kind::Value,
            kind => kind,
        };
        HeldSample {
            time,
            next: Link::NONE,
            series,
            pace: PackedPace::default(),
            scope,
            kind,
            state: State::Waiting,
            is_backfill: false,
            is_passed_over: false,
        }
    }

    fn link_sample(&mut self, link: Link, is_retry: bool, now: Millis) {
        let (index, stamp) = (self.held[link].series, self.held.stamp(link));
        let series = &mut self.table[index];
        series.minute = minute_of(now);
        let is_older = series.newest_of(stamp.source()).is_some_and(|it| it.time() > stamp.time());
        // The distance that ends a gap must not make that gap look usual.
        let before = series.steps.pace();
        series.on_sample(stamp, |source| self.sources.rank_of(source));
        self.held[link].pace = series.steps.pace().min(before);
        self.held[link].is_backfill = is_older && !is_retry && !series.is_mixed;
        let twin = self.held.twin_of(series.held, stamp);
        match twin.map(|twin| (twin, self.held[twin])) {
            None => self.held.link(&mut series.held, link),
            // The twin stays until it is acknowledged.
            Some((_, HeldSample { state: State::InFlight, .. })) => self.held.settle(link),
            // A retry takes over, so that its source gets the endpoints' answer.
            Some((twin, HeldSample { state, pace, is_backfill, .. })) => {
                self.held[link] = HeldSample { state, pace, is_backfill, ..self.held[link] };
                self.held.unlink(&mut series.held, twin);
                self.held.link(&mut series.held, link);
                self.held.settle(twin);
            }
        }
        self.count_in_census(index, stamp, is_older && !is_retry, now);
        self.drop_covered(index, now);
    }

    fn count_in_census(&mut self, index: SeriesIndex, sample: Stamp, is_older: bool, now: Millis) {
        let (series, own) = (&self.table[index], sample.source());
        let Some(pace) = series.steps.pace().unpack().filter(|_| !sample.is_marker()) else {
            return;
        };
        let mut census = self.sources[own].census.take().unwrap_or_else(|| Census::new(now));
        // A source that is behind, or silent, has not given up its series.
        let sends = |it: &Stamp| {
            let front = self.sources[it.source()].front().unwrap_or(i64::MIN);
            it.source() != own
                && !it.is_marker()
                && horizon(it.time() + 2 * pace.gap, pace.step) >= sample.time().min(front)
        };
        census.on_sample(pace, series.newest().filter(sends).map(Stamp::source));
        let is_alone = series.newest().nth(1).is_none();
        if is_alone && series.steps.is_alternating() || is_older && !series.is_mixed {
            census.on_sent_twice();
        }
        self.sources[own].census = Some(census);
    }
}

/// Returns the places of a request's samples, in the order in which they are taken in.
fn order_of(samples: &[Sample]) -> Vec<u32> {
    let mut places: Vec<u32> = (0..samples.len() as u32).collect();
    if samples.len() > UNSORTED_SAMPLES_MAX && !samples.is_sorted_by_key(time_of) {
        places.sort_by_key(|place| samples[*place as usize].time);
    }
    places
}
