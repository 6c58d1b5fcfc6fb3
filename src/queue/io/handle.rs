//! The handle through which requests enter a queue, and the queue's thread.
//!
//! A core stores a request itself if that needs only one write to the page cache, because a round
//! trip to the thread costs several times as much. The thread does everything else: a sync takes
//! milliseconds, a full disk seconds, and requests batch up meanwhile.
//!
//! No core waits for a lock: if the queue is in use or the inbox is not empty, the request goes to
//! the inbox. So a slow disk delays the thread, and only occasionally a core, for one write. A
//! hanging disk blocks whichever writes first, usually the thread.
//!
//! [`QueueEngine`] is the work that both do under the lock.
//!
//! # Limits
//!
//! A slow disk blocks an event loop for one write every 10 s.

use std::fmt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, Sender, bounded};

use crate::base::limits::{
    QUEUE_BATCH_BYTES_MAX, QUEUE_BATCH_RECORDS_MAX, QUEUE_FRESH_IN_FLIGHT_MAX,
    QUEUE_INBOX_BYTES_MAX, QUEUE_INBOX_MAX, QUEUE_READS_PER_TURN,
};
use crate::base::source_key::SourceKey;
use crate::base::time::Millis;
use crate::queue::format::{Salt, Sequence};
use crate::queue::io::aside_files::{AsideFiles, AsideThread};
use crate::queue::io::disk::{Disk, DiskSpeed, LockedDir};
use crate::queue::io::disk_queue::DiskQueue;
use crate::queue::io::inbox::{
    Append, AppendError, AppendOutcome, AppendTicket, Inbox, OutcomeSender, PutError, QueueMessage,
    send_outcomes,
};
use crate::queue::io::notice::QueueNotice;
use crate::queue::io::progress::{QueueDepth, Shared, SharedProgress};
use crate::queue::io::reader::{QueuedRequest, ReadResult};
use crate::queue::io::recovery::OpenError;
use crate::queue::set_aside::AsideRecord;
use crate::queue::settings::StoreSettings;
use crate::runtime::deadlines::{BusyOrIdleWait, DeadlineSlot, Elapsed};
use crate::runtime::metrics::{Counter, Counters};
use crate::runtime::pending_replies::PendingReplies;
use crate::wire::http::reply::Refusal;

/// Longest sleep of the thread, and so the longest wait until a failed disk is tried again.
const SLEEP_MAX: Duration = Duration::from_millis(500);

/// Handle to a queue, for cores and the sender. Cheap to clone, and never waits for a sync.
#[derive(Clone, Debug)]
pub struct QueueHandle {
    inbox: Arc<Inbox<QueueMessage>>,
    /// `None` once the queue is closed.
    engine: Shared<Option<QueueEngine<LockedDir>>>,
    progress: SharedProgress<LockedDir>,
    /// Held by a core while it stores a request or writes the mark. The thread locks `progress`
    /// only under the engine's lock, so a core that holds both never waits for `progress`.
    core_access_lock: Arc<Mutex<()>>,
    /// The queue's size and backlog, readable without a lock.
    depth: Arc<QueueDepth>,
    pub speed: Arc<DiskSpeed>,
    wake_sender: WakeCallback,
    /// Carries `highlander ctl skip` requests to the queue's sender.
    skips: Sender<SkipRequest>,
    is_dir_removed: Arc<AtomicBool>,
}

/// An operator's request to drop records that the endpoint does not accept.
#[derive(Debug)]
pub struct SkipRequest {
    /// Name or key of the source, as the status shows it.
    pub source: Option<String>,
    pub scope: SkipScope,
    /// Nothing is dropped after this time.
    pub due: Millis,
    /// Receives a description of what was dropped, or the reason why nothing was.
    pub reply: Sender<Result<String, String>>,
}

/// Whether `highlander ctl skip` drops only the first failing request, or all of a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkipScope {
    First,
    /// All requests of a source that is set aside.
    All,
}

/// Timeout of a skip request. The sender polls for them at least once a second.
const SKIP_TIMEOUT: Millis = Millis(2_000);

/// Wakes the queue's sender.
#[derive(Clone)]
struct WakeCallback(Arc<dyn Fn() + Send + Sync>);

impl fmt::Debug for WakeCallback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WakeCallback")
    }
}

