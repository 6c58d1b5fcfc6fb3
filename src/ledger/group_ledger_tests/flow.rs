//! Duty 1: scenes in which something could hold up the promoted source.

use super::*;
use crate::ledger::state::held::Custody;
use crate::ledger::state::sources::UNHEARD;

pub fn request_of(scene: &mut Scene, source: SourceId, samples: &[Sample]) -> Option<Batch> {
    match scene.ledger.on_request(source, samples, scene.now) {
        Admission::Taken { batch, .. } => batch,
        refused => panic!("{samples:?} are {refused:?}"),
    }
}

/// Both sources have scraped series 7 and its `up` until second 68.
fn pair() -> Scene {
    let mut scene = Scene::empty();
    for second in (0..=64).step_by(16) {
        scene.deliver(A, &[up(second), scraped(7, second)]);
        scene.deliver(B, &[up(second + 4), scraped(7, second + 4)]);
    }
    scene
}

/// Runs until `until`. The storage fails each batch that `is_refused` picks, and `a` pushes series 8.
fn run_picky(scene: &mut Scene, until: u64, is_refused: impl Fn(&Scene, &Batch) -> bool) {
    for second in scene.now.0 / 1000 + 1..=until {
        while let Some(batch) = scene.poll_at(second) {
            let answer = if is_refused(scene, &batch) { FAILED } else { Answer::Stored };
            scene.answer(batch, answer);
        }
        let batch = request_of(scene, A, &[sample(8, second as i64)]);
        scene.answer(batch.expect("nothing holds up another series"), Answer::Stored);
    }
}

/// Runs until `until` without any push. The storage fails each batch that begins with this sample.
fn run_refusing(scene: &mut Scene, (source, second): (SourceId, i64), until: u64) {
    let refused = scene.ledger.find_sample(source, SeriesId(7), Some(UnixMillis(1000 * second)));
    for second in scene.now.0 / 1000 + 1..=until {
        while let Some(batch) = scene.poll_at(second) {
            let is_refused = scene.ledger.samples_of(&batch).next() == refused;
            scene.answer(batch, if is_refused { FAILED } else { Answer::Stored });
        }
    }
}

#[test]
fn a_sender_that_moves_on_after_a_500_is_not_held_up_by_that_request() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    let batch = scene.push(A, 48).expect("it goes");
    scene.answer(batch, FAILED);
    assert!(scene.poll_at(60).is_none(), "the retry is the sender's business");
    scene.play(&[(B, 52), (A, 64)]);
    assert_eq!((scene.counts(A).stored, scene.counts(B).filled), (4, 1));
    assert!(scene.ledger.holds_nothing());
}

#[test]
fn a_standbys_unacknowledged_request_is_forgotten_when_it_is_switched_off() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    scene.elect([false, true]);
    let batch = scene.push(B, 52).expect("b is alone");
    scene.answer(batch, FAILED);
    scene.elect([true, false]);
    scene.drain_at(60);
    assert_eq!(scene.deliver(A, &[sample(7, 64)]), 1);
    assert!(scene.counts(B).stored == 0 && scene.ledger.holds_nothing());
}

#[test]
fn a_fill_that_the_storage_refuses_is_given_up_within_the_grace() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    // A series that is new to the storage would wait for the fill too.
    assert_eq!(scene.deliver(A, &[sample(8, 40)]), 1);
    assert!(scene.push(B, 52).is_none() && scene.push(A, 64).is_none());
    let fill = scene.ledger.find_sample(B, SeriesId(7), None);
    run_picky(&mut scene, 84, |scene, it| scene.ledger.samples_of(it).next() == fill);
    assert_eq!((scene.counts(A).stored, scene.counts(B).refused), (5 + 20, 1));
}

