//! The ledger under one seed, between simulated replicas and a simulated storage, before the [judge](crate::judge).
//!
//! Each replica also writes to the storage of its [`twin`]. In every world, no seed may break the [`law`], and no
//! fixed seed the [`bounds`]. The other duties are [rates](crate::rates).
//!
//! `LEDGER_SEEDS=n` runs so many seeds, from `LEDGER_FROM=n` on, and `LEDGER_FINDINGS=1` lists those that add to a rate.
//! `LEDGER_SEED=n` runs one alone, and `LEDGER_TRACE=1` prints its requests and findings.

mod bounds;
mod law;
mod mutation;
mod plan;
mod record;
mod replica;
mod storage;
mod twin;
mod verdict;
mod world;

use highlander::ledger::state::counts::SampleCounts;

use crate::rates::Tally;
use crate::seeds::{Seeds, assert_pinned};
use mutation::Mutation;
use plan::{Plan, SETTLED, Target, Values};
use record::Record;
use world::{World, is_traced};

/// Seeds without `LEDGER_SEEDS`.
const SEEDS: u64 = 2_000;
/// Seeds of a world with few kinds of runs, and of each mutation.
const FEW_SEEDS: u64 = 300;

const LEDGER: Seeds = Seeds { prefix: "LEDGER", module: "ledger" };

type PlanOf = fn(u64) -> Plan;

/// A world's own check of a run. A run that fails it counts in a rate.
type Check = fn(&Plan, &Record) -> Result<(), String>;

const NO_CHECK: Check = |_, _| Ok(());

/// Judges the group and its neighbour. `Err`: the law or a bound is broken.
fn judge(plan: &Plan, records: &[Record], check: Check) -> Result<Tally, String> {
    let (mut tallies, mut is_bounded) = (Vec::new(), true);
    for (plan, record) in [plan].into_iter().chain(plan.neighbour.as_deref()).zip(records) {
        law::check(plan, record)?;
        // A sender that restarts in an outage has a second window, which a rare seed fills.
        match bounds::check(plan, record) {
            Err(_) if LEDGER.is_unseen() => is_bounded = false,
            result => result?,
        }
        tallies.push(verdict::tally(plan, record, plan.judged_from..i64::MAX));
    }
    let mut tally = tallies.into_iter().sum::<Tally>();
    tally.runs = 1;
    if let Err(what) = check(plan, &records[0]).and(records.iter().try_for_each(bounds::check_work))
    {
        tally.add_wrong_run();
        if is_traced() {
            println!("{what}");
        }
    } else if !is_bounded {
        tally.add_wrong_run();
    }
    Ok(tally)
}

fn run(plan: &Plan, mutation: Mutation, check: Check) -> Result<Tally, String> {
    judge(plan, &World::run_all(true, plan, mutation)?, check)
}

/// Asserts the law and the rates of a world.
fn assert_world(world: &str, seeds: u64, plan_of: PlanOf, check: Check) {
    LEDGER.assert_world(world, seeds, |seed| run(&plan_of(seed), Mutation::None, check));
}

#[test]
fn one_fault_at_a_time_costs_nothing() {
    assert_world("plain", SEEDS / 2, Plan::plain, NO_CHECK);
}

#[test]
fn the_promoted_source_flows_whatever_fails_and_the_losses_are_reported() {
    assert_world("mixed", SEEDS, Plan::of, check_reports);
}

#[test]
fn the_promoted_source_flows_while_series_change_and_replicas_stand_still() {
    assert_world("changing", SEEDS, Plan::with_changing_series, NO_CHECK);
}

#[test]
fn the_promoted_source_flows_past_refused_samples_slow_standbys_and_odd_targets() {
    assert_world("hindrances", SEEDS, Plan::with_hindrances, NO_CHECK);
}

#[test]
fn the_promoted_source_flows_through_an_endpoint_with_a_filter() {
    assert_world("filter", SEEDS, Plan::with_filter, NO_CHECK);
}

#[test]
fn the_promoted_source_flows_when_it_takes_over_under_a_lasting_rate_limit() {
    assert_world("rate limit", SEEDS / 2, Plan::with_failovers_at_limit, NO_CHECK);
}

#[test]
fn an_old_backlog_fills_what_the_storage_takes_late_and_is_not_stored_again() {
    assert_world("long cut", FEW_SEEDS, Plan::with_long_cut, NO_CHECK);
}

#[test]
fn a_target_that_has_begun_in_a_gap_of_the_promoted_source_is_filled_from_its_start() {
    assert_world("born in a gap", FEW_SEEDS, Plan::with_target_born_in_gap, NO_CHECK);
}

