//! The results of configuration reloads.

use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::base::time::UnixMillis;

#[derive(Debug)]
pub struct ReloadHistory(Mutex<ReloadStatus>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReloadStatus {
    /// Reloads that took effect.
    pub taken: u64,
    /// Reloads that were refused.
    pub refused: u64,
    /// Time at which the present configuration took effect, at the start or by a reload.
    pub last_applied_at: UnixMillis,
    /// The errors of the last reload, if it was refused.
    pub faults: Vec<String>,
}

impl ReloadHistory {
    pub fn since(began: UnixMillis) -> ReloadHistory {
        let (taken, refused, faults) = Default::default();
        ReloadHistory(Mutex::new(ReloadStatus { taken, refused, last_applied_at: began, faults }))
    }

    pub fn last(&self) -> ReloadStatus {
        self.lock().clone()
    }

    pub fn on_applied(&self, now: UnixMillis) {
        let mut last = self.lock();
        (last.taken, last.last_applied_at) = (last.taken + 1, now);
        last.faults.clear();
    }

    pub fn on_refused(&self, faults: Vec<String>) {
        let mut last = self.lock();
        last.refused += 1;
        last.faults = faults;
    }

    fn lock(&self) -> MutexGuard<'_, ReloadStatus> {
        // No code panics while it holds the lock.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ReloadStatus {
    /// Describes the faults of the last reload in one sentence, if it was refused.
    pub fn fault(&self) -> Option<String> {
        let (first, others) = self.faults.split_first()?;
        let more = match others.len() {
            0 => String::new(),
            more => format!(" ({more} more)"),
        };
        Some(format!("the configuration that was read again is refused: {first}{more}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_told_until_one_is_taken_over() {
        let reloads = ReloadHistory::since(UnixMillis(5));
        assert_eq!(reloads.last().fault(), None);
        reloads.on_refused(vec!["a is bad".into(), "b too".into()]);
        let last = reloads.last();
        let expected = "the configuration that was read again is refused: a is bad (1 more)";
        assert_eq!(last.fault().as_deref(), Some(expected));
        assert_eq!((last.taken, last.refused, last.last_applied_at), (0, 1, UnixMillis(5)));
        reloads.on_applied(UnixMillis(9));
        let last = reloads.last();
        assert_eq!((last.taken, last.refused, last.last_applied_at), (1, 1, UnixMillis(9)));
        assert_eq!(last.fault(), None);
    }
}
