//! The steps between a ledger's decision about a request and its response: record, send, wait, answer.
//!
//! [`Commit`] only says what comes next. A connection, a [replay](super::replay) or a simulation
//! carries the step out and gives it the result, so that all three take the same steps.
//!
//! A standby's request is acknowledged only once it is in `--hold-dir`. If the write fails or times
//! out, the request is refused and the standby retries. The promoted source's data is sent even if
//! the disk or another node fails, unless this node may be partitioned from the cluster.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::base::limits::{COPIES_DEADLINE, LEASE};
use crate::base::time::{Millis, UnixMillis};
use crate::cluster::io::cluster_sync::ClusterMode;
use crate::election::group_state::{GroupRegistry, GroupState};
use crate::election::source_state::SourceState;
use crate::journal::io::summaries::{build_record, has_single_source};
use crate::journal::io::writer::WriteWait;
use crate::journal::record::{Record, RecordContent};
use crate::ledger::attempt::Attempt;
use crate::ledger::group_ledger::Answer;
use crate::ledger::io::body_reader::OutgoingContent;
use crate::ledger::io::context::Moment;
use crate::ledger::io::driver::{IntakeOutcome, LedgerDriver, Outgoing, Path};
use crate::ledger::state::held::RequestId;
use crate::wire::http::reply::Refusal;
use crate::wire::remote_write::packed_series::PackedSeries;
use crate::wire::remote_write::samples::{Alias, Reading};
use crate::wire::remote_write::write_request::WriteRequest;

/// One request on its way to the journal and the endpoints.
pub struct Commit {
    stage: Stage,
    journal: JournalMode,
    /// Any seat of the source's group.
    seat: Arc<GroupState>,
    source: Arc<SourceState>,
    /// The samples to send now, until the ledger has their result.
    sending: Option<Sending>,
    /// `None` for held samples, whose source has had its response.
    awaited: Option<Awaited>,
    is_acknowledged: bool,
}

/// The places to which this node's records go.
#[derive(Clone, Copy, Debug)]
pub struct JournalMode {
    pub has_hold_dir: bool,
    /// The cluster mode, or `None` if no journal copies are sent to other nodes.
    pub copies: Option<ClusterMode>,
}

/// A source's request, as its ledger has got it.
pub struct Push {
    pub seat: Arc<GroupState>,
    pub source: Arc<SourceState>,
    pub request: WriteRequest,
    pub path: Path,
    /// See [`Push::pack`].
    pub series: Option<PackedSeries>,
}

/// The next thing that a [`Commit`] needs done.
pub enum Step<'c> {
    /// Journal this entry, then call [`Commit::on_recorded`].
    Record(Entry<'c>),
    /// Send this request to all endpoints, then call [`Commit::on_attempt`].
    Send(&'c Outgoing, &'c WriteRequest),
    /// Lock the ledger for [`Commit::report`].
    Report,
    /// Wait until the ledger no longer holds this [paced](crate::ledger::state::pacing) request, for
    /// `PACED_MAX` at most, then call [`Commit::on_paced`].
    Pace(RequestId),
    /// Give the source the endpoints' response, a 204 if nothing was sent, or this refusal.
    Answer(Result<(), Refusal>),
}

/// A record for the journal, and where it goes.
pub struct Entry<'c> {
    pub seat: &'c Arc<GroupState>,
    /// The request in the record, if it has one.
    pub request: Option<&'c WriteRequest>,
    /// `None`: the record does not go to `--hold-dir`.
    pub disk: Option<WriteWait>,
    /// The node that gets a copy.
    pub copy_to: Option<SocketAddr>,
    source: &'c SourceState,
    content: RecordContent<'c>,
    series: Option<&'c PackedSeries>,
}

/// The state of the copies once an [`Entry`] has been journaled.
#[derive(Clone, Copy, Debug, Default)]
pub struct Copied {
    /// The wait for the next leader's response. `None` if the record had no copy to wait for.
    pub waited: Option<Millis>,
    /// See [`Outboxes::unanswered_since`](crate::journal::outbox::Outboxes::unanswered_since).
    pub unanswered_since: Option<Millis>,
}

