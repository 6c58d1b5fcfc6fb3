//! On-disk format of a queue: segments of records, and the *mark*, which stores how far they have
//! been sent.
//!
//! All numbers are little-endian. A segment begins with a head:
//!
//! ```text
//! magic "HLQUEUE\n" 8 | version 4 | nothing 4 | number 8 | salt 8 | checksum of all that 8
//! ```
//!
//! The number is that of the first record that may follow. The file's name holds it too, and all
//! segments share the salt, so a segment with a damaged head can still be read.
//!
//! Each record is a frame, followed by the request's head and body as they are to be sent:
//!
//! ```text
//! marker 4 | checksum of the other 40 4 | protocol 2 | head bytes 2 | body bytes 4
//!          | sequence 8 | time 8 | source 8 | checksum of head and body 8
//! ```
//!
//! The last checksum covers a digest of the body, which is made once for all queues; in segments of
//! version 1 it covers the bytes themselves. The frame has a checksum of its own, so its lengths
//! can be trusted even where the body is damaged. Behind a damaged frame, the next record is found
//! by marker and checksum.
//!
//! A record that is set aside has a file of its own: a segment with that record alone, and the salt 0.
//!
//! The mark has three slots, each in a page of its own:
//!
//! ```text
//! magic "HLSENT1\n" 8 | generation 8 | sequence 8 | salt 8 | checksum of all that 8
//! ```
//!
//! One slot holds the mark that was synced last, and the other two are written in turn. Whatever a
//! power cut tears, the slot that was right before is still there; an older mark only has records
//! sent twice.

use std::fmt;

use memchr::memmem;
use twox_hash::XxHash3_64;

use crate::base::source_key::SourceKey;
use crate::base::time::UnixMillis;
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::write_request::{WriteRequest, digest_of};

/// Number of a record, starting at 1. Numbers rise, and none is used twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Sequence(pub u64);

impl Sequence {
    pub fn next(self) -> Sequence {
        Sequence(self.0.saturating_add(1))
    }
}

impl fmt::Display for Sequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Random number that goes into every checksum of one queue.
///
/// Sources control the bytes of a body. The salt keeps them from embedding a forged record, which
/// would be found when the enclosing record is damaged. It also keeps blocks of another queue, or
/// of a deleted segment, from passing for records of this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Salt(pub u64);

impl Salt {
    /// Returns the checksum of `bytes`, with `number` mixed into the seed.
    ///
    /// XXH3, not CRC32C: a torn write leaves whole sectors of something else, not some flipped
    /// bits, and 64 bits let one such case in 2^64 pass. XXH3 takes a seed, is as fast as memory,
    /// and is a dependency already.
    pub fn checksum(self, number: u64, bytes: &[u8]) -> u64 {
        XxHash3_64::oneshot_with_seed(self.0 ^ number.wrapping_mul(0x9e37_79b9_7f4a_7c15), bytes)
    }

    /// Returns the checksum of a request. It reuses the body's digest, because hashing the body
    /// again would dominate the cost of an append.
    pub fn checksum_of_request(self, number: u64, head: &[u8], body_digest: u128) -> u64 {
        let mut bytes = [0; 24];
        bytes[..8].copy_from_slice(&self.checksum(number, head).to_le_bytes());
        bytes[8..].copy_from_slice(&body_digest.to_le_bytes());
        self.checksum(number, &bytes)
    }
}

const SEGMENT_MAGIC: [u8; 8] = *b"HLQUEUE\n";
pub const VERSION: u32 = 2;
/// The oldest segment format that can still be read.
const VERSION_MIN: u32 = 1;
pub const HEAD_BYTES: usize = BLOCK_BYTES;
const SUFFIX: &str = ".segment";
/// Ends the name of a sent segment's file that waits to be reused.
const SPARE_SUFFIX: &str = ".spare";
/// Ends the name of a file with one record that the endpoint has denied (see `set_aside`).
const ASIDE_SUFFIX: &str = ".aside";

