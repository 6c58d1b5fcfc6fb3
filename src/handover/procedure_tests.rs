//! Hand-overs as a sequence of events and effects.

use super::*;
use crate::base::limits::REPLAY_BACKOFF_FIRST;
use crate::election::delivered_bounds::DeliveredBounds;
use crate::election::group_view::Cause;
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::series::SeriesHasher;
use crate::wire::remote_write::snappy;
use crate::wire::remote_write::v1::{self, Sample, WriteRequestBuilder};

const A: SourceId = SourceId(1);
const B: SourceId = SourceId(2);
const C: SourceId = SourceId(3);
const WINDOW: Millis = Millis(120_000);
const NOW: Millis = Millis(1000);

fn plan(epoch: u64, from: SourceId, to: SourceId, keeper: Option<SourceId>) -> HandoverPlan {
    let (epoch, from, to) = (Epoch(epoch), Some(from), Some(to));
    HandoverPlan {
        epoch,
        from,
        to,
        fallback: keeper,
        cause: Cause::Silence,
        replay_from: ReplayFrom::Successor,
    }
}

fn request(samples: &[(&str, i64)]) -> WriteRequest {
    let mut request = WriteRequestBuilder::new();
    for (series, timestamp_ms) in samples {
        let sample = Sample { value: 1.0, timestamp_ms: *timestamp_ms };
        request.push(&[("__name__", series)], &[sample]);
    }
    let body = snappy::encode(&request.finish()).expect("a small message");
    WriteRequest::new(body, 0, Protocol::V1)
}

fn kept(arrived: u64, samples: &[(&str, i64)]) -> KeptRequest {
    KeptRequest { arrived: Nanos(arrived), request: request(samples) }
}

/// The samples of a request, as `a10 b20`.
fn read(request: &WriteRequest) -> String {
    let Ok(body) = snappy::decode(request.body(), 1 << 20) else { return "torn".into() };
    let mut all = Vec::new();
    v1::walk(&body, &mut |series| {
        let name = series.labels().map(|(_, value)| String::from_utf8_lossy(value)).next();
        let name = name.expect("each has a name");
        all.extend(series.samples().map(|sample| format!("{name}{}", sample.timestamp_ms)));
    })
    .expect("ours");
    all.join(" ")
}

/// A hand-over with its reader.
struct Machine {
    handover: Handover,
    reader: BodyReader,
    last_sent: ReplayId,
}

impl Machine {
    fn new() -> Machine {
        let reader = BodyReader::new(SeriesHasher::new(1), 1 << 20);
        Machine { handover: Handover::new(WINDOW), reader, last_sent: ReplayId::default() }
    }

    /// Begins a hand-over for which one core gives `gathered`.
    fn begin(&mut self, plan: HandoverPlan, gathered: GatheredRequests) {
        self.handover.on_plan(plan, DeliveredBounds::NOTHING, 1, NOW);
        assert!(matches!(self.next(NOW), Some(HandoverEffect::Gather(..))));
        self.handover.on_gathered(plan.epoch, 0, gathered, DeliveredBounds::NOTHING);
    }

    fn next(&mut self, now: Millis) -> Option<HandoverEffect> {
        loop {
            match self.handover.poll(&mut self.reader, now) {
                Some(HandoverEffect::Continue) => {}
                effect @ Some(HandoverEffect::Send(id, _)) => {
                    self.last_sent = id;
                    return effect;
                }
                effect => return effect,
            }
        }
    }

    fn sends(&mut self, now: Millis) -> String {
        match self.next(now) {
            Some(HandoverEffect::Send(_, request)) => read(&request),
            other => panic!("{other:?}"),
        }
    }

    fn ask(&mut self, number: u64, side: HandoverSide, samples: &[(&str, i64)]) {
        self.handover.on_live_request(LiveRequestId { core: 0, number }, side, request(samples));
    }

    fn tells(&mut self, now: Millis) -> Option<(u64, String)> {
        match self.next(now) {
            Some(HandoverEffect::Answer(id, verdict)) => Some(match verdict {
                FilterVerdict::Covered => (id.number, "covered".into()),
                FilterVerdict::Unchanged => (id.number, "as it is".into()),
                FilterVerdict::Changed(request) => (id.number, read(&request)),
                FilterVerdict::NotOpen => (id.number, "overtaken".into()),
            }),
            None => None,
            other => panic!("{other:?}"),
        }
    }

