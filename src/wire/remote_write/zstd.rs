//! The zstd frame, with bounds.
//!
//! A frame may declare its decoded length and a window, and a sender may lie about both. So the
//! length is compared with the limit, and with the most that the blocks can hold, before any memory
//! is allocated. The window needs none: a message is decoded in one piece.

use std::fmt;
use std::ops::Range;

/// First bytes of a frame.
pub(super) const MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// No block decodes to more, whatever its window.
const BLOCK_BYTES_MAX: usize = 128 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ZstdError {
    /// The message is over the limit.
    TooLong,
    /// The frame is truncated or inconsistent, needs a dictionary, or is not the only one.
    Malformed,
}

impl fmt::Display for ZstdError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ZstdError::TooLong => "the zstd frame is too long",
            ZstdError::Malformed => "not a zstd frame",
        })
    }
}

impl std::error::Error for ZstdError {}

/// Decodes a frame. Uses at most `decoded_bytes_max` bytes of memory, and never more than its
/// blocks can hold.
pub fn decode(frame: &[u8], decoded_bytes_max: usize) -> Result<Vec<u8>, ZstdError> {
    let mut message = vec![0; room_for(frame, decoded_bytes_max)?];
    let written = decode_into(frame, &mut message)?;
    message.truncate(written);
    Ok(message)
}

/// Returns the memory that it takes to decode a frame, if that is allowed and possible.
pub(super) fn room_for(frame: &[u8], decoded_bytes_max: usize) -> Result<usize, ZstdError> {
    let layout = FrameLayout::of(frame).ok_or(ZstdError::Malformed)?;
    match layout.declared {
        Some(declared) if declared > decoded_bytes_max as u64 => Err(ZstdError::TooLong),
        Some(declared) if declared > layout.decoded_bytes_max as u64 => Err(ZstdError::Malformed),
        // The cast is safe: the length is within the limit, which is a `usize`.
        Some(declared) => Ok(declared as usize),
        None => Ok(layout.decoded_bytes_max.min(decoded_bytes_max)),
    }
}

/// Decodes a frame into memory of the size that [`room_for`] gave, and returns the message's length.
pub(super) fn decode_into(frame: &[u8], room: &mut [u8]) -> Result<usize, ZstdError> {
    use zstd_safe::zstd_sys::ZSTD_ErrorCode::ZSTD_error_dstSize_tooSmall;
    zstd_safe::decompress(room, frame).map_err(|error| {
        match zstd_safe::is_error_kind(error, ZSTD_error_dstSize_tooSmall) {
            true => ZstdError::TooLong,
            false => ZstdError::Malformed,
        }
    })
}

/// Decodes the first block of a frame into the caller's memory: up to 128 KiB of the message.
pub(super) fn decode_prefix(
    frame: &[u8],
    decoded_bytes_max: usize,
    decoded: &mut Vec<u8>,
) -> Result<(), ZstdError> {
    /// A frame header with no content size, dictionary or checksum, and a window of one block.
    const HEADER: [u8; 2] = [0, 7 << 3];
    /// The bit in a block header that marks the last block of a frame.
    const IS_LAST: u8 = 1;
    let layout = FrameLayout::of(frame).ok_or(ZstdError::Malformed)?;
    // The library either decodes whole frames or allocates the declared window. To avoid both, wrap
    // the first block in a frame of its own.
    let mut front = [&MAGIC[..], &HEADER, &frame[layout.first_block]].concat();
    front[MAGIC.len() + HEADER.len()] |= IS_LAST;
    decoded.clear();
    decoded.resize(BLOCK_BYTES_MAX.min(decoded_bytes_max), 0);
    let written = decode_into(&front, decoded)?;
    decoded.truncate(written);
    Ok(())
}

/// The parts of a frame, found by the lengths in it (RFC 8878, section 3.1.1).
struct FrameLayout {
    /// Decoded length that the header declares.
    declared: Option<u64>,
    /// The first block with its header.
    first_block: Range<usize>,
    /// The most that the blocks can hold.
    decoded_bytes_max: usize,
}

