//! Sends the records of a queue to its endpoint, on the loop of a core.
//!
//! A core does it, not a thread of its own: a record that this core has stored is on its way at
//! once, and the loop that waits for the endpoint's answer waits for the next request anyway.
//!
//! [`crate::queue::dispatch`] decides which record goes when, and [`crate::queue::io::exchange`]
//! what an answer means.

use std::cell::RefCell;
use std::future::pending;
use std::io::{self, Write as _};
use std::os::unix::net;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded, unbounded};
use monoio::io::AsyncReadRent as _;
use monoio::net::UnixStream;

use crate::base::limits::{BEAT, QUEUE_SALVAGE_MAX, QUEUE_TAKEN_PER_TURN};
use crate::base::time::{Millis, UnixMillis};
use crate::queue::dispatch::{Dispatch, SendSettings};
use crate::queue::format::Sequence;
use crate::queue::io::exchange::{AttemptResult, EndpointReply, send_once};
use crate::queue::io::handle::{EngineOutputs, QueueHandle, RunningQueue};
use crate::queue::io::notice::QueueLogger;
use crate::queue::io::reader::QueuedRequest;
use crate::runtime::clock::{Clock, DeadlineSlot, Deadlines, WaitKind};
use crate::runtime::driver::DriverKind;
use crate::runtime::log::Log;
use crate::runtime::metrics::{Counter, Counters};
use crate::upstream::conn::{ConnPool, EndpointId};
use crate::upstream::endpoint::{Endpoint, Endpoints, SendContext};
use crate::upstream::exchange::SendError;
use crate::upstream::salvage::{FailedTry, Patience, StuckRequests, take_apart};
use crate::wire::remote_write::salvage::PieceAnswer;
use crate::wire::remote_write::series::SeriesHasher;
use crate::wire::remote_write::series_set::{SeriesSet, SeriesSetReader};
use crate::wire::remote_write::write_request::WriteRequest;

/// Controls a sender from another thread.
#[derive(Debug)]
pub struct QueueSender {
    stop_time: StopTime,
    endpoint_changes: Sender<Arc<Endpoint>>,
    waker: SenderWaker,
    clock: Clock,
    ended: Receiver<io::Result<()>>,
}

/// Parts that a sender is made of.
#[derive(Clone, Debug)]
pub struct SenderSetup {
    pub endpoint: Arc<Endpoint>,
    pub send: SendSettings,
    /// A request with a larger message is sent alone.
    pub decoded_bytes_max: usize,
    /// Random number for the jitter and the identities of series.
    pub seed: u64,
    pub clock: Clock,
    pub log: Log,
    /// Written by this sender alone.
    pub counters: Arc<Counters>,
}

/// Sender on its way to the core that runs it.
#[derive(Debug)]
pub struct UnstartedSender {
    setup: SenderSetup,
    queue: QueueHandle,
    outputs: EngineOutputs,
    endpoint_changes: Receiver<Arc<Endpoint>>,
    stop_time: StopTime,
    wake_receiver: WakeReceiver,
    timer: WakeTimer,
    ended: Sender<io::Result<()>>,
}

/// Time at which a sender has to end, for both of its threads.
#[derive(Clone, Debug)]
struct StopTime(Arc<AtomicU64>);

impl StopTime {
    const NEVER: u64 = u64::MAX;

    fn never() -> StopTime {
        StopTime(Arc::new(AtomicU64::new(StopTime::NEVER)))
    }

    /// An earlier deadline that was set before stays.
    fn set(&self, deadline: Millis) {
        // Relaxed: a lone number.
        self.0.fetch_min(deadline.0, Ordering::Relaxed);
    }

    fn get(&self) -> Option<Millis> {
        // Relaxed: a lone number.
        let deadline = self.0.load(Ordering::Relaxed);
        (deadline != StopTime::NEVER).then_some(Millis(deadline))
    }
}

/// A loop that runs beats ten times a second.
const LATE: Millis = Millis(2_000);

