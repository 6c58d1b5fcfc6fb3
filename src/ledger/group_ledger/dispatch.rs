//! Builds batches of the samples that may be sent, and handles the endpoints' responses.

use super::decision_cache::DecisionCache;
use super::failures::GivenUp;
use super::steps::StepNumber;
use super::{Answer, Batch, GroupLedger, LimitKind, Push, minute_of};
use crate::base::out_of_order::OutOfOrder;
use crate::base::time::{Millis, UnixMillis};
use crate::ledger::attempt::Attempt;
use crate::ledger::rule::reason::Reason;
use crate::ledger::rule::{LedgerRole, Next, Rule};
use crate::ledger::state::gaps::GapKind;
use crate::ledger::state::held::{
    Custody, HeldRequest, HeldSample, RetryCause, SHORT_CHAIN_MAX, State, Turn,
};
use crate::ledger::state::intervals::Interval;
use crate::ledger::state::link::{Link, RequestIndex, SeriesIndex};
use crate::ledger::state::series::Stored;

/// Roughly the number of samples that one poll may visit. After an election a whole backlog is
/// ready, and must not stall other groups.
const POLLED_WORK_MAX: u64 = 10_000;

/// Why a request is examined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trigger<'s> {
    /// Its source gets the response to the batch. Its samples have just taken these steps.
    Arrival(&'s [StepNumber]),
    Poll,
}

/// The part of a series' held samples that a batch is built from. Late samples are sent apart and
/// last: they must not delay fresh ones, and a storage may reject a whole request for one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lane {
    InOrder,
    Late,
}

impl GroupLedger {
    /// Returns whether [`GroupLedger::poll_batch`] has requests to look at.
    pub fn has_due(&self) -> bool {
        self.role == LedgerRole::Leads && self.held.has_ready()
    }

    /// Returns the next batch of held samples. Call this after each input and tick, for as long as
    /// [`GroupLedger::has_due`] is true.
    pub fn poll_batch(&mut self, now: Millis) -> Option<Batch> {
        let work_max = self.work_done() + POLLED_WORK_MAX;
        while self.has_due() && self.work_done() < work_max {
            let index = self.held.poll_ready()?;
            if !self.is_withheld(self.held[index].id)
                && !self.held.defer(index, self.series_in_flight(index))
            {
                self.held.pin(index);
                for place in 0..self.held[index].samples.len() {
                    let HeldSample { state, series, .. } = self.held[index].samples[place];
                    if state == State::Waiting {
                        self.drop_covered(series, now);
                    }
                }
                let batch = self.batch_of(index, Vec::new(), Trigger::Poll, now);
                self.held.unpin(index);
                if batch.is_some() {
                    self.sources[self.held[index].source].replays += 1;
                    return batch;
                }
            }
        }
        None
    }

    /// Returns a series of this request that has a batch in flight. If such requests were sent in
    /// pieces, each round of a backlog would need more requests than the previous one.
    fn series_in_flight(&self, index: RequestIndex) -> Option<SeriesIndex> {
        let samples = self.held[index].samples.iter().inspect(|_| self.held.add_work_done(1));
        let mut series = samples.filter(|it| it.state != State::Settled).map(|it| it.series);
        series.find(|it| self.table[*it].flight.is_in_flight())
    }

