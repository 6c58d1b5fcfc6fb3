//! The ledger under one seed, between simulated replicas and a simulated storage, before the [judge](crate::judge).
//!
//! `LEDGER_SEEDS=n` runs so many seeds, from `LEDGER_FROM=n` on; `LEDGER_SEED=n` runs one alone, and `LEDGER_TRACE=1` prints its requests. A failure
//! prints the seed and the samples around the finding. No seed may fail: the only findings that pass are the
//! [limits](verdict::Limit), which the world recognises and counts. Each replica also writes to the storage of its
//! [`twin`], and a round that any twin has must not be missing.

mod bounds;
mod mutation;
mod plan;
mod record;
mod replica;
mod storage;
mod twin;
mod verdict;
mod world;

use std::collections::BTreeMap;

use highlander::ledger::reports::counts::SampleCounts;

use crate::seeds::Seeds;
use mutation::Mutation;
use plan::{Plan, SETTLED, Target, Values};
use record::Record;
use verdict::{Limit, verdict};
use world::World;

/// Seeds without `LEDGER_SEEDS`. At least one of them must find each mutation.
const SEEDS: u64 = 2_000;

const LEDGER: Seeds = Seeds { prefix: "LEDGER", module: "ledger" };

fn run(plan: Plan, mutation: Mutation) -> Result<Vec<Limit>, String> {
    let (records, mut limits) = (World::run_all(true, &plan, mutation)?, Vec::new());
    for (plan, record) in [&plan].into_iter().chain(plan.neighbour.as_deref()).zip(&records) {
        bounds::check(plan, record)?;
        limits.extend(verdict(plan, record)?);
    }
    Ok(limits)
}

#[test]
fn no_seed_violates_a_promise() {
    assert_promises(Plan::of);
}

#[test]
fn changing_series_and_replicas_that_stand_still_violate_no_promise() {
    assert_promises(Plan::with_changing_series);
}

/// Asserts that no seed fails, and prints how often each limit was met.
fn assert_promises(plan_of: fn(u64) -> Plan) {
    let mut counts: BTreeMap<Limit, (usize, usize)> = BTreeMap::new();
    for mut limits in LEDGER.assert_all_hold(SEEDS, |seed| run(plan_of(seed), Mutation::None)) {
        limits.sort();
        for same in limits.chunk_by(PartialEq::eq) {
            let (findings, runs) = counts.entry(same[0]).or_default();
            (*findings, *runs) = (*findings + same.len(), *runs + 1);
        }
    }
    for (limit, (findings, runs)) in counts {
        println!("{limit:?}: {findings} findings in {runs} runs");
    }
}

#[test]
fn while_the_promoted_source_is_well_the_storage_equals_its_twin_and_nothing_is_missed() {
    let run = |seed, mutation| {
        let plan = Plan::with_well_promoted(seed);
        let record = World::run(&plan, mutation)?;
        // The replicas end within one round, each at its own last scrape.
        verdict::equals_promoted_twin(&plan, &record, SETTLED..plan.last_scrape() - 160_000)?;
        match record.counts.iter().find(|it| it.late + it.before_first > 0) {
            Some(counts) => Err(format!("{counts:?}: {:?}", plan.targets)),
            None => Ok(()),
        }
    };
    LEDGER.assert_all_hold(SEEDS / 2, |seed| run(seed, Mutation::None));
    LEDGER.assert_all_caught(SEEDS / 2, &[Mutation::FillBySeries], run);
}

#[test]
fn a_query_sees_the_whole_scrape_of_one_replica() {
    let run = |seed, mutation| {
        let plan = Plan::with_missed_scrapes(seed);
        let record = World::run(&plan, mutation)?;
        verdict(&plan, &record)?;
        verdict::judge_queries(&plan, &record)
    };
    let fills = LEDGER.assert_all_hold(SEEDS / 2, |seed| run(seed, Mutation::None));
    assert!(fills.iter().sum::<usize>() > fills.len(), "the standbys fill in");
    LEDGER.assert_all_caught(SEEDS / 2, &[Mutation::FillBySeries, Mutation::LeaveOrphans], run);
}