    fn done(&mut self, number: u64, outcome: DeliveryOutcome) {
        self.handover.on_live_done(&mut self.reader, LiveRequestId { core: 0, number }, outcome);
    }
}

fn answered(number: u64, what: &str) -> Option<(u64, String)> {
    Some((number, what.to_owned()))
}

#[test]
fn what_was_held_and_is_new_is_sent_on_in_the_order_in_which_it_came() {
    let mut machine = Machine::new();
    let held = vec![kept(3, &[("a", 12)]), kept(1, &[("a", 9), ("b", 9)]), kept(2, &[("a", 11)])];
    let delivered = vec![kept(1, &[("a", 10)]), kept(0, &[("b", 8)])];
    machine.begin(
        plan(2, A, B, None),
        GatheredRequests { delivered, held: vec![(B, held)], doubts: vec![] },
    );
    for expected in ["b9", "a11", "a12"] {
        assert_eq!(machine.sends(NOW), expected);
        assert!(machine.next(NOW).is_none(), "one after the other");
        machine.handover.on_sent(machine.last_sent, DeliveryOutcome::Acknowledged, NOW);
    }
    let Some(HandoverEffect::Open(_, cost)) = machine.next(NOW) else { panic!("all is sent on") };
    assert_eq!((cost.bodies, cost.replayed, cost.skipped, cost.lost), (3, 3, 1, 0));
    assert_eq!(cost.bridged, Millis(2));
}

#[test]
fn what_is_in_doubt_goes_first_and_again_until_it_is_certain() {
    let mut machine = Machine::new();
    let (doubts, held) =
        (vec![kept(9, &[("a", 10)])], vec![(B, vec![kept(1, &[("a", 10), ("b", 9)])])]);
    machine.begin(
        plan(2, A, B, None),
        GatheredRequests { doubts, held, ..GatheredRequests::default() },
    );
    assert_eq!(machine.sends(NOW), "a10");
    machine.handover.on_sent(machine.last_sent, DeliveryOutcome::Doubtful, NOW);
    assert!(machine.next(NOW).is_none());
    let later = NOW.after(REPLAY_BACKOFF_FIRST);
    assert_eq!(machine.sends(later), "a10");
    machine.handover.on_sent(machine.last_sent, DeliveryOutcome::Acknowledged, later);
    assert_eq!(machine.sends(later), "b9");
}

#[test]
fn a_body_that_cannot_be_read_is_sent_as_it_is_and_counted() {
    let mut machine = Machine::new();
    let torn = WriteRequest::new(b"torn".to_vec(), 0, Protocol::V1);
    let held = vec![(B, vec![KeptRequest { arrived: Nanos(1), request: torn }])];
    machine.begin(plan(2, A, B, None), GatheredRequests { held, ..GatheredRequests::default() });
    assert_eq!(machine.sends(NOW), "torn");
    machine.handover.on_sent(machine.last_sent, DeliveryOutcome::Rejected, NOW);
    let Some(HandoverEffect::Open(_, cost)) = machine.next(NOW) else { panic!("all is sent on") };
    assert_eq!((cost.unreadable, cost.lost), (1, 0));
}

#[test]
fn the_new_sources_requests_go_side_by_side_and_one_of_the_fallback_alone() {
    let mut machine = Machine::new();
    let delivered = vec![kept(1, &[("a", 10), ("b", 10)])];
    machine.begin(
        plan(2, A, B, Some(A)),
        GatheredRequests { delivered, ..GatheredRequests::default() },
    );
    assert!(matches!(machine.next(NOW), Some(HandoverEffect::Open(..))));
    machine.ask(1, HandoverSide::New, &[("a", 11)]);
    machine.ask(2, HandoverSide::New, &[("a", 9)]);
    machine.ask(3, HandoverSide::Old, &[("a", 12), ("b", 11)]);
    machine.ask(4, HandoverSide::New, &[("b", 12)]);
    assert_eq!(machine.tells(NOW), answered(1, "as it is"));
    assert_eq!(machine.tells(NOW), answered(2, "covered"));
    assert_eq!(machine.tells(NOW), None, "the fallback waits for what is out");
    machine.done(1, DeliveryOutcome::Acknowledged);
    assert_eq!(machine.tells(NOW), answered(3, "b11"));
    assert_eq!(machine.tells(NOW), None, "and the new one for the fallback");
    machine.done(3, DeliveryOutcome::Acknowledged);
    assert_eq!(machine.tells(NOW), answered(4, "as it is"));
    assert!(machine.next(NOW).is_none(), "it is still out");
    machine.done(4, DeliveryOutcome::Acknowledged);
    assert!(machine.next(NOW).is_none(), "a shard may still have something old");
    assert!(matches!(machine.next(NOW.after(ALL_HEARD)), Some(HandoverEffect::End(..))));
}

