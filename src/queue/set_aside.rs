//! Holds the records of sources that the endpoint denies, so that they don't block the queue.
//!
//! A 401, 403 or 404 says nothing about the data, so the record must be kept. But a queue has a
//! single send position, which can't pass an unsent record: one tenant's wrong password would block
//! all tenants. So the record moves to a file of its own, and the source's later records follow it
//! as they reach the head of the queue.
//!
//! Every few seconds a *retry round* sends the oldest record of each source, and continues with the
//! sources that are accepted. A round sends records in queue order, and the queue waits meanwhile.
//! A round also runs before another source first overtakes the set-aside records. So when a denial
//! of all sources ends, the endpoint gets both sources of a failover in order.
//!
//! Appending denied records to the queue again needs no files. But new records of the source would come
//! between the old ones, and each pass would write the whole backlog once more.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::base::limits::{KNOWN_SOURCES_MAX, QUEUE_SET_ASIDE_PAUSE};
use crate::base::source_key::SourceKey;
use crate::base::time::{Millis, UnixMillis};
use crate::queue::format::RecordMeta;

/// A file takes whole blocks of this size on most file systems.
const BLOCK_BYTES: u64 = 4096;

/// A record that was moved from the queue to its own file, because the endpoint denies its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AsideRecord {
    pub meta: RecordMeta,
    pub file_bytes: u64,
}

/// The set-aside records of one source that the endpoint denies.
#[derive(Debug, Default)]
pub struct SourceBacklog {
    /// In the order of the queue, and never empty.
    pub records: VecDeque<AsideRecord>,
    /// The last denial, as in "answers 401: token expired". `None` before the first round.
    pub message: Option<String>,
    /// The source was denied in the current retry round, and waits for the next.
    is_denied_in_round: bool,
}

impl SourceBacklog {
    /// Searches `records` for this record, with the result of a binary search.
    fn place_of(&self, meta: RecordMeta) -> Result<usize, usize> {
        self.records.binary_search_by_key(&meta.sequence, |record| record.meta.sequence)
    }
}

/// The state of the periodic retry rounds for set-aside records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The next round begins at this time.
    Resting(Millis),
    /// The next record of the current round may be sent at this time.
    InRound(Millis),
    InFlight,
}

/// Action for a record that has reached the head of the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordAction {
    Send,
    /// Earlier records of its source are set aside.
    SetAside,
    /// Run a retry round first: this source is about to overtake set-aside records for the first
    /// time, and their denial may have ended.
    AfterRetryRound,
}

/// Tracks the records of sources that the endpoint denies (401, 403, 404), and schedules their
/// retries.
#[derive(Debug)]
pub struct SetAside {
    /// Sources that may overtake the records in here.
    sources_allowed_ahead: BTreeSet<SourceKey>,
    backlogs: BTreeMap<SourceKey, SourceBacklog>,
    records: u64,
    bytes: u64,
    stage: Stage,
}

impl SetAside {
    /// Begins with the records that were found on disk, whose round is due at once.
    pub fn new(mut found: Vec<AsideRecord>) -> SetAside {
        let stage = Stage::Resting(Millis(0));
        let mut aside = SetAside {
            sources_allowed_ahead: BTreeSet::new(),
            backlogs: BTreeMap::new(),
            records: 0,
            bytes: 0,
            stage,
        };
        found.sort_by_key(|record| record.meta.sequence);
        found.into_iter().for_each(|record| aside.insert(record));
        aside
    }

    /// Adds a record whose file has been written. `denial` is the error message if the endpoint has
    /// just denied it.
    pub fn on_stored(&mut self, record: AsideRecord, denial: Option<String>, now: Millis) {
        if self.backlogs.is_empty() && self.stage != Stage::InFlight {
            self.stage = Stage::Resting(now.after(QUEUE_SET_ASIDE_PAUSE));
            self.sources_allowed_ahead.clear();
        }
        self.insert(record);
        if let Some(backlog) =
            self.backlogs.get_mut(&record.meta.source).filter(|_| denial.is_some())
        {
            backlog.message = denial;
        }
    }

    fn insert(&mut self, record: AsideRecord) {
        let backlog = self.backlogs.entry(record.meta.source).or_default();
        // After a crash a record can be both here and in the queue, and comes again.
        if let Err(place) = backlog.place_of(record.meta) {
            backlog.records.insert(place, record);
            (self.records, self.bytes) = (self.records + 1, self.bytes + record.file_bytes);
        }
    }

