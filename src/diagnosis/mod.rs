//! Says what is wrong and what to do: pure functions from a [snapshot] of the node to findings and notes.
//!
//! The [tracker](crate::incidents::tracker) decides when an incident ends. So an error is reported
//! with its time, however old it is.
//!
//! `all.rs` is the way in. Each other file looks at one thing, and may not know why that thing is unwell. `causes.rs` then ties
//! the effects to their cause, so that an outage is one problem, and no replica is blamed for it.
//!
//! | file | looks at |
//! |---|---|
//! | `node.rs`, `cluster.rs` | this process, and the other nodes |
//! | `storage.rs` | the endpoints and their queues |
//! | `senders.rs`, `replicas.rs`, `targets.rs`, `discards.rs` | who is missing, who differs, and what each replica scrapes |
//! | `flow.rs`, `refusals.rs`, `memory.rs` | who is held back or gets 503, and why |
//! | `losses.rs`, `notes.rs` | what was lost, and what was assumed |
//!
//! # To add a finding
//!
//! Its kind goes into `incidents/kind.rs` and `dist/RUNBOOK.md`. Its facts go into `snapshot.rs`, and
//! `admin/snapshot.rs` reads them. Give it a row in `situations_tests.rs`.

pub mod all;
mod causes;
mod cluster;
pub mod command;
mod discards;
mod flow;
pub mod losses;
mod memory;
pub mod node;
pub mod notes;
mod refusals;
mod replicas;
pub mod senders;
#[cfg(test)]
mod situations_tests;
pub mod snapshot;
pub mod storage;
pub mod targets;
pub mod words;
