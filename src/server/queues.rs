//! Opens the queues of endpoints, starts their senders, and closes them after a reload or at the
//! end.
//!
//! A queue is opened before the cores learn of it, and closed after the last request that may use
//! it.

use std::error::Error;
use std::hash::{BuildHasher as _, RandomState};
use std::path::Path;
use std::sync::{Arc, Weak};

use super::outage_queues::{OutageQueues, leave};
use super::start_error::StartError;
use crate::admin::state::{AdminState, EndpointQueue};
use crate::base::limits::{QUEUE_BYTES_MAX, QUEUE_RETIRE_MAX, TICK_100MS};
use crate::base::text::counted;
use crate::base::time::{Millis, UnixMillis};
use crate::config::Config;
use crate::config::endpoint::EndpointSetting as Setting;
use crate::config::queue::{Delivery, OnRemoved, OutOfOrder, QueueSetting};
use crate::incidents::loss_list::{Loss, LossCause};
use crate::ledger::io::context::LedgerContext;
use crate::proxy::core::{ConfigChange, CoreSettings};
use crate::queue::format::Salt;
use crate::queue::io::handle::{QueueHandle, RunningQueue};
use crate::queue::io::sender::{QueueSenderHandle, SenderSetup};
use crate::queue::io::waker::{SenderWaker, WakeReceiver};
use crate::runtime::clock::Clock;
use crate::runtime::log::Log;
use crate::runtime::metrics::Counters;
use crate::upstream::conn::EndpointId;
use crate::upstream::endpoint::Endpoint;

/// Open queue that takes requests, without a sender yet.
pub struct OpenedQueue {
    endpoint: Arc<Endpoint>,
    setting: QueueSetting,
    is_for_outages: bool,
    /// Whether the endpoint accepts samples out of order.
    out_of_order: OutOfOrder,
    /// The open queue. Its requests have endpoint-independent heads, see
    /// [`Route::common`](crate::wire::http::rewrite::Route::common).
    running: RunningQueue,
    /// Lets the queue wake its sender, once that has started.
    wake_receiver: WakeReceiver,
}

/// Open queue with its sender.
pub struct ActiveQueue {
    pub endpoint: Arc<Endpoint>,
    pub setting: QueueSetting,
    /// The endpoint is direct, and this queue takes its requests only while it is down.
    pub is_for_outages: bool,
    /// Whether the endpoint accepts samples out of order.
    out_of_order: OutOfOrder,
    running: RunningQueue,
    sender: QueueSenderHandle,
}

/// Waits for the last process to close its outage queues, and lists those that this one won't send.
pub fn await_outage_queues(
    outage_queues: &OutageQueues,
    config: &Config,
    clock: Clock,
    context: &LedgerContext,
) {
    let deadline = clock.now().after(config.settings.shutdown_timeout);
    while outage_queues.are_in_use(config) && clock.now() < deadline {
        std::thread::sleep(TICK_100MS.into());
    }
    for dir in outage_queues.reassign(config) {
        let store = QueueSetting::for_outages(dir.clone(), QUEUE_BYTES_MAX)
            .store_settings(OutOfOrder::Refused);
        // A queue that can't be read may have anything.
        let requests = RunningQueue::start(&dir, store, Salt(random_seed()), Arc::new(|| {}))
            .map_or(1, |it| {
                let requests = it.queue.depth().records();
                it.stop();
                requests
            });
        list_left(&dir, (requests, None), context, clock);
    }
}

/// Lists the backlog of an outage queue that no endpoint gets, or deletes the queue if it has none.
fn list_left(
    dir: &Path,
    (requests, oldest): (u64, Option<UnixMillis>),
    context: &LedgerContext,
    clock: Clock,
) {
    if requests == 0 {
        let _ = std::fs::remove_dir_all(dir);
        return;
    }
    let (now, dir) = (clock.unix_now(), dir.display());
    let message = format!(
        "they wait in {dir} for a storage that was down, and whose entry has been changed or removed. To send \
         them, give an entry 'delivery: queued' and that folder as its queue.dir"
    );
    let loss = Loss { requests, ..Loss::new(LossCause::Dropped, message, now) };
    context.losses.add(loss.between(oldest.unwrap_or(now).0, now.0));
}