#[test]
fn a_request_of_the_fallback_that_may_be_stored_is_made_certain_before_anything_else() {
    let mut machine = Machine::new();
    let delivered = vec![kept(1, &[("a", 10)])];
    machine.begin(
        plan(2, A, B, Some(A)),
        GatheredRequests { delivered, ..GatheredRequests::default() },
    );
    assert!(matches!(machine.next(NOW), Some(HandoverEffect::Open(..))));
    machine.ask(1, HandoverSide::Old, &[("a", 11)]);
    assert_eq!(machine.tells(NOW), answered(1, "as it is"));
    machine.ask(2, HandoverSide::New, &[("a", 12)]);
    machine.done(1, DeliveryOutcome::Doubtful);
    assert_eq!(machine.sends(NOW), "a11");
    assert!(machine.next(NOW).is_none());
    machine.handover.on_sent(machine.last_sent, DeliveryOutcome::Acknowledged, NOW);
    assert_eq!(machine.tells(NOW), answered(2, "as it is"));
}

#[test]
fn a_change_in_the_middle_begins_anew_and_sends_nothing_twice() {
    let mut machine = Machine::new();
    let of_b = || (B, vec![kept(1, &[("a", 11)]), kept(2, &[("a", 12)])]);
    let gathered = |held| GatheredRequests { held, ..GatheredRequests::default() };
    machine.begin(plan(2, A, B, None), gathered(vec![of_b()]));
    assert_eq!(machine.sends(NOW), "a11");
    machine.handover.on_plan(plan(3, B, C, None), DeliveredBounds::NOTHING, 1, NOW);
    machine.ask(1, HandoverSide::New, &[("a", 13)]);
    assert_eq!(machine.tells(NOW), answered(1, "overtaken"));
    let Some(HandoverEffect::Gather(_, HeldWanted::Of(wanted))) = machine.next(NOW) else {
        panic!("anew")
    };
    assert_eq!(wanted, [B, C], "what B held has not been sent yet");
    machine.handover.on_gathered(Epoch(2), 0, gathered(vec![of_b()]), DeliveredBounds::NOTHING);
    assert!(machine.next(NOW).is_none(), "that was for the one before");
    let of_c = (C, vec![kept(1, &[("a", 12)]), kept(5, &[("a", 14)])]);
    machine.handover.on_gathered(
        Epoch(3),
        0,
        gathered(vec![of_c, of_b()]),
        DeliveredBounds::NOTHING,
    );
    assert!(machine.next(NOW).is_none(), "one is still out");
    machine.handover.on_sent(machine.last_sent, DeliveryOutcome::Acknowledged, NOW);
    for expected in ["a12", "a14"] {
        assert_eq!(machine.sends(NOW), expected);
        machine.handover.on_sent(machine.last_sent, DeliveryOutcome::Acknowledged, NOW);
    }
    assert!(matches!(machine.next(NOW), Some(HandoverEffect::Open(..))));
}

