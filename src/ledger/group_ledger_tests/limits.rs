//! Scenes with a rate limit that lasts, and with an endpoint that filters.

use std::ops::Range;

use super::flow::request_of;
use super::*;
use crate::ledger::attempt::Attempt;
use crate::upstream::outcome::Outcome;

const LIMITED: Outcome = Outcome::Throttled { retry_after: None, quota: LimitKind::Rate };

impl Scene {
    fn end(&mut self, mut batch: Batch, attempt: Attempt) {
        self.ledger.on_attempt(&mut batch, &attempt, self.now);
        self.answer(batch, attempt.answer);
    }

    /// Answers each held batch in these seconds with a 429.
    fn limit(&mut self, seconds: Range<u64>) {
        self.answer_all(seconds, &[LIMITED]);
    }

    fn answer_all(&mut self, seconds: Range<u64>, outcomes: &[Outcome]) {
        for second in seconds {
            self.ledger.set_present(UnixMillis(1000 * second as i64));
            while let Some(batch) = self.poll_at(second) {
                self.end(batch, Attempt::of(outcomes.iter().copied().enumerate()));
            }
        }
    }
}

#[test]
fn under_a_lasting_limit_a_handover_gives_up_its_old_samples() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    assert!(scene.push(B, 52).is_none() && scene.push(B, 68).is_none());
    scene.elect([false, true]);
    scene.limit(69..128);
    assert_eq!(scene.counts(B).throttled, 0, "the limit may still pass");
    scene.limit(128..145);
    assert!(scene.counts(B).throttled == 2 && scene.ledger.oldest_unsent().is_none());
    assert_eq!(scene.ledger.take_missed().throttled.samples, 2);
}

#[test]
fn a_source_that_returns_to_its_empty_seat_keeps_its_acknowledged_samples() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    scene.elect([false, true]);
    let in_flight = scene.push(B, 52).expect("it goes");
    assert!(scene.push(B, 68).is_none());
    scene.answer(in_flight, Answer::Stored);
    scene.limit(68..80);
    scene.elect([false, false]);
    scene.elect([false, true]);
    scene.limit(80..200);
    scene.drain_at(210);
    assert_eq!((scene.counts(B).throttled, scene.counts(B).stored), (0, 2));
}

#[test]
fn a_standbys_sample_that_is_given_up_leaves_its_round_to_the_promoted_source() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    scene.elect([false, true]);
    let in_flight = scene.push(B, 52).expect("it goes");
    assert!(scene.push(B, 68).is_none());
    scene.answer(in_flight, Answer::Stored);
    scene.elect([true, false]);
    scene.limit(68..200);
    assert_eq!(scene.counts(B).throttled, 1);
    assert!(scene.push(A, 64).is_some());
}

#[test]
fn a_sample_that_was_given_up_covers_none_of_the_source_that_is_promoted_next() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    assert!(scene.push(B, 52).is_none() && scene.push(B, 68).is_none());
    scene.elect([false, true]);
    scene.limit(69..145);
    scene.elect([true, false]);
    scene.play(&[(A, 72)]);
    assert_eq!((scene.counts(B).throttled, scene.counts(A).stored), (2, 4));
}

#[test]
fn the_promoted_source_keeps_what_would_queue_behind_such_a_handover() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    for second in [52, 68, 84, 100, 112] {
        assert!(second == 112 || scene.push(B, second).is_none());
        scene.now = Millis(1000 * second);
        // The storage takes each request at the second attempt.
        for outcome in [LIMITED, Outcome::Stored] {
            let batch = request_of(&mut scene, A, &[sample(second.into(), 32)]);
            scene.end(batch.expect("it goes"), Attempt::of([(0, outcome)]));
        }
    }
    scene.elect([false, true]);
    scene.limit(113..120);
    assert!(matches!(scene.request(B, 116), Admission::Behind));
    scene.limit(120..170);
    assert!(scene.counts(B).throttled == 4 && scene.push(B, 116).is_some());
}

#[test]
fn beside_a_healthy_endpoint_the_promoted_sources_held_samples_are_retried_for_15_seconds() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    let in_flight = scene.push(A, 48).expect("it goes");
    assert!(scene.push(A, 64).is_none());
    scene.answer(in_flight, Answer::Stored);
    for (seconds, given_up) in [(64..79, 0), (79..85, 1)] {
        scene.answer_all(seconds, &[Outcome::Stored, LIMITED]);
        assert_eq!(scene.counts(A).throttled, given_up);
    }
}

#[test]
fn a_request_that_was_filtered_away_does_not_end_an_outage() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    let failing = scene.push(A, 48).expect("it goes");
    scene.end(failing, Attempt::of([(0, LIMITED)]));
    for (series, outcome, is_failing) in
        [(8, Outcome::NothingSent, true), (9, Outcome::Stored, false)]
    {
        let admission = scene.ledger.on_request(A, &[sample(series, 48)], scene.now);
        let Admission::Taken { batch: Some(batch), .. } = admission else {
            panic!("{admission:?}")
        };
        scene.end(batch, Attempt::of([(0, outcome)]));
        assert_eq!(scene.ledger.is_failing(), is_failing);
    }
}
