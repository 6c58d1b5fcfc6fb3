//! The rule's specification: one timeline for each [`Reason`].
//!
//! A column is a round of one series. The first has gone on for long, and the last goes on. A third target is
//! always scraped. The last row has whose value is stored, `!` for a stale marker, and `-` for nothing.
//!
//! | sign | the replica's scrape |
//! |---|---|
//! | `v`, `!`, `.` | is good, and has a value, a stale marker, or neither |
//! | `F`, `f`, `_`, `#` | has failed, with a stale marker or without; is skipped; the replica sends nothing at all |
//! | `n`, `N` | is of another target in this one's place; with the stale markers of this one |
//! | `x` | is of this target, under other labels |
//! | `c`, `t`, `w` | has a counter of its own; an exporter's own timestamp; a value, and no `up` at all |
//! | `u`, `o` | has a rule's result, which names no target; is a ruler's, which names the target and has no `up` |
//! | `L` | also has the value of five rounds ago |
//! | `r`, `R` | has a value that the storage refuses for a while, or for ever |

use super::*;
use crate::ledger::rule::LedgerRole;
use crate::ledger::rule::reason::Reason;

const SERIES: u128 = 7;

fn scrape(sign: u8, second: i64) -> Vec<Sample> {
    let (own, up) = (value(SERIES, second), value(UP, second));
    let up_of =
        |target: u64| Sample { series: SeriesId(target.into()), target: TargetId(target), ..up };
    let total = RoughValue::of_bits(((second + second % 16 * 1000) as f64).to_bits());
    let samples = match sign {
        b'v' | b'r' | b'R' => vec![own, up],
        b'!' => vec![marker(SERIES, second), up],
        b'.' => vec![up],
        b'F' => vec![marker(SERIES, second), down(second)],
        b'f' => vec![down(second)],
        b'_' => vec![],
        b'#' => return vec![],
        b'n' => vec![up_of(2)],
        b'N' => vec![marker(SERIES, second), marker(UP, second), up_of(2)],
        b'x' => vec![value(SERIES + 1, second), Sample { series: SeriesId(9), ..up }],
        b'c' => vec![Sample { role: Role::Counter, value: total, ..own }, up],
        b't' => vec![value(SERIES, second / 16 * 16 - 1 - second / 16 * 5 % 7), up],
        b'w' => return vec![without_target(own)],
        b'u' => vec![without_target(own), up],
        b'o' => return vec![own],
        b'L' => vec![value(SERIES, second - 80), own, up],
        _ => panic!("no such sign"),
    };
    samples.into_iter().chain([up_of(3)]).collect()
}

#[track_caller]
fn check(reason: Reason, replicas: [&str; 2], expected: &str) {
    let (mut pair, mut reasons, mut refused_until) = (Pair::new(), Vec::new(), 0);
    pair.ledger.settings.uses_fast_path = false;
    let rows = replicas.map(|it| it.replace(' ', "").into_bytes());
    for second in 0..16 * (ROUNDS + (rows[0].len() as i64 - EVENT).max(0)) {
        pair.now = Millis(1000 * second as u64);
        pair.ledger.set_present(UnixMillis(1000 * second));
        pair.refused.take_if(|_| second == refused_until);
        for ((source, _), row) in
            [(A, 0), (B, 4)].into_iter().zip(&rows).filter(|it| it.0.1 == second % 16)
        {
            let sign = row[(second / 16 - EVENT).clamp(0, row.len() as i64 - 1) as usize];
            if let b'r' | b'R' = sign {
                (pair.refused, refused_until) =
                    (Some(UnixMillis(1000 * second)), if sign == b'r' { second + 2 } else { 0 });
            }
            pair.push(source, scrape(sign, second));
        }
        pair.tick();
        for id in [SERIES, UP].map(SeriesId) {
            pair.ledger.watch(id, pair.now);
            let all = pair
                .ledger
                .explain(id, pair.now)
                .into_iter()
                .flat_map(|it| it.decisions.into_iter().chain(it.next));
            for (_, reason) in all.filter(|it| it.0.time.0 >= 16_000 * EVENT) {
                reasons.extend((!reasons.contains(&reason)).then_some(reason));
            }
        }
    }
    let mut stored = vec![String::new(); rows[0].len()];
    for (sample, _) in pair.stored.iter().filter(|it| it.0.series.0 == SERIES) {
        let (sign, later) = match (sample.kind, sample.time.0 % 16_000) {
            (Kind::StaleMarker, _) => ('!', 0),
            (_, 0) => ('a', 0),
            (_, 4000) => ('b', 0),
            _ => ('t', 1),
        };
        stored
            .get_mut((sample.time.0 / 16_000 + later - EVENT) as usize)
            .into_iter()
            .for_each(|it| it.push(sign));
    }
    let stored =
        Vec::from_iter(stored.iter().map(|it| if it.is_empty() { "-" } else { it })).join(" ");
    assert!(stored == expected && reasons.contains(&reason), "{stored}: {reasons:?}");
}

