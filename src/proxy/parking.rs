//! Requests that wait for their group to have a leader.

use std::cell::RefCell;
use std::collections::HashSet;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use crate::base::time::Millis;
use crate::runtime::alarm::Alarm;
use crate::runtime::deadlines::{BusyOrIdleWait, DeadlineSlot, Elapsed};

/// Tasks that wait for their core to be woken, in arrival order and without duplicates.
pub struct ParkedTasks {
    wakers: RefCell<Vec<Waker>>,
    /// The addresses of those tasks, to detect duplicates.
    tasks: RefCell<HashSet<usize>>,
    alarm: Arc<Alarm>,
}

impl ParkedTasks {
    /// A parked task sets the core's `alarm`, so it waits for 100 ms at most.
    pub fn new(alarm: Arc<Alarm>) -> ParkedTasks {
        ParkedTasks { wakers: RefCell::default(), tasks: RefCell::default(), alarm }
    }

    /// Waits until the core has been woken: the view may have changed.
    pub async fn wait_for_change(&self, slot: &DeadlineSlot, due: Millis) -> Result<(), Elapsed> {
        let mut is_back = false;
        let turned = poll_fn(|context| {
            if std::mem::replace(&mut is_back, true) {
                return Poll::Ready(());
            }
            self.add(context.waker());
            Poll::Pending
        });
        slot.within(due, BusyOrIdleWait::Busy, turned).await
    }

    /// Registers a task for the next wake-up. For futures that also have other reasons to wake.
    pub fn add(&self, waker: &Waker) {
        if self.tasks.borrow_mut().insert(waker.data().addr()) {
            self.wakers.borrow_mut().push(waker.clone());
            self.alarm.set_next();
        }
    }

    /// Lets the parked requests read the view again.
    pub fn wake_all(&self) {
        self.tasks.borrow_mut().clear();
        self.wakers.take().into_iter().for_each(Waker::wake);
    }
}
