//! Writes batches of records to one segment after the other.
//!
//! After a failed write or sync, a segment is never written again. The kernel may have dropped the
//! data and think it is written, so a second sync would lie.
//!
//! A record that reaches the endpoint before its sync is due is never synced. While the endpoint
//! keeps up, the same pages are overwritten repeatedly, and little reaches the disk. So closing a
//! full segment does not sync it early, and startup syncs the segments that may still have been
//! unsynced.
//!
//! New segments reuse the files of sent ones, see [`super::spare_files`]. An empty frame follows
//! each batch, and the next batch overwrites it. It shows the reader that the bytes after it are
//! leftovers, not damage.

use std::io;

use crate::base::limits::QUEUE_UNSYNCED_SEGMENTS_MAX;
use crate::base::time::Millis;
use crate::queue::format::{
    FRAME_BYTES, Frame, HEAD_BYTES, Salt, SegmentHead, Sequence, segment_name,
};
use crate::queue::io::disk::Disk;
use crate::queue::io::inbox::Append;
use crate::queue::io::spare_files::SpareFiles;
use crate::queue::segment_list::{SegmentChoice, SegmentInfo, SegmentList};
use crate::queue::settings::Sync;
use crate::queue::sync_schedule::{SyncTimer, UnsyncedRecords};

/// Appends records to a queue's segment files, and syncs them as the `sync` setting requires.
#[derive(Debug)]
pub struct SegmentWriter<D: Disk> {
    sync: Sync,
    /// The queue's random checksum seed.
    salt: Salt,
    /// The segment that is written, and the length of its file.
    current: Option<(D::File, u64)>,
    /// Files of sent segments that wait to be reused.
    spares: SpareFiles,
    /// Closed segments that may still need a sync.
    closed: Vec<ClosedSegment<D::File>>,
    /// Last written record.
    last: Sequence,
    unsynced: UnsyncedRecords,
    /// Due time for the directory when no record needs a sync.
    directory_sync: SyncTimer,
    /// A file was created or deleted since the last sync of the directory.
    is_directory_dirty: bool,
    /// An empty segment whose write has failed, and that could not be deleted.
    undeleted_segment: Option<Sequence>,
}

/// A segment that takes no more records, but whose file stays open until it is synced.
#[derive(Debug)]
struct ClosedSegment<F> {
    file: F,
    number: Sequence,
    last: Sequence,
}

impl<D: Disk> SegmentWriter<D> {
    pub fn new(salt: Salt, sync: Sync) -> SegmentWriter<D> {
        SegmentWriter {
            sync,
            salt,
            current: None,
            spares: SpareFiles::default(),
            closed: Vec::new(),
            last: Sequence(0),
            unsynced: UnsyncedRecords::new(sync),
            directory_sync: SyncTimer::new(sync),
            is_directory_dirty: false,
            undeleted_segment: None,
        }
    }

    /// Appends a batch with the records from `first` to `last`, for which there must be room.
    /// Afterwards they may be acknowledged. After an error all of them are refused, and `first`
    /// must not be used again.
    pub fn append(
        &mut self,
        disk: &mut D,
        segments: &mut SegmentList,
        (first, last): (Sequence, Sequence),
        parts: &[&[u8]],
        now: Millis,
    ) -> io::Result<()> {
        let length = parts.iter().map(|part| part.len() as u64).sum();
        if segments.place_for(length) == SegmentChoice::NewSegment {
            self.close_segment(disk, segments, now)?;
            if self.closed.len() > QUEUE_UNSYNCED_SEGMENTS_MAX {
                self.sync_all(disk, segments, now)?;
            }
        }
        let end = segments.last_bytes();
        let is_new = self.current.is_none();
        let (file, room) = match self.current.take() {
            Some(current) => current,
            None => {
                self.begin(disk, first, segments.preallocation_bytes(HEAD_BYTES as u64 + length))?
            }
        };
        let head = SegmentHead { number: first, salt: self.salt }.encode();
        let start = if is_new { 0 } else { end };
        let head = if is_new { &head[..] } else { &[] };
        let space_left = room.saturating_sub(start + head.len() as u64 + length);
        let empty = &[0; FRAME_BYTES][..space_left.min(FRAME_BYTES as u64) as usize];
        let written = disk.write_all(&file, start, &[&[head], parts, &[empty]].concat());
        if let Err(error) = written.and_then(|()| self.commit_batch(disk, &file)) {
            match is_new {
                true => drop(self.remove_failed_segment(disk, first)),
                false => self.abandon_segment(disk, segments, file, end, now),
            }
            return Err(error);
        }
        if is_new {
            segments.on_begun(first);
        }
        segments.on_appended(length, last);
        self.current = Some((file, room));
        self.last = last;
        self.unsynced.on_written(last, now);
        Ok(())
    }

