//! The deadlines of a core's connections.
//!
//! A timer per read and write would be set and cleared four times per request. Instead, each
//! connection stores its deadline in a cell, and a sweep over all cells wakes those that are due,
//! on the first 100 ms tick after the earliest. A timeout can therefore fire up to 100 ms late,
//! which suits timeouts of a second or more.
//!
//! This module also keeps busy connections from starving others. On epoll, a read of bytes that
//! have already arrived completes at once, so a client that sends without pause would monopolize
//! the core. After a number of such reads, the connection yields until the core has run all others.

use std::cell::{Cell, RefCell};
use std::future::{Future, poll_fn};
use std::io::Write as _;
use std::os::unix::net::UnixStream;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use crate::base::limits::CORE_SLEEP_MAX;
use crate::base::time::Millis;
use crate::runtime::alarm::Alarm;

/// The deadline passed before the work was done. The work has been dropped, so a socket that it
/// used may only be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Elapsed;

/// Kinds of waits, which a shutdown treats differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BusyOrIdleWait {
    /// The wait is for something that is under way, and a shutdown lets it finish.
    Busy,
    /// The wait is for something that may never come, and a shutdown ends it at once.
    Idle,
}

/// Deadline of one connection.
#[derive(Debug)]
pub struct DeadlineSlot {
    due: Cell<Millis>,
    busy_or_idle: Cell<BusyOrIdleWait>,
    is_over: Cell<bool>,
    waker: RefCell<Option<Waker>>,
    /// The number of operations in a row that completed without waiting.
    immediate_completions: Cell<u32>,
    shared: Rc<SharedBySlots>,
}

#[derive(Debug)]
struct SharedBySlots {
    /// The tasks that have yielded to let others run.
    yielded: RefCell<Vec<Waker>>,
    /// Wakes the core to resume them.
    wake_socket: UnixStream,
    /// No slot is due before this time, and the alarm is set for it.
    next_sweep: Cell<Millis>,
    alarm: Arc<Alarm>,
}

/// Number of operations that may complete immediately before the task must yield. Pipelined small
/// requests stay fast, and a core still runs all tasks within a millisecond.
const IMMEDIATE_COMPLETIONS_MAX: u32 = 64;

const NEVER: Millis = Millis(u64::MAX);

impl DeadlineSlot {
    /// Runs `work` until it is done, or until `due`.
    pub async fn within<T>(
        &self,
        due: Millis,
        busy_or_idle: BusyOrIdleWait,
        work: impl Future<Output = T>,
    ) -> Result<T, Elapsed> {
        self.arm(due, busy_or_idle);
        let mut work = pin!(work);
        let mut has_waited = false;
        let done = poll_fn(|context| match work.as_mut().poll(context) {
            Poll::Ready(done) => Poll::Ready(Ok(done)),
            Poll::Pending => {
                has_waited = true;
                self.poll_elapsed(context)
            }
        });
        let done = done.await;
        self.due.set(NEVER);
        self.immediate_completions.set(if has_waited {
            0
        } else {
            self.immediate_completions.get() + 1
        });
        if self.immediate_completions.get() == IMMEDIATE_COMPLETIONS_MAX {
            self.immediate_completions.set(0);
            self.yield_to_others().await;
        }
        done
    }

    /// Waits until the core has run its other tasks. Simply waking itself would not do, because the
    /// task would be the next to run.
    pub async fn yield_to_others(&self) {
        let mut is_back = false;
        let round = poll_fn(|context| {
            if std::mem::replace(&mut is_back, true) {
                return Poll::Ready(());
            }
            let mut wakers = self.shared.yielded.borrow_mut();
            // With another task waiting, or a full pipe, the core will be woken anyway.
            if wakers.is_empty() {
                let _ = (&self.shared.wake_socket).write(&[1]);
            }
            wakers.push(context.waker().clone());
            Poll::Pending
        });
        round.await;
    }

    /// Sets the deadline for a wait that polls [`DeadlineSlot::poll_elapsed`] itself.
    pub fn arm(&self, due: Millis, busy_or_idle: BusyOrIdleWait) {
        self.is_over.set(false);
        self.busy_or_idle.set(busy_or_idle);
        self.due.set(due);
        if due < self.shared.next_sweep.get() {
            self.shared.next_sweep.set(due);
            self.shared.alarm.set(due);
        }
    }

