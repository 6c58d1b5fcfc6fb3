//! Decides when written records and files are synced.
//!
//! A record that the endpoint has, and that the synced mark covers, needs no sync any more. An
//! endpoint that keeps up has everything long before a sync is due.

use std::collections::VecDeque;

use crate::base::limits::{QUEUE_RETRY, QUEUE_STRETCHES_MAX, QUEUE_STRETCHES_PER_SYNC};
use crate::base::time::Millis;
use crate::queue::format::Sequence;
use crate::queue::settings::Sync;

/// Written records that wait for a sync, in stretches that were written at about the same time.
#[derive(Debug)]
pub struct UnsyncedRecords {
    sync: Sync,
    stretches: VecDeque<UnsyncedStretch>,
}

/// Consecutive records that were written at about the same time, and share a sync deadline.
#[derive(Debug)]
struct UnsyncedStretch {
    /// When the first record was written.
    since: Millis,
    due: Millis,
    last: Sequence,
}

impl UnsyncedRecords {
    pub fn new(sync: Sync) -> UnsyncedRecords {
        UnsyncedRecords { sync, stretches: VecDeque::new() }
    }

    /// Adds all records up to `last`. Nothing waits with `sync: always`, where the write itself
    /// syncs, or with `sync: never`.
    pub fn on_written(&mut self, last: Sequence, now: Millis) {
        let Sync::Every(span) = self.sync else { return };
        let is_last = self.stretches.len() >= QUEUE_STRETCHES_MAX;
        match self.stretches.back_mut() {
            Some(stretch)
                if is_last || now.since(stretch.since).times(QUEUE_STRETCHES_PER_SYNC) < span =>
            {
                stretch.last = last;
            }
            _ => {
                self.stretches.push_back(UnsyncedStretch { since: now, due: now.after(span), last })
            }
        }
    }

    /// Forgets the records up to `through`. The synced mark covers them, so they need no sync.
    pub fn on_mark_synced(&mut self, through: Sequence) {
        while self.stretches.front().is_some_and(|stretch| stretch.last <= through) {
            self.stretches.pop_front();
        }
    }

    /// Makes the sync of all unsynced records due now.
    pub fn hurry(&mut self, now: Millis) {
        self.stretches.iter_mut().for_each(|stretch| stretch.due = stretch.due.min(now));
    }

    /// Returns the last record that has to be synced now.
    ///
    /// Once one stretch is due, at least half of all stretches are included. Otherwise an endpoint
    /// that is slightly behind would cause one sync per stretch.
    pub fn due_through(&self, now: Millis) -> Option<Sequence> {
        let due = self.stretches.partition_point(|stretch| stretch.due <= now);
        let last_due = due.checked_sub(1)?;
        let half = (self.stretches.len() - 1) / 2;
        Some(self.stretches[last_due.max(half)].last)
    }

    pub fn due(&self) -> Option<Millis> {
        self.stretches.front().map(|stretch| stretch.due)
    }

    /// Everything was synced, or given up.
    pub fn on_synced(&mut self) {
        self.stretches.clear();
    }
}

/// Due time of the next sync of one file or directory.
#[derive(Debug)]
pub struct SyncTimer {
    sync: Sync,
    due: Option<Millis>,
}

impl SyncTimer {
    pub fn new(sync: Sync) -> SyncTimer {
        SyncTimer { sync, due: None }
    }

    /// Schedules a sync, unless the setting is `sync: never`.
    pub fn on_written(&mut self, now: Millis) {
        let due = match self.sync {
            Sync::Always => now,
            Sync::Every(span) => now.after(span),
            Sync::Never => return,
        };
        self.due.get_or_insert(due);
    }

    pub fn is_due(&self, now: Millis) -> bool {
        self.due.is_some_and(|due| due <= now)
    }

    pub fn is_pending(&self) -> bool {
        self.due.is_some()
    }

    pub fn due(&self) -> Option<Millis> {
        self.due
    }

    /// Everything was synced, or given up.
    pub fn on_synced(&mut self) {
        self.due = None;
    }

