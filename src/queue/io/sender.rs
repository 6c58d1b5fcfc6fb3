//! Sends the records of a queue to its endpoint, on the loop of a core.
//!
//! The sender has no thread of its own. On a core, a record that this core has stored is sent at
//! once, and the event loop that awaits the endpoint's response is running anyway.
//!
//! [`crate::queue::dispatch`] decides which record goes when, and `sender/attempts.rs` what an answer
//! means for it.

mod attempts;
mod skip;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded, unbounded};
use monoio::io::AsyncReadRent as _;
use monoio::net::UnixStream;

use crate::base::limits::{QUEUE_RECORDS_PER_TURN, TICK_100MS};
use crate::base::time::{Millis, UnixMillis};
use crate::incidents::loss_list::LossList;
use crate::queue::dispatch::{Dispatch, SendSettings};
use crate::queue::format::{RecordMeta, Sequence};
use crate::queue::io::aside_files::AsideJobs;
use crate::queue::io::handle::{EngineOutputs, QueueHandle, RunningQueue, SkipRequest};
use crate::queue::io::notice::QueueLogger;
use crate::queue::io::reader::QueuedRequest;
use crate::queue::io::waker::{SenderWaker, WakeReceiver, WakeTimer};
use crate::queue::set_aside::{AsideRecord, SetAside};
use crate::queue::settings::StoreSettings;
use crate::runtime::alarm::Alarm;
use crate::runtime::clock::Clock;
use crate::runtime::deadlines::Deadlines;
use crate::runtime::driver::DriverKind;
use crate::runtime::log::Log;
use crate::runtime::metrics::Counters;
use crate::runtime::pending_replies::PendingReplies;
use crate::upstream::conn::{ConnPool, EndpointId};
use crate::upstream::endpoint::{Endpoint, Endpoints, SendContext, Traffic, WaitingPlace};
use crate::upstream::known_sources::KnownSources;
use crate::upstream::redelivery::Redelivery;
use crate::wire::remote_write::series::SeriesHasher;
use crate::wire::remote_write::series_set::{SeriesSet, SeriesSetReader};

/// Controls a sender from another thread.
#[derive(Debug)]
pub struct QueueSenderHandle {
    stop_time: StopTime,
    /// Passes the endpoint and `--max-decoded` to the sender after each reload.
    changes: Sender<(Arc<Endpoint>, usize)>,
    waker: SenderWaker,
    clock: Clock,
    /// Receives the sender's result when it has stopped.
    ended: Receiver<io::Result<()>>,
}

/// Settings and shared state for a new sender.
#[derive(Clone, Debug)]
pub struct SenderSetup {
    pub endpoint: Arc<Endpoint>,
    pub send: SendSettings,
    pub sources: Arc<KnownSources>,
    pub losses: Arc<LossList>,
    /// `--max-decoded` at the start. A request with a larger message is sent alone.
    pub decoded_bytes_max: usize,
    /// Random number for the jitter and the identities of series.
    pub seed: u64,
    pub clock: Clock,
    pub log: Log,
    /// Written by this sender alone.
    pub counters: Arc<Counters>,
}

/// A queue's sender before it starts, in a form that can be moved to the core that will run it.
#[derive(Debug)]
pub struct UnstartedSender {
    setup: SenderSetup,
    queue: QueueHandle,
    outputs: EngineOutputs,
    store: StoreSettings,
    /// Denied records that an earlier process has moved out of the queue.
    found_aside: Vec<AsideRecord>,
    /// Runs file operations for denied records on their own thread.
    aside_jobs: AsideJobs,
    /// Receives the requests of `highlander ctl skip`.
    skips: Receiver<SkipRequest>,
    /// The endpoint and `--max-decoded` after each reload.
    changes: Receiver<(Arc<Endpoint>, usize)>,
    stop_time: StopTime,
    wake_receiver: WakeReceiver,
    timer: WakeTimer,
    ended: Sender<io::Result<()>>,
}

