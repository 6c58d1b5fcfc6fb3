//! Passes a remote write request through its group's ledger.
//!
//! The body is decoded once. If all samples are to be sent, it is forwarded byte for byte, and the
//! source gets the endpoint's response. If only some are, they are re-encoded, and the endpoint's
//! 2xx is replaced by our own, with the counts of the whole request.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use crate::base::limits::SENDER_LAG_MAX;
use crate::cluster::io::cluster_sync::ClusterMode;
use crate::election::group_state::GroupState;
use crate::election::source_state::{SenderReaction, SourceState};
use crate::journal::io::summaries::has_single_source;
use crate::journal::io::writer::WriteWait;
use crate::ledger::group_ledger::Answer;
use crate::ledger::io::body_reader::{BodyReader, DecodedBody, Message, OutgoingContent};
use crate::ledger::io::context::Moment;
use crate::ledger::io::driver::{IntakeOutcome, LedgerDriver, Outgoing, Path};
use crate::ledger::io::registry::LedgerHandle;
use crate::ledger::state::held::RequestId;
use crate::ledger::state::pacing::PACED_MAX;
use crate::proxy::conn::{InboundRequest, ReceivedBody, RequestError, SourceConn};
use crate::proxy::core::{CoreHandle, ReaderPlace};
use crate::proxy::fan_out::{self, FanOutResult, RetryOwner, SourceAnswer};
use crate::proxy::journaling;
use crate::runtime::clock::Clock;
use crate::runtime::metrics::{Counter, RequestOutcome};
use crate::upstream::exchange;
use crate::wire::http::head::Persistence;
use crate::wire::http::reply::Refusal;
use crate::wire::remote_write::added_label::with_label;
use crate::wire::remote_write::points::Counts;
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::replica_labels::ReplicaLabels;
use crate::wire::remote_write::write_request::WriteRequest;

/// A request on its way to the ledger, in a form that the [side reader](crate::proxy::side_reader) can take.
struct Arrival {
    request: WriteRequest,
    /// Whether a mirror node has relayed the request. This is not the URL path.
    path: Path,
    /// The decoded body. `None` if decoding has failed or has not been tried yet.
    opened: Option<DecodedBody>,
    /// The whole outgoing request, if it was encoded in advance while the ledger was locked.
    written: Option<WriteRequest>,
    /// The replica labels. Cleared once they are restored on the
    /// [series that need them](crate::ledger::shard_series).
    shard_label: Option<Arc<ReplicaLabels>>,
    ledger: Arc<LedgerHandle>,
    /// The state of the seat that the source belongs to.
    seat: Arc<GroupState>,
    source: Arc<SourceState>,
    core: Arc<CoreHandle>,
    clock: Clock,
    decoded_bytes_max: usize,
}

/// The ledger's reply to an [`Arrival`].
#[expect(clippy::large_enum_variant, reason = "the large one is the usual one")]
enum LedgerReply {
    /// The ledger's decision, and the request's item counts if it could be decoded.
    IntakeOutcome(IntakeOutcome, Option<Counts>),
    /// The series of the samples at these indices must first get the replica label with this value.
    NeedsLabel(Vec<u32>, String),
}

/// A request that the ledger has accepted.
struct LedgerAdmission {
    /// The samples to send now, and the request that contains them.
    to_send: Option<(Outgoing, WriteRequest)>,
    /// The ledger holds some of the request's samples for a later decision.
    is_held: bool,
    /// The response waits until the held samples of this request are sent.
    paced: Option<RequestId>,
    /// The request's numbers of samples, histograms and exemplars, for a 2.0 response.
    counts: Option<Counts>,
    /// The whole request as the ledger stores it. Some series may have had a label restored.
    request: WriteRequest,
}

