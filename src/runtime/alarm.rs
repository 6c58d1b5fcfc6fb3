//! Lets a thread sleep through the 100 ms ticks at which it has nothing to do.
//!
//! Waking a thread costs more than most ticks. So whoever has work for a tick sets an [`Alarm`]. The
//! timer thread sleeps until the first one is due, and wakes only the cores whose alarm is.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::Thread;

use crate::base::limits::TICK_100MS;
use crate::base::time::Millis;
use crate::runtime::clock::Clock;

/// When a thread needs its next tick. A new alarm is due.
#[derive(Debug, Default)]
pub struct Alarm {
    due: AtomicU64,
    /// The time of the last tick that was done.
    done: AtomicU64,
    /// The timer thread and its clock. A simulation has none, and does every tick.
    timer: OnceLock<(Thread, Clock)>,
    /// The timer thread sleeps until then, unless it is unparked.
    timer_sleeps_until: AtomicU64,
}

// `due` and `timer_sleeps_until` are sequentially consistent. So a tick finds the work, or the alarm
// for it outlasts the tick's reset; and the timer thread finds the alarm, or is unparked.
impl Alarm {
    /// Makes the current thread the timer thread.
    pub fn watch(&self, clock: Clock) {
        self.timer.get_or_init(|| (std::thread::current(), clock));
    }

    /// Asks for the first tick at or after `due`, unless an earlier one is due. Call this once
    /// the work can be found.
    pub fn set(&self, due: Millis) {
        if due >= self.due() {
            return;
        }
        let due = self.timer.get().map_or(due, |(_, clock)| due.max(clock.now()));
        if self.due.fetch_min(due.0, Ordering::SeqCst) > due.0
            && due.0 < self.timer_sleeps_until.load(Ordering::SeqCst)
        {
            self.timer.get().into_iter().for_each(|(thread, _)| thread.unpark());
        }
    }

    /// Asks for the next tick.
    pub fn set_next(&self) {
        self.set(Millis(0));
    }

    /// Forgets what was asked for. A tick begins with this, and then sets the alarm for all that
    /// remains to be done.
    pub fn reset(&self, latest: Millis) {
        self.due.swap(Millis::NEVER.0, Ordering::SeqCst);
        self.set(latest);
    }

    pub fn due(&self) -> Millis {
        Millis(self.due.load(Ordering::SeqCst))
    }

    /// Records that the timer thread needs no unparking for later times. It must read
    /// [`Alarm::due`] again before it sleeps.
    pub fn on_timer_sleeps(&self, until: Millis) {
        self.timer_sleeps_until.store(until.0, Ordering::SeqCst);
    }

    pub fn on_tick(&self, now: Millis) {
        // Relaxed: the time guards no other data.
        self.done.fetch_max(now.0, Ordering::Relaxed);
    }

    /// Returns the time of the last tick that the thread has done, or has not needed.
    pub fn last_tick(&self) -> Millis {
        let needless = self.timer.get().map(|(_, clock)| self.due().min(clock.now()));
        let done = Millis(self.done.load(Ordering::Relaxed));
        needless.map_or(done, |it| done.max(it.since(TICK_100MS)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::support::time::SimulatedTime;

    #[test]
    fn only_a_thread_that_misses_its_alarm_falls_behind() {
        static TIME: SimulatedTime = SimulatedTime::at(0);
        let (alarm, clock) = (Alarm::default(), Clock::new(&TIME));
        let age_after = |ms: u64| {
            TIME.pass(ms * 1_000_000);
            clock.now().since(alarm.last_tick())
        };
        alarm.watch(clock);
        alarm.reset(Millis(60_000));
        assert_eq!(age_after(5_000), TICK_100MS);
        alarm.set_next();
        assert_eq!([age_after(0), age_after(900)], [TICK_100MS, Millis(1_000)]);
    }

    #[test]
    fn an_alarm_before_the_end_of_its_sleep_unparks_the_timer_thread() {
        let alarm = Alarm::default();
        alarm.watch(Clock::start());
        alarm.reset(Millis::NEVER);
        alarm.on_timer_sleeps(Millis::NEVER);
        std::thread::scope(|threads| {
            threads.spawn(|| alarm.set_next());
            while alarm.due() == Millis::NEVER {
                std::thread::park();
            }
        });
        assert!(alarm.due() < Millis(3_600_000));
    }
}
