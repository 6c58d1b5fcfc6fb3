//! A mirror that holds one request of the source `a`, which has come at second 10.

use std::ops::Range;

use super::inherited::Inherited;
use super::inherited::RecordOrigin::OtherNode;
use super::*;
use crate::base::limits::LOW_MARK_SLACK;
use crate::election::group_state::GroupRegistry;
use crate::election::group_view::{Event, NodeRole, PriorLead};
use crate::election::mirror_state::MirrorReach;
use crate::election::source::{GroupName, SourceName, Weight};
use crate::election::thread_settings::ThreadSettings;
use crate::ledger::io::body_reader::BodyReader;
use crate::runtime::metrics::Counters;
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::series::SeriesHasher;
use crate::wire::remote_write::{snappy, v1};

const SERIES: usize = 32;

fn at(second: u64) -> Moment {
    Moment { now: Millis(1_000 * second), unix_now: UnixMillis(1_000 * second as i64) }
}

/// Makes a request with one sample of each of these numbered series, and reads it.
fn request_of(series: Range<usize>) -> (WriteRequest, Option<Reading>) {
    request_at(series, 9_000)
}

fn request_at(series: Range<usize>, timestamp_ms: i64) -> (WriteRequest, Option<Reading>) {
    let mut message = v1::WriteRequestBuilder::new();
    for name in series.map(|number| format!("m{number}")) {
        message.push(&[("__name__", &name)], &[v1::Sample { value: 1.0, timestamp_ms }]);
    }
    let body = snappy::encode(&message.finish()).expect("it is small");
    let request = WriteRequest::new([b"\r\n\r\n", &body[..]].concat(), 4, Protocol::V1);
    let reading = reader().read(&request, None, &[]).expect("it is whole").reading;
    (request, reading)
}

fn reader() -> BodyReader {
    BodyReader::new(SeriesHasher::new(1), 10_000)
}

fn mirror() -> LedgerDriver {
    let settings = ThreadSettings { is_mirror: true, ..ThreadSettings::default() }.shared();
    let context = LedgerContext { settings, ..LedgerContext::for_test(GroupRegistry::new(1, 10)) };
    let (name, address) = (SourceName::Named((*b"a").into()), ([10, 0, 0, 1], 1));
    let attached = context.groups.attach(&GroupName::default(), &name, Weight(0), address.into());
    let (group, source) = attached.expect("there is room");
    source.on_remote_write();
    group.on_event(Event::LeadLost(NodeRole::Mirror), Millis(0));
    let mut ledger = LedgerDriver::new(group.clone(), Arc::new(context), Arc::default());
    let (request, reading) = request_of(0..SERIES);
    let intake = ledger.on_request((&group, &source), &request, reading, Path::Usual, at(10));
    assert!(matches!(intake, IntakeOutcome::Taken { outgoing: None, is_held: true, .. }));
    source.detach();
    ledger
}

#[test]
fn only_a_leader_that_has_started_after_a_request_gets_it_with_its_arrival() {
    for (started, arrivals) in [(5, vec![]), (15, vec![at(10).unix_now])] {
        let mut ledger = mirror();
        let (listen, known_since) = (([10, 0, 0, 2], 1).into(), at(started).now);
        ledger.group.set_other_leader(Some(Peer { listen, generation: 1, known_since }));
        let batch = ledger.poll_transfer(at(20));
        let requests = batch.into_iter().flat_map(|it| it.requests);
        assert_eq!(Vec::from_iter(requests.map(|it| it.recorded)), arrivals);
    }
}

#[test]
fn copies_of_some_of_a_sources_requests_show_no_second_sender() {
    let mut ledger = mirror();
    let source = ledger.ranking.sources[0].1.clone();
    for second in [24, 69, 84, 129, 144] {
        let (request, reading) = request_at(0..SERIES, 1_000 * second as i64);
        ledger.on_inherited(&source, (&Inherited::Held(request), OtherNode), reading, at(second));
    }
    assert!(!ledger.placement.shared_names[&source.id].has_two_senders());
}