impl QueueHandle {
    /// Returns whether somebody has removed or emptied the queue's directory.
    pub fn is_dir_removed(&self) -> bool {
        // Relaxed: the flag guards no other data.
        self.is_dir_removed.load(Ordering::Relaxed)
    }

    /// Stores a request at once if that needs only a write to the page cache and no earlier request
    /// is pending. Returns `None` if the caller must use [`QueueHandle::append`]. If a record is
    /// then ready to send, calls `sends`, and wakes the sender if that returns `false`.
    pub fn append_now(
        &self,
        append: &Append,
        sends: impl FnOnce() -> bool,
    ) -> Option<AppendOutcome> {
        let QuickAppend { outcome, wakes_sender, wakes_thread } = {
            let _one_core = self.core_access_lock.try_lock().ok()?;
            let mut engine = self.engine.try_lock()?;
            let engine = engine.as_mut()?;
            if !self.apply_stored_everywhere(engine) {
                return None;
            }
            engine.append_now(append)?
        };
        if wakes_thread {
            self.inbox.nudge();
        }
        if wakes_sender && !sends() {
            (self.wake_sender.0)();
        }
        Some(outcome)
    }

    /// Applies the `StoredEverywhere` messages at the start of the inbox. Returns whether the inbox
    /// is now empty.
    fn apply_stored_everywhere(&self, engine: &mut QueueEngine<LockedDir>) -> bool {
        self.inbox.take_leading(|message| match message {
            QueueMessage::StoredEverywhere(source, hash) => {
                engine.queue.on_stored_everywhere(*source, *hash);
                true
            }
            QueueMessage::Append(..) | QueueMessage::Sent(_) => false,
        })
    }

    /// Hands a request to the thread, which sends the outcome to `ticket`. After an error, no
    /// outcome comes.
    pub fn append(&self, append: Append, ticket: AppendTicket) -> Result<(), Refusal> {
        // Bound the pending bytes: a request that timed out still takes memory, and its source
        // retries it.
        let bytes = append.request.bytes_allocated() as u64;
        if self.depth.incoming() > QUEUE_INBOX_BYTES_MAX {
            return Err(Refusal::QueueBusy);
        }
        self.depth.on_incoming(bytes);
        self.inbox.put(QueueMessage::Append(append, ticket)).map_err(|error| {
            self.depth.release_incoming(bytes);
            match error {
                PutError::Full => Refusal::QueueBusy,
                PutError::Ended => Refusal::QueueFailed,
            }
        })
    }

    /// Stops deduplicating a body that all endpoints have, see [`Append::hash`]. If it arrives
    /// again, it is stored again.
    pub fn stored_everywhere(&self, source: SourceKey, hash: u128) {
        // No wake-up: only the next append needs this. If the inbox is full, the body is remembered
        // until it is evicted.
        let _ = self.inbox.put_silently(QueueMessage::StoredEverywhere(source, hash));
    }

    /// Reports that a record was sent, or rejected for good: once for each, in any order.
    ///
    /// Returns the record up to which all have been sent. Unless the disk has failed, the mark
    /// covers it, so these records are not resent after `kill -9`. On a slow disk, the thread
    /// writes the mark and then wakes the sender.
    pub fn sent(&self, sequence: Sequence) -> Sequence {
        let now = self.speed.now();
        let core_access_lock =
            self.core_access_lock.try_lock().ok().filter(|_| !self.speed.is_slow(now));
        let progress = core_access_lock.as_ref().and_then(|_| self.progress.try_lock());
        // The records in flight bound these messages.
        if progress.is_none() && self.inbox.put_beyond_bound(QueueMessage::Sent(sequence)).is_ok() {
            return self.depth.sent();
        }
        // This blocks only while the queue is being closed.
        let mut progress = progress.unwrap_or_else(|| self.progress.lock());
        let is_room_wanted = self.speed.measure(now, || progress.on_sent(sequence));
        let sent = self.depth.publish(&progress);
        drop((progress, core_access_lock));
        if is_room_wanted {
            self.inbox.nudge();
        }
        sent
    }

