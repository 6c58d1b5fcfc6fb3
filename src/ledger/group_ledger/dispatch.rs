//! Builds batches of the samples that may be sent, and handles the endpoints' responses.

use super::{Answer, Batch, GroupLedger, LimitKind, Push, minute_of};
use crate::base::limits::SENDER_BACKOFF_MAX;
use crate::base::time::{Millis, UnixMillis};
use crate::ledger::rule::{LedgerRole, Next};
use crate::ledger::state::held::{HeldRequest, HeldSample, RetryCause, State};
use crate::ledger::state::link::{Link, RequestIndex, SeriesIndex};

/// Roughly the number of samples that one poll may visit. After an election a whole backlog is
/// ready, and must not stall other groups.
const POLLED_WORK_MAX: u64 = 10_000;

impl GroupLedger {
    /// Returns whether [`GroupLedger::poll_batch`] has requests to look at.
    pub fn has_due(&self, now: Millis) -> bool {
        self.role == LedgerRole::Leads && !self.backoff.is_paused(now) && self.held.has_ready()
    }

    /// Returns the next batch of held samples. Call this after each input and tick, for as long as
    /// [`GroupLedger::has_due`] is true.
    pub fn poll_batch(&mut self, now: Millis) -> Option<Batch> {
        let work_max = self.work_done() + POLLED_WORK_MAX;
        while self.has_due(now) && self.work_done() < work_max {
            let index = self.held.poll_ready()?;
            let request = &mut self.held[index];
            if now < request.retry_deadline && self.sources[request.source].is_live {
                (request.awaited, request.due) = (Vec::new(), request.retry_deadline);
            } else if !self.held.defer(index, self.series_in_flight(index)) {
                self.held.pin(index);
                for place in 0..self.held[index].samples.len() {
                    let HeldSample { state, series, .. } = self.held[index].samples[place];
                    if state == State::Waiting {
                        self.drop_covered(series, now);
                    }
                }
                let batch = self.batch_of(index, Vec::new(), now);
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

    /// Returns the first sample from `first` on that awaits a retry. There must be none before
    /// `first`.
    pub(super) fn first_awaiting_retry(&mut self, index: SeriesIndex, first: Link) -> Option<Link> {
        let flight = &mut self.table[index].flight;
        if !flight.has_refused() {
            return None;
        }
        let refused = self.held.chain(first).find(|it| self.held[*it].state.is_refused());
        if refused.is_none() {
            flight.clear_refused();
        }
        refused
    }

    /// Builds a batch from `places` and all other samples of a pinned request that may be sent now,
    /// and records what the remaining samples wait for.
    pub(super) fn batch_of(
        &mut self,
        index: RequestIndex,
        mut places: Vec<u32>,
        now: Millis,
    ) -> Option<Batch> {
        if self.role == LedgerRole::Follows {
            return None;
        }
        let request = &mut self.held[index];
        (request.awaited, request.due) = (Vec::new(), Millis(u64::MAX));
        let (count, fast_path) = (request.samples.len(), self.fast_path(index));
        self.held.add_work_done(count);
        // A small sender's backlog has many rounds of a few series per request: visit each once.
        let mut seen = Vec::new();
        for link in (0..count as u32).map(|place| Link { request: index, place }) {
            let HeldSample { state, series, .. } = self.held[link];
            // Also visit the series of settled samples: another source's held sample may have been
            // waiting for them to arrive.
            if state != State::InFlight
                && series != SeriesIndex::NONE
                && self.table[series].held != Link::NONE
                && !fast_path.is_some_and(|fast_path| {
                    self.advance_on_fast_path(fast_path, link, &mut places, now)
                })
                && self.table[series].flight.mark_visited()
            {
                seen.push(series);
                self.advance(series, Some((index, &mut places)), now);
            }
        }
        seen.into_iter().for_each(|series| self.table[series].flight.clear_visited());
        if places.is_empty() {
            return None;
        }
        places.sort_unstable();
        let HeldRequest { source, samples, .. } = &self.held[index];
        let newest = places.iter().map(|it| samples[*it as usize].time).fold(i64::MIN, i64::max);
        let sent_until = &mut self.sources[*source].sent_until;
        *sent_until = newest.min(self.present).max(*sent_until);
        self.held.pin(index);
        Some(Batch { request: self.held[index].id, places, index, forwarded: None })
    }

    /// Applies the rule to a series. Samples that may be sent join `batch` if they belong to its
    /// request; otherwise their request is marked ready.
    fn advance(
        &mut self,
        index: SeriesIndex,
        mut batch: Option<(RequestIndex, &mut Vec<u32>)>,
        now: Millis,
    ) {
        let series = &self.table[index];
        if series.held == Link::NONE || series.flight.is_in_flight() {
            return;
        }
        let (mut first, mut stored, mut goes) = (series.held, series.stored(), false);
        loop {
            let next = match self.first_awaiting_retry(index, first) {
                Some(refused) => Next::Goes(refused, self.held[refused].interval),
                None => self.rule(index, stored).next(first, now),
            };
            match (next, &mut batch) {
                (Next::Nothing, _) => break,
                (Next::Goes(link, interval), Some((request, places)))
                    if link.request == *request =>
                {
                    if self.held[link].state.is_refused() {
                        self.refused -= 1;
                        self.table[index].flight.remove_refused();
                    } else {
                        self.held.pass_over(first, link, stored.newest);
                    }
                    let interval = self.table[index].estimator.if_confirmed(interval);
                    (self.held[link].state, self.held[link].interval) = (State::InFlight, interval);
                    places.push(link.place);
                    (first, stored) = (self.held[link].next, stored.with(self.held.stamp(link)));
                    goes = true;
                }
                (Next::Goes(link, _), _) => break self.held.set_ready(link.request),
                // The rule skips this sample on the assumption that the batch will be stored. The
                // storage may refuse the batch, so keep the sample, and go on to the next one.
                (Next::Passed { link, ends }, _) if goes => {
                    let rule = self.rule(index, stored);
                    if ends.is_some()
                        || self.held.chain(first).find(|it| !rule.is_covered(*it)) != Some(link)
                    {
                        break;
                    }
                    (first, self.held[link].is_passed_over) = (self.held[link].next, true);
                }
                (Next::Passed { link, ends }, _) => {
                    self.on_passed(link, ends);
                    if ends.is_some() {
                        // Nothing may overtake the marker until the caller has written it.
                        return self.table[index].flight.set_in_flight();
                    }
                    self.drop_covered(index, now);
                    first = self.table[index].held;
                }
                (Next::Waits { link, awaited, due }, _) => {
                    break self.held[link.request].on_waiting(awaited, due);
                }
            }
        }
        if goes {
            self.table[index].flight.set_in_flight();
        }
    }

    pub fn on_answer(&mut self, batch: Batch, answer: Answer, now: Millis) {
        let Batch { index: request, places, forwarded, .. } = batch;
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
                quota == LimitKind::Series && !self.sources[promoted].retries.retries_after_429()
            }
            Answer::Failed { .. } => false,
        };
        match answer {
            Answer::Failed { retry_after } => self.backoff.on_refused(retry_after, now),
            Answer::Throttled { retry_after, .. } if !is_final => {
                self.backoff.on_throttled(retry_after, now);
            }
            _ => {
                self.backoff.on_taken();
                self.sources[source].is_denied = answer == Answer::Denied;
            }
        }
        if is_final && matches!(answer, Answer::Throttled { .. }) {
            self.note_given_up(request, &places);
        }
        self.held.add_work_done(places.len());
        self.held.resume_deferred(request, &places);
        let fast_path = self
            .fast_path(request)
            .filter(|fast_path| answer == Answer::Stored && fast_path.source == fast_path.promoted);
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
        for link in links.iter().copied() {
            match answer {
                Answer::Denied => self.on_denied(link),
                _ if is_final => self.on_decided(link, answer, now),
                Answer::Throttled { .. } => self.on_refused(link, RetryCause::Throttled),
                _ => self.on_refused(link, RetryCause::Failed),
            }
        }
        let series: Vec<_> = links.into_iter().map(|link| self.held[link].series).collect();
        series.iter().for_each(|index| self.table[*index].flight.on_answered());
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
        let (slot, position) = (request.source, request.position);
        let source = &mut self.sources[slot];
        source.on_answered(fingerprint.oldest, request.oldest_scraped, tail, now);
        if let Answer::Failed { .. } | Answer::Throttled { .. } = answer {
            source.scraped.on_push(request.oldest_scraped.unwrap_or(fingerprint.oldest), tail, now);
        }
        match answer {
            Answer::Stored | Answer::Rejected => return source.retries.on_decided(fingerprint),
            Answer::Denied => return,
            Answer::Failed { .. } => {
                source.retries.on_failed(fingerprint);
                request.retry_deadline = now.after(SENDER_BACKOFF_MAX.times(2));
            }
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
        self.on_delayed(slot, position, now);
    }

    /// Gives up throttled samples, as their sender has. The storage may have them, so they still
    /// cover their rounds.
    pub(super) fn give_up_throttled(&mut self, request: RequestIndex, places: &[u32], now: Millis) {
        self.note_given_up(request, places);
        let mut links: Vec<_> = places.iter().map(|&place| Link { request, place }).collect();
        links.sort_by_key(|link| self.held[*link].time);
        let series = links.iter().map(|link| self.held[*link].series).collect();
        let answer = Answer::Throttled { retry_after: None, quota: LimitKind::Rate };
        links.into_iter().for_each(|link| self.on_decided(link, answer, now));
        self.reexamine_series(series, now);
    }

    /// Remembers which samples of a request were dropped after a 429, in case the sender retries
    /// it.
    fn note_given_up(&mut self, request: RequestIndex, places: &[u32]) {
        if let HeldRequest { source, throttled: Some(fingerprint), .. } = self.held[request] {
            self.sources[source].retries.on_given_up(fingerprint, places.iter().copied());
        }
    }

    /// Re-examines series whose samples were just settled or marked for a retry.
    fn reexamine_series(&mut self, series: Vec<SeriesIndex>, now: Millis) {
        for index in series {
            self.table[index].minute = minute_of(now);
            self.drop_covered(index, now);
            if self.role == LedgerRole::Leads {
                self.advance(index, None, now);
            }
        }
    }

    /// Settles a sample after a final response. Its round counts as stored, even if it was
    /// rejected.
    fn on_decided(&mut self, link: Link, answer: Answer, now: Millis) {
        let (sample, HeldSample { series: index, interval, .. }) =
            (self.held.stamp(link), self.held[link]);
        let (series, time) = (&self.table[index], sample.time());
        if let Some(interval) = series.estimator.interval_or(interval)
            && self.rule(index, series.stored()).may_border_gap(link, interval)
        {
            self.close_round(index, time, interval, now);
        }
        self.table[index].on_stored(sample);
        self.newest_stored = self.newest_stored.max(Some(UnixMillis(time.min(self.present))));
        let is_filled = !self.sources.is_promoted(sample.source());
        if is_filled && answer == Answer::Stored {
            let promoted = self.sources[sample.source()].replicas[0];
            let HeldSample { scope, kind, .. } = self.held[link];
            self.targets.on_filled(scope, (index, kind, time), promoted);
        }
        if let Answer::Throttled { .. } = answer {
            self.missed.throttled.add(time, (self.held[link.request].id, link.place));
        }
        self.end(link, |counts| match answer {
            Answer::Rejected => counts.rejected += 1,
            Answer::Throttled { .. } => counts.throttled += 1,
            _ => {
                counts.stored += 1;
                counts.filled += u64::from(is_filled);
            }
        });
    }

    /// Marks a sample as awaiting a retry.
    pub(super) fn on_refused(&mut self, link: Link, cause: RetryCause) {
        self.held[link].state = State::Refused(cause);
        self.refused += 1;
        self.table[self.held[link].series].flight.add_refused();
        self.held.set_ready(link.request);
    }
}
