//! A cluster under one seed: production logic on each node, with simulated threads, network,
//! senders and endpoint, before the [judge](crate::judge). Each replica also writes to the storage of its [`twin`].
//! No seed may break the [`law`], and the other duties are [rates](crate::rates). Every fifth seed has a second [`group`].
//!
//! `CLUSTER_SEEDS=n` runs so many seeds, from `CLUSTER_FROM=n` on; `CLUSTER_SEED=n` runs one alone,
//! and `CLUSTER_TRACE=1` prints its steps. A failure prints the seed and how to run it again.

mod disturbances;
mod endpoint;
mod faults;
mod group;
mod journal;
mod law;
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

use crate::rates::Tally;
use crate::seeds::Seeds;
use mutation::Mutation;
use plan::Plan;
use world::World;

/// Seeds without `CLUSTER_SEEDS`: all must pass.
const SEEDS: u64 = 1_000;
/// At least one of these seeds must find each mutation.
const SEEDS_OF_MUTATION: u64 = 400;
/// Seeds of a scene that few of the others come upon.
const SEEDS_OF_SCENE: u64 = 200;

const CLUSTER: Seeds = Seeds { prefix: "CLUSTER", module: "cluster" };

/// Runs one seed; `Err` names the violated promise.
fn run(seed: u64, mutation: Mutation) -> Result<Tally, String> {
    World::new(Plan::of(seed, mutation)).run()
}

#[test]
fn the_promoted_source_flows_whatever_fails() {
    CLUSTER.assert_world("cluster", SEEDS, |seed| run(seed, Mutation::None));
}

#[test]
fn the_promoted_source_flows_past_refused_samples_slow_standbys_and_rulers() {
    let run = |seed| World::new(Plan::with_hindrances(seed)).run();
    CLUSTER.assert_world("cluster, hindrances", SEEDS_OF_MUTATION, run);
}

#[test]
fn planned_stops_and_sources_that_reach_one_mirror_cost_next_to_nothing() {
    let run = |seed, mutation| World::new(Plan::without_failed_nodes(seed, mutation)).run();
    CLUSTER.assert_world("cluster, planned stops", SEEDS_OF_MUTATION, |seed| {
        run(seed, Mutation::None)
    });
    if CLUSTER.is_default() {
        CLUSTER.assert_all_noticed(
            SEEDS_OF_MUTATION,
            (Mutation::None, Mutation::OF_TRANSFERS),
            run,
        );
    }
}

#[test]
fn the_promoted_source_flows_after_two_deaths_in_one_outage() {
    let run = |seed| World::new(Plan::with_two_deaths_in_an_outage(seed)).run();
    CLUSTER.assert_world("cluster, two deaths", SEEDS_OF_SCENE, run);
}

#[test]
fn the_hold_dir_outlasts_the_death_of_all_nodes_in_an_outage() {
    let run = |seed, mutation| World::new(Plan::with_all_killed_in_an_outage(seed, mutation)).run();
    CLUSTER.assert_world("cluster, all killed", SEEDS_OF_SCENE, |seed| run(seed, Mutation::None));
    if CLUSTER.is_default() {
        let mutations = (Mutation::None, &[Mutation::IgnoreJournal][..]);
        CLUSTER.assert_all_noticed(SEEDS_OF_SCENE / 10, mutations, run);
    }
}

#[test]
fn every_mutation_is_caught() {
    CLUSTER.assert_all_noticed(SEEDS_OF_MUTATION, (Mutation::None, Mutation::ALL), run);
}
