//! Scenes of one series that `a` and `b` scrape every 16 s. `a` is promoted.

use crate::base::out_of_order::OutOfOrder;
use crate::base::time::{Millis, UnixMillis};
use crate::election::source::SourceId;
use crate::ledger::group_ledger::{
    Admission, AlertState, Answer, Batch, DenialTimeout, GroupLedger, LedgerSettings, LimitKind,
    Room,
};
use crate::ledger::reports::survey::{TargetCount, TargetProblem};
use crate::ledger::rule::{LedgerRole, TrackedSince};
use crate::ledger::state::counts::SampleCounts;
use crate::ledger::state::sources::RankedSource;
use crate::wire::remote_write::samples::{Kind, Role, RoughValue, Sample, TargetId};
use crate::wire::remote_write::series::SeriesId;

mod churn;
mod flow;
mod limits;
mod young_targets;

const A: SourceId = SourceId(1);
const B: SourceId = SourceId(2);
const WINDOW: Millis = Millis(60_000);
const GAP_WAIT: Millis = Millis(600_000);
const FAILED: Answer = Answer::Failed { retry_after: None };
const THROTTLED: Answer = Answer::Throttled { retry_after: None, quota: LimitKind::Rate };

fn sample(series: u128, second: i64) -> Sample {
    let (series, time) = (SeriesId(series), UnixMillis(1000 * second));
    let value = RoughValue::default();
    Sample { series, time, target: TargetId::NONE, kind: Kind::Value, role: Role::Plain, value }
}

fn scraped(series: u128, second: i64) -> Sample {
    Sample { target: TargetId(1), ..sample(series, second) }
}

fn up(second: i64) -> Sample {
    Sample { role: Role::Up, ..scraped(1, second) }
}

struct Scene {
    ledger: GroupLedger,
    now: Millis,
}

impl Scene {
    /// `a` has stored 0, 16 and 32, and `b` has sent 4, 20 and 36.
    fn new(out_of_order: OutOfOrder) -> Scene {
        let mut scene = Scene::empty_with(out_of_order);
        for second in [0, 16, 32] {
            let batch = scene.push(A, second).expect("the promoted source's sample goes");
            scene.answer(batch, Answer::Stored);
            assert!(scene.push(B, second + 4).is_none());
        }
        assert_eq!((scene.counts(A).stored, scene.counts(B).covered), (3, 3));
        scene
    }

    fn empty() -> Scene {
        Scene::empty_with(OutOfOrder::Refused)
    }

    fn empty_with(out_of_order: OutOfOrder) -> Scene {
        let settings = LedgerSettings {
            hold_window: WINDOW,
            gap_wait: GAP_WAIT,
            out_of_order,
            coverage_min: 80,
            uses_fast_path: true,
        };
        let mut scene = Scene { ledger: GroupLedger::new(settings), now: Millis(0) };
        scene.elect([true, true]);
        scene
    }

    /// Pushes a request, stores all that goes then, and returns the number of its samples that went at once.
    fn deliver(&mut self, source: SourceId, samples: &[Sample]) -> usize {
        self.now = self.now.max(Millis(samples[0].time.0 as u64));
        let Admission::Taken { batch, .. } = self.ledger.on_request(source, samples, self.now)
        else {
            panic!("{samples:?} are refused");
        };
        let at_once = batch.as_ref().map_or(0, |batch| batch.places.len());
        batch.into_iter().for_each(|batch| self.answer(batch, Answer::Stored));
        while let Some(batch) = self.poll_at(0) {
            self.answer(batch, Answer::Stored);
        }
        at_once
    }

    /// Delivers one sample after the other.
    fn play(&mut self, samples: &[(SourceId, i64)]) {
        for (source, second) in samples {
            self.deliver(*source, &[sample(7, *second)]);
        }
    }

    /// Gives this answer to a batch, and to all that follow until this second.
    fn refuse(&mut self, mut batch: Option<Batch>, answer: Answer, until: u64) {
        for second in self.now.0 / 1000 + 1..=until {
            batch.into_iter().for_each(|batch| self.answer(batch, answer));
            batch = self.poll_at(second);
        }
        batch.into_iter().for_each(|batch| self.answer(batch, answer));
    }

    /// Stores all that goes up to this second.
    fn drain_at(&mut self, second: u64) {
        while let Some(batch) = self.poll_at(second) {
            self.answer(batch, Answer::Stored);
        }
    }

    fn elect(&mut self, [a, b]: [bool; 2]) {
        let source = |id, is_live| RankedSource {
            id,
            seat: 0,
            is_live,
            defers_to_preferred: false,
            sender: Default::default(),
        };
        self.ledger.on_election(&[source(A, a), source(B, b)]);
    }

    fn request(&mut self, source: SourceId, second: u64) -> Admission {
        self.now = self.now.max(Millis(1000 * second));
        let time = UnixMillis(1000 * second as i64);
        self.ledger.on_request(source, &[sample(7, time.0 / 1000)], self.now)
    }

    fn push(&mut self, source: SourceId, second: u64) -> Option<Batch> {
        match self.request(source, second) {
            Admission::Taken { batch, .. } => batch,
            refused => panic!("{second} is {refused:?}"),
        }
    }

    /// The storage takes no late fill.
    fn answer(&mut self, batch: Batch, answer: Answer) {
        let answer =
            if batch.is_late_fill && answer == Answer::Stored { Answer::Rejected } else { answer };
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
fn a_probe_of_a_former_process_goes_after_the_fills_that_it_has_overtaken() {
    // The fill has failed before the probe, or an unacknowledged request of the source itself.
    for failed in [(B, 52), (A, 48)] {
        let mut scene = Scene::new(OutOfOrder::Refused);
        scene.now = Millis(100_000);
        scene.ledger.set_role(LedgerRole::Follows, scene.now);
        for (source, second) in [(B, 52), (B, 68), (B, 84), (A, 96)] {
            scene.ledger.on_acknowledged(source, &[sample(7, second)], scene.now);
        }
        for (source, second) in [failed, (A, 96)] {
            scene.ledger.on_sent_before_restart(source, &[sample(7, second)], scene.now);
        }
        scene.ledger.set_role(LedgerRole::Leads, scene.now);
        scene.drain_at(101);
        let SampleCounts { filled, late, .. } = scene.counts(B);
        assert_eq!((filled + scene.counts(A).stored, late), (7, 0), "{failed:?}");
    }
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
fn an_outage_of_the_endpoints_does_not_use_up_the_wait_for_the_backlog_of_the_promoted_source() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    let batch = scene.push(A, 48).expect("it goes");
    scene.answer(batch, FAILED);
    assert!(scene.push(B, 100).is_none());
    for (second, answer) in [(300, FAILED), (310, Answer::Stored)] {
        scene.now = Millis(1000 * second);
        let batch = scene.push(A, 48).expect("it goes again");
        scene.answer(batch, answer);
    }
    assert!(scene.poll_at(311).is_none());
    assert!(scene.push(A, 64).is_some());
}

#[test]
fn a_late_sample_is_sent_until_the_storage_has_taken_or_rejected_it_and_is_counted_once() {
    for (out_of_order, last, expected) in [
        (OutOfOrder::Allowed, Answer::Stored, (1, 1, 0)),
        (OutOfOrder::Refused, Answer::Stored, (1, 1, 0)),
        (OutOfOrder::Refused, Answer::Rejected, (1, 0, 1)),
    ] {
        let mut scene = Scene::new(out_of_order);
        scene.elect([true, false]);
        let batch = scene.push(A, 64).expect("nobody is awaited");
        scene.answer(batch, Answer::Stored);
        for answer in [Answer::Denied, last] {
            // The standby gets the storage's answer only if that is known to take late samples.
            let forwarded = scene.push(B, 52);
            assert_eq!(forwarded.is_some(), out_of_order == OutOfOrder::Allowed);
            let batch = forwarded.or_else(|| scene.poll_at(0)).expect("it goes");
            scene.ledger.on_answer(batch, answer, scene.now);
        }
        assert!(scene.push(B, 52).is_none() && scene.poll_at(0).is_none());
        let SampleCounts { denied, filled, late, .. } = scene.counts(B);
        assert_eq!((denied, filled, late), expected);
    }
}

#[test]
fn a_late_sample_outlasts_an_outage_of_the_storage() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    scene.elect([true, false]);
    scene.play(&[(A, 64)]);
    assert!(scene.push(B, 52).is_none());
    scene.refuse(None, FAILED, 200);
    let batch = scene.poll_at(300).expect("it is still held");
    scene.ledger.on_answer(batch, Answer::Stored, scene.now);
    assert_eq!(scene.counts(B).filled, 1);
}

#[test]
fn a_retry_does_not_send_a_late_sample_of_the_promoted_source_again() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    scene.elect([false, true]);
    scene.play(&[(B, 68)]);
    scene.elect([true, true]);
    let request = [sample(7, 48), sample(7, 80)];
    assert_eq!([(); 2].map(|()| scene.deliver(A, &request)), [1, 0]);
    assert_eq!((scene.counts(A).stored, scene.counts(A).late), (5, 0));
}

#[test]
fn a_series_begins_with_a_standbys_first_sample_only_if_its_second_has_shown_the_interval() {
    for (known, filled) in [(&[(B, 1)][..], 0), (&[(B, 1), (B, 2)], 2)] {
        let mut scene = Scene::empty();
        scene.play(known);
        scene.play(&[(A, 6), (B, 7), (A, 7)]);
        scene.drain_at(200);
        assert_eq!((scene.counts(B).filled, scene.counts(A).stored), (filled, 2));
    }
}

#[test]
fn a_gap_in_the_first_distance_of_a_series_is_filled_or_counted() {
    for (out_of_order, expected) in [(OutOfOrder::Allowed, (1, 0)), (OutOfOrder::Refused, (0, 1))] {
        let mut scene = Scene::empty_with(out_of_order);
        scene.elect([true, false]);
        scene.play(&[(A, 0), (A, 32), (A, 48), (A, 64), (A, 80), (B, 20)]);
        assert_eq!((scene.counts(B).filled, scene.counts(B).late), expected);
    }
}

#[test]
fn values_before_a_series_only_stored_marker_count_as_before_first() {
    let mut scene = Scene::empty();
    scene.elect([true, false]);
    scene.deliver(A, &[Sample { kind: Kind::StaleMarker, ..sample(7, 200) }]);
    // The first sample does not show the interval yet.
    scene.play(&[4, 20, 36, 52, 68, 84, 100].map(|second| (B, second)));
    assert!([300, 1_000].into_iter().all(|second| scene.poll_at(second).is_none()));
    assert_eq!(
        scene.counts(B),
        SampleCounts { before_first: 6, covered: 1, ..SampleCounts::default() }
    );
}

