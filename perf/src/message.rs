//! Writes and reads bodies of remote write 1.0 and 2.0, as far as they have labels and samples.

use std::collections::HashMap;

use twox_hash::XxHash3_64;

use crate::fault::{During, Fault};

/// Prometheus' stale marker.
pub const STALE: f64 = f64::from_bits(0x7ff0_0000_0000_0002);

const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// Far above any message of these loads.
const DECODED_BYTES_MAX: usize = 64 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    V1,
    V2,
    /// 1.0 in zstd, as vmagent sends it.
    Zstd,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sample {
    pub value: f64,
    pub time_ms: i64,
}

/// The hash of a series' labels, in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct SeriesKey(u64);

/// A request that is being written.
pub struct Message {
    format: Format,
    series: Vec<u8>,
    /// The symbols of 2.0, encoded and with their numbers.
    symbols: Vec<u8>,
    references: HashMap<String, u64>,
    /// Buffers for one series, and for one field of it.
    entry: Vec<u8>,
    part: Vec<u8>,
}

/// A field of protobuf.
enum Field<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

impl SeriesKey {
    pub fn of<'a>(labels: impl IntoIterator<Item = (&'a str, &'a str)>) -> SeriesKey {
        let texts = labels.into_iter().flat_map(|(name, value)| [name, value]);
        texts.fold(SeriesKey::default(), |key, text| key.with(text.as_bytes()))
    }

    fn with(self, text: &[u8]) -> SeriesKey {
        SeriesKey(XxHash3_64::oneshot_with_seed(self.0, text))
    }
}

impl Message {
    pub fn new(format: Format) -> Message {
        let [series, symbols, entry, part] = Default::default();
        let mut message =
            Message { format, series, symbols, references: HashMap::new(), entry, part };
        if format == Format::V2 {
            // The first symbol must be the empty one.
            message.reference("");
        }
        message
    }

    /// Adds a series with one sample. Its labels are sorted by name.
    pub fn push<'a>(
        &mut self,
        labels: impl IntoIterator<Item = (&'a str, &'a str)>,
        sample: Sample,
    ) {
        self.entry.clear();
        match self.format {
            Format::V1 | Format::Zstd => self.put_labels(labels),
            Format::V2 => self.put_references(labels),
        }
        self.part.clear();
        if let bits @ 1.. = sample.value.to_bits() {
            self.part.push(1 << 3 | 1);
            self.part.extend(bits.to_le_bytes());
        }
        put_number(&mut self.part, 2, sample.time_ms.cast_unsigned());
        put_bytes(&mut self.entry, 2, &self.part);
        put_bytes(&mut self.series, if self.format == Format::V2 { 5 } else { 1 }, &self.entry);
    }

    /// Returns the compressed body.
    pub fn finish(self) -> Vec<u8> {
        let snappy = |message: &[u8]| {
            snap::raw::Encoder::new().compress_vec(message).expect("it is far below 4 GiB")
        };
        match self.format {
            Format::V1 => snappy(&self.series),
            Format::V2 => snappy(&[self.symbols, self.series].concat()),
            Format::Zstd => {
                let mut body = Vec::with_capacity(zstd_safe::compress_bound(self.series.len()));
                zstd_safe::compress(&mut body, &self.series, 1).expect("the bound has room");
                body
            }
        }
    }

    fn put_labels<'a>(&mut self, labels: impl IntoIterator<Item = (&'a str, &'a str)>) {
        for (name, value) in labels {
            // The length is computed, since a further copy of each label would slow the senders down.
            self.entry.push(1 << 3 | 2);
            put_varint(&mut self.entry, field_bytes(name) + field_bytes(value));
            put_bytes(&mut self.entry, 1, name.as_bytes());
            put_bytes(&mut self.entry, 2, value.as_bytes());
        }
    }

    /// Writes the labels of 2.0, and the metadata that Prometheus gives each series there.
    fn put_references<'a>(&mut self, labels: impl IntoIterator<Item = (&'a str, &'a str)>) {
        let mut help = 0;
        self.part.clear();
        for (name, value) in labels {
            for reference in [name, value].map(|text| self.reference(text)) {
                put_varint(&mut self.part, reference);
            }
            if name == "__name__" {
                help = self.reference(&format!("The help of {value}, in one short sentence."));
            }
        }
        put_bytes(&mut self.entry, 1, &self.part);
        self.part.clear();
        // The type: a counter.
        put_number(&mut self.part, 1, 1);
        put_number(&mut self.part, 3, help);
        put_bytes(&mut self.entry, 5, &self.part);
    }

    fn reference(&mut self, text: &str) -> u64 {
        self.references.get(text).copied().unwrap_or_else(|| {
            let reference = self.references.len() as u64;
            self.references.insert(text.into(), reference);
            put_bytes(&mut self.symbols, 4, text.as_bytes());
            reference
        })
    }
}