    /// Schedules another try, but not at once.
    pub fn on_failed(&mut self, now: Millis) {
        self.due = Some(now.after(QUEUE_RETRY));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(times: &[(u64, u64)]) -> UnsyncedRecords {
        let mut unsynced = UnsyncedRecords::new(Sync::Every(Millis(200)));
        for (last, at) in times {
            unsynced.on_written(Sequence(*last), Millis(*at));
        }
        unsynced
    }

    #[test]
    fn each_is_due_when_its_time_is_over() {
        let mut unsynced = written(&[(1, 1000), (2, 1150)]);
        let due = |unsynced: &UnsyncedRecords, now| unsynced.due_through(Millis(now));
        assert_eq!(unsynced.due(), Some(Millis(1200)));
        assert_eq!(due(&unsynced, 1199), None);
        assert_eq!(due(&unsynced, 1200), Some(Sequence(1)));
        assert_eq!(due(&unsynced, 1350), Some(Sequence(2)));
        for number in 3..10 {
            unsynced.on_written(Sequence(number), Millis(1150 + number));
        }
        assert_eq!(due(&unsynced, 1200), Some(Sequence(1)), "they are one stretch");
        for number in 10..16 {
            unsynced.on_written(Sequence(number), Millis(1200 + 25 * number));
        }
        assert_eq!(due(&unsynced, 1200), Some(Sequence(11)), "half of eight");
        unsynced.hurry(Millis(1160));
        assert_eq!(due(&unsynced, 1160), Some(Sequence(15)));
        unsynced.on_synced();
        assert_eq!(unsynced.due(), None);
    }

    #[test]
    fn what_is_safe_is_not_due() {
        let mut unsynced = written(&[(1, 1000), (2, 1010), (3, 1100), (4, 1190)]);
        unsynced.on_mark_synced(Sequence(1));
        assert_eq!(unsynced.due(), Some(Millis(1200)), "the second belongs to the first");
        unsynced.on_mark_synced(Sequence(3));
        assert_eq!(unsynced.due(), Some(Millis(1390)));
        unsynced.on_mark_synced(Sequence(9));
        assert_eq!((unsynced.due(), unsynced.due_through(Millis(9000))), (None, None));
    }

    #[test]
    fn nobody_waits_longer_than_the_setting_says_however_many_there_are() {
        let mut unsynced = UnsyncedRecords::new(Sync::Every(Millis(200)));
        for number in 0..10_000 {
            unsynced.on_written(Sequence(number), Millis(1000 + number));
            assert!(unsynced.stretches.len() <= QUEUE_STRETCHES_MAX);
        }
        assert_eq!(unsynced.due(), Some(Millis(1200)));
        assert_eq!(unsynced.due_through(Millis(20_000)), Some(Sequence(9999)));
        for sync in [Sync::Always, Sync::Never] {
            let mut unsynced = UnsyncedRecords::new(sync);
            unsynced.on_written(Sequence(1), Millis(1000));
            assert_eq!(unsynced.due(), None);
        }
    }

    #[test]
    fn the_first_write_says_when_a_sync_is_due() {
        let mut commit = SyncTimer::new(Sync::Every(Millis(200)));
        assert_eq!(commit.due(), None);
        commit.on_written(Millis(1000));
        commit.on_written(Millis(1150));
        assert!(!commit.is_due(Millis(1199)) && commit.is_due(Millis(1200)));
        commit.on_synced();
        assert!(!commit.is_pending());
        commit.on_written(Millis(2000));
        commit.on_failed(Millis(2200));
        assert_eq!(commit.due(), Some(Millis(3200)));
    }

    #[test]
    fn always_is_due_at_once_and_never_is_not() {
        let mut always = SyncTimer::new(Sync::Always);
        always.on_written(Millis(5));
        assert!(always.is_due(Millis(5)));
        let mut never = SyncTimer::new(Sync::Never);
        never.on_written(Millis(5));
        assert!(!never.is_pending());
    }
}
