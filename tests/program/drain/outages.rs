//! Failing endpoints, and the requests that are queued for them.

use std::net::TcpListener;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use highlander::base::source_key::SourceKey;
use highlander::base::time::UnixMillis;
use highlander::queue::io::inbox::Append;
use highlander::queue::io::sender::{CoreSenders, UnstartedSender};
use highlander::runtime::driver::{self, DriverChoice};
use highlander::runtime::metrics::Counter;
use highlander::upstream::conn::EndpointId;

use crate::authority::{Authority, Secure};
use crate::drain::rig::{Plan, Rig, append, written};
use crate::drain::sink::{Id, Sink, answer, id_of};
use crate::support::{Folder, NO_CONTENT, PATIENCE, until, unused_address};

fn ids(range: std::ops::RangeInclusive<u64>) -> Vec<Id> {
    range.map(|number| (1, number)).collect()
}

#[test]
fn after_an_outage_all_is_sent_once_and_in_order() {
    for name in crate::support::DRIVERS {
        let driver = if *name == "uring" { DriverChoice::Uring } else { DriverChoice::Epoll };
        let folder = Folder::new();
        let address = unused_address();
        let rig = Rig::start(folder.path(), &Plan { driver, ..Plan::before(address) });
        rig.append(1, &ids(1..=200), 300);
        until("it is tried again", || rig.count(Counter::QueueRetried) > 2);
        until("it says since when", || rig.oldest().is_some());
        let listener = TcpListener::bind(address).expect("nobody took it");
        let sink = Sink::on(listener, |_, _| NO_CONTENT.to_vec());
        sink.await_count(200);
        rig.await_drained();
        assert_eq!(sink.ids(), ids(1..=200));
        let first = &sink.came()[0];
        assert!(first.head.starts_with("POST /own/path HTTP/1.1\r\nHost: 127.0.0.1:"));
        assert!(first.head.contains("X-Highlander-Instance: test-"), "{}", first.head);
        assert!(first.body == append(1, (1, 1), 300).request.body());
        assert_eq!(rig.count(Counter::QueueSent), 200);
        rig.stop();
    }
}

/// A sender without a request in memory has not caught up: the next one may be still to be read.
#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "is slow unoptimised")]
fn a_queue_says_how_old_its_oldest_is_as_long_as_there_is_one() {
    const COUNT: u64 = 10_000;
    for queue in ["min_backoff: 20ms", "min_backoff: 20ms, max_in_flight: 50"] {
        let folder = Folder::new();
        let address = unused_address();
        let rig = Rig::start(folder.path(), &Plan { queue, ..Plan::before(address) });
        let came = append(1, (1, 1), 0).time.0 - 600_000;
        let old = |number| Append { time: UnixMillis(came), ..append(1, (1, number), 0) };
        rig.append_all((1..=COUNT).map(old));
        until("it says since when", || rig.oldest() == Some(UnixMillis(came)));
        let listener = TcpListener::bind(address).expect("nobody took it");
        let _sink = Sink::on(listener, |_, _| NO_CONTENT.to_vec());
        loop {
            let oldest = rig.oldest();
            // The queue may have been empty already when `oldest` was read.
            if rig.queue.queue.depth().records() == 0 {
                break;
            }
            assert_eq!(oldest, Some(UnixMillis(came)));
        }
        rig.await_drained();
        until("it says that none is left", || rig.oldest().is_none());
        rig.stop();
    }
}

#[test]
fn a_failure_is_tried_again_and_nothing_overtakes_it() {
    let folder = Folder::new();
    let sink = Sink::start(|_, before| match before {
        0..3 => answer(503, "", "not now"),
        3 => Vec::new(),
        4 => answer(302, "Location: /\r\n", ""),
        _ => NO_CONTENT.to_vec(),
    });
    let rig = Rig::start(folder.path(), &Plan::before(sink.address));
    rig.append(1, &ids(1..=5), 0);
    rig.await_drained();
    assert_eq!(sink.ids(), [vec![(1, 1); 5], ids(1..=5)].concat());
    // A request on a reused connection that was closed is tried once more at once.
    assert_eq!(rig.count(Counter::QueueRetried), 4);
    assert_eq!(rig.count(Counter::EndpointRetried), 1);
    let came = sink.came();
    assert!(came[1].at - came[0].at >= Duration::from_millis(20), "a pause");
    rig.stop();
}

