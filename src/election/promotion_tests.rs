use std::net::SocketAddr;

use super::*;

const EXPIRY: Expiry = Expiry { expiry: Millis(5000), expiry_max: Millis(90_000) };

fn candidate(source: u64, weight: u64, last_heard: u64) -> Candidate {
    let address = SocketAddr::from(([10, 0, 0, source as u8], 1000));
    Candidate {
        heard: HeardSource {
            source: SourceId(source),
            weight: Weight(weight),
            address,
            payload: Payload::Other,
        },
        presence: Presence { last_heard: Millis(last_heard), ..Presence::default() },
        pauses: PauseHistory::new(Millis(0)),
        continuity: Continuity::new(Millis(0), UnixMillis(0)),
        newest_sample: None,
        must_retry: false,
        late: Millis(0),
        is_clock_unsettled: false,
        lacks_series: false,
        may_lack_series: false,
        awaits_place: false,
        is_being_placed: false,
    }
}

fn writer(source: u64, weight: u64, whole_since: i64, newest: i64) -> Candidate {
    let mut candidate = candidate(source, weight, 99_000);
    candidate.heard.payload = Payload::RemoteWrite;
    candidate.continuity = heard_every_second(whole_since);
    candidate.newest_sample = Some(UnixMillis(newest));
    candidate
}

/// Heard for the last ten seconds of 99; whole since the given time.
fn heard_every_second(whole_since: i64) -> Continuity {
    let mut continuity = Continuity::new(Millis(89_000), UnixMillis(whole_since));
    for second in 90..100 {
        let last_heard = Millis(second * 1000);
        let presence = Presence { last_heard, connected: true, ..Presence::default() };
        // No hole ends later than now.
        let unix_now = UnixMillis(whole_since.max(second as i64 * 1000));
        continuity.on_look(last_heard, unix_now, &presence);
        continuity.on_step(Millis(1000), UnixMillis(second as i64 * 1000));
    }
    continuity
}

/// At 100 s, with the first of `candidates` promoted.
fn group(candidates: &[Candidate], low: i64) -> GroupSnapshot<'_> {
    GroupSnapshot {
        view: view_of(&candidates[0]),
        candidates,
        low_mark: Some(UnixMillis(low)),
        progress: None,
        resumed_at: None,
        suspect_for: Millis(0),
        wanted: None,
        is_lead_certain: true,
        now: Millis(100_000),
        unix_now: UnixMillis(100_000),
    }
}

fn view_of(candidate: &Candidate) -> GroupView {
    GroupView::EMPTY.step(Event::Heard(candidate.heard), Millis(0)).expect("no source was promoted")
}

fn looked(view: &GroupView, candidates: &[Candidate], now: u64) -> Option<(Event, Millis)> {
    let (now, unix_now) = (Millis(now), UnixMillis(now as i64));
    GroupSnapshot {
        view: *view,
        candidates,
        low_mark: None,
        progress: None,
        resumed_at: None,
        suspect_for: Millis(0),
        wanted: None,
        is_lead_certain: true,
        now,
        unix_now,
    }
    .check_silence(&EXPIRY)
}

fn after_tick(view: &GroupView, candidates: &[Candidate], now: u64) -> Option<GroupView> {
    let (event, silence) = looked(view, candidates, now)?;
    view.step(event, silence)
}

#[test]
fn the_heaviest_live_standby_inherits_and_the_freshest_among_equals() {
    let all = [
        candidate(1, 50, 1000),
        candidate(2, 5, 9500),
        candidate(3, 5, 9900),
        candidate(4, 1, 9950),
        candidate(5, 40, 1000),
    ];
    let view = after_tick(&view_of(&all[0]), &all, 10_000).expect("it was silent for 9 s");
    assert_eq!(view.promoted.map(|heard| heard.source), Some(SourceId(3)));
}

#[test]
fn a_known_replica_follows_before_a_heavier_source_that_is_being_placed() {
    let newcomer = Candidate { is_being_placed: true, ..writer(2, 50, 0, 99_000) };
    let all = [writer(1, 10, 0, 99_000), newcomer, writer(3, 5, 0, 99_000)];
    let group = group(&all, 60_000);
    let after_silence = group.successor(&EXPIRY);
    let after_hole = group.successor_without_hole(&EXPIRY, HoleEvidence::Jump);
    for successor in [after_silence, after_hole] {
        assert_eq!(successor.map(|it| it.heard.source), Some(SourceId(3)));
    }
}

