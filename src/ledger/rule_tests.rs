//! Scenes of whole scrapes. `a` is promoted and scrapes at 0, 16, 32, and `b` at 4, 20, 36.
//!
//! These scenes need several series, odd timestamps or a delay. The others are timelines in `reason_tests.rs`.

use std::collections::BTreeMap;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt as _, SeedableRng as _};

use crate::base::out_of_order::OutOfOrder;
use crate::base::time::{Millis, UnixMillis};
use crate::election::source::SourceId;
use crate::ledger::group_ledger::{Admission, Answer, Batch, GroupLedger, LedgerSettings};
use crate::ledger::state::held::RequestId;
use crate::ledger::state::sources::RankedSource;
use crate::wire::remote_write::samples::{Kind, Role, RoughValue, Sample, TargetId};
use crate::wire::remote_write::series::SeriesId;

#[path = "labels_tests.rs"]
mod labels;
#[path = "reason_tests.rs"]
mod reasons;

const A: SourceId = SourceId(1);
const B: SourceId = SourceId(2);
const UP: u128 = 1;
const ROUNDS: i64 = 24;
/// The round in which something happens. By then the intervals and the replicas are known.
const EVENT: i64 = 8;

fn value(series: u128, second: i64) -> Sample {
    Sample {
        series: SeriesId(series),
        time: UnixMillis(1000 * second),
        target: TargetId(1),
        kind: Kind::Value,
        role: if series == UP { Role::Up } else { Role::Plain },
        value: RoughValue::default(),
    }
}

fn marker(series: u128, second: i64) -> Sample {
    Sample { kind: Kind::StaleMarker, ..value(series, second) }
}

fn down(second: i64) -> Sample {
    Sample { kind: Kind::Down, ..value(UP, second) }
}

fn without_target(sample: Sample) -> Sample {
    Sample { target: TargetId::NONE, ..sample }
}

struct Pair {
    ledger: GroupLedger,
    now: Millis,
    bodies: BTreeMap<RequestId, Vec<Sample>>,
    /// Each stored sample with the time at which it went.
    stored: Vec<(Sample, Millis)>,
    /// The number of `a`'s requests that did not go whole and at once.
    split: usize,
    /// The endpoints answer 5xx to a request with a sample of this time.
    refused: Option<UnixMillis>,
}

impl Pair {
    fn new() -> Pair {
        let settings = LedgerSettings {
            hold_window: Millis(120_000),
            gap_wait: Millis(600_000),
            out_of_order: OutOfOrder::Refused,
            coverage_min: 80,
            uses_fast_path: true,
        };
        let (bodies, stored) = Default::default();
        let mut pair = Pair {
            ledger: GroupLedger::new(settings),
            now: Millis(0),
            bodies,
            stored,
            split: 0,
            refused: None,
        };
        let source = |id| RankedSource {
            id,
            seat: 0,
            is_live: true,
            defers_to_preferred: false,
            sender: Default::default(),
        };
        pair.ledger.on_election(&[A, B].map(source));
        pair
    }

    /// Plays the requests that `scrape` gives for a source, a round and its second.
    fn play(scrape: impl Fn(SourceId, i64, i64) -> Vec<Sample>) -> Pair {
        let mut pair = Pair::new();
        for second in 0..16 * ROUNDS {
            pair.now = Millis(1000 * second as u64);
            pair.ledger.set_present(UnixMillis(1000 * second));
            for (source, _) in [(A, 0), (B, 4)].into_iter().filter(|it| it.1 == second % 16) {
                pair.push(source, scrape(source, second / 16, second));
            }
            pair.tick();
        }
        pair
    }

    fn push(&mut self, source: SourceId, samples: Vec<Sample>) {
        let Admission::Taken { request, batch, .. } =
            self.ledger.on_request(source, &samples, self.now)
        else {
            panic!("{samples:?} are refused");
        };
        let goes = batch.as_ref().map_or(0, |it| it.places.len());
        self.split += usize::from(source == A && goes < samples.len());
        self.bodies.insert(request, samples);
        batch.into_iter().for_each(|batch| self.store(batch));
    }

