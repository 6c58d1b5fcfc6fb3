//! The results of configuration reloads.

use crate::base::time::UnixMillis;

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

impl ReloadStatus {
    /// Returns the status before any reload, for a process that started at `began`.
    pub fn since(began: UnixMillis) -> ReloadStatus {
        ReloadStatus { taken: 0, refused: 0, last_applied_at: began, faults: Vec::new() }
    }

    pub fn on_applied(&mut self, now: UnixMillis) {
        self.taken += 1;
        self.last_applied_at = now;
        self.faults.clear();
    }

    pub fn on_refused(&mut self, faults: Vec<String>) {
        self.refused += 1;
        self.faults = faults;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_reported_until_one_is_taken_over() {
        let mut last = ReloadStatus::since(UnixMillis(5));
        last.on_refused(vec!["a is bad".into(), "b too".into()]);
        assert_eq!((last.taken, last.refused, last.last_applied_at), (0, 1, UnixMillis(5)));
        last.on_applied(UnixMillis(9));
        assert_eq!((last.taken, last.refused, last.last_applied_at), (1, 1, UnixMillis(9)));
        assert!(last.faults.is_empty());
    }
}
