//! The zstd frame around a remote write request.
//!
//! Claims, for any bytes taken as a frame, for frames made of any message, and for damaged ones:
//! * `decode` and `Decoder` do not panic, agree with each other, and take no more memory than the
//!   limit allows.
//! * A made frame is decoded to its message, whether it declares a length or not.
//! * A second decoder that accepts the frame reads the same in it.
//! * The first time of a request and its points are those of the same request in snappy.

use highlander::wire::remote_write::encoding::{Decoder, Encoding};
use highlander::wire::remote_write::error::BodyError;
use highlander::wire::remote_write::points::{Counts, first_timestamp};
use highlander::wire::remote_write::protocol::Protocol;
use highlander::wire::remote_write::{snappy, zstd};
use zstd_safe::CParameter::{ChecksumFlag, ContentSizeFlag};

use crate::memory::MEMORY;
use crate::support::bodies::in_zstd;

pub fn on_input(bytes: &[u8]) {
    let Some((how, rest)) = bytes.split_first() else { return };
    if how % 2 == 0 {
        check_frame(rest);
        return;
    }
    let parameters = [ContentSizeFlag(how / 2 % 2 == 0), ChecksumFlag(how / 4 % 2 == 0)];
    let frame = in_zstd(rest, &parameters);
    assert_eq!(zstd::decode(&frame, rest.len()).as_deref(), Ok(rest));
    check_frame(&frame);
    // Two damaged copies: one is cut short, the other has one byte changed.
    let at = usize::from(*how) * frame.len() / 256;
    check_frame(&frame[..at]);
    let mut changed = frame;
    changed[at] = changed[at].wrapping_add(how / 2);
    check_frame(&changed);
}

/// Limits that are often reached, and one that a fuzzer's input rarely reaches.
const LIMITS: [usize; 4] = [0, 100, 4096, 1 << 20];

/// Above every message here. Without a limit, a frame of many small blocks may take 128 KiB for each.
const POINTS_BYTES_MAX: usize = 4 << 20;

fn check_frame(frame: &[u8]) {
    for limit in LIMITS {
        let (decoded, peak) = MEMORY.peak_of(|| zstd::decode(frame, limit));
        assert!(peak <= limit, "{peak} bytes taken, limit {limit}");
        if Encoding::of(frame) == Encoding::Zstd {
            let mut decoder = Decoder::default();
            let expected = decoded.as_deref().map_err(|error| BodyError::Zstd(*error));
            assert_eq!(decoder.decode(frame, limit), expected);
        }
        if let Ok(message) = decoded {
            assert!(message.len() <= limit);
            check_second_opinion(frame, &message);
            check_points(frame, &message);
        }
    }
}

fn check_second_opinion(frame: &[u8], message: &[u8]) {
    let mut theirs = vec![0; message.len()];
    if let Ok(bytes) = ruzstd::decoding::FrameDecoder::new().decode_all(frame, &mut theirs) {
        assert_eq!(&theirs[..bytes], message);
    }
}

fn check_points(frame: &[u8], message: &[u8]) {
    let block = snappy::encode(message).expect("it is short");
    for protocol in [Protocol::V1, Protocol::V2] {
        let read = |body| {
            let counts =
                Counts::of_block(protocol, body, POINTS_BYTES_MAX, &mut Decoder::default());
            (counts, first_timestamp(protocol, body, POINTS_BYTES_MAX, &mut Vec::new()))
        };
        assert_eq!(read(frame), read(&block));
    }
}