#[test]
fn without_a_live_standby_no_source_is_promoted() {
    let all = [candidate(1, 50, 1000), candidate(2, 5, 1200)];
    let view = after_tick(&view_of(&all[0]), &all, 10_000).expect("it was silent for 9 s");
    assert_eq!(view.promoted, None);
}

#[test]
fn a_source_in_flight_stays_promoted() {
    let mut waiting = candidate(1, 50, 1000);
    waiting.presence.in_flight = true;
    assert_eq!(after_tick(&view_of(&waiting), &[waiting], 100_000), None);
}

#[test]
fn a_promoted_source_that_was_forgotten_is_lost() {
    let gone = candidate(1, 50, 1000);
    let standby = candidate(2, 0, 9999);
    let view = after_tick(&view_of(&gone), &[standby], 10_000).expect("it is not there");
    assert_eq!(view.promoted.map(|heard| heard.source), Some(SourceId(2)));
}

#[test]
fn changes_read_as_in_the_original() {
    let (heavy, light) = (candidate(1, 50, 0), candidate(2, 0, 9999));
    let heard = |view: &GroupView, candidate: &Candidate| {
        let event = Event::Heard(candidate.heard);
        let after = view.step(event, Millis(0)).expect("a change");
        (after, ViewChange::new(*view, after, event).log_lines())
    };
    let (view, lines) = heard(&GroupView::EMPTY, &light);
    assert_eq!(lines, ["new source : '10.0.0.2:1000' (no current promoted source) (0)"]);
    let (view, lines) = heard(&view, &heavy);
    assert_eq!(lines, ["new source : '10.0.0.1:1000' (bigger Highlander Weight) (0 -> 50)"]);
    let (_, lines) = heard(&view, &candidate(3, 70, 0));
    assert_eq!(lines, ["new source : '10.0.0.3:1000' (bigger Highlander Weight) (50 -> 70)"]);

    let (event, silence) = looked(&view, &[heavy, light], 10_000).expect("a source is promoted");
    let after = view.step(event, silence).expect("it was silent");
    assert_eq!(
        ViewChange::new(view, after, event).log_lines(),
        [
            "lost source : '10.0.0.1:1000' (no data for 5s)",
            "new source : '10.0.0.2:1000' (no current promoted source) (0)"
        ]
    );
}

#[test]
fn a_changed_weight_of_the_promoted_source_is_no_new_source() {
    let mut source = candidate(1, 50, 0);
    let before = view_of(&source);
    source.heard.weight = Weight(7);
    let event = Event::Heard(source.heard);
    let after = before.step(event, Millis(0)).expect("the weight changed");
    assert_eq!(ViewChange::new(before, after, event).log_lines(), Vec::<String>::new());
}

#[test]
fn a_heavier_writer_is_promoted_once_the_other_has_delivered_up_to_its_first_push() {
    let all = [writer(1, 10, 0, 99_000), writer(2, 50, 60_000, 99_000)];
    assert_eq!(group(&all, 60_999).check_replacement(&EXPIRY, None), None);
    let claimed = Event::Outweighed { at: SourceId(1), by: all[1].heard };
    assert_eq!(group(&all, 61_000).check_replacement(&EXPIRY, None), Some((claimed, Millis(1000))));
    let behind = [all[0], writer(2, 50, 60_000, 20_000)];
    assert_eq!(group(&behind, 60_000).check_replacement(&EXPIRY, Some(Millis(30_000))), None);
}

#[test]
fn a_heavier_writer_is_promoted_though_the_samples_of_both_always_come_late() {
    let late = |writer| Candidate { late: Millis(30_000), ..writer };
    let all = [writer(1, 10, 0, 69_000), writer(2, 50, 60_000, 69_000)].map(late);
    let claimed = Event::Outweighed { at: SourceId(1), by: all[1].heard };
    assert_eq!(group(&all, 61_000).check_replacement(&EXPIRY, None), Some((claimed, Millis(1000))));
    let recent = writer(1, 10, 0, 99_000);
    assert_eq!(group(&[recent, all[1]], 61_000).check_replacement(&EXPIRY, None), None);
}

