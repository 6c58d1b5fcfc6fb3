//! Sends a remote write request to all endpoints: one body for all of them, each with a head of its
//! own.
//!
//! All endpoints get it at once, and all are waited for: their answers, or their queues. The source
//! gets the worst answer, and may send the same again to all. An endpoint that has it already then
//! gets the same samples once more; a queue that holds it does not.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::future::{Future, pending, poll_fn, ready};
use std::hash::Hasher as _;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use twox_hash::{XxHash3_64, XxHash3_128};

use crate::base::limits::{COPIES_DEADLINE, SALVAGE_MAX};
use crate::base::source_key::SourceKey;
use crate::base::time::Millis;
use crate::election::group_state::GroupState;
use crate::handover::kept_requests::DeliveryOutcome;
use crate::proxy::core::{ConfigSnapshot, Core, CoreSettings};
use crate::proxy::{hang_watch, journaling};
use crate::queue::io::handle::{PendingAppends, QueueHandle};
use crate::queue::io::inbox::Append;
use crate::runtime::clock::{DeadlineSlot, WaitKind};
use crate::runtime::metrics::Counter;
use crate::upstream::conn::{EndpointId, UpstreamConn};
use crate::upstream::endpoint::SendContext;
use crate::upstream::exchange::{self, OutgoingRequest, SendError, SendResult};
use crate::upstream::redirect;
use crate::upstream::salvage::{FailedTry, Patience, Undecided, take_apart};
use crate::upstream::zstd_request::ZstdRequest;
use crate::wire::http::answer::{AnswerHead, RequestMethod};
use crate::wire::http::head::HeadError;
use crate::wire::http::reply::Refusal;
use crate::wire::http::rewrite::HeadForm;
use crate::wire::http::tenant::TenantHeaders;
use crate::wire::remote_write::encoding::Encoding;
use crate::wire::remote_write::salvage::{HANG_MIN, PieceAnswer, probe_like};
use crate::wire::remote_write::write_request::WriteRequest;

pub struct FanOutResult {
    /// The answer for the source, with the connection that it came on. `None`: the request lies in
    /// queues only, and is answered by us.
    pub answer: EndpointAnswer,
    pub outcome: DeliveryOutcome,
    /// Number of samples that an endpoint does not take, and that were dropped.
    pub dropped: u64,
    /// Endpoints that will never take the request (4xx), with their statuses. Others may have it.
    rejected_by: Vec<(EndpointId, u16)>,
    /// Endpoints that refuse the request, though they may take others. Empty if any other lacks it for
    /// another reason: then it has to come again in any case.
    refused_by: Vec<(EndpointId, FailedTry)>,
}

/// The answer of one endpoint, or of its queue.
type EndpointAnswer = Result<Option<(UpstreamConn, AnswerHead)>, Refusal>;
type Boxed<'s, T> = Pin<Box<dyn Future<Output = T> + 's>>;
type PendingSend<'s> = (EndpointId, Boxed<'s, EndpointAnswer>);

/// The refusal for a source whose endpoint did not answer.
pub fn refusal_of(error: SendError) -> Refusal {
    match error {
        SendError::Unreachable | SendError::Tls(_) => Refusal::EndpointUnreachable,
        SendError::Unreadable => Refusal::EndpointUnreadable,
        SendError::TimedOut => Refusal::EndpointTimedOut,
        SendError::NotLeading => Refusal::NoLeader,
        SendError::Redirected => Refusal::EndpointRedirects,
    }
}

pub fn outcome_of(sent: &SendResult) -> DeliveryOutcome {
    // A failed connect is a doubt too: the source tries again, and if it dies, a hand-over does.
    sent.as_ref()
        .map_or(AnswerGrade::Unanswered, |(_, answer)| AnswerGrade::of(answer.status))
        .outcome()
}

