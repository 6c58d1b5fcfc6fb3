//! The way of a remote write request through its group's ledger.
//!
//! The body is decoded once. If all of its samples go, it goes on byte for byte, and its source gets the
//! endpoint's answer. If a part goes, that is written anew, and a 2xx of the endpoint becomes one of our own
//! with the counts of the whole.

use std::sync::Arc;

use crate::base::limits::{SAMPLE_EVERY, SENDER_LAG_MAX};
use crate::base::time::UnixMillis;
use crate::cluster::io::cluster_sync::ClusterMode;
use crate::election::group_state::GroupState;
use crate::election::source_state::SourceState;
use crate::journal::io::summaries::has_lone_source;
use crate::journal::io::writer::WriteWait;
use crate::ledger::group_ledger::Answer;
use crate::ledger::io::body_reader::{BodyReader, Message, Opened};
use crate::ledger::io::context::Moment;
use crate::ledger::io::request_ledger::{Intake, Outgoing, Path};
use crate::ledger::io::shared_ledger::SharedLedger;
use crate::proxy::conn::write_request::WriteRequestHandler;
use crate::proxy::conn::{RequestError, SourceConn};
use crate::proxy::core::CoreHandle;
use crate::proxy::fan_out::{self, FanOutResult, Keeper, SourceAnswer};
use crate::proxy::journaling;
use crate::proxy::side_reader::ReaderPlace;
use crate::runtime::clock::Clock;
use crate::runtime::metrics::{Counter, RequestOutcome};
use crate::upstream::exchange;
use crate::wire::http::head::Persistence;
use crate::wire::http::reply::Refusal;
use crate::wire::remote_write::added_label::with_label;
use crate::wire::remote_write::error::BodyError;
use crate::wire::remote_write::points::{Counts, first_timestamp};
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::replica_labels::ReplicaLabels;
use crate::wire::remote_write::samples::Reading;
use crate::wire::remote_write::write_request::WriteRequest;

/// A request on its way to the ledger, in a form that the [side reader](crate::proxy::side_reader) can take.
struct Arrival {
    request: WriteRequest,
    path: Path,
    opened: Option<Opened>,
    ledger: Arc<SharedLedger>,
    seat: Arc<GroupState>,
    source: Arc<SourceState>,
    core: Arc<CoreHandle>,
    clock: Clock,
    decoded_bytes_max: usize,
    replica_labels: Arc<ReplicaLabels>,
}

/// A request that the ledger has taken.
struct Taken {
    /// The samples that go now, and the request that has them.
    goes: Option<(Outgoing, WriteRequest)>,
    is_held: bool,
    counts: Option<Counts>,
    /// The whole request as the ledger has it. Some of its series may have got a label.
    request: WriteRequest,
}

impl WriteRequestHandler<'_> {
    pub(super) async fn merge(&mut self) -> Result<Persistence, RequestError> {
        let (core, in_flight) = (self.conn.core.clone(), self.conn.resolver.in_flight());
        let path = self.conn.resolver.path();
        self.give_way_if_behind().await;
        let arrival = Arrival {
            request: self.request.clone(),
            path,
            opened: self.opened.take(),
            ledger: self.conn.resolver.ledger().clone(),
            seat: self.conn.resolver.group().clone(),
            source: self.conn.resolver.source().clone(),
            core: core.handle.clone(),
            clock: core.clock,
            decoded_bytes_max: core.config().decoded_bytes_max,
            replica_labels: core.config().identity_config.replica_labels.clone(),
        };
        let place = ReaderPlace::of(self.request.body());
        let Taken { goes, is_held, counts, request } =
            core.with_reader(place, |reader| arrival.ask_ledger(reader)).await?;
        let (seat, source) = (self.conn.resolver.group(), self.conn.resolver.source());
        // The data of the promoted source goes on whatever a disk does.
        let is_promoted = self.conn.resolver.is_promoted();
        let wait = if is_promoted { WriteWait::WhileQuick } else { WriteWait::UntilWritten };
        let recorded = (is_held && core.journal.is_on())
            .then(|| journaling::on_held(&core, seat, source, (&request, path), wait));
        let answer = match goes {
            Some((outgoing, request)) => Some(self.send(outgoing, &request, is_held).await?),
            None => None,
        };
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
        drop(in_flight);
        if let Some(answer) = answer {
            return self.answer(answer, counts).await;
        }
        self.conn.count(Counter::Held, Counter::HeldBytes, self.request.body().len());
        core.handle.counters.add(Counter::Covered, u64::from(!is_held));
        self.accept(counts, if is_held { RequestOutcome::Held } else { RequestOutcome::Covered })
            .await
    }

    /// Lets other requests go first if the source catches up: its next one is always ready.
    async fn give_way_if_behind(&self) {
        let SourceConn { core, resolver, .. } = &*self.conn;
        let in_time = core.clock.unix_now().before(SENDER_LAG_MAX);
        if resolver.source().newest_sample().is_some_and(|newest| newest < in_time) {
            core.deadlines.take_turn().await;
        }
    }

    /// Sends the samples that go now, and tells the ledger what has become of them.
    async fn send(
        &self,
        outgoing: Outgoing,
        request: &WriteRequest,
        is_held: bool,
    ) -> SourceAnswer {
        let SourceConn { core, resolver, slot, .. } = &*self.conn;
        let (seat, is_part) = (resolver.group(), outgoing.part.is_some());
        core.handle.counters.add(Counter::Filtered, u64::from(is_part));
        // A lone source sends again whatever is not answered, and nobody holds what its requests cover.
        let is_recorded = core.journal.is_on()
            && (is_held
                || core.journal.copies == Some(ClusterMode::Mirror)
                || !has_lone_source(seat));
        let recorded_for = is_recorded.then(|| resolver.source());
        let FanOutResult { answer, outcome } =
            fan_out::send(core, slot, seat, recorded_for, (request, Keeper::Ledger)).await;
        self.give_way_if_behind().await;
        resolver.ledger().lock().on_answer(outgoing, outcome, core.moment());
        match answer {
            // A 2xx to a part is no answer to the whole.
            Ok(Some((upstream, head))) if is_part && outcome == Answer::Stored => {
                exchange::discard(&core.send_context(&core.config()), upstream, &head);
                Ok(None)
            }
            answer => answer,
        }
    }
}

