//! Opens the directory of a queue at the start, and repairs the end of its last segment.
//!
//! Only the last segment is scanned, because its written length is not recorded. Records of other
//! segments are checked when they are sent.

use std::{fmt, io};

use crate::base::limits::QUEUE_UNSYNCED_SEGMENTS_MAX;
use crate::queue::format::{
    HEAD_BYTES, Salt, SegmentHead, SegmentHeadError, SentMark, Sequence, VERSION, parse_aside_name,
    parse_segment_name, segment_name,
};
use crate::queue::io::disk::Disk;
use crate::queue::io::progress::{MARK_FILE, MarkFile};
use crate::queue::io::reader::{SegmentStep, SegmentWalk};
use crate::queue::io::spare_files;
use crate::queue::segment_list::SegmentInfo;
use crate::queue::settings::{StoreSettings, Sync};

#[derive(Debug)]
pub enum OpenError {
    Disk(io::Error),
    /// Another version has written the queue, which is left untouched.
    Version(u32),
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OpenError::Disk(error) => error.fmt(f),
            OpenError::Version(version) => write!(f, "is of version {version}, not {VERSION}"),
        }
    }
}

impl std::error::Error for OpenError {}

impl From<io::Error> for OpenError {
    fn from(error: io::Error) -> OpenError {
        OpenError::Disk(error)
    }
}

/// State of a queue's directory after its repair.
#[derive(Debug)]
pub struct Recovered<D: Disk> {
    /// The segments and the send position. The last segment ends at its last complete record.
    pub plan: StartPlan,
    /// Number of the next record.
    pub next: Sequence,
    /// The queue's random checksum seed: the stored one, or a new one if none was found.
    pub salt: Salt,
    /// The open file that persists the send position.
    pub mark: MarkFile<D>,
    /// Second handle of the mark's file, for syncs.
    pub mark_sync_file: D::File,
    /// Damaged bytes that were cut off the last segment.
    pub cut_bytes: u64,
    /// There are segments, but no mark that says how far they were sent.
    pub is_mark_lost: bool,
}

/// Repairs a directory. `fresh` is the salt of a new queue.
pub fn recover<D: Disk>(
    disk: &mut D,
    settings: &StoreSettings,
    fresh: Salt,
) -> Result<Recovered<D>, OpenError> {
    let files = disk.list()?;
    let mark = MarkFile::read(disk, &files)?;
    let mut plan = StartPlan::of(&files, mark);
    let heads = check_heads(disk, &plan)?;
    let salt = match mark.map(|mark| mark.salt).or(heads.salt) {
        Some(salt) => salt,
        None => find_salt(disk, &plan)?.unwrap_or(fresh),
    };
    let mut tail = read_last(disk, &plan, salt)?;
    // Old records of a reused file are no damage.
    tail.is_damaged &= !heads.is_last_unwritten || tail.last.is_some();
    // A set-aside record may have survived a power cut that destroyed its segment.
    let aside = files.iter().filter_map(|(name, _)| Some(parse_aside_name(name)?.sequence));
    let next = plan.next_sequence(aside.chain(tail.last).max());
    spare_files::delete_leftovers(disk, &files)?;
    let is_mark_lost = mark.is_none() && !plan.segments.is_empty();
    // This syncs the directory, too.
    let mark = MarkFile::open(disk, &files, mark, salt)?;
    let mark_sync_file = disk.open(MARK_FILE)?;
    if settings.sync != Sync::Never {
        sync_newest(disk, &plan)?;
    }
    let cut_bytes = cut_last(disk, &mut plan, tail.end, settings.sync)?;
    let cut_bytes = if tail.is_damaged { cut_bytes } else { 0 };
    Ok(Recovered { plan, next, salt, mark, mark_sync_file, cut_bytes, is_mark_lost })
}

