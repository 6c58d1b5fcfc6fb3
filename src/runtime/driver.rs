//! Choice of the event loop: io_uring where the kernel allows it, epoll elsewhere.
//!
//! The only reliable test is to build the ring: containers often forbid the call, and older kernels
//! refuse the flags. The default flags are never used, because they cost a quarter more CPU.
//! `SO_BUSY_POLL` and a plain `send(2)` gain nothing measurable over loopback.

use std::future::Future;
use std::io;

use monoio::{IoUringDriver, LegacyDriver, RuntimeBuilder};

/// Value of `--driver`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DriverChoice {
    /// io_uring if the kernel allows it, else epoll.
    #[default]
    Auto,
    /// io_uring or an error.
    Uring,
    Epoll,
}

/// The event loop that was built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DriverKind {
    /// io_uring that runs completions when the core asks for them (Linux 6.1).
    UringDeferred,
    /// io_uring that runs completions at the core's next system call (Linux 5.19).
    UringCooperative,
    Epoll,
}

impl DriverKind {
    /// Returns whether this driver needs non-blocking sockets. io_uring does its own waiting, and
    /// would return EAGAIN for them.
    pub fn wants_nonblocking(self) -> bool {
        self == DriverKind::Epoll
    }

    /// Name for the log.
    pub fn name(self) -> &'static str {
        match self {
            DriverKind::UringDeferred => "io_uring",
            DriverKind::UringCooperative => "io_uring (cooperative)",
            DriverKind::Epoll => "epoll",
        }
    }
}

/// Entries of a core's submission ring: more than a core submits between two waits. A full ring is
/// submitted early, and nothing is lost.
const RING_ENTRIES: u32 = 1024;

/// Builds an event loop on this thread and runs the future of `make` to its end.
pub fn run<F: Future>(
    choice: DriverChoice,
    make: impl FnOnce(DriverKind) -> F,
) -> io::Result<F::Output> {
    let uring = match choice {
        DriverChoice::Epoll => Err(io::Error::from(io::ErrorKind::Unsupported)),
        DriverChoice::Auto | DriverChoice::Uring => build_uring(),
    };
    match (uring, choice) {
        (Ok((mut runtime, kind)), _) => Ok(runtime.block_on(make(kind))),
        (Err(error), DriverChoice::Uring) => Err(error),
        (Err(_), DriverChoice::Auto | DriverChoice::Epoll) => {
            let mut runtime = RuntimeBuilder::<LegacyDriver>::new().build()?;
            Ok(runtime.block_on(make(DriverKind::Epoll)))
        }
    }
}

fn build_uring() -> io::Result<(monoio::Runtime<IoUringDriver>, DriverKind)> {
    let mut deferred = io_uring::IoUring::builder();
    deferred.setup_single_issuer().setup_defer_taskrun();
    let mut cooperative = io_uring::IoUring::builder();
    cooperative.setup_coop_taskrun();
    let build = |ring: io_uring::Builder| {
        RuntimeBuilder::<IoUringDriver>::new()
            .uring_builder(ring)
            .with_entries(RING_ENTRIES)
            .build()
    };
    build(deferred)
        .map(|runtime| (runtime, DriverKind::UringDeferred))
        .or_else(|_| build(cooperative).map(|runtime| (runtime, DriverKind::UringCooperative)))
}