    fn tick(&mut self) {
        self.ledger.on_tick(self.now);
        while self.ledger.poll_overlap_count(self.now).is_some() {}
        for orphans in self.ledger.take_orphans() {
            let body = &self.bodies[&orphans[0].request];
            let markers = orphans.iter().map(|it| Sample {
                time: it.time(),
                kind: Kind::StaleMarker,
                ..body[it.place as usize]
            });
            let markers = markers.collect();
            self.bodies.insert(self.ledger.on_orphans(&orphans, self.now), markers);
        }
        while let Some(batch) = self.ledger.poll_batch(self.now) {
            self.store(batch);
        }
    }

    fn store(&mut self, batch: Batch) {
        let samples = batch.places.iter().map(|it| self.bodies[&batch.request][*it as usize]);
        if samples.clone().any(|it| Some(it.time) == self.refused) {
            return self.ledger.on_answer(batch, Answer::Failed { retry_after: None }, self.now);
        }
        if batch.is_late_fill {
            return self.ledger.on_answer(batch, Answer::Rejected, self.now);
        }
        self.stored.extend(samples.map(|it| (it, self.now)));
        self.ledger.on_answer(batch, Answer::Stored, self.now);
    }

    /// Returns the seconds of a series' stored samples from the round before the event on, with "!" for a stale marker.
    fn seconds(&self, series: u128, count: usize) -> String {
        let all = self
            .stored
            .iter()
            .map(|it| it.0)
            .filter(|it| it.series.0 == series && it.time.0 >= 16_000 * (EVENT - 1));
        let word = |it: Sample| {
            format!(
                "{}{}",
                it.time.0 as f64 / 1e3,
                if it.kind == Kind::StaleMarker { "!" } else { "" }
            )
        };
        Vec::from_iter(all.take(count).map(word)).join(" ")
    }

    fn filled_and_missed(&self) -> (u64, u64) {
        let counts = self.ledger.counts(B).expect("b is known");
        (counts.filled, counts.missed().iter().map(|it| it.1).sum())
    }
}

#[test]
fn an_info_series_changes_when_the_promoted_source_sees_it_and_not_when_the_standby_does() {
    for place in [|it| it, without_target] {
        // The pod moves at second 130.
        let pair = Pair::play(|_, _, second| {
            let info = match second {
                ..130 => vec![value(7, second)],
                130..146 => vec![marker(7, second), value(8, second)],
                146.. => vec![value(8, second)],
            };
            info.into_iter().map(place).chain([value(UP, second)]).collect()
        });
        assert_eq!([pair.seconds(7, 9), pair.seconds(8, 2)], ["112 128 144!", "144 160"]);
        assert_eq!((pair.split, pair.filled_and_missed()), (0, (0, 0)));
    }
}

#[test]
fn a_target_that_crashes_for_both_or_has_just_ended_is_no_fault_of_a_replica_and_one_that_often_fails_for_one_is()
 {
    let faults = |fails: fn(SourceId, i64) -> bool| {
        let mut pair = Pair::play(|source, round, second| match (source, round) {
            (B, 23) => Vec::new(),
            _ if fails(source, round) => vec![down(second)],
            _ => vec![value(UP, second)],
        });
        pair.ledger.survey()[&A].targets.worst.len()
    };
    assert_eq!(faults(|source, round| round % 5 == 4 || source == A && round % 5 == 0), 0);
    assert_eq!(faults(|source, round| source == A && round >= 22), 0);
    assert_eq!(faults(|source, round| source == A && round % 3 == 0), 1);
}

#[test]
fn a_target_that_ends_in_the_round_after_a_failed_scrape_is_no_fault_of_a_replica() {
    // `a` has reached it between the last two scrapes of `b`.
    let faults = |first_failed| {
        let mut pair = Pair::play(|source, round, second| {
            vec![if source == B && round >= first_failed {
                down(second)
            } else {
                value(UP, second)
            }]
        });
        pair.ledger.survey()[&B].targets.worst.len()
    };
    assert_eq!([ROUNDS - 2, ROUNDS - 3].map(faults), [0, 1]);
}