#[test]
fn seeds_that_have_stalled_the_promoted_source_stall_it_no_more() {
    for seed in [12_789, 61_169] {
        for plan_of in [Plan::of, Plan::with_changing_series, Plan::with_own_counters_and_any_fault]
        {
            assert_eq!(run(&plan_of(seed), Mutation::None, NO_CHECK).err(), None, "{seed}");
        }
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "slow unoptimised")]
fn seeds_that_have_delayed_or_dropped_a_sample_of_the_promoted_source_do_so_no_more() {
    let plans = [
        // A probe gets a 429, and the storage keeps it.
        Plan::with_hindrances(7_017_296),
        Plan::with_changing_series(7_014_369),
        // A backlog of an exporter whose clock is ahead.
        Plan::with_hindrances(8_005_543),
        // A marker follows values that the storage has kept in spite of a 429.
        Plan::with_own_counters_and_any_fault(8_007_916),
        // A retry, whose later samples are still held with its first attempt.
        Plan::of(8_003_202),
        // The standby is ahead, and has a longer interval already.
        Plan::of(8_021_291),
        // The storage refuses the held rest of a request for ever, which its sender has dropped.
        Plan::with_hindrances(9_034_996),
        Plan::with_hindrances(9_080_858),
        // It refuses the held rest of a request for ever, and has rejected the forwarded part.
        Plan::with_hindrances(179_916_354_500_532),
        // Requests arrive in an outage just while a retry is in flight.
        Plan::of(7_006_649),
        Plan::of(8_004_594),
        // A retry comes after a long standstill.
        Plan::with_hindrances(9_042_753),
        Plan::with_changing_series(9_019_887),
        // The held rest of a request that got a 401 meets an outage.
        Plan::with_changing_series(9_115_581),
        Plan::of(9_111_951),
        // Such a rest fails itself, and the source's next sample overtakes it.
        Plan::with_hindrances(21_001_388),
        Plan::of(21_001_977),
        // A mute storage has kept a probe.
        Plan::with_hindrances(9_059_481),
        Plan::with_hindrances(9_111_318),
        // The series' interval spans a gap, or dates from before a reload.
        Plan::of(9_080_177),
        Plan::of(9_073_760),
        Plan::with_hindrances(9_058_318),
        Plan::with_hindrances(21_004_795),
        Plan::with_changing_series(20_002_138),
        // A standby's value is stored after a marker, and before the promoted source's.
        Plan::with_hindrances(9_039_719),
        Plan::with_hindrances(9_092_677),
        Plan::with_changing_series(9_057_405),
        // A series has copied a short interval, which its `up` corrects just afterwards.
        Plan::with_own_counters_and_any_fault(179_907_456_400_090),
        // A standby keeps retrying an old request that the storage refuses.
        Plan::with_hindrances(179_907_456_400_553),
        // Memory is short during a long Retry-After.
        Plan::with_hindrances(9_076_002),
        // No source is live, and the storage refuses a standby's marker for ever.
        Plan::with_hindrances(9_105_771),
        // The source is refused under a lasting limit, during a long Retry-After.
        Plan::with_hindrances(17),
        // A sender that retries a 429 backs off for long after a 503.
        Plan::with_changing_series(1_585),
        // In a catch-up, a shard whose series come and go leaps ahead of all that its source has sent.
        Plan::with_changing_series(179_908_049_501_570),
        // A slow sender's request hangs at a mute storage.
        Plan::with_hindrances(9_037_531),
        // The source gets a target that a standby with a backlog has had before.
        Plan::with_hindrances(179_902_891_700_761),
        // A standby's sample in the source's round is given up under a lasting limit.
        Plan::of(179_903_561_001_418),
        Plan::with_failovers_at_limit(6_003_978),
        Plan::with_failovers_at_limit(6_006_023),
        // The source is lost under such a limit, and returns before another has taken its seat.
        Plan::with_failovers_at_limit(5_000_370),
        Plan::with_failovers_at_limit(6_015_232),
        // A new promoted source sends, after the failover, a series that the lost one never had.
        Plan::with_changing_series(1_774),
    ];
    // Some of them need the 429 to reach the sender.
    for retries_rate_limits in [false, true] {
        assert_pinned(&plans, |plan| {
            run(&Plan { retries_rate_limits, ..plan.clone() }, Mutation::None, NO_CHECK)
        });
    }
}

#[test]
fn a_sender_may_be_late_behind_what_its_twin_has_dropped_only_if_a_503_has_made_it_keep_that() {
    // The storage answers 429 for minutes, and the backlog then takes a while to send.
    let plan = Plan { retries_rate_limits: false, ..Plan::with_hindrances(11_058_318) };
    let run = || World::run_all(true, &plan, Mutation::None).expect("the run ends").remove(0);
    let [mut never_refused, mut never_dropped] = [run(), run()];
    assert_eq!(law::check(&plan, &never_refused), Ok(()));
    never_refused.refusals.clear();
    never_dropped.series.iter_mut().for_each(|it| it.dropped_by_twins.clear());
    assert!(
        law::check(&plan, &never_refused).is_err() && law::check(&plan, &never_dropped).is_err()
    );
}