/// `None`: the request was taken, or it failed for a reason that lies outside of it.
fn failed_try(answer: &EndpointAnswer) -> Option<FailedTry> {
    match answer {
        Ok(None) => None,
        Ok(Some((_, AnswerHead { status, .. }))) => {
            let has_failed = AnswerGrade::of(*status) == AnswerGrade::Failed;
            has_failed.then(|| FailedTry::of_status(*status))
        }
        Err(Refusal::EndpointUnreachable | Refusal::EndpointUnreadable) => {
            Some(FailedTry::Unavailable)
        }
        Err(Refusal::EndpointTimedOut) => Some(FailedTry::TimedOut),
        Err(_) => None,
    }
}

/// Where a request comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Its source waits for the answer, and tries again.
    Source,
    /// It was held. All sources wait until the hand-over is done with it.
    Handover,
}

/// Sends a request to every endpoint, as long as this node leads the group. One that an endpoint
/// has refused again and again is taken apart, and sent without the series that it does not take.
pub async fn send(
    core: &Rc<Core>,
    slot: &DeadlineSlot,
    group: &Arc<GroupState>,
    request: &WriteRequest,
    origin: Origin,
) -> FanOutResult {
    let recorded =
        if core.journal.is_on() { journaling::on_sent(core, group, request) } else { None };
    if let Some((_, Some(copy))) = &recorded {
        let began = core.now();
        copy.received().await;
        // After a short wait it is a request under way, which a leader that gives up its group still ends.
        let has_waited_long = core.now().since(began).times(2) >= COPIES_DEADLINE;
        if has_waited_long && !group.may_send(|| core.now()) {
            return FanOutResult::refused(Refusal::NoLeader, DeliveryOutcome::Unsent);
        }
    }
    let timeout = core.stuck.timeout(request, || core.config().decoded_bytes_max, core.clock);
    let mut result = send_whole(core, slot, group, request, SendTo::All(origin), timeout).await;
    if result.outcome == DeliveryOutcome::Acknowledged {
        core.stuck.on_taken(request);
    }
    if let Some((_, failed)) = result.refused_by.first() {
        core.stuck.on_failed(request, *failed, core.now());
        if core.stuck.is_due(request, || core.now()) {
            // Boxed: the usual way must not get longer for it.
            result = Box::pin(send_refused(core, slot, group, request, result, origin)).await;
        }
    }
    if let Some((due, _)) = recorded.filter(|_| result.outcome.is_certain()) {
        journaling::on_answered(core, group, due);
    }
    result
}

/// Sends the request in pieces to each endpoint that has refused it again and again.
async fn send_refused(
    core: &Core,
    slot: &DeadlineSlot,
    group: &GroupState,
    request: &WriteRequest,
    result: FanOutResult,
    origin: Origin,
) -> FanOutResult {
    let mut dropped = 0;
    for (id, _) in &result.refused_by {
        match send_in_pieces(core, slot, group, request, *id, origin).await {
            Ok(of_one) => dropped = of_one.max(dropped),
            Err(_) => return result,
        }
    }
    core.stuck.on_taken(request);
    tell_queues(core, group, request);
    core.handle.counters.add(Counter::SamplesRefused, dropped);
    discard(core, result.answer);
    let (outcome, refused_by) = (DeliveryOutcome::Acknowledged, Vec::new());
    FanOutResult { answer: Ok(None), outcome, dropped, refused_by, ..result }
}

