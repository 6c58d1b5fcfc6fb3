//! Whose is a request? Servers, shards and rulers push through balancers and relays, and `judge.rs`
//! holds the groups, sources, labels and seats that they get against six laws.
//!
//! `SENDER_SEED=7,9` runs these seeds, and `SENDER_SEEDS=2000 SENDER_FROM=1000000` a range.
//! `CLUSTER_TRACE=1` prints the nodes' log.

mod judge;
mod node;
mod plan;
mod server;
mod world;

use crate::seeds::{Seeds, assert_pinned};
use judge::Verdict;
use plan::{Event, OwnValues, Plan, Way};

/// Seeds without `SENDER_SEEDS`. One takes several seconds unoptimised, so `cargo test` runs only the first.
const WORLDS: u64 = 200;

const SEEDS: Seeds = Seeds { prefix: "SENDER", module: "sender" };

/// Runs a plan in two orders of arrival.
fn run(plan: &Plan) -> Result<Verdict, String> {
    let told = |what: String, plan: &Plan| format!("{what}\n  {plan:?}");
    let other = &Plan { order: !plan.order, ..plan.clone() };
    match (
        world::run(plan).map_err(|it| told(it, plan))?,
        world::run(other).map_err(|it| told(it, other))?,
    ) {
        (Verdict::Right(one), Verdict::Right(other)) if one != other => {
            Err(told(format!("law 4: one order gives {one:?}, and another {other:?}"), plan))
        }
        (Verdict::Said, _) => Ok(Verdict::Said),
        (_, verdict) => Ok(verdict),
    }
}

#[test]
fn the_laws_hold_in_every_world() {
    let results = SEEDS.assert_all_hold(WORLDS, |seed| {
        let plan = Plan::of(seed);
        Ok((plan.can_be_told(), run(&plan)?))
    });
    let untold = results.iter().filter(|it| !it.0).count();
    let said = results.iter().filter(|it| it.1 == Verdict::Said).count();
    println!(
        "of {} worlds, {untold} can't be told for sure, and {said} of those went wrong and said so",
        results.len()
    );
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "slow unoptimised")]
fn visiting_only_the_groups_that_are_due_changes_nothing() {
    SEEDS.assert_all_hold(WORLDS / 6, |seed| compare_visits(&Plan::of(seed)));
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "slow unoptimised")]
fn an_idle_follower_takes_the_leaders_records_at_their_time() {
    assert_pinned(&[179_916_354_500_302, 179_916_354_500_760].map(Plan::of), compare_visits);
}

fn compare_visits(plan: &Plan) -> Result<(), String> {
    let [all, due] = [true, false].map(|it| world::sent_by_nodes(plan, it));
    let Some(first) = (0..all.len().max(due.len())).find(|it| all.get(*it) != due.get(*it)) else {
        return Ok(());
    };
    let [all, due] = [all, due].map(|sent| {
        sent.get(first).map(|(time, bytes)| format!("at {time}: {}", bytes.escape_ascii()))
    });
    let [all, due] = [all, due].map(|it| it.unwrap_or("nothing".into()));
    Err(format!("a deadline or a ring is missing\n  all visited: {all}\n  only the due: {due}"))
}