/// The stages in their order. A request skips those that it does not need.
#[derive(Clone, Copy, Debug)]
enum Stage {
    RecordSent,
    Send,
    RecordAnswered,
    Report,
    RecordCovered,
    RecordHeld,
    Pace(RequestId),
    Answer(Result<(), Refusal>),
}

struct Sending {
    outgoing: Outgoing,
    request: WriteRequest,
    /// The request's record without its bytes, so that the body is hashed once. `None`: it needs none.
    recorded: Option<RecordContent<'static>>,
    series: Option<PackedSeries>,
    attempt: Attempt,
    /// Our own response in place of the endpoints'.
    refusal: Option<Refusal>,
}

/// A request whose source waits for the response.
struct Awaited {
    request: WriteRequest,
    is_promoted: bool,
    is_held: bool,
    /// The next leader learns of the request only through a copy.
    needs_copy: bool,
    paced: Option<RequestId>,
}

impl Commit {
    /// Begins with the ledger's decision about a source's request. `encode` builds the request that has
    /// the samples to send now.
    pub fn of_push(
        Push { seat, source, request, path, series }: Push,
        intake: IntakeOutcome,
        journal: JournalMode,
        encode: impl FnOnce(&WriteRequest, &Outgoing) -> WriteRequest,
    ) -> Result<Commit, Refusal> {
        let (outgoing, is_held, paced) = match intake {
            IntakeOutcome::Taken { outgoing, is_held, paced } => (outgoing, is_held, paced),
            IntakeOutcome::Behind => return Err(Refusal::Behind),
            IntakeOutcome::Ahead => return Err(Refusal::Ahead),
            IntakeOutcome::Full => return Err(Refusal::HoldFull),
            IntakeOutcome::TransferInProgress => return Err(Refusal::NoLeader),
        };
        let sending = outgoing.map(|outgoing| {
            // A group's only source needs no record: it retries unanswered requests itself, and no
            // held samples depend on them.
            let is_recorded = journal.is_enabled()
                && (is_held
                    || journal.copies == Some(ClusterMode::Mirror)
                    || !has_single_source(&seat));
            let series = series.filter(|_| outgoing.content == OutgoingContent::Whole);
            Sending { series, ..Sending::new(encode(&request, &outgoing), outgoing, is_recorded) }
        });
        // In mirror mode every node gets the request from its source, unless it had to be relayed.
        let needs_copy = journal
            .copies
            .is_some_and(|it| it == ClusterMode::Relay || path == Path::ThroughMirror);
        let is_promoted = seat.view().is_promoted(source.id);
        let awaited = Awaited { request, is_promoted, is_held, needs_copy, paced };
        let stage = match &sending {
            Some(sending) => sending.first_stage(),
            // Otherwise a standby that is always behind could die with this node, and nobody would miss it.
            None if !is_held && !is_promoted && needs_copy => Stage::RecordCovered,
            None => awaited.first_stage(journal),
        };
        let awaited = Some(awaited);
        Ok(Commit { stage, journal, seat, source, sending, awaited, is_acknowledged: true })
    }

    /// Begins one attempt to send held samples, which are encoded in `request`.
    pub fn of_held(
        seat: Arc<GroupState>,
        outgoing: Outgoing,
        request: WriteRequest,
        journal: JournalMode,
    ) -> Commit {
        let source = outgoing.source.clone();
        let sending = Sending::new(request, outgoing, journal.is_enabled());
        let (stage, sending) = (sending.first_stage(), Some(sending));
        Commit { stage, journal, seat, source, sending, awaited: None, is_acknowledged: true }
    }