    /// Decides what to do with the next record of `source` in the queue.
    pub fn on_reader_reached(&mut self, source: SourceKey) -> RecordAction {
        if self.backlogs.contains_key(&source) {
            return RecordAction::SetAside;
        }
        if self.backlogs.is_empty()
            || self.sources_allowed_ahead.len() >= KNOWN_SOURCES_MAX
            || !self.sources_allowed_ahead.insert(source)
        {
            return RecordAction::Send;
        }
        self.end_pause();
        RecordAction::AfterRetryRound
    }

    /// Makes the next try due at once.
    pub fn end_pause(&mut self) {
        if let Stage::Resting(due) | Stage::InRound(due) = &mut self.stage {
            *due = Millis(0);
        }
    }

    /// Returns whether the queue has to wait, because a round is due or under way.
    pub fn holds_up_queue(&self, now: Millis) -> bool {
        match self.stage {
            Stage::Resting(until) => now >= until && !self.backlogs.is_empty(),
            Stage::InRound(_) | Stage::InFlight => true,
        }
    }

    /// Returns the record to try now. Its try ends with `on_ended`, `on_denied` or `on_failed`.
    pub fn poll_start(&mut self, now: Millis) -> Option<AsideRecord> {
        match self.stage {
            Stage::Resting(until) if now >= until => {
                self.backlogs.values_mut().for_each(|backlog| backlog.is_denied_in_round = false);
            }
            Stage::InRound(due) if now >= due => {}
            Stage::Resting(_) | Stage::InRound(_) | Stage::InFlight => return None,
        }
        let backlogs = self.backlogs.values().filter(|backlog| !backlog.is_denied_in_round);
        let next = backlogs
            .filter_map(|backlog| backlog.records.front())
            .min_by_key(|it| it.meta.sequence);
        self.stage = match next {
            Some(_) => Stage::InFlight,
            None => Stage::Resting(now.after(QUEUE_SET_ASIDE_PAUSE)),
        };
        next.copied()
    }

    /// Removes the attempted record, which was accepted or is lost for good.
    pub fn on_ended(&mut self, meta: RecordMeta, now: Millis) {
        self.stage = Stage::InRound(now);
        self.remove(meta);
    }

    /// Records another denial. The source's records wait for the next round.
    pub fn on_denied(&mut self, source: SourceKey, message: String, now: Millis) {
        self.stage = Stage::InRound(now);
        if let Some(backlog) = self.backlogs.get_mut(&source) {
            (backlog.is_denied_in_round, backlog.message) = (true, Some(message));
        }
    }

    /// Pauses the round until `next_try`, after a failure other than a denial.
    pub fn on_failed(&mut self, next_try: Millis) {
        self.stage = Stage::InRound(next_try);
    }

    /// Takes a record out, and returns whether it was there.
    pub fn remove(&mut self, meta: RecordMeta) -> bool {
        let Some(backlog) = self.backlogs.get_mut(&meta.source) else { return false };
        let place = backlog.place_of(meta);
        let Some(record) = place.ok().and_then(|place| backlog.records.remove(place)) else {
            return false;
        };
        (self.records, self.bytes) = (self.records - 1, self.bytes - record.file_bytes);
        if backlog.records.is_empty() {
            self.backlogs.remove(&meta.source);
        }
        true
    }

    /// Returns the record to drop first: the oldest of the source that has the most.
    pub fn next_to_drop(&self) -> Option<AsideRecord> {
        self.backlogs.values().max_by_key(|backlog| backlog.records.len())?.records.front().copied()
    }

    pub fn backlogs(&self) -> &BTreeMap<SourceKey, SourceBacklog> {
        &self.backlogs
    }

    pub fn has(&self, meta: RecordMeta) -> bool {
        let has = |backlog: &SourceBacklog| backlog.place_of(meta).is_ok();
        self.backlogs.get(&meta.source).is_some_and(has)
    }

    pub fn is_in_flight(&self) -> bool {
        self.stage == Stage::InFlight
    }

    /// Number of records of all sources.
    pub fn records(&self) -> u64 {
        self.records
    }

    /// Length of all files.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Disk space that all files take at least.
    pub fn disk_bytes(&self) -> u64 {
        self.bytes.max(self.records * BLOCK_BYTES)
    }

