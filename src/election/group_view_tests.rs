use super::*;

const OTHER: Payload = Payload::Other;
const WRITE: Payload = Payload::RemoteWrite;

fn heard(source: u64, weight: u64) -> HeardSource {
    let address = SocketAddr::from(([127, 0, 0, 1], 40_000 + source as u16));
    HeardSource { source: SourceId(source), weight: Weight(weight), address, payload: OTHER }
}

fn writes(source: u64, weight: u64) -> HeardSource {
    HeardSource { payload: WRITE, ..heard(source, weight) }
}

fn successor(heard: HeardSource) -> Successor {
    Successor { heard, replay_from: ReplayFrom::Successor, fallback: None }
}

/// A promoted source that sends remote write.
fn writing(source: u64, weight: u64) -> GroupView {
    GroupView::EMPTY.step(Event::Heard(writes(source, weight)), Millis(0)).expect("it was empty")
}

fn after(view: GroupView, event: Event) -> GroupView {
    view.step(event, Millis(0)).expect("a change")
}

fn promoted(source: u64, weight: u64) -> GroupView {
    let event = Event::Heard(heard(source, weight));
    GroupView::EMPTY.step(event, Millis(0)).expect("no source was promoted")
}

fn looked(at: u64, next: Option<HeardSource>) -> Event {
    Event::SilenceChecked {
        at: SourceId(at),
        lost_after: Millis(5000),
        successor: next.map(successor),
    }
}

#[test]
fn the_first_source_heard_is_promoted_whatever_its_weight() {
    assert_eq!(promoted(1, 0).promoted, Some(heard(1, 0)));
}

#[test]
fn a_heavier_source_is_promoted_and_an_equal_one_is_not() {
    let view = promoted(1, 10);
    assert_eq!(view.step(Event::Heard(heard(2, 10)), Millis(0)), None);
    assert_eq!(view.step(Event::Heard(heard(2, 9)), Millis(0)), None);
    let next = view.step(Event::Heard(heard(2, 11)), Millis(0)).expect("it is heavier");
    assert_eq!(next.promoted, Some(heard(2, 11)));
}

#[test]
fn each_change_has_a_higher_epoch_and_hearing_the_promoted_is_no_change() {
    let view = promoted(1, 10);
    assert!(view.epoch > GroupView::EMPTY.epoch);
    assert_eq!(view.step(Event::Heard(heard(1, 10)), Millis(0)), None);
}

#[test]
fn the_promoted_source_stays_promoted_when_its_weight_changes() {
    let view = promoted(1, 10).step(Event::Heard(heard(1, 3)), Millis(0));
    let view = view.expect("the weight is part of the view");
    assert_eq!(view.promoted, Some(heard(1, 3)));
    assert_eq!(view.judge(SourceId(2), Weight(5), OTHER), RouteDecision::Elect);
}

#[test]
fn a_silent_source_is_replaced_by_its_successor() {
    let view = promoted(1, 10);
    assert_eq!(view.step(looked(1, Some(heard(2, 0))), Millis(4999)), None);
    let next = view.step(looked(1, Some(heard(2, 0))), Millis(5000)).expect("it is silent");
    assert_eq!(next.promoted, Some(heard(2, 0)));
    let empty = view.step(looked(1, None), Millis(5000)).expect("it is silent");
    assert_eq!(empty.promoted, None);
}

#[test]
fn a_check_of_a_source_that_was_replaced_meanwhile_changes_nothing() {
    assert_eq!(promoted(2, 10).step(looked(1, None), Millis(60_000)), None);
}

