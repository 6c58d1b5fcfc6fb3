//! Takes the samples of a request into their series.

use super::{Admission, Batch, GroupLedger, Orphan, PRESENT_MS, Push, Room, minute_of, time_of};
use crate::base::time::Millis;
use crate::election::source::SourceId;
use crate::ledger::rule::LedgerRole;
use crate::ledger::state::held::{HeldSample, RequestId, State};
use crate::ledger::state::intervals::{Interval, LastDistance, PackedInterval, Timing};
use crate::ledger::state::link::{Link, RequestIndex, SeriesIndex};
use crate::ledger::state::overlap::OverlapCount;
use crate::ledger::state::retries::Fingerprint;
use crate::ledger::state::series::Stamp;
use crate::ledger::state::sources::{Slot, required_watermark};
use crate::ledger::state::table::PREFETCHED_MAX;
use crate::ledger::state::targets::Scope;
use crate::ledger::state::trail::Trail;
use crate::ledger::state::watermark::Tail;
use crate::wire::remote_write::samples::{Kind, Role, Sample};

/// The samples of a larger request are taken in by time. In a sender's order each could cost a walk along all
/// others, if they are of one series.
const UNSORTED_SAMPLES_MAX: usize = 8192;

/// In a request with so many samples or more, the census counts one in [`OVERLAP_COUNT_EVERY`], a power of two.
const OVERLAP_WHOLE_MAX: usize = 500;
const OVERLAP_COUNT_EVERY: u32 = 16;

/// The way by which a request has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Via {
    /// Its source gets the endpoints' answer, so a sample can go without an entry in the table.
    Source,
    /// A process has held it. Those are not all requests of its source, so their distances may span others.
    Held,
    /// Another process has sent it, or this one has made it.
    Sent,
}

impl GroupLedger {
    pub fn on_request(&mut self, source: SourceId, samples: &[Sample], now: Millis) -> Admission {
        let source = self.slot(source);
        let push = self.note_push(source, samples, now);
        if let Some(Push { fingerprint, position, tail }) = push
            && let Some(refusal) =
                self.refusal(source, samples, (fingerprint.oldest, position), now)
        {
            self.sources[source].retries.on_failed(fingerprint);
            self.sources[source].scraped.on_push(fingerprint.oldest, tail, now);
            self.count_refused_overlap(source, samples, now);
            // A refusal for another source's sake earns no wait, or two sources could wait for each other for ever.
            if self.is_sending() || self.role == LedgerRole::Follows {
                self.on_delayed(source, position, now);
            }
            return refusal;
        }
        self.take(source, samples, (push, Via::Source), now)
    }

    /// Takes a request that another process has acknowledged, so that it can't be refused.
    pub fn on_acknowledged(
        &mut self,
        source: SourceId,
        samples: &[Sample],
        now: Millis,
    ) -> Admission {
        let source = self.slot(source);
        let push = self.note_push(source, samples, now);
        self.take(source, samples, (push, Via::Held), now)
    }

    /// The endpoints keep a source from getting past this position.
    pub(super) fn on_delayed(&mut self, source: Slot, position: i64, now: Millis) {
        let due = now.after(self.settings.hold_window);
        let source = &mut self.sources[source];
        source.backlog.on_delayed(position, self.present, due);
        if !source.is_live {
            source.backlog.on_lost();
        }
    }

    /// Notes how far a source has come. Returns `None` for a request without samples.
    fn note_push(&mut self, source: Slot, samples: &[Sample], now: Millis) -> Option<Push> {
        let times = samples.iter().map(|it| (time_of(it), time_of(it)));
        let (oldest, newest) = times.reduce(|all, one| (all.0.min(one.0), all.1.max(one.1)))?;
        let first = (samples[0].series.0 as u64, time_of(&samples[0]));
        let fingerprint = Fingerprint { oldest, first };
        let position = self.position_of(source, samples, (oldest, newest));
        // An exporter that repeats an old timestamp for ever is no backlog.
        let middle = &samples[samples.len() / 2];
        let is_new = self.newest_sent(source, middle) < Some(time_of(middle));
        let in_time = self.present.saturating_sub(self.window_ms());
        let (table, known) = (&self.table, &mut self.sources[source]);
        (known.first, known.newest) = (known.first.or(Some(oldest)), known.newest.max(newest));
        let reached = newest.min(self.present + PRESENT_MS);
        if reached > known.reached {
            (known.reached, known.reached_at) = (reached, now);
        }
        known.backlog.on_request(known.newest < in_time, now);
        if is_new {
            known.backlog.on_progress(position, now.after(self.settings.hold_window), now);
        }
        known.retries.on_request(fingerprint, now);
        let last =
            known.backlog.has_piled_up(position).then(|| last_of_open_series(samples)).flatten();
        let tail = last.and_then(|it| Some((table.find(it.series)?, time_of(it))));
        let is_followed = |(series, time): Tail| {
            table[series].newest_of(source).is_some_and(|it| it.time() > time)
        };
        known.on_push(oldest, tail, is_followed, now);
        Some(Push { fingerprint, position, tail })
    }

