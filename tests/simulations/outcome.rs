//! Takes a simulated storage's answer to the ledger on the program's own way.

use highlander::base::time::{Millis, UnixMillis};
use highlander::ledger::attempt::Attempt;
use highlander::ledger::group_ledger::Answer;
use highlander::upstream::outcome::Outcome;

/// Returns the outcome at an endpoint that gives this answer.
pub fn outcome_of(answer: Answer) -> Outcome {
    match answer {
        Answer::Stored => Outcome::Stored,
        Answer::Rejected => Outcome::Rejected,
        Answer::Denied => Outcome::Denied,
        Answer::Throttled { retry_after, quota } => Outcome::Throttled { retry_after, quota },
        Answer::Failed { retry_after } => Outcome::Failed { retry_after },
    }
}

/// Returns the attempt at the only endpoint. With `scraped_at`, a sender waits for the response.
pub fn attempt_of(outcome: Outcome, scraped_at: Option<UnixMillis>, now: UnixMillis) -> Attempt {
    let age = scraped_at.map(|it| Millis((now.0 - it.0).max(0) as u64));
    Attempt::of([(0, age.map_or(outcome, |it| outcome.for_sender(it, 1)))])
}
