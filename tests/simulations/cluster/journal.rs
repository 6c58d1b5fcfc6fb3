//! The journal of a node: records for its next process, and copies for the next leader.
//! The files are the program's own, on a simulated disk.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use highlander::base::time::{Millis, UnixMillis};
use highlander::cluster::io::cluster_sync::ClusterMode;
use highlander::election::group_state::GroupState;
use highlander::election::source_state::SourceState;
use highlander::journal::io::hold_dir::HoldDir;
use highlander::journal::io::recovery::{self, HoldDirSettings};
use highlander::journal::io::transfer;
use highlander::journal::outbox::{BatchError, Outboxes};
use highlander::journal::record::{COPY_SALT, Record, RecordContent, RecordKind, Records};
use highlander::ledger::io::context::Moment;
use highlander::ledger::io::driver::inherited::Inherited;
use highlander::ledger::io::driver::inherited::RecordOrigin;
use highlander::ledger::io::registry::LedgerHandle;
use highlander::proxy::commit::{Entry, JournalMode};
use highlander::proxy::inheriting::{InheritedBatch, inherit_at_startup};
use highlander::wire::http::reply::Refusal;
use highlander::wire::remote_write::write_request::WriteRequest;

use crate::cluster::endpoint::read;
use crate::cluster::group::Group;
use crate::cluster::mutation::Mutation;
use crate::cluster::node::{Node, Out};
use crate::cluster::plan::Plan;
use crate::cluster::record::News;
use crate::cluster::world::At;
use crate::queue::disk::SimDisk;

/// For each minute of faults. Small enough that a run begins several files, and deletes some.
const HOLD_DIR_BYTES: u64 = 2 << 20;

type Seated<'s> = (&'s Arc<GroupState>, &'s Arc<SourceState>);

/// A batch of copies: the core that sends it, its receiver, and its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CopyId {
    core: usize,
    pub to: SocketAddr,
    number: u64,
    pub is_transfer: bool,
}

/// The `--hold-dir` of a machine, and all that the world has seen written there.
pub struct Folder {
    disk: SimDisk,
    written: Vec<(Group, News)>,
}

pub struct Journal {
    pub folder: Option<Folder>,
    bytes_max: u64,
    dir: Option<HoldDir<SimDisk>>,
    copies: Option<ClusterMode>,
    /// One for each core.
    pub outboxes: Vec<Outboxes>,
    /// The batches of copies that are under way.
    batches: BTreeSet<CopyId>,
    /// The job that waits for each record, by the record's number.
    waiters: BTreeMap<u64, u64>,
    transfers: BTreeMap<CopyId, Arc<LedgerHandle>>,
}

impl Folder {
    pub fn new(seed: u64) -> Folder {
        Folder { disk: SimDisk::sound(seed), written: Vec::new() }
    }
}

impl Journal {
    pub fn new(plan: &Plan) -> Journal {
        let (dir, batches, waiters, transfers) = Default::default();
        let outboxes = (0..plan.cores).map(|_| Outboxes::default()).collect();
        let copies = plan.has_copies.then_some(plan.mode);
        let bytes_max = HOLD_DIR_BYTES * plan.calm.div_ceil(60_000);
        Journal { folder: None, bytes_max, dir, copies, outboxes, batches, waiters, transfers }
    }

    pub fn mode(&self) -> JournalMode {
        JournalMode { has_hold_dir: self.dir.is_some(), copies: self.copies }
    }

    pub fn on_tick_100ms(&mut self, now: Millis) {
        self.outboxes.iter_mut().for_each(|it| it.forget_idle(now));
        self.dir.iter_mut().for_each(|dir| dir.on_tick_100ms().expect("the disk works"));
    }
}

impl Node {
    /// Journals an entry of a job. Returns whether the job has to wait for its copy.
    pub fn record(&mut self, entry: &Entry<'_>, core: usize, job: u64) -> bool {
        let head = entry.request.map_or(&[][..], WriteRequest::head);
        let mut record = entry.record(&self.groups, head, self.unix_now());
        if entry.disk.is_some() {
            self.append(&mut record, entry.seat);
        }
        let (Some(to), number, now) = (entry.copy_to, self.number(), self.now()) else {
            return false;
        };
        let Some(queued) = self.journal.outboxes[core].push(to, &record, number, now) else {
            return false;
        };
        if queued.begins_sending {
            self.send_copies(core, to);
        }
        let waits = entry.is_awaited() && queued.is_worth_waiting;
        self.journal.waiters.extend(waits.then_some((number, job)));
        waits
    }

    fn send_copies(&mut self, core: usize, to: SocketAddr) {
        let now = self.now();
        if let Some(bytes) = self.journal.outboxes[core].next_batch(to, now) {
            let id = CopyId { core, to, number: self.number(), is_transfer: false };
            self.journal.batches.insert(id);
            self.outs.push(Out::Copies(id, bytes));
        }
    }