#[test]
fn a_standby_that_the_election_has_forgotten_does_not_count_as_promoted() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    assert!(scene.push(B, 52).is_none() && scene.push(A, 64).is_none());
    let fill = scene.ledger.find_sample(B, SeriesId(7), None);
    let only = RankedSource {
        id: A,
        seat: 0,
        is_live: true,
        defers_to_preferred: false,
        sender: Default::default(),
    };
    scene.ledger.on_election(&[only]);
    run_picky(&mut scene, 84, |scene, it| scene.ledger.samples_of(it).next() == fill);
    assert!(scene.counts(A).stored == 4 + 20 && scene.ledger.holds_nothing());
}

#[test]
fn a_fill_outlasts_an_outage_of_any_length() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    assert!(scene.push(B, 52).is_none() && scene.push(A, 64).is_none());
    scene.refuse(None, FAILED, 3_600);
    scene.drain_at(3_610);
    assert_eq!(
        (scene.counts(A).stored, scene.counts(B).filled, scene.counts(B).refused),
        (4, 1, 0)
    );
}

#[test]
fn the_promoted_sources_acknowledged_samples_are_tried_until_they_are_skipped() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    assert!(scene.push(A, 64).is_none());
    scene.elect([true, false]);
    run_picky(&mut scene, 1_064, |_, _| true);
    assert!(scene.push(A, 1_064).is_none());
    assert_eq!((scene.counts(A).stored, scene.ledger.skip(scene.now)), (3 + 1_000, 2));
    assert_eq!(scene.deliver(A, &[sample(7, 1_080)]), 1);
}

#[test]
fn a_long_retry_after_pauses_only_the_request_that_got_it() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    let batch = scene.push(A, 48).expect("it goes");
    let retry_after = Some(Millis(60_000));
    scene.answer(batch, Answer::Throttled { retry_after, quota: LimitKind::Rate });
    assert_eq!(scene.deliver(A, &[sample(8, 49)]), 1);
    assert_eq!(scene.deliver(A, &[sample(7, 64)]), 1);
}

#[test]
fn a_request_that_its_sender_drops_after_a_429_is_tried_until_it_moves_on_and_keeps_its_round() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    let batch = scene.push(A, 48).expect("it goes");
    scene.answer(batch, THROTTLED);
    let retry = scene.poll_at(55).expect("the ledger tries again");
    scene.answer(retry, THROTTLED);
    assert!(scene.push(B, 52).is_none());
    assert_eq!(scene.deliver(A, &[sample(7, 64)]), 1);
    assert_eq!((scene.counts(A).throttled, scene.counts(B).stored), (1, 0));
}

#[test]
fn nothing_is_given_up_for_a_sender_that_repeats_a_throttled_request() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    for until in [50, 100] {
        let batch = scene.push(A, 48);
        scene.refuse(batch, THROTTLED, until);
    }
    assert_eq!(scene.deliver(A, &[sample(7, 48)]), 1);
    assert_eq!((scene.counts(A).stored, scene.counts(A).throttled), (4, 0));
}

/// Nothing but `a`'s requests happens, and no time passes.
#[test]
fn a_backlog_with_a_target_that_is_down_does_not_wait_for_a_slow_standby() {
    let mut scene = pair();
    scene.now = Millis(700_000);
    scene.ledger.set_present(UnixMillis(700_000));
    for second in (80..=688).step_by(16) {
        scene.deliver(A, &[Sample { kind: Kind::Down, ..up(second) }, sample(8, second)]);
    }
    assert_eq!(scene.counts(A).stored, 10 + 2 * 39);
    assert!(scene.ledger.holds_nothing());
}

#[test]
fn a_backlog_with_a_job_of_five_minutes_is_never_refused() {
    let mut scene = pair();
    scene.now = Millis(5_500_000);
    scene.ledger.set_present(UnixMillis(5_500_000));
    let slow = |second| {
        let of = |it: Sample| Sample { target: TargetId(2), ..it };
        [of(Sample { series: SeriesId(2), ..up(second) }), of(scraped(9, second))]
    };
    for second in (80..=5_400).step_by(16) {
        scene.deliver(A, &[up(second), scraped(7, second)]);
        if second % 304 == 0 {
            scene.deliver(B, &slow(second - 100));
            scene.deliver(A, &slow(second));
        }
    }
    scene.drain_at(5_520);
    assert_eq!(scene.counts(A).stored, 10 + 2 * 333 + 2 * 17);
}

