//! Transfers state that only this ledger has to another node.
//!
//! Copies reach the next leader only while it runs, so a node that has just restarted lacks the
//! table and the requests that were held earlier. A transfer sends them from the ledger itself, in
//! batches.
//!
//! | from | to | when | contents |
//! |---|---|---|---|
//! | the leader | its successor | on a planned stop, or at an operator's request | the table and all held requests |
//! | the leader | a new next leader | requests from before its copies began stay held, as in an outage | the same |
//! | a follower | the leader | it was the leader, has restarted, or finds a new leader | the requests that the leader may lack |
//! | a mirror | the leader | it stops, the leader does not hear a source, or has started after the samples were scraped | the requests that it has acknowledged |
//!
//! The sender keeps everything, and the receiver discards duplicates. So a transfer can safely fail
//! or be repeated. A follower resumes a failed one, for up to a hold window.
//!
//! # Limits
//!
//! * A transfer carries no scrape history. The receiver therefore fills the next round or two
//!   series by series, and not scrape by scrape.
//! * If a follower can't reach a new leader for a `--hold-window`, the held samples that only this
//!   follower has are dropped.
//! * If the storage does not answer within 5 s before a transfer, those samples are sent again.
//! * A backfill or a follower's held samples can be dropped if they are older than the stored ones.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

use super::inherited::{Inherited, RecordOrigin};
use super::{HeldBody, LedgerDriver, OtherHolder, Transfer, Transfers};
use crate::base::limits::{
    COPIES_BATCH_BYTES, COPIES_FAILURE_BACKOFF, LEDGER_TRANSFER_TIMEOUT, SENDER_LAG_MAX,
    TRANSFER_BATCH_TIMEOUT,
};
use crate::base::time::{Millis, UnixMillis};
use crate::election::group_state::LeadTransfer;
use crate::election::group_view::Peer;
use crate::election::mirror_state::MirrorReach;
use crate::election::source::SourceId;
use crate::election::source_state::SourceState;
use crate::incidents::assumptions::Ground;
use crate::ledger::group_ledger::transfer::Unsettled;
use crate::ledger::io::body_reader::{BodyReader, OutgoingContent};
use crate::ledger::io::context::Moment;
use crate::ledger::rule::{LedgerRole, TrackedSince};
use crate::ledger::state::held::Custody;
use crate::ledger::state::sources::Slot;
use crate::wire::remote_write::samples::Reading;
use crate::wire::remote_write::write_request::WriteRequest;

/// One request to another node. Its result must be passed to [`LedgerDriver::on_transferred`].
#[derive(Debug)]
#[must_use]
pub struct TransferBatch {
    pub to: SocketAddr,
    /// The sources, each with the slot that identifies it in the table. Never empty.
    pub sources: Vec<(Arc<SourceState>, Option<Slot>)>,
    pub table: Option<Vec<u8>>,
    pub requests: Vec<TransferredRequest>,
}

/// A held request that is being transferred to another node.
#[derive(Debug)]
pub struct TransferredRequest {
    pub source: Arc<SourceState>,
    /// The request's arrival time. The receiver compares it with an earlier leader's low mark, to
    /// discard samples that this leader has already dealt with.
    pub recorded: UnixMillis,
    request: WriteRequest,
    /// `None`: the request is sent unchanged.
    content: Option<OutgoingContent>,
    /// The endpoints may have stored its samples.
    is_in_doubt: bool,
}

/// Error: this node is itself handing the group over, and would lose anything it received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransferInProgress;

impl TransferredRequest {
    /// Encodes the request as a record for the other node. Returns `None` only if a body that has
    /// been read can't be read again.
    pub fn write(&self, reader: &mut BodyReader) -> Option<Inherited> {
        let request = match &self.content {
            Some(content) => reader.write(&self.request, None, content).ok()?,
            None => self.request.clone(),
        };
        Some(if self.is_in_doubt { Inherited::Sent(request) } else { Inherited::Held(request) })
    }
}

impl Transfers {
    fn is_paused(&self, leader: Peer, now: Millis) -> bool {
        self.failed.is_some_and(|(to, at)| to == leader && now.since(at) < COPIES_FAILURE_BACKOFF)
    }

