//! The number of sources that a group usually has. With fewer, one may return with a backlog.
//!
//! The most sources that were ever known would be too many. A pod that is replaced under a new name
//! overlaps with its successor, so a pair would lack a third source from its first rollout on, and its
//! ledger would keep every ended series for that source. A newcomer therefore counts only once it has run
//! for longer than such an overlap. A group's first sources have replaced nobody, and count at once.
//!
//! # Limits
//!
//! A replaced source that does return, or a newcomer that is lost within its first three minutes, may
//! store rounds of forgotten series again. A longer overlap passes for one more replica, for a day.

use crate::base::limits::{SENDER_RETRIES_WITHIN, STANDBY_REMEMBERED};
use crate::base::time::Millis;
use crate::ledger::state::sources::{Sources, UNHEARD};

/// A successor becomes ready, its predecessor stops, and the election loses it, all within this time.
const REPLACED_WITHIN: Millis = Millis(180_000);

#[derive(Debug, Default)]
pub struct UsualSources {
    pub count: usize,
    /// When so many sources were last live.
    pub seen_at: Millis,
    /// When the group's first source joined.
    began_at: Option<Millis>,
}

impl UsualSources {
    pub fn on_tick(&mut self, sources: &mut Sources, now: Millis) {
        let (mut live, mut lasting) = (0, 0);
        for source in sources.iter_mut().filter(|it| it.is_live && it.id != UNHEARD) {
            let joined_at = *source.joined_at.get_or_insert(now);
            let began_at = *self.began_at.get_or_insert(now);
            let is_first = joined_at.since(began_at) < SENDER_RETRIES_WITHIN;
            live += 1;
            lasting += usize::from(is_first || now.since(joined_at) >= REPLACED_WITHIN);
        }
        if lasting > self.count || now.since(self.seen_at) >= STANDBY_REMEMBERED {
            self.count = lasting;
        }
        if live >= self.count {
            self.seen_at = now;
        }
    }

    /// Adopts another node's count, if that is higher or more recent.
    pub fn merge(&mut self, count: usize, seen_at: Millis) {
        (self.count, self.seen_at) = (self.count, self.seen_at).max((count, seen_at));
    }

    /// Returns whether a group of several sources has fewer live ones than usual.
    pub fn is_any_missing(&self, sources: &Sources) -> bool {
        self.count > 1 && sources.live().count() < self.count
    }
}