#[test]
fn the_promoted_sources_sample_is_sent() {
    let replica_a = "v v v";
    let replica_b = "v v v";
    let is_stored = "a a a";
    check(Reason::Preferred, [replica_a, replica_b], is_stored);
}

#[test]
fn the_standbys_sample_of_that_round_is_covered() {
    let replica_a = "v v v";
    let replica_b = "v v v";
    let is_stored = "a a a";
    check(Reason::Covered, [replica_a, replica_b], is_stored);
}

#[test]
fn a_failed_scrape_is_filled_in() {
    let replica_a = "v F v";
    let replica_b = "v v v";
    let is_stored = "a b a";
    check(Reason::Missed, [replica_a, replica_b], is_stored);
}

#[test]
fn a_sample_that_got_lost_on_its_way_is_filled_in() {
    let replica_a = "v . v";
    let replica_b = "v v v";
    let is_stored = "a b a";
    check(Reason::LostInTransit, [replica_a, replica_b], is_stored);
}

#[test]
fn a_series_that_began_in_a_filled_scrape_goes_on_until_the_promoted_source_has_it() {
    let replica_a = ". f . v";
    let replica_b = ". v v v";
    let is_stored = "- b b a";
    check(Reason::Continued, [replica_a, replica_b], is_stored);
}

#[test]
fn a_target_that_only_the_standby_has_is_stored() {
    let replica_a = "_ _ _";
    let replica_b = "_ v v";
    let is_stored = "- b b";
    check(Reason::OnlyTarget, [replica_a, replica_b], is_stored);
}

#[test]
fn a_promoted_source_that_hangs_is_not_awaited_for_ever() {
    let replica_a = "v # #";
    let replica_b = "v v v";
    let is_stored = "a b b";
    check(Reason::WaitEnded, [replica_a, replica_b], is_stored);
}

#[test]
fn a_late_sample_of_the_promoted_source_is_sent() {
    let replica_a = "v . v v v v L v";
    let replica_b = "v . v v v v v v";
    let is_stored = "a a a a a a a a";
    check(Reason::Late, [replica_a, replica_b], is_stored);
}

#[test]
fn a_counter_of_each_replica_is_not_filled_in() {
    let replica_a = "c _ c";
    let replica_b = "c c c";
    let is_stored = "a - a";
    check(Reason::OwnCounter, [replica_a, replica_b], is_stored);
}

#[test]
fn a_series_that_only_a_filled_scrape_had_is_ended() {
    let replica_a = ". f . .";
    let replica_b = "v v v v";
    let is_stored = "- b! - -";
    check(Reason::OwnMarker, [replica_a, replica_b], is_stored);
}

#[test]
fn the_end_of_a_replaced_target_waits_for_no_standby() {
    let replica_a = "v n N n n n n";
    let replica_b = "v v v v n N n";
    let is_stored = "a - ! - - - -";
    check(Reason::EndsOldTarget, [replica_a, replica_b], is_stored);
}

#[test]
fn the_promoted_source_overtakes_a_fill_that_the_storage_refuses() {
    let replica_a = "v _ v v";
    let replica_b = "v R v v";
    let is_stored = "a - a a";
    check(Reason::Overtakes, [replica_a, replica_b], is_stored);
}

#[test]
fn a_fill_that_has_failed_is_sent_again() {
    let replica_a = "v F v";
    let replica_b = "v r v";
    let is_stored = "a b a";
    check(Reason::Retry, [replica_a, replica_b], is_stored);
}

#[test]
fn a_second_marker_of_the_promoted_source_is_sent_although_the_rule_would_drop_it() {
    let replica_a = "v ! ! .";
    let replica_b = "v ! . .";
    let is_stored = "a ! ! -";
    check(Reason::NotReplaced, [replica_a, replica_b], is_stored);
}

#[test]
fn a_series_that_the_promoted_source_has_ended_is_not_continued() {
    let replica_a = "v ! . .";
    let replica_b = "v v v v";
    let is_stored = "a ! - -";
    check(Reason::Absent, [replica_a, replica_b], is_stored);
}

#[test]
fn a_marker_of_a_series_that_was_never_stored_is_dropped() {
    let replica_a = ". . . .";
    let replica_b = ". v ! .";
    let is_stored = "- - - -";
    check(Reason::NeedlessMarker, [replica_a, replica_b], is_stored);
}

#[test]
fn an_exporters_own_timestamp_that_only_the_standby_saw_is_dropped() {
    let replica_a = "t . t";
    let replica_b = "t t t";
    let is_stored = "t - t";
    check(Reason::SeenLater, [replica_a, replica_b], is_stored);
}