    pub fn step(&self) -> Step<'_> {
        let entry = |content, request, disk, is_copied: bool| {
            let copy_to = is_copied.then(|| self.seat.next_leader()).flatten();
            let (seat, source) = (&self.seat, &*self.source);
            let is_sent = matches!(self.stage, Stage::RecordSent);
            let series =
                self.sending.as_ref().filter(|_| is_sent).and_then(|it| it.series.as_ref());
            Step::Record(Entry { seat, request, disk, copy_to, source, content, series })
        };
        let sent =
            || self.sending().recorded.expect("the request has these stages only with a record");
        let has_copies = self.journal.copies.is_some();
        match self.stage {
            Stage::RecordSent => {
                let request = &self.sending().request;
                let content = sent().with_bytes(&[], request.body());
                entry(content, Some(request), Some(WriteWait::WhileFast), has_copies)
            }
            Stage::Send => Step::Send(&self.sending().outgoing, &self.sending().request),
            // If this record is lost, the request is merely resent with the same values.
            Stage::RecordAnswered => {
                entry(sent().answered(), None, Some(WriteWait::None), has_copies)
            }
            Stage::Report => Step::Report,
            Stage::RecordCovered => entry(RecordContent::covered(), None, None, true),
            Stage::RecordHeld => {
                let Awaited { request, is_promoted, needs_copy, .. } = self.awaited();
                // A slow or failing disk must not block the promoted source's data.
                let wait =
                    if *is_promoted { WriteWait::WhileFast } else { WriteWait::UntilWritten };
                entry(RecordContent::held(request, &[]), Some(request), Some(wait), *needs_copy)
            }
            Stage::Pace(request) => Step::Pace(request),
            Stage::Answer(result) => Step::Answer(result),
        }
    }

    /// Takes the result of a [`Step::Record`]. An error says that the record is not on disk.
    pub fn on_recorded(&mut self, result: Result<Copied, Refusal>, now: impl Fn() -> Millis) {
        self.stage = match (self.stage, result) {
            (Stage::RecordSent, _) if self.may_send(result.unwrap_or_default(), now) => Stage::Send,
            (Stage::RecordSent, _) => {
                return self.on_attempt(Attempt::UNSENT, Some(Refusal::NoLeader));
            }
            (Stage::RecordAnswered, _) => Stage::Report,
            (_, Err(refusal)) if !self.awaited().is_promoted => Stage::Answer(Err(refusal)),
            _ => self.awaited().stage_after_record(),
        };
    }

    /// Takes the result of a [`Step::Send`], or ends an earlier step with an attempt that has not
    /// left this node. `refusal` is our own response in place of the endpoints'.
    pub fn on_attempt(&mut self, attempt: Attempt, refusal: Option<Refusal>) {
        let sending = self.sending.as_mut().expect("only samples to send have an attempt");
        let is_final = matches!(attempt.answer, Answer::Stored | Answer::Rejected);
        self.stage = match self.stage {
            Stage::Send if is_final && sending.recorded.is_some() => Stage::RecordAnswered,
            _ => Stage::Report,
        };
        self.is_acknowledged = !matches!(attempt.answer, Answer::Failed { .. });
        (sending.attempt, sending.refusal) = (attempt, refusal);
    }

    /// Tells the group's ledger what has become of the samples that it has given out.
    pub fn report(&mut self, ledger: &mut LedgerDriver, at: Moment) {
        let Sending { outgoing, attempt, refusal, .. } =
            self.sending.take().expect("only samples to send have an attempt");
        ledger.on_attempt(outgoing, &attempt, at);
        self.stage = match (&self.awaited, refusal) {
            (_, Some(refusal)) => Stage::Answer(Err(refusal)),
            // A held request is recorded only now: the next process would retry it for good, although
            // its sender has got a 5xx and may have been mended since.
            (Some(awaited), None) if self.is_acknowledged => awaited.first_stage(self.journal),
            (_, None) => Stage::Answer(Ok(())),
        };
    }

    pub fn on_paced(&mut self) {
        self.stage = Stage::Answer(Ok(()));
    }

    /// Returns whether the ledger holds samples of the source's request for a later decision.
    pub fn is_held(&self) -> bool {
        self.awaited.as_ref().is_some_and(|it| it.is_held)
    }

    /// Returns false if the attempt has failed, so that the source will retry.
    pub fn is_acknowledged(&self) -> bool {
        self.is_acknowledged
    }

    /// Returns whether a request may leave now that it is journaled.
    fn may_send(&self, copied: Copied, now: impl Fn() -> Millis) -> bool {
        // Check the lead again only after a long wait. After a short one the request counts as in
        // flight, and a leader that is giving up its group still completes requests in flight.
        let has_waited_long = copied.waited.is_some_and(|it| it.times(2) >= COPIES_DEADLINE);
        (!has_waited_long || self.seat.may_send(&now)) && self.may_send_without_copy(copied, now)
    }

    /// Returns whether a request may be sent although the next leader may not know about it.
    ///
    /// A partitioned leader still has a few seconds of its lease left. Without copies of what it sends
    /// in that time, the next leader would store another replica's samples for the same rounds. A
    /// renewed lease proves that there is no partition.
    fn may_send_without_copy(&self, copied: Copied, now: impl Fn() -> Millis) -> bool {
        let unanswered = copied.unanswered_since.zip(self.seat.lease_ends());
        let is_renewed = unanswered.is_none_or(|(since, end)| end >= since.after(LEASE));
        let has_copy = copied.waited.is_some();
        is_renewed
            && (has_copy || self.journal.copies.is_none() || self.seat.is_lead_certain(now()))
    }

    fn sending(&self) -> &Sending {
        self.sending.as_ref().expect("the request has these stages only with samples to send")
    }

    fn awaited(&self) -> &Awaited {
        self.awaited.as_ref().expect("only a source's request has the stages after the report")
    }
}

