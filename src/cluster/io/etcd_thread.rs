//! The thread that holds this node's leases in etcd, `--cluster-lease`.
//!
//! The thread executes the steps of [`crate::cluster::etcd_lease`], and never blocks for longer
//! than one request. It only reports expiry times, which a leader compares with the clock before
//! each action. So a hanging thread or etcd cannot extend a lease.
//!
//! The clock must advance as etcd's does. That fails while the machine is suspended: after
//! resuming, a node believes that it holds its keys for the rest of the lease's duration.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crossbeam::channel::{Receiver, RecvTimeoutError, SendTimeoutError, Sender, bounded};

use crate::base::limits::{
    LEASE_ENTRIES_MAX, LEASE_REPLIES_MAX, LEASE_REQUESTS_MAX, LEASE_RETRY, LEASE_STOP_MAX,
    LEASE_TTL,
};
use crate::base::time::Millis;
use crate::cluster::etcd_api::{self, EtcdError, KeyNames};
use crate::cluster::etcd_lease::{EtcdLease, LeaseEvent, LeaseStep};
use crate::cluster::group_status::GroupKey;
use crate::cluster::io::etcd_client::{EtcdClient, EtcdConfig};
use crate::runtime::clock::Clock;
use crate::runtime::log::Log;

/// A request to the etcd thread to acquire or release groups' keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseCommand {
    /// Adds wanted keys.
    Want(Vec<GroupKey>),
    /// Releases keys. Other nodes may take them as soon as this is sent.
    Release(Vec<GroupKey>),
}

/// Handle of the etcd thread. Dropping it revokes the lease.
#[derive(Debug)]
pub struct EtcdThread {
    commands: Sender<LeaseCommand>,
    events: Receiver<LeaseEvent>,
    stopping: Arc<AtomicBool>,
    /// Signals that the thread has finished.
    ended: Receiver<()>,
}

impl EtcdThread {
    /// Starts the thread. `cluster` is part of each key's name. `identity` names this node as a key
    /// holder, and must be unique in the cluster. Expiry times refer to `clock`.
    ///
    /// Fails if a configured file is unusable or the thread cannot be spawned. An unreachable etcd
    /// is not an error: the thread reports it and retries.
    pub fn start(
        config: &EtcdConfig,
        cluster: &str,
        identity: &str,
        clock: Clock,
        log: &Log,
    ) -> io::Result<EtcdThread> {
        let stopping = Arc::new(AtomicBool::new(false));
        let (commands, command_receiver) = bounded(LEASE_REQUESTS_MAX);
        let (event_sender, events) = bounded(LEASE_REPLIES_MAX);
        let (end_sender, ended) = bounded(1);
        let mut worker = EtcdWorker {
            client: EtcdClient::new(config, clock)?,
            names: KeyNames::of(cluster),
            identity: identity.to_owned(),
            lease: EtcdLease::new(identity),
            clock,
            log: log.clone(),
            events: event_sender,
            stopping: stopping.clone(),
        };
        thread::Builder::new().name("etcd".into()).spawn(move || {
            worker.run(&command_receiver);
            let _ = end_sender.try_send(());
        })?;
        Ok(EtcdThread { commands, events, stopping, ended })
    }

    /// Sends a command. Returns it if the queue is full; the caller tries again later.
    pub fn send(&self, command: LeaseCommand) -> Result<(), LeaseCommand> {
        self.commands.try_send(command).map_err(|error| error.into_inner())
    }

    /// Returns the events for this node, in order. Renewals stop if they are not consumed.
    pub fn events(&self) -> &Receiver<LeaseEvent> {
        &self.events
    }

    /// Revokes the lease, so that the next leader need not wait for it to expire, and stops the
    /// thread. The caller must have stopped using its keys. Returns within [`LEASE_STOP_MAX`],
    /// leaving the lease to expire if necessary.
    pub fn stop(self) {
        let EtcdThread { commands, events, stopping, ended } = self;
        // Release: the thread sees the flag at the latest when it sees that the channel is closed.
        stopping.store(true, Ordering::Release);
        drop((commands, events));
        let _ = ended.recv_timeout(LEASE_STOP_MAX.into());
    }
}

/// The state of the etcd thread, which makes the requests that `EtcdLease` asks for.
struct EtcdWorker {
    client: EtcdClient,
    names: KeyNames,
    identity: String,
    lease: EtcdLease,
    clock: Clock,
    log: Log,
    events: Sender<LeaseEvent>,
    stopping: Arc<AtomicBool>,
}

