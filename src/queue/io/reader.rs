//! Reads a queue's records in order across all segments, skipping damaged parts.
//!
//! [`QueueReader`] goes from segment to segment, and [`SegmentWalk`] from record to record in one.
//!
//! Segment files are reused. Leftover records have lower numbers than the segment, and an empty
//! frame marks the end of the new ones. So leftover records don't count as damage, but any other
//! bytes after the end do.
//!
//! # Limits
//!
//! A region that can't be read is skipped and counted only after ten failed reads from a disk that
//! otherwise works. Corrupt bytes are skipped at once.

use std::io;

use rustix::io::Errno;

use crate::base::limits::{QUEUE_READ_TRIES_MAX, QUEUE_SEARCH_BYTES};
use crate::base::time::UnixMillis;
use crate::queue::format::{
    FRAME_BYTES, Frame, HEAD_BYTES, RecordMeta, Salt, Sequence, find_record, segment_name,
};
use crate::queue::io::disk::Disk;
use crate::queue::segment_list::SegmentList;
use crate::wire::remote_write::write_request::WriteRequest;

/// A stored request on its way from the queue to the sender.
#[derive(Debug)]
pub struct QueuedRequest {
    pub meta: RecordMeta,
    pub request: WriteRequest,
    /// The segment that holds the record.
    pub segment: Sequence,
}

#[derive(Debug)]
pub enum ReadResult {
    Request(QueuedRequest),
    /// The record was handed out before its turn. More may follow.
    Skipped,
    /// There is no further record, or no room to hand one out.
    Nothing,
}

/// Returns whether an error is about the data, and not about a lack of memory, descriptors or
/// permissions.
fn is_data_error(error: &io::Error) -> bool {
    let shortages = [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::INTR, Errno::AGAIN];
    let rights = [Errno::ACCESS, Errno::PERM];
    let mut others = shortages.iter().chain(&rights);
    !others.any(|errno| error.raw_os_error() == Some(errno.raw_os_error()))
}

/// Counts the corrupt regions that were skipped since the last intact record.
#[derive(Debug, Default)]
struct DamagedPlaces(u64);

impl DamagedPlaces {
    /// Resets the count, and returns it if the damage has lost records. `next` is the next good
    /// record, if any, and all records up to `passed` are done. If `next` directly follows
    /// `passed`, nothing is lost: the damaged records were sent and never synced.
    fn take_lost(&mut self, next: Option<Sequence>, passed: Sequence) -> u64 {
        let count = std::mem::take(&mut self.0);
        let is_lost = next.is_none_or(|next| next > passed.next());
        if is_lost { count } else { 0 }
    }
}

/// Reads a queue's records in order, from one segment file after the other.
#[derive(Debug)]
pub struct QueueReader<D: Disk> {
    /// The queue's random checksum seed.
    salt: Salt,
    segment: Option<SegmentWalk<D>>,
    /// The last finished segment. Reading continues with the next one.
    last_finished_segment: Sequence,
    /// Segment, and the place in it, where reading goes on.
    resume_at: Option<(Sequence, u64)>,
    /// Last record that was returned, or need not be.
    passed: Sequence,
    /// Consecutive failed reads in one segment while the disk was otherwise healthy.
    tries: u32,
    /// Unreadable places that were skipped in a row.
    skips: u32,
    /// End of the unreadable record, if its frame could be read.
    unreadable_end: Option<u64>,
    damaged_places: DamagedPlaces,
    /// Corrupt regions that have lost records, until `take_damaged` collects them.
    damaged: u64,
    /// The arrival of the last record before those regions.
    before_damage: Option<UnixMillis>,
}

impl<D: Disk> QueueReader<D> {
    /// Starts behind the record `passed`. `start` is the segment of the next record.
    pub fn new(salt: Salt, passed: Sequence, start: Option<Sequence>) -> QueueReader<D> {
        let last_finished_segment =
            start.map_or(Sequence(0), |start| Sequence(start.0.saturating_sub(1)));
        QueueReader {
            salt,
            segment: None,
            last_finished_segment,
            resume_at: None,
            passed,
            tries: 0,
            skips: 0,
            unreadable_end: None,
            damaged_places: DamagedPlaces::default(),
            damaged: 0,
            before_damage: None,
        }
    }