#[test]
fn a_failed_scrape_gives_way_only_to_its_own_round_when_a_late_one_has_made_up_uneven() {
    let cases = [2, 4, 10].map(|later| [(later, Kind::Down), (later, Kind::Value)]);
    for (later, of_b) in cases.concat() {
        let mut scene = Scene::empty();
        for second in [0, 16, 32, 48, 68, 80, 96, 112, 128] {
            for (source, later, kind) in [(A, 0, Kind::Down), (B, later, of_b)] {
                let kind = if second == 96 { kind } else { Kind::Value };
                scene.deliver(source, &[Sample { kind, ..up(second + later) }]);
            }
        }
        // At 10, a good scrape of `b` lies nearer to the failed one of `a` than its failed one.
        let of_b = u64::from(of_b == Kind::Value || later == 10);
        assert_eq!((scene.counts(A).stored, scene.counts(B).stored), (9 - of_b, of_b), "{later}");
    }
}

#[test]
fn denied_samples_wait_long_only_while_no_replica_is_there_to_fill_in() {
    let mut scene = Scene::empty();
    let batch = scene.push(A, 0).expect("it goes");
    assert_eq!(scene.ledger.denial_timeout(&batch), DenialTimeout::Full);
    assert!(scene.push(B, 4).is_none());
    assert_eq!(scene.ledger.denial_timeout(&batch), DenialTimeout::UntilNextPush);
    scene.elect([true, false]);
    assert_eq!(scene.ledger.denial_timeout(&batch), DenialTimeout::Full);
    scene.ledger.on_election(&[RankedSource {
        id: B,
        seat: 0,
        is_live: true,
        defers_to_preferred: false,
        sender: Default::default(),
    }]);
    assert_eq!(scene.ledger.denial_timeout(&batch), DenialTimeout::None);
}

#[test]
fn an_abandoned_alert_ends_whenever_the_source_before_has_last_scraped() {
    for last_scrape in 33..48 {
        let mut scene = Scene::empty();
        let source = |id| RankedSource {
            id,
            seat: 0,
            is_live: true,
            defers_to_preferred: false,
            sender: Default::default(),
        };
        scene.ledger.on_election(&[B, A].map(source));
        scene.deliver(A, &[Sample { kind: Kind::StaleMarker, ..alert(0) }]);
        for sample in [alert(0), alert(16), alert(32), up(last_scrape)] {
            scene.deliver(B, &[sample]);
        }
        scene.elect([true, true]);
        for second in (48..160).step_by(16) {
            scene.deliver(B, &[alert(second)]);
            scene.deliver(A, &[sample(8, second + 1)]);
        }
        let state = scene.ledger.alert_state(SeriesId(7), scene.now);
        let AlertState::Abandoned(A, time) = state else { panic!("{state:?}") };
        let marker = Sample { time, kind: Kind::StaleMarker, ..alert(0) };
        scene.ledger.on_own_markers(A, &[marker], scene.now);
        scene.poll_at(160).into_iter().for_each(|batch| scene.answer(batch, Answer::Stored));
        let stored = scene.ledger.explain(SeriesId(7), scene.now).and_then(|it| it.stored);
        assert!(stored.is_some_and(|it| it.is_marker), "{last_scrape}: {stored:?}");
    }
}

#[test]
fn an_alert_of_a_sender_that_scrapes_nothing_is_abandoned_only_once_that_sender_is_lost() {
    let mut scene = Scene::empty();
    // From second 640 on the alert's query is slow, while other rules go on.
    for second in (0..800).step_by(16) {
        [A, B].into_iter().for_each(|source| _ = scene.deliver(source, &[sample(8, second)]));
        (second < 640).then(|| scene.deliver(A, &[alert(second)]));
    }
    assert_eq!(scene.ledger.alert_state(SeriesId(7), scene.now), AlertState::Open);
    scene.elect([false, true]);
    let state = scene.ledger.alert_state(SeriesId(7), scene.now);
    assert!(matches!(state, AlertState::Abandoned(B, _)), "{state:?}");
}

#[test]
fn an_alert_is_not_abandoned_because_its_server_has_restarted_or_its_rule_is_slow() {
    for has_restarted in [false, true] {
        let mut scene = Scene::empty();
        for second in (0..1100).step_by(16).filter(|it| !(has_restarted && *it == 800)) {
            let alert = (second < 800).then(|| alert(second));
            scene.deliver(A, &Vec::from_iter([up(second)].into_iter().chain(alert)));
        }
        assert_eq!(scene.ledger.alert_state(SeriesId(7), Millis(300_000)), AlertState::Open);
    }
}

#[test]
fn a_failover_ends_an_alert_only_if_the_new_source_has_ended_it_or_has_run_long_enough_to_have_it()
{
    for (started, ended, expected) in [(0, None, true), (640, None, false), (640, Some(768), true)]
    {
        let mut scene = Scene::empty();
        for second in (0..1000).step_by(16) {
            match second {
                ..800 => _ = scene.deliver(A, &[up(second), alert(second)]),
                _ => scene.elect([false, true]),
            }
            let marker = Sample { kind: Kind::StaleMarker, ..alert(second + 4) };
            let marker = (Some(second) == ended).then_some(marker);
            if second >= started {
                scene.deliver(B, &Vec::from_iter([up(second + 4)].into_iter().chain(marker)));
            }
        }
        let state = scene.ledger.alert_state(SeriesId(7), Millis(300_000));
        assert_eq!(matches!(state, AlertState::Abandoned(B, _)), expected, "{started} {ended:?}");
    }
}

/// Plays values, and markers at the negative seconds, in a healthy pair. Returns the number of late samples.
fn late_of(role: Role, samples: &[(SourceId, i64)]) -> u64 {
    let mut scene = Scene::empty();
    for (source, second) in samples {
        let kind = if *second < 0 { Kind::StaleMarker } else { Kind::Value };
        scene.deliver(*source, &[Sample { role, kind, ..sample(7, second.abs()) }]);
    }
    scene.drain_at(1_000);
    scene.counts(A).late + scene.counts(B).late
}

#[test]
fn an_alert_that_lasts_a_round_longer_in_the_standby_is_no_loss() {
    assert_eq!(late_of(Role::Alert, &[(A, 0), (B, 0), (A, -60), (B, 60), (B, -120)]), 0);
}

#[test]
fn the_markers_of_a_vmagent_between_two_ticks_make_no_loss_of_a_short_series() {
    assert_eq!(late_of(Role::Plain, &[(A, 0), (B, 7), (A, 16), (A, -21), (B, -22)]), 0);
    assert_eq!(late_of(Role::Plain, &[(A, 0), (A, 16), (A, -21), (B, 7), (B, -22)]), 0);
    let by_chance = [(A, 0), (B, 3), (A, 16), (B, 19), (A, 32), (A, -36), (B, 35), (B, -38)];
    assert_eq!(late_of(Role::Plain, &by_chance), 0);
}

#[test]
fn a_long_first_distance_of_an_uneven_series_is_no_loss() {
    assert_eq!(late_of(Role::Plain, &[(A, 0), (B, 12), (A, 24), (A, 36), (A, 53), (A, 68)]), 0);
}

#[test]
fn a_series_that_begins_one_round_after_a_standbys_first_sample_has_lost_nothing() {
    for first in [12, 4] {
        let mut scene = Scene::empty();
        for round in 0..8 {
            scene.play(&[(B, 16 * round + first), (A, 16 * round + 16)]);
        }
        let (a, b) = (scene.counts(A), scene.counts(B));
        assert_eq!((a.stored, b.before_first, b.covered), (8, 0, 8), "{first}");
    }
}

#[test]
fn the_first_round_of_a_series_is_filled_if_the_promoted_source_was_denied_it() {
    let mut scene = Scene::empty();
    for second in (0..160).step_by(16) {
        match second {
            ..64 => {}
            64 => {
                let batch = scene.push(A, 64).expect("it goes");
                scene.answer(batch, Answer::Denied);
            }
            _ => scene.play(&[(A, second)]),
        }
        scene.deliver(A, &[up(second)]);
        let new = (second >= 64).then_some(sample(7, second + 4));
        scene.deliver(B, &Vec::from_iter([up(second + 4)].into_iter().chain(new)));
    }
    assert_eq!(scene.counts(B).filled, 1);
}

#[test]
fn acknowledged_samples_outlast_any_throttling() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    assert!([52, 68].into_iter().all(|second| scene.push(B, second).is_none()));
    scene.elect([false, true]);
    scene.refuse(None, THROTTLED, 3_600);
    assert!(matches!(scene.request(B, 132), Admission::Behind));
    scene.drain_at(3_610);
    assert_eq!((scene.counts(B).stored, scene.counts(B).throttled), (2, 0));
}

#[test]
fn a_retry_that_is_acknowledged_while_its_first_try_is_under_way_is_never_given_up() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    scene.elect([false, true]);
    let batch = scene.push(B, 52).expect("nobody is awaited");
    scene.answer(batch, THROTTLED);
    // The sender never repeats this one, so in the end it counts as one that drops its requests.
    let Admission::Taken { batch, .. } = scene.ledger.on_request(B, &[sample(8, 52)], scene.now)
    else {
        panic!("it is refused");
    };
    scene.answer(batch.expect("nobody is awaited"), THROTTLED);
    let replay = scene.poll_at(53);
    scene.elect([true, true]);
    assert!(replay.is_some() && scene.push(B, 52).is_none());
    scene.refuse(replay, THROTTLED, 200);
    assert!(matches!(scene.request(B, 132), Admission::Ahead));
    assert_eq!(scene.counts(B).throttled, 0);
}

#[test]
fn a_standby_that_repeats_a_request_at_the_limit_of_series_is_acknowledged_and_goes_on() {
    let limited = Answer::Throttled { retry_after: None, quota: LimitKind::Series };
    let mut scene = Scene::new(OutOfOrder::Refused);
    assert_eq!(scene.deliver(A, &[sample(8, 200)]), 1);
    scene.deliver(A, &[sample(8, 216)]);
    let batch = scene.push(B, 52).expect("the promoted source has passed the round");
    scene.answer(batch, limited);
    assert!(scene.push(B, 52).is_none());
    let replay = scene.poll_at(217).expect("the storage decides about the retry");
    scene.answer(replay, limited);
    assert!(scene.push(B, 68).is_some());
}