#[test]
fn a_failed_scrape_is_filled_whole_and_a_series_that_only_the_fill_had_is_ended() {
    let pair = Pair::play(|source, round, second| match source {
        A if round == EVENT => vec![marker(7, second), marker(8, second), down(second)],
        A => vec![value(7, second), value(8, second), value(UP, second)],
        _ => vec![value(7, second), value(9, second), value(UP, second)],
    });
    assert_eq!([UP, 7].map(|it| pair.seconds(it, 3)), ["112 132 144"; 2]);
    assert_eq!([pair.seconds(8, 3), pair.seconds(9, 9)], ["112 128! 144", "132 143.999!"]);
}

#[test]
fn a_failure_at_one_path_of_a_kubelet_is_filled_and_a_path_that_is_always_down_changes_nothing() {
    let pair = Pair::play(|source, round, second| {
        let up = |series, sample: Sample| Sample { series: SeriesId(series), ..sample };
        let mut all = vec![value(UP, second), up(2, down(second))];
        let is_failing = source == A && (EVENT..EVENT + 2).contains(&round);
        all.push(up(3, if is_failing { down(second) } else { value(UP, second) }));
        all.extend(match is_failing {
            true => (round == EVENT).then(|| marker(7, second)),
            false => Some(value(7, second)),
        });
        all.extend((source == B && (3..EVENT - 2).contains(&round)).then(|| value(8, second)));
        all
    });
    assert_eq!(pair.seconds(7, 4), "112 132 148 160");
    assert!(pair.stored.iter().all(|it| it.0.series.0 != 8));
}

#[test]
fn a_slow_path_of_a_kubelet_that_is_scraped_in_the_same_millisecond_as_a_fast_one_is_not_doubled() {
    let pair = Pair::play(|source, round, second| {
        let mut all = vec![value(8, second), value(UP, second)];
        if round % 3 == i64::from(source == B) {
            let second = second - i64::from(source == B);
            all.extend([value(7, second), Sample { series: SeriesId(2), ..value(UP, second) }]);
        }
        all
    });
    let stored = pair.stored.iter().map(|it| it.0).filter(|it| it.series == SeriesId(7));
    let seconds = Vec::from_iter(stored.map(|it| it.time.0 / 1000));
    assert_eq!(seconds, Vec::from_iter((0..16 * ROUNDS).step_by(48)));
}

#[test]
fn a_series_whose_labels_name_no_target_or_another_one_is_filled_when_its_scrape_fails() {
    for target in [TargetId::NONE, TargetId(2), TargetId(3)] {
        let pair = Pair::play(|source, round, second| {
            let other =
                Sample { series: SeriesId(2), target: TargetId(2), ..value(UP, second - 1) };
            let own = match source {
                A if round == EVENT => vec![Sample { target, ..marker(7, second) }, down(second)],
                A if round == EVENT + 1 => vec![down(second)],
                _ => vec![Sample { target, ..value(7, second) }, value(UP, second)],
            };
            own.into_iter().chain([other]).collect()
        });
        assert_eq!(pair.seconds(7, 4), "112 132 148 160", "{target:?}");
    }
}

#[test]
fn samples_with_times_of_their_own_are_filled_only_when_the_promoted_source_is_lapped() {
    // Each replica sees the newest of these, so `a` leaves out some that `b` has.
    let housekept = |second: i64| {
        (0..).map(|it| 31 * (it / 2) + 10 * (it % 2) - 30).take_while(|it| *it <= second).last()
    };
    for is_losing in [false, true] {
        let pair = Pair::play(|source, round, second| {
            let new = housekept(second).filter(|it| Some(*it) != housekept(second - 16));
            let is_lost = is_losing && source == A && (EVENT..EVENT + 4).contains(&round);
            new.filter(|_| !is_lost)
                .map(|it| value(7, it))
                .into_iter()
                .chain([value(UP, second)])
                .collect()
        });
        let (filled, missed) = pair.filled_and_missed();
        assert_eq!((filled >= 2, missed), (is_losing, 0), "{filled}");
        assert!(is_losing || (filled, pair.split) == (0, 0), "{filled}, {}", pair.split);
    }
}