    /// Builds a batch from `places` and all other samples of a pinned request that may be sent now,
    /// and records what the remaining samples wait for.
    pub(super) fn batch_of(
        &mut self,
        index: RequestIndex,
        mut places: Vec<u32>,
        trigger: Trigger<'_>,
        now: Millis,
    ) -> Option<Batch> {
        if self.role == LedgerRole::Follows {
            return None;
        }
        let request = &mut self.held[index];
        (request.awaited, request.due, request.awaits_retry) =
            (Vec::new(), Millis(u64::MAX), false);
        let (count, fast_path) = (request.samples.len(), self.fast_path(index));
        self.held.add_work_done(count);
        // A small sender's backlog has many rounds of a few series per request: visit each once.
        let (mut seen, mut with_late) = (Vec::new(), Vec::new());
        let cache = &mut DecisionCache::default();
        let steps = if let Trigger::Arrival(steps) = trigger { steps } else { &[] };
        for link in (0..count as u32).map(|place| Link { request: index, place }) {
            let HeldSample { state, series, .. } = self.held[link];
            let step = steps.get(link.place as usize).copied().filter(|it| *it != StepNumber::NONE);
            // Its step has found it covered, and alone in its series.
            if state == State::Settled && step.is_some() {
                continue;
            }
            // Also visit the series of settled samples: another source's held sample may have been
            // waiting for them to arrive.
            if state != State::InFlight
                && series != SeriesIndex::NONE
                && self.table[series].held != Link::NONE
                && !fast_path.is_some_and(|fast_path| {
                    let decide = || self.next_on_fast_path(fast_path, link, now);
                    let next = cache.decide_for_step(step, link, decide);
                    self.advance_on_fast_path(next, link, &mut places)
                })
                && self.table[series].flight.mark_visited()
            {
                seen.push(series);
                self.advance(series, Lane::InOrder, Some((index, &mut places)), cache, now);
                with_late.extend(self.has_late(series).then_some(series));
            }
        }
        seen.into_iter().for_each(|series| self.table[series].flight.clear_visited());
        // A source must not get the 400 for samples that have become late here.
        let may_add_late = places.is_empty()
            && (trigger == Trigger::Poll || self.settings.out_of_order == OutOfOrder::Allowed);
        let is_late_fill = may_add_late
            && !with_late.is_empty()
            && self.settings.out_of_order == OutOfOrder::Refused
            && !self.sources.is_promoted(self.held[index].source);
        for series in with_late {
            self.advance(
                series,
                Lane::Late,
                may_add_late.then_some((index, &mut places)),
                cache,
                now,
            );
        }
        if places.is_empty() {
            return None;
        }
        places.sort_unstable();
        let HeldRequest { source, samples, .. } = &self.held[index];
        let newest = places.iter().map(|it| samples[*it as usize].time).fold(i64::MIN, i64::max);
        let sent_until = &mut self.sources[*source].sent_until;
        *sent_until = newest.min(self.present).max(*sent_until);
        self.held.pin(index);
        self.batches_in_flight += 1;
        let (request, taken_at) = (self.held[index].id, self.outage.taken_at());
        let (is_proof, filtered) = (true, Vec::new());
        Some(Batch {
            request,
            places,
            is_late_fill,
            index,
            forwarded: None,
            taken_at,
            is_proof,
            filtered,
        })
    }

    /// Returns whether a sample is older than the stored one, and not merely sent out of order by
    /// the promoted source itself.
    #[inline(always)]
    fn is_late(&self, link: Link) -> bool {
        let (sample, source) = (&self.held[link], self.held[link.request].source);
        self.table[sample.series].stored().is_past(self.held.stamp(link))
            && !(sample.is_backfill && self.sources.is_promoted(source))
    }

    fn has_late(&self, index: SeriesIndex) -> bool {
        self.table[index].held.some().is_some_and(|first| self.is_late(first))
    }

    /// Returns the oldest held sample of a series in this lane.
    #[inline(always)]
    fn first_in(&self, index: SeriesIndex, lane: Lane) -> Link {
        let mut chain = self.held.chain(self.table[index].held);
        chain.find(|it| lane == Lane::Late || !self.is_late(*it)).unwrap_or(Link::NONE)
    }

    /// Decides about the held samples of a series from `first` on, in five stages. It changes nothing.
    fn next(&self, index: SeriesIndex, (first, stored): (Link, Stored), now: Millis) -> Next {
        let Some(first) = first.some() else { return Next::Nothing };
        // 1. The promoted source overtakes what has held it up for too long.
        let overtaker = self.overtaker(index, first, now);
        let is_last_call = overtaker.is_some_and(|it| {
            let request = &self.held[it.request];
            self.refused == 0
                && self.waits().is_last_call(request, &self.sources[request.source], now)
        });
        if let Some(link) = overtaker.filter(|_| !is_last_call) {
            return Next::Goes(
                link,
                self.rule(index, stored).packed_interval(link),
                if link == first { Reason::WaitEnded } else { Reason::Overtakes },
            );
        }
        // 2. A retry keeps its place.
        if let Some(link) = self.first_refused(index, first) {
            let due = self.retry_due(link);
            return match now < due {
                true => Next::Waits { link, awaited: None, due, reason: Reason::AwaitsRetry },
                false => Next::Goes(link, self.held[link].interval, Reason::Retry),
            };
        }
        // 3. The rule chooses.
        let mut next = match self.rule(index, stored).next(first, now) {
            Next::Nothing => self.waits_for_certainty((first, stored), now),
            next => next,
        };
        // 4. A wait that holds the promoted source up ends early, and the rule is then asked again.
        if let Next::Waits { due, reason, .. } = &mut next
            && let Some(end) = overtaker.map(|_| now).or_else(|| self.early_end(index, first, now))
        {
            *due = end.min(*due);
            if now >= end {
                *reason = Reason::WaitEnded;
                return next;
            }
        }
        // 5. No sample of the promoted source is passed over without a replacement.
        self.overruled(index, (first, stored), next)
    }