#[test]
fn an_uneven_series_of_the_promoted_source_waits_for_a_standbys_backlog() {
    let mut scene = Scene::empty();
    scene.play(&[0, 11, 27, 39, 56, 67].map(|second| (A, second)));
    let batch = scene.push(A, 80);
    assert!(scene.push(B, 90).is_none());
    scene.refuse(batch, FAILED, 600);
    assert!(matches!(scene.request(B, 190), Admission::Ahead));
    scene.drain_at(610);
    // The promoted source has restarted in the outage.
    assert_eq!(scene.deliver(A, &[sample(7, 605)]), 0);
    scene.deliver(B, &[sample(7, 190)]);
    assert_eq!((scene.counts(B).filled, scene.counts(B).late), (2, 0));
}

#[test]
fn a_backlog_that_the_series_has_gone_past_does_not_change_its_interval() {
    let mut scene = Scene::empty();
    scene.play(&[0, 32, 64, 96, 128, 160].map(|second| (A, second)));
    scene.play(&[4, 12, 20, 28, 60, 92, 124, 170].map(|second| (B, second)));
    scene.play(&[(A, 192)]);
    assert_eq!((scene.counts(A).stored, scene.counts(B).stored), (7, 0));
}

#[test]
fn at_the_limit_of_series_fresh_data_goes_at_once_and_so_does_a_retry() {
    let limited = Answer::Throttled { retry_after: Some(Millis(6_000)), quota: LimitKind::Series };
    let mut scene = Scene::new(OutOfOrder::Refused);
    for second in [48, 64] {
        let batch = scene.push(A, second).expect("it goes");
        scene.answer(batch, limited);
        assert!(scene.push(B, second + 4).is_none() && scene.ledger.holds_nothing());
    }
    assert_eq!([(); 2].map(|()| scene.deliver(A, &[sample(7, 64)])), [1, 0]);
}

#[test]
fn in_an_outage_a_standby_is_taken_for_one_window() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    let batch = scene.push(A, 48);
    scene.refuse(batch, FAILED, 48);
    let is_taken = |second: &u64| matches!(scene.request(B, *second), Admission::Taken { .. });
    assert_eq!((52..3_600).step_by(16).take_while(is_taken).last(), Some(100));
    assert!(matches!(scene.request(B, 116), Admission::Ahead));
}

#[test]
fn a_series_that_has_ended_while_the_standby_was_away_is_not_stored_again_from_its_backlog() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    scene.drain_at(40);
    scene.ledger.on_election(&[RankedSource {
        id: A,
        seat: 0,
        is_live: true,
        defers_to_preferred: false,
        sender: Default::default(),
    }]);
    for second in (48..7_200).step_by(16) {
        scene.deliver(A, &[sample(if second < 100 { 7 } else { 8 }, second)]);
    }
    scene.elect([true, true]);
    scene.play(&[(B, 52), (B, 68), (B, 84)]);
    scene.drain_at(7_500);
    assert_eq!(scene.counts(B).stored, 0);
}

/// Returns the work per sample to inherit and send this many rounds of one request each.
fn work_of_backlog(rounds: i64) -> u64 {
    let (mut scene, now) = (Scene::empty(), Millis(0));
    let scrape = |second| Vec::from_iter((0..10).map(|it| sample(it, second)));
    scene.ledger.set_role(LedgerRole::Follows, now);
    scene.ledger.on_sent_elsewhere(A, &scrape(0), now);
    for round in 0..rounds {
        scene.ledger.on_acknowledged(B, &scrape(16 * round + 4), now);
    }
    scene.ledger.set_role(LedgerRole::Leads, now);
    scene.elect([false, true]);
    (0..rounds as u64).for_each(|_| scene.drain_at(1));
    assert_eq!(scene.counts(B).stored, 10 * (rounds as u64 - 1));
    scene.ledger.work_done() / scene.counts(B).stored
}

#[test]
fn a_backlog_of_many_small_requests_is_inherited_and_sent_in_linear_time() {
    let [short, long] = [100, 2_000].map(work_of_backlog);
    assert!(long <= short + 1 && long < 40, "{short}, {long}");
}

#[test]
fn a_survivor_that_holds_a_backlog_does_not_look_at_its_samples_while_it_waits() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    for second in (52..5_000).step_by(16) {
        scene.ledger.on_acknowledged(B, &[sample(7, second)], scene.now);
    }
    scene.elect([false, true]);
    scene.refuse(None, FAILED, 100);
    let before = scene.ledger.work_done();
    scene.refuse(None, FAILED, 200);
    let work = scene.ledger.work_done() - before;
    assert!(!scene.ledger.holds_nothing() && work < 600, "{work}");
}

#[test]
fn an_ended_series_is_forgotten_and_each_request_is_released() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    assert_eq!(std::iter::from_fn(|| scene.ledger.poll_released()).count(), 6);
    assert!(scene.poll_at(11 * 60).is_none());
    assert_eq!(scene.ledger.series(), 1);
    for second in [660, 720, 780] {
        scene.deliver(A, &[sample(8, second)]);
        scene.deliver(B, &[sample(8, second + 4)]);
    }
    assert!(scene.poll_at(15 * 60).is_none());
    assert_eq!(scene.ledger.series(), 1, "the new one");
}

#[test]
fn a_series_that_a_relabelling_has_renamed_in_one_replica_is_stored_under_one_name() {
    for renames in [A, B] {
        let mut scene = Scene::empty();
        for round in 0..20 {
            for (source, second) in [(A, 16 * round), (B, 16 * round + 4)] {
                let series = if source == renames && round >= 5 { 8 } else { 7 };
                let marker = Sample { kind: Kind::StaleMarker, ..scraped(7, second) };
                let marker = (source == renames && round == 5).then_some(marker);
                let samples = [scraped(series, second), up(second)].into_iter().chain(marker);
                scene.deliver(source, &samples.collect::<Vec<_>>());
            }
        }
        let (a, b) = (scene.counts(A), scene.counts(B));
        assert_eq!((a.stored, b.stored), (40 + u64::from(renames == A), 0), "{renames:?}");
        assert!(b.missed().iter().all(|it| it.1 == 0), "{b:?}");
    }
}

#[test]
fn an_alert_that_only_a_standby_has_is_not_stored_and_its_other_series_are_if_it_is_no_replica() {
    let mut scene = Scene::empty();
    for second in (0..320).step_by(16) {
        let of_b = |series| sample(series, second + 4);
        scene.deliver(A, &[up(second)]);
        scene.deliver(B, &[of_b(7), Sample { role: Role::Alert, ..of_b(8) }]);
    }
    assert_eq!(scene.counts(B).stored, 20);
    let facts = |series| scene.ledger.explain(SeriesId(series), scene.now);
    let is_stored = |series| facts(series).is_some_and(|it| it.stored.is_some());
    assert_eq!([7, 8].map(is_stored), [true, false]);
}

#[test]
fn a_standbys_backlog_before_tracked_since_is_covered_and_a_hole_after_it_is_filled() {
    for (back, filled) in [(176, 0), (272, 7)] {
        let mut scene = Scene::empty();
        scene.now = Millis(1000 * back as u64);
        scene.ledger.set_tracked_since(TrackedSince { time: 160_000, gapless_until: 200_000 });
        let of_b = |second| [sample(7, second)];
        for second in (4..back).step_by(16) {
            // By then `b` is a window ahead of its oldest sample.
            if second == 68 {
                scene.deliver(A, &[sample(7, back)]);
            }
            scene.deliver(B, &of_b(second));
        }
        assert_eq!((scene.counts(A).stored, scene.counts(B).stored), (1, filled), "{back}");
    }
}

#[test]
fn a_round_that_a_killed_process_has_stored_after_its_last_record_is_not_filled() {
    // The record says 160. The process has stored 162 of `a` too, and is back at 180.
    for (first, filled) in [(178, 0), (226, 1)] {
        let mut scene = Scene::empty();
        scene.now = Millis(180_000);
        scene.ledger.set_role(LedgerRole::Follows, scene.now);
        scene.ledger.set_present(UnixMillis(180_000));
        scene.ledger.set_tracked_since(TrackedSince { time: 160_000, gapless_until: 200_000 });
        scene.ledger.set_role(LedgerRole::Leads, scene.now);
        scene.ledger.set_present(UnixMillis(300_000));
        scene.deliver(B, &[sample(7, 169), sample(7, 185)]);
        scene.play(&[(A, first), (A, first + 16), (A, first + 32)]);
        scene.drain_at(300);
        assert_eq!(scene.counts(B).stored.min(1), filled, "{first}");
    }
}

#[test]
fn a_sources_own_older_samples_go_and_its_retry_does_not() {
    let mut scene = Scene::empty();
    let (first, second) = ([sample(7, 16), sample(7, 32)], [sample(7, 24)]);
    assert_eq!([&first[..], &first, &second].map(|samples| scene.deliver(A, samples)), [2, 0, 1]);
}

#[test]
fn after_a_failover_a_sources_own_older_samples_go_unless_the_other_has_filled_their_round() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    scene.elect([false, true]);
    // The requests of a collector overtake each other, so the distances look twice as long.
    let sent = [68, 52, 100, 84, 132, 116, 164, 148, 196, 180, 228, 212, 260, 244, 36];
    let went = sent.map(|second| scene.deliver(B, &[sample(7, second)]));
    assert_eq!(went, sent.map(|second| usize::from(second > 36)));
}

#[test]
fn a_new_leader_sends_no_older_sample_of_a_time_that_the_last_one_may_have_filled() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    scene.ledger.set_role(LedgerRole::Follows, scene.now);
    let sent = scene.ledger.on_sent_elsewhere(B, &[], scene.now);
    scene.ledger.on_stored_elsewhere((B, sent), &[sample(7, 52)], scene.now);
    scene.ledger.set_present(UnixMillis(60_000));
    scene.ledger.set_role(LedgerRole::Leads, scene.now);
    scene.ledger.set_present(UnixMillis(200_000));
    let went = [64, 48, 96, 80].map(|second| scene.deliver(A, &[sample(7, second)]));
    assert_eq!(went[1], 0, "the round has the standby's sample");
    scene.drain_at(400);
    assert_eq!(scene.counts(A).stored, 3 + 3);
}

fn counter(second: i64, value: f64) -> Sample {
    Sample { role: Role::Counter, value: RoughValue::of_bits(value.to_bits()), ..sample(7, second) }
}