impl SourceConn {
    /// Lets the ledger decide about each sample, sends those that are due now, and responds.
    pub(super) async fn merge(
        &mut self,
        inbound: &InboundRequest,
        body: &mut ReceivedBody,
        protocol: Protocol,
    ) -> Result<Persistence, RequestError> {
        let write = self.write_request(inbound, body, protocol);
        let (core, in_flight) = (self.core.clone(), self.resolver.in_flight());
        let path = self.resolver.path();
        // If the body is already decoded, `wait_to_decode` was called for it earlier.
        if body.opened.is_none() {
            self.wait_to_decode().await;
        }
        let labels = core.config().identity_config.replica_labels.clone();
        let arrival = Arrival {
            request: write.clone(),
            path,
            opened: body.opened.take(),
            written: None,
            shard_label: Some(labels).filter(|it| !it.is_empty()),
            ledger: self.resolver.ledger().clone(),
            seat: self.resolver.group().clone(),
            source: self.resolver.source().clone(),
            core: core.handle.clone(),
            clock: core.clock,
            decoded_bytes_max: core.config().decoded_bytes_max,
        };
        let LedgerAdmission { to_send, is_held, paced, counts, request } =
            self.ask_ledger(arrival).await?;
        let (seat, source) = (self.resolver.group(), self.resolver.source());
        // A slow or failing disk must not block the promoted source's data.
        let is_promoted = self.resolver.is_promoted();
        let wait = if is_promoted { WriteWait::WhileFast } else { WriteWait::UntilWritten };
        let (answer, is_acknowledged) = match to_send {
            Some((outgoing, request)) => {
                let (answer, outcome) = self.send_batch(outgoing, &request, is_held).await;
                (Some(answer?), !matches!(outcome, Answer::Failed { .. }))
            }
            None => (None, true),
        };
        if answer.is_none() && !is_held && !is_promoted {
            journaling::on_covered(&core, seat, source, path);
        }
        // Only now: the next process would retry a recorded request for good, although its sender
        // has got a 5xx and may have been mended since.
        let recorded = (is_held && is_acknowledged && core.journal.is_enabled())
            .then(|| journaling::on_held(&core, seat, source, (&request, path), wait));
        match recorded {
            Some(Ok((written, copy))) => {
                written.wait(&core).await?;
                if let Some(copy) = copy {
                    copy.received().await;
                }
            }
            Some(Err(refusal)) if !is_promoted => return Err(refusal.into()),
            Some(Err(_)) | None => {}
        }
        if let Some(request) = paced.filter(|_| is_acknowledged) {
            self.wait_until_sent(request).await;
        }
        drop(in_flight);
        if let Some(answer) = answer {
            let answered = self.answer_forwarded((inbound, &write), answer, counts).await;
            // The status does not show it if a 404 makes this sender back off.
            if !is_acknowledged {
                self.resolver.on_answered(SenderReaction::Retry);
            }
            return answered;
        }
        self.count(Counter::Held, Counter::HeldBytes, write.body().len());
        core.handle.counters.add(Counter::Covered, u64::from(!is_held));
        let outcome = if is_held { RequestOutcome::Held } else { RequestOutcome::Covered };
        self.answer_write((inbound, &write), counts, outcome).await
    }

    /// Delays the response to a [paced](crate::ledger::state::pacing) request.
    async fn wait_until_sent(&self, request: RequestId) {
        let (core, shared) = (&self.core, self.resolver.ledger());
        let due = core.now().after(PACED_MAX);
        poll_fn(|context| {
            let is_sent = shared.ledger.try_lock().is_some_and(|it| !it.is_held(request));
            if is_sent || core.cached_now() >= due {
                return Poll::Ready(());
            }
            // The 100 ms tick wakes the core.
            core.parked.add(context.waker());
            Poll::Pending
        })
        .await;
    }

