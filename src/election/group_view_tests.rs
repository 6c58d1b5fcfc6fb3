use super::*;

const A: SourceId = SourceId(1);
const B: SourceId = SourceId(2);

fn heard(source: SourceId, weight: u64, payload: Payload) -> HeardSource {
    HeardSource { source, weight: Weight(weight), address: ([10, 0, 0, 1], 1).into(), payload }
}

fn writer(source: SourceId, weight: u64) -> HeardSource {
    heard(source, weight, Payload::RemoteWrite)
}

fn after(view: GroupView, event: Event) -> GroupView {
    view.step(event, Millis(10_000)).expect("it changes the view")
}

fn promoting(heard: HeardSource) -> GroupView {
    after(GroupView::EMPTY, Event::Heard(heard))
}

fn route(view: GroupView, heard: HeardSource) -> RouteDecision {
    view.judge(heard.source, heard.weight, heard.payload)
}

fn lost(at: SourceId, successor: Option<HeardSource>) -> Event {
    Event::SilenceChecked { at, lost_after: Millis(5_000), successor }
}

#[test]
fn the_first_source_heard_is_promoted_without_a_hand_over_and_hearing_it_again_is_no_change() {
    let view = promoting(writer(A, 0));
    assert_eq!(
        (view.promoted, view.epoch, view.handover),
        (Some(writer(A, 0)), Epoch::FIRST, None)
    );
    assert_eq!(view.step(Event::Heard(writer(A, 0)), Millis(0)), None);
    assert_eq!(after(view, Event::Heard(writer(A, 7))).promoted, Some(writer(A, 7)));
}

#[test]
fn a_heavier_source_of_another_payload_is_promoted_at_once_and_an_equal_one_is_not() {
    let view = promoting(heard(A, 5, Payload::Other));
    assert_eq!(route(view, heard(B, 5, Payload::Other)), RouteDecision::AnswerOnly);
    let view = after(view, Event::Heard(heard(B, 6, Payload::Other)));
    assert!(view.is_promoted(B) && view.handover.is_none());
}

#[test]
fn a_heavier_writer_is_held_until_the_ticker_promotes_it() {
    let (view, by) = (promoting(writer(A, 5)), writer(B, 9));
    assert_eq!(
        [route(view, writer(A, 5)), route(view, by)],
        [RouteDecision::Forward, RouteDecision::Hold]
    );
    let cause = Cause::Weight;
    let view = after(view, Event::Replaced { at: A, by, cause, pin: PinState::Unpinned });
    assert_eq!(
        view.handover,
        Some(Handover { epoch: Epoch(2), from: Some(A), to: Some(B), cause })
    );
    assert_eq!(route(view, by), RouteDecision::Forward);
}

#[test]
fn only_the_promoted_source_is_lost_and_only_after_its_silence() {
    let view = promoting(writer(A, 5));
    assert_eq!(view.step(lost(A, None), Millis(4_999)), None);
    assert_eq!(view.step(lost(B, None), Millis(5_000)), None);
    assert!(after(view, lost(A, Some(writer(B, 1)))).is_promoted(B));
    let vacant = after(view, lost(A, None));
    assert_eq!((vacant.promoted, vacant.handover.map(|it| it.to)), (None, Some(None)));
    assert_eq!(
        after(vacant, Event::Heard(writer(B, 1))).handover.map(|it| it.cause),
        Some(Cause::Empty)
    );
}

#[test]
fn a_pinned_source_yields_to_no_weight_and_the_pin_ends_with_its_promotion() {
    let view = after(promoting(writer(A, 5)), Event::PinChanged { at: A, pin: PinState::Pinned });
    assert_eq!(route(view, heard(B, 9, Payload::Other)), RouteDecision::AnswerOnly);
    let (by, cause, pin) = (writer(B, 9), Cause::Weight, PinState::Unpinned);
    assert_eq!(view.step(Event::Replaced { at: A, by, cause, pin }, Millis(0)), None);
    assert_eq!(after(view, lost(A, Some(by))).pin, PinState::Unpinned);
    assert_eq!(after(view, Event::Left(A)), GroupView { epoch: Epoch(3), ..GroupView::EMPTY });
}

#[test]
fn a_node_that_does_not_lead_decides_nothing_and_its_own_lead_goes_on_without_a_hand_over() {
    let pinned = after(promoting(writer(A, 5)), Event::PinChanged { at: A, pin: PinState::Pinned });
    let view = after(pinned, Event::LeadLost(NodeRole::LeaderUnknown));
    assert_eq!(route(view, writer(A, 5)), RouteDecision::Park);
    assert_eq!(view.step(Event::Heard(writer(B, 1)), Millis(0)), None);
    let own = after(view, Event::LeadTaken(PriorLead::Own(Epoch(2), Some(writer(A, 5)))));
    assert_eq!((own.pin, own.handover), (PinState::Pinned, None));
    let mirror = after(view, Event::LeadLost(NodeRole::Mirror));
    assert_eq!(route(mirror, writer(A, 5)), RouteDecision::Hold);
    let taken = after(mirror, Event::LeadTaken(PriorLead::Known(Epoch(9), Some(writer(A, 5)))));
    assert_eq!((taken.epoch, taken.pin), (Epoch(10), PinState::Unpinned));
    assert_eq!(taken.handover.map(|it| it.cause), Some(Cause::Lead));
}
