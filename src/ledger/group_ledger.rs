//! The ledger of one group, as a machine: requests, answers and ticks go in, batches come out.
//!
//! The ledger sees no bodies. Its caller reads a request into [`Sample`]s, keeps the body until the request is
//! released, and sends the samples that a [`Batch`] names. A batch is part of one request, so it has that
//! sender's credentials, and is never larger than what the sender has sent.
//!
//! A series is looked at when something happens to it: a sample comes, or an answer. A tick looks only at
//! requests, each of which knows the sources and the time that its samples wait for.

use std::collections::BTreeSet;

use crate::base::time::{Millis, UnixMillis};
use crate::election::source::SourceId;
use crate::ledger::backoff::Backoff;
use crate::ledger::counts::SampleCounts;
use crate::ledger::gaps::Gaps;
use crate::ledger::held::{HeldRequests, HeldSample, RequestId, State};
use crate::ledger::link::{Link, RequestIndex};
use crate::ledger::rule::{Next, Rule};
use crate::ledger::series::{Kind, Stamp, Stored};
use crate::ledger::sources::{RankedSource, Slot, Sources};
use crate::ledger::table::{PARTS, SeriesIndex, SeriesTable};
use crate::queue::settings::OutOfOrder;
use crate::wire::remote_write::series::SeriesId;

/// A series without a sample for so many minutes has ended: longer than the longest scrape interval.
const FORGOTTEN_AFTER_MINUTES: u8 = 11;
const MINUTE: Millis = Millis(60_000);
/// One part of the table is searched for ended series after this time, and all of them in a minute.
const SWEEP_EVERY: Millis = Millis(MINUTE.0 / PARTS as u64);

#[derive(Clone, Copy, Debug)]
pub struct LedgerSettings {
    /// No sample waits longer for another source, unless its series' step is longer.
    pub hold_window: Millis,
    pub out_of_order: OutOfOrder,
}

/// A sample or histogram of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    pub series: SeriesId,
    pub time: UnixMillis,
    pub kind: Kind,
}

/// The fate of a request that has come.
#[derive(Debug)]
pub enum Admission {
    /// The source gets the answer to `batch`, or 204 if there is none. The caller keeps the body until
    /// [`Ledger::poll_released`] names the request.
    Taken { request: RequestId, batch: Option<Batch> },
    /// The request would wait behind refused samples. Its source gets 503, and keeps it.
    Behind,
}

/// Samples of one request that go to the endpoints now. It must come back to [`Ledger::on_answer`].
#[derive(Debug)]
#[must_use]
pub struct Batch {
    pub request: RequestId,
    /// Places of the samples in their request, ascending.
    pub places: Vec<u32>,
    index: RequestIndex,
    /// The oldest sample of the request, if its source waits for the answer.
    forwarded: Option<i64>,
}

/// The answer of all endpoints together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    Stored,
    /// 400 or 409: the storage has decided, and is not asked about these rounds again.
    Rejected,
    /// 401 or 403, after all credentials were tried. Another source's samples may take their place.
    Denied,
    Throttled {
        retry_after: Option<Millis>,
    },
    /// A 5xx, or no answer.
    Failed {
        retry_after: Option<Millis>,
    },
}

#[derive(Debug)]
pub struct Ledger {
    settings: LedgerSettings,
    table: SeriesTable,
    sources: Sources,
    held: HeldRequests,
    gaps: Gaps,
    backoff: Backoff,
    /// Number of samples in [`State::Refused`].
    refused: usize,
    /// Number of parts that were swept since the start of the process.
    swept: u64,
}

impl Ledger {
    pub fn new(settings: LedgerSettings) -> Ledger {
        let (table, sources, held, gaps, backoff) = Default::default();
        Ledger { settings, table, sources, held, gaps, backoff, refused: 0, swept: 0 }
    }

    /// Takes all sources that the election knows, the best first. To be called at each change, and before a
    /// source's first request.
    pub fn on_election(&mut self, ranked: &[RankedSource]) {
        self.sources.on_election(ranked);
        self.held.set_ready_where(|_| true);
    }