#[test]
fn a_failed_transfer_keeps_what_is_covered_meanwhile_for_one_window() {
    let mut ledger = mirror();
    let (listen, known_since) = (([10, 0, 0, 2], 1).into(), at(15).now);
    ledger.group.set_other_leader(Some(Peer { listen, generation: 1, known_since }));
    let fail = |ledger: &mut LedgerDriver, second| {
        let batch = ledger.poll_transfer(at(second))?;
        ledger.on_transferred(Err("it is down".into()), at(second).now);
        Some(batch.requests.len())
    };
    assert_eq!(fail(&mut ledger, 20), Some(1));
    let (source, (request, reading)) = (ledger.ranking.sources[0].1.clone(), request_of(0..SERIES));
    let answered = Inherited::Answered(request.received_digest());
    ledger.on_inherited(&source, (&Inherited::Sent(request), OtherNode), reading, at(21));
    ledger.on_inherited(&source, (&answered, OtherNode), None, at(21));
    assert_eq!(fail(&mut ledger, 21), None, "it backs off");
    let end = 20 + ledger.ledger.settings.hold_window.0 / 1_000;
    let tries = [end, end + 5, end + 10].map(|second| fail(&mut ledger, second));
    assert_eq!(tries, [Some(1), Some(1), None]);
}

#[test]
fn a_request_of_an_earlier_process_keeps_its_record_for_as_long_as_it_is_held() {
    let (name, address) = (SourceName::Named((*b"a").into()), ([10, 0, 0, 1], 1));
    let context = LedgerContext::for_test(GroupRegistry::new(1, 10));
    let attached = context.groups.attach(&GroupName::default(), &name, Weight(0), address.into());
    let (group, source) = attached.expect("there is room");
    source.on_remote_write();
    group.on_event(Event::LeadLost(NodeRole::LeaderUnknown), Millis(0));
    let mut ledger = LedgerDriver::new(group.clone(), Arc::new(context), Arc::default());
    let (request, reading) = request_of(0..SERIES);
    let held = (&Inherited::Held(request), inherited::RecordOrigin::HoldDir);
    ledger.on_inherited(&source, held, reading, Moment { unix_now: at(10).unix_now, ..at(500) });
    ledger.on_tick(&Counters::with_endpoint_count(1), at(501));
    let marks = [&group.marks.recorded_since, &group.marks.held_since];
    assert_eq!(marks.map(|it| it.time()), [at(10).unix_now; 2]);
}

#[test]
fn a_group_without_sources_keeps_its_held_requests_while_nobody_leads() {
    for (role, is_forgotten) in [(NodeRole::Mirror, true), (NodeRole::LeaderUnknown, false)] {
        let mut ledger = mirror();
        ledger.group.on_event(Event::LeadLost(role), Millis(0));
        ledger.group.forget(|_| true);
        for second in [20, 21] {
            ledger.on_tick(&Counters::with_endpoint_count(1), at(second));
            ledger.context.groups.forget_unused();
        }
        assert_eq!(ledger.group.is_forgotten(), is_forgotten, "{role:?}");
    }
}

#[test]
fn a_smaller_body_counts_only_if_no_sample_has_ended_while_it_was_written() {
    let (mut ledger, counters) = (mirror(), Counters::with_endpoint_count(1));
    let source = ledger.ranking.sources[0].1.clone();
    let store_elsewhere = |ledger: &mut LedgerDriver, series| {
        let (request, reading) = request_of(series);
        let answered = Inherited::Answered(request.received_digest());
        ledger.on_inherited(&source, (&Inherited::Sent(request), OtherNode), reading, at(31));
        ledger.on_inherited(&source, (&answered, OtherNode), None, at(31));
    };
    store_elsewhere(&mut ledger, 0..SERIES - 2);
    ledger.on_tick(&counters, at(31));
    let outdated = ledger.poll_job(at(31).now).expect("two samples are left").run(&mut reader());
    store_elsewhere(&mut ledger, SERIES - 2..SERIES - 1);
    let held = |ledger: &LedgerDriver| {
        Vec::from_iter(ledger.bodies.values().map(|it| it.request.digest()))
    };
    ledger.on_job_done(outdated, &counters, at(31).now);
    assert_eq!(held(&ledger), [request_of(0..SERIES).0.digest()]);
    let current = ledger.poll_job(at(31).now).expect("one sample is left").run(&mut reader());
    ledger.on_job_done(current, &counters, at(31).now);
    assert_eq!(held(&ledger), [request_of(SERIES - 1..SERIES).0.digest()]);
    ledger.assert_invariants();
}

