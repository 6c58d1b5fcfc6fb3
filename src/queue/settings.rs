//! Settings of a queue on disk.

use crate::base::limits::{
    QUEUE_BYTES_MAX, QUEUE_IN_FLIGHT_MAX, QUEUE_SEGMENT_BYTES, QUEUE_SEGMENTS_MIN, QUEUE_SYNC_EVERY,
};
use crate::base::out_of_order::OutOfOrder;
use crate::base::time::Millis;

/// When records are synced, which determines what a power cut may lose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sync {
    /// Before the request is acknowledged. A power cut loses nothing.
    Always,
    /// After this delay, unless the record was sent by then. A power cut may lose what was
    /// acknowledged since the last sync.
    Every(Millis),
    /// Left to the kernel. A power cut may lose anything, but `kill -9` loses nothing.
    Never,
}

/// What happens to a new record when the queue has reached `max_size`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnFull {
    /// The record is refused, and its source keeps it.
    Refuse,
    /// The oldest segment is deleted to make room, sent or not.
    DropOldest,
}

/// Settings for the on-disk side of an endpoint's queue.
#[derive(Clone, Copy, Debug)]
pub struct StoreSettings {
    pub sync: Sync,
    /// `max_size`: bytes of all segments together.
    pub bytes_max: u64,
    pub on_full: OnFull,
    /// Records that may be handed to the sender before the first of them has been sent.
    /// [`crate::queue::dispatch`] decides which of them are in flight at once.
    pub in_flight_max: usize,
    pub out_of_order: OutOfOrder,
}

impl Default for StoreSettings {
    fn default() -> StoreSettings {
        StoreSettings {
            sync: Sync::Every(QUEUE_SYNC_EVERY),
            bytes_max: QUEUE_BYTES_MAX,
            on_full: OnFull::Refuse,
            in_flight_max: QUEUE_IN_FLIGHT_MAX,
            out_of_order: OutOfOrder::Refused,
        }
    }
}

impl StoreSettings {
    /// Returns the size at which a segment is full.
    pub fn segment_bytes(&self) -> u64 {
        QUEUE_SEGMENT_BYTES.min(self.bytes_max / QUEUE_SEGMENTS_MIN)
    }
}
