//! The filter of a hand-over: only samples that are newer than the delivered ones pass.
//!
//! Replicas scrape at different moments. A sample of the new source that is nearer to the last one
//! delivered than the sample before it belongs to the same scrape round, and is covered: else a
//! counter could seem to fall where a scrape was slow.
//!
//! Only what others have delivered covers samples of a source. Its own requests may overtake each
//! other, and go out in the order in which they come; only its newest sample does not go out again.
//! The series of the new source have a watermark of their own for that. Those of an old one have no
//! room for it: its late samples pass if they are newer than everything of all others.
//!
//! All times in the watermark are by our clock, or earlier. Without that, everything that comes after
//! a source whose clock was ahead would be covered until it is as far.

use crate::base::limits::LOW_MARK_SPAN_MIN;
use crate::base::time::{Millis, UnixMillis};
use crate::election::clock_offset::ClockAhead;
use crate::election::delivered_bounds::DeliveredBounds;
use crate::election::group_view::HandoverSide;
use crate::handover::spells::SampleTimes;
use crate::handover::watermark::Watermark;
use crate::wire::remote_write::encoding::Decoder;
use crate::wire::remote_write::error::BodyError;
use crate::wire::remote_write::filter::{self, Filter};
use crate::wire::remote_write::hashed_series::{HashedSeries, each_hashed_series};
use crate::wire::remote_write::points::Span;
use crate::wire::remote_write::series::{SeriesHasher, SeriesId};
use crate::wire::remote_write::series_labels::NewestPoint;
use crate::wire::remote_write::series_set::SeriesSet;
use crate::wire::remote_write::snappy;
use crate::wire::remote_write::survey::{SeriesMention, Surveyor};
use crate::wire::remote_write::write_request::WriteRequest;

/// The part of a request that passes.
#[derive(Clone, Debug)]
pub enum FilteredRequest {
    Nothing,
    All,
    Some(WriteRequest),
}

#[derive(Clone, Debug)]
pub struct FilterResult {
    pub passed: FilteredRequest,
    /// Number of samples and histograms that passed.
    pub passed_points: u64,
    /// Number of those that did not.
    pub skipped_points: u64,
}

/// When a passed sample counts as delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoteDelivered {
    /// At once: a replayed request is sent until it is stored.
    AtOnce,
    /// After the answer: the source of a live request may have to send it again.
    Later,
}

/// A new source that is no further behind than this has caught up: a batch waits for so long
/// (`batch_send_deadline`).
const NEAR_MS: i64 = LOW_MARK_SPAN_MIN.0 as i64;

/// The newest delivered timestamp of each series, and the series that the new source has taken
/// over.
#[derive(Debug)]
pub struct SampleFilter {
    /// The newest sample of each series that the old source has delivered.
    watermark: Watermark,
    /// The newest sample of each series that the new source has delivered.
    of_new_source: Watermark,
    bounds: DeliveredBounds,
    newest: Option<UnixMillis>,
    /// The newest sample of old sources.
    newest_of_old: Option<UnixMillis>,
    /// The newest sample of all but the old source whose requests come now.
    newest_of_others: Option<UnixMillis>,
    /// The next request of that source may have been sent before.
    is_repeated: bool,
    /// The promoted source has delivered a series twice. So all series that it sends as often are
    /// known.
    has_seen_round: bool,
    /// The clock of the source whose requests come now.
    clock: ClockAhead,
    common_interval_ms: Option<i64>,
}

/// Tools for reading bodies, shared by all filters of a thread.
#[derive(Debug)]
pub struct BodyReader {
    decoded_bytes_max: usize,
    surveyor: Surveyor,
    decoder: Decoder,
    newest_ms: Vec<Option<i64>>,
    /// Samples that the new source sends again, because an answer was lost.
    repeated_ms: Vec<Option<i64>>,
    passed: Vec<SeriesMention>,
    /// Series of entries without samples, such as exemplars.
    undated: Vec<SeriesId>,
    /// Series that the watermark does not know.
    unknown: Vec<SeriesId>,
    nearly_taken_over: Vec<SeriesId>,
    times: Vec<i64>,
}

impl BodyReader {
    /// Bodies may decode to `decoded_bytes_max` bytes. Filters that two readers use need one hasher
    /// for both.
    pub fn new(hasher: SeriesHasher, decoded_bytes_max: usize) -> BodyReader {
        BodyReader {
            decoded_bytes_max,
            surveyor: Surveyor::new(hasher, decoded_bytes_max),
            decoder: Decoder::default(),
            newest_ms: Vec::new(),
            repeated_ms: Vec::new(),
            passed: Vec::new(),
            undated: Vec::new(),
            unknown: Vec::new(),
            nearly_taken_over: Vec::new(),
            times: Vec::new(),
        }
    }

    /// `None`: it has no sample, or can't be read.
    pub fn times_of(&mut self, request: &WriteRequest) -> Option<SampleTimes> {
        let (protocol, body) = (request.protocol(), request.body());
        let (limit, decoder) = (self.decoded_bytes_max, &mut self.decoder);
        let span = Span::of_block(protocol, body, limit, decoder, &mut self.times).ok()??;
        Some(SampleTimes { oldest_ms: span.oldest_ms, newest_ms: span.newest_ms })
    }