impl Push {
    /// Keeps the series of a promoted source's request for its record, since the ledger takes the
    /// reading. A fill's record keeps its labels, for the stale markers of series that only it has had.
    pub fn pack(&mut self, reading: &Reading, aliases: &[Alias], seed: u64, journal: JournalMode) {
        let is_wanted = journal.has_hold_dir
            && self.seat.view().is_promoted(self.source.id)
            && (journal.copies == Some(ClusterMode::Mirror) || !has_single_source(&self.seat));
        self.series = is_wanted.then(|| PackedSeries::of(reading, aliases, seed)).flatten();
    }
}

impl JournalMode {
    fn is_enabled(self) -> bool {
        self.has_hold_dir || self.copies.is_some()
    }
}

impl Entry<'_> {
    /// Builds the record, under the seat that the source has by now. `head` is the request's in the
    /// common form.
    pub fn record<'r>(
        &'r self,
        groups: &GroupRegistry,
        head: &'r [u8],
        time: UnixMillis,
    ) -> Record<'r> {
        let is_own = |seat: &Arc<GroupState>| self.source.is_in_seat(seat.id);
        let moved_to = match is_own(self.seat) {
            true => None,
            false => groups.seats_of(&groups.first_seat(self.seat)).into_iter().find(is_own),
        };
        let content = self.content.with_bytes(head, self.content.body);
        let record =
            build_record(moved_to.as_ref().unwrap_or(self.seat), self.source, content, time);
        Record { series: self.series.cloned(), ..record }
    }

    /// Returns whether the next step waits for the disk and for the copy. Only a request is worth that.
    pub fn is_awaited(&self) -> bool {
        self.request.is_some()
    }
}

impl Sending {
    fn new(request: WriteRequest, outgoing: Outgoing, is_recorded: bool) -> Sending {
        let recorded = is_recorded.then(|| RecordContent::sent(&request, &[]).with_bytes(&[], &[]));
        Sending {
            outgoing,
            request,
            recorded,
            series: None,
            attempt: Attempt::UNSENT,
            refusal: None,
        }
    }

    fn first_stage(&self) -> Stage {
        if self.recorded.is_some() { Stage::RecordSent } else { Stage::Send }
    }
}

impl Awaited {
    fn first_stage(&self, journal: JournalMode) -> Stage {
        if self.is_held && journal.is_enabled() {
            Stage::RecordHeld
        } else {
            self.stage_after_record()
        }
    }

    fn stage_after_record(&self) -> Stage {
        self.paced.map_or(Stage::Answer(Ok(())), Stage::Pace)
    }
}
