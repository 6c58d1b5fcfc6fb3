//! Sends a source's remote write request to all endpoints, with a shared body and separate heads.
//!
//! The sends run concurrently, and we wait for every endpoint's response or queue. The source gets
//! the worst response, and its retry goes to all endpoints again. A direct endpoint that has
//! accepted the request then gets duplicate samples; a queue recognises the retry and skips it.

use std::cmp::Reverse;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use crate::base::time::{Millis, UnixMillis};
use crate::election::group_state::GroupState;
use crate::election::source_state::SourceState;
use crate::ledger::group_ledger::{Answer, LimitKind};
use crate::proxy::core::{ConfigSnapshot, Core};
use crate::proxy::journaling;
use crate::proxy::queueing::{Appender, Queueing};
use crate::runtime::clock::DeadlineSlot;
use crate::runtime::metrics::Counter;
use crate::upstream::conn::{EndpointId, UpstreamConn};
use crate::upstream::delivery::{Delivery, RequestFormats};
use crate::upstream::endpoint::{Recipient, SendContext, WaitingPlace};
use crate::upstream::exchange::{self, SendError};
use crate::upstream::loss_list::LossCause;
use crate::wire::http::answer::{AnswerHead, WriteStatus};
use crate::wire::http::reply::Refusal;
use crate::wire::http::rewrite::HeadForm;
use crate::wire::http::user_agent::is_retried;
use crate::wire::remote_write::write_request::WriteRequest;

/// The combined result of sending one request to all endpoints.
pub struct FanOutResult {
    /// The response to give the source.
    pub answer: SourceAnswer,
    /// The result to report to the ledger.
    pub outcome: Answer,
}

/// The outcome of a request that was not sent, or not answered.
pub const UNANSWERED: Answer = Answer::Failed { retry_after: None };

/// The response for the source, with the connection that it arrived on. `None` means that the
/// request was accepted and we write the 2xx ourselves.
pub type SourceAnswer = Result<Option<(UpstreamConn, AnswerHead)>, Refusal>;

/// The party that retries a request after a 429. By default Prometheus does not, and drops it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryOwner {
    Source,
    /// Before this deadline the source gets a 503, and so retries a rate limit itself.
    Ledger(Option<UnixMillis>),
}

/// A boxed future that need not be `Send`.
pub type Boxed<'s, T> = Pin<Box<dyn Future<Output = T> + 's>>;

/// Sends a request to every endpoint, as long as this node leads the group. If `recorded_for` is
/// set, the request is journaled under that source.
pub async fn send(
    core: &Rc<Core>,
    slot: &DeadlineSlot,
    group: &Arc<GroupState>,
    recorded_for: Option<&Arc<SourceState>>,
    (request, retry_owner): (&WriteRequest, RetryOwner),
) -> FanOutResult {
    let due_answer = match recorded_for {
        Some(source) => match journaling::record_sending(core, group, source, request).await {
            Ok(due_answer) => due_answer,
            Err(refusal) => return FanOutResult { answer: Err(refusal), outcome: UNANSWERED },
        },
        None => None,
    };
    // Use the current settings: the request may have waited for a long time.
    let config = core.config();
    let only = config.only_endpoint().filter(|(_, own)| request.form() == HeadForm::Own(*own));
    let mut result = match only {
        Some((id, _)) => {
            let (context, may_send) =
                (core.send_context(&config), || group.may_send(|| core.now()));
            let to = Recipient { context: &context, slot, id, may_send: &may_send };
            let delivery = Delivery::of(&RequestFormats::of(request), to).await;
            EndpointResult::of(delivery, to, request, retry_owner).into_fan_out_result(core)
        }
        // Boxed to keep the future of the single-endpoint case small.
        None => Box::pin(send_to_each(core, &config, group, request, retry_owner)).await,
    };
    if let (Answer::Denied, Ok(Some((_, answer)))) = (result.outcome, &result.answer)
        && is_route_down(core, group, request, answer.status)
    {
        result.outcome = UNANSWERED;
    }
    if let Some(due_answer) = due_answer {
        journaling::on_answered(core, due_answer, result.outcome);
    }
    result
}

/// Returns whether a 404 is an outage for this request: its sender would wait for the route to
/// return, and no replica has another URL by which it could fill in.
pub fn is_route_down(
    core: &Core,
    seat: &Arc<GroupState>,
    request: &WriteRequest,
    status: u16,
) -> bool {
    status == 404 && is_retried(request.head(), status) && {
        let seats = core.groups.seats_of(&core.groups.first_seat(seat));
        let sources = seats.iter().flat_map(|it| it.sources().all.clone());
        let all = Vec::from_iter(sources.flat_map(|it| it.destinations.recent(core.now())));
        all.iter().all(|it| all[0].differences(it).into_iter().next().is_none())
    }
}

