//! The thread that does all I/O of `--hold-dir`, so that no event loop waits for a disk.
//!
//! Cores put records into one inbox, and the thread writes all that has gathered with one call. So the
//! records keep their order, and a disk that takes 200 ms for a write still takes thousands a second.
//!
//! A standby is answered when its record is written. The promoted source waits for its record too, but
//! only while the disk is quick: had its request reached the storage unrecorded, the process after a
//! `kill -9` would store the standby's samples beside it.
//!
//! A write that hangs can't report itself, and cores keep time only by the beat. So the thread sets a timer
//! before each write and clears it afterwards. A second thread wakes only if that timer runs out, marks the
//! disk as slow, and wakes the cores. On a healthy disk it never runs.

use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

use crate::base::limits::{
    BEAT, HOLD_INBOX_BYTES_MAX, HOLD_QUICK_WRITE, HOLD_SLOW_NAMED_AFTER, HOLD_WINDOW,
    HOLD_WRITE_DEADLINE, QUEUE_SLOW_FOR,
};
use crate::base::time::Millis;
use crate::election::group_state::GroupState;
use crate::journal::io::hold_dir::{HoldDir, HoldDirFault};
use crate::journal::record::{Record, RecordKind};
use crate::queue::io::disk::Disk;
use crate::runtime::clock::Clock;
use crate::runtime::waker::CoreWaker;
use crate::wire::remote_write::write_request::WriteRequest;

/// The cores' side of the thread.
#[derive(Debug)]
pub struct HoldDirWriter {
    /// Never locked during I/O.
    inbox: Mutex<Inbox>,
    has_work: Condvar,
    /// Changed under the lock, and read without it by waiting requests.
    is_slow: AtomicBool,
    timer: OwnedFd,
    clock: Clock,
}

pub struct WriterThread {
    pub writer: Arc<HoldDirWriter>,
    ended: Receiver<()>,
}

/// How long a request waits for its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteWait {
    /// Nobody waits, and the thread is not woken: the record goes with the next one, or within a beat.
    None,
    /// The request goes on without its record once the disk is slow.
    WhileQuick,
    /// The request is refused unless its record is written.
    UntilWritten,
}

/// Tells whether a record was written. The core that waits is woken when that is known.
#[derive(Clone, Debug, Default)]
pub struct WriteTicket(Arc<OnceLock<bool>>);

/// Faults since the last [`HoldDirWriter::take_report`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct FaultReport {
    pub fault: Option<HoldDirFault>,
    pub unwritten: u64,
}

/// A record that owns its bytes.
#[derive(Debug)]
pub struct QueuedRecord {
    /// Head and body are empty here.
    record: Record<'static>,
    head: Box<[u8]>,
    body: (Arc<Vec<u8>>, Range<usize>),
    group: Arc<GroupState>,
    wait: WriteWait,
    ticket: WriteTicket,
    core: Arc<CoreWaker>,
}

#[derive(Debug, Default)]
struct Inbox {
    records: Vec<QueuedRecord>,
    /// Memory of these records, and of those being written.
    bytes: usize,
    is_awaited: bool,
    is_asleep: bool,
    is_stopping: bool,
    has_ended: bool,
    /// Begin of the I/O that is under way.
    busy_since: Option<Millis>,
    /// Time spent in slow I/O since the disk was last quick.
    slow_spent: Millis,
    slow_until: Millis,
    /// Cores that have waited for a record.
    cores: Vec<Arc<CoreWaker>>,
    /// Unwritten records of [`QueuedRecord::is_acknowledged_early`], and when the last one was given up.
    early_records: usize,
    early_record_lost: Option<Millis>,
    report: FaultReport,
}

impl WriterThread {
    pub fn start<D>(dir: HoldDir<D>, clock: Clock) -> io::Result<WriterThread>
    where
        D: Disk<File: Send> + Send + 'static,
    {
        let writer = Arc::new(HoldDirWriter {
            inbox: Mutex::default(),
            has_work: Condvar::new(),
            is_slow: AtomicBool::new(false),
            timer: timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?,
            clock,
        });
        let (end, ended) = bounded(0);
        let (writing, watching) = (writer.clone(), writer.clone());
        thread::Builder::new().name("hold-dir".into()).spawn(move || {
            let _end: Sender<()> = end;
            writing.run(dir);
        })?;
        thread::Builder::new().name("hold-dir timer".into()).spawn(move || watching.watch())?;
        Ok(WriterThread { writer, ended })
    }

    /// Writes the rest and unlocks the folder. Returns false if the disk has not done that within `timeout`.
    pub fn stop(self, timeout: Millis) -> bool {
        self.writer.lock().is_stopping = true;
        self.writer.has_work.notify_one();
        // The thread sends nothing: its end closes the channel.
        self.ended.recv_timeout(timeout.into()) != Err(RecvTimeoutError::Timeout)
    }
}