#[test]
fn what_was_delivered_before_something_was_let_go_of_does_not_count_wherever_it_comes_from() {
    // A series was delivered at 10, on a core that still keeps it, then at 20, on one that has
    // released it. The cores say so with their kept requests, after the hand-over has begun.
    let bounds = DeliveredBounds {
        unlisted_floor: UnixMillis(25),
        dropped_until: Nanos(5),
        ..DeliveredBounds::NOTHING
    };
    for is_folded in [false, true] {
        let mut machine = Machine::new();
        machine.handover.on_plan(plan(2, A, B, None), DeliveredBounds::NOTHING, 1, NOW);
        assert!(matches!(machine.next(NOW), Some(HandoverEffect::Gather(..))));
        let of_a = vec![kept(4, &[("a", 10)])];
        let (folded, delivered) = if is_folded { (of_a, vec![]) } else { (vec![], of_a) };
        let held = vec![(B, vec![kept(8, &[("a", 15)]), kept(9, &[("a", 26)])])];
        let gathered = GatheredRequests { delivered, held, ..GatheredRequests::default() };
        machine.handover.on_gathered(Epoch(2), 0, gathered, bounds);
        machine.handover.on_folded(folded);
        assert_eq!(machine.sends(NOW), "a26", "{is_folded}");
    }
}

#[test]
fn requests_that_were_released_before_they_could_be_folded_take_no_memory() {
    let mut machine = Machine::new();
    let [old, new] = [kept(1, &[("a", 10)]), kept(2, &[("a", 20)])];
    let (mark, bytes) = (new.arrived, new.request.bytes_allocated());
    machine.handover.on_folded(vec![old, new]);
    machine.handover.drop_unfolded(mark);
    assert_eq!(machine.handover.bytes(), bytes);
}

#[test]
fn what_is_in_doubt_is_sent_by_a_later_hand_over_if_the_one_that_had_it_is_overtaken() {
    let mut machine = Machine::new();
    machine.begin(plan(2, A, B, None), GatheredRequests::default());
    assert!(matches!(machine.next(NOW), Some(HandoverEffect::Open(..))));
    machine.ask(1, HandoverSide::New, &[("a", 10)]);
    assert_eq!(machine.tells(NOW), answered(1, "as it is"));
    machine.done(1, DeliveryOutcome::Doubtful);
    // Another doubt comes before it, and then another promotion.
    let doubts = vec![kept(0, &[("b", 9)])];
    machine.begin(
        plan(3, B, A, None),
        GatheredRequests { doubts: doubts.clone(), ..GatheredRequests::default() },
    );
    assert_eq!(machine.sends(NOW), "b9");
    machine.handover.on_sent(machine.last_sent, DeliveryOutcome::Acknowledged, NOW);
    machine.begin(plan(4, A, C, None), GatheredRequests { doubts, ..GatheredRequests::default() });
    assert_eq!(machine.sends(NOW), "a10");
    machine.handover.on_sent(machine.last_sent, DeliveryOutcome::Acknowledged, NOW);
    assert!(matches!(machine.next(NOW), Some(HandoverEffect::Open(..))));
}

#[test]
fn it_is_over_when_the_new_source_is_done_with_what_is_old_though_a_series_has_ended() {
    let delivered = || vec![kept(1, &[("a", 10), ("ended", 10)])];
    for (keeper, silent_after) in [(None, Millis(0)), (Some(A), WINDOW)] {
        let mut machine = Machine::new();
        machine.begin(
            plan(2, A, B, keeper),
            GatheredRequests { delivered: delivered(), ..GatheredRequests::default() },
        );
        assert!(matches!(machine.next(NOW), Some(HandoverEffect::Open(..))));
        let begin = NOW.after(ALL_HEARD);
        assert!(machine.next(begin).is_none(), "it has not sent anything");
        machine.ask(1, HandoverSide::New, &[("a", 9)]);
        assert_eq!(machine.tells(begin), answered(1, "covered"));
        let silent = begin.after(silent_after);
        assert!(machine.next(silent).is_none(), "the fallback is dropped first");
        assert!(machine.next(Millis(silent.0 + ALL_HEARD.0 - 1)).is_none());
        assert!(matches!(machine.next(silent.after(ALL_HEARD)), Some(HandoverEffect::End(..))));
    }
}