impl QueueSender {
    /// Makes the sender of a queue. `wake_receiver` belongs to the waker that the queue was started
    /// with:
    ///
    /// ```text
    /// let (waker, wake_receiver) = SenderWaker::new()?;
    /// let wake = Arc::new(move || waker.wake_if_wanted());
    /// let queue = RunningQueue::start(dir, settings, salt, wake)?;
    /// let (sender, unstarted) = QueueSender::new(&queue, wake_receiver, setup)?;
    /// … unstarted.begin(driver)?.run().await … // on the loop of a core, which beats
    /// sender.stop(deadline); // first, so that the queue stores its last marks
    /// queue.stop();
    /// ```
    ///
    /// The sender alone may take the queue's outputs. An error means that no thread can be started.
    pub fn new(
        running: &RunningQueue,
        wake_receiver: WakeReceiver,
        setup: SenderSetup,
    ) -> io::Result<(QueueSender, UnstartedSender)> {
        let stop_time = StopTime::never();
        // Holds no more than the reloads before the sender looks.
        let (endpoint_changes, changes) = unbounded();
        let (waker, clock) = (wake_receiver.waker.clone(), setup.clock);
        let timer = WakeTimer::start(waker.clone())?;
        let (end, ended) = bounded(1);
        let unstarted = UnstartedSender {
            setup,
            queue: running.queue.clone(),
            outputs: running.outputs.clone(),
            endpoint_changes: changes,
            stop_time: stop_time.clone(),
            wake_receiver,
            timer,
            ended: end,
        };
        Ok((QueueSender { stop_time, endpoint_changes, waker, clock, ended }, unstarted))
    }

    /// Changes the endpoint. Requests in flight end as they began, and are retried at the new one.
    pub fn change(&self, endpoint: Arc<Endpoint>) {
        // A sender that has ended sends nothing more.
        let _ = self.endpoint_changes.send(endpoint);
        self.waker.wake();
    }

    /// Starts no more requests, waits for those in flight until `deadline`, and ends. Unanswered
    /// requests are sent again after the restart.
    pub fn stop(self, deadline: Millis) -> io::Result<()> {
        self.stop_time.set(deadline);
        self.waker.wake();
        let late = deadline.max(self.clock.now()).after(LATE);
        loop {
            match self.ended.recv_timeout(Duration::from(BEAT)) {
                Ok(ended) => return ended,
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(io::Error::other("its core has ended before it"));
                }
                Err(RecvTimeoutError::Timeout) if self.clock.now() >= late => {
                    return Err(io::Error::other("its core does not turn"));
                }
                Err(RecvTimeoutError::Timeout) => {}
            }
        }
    }
}

impl UnstartedSender {
    /// Begins on this thread's loop.
    pub fn begin(self, driver: DriverKind) -> io::Result<SenderTask> {
        let WakeReceiver { stream, waker, deadlines_stream } = self.wake_receiver;
        let setup = self.setup;
        // If the sender can't begin, the age of what waits has to show.
        self.queue.depth().set_oldest(Some(setup.clock.unix_now()));
        stream.set_nonblocking(driver.wants_nonblocking())?;
        let wakes = UnixStream::from_std(stream)?;
        let name = &setup.endpoint.name;
        let hasher = SeriesHasher::new(setup.seed);
        let state = QueueSenderState {
            thread_name: format!("queue of '{name}'"),
            endpoints: RefCell::new(Endpoints::new(vec![setup.endpoint.clone()])),
            dispatch: RefCell::new(Dispatch::new(setup.send, setup.seed)),
            stuck: StuckRequests::default(),
            series_reader: RefCell::new(SeriesSetReader::new(hasher, setup.decoded_bytes_max)),
            logger: RefCell::new(QueueLogger::new(name, setup.log.clone())),
            queue: self.queue,
            outputs: self.outputs,
            endpoint_changes: self.endpoint_changes,
            stop_time: self.stop_time,
            connections: ConnPool::default(),
            driver,
            deadlines: Deadlines::new(deadlines_stream),
            waker,
            timer: self.timer,
            setup,
        };
        Ok(SenderTask { handle: SenderHandle(Rc::new(state)), wakes, ended: self.ended })
    }

    pub fn endpoint(&self) -> &Endpoint {
        &self.setup.endpoint
    }
}

/// Senders on the loop of one core.
#[derive(Default)]
pub struct CoreSenders(RefCell<Vec<SenderHandle>>);

impl CoreSenders {
    pub fn add(&self, sender: SenderHandle) {
        self.0.borrow_mut().push(sender);
    }

    /// Removes a sender that has ended. Its endpoint may have another one already.
    pub fn remove(&self, sender: &SenderHandle) {
        self.0.borrow_mut().retain(|other| !Rc::ptr_eq(&other.0, &sender.0));
    }