impl Scene {
    /// Plays rounds of a counter, whose value follows from the source and the second. `a` misses some rounds.
    fn play_counter(
        &mut self,
        rounds: std::ops::Range<i64>,
        missed: std::ops::Range<i64>,
        value: impl Fn(SourceId, f64) -> f64,
    ) {
        for round in rounds {
            let scrapes = [(A, 16 * round), (B, 16 * round + 4)];
            for (source, second) in &scrapes[usize::from(missed.contains(&round))..] {
                self.drain_at(*second as u64);
                self.deliver(*source, &[counter(*second, value(*source, *second as f64))]);
            }
        }
    }
}

#[test]
fn a_counter_of_its_own_is_never_held_and_goes_on_a_window_after_a_failover() {
    let (mut scene, value) = (Scene::empty(), |it, second| second + 5e3 * f64::from(it == B));
    scene.play_counter(0..10, 0..0, value);
    scene.ledger.set_present(UnixMillis(160_000));
    let source = |id| RankedSource {
        id,
        seat: 0,
        is_live: id == B,
        defers_to_preferred: false,
        sender: Default::default(),
    };
    scene.ledger.on_election(&[B, A].map(source));
    scene.play_counter(10..13, 0..99, value);
    assert_eq!((scene.counts(B).stored, scene.ledger.holds_nothing()), (0, true));
    scene.play_counter(13..20, 0..99, value);
    assert_eq!(scene.counts(B).stored, 7);
}

#[test]
fn a_gap_in_a_counter_is_filled_unless_each_source_counts_for_itself() {
    type Value = fn(SourceId, f64) -> f64;
    fn of_b(source: SourceId) -> f64 {
        f64::from(source == B)
    }
    let cases: [(&str, Value, u64); 8] = [
        ("common", |_, second| 1e9 + 1e4 * second, 2),
        ("a rule that lags", |source, second| second - 40.0 * of_b(source), 2),
        ("a burst that b sees first", |_, second| second + 1e6 * f64::from(second > 145.0), 2),
        ("a reset that b sees first", |_, second| if second > 145.0 { 0.0 } else { 1e6 }, 2),
        ("a gauge", |source, second| second % 32.0 + 1e3 * of_b(source), 2),
        ("own totals", |source, second| second + 5e3 * of_b(source), 0),
        (
            "own totals, and a restart",
            |it, second| if it == A && second > 120.0 { 0.0 } else { 5e3 + 5e3 * of_b(it) },
            0,
        ),
        ("own totals at rest", |source, _| 3.0 + 300.0 * of_b(source), 0),
    ];
    for (name, value, filled) in cases {
        let mut scene = Scene::empty();
        scene.play_counter(0..16, 10..12, value);
        let SampleCounts { stored, late, .. } = scene.counts(B);
        assert_eq!((scene.counts(A).stored, stored, late), (14, filled, 0), "{name}");
        assert_eq!(scene.ledger.take_own_counter().is_some(), filled == 0, "{name}");
    }
}

#[test]
fn a_counter_of_its_own_ends_without_the_other_sources_last_value() {
    let (mut scene, value) = (Scene::empty(), |it, second| second + 5e3 * f64::from(it == B));
    scene.play_counter(0..11, 10..11, value);
    scene.drain_at(1_000);
    assert_eq!((scene.counts(B).stored, scene.counts(B).covered), (0, 11));
}

#[test]
fn a_counter_of_its_own_leaves_a_source_that_is_denied() {
    let (mut scene, value) = (Scene::empty(), |it, second| second + 5e3 * f64::from(it == B));
    scene.play_counter(0..10, 0..0, value);
    for round in 10..20 {
        let sample = counter(16 * round, value(A, 16.0 * round as f64));
        if let Admission::Taken { batch: Some(it), .. } =
            scene.ledger.on_request(A, &[sample], scene.now)
        {
            scene.answer(it, Answer::Denied);
        }
        scene.play_counter(round..round + 1, 0..99, value);
    }
    assert_eq!((scene.counts(A).stored, scene.counts(B).stored), (10, 10));
}

/// Sends one round of 100 counters, one per request. Returns whether all were accepted.
fn push_own_counters(scene: &mut Scene, source: SourceId, second: i64) -> bool {
    let value = second as f64 + 5e3 * f64::from(source == B);
    (0..100).all(|series| {
        let sample = Sample { series: SeriesId(series), ..counter(second, value) };
        scene.now = scene.now.max(Millis(sample.time.0 as u64));
        let admission = scene.ledger.on_request(source, &[sample], scene.now);
        let Admission::Taken { batch, .. } = admission else { return false };
        batch.into_iter().for_each(|batch| scene.answer(batch, Answer::Stored));
        scene.drain_at(0);
        true
    })
}

/// Both sources have sent counters of their own up to second 148, and `a` owns them.
fn scene_with_own_counters() -> Scene {
    let mut scene = Scene::empty();
    for second in (0..=144).step_by(16) {
        assert!(push_own_counters(&mut scene, A, second));
        assert!(push_own_counters(&mut scene, B, second + 4));
    }
    scene
}

/// The counters of `b` at second 164 wait for their next samples, and for no watermark.
fn scene_with_paused_counters() -> Scene {
    let mut scene = scene_with_own_counters();
    scene.now = Millis(1_000_000);
    assert!(push_own_counters(&mut scene, B, 164));
    scene.drain_at(1_011);
    assert!(push_backlog(&mut scene, B, 300, &[200]));
    scene
}

#[test]
fn a_sample_that_waits_only_for_its_successor_gets_no_other_source_refused() {
    let mut scene = scene_with_paused_counters();
    let stored = scene.counts(A).stored;
    assert!(push_own_counters(&mut scene, A, 304));
    scene.drain_at(2_000);
    assert_eq!(scene.counts(A).stored, stored + 100);
}

/// Sends a sample of each series. Returns whether the request was accepted.
fn push_backlog(scene: &mut Scene, source: SourceId, second: i64, series: &[u128]) -> bool {
    let samples: Vec<Sample> = series.iter().map(|it| sample(*it, second)).collect();
    let admission = scene.ledger.on_request(source, &samples, scene.now);
    let Admission::Taken { batch, .. } = admission else { return false };
    batch.into_iter().for_each(|batch| scene.answer(batch, Answer::Stored));
    scene.drain_at(0);
    true
}

/// After an outage, a sample of `b` waits for the backlog of `a` and blocks the request at 516.
fn scene_with_blocked_backlog(is_refused_in_outage: bool) -> Scene {
    let mut scene = Scene::new(OutOfOrder::Refused);
    scene.ledger.set_present(UnixMillis(10_000_000));
    let batch = scene.push(A, 48).expect("it goes");
    scene.answer(batch, FAILED);
    if is_refused_in_outage {
        assert!(!push_backlog(&mut scene, B, 516, &[7]));
    }
    assert!(push_backlog(&mut scene, A, 48, &[7]) && push_backlog(&mut scene, B, 420, &[7]));
    scene
}

#[test]
fn a_backlog_that_has_been_refused_for_a_window_does_not_count_as_lagging_and_fills_a_gap() {
    let mut scene = scene_with_blocked_backlog(true);
    // `b` is refused for more than a window, while `a` catches up slowly.
    for second in (64..=400).step_by(16) {
        scene.drain_at(scene.now.0 / 1000 + 5);
        assert!(push_backlog(&mut scene, A, second, &[7]));
        assert!(!push_backlog(&mut scene, B, 516, &[7]));
    }
    // Before the next retry of `b`, `a` is far ahead and has a gap.
    for second in (416..=640).step_by(16).chain([672]) {
        assert!(push_backlog(&mut scene, A, second, &[7]));
    }
    for second in (516..=676).step_by(16) {
        assert!(push_backlog(&mut scene, B, second, &[7]));
    }
    assert_eq!((scene.counts(B).filled, scene.counts(B).late), (1, 0));
}

#[test]
fn a_time_in_the_future_does_not_cover_the_present() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    scene.ledger.set_present(UnixMillis(48_000));
    let Admission::Taken { batch, .. } = scene.ledger.on_request(A, &[sample(7, 9_000)], scene.now)
    else {
        panic!("nothing is refused");
    };
    scene.elect([true, false]);
    let batch = batch.or_else(|| scene.poll_at(0)).expect("the storage decides");
    scene.answer(batch, Answer::Rejected);
    assert_eq!(scene.deliver(A, &[sample(7, 48)]), 1);
}

#[test]
fn the_next_leader_sends_what_was_held_or_in_doubt_and_nothing_that_was_stored() {
    let (mut scene, now) = (Scene::empty(), Millis(0));
    scene.ledger.set_role(LedgerRole::Follows, now);
    for second in [0, 16, 32] {
        let sent = scene.ledger.on_sent_elsewhere(A, &[sample(7, second)], now);
        if second < 32 {
            scene.ledger.on_stored_elsewhere((A, sent), &[sample(7, second)], now);
        }
    }
    [4, 20, 36, 52]
        .into_iter()
        .for_each(|second| assert_eq!(scene.deliver(B, &[sample(7, second)]), 0));
    scene.ledger.set_role(LedgerRole::Leads, scene.now);
    scene.elect([false, true]);
    while let Some(batch) = scene.poll_at(60) {
        scene.answer(batch, Answer::Stored);
    }
    assert_eq!((scene.counts(A).stored, scene.counts(B).stored), (1, 1));
}

#[test]
fn after_a_window_of_outage_a_standby_is_refused_also_for_series_that_hold_nothing() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    let batch = scene.push(A, 48);
    scene.refuse(batch, FAILED, 200);
    assert!(matches!(scene.ledger.on_request(B, &[sample(8, 200)], scene.now), Admission::Ahead));
}

#[test]
fn a_gap_after_the_first_scrape_is_filled_by_the_backlog_that_shows_the_interval() {
    let mut scene = Scene::empty_with(OutOfOrder::Allowed);
    let scrape = |second| [up(second), scraped(7, second)];
    scene.elect([false, true]);
    scene.deliver(B, &scrape(0));
    scene.elect([true, false]);
    for second in [9, 89] {
        scene.deliver(A, &[scraped(7, second)]);
        scene.drain_at(second as u64 + 70);
    }
    scene.elect([true, true]);
    let before = scene.counts(B).stored;
    for second in [16, 32, 48, 64] {
        scene.deliver(B, &scrape(second));
    }
    scene.drain_at(600);
    assert_eq!(scene.counts(B).stored - before, 4 + 3);
}