/// Opens the queues of all endpoints that have one. After an error, none is open.
pub fn open<'e>(
    endpoints: impl Iterator<Item = &'e (Setting, Arc<Endpoint>)>,
    outage_queues: &OutageQueues,
    config: &Config,
    log: &Log,
) -> Result<Vec<OpenedQueue>, StartError> {
    let mut opened: Vec<OpenedQueue> = Vec::new();
    for (setting, endpoint) in endpoints {
        let one = match &setting.delivery {
            Delivery::Queued(queue) => open_one(setting, queue, endpoint).map(Some),
            Delivery::Direct => Ok(open_for_outages(setting, endpoint, outage_queues, config).unwrap_or_else(|why| {
                let name = &setting.name;
                log.warn(&format!("endpoint '{name}' delays the others when it is down, because it has no queue for outages: {why}"));
                None
            })),
        };
        match one {
            Ok(one) => opened.extend(one),
            Err(error) => {
                opened.into_iter().for_each(|one| one.running.stop());
                return Err(error);
            }
        }
    }
    Ok(opened)
}

fn open_for_outages(
    setting: &Setting,
    endpoint: &Arc<Endpoint>,
    outage_queues: &OutageQueues,
    config: &Config,
) -> Result<Option<OpenedQueue>, Box<dyn Error>> {
    let queue = outage_queues.prepare(setting, config)?;
    Ok(queue.map(|it| open_one(setting, &it, endpoint)).transpose()?)
}

fn open_one(
    of_endpoint: &Setting,
    queue: &QueueSetting,
    endpoint: &Arc<Endpoint>,
) -> Result<OpenedQueue, StartError> {
    let (waker, wake_receiver) = SenderWaker::new().map_err(StartError::Thread)?;
    let wake = Arc::new(move || waker.wake_if_wanted());
    let out_of_order = of_endpoint.out_of_order;
    let store = queue.store_settings(out_of_order);
    let running = RunningQueue::start(&queue.dir, store, Salt(random_seed()), wake)
        .map_err(|error| StartError::Queue(queue.dir.clone(), error))?;
    let (endpoint, setting) = (endpoint.clone(), queue.clone());
    let is_for_outages = of_endpoint.delivery == Delivery::Direct;
    Ok(OpenedQueue { endpoint, setting, is_for_outages, out_of_order, running, wake_receiver })
}

/// Returns a number that nobody outside can guess.
fn random_seed() -> u64 {
    RandomState::new().hash_one(0)
}

/// Starts the senders of all queues. After an error, all queues are closed.
pub fn start_senders(
    opened: Vec<OpenedQueue>,
    admin_state: &AdminState,
    config: &Config,
) -> Result<Vec<ActiveQueue>, StartError> {
    let (mut active, mut opened) = (Vec::new(), opened.into_iter());
    while let Some(one) = opened.next() {
        match one.start_sender(admin_state, config) {
            Ok(queue) => active.push(queue),
            Err(error) => {
                opened.for_each(|one| one.running.stop());
                let now = admin_state.clock.now();
                active.into_iter().for_each(|one: ActiveQueue| one.stop(now, &admin_state.log));
                return Err(error);
            }
        }
    }
    Ok(active)
}

impl OpenedQueue {
    pub fn handle(&self) -> (EndpointId, QueueHandle) {
        (self.endpoint.id, self.running.queue.clone())
    }