/// Sends a request to all direct endpoints and all queues concurrently, and combines the results.
async fn send_to_each(
    core: &Core,
    config: &ConfigSnapshot,
    group: &GroupState,
    request: &WriteRequest,
    retry_owner: RetryOwner,
) -> FanOutResult {
    let request = match config.with_common_head(request) {
        Ok(request) => request,
        // This does not happen to a head that we wrote, and no endpoint would accept it.
        Err(error) => {
            return EndpointResult::own(Err(Refusal::Head(error))).into_fan_out_result(core);
        }
    };
    let (context, formats) = (core.send_context(config), RequestFormats::of(&request));
    let may_send = || group.may_send(|| core.now());
    let direct = async |id| {
        // Check the lead again: queueing the previous request may have waited for the disk.
        if !config.queued.is_empty() && !may_send() {
            return (id, EndpointResult::own(Err(Refusal::NoLeader)));
        }
        // Each endpoint has its own deadline, so that a hanging one does not affect the others.
        let slot = core.deadlines.slot();
        let to = Recipient { context: &context, slot: &slot, id, may_send: &may_send };
        (id, EndpointResult::of(Delivery::of(&formats, to).await, to, &request, retry_owner))
    };
    let queueing = Queueing::of(core, config, group, &request);
    let mut all: Vec<Boxed<'_, _>> = Vec::new();
    for id in &config.direct {
        all.push(Box::pin(direct(*id)));
    }
    for (id, append) in queueing.appends(Appender::Source) {
        all.push(Box::pin(async move { (id, EndpointResult::own(append.await)) }));
    }
    let results = join_all(all).await;
    // A denied request is not finished, because some senders retry after a 401 too.
    if results
        .iter()
        .all(|(_, result)| result.grade() < AnswerSeverity::Answered(WriteStatus::Denied))
    {
        queueing.on_stored_everywhere();
    }
    worst_answer(core, &context, results)
}

