//! Native histograms with custom buckets, as the series of a classic histogram.
//!
//! Remote write 1.0 has no custom buckets: a storage would read them as exponential ones, with
//! wrong bounds. Prometheus derives such histograms from classic ones, so converting back loses
//! nothing.
//!
//! # Limits
//!
//! Classic series have no reset hint, so a gauge histogram with custom buckets looks like a
//! counter. Other histograms keep their hint.

use super::error::BodyError;
use super::protobuf::{FieldValue, Fields, ProtobufError, take_varint};
use super::protocol::STALE_MARKER;

// Field numbers of Histogram and BucketSpan.
const COUNT_INT: u32 = 1;
const COUNT_FLOAT: u32 = 2;
const SUM: u32 = 3;
const SCHEMA: u32 = 4;
const POSITIVE_SPANS: u32 = 11;
const POSITIVE_DELTAS: u32 = 12;
const POSITIVE_COUNTS: u32 = 13;
const TIMESTAMP: u32 = 15;
const CUSTOM_VALUES: u32 = 16;
const SPAN_OFFSET: u32 = 1;
const SPAN_LENGTH: u32 = 2;

/// The `schema` value that marks a native histogram with custom buckets.
const CUSTOM_SCHEMA: i64 = -53;
/// Room for some 50 000 buckets. Reading a histogram takes up to eight times its size.
const HISTOGRAM_BYTES_MAX: usize = 1 << 20;

/// A decoded native histogram with custom bucket bounds.
#[derive(Debug, Default)]
pub struct CustomHistogram {
    pub timestamp: i64,
    count: f64,
    sum: f64,
    /// The upper bounds of all buckets but the last.
    pub bounds: Vec<f64>,
    /// The count of each bucket, not cumulative.
    buckets: Vec<f64>,
}

impl CustomHistogram {
    /// Returns `None` for a histogram with exponential buckets.
    pub fn read(message: &[u8]) -> Result<Option<CustomHistogram>, BodyError> {
        let schema = Fields::of(message).flatten().filter(|(number, _)| *number == SCHEMA).last();
        if !matches!(schema, Some((_, FieldValue::Varint(it))) if unzigzag(it) == CUSTOM_SCHEMA) {
            return Ok(None);
        } else if message.len() > HISTOGRAM_BYTES_MAX {
            return Err(BodyError::TooManySamples);
        }
        let (mut read, mut spans, mut counts) =
            (CustomHistogram::default(), Vec::new(), Vec::new());
        for field in Fields::of(message) {
            match field? {
                (COUNT_INT, value) => read.count = value.int64()?.cast_unsigned() as f64,
                (COUNT_FLOAT, value) => read.count = value.double()?,
                (SUM, value) => read.sum = value.double()?,
                (TIMESTAMP, value) => read.timestamp = value.int64()?,
                (CUSTOM_VALUES, value) => read_doubles(value, &mut read.bounds)?,
                (POSITIVE_COUNTS, value) => read_doubles(value, &mut counts)?,
                (POSITIVE_DELTAS, value) => read_deltas(value, &mut counts)?,
                (POSITIVE_SPANS, span) => spans.push(read_span(span.bytes()?)?),
                _ => {}
            }
        }
        read.buckets = vec![0.0; read.bounds.len() + 1];
        let (mut next, mut counts) = (0_i64, counts.into_iter());
        for (offset, length) in spans {
            next = next.saturating_add(offset);
            for count in counts.by_ref().take(length) {
                let bucket = usize::try_from(next).ok().and_then(|it| read.buckets.get_mut(it));
                bucket.into_iter().for_each(|bucket| *bucket = count);
                next = next.saturating_add(1);
            }
        }
        Ok(Some(read))
    }

    /// Returns a stale marker for each classic series of a histogram with these bounds.
    pub fn stale_marker(bounds: &[f64], timestamp: i64) -> CustomHistogram {
        let (bounds, buckets) = (bounds.to_vec(), vec![0.0; bounds.len() + 1]);
        CustomHistogram {
            timestamp,
            count: 0.0,
            sum: f64::from_bits(STALE_MARKER),
            bounds,
            buckets,
        }
    }

    pub fn is_stale_marker(&self) -> bool {
        self.sum.to_bits() == STALE_MARKER
    }