#[test]
fn the_endpoint_says_when_to_try_again() {
    let folder = Folder::new();
    let sink = Sink::start(|_, before| match before {
        0 => answer(429, "Retry-After: 1\r\n", "too much"),
        _ => NO_CONTENT.to_vec(),
    });
    let rig = Rig::start(folder.path(), &Plan::before(sink.address));
    rig.append(1, &ids(1..=3), 0);
    rig.await_drained();
    assert_eq!(sink.ids(), [vec![(1, 1)], ids(1..=3)].concat());
    let came = sink.came();
    let pause = came[1].at - came[0].at;
    assert!(pause >= Duration::from_secs(1), "{pause:?}");
    rig.stop();
}

/// The new endpoint has asked for no pause: its data would wait for nothing.
#[test]
fn a_requested_pause_does_not_hold_for_the_endpoint_that_replaces_the_old_one() {
    // The old endpoint asks for the pause before the change, or only after it.
    for answers_after in [Duration::ZERO, Duration::from_millis(500)] {
        let folder = Folder::new();
        let old = Sink::start(move |_, _| {
            std::thread::sleep(answers_after);
            answer(503, "Retry-After: 300\r\n", "overloaded")
        });
        let new = Sink::taking(Duration::ZERO);
        let rig = Rig::start(folder.path(), &Plan::before(old.address));
        rig.append(1, &ids(1..=3), 0);
        old.await_count(1);
        if answers_after.is_zero() {
            until("it was refused", || rig.count(Counter::QueueRetried) == 1);
        }
        rig.change(folder.path(), &Plan::before(new.address));
        rig.await_drained();
        assert_eq!((old.ids(), new.ids()), (ids(1..=1), ids(1..=3)));
        rig.stop();
    }
}

#[test]
fn a_requested_pause_holds_if_only_the_credentials_of_the_endpoint_change() {
    let folder = Folder::new();
    let sink = Sink::start(|_, before| match before {
        0 => answer(429, "Retry-After: 2\r\n", "too much"),
        _ => NO_CONTENT.to_vec(),
    });
    let plan = Plan::before(sink.address);
    let rig = Rig::start(folder.path(), &plan);
    rig.append(1, &ids(1..=2), 0);
    until("it was refused", || rig.count(Counter::QueueRetried) == 1);
    rig.change(folder.path(), &Plan { stanza: "authorization: {credentials: new}", ..plan });
    rig.await_drained();
    let came = sink.came();
    assert!(came[1].at - came[0].at >= Duration::from_secs(2));
    assert!(came[1].head.contains("Authorization: Bearer new\r\n"), "{}", came[1].head);
    rig.stop();
}

#[test]
fn an_endpoint_that_hangs_is_given_up_and_asked_again() {
    let folder = Folder::new();
    let sink = Sink::start(|_, before| {
        if before == 0 {
            std::thread::sleep(Duration::from_secs(60));
        }
        NO_CONTENT.to_vec()
    });
    let plan = Plan { stanza: "remote_timeout: 5s", ..Plan::before(sink.address) };
    let rig = Rig::start(folder.path(), &plan);
    let start = Instant::now();
    rig.append(1, &ids(1..=3), 0);
    rig.await_drained();
    assert!(start.elapsed() >= Duration::from_secs(5));
    assert_eq!(sink.ids(), [vec![(1, 1)], ids(1..=3)].concat());
    rig.stop();
}

#[test]
fn a_request_that_cannot_be_sent_does_not_hold_up_the_rest() {
    let folder = Folder::new();
    let sink = Sink::taking(Duration::ZERO);
    let rig = Rig::start(folder.path(), &Plan::before(sink.address));
    let mut odd = append(1, (1, 2), 0);
    let push = written("X-Id: 1/2\r\nno header\r\n", b"body");
    odd.request = push;
    rig.append_all([append(1, (1, 1), 0), odd, append(1, (1, 3), 0)].into_iter());
    rig.await_drained();
    assert_eq!(sink.ids(), [(1, 1), (1, 3)]);
    assert_eq!(rig.count(Counter::QueueUnsendable), 1);
    rig.stop();
}

