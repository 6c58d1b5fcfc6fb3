//! Messages to the thread of a queue, and the outcomes that go back to the cores.
//!
//! [`Inbox`] is not a channel: channels spin before they sleep. For a thread that has work every few
//! hundred microseconds, that costs more than the work.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crossbeam::channel::{Receiver, Sender, unbounded};

use crate::base::source_key::SourceKey;
use crate::base::time::UnixMillis;
use crate::queue::format::{RecordMeta, Sequence};
use crate::queue::io::disk::DiskFault;
use crate::wire::remote_write::write_request::WriteRequest;

#[derive(Debug)]
pub struct Inbox<T> {
    state: Mutex<InboxState<T>>,
    wake: Condvar,
    length_max: usize,
}

#[derive(Debug)]
struct InboxState<T> {
    line: VecDeque<T>,
    /// The thread has to look around, even without a message.
    is_nudged: bool,
    is_ended: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutError {
    Full,
    /// The thread has ended.
    Ended,
}

impl<T> Inbox<T> {
    pub fn new(length_max: usize) -> Inbox<T> {
        let state = InboxState { line: VecDeque::new(), is_nudged: false, is_ended: false };
        Inbox { state: Mutex::new(state), wake: Condvar::new(), length_max }
    }

    fn lock(&self) -> MutexGuard<'_, InboxState<T>> {
        // No code that holds the lock can panic.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a message and wakes the thread. Never blocks.
    pub fn put(&self, thing: T) -> Result<(), PutError> {
        self.put_silently(thing)?;
        self.wake.notify_one();
        Ok(())
    }

    /// Adds a message without waking the thread.
    pub fn put_silently(&self, thing: T) -> Result<(), PutError> {
        let mut state = self.lock();
        match state.is_ended {
            true => return Err(PutError::Ended),
            false if state.line.len() >= self.length_max => return Err(PutError::Full),
            false => state.line.push_back(thing),
        }
        Ok(())
    }

    pub fn nudge(&self) {
        self.lock().is_nudged = true;
        self.wake.notify_one();
    }

    /// Takes messages in order as long as `takes` returns `true`. Returns whether the inbox has
    /// ended and is empty.
    pub fn take_while(&self, mut takes: impl FnMut(T) -> bool) -> bool {
        let mut state = self.lock();
        while let Some(thing) = state.line.pop_front() {
            if !takes(thing) {
                break;
            }
        }
        state.is_ended && state.line.is_empty()
    }

    /// Takes messages as long as `takes` accepts them. Returns whether none is left.
    pub fn take_leading(&self, mut takes: impl FnMut(&T) -> bool) -> bool {
        let mut state = self.lock();
        while state.line.front().is_some_and(&mut takes) {
            state.line.pop_front();
        }
        state.line.is_empty()
    }

    /// Sleeps until there is a message or a nudge, at most for `span`.
    pub fn wait(&self, span: Duration) {
        let idle = |state: &mut InboxState<T>| {
            state.line.is_empty() && !state.is_nudged && !state.is_ended
        };
        let waited = self.wake.wait_timeout_while(self.lock(), span, idle);
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.is_nudged = false;
    }

    /// Refuses all further messages.
    pub fn end(&self) {
        self.lock().is_ended = true;
        self.wake.notify_one();
    }
}

#[derive(Debug)]
pub struct Append {
    /// Head and body as they are to be sent.
    pub request: WriteRequest,
    pub source: SourceKey,
    /// A retry is recognised within its group: a sender's address may change between two tries.
    pub group: SourceKey,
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
    /// Makes the digest, too. The source is a group of its own.
    pub fn of(
        request: WriteRequest,
        source: SourceKey,
        time: UnixMillis,
        hash: Option<u128>,
    ) -> Append {
        Append { digest: request.digest(), request, source, group: source, time, hash }
    }

    pub fn record_meta(&self, sequence: Sequence) -> RecordMeta {
        RecordMeta { sequence, time: self.time, source: self.source }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendOutcome {
    /// Stored and synced as the `sync` setting wants it: the source may be answered.
    Stored(Sequence),
    /// Stored before, or in this batch already; as good as [`AppendOutcome::Stored`].
    AlreadyStored(Sequence),
    /// Not stored, as far as is known: the source must keep the request.
    Refused(AppendRefusal),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendRefusal {
    /// The queue has reached `max_size`.
    Full,
    DiskFull,
    DiskFailed,
    /// The request is too long for a record, or for a queue of this `max_size`.
    TooLong,
}

impl From<DiskFault> for AppendRefusal {
    fn from(fault: DiskFault) -> AppendRefusal {
        match fault {
            DiskFault::DiskFull => AppendRefusal::DiskFull,
            DiskFault::Failed => AppendRefusal::DiskFailed,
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
    /// Holds no more than the core has requests in flight.
    outcomes: Sender<(u64, AppendOutcome)>,
    wake: Box<dyn Fn() + Send + Sync>,
}

impl OutcomeSender {
    /// `wake` is called after the outcomes of a batch.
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
    /// See [`QueueHandle::stored_everywhere`](super::handle::QueueHandle::stored_everywhere).
    StoredEverywhere(SourceKey, u128),
    /// See [`QueueHandle::sent`](super::handle::QueueHandle::sent).
    Sent(Sequence),
}

/// Sends each outcome, and wakes each core once.
pub fn send_outcomes(tickets: &[AppendTicket], outcomes: Vec<AppendOutcome>) {
    let mut woken: Vec<&Arc<OutcomeSender>> = Vec::new();
    for (ticket, outcome) in tickets.iter().zip(outcomes) {
        // A core that has ended waits for nothing.
        let _ = ticket.outcomes.outcomes.send((ticket.id, outcome));
        if !woken.iter().any(|waiting| Arc::ptr_eq(waiting, &ticket.outcomes)) {
            woken.push(&ticket.outcomes);
        }
    }
    woken.into_iter().for_each(|waiting| (waiting.wake)());
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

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
        assert!(!inbox.take_leading(|it| *it < 4), "there is more");
        assert!(inbox.take_leading(|_| true));
        assert_eq!((inbox.put(4), inbox.put(5)), (Ok(()), Ok(())));
        inbox.end();
        assert_eq!(inbox.put(7), Err(PutError::Ended));
        assert!(!inbox.take_while(|it| it < 3), "there is more");
        assert!(inbox.take_while(|_| true));
    }

    #[test]
    fn who_sleeps_is_woken_by_what_comes_and_by_a_nudge() {
        let inbox = Inbox::new(3);
        let began = Instant::now();
        std::thread::scope(|scope| {
            for wakes in [|inbox: &Inbox<u8>| inbox.put(1).expect("there is room"), Inbox::nudge] {
                scope.spawn(|| inbox.wait(Duration::from_secs(60)));
                std::thread::sleep(Duration::from_millis(5));
                wakes(&inbox);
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