/// Facts from the heads of the first and last segments.
#[derive(Default)]
struct SegmentHeads {
    salt: Option<Salt>,
    /// The last segment is a reused file that still has its old head, because it was never written.
    is_last_unwritten: bool,
}

/// Reads the headers of the first and last segments, and fails on an unsupported format version.
fn check_heads<D: Disk>(disk: &mut D, plan: &StartPlan) -> Result<SegmentHeads, OpenError> {
    let mut heads = SegmentHeads::default();
    let ends = [plan.segments.first(), plan.segments.last()];
    for segment in ends.into_iter().flatten().filter(|segment| segment.bytes >= HEAD_BYTES as u64) {
        match read_head(disk, segment)? {
            Ok(head) => {
                heads.salt = heads.salt.or(Some(head.salt));
                heads.is_last_unwritten = head.number != segment.number;
            }
            Err(SegmentHeadError::Version(version)) => return Err(OpenError::Version(version)),
            // A damaged header is harmless: the file name has the number, and other files the salt.
            Err(SegmentHeadError::Damaged) => heads.is_last_unwritten = false,
        }
    }
    Ok(heads)
}

/// Searches all segments for the salt, because the heads of the first and last may not have been
/// synced.
fn find_salt<D: Disk>(disk: &mut D, plan: &StartPlan) -> io::Result<Option<Salt>> {
    for segment in plan.segments.iter().filter(|segment| segment.bytes >= HEAD_BYTES as u64) {
        if let Ok(head) = read_head(disk, segment)? {
            return Ok(Some(head.salt));
        }
    }
    Ok(None)
}

fn read_head<D: Disk>(
    disk: &mut D,
    segment: &SegmentInfo,
) -> io::Result<Result<SegmentHead, SegmentHeadError>> {
    let file = disk.open(&segment_name(segment.number))?;
    let mut bytes = [0; HEAD_BYTES];
    disk.read(&file, 0, &mut bytes)?;
    Ok(SegmentHead::decode(&bytes))
}

/// The result of scanning the last segment for the end of its intact records.
struct Tail {
    last: Option<Sequence>,
    /// End of the last whole record.
    end: u64,
    /// Neither a record nor empty space follows.
    is_damaged: bool,
}

/// Scans the last segment to find where its intact records end.
fn read_last<D: Disk>(disk: &mut D, plan: &StartPlan, salt: Salt) -> io::Result<Tail> {
    let Some(segment) = plan.segments.last() else {
        return Ok(Tail { last: None, end: 0, is_damaged: false });
    };
    let mut walk =
        SegmentWalk::of_unfinished(disk.open(&segment_name(segment.number))?, segment.number, salt);
    let end = segment.bytes.min(HEAD_BYTES as u64);
    let mut tail = Tail { last: None, end, is_damaged: false };
    loop {
        match walk.step(disk, segment.bytes)? {
            SegmentStep::End => return Ok(tail),
            SegmentStep::Damage => tail.is_damaged = true,
            SegmentStep::Record(frame, at) => {
                if walk.load(disk, &frame, at)?.is_some() {
                    let last = Some(frame.meta.sequence);
                    tail = Tail { last, end: walk.offset(), is_damaged: false };
                } else {
                    tail.is_damaged = true;
                }
            }
        }
    }
}

/// Syncs the newest segments. The previous process may have been killed before syncing them, and no
/// later append will.
fn sync_newest<D: Disk>(disk: &mut D, plan: &StartPlan) -> io::Result<()> {
    plan.unsynced().try_for_each(|segment| {
        let file = disk.open(&segment_name(segment.number))?;
        disk.sync(&file)
    })
}

