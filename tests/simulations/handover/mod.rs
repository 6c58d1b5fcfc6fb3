//! The hand-over under one seed: production logic, simulated senders, cores, network and endpoint.
//!
//! `SIM_SEEDS=n` runs so many seeds, from `SIM_FROM=n` on; `SIM_SEED=n` runs one alone, and
//! `SIM_TRACE=1` prints its steps. A failure prints the seed and how to run it again. `SIM_SHRINK=1` prints
//! what a failed seed needs: its plan without all that can be taken away.
//!
//! Seeds beyond the default ones can fail, when faults meet: about one in a thousand. A gap is printed with its
//! [`cause::Cause`].
//!
//! | in a million | cause of the gap, or other violation |
//! |--:|---|
//! | 378 | `Overtaken`: whatever is older than the newest sample counts as delivered |
//! | 201 | `HoleInHandover` |
//! | 119 | `HoleLikeRhythm`: the source dies again and again, or behind a proxy with HTTP/1.0 |
//! | 110 | `ClockAhead` |
//! | 104 | `RhythmUnknown` |
//! | 65 | `SeriesBehind` |
//! | 55 | `StandbyBehind`, as with too little memory |
//! | 41 | `SuspicionCleared` |
//! | 30 | `LateTarget` |
//! | 10 | `JumpUnseen` |
//! | 52 | a series changes its replica too often, as in a replay of several standbys |
//! | 15 | see below |
//!
//! These have no [`cause::Cause`] of their own:
//!
//! | seeds | cause |
//! |---|---|
//! | 474948, 509369, 764860 | After an outage of all sources, the backlog of the standby does not fit into the memory. It is waited for 30 s, then the source with the hole goes on. |
//! | 396817, 640102 | A source that was refused for lack of memory is still behind when it dies, with the only samples of a short series. |
//! | 415818, 557211, 819988 | A lone source whose samples come 3 s late dies just after all its requests were dropped. Older samples count as delivered. |
//! | 553199, 956410 | Like `Overtaken`, but the endpoint has rejected the newer sample. |
//! | 323640, 972625 | A request of the new source was overtaken, comes after the end of the hand-over, and is not filtered. |
//! | 355895 | The new source stands still for 12 s with a backlog. The hand-over ends meanwhile, so an old sample is not filtered. |
//! | 410790 | Like `Overtaken`, of a source that is replaced and promoted again before its backlog is out. |
//! | 711928 | The check is too strict: each order for a lighter source without a pin makes two promotions. |

mod cause;
mod message;
mod mutation;
mod plan;
mod proxy;
mod shrink;
mod ticker;
mod world;

use crate::seeds::Seeds;
use mutation::Mutation;
use plan::Plan;

/// Seeds without `SIM_SEEDS`: all must pass.
const SEEDS: u64 = 1_000;
/// At least one of these seeds must find each mutation.
const SEEDS_OF_MUTATION: u64 = 2_000;

const SIM: Seeds = Seeds { prefix: "SIM", module: "handover" };

/// Runs one seed; `Err` names the violated promise.
fn run(seed: u64, mutation: Mutation) -> Result<(), String> {
    let plan = Plan::of(seed, mutation);
    let is_to_shrink = std::env::var("SIM_SHRINK").is_ok();
    world::IS_SHRINKING.set(is_to_shrink);
    let result = world::World::new(plan.clone()).run();
    if !is_to_shrink {
        return result;
    }
    result.map_err(|what| {
        let (plan, simplest) = shrink::shrink(plan, what.clone());
        format!("{what}\n  needs {}\n  {simplest}", shrink::describe(&plan))
    })
}

#[test]
fn no_seed_violates_a_promise() {
    SIM.assert_all_hold(SEEDS, |seed| run(seed, Mutation::None));
}

#[test]
fn healthy_sources_keep_their_seat_whatever_their_pauses_are() {
    SIM.assert_all_hold(100, |seed| {
        let mut world = world::World::new(Plan::healthy(seed));
        world.run()?;
        let promotions = world.promotions();
        if promotions == 1 { Ok(()) } else { Err(format!("{promotions} promotions")) }
    });
}

#[test]
fn seeds_that_have_found_a_fault_hold() {
    // A fallback under suspicion; standbys with a hole of their own in a replay; memory that is full of
    // doubts; a shard that is behind in a replay; two replays of hundreds of requests; a watermark that is newer than
    // dropped requests.
    for seed in [3028, 4555, 15_176, 25_062, 28_873, 54_597, 80_649, 49_785, 122_715, 218_361] {
        assert_eq!(run(seed, Mutation::None), Ok(()), "SEED={seed}");
    }
}

#[test]
fn every_mutation_is_caught() {
    SIM.assert_all_caught(SEEDS_OF_MUTATION, Mutation::ALL, run);
}