    fn start_sender(
        self,
        admin_state: &AdminState,
        config: &Config,
    ) -> Result<ActiveQueue, StartError> {
        let OpenedQueue { endpoint, setting, is_for_outages, out_of_order, running, wake_receiver } =
            self;
        let place = admin_state.sender_counters.get(endpoint.id.0);
        // An earlier sender of this endpoint has ended, so the counters have one writer.
        let counters = place.map(|place| {
            place.get_or_init(|| Arc::new(Counters::with_endpoint_count(endpoint.id.0 + 1))).clone()
        });
        let setup = SenderSetup {
            endpoint: endpoint.clone(),
            send: setting.send_settings(out_of_order),
            sources: admin_state.ledgers.context.known_sources.clone(),
            losses: admin_state.ledgers.context.losses.clone(),
            decoded_bytes_max: config.settings.max_decoded,
            seed: random_seed(),
            clock: admin_state.clock,
            log: admin_state.log.clone(),
            counters: counters.unwrap_or_default(),
        };
        match QueueSenderHandle::new(&running, wake_receiver, setup) {
            Ok((sender, unstarted)) => {
                // One core sends from each queue; the queues are spread over the cores.
                let cores = &admin_state.cores;
                cores[endpoint.id.0 % cores.len()].change(ConfigChange::Queue(Box::new(unstarted)));
                Ok(ActiveQueue { endpoint, setting, is_for_outages, out_of_order, running, sender })
            }
            Err(error) => {
                running.stop();
                Err(StartError::Thread(error))
            }
        }
    }
}

impl ActiveQueue {
    pub fn handle(&self) -> (EndpointId, QueueHandle) {
        (self.endpoint.id, self.running.queue.clone())
    }

    /// Applies a reload that keeps the queue.
    pub fn change(&mut self, endpoint: &Arc<Endpoint>, setting: QueueSetting, config: &Config) {
        (self.endpoint, self.setting) = (endpoint.clone(), setting);
        self.sender.change(endpoint.clone(), config.settings.max_decoded);
    }

    /// Returns the queue as the admin listener shows it.
    pub fn status(&self, is_removed: bool) -> EndpointQueue {
        let (endpoint, queue) = (self.endpoint.name.clone(), self.running.queue.clone());
        EndpointQueue { endpoint, queue, is_removed, is_for_outages: self.is_for_outages }
    }

    /// Returns a warning if a removed endpoint's queue is closed before it is empty.
    pub fn leftover_warning(&self) -> Option<String> {
        let records = self.running.queue.depth().records();
        let (name, dir) = (&self.endpoint.name, self.setting.dir.display());
        (records > 0).then(|| {
            format!(
                "{dir} has {} of endpoint '{name}' left, which was removed. To send them, add that endpoint again with this queue.dir",
                counted(records, "request")
            )
        })
    }

    /// Waits until `deadline` for requests in flight, stores what is on its way into the queue, and
    /// closes it. Later appends are refused.
    pub fn stop(self, deadline: Millis, log: &Log) {
        // Stop the sender first, so that the queue still records which requests it has delivered
        // last.
        if let Err(error) = self.sender.stop(deadline) {
            let name = &self.endpoint.name;
            log.error(&format!("queue of endpoint '{name}' has stopped sending: {error}"));
        }
        let queue = self.running.queue.clone();
        self.running.stop();
        if self.is_for_outages && queue.depth().is_empty() {
            // If the folder stays, the next process finds an empty queue in it.
            let _ = std::fs::remove_dir_all(&self.setting.dir);
        }
    }

    /// Closes an outage queue whose endpoint a reload has removed, and lists its backlog.
    pub fn abandon(self, AdminState { clock, log, ledgers, .. }: &AdminState) {
        let (dir, queue) = (self.setting.dir.clone(), self.running.queue.clone());
        self.stop(clock.now(), log);
        let depth = queue.depth();
        if !depth.is_empty() {
            list_left(&leave(&dir), (depth.records(), depth.oldest()), &ledgers.context, *clock);
        }
    }

