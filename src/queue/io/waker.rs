//! Wakes a queue's sender on the loop of its core: from another thread, or after a time.

use std::io::{self, Write as _};
use std::os::unix::net;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam::channel::{RecvTimeoutError, Sender, unbounded};

use crate::base::limits::TICK_100MS;

/// Wakes a queue's sender from any thread. Cheap to clone, and never blocks.
#[derive(Clone, Debug)]
pub struct SenderWaker(Arc<WakerState>);

#[derive(Debug)]
struct WakerState {
    stream: net::UnixStream,
    /// The sender is ready for new records, and wants to be woken for them.
    is_wanted: AtomicBool,
}

/// Receiving end of a waker, for the loop of a sender.
#[derive(Debug)]
pub struct WakeReceiver {
    pub stream: net::UnixStream,
    /// Lets the sender wake itself.
    pub waker: SenderWaker,
    /// Lets the sender's deadlines wake it.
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
        // If the socket's buffer is full, a wake-up is already pending.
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

    /// Sets whether new records wake the sender. The sender must then check for records that
    /// arrived before this call.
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

    /// Wakes the sender after `span`. Only the earliest pending time is kept; the sender then sets
    /// the next one.
    pub fn wake_in(&self, span: Duration) {
        // Longer waits are left to the 100 ms tick, which may be up to half a tick late.
        if span < Duration::from(TICK_100MS) * 3 / 2 {
            let _ = self.0.send(Instant::now() + span);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn a_timer_wakes_each_time_that_it_is_asked_to_before_the_next_tick() {
        let (waker, mut receiver) = SenderWaker::new().expect("a pair of sockets");
        let timer = WakeTimer::start(waker).expect("a thread");
        let timeout = Some(Duration::from_secs(10));
        receiver.stream.set_read_timeout(timeout).expect("it is open");
        for _ in 0..3 {
            for span_ms in [90, 5, 60] {
                timer.wake_in(Duration::from_millis(span_ms));
            }
            receiver.stream.read_exact(&mut [0]).expect("it wakes");
        }
    }
}
