//! Scenes in which two senders differ in their labels or their totals, or are no replicas at all.

use std::cmp::Ordering;

use super::*;
use crate::ledger::reports::survey::TargetProblem;
use crate::ledger::state::sources::SenderFacts;

/// A target's second `up`, and its series, under other labels.
const NEW_UP: u128 = 2;
const OLD: u128 = 7;
const NEW: u128 = 8;
/// The results of a rule over those two series.
const OLD_RESULT: u128 = 17;
const NEW_RESULT: u128 = 18;

fn ranked(id: SourceId, is_live: bool, sender: SenderFacts) -> RankedSource {
    RankedSource { id, seat: 0, is_live, defers_to_preferred: false, sender }
}

fn scrape(has_new_labels: bool, second: i64) -> Vec<Sample> {
    match has_new_labels {
        true => vec![value(NEW, second), Sample { role: Role::Up, ..value(NEW_UP, second) }],
        false => vec![value(OLD, second), value(UP, second)],
    }
}

/// Plays 40 rounds. `step` may change the election before it returns a source's request.
fn play(mut step: impl FnMut(&mut GroupLedger, SourceId, i64, i64) -> Vec<Sample>) -> Pair {
    let mut pair = Pair::new();
    for second in 0..16 * 40 {
        pair.now = Millis(1000 * second as u64);
        pair.ledger.set_present(UnixMillis(1000 * second));
        for (source, _) in [(A, 0), (B, 4)].into_iter().filter(|it| it.1 == second % 16) {
            let samples = step(&mut pair.ledger, source, second / 16, second);
            pair.push(source, samples);
        }
        pair.tick();
    }
    pair
}

/// Returns the first and the last round in which a series has a stored value.
fn rounds(pair: &Pair, series: u128) -> Option<[i64; 2]> {
    let all = pair.stored.iter().filter(|it| it.0.series.0 == series && it.0.kind == Kind::Value);
    let rounds = all.map(|it| it.0.time.0 / 16_000);
    Some([rounds.clone().min()?, rounds.max()?])
}

#[test]
fn the_standbys_labels_are_never_stored_whichever_replica_gets_the_new_ones_and_a_fault_says_so() {
    for (changed, expected) in [(B, [Some([0, 39]), None]), (A, [Some([0, 7]), Some([8, 39])])] {
        let mut pair = play(|_, source, round, second| {
            let own = scrape(source == changed && round >= EVENT, second);
            common_targets(second).chain(own).collect()
        });
        assert_eq!([OLD, NEW].map(|it| rounds(&pair, it)), expected);
        let worst = &pair.ledger.survey()[&B].targets.worst;
        assert_eq!(Vec::from_iter(worst.iter().map(|it| it.lack)), [TargetProblem::OtherLabels]);
    }
}

/// Plays 40 rounds of a target with this interval, which `b` scrapes `phase` seconds after `a`. `step`
/// is asked each second, with a source's time since its first scrape. Other targets have 16 s.
fn play_seconds(
    interval: i64,
    phase: i64,
    step: impl Fn(SourceId, i64, i64) -> Vec<Sample>,
) -> Pair {
    let mut pair = Pair::new();
    for second in 0..interval * 40 {
        pair.now = Millis(1000 * second as u64);
        pair.ledger.set_present(UnixMillis(1000 * second));
        for (source, phase) in [(A, 0), (B, phase)].into_iter().filter(|it| it.1 <= second) {
            let common = common_targets(second).filter(|_| (second - phase) % 16 == 0);
            let samples = Vec::from_iter(common.chain(step(source, second - phase, second)));
            if !samples.is_empty() {
                pair.push(source, samples);
            }
        }
        pair.tick();
    }
    pair
}