#[test]
fn the_fallback_is_silenced_for_a_series_that_the_endpoint_may_have_of_the_new_source() {
    // One series is new: nothing of it had been delivered when the hand-over began.
    let mut machine = Machine::new();
    let delivered = vec![kept(1, &[("a", 10)])];
    machine.begin(
        plan(2, A, B, Some(A)),
        GatheredRequests { delivered, ..GatheredRequests::default() },
    );
    assert!(matches!(machine.next(NOW), Some(HandoverEffect::Open(..))));
    machine.ask(1, HandoverSide::New, &[("a", 12), ("new", 12)]);
    assert_eq!(machine.tells(NOW), answered(1, "as it is"));
    machine.done(1, DeliveryOutcome::Doubtful);
    machine.ask(2, HandoverSide::Old, &[("a", 11), ("new", 11), ("other", 11)]);
    assert_eq!(machine.tells(NOW), answered(2, "other11"));
    machine.done(2, DeliveryOutcome::Acknowledged);
    machine.ask(3, HandoverSide::New, &[("a", 12), ("new", 12)]);
    assert_eq!(machine.tells(NOW), answered(3, "as it is"), "it tries again");
}

/// Two scrapes of series that begin with `name`; the first request arrives at `from`.
fn scrapes(name: &str, from: u64) -> Vec<KeptRequest> {
    let of = |round: u64| {
        let timestamp_ms = (1000 * (from + round)) as i64;
        let series = [format!("{name}1"), format!("{name}2")];
        kept(from + round, &series.each_ref().map(|series| (series.as_str(), timestamp_ms)))
    };
    [0, 1].map(of).into()
}