/// Sends a request that was held, and returns how many of its samples an endpoint lacks. Its source
/// was told that all is well and does not send it again. So if an endpoint rejects it, that one gets
/// it in pieces: it may have stored all but a sample, or nothing for the sake of one.
pub async fn send_held(
    core: &Rc<Core>,
    slot: &DeadlineSlot,
    group: &Arc<GroupState>,
    request: &WriteRequest,
) -> (DeliveryOutcome, u64) {
    let origin = Origin::Handover;
    let FanOutResult { answer, outcome, dropped, rejected_by, .. } =
        send(core, slot, group, request, origin).await;
    discard(core, answer);
    if !outcome.is_certain() || rejected_by.is_empty() {
        return (outcome, dropped);
    }
    // All others are about the sender or the URL, not about samples.
    let is_about_samples = |status: u16| matches!(status, 400 | 409 | 413 | 422);
    let picky = rejected_by.iter().filter(|(_, status)| is_about_samples(*status));
    let picky: Vec<EndpointId> = picky.map(|(id, _)| *id).collect();
    let lacks_all = picky.len() < rejected_by.len();
    let mut lacking = if lacks_all { samples_of(core, request) } else { dropped };
    for id in &picky {
        match send_in_pieces(core, slot, group, request, *id, origin).await {
            Ok(dropped) => lacking = dropped.max(lacking),
            Err(Undecided::Unreadable) => return (outcome, samples_of(core, request)),
            // All get it again: what they have already, they have with the same values.
            Err(Undecided::Later) => return (DeliveryOutcome::Doubtful, 0),
        }
    }
    if picky.is_empty() {
        return (outcome, lacking);
    }
    tell_queues(core, group, request);
    (DeliveryOutcome::Acknowledged, lacking)
}

/// Every endpoint is done with the request, so queues need not know it any more.
fn tell_queues(core: &Core, group: &GroupState, request: &WriteRequest) {
    let config = core.config();
    let (source, body) = (queue_source(group), BodyHash::of(&config, request));
    config.queued.iter().for_each(|(_, queue)| queue.stored_everywhere(source, body.hash));
}

/// Number of samples and histograms in a request, 0 if it can't be read.
fn samples_of(core: &Core, request: &WriteRequest) -> u64 {
    core.counts_of(request).map_or(0, |counts| counts.dated().into())
}

/// Takes a request apart, and returns the number of samples that the endpoint does not take.
/// Queues have the request already.
async fn send_in_pieces(
    core: &Core,
    slot: &DeadlineSlot,
    group: &GroupState,
    request: &WriteRequest,
    id: EndpointId,
    origin: Origin,
) -> Result<u64, Undecided> {
    let words = RefCell::new("an endpoint gave no answer and".to_owned());
    let send = async |piece: &WriteRequest, timeout| {
        // This may have taken long: another node may lead by now, or a hand-over wait for what is under way.
        let is_awaited = origin == Origin::Source && group.view().closed_plan().is_some();
        if is_awaited || !group.may_send(|| core.now()) {
            return None;
        }
        let result = send_whole(core, slot, group, piece, SendTo::Only(id), timeout).await;
        let piece_answer = match result.outcome {
            DeliveryOutcome::Unsent => return None,
            DeliveryOutcome::Doubtful if result.status() == Some(429) => PieceAnswer::Busy,
            DeliveryOutcome::Doubtful => result.refused_by.first()?.1.of_piece(),
            DeliveryOutcome::Rejected => PieceAnswer::Rejected,
            DeliveryOutcome::Acknowledged => PieceAnswer::Taken,
        };
        if let Ok(Some((upstream, answer))) = result.answer {
            let config = core.config();
            let out = core.send_context(&config);
            if piece_answer == PieceAnswer::Taken {
                exchange::discard(&out, upstream, &answer);
            } else {
                let name = out.name_of(upstream.destination).to_owned();
                let text = exchange::read_text(&out, slot, upstream, &answer).await;
                let status = answer.status;
                words.replace(format!("endpoint '{name}' answered {status} ({text}) and"));
            }
        }
        Some(piece_answer)
    };
    let pause = async |time| {
        let due = core.now().after(time);
        let _ = slot.within(due, WaitKind::Busy, pending::<()>()).await;
        !core.draining.get()
    };
    let bytes_max = core.config().decoded_bytes_max;
    let began = core.now();
    let patience = match origin {
        Origin::Source => Patience::Sender(SALVAGE_MAX),
        Origin::Handover => Patience::AllSources(core.stuck.held_patience(began), id),
    };
    let found =
        take_apart(&core.stuck, request, bytes_max, patience, core.clock, pause, send).await;
    let (salvaged, text) = found?;
    if origin == Origin::Handover {
        core.stuck.on_held_sent(began, core.now());
        if salvaged.has_hung {
            core.stuck.on_held_hung(id, &salvaged.dropped, core.now());
        }
    }
    if let Some(text) = text {
        core.log.warn(&format!("{} {text}", words.borrow()));
    }
    Ok(salvaged.lost)
}