/// Deadline for stopping a sender, shared between its core and the controlling thread.
#[derive(Clone, Debug)]
struct StopTime(Arc<AtomicU64>);

impl StopTime {
    const NEVER: u64 = u64::MAX;

    fn never() -> StopTime {
        StopTime(Arc::new(AtomicU64::new(StopTime::NEVER)))
    }

    /// Sets the deadline, unless an earlier one is already set.
    fn set(&self, deadline: Millis) {
        // Relaxed: the value guards no other data.
        self.0.fetch_min(deadline.0, Ordering::Relaxed);
    }

    fn get(&self) -> Option<Millis> {
        // Relaxed: the value guards no other data.
        let deadline = self.0.load(Ordering::Relaxed);
        (deadline != StopTime::NEVER).then_some(Millis(deadline))
    }
}

/// The sender of an empty queue looks for notices and skips this often.
const IDLE_TICK: Millis = Millis(1_000);

/// Extra time for a sender to stop after its deadline.
const STOP_GRACE: Millis = Millis(2_000);

impl QueueSenderHandle {
    /// Makes the sender of a queue. `wake_receiver` belongs to the waker that the queue was started
    /// with:
    ///
    /// ```text
    /// let (waker, wake_receiver) = SenderWaker::new()?;
    /// let wake = Arc::new(move || waker.wake_if_wanted());
    /// let queue = RunningQueue::start(dir, settings, salt, wake)?;
    /// let (sender, unstarted) = QueueSenderHandle::new(&queue, wake_receiver, setup)?;
    /// … unstarted.begin(driver, alarm)?.run().await … // on the loop of a core, which ticks
    /// sender.stop(deadline); // first, so that the queue stores its last marks
    /// queue.stop();
    /// ```
    ///
    /// The sender alone may take the queue's outputs. An error means that no thread can be started.
    pub fn new(
        running: &RunningQueue,
        wake_receiver: WakeReceiver,
        setup: SenderSetup,
    ) -> io::Result<(QueueSenderHandle, UnstartedSender)> {
        let stop_time = StopTime::never();
        // Bounded by the number of reloads between two polls of the sender.
        let (changes, changes_received) = unbounded();
        let (waker, clock) = (wake_receiver.waker.clone(), setup.clock);
        let timer = WakeTimer::start(waker.clone())?;
        let (end, ended) = bounded(1);
        let unstarted = UnstartedSender {
            setup,
            queue: running.queue.clone(),
            outputs: running.outputs.clone(),
            store: running.settings,
            found_aside: running.found_aside.clone(),
            aside_jobs: running.aside_thread.jobs.clone(),
            skips: running.skips.clone(),
            changes: changes_received,
            stop_time: stop_time.clone(),
            wake_receiver,
            timer,
            ended: end,
        };
        Ok((QueueSenderHandle { stop_time, changes, waker, clock, ended }, unstarted))
    }

    /// Applies a reload. Requests in flight end as they began, and are retried at the new endpoint.
    pub fn change(&self, endpoint: Arc<Endpoint>, decoded_bytes_max: usize) {
        // This fails only if the sender has ended, and then the change is irrelevant.
        let _ = self.changes.send((endpoint, decoded_bytes_max));
        self.waker.wake();
    }

    /// Starts no more requests, and gives those in flight until `deadline`.
    pub fn begin_stop(&self, deadline: Millis) {
        self.stop_time.set(deadline);
        self.waker.wake();
    }

