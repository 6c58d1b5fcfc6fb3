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
//!
//! Nothing here takes a lock. The atomics are lone numbers and flags, accessed relaxed: the inbox and the
//! tickets publish their own contents, and a thread is woken after a flag for it is set.

use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, Thread};
use std::time::Duration;

use arc_swap::ArcSwap;
use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded};
use crossbeam::queue::{ArrayQueue, SegQueue};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

use crate::base::limits::{
    HOLD_INBOX_BYTES_MAX, HOLD_QUICK_WRITE, HOLD_SLOW_NAMED_AFTER, HOLD_WINDOW,
    HOLD_WRITE_DEADLINE, QUEUE_SLOW_FOR, TICK_100MS,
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
    inbox: SegQueue<QueuedRecord>,
    /// Memory of these records, and of those being written.
    bytes: AtomicUsize,
    thread: OnceLock<Thread>,
    is_stopping: AtomicBool,
    has_ended: AtomicBool,
    is_slow: AtomicBool,
    /// Begin of the I/O that is under way. Like all times here it is in milliseconds, and 0 for none.
    busy_since: AtomicU64,
    /// Time spent in slow I/O since the disk was last quick.
    slow_spent: AtomicU64,
    slow_until: AtomicU64,
    /// Cores that have waited for a record.
    cores: ArcSwap<Vec<Arc<CoreWaker>>>,
    /// Unwritten records of [`QueuedRecord::is_acknowledged_early`], and when the last one was given up.
    early_records: AtomicUsize,
    early_record_lost: AtomicU64,
    /// The two parts of a [`FaultReport`].
    fault: ArrayQueue<HoldDirFault>,
    unwritten: AtomicU64,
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

impl WriterThread {
    pub fn start<D>(dir: HoldDir<D>, clock: Clock) -> io::Result<WriterThread>
    where
        D: Disk<File: Send> + Send + 'static,
    {
        let writer = Arc::new(HoldDirWriter {
            inbox: SegQueue::new(),
            bytes: AtomicUsize::new(0),
            thread: OnceLock::new(),
            is_stopping: AtomicBool::new(false),
            has_ended: AtomicBool::new(false),
            is_slow: AtomicBool::new(false),
            busy_since: AtomicU64::new(0),
            slow_spent: AtomicU64::new(0),
            slow_until: AtomicU64::new(0),
            cores: ArcSwap::default(),
            early_records: AtomicUsize::new(0),
            early_record_lost: AtomicU64::new(0),
            fault: ArrayQueue::new(1),
            unwritten: AtomicU64::new(0),
            timer: timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?,
            clock,
        });
        let (end, ended) = bounded(0);
        let (writing, watching) = (writer.clone(), writer.clone());
        let started = thread::Builder::new().name("hold-dir".into()).spawn(move || {
            let _end: Sender<()> = end;
            writing.run(dir);
        })?;
        writer.thread.get_or_init(|| started.thread().clone());
        thread::Builder::new().name("hold-dir timer".into()).spawn(move || watching.watch())?;
        Ok(WriterThread { writer, ended })
    }

    /// Writes the rest and unlocks the folder. Returns false if the disk has not done that within `timeout`.
    pub fn stop(self, timeout: Millis) -> bool {
        // Release: the thread that sees the flag finds all records in the inbox.
        self.writer.is_stopping.store(true, Ordering::Release);
        self.writer.wake();
        // The thread sends nothing: its end closes the channel.
        self.ended.recv_timeout(timeout.into()) != Err(RecvTimeoutError::Timeout)
    }
}

impl HoldDirWriter {
    /// Hands a record to the thread. At the inbox's bound the ticket fails at once.
    pub fn submit(&self, queued: QueuedRecord) -> WriteTicket {
        let (ticket, wait) = (queued.ticket.clone(), queued.wait);
        self.early_records.fetch_add(queued.is_acknowledged_early().into(), Ordering::Relaxed);
        // While the disk is quick, each body in the inbox belongs to a request that waits for it.
        if self.is_slow() && !self.has_room(wait) {
            self.on_done(&queued, Err(HoldDirFault::Slow));
            return ticket;
        }
        if wait != WriteWait::None && !has_core(&self.cores.load(), &queued.core) {
            self.cores.rcu(|cores| [&cores[..], std::slice::from_ref(&queued.core)].concat());
        }
        self.bytes.fetch_add(queued.bytes(), Ordering::Relaxed);
        self.inbox.push(queued);
        if wait != WriteWait::None {
            self.wake();
        }
        ticket
    }

    pub fn is_slow(&self) -> bool {
        self.is_slow.load(Ordering::Relaxed)
    }

    /// Counts a record as unwritten whose request waits no longer. The thread still writes it.
    pub fn on_timeout(&self, ticket: &WriteTicket) {
        self.settle(ticket, Err(HoldDirFault::Slow));
    }

    pub fn take_report(&self) -> FaultReport {
        let fault = self.fault.pop().or_else(|| self.is_named_slow().then_some(HoldDirFault::Slow));
        FaultReport { fault, unwritten: self.unwritten.swap(0, Ordering::Relaxed) }
    }

    /// Returns whether the next process may miss held samples whose source has had its 204.
    pub fn lacks_acknowledged(&self) -> bool {
        // Acquire: a record that is counted no more has left the time of its loss.
        self.early_records.load(Ordering::Acquire) > 0 && self.is_slow()
            || self.time_since(&self.early_record_lost).is_some_and(|it| it < HOLD_WINDOW)
    }

    fn wake(&self) {
        self.thread.get().into_iter().for_each(Thread::unpark);
    }

    fn run<D: Disk>(&self, mut dir: HoldDir<D>) {
        let (mut batch, mut next_tick) = (Vec::new(), Millis(0));
        while self.take_batch(&mut batch, next_tick) {
            if !batch.is_empty() {
                self.write_batch(&mut dir, &mut batch);
            }
            if self.clock.now() >= next_tick {
                if let (Err(fault), _) = self.timed(|| dir.on_tick_100ms()) {
                    self.fault.force_push(fault);
                }
                next_tick = self.clock.now().after(TICK_100MS);
            }
        }
        self.has_ended.store(true, Ordering::Relaxed);
        self.set_timer(Millis(1));
    }

    /// Waits for a record that a request waits for, or until `due`. Returns false when the thread is to end.
    fn take_batch(&self, batch: &mut Vec<QueuedRecord>, due: Millis) -> bool {
        // Acquire: see `WriterThread::stop`.
        let is_stopping = self.is_stopping.load(Ordering::Acquire);
        if !is_stopping && self.inbox.is_empty() {
            thread::park_timeout(due.since(self.clock.now()).into());
        }
        batch.extend(std::iter::from_fn(|| self.inbox.pop()).take(self.inbox.len()));
        !(is_stopping && batch.is_empty())
    }

    fn write_batch<D: Disk>(&self, dir: &mut HoldDir<D>, batch: &mut Vec<QueuedRecord>) {
        let mut records: Vec<_> = batch.iter().map(|it| (it.record(), &it.group)).collect();
        let (results, was_quick) = self.timed(|| dir.append_all(&mut records));
        // Only a write proves that the disk is quick again: a beat mostly does no I/O.
        let is_over = self.clock.now().0 >= self.slow_until.load(Ordering::Relaxed);
        if was_quick && is_over && results.iter().any(Result::is_ok) {
            self.slow_spent.store(0, Ordering::Relaxed);
            self.is_slow.store(false, Ordering::Relaxed);
        }
        let mut cores = Vec::new();
        for (queued, result) in batch.iter().zip(results) {
            self.bytes.fetch_sub(queued.bytes(), Ordering::Relaxed);
            self.on_done(queued, result);
            if queued.wait != WriteWait::None && !has_core(&cores, &queued.core) {
                cores.push(queued.core.clone());
            }
        }
        cores.iter().for_each(|core| core.wake());
        batch.clear();
    }

    /// Runs `work` under the timer. Also returns whether it was quick.
    fn timed<T>(&self, work: impl FnOnce() -> T) -> (T, bool) {
        self.busy_since.store(self.clock.now().0, Ordering::Relaxed);
        self.set_timer(HOLD_QUICK_WRITE);
        let done = work();
        self.set_timer(Millis(0));
        let took = self.busy_for();
        if self.is_named_slow() {
            // Any other fault says more.
            let _ = self.fault.push(HoldDirFault::Slow);
        }
        self.busy_since.store(0, Ordering::Relaxed);
        if took >= HOLD_QUICK_WRITE {
            self.slow_spent.fetch_add(took.0, Ordering::Relaxed);
            // A hiccup is forgotten in a moment, and a disk that stalls again and again stays slow.
            let until = self.clock.now().after(took.times(10).min(QUEUE_SLOW_FOR));
            self.slow_until.fetch_max(until.0, Ordering::Relaxed);
            self.mark_slow();
        }
        (done, took < HOLD_QUICK_WRITE)
    }

    /// The timer's thread.
    fn watch(&self) {
        loop {
            // An interrupted read costs one look.
            let _ = rustix::io::read(&self.timer, &mut [0; 8]);
            if self.has_ended.load(Ordering::Relaxed) {
                return;
            }
            if self.busy_for() >= HOLD_QUICK_WRITE {
                self.mark_slow();
            }
        }
    }

    fn mark_slow(&self) {
        if !self.is_slow.swap(true, Ordering::Relaxed) {
            self.cores.load().iter().for_each(|core| core.wake());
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

    fn has_room(&self, wait: WriteWait) -> bool {
        let bytes = self.bytes.load(Ordering::Relaxed);
        match wait {
            // A standby keeps what is refused, so it leaves half to records that never come again.
            WriteWait::UntilWritten => {
                bytes < HOLD_INBOX_BYTES_MAX / 2 && self.busy_for() < HOLD_WRITE_DEADLINE
            }
            WriteWait::WhileQuick | WriteWait::None => bytes < HOLD_INBOX_BYTES_MAX,
        }
    }

    fn time_since(&self, time: &AtomicU64) -> Option<Millis> {
        // The clock is read first. A thread that is held up in between must not take a short write for a long one.
        let (now, time) = (self.clock.now(), time.load(Ordering::Relaxed));
        (time > 0).then(|| now.since(Millis(time)))
    }

    fn busy_for(&self) -> Millis {
        self.time_since(&self.busy_since).unwrap_or_default()
    }

    fn is_named_slow(&self) -> bool {
        let (spent, busy) = (Millis(self.slow_spent.load(Ordering::Relaxed)), self.busy_for());
        busy >= HOLD_QUICK_WRITE && spent.after(busy) >= HOLD_SLOW_NAMED_AFTER
    }

    fn on_done(&self, queued: &QueuedRecord, result: Result<(), HoldDirFault>) {
        if queued.is_acknowledged_early() {
            if result.is_err() {
                self.early_record_lost.store(self.clock.now().0, Ordering::Relaxed);
            }
            // Release: see `lacks_acknowledged`.
            self.early_records.fetch_sub(1, Ordering::Release);
        }
        self.settle(&queued.ticket, result);
    }

    /// The first result of a ticket counts.
    fn settle(&self, ticket: &WriteTicket, result: Result<(), HoldDirFault>) {
        let is_written = result.is_ok();
        // Before the ticket is set: the request that sees it reports the fault.
        result.err().into_iter().for_each(|fault| _ = self.fault.force_push(fault));
        ticket.0.get_or_init(|| {
            self.unwritten.fetch_add(u64::from(!is_written), Ordering::Relaxed);
            is_written
        });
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

fn has_core(cores: &[Arc<CoreWaker>], core: &Arc<CoreWaker>) -> bool {
    cores.iter().any(|known| Arc::ptr_eq(known, core))
}

#[cfg(test)]
#[path = "writer_tests.rs"]
mod tests;
