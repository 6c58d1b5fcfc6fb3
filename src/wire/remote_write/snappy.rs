//! The snappy block format, with bounds.
//!
//! A block declares its decoded length in its first bytes. A sender may lie about it, so it is
//! compared with the limit, and with the most that a block of this size can hold, before any memory
//! is allocated.
//!
//! A body of remote write has some nine elements a sample, literals and copies in no order that a processor
//! could predict. The crate `snap` branches on each, and spends most of its time on wrong guesses. Here every
//! usual element is the same move of 64 bytes, from the block or from the output. The bytes beyond its length
//! are overwritten by the next element. `snap` is the oracle of the tests and of the fuzz target.
//!
//! Encoding is left to `snap`: reusing the incoming copies is no faster than compressing again.

use std::fmt;
use std::hint::select_unpredictable;

use snap::raw::{Encoder, decompress_len, max_compress_len};

use super::edits::{self, Edit};
use super::protobuf::put_varint;

/// The densest element of the format is a copy of 64 bytes in 3, so a block can't grow to more than
/// 22 times its size.
const GROWTH_MAX: usize = 22;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnappyError {
    /// The declared length is over the limit. Nothing was allocated.
    TooLong(usize),
    /// The block is truncated or inconsistent, or its length is not the declared one.
    Malformed,
}

impl fmt::Display for SnappyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SnappyError::TooLong(bytes) => write!(f, "the block is too long, {bytes} bytes"),
            SnappyError::Malformed => f.write_str("not a snappy block"),
        }
    }
}

impl std::error::Error for SnappyError {}

/// Returns the declared length of a block. Its first bytes are enough.
pub fn declared_bytes(block: &[u8]) -> Result<usize, SnappyError> {
    decompress_len(block).map_err(|_| SnappyError::Malformed)
}

/// Decodes a block. Uses at most `decoded_bytes_max` bytes of memory, and never more than 22 times
/// the block's size.
pub fn decode(block: &[u8], decoded_bytes_max: usize) -> Result<Vec<u8>, SnappyError> {
    let mut message = vec![0; room_for(block, decoded_bytes_max)?];
    decode_into(block, &mut message)?;
    Ok(message)
}

/// Returns the declared length of a block if it is allowed and possible.
pub(super) fn room_for(block: &[u8], decoded_bytes_max: usize) -> Result<usize, SnappyError> {
    let declared = declared_bytes(block)?;
    if declared > decoded_bytes_max {
        return Err(SnappyError::TooLong(declared));
    }
    if declared > block.len().saturating_mul(GROWTH_MAX) {
        return Err(SnappyError::Malformed);
    }
    Ok(declared)
}

/// Decodes a block into memory of the size that [`room_for`] gave, and returns the message's
/// length.
pub(super) fn decode_into(block: &[u8], room: &mut [u8]) -> Result<usize, SnappyError> {
    let elements = elements_of(block).ok_or(SnappyError::Malformed)?;
    let is_whole = decode_elements(elements, room) == (elements.len(), room.len());
    is_whole.then_some(room.len()).ok_or(SnappyError::Malformed)
}

/// Decodes the first `bytes_wanted` bytes of a block into `prefix`, or up to 63 more. Returns false
/// if the block ends or is malformed before that.
pub(super) fn decode_prefix(block: &[u8], bytes_wanted: usize, prefix: &mut Vec<u8>) -> bool {
    prefix.clear();
    let (Ok(declared), Some(elements)) = (declared_bytes(block), elements_of(block)) else {
        return false;
    };
    let possible = declared.min(block.len().saturating_mul(GROWTH_MAX));
    prefix.resize(bytes_wanted.saturating_add(MOVE_BYTES - 1).min(possible), 0);
    let (read, written) = decode_elements(elements, prefix);
    let room = prefix.len() - written;
    prefix.truncate(written);
    // A literal may reach beyond the prefix, or beyond a truncated block.
    if let Some((length, bytes)) = literal_of(&elements[read..])
        && length <= declared - written
    {
        prefix.extend_from_slice(&bytes[..length.min(bytes.len()).min(room)]);
    }
    prefix.len() >= bytes_wanted
}