    fn overruled(&self, index: SeriesIndex, (first, stored): (Link, Stored), next: Next) -> Next {
        let goes = |link| {
            Next::Goes(link, self.rule(index, stored).packed_interval(link), Reason::NotReplaced)
        };
        self.overruling((first, stored), next).map_or(next, goes)
    }

    /// Returns the decision that the next look at a series would make.
    pub(super) fn next_in_series(&self, index: SeriesIndex, now: Millis) -> Next {
        let first = self.first_in(index, Lane::InOrder).some().unwrap_or(self.table[index].held);
        self.next(index, (first, self.table[index].stored()), now)
    }

    /// Makes the next decision, and notes what follows from it for samples, requests and sources.
    fn take_next(
        &mut self,
        index: SeriesIndex,
        (first, stored): (Link, Stored),
        cache: &mut DecisionCache,
        now: Millis,
    ) -> Next {
        let mut next =
            cache.decide(self, index, (first, stored), || self.next(index, (first, stored), now));
        match next {
            Next::Goes(link, _, Reason::Overtakes) => self.held[link].turn = Turn::Overtaking,
            Next::Waits { link, due, reason: Reason::AwaitsRetry, .. } => {
                self.held[link.request].awaits_retry |= due < Millis(u64::MAX)
            }
            Next::Waits { awaited, reason: Reason::WaitEnded, .. } => {
                awaited.into_iter().for_each(|(source, _)| self.leave_behind(source));
                cache.clear();
                let hurried =
                    Rule { is_hurried: true, ..self.rule(index, stored) }.next(first, now);
                next = self.overruled(index, (first, stored), hurried);
            }
            _ => {}
        }
        if let Some((link, reason)) = next.subject() {
            self.decisions.note(&self.table[index], || (self.held.stamp(link), reason));
        }
        next
    }