#[test]
fn a_source_that_an_operator_wants_is_promoted_as_if_it_were_heavier() {
    let all = [writer(1, 50, 0, 99_000), writer(2, 10, 60_000, 99_000)];
    let wanted = |source, pin| Some(WantedSource { source: SourceId(source), pin });
    let beat = |low, wanted| {
        let group = GroupSnapshot { wanted, ..group(&all, low) };
        group.check_replacement(&EXPIRY, None).map(|(event, _)| event)
    };
    assert_eq!(beat(60_999, wanted(2, PinState::Pinned)), None, "the other has more to deliver");
    let ordered = Event::OperatorChose { at: SourceId(1), by: all[1].heard, pin: PinState::Pinned };
    assert_eq!(beat(61_000, wanted(2, PinState::Pinned)), Some(ordered));
    assert_eq!(beat(61_000, wanted(3, PinState::Pinned)), None, "nobody knows it");
    let pinned = Event::PinChanged { at: SourceId(1), pin: PinState::Pinned };
    assert_eq!(beat(61_000, wanted(1, PinState::Pinned)), Some(pinned));
    assert_eq!(beat(61_000, wanted(1, PinState::Unpinned)), None, "it sits there");
    let view = view_of(&all[0]);
    let change = ViewChange::new(view, view.step(ordered, Millis(0)).expect("a change"), ordered);
    let line = "new source : '10.0.0.2:1000' (wanted by an operator) (50 -> 10)";
    assert_eq!(change.log_lines(), [line]);
    assert_eq!(change.pin_log_line().as_deref(), Some("source pinned : '10.0.0.2:1000'"));
    // Only remote write has to be waited for.
    let others = [candidate(1, 50, 99_000), candidate(2, 10, 99_000)];
    let group = GroupSnapshot { wanted: wanted(2, PinState::Unpinned), ..group(&others, 0) };
    let ordered =
        Event::OperatorChose { at: SourceId(1), by: others[1].heard, pin: PinState::Unpinned };
    assert_eq!(group.check_replacement(&EXPIRY, None).map(|(event, _)| event), Some(ordered));
}

#[test]
fn a_pinned_source_is_not_claimed_from() {
    let all = [writer(1, 10, 0, 99_000), writer(2, 50, 60_000, 99_000)];
    let pinned = Event::PinChanged { at: SourceId(1), pin: PinState::Pinned };
    let view = view_of(&all[0]).step(pinned, Millis(0)).expect("a change");
    assert_eq!(
        GroupSnapshot { view, ..group(&all, 90_000) }.check_replacement(&EXPIRY, None),
        None
    );
}

#[test]
fn a_promoted_source_that_is_too_far_behind_is_replaced_by_a_fresher_one() {
    let all = [writer(1, 50, 0, 60_000), writer(2, 10, 0, 99_000)];
    assert_eq!(group(&all, 60_000).check_replacement(&EXPIRY, None), None);
    assert_eq!(group(&all, 60_000).check_replacement(&EXPIRY, Some(Millis(50_000))), None);
    let lagged = group(&all, 60_000).check_replacement(&EXPIRY, Some(Millis(30_000)));
    let to = Successor { heard: all[1].heard, replay_from: ReplayFrom::Successor, fallback: None };
    assert_eq!(
        lagged,
        Some((Event::Surpassed { at: SourceId(1), to, cause: Cause::Lag }, Millis(1000)))
    );
    let stale = [all[0], writer(2, 10, 0, 61_000)];
    assert_eq!(group(&stale, 60_000).check_replacement(&EXPIRY, Some(Millis(30_000))), None);
}