/// Sends on everything that was held, and tells whether the two sources have a common series.
fn finish(machine: &mut Machine) -> Option<bool> {
    loop {
        match machine.next(NOW) {
            Some(HandoverEffect::Send(..)) => {
                machine.handover.on_sent(machine.last_sent, DeliveryOutcome::Acknowledged, NOW);
            }
            Some(HandoverEffect::Open(_, cost)) => return cost.has_common_series,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn sources_without_a_common_series_are_told_from_replicas() {
    let gathered = |delivered, held| GatheredRequests { delivered, held, doubts: vec![] };
    for (of_a, of_b, expected) in [
        (scrapes("x", 1), scrapes("x", 2), Some(true)),
        (scrapes("x", 1), scrapes("y", 2), Some(false)),
        (scrapes("x", 1), vec![], None),
        // In less than a scrape interval two replicas may have pushed different targets.
        (scrapes("x", 1)[..1].to_vec(), scrapes("y", 2), None),
    ] {
        let mut machine = Machine::new();
        machine.begin(plan(2, A, B, None), gathered(of_a, vec![(B, of_b)]));
        assert_eq!(finish(&mut machine), expected);
    }
}

#[test]
fn a_source_that_follows_the_one_before_it_has_nothing_in_common_with_its_own_series() {
    let mut machine = Machine::new();
    let gathered = |delivered, held| GatheredRequests { delivered, held, doubts: vec![] };
    let of_a = scrapes("x", 1);
    let held = vec![(B, scrapes("y", 2))];
    machine.begin(plan(2, A, B, None), gathered(of_a.clone(), held));
    assert_eq!(finish(&mut machine), Some(false));
    // The first source's deliveries are gathered again, and are not the second one's.
    let delivered = [of_a, scrapes("y", 11)].concat();
    machine.begin(plan(3, B, A, None), gathered(delivered.clone(), vec![(A, scrapes("x", 12))]));
    assert_eq!(finish(&mut machine), Some(false));
    let delivered = [delivered, scrapes("x", 21)].concat();
    machine.begin(plan(4, A, C, None), gathered(delivered, vec![(C, scrapes("x", 22))]));
    assert_eq!(finish(&mut machine), Some(true));
}

#[test]
fn a_hand_over_tells_what_it_waits_for_and_when_it_is_overdue() {
    let mut machine = Machine::new();
    assert_eq!(machine.handover.progress(NOW), None);
    machine.handover.on_plan(plan(2, A, B, None), DeliveredBounds::NOTHING, 1, NOW);
    assert!(matches!(machine.next(NOW), Some(HandoverEffect::Gather(..))));
    let at = |machine: &Machine, now| {
        let progress = machine.handover.progress(now).expect("it is under way");
        assert_eq!(progress.began, NOW);
        (progress.waits_for, progress.due)
    };
    let closed = NOW.after(PARK_MAX);
    assert_eq!(at(&machine, NOW), (HandoverWait::Answer, closed));
    let held = vec![(B, vec![kept(2, &[("a", 11)])])];
    let gathered = GatheredRequests { held, ..GatheredRequests::default() };
    machine.handover.on_gathered(Epoch(2), 0, gathered, DeliveredBounds::NOTHING);
    assert_eq!(machine.sends(NOW), "a11");
    assert_eq!(at(&machine, NOW), (HandoverWait::Replay, closed));
    machine.handover.on_sent(machine.last_sent, DeliveryOutcome::Doubtful, NOW);
    assert_eq!(at(&machine, NOW), (HandoverWait::Endpoint, closed));
    let later = NOW.after(REPLAY_BACKOFF_FIRST);
    assert_eq!(machine.sends(later), "a11");
    machine.handover.on_sent(machine.last_sent, DeliveryOutcome::Acknowledged, later);
    assert!(matches!(machine.next(later), Some(HandoverEffect::Open(..))));
    let open = closed.after(WINDOW.times(2)).after(ALL_HEARD);
    assert_eq!(at(&machine, later), (HandoverWait::OldSamples, open));
    let quiet = later.after(ALL_HEARD);
    assert_eq!(at(&machine, quiet), (HandoverWait::LiveRequests, open));
}

#[test]
fn a_clock_that_was_ahead_hides_nothing_of_the_source_after_the_next_either() {
    let mut machine = Machine::new();
    let of_a = || kept(1, &[("a", 160_000)]);
    let offsets = || BTreeMap::from([(A, Some(60_000)), (B, Some(0)), (C, Some(0))]);
    let mut hand_over = |plan: HandoverPlan, delivered, held| {
        machine.handover.on_plan(plan, DeliveredBounds::NOTHING, 1, NOW);
        machine.handover.on_clocks(offsets());
        assert!(matches!(machine.next(NOW), Some(HandoverEffect::Gather(..))));
        let held = vec![(plan.to.expect("a source"), vec![held])];
        let gathered = GatheredRequests { delivered, held, doubts: vec![] };
        machine.handover.on_gathered(plan.epoch, 0, gathered, DeliveredBounds::NOTHING);
        let sent = machine.sends(NOW);
        machine.handover.on_sent(machine.last_sent, DeliveryOutcome::Acknowledged, NOW);
        assert!(matches!(machine.next(NOW), Some(HandoverEffect::Open(..))));
        assert!(matches!(machine.next(NOW.after(WINDOW)), Some(HandoverEffect::End(..))));
        sent
    };
    let held = kept(2, &[("a", 94_000), ("a", 101_000)]);
    assert_eq!(hand_over(plan(2, A, B, None), vec![of_a()], held), "a101000");
    // The core still keeps what the first source has delivered.
    let delivered = vec![of_a(), kept(3, &[("a", 102_000)])];
    let held = kept(4, &[("a", 101_500), ("a", 110_000)]);
    assert_eq!(hand_over(plan(3, B, C, None), delivered, held), "a110000");
}

#[test]
fn a_request_that_is_under_way_at_the_next_change_counts_by_its_own_clock_too() {
    let mut machine = Machine::new();
    machine.begin(plan(2, B, A, None), GatheredRequests::default());
    assert!(matches!(machine.next(NOW), Some(HandoverEffect::Open(..))));
    machine.ask(1, HandoverSide::New, &[("a", 160_000)]);
    assert_eq!(machine.tells(NOW), Some((1, "as it is".into())));
    machine.handover.on_plan(plan(3, A, B, None), DeliveredBounds::NOTHING, 1, NOW);
    machine.handover.on_clocks(BTreeMap::from([(A, Some(60_000)), (B, Some(0))]));
    assert!(matches!(machine.next(NOW), Some(HandoverEffect::Gather(..))));
    machine.done(1, DeliveryOutcome::Acknowledged);
    let held = vec![(B, vec![kept(2, &[("a", 94_000), ("a", 101_000)])])];
    let gathered = GatheredRequests { held, ..GatheredRequests::default() };
    machine.handover.on_gathered(Epoch(3), 0, gathered, DeliveredBounds::NOTHING);
    assert_eq!(machine.sends(NOW), "a101000");
}
