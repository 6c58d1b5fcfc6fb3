//! The election: which source of a group is promoted. It knows nothing about samples: the
//! [`ledger`](crate::ledger) decides which of them go out, and prefers the promoted source's.
//!
//! * [`identity`], [`replica_values`]: the source of a request.
//! * [`expiry`]: the silence after which a source is lost, by the [`rhythm`] of its pauses.
//! * [`promotion`]: the source that takes a lost one's place, or that of a live one.
//! * [`group_view`]: the result, and the route of each request that follows from it.
//! * [`progress`], [`delivery_marks`]: how far a group's data has come, for the next process or leader.
//! * [`mirror_state`]: a source that reaches this mirror, and not the leader.
//! * [`clock_offset`]: a source's clock that is off.
//! * [`seats`]: the places of sources that are no replicas of each other; [`replica_notes`]: what is odd
//!   about the others.
//! * [`credential_log`]: sources whose credentials differ, which may be two tenants.
//! * [`destination_log`]: sources whose URLs differ, which may name two databases.
//! * [`refusals`]: requests that were answered 503.
//! * [`seat_history`], [`lost_standby`]: faults of a group that only its past tells.

pub mod clock_offset;
pub mod codec;
pub mod credential_log;
pub mod delivery_marks;
pub mod destination_log;
pub mod expiry;
pub mod group_state;
pub mod group_view;
pub mod identity;
pub mod inherited;
pub mod io;
pub mod lost_standby;
pub mod mirror_state;
pub mod progress;
pub mod promotion;
pub mod refusals;
pub mod replica_notes;
pub mod replica_values;
pub mod rhythm;
pub mod seat_history;
pub mod seats;
pub mod source;
pub mod source_rules;
pub mod source_state;
pub mod thread_settings;
