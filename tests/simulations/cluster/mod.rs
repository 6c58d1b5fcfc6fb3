//! A cluster under one seed: production logic on each node, with simulated threads, network,
//! senders and endpoint, before the [judge](crate::judge). The known limits are in [`verdict`]. Each replica also
//! writes to the storage of its [`twin`], and a round that any twin has must not be missing. Every fifth
//! seed has a second [`group`].
//!
//! `CLUSTER_SEEDS=n` runs so many seeds, from `CLUSTER_FROM=n` on; `CLUSTER_SEED=n` runs one alone,
//! and `CLUSTER_TRACE=1` prints its steps. A failure prints the seed and how to run it again.

mod disturbances;
mod endpoint;
mod faults;
mod group;
mod journal;
mod mutation;
mod network;
mod node;
mod plan;
mod record;
mod relay;
mod requests;
mod sender;
mod sending;
mod sources;
mod twin;
mod verdict;
mod world;

use std::collections::{BTreeMap, BTreeSet};

use crate::seeds::Seeds;
use mutation::Mutation;
use plan::Plan;
use verdict::Limit;

/// Seeds without `CLUSTER_SEEDS`: all must pass.
const SEEDS: u64 = 1_000;
/// At least one of these seeds must find each mutation.
const SEEDS_OF_MUTATION: u64 = 400;
/// Seeds of a scene that few of the others come upon.
const SEEDS_OF_SCENE: u64 = 200;

const CLUSTER: Seeds = Seeds { prefix: "CLUSTER", module: "cluster" };

/// Runs one seed; `Err` names the violated promise.
fn run(seed: u64, mutation: Mutation) -> Result<Vec<Limit>, String> {
    world::World::new(Plan::of(seed, mutation)).run()
}

#[test]
fn no_seed_violates_a_promise() {
    let mut counts: BTreeMap<Limit, (usize, usize)> = BTreeMap::new();
    for limits in CLUSTER.assert_all_hold(SEEDS, |seed| run(seed, Mutation::None)) {
        limits.iter().for_each(|limit| counts.entry(*limit).or_default().0 += 1);
        for limit in BTreeSet::from_iter(limits) {
            counts.entry(limit).or_default().1 += 1;
        }
    }
    for (limit, (findings, runs)) in counts {
        println!("{limit:?}: {findings} findings in {runs} runs");
    }
}

#[test]
fn planned_stops_and_sources_that_reach_one_mirror_cost_nothing() {
    let run = |seed, mutation| {
        let limits = world::World::new(Plan::without_failed_nodes(seed, mutation)).run()?;
        // These are limits of a single process too.
        let is_usual = |it: &&Limit| {
            use Limit::*;
            // Without a failure, the verdict grants the last two only to the cluster's first leader.
            matches!(
                it,
                AtBegin
                    | AbsentOnPurpose
                    | StepUnknown
                    | LateOfLostSource
                    | DiedWithBacklog
                    | BelowFloor
                    | UnseenHole
            )
        };
        limits.iter().find(|it| !is_usual(it)).map_or(Ok(()), |limit| Err(format!("{limit:?}")))
    };
    CLUSTER.assert_all_hold(SEEDS_OF_MUTATION, |seed| run(seed, Mutation::None));
    CLUSTER.assert_all_caught(SEEDS_OF_MUTATION, Mutation::OF_TRANSFERS, run);
}

#[test]
fn two_deaths_in_one_outage_violate_no_promise() {
    let run = |seed| world::World::new(Plan::with_two_deaths_in_an_outage(seed)).run();
    CLUSTER.assert_all_hold(SEEDS_OF_SCENE, run);
}

#[test]
fn every_mutation_is_caught() {
    CLUSTER.assert_all_caught(SEEDS_OF_MUTATION, Mutation::ALL, run);
}