    /// Begins the stop, and waits for its end. Unanswered requests are sent again after the restart.
    pub fn stop(self, deadline: Millis) -> io::Result<()> {
        self.begin_stop(deadline);
        let late = deadline.max(self.clock.now()).after(STOP_GRACE);
        loop {
            match self.ended.recv_timeout(Duration::from(TICK_100MS)) {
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
    /// Starts the sender on this thread's event loop, whose ticks `alarm` asks for.
    pub fn begin(self, driver: DriverKind, alarm: Arc<Alarm>) -> io::Result<SenderTask> {
        let WakeReceiver { stream, waker, deadlines_stream } = self.wake_receiver;
        let setup = self.setup;
        // Set this first, so that the backlog's age is reported even if the sender fails to start.
        self.queue.depth().set_oldest(Some(setup.clock.unix_now()));
        stream.set_nonblocking(driver.wants_nonblocking())?;
        let wakes = UnixStream::from_std(stream)?;
        let name = &setup.endpoint.name;
        let hasher = SeriesHasher::new(setup.seed);
        let state = QueueSenderState {
            endpoints: RefCell::new(Endpoints::new(vec![setup.endpoint.clone()])),
            dispatch: RefCell::new(Dispatch::new(setup.send, setup.seed)),
            failed: RefCell::default(),
            store: self.store,
            aside: RefCell::new(SetAside::new(self.found_aside)),
            aside_jobs: self.aside_jobs,
            disk_replies: PendingReplies::new(),
            // Unbounded, but holds at most one entry per request in flight.
            disk_finished: unbounded(),
            skips: self.skips,
            skipped_in_flight: RefCell::default(),
            series_reader: RefCell::new(SeriesSetReader::new(hasher, setup.decoded_bytes_max)),
            logger: RefCell::new(QueueLogger::new(name, setup.log.clone())),
            queue: self.queue,
            outputs: self.outputs,
            changes: self.changes,
            decoded_bytes_max: Cell::new(setup.decoded_bytes_max),
            stop_time: self.stop_time,
            connections: ConnPool::default(),
            driver,
            deadlines: Deadlines::new(deadlines_stream, alarm.clone()),
            alarm,
            waker,
            timer: self.timer,
            setup,
        };
        state.publish_aside();
        Ok(SenderTask { handle: SenderHandle(Rc::new(state)), wakes, ended: self.ended })
    }

    pub fn endpoint(&self) -> &Endpoint {
        &self.setup.endpoint
    }
}

/// The queue senders that run on one core's event loop.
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

    /// Checks the deadlines of each sender and sends what is pending. The core calls this on each tick.
    pub fn on_tick_100ms(&self) {
        let all = self.0.borrow().clone();
        all.iter().for_each(SenderHandle::on_tick_100ms);
    }

    /// Asks all senders to stop by `deadline`, without waiting for them.
    pub fn stop(&self, deadline: Millis) {
        for sender in self.0.borrow().iter() {
            sender.0.stop_time.set(deadline);
            sender.0.waker.wake();
        }
    }

    /// Returns whether all senders of this core have ended.
    pub fn are_gone(&self) -> bool {
        self.0.borrow().is_empty()
    }
}

/// Sender on the loop of its core, which has to call [`SenderHandle::on_tick_100ms`].
pub struct SenderTask {
    handle: SenderHandle,
    /// Becomes readable when the sender is woken.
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
    /// The endpoint and `--max-decoded` after each reload.
    changes: Receiver<(Arc<Endpoint>, usize)>,
    stop_time: StopTime,
    /// Holds only the queue's endpoint, as it is now.
    endpoints: RefCell<Endpoints>,
    /// Decides which record is sent next, and when a failed one is retried.
    dispatch: RefCell<Dispatch>,
    series_reader: RefCell<SeriesSetReader>,
    /// The highest `--max-decoded` so far: the queue may hold requests from before a reload.
    decoded_bytes_max: Cell<usize>,
    failed: RefCell<BTreeMap<Sequence, FailedRecord>>,
    store: StoreSettings,
    /// The records that were moved out of the queue because the endpoint denies their source.
    aside: RefCell<SetAside>,
    /// Runs file operations for denied records on their own thread.
    aside_jobs: AsideJobs,
    /// Tasks that wait for the thread of `aside_jobs`, and the numbers of those whose job is done.
    disk_replies: PendingReplies<()>,
    disk_finished: (Sender<u64>, Receiver<u64>),
    /// Receives the requests of `highlander ctl skip`.
    skips: Receiver<SkipRequest>,
    /// Skipped records in flight. They are not retried, whatever the result of the current attempt.
    skipped_in_flight: RefCell<BTreeSet<Sequence>>,
    logger: RefCell<QueueLogger>,
    connections: ConnPool,
    driver: DriverKind,
    deadlines: Deadlines,
    alarm: Arc<Alarm>,
    waker: SenderWaker,
    timer: WakeTimer,
}

/// A record whose last try has failed.
#[derive(Debug)]
struct FailedRecord {
    meta: RecordMeta,
    /// [`WaitingPlace::Queue`] or [`WaitingPlace::SetAside`].
    place: WaitingPlace,
    /// The parts of the request that are still unsent after the last attempt.
    redelivery: Redelivery,
    message: String,
    since: UnixMillis,
    tries: u32,
    /// Since when the endpoint has answered this record with nothing but 401, 403 or 404.
    denied_since: Option<Millis>,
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
            for number in state.disk_finished.1.try_iter() {
                // The task may have stopped waiting.
                let _ = state.disk_replies.deliver(number, ());
            }
            if !state.may_end() {
                self.send_pending();
            } else if state.is_idle() {
                break;
            } else {
                // Cancel the requests in flight. The loop outlives the sender, so they could
                // otherwise arrive after those of its successor.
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

    /// Looks at the deadlines, and sends what is pending. To be called on each tick of the alarm.
    pub fn on_tick_100ms(&self) {
        let now = self.0.now();
        self.0.on_tick_100ms(now);
        // Ignore expired skips: the operator has already been given an error.
        for skip in self.0.skips.try_iter().filter(|skip| now < skip.due) {
            self.spawn(async |state| state.skip(skip).await);
        }
        self.send_pending();
    }

    /// Sends all records that may be sent now.
    pub fn send_pending(&self) {
        let state = &*self.0;
        let now = state.now();
        // One more tick follows the last record, to publish that the queue is empty.
        let depth = state.queue.depth();
        let is_empty = depth.is_empty() && depth.oldest().is_none() && state.is_idle();
        state.alarm.set(if is_empty { now.after(IDLE_TICK) } else { now });
        state.take_endpoint_change();
        if state.stop_time.get().is_some() {
            if state.may_end() {
                state.waker.wake();
            }
            return;
        }
        state.dispatch.borrow_mut().advance_sent_mark(state.queue.depth().sent());
        loop {
            self.start_requests();
            // One at a time: reading the series of a record takes longer than starting another.
            let mut taken = 0;
            while state.take_next() {
                self.start_requests();
                taken += 1;
                if taken == QUEUE_RECORDS_PER_TURN {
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
            // Check again: records that arrived before `set_wanted` caused no wake-up.
            let sent = state.queue.depth().sent();
            let is_marked = waits_for_mark && state.dispatch.borrow_mut().advance_sent_mark(sent);
            let is_empty = state.outputs.requests.is_empty() && state.outputs.fresh.is_empty();
            if !is_marked && (!can_start || is_empty) {
                break;
            }
        }
        if let Some(due) = state.dispatch.borrow().due(now) {
            state.timer.wake_in(due.since(now).into());
        }
    }

    /// Spawns a task for each record that may be sent now. Retries of set-aside records go first.
    fn start_requests(&self) {
        let (state, now) = (&*self.0, self.0.now());
        if state.aside.borrow().holds_up_queue(now) {
            // Wait for records in flight: one may be about to be set aside, and the retry round
            // must send it in order.
            let dispatch = state.dispatch.borrow();
            if dispatch.in_flight() > 0 || dispatch.is_paused(now) {
                return;
            }
            drop(dispatch);
            let record = state.aside.borrow_mut().poll_start(now);
            if let Some(record) = record {
                self.spawn(async move |state| Box::pin(state.send_aside(record)).await);
            }
        }
        while !state.aside.borrow().holds_up_queue(now) {
            let Some((sequence, request)) = state.dispatch.borrow_mut().poll_start(now) else {
                return;
            };
            let meta = state.dispatch.borrow().meta(sequence).expect("it has just started");
            let request = request.with_source(meta.source);
            self.spawn(async move |state| state.send_record(meta, request).await);
        }
    }

    /// Runs `work` as a task of its own, and then sends what is pending.
    fn spawn(&self, work: impl AsyncFnOnce(&QueueSenderState) + 'static) {
        let sender = self.clone();
        monoio::spawn(async move {
            work(&sender.0).await;
            sender.send_pending();
        });
    }
}

impl QueueSenderState {
    fn now(&self) -> Millis {
        self.setup.clock.now()
    }

    /// Returns whether the sender was stopped, and either nothing is in flight or time is up.
    fn may_end(&self) -> bool {
        self.stop_time.get().is_some_and(|deadline| self.is_idle() || self.now() >= deadline)
    }

    fn is_idle(&self) -> bool {
        self.dispatch.borrow().in_flight() == 0 && !self.aside.borrow().is_in_flight()
    }

    /// Applies the endpoint settings of any reloads since the last call.
    fn take_endpoint_change(&self) {
        for (endpoint, decoded_bytes_max) in self.changes.try_iter() {
            self.decoded_bytes_max.update(|it| it.max(decoded_bytes_max));
            let has_moved = self.has_moved_from(&endpoint);
            let endpoints = Endpoints::new(vec![endpoint]);
            self.connections.close_unused(|to| endpoints.is_current(to));
            self.endpoints.replace(endpoints);
            if has_moved {
                self.dispatch.borrow_mut().on_address_changed();
                self.aside.borrow_mut().end_pause();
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
            decoded_bytes_max: self.decoded_bytes_max.get(),
            sources: &self.setup.sources,
            losses: &self.setup.losses,
            traffic: Traffic::Writes,
        }
    }

    fn on_tick_100ms(&self, now: Millis) {
        self.deadlines.sweep(now, false);
        self.connections.prune(now);
        let (depth, oldest) = (self.queue.depth(), self.oldest());
        depth.set_oldest(oldest);
        self.make_room_aside();
        self.publish_waiting();
        self.outputs.notices.try_iter().for_each(|notice| self.on_notice(&notice));
    }

    /// Returns the arrival time of the oldest unsent record. If none has been read yet, it is
    /// unknown, and the last known time stands in.
    fn oldest(&self) -> Option<UnixMillis> {
        let depth = self.queue.depth();
        let last_known = || depth.oldest().unwrap_or(self.setup.clock.unix_now());
        let oldest = self.dispatch.borrow().oldest();
        let aside = self.aside.borrow();
        let in_queue = oldest.or_else(|| (depth.records() > aside.records()).then(last_known));
        in_queue.into_iter().chain(aside.oldest()).min()
    }

    /// Takes one record from the backlog and one fresh one. Returns whether there was any.
    fn take_next(&self) -> bool {
        let mut dispatch = self.dispatch.borrow_mut();
        let fresh = self.outputs.fresh.try_recv().ok();
        let next = self.outputs.requests.try_recv().ok();
        let is_any = fresh.is_some() || next.is_some();
        if let Some(QueuedRequest { meta, request, .. }) = fresh {
            dispatch.on_fresh(meta, request);
        }
        if let Some(QueuedRequest { meta, request, .. }) = next {
            let series = match dispatch.needs_series() {
                true => self.series_reader.borrow_mut().read(&request),
                false => SeriesSet::Unknown,
            };
            dispatch.on_read(meta, request, series);
        }
        is_any
    }

    /// Finishes a record that was sent or given up, and advances the persisted send position.
    fn on_ended(&self, sequence: Sequence) {
        self.failed.borrow_mut().remove(&sequence);
        let covered = self.queue.sent(sequence);
        let mut dispatch = self.dispatch.borrow_mut();
        dispatch.on_ended(sequence);
        dispatch.advance_sent_mark(covered);
    }
}
