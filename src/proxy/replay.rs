//! Sends a held request to all endpoints, for a hand-over.
//!
//! The coordinator has a request tried until every endpoint has answered it for good.

use std::rc::Rc;
use std::sync::Arc;

use crate::base::limits::REPLAY_DENIED_MAX;
use crate::election::group_state::GroupState;
use crate::election::source::GroupId;
use crate::handover::kept_requests::DeliveryOutcome;
use crate::proxy::core::Core;
use crate::proxy::fan_out::{Boxed, EndpointResult, join_all, record_sending};
use crate::proxy::journaling;
use crate::proxy::queueing::{Origin, Queueing};
use crate::runtime::metrics::Counter;
use crate::upstream::endpoint::Endpoint;
use crate::upstream::recipient::Recipient;
use crate::upstream::redelivery::{FailedTry, Losses, Redelivery, samples_of};
use crate::upstream::waiting::WaitingPlace;
use crate::wire::remote_write::write_request::WriteRequest;

/// Tries a request once. Returns the outcome, and the number of its samples that an endpoint lacks for
/// good.
pub async fn send_held(
    core: &Rc<Core>,
    group: &Arc<GroupState>,
    request: &WriteRequest,
) -> (DeliveryOutcome, u64) {
    let now = core.now();
    let is_paused = core.failed_replays.change(group.id, now, |it| now < it.paused_until);
    if is_paused || !group.may_send(|| now) {
        return (DeliveryOutcome::Unsent, 0);
    }
    // The configuration of now: the request may have been held for long.
    let config = core.config();
    let Ok(request) = config.with_common_head(request) else {
        return (DeliveryOutcome::Rejected, 0);
    };
    let Ok(due_answer) = record_sending(core, group, &request).await else {
        return (DeliveryOutcome::Unsent, 0);
    };
    let (context, may_send) = (core.send_context(&config), || group.may_send(|| core.now()));
    let direct = async |id| {
        let slot = core.deadlines.slot();
        let to = Recipient { context: &context, slot: &slot, id, may_send: &may_send };
        send_to_one(core, group.id, &request, to).await
    };
    let queued = |stored| match EndpointResult::own(stored).outcome() {
        DeliveryOutcome::Acknowledged => Some(Losses::default()),
        DeliveryOutcome::Rejected => {
            let rejected_samples = samples_of(&request, config.decoded_bytes_max);
            Some(Losses { rejected_samples, ..Losses::default() })
        }
        DeliveryOutcome::Doubtful | DeliveryOutcome::Unsent => None,
    };
    let queueing = Queueing::of(core, &config, group, &request);
    let mut all: Vec<Boxed<'_, _>> = Vec::new();
    for id in &config.direct {
        all.push(Box::pin(direct(*id)));
    }
    for (_, append) in queueing.appends(Origin::Replay) {
        all.push(Box::pin(async { queued(append.await) }));
    }
    let Some(losses) = join_all(all).await.into_iter().collect::<Option<Vec<Losses>>>() else {
        return (DeliveryOutcome::Doubtful, 0);
    };
    queueing.on_stored_everywhere();
    if let Some(due_answer) = due_answer {
        journaling::on_answered(core, group, due_answer);
    }
    let most = |count: fn(&Losses) -> u64| losses.iter().map(count).max().unwrap_or_default();
    core.handle.counters.add(Counter::SamplesRefused, most(|it| it.invalid_samples));
    (DeliveryOutcome::Acknowledged, most(|it| it.invalid_samples + it.rejected_samples))
}

/// Returns `None` if the request has to be tried again.
async fn send_to_one(
    core: &Core,
    group: GroupId,
    request: &WriteRequest,
    to: Recipient<'_>,
) -> Option<Losses> {
    let (key, source) = ((to.id, request.digest()), (to.id, request.source()));
    let unfinished = core.failed_replays.change(group, core.now(), |it| it.unfinished.remove(&key));
    let mut redelivery = unfinished.unwrap_or_else(|| Redelivery::of(request.clone()));
    let (tried, now) = (redelivery.try_once(to).await, core.now());
    let is_denied = tried.as_ref().is_err_and(FailedTry::is_denied);
    let denied_for = core.failed_replays.change(group, now, |it| it.on_try(source, is_denied, now));
    let losses = match tried {
        Ok(losses) => losses,
        Err(failed) if denied_for >= REPLAY_DENIED_MAX => {
            redelivery.give_up(&failed.words, to.context.decoded_bytes_max)
        }
        Err(FailedTry { words, retry_after, .. }) => {
            core.failed_replays.change(group, now, |it| {
                it.paused_until = it.paused_until.max(now.after(retry_after.unwrap_or_default()));
                it.unfinished.insert(key, redelivery);
            });
            to.on_failed(request, WaitingPlace::Hold, words, retry_after);
            return None;
        }
    };
    to.on_ended(request);
    let Endpoint { name, history, .. } = to.endpoint();
    if let Some(rejection) =
        losses.rejection.as_ref().filter(|_| history.rejection_lines.allows(now))
    {
        core.log.error(&format!("a held request is dropped: endpoint '{name}' {rejection}"));
    }
    Some(losses)
}