    /// Returns the next record, or `None` at the end. After an error the position
    /// is unchanged, and the caller must call [`QueueReader::on_unreadable`].
    pub fn next(
        &mut self,
        disk: &mut D,
        segments: &SegmentList,
    ) -> io::Result<Option<QueuedRequest>> {
        self.unreadable_end = None;
        let read = self.read(disk, segments);
        if read.is_ok() {
            (self.tries, self.skips) = (0, 0);
        }
        read
    }

    fn read(&mut self, disk: &mut D, segments: &SegmentList) -> io::Result<Option<QueuedRequest>> {
        loop {
            let Some(walk) = &mut self.segment else {
                match self.open_next_segment(disk, segments)? {
                    true => continue,
                    false => return Ok(None),
                }
            };
            let Some(segment) = segments.segment(walk.number) else {
                self.leave_segment();
                continue;
            };
            match walk.step(disk, segment.bytes)? {
                SegmentStep::Damage => self.damaged_places.0 += 1,
                SegmentStep::End => {
                    let next = segments.after(segment.number).map(|segment| segment.number);
                    self.damaged += self.damaged_places.take_lost(next, self.passed);
                    if next.is_none() {
                        return Ok(None);
                    }
                    self.leave_segment();
                }
                SegmentStep::Record(frame, at) => {
                    let end = walk.offset();
                    let number = frame.meta.sequence;
                    self.damaged += self.damaged_places.take_lost(Some(number), self.passed);
                    if self.damaged == 0 {
                        self.before_damage = Some(frame.meta.time);
                    }
                    // The record was sent before a restart.
                    if number <= self.passed {
                        continue;
                    }
                    let loaded = walk.load(disk, &frame, at).inspect_err(|_| {
                        walk.go_to(at);
                        self.unreadable_end = Some(end);
                    })?;
                    let Some(request) = loaded else {
                        self.damaged += 1;
                        continue;
                    };
                    self.passed = number;
                    let (meta, segment) = (frame.meta, segment.number);
                    return Ok(Some(QueuedRequest { meta, request, segment }));
                }
            }
        }
    }

