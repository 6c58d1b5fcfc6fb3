//! A thread beside each core, for bodies that are too large to be read between other requests.
//!
//! A body of 64 MiB takes a tenth of a second, and an event loop can't put it aside halfway. The kernel can: the
//! thread runs on its core's processor, and gives way whenever the core has something to do.
//!
//! The thread has one job at a time. A task that has just had its turn gets the next one too, if it asks without
//! a wait in between. So the samples of only one large body lie in memory on their way to the ledger.

use std::cell::{Cell, OnceCell, RefCell};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use crossbeam::channel::{Receiver, Sender, bounded, unbounded};

use crate::ledger::io::body_reader::BodyReader;
use crate::ledger::io::context::LedgerContext;
use crate::wire::remote_write::encoding::{self, Decoder};

/// Three times a request of 2000 samples, and 2 to 8 ms of work.
const DECODED_ON_CORE_BYTES_MAX: usize = 2 << 20;
/// The thread frees its memory after this time without a job.
const IDLE: Duration = Duration::from_secs(1);

type Wake = dyn Fn() + Send + Sync;
type Job = Box<dyn FnOnce(&mut BodyReader) + Send>;

/// The thread on which a body is read and written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReaderPlace {
    Core,
    Side,
}

impl ReaderPlace {
    pub fn of(body: &[u8]) -> ReaderPlace {
        match encoding::room_for(body, usize::MAX) {
            Ok(bytes) if bytes > DECODED_ON_CORE_BYTES_MAX => ReaderPlace::Side,
            Ok(_) | Err(_) => ReaderPlace::Core,
        }
    }
}

pub struct SideReader {
    context: Arc<LedgerContext>,
    wake: Arc<Wake>,
    /// The thread starts with the first large body. `None`: the system has refused it.
    jobs: OnceCell<Option<Sender<Job>>>,
    is_busy: Cell<bool>,
    waiting: RefCell<Vec<Waker>>,
}

/// Frees the thread for the next task.
struct Turn<'s>(&'s SideReader);

impl SideReader {
    /// The thread calls `wake` after each job, and the core then has to call [`SideReader::on_woken`].
    pub fn new(context: Arc<LedgerContext>, wake: Arc<Wake>) -> SideReader {
        let (jobs, is_busy, waiting) = Default::default();
        SideReader { context, wake, jobs, is_busy, waiting }
    }

    /// Runs `work` with the reader of this place. `own` is the core's.
    pub async fn run<T: Send + 'static>(
        &self,
        (place, own): (ReaderPlace, &RefCell<BodyReader>),
        work: impl FnOnce(&mut BodyReader) -> T + Send + 'static,
    ) -> T {
        let start = || start(self.wake.clone(), self.context.clone());
        let jobs = (place == ReaderPlace::Side).then(|| self.jobs.get_or_init(start).as_ref());
        let Some(jobs) = jobs.flatten() else { return work(&mut own.borrow_mut()) };
        let _turn = self.wait_for(|| (!self.is_busy.replace(true)).then(|| Turn(self))).await;
        let (limit, (done, result)) = (own.borrow().decoded_bytes_max, bounded(1));
        let job = move |reader: &mut BodyReader| {
            reader.decoded_bytes_max = limit;
            // The task is gone only if its core has ended.
            let _ = done.send(work(reader));
        };
        jobs.send(Box::new(job)).expect("the thread runs for as long as it can get jobs");
        self.wait_for(|| result.try_recv().ok()).await
    }

    /// To be called whenever the core is woken.
    pub fn on_woken(&self) {
        self.waiting.take().into_iter().for_each(Waker::wake);
    }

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

fn start(wake: Arc<Wake>, context: Arc<LedgerContext>) -> Option<Sender<Job>> {
    // A job is sent only when the one before is done.
    let (jobs, inbox) = unbounded();
    let thread = std::thread::Builder::new().name("side reader".into());
    thread.spawn(move || run(&inbox, &*wake, &context)).ok().map(|_| jobs)
}

fn run(inbox: &Receiver<Job>, wake: &Wake, context: &LedgerContext) {
    // The core's own decoder is of generation 0.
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