#[test]
fn the_zero_before_a_new_counter_teaches_no_interval() {
    let pair = Pair::play(|_, round, second| {
        let counter = |second| Sample { role: Role::Counter, ..value(7, second) };
        let zero = (round == EVENT).then(|| counter(16 * EVENT - 1));
        zero.into_iter()
            .chain((round >= EVENT).then(|| counter(second)))
            .chain([value(UP, second)])
            .collect()
    });
    assert_eq!(pair.seconds(7, 5), "127 128 144 160 176");
    assert_eq!((pair.split, pair.filled_and_missed()), (0, (0, 0)));
}

#[test]
fn one_scrape_off_its_tick_changes_no_round() {
    let pair = Pair::play(|source, round, second| {
        let scrape = |second| [value(7, second), value(UP, second)];
        match source {
            A if round == EVENT - 2 => Vec::new(),
            A if round == EVENT - 1 => [scrape(second - 1), scrape(second)].concat(),
            A if round == EVENT + 1 => vec![marker(7, second), down(second)],
            _ => scrape(second).to_vec(),
        }
    });
    assert_eq!(pair.seconds(7, 5), "112 128 148 160 176");
}

#[test]
fn a_rule_with_a_query_offset_delays_no_scraped_sample() {
    let pair = Pair::play(|source, round, second| {
        let rule = without_target(value(8, second - 100));
        match source {
            A if round == EVENT => vec![rule, marker(7, second), down(second)],
            A => vec![rule, value(7, second), value(UP, second)],
            _ => vec![rule, down(second)],
        }
    });
    let scraped = pair.stored.iter().filter(|it| it.0.series.0 == 7);
    let delay = scraped.map(|(it, went)| went.0 as i64 - it.time.0).max();
    assert_eq!(pair.seconds(7, 3), "112 128! 144");
    assert!(delay <= Some(60_000), "{delay:?}");
}

#[test]
fn a_lost_round_is_counted_once_however_often_it_comes() {
    let mut pair = Pair::play(|source, round, second| match source {
        _ if (EVENT..EVENT + 3).contains(&round) => Vec::new(),
        _ => vec![value(7, second), value(UP, second)],
    });
    for second in [132, 148, 164, 132, 149, 165] {
        pair.push(B, vec![value(7, second)]);
        pair.tick();
    }
    assert_eq!(pair.filled_and_missed(), (0, 3));
}

#[test]
fn a_pushgateway_that_only_the_standby_reaches_is_stored_though_its_series_name_no_target() {
    let pair = Pair::play(|source, _, second| {
        let gateway = |sample| Sample { series: SeriesId(2), target: TargetId(2), ..sample };
        let mut all = vec![value(UP, second), value(7, second)];
        match source {
            A => all.push(gateway(down(second))),
            _ => all.extend([without_target(value(8, second)), gateway(value(UP, second))]),
        }
        all
    });
    assert_eq!(pair.seconds(8, 4), "116 132 148 164");
}

/// Returns a scrape of nine targets that both replicas have.
fn common_targets(second: i64) -> impl Iterator<Item = Sample> {
    (10..19).map(move |it| of_target(it, value(UP, second)))
}

/// Moves a sample to another target, whose series are numbered from ten times its own number.
fn of_target(target: u64, sample: Sample) -> Sample {
    let series = SeriesId(10 * u128::from(target) + sample.series.0);
    Sample { series, target: TargetId(target), ..sample }
}

