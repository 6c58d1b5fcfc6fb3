//! Queues the records that one core sends to other nodes.
//!
//! Only one batch is in flight to a node, which preserves order; records that arrive meanwhile join
//! the next batch. After a failure the node is skipped for a while, so that it cannot stall the
//! leader.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::net::SocketAddr;

use crate::base::limits::{
    COPIES_BATCH_BYTES, COPIES_BATCHES_MAX, COPIES_FAILURE_BACKOFF, UNCONNECTED_STANDBY_TTL,
};
use crate::base::time::Millis;
use crate::journal::record::Record;

/// The journal records that one core has yet to copy to other nodes.
#[derive(Debug, Default)]
pub struct Outboxes {
    all: HashMap<SocketAddr, Outbox>,
    unanswered_since: Option<Millis>,
}

/// A record's place in an outbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Queued {
    /// The caller must now send batches, until [`Outboxes::next_batch`] returns `None`.
    pub begins_sending: bool,
    /// The request should wait for its copy: not after a failure, until a batch succeeds.
    pub is_worth_waiting: bool,
}

/// Why another node has not taken a batch of records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchError {
    TimedOut,
    Failed(String),
}

#[derive(Debug, Default)]
struct Outbox {
    batches: VecDeque<CopyBatch>,
    is_sending: bool,
    /// When the batch in flight has left, and the numbers of its records.
    in_flight: (Millis, Vec<u64>),
    /// When the last batch failed; `None` if it succeeded.
    failed: Option<Millis>,
}

/// Encoded journal records that are sent to another node in one request.
#[derive(Debug, Default)]
struct CopyBatch {
    bytes: Vec<u8>,
    /// An id for each record, on which its request waits.
    numbers: Vec<u64>,
}

impl Outboxes {
    /// Queues a record. Returns `None` if the queue is full or the node has just failed.
    pub fn push(
        &mut self,
        to: SocketAddr,
        record: &Record<'_>,
        number: u64,
        now: Millis,
    ) -> Option<Queued> {
        let outbox = self.all.entry(to).or_default();
        if outbox.has_failed_within(COPIES_FAILURE_BACKOFF, now)
            || outbox.batches.len() >= COPIES_BATCHES_MAX
        {
            return None;
        }
        if outbox.batches.back().is_none_or(|batch| batch.bytes.len() >= COPIES_BATCH_BYTES) {
            outbox.batches.push_back(CopyBatch::default());
        }
        let batch = outbox.batches.back_mut().expect("one was there, or was added");
        record.put_copy(&mut batch.bytes);
        batch.numbers.push(number);
        let begins_sending = !std::mem::replace(&mut outbox.is_sending, true);
        Some(Queued { begins_sending, is_worth_waiting: outbox.failed.is_none() })
    }

    /// Returns the next batch for a node. Give its result to [`Outboxes::on_sent`].
    pub fn next_batch(&mut self, to: SocketAddr, now: Millis) -> Option<Vec<u8>> {
        let outbox = self.all.get_mut(&to)?;
        outbox.is_sending = !outbox.batches.is_empty();
        let CopyBatch { bytes, numbers } = outbox.batches.pop_front()?;
        outbox.in_flight = (now, numbers);
        Some(bytes)
    }

    /// Ends the batch in flight, and after a failure the queued ones too. Returns the numbers of
    /// their records.
    pub fn on_sent(
        &mut self,
        to: SocketAddr,
        result: &Result<(), BatchError>,
        now: Millis,
    ) -> Vec<u64> {
        let outbox = self.all.entry(to).or_default();
        let (began, mut numbers) = std::mem::take(&mut outbox.in_flight);
        outbox.failed = result.is_err().then_some(now);
        if result.is_err() {
            numbers.extend(outbox.batches.drain(..).flat_map(|batch| batch.numbers));
        }
        if *result == Err(BatchError::TimedOut) {
            self.unanswered_since = Some(began);
        }
        numbers
    }

    /// Returns the start of the last batch that has timed out.
    pub fn unanswered_since(&self) -> Option<Millis> {
        self.unanswered_since
    }

    /// Forgets the nodes to which nothing is being sent, unless they have failed recently.
    pub fn forget_idle(&mut self, now: Millis) {
        self.all
            .retain(|_, it| it.is_sending || it.has_failed_within(UNCONNECTED_STANDBY_TTL, now));
    }
}

impl fmt::Display for BatchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            BatchError::TimedOut => "it does not answer in time",
            BatchError::Failed(why) => why,
        })
    }
}

impl Outbox {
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
        let (mut outboxes, record) = (Outboxes::default(), record(&request));
        let (to, later) = (([127, 0, 0, 1], 1).into(), Millis(9).after(COPIES_FAILURE_BACKOFF));
        let queued =
            |begins_sending, is_worth_waiting| Some(Queued { begins_sending, is_worth_waiting });
        for number in 0..5 {
            assert_eq!(outboxes.push(to, &record, number, Millis(1)), queued(number == 0, true));
        }
        let first = outboxes.next_batch(to, Millis(2)).expect("there are three");
        assert_eq!(Records::of(&first, COPY_SALT).count(), 2);
        assert_eq!(outboxes.on_sent(to, &Err(BatchError::TimedOut), Millis(9)), [0, 1, 2, 3, 4]);
        assert_eq!(outboxes.unanswered_since(), Some(Millis(2)));
        assert_eq!(outboxes.push(to, &record, 5, Millis(10)), None);
        assert_eq!(outboxes.next_batch(to, Millis(10)), None);
        assert_eq!(outboxes.push(to, &record, 6, later), queued(true, false));
        assert!(outboxes.next_batch(to, later).is_some());
        assert_eq!(outboxes.on_sent(to, &Ok(()), later), [6]);
        assert_eq!(outboxes.push(to, &record, 7, later), queued(false, true));
    }
}
