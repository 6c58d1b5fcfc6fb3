//! Carries out the steps of the program's [`Commit`], with the network and the disk of the world.

use std::sync::Arc;

use highlander::base::time::Millis;
use highlander::ledger::group_ledger::Answer;
use highlander::ledger::io::registry::LedgerHandle;
use highlander::ledger::state::pacing::PACED_MAX;
use highlander::proxy::commit::{Commit, Copied, Step};
use highlander::wire::remote_write::write_request::WriteRequest;

use crate::cluster::endpoint::read;
use crate::cluster::group::Group;
use crate::cluster::mutation::Mutation;
use crate::cluster::node::{Node, Out};
use crate::outcome::{attempt_of, outcome_of};

/// A commit that is under way. That of a source's request has the request's number.
pub struct Job {
    commit: Commit,
    ledger: Arc<LedgerHandle>,
    core: usize,
    /// The start of the current step.
    since: Millis,
    /// The response, if the endpoint has no part in it or has given it.
    status: u16,
}

impl Node {
    /// Sends the samples that have waited in a ledger.
    pub fn send_due(&mut self, shared: &Arc<LedgerHandle>) {
        loop {
            let outgoing = shared.ledger.lock_blocking().poll_outgoing(self.moment());
            let outgoing = match outgoing {
                Some(outgoing) => outgoing,
                None if shared.ledger.lock_blocking().has_due(self.now()) => continue,
                None => return,
            };
            let (number, group) = (self.number(), Group::of(&shared.group.name));
            let written = self.body_reader.write(&outgoing.request, None, &outgoing.content);
            let request = written.expect("it was read");
            self.on_chosen(group, number, &request);
            self.outs.extend(outgoing.is_late_fill().then_some(Out::LateFill(group, number)));
            let commit =
                Commit::of_held(shared.group.clone(), outgoing, request, self.journal.mode());
            self.begin(number, commit, shared.clone(), shared.home_core(self.cores));
        }
    }

    pub fn on_chosen(&mut self, group: Group, number: u64, request: &WriteRequest) {
        self.outs.push(Out::Chosen(group, number, read(request.protocol(), request.body())));
    }

    pub fn begin(&mut self, number: u64, commit: Commit, ledger: Arc<LedgerHandle>, core: usize) {
        self.advance(number, Job { commit, ledger, core, since: self.now(), status: 204 });
    }

    /// Takes a job's steps until one has to wait.
    fn advance(&mut self, number: u64, mut job: Job) {
        let (now, group) = (self.now(), Group::of(&job.ledger.group.name));
        let waited = now.since(std::mem::replace(&mut job.since, now));
        loop {
            match job.commit.step() {
                Step::Record(entry) if self.record(&entry, job.core, number) => break,
                Step::Record(_) => self.on_recorded(&mut job, None),
                Step::Send(..) => break self.outs.push(Out::Job(group, number, waited.0)),
                Step::Report => {
                    job.commit.report(&mut job.ledger.ledger.lock_blocking(), self.moment());
                    if job.commit.is_held() && job.commit.is_acknowledged() {
                        self.on_held(number);
                    }
                }
                Step::Pace(request) if job.ledger.ledger.lock_blocking().is_held(request) => break,
                Step::Pace(_) => job.commit.on_paced(),
                Step::Answer(result) if self.requests.received.contains_key(&number) => {
                    return self.finish(number, result.map(|()| job.status));
                }
                Step::Answer(_) => return self.send_due(&job.ledger),
            }
        }
        self.requests.jobs.insert(number, job);
    }

    fn on_recorded(&self, job: &mut Job, waited: Option<Millis>) {
        let unanswered_since = self.journal.outboxes[job.core].unanswered_since();
        let copied = match self.mutation {
            Mutation::SendLate => Copied { waited: waited.and(Some(Millis(0))), unanswered_since },
            Mutation::SendWithoutCopy => {
                Copied { waited: waited.or(Some(Millis(0))), unanswered_since: None }
            }
            _ => Copied { waited, unanswered_since },
        };
        job.commit.on_recorded(Ok(copied), || self.now());
    }

    /// The other node has the copy of a job's record, or has failed.
    pub fn on_job_copied(&mut self, number: u64) {
        let mut job = self.requests.jobs.remove(&number).expect("it has waited");
        let waited = self.now().since(job.since);
        self.on_recorded(&mut job, Some(waited));
        self.advance(number, job);
    }

    /// Handles the endpoint's answer, or its absence. Only the first of them counts.
    pub fn on_returned(&mut self, number: u64, answer: Answer) {
        let Some(job) = self.requests.jobs.get(&number) else {
            // The request was forwarded unread.
            return self.finish(number, Ok(status_of(answer)));
        };
        let Step::Send(outgoing, _) = job.commit.step() else { return };
        let attempt = attempt_of(outcome_of(answer), outgoing.scraped_at, self.unix_now());
        let mut job = self.requests.jobs.remove(&number).expect("it was just found");
        job.status = status_of(attempt.answer);
        job.commit.on_attempt(attempt, None);
        self.advance(number, job);
    }

    /// Ends the wait of each paced request that is sent, or has waited long enough.
    pub fn answer_paced(&mut self) {
        let now = self.now();
        let is_over = |job: &Job| match job.commit.step() {
            Step::Pace(request) => {
                now.since(job.since) >= PACED_MAX
                    || !job.ledger.ledger.lock_blocking().is_held(request)
            }
            _ => false,
        };
        for (number, mut job) in
            Vec::from_iter(self.requests.jobs.extract_if(.., |_, job| is_over(job)))
        {
            job.commit.on_paced();
            self.advance(number, job);
        }
    }
}

fn status_of(answer: Answer) -> u16 {
    match answer {
        Answer::Stored => 204,
        Answer::Rejected => 400,
        Answer::Throttled { .. } => 429,
        Answer::Denied | Answer::Failed { .. } => 503,
    }
}