    /// Asks the sender to drop a request, and blocks until it replies. Must not be called on a
    /// core.
    pub fn skip(
        &self,
        source: Option<String>,
        scope: SkipScope,
        now: Millis,
    ) -> Result<String, String> {
        let (reply, replied) = bounded(1);
        let request = SkipRequest { source, scope, due: now.after(SKIP_TIMEOUT), reply };
        self.skips.try_send(request).map_err(|_| "another skip is under way".to_owned())?;
        let replied = replied.recv_timeout(SKIP_TIMEOUT.times(2).into());
        replied.unwrap_or_else(|_| {
            Err("the queue's thread does not respond: see the status".to_owned())
        })
    }

    pub fn depth(&self) -> &QueueDepth {
        &self.depth
    }
}

/// Queue with a running thread.
#[derive(Debug)]
pub struct RunningQueue {
    pub queue: QueueHandle,
    /// The channels from which the sender takes records and notices.
    pub outputs: EngineOutputs,
    pub(super) settings: StoreSettings,
    /// Records that an earlier process has set aside.
    pub(super) found_aside: Vec<AsideRecord>,
    pub(super) aside_thread: AsideThread,
    /// Receives the requests of `highlander ctl skip`, for the sender.
    pub(super) skips: Receiver<SkipRequest>,
    thread: JoinHandle<()>,
}

impl RunningQueue {
    /// Opens the queue in the directory `path` and starts its thread. `wake` is called when
    /// there is something to send. Fails if another process uses the directory, the disk fails, or
    /// a newer version has written there.
    pub fn start(
        path: &Path,
        settings: StoreSettings,
        salt: Salt,
        wake: Arc<dyn Fn() + Send + Sync>,
    ) -> Result<RunningQueue, OpenError> {
        let dir = LockedDir::open(path)?;
        let queue = DiskQueue::open(dir.clone(), settings, salt)?;
        let mut aside_files = AsideFiles::new(dir.clone(), settings.sync);
        let found_aside = aside_files.list()?;
        let aside_thread = AsideThread::start(aside_files)?;
        let (inbox, progress) = (Arc::new(Inbox::new(QUEUE_INBOX_MAX)), queue.progress().clone());
        let (engine, outputs) = QueueEngine::new(queue, settings);
        let (depth, speed) = (engine.depth.clone(), engine.speed.clone());
        let engine = Shared::new(Some(engine));
        depth.set_aside(found_aside.len() as u64, found_aside.iter().map(|it| it.file_bytes).sum());
        let (wake_sender, (skip, skips)) = (WakeCallback(wake), bounded(1));
        let queue = QueueHandle {
            inbox,
            engine,
            progress,
            core_access_lock: Arc::default(),
            depth,
            speed,
            wake_sender,
            skips: skip,
            is_dir_removed: Arc::default(),
        };
        let own = QueueThread(queue.clone());
        let thread = thread::Builder::new().name("queue".into()).spawn(move || own.run(&dir))?;
        Ok(RunningQueue { queue, outputs, settings, found_aside, aside_thread, skips, thread })
    }

    /// Stores the pending requests, syncs, and ends the thread.
    pub fn stop(self) {
        self.aside_thread.stop();
        self.queue.inbox.end();
        let _ = self.thread.join();
    }
}

/// The background thread of a queue, which does the slow disk work: batches, syncs and reads.
struct QueueThread(QueueHandle);

impl QueueThread {
    fn run(self, dir: &LockedDir) {
        let (mut has_more, mut checked_at) = (true, Instant::now());
        loop {
            if checked_at.elapsed() >= SLEEP_MAX {
                checked_at = Instant::now();
                // Relaxed: the flag guards no other data.
                self.0.is_dir_removed.store(dir.is_removed(), Ordering::Relaxed);
            }
            if !has_more {
                self.0.inbox.wait(self.until_due());
            }
            let mut engine = self.0.engine.lock();
            let done = engine.as_mut().map(|engine| engine.do_due_work(&self.0.inbox));
            drop(engine);
            let Some(done) = done else { return };
            if done.read > 0 || done.is_mark_written {
                (self.0.wake_sender.0)();
            }
            if done.is_inbox_finished {
                return self.close();
            }
            has_more = done.read >= QUEUE_READS_PER_TURN;
        }
    }