/// The header at the start of a segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHead {
    /// Sequence of the first record that may follow.
    pub number: Sequence,
    /// The queue's random checksum seed.
    pub salt: Salt,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentHeadError {
    /// Another version has written the segment: only that program may touch it.
    Version(u32),
    /// The head was torn, overwritten, or never written.
    Damaged,
}

impl SegmentHead {
    pub fn encode(&self) -> [u8; HEAD_BYTES] {
        self.encode_version(VERSION)
    }

    fn encode_version(&self, version: u32) -> [u8; HEAD_BYTES] {
        encode_block(SEGMENT_MAGIC, 0, [version.into(), self.number.0, self.salt.0])
    }

    pub fn decode(bytes: &[u8]) -> Result<SegmentHead, SegmentHeadError> {
        let [version, number, salt] =
            decode_block(bytes, SEGMENT_MAGIC, 0).ok_or(SegmentHeadError::Damaged)?;
        match (VERSION_MIN.into()..=VERSION.into()).contains(&version) {
            true => Ok(SegmentHead { number: Sequence(number), salt: Salt(salt) }),
            false => Err(SegmentHeadError::Version(version as u32)),
        }
    }
}

/// Size of a segment's head and of a slot of the mark: a magic, three numbers and a checksum.
const BLOCK_BYTES: usize = 40;

/// Encodes a segment header or a send position: a magic, three numbers and a checksum.
fn encode_block(magic: [u8; 8], seed: u64, numbers: [u64; 3]) -> [u8; BLOCK_BYTES] {
    let mut bytes = [0; BLOCK_BYTES];
    bytes[..8].copy_from_slice(&magic);
    bytes[8..32].copy_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
    let check = Salt(0).checksum(seed, &bytes[..32]);
    bytes[32..].copy_from_slice(&check.to_le_bytes());
    bytes
}

/// Reverses `encode_block`. Returns `None` if the magic or the checksum is wrong.
fn decode_block(bytes: &[u8], magic: [u8; 8], seed: u64) -> Option<[u64; 3]> {
    let bytes: &[u8; BLOCK_BYTES] = bytes.first_chunk()?;
    let is_whole = bytes[..8] == magic && u64_at(bytes, 32) == Salt(0).checksum(seed, &bytes[..32]);
    is_whole.then(|| [8, 16, 24].map(|at| u64_at(bytes, at)))
}

/// Reads eight bytes at `at` as a number; 0 if they are not within `bytes`.
fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let part = bytes.get(at..).and_then(|rest| rest.first_chunk());
    u64::from_le_bytes(*part.unwrap_or(&[0; 8]))
}

/// Returns the file name of a segment. Names sort as numbers do.
pub fn segment_name(number: Sequence) -> String {
    format!("{:016x}{SUFFIX}", number.0)
}

/// Returns the file name of a sent segment that waits to be reused.
pub fn spare_file_name(number: Sequence) -> String {
    format!("{:016x}{SPARE_SUFFIX}", number.0)
}

/// Returns whether a file name is that of a sent segment's file that waits to be reused.
pub fn is_spare(name: &str) -> bool {
    name.ends_with(SPARE_SUFFIX)
}

/// Returns the number in a segment's file name, `None` for other files.
pub fn parse_segment_name(text: &str) -> Option<Sequence> {
    let digits = text.strip_suffix(SUFFIX)?;
    let number = u64::from_str_radix(digits, 16).ok().map(Sequence)?;
    (segment_name(number) == text).then_some(number)
}

/// Returns the file name for a record that was moved out of the queue after a denial.
pub fn aside_name(RecordMeta { sequence, time, source }: RecordMeta) -> String {
    format!("{:016x}-{source}-{:016x}{ASIDE_SUFFIX}", sequence.0, time.0)
}

/// Reverses `aside_name`. Returns `None` for the name of any other file.
pub fn parse_aside_name(name: &str) -> Option<RecordMeta> {
    let mut numbers =
        name.strip_suffix(ASIDE_SUFFIX)?.split('-').map(|it| u64::from_str_radix(it, 16).ok());
    let (sequence, source) = (Sequence(numbers.next()??), SourceKey(numbers.next()??));
    let meta = RecordMeta { sequence, source, time: UnixMillis(numbers.next()??.cast_signed()) };
    (aside_name(meta) == name).then_some(meta)
}

