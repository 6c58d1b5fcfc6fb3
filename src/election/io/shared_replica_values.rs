//! The values of replica labels, shared by all cores.
//!
//! One lock guards the values of all groups, because a request's group may not exist before its
//! sender is known. A request with one value holds the lock for a few lookups.

use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::base::time::Millis;
use crate::election::replica_values::{Attribution, ReplicaValues, SenderContext};
use crate::election::source::GroupName;
use crate::wire::remote_write::replica_labels::Tally;

#[derive(Debug, Default)]
pub struct SharedReplicaValues(Mutex<ReplicaValues>);

impl SharedReplicaValues {
    /// See [`ReplicaValues::on_request`].
    pub fn on_request(&self, tallies: &[Tally], context: &SenderContext<'_>) -> Attribution {
        self.lock().on_request(tallies, context)
    }

    /// See [`ReplicaValues::kept_label_note`].
    pub fn kept_label_note(&self, group: &GroupName, now: Millis) -> Option<String> {
        self.lock().kept_label_note(group, now)
    }

    fn lock(&self) -> MutexGuard<'_, ReplicaValues> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