#[test]
fn a_request_is_judged_without_effect() {
    let view = promoted(1, 10);
    assert_eq!(view.judge(SourceId(1), Weight(10), OTHER), RouteDecision::Forward);
    assert_eq!(view.judge(SourceId(2), Weight(10), OTHER), RouteDecision::AnswerOnly);
    assert_eq!(view.judge(SourceId(2), Weight(11), OTHER), RouteDecision::Elect);
    assert_eq!(GroupView::EMPTY.judge(SourceId(2), Weight(0), OTHER), RouteDecision::Elect);
    let view = after(view, Event::Heard(writes(1, 10)));
    assert_eq!(view.stage, HandoverStage::Steady);
    assert_eq!(view.judge(SourceId(1), Weight(10), WRITE), RouteDecision::Forward);
    assert_eq!(view.judge(SourceId(1), Weight(10), OTHER), RouteDecision::Forward);
    assert_eq!(view.judge(SourceId(2), Weight(10), WRITE), RouteDecision::Hold);
}

#[test]
fn what_is_no_remote_write_is_switched_without_a_hand_over() {
    let view = after(promoted(1, 10), Event::Heard(heard(2, 11)));
    assert_eq!(view.stage, HandoverStage::Steady);
    let lost = view.step(looked(2, Some(heard(1, 10))), Millis(5000)).expect("it is silent");
    assert_eq!((lost.promoted, lost.stage), (Some(heard(1, 10)), HandoverStage::Steady));
}

#[test]
fn a_hand_over_is_closed_then_open_then_over() {
    let lost = writing(1, 10).step(looked(1, Some(writes(2, 0))), Millis(5000));
    let closed = lost.expect("it is silent");
    let plan = closed.plan().expect("something is handed over");
    assert_eq!((plan.from, plan.to), (Some(SourceId(1)), Some(SourceId(2))));
    assert_eq!(closed.judge(SourceId(2), Weight(0), WRITE), RouteDecision::Park);
    assert_eq!(closed.judge(SourceId(2), Weight(0), OTHER), RouteDecision::Forward);
    assert_eq!(closed.judge(SourceId(1), Weight(10), WRITE), RouteDecision::Park);
    assert_eq!(closed.judge(SourceId(3), Weight(10), WRITE), RouteDecision::Hold);
    assert_eq!(closed.step(Event::HandoverOpened(Epoch(plan.epoch.0 + 1)), Millis(0)), None);
    let open = after(closed, Event::HandoverOpened(plan.epoch));
    assert_eq!(open.judge(SourceId(2), Weight(0), WRITE), RouteDecision::Filter(HandoverSide::New));
    let steady = after(open, Event::HandoverEnded(plan.epoch));
    assert_eq!(steady.judge(SourceId(2), Weight(0), WRITE), RouteDecision::Forward);
    assert!(steady.epoch > open.epoch && open.epoch > closed.epoch);
}