    /// Has the newest sender of this endpoint send what is pending. Returns whether there is one
    /// here.
    pub fn send_pending(&self, endpoint: EndpointId) -> bool {
        let is_of = |sender: &&SenderHandle| sender.0.setup.endpoint.id == endpoint;
        let sender = self.0.borrow().iter().rfind(is_of).cloned();
        sender.as_ref().map(SenderHandle::send_pending).is_some()
    }

    /// Has each sender look at its deadlines and send what is pending. To be called at each beat of
    /// the core.
    pub fn on_beat(&self) {
        let all = self.0.borrow().clone();
        all.iter().for_each(SenderHandle::on_beat);
    }

    /// Has all senders end until `deadline`, without waiting for them.
    pub fn stop(&self, deadline: Millis) {
        for sender in self.0.borrow().iter() {
            sender.0.stop_time.set(deadline);
            sender.0.waker.wake();
        }
    }

    pub fn are_gone(&self) -> bool {
        self.0.borrow().is_empty()
    }
}

/// Sender on the loop of its core, which has to call [`SenderHandle::on_beat`].
pub struct SenderTask {
    handle: SenderHandle,
    wakes: UnixStream,
    ended: Sender<io::Result<()>>,
}

impl SenderTask {
    pub fn handle(&self) -> SenderHandle {
        self.handle.clone()
    }

    /// Sends until the sender is stopped.
    pub async fn run(self) {
        let done = self.handle.run(self.wakes).await;
        // The thread that started the sender may have ended.
        let _ = self.ended.send(done);
    }
}

/// State of a sender, shared by its tasks.
struct QueueSenderState {
    setup: SenderSetup,
    queue: QueueHandle,
    outputs: EngineOutputs,
    endpoint_changes: Receiver<Arc<Endpoint>>,
    stop_time: StopTime,
    thread_name: String,
    /// Holds only the queue's endpoint, as it is now.
    endpoints: RefCell<Endpoints>,
    dispatch: RefCell<Dispatch>,
    series_reader: RefCell<SeriesSetReader>,
    stuck: StuckRequests,
    logger: RefCell<QueueLogger>,
    connections: ConnPool,
    driver: DriverKind,
    deadlines: Deadlines,
    waker: SenderWaker,
    timer: WakeTimer,
}

/// Handle of a sender on the same loop. Cheap to clone.
#[derive(Clone)]
pub struct SenderHandle(Rc<QueueSenderState>);

impl SenderHandle {
    /// Sends whenever the waker has been called, until the sender is stopped and nothing is in
    /// flight.
    async fn run(&self, mut wakes: UnixStream) -> io::Result<()> {
        let state = &*self.0;
        let mut buffer = vec![0; 64];
        loop {
            state.deadlines.resume_yielded();
            if !state.may_end() {
                self.send_pending();
            } else if state.dispatch.borrow().in_flight() == 0 {
                break;
            } else {
                // The loop outlives the sender. Requests in flight must not go on, and arrive
                // behind those that another sender has sent by then.
                state.deadlines.sweep(Millis(u64::MAX), true);
            }
            let (read, back) = wakes.read(buffer).await;
            buffer = back;
            if read? == 0 {
                return Err(io::Error::other("the stream that wakes this sender is closed"));
            }
        }
        state.connections.close_all();
        Ok(())
    }

    /// Looks at the deadlines, and sends what is pending. To be called ten times a second.
    pub fn on_beat(&self) {
        self.0.on_beat(self.0.now());
        self.send_pending();
    }

    /// Sends all records that may be sent now.
    pub fn send_pending(&self) {
        let state = &*self.0;
        let now = state.now();
        state.take_endpoint_change();
        if state.stop_time.get().is_some() {
            if state.may_end() {
                state.waker.wake();
            }
            return;
        }
        state.dispatch.borrow_mut().on_covered(state.queue.depth().sent());
        loop {
            self.start_requests();
            // One at a time: reading the series of a record takes longer than starting another.
            let mut taken = 0;
            while state.take_next() {
                self.start_requests();
                taken += 1;
                if taken == QUEUE_TAKEN_PER_TURN {
                    // Other tasks on this loop go first.
                    state.waker.wake();
                    return;
                }
            }
            let (can_start, waits_for_mark) = {
                let dispatch = state.dispatch.borrow();
                (dispatch.can_start(), dispatch.waits_for_mark())
            };
            state.waker.set_wanted(can_start || waits_for_mark);
            // Look once more: what came before `set_wanted` did not wake.
            let sent = state.queue.depth().sent();
            let is_marked = waits_for_mark && state.dispatch.borrow_mut().on_covered(sent);
            let is_empty = state.outputs.requests.is_empty() && state.outputs.fresh.is_empty();
            if !is_marked && (!can_start || is_empty) {
                break;
            }
        }
        if let Some(due) = state.dispatch.borrow().due(now) {
            state.timer.wake_in(due.since(now).into());
        }
    }

