//! Writes the [journal](crate::journal) on the way of a request, and takes in the copies of other nodes.
//!
//! A standby whose request can't be written to `--hold-dir` is refused, and keeps it. Nothing else is: the data
//! of the promoted source goes on whatever a disk or another node does, unless this node may be cut off.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use crate::base::limits::{COPIES_DEADLINE, LEASE};
use crate::cluster::io::cluster_sync::ClusterMode;
use crate::cluster::relay_token::RelayToken;
use crate::election::group_state::GroupState;
use crate::election::source_state::SourceState;
use crate::journal::io::hold_dir::HoldDirFault;
use crate::journal::io::summaries::{inherited_of, record_of, take_in};
use crate::journal::outbox::{CopyBatch, Outbox};
use crate::journal::record::{COPY_SALT, Record, RecordContent, Records};
use crate::ledger::group_ledger::Answer;
use crate::ledger::io::body_reader::BodyReader;
use crate::ledger::io::context::Moment;
use crate::ledger::io::request_ledger::inherited::Inherited;
use crate::ledger::io::shared_ledger::Ledgers;
use crate::proxy::core::Core;
use crate::proxy::source_keys;
use crate::runtime::clock::{DeadlineSlot, WaitKind};
use crate::runtime::metrics::Counter;
use crate::runtime::pending_replies::PendingReply;
use crate::upstream::endpoint::LatestTrouble;
use crate::upstream::exchange::{self, OutgoingRequest};
use crate::wire::http::answer::RequestMethod;
use crate::wire::http::reply::Refusal;
use crate::wire::http::rewrite::copies_head;
use crate::wire::remote_write::write_request::WriteRequest;

/// Copies have a connection of their own: no source's has this number.
const COPIES_CONNECTION: u64 = u64::MAX;

/// Ends when the other node has a copy, or has failed.
pub type PendingCopy<'c> = Option<PendingReply<'c, ()>>;

/// The record that is due when the endpoints have answered a request for good.
pub struct DueAnswer {
    seat: Arc<GroupState>,
    source: Arc<SourceState>,
    content: RecordContent<'static>,
}

pub fn on_held<'c>(
    core: &'c Rc<Core>,
    seat: &Arc<GroupState>,
    source: &Arc<SourceState>,
    request: &WriteRequest,
) -> Result<PendingCopy<'c>, Refusal> {
    let config = core.config();
    let head = config.common_head(request).map_err(Refusal::Head)?;
    let mut record =
        record_of(seat, source, RecordContent::held(request, &head), core.clock.unix_now());
    append(core, &mut record, seat).map_err(|_| Refusal::HoldDirFailed)?;
    // In mirror mode each node gets it from its source.
    Ok(if core.journal.copies == Some(ClusterMode::Relay) {
        copy(core, seat, &record)
    } else {
        None
    })
}

/// To be called before a request goes to the endpoints. `seat` is any of the source's group.
pub fn on_sent<'c>(
    core: &'c Rc<Core>,
    seat: &Arc<GroupState>,
    source: &Arc<SourceState>,
    request: &WriteRequest,
) -> Option<(DueAnswer, PendingCopy<'c>)> {
    let own = || core.groups.seats_of(seat).into_iter().find(|seat| source.is_in(seat.id));
    let seat =
        if source.is_in(seat.id) { seat.clone() } else { own().unwrap_or_else(|| seat.clone()) };
    let config = core.config();
    let head = config.common_head(request).ok()?;
    let content = RecordContent::sent(request, &head);
    let pending = write(core, &seat, source, content);
    Some((DueAnswer { seat, source: source.clone(), content: content.answered() }, pending))
}

