//! Queues the records that one core sends to another node.
//!
//! Only one batch is in flight at a time, which preserves order; records that arrive meanwhile join
//! the next batch. After a failure the node is skipped for a while, so that it cannot stall the
//! leader.

use std::collections::VecDeque;

use crate::base::limits::{
    COPIES_BATCH_BYTES, COPIES_BATCHES_MAX, COPIES_FAILURE_BACKOFF, UNCONNECTED_STANDBY_TTL,
};
use crate::base::time::Millis;
use crate::journal::record::Record;

/// Queues the journal records that one core copies to another node.
#[derive(Debug, Default)]
pub struct Outbox {
    batches: VecDeque<CopyBatch>,
    is_sending: bool,
    /// When the last batch failed; `None` if it succeeded.
    failed: Option<Millis>,
}

/// Encoded journal records that are sent to another node in one request.
#[derive(Debug, Default)]
pub struct CopyBatch {
    pub bytes: Vec<u8>,
    /// An id for each record, on which its request waits.
    pub numbers: Vec<u64>,
}

impl Outbox {
    /// Queues a record. Returns false if the queue is full or the node has just failed.
    pub fn push(&mut self, record: &Record<'_>, number: u64, now: Millis) -> bool {
        if self.has_failed_within(COPIES_FAILURE_BACKOFF, now)
            || self.batches.len() >= COPIES_BATCHES_MAX
        {
            return false;
        }
        if self.batches.back().is_none_or(|batch| batch.bytes.len() >= COPIES_BATCH_BYTES) {
            self.batches.push_back(CopyBatch::default());
        }
        let batch = self.batches.back_mut().expect("one was there, or was added");
        record.put_copy(&mut batch.bytes);
        batch.numbers.push(number);
        true
    }

    /// Returns true if the caller must now send batches, until [`Outbox::next_batch`] returns
    /// `None`.
    pub fn begin_sending(&mut self) -> bool {
        !std::mem::replace(&mut self.is_sending, true)
    }

    pub fn next_batch(&mut self) -> Option<CopyBatch> {
        self.is_sending = !self.batches.is_empty();
        self.batches.pop_front()
    }

    /// Records a failed batch and discards the queued ones. Returns the ids of the discarded
    /// records.
    pub fn on_failed(&mut self, now: Millis) -> Vec<u64> {
        self.failed = Some(now);
        self.batches.drain(..).flat_map(|batch| batch.numbers).collect()
    }

    /// Returns whether nothing is being sent and no failure is recent.
    pub fn is_idle(&self, now: Millis) -> bool {
        !self.is_sending && !self.has_failed_within(UNCONNECTED_STANDBY_TTL, now)
    }

    /// Records that the node has accepted a batch.
    pub fn on_taken(&mut self) {
        self.failed = None;
    }

    /// Returns whether requests should wait for their copy: not after a failure, until a batch
    /// succeeds.
    pub fn should_wait_for_copy(&self) -> bool {
        self.failed.is_none()
    }

    fn has_failed_within(&self, span: Millis, now: Millis) -> bool {
        self.failed.is_some_and(|failed| now.since(failed) < span)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::record::tests::record;
    use crate::journal::record::{COPY_SALT, Records};
    use crate::wire::remote_write::protocol::Protocol;
    use crate::wire::remote_write::write_request::WriteRequest;

    #[test]
    fn records_share_a_batch_and_nobody_waits_for_a_node_that_has_failed() {
        let request = WriteRequest::new(vec![7; COPIES_BATCH_BYTES / 2], 0, Protocol::V1);
        let (mut outbox, record) = (Outbox::default(), record(&request));
        assert!((0..5).all(|number| outbox.push(&record, number, Millis(0))));
        assert!(outbox.begin_sending() && !outbox.begin_sending());
        let first = outbox.next_batch().expect("there are three");
        assert_eq!((Records::of(&first.bytes, COPY_SALT).count(), first.numbers), (2, vec![0, 1]));
        assert_eq!(outbox.on_failed(Millis(0)), [2, 3, 4]);
        assert!(!outbox.push(&record, 5, Millis(1)) && outbox.next_batch().is_none());
        assert!(outbox.push(&record, 6, COPIES_FAILURE_BACKOFF) && outbox.begin_sending());
        assert!(!outbox.should_wait_for_copy());
        outbox.on_taken();
        assert!(outbox.should_wait_for_copy());
    }
}