    /// Returns how long the thread may sleep. A core that makes work due earlier wakes the thread.
    fn until_due(&self) -> Duration {
        let engine = self.0.engine.lock();
        let due =
            engine.as_ref().and_then(|engine| engine.due().map(|due| due.since(engine.now())));
        due.map_or(SLEEP_MAX, |span| Duration::from(span).min(SLEEP_MAX))
    }

    /// Syncs and closes the queue, and unlocks its directory. Remaining handles find it closed.
    fn close(&self) {
        let engine = self.0.engine.lock().take();
        engine.into_iter().for_each(|mut engine| engine.queue.close(engine.speed.now()));
    }
}

impl Drop for QueueThread {
    fn drop(&mut self) {
        self.0.inbox.end();
    }
}

/// Requests of one core that are on their way into queues.
pub struct PendingAppends {
    outcome_sender: Arc<OutcomeSender>,
    outcomes: Receiver<(u64, AppendOutcome)>,
    pending: PendingReplies<AppendOutcome>,
}

impl PendingAppends {
    /// After each call of `wake`, [`PendingAppends::on_wake`] has to be called.
    pub fn new(wake: Box<dyn Fn() + Send + Sync>) -> PendingAppends {
        let (outcome_sender, outcomes) = OutcomeSender::new(wake);
        PendingAppends { outcome_sender, outcomes, pending: PendingReplies::new() }
    }

    /// Stores a request, and waits until `due` for it to be as durable as the `sync` setting
    /// requires. After an error the source must retry, although the request may have been stored.
    pub async fn append(
        &self,
        queue: &QueueHandle,
        append: Append,
        slot: &DeadlineSlot,
        due: Millis,
        counters: &Counters,
    ) -> Result<(), Refusal> {
        let bytes = append.request.body().len();
        let reply = self.pending.open();
        let ticket = AppendTicket { id: reply.number, outcomes: self.outcome_sender.clone() };
        let outcome = match queue.append(append, ticket) {
            Ok(()) => {
                let outcome = slot.within(due, BusyOrIdleWait::Busy, reply.received()).await;
                outcome.map_err(|Elapsed| Refusal::QueueBusy)
            }
            Err(refusal) => Err(refusal),
        };
        count_outcome(outcome, bytes, counters)
    }

    /// Stores a request at once if that needs no waiting, see [`QueueHandle::append_now`].
    pub fn append_now(
        queue: &QueueHandle,
        append: &Append,
        sends: impl FnOnce() -> bool,
        counters: &Counters,
    ) -> Option<Result<(), Refusal>> {
        let outcome = queue.append_now(append, sends)?;
        Some(count_outcome(Ok(outcome), append.request.body().len(), counters))
    }

    /// Hands new outcomes to the requests that wait for them.
    pub fn on_wake(&self) {
        for (id, outcome) in self.outcomes.try_iter() {
            // The request may have stopped waiting.
            let _ = self.pending.deliver(id, outcome);
        }
    }
}

/// Counts an outcome, and turns it into the answer for the source.
fn count_outcome(
    outcome: Result<AppendOutcome, Refusal>,
    bytes: usize,
    counters: &Counters,
) -> Result<(), Refusal> {
    let done = outcome.and_then(|outcome| match outcome {
        AppendOutcome::Stored(_) => {
            counters.add(Counter::QueueStored, 1);
            counters.add(Counter::QueueStoredBytes, bytes as u64);
            Ok(())
        }
        AppendOutcome::AlreadyStored(_) => {
            counters.add(Counter::QueueDuplicates, 1);
            Ok(())
        }
        AppendOutcome::Refused(AppendError::Full) => Err(Refusal::QueueFull),
        AppendOutcome::Refused(AppendError::DiskFull | AppendError::DiskFailed) => {
            Err(Refusal::QueueFailed)
        }
        AppendOutcome::Refused(AppendError::TooLong) => Err(Refusal::QueueTooSmall),
    });
    if done.is_err() {
        counters.add(Counter::QueueRefused, 1);
    }
    done
}

/// Disk queue with the channels to its sender, for whoever holds its lock.
#[derive(Debug)]
pub struct QueueEngine<D: Disk> {
    queue: DiskQueue<D>,
    requests: Sender<QueuedRequest>,
    fresh_requests: Sender<QueuedRequest>,
    notices: Sender<QueueNotice>,
    /// The source of the last record that this process has stored.
    newest_source: Option<SourceKey>,
    depth: Arc<QueueDepth>,
    speed: Arc<DiskSpeed>,
}