    /// Returns [`Elapsed`] if the time is up. Otherwise the task is woken when it is.
    pub fn poll_elapsed<T>(&self, context: &mut Context<'_>) -> Poll<Result<T, Elapsed>> {
        if self.is_over.get() {
            return Poll::Ready(Err(Elapsed));
        }
        let mut waker = self.waker.borrow_mut();
        if !waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
            *waker = Some(context.waker().clone());
        }
        Poll::Pending
    }

    fn end(&self) {
        self.due.set(NEVER);
        self.is_over.set(true);
        if let Some(waker) = self.waker.borrow_mut().take() {
            waker.wake();
        }
    }
}

/// Deadlines of all connections of one core.
#[derive(Debug)]
pub struct Deadlines {
    slots: RefCell<Vec<Rc<DeadlineSlot>>>,
    shared: Rc<SharedBySlots>,
    /// A backlog request has already run in this pass of the event loop. See
    /// [`Deadlines::take_turn`].
    is_turn_taken: Cell<bool>,
}

impl Deadlines {
    /// Makes an empty set. Each byte written to `wake_socket` must make the core call
    /// [`Deadlines::resume_yielded`], and each tick of `alarm` [`Deadlines::sweep`].
    pub fn new(wake_socket: UnixStream, alarm: Arc<Alarm>) -> Deadlines {
        let (yielded, next_sweep) = Default::default();
        let shared = Rc::new(SharedBySlots { yielded, wake_socket, next_sweep, alarm });
        Deadlines { slots: RefCell::default(), shared, is_turn_taken: Cell::new(false) }
    }