    fn take(
        &mut self,
        source: Slot,
        samples: &[Sample],
        (push, via): (Option<Push>, Via),
        now: Millis,
    ) -> Admission {
        let (index, untracked, unusual) = self.link_request(source, samples, (push, via), now);
        unusual.into_iter().for_each(|series| self.drop_covered(series, now));
        let batch = match self.is_stuck_standby(source, push) && untracked.is_empty() {
            true => {
                self.held.set_ready(index);
                None
            }
            false => self.batch_of(index, untracked, now),
        };
        let batch = batch.map(|batch| Batch { forwarded: push, ..batch });
        if let Some(Push { fingerprint, .. }) = push.filter(|_| batch.is_some()) {
            self.sources[source].on_forwarded(fingerprint.oldest, self.held[index].oldest_scraped);
        }
        let waits = |it: &HeldSample| matches!(it.state, State::Waiting | State::Refused(_));
        let (request, is_held) = (self.held[index].id, self.held[index].samples.iter().any(waits));
        self.held[index].has_waited = is_held;
        self.held.unpin(index);
        Admission::Taken { request, batch, is_held }
    }

    /// Returns whether a standby repeats a request that the ledger has given up. Its samples go like held ones:
    /// at a limit of series each try would get a 429, and the standby would fill nothing any more.
    fn is_stuck_standby(&self, source: Slot, push: Option<Push>) -> bool {
        let given_up = push.and_then(|it| self.sources[source].retries.given_up(it.fingerprint));
        !self.sources.is_promoted(source) && given_up.is_some_and(|it| !it.is_empty())
    }

    /// Takes a request that another process has held. It says nothing about how far its source has come.
    pub fn on_inherited(&mut self, source: SourceId, samples: &[Sample], now: Millis) -> RequestId {
        let (index, _, unusual) =
            self.link_request(self.slot(source), samples, (None, Via::Held), now);
        unusual.into_iter().for_each(|series| self.drop_covered(series, now));
        self.send_later(index)
    }

    /// Takes stale markers that this program has made for a source.
    pub fn on_own_markers(
        &mut self,
        source: SourceId,
        samples: &[Sample],
        now: Millis,
    ) -> RequestId {
        let (index, ..) = self.link_request(self.slot(source), samples, (None, Via::Sent), now);
        self.held[index].is_own = true;
        self.send_later(index)
    }

    /// Takes the stale markers of one list of [`GroupLedger::take_orphans`], in its order.
    pub fn on_orphans(&mut self, orphans: &[Orphan], now: Millis) -> RequestId {
        let index = self.held.add(orphans[0].source, orphans.len(), now);
        self.sources[orphans[0].source].held_requests += 1;
        for Orphan { sample, .. } in orphans {
            let link = self.held.push(index, *sample);
            self.held.link(&mut self.table[sample.series].held, link);
        }
        self.held.set_position(index, self.held[index].oldest);
        self.held[index].is_own = true;
        self.send_later(index)
    }

    fn send_later(&mut self, index: RequestIndex) -> RequestId {
        let request = self.held[index].id;
        self.held.set_ready(index);
        self.held.unpin(index);
        request
    }

