//! What has become of one attempt to send a request to one endpoint. No I/O happens here.
//!
//! The sender and the ledger need different things from it. The sender gets a 2xx for a request that
//! relabelling has dropped whole, but the ledger must not conclude that the storage is well. So
//! [`Outcome::response`] and [`Attempt`](crate::ledger::attempt::Attempt) each read the outcome
//! themselves.
//!
//! Prometheus drops a request on a 429, and keeps it on a 503. Most rate limits pass within seconds,
//! so a 503 saves those rounds. Under a limit that lasts, the sender would fall behind for ever. So
//! it gets the 429 once its samples have reached an age, see [`Outcome::for_sender`].

use crate::base::time::Millis;
use crate::wire::http::meaning::{Meaning, WriteAnswer, WriteStatus};
use crate::wire::http::reply::Refusal;

/// The age up to which samples are worth a retry: alerts commonly tolerate a minute's delay.
pub const RETRIED_AGE_MAX: Millis = Millis(60_000);
/// That age with several direct endpoints, where the healthy ones wait too. It fits into the 20 s
/// that a disturbance may cost.
const SHARED_RETRIED_AGE_MAX: Millis = Millis(15_000);
/// `Retry-After` counts in whole seconds.
const SECOND: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Relabelling has dropped all series, or all were invalid.
    NothingSent,
    /// This is a trial, so the request would have been sent.
    Trial,
    /// The request is in the endpoint's queue.
    Queued,
    /// A 2xx for the request as it came.
    Stored,
    /// A 2xx for a relabelled, repaired or converted request. Its counts would mislead the sender.
    StoredChanged,
    /// A conflict with the request's own earlier attempt.
    AssumedStored,
    /// A 5xx with a conflict that no retry would end. The sender must not retry it either.
    GivenUp,
    /// A 4xx that is final, such as 400.
    Rejected,
    /// 415: the sender may repeat the samples in another format.
    Unsupported,
    /// A 413, or another 4xx that is about the size of the request.
    TooLarge,
    /// A 4xx that is not about the data, such as 401 or 404.
    Denied,
    /// 429.
    Throttled { retry_after: Option<Millis>, quota: LimitKind },
    /// A rate limit's 429, for which the sender gets a 503 with this pause.
    RateLimited { pause: Millis },
    /// A 5xx.
    Failed { retry_after: Option<Millis> },
    /// The endpoint has not responded, or the request could not be sent or queued.
    Refused(Refusal),
}

/// The limit that a 429 is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LimitKind {
    /// A limit on the number of series. Every retry would get the same response.
    Series,
    /// A rate limit, or a limit that the endpoint does not name.
    Rate,
}

/// The response that a sender gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Response {
    /// Our own 204.
    Accepted,
    OfEndpoint,
    Refused(Refusal),
}

/// Orders outcomes from best to worst for a sender, which gets the worst of all endpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    Accepted,
    Answered(WriteStatus),
    Unanswered,
}

impl Outcome {
    /// Classifies an endpoint's response. `retry_after` reads that header.
    pub fn of_response(
        answer: WriteAnswer,
        retry_after: impl FnOnce() -> Option<Millis>,
    ) -> Outcome {
        match (answer.status, answer.meaning) {
            (WriteStatus::Taken, _) => Outcome::Stored,
            // The sender retries any 5xx, whatever its text.
            (WriteStatus::Failed, _) => Outcome::Failed { retry_after: retry_after() },
            (WriteStatus::TooLarge, _) | (_, Meaning::TooLarge | Meaning::OverBurst) => {
                Outcome::TooLarge
            }
            (WriteStatus::Rejected, Meaning::UnknownVersion) => Outcome::Unsupported,
            (WriteStatus::Rejected, _) => Outcome::Rejected,
            (WriteStatus::Denied, _) => Outcome::Denied,
            (WriteStatus::Throttled, meaning) => {
                let is_series = meaning == Meaning::SeriesLimit;
                let quota = if is_series { LimitKind::Series } else { LimitKind::Rate };
                Outcome::Throttled { retry_after: retry_after(), quota }
            }
        }
    }

    pub fn of_queue(appended: Result<(), Refusal>) -> Outcome {
        appended.map_or_else(Outcome::Refused, |()| Outcome::Queued)
    }

    /// Makes a waiting sender keep a rate-limited request whose samples have this `age`, if they are
    /// still fresh at the retry. A longer `Retry-After` is shortened to that time.
    #[must_use]
    pub fn for_sender(self, age: Millis, direct_endpoints: usize) -> Outcome {
        let Outcome::Throttled { retry_after, quota: LimitKind::Rate } = self else { return self };
        let asked = retry_after.unwrap_or_default().0.div_ceil(SECOND).max(1);
        match asked.min(retried_age_max(direct_endpoints).since(age).0 / SECOND) {
            0 => self,
            seconds => Outcome::RateLimited { pause: Millis(seconds * SECOND) },
        }
    }

    pub fn response(self) -> Response {
        match self {
            Outcome::NothingSent
            | Outcome::Trial
            | Outcome::Queued
            | Outcome::StoredChanged
            | Outcome::GivenUp => Response::Accepted,
            Outcome::Stored
            | Outcome::AssumedStored
            | Outcome::Rejected
            | Outcome::Unsupported
            | Outcome::TooLarge
            | Outcome::Denied
            | Outcome::Throttled { .. }
            | Outcome::Failed { .. } => Response::OfEndpoint,
            Outcome::RateLimited { pause } => {
                Response::Refused(Refusal::RateLimited(whole_seconds(pause)))
            }
            Outcome::Refused(refusal) => Response::Refused(refusal),
        }
    }

