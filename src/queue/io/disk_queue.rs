//! The queue of an endpoint on disk, without its thread: appends, reads, marks and syncs.
//!
//! Records are read back from disk only if there is a backlog. While the endpoint keeps up,
//! new records are handed out from memory. During a backlog, memory holds the newest, *fresh*
//! records.
//!
//! `DiskQueue::add_to_batch` decides whether a full queue refuses new records or deletes the oldest;
//! [`super::deletion`] deletes those, and all that were sent.

use std::collections::VecDeque;
use std::io;

use crate::base::limits::{
    QUEUE_FRESH_AGE_MAX, QUEUE_FRESH_BYTES_MAX, QUEUE_PASS_THROUGH_BYTES_MAX, QUEUE_RETRY,
};
use crate::base::out_of_order::OutOfOrder;
use crate::base::source_key::SourceKey;
use crate::base::time::Millis;
use crate::queue::cursor::{Cursor, SendState};
use crate::queue::format::{FRAME_BYTES, Frame, Salt, Sequence};
use crate::queue::io::disk::{Disk, DiskFault, DiskHealth};
use crate::queue::io::inbox::{Append, AppendError, AppendOutcome};
use crate::queue::io::notice::{Arrivals, QueueNotice};
use crate::queue::io::progress::{MarkSyncer, SendProgress, SharedProgress};
use crate::queue::io::reader::{QueueReader, QueuedRequest, ReadResult};
use crate::queue::io::recovery::{OpenError, Recovered, recover};
use crate::queue::io::writer::{RecordBatch, SegmentWriter};
use crate::queue::recent::RecentBodies;
use crate::queue::segment_list::{SegmentChoice, SegmentList};
use crate::queue::settings::{OnFull, StoreSettings, Sync};

/// An endpoint's durable queue: appends requests to segment files, and reads them back for sending.
#[derive(Debug)]
pub struct DiskQueue<D: Disk> {
    pub(super) disk: D,
    settings: StoreSettings,
    /// The queue's random checksum seed.
    salt: Salt,
    pub(super) segments: SegmentList,
    pub(super) progress: SharedProgress<D>,
    /// The records that are sent next, in order. All earlier ones have been handed out.
    pub(super) passing: CachedRecords,
    /// The newest records behind a backlog, for an endpoint that takes samples out of order.
    /// [`OutOfTurn`](crate::queue::cursor::OutOfTurn) tracks those that were handed out.
    pub(super) fresh: CachedRecords,
    /// Hashes of recently stored requests, so that a retry is not stored twice.
    pub(super) recent: RecentBodies,
    pub(super) write_health: DiskHealth,
    /// Kept apart from writing: a failed read holds up neither appends nor sends.
    read_health: DiskHealth,
    pub(super) writer: SegmentWriter<D>,
    pub(super) reader: QueueReader<D>,
    mark_syncer: MarkSyncer<D>,
    batch: RecordBatch,
    /// After a failed read, the time of the next attempt.
    read_not_before: Millis,
    /// Events to report to the operator, until `take_notices` collects them.
    pub(super) notices: Vec<QueueNotice>,
}

impl<D: Disk + Clone> DiskQueue<D> {
    /// Opens the queue in a directory. `fresh` is a random salt, used if the queue is new.
    pub fn open(
        mut disk: D,
        settings: StoreSettings,
        fresh: Salt,
    ) -> Result<DiskQueue<D>, OpenError> {
        let Recovered { plan, next, salt, mark, mark_sync_file, cut_bytes, is_mark_lost } =
            recover(&mut disk, &settings, fresh)?;
        let notices = [
            (cut_bytes > 0).then_some(QueueNotice::TailCut(cut_bytes)),
            is_mark_lost.then_some(QueueNotice::MarkLost),
        ];
        let cursor = Cursor::new(plan.sent, settings.in_flight_max);
        let progress = SharedProgress::new(SendProgress::new(disk.clone(), cursor, mark, next));
        Ok(DiskQueue {
            disk,
            settings,
            salt,
            passing: CachedRecords::default(),
            reader: QueueReader::new(salt, plan.sent, plan.first_unsent_segment),
            segments: SegmentList::new(plan.segments, &settings),
            fresh: CachedRecords::default(),
            recent: RecentBodies::default(),
            write_health: DiskHealth::default(),
            read_health: DiskHealth::default(),
            writer: SegmentWriter::new(salt, settings.sync),
            mark_syncer: MarkSyncer::new(progress.clone(), mark_sync_file, settings.sync),
            progress,
            batch: RecordBatch::default(),
            read_not_before: Millis(0),
            notices: notices.into_iter().flatten().collect(),
        })
    }