impl FrameLayout {
    /// Parses the frame and block headers. Returns `None` unless `bytes` are exactly one frame.
    fn of(bytes: &[u8]) -> Option<FrameLayout> {
        let (descriptor, rest) = bytes.strip_prefix(&MAGIC)?.split_first()?;
        let has_no_window = descriptor & 1 << 5 != 0;
        let checksum_bytes = if descriptor & 1 << 2 != 0 { 4 } else { 0 };
        let dictionary_bytes = [0, 1, 2, 4][usize::from(descriptor & 3)];
        let length_bytes = match descriptor >> 6 {
            0 => usize::from(has_no_window),
            power => 1 << power,
        };
        let rest = rest.get(usize::from(!has_no_window) + dictionary_bytes..)?;
        let (length, mut rest) = rest.split_at_checked(length_bytes)?;
        let declared = length.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        let declared = match length_bytes {
            0 => None,
            // A two-byte size is stored minus 256, because smaller sizes fit in one byte.
            2 => Some(declared + 256),
            _ => Some(declared),
        };
        let blocks_start = bytes.len() - rest.len();
        let (mut first_block, mut decoded_bytes_max) = (None, 0);
        loop {
            let (header, after) = rest.split_first_chunk()?;
            let block = BlockHeader::of(*header)?;
            rest = after.get(block.stored_bytes..)?;
            first_block.get_or_insert(blocks_start..bytes.len() - rest.len());
            decoded_bytes_max += block.decoded_bytes_max;
            if block.is_last {
                break;
            }
        }
        let is_whole = rest.len() == checksum_bytes;
        let first_block = first_block.filter(|_| is_whole)?;
        Some(FrameLayout { declared, first_block, decoded_bytes_max })
    }
}

/// The decoded three-byte header of a zstd block.
struct BlockHeader {
    is_last: bool,
    /// Length of the block's content in the frame, before decompression.
    stored_bytes: usize,
    decoded_bytes_max: usize,
}

impl BlockHeader {
    fn of([low, middle, high]: [u8; 3]) -> Option<BlockHeader> {
        let bits = u32::from_le_bytes([low, middle, high, 0]);
        let size = (bits >> 3) as usize;
        let (stored_bytes, decoded_bytes_max) = match bits >> 1 & 3 {
            // The block types are raw, run-length encoded, and compressed.
            0 => (size, size),
            1 => (1, size),
            2 => (size, BLOCK_BYTES_MAX),
            _ => return None,
        };
        let is_last = bits & 1 != 0;
        (size <= BLOCK_BYTES_MAX).then_some(BlockHeader {
            is_last,
            stored_bytes,
            decoded_bytes_max,
        })
    }
}

#[cfg(test)]
mod tests {
    use highlander::support::bodies::in_zstd;
    use zstd_safe::CParameter::{ChecksumFlag, CompressionLevel, ContentSizeFlag};

    use super::*;

    const LIMIT: usize = 1 << 20;

    /// A message of this length that can be compressed a little.
    fn message(bytes: u32) -> Vec<u8> {
        (0..bytes).map(|at| (at.wrapping_mul(2_654_435_761) >> 28) as u8).collect()
    }

    fn frames(message: &[u8]) -> [Vec<u8>; 4] {
        [
            in_zstd(message, &[]),
            in_zstd(message, &[CompressionLevel(1), ChecksumFlag(true)]),
            in_zstd(message, &[ContentSizeFlag(false)]),
            in_zstd(message, &[ContentSizeFlag(false), ChecksumFlag(true), CompressionLevel(9)]),
        ]
    }

    /// A frame that declares its length in four bytes and holds these blocks: type, size and data.
    fn made(declared: u32, blocks: &[(u32, u32, &[u8])]) -> Vec<u8> {
        let mut frame = [&MAGIC[..], &[0b1010_0000], &declared.to_le_bytes()].concat();
        for (at, (kind, size, data)) in blocks.iter().enumerate() {
            let is_last = u32::from(at + 1 == blocks.len());
            frame.extend_from_slice(&(size << 3 | kind << 1 | is_last).to_le_bytes()[..3]);
            frame.extend_from_slice(data);
        }
        frame
    }

