//! The data that the [rule](super::rule) reads: series, targets and their scrapes, sources, and held requests.

pub mod absence;
pub mod clocks;
pub mod counters;
pub mod counts;
pub mod cursors;
pub mod flow;
pub mod gaps;
pub mod held;
pub mod intervals;
pub mod label_watch;
pub mod link;
pub mod outage;
pub mod overlap;
pub mod pacing;
pub mod pairing;
pub mod progress;
pub mod rate_limit;
pub mod retries;
pub mod scrapes;
pub mod series;
pub mod sources;
pub mod table;
pub mod targets;
pub mod usual_sources;
