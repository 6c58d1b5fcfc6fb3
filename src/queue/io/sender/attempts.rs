//! One attempt to send a record, and the handling of its result.
//!
//! | the endpoint | the record |
//! | --- | --- |
//! | takes it | ends |
//! | rejects it, as with 400, 409, and 429 at a limit of new series | ends, and is counted |
//! | answers another 429, 3xx or 5xx, or not at all | is tried again for ever, and the queue waits |
//! | denies it, as with 401, 404 or a web page | is tried again, and then [set aside](crate::queue::set_aside) |

use std::io;

use crate::base::limits::QUEUE_DENIED_MAX;
use crate::incidents::loss::QUEUE_FULL_MESSAGE;
use crate::incidents::loss_list::{Loss, LossCause};
use crate::queue::format::RecordMeta;
use crate::queue::io::aside_files::AsideFiles;
use crate::queue::io::notice::{Arrivals, QueueNotice};
use crate::queue::io::sender::{FailedRecord, QueueSenderState};
use crate::queue::set_aside::{AsideRecord, RecordAction};
use crate::queue::settings::OnFull;
use crate::runtime::deadlines::BusyOrIdleWait;
use crate::runtime::metrics::Counter;
use crate::upstream::endpoint::{Recipient, Waiting, WaitingPlace, waiting_by_source};
use crate::upstream::outcome::Outcome;
use crate::upstream::redelivery::{FailedAttempt, Losses, Redelivery, UndeliverableReason};
use crate::wire::remote_write::write_request::WriteRequest;

/// Reason in the list of losses for corrupt records; follows the endpoint's name.
const QUEUE_DAMAGED: &str = "has a queue with damaged places";

impl QueueSenderState {
    /// Sends a record of the queue, or sets it aside if earlier records of its source are set
    /// aside.
    pub(super) async fn send_record(&self, meta: RecordMeta, request: WriteRequest) {
        let turn = self.aside.borrow_mut().on_reader_reached(meta.source);
        let failed = match turn {
            RecordAction::Send => self.try_in_queue(meta, &request).await.err(),
            RecordAction::SetAside => self.set_aside(meta, &request, None).await.err(),
            RecordAction::AfterRetryRound => {
                return self.dispatch.borrow_mut().on_failed(meta.sequence, None, self.now());
            }
        };
        let is_skipped = self.skipped_in_flight.borrow_mut().remove(&meta.sequence);
        if is_skipped && self.drop_aside(meta) {
            self.publish_aside();
        }
        match failed.filter(|_| !is_skipped) {
            None => self.on_ended(meta.sequence),
            Some(FailedAttempt { retry_after, .. }) => {
                self.setup.counters.add(Counter::QueueRetried, 1);
                self.dispatch.borrow_mut().on_failed(meta.sequence, retry_after, self.now());
            }
        }
    }

    /// Tries to send a record, and sets it aside if the endpoint keeps denying it and it blocks
    /// other sources, or if records are set aside already.
    async fn try_in_queue(
        &self,
        meta: RecordMeta,
        request: &WriteRequest,
    ) -> Result<(), FailedAttempt> {
        let Err(failed) = self.try_once(meta, request, WaitingPlace::Queue).await else {
            return Ok(());
        };
        let denied_since = self.failed.borrow().get(&meta.sequence).and_then(|it| it.denied_since);
        let blocks_others = |since| {
            self.now().since(since) >= QUEUE_DENIED_MAX
                && self.queue.depth().has_other_sources_after(meta.sequence)
        };
        // Only the first denied source gets a grace period. A hundred such periods would stall the
        // queue for minutes.
        let is_further = self.aside.borrow().records() > 0;
        match denied_since.is_some_and(|since| is_further || blocks_others(since)) {
            true => self.set_aside(meta, request, Some(failed.message)).await,
            false => Err(failed),
        }
    }

    /// Retries a denied record that was moved out of the queue into its own file.
    pub(super) async fn send_aside(&self, record: AsideRecord) {
        let meta = record.meta;
        let tried = match self.run_on_aside_thread(move |files| files.load(record)).await {
            Ok(Some(request)) => self.try_once(meta, &request, WaitingPlace::SetAside).await,
            Ok(None) => {
                let arrivals = Arrivals { from: Some(meta.time), to: Some(meta.time) };
                self.on_notice(&QueueNotice::Damaged(1, arrivals));
                Ok(())
            }
            Err(error) => {
                let message =
                    format!("gets nothing, as a request that is set aside can't be read: {error}");
                Err(self.on_local_failure(
                    meta,
                    Redelivery::default(),
                    WaitingPlace::SetAside,
                    message,
                ))
            }
        };
        let (now, mut aside) = (self.now(), self.aside.borrow_mut());
        match tried {
            Ok(()) => {
                self.failed.borrow_mut().remove(&meta.sequence);
                self.delete_aside_file(meta);
                aside.on_ended(meta, now);
            }
            Err(failed) if failed.is_denied() => {
                // Many sources may be denied, and their requests need not stay in memory.
                self.failed.borrow_mut().remove(&meta.sequence);
                aside.on_denied(meta.source, failed.message, now);
            }
            Err(FailedAttempt { retry_after, .. }) => {
                self.setup.counters.add(Counter::QueueRetried, 1);
                let tries = self.failed.borrow().get(&meta.sequence).map_or(1, |it| it.tries);
                let pause = self.dispatch.borrow_mut().pause_after(tries);
                aside.on_failed(now.after(pause.max(retry_after.unwrap_or_default())));
            }
        }
        drop(aside);
        self.publish_aside();
    }