    /// Returns an error if a reload would put new requests ahead of this outage queue's backlog.
    pub fn fault(&self, before: &Config, now: &Config) -> Option<String> {
        (self.is_for_outages && !self.running.queue.depth().is_empty()).then_some(())?;
        let was = before.endpoints.iter().find(|it| it.name == self.endpoint.name)?;
        let is_new = |it: &Setting| before.endpoints.iter().all(|was| was.name != it.name);
        let change = match now.endpoints.iter().find(|it| it.name == was.name) {
            Some(is) => (is.delivery != Delivery::Direct).then_some("delivery"),
            None => {
                now.endpoints.iter().any(|it| it.url == was.url && is_new(it)).then_some("name")
            }
        };
        Some(format!(
            "endpoint '{}': its {} can't change while requests from its outage wait: reload again when they are sent",
            was.name, change?
        ))
    }
}

/// Queue whose endpoint was removed by a reload.
pub struct RetiringQueue {
    /// `None` while the queue is being closed.
    pub queue: Option<ActiveQueue>,
    pub endpoint: Arc<Endpoint>,
    pub setting: QueueSetting,
    /// Whether the endpoint accepts samples out of order.
    out_of_order: OutOfOrder,
    /// Earlier core settings that name this queue. While a request still uses one of them, it may
    /// append to the queue.
    referenced_by: Vec<Weak<CoreSettings>>,
    /// When the reload removed the endpoint.
    since: Millis,
}

impl RetiringQueue {
    pub fn new(
        queue: ActiveQueue,
        referenced_by: Vec<Weak<CoreSettings>>,
        now: Millis,
    ) -> RetiringQueue {
        let (endpoint, setting) = (queue.endpoint.clone(), queue.setting.clone());
        let out_of_order = queue.out_of_order;
        RetiringQueue {
            queue: Some(queue),
            endpoint,
            setting,
            out_of_order,
            referenced_by,
            since: now,
        }
    }

    /// Returns whether the queue can be closed: no request can still enter it, or the wait for that
    /// has timed out, and with `on_removed: drain` it is empty. A later request is refused, and
    /// retried by its source.
    pub fn is_due(&self, now: Millis) -> bool {
        let Some(queue) = &self.queue else { return false };
        let is_known = self.referenced_by.iter().any(|settings| settings.strong_count() > 0);
        let is_late = now.since(self.since) >= QUEUE_RETIRE_MAX;
        match self.setting.on_removed {
            OnRemoved::Keep => !is_known || is_late,
            OnRemoved::Drain => (!is_known || is_late) && queue.running.queue.depth().is_empty(),
        }
    }

    /// Returns an error if `endpoint` conflicts with this queue while it is still open.
    pub fn fault(&self, endpoint: &Setting) -> Option<String> {
        let (name, own) = (&endpoint.name, &self.endpoint.name);
        let (is_own, dir) = (name == own, &self.setting.dir);
        let fault = |what: &str| Some(format!("endpoint '{name}': {what}"));
        match &endpoint.delivery {
            Delivery::Direct if is_own => fault(
                "its old queue is still being sent, and new requests would overtake it: reload again when that queue is empty",
            ),
            Delivery::Queued(_) if is_own && self.queue.is_none() => {
                fault("its queue is just being closed: reload again in a moment")
            }
            Delivery::Queued(_) if is_own && endpoint.out_of_order != self.out_of_order => {
                fault("out_of_order can't change until its old queue is empty")
            }
            Delivery::Queued(queue) if is_own => {
                let key = super::changes::first_differing_queue_key(&self.setting, queue)?;
                fault(&format!("queue.{key} can't change until its old queue is empty"))
            }
            Delivery::Queued(queue) if queue.dir == *dir => fault(&format!(
                "the queue in {} is that of endpoint '{own}' and is not closed yet: reload again \
                 when it is",
                dir.display()
            )),
            Delivery::Direct | Delivery::Queued(_) => None,
        }
    }
}
