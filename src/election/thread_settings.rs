//! Settings for the background threads. A reload replaces them, and each thread reads them when it
//! wakes. Requests never read them.

use std::sync::Arc;

use arc_swap::ArcSwap;

use crate::base::limits::{
    CONNECTIONS_MAX, COVERAGE_PERCENT_MIN, DECODED_BYTES_MAX, GAP_WAIT, HOLD_WINDOW,
};
use crate::base::time::Millis;
use crate::election::expiry::Expiry;
use crate::election::source::MergeMode;
use crate::wire::remote_write::group_labels::PAIR_LABELS;

/// The settings that background threads and ledgers read. A reload replaces them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ThreadSettings {
    /// Interval between checks for silent sources, `--health-tick`.
    pub tick: Millis,
    /// The timeouts after which a silent source is lost.
    pub expiry: Expiry,
    /// A promoted source that lags by more than this is replaced, `--max-lag`.
    pub lag_max: Option<Millis>,
    /// A promoted source with less than this percentage of a replica's series is replaced,
    /// `--min-coverage`.
    pub coverage_min: usize,
    /// How much of the standbys' data is stored, `--merge`.
    pub merge: MergeMode,
    /// Each source pushes to every node of a cluster.
    pub is_mirror: bool,
    /// All endpoints accept out-of-order samples.
    pub takes_late_samples: bool,
    /// The longest that a sample waits for another source, `--hold-window`.
    pub hold_window: Millis,
    /// The longest that the promoted source waits for a gap of its own to be filled, `--gap-wait`.
    pub gap_wait: Millis,
    /// How long a source that has started yields to an older one, `--failback-delay`. `None`: that
    /// depends on whether its group has rules.
    pub failback_delay: Option<Millis>,
    /// Whether `--replica-labels` is set.
    pub has_replica_labels: bool,
    /// `--group-labels` is set.
    pub has_group_labels: bool,
    /// Which of the [`PAIR_LABELS`] it lists.
    pub grouped_pair_labels: [bool; PAIR_LABELS.len()],
    /// The largest message that a body may decode to, `--max-decoded`.
    pub decoded_bytes_max: usize,
    /// `--max-connections`, or as many as the file descriptor limit allows.
    pub connections_max: usize,
    /// The longest wait during shutdown, `--shutdown-timeout`.
    pub shutdown_timeout: Millis,
}

impl Default for ThreadSettings {
    fn default() -> Self {
        ThreadSettings {
            tick: Millis(1000),
            expiry: Expiry { expiry: Millis(5000), expiry_max: Millis(90_000) },
            lag_max: None,
            coverage_min: COVERAGE_PERCENT_MIN,
            merge: MergeMode::Series,
            is_mirror: false,
            takes_late_samples: false,
            hold_window: HOLD_WINDOW,
            gap_wait: GAP_WAIT,
            failback_delay: None,
            has_replica_labels: false,
            has_group_labels: false,
            grouped_pair_labels: [false; PAIR_LABELS.len()],
            decoded_bytes_max: DECODED_BYTES_MAX,
            connections_max: CONNECTIONS_MAX,
            shutdown_timeout: Millis(30_000),
        }
    }
}

impl ThreadSettings {
    pub fn shared(self) -> SharedThreadSettings {
        Arc::new(ArcSwap::from_pointee(self))
    }
}

pub type SharedThreadSettings = Arc<ArcSwap<ThreadSettings>>;