    /// See [`each_hashed_series`]. The series have no replica labels.
    pub fn each_series(
        &mut self,
        request: &WriteRequest,
        on: impl FnMut(&HashedSeries<'_>, NewestPoint),
    ) -> Result<(), BodyError> {
        let message = request.message(&mut self.decoder, self.decoded_bytes_max)?;
        each_hashed_series(request.protocol(), &message, on)
    }

    /// The series that have passed the filter in the last request.
    pub fn passed_series(&self) -> SeriesSet {
        let ids = self.passed.iter().map(|mention| &mention.id).chain(&self.undated);
        SeriesSet::of(ids.map(|id| id.0 as u64).collect())
    }

    /// Never lowers the limit: delivered and held requests could not be read any more, and would go
    /// out twice.
    pub fn raise_decoded_bytes_max(&mut self, bytes: usize) {
        self.decoded_bytes_max = self.decoded_bytes_max.max(bytes);
        self.surveyor.set_decoded_bytes_max(self.decoded_bytes_max);
    }
}

impl SampleFilter {
    pub fn new() -> SampleFilter {
        SampleFilter {
            watermark: Watermark::new(),
            of_new_source: Watermark::new(),
            bounds: DeliveredBounds::NOTHING,
            newest: None,
            newest_of_old: None,
            newest_of_others: None,
            is_repeated: false,
            has_seen_round: false,
            clock: ClockAhead::default(),
            common_interval_ms: None,
        }
    }

    /// Notes the samples of a delivered request. The new source's take over their series. After an
    /// error, the samples before the fault are noted.
    pub fn note_delivered(
        &mut self,
        reader: &mut BodyReader,
        side: HandoverSide,
        request: &WriteRequest,
    ) -> Result<(), BodyError> {
        let body = reader.decoder.decode(request.body(), reader.decoded_bytes_max)?;
        let mut survey = reader.surveyor.open(request.protocol(), body)?;
        loop {
            let batch = survey.next_batch()?;
            if batch.is_empty() {
                return Ok(());
            }
            match side {
                HandoverSide::Old => {
                    self.watermark.raise_all(batch, self.clock.most_ms);
                    self.newest_of_old = self.newest_of_old.max(newest_of(batch, self.clock));
                }
                HandoverSide::New => {
                    self.watermark.look_up(batch, &mut reader.newest_ms);
                    let all = batch.iter().zip(&reader.newest_ms);
                    let unknown =
                        all.filter(|(it, newest)| newest.is_none() && it.counts.dated() > 0);
                    reader.unknown.clear();
                    reader.unknown.extend(unknown.map(|(mention, _)| mention.id));
                    take_over(&mut self.watermark, self.bounds, &reader.unknown, batch);
                    self.of_new_source.note_all(batch, self.clock.most_ms);
                    self.has_seen_round |= has_interval(&self.of_new_source, batch);
                }
            }
            self.newest = self.newest.max(newest_of(batch, self.clock));
        }
    }

    /// Notes a request that the promoted source delivered before a hand-over from it. Its series are
    /// marked as that source's until [`SampleFilter::forget_taken_over`].
    pub fn note_promoted(
        &mut self,
        reader: &mut BodyReader,
        request: &WriteRequest,
    ) -> Result<(), BodyError> {
        let body = reader.decoder.decode(request.body(), reader.decoded_bytes_max)?;
        let mut survey = reader.surveyor.open(request.protocol(), body)?;
        loop {
            let batch = survey.next_batch()?;
            if batch.is_empty() {
                return Ok(());
            }
            self.watermark.note_all_taken_over(batch, self.clock.most_ms);
            self.has_seen_round |= has_interval(&self.watermark, batch);
            self.newest = self.newest.max(newest_of(batch, self.clock));
        }
    }

    /// Compares requests of another source with the series of the promoted one. True: a series is
    /// common. It ends at the first, so that it costs replicas next to nothing. `None`: one of them
    /// has no series yet, or hardly any.
    pub fn has_common_series<'r>(
        &self,
        reader: &mut BodyReader,
        requests: impl Iterator<Item = &'r WriteRequest>,
    ) -> Option<bool> {
        let is_known = self.watermark.not_taken_over() < self.watermark.len();
        if !is_known || !self.has_seen_round {
            return None;
        }
        let mut has_series = false;
        for request in requests {
            let decoded = request.message(&mut reader.decoder, reader.decoded_bytes_max);
            let Ok(body) = decoded else { continue };
            let Ok(mut survey) = reader.surveyor.open(request.protocol(), &body) else { continue };
            while let Ok(batch) = survey.next_batch()
                && !batch.is_empty()
            {
                let mut dated =
                    batch.iter().filter(|mention| mention.counts.dated() > 0).peekable();
                has_series |= dated.peek().is_some();
                if dated.any(|mention| self.watermark.is_taken_over(mention.id)) {
                    return Some(true);
                }
            }
        }
        has_series.then_some(false)
    }