/// Plays a change that turns target 2 into target 3, and reaches `a` and `b` in these rounds.
fn rollout(changes: [i64; 2]) -> Pair {
    Pair::play(|source, round, second| {
        let scrape = |target| [value(7, second), value(UP, second)].map(|it| of_target(target, it));
        let since = round - changes[usize::from(source == B)];
        // The reload ends the old scrape loop, and the discovery then ends the new one.
        let markers = [marker(UP, second - 31), marker(7, second - 16), marker(UP, second - 16)];
        let markers = markers.map(|it| of_target(2, it));
        let own = scrape(if since < 0 { 2 } else { 3 });
        common_targets(second)
            .chain(own)
            .chain(markers.into_iter().filter(|_| since == 1))
            .collect()
    })
}

#[test]
fn a_rollout_is_stored_as_the_promoted_source_sees_it_whichever_replica_it_reaches_first() {
    for changes in [[EVENT, EVENT + 4], [EVENT + 4, EVENT]] {
        let (pair, change) = (rollout(changes), 16 * changes[0]);
        let old = pair.seconds(27, 9);
        assert!(old.ends_with(&format!("{} {change}!", change - 16)), "{old}");
        assert_eq!((pair.seconds(37, 1), pair.filled_and_missed()), (change.to_string(), (0, 0)));
        let marker = pair.stored.iter().find(|it| it.0.kind == Kind::StaleMarker);
        assert!(marker.is_some_and(|it| it.1.0 as i64 <= 1000 * (change + 32)), "{marker:?}");
    }
}

/// Plays a reshard in which target 3 moves to the shard of `a` and `b`, and target 2 leaves it. It reaches
/// those two and the other shard's pair in the rounds `changes`. Returns how many samples each target has.
fn reshard(changes: [i64; 4], has_shard_label: bool, is_removed: bool) -> [usize; 2] {
    let mut pair = Pair::new();
    for second in 0..16 * (ROUNDS + 10) {
        let (round, place) = (second / 16, second as usize % 16);
        pair.now = Millis(1000 * second as u64);
        pair.ledger.set_present(UnixMillis(1000 * second));
        let ranked = [0, 2, 1, 3].into_iter().filter(|it| *it < 2 || !is_removed || round < EVENT);
        pair.ledger.on_election(&Vec::from_iter(ranked.map(|it| RankedSource {
            id: SourceId(it + 1),
            seat: it as u32 / 2,
            is_live: true,
            defers_to_preferred: false,
            sender: Default::default(),
        })));
        if place < 2 || place < 4 && !(is_removed && round >= EVENT) {
            let (shard, since) = (place as u64 / 2, round - changes[place]);
            let labelled = |target, it: Sample| {
                let it = of_target(target, it);
                let label = 1000 * u128::from(has_shard_label) * u128::from(shard);
                Sample { series: SeriesId(it.series.0 + label), ..it }
            };
            let common = (10..19).map(|it| of_target(it + 10 * shard, value(UP, second)));
            let own = if since < 0 { 2 + shard } else { 3 - shard };
            let scrape = [7, UP].map(|it| labelled(own, value(it, second)));
            let markers = [7, UP].map(|it| labelled(2 + shard, marker(it, second - 16)));
            let markers = markers.into_iter().filter(|_| since == 1);
            pair.push(SourceId(place as u64 + 1), common.chain(scrape).chain(markers).collect());
        }
        pair.tick();
    }
    [27, 37].map(|series| {
        let values = pair.stored.iter().map(|it| it.0).filter(|it| it.kind == Kind::Value);
        values.filter(|it| it.series.0 % 1000 == series && it.time.0 < 16_000 * ROUNDS).count()
    })
}

#[test]
fn a_target_that_only_standbys_scrape_during_a_reshard_has_each_round_once() {
    let (early, late, all) = (EVENT, EVENT + 6, ROUNDS as usize);
    for has_label in [false, true] {
        // Both promoted sources have target 3 meanwhile, and only a label keeps their samples apart.
        let both = if has_label { 6 } else { 0 };
        assert_eq!(reshard([early, late, late, early], has_label, false), [all, all + both]);
        assert_eq!(reshard([late, early, late, early], has_label, false), [all, all]);
        assert_eq!(reshard([late, early, 99, 99], has_label, true), [late as usize, all]);
    }
}