/// Receiving ends of the engine's channels, for the sender.
#[derive(Clone, Debug)]
pub struct EngineOutputs {
    /// Records to send, in order, at most `in_flight_max` at a time.
    pub requests: Receiver<QueuedRequest>,
    /// Records that may overtake a backlog. They don't appear in `requests` too, except after a
    /// restart.
    pub fresh: Receiver<QueuedRequest>,
    pub notices: Receiver<QueueNotice>,
}

/// The result of one call of `QueueEngine::do_due_work`.
#[derive(Debug)]
pub struct WorkDone {
    /// The inbox has ended and is empty.
    pub is_inbox_finished: bool,
    /// Number of records that were handed to the sender, or skipped as already handed out.
    pub read: usize,
    /// The send position was persisted on the sender's behalf, so the sender must be woken.
    is_mark_written: bool,
}

/// The result of storing a request directly on a core, without the queue's thread.
#[derive(Debug)]
pub struct QuickAppend {
    pub outcome: AppendOutcome,
    /// There is something new to send.
    pub wakes_sender: bool,
    /// The thread must be woken: a sync is due earlier than before, or a record has to be read from
    /// disk.
    pub wakes_thread: bool,
}

impl<D: Disk + Clone> QueueEngine<D> {
    pub fn new(queue: DiskQueue<D>, settings: StoreSettings) -> (QueueEngine<D>, EngineOutputs) {
        // The queue hands out no more than fits, so sending never blocks.
        let (requests_out, requests) = bounded(settings.in_flight_max.max(1));
        let (fresh_out, fresh) = bounded(QUEUE_FRESH_IN_FLIGHT_MAX);
        let (notices_out, notices) = bounded(QUEUE_INBOX_MAX);
        let depth = Arc::new(QueueDepth::default());
        let speed = Arc::new(DiskSpeed::start());
        let engine = QueueEngine {
            queue,
            requests: requests_out,
            fresh_requests: fresh_out,
            notices: notices_out,
            newest_source: None,
            depth,
            speed,
        };
        // Readers of the depth must not see an empty queue before the thread has run once.
        engine.publish_depth();
        (engine, EngineOutputs { requests, fresh, notices })
    }

    pub fn now(&self) -> Millis {
        self.speed.now()
    }

    /// Returns when [`QueueEngine::do_due_work`] has something to do.
    pub fn due(&self) -> Option<Millis> {
        self.queue.due()
    }

    /// Stores a batch from the inbox, does what is due, and hands records to the sender.
    pub fn do_due_work(&mut self, inbox: &Inbox<QueueMessage>) -> WorkDone {
        self.queue.set_aside_bytes(self.depth.aside_bytes());
        let (is_inbox_finished, is_mark_written) = self.store_batch(inbox);
        let now = self.now();
        self.queue.do_due_work(now);
        let count = if is_inbox_finished { 0 } else { self.hand_out(now) };
        self.send_notices();
        self.publish_depth();
        WorkDone { is_inbox_finished, read: count, is_mark_written }
    }

    /// Stores one request at once if that needs only a write to the page cache and the disk has not
    /// been slow recently. Returns `None` if the thread has to store it.
    pub fn append_now(&mut self, append: &Append) -> Option<QuickAppend> {
        let now = self.now();
        if self.speed.is_slow(now) {
            return None;
        }
        self.queue.set_aside_bytes(self.depth.aside_bytes());
        let (due, is_all_read) = (self.queue.due(), self.queue.is_all_read());
        let queue = &mut self.queue;
        let outcome = self.speed.measure(now, || queue.append_quickly(append, now))?;
        self.note_sources(std::slice::from_ref(append), &[outcome]);
        let mut count = self.hand_out_fresh();
        // Behind a backlog, the thread reads the record when its turn comes.
        if is_all_read {
            count += self.hand_out_from(usize::MAX, DiskQueue::read_from_memory);
        }
        self.send_notices();
        self.publish_depth();
        let is_due_earlier =
            self.queue.due().is_some_and(|now| due.is_none_or(|before| now < before));
        // Records that did not fit in memory have to be read from disk.
        let is_left = is_all_read && !self.queue.is_all_read();
        Some(QuickAppend {
            outcome,
            wakes_sender: count > 0,
            wakes_thread: is_due_earlier || is_left,
        })
    }

