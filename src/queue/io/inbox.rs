//! Messages to the thread of a queue, and the outcomes that go back to the cores.
//!
//! [`Inbox`] is not a channel: channels spin before they sleep. For a thread that has work every few
//! hundred microseconds, that costs more than the work.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
use std::sync::{Arc, OnceLock};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, Sender, unbounded};
use crossbeam::queue::SegQueue;

use crate::base::source_key::SourceKey;
use crate::base::time::UnixMillis;
use crate::queue::format::{RecordMeta, Sequence};
use crate::queue::io::disk::DiskFault;
use crate::wire::remote_write::write_request::WriteRequest;

/// Lock-free message queue that any thread may fill. Only the holder of the engine's lock takes
/// messages out.
#[derive(Debug)]
pub struct Inbox<T> {
    /// The pending messages, oldest first.
    line: SegQueue<T>,
    /// The first message, if [`Inbox::take_leading`] has looked at it and left it.
    put_back: SegQueue<T>,
    /// The number of messages and the [`THREAD_ENDED_BIT`] bit, in one atomic so that no message is added
    /// after the end.
    state: AtomicUsize,
    length_max: usize,
    /// The thread must wake up even if there is no message.
    is_nudged: AtomicBool,
    /// The queue's thread, once it has called `wait`, so that it can be unparked.
    sleeper: OnceLock<Thread>,
}

