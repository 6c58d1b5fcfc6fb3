//! Runtime support for the cores: event loop, clock, deadlines, memory for bodies, log and
//! per-thread counters.

pub mod alarm;
pub mod body_budget;
pub mod clock;
pub mod copy_on_write;
pub mod core_lock;
pub mod deadlines;
pub mod driver;
pub mod log;
pub mod metrics;
pub mod named_file;
pub mod own_names;
pub mod pending_replies;
pub mod planted_panic;
pub mod process;
pub mod published;
pub mod race;
pub mod remembered_names;
pub mod resolver;
pub mod snapshots;
pub mod waker;