    /// Advances a series. Samples that may be sent join `batch` if they belong to its request;
    /// otherwise their request is marked ready.
    fn advance(
        &mut self,
        index: SeriesIndex,
        lane: Lane,
        mut batch: Option<(RequestIndex, &mut Vec<u32>)>,
        cache: &mut DecisionCache,
        now: Millis,
    ) {
        if self.table[index].flight.is_in_flight() {
            return;
        }
        while let Some(link) = self.first_refused(index, self.table[index].held)
            && self.has_moved_on(link)
        {
            self.forget(link.request, now);
            cache.clear();
        }
        let (mut first, mut stored) = (self.first_in(index, lane), self.table[index].stored());
        let (mut goes, mut overtakes) = (false, false);
        while first != Link::NONE {
            match (self.take_next(index, (first, stored), cache, now), &mut batch) {
                (Next::Nothing, _) => break,
                (Next::Goes(link, ..), _) if lane == Lane::Late && goes && !self.is_late(link) => {
                    break;
                }
                (Next::Goes(link, interval, _), Some((request, places)))
                    if link.request == *request =>
                {
                    overtakes |= self.held[link].turn == Turn::Overtaking;
                    if self.held[link].state.is_refused() {
                        self.refused -= 1;
                        self.table[index].flight.remove_refused();
                    } else if !overtakes {
                        self.held.pass_over(first, link, stored.newest);
                    }
                    let interval = self.table[index].estimator.if_confirmed(interval);
                    let sample = &mut self.held[link];
                    (sample.state, sample.interval) = (State::InFlight, interval);
                    sample.turn = if overtakes { Turn::Overtaking } else { Turn::InOrder };
                    places.push(link.place);
                    (first, stored) = (self.held[link].next, stored.with(self.held.stamp(link)));
                    self.probe.take_if(|it| *it == index);
                    goes = true;
                }
                (Next::Goes(link, ..), _) => {
                    if self.held[link].turn == Turn::Overtaking {
                        self.held[link].turn = Turn::InOrder;
                    }
                    self.held.set_ready(link.request);
                    break;
                }
                // The rule skips this sample on the assumption that the batch will be stored. The
                // storage may refuse the batch, so keep the sample, and go on to the next one.
                (Next::Passed { link, ends, .. }, _) if goes => {
                    let rule = self.rule(index, stored);
                    if ends.is_some()
                        || self.held.chain(first).find(|it| !rule.is_covered(*it)) != Some(link)
                    {
                        break;
                    }
                    (first, self.held[link].is_passed_over) = (self.held[link].next, true);
                }
                (Next::Passed { link, ends, .. }, _) => {
                    self.on_passed(link, ends);
                    if ends.is_some() {
                        // Nothing may overtake the marker until the caller has written it.
                        return self.table[index].flight.set_in_flight();
                    }
                    self.drop_covered(index, now);
                    first = self.first_in(index, lane);
                }
                (Next::Waits { link, awaited, due, .. }, _) => {
                    self.held[link.request].on_waiting(awaited, due);
                    break;
                }
            }
        }
        if goes {
            self.table[index].flight.set_in_flight();
        }
    }

    /// Notes which endpoints and samples an attempt has reached. Without this call,
    /// [`GroupLedger::on_answer`] takes the answer for the storage's own, about the whole batch.
    pub fn on_attempt(&mut self, batch: &mut Batch, attempt: &Attempt, now: Millis) {
        batch.is_proof = self.failing_endpoints.on_attempt(attempt);
        if attempt.filtered.len() == batch.places.len() {
            let marked = batch.places.iter().zip(&attempt.filtered);
            batch.filtered = marked.filter(|it| *it.1).map(|it| *it.0).collect();
        }
        if attempt.is_rate_limited {
            self.rate_limit.on_limited(attempt.direct_endpoints, now);
        }
    }