/// Set in `Inbox::state` once the inbox accepts no more messages.
const THREAD_ENDED_BIT: usize = 1 << (usize::BITS - 1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutError {
    Full,
    /// The thread has ended.
    Ended,
}

// All accesses are sequentially consistent: either the thread sees a change before it sleeps, or it is woken.
impl<T> Inbox<T> {
    pub fn new(length_max: usize) -> Inbox<T> {
        let (line, put_back, state, is_nudged, sleeper) = Default::default();
        Inbox { line, put_back, state, length_max, is_nudged, sleeper }
    }

    /// Adds a message and wakes the thread.
    pub fn put(&self, message: T) -> Result<(), PutError> {
        self.put_silently(message).map(|()| self.wake())
    }

    /// Adds a message without waking the thread.
    pub fn put_silently(&self, message: T) -> Result<(), PutError> {
        self.put_below(self.length_max, message)
    }

    /// Adds a message even to a full inbox, and wakes the thread. The caller bounds the number of these.
    pub fn put_beyond_bound(&self, message: T) -> Result<(), PutError> {
        self.put_below(THREAD_ENDED_BIT, message).map(|()| self.wake())
    }

    /// Adds a message if the inbox has not ended and holds fewer than `length_max`.
    fn put_below(&self, length_max: usize, message: T) -> Result<(), PutError> {
        let count = |state| (state < length_max).then_some(state + 1);
        match self.state.try_update(Ordering::SeqCst, Ordering::SeqCst, count) {
            Ok(_) => self.line.push(message),
            Err(THREAD_ENDED_BIT..) => return Err(PutError::Ended),
            Err(_) => return Err(PutError::Full),
        }
        Ok(())
    }

    /// Wakes the queue's thread without sending a message.
    pub fn nudge(&self) {
        self.is_nudged.store(true, Ordering::SeqCst);
        self.wake();
    }

    /// Takes messages in order as long as `takes` returns `true`. Returns whether the inbox has
    /// ended and is empty.
    pub fn take_while(&self, mut takes: impl FnMut(T) -> bool) -> bool {
        while let Some(message) = self.pop() {
            self.state.fetch_sub(1, Ordering::SeqCst);
            if !takes(message) {
                break;
            }
        }
        self.state.load(Ordering::SeqCst) == THREAD_ENDED_BIT
    }

    /// Takes messages as long as `takes` accepts them. Returns whether none is left.
    pub fn take_leading(&self, mut takes: impl FnMut(&T) -> bool) -> bool {
        while let Some(message) = self.pop() {
            if !takes(&message) {
                self.put_back.push(message);
                break;
            }
            self.state.fetch_sub(1, Ordering::SeqCst);
        }
        self.state.load(Ordering::SeqCst) & !THREAD_ENDED_BIT == 0
    }

    fn pop(&self) -> Option<T> {
        self.put_back.pop().or_else(|| self.line.pop())
    }

    /// Sleeps until there is a message or a nudge, at most for `span`. Only one thread may ever call this.
    pub fn wait(&self, span: Duration) {
        self.sleeper.get_or_init(thread::current);
        fence(Ordering::SeqCst);
        let began = Instant::now();
        while !self.is_nudged.swap(false, Ordering::SeqCst)
            && self.state.load(Ordering::SeqCst) == 0
            && let Some(left) = span.checked_sub(began.elapsed())
        {
            thread::park_timeout(left);
        }
    }

    /// Refuses all further messages.
    pub fn end(&self) {
        self.state.fetch_or(THREAD_ENDED_BIT, Ordering::SeqCst);
        self.wake();
    }

    fn wake(&self) {
        fence(Ordering::SeqCst);
        self.sleeper.get().into_iter().for_each(Thread::unpark);
    }
}

/// A request to be stored in a queue, with the data for its record.
#[derive(Debug)]
pub struct Append {
    /// Head and body as they are to be sent.
    pub request: WriteRequest,
    pub source: SourceKey,
    /// Retries are deduplicated per group, because a sender's address may change between attempts.
    pub group: SourceKey,
    pub tenant: SourceKey,
    pub time: UnixMillis,
    /// Digest of the body, see [`WriteRequest::digest`]: made once for all queues that get the
    /// request.
    pub digest: u128,
    /// Hash of the request. A request that was stored lately for this group is not stored again,
    /// until
    /// [`DiskQueue::on_stored_everywhere`](super::disk_queue::DiskQueue::on_stored_everywhere).
    pub hash: Option<u128>,
}

impl Append {
    pub fn record_meta(&self, sequence: Sequence) -> RecordMeta {
        RecordMeta { sequence, time: self.time, source: self.source }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendOutcome {
    /// Stored and synced as the `sync` setting requires: the request may be acknowledged.
    Stored(Sequence),
    /// Stored before, or in this batch already; as good as [`AppendOutcome::Stored`].
    AlreadyStored(Sequence),
    /// Not stored, as far as is known: the source must keep the request.
    Refused(AppendError),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendError {
    /// The queue has reached `max_size`.
    Full,
    DiskFull,
    DiskFailed,
    /// The request is too long for a record, or for a queue of this `max_size`.
    TooLong,
}

impl From<DiskFault> for AppendError {
    fn from(fault: DiskFault) -> AppendError {
        match fault {
            DiskFault::DiskFull => AppendError::DiskFull,
            DiskFault::Failed => AppendError::DiskFailed,
        }
    }
}

/// Names a waiting request, and the core to which its outcome goes.
#[derive(Clone)]
pub struct AppendTicket {
    /// Number by which the core knows the request.
    pub id: u64,
    pub outcomes: Arc<OutcomeSender>,
}

/// Sends outcomes to one core, and wakes it.
pub struct OutcomeSender {
    /// The channel is unbounded, but holds at most one outcome per request in flight on the core.
    outcomes: Sender<(u64, AppendOutcome)>,
    wake: Box<dyn Fn() + Send + Sync>,
}

impl OutcomeSender {
    /// Returns both ends of a core's outcome channel. `wake` is called once after each batch.
    pub fn new(
        wake: Box<dyn Fn() + Send + Sync>,
    ) -> (Arc<OutcomeSender>, Receiver<(u64, AppendOutcome)>) {
        let (outcomes, receiver) = unbounded();
        (Arc::new(OutcomeSender { outcomes, wake }), receiver)
    }
}

impl fmt::Debug for AppendTicket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ticket").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Messages to the thread of a queue.
#[derive(Debug)]
pub enum QueueMessage {
    Append(Append, AppendTicket),
    /// All endpoints have this body, see
    /// [`QueueHandle::stored_everywhere`](super::handle::QueueHandle::stored_everywhere).
    StoredEverywhere(SourceKey, u128),
    /// This record is finished, see [`QueueHandle::sent`](super::handle::QueueHandle::sent).
    Sent(Sequence),
}

/// Sends each outcome, and wakes each core once.
pub fn send_outcomes(tickets: &[AppendTicket], outcomes: Vec<AppendOutcome>) {
    let mut woken: Vec<&Arc<OutcomeSender>> = Vec::new();
    for (ticket, outcome) in tickets.iter().zip(outcomes) {
        // Sending fails only if the core has ended, and then nobody waits for the outcome.
        let _ = ticket.outcomes.outcomes.send((ticket.id, outcome));
        if !woken.iter().any(|waiting| Arc::ptr_eq(waiting, &ticket.outcomes)) {
            woken.push(&ticket.outcomes);
        }
    }
    woken.into_iter().for_each(|waiting| (waiting.wake)());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_put_comes_out_in_order_and_no_more_goes_in_than_may() {
        let inbox = Inbox::new(3);
        assert_eq!([1, 2, 3, 4].map(|it| inbox.put(it).is_ok()), [true, true, true, false]);
        let mut taken = Vec::new();
        let mut take = |it| {
            taken.push(it);
            it < 2
        };
        assert!(!inbox.take_while(&mut take));
        assert_eq!(taken, [1, 2]);
        assert_eq!(
            (inbox.put(4), inbox.put(5), inbox.put(6)),
            (Ok(()), Ok(()), Err(PutError::Full))
        );
        assert_eq!(inbox.put_beyond_bound(6), Ok(()));
        assert!(!inbox.take_leading(|it| *it < 4), "there is more");
        inbox.take_while(|it| {
            assert_eq!(it, 4, "a message that was left keeps its place");
            false
        });
        assert!(inbox.take_leading(|_| true));
        assert_eq!((inbox.put(4), inbox.put(5)), (Ok(()), Ok(())));
        inbox.end();
        assert_eq!([inbox.put(7), inbox.put_beyond_bound(7)], [Err(PutError::Ended); 2]);
        assert!(!inbox.take_while(|it| it < 3), "there is more");
        assert!(inbox.take_while(|_| true));
    }

    #[test]
    fn who_sleeps_is_woken_by_what_comes_and_by_a_nudge() {
        let inbox = Inbox::new(3);
        let began = Instant::now();
        std::thread::scope(|scope| {
            for wakes in [|inbox: &Inbox<u8>| inbox.put(1).expect("there is room"), Inbox::nudge] {
                let inbox = &inbox;
                scope.spawn(move || {
                    std::thread::sleep(Duration::from_millis(5));
                    wakes(inbox);
                });
                inbox.wait(Duration::from_secs(60));
                inbox.take_while(|_| true);
            }
        });
        inbox.nudge();
        inbox.wait(Duration::from_secs(60));
        assert!(began.elapsed() < Duration::from_secs(30));
        inbox.take_while(|_| true);
        inbox.wait(Duration::from_millis(1));
        inbox.put_silently(2).expect("there is room");
        inbox.wait(Duration::from_secs(60));
        assert!(began.elapsed() < Duration::from_secs(30), "who is awake sees it");
    }
}
