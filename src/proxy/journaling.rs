//! Writes requests to the [journal](crate::journal), and exchanges records with other nodes.
//!
//! A standby's request is acknowledged only once it is in `--hold-dir`. If the write fails or times
//! out, the request is refused and the standby retries. The promoted source's data is sent even if
//! the disk or another node fails, unless this node may be partitioned from the cluster.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use crate::base::limits::{
    COPIES_DEADLINE, HOLD_WRITE_DEADLINE, LEASE, LEDGER_TRANSFERS_MAX, TRANSFER_BATCH_TIMEOUT,
};
use crate::base::time::Millis;
use crate::cluster::io::cluster_sync::ClusterMode;
use crate::cluster::relay_token::RelayToken;
use crate::election::group_state::GroupState;
use crate::election::source_state::SourceState;
use crate::journal::io::summaries::build_record;
use crate::journal::io::transfer;
use crate::journal::io::writer::{FaultReport, QueuedRecord, WriteTicket, WriteWait};
use crate::journal::outbox::{CopyBatch, Outbox};
use crate::journal::record::{Record, RecordContent};
use crate::ledger::group_ledger::Answer;
use crate::ledger::io::driver::{LedgerDriver, Path};
use crate::ledger::io::registry::LedgerHandle;
use crate::proxy::core::Core;
use crate::proxy::inheriting::InheritedBatch;
use crate::runtime::clock::{BusyOrIdleWait, DeadlineSlot};
use crate::runtime::metrics::Counter;
use crate::runtime::pending_replies::PendingReply;
use crate::upstream::endpoint::LastError;
use crate::upstream::exchange::{self, OutgoingRequest};
use crate::wire::http::answer::RequestMethod;
use crate::wire::http::reply::Refusal;
use crate::wire::http::rewrite::copies_head;
use crate::wire::remote_write::write_request::WriteRequest;

/// The connection number reserved for journal copies. No source connection has it.
const COPIES_CONNECTION: u64 = u64::MAX;
/// The reason that is logged when a request to another node times out.
const NO_ANSWER: &str = "it does not answer in time";

/// Completes when the other node has received the copy, or sending has failed.
pub type PendingCopy<'c> = Option<PendingReply<'c, ()>>;

/// A pending write to `--hold-dir`. Empty if there is none.
#[derive(Default)]
#[must_use]
pub struct PendingWrite(Option<(WriteTicket, WriteWait)>);

impl PendingWrite {
    /// Waits as the record's [`WriteWait`] says. Only [`WriteWait::UntilWritten`] can fail.
    pub async fn wait(self, core: &Core) -> Result<(), Refusal> {
        let Some((writer, (ticket, wait))) = core.journal.hold_dir.get().zip(self.0) else {
            return Ok(());
        };
        let (is_needed, due) =
            (wait == WriteWait::UntilWritten, core.now().after(HOLD_WRITE_DEADLINE));
        poll_fn(|context| {
            if ticket.is_written().is_some()
                || !is_needed && writer.is_slow()
                || core.cached_now() >= due
            {
                return Poll::Ready(());
            }
            // The writer wakes the core, and so does the 100 ms tick.
            core.parked.add(context.waker());
            Poll::Pending
        })
        .await;
        if !is_needed || ticket.is_written() == Some(true) {
            return Ok(());
        }
        writer.on_timeout(&ticket);
        report_hold_dir(core);
        Err(Refusal::HoldDirFailed)
    }
}

/// The record to write once the endpoints have given a request its final response.
pub struct PendingAnswerRecord {
    seat: Arc<GroupState>,
    source: Arc<SourceState>,
    content: RecordContent<'static>,
}

