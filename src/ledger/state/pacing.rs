//! Slows the promoted source to the speed of the endpoints, without refusing it.
//!
//! A request whose samples all queue behind held ones needs no round trip. A source that catches up
//! would therefore push its whole backlog into memory. So once it is a window ahead, such a request
//! is *paced*: its 2xx is delayed until it has been sent, as if it were written directly.
//!
//! That costs the source nothing while the endpoints are busy with its own samples. Any other time
//! is counted, and when a catch-up has lost too much, its samples wait for no fill any more.

use crate::base::time::Millis;

/// The longest delay of a paced request's response. An OpenTelemetry collector waits for 5 s.
pub const PACED_MAX: Millis = Millis(2_000);
/// The time that pacing may cost one catch-up: a quarter of what a disturbance may cost.
const COST_MAX: Millis = Millis(5_000);
/// A catch-up counts as over after this long without pacing, for a source whose clock is behind.
const COST_FORGOTTEN_AFTER: Millis = Millis(3_600_000);

/// Whether a source is being paced, and what that has cost it.
#[derive(Debug, Default)]
pub struct Pacing {
    /// The source was refused or paced, and has not had a request forwarded since.
    pub is_draining: bool,
    cost: Millis,
    last_cost_at: Millis,
}

impl Pacing {
    /// Records time in which a paced request has waited for a standby or its fills.
    pub fn on_held_up(&mut self, passed: Millis, now: Millis) {
        (self.cost, self.last_cost_at) = (self.cost.after(passed), now);
    }

    /// Records a request. `is_current` means that the source has no backlog.
    pub fn on_request(&mut self, is_current: bool, now: Millis) {
        if is_current || now.since(self.last_cost_at) > COST_FORGOTTEN_AFTER {
            self.cost = Millis(0);
        }
    }

    pub fn has_cost_too_much(&self) -> bool {
        self.cost > COST_MAX
    }
}
