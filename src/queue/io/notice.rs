//! Notices of a queue to the operator, and how they are logged: one line a minute of each kind, not
//! one per request.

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
    Damaged(u64),
    /// Bytes after the last complete record that were truncated at startup.
    TailCut(u64),
    /// The persisted send position is missing, so some records are sent again.
    MarkLost,
    /// Records that were deleted to make room, and may not have been sent.
    Dropped(u64),
}

const LOG_INTERVAL: Millis = Millis(60_000);

/// Logs the events of one endpoint's queue.
#[derive(Debug)]
pub struct QueueLogger {
    name: String,
    log: Log,
    /// Limits the lines about requests that the endpoint has rejected for good.
    rejected: LineLimiter,
    /// Limits the lines about requests that were dropped because they can't be sent.
    unsendable: LineLimiter,
    /// Limits the lines about failed requests that will be retried.
    refused: LineLimiter,
    /// Limits the lines about denied requests that were moved out of the queue.
    set_aside: LineLimiter,
    /// Limits the lines about denied requests that were deleted to make room.
    dropped_aside: LineLimiter,
    backlog_logged_at: Option<Millis>,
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
        let (rejected, unsendable, refused, set_aside, dropped_aside) = Default::default();
        let (name, backlog_logged_at) = (name.to_owned(), None);
        QueueLogger {
            name,
            log,
            rejected,
            unsendable,
            refused,
            set_aside,
            dropped_aside,
            backlog_logged_at,
        }
    }

    /// Logs that the endpoint has rejected a request, which is dropped.
    pub fn on_rejected(&mut self, message: &str, now: Millis) {
        if let Some(silent) = self.rejected.poll(now) {
            let (name, more, reason) = (&self.name, more(silent), reason(message));
            let line =
                format!("endpoint '{name}' rejected a request, which is dropped{more}: {reason}");
            self.log.error(&line);
        }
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

    /// Logs a failed request that will be retried.
    pub fn on_refused(&mut self, message: &str, now: Millis) {
        if let Some(silent) = self.refused.poll(now) {
            let (name, more, reason) = (&self.name, more(silent), reason(message));
            self.log.warn(&format!("endpoint '{name}' takes no requests now{more}: {reason}"));
        }
    }

    /// Logs that the endpoint has denied a request, which is moved out of the queue and retried
    /// later.
    pub fn on_set_aside(&mut self, source: &str, message: &str, now: Millis) {
        if let Some(silent) = self.set_aside.poll(now) {
            let (name, more, source) = (&self.name, more(silent), source.escape_debug());
            self.log.warn(&format!(
                "endpoint '{name}' {message}; the requests of source '{source}' are set aside, and \
                 tried again while the others go on{more}"
            ));
        }
    }

    /// Logs that a set-aside request was dropped to make room.
    pub fn on_dropped_aside(&mut self, now: Millis) {
        if let Some(silent) = self.dropped_aside.poll(now) {
            let (name, more) = (&self.name, more(silent));
            self.log.error(&format!(
                "queue of endpoint '{name}': a request that was set aside was dropped to make room{more}"
            ));
        }
    }

    /// Logs when the queue falls behind, or has caught up. `oldest` is the arrival time of the
    /// oldest unsent record.
    pub fn on_tick_100ms(
        &mut self,
        (records, bytes): (u64, u64),
        oldest: Option<UnixMillis>,
        at: UnixMillis,
        now: Millis,
    ) {
        let age = oldest.map(|oldest| at.0.saturating_sub(oldest.0));
        let age = Millis(age.and_then(|age| u64::try_from(age).ok()).unwrap_or_default());
        let name = &self.name;
        if age < LOG_INTERVAL {
            if self.backlog_logged_at.take().is_some() {
                self.log.info(&format!("queue of endpoint '{name}' has caught up"));
            }
        } else if self.backlog_logged_at.is_none_or(|at| now.since(at) >= LOG_INTERVAL) {
            self.backlog_logged_at = Some(now);
            self.log.warn(&format!(
                "queue of endpoint '{name}' is behind: {}, {bytes} bytes on disk, \
                 the oldest is {} old",
                counted(records, "record"),
                Millis(age.0 / 1000 * 1000)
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
            QueueNotice::Damaged(places) => {
                self.log
                    .error(&say(format!("{places} places were damaged: what was there is lost")));
            }
            QueueNotice::TailCut(bytes) => {
                self.log.warn(&say(format!(
                    "{bytes} bytes that were no whole record were cut off; some of that may have been \
                     sent"
                )));
            }
            QueueNotice::MarkLost => {
                self.log
                    .warn(&say("how far it was sent is not known: some is sent again".to_owned()));
            }
            QueueNotice::Dropped(records) => {
                self.log
                    .error(&say(format!("{} dropped to make room", counted(*records, "record"))));
            }
        }
    }
}

/// Returns an endpoint's error message from the status code on, as in "400: out of order".
fn reason(message: &str) -> &str {
    message.strip_prefix("answers ").unwrap_or(message)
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
