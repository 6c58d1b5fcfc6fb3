//! The filter of a hand-over: a request without the samples that were delivered.
//!
//! Claims, for requests made up of few series, so that they meet, some of them with bytes changed:
//! * No sample or histogram passes unless it is newer than all delivered ones of its series, and no
//!   newer one is removed. An exemplar follows its series. Both are judged here point by point, and
//!   by the reference. That holds for live and held requests of the new source, whichever source has
//!   delivered, and for requests that the old source sends again.
//! * A malformed body that was delivered is noted up to the batch with the fault.
//! * The rest stays byte for byte and in order: metadata, unknown fields, series that lose nothing
//!   and series without points. The filtered body can be decoded, and is shorter.
//! * A filtered request passes whole through the same filter. Once it was noted, no sample or
//!   histogram passes, and a request that had nothing else is dropped.
//! * A malformed body is refused, and memory is a small multiple of the body.

#![no_main]

use std::collections::BTreeMap;

use highlander::election::group_view::HandoverSide;
use highlander::handover::sample_filter::{
    BodyReader, FilterResult, FilteredRequest, NoteDelivered, SampleFilter,
};
use highlander::wire::remote_write::error::BodyError;
use highlander::wire::remote_write::filter::{FilterOutcome, Filtered};
use highlander::wire::remote_write::protocol::{Point, Protocol};
use highlander::wire::remote_write::reference::{self, DatedPoint, Labels, Part, PlainSeries};
use highlander::wire::remote_write::series::{SeriesHasher, SeriesId};
use highlander::wire::remote_write::snappy;
use highlander::wire::remote_write::survey::Surveyor;
use highlander::wire::remote_write::write_request::WriteRequest;
use highlander_fuzz::choices::Choices;
use highlander_fuzz::made::{Body, World, spoil};
use highlander_fuzz::memory::MEMORY;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let choices = &mut Choices::of(bytes);
    let world = World::make(choices);
    let mut delivered = Delivered::default();
    for _ in 0..choices.below(4) {
        let all = world.series(choices);
        let body = Body::make(choices, &all);
        let side = if choices.once_in(2) { HandoverSide::New } else { HandoverSide::Old };
        delivered.note(side, &body);
    }
    let all = world.series(choices);
    let mut body = Body::make(choices, &all);
    let well_formed = body.clone();
    spoil(choices, &mut body.bytes);
    let arrival = choices.one_of(&[Arrival::Live, Arrival::Held, Arrival::Repeated]);
    check_request(&mut delivered.clone(), arrival, &well_formed);
    check_noted_in_part(&body);
    check_request(&mut delivered, arrival, &body);
});

/// Above the size of a made body, its labels written out included.
const DECODED_BYTES_MAX: usize = 4 << 20;

/// Memory that filtering takes for any body: a batch, and labels written out and sorted.
const FIXED_BYTES: usize = 512 << 10;

/// The most memory of a watermark for each series. It makes room for a whole batch before it knows
/// which series of the batch are new.
const ENTRY_BYTES_MAX: usize = 32;
const BATCH_SERIES: usize = 256;

fn hasher() -> SeriesHasher {
    SeriesHasher::new(7)
}

fn reader() -> BodyReader {
    BodyReader::new(hasher(), DECODED_BYTES_MAX)
}

fn request_of(body: &Body) -> WriteRequest {
    let block = snappy::encode(&body.bytes).expect("it is short");
    let head = format!("POST / HTTP/1.1\r\nContent-Length: {}\r\n\r\n", block.len());
    WriteRequest::new([head.as_bytes(), &block].concat(), head.len(), body.protocol)
}

/// The way of a request to the filter.
#[derive(Clone, Copy, PartialEq)]
enum Arrival {
    /// The new source waits for the answer.
    Live,
    /// The new source sent it as a standby, and it is replayed.
    Held,
    /// The old source sends it again, before the new one has delivered anything.
    Repeated,
}

/// The delivered requests, and the plain map that the filter is compared with.
#[derive(Clone, Default)]
struct Delivered {
    requests: Vec<(HandoverSide, WriteRequest)>,
    newest: BTreeMap<Labels, i64>,
}

impl Delivered {
    fn note(&mut self, side: HandoverSide, body: &Body) {
        self.requests.push((side, request_of(body)));
        let parts = reference::decode(body.protocol, &body.bytes).expect("well-formed");
        for series in parts.iter().filter_map(|(_, series)| series.as_ref()) {
            for point in series.points.iter().filter(|it| it.point != Point::Exemplar) {
                let newest = self.newest.entry(series.labels.clone());
                let newest_ms = newest.or_insert(point.timestamp_ms);
                *newest_ms = point.timestamp_ms.max(*newest_ms);
            }
        }
    }