#[test]
fn a_standby_that_lags_is_awaited_for_one_window_and_then_not_until_it_has_caught_up() {
    let mut scene = pair();
    let down = |second| Sample { kind: Kind::Down, ..up(second) };
    assert_eq!([80, 96, 112, 128].map(|it| scene.deliver(A, &[down(it)])), [0; 4]);
    assert!(scene.poll_at(139).is_none());
    scene.drain_at(140);
    assert_eq!((scene.counts(A).stored, scene.deliver(A, &[down(144)])), (14, 1));
    scene.deliver(B, &[up(148)]);
    scene.drain_at(149);
    assert_eq!(scene.deliver(A, &[down(160)]), 0);
}

#[test]
fn a_gap_holds_up_the_promoted_source_while_it_is_filled_and_for_gap_wait_at_most() {
    // The standby sends a round in so many seconds, or only a series from after the gap.
    for (step, fills_gap, waits) in [(5, true, 599..=602), (5, false, 0..=20), (30, true, 0..=20)] {
        let mut scene = pair();
        let back = 10_000;
        scene.now = Millis(1000 * back);
        scene.ledger.set_present(UnixMillis(1000 * back as i64));
        let waited = (0..1_000).find(|elapsed| {
            let (own, round) = (back + elapsed, 84 + 16 * (elapsed / step) as i64);
            scene.drain_at(own);
            if elapsed % 16 == 0 {
                push_backlog_of(&mut scene, A, &[up(own as i64), scraped(7, own as i64)]);
            }
            if elapsed % step == 0 && fills_gap {
                push_backlog_of(&mut scene, B, &[up(round), scraped(7, round)]);
            } else if elapsed % step == 0 {
                push_backlog_of(&mut scene, B, &[sample(9, own as i64)]);
            }
            scene.counts(A).stored > 10
        });
        // A hole may cost one window besides.
        let waits = *waits.start()..=(WINDOW.0 / 1000).max(*waits.end());
        assert!(waited.is_some_and(|it| waits.contains(&it)), "{step}, {fills_gap}: {waited:?}");
    }
}

/// Pushes a request that may be refused, and stores all that goes then.
fn push_backlog_of(scene: &mut Scene, source: SourceId, samples: &[Sample]) {
    if let Admission::Taken { batch, .. } = scene.ledger.on_request(source, samples, scene.now) {
        batch.into_iter().for_each(|batch| scene.answer(batch, Answer::Stored));
        scene.drain_at(0);
    }
}

#[test]
fn short_of_memory_the_wait_ends_and_the_standby_is_refused() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    scene.ledger.set_room(Room::Short);
    scene.ledger.set_present(UnixMillis(52_000));
    assert!(matches!(scene.request(B, 52), Admission::Full));
    scene.play(&[(A, 48)]);
    assert_eq!(scene.deliver(A, &[sample(7, 80)]), 1);
}

#[test]
fn short_of_memory_the_promoted_source_may_still_send_the_rounds_that_the_fills_of_its_gap_need() {
    let mut scene = pair();
    scene.now = Millis(200_000);
    scene.ledger.set_room(Room::Short);
    let admissions = [128, 144, 160, 176, 192, 208]
        .map(|it| scene.ledger.on_request(A, &[up(it), scraped(7, it)], scene.now));
    assert_eq!(admissions.iter().position(|it| matches!(it, Admission::Ahead)), Some(5));
}

#[test]
fn short_of_memory_a_series_that_is_new_after_a_gap_gets_its_source_refused_no_sooner() {
    let mut scene = pair();
    scene.now = Millis(200_000);
    scene.ledger.set_room(Room::Short);
    let admissions = [128, 144, 160, 176, 192, 208]
        .map(|it| scene.ledger.on_request(A, &[up(it), scraped(7, it), scraped(8, it)], scene.now));
    assert_eq!(admissions.iter().position(|it| matches!(it, Admission::Ahead)), Some(5));
}