#[test]
fn a_promoted_source_that_lacks_many_series_gives_way_and_does_not_come_back_for_its_weight() {
    let all = [writer(1, 50, 0, 99_000), writer(2, 10, 0, 99_000)];
    let lacking = |candidate: Candidate| Candidate { lacks_series: true, ..candidate };
    let event = |all: &[Candidate]| {
        group(all, 90_000).check_replacement(&EXPIRY, None).map(|(event, _)| event)
    };
    assert_eq!(event(&all), None);
    let to = Successor::without_hole(all[1].heard);
    let surpassed = Event::Surpassed { at: SourceId(1), to, cause: Cause::Coverage };
    assert_eq!(event(&[lacking(all[0]), all[1]]), Some(surpassed));
    assert_eq!(event(&[lacking(all[0]), lacking(all[1])]), None, "each lacks some of the other's");
    // With the other one promoted, the weight counts again when all series are back.
    assert_eq!(event(&[all[1], lacking(all[0])]), None);
    // A node that has just taken the lead lists all series anew, and once may be by chance.
    assert_eq!(event(&[all[1], Candidate { may_lack_series: true, ..all[0] }]), None);
    assert!(matches!(event(&[all[1], all[0]]), Some(Event::Outweighed { .. })));
    let change = view_of(&all[0]).step(surpassed, Millis(0)).expect("a change");
    let line = "new source : '10.0.0.2:1000' (sends more series) (50 -> 10)";
    assert_eq!(ViewChange::new(view_of(&all[0]), change, surpassed).log_lines(), [line]);
}

#[test]
fn a_heavier_writer_that_is_new_or_has_fallen_silent_claims_nothing() {
    let all = [writer(1, 10, 0, 99_000), writer(2, 50, 60_000, 99_000)];
    let mut new = all[1];
    new.continuity = Continuity::new(Millis(89_000), UnixMillis(60_000));
    assert_eq!(group(&[all[0], new], 61_000).check_replacement(&EXPIRY, None), None);
    let silent = writer(2, 50, 60_000, 97_000);
    assert_eq!(group(&[all[0], silent], 61_000).check_replacement(&EXPIRY, None), None);
    let unsettled = Candidate { is_clock_unsettled: true, ..all[1] };
    assert_eq!(group(&[all[0], unsettled], 61_000).check_replacement(&EXPIRY, None), None);
}

#[test]
fn a_fresher_source_with_a_hole_does_not_replace_one_that_is_behind() {
    let all = [writer(1, 50, 0, 60_000), writer(2, 10, 61_000, 99_000)];
    assert_eq!(group(&all, 60_000).check_replacement(&EXPIRY, Some(Millis(30_000))), None);
    assert!(group(&all, 61_000).check_replacement(&EXPIRY, Some(Millis(30_000))).is_some());
}