/// Endpoints that get a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SendTo {
    All(Origin),
    /// One without a queue.
    Only(EndpointId),
}

impl FanOutResult {
    /// No endpoint has got the request.
    fn refused(refusal: Refusal, outcome: DeliveryOutcome) -> FanOutResult {
        let (rejected_by, refused_by) = (Vec::new(), Vec::new());
        FanOutResult { answer: Err(refusal), outcome, dropped: 0, rejected_by, refused_by }
    }

    /// `None`: there is no answer, or one of ours.
    fn status(&self) -> Option<u16> {
        Some(self.answer.as_ref().ok()?.as_ref()?.1.status)
    }
}

async fn send_whole(
    core: &Core,
    slot: &DeadlineSlot,
    group: &GroupState,
    request: &WriteRequest,
    to: SendTo,
    timeout: Option<Millis>,
) -> FanOutResult {
    // The configuration of now: the request may have been kept for long.
    let config = core.config();
    let only = config.only_endpoint().filter(|(_, own)| request.form() == HeadForm::Own(*own));
    let Some((endpoint, _)) = only else {
        // Boxed: the way to one endpoint must not get longer for it.
        return Box::pin(send_to_each(core, &config, group, request, to, timeout)).await;
    };
    let (bytes, range) = request.bytes();
    let outgoing = OutgoingRequest::whole(bytes, range, RequestMethod::Other);
    let may_send = || group.may_send(|| core.now());
    let context = SendContext { timeout, ..core.send_context(&config) };
    let sent = match request.encoding() {
        _ if to == SendTo::All(Origin::Handover) => {
            let zstd = (request.encoding() == Encoding::Zstd).then(|| ZstdRequest::new(request));
            let sending =
                Box::pin(send_encoded(&context, slot, endpoint, may_send, outgoing, zstd.as_ref()));
            send_watched(core, slot, group, request, endpoint, timeout, sending).await
        }
        Encoding::Snappy => {
            redirect::send_write(&context, slot, endpoint, may_send, outgoing).await
        }
        Encoding::Zstd => {
            // Boxed: the way of snappy must not get longer for it.
            let zstd = ZstdRequest::new(request);
            Box::pin(zstd.send(&context, slot, endpoint, may_send, outgoing)).await
        }
    };
    let outcome = outcome_of(&sent);
    let rejected_by = match &sent {
        Ok((_, answer)) if outcome == DeliveryOutcome::Rejected => vec![(endpoint, answer.status)],
        _ => Vec::new(),
    };
    let answer = sent.map(Some).map_err(refusal_of);
    let refused_by = failed_try(&answer).map_or(Vec::new(), |failed| vec![(endpoint, failed)]);
    FanOutResult { answer, outcome, dropped: 0, rejected_by, refused_by }
}

async fn send_encoded(
    out: &SendContext<'_>,
    slot: &DeadlineSlot,
    id: EndpointId,
    may_send: impl Fn() -> bool + Copy,
    outgoing: OutgoingRequest,
    zstd: Option<&ZstdRequest>,
) -> SendResult {
    match zstd {
        None => redirect::send_write(out, slot, id, may_send, outgoing).await,
        Some(zstd) => Box::pin(zstd.send(out, slot, id, may_send, outgoing)).await,
    }
}

