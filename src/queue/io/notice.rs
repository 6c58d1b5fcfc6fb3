//! Notices of a queue to the operator, and how they are logged: one line a minute of each kind, not
//! one per request. An endpoint's failures and a backlog are [incidents](crate::incidents) instead.

use crate::base::text::counted;
use crate::base::time::{Millis, UnixMillis};
use crate::queue::io::disk::DiskFault;
use crate::runtime::log::Log;

/// A disk problem or data loss in a queue, to be logged for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueueNotice {
    /// The disk is full or has failed, with the system's message.
    DiskFault(DiskFault, String),
    DiskRecovered,
    /// Number of corrupt regions that were skipped. Their records are lost.
    Damaged(u64, Arrivals),
    /// Bytes after the last complete record that were truncated at startup.
    TailCut(u64),
    /// The persisted send position is missing, so some records are sent again.
    MarkLost,
    /// Records that were deleted to make room, and may not have been sent.
    Dropped(u64, Arrivals),
}

/// The times between which lost records had arrived, as far as the records around them show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arrivals {
    pub from: Option<UnixMillis>,
    /// `None` if no later record is known.
    pub to: Option<UnixMillis>,
}

const LOG_INTERVAL: Millis = Millis(60_000);

/// Logs the events of one endpoint's queue.
#[derive(Debug)]
pub struct QueueLogger {
    name: String,
    log: Log,
    /// Limits the lines about requests that were dropped because they can't be sent.
    unsendable: LineLimiter,
    /// Limits the lines about denied requests that were deleted to make room.
    dropped_aside: LineLimiter,
}

/// Limits log lines of one kind, and counts the suppressed ones.
#[derive(Debug, Default)]
struct LineLimiter {
    last_at: Option<Millis>,
    suppressed: u64,
}

impl LineLimiter {
    /// Returns `None` if no line may be logged now, else how many were suppressed before it.
    fn poll(&mut self, now: Millis) -> Option<u64> {
        if self.last_at.is_some_and(|at| now.since(at) < LOG_INTERVAL) {
            self.suppressed += 1;
            return None;
        }
        self.last_at = Some(now);
        Some(std::mem::take(&mut self.suppressed))
    }
}

impl QueueLogger {
    pub fn new(name: &str, log: Log) -> QueueLogger {
        let (unsendable, dropped_aside) = Default::default();
        QueueLogger { name: name.to_owned(), log, unsendable, dropped_aside }
    }

    /// Logs that a request can't be sent, and is dropped.
    pub fn on_unsendable(&mut self, what: &str, now: Millis) {
        if let Some(silent) = self.unsendable.poll(now) {
            let name = &self.name;
            self.log.error(&format!(
                "a request for endpoint '{name}' can't be sent and is dropped{}: {what}",
                more(silent)
            ));
        }
    }

    /// Logs that a set-aside request was dropped to make room.
    pub fn on_dropped_aside(&mut self, now: Millis) {
        if let Some(silent) = self.dropped_aside.poll(now) {
            let (name, more) = (&self.name, more(silent));
            self.log.error(&format!(
                "queue of endpoint '{name}': the queue is full, and has dropped a request that the storage had denied (401, 403 or 404){more}"
            ));
        }
    }

    pub fn on_notice(&self, notice: &QueueNotice) {
        let name = &self.name;
        let say = |what: String| format!("queue of endpoint '{name}': {what}");
        match notice {
            QueueNotice::DiskFault(DiskFault::DiskFull, error) => {
                self.log
                    .error(&say(format!("the disk is full, new requests are refused: {error}")));
            }
            QueueNotice::DiskFault(DiskFault::Failed, error) => {
                self.log.error(&say(format!("the disk has failed: {error}")));
            }
            QueueNotice::DiskRecovered => self.log.info(&say("the disk works again".to_owned())),
            QueueNotice::Damaged(places, _) => {
                self.log.error(&say(format!(
                    "{places} parts of its files are corrupt, and the requests in them are lost. Check the disk"
                )));
            }
            QueueNotice::TailCut(bytes) => {
                self.log.warn(&say(format!(
                    "{bytes} bytes of an incomplete record were removed, as is normal after a crash"
                )));
            }
            QueueNotice::MarkLost => {
                self.log
                    .warn(&say("the position of the last sent request is lost, so some requests are sent again".to_owned()));
            }
            QueueNotice::Dropped(records, _) => {
                self.log
                    .error(&say(format!("{} dropped to make room", counted(*records, "record"))));
            }
        }
    }
}

/// Returns the phrase that tells how many similar log lines were suppressed, or nothing for 0.
fn more(silent: u64) -> String {
    if silent == 0 { String::new() } else { format!(" (and {silent} more since the last line)") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_has_a_line_a_minute_and_counts_what_had_none() {
        let mut kind = LineLimiter::default();
        let lines = [0, 1, 59_999, 60_000, 60_001, 200_000].map(|now| kind.poll(Millis(now)));
        assert_eq!(lines, [Some(0), None, None, Some(2), None, Some(1)]);
        assert_eq!((more(0), more(3)), (String::new(), " (and 3 more since the last line)".into()));
    }
}