    /// Lets the new source take over the series of a request that the endpoint may have stored. Its
    /// samples do not count as delivered, for the source sends them again.
    pub fn reserve_for_new_source(
        &mut self,
        reader: &mut BodyReader,
        request: &WriteRequest,
    ) -> Result<(), BodyError> {
        let body = reader.decoder.decode(request.body(), reader.decoded_bytes_max)?;
        let mut survey = reader.surveyor.open(request.protocol(), body)?;
        loop {
            let batch = survey.next_batch()?;
            if batch.is_empty() {
                return Ok(());
            }
            let dated = batch.iter().filter(|mention| mention.counts.dated() > 0);
            reader.unknown.clear();
            reader.unknown.extend(dated.map(|mention| mention.id));
            take_over(&mut self.watermark, self.bounds, &reader.unknown, batch);
        }
    }

    /// Filters a request of one side. Each new sample of the new source takes over its series. A
    /// live sample that is only a little older than the delivered ones silences the fallback for
    /// its series: else a new source with a longer way would always come too late.
    pub fn filter(
        &mut self,
        reader: &mut BodyReader,
        side: HandoverSide,
        note: NoteDelivered,
        request: &WriteRequest,
    ) -> Result<FilterResult, BodyError> {
        let body = request.message(&mut reader.decoder, reader.decoded_bytes_max)?;
        let mut survey = reader.surveyor.open(request.protocol(), &body)?;
        let mut filter = Filter::of(request.protocol(), &body);
        reader.passed.clear();
        reader.undated.clear();
        reader.nearly_taken_over.clear();
        reader.unknown.clear();
        loop {
            let batch = survey.next_batch()?;
            if batch.is_empty() {
                break;
            }
            reader.undated.extend(batch.iter().filter(|it| it.counts.dated() == 0).map(|it| it.id));
            self.watermark.look_up(batch, &mut reader.newest_ms);
            if side == HandoverSide::Old {
                let late_after = self.late_after_ms(note);
                for (mention, newest_ms) in batch.iter().zip(&reader.newest_ms) {
                    let after = covered_until_ms(self.bounds, *newest_ms, note);
                    let is_mute = self.watermark.is_near(mention.id);
                    let is_taken_over = is_mute && self.watermark.is_taken_over(mention.id);
                    let mut passes = false;
                    filter.take(mention, |timestamp_ms| {
                        let time = self.clock.latest_ms(timestamp_ms);
                        let is_newest = Some(self.clock.earliest_ms(timestamp_ms)) == *newest_ms;
                        let may_pass = match time > after {
                            true => !is_mute,
                            false => !is_taken_over && time > late_after,
                        };
                        let is_new = may_pass && !is_newest;
                        passes |= is_new;
                        is_new
                    })?;
                    if passes {
                        reader.passed.push(*mention);
                    }
                }
                continue;
            }
            self.of_new_source.look_up(batch, &mut reader.repeated_ms);
            let times = reader.newest_ms.iter().zip(&reader.repeated_ms);
            for (mention, (newest_ms, repeated_ms)) in batch.iter().zip(times) {
                let mut after = covered_until_ms(self.bounds, *newest_ms, note);
                // Live, the old source may go on: the next round would be its again, and so for ever.
                let time = self.clock.latest_ms(mention.newest_ms);
                if note == NoteDelivered::AtOnce && time > after {
                    let round_until_ms = self.round_until_ms(mention.id, *newest_ms);
                    let is_covered = time <= round_until_ms;
                    // The end of a series is told once. Without it, the last value would stay.
                    if !(is_covered && filter.has_stale_marker(mention)) {
                        after = after.max(round_until_ms);
                    }
                    if time <= after {
                        // It may come again, in another request.
                        self.watermark.note_covered(mention.id, time);
                    }
                }
                let mut passes = false;
                filter.take(mention, |timestamp_ms| {
                    let is_repeated = Some(self.clock.earliest_ms(timestamp_ms)) == *repeated_ms;
                    let is_new = self.clock.latest_ms(timestamp_ms) > after && !is_repeated;
                    passes |= is_new;
                    is_new
                })?;
                if passes {
                    reader.passed.push(*mention);
                    if newest_ms.is_none() {
                        reader.unknown.push(mention.id);
                    }
                } else if note == NoteDelivered::Later {
                    let is_near = time.saturating_add(NEAR_MS) > after;
                    if is_near && mention.counts.dated() > 0 {
                        reader.nearly_taken_over.push(mention.id);
                    }
                }
            }
        }
        let outcome = filter.finish(survey.has_metadata());
        if note == NoteDelivered::AtOnce {
            self.newest = self.newest.max(newest_of(&reader.passed, self.clock));
        }
        match (side, note) {
            (HandoverSide::New, note) => {
                take_over(&mut self.watermark, self.bounds, &reader.unknown, &reader.passed);
                if note == NoteDelivered::AtOnce {
                    self.of_new_source.note_all(&reader.passed, self.clock.most_ms);
                    self.has_seen_round |= has_interval(&self.of_new_source, &reader.passed);
                }
            }
            (HandoverSide::Old, NoteDelivered::AtOnce) => {
                self.watermark.raise_all(&reader.passed, self.clock.most_ms);
                let newest = newest_of(&reader.passed, self.clock);
                self.newest_of_old = self.newest_of_old.max(newest);
            }
            (HandoverSide::Old, NoteDelivered::Later) => {}
        }
        reader.nearly_taken_over.drain(..).for_each(|id| self.watermark.mark_near(id));
        let passed = match outcome.filtered {
            filter::Filtered::NothingNew => FilteredRequest::Nothing,
            filter::Filtered::AllNew if request.replica_labels().is_none() => FilteredRequest::All,
            filter::Filtered::AllNew => {
                FilteredRequest::Some(request.with_body(&snappy::encode(&body)?))
            }
            filter::Filtered::New(part) => {
                FilteredRequest::Some(request.with_body(&snappy::encode(&part)?))
            }
        };
        Ok(FilterResult {
            passed,
            passed_points: outcome.kept.dated().into(),
            skipped_points: outcome.skipped.dated().into(),
        })
    }