fn successor_of(all: &[Candidate], low: i64) -> (SourceId, ReplayFrom, Option<SourceId>) {
    match group(all, low).check_silence(&EXPIRY) {
        Some((Event::SilenceChecked { successor: Some(successor), .. }, _)) => {
            (successor.heard.source, successor.replay_from, successor.fallback)
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_successor_with_a_hole_relies_on_the_others() {
    let all = [writer(1, 50, 0, 0), writer(2, 40, 70_000, 0), writer(3, 10, 80_000, 0)];
    assert_eq!(successor_of(&all, 70_000), (SourceId(2), ReplayFrom::Successor, None));
    assert_eq!(successor_of(&all, 69_000), (SourceId(2), ReplayFrom::All, Some(SourceId(3))));
}

#[test]
fn a_lighter_successor_without_a_hole_comes_before_a_heavier_one_with_one() {
    let all = [writer(1, 50, 0, 0), writer(2, 40, 70_000, 0), writer(3, 10, 0, 0)];
    assert_eq!(successor_of(&all, 70_000), (SourceId(2), ReplayFrom::Successor, None));
    assert_eq!(successor_of(&all, 69_000), (SourceId(3), ReplayFrom::Successor, None));
}

#[test]
fn of_two_successors_without_a_hole_the_one_that_is_not_behind_comes_first() {
    let all = [writer(1, 50, 0, 0), writer(2, 40, 0, 60_000), writer(3, 10, 0, 99_000)];
    assert_eq!(successor_of(&all, 70_000), (SourceId(3), ReplayFrom::Successor, None));
}

/// The event that ends the suspicion of the first of `all`.
fn verdict(all: &[Candidate], low: i64, silence: Millis) -> Option<Event> {
    let at = all[0].heard.source;
    let view = view_of(&all[0]);
    let view = view.step(Event::HoleSuspected(at), silence).expect("it is promoted");
    GroupSnapshot { view, ..group(all, low) }
        .check_replacement(&EXPIRY, None)
        .map(|(event, _)| event)
}

#[test]
fn after_a_jump_only_a_source_that_had_sent_all_its_series_before_is_promoted() {
    let mut jumped = writer(1, 50, 0, 99_000);
    jumped.continuity.on_step(Millis(4000), UnixMillis(99_000));
    let to = |since| verdict(&[jumped, writer(2, 10, since, 99_000)], 50_000, Millis(0));
    assert!(matches!(to(94_000), Some(Event::HoleConfirmed { .. })));
    // A late batch, or a new series, may look like a jump. Another promotion would lose what the
    // promoted source has still to send.
    assert_eq!(to(95_001), Some(Event::SuspicionCleared(SourceId(1))));
}

#[test]
fn what_is_held_of_a_source_that_can_t_take_the_seat_fills_the_hole_of_the_promoted_one() {
    let mut jumped = writer(1, 50, 0, 99_000);
    jumped.continuity.on_step(Millis(20_000), UnixMillis(99_000));
    let itself = Successor { heard: jumped.heard, replay_from: ReplayFrom::All, fallback: None };
    let filled = Event::HoleConfirmed { at: SourceId(1), to: itself };
    let mut dead = writer(2, 10, 0, 90_000);
    dead.presence.last_heard = Millis(90_000);
    assert_eq!(verdict(&[jumped, dead], 50_000, Millis(0)), Some(filled));
    assert_eq!(verdict(&[jumped, writer(2, 10, 98_000, 99_000)], 50_000, Millis(0)), Some(filled));
    // One that still sends old samples may fill more of it later, and one that died before nothing.
    let cleared = Some(Event::SuspicionCleared(SourceId(1)));
    assert_eq!(verdict(&[jumped, writer(2, 10, 98_000, 90_000)], 50_000, Millis(0)), cleared);
    dead.newest_sample = Some(UnixMillis(80_000));
    assert_eq!(verdict(&[jumped, dead], 50_000, Millis(0)), cleared);
    let view = view_of(&jumped);
    let view = view.step(Event::HoleSuspected(SourceId(1)), Millis(0)).expect("it is promoted");
    let after = view.step(filled, Millis(0)).expect("a change");
    assert_eq!(ViewChange::new(view, after, filled).log_lines(), Vec::<String>::new());
}

#[test]
fn who_was_behind_when_it_fell_silent_goes_on_until_its_samples_jump() {
    let mut back = writer(1, 50, 0, 99_000);
    let presence = Presence { last_heard: Millis(99_000), connected: true, ..Presence::default() };
    back.continuity.on_look(Millis(102_000), UnixMillis(102_000), &presence);
    let presence = Presence { last_heard: Millis(109_900), ..presence };
    back.continuity.on_look(Millis(109_900), UnixMillis(109_900), &presence);
    assert_eq!(back.continuity.hole_from(), Some(UnixMillis(99_000)));
    let standby = writer(2, 10, 80_000, 99_000);
    let after = |newest| {
        let back = Candidate { newest_sample: Some(UnixMillis(newest)), ..back };
        verdict(&[back, standby], 50_000, Millis(5000))
    };
    assert!(matches!(after(99_000), Some(Event::HoleConfirmed { .. })));
    assert_eq!(after(70_000), Some(Event::SuspicionCleared(SourceId(1))));
    // One whose samples always come so late has nothing old to send.
    let late = Candidate { late: Millis(29_000), newest_sample: Some(UnixMillis(70_000)), ..back };
    let event = verdict(&[late, standby], 50_000, Millis(5000));
    assert!(matches!(event, Some(Event::HoleConfirmed { .. })));
    // A standby whose clock is that far behind has nothing for the hole, and one with a backlog has.
    let with_old = |late| {
        let newest_sample = Some(UnixMillis(70_000));
        let standby = Candidate { late: Millis(late), newest_sample, ..standby };
        verdict(&[back, standby], 50_000, Millis(5000))
    };
    assert_eq!(with_old(29_000), Some(Event::SuspicionCleared(SourceId(1))));
    assert!(matches!(with_old(0), Some(Event::HoleConfirmed { .. })));
    // A source that began in the middle of the hole fills the rest of it, if that is worth it.
    let in_it = |since| verdict(&[back, writer(2, 10, since, 99_000)], 50_000, Millis(5000));
    assert!(matches!(in_it(105_900), Some(Event::HoleConfirmed { .. })));
    assert_eq!(in_it(105_901), Some(Event::SuspicionCleared(SourceId(1))));
}

#[test]
fn a_source_that_nobody_heard_either_fills_a_hole_with_what_it_has_kept() {
    let progress = GroupProgress { newest: UnixMillis(70_000), step_max: Millis(2000), sources: 2 };
    // Both are heard again since 99 s.
    let back = |source, first| {
        let mut back = writer(source, 1, 99_000, 99_000);
        back.continuity.on_oldest(UnixMillis(first));
        back
    };
    let verdict = |all: &[Candidate], suspect_for| {
        let view = view_of(&all[0]).step(Event::HoleSuspected(SourceId(1)), Millis(0));
        let view = view.expect("it is promoted");
        let progress = Some(progress);
        GroupSnapshot { view, progress, suspect_for, ..group(all, 60_000) }
            .check_replacement(&EXPIRY, None)
            .map(|(event, _)| event)
    };
    let (new, cleared) = (back(1, 95_000), Some(Event::SuspicionCleared(SourceId(1))));
    let to = Successor::without_hole(back(2, 0).heard);
    let confirmed = Some(Event::HoleConfirmed { at: SourceId(1), to });
    assert_eq!(verdict(&[new, back(2, 71_000)], Millis(0)), confirmed);
    assert_eq!(verdict(&[new, back(2, 91_001)], Millis(0)), cleared, "it is as new");
    // The one that reaches back furthest.
    assert_eq!(verdict(&[new, back(3, 80_000), back(2, 71_000)], Millis(0)), confirmed);
    assert_eq!(verdict(&[new], Millis(29_999)), None, "the other may still come");
    assert_eq!(verdict(&[new], SENDER_RETURN_MAX), cleared);
    let whole = back(1, 70_000);
    assert_eq!(verdict(&[whole], Millis(0)), cleared, "it goes on where the data has ended");
}

#[test]
fn a_fallback_that_is_missed_is_suspected() {
    let mut all = [writer(1, 10, 0, 99_000), writer(2, 50, 60_000, 99_000)];
    let claimed = Event::Outweighed { at: SourceId(1), by: all[1].heard };
    let view = view_of(&all[0]).step(claimed, Millis(0)).expect("it is heavier");
    let beat = |all: &[Candidate]| {
        GroupSnapshot { view, ..group(all, 61_000) }.check_replacement(&EXPIRY, None)
    };
    assert_eq!(beat(&all), None);
    let presence = Presence { last_heard: Millis(99_000), connected: true, ..Presence::default() };
    all[0].continuity.on_look(Millis(102_000), UnixMillis(102_000), &presence);
    assert_eq!(beat(&all), Some((Event::HoleSuspected(SourceId(1)), Millis(0))));
}

#[test]
fn a_node_that_may_be_cut_off_takes_nobody_for_silent() {
    let all = [writer(1, 50, 0, 99_000), writer(2, 40, 0, 99_000)];
    let suspected = Event::HoleSuspected(SourceId(1));
    let view = view_of(&all[0]).step(suspected, Millis(1)).expect("it is promoted");
    let changes = |is_sure| {
        let late =
            GroupSnapshot { is_lead_certain: is_sure, now: Millis(500_000), ..group(&all, 70_000) };
        (
            late.check_silence(&EXPIRY).is_some(),
            GroupSnapshot { view, ..late }.check_replacement(&EXPIRY, None).is_some(),
        )
    };
    assert_eq!(changes(true), (true, true));
    assert_eq!(changes(false), (false, false));
}