/// Returns the samples of a body in any format. The versions use different field numbers, so no header is needed.
pub fn read(body: &[u8]) -> Result<Vec<(SeriesKey, Sample)>, Fault> {
    let message = if body.starts_with(&ZSTD_MAGIC) {
        let mut message = Vec::with_capacity(DECODED_BYTES_MAX);
        let decoded = zstd_safe::decompress(&mut message, body);
        decoded.map_err(zstd_safe::get_error_name).during("zstd")?;
        message
    } else {
        snap::raw::Decoder::new().decompress_vec(body).during("snappy")?
    };
    samples(&message).ok_or_else(|| Fault("a body is no write request".into()))
}

fn samples(message: &[u8]) -> Option<Vec<(SeriesKey, Sample)>> {
    let (mut symbols, mut samples) = (Vec::new(), Vec::new());
    for_each_bytes(message, 4, |symbol| {
        symbols.push(symbol);
        Some(())
    })?;
    let mut add = |key: SeriesKey, series: &[u8]| {
        for_each_bytes(series, 2, |bytes| sample(bytes).map(|it| samples.push((key, it))))
    };
    for_each_bytes(message, 1, |series| add(key_of_labels(series)?, series))?;
    for_each_bytes(message, 5, |series| add(key_of_references(series, &symbols)?, series))?;
    Some(samples)
}

fn key_of_labels(series: &[u8]) -> Option<SeriesKey> {
    let mut key = SeriesKey::default();
    for_each_bytes(series, 1, |mut label| {
        while !label.is_empty() {
            let (_, Field::Bytes(text)) = take_field(&mut label)? else { return None };
            key = key.with(text);
        }
        Some(())
    })?;
    Some(key)
}

fn key_of_references(series: &[u8], symbols: &[&[u8]]) -> Option<SeriesKey> {
    let mut key = SeriesKey::default();
    for_each_bytes(series, 1, |mut references| {
        while !references.is_empty() {
            key = key.with(symbols.get(take_varint(&mut references)? as usize)?);
        }
        Some(())
    })?;
    Some(key)
}

fn sample(mut bytes: &[u8]) -> Option<Sample> {
    let mut sample = Sample { value: 0.0, time_ms: 0 };
    while !bytes.is_empty() {
        match take_field(&mut bytes)? {
            (1, Field::Number(bits)) => sample.value = f64::from_bits(bits),
            (2, Field::Number(time_ms)) => sample.time_ms = time_ms.cast_signed(),
            _ => {}
        }
    }
    Some(sample)
}

/// Visits the length-delimited fields with this number.
fn for_each_bytes<'a>(
    mut message: &'a [u8],
    wanted: u64,
    mut visit: impl FnMut(&'a [u8]) -> Option<()>,
) -> Option<()> {
    while !message.is_empty() {
        match take_field(&mut message)? {
            (number, Field::Bytes(bytes)) if number == wanted => visit(bytes)?,
            _ => {}
        }
    }
    Some(())
}

fn take_field<'a>(rest: &mut &'a [u8]) -> Option<(u64, Field<'a>)> {
    let tag = take_varint(rest)?;
    let field = match tag & 7 {
        0 => Field::Number(take_varint(rest)?),
        1 => Field::Number(u64::from_le_bytes(rest.split_off(..8)?.try_into().ok()?)),
        2 => {
            let length = take_varint(rest)? as usize;
            Field::Bytes(rest.split_off(..length)?)
        }
        _ => return None,
    };
    Some((tag >> 3, field))
}

fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *rest.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// Returns the size of the field that holds a text: its tag, its length and itself.
fn field_bytes(text: &str) -> u64 {
    2 + u64::from(text.len().max(1).ilog2() / 7) + text.len() as u64
}

#[inline]
fn put_bytes(out: &mut Vec<u8>, field: u8, content: &[u8]) {
    out.push(field << 3 | 2);
    put_varint(out, content.len() as u64);
    out.extend_from_slice(content);
}

fn put_number(out: &mut Vec<u8>, field: u8, number: u64) {
    out.push(field << 3);
    put_varint(out, number);
}

#[inline]
fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_format_gives_back_its_series_and_a_cut_body_is_a_fault() {
        let long = "x".repeat(300);
        let series = [[("__name__", "up"), ("job", "a")], [("__name__", "up"), ("job", &long)]];
        let samples = [0.0, 2.5].map(|value| Sample { value, time_ms: 1_770_000_000_000 });
        let expected = Vec::from_iter(series.map(SeriesKey::of).into_iter().zip(samples));
        assert_ne!(expected[0].0, expected[1].0);
        for format in [Format::V1, Format::V2, Format::Zstd] {
            let mut message = Message::new(format);
            series.into_iter().zip(samples).for_each(|(labels, it)| message.push(labels, it));
            let body = message.finish();
            assert_eq!(read(&body).expect("a whole body"), expected, "{format:?}");
            assert!(read(&body[..body.len() - 1]).is_err(), "{format:?}");
        }
    }
}