    pub fn severity(self) -> Severity {
        Severity::Answered(match self {
            Outcome::NothingSent | Outcome::Trial | Outcome::Queued | Outcome::StoredChanged => {
                return Severity::Accepted;
            }
            Outcome::Stored | Outcome::AssumedStored => WriteStatus::Taken,
            Outcome::Rejected | Outcome::Unsupported | Outcome::GivenUp => WriteStatus::Rejected,
            Outcome::TooLarge => WriteStatus::TooLarge,
            Outcome::Denied | Outcome::Refused(Refusal::NotLent) => WriteStatus::Denied,
            Outcome::Throttled { .. } => WriteStatus::Throttled,
            Outcome::Failed { .. } => WriteStatus::Failed,
            // The request itself is at fault, so a retry would not help.
            Outcome::Refused(refusal) if refusal.status().0 < 500 => WriteStatus::Rejected,
            Outcome::RateLimited { .. } | Outcome::Refused(_) => return Severity::Unanswered,
        })
    }

    /// Returns whether the request needs no retry, and nothing of it is lost.
    pub fn is_acknowledged(self) -> bool {
        self.severity() <= Severity::Answered(WriteStatus::Taken)
    }

    /// Returns whether the endpoint can't take any request now. A limit does not count: it may last.
    pub fn is_outage(self) -> bool {
        use Refusal::*;
        matches!(
            self,
            Outcome::Failed { .. }
                | Outcome::Refused(
                    EndpointUnreachable
                        | EndpointUnreadable
                        | EndpointTimedOut
                        | EndpointRedirects
                        | EndpointLacksCredentials
                        | EndpointDenies
                        | EndpointIntercepted
                )
        )
    }

    pub fn retry_after(self) -> Option<Millis> {
        match self {
            Outcome::Throttled { retry_after, .. } | Outcome::Failed { retry_after } => retry_after,
            Outcome::RateLimited { pause } => Some(pause),
            _ => None,
        }
    }
}

/// Returns the age up to which rate-limited samples are retried.
pub fn retried_age_max(direct_endpoints: usize) -> Millis {
    if direct_endpoints > 1 { SHARED_RETRIED_AGE_MAX } else { RETRIED_AGE_MAX }
}

pub fn whole_seconds(pause: Millis) -> u32 {
    u32::try_from(pause.0.div_ceil(SECOND)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(code: u16, message: &str, retry_after: Option<u64>) -> Outcome {
        Outcome::of_response(WriteAnswer::of(code, message), || retry_after.map(Millis))
    }

    /// Returns the `Retry-After` of our 503, or `None` if the sender gets the 429.
    fn pause(outcome: Outcome, age_ms: u64, direct_endpoints: usize) -> Option<u32> {
        match outcome.for_sender(Millis(age_ms), direct_endpoints).response() {
            Response::Refused(Refusal::RateLimited(seconds)) => Some(seconds),
            response => {
                assert_eq!(response, Response::OfEndpoint);
                None
            }
        }
    }

    #[test]
    fn the_worst_outcome_is_the_one_after_which_most_is_sent_again() {
        let severity = |code| of(code, "", None).severity();
        assert!([204, 400, 413, 401, 429, 503].map(severity).is_sorted_by(|one, next| one < next));
        assert!(severity(599) < Outcome::Refused(Refusal::EndpointTimedOut).severity());
        assert!(Outcome::Queued.severity() < severity(204));
        assert_eq!([403, 404, 409, 415].map(severity), [401, 401, 400, 400].map(severity));
        assert_eq!(severity(301), severity(500), "a redirect that nobody follows is a failure");
        assert_eq!(Outcome::Refused(Refusal::QueueTooSmall).severity(), severity(400));
    }

    #[test]
    fn a_sender_gets_our_204_if_the_endpoint_has_not_got_its_request_as_it_came() {
        for outcome in [Outcome::NothingSent, Outcome::Queued, Outcome::StoredChanged] {
            assert!(outcome.is_acknowledged() && outcome.response() == Response::Accepted);
        }
        assert_eq!(of(200, "", None).response(), Response::OfEndpoint);
        assert!(of(200, "", None).is_acknowledged() && !of(400, "", None).is_acknowledged());
    }

    #[test]
    fn a_retry_after_that_reaches_beyond_the_minute_is_shortened_to_it() {
        let limited = of(429, "rate limit", Some(35_000));
        let pauses = [0, 25_000, 27_500, 59_000, 59_001, 90_000].map(|age| pause(limited, age, 1));
        assert_eq!(pauses, [Some(35), Some(35), Some(32), Some(1), None, None]);
        assert_eq!(pause(of(429, "", None), 0, 1), Some(1));
    }

    #[test]
    fn with_several_direct_endpoints_the_minute_is_15_seconds() {
        let limited = of(429, "rate limit", Some(35_000));
        assert_eq!([5_000, 15_000].map(|age| pause(limited, age, 2)), [Some(10), None]);
    }

    #[test]
    fn a_429_stays_a_429_only_if_it_says_that_no_retry_would_help() {
        for (message, is_final) in [
            ("the tenant exceeded the active series limit, set to 10", true),
            ("per-user Series limit of 5 exceeded", true),
            ("the tenant exceeded the ingestion rate limit", false),
            ("rate of new series exceeded", false),
            ("the tenant exceeded the ingestion burst size limit, set to 9, with 10 items", true),
            ("", false),
        ] {
            assert_eq!(pause(of(429, message, None), 0, 1).is_none(), is_final, "{message}");
        }
    }
}