    /// Returns the suffix of the name, the label `le` and the value of each series: the buckets in their order, the
    /// sum and the count.
    pub fn classic_series(&self) -> impl Iterator<Item = (&'static [u8], Option<String>, f64)> {
        let below = self.bounds.iter().zip(&self.buckets).scan(0.0, |sum, (bound, count)| {
            *sum += count;
            Some((&b"_bucket"[..], Some(bound_text(*bound)), *sum))
        });
        let rest = [
            (&b"_bucket"[..], Some("+Inf".to_owned()), self.count),
            (b"_sum", None, self.sum),
            (b"_count", None, self.count),
        ];
        let has_ended = self.is_stale_marker();
        let all = below.chain(rest);
        all.map(move |(suffix, bound, value)| {
            (suffix, bound, if has_ended { self.sum } else { value })
        })
    }

    /// Returns the place of a value's bucket in [`CustomHistogram::classic_series`].
    pub fn bucket_of(&self, value: f64) -> usize {
        self.bounds.partition_point(|bound| *bound < value)
    }
}

/// Returns the timestamp of a native histogram of any schema, if it is a stale marker.
pub fn stale_marker_time(message: &[u8]) -> Result<Option<i64>, BodyError> {
    let (mut is_marker, mut timestamp) = (false, 0);
    for field in Fields::of(message) {
        match field? {
            (SUM, value) => is_marker = value.double().is_ok_and(|it| it.to_bits() == STALE_MARKER),
            (TIMESTAMP, value) => timestamp = value.int64()?,
            _ => {}
        }
    }
    Ok(is_marker.then_some(timestamp))
}

/// Writes a bound as Prometheus 3 does: `0.1`, `5.0`, `1e+06`, `1e-05`.
fn bound_text(bound: f64) -> String {
    let scientific = format!("{bound:e}");
    let parts =
        scientific.split_once('e').and_then(|(digits, it)| Some((digits, it.parse().ok()?)));
    match parts {
        Some((digits, exponent @ (..-4_i32 | 6..))) => format!("{digits}e{exponent:+03}"),
        Some(_) if bound.fract() == 0.0 => format!("{bound:.1}"),
        Some(_) => bound.to_string(),
        None => bound.to_string().replace("inf", "Inf"),
    }
}

/// Decodes protobuf's zigzag encoding of signed integers.
fn unzigzag(bits: u64) -> i64 {
    (bits >> 1).cast_signed() ^ -(bits & 1).cast_signed()
}

/// Returns the number of empty buckets before a span, and the number of its own.
fn read_span(span: &[u8]) -> Result<(i64, usize), ProtobufError> {
    let (mut offset, mut length) = (0, 0);
    for field in Fields::of(span) {
        match field? {
            (SPAN_OFFSET, value) => offset = unzigzag(value.int64()?.cast_unsigned()),
            (SPAN_LENGTH, value) => length = value.int64()? as u32,
            _ => {}
        }
    }
    Ok((offset, length as usize))
}

/// Appends the values of a repeated `double` field, packed or not.
fn read_doubles(value: FieldValue<'_>, all: &mut Vec<f64>) -> Result<(), ProtobufError> {
    let FieldValue::Bytes(packed) = value else { return value.double().map(|it| all.push(it)) };
    let (doubles, rest) = packed.as_chunks();
    all.extend(doubles.iter().map(|bytes| f64::from_le_bytes(*bytes)));
    if rest.is_empty() { Ok(()) } else { Err(ProtobufError::Truncated) }
}

/// Appends absolute bucket counts, decoded from deltas that are each relative to the previous
/// bucket.
fn read_deltas(value: FieldValue<'_>, counts: &mut Vec<f64>) -> Result<(), ProtobufError> {
    let mut add = |delta| counts.push(counts.last().unwrap_or(&0.0) + unzigzag(delta) as f64);
    let FieldValue::Bytes(mut packed) = value else {
        return value.int64().map(|delta| add(delta.cast_unsigned()));
    };
    while !packed.is_empty() {
        add(take_varint(&mut packed)?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_is_written_as_prometheus_writes_it() {
        let bounds = [
            0.0,
            -1.0,
            0.005,
            0.0001,
            0.00001,
            2.5,
            100_000.0,
            1e6,
            1_048_576.0,
            f64::NEG_INFINITY,
        ];
        assert_eq!(
            bounds.map(bound_text).join(" "),
            "0.0 -1.0 0.005 0.0001 1e-05 2.5 100000.0 1e+06 1.048576e+06 -Inf"
        );
    }
}
