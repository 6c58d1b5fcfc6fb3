//! A span whose samples were dropped because the storage presumably has their rounds.

use crate::base::time::UnixMillis;
use crate::incidents::finding::GroupLabels;

/// Samples of one group that were taken for stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assumption {
    pub group: GroupLabels,
    pub ground: Ground,
    /// The oldest and the newest timestamp.
    pub span: [UnixMillis; 2],
    /// The number of samples, or of requests if they were not read.
    pub count: u64,
    /// When the entry last grew.
    pub noted: UnixMillis,
}

/// The reason for taking samples for stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ground {
    /// An earlier process or leader was in charge of their time.
    BeforeLedger,
    /// They are as old, and the storage has rejected them.
    Rejected,
    /// They have reached a group of a foreign value before their sender's own was known, and the
    /// storage has rejected them.
    ForeignGroup,
    /// A standby's requests can't be read, and the promoted source has stayed.
    Unreadable,
    /// Another node had acknowledged the requests, and they have not reached the leader in time.
    Untransferred,
    /// A standby's part of a request has found no room, and the promoted source's part was stored.
    NoRoom,
    /// The storage has answered the retry of a failed request with a conflict.
    Retried,
}