    /// Takes the time from which a transferred series table is complete. Returns `None` if the
    /// transfer is too old: the leader has then kept running, and the table is out of date.
    pub(super) fn take_tracked_since(&mut self, now: Millis) -> Option<TrackedSince> {
        self.tracked_since
            .take()
            .filter(|(_, came)| now.since(*came) < LEDGER_TRANSFER_TIMEOUT)
            .map(|it| it.0)
    }
}

impl LedgerDriver {
    /// Starts the shutdown, during which a mirror transfers its held requests to the leader.
    pub fn on_draining(&mut self) {
        self.on_input();
        self.transfers.is_draining = true;
    }

    /// Returns whether the leader may lack a held request, unless the last transfer to it failed.
    pub fn has_untransferred(&self) -> bool {
        let has_failed = |leader: &Peer| self.transfers.failed.is_some_and(|it| it.0 == *leader);
        let leader = self.group.other_leader().filter(|it| !has_failed(it));
        leader.is_some_and(|leader| self.may_lack_any(leader))
    }

    fn may_lack_any(&self, leader: Peer) -> bool {
        !self.transfers.before_leader.is_empty()
            || self.bodies.values().any(|it| self.needs_transfer_to(leader, it))
    }

    /// Returns a copy for the leader if a mirror's request was scraped before that process started. Its
    /// predecessor may have acknowledged the request, and died with it. The ledger's own copy is not
    /// enough: the leader may have stored later samples, which cover it.
    pub(super) fn if_before_leader(
        &self,
        body: &mut HeldBody,
        scraped: UnixMillis,
    ) -> Option<HeldBody> {
        let leader = self.group.other_leader().filter(|it| scraped.0 < it.generation as i64)?;
        body.also_at = OtherHolder::Node(leader);
        Some(HeldBody { recorded: scraped, ..body.clone() })
    }

    /// Drops a mirror's backlog that can't be sent to the leader, so that its sources are not refused.
    fn give_up_before_leader(&mut self) {
        let arrivals = Vec::from_iter(self.transfers.before_leader.drain(..).map(|it| it.recorded));
        self.report_assumed(Ground::Untransferred, &arrivals);
    }

    fn needs_transfer_to(&self, leader: Peer, body: &HeldBody) -> bool {
        match body.also_at {
            OtherHolder::Nobody => true,
            OtherHolder::Mirror { .. } => {
                self.transfers.is_draining
                    || body.arrived < leader.known_since
                    || body.source.mirror.reach() >= MirrorReach::OnlyHere
            }
            OtherHolder::Node(node) => node != leader,
        }
    }

    /// Returns when [`LedgerDriver::poll_transfer`] may next have something to do.
    pub(super) fn next_transfer(&self, now: Millis) -> Millis {
        let Transfers { current, before_leader, copies_to, .. } = &self.transfers;
        let is_unheard = |it: &SourceState| it.mirror.reach() == MirrorReach::OnlyHere;
        let is_lacked = |leader| {
            self.may_lack_any(leader) || self.ranking.sources.iter().any(|(_, it)| is_unheard(it))
        };
        let is_busy = current.is_some()
            || !before_leader.is_empty()
            || self.group.lead_transfer().is_some()
            || copies_to.map(|it| it.0) != self.copied_to()
            || self.group.other_leader().is_some_and(is_lacked);
        let catch_up = copies_to.and_then(|(_, since)| since).map(|it| it.after(SENDER_LAG_MAX));
        if is_busy { now } else { catch_up.unwrap_or(Millis::NEVER) }
    }

    /// Returns the next batch for another node. Only the group's home core calls this.
    pub fn poll_transfer(&mut self, at: Moment) -> Option<TransferBatch> {
        if self.transfers.is_sending {
            return None;
        }
        let (lead, leader) = (self.group.lead_transfer().clone(), self.group.other_leader());
        let next = self.follow_next_leader(at.now);
        let is_wanted = |it: &Transfer| match (&it.lead, &lead) {
            (Some(own), Some(wanted)) => Arc::ptr_eq(own, wanted),
            (None, None) if it.is_catch_up => Some(it.to) == next,
            (None, None) => Some(it.to) == leader,
            (Some(_), None) | (None, Some(_)) => false,
        };
        let mut transfer = match (self.transfers.current.take().filter(is_wanted), lead) {
            (Some(current), None) if self.transfers.is_paused(current.to, at.now) => {
                self.transfers.current = Some(current);
                self.give_up_before_leader();
                return None;
            }
            (Some(current), _) => current,
            (None, Some(lead)) => self.begin_lead_transfer(lead, at.now)?,
            (None, None) if next.is_some() => self.begin_catch_up(at.now)?,
            (None, None) => self.begin_transfer_to(leader?, at.now)?,
        };
        self.assert_due("a transfer");
        let batch = self.next_batch(&mut transfer, at);
        match batch {
            Some(_) => (self.transfers.current, self.transfers.is_sending) = (Some(transfer), true),
            None => self.end_transfer(transfer),
        }
        batch
    }