    /// Sends the unsent parts of a record. `Ok` means that the record is finished, and has been
    /// counted.
    async fn try_once(
        &self,
        meta: RecordMeta,
        request: &WriteRequest,
        place: WaitingPlace,
    ) -> Result<(), FailedAttempt> {
        let left = self.failed.borrow().get(&meta.sequence).map(|it| it.redelivery.clone());
        let left = left.filter(|left| left.unsent().next().is_some());
        let mut redelivery = left.unwrap_or_else(|| Redelivery::of(request.clone()));
        let (slot, endpoints) = (self.deadlines.slot(), self.endpoints.borrow().clone());
        let (context, id) = (self.send_context(&endpoints), self.setup.endpoint.id);
        // After its deadline a sender must not begin another piece.
        let may_send = || self.stop_time.get().is_none_or(|deadline| self.now() < deadline);
        let to = Recipient { context: &context, slot: &slot, id, may_send: &may_send };
        let mut failed = match redelivery.try_within_series_limit(to).await {
            Ok(losses) => {
                self.count_ended(request, losses);
                return Ok(());
            }
            Err(failed) => failed,
        };
        // A `Retry-After` from the old address does not apply to the new one.
        failed.retry_after.take_if(|_| self.has_moved_from(endpoints.of(id)));
        self.note_failure(meta, redelivery, place, &failed);
        Err(failed)
    }

    /// Counts a finished request as sent, rejected or unsendable, and logs the last.
    fn count_ended(&self, request: &WriteRequest, losses: Losses) {
        let (now, counters) = (self.now(), &self.setup.counters);
        counters.add(Counter::SamplesRefused, losses.invalid_samples);
        match losses.rejection {
            None => {
                counters.add(Counter::QueueSent, 1);
                counters.add(Counter::QueueSentBytes, request.body().len() as u64);
            }
            Some(UndeliverableReason::ByEndpoint(_)) => counters.add(Counter::QueueRejected, 1),
            Some(UndeliverableReason::Unsendable(error)) => {
                counters.add(Counter::QueueUnsendable, 1);
                self.logger.borrow_mut().on_unsendable(&format!("the endpoint {error}"), now);
            }
        }
    }

    /// Remembers a failed attempt and the parts still unsent, for the retry and the status.
    fn note_failure(
        &self,
        meta: RecordMeta,
        redelivery: Redelivery,
        place: WaitingPlace,
        failed: &FailedAttempt,
    ) {
        let mut all = self.failed.borrow_mut();
        let before = all.remove(&meta.sequence);
        let denied_since = before.as_ref().and_then(|it| it.denied_since).unwrap_or(self.now());
        let record = FailedRecord {
            meta,
            place,
            redelivery,
            message: failed.message.clone(),
            since: before.as_ref().map_or(self.setup.clock.unix_now(), |it| it.since),
            tries: before.map_or(1, |it| it.tries.saturating_add(1)),
            denied_since: failed.is_denied().then_some(denied_since),
        };
        all.insert(meta.sequence, record);
    }

    /// Records a local failure, such as a disk error, as a failed attempt.
    fn on_local_failure(
        &self,
        meta: RecordMeta,
        redelivery: Redelivery,
        place: WaitingPlace,
        message: String,
    ) -> FailedAttempt {
        let outcome = Outcome::Failed { retry_after: None };
        let failed = FailedAttempt {
            outcome,
            code: None,
            status: None,
            is_intercepted: false,
            message,
            retry_after: None,
        };
        self.note_failure(meta, redelivery, place, &failed);
        failed
    }

    /// Moves a record out of the queue into a file of its own.
    async fn set_aside(
        &self,
        meta: RecordMeta,
        request: &WriteRequest,
        denial: Option<String>,
    ) -> Result<(), FailedAttempt> {
        let copy = request.clone();
        let stored = self.run_on_aside_thread(move |files| files.store(meta, &copy)).await;
        let record = stored.map_err(|error| {
            let message = denial.as_deref().unwrap_or("denies a source");
            let message = format!("{message}, and its requests can't be set aside: {error}");
            self.on_local_failure(
                meta,
                Redelivery::of(request.clone()),
                WaitingPlace::Queue,
                message,
            )
        })?;
        self.setup.counters.add(Counter::QueueSetAside, 1);
        self.aside.borrow_mut().on_stored(record, denial, self.now());
        self.publish_aside();
        self.make_room_aside();
        Ok(())
    }

