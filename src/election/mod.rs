//! The election: which source of a group is promoted.
//!
//! * [`expiry`]: the silence after which a source is lost.
//! * [`promotion`]: the source that takes a lost one's place, or that of a live one.
//! * [`group_view`]: the result, and the route of each request that follows from it.
//! * [`continuity`]: holes in a source's data, by its [`rhythm`] and its [`scrape_rounds`].
//! * [`progress`]: how far a group's data has come, for a node that did not hear its last source.
//! * [`clock_offset`]: a source's clock that is off.
//! * [`census`]: which sources are replicas of each other, by a [`series_list`] of each. [`seats`]: the
//!   places of those that are none; [`replica_notes`]: what is odd about the others.
//! * [`credential_log`]: sources whose credentials differ, which may be two tenants.
//! * [`refusals`]: requests that were answered 503.
//! * [`seat_history`], [`lost_standby`]: faults of a group that only its past tells.

pub mod census;
pub mod clock_offset;
pub mod continuity;
pub mod credential_log;
pub mod delivered_bounds;
pub mod delivery_marks;
pub mod expiry;
pub mod group_state;
pub mod group_view;
pub mod identity;
pub mod inherited;
pub mod io;
pub mod lost_standby;
pub mod progress;
pub mod progress_watch;
pub mod promotion;
pub mod rate_watch;
pub mod refusals;
pub mod replica_notes;
pub mod rhythm;
pub mod scrape_rounds;
pub mod seat_history;
pub mod seats;
pub mod series_list;
pub mod source;
pub mod source_rules;
pub mod source_state;
pub mod thread_settings;
pub mod timestamp_sampler;