/// Reloads each replica in a round. The new scrape loop begins so many seconds after the old one's
/// last scrape, and the old one's stale markers come two rounds after that, as in Prometheus 3.5.
fn reloads(interval: i64, changes: [(i64, i64); 2]) -> Pair {
    play_seconds(interval, interval / 4, |source, own, second| {
        let (round, delay) = changes[usize::from(source == B)];
        let (since, mut samples) = (own - interval * round, Vec::new());
        if since <= 0 && own % interval == 0 {
            samples.extend(scrape(false, second));
        } else if since == 2 * interval + 1 {
            samples.extend([OLD, UP].map(|it| marker(it, second - interval - 1)));
        }
        if since >= delay && (since - delay) % interval == 0 {
            samples.extend(scrape(true, second));
        }
        // A rule sees the old series until the marker is written.
        if own % interval == 9 {
            match since.div_euclid(interval) {
                ..2 => samples.push(value(OLD_RESULT, second)),
                2 => samples.push(marker(OLD_RESULT, second)),
                _ => {}
            }
            samples.extend((since > delay).then(|| value(NEW_RESULT, second)));
        }
        samples
    })
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "computes long")]
fn a_reload_stores_none_of_the_standbys_form_beside_the_promoted_sources_whatever_the_phases() {
    let delays = [3, 10, 17, 27].into_iter().flat_map(|a| [2, 9, 15, 22, 30].map(|b| [a, b]));
    for (interval, rounds) in
        [16, 64].into_iter().flat_map(|it| [(it, [EVENT, 24]), (it, [24, EVENT])])
    {
        for [of_a, of_b] in delays.clone().map(|both| both.map(|it| it * interval / 16)) {
            let pair = reloads(interval, [(rounds[0], of_a), (rounds[1], of_b)]);
            // The promoted source's old form is seen until its marker.
            let (ended, began) = (interval * (rounds[0] + 1), interval * rounds[0] + of_a);
            let values = pair.stored.iter().map(|it| it.0).filter(|it| it.kind == Kind::Value);
            for (series, second) in values.map(|it| (it.series.0, it.time.0 / 1000)) {
                let is_beside = match series {
                    OLD | UP => second >= began && second % interval == interval / 4,
                    NEW | NEW_UP => second < ended.min(began),
                    OLD_RESULT => second > ended + interval,
                    NEW_RESULT => second < began,
                    _ => false,
                };
                assert!(!is_beside, "{interval}, {rounds:?}, {of_a}, {of_b}: {series} at {second}");
            }
        }
    }
}

#[test]
fn a_rules_result_is_not_filled_in_under_the_external_labels_that_the_promoted_source_has_left() {
    let pair = play(|_, source, round, second| {
        let is_new = source == A && round >= EVENT;
        let result = without_target(value(if is_new { 21 } else { 20 }, second + 1));
        scrape(is_new, second).into_iter().chain([result]).collect()
    });
    assert_eq!([20, 21].map(|it| rounds(&pair, it)), [Some([0, 7]), Some([8, 39])]);
}

#[test]
fn rule_results_that_the_promoted_source_has_ended_do_not_count_as_series_that_it_lacks() {
    let pair = play(|_, source, round, second| {
        let results = (20..60).filter_map(|series| match (source, round.cmp(&EVENT)) {
            (A, Ordering::Equal) => Some(marker(series, second + 1)),
            (A, Ordering::Greater) => None,
            _ => Some(value(series, second + 1)),
        });
        scrape(false, second).into_iter().chain(results).collect()
    });
    assert_eq!(pair.ledger.overlap(B).map(|it| it.percent_with(A)), Some(100));
}

#[test]
fn a_source_lacks_series_only_after_two_failed_scrapes_and_until_it_is_back() {
    for (failed, expected) in [(8..9, vec![]), (8..10, vec![]), (8..13, vec![11, 12])] {
        let mut lacking = Vec::new();
        play(|ledger, source, round, second| {
            lacking.extend((source == B && ledger.lacks_series_now(A, B)).then_some(round));
            assert!(!ledger.lacks_series_now(B, A));
            match source == A && failed.contains(&round) {
                true if round > failed.start => vec![down(second)],
                true => (20..30).map(|it| marker(it, second)).chain([down(second)]).collect(),
                false => (20..30).chain([UP]).map(|it| value(it, second)).collect(),
            }
        });
        assert_eq!(lacking, expected);
    }
}

#[test]
fn a_pair_counts_as_newly_labelled_until_ten_minutes_after_the_labels_have_last_differed() {
    for (changed, expected) in [([EVENT, 24], true), ([24, EVENT], true), ([99, 99], false)] {
        let mut pair = play(|_, source, round, second| {
            scrape(round >= changed[usize::from(source == B)], second)
        });
        assert_eq!(pair.ledger.is_newly_labelled(B), expected, "{changed:?}");
        pair.ledger.set_present(UnixMillis(1000 * (16 * 27 + 600)));
        assert!(!pair.ledger.is_newly_labelled(B), "{changed:?}");
    }
}

