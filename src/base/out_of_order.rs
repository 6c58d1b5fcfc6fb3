//! The `out_of_order` setting of an endpoint, which both the ledger and the queues follow.

/// How an endpoint treats samples that are older than the newest one of their series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutOfOrder {
    /// Such samples are refused: requests with a common series are sent one after the other.
    Refused,
    /// Such samples are taken: fresh requests may overtake a backlog.
    Allowed,
}