#[test]
fn an_up_that_a_new_external_label_has_replaced_shows_no_missed_scrape() {
    let pair = Pair::play(|source, round, second| {
        let up = SeriesId(if round < EVENT { UP } else { 2 });
        let own = (source == B && round > EVENT + 4).then_some(value(8, second));
        own.into_iter().chain([Sample { series: up, ..value(UP, second) }]).collect()
    });
    assert_eq!(pair.seconds(8, 9), "");
}

#[test]
fn a_target_that_the_promoted_source_merely_lacks_is_filled_in_at_once() {
    let pair = Pair::play(|source, round, second| {
        let own = [value(7, second), value(UP, second)].map(|it| of_target(3, it));
        common_targets(second)
            .chain(own.into_iter().filter(|_| source == B && round >= EVENT))
            .collect()
    });
    let first = pair.stored.iter().find(|it| it.0.series.0 == 37);
    assert!(first.is_some_and(|it| it.0.time.0 == 132_000 && it.1.0 <= 200_000), "{first:?}");
}

#[test]
fn failed_scrapes_of_a_target_that_only_the_standby_has_are_stored_only_if_the_two_are_no_pair() {
    for (own_targets, expected) in [(3..4, ""), (3..9, "116 132")] {
        let pair = Pair::play(|source, _, second| {
            let own = own_targets.clone().filter(|_| source == B);
            common_targets(second).chain(own.map(|it| of_target(it, down(second)))).collect()
        });
        assert_eq!(pair.seconds(31, 2), expected);
    }
}

#[test]
fn a_rollout_of_most_targets_doubles_nothing_when_the_promoted_source_pauses_for_its_reload() {
    let pair = Pair::play(|source, round, second| {
        let since = round - EVENT - if source == A { 0 } else { 6 };
        let ups = |targets: std::ops::Range<u64>, up| targets.map(move |it| of_target(it, up));
        let own = ups(if since < 0 { 2..5 } else { 5..8 }, value(UP, second));
        let markers = ups(2..5, marker(UP, second - 16)).filter(|_| since == 1);
        let all = common_targets(second).chain(ups(19..23, value(UP, second)));
        all.chain(own).chain(markers).filter(|_| (source, since) != (A, 2)).collect()
    });
    assert_eq!(pair.seconds(21, 9), "112 128!");
}

#[test]
fn a_target_that_is_down_does_not_end_in_the_first_round_of_a_promoted_source_that_returns() {
    let pair = Pair::play(|source, round, second| {
        let failed = of_target(3, down(second));
        match (source, round - EVENT) {
            (A, -3..0) => Vec::new(),
            (A, ..=0) => common_targets(second).collect(),
            _ => common_targets(second).chain([failed]).collect(),
        }
    });
    assert_eq!(pair.seconds(31, 3), "116 144 160");
}

#[test]
fn a_standbys_failed_scrape_is_filled_in_while_the_promoted_source_stands_still() {
    let pair = Pair::play(|source, round, second| {
        let own = if round == EVENT { down(second) } else { value(UP, second) };
        // The last scrape before the standstill is late, and the target's `up` is slow to follow.
        let (common, own) = match (source, round - EVENT) {
            (A, -1) => (Some(second + 8), None),
            (A, 0..=1) => (None, None),
            (A, 2..=4) => (Some(second), None),
            _ => (Some(second), Some(of_target(3, own))),
        };
        common.into_iter().flat_map(common_targets).chain(own).collect()
    });
    assert_eq!(pair.seconds(31, 3), "116 132 148");
}

#[test]
fn a_standbys_failed_scrape_is_filled_in_if_the_promoted_sources_series_is_back_before_its_up() {
    let pair = Pair::play(|source, round, second| {
        let own = match (source, round - EVENT) {
            (A, -1..=0) => Vec::new(),
            (A, 1..=4) => vec![value(7, second)],
            (B, 0) => vec![value(7, second), down(second)],
            _ => vec![value(7, second), value(UP, second)],
        };
        common_targets(second).chain(own.into_iter().map(|it| of_target(3, it))).collect()
    });
    assert_eq!(pair.seconds(37, 3), "116 132 144");
}