    fn start_requests(&self) {
        loop {
            let started = self.0.dispatch.borrow_mut().poll_start(self.0.now());
            let Some((sequence, request)) = started else { return };
            let sender = self.clone();
            monoio::spawn(async move {
                let state = &*sender.0;
                let slot = state.deadlines.slot();
                let endpoints = state.endpoints.borrow().clone();
                let id = state.setup.endpoint.id;
                let timeout = state.stuck.timeout(
                    &request,
                    || state.setup.decoded_bytes_max,
                    state.setup.clock,
                );
                let context = SendContext { timeout, ..state.send_context(&endpoints) };
                let mut result = send_once(&context, &slot, id, &request).await;
                if let Some(failed) = failed_try(&result) {
                    state.stuck.on_failed(&request, failed, state.now());
                    if state.stuck.is_due(&request, || state.now())
                        && let Some(ended) = state.send_in_pieces(&context, &slot, &request).await
                    {
                        result = ended;
                    }
                }
                if matches!(result, AttemptResult::Taken) {
                    state.stuck.on_taken(&request);
                }
                state.on_result(sequence, &request, result, endpoints.of(id));
                sender.send_pending();
            });
        }
    }
}

impl QueueSenderState {
    fn now(&self) -> Millis {
        self.setup.clock.now()
    }

    /// Returns whether the sender was stopped, and either nothing is in flight or time is up.
    fn may_end(&self) -> bool {
        let is_over = |deadline| self.dispatch.borrow().in_flight() == 0 || self.now() >= deadline;
        self.stop_time.get().is_some_and(is_over)
    }

    fn take_endpoint_change(&self) {
        if let Some(endpoint) = self.endpoint_changes.try_iter().last() {
            let has_moved = self.has_moved_from(&endpoint);
            let endpoints = Endpoints::new(vec![endpoint]);
            self.connections.close_unused(|to| endpoints.is_current(to));
            self.endpoints.replace(endpoints);
            if has_moved {
                self.dispatch.borrow_mut().on_moved();
            }
        }
    }

    /// Returns whether the endpoint has another address now than `other`.
    fn has_moved_from(&self, other: &Endpoint) -> bool {
        !self.endpoints.borrow().of(self.setup.endpoint.id).has_same_address(other)
    }

    fn send_context<'o>(&'o self, endpoints: &'o Endpoints) -> SendContext<'o> {
        SendContext {
            endpoints,
            pool: &self.connections,
            driver: self.driver,
            clock: self.setup.clock,
            counters: &self.setup.counters,
            log: &self.setup.log,
            // A queue's sender never sends to other nodes.
            nodes_tls: None,
            thread_name: &self.thread_name,
            decoded_bytes_max: self.setup.decoded_bytes_max,
            timeout: None,
        }
    }

    /// Sends a request that the endpoint has refused again and again without the series that it
    /// does not take. `None`: the endpoint is down.
    async fn send_in_pieces(
        &self,
        out: &SendContext<'_>,
        slot: &DeadlineSlot,
        request: &WriteRequest,
    ) -> Option<AttemptResult> {
        let id = self.setup.endpoint.id;
        let words = RefCell::new("gave no answer".to_owned());
        let send = async |piece: &WriteRequest, timeout| {
            let result = send_once(&SendContext { timeout, ..*out }, slot, id, piece).await;
            if let AttemptResult::RetryLater(EndpointReply { status, text }, _)
            | AttemptResult::Rejected(EndpointReply { status, text }) = &result
            {
                words.replace(format!("answered {status} ({text})"));
            }
            match result {
                AttemptResult::Taken => Some(PieceAnswer::Taken),
                AttemptResult::Rejected(_) | AttemptResult::Unsendable(_) => {
                    Some(PieceAnswer::Rejected)
                }
                AttemptResult::RetryLater(EndpointReply { status: 429, .. }, _) => {
                    Some(PieceAnswer::Busy)
                }
                failed => failed_try(&failed).map(FailedTry::of_piece),
            }
        };
        let pause = async |time| {
            let due = self.now().after(time);
            let _ = slot.within(due, WaitKind::Busy, pending::<()>()).await;
            self.stop_time.get().is_none() && !self.has_moved_from(out.endpoints.of(id))
        };
        let bytes_max = self.setup.decoded_bytes_max;
        let (patience, clock) = (Patience::Sender(QUEUE_SALVAGE_MAX), self.setup.clock);
        let found = take_apart(&self.stuck, request, bytes_max, patience, clock, pause, send);
        let (salvaged, text) = found.await.ok()?;
        self.setup.counters.add(Counter::SamplesRefused, salvaged.lost);
        if let Some(text) = text {
            let name = &self.setup.endpoint.name;
            let words = words.borrow();
            self.setup.log.warn(&format!("endpoint '{name}' {words} and {text}"));
        }
        Some(AttemptResult::Taken)
    }

