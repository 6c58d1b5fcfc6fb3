//! Ticks the ledgers whose home is this core, runs their jobs, and sends their held samples.
//!
//! The sources of held samples already have their 2xx, so retrying is our job: the ledger has a
//! request retried until every endpoint has given a final response.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::base::limits::REPLAY_DENIED_MAX;
use crate::base::time::Millis;
use crate::election::group_state::GroupState;
use crate::election::source::GroupId;
use crate::incidents::loss_list::{Loss, LossCause};
use crate::ledger::attempt::Attempt;
use crate::ledger::group_ledger::{Answer, DenialTimeout};
use crate::ledger::io::driver::{LedgerDriver, Outgoing};
use crate::ledger::io::registry::{LedgerAgenda, LedgerHandle};
use crate::proxy::commit::{Commit, Step};
use crate::proxy::core::{Core, LedgerTask, ReaderPlace};
use crate::proxy::fan_out::is_denial_an_outage;
use crate::proxy::journaling;
use crate::proxy::queueing::Appender;
use crate::proxy::recipients::{Recipients, Sent};
use crate::runtime::metrics::Counter;
use crate::runtime::planted_panic::panic_if_planted;
use crate::upstream::endpoint::{Ending, Endpoint, Recipient, WaitingPlace};
use crate::upstream::outcome::{LimitKind, Outcome};
use crate::upstream::redelivery::{FailedAttempt, Redelivery, UndeliverableReason};
use crate::wire::http::reply::Refusal;
use crate::wire::remote_write::write_request::WriteRequest;

/// Ticks this core's ledgers that are due, and all of them during a shutdown. A locked ledger is
/// ticked once it is free.
pub fn on_tick_100ms(core: &Rc<Core>, agenda: &mut LedgerAgenda) {
    let (agenda, now) =
        (agenda.updated(&core.ledgers, |it| is_ledger_home_core(core, it)), core.now());
    let visit = |shared: &mut Arc<LedgerHandle>| {
        if let Some(mut ledger) = shared.ledger.try_lock() {
            if !core.draining.get()
                && let Some(due) = ledger.pass_if_idle(now)
            {
                return due;
            }
            tick(core, shared, &mut ledger);
            return ledger.rest(core.now());
        }
        if !is_running(core, shared, LedgerTask::Tick) {
            start(core, shared, LedgerTask::Tick, async |core, shared| {
                tick(core, shared, &mut *core.lock(&shared.ledger).await);
            });
        }
        now
    };
    match core.draining.get() {
        true => agenda.visit_all(now, visit),
        false => agenda.visit_due(now, visit),
    }
}

/// Advances one ledger's time, then starts sending due samples, running jobs and any transfer.
fn tick(core: &Rc<Core>, shared: &Arc<LedgerHandle>, ledger: &mut LedgerDriver) {
    // If the journal is on disk, the next process continues to hold the samples.
    if core.draining.get() && !journaling::is_held_on_disk(core) {
        ledger.on_stopping();
    }
    if core.draining.get() {
        ledger.on_draining();
    }
    ledger.on_tick(&core.handle.counters, core.moment());
    send_due(core, shared, ledger);
    run_jobs(core, shared, ledger);
    if core.config().relay.is_some() {
        journaling::transfer(core, shared, ledger);
    }
}

/// Returns whether a stopping core has sent everything that would be lost when the process exits.
pub fn is_done(core: &Core) -> bool {
    // Acquire: a core that still serves connections may add requests to these ledgers.
    let are_drained = core.drained_cores.load(Ordering::Acquire) == core.cores;
    let (is_on_disk, is_alone) = (journaling::is_held_on_disk(core), core.config().relay.is_none());
    let is_sent = |shared: &Arc<LedgerHandle>| {
        let ledger = shared.ledger.try_lock().filter(|_| are_drained);
        ledger.is_some_and(|it| (is_on_disk || !it.has_unsent()) && !it.has_untransferred())
    };
    let own = core.ledgers.all();
    core.replays.get() == 0
        && core.ledger_tasks.borrow().is_empty()
        && (is_on_disk && is_alone
            || own.values().filter(|it| is_ledger_home_core(core, it)).all(is_sent))
}

