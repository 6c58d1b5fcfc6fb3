//! Decoder of chunked bodies.
//!
//! Extensions and trailers are checked and dropped, because the request goes on with a
//! Content-Length. A byte that the grammar does not allow is an error: it is where two parsers
//! would differ.

use crate::base::limits::{CHUNK_LINE_BYTES_MAX, TRAILER_BYTES_MAX};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChunkError {
    /// The size is not a hexadecimal number, or too large.
    BadSize,
    /// The line that opens a chunk is too long or has a forbidden byte.
    BadExtension,
    /// A chunk is not followed by CRLF.
    BadEnd,
    /// A trailer is malformed, or all of them are too long.
    BadTrailer,
}

/// State of a chunked body between two reads. The result does not depend on where the reads cut it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunks {
    state: ChunkState,
    /// Length of the current line, or of all trailers.
    line_bytes: usize,
}

/// The part of the chunked encoding that the decoder expects next. `Cr` and `Lf` are the two bytes
/// of a line end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChunkState {
    Size {
        size: u64,
        digits: u8,
    },
    /// White space between a size and its extension.
    SpaceAfterSize {
        size: u64,
    },
    Extension {
        size: u64,
    },
    SizeLf {
        size: u64,
    },
    Data {
        left: u64,
    },
    DataCr,
    DataLf,
    TrailerStart,
    Trailer {
        colon: bool,
    },
    TrailerLf,
    EndLf,
    Done,
}

impl Default for Chunks {
    fn default() -> Self {
        Chunks { state: SIZE, line_bytes: 0 }
    }
}

/// The state at the start of a chunk, before the first digit of its size.
const SIZE: ChunkState = ChunkState::Size { size: 0, digits: 0 };

impl Chunks {
    pub fn is_done(&self) -> bool {
        self.state == ChunkState::Done
    }

    /// Decodes `input` up to the end of the body, and passes the data to `data` in pieces. Returns
    /// the number of bytes that belong to the body; the rest is the next request's.
    pub fn feed(&mut self, input: &[u8], mut data: impl FnMut(&[u8])) -> Result<usize, ChunkError> {
        let mut at = 0;
        while at < input.len() && self.state != ChunkState::Done {
            if let ChunkState::Data { left } = self.state {
                let piece = usize::try_from(left).unwrap_or(usize::MAX).min(input.len() - at);
                data(&input[at..at + piece]);
                at += piece;
                let left = left - piece as u64;
                self.state = if left == 0 { ChunkState::DataCr } else { ChunkState::Data { left } };
            } else {
                self.state = self.step(input[at])?;
                at += 1;
            }
        }
        Ok(at)
    }

    /// Returns the state after one byte of framing, that is, of anything but chunk data.
    fn step(&mut self, byte: u8) -> Result<ChunkState, ChunkError> {
        self.line_bytes += 1;
        match self.state {
            ChunkState::Size { size, digits } => self.on_size(byte, size, digits),
            ChunkState::SpaceAfterSize { size } => match byte {
                b' ' | b'\t' if self.line_bytes < CHUNK_LINE_BYTES_MAX => Ok(self.state),
                b';' => Ok(ChunkState::Extension { size }),
                _ => Err(ChunkError::BadExtension),
            },
            ChunkState::Extension { size } => match byte {
                b'\r' => Ok(ChunkState::SizeLf { size }),
                _ if is_text(byte) && self.line_bytes < CHUNK_LINE_BYTES_MAX => Ok(self.state),
                _ => Err(ChunkError::BadExtension),
            },
            ChunkState::SizeLf { size } => {
                self.line_bytes = 0;
                match (byte, size) {
                    (b'\n', 0) => Ok(ChunkState::TrailerStart),
                    (b'\n', left) => Ok(ChunkState::Data { left }),
                    _ => Err(ChunkError::BadExtension),
                }
            }
            ChunkState::DataCr if byte == b'\r' => Ok(ChunkState::DataLf),
            ChunkState::DataLf if byte == b'\n' => {
                self.line_bytes = 0;
                Ok(SIZE)
            }
            ChunkState::DataCr | ChunkState::DataLf => Err(ChunkError::BadEnd),
            ChunkState::TrailerStart
            | ChunkState::Trailer { .. }
            | ChunkState::TrailerLf
            | ChunkState::EndLf => self.on_trailer(byte),
            ChunkState::Data { .. } | ChunkState::Done => Ok(self.state),
        }
    }

    /// Returns the state after one more byte of a chunk's hexadecimal size.
    fn on_size(&self, byte: u8, size: u64, digits: u8) -> Result<ChunkState, ChunkError> {
        if let Some(digit) = char::from(byte).to_digit(16) {
            // 15 hex digits allow an exabyte; more could overflow.
            if digits == 15 {
                return Err(ChunkError::BadSize);
            }
            return Ok(ChunkState::Size { size: size * 16 + u64::from(digit), digits: digits + 1 });
        }
        match byte {
            _ if digits == 0 => Err(ChunkError::BadSize),
            b'\r' => Ok(ChunkState::SizeLf { size }),
            b';' => Ok(ChunkState::Extension { size }),
            b' ' | b'\t' => Ok(ChunkState::SpaceAfterSize { size }),
            _ => Err(ChunkError::BadSize),
        }
    }