#[test]
fn a_late_sample_of_the_promoted_source_is_sent_unless_its_round_is_stored() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    scene.elect([true, false]);
    scene.play(&[(A, 80)]);
    scene.elect([true, true]);
    scene.play(&[(B, 52), (B, 84), (B, 100), (A, 112)]);
    assert_eq!((scene.counts(B).late, scene.counts(B).filled), (1, 1));
    // The storage has 96's round, and neither that of 48 nor of 64.
    scene.play(&[(A, 48), (A, 64), (A, 96)]);
    assert_eq!((scene.counts(A).stored, scene.counts(A).covered), (3 + 4, 1));
}

#[test]
fn an_exporters_old_timestamps_do_not_hold_back_the_low_mark() {
    let mut scene = pair();
    for second in (3_600..3_700).step_by(16) {
        scene.ledger.set_present(UnixMillis(1000 * second));
        scene.elect([true, false]);
        scene.deliver(A, &[up(second), scraped(7, second), scraped(8, second - 3_000)]);
        scene.drain_at(0);
    }
    assert!(scene.ledger.low_mark() > Some(UnixMillis(3_600_000)));
}

#[test]
fn a_new_leader_sends_the_promoted_sources_sample_in_doubt_past_a_standbys_refused_one() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    scene.ledger.set_role(LedgerRole::Follows, scene.now);
    for (source, second) in [(B, 52), (A, 64)] {
        let request = scene.ledger.on_sent_elsewhere(source, &[sample(7, second)], scene.now);
        scene.ledger.on_acknowledged_elsewhere(request);
    }
    scene.ledger.set_role(LedgerRole::Leads, scene.now);
    run_refusing(&mut scene, (B, 52), 56);
    assert_eq!((scene.counts(A).stored, scene.counts(B).refused), (4, 1));
}

#[test]
fn an_acknowledged_sample_is_still_handed_over_after_its_source_has_repeated_it() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    scene.ledger.on_inherited(A, &[sample(7, 48)], scene.now);
    scene.refuse(None, FAILED, 40);
    scene.push(A, 48).into_iter().for_each(|batch| scene.answer(batch, FAILED));
    assert_eq!(scene.ledger.unsettled(|_, custody| custody == Custody::Ledger).len(), 1);
}

#[test]
fn a_sample_that_the_last_leader_may_have_acknowledged_outlasts_an_outage() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    scene.ledger.on_sent_elsewhere(A, &[sample(7, 48)], scene.now);
    scene.refuse(None, FAILED, 60);
    let batch = scene.push(A, 64);
    scene.refuse(batch, FAILED, 70);
    scene.drain_at(80);
    assert_eq!(scene.counts(A).stored, 5);
}

#[test]
fn a_sample_that_the_last_leader_may_have_acknowledged_is_left_if_the_storage_takes_others() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    scene.ledger.on_sent_elsewhere(A, &[sample(7, 48)], scene.now);
    assert!(scene.push(A, 64).is_none());
    run_refusing(&mut scene, (A, 48), 84);
    assert_eq!(scene.counts(A).stored, 4, "the next sample is stored within the grace");
    assert!(!scene.ledger.holds_nothing(), "so far it may have been an outage");
    let batch = scene.push(A, 85).expect("it holds up nothing");
    scene.answer(batch, Answer::Stored);
    run_refusing(&mut scene, (A, 48), 100);
    assert!(scene.counts(A).stored == 5 && scene.ledger.holds_nothing());
}