impl EtcdWorker {
    /// Runs until the handle is dropped.
    fn run(&mut self, command_receiver: &Receiver<LeaseCommand>) {
        while !self.is_stopping() {
            let step = self.lease.poll(self.clock.now());
            let rest = match &step {
                LeaseStep::Wait(until) => until.since(self.clock.now()),
                _ => Millis(0),
            };
            self.run_step(step);
            self.send_events();
            match command_receiver.recv_timeout(rest.into()) {
                Ok(command) => {
                    self.on_command(command);
                    // Drain all commands first, so that one range request serves them all.
                    command_receiver.try_iter().for_each(|command| self.on_command(command));
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        if let Some(lease) = self.lease.lease() {
            let deadline = self.clock.now().after(LEASE_STOP_MAX);
            let on_time = || self.clock.now() < deadline;
            if let Err(error) =
                self.client.ask(etcd_api::REVOKE_PATH, &etcd_api::lease_request(lease), &on_time)
            {
                self.log
                    .warn(&format!("etcd: can't release the lease, so it will expire: {error}"));
            }
        }
    }

    fn on_command(&mut self, command: LeaseCommand) {
        match command {
            LeaseCommand::Want(keys) => self.lease.on_wanted(&keys),
            LeaseCommand::Release(keys) => self.lease.on_released(&keys),
        }
    }

    fn run_step(&mut self, step: LeaseStep) {
        let done = match step {
            LeaseStep::Wait(_) => Ok(()),
            LeaseStep::Grant => self.grant(),
            LeaseStep::Renew(lease) => self.renew(lease),
            LeaseStep::ReadKeys => self.read_keys(),
            LeaseStep::TakeKeys(lease, keys) => self.run_transaction(
                &self.names.acquire_keys_request(&keys, self.identity.as_bytes(), lease),
            ),
            LeaseStep::DeleteKeys(keys) => self.run_transaction(&self.names.delete_request(&keys)),
        };
        match done {
            Ok(()) => {}
            Err(EtcdError::LeaseGone) => self.lease.on_lease_gone(self.clock.now()),
            // Shutdown cut the request short before every etcd endpoint was tried.
            Err(_) if self.is_stopping() => {}
            Err(error) => self.lease.on_failure(self.clock.now(), error.to_string()),
        }
    }

    fn is_stopping(&self) -> bool {
        // Acquire: pairs with the store in `stop`.
        self.stopping.load(Ordering::Acquire)
    }

    /// Obtains a new lease from etcd.
    fn grant(&mut self) -> Result<(), EtcdError> {
        let (sent, answer) =
            self.ask(etcd_api::GRANT_PATH, &etcd_api::grant_request(LEASE_TTL.0 / 1_000))?;
        self.lease.on_granted(sent, answer.granted()?);
        Ok(())
    }

    fn renew(&mut self, lease: etcd_api::LeaseId) -> Result<(), EtcdError> {
        let (sent, answer) = self.ask(etcd_api::RENEW_PATH, &etcd_api::lease_request(lease))?;
        self.lease.on_renewed(self.clock.now(), sent, answer.renewed(lease)?);
        Ok(())
    }

    fn read_keys(&mut self) -> Result<(), EtcdError> {
        let (_, answer) = self.ask(etcd_api::RANGE_PATH, &self.names.range_request(None))?;
        let mut page = answer.page(&self.names, None)?;
        let mut held = page.held;
        while let Some(cursor) = page.next {
            let (_, answer) =
                self.ask(etcd_api::RANGE_PATH, &self.names.range_request(Some(&cursor)))?;
            page = answer.page(&self.names, Some(&cursor))?;
            held.keys.append(&mut page.held.keys);
            if held.keys.len() > LEASE_ENTRIES_MAX {
                return Err(EtcdError::Failed(
                    "etcd has more keys under this cluster's prefix than a cluster can have groups"
                        .into(),
                ));
            }
        }
        self.lease.on_held_keys(self.clock.now(), held);
        Ok(())
    }

    fn run_transaction(&mut self, steps: &[u8]) -> Result<(), EtcdError> {
        self.ask(etcd_api::TRANSACTION_PATH, steps)?;
        self.lease.on_transaction_answered();
        Ok(())
    }

    /// Posts a request to etcd, trying each member in turn. Returns the send time and the response.
    fn ask(
        &mut self,
        path: &str,
        body: &[u8],
    ) -> Result<(Millis, etcd_api::EtcdResponse), EtcdError> {
        // Acquire: as in `is_stopping`, which would borrow all of `self`.
        let stopping = &self.stopping;
        self.client.ask(path, body, &|| !stopping.load(Ordering::Acquire))
    }

    /// Sends all events, blocking while the channel is full: a node that misses events must not get
    /// renewals.
    fn send_events(&mut self) {
        while let Some(mut event) = self.lease.poll_event() {
            match &event {
                LeaseEvent::Unreachable(reason) => {
                    self.log.warn(&format!("etcd: no lease: {reason}"))
                }
                LeaseEvent::ReachableAgain => self.log.info("etcd: leases are granted again"),
                LeaseEvent::Granted { .. }
                | LeaseEvent::HeldByOther { .. }
                | LeaseEvent::Lost { .. }
                | LeaseEvent::Refused { .. }
                | LeaseEvent::Released { .. } => {}
            }
            while let Err(error) = self.events.send_timeout(event, LEASE_RETRY.into()) {
                match error {
                    SendTimeoutError::Timeout(unsent) => event = unsent,
                    SendTimeoutError::Disconnected(_) => break,
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl EtcdThread {
        /// Creates a handle for a test that stands in for the thread. `room` is the command queue's
        /// capacity.
        pub fn without_thread(
            room: usize,
        ) -> (EtcdThread, Receiver<LeaseCommand>, Sender<LeaseEvent>) {
            let (commands, command_receiver) = bounded(room);
            let (event_sender, events) = bounded(LEASE_REPLIES_MAX);
            let (_, ended) = bounded(1);
            (
                EtcdThread { commands, events, stopping: Arc::default(), ended },
                command_receiver,
                event_sender,
            )
        }
    }
}
