//! One attempt to send a request to all endpoints, as the ledger needs to know it.
//!
//! Only a storage's own response shows that it is well. Suppose that an endpoint keeps one metric in a
//! hundred, and answers 429. Most requests then succeed, since nothing of them is sent. If that ended
//! the outage, the few that still fail would look at fault, and a standby's fills would be given up.
//!
//! Nor can a request count only if it has reached *all* endpoints: where rules route each cluster to
//! a storage of its own, none ever does. So it counts if it has reached those that were failing.

use crate::base::limits::ENDPOINTS_MAX;
use crate::base::time::Millis;
use crate::upstream::outcome::{LimitKind, Outcome, Severity};
use crate::wire::http::meaning::WriteStatus;
use crate::wire::http::reply::Refusal;

/// One bit for each endpoint, by its place in the configuration.
type EndpointSet = u32;
const _: () = assert!(ENDPOINTS_MAX <= EndpointSet::BITS as usize);

/// The combined response of all endpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    Stored,
    /// 400 or 409: the storage has refused the samples for good, and their rounds are not retried.
    Rejected,
    /// 401 or 403, after all credentials were tried. Another source's samples may take their place.
    Denied,
    /// 429. The endpoints may have stored a part.
    Throttled {
        retry_after: Option<Millis>,
        quota: LimitKind,
    },
    /// A 5xx, or no response.
    Failed {
        retry_after: Option<Millis>,
    },
}

/// The outcomes of one request at all endpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    pub answer: Answer,
    /// Some endpoint has taken samples. [`Answer::Stored`] does not show that: rules may have dropped all.
    pub is_accepted: bool,
    /// Some endpoint is at its rate limit, whatever the sender was told.
    pub is_rate_limited: bool,
    pub direct_endpoints: usize,
    /// After a failure: for each sample of the request, whether the endpoints that have failed all
    /// drop it by their rules. Such a sample needs no retry. Empty if there is none.
    pub filtered: Vec<bool>,
    asked: EndpointSet,
    unasked: EndpointSet,
    failed: EndpointSet,
}

/// The endpoints whose last response to a group was a failure.
#[derive(Debug, Default)]
pub struct FailingEndpoints(EndpointSet);

impl Attempt {
    /// The request has not left this node.
    pub const UNSENT: Attempt = Attempt::with(Answer::Failed { retry_after: None });

    /// Takes each endpoint's place in the configuration, and its outcome.
    pub fn of(outcomes: impl IntoIterator<Item = (usize, Outcome)>) -> Attempt {
        let (mut attempt, mut combined) = (Attempt::with(Answer::Stored), None);
        for (place, outcome) in outcomes {
            let (answer, bit) = (Answer::of(outcome), 1 << place);
            let is_failure = matches!(answer, Answer::Failed { .. } | Answer::Throttled { .. });
            match outcome {
                Outcome::NothingSent | Outcome::Trial | Outcome::Refused(Refusal::NoLeader) => {
                    attempt.unasked |= bit
                }
                Outcome::Refused(_) if !is_failure => attempt.unasked |= bit,
                _ => {
                    attempt.asked |= bit;
                    attempt.failed |= if is_failure { bit } else { 0 };
                }
            }
            attempt.direct_endpoints += usize::from(outcome != Outcome::Queued);
            attempt.is_rate_limited |= matches!(
                outcome,
                Outcome::RateLimited { .. } | Outcome::Throttled { quota: LimitKind::Rate, .. }
            );
            // An endpoint that would not get these samples from any source has no say about them.
            if outcome != Outcome::NothingSent {
                attempt.is_accepted |= answer == Answer::Stored;
                combined = Some(combined.map_or(answer, |it: Answer| it.and(answer)));
            }
        }
        Attempt { answer: combined.unwrap_or(Answer::Stored), ..attempt }
    }

    const fn with(answer: Answer) -> Attempt {
        Attempt {
            answer,
            is_accepted: false,
            is_rate_limited: false,
            direct_endpoints: 0,
            filtered: Vec::new(),
            asked: 0,
            unasked: 0,
            failed: 0,
        }
    }

    /// Counts each response as a failure, as for a 401 or 404 that its sender would wait out.
    #[must_use]
    pub fn as_outage(self) -> Attempt {
        Attempt { answer: Attempt::UNSENT.answer, failed: self.asked, ..self }
    }
}

impl FailingEndpoints {
    /// Returns whether the attempt's answer speaks for all endpoints that were failing.
    pub fn on_attempt(&mut self, attempt: &Attempt) -> bool {
        let unheard = self.0 & attempt.unasked;
        self.0 = unheard | attempt.failed;
        attempt.asked != 0 && unheard == 0
    }
}