#[test]
fn a_pinned_source_yields_to_no_weight_and_the_pin_ends_with_its_promotion() {
    let view = writing(1, 50);
    let ordered = |pin| Event::OperatorChose { at: SourceId(1), by: writes(2, 10), pin };
    assert_eq!(
        view.step(
            Event::OperatorChose { at: SourceId(3), by: writes(2, 10), pin: PinState::Unpinned },
            Millis(0)
        ),
        None
    );
    let closed = after(view, ordered(PinState::Pinned));
    assert_eq!(
        closed.plan().map(|plan| (plan.cause, plan.fallback)),
        Some((Cause::Order, Some(SourceId(1))))
    );
    let open = after(closed, Event::HandoverOpened(closed.epoch));
    let pinned = after(open, Event::HandoverEnded(closed.epoch));
    assert_eq!((pinned.promoted, pinned.pin), (Some(writes(2, 10)), PinState::Pinned));
    let claimed = Event::Outweighed { at: SourceId(2), by: writes(1, 50) };
    assert_eq!(pinned.step(claimed, Millis(0)), None);
    // The weight of a pinned source may change.
    assert_eq!(pinned.judge(SourceId(1), Weight(50), Payload::Other), RouteDecision::AnswerOnly);
    assert_eq!(after(pinned, Event::Heard(writes(2, 5))).pin, PinState::Pinned);
    let to = Successor { heard: writes(1, 50), replay_from: ReplayFrom::Successor, fallback: None };
    let looked =
        Event::SilenceChecked { at: SourceId(2), lost_after: Millis(0), successor: Some(to) };
    assert_eq!(after(pinned, looked).pin, PinState::Unpinned);
    let lost = after(pinned, Event::LeadLost(NodeRole::LeaderUnknown));
    let again = |prior| after(lost, Event::LeadTaken(prior)).pin;
    assert_eq!(again(PriorLead::Own(lost.epoch, pinned.promoted)), PinState::Pinned);
    assert_eq!(again(PriorLead::Own(lost.epoch, None)), PinState::Unpinned);
    assert_eq!(again(PriorLead::Known(lost.epoch, pinned.promoted)), PinState::Unpinned);
    assert_eq!(after(lost, Event::LeadLost(NodeRole::Mirror)).pin, PinState::Unpinned);
    let gripped = |pin| Event::PinChanged { at: SourceId(2), pin };
    assert_eq!(pinned.step(gripped(PinState::Pinned), Millis(0)), None);
    let loose = after(pinned, gripped(PinState::Unpinned));
    assert_eq!((loose.promoted, loose.stage), (pinned.promoted, HandoverStage::Steady));
    assert!(loose.step(claimed, Millis(0)).is_some());
}

#[test]
fn a_heavier_writer_is_held_until_it_is_promoted_and_the_old_one_is_its_fallback() {
    let view = writing(1, 10);
    assert_eq!(view.judge(SourceId(2), Weight(50), WRITE), RouteDecision::Hold);
    assert_eq!(view.step(Event::Heard(writes(2, 50)), Millis(0)), None);
    let claimed = |weight| Event::Outweighed { at: SourceId(1), by: writes(2, weight) };
    assert_eq!(view.step(claimed(10), Millis(0)), None);
    let closed = after(view, claimed(50));
    assert_eq!(closed.judge(SourceId(1), Weight(10), WRITE), RouteDecision::Park);
    let open = after(closed, Event::HandoverOpened(closed.epoch));
    assert_eq!(
        open.judge(SourceId(1), Weight(10), WRITE),
        RouteDecision::Filter(HandoverSide::Old)
    );
    assert_eq!(open.judge(SourceId(3), Weight(10), WRITE), RouteDecision::Hold);
}

#[test]
fn a_source_that_may_have_a_hole_waits_and_is_replaced_by_one_that_was_there_meanwhile() {
    let suspect = after(writing(1, 10), Event::HoleSuspected(SourceId(1)));
    assert_eq!(suspect.judge(SourceId(2), Weight(0), WRITE), RouteDecision::Hold);
    assert_eq!(suspect.judge(SourceId(1), Weight(10), WRITE), RouteDecision::Park);
    assert_eq!(suspect.step(Event::HoleSuspected(SourceId(1)), Millis(0)), None);
    let cleared = after(suspect, Event::SuspicionCleared(SourceId(1)));
    assert_eq!(cleared.judge(SourceId(1), Weight(10), WRITE), RouteDecision::Forward);
    let returned = Event::HoleConfirmed { at: SourceId(1), to: successor(writes(2, 0)) };
    assert_eq!(cleared.step(returned, Millis(0)), None);
    let passed = after(suspect, returned);
    assert_eq!(passed.promoted, Some(writes(2, 0)));
    let plan = passed.plan().expect("a hand-over");
    assert_eq!((plan.from, plan.fallback), (Some(SourceId(1)), None));
    assert_eq!(passed.judge(SourceId(1), Weight(10), WRITE), RouteDecision::Park);
    let open = after(passed, Event::HandoverOpened(plan.epoch));
    assert_eq!(open.judge(SourceId(1), Weight(10), WRITE), RouteDecision::Hold);
}

