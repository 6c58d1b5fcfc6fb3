//! Sources that share one URL, under one seed: shards, replicas, a ruler, with replica labels or without.
//! The samples alone tell who is a replica of whom.
//!
//! Registry, ticker, census, coordinator and replay buffers are those of the program, on a simulated
//! clock. Senders, network and storage are simulated. Each series is checked on its own: nothing that a
//! source was acknowledged is missing, and nobody's data comes twice. Memory stays within its bound.
//!
//! Seeds beyond the default ones can fail, when faults meet: 34 of a million small ones at commit 13dc814. 8 miss samples, 23 store
//! samples out of order, and 3 change the replica too often. In each, a source or the storage fails within the first
//! scrapes of a source. These show the kinds:
//!
//! | seeds | cause |
//! |---|---|
//! | 56720, 215185, 569024 | A newcomer takes a vacant seat before its place is known. |
//! | 361893, 560480, 621769 | Two shards have one seat in turn, and the samples of one cover the other's in a series that both send. |
//! | 149553 | Only a series that all shards send is listed of a source, so it follows another shard. |
//! | 397298, 998496 | A source of another shard follows the promoted one before its place is known. |
//! | 744033, 747080, 793157 | A young promoted source dies or is cut off, and its first hole is not filled. |
//! | 166279, 325999 | The backlog after an outage of the storage looks like holes. |
//!
//! The large seeds 371023, 408932 and 422727 fail too.
//!
//! `SEATS_SEEDS=n` runs so many seeds, from `SEATS_FROM=n` on, each `SEATS_STEP=n`-th; `SEATS_SEED=n,m` runs some alone.
//! For the small plans these begin with `SMALL_SEATS`.
//! `SEATS_TRACE=1` prints its steps, `SEATS_TARGET=n` what is stored of one target, and when.

mod check;
mod journal;
mod lead;
mod member;
mod mutation;
mod plan;
mod proxy;
mod restarts;
mod short_window;
mod storage;
mod world;

use crate::seeds::Seeds;
use mutation::Mutation;
use plan::{Naming, Plan, Scale};

/// Seeds without `SEATS_SEEDS`: all must pass.
const SEEDS: u64 = 10_000;
/// At least one of these seeds must find each mutation.
const SEEDS_OF_MUTATION: u64 = 3_000;

const SEATS: Seeds = Seeds { prefix: "SEATS", module: "seats" };
const SMALL: Seeds = Seeds { prefix: "SMALL_SEATS", module: "seats::small" };

/// Runs one seed; `Err` names the violated promise.
fn run(seed: u64, mutation: Mutation) -> Result<(), String> {
    world::World::new(Plan::of(seed, &Scale::LARGE, mutation)).run()
}

fn run_small(seed: u64, mutation: Mutation) -> Result<(), String> {
    world::World::new(Plan::of(seed, &Scale::SMALL, mutation)).run()
}

#[test]
fn no_seed_loses_or_doubles_a_series_whoever_sends_it() {
    SEATS.assert_all_hold(SEEDS, |seed| run(seed, Mutation::None));
}

#[test]
fn seeds_that_have_found_a_fault_hold() {
    let ended_after_common_series = [92_604, 322_456];
    let began_with_common_series = [437_823, 852_503, 889_627];
    let first_rounds_as_backlog = [130_263, 234_207, 335_863];
    let steps_of_another_shard = [25_207, 30_879, 318_423];
    let storage_down_from_the_start = [158_559, 318_967];
    let heavier_one_joined_in_backlog = [112_407];
    let first_rounds_in_turns = [17_231, 114_079, 364_351];
    let standby_restarted_before_the_hole = [6_978];
    let all: [&[u64]; 8] = [
        &standby_restarted_before_the_hole,
        &ended_after_common_series,
        &began_with_common_series,
        &first_rounds_as_backlog,
        &steps_of_another_shard,
        &storage_down_from_the_start,
        &heavier_one_joined_in_backlog,
        &first_rounds_in_turns,
    ];
    for seed in all.concat() {
        assert_eq!(run(seed, Mutation::None), Ok(()), "SEED={seed}");
    }
}

#[test]
fn a_promoted_source_that_ends_while_others_are_listed_has_a_seat_when_it_is_back() {
    let run = |at| Some((at, world::World::new(Plan::of_a_lone_source_that_ends(at)).run().err()?));
    let failed: Vec<(u64, String)> = (4_000..100_000).step_by(500).filter_map(run).collect();
    assert_eq!(failed, []);
}

#[test]
fn replicas_that_share_an_address_without_names_are_noticed() {
    let remedies = [
        (Naming::UnknownLabels, "set --replica-labels prometheus_replica:"),
        (Naming::Addresses, "Give each a name with highlander_source in its URL"),
    ];
    for (naming, remedy) in remedies {
        let mut world = world::World::new(Plan::behind_one_address(naming));
        // Both are stored: nothing tells them apart.
        let _ = world.run();
        let notes = world.notes();
        assert!(notes.len() == 1 && notes[0].contains(remedy), "{notes:?}");
    }
}

#[test]
fn every_mutation_is_caught() {
    SEATS.assert_all_caught(SEEDS_OF_MUTATION, Mutation::ALL, run);
}

mod small {
    use super::*;

    #[test]
    fn no_seed_loses_or_doubles_a_series_while_sources_are_placed() {
        SMALL.assert_all_hold(SEEDS, |seed| run_small(seed, Mutation::None));
    }

    #[test]
    fn seeds_that_have_found_a_fault_hold() {
        let seat_forgotten_in_a_census = [8, 2_545, 14_205];
        let died_as_the_lease_ended = [653, 26_706];
        let backlog_faster_than_a_round = [30_382, 30_526, 44_886];
        let died_before_the_census = [47_612, 104_861, 111_621];
        let sketch_of_an_earlier_source = [179_657, 238_458];
        let refused_after_common_series = [280_479, 292_655, 399_287, 410_751];
        let died_without_a_list = [167_709, 270_635, 346_443];
        let young_standby_restarted = [263_948, 340_685, 443_200];
        let unplaced_beside_a_replica = [789_993, 889_169];
        let all: [&[u64]; 9] = [
            &unplaced_beside_a_replica,
            &seat_forgotten_in_a_census,
            &died_as_the_lease_ended,
            &backlog_faster_than_a_round,
            &died_before_the_census,
            &sketch_of_an_earlier_source,
            &refused_after_common_series,
            &died_without_a_list,
            &young_standby_restarted,
        ];
        for seed in all.concat() {
            assert_eq!(run_small(seed, Mutation::None), Ok(()), "SEED={seed}");
        }
    }

    #[test]
    fn every_mutation_is_caught() {
        SMALL.assert_all_caught(SEEDS_OF_MUTATION, Mutation::ALL, run_small);
    }
}
