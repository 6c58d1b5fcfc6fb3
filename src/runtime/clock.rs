//! Time on an event loop: the clock that all cores share, and the length of the loop's [turns](Turns).

use std::cell::{Cell, RefCell};
use std::fmt::Debug;
use std::future::{Future, poll_fn};
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use crate::base::time::{Millis, Nanos, UnixMillis};

/// A clock that all threads of one server share by copy.
#[derive(Clone, Copy, Debug)]
pub struct Clock(&'static dyn TimeSource);

/// Where a [`Clock`] reads the time.
pub trait TimeSource: Debug + Sync {
    /// Returns the time since the start. It never decreases.
    fn uptime(&self) -> Nanos;

    fn unix_now(&self) -> UnixMillis;
}

#[derive(Debug)]
struct SystemClock {
    start: Instant,
}

impl TimeSource for SystemClock {
    fn uptime(&self) -> Nanos {
        Nanos(u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }

    fn unix_now(&self) -> UnixMillis {
        unix_now()
    }
}

impl Clock {
    /// Starts the system's clock at 1, because zero stands for "never" in shared timestamps.
    pub fn start() -> Clock {
        Clock::new(Box::leak(Box::new(SystemClock { start: Instant::now() })))
    }

    /// The source lives as long as the process, so that the clock can be `Copy`.
    pub fn new(source: &'static dyn TimeSource) -> Clock {
        Clock(source)
    }

    pub fn now(&self) -> Millis {
        self.both().0
    }

    pub fn nanos(&self) -> Nanos {
        self.0.uptime()
    }

    /// Milliseconds and nanoseconds from one reading.
    pub fn both(&self) -> (Millis, Nanos) {
        let nanos = self.nanos();
        (Millis(nanos.0 / 1_000_000).after(Millis(1)), nanos)
    }

    pub fn unix_now(&self) -> UnixMillis {
        self.0.unix_now()
    }
}

/// Reads the wall clock.
pub fn unix_now() -> UnixMillis {
    // No sample is older than 1970.
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    UnixMillis(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

/// The longest event loop iteration is remembered for one to two such periods, so that a scrape
/// each minute misses none.
const LONGEST_TURN_WINDOW: Millis = Millis(60_000);

/// Once an event loop iteration has lasted this long, no further body is decoded in it. A typical
/// request takes about as long.
const TURN_TIME_BUDGET: Nanos = Nanos(1_000_000);

/// Measures the turns of an event loop. A turn is the work on all events that were ready at once.
///
/// The runtime has no hook for when it waits, and reading the clock twice per poll would cost a
/// small request 3 %. So the first poll of a turn reads the clock, and schedules a task at the end
/// of the run queue that reads it again.
pub struct Turns {
    clock: Clock,
    began: Cell<Option<Nanos>>,
    /// The last reading of the clock, which is no older than the turn.
    now: Cell<Millis>,
    /// Wakes the task that runs last in an event loop iteration, and measures its length.
    last_task: RefCell<Option<Waker>>,
    longest: Cell<LongestTurns>,
}

/// The longest event loop iteration of the current minute, and that of the minute before.
#[derive(Clone, Copy, Debug, Default)]
struct LongestTurns {
    period: u64,
    nanos: [u64; 2],
}

impl Turns {
    /// Must be called on the event loop.
    pub fn start(clock: Clock) -> Rc<Turns> {
        let (began, now, last_task, longest) = Default::default();
        let turns = Rc::new(Turns { clock, began, now, last_task, longest });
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
            self.began.set(Some(self.read_clock()));
            self.last_task.borrow().iter().for_each(Waker::wake_by_ref);
        }
    }

    pub fn read_clock(&self) -> Nanos {
        let (now, nanos) = self.clock.both();
        self.now.set(now);
        nanos
    }

    /// Returns the time of the last [`Turns::read_clock`]. Each turn begins with one.
    pub fn cached_now(&self) -> Millis {
        self.now.get()
    }

    /// Returns whether longer work should wait for the next turn.
    pub fn is_turn_budget_spent(&self) -> bool {
        self.began.get().is_some_and(|began| self.clock.nanos().0 - began.0 >= TURN_TIME_BUDGET.0)
    }

    /// Returns the duration of the longest event loop iteration in the last one to two minutes.
    pub fn longest(&self, now: Millis) -> Nanos {
        let [current, before] = self.longest.get().at(now).nanos;
        Nanos(current.max(before))
    }
}

impl LongestTurns {
    /// Returns the values as of `now`, dropping those of periods that are too old.
    fn at(self, now: Millis) -> LongestTurns {
        let period = now.0 / LONGEST_TURN_WINDOW.0;
        match period.saturating_sub(self.period) {
            0 => self,
            1 => LongestTurns { period, nanos: [0, self.nanos[0]] },
            _ => LongestTurns { period, nanos: [0, 0] },
        }
    }

    /// Returns the values after an iteration that took `nanos`.
    fn with(self, nanos: u64) -> LongestTurns {
        LongestTurns { nanos: [self.nanos[0].max(nanos), self.nanos[1]], ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::driver::{self, DriverChoice};
    use crate::support::time::SimulatedTime;

    #[test]
    fn tasks_that_are_ready_at_once_are_one_turn_and_a_pause_is_none() {
        static TIME: SimulatedTime = SimulatedTime::at(0);
        let pass = |nanos| TIME.pass(nanos);
        let longest = driver::run(DriverChoice::Epoll, async |_| {
            let turns = Turns::start(Clock::new(&TIME));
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
        static TIME: SimulatedTime = SimulatedTime::at(0);
        let seen = driver::run(DriverChoice::Epoll, async |_| {
            let turns = Turns::start(Clock::new(&TIME));
            let mut seen = Vec::new();
            for _ in 0..2 {
                monoio::spawn(async {}).await;
                turns.on_work();
                for nanos in [999_999, 1] {
                    TIME.pass(nanos);
                    seen.push(turns.is_turn_budget_spent());
                }
            }
            seen
        });
        assert_eq!(seen.ok(), Some(vec![false, true, false, true]));
    }
}