/// Journals a held request: starts writing it to `--hold-dir`, and copying it to the next leader.
pub fn on_held<'c>(
    core: &'c Rc<Core>,
    seat: &Arc<GroupState>,
    source: &Arc<SourceState>,
    (request, path): (&WriteRequest, Path),
    wait: WriteWait,
) -> Result<(PendingWrite, PendingCopy<'c>), Refusal> {
    let config = core.config();
    let head = config.common_head(request).map_err(Refusal::Head)?;
    let record =
        build_record(seat, source, RecordContent::held(request, &head), core.clock.unix_now());
    let written = append(core, &record, Some(request), seat, wait);
    Ok((written, if is_only_here(core, path) { copy(core, seat, &record) } else { None }))
}

/// Tells the next leader that a standby is pushing, although nothing of its request is held or sent.
/// Otherwise one that is always behind could die with this node, and nobody would miss it.
pub fn on_covered(core: &Rc<Core>, seat: &GroupState, source: &SourceState, path: Path) {
    if is_only_here(core, path) {
        let record = build_record(seat, source, RecordContent::covered(), core.clock.unix_now());
        copy(core, seat, &record);
    }
}

/// In mirror mode every node gets the request from its source, unless it had to be relayed.
fn is_only_here(core: &Core, path: Path) -> bool {
    core.journal.copies == Some(ClusterMode::Relay) || path == Path::ThroughMirror
}

/// Journals that a request is about to be sent, and waits for the disk (unless it is slow) and for
/// the copy to the next leader. Fails if this node loses the lead meanwhile. `group` may be any
/// seat of the source's group.
pub async fn record_sending(
    core: &Rc<Core>,
    group: &Arc<GroupState>,
    source: &Arc<SourceState>,
    request: &WriteRequest,
) -> Result<Option<PendingAnswerRecord>, Refusal> {
    if !core.journal.is_enabled() {
        return Ok(None);
    }
    let own = || core.groups.seats_of(group).into_iter().find(|seat| source.is_in_seat(seat.id));
    let seat = if source.is_in_seat(group.id) { None } else { own() };
    let seat = seat.unwrap_or_else(|| group.clone());
    // The block drops the record before the next `await`. Otherwise it would enlarge the future of
    // every request.
    let (written, copied, content) = {
        let Ok(head) = core.config().common_head(request) else { return Ok(None) };
        let content = RecordContent::sent(request, &head);
        let record = build_record(&seat, source, content, core.clock.unix_now());
        let written = append(core, &record, Some(request), &seat, WriteWait::WhileFast);
        (written, copy(core, &seat, &record), content.answered())
    };
    written.wait(core).await?;
    let has_copy = copied.is_some();
    if let Some(copied) = copied {
        let began = core.now();
        copied.received().await;
        // Check the lead again only after a long wait. After a short one the request counts as in
        // flight, and a leader that is giving up its group still completes requests in flight.
        let has_waited_long = core.now().since(began).times(2) >= COPIES_DEADLINE;
        if has_waited_long && !group.may_send(|| core.now()) {
            return Err(Refusal::NoLeader);
        }
    }
    if !may_send_without_copy(core, group, has_copy) {
        return Err(Refusal::NoLeader);
    }
    Ok(Some(PendingAnswerRecord { seat, source: source.clone(), content }))
}

/// Returns whether a request may be sent although the next leader may not know about it.
///
/// A partitioned leader still has a few seconds of its lease left. Without copies of what it sends
/// in that time, the next leader would store another replica's samples for the same rounds. A
/// renewed lease proves that there is no partition.
fn may_send_without_copy(core: &Core, group: &GroupState, has_copy: bool) -> bool {
    let unanswered = core.journal.unanswered_since.get().zip(group.lease_ends());
    let is_renewed = unanswered.is_none_or(|(since, end)| end >= since.after(LEASE));
    is_renewed && (has_copy || core.journal.copies.is_none() || group.is_lead_certain(core.now()))
}

/// Journals a final response without waiting for the write. If the record is lost, the request is
/// merely resent with the same values.
pub fn on_answered(core: &Rc<Core>, due: PendingAnswerRecord, answer: Answer) {
    if matches!(answer, Answer::Stored | Answer::Rejected) {
        let record = build_record(&due.seat, &due.source, due.content, core.clock.unix_now());
        let _ = append(core, &record, None, &due.seat, WriteWait::None);
        copy(core, &due.seat, &record);
    }
}