    pub fn on_request(&mut self, source: SourceId, samples: &[Sample], now: Millis) -> Admission {
        let source = self.sources.slot_of(source).expect("the election has named the source");
        let oldest = samples.iter().map(time_of).min();
        oldest.into_iter().for_each(|oldest| self.sources[source].on_push(oldest, now));
        if self.refused > 0 && self.sources.is_promoted(source) && self.is_behind(source, samples) {
            return Admission::Behind;
        }
        let index = self.held.add(source, samples.len(), now);
        self.sources[source].held_requests += 1;
        samples.iter().for_each(|sample| self.take_in(index, sample, now));
        let request = self.held[index].id;
        let batch = self.batch_of(index, now).map(|batch| Batch { forwarded: oldest, ..batch });
        oldest
            .filter(|_| batch.is_some())
            .into_iter()
            .for_each(|it| self.sources[source].on_forwarded(it));
        self.held.on_complete(index);
        Admission::Taken { request, batch }
    }

    /// Returns whether a series of the request has refused samples that the request does not repeat.
    fn is_behind(&self, source: Slot, samples: &[Sample]) -> bool {
        let (mut refused, mut repeated) = (BTreeSet::new(), BTreeSet::new());
        for sample in samples {
            let Some(series) = self.table.find(sample.series) else { continue };
            let chain = self.held.chain(self.table[series].held);
            for link in chain.filter(|link| self.held[*link].state == State::Refused) {
                refused.insert(link);
                if self.held.stamp(link) == Stamp::new(time_of(sample), source, sample.kind) {
                    repeated.insert(link);
                }
            }
        }
        refused.len() > repeated.len()
    }

    fn take_in(&mut self, request: RequestIndex, sample: &Sample, now: Millis) {
        let index = self.table.find_or_add(sample.series);
        let (series, time, kind) = (&mut self.table[index], time_of(sample), sample.kind);
        let stamp = Stamp::new(time, self.held[request].source, kind);
        series.minute = minute_of(now);
        // The distance that ends a gap must not make that gap look usual.
        let before = series.steps.pace();
        series.on_sample(stamp, |source| self.sources.rank_of(source));
        let (pace, next, state) = (series.steps.pace().min(before), Link::NONE, State::Waiting);
        let link = self.held.push(
            request,
            HeldSample { time, next, series: index, pace, kind, state, is_passed_over: false },
        );
        let twin = self.held.chain(series.held).find(|other| self.held.stamp(*other) == stamp);
        match twin.map(|twin| (twin, self.held[twin].state)) {
            None => self.held.link(&mut series.held, link),
            // The twin stays until it is acknowledged.
            Some((_, State::InFlight)) => self.held.settle(link),
            // A retry takes over, so that its source gets the endpoints' answer.
            Some((twin, state)) => {
                (self.held[link].state, self.held[link].pace) = (state, self.held[twin].pace);
                self.held.unlink(&mut series.held, twin);
                self.held.link(&mut series.held, link);
                self.held.settle(twin);
            }
        }
        self.drop_covered(index, now);
    }

    /// Returns the next batch of held samples. To be called after each input, until there is none.
    pub fn poll_batch(&mut self, now: Millis) -> Option<Batch> {
        while !self.backoff.is_paused(now) {
            let index = self.held.poll_ready()?;
            if let Some(batch) = self.batch_of(index, now) {
                return Some(batch);
            }
        }
        None
    }

    /// Sets all samples of a request in flight that may go now, and notes what the others wait for.
    fn batch_of(&mut self, index: RequestIndex, now: Millis) -> Option<Batch> {
        let request = &mut self.held[index];
        (request.awaited, request.due) = (Vec::new(), Millis(u64::MAX));
        let mut places = Vec::new();
        for place in 0..request.samples.len() as u32 {
            let HeldSample { state, series, .. } = self.held[Link { request: index, place }];
            // A covered sample may be the one that another source's has waited for.
            if state != State::InFlight {
                self.advance(series, Some((index, &mut places)), now);
            }
        }
        places.sort_unstable();
        let request = self.held[index].id;
        (!places.is_empty()).then_some(Batch { request, places, index, forwarded: None })
    }

