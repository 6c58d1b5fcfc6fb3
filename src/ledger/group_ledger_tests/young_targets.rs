//! Duty 2 in a target's first rounds, when its interval is not known.

use super::*;

const INTERVAL: i64 = 30;
/// The pair has been well for four rounds when the target appears.
const BEGIN: i64 = 4 * INTERVAL;
const UP: SeriesId = SeriesId(100);
const SERIES: SeriesId = SeriesId(101);

/// A replica's scrapes of the target: the second of the first one, and `1` or `0` for each.
type Scrapes<'s> = (i64, &'s str);

/// Returns the pushes of a replica for a target, each with the second of its arrival.
fn pushes(target: u64, (first, results): Scrapes<'_>) -> Vec<(i64, Vec<Sample>)> {
    let of = |series: SeriesId, role, kind, second| {
        let series = series.0 + 2 * u128::from(target);
        Sample { target: TargetId(target + 1), role, kind, ..sample(series, second) }
    };
    let (mut all, mut has_series) = (Vec::new(), false);
    // The target ends with stale markers, which come two rounds after its last scrape.
    for (round, result) in (0..).zip(results.chars().chain(['x'])) {
        let second = first + INTERVAL * round;
        let (up, series, arrival) = match result {
            '1' => (Kind::Value, Kind::Value, second + 1),
            '0' => (Kind::Down, Kind::StaleMarker, second + 1),
            _ => (Kind::StaleMarker, Kind::StaleMarker, second + INTERVAL + 4),
        };
        let is_sent = std::mem::replace(&mut has_series, result == '1') || result == '1';
        let series = is_sent.then(|| of(SERIES, Role::Plain, series, second));
        all.push((
            arrival,
            Vec::from_iter(series.into_iter().chain([of(UP, Role::Up, up, second)])),
        ));
    }
    all
}

/// Returns the seconds of a source's scrapes whose `up` is stored, and those whose series is. Of the
/// standby, only good scrapes count.
fn stored_of(
    source: SourceId,
    of_a: Scrapes<'_>,
    of_b: Scrapes<'_>,
    has_churn: bool,
) -> [Vec<i64>; 2] {
    let mut all = Vec::new();
    let mut add = |source, target, scrapes| {
        all.extend(pushes(target, scrapes).into_iter().map(|(at, samples)| (at, source, samples)))
    };
    add(A, 0, of_a);
    add(B, 0, of_b);
    for target in 1..=10 {
        add(A, target, (3 * target as i64 - 3, "111111111111"));
        add(B, target, (3 * target as i64 - 2, "111111111111"));
    }
    // The replicas differ both ways, since other pods reach the promoted one first.
    if has_churn {
        add(A, 11, (BEGIN - INTERVAL, "111111"));
    }
    all.sort_by_key(|it| it.0);
    let (mut scene, mut stored, mut all) = (Scene::empty(), Vec::new(), all.iter().peekable());
    for second in 0..BEGIN + 8 * INTERVAL {
        let mut batch = scene.poll_at(second as u64);
        loop {
            while let Some(going) = batch {
                stored.extend(scene.ledger.samples_of(&going));
                scene.answer(going, Answer::Stored);
                batch = scene.poll_at(0);
            }
            let Some((_, source, samples)) = all.next_if(|it| it.0 == second) else { break };
            batch = flow::request_of(&mut scene, *source, samples).or_else(|| scene.poll_at(0));
        }
        for orphans in scene.ledger.take_orphans() {
            scene.ledger.on_orphans(&orphans, scene.now);
        }
    }
    let is_stored = |series, second: i64| {
        let key = scene.ledger.find_sample(source, series, Some(UnixMillis(1000 * second)));
        key.is_some_and(|it| stored.contains(&it))
    };
    let (first, results) = if source == A { of_a } else { of_b };
    let scrapes = (first..).step_by(INTERVAL as usize).zip(results.chars());
    let seconds = scrapes.filter(|it| source == A || it.1 == '1').map(|it| it.0);
    [UP, SERIES].map(|series| seconds.clone().filter(|it| is_stored(series, *it)).collect())
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "computes long")]
fn a_standbys_up_in_place_of_a_targets_failed_first_scrape_brings_its_series() {
    let (mut torn, mut total) = (Vec::new(), 0);
    for of_a in ["0", "00", "01", "001", "010", "0111"] {
        for of_b in ["1", "01", "10", "111"] {
            for offset in [-17, -3, 3, 12, 17, 27] {
                for has_churn in [false, true] {
                    let scrapes = ((BEGIN + offset, of_a), (BEGIN, of_b));
                    let [ups, series] = stored_of(B, scrapes.0, scrapes.1, has_churn);
                    total += ups.len();
                    if ups.iter().any(|it| !series.contains(it)) {
                        torn.push(format!("{scrapes:?} {has_churn}: {ups:?} {series:?}"));
                    }
                }
            }
        }
    }
    assert!(torn.is_empty(), "{torn:#?}");
    assert!(total > 200, "only {total} scrapes are filled in");
}

#[test]
fn a_short_lived_targets_failed_second_scrape_does_not_double_the_round_that_a_standby_has_filled()
{
    for of_a in ["10", "00"] {
        for offset in [16, 20, 25] {
            let ups = [A, B].map(|it| stored_of(it, (BEGIN, of_a), (BEGIN + offset, "1"), false));
            assert_eq!(ups.map(|[ups, _]| ups), [[BEGIN], [BEGIN + offset]], "{of_a} {offset}");
        }
    }
}

#[test]
fn a_failed_scrape_is_stored_after_a_window_if_the_interval_stays_in_doubt() {
    let mut scene = Scene::empty();
    scene.deliver(A, &[up(0)]);
    scene.deliver(B, &[up(20)]);
    scene.deliver(A, &[Sample { kind: Kind::Down, ..up(30) }]);
    let stored = [89, 90].map(|second| {
        scene.drain_at(second);
        [A, B].map(|it| scene.counts(it).stored)
    });
    assert_eq!(stored, [[1, 1], [2, 1]]);
}

#[test]
fn a_failover_after_a_targets_first_scrape_does_not_store_that_round_twice() {
    let mut scene = Scene::empty();
    scene.deliver(A, &[up(100)]);
    scene.deliver(B, &[up(104)]);
    scene.ledger.set_present(UnixMillis(110_000));
    scene.elect([false, true]);
    [134, 164, 194].into_iter().for_each(|second| _ = scene.deliver(B, &[up(second)]));
    scene.drain_at(400);
    assert_eq!((scene.counts(B).stored, scene.counts(B).covered), (3, 1));
}