    pub fn progress(&self) -> &SharedProgress<D> {
        &self.progress
    }

    /// Sets the size of the set-aside records, which counts against `max_size`.
    pub fn set_aside_bytes(&mut self, bytes: u64) {
        self.segments.set_aside_bytes(bytes);
    }

    /// Stores a batch in order, with one write and at most one sync.
    pub fn append(&mut self, appends: &[Append], now: Millis) -> Vec<AppendOutcome> {
        self.delete_sent_segments(now);
        self.write_batch(appends, now)
    }

    /// Stores one request if that needs only a write to the page cache: no sync, no new segment, no
    /// deletion. Otherwise returns `None` and does nothing. Cleanup after a failed write is left to
    /// [`DiskQueue::do_due_work`].
    pub fn append_quickly(&mut self, append: &Append, now: Millis) -> Option<AppendOutcome> {
        let bytes = (FRAME_BYTES + append.request.whole().len()) as u64;
        let is_quick = self.settings.sync != Sync::Always
            && self.write_health.is_well()
            && self.segments.place_for(bytes) == SegmentChoice::CurrentSegment;
        if !is_quick {
            return None;
        }
        self.write_batch(std::slice::from_ref(append), now).pop()
    }

    /// Writes all acceptable requests with one write, and returns the outcome of each.
    fn write_batch(&mut self, appends: &[Append], now: Millis) -> Vec<AppendOutcome> {
        self.batch.clear();
        let first = self.next_sequence();
        let mut outcomes: Vec<AppendOutcome> =
            (0..appends.len()).map(|place| self.add_to_batch(appends, place, first, now)).collect();
        if self.batch.bytes() > 0 {
            let is_at_end = self.reader.is_at_end(&self.segments);
            let next = self.next_sequence();
            let (disk, segments) = (&mut self.disk, &mut self.segments);
            let parts = self.batch.parts(appends);
            let last = Sequence(next.0 - 1);
            let written = self.writer.append(disk, segments, (first, last), &parts, now);
            match written {
                Ok(()) => self.on_success(appends, &outcomes, is_at_end),
                Err(error) => self.undo_batch(first, &error, now, &mut outcomes),
            }
        }
        outcomes
    }

    /// Adds a request to the batch, unless it is refused or stored already.
    fn add_to_batch(
        &mut self,
        appends: &[Append],
        place: usize,
        first: Sequence,
        now: Millis,
    ) -> AppendOutcome {
        let append = &appends[place];
        let known = append.hash.and_then(|hash| self.recent.sequence_of(append.group, hash));
        if let Some(sequence) = known {
            return AppendOutcome::AlreadyStored(sequence);
        }
        if let Some(fault) = self.write_health.blocking_fault(now) {
            return AppendOutcome::Refused(fault.into());
        }
        if self.settings.on_full == OnFull::Refuse
            && self.segments.is_full_for(append.tenant, self.batch.bytes())
            && !self.is_all_sent()
        {
            return AppendOutcome::Refused(AppendError::Full);
        }
        let sequence = self.next_sequence();
        let Ok(frame) =
            Frame::of(append.record_meta(sequence), &append.request, append.digest, self.salt)
        else {
            return AppendOutcome::Refused(AppendError::TooLong);
        };
        self.batch.push(&frame, self.salt, place);
        let can_hold = self.segments.can_hold(self.batch.bytes());
        if can_hold
            && self.segments.place_for(self.batch.bytes()) == SegmentChoice::Full
            && self.is_all_sent()
        {
            self.make_room_from_sent(now);
        }
        if !can_hold && self.batch.bytes() == frame.record_bytes() as u64 {
            self.batch.pop(&frame);
            return AppendOutcome::Refused(AppendError::TooLong);
        }
        while self.segments.place_for(self.batch.bytes()) == SegmentChoice::Full {
            // Deleting segments for a record that can't fit would lose them for nothing.
            if !can_hold
                || self.settings.on_full == OnFull::Refuse
                || !self.delete_oldest_segment(first, now)
            {
                self.batch.pop(&frame);
                return AppendOutcome::Refused(AppendError::Full);
            }
        }
        self.progress.lock().next = sequence.next();
        if let Some(hash) = append.hash {
            self.recent.on_stored(append.group, hash, sequence);
        }
        AppendOutcome::Stored(sequence)
    }