    /// Returns the request, pinned, the places of the samples whose series the table has no room for, and the series
    /// that may hold covered samples now.
    pub(super) fn link_request(
        &mut self,
        source: Slot,
        samples: &[Sample],
        (push, via): (Option<Push>, Via),
        now: Millis,
    ) -> (RequestIndex, Vec<u32>, Vec<SeriesIndex>) {
        let request = self.held.add(source, samples.len(), now);
        self.held.count_work(samples.len());
        self.sources[source].held_requests += 1;
        let may_grow =
            self.room < Room::Full || self.role == LedgerRole::Follows || via != Via::Source;
        let (mut untracked, mut is_retry, minute) = (Vec::new(), false, minute_of(now));
        let (mut trail, mut missed, mut prefetched) = (Trail::default(), u32::MAX, 0);
        self.unnamed.clear();
        self.own_counter = None;
        for (place, sample) in (0..).zip(samples) {
            let found = self.table.guess(&mut trail, sample.series);
            let series = found.or_else(|| {
                // One miss is the next target. Two in a row are new series, or a sender with other shards.
                if std::mem::replace(&mut missed, place + 1) == place && place >= prefetched {
                    self.table.prefetch(samples[place as usize..].iter().map(|it| it.series));
                    prefetched = place + PREFETCHED_MAX as u32;
                }
                let found = match may_grow {
                    true => Some(self.table.find_or_add(sample.series)),
                    false => self.table.find(sample.series),
                };
                found.inspect(|it| trail.on_found(it.0 as usize))
            });
            let held =
                self.held_sample(source, sample, series.unwrap_or(SeriesIndex::NONE), minute);
            match series {
                Some(series) => {
                    // A shard sends nothing else until it has an answer, so a retry has its newest samples.
                    is_retry |=
                        self.table[series].is_newest(Stamp::new(held.time, source, held.kind));
                    self.held.push(request, held);
                }
                None => {
                    untracked.push(place);
                    self.held.push_settled(request, held);
                }
            }
        }
        self.held.set_position(request, push.map_or(self.held[request].oldest, |it| it.position));
        self.held[request].is_retry = is_retry;
        let taken_until = &mut self.sources[source].taken_until;
        *taken_until = samples.last().map_or(*taken_until, |it| time_of(it).max(*taken_until));
        // The sender has not dropped these after all, so the storage decides about them.
        let given_up = push.and_then(|it| self.sources[source].retries.given_up(it.fingerprint));
        let (fast_path, mut early, mut unusual) = (self.fast_path(request), Vec::new(), Vec::new());
        let mut distance = LastDistance::default();
        let (overlap_count_every, mut scraped) = (overlap_count_every(samples), i64::MAX);
        for link in order_of(samples).map(|place| Link { request, place }) {
            let (series, stamp) = (self.held[link].series, self.held.stamp(link));
            if series == SeriesIndex::NONE {
                continue;
            }
            let Sample { role, kind, value, .. } = samples[link.place as usize];
            if role == Role::Counter
                && kind == Kind::Value
                && self.counters.on_value((series, &self.table[series]), stamp, value)
            {
                self.own_counter = Some(link.place);
            }
            // A time in the future would hide the scrapes of the present.
            let (scope, is_present) =
                (self.held[link].scope, stamp.time() <= self.present + PRESENT_MS);
            let timing = match role {
                Role::Up => Timing::OF_UP,
                _ if is_present => self.targets.on_sample(scope, stamp, &self.table[series]),
                _ => Timing::default(),
            };
            let timing = Timing { has_hole: timing.has_hole || via == Via::Held, ..timing };
            let mut is_older = false;
            if !fast_path.is_some_and(|fast_path| {
                self.link_on_fast_path(
                    fast_path,
                    (link, timing),
                    minute,
                    (&mut early, &mut distance),
                )
            }) {
                is_older = self.link_sample(link, timing, is_retry, now);
                self.held[link].is_backfill |=
                    given_up.as_ref().is_some_and(|it| it.has(link.place));
                unusual.push(series);
            }
            if self.table[series].estimator.is_scraped() {
                scraped = scraped.min(stamp.time());
            }
            if role == Role::Up && is_present {
                self.on_up(link, kind);
            }
            if link.place & (overlap_count_every - 1) == 0 {
                let twice = (is_older && !is_retry, self.targets.is_alternating(scope));
                self.count_overlap(series, stamp, (twice, overlap_count_every), now);
            }
        }
        if let Some(push) = push {
            self.note_scraped(request, push, Some(scraped).filter(|it| *it < i64::MAX), now);
        }
        self.sources[source].overlap.iter_mut().for_each(|overlap| overlap.has_taken = true);
        // Only now: a later sample of the request may have shown a shorter step.
        for link in early {
            if !fast_path.is_some_and(|fast_path| self.drop_on_fast_path(fast_path, link)) {
                unusual.push(self.held[link].series);
            }
        }
        (request, untracked, unusual)
    }