#[test]
fn a_relaying_node_frees_the_table_once_the_leader_is_a_window_past_its_last_copy() {
    let (mut ledger, counters) = (mirror(), Counters::with_endpoint_count(1));
    ledger.group.on_event(Event::LeadLost(NodeRole::Relay(([10, 0, 0, 2], 1).into())), Millis(0));
    let (source, (request, reading)) = (ledger.ranking.sources[0].1.clone(), request_of(0..SERIES));
    let answered = Inherited::Answered(request.received_digest());
    ledger.on_inherited(&source, (&Inherited::Sent(request), OtherNode), reading, at(11));
    ledger.on_inherited(&source, (&answered, OtherNode), None, at(11));
    let end = UnixMillis(9_000).after(ledger.ledger.settings.hold_window);
    for (second, delivered, series) in [(200, end, SERIES), (201, end.after(Millis(1)), 0)] {
        ledger.group.on_delivered_elsewhere(delivered);
        ledger.on_tick(&counters, at(second));
        assert_eq!(ledger.ledger.series(), series);
    }
}

#[test]
fn a_new_leader_does_not_get_a_second_sample_of_a_round_below_the_low_mark() {
    let cases = [
        ("a double", true, 11, SERIES, MirrorReach::Both, 1),
        ("it has arrived at the low mark", true, 10, SERIES, MirrorReach::Both, 2),
        ("it was promoted then", false, 11, SERIES, MirrorReach::Both, 2),
        ("only the standby has a series", true, 11, SERIES + 1, MirrorReach::Both, 2),
        ("the leader may not have had it", true, 11, SERIES, MirrorReach::Unconfirmed, 2),
    ];
    for (case, is_standby, low_mark, series, reach, requests) in cases {
        let mut ledger = mirror();
        let (name, address) = (SourceName::Named((*b"b").into()), ([10, 0, 0, 3], 1).into());
        let attached =
            ledger.context.groups.attach(&GroupName::default(), &name, Weight(0), address);
        let (group, standby) = attached.expect("there is room");
        standby.on_remote_write();
        standby.mirror.set_standby(is_standby);
        let (request, reading) = request_of(0..series);
        let _ = ledger.on_request((&group, &standby), &request, reading, Path::Usual, at(10));
        standby.mirror.set_reach(reach);
        standby.mirror.set_standby(!is_standby);
        group.on_delivered_elsewhere(at(low_mark).unix_now.before(LOW_MARK_SLACK));
        let (listen, known_since) = (([10, 0, 0, 2], 1).into(), at(15).now);
        group.set_other_leader(Some(Peer { listen, generation: 1, known_since }));
        let batch = ledger.poll_transfer(at(20)).expect("the leader has started since");
        assert_eq!(batch.requests.len(), requests, "{case}");
    }
}

#[test]
fn a_resting_ledger_is_due_when_its_wait_for_an_unheard_source_ends() {
    let (mut ledger, counters) = (mirror(), Counters::default());
    let (group, source) = (ledger.group.clone(), ledger.ranking.sources[0].1.clone());
    group.on_event(Event::LeadTaken(PriorLead::None), Millis(0));
    group.on_event(Event::Heard(source.heard()), Millis(0));
    let mut changes = 0;
    for tick in 1..3_000 {
        let now = at(10).now.after(Millis(100 * tick));
        let (at, before) =
            (Moment { now, unix_now: UnixMillis(now.0 as i64) }, ledger.ranking.ranked.clone());
        // Its samples are settled by then, and the wait ends between two reviews.
        if tick == 2_005 {
            ledger.on_input();
            ledger.ranking.await_unheard(now);
        }
        // The tick asserts that it was due if it changes the ranking.
        ledger.on_tick(&counters, at);
        while let Some(outgoing) = ledger.poll_outgoing(at) {
            ledger.on_answer(outgoing, Answer::Stored, at);
        }
        let rests = ledger.rest(now) > now;
        changes += usize::from(tick > 2_005 && rests && ledger.ranking.ranked != before);
    }
    assert_eq!(changes, 1);
}