/// Applies another node's records. Returns the last record's write, which completes after all
/// others.
pub async fn on_copies(core: &Core, bytes: &[u8]) -> Result<PendingWrite, Refusal> {
    let (config, mut written) = (core.config(), PendingWrite::default());
    let mut batch =
        InheritedBatch::new(&core.ledgers, bytes, &config.identity_config.replica_labels);
    loop {
        let next = batch.read_next(&mut core.body_scratch.borrow_mut(), core.moment())?;
        let Some((shared, read)) = next else { return Ok(written) };
        let kept = batch.take_in(read, &mut *core.lock(&shared.ledger).await, core.moment())?;
        if let Some((record, seat)) = kept {
            written = append(core, &record, None, &seat, WriteWait::WhileFast);
        }
    }
}

/// Sends a group's [transfer](crate::ledger::io::driver::transfer), if one is due, in a task of its own.
pub fn transfer(core: &Rc<Core>, shared: &Arc<LedgerHandle>, ledger: &mut LedgerDriver) {
    let has_room = core.journal.transfers.get() < LEDGER_TRANSFERS_MAX;
    let Some(first) = has_room.then(|| ledger.poll_transfer(core.moment())).flatten() else {
        return;
    };
    core.journal.transfers.update(|count| count + 1);
    let (turns, core, shared, mut next) = (&core.turns, core.clone(), shared.clone(), Some(first));
    turns.spawn(async move {
        while let Some(batch) = next {
            let (config, of) = (core.config(), (&*core.groups, &shared.group));
            let bytes = transfer::encode(
                (&batch, &mut core.body_scratch.borrow_mut()),
                of,
                |it| config.common_head(it).ok(),
                core.clock.unix_now(),
            );
            let sent = send_batch(&core, batch.to, bytes, TRANSFER_BATCH_TIMEOUT).await;
            let result = sent.unwrap_or_else(|| Err(NO_ANSWER.to_owned()));
            if let Err(why) = &result {
                let text = format!("the node at {} has not taken held requests: {why}", batch.to);
                report_error(&core, &core.handle.copies_error, text);
            }
            let mut ledger = core.lock(&shared.ledger).await;
            ledger.on_transferred(result, core.now());
            next = ledger.poll_transfer(core.moment());
        }
        core.journal.transfers.update(|count| count - 1);
    });
}

pub fn on_tick_100ms(core: &Core) {
    core.journal.outboxes.borrow_mut().retain(|_, outbox| !outbox.is_idle(core.now()));
    report_hold_dir(core);
}

/// Returns whether all acknowledged held requests would survive a restart.
pub fn is_held_on_disk(core: &Core) -> bool {
    core.journal.hold_dir.get().is_some_and(|writer| !writer.may_lose_acknowledged())
}

/// Submits a record to the `--hold-dir` writer. Passing `request` avoids copying its body.
fn append(
    core: &Core,
    record: &Record<'_>,
    request: Option<&WriteRequest>,
    seat: &Arc<GroupState>,
    wait: WriteWait,
) -> PendingWrite {
    PendingWrite(core.journal.hold_dir.get().map(|writer| {
        let (group, waiter) = (core.groups.first_seat(seat), (wait, &core.handle.waker));
        (writer.submit(QueuedRecord::new(record, request, group, waiter)), wait)
    }))
}

/// Queues a journal record for the group's next leader. Returns a handle if the caller should wait
/// for its receipt.
fn copy<'c>(core: &'c Rc<Core>, seat: &GroupState, record: &Record<'_>) -> PendingCopy<'c> {
    let to = core.journal.copies.and_then(|_| seat.next_leader())?;
    let (pending, mut outboxes) = (core.journal.copied.open(), core.journal.outboxes.borrow_mut());
    let outbox = outboxes.entry(to).or_default();
    if !outbox.push(record, pending.number, core.now()) {
        core.handle.counters.add(Counter::CopiesUnsent, 1);
        return None;
    }
    if outbox.begin_sending() {
        core.turns.spawn(send_copies(core.clone(), to));
    }
    outbox.should_wait_for_copy().then_some(pending)
}

