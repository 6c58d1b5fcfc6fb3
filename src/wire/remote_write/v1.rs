//! Remote write 1.0, `prometheus.WriteRequest`: reading and building.
//!
//! Reading allocates nothing. A series is checked as a whole before the visitor gets it, so that
//! its labels and samples are plain iterators without errors.

use super::labels::{LABEL_NAME, LABEL_VALUE, pair};
use super::protobuf::{FieldValue, Fields, ProtobufError, put_bytes, put_double, put_int64};

// Field numbers of prometheus.WriteRequest, TimeSeries and Sample.
const REQUEST_SERIES: u32 = 1;
const SERIES_LABEL: u32 = 1;
const SERIES_SAMPLE: u32 = 2;
const SAMPLE_VALUE: u32 = 1;
const SAMPLE_TIMESTAMP: u32 = 2;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Sample {
    /// The value; a stale marker is a NaN whose bits matter.
    pub value: f64,
    /// Milliseconds since 1970, negative before it.
    pub timestamp_ms: i64,
}

/// A well-formed series of a request.
#[derive(Clone, Copy, Debug)]
pub struct Series<'a> {
    message: &'a [u8],
}

impl<'a> Series<'a> {
    /// Returns name and value of each label in the order of the body. They are sorted by name if
    /// the sender follows the protocol, and may not be UTF-8.
    pub fn labels(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        messages(self.message, SERIES_LABEL).filter_map(|message| pair(message).ok())
    }

    /// Returns the float samples in the order of the body, without histograms and exemplars.
    pub fn samples(&self) -> impl Iterator<Item = Sample> + use<'a> {
        messages(self.message, SERIES_SAMPLE).filter_map(|message| sample(message).ok())
    }

    /// Validates all labels and samples of an encoded series, so that iterating over them can't
    /// fail.
    fn check(message: &'a [u8]) -> Result<Series<'a>, ProtobufError> {
        for field in Fields::of(message) {
            match field? {
                (SERIES_LABEL, value) => drop(pair(value.bytes()?)?),
                (SERIES_SAMPLE, value) => drop(sample(value.bytes()?)?),
                _ => {}
            }
        }
        Ok(Series { message })
    }
}