    /// Starts transferring the series table and all held requests to the next leader.
    fn begin_lead_transfer(&mut self, lead: Arc<LeadTransfer>, now: Millis) -> Option<Transfer> {
        lead.result.get().is_none().then_some(())?;
        // Wait for responses first, or the next leader would resend the unanswered requests.
        let waited = now.since(*self.transfers.awaits_responses_since.get_or_insert(now));
        (self.unanswered == 0 || waited >= TRANSFER_BATCH_TIMEOUT).then_some(())?;
        self.transfers.awaits_responses_since = None;
        let requests = self.bodies.keys().copied().collect();
        Some(Transfer { lead: Some(lead.clone()), requests, ..self.build_whole_transfer(lead.to) })
    }

    /// Returns the process that gets this leader's copies. A mirror has the requests from their
    /// sources.
    fn copied_to(&self) -> Option<Peer> {
        let is_copying =
            || self.ledger.role() == LedgerRole::Leads && !self.context.settings.load().is_mirror;
        self.group.next_process().filter(|_| is_copying())
    }

    /// Returns the process that gets this leader's copies, and notes when that changes.
    fn follow_next_leader(&mut self, now: Millis) -> Option<Peer> {
        let next = self.copied_to();
        if self.transfers.copies_to.map(|it| it.0) != next {
            self.transfers.copies_to = next.map(|it| (it, Some(now)));
        }
        next
    }

    /// Starts a transfer to the next leader, unless the requests that it lacks have been settled in their usual time.
    fn begin_catch_up(&mut self, now: Millis) -> Option<Transfer> {
        let (to, since) = self.transfers.copies_to.as_mut()?;
        let (to, since) = (*to, since.take_if(|it| now.since(*it) >= SENDER_LAG_MAX)?);
        self.assert_due("the next leader's catch-up");
        self.bodies
            .values()
            .any(|it| it.arrived <= since)
            .then(|| Transfer { is_catch_up: true, ..self.build_whole_transfer(to) })
    }

    fn build_whole_transfer(&self, to: Peer) -> Transfer {
        let known = self.ranking.sources.iter().map(|(_, source)| source.clone()).collect();
        // An unacknowledged request is left to its sender. But a sender has a queue for each mirror,
        // and an earlier process of the next leader may have acknowledged it.
        let is_mirror = self.context.settings.load().is_mirror;
        let due = self.ledger.unsettled(|_, custody| is_mirror || custody == Custody::Ledger);
        let mut transfer = self.build_transfer(to, due, known);
        transfer.unsent.extend(self.unread.iter().map(|body| (body.clone(), None)));
        let table = (!transfer.sources.is_empty()).then(|| self.ledger.begin_export());
        Transfer { table, ..transfer }
    }

    /// Starts the transfer to a new leader before its first report of stored samples is applied.
    /// Otherwise the older samples that it lacks would be discarded here as covered.
    pub(super) fn before_stored_elsewhere(&mut self, now: Millis) {
        if let Some(leader) = self.group.other_leader()
            && self.transfers.current.is_none()
            && self.transfers.heard_from.replace(leader) != Some(leader)
        {
            self.transfers.current = self.begin_transfer_to(leader, now);
        }
    }