    #[inline(always)]
    fn held_sample(
        &mut self,
        source: Slot,
        sample: &Sample,
        series: SeriesIndex,
        minute: u8,
    ) -> HeldSample {
        let scope = match sample.role {
            Role::Alert => Scope::ALERT,
            Role::Plain | Role::Counter | Role::Up => self.targets.scope_of(sample.target, minute),
        };
        let time = time_of(sample);
        let kind = match sample.kind {
            Kind::Down if self.sources[source].is_authoritative => Kind::Value,
            kind => kind,
        };
        HeldSample {
            time,
            next: Link::NONE,
            series,
            interval: PackedInterval::default(),
            scope,
            kind,
            state: State::Waiting,
            is_backfill: false,
            follows_value: true,
            is_passed_over: false,
        }
    }

    /// Notes how far the scrapes of a request's source have come, by the oldest sample that has the time of one.
    fn note_scraped(&mut self, index: RequestIndex, push: Push, oldest: Option<i64>, now: Millis) {
        let request = &mut self.held[index];
        let source = &mut self.sources[request.source];
        // A request without such a sample has old timestamps alone, unless it is of a backlog.
        let is_return = source.back_since == Some(push.fingerprint.oldest);
        let is_old = request.is_retry || is_return || source.backlog.has_piled_up(push.position);
        request.oldest_scraped = oldest.or(is_old.then_some(push.fingerprint.oldest));
        request
            .oldest_scraped
            .into_iter()
            .for_each(|it| source.scraped.on_push(it, push.tail, now));
        // A request without a scraped sample is dated by its source's newest sample and the time since that came.
        // That fails in a backlog, where another shard may be minutes ahead.
        let clock = source.reached.saturating_add_unsigned(now.since(source.reached_at).0);
        request.reached = oldest.unwrap_or(if is_old { i64::MIN } else { clock });
    }

    fn on_up(&mut self, link: Link, kind: Kind) {
        let (HeldSample { series, scope, .. }, stamp) = (self.held[link], self.held.stamp(link));
        let since = &mut self.sources[stamp.source()].scrapes_since;
        if since.is_none() || self.targets.follows_hole(scope, series, stamp) {
            *since = Some(stamp.time().min(self.present)).max(*since);
        }
        self.targets.on_up(scope, (series, self.table[series].estimator), stamp, kind);
        if kind == Kind::Value && !self.sources.is_promoted(stamp.source()) {
            self.targets.on_standby_scrape(scope, stamp, self.sources[stamp.source()].replicas[0]);
        }
        if self.targets.needs_name(scope) {
            self.unnamed.push((link.place, scope));
        }
    }

    /// Returns whether its source has sent a newer sample of the series before.
    fn link_sample(&mut self, link: Link, timing: Timing, is_retry: bool, now: Millis) -> bool {
        let (index, stamp) = (self.held[link].series, self.held.stamp(link));
        let series = &mut self.table[index];
        series.minute = minute_of(now);
        let last = series.newest_of(stamp.source());
        let is_older = last.is_some_and(|it| it.time() > stamp.time());
        self.held[link].follows_value =
            is_older || last.map_or(series.has_all_senders(), |it| !it.is_marker());
        // The distance that ends a gap must not make that gap look usual.
        let (before, was_confirmed) =
            (series.estimator.interval(), series.estimator.is_confirmed());
        let was_scraped = series.estimator.is_scraped();
        let own_interval = series.on_sample(stamp, timing, |source| self.sources.rank_of(source));
        // A series that turns out to be scraped forgets its own distances.
        let is_reset = series.estimator.is_scraped() && !was_scraped && timing.target_interval > 0;
        let interval = if is_reset {
            series.estimator.interval()
        } else {
            series.estimator.interval().min(before)
        };
        // A series' first distance is its step, so a gap there shows only when a shorter one comes.
        if !was_confirmed
            && interval != before
            && series.estimator.is_exact()
            && (timing.is_of_scrape == Some(true) || !self.targets.has_up(self.held[link].scope))
            && let Some((values, interval)) = series.last_values().zip(interval.unpack())
        {
            self.gaps.on_stored(index, values, interval, now);
        }
        let interval = own_interval
            .map_or(interval, |interval_ms| interval.min(PackedInterval::of(interval_ms)));
        // A young step that is its target's will turn out no shorter.
        let is_known = || self.targets.has_interval(self.held[link].scope, interval);
        self.held[link].interval = if !series.estimator.is_confirmed() && is_known() {
            interval
        } else {
            series.estimator.lasting(interval)
        };
        self.held[link].is_backfill = is_older && !is_retry && self.is_own_round(index, stamp);
        let series = &mut self.table[index];
        let twin = self.held.twin_of(series.held, stamp);
        match twin.map(|twin| (twin, self.held[twin])) {
            None => {
                self.held.link(&mut series.held, link);
                // A sample of a backlog takes the interval of its successor, which came before any later change.
                if let Some(next) = self.held[link].next.some() {
                    self.held[link].interval =
                        self.held[link].interval.min(self.held[next].interval);
                }
            }
            // The twin stays until it is stored. This try is acknowledged, so the twin must not be given up.
            Some((twin, HeldSample { state: State::InFlight, .. })) => {
                self.held[twin.request].throttled = None;
                self.held.settle(link);
            }
            // A retry takes over, so that its source gets the endpoints' answer.
            Some((twin, first_try)) => {
                self.held[link] = HeldSample { kind: self.held[link].kind, ..first_try };
                self.held.unlink(&mut series.held, twin);
                self.held.link(&mut series.held, link);
                self.held.settle(twin);
            }
        }
        is_older
    }