#[test]
fn a_suspicion_does_not_end_an_open_hand_over_and_one_that_ends_meanwhile_is_over() {
    let lost = writing(1, 10).step(looked(1, Some(writes(2, 0))), Millis(5000));
    let closed = lost.expect("it is silent");
    let open = after(closed, Event::HandoverOpened(closed.epoch));
    let suspect = after(open, Event::HoleSuspected(SourceId(2)));
    assert_eq!(after(suspect, Event::SuspicionCleared(SourceId(2))).stage, open.stage);
    let settled = after(suspect, Event::HandoverEnded(closed.epoch));
    assert_eq!(after(settled, Event::SuspicionCleared(SourceId(2))).stage, HandoverStage::Steady);
}

#[test]
fn a_suspicion_while_the_hand_over_is_closed_outlasts_its_opening() {
    let lost = writing(1, 10).step(looked(1, Some(writes(2, 0))), Millis(5000));
    let closed = lost.expect("it is silent");
    let suspect = after(closed, Event::HoleSuspected(SourceId(2)));
    assert_eq!(suspect.plan(), closed.plan());
    assert_eq!(after(suspect, Event::SuspicionCleared(SourceId(2))).stage, closed.stage);
    let open = after(suspect, Event::HandoverOpened(closed.epoch));
    assert_eq!(open.judge(SourceId(2), Weight(0), WRITE), RouteDecision::Park);
    let cleared = after(open, Event::SuspicionCleared(SourceId(2)));
    assert_eq!(
        cleared.judge(SourceId(2), Weight(0), WRITE),
        RouteDecision::Filter(HandoverSide::New)
    );
}

#[test]
fn a_closed_hand_over_is_to_be_done_although_its_new_source_came_under_suspicion_at_once() {
    // Without this a coordinator that had not looked before would never have heard of it.
    let successor = Some(writes(1, 10));
    let led = after(GroupView::LEADERLESS, Event::LeadTaken(PriorLead::Known(Epoch(7), successor)));
    let plan = led.closed_plan().expect("what is held here is to be sent on");
    let suspect = after(led, Event::HoleSuspected(SourceId(1)));
    assert_eq!(suspect.closed_plan(), Some(plan));
    assert_eq!(after(suspect, Event::HandoverOpened(plan.epoch)).closed_plan(), None);
}

#[test]
fn a_fallback_that_may_have_a_hole_is_dropped_and_the_hand_over_goes_on() {
    let claimed = Event::Outweighed { at: SourceId(1), by: writes(2, 50) };
    let closed = after(writing(1, 10), claimed);
    let open = after(closed, Event::HandoverOpened(closed.epoch));
    assert_eq!(
        open.judge(SourceId(1), Weight(10), WRITE),
        RouteDecision::Filter(HandoverSide::Old)
    );
    for (view, route) in [(closed, RouteDecision::Park), (open, RouteDecision::Hold)] {
        let mute = after(view, Event::HoleSuspected(SourceId(1)));
        assert_eq!(mute.judge(SourceId(1), Weight(10), WRITE), route);
        assert_eq!(mute.plan().map(|plan| plan.epoch), view.plan().map(|plan| plan.epoch));
        assert_eq!(mute.step(Event::HoleSuspected(SourceId(1)), Millis(0)), None);
    }
}

#[test]
fn only_the_promoted_source_and_the_fallback_of_a_hand_over_are_forwarded() {
    let view = writing(1, 10);
    let claimed = Event::Outweighed { at: SourceId(1), by: writes(2, 20) };
    let closed = after(view, claimed);
    let open = after(closed, Event::HandoverOpened(closed.epoch));
    let settled = after(open, Event::HandoverEnded(closed.epoch));
    let forwarded = |view: GroupView| [1, 2, 3].map(|source| view.forwards_from(SourceId(source)));
    assert_eq!(forwarded(view), [true, false, false]);
    assert_eq!([forwarded(closed), forwarded(open)], [[true, true, false]; 2]);
    assert_eq!(forwarded(settled), [false, true, false]);
}