    /// All newer samples are those of the present old source alone, so they pass in any order, unless
    /// they are sent again.
    fn late_after_ms(&self, note: NoteDelivered) -> i64 {
        let floor = covered_until_ms(self.bounds, None, note);
        match self.is_repeated {
            true => i64::MAX,
            false => self.newest_of_others.map_or(floor, |newest| newest.0.max(floor)),
        }
    }

    /// End of the scrape round in which the old source has delivered its last sample. After the new
    /// source has taken over a series, there is none.
    fn round_until_ms(&self, id: SeriesId, delivered_ms: Option<i64>) -> i64 {
        let interval_ms = self.watermark.interval_ms(id).or(self.common_interval_ms);
        let interval_ms = interval_ms.filter(|_| !self.watermark.is_taken_over(id));
        let round = delivered_ms.zip(interval_ms);
        round.map_or(i64::MIN, |(delivered_ms, interval_ms)| {
            delivered_ms.saturating_add(interval_ms / 2)
        })
    }

    /// Sets the scrape interval of series of which only one delivered sample was kept.
    pub fn set_common_interval(&mut self, interval: Option<Millis>) {
        self.common_interval_ms = interval.and_then(|it| i64::try_from(it.0).ok());
    }

    /// Sets the clock of a source, before requests of that source are noted or filtered.
    pub fn set_clock(&mut self, clock: ClockAhead) {
        self.clock = clock;
    }

    /// From now on, requests of another old source come.
    pub fn on_other_old_source(&mut self) {
        self.newest_of_others = self.newest;
    }

    /// Sets whether the next request of an old source may have been sent before.
    pub fn set_repeated(&mut self, is_repeated: bool) {
        self.is_repeated = is_repeated;
    }

    /// The clock of the new source is further ahead than was known.
    pub fn lower_new_source(&mut self, by_ms: i64) {
        self.watermark.lower_taken_over(by_ms);
        self.of_new_source.lower_all(by_ms);
        let newest = self.newest.map(|newest| UnixMillis(newest.0.saturating_sub(by_ms)));
        self.newest = newest.max(self.newest_of_old);
    }

    /// For the next hand-over, with another new source. The promoted one is the old source now.
    pub fn forget_taken_over(&mut self) {
        self.newest_of_others = std::mem::replace(&mut self.newest_of_old, self.newest);
        self.join_new_source();
        self.watermark.forget_taken_over();
        self.has_seen_round = false;
    }

    /// The hand-over is over: what the new source delivers from now on follows what it has delivered.
    pub fn join_new_source(&mut self) {
        let sent = std::mem::take(&mut self.of_new_source);
        if !sent.is_empty() {
            self.watermark.merge(&sent);
        }
    }

    /// Number of series that the new source has not yet sent.
    pub fn series_not_taken_over(&self) -> usize {
        self.watermark.not_taken_over()
    }

    /// The newest delivered timestamp of all series.
    pub fn newest(&self) -> Option<UnixMillis> {
        self.newest
    }

    /// Takes in higher bounds. If requests were released meanwhile, the watermark may not know the
    /// newest sample of a series any more, unless that is newer than all of them.
    pub fn raise_bounds(&mut self, bounds: DeliveredBounds) {
        if bounds.dropped_until > self.bounds.dropped_until {
            self.forget_before(bounds.unlisted_floor);
            self.has_seen_round = false;
        }
        self.bounds = self.bounds.max(bounds);
    }

    pub fn bounds(&self) -> DeliveredBounds {
        self.bounds
    }

    /// Forgets the series that the floor covers.
    pub fn forget_below_floor(&mut self) {
        self.forget_before(self.bounds.floor);
    }