#[test]
fn samples_that_a_sender_has_dropped_do_not_keep_it_out_while_the_storage_refuses_them() {
    // Memory is short, and the held rests of three requests that got a 429 get a 500 for ever.
    let plan = Plan { retries_rate_limits: false, ..Plan::with_hindrances(11_284_198) };
    assert_eq!(run(&plan, Mutation::None, NO_CHECK).err(), None);
}

#[test]
fn forgetting_a_request_may_settle_another_that_is_being_forgotten() {
    assert_eq!(run(&Plan::of(23_217), Mutation::None, NO_CHECK).err(), None);
}

#[test]
fn while_the_promoted_source_is_well_the_storage_equals_its_twin_and_nothing_is_missed() {
    assert_world("well promoted", SEEDS / 2, Plan::with_well_promoted, check_twin);
}

#[test]
fn a_query_sees_the_whole_scrape_of_one_replica() {
    assert_world("missed scrapes", SEEDS / 2, Plan::with_missed_scrapes, verdict::judge_queries);
}

#[test]
fn at_the_limit_of_series_the_storage_has_the_promoted_twins_samples_as_early() {
    assert_world("series limit", FEW_SEEDS, Plan::at_series_limit, check_twin_at_limit);
}

#[test]
fn requests_of_a_healthy_promoted_source_go_on_whole_and_at_once_unless_a_target_comes_or_goes() {
    let plan_of = |seed| {
        let mut plan = Plan::healthy(seed);
        if seed.is_multiple_of(2) {
            plan.targets[0].life = SETTLED..SETTLED + plan.dice.between(20_000, 300_000);
        }
        plan
    };
    let check: Check = |plan, record| {
        // The first scrape comes within two intervals. The first distances of an uneven series may look even.
        let warm = |it: &Target| it.intervals[0] * if it.unevenness > 0 { 2 + 10 } else { 2 + 3 };
        let warm = plan.targets.iter().map(warm).max().unwrap_or_default() + plan::BATCH_WAIT_MAX;
        // A target's end is one scrape, which comes in up to three requests.
        let allowed = if plan.targets[0].life.start > 0 { 4 } else { 0 };
        match record.split.iter().filter(|at| **at > warm).nth(allowed) {
            Some(at) => Err(format!("a request is split at {at}: {:?}", plan.targets)),
            None => Ok(()),
        }
    };
    assert_world("healthy", 2 * FEW_SEEDS, plan_of, check);
}

#[test]
fn up_is_not_stored_as_0_in_a_round_in_which_another_replica_has_reached_the_target() {
    assert_world("failed scrapes", FEW_SEEDS, Plan::with_failed_scrapes, check_downs);
}

#[test]
fn a_relabelling_that_one_replica_gets_first_doubles_no_sum_for_a_round() {
    assert_world("relabelling", SEEDS / 2, Plan::relabelling, verdict::judge_relabelling);
}

#[test]
fn a_rollout_that_replaces_a_target_doubles_no_sum() {
    assert_world("rollout", SEEDS / 2, Plan::rollout, verdict::judge_rollout);
}

#[test]
fn a_target_has_one_set_of_labels_in_each_round() {
    assert_world("other labels", FEW_SEEDS, Plan::with_other_labels, verdict::judge_labels);
}

#[test]
fn a_counter_that_each_replica_counts_for_itself_stays_with_one() {
    assert_world("own counters", FEW_SEEDS, Plan::with_own_counters, verdict::judge_own_counters);
}

#[test]
fn counters_that_each_replica_counts_for_itself_stall_no_sender_whatever_fails() {
    assert_world("own counters, mixed", FEW_SEEDS, Plan::with_own_counters_and_any_fault, NO_CHECK);
}

#[test]
fn a_common_counter_with_bursts_and_resets_is_filled_like_any_series() {
    let plan_of = |seed| Plan { values: Values::CommonCounters, ..Plan::of(seed) };
    assert_world("common counters", FEW_SEEDS, plan_of, NO_CHECK);
}

