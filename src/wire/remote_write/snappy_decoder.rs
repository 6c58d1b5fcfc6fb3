//! Decodes the elements of a snappy block without a branch on their kind.
//!
//! A body of remote write has some nine elements a sample, literals and copies in no order that a processor
//! could predict. The crate `snap` branches on each, and spends most of its time on wrong guesses. Here every
//! usual element is the same move of 64 bytes, from the block or from the output. The bytes beyond its length
//! are overwritten by the next element. `snap` is the oracle of the tests and of the fuzz target.

use std::hint::select_unpredictable;

/// The longest copy, and the size of each move.
const MOVE_BYTES: usize = 64;

const LITERAL: u8 = 0;
/// The longest literal whose length fits in its tag.
const SHORT_LITERAL_MAX: usize = 60;

/// The meaning of a tag for the fast path.
#[derive(Clone, Copy)]
struct Element {
    /// Greater than any offset if the element is no usual one.
    length: u32,
    /// The bits of the offset that the tag has, and those that the next two bytes have.
    offset: u16,
    offset_mask: u16,
}

static ELEMENTS: [Element; 256] = {
    let unusual = Element { length: u32::MAX, offset: 0, offset_mask: 0 };
    let (mut all, mut tag) = ([unusual; 256], 0);
    while tag < all.len() {
        let high = tag as u32 >> 2;
        all[tag] = match tag & 3 {
            // The offset of a literal only has to pass the test for an overlap.
            0 if high < SHORT_LITERAL_MAX as u32 => {
                Element { length: high + 1, offset: MOVE_BYTES as u16, offset_mask: 0 }
            }
            1 => Element {
                length: (high & 7) + 4,
                offset: (high as u16 >> 3) << 8,
                offset_mask: 0xff,
            },
            2 => Element { length: high + 1, offset: 0, offset_mask: 0xffff },
            _ => unusual,
        };
        tag += 1;
    }
    all
};

/// Decodes the elements behind a block's declared length. `None` unless they fill `out` exactly.
pub(super) fn decode(elements: &[u8], out: &mut [u8]) -> Option<()> {
    let (mut read, mut written) = (0, 0);
    while read < elements.len() {
        (read, written) = decode_usual(elements, out, read, written);
        (read, written) = decode_one(elements, out, read, written)?;
    }
    (written == out.len()).then_some(())
}

/// Fast path: decodes until an element is unusual or malformed, or the end of either buffer is
/// near. Leaves at least one input byte.
#[inline(never)]
fn decode_usual(
    elements: &[u8],
    out: &mut [u8],
    mut read: usize,
    mut written: usize,
) -> (usize, usize) {
    let ends = elements.len().checked_sub(1 + MOVE_BYTES).zip(out.len().checked_sub(MOVE_BYTES));
    let Some((read_max, written_max)) = ends else { return (read, written) };
    while read <= read_max && written <= written_max {
        let (tag, behind) = (elements[read], &elements[read + 1..][..MOVE_BYTES]);
        let (element, is_literal) = (ELEMENTS[usize::from(tag)], tag & 3 == LITERAL);
        let low = u16::from_le_bytes([behind[0], behind[1]]) & element.offset_mask;
        let (offset, length) = (usize::from(element.offset | low), element.length as usize);
        if offset < length || offset > written {
            break;
        }
        let (Some(literal), Some(copied)) =
            (behind.first_chunk(), out[written - offset..].first_chunk())
        else {
            break;
        };
        let moved: [u8; MOVE_BYTES] = *select_unpredictable(is_literal, literal, copied);
        out[written..][..MOVE_BYTES].copy_from_slice(&moved);
        written += length;
        read += usize::from(select_unpredictable(is_literal, (tag >> 2) + 2, (tag & 3) + 1));
    }
    (read, written)
}

/// Decodes any element.
fn decode_one(
    elements: &[u8],
    out: &mut [u8],
    read: usize,
    written: usize,
) -> Option<(usize, usize)> {
    let (tag, behind) = elements.get(read..)?.split_first()?;
    let high = usize::from(tag >> 2);
    let number = |bytes: usize| {
        Some(behind.get(..bytes)?.iter().rfold(0, |number, byte| number << 8 | usize::from(*byte)))
    };
    let (length, offset, bytes) = match tag & 3 {
        LITERAL => {
            let bytes = (high + 1).saturating_sub(SHORT_LITERAL_MAX);
            let length = if bytes == 0 { high } else { number(bytes)? }.checked_add(1)?;
            let literal = behind.get(bytes..)?.get(..length)?;
            out.get_mut(written..)?.get_mut(..length)?.copy_from_slice(literal);
            return Some((read + 1 + bytes + length, written + length));
        }
        1 => ((high & 7) + 4, (high >> 3) << 8 | number(1)?, 1),
        2 => (high + 1, number(2)?, 2),
        _ => (high + 1, number(4)?, 4),
    };
    let window =
        out.get_mut(written.checked_sub(offset).filter(|_| offset > 0)?..written + length)?;
    // A copy that overlaps itself repeats its first bytes.
    (0..length).for_each(|at| window[at + offset] = window[at]);
    Some((read + 1 + bytes, written + length))
}

#[cfg(test)]
mod tests {
    use super::super::protocol::Protocol;
    use super::super::snappy;
    use highlander::support::bodies::{Random, Style, make_series, write};

    #[test]
    fn whole_and_spoiled_blocks_decode_as_with_snap() {
        let mut refused = 0;
        for seed in 0..300 {
            let random = &mut Random(seed);
            let mut message = write(Protocol::V1, &make_series(random, 40), Style::Plain, random);
            message.extend((0..random.below(300)).map(|at| (at % (1 + seed % 7)) as u8));
            let mut block = snappy::encode(&message).expect("a small message");
            assert_eq!(snappy::decode(&block, usize::MAX).as_ref(), Ok(&message));
            for _ in 0..30 {
                let (at, byte) = (random.below(block.len() as u64) as usize, random.draw() as u8);
                let before = std::mem::replace(&mut block[at], byte);
                let expected = snap::raw::Decoder::new().decompress_vec(&block).ok();
                assert_eq!(snappy::decode(&block, usize::MAX).ok(), expected, "SEED={seed}");
                refused += usize::from(expected.is_none());
                block[at] = before;
            }
        }
        assert!((1000..8000).contains(&refused), "{refused}");
    }
}