/// Passes each series of a decoded request to `visit`. Unknown fields are skipped. An error ends
/// the walk at its series, after all earlier ones have been visited.
pub fn walk(body: &[u8], visit: &mut impl FnMut(Series<'_>)) -> Result<(), ProtobufError> {
    for field in Fields::of(body) {
        let (number, value) = field?;
        if number == REQUEST_SERIES {
            visit(Series::check(value.bytes()?)?);
        }
    }
    Ok(())
}

/// Returns the embedded messages in the fields with the number `wanted`.
fn messages(message: &[u8], wanted: u32) -> impl Iterator<Item = &[u8]> {
    Fields::of(message).filter_map(move |field| match field {
        Ok((number, FieldValue::Bytes(bytes))) if number == wanted => Some(bytes),
        _ => None,
    })
}

fn sample(message: &[u8]) -> Result<Sample, ProtobufError> {
    let mut sample = Sample::default();
    for field in Fields::of(message) {
        match field? {
            (SAMPLE_VALUE, value) => sample.value = value.double()?,
            (SAMPLE_TIMESTAMP, value) => sample.timestamp_ms = value.int64()?,
            _ => {}
        }
    }
    Ok(sample)
}

/// Builds the body of a request, series by series.
#[derive(Debug, Default)]
pub struct WriteRequestBuilder {
    body: Vec<u8>,
    /// Scratch memory for a message, because its length is written before it.
    series: Vec<u8>,
    part: Vec<u8>,
}

impl WriteRequestBuilder {
    pub fn new() -> WriteRequestBuilder {
        WriteRequestBuilder::default()
    }

    /// Appends a series. Labels are sorted by name, as the protocol asks. Samples keep their order,
    /// which should be that of their times.
    pub fn push(&mut self, labels: &[(&str, &str)], samples: &[Sample]) {
        let mut sorted = labels.to_vec();
        sorted.sort_unstable();
        self.series.clear();
        for (name, value) in sorted {
            self.part.clear();
            put_bytes(&mut self.part, LABEL_NAME, name.as_bytes());
            put_bytes(&mut self.part, LABEL_VALUE, value.as_bytes());
            put_bytes(&mut self.series, SERIES_LABEL, &self.part);
        }
        for sample in samples {
            self.part.clear();
            put_double(&mut self.part, SAMPLE_VALUE, sample.value);
            put_int64(&mut self.part, SAMPLE_TIMESTAMP, sample.timestamp_ms);
            put_bytes(&mut self.series, SERIES_SAMPLE, &self.part);
        }
        put_bytes(&mut self.body, REQUEST_SERIES, &self.series);
    }

    /// Returns the body, not compressed yet.
    pub fn finish(self) -> Vec<u8> {
        self.body
    }
}

#[cfg(test)]
mod tests {
    use super::super::protocol::STALE_MARKER;
    use super::*;

    /// Labels as written, samples as the bits of the value and the time.
    type SeenSeries = (Vec<(String, String)>, Vec<(u64, i64)>);

    fn seen(body: &[u8]) -> Result<Vec<SeenSeries>, ProtobufError> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let mut all = Vec::new();
        walk(body, &mut |series| {
            let labels = series.labels().map(|(name, value)| (text(name), text(value))).collect();
            let samples =
                series.samples().map(|it| (it.value.to_bits(), it.timestamp_ms)).collect();
            all.push((labels, samples));
        })?;
        Ok(all)
    }

    fn pairs(labels: &[(&str, &str)]) -> Vec<(String, String)> {
        labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    /// A request of three series, and the position where each one ends.
    fn three_series() -> (Vec<u8>, [usize; 4]) {
        let stale = Sample { value: f64::from_bits(STALE_MARKER), timestamp_ms: 1_700_000_001_000 };
        let mut builder = WriteRequestBuilder::new();
        let mut ends = [0; 4];
        builder.push(&[("job", "a"), ("__name__", "up")], &[Sample::default(), stale]);
        ends[1] = builder.body.len();
        builder.push(&[], &[Sample { value: -0.0, timestamp_ms: -1 }]);
        ends[2] = builder.body.len();
        builder.push(&[("__name__", "empty"), ("label", "")], &[]);
        ends[3] = builder.body.len();
        (builder.finish(), ends)
    }

    #[test]
    fn a_request_is_read_as_it_was_written_with_its_labels_sorted() {
        let (body, _) = three_series();
        let expected = vec![
            (
                pairs(&[("__name__", "up"), ("job", "a")]),
                vec![(0, 0), (STALE_MARKER, 1_700_000_001_000)],
            ),
            (vec![], vec![((-0.0_f64).to_bits(), -1)]),
            (pairs(&[("__name__", "empty"), ("label", "")]), vec![]),
        ];
        assert_eq!(seen(&body), Ok(expected));
    }

    #[test]
    fn the_bytes_are_those_of_a_prometheus() {
        let mut builder = WriteRequestBuilder::new();
        builder.push(&[("__name__", "up")], &[Sample { value: 1.0, timestamp_ms: 1000 }]);
        let expected = b"\x0a\x1e\
            \x0a\x0e\x0a\x08__name__\x12\x02up\
            \x12\x0c\x09\0\0\0\0\0\0\xf0\x3f\x10\xe8\x07";
        assert_eq!(builder.finish(), expected);
    }

    #[test]
    fn a_request_cut_at_any_byte_but_after_a_series_is_truncated() {
        let (body, ends) = three_series();
        let all = seen(&body).expect("well-formed");
        for end in 0..=body.len() {
            match ends.iter().position(|border| *border == end) {
                Some(count) => assert_eq!(seen(&body[..end]).as_deref(), Ok(&all[..count])),
                None => assert_eq!(seen(&body[..end]), Err(ProtobufError::Truncated), "{end}"),
            }
        }
    }

    #[test]
    fn unknown_fields_are_skipped_on_every_level() {
        let unknown = |out: &mut Vec<u8>| {
            put_int64(out, 77, 5);
            put_double(out, 78, 1.5);
            put_bytes(out, 79, b"later");
            out.extend_from_slice(&[5 << 3 | 5, 1, 2, 3, 4]);
        };
        let (mut label, mut sample, mut series, mut body) = (vec![], vec![], vec![], vec![]);
        unknown(&mut label);
        put_bytes(&mut label, LABEL_NAME, b"job");
        unknown(&mut label);
        put_int64(&mut sample, SAMPLE_TIMESTAMP, 9);
        unknown(&mut sample);
        unknown(&mut series);
        put_bytes(&mut series, SERIES_LABEL, &label);
        put_bytes(&mut series, SERIES_SAMPLE, &sample);
        unknown(&mut body);
        put_bytes(&mut body, REQUEST_SERIES, &series);
        unknown(&mut body);
        assert_eq!(seen(&body), Ok(vec![(pairs(&[("job", "")]), vec![(0, 9)])]));
    }

    #[test]
    fn a_known_field_of_another_type_is_an_error_on_every_level() {
        let wrap = |number, message: &[u8]| {
            let mut out = Vec::new();
            put_bytes(&mut out, number, message);
            out
        };
        let mut number = Vec::new();
        put_int64(&mut number, 1, 5);
        let in_label = wrap(REQUEST_SERIES, &wrap(SERIES_LABEL, &number));
        let in_sample = wrap(REQUEST_SERIES, &wrap(SERIES_SAMPLE, &number));
        let in_series = wrap(REQUEST_SERIES, &number);
        for body in [in_label, in_sample, in_series, number] {
            assert_eq!(seen(&body), Err(ProtobufError::UnexpectedType), "{body:?}");
        }
    }

    #[test]
    fn a_request_with_any_byte_changed_does_not_panic() {
        let (body, _) = three_series();
        let mut errors = 0;
        for index in 0..body.len() {
            for byte in 0..=255 {
                let mut changed = body.clone();
                changed[index] = byte;
                errors += usize::from(seen(&changed).is_err());
            }
        }
        assert!(errors > body.len(), "{errors} errors only");
    }
}