    /// Refuses all records of a batch whose write has failed.
    fn undo_batch(
        &mut self,
        first: Sequence,
        error: &io::Error,
        now: Millis,
        all: &mut [AppendOutcome],
    ) {
        let fault = self.on_fault(error, now);
        self.recent.on_undone(first);
        for outcome in all {
            match outcome {
                AppendOutcome::Stored(sequence) | AppendOutcome::AlreadyStored(sequence)
                    if *sequence >= first =>
                {
                    *outcome = AppendOutcome::Refused(fault.into());
                }
                AppendOutcome::Stored(_)
                | AppendOutcome::AlreadyStored(_)
                | AppendOutcome::Refused(_) => {}
            }
        }
    }

    /// Stops deduplicating a body that all endpoints have. If it arrives again, it is stored again.
    pub fn on_stored_everywhere(&mut self, source: SourceKey, hash: u128) {
        self.recent.on_stored_everywhere(source, hash);
    }

    /// Reads at most one record, and none while `in_flight_max` are in flight. After a long outage
    /// many records may already have been sent out of turn, and skipping each takes one call.
    ///
    /// Records that were handed out but not reported by [`SendProgress::on_sent`] are handed out
    /// again after a restart.
    pub fn read_next(&mut self, now: Millis) -> ReadResult {
        if !self.progress.lock().has_room() {
            return ReadResult::Nothing;
        }
        if let Some(queued) = self.passing.pop() {
            return self.hand_out(queued);
        }
        if now < self.read_not_before {
            return ReadResult::Nothing;
        }
        let (disk, mark_syncer) = (&mut self.disk, &mut self.mark_syncer);
        let read = self.reader.next(disk, &self.segments).inspect_err(|error| {
            self.reader.on_unreadable(error, &self.segments, || mark_syncer.probe_disk(disk));
        });
        self.close_skipped_segment(now);
        let damaged = self.reader.take_damaged();
        if damaged > 0 {
            let next = read.as_ref().ok().and_then(|it| Some(it.as_ref()?.meta.time));
            let arrivals = Arrivals { from: self.reader.before_damage(), to: next };
            self.notices.push(QueueNotice::Damaged(damaged, arrivals));
        }
        if read.is_ok() && self.read_health.on_success() {
            self.on_recovered();
        }
        match read {
            Ok(Some(queued)) => self.hand_out(queued),
            Ok(None) => {
                self.progress.lock().is_drained = true;
                ReadResult::Nothing
            }
            Err(error) => {
                self.read_not_before = now.after(QUEUE_RETRY);
                if self.read_health.on_fault(DiskFault::of(&error), now) {
                    self.notices
                        .push(QueueNotice::DiskFault(DiskFault::of(&error), error.to_string()));
                }
                ReadResult::Nothing
            }
        }
    }

    /// Reads one record that is still in memory.
    pub fn read_from_memory(&mut self) -> ReadResult {
        if !self.progress.lock().has_room() {
            return ReadResult::Nothing;
        }
        self.passing.pop().map_or(ReadResult::Nothing, |queued| self.hand_out(queued))
    }

    /// Registers a record as in flight and returns it, unless it has already overtaken the backlog.
    fn hand_out(&mut self, queued: QueuedRequest) -> ReadResult {
        let sequence = queued.meta.sequence;
        self.fresh.forget_through(sequence);
        let mut progress = self.progress.lock();
        progress.is_drained = false;
        let state = progress.out_of_turn.on_reader_reached(sequence);
        let bytes = if state == SendState::Unsent { queued.request.bytes_allocated() } else { 0 };
        progress.cursor.on_handed_out(sequence, queued.segment, bytes);
        match state {
            SendState::Unsent => return ReadResult::Request(queued),
            SendState::InFlight => {}
            SendState::Sent => {
                progress.cursor.on_sent(sequence);
                progress.write_mark();
            }
        }
        ReadResult::Skipped
    }

