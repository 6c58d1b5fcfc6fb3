//! Requests from a node to the endpoint, as `proxy::fan_out` and `proxy::replay` send them.

use std::sync::Arc;

use highlander::base::limits::COPIES_DEADLINE;
use highlander::base::time::Millis;
use highlander::cluster::io::cluster_sync::ClusterMode;
use highlander::election::group_state::GroupState;
use highlander::journal::io::summaries::has_single_source;
use highlander::journal::record::RecordContent;
use highlander::ledger::group_ledger::Answer;
use highlander::ledger::io::driver::Outgoing;
use highlander::ledger::io::registry::LedgerHandle;
use highlander::wire::remote_write::write_request::WriteRequest;

use crate::cluster::endpoint::read;
use crate::cluster::group::Group;
use crate::cluster::journal::Waiter;
use crate::cluster::mutation::Mutation;
use crate::cluster::network::UNANSWERED;
use crate::cluster::node::{Node, Out};
use crate::outcome::{attempt_of, outcome_of};

pub struct Job {
    /// The request whose source waits for the answer.
    received: Option<u64>,
    seat: Arc<GroupState>,
    core: usize,
    request: WriteRequest,
    /// `None`: the request is forwarded unread.
    outgoing: Option<Outgoing>,
    is_recorded: bool,
    began: Millis,
}

impl Job {
    pub fn unread(id: u64, seat: &Arc<GroupState>, core: usize, request: WriteRequest) -> Job {
        let (received, seat, began) = (Some(id), seat.clone(), Millis(0));
        Job { received, seat, core, request, outgoing: None, is_recorded: false, began }
    }
}

impl Node {
    pub fn send_forwarded(
        &mut self,
        id: u64,
        core: usize,
        seat: &Arc<GroupState>,
        outgoing: Outgoing,
        is_held: bool,
    ) {
        let is_recorded =
            is_held || self.journal.copies == Some(ClusterMode::Mirror) || !has_single_source(seat);
        let job = self.job_of(seat, core, outgoing);
        self.send(Job { received: Some(id), is_recorded, ..job });
    }

    /// Sends the samples that have waited in a ledger.
    pub fn send_due(&mut self, shared: &LedgerHandle) {
        loop {
            let outgoing = shared.ledger.lock_blocking().poll_outgoing(self.moment());
            let outgoing = match outgoing {
                Some(outgoing) => outgoing,
                None if shared.ledger.lock_blocking().has_due(self.now()) => continue,
                None => return,
            };
            let seat = self.seat_of(&shared.group, &outgoing.source);
            let job = self.job_of(&seat, shared.home_core(self.cores), outgoing);
            self.send(job);
        }
    }

    fn job_of(&mut self, seat: &Arc<GroupState>, core: usize, outgoing: Outgoing) -> Job {
        let written = self.body_reader.write(&outgoing.request, None, &outgoing.content);
        Job {
            received: None,
            seat: seat.clone(),
            core,
            request: written.expect("it was read"),
            outgoing: Some(outgoing),
            is_recorded: true,
            began: self.now(),
        }
    }

    pub fn send(&mut self, job: Job) {
        let (number, Job { request, .. }) = (self.number(), &job);
        let group = Group::of(&job.seat.name);
        self.outs.push(Out::Chosen(group, number, read(request.protocol(), request.body())));
        if job.outgoing.as_ref().is_some_and(Outgoing::is_late_fill) {
            self.outs.push(Out::LateFill(group, number));
        }
        let content = RecordContent::sent(request, request.head());
        if !self.record_job(&job, content, Some(Waiter::Job(number))) {
            self.outs.push(Out::Job(group, number, 0));
        }
        self.requests.jobs.insert(number, job);
    }

    /// Returns whether the waiter has to wait for a copy.
    fn record_job(
        &mut self,
        job: &Job,
        content: RecordContent<'_>,
        waiter: Option<Waiter>,
    ) -> bool {
        let outgoing = job.outgoing.as_ref().filter(|_| job.is_recorded);
        outgoing.is_some_and(|it| self.record(job.core, (&job.seat, &it.source), content, waiter))
    }

    /// The other node has the copy of a request, or has failed.
    pub fn on_job_copied(&mut self, number: u64) {
        let Job { seat, began, .. } = &self.requests.jobs[&number];
        let waited = self.now().since(*began);
        let is_late = waited.times(2) >= COPIES_DEADLINE && !seat.may_send(|| self.now());
        match is_late && self.mutation != Mutation::SendLate {
            true => self.on_returned(number, UNANSWERED),
            false => self.outs.push(Out::Job(Group::of(&seat.name), number, waited.0)),
        }
    }

    /// Handles the endpoint's answer, or its absence.
    pub fn on_returned(&mut self, number: u64, answer: Answer) {
        let Some(job) = self.requests.jobs.remove(&number) else { return };
        let scraped_at = job.outgoing.as_ref().and_then(|it| it.scraped_at);
        let attempt = attempt_of(outcome_of(answer), scraped_at, self.unix_now());
        let answer = attempt.answer;
        let status = match answer {
            Answer::Stored => 204,
            Answer::Rejected => 400,
            Answer::Throttled { .. } => 429,
            Answer::Denied | Answer::Failed { .. } => 503,
        };
        if status < 429 {
            self.record_job(&job, RecordContent::sent(&job.request, &[]).answered(), None);
        }
        let shared = self.ledgers.of(&job.seat);
        if let Some(outgoing) = job.outgoing {
            shared.ledger.lock_blocking().on_attempt(outgoing, &attempt, self.moment());
        }
        let Some(id) = job.received else { return self.send_due(&shared) };
        self.on_status(id, status);
    }
}