    /// With `drop_oldest`, drops set-aside records while the queue is full and they take more than
    /// half of it.
    pub(super) fn make_room_aside(&self) {
        let (depth, bytes_max) = (self.queue.depth(), self.store.bytes_max);
        while self.store.on_full == OnFull::DropOldest
            && depth.aside_bytes() > bytes_max / 2
            && depth.bytes() + self.store.segment_bytes() > bytes_max
        {
            let Some(record) = self.aside.borrow().next_to_drop() else { return };
            self.drop_aside(record.meta);
            self.publish_aside();
            self.logger.borrow_mut().on_dropped_aside(self.now());
            self.setup.counters.add(Counter::QueueDropped, 1);
            self.setup
                .losses
                .add(Loss { requests: 1, ..self.loss_of(record.meta, QUEUE_FULL_MESSAGE) });
        }
    }

    /// Logs a notice. Dropped or damaged records are also counted, and added to the loss list,
    /// without their groups, which are unknown.
    pub(super) fn on_notice(&self, notice: &QueueNotice) {
        let lost = match *notice {
            QueueNotice::Dropped(records, at) => {
                Some((Counter::QueueDropped, records, at, QUEUE_FULL_MESSAGE))
            }
            QueueNotice::Damaged(places, at) => {
                Some((Counter::QueueDamaged, places, at, QUEUE_DAMAGED))
            }
            QueueNotice::DiskFault(..)
            | QueueNotice::DiskRecovered
            | QueueNotice::TailCut(_)
            | QueueNotice::MarkLost => None,
        };
        if let Some((counter, requests, Arrivals { from, to }, message)) = lost {
            self.setup.counters.add(counter, requests);
            let loss = Loss { requests, ..self.loss(message) };
            let to = to.unwrap_or(loss.to);
            self.setup.losses.add(loss.between(from.unwrap_or(to).min(to).0, to.0));
        }
        self.logger.borrow().on_notice(notice);
    }

    /// Returns a [`Loss`] with the record's group and time, and zero counts.
    pub(super) fn loss_of(&self, meta: RecordMeta, message: &str) -> Loss {
        let group = self.setup.sources.group_of(meta.source);
        Loss { group, from: meta.time, to: meta.time, ..self.loss(message) }
    }

    fn loss(&self, message: &str) -> Loss {
        let loss = Loss::new(LossCause::Dropped, message.into(), self.setup.clock.unix_now());
        Loss { endpoint: Some(self.setup.endpoint.name.clone()), ..loss }
    }

    /// Drops a record that is set aside, and returns whether it was there.
    pub(super) fn drop_aside(&self, meta: RecordMeta) -> bool {
        self.failed.borrow_mut().remove(&meta.sequence);
        self.delete_aside_file(meta);
        self.aside.borrow_mut().remove(meta)
    }

    fn delete_aside_file(&self, meta: RecordMeta) {
        // If the deletion fails, the record is sent again after a restart.
        self.aside_jobs.push(move |files| _ = files.delete(meta));
    }

    /// Publishes the size of the set-aside records to the queue and the cores.
    pub(super) fn publish_aside(&self) {
        let (aside, depth) = (self.aside.borrow(), self.queue.depth());
        depth.set_aside(aside.records(), aside.bytes());
        // The other sources keep half of the queue.
        let is_full =
            self.store.on_full == OnFull::Refuse && aside.disk_bytes() > self.store.bytes_max / 2;
        depth.set_refused_sources(aside.backlogs().keys().copied().filter(|_| is_full).collect());
    }

    /// Publishes the waiting records for the status, and forgets those that were dropped to make
    /// room.
    pub(super) fn publish_waiting(&self) {
        let (mut failed, aside) = (self.failed.borrow_mut(), self.aside.borrow());
        failed.retain(|sequence, record| match record.place {
            WaitingPlace::SetAside => aside.has(record.meta),
            _ => self.dispatch.borrow().meta(*sequence).is_some(),
        });
        // A set-aside record that fails during a retry round blocks the queue too.
        let blocking = failed.values().map(|FailedRecord { meta, since, message, .. }| {
            let (place, source) = (WaitingPlace::Queue, meta.source);
            Waiting { place, source, requests: 1, since: *since, message: message.clone() }
        });
        let denied = aside.backlogs().iter().filter_map(|(source, backlog)| {
            let (since, message) = (backlog.records.front()?.meta.time, backlog.message.clone()?);
            let (place, requests) = (WaitingPlace::SetAside, backlog.records.len() as u64);
            Some(Waiting { place, source: *source, requests, since, message })
        });
        self.queue.depth().set_waiting(waiting_by_source(blocking.chain(denied)));
    }

    /// Runs `work` on the thread for set-aside files, and awaits its result.
    pub(super) async fn run_on_aside_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut AsideFiles) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (done, result) = crossbeam::channel::bounded(1);
        let (reply, slot) = (self.disk_replies.open(), self.deadlines.slot());
        let (number, finished, waker) =
            (reply.number, self.disk_finished.0.clone(), self.waker.clone());
        self.aside_jobs.push(move |files| {
            // The sender may have stopped waiting.
            let _ = (done.send(work(files)), finished.send(number));
            waker.wake();
        });
        let due = self.now().after(self.setup.endpoint.remote_timeout);
        let _ = slot.within(due, BusyOrIdleWait::Busy, reply.received()).await;
        result.try_recv().unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }
}
