//! A walk through a segment with records and other bytes.
//!
//! Claims, for any segment:
//! * The walk ends, and takes no more steps than there are bytes.
//! * Each whole record is found, in order, whatever lies before it. No damaged record is found, and
//!   none of an earlier segment in the same file.
//! * The walk takes no more memory than the length of the segment.

use std::io;

use highlander::base::source_key::SourceKey;
use highlander::base::time::UnixMillis;
use highlander::queue::format::{HEAD_BYTES, RecordMeta, Salt, SegmentHead, Sequence};
use highlander::queue::io::disk::Disk;
use highlander::queue::io::reader::{SegmentStep, SegmentWalk};
use highlander::wire::remote_write::protocol::Protocol;
use highlander::wire::remote_write::write_request::WriteRequest;

use crate::records;

const SALT: Salt = Salt(0xfeed);

struct Memory(Vec<u8>);

/// Lower numbers belong to earlier segments.
const FIRST: u64 = 1000;

pub fn on_input(bytes: &[u8]) {
    let number = Sequence(FIRST);
    let mut disk = Memory(SegmentHead { number, salt: SALT }.encode().to_vec());
    let expected = build(bytes, &mut disk.0);
    let end = disk.0.len() as u64;
    let mut walk = SegmentWalk::new((), number, SALT);
    let mut found = Vec::new();
    for step in 0.. {
        assert!(step <= disk.0.len(), "the walk does not end");
        match walk.step(&mut disk, end).expect("memory can be read") {
            SegmentStep::End => break,
            SegmentStep::Damage => {}
            SegmentStep::Record(frame, at) => {
                assert!(at + frame.record_bytes() as u64 <= end);
                if walk.load(&mut disk, &frame, at).expect("memory can be read").is_some() {
                    found.push(frame.meta.sequence);
                }
            }
        }
    }
    assert_eq!(found, expected);
}

/// Appends records, some of them damaged, and other bytes, as the input says. Returns the numbers
/// of the whole records.
fn build(bytes: &[u8], out: &mut Vec<u8>) -> Vec<Sequence> {
    let (mut whole, mut rest, mut number) = (Vec::new(), bytes, FIRST);
    while let Some(([kind, length], tail)) = rest.split_first_chunk() {
        let (part, tail) = tail.split_at(tail.len().min(usize::from(*length) * 4));
        rest = tail;
        if kind % 4 == 0 {
            out.extend_from_slice(part);
            continue;
        }
        let is_old = kind % 32 == 17;
        let sequence = Sequence(if is_old { number % FIRST } else { number });
        number += 1;
        let label = RecordMeta { sequence, time: UnixMillis(0), source: SourceKey(3) };
        let push = WriteRequest::new(part.to_vec(), part.len() / 3, Protocol::V1);
        let from = out.len();
        records::append(label, &push, SALT, out);
        match kind % 4 {
            1 if is_old => {}
            1 => whole.push(sequence),
            // One byte of the record is changed.
            2 => {
                let at = from + usize::from(kind / 4) % (out.len() - from);
                out[at] ^= 0x41;
            }
            // The end of the record is missing, and the next bytes do not equal that end.
            _ => {
                let at = out.len() - 1 - usize::from(kind / 4) % (out.len() - from);
                let other = !out[at];
                out.truncate(at);
                out.push(other);
            }
        }
    }
    assert!(out.len() >= HEAD_BYTES);
    whole
}

impl Disk for Memory {
    type File = ();

    fn read(&mut self, _: &(), offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let from = offset as usize;
        let part = self.0.get(from..from + bytes.len()).ok_or(io::ErrorKind::UnexpectedEof)?;
        bytes.copy_from_slice(part);
        Ok(())
    }

    fn list(&mut self) -> io::Result<Vec<(String, u64)>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn create(&mut self, _: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn open(&mut self, _: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn allocate(&mut self, _: &(), _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn write_all(&mut self, _: &(), _: u64, _: &[&[u8]]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn cut(&mut self, _: &(), _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync(&mut self, _: &()) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_directory(&mut self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn rename(&mut self, _: &str, _: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn remove(&mut self, _: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