    fn open_next_segment(&mut self, disk: &mut D, segments: &SegmentList) -> io::Result<bool> {
        let Some(segment) = segments.after(self.last_finished_segment) else { return Ok(false) };
        match disk.open(&segment_name(segment.number)) {
            Ok(file) => {
                let mut walk = SegmentWalk::new(file, segment.number, self.salt);
                if let Some((_, offset)) = self.resume_at.take_if(|it| it.0 == segment.number) {
                    walk.go_to(offset);
                }
                self.segment = Some(walk);
                (self.tries, self.skips) = (0, 0);
            }
            // Somebody has deleted the file.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.damaged += 1;
                self.last_finished_segment = segment.number;
            }
            Err(error) => return Err(error),
        }
        Ok(true)
    }

    /// Closes the current segment, so that reading continues with the next.
    fn leave_segment(&mut self) {
        if let Some(walk) = self.segment.take() {
            self.last_finished_segment = walk.number;
        }
    }

    /// Skips an unreadable place if several tries fail on a disk that works: the record, if its end
    /// is known; else a sector, then two, then four; or the whole segment if it can't be opened.
    ///
    /// Permanent damage must not block later records, but a temporary disk outage must not cause
    /// records to be skipped.
    pub fn on_unreadable(
        &mut self,
        error: &io::Error,
        segments: &SegmentList,
        is_disk_well: impl FnOnce() -> bool,
    ) {
        if !is_data_error(error) || !is_disk_well() {
            self.tries = 0;
            return;
        }
        self.tries = self.tries.saturating_add(1);
        if self.tries >= QUEUE_READ_TRIES_MAX {
            self.skip_unreadable(segments);
        }
    }

    /// Moves past a record, sectors or a segment that repeatedly fail to read, and counts the
    /// damage.
    fn skip_unreadable(&mut self, segments: &SegmentList) {
        match (&mut self.segment, self.unreadable_end.take()) {
            (Some(walk), Some(end)) => walk.go_to(end),
            (Some(walk), None) => {
                // Don't skip past the written end of the segment, where new records may be
                // appended.
                let end = segments.segment(walk.number).map_or(0, |segment| segment.bytes);
                walk.pass_sectors(1 << self.skips.min(12), end);
                self.skips += 1;
            }
            (None, _) => {
                self.last_finished_segment = segments
                    .after(self.last_finished_segment)
                    .map_or(self.last_finished_segment, |segment| segment.number);
                self.tries = 0;
            }
        }
        self.damaged += 1;
    }

    /// Returns the arrival of the last record that was read before any uncollected damage.
    pub fn before_damage(&self) -> Option<UnixMillis> {
        self.before_damage
    }

    /// Returns the arrival of a segment's first record, if that can be read.
    pub fn first_arrival(&self, disk: &mut D, segment: Sequence) -> Option<UnixMillis> {
        let (file, mut bytes) = (disk.open(&segment_name(segment)).ok()?, [0; FRAME_BYTES]);
        disk.read(&file, HEAD_BYTES as u64, &mut bytes).ok()?;
        let RecordMeta { sequence, time, .. } = Frame::decode(&bytes, self.salt)?.meta;
        (sequence >= segment).then_some(time)
    }

    /// Returns whether nothing more of this segment will be read.
    pub fn has_left(&self, number: Sequence) -> bool {
        self.segment.is_none() && self.last_finished_segment >= number
    }

    /// The segment `number` was deleted; `sequence` is its last record.
    pub fn on_dropped(&mut self, number: Sequence, sequence: Sequence) {
        self.passed = self.passed.max(sequence);
        self.last_finished_segment = self.last_finished_segment.max(number);
        self.segment.take_if(|walk| walk.number <= number);
        self.resume_at.take_if(|it| it.0 <= number);
    }

    /// Returns whether all records have been read, or need not be.
    pub fn is_at_end(&self, segments: &SegmentList) -> bool {
        let Some(last) = segments.last() else { return true };
        match (&self.segment, self.resume_at) {
            (Some(walk), _) => walk.number == last.number && walk.offset() == last.bytes,
            (None, Some(place)) => place == (last.number, last.bytes),
            (None, None) => self.last_finished_segment == last.number,
        }
    }

    /// Moves to `offset` in segment `number`, just after record `sequence`. The records in between
    /// are sent from memory.
    pub fn skip_to(&mut self, number: Sequence, offset: u64, sequence: Sequence) {
        self.passed = sequence;
        match self.segment.as_mut().filter(|walk| walk.number == number) {
            Some(walk) => walk.go_to(offset),
            None => {
                self.segment = None;
                self.last_finished_segment = Sequence(number.0.saturating_sub(1));
                self.resume_at = Some((number, offset));
            }
        }
    }

    /// Returns the segment that is read now or next: earlier ones are not needed.
    pub fn segment(&self) -> Sequence {
        self.segment.as_ref().map_or(self.last_finished_segment.next(), |walk| walk.number)
    }

    /// Returns the damaged places since the last call. Each held one record or more.
    pub fn take_damaged(&mut self) -> u64 {
        std::mem::take(&mut self.damaged)
    }
}

/// Smallest part of a disk that fails as a whole.
const SECTOR_BYTES: u64 = 4096;

/// The next thing found in a segment file: a record, corrupt bytes, or the end.
#[derive(Debug)]
pub enum SegmentStep {
    /// A record with a whole frame, and its place.
    Record(Frame, u64),
    /// Bytes that are no record. A record or the segment's end follows.
    Damage,
    End,
}

/// Read position within one segment.
#[derive(Debug)]
pub struct SegmentWalk<D: Disk> {
    file: D::File,
    pub number: Sequence,
    /// The queue's random checksum seed.
    salt: Salt,
    /// Place of the next byte to read.
    offset: u64,
    /// The damage before this place was reported already.
    is_damage_reported: bool,
    /// Only records with higher numbers belong to this segment.
    starts_after_sequence: Sequence,
    /// Number of the last record, unless the walk went back.
    last: Sequence,
    /// The writer was interrupted, so only an empty frame marks the end.
    is_unfinished: bool,
}

impl<D: Disk> SegmentWalk<D> {
    pub fn new(file: D::File, number: Sequence, salt: Salt) -> SegmentWalk<D> {
        let starts_after_sequence = Sequence(number.0.saturating_sub(1));
        SegmentWalk {
            file,
            number,
            salt,
            offset: HEAD_BYTES as u64,
            is_damage_reported: false,
            starts_after_sequence,
            last: starts_after_sequence,
            is_unfinished: false,
        }
    }