/// Begins each record: no text, snappy block or protobuf message begins like this.
pub const MARKER: [u8; 4] = [0xf7, b'H', b'Q', 0x9c];
/// Bytes that a record takes beside its request.
pub const FRAME_BYTES: usize = 48;

/// A record's number, time of arrival and source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordMeta {
    pub sequence: Sequence,
    pub time: UnixMillis,
    pub source: SourceKey,
}

/// Header of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame {
    pub meta: RecordMeta,
    protocol: Protocol,
    head_bytes: u16,
    body_bytes: u32,
    /// Checksum of the request's head and body.
    check: u64,
}

/// The head or body is too long for a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLong;

impl Frame {
    /// Makes the frame of a request whose body has this digest.
    pub fn of(
        meta: RecordMeta,
        request: &WriteRequest,
        digest: u128,
        salt: Salt,
    ) -> Result<Frame, TooLong> {
        let bytes = request.whole();
        let body_bytes = request.body().len();
        Ok(Frame {
            meta,
            protocol: request.protocol(),
            head_bytes: u16::try_from(bytes.len() - body_bytes).map_err(|_| TooLong)?,
            body_bytes: u32::try_from(body_bytes).map_err(|_| TooLong)?,
            check: salt.checksum_of_request(meta.sequence.0, request.head(), digest),
        })
    }

    pub fn encode(&self, salt: Salt) -> [u8; FRAME_BYTES] {
        let mut bytes = [0; FRAME_BYTES];
        let protocol: u16 = match self.protocol {
            Protocol::V1 => 1,
            Protocol::V2 => 2,
        };
        bytes[..4].copy_from_slice(&MARKER);
        bytes[8..10].copy_from_slice(&protocol.to_le_bytes());
        bytes[10..12].copy_from_slice(&self.head_bytes.to_le_bytes());
        bytes[12..16].copy_from_slice(&self.body_bytes.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.meta.sequence.0.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.meta.time.0.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.meta.source.0.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.check.to_le_bytes());
        let check = frame_checksum(&bytes, salt);
        bytes[4..8].copy_from_slice(&check);
        bytes
    }

    /// Decodes the record header at the start of `bytes`. Returns `None` if no valid one is there.
    pub fn decode(bytes: &[u8], salt: Salt) -> Option<Frame> {
        let bytes: &[u8; FRAME_BYTES] = bytes.first_chunk()?;
        if bytes[..4] != MARKER || bytes[4..8] != frame_checksum(bytes, salt) {
            return None;
        }
        let protocol = match u16::from_le_bytes([bytes[8], bytes[9]]) {
            1 => Protocol::V1,
            2 => Protocol::V2,
            _ => return None,
        };
        let meta = RecordMeta {
            sequence: Sequence(u64_at(bytes, 16)),
            time: UnixMillis(u64_at(bytes, 24).cast_signed()),
            source: SourceKey(u64_at(bytes, 32)),
        };
        Some(Frame {
            meta,
            protocol,
            head_bytes: u16::from_le_bytes([bytes[10], bytes[11]]),
            body_bytes: u32::from_le_bytes([bytes[12], bytes[13], bytes[14], bytes[15]]),
            check: u64_at(bytes, 40),
        })
    }

    pub fn payload_bytes(&self) -> usize {
        usize::from(self.head_bytes) + self.body_bytes as usize
    }

    pub fn record_bytes(&self) -> usize {
        FRAME_BYTES + self.payload_bytes()
    }

    /// Returns whether `payload` is the head and body that were written with this frame.
    pub fn matches(&self, payload: &[u8], salt: Salt) -> bool {
        let number = self.meta.sequence.0;
        let Some((head, body)) = payload.split_at_checked(self.head_bytes.into()) else {
            return false;
        };
        let is_of = || self.check == salt.checksum_of_request(number, head, digest_of(body));
        let is_of_version_1 = || self.check == salt.checksum(number, payload);
        payload.len() == self.payload_bytes() && (is_of() || is_of_version_1())
    }

