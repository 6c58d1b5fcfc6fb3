//! Files of sent segments, reused for new ones.
//!
//! Writing and syncing a file whose blocks and cached pages exist costs a third of a new one, if
//! those pages are large. Pages are as large as the first write to them, which for requests is
//! small. So the file of a sent segment is first replaced by one that was filled with large writes,
//! and reused from then on. A queue that keeps up needs two or three such files in its life.
//!
//! Old records stay in a reused file until they are overwritten. The reader knows them by their low
//! numbers, see [`super::reader`], and the writer marks its end with an empty frame, see
//! [`super::writer`].

use std::io;

use crate::base::limits::QUEUE_SPARES_MAX;
use crate::queue::format::{Sequence, is_spare, segment_name, spare_file_name};
use crate::queue::io::disk::Disk;
use crate::queue::segment_list::SegmentInfo;

/// Files that wait to be reused. All are deleted at the end of the process: the next one might use
/// their numbers again.
#[derive(Debug, Default)]
pub struct SpareFiles {
    /// After a power cut these files may reappear as segments, so they are not overwritten until
    /// the directory is synced.
    unsynced: Vec<SegmentInfo>,
    /// Spare files that may be reused now.
    ready: Vec<SegmentInfo>,
    /// Segments in reused files.
    reused: Vec<Sequence>,
}

impl SpareFiles {
    pub fn bytes(&self) -> u64 {
        self.all().map(|segment| segment.bytes).sum()
    }

    /// Reuses the file of a sent segment, or deletes it. `length` is the size of a spare file, if
    /// there is room for one.
    pub fn recycle_or_delete<D: Disk>(
        &mut self,
        disk: &mut D,
        segment: SegmentInfo,
        length: Option<u64>,
    ) -> io::Result<()> {
        let name = segment_name(segment.number);
        let place = self.reused.iter().position(|number| *number == segment.number);
        let was_spare = place.map(|place| self.reused.swap_remove(place)).is_some();
        let Some(length) = length.filter(|_| self.all().count() < QUEUE_SPARES_MAX) else {
            return disk.remove_if_there(&name);
        };
        let spare_name = spare_file_name(segment.number);
        if was_spare && disk.rename(&name, &spare_name).is_ok() {
            self.unsynced.push(segment);
            return Ok(());
        }
        disk.remove_if_there(&name)?;
        if !was_spare {
            let spare = SegmentInfo { bytes: length, ..segment };
            match fill(disk, &spare_name, length) {
                Ok(()) => self.ready.push(spare),
                // [`SpareFiles::clear`] tries to delete the file again.
                Err(_) if disk.remove_if_there(&spare_name).is_err() => self.unsynced.push(spare),
                Err(_) => {}
            }
        }
        Ok(())
    }

    fn all(&self) -> impl Iterator<Item = &SegmentInfo> {
        self.unsynced.iter().chain(&self.ready)
    }

    /// Makes the spare files reusable: the directory is synced, so no power cut turns them back
    /// into segments.
    pub fn on_synced(&mut self) {
        self.ready.append(&mut self.unsynced);
    }

    /// Turns a spare file into the segment `number`, and returns its length.
    pub fn reuse<D: Disk>(&mut self, disk: &mut D, number: Sequence) -> Option<u64> {
        let segment = self.ready.pop()?;
        let name = segment_name(number);
        if disk.rename(&spare_file_name(segment.number), &name).is_err() {
            self.unsynced.push(segment);
            return None;
        }
        self.reused.push(number);
        Some(segment.bytes)
    }

    /// Forgets the segments before `first`, which were deleted.
    pub fn on_dropped(&mut self, first: Sequence) {
        self.reused.retain(|number| *number >= first);
    }

    /// Deletes all spare files. A file that can't be deleted is tried again at the next call, or at
    /// the next start.
    pub fn clear<D: Disk>(&mut self, disk: &mut D) {
        self.unsynced.append(&mut self.ready);
        self.unsynced
            .retain(|segment| disk.remove_if_there(&spare_file_name(segment.number)).is_err());
    }
}

/// Creates a file of zeros with large writes.
fn fill<D: Disk>(disk: &mut D, name: &str, length: u64) -> io::Result<()> {
    let file = disk.create(name)?;
    let mut filled = 0;
    while filled < length {
        let part = (length - filled).min(PIECE_BYTES as u64);
        disk.write(&file, filled, &ZEROS[..part as usize])?;
        filled += part;
    }
    Ok(())
}

/// Size of the writes that fill a spare file, and so of its pages in the page cache. A write walks
/// all blocks of a page, and a sync all pages; this size is the best trade-off by a few per cent.
const PIECE_BYTES: usize = 128 * 1024;
/// Static, because one heap block of this size costs a thread 2 MiB with large pages.
static ZEROS: [u8; PIECE_BYTES] = [0; PIECE_BYTES];

/// Deletes spare files that an earlier process has left behind.
pub fn delete_leftovers<D: Disk>(disk: &mut D, files: &[(String, u64)]) -> io::Result<()> {
    let mut left = files.iter().filter(|(name, _)| is_spare(name));
    left.try_for_each(|(name, _)| disk.remove_if_there(name))
}
