//! The end of a hand-over.

use super::*;
use crate::election::delivered_bounds::DeliveredBounds;
use crate::election::group_view::Cause;
use crate::election::source::SourceId;
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::series::SeriesHasher;
use crate::wire::remote_write::snappy;
use crate::wire::remote_write::v1::{Sample, WriteRequestBuilder};

const PLAN: HandoverPlan = HandoverPlan {
    epoch: Epoch(2),
    from: Some(SourceId(1)),
    to: Some(SourceId(2)),
    fallback: None,
    cause: Cause::Silence,
    replay_from: ReplayFrom::Successor,
};
const WINDOW: Millis = Millis(120_000);
const ASK: LiveRequestId = LiveRequestId { core: 0, number: 1 };

/// A hand-over, its reader, and the request that it has sent last.
struct Machine(Handover, BodyReader, ReplayId);

impl Machine {
    /// An open hand-over; `delivered` is the old source's last request.
    fn open(delivered: WriteRequest) -> Machine {
        Machine::open_for(PLAN, delivered)
    }

    fn open_for(plan: HandoverPlan, delivered: WriteRequest) -> Machine {
        let reader = BodyReader::new(SeriesHasher::new(1), 1 << 20);
        let mut machine = Machine(Handover::new(WINDOW), reader, ReplayId::default());
        machine.0.on_plan(plan, DeliveredBounds::NOTHING, 1, Millis(0));
        assert!(matches!(machine.poll(0), Some(HandoverEffect::Gather(..))));
        let kept = KeptRequest { arrived: Nanos(0), request: delivered };
        let gathered = GatheredRequests { delivered: vec![kept], ..GatheredRequests::default() };
        machine.0.on_gathered(plan.epoch, 0, gathered, DeliveredBounds::NOTHING);
        assert!(matches!(machine.poll(0), Some(HandoverEffect::Open(..))));
        machine
    }

    /// The next effect other than [`HandoverEffect::Continue`].
    fn poll(&mut self, now: u64) -> Option<HandoverEffect> {
        loop {
            match self.0.poll(&mut self.1, Millis(now)) {
                Some(HandoverEffect::Continue) => {}
                effect @ Some(HandoverEffect::Send(id, _)) => {
                    self.2 = id;
                    return effect;
                }
                effect => return effect,
            }
        }
    }

    fn ask(&mut self, request: &WriteRequest, now: u64) -> FilterVerdict {
        self.ask_as(HandoverSide::New, request, now)
    }

    fn ask_as(&mut self, side: HandoverSide, request: &WriteRequest, now: u64) -> FilterVerdict {
        self.0.on_live_request(ASK, side, request.clone());
        match self.poll(now) {
            Some(HandoverEffect::Answer(ASK, verdict)) => verdict,
            other => panic!("{other:?}"),
        }
    }

    /// The endpoint takes a request of the new source, whole.
    fn deliver(&mut self, request: &WriteRequest, now: u64) {
        assert!(matches!(self.ask(request, now), FilterVerdict::Unchanged));
        self.0.on_live_done(&mut self.1, ASK, DeliveryOutcome::Acknowledged);
    }
}

fn request(samples: &[(&str, i64)]) -> WriteRequest {
    let mut request = WriteRequestBuilder::new();
    for (name, timestamp_ms) in samples {
        let sample = Sample { value: 1.0, timestamp_ms: *timestamp_ms };
        request.push(&[("__name__", name)], &[sample]);
    }
    let body = snappy::encode(&request.finish()).expect("it is small");
    WriteRequest::new(body, 0, Protocol::V1)
}

#[test]
fn a_hand_over_is_over_when_each_shard_has_had_time_to_repeat_what_it_has_left() {
    let mut machine = Machine::open(request(&[("a", 1000)]));
    let new = request(&[("a", 2000)]);
    machine.deliver(&new, 100);
    // The new source has sent each series. Another shard may still come with old samples of one
    // that has ended, or that was forgotten.
    assert!(machine.poll(200).is_none());
    assert!(matches!(machine.ask(&request(&[("a", 500)]), 5000), FilterVerdict::Covered));
    assert!(machine.poll(5000 + ALL_HEARD.0 - 1).is_none());
    assert!(matches!(machine.poll(5000 + ALL_HEARD.0), Some(HandoverEffect::End(..))));
}

#[test]
fn after_a_hand_over_the_next_sample_is_one_interval_later_than_the_last_one_in_it() {
    let mut machine = Machine::open(request(&[("a", 10_000)]));
    let live = request(&[("a", 20_000)]);
    machine.deliver(&live, 0);
    assert!(matches!(machine.poll(60_000), Some(HandoverEffect::End(_))));
    let next = HandoverPlan { epoch: Epoch(4), from: PLAN.to, to: Some(SourceId(3)), ..PLAN };
    machine.0.on_plan(next, DeliveredBounds::NOTHING, 1, Millis(60_000));
    assert!(matches!(machine.poll(60_000), Some(HandoverEffect::Gather(..))));
    let kept = |ms| KeptRequest { arrived: Nanos(1), request: request(&[("a", ms)]) };
    let gathered = GatheredRequests {
        delivered: vec![kept(40_000)],
        held: vec![(SourceId(3), vec![kept(52_000)])],
        ..GatheredRequests::default()
    };
    machine.0.on_gathered(next.epoch, 0, gathered, DeliveredBounds::NOTHING);
    // Half an interval after the last delivered sample, another scrape round has begun.
    assert!(matches!(machine.poll(60_000), Some(HandoverEffect::Send(..))));
}