    /// Returns the stored request, `None` if `payload` is not what was written.
    pub fn request(&self, payload: Vec<u8>, salt: Salt) -> Option<WriteRequest> {
        let whole = self.matches(&payload, salt);
        whole.then(|| WriteRequest::new(payload, usize::from(self.head_bytes), self.protocol))
    }
}

fn frame_checksum(bytes: &[u8; FRAME_BYTES], salt: Salt) -> [u8; 4] {
    // 32 bits are enough: a frame that passes by chance still faces the 64-bit payload checksum.
    let check = salt.checksum(0, &bytes[8..]).to_le_bytes();
    [check[0], check[1], check[2], check[3]]
}

/// Appends the record of a request to `out`, and returns its length.
pub fn append_record(
    meta: RecordMeta,
    request: &WriteRequest,
    salt: Salt,
    out: &mut Vec<u8>,
) -> Result<usize, TooLong> {
    let frame = Frame::of(meta, request, request.digest(), salt)?;
    out.extend_from_slice(&frame.encode(salt));
    out.extend_from_slice(request.whole());
    Ok(frame.record_bytes())
}

/// Returns the offset of the next complete frame with a valid checksum. `Err` holds the offset at
/// which to resume the search with more bytes.
pub fn find_record(bytes: &[u8], salt: Salt) -> Result<usize, usize> {
    for at in memmem::find_iter(bytes, &MARKER) {
        if bytes.len() - at < FRAME_BYTES {
            return Err(at);
        }
        if Frame::decode(&bytes[at..], salt).is_some() {
            return Ok(at);
        }
    }
    // A marker may have begun in the last bytes.
    Err(bytes.len().saturating_sub(MARKER.len() - 1))
}

/// First bytes of each slot in the file that stores the send position.
const MARK_MAGIC: [u8; 8] = *b"HLSENT1\n";
/// Length of an encoded `SentMark`.
pub const MARK_BYTES: usize = BLOCK_BYTES;
/// Distance between the slots of the mark file. No two slots share a disk sector.
pub const SLOT_BYTES: u64 = 4096;
/// Copies of the send position in the mark file, so that a torn write leaves an intact one.
const SLOTS: u64 = 3;
/// Length of the file that stores the send position.
pub const MARK_FILE_BYTES: u64 = SLOTS * SLOT_BYTES;

/// The persisted send position of a queue, as stored in one slot of the mark file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SentMark {
    /// Counts the writes: the slot with the highest number is the newest.
    pub generation: u64,
    /// All records up to this one have been sent.
    pub sent: Sequence,
    pub salt: Salt,
}

impl SentMark {
    pub fn encode(&self) -> [u8; MARK_BYTES] {
        encode_block(MARK_MAGIC, 1, [self.generation, self.sent.0, self.salt.0])
    }

    /// Returns `None` if the slot is damaged or was never written.
    pub fn decode(bytes: &[u8]) -> Option<SentMark> {
        let [generation, sent, salt] = decode_block(bytes, MARK_MAGIC, 1)?;
        Some(SentMark { generation, sent: Sequence(sent), salt: Salt(salt) })
    }

    /// Returns the place of this mark's slot in the file.
    pub fn offset(&self) -> u64 {
        self.generation % SLOTS * SLOT_BYTES
    }

    /// Returns the next mark to write. It avoids the slots of the generations in `kept`: the last
    /// synced mark, and the one being synced.
    pub fn following(&self, sent: Sequence, kept: [u64; 2]) -> SentMark {
        let is_free = |generation: &u64| kept.iter().all(|kept| kept % SLOTS != generation % SLOTS);
        let generation = (self.generation + 1..=self.generation + SLOTS).find(is_free);
        SentMark { generation: generation.unwrap_or(self.generation + 1), sent, ..*self }
    }