    /// Returns whether the endpoints can have no other source's sample in the round of this one.
    fn is_own_round(&self, index: SeriesIndex, sample: Stamp) -> bool {
        let series = &self.table[index];
        if !series.is_mixed() {
            return true;
        }
        let newest_of = |other| series.newest_of(other).map(Stamp::time);
        let others = self.sources.others_sent_until(sample.source(), newest_of);
        let half = series.estimator.interval().unpack().map_or(0, Interval::half);
        sample.time() - half > others.max(self.inherited_until).max(self.tracked_since.time)
    }

    /// A source that is only refused would otherwise seem to have no series in common with its replicas.
    fn count_refused_overlap(&mut self, source: Slot, samples: &[Sample], now: Millis) {
        let every = overlap_count_every(samples);
        for sample in samples.iter().step_by(every as usize) {
            // A series whose senders are all gone says nothing about those that are refused.
            let has_sender = |index: &SeriesIndex| {
                self.table[*index].newest().any(|it| self.sources[it.source()].is_live)
            };
            if let Some(index) = self.table.find(sample.series).filter(has_sender) {
                let stamp = Stamp::new(time_of(sample), source, sample.kind);
                self.count_overlap(index, stamp, ((false, false), every), now);
            }
        }
    }

    fn count_overlap(
        &mut self,
        index: SeriesIndex,
        sample: Stamp,
        ((is_older, up_alternates), weight): ((bool, bool), u32),
        now: Millis,
    ) {
        let (series, own) = (&self.table[index], sample.source());
        let Some(interval) = series.estimator.interval().unpack().filter(|_| !sample.is_marker())
        else {
            return;
        };
        let mut overlap =
            self.sources[own].overlap.take().unwrap_or_else(|| OverlapCount::new(now));
        // A source that is behind, silent or refused has not given up its series.
        let sends = |it: &Stamp| {
            let other = &self.sources[it.source()];
            let watermark = other.watermark().unwrap_or(i64::MIN).min(other.taken_until);
            it.source() != own
                && !it.is_marker()
                && required_watermark(it.time() + 2 * interval.gap, interval.ms)
                    >= sample.time().min(watermark)
        };
        overlap.on_sample(
            interval,
            series.newest().filter(sends).map(Stamp::source),
            weight.into(),
        );
        let is_alone = series.newest().nth(1).is_none();
        if is_alone && (up_alternates || series.estimator.is_alternating())
            || is_older && !series.is_mixed()
        {
            overlap.on_sent_twice(weight.into());
        }
        self.sources[own].overlap = Some(overlap);
    }
}

fn overlap_count_every(samples: &[Sample]) -> u32 {
    if samples.len() < OVERLAP_WHOLE_MAX { 1 } else { OVERLAP_COUNT_EVERY }
}

/// Returns the places of a request's samples, in the order in which they are taken in.
fn order_of(samples: &[Sample]) -> impl Iterator<Item = u32> + use<> {
    let mut sorted = Vec::new();
    if samples.len() > UNSORTED_SAMPLES_MAX && !samples.is_sorted_by_key(time_of) {
        sorted.extend(0..samples.len() as u32);
        sorted.sort_by_key(|place| samples[*place as usize].time);
    }
    (0..samples.len() as u32).map(move |place| sorted.get(place as usize).copied().unwrap_or(place))
}

/// Returns the last sample of the series that has the request's last value. A series that has ended does not come again.
fn last_of_open_series(samples: &[Sample]) -> Option<&Sample> {
    let value = samples.iter().rfind(|it| it.kind != Kind::StaleMarker).or(samples.last())?;
    samples.iter().rfind(|it| it.series == value.series)
}