    /// Closes the last segment if the reader has skipped it, because records that are appended
    /// there would never be read.
    fn close_skipped_segment(&mut self, now: Millis) {
        let Some(last) = self.segments.last().filter(|last| self.segments.is_open(last.number))
        else {
            return;
        };
        if self.reader.has_left(last.number) {
            let closed = self.writer.close_segment(&mut self.disk, &mut self.segments, now);
            self.note_result(closed, now);
        }
    }

    /// Returns whether all records have been read, or are in memory.
    pub fn is_all_read(&self) -> bool {
        self.reader.is_at_end(&self.segments)
    }

    /// Returns the next fresh record that may overtake the backlog. [`DiskQueue::read_next`] does
    /// not return it again before a restart.
    pub fn next_fresh(&mut self) -> Option<QueuedRequest> {
        let mut progress = self.progress.lock();
        if self.fresh.records.is_empty() || !progress.has_room_out_of_turn() {
            return None;
        }
        let queued = self.fresh.pop()?;
        progress.out_of_turn.on_handed_out(queued.meta.sequence, queued.request.bytes_allocated());
        Some(queued)
    }

    fn next_sequence(&self) -> Sequence {
        self.progress.lock().next
    }

    /// Returns the record up to which all have been sent or dropped. The mark has the same value,
    /// unless the disk has failed.
    pub fn sent(&self) -> Sequence {
        self.progress.lock().cursor.sent()
    }

    /// Syncs what is due, repeats a failed write of the mark, and deletes sent segments. To be
    /// called after each batch, and now and then.
    pub fn do_due_work(&mut self, now: Millis) {
        let notice = self.mark_syncer.sync_if_due(&mut self.disk, now);
        self.on_mark_sync_notice(notice);
        self.sync_records(now);
        self.delete_sent_segments(now);
    }

    /// Syncs the records that are due. If they have already been sent, syncs only the mark, which
    /// is cheaper.
    fn sync_records(&mut self, now: Millis) {
        self.writer.on_mark_synced(self.mark_syncer.synced_through());
        if let Some(through) = self.writer.due_through(now) {
            let notice = self.mark_syncer.sync_through(&mut self.disk, through, now);
            self.on_mark_sync_notice(notice);
            self.writer.on_mark_synced(self.mark_syncer.synced_through());
        }
        let synced = self.writer.sync(&mut self.disk, &mut self.segments, now);
        self.note_result(synced, now);
    }

    /// Syncs everything as the setting wants it, and frees preallocated space. Nothing is written
    /// afterwards.
    pub fn close(&mut self, now: Millis) {
        let closed = self.writer.close(&mut self.disk, &mut self.segments, now);
        self.note_result(closed, now);
        let notice = self.mark_syncer.close(&mut self.disk, now);
        self.on_mark_sync_notice(notice);
        self.writer.end(&mut self.disk);
        self.progress.lock().end();
    }

    /// Records a failed disk operation as a write fault. Returns whether the operation succeeded.
    pub(super) fn note_result(&mut self, done: io::Result<()>, now: Millis) -> bool {
        done.map_err(|error| self.on_fault(&error, now)).is_ok()
    }

    fn on_fault(&mut self, error: &io::Error, now: Millis) -> DiskFault {
        let fault = DiskFault::of(error);
        if self.write_health.on_fault(fault, now) {
            self.notices.push(QueueNotice::DiskFault(fault, error.to_string()));
        }
        fault
    }

    /// Passes on a disk fault or recovery that occurred while persisting the send position.
    fn on_mark_sync_notice(&mut self, notice: Option<QueueNotice>) {
        match notice {
            Some(QueueNotice::DiskRecovered) => self.on_recovered(),
            other => self.notices.extend(other),
        }
    }

    /// Reports that the disk has recovered, unless reads, writes or the mark still fail.
    fn on_recovered(&mut self) {
        let is_well = self.write_health.is_well() && self.read_health.is_well();
        if is_well && self.mark_syncer.is_well() {
            self.notices.push(QueueNotice::DiskRecovered);
        }
    }

