//! Keeps this node's incidents up to date, and logs their starts and ends.
//!
//! Each request for the status looks anew. A thread does so too, so that the log needs no reader.

use std::io;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam::channel::{RecvTimeoutError, Sender, bounded};

use crate::admin::seat_cache::Extent;
use crate::admin::snapshot;
use crate::admin::state::{AdminState, without_default_group};
use crate::diagnosis::snapshot::Snapshot;
use crate::diagnosis::words::describe_group;
use crate::diagnosis::{all, node};
use crate::election::agenda::Duty;
use crate::election::source::GroupName;
use crate::incidents::finding::Finding;
use crate::incidents::kind::{Kind, Severity};
use crate::incidents::tracker::Tracker;
use crate::runtime::log::Level;

/// The log gives times in seconds.
const LOOK_EVERY: Duration = Duration::from_secs(1);

pub struct IncidentThread {
    /// Dropping it stops the thread.
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

impl IncidentThread {
    pub fn start(state: Arc<AdminState>) -> io::Result<IncidentThread> {
        let (stop, stopped) = bounded(0);
        let thread = thread::Builder::new().name("incidents".into()).spawn(move || {
            while stopped.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Timeout) {
                drop(state.look(Extent::Changed));
            }
            for seat in state.look(Extent::All).1.seats.iter().filter(|it| it.is_pinned) {
                let group = describe_group(&seat.name);
                state.log.warn(&format!("the pin in {group} ends with this process"));
            }
        })?;
        Ok(IncidentThread { stop, thread })
    }

    /// Takes a last look, and stops the thread.
    pub fn stop(self) {
        drop(self.stop);
        // The thread does not panic.
        let _ = self.thread.join();
    }
}

impl AdminState {
    /// Lists the faults of the process itself. Empty if it is healthy.
    pub fn unhealthy_reasons(&self) -> Vec<Finding> {
        node::unhealthy_reasons(&snapshot::process(self))
    }

    pub fn unready_reasons(&self) -> Vec<Finding> {
        all::unready_reasons(&snapshot::of(self, Extent::Changed))
    }

    /// Looks at the node, and logs what is new. Returns the tracker, and what it has seen.
    pub(super) fn look(&self, extent: Extent) -> (MutexGuard<'_, Tracker>, Snapshot) {
        // Locked before the look, so that an older look can't follow a newer one. A panic ends the
        // process, so nobody finds the lock poisoned.
        let mut tracker = self.incidents.lock().unwrap_or_else(PoisonError::into_inner);
        let snapshot = snapshot::of(self, extent);
        tracker.hand_over(|group| snapshot.seat_named(group).is_some_and(|it| !it.is_led()));
        let mut findings = all::findings(&snapshot);
        // A finding may end without a ring.
        let (groups, named) =
            (self.groups.all(), findings.iter().filter_map(|it| it.key.group.as_ref()));
        let named = named.filter_map(|it| groups.get(&GroupName::of_labels(it)));
        named.for_each(|it| it.bell.ring_for(Duty::Status));
        if snapshot.has_only_default_group() {
            findings.iter_mut().for_each(|it| it.text = without_default_group(&it.text));
        }
        for news in tracker.observe(findings, snapshot.time.unix_now) {
            let level = match news.severity {
                Severity::Well | Severity::Note => Level::Info,
                Severity::Wrong => Level::Warn,
                Severity::Missing => Level::Error,
            };
            self.log.write(level, &news.line);
        }
        (tracker, snapshot)
    }

    /// Lets the incidents of acknowledged losses end at once.
    pub fn dismiss_losses(&self) {
        let mut tracker = self.incidents.lock().unwrap_or_else(PoisonError::into_inner);
        tracker.dismiss(|it| it.kind == Kind::SamplesLost);
    }
}