    fn on_beat(&self, now: Millis) {
        self.deadlines.sweep(now, false);
        self.connections.prune(now);
        let (depth, oldest) = (self.queue.depth(), self.oldest());
        depth.set_oldest(oldest);
        let mut logger = self.logger.borrow_mut();
        let size = (depth.records(), depth.bytes());
        logger.on_beat(size, oldest, self.setup.clock.unix_now(), now);
        let notices = self.outputs.notices.try_iter();
        notices.for_each(|notice| logger.on_notice(&notice, &self.setup.counters));
    }

    /// Returns the arrival time of the oldest unsent record. If none has been read yet, it is
    /// unknown, and the last known time stands in.
    fn oldest(&self) -> Option<UnixMillis> {
        let depth = self.queue.depth();
        let last_known = || depth.oldest().unwrap_or(self.setup.clock.unix_now());
        let oldest = self.dispatch.borrow().oldest();
        oldest.or_else(|| (depth.records() > 0).then(last_known))
    }

    /// Takes one record from the backlog and one fresh one. Returns whether there was any.
    fn take_next(&self) -> bool {
        let mut dispatch = self.dispatch.borrow_mut();
        let fresh = self.outputs.fresh.try_recv().ok();
        let next = self.outputs.requests.try_recv().ok();
        let is_any = fresh.is_some() || next.is_some();
        if let Some(QueuedRequest { meta, request }) = fresh {
            dispatch.on_fresh(meta, request);
        }
        if let Some(QueuedRequest { meta, request }) = next {
            let series = match dispatch.needs_series() {
                true => self.series_reader.borrow_mut().read(&request),
                false => SeriesSet::Unknown,
            };
            dispatch.on_read(meta, request, series);
        }
        is_any
    }

    /// Handles the end of a try at the endpoint `tried`, which may have moved since.
    fn on_result(
        &self,
        sequence: Sequence,
        request: &WriteRequest,
        result: AttemptResult,
        tried: &Endpoint,
    ) {
        let (now, counters) = (self.now(), &self.setup.counters);
        let mut logger = self.logger.borrow_mut();
        match result {
            AttemptResult::Taken => {
                counters.add(Counter::QueueSent, 1);
                counters.add(Counter::QueueSentBytes, request.body().len() as u64);
                self.on_ended(sequence);
            }
            AttemptResult::Rejected(reply) => {
                counters.add(Counter::QueueRejected, 1);
                logger.on_rejected(&reply, now);
                self.on_ended(sequence);
            }
            AttemptResult::Unsendable(error) => {
                counters.add(Counter::QueueUnsendable, 1);
                logger.on_unsendable(&format!("its head is not what was written: {error:?}"), now);
                self.on_ended(sequence);
            }
            AttemptResult::RetryLater(reply, retry_after) => {
                logger.on_refused(&reply, now);
                // The old address has no say in when the new one is asked.
                let retry_after = retry_after.filter(|_| !self.has_moved_from(tried));
                self.on_failed(sequence, retry_after, now);
            }
            // The exchange has logged why.
            AttemptResult::Unanswered(_) => self.on_failed(sequence, None, now),
        }
    }

    fn on_ended(&self, sequence: Sequence) {
        let covered = self.queue.sent(sequence);
        let mut dispatch = self.dispatch.borrow_mut();
        dispatch.on_ended(sequence);
        dispatch.on_covered(covered);
    }

    fn on_failed(&self, sequence: Sequence, retry_after: Option<Millis>, now: Millis) {
        self.setup.counters.add(Counter::QueueRetried, 1);
        self.dispatch.borrow_mut().on_failed(sequence, retry_after, now);
    }
}