impl HoldDirWriter {
    /// Hands a record to the thread. At the inbox's bound the ticket fails at once.
    pub fn submit(&self, queued: QueuedRecord) -> WriteTicket {
        let (ticket, mut inbox) = (queued.ticket.clone(), self.lock());
        inbox.early_records += usize::from(queued.is_acknowledged_early());
        // While the disk is quick, each body in the inbox belongs to a request that waits for it.
        if self.is_slow() && !inbox.has_room(queued.wait, self.clock.now()) {
            inbox.on_done(&queued, Err(HoldDirFault::Slow), self.clock.now());
            return ticket;
        }
        if queued.wait != WriteWait::None {
            inbox.is_awaited = true;
            add_core(&mut inbox.cores, &queued.core);
        }
        inbox.bytes += queued.bytes();
        inbox.records.push(queued);
        let wakes = inbox.is_awaited && std::mem::take(&mut inbox.is_asleep);
        drop(inbox);
        if wakes {
            self.has_work.notify_one();
        }
        ticket
    }

    pub fn is_slow(&self) -> bool {
        // Relaxed: a lone flag. The cores are woken after it is set.
        self.is_slow.load(Ordering::Relaxed)
    }

    /// Counts a record as unwritten whose request waits no longer. The thread still writes it.
    pub fn on_timeout(&self, ticket: &WriteTicket) {
        self.lock().settle(ticket, Err(HoldDirFault::Slow));
    }

    pub fn take_report(&self) -> FaultReport {
        let mut inbox = self.lock();
        if inbox.is_named_slow(self.clock.now()) {
            inbox.report.fault.get_or_insert(HoldDirFault::Slow);
        }
        std::mem::take(&mut inbox.report)
    }

    /// Returns whether the next process may miss held samples whose source has had its 204.
    pub fn lacks_acknowledged(&self) -> bool {
        let (inbox, now) = (self.lock(), self.clock.now());
        inbox.early_records > 0 && self.is_slow()
            || inbox.early_record_lost.is_some_and(|lost| now.since(lost) < HOLD_WINDOW)
    }

    fn run<D: Disk>(&self, mut dir: HoldDir<D>) {
        let (mut batch, mut next_beat) = (Vec::new(), Millis(0));
        while self.take_batch(&mut batch, next_beat) {
            if !batch.is_empty() {
                self.write_batch(&mut dir, &mut batch);
            }
            if self.clock.now() >= next_beat {
                if let (Err(fault), _) = self.timed(|| dir.on_beat()) {
                    self.lock().report.fault = Some(fault);
                }
                next_beat = self.clock.now().after(BEAT);
            }
        }
        self.lock().has_ended = true;
        self.set_timer(Millis(1));
    }

    /// Waits for a record that a request waits for, or until `due`. Returns false when the thread is to end.
    fn take_batch(&self, batch: &mut Vec<QueuedRecord>, due: Millis) -> bool {
        let mut inbox = self.lock();
        if !inbox.is_awaited && !inbox.is_stopping {
            inbox.is_asleep = true;
            let woken = self.has_work.wait_timeout(inbox, due.since(self.clock.now()).into());
            (inbox, _) = woken.unwrap_or_else(PoisonError::into_inner);
        }
        (inbox.is_asleep, inbox.is_awaited) = (false, false);
        std::mem::swap(&mut inbox.records, batch);
        !(inbox.is_stopping && batch.is_empty())
    }

    fn write_batch<D: Disk>(&self, dir: &mut HoldDir<D>, batch: &mut Vec<QueuedRecord>) {
        let mut records: Vec<_> = batch.iter().map(|it| (it.record(), &it.group)).collect();
        let (results, was_quick) = self.timed(|| dir.append_all(&mut records));
        let (mut cores, mut inbox, now) = (Vec::new(), self.lock(), self.clock.now());
        // Only a write proves that the disk is quick again: a beat mostly does no I/O.
        if was_quick && now >= inbox.slow_until && results.iter().any(Result::is_ok) {
            inbox.slow_spent = Millis(0);
            // Relaxed: see `is_slow`.
            self.is_slow.store(false, Ordering::Relaxed);
        }
        for (queued, result) in batch.iter().zip(results) {
            inbox.bytes -= queued.bytes();
            inbox.on_done(queued, result, now);
            if queued.wait != WriteWait::None {
                add_core(&mut cores, &queued.core);
            }
        }
        drop(inbox);
        cores.iter().for_each(|core| core.wake());
        batch.clear();
    }

    /// Runs `work` under the timer. Also returns whether it was quick.
    fn timed<T>(&self, work: impl FnOnce() -> T) -> (T, bool) {
        let began = self.clock.now();
        self.lock().busy_since = Some(began);
        self.set_timer(HOLD_QUICK_WRITE);
        let done = work();
        self.set_timer(Millis(0));
        let (mut inbox, now) = (self.lock(), self.clock.now());
        let took = now.since(began);
        if took >= HOLD_QUICK_WRITE {
            if inbox.is_named_slow(now) {
                inbox.report.fault.get_or_insert(HoldDirFault::Slow);
            }
            inbox.slow_spent = inbox.slow_spent.after(took);
            // A hiccup is forgotten in a moment, and a disk that stalls again and again stays slow.
            inbox.slow_until = inbox.slow_until.max(now.after(took.times(10).min(QUEUE_SLOW_FOR)));
            self.mark_slow(&inbox);
        }
        inbox.busy_since = None;
        (done, took < HOLD_QUICK_WRITE)
    }

