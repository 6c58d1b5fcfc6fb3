//! A decoded remote write request, of either version: its series and their times.
//!
//! Claims, for any bytes, for requests that were made up, and for those with bytes changed:
//! * Nothing panics, and reading takes no more memory than its limit allows, whatever the body
//!   refers to. It refuses for a bound only a body beyond it.
//! * Reading and selecting agree with the slow reference, and so do counts, the first time, and
//!   refusals. A reader that was used before finds the same.
//! * Taking a replica label out changes nothing else of a series, and reading without it finds the same,
//!   with the label cache too. Parting a request among its senders loses no point.
//! * The parser made from the schemas reads it alike. Only groups, references to nothing, and
//!   faults in labels of series without a point divide the two.
//! * A made request has the series that it was made of, the same in both versions.

use highlander::wire::remote_write::error::BodyError;
use highlander::wire::remote_write::identity::SYMBOL_BYTES;
use highlander::wire::remote_write::points::{Counts, first_timestamp};
use highlander::wire::remote_write::protobuf::ProtobufError;
use highlander::wire::remote_write::protocol::{Point, Protocol};
use highlander::wire::remote_write::replica_labels::ReplicaLabels;
use highlander::wire::remote_write::samples::{Reading, Sample, SampleReader};
use highlander::wire::remote_write::series::{SeriesHasher, SeriesId};
use highlander::wire::remote_write::snappy;

use crate::choices::Choices;
use crate::cuts;
use crate::made::{Body, World, spoil, written};
use crate::memory::MEMORY;
use crate::schema::{self, Request};
use crate::support::bodies::Random;
use crate::support::reference::{self, Labels};

pub fn on_input(bytes: &[u8]) {
    let Some((how, rest)) = bytes.split_first() else { return };
    let variant = usize::from(how / 4);
    let choices = &mut Choices::of(rest);
    match how % 4 {
        0 => drop(check_body(Protocol::V1, rest, variant)),
        1 => drop(check_body(Protocol::V2, rest, variant)),
        2 => check_made(choices, variant),
        _ => {
            let all = World::make(choices).series(choices);
            let mut body = Body::make(choices, &all);
            spoil(choices, &mut body.bytes);
            check_body(body.protocol, &body.bytes, variant);
        }
    }
}

/// Larger bodies are only compared with the bounds: the slow parsers have none.
const DECODED_BYTES_MAX: usize = 1 << 20;

/// Low enough to be reached often.
const LOW_BYTES_MAX: usize = 1 << 14;

/// The reader's own bounds, and the memory of a label and an alert beyond their text.
const LABELS_MAX: usize = 4096;
const READING_SIZE_FACTOR: usize = 3;
const EXAMPLES_BYTES_MAX: usize = 4 * (16 << 10);
const LABEL_OVERHEAD_BYTES: usize = 18;
const KNOWN_PAIRS_BYTES: usize = 24 << 10;
const ALERT_BYTES: usize = 32;

/// A label of made requests that is taken for the replica label.
const REPLICA_LABEL: &str = "pod";

fn hasher() -> SeriesHasher {
    SeriesHasher::new(7)
}

fn read(protocol: Protocol, body: &[u8], limit: usize) -> Result<Reading, BodyError> {
    SampleReader::new(hasher()).read(protocol, body, &[], limit)
}

fn is_bound(read: &Result<Reading, BodyError>) -> bool {
    use BodyError::{TooManyLabels, TooManySamples, TooManySymbols};
    matches!(read, Err(TooManySymbols | TooManyLabels | TooManySamples))
}

/// Returns the parts of a reading that depend on nothing but the body.
fn compared(read: &Result<Reading, BodyError>) -> Result<(&[Sample], &[SeriesId]), &BodyError> {
    read.as_ref().map(|it| (&it.samples[..], &it.exemplar_series[..]))
}