    /// Wakes the tasks that have yielded. Called after the core has run all others.
    pub fn resume_yielded(&self) {
        self.is_turn_taken.set(false);
        let wakers = std::mem::take(&mut *self.shared.yielded.borrow_mut());
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Waits for permission to process one request of a backlog. Only one task gets it per pass of
    /// the event loop.
    ///
    /// A live request needs several passes of the loop. If every ready backlog request took its one
    /// or two milliseconds in the same pass, each pass would take tens of milliseconds.
    pub async fn take_turn(&self) {
        poll_fn(|context| {
            if self.is_turn_taken.replace(true) {
                self.shared.yielded.borrow_mut().push(context.waker().clone());
                return Poll::Pending;
            }
            // Wake the core, so that it ends this turn. If the socket is full, it will wake anyway.
            let _ = (&self.shared.wake_socket).write(&[1]);
            Poll::Ready(())
        })
        .await;
    }

    /// Registers a new deadline slot. Dropping the slot unregisters it.
    pub fn slot(&self) -> Rc<DeadlineSlot> {
        let slot = Rc::new(DeadlineSlot {
            due: Cell::new(NEVER),
            busy_or_idle: Cell::new(BusyOrIdleWait::Busy),
            is_over: Cell::new(false),
            waker: RefCell::new(None),
            immediate_completions: Cell::new(0),
            shared: self.shared.clone(),
        });
        self.slots.borrow_mut().push(slot.clone());
        slot
    }

    /// Ends the waits that are due, and all idle ones while `draining`.
    pub fn sweep(&self, now: Millis, draining: bool) {
        let SharedBySlots { next_sweep, alarm, .. } = &*self.shared;
        if draining || now >= next_sweep.get() {
            next_sweep.set(now.after(CORE_SLEEP_MAX));
            self.slots.borrow_mut().retain(|slot| {
                let idle = draining
                    && slot.busy_or_idle.get() == BusyOrIdleWait::Idle
                    && slot.due.get() != NEVER;
                if idle || slot.due.get() <= now {
                    slot.end();
                }
                next_sweep.update(|it| it.min(slot.due.get()));
                // A slot without another owner belongs to a closed connection.
                Rc::strong_count(slot) > 1
            });
        }
        alarm.set(next_sweep.get());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deadlines() -> Deadlines {
        Deadlines::new(UnixStream::pair().expect("a pair of sockets").0, Arc::default())
    }

    fn poll<T>(work: &mut std::pin::Pin<&mut impl Future<Output = T>>) -> Poll<T> {
        work.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_wait_ends_at_its_time_and_not_before() {
        let deadlines = deadlines();
        let slot = deadlines.slot();
        let mut wait =
            pin!(slot.within(Millis(100), BusyOrIdleWait::Busy, std::future::pending::<()>()));
        assert!(poll(&mut wait).is_pending());
        deadlines.sweep(Millis(99), true);
        assert!(poll(&mut wait).is_pending());
        deadlines.sweep(Millis(100), false);
        assert_eq!(poll(&mut wait), Poll::Ready(Err(Elapsed)));
    }

    #[test]
    fn the_alarm_is_set_for_the_first_wait_and_again_by_each_sweep() {
        let deadlines = deadlines();
        let (alarm, slots) = (&deadlines.shared.alarm, [deadlines.slot(), deadlines.slot()]);
        let tick = |now| {
            alarm.reset(NEVER);
            deadlines.sweep(Millis(now), false);
        };
        tick(0);
        assert_eq!(alarm.due(), CORE_SLEEP_MAX);
        slots[0].arm(Millis(900), BusyOrIdleWait::Busy);
        slots[1].arm(Millis(500), BusyOrIdleWait::Busy);
        assert_eq!(alarm.due(), Millis(500));
        tick(300);
        assert_eq!(alarm.due(), Millis(500));
        tick(500);
        assert_eq!(alarm.due(), Millis(900));
    }

    #[test]
    fn an_idle_wait_ends_when_we_shut_down_and_a_busy_one_does_not() {
        let deadlines = deadlines();
        let (idle, busy) = (deadlines.slot(), deadlines.slot());
        let forever = std::future::pending::<()>;
        let mut idle = pin!(idle.within(Millis(1000), BusyOrIdleWait::Idle, forever()));
        let mut busy = pin!(busy.within(Millis(1000), BusyOrIdleWait::Busy, forever()));
        assert!(poll(&mut idle).is_pending() && poll(&mut busy).is_pending());
        deadlines.sweep(Millis(1), false);
        assert!(poll(&mut idle).is_pending());
        deadlines.sweep(Millis(1), true);
        assert_eq!(poll(&mut idle), Poll::Ready(Err(Elapsed)));
        assert!(poll(&mut busy).is_pending());
    }

    #[test]
    fn work_that_is_done_in_time_is_not_disturbed_by_an_old_deadline() {
        let deadlines = deadlines();
        let slot = deadlines.slot();
        let mut first = pin!(slot.within(Millis(10), BusyOrIdleWait::Busy, async { 1 }));
        assert_eq!(poll(&mut first), Poll::Ready(Ok(1)));
        deadlines.sweep(Millis(1000), false);
        let mut second =
            pin!(slot.within(Millis(2000), BusyOrIdleWait::Busy, std::future::pending::<()>()));
        assert!(poll(&mut second).is_pending());
    }

    #[test]
    fn a_task_that_never_waits_yields_until_the_core_has_run_the_others() {
        let deadlines = deadlines();
        let slot = deadlines.slot();
        let mut greedy = pin!(async {
            for _ in 0..IMMEDIATE_COMPLETIONS_MAX {
                slot.within(NEVER, BusyOrIdleWait::Busy, async {})
                    .await
                    .expect("there is no deadline");
            }
        });
        assert!(poll(&mut greedy).is_pending());
        assert_eq!(deadlines.shared.yielded.borrow().len(), 1);
        deadlines.resume_yielded();
        assert!(poll(&mut greedy).is_ready());
    }

    #[test]
    fn one_task_has_the_turn_until_the_core_has_run_the_others() {
        let deadlines = deadlines();
        let (mut second, mut third) = (pin!(deadlines.take_turn()), pin!(deadlines.take_turn()));
        assert!(poll(&mut pin!(deadlines.take_turn())).is_ready());
        assert!(poll(&mut second).is_pending() && poll(&mut third).is_pending());
        deadlines.resume_yielded();
        assert!(poll(&mut second).is_ready() && poll(&mut third).is_pending());
        deadlines.resume_yielded();
        assert!(poll(&mut third).is_ready());
    }

    #[test]
    fn slots_of_ended_connections_are_given_back() {
        let deadlines = deadlines();
        drop(deadlines.slot());
        let kept = deadlines.slot();
        deadlines.sweep(Millis(1), false);
        assert_eq!(deadlines.slots.borrow().len(), 1);
        drop(kept);
    }
}