/// Returns whether a request may go although the next leader may not know of it.
///
/// A leader that is cut off from all nodes has some seconds of its lease left. The next one would store
/// another replica's samples beside those of that time. A renewal of the lease shows that this is no such cut.
pub fn may_go_untold(core: &Core, group: &GroupState, has_copy: bool) -> bool {
    let unanswered = core.journal.unanswered_since.get().zip(group.lease_ends());
    let is_renewed = unanswered.is_none_or(|(since, end)| end >= since.after(LEASE));
    is_renewed && (has_copy || core.journal.copies.is_none() || group.is_lead_certain(core.now()))
}

/// Nobody waits for this copy: without it the request is sent again, with the same values.
pub fn on_answered(core: &Rc<Core>, due: Option<DueAnswer>, answer: Answer) {
    if let Some(due) = due.filter(|_| matches!(answer, Answer::Stored | Answer::Rejected)) {
        write(core, &due.seat, &due.source, due.content);
    }
}

/// Takes in the records of the node that leads.
pub fn on_copies(core: &Core, bytes: &[u8]) -> Result<(), Refusal> {
    let (config, at) = (core.config(), core.moment());
    let has_room = core.ledgers.context.memory.has_room_for_copies();
    let mut records = Records::of(bytes, COPY_SALT);
    for record in &mut records {
        let known = take_in(&core.groups, &record.source, at.unix_now, at.now);
        let (seat, source) = known.map_err(|_| Refusal::TooManySources)?;
        let inherited = inherited_of(&record.content, &config.identity_config.replica_labels);
        // Sent and answered requests cover held ones, and so make room.
        if !has_room && matches!(inherited, Inherited::Held(_)) {
            continue;
        }
        inherit(
            &core.ledgers,
            &mut core.body_scratch.borrow_mut(),
            (&seat, &source),
            inherited,
            at,
        );
        // After all nodes have restarted, this one may be the first to lead. A fault is told there.
        let _ = append(core, &mut Record { time: at.unix_now, ..record }, &seat);
    }
    if !has_room {
        return Err(Refusal::HoldFull);
    }
    if records.rest().is_empty() { Ok(()) } else { Err(Refusal::CopiesUnreadable) }
}

/// Gives a record of an earlier process, or of the node that leads, to its group's ledger.
pub fn inherit(
    ledgers: &Ledgers,
    reader: &mut BodyReader,
    (seat, source): (&Arc<GroupState>, &Arc<SourceState>),
    inherited: Inherited,
    at: Moment,
) {
    let keyed = |request| source_keys::of_inherited(seat, &source.name, request);
    let inherited = match inherited {
        Inherited::Held(request) => Inherited::Held(keyed(request)),
        Inherited::Sent(request) => Inherited::Sent(keyed(request)),
        Inherited::Answered(digest) => Inherited::Answered(digest),
    };
    let ledger = ledgers.of(seat);
    let reading =
        inherited.request().and_then(|it| reader.read(it, None, &ledger.aliases()).ok()?.reading);
    ledger.lock().on_inherited(source, &inherited, reading, at);
}

pub fn on_beat(core: &Core) {
    core.journal.outboxes.borrow_mut().retain(|_, outbox| !outbox.is_idle(core.now()));
    if let Some(Err(fault)) = core.journal.hold_dir.as_ref().map(|dir| dir.borrow_mut().on_beat()) {
        tell_of_hold_dir(core, &fault);
    }
}

fn write<'c>(
    core: &'c Rc<Core>,
    seat: &Arc<GroupState>,
    source: &Arc<SourceState>,
    content: RecordContent<'_>,
) -> PendingCopy<'c> {
    let mut record = record_of(seat, source, content, core.clock.unix_now());
    // A fault is told there.
    let _ = append(core, &mut record, seat);
    copy(core, seat, &record)
}

fn append(
    core: &Core,
    record: &mut Record<'_>,
    seat: &Arc<GroupState>,
) -> Result<(), HoldDirFault> {
    let Some(dir) = &core.journal.hold_dir else { return Ok(()) };
    dir.borrow_mut().append(record, &core.groups.first_seat(seat)).inspect_err(|fault| {
        core.handle.counters.add(Counter::HoldDirUnwritten, 1);
        tell_of_hold_dir(core, fault);
    })
}