    /// On a follower, starts transferring the held requests that the leader may lack.
    fn begin_transfer_to(&mut self, leader: Peer, now: Millis) -> Option<Transfer> {
        if self.ledger.role() != LedgerRole::Follows || self.transfers.is_paused(leader, now) {
            self.give_up_before_leader();
            return None;
        }
        // Read this before the bodies: the cluster thread may flag another source meanwhile.
        let sources = self.ranking.sources.iter().map(|(_, source)| source);
        let unheard: Vec<_> =
            sources.filter(|it| it.mirror.reach() == MirrorReach::OnlyHere).collect();
        if !self.may_lack_any(leader) {
            unheard.into_iter().for_each(|source| source.mirror.on_transferred());
            return None;
        }
        self.drop_standbys_doubles();
        let is_due = |request| {
            self.bodies.get(&request).is_some_and(|it| self.needs_transfer_to(leader, it))
        };
        // Samples that were sent without a final response would be resent by the leader, whatever
        // it has stored since. So transfer them as ordinary held samples.
        let as_held = |it: Unsettled| Unsettled { has_waiting: true, in_doubt: Vec::new(), ..it };
        let due = self.ledger.unsettled(|it, custody| custody == Custody::Ledger && is_due(it));
        let due = due.into_iter().map(as_held).collect();
        // The leader lacks nothing of a request that was never acknowledged.
        let requests = self.bodies.keys().copied().filter(|it| is_due(*it)).collect();
        let early = std::mem::take(&mut self.transfers.before_leader);
        let mut sources = Vec::from_iter(early.iter().map(|it| it.source.clone()));
        sources.sort_unstable_by_key(|it| it.id);
        sources.dedup_by_key(|it| it.id);
        let mut transfer = self.build_transfer(leader, due, sources);
        transfer.unsent.extend(early.into_iter().map(|body| (body, None)));
        Some(Transfer { requests, ..transfer })
    }

    fn build_transfer(
        &self,
        to: Peer,
        all: Vec<Unsettled>,
        mut sources: Vec<Arc<SourceState>>,
    ) -> Transfer {
        let (requests, mut unsent) = (Vec::new(), VecDeque::new());
        for Unsettled { request, has_waiting, in_doubt } in all {
            let Some(body) = self.bodies.get(&request) else { continue };
            if !sources.iter().any(|it| it.id == body.source.id) {
                sources.push(body.source.clone());
            }
            unsent.extend(has_waiting.then(|| (body.clone(), None)));
            unsent.extend((!in_doubt.is_empty()).then(|| (body.clone(), Some(in_doubt))));
        }
        let with_slot = |source: Arc<SourceState>| (source.clone(), self.ledger.slot_of(source.id));
        let sources = sources.into_iter().map(with_slot).collect();
        Transfer {
            to,
            lead: None,
            is_catch_up: false,
            sources,
            table: None,
            unsent,
            in_batch: 0,
            failing_since: None,
            requests,
        }
    }

    /// Builds the next request of a transfer. The table goes first, so that the receiver holds only
    /// samples that are not stored.
    fn next_batch(&self, transfer: &mut Transfer, at: Moment) -> Option<TransferBatch> {
        let (to, sources) = (transfer.to.listen, transfer.sources.clone());
        if let Some(export) = &mut transfer.table {
            let (chunk, is_last) = self.ledger.export(export, self.hash_probe(), at.now);
            transfer.table.take_if(|_| is_last);
            return Some(TransferBatch { to, sources, table: Some(chunk), requests: Vec::new() });
        }
        let (mut requests, mut bytes) = (Vec::new(), 0);
        while bytes < COPIES_BATCH_BYTES
            && let Some((body, in_doubt)) = transfer.unsent.get(requests.len()).cloned()
        {
            let recorded = body.recorded_for_leader().unwrap_or(at.unix_now);
            let markers =
                || body.markers.as_deref().cloned().map(OutgoingContent::GeneratedStaleMarkers);
            let content = in_doubt.as_ref().map(|places| body.content(places)).or_else(markers);
            let (HeldBody { source, request, .. }, is_in_doubt) = (body, in_doubt.is_some());
            bytes += request.bytes_allocated();
            requests.push(TransferredRequest { source, recorded, request, content, is_in_doubt });
        }
        transfer.in_batch = requests.len();
        (!requests.is_empty()).then_some(TransferBatch { to, sources, table: None, requests })
    }

    fn end_transfer(&mut self, transfer: Transfer) {
        for request in transfer.requests {
            self.bodies.entry(request).and_modify(|it| it.also_at = OtherHolder::Node(transfer.to));
        }
        transfer.lead.iter().for_each(|lead| _ = lead.result.set(Ok(())));
        self.transfers.failed = None;
    }

