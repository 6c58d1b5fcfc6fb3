//! Series of a request, as far as the sending order depends on them.
//!
//! Two requests without a common series may arrive in either order. The connection does not reveal
//! this, because the shards of a Prometheus share one connection pool, and their number changes. So
//! the body is read, but only when several requests may be in flight and order matters.

use crate::base::limits::QUEUE_TRACKED_SERIES_MAX;
use crate::wire::remote_write::encoding::Decoder;
use crate::wire::remote_write::samples::SampleReader;
use crate::wire::remote_write::series::SeriesHasher;
use crate::wire::remote_write::write_request::WriteRequest;

/// The series in a request, used to tell whether two requests may be sent concurrently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SeriesSet {
    /// The request may hold any series, so it is sent alone.
    Unknown,
    /// The low 64 bits of each series' identity, sorted. A collision only delays a request.
    Known(Box<[u64]>),
}

impl SeriesSet {
    pub fn of(mut series: Vec<u64>) -> SeriesSet {
        series.sort_unstable();
        series.dedup();
        SeriesSet::Known(series.into())
    }

    /// Returns whether both may hold a common series.
    pub fn overlaps(&self, other: &SeriesSet) -> bool {
        let (SeriesSet::Known(one), SeriesSet::Known(other)) = (self, other) else { return true };
        let (mut one, mut other) = (one.iter().peekable(), other.iter().peekable());
        while let (Some(first), Some(second)) = (one.peek(), other.peek()) {
            match first.cmp(second) {
                std::cmp::Ordering::Less => drop(one.next()),
                std::cmp::Ordering::Greater => drop(other.next()),
                std::cmp::Ordering::Equal => return true,
            }
        }
        false
    }
}

/// Reads the series of requests, and reuses its memory for the next.
#[derive(Debug)]
pub struct SeriesSetReader {
    decoded_bytes_max: usize,
    reader: SampleReader,
    decoder: Decoder,
}

impl SeriesSetReader {
    pub fn new(hasher: SeriesHasher, decoded_bytes_max: usize) -> SeriesSetReader {
        let (reader, decoder) = (SampleReader::new(hasher), Decoder::default());
        SeriesSetReader { decoded_bytes_max, reader, decoder }
    }

    /// Returns [`SeriesSet::Unknown`] for bodies that can't be read, hold no series or very many,
    /// or hold metadata without a point.
    pub fn read(&mut self, request: &WriteRequest) -> SeriesSet {
        self.series(request).map_or(SeriesSet::Unknown, SeriesSet::of)
    }

    fn series(&mut self, request: &WriteRequest) -> Option<Vec<u64>> {
        let body = self.decoder.decode(request.body(), self.decoded_bytes_max).ok()?;
        let reading = self.reader.read(request.protocol(), body, &[], self.decoded_bytes_max);
        let reading = reading.ok().filter(|reading| !reading.has_metadata)?;
        let all = reading.samples.iter().map(|sample| sample.series).chain(reading.exemplar_series);
        let mut series: Vec<u64> = all.map(|series| series.0 as u64).collect();
        series.dedup();
        (1..=QUEUE_TRACKED_SERIES_MAX).contains(&series.len()).then_some(series)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::remote_write::protocol::Protocol;
    use crate::wire::remote_write::{snappy, v1};
    use highlander::support::v2;

    const SAMPLE: v1::Sample = v1::Sample { value: 1.0, timestamp_ms: 5 };

    fn request(message: &[u8], protocol: Protocol) -> WriteRequest {
        let head = b"POST /w HTTP/1.1\r\n\r\n".to_vec();
        let block = snappy::encode(message).expect("it is short");
        let head_bytes = head.len();
        WriteRequest::new([head, block].concat(), head_bytes, protocol)
    }

    fn of_v1(names: &[&str]) -> WriteRequest {
        let mut message = v1::WriteRequestBuilder::new();
        names.iter().for_each(|name| message.push(&[("__name__", name)], &[SAMPLE]));
        request(&message.finish(), Protocol::V1)
    }

    #[test]
    fn requests_meet_where_they_speak_of_the_same_series_in_either_version() {
        let mut reader = SeriesSetReader::new(SeriesHasher::new(3), 1 << 20);
        let mut other = v2::RequestBuilder::new();
        other.push(&[("__name__", "b")], &[SAMPLE]);
        let other = reader.read(&request(&other.finish(), Protocol::V2));
        let cases =
            [(&["a"][..], false), (&["b"], true), (&["a", "c"], false), (&["c", "b"], true)];
        for (names, expected) in cases {
            let claim = reader.read(&of_v1(names));
            assert_eq!(
                (claim.overlaps(&other), other.overlaps(&claim)),
                (expected, expected),
                "{names:?}"
            );
        }
    }

    #[test]
    fn what_says_nothing_that_can_be_read_goes_alone() {
        let mut reader = SeriesSetReader::new(SeriesHasher::new(3), 1 << 10);
        let metadata = request(&[3 << 3 | 2, 0], Protocol::V1);
        let garbage = WriteRequest::new(b"no snappy".to_vec(), 0, Protocol::V1);
        let long: Vec<String> = (0..200).map(|number| format!("series_{number}")).collect();
        let long = of_v1(&long.iter().map(String::as_str).collect::<Vec<_>>());
        for request in
            [metadata, garbage, long, request(&[], Protocol::V1), request(&[], Protocol::V2)]
        {
            let claim = reader.read(&request);
            assert_eq!(claim, SeriesSet::Unknown);
            assert!(claim.overlaps(&SeriesSet::of(Vec::new())));
        }
    }
}