/// Runs the `sending` of a replayed request to one endpoint, see [`hang_watch`]. A request with a shorter `timeout` is
/// likely to hang.
fn send_watched<'s>(
    core: &'s Core,
    slot: &'s DeadlineSlot,
    group: &'s GroupState,
    request: &'s WriteRequest,
    id: EndpointId,
    timeout: Option<Millis>,
    sending: Boxed<'s, SendResult>,
) -> Boxed<'s, SendResult> {
    if timeout.is_some() && !core.stuck.just_hung(id, core.now()).is_empty() {
        // Each held scrape of the series would cost that timeout.
        return Box::pin(ready(Err(SendError::TimedOut)));
    }
    let takes_others = async move |slot: &DeadlineSlot| {
        let probe = probe_like(request, core.clock.unix_now()).ok();
        let Some(probe) = probe.filter(|_| group.may_send(|| core.now())) else { return false };
        let result = send_whole(core, slot, group, &probe, SendTo::Only(id), Some(HANG_MIN)).await;
        discard(core, result.answer);
        result.outcome == DeliveryOutcome::Acknowledged
    };
    Box::pin(hang_watch::watched(core, slot, sending, takes_others))
}

/// Gives back the connection of an answer that nobody reads.
fn discard(core: &Core, answer: EndpointAnswer) {
    if let Ok(Some((upstream, head))) = answer {
        exchange::discard(&core.send_context(&core.config()), upstream, &head);
    }
}

async fn send_to_each(
    core: &Core,
    config: &ConfigSnapshot,
    group: &GroupState,
    request: &WriteRequest,
    to: SendTo,
    timeout: Option<Millis>,
) -> FanOutResult {
    let out = SendContext { timeout, ..core.send_context(config) };
    let common = config.with_common_head(request);
    let written = common
        .and_then(|request| Ok((pending_sends(core, config, &out, group, &request, to)?, request)));
    let (mut under_way, request) = match written {
        Ok(written) => written,
        // No head of ours is unreadable, and no endpoint would take it.
        Err(error) => {
            return FanOutResult::refused(Refusal::Head(error), DeliveryOutcome::Rejected);
        }
    };
    let (source, body) = (queue_source(group), BodyHash::of(config, &request));
    let mut answers = Vec::new();
    for (id, queue) in config.queued.iter().filter(|_| matches!(to, SendTo::All(_))) {
        let append = to_append(core, &request, source, body);
        let (sends, counters) = (|| core.senders.send_pending(*id), &core.handle.counters);
        match PendingAppends::append_now(queue, &append, sends, counters) {
            Some(of_one) => answers.push((*id, of_one.map(|()| None))),
            None => under_way.push((*id, pending_append(core, config, *id, queue, append))),
        }
    }
    poll_fn(|context| {
        under_way.retain_mut(|(id, sending)| match sending.as_mut().poll(context) {
            Poll::Ready(of_one) => {
                answers.push((*id, of_one));
                false
            }
            Poll::Pending => true,
        });
        if under_way.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    let result = worst_answer(&out, answers);
    if result.outcome.is_certain() && matches!(to, SendTo::All(_)) {
        config.queued.iter().for_each(|(_, queue)| queue.stored_everywhere(source, body.hash));
    }
    result
}

/// The request, written for each endpoint that answers itself.
fn pending_sends<'s>(
    core: &'s Core,
    config: &CoreSettings,
    out: &'s SendContext<'s>,
    group: &'s GroupState,
    request: &WriteRequest,
    to: SendTo,
) -> Result<Vec<PendingSend<'s>>, HeadError> {
    let is_zstd = request.encoding() == Encoding::Zstd;
    let zstd = is_zstd.then(|| Rc::new(ZstdRequest::new(request)));
    let sending = |id: &EndpointId| -> Result<PendingSend<'s>, HeadError> {
        let route = &out.endpoints.of(*id).route;
        let (id, own, zstd) = (*id, OutgoingRequest::with_head_of(route, request)?, zstd.clone());
        // A deadline each: an endpoint that hangs costs the others nothing.
        let slot = core.deadlines.slot();
        let has_queue = !config.queued.is_empty();
        let replayed = (to == SendTo::All(Origin::Handover)).then(|| request.clone());
        let sending = async move {
            let may_send = || group.may_send(|| core.now());
            // Storing the request before it may have waited for the disk.
            if has_queue && !may_send() {
                return Err(Refusal::NoLeader);
            }
            let zstd = zstd.as_deref();
            let sent = match &replayed {
                None => send_encoded(out, &slot, id, may_send, own, zstd).await,
                Some(request) => {
                    let sending = Box::pin(send_encoded(out, &slot, id, may_send, own, zstd));
                    send_watched(core, &slot, group, request, id, out.timeout, sending).await
                }
            };
            sent.map(Some).map_err(refusal_of)
        };
        Ok((id, Box::pin(sending)))
    };
    let is_meant = |id: &&EndpointId| match to {
        SendTo::All(_) => true,
        SendTo::Only(only) => **id == only,
    };
    config.direct.iter().filter(is_meant).map(sending).collect()
}

