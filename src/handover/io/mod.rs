//! The thread, memory and messages of hand-overs, and the census of replicas, which that thread takes.

pub mod census_schedule;
pub mod census_taker;
pub mod coordinator;
pub mod group_census;
pub mod inheritance;
pub mod listing_backlog;
pub mod lone_sources;
pub mod messages;
pub mod replay_buffer;
pub mod window_learner;