#[test]
fn nobody_is_told_that_it_is_held_while_a_hand_over_from_all_is_closed() {
    let relies = Successor { replay_from: ReplayFrom::All, ..successor(writes(2, 0)) };
    let event = Event::SilenceChecked {
        at: SourceId(1),
        lost_after: Millis(5000),
        successor: Some(relies),
    };
    let closed = writing(1, 10).step(event, Millis(5000)).expect("it is silent");
    assert_eq!(closed.judge(SourceId(3), Weight(10), WRITE), RouteDecision::Park);
    let open = after(closed, Event::HandoverOpened(closed.epoch));
    assert_eq!(open.judge(SourceId(3), Weight(10), WRITE), RouteDecision::Hold);
}

#[test]
fn a_group_without_a_live_source_is_handed_over_to_nobody_and_then_to_the_next_source() {
    let empty = writing(1, 10).step(looked(1, None), Millis(5000)).expect("it is silent");
    assert_eq!(empty.promoted, None);
    assert_eq!(empty.plan().map(|plan| (plan.to, plan.replay_from)), Some((None, ReplayFrom::All)));
    let taken = after(empty, Event::Heard(writes(3, 0))).plan().expect("a hand-over");
    assert_eq!((taken.to, taken.cause), (Some(SourceId(3)), Cause::Empty));
    assert!(taken.epoch > empty.epoch);
}

#[test]
fn a_lead_that_was_lost_for_a_moment_goes_on_and_a_hand_over_that_was_cut_off_is_made_up_for() {
    let source = writes(1, 0);
    let again =
        |lost: &GroupView| after(*lost, Event::LeadTaken(PriorLead::Own(lost.epoch, Some(source))));
    let replays = |view: &GroupView| view.closed_plan().map(|plan| plan.replay_from);
    let nobody = Event::LeadLost(NodeRole::LeaderUnknown);
    let steady = writing(1, 0);
    let back = again(&after(steady, nobody));
    assert_eq!((back.promoted, back.stage), (Some(source), HandoverStage::Steady));
    assert!(back.epoch > steady.epoch);

    let first = after(GroupView::LEADERLESS, Event::LeadTaken(PriorLead::Known(Epoch(7), None)));
    assert_eq!(replays(&first), Some(ReplayFrom::All));
    let closed = again(&after(first, nobody));
    assert_eq!(replays(&closed), Some(ReplayFrom::All));
    let open = after(closed, Event::HandoverOpened(closed.epoch));
    assert_eq!(replays(&again(&after(open, nobody))), Some(ReplayFrom::Successor));
    let suspect = after(steady, Event::HoleSuspected(SourceId(1)));
    assert_eq!(replays(&again(&after(suspect, nobody))), Some(ReplayFrom::All));

    let elsewhere = after(after(first, nobody), Event::LeadLost(NodeRole::Mirror));
    let known = Event::LeadTaken(PriorLead::Known(elsewhere.epoch, Some(source)));
    assert_eq!(replays(&after(elsewhere, known)), Some(ReplayFrom::Successor));
}

#[test]
fn the_fallback_waits_while_the_new_source_is_under_suspicion() {
    let step = |view: GroupView, event| view.step(event, Millis(0)).expect("a change");
    let closed = step(writing(1, 10), Event::Outweighed { at: SourceId(1), by: writes(2, 50) });
    for view in [closed, step(closed, Event::HandoverOpened(closed.epoch))] {
        let view = step(view, Event::HoleSuspected(SourceId(2)));
        assert_eq!(view.judge(SourceId(1), Weight(10), WRITE), RouteDecision::Park);
        assert_eq!(view.judge(SourceId(3), Weight(10), WRITE), RouteDecision::Hold);
    }
}