    /// Stores one batch from the inbox. Returns whether the inbox has ended, and whether the mark
    /// was written.
    fn store_batch(&mut self, inbox: &Inbox<QueueMessage>) -> (bool, bool) {
        let (mut batch, mut tickets) = (Vec::new(), Vec::new());
        let (mut bytes, mut sent) = (0, Vec::new());
        let queue = &mut self.queue;
        let is_inbox_finished = inbox.take_while(|message| {
            match message {
                QueueMessage::Append(append, ticket) => {
                    bytes += append.request.bytes_allocated();
                    batch.push(append);
                    tickets.push(ticket);
                }
                // This refers to a body of an earlier batch, so it can be applied before this
                // batch.
                QueueMessage::StoredEverywhere(source, hash) => {
                    queue.on_stored_everywhere(source, hash)
                }
                QueueMessage::Sent(sequence) => sent.push(sequence),
            }
            batch.len() < QUEUE_BATCH_RECORDS_MAX && bytes < QUEUE_BATCH_BYTES_MAX
        });
        let is_mark_written = !sent.is_empty();
        for sequence in sent {
            // The records handed out below use the new room, if any.
            let _ = self.queue.progress().lock().on_sent(sequence);
        }
        if !batch.is_empty() {
            let outcomes = self.queue.append(&batch, self.now());
            self.note_sources(&batch, &outcomes);
            self.depth.release_incoming(bytes as u64);
            // Publish before replying, so that a core with an outcome sees a depth that includes
            // its record.
            self.publish_depth();
            // The core must be the last to hold the request, so that it can reuse the memory.
            drop(batch);
            send_outcomes(&tickets, outcomes);
        }
        (is_inbox_finished, is_mark_written)
    }

    /// Publishes the record at which the source last changed, for `has_other_sources_after`.
    fn note_sources(&mut self, appends: &[Append], outcomes: &[AppendOutcome]) {
        for (append, outcome) in appends.iter().zip(outcomes) {
            if let AppendOutcome::Stored(sequence) = outcome
                && self.newest_source.replace(append.source) != Some(append.source)
            {
                self.depth.set_one_source_from(*sequence);
            }
        }
    }

    /// Hands records to the sender, and returns how many were looked at.
    fn hand_out(&mut self, now: Millis) -> usize {
        self.hand_out_fresh()
            + self.hand_out_from(QUEUE_READS_PER_TURN, |queue| queue.read_next(now))
    }

    /// Passes up to `reads_max` records from `read` to the sender. Returns how many were read.
    fn hand_out_from(
        &mut self,
        reads_max: usize,
        read: impl Fn(&mut DiskQueue<D>) -> ReadResult,
    ) -> usize {
        let mut count = 0;
        while count < reads_max && !self.is_full() {
            match read(&mut self.queue) {
                ReadResult::Request(queued) => drop(self.requests.try_send(queued)),
                ReadResult::Skipped => {}
                ReadResult::Nothing => break,
            }
            count += 1;
        }
        count
    }

    /// Passes the new records that may overtake the backlog to the sender. Returns their number.
    fn hand_out_fresh(&mut self) -> usize {
        let mut count = 0;
        // If the sender has ended, the records are sent after the restart.
        while let Some(queued) = self.queue.next_fresh() {
            let _ = self.fresh_requests.try_send(queued);
            count += 1;
        }
        count
    }

    /// Returns whether the sender's channel is full. If so, the sender wakes the thread once there
    /// is room, unless the channel holds dropped records, which the sender removes next.
    fn is_full(&self) -> bool {
        let is_full = self.requests.is_full();
        if is_full {
            let _ = self.queue.progress().lock().has_room();
        }
        is_full
    }

    fn send_notices(&mut self) {
        for notice in self.queue.take_notices() {
            // If the channel is full, nobody is reading the notices, so this one is dropped.
            let _ = self.notices.try_send(notice);
        }
    }

    /// Updates the queue's size and send position that other threads read.
    fn publish_depth(&self) {
        self.depth.set_bytes(self.queue.bytes());
        self.depth.publish(&self.queue.progress().lock());
    }
}
