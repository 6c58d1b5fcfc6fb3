//! Remote write 2.0, `io.prometheus.write.v2.Request`: building.
//!
//! Each string is written once as a symbol, and a series refers to its labels by number. Reading is
//! the work of `wire/remote_write/samples.rs`.

use std::collections::HashMap;

use highlander::wire::remote_write::protobuf::{put_bytes, put_double, put_int64, put_varint};
use highlander::wire::remote_write::v1::Sample;

// Field numbers of io.prometheus.write.v2.Request, TimeSeries and Sample.
const REQUEST_SYMBOL: u32 = 4;
const REQUEST_SERIES: u32 = 5;
const SERIES_LABELS: u32 = 1;
const SERIES_SAMPLE: u32 = 2;
const SAMPLE_VALUE: u32 = 1;
const SAMPLE_TIMESTAMP: u32 = 2;

/// Builds the body of a request, series by series.
#[derive(Debug)]
pub struct RequestBuilder {
    numbers: HashMap<String, u64>,
    symbols: Vec<u8>,
    series: Vec<u8>,
    /// Scratch memory for a message, because its length is written before it.
    one: Vec<u8>,
    part: Vec<u8>,
}

impl RequestBuilder {
    /// Starts a request with the empty symbol, which the protocol wants first.
    pub fn new() -> RequestBuilder {
        let mut builder = RequestBuilder {
            numbers: HashMap::new(),
            symbols: Vec::new(),
            series: Vec::new(),
            one: Vec::new(),
            part: Vec::new(),
        };
        builder.symbol("");
        builder
    }

    /// Appends a series. Labels are sorted by name, as the protocol asks. Samples keep their order,
    /// which should be that of their times.
    pub fn push(&mut self, labels: &[(&str, &str)], samples: &[Sample]) {
        let mut sorted = labels.to_vec();
        sorted.sort_unstable();
        let numbers: Vec<u64> = sorted
            .iter()
            .flat_map(|(name, value)| [self.symbol(name), self.symbol(value)])
            .collect();
        self.one.clear();
        self.part.clear();
        for number in numbers {
            put_varint(&mut self.part, number);
        }
        put_bytes(&mut self.one, SERIES_LABELS, &self.part);
        for sample in samples {
            self.part.clear();
            put_double(&mut self.part, SAMPLE_VALUE, sample.value);
            put_int64(&mut self.part, SAMPLE_TIMESTAMP, sample.timestamp_ms);
            put_bytes(&mut self.one, SERIES_SAMPLE, &self.part);
        }
        put_bytes(&mut self.series, REQUEST_SERIES, &self.one);
    }

    /// Returns the body, not compressed yet.
    pub fn finish(self) -> Vec<u8> {
        [self.symbols, self.series].concat()
    }

    /// Returns the number of a symbol, and appends it if it is new.
    fn symbol(&mut self, text: &str) -> u64 {
        if let Some(number) = self.numbers.get(text) {
            return *number;
        }
        let number = self.numbers.len() as u64;
        self.numbers.insert(text.to_owned(), number);
        put_bytes(&mut self.symbols, REQUEST_SYMBOL, text.as_bytes());
        number
    }
}

impl Default for RequestBuilder {
    fn default() -> RequestBuilder {
        RequestBuilder::new()
    }
}
