//! The thread of one core: a loop that serves its connections until it is told to stop.

use std::cell::{Cell, RefCell};
use std::io;
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use crossbeam::channel::{Receiver, Sender, bounded};
use monoio::io::AsyncReadRent as _;
use monoio::net::{TcpStream, UnixStream as AsyncUnixStream};

use crate::access::password_checker::{PasswordChecker, PendingChecks};
use crate::base::limits::BEAT;
use crate::base::time::Millis;
use crate::cluster::io::cluster_sync::ClusterMode;
use crate::election::group_state::GroupRegistry;
use crate::handover::io::messages::{CoordinatorToCore, CoreToCoordinator};
use crate::handover::io::replay_buffer::ReplayBuffer;
use crate::handover::memory::{HandoverMemory, MemoryShare};
use crate::journal::io::hold_dir::HoldDir;
use crate::proxy::conn;
use crate::proxy::core::{Accepted, ConfigChange, Core, CoreHandle, CoreJournal, CoreSettings};
use crate::proxy::failed_replays::FailedReplays;
use crate::proxy::{journaling, replay};
use crate::queue::io::disk::LockedDir;
use crate::queue::io::handle::PendingAppends;
use crate::queue::io::sender::{CoreSenders, UnstartedSender};
use crate::runtime::buffers::{BodyPool, ReadPool};
use crate::runtime::clock::{Clock, Deadlines, unix_now};
use crate::runtime::driver::{self, DriverChoice, DriverKind};
use crate::runtime::log::Log;
use crate::runtime::metrics::Counter;
use crate::upstream::conn::ConnPool;
use crate::upstream::known_sources::KnownSources;
use crate::wire::http::date::HttpDate;

#[derive(Clone)]
pub struct WorkerSettings {
    pub settings: Arc<CoreSettings>,
    pub groups: Arc<GroupRegistry>,
    pub known_sources: Arc<KnownSources>,
    pub clock: Clock,
    pub log: Log,
    pub driver: DriverChoice,
    /// Free bytes in front of every request buffer.
    pub headroom: usize,
    pub memory: Arc<HandoverMemory>,
    /// Memory that a core may keep ready, of that for hand-overs.
    pub idle_bytes_max: usize,
    pub coordinator: Sender<CoreToCoordinator>,
    /// `None`: everybody may push.
    pub password_checker: Option<Arc<PasswordChecker>>,
    /// `None`: the core is not pinned.
    pub cpu: Option<usize>,
    /// See [`CoreJournal::copies`].
    pub copies: Option<ClusterMode>,
}

/// A core that runs.
pub struct Worker {
    pub handle: Arc<CoreHandle>,
    pub driver: DriverKind,
    thread: JoinHandle<io::Result<()>>,
}

impl Worker {
    /// Returns when the core's loop runs.
    pub fn start(
        index: usize,
        start: WorkerSettings,
        hold_dir: Option<HoldDir<LockedDir>>,
    ) -> io::Result<Worker> {
        let (waker, wake_reader) = UnixStream::pair()?;
        waker.set_nonblocking(true)?;
        let own_waker = waker.try_clone()?;
        let handle = Arc::new(CoreHandle::new(index, waker));
        let (ready, started) = bounded(1);
        let own_handle = handle.clone();
        let thread =
            std::thread::Builder::new().name(format!("core-{index}")).spawn(move || {
                pin(start.cpu);
                driver::run(start.driver, |driver| async move {
                    wake_reader.set_nonblocking(driver.wants_nonblocking())?;
                    let wake_reader = AsyncUnixStream::from_std(wake_reader)?;
                    let core = Rc::new(new_core(own_handle, start, hold_dir, own_waker, driver));
                    let _ = ready.send(driver);
                    run(core, wake_reader).await
                })?
            })?;
        Worker::when_started(handle, thread, &started)
    }