    /// The filter takes the lowest time for "nothing delivered", so a point at that time never passes.
    fn passes(&self, labels: &Labels, timestamp_ms: i64) -> bool {
        timestamp_ms > self.newest.get(labels).copied().unwrap_or(i64::MIN)
    }

    /// Filters with a fresh filter, because each request changes it. Returns the memory taken too.
    fn filter(&self, arrival: Arrival, body: &Body) -> (Result<FilterResult, BodyError>, usize) {
        let (mut filter, mut noting) = (SampleFilter::new(), reader());
        for (side, request) in &self.requests {
            let side = if arrival == Arrival::Repeated { HandoverSide::Old } else { *side };
            filter.note_delivered(&mut noting, side, request).expect("well-formed");
            filter.join_new_source();
        }
        assert_eq!(filter.newest().map(|it| it.0), self.newest.values().copied().max());
        let bytes_max = ENTRY_BYTES_MAX * (self.newest.len() + BATCH_SERIES);
        assert!(filter.bytes() <= bytes_max, "{} bytes", filter.bytes());
        filter.set_repeated(arrival == Arrival::Repeated);
        let (side, note) = match arrival {
            Arrival::Live => (HandoverSide::New, NoteDelivered::Later),
            Arrival::Held => (HandoverSide::New, NoteDelivered::AtOnce),
            Arrival::Repeated => (HandoverSide::Old, NoteDelivered::Later),
        };
        let request = request_of(body);
        MEMORY.peak_of(|| filter.filter(&mut reader(), side, note, &request))
    }
}

/// Decodes the request that has passed.
fn filtered(result: &FilterResult) -> Filtered {
    match &result.passed {
        FilteredRequest::Nothing => Filtered::NothingNew,
        FilteredRequest::All => Filtered::AllNew,
        FilteredRequest::Some(left) => {
            Filtered::New(snappy::decode(left.body(), DECODED_BYTES_MAX).expect("ours is good"))
        }
    }
}

fn check_request(delivered: &mut Delivered, arrival: Arrival, body: &Body) {
    let (result, peak) = delivered.filter(arrival, body);
    // The body is decoded, filtered, encoded and put behind its head; the rest is lists of its series.
    assert!(peak <= 10 * body.bytes.len() + FIXED_BYTES, "{peak} bytes taken");
    let Some(parts) = reference::decode(body.protocol, &body.bytes) else {
        assert!(result.is_err(), "malformed, and yet filtered");
        return;
    };
    let result = result.expect("well-formed");
    let passes = |labels: &Labels, timestamp_ms| delivered.passes(labels, timestamp_ms);
    let expected = reference::filtered(body.protocol, &parts, &passes);
    assert_eq!(filtered(&result), expected.filtered);
    assert_eq!(result.passed_points, u64::from(expected.kept.dated()));
    assert_eq!(result.skipped_points, u64::from(expected.skipped.dated()));
    check_point_by_point(delivered, body.protocol, &parts, &expected.filtered);
    if let Filtered::New(left) = &expected.filtered {
        assert!(left.len() < body.bytes.len());
    }
    check_again(delivered, arrival, body, &expected, has_metadata(body.protocol, &parts));
}

/// The points of a series that must stay.
fn staying<'s>(
    delivered: &Delivered,
    protocol: Protocol,
    series: &'s PlainSeries,
) -> Vec<&'s DatedPoint> {
    let passes = |it: &DatedPoint| delivered.passes(&series.labels, it.timestamp_ms);
    let (exemplars, dated): (Vec<&DatedPoint>, Vec<&DatedPoint>) =
        series.points.iter().partition(|it| it.point == Point::Exemplar);
    let mut stays: Vec<&DatedPoint> = dated.iter().copied().filter(|it| passes(it)).collect();
    let exemplar_stays = |it: &DatedPoint| match (stays.is_empty(), dated.is_empty()) {
        (false, _) => true,
        (true, false) if protocol == Protocol::V2 => false,
        (true, _) => passes(it),
    };
    let exemplars: Vec<&DatedPoint> =
        exemplars.into_iter().filter(|it| exemplar_stays(it)).collect();
    stays.extend(exemplars);
    stays.sort_by_key(|it| it.index);
    stays
}

