//! A helper thread for each core, which decodes and encodes bodies too large for the event loop.
//!
//! A 64 MiB body takes 100 ms, and an event loop can't preempt that work. The kernel can: the
//! thread runs on its core's CPU, and is preempted whenever the core has work.
//!
//! The thread runs one job at a time. A task that submits its next job without awaiting anything
//! else keeps the thread. So only one large body's samples are in memory on their way to the
//! ledger.

use std::cell::{Cell, OnceCell, RefCell};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use crossbeam::channel::{Receiver, Sender, bounded, unbounded};

use crate::ledger::io::body_reader::BodyReader;
use crate::ledger::io::context::LedgerContext;
use crate::wire::remote_write::encoding::Decoder;

/// The thread frees its memory after this time without a job. Within a sender's batch deadline, the
/// page faults of new buffers would cost a tenth of each body's time.
const IDLE: Duration = Duration::from_secs(6);

/// A callback that wakes the core's event loop.
type Wake = dyn Fn() + Send + Sync;
type Job = Box<dyn FnOnce(&mut BodyReader) + Send>;

/// A core's handle to its helper thread for decoding and encoding large bodies.
pub struct SideReader {
    context: Arc<LedgerContext>,
    wake: Arc<Wake>,
    /// The thread's inbox, created with the first large body. `None` if spawning has failed.
    jobs: OnceCell<Option<Sender<Job>>>,
    is_busy: Cell<bool>,
    /// Tasks that wait for the thread to become free, or for their job's result.
    waiting: RefCell<Vec<Waker>>,
}

/// A guard that frees the thread for the next task when dropped.
struct Turn<'s>(&'s SideReader);

impl SideReader {
    /// The thread calls `wake` after each job, and the core then has to call [`SideReader::on_woken`].
    pub fn new(context: Arc<LedgerContext>, wake: Arc<Wake>) -> SideReader {
        let (jobs, is_busy, waiting) = Default::default();
        SideReader { context, wake, jobs, is_busy, waiting }
    }

    /// Runs `work` on the thread, or with the core's `own` reader if no thread can be started.
    pub async fn run<T: Send + 'static>(
        &self,
        own: &RefCell<BodyReader>,
        work: impl FnOnce(&mut BodyReader) -> T + Send + 'static,
    ) -> T {
        let start = || start(self.wake.clone(), self.context.clone());
        let Some(jobs) = self.jobs.get_or_init(start) else { return work(&mut own.borrow_mut()) };
        let _turn = self.wait_for(|| (!self.is_busy.replace(true)).then(|| Turn(self))).await;
        let (limit, (done, result)) = (own.borrow().decoded_bytes_max, bounded(1));
        let job = move |reader: &mut BodyReader| {
            reader.decoded_bytes_max = limit;
            // Sending fails only if the core has ended, and the waiting task with it.
            let _ = done.send(work(reader));
        };
        jobs.send(Box::new(job)).expect("the thread runs for as long as it can get jobs");
        self.wait_for(|| result.try_recv().ok()).await
    }

    /// To be called whenever the core is woken.
    pub fn on_woken(&self) {
        self.waiting.take().into_iter().for_each(Waker::wake);
    }

    /// Calls `found` after each wake-up of the core until it returns a value.
    async fn wait_for<T>(&self, found: impl Fn() -> Option<T>) -> T {
        poll_fn(|context| {
            let found = found().map_or(Poll::Pending, Poll::Ready);
            self.waiting.borrow_mut().extend(found.is_pending().then(|| context.waker().clone()));
            found
        })
        .await
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.is_busy.set(false);
        self.0.on_woken();
    }
}

/// Spawns the helper thread and returns its job queue, or `None` if spawning fails.
fn start(wake: Arc<Wake>, context: Arc<LedgerContext>) -> Option<Sender<Job>> {
    // Unbounded is safe: a job is sent only after the previous one has finished.
    let (jobs, inbox) = unbounded();
    let thread = std::thread::Builder::new().name("side reader".into());
    thread.spawn(move || run(&inbox, &*wake, &context)).ok().map(|_| jobs)
}

fn run(inbox: &Receiver<Job>, wake: &Wake, context: &LedgerContext) {
    // Each new decoder gets a new generation, so that its messages are not mistaken for another
    // decoder's. Generation 0 is the core's own.
    for (generation, first) in (1..).zip(inbox) {
        let mut reader = context.body_reader(0);
        reader.decoder = Decoder::of_generation(generation);
        for job in
            std::iter::once(first).chain(std::iter::from_fn(|| inbox.recv_timeout(IDLE).ok()))
        {
            job(&mut reader);
            wake();
        }
    }
}
