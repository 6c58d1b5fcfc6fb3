//! Counts, losses, targets and the timeline, for operators. No decision about a sample depends on them.

pub mod counts;
pub mod flow;
pub mod missed;
pub mod refused;
pub mod survey;
pub mod timeline;
