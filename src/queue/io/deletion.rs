//! Deletes a queue's segments: those that have been sent, and the oldest one if the queue is full.
//!
//! * A segment is deleted when all its records have been sent, however old it is. The synced mark may
//!   lag behind that.
//! * When `max_size` is reached, `DiskQueue::add_to_batch` refuses new records, or with `on_full:
//!   drop_oldest` has the oldest segment deleted, sent or not.
//!
//! The file of a sent segment may live on as the next one, see [`super::spare_files`].

use crate::base::time::Millis;
use crate::queue::format::{Sequence, segment_name};
use crate::queue::io::disk::{Disk, DiskFault};
use crate::queue::io::disk_queue::DiskQueue;
use crate::queue::io::notice::{Arrivals, QueueNotice};

impl<D: Disk + Clone> DiskQueue<D> {
    /// Deletes all segments that have been sent. The mark may lag behind: records of a deleted
    /// segment are not sent again anyway.
    pub(super) fn delete_sent_segments(&mut self, now: Millis) {
        self.release_last_segment();
        let in_flight = self.progress.lock().cursor.segment();
        let needed = in_flight.or(self.passing.segment()).unwrap_or(self.reader.segment());
        while self.write_health.blocking_fault(now) != Some(DiskFault::Failed)
            && let Some(segment) = self.segments.deletable(needed)
        {
            let deleted = self.writer.recycle_or_delete(&mut self.disk, &self.segments, segment);
            if !self.note_result(deleted, now) {
                return;
            }
            self.on_segment_deleted(now);
        }
    }

    /// Makes the last segment deletable once it is closed and sent. On a full disk, it may be the
    /// only space that can be freed.
    fn release_last_segment(&mut self) {
        let Some(last) = self.segments.last().filter(|last| !self.segments.is_open(last.number))
        else {
            return;
        };
        if self.is_all_sent() {
            self.reader.on_dropped(last.number, self.sent());
        }
    }

    /// Returns whether no record is left to read, waiting in memory or in flight.
    pub(super) fn is_all_sent(&self) -> bool {
        let is_in_flight = self.progress.lock().cursor.segment().is_some();
        !is_in_flight && self.passing.segment().is_none() && self.reader.is_at_end(&self.segments)
    }

    /// Closes the current segment when all of it has been sent: a large request may need its room.
    pub(super) fn make_room_from_sent(&mut self, now: Millis) {
        let closed = self.writer.close_segment(&mut self.disk, &mut self.segments, now);
        if self.note_result(closed, now) {
            self.delete_sent_segments(now);
        }
    }

    /// Deletes the oldest segment, sent or not, to make room. `first` is the first record that is
    /// not written yet. Returns whether there is room now.
    pub(super) fn delete_oldest_segment(&mut self, first: Sequence, now: Millis) -> bool {
        let Some(segment) = self.segments.first() else { return false };
        if self.segments.is_open(segment.number) {
            let closed = self.writer.close_segment(&mut self.disk, &mut self.segments, now);
            self.note_result(closed, now);
        }
        let next = self.segments.after(segment.number).map(|it| it.number);
        let [from, to] =
            [Some(segment.number), next].map(|it| self.reader.first_arrival(&mut self.disk, it?));
        let deleted = self.disk.remove_if_there(&segment_name(segment.number));
        if !self.note_result(deleted, now) {
            return false;
        }
        self.writer.forget(segment.number);
        let through = Sequence(next.unwrap_or(first).0.saturating_sub(1));
        // Requests in flight count as dropped too, although they may still reach the endpoint.
        let mut progress = self.progress.lock();
        let dropped = progress.unsent_among(segment.number, segment.last.unwrap_or(through));
        self.notices
            .extend((dropped > 0).then_some(QueueNotice::Dropped(dropped, Arrivals { from, to })));
        progress.cursor.on_dropped(through);
        progress.write_mark();
        drop(progress);
        self.passing.forget_through(through);
        self.recent.on_dropped(through);
        self.fresh.forget_through(through);
        self.reader.on_dropped(segment.number, through);
        self.on_segment_deleted(now);
        true
    }

    fn on_segment_deleted(&mut self, now: Millis) {
        self.segments.on_removed();
        self.writer.on_removed(now);
        self.write_health.on_space_freed(now);
    }
}
