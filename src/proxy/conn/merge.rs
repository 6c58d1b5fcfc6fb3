//! Passes a remote write request through its group's ledger.
//!
//! The body is decoded once. If all samples are to be sent, it is forwarded byte for byte, and the
//! source gets the endpoint's response. If only some are, they are re-encoded, and the endpoint's
//! 2xx is replaced by our own, with the counts of the whole request.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use crate::base::limits::SENDER_LAG_MAX;
use crate::election::source_state::SenderReaction;
use crate::ledger::group_ledger::Answer;
use crate::ledger::io::body_reader::{BodyReader, DecodedBody, Message, OutgoingContent};
use crate::ledger::io::context::Moment;
use crate::ledger::io::driver::{IntakeOutcome, LedgerDriver, Outgoing};
use crate::ledger::io::registry::LedgerHandle;
use crate::ledger::state::held::RequestId;
use crate::ledger::state::pacing::PACED_MAX;
use crate::proxy::commit::{Commit, JournalMode, Push, Step};
use crate::proxy::conn::{InboundRequest, ReceivedBody, RequestError, SourceConn};
use crate::proxy::core::{CoreHandle, ReaderPlace};
use crate::proxy::fan_out::{self, FanOutResult, RetryOwner};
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
    push: Push,
    /// The decoded body. `None` if decoding has failed or has not been tried yet.
    opened: Option<DecodedBody>,
    /// The whole outgoing request, if it was encoded in advance while the ledger was locked.
    written: Option<WriteRequest>,
    /// The replica labels. Cleared once they are restored on the
    /// [series that need them](crate::ledger::shard_series).
    shard_label: Option<Arc<ReplicaLabels>>,
    ledger: Arc<LedgerHandle>,
    journal: JournalMode,
    core: Arc<CoreHandle>,
    clock: Clock,
    decoded_bytes_max: usize,
    /// The seed of the series' identities.
    seed: u64,
}