    /// With `sync: always`, syncs a written batch before it is acknowledged.
    fn commit_batch(&mut self, disk: &mut D, file: &D::File) -> io::Result<()> {
        if self.sync == Sync::Always {
            disk.sync(file)?;
            self.sync_directory(disk)?;
        }
        Ok(())
    }

    /// Creates a segment whose file has `bytes`.
    fn begin(&mut self, disk: &mut D, number: Sequence, bytes: u64) -> io::Result<(D::File, u64)> {
        // Delete the last failed segment first, so that a faulty disk can't accumulate such files.
        if let Some(undeleted_segment) = self.undeleted_segment {
            self.remove_failed_segment(disk, undeleted_segment)?;
        }
        self.is_directory_dirty = true;
        let begun = self.try_begin(disk, number, bytes).or_else(|error| {
            self.remove_failed_segment(disk, number)?;
            if self.spares.bytes() == 0 {
                return Err(error);
            }
            // The spare files may be what fills the disk.
            self.spares.clear(disk);
            self.try_begin(disk, number, bytes)
        });
        let file = begun.inspect_err(|_| drop(self.remove_failed_segment(disk, number)))?;
        Ok((file, bytes))
    }

    /// Provides a segment file of `bytes`, by reusing a spare file or creating a new one.
    fn try_begin(&mut self, disk: &mut D, number: Sequence, bytes: u64) -> io::Result<D::File> {
        let name = segment_name(number);
        let Some(length) = self.spares.reuse(disk, number) else {
            let file = disk.create(&name)?;
            disk.allocate(&file, bytes)?;
            return Ok(file);
        };
        let file = disk.open(&name)?;
        match length > bytes {
            true => disk.cut(&file, bytes)?,
            false => disk.allocate(&file, bytes)?,
        }
        Ok(file)
    }

    /// Deletes a segment whose first write has failed, now or before the next is begun.
    fn remove_failed_segment(&mut self, disk: &mut D, number: Sequence) -> io::Result<()> {
        self.undeleted_segment = Some(number);
        disk.remove_if_there(&segment_name(number))?;
        self.undeleted_segment = None;
        Ok(())
    }

    /// Closes a segment after a failed write. Its acknowledged records still wait for their sync.
    fn abandon_segment(
        &mut self,
        disk: &mut D,
        segments: &mut SegmentList,
        file: D::File,
        end: u64,
        now: Millis,
    ) {
        segments.on_closed();
        // If truncating fails, the refused records may be sent twice after a restart, because their
        // sources retry them.
        let _ = disk.cut(&file, end);
        if self.unsynced.due().is_some() {
            // No sync here, because a core may be writing.
            self.push_closed(segments, file);
            self.unsynced.hurry(now);
        }
    }

    /// Closes the current segment and frees its preallocated space. The segment is closed even
    /// after an error.
    pub fn close_segment(
        &mut self,
        disk: &mut D,
        segments: &mut SegmentList,
        now: Millis,
    ) -> io::Result<()> {
        let Some((file, _)) = self.current.take() else { return Ok(()) };
        segments.on_closed();
        // If truncating fails, the space is freed later, when the segment is deleted.
        let _ = disk.cut(&file, segments.last_bytes());
        if self.sync != Sync::Never {
            // The next sync covers it.
            self.push_closed(segments, file);
        }
        if self.sync == Sync::Always { self.sync_all(disk, segments, now) } else { Ok(()) }
    }

    /// Keeps the file of the segment that was just closed, for the next sync.
    fn push_closed(&mut self, segments: &SegmentList, file: D::File) {
        let number = segments.last().map_or(self.last, |segment| segment.number);
        self.closed.push(ClosedSegment { file, number, last: self.last });
    }

    /// Closes the current segment, and syncs everything as the setting wants it.
    pub fn close(
        &mut self,
        disk: &mut D,
        segments: &mut SegmentList,
        now: Millis,
    ) -> io::Result<()> {
        let closed = self.close_segment(disk, segments, now);
        let synced = match self.sync {
            Sync::Never => Ok(()),
            Sync::Always | Sync::Every(_) => self.sync_all(disk, segments, now),
        };
        closed.and(synced)
    }

    /// The synced mark covers all records up to `through`, so they need no sync.
    pub fn on_mark_synced(&mut self, through: Sequence) {
        self.unsynced.on_mark_synced(through);
        self.closed.retain(|segment| segment.last > through);
    }