    /// Decodes the request, lets the ledger decide, and encodes the samples to send.
    async fn ask_ledger(&self, arrival: Arrival) -> Result<LedgerAdmission, Refusal> {
        let SourceConn { core, resolver, .. } = self;
        let (place, shared) = (ReaderPlace::of(arrival.request.body()), resolver.ledger());
        let mut arrival = core.with_reader(place, |reader| arrival.read(reader)).await;
        if arrival.opened.is_none() {
            core.check_encoding(&arrival.request).await?;
        }
        loop {
            // Encode now: while we wait for the lock, the core's next request would overwrite this
            // message in the decoder.
            if place == ReaderPlace::Core
                && resolver.is_promoted()
                && shared.ledger.try_lock().is_none()
            {
                arrival.encode_ahead(&mut core.body_scratch.borrow_mut());
            }
            let (mut asked, reply) = core.with_ledger((place, shared), |it| arrival.ask(it)).await;
            match reply {
                LedgerReply::IntakeOutcome(intake, counts) => {
                    return core
                        .with_reader(place, move |it| asked.on_intake(intake, counts, it))
                        .await;
                }
                LedgerReply::NeedsLabel(places, value) => {
                    let labelled = move |reader: &mut BodyReader| {
                        asked.add_shard_label(&places, &value, reader);
                        asked.read(reader)
                    };
                    arrival = core.with_reader(place, labelled).await;
                }
            }
        }
    }

    /// Sends the samples that are due now, and reports the outcome to the ledger.
    async fn send_batch(
        &self,
        outgoing: Outgoing,
        request: &WriteRequest,
        is_held: bool,
    ) -> (SourceAnswer, Answer) {
        let SourceConn { core, resolver, slot, .. } = self;
        let (seat, is_part) = (resolver.group(), outgoing.content != OutgoingContent::Whole);
        core.handle.counters.add(Counter::Filtered, u64::from(is_part));
        // A group's only source needs no journal record: it retries unanswered requests itself, and
        // no held samples depend on them.
        let is_recorded = core.journal.is_enabled()
            && (is_held
                || core.journal.copies == Some(ClusterMode::Mirror)
                || !has_single_source(seat));
        let recorded_for = is_recorded.then(|| resolver.source());
        let retry_owner = RetryOwner::Ledger(outgoing.scraped_at);
        let FanOutResult { answer, attempt } =
            fan_out::send(core, slot, seat, recorded_for, (request, retry_owner)).await;
        self.yield_if_catching_up().await;
        core.lock(&resolver.ledger().ledger).await.on_attempt(outgoing, &attempt, core.moment());
        let answer = match answer {
            // The endpoint's 2xx covers only a part of the request, so we respond ourselves.
            Ok(Some((upstream, head))) if is_part && attempt.answer == Answer::Stored => {
                exchange::discard(&core.send_context(&core.config()), upstream, &head);
                Ok(None)
            }
            answer => answer,
        };
        (answer, attempt.answer)
    }
}

impl Arrival {
    /// Decodes the body and extracts its samples into `opened`.
    fn read(mut self, reader: &mut BodyReader) -> Arrival {
        let (request, opened, aliases) = (&self.request, self.opened.take(), self.ledger.aliases());
        self.opened = reader
            .with_size_limit(self.decoded_bytes_max, |it| it.read(request, opened, &aliases))
            .ok();
        self
    }

    /// Encodes the whole outgoing request in advance, while another thread has the ledger locked.
    fn encode_ahead(&mut self, reader: &mut BodyReader) {
        let message = self.opened.as_ref().map(|it| &it.message);
        self.written = reader.write(&self.request, message, &OutgoingContent::Whole).ok();
    }