    fn when_started(
        handle: Arc<CoreHandle>,
        thread: JoinHandle<io::Result<()>>,
        started: &Receiver<DriverKind>,
    ) -> io::Result<Worker> {
        match started.recv() {
            Ok(driver) => Ok(Worker { handle, driver, thread }),
            Err(_) => match thread.join() {
                Ok(Err(error)) => Err(error),
                Ok(Ok(())) | Err(_) => Err(io::Error::other("a core ended before it began")),
            },
        }
    }

    /// Waits until the core has ended.
    pub fn join(self) -> io::Result<()> {
        self.thread.join().unwrap_or_else(|_| Err(io::Error::other("a core panicked")))
    }
}

fn new_core(
    handle: Arc<CoreHandle>,
    start: WorkerSettings,
    hold_dir: Option<HoldDir<LockedDir>>,
    waker: UnixStream,
    driver: DriverKind,
) -> Core {
    // Any odd start will do; the time makes two processes differ.
    let seed = u64::from(std::process::id()) << 8 | handle.index as u64 | 1;
    let memory_share = MemoryShare::new(start.memory);
    let body_pool = BodyPool::new(start.idle_bytes_max);
    let wake = || {
        let handle = handle.clone();
        Box::new(move || handle.wake())
    };
    let appends = PendingAppends::new(wake());
    let password_checks = PendingChecks::new(wake());
    let replay_buffer =
        ReplayBuffer::new(handle.index, memory_share, body_pool, start.coordinator, start.clock);
    Core {
        replay_buffer,
        journal: CoreJournal {
            hold_dir: hold_dir.map(RefCell::new),
            copies: start.copies,
            ..CoreJournal::default()
        },
        appends,
        known_sources: start.known_sources,
        failed_replays: FailedReplays::default(),
        senders: CoreSenders::default(),
        password_checker: start.password_checker,
        password_checks,
        tls_faults_logged: RefCell::default(),
        zstd_refused_by: RefCell::default(),
        conn_pool: ConnPool::default(),
        name: format!("core {}", handle.index),
        body_scratch: RefCell::default(),
        handle,
        config: RefCell::new(Rc::new(start.settings)),
        groups: start.groups,
        driver,
        clock: start.clock,
        log: start.log,
        deadlines: Deadlines::new(waker),
        read_pool: ReadPool::new(start.headroom),
        draining: Cell::new(false),
        last_reading: Cell::default(),
        date: Cell::new(HttpDate::at(unix_now())),
        jitter: Cell::new(seed),
    }
}

/// Runs until the core is told to stop and its last connection has ended.
async fn run(core: Rc<Core>, mut wake_reader: AsyncUnixStream) -> io::Result<()> {
    let mut wakes = vec![0; 64];
    let mut last_beat = Millis(0);
    loop {
        let (read, back) = wake_reader.read(wakes).await;
        wakes = back;
        if read? == 0 {
            return Err(io::Error::other("the stream that wakes this core is closed"));
        }
        while let Some(accepted) = core.handle.take() {
            serve_connection(&core, accepted);
        }
        while let Some(change) = core.handle.take_change() {
            match change {
                ConfigChange::Settings(settings, taken) => {
                    core.on_config(settings);
                    // The other end may have given up waiting.
                    let _ = taken.try_send(());
                }
                ConfigChange::Queue(sender) => start_sender(&core, *sender),
            }
        }
        while let Some(message) = core.handle.mailbox.take() {
            on_message(&core, message);
        }
        core.appends.on_wake();
        core.password_checks.on_woken();
        core.deadlines.resume_yielded();
        core.replay_buffer.wake_parked();
        let now = core.now();
        let stops_at = core.handle.stops_at();
        core.draining.set(stops_at.is_some());
        // Where endpoints have queues the core is woken far more often than it beats.
        let is_beat = now.since(last_beat) >= Millis(BEAT.0 / 2);
        if is_beat || core.draining.get() {
            core.replay_buffer.on_beat(&core.handle.counters);
            core.deadlines.sweep(now, core.draining.get());
            core.conn_pool.prune(now);
        }
        if is_beat {
            journaling::on_beat(&core);
            core.failed_replays.on_beat(now);
            core.senders.on_beat();
            core.date.set(HttpDate::at(core.clock.unix_now()));
            last_beat = now;
        }
        // Relaxed: lone numbers; the beat is read by a watcher that is late anyway.
        core.handle.load.beat.store(now.0, Ordering::Relaxed);
        let idle = core.handle.load.connections.load(Ordering::Relaxed) == 0;
        if let Some(deadline) = stops_at.filter(|deadline| idle || now >= *deadline) {
            // This core stores no more requests. Those of other cores are sent after the restart.
            core.senders.stop(deadline);
            if core.senders.are_gone() || now >= deadline.after(BEAT.times(2)) {
                core.conn_pool.close_all();
                return Ok(());
            }
        }
    }
}