/// Queues know a request by its group, not by its source: a hand-over sends again what any of them
/// had sent.
fn queue_source(group: &GroupState) -> SourceKey {
    SourceKey::of(&[&group.name.tenant, &group.name.group])
}

/// Hashes by which queues recognise a request that is sent again. Zero without queues.
#[derive(Clone, Copy, Default)]
struct BodyHash {
    digest: u128,
    hash: u128,
}

impl BodyHash {
    fn of(config: &CoreSettings, request: &WriteRequest) -> BodyHash {
        if config.queued.is_empty() {
            return BodyHash::default();
        }
        let digest = request.digest();
        let tenant_headers = &config.identity_config.tenant_headers;
        BodyHash { digest, hash: hash_of(request.head(), digest, tenant_headers) }
    }
}

/// Hashes everything that gives a request its meaning: its target, its body, and the headers about
/// that. The same samples with another target or tenant are another request.
///
/// All other headers are left out: a proxy before us may write some of them anew at each try, to
/// trace it, and each try would be stored.
fn hash_of(head: &[u8], digest: u128, tenant_headers: &TenantHeaders) -> u128 {
    let mut meaning = XxHash3_64::default();
    let mut lines = head.split_inclusive(|byte| *byte == b'\n');
    meaning.write(lines.next().unwrap_or_default());
    for line in lines {
        let name = line.split(|byte| *byte == b':').next().unwrap_or_default();
        let is_of_body = MEANINGFUL.iter().any(|meaningful| name.eq_ignore_ascii_case(meaningful));
        if is_of_body || tenant_headers.contain(name) {
            meaning.write(line);
        }
    }
    XxHash3_128::oneshot_with_seed(meaning.finish(), &digest.to_le_bytes())
}

/// Headers that tell a body's format or owner, besides those that name its tenant. Without the owner
/// samples would be lost: if two tenants send the same at the same time, the second would look like
/// the first who tries again.
const MEANINGFUL: [&[u8]; 6] = [
    b"content-type",
    b"content-encoding",
    b"x-prometheus-remote-write-version",
    b"authorization",
    b"api-key",
    b"x-api-key",
];

/// The request as a queue stores it. The head for the endpoint is written when it is sent.
fn to_append(
    core: &Core,
    request: &WriteRequest,
    source: SourceKey,
    BodyHash { digest, hash }: BodyHash,
) -> Append {
    let (request, time) = (request.clone(), core.clock.unix_now());
    Append { request, source, time, digest, hash: Some(hash) }
}

fn pending_append<'s>(
    core: &'s Core,
    config: &CoreSettings,
    id: EndpointId,
    queue: &'s QueueHandle,
    append: Append,
) -> Boxed<'s, EndpointAnswer> {
    let (slot, due) = (core.deadlines.slot(), config.endpoints.of(id).remote_timeout);
    let due = core.now().after(due);
    Box::pin(async move {
        let counters = &core.handle.counters;
        core.appends.append(queue, append, &slot, due, counters).await.map(|()| None)
    })
}

