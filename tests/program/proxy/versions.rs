//! A sender of remote write 2.0 before a storage that knows only 1.0.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use highlander::wire::remote_write::points::Counts;
use highlander::wire::remote_write::protobuf::{put_bytes, put_int64};
use highlander::wire::remote_write::protocol::Protocol;
use highlander::wire::remote_write::snappy;

use crate::proxy::evidence::losses;
use crate::proxy::fan::before_all;
use crate::proxy::handover::{await_hand_overs, now_ms, quick, write};
use crate::proxy::refused::unread;
use crate::proxy::storage::*;
use crate::support::*;

fn is_version_2(got: &Received) -> bool {
    let announced = got.header("Content-Type").contains("write.v2");
    let is_version_1 = got.header("X-Prometheus-Remote-Write-Version") == "0.1.0";
    assert!(!(announced && is_version_1), "{}", got.head);
    announced
}

/// One storage acknowledges 2.0 and stores nothing of it, the others answer 415 and 400.
fn storages_of_version_1() -> [Storage; 3] {
    let honest = |status| {
        Storage::start(move |got| match is_version_2(got) {
            true => Verdict::refuse(status, "1.0 only"),
            false => Verdict::take(),
        })
    };
    [Storage::start(|_| Verdict::take()), honest(415), honest(400)]
}

fn assert_counted(answer: &Answer) {
    let has_counts = answer.head.contains("X-Prometheus-Remote-Write-Samples-Written: 3\r\n");
    assert!(answer.status == 204 && has_counts, "{}", answer.head);
}

#[test]
fn a_storage_of_version_1_is_asked_once_and_gets_everything_in_that_version() {
    for way in [Way::Direct, Way::Queued] {
        for storage in storages_of_version_1() {
            let rig = Rig::start(&storage, way);
            let mut source = rig.proxy.connect();
            (1..=3)
                .for_each(|at| assert_counted(&source.ask(&write("a", 1, Protocol::V2, at, 1.0))));
            until("all arrive", || storage.times("up") == [1, 1, 1, 2, 2, 2, 3, 3, 3]);
            assert_eq!((storage.requests(), rig.count("requests_downgraded")), (4, 3), "{way:?}");
            let head = storage.endpoint.got().pop().expect("a request").head;
            assert!(head.contains("Content-Type: application/x-protobuf\r\n"), "{head}");
            assert!(head.contains("X-Prometheus-Remote-Write-Version: 0.1.0\r\n"), "{head}");
            rig.stop();
        }
    }
}

#[test]
fn of_two_endpoints_the_one_of_version_2_gets_the_request_as_it_came() {
    for storage in storages_of_version_1() {
        let newer = Endpoint::storage();
        let proxy = before_all("auto", &[&storage.endpoint, &newer], quick);
        let push = write("a", 1, Protocol::V2, 5, 1.0);
        assert_counted(&proxy.connect().ask(&push));
        assert_eq!(storage.times("up"), [5; 3]);
        assert!(matches!(&newer.got()[..], [only] if push.ends_with(&only.body)));
        proxy.running.stop();
    }
}

#[test]
fn held_requests_and_those_forwarded_unread_are_written_in_version_1_too() {
    let ([storage, ..], at) = (storages_of_version_1(), now_ms());
    let rig = Rig::start(&storage, Way::Direct);
    let (mut old, mut new) = (rig.proxy.connect(), rig.proxy.connect());
    for at in [at - 4000, at - 2000] {
        assert_eq!(old.ask(&write("old", 2, Protocol::V1, at, 1.0)).status, 204);
    }
    assert_counted(&new.ask(&write("new", 1, Protocol::V2, at, 1.0)));
    drop(old);
    await_hand_overs(&rig.proxy, 1);
    assert_eq!(storage.times("up")[6..], [at; 3]);
    rig.stop();

    for other in storages_of_version_1() {
        let (rig, mut source) = unread(&other);
        // Only a known source's request leaves from where it was read.
        assert_eq!(source.ask(&write("a", 1, Protocol::V1, at - 1, 1.0)).status, 204);
        [at, at + 1]
            .iter()
            .for_each(|at| assert_counted(&source.ask(&write("a", 1, Protocol::V2, *at, 1.0))));
        assert_eq!(other.times("up").len(), 9);
        rig.stop();
    }
}

#[test]
fn a_400_about_the_samples_leaves_a_storage_its_version_2() {
    let counts = "X-Prometheus-Remote-Write-Samples-Written: 0\r\n";
    for (lines, requests) in [(counts, 2), ("", 4)] {
        let storage = Storage::start(move |_| Verdict::refuse_with(400, lines, "out of order"));
        let rig = Rig::start(&storage, Way::Direct);
        let mut source = rig.proxy.connect();
        assert_eq!(
            [1, 2].map(|at| source.ask(&write("a", 1, Protocol::V2, at, 1.0)).status),
            [400; 2]
        );
        assert_eq!(storage.requests(), requests);
        rig.stop();
    }
}

/// As Cortex 1.21.1, it takes 2.0, but refuses the requests with the header `X-Odd` in that version.
fn storage_that_refuses_some(status: u16, words: &'static str) -> Storage {
    Storage::start(move |got| match (is_version_2(got), got.header("X-Odd")) {
        (true, "") => {
            Verdict::refuse_with(200, "X-Prometheus-Remote-Write-Samples-Written: 3\r\n", "")
        }
        (true, _) => Verdict::refuse(status, words),
        (false, _) => Verdict::take(),
    })
}

