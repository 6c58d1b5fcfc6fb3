//! Whether the promoted source's data flows, and what holds it up.

use crate::base::limits::{SENDER_BACKOFF_MAX, SENDER_RETRIES_WITHIN};
use crate::base::time::Millis;
use crate::election::source::SourceId;

/// The delay of a promoted source's data, and why the source is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PromotedFlow {
    pub source: SourceId,
    /// The arrival of its oldest unsettled request, or its first refusal if that is earlier.
    pub delayed_since: Millis,
    /// The latest reason for refusing it, and the time of the first refusal.
    pub refusal: Option<(Hindrance, Millis)>,
    /// The standbys that it waits for while it is refused.
    pub awaited: Vec<SourceId>,
}

/// How the endpoints respond to a group's requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EndpointHealth {
    #[default]
    Well,
    /// They refuse some acknowledged samples, and accept others.
    RefusesSome,
    /// They have answered nothing for a while, and no request has timed out yet.
    Hangs,
    /// They have accepted nothing since they began to fail.
    Down,
}

impl EndpointHealth {
    pub fn is_outage(self) -> bool {
        matches!(self, EndpointHealth::Hangs | EndpointHealth::Down)
    }
}

/// Why the ledger refuses the promoted source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hindrance {
    /// The source was away, and standbys are filling that gap.
    Gap,
    /// The endpoints refuse acknowledged samples of this source, which are earlier in its series.
    Refused(SourceId),
    /// The group has used its share of the memory, and earlier samples are not sent yet.
    Memory,
}

/// A source's current run of refusals.
#[derive(Clone, Copy, Debug, Default)]
pub struct RefusalStreak(Option<Refusals>);

#[derive(Clone, Copy, Debug)]
struct Refusals {
    hindrance: Hindrance,
    first: Millis,
    last: Millis,
}

impl RefusalStreak {
    pub fn on_refused(&mut self, hindrance: Hindrance, now: Millis) {
        let first = self.current(now).map_or(now, |(_, first)| first);
        self.0 = Some(Refusals { hindrance, first, last: now });
    }

    /// Ends the streak, unless another shard of the source may still be retrying.
    pub fn on_admitted(&mut self, now: Millis) {
        self.0.take_if(|it| now.since(it.last) > SENDER_BACKOFF_MAX);
    }

    /// Returns the latest reason, and the time of the first refusal.
    pub fn current(&self, now: Millis) -> Option<(Hindrance, Millis)> {
        // vmagent backs off for twice as long as a Prometheus waits for a response.
        let is_recent = |it: &Refusals| now.since(it.last) <= SENDER_RETRIES_WITHIN.times(2);
        self.0.filter(is_recent).map(|it| (it.hindrance, it.first))
    }
}
