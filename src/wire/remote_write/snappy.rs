//! The snappy block format, with bounds.
//!
//! A block declares its decoded length in its first bytes. A sender may lie about it, so it is
//! compared with the limit, and with the most that a block of this size can hold, before any memory
//! is allocated.

use std::fmt;

use snap::raw::{Encoder, decompress_len, max_compress_len};

use super::snappy_decoder;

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
    let last_of_length = block.iter().position(|byte| *byte < 0x80);
    let decoded = last_of_length.and_then(|last| snappy_decoder::decode(&block[last + 1..], room));
    decoded.map(|()| room.len()).ok_or(SnappyError::Malformed)
}

/// Memory that a [`BlockEncoder`] keeps between two messages: more than for 2000 samples.
const ENCODER_BYTES_KEPT_MAX: usize = 4 << 20;

/// Encodes one message after the other with the same memory.
#[derive(Debug)]
pub struct BlockEncoder {
    encoder: Encoder,
    room: Vec<u8>,
}

impl Default for BlockEncoder {
    fn default() -> BlockEncoder {
        BlockEncoder { encoder: Encoder::new(), room: Vec::new() }
    }
}

impl BlockEncoder {
    /// Encodes a message as [`encode`] does.
    pub fn encode(&mut self, message: &[u8]) -> Result<Vec<u8>, SnappyError> {
        let bytes = max_compress_len(message.len());
        if bytes > ENCODER_BYTES_KEPT_MAX {
            return encode(message);
        }
        if self.room.len() < bytes {
            self.room.resize(bytes, 0);
        }
        let written = self.encoder.compress(message, &mut self.room);
        let written = written.map_err(|_| SnappyError::TooLong(message.len()))?;
        Ok(self.room[..written].to_vec())
    }
}

/// Encodes a message as one block. The only error is [`SnappyError::TooLong`], for a message near
/// the format's limit of 4 GiB.
pub fn encode(message: &[u8]) -> Result<Vec<u8>, SnappyError> {
    Encoder::new().compress_vec(message).map_err(|_| SnappyError::TooLong(message.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