    /// Applies the rule to a series. Samples that may go join `batch` if they are of its request; any other
    /// request becomes ready.
    fn advance(
        &mut self,
        index: SeriesIndex,
        mut batch: Option<(RequestIndex, &mut Vec<u32>)>,
        now: Millis,
    ) {
        let (mut first, mut stored) = (self.table[index].held, self.table[index].stored());
        if self.held.chain(first).any(|link| self.held[link].state == State::InFlight) {
            return;
        }
        loop {
            match (self.rule(index, stored).next(first, now), &mut batch) {
                (Next::Nothing, _) => return,
                (Next::Goes(link, pace), Some((request, places))) if link.request == *request => {
                    if self.held[link].state == State::Refused {
                        self.refused -= 1;
                    } else {
                        self.held.pass_over(first, link, stored.newest);
                    }
                    (self.held[link].state, self.held[link].pace) = (State::InFlight, pace);
                    places.push(link.place);
                    (first, stored) = (self.held[link].next, stored.with(self.held.stamp(link)));
                }
                (Next::Goes(link, _), _) => return self.held.set_ready(link.request),
                (Next::Waits { link, awaited, due }, _) => {
                    return self.held[link.request].on_waiting(awaited, due);
                }
            }
        }
    }

    fn rule(&self, index: SeriesIndex, stored: Stored) -> Rule<'_> {
        let Ledger { table, held, sources, gaps, backoff, .. } = self;
        let LedgerSettings { hold_window, out_of_order } = self.settings;
        let (series, well_since) = (&table[index], backoff.paused_until());
        Rule { series, stored, held, sources, gaps, hold_window, well_since, out_of_order }
    }

    /// Settles the waiting samples of a series that are covered by what the endpoints have acknowledged.
    fn drop_covered(&mut self, index: SeriesIndex, now: Millis) {
        loop {
            let (link, stored) = (self.table[index].held, self.table[index].stored());
            let waits = link != Link::NONE && self.held[link].state == State::Waiting;
            if !waits || !self.rule(index, stored).is_covered(link) {
                return;
            }
            self.on_covered(link, now);
        }
    }

    fn on_covered(&mut self, link: Link, now: Millis) {
        let HeldSample { series, time, kind, .. } = self.held[link];
        let rule = self.rule(series, self.table[series].stored());
        if let Some(pace) = rule.pace(link).filter(|_| rule.is_late(link)) {
            // A round is missed once, however many sources bring it.
            self.gaps.fill(series, time, pace, now);
            self.end(link, |counts| counts.late += 1);
        } else if kind != Kind::StaleMarker && rule.is_before_first(link) {
            self.end(link, |counts| counts.before_first += 1);
        } else {
            self.end(link, |counts| counts.covered += 1);
        }
    }

    pub fn on_answer(&mut self, batch: Batch, answer: Answer, now: Millis) {
        let source = self.held[batch.index].source;
        batch
            .forwarded
            .into_iter()
            .for_each(|oldest| self.sources[source].on_answered(oldest, now));
        let mut gives_up = false;
        match answer {
            Answer::Stored | Answer::Rejected | Answer::Denied => self.backoff.on_taken(),
            Answer::Failed { retry_after } => self.backoff.on_refused(retry_after, now),
            Answer::Throttled { retry_after } => {
                gives_up = self.backoff.on_throttled(retry_after, now) >= self.settings.hold_window;
            }
        }
        let mut links: Vec<Link> =
            batch.places.iter().map(|place| Link { request: batch.index, place: *place }).collect();
        // A sender may have the samples of a series in any order.
        links.sort_by_key(|link| self.held[*link].time);
        let touched: Vec<SeriesIndex> = links.iter().map(|link| self.held[*link].series).collect();
        for link in links {
            match answer {
                Answer::Stored | Answer::Rejected => self.on_decided(link, answer, now),
                Answer::Denied => self.end(link, |counts| counts.denied += 1),
                Answer::Throttled { .. } | Answer::Failed { .. } => self.on_refused(link),
            }
        }
        if gives_up {
            self.give_up_all_that_waits();
        }
        for index in touched {
            self.table[index].minute = minute_of(now);
            self.drop_covered(index, now);
            self.advance(index, None, now);
        }
    }

    fn on_decided(&mut self, link: Link, answer: Answer, now: Millis) {
        let (sample, HeldSample { series: index, pace, .. }) =
            (self.held.stamp(link), self.held[link]);
        let (series, time) = (&mut self.table[index], sample.time());
        let stored = series.stored();
        if let Some((newest, pace)) =
            stored.value_time.zip(pace.unpack()).filter(|_| !sample.is_marker())
        {
            match time > newest {
                true => self.gaps.on_stored(index, [newest, time], pace, now),
                false => self.gaps.fill(index, time, pace, now),
            }
        }
        series.on_stored(sample);
        let is_filled = !self.sources.is_promoted(sample.source());
        self.end(link, |counts| match answer {
            Answer::Rejected => counts.rejected += 1,
            _ => {
                (counts.stored, counts.filled) =
                    (counts.stored + 1, counts.filled + u64::from(is_filled))
            }
        });
    }

    fn on_refused(&mut self, link: Link) {
        self.held[link].state = State::Refused;
        self.refused += 1;
        self.held.set_ready(link.request);
    }

    /// Takes a sample out of its series, and counts its end.
    fn end(&mut self, link: Link, count: impl FnOnce(&mut SampleCounts)) {
        let HeldSample { series, state, .. } = self.held[link];
        self.held.unlink(&mut self.table[series].held, link);
        self.refused -= usize::from(state == State::Refused);
        count(&mut self.sources[self.held[link.request].source].counts);
        self.held.settle(link);
    }

    fn give_up_all_that_waits(&mut self) {
        let mut waiting = Vec::new();
        for (request, held) in self.held.iter() {
            let waits = |it: &HeldSample| matches!(it.state, State::Waiting | State::Refused);
            let places = (0..).zip(&held.samples).filter(|(_, sample)| waits(sample));
            waiting.extend(places.map(|(place, _)| Link { request, place }));
        }
        waiting.into_iter().for_each(|link| self.end(link, |counts| counts.throttled += 1));
    }

    /// To be called several times a second.
    pub fn on_tick(&mut self, now: Millis) {
        let has_passed =
            |(source, horizon): &(Slot, i64)| self.sources[*source].has_passed(*horizon);
        self.held.set_ready_where(|request| {
            now >= request.due || request.awaited.iter().any(has_passed)
        });
        self.gaps.forget_before(now.since(MINUTE.times(FORGOTTEN_AFTER_MINUTES.into())));
        let due = now.0 / SWEEP_EVERY.0;
        for part in self.swept.max(due.saturating_sub(PARTS as u64))..due {
            self.table.sweep(part as usize % PARTS, |series| {
                let minutes = minute_of(now).wrapping_sub(series.minute);
                minutes > FORGOTTEN_AFTER_MINUTES && series.held == Link::NONE
            });
        }
        self.swept = due;
    }

    /// Returns a request whose samples have all ended, so that its body is not needed any more.
    pub fn poll_released(&mut self) -> Option<RequestId> {
        let (request, source) = self.held.poll_released()?;
        self.sources[source].held_requests -= 1;
        Some(request)
    }

    /// Returns `None` for a source that the election has forgotten.
    pub fn counts(&self, source: SourceId) -> Option<SampleCounts> {
        self.sources.slot_of(source).map(|slot| self.sources[slot].counts)
    }

    pub fn series(&self) -> usize {
        self.table.series()
    }

    /// Memory of the ledger, without the bodies that its caller keeps.
    pub fn bytes(&self) -> usize {
        self.table.bytes() + self.held.bytes() + self.gaps.bytes()
    }
}

fn time_of(sample: &Sample) -> i64 {
    sample.time.0.clamp(-Stamp::TIME_MAX, Stamp::TIME_MAX)
}

fn minute_of(now: Millis) -> u8 {
    (now.0 / MINUTE.0) as u8
}
