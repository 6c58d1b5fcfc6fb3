//! Lets a core sleep through the 100 ms ticks at which it has nothing to do.
//!
//! Waking a thread costs more than most ticks. So whoever has work for a core's tick sets its
//! [`Alarm`], and the timer thread wakes only the cores whose alarm is due.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::base::time::Millis;

/// When a thread needs its next tick. A new alarm is due.
#[derive(Debug, Default)]
pub struct Alarm {
    due: AtomicU64,
    last_tick: AtomicU64,
}

// All accesses to `due` are sequentially consistent: either a tick finds the work, or the alarm
// that was set for it outlasts the tick's reset. `last_tick` guards no other data.
impl Alarm {
    /// Asks for the first tick at or after `due`, unless an earlier one is due. Call this once
    /// the work can be found.
    pub fn set(&self, due: Millis) {
        self.due.fetch_min(due.0, Ordering::SeqCst);
    }

    /// Asks for the next tick.
    pub fn set_next(&self) {
        self.set(Millis(0));
    }

    /// Forgets what was asked for. A tick begins with this, and then sets the alarm for all that
    /// remains to be done.
    pub fn reset(&self, latest: Millis) {
        self.due.swap(latest.0, Ordering::SeqCst);
    }

    /// Returns whether the thread must be woken. If not, the tick counts as done.
    pub fn poll(&self, now: Millis) -> bool {
        let is_due = self.due.load(Ordering::SeqCst) <= now.0;
        if !is_due {
            self.on_tick(now);
        }
        is_due
    }

    pub fn on_tick(&self, now: Millis) {
        self.last_tick.fetch_max(now.0, Ordering::Relaxed);
    }

    /// Returns the time of the last tick that the thread has done, or has not needed.
    pub fn last_tick(&self) -> Millis {
        Millis(self.last_tick.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_thread_that_misses_its_alarm_falls_behind() {
        let alarm = Alarm::default();
        alarm.reset(Millis(2_000));
        [700, 500, 900].map(Millis).into_iter().for_each(|due| alarm.set(due));
        let due = [400, 500, 600].map(|now| alarm.poll(Millis(now)));
        assert_eq!((due, alarm.last_tick()), ([false, true, true], Millis(400)));
    }
}
