//! Canonical text: labels encoded as a Prometheus writes them into a request of version 1.

use super::protobuf::{Fields, put_bytes, put_varint};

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

/// Name and value of a label, and all of its bytes.
type CanonicalPair<'t> = ((&'t [u8], &'t [u8]), &'t [u8]);

/// Returns the labels of a canonical text.
#[inline]
pub(super) fn canonical_pairs(mut text: &[u8]) -> impl Iterator<Item = CanonicalPair<'_>> {
    std::iter::from_fn(move || {
        if let [TAG_LABEL, both @ 1..0x80, TAG_NAME, name_bytes, ..] = *text {
            let label;
            (label, text) = text.split_at_checked(2 + usize::from(both))?;
            let (name, value) = label.get(4..)?.split_at_checked(usize::from(name_bytes))?;
            return Some(((name, value.get(2..).unwrap_or_default()), label));
        }
        let (pair, label) = long_canonical_pair(text)?;
        text = text.get(label.len()..)?;
        Some((pair, label))
    })
}

/// Reads the first label of a canonical text if that label is long or has no name.
#[cold]
fn long_canonical_pair(text: &[u8]) -> Option<CanonicalPair<'_>> {
    let (_, label, bytes) = Fields::of(text).next_with_bytes()?.ok()?;
    let part = |wanted| {
        let mut parts = Fields::of(label.bytes().ok()?).flatten();
        parts.find(|(number, _)| *number == wanted)?.1.bytes().ok()
    };
    Some(((part(LABEL_NAME).unwrap_or_default(), part(LABEL_VALUE).unwrap_or_default()), bytes))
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