#[test]
fn a_request_that_was_let_out_in_part_and_has_to_come_again_keeps_the_hand_over_open() {
    let mut machine = Machine::open(request(&[("a", 1000), ("b", 1000)]));
    let half = request(&[("a", 900), ("b", 2000)]);
    assert!(matches!(machine.ask(&half, 9000), FilterVerdict::Changed(_)));
    machine.0.on_live_done(&mut machine.1, ASK, DeliveryOutcome::Acknowledged);
    assert!(matches!(machine.ask(&request(&[("a", 2000)]), 9100), FilterVerdict::Unchanged));
    machine.0.on_live_done(&mut machine.1, ASK, DeliveryOutcome::Doubtful);
    assert!(machine.poll(15_000).is_none(), "it comes again after this");
    assert!(machine.poll(15_000 + ALL_HEARD.0 - 1).is_none());
    assert!(matches!(machine.poll(15_000 + ALL_HEARD.0), Some(HandoverEffect::End(..))));
}

#[test]
fn when_the_window_has_passed_the_fallback_is_dropped_before_the_filter_goes() {
    let plan = HandoverPlan { fallback: Some(SourceId(1)), cause: Cause::Weight, ..PLAN };
    let mut machine = Machine::open_for(plan, request(&[("ended", 1000)]));
    assert!(matches!(machine.ask(&request(&[("a", 2000)]), 100), FilterVerdict::Unchanged));
    machine.0.on_live_done(&mut machine.1, ASK, DeliveryOutcome::Acknowledged);
    // A series begins in the last moments of the window, and the fallback is the first to send it.
    let late = WINDOW.0 - 1;
    let begins = |time: i64| request(&[("begins", time)]);
    assert!(matches!(
        machine.ask_as(HandoverSide::Old, &begins(110_000), late),
        FilterVerdict::Unchanged
    ));
    machine.0.on_live_done(&mut machine.1, ASK, DeliveryOutcome::Acknowledged);
    assert!(machine.poll(WINDOW.0).is_none(), "the new one may still repeat it");
    assert!(matches!(
        machine.ask_as(HandoverSide::Old, &begins(111_000), WINDOW.0),
        FilterVerdict::Covered
    ));
    let repeats = WINDOW.0 + 1000;
    assert!(matches!(machine.ask(&begins(109_900), repeats), FilterVerdict::Covered));
    assert!(matches!(
        machine.ask_as(HandoverSide::Old, &begins(112_000), repeats),
        FilterVerdict::Covered
    ));
    assert!(machine.poll(repeats + ALL_HEARD.0 - 1).is_none());
    assert!(matches!(machine.poll(repeats + ALL_HEARD.0), Some(HandoverEffect::End(..))));
}

#[test]
fn what_was_let_out_live_is_known_to_be_delivered_when_this_node_leads_again() {
    let mut machine = Machine::open(request(&[("a", 1000)]));
    assert!(matches!(machine.ask(&request(&[("a", 9000)]), 100), FilterVerdict::Unchanged));
    machine.0.on_live_done(&mut machine.1, ASK, DeliveryOutcome::Acknowledged);
    machine.0.on_lead_lost();
    let (old, later) = (request(&[("a", 5000)]), Epoch(9));
    let plan = HandoverPlan {
        epoch: later,
        from: None,
        to: Some(SourceId(1)),
        cause: Cause::Lead,
        ..PLAN
    };
    machine.0.on_plan(plan, DeliveredBounds::NOTHING, 1, Millis(200));
    assert!(matches!(machine.poll(200), Some(HandoverEffect::Gather(..))));
    let kept = KeptRequest { arrived: Nanos(0), request: old };
    let gathered =
        GatheredRequests { held: vec![(SourceId(1), vec![kept])], ..GatheredRequests::default() };
    machine.0.on_gathered(later, 0, gathered, DeliveredBounds::NOTHING);
    assert!(
        matches!(machine.poll(200), Some(HandoverEffect::Open(..))),
        "nothing of it is sent again"
    );
}