/// Sends batches of copies until the outbox is empty. This runs as its own task, so that no request
/// has to wait for the copies of others.
async fn send_copies(core: Rc<Core>, to: SocketAddr) {
    let next_batch =
        || core.journal.outboxes.borrow_mut().get_mut(&to).and_then(Outbox::next_batch);
    while let Some(CopyBatch { bytes, mut numbers }) = next_batch() {
        let began = core.now();
        let sent = send_batch(&core, to, bytes, COPIES_DEADLINE).await;
        if sent.is_none() {
            core.journal.unanswered_since.set(Some(began));
        }
        match sent.unwrap_or_else(|| Err(NO_ANSWER.to_owned())) {
            Ok(()) => {
                core.journal.outboxes.borrow_mut().entry(to).or_default().on_taken();
                core.handle.counters.add(Counter::CopiesSent, numbers.len() as u64);
            }
            Err(why) => {
                let mut outboxes = core.journal.outboxes.borrow_mut();
                numbers.extend(outboxes.entry(to).or_default().on_failed(core.now()));
                core.handle.counters.add(Counter::CopiesUnsent, numbers.len() as u64);
                report_error(
                    &core,
                    &core.handle.copies_error,
                    format!(
                        "the node at {to} gets no copies of requests, so buffered samples would be lost with this node: {why}"
                    ),
                );
            }
        }
        numbers.into_iter().for_each(|number| _ = core.journal.copied.deliver(number, ()));
    }
}

/// Sends a batch of records to another node. Returns `None` on timeout.
async fn send_batch(
    core: &Core,
    to: SocketAddr,
    bytes: Vec<u8>,
    timeout: Millis,
) -> Option<Result<(), String>> {
    let (whole, slot, due) =
        (core.deadlines.slot(), core.deadlines.slot(), core.now().after(timeout));
    whole.within(due, BusyOrIdleWait::Busy, post(core, &slot, to, bytes)).await.ok()
}

/// Sends a batch of journal records to the node at `to` in one HTTP request.
async fn post(
    core: &Core,
    slot: &DeadlineSlot,
    to: SocketAddr,
    bytes: Vec<u8>,
) -> Result<(), String> {
    let token = core.relay_token(&core.journal.token, |node| Some(RelayToken::for_copies(node)));
    let head = Some(Arc::new(copies_head(&token.ok_or("there is no relay token")?, bytes.len())));
    let (range, method) = (0..bytes.len(), RequestMethod::Other);
    let outgoing =
        OutgoingRequest { head, ..OutgoingRequest::whole(Arc::new(bytes), range, method) };
    let config = core.config();
    let context = core.send_context(&config);
    let sent = exchange::relay(&context, slot, (to, COPIES_CONNECTION), outgoing).await;
    let (mut conn, answer) = sent.map_err(|error| format!("it {error}"))?;
    let mut taken = Ok(());
    if answer.status != 204 {
        exchange::await_error_message(&context, slot, &mut conn, &answer).await;
        taken = Err(format!("it {}", exchange::error_message(&conn, &answer)));
    }
    exchange::discard(&context, conn, &answer);
    taken
}

/// Counts and records the `--hold-dir` writer's errors, on whichever core polls first.
fn report_hold_dir(core: &Core) {
    let Some(writer) = core.journal.hold_dir.get() else { return };
    let FaultReport { fault, unwritten } = writer.take_report();
    core.handle.counters.add(Counter::HoldDirUnwritten, unwritten);
    if let Some(fault) = fault {
        report_error(core, &core.handle.hold_dir_error, format!("--hold-dir {fault}"));
    }
}

/// Records an error, from which the admin listener makes an incident.
fn report_error(core: &Core, last_error: &LastError, text: String) {
    last_error.note(core.now(), || text);
}