/// An endpoint's answer, by its consequence for the source. The worst is the greatest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum AnswerGrade {
    /// The request lies in the endpoint's queue.
    Stored,
    Acknowledged,
    /// The endpoint will never take it (4xx).
    Rejected,
    /// 429: it may be tried again, but many sources don't.
    TooMany,
    /// 5xx: the source tries again.
    Failed,
    Unanswered,
}

impl AnswerGrade {
    fn of(status: u16) -> AnswerGrade {
        match status {
            200..=299 => AnswerGrade::Acknowledged,
            429 => AnswerGrade::TooMany,
            300..=399 | 500.. => AnswerGrade::Failed,
            _ => AnswerGrade::Rejected,
        }
    }

    fn outcome(self) -> DeliveryOutcome {
        match self {
            AnswerGrade::Stored | AnswerGrade::Acknowledged => DeliveryOutcome::Acknowledged,
            AnswerGrade::Rejected => DeliveryOutcome::Rejected,
            AnswerGrade::TooMany | AnswerGrade::Failed | AnswerGrade::Unanswered => {
                DeliveryOutcome::Doubtful
            }
        }
    }
}

fn grade_of(answer: &EndpointAnswer) -> AnswerGrade {
    match answer {
        Ok(None) => AnswerGrade::Stored,
        Ok(Some((_, answer))) => AnswerGrade::of(answer.status),
        // In doubt, a hand-over would try it for ever.
        Err(Refusal::QueueTooSmall) => AnswerGrade::Rejected,
        Err(_) => AnswerGrade::Unanswered,
    }
}

/// 0 for an answer of ours.
fn status_of(answer: &EndpointAnswer) -> u16 {
    answer.as_ref().ok().and_then(Option::as_ref).map_or(0, |(_, answer)| answer.status)
}

