//! Failovers of a pair of which only the needed window is kept.

use crate::seats::plan::{Fault, Plan};
use crate::seats::world::World;

/// Runs a fault at many moments and phases. Each series must go on within one and a half intervals, and not
/// within the same scrape round. Returns the median time for which requests were kept.
fn kept_ms(fault: Fault, rounds_of_first: u64, hold_bytes: usize) -> i64 {
    let run = |number: u64| {
        let (phase, at) = (200 + number * 730, 330_000 + number * 4_300);
        let mut world = World::new(Plan {
            rounds_of_first,
            hold_bytes,
            ..Plan::of_a_large_pair(phase, (at, fault))
        });
        world.run_unchecked().expect("memory is bounded");
        for (target, stored) in &world.storage.series {
            assert_eq!(
                stored.last().and_then(|it| it.by),
                Some(1),
                "run {number}, target {target}"
            );
            let interval = world.plan.interval_of(*target) as i64;
            for pair in stored.windows(2).filter(|pair| pair[0].at > 100_000) {
                let percent = (pair[1].at - pair[0].at) * 100 / interval;
                // Live samples follow at once. The watermark rounds intervals down.
                let least =
                    if pair[1].at < at as i64 + 3_000 && pair[0].by.is_some() { 40 } else { 0 };
                assert!(
                    (least..=150).contains(&percent),
                    "run {number}, target {target}: {pair:?}"
                );
            }
        }
        world.kept_at_fault
    };
    let mut kept: Vec<i64> = (0..20).map(run).collect();
    kept.sort_unstable();
    kept[kept.len() / 2]
}

#[test]
fn one_interval_is_enough_for_one_sample_in_each_round() {
    let kept = kept_ms(Fault::Crash(0), 1, 300_000);
    assert!(kept < 33_000, "{kept}");
}

#[test]
fn one_slow_target_lengthens_the_window() {
    let kept = kept_ms(Fault::Crash(0), 3, 700_000);
    assert!((90_000..110_000).contains(&kept), "{kept}");
}

#[test]
fn targets_that_the_promoted_source_loses_are_filled_in() {
    let kept = kept_ms(Fault::Shrink(0, 50), 1, 600_000);
    assert!(kept < 50_000, "{kept}");
}