    /// Returns the arrival time of the oldest record.
    pub fn oldest(&self) -> Option<UnixMillis> {
        self.backlogs.values().filter_map(|backlog| Some(backlog.records.front()?.meta.time)).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::format::Sequence;

    const PAUSE: u64 = QUEUE_SET_ASIDE_PAUSE.0;

    fn record(sequence: u64, source: u64) -> AsideRecord {
        let (time, source) = (UnixMillis(sequence as i64), SourceKey(source));
        AsideRecord {
            meta: RecordMeta { sequence: Sequence(sequence), time, source },
            file_bytes: 100,
        }
    }

    /// Runs a round against an endpoint that denies these sources, and returns what it was sent.
    fn round(aside: &mut SetAside, denied: &[u64], now: u64) -> Vec<u64> {
        let mut tried = Vec::new();
        while let Some(AsideRecord { meta, .. }) = aside.poll_start(Millis(now)) {
            assert!(aside.holds_up_queue(Millis(now)) && aside.poll_start(Millis(now)).is_none());
            tried.push(meta.sequence.0);
            match denied.contains(&meta.source.0) {
                true => aside.on_denied(meta.source, "answers 401".into(), Millis(now)),
                false => aside.on_ended(meta, Millis(now)),
            }
        }
        assert!(!aside.holds_up_queue(Millis(now)), "the queue goes on between two rounds");
        tried
    }

    #[test]
    fn a_round_sends_in_the_order_of_the_queue_and_tries_a_denied_source_once() {
        let found = [(5, 2), (1, 1), (2, 2), (3, 3), (4, 1), (6, 3)];
        let mut aside =
            SetAside::new(found.map(|(sequence, source)| record(sequence, source)).into());
        assert_eq!(round(&mut aside, &[1, 2, 3], 0), [1, 2, 3]);
        assert_eq!(round(&mut aside, &[], PAUSE - 1), [0_u64; 0]);
        assert_eq!(round(&mut aside, &[1], PAUSE), [1, 2, 3, 5, 6]);
        assert_eq!(
            (aside.records(), aside.disk_bytes(), aside.oldest()),
            (2, 8192, Some(UnixMillis(1)))
        );
        assert_eq!(round(&mut aside, &[], 2 * PAUSE), [1, 4]);
        assert!(aside.backlogs().is_empty() && !aside.holds_up_queue(Millis(9 * PAUSE)));
    }

    #[test]
    fn an_endpoint_that_fails_holds_up_the_round_and_the_queue() {
        let mut aside = SetAside::new(vec![record(1, 1), record(2, 2)]);
        assert_eq!(aside.poll_start(Millis(0)), Some(record(1, 1)));
        aside.on_failed(Millis(50));
        assert!(aside.poll_start(Millis(49)).is_none() && aside.holds_up_queue(Millis(49)));
        assert_eq!(round(&mut aside, &[], 50), [1, 2]);
    }

    #[test]
    fn a_source_overtakes_others_only_after_they_were_denied_once_more() {
        let mut aside = SetAside::new(Vec::new());
        assert_eq!(aside.on_reader_reached(SourceKey(2)), RecordAction::Send);
        aside.on_stored(record(1, 1), None, Millis(100));
        assert_eq!(
            [1, 2].map(|it| aside.on_reader_reached(SourceKey(it))),
            [RecordAction::SetAside, RecordAction::AfterRetryRound]
        );
        assert_eq!(round(&mut aside, &[1], 100), [1]);
        assert_eq!(aside.on_reader_reached(SourceKey(2)), RecordAction::Send);
        assert!(!aside.holds_up_queue(Millis(101)));
    }

    #[test]
    fn a_record_that_is_stored_late_or_twice_has_its_place_once() {
        let mut aside = SetAside::new(Vec::new());
        for sequence in [2, 1, 2, 3] {
            aside.on_stored(record(sequence, 1), None, Millis(100));
        }
        aside.on_stored(record(0, 2), None, Millis(100));
        assert_eq!(aside.next_to_drop(), Some(record(1, 1)));
        assert!(!aside.holds_up_queue(Millis(100)), "it has just been denied");
        assert_eq!(round(&mut aside, &[], 100 + PAUSE), [0, 1, 2, 3]);
    }
}
