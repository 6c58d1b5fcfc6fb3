//! Sends a source's remote write request to all endpoints, with a shared body and separate heads.
//!
//! The sends run concurrently, and we wait for every endpoint's response or queue. The source gets
//! the worst response, and its retry goes to all endpoints again. A direct endpoint that has
//! accepted the request then gets duplicate samples; a queue recognises the retry and skips it.

use std::cmp::Reverse;
use std::sync::Arc;

use crate::base::time::{Millis, UnixMillis};
use crate::election::group_state::GroupState;
use crate::incidents::loss_list::LossCause;
use crate::ledger::attempt::Attempt;
use crate::ledger::group_ledger::Answer;
use crate::proxy::core::{ConfigSnapshot, Core};
use crate::proxy::queueing::Appender;
use crate::proxy::recipients::{Recipients, Sent};
use crate::runtime::deadlines::DeadlineSlot;
use crate::runtime::metrics::Counter;
use crate::upstream::conflicts::Retrier;
use crate::upstream::conn::UpstreamConn;
use crate::upstream::delivery::{Delivery, RequestFormats};
use crate::upstream::endpoint::{Ending, Recipient, SendContext, WaitingPlace};
use crate::upstream::exchange::SendError;
use crate::upstream::outcome::{Outcome, Response, Severity, whole_seconds};
use crate::wire::http::answer::AnswerHead;
use crate::wire::http::meaning::WriteStatus;
use crate::wire::http::reply::Refusal;
use crate::wire::http::rewrite::HeadForm;
use crate::wire::http::user_agent::{is_denial_retried, is_retried};
use crate::wire::remote_write::write_request::WriteRequest;

/// The combined result of sending one request to all endpoints.
pub struct FanOutResult {
    /// The response to give the source.
    pub answer: SourceAnswer,
    /// The result to report to the ledger.
    pub attempt: Attempt,
}

/// The response for the source, with the connection that it arrived on. `None` means that the
/// request was accepted and we write the 2xx ourselves.
pub type SourceAnswer = Result<Option<(UpstreamConn, AnswerHead)>, Refusal>;

/// The party that retries a request after a 429. By default Prometheus does not, and drops it. So while its
/// samples are fresh, it gets a 503 for a rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryOwner {
    /// No ledger has read the request.
    Source,
    /// The samples are from this time.
    Ledger(Option<UnixMillis>),
}

impl Sent for Delivery {
    fn of(outcome: Outcome) -> Delivery {
        Delivery::own(outcome)
    }

    fn outcome(&self) -> Outcome {
        self.outcome
    }

    fn is_outage(&self, request: &WriteRequest) -> bool {
        self.outcome.is_outage()
            || self.code().is_some_and(|it| is_denial_retried(request.head(), it))
    }
}

/// Sends a request to every endpoint, as long as this node leads the group.
pub async fn send(
    core: &Core,
    slot: &DeadlineSlot,
    group: &Arc<GroupState>,
    request: &WriteRequest,
    retry_owner: RetryOwner,
) -> FanOutResult {
    // Use the current settings: the request may have waited for a long time.
    let config = core.config();
    let only = config.only_endpoint().filter(|(_, own)| request.form() == HeadForm::Own(*own));
    let mut result = match only {
        Some((id, _)) => {
            let (context, may_send) =
                (core.send_context(&config), || group.may_send(|| core.now()));
            let to = Recipient { context: &context, slot, id, may_send: &may_send };
            let delivery = Delivery::of(&RequestFormats::of(request), to).await;
            combine(core, &context, [(0, settle(delivery, to, request, (retry_owner, 1)))])
        }
        // Boxed to keep the future of the single-endpoint case small.
        None => Box::pin(send_to_each(core, &config, group, request, retry_owner)).await,
    };
    let is_outage = match (result.attempt.answer, &result.answer) {
        (Answer::Denied, Ok(Some((_, it)))) => is_denial_an_outage(core, group, request, it.status),
        // Another endpoint has taken it, so no replica may fill in. Only the retry can reach the rest.
        (Answer::Rejected, Ok(Some((_, it)))) => is_denial_retried(request.head(), it.status),
        _ => false,
    };
    if is_outage {
        result.attempt = result.attempt.as_outage();
    }
    result
}