/// Asserts that the laws hold in some orders of a world that can be told.
fn assert_right(plan: Plan) {
    assert!(plan.can_be_told());
    assert_pinned(
        &Vec::from_iter((0..2).map(|it| Plan { order: plan.order + it, ..plan.clone() })),
        run,
    );
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "slow unoptimised")]
fn a_standby_that_is_behind_is_not_promoted_for_the_pods_that_it_still_has() {
    SEEDS.assert_all_hold(WORLDS / 3, |seed| run(&Plan::with_lagging_standby(seed)));
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "slow unoptimised")]
fn seeds_that_have_broken_a_law_keep_it() {
    let seeds = [
        // A server that ends just before its next push seems to have closed an idle connection.
        91_000_170,
        // The first distance after a restart passes for a shard's interval.
        60_409, 60_718,
        // A new leader misses the default group, which had only guessed requests.
        60_124, 60_864, // A doubt outlasts the first round that has caused it.
        60_425, // A first request has two scrapes of a database, and of nothing else.
        61_062,
        // A restart forgets that two sources are replicas, while a reshard has reached only one.
        700_617, // Balanced relays look like agents that federate.
        50_277, 701_014, 701_588,
        // A new leader has relayed for a dead shard, and takes it for a source of the first seat.
        800_304, 800_889, // An exporter's value has passed for the first source.
        800_567, 801_822,
        // A named server's requests never mix its own value with a target's.
        800_709, 801_464,
        // A follower that relays unread first sees a new shard without its `up`.
        801_518, // A restart comes before the status has named its doubt.
        801_432,
        // After a restart, a guessed source with a target's value passes for a recorded one's replica.
        92_000_025,
    ];
    assert_pinned(&seeds.map(Plan::of), run);
    // A replica has been refused since its start, and its first own pause passes for its death.
    assert_pinned(&[Plan::with_lagging_standby(179_921_400_001_048)], run);
    // Behind a balancer, only one replica happens to send a new target together with the others.
    assert_pinned(&[Plan::of(179_921_400_000_668)], run);
    // A shard returns just as the leader changes, and the new one dies before it has measured the gap.
    assert_pinned(&[Plan::of(179_941_552_800_227)], run);
    // Both nodes are replaced while a server is cut off, which then sends only an exporter's series.
    assert_pinned(&[Plan::of(179_941_552_800_334)], run);
    let seeds = [
        // The next leader resumes a group that was named after an exporter's value.
        10,
        // A real group is dropped in its first round, returns, and then has to be missed.
        140,
        // Only the follower learns that a source was named after an exporter's value.
        26,
        179_942_700_000_090,
        // One of an exporter's values never shares a request with its server's.
        51,
        176,
        // A server's first requests have only rule results and an exporter's series.
        179_944_440_000_197,
    ];
    assert_pinned(&seeds.map(Plan::with_nodes_replaced_in_an_outage), run);
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "slow unoptimised")]
fn a_server_that_was_cut_off_while_all_nodes_were_replaced_keeps_its_place() {
    let run_seed = |seed| run(&Plan::with_nodes_replaced_in_an_outage(seed));
    SEEDS.assert_all_hold(WORLDS / 12, run_seed);
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "slow unoptimised")]
fn a_database_that_outgrows_its_cluster_leaves_the_group_as_it_is() {
    let (own_cluster, events) = (OwnValues::Targets(3), vec![(150, Event::DatabaseGrows)]);
    assert_right(Plan {
        has_group_labels: true,
        clusters: 2,
        own_cluster,
        events,
        ..Plan::plain()
    });
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "slow unoptimised")]
fn a_pair_that_writes_through_two_relays_is_one_pair() {
    [Way::TwoRelays, Way::BalancedRelays]
        .into_iter()
        .for_each(|way| assert_right(Plan { way, ..Plan::plain() }));
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "slow unoptimised")]
fn a_standbys_metadata_keeps_no_dead_replica_alive() {
    // Metadata comes once a minute.
    for (second, order) in (0..4).map(|it| (150, 2 * it)) {
        assert_right(Plan { order, events: vec![(second, Event::ReplicaDies)], ..Plan::plain() });
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "slow unoptimised")]
fn a_reshard_that_reaches_the_replicas_in_turn_leaves_the_first_shards_results_in_their_series() {
    for seed in 0..4 {
        let events = vec![(60, Event::Reshard { shards: 3 })];
        assert_right(Plan { seed, shards: 2, has_rules: true, events, ..Plan::plain() });
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "slow unoptimised")]
fn a_dead_shard_is_missed_on_any_node_and_its_gap_is_listed() {
    for (nodes, shard) in [(2, 1), (1, 0)] {
        let events = vec![(60, Event::ShardDies { shard, returns_after: Some(250) })];
        assert_right(Plan { nodes, shards: 2, events, ..Plan::plain() });
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "slow unoptimised")]
fn pods_of_a_rollout_do_not_return_from_the_journal() {
    for second in [100, 110, 120] {
        let events = vec![(60, Event::Rollout), (second, Event::NodeRestarts)];
        assert_right(Plan { events, ..Plan::plain() });
    }
}