/// Returns whether this core is the one that ticks the ledger and sends its held samples.
fn is_ledger_home_core(core: &Core, ledger: &LedgerHandle) -> bool {
    ledger.home_core(core.cores) == core.handle.index
}

fn is_running(core: &Core, shared: &LedgerHandle, task: LedgerTask) -> bool {
    core.ledger_tasks.borrow().contains(&(shared.group.id, task))
}

/// Spawns `work` for a ledger, and marks the `task` as running until it ends.
fn start(
    core: &Rc<Core>,
    shared: &Arc<LedgerHandle>,
    task: LedgerTask,
    work: impl AsyncFnOnce(&Rc<Core>, &Arc<LedgerHandle>) + 'static,
) {
    core.ledger_tasks.borrow_mut().insert((shared.group.id, task));
    let (turns, core, shared) = (&core.turns, core.clone(), shared.clone());
    turns.spawn(async move {
        work(&core, &shared).await;
        core.ledger_tasks.borrow_mut().remove(&(shared.group.id, task));
    });
}

/// Runs the ledger's [jobs](crate::ledger::io::jobs), and yields to the event loop before each.
fn run_jobs(core: &Rc<Core>, shared: &Arc<LedgerHandle>, ledger: &mut LedgerDriver) {
    let is_free = !is_running(core, shared, LedgerTask::Jobs);
    let mut next @ Some(_) = is_free.then(|| ledger.poll_job(core.now())).flatten() else { return };
    start(core, shared, LedgerTask::Jobs, async move |core, shared| {
        while let Some(job) = next.take() {
            core.deadlines.take_turn().await;
            let place = ReaderPlace::of(job.request.body());
            let done = core.with_reader(place, |reader| job.run(reader)).await;
            let mut ledger = core.lock(&shared.ledger).await;
            ledger.on_job_done(done, &core.handle.counters, core.now());
            next = ledger.poll_job(core.now());
        }
    });
}

/// Sends the held samples that are due. Yields to the event loop after each request, so that a
/// backlog does not delay other groups.
fn send_due(core: &Rc<Core>, shared: &Arc<LedgerHandle>, ledger: &mut LedgerDriver) {
    if is_running(core, shared, LedgerTask::Sending) || !send_next(core, shared, ledger) {
        return;
    }
    start(core, shared, LedgerTask::Sending, async |core, shared| {
        core.deadlines.take_turn().await;
        while send_next(core, shared, &mut *core.lock(&shared.ledger).await) {
            core.deadlines.take_turn().await;
        }
    });
}

/// Starts sending the next due request, if there is one. Returns whether more may be due.
fn send_next(core: &Rc<Core>, shared: &Arc<LedgerHandle>, ledger: &mut LedgerDriver) -> bool {
    let Some(outgoing) = ledger.poll_outgoing(core.moment()) else {
        return ledger.has_due(core.now());
    };
    core.replays.set(core.replays.get() + 1);
    let (turns, core, shared) = (&core.turns, core.clone(), shared.clone());
    turns.spawn(async move {
        core.deadlines.take_turn().await;
        let mut commit = attempt_held(&core, &shared.group, outgoing).await;
        core.deadlines.take_turn().await;
        let mut ledger = core.lock(&shared.ledger).await;
        commit.report(&mut ledger, core.moment());
        core.replays.set(core.replays.get() - 1);
        send_due(&core, &shared, &mut ledger);
    });
    true
}