#[test]
fn replicas_that_stand_still_are_filled_in_also_among_failing_scrapes() {
    assert_world("pauses", FEW_SEEDS, |seed| Plan::with_pauses(seed, 0), NO_CHECK);
    assert_world(
        "pauses, failed scrapes",
        FEW_SEEDS,
        |seed| Plan::with_pauses(seed, 10),
        check_downs,
    );
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs many seeds")]
fn every_mutation_is_caught() {
    let worlds: &[(PlanOf, Check, &[Mutation])] = &[
        (Plan::plain, NO_CHECK, Mutation::OF_PLAIN_WORLD),
        (Plan::of, check_reports, Mutation::ALL),
        (Plan::with_hindrances, NO_CHECK, Mutation::HINDRANCES),
        (Plan::with_filter, NO_CHECK, &[Mutation::TakeUnsentAsProof]),
        (Plan::with_long_cut, NO_CHECK, &[Mutation::ForgetEndedSeries, Mutation::DropLateSamples]),
        (Plan::with_well_promoted, check_twin, &[Mutation::FillBySeries]),
        (
            Plan::with_missed_scrapes,
            verdict::judge_queries,
            &[Mutation::FillBySeries, Mutation::LeaveOrphans],
        ),
        (Plan::at_series_limit, check_twin_at_limit, &[Mutation::RetryAtSeriesLimit]),
        (Plan::with_failed_scrapes, check_downs, &[Mutation::TakeDownAsValue]),
        (|seed| Plan::with_pauses(seed, 0), NO_CHECK, &[Mutation::AwaitNoStandby]),
        (Plan::rollout, verdict::judge_rollout, &[Mutation::PairNobody]),
        (Plan::with_own_counters, verdict::judge_own_counters, &[Mutation::FillOwnCounters]),
    ];
    for &(plan_of, check, mutations) in worlds {
        let run = |seed, mutation| run(&plan_of(seed), mutation, check);
        LEDGER.assert_all_noticed(FEW_SEEDS, (Mutation::None, mutations), run);
    }
}

fn check_twin(plan: &Plan, record: &Record) -> Result<(), String> {
    // The replicas end within one round, each at its own last scrape.
    verdict::equals_promoted_twin(plan, record, SETTLED..plan.last_scrape() - 160_000)?;
    match record.counts.iter().find(|it| it.late + it.before_first > 0) {
        Some(counts) => Err(format!("{counts:?}: {:?}", plan.targets)),
        None => Ok(()),
    }
}

fn check_twin_at_limit(plan: &Plan, record: &Record) -> Result<(), String> {
    let limited = &plan.faults[0].0;
    verdict::equals_promoted_twin(plan, record, limited.start + 200_000..limited.end)
}

fn check_downs(plan: &Plan, record: &Record) -> Result<(), String> {
    match verdict::needless_downs(plan, record) {
        0 => Ok(()),
        count => Err(format!("{count} rounds")),
    }
}

/// Checks that the ledger's counts are the judge's, but for a round at each end of a gap.
fn check_reports(plan: &Plan, record: &Record) -> Result<(), String> {
    let ways = || record.series.iter().flat_map(|it| it.taken.values());
    let sum = |of: fn(&SampleCounts) -> u64| record.counts.iter().map(of).sum::<u64>();
    let judged = (record.filled, record.refused);
    let reported = (sum(|it| it.filled), [sum(|it| it.rejected), sum(|it| it.denied)]);
    if reported != judged {
        // Without room in the table, a series is forwarded uncounted.
        assert!(plan.memory < usize::MAX, "reported {reported:?}, judged {judged:?}");
        return Err(format!("reported {reported:?}, judged {judged:?}"));
    }
    // Only a series with one even interval has rounds that can be counted. Nobody knows whether the
    // storage has a sample that it has throttled.
    let has_rounds =
        plan.targets.iter().all(|it| it.unevenness == 0 && it.intervals[0] == it.intervals[1])
            && !ways().any(|it| it.told_throttled.is_some());
    let missing = has_rounds.then(|| verdict::missing_rounds(plan, record));
    let missed = sum(|it| it.late + it.before_first + it.refused);
    if missing.is_some_and(|[least, most]| !(least..=most).contains(&missed)) {
        return Err(format!("{missed} rounds are reported as missed, and {missing:?} are"));
    }
    // A sample that its sender repeats after all was counted when it was given up.
    let given_up = ways().filter(|it| it.throttled.is_some()).count() as u64;
    let repeated = ways().any(|it| it.told_throttled.is_some() && it.last_taken > it.taken);
    match sum(|it| it.throttled) {
        throttled if throttled > given_up && !repeated => {
            Err(format!("{throttled} are reported as throttled, and {given_up} are"))
        }
        _ => Ok(()),
    }
}

#[test]
fn the_shortcuts_change_nothing() {
    LEDGER.assert_all_hold(SEEDS, |seed| {
        let plan = match seed % 8 {
            0 => Plan::relabelling(seed),
            1 => Plan::with_own_counters(seed),
            2 => Plan::with_well_promoted(seed),
            3 => Plan::with_changing_series(seed),
            4 | 5 => Plan::with_hindrances(seed),
            6 => Plan::with_filter(seed),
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