    /// After a batch was written, caches its records in memory for the sender and clears any fault.
    fn on_success(&mut self, appends: &[Append], outcomes: &[AppendOutcome], is_at_end: bool) {
        self.progress.lock().is_drained = false;
        for (append, _) in
            appends.iter().zip(outcomes).filter(|it| matches!(it.1, AppendOutcome::Stored(_)))
        {
            self.segments
                .on_stored_for(append.tenant, (FRAME_BYTES + append.request.whole().len()) as u64);
        }
        if is_at_end {
            self.keep_for_sending(appends, outcomes);
        }
        if self.settings.out_of_order == OutOfOrder::Allowed {
            self.keep_fresh(appends, outcomes);
        }
        if self.write_health.on_success() {
            self.on_recovered();
        }
    }

    /// Keeps new records in memory for the sender, as long as they fit. Called when there is no
    /// backlog on disk.
    fn keep_for_sending(&mut self, appends: &[Append], outcomes: &[AppendOutcome]) {
        let Some(segment) = self.segments.last() else { return };
        let mut end = segment.bytes - self.batch.bytes();
        for (append, outcome) in appends.iter().zip(outcomes) {
            let AppendOutcome::Stored(sequence) = *outcome else { continue };
            if self.passing.bytes >= QUEUE_PASS_THROUGH_BYTES_MAX {
                return;
            }
            end += (FRAME_BYTES + append.request.whole().len()) as u64;
            self.passing.push(queued_request(append, sequence, segment.number));
            self.reader.skip_to(segment.number, end, sequence);
        }
    }

    /// Caches new records that are queued behind a backlog, so that they can overtake it.
    fn keep_fresh(&mut self, appends: &[Append], outcomes: &[AppendOutcome]) {
        let Some(segment) = self.segments.last() else { return };
        let last_handed_out = self.progress.lock().cursor.last_handed_out();
        for (append, outcome) in appends.iter().zip(outcomes) {
            let AppendOutcome::Stored(sequence) = *outcome else { continue };
            // A record within the read-ahead window will be sent soon anyway.
            if sequence.0.saturating_sub(last_handed_out.0) > self.settings.in_flight_max as u64 {
                self.fresh.push_fresh(queued_request(append, sequence, segment.number));
            }
        }
    }

    /// Returns when [`DiskQueue::do_due_work`] has something to do, if nothing happens before.
    pub fn due(&self) -> Option<Millis> {
        [self.writer.due(), self.mark_syncer.due()].into_iter().flatten().min()
    }

    /// Returns the notices since the last call.
    pub fn take_notices(&mut self) -> Vec<QueueNotice> {
        std::mem::take(&mut self.notices)
    }

    /// Returns the bytes of all segments.
    pub fn bytes(&self) -> u64 {
        self.segments.bytes()
    }
}

fn queued_request(append: &Append, sequence: Sequence, segment: Sequence) -> QueuedRequest {
    QueuedRequest { meta: append.record_meta(sequence), request: append.request.clone(), segment }
}

/// Stored records that are also kept in memory, oldest first.
#[derive(Debug, Default)]
pub struct CachedRecords {
    records: VecDeque<QueuedRequest>,
    bytes: usize,
}

impl CachedRecords {
    fn push(&mut self, queued: QueuedRequest) {
        self.bytes += queued.request.bytes_allocated();
        self.records.push_back(queued);
    }

    /// Adds a fresh record. Older ones beyond the limits are evicted, and sent with the backlog.
    fn push_fresh(&mut self, queued: QueuedRequest) {
        let since = queued.meta.time.before(QUEUE_FRESH_AGE_MAX);
        self.push(queued);
        while self.records.len() > 1
            && let Some(front) = self.records.front()
            && (self.bytes > QUEUE_FRESH_BYTES_MAX || front.meta.time < since)
        {
            self.pop();
        }
    }

    fn pop(&mut self) -> Option<QueuedRequest> {
        let queued = self.records.pop_front()?;
        self.bytes -= queued.request.bytes_allocated();
        Some(queued)
    }

    /// Drops all records up to `sequence`: they have had their turn, or were deleted.
    pub fn forget_through(&mut self, sequence: Sequence) {
        while self.records.front().is_some_and(|queued| queued.meta.sequence <= sequence) {
            self.pop();
        }
    }

    /// Returns the segment of the first record.
    pub fn segment(&self) -> Option<Sequence> {
        self.records.front().map(|queued| queued.segment)
    }
}
