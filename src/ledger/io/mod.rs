//! The ledger between bodies, the election and the cores.
//!
//! * [`registry`]: the ledger of each group behind its lock, and what others read without it.
//! * [`driver`]: keeps the bodies, and says which parts of which go out.
//! * [`body_reader`]: reads a body into samples, and writes a part of one. [`label_table`] spares it the labels.
//! * [`jobs`]: work on bodies, which is done while the ledger is free.
//! * [`ranking`]: the election's sources as the ledger ranks them; [`placement`]: seats by its counts.
//! * [`handovers`], [`history`]: a change of the promoted source as operators see it.
//! * [`alerts`]: stale markers for alerts that the promoted source no longer has.
//! * [`exemplars`]: those that wait for their samples.
//! * [`shard_series`]: results of one rule in several shards, which get their replica label back.
//! * [`searches`]: the series that operators ask about.
//! * [`context`]: all that the ledgers of a process share, as their [`memory`].

pub mod alerts;
pub mod body_reader;
pub mod context;
pub mod driver;
pub mod exemplars;
pub mod handovers;
pub mod history;
pub mod jobs;
pub mod label_table;
pub mod memory;
pub mod placement;
pub mod ranking;
pub mod registry;
pub mod searches;
pub mod shard_series;
