//! Writes the records of a [commit](super::commit) to the [journal](crate::journal), and exchanges records
//! with other nodes.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use crate::base::limits::{
    COPIES_DEADLINE, HOLD_WRITE_DEADLINE, LEDGER_TRANSFERS_MAX, TRANSFER_BATCH_TIMEOUT,
};
use crate::base::time::Millis;
use crate::cluster::relay_token::RelayToken;
use crate::election::group_state::GroupState;
use crate::journal::io::transfer;
use crate::journal::io::writer::{FaultReport, QueuedRecord, WriteTicket, WriteWait};
use crate::journal::outbox::BatchError;
use crate::journal::record::{Record, RecordKind};
use crate::ledger::io::driver::LedgerDriver;
use crate::ledger::io::registry::LedgerHandle;
use crate::proxy::commit::{Copied, Entry};
use crate::proxy::core::Core;
use crate::proxy::inheriting::InheritedBatch;
use crate::runtime::deadlines::{BusyOrIdleWait, DeadlineSlot};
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

/// Writes an entry to `--hold-dir` and copies it to the next leader, and waits for both if it says so.
pub async fn record(core: &Rc<Core>, entry: Entry<'_>) -> Result<Copied, Refusal> {
    // The block drops the record before the next `await`. Otherwise it would enlarge the future of
    // every request.
    let (written, copied) = {
        let head = entry.request.map(|it| core.config().common_head(it));
        let head = head.transpose().map_err(Refusal::Head)?.unwrap_or_default();
        let record = entry.record(&core.groups, &head, core.clock.unix_now());
        let written = entry.disk.map(|it| append(core, &record, entry.request, entry.seat, it));
        (written.unwrap_or_default(), entry.copy_to.and_then(|to| copy(core, to, &record)))
    };
    if !entry.is_awaited() {
        return Ok(Copied::default());
    }
    written.wait(core).await?;
    let mut waited = None;
    if let Some(copied) = copied {
        let began = core.now();
        copied.received().await;
        waited = Some(core.now().since(began));
    }
    Ok(Copied { waited, unanswered_since: core.journal.outboxes.borrow().unanswered_since() })
}

/// Applies another node's records. Returns the last request's write, which completes after all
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
            match record.content.kind {
                // The leader does not wait for its own record of an answer either.
                RecordKind::Answered => _ = append(core, &record, None, &seat, WriteWait::None),
                _ => written = append(core, &record, None, &seat, WriteWait::WhileFast),
            }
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
            let result = send_batch(&core, batch.to, bytes, TRANSFER_BATCH_TIMEOUT).await;
            if let Err(why) = &result {
                let text = format!("the node at {} has not taken held requests: {why}", batch.to);
                report_error(&core, &core.handle.copies_error, text);
            }
            let mut ledger = core.lock(&shared.ledger).await;
            ledger.on_transferred(result.map_err(|why| why.to_string()), core.now());
            next = ledger.poll_transfer(core.moment());
        }
        core.journal.transfers.update(|count| count - 1);
    });
}

pub fn on_tick_100ms(core: &Core) {
    core.journal.outboxes.borrow_mut().forget_idle(core.now());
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

/// Queues a journal record for another node. Returns a handle if the caller should wait for its
/// receipt, or for the failure of sending.
fn copy<'c>(
    core: &'c Rc<Core>,
    to: SocketAddr,
    record: &Record<'_>,
) -> Option<PendingReply<'c, ()>> {
    let pending = core.journal.copied.open();
    let Some(queued) =
        core.journal.outboxes.borrow_mut().push(to, record, pending.number, core.now())
    else {
        core.handle.counters.add(Counter::CopiesUnsent, 1);
        return None;
    };
    if queued.begins_sending {
        core.turns.spawn(send_copies(core.clone(), to));
    }
    queued.is_worth_waiting.then_some(pending)
}

/// Sends batches of copies until the outbox is empty. This runs as its own task, so that no request
/// has to wait for the copies of others.
async fn send_copies(core: Rc<Core>, to: SocketAddr) {
    let next_batch = || core.journal.outboxes.borrow_mut().next_batch(to, core.now());
    while let Some(bytes) = next_batch() {
        let result = send_batch(&core, to, bytes, COPIES_DEADLINE).await;
        let numbers = core.journal.outboxes.borrow_mut().on_sent(to, &result, core.now());
        let counter = if result.is_ok() { Counter::CopiesSent } else { Counter::CopiesUnsent };
        core.handle.counters.add(counter, numbers.len() as u64);
        if let Err(why) = result {
            let text = format!(
                "the node at {to} gets no copies of requests, so buffered samples would be lost with this node: {why}"
            );
            report_error(&core, &core.handle.copies_error, text);
        }
        numbers.into_iter().for_each(|number| _ = core.journal.copied.deliver(number, ()));
    }
}

/// Sends a batch of records to another node.
async fn send_batch(
    core: &Core,
    to: SocketAddr,
    bytes: Vec<u8>,
    timeout: Millis,
) -> Result<(), BatchError> {
    let (whole, slot, due) =
        (core.deadlines.slot(), core.deadlines.slot(), core.now().after(timeout));
    let posted = whole.within(due, BusyOrIdleWait::Busy, post(core, &slot, to, bytes)).await;
    posted.map_err(|_| BatchError::TimedOut)?.map_err(BatchError::Failed)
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
