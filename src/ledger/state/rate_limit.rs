//! Tells a rate limit that lasts from a burst of 429s.

use crate::base::time::Millis;
use crate::upstream::outcome::{RETRIED_AGE_MAX, retried_age_max};

/// The current run of 429s.
#[derive(Debug, Default)]
pub struct RateLimit {
    /// The first and the last of the run, in which no two are over a minute apart.
    run: Option<[Millis; 2]>,
    pub direct_endpoints: usize,
}

impl RateLimit {
    pub fn on_limited(&mut self, direct_endpoints: usize, now: Millis) {
        self.run = Some([self.current(now).map_or(now, |[first, _]| first), now]);
        self.direct_endpoints = direct_endpoints;
    }

    pub fn age_max(&self) -> Millis {
        retried_age_max(self.direct_endpoints)
    }

    pub fn is_lasting(&self, now: Millis) -> bool {
        self.current(now).is_some_and(|[first, last]| last.since(first) >= self.age_max())
    }

    fn current(&self, now: Millis) -> Option<[Millis; 2]> {
        self.run.filter(|[_, last]| now.since(*last) <= RETRIED_AGE_MAX)
    }
}