#[test]
fn a_failed_scrape_of_a_targets_slow_path_gives_way_although_another_path_is_much_faster() {
    let pair = Pair::play(|source, round, second| {
        let fast = (0..4).map(|it| Sample { role: Role::Up, ..value(2, second - 12 + 4 * it) });
        let slow = if (source, round) == (A, EVENT) { down(second) } else { value(UP, second) };
        fast.chain([slow]).collect()
    });
    assert_eq!(pair.seconds(UP, 3), "112 132 144");
}

#[test]
fn the_rule_results_of_a_standby_that_has_just_joined_do_not_outlive_the_promoted_sources_marker() {
    let pair = Pair::play(|source, round, second| {
        let rule = match (source, round - EVENT) {
            (B, ..0) => return Vec::new(),
            (B, _) | (_, ..0) => Some(value(8, second)),
            (_, 0) => Some(marker(8, second - 8)),
            _ => None,
        };
        rule.map(without_target).into_iter().chain([value(UP, second)]).collect()
    });
    assert_eq!(pair.seconds(8, 9), "112 120!");
}

#[test]
fn a_failed_scrape_ends_no_series_whose_own_timestamps_are_uneven() {
    // The value after the failed scrape at 128 comes more than one and a half times the shortest
    // distance later.
    let renewals = [-10, 1, 11, 30, 45, 62, 79, 90, 100, 111, 146, 158, 175, 190];
    let newest = |second: i64| renewals.into_iter().rfind(|it| *it <= second);
    let pair = Pair::play(|source, round, second| {
        let new = newest(second).filter(|it| Some(*it) != newest(second - 16));
        match source {
            A if round == EVENT => vec![marker(7, second), down(second)],
            A if round == EVENT + 1 => vec![down(second)],
            _ => new.map(|it| value(7, it)).into_iter().chain([value(UP, second)]).collect(),
        }
    });
    assert_eq!(pair.seconds(7, 2), "146 158");
}

/// Plays a rolling restart. `b` is stopped at second 120, and `a` fails its scrape at 128. `back` is the first
/// scrape of the restarted `b`, which takes 9 s to push. If it comes, `a` has been stopped.
fn rolling_restart(back: Option<i64>, has_standby_failed: bool) -> Pair {
    let scrape = |second: i64| {
        vec![value(7, second), value(8, second - 5 - second / 16 * 5 % 7), value(UP, second)]
    };
    let failed = |second| vec![marker(7, second), marker(8, second), down(second)];
    let mut pair = Pair::new();
    for second in 0..16 * ROUNDS {
        pair.now = Millis(1000 * second as u64);
        pair.ledger.set_present(UnixMillis(1000 * second));
        let returned = back.map(|it| second - 9 - it).filter(|it| *it >= 0);
        let live = [
            (A, back.is_none() || second < 133),
            (B, second < 125 || back.is_some_and(|it| second >= it + 7)),
        ];
        let mut ranked = live.map(|(id, is_live)| RankedSource {
            id,
            seat: 0,
            is_live,
            defers_to_preferred: false,
            sender: Default::default(),
        });
        ranked.sort_by_key(|it| !it.is_live);
        pair.ledger.on_election(&ranked);
        match second {
            117 if has_standby_failed => pair.push(B, failed(second)),
            128 => pair.push(A, failed(second)),
            _ if second % 16 == 0 && live[0].1 => pair.push(A, scrape(second)),
            ..=100 if second % 16 == 4 => pair.push(B, scrape(second)),
            _ if returned.is_some_and(|it| it % 16 == 0) => pair.push(B, scrape(second - 9)),
            _ => {}
        }
        pair.tick();
    }
    pair
}

#[test]
fn the_scrape_that_a_stop_has_failed_gives_way_to_the_replica_that_was_restarting() {
    for (back, scraped, own) in
        [(126, "112 126 142", "121 132 150"), (132, "112 132 148", "122 140 158")]
    {
        let pair = rolling_restart(Some(back), false);
        assert_eq!([UP, 7, 8].map(|it| pair.seconds(it, 3)), [scraped, scraped, own]);
    }
}

