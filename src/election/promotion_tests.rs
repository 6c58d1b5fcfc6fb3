use super::*;

const EXPIRY: Expiry = Expiry { expiry: Millis(5_000), expiry_max: Millis(90_000) };
const NOW: Millis = Millis(100_000);
const UNIX_NOW: UnixMillis = UnixMillis(1_000_000);
const LAG_MAX: Option<Millis> = Some(Millis(60_000));

/// A replica without a connection, which has been silent for so many seconds.
fn source(id: u64, weight: u64, silence: u64) -> Candidate {
    let (address, payload) = (([10, 0, 0, id as u8], 1).into(), Payload::RemoteWrite);
    let last_heard = NOW.since(Millis(1000 * silence));
    Candidate {
        heard: HeardSource { source: SourceId(id), weight: Weight(weight), address, payload },
        presence: Presence { last_heard, ..Presence::default() },
        pauses: PauseHistory::new(last_heard),
        newest_sample: Some(UNIX_NOW),
        lacks_series: false,
        may_lack_series: false,
        is_placed: true,
        awaits_failback: false,
        start: Start::default(),
    }
}

/// The first candidate is promoted.
fn group(candidates: &[Candidate]) -> GroupSnapshot<'_> {
    let view = GroupView::EMPTY.step(Event::Heard(candidates[0].heard), Millis(0));
    let view = view.expect("the seat was empty");
    GroupSnapshot {
        view,
        candidates,
        wanted: None,
        is_lead_certain: true,
        now: NOW,
        unix_now: UNIX_NOW,
    }
}

fn change(group: GroupSnapshot<'_>) -> Option<ViewChange> {
    let replacement = group.check_replacement(&EXPIRY, LAG_MAX).map(|event| (event, Millis(0)));
    let (event, silence) = replacement.or(group.check_silence(&EXPIRY))?;
    Some(ViewChange::new(group.view, group.view.step(event, silence)?, event))
}

/// Returns the number of the new source, 0 for none, and the cause.
fn outcome(group: GroupSnapshot<'_>) -> Option<(u64, Cause)> {
    let change = change(group)?;
    Some((change.after.promoted.map_or(0, |it| it.source.0), change.cause()?))
}

#[test]
fn the_live_replica_of_highest_weight_inherits_and_the_freshest_among_equals() {
    let unplaced = Candidate { is_placed: false, ..source(6, 8, 0) };
    let all = [
        source(1, 9, 6),
        source(2, 1, 0),
        source(3, 5, 2),
        source(4, 5, 1),
        source(5, 7, 6),
        unplaced,
    ];
    assert_eq!(outcome(group(&all)), Some((4, Cause::Silence)));
    assert_eq!(outcome(group(&all[..1])), Some((0, Cause::Silence)));
    assert_eq!(
        outcome(GroupSnapshot { candidates: &all[1..2], ..group(&all) }),
        Some((2, Cause::Silence))
    );
}

#[test]
fn a_source_in_flight_is_not_lost_and_none_on_a_node_that_may_be_cut_off() {
    let mut all = [source(1, 9, 60), source(2, 1, 0)];
    assert_eq!(outcome(GroupSnapshot { is_lead_certain: false, ..group(&all) }), None);
    all[0].presence.in_flight = true;
    assert_eq!(outcome(group(&all)), None);
}

#[test]
fn a_heavier_writer_is_promoted_once_it_is_known_to_be_a_whole_replica() {
    let (light, heavy) = (source(1, 1, 0), source(2, 9, 0));
    assert_eq!(outcome(group(&[light, heavy])), Some((2, Cause::Weight)));
    let behind = Some(UNIX_NOW.before(Millis(61_000)));
    for heavy in [
        Candidate { is_placed: false, ..heavy },
        Candidate { may_lack_series: true, ..heavy },
        Candidate { lacks_series: true, ..heavy },
        Candidate { newest_sample: behind, ..heavy },
        source(2, 9, 6),
    ] {
        assert_eq!(outcome(group(&[light, heavy])), None, "{heavy:?}");
    }
}