/// Returns the reading of a body that is well-formed and within the bounds.
fn check_body(protocol: Protocol, body: &[u8], variant: usize) -> Option<Reading> {
    let request = Request::read(protocol, body);
    let mut reader = SampleReader::new(hasher());
    let reading = reader.read(protocol, body, &[], DECODED_BYTES_MAX);
    check_bounds(protocol, DECODED_BYTES_MAX, request.as_ref(), &reading);
    check_low_limit(protocol, body, request.as_ref(), &reading);
    check_anything(protocol, body);
    // The slow parsers write all labels out, which the reader never does.
    let text_bytes = |it: &Request| it.series.iter().map(|series| it.text_bytes(series)).sum();
    if is_bound(&reading) || request.as_ref().map_or(0, text_bytes) > DECODED_BYTES_MAX {
        return None;
    }
    let again = reader.read(protocol, body, &[], DECODED_BYTES_MAX);
    if !is_bound(&again) {
        assert_eq!(compared(&again), compared(&reading));
    }
    let mut random = Random(variant as u64);
    let selected = reference::check(protocol, body, &[], || random.once_in(2));
    assert_eq!(selected.is_some(), reading.is_ok());
    check_schema_agrees(protocol, body, request.as_ref(), &reading);
    check_replica_labels(protocol, body);
    reading.ok()
}

/// Checks that a body is refused for a bound only if it may have reached that bound.
fn check_bounds(
    protocol: Protocol,
    limit: usize,
    request: Option<&Request>,
    reading: &Result<Reading, BodyError>,
) {
    let Some(request) = request else { return };
    let series = || request.series.iter().filter(|series| !series.is_empty());
    let text_bytes: usize = series().map(|series| request.text_bytes(series)).sum();
    let pairs: usize = series().map(schema::Series::pairs).sum();
    let label_bytes = text_bytes + pairs * LABEL_OVERHEAD_BYTES;
    let samples: usize = series().map(|it| it.samples.len() + it.histograms.len()).sum();
    let sample_bytes = samples * size_of::<Sample>();
    let has_many_symbols = request.symbols.len() > limit / SYMBOL_BYTES;
    let is_v2 = protocol == Protocol::V2;
    match reading {
        Ok(_) => assert!(!has_many_symbols && sample_bytes <= READING_SIZE_FACTOR * limit),
        Err(BodyError::TooManySymbols) => assert!(is_v2 && has_many_symbols),
        Err(BodyError::TooManyLabels) => assert!(series().any(|it| it.pairs() > LABELS_MAX)),
        Err(BodyError::TooManySamples) => {
            let bytes = sample_bytes + label_bytes + series().count() * ALERT_BYTES;
            assert!(bytes > READING_SIZE_FACTOR * limit, "{bytes} bytes");
        }
        Err(_) => {}
    }
}

fn check_low_limit(
    protocol: Protocol,
    body: &[u8],
    request: Option<&Request>,
    reading: &Result<Reading, BodyError>,
) {
    let (low, peak) = MEMORY.peak_of(|| read(protocol, body, LOW_BYTES_MAX));
    // Symbols, the labels that have come before, and a list of the labels of one series, of which each
    // takes two bytes in the body. A vector that grows counts three times.
    let texts = 3 * (LOW_BYTES_MAX + KNOWN_PAIRS_BYTES);
    let labels = 4 * size_of::<(&[u8], &[u8])>() * LABELS_MAX.min(body.len() / 2);
    let lists = 3 * (READING_SIZE_FACTOR * LOW_BYTES_MAX + EXAMPLES_BYTES_MAX);
    assert!(peak <= texts + labels + lists, "{peak} bytes taken");
    check_bounds(protocol, LOW_BYTES_MAX, request, &low);
    if !is_bound(&low) {
        assert_eq!(compared(&low), compared(reading));
    }
}

/// Calls that are allowed for any bytes; their results mean nothing if the body is malformed.
fn check_anything(protocol: Protocol, body: &[u8]) {
    let _ = Counts::of(protocol, body);
    let block = snappy::encode(body).expect("it is short");
    let mut decoded = Vec::new();
    let mut shown = |block| first_timestamp(protocol, block, usize::MAX, &mut decoded);
    let whole = shown(&block);
    for cut in cuts::of(&block) {
        let part = shown(&block[..cut]);
        assert!(part.is_none() || part == whole, "cut at {cut}");
    }
}

/// Labels, and the encoded points, of each series with a point. `None` if the body is malformed.
fn plain_series(protocol: Protocol, body: &[u8]) -> Option<Vec<(Labels, Vec<Vec<u8>>)>> {
    let all = reference::decode(protocol, body)?.into_iter().filter_map(|(_, series)| series);
    let plain = all.filter(|series| !series.points.is_empty()).map(|series| {
        let points = series.points.iter().map(|it| series.fields[it.index].raw.clone()).collect();
        (series.labels, points)
    });
    Some(plain.collect())
}

