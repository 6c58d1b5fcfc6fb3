//! Puts the samples that may go into batches, and takes in the endpoints' answers to them.

use super::{Answer, Batch, Ledger, minute_of};
use crate::base::limits::SENDER_BACKOFF_MAX;
use crate::base::time::{Millis, UnixMillis};
use crate::ledger::held::{HeldSample, State};
use crate::ledger::link::{Link, RequestIndex};
use crate::ledger::missed::Miss;
use crate::ledger::retries::Refusal;
use crate::ledger::rule::{Duty, Next};
use crate::ledger::series::Flight;
use crate::ledger::table::SeriesIndex;
use crate::ledger::word::is_always_final;

impl Ledger {
    /// Returns the next batch of held samples. To be called after each input, until there is none.
    pub fn poll_batch(&mut self, now: Millis) -> Option<Batch> {
        while self.duty != Duty::Follows && !self.backoff.is_paused(now) {
            let index = self.held.poll_ready()?;
            let request = &mut self.held[index];
            if now < request.retried_until && self.sources[request.source].is_live {
                (request.awaited, request.due) = (Vec::new(), request.retried_until);
            } else if self.is_behind_batch(index) {
                self.held.defer(index);
            } else {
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
                    return batch;
                }
            }
        }
        None
    }

    /// Returns whether a sample of a request waits for an answer. Sent piece by piece, each round of a backlog
    /// would take more requests than the one before.
    fn is_behind_batch(&self, index: RequestIndex) -> bool {
        let is_behind = |it: &HeldSample| {
            it.state != State::Settled && self.table[it.series].flight == Flight::UnderWay
        };
        self.held[index].samples.iter().any(is_behind)
    }

    /// Sets all samples of a pinned request in flight that may go now, beside those at `places`, and notes what
    /// the others wait for.
    pub(super) fn batch_of(
        &mut self,
        index: RequestIndex,
        mut places: Vec<u32>,
        now: Millis,
    ) -> Option<Batch> {
        if self.duty == Duty::Follows {
            return None;
        }
        let request = &mut self.held[index];
        (request.awaited, request.due) = (Vec::new(), Millis(u64::MAX));
        let (count, calm) = (request.samples.len(), self.calm(index));
        for link in (0..count as u32).map(|place| Link { request: index, place }) {
            let HeldSample { state, series, .. } = self.held[link];
            // A covered sample may be the one that another source's has waited for.
            if state != State::InFlight
                && series != SeriesIndex::NONE
                && self.table[series].held != Link::NONE
                && !calm.is_some_and(|calm| self.advance_steady(calm, link, &mut places, now))
            {
                self.advance(series, Some((index, &mut places)), now);
            }
        }
        if places.is_empty() {
            return None;
        }
        places.sort_unstable();
        self.held.pin(index);
        Some(Batch { request: self.held[index].id, places, index, forwarded: None })
    }

    /// Applies the rule to a series. Samples that may go join `batch` if they are of its request; any other
    /// request becomes ready.
    fn advance(
        &mut self,
        index: SeriesIndex,
        mut batch: Option<(RequestIndex, &mut Vec<u32>)>,
        now: Millis,
    ) {
        let series = &self.table[index];
        if series.held == Link::NONE || series.flight == Flight::UnderWay {
            return;
        }
        let (mut first, mut stored, mut goes) = (series.held, series.stored(), false);
        loop {
            match (self.rule(index, stored).next(first, now), &mut batch) {
                (Next::Nothing, _) => break,
                (Next::Goes(link, pace), Some((request, places))) if link.request == *request => {
                    if self.held[link].state == State::Refused {
                        self.refused -= 1;
                    } else {
                        self.held.pass_over(first, link, stored.newest);
                    }
                    let pace = self.table[index].steps.lasting(pace);
                    (self.held[link].state, self.held[link].pace) = (State::InFlight, pace);
                    places.push(link.place);
                    (first, stored) = (self.held[link].next, stored.with(self.held.stamp(link)));
                    goes = true;
                }
                (Next::Goes(link, _), _) => break self.held.set_ready(link.request),
                // The answer may change that.
                (Next::Withheld(_), _) if goes => break,
                (Next::Withheld(link), _) => {
                    self.withhold(link, now);
                    self.drop_covered(index, now);
                    first = self.table[index].held;
                }
                (Next::Waits { link, awaited, due }, _) => {
                    break self.held[link.request].on_waiting(awaited, due);
                }
            }
        }
        if goes {
            self.table[index].flight = Flight::UnderWay;
        }
    }

    fn withhold(&mut self, link: Link, now: Millis) {
        let request = &self.held[link.request];
        if is_always_final(self.held[link].scope, &self.sources[request.source]) {
            return self.end(link, |counts| counts.covered += 1);
        }
        // Once the promoted source begins the series, its sample may be stored for this round.
        let HeldSample { series, time, .. } = self.held[link];
        let said = self.table[series].newest_of(self.sources.speaker(request.source, time));
        if said.is_some_and(|it| it.time() >= time) {
            return self.drop_sample(link, Miss::Withheld, now);
        }
        self.last_withheld = Some((request.id, link.place));
        self.end(link, |counts| counts.withheld += 1);
    }

    pub fn on_answer(&mut self, batch: Batch, answer: Answer, now: Millis) {
        let Batch { index: request, places, forwarded, .. } = batch;
        if let Some(fingerprint) = forwarded {
            let source = &mut self.sources[self.held[request].source];
            source.on_answered(fingerprint.oldest, now);
            match answer {
                Answer::Failed { .. } => source.retries.on_refused(fingerprint, Refusal::Failed),
                Answer::Throttled { .. } => {
                    source.retries.on_refused(fingerprint, Refusal::Throttled)
                }
                Answer::Stored | Answer::Rejected | Answer::Denied => {}
            }
        }
        let mut gives_up = false;
        match answer {
            Answer::Stored | Answer::Rejected | Answer::Denied => {
                self.backoff.on_taken();
                self.sources[self.held[request].source].is_denied = answer == Answer::Denied;
            }
            Answer::Failed { retry_after } => {
                self.backoff.on_refused(retry_after, now);
                if forwarded.is_some() {
                    self.held[request].retried_until = now.after(SENDER_BACKOFF_MAX.times(2));
                }
            }
            Answer::Throttled { retry_after } => {
                gives_up = self.backoff.on_throttled(retry_after, now) >= self.settings.hold_window;
            }
        }
        let calm = self.calm(request).filter(|calm| answer == Answer::Stored && calm.is_of_best());
        let (mut links, mut steady, minute) = (Vec::new(), 0, minute_of(now));
        for link in places.into_iter().map(|place| Link { request, place }) {
            let HeldSample { state, time, .. } = self.held[link];
            if state == State::InFlight
                && calm.is_some_and(|calm| self.store_steady(calm, link, minute))
            {
                self.newest_stored =
                    self.newest_stored.max(Some(UnixMillis(time.min(self.present))));
                steady += 1;
            } else if state == State::InFlight {
                links.push(link);
            }
        }
        self.sources[self.held[request].source].counts.stored += steady;
        // A sender may have the samples of a series in any order.
        if links.iter().any(|link| self.table[self.held[*link].series].held != *link) {
            links.sort_by_key(|link| self.held[*link].time);
        }
        for link in links.iter().copied() {
            match answer {
                Answer::Stored | Answer::Rejected => self.on_decided(link, answer, now),
                Answer::Denied => self.on_denied(link),
                Answer::Throttled { .. } | Answer::Failed { .. } => self.on_refused(link),
            }
        }
        if gives_up {
            self.drop_throttled(now);
        }
        for index in links.into_iter().map(|link| self.held[link].series).collect::<Vec<_>>() {
            let series = &mut self.table[index];
            series.minute = minute;
            series.flight = if self.refused > 0 { Flight::Refused } else { Flight::Idle };
            self.drop_covered(index, now);
            if self.duty != Duty::Follows {
                self.advance(index, None, now);
            }
        }
        self.held.unpin(request);
        self.held.resume_deferred();
    }

    fn on_decided(&mut self, link: Link, answer: Answer, now: Millis) {
        let (sample, HeldSample { series: index, pace, .. }) =
            (self.held.stamp(link), self.held[link]);
        let (series, time) = (&mut self.table[index], sample.time());
        let pace = series.steps.pace_or(pace);
        if let Some((newest, pace)) =
            series.stored().value_time.zip(pace).filter(|_| !sample.is_marker())
        {
            match time > newest {
                true => self.gaps.on_stored(index, [newest, time], pace, now),
                false => self.gaps.fill(index, time, pace, now),
            }
        }
        series.on_stored(sample);
        self.newest_stored = self.newest_stored.max(Some(UnixMillis(time.min(self.present))));
        let is_filled = !self.sources.is_promoted(sample.source());
        if is_filled && answer == Answer::Stored {
            let promoted = self.sources[sample.source()].replicas[0];
            self.targets.on_filled(self.held[link].scope, promoted, time);
        }
        self.end(link, |counts| match answer {
            Answer::Rejected => counts.rejected += 1,
            _ => {
                counts.stored += 1;
                counts.filled += u64::from(is_filled);
            }
        });
    }

    pub(super) fn on_refused(&mut self, link: Link) {
        self.held[link].state = State::Refused;
        self.refused += 1;
        self.held.set_ready(link.request);
    }
}