/// The ledger's reply to an [`Arrival`].
#[expect(clippy::large_enum_variant, reason = "the large one is the usual one")]
enum LedgerReply {
    /// The ledger's decision, and the request's item counts if it could be decoded.
    IntakeOutcome(IntakeOutcome, Option<Counts>),
    /// The series of the samples at these indices must first get the replica label with this value.
    NeedsLabel(Vec<u32>, String),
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
        // If the body is already decoded, `wait_to_decode` was called for it earlier.
        if body.opened.is_none() {
            self.wait_to_decode().await;
        }
        let labels = core.config().identity_config.replica_labels.clone();
        let arrival = Arrival {
            push: Push {
                seat: self.resolver.group().clone(),
                source: self.resolver.source().clone(),
                request: write.clone(),
                path: self.resolver.path(),
                series: None,
            },
            opened: body.opened.take(),
            written: None,
            shard_label: Some(labels).filter(|it| !it.is_empty()),
            ledger: self.resolver.ledger().clone(),
            journal: core.journal.mode(),
            core: core.handle.clone(),
            clock: core.clock,
            decoded_bytes_max: core.config().decoded_bytes_max,
            seed: core.ledgers.context.hasher.seed(),
        };
        let (mut commit, counts) = self.ask_ledger(arrival).await?;
        let mut answer = None;
        loop {
            match commit.step() {
                Step::Record(entry) => {
                    let recorded = journaling::record(&core, entry).await;
                    commit.on_recorded(recorded, || core.now());
                }
                Step::Send(outgoing, request) => {
                    let sent = self.send_batch(outgoing, request).await;
                    commit.on_attempt(sent.attempt, sent.answer.as_ref().err().copied());
                    answer = sent.answer.ok();
                }
                Step::Report => {
                    self.yield_if_catching_up().await;
                    let mut ledger = core.lock(&self.resolver.ledger().ledger).await;
                    commit.report(&mut ledger, core.moment());
                }
                Step::Pace(request) => {
                    self.wait_until_sent(request).await;
                    commit.on_paced();
                }
                Step::Answer(result) => break result?,
            }
        }
        let (is_held, is_acknowledged) = (commit.is_held(), commit.is_acknowledged());
        drop((commit, in_flight));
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
    async fn ask_ledger(&self, arrival: Arrival) -> Result<(Commit, Option<Counts>), Refusal> {
        let SourceConn { core, resolver, .. } = self;
        let (place, shared) = (ReaderPlace::of(arrival.push.request.body()), resolver.ledger());
        let mut arrival = core.with_reader(place, |reader| arrival.read(reader)).await;
        if arrival.opened.is_none() {
            core.check_encoding(&arrival.push.request).await?;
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
                    let commit =
                        core.with_reader(place, move |it| asked.on_intake(intake, it)).await;
                    return Ok((commit?, counts));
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

    /// Sends the samples that are due now.
    async fn send_batch(&self, outgoing: &Outgoing, request: &WriteRequest) -> FanOutResult {
        let SourceConn { core, resolver, slot, .. } = self;
        let is_part = outgoing.content != OutgoingContent::Whole;
        core.handle.counters.add(Counter::Filtered, u64::from(is_part));
        let retry_owner = RetryOwner::Ledger(outgoing.scraped_at);
        let FanOutResult { answer, attempt } =
            fan_out::send(core, slot, resolver.group(), request, retry_owner).await;
        let answer = match answer {
            // The endpoint's 2xx covers only a part of the request, so we respond ourselves.
            Ok(Some((upstream, head))) if is_part && attempt.answer == Answer::Stored => {
                exchange::discard(&core.send_context(&core.config()), upstream, &head);
                Ok(None)
            }
            answer => answer,
        };
        FanOutResult { answer, attempt }
    }
}

impl Arrival {
    /// Decodes the body and extracts its samples into `opened`.
    fn read(mut self, reader: &mut BodyReader) -> Arrival {
        let (request, opened, aliases) =
            (&self.push.request, self.opened.take(), self.ledger.aliases());
        self.opened = reader
            .with_size_limit(self.decoded_bytes_max, |it| it.read(request, opened, &aliases))
            .ok();
        self.push.series = None;
        if let Some(reading) = self.opened.as_ref().and_then(|it| it.reading.as_ref()) {
            self.push.pack(reading, &aliases, self.seed, self.journal);
        }
        self
    }

    /// Encodes the whole outgoing request in advance, while another thread has the ledger locked.
    fn encode_ahead(&mut self, reader: &mut BodyReader) {
        let message = self.opened.as_ref().map(|it| &it.message);
        self.written = reader.write(&self.push.request, message, &OutgoingContent::Whole).ok();
    }

    /// Submits the decoded samples to the ledger, unless some series first need their replica label
    /// restored.
    fn ask(mut self, ledger: &mut LedgerDriver) -> (Arrival, LedgerReply) {
        let Arrival { push, core, opened, shard_label, clock, .. } = &mut self;
        let Push { seat, source, request, path, .. } = push;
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

    /// Turns the ledger's decision into a commit, and encodes the samples to send.
    fn on_intake(self, intake: IntakeOutcome, reader: &mut BodyReader) -> Result<Commit, Refusal> {
        let Arrival { push, opened, written, journal, core, .. } = self;
        if matches!(intake, IntakeOutcome::Ahead | IntakeOutcome::Full) {
            core.counters.add(Counter::HoldRefused, 1);
        }
        Commit::of_push(push, intake, journal, |request, outgoing| {
            let (content, message) = (&outgoing.content, opened.as_ref().map(|it| &it.message));
            let written = written.filter(|_| *content == OutgoingContent::Whole);
            let written = written.or_else(|| reader.write(request, message, content).ok());
            // A decoded message can always be encoded. An undecodable request is sent unchanged.
            written.unwrap_or_else(|| request.clone())
        })
    }

    /// Restores the replica label on the series at these indices. Returns `None` if the label can't
    /// be added, for example because the message would grow too large.
    fn add_shard_label(
        &mut self,
        places: &[u32],
        value: &str,
        BodyReader { decoder, encoder, .. }: &mut BodyReader,
    ) -> Option<()> {
        let (labels, request) = (self.shard_label.take()?, &self.push.request);
        let label = (labels.name_to_keep()?, value.as_bytes());
        let message = request.message(decoder, self.decoded_bytes_max).ok()?;
        let message = with_label(request.protocol(), &message, places, label);
        // A held request is decoded again, under the same limit.
        let message = message.ok().filter(|it| it.len() <= self.decoded_bytes_max)?;
        let labelled = request.with_body(&encoder.encode(&message).ok()?);
        self.push.request = labelled.with_received_digest(request.received_digest());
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