#[test]
fn a_standby_that_has_ended_a_series_does_not_begin_it_again_before_the_promoted_source() {
    let mut scene = Scene::empty();
    scene.elect([false, true]);
    for second in [4, 20, 36, 52, 68, 84, 100, 116] {
        let kind = if second == 84 { Kind::StaleMarker } else { Kind::Value };
        let rule = (second <= 84).then(|| Sample { kind, ..sample(8, second) });
        scene.deliver(B, &Vec::from_iter([up(second)].into_iter().chain(rule)));
    }
    scene.elect([true, true]);
    assert_eq!(scene.deliver(B, &[sample(8, 132)]), 0);
}

#[test]
fn a_shard_that_catches_up_last_is_awaited_though_it_has_only_times_of_their_own() {
    let mut scene = Scene::empty();
    scene.ledger.set_present(UnixMillis(100_000));
    scene.deliver(A, &[up(0), scraped(7, -3)]);
    for second in [16, 32, 48] {
        scene.deliver(A, &[up(second)]);
    }
    let batch = match scene.ledger.on_request(A, &[scraped(7, 13)], scene.now) {
        Admission::Taken { batch, .. } => batch,
        refused => panic!("{refused:?}"),
    };
    scene.refuse(batch, FAILED, 100);
    scene.deliver(A, &[scraped(7, 13)]);
    scene.drain_at(120);
    scene.ledger.set_present(UnixMillis(120_000));
    scene.deliver(A, &[up(112)]);
    scene.deliver(A, &[scraped(7, 29)]);
    scene.deliver(B, &[scraped(7, 70)]);
    scene.drain_at(135);
    assert_eq!(scene.counts(B).stored, 0);
}

#[test]
fn a_standbys_scrape_that_is_not_stored_does_not_cover_a_third_replicas() {
    const C: SourceId = SourceId(3);
    let mut scene = Scene::empty();
    let source = |id| RankedSource {
        id,
        seat: 0,
        is_live: true,
        defers_to_preferred: false,
        sender: Default::default(),
    };
    let scrape = |second| [up(second), scraped(7, second)];
    scene.ledger.on_election(&[A, B, C].map(source));
    for round in 0..5 {
        for (source, offset) in [(A, 0), (C, 0), (B, 8)] {
            scene.deliver(source, &scrape(16 * round + offset));
        }
    }
    scene.ledger.on_election(&[source(A), source(B), RankedSource { is_live: false, ..source(C) }]);
    for (source, second) in [(A, 79), (B, 88)] {
        let marker = Sample { kind: Kind::StaleMarker, ..scraped(7, second) };
        scene.deliver(source, &[Sample { kind: Kind::Down, ..up(second) }, marker]);
    }
    scene.ledger.on_election(&[A, B, C].map(source));
    scene.deliver(B, &scrape(104));
    scene.deliver(C, &[scraped(7, 80)]);
    scene.drain_at(300);
    assert_eq!(scene.counts(C).filled, 1);
}

#[test]
fn a_request_that_comes_again_after_later_ones_is_sent_only_if_its_round_is_lacked() {
    let mut scene = Scene::empty();
    for second in (0..=160).step_by(16) {
        scene.deliver(A, &[scraped(7, second), up(second)]);
        if second != 48 {
            scene.deliver(A, &[scraped(8, second)]);
        }
    }
    scene.drain_at(200);
    let stored = [scraped(7, 144), scraped(7, 48), scraped(8, 48), scraped(7, 50)].map(|sample| {
        let before = scene.counts(A).stored;
        scene.deliver(A, &[sample]);
        scene.counts(A).stored - before
    });
    assert_eq!(stored, [0, 0, 1, 1], "two copies, a request that was held up, and a backfill");
}

#[test]
fn a_passed_sample_is_no_backfill_when_its_request_comes_again() {
    let mut scene = Scene::empty();
    for second in [0, 16, 32] {
        scene.deliver(A, &[up(second)]);
        scene.deliver(B, &[up(second + 4)]);
    }
    scene.deliver(A, &[up(48)]);
    scene.deliver(A, &[Sample { kind: Kind::Down, ..up(64) }]);
    scene.drain_at(130);
    for second in [80, 96, 112, 128] {
        scene.deliver(A, &[Sample { kind: Kind::Down, ..up(second) }]);
        scene.drain_at(300 + 2 * second as u64);
    }
    let before = scene.counts(B).stored;
    for second in [700, 900] {
        scene.deliver(B, &[scraped(7, 20), scraped(7, 36), scraped(7, 68)]);
        scene.drain_at(second);
        assert_eq!(scene.counts(B).stored - before, 1);
    }
}

#[test]
fn the_few_copies_of_a_standbys_requests_teach_no_longer_interval() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    for second in [68, 100, 132, 164] {
        scene.ledger.on_acknowledged(B, &[sample(7, second)], scene.now);
    }
    scene.elect([false, true]);
    scene.drain_at(170);
    scene.elect([true, true]);
    scene.deliver(A, &[sample(7, 176)]);
    assert_eq!(scene.counts(A).stored, 4);
}

#[test]
fn a_full_table_does_not_grow_and_the_promoted_sources_new_series_go() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    scene.ledger.set_room(Room::Full);
    assert_eq!(scene.deliver(A, &[sample(8, 48), sample(7, 48)]), 2);
    assert!(matches!(scene.ledger.on_request(B, &[sample(8, 40)], scene.now), Admission::Full));
    assert_eq!(scene.ledger.series(), 1);
}

#[test]
fn a_standby_that_is_awaited_is_taken_at_a_full_table_and_its_new_series_go_without_an_entry() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    assert!(scene.push(A, 64).is_none() && scene.poll_at(64).is_none());
    scene.ledger.set_room(Room::Full);
    assert_eq!(scene.deliver(B, &[sample(8, 52), sample(7, 52)]), 2);
    assert_eq!((scene.counts(A).stored, scene.counts(B).filled, scene.ledger.series()), (4, 1, 1));
}

#[test]
fn at_a_full_table_no_new_series_of_a_standby_goes_ahead_of_the_promoted_source() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    assert!(scene.push(A, 64).is_none() && scene.poll_at(64).is_none());
    scene.ledger.set_room(Room::Full);
    let ahead = [sample(7, 52), sample(8, 66)];
    assert!(matches!(scene.ledger.on_request(B, &ahead, scene.now), Admission::Full));
}

#[test]
fn at_a_full_table_the_promoted_source_is_not_refused_for_a_standby_that_is_refused_too() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    while scene.ledger.poll_released().is_some() {}
    scene.ledger.set_room(Room::Full);
    scene.ledger.set_present(UnixMillis(64_000));
    assert!(!push_backlog(&mut scene, B, 52, &[8, 7]));
    assert!(scene.push(A, 64).is_none() && scene.poll_at(64).is_none());
    assert!(push_backlog(&mut scene, B, 52, &[8, 7]));
    assert_eq!((scene.counts(A).stored, scene.counts(B).filled), (4, 1));
}

#[test]
fn a_request_of_which_one_sample_waits_is_made_smaller_and_that_sample_goes_later() {
    let mut scene = Scene::empty();
    let scrape = |second, series| (10..series).map(|it| sample(it, second)).collect::<Vec<_>>();
    for second in [0, 16] {
        scene.deliver(A, &scrape(second, 100));
    }
    scene.deliver(B, &scrape(20, 101));
    let (before, now) = (scene.ledger.bytes(), Millis(40_000));
    let (request, places) = scene.ledger.sparse_request(now).expect("it is sparse");
    assert_eq!(places, [90]);
    scene.ledger.on_shrunk(request, &places);
    assert!(scene.ledger.bytes() + 90 * 32 == before && scene.ledger.sparse_request(now).is_none());
    scene.elect([false, true]);
    assert_eq!(
        scene.poll_at(40).map(|batch| (batch.request, batch.places)),
        Some((request, vec![0]))
    );
}

#[test]
fn a_hundred_thousand_samples_of_one_series_are_taken_in_any_order() {
    let mut scene = Scene::empty();
    let samples: Vec<_> = (0..100_003).map(|it| sample(7, it * 7_919 % 100_003)).collect();
    assert_eq!(scene.deliver(A, &samples), samples.len());
}

#[test]
fn the_leaders_mark_does_not_end_old_samples_that_have_come_since() {
    let mut scene = Scene::empty();
    scene.ledger.set_role(LedgerRole::Follows, scene.now);
    assert!(scene.push(B, 4).is_none());
    let had = scene.ledger.last_request();
    assert!(scene.push(B, 20).is_none());
    scene.ledger.on_settled_elsewhere(UnixMillis(100_000), |request| request <= had);
    assert_eq!([(); 2].map(|()| scene.ledger.poll_released()), [Some(had), None]);
}

/// A walk along the series for each of its samples would take hours.
#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "computes long")]
fn a_backfill_of_a_million_samples_of_one_series_is_refused_and_sent_again() {
    let mut scene = Scene::empty();
    let kind = |second| if second % 2 == 0 { Kind::Value } else { Kind::StaleMarker };
    let of = |second| Sample { kind: kind(second), ..sample(7, second) };
    let samples: Vec<Sample> = (0..1_000_000).rev().map(of).collect();
    scene.elect([true, false]);
    for answer in [FAILED, Answer::Stored] {
        let admission = scene.ledger.on_request(A, &samples, scene.now);
        let Admission::Taken { batch: Some(batch), .. } = admission else { panic!("they go") };
        scene.answer(batch, answer);
    }
    assert_eq!(scene.counts(A).stored, 1_000_000);
}

#[test]
fn a_marker_right_behind_a_value_does_not_shorten_the_interval() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    let marker = Sample { kind: Kind::StaleMarker, ..sample(7, 49) };
    scene.deliver(A, &[sample(7, 48), marker]);
    for second in [52, 68] {
        scene.deliver(B, &[sample(7, second)]);
    }
    assert_eq!((scene.counts(A).stored, scene.counts(B).covered), (5, 4));
}

impl Scene {
    /// Plays a round in which both scrape target 1, and `b` also target 2. `a` has this `up` of target 2.
    fn play_targets(&mut self, round: i64, of_a: Option<Kind>) -> TargetCount {
        let second = |time, kind| {
            let up = Sample { series: SeriesId(2), target: TargetId(2), kind, ..up(time) };
            [up].into_iter().chain((kind == Kind::Value).then_some(Sample {
                series: SeriesId(3),
                role: Role::Plain,
                ..up
            }))
        };
        let time = 16 * round;
        self.deliver(
            A,
            &Vec::from_iter(
                [up(time)].into_iter().chain(of_a.into_iter().flat_map(|it| second(time, it))),
            ),
        );
        self.deliver(
            B,
            &Vec::from_iter([up(time + 4)].into_iter().chain(second(time + 4, Kind::Value))),
        );
        self.ledger.survey()[&A].targets.clone()
    }
}