/// Returns the samples of one request of a large group.
fn thousand(request: u128, second: i64) -> Vec<Sample> {
    // The table takes a series' ID for a hash.
    let id = |it: u128| it.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
    (1..=1000).map(|it| sample(id(request * 1000 + it), second)).collect()
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "computes long")]
fn in_an_outage_the_retries_take_turns_and_the_first_success_ends_that() {
    const REQUESTS: u128 = 200;
    let mut scene = Scene::empty();
    for request in 0..REQUESTS {
        assert_eq!(scene.deliver(B, &thousand(request, 4)), 0);
    }
    scene.elect([false, true]);
    let answer_for = |scene: &mut Scene, answer, seconds: u64| {
        let mut attempts = 0;
        for _ in 0..10 * seconds {
            scene.now = scene.now.after(Millis(100));
            scene.ledger.on_tick(scene.now);
            while scene.ledger.has_due() {
                if let Some(batch) = scene.ledger.poll_batch(scene.now) {
                    scene.answer(batch, answer);
                    attempts += 1;
                }
            }
        }
        attempts
    };
    let retries = answer_for(&mut scene, FAILED, 40) - REQUESTS;
    assert!((360..=400).contains(&retries), "{retries} retries in 40 s");
    assert_eq!(answer_for(&mut scene, Answer::Stored, 6), REQUESTS);
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "computes long")]
fn a_large_standbys_backlog_stays_a_round_ahead_of_the_promoted_source() {
    let mut scene = Scene::empty();
    let round = |scene: &mut Scene, source, second| {
        (0..150).for_each(|request| _ = scene.deliver(source, &thousand(request, second)));
    };
    [(A, 0), (A, 16), (B, 36)].into_iter().for_each(|(it, second)| round(&mut scene, it, second));
    let is_taken = |scene: &mut Scene, request, second| {
        let admission = scene.ledger.on_request(B, &thousand(request, second), scene.now);
        matches!(admission, Admission::Taken { .. })
    };
    assert!(is_taken(&mut scene, 0, 52), "a standby without a backlog is held for a window");
    assert!(!is_taken(&mut scene, 0, 200), "from here on it has a backlog");
    assert!(!is_taken(&mut scene, 1, 52));
    for request in [0, 1] {
        assert_eq!(scene.deliver(A, &thousand(request, 32)), 1000);
    }
    assert!(is_taken(&mut scene, 1, 52));
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "computes long")]
fn a_large_standbys_backlog_does_not_pile_up_while_other_replicas_are_awaited() {
    let mut scene = Scene::empty();
    let (seat, sender) = (0, Default::default());
    let ranked = |id| RankedSource { id, seat, is_live: true, defers_to_preferred: false, sender };
    scene.ledger.set_present(UnixMillis(600_000));
    scene.ledger.begin_without_record();
    assert!(scene.ledger.check_first_request(&thousand(0, 16)).is_some());
    scene.ledger.on_election(&[A, B, UNHEARD].map(ranked));
    let mut taken = |source, second| {
        let mut push = |it| scene.ledger.on_request(source, &thousand(it, second), Millis(0));
        (0..150).map(&mut push).filter(|it| matches!(it, Admission::Taken { .. })).count()
    };
    assert_eq!([16, 32, 48].map(|second| taken(A, second)), [150; 3]);
    assert_eq!([20, 36].map(|second| taken(B, second)), [150, 0]);
}

#[test]
fn a_standbys_scrape_just_before_a_targets_failed_first_one_is_filled_whole() {
    let mut scene = Scene::empty();
    let steady = |second| Sample { target: TargetId(2), series: SeriesId(3), ..up(second) };
    for second in (0..160).step_by(16) {
        scene.deliver(A, &[steady(second)]);
        scene.deliver(B, &[steady(second + 4)]);
        if second >= 64 {
            scene.deliver(B, &[scraped(2, second + 6), up(second + 6)]);
            let good = [scraped(2, second + 8), up(second + 8)];
            let failed = [Sample { kind: Kind::Down, ..up(second + 8) }];
            scene.deliver(A, if second == 64 { &failed } else { &good });
        }
    }
    assert_eq!(scene.counts(B).filled, 2, "the series and its up");
}