/// Returns the bytes behind a block's declared length.
fn elements_of(block: &[u8]) -> Option<&[u8]> {
    Some(&block[block.iter().position(|byte| *byte < 0x80)? + 1..])
}

/// Bytes that `snap` compresses together. No copy reaches from one window into another.
const WINDOW_BYTES: usize = 1 << 16;

/// Encodes one message after the other with the same memory.
#[derive(Debug)]
pub struct BlockEncoder {
    encoder: Encoder,
    window: Vec<u8>,
    /// The reused output buffer for one window.
    room: Vec<u8>,
}

impl Default for BlockEncoder {
    fn default() -> BlockEncoder {
        BlockEncoder { encoder: Encoder::new(), window: Vec::new(), room: Vec::new() }
    }
}

impl BlockEncoder {
    /// Encodes a message as [`encode`] does.
    pub fn encode(&mut self, message: &[u8]) -> Result<Vec<u8>, SnappyError> {
        self.encode_edited(message, &[])
    }

    /// Edits and compresses one window at a time. A whole edited copy would push all else out of the core's cache.
    pub fn encode_edited(
        &mut self,
        message: &[u8],
        edits: &[Edit],
    ) -> Result<Vec<u8>, SnappyError> {
        let bytes = message.len() - edits.iter().map(Edit::bytes_saved).sum::<usize>();
        let declared = u32::try_from(bytes).map_err(|_| SnappyError::TooLong(bytes))?;
        // Remote write 1.0 shrinks to a seventh or less.
        let mut block = Vec::with_capacity(bytes / 6);
        put_varint(&mut block, declared.into());
        edits::each_piece(message, edits, |mut piece| {
            while let Some((front, rest)) = piece.split_at_checked(WINDOW_BYTES - self.window.len())
            {
                self.window.extend_from_slice(front);
                self.flush_window(&mut block);
                piece = rest;
            }
            self.window.extend_from_slice(piece);
        });
        self.flush_window(&mut block);
        Ok(block)
    }

    fn flush_window(&mut self, block: &mut Vec<u8>) {
        self.room.resize(self.room.len().max(max_compress_len(self.window.len())), 0);
        let written =
            self.encoder.compress(&self.window, &mut self.room).expect("the room is large enough");
        block.extend_from_slice(
            elements_of(&self.room[..written]).expect("a block declares its length"),
        );
        self.window.clear();
    }
}

/// Encodes a message as one block. The only error is [`SnappyError::TooLong`], for a message near
/// the format's limit of 4 GiB.
pub fn encode(message: &[u8]) -> Result<Vec<u8>, SnappyError> {
    Encoder::new().compress_vec(message).map_err(|_| SnappyError::TooLong(message.len()))
}

/// Bytes that the fast path copies for every element, which is the length of snappy's longest copy.
const MOVE_BYTES: usize = 64;

/// The element type, in a tag's two low bits, of bytes that are stored uncompressed.
const LITERAL: u8 = 0;
/// The longest literal whose length fits in its tag.
const SHORT_LITERAL_MAX: usize = 60;

/// A snappy tag byte, decoded in advance for the fast path.
#[derive(Clone, Copy)]
struct Element {
    /// Bytes that the element produces. `u32::MAX` sends it to the slow path.
    length: u32,
    /// The bits of a copy's offset that are stored in the tag itself.
    offset: u16,
    /// Selects the remaining bits of the offset from the two bytes after the tag.
    offset_mask: u16,
}

