//! Measures the turns of an event loop. A turn is the work on all events that were ready at once.
//!
//! The runtime has no hook for when it waits, and reading the clock twice per poll would cost a
//! small request 3 %. So the first poll of a turn reads the clock, and schedules a task at the end
//! of the run queue that reads it again.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use crate::base::time::{Millis, Nanos};
use crate::runtime::clock::Clock;

/// A turn is remembered for one to two such periods, so that a scrape each minute sees every one.
const LONGEST_TURN_WINDOW: Millis = Millis(60_000);

/// Once a turn has lasted this long, no further body is decoded in it. A typical request takes
/// about as long.
const TURN_TIME_BUDGET: Nanos = Nanos(1_000_000);

pub struct Turns {
    clock: Clock,
    began: Cell<Option<Nanos>>,
    last_task: RefCell<Option<Waker>>,
    longest: Cell<LongestTurns>,
}

/// The longest turn of a period, and that of the one before.
#[derive(Clone, Copy, Debug, Default)]
struct LongestTurns {
    period: u64,
    nanos: [u64; 2],
}

impl Turns {
    /// Must be called on the event loop.
    pub fn start(clock: Clock) -> Rc<Turns> {
        let (began, last_task, longest) = Default::default();
        let turns = Rc::new(Turns { clock, began, last_task, longest });
        let own = turns.clone();
        monoio::spawn(poll_fn(move |context| {
            own.last_task.borrow_mut().get_or_insert_with(|| context.waker().clone());
            if let Some(began) = own.began.take() {
                let (now, nanos) = own.clock.both();
                own.longest.set(own.longest.get().at(now).with(nanos.0 - began.0));
            }
            Poll::<()>::Pending
        }));
        turns
    }

    /// Spawns a task whose polls count towards the turn.
    pub fn spawn(self: &Rc<Turns>, task: impl Future<Output = ()> + 'static) {
        let (turns, mut task) = (self.clone(), Box::pin(task));
        monoio::spawn(poll_fn(move |context| {
            turns.on_work();
            task.as_mut().poll(context)
        }));
    }

    /// Begins a turn, unless one is under way.
    #[inline]
    pub fn on_work(&self) {
        if self.began.get().is_none() {
            self.began.set(Some(self.clock.nanos()));
            self.last_task.borrow().iter().for_each(Waker::wake_by_ref);
        }
    }

    /// Returns whether longer work should wait for the next turn.
    pub fn is_turn_budget_spent(&self) -> bool {
        self.began.get().is_some_and(|began| self.clock.nanos().0 - began.0 >= TURN_TIME_BUDGET.0)
    }

    pub fn longest(&self, now: Millis) -> Nanos {
        let [current, before] = self.longest.get().at(now).nanos;
        Nanos(current.max(before))
    }
}

impl LongestTurns {
    fn at(self, now: Millis) -> LongestTurns {
        let period = now.0 / LONGEST_TURN_WINDOW.0;
        match period.saturating_sub(self.period) {
            0 => self,
            1 => LongestTurns { period, nanos: [0, self.nanos[0]] },
            _ => LongestTurns { period, nanos: [0, 0] },
        }
    }

    fn with(self, nanos: u64) -> LongestTurns {
        LongestTurns { nanos: [self.nanos[0].max(nanos), self.nanos[1]], ..self }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::runtime::driver::{self, DriverChoice};

    #[test]
    fn tasks_that_are_ready_at_once_are_one_turn_and_a_pause_is_none() {
        static NANOS: AtomicU64 = AtomicU64::new(0);
        let pass = |nanos| _ = NANOS.fetch_add(nanos, Ordering::Relaxed);
        let longest = driver::run(DriverChoice::Epoll, async |_| {
            let turns = Turns::start(Clock::simulated(&NANOS));
            for tasks in [&[1, 2][..], &[3, 4, 5], &[6]] {
                tasks.iter().for_each(|&nanos| turns.spawn(async move { pass(nanos) }));
                monoio::spawn(async {}).await;
                monoio::spawn(async {}).await;
                pass(1_000);
            }
            [Millis(0), LONGEST_TURN_WINDOW, LONGEST_TURN_WINDOW.times(2)]
                .map(|now| turns.longest(now).0)
        });
        assert_eq!(longest.ok(), Some([12, 12, 0]));
    }

    #[test]
    fn a_turn_is_full_after_a_millisecond_and_the_next_one_is_not() {
        static NANOS: AtomicU64 = AtomicU64::new(0);
        let seen = driver::run(DriverChoice::Epoll, async |_| {
            let turns = Turns::start(Clock::simulated(&NANOS));
            let mut seen = Vec::new();
            for _ in 0..2 {
                monoio::spawn(async {}).await;
                turns.on_work();
                for nanos in [999_999, 1] {
                    NANOS.fetch_add(nanos, Ordering::Relaxed);
                    seen.push(turns.is_turn_budget_spent());
                }
            }
            seen
        });
        assert_eq!(seen.ok(), Some(vec![false, true, false, true]));
    }
}