    /// The timer's thread.
    fn watch(&self) {
        loop {
            // An interrupted read costs one look.
            let _ = rustix::io::read(&self.timer, &mut [0; 8]);
            let inbox = self.lock();
            if inbox.has_ended {
                return;
            }
            if inbox.busy_for(self.clock.now()) >= HOLD_QUICK_WRITE {
                self.mark_slow(&inbox);
            }
        }
    }

    fn mark_slow(&self, inbox: &Inbox) {
        // Relaxed: see `is_slow`.
        if !self.is_slow.swap(true, Ordering::Relaxed) {
            inbox.cores.iter().for_each(|core| core.wake());
        }
    }

    /// Zero clears the timer.
    fn set_timer(&self, after: Millis) {
        let time = Itimerspec {
            it_interval: Timespec::default(),
            it_value: Duration::from(after).try_into().unwrap_or_default(),
        };
        // Fails only for a bad descriptor or time.
        let _ = timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &time);
    }

    fn lock(&self) -> MutexGuard<'_, Inbox> {
        // A panic ends the process.
        self.inbox.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inbox {
    fn has_room(&self, wait: WriteWait, now: Millis) -> bool {
        match wait {
            // A standby keeps what is refused, so it leaves half to records that never come again.
            WriteWait::UntilWritten => {
                self.bytes < HOLD_INBOX_BYTES_MAX / 2 && self.busy_for(now) < HOLD_WRITE_DEADLINE
            }
            WriteWait::WhileQuick | WriteWait::None => self.bytes < HOLD_INBOX_BYTES_MAX,
        }
    }

    fn busy_for(&self, now: Millis) -> Millis {
        self.busy_since.map_or(Millis(0), |since| now.since(since))
    }

    fn is_named_slow(&self, now: Millis) -> bool {
        let busy = self.busy_for(now);
        busy >= HOLD_QUICK_WRITE && self.slow_spent.after(busy) >= HOLD_SLOW_NAMED_AFTER
    }

    fn on_done(&mut self, queued: &QueuedRecord, result: Result<(), HoldDirFault>, now: Millis) {
        if queued.is_acknowledged_early() {
            self.early_records -= 1;
            if result.is_err() {
                self.early_record_lost = Some(now);
            }
        }
        self.settle(&queued.ticket, result);
    }

    /// The first result of a ticket counts.
    fn settle(&mut self, ticket: &WriteTicket, result: Result<(), HoldDirFault>) {
        let is_first = ticket.0.set(result.is_ok()).is_ok();
        if let Err(fault) = result {
            self.report.unwritten += u64::from(is_first);
            self.report.fault = Some(fault);
        }
    }
}

impl WriteTicket {
    /// `None`: the thread has not come to the record yet.
    pub fn is_written(&self) -> Option<bool> {
        self.0.get().copied()
    }
}

impl QueuedRecord {
    /// Shares the body with `request`, whose record this must be. Without one, the body is copied.
    pub fn new(
        record: &Record<'_>,
        request: Option<&WriteRequest>,
        group: Arc<GroupState>,
        (wait, core): (WriteWait, &Arc<CoreWaker>),
    ) -> QueuedRecord {
        let Record { sequence, time, ref source, content } = *record;
        let body = match request.map(WriteRequest::bytes) {
            Some((bytes, whole)) => (bytes, whole.end - content.body.len()..whole.end),
            None => (Arc::new(content.body.to_vec()), 0..content.body.len()),
        };
        let (source, head) = (source.clone(), content.head.into());
        let record = Record { sequence, time, source, content: content.with_bytes(&[], &[]) };
        let (ticket, core) = (WriteTicket::default(), core.clone());
        QueuedRecord { record, head, body, group, wait, ticket, core }
    }

    fn record(&self) -> Record<'_> {
        let body = &self.body.0[self.body.1.clone()];
        Record { content: self.record.content.with_bytes(&self.head, body), ..self.record.clone() }
    }

    fn bytes(&self) -> usize {
        size_of::<QueuedRecord>() + self.head.len() + self.body.0.capacity()
    }

    /// Returns whether this is a held request whose source gets its 204 whatever the disk does.
    fn is_acknowledged_early(&self) -> bool {
        let kind = self.record.content.kind;
        self.wait == WriteWait::WhileQuick
            && matches!(kind, RecordKind::Held | RecordKind::HeldWithLabels)
    }
}

fn add_core(cores: &mut Vec<Arc<CoreWaker>>, core: &Arc<CoreWaker>) {
    if !cores.iter().any(|known| Arc::ptr_eq(known, core)) {
        cores.push(core.clone());
    }
}

#[cfg(test)]
#[path = "writer_tests.rs"]
mod tests;