/// Encodes held samples, and takes their commit as far as its report to the ledger.
async fn attempt_held(core: &Rc<Core>, group: &Arc<GroupState>, outgoing: Outgoing) -> Commit {
    panic_if_planted("replay");
    let (held, content) = (outgoing.request.clone(), outgoing.content.clone());
    let place = ReaderPlace::of(held.body());
    let written = core.with_reader(place, move |reader| reader.write(&held, None, &content)).await;
    // This should not fail: the body was decoded on arrival, and we wrote the head ourselves.
    let written = written.ok().and_then(|it| core.config().with_common_head(&it).ok());
    let request = written.clone().unwrap_or_else(|| outgoing.request.clone());
    let mut commit = Commit::of_held(group.clone(), outgoing, request, core.journal.mode());
    if written.is_none() {
        let message = "a buffered request can't be sent, probably because a reload has lowered --max-decoded below its size";
        let loss = Loss::new(LossCause::Dropped, message.into(), core.clock.unix_now());
        let group = Some(group.name.labels());
        core.ledgers.context.losses.add(Loss { group, requests: 1, ..loss });
        commit.on_attempt(Attempt::of([(0, Outcome::Refused(Refusal::BodyMalformed))]), None);
    }
    loop {
        match commit.step() {
            Step::Record(entry) => {
                let recorded = journaling::record(core, entry).await;
                commit.on_recorded(recorded, || core.now());
            }
            Step::Send(outgoing, request) => {
                let attempt = send_held(core, group, outgoing, request).await;
                commit.on_attempt(attempt, None);
            }
            Step::Report | Step::Pace(_) | Step::Answer(_) => return commit,
        }
    }
}

/// Makes one attempt to send a held request to all endpoints.
async fn send_held(
    core: &Core,
    group: &Arc<GroupState>,
    outgoing: &Outgoing,
    request: &WriteRequest,
) -> Attempt {
    // Use the current settings: the request may have been held for a long time.
    let config = core.config();
    let (context, may_send) = (core.send_context(&config), || group.may_send(|| core.now()));
    let denied_max = match outgoing.denial_timeout {
        DenialTimeout::None => Millis(0),
        DenialTimeout::UntilNextPush if has_pushed_since_denial(core, group.id, outgoing) => {
            Millis(0)
        }
        DenialTimeout::UntilNextPush | DenialTimeout::Full => REPLAY_DENIED_MAX,
    };
    let direct = async |id| {
        let slot = core.deadlines.slot();
        let to = Recipient { context: &context, slot: &slot, id, may_send: &may_send };
        send_to_one(core, group, request, outgoing.is_late_fill(), denied_max, to).await
    };
    let recipients = Recipients::of(core, &config, group, request);
    let results = recipients.send(Appender::Replay, direct).await;
    let place = |id| config.endpoints.place(id).unwrap_or_default();
    let mut attempt = Attempt::of(results.iter().map(|(id, it)| (place(*id), it.outcome)));
    if matches!(attempt.answer, Answer::Stored | Answer::Rejected | Answer::Denied) {
        recipients.on_finished();
        let invalid_samples = results.iter().map(|it| it.1.invalid_samples).max();
        core.handle.counters.add(Counter::SamplesRefused, invalid_samples.unwrap_or_default());
    } else {
        recipients.on_unfinished(results.iter().map(|it| (it.0, it.1.outcome)));
        let failed = results.into_iter().filter(|it| !it.1.outcome.is_acknowledged());
        let both =
            |one: Vec<bool>, other| one.into_iter().zip(other).map(|(a, b)| a && b).collect();
        attempt.filtered = failed.map(|it| it.1.filtered).reduce(both).unwrap_or_default();
    }
    attempt
}

/// The result of a held request at one endpoint.
struct Replayed {
    outcome: Outcome,
    /// The number of samples that were removed because their series are invalid.
    invalid_samples: u64,
    /// See [`Attempt::filtered`].
    filtered: Vec<bool>,
    /// The failure is a denial of this source alone.
    is_denied: bool,
}

impl Sent for Replayed {
    fn of(outcome: Outcome) -> Replayed {
        Replayed { outcome, invalid_samples: 0, filtered: Vec::new(), is_denied: false }
    }

    fn outcome(&self) -> Outcome {
        self.outcome
    }

    fn is_outage(&self, _: &WriteRequest) -> bool {
        self.outcome.is_outage() && !self.is_denied
    }
}