#[test]
fn a_fill_under_other_labels_shows_no_query_both_forms_and_ends_when_the_promoted_source_is_back() {
    let phases = [1, 4, 7, 9, 12, 15].into_iter().flat_map(|it| [(16, it), (64, 4 * it)]);
    for ((interval, phase), back) in phases.flat_map(|it| [(it, 14), (it, 15), (it, 20)]) {
        let pair =
            play_seconds(interval, phase, |source, own, second| match (source, own / interval) {
                _ if own % interval != 0 => Vec::new(),
                (A, 13) => vec![marker(OLD, second), down(second)],
                (A, round) if (13..back).contains(&round) => vec![down(second)],
                // The standby has failed too, a round before the promoted source's last good scrape.
                (B, _) if back == 20 && (second + interval / 2) / interval == 11 => {
                    vec![marker(NEW, second), down(second)]
                }
                (B, ..EVENT) | (A, _) => scrape(false, second),
                // A reload ends the old form with a marker, and a restart without one.
                (B, EVENT) if back != 15 => {
                    vec![value(NEW, second), marker(OLD, second), value(UP, second)]
                }
                _ => vec![value(NEW, second), value(UP, second)],
            });
        let scene = format!("{interval} s, phase {phase}, back in round {back}");
        // The marker is written in the tick after its decision. No wait lasts longer than the window.
        let end = Millis(1000 * (interval * back) as u64).after(pair.ledger.settings.hold_window);
        for now in pair.stored.iter().map(|it| it.1.after(Millis(1_000))).filter(|it| *it < end) {
            let is_seen = |series| {
                let last = pair.stored.iter().rfind(|it| it.0.series.0 == series && it.1 <= now);
                last.is_some_and(|it| it.0.kind == Kind::Value)
            };
            assert!(!(is_seen(OLD) && is_seen(NEW)), "{scene}: at {now}");
            // The first fill may use the grace of 20 s.
            let is_back = now >= Millis(1000 * (interval * back + 20) as u64);
            assert!(is_seen(OLD) || is_seen(NEW) || !is_back, "{scene}: neither at {now}");
        }
        for time in pair.stored.iter().map(|it| it.0.time) {
            let is_seen = |series| {
                let last =
                    pair.stored.iter().rfind(|it| it.0.series.0 == series && it.0.time <= time);
                last.is_some_and(|it| it.0.kind == Kind::Value)
            };
            assert!(!(is_seen(OLD) && is_seen(NEW)), "{scene}: in the history at {time:?}");
        }
        let stored = pair.stored.iter().map(|it| it.0).filter(|it| it.series.0 == NEW);
        let marker = stored.clone().next_back().expect("the scrapes are filled in");
        assert!(stored.count() as i64 > back - 13, "{scene}: each failed scrape is filled in");
        assert_eq!(
            (marker.kind, marker.time.0),
            (Kind::StaleMarker, 1000 * interval * back - 1),
            "{scene}"
        );
    }
}

#[test]
fn a_failover_stores_the_new_labels_only_for_the_rounds_that_the_lost_source_has_not_stored() {
    // The labels differ in `up` too, or only in one series, as after an upgrade that renames buckets.
    for (has_new_up, changed) in [(true, EVENT), (true, 19), (false, EVENT)] {
        let pair = play(|ledger, source, round, second| {
            if (source, round) == (A, 21) {
                let sender = SenderFacts::default();
                ledger.on_election(&[ranked(B, true, sender), ranked(A, false, sender)]);
            }
            let is_new = source == B && round >= changed;
            let own = [scrape(is_new, second)[0], scrape(is_new && has_new_up, second)[1]];
            common_targets(second).chain(own).filter(|_| source == B || round <= 20).collect()
        });
        let stored = [OLD, NEW].map(|it| rounds(&pair, it));
        assert_eq!(stored, [Some([0, 20]), Some([21, 39])], "{has_new_up} {changed}");
    }
}

#[test]
fn a_standby_that_returns_with_new_labels_under_its_old_name_is_still_a_replica() {
    const RETURNED: SourceId = SourceId(3);
    for (name, percent) in [(2, Some(100)), (3, None)] {
        let named =
            |id, name| ranked(id, true, SenderFacts { name: Some(name), ..Default::default() });
        let mut pair = play(|ledger, source, round, second| {
            if (source, round) == (A, 0) {
                ledger.on_election(&[named(A, 1), named(B, 2)]);
            }
            scrape(false, second)
        });
        pair.ledger.on_election(&[named(A, 1)]);
        pair.ledger.on_election(&[named(A, 1), named(RETURNED, name)]);
        pair.push(RETURNED, scrape(true, 16 * 39 + 8));
        assert_eq!(pair.ledger.common_targets_percent(RETURNED, A), percent);
    }
}