    #[test]
    fn what_is_encoded_is_decoded_again_and_its_prefix_is_how_it_begins() {
        for message in [0, 1, 255, 256, 65_791, 65_792, 131_072, 131_073, 700_000].map(message) {
            for frame in frames(&message) {
                assert!(frame.starts_with(&MAGIC));
                assert_eq!(decode(&frame, LIMIT).as_ref(), Ok(&message));
                let mut front = vec![7];
                assert_eq!(decode_prefix(&frame, LIMIT, &mut front), Ok(()));
                assert!(message.starts_with(&front) && front.is_empty() == message.is_empty());
            }
        }
    }

    #[test]
    fn a_frame_cut_at_any_byte_is_malformed_and_so_is_one_with_more_behind_it() {
        for frame in frames(&message(3000)) {
            for end in 0..frame.len() {
                assert_eq!(decode(&frame[..end], LIMIT), Err(ZstdError::Malformed), "cut at {end}");
                let front = decode_prefix(&frame[..end], LIMIT, &mut Vec::new());
                assert_eq!(front, Err(ZstdError::Malformed), "cut at {end}");
            }
            for more in [&[0][..], &frame] {
                let longer = [&frame, more].concat();
                assert_eq!(decode(&longer, LIMIT), Err(ZstdError::Malformed));
            }
        }
    }

    #[test]
    fn the_limit_is_the_last_length_accepted() {
        for bytes in [1000, 300_000] {
            for frame in frames(&message(bytes)) {
                assert!(decode(&frame, bytes as usize).is_ok());
                assert_eq!(decode(&frame, bytes as usize - 1), Err(ZstdError::TooLong));
            }
        }
    }

    #[test]
    fn a_length_that_the_blocks_can_not_have_takes_no_memory() {
        let zeros = (1, 1000, &[0][..]);
        assert_eq!(room_for(&made(1000, &[zeros]), LIMIT), Ok(1000));
        assert_eq!(decode(&made(1000, &[zeros]), LIMIT), Ok(vec![0; 1000]));
        assert_eq!(room_for(&made(1001, &[zeros]), LIMIT), Err(ZstdError::Malformed));
        assert_eq!(room_for(&made(u32::MAX, &[zeros]), usize::MAX), Err(ZstdError::Malformed));
        assert_eq!(room_for(&made(u32::MAX, &[zeros]), LIMIT), Err(ZstdError::TooLong));
        assert!(decode(&made(999, &[zeros]), LIMIT).is_err(), "it holds more than it says");
        // Each block has a bound of its own.
        assert!(room_for(&made(131_072, &[(1, 131_072, &[0])]), LIMIT).is_ok());
        assert!(room_for(&made(131_073, &[(1, 131_073, &[0])]), LIMIT).is_err());
        assert!(room_for(&made(0, &[(3, 0, &[])]), LIMIT).is_err(), "a reserved type");
    }

    #[test]
    fn a_declared_window_of_terabytes_takes_no_memory() {
        let mut frame = in_zstd(&message(3000), &[ContentSizeFlag(false)]);
        assert_eq!(frame[4] & 0b0010_0000, 0, "it has a window");
        frame[5] = 0xff;
        assert_eq!(room_for(&frame, usize::MAX), Ok(BLOCK_BYTES_MAX));
        assert!(decode_prefix(&frame, LIMIT, &mut Vec::new()).is_ok());
    }

    #[test]
    fn frames_with_any_byte_changed_are_read_within_the_limit_or_refused() {
        let message = message(2000);
        for frame in frames(&message) {
            for at in MAGIC.len()..frame.len() {
                for change in [1, 0x10, 0x80, 0xff] {
                    let mut frame = frame.clone();
                    frame[at] ^= change;
                    let decoded = decode(&frame, 5000);
                    assert!(decoded.is_err() || decoded.is_ok_and(|it| it.len() <= 5000));
                    let _ = decode_prefix(&frame, 5000, &mut Vec::new());
                }
            }
        }
    }
}
