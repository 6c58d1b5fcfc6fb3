//! The ledger under one seed, between simulated replicas and a simulated storage, before the [judge](crate::judge).
//!
//! `LEDGER_SEEDS=n` runs so many seeds, from `LEDGER_FROM=n` on; `LEDGER_SEED=n` runs one alone. A failure
//! prints the seed and the samples around the finding. No seed may fail: the only findings that pass are the
//! [limits](verdict::Limit), which the world recognises and counts.

mod mutation;
mod plan;
mod record;
mod replica;
mod verdict;
mod world;

use std::collections::BTreeMap;

use crate::seeds::Seeds;
use mutation::Mutation;
use plan::{Plan, Target};
use verdict::{Limit, verdict};
use world::World;

/// Seeds without `LEDGER_SEEDS`. At least one of them must find each mutation.
const SEEDS: u64 = 2_000;

const LEDGER: Seeds = Seeds { prefix: "LEDGER", module: "ledger" };

fn run(seed: u64, mutation: Mutation) -> Result<Vec<Limit>, String> {
    let plan = Plan::of(seed);
    verdict(&plan, &World::run(&plan, mutation)?)
}

#[test]
fn no_seed_violates_a_promise() {
    let mut seeds_of: BTreeMap<Limit, usize> = BTreeMap::new();
    for mut limits in LEDGER.assert_all_hold(SEEDS, |seed| run(seed, Mutation::None)) {
        limits.sort();
        limits.dedup();
        limits.into_iter().for_each(|limit| *seeds_of.entry(limit).or_default() += 1);
    }
    println!("seeds that met a limit: {seeds_of:?}");
}

#[test]
fn after_the_first_scrapes_each_request_of_a_healthy_promoted_source_goes_on_whole_and_at_once() {
    LEDGER.assert_all_hold(300, |seed| {
        let plan = Plan::healthy(seed);
        let record = World::run(&plan, Mutation::None)?;
        // The first scrape comes within two intervals. The first distances of an uneven series may look even.
        let warm = |it: &Target| it.intervals[0] * if it.unevenness > 0 { 2 + 10 } else { 2 + 3 };
        let warm = plan.targets.iter().map(warm).max().unwrap_or_default() + plan::BATCH_WAIT_MAX;
        match record.split.iter().find(|at| **at > warm) {
            Some(at) => Err(format!("a request is split at {at}: {:?}", plan.targets)),
            None => verdict(&plan, &record),
        }
    });
}

#[test]
fn up_is_not_stored_as_0_in_a_round_in_which_another_replica_has_reached_the_target() {
    let run = |seed, mutation| {
        let plan = Plan { failed_percent: 20, ..Plan::healthy(seed) };
        match verdict::needless_downs(&plan, &World::run(&plan, mutation)?) {
            0 => Ok(()),
            count => Err(format!("{count} rounds")),
        }
    };
    LEDGER.assert_all_hold(300, |seed| run(seed, Mutation::None));
    LEDGER.assert_all_caught(300, &[Mutation::TakeDownAsValue], run);
}

#[test]
fn every_mutation_is_caught() {
    LEDGER.assert_all_caught(SEEDS, Mutation::ALL, run);
}