/// Cuts the last segment behind its last whole record, and returns the bytes that were cut off.
///
/// This comes last: if the start fails before, the next one must find the damage again and report
/// it.
fn cut_last<D: Disk>(disk: &mut D, plan: &mut StartPlan, end: u64, sync: Sync) -> io::Result<u64> {
    let Some(segment) = plan.segments.last_mut() else { return Ok(0) };
    let file = disk.open(&segment_name(segment.number))?;
    if end < segment.bytes {
        disk.cut(&file, end)?;
        if sync != Sync::Never {
            // A power cut may bring the damage back. That is no reason to fail, because it is
            // reported now.
            let _ = disk.sync(&file);
        }
    }
    let cut_bytes = segment.bytes - end;
    segment.bytes = end;
    Ok(cut_bytes)
}

/// Segments of a directory, and the place where sending goes on.
#[derive(Debug, PartialEq, Eq)]
pub struct StartPlan {
    pub segments: Vec<SegmentInfo>,
    pub sent: Sequence,
    /// Segment of the first unsent record, if there is one.
    pub first_unsent_segment: Option<Sequence>,
}

impl StartPlan {
    /// Finds the segments among `files` (names and lengths), and where sending resumes after
    /// `mark`.
    pub fn of(files: &[(String, u64)], mark: Option<SentMark>) -> StartPlan {
        let segment = |(name, bytes): &(String, u64)| {
            parse_segment_name(name).map(|number| SegmentInfo { number, bytes: *bytes, last: None })
        };
        let mut segments: Vec<SegmentInfo> = files.iter().filter_map(segment).collect();
        segments.sort_by_key(|segment| segment.number);
        let sent = mark.map_or(Sequence(0), |mark| mark.sent);
        let before = segments.iter().rev().find(|segment| segment.number <= sent.next());
        let first_unsent_segment = before.or(segments.first()).map(|segment| segment.number);
        StartPlan { segments, sent, first_unsent_segment }
    }

    /// Returns the segments that may not have been synced when the process before ended.
    pub fn unsynced(&self) -> impl Iterator<Item = &SegmentInfo> {
        self.segments.iter().rev().take(1 + QUEUE_UNSYNCED_SEGMENTS_MAX)
    }

    /// Returns the number of the next record. `last` is the last whole record of the last segment.
    ///
    /// The mark may be ahead of the segments, because records that were sent from memory may never
    /// have been synced. A new record below the mark would pass for sent.
    pub fn next_sequence(&self, last: Option<Sequence>) -> Sequence {
        let segment = self.segments.last().map(|segment| segment.number);
        [last, segment].into_iter().flatten().fold(self.sent, Sequence::max).next()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(numbers: &[u64], sent: u64) -> StartPlan {
        let file = |number: &u64| (segment_name(Sequence(*number)), 10 * number);
        let mut files: Vec<_> = numbers.iter().map(file).collect();
        files.push(("lock".to_owned(), 0));
        StartPlan::of(&files, Some(SentMark { generation: 1, sent: Sequence(sent), salt: Salt(1) }))
    }

    #[test]
    fn reading_begins_in_the_segment_of_the_first_that_was_not_sent() {
        for (sent, start) in [(0, 5), (3, 5), (5, 5), (8, 5), (9, 10), (17, 10), (19, 20), (90, 20)]
        {
            let plan = plan(&[20, 5, 10], sent);
            assert_eq!(plan.first_unsent_segment, Some(Sequence(start)), "{sent}");
            assert_eq!(plan.segments.iter().map(|it| it.bytes).collect::<Vec<_>>(), [50, 100, 200]);
        }
        assert_eq!(plan(&[], 7).first_unsent_segment, None);
    }

    #[test]
    fn no_number_is_used_twice() {
        assert_eq!(plan(&[5], 3).next_sequence(Some(Sequence(8))), Sequence(9));
        assert_eq!(
            plan(&[5], 30).next_sequence(Some(Sequence(8))),
            Sequence(31),
            "the mark is further"
        );
        assert_eq!(plan(&[5], 3).next_sequence(None), Sequence(6), "nothing in it can be read");
        assert_eq!(plan(&[], 0).next_sequence(None), Sequence(1));
    }
}
