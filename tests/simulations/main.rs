//! The simulations: production logic under one seed, with every fault that the real world has. Each
//! module says how to run a seed again.

mod agenda;
#[path = "../support/append.rs"]
mod append;
mod cluster;
mod dice;
#[path = "../judge/mod.rs"]
mod judge;
mod lateness;
mod ledger;
mod outcome;
mod process;
mod queue;
mod rates;
mod repair;
mod seeds;
mod sender;
#[path = "../support/time.rs"]
mod time;
#[path = "../support/v2.rs"]
mod v2;

/// A tenth faster than the system's.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