    /// Submits the decoded samples to the ledger, unless some series first need their replica label
    /// restored.
    fn ask(mut self, ledger: &mut LedgerDriver) -> (Arrival, LedgerReply) {
        let Arrival { request, seat, source, core, opened, shard_label, path, clock, .. } =
            &mut self;
        let at = Moment { now: clock.now(), unix_now: clock.unix_now() };
        let reading = opened.as_ref().and_then(|it| it.reading.as_ref());
        if let Some(reading) = reading.filter(|_| shard_label.is_some())
            && let Some((places, value)) = ledger.shard_label(source, (request, reading), at.now)
        {
            return (self, LedgerReply::NeedsLabel(places, value));
        }
        let reading = opened.as_mut().and_then(|it| it.reading.take());
        let counts = reading.as_ref().map(|reading| reading.counts);
        match &reading {
            Some(reading) => source.on_decoded(core.index, reading, at.unix_now),
            None => core.counters.add(Counter::Unreadable, 1),
        }
        let intake = ledger.on_request((seat, source), request, reading, *path, at);
        (self, LedgerReply::IntakeOutcome(intake, counts))
    }

    /// Turns the ledger's decision into an encoded request with the samples to send, or into a
    /// refusal.
    fn on_intake(
        self,
        intake: IntakeOutcome,
        counts: Option<Counts>,
        reader: &mut BodyReader,
    ) -> Result<LedgerAdmission, Refusal> {
        let Arrival { request, opened, written, core, .. } = self;
        let (outgoing, is_held, paced) = match intake {
            IntakeOutcome::Taken { outgoing, is_held, paced } => (outgoing, is_held, paced),
            IntakeOutcome::Behind => return Err(Refusal::Behind),
            IntakeOutcome::TransferInProgress => return Err(Refusal::NoLeader),
            refused @ (IntakeOutcome::Ahead | IntakeOutcome::Full) => {
                core.counters.add(Counter::HoldRefused, 1);
                return Err(if matches!(refused, IntakeOutcome::Full) {
                    Refusal::HoldFull
                } else {
                    Refusal::Ahead
                });
            }
        };
        let to_send = outgoing.map(|outgoing| {
            let (content, message) = (&outgoing.content, opened.as_ref().map(|it| &it.message));
            let written = written.filter(|_| *content == OutgoingContent::Whole);
            let written = written.or_else(|| reader.write(&request, message, content).ok());
            // A decoded message can always be encoded. An undecodable request is sent unchanged.
            (outgoing, written.unwrap_or_else(|| request.clone()))
        });
        Ok(LedgerAdmission { to_send, is_held, paced, counts, request })
    }

    /// Restores the replica label on the series at these indices. Returns `None` if the label can't
    /// be added, for example because the message would grow too large.
    fn add_shard_label(
        &mut self,
        places: &[u32],
        value: &str,
        BodyReader { decoder, encoder, .. }: &mut BodyReader,
    ) -> Option<()> {
        let (labels, request) = (self.shard_label.take()?, &self.request);
        let label = (labels.name_to_keep()?, value.as_bytes());
        let message = request.message(decoder, self.decoded_bytes_max).ok()?;
        let message = with_label(request.protocol(), &message, places, label);
        // A held request is decoded again, under the same limit.
        let message = message.ok().filter(|it| it.len() <= self.decoded_bytes_max)?;
        let labelled = request.with_body(&encoder.encode(&message).ok()?);
        self.request = labelled.with_received_digest(request.received_digest());
        self.opened = Some(DecodedBody { message: Message::Whole(message), reading: None });
        self.written = None;
        Some(())
    }
}

impl SourceConn {
    /// Yields to the event loop first if the core has been busy for a while. A sender's shards all
    /// push at the same moment.
    pub(super) async fn wait_to_decode(&self) {
        self.yield_if_catching_up().await;
        while self.core.turns.is_turn_budget_spent() {
            self.slot.yield_to_others().await;
        }
    }

    /// Yields to other requests if this source is catching up, since it always has another ready.
    async fn yield_if_catching_up(&self) {
        let in_time = self.core.clock.unix_now().before(SENDER_LAG_MAX);
        if self.resolver.newest_sample().is_some_and(|newest| newest < in_time) {
            self.core.deadlines.take_turn().await;
        }
    }
}