    /// Starts a walk over a segment that was still being written when its process ended.
    pub fn of_unfinished(file: D::File, number: Sequence, salt: Salt) -> SegmentWalk<D> {
        SegmentWalk { is_unfinished: true, ..SegmentWalk::new(file, number, salt) }
    }

    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Goes to a place where a record begins, or the search for the next one.
    pub fn go_to(&mut self, offset: u64) {
        self.offset = offset;
        self.last = self.starts_after_sequence;
    }

    /// Skips `count` unreadable sectors, but not beyond `end`.
    pub fn pass_sectors(&mut self, count: u64, end: u64) {
        let behind = (self.offset / SECTOR_BYTES + count) * SECTOR_BYTES;
        self.offset = behind.min(end.max(self.offset));
    }

    /// Goes to the next record; nothing from `end` on is read. An error leaves the place as it was.
    pub fn step(&mut self, disk: &mut D, end: u64) -> io::Result<SegmentStep> {
        let is_reported = std::mem::take(&mut self.is_damage_reported);
        self.starts_after_sequence = self.last;
        if self.offset >= end {
            return Ok(SegmentStep::End);
        }
        if self.offset + FRAME_BYTES as u64 <= end {
            let mut bytes = [0; FRAME_BYTES];
            disk.read(&self.file, self.offset, &mut bytes)?;
            if let Some(frame) = self.own_frame(&bytes)
                && self.offset + frame.record_bytes() as u64 <= end
            {
                let at = self.offset;
                self.last = frame.meta.sequence;
                self.offset += frame.record_bytes() as u64;
                return Ok(SegmentStep::Record(frame, at));
            }
        }
        match self.search(disk, end)? {
            SegmentStep::Damage if is_reported => self.step(disk, end),
            found => Ok(found),
        }
    }

    /// Loads the request of the record at `at`. Returns `None` if it is damaged; then the search
    /// goes on right behind its frame, because its length may hide other records.
    pub fn load(
        &mut self,
        disk: &mut D,
        frame: &Frame,
        at: u64,
    ) -> io::Result<Option<WriteRequest>> {
        let mut payload = vec![0; frame.payload_bytes()];
        let behind_frame = at + FRAME_BYTES as u64;
        disk.read(&self.file, behind_frame, &mut payload)?;
        let request = frame.request(payload, self.salt);
        if request.is_none() {
            (self.offset, self.is_damage_reported) = (behind_frame, true);
        }
        Ok(request)
    }

    /// Decodes a frame, if it belongs to this segment.
    fn own_frame(&self, bytes: &[u8]) -> Option<Frame> {
        Frame::decode(bytes, self.salt)
            .filter(|frame| frame.meta.sequence > self.starts_after_sequence)
    }

    /// Searches for the next record behind a damaged place.
    fn search(&mut self, disk: &mut D, end: u64) -> io::Result<SegmentStep> {
        let mut window = vec![0; QUEUE_SEARCH_BYTES];
        let mut from = self.offset;
        let (mut is_empty, mut all_empty, mut has_old) = (true, true, false);
        let found = 'found: loop {
            let length = (end - from).min(QUEUE_SEARCH_BYTES as u64) as usize;
            let part = &mut window[..length];
            disk.read(&self.file, from, part)?;
            all_empty &= part.iter().all(|byte| *byte == 0);
            let mut looked = 0;
            if from == self.offset {
                is_empty = part.iter().take(FRAME_BYTES).all(|byte| *byte == 0);
                // The first byte begins no record: that was checked before the search.
                looked = length.min(1);
            }
            let next = loop {
                match find_record(&part[looked..], self.salt) {
                    Ok(at) if self.own_frame(&part[looked + at..]).is_some() => {
                        break 'found from + (looked + at) as u64;
                    }
                    Ok(at) => {
                        has_old = true;
                        looked += at + 1;
                    }
                    Err(at) => break looked + at,
                }
            };
            if from + length as u64 == end {
                break end;
            }
            from += next as u64;
        };
        self.offset = found;
        // Zeros, and leftover records from a reused file, mark the end and don't count as damage.
        let is_end = all_empty || is_empty && (self.is_unfinished || has_old);
        Ok(if found == end && is_end { SegmentStep::End } else { SegmentStep::Damage })
    }
}