#[test]
fn a_promoted_source_that_lacks_series_or_lags_gives_way_to_a_lighter_one() {
    let (heavy, light) = (source(1, 9, 0), source(2, 1, 0));
    let lacking = [Candidate { lacks_series: true, ..heavy }, light];
    assert_eq!(outcome(group(&lacking)), Some((2, Cause::Coverage)));
    let mut pinned = group(&lacking);
    pinned.view.pin = PinState::Pinned;
    assert_eq!(outcome(pinned), None);
    let newest_sample = Some(UNIX_NOW.before(Millis(61_000)));
    assert_eq!(
        outcome(group(&[Candidate { newest_sample, ..heavy }, light])),
        Some((2, Cause::Lag))
    );
}

fn just_started(source: Candidate) -> Candidate {
    Candidate { start: Start { at: Some(NOW), is_warming_up: true, ..source.start }, ..source }
}

#[test]
fn a_replica_that_has_just_started_neither_gets_nor_keeps_the_seat_beside_an_older_one() {
    let (young, old) = (just_started(source(1, 9, 0)), source(2, 1, 0));
    assert_eq!(outcome(group(&[old, young])), None);
    let lines = change(group(&[young, old])).map(|it| (it.cause(), it.log_lines()));
    let line = "new source : '10.0.0.2:1' (has been up for longer) (9 -> 1)";
    assert_eq!(lines, Some((Some(Cause::Restart), vec![line.to_owned()])));
    assert_eq!(outcome(group(&[source(3, 5, 6), young, old])), Some((2, Cause::Silence)));
    assert_eq!(outcome(group(&[just_started(old), young])), Some((1, Cause::Weight)));
}

#[test]
fn a_replica_that_has_just_started_keeps_the_seat_if_it_is_pinned_or_the_older_one_is_not_well() {
    let (young, old) = (just_started(source(1, 9, 0)), source(2, 1, 0));
    let replacement = |group: GroupSnapshot<'_>| group.check_replacement(&EXPIRY, None);
    for old in [
        Candidate { is_placed: false, ..old },
        Candidate { lacks_series: true, ..old },
        Candidate { newest_sample: Some(UNIX_NOW.before(Millis(121_000))), ..old },
        source(2, 1, 6),
    ] {
        assert_eq!(replacement(group(&[young, old])), None, "{old:?}");
    }
    let all = [young, old];
    let mut pinned = group(&all);
    pinned.view.pin = PinState::Pinned;
    assert_eq!(replacement(pinned), None);
    assert_eq!(outcome(group(&[source(2, 1, 6), young])), Some((1, Cause::Silence)));
}

#[test]
fn a_live_source_that_an_operator_wants_is_promoted_at_once() {
    let wanted = Some(WantedSource { source: SourceId(2), pin: PinState::Pinned });
    let all = [source(1, 9, 0), Candidate { is_placed: false, ..source(2, 1, 0) }];
    let change = change(GroupSnapshot { wanted, ..group(&all) }).expect("it is promoted");
    assert_eq!(change.log_lines(), ["new source : '10.0.0.2:1' (wanted by an operator) (9 -> 1)"]);
    assert_eq!(change.pin_log_line().as_deref(), Some("source pinned : '10.0.0.2:1'"));
    assert_eq!(outcome(GroupSnapshot { wanted, ..group(&[all[0], source(2, 1, 6)]) }), None);
}

#[test]
fn changes_read_as_in_the_original() {
    let lines = |all: &[Candidate]| change(group(all)).map(|it| it.log_lines()).unwrap_or_default();
    let lost = "lost source : '10.0.0.1:1' (no data for 5s)";
    let heavier =
        |old| format!("new source : '10.0.0.2:1' (bigger Highlander Weight) ({old} -> 5)");
    assert_eq!(lines(&[source(1, 3, 0), source(2, 5, 0)]), [heavier(3)]);
    assert_eq!(lines(&[source(1, 9, 6), source(2, 5, 0)]), [lost.to_owned(), heavier(0)]);
    let none = "new source : '10.0.0.2:1' (no current promoted source) (0)";
    assert_eq!(lines(&[source(1, 9, 6), source(2, 0, 0)]), [lost, none]);
}
