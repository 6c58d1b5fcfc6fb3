//! Encodings of a body: snappy, which every receiver takes, and zstd, which VictoriaMetrics takes
//! too.
//!
//! The encoding is detected from the body's first bytes, not from `Content-Encoding`. After a
//! restart, vmagent may send its buffered data with the wrong header, and VictoriaMetrics accepts
//! that.

use super::error::BodyError;
use super::snappy::{self, SnappyError};
use super::zstd::{self, ZstdError};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Snappy,
    Zstd,
}

impl Encoding {
    /// Detects the encoding by zstd's magic number. No valid snappy block starts with those bytes,
    /// because they would be a copy from before the start of the message.
    #[inline]
    pub fn of(body: &[u8]) -> Encoding {
        if body.starts_with(&zstd::MAGIC) { Encoding::Zstd } else { Encoding::Snappy }
    }
}

/// Decodes a body. Uses at most `decoded_bytes_max` bytes of memory, and never more than the body
/// can hold.
pub fn decode(body: &[u8], decoded_bytes_max: usize) -> Result<Vec<u8>, BodyError> {
    match Encoding::of(body) {
        Encoding::Snappy => Ok(snappy::decode(body, decoded_bytes_max)?),
        Encoding::Zstd => Ok(zstd::decode(body, decoded_bytes_max)?),
    }
}

/// Returns the memory that it takes to decode a body, without decoding it.
pub fn room_for(body: &[u8], decoded_bytes_max: usize) -> Result<usize, BodyError> {
    match Encoding::of(body) {
        Encoding::Snappy => Ok(snappy::room_for(body, decoded_bytes_max)?),
        Encoding::Zstd => Ok(zstd::room_for(body, decoded_bytes_max)?),
    }
}

/// Memory that a [`Decoder`] keeps between two bodies: many times a batch of 2000 samples. One
/// giant body must not occupy its memory for good.
const DECODER_BYTES_KEPT_MAX: usize = 4 << 20;

/// Decodes one body after another into the same memory.
#[derive(Debug, Default)]
pub struct Decoder {
    buffer: Vec<u8>,
    /// Identifies the message that is now in `buffer`.
    last: Decoded,
}

/// Identifies a decoded message, as long as its decoder still holds it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Decoded {
    /// Distinguishes one decoder from another.
    generation: u64,
    /// Counts the bodies that the decoder has been given.
    number: u64,
    bytes: usize,
}

impl Decoder {
    /// Creates a decoder that rejects any [`Decoded`] from a decoder of another generation.
    pub fn of_generation(generation: u64) -> Decoder {
        Decoder { buffer: Vec::new(), last: Decoded { generation, ..Decoded::default() } }
    }

    /// Decodes a body as [`decode`] does. The result lies in the decoder until the next call.
    pub fn decode(&mut self, body: &[u8], decoded_bytes_max: usize) -> Result<&[u8], BodyError> {
        self.last = Decoded { number: self.last.number + 1, bytes: 0, ..self.last };
        let room = self.room(room_for(body, decoded_bytes_max)?);
        self.last.bytes = match Encoding::of(body) {
            Encoding::Snappy => snappy::decode_into(body, room)?,
            Encoding::Zstd => zstd::decode_into(body, room)?,
        };
        Ok(&self.buffer[..self.last.bytes])
    }

    /// Returns whether no limit would let a body be decoded. One above the limit is not read to its end.
    pub fn is_malformed(&mut self, body: &[u8], decoded_bytes_max: usize) -> bool {
        let error =
            room_for(body, usize::MAX).and_then(|_| self.decode(body, decoded_bytes_max)).err();
        matches!(
            error,
            Some(BodyError::Snappy(SnappyError::Malformed) | BodyError::Zstd(ZstdError::Malformed))
        )
    }

    /// Returns a token for the last decoded message, which `again` accepts.
    pub fn last(&self) -> Decoded {
        self.last
    }

    pub fn last_message(&self) -> &[u8] {
        &self.buffer[..self.last.bytes]
    }

    /// Returns a message again, unless another body has been decoded since.
    pub fn again(&self, decoded: Decoded) -> Option<&[u8]> {
        (decoded == self.last).then(|| &self.buffer[..decoded.bytes])
    }

    /// Returns the first `bytes` of the buffer, growing it if necessary. Old content is not
    /// cleared.
    fn room(&mut self, bytes: usize) -> &mut [u8] {
        if bytes <= DECODER_BYTES_KEPT_MAX && self.buffer.len() > DECODER_BYTES_KEPT_MAX {
            self.buffer = Vec::new();
        }
        if bytes > self.buffer.len() {
            // A new vector avoids copying the old content.
            self.buffer = Vec::new();
            self.buffer.resize(bytes, 0);
        }
        &mut self.buffer[..bytes]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highlander::support::bodies::in_zstd;

    fn message(bytes: u32) -> Vec<u8> {
        (0..bytes).map(|at| (at.wrapping_mul(2_654_435_761) >> 28) as u8).collect()
    }

    fn bodies(message: &[u8]) -> [Vec<u8>; 3] {
        [
            snappy::encode(message).expect("a small message"),
            in_zstd(message, &[]),
            in_zstd(message, &[zstd_safe::CParameter::ContentSizeFlag(false)]),
        ]
    }

    #[test]
    fn a_body_tells_its_encoding() {
        for bytes in 0..300 {
            let encodings = bodies(&message(bytes)).map(|body| Encoding::of(&body));
            assert_eq!(encodings, [Encoding::Snappy, Encoding::Zstd, Encoding::Zstd], "{bytes}");
        }
        // The only snappy block that could begin like a frame has 40 bytes and copies first.
        let frame = in_zstd(&[], &[]);
        assert_eq!(snappy::decode(&frame, 1 << 20), Err(SnappyError::Malformed));
    }

    #[test]
    fn a_decoder_gives_the_same_again_and_again_and_keeps_no_giant_memory() {
        let mut decoder = Decoder::default();
        let giant = DECODER_BYTES_KEPT_MAX as u32 + 1;
        for message in [1800, 0, giant, 200_000, 1800].map(message) {
            for body in bodies(&message) {
                let limit = giant as usize;
                assert_eq!(decoder.decode(&body, limit), Ok(message.as_slice()));
                assert_eq!(decode(&body, limit).as_ref(), Ok(&message));
                assert!(
                    decoder.buffer.capacity()
                        <= message.len().max(DECODER_BYTES_KEPT_MAX) + (128 << 10)
                );
                for end in 0..body.len().min(300) {
                    assert!(decoder.decode(&body[..end], limit).is_err(), "cut at {end}");
                }
            }
        }
        let [block, frame, undeclared] = bodies(&message(1800));
        let too_long = BodyError::Snappy(SnappyError::TooLong(1800));
        assert_eq!(decoder.decode(&block, 1799), Err(too_long));
        for frame in [frame, undeclared] {
            assert_eq!(decoder.decode(&frame, 1799), Err(BodyError::Zstd(ZstdError::TooLong)));
        }
    }
}