/// Returns whether a denial, such as 401 or 404, is an outage for this request: its sender would wait that out,
/// and no replica has another URL or login by which it could fill in.
pub fn is_denial_an_outage(
    core: &Core,
    seat: &Arc<GroupState>,
    request: &WriteRequest,
    status: u16,
) -> bool {
    is_denial_retried(request.head(), status) && {
        let seats = core.groups.seats_of(&core.groups.first_seat(seat));
        let sources = Vec::from_iter(seats.iter().flat_map(|it| it.sources().all.clone()));
        let all = Vec::from_iter(sources.iter().flat_map(|it| it.destinations.recent(core.now())));
        let mut logins = sources.iter().filter_map(|it| it.credentials.current());
        let first = logins.next();
        all.iter().all(|it| all[0].differences(it).into_iter().next().is_none())
            && (!matches!(status, 401 | 403) || logins.all(|it| Some(it) == first))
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
            let refused = Delivery::of_error(SendError::Head(error));
            return combine(core, &core.send_context(config), [(0, refused)]);
        }
    };
    let (context, formats) = (core.send_context(config), RequestFormats::of(&request));
    let may_send = || group.may_send(|| core.now());
    let place = |id| config.endpoints.place(id).unwrap_or_default();
    let direct = async |id| {
        // Check the lead again: queueing the previous request may have waited for the disk.
        if !config.queued.is_empty() && !may_send() {
            return Delivery::of_error(SendError::NotLeading);
        }
        // Each endpoint has its own deadline, so that a hanging one does not affect the others.
        let slot = core.deadlines.slot();
        let to = Recipient { context: &context, slot: &slot, id, may_send: &may_send };
        let delivery = Delivery::of(&formats, to).await;
        settle(delivery, to, &request, (retry_owner, config.direct.len()))
    };
    let recipients = Recipients::of(core, config, group, &request);
    let results = recipients.send(Appender::Source, direct).await;
    // A denied request is not finished, because some senders retry after a 401 too.
    if results.iter().all(|it| it.1.outcome.severity() < Severity::Answered(WriteStatus::Denied)) {
        recipients.on_finished();
    } else {
        recipients.on_unfinished(results.iter().map(|it| (it.0, it.1.outcome)));
    }
    combine(core, &context, Vec::from_iter(results.into_iter().map(|(id, it)| (place(id), it))))
}

/// Returns the worst response, and the attempt as a whole. Each delivery comes with its endpoint's
/// place in the configuration, and ties go to the first.
pub fn combine<D>(core: &Core, context: &SendContext<'_>, deliveries: D) -> FanOutResult
where
    D: AsRef<[(usize, Delivery)]> + IntoIterator<Item = (usize, Delivery)>,
{
    let outcomes = || deliveries.as_ref().iter().map(|(place, it)| (*place, it.outcome));
    let attempt = Attempt::of(outcomes());
    let (worst, outcome) = outcomes()
        .max_by_key(|(place, it)| (it.severity(), Reverse(*place)))
        .unwrap_or((0, Outcome::NothingSent));
    // The retry goes to all endpoints, so it must honour the longest Retry-After.
    let response = match outcomes().filter_map(|it| it.1.retry_after()).max() {
        Some(pause) if Some(pause) > outcome.retry_after() => {
            Response::Refused(Refusal::EndpointPauses(whole_seconds(pause)))
        }
        _ => outcome.response(),
    };
    let (mut passed_on, mut invalid_samples) = (None, 0);
    for (place, delivery) in deliveries {
        invalid_samples = invalid_samples.max(delivery.invalid_samples);
        match place == worst && response == Response::OfEndpoint {
            true => passed_on = delivery.response,
            false => delivery.discard(context),
        }
    }
    let is_retried = matches!(attempt.answer, Answer::Throttled { .. } | Answer::Failed { .. });
    if invalid_samples > 0 && !is_retried {
        core.handle.counters.add(Counter::SamplesRefused, invalid_samples);
    }
    let answer = match response {
        Response::Accepted | Response::OfEndpoint => Ok(passed_on),
        Response::Refused(refusal) => Err(refusal),
    };
    FanOutResult { answer, attempt }
}

/// Decides whether a denial or a rate limit reaches the source as a 503, and records for the status whether the
/// request is lost or awaits the source's retry.
pub fn settle(
    delivery: Delivery,
    to: Recipient<'_>,
    request: &WriteRequest,
    (retry_owner, direct_endpoints): (RetryOwner, usize),
) -> Delivery {
    let mut delivery = delivery.with_history(request, Retrier::Sender, to);
    let ending = if delivery.is_answered() { Ending::Answered } else { Ending::Unsent };
    if delivery.outcome.is_acknowledged() {
        to.on_ended(request, ending);
        return delivery;
    }
    if delivery.code().is_some_and(|it| to.denies_own_login(request, it)) {
        delivery.outcome = Outcome::Refused(Refusal::EndpointDenies);
    } else if delivery.is_intercepted() {
        delivery.outcome = Outcome::Refused(Refusal::EndpointIntercepted);
    }
    if let Outcome::Throttled { .. } = delivery.outcome
        && to.endpoint().retries_rate_limits
        && let Some(scraped_at) = match retry_owner {
            RetryOwner::Ledger(scraped_at) => scraped_at,
            RetryOwner::Source => to.scraped_at(request),
        }
    {
        let age = to.context.clock.unix_now().0.saturating_sub(scraped_at.0);
        let age = Millis(age.try_into().unwrap_or_default());
        delivery.outcome = delivery.outcome.for_sender(age, direct_endpoints);
    }
    let (outcome, message) = (delivery.outcome, delivery.message());
    let is_kept = outcome.severity() >= Severity::Answered(WriteStatus::Failed)
        || delivery.code().is_some_and(|it| is_retried(request.head(), it));
    let is_throttled = matches!(outcome, Outcome::Throttled { .. });
    if is_throttled && retry_owner != RetryOwner::Source {
        to.on_throttling(request, message.clone());
    } else if !is_kept {
        let cause = delivery.status().and_then(LossCause::of).unwrap_or(LossCause::Rejected);
        to.on_lost(request, cause, message.clone());
    }
    match is_kept {
        true => to.on_failed(request, WaitingPlace::Source, message, outcome.retry_after()),
        false => to.on_ended(request, ending),
    }
    delivery
}
