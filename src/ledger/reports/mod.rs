//! Counts, losses, targets and the timeline, for operators. No decision about a sample depends on them.

pub mod decisions;
pub mod largest_targets;
pub mod missed;
pub mod refused;
pub mod shared_name;
pub mod silent_seats;
pub mod status;
pub mod survey;
pub mod timeline;
pub mod undelivered;