    /// Sends the next batch of a group's transfer, if one is due.
    pub fn transfer(&mut self, shared: &Arc<LedgerHandle>) {
        let at = self.moment();
        let Some(mut batch) = shared.ledger.lock_blocking().poll_transfer(at) else {
            return;
        };
        batch.table.take_if(|_| self.mutation == Mutation::DropTable);
        batch.requests.retain(|_| self.mutation != Mutation::DropTransferred);
        let bytes = transfer::encode(
            (&batch, &mut self.body_reader),
            (&self.groups, &shared.group),
            |it| Some(it.head().into()),
            at.unix_now,
        );
        let id = CopyId { core: 0, to: batch.to, number: self.number(), is_transfer: true };
        self.journal.transfers.insert(id, shared.clone());
        self.outs.push(Out::Copies(id, bytes));
    }

    /// The other node has taken a batch, or has failed to.
    pub fn on_copied(&mut self, id: CopyId, result: Result<(), BatchError>) {
        if let Some(shared) = self.journal.transfers.remove(&id) {
            shared
                .ledger
                .lock_blocking()
                .on_transferred(result.map_err(|why| why.to_string()), self.now());
            return self.transfer(&shared);
        }
        if !self.journal.batches.remove(&id) {
            return;
        }
        let now = self.now();
        let numbers = self.journal.outboxes[id.core].on_sent(id.to, &result, now);
        self.send_copies(id.core, id.to);
        for number in numbers {
            if let Some(job) = self.journal.waiters.remove(&number) {
                self.on_job_copied(job);
            }
        }
    }

    pub fn on_copies(&mut self, from: At, id: CopyId, bytes: &[u8]) {
        let (at, mut read, mut kept) = (self.moment(), Vec::new(), Vec::new());
        for record in Records::of(bytes, COPY_SALT) {
            match (self.mutation, record.content.kind) {
                (Mutation::DropCopies, _)
                | (Mutation::DropHeld, RecordKind::Held)
                | (Mutation::DropAnswered, RecordKind::Answered) => {}
                _ => record.put_copy(&mut read),
            }
        }
        let labels = Arc::default();
        let mut batch = InheritedBatch::new(&self.ledgers, &read, &labels);
        let mut take_all = || {
            while let Some((shared, next)) = batch.read_next(&mut self.body_reader, at)? {
                let taken = batch.take_in(next, &mut shared.ledger.lock_blocking(), at)?;
                kept.extend(taken.map(|(record, seat)| {
                    let mut bytes = Vec::new();
                    record.put_copy(&mut bytes);
                    (bytes, record.series, seat)
                }));
            }
            Ok::<(), Refusal>(())
        };
        let taken = take_all();
        for (bytes, series, seat) in &kept {
            for record in Records::of(bytes, COPY_SALT) {
                self.append(&mut Record { series: series.clone(), ..record }, seat);
            }
        }
        let news = Records::of(bytes, COPY_SALT).filter_map(|it| news_of(&it));
        for (group, news) in news.filter(|_| taken.is_ok()) {
            self.outs.push(Out::Learned(group, news));
        }
        let result = taken.map_err(|refusal| BatchError::Failed(refusal.status().1.into()));
        self.outs.push(Out::Copied(from, id, result));
    }

    /// Takes in the journal of the earlier processes on this machine.
    pub fn recover(&mut self, folder: Folder) {
        let settings = HoldDirSettings {
            bytes_max: self.journal.bytes_max,
            memory_bytes_max: usize::MAX,
            replica_labels: Arc::default(),
        };
        let clock = self.clock();
        let opened = recovery::open(folder.disk.clone(), &settings, &self.groups, clock);
        let opened = opened.expect("the disk works");
        assert!(opened.warnings.is_empty(), "{:?}", opened.warnings);
        self.outs.extend(folder.written.iter().map(|(group, it)| Out::Learned(*group, it.clone())));
        (self.journal.folder, self.journal.dir) = (Some(folder), Some(opened.dir));
        if self.mutation != Mutation::IgnoreJournal {
            for (seat, source, inherited, time) in opened.records {
                self.inherit_at_startup((&seat, &source), inherited, time);
            }
        }
    }

    fn inherit_at_startup(&mut self, seated: Seated<'_>, inherited: Inherited, time: UnixMillis) {
        match (self.mutation, &inherited) {
            (Mutation::DropHeld, Inherited::Held(_))
            | (Mutation::DropAnswered, Inherited::Answered(_)) => {}
            _ => {
                let at = Moment { unix_now: time, ..self.moment() };
                inherit_at_startup(
                    &self.ledgers,
                    &mut self.body_reader,
                    seated,
                    inherited,
                    RecordOrigin::HoldDir,
                    at,
                );
            }
        }
    }

    fn append(&mut self, record: &mut Record<'_>, seat: &Arc<GroupState>) {
        self.pass_nanosecond();
        let Journal { folder: Some(folder), dir: Some(dir), .. } = &mut self.journal else {
            return;
        };
        folder.written.extend(news_of(record));
        let mut batch = [(record.clone(), &self.groups.first_seat(seat))];
        dir.append_all(&mut batch).remove(0).expect("there is room");
        record.sequence = batch[0].0.sequence;
    }
}

fn news_of(record: &Record<'_>) -> Option<(Group, News)> {
    let RecordContent { kind, protocol, body, .. } = record.content;
    let news = match kind {
        RecordKind::Held | RecordKind::HeldWithLabels | RecordKind::Sent => {
            News::Inherited(read(protocol, body))
        }
        RecordKind::Answered | RecordKind::Stored | RecordKind::Source | RecordKind::Table => {
            return None;
        }
    };
    Some((Group::of(&record.source.group), news))
}