impl Answer {
    /// Returns what an outcome at one endpoint means for the request's samples.
    pub fn of(outcome: Outcome) -> Answer {
        match (outcome, outcome.severity()) {
            (Outcome::Throttled { retry_after, quota }, _) => {
                Answer::Throttled { retry_after, quota }
            }
            // The source may resend the same samples in another format.
            (Outcome::Unsupported | Outcome::Refused(Refusal::EndpointTakesVersion1), _) => {
                Answer::Denied
            }
            (_, Severity::Accepted | Severity::Answered(WriteStatus::Taken)) => Answer::Stored,
            (_, Severity::Answered(WriteStatus::Rejected)) => Answer::Rejected,
            // The source drops the request on this response, but another source's may be accepted.
            (_, Severity::Answered(WriteStatus::TooLarge | WriteStatus::Denied)) => Answer::Denied,
            // Even after a failed connect the source retries, and if it dies, the ledger does.
            (_, Severity::Answered(WriteStatus::Throttled | WriteStatus::Failed))
            | (_, Severity::Unanswered) => Answer::Failed { retry_after: outcome.retry_after() },
        }
    }

    /// Combines a request's answers at two endpoints.
    fn and(self, other: Answer) -> Answer {
        let pause = |answer| match answer {
            Answer::Throttled { retry_after, .. } | Answer::Failed { retry_after } => retry_after,
            Answer::Stored | Answer::Rejected | Answer::Denied => None,
        };
        let retry_after = pause(self).max(pause(other));
        match (self, other) {
            (Answer::Failed { .. }, _) | (_, Answer::Failed { .. }) => {
                Answer::Failed { retry_after }
            }
            (Answer::Throttled { quota, .. }, Answer::Throttled { quota: other, .. }) => {
                Answer::Throttled { retry_after, quota: quota.max(other) }
            }
            (Answer::Throttled { quota, .. }, _) | (_, Answer::Throttled { quota, .. }) => {
                Answer::Throttled { retry_after, quota }
            }
            (Answer::Stored, Answer::Stored) | (Answer::Denied, Answer::Denied) => self,
            // A mixed outcome is final: filling the round from another source would store it twice
            // at the endpoint that accepted the request.
            _ => Answer::Rejected,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Denied, NothingSent, Queued, Refused, Rejected, Stored};
    use super::*;

    const FAILED: Outcome = Outcome::Failed { retry_after: None };

    fn attempt<const N: usize>(outcomes: [Outcome; N]) -> Attempt {
        Attempt::of(outcomes.into_iter().enumerate())
    }

    /// Returns, for each attempt in turn, whether it speaks for the endpoints.
    fn proofs<const N: usize, const M: usize>(attempts: [[Outcome; N]; M]) -> [bool; M] {
        let mut failing = FailingEndpoints::default();
        attempts.map(|it| failing.on_attempt(&attempt(it)))
    }

    #[test]
    fn a_request_that_was_not_sent_is_acknowledged_and_proves_nothing() {
        assert_eq!(attempt([NothingSent]).answer, Answer::Stored);
        let unsent = [[NothingSent], [Refused(Refusal::NotRelabelled)]];
        assert_eq!(proofs([unsent[0], [FAILED], unsent[1], [Stored]]), [false, true, false, true]);
    }

    #[test]
    fn a_healthy_endpoint_does_not_speak_for_a_failing_one() {
        let passed_by = [[Stored, NothingSent], [Rejected, NothingSent], [Queued, NothingSent]];
        for other in passed_by {
            let seen = proofs([other, [Stored, FAILED], other, [NothingSent, Stored], other]);
            assert_eq!(seen, [true, true, false, true, true]);
        }
    }

    #[test]
    fn an_endpoint_that_never_gets_a_groups_series_keeps_no_outage_open() {
        assert_eq!(proofs([[FAILED, NothingSent], [Stored, NothingSent]]), [true, true]);
    }

    #[test]
    fn another_source_takes_the_place_of_denied_samples_only_if_no_endpoint_has_taken_them() {
        assert_eq!(attempt([Denied, Denied]).answer, Answer::Denied);
        assert_eq!(attempt([Denied, NothingSent]).answer, Answer::Denied);
        assert_eq!(attempt([Denied, Stored]).answer, Answer::Rejected);
    }

    #[test]
    fn the_longest_pause_counts_and_a_rate_limit_is_known_behind_its_503() {
        let retry_after = Some(Millis(9_000));
        let limited = Outcome::Throttled { retry_after, quota: LimitKind::Rate };
        for outcomes in [[limited, FAILED], [limited.for_sender(Millis(0), 2), Stored]] {
            let Attempt { answer, is_rate_limited, .. } = attempt(outcomes);
            assert_eq!((answer, is_rate_limited), (Answer::Failed { retry_after }, true));
        }
    }
}