fn on_message(core: &Rc<Core>, message: CoordinatorToCore) {
    match message {
        CoordinatorToCore::Gather(group, epoch, wanted) => {
            core.replay_buffer.on_gather(&group, epoch, wanted)
        }
        CoordinatorToCore::Verdict(group, id, verdict) => {
            core.replay_buffer.on_verdict(group, id, verdict)
        }
        CoordinatorToCore::Replayed(group, to) => core.replay_buffer.on_replayed(&group, to),
        CoordinatorToCore::List(group, source) => core.replay_buffer.on_list(&group, source),
        CoordinatorToCore::Inherit(group, source, inherited, at) => {
            journaling::inherit(core, &group, source, inherited, at)
        }
        CoordinatorToCore::Move { source, from, to } => {
            core.replay_buffer.on_move(source, &from, &to)
        }
        CoordinatorToCore::Send(group, id, request) => {
            let core = core.clone();
            monoio::spawn(async move {
                let (outcome, dropped) = replay::send_held(&core, &group, &request).await;
                core.replay_buffer
                    .tell_coordinator(CoreToCoordinator::ReplaySent(group, id, outcome, dropped));
            });
        }
    }
}

/// Runs a queue's sender until it is stopped.
fn start_sender(core: &Rc<Core>, unstarted: UnstartedSender) {
    let name = unstarted.endpoint().name.clone();
    let task = match unstarted.begin(core.driver) {
        Ok(task) => task,
        Err(error) => {
            let what = format!("queue of endpoint '{name}' is not sent from: {error}");
            return core.log.error(&what);
        }
    };
    let sender = task.handle();
    core.senders.add(sender.clone());
    let core = core.clone();
    monoio::spawn(async move {
        task.run().await;
        core.senders.remove(&sender);
        // A thread that waits for the last sender looks now.
        core.handle.wake();
    });
}

/// Counts a connection until its task has ended, however it ends.
struct ConnectionCount(Rc<Core>);

impl Drop for ConnectionCount {
    fn drop(&mut self) {
        // Relaxed: a lone count, see `CoreHandle::offer`.
        self.0.handle.load.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

fn serve_connection(core: &Rc<Core>, accepted: Accepted) {
    let counted = ConnectionCount(core.clone());
    let Accepted { stream, peer, number } = accepted;
    let Ok(stream) = TcpStream::from_std(stream) else { return };
    core.handle.counters.add(Counter::Connections, 1);
    let core = core.clone();
    monoio::spawn(async move {
        conn::serve(core, stream, peer, number).await;
        drop(counted);
    });
}

/// The processors this process may run on.
pub fn cpus() -> Vec<usize> {
    let Ok(set) = rustix::thread::sched_getaffinity(None) else { return Vec::new() };
    (0..rustix::thread::CpuSet::MAX_CPU).filter(|cpu| set.is_set(*cpu)).collect()
}

fn pin(cpu: Option<usize>) {
    if let Some(cpu) = cpu {
        let mut set = rustix::thread::CpuSet::new();
        set.set(cpu);
        // A core that is not pinned works as well, only its cache is colder.
        let _ = rustix::thread::sched_setaffinity(None, &set);
    }
}