    fn forget_before(&mut self, time: UnixMillis) {
        if !(self.watermark.is_empty() && self.of_new_source.is_empty()) {
            self.watermark.forget_before(time.0);
            self.of_new_source.forget_before(time.0);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.watermark.is_empty()
    }

    /// Allocated bytes.
    pub fn bytes(&self) -> usize {
        self.watermark.bytes() + self.of_new_source.bytes()
    }
}

/// Lets the new source take over the series of a batch. Only an entry can say who sends a series,
/// so the `unknown` ones get one that covers no sample.
fn take_over(
    watermark: &mut Watermark,
    bounds: DeliveredBounds,
    unknown: &[SeriesId],
    batch: &[SeriesMention],
) {
    let covered_ms = covered_until_ms(bounds, None, NoteDelivered::Later);
    unknown.iter().for_each(|id| watermark.note_bound(*id, covered_ms));
    watermark.mark_all_taken_over(batch);
}

impl Default for SampleFilter {
    fn default() -> SampleFilter {
        SampleFilter::new()
    }
}

/// True if the first series of a batch was noted twice.
fn has_interval(watermark: &Watermark, batch: &[SeriesMention]) -> bool {
    batch.first().is_some_and(|mention| watermark.interval_ms(mention.id).is_some())
}

fn newest_of(mentions: &[SeriesMention], clock: ClockAhead) -> Option<UnixMillis> {
    let dated = mentions.iter().filter(|mention| mention.counts.dated() > 0);
    dated.map(|mention| UnixMillis(clock.earliest_ms(mention.newest_ms))).max()
}

/// The newest covered timestamp of a series. `known_ms` is the watermark's; held requests, which
/// count as delivered at once, have a floor of their own.
fn covered_until_ms(bounds: DeliveredBounds, known_ms: Option<i64>, note: NoteDelivered) -> i64 {
    let before = |mark: UnixMillis| mark.0.saturating_sub(1);
    let floor = match note {
        NoteDelivered::AtOnce => bounds.floor.max(bounds.held_floor),
        NoteDelivered::Later => bounds.floor,
    };
    before(floor).max(known_ms.unwrap_or_else(|| before(bounds.unlisted_floor)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::remote_write::protocol::Protocol;
    use crate::wire::remote_write::v1::{Sample, WriteRequestBuilder};
    use crate::wire::remote_write::v2::RequestBuilder;

    fn reader() -> BodyReader {
        BodyReader::new(SeriesHasher::new(7), 1 << 20)
    }

    /// A request with one sample of each series.
    fn request(protocol: Protocol, samples: &[(&str, i64)]) -> WriteRequest {
        let (mut one, mut two) = (WriteRequestBuilder::new(), RequestBuilder::new());
        for (series, timestamp_ms) in samples {
            let sample = [Sample { value: 1.0, timestamp_ms: *timestamp_ms }];
            one.push(&[("__name__", series)], &sample);
            two.push(&[("__name__", series)], &sample);
        }
        let message = match protocol {
            Protocol::V1 => one.finish(),
            Protocol::V2 => two.finish(),
        };
        let body = snappy::encode(&message).expect("a small message");
        WriteRequest::new(body, 0, protocol)
    }

    /// The part that passes, and the number of samples that pass and that do not.
    fn passes(
        filter: &mut SampleFilter,
        side: HandoverSide,
        request: &WriteRequest,
    ) -> (char, u64, u64) {
        let filtered = filter
            .filter(&mut reader(), side, NoteDelivered::AtOnce, request)
            .expect("it can be read");
        let passed = match filtered.passed {
            FilteredRequest::Nothing => '0',
            FilteredRequest::Some(_) => '½',
            FilteredRequest::All => '1',
        };
        (passed, filtered.passed_points, filtered.skipped_points)
    }

    #[test]
    fn only_what_is_newer_passes_and_only_once_whichever_version_says_it() {
        for (one, other) in [(Protocol::V1, Protocol::V2), (Protocol::V2, Protocol::V1)] {
            let mut filter = SampleFilter::new();
            let delivered = request(one, &[("a", 10), ("b", 20)]);
            filter
                .note_delivered(&mut reader(), HandoverSide::Old, &delivered)
                .expect("it can be read");
            let held = request(other, &[("a", 10), ("b", 21), ("c", 1)]);
            assert_eq!(passes(&mut filter, HandoverSide::New, &held), ('½', 2, 1));
            assert_eq!(passes(&mut filter, HandoverSide::New, &held), ('0', 0, 3));
            assert_eq!(
                passes(&mut filter, HandoverSide::New, &request(other, &[("a", 11)])),
                ('1', 1, 0)
            );
            assert_eq!(filter.newest(), Some(UnixMillis(21)));
        }
    }

    #[test]
    fn a_source_whose_clock_was_ahead_covers_only_what_it_has_delivered() {
        let mut filter = SampleFilter::new();
        let delivered = request(Protocol::V1, &[("a", 160_000)]);
        filter.set_clock(ClockAhead { least_ms: 58_000, most_ms: 60_000 });
        filter
            .note_delivered(&mut reader(), HandoverSide::Old, &delivered)
            .expect("it can be read");
        assert_eq!(passes(&mut filter, HandoverSide::Old, &delivered), ('0', 0, 1));
        filter.set_clock(ClockAhead::default());
        for (timestamp_ms, passed) in [(99_000, ('0', 0, 1)), (101_000, ('1', 1, 0))] {
            let held = request(Protocol::V1, &[("a", timestamp_ms)]);
            assert_eq!(passes(&mut filter, HandoverSide::New, &held), passed);
        }
    }

    #[test]
    fn requests_of_the_new_source_that_overtake_each_other_all_pass() {
        let mut filter = SampleFilter::new();
        let delivered = request(Protocol::V1, &[("a", 10_000)]);
        filter
            .note_delivered(&mut reader(), HandoverSide::Old, &delivered)
            .expect("it can be read");
        for timestamp_ms in [30_000, 20_000, 25_000, 40_000] {
            let held = request(Protocol::V1, &[("a", timestamp_ms)]);
            assert_eq!(passes(&mut filter, HandoverSide::New, &held), ('1', 1, 0));
        }
        assert_eq!(
            passes(&mut filter, HandoverSide::New, &request(Protocol::V1, &[("a", 9_000)])),
            ('0', 0, 1)
        );
    }

    #[test]
    fn a_sample_of_the_scrape_round_that_was_delivered_is_covered_and_the_next_passes() {
        let mut filter = SampleFilter::new();
        for timestamp_ms in [10_000, 20_000, 30_000] {
            let delivered = request(Protocol::V1, &[("a", timestamp_ms), ("once", 30_000)]);
            filter.note_promoted(&mut reader(), &delivered).expect("it can be read");
        }
        filter.forget_taken_over();
        // The interval of the other series is not known.
        let held = request(Protocol::V1, &[("a", 34_000), ("once", 30_001)]);
        assert_eq!(passes(&mut filter, HandoverSide::New, &held), ('½', 1, 1));
        assert_eq!(filter.series_not_taken_over(), 1);
        for timestamp_ms in [44_000, 45_000] {
            let next = request(Protocol::V1, &[("a", timestamp_ms)]);
            assert_eq!(passes(&mut filter, HandoverSide::New, &next), ('1', 1, 0));
        }
    }

    #[test]
    fn the_step_from_another_source_s_sample_is_no_interval() {
        let mut filter = SampleFilter::new();
        let deliver = |filter: &mut SampleFilter, timestamp_ms| {
            let delivered = request(Protocol::V1, &[("a", timestamp_ms)]);
            filter.note_promoted(&mut reader(), &delivered).expect("it can be read");
        };
        // The clock of the first one is a minute behind.
        deliver(&mut filter, -40_000);
        filter.forget_taken_over();
        deliver(&mut filter, 18_000);
        filter.forget_taken_over();
        let held = request(Protocol::V1, &[("a", 38_000)]);
        assert_eq!(passes(&mut filter, HandoverSide::New, &held), ('1', 1, 0));
    }

    #[test]
    fn what_several_old_sources_have_sent_teaches_no_interval() {
        for is_replayed in [false, true] {
            let mut filter = SampleFilter::new();
            for timestamp_ms in [10_000, 50_000] {
                let old = request(Protocol::V1, &[("a", timestamp_ms)]);
                if is_replayed {
                    assert_eq!(passes(&mut filter, HandoverSide::Old, &old), ('1', 1, 0));
                } else {
                    filter
                        .note_delivered(&mut reader(), HandoverSide::Old, &old)
                        .expect("readable");
                }
            }
            let held = request(Protocol::V1, &[("a", 65_000)]);
            assert_eq!(passes(&mut filter, HandoverSide::New, &held), ('1', 1, 0));
        }
    }

    #[test]
    fn scrapes_that_come_together_are_several_steps() {
        let mut filter = SampleFilter::new();
        for newest_ms in [10_000, 20_000, 30_000] {
            let mut both = WriteRequestBuilder::new();
            let sample = |timestamp_ms| Sample { value: 1.0, timestamp_ms };
            both.push(&[("__name__", "a")], &[sample(newest_ms - 5_000), sample(newest_ms)]);
            let body = snappy::encode(&both.finish()).expect("a small message");
            let both = WriteRequest::new(body, 0, Protocol::V1);
            filter.note_promoted(&mut reader(), &both).expect("it can be read");
        }
        filter.forget_taken_over();
        let held = request(Protocol::V1, &[("a", 34_000)]);
        assert_eq!(passes(&mut filter, HandoverSide::New, &held), ('1', 1, 0));
    }

    #[test]
    fn the_end_of_a_series_is_told_though_its_round_was_delivered() {
        for stale in [false, true] {
            let mut filter = SampleFilter::new();
            for timestamp_ms in [10_000, 20_000, 30_000] {
                let delivered = request(Protocol::V1, &[("a", timestamp_ms)]);
                filter.note_promoted(&mut reader(), &delivered).expect("it can be read");
            }
            filter.forget_taken_over();
            let value = if stale { f64::from_bits(0x7ff0_0000_0000_0002) } else { 1.0 };
            let mut end = WriteRequestBuilder::new();
            end.push(&[("__name__", "a")], &[Sample { value, timestamp_ms: 34_000 }]);
            let body = snappy::encode(&end.finish()).expect("a small message");
            let end = WriteRequest::new(body, 0, Protocol::V1);
            let expected = if stale { ('1', 1, 0) } else { ('0', 0, 1) };
            assert_eq!(passes(&mut filter, HandoverSide::New, &end), expected);
        }
    }

    #[test]
    fn a_request_that_is_let_out_live_counts_as_delivered_only_when_it_is() {
        let mut filter = SampleFilter::new();
        let live = request(Protocol::V1, &[("a", 10)]);
        for _ in 0..2 {
            let filtered =
                filter.filter(&mut reader(), HandoverSide::New, NoteDelivered::Later, &live);
            assert_eq!(
                filtered.map(|filtered| filtered.passed_points),
                Ok(1),
                "its source tries again"
            );
        }
        filter.note_delivered(&mut reader(), HandoverSide::New, &live).expect("it can be read");
        assert_eq!(passes(&mut filter, HandoverSide::New, &live), ('0', 0, 1));
    }

    #[test]
    fn the_fallback_passes_until_the_new_source_has_sent_a_newer_sample() {
        let mut filter = SampleFilter::new();
        let delivered = request(Protocol::V1, &[("a", 10), ("b", 10)]);
        filter
            .note_delivered(&mut reader(), HandoverSide::Old, &delivered)
            .expect("it can be read");
        assert_eq!(
            passes(&mut filter, HandoverSide::New, &request(Protocol::V1, &[("a", 9)])),
            ('0', 0, 1)
        );
        assert_eq!(filter.series_not_taken_over(), 2, "to repeat is not to take over");
        assert_eq!(
            passes(&mut filter, HandoverSide::Old, &request(Protocol::V1, &[("a", 11)])),
            ('1', 1, 0)
        );
        assert_eq!(
            passes(&mut filter, HandoverSide::New, &request(Protocol::V1, &[("a", 12)])),
            ('1', 1, 0)
        );
        let old = request(Protocol::V1, &[("a", 13), ("b", 13)]);
        assert_eq!(passes(&mut filter, HandoverSide::Old, &old), ('½', 1, 1));
        assert_eq!(filter.series_not_taken_over(), 1);
        // Samples of the fallback that did not pass are not taken for delivered.
        assert_eq!(
            passes(&mut filter, HandoverSide::New, &request(Protocol::V1, &[("a", 13)])),
            ('1', 1, 0)
        );
        filter.forget_taken_over();
        assert_eq!(filter.series_not_taken_over(), 2);
    }

    #[test]
    fn an_old_source_s_own_late_samples_pass_unless_they_are_sent_again_or_others_are_further() {
        let mut filter = SampleFilter::new();
        for time in [10, 30] {
            filter
                .note_promoted(&mut reader(), &request(Protocol::V1, &[("a", time)]))
                .expect("it can be read");
        }
        filter.forget_taken_over();
        let passes = |filter: &mut SampleFilter, time| {
            let late = request(Protocol::V1, &[("a", time)]);
            let note = NoteDelivered::Later;
            let filtered = filter.filter(&mut reader(), HandoverSide::Old, note, &late);
            filtered.expect("it can be read").passed_points == 1
        };
        assert!(passes(&mut filter, 20) && !passes(&mut filter, 30));
        filter.set_repeated(true);
        assert!(!passes(&mut filter, 20) && passes(&mut filter, 40));
        filter.set_repeated(false);
        filter.on_other_old_source();
        assert!(!passes(&mut filter, 20) && passes(&mut filter, 40));
    }

    #[test]
    fn what_is_left_to_the_new_source_covers_nothing_and_silences_the_old_one() {
        let mut filter = SampleFilter::new();
        filter.raise_bounds(DeliveredBounds {
            unlisted_floor: UnixMillis(5),
            ..DeliveredBounds::NOTHING
        });
        filter
            .note_delivered(&mut reader(), HandoverSide::Old, &request(Protocol::V1, &[("a", 10)]))
            .expect("readable");
        let doubt = request(Protocol::V1, &[("a", 12), ("new", 12)]);
        filter.reserve_for_new_source(&mut reader(), &doubt).expect("readable");
        assert_eq!(filter.series_not_taken_over(), 0);
        let old = request(Protocol::V1, &[("a", 13), ("new", 13), ("b", 13)]);
        assert_eq!(passes(&mut filter, HandoverSide::Old, &old), ('½', 1, 2));
        let before = request(Protocol::V1, &[("a", 11), ("new", 6), ("other", 4)]);
        assert_eq!(passes(&mut filter, HandoverSide::New, &before), ('½', 2, 1));
        assert_eq!(passes(&mut filter, HandoverSide::New, &doubt), ('1', 2, 0));
    }

    #[test]
    fn what_was_known_before_something_was_let_go_of_is_not_trusted() {
        let mut filter = SampleFilter::new();
        filter
            .note_delivered(&mut reader(), HandoverSide::Old, &request(Protocol::V1, &[("a", 10)]))
            .expect("readable");
        filter.raise_bounds(DeliveredBounds {
            unlisted_floor: UnixMillis(100),
            dropped_until: crate::base::time::Nanos(1),
            ..DeliveredBounds::NOTHING
        });
        assert_eq!(
            passes(&mut filter, HandoverSide::New, &request(Protocol::V1, &[("a", 99)])),
            ('0', 0, 1)
        );
    }

    #[test]
    fn the_fallback_makes_way_for_a_new_source_that_comes_a_little_later_each_time() {
        let mut filter = SampleFilter::new();
        let live = |filter: &mut SampleFilter, side, samples: &[(&str, i64)]| {
            let request = request(Protocol::V1, samples);
            let filtered = filter
                .filter(&mut reader(), side, NoteDelivered::Later, &request)
                .expect("readable");
            if filtered.passed_points > 0 {
                filter.note_delivered(&mut reader(), side, &request).expect("readable");
            }
            filtered.passed_points
        };
        assert_eq!(live(&mut filter, HandoverSide::Old, &[("a", 100_000), ("b", 100_000)]), 2);
        // The new source is far behind with one series, and not with the other.
        let behind = [("a", 99_500), ("b", 100_000 - NEAR_MS)];
        assert_eq!(live(&mut filter, HandoverSide::New, &behind), 0);
        assert_eq!(filter.series_not_taken_over(), 2);
        assert_eq!(
            live(&mut filter, HandoverSide::Old, &[("a", 101_000)]),
            0,
            "it would never be heard"
        );
        assert_eq!(live(&mut filter, HandoverSide::Old, &[("b", 101_000)]), 1);
        assert_eq!(live(&mut filter, HandoverSide::New, &[("a", 100_500)]), 1);
        assert_eq!(filter.series_not_taken_over(), 1);
    }

    fn floor(floor: i64) -> DeliveredBounds {
        DeliveredBounds { floor: UnixMillis(floor), ..DeliveredBounds::NOTHING }
    }

    #[test]
    fn of_a_series_that_is_not_known_what_is_older_than_the_floor_is_covered() {
        let mut filter = SampleFilter::new();
        let delivered = request(Protocol::V1, &[("a", 10), ("b", 200)]);
        filter
            .note_delivered(&mut reader(), HandoverSide::Old, &delivered)
            .expect("it can be read");
        filter.raise_bounds(floor(100));
        filter.forget_below_floor();
        let held = request(Protocol::V1, &[("a", 99), ("b", 150), ("c", 100)]);
        assert_eq!(passes(&mut filter, HandoverSide::New, &held), ('½', 1, 2));
        filter.raise_bounds(floor(50));
        assert_eq!(
            passes(&mut filter, HandoverSide::New, &request(Protocol::V1, &[("d", 60)])),
            ('0', 0, 1)
        );
    }

    #[test]
    fn what_another_node_has_delivered_covers_what_was_held_and_not_what_comes_late() {
        let mut filter = SampleFilter::new();
        filter.raise_bounds(DeliveredBounds {
            held_floor: UnixMillis(100),
            ..DeliveredBounds::NOTHING
        });
        let late = request(Protocol::V1, &[("a", 99)]);
        assert_eq!(passes(&mut filter, HandoverSide::New, &late), ('0', 0, 1));
        let live = filter
            .filter(&mut reader(), HandoverSide::New, NoteDelivered::Later, &late)
            .expect("readable");
        assert_eq!(
            (live.passed_points, live.skipped_points),
            (1, 0),
            "a slow scrape, never delivered"
        );
    }

    #[test]
    fn what_the_floor_covers_does_not_pass_because_something_older_is_known_of_its_series() {
        // Requests are folded and released by age, on each core for itself. So the newest delivered
        // request of a series may be gone while an older one is still in the watermark.
        let mut filter = SampleFilter::new();
        filter
            .note_delivered(&mut reader(), HandoverSide::Old, &request(Protocol::V1, &[("a", 10)]))
            .expect("readable");
        filter.raise_bounds(floor(100));
        assert_eq!(
            passes(&mut filter, HandoverSide::New, &request(Protocol::V1, &[("a", 99)])),
            ('0', 0, 1)
        );
        assert_eq!(
            passes(&mut filter, HandoverSide::New, &request(Protocol::V1, &[("a", 100)])),
            ('1', 1, 0)
        );
    }

    #[test]
    fn a_series_that_lags_goes_on_where_it_is_however_far_the_reach_of_others_is() {
        let mut filter = SampleFilter::new();
        filter
            .note_delivered(&mut reader(), HandoverSide::Old, &request(Protocol::V1, &[("a", 10)]))
            .expect("readable");
        filter.raise_bounds(DeliveredBounds {
            unlisted_floor: UnixMillis(100),
            ..DeliveredBounds::NOTHING
        });
        filter.forget_below_floor();
        assert_eq!(filter.series_not_taken_over(), 1);
        let held = request(Protocol::V1, &[("a", 10), ("b", 99)]);
        assert_eq!(passes(&mut filter, HandoverSide::New, &held), ('0', 0, 2));
        let held = request(Protocol::V1, &[("a", 11), ("b", 100)]);
        assert_eq!(passes(&mut filter, HandoverSide::New, &held), ('1', 2, 0));
    }
}
