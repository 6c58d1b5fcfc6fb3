//! Reads arrived samples: their series, time and value.
//!
//! It shares no code with the proxy, which could hide its own faults. Labels are compared by the
//! hash of their bytes: of a million series no two share one, which is checked.

use std::collections::HashMap;
use std::collections::hash_map::DefaultHasher;
use std::hash::Hasher;

use crate::fault::{During, Fault};

/// Wire type 2 in the low bits of a field's key.
const BYTES: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Arrived {
    pub series: usize,
    /// Milliseconds since 1970.
    pub time_ms: i64,
    pub value: f64,
}

/// Finds the number of a series by its labels.
pub struct Reader {
    series: HashMap<u64, usize>,
}

impl Reader {
    /// A reader for the series below this number.
    pub fn with_labels(series: usize, labels: impl Fn(usize) -> Vec<u8>) -> Self {
        let series_of: HashMap<_, _> =
            (0..series).map(|number| (hash(&labels(number)), number)).collect();
        assert_eq!(series_of.len(), series, "no two series share a hash");
        Self { series: series_of }
    }

    /// Shows each sample of a body to `visit`, in its order.
    pub fn read(&self, body: &[u8], mut visit: impl FnMut(Arrived)) -> Result<(), Fault> {
        let message = snap::raw::Decoder::new().decompress_vec(body).during("arrived body")?;
        let mut rest: &[u8] = &message;
        while !rest.is_empty() {
            let content = take_field(&mut rest, 1)?;
            self.read_series(content, &mut visit)?;
        }
        Ok(())
    }

    fn read_series(&self, content: &[u8], visit: &mut impl FnMut(Arrived)) -> Result<(), Fault> {
        let mut rest = content;
        while rest.first() == Some(&(1 << 3 | BYTES)) {
            take_field(&mut rest, 1)?;
        }
        let labels = &content[..content.len() - rest.len()];
        let series = self.series.get(&hash(labels)).copied();
        let series = series.ok_or_else(|| Fault(String::from("an unknown series has arrived")))?;
        while !rest.is_empty() {
            let sample = take_field(&mut rest, 2)?;
            // A value of 0 is left out.
            let (bits, mut time) = match sample {
                [16, time @ ..] => ([0; 8], time),
                [9, a, b, c, d, e, f, g, h, 16, time @ ..] => {
                    ([*a, *b, *c, *d, *e, *f, *g, *h], time)
                }
                _ => return Err(malformed()),
            };
            let time_ms = take_varint(&mut time)?.cast_signed();
            visit(Arrived { series, time_ms, value: f64::from_le_bytes(bits) });
        }
        Ok(())
    }
}

fn hash(labels: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(labels);
    hasher.finish()
}

fn take_field<'a>(rest: &mut &'a [u8], number: u8) -> Result<&'a [u8], Fault> {
    let (key, after) = rest.split_first().ok_or_else(malformed)?;
    if *key != number << 3 | BYTES {
        return Err(malformed());
    }
    *rest = after;
    let length = usize::try_from(take_varint(rest)?).during("a length")?;
    let (content, after) = rest.split_at_checked(length).ok_or_else(malformed)?;
    *rest = after;
    Ok(content)
}

fn take_varint(rest: &mut &[u8]) -> Result<u64, Fault> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let (byte, after) = rest.split_first().ok_or_else(malformed)?;
        *rest = after;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Ok(number);
        }
    }
    Err(malformed())
}

fn malformed() -> Fault {
    Fault(String::from("a body has arrived that nobody has sent like this"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scrape::{Sheet, labels, value};

    #[test]
    fn a_body_is_read_back_scrape_after_scrape() {
        let times = [1_770_000_000_000, 1_770_000_000_500];
        let body = Sheet::with_labels(3..6, 2, labels).body(&times).expect("a body");
        let mut seen = Vec::new();
        Reader::with_labels(6, labels)
            .read(&body, |arrived| seen.push(arrived))
            .expect("well-formed");
        let expected: Vec<_> = times
            .into_iter()
            .flat_map(|time_ms| (3..6).map(move |series| (series, time_ms)))
            .map(|(series, time_ms)| Arrived { series, time_ms, value: value(series, time_ms) })
            .collect();
        assert_eq!(seen, expected);
        assert!(
            Reader::with_labels(3, labels).read(&body, |_| {}).is_err(),
            "it knows none of these series"
        );
    }

    #[test]
    fn a_cut_body_or_no_write_request_is_a_fault() {
        let reader = Reader::with_labels(2, labels);
        let body = Sheet::with_labels(0..2, 1, labels).body(&[1_770_000_000_000]).expect("a body");
        let message = snap::raw::Decoder::new().decompress_vec(&body).expect("a block");
        assert!(reader.read(&body, |_| {}).is_ok());
        let first = Sheet::with_labels(0..1, 1, labels).body(&[1_770_000_000_000]).expect("a body");
        let border = snap::raw::decompress_len(&first).expect("a block");
        for end in (1..message.len()).filter(|end| *end != border) {
            let cut = snap::raw::Encoder::new().compress_vec(&message[..end]).expect("a block");
            assert!(reader.read(&cut, |_| {}).is_err(), "cut at {end}");
        }
        assert!(reader.read(b"no block", |_| {}).is_err());
    }
}