#[test]
fn a_target_that_only_fails_for_the_standby_is_not_stored() {
    let replica_a = "_ _ _";
    let replica_b = "_ f f";
    let is_stored = "- - -";
    check(Reason::FailedTarget, [replica_a, replica_b], is_stored);
}

#[test]
fn a_target_that_the_standby_discovers_first_begins_with_the_promoted_source() {
    let replica_a = "n n n v v";
    let replica_b = "n v v v v";
    let is_stored = "- - - a a";
    check(Reason::ReplacedTarget, [replica_a, replica_b], is_stored);
}

#[test]
fn a_target_that_the_promoted_source_has_under_other_labels_is_not_stored() {
    let replica_a = "v x x x";
    let replica_b = "v v v v";
    let is_stored = "a - - -";
    check(Reason::OtherLabels, [replica_a, replica_b], is_stored);
}

#[test]
fn the_round_after_a_hole_waits_for_its_fill() {
    let replica_a = "v _ v";
    let replica_b = "v v v";
    let is_stored = "a b a";
    check(Reason::AwaitsRound, [replica_a, replica_b], is_stored);
}

#[test]
fn a_marker_waits_for_the_other_replicas_scrape() {
    let replica_a = "v F v";
    let replica_b = "v F v";
    let is_stored = "a ! a";
    check(Reason::AwaitsValue, [replica_a, replica_b], is_stored);
}

#[test]
fn a_second_source_of_a_new_series_waits_for_its_interval() {
    let replica_a = "# # # # # # # # # # w w";
    let replica_b = "# w # # # # # # # # # #";
    let is_stored = "- b - - - - - - - - a a";
    check(Reason::AwaitsInterval, [replica_a, replica_b], is_stored);
}

#[test]
fn a_series_that_only_the_standby_has_waits_for_the_promoted_sources_scrapes() {
    let replica_a = ". . . .";
    let replica_b = ". v v v";
    let is_stored = "- - - -";
    check(Reason::AwaitsScrapes, [replica_a, replica_b], is_stored);
}

#[test]
fn a_series_that_stops_without_a_marker_is_awaited_and_then_filled_in() {
    let replica_a = "v . . .";
    let replica_b = "v v v v";
    let is_stored = "a b b b";
    check(Reason::AwaitsOwed, [replica_a, replica_b], is_stored);
}

#[test]
fn a_target_that_may_replace_another_waits_and_is_stored_if_the_replicas_never_agree() {
    let replica_a = "v n n";
    let replica_b = "v v v";
    let is_stored = "a b b";
    check(Reason::AwaitsTargets, [replica_a, replica_b], is_stored);
}

#[test]
fn a_fill_that_has_failed_waits_for_its_next_attempt() {
    let replica_a = "v F v";
    let replica_b = "v r v";
    let is_stored = "a b a";
    check(Reason::AwaitsRetry, [replica_a, replica_b], is_stored);
}

#[test]
fn the_result_of_a_rule_that_only_the_standby_has_is_not_stored() {
    let replica_a = ". . . .";
    let replica_b = ". u u u";
    let is_stored = "- - - -";
    check(Reason::Absent, [replica_a, replica_b], is_stored);
}

#[test]
fn a_series_that_a_restart_has_renamed_is_ended_after_the_fill() {
    let replica_a = "v # . .";
    let replica_b = "v v v v";
    let is_stored = "a b! - -";
    check(Reason::OwnMarker, [replica_a, replica_b], is_stored);
}

#[test]
fn the_series_of_a_ruler_are_stored_though_they_name_a_target_of_the_promoted_source() {
    let replica_a = ". . .";
    let replica_b = "o o o";
    let is_stored = "b b b";
    check(Reason::Preferred, [replica_a, replica_b], is_stored);
}

#[test]
fn a_target_that_the_replicas_differ_in_for_over_a_window_is_filled_in_from_its_first_scrape() {
    let replica_a = "n n n n";
    let replica_b = "n v v v";
    let is_stored = "- b b b";
    check(Reason::OnlyTarget, [replica_a, replica_b], is_stored);
}

#[test]
fn a_sample_waits_for_the_endpoints_on_the_leader_and_for_the_leader_elsewhere() {
    for (role, reason) in
        [(LedgerRole::Leads, Reason::AwaitsAnswer), (LedgerRole::Follows, Reason::AwaitsLeader)]
    {
        let Pair { mut ledger, now, .. } = Pair::new();
        ledger.set_role(role, now);
        ledger.on_request(A, &[value(SERIES, 0)], now);
        assert_eq!(
            ledger.explain(SeriesId(SERIES), now).and_then(|it| Some(it.next?.1)),
            Some(reason)
        );
    }
}