fn check_replica_labels(protocol: Protocol, body: &[u8]) {
    let labels = ReplicaLabels::new(&[REPLICA_LABEL.to_owned()]);
    reference::check_without(protocol, body, &labels, &[]);
    // Unlike the reference, stripping also refuses faulty labels in a series without points.
    let (Ok(stripped), Some(mut expected)) =
        (labels.strip(protocol, body), plain_series(protocol, body))
    else {
        return;
    };
    for (labels, _) in &mut expected {
        labels.retain(|(name, _)| name != REPLICA_LABEL.as_bytes());
    }
    assert_eq!(plain_series(protocol, &stripped.message).as_ref(), Some(&expected));

    let senders: Vec<_> = stripped.tallies.into_iter().take(3).map(|tally| tally.value).collect();
    let Ok(parts) = labels.part(protocol, body, &senders) else { return };
    let parted = parts.iter().flat_map(|part| plain_series(protocol, part).expect("well-formed"));
    let mut parted: Vec<_> = parted.map(|(_, points)| points).collect();
    let mut points: Vec<_> = expected.into_iter().map(|(_, points)| points).collect();
    parted.sort();
    points.sort();
    assert_eq!(parted, points);
}

fn check_schema_agrees(
    protocol: Protocol,
    body: &[u8],
    request: Option<&Request>,
    reading: &Result<Reading, BodyError>,
) {
    match (reading, request) {
        (Ok(reading), Some(request)) => check_series(request, reading),
        (Ok(_), None) => {
            let parts = reference::decode(protocol, body).expect("it is well-formed");
            let mut series = parts.iter().filter_map(|(_, series)| series.as_ref());
            assert!(series.any(|it| it.points.is_empty() && it.fields.iter().any(is_label)));
        }
        // The second parser skips groups.
        (Err(BodyError::Protobuf(ProtobufError::BadWireType)), _) => {}
        (Err(BodyError::Protobuf(error)), Some(_)) => panic!("{error}, for ours only"),
        (Err(_), _) => {}
    }
}

fn check_series(request: &Request, reading: &Reading) {
    let (mut samples, mut exemplar_series) = (reading.samples.iter(), Vec::new());
    for series in request.series.iter().filter(|it| !it.is_empty()) {
        let labels = request.labels(series).expect("the references are good");
        let id = reference::identity(&hasher(), &labels);
        // The second parser does not keep the order of samples among histograms.
        let times = series.samples.iter().chain(&series.histograms);
        let mut expected: Vec<_> = times.map(|time| (id, *time)).collect();
        let found = samples.by_ref().take(expected.len());
        let mut found: Vec<_> = found.map(|it| (it.series, it.time.0)).collect();
        expected.sort();
        found.sort();
        assert_eq!(found, expected);
        if expected.is_empty() {
            exemplar_series.push(id);
        }
    }
    assert_eq!(samples.next(), None);
    assert_eq!(reading.exemplar_series, exemplar_series);
    let [samples, histograms, exemplars] = [Point::Sample, Point::Histogram, Point::Exemplar]
        .map(|point| request.series.iter().map(|it| it.times(point).len() as u32).sum());
    assert_eq!(reading.counts, Counts { samples, histograms, exemplars });
}

fn is_label(field: &reference::PlainField) -> bool {
    field.number == 1
}

fn check_made(choices: &mut Choices<'_>, variant: usize) {
    let all = World::make(choices).series(choices);
    let with_points = all.iter().filter(|series| !series.points.is_empty());
    let mut ids: Vec<SeriesId> = with_points
        .map(|series| {
            let mut labels = series.labels.clone();
            labels.sort();
            reference::identity(&hasher(), &labels)
        })
        .collect();
    ids.sort();
    ids.dedup();
    let [checked, other] = match variant % 2 {
        0 => [Protocol::V1, Protocol::V2],
        _ => [Protocol::V2, Protocol::V1],
    };
    let one = check_body(checked, &written(choices, checked, &all), variant);
    let other = read(other, &written(choices, other, &all), DECODED_BYTES_MAX);
    for reading in [one.expect("ours is good"), other.expect("ours is good")] {
        // The order is that of the body, which may differ from the order in which it was made.
        let found = reading.samples.iter().map(|it| it.series).chain(reading.exemplar_series);
        let mut found: Vec<SeriesId> = found.collect();
        found.sort();
        found.dedup();
        assert_eq!(found, ids);
    }
}
