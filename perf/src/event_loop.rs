//! The event loop of a run, with its tasks and its clock.
//!
//! All times are milliseconds since 1970, as those of samples are.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::{AbortHandle, abortable};
use monoio::time::sleep;
use monoio::{FusionDriver, RuntimeBuilder};

use crate::fault::{During, Fault};

const POLL: Duration = Duration::from_millis(250);

/// A task that ends when it is dropped.
#[must_use]
pub struct Task(AbortHandle);

impl Task {
    pub fn spawn(work: impl Future<Output = ()> + 'static) -> Task {
        let (work, handle) = abortable(work);
        monoio::spawn(work);
        Task(handle)
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Runs `work` to its end on this thread.
pub fn block_on<T>(work: impl Future<Output = Result<T, Fault>>) -> Result<T, Fault> {
    let runtime = RuntimeBuilder::<FusionDriver>::new().enable_timer().build();
    runtime.during("the event loop")?.block_on(async {
        let outcome = work.await;
        // Dropped tasks close their sockets in a further turn, and the next run needs the descriptors.
        sleep(POLL).await;
        outcome
    })
}

pub fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64
}

pub async fn sleep_until(time_ms: i64) {
    if let Ok(early_ms @ 1..) = u64::try_from(time_ms - now_ms()) {
        sleep(Duration::from_millis(early_ms)).await;
    }
}

/// Returns whether `is_done` has become true before `end_ms`.
pub async fn poll_until(
    end_ms: i64,
    mut is_done: impl AsyncFnMut() -> Result<bool, Fault>,
) -> Result<bool, Fault> {
    while now_ms() < end_ms {
        if is_done().await? {
            return Ok(true);
        }
        sleep_until(end_ms.min(now_ms() + POLL.as_millis() as i64)).await;
    }
    Ok(false)
}