    pub fn on_answer(&mut self, batch: Batch, answer: Answer, now: Millis) {
        let is_given_up = self.is_given_up_at_limit(&batch, answer, now);
        let Batch {
            index: request,
            places,
            is_late_fill,
            forwarded,
            taken_at,
            is_proof,
            filtered,
            ..
        } = batch;
        self.batches_in_flight -= 1;
        let source = self.held[request].source;
        match forwarded {
            Some(push) => self.on_source_answered(request, push, answer, now),
            None => self.sources[source].replays -= 1,
        }
        // At a series limit retries do not help, and the known series are stored. Move on if the
        // promoted source would do so when writing directly.
        let promoted = self.sources.promoted_in_seat_of(source).unwrap_or(source);
        let is_final = match answer {
            Answer::Stored | Answer::Rejected | Answer::Denied => true,
            Answer::Throttled { quota, .. } => {
                is_given_up
                    || quota == LimitKind::Series
                        && !self.sources[promoted].retries.retries_after_429()
            }
            Answer::Failed { .. } => false,
        };
        let is_probe_due = match answer {
            Answer::Failed { retry_after } | Answer::Throttled { retry_after, .. } if !is_final => {
                self.on_failed((request, places.len()), (retry_after, taken_at), now)
            }
            _ if is_given_up || !is_proof => false,
            _ => {
                match answer {
                    Answer::Denied => self.outage.end(),
                    _ => self.outage.on_taken(now),
                }
                (self.sources[source].is_denied, self.probe) = (answer == Answer::Denied, None);
                false
            }
        };
        if is_final && matches!(answer, Answer::Throttled { .. }) {
            self.note_given_up(request, &places);
        }
        self.held.add_work_done(places.len());
        self.held.resume_deferred(request, &places);
        self.prefetch(places.iter().map(|it| self.held[request].samples[*it as usize].series));
        let fast_path = self
            .fast_path(request)
            .filter(|fast_path| answer == Answer::Stored && fast_path.source == fast_path.promoted)
            .filter(|_| !self.sources.stands_in(source));
        let (mut links, mut stored_on_fast_path, minute) = (Vec::new(), 0, minute_of(now));
        for link in places.into_iter().map(|place| Link { request, place }) {
            let HeldSample { state, time, .. } = self.held[link];
            if state == State::InFlight
                && fast_path
                    .is_some_and(|fast_path| self.store_on_fast_path(fast_path, link, minute))
            {
                self.newest_stored =
                    self.newest_stored.max(Some(UnixMillis(time.min(self.present))));
                stored_on_fast_path += 1;
            } else if state == State::InFlight {
                links.push(link);
            }
        }
        self.sources[self.held[request].source].counts.stored += stored_on_fast_path;
        // A sender may have the samples of a series in any order.
        if links.iter().any(|link| self.table[self.held[*link].series].held != *link) {
            links.sort_by_key(|link| self.held[*link].time);
        }
        let is_filtered = |link: &Link| filtered.binary_search(&link.place).is_ok();
        for link in links.iter().copied() {
            let turn = std::mem::replace(&mut self.held[link].turn, Turn::InOrder);
            match answer {
                _ if is_filtered(&link) => self.on_decided(link, Answer::Stored, now),
                Answer::Denied => self.on_denied(link),
                Answer::Rejected if is_late_fill => self.on_too_late(link, now),
                _ if is_given_up && !self.sources.is_promoted(source) => {
                    self.give_up(link, GivenUp::Throttled)
                }
                _ if is_final => self.on_decided(link, answer, now),
                // A storage that throttles keeps part of the request, so earlier samples are too late.
                Answer::Throttled { .. } => self.on_refused(link, RetryCause::Throttled),
                _ if turn == Turn::Overtaking => {
                    (self.held[link].state, self.held[link].turn) = (State::Waiting, Turn::Tried);
                    self.outage.begin(now);
                }
                _ => self.on_refused(link, RetryCause::Failed),
            }
        }
        let series: Vec<_> = links.iter().map(|link| self.held[*link].series).collect();
        series.iter().for_each(|index| self.table[*index].flight.on_answered());
        if is_probe_due {
            // Without a live source in a seat, each of its sources counts as promoted.
            let is_own = self.is_promoted_own(request) && self.sources[source].is_live;
            let failed = links.iter().filter(|it| !is_own && !is_filtered(it));
            self.choose_probe(&Vec::from_iter(failed.map(|link| self.held[*link].series)));
        }
        if !is_final {
            self.give_up_if_hopeless(request, now);
        }
        self.reexamine_series(series, now);
        self.held.unpin(request);
    }

    /// Updates the source's state when the endpoints' response is passed on to it.
    fn on_source_answered(
        &mut self,
        index: RequestIndex,
        Push { fingerprint, tail, .. }: Push,
        answer: Answer,
        now: Millis,
    ) {
        let request = &mut self.held[index];
        let source = &mut self.sources[request.source];
        source.on_answered(fingerprint.oldest, request.oldest_scraped, tail, now);
        if let Answer::Failed { .. } | Answer::Throttled { .. } = answer {
            source.scraped.on_push(request.oldest_scraped.unwrap_or(fingerprint.oldest), tail, now);
        }
        match answer {
            Answer::Stored | Answer::Rejected | Answer::Denied => {
                // The source will not send the samples that are still held again.
                request.custody =
                    if answer == Answer::Denied { Custody::Nobody } else { Custody::Ledger };
                source.backlog.advanced_at = self.outage.clock(now);
                if answer != Answer::Denied {
                    source.retries.on_decided(fingerprint);
                }
                return;
            }
            Answer::Failed { .. } => source.retries.on_failed(fingerprint),
            Answer::Throttled { retry_after, .. } => {
                source
                    .retries
                    .on_throttled(fingerprint, now.after(retry_after.unwrap_or_default()));
                request.throttled = Some(fingerprint);
                // The source may drop the request and go on at once.
                if !source.retries.retries_after_429() {
                    return;
                }
            }
        }
        source.backlog.on_told_to_retry(self.present);
    }