#[test]
fn a_target_is_lacked_from_the_second_failed_scrape_until_the_next_good_one() {
    let mut scene = Scene::empty();
    let kinds = [Kind::Value, Kind::Value, Kind::Value, Kind::Down, Kind::Down, Kind::Value];
    let counts: Vec<_> =
        (0..).zip(kinds).map(|(round, it)| scene.play_targets(round, Some(it))).collect();
    let reported: Vec<_> = counts.iter().map(|it| (it.reached, it.worst.len())).collect();
    assert_eq!(reported, [(2, 0), (2, 0), (2, 0), (1, 0), (1, 1), (2, 0)]);
    let odd = &counts[4].worst[0];
    assert_eq!((odd.lack, odd.since, odd.healthy_source), (TargetProblem::Unreachable, 48_000, B));
}

#[test]
fn a_third_failed_scrape_may_be_chance_until_the_replica_has_reached_the_target_a_third_time() {
    let mut scene = Scene::empty();
    let other =
        |second, kind| Sample { series: SeriesId(2), target: TargetId(2), kind, ..up(second) };
    let may_be_chance = |scene: &mut Scene| {
        scene.ledger.survey()[&A].targets.worst.first().map(|it| it.may_be_chance)
    };
    for second in (0..96).step_by(16) {
        let is_reached = second >= 64;
        let of_b = [up(second)].into_iter().chain(is_reached.then(|| other(second, Kind::Value)));
        scene.deliver(B, &Vec::from_iter(of_b));
        let failed = (second >= 48).then(|| other(second + 12, Kind::Down));
        scene.deliver(A, &Vec::from_iter([up(second + 12)].into_iter().chain(failed)));
    }
    assert_eq!(may_be_chance(&mut scene), Some(true), "the target may have just died");
    scene.deliver(B, &[up(96), other(96, Kind::Value)]);
    assert_eq!(may_be_chance(&mut scene), Some(false));
}

#[test]
fn a_target_that_is_discovered_late_is_unreachable_from_its_own_first_scrape() {
    let mut scene = Scene::empty();
    let scrapes = [None, None, Some(Kind::Down), Some(Kind::Down)];
    let found = Vec::from_iter((0..).zip(scrapes).map(|(round, of_a)| {
        let worst = scene.play_targets(round, of_a).worst;
        worst.iter().find(|it| it.lack == TargetProblem::Unreachable).map(|it| it.since)
    }));
    assert_eq!(found, [None, None, None, Some(32_000)]);
}

#[test]
fn a_new_external_label_makes_a_target_lacked_only_if_it_stays_with_one_replica() {
    for (changes, expected) in [([6, 12], None), ([12, 6], None), ([6, 99], Some(17))] {
        let mut scene = Scene::empty();
        let first = (0..24).find(|round| {
            for ((source, offset), change) in [(A, 0), (B, 4)].into_iter().zip(changes) {
                let series = SeriesId(if *round < change { 1 } else { 2 });
                scene.deliver(source, &[Sample { series, ..up(16 * round + offset) }]);
            }
            scene.ledger.survey().values().any(|it| it.targets.lacking != [0; 4])
        });
        assert_eq!(first, expected, "{changes:?}");
    }
}

#[test]
fn a_new_external_label_on_a_replica_that_pushes_later_makes_no_target_lacked() {
    let mut scene = Scene::empty();
    for round in 0..11 {
        for (source, change, offset) in [(B, 99, 4), (A, 6, 0)] {
            let series = SeriesId(if round < change { 1 } else { 2 });
            scene.deliver(source, &[Sample { series, ..up(16 * round + offset) }]);
            let is_lacked = scene.ledger.survey().values().any(|it| it.targets.lacking != [0; 4]);
            assert!(!is_lacked, "round {round}");
        }
    }
}

#[test]
fn a_target_that_only_the_standby_knows_is_named_with_its_next_scrape() {
    let mut scene = Scene::empty();
    let first = (0..10).find(|round| !scene.play_targets(*round, None).worst.is_empty());
    assert_eq!(first, Some(4));
    scene.play_targets(5, None);
    let [(1, target)] = scene.ledger.take_unnamed()[..] else {
        panic!("its up is the second sample")
    };
    scene.ledger.set_target_name(target, "node / h9");
    let odd = scene.play_targets(6, None).worst.remove(0);
    assert_eq!((odd.lack, odd.name.as_deref()), (TargetProblem::Absent, Some("node / h9")));
    let series = [A, B].map(|it| scene.ledger.survey()[&it].series).map(|it| (it.all, it.own));
    assert_eq!(series, [(1, 0), (3, 2)]);
}

#[test]
fn a_target_that_is_filled_in_for_minute_after_minute_is_unsteady_until_that_ends() {
    let mut scene = Scene::empty();
    let kind = |round| if round % 4 == 3 && round < 20 { Kind::Down } else { Kind::Value };
    let unsteady =
        |round: &i64| scene.play_targets(*round, Some(kind(*round))).lacking == [0, 0, 0, 1];
    let rounds: Vec<i64> = (0..40).filter(unsteady).collect();
    // The third fill is in round 11, and the last in round 19.
    assert!(rounds.contains(&13) && rounds.contains(&20), "{rounds:?}");
    assert!(!rounds.contains(&6) && !rounds.contains(&32), "{rounds:?}");
}

#[test]
fn neither_restarts_nor_counters_that_stay_with_the_former_source_make_a_target_unsteady() {
    for has_restarts in [false, true] {
        let mut scene = Scene::empty();
        scene.ledger.settings.hold_window = WINDOW.times(4);
        for round in 0..40 {
            let order = if round < 10 { [B, A] } else { [A, B] };
            scene.ledger.on_election(&order.map(|id| RankedSource {
                id,
                seat: 0,
                is_live: true,
                defers_to_preferred: false,
                sender: Default::default(),
            }));
            for (source, second, total) in [(A, 16 * round, 0), (B, 16 * round + 4, 5_000)] {
                let value = RoughValue::of_bits(((total + round) as f64).to_bits());
                let counter = Sample { role: Role::Counter, value, ..scraped(2, second) };
                match has_restarts {
                    true if source == A && round % 5 == 4 => continue,
                    true => scene.deliver(source, &[up(second)]),
                    false => scene.deliver(source, &[counter, up(second)]),
                };
            }
            assert_eq!(scene.ledger.survey()[&A].targets.lacking[3], 0, "{has_restarts} {round}");
        }
        assert!(scene.counts(B).filled > 3, "{has_restarts}");
    }
}

#[test]
fn memory_stays_bounded_when_each_scrape_brings_new_targets_that_are_down() {
    let (mut scene, mut bytes) = (Scene::empty(), Vec::new());
    for round in 0..180 {
        let new = |number: u64| {
            let id = 100 * round as u64 + number + 1;
            let series = SeriesId(u128::from(id).wrapping_mul(u128::MAX / 0x1_0001_0003));
            Sample { series, target: TargetId(id), kind: Kind::Down, ..up(16 * round) }
        };
        for source in [A, B] {
            scene.deliver(source, &Vec::from_iter((0..100).map(new)));
            for (_, target) in scene.ledger.take_unnamed() {
                scene.ledger.set_target_name(target, &"x".repeat(900_000));
            }
        }
        while scene.ledger.poll_released().is_some() {}
        scene.ledger.survey();
        bytes.push(scene.ledger.bytes());
    }
    let most = |rounds: &[usize]| rounds.iter().copied().max().unwrap_or_default();
    assert!(most(&bytes[120..]) <= most(&bytes[60..120]) * 11 / 10, "{bytes:?}");
}

#[test]
fn without_room_a_standbys_shard_is_not_taken_because_another_shard_of_the_promoted_source_is_ahead()
 {
    let mut scene = Scene::new(OutOfOrder::Refused);
    scene.ledger.on_request(A, &[sample(8, 100)], scene.now);
    assert!(scene.push(B, 52).is_none() && scene.poll_at(52).is_none());
    scene.ledger.set_room(Room::Short);
    assert!(matches!(scene.request(B, 68), Admission::Full));
    assert!(scene.push(A, 48).is_some());
}

#[test]
fn a_sample_before_tracked_since_is_not_covered_by_an_earlier_round_of_the_promoted_source() {
    let mut scene = Scene::empty();
    scene.ledger.set_role(LedgerRole::Follows, scene.now);
    scene.play(&[(A, 0), (A, 16), (B, 36)]);
    scene.ledger.on_settled_elsewhere(UnixMillis(25_000), |_| true);
    scene.ledger.set_tracked_since(TrackedSince { time: 60_000, gapless_until: i64::MAX });
    scene.ledger.set_role(LedgerRole::Leads, scene.now);
    scene.drain_at(36);
    scene.elect([false, true]);
    scene.drain_at(40);
    assert_eq!(scene.counts(B).stored, 1);
}

#[test]
fn a_sample_in_doubt_that_the_leaders_mark_ends_still_covers_its_round() {
    let (mut scene, now) = (Scene::empty(), Millis(0));
    scene.ledger.set_role(LedgerRole::Follows, now);
    let had = scene.ledger.on_sent_elsewhere(A, &[sample(7, 0), sample(7, 16)], now);
    assert!([20, 36].iter().all(|second| scene.push(B, *second).is_none()));
    scene.ledger.on_settled_elsewhere(UnixMillis(18_000), |request| request <= had);
    scene.ledger.set_role(LedgerRole::Leads, scene.now);
    scene.elect([false, true]);
    scene.drain_at(60);
    assert_eq!((scene.counts(B).covered, scene.counts(B).stored), (1, 1));
}

#[test]
fn a_sample_in_doubt_keeps_its_round_though_a_follower_has_learned_too_long_an_interval() {
    let (mut scene, now) = (Scene::empty(), Millis(0));
    scene.ledger.set_role(LedgerRole::Follows, now);
    for second in [0, 32] {
        let sent = scene.ledger.on_sent_elsewhere(A, &[sample(7, second)], now);
        scene.ledger.on_stored_elsewhere((A, sent), &[sample(7, second)], now);
    }
    scene.ledger.on_sent_elsewhere(B, &[sample(7, 46)], now);
    assert!(scene.push(A, 46).is_none());
    scene.ledger.set_role(LedgerRole::Leads, scene.now);
    scene.drain_at(50);
    assert_eq!((scene.counts(B).stored, scene.counts(A).stored), (1, 0));
}

