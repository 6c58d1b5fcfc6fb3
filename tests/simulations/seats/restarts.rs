//! The proxy dies, mostly together with a replica, and goes on from its `--hold-dir`.
//!
//! After a power cut, the samples count that were acknowledged before the files were last on the disk.
//! `RESTART_SEEDS`, `RESTART_FROM` and `RESTART_SEED` choose the seeds; `SEATS_TRACE=1` prints the steps.

use crate::seats::mutation::Mutation;
use crate::seats::plan::Plan;
use crate::seats::world::World;
use crate::seeds::Seeds;

const SEEDS: u64 = 500;
/// At least one of these seeds must find each mutation.
const SEEDS_OF_MUTATION: u64 = 3_000;

const RESTART: Seeds = Seeds { prefix: "RESTART", module: "seats::restarts" };

fn run(seed: u64, mutation: Mutation) -> Result<(), String> {
    World::new(Plan::with_restarts(seed, mutation)).run()
}

#[test]
fn no_seed_loses_or_doubles_a_series_when_the_proxy_dies() {
    RESTART.assert_all_hold(SEEDS, |seed| run(seed, Mutation::None));
}

#[test]
fn every_mutation_is_caught() {
    RESTART.assert_all_caught(SEEDS_OF_MUTATION, Mutation::OF_JOURNAL, run);
}
