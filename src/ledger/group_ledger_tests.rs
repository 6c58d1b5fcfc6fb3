//! Scenes of one series that `a` and `b` scrape every 16 s. `a` is promoted.

use crate::base::time::{Millis, UnixMillis};
use crate::election::source::SourceId;
use crate::ledger::counts::SampleCounts;
use crate::ledger::group_ledger::{Admission, Answer, Batch, Ledger, LedgerSettings, Sample};
use crate::ledger::series::Kind;
use crate::ledger::sources::RankedSource;
use crate::queue::settings::OutOfOrder;
use crate::wire::remote_write::series::SeriesId;

const A: SourceId = SourceId(1);
const B: SourceId = SourceId(2);
const WINDOW: Millis = Millis(60_000);
const FAILED: Answer = Answer::Failed { retry_after: None };

struct Scene {
    ledger: Ledger,
    now: Millis,
}

impl Scene {
    /// `a` has stored 0, 16 and 32, and `b` has sent 4, 20 and 36.
    fn new(out_of_order: OutOfOrder) -> Scene {
        let ledger = Ledger::new(LedgerSettings { hold_window: WINDOW, out_of_order });
        let mut scene = Scene { ledger, now: Millis(0) };
        scene.elect([true, true]);
        for second in [0, 16, 32] {
            let batch = scene.push(A, second).expect("the promoted source's sample goes");
            scene.answer(batch, Answer::Stored);
            assert!(scene.push(B, second + 4).is_none());
        }
        assert_eq!((scene.counts(A).stored, scene.counts(B).covered), (3, 3));
        scene
    }

    fn elect(&mut self, [a, b]: [bool; 2]) {
        let source = |id, is_live| RankedSource { id, seat: 0, is_live };
        self.ledger.on_election(&[source(A, a), source(B, b)]);
    }

    fn request(&mut self, source: SourceId, second: u64) -> Admission {
        self.now = self.now.max(Millis(1000 * second));
        let time = UnixMillis(1000 * second as i64);
        self.ledger.on_request(
            source,
            &[Sample { series: SeriesId(7), time, kind: Kind::Value }],
            self.now,
        )
    }

    fn push(&mut self, source: SourceId, second: u64) -> Option<Batch> {
        match self.request(source, second) {
            Admission::Taken { batch, .. } => batch,
            Admission::Behind => panic!("{second} is refused"),
        }
    }

    fn answer(&mut self, batch: Batch, answer: Answer) {
        self.ledger.on_answer(batch, answer, self.now);
    }

    fn poll_at(&mut self, second: u64) -> Option<Batch> {
        self.now = self.now.max(Millis(1000 * second));
        self.ledger.on_tick(self.now);
        self.ledger.poll_batch(self.now)
    }

    fn counts(&self, source: SourceId) -> SampleCounts {
        self.ledger.counts(source).expect("the source is known")
    }
}

#[test]
fn a_round_that_the_promoted_source_has_missed_is_filled_before_its_next_sample_goes() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    assert!(scene.push(B, 52).is_none() && scene.poll_at(63).is_none());
    assert!(scene.push(A, 64).is_none());
    for _ in 0..2 {
        let batch = scene.poll_at(64).expect("one goes after the other");
        assert!(scene.poll_at(64).is_none());
        scene.answer(batch, Answer::Stored);
    }
    assert_eq!((scene.counts(A).stored, scene.counts(B).filled), (4, 1));
}

#[test]
fn a_silent_source_is_awaited_until_it_is_lost_or_the_window_is_over() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    assert!(scene.push(B, 52).is_none() && scene.poll_at(111).is_none());
    assert!(scene.poll_at(112).is_some());

    let mut scene = Scene::new(OutOfOrder::Refused);
    assert!(scene.push(B, 52).is_none());
    scene.elect([false, true]);
    assert!(scene.poll_at(52).is_some());
}

#[test]
fn the_promoted_source_keeps_what_would_wait_behind_a_refused_sample_and_its_retry_goes_at_once() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    let batch = scene.push(A, 48).expect("it goes");
    scene.answer(batch, FAILED);
    assert!(matches!(scene.request(A, 64), Admission::Behind));
    let retry = scene.push(A, 48).expect("the retry goes");
    scene.answer(retry, Answer::Stored);
    assert!(scene.push(A, 64).is_some());
}

#[test]
fn an_outage_of_the_endpoints_does_not_use_up_the_wait_for_the_backlog_of_the_promoted_source() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    let batch = scene.push(A, 48).expect("it goes");
    scene.answer(batch, FAILED);
    assert!(scene.push(B, 100).is_none());
    for (second, answer) in [(300, FAILED), (310, Answer::Stored)] {
        let batch = scene.poll_at(second).expect("it goes again");
        scene.answer(batch, answer);
    }
    assert!(scene.poll_at(311).is_none());
    assert!(scene.push(A, 64).is_some());
}

#[test]
fn a_late_sample_fills_its_gap_once_it_is_acknowledged_or_is_counted() {
    for out_of_order in [OutOfOrder::Allowed, OutOfOrder::Refused] {
        let mut scene = Scene::new(out_of_order);
        scene.elect([true, false]);
        let batch = scene.push(A, 64).expect("nobody is awaited");
        scene.answer(batch, Answer::Stored);
        for answer in [Answer::Denied, Answer::Stored] {
            scene.push(B, 52).into_iter().for_each(|batch| scene.answer(batch, answer));
        }
        assert!(scene.push(B, 52).is_none());
        let SampleCounts { denied, filled, late, .. } = scene.counts(B);
        let expected = if out_of_order == OutOfOrder::Allowed { (1, 1, 0) } else { (0, 0, 1) };
        assert_eq!((denied, filled, late), expected);
    }
}

#[test]
fn an_ended_series_is_forgotten_and_each_request_is_released() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    assert_eq!(std::iter::from_fn(|| scene.ledger.poll_released()).count(), 6);
    assert!(scene.poll_at(11 * 60).is_none());
    assert_eq!(scene.ledger.series(), 1);
    assert!(scene.poll_at(13 * 60).is_none());
    assert_eq!(scene.ledger.series(), 0);
}