#[test]
fn who_was_overtaken_before_another_node_led_is_like_any_other_when_this_one_leads_again() {
    let mut machine = Machine::open(request(&[("a", 1000)]));
    machine.0.on_lead_lost();
    let later = Epoch(9);
    let (cause, fill) = (Cause::Lead, ReplayFrom::All);
    let plan =
        HandoverPlan { epoch: later, from: None, to: None, cause, replay_from: fill, ..PLAN };
    machine.0.on_plan(plan, DeliveredBounds::NOTHING, 1, Millis(200));
    assert!(matches!(machine.poll(200), Some(HandoverEffect::Gather(..))));
    let held = request(&[("a", 9000)]);
    let kept = KeptRequest { arrived: Nanos(0), request: held.clone() };
    let gathered =
        GatheredRequests { held: vec![(SourceId(1), vec![kept])], ..GatheredRequests::default() };
    machine.0.on_gathered(later, 0, gathered, DeliveredBounds::NOTHING);
    match machine.poll(200) {
        Some(HandoverEffect::Send(_, request)) => assert!(request.has_same_body(&held)),
        other => panic!("{other:?}"),
    }
}

#[test]
fn what_was_about_to_be_sent_on_is_not_known_to_be_delivered_when_this_node_leads_again() {
    let reader = BodyReader::new(SeriesHasher::new(1), 1 << 20);
    let mut machine = Machine(Handover::new(WINDOW), reader, ReplayId::default());
    let held: Vec<WriteRequest> = (1..4).map(|number| request(&[("a", 1000 * number)])).collect();
    let gathered = || {
        let kept =
            held.iter().map(|request| KeptRequest { arrived: Nanos(0), request: request.clone() });
        GatheredRequests {
            held: vec![(SourceId(2), kept.collect())],
            ..GatheredRequests::default()
        }
    };
    let begin = |machine: &mut Machine, epoch| {
        machine.0.on_plan(HandoverPlan { epoch, ..PLAN }, DeliveredBounds::NOTHING, 1, Millis(0));
        assert!(matches!(machine.poll(0), Some(HandoverEffect::Gather(..))));
        machine.0.on_gathered(epoch, 0, gathered(), DeliveredBounds::NOTHING);
        match machine.poll(0) {
            Some(HandoverEffect::Send(_, request)) => assert!(request.has_same_body(&held[0])),
            other => panic!("{other:?}"),
        }
    };
    begin(&mut machine, Epoch(2));
    machine.0.on_lead_lost();
    machine.0.on_sent(machine.2, DeliveryOutcome::Unsent, Millis(0));
    machine.0.on_lead_lost();
    begin(&mut machine, Epoch(3));
}

#[test]
fn what_was_left_when_the_lead_was_lost_goes_out_when_this_node_leads_again_and_nothing_else() {
    let reader = BodyReader::new(SeriesHasher::new(1), 1 << 20);
    let mut machine = Machine(Handover::new(WINDOW), reader, ReplayId::default());
    let held: Vec<WriteRequest> = (1..5).map(|number| request(&[("a", 20_000 * number)])).collect();
    let gathered = |from: usize| {
        let kept =
            |request: &WriteRequest| KeptRequest { arrived: Nanos(0), request: request.clone() };
        let held = vec![(SourceId(2), held[from..].iter().map(kept).collect())];
        GatheredRequests { held, ..GatheredRequests::default() }
    };
    let begin = |machine: &mut Machine, epoch, bounds| {
        machine.0.on_plan(HandoverPlan { epoch, cause: Cause::Lead, ..PLAN }, bounds, 1, Millis(0));
        assert!(matches!(machine.poll(0), Some(HandoverEffect::Gather(..))));
        machine.0.on_gathered(epoch, 0, gathered(0), bounds);
    };
    let sends = |machine: &mut Machine| match machine.poll(0) {
        Some(HandoverEffect::Send(_, request)) => {
            held.iter().position(|held| request.has_same_body(held))
        }
        _ => None,
    };
    begin(&mut machine, Epoch(2), DeliveredBounds::NOTHING);
    assert_eq!(sends(&mut machine), Some(0));
    machine.0.on_sent(machine.2, DeliveryOutcome::Acknowledged, Millis(0));
    assert_eq!(sends(&mut machine), Some(1));
    // The next one counts as delivered already.
    assert_eq!(sends(&mut machine), None);
    machine.0.on_lead_lost();
    machine.0.on_sent(machine.2, DeliveryOutcome::Acknowledged, Millis(0));
    machine.0.on_lead_lost();
    begin(&mut machine, Epoch(3), DeliveredBounds::NOTHING);
    assert_eq!(sends(&mut machine), Some(2));
    machine.0.on_lead_lost();
    machine.0.on_sent(machine.2, DeliveryOutcome::Unsent, Millis(0));
    machine.0.on_lead_lost();
    // Another node has led meanwhile, and has delivered that one.
    let held_floor = UnixMillis(70_000);
    begin(&mut machine, Epoch(4), DeliveredBounds { held_floor, ..DeliveredBounds::NOTHING });
    assert_eq!(sends(&mut machine), Some(3));
    machine.0.on_sent(machine.2, DeliveryOutcome::Acknowledged, Millis(0));
    assert!(matches!(machine.poll(0), Some(HandoverEffect::Open(..))));
}