    /// Returns the last record that must be synced now, see [`UnsyncedRecords::due_through`].
    pub fn due_through(&self, now: Millis) -> Option<Sequence> {
        self.unsynced.due_through(now)
    }

    /// Closes the file of a deleted segment: an open file still takes room.
    pub fn forget(&mut self, number: Sequence) {
        self.closed.retain(|segment| segment.number != number);
    }

    /// Syncs what is due. After an error, the next power cut may take what was acknowledged since
    /// the last sync.
    pub fn sync(
        &mut self,
        disk: &mut D,
        segments: &mut SegmentList,
        now: Millis,
    ) -> io::Result<()> {
        if self.due_through(now).is_some() {
            return self.sync_all(disk, segments, now);
        }
        if self.directory_sync.is_due(now) {
            self.sync_directory(disk).inspect_err(|_| self.directory_sync.on_failed(now))?;
            self.directory_sync.on_synced();
        }
        Ok(())
    }

    /// Syncs everything. After an error, only the directory is tried again.
    fn sync_all(
        &mut self,
        disk: &mut D,
        segments: &mut SegmentList,
        now: Millis,
    ) -> io::Result<()> {
        let mut synced = Ok(());
        for segment in self.closed.drain(..) {
            synced = synced.and(disk.sync(&segment.file));
        }
        if let Some((file, _)) = &self.current
            && let Err(error) = disk.sync(file)
        {
            segments.on_closed();
            self.current = None;
            synced = Err(error);
        }
        self.unsynced.on_synced();
        match self.sync_directory(disk) {
            Ok(()) => self.directory_sync.on_synced(),
            Err(error) => {
                self.directory_sync.on_failed(now);
                synced = synced.and(Err(error));
            }
        }
        synced
    }

    fn sync_directory(&mut self, disk: &mut D) -> io::Result<()> {
        if self.is_directory_dirty {
            disk.sync_directory()?;
            self.is_directory_dirty = false;
            self.spares.on_synced();
        }
        Ok(())
    }

    /// Reuses the file of a sent segment if there is room for it under `max_size`, else deletes it.
    pub fn recycle_or_delete(
        &mut self,
        disk: &mut D,
        segments: &SegmentList,
        segment: SegmentInfo,
    ) -> io::Result<()> {
        self.is_directory_dirty = true;
        self.forget(segment.number);
        self.spares.on_dropped(segment.number);
        let length = segments.spare_file_bytes(self.spares.bytes());
        self.spares.recycle_or_delete(disk, segment, length)?;
        if self.sync == Sync::Never && length.is_some() {
            // One sync per segment is cheap, and without it no file could be reused.
            let _ = self.sync_directory(disk);
        }
        Ok(())
    }

    /// Deletes the spare files. Nothing is written afterwards.
    pub fn end(&mut self, disk: &mut D) {
        self.spares.clear(disk);
    }

    /// Schedules a sync of the directory, because a segment file was deleted.
    pub fn on_removed(&mut self, now: Millis) {
        self.is_directory_dirty = true;
        self.directory_sync.on_written(now);
    }

    /// Returns when the next sync of records or of the directory is due.
    pub fn due(&self) -> Option<Millis> {
        [self.directory_sync.due(), self.unsynced.due()].into_iter().flatten().min()
    }
}

/// The records of one write: their frames, and references to the requests, which are not copied.
#[derive(Debug, Default)]
pub struct RecordBatch {
    /// Each frame with the index of its request.
    frames: Vec<([u8; FRAME_BYTES], usize)>,
    bytes: u64,
}

impl RecordBatch {
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds a record; `place` is the index of its request.
    pub fn push(&mut self, frame: &Frame, salt: Salt, place: usize) {
        self.frames.push((frame.encode(salt), place));
        self.bytes += frame.record_bytes() as u64;
    }

    /// Removes the last record, which has this frame.
    pub fn pop(&mut self, frame: &Frame) {
        self.frames.pop();
        self.bytes -= frame.record_bytes() as u64;
    }

    /// Returns the bytes to write; `appends` holds the requests.
    pub fn parts<'g>(&'g self, appends: &'g [Append]) -> Vec<&'g [u8]> {
        let of_one = |(frame, place): &'g ([u8; FRAME_BYTES], usize)| {
            [&frame[..], appends[*place].request.whole()]
        };
        self.frames.iter().flat_map(of_one).collect()
    }

    pub fn clear(&mut self) {
        self.frames.clear();
        self.bytes = 0;
    }
}