/// Runs all futures concurrently, and returns their results in order of completion.
pub async fn join_all<T>(mut under_way: Vec<Boxed<'_, T>>) -> Vec<T> {
    let mut results = Vec::with_capacity(under_way.len());
    poll_fn(|context| {
        under_way.retain_mut(|future| match future.as_mut().poll(context) {
            Poll::Ready(result) => {
                results.push(result);
                false
            }
            Poll::Pending => true,
        });
        if under_way.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    results
}

/// Returns the worst response, and the combined outcome of all endpoints. Ties go to the endpoint
/// that is configured first.
fn worst_answer(
    core: &Core,
    context: &SendContext<'_>,
    mut results: Vec<(EndpointId, EndpointResult)>,
) -> FanOutResult {
    results.sort_by_key(|(id, result)| (Reverse(result.grade()), context.endpoints.place(*id)));
    let mut results = results.into_iter().map(|(_, result)| result);
    let worst = results.next().unwrap_or(EndpointResult::own(Ok(())));
    let mut outcome = worst.outcome();
    let (mut invalid_samples, mut pause) = (worst.invalid_samples, worst.retry_after);
    for other in results {
        outcome = combine_answers(outcome, other.outcome());
        invalid_samples = invalid_samples.max(other.invalid_samples);
        pause = pause.max(other.retry_after);
        discard(context, other.answer);
    }
    if !matches!(outcome, Answer::Throttled { .. } | Answer::Failed { .. }) {
        core.handle.counters.add(Counter::SamplesRefused, invalid_samples);
    }
    // The retry goes to all endpoints, so it must honour the longest Retry-After.
    let answer = match pause.filter(|_| pause > worst.retry_after) {
        Some(pause) => {
            discard(context, worst.answer);
            Err(Refusal::EndpointPauses(whole_seconds(pause)))
        }
        None => worst.answer,
    };
    FanOutResult { answer, outcome }
}

fn whole_seconds(pause: Millis) -> u32 {
    u32::try_from(pause.0.div_ceil(1000)).unwrap_or(u32::MAX)
}

/// Combines a request's outcomes at two endpoints.
pub fn combine_answers(one: Answer, other: Answer) -> Answer {
    let pause = |answer| match answer {
        Answer::Throttled { retry_after, .. } | Answer::Failed { retry_after } => retry_after,
        Answer::Stored | Answer::Rejected | Answer::Denied => None,
    };
    let retry_after = pause(one).max(pause(other));
    match (one, other) {
        (Answer::Failed { .. }, _) | (_, Answer::Failed { .. }) => Answer::Failed { retry_after },
        (Answer::Throttled { quota, .. }, Answer::Throttled { quota: other, .. }) => {
            Answer::Throttled { retry_after, quota: quota.max(other) }
        }
        (Answer::Throttled { quota, .. }, _) | (_, Answer::Throttled { quota, .. }) => {
            Answer::Throttled { retry_after, quota }
        }
        (Answer::Stored, Answer::Stored) | (Answer::Denied, Answer::Denied) => one,
        // A mixed outcome is final: filling the round from another source would store it twice at
        // the endpoint that accepted the request.
        _ => Answer::Rejected,
    }
}

/// Discards a response, and releases its connection.
fn discard(context: &SendContext<'_>, answer: SourceAnswer) {
    if let Ok(Some((upstream, head))) = answer {
        exchange::discard(context, upstream, &head);
    }
}

/// Maps a failure to send to the error response for the source.
pub fn refusal_for_send_error(error: SendError) -> Refusal {
    match error {
        SendError::Unreachable(_) | SendError::Tls(_) | SendError::Proxy(_) => {
            Refusal::EndpointUnreachable
        }
        SendError::NoCredentials => Refusal::EndpointLacksCredentials,
        SendError::Unreadable => Refusal::EndpointUnreadable,
        SendError::TimedOut(_) => Refusal::EndpointTimedOut,
        SendError::NotLeading => Refusal::NoLeader,
        SendError::NotRelabelled => Refusal::NotRelabelled,
        SendError::NotLent => Refusal::NotLent,
        SendError::Redirected => Refusal::EndpointRedirects,
        SendError::Head(error) => Refusal::Head(error),
        SendError::NotConvertible => Refusal::EndpointTakesVersion1,
    }
}

/// The result at one endpoint, or at its queue.
pub struct EndpointResult {
    answer: SourceAnswer,
    /// The number of samples that were dropped because the endpoint rejects them as invalid.
    invalid_samples: u64,
    /// The Retry-After of a 429 or 5xx.
    retry_after: Option<Millis>,
    /// The limit that a 429 names.
    quota: LimitKind,
}

impl EndpointResult {
    /// Classifies a delivery, and records for the status whether the request is lost or awaits a
    /// retry by its source.
    pub fn of(
        delivery: Delivery,
        to: Recipient<'_>,
        request: &WriteRequest,
        retry_owner: RetryOwner,
    ) -> EndpointResult {
        let retry_after = delivery.retry_after(to);
        let is_throttled = delivery.status() == Some(WriteStatus::Throttled);
        let quota = if is_throttled {
            LimitKind::from_error_message(&delivery.message())
        } else {
            LimitKind::Rate
        };
        if is_throttled
            && to.endpoint().retries_rate_limits
            && let RetryOwner::Ledger(deadline) = retry_owner
            && let Answer::Failed { retry_after: Some(pause) } =
                (Answer::Throttled { retry_after, quota })
                    .for_sender(deadline, to.context.clock.unix_now())
        {
            return EndpointResult::rate_limited(delivery, to, request, pause);
        }
        let is_retried = delivery.code().is_some_and(|it| is_retried(request.head(), it));
        let cause = match (delivery.status(), &delivery.result) {
            (None, Err(error)) => error.is_final().then_some(LossCause::Rejected),
            (Some(WriteStatus::Throttled), _) if retry_owner != RetryOwner::Source => {
                to.on_throttling(request, delivery.message());
                None
            }
            (status, _) => status.and_then(LossCause::of).filter(|_| !is_retried),
        };
        if let Some(cause) = cause {
            to.on_lost(request, cause, delivery.message());
        }
        match (delivery.status(), &delivery.result) {
            (None, Err(error)) if error.is_final() => to.on_ended(request),
            (status, _) if is_retried || matches!(status, Some(WriteStatus::Failed) | None) => {
                to.on_failed(request, WaitingPlace::Source, delivery.message(), retry_after);
            }
            _ => to.on_ended(request),
        }

        let Delivery { result, invalid_samples } = delivery;
        EndpointResult {
            answer: result.map_err(refusal_for_send_error),
            invalid_samples,
            retry_after,
            quota,
        }
    }

    /// Replaces a 429 by a 503, so that the source keeps the request.
    fn rate_limited(
        delivery: Delivery,
        to: Recipient<'_>,
        request: &WriteRequest,
        pause: Millis,
    ) -> EndpointResult {
        to.on_failed(request, WaitingPlace::Source, delivery.message(), Some(pause));
        discard(to.context, delivery.result.map_err(refusal_for_send_error));
        let refusal = Refusal::RateLimited(whole_seconds(pause));
        EndpointResult { retry_after: Some(pause), ..EndpointResult::own(Err(refusal)) }
    }

    /// Wraps a result that did not come from an endpoint: a queue's, or our own refusal.
    pub fn own(result: Result<(), Refusal>) -> EndpointResult {
        EndpointResult {
            answer: result.map(|()| None),
            invalid_samples: 0,
            retry_after: None,
            quota: LimitKind::Rate,
        }
    }

    /// Converts the result of the only endpoint, and counts its invalid samples.
    pub fn into_fan_out_result(self, core: &Core) -> FanOutResult {
        if self.invalid_samples > 0 {
            core.handle.counters.add(Counter::SamplesRefused, self.invalid_samples);
        }
        FanOutResult { outcome: self.outcome(), answer: self.answer }
    }

    /// Classifies this result for the ledger: stored, rejected, denied, throttled or failed.
    pub fn outcome(&self) -> Answer {
        let retry_after = self.retry_after;
        let is_unsupported = match &self.answer {
            Ok(answer) => answer.as_ref().is_some_and(|(_, head)| head.status == 415),
            Err(refusal) => *refusal == Refusal::EndpointTakesVersion1,
        };
        match self.grade() {
            // The source may resend the same samples in another format.
            _ if is_unsupported => Answer::Denied,
            AnswerSeverity::Stored | AnswerSeverity::Answered(WriteStatus::Taken) => Answer::Stored,
            AnswerSeverity::Answered(WriteStatus::Rejected) => Answer::Rejected,
            // The source drops the request on this response, but another source's may be accepted.
            AnswerSeverity::Answered(WriteStatus::TooLarge | WriteStatus::Denied) => Answer::Denied,
            AnswerSeverity::Answered(WriteStatus::Throttled) => {
                Answer::Throttled { retry_after, quota: self.quota }
            }
            AnswerSeverity::Answered(WriteStatus::Failed) | AnswerSeverity::Unanswered => {
                Answer::Failed { retry_after }
            }
        }
    }

    /// Ranks this result, so that the worst one among the endpoints can be chosen.
    fn grade(&self) -> AnswerSeverity {
        match &self.answer {
            Ok(None) => AnswerSeverity::Stored,
            Ok(Some((conn, answer))) => {
                AnswerSeverity::Answered(exchange::write_status(conn, answer))
            }
            Err(Refusal::NotLent) => AnswerSeverity::Answered(WriteStatus::Denied),
            // These errors are permanent. As `Unanswered`, the ledger would retry them forever.
            Err(
                Refusal::QueueTooSmall
                | Refusal::NotRelabelled
                | Refusal::Head(_)
                | Refusal::EndpointTakesVersion1,
            ) => AnswerSeverity::Answered(WriteStatus::Rejected),
            // Even a failed connect counts as an unknown outcome: the source retries, and if it
            // dies, the ledger does.
            Err(_) => AnswerSeverity::Unanswered,
        }
    }
}

/// The severity of an endpoint's result for the source, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum AnswerSeverity {
    /// The request is in the endpoint's queue, or was accepted in another format.
    Stored,
    Answered(WriteStatus),
    Unanswered,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_answer_is_the_one_after_which_most_is_sent_again() {
        let of = |status| AnswerSeverity::Answered(WriteStatus::of(status));
        let statuses = [204, 400, 413, 401, 429, 503];
        assert!(statuses.is_sorted_by(|one, next| of(*one) < of(*next)));
        assert!(of(599) < AnswerSeverity::Unanswered && AnswerSeverity::Stored < of(204));
        assert_eq!([403, 404, 409, 499].map(of), [401, 401, 400, 400].map(of));
        assert_eq!(of(301), of(500), "a redirect that nobody follows is the endpoint's fault");
    }

    #[test]
    fn another_sources_samples_take_the_place_of_denied_ones_only_if_no_endpoint_has_taken_them() {
        let paused = Answer::Throttled { retry_after: Some(Millis(9)), quota: LimitKind::Rate };
        assert_eq!(combine_answers(Answer::Denied, Answer::Denied), Answer::Denied);
        assert_eq!(combine_answers(Answer::Denied, Answer::Stored), Answer::Rejected);
        assert_eq!(
            combine_answers(paused, UNANSWERED),
            Answer::Failed { retry_after: Some(Millis(9)) }
        );
    }
}
