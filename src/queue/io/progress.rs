//! Tracks how far a queue has been sent: records in flight, the mark's file, and the published
//! depth.
//!
//! The queue hands records out, and the sender writes the mark itself as soon as one was sent. The
//! next record must not start before that, and this way it need not wait for another thread.

use std::io;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};

use arc_swap::ArcSwap;

use crate::base::limits::QUEUE_SYNC_EVERY;
use crate::base::source_key::SourceKey;
use crate::base::time::{Millis, UnixMillis};
use crate::queue::cursor::{Cursor, OutOfTurn};
use crate::queue::format::{MARK_FILE_BYTES, Salt, SentMark, Sequence};
use crate::queue::io::disk::{Disk, DiskFault, DiskHealth};
use crate::queue::io::notice::QueueNotice;
use crate::queue::settings::Sync;
use crate::queue::sync_schedule::SyncTimer;
use crate::upstream::endpoint::Waiting;

/// Progress behind a lock that is never held for longer than a write to the page cache.
pub type SharedProgress<D> = Shared<SendProgress<D>>;

/// A value behind a lock. Poisoning is ignored, because a thread that panics ends the process.
#[derive(Debug)]
pub struct Shared<T>(Arc<Mutex<T>>);

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Shared<T> {
        Shared(self.0.clone())
    }
}

impl<T> Shared<T> {
    pub fn new(value: T) -> Shared<T> {
        Shared(Arc::new(Mutex::new(value)))
    }