#[test]
fn requests_in_flight_at_the_shutdown_are_waited_for_and_not_repeated() {
    let folder = Folder::new();
    let (release, released) = crossbeam::channel::bounded::<()>(0);
    let sink = Sink::start(move |_, before| {
        match before {
            1 => {
                let _ = released.recv();
                // A sender that does not wait is gone by then.
                std::thread::sleep(Duration::from_millis(300));
            }
            2 => std::thread::sleep(3 * PATIENCE),
            _ => {}
        }
        NO_CONTENT.to_vec()
    });
    let rig = Rig::start(folder.path(), &Plan::before(sink.address));
    rig.append(1, &ids(1..=4), 0);
    sink.await_count(2);
    rig.begin_stop();
    drop(release);
    rig.stop();
    assert_eq!(sink.ids(), ids(1..=2), "no more was begun");
    let rig = Rig::start(folder.path(), &Plan::before(sink.address));
    sink.await_count(3);
    rig.stop_at_once();
    let rig = Rig::start(folder.path(), &Plan::before(sink.address));
    rig.await_drained();
    assert_eq!(sink.ids(), [(1, 1), (1, 2), (1, 3), (1, 3), (1, 4)], "one was cut off");
    rig.stop();
}

#[test]
fn it_speaks_tls() {
    let folder = Folder::new();
    let authority = Authority::new();
    let came: std::sync::Arc<Mutex<Vec<Id>>> = Default::default();
    let record = came.clone();
    let secure = Secure::start(authority.server(&authority.sign("127.0.0.1")), move |got| {
        record.lock().expect("no panic").push(id_of(got));
        answer(200, "", "fine")
    });
    let url = format!("https://127.0.0.1:{}/x", secure.port());
    let ca_file = authority.ca_file().expect("there is one");
    let stanza = format!("tls_config: {{ca_file: '{ca_file}'}}").leak();
    let rig =
        Rig::start(folder.path(), &Plan { url, stanza, ..Plan::before(secure.endpoint.address) });
    rig.append(1, &ids(1..=20), 100_000);
    rig.await_drained();
    assert_eq!(*came.lock().expect("no panic"), ids(1..=20));
    assert_eq!(secure.kinds().len(), 1, "on one connection");
    rig.stop();
}

#[test]
fn sources_are_distinguished() {
    let folder = Folder::new();
    let sink = Sink::taking(Duration::from_millis(5));
    let plan = Plan {
        queue: "max_in_flight: 8, min_backoff: 20ms, max_backoff: 200ms",
        ..Plan::before(sink.address)
    };
    let rig = Rig::start(folder.path(), &plan);
    // Each request has a shard of its own, so that only the source keeps them apart.
    let all = (1..=30).map(|number| append(number / 10, (number, number), 0));
    assert_eq!(append(3, (30, 30), 0).source, SourceKey(3));
    rig.append_all(all);
    rig.await_drained();
    let sources: Vec<u64> = sink.ids().iter().map(|(_, number)| number / 10).collect();
    assert!(sources.is_sorted(), "{sources:?}");
    assert!(!sink.ids().is_sorted() || sink.count() == 30);
    rig.stop();
}

/// A reload may bring an endpoint back before its old sender has ended. If that took the ticks of
/// the new one with it, the new one would stand still.
#[test]
fn a_sender_that_ends_leaves_the_next_of_its_endpoint_on_its_core() {
    let folder = Folder::new();
    let plan = Plan { driver: DriverChoice::Auto, ..Plan::before(([127, 0, 0, 1], 1).into()) };
    let [(old, old_work, _), (new, new_work, _)] =
        ["old", "new"].map(|dir| Rig::prepare(&folder.path().join(dir), &plan));
    let result = driver::run(plan.driver, |kind| async move {
        let begin =
            |work: UnstartedSender| work.begin(kind, Default::default()).expect("a loop takes it");
        let (old, new) = (begin(old_work), begin(new_work));
        let senders = CoreSenders::default();
        senders.add(old.handle());
        senders.add(new.handle());
        senders.remove(&old.handle());
        let is_left = senders.send_pending(EndpointId(0));
        senders.remove(&new.handle());
        (is_left, senders.send_pending(EndpointId(0)), senders.are_gone())
    });
    assert_eq!(result.expect("the driver is there"), (true, false, true));
    old.queue.stop();
    new.queue.stop();
}