impl Arrival {
    fn ask_ledger(mut self, reader: &mut BodyReader) -> Result<Taken, Refusal> {
        let read = reader.limited(self.decoded_bytes_max, |it| self.read(it));
        let Arrival { request, ledger, seat, source, core, .. } = &self;
        let (message, reading) = match read {
            Ok(Opened { message, reading }) => (Some(message), reading),
            Err(_) => (None, None),
        };
        let at = Moment { now: self.clock.now(), unix_now: self.clock.unix_now() };
        let counts = reading.as_ref().map(|reading| reading.counts);
        match &reading {
            // One target with times of its own must not speak for the source's clock.
            Some(reading) => (reading.samples.get(reading.samples.len() / 2).iter())
                .for_each(|middle| source.on_sample(core.index, middle.time, at.unix_now)),
            None => core.counters.add(Counter::Unreadable, 1),
        }
        let intake = ledger.lock().on_request((seat, source), request, reading, self.path, at);
        let (outgoing, is_held) = match intake {
            Intake::Taken { outgoing, is_held } => (outgoing, is_held),
            Intake::Behind => return Err(Refusal::Behind),
            Intake::Moving => return Err(Refusal::NoLeader),
            refused @ (Intake::Ahead | Intake::Full) => {
                core.counters.add(Counter::HoldRefused, 1);
                return Err(if matches!(refused, Intake::Full) {
                    Refusal::HoldFull
                } else {
                    Refusal::Ahead
                });
            }
        };
        let goes = outgoing.map(|outgoing| {
            // A message that was read can be written. One that can't be read goes as it is.
            let written = reader.write(request, message.as_ref(), outgoing.part.as_ref());
            let written = written.unwrap_or_else(|_| request.clone());
            (outgoing, written)
        });
        Ok(Taken { goes, is_held, counts, request: self.request })
    }

    /// Reads the request. Series that [another shard sends too](crate::ledger::io::shard_series) get their replica
    /// label back first.
    fn read(&mut self, reader: &mut BodyReader) -> Result<Opened, BodyError> {
        let aliases = self.ledger.aliases();
        let opened = reader.read(&self.request, self.opened.take(), &aliases)?;
        let labelled = opened.reading.as_ref().and_then(|it| self.with_shard_label(it, reader));
        let Some((request, message)) = labelled else { return Ok(opened) };
        self.request = request;
        let opened = Opened { message: Message::Whole(message), reading: None };
        reader.read(&self.request, Some(opened), &aliases)
    }

    /// Returns the request and its message with the label. `None`: no series needs it, or the message can't take it.
    fn with_shard_label(
        &self,
        reading: &Reading,
        BodyReader { decoder, encoder, decoded_bytes_max, .. }: &mut BodyReader,
    ) -> Option<(WriteRequest, Vec<u8>)> {
        let Arrival { request, ledger, source, clock, .. } = self;
        let name = self.replica_labels.name_to_keep()?;
        let (places, value) = ledger.lock().shard_label(source, (request, reading), clock.now())?;
        let message = request.message(decoder, *decoded_bytes_max).ok()?;
        let message = with_label(request.protocol(), &message, &places, (name, value.as_bytes()));
        // A held request is decoded again, under the same limit.
        let message = message.ok().filter(|it| it.len() <= *decoded_bytes_max)?;
        let labelled = request.with_body(&encoder.encode(&message).ok()?);
        Some((labelled.with_received_digest(request.received_digest()), message))
    }
}

impl SourceConn {
    /// Returns whether a request that is forwarded unread is to be asked for its first timestamp.
    pub(super) fn is_sampling_due(&mut self) -> bool {
        let now = self.core.just_now();
        let is_due = now >= self.next_sampling;
        if is_due {
            self.next_sampling = now.after(SAMPLE_EVERY);
        }
        is_due
    }

    /// Notes how far a source has come whose requests are not read: for the status, and for the ledger's floor.
    pub(super) fn sample_unread(&self, protocol: Protocol, body: &[u8]) {
        let (core, limit) = (&self.core, self.core.config().decoded_bytes_max);
        if let Some(first) = first_timestamp(protocol, body, limit, &mut Vec::new()) {
            self.resolver.source().on_sample(
                core.handle.index,
                UnixMillis(first),
                core.clock.unix_now(),
            );
        }
    }
}