#[test]
fn a_series_that_a_restart_has_renamed_is_not_filled_in_although_no_scrape_was_missed() {
    let pair = play(|ledger, source, round, second| {
        if (source, round) == (A, EVENT) {
            let restarted = SenderFacts { restarts: 1, ..SenderFacts::default() };
            ledger.on_election(&[ranked(A, true, restarted), ranked(B, true, Default::default())]);
        }
        vec![scrape(source == A && round >= EVENT, second)[0], value(UP, second)]
    });
    assert_eq!([OLD, NEW].map(|it| rounds(&pair, it)), [Some([0, 7]), Some([8, 39])]);
}

#[test]
fn a_loopback_counter_is_filled_in_only_if_both_replicas_read_the_same_one() {
    // The standby's total is so many seconds of counting ahead.
    for (ahead, expected) in [(0, "112 132 144"), (-40, "112 144 160"), (20, "112 144 160")] {
        let pair = play(|_, source, round, second| {
            let total = (1_000 + second + if source == B { ahead } else { 0 }) as f64;
            let (role, value) = (Role::LoopbackCounter, RoughValue::of_bits(total.to_bits()));
            let own = [Sample { role, value, ..self::value(OLD, second) }, self::value(UP, second)];
            let is_missed = (source, round) == (A, EVENT);
            common_targets(second).chain(own.into_iter().filter(|_| !is_missed)).collect()
        });
        assert_eq!(pair.seconds(OLD, 3), expected, "{ahead}");
    }
}

#[test]
fn two_servers_that_share_only_a_loopback_target_are_no_replicas() {
    // Each has a loopback target, and the target with this number, or none.
    for (role, others, expected) in [
        (Role::LoopbackCounter, [Some(11), Some(12)], true),
        (Role::LoopbackCounter, [Some(11), Some(11)], false),
        (Role::LoopbackCounter, [None, Some(12)], false),
        (Role::Counter, [Some(11), Some(12)], false),
    ] {
        // One round tells, since the first results of rules and alerts come right after it.
        let mut pair = Pair::new();
        for (source, other) in [A, B].into_iter().zip(others) {
            let own = [Sample { role, ..value(OLD, 0) }, value(UP, 0)];
            let other = other.map(|it| of_target(it, value(UP, 0)));
            pair.push(source, own.into_iter().chain(other).collect());
        }
        assert_eq!(pair.ledger.share_only_loopback(A, B), expected, "{role:?} {others:?}");
    }
}

/// Deals one application's pushes, ten seconds apart, to three gateways. Returns how many are stored.
fn stored_of_dealt(is_anonymous: bool, mut gateway_of: impl FnMut(i64) -> u64) -> usize {
    let (mut pair, sender) = (Pair::new(), SenderFacts { is_anonymous, ..SenderFacts::default() });
    pair.ledger.on_election(&[1, 2, 3].map(|it| ranked(SourceId(it), true, sender)));
    for second in 0..600 {
        pair.now = Millis(1000 * second as u64);
        pair.ledger.set_present(UnixMillis(1000 * second));
        if second % 10 == 0 && second < 400 {
            pair.push(SourceId(1 + gateway_of(second / 10)), vec![value(OLD, second)]);
        }
        // Each gateway has other applications too.
        for gateway in (1..=3).filter(|_| second % 5 == 1) {
            let other = of_target(10 + gateway, value(OLD, second));
            pair.push(SourceId(gateway), vec![other]);
        }
        pair.tick();
    }
    let times =
        Vec::from_iter(pair.stored.iter().filter(|it| it.0.series.0 == OLD).map(|it| it.0.time));
    assert!(times.is_sorted(), "{times:?}");
    times.len()
}

#[test]
fn each_push_that_a_balancer_deals_to_anonymous_gateways_is_stored() {
    assert_eq!(stored_of_dealt(true, |push| push as u64 % 3), 40, "in turn");
    assert_eq!(stored_of_dealt(true, |push| push as u64 / 6 % 3), 40, "for a minute each");
    for seed in 0..40 {
        let mut dice = Xoshiro256PlusPlus::seed_from_u64(seed);
        assert_eq!(stored_of_dealt(true, |_| dice.random_range(0..3)), 40, "seed {seed}");
    }
    assert!(stored_of_dealt(false, |push| push as u64 % 3) < 20, "named senders are replicas");
}

#[test]
fn anonymous_replicas_without_up_still_store_each_round_once() {
    let pair = play(|ledger, source, round, second| {
        if (source, round) == (A, 0) {
            let sender = SenderFacts { is_anonymous: true, ..SenderFacts::default() };
            ledger.on_election(&[A, B].map(|it| ranked(it, true, sender)));
        }
        vec![value(OLD, second)]
    });
    assert_eq!(pair.seconds(OLD, 3), "112 128 144");
}