    /// Re-examines series whose samples were just settled or marked for a retry.
    fn reexamine_series(&mut self, series: Vec<SeriesIndex>, now: Millis) {
        let cache = &mut DecisionCache::default();
        for index in series {
            self.table[index].minute = minute_of(now);
            if self.table[index].held == Link::NONE {
                continue;
            }
            self.drop_covered(index, now);
            if self.role == LedgerRole::Leads {
                self.advance(index, Lane::InOrder, None, cache, now);
                if self.has_late(index) {
                    self.advance(index, Lane::Late, None, cache, now);
                }
            }
        }
    }

    /// Gives a fill's interval to the promoted source's sample that has waited behind it. Where no
    /// `up` shows missed scrapes, the hole may have lengthened the estimate, by which the fill would
    /// cover that sample too.
    fn keep_interval_after_fill(&mut self, fill: Link) {
        let is_promoted = |it: &Link| self.sources.is_promoted(self.held[it.request].source);
        let next = self.held.chain(fill).take(SHORT_CHAIN_MAX).find(is_promoted);
        if let Some(next) = next {
            self.held[next].interval = self.held[next].interval.min(self.held[fill].interval);
        }
    }

    /// Settles a sample after a final response. Its round counts as stored, even if it was
    /// rejected.
    pub(super) fn on_decided(&mut self, link: Link, answer: Answer, now: Millis) {
        let (sample, HeldSample { series: index, interval, .. }) =
            (self.held.stamp(link), self.held[link]);
        let (series, time) = (&self.table[index], sample.time());
        let is_own = series.stored().newest.is_some_and(|it| it.source() == sample.source());
        let may_border_gap =
            |it: &Interval| self.rule(index, series.stored()).may_border_gap(link, *it);
        if let Some(interval) = series.estimator.interval_or(interval).filter(may_border_gap) {
            // With an interval that is too long, a late sample would close the rounds beside it too.
            let interval =
                if series.stored().is_past(sample) { self.safe_interval(link) } else { interval };
            self.close_round(index, (time, GapKind::Missed), interval, now);
        } else if !(sample.is_marker() || is_own && self.sources.is_promoted(sample.source())) {
            self.close_round(index, (time, GapKind::Intentional), self.safe_interval(link), now);
        }
        self.table[index].on_stored(sample);
        self.newest_stored = self.newest_stored.max(Some(UnixMillis(time.min(self.present))));
        let is_filled = !self.sources.is_promoted(sample.source());
        let HeldSample { scope, kind, .. } = self.held[link];
        if is_filled && !self.targets.has_up(scope) {
            self.keep_interval_after_fill(link);
        }
        if answer == Answer::Stored && (is_filled || self.sources.stands_in(sample.source())) {
            self.targets.count_filled_scrape(scope, index, (time, kind));
        }
        if is_filled && answer == Answer::Stored {
            let promoted = self.sources[sample.source()].replicas[0];
            // Neither a restart nor a counter that stays with the former source shows an unsteady target.
            if !sample.is_marker()
                && !self.counters.is_per_replica(index)
                && Some(time) > self.sources[promoted].scrapes_since
            {
                self.targets.on_filled(scope, time, promoted);
            }
            if self.waits().absence_ends(&self.sources[promoted], now).is_some() {
                let lag_ms = self.present - self.sources[sample.source()].reached.max(time);
                let clock = self.outage.clock(now);
                self.sources[promoted]
                    .absence
                    .iter_mut()
                    .for_each(|it| it.on_filled(time, lag_ms, clock));
            }
        }
        if let Answer::Throttled { quota, .. } = answer {
            self.missed.throttled.add(time, (self.held[link.request].id, link.place));
            let until = &mut self.sources[sample.source()].throttled_until;
            *until = (quota == LimitKind::Rate).then_some(time.min(self.present)).max(*until);
        }
        let was_stored = is_filled && self.may_repeat_stored(time);
        self.end(link, |counts| match answer {
            Answer::Rejected if was_stored => counts.covered += 1,
            Answer::Rejected => counts.rejected += 1,
            Answer::Throttled { .. } => counts.throttled += 1,
            _ => {
                counts.stored += 1;
                counts.filled += u64::from(is_filled);
            }
        });
    }
}
