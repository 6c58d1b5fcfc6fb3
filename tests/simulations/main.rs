//! The simulations: production logic under one seed, with every fault that the real world has. Each
//! module says how to run a seed again.

mod agenda;
mod check;
mod cluster;
mod dice;
mod dispatch;
mod endpoint;
mod handover;
#[path = "../judge/mod.rs"]
mod judge;
mod ledger;
mod queue;
mod seats;
mod seeds;
mod sender;
mod times;

/// A tenth faster than the system's.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