    /// Returns the newest undamaged mark in a file.
    pub fn newest(file: &[u8]) -> Option<SentMark> {
        let slot = |at: u64| file.get(at as usize..).and_then(SentMark::decode);
        (0..SLOTS).filter_map(|number| slot(number * SLOT_BYTES)).max_by_key(|mark| mark.generation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_the_same_in_every_process_and_tells_names_apart() {
        // Queues on disk hold this number: it must not change.
        let known = SourceKey(2_849_793_765_392_432_402);
        assert_eq!(SourceKey::of(&[b"tenant", b"group"]), known);
        let keys: [&[&[u8]]; 5] = [&[b"ab", b"c"], &[b"a", b"bc"], &[b"abc", b""], &[b"abc"], &[]];
        let keys: std::collections::HashSet<_> = keys.map(SourceKey::of).into_iter().collect();
        assert_eq!(keys.len(), 5);
    }

    const HEAD: SegmentHead = SegmentHead { number: Sequence(77), salt: Salt(9) };

    #[test]
    fn a_head_is_read_as_written_and_not_with_any_bit_changed() {
        let bytes = HEAD.encode();
        assert_eq!(SegmentHead::decode(&bytes), Ok(HEAD));
        for bit in 0..bytes.len() * 8 {
            let mut bytes = bytes;
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(SegmentHead::decode(&bytes), Err(SegmentHeadError::Damaged), "bit {bit}");
        }
        for short in 0..bytes.len() {
            assert_eq!(SegmentHead::decode(&bytes[..short]), Err(SegmentHeadError::Damaged));
        }
    }

    #[test]
    fn a_head_of_another_version_is_known_as_such() {
        assert_eq!(SegmentHead::decode(&HEAD.encode_version(1)), Ok(HEAD));
        assert_eq!(SegmentHead::decode(&HEAD.encode_version(3)), Err(SegmentHeadError::Version(3)));
        assert_eq!(SegmentHead::decode(&HEAD.encode_version(0)), Err(SegmentHeadError::Version(0)));
    }

    #[test]
    fn a_name_says_its_number_and_nothing_else_does() {
        for number in [1, 255, u64::MAX].map(Sequence) {
            assert_eq!(parse_segment_name(&segment_name(number)), Some(number));
            assert_eq!(parse_segment_name(&spare_file_name(number)), None);
            assert!(is_spare(&spare_file_name(number)) && !is_spare(&segment_name(number)));
        }
        for text in ["", "lock", "sent", "1.segment", "+000000000000001.segment", "é.segment"] {
            assert_eq!(parse_segment_name(text), None, "{text}");
        }
        assert_eq!(parse_segment_name("00000000000000FF.segment"), None);
    }

    const SALT: Salt = Salt(0x5a17);

    fn meta(sequence: u64) -> RecordMeta {
        RecordMeta { sequence: Sequence(sequence), time: UnixMillis(-3), source: SourceKey(8) }
    }

    fn request(head: &str, body: &[u8]) -> WriteRequest {
        WriteRequest::new([head.as_bytes(), body].concat(), head.len(), Protocol::V2)
    }

    #[test]
    fn a_record_is_read_as_written() {
        let (mut bytes, request) = (Vec::new(), request("POST /w\r\n\r\n", b"body"));
        let length = append_record(meta(7), &request, SALT, &mut bytes).expect("it is short");
        assert_eq!(length, bytes.len());
        let frame = Frame::decode(&bytes, SALT).expect("it is whole");
        assert_eq!((frame.meta, frame.record_bytes()), (meta(7), bytes.len()));
        let read = frame.request(bytes[FRAME_BYTES..].to_vec(), SALT).expect("it is whole");
        assert!(read.body() == request.body() && read.protocol() == Protocol::V2);
        assert_eq!(Frame::decode(&bytes, Salt(0)), None, "it is of another queue");
    }

    #[test]
    fn a_record_of_version_1_is_read() {
        let request = request("POST /w\r\n\r\n", b"body");
        let frame = Frame::of(meta(7), &request, request.digest(), SALT).expect("it is short");
        let frame = Frame { check: SALT.checksum(7, request.whole()), ..frame };
        let frame = Frame::decode(&frame.encode(SALT), SALT).expect("it is whole");
        assert!(frame.matches(request.whole(), SALT));
        assert!(!frame.matches(b"POST /w\r\n\r\nbodx", SALT));
        assert!(!frame.matches(b"POST", SALT), "it is short of a head");
    }

    #[test]
    fn what_is_checked_stays_as_it_is() {
        // Queues on disk hold this number: it must not change.
        let request = request("POST /w\r\n\r\n", b"body");
        let check = SALT.checksum_of_request(7, request.head(), request.digest());
        assert_eq!(check, 15_368_615_161_088_390_681);
    }

    #[test]
    fn no_bit_of_a_record_can_change_unseen() {
        let mut bytes = Vec::new();
        append_record(meta(7), &request("h", b"body"), SALT, &mut bytes).expect("it is short");
        for bit in 0..bytes.len() * 8 {
            let mut bytes = bytes.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let read = Frame::decode(&bytes, SALT)
                .and_then(|frame| frame.request(bytes[FRAME_BYTES..].to_vec(), SALT));
            assert!(read.is_none(), "bit {bit}");
        }
    }

    #[test]
    fn the_next_record_is_found_behind_anything() {
        let mut record = Vec::new();
        append_record(meta(9), &request("h", b"body"), SALT, &mut record).expect("it is short");
        for before in [&b""[..], b"\xf7", b"\xf7HQ", b"\xf7HQ\x9c", &[0; 100]] {
            let bytes = [before, &record].concat();
            assert_eq!(find_record(&bytes, SALT), Ok(before.len()), "{before:?}");
            // A cut anywhere still leaves a place from which the record is found.
            for cut in 0..bytes.len() {
                let from = find_record(&bytes[..cut], SALT).unwrap_or_else(|from| from);
                assert!(from <= before.len(), "{before:?} cut at {cut}: {from}");
            }
        }
    }

    #[test]
    fn what_is_too_long_for_a_record_is_said_to_be() {
        let long = WriteRequest::new(vec![0; 70_000], 65_536, Protocol::V1);
        assert_eq!(append_record(meta(1), &long, SALT, &mut Vec::new()), Err(TooLong));
    }

    #[test]
    fn neither_the_last_nor_the_synced_slot_is_written() {
        let synced = SentMark { generation: 5, sent: Sequence(50), salt: Salt(5) };
        let mut last = synced;
        for sent in 51..60 {
            let next = last.following(Sequence(sent), [synced.generation; 2]);
            assert!(next.generation > last.generation && next.sent == Sequence(sent));
            assert!(![last.offset(), synced.offset()].contains(&next.offset()), "{next:?}");
            last = next;
        }
    }

    #[test]
    fn what_is_being_synced_is_not_written_either() {
        let synced = SentMark { generation: 5, sent: Sequence(50), salt: Salt(5) };
        let syncing = synced.following(Sequence(51), [5; 2]);
        let mut last = syncing;
        for sent in 52..60 {
            let next = last.following(Sequence(sent), [synced.generation, syncing.generation]);
            assert!(next.generation > last.generation, "it is the newest");
            assert!(![syncing.offset(), synced.offset()].contains(&next.offset()), "{next:?}");
            last = next;
        }
    }

    #[test]
    fn the_newest_whole_slot_counts() {
        let mark = |generation, sent| SentMark { generation, sent: Sequence(sent), salt: Salt(5) };
        let mut file = vec![0; MARK_FILE_BYTES as usize];
        assert_eq!(SentMark::newest(&file), None);
        let put = |file: &mut Vec<u8>, mark: SentMark| {
            let at = mark.offset() as usize;
            file[at..at + MARK_BYTES].copy_from_slice(&mark.encode());
        };
        put(&mut file, mark(8, 80));
        put(&mut file, mark(9, 90));
        assert_eq!(SentMark::newest(&file), Some(mark(9, 90)));
        for byte in 0..MARK_BYTES {
            let mut file = file.clone();
            file[byte] ^= 0x10;
            assert_eq!(SentMark::newest(&file), Some(mark(8, 80)), "byte {byte}");
        }
        assert_eq!(SentMark::newest(&file[..MARK_BYTES]), Some(mark(9, 90)));
        assert_eq!(SentMark::newest(&file[..MARK_BYTES - 1]), None);
    }
}