fn copy<'c>(core: &'c Rc<Core>, seat: &GroupState, record: &Record<'_>) -> PendingCopy<'c> {
    let to = core.journal.copies.and_then(|_| seat.next_leader())?;
    let (pending, mut outboxes) = (core.journal.copied.open(), core.journal.outboxes.borrow_mut());
    let outbox = outboxes.entry(to).or_default();
    if !outbox.push(record, pending.number, core.now()) {
        core.handle.counters.add(Counter::CopiesUnsent, 1);
        return None;
    }
    if outbox.begin_sending() {
        monoio::spawn(send_copies(core.clone(), to));
    }
    outbox.is_awaited().then_some(pending)
}

/// Sends batches until there are none. A task of its own does it: no request has to stay for those of others.
async fn send_copies(core: Rc<Core>, to: SocketAddr) {
    let (whole, slot) = (core.deadlines.slot(), core.deadlines.slot());
    let next_batch =
        || core.journal.outboxes.borrow_mut().get_mut(&to).and_then(Outbox::next_batch);
    while let Some(CopyBatch { bytes, mut numbers }) = next_batch() {
        let began = core.now();
        let due = began.after(COPIES_DEADLINE);
        let sent = whole.within(due, WaitKind::Busy, send_batch(&core, &slot, to, bytes)).await;
        if sent.is_err() {
            core.journal.unanswered_since.set(Some(began));
        }
        match sent.unwrap_or_else(|_| Err("it does not answer in time".to_owned())) {
            Ok(()) => {
                core.journal.outboxes.borrow_mut().entry(to).or_default().on_taken();
                core.handle.counters.add(Counter::CopiesSent, numbers.len() as u64);
            }
            Err(why) => {
                let mut outboxes = core.journal.outboxes.borrow_mut();
                numbers.extend(outboxes.entry(to).or_default().on_failed(core.now()));
                core.handle.counters.add(Counter::CopiesUnsent, numbers.len() as u64);
                tell(
                    &core,
                    &core.handle.copies_trouble,
                    format!("the node at {to} gets no copies of requests: {why}"),
                );
            }
        }
        numbers.into_iter().for_each(|number| _ = core.journal.copied.deliver(number, ()));
    }
}

async fn send_batch(
    core: &Core,
    slot: &DeadlineSlot,
    to: SocketAddr,
    bytes: Vec<u8>,
) -> Result<(), String> {
    let token = core.relay_token(&core.journal.token, |node| Some(RelayToken::for_copies(node)));
    let head = Some(Arc::new(copies_head(&token.ok_or("there is no relay token")?, bytes.len())));
    let (range, method) = (0..bytes.len(), RequestMethod::Other);
    let outgoing = OutgoingRequest { head, bytes: Arc::new(bytes), range, method };
    let config = core.config();
    let context = core.send_context(&config);
    let sent = exchange::relay(&context, slot, (to, COPIES_CONNECTION), outgoing).await;
    let (mut conn, answer) = sent.map_err(|_| "it can't be reached")?;
    let mut taken = Ok(());
    if answer.status != 204 {
        exchange::await_words(&context, slot, &mut conn, &answer).await;
        taken = Err(format!("it {}", exchange::answer_words(&conn, &answer)));
    }
    exchange::discard(&context, conn, &answer);
    taken
}

fn tell_of_hold_dir(core: &Core, fault: &HoldDirFault) {
    tell(core, &core.handle.hold_dir_trouble, format!("--hold-dir {fault}"));
}

/// Notes a fault for the status, and logs it when it begins.
fn tell(core: &Core, trouble: &LatestTrouble, text: String) {
    if trouble.recent(core.now()).is_none() {
        core.log.warn(&format!("{text} ({})", core.name));
    }
    trouble.note(core.now(), || text);
}