/// The decoded form of each of the 256 tag bytes.
static ELEMENTS: [Element; 256] = {
    let unusual = Element { length: u32::MAX, offset: 0, offset_mask: 0 };
    let (mut all, mut tag) = ([unusual; 256], 0);
    while tag < all.len() {
        let high = tag as u32 >> 2;
        all[tag] = match tag & 3 {
            // A literal has no offset. This dummy value passes the `offset < length` check.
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

/// Decodes elements until one is malformed or does not fit. Returns the bytes read and written.
fn decode_elements(elements: &[u8], out: &mut [u8]) -> (usize, usize) {
    let (mut read, mut written) = (0, 0);
    loop {
        (read, written) = decode_usual(elements, out, read, written);
        match decode_one(elements, out, read, written) {
            Some(next) => (read, written) = next,
            None => return (read, written),
        }
    }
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
    if elements.len() < 1 + MOVE_BYTES || out.len() < MOVE_BYTES {
        return (read, written);
    }
    // Each range is compared with one of these, in the very form that lets the compiler drop the
    // checks of its bounds.
    let (read_max, written_max) = (elements.len() - 1 - MOVE_BYTES, out.len() - MOVE_BYTES);
    while read <= read_max && written <= written_max {
        let [tag, literal @ ..]: &[u8; 1 + MOVE_BYTES] =
            elements[read..read + 1 + MOVE_BYTES].try_into().expect("the range is so long");
        let tag = usize::from(*tag);
        let (element, is_literal) = (ELEMENTS[tag], tag & 3 == usize::from(LITERAL));
        let low = u16::from_le_bytes([literal[0], literal[1]]) & element.offset_mask;
        let (offset, length) = (usize::from(element.offset | low), element.length as usize);
        // An offset before the start wraps around, and so is beyond the end.
        let from = written.wrapping_sub(offset);
        if offset < length || from > written_max {
            break;
        }
        let copied = out[from..from + MOVE_BYTES].try_into().expect("the range is so long");
        let moved: [u8; MOVE_BYTES] = *select_unpredictable(is_literal, literal, copied);
        out[written..written + MOVE_BYTES].copy_from_slice(&moved);
        written += length;
        read += 1 + select_unpredictable(is_literal, (tag >> 2) + 1, tag & 3);
    }
    (read, written)
}

/// Slow path: decodes one element of any kind, and returns the new input and output positions.
fn decode_one(
    elements: &[u8],
    out: &mut [u8],
    read: usize,
    written: usize,
) -> Option<(usize, usize)> {
    let (tag, behind) = elements.get(read..)?.split_first()?;
    let high = usize::from(tag >> 2);
    let (length, offset, bytes) = match tag & 3 {
        LITERAL => {
            let (length, bytes) = literal_of(&elements[read..])?;
            out.get_mut(written..)?.get_mut(..length)?.copy_from_slice(bytes.get(..length)?);
            return Some((elements.len() - bytes.len() + length, written + length));
        }
        1 => ((high & 7) + 4, (high >> 3) << 8 | little_endian(behind.get(..1)?), 1),
        2 => (high + 1, little_endian(behind.get(..2)?), 2),
        _ => (high + 1, little_endian(behind.get(..4)?), 4),
    };
    let window =
        out.get_mut(written.checked_sub(offset).filter(|_| offset > 0)?..written + length)?;
    // A copy that overlaps itself repeats its first bytes.
    (0..length).for_each(|at| window[at + offset] = window[at]);
    Some((read + 1 + bytes, written + length))
}

/// Returns the length of the first element, if that is a literal, and all bytes behind its header.
fn literal_of(elements: &[u8]) -> Option<(usize, &[u8])> {
    let (tag, behind) = elements.split_first().filter(|(tag, _)| *tag & 3 == LITERAL)?;
    let high = usize::from(tag >> 2);
    let (length, bytes) = behind.split_at_checked((high + 1).saturating_sub(SHORT_LITERAL_MAX))?;
    Some((if length.is_empty() { high } else { little_endian(length) }.checked_add(1)?, bytes))
}

fn little_endian(bytes: &[u8]) -> usize {
    bytes.iter().rfold(0, |number, byte| number << 8 | usize::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::super::protocol::Protocol;
    use super::*;
    use highlander::support::bodies::{Random, Style, make_series, write};

    const LIMIT: usize = 1 << 20;

    fn sample_message() -> Vec<u8> {
        (0..600_u32).flat_map(|n| [(n % 7) as u8, (n / 50) as u8, 0xff]).collect()
    }

    #[test]
    fn what_is_encoded_is_decoded_again() {
        let mut encoder = BlockEncoder::default();
        for message in [Vec::new(), vec![0; 100_000], sample_message(), vec![0; 5 << 20]] {
            let block = encode(&message).expect("a small message");
            assert_eq!(encoder.encode(&message).as_ref(), Ok(&block));
            assert_eq!(declared_bytes(&block), Ok(message.len()));
            assert_eq!(decode(&block, 8 * LIMIT), Ok(message));
        }
    }

    #[test]
    fn edits_at_the_border_of_a_window_give_the_block_of_the_edited_message() {
        let message =
            Vec::from_iter(sample_message().into_iter().cycle().take(2 * WINDOW_BYTES + 20));
        let (mut encoder, mut edited) = (BlockEncoder::default(), Vec::new());
        for at in WINDOW_BYTES - 6..WINDOW_BYTES + 2 {
            let edits = [Edit::length(at..at + 3, 300), Edit::cut(at + 5..WINDOW_BYTES + 22)];
            edits::apply(&message, &edits, &mut edited);
            assert_eq!(encoder.encode_edited(&message, &edits), encode(&edited), "at {at}");
        }
    }

    #[test]
    fn a_block_cut_at_any_byte_is_malformed() {
        let block = encode(&sample_message()).expect("a small message");
        for end in 0..block.len() {
            assert_eq!(decode(&block[..end], LIMIT), Err(SnappyError::Malformed), "cut at {end}");
        }
    }

    #[test]
    fn the_limit_is_the_last_length_accepted() {
        let message = sample_message();
        let block = encode(&message).expect("a small message");
        assert!(decode(&block, message.len()).is_ok());
        assert_eq!(decode(&block, message.len() - 1), Err(SnappyError::TooLong(message.len())));
    }

    #[test]
    fn a_length_no_block_of_this_size_can_have_takes_no_memory() {
        // The block declares 4 GiB - 1 in five bytes, which is within a limit this high.
        let block = [0xff, 0xff, 0xff, 0xff, 0x0f, 0x00];
        assert_eq!(decode(&block, usize::MAX), Err(SnappyError::Malformed));
        assert_eq!(decode(&block, LIMIT), Err(SnappyError::TooLong(u32::MAX as usize)));
    }

    #[test]
    fn the_densest_block_is_within_the_growth_allowed() {
        let message = vec![7; LIMIT];
        let block = encode(&message).expect("a small message");
        assert!(message.len() <= block.len() * GROWTH_MAX);
        assert!(message.len() > block.len() * (GROWTH_MAX - 2), "the bound is near what happens");
    }

    #[test]
    fn garbage_is_refused_without_a_panic() {
        let mut state = 1_u32;
        for length in 0..2000 {
            let garbage: Vec<u8> = (0..length % 97)
                .map(|_| {
                    state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                    (state >> 24) as u8
                })
                .collect();
            if let Ok(message) = decode(&garbage, LIMIT) {
                assert_eq!(Ok(message.len()), declared_bytes(&garbage));
            }
        }
    }

    #[test]
    fn whole_and_spoiled_blocks_decode_as_with_snap() {
        let mut refused = 0;
        for seed in 0..300 {
            let random = &mut Random(seed);
            let mut message = write(Protocol::V1, &make_series(random, 40), Style::Plain, random);
            message.extend((0..random.below(300)).map(|at| (at % (1 + seed % 7)) as u8));
            let mut block = encode(&message).expect("a small message");
            assert_eq!(decode(&block, usize::MAX).as_ref(), Ok(&message));
            for _ in 0..30 {
                let (at, byte) = (random.below(block.len() as u64) as usize, random.draw() as u8);
                let before = std::mem::replace(&mut block[at], byte);
                let expected = snap::raw::Decoder::new().decompress_vec(&block).ok();
                assert_eq!(decode(&block, usize::MAX).ok(), expected, "SEED={seed}");
                refused += usize::from(expected.is_none());
                block[at] = before;
            }
        }
        assert!((1000..8000).contains(&refused), "{refused}");
    }

    /// Messages with long and short literals, copies near and far, and copies into themselves.
    fn messages() -> Vec<Vec<u8>> {
        let mut state = 1_u32;
        let mut random = || {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (state >> 24) as u8
        };
        let noise: Vec<u8> = (0..70_000).map(|_| random()).collect();
        let words: Vec<u8> = (0..5000)
            .flat_map(|_| [b"pod", b"job", b"up_"][random() as usize % 3])
            .copied()
            .collect();
        let far = [&noise[..], &words[..300], &noise[..3000]].concat();
        vec![Vec::new(), vec![7], vec![7; 3000], b"abc".repeat(900), words, noise, far]
    }

    #[test]
    fn what_is_decoded_is_how_the_whole_begins() {
        for message in messages() {
            let block = encode(&message).expect("a small message");
            let mut memory = Vec::new();
            for wanted in [0, 1, 2, 60, 61, 500, 65_536, 65_537, message.len()] {
                assert_eq!(decode_prefix(&block, wanted, &mut memory), wanted <= message.len());
                let decoded = &memory[..];
                assert!(decoded.len() < wanted + 64);
                assert_eq!(decoded, &message[..decoded.len()]);
            }
        }
    }

    #[test]
    fn ever_longer_prefixes_end_with_the_whole_message() {
        for message in messages() {
            let block = encode(&message).expect("a small message");
            let mut memory = Vec::new();
            let mut wanted = 1;
            while decode_prefix(&block, wanted, &mut memory) {
                assert!(memory.len() >= wanted);
                wanted += 1 + wanted / 3;
            }
            assert_eq!(memory, message);
        }
    }

    #[test]
    fn a_block_cut_at_any_byte_gives_what_came_before() {
        for message in messages() {
            let block = encode(&message[..message.len().min(3000)]).expect("small");
            let mut memory = Vec::new();
            let mut longest = 0;
            for end in 0..block.len() {
                assert!(
                    !decode_prefix(&block[..end], message.len().min(3000), &mut memory)
                        || message.is_empty()
                );
                let decoded = &memory[..];
                assert_eq!(decoded, &message[..decoded.len()], "cut at {end}");
                assert!(decoded.len() >= longest, "cut at {end}");
                longest = decoded.len();
            }
        }
    }

    #[test]
    fn what_no_block_may_say_is_the_end_of_it() {
        let cases: [(&[u8], &[u8]); 9] = [
            // Copies with offset zero, from before the beginning, and at the very start.
            (&[9, 1 << 2, b'a', b'b', 0b0000_0001, 0], b"ab"),
            (&[9, 1 << 2, b'a', b'b', 0b0000_0001, 3], b"ab"),
            (&[9, 0b0000_0010, 1, 0], b""),
            // A literal and a copy beyond the declared length.
            (&[1, 1 << 2, b'a', b'b'], b""),
            (&[5, 1 << 2, b'a', b'b', 0b0000_0001, 1], b"ab"),
            // Elements that end in their header.
            (&[9, 60 << 2], b""),
            (&[9, 63 << 2, 255, 255, 255], b""),
            (&[9, 63 << 2, 255, 255, 255, 255, b'a'], b""),
            (&[9, 0, b'a', 0b0000_0011, 1, 0, 0], b"a"),
        ];
        let mut memory = Vec::new();
        for (block, expected) in cases {
            assert!(!decode_prefix(block, 9, &mut memory), "{block:?}");
            assert_eq!(memory, expected, "{block:?}");
        }
        for block in [&[][..], &[0x80], &[0x80; 5], &[0xff, 0xff, 0xff, 0xff, 0x1f, 0]] {
            assert!(!decode_prefix(block, 0, &mut memory), "{block:?}");
        }
    }

    #[test]
    fn garbage_is_decoded_as_far_as_the_full_decoder_would_and_without_a_panic() {
        let mut state = 1_u32;
        let mut whole = 0;
        for length in 0..20_000 {
            let mut garbage: Vec<u8> = (0..length % 23)
                .map(|_| {
                    state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                    (state >> 24) as u8
                })
                .collect();
            // A small declared length, so that some blocks are well-formed.
            if let Some(first) = garbage.first_mut() {
                *first %= 16;
            }
            let mut memory = Vec::new();
            decode_prefix(&garbage, 1000, &mut memory);
            if let Ok(message) = decode(&garbage, 1000) {
                assert_eq!(memory, message, "{garbage:?}");
                whole += 1;
            }
        }
        assert!(whole > 20, "only {whole} were well-formed");
    }
}
