//! Gives one request to each endpoint: directly, through its queue, or through its outage queue.
//!
//! A sender retries a request until all endpoints have it, so one that is down would hold up the others.
//! If another endpoint is up, the request therefore goes to the failed one's *outage queue*, and so do
//! all later ones until that is empty. A series stays in order, because its next request comes only after
//! this one's answer. While all endpoints are down, the senders keep their data.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::task::Poll;

use crate::base::time::Millis;
use crate::election::group_state::GroupState;
use crate::proxy::core::{ConfigSnapshot, Core};
use crate::proxy::queueing::{Appender, Queueing};
use crate::queue::io::handle::QueueHandle;
use crate::runtime::deadlines::BusyOrIdleWait;
use crate::upstream::conn::EndpointId;
use crate::upstream::endpoint::{Ending, Recipient};
use crate::upstream::outcome::{Outcome, Severity};
use crate::wire::http::meaning::{Kept, WriteStatus};
use crate::wire::http::reply::Refusal;
use crate::wire::remote_write::write_request::WriteRequest;

/// The others wait this long for an endpoint that hangs. It fits into the 20 s that a disturbance may cost.
const HANG_TOLERATED: Millis = Millis(15_000);

/// The result of one request at one endpoint.
pub trait Sent {
    /// Returns a result that has no answer of the endpoint.
    fn of(outcome: Outcome) -> Self;

    fn outcome(&self) -> Outcome;

    /// Returns whether the endpoint is down for this request.
    fn is_outage(&self, request: &WriteRequest) -> bool;
}

/// One request, with a common head, on its way to all endpoints.
pub struct Recipients<'s> {
    core: &'s Core,
    config: &'s ConfigSnapshot,
    request: &'s WriteRequest,
    queueing: Queueing<'s>,
    /// Some endpoint needs no retry of the request, and not because of an outage queue.
    is_any_up: Cell<bool>,
}

type Boxed<'s, T> = Pin<Box<dyn Future<Output = T> + 's>>;

impl<'s> Recipients<'s> {
    pub fn of(
        core: &'s Core,
        config: &'s ConfigSnapshot,
        group: &'s GroupState,
        request: &'s WriteRequest,
    ) -> Recipients<'s> {
        let queueing = Queueing::of(core, config, &group.name, request);
        Recipients { core, config, request, queueing, is_any_up: Cell::new(false) }
    }

    /// Runs `direct` or an append for each endpoint, all concurrently, and waits for their results.
    pub async fn send<T: Sent>(
        &self,
        appender: Appender,
        direct: impl AsyncFn(EndpointId) -> T,
    ) -> Vec<(EndpointId, T)> {
        let mut all: Vec<Boxed<'_, _>> = Vec::new();
        for &id in &self.config.direct {
            match self.outage_queue(id).filter(|it| !it.depth().is_empty()) {
                Some(queue) => {
                    let append = self.queueing.append(id, queue, appender);
                    all.push(Box::pin(async move { (id, T::of(Outcome::of_queue(append.await))) }));
                }
                None => all.push(Box::pin(self.attempt(id, direct(id)))),
            }
        }
        for (id, queue) in &self.config.queued {
            let append = self.queueing.append(*id, queue, appender);
            all.push(Box::pin(async { self.note(*id, T::of(Outcome::of_queue(append.await))) }));
        }
        let mut results = join_all(all).await;
        for (id, sent) in &mut results {
            if let Some(queue) = self.outage_queue_for_now(*id)
                && sent.is_outage(self.request)
                && self.queueing.append(*id, queue, appender).await.is_ok()
            {
                self.tell(*id, |to| to.on_ended(self.request, Ending::Unsent));
                *sent = T::of(Outcome::Queued);
            }
        }
        results
    }

    /// Marks the request as finished at every endpoint, so that an identical one is no retry.
    pub fn on_finished(&self) {
        self.queueing.on_stored_everywhere();
    }

    /// Tells the endpoints that have the request that its retry will reach them too.
    pub fn on_unfinished(&self, outcomes: impl Iterator<Item = (EndpointId, Outcome)>) {
        for (id, outcome) in outcomes {
            let is_repeated = match outcome {
                Outcome::Stored | Outcome::StoredChanged | Outcome::AssumedStored => true,
                // A queue recognises the retry, but an outage queue may be empty by then.
                Outcome::Queued => self.outage_queue(id).is_some(),
                _ => false,
            };
            if is_repeated {
                self.tell(id, |to| to.on_kept(self.request, Kept::All));
            }
        }
    }

    /// Awaits an attempt at a direct endpoint, and cuts it short if it holds up the others.
    async fn attempt<T: Sent>(
        &self,
        id: EndpointId,
        work: impl Future<Output = T>,
    ) -> (EndpointId, T) {
        if self.outage_queue(id).is_none() {
            return self.note(id, work.await);
        }
        let (slot, mut work) = (self.core.deadlines.slot(), pin!(work));
        loop {
            let due = self.core.now().after(HANG_TOLERATED);
            if let Ok(sent) = slot.within(due, BusyOrIdleWait::Busy, work.as_mut()).await {
                return self.note(id, sent);
            } else if self.outage_queue_for_now(id).is_some() {
                self.tell(id, |to| to.on_kept(self.request, Kept::MaybePart));
                return (id, T::of(Outcome::Refused(Refusal::EndpointTimedOut)));
            }
        }
    }

    fn note<T: Sent>(&self, id: EndpointId, sent: T) -> (EndpointId, T) {
        let is_up = sent.outcome().severity() <= Severity::Answered(WriteStatus::Rejected);
        self.is_any_up.update(|it| it || is_up);
        (id, sent)
    }

    fn outage_queue(&self, id: EndpointId) -> Option<&'s QueueHandle> {
        self.config.outage_queues.iter().find(|it| it.0 == id).map(|it| &it.1)
    }

    /// Returns the queue that takes the request if this endpoint fails it.
    fn outage_queue_for_now(&self, id: EndpointId) -> Option<&'s QueueHandle> {
        let is_wanted = self.is_any_up.get() && self.config.endpoints.of(id).queues_in_outage;
        self.outage_queue(id).filter(|_| is_wanted)
    }

    fn tell(&self, id: EndpointId, record: impl FnOnce(Recipient<'_>)) {
        let (context, slot) = (&self.core.send_context(self.config), &self.core.deadlines.slot());
        record(Recipient { context, slot, id, may_send: &|| false });
    }
}

/// Runs all futures concurrently, and returns their results in order of completion.
async fn join_all<T>(mut under_way: Vec<Boxed<'_, T>>) -> Vec<T> {
    let mut results = Vec::with_capacity(under_way.len());
    poll_fn(|context| {
        under_way.retain_mut(|future| match future.as_mut().poll(context) {
            Poll::Ready(result) => {
                results.push(result);
                false
            }
            Poll::Pending => true,
        });
        if under_way.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    results
}