    /// Records the result of sending the last batch to the other node.
    pub fn on_transferred(&mut self, result: Result<(), String>, now: Millis) {
        self.on_input();
        self.transfers.is_sending = false;
        let Some(mut transfer) = self.transfers.current.take() else { return };
        match (result, &transfer.lead) {
            (Ok(()), _) => drop(transfer.unsent.drain(..transfer.in_batch)),
            (Err(why), Some(lead)) => return drop(lead.result.set(Err(why))),
            // The next attempt begins anew, after the same wait.
            (Err(_), None) if transfer.is_catch_up => {
                self.transfers.copies_to = None;
                return;
            }
            // A new transfer would lack what the leader's later samples and low mark have covered
            // meanwhile, so this one is resumed. It keeps its bodies in memory for a window at most.
            (Err(_), None) => {
                self.transfers.failed = Some((transfer.to, now));
                let since = *transfer.failing_since.get_or_insert(now);
                if now.since(since) > self.ledger.settings.hold_window {
                    let arrivals =
                        Vec::from_iter(transfer.unsent.iter().map(|(it, _)| it.recorded));
                    return self.report_assumed(Ground::Untransferred, &arrivals);
                }
            }
        }
        self.transfers.current = Some(transfer);
    }

    /// Imports a chunk of the leader's table. `sources` maps the slots used in it.
    pub fn on_table(
        &mut self,
        chunk: &[u8],
        sources: &[(Slot, SourceId)],
        at: Moment,
    ) -> Result<(), TransferInProgress> {
        self.on_input();
        if self.context.groups.is_leaving() || self.group.lead_transfer().is_some() {
            return Err(TransferInProgress);
        }
        self.follow_election(None, at);
        self.ledger.set_present(self.clocks.present(at.now, at.unix_now));
        let tracked_since = self.ledger.import(chunk, sources, self.hash_probe(), at.now);
        self.transfers.tracked_since = tracked_since.map(|tracked_since| (tracked_since, at.now));
        self.transfers.last_table_chunk_at = Some(at.now);
        self.release();
        Ok(())
    }

    /// Imports a request from another node's transfer. See [`LedgerDriver::on_inherited`].
    pub fn on_transferred_request(
        &mut self,
        source: &Arc<SourceState>,
        (inherited, recorded): (&Inherited, UnixMillis),
        reading: Option<Reading>,
        at: Moment,
    ) -> Result<(), TransferInProgress> {
        self.on_input();
        if self.group.lead_transfer().is_some() {
            return Err(TransferInProgress);
        }
        // The election first: a change of ranks on a leader would count as a failover.
        if self.ledger.role() == LedgerRole::Follows {
            self.follow_election(Some(source), at);
        }
        self.follow_lead(at);
        let is_copied =
            |it: &HeldBody| inherited.request().is_some_and(|new| new.body() == it.request.body());
        let (leads, before) = (self.ledger.role() == LedgerRole::Leads, self.ledger.last_request());
        // A leader expects duplicates of everything it inherits; a follower only of transfers.
        if let Some(reading) = reading.as_ref().filter(|_| !leads) {
            self.add_to_ranking(source, at);
            self.ledger.expect_duplicates(source.id, &reading.samples);
        }
        match inherited {
            // The group has had a single source for a whole hold window, and no longer parses its
            // requests. The transferred samples come too late.
            _ if leads && self.parses_bodies_since.is_none() => {
                self.report_assumed(Ground::Untransferred, &[recorded])
            }
            Inherited::Sent(request) if leads => {
                let held = Inherited::Held(request.clone());
                self.take_inherited(source, (&held, RecordOrigin::OtherNode), reading, at);
            }
            _ if reading.is_none() && self.unread.iter().any(is_copied) => {}
            _ => self.take_inherited(source, (inherited, RecordOrigin::OtherNode), reading, at),
        }
        let (id, tracked_since) =
            (self.ledger.last_request(), self.group.marks.inherited_tracked_since.time());
        if let Some(body) = self.bodies.get_mut(&id).filter(|_| id != before) {
            self.ledger.on_acknowledged_elsewhere(id);
            body.recorded = body.recorded.min(recorded);
            if body.recorded < tracked_since {
                self.ledger.on_settled_elsewhere(tracked_since, |request| request == id);
                self.release();
            }
        }
        Ok(())
    }

    /// Hashes a fixed series. The result differs between nodes with different cluster keys or hash
    /// functions. Nodes of earlier releases compare all 128 bits.
    fn hash_probe(&self) -> u128 {
        self.context.hasher.sum(&[(b"__name__", b"up"), (b"job", &[b'j'; 100])])
    }
}