/// Returns whether a request's source has pushed again since all endpoints began to deny it. It
/// must be all of them, because a replica can only fill a round that no endpoint has accepted.
fn has_pushed_since_denial(core: &Core, group: GroupId, outgoing: &Outgoing) -> bool {
    let (config, now) = (core.config(), core.now());
    let endpoints = config.direct.iter().chain(config.queued.iter().map(|(id, _)| id));
    let sources = endpoints.map(|id| (*id, outgoing.request.source()));
    let since = core.failed_replays.change(group, now, |it| it.denied_since(sources, now));
    since.is_some_and(|since| outgoing.source.presence().last_heard > since)
}

/// Makes one attempt at one endpoint.
async fn send_to_one(
    core: &Core,
    seat: &Arc<GroupState>,
    request: &WriteRequest,
    is_late_fill: bool,
    denied_max: Millis,
    to: Recipient<'_>,
) -> Replayed {
    let group = seat.id;
    let (key, source) = ((to.id, request.digest()), (to.id, request.source()));
    let unfinished = core.failed_replays.change(group, core.now(), |it| it.unfinished.remove(&key));
    let mut redelivery = unfinished.map_or_else(|| Redelivery::of(request.clone()), |it| it.1);
    redelivery.set_late_fill(is_late_fill);
    let (tried, now) = (redelivery.try_once(to).await, core.now());
    let is_outage =
        |code| to.denies_own_login(request, code) || is_denial_an_outage(core, seat, request, code);
    let is_denied = tried
        .as_ref()
        .is_err_and(|it| it.is_denied() && !it.is_intercepted && !it.code.is_some_and(is_outage));
    let denied_for =
        core.failed_replays.change(group, now, |it| it.record_attempt(source, is_denied, now));
    let losses = match tried {
        Ok(losses) => losses,
        Err(failed) if is_denied && denied_for >= denied_max => {
            redelivery.give_up(&failed.message, to)
        }
        Err(FailedAttempt { outcome, message, retry_after, .. }) => {
            let filtered =
                to.endpoint().relabelling.filtered(request, to.context.decoded_bytes_max);
            // Keep the unsent pieces for the retry, unless this request may never come again: the
            // ledger drops it at a series limit, and retries it without the filtered samples.
            let is_at_limit =
                matches!(outcome, Outcome::Throttled { quota: LimitKind::Series, .. });
            if !is_at_limit && (filtered.is_empty() || redelivery.unsent().count() > 1) {
                core.failed_replays
                    .change(group, now, |it| it.unfinished.insert(key, (now, redelivery)));
            }
            let outcome = match outcome {
                Outcome::Throttled { .. } => {
                    to.on_throttling(request, message.clone());
                    outcome
                }
                Outcome::Refused(_) => outcome,
                // A denial is retried too, until `denied_max`.
                _ => Outcome::Failed { retry_after },
            };
            to.on_failed(request, WaitingPlace::Hold, message, retry_after);
            return Replayed { filtered, is_denied, ..Replayed::of(outcome) };
        }
    };
    let is_answered = losses.is_answered || is_denied;
    to.on_ended(request, if is_answered { Ending::Answered } else { Ending::Unsent });
    let Endpoint { name, history, .. } = to.endpoint();
    if let Some(rejection) =
        losses.rejection.as_ref().filter(|_| history.rejection_log_limit.allows(now))
    {
        core.log.error(&format!("a held request is dropped: endpoint '{name}' {rejection}"));
    }
    let outcome = match losses.rejection {
        _ if is_denied => Outcome::Denied,
        Some(UndeliverableReason::Unsendable(_)) if !losses.is_answered => {
            Outcome::Refused(Refusal::BodyMalformed)
        }
        Some(_) => Outcome::Rejected,
        None if losses.is_answered => Outcome::Stored,
        None => Outcome::NothingSent,
    };
    Replayed { invalid_samples: losses.invalid_samples, ..Replayed::of(outcome) }
}
