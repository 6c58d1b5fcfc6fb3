//! Canonical text: labels encoded as a Prometheus writes them into a request of version 1.

use super::protobuf::{put_bytes, put_varint};

/// Field numbers of prometheus.Label.
pub(super) const LABEL_NAME: u32 = 1;
pub(super) const LABEL_VALUE: u32 = 2;

/// Tags of a label, its name and its value. Each takes one byte.
pub(super) const TAG_LABEL: u8 = 1 << 3 | 2;
pub(super) const TAG_NAME: u8 = 1 << 3 | 2;
pub(super) const TAG_VALUE: u8 = 2 << 3 | 2;

/// Appends a label as canonical text: name before value, shortest lengths, and no field for an
/// empty string.
pub(super) fn put_label(canonical: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    canonical.push(TAG_LABEL);
    put_varint(canonical, (part_bytes(name) + part_bytes(value)) as u64);
    for (number, bytes) in [(LABEL_NAME, name), (LABEL_VALUE, value)] {
        if !bytes.is_empty() {
            put_bytes(canonical, number, bytes);
        }
    }
}

/// Returns the length of a name or value within a label.
fn part_bytes(part: &[u8]) -> usize {
    match part.len() {
        0 => 0,
        length => 1 + varint_bytes(length) + length,
    }
}

/// Returns the length of a varint.
fn varint_bytes(length: usize) -> usize {
    let bits = usize::BITS - (length | 1).leading_zeros();
    bits.div_ceil(7) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(labels: &[(&str, &str)]) -> Vec<u8> {
        let mut canonical = Vec::new();
        labels.iter().for_each(|(name, value)| {
            put_label(&mut canonical, name.as_bytes(), value.as_bytes());
        });
        canonical
    }

    #[test]
    fn the_canonical_text_is_how_a_prometheus_writes_labels() {
        let expected = b"\x0a\x0e\x0a\x08__name__\x12\x02up\x0a\x05\x0a\x03job\x0a\x03\x12\x01v";
        assert_eq!(text(&[("__name__", "up"), ("job", ""), ("", "v")]), expected);
    }
}