    /// Returns `None` if somebody else holds the lock.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        match self.0.try_lock() {
            Ok(value) => Some(value),
            Err(TryLockError::Poisoned(value)) => Some(value.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How far a queue has been sent: the records in flight, and the persisted send position.
#[derive(Debug)]
pub struct SendProgress<D: Disk> {
    /// `None` once the directory is unlocked.
    disk: Option<D>,
    /// Records handed out in order.
    pub cursor: Cursor,
    /// Fresh records handed out before their turn.
    pub out_of_turn: OutOfTurn,
    /// The file that persists the send position.
    pub mark: MarkFile<D>,
    /// The last error from writing the send position, until `take_fault` collects it.
    fault: Option<io::Error>,
    /// Number of the next stored record.
    pub next: Sequence,
    /// The last read found nothing left.
    pub is_drained: bool,
    /// The queue is waiting for records in flight to finish before it hands out more.
    wants_room: bool,
    /// Like `wants_room`, for the records that overtake the backlog.
    wants_room_out_of_turn: bool,
}

impl<D: Disk> SendProgress<D> {
    pub fn new(disk: D, cursor: Cursor, mark: MarkFile<D>, next: Sequence) -> SendProgress<D> {
        SendProgress {
            disk: Some(disk),
            cursor,
            out_of_turn: OutOfTurn::default(),
            mark,
            fault: None,
            next,
            is_drained: false,
            wants_room: false,
            wants_room_out_of_turn: false,
        }
    }

    /// Reports that a record was sent or given up; records may finish in any order. Afterwards the
    /// mark covers all consecutive sent records, unless the disk has failed. Returns whether this
    /// freed room that the queue is waiting for.
    pub fn on_sent(&mut self, sequence: Sequence) -> bool {
        if !self.out_of_turn.on_sent(sequence) {
            self.cursor.on_sent(sequence);
        }
        self.write_mark();
        let has_room = self.wants_room && self.cursor.is_at_most_half_full();
        let has_room_ahead = self.wants_room_out_of_turn && self.out_of_turn.has_room();
        self.wants_room &= !has_room;
        self.wants_room_out_of_turn &= !has_room_ahead;
        has_room || has_room_ahead
    }

    /// Writes the mark if it has moved.
    pub fn write_mark(&mut self) {
        let Some(disk) = &mut self.disk else { return };
        let written = self.mark.write(disk, self.cursor.sent());
        if let Err(error) = written {
            self.fault = Some(error);
        }
    }

    /// Gives up the directory, so that another process may lock it.
    pub fn end(&mut self) {
        self.disk = None;
    }

    /// Returns the last error of writing the mark, once.
    pub fn take_fault(&mut self) -> io::Result<()> {
        self.fault.take().map_or(Ok(()), Err)
    }

    /// Returns whether one more record may be handed out in order. If not,
    /// [`SendProgress::on_sent`] reports when there is room.
    pub fn has_room(&mut self) -> bool {
        self.wants_room = !self.cursor.has_room();
        !self.wants_room
    }

    /// Returns whether one more fresh record may overtake the backlog. If not,
    /// [`SendProgress::on_sent`] reports when there is room.
    pub fn has_room_out_of_turn(&mut self) -> bool {
        self.wants_room_out_of_turn = !self.out_of_turn.has_room();
        !self.wants_room_out_of_turn
    }

    /// Counts the unsent records from `first` to `last`. The count may be too high, but never too
    /// low: it includes unused numbers and forgotten records that overtook.
    pub fn unsent_among(&self, first: Sequence, last: Sequence) -> u64 {
        let behind = first.max(self.cursor.last_handed_out().next());
        let all_behind = last.next().0.saturating_sub(behind.0);
        let given = self.cursor.unsent_among(first, last);
        given + all_behind - self.out_of_turn.sent_among(behind, last)
    }

    /// Counts the unsent records of the queue. The count may be too high, but never too low: it
    /// includes sent records behind an unsent one, and unused numbers.
    pub fn unsent_records(&self) -> u64 {
        if self.is_drained && self.cursor.segment().is_none() {
            return 0;
        }
        self.next.0.saturating_sub(self.cursor.sent().next().0)
    }
}

/// Makes the send position (the mark) durable: retries failed writes, and syncs when due.
#[derive(Debug)]
pub struct MarkSyncer<D: Disk> {
    progress: SharedProgress<D>,
    /// A second file handle, so that writing the next mark need not wait for a sync.
    file: D::File,
    timer: SyncTimer,
    /// No try before this time, after a fault.
    not_before: Millis,
    /// Separate from the queue's health, so that a failing mark does not block appends.
    health: DiskHealth,
}

impl<D: Disk> MarkSyncer<D> {
    pub fn new(progress: SharedProgress<D>, file: D::File, sync: Sync) -> MarkSyncer<D> {
        let timer = SyncTimer::new(mark_sync_interval(sync));
        let health = DiskHealth::default();
        MarkSyncer { progress, file, timer, not_before: Millis(0), health }
    }

    /// Writes and syncs the mark if that is due. After a fault it is tried again later, which only
    /// costs records that are sent twice.
    pub fn sync_if_due(&mut self, disk: &mut D, now: Millis) -> Option<QueueNotice> {
        let mut progress = self.progress.lock();
        if now >= self.not_before {
            progress.mark.is_failing = false;
            progress.write_mark();
        }
        let (written, is_unsynced) = (progress.take_fault(), progress.mark.is_unsynced());
        drop(progress);
        if is_unsynced {
            self.timer.on_written(now);
        }
        let is_due = is_unsynced && self.timer.is_due(now);
        if written.is_ok() && !is_due {
            return None;
        }
        let kept = written.and_then(|()| self.sync_now(disk));
        self.report(kept, now)
    }

    /// Syncs the mark if the written mark has reached `through`, but the synced one has not.
    pub fn sync_through(
        &mut self,
        disk: &mut D,
        through: Sequence,
        now: Millis,
    ) -> Option<QueueNotice> {
        let progress = self.progress.lock();
        let (written, synced) = (progress.mark.written.sent, progress.mark.synced.sent);
        drop(progress);
        if synced >= through || written < through || now < self.not_before {
            return None;
        }
        let kept = self.sync_now(disk);
        self.report(kept, now)
    }

    /// Tests the disk: writes and syncs the mark once more.
    pub fn probe_disk(&mut self, disk: &mut D) -> bool {
        let mut progress = self.progress.lock();
        (progress.mark.needs_rewrite, progress.mark.is_failing) = (true, false);
        progress.write_mark();
        let is_written = !progress.mark.needs_rewrite;
        drop(progress);
        is_written && self.sync_now(disk).is_ok()
    }

    /// Writes and syncs the mark for the last time.
    pub fn close(&mut self, disk: &mut D, now: Millis) -> Option<QueueNotice> {
        let notice = self.sync_if_due(disk, now);
        if !self.progress.lock().mark.is_unsynced() || !self.timer.is_pending() {
            return notice;
        }
        let kept = self.sync_now(disk);
        notice.or(self.report(kept, now))
    }

    /// Returns the last record that the synced mark covers.
    pub fn synced_through(&self) -> Sequence {
        self.progress.lock().mark.synced.sent
    }

    /// Returns whether the mark has had no disk fault since its last successful sync.
    pub fn is_well(&self) -> bool {
        self.health.is_well()
    }

    /// Returns when [`MarkSyncer::sync_if_due`] has something to do.
    pub fn due(&self) -> Option<Millis> {
        self.timer.due()
    }

    fn sync_now(&mut self, disk: &mut D) -> io::Result<()> {
        // The lock is free during the sync: the sender need not wait for it.
        self.progress.lock().mark.on_syncing();
        let synced = disk.sync(&self.file);
        if synced.is_ok() {
            self.timer.on_synced();
        }
        self.progress.lock().mark.on_synced(synced.is_ok());
        synced
    }

    /// Records the result of a write and its sync. A write alone does not count as recovery: after
    /// a failed sync the mark is rewritten each time, and the next sync may fail again.
    fn report(&mut self, kept: io::Result<()>, now: Millis) -> Option<QueueNotice> {
        let Err(error) = kept else {
            return self.health.on_success().then_some(QueueNotice::DiskRecovered);
        };
        self.timer.on_failed(now);
        self.not_before = self.timer.due().unwrap_or(now);
        let fault = DiskFault::of(&error);
        let is_news = self.health.on_fault(fault, now);
        is_news.then(|| QueueNotice::DiskFault(fault, error.to_string()))
    }
}

/// Limits how often the mark is synced.
///
/// A power cut that takes a mark loses nothing: some records are sent twice. So the mark is not
/// synced for each request, not even with `sync: always`, because an endpoint takes requests faster
/// than a disk syncs them one by one. After `kill -9`, the newest mark is always there.
fn mark_sync_interval(sync: Sync) -> Sync {
    match sync {
        Sync::Always => Sync::Every(QUEUE_SYNC_EVERY),
        Sync::Every(_) | Sync::Never => sync,
    }
}

/// Size and backlog of a queue, readable from any thread.
#[derive(Debug)]
pub struct QueueDepth {
    bytes: AtomicU64,
    /// Bytes of bodies on their way into the queue.
    incoming: AtomicU64,
    /// Number of unsent records, without the set-aside ones.
    records: AtomicU64,
    /// Sequence number up to which all records have been sent or dropped.
    sent: AtomicU64,
    /// Arrival time of the oldest unsent record, or [`NONE`].
    oldest: AtomicI64,
    /// All records from this one on are of one source.
    one_source_from: AtomicU64,
    /// Number of denied records that are [set aside](crate::queue::set_aside).
    aside_records: AtomicU64,
    /// Size of the files of those set-aside records.
    aside_bytes: AtomicU64,
    /// Sorted set-aside sources whose requests are refused, because their space is used up.
    refused_sources: ArcSwap<Vec<SourceKey>>,
    /// The requests that the endpoint has failed or denied, by source, for the status.
    waiting: ArcSwap<Vec<Waiting>>,
}

/// Value of `QueueDepth::oldest` when no unsent record is known.
const NONE: i64 = i64::MAX;

impl Default for QueueDepth {
    fn default() -> QueueDepth {
        let (bytes, incoming, records, sent) = Default::default();
        let (aside_records, aside_bytes, refused_sources, waiting) = Default::default();
        let (oldest, one_source_from) = (AtomicI64::new(NONE), AtomicU64::new(u64::MAX));
        QueueDepth {
            bytes,
            incoming,
            records,
            sent,
            oldest,
            one_source_from,
            aside_records,
            aside_bytes,
            refused_sources,
            waiting,
        }
    }
}

impl QueueDepth {
    pub fn bytes(&self) -> u64 {
        // Relaxed, like all atomics of this struct: they guard no other data.
        self.bytes.load(Ordering::Relaxed) + self.aside_bytes()
    }

    /// Returns whether a record of another source may follow this one. Always true for records of
    /// an earlier process, where this is unknown.
    pub fn has_other_sources_after(&self, sequence: Sequence) -> bool {
        sequence.0 < self.one_source_from.load(Ordering::Relaxed)
    }

    /// Publishes that all records from `sequence` on come from a single source.
    pub fn set_one_source_from(&self, sequence: Sequence) {
        self.one_source_from.store(sequence.0, Ordering::Relaxed);
    }

    /// Returns the size of the records that were moved out of the queue because the endpoint denies
    /// their source.
    pub fn aside_bytes(&self) -> u64 {
        self.aside_bytes.load(Ordering::Relaxed)
    }

    /// Publishes the number and size of the denied records that were moved out of the queue.
    pub fn set_aside(&self, records: u64, bytes: u64) {
        self.aside_records.store(records, Ordering::Relaxed);
        self.aside_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns whether the queue is full for this source, though not for others.
    pub fn refuses(&self, source: SourceKey) -> bool {
        self.aside_bytes() > 0 && self.refused_sources.load().binary_search(&source).is_ok()
    }

    /// Publishes the sorted sources whose new requests are refused, because denied records fill
    /// their share of the queue.
    pub fn set_refused_sources(&self, sources: Vec<SourceKey>) {
        self.refused_sources.store(Arc::new(sources));
    }

    /// Returns the records that the endpoint has not taken, by source.
    pub fn waiting(&self) -> Arc<Vec<Waiting>> {
        self.waiting.load_full()
    }

    /// Publishes the requests that the endpoint has failed or denied, for the status.
    pub fn set_waiting(&self, waiting: Vec<Waiting>) {
        if **self.waiting.load() != waiting {
            self.waiting.store(Arc::new(waiting));
        }
    }

    /// Returns the record up to which all have been sent or dropped.
    pub fn sent(&self) -> Sequence {
        Sequence(self.sent.load(Ordering::Relaxed))
    }

    /// Returns whether nothing is left to send, or on its way in.
    pub fn is_empty(&self) -> bool {
        self.records() == 0 && self.incoming() == 0
    }

    pub fn records(&self) -> u64 {
        self.records.load(Ordering::Relaxed) + self.aside_records.load(Ordering::Relaxed)
    }

    /// Returns the bytes of the requests that wait for the queue's thread to store them.
    pub fn incoming(&self) -> u64 {
        self.incoming.load(Ordering::Relaxed)
    }

    /// Returns the arrival time of the oldest unsent record, if one is known to wait.
    pub fn oldest(&self) -> Option<UnixMillis> {
        let oldest = self.oldest.load(Ordering::Relaxed);
        (oldest != NONE).then_some(UnixMillis(oldest))
    }

    pub fn set_oldest(&self, oldest: Option<UnixMillis>) {
        self.oldest.store(oldest.map_or(NONE, |oldest| oldest.0), Ordering::Relaxed);
    }

    /// Counts the bytes of a request that now waits for the queue's thread.
    pub fn on_incoming(&self, bytes: u64) {
        self.incoming.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Reverses `on_incoming`, once the request has been stored or refused.
    pub fn release_incoming(&self, bytes: u64) {
        self.incoming.fetch_sub(bytes, Ordering::Relaxed);
    }

    pub fn set_bytes(&self, bytes: u64) {
        self.bytes.store(bytes, Ordering::Relaxed);
    }

    /// Publishes the progress, and returns the record up to which all have been sent.
    pub fn publish<D: Disk>(&self, progress: &SendProgress<D>) -> Sequence {
        let sent = progress.cursor.sent();
        self.records.store(progress.unsent_records(), Ordering::Relaxed);
        self.sent.store(sent.0, Ordering::Relaxed);
        sent
    }
}

/// Name of the file that stores how far the queue has been sent.
pub const MARK_FILE: &str = "sent";

/// The file that stores how far the queue has been sent (the mark), and its sync state.
#[derive(Debug)]
pub struct MarkFile<D: Disk> {
    file: D::File,
    /// The newest mark that was written, possibly only to the page cache.
    written: SentMark,
    /// The newest mark that is known to be on disk.
    synced: SentMark,
    /// Mark whose sync is under way.
    syncing: Option<SentMark>,
    /// Set after a failed write, until the [`MarkSyncer`] tries again.
    is_failing: bool,
    /// Set after a failed sync. The kernel may have dropped the data and think it is written, so
    /// another sync would lie: the mark has to be written again.
    needs_rewrite: bool,
}

impl<D: Disk> MarkFile<D> {
    /// Reads the mark; `files` lists the directory. Returns `None` if the file is missing or no
    /// slot is whole.
    pub fn read(disk: &mut D, files: &[(String, u64)]) -> io::Result<Option<SentMark>> {
        let length = mark_file_bytes(files);
        if length == 0 {
            return Ok(None);
        }
        let mut bytes = vec![0; length.min(MARK_FILE_BYTES) as usize];
        let file = disk.open(MARK_FILE)?;
        disk.read(&file, 0, &mut bytes)?;
        Ok(SentMark::newest(&bytes))
    }

    /// Opens the file for writing, after `read`. If nothing was read, a new mark is written.
    pub fn open(
        disk: &mut D,
        files: &[(String, u64)],
        mark: Option<SentMark>,
        salt: Salt,
    ) -> io::Result<MarkFile<D>> {
        let file = match disk.open(MARK_FILE) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(MARK_FILE)?,
            other => other?,
        };
        // Filling the file now reserves its space for good.
        let missing = mark_file_bytes(files).min(MARK_FILE_BYTES);
        disk.write(&file, missing, &vec![0; (MARK_FILE_BYTES - missing) as usize])?;
        let written = mark.unwrap_or(SentMark { generation: 0, sent: Sequence(0), salt });
        if mark.is_none() {
            disk.write(&file, written.offset(), &written.encode())?;
        }
        // The previous process may have been killed before it synced the mark.
        disk.sync(&file)?;
        disk.sync_directory()?;
        Ok(MarkFile {
            file,
            written,
            synced: written,
            syncing: None,
            is_failing: false,
            needs_rewrite: false,
        })
    }

    /// Notes that all records up to `sent` have been sent. After an error, nothing is written until
    /// the [`MarkSyncer`] retries, which only costs records that are sent twice.
    pub fn write(&mut self, disk: &mut D, sent: Sequence) -> io::Result<()> {
        if (sent > self.written.sent || self.needs_rewrite) && !self.is_failing {
            let kept = [self.synced, self.syncing.unwrap_or(self.synced)];
            let mark = self.written.following(sent, kept.map(|mark| mark.generation));
            let written = disk.write(&self.file, mark.offset(), &mark.encode());
            self.is_failing = written.is_err();
            written?;
            self.written = mark;
            self.needs_rewrite = false;
        }
        Ok(())
    }

    pub fn is_unsynced(&self) -> bool {
        self.written.generation != self.synced.generation
    }

    /// A sync begins: the slot it covers is not written until [`MarkFile::on_synced`].
    pub fn on_syncing(&mut self) {
        self.syncing = Some(self.written);
    }

    /// Records the end of a sync. If it failed (`is_done` is false), the mark must be written
    /// again.
    pub fn on_synced(&mut self, is_done: bool) {
        match self.syncing.take() {
            Some(mark) if is_done => self.synced = mark,
            _ => self.needs_rewrite = true,
        }
    }
}

/// Returns the length of the mark file in a directory listing, 0 if it is missing.
fn mark_file_bytes(files: &[(String, u64)]) -> u64 {
    files.iter().find(|(name, _)| name == MARK_FILE).map_or(0, |(_, length)| *length)
}