#[test]
fn a_source_that_is_only_refused_shows_whose_replica_it_is() {
    let mut scene = Scene::empty();
    scene.elect([false, true]);
    scene.play(&[(B, 4), (B, 20)]);
    let batch = scene.push(B, 36).expect("it goes");
    scene.answer(batch, FAILED);
    scene.elect([true, true]);
    scene.ledger.set_role(LedgerRole::Follows, scene.now);
    assert!(matches!(scene.request(A, 200), Admission::Ahead));
    assert_eq!(scene.ledger.overlap(A).map(|it| it.percent_with(B)), Some(100));
}

#[test]
fn held_and_sent_records_that_lie_far_apart_are_inherited_in_linear_time() {
    let steps_per_round = |lead: i64| {
        let (mut scene, now) = (Scene::empty(), Millis(0));
        scene.ledger.set_role(LedgerRole::Follows, now);
        for round in 0..2 * lead {
            scene.ledger.on_acknowledged(A, &[sample(7, 16 * round)], now);
            if round >= lead {
                scene.ledger.on_sent_elsewhere(A, &[sample(7, 16 * (round - lead))], now);
            }
        }
        scene.ledger.work_done() / lead as u64
    };
    let [short, long] = [100, 2_000].map(steps_per_round);
    assert!(long <= short + 1, "{short}, {long}");
}

#[test]
fn a_sample_in_flight_at_the_end_of_a_long_chain_is_not_looked_for_by_each_request() {
    let steps_per_round = |rounds: i64| {
        let (mut scene, now) = (Scene::empty(), Millis(0));
        scene.ledger.set_role(LedgerRole::Follows, now);
        scene.ledger.on_sent_elsewhere(A, &[sample(7, 16 * rounds)], now);
        for round in 0..rounds {
            scene.ledger.on_acknowledged(B, &[sample(7, 16 * round + 4)], now);
        }
        scene.ledger.set_role(LedgerRole::Leads, now);
        let _in_flight = scene.poll_at(1).expect("the sample in doubt goes again");
        (0..rounds).for_each(|_| assert!(scene.ledger.poll_batch(scene.now).is_none()));
        scene.ledger.work_done() / rounds as u64
    };
    let [short, long] = [100, 2_000].map(steps_per_round);
    assert!(long <= short + 1, "{short}, {long}");
}

#[test]
fn a_request_with_many_rounds_of_many_series_looks_at_each_series_once() {
    let steps_per_sample = |rounds: i64| {
        let (mut scene, now) = (Scene::empty(), Millis(0));
        let scrape = |second| (0..128).map(move |it| sample(it, second));
        scene.ledger.on_sent_elsewhere(A, &Vec::from_iter(scrape(16 * rounds)), now);
        let backlog = Vec::from_iter((0..rounds).flat_map(|round| scrape(16 * round + 4)));
        scene.ledger.on_acknowledged(B, &backlog, now);
        scene.ledger.work_done() / backlog.len() as u64
    };
    let [short, long] = [50, 400].map(steps_per_sample);
    assert!(long <= short + 1, "{short}, {long}");
}

#[test]
fn without_room_a_standbys_request_that_another_source_has_overtaken_in_most_series_is_taken() {
    for (overtaken, is_taken) in [(&[8, 9][..], true), (&[8], false)] {
        let mut scene = Scene::new(OutOfOrder::Refused);
        assert!(scene.push(B, 52).is_none());
        let ahead = overtaken.iter().map(|series| sample(*series, 58));
        scene.deliver(A, &Vec::from_iter(ahead));
        scene.ledger.set_room(Room::Short);
        let request = [7, 8, 9].map(|series| sample(series, 56));
        let admission = scene.ledger.on_request(B, &request, scene.now);
        assert_eq!(matches!(admission, Admission::Taken { .. }), is_taken, "{admission:?}");
    }
}

#[test]
fn a_gap_before_a_stale_marker_takes_each_late_round_once() {
    for resumed in [112, 176] {
        let mut scene = scraped_scene(OutOfOrder::Allowed);
        scene.elect([true, false]);
        scene.deliver(A, &[Sample { kind: Kind::StaleMarker, ..scraped(7, 96) }, up(96)]);
        scene.deliver(A, &[up(resumed), scraped(7, resumed)]);
        scene.elect([true, true]);
        for second in [52, 68, 84, 53, 69] {
            scene.deliver(B, &[scraped(7, second)]);
        }
        assert_eq!(scene.counts(B).filled, 3, "{resumed}");
    }
}

#[test]
fn in_a_catch_up_a_watermark_follows_its_only_shard_at_once_unless_another_may_be_behind() {
    let watermark = |refused_series: u128, refusals: &[u64]| {
        let mut scene = Scene::empty();
        scene.elect([true, false]);
        scene.ledger.set_present(UnixMillis(1_000_000));
        for second in refusals {
            scene.now = Millis(1000 * second);
            let admission = scene.ledger.on_request(A, &[sample(refused_series, 0)], scene.now);
            if let Admission::Taken { batch: Some(batch), .. } = admission {
                scene.answer(batch, FAILED);
            }
        }
        for second in [1005, 1010] {
            scene.drain_at(second);
            scene.deliver(A, &[sample(7, second as i64 - 1005)]);
        }
        scene.play(&[16, 32, 48, 64].map(|it| (A, it)));
        scene.ledger.low_mark().map(|it| it.0 / 1000)
    };
    assert_eq!(watermark(7, &[990, 995, 999]), Some(48));
    assert_eq!(watermark(8, &[990, 995, 999]), Some(0));
    assert_eq!(watermark(7, &[990]), Some(0));
}

#[test]
fn in_a_catch_up_a_request_that_ends_with_a_stale_marker_does_not_hold_the_watermark() {
    let mut scene = Scene::empty();
    scene.elect([true, false]);
    scene.ledger.set_present(UnixMillis(1_000_000));
    for second in [990, 995, 999] {
        scene.now = Millis(1000 * second);
        let admission = scene.ledger.on_request(A, &[sample(7, 0), sample(8, 0)], scene.now);
        if let Admission::Taken { batch: Some(batch), .. } = admission {
            scene.answer(batch, FAILED);
        }
    }
    for second in [1005, 1010] {
        scene.drain_at(second);
        scene.deliver(A, &[7, 8].map(|it| sample(it, second as i64 - 1005)));
    }
    scene.deliver(A, &[sample(7, 16), ended(sample(8, 16))]);
    scene.play(&[32, 48, 64].map(|it| (A, it)));
    assert_eq!(scene.ledger.low_mark(), Some(UnixMillis(48_000)));
}

/// `a` and `b` have sent three rounds of series 7 with their `up`.
fn scraped_scene(out_of_order: OutOfOrder) -> Scene {
    let mut scene = Scene::empty_with(out_of_order);
    for (source, second) in [0, 16, 32].into_iter().flat_map(|it| [(A, it), (B, it + 4)]) {
        scene.deliver(source, &[up(second), scraped(7, second)]);
    }
    scene
}

fn ended(sample: Sample) -> Sample {
    Sample { kind: Kind::StaleMarker, ..sample }
}

#[test]
fn a_standby_without_its_up_goes_on_with_a_target_that_has_left_the_promoted_source() {
    let mut scene = scraped_scene(OutOfOrder::Refused);
    scene.deliver(A, &[up(48), scraped(7, 48)]);
    scene.deliver(A, &[ended(up(64)), ended(scraped(7, 64))]);
    for second in [60, 76, 92, 108, 124] {
        scene.deliver(B, &[scraped(7, second)]);
        scene.deliver(A, &[sample(8, second)]);
        scene.drain_at(second as u64 + 1);
    }
    scene.drain_at(300);
    assert_eq!(scene.counts(B).filled, 5);
}

#[test]
fn a_rule_with_an_offset_waits_behind_its_gap_long_after_its_sources_last_scrape() {
    let mut scene = Scene::empty();
    for (source, second) in (64..=144).step_by(16).flat_map(|it| [(A, it), (B, it + 4)]) {
        scene.now = Millis(1000 * second as u64);
        if source == B || second <= 112 {
            scene.deliver(source, &[up(second), scraped(8, second)]);
        }
        // The last round of series 7 is lost by `a`, and still on its way from `b`.
        scene.deliver(source, &[sample(if second < 144 { 7 } else { 9 }, second - 48)]);
    }
    scene.now = Millis(160_000);
    assert_eq!(scene.deliver(A, &[sample(7, 112)]), 0);
    scene.deliver(B, &[sample(7, 100)]);
    assert_eq!(scene.counts(B).filled, 1);
}

#[test]
fn a_series_follows_its_up_to_a_third_replica_at_the_very_end_of_the_round() {
    let (mut scene, c) = (Scene::empty(), SourceId(3));
    let source = |id| RankedSource {
        id,
        seat: 0,
        is_live: true,
        defers_to_preferred: false,
        sender: Default::default(),
    };
    scene.ledger.on_election(&[A, B, c].map(source));
    for (source, second) in
        [0, 16, 32].into_iter().flat_map(|it| [(A, it), (c, it + 7), (B, it + 8)])
    {
        scene.deliver(source, &[up(second), scraped(7, second)]);
    }
    scene.deliver(A, &[Sample { kind: Kind::Down, ..up(48) }, ended(scraped(7, 48))]);
    scene.deliver(B, &[up(57), scraped(7, 57)]);
    scene.deliver(A, &[up(66), scraped(7, 66)]);
    scene.drain_at(70);
    scene.deliver(c, &[up(55), scraped(7, 55)]);
    scene.drain_at(200);
    assert_eq!([B, c].map(|it| scene.counts(it).filled), [0, 2]);
}

#[test]
fn a_standbys_sample_between_good_scrapes_is_passed_though_another_shard_stays_behind() {
    let mut scene = scraped_scene(OutOfOrder::Refused);
    scene.deliver(A, &[up(48), ended(scraped(7, 48))]);
    scene.deliver(B, &[up(52), scraped(7, 52)]);
    for second in 53..130 {
        let slow = Sample { series: SeriesId(2), target: TargetId(2), ..up(0) };
        scene.deliver(A, &[Sample { time: UnixMillis(40_000 + second), ..slow }]);
        if second % 16 == 0 {
            scene.deliver(A, &[up(second)]);
        }
        scene.drain_at(second as u64);
    }
    scene.drain_at(200);
    assert_eq!(scene.counts(B).filled, 0);
}

fn alert(second: i64) -> Sample {
    Sample { role: Role::Alert, ..sample(7, second) }
}

