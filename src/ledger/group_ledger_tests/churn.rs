//! Scenes in which pods come and go, among the targets and among the sources.

use std::ops::Range;

use super::*;

const TARGETS: u64 = 20;
const INTERVAL_SECONDS: u64 = 15;

/// The rounds in which a source runs.
type Life = Range<u64>;

/// Plays these sources, while a tenth of the targets is replaced in each round. Returns the number of
/// series in the ledger after each round.
fn series_kept(lives: &[Life], rounds: u64) -> Vec<usize> {
    let mut scene = Scene::empty();
    let play = |round: u64| {
        // The election loses a source a round after its end, and forgets it minutes later.
        let known = (1..).zip(lives).filter(|(_, it)| (it.start..it.end + 8).contains(&round));
        let ranked = known.map(|(id, life)| RankedSource {
            id: SourceId(id),
            seat: 0,
            is_live: round <= life.end,
            defers_to_preferred: false,
            sender: Default::default(),
        });
        scene.ledger.on_election(&Vec::from_iter(ranked));
        let first = round * TARGETS / 10;
        for (id, _) in (1..).zip(lives).filter(|(_, it)| it.contains(&round)) {
            let second = (round * INTERVAL_SECONDS + id % 4) as i64;
            let up = |it: u64| Sample {
                target: TargetId(1 + it),
                role: Role::Up,
                ..sample(it.into(), second)
            };
            scene.deliver(SourceId(id), &Vec::from_iter((first..first + TARGETS).map(up)));
        }
        scene.drain_at((round + 1) * INTERVAL_SECONDS - 1);
        scene.ledger.series()
    };
    (0..rounds).map(play).collect()
}

/// Returns the lives of replicas that are replaced every 90 s. Each pod overlaps with the next.
fn replaced(replicas: u64, until: u64) -> Vec<Life> {
    let starts = (0..until).step_by(6).flat_map(|it| (0..replicas).map(move |_| it));
    starts.map(|it| it..it + 7).collect()
}

#[test]
fn a_replica_that_was_replaced_keeps_no_ended_series() {
    let once = vec![0..160, 0..42, 40..160];
    for lives in [replaced(2, 160), replaced(1, 160), once] {
        let kept = series_kept(&lives, 160);
        let [at_20, at_40] = [kept[79], kept[159]];
        assert!(at_40 <= at_20 + at_20 / 10, "{at_20} and {at_40} series with {lives:?}");
    }
}

#[test]
fn a_replica_without_a_successor_keeps_the_series_that_end_in_its_absence() {
    let after_rollouts = [replaced(2, 36), Vec::from_iter(std::iter::once(36..160))].concat();
    let late_third = vec![0..160, 0..160, 20..40];
    for lives in [vec![0..160, 0..40], after_rollouts, late_third] {
        let kept = series_kept(&lives, 160);
        assert!(kept[159] >= 120 * TARGETS as usize / 10, "{} series with {lives:?}", kept[159]);
    }
}

#[test]
fn each_of_many_new_shards_in_one_seat_is_compared_with_only_a_few_others() {
    let (mut scene, shards) = (Scene::empty(), 1..=50);
    let ranked = shards.clone().map(|id| RankedSource {
        id: SourceId(id),
        seat: 0,
        is_live: true,
        defers_to_preferred: false,
        sender: Default::default(),
    });
    scene.ledger.on_election(&Vec::from_iter(ranked));
    for round in 0..6 {
        for id in shards.clone() {
            let up =
                Sample { target: TargetId(id), role: Role::Up, ..sample(id.into(), 15 * round) };
            scene.deliver(SourceId(id), &[up]);
        }
    }
    let counts = scene.ledger.survey().values().map(|it| (it.targets.reached, it.targets.lacking));
    assert_eq!(Vec::from_iter(counts), [(1, [0, 4, 0, 0]); 50]);
}