    /// Returns the state after one more byte of the trailers that follow the last chunk.
    fn on_trailer(&self, byte: u8) -> Result<ChunkState, ChunkError> {
        if self.line_bytes > TRAILER_BYTES_MAX {
            return Err(ChunkError::BadTrailer);
        }
        match (self.state, byte) {
            (ChunkState::TrailerStart, b'\r') => Ok(ChunkState::EndLf),
            (ChunkState::TrailerStart, _) if is_token(byte) => {
                Ok(ChunkState::Trailer { colon: false })
            }
            (ChunkState::Trailer { colon: false }, b':') => Ok(ChunkState::Trailer { colon: true }),
            (ChunkState::Trailer { colon: false }, _) if is_token(byte) => Ok(self.state),
            (ChunkState::Trailer { colon: true }, b'\r') => Ok(ChunkState::TrailerLf),
            (ChunkState::Trailer { colon: true }, _) if is_text(byte) => Ok(self.state),
            (ChunkState::TrailerLf, b'\n') => Ok(ChunkState::TrailerStart),
            (ChunkState::EndLf, b'\n') => Ok(ChunkState::Done),
            _ => Err(ChunkError::BadTrailer),
        }
    }
}

/// Allows the bytes of a header value: visible ones, space, tab, and those above ASCII.
fn is_text(byte: u8) -> bool {
    byte == b'\t' || (byte >= b' ' && byte != 0x7f)
}

/// Returns whether a byte may occur in a header name (`tchar` in RFC 9110).
fn is_token(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(input: &[u8], cut: usize) -> Result<(Vec<u8>, usize, bool), ChunkError> {
        let mut chunks = Chunks::default();
        let mut body = Vec::new();
        let mut taken = 0;
        for part in [&input[..cut], &input[cut..]] {
            taken += chunks.feed(part, |data| body.extend_from_slice(data))?;
        }
        Ok((body, taken, chunks.is_done()))
    }

    /// The result must not depend on where the bytes were cut.
    fn read_all_cuts(input: &[u8]) -> Result<(Vec<u8>, usize, bool), ChunkError> {
        let whole = read(input, 0);
        for cut in 0..=input.len() {
            assert_eq!(read(input, cut), whole, "cut at {cut}");
        }
        whole
    }

    #[test]
    fn chunks_are_put_together() {
        let input = b"3\r\nabc\r\nA\r\n0123456789\r\n0\r\n\r\nPOST";
        let (body, taken, done) = read_all_cuts(input).expect("it is good");
        assert_eq!((body.as_slice(), taken, done), (&b"abc0123456789"[..], input.len() - 4, true));
    }

    #[test]
    fn extensions_and_trailers_are_understood_and_dropped() {
        let input = b"3;a=b;c=\"d\"\r\nabc\r\n0 ;x\r\nX-Sum: 1\r\nY:\r\n\r\n";
        let (body, taken, done) = read_all_cuts(input).expect("it is good");
        assert_eq!((body.as_slice(), taken, done), (&b"abc"[..], input.len(), true));
    }

    #[test]
    fn an_unfinished_body_is_not_done() {
        for input in [&b""[..], b"3", b"3\r\n", b"3\r\nab", b"3\r\nabc\r\n", b"0\r\n", b"0\r\n\r"] {
            let (_, taken, done) = read_all_cuts(input).expect("nothing is wrong yet");
            assert_eq!((taken, done), (input.len(), false));
        }
    }

    #[test]
    fn hostile_chunks_are_refused() {
        use ChunkError::*;
        let cases: [(&[u8], ChunkError); 20] = [
            (b"\r\n", BadSize),
            (b"-1\r\n", BadSize),
            (b"+1\r\n", BadSize),
            (b"0x1\r\n", BadSize),
            (b" 1\r\n", BadSize),
            (b"g\r\n", BadSize),
            (b"1\n", BadSize),
            (b"1000000000000000\r\n", BadSize),
            (b"1 \r\n", BadExtension),
            (b"1\ra", BadExtension),
            (b"1;a\n", BadExtension),
            (b"1;a\0\r\n", BadExtension),
            (b"1\r\nab\r\n", BadEnd),
            (b"1\r\na\n0\r\n", BadEnd),
            (b"1\r\na0\r\n\r\n", BadEnd),
            (b"0\r\n\n", BadTrailer),
            (b"0\r\nX: a\n\r\n", BadTrailer),
            (b"0\r\n X: a\r\n\r\n", BadTrailer),
            (b"0\r\nX : a\r\n\r\n", BadTrailer),
            (b"0\r\nX\r\n\r\n", BadTrailer),
        ];
        for (input, error) in cases {
            assert_eq!(read_all_cuts(input), Err(error), "{:?}", String::from_utf8_lossy(input));
        }
    }

    #[test]
    fn lines_are_bounded() {
        let extension = [b"1;".to_vec(), vec![b'a'; CHUNK_LINE_BYTES_MAX]].concat();
        assert_eq!(read(&extension, 0), Err(ChunkError::BadExtension));
        let trailers = [b"0\r\n".to_vec(), b"X: a\r\n".repeat(TRAILER_BYTES_MAX / 5)].concat();
        assert_eq!(read(&trailers, 0), Err(ChunkError::BadTrailer));
    }
}