/// The worst answer, and the outcome at all endpoints together. Among equals the endpoint that is
/// configured first counts.
fn worst_answer(
    out: &SendContext<'_>,
    mut answers: Vec<(EndpointId, EndpointAnswer)>,
) -> FanOutResult {
    let outcomes = answers.iter().map(|(_, answer)| grade_of(answer).outcome());
    let outcome = outcomes.reduce(DeliveryOutcome::and).unwrap_or(DeliveryOutcome::Unsent);
    let rejected = answers.iter().filter(|(_, answer)| grade_of(answer) == AnswerGrade::Rejected);
    let rejected_by = rejected.map(|(id, answer)| (*id, status_of(answer))).collect();
    let lacking = answers.iter().filter(|(_, answer)| !grade_of(answer).outcome().is_certain());
    let refused_by = lacking.map(|(id, answer)| Some((*id, failed_try(answer)?)));
    let refused_by = refused_by.collect::<Option<Vec<_>>>().unwrap_or_default();
    answers.sort_by_key(|(id, answer)| (Reverse(grade_of(answer)), out.endpoints.place(*id)));
    let mut answers = answers.into_iter().map(|(_, answer)| answer);
    let answer = answers.next().unwrap_or(Ok(None));
    for (upstream, answer) in answers.flatten().flatten() {
        exchange::discard(out, upstream, &answer);
    }
    FanOutResult { answer, outcome, dropped: 0, rejected_by, refused_by }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::wire::http::rewrite::Route;
    use crate::wire::remote_write::protocol::Protocol;

    fn hash(target: &str, lines: &str, body: &[u8]) -> u128 {
        let head = format!("POST {target} HTTP/1.1\r\n{lines}\r\n");
        let request = WriteRequest::new([head.as_bytes(), body].concat(), head.len(), Protocol::V1);
        let headers = TenantHeaders::with(&["Team".to_owned()]);
        hash_of(request.head(), request.digest(), &headers)
    }

    #[test]
    fn a_request_is_known_by_where_it_goes_what_it_is_and_whose() {
        let one = hash("/w", "X-Scope-OrgID: 1\r\n", b"body");
        let others = [
            ("/w", "X-Scope-OrgID: 1\r\n", "other"),
            ("/w?a=b", "X-Scope-OrgID: 1\r\n", "body"),
            ("/w", "X-Scope-OrgID: 2\r\n", "body"),
            ("/w", "THANOS-TENANT: 1\r\n", "body"),
            ("/w", "team: 1\r\n", "body"),
            ("/w", "X-Scope-OrgID: 1\r\nauthorization: Bearer a\r\n", "body"),
            ("/w", "X-Scope-OrgID: 1\r\nAUTHORIZATION: Bearer b\r\n", "body"),
            ("/w", "X-Scope-OrgID: 1\r\nContent-Type: a\r\n", "body"),
            ("/w", "X-Scope-OrgID: 1\r\nContent-Encoding: a\r\n", "body"),
            ("/w", "X-Scope-OrgID: 1\r\nX-Prometheus-Remote-Write-Version: 2\r\n", "body"),
            ("/w", "", "body"),
        ];
        let mut known = vec![one];
        for (target, lines, body) in others {
            let hash = hash(target, lines, body.as_bytes());
            assert!(!known.contains(&hash), "{target} {lines} {body}");
            known.push(hash);
        }
    }

    #[test]
    fn what_is_written_anew_at_each_try_makes_no_other_request_of_it() {
        let own = "X-Scope-OrgID: 1\r\nContent-Type: a\r\n";
        let one = hash("/w", own, b"body");
        for line in [
            "Retry-Attempt: 3",
            "traceparent: 00-1",
            "X-Request-Id: 1",
            "X-Amzn-Trace-Id: Root=1",
            "X-B3-TraceId: 1",
            "uber-trace-id: 1",
            "X-Forwarded-For: 10.0.0.1",
        ] {
            assert_eq!(hash("/w", &format!("{line}\r\n{own}"), b"body"), one, "{line}");
        }
    }

    #[test]
    fn all_endpoints_get_one_body_and_none_the_head_of_another() {
        let head = "POST /w HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\n";
        let bytes = format!("rest {head}body").into_bytes();
        let request = WriteRequest::with_offset(5, bytes, head.len(), Protocol::V1);
        for host in ["one", "other"] {
            let route = Route { host: host.into(), ..Route::default() };
            let own = OutgoingRequest::with_head_of(&route, &request).expect("a head");
            assert!(Arc::ptr_eq(&own.bytes, &request.bytes().0));
            assert_eq!(&own.bytes[own.range], b"body");
            let own_head = String::from_utf8(own.head.expect("a head").to_vec());
            assert_eq!(own_head, Ok(head.replace("Host: a", &format!("Host: {host}"))));
        }
    }

    #[test]
    fn the_worst_answer_is_the_one_after_which_most_is_sent_again() {
        let statuses = [204, 400, 429, 503];
        assert!(statuses.is_sorted_by(|one, next| AnswerGrade::of(*one) < AnswerGrade::of(*next)));
        assert!(
            AnswerGrade::of(599) < AnswerGrade::Unanswered
                && AnswerGrade::Stored < AnswerGrade::of(204)
        );
        assert_eq!(
            (AnswerGrade::of(301), AnswerGrade::of(499)),
            (AnswerGrade::Failed, AnswerGrade::Rejected),
            "a redirect that nobody follows is the endpoint's fault, and not the request's"
        );
        let outcomes = statuses.map(|status| AnswerGrade::of(status).outcome());
        let [taken, rejected, many, failed] = outcomes;
        assert_eq!((taken, rejected), (DeliveryOutcome::Acknowledged, DeliveryOutcome::Rejected));
        assert_eq!((many, failed), (DeliveryOutcome::Doubtful, DeliveryOutcome::Doubtful));
    }
}