/// Sends usual and odd requests in 2.0, and returns which of the storage's requests were in 2.0.
fn versions_after(storage: &Storage, source: &mut Client, are_odd: &[bool]) -> Vec<bool> {
    for (at, is_odd) in (1..).zip(are_odd) {
        let mut push = write("a", 1, Protocol::V2, at, 1.0);
        let end = find(&push, b"\r\n\r\n").expect("a head ends") + 2;
        push.splice(end..end, if *is_odd { "X-Odd: 1\r\n" } else { "" }.bytes());
        assert_eq!(source.ask(&push).status / 100, 2);
    }
    storage.endpoint.got().iter().map(|it| it.head.contains("write.v2")).collect()
}

#[test]
fn a_storage_that_has_sent_counts_gets_only_the_refused_request_in_version_1() {
    for (status, is_read) in [(400, true), (400, false), (415, false), (204, false)] {
        let storage = storage_that_refuses_some(status, "");
        let rig = if is_read { Rig::start(&storage, Way::Direct) } else { unread(&storage).0 };
        let versions = versions_after(&storage, &mut rig.proxy.connect(), &[false, true, false]);
        assert_eq!(versions, [true, true, false, true], "{status}");
        assert_eq!(storage.times("up"), [2; 3]);
        assert!(rig.status()["notes"].to_string().contains("some requests in remote write 1.0"));
        rig.stop();
    }
}

#[test]
fn a_first_request_whose_exemplars_are_refused_converts_no_other() {
    let words = "TimeSeries must contain at least one sample or histogram for series {}";
    let storage = storage_that_refuses_some(400, words);
    let rig = Rig::start(&storage, Way::Direct);
    let versions = versions_after(&storage, &mut rig.proxy.connect(), &[true, false]);
    assert_eq!(versions, [true, false, true]);
    rig.stop();
}

/// A request in 2.0 with a sample of the series `work`, and an exemplar in an entry of its own.
fn with_lone_exemplar() -> Vec<u8> {
    let mut message = Vec::new();
    ["", "__name__", "work"].iter().for_each(|it| put_bytes(&mut message, 4, it.as_bytes()));
    for (point_field, time_field) in [(2, 2), (4, 3)] {
        let (mut series, mut point) = (Vec::new(), Vec::new());
        put_int64(&mut point, time_field, now_ms());
        put_bytes(&mut series, 1, &[1, 2]);
        put_bytes(&mut series, point_field, &point);
        put_bytes(&mut message, 5, &series);
    }
    let body = snappy::encode(&message).expect("it is small");
    remote_write("a", 1, "io.prometheus.write.v2.Request", &body)
}

#[test]
fn a_400_whose_counts_have_all_samples_is_no_loss_and_its_exemplars_follow_in_version_1() {
    let words = "TimeSeries must contain at least one sample or histogram for series {}";
    for written in [1, 0] {
        let counts = format!("X-Prometheus-Remote-Write-Samples-Written: {written}\r\n");
        let storage = Storage::start(move |got| match is_version_2(got) {
            true => Verdict::refuse_with(400, &counts, words),
            false => Verdict::take(),
        });
        let rig = Rig::start(&storage, Way::Direct);
        let status = rig.proxy.connect().ask(&with_lone_exemplar()).status;
        let in_version_1 = Vec::from_iter(storage.endpoint.got().iter().skip(1).map(|it| {
            let counts = Counts::of_block(Protocol::V1, &it.body, 1000, &mut Default::default());
            counts.map(|it| (it.samples, it.exemplars)).expect("it is remote write")
        }));
        match written {
            1 => assert_eq!((status, in_version_1, losses(&rig)), (204, vec![(0, 1)], vec![])),
            _ => assert_eq!((status, in_version_1), (400, vec![])),
        }
        rig.stop();
    }
}

#[test]
fn a_storage_that_takes_only_version_2_after_an_upgrade_gets_that_again() {
    let is_upgraded = Arc::new(AtomicBool::new(false));
    let flag = is_upgraded.clone();
    let storage =
        Storage::start(move |got| match (flag.load(Ordering::SeqCst), is_version_2(got)) {
            (false, _) => Verdict::take(),
            (true, false) => Verdict::refuse(415, "2.0 only"),
            (true, true) => {
                Verdict::refuse_with(200, "X-Prometheus-Remote-Write-Samples-Written: 3\r\n", "")
            }
        });
    let rig = Rig::start(&storage, Way::Direct);
    let mut source = rig.proxy.connect();
    assert_counted(&source.ask(&write("a", 1, Protocol::V2, 1, 1.0)));
    is_upgraded.store(true, Ordering::SeqCst);
    assert_eq!([2, 3].map(|at| source.ask(&write("a", 1, Protocol::V2, at, 1.0)).status), [200; 2]);
    assert_eq!(storage.requests(), 2 + 2 + 1);
    rig.stop();
}

#[test]
fn a_body_that_cannot_be_written_in_version_1_is_not_acknowledged_in_silence() {
    // A series that refers to a symbol which is not there.
    let body = snappy::encode(b"\x2a\x04\x0a\x02\x07\x07").expect("it is small");
    let push = remote_write("a", 1, "io.prometheus.write.v2.Request", &body);
    let [storage, ..] = storages_of_version_1();
    let rig = Rig::start(&storage, Way::Direct);
    assert_eq!(rig.proxy.connect().ask(&push).status, 415);
    rig.stop();
    let rig = Rig::start(&storage, Way::Queued);
    assert_eq!(rig.proxy.connect().ask(&push).status, 204);
    until("it is counted", || rig.count("queue_requests_unsendable") == 1);
    rig.stop();
}