/// Ten rounds, in the first three of which `b` is promoted. `a` sends only its `up`.
fn scene_of_b_promoted_first(request_of_b: impl Fn(i64) -> Vec<Sample>) -> Scene {
    let mut scene = Scene::empty();
    let source = |id| RankedSource {
        id,
        seat: 0,
        is_live: true,
        defers_to_preferred: false,
        sender: Default::default(),
    };
    scene.ledger.on_election(&[B, A].map(source));
    for second in (0..160).step_by(16) {
        scene.deliver(A, &[up(second)]);
        scene.deliver(B, &request_of_b(second + 4));
        if second == 32 {
            scene.elect([true, true]);
        }
    }
    scene
}

#[test]
fn an_alert_that_the_source_before_has_left_open_fires_again_at_once() {
    let mut scene = scene_of_b_promoted_first(|it| vec![if it <= 36 { alert(it) } else { up(it) }]);
    assert_eq!(scene.deliver(A, &[up(160), alert(160)]), 2);
}

#[test]
fn the_promoted_sources_marker_behind_a_standbys_goes_within_a_second_of_its_up() {
    let mut scene = scraped_scene(OutOfOrder::Refused);
    scene.deliver(B, &[up(44), ended(scraped(7, 44))]);
    scene.deliver(A, &[ended(scraped(7, 48))]);
    scene.deliver(A, &[up(48)]);
    scene.drain_at(49);
    let stored = scene.ledger.explain(SeriesId(7), scene.now).and_then(|it| it.stored);
    assert!(stored.is_some_and(|it| it.is_marker), "{stored:?}");
}

#[test]
fn a_standby_does_not_fill_an_alert_that_it_left_open_when_it_was_promoted() {
    let mut scene = scene_of_b_promoted_first(|it| vec![up(it), alert(it)]);
    scene.deliver(A, &[up(160), alert(160)]);
    scene.drain_at(300);
    assert_eq!(scene.counts(B).filled, 0);
}

#[test]
fn a_returning_standbys_last_sample_of_a_target_that_is_gone_waits_for_its_up() {
    let mut scene = Scene::empty();
    scene.deliver(B, &[sample(8, 0)]);
    for second in [0, 16, 32, 48] {
        scene.deliver(A, &[up(second), scraped(7, second), sample(8, second)]);
        scene.deliver(B, &[sample(8, second + 4)]);
        while scene.ledger.poll_overlap_count(scene.now).is_some() {}
    }
    scene.deliver(A, &[ended(up(64))]);
    scene.deliver(B, &[scraped(9, 60)]);
    scene.deliver(B, &[up(60), ended(up(76))]);
    scene.drain_at(300);
    let stored = scene.ledger.explain(SeriesId(9), scene.now).and_then(|it| it.stored);
    assert!(stored.is_none(), "{stored:?}");
}

#[test]
fn after_an_outage_a_rule_with_an_offset_holds_up_no_scraped_sample_for_another_window() {
    let mut scene = Scene::empty();
    for second in (64..=208).step_by(16) {
        scene.ledger.set_present(UnixMillis(1000 * second));
        scene.now = Millis(1000 * second as u64);
        let scrape = [up(second), scraped(8, second)];
        if second == 128 {
            let Admission::Taken { batch, .. } = scene.ledger.on_request(A, &scrape, scene.now)
            else {
                panic!("it is refused");
            };
            scene.answer(batch.expect("it goes"), FAILED);
            scene.drain_at(130);
        }
        scene.deliver(A, &scrape);
        scene.deliver(A, &[sample(7, second - 48)]);
        if second <= 160 {
            let own = (second == 160).then_some(scraped(9, 164));
            scene.deliver(B, &Vec::from_iter([up(second + 4)].into_iter().chain(own)));
        }
        scene.drain_at(second as u64 + 12);
    }
    let facts = scene.ledger.explain(SeriesId(9), scene.now).expect("the series is known");
    assert!(facts.waiting.is_empty() && facts.stored.is_none(), "{facts:?}");
}

#[test]
fn a_standby_waits_for_the_series_of_a_good_scrape_at_the_very_begin_of_its_round() {
    let mut scene = scraped_scene(OutOfOrder::Refused);
    scene.deliver(A, &[Sample { kind: Kind::Down, ..up(48) }, ended(scraped(7, 48))]);
    scene.deliver(B, &[up(52), scraped(7, 52)]);
    scene.deliver(A, &[up(62), Sample { kind: Kind::Down, ..up(78) }]);
    scene.drain_at(79);
    scene.deliver(B, &[up(72), scraped(7, 72)]);
    scene.drain_at(80);
    assert_eq!(scene.deliver(A, &[scraped(7, 62)]), 1);
}

#[test]
fn a_rule_that_the_promoted_source_has_ended_between_two_scrapes_stays_ended_when_that_is_lost() {
    let mut scene = Scene::empty();
    for second in [0, 16, 32] {
        scene.deliver(A, &[up(second), scraped(7, second + 10)]);
        scene.deliver(B, &[up(second + 4), scraped(7, second + 11)]);
    }
    scene.deliver(A, &[up(48), ended(scraped(7, 58))]);
    scene.deliver(B, &[up(52), scraped(7, 59)]);
    scene.drain_at(80);
    scene.elect([false, true]);
    scene.drain_at(200);
    let stored = scene.ledger.explain(SeriesId(7), scene.now).and_then(|it| it.stored);
    assert_eq!((scene.counts(B).stored, scene.counts(B).filled), (0, 0), "{stored:?}");
}

#[test]
fn a_scrape_that_one_shard_has_stored_before_a_promotion_is_stored_whole() {
    // The standby's scrape lies before and after the one that is stored in part.
    for second in [46, 52] {
        let mut scene = scraped_scene(OutOfOrder::Refused);
        scene.deliver(A, &[up(48)]);
        let source = |id| RankedSource {
            id,
            seat: 0,
            is_live: true,
            defers_to_preferred: false,
            sender: Default::default(),
        };
        scene.ledger.on_election(&[B, A].map(source));
        scene.deliver(B, &[up(second), scraped(7, second)]);
        scene.deliver(A, &[scraped(7, 48)]);
        assert_eq!((scene.counts(A).stored, scene.counts(B).stored), (8, 0), "{second}");
        assert_eq!(scene.deliver(B, &[up(second + 16), scraped(7, second + 16)]), 2);
    }
}

#[test]
fn a_series_that_a_standby_has_taken_over_waits_for_a_shard_that_is_behind() {
    let mut scene = Scene::empty();
    for second in (4..=100).step_by(16) {
        scene.deliver(A, &[Sample { target: TargetId(2), series: SeriesId(2), ..up(second - 4) }]);
        scene.deliver(B, &[up(second), scraped(7, second)]);
        scene.drain_at(second as u64 + 11);
    }
    scene.elect([false, true]);
    scene.drain_at(112);
    scene.elect([true, true]);
    let stored = scene.counts(B).stored;
    // The promoted source has discovered the target, and the shard with its `up` is a minute behind.
    scene.deliver(A, &[up(64), scraped(7, 64)]);
    scene.deliver(B, &[up(116), scraped(7, 116)]);
    assert_eq!((stored, scene.counts(B).stored), (14, 14));
    scene.deliver(A, &[80, 96, 112].map(|it| [up(it), scraped(7, it)]).concat());
    scene.drain_at(200);
    assert_eq!(scene.counts(B).stored, 14);
}

#[test]
fn a_source_that_never_repeats_a_failed_request_has_lost_the_series_behind_it() {
    let mut scene = scraped_scene(OutOfOrder::Refused);
    scene.deliver(A, &[up(48)]);
    let Admission::Taken { batch, .. } = scene.ledger.on_request(A, &[scraped(7, 48)], scene.now)
    else {
        panic!("it is refused");
    };
    scene.answer(batch.expect("it goes"), FAILED);
    scene.deliver(B, &[up(52), scraped(7, 52)]);
    // `a` restarts after this `up`, and misses no scrape. Series 8 has begun in the shard that was held up.
    scene.deliver(A, &[up(64)]);
    scene.deliver(B, &[up(68), scraped(7, 68), scraped(8, 68)]);
    for second in [80, 96, 112] {
        scene.deliver(A, &[up(second), scraped(7, second), scraped(8, second)]);
        scene.drain_at(second as u64 + 11);
    }
    assert_eq!(scene.counts(B).filled, 3);
}

#[test]
fn a_held_request_waits_for_the_answer_about_one_of_its_series_and_goes_in_one_piece() {
    let mut scene = Scene::new(OutOfOrder::Refused);
    let under_way = scene.push(A, 48).expect("it goes");
    scene.deliver(B, &[sample(7, 68), sample(8, 68)]);
    scene.elect([false, true]);
    assert!(scene.poll_at(69).is_none());
    scene.answer(under_way, Answer::Stored);
    assert_eq!(scene.poll_at(69).map(|batch| batch.places), Some(vec![0, 1]));
}

/// `a` scrapes at these seconds, and sees an exporter's own timestamps 115 and 149. Returns how many
/// of `b`'s samples are late, once it has delivered this one between them.
fn late_between_own_timestamps(scrapes: &[i64], second: i64) -> u64 {
    let mut scene = Scene::empty();
    for scrape in scrapes {
        scene.deliver(A, &[up(*scrape)]);
        scene.deliver(B, &[up(scrape + 4)]);
    }
    scene.deliver(A, &[scraped(7, 100)]);
    scene.deliver(B, &[scraped(7, 100)]);
    scene.deliver(A, &[scraped(7, 115)]);
    scene.deliver(A, &[scraped(7, 149)]);
    scene.drain_at(300);
    scene.deliver(B, &[scraped(7, second)]);
    scene.drain_at(400);
    assert_eq!(scene.counts(A).stored, scrapes.len() as u64 + 3);
    scene.counts(B).late
}

#[test]
fn an_own_timestamp_between_two_good_scrapes_of_the_promoted_source_is_no_loss() {
    assert_eq!(late_between_own_timestamps(&[118, 134, 150], 135), 0, "after its first scrape");
    assert_eq!(late_between_own_timestamps(&[70, 86, 118, 134, 150], 135), 0, "after a missed one");
    assert_eq!(late_between_own_timestamps(&[102, 118, 150], 135), 1, "it has missed that scrape");
    assert_eq!(late_between_own_timestamps(&[118, 134, 150], 138), 1, "the time of a scrape");
    assert_eq!(late_between_own_timestamps(&[118, 134, 150], 124), 1, "not replaced so soon");
}