fn check_point_by_point(
    delivered: &Delivered,
    protocol: Protocol,
    parts: &[Part],
    filtered: &Filtered,
) {
    let points = |parts: &[Part]| -> usize {
        parts.iter().filter_map(|(_, it)| it.as_ref()).map(|it| it.points.len()).sum()
    };
    let kept = kept(delivered, protocol, parts);
    let left = match filtered {
        Filtered::AllNew => return assert_eq!(kept, points(parts)),
        Filtered::NothingNew => {
            return assert!(kept == 0 && points(parts) > 0 && !has_metadata(protocol, parts));
        }
        Filtered::New(left) => reference::decode(protocol, left).expect("well-formed"),
    };
    assert!(points(&left) == kept && kept < points(parts));
    assert!(kept > 0 || has_metadata(protocol, parts));
    let mut left = left.iter();
    for (field, series) in parts {
        let Some(series) = series else {
            assert_eq!(left.next().map(|(left, _)| &left.raw), Some(&field.raw));
            continue;
        };
        let stays = staying(delivered, protocol, series);
        if stays.len() == series.points.len() {
            assert_eq!(left.next().map(|(left, _)| &left.raw), Some(&field.raw));
        } else if !stays.is_empty() {
            let (_, left) = left.next().expect("a part of the series stays");
            check_shortened(series, &stays, left.as_ref().expect("it is a series"));
        }
    }
    assert_eq!(left.next(), None);
}

/// Asserts that a series has all its fields but the removed points.
fn check_shortened(series: &PlainSeries, stays: &[&DatedPoint], left: &PlainSeries) {
    let goes = |index| {
        let is_point = series.points.iter().any(|it| it.index == index);
        is_point && !stays.iter().any(|it| it.index == index)
    };
    let fields = series.fields.iter().enumerate();
    let expected = fields.filter(|(index, _)| !goes(*index)).map(|(_, field)| field);
    assert!(left.fields.iter().eq(expected));
    assert_eq!(left.labels, series.labels);
}

/// The number of points that must stay.
fn kept(delivered: &Delivered, protocol: Protocol, parts: &[Part]) -> usize {
    let series = parts.iter().filter_map(|(_, series)| series.as_ref());
    series.map(|series| staying(delivered, protocol, series).len()).sum()
}

/// The request has metadata that belongs to no series.
fn has_metadata(protocol: Protocol, parts: &[Part]) -> bool {
    protocol == Protocol::V1 && parts.iter().any(|(field, _)| field.number == 3)
}

/// Filters the filtered request again, before and after it was noted.
fn check_again(
    delivered: &mut Delivered,
    arrival: Arrival,
    body: &Body,
    outcome: &FilterOutcome,
    has_metadata: bool,
) {
    let (kept, skipped) = (u64::from(outcome.kept.dated()), u64::from(outcome.skipped.dated()));
    let left = match &outcome.filtered {
        Filtered::NothingNew => None,
        Filtered::AllNew => Some(body.bytes.clone()),
        Filtered::New(left) => Some(left.clone()),
    };
    if let Some(bytes) = left {
        let left = Body { protocol: body.protocol, bytes };
        let again = delivered.filter(arrival, &left).0.expect("well-formed");
        assert_eq!((again.passed_points, again.skipped_points), (kept, 0));
        if outcome.kept.exemplars == 0 {
            assert_eq!(filtered(&again), Filtered::AllNew);
        }
        delivered.note(HandoverSide::New, &left);
    }
    let last = delivered.filter(arrival, body).0.expect("well-formed");
    assert_eq!((last.passed_points, last.skipped_points), (0, kept + skipped));
    if outcome.kept.exemplars + outcome.skipped.exemplars == 0 && !has_metadata {
        let expected = if kept + skipped == 0 { Filtered::AllNew } else { Filtered::NothingNew };
        assert_eq!(filtered(&last), expected);
    }
}

/// Notes a body that may be malformed: the batches before the fault must be noted.
fn check_noted_in_part(body: &Body) {
    let mut filter = SampleFilter::new();
    let noted = filter.note_delivered(&mut reader(), HandoverSide::Old, &request_of(body));
    let mut newest: BTreeMap<SeriesId, i64> = BTreeMap::new();
    assert_eq!(noted, walk(body, &mut newest));
    assert_eq!(filter.series_not_taken_over(), newest.len());
    assert_eq!(filter.newest().map(|it| it.0), newest.into_values().max());
}

fn walk(body: &Body, newest: &mut BTreeMap<SeriesId, i64>) -> Result<(), BodyError> {
    let mut surveyor = Surveyor::new(hasher(), DECODED_BYTES_MAX);
    let mut survey = surveyor.open(body.protocol, &body.bytes)?;
    loop {
        let batch = survey.next_batch()?;
        if batch.is_empty() {
            return Ok(());
        }
        for mention in batch.iter().filter(|mention| mention.counts.dated() > 0) {
            let newest_ms = newest.entry(mention.id).or_insert(mention.newest_ms);
            *newest_ms = mention.newest_ms.max(*newest_ms);
        }
    }
}
