//! The last hand-overs of this process, with their costs.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use crate::base::limits::HANDOVERS_REMEMBERED_MAX;
use crate::base::time::{Millis, UnixMillis};
use crate::election::group_view::Cause;
use crate::election::source::GroupName;
use crate::runtime::copy_on_write::CopyOnWrite;

/// A finished hand-over.
#[derive(Clone, Debug)]
pub struct HandoverRecord {
    pub group: GroupName,
    /// Name of the previously promoted source.
    pub from: String,
    /// Name of the new source.
    pub to: String,
    pub cause: Cause,
    pub at: UnixMillis,
    pub cost: HandoverCost,
}

/// The log line.
impl fmt::Display for HandoverRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HandoverRecord { group, from, to, cause, cost, .. } = self;
        write!(f, "hand-over :")?;
        for (name, value) in [("tenant", &group.tenant), ("group", &group.group)] {
            if !value.is_empty() {
                write!(f, " {name}={}", String::from_utf8_lossy(value).escape_debug())?;
            }
        }
        write!(f, " from={from} to={to} reason={cause} {cost}")
    }
}

/// The time, memory and samples that a hand-over took.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HandoverCost {
    /// Time from the newest stored sample before the hand-over to the newest one at its end.
    pub bridged: Millis,
    /// Number of held requests that were sent.
    pub bodies: u64,
    /// Held samples and histograms that were sent.
    pub replayed: u64,
    /// Samples and histograms of the new source that were covered meanwhile.
    pub skipped: u64,
    /// Held samples and histograms that the endpoint rejected.
    pub lost: u64,
    /// Requests that could not be read, and were sent as they were.
    pub unreadable: u64,
    /// Time from the promotion to the endpoint's last answer to a held request.
    pub duration: Millis,
    /// The highest memory use of the group, in bytes.
    pub peak_bytes: usize,
    /// False if the two sources share no series, and so are not replicas. `None`: unknown.
    pub has_common_series: Option<bool>,
}

impl fmt::Display for HandoverCost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HandoverCost { bridged, bodies, replayed, skipped, lost, duration, peak_bytes, .. } =
            self;
        write!(
            f,
            "bridged={bridged} bodies={bodies} replayed={replayed} skipped={skipped} lost={lost} \
             duration={duration} peak={peak_bytes}"
        )?;
        match self.unreadable {
            0 => Ok(()),
            unreadable => write!(f, " unreadable={unreadable}"),
        }
    }
}

/// The last [`HANDOVERS_REMEMBERED_MAX`] hand-overs.
#[derive(Debug, Default)]
pub struct HandoverHistory(CopyOnWrite<VecDeque<Arc<HandoverRecord>>>);

impl HandoverHistory {
    /// Adds a record, evicting the oldest if the history is full.
    pub fn add(&self, record: HandoverRecord) {
        let record = Arc::new(record);
        self.0.update(|records| {
            if records.len() == HANDOVERS_REMEMBERED_MAX {
                records.pop_front();
            }
            records.push_back(record.clone());
        });
    }

    /// Returns all records, oldest first.
    pub fn all(&self) -> Vec<HandoverRecord> {
        self.0.load().iter().map(|it| HandoverRecord::clone(it)).collect()
    }
}