/// `None`: the request has not failed, or for a reason that lies outside of it.
fn failed_try(result: &AttemptResult) -> Option<FailedTry> {
    match result {
        // The endpoint asks for a pause, however long that is.
        AttemptResult::RetryLater(EndpointReply { status: 429, .. }, _) => None,
        AttemptResult::RetryLater(EndpointReply { status, .. }, _) => {
            Some(FailedTry::of_status(*status))
        }
        AttemptResult::Unanswered(SendError::Unreachable | SendError::Unreadable) => {
            Some(FailedTry::Unavailable)
        }
        AttemptResult::Unanswered(SendError::TimedOut) => Some(FailedTry::TimedOut),
        AttemptResult::Taken
        | AttemptResult::Rejected(_)
        | AttemptResult::Unsendable(_)
        | AttemptResult::Unanswered(_) => None,
    }
}

/// Cheap to clone, and never blocks.
#[derive(Clone, Debug)]
pub struct SenderWaker(Arc<WakerState>);

#[derive(Debug)]
struct WakerState {
    stream: net::UnixStream,
    /// The sender would start something new.
    is_wanted: AtomicBool,
}

/// Receiving end of a waker, for the loop of a sender.
#[derive(Debug)]
pub struct WakeReceiver {
    pub stream: net::UnixStream,
    /// Lets the sender wake itself.
    pub waker: SenderWaker,
    /// Lets the sender's [`Deadlines`] wake it.
    pub deadlines_stream: net::UnixStream,
}

impl SenderWaker {
    pub fn new() -> io::Result<(SenderWaker, WakeReceiver)> {
        let (waker, stream) = net::UnixStream::pair()?;
        waker.set_nonblocking(true)?;
        let is_wanted = AtomicBool::new(true);
        let waker = SenderWaker(Arc::new(WakerState { stream: waker, is_wanted }));
        let deadlines_stream = waker.0.stream.try_clone()?;
        Ok((waker.clone(), WakeReceiver { stream, waker, deadlines_stream }))
    }

    pub fn wake(&self) {
        // A full pipe wakes anyway.
        let _ = (&self.0.stream).write(&[1]);
    }

    /// Wakes the sender once if it waits for new records.
    pub fn wake_if_wanted(&self) {
        // Sequentially consistent, as in `set_wanted`: either the sender sees the new record, or
        // this sees that it waits.
        if self.0.is_wanted.swap(false, Ordering::SeqCst) {
            self.wake();
        }
    }

    /// Tells whether new records shall wake the sender. Afterwards, it has to look for those that
    /// came before.
    pub fn set_wanted(&self, is_wanted: bool) {
        self.0.is_wanted.store(is_wanted, Ordering::SeqCst);
    }
}

/// Wakes a sender after a time, because monoio's loop has no timers here.
#[derive(Debug)]
pub struct WakeTimer(Sender<Instant>);

impl WakeTimer {
    /// Starts the timer's thread, which ends when the timer is dropped.
    pub fn start(waker: SenderWaker) -> io::Result<WakeTimer> {
        let (sender, times) = unbounded::<Instant>();
        thread::Builder::new().name("alarm".into()).spawn(move || {
            let mut due = None::<Instant>;
            loop {
                let next = match due {
                    None => times.recv().map_err(RecvTimeoutError::from),
                    Some(due) => times.recv_deadline(due),
                };
                match next {
                    Ok(at) => due = Some(due.map_or(at, |due| due.min(at))),
                    Err(RecvTimeoutError::Timeout) => {
                        due = None;
                        waker.wake();
                    }
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        })?;
        Ok(WakeTimer(sender))
    }

    /// Wakes after `span`. Only the earliest of several times counts: the sender asks again.
    pub fn wake_in(&self, span: Duration) {
        // The next beat looks at later times. A core may be half a beat late.
        if span < Duration::from(BEAT) * 3 / 2 {
            let _ = self.0.send(Instant::now() + span);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn a_timer_wakes_each_time_that_it_is_asked_to_before_the_next_beat() {
        let (waker, mut receiver) = SenderWaker::new().expect("a pair of sockets");
        let timer = WakeTimer::start(waker).expect("a thread");
        let patience = Some(Duration::from_secs(10));
        receiver.stream.set_read_timeout(patience).expect("it is open");
        for _ in 0..3 {
            for span_ms in [90, 5, 60] {
                timer.wake_in(Duration::from_millis(span_ms));
            }
            receiver.stream.read_exact(&mut [0]).expect("it wakes");
        }
    }
}