#[test]
fn at_the_limit_of_series_the_storage_has_the_promoted_twins_samples_as_early() {
    let run = |seed, mutation| {
        let plan = Plan::at_series_limit(seed);
        let record = World::run(&plan, mutation)?;
        verdict(&plan, &record)?;
        let limited = &plan.faults[0].0;
        verdict::equals_promoted_twin(&plan, &record, limited.start + 200_000..limited.end)
    };
    LEDGER.assert_all_hold(300, |seed| run(seed, Mutation::None));
    LEDGER.assert_all_caught(300, &[Mutation::RetryAtSeriesLimit], run);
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
fn few_requests_are_split_when_targets_come_and_go() {
    let counts = LEDGER.assert_all_hold(300, |seed| {
        let mut plan = Plan::healthy(seed);
        // One target of a seat's two to four lives for a part of the run.
        plan.targets[0].life = 200_000..200_000 + plan.dice.between(20_000, 300_000);
        let record = World::run(&plan, Mutation::None)?;
        verdict(&plan, &record)?;
        let is_warm = |at: &u64| *at >= 200_000;
        let pushes = record.pushed.iter().enumerate().flat_map(|(replica, pushed)| {
            let own = pushed.iter().map(|(at, ..)| *at).filter(is_warm);
            own.filter(|at| record.was_promoted(replica, *at)).collect::<Vec<_>>()
        });
        Ok((record.split.iter().filter(|at| is_warm(at)).count(), pushes.count()))
    });
    let (split, all) = counts.iter().fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
    println!(
        "{split} of {all} requests of the promoted sources were split, in {} runs",
        counts.len()
    );
    // A target's end is one scrape, which comes in up to three requests.
    assert!((1..=4 * counts.len()).contains(&split), "{split}");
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
fn a_relabelling_that_one_replica_gets_first_doubles_no_sum_for_a_round() {
    let judged = LEDGER.assert_all_hold(SEEDS, |seed| {
        let plan = Plan::relabelling(seed);
        let record = World::run(&plan, Mutation::None)?;
        match verdict::judge_relabelling(&plan, &record) {
            // The two forms of the series change with the promoted source.
            Err(_) if record.has_failed_over(&plan) => Ok(false),
            result => result.map(|()| true),
        }
    });
    let excused = judged.iter().filter(|it| !**it).count();
    assert!(excused <= judged.len() / 500, "{excused} runs");
}

#[test]
fn a_counter_that_each_replica_counts_for_itself_stays_with_one() {
    let run = |seed, mutation| {
        let plan = Plan::with_own_counters(seed);
        let record = World::run(&plan, mutation)?;
        bounds::check(&plan, &record)?;
        verdict::judge_own_counters(&plan, &record)
    };
    LEDGER.assert_all_hold(300, |seed| run(seed, Mutation::None));
    LEDGER.assert_all_caught(300, &[Mutation::FillOwnCounters], run);
}

#[test]
fn counters_that_each_replica_counts_for_itself_stall_no_sender_whatever_fails() {
    LEDGER.assert_all_hold(300, |seed| {
        let plan = Plan { values: Values::OwnCounters, ..Plan::with_changing_series(seed) };
        bounds::check(&plan, &World::run(&plan, Mutation::None)?)
    });
}

#[test]
fn a_common_counter_with_bursts_and_resets_is_filled_like_any_series() {
    LEDGER.assert_all_hold(300, |seed| {
        let plan = Plan { values: Values::CommonCounters, ..Plan::of(seed) };
        verdict(&plan, &World::run(&plan, Mutation::None)?)
    });
}

#[test]
fn the_reported_numbers_are_the_judges_but_for_a_round_at_each_end_of_a_gap() {
    let missing = LEDGER.assert_all_hold(SEEDS, |seed| {
        // Only a series with one even interval has rounds that can be counted.
        let mut plan = Plan::of(seed);
        for target in plan.targets.iter_mut().filter(|_| seed % 4 != 0) {
            (target.unevenness, target.intervals[1]) = (0, target.intervals[0]);
        }
        let has_rounds =
            plan.targets.iter().all(|it| it.unevenness == 0 && it.intervals[0] == it.intervals[1]);
        let record = World::run(&plan, Mutation::None)?;
        verdict(&plan, &record)?;
        // Nobody knows whether the storage has a sample that it has throttled first, and denied then.
        let ways = || record.series.iter().flat_map(|it| it.taken.values());
        let has_rounds =
            has_rounds && !ways().any(|it| it.told_throttled.is_some() && it.denied.is_some());
        let missing = has_rounds.then(|| verdict::missing_rounds(&plan, &record));
        let sum = |of: fn(&SampleCounts) -> u64| record.counts.iter().map(of).sum::<u64>();
        let missed = sum(|it| it.late + it.before_first);
        if missing.is_some_and(|[least, most]| !(least..=most).contains(&missed)) {
            return Err(format!("{missed} rounds are reported as missed, and {missing:?} are"));
        }
        let judged = (record.filled, record.refused);
        let reported = (sum(|it| it.filled), [sum(|it| it.rejected), sum(|it| it.denied)]);
        // A sample that its sender repeats after all was counted when it was given up.
        let given_up = ways().filter(|it| it.throttled.is_some()).count() as u64;
        let repeated = ways().any(|it| it.told_throttled.is_some() && it.last_taken > it.taken);
        let throttled = sum(|it| it.throttled);
        if throttled < given_up || throttled > given_up && !repeated {
            return Err(format!("{throttled} are reported as throttled, and {given_up} are"));
        }
        match reported == judged {
            true => Ok(missing.map(|_| missed)),
            false => Err(format!("reported {reported:?}, judged {judged:?}")),
        }
    });
    let compared: Vec<u64> = missing.iter().copied().flatten().collect();
    let (some, rounds) =
        (compared.iter().filter(|it| **it > 0).count(), compared.iter().sum::<u64>());
    println!("{} runs compared, {some} of those with {rounds} missing rounds", compared.len());
    assert!(some >= missing.len() / 100);
}

#[test]
fn the_shortcuts_change_nothing() {
    LEDGER.assert_all_hold(SEEDS, |seed| {
        let plan = match seed % 8 {
            0 | 4 => Plan::relabelling(seed),
            1 => Plan::with_own_counters(seed),
            2 => Plan::with_well_promoted(seed),
            3 | 5 => Plan::with_changing_series(seed),
            _ => Plan::of(seed),
        };
        let [plain, quick] = [false, true].map(|uses_fast_path| {
            let records = World::run_all(uses_fast_path, &plan, Mutation::None)?;
            Ok::<_, String>(Vec::from_iter(records.into_iter().map(|it| Record { steps: 0, ..it })))
        });
        let is_same = plain? == quick?;
        is_same.then_some(()).ok_or_else(|| "the ledgers differ".into())
    });
}

#[test]
fn every_mutation_is_caught() {
    LEDGER.assert_all_caught(SEEDS, Mutation::ALL, |seed, mutation| run(Plan::of(seed), mutation));
}