#[test]
fn a_restart_that_fails_a_scrape_of_each_replica_stores_no_value_behind_a_marker() {
    for back in [126, 132, 140] {
        let pair = rolling_restart(Some(back), true);
        for series in [UP, 7, 8] {
            let own = pair.stored.iter().filter(|it| it.0.series.0 == series);
            assert!(own.map(|it| it.0.time).is_sorted(), "{back}: {}", pair.seconds(series, 5));
        }
    }
}

#[test]
fn a_failed_scrape_is_stored_once_its_source_has_gone_on_without_its_replica() {
    let pair = rolling_restart(None, false);
    assert_eq!([UP, 7].map(|it| pair.seconds(it, 3)), ["112 128 144", "112 128! 144"]);
    let mut next = pair.stored.iter().filter(|it| it.0.time.0 == 144_000);
    assert!(next.all(|it| it.1 == Millis(144_000)), "no value waits behind it");
}

/// Plays a container that is renewed every 0.6 to 1.4 intervals, while some of `a`'s scrapes fail.
/// Returns whether a stale marker is stored.
fn ends_a_living_container(seed: u64) -> bool {
    let mut dice = Xoshiro256PlusPlus::seed_from_u64(seed);
    let interval = [1_000, 10_000][seed as usize % 2];
    let mut renewals = vec![0];
    for last in 0..80 {
        renewals.push(renewals[last] + dice.random_range(interval * 6 / 10..interval * 14 / 10));
    }
    // docs/limits.md says what a failure costs before the interval is established.
    let first_failed = dice.random_range(8..15);
    let failed = first_failed..first_failed + dice.random_range(1..4);
    let (mut pair, mut sent) = (Pair::new(), [None; 2]);
    let phases = [0, dice.random_range(0..20) * interval / 20];
    for now in (interval..40 * interval).step_by(interval as usize / 20) {
        pair.now = Millis(now as u64);
        pair.ledger.set_present(UnixMillis(now));
        for (place, source) in
            [(0, A), (1, B)].into_iter().filter(|it| now % interval == phases[it.0])
        {
            let at = |time, sample| Sample { time: UnixMillis(time), ..sample };
            let fails = source == A && failed.contains(&(now / interval));
            let newest = renewals.iter().copied().rfind(|it| *it < now).filter(|_| !fails);
            let is_new = std::mem::replace(&mut sent[place], newest) != newest;
            let sample = newest.map_or(at(now, marker(7, 0)), |it| at(it, value(7, 0)));
            let up = at(now, if fails { down(0) } else { value(UP, 0) });
            pair.push(source, is_new.then_some(sample).into_iter().chain([up]).collect());
        }
        pair.tick();
    }
    pair.stored.iter().any(|it| it.0.kind == Kind::StaleMarker)
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "computes long")]
fn a_failed_scrape_ends_no_living_container_whatever_its_timestamps() {
    // In the listed seeds, the series has looked like one that only a fill had started.
    let seeds = (0..4_000).chain([4_939, 6_223, 13_471, 14_066, 17_051]);
    assert_eq!(Vec::from_iter(seeds.filter(|it| ends_a_living_container(*it))), [0; 0]);
}

#[test]
fn a_counter_that_each_replica_counts_for_itself_is_not_held_behind_a_hole() {
    let pair = Pair::play(|source, round, second| {
        let total = second as f64 + if source == A { 0.0 } else { 100_000.0 };
        let value = RoughValue::of_bits(total.to_bits());
        let counter = Sample { role: Role::Counter, value, ..self::value(7, second) };
        // The standby falls silent with the hole, so any other series would wait a window.
        let is_sent = if source == A { round != EVENT } else { round <= EVENT };
        Vec::from_iter(is_sent.then_some(counter))
    });
    assert_eq!((pair.seconds(7, 3).as_str(), pair.split), ("112 144 160", 0));
}
