//! Remote write of two sources through a hand-over, seen from outside: the samples that reach the
//! endpoint, and the answers to each source.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::v2::RequestBuilder;
use highlander::runtime::metrics::Counter;
use highlander::wire::remote_write::protocol::Protocol;
use highlander::wire::remote_write::v1::{self, Sample, WriteRequestBuilder};
use highlander::wire::remote_write::{encoding, snappy};

use crate::support::*;

/// Returns a later time at each call of a thread: a second sample of one time would be covered.
pub fn now_ms() -> i64 {
    thread_local!(static LAST: std::cell::Cell<i64> = const { std::cell::Cell::new(0) });
    loop {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
        let now = since.as_millis() as i64;
        if LAST.replace(now) != now {
            return now;
        }
        std::thread::sleep(Duration::from_micros(200));
    }
}

/// Returns a start for scenes that push minutes within moments. It is older than any sender's backlog,
/// for which a new ledger would wait for other sources.
pub fn long_ago_ms() -> i64 {
    now_ms() - 4 * 3_600_000
}

/// A request of `source` with one sample of each of three series.
pub fn write(
    source: &str,
    weight: u64,
    protocol: Protocol,
    timestamp_ms: i64,
    value: f64,
) -> Vec<u8> {
    let sample = [Sample { value, timestamp_ms }];
    let (mut one, mut two) = (WriteRequestBuilder::new(), RequestBuilder::new());
    for series in ["a", "b", "c"] {
        let labels = [("__name__", "up"), ("job", series)];
        one.push(&labels, &sample);
        two.push(&labels, &sample);
    }
    let (message, name) = match protocol {
        Protocol::V1 => (one.finish(), "prometheus.WriteRequest"),
        Protocol::V2 => (two.finish(), "io.prometheus.write.v2.Request"),
    };
    remote_write(source, weight, name, &snappy::encode(&message).expect("a small message"))
}

/// Times and values of series `a` at the endpoint, from version 1 requests.
pub fn stored(endpoint: &Endpoint) -> Vec<(i64, f64)> {
    endpoint.got().iter().flat_map(|got| samples(&got.body)).collect()
}

/// Times and values of series `a` in one body.
pub fn samples(body: &[u8]) -> Vec<(i64, f64)> {
    let mut all = Vec::new();
    if let Ok(body) = encoding::decode(body, 8 << 20) {
        let _ = v1::walk(&body, &mut |series| {
            if series.labels().any(|(_, value)| value == b"a") {
                all.extend(series.samples().map(|it| (it.timestamp_ms, it.value)));
            }
        });
    }
    all
}

pub fn quick(cli: &mut highlander::cli::Cli) {
    cli.health_tick = Some("200ms".into());
    cli.health_expiry = Some("1s".into());
}

/// Waits until `count` hand-overs have ended.
pub fn await_hand_overs(proxy: &Proxy, count: u64) {
    let deadline = Instant::now() + Duration::from_secs(40);
    while proxy.count(Counter::HandOvers) < count {
        assert!(Instant::now() < deadline, "no hand-over");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Scrapes that [`push_pair`] pushes of each source.
pub const PUSHED: i64 = 60;
/// The first scrape of source `a` after it has died.
const BACK: i64 = PUSHED + 25;
const END: i64 = BACK + 4;

/// Pushes scrapes of the sources `a` and `b`, until the node knows how often they come. Returns the
/// time of the first one.
pub fn push_pair(node: &Proxy) -> i64 {
    let start = long_ago_ms();
    push_until_accepted(node, &write("a", 1, Protocol::V1, start, 1.0));
    let (mut a, mut b) = (node.connect(), node.connect());
    for scrape in 1..PUSHED {
        let at = start + scrape * 1000;
        assert_eq!(a.ask(&write("a", 1, Protocol::V1, at, 1.0)).status, 204);
        assert_eq!(b.ask(&write("b", 1, Protocol::V1, at + 300, 2.0)).status, 204);
        std::thread::sleep(Duration::from_millis(100));
    }
    start
}

/// Returns the connection of the last attempt.
fn push_until_accepted(node: &Proxy, request: &[u8]) -> Client {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        let mut client = node.connect();
        if client.ask(request).status == 204 {
            return client;
        }
        assert!(Instant::now() < deadline, "refused for 20 s");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Source `a` is back, and has lost what it had not pushed. Source `b` has kept everything and comes
/// a little later. Nothing may be missing then, or be there twice.
pub fn assert_filled_by_standby(node: &Proxy, endpoint: &Endpoint, start: i64) {
    let push = |source, scrapes: std::ops::Range<i64>, late, value| {
        Vec::from_iter(scrapes.map(|scrape| {
            let at = start + scrape * 1000 + late;
            push_until_accepted(node, &write(source, 1, Protocol::V1, at, value))
        }))
    };
    let answered = || {
        [Counter::Held, Counter::Forwarded, Counter::Relayed, Counter::Refused]
            .map(|it| node.count(it))
    };
    let before = answered();
    // Without a connection, `a` would be lost before a slow `b` is through.
    let _connections = std::thread::scope(|scope| {
        let of_a = scope.spawn(|| push("a", BACK..END, 0, 1.0));
        until("the first is back", || answered() != before);
        std::thread::sleep(Duration::from_millis(700));
        push("b", PUSHED..END, 300, 2.0);
        of_a.join().expect("it is accepted")
    });
    let of_a = |scrape| (start + scrape * 1000, 1.0);
    let of_b = (PUSHED..BACK).map(|scrape| (start + scrape * 1000 + 300, 2.0));
    let due: Vec<_> = (0..PUSHED).map(of_a).chain(of_b).chain((BACK..END).map(of_a)).collect();
    until("the held samples are sent", || stored(endpoint).last() >= due.last());
    assert_eq!(stored(endpoint), due);
}

#[test]
fn after_a_while_without_any_source_the_one_that_kept_its_samples_fills_the_hole() {
    let endpoint = Endpoint::storage();
    let proxy = Proxy::with("epoll", endpoint.address, quick);
    let start = push_pair(&proxy);
    // Both have lost their connections, and then their place.
    std::thread::sleep(Duration::from_secs(2));
    assert_filled_by_standby(&proxy, &endpoint, start);
}

#[test]
fn after_a_restart_together_with_the_promoted_source_the_standby_fills_the_hole() {
    let (endpoint, folder) = (Endpoint::storage(), Folder::new());
    let keeping = |cli: &mut highlander::cli::Cli| {
        quick(cli);
        cli.state = Some(folder.path().join("state").display().to_string());
    };
    let proxy = Proxy::with("epoll", endpoint.address, keeping);
    let start = push_pair(&proxy);
    proxy.running.stop();
    let proxy = Proxy::with("epoll", endpoint.address, keeping);
    assert_filled_by_standby(&proxy, &endpoint, start);
}

#[test]
fn a_standbys_requests_are_sent_on_when_the_promoted_source_dies_and_nothing_twice() {
    on_each_driver(|driver| {
        let endpoint = Endpoint::storage();
        let proxy = Proxy::with(driver, endpoint.address, quick);
        let (mut a, mut b) = (proxy.connect(), proxy.connect());
        let start = long_ago_ms();
        for scrape in 0..10 {
            let at = start + scrape * 1000;
            if scrape < 6 {
                assert_eq!(a.ask(&write("a", 5, Protocol::V1, at, 1.0)).status, 204);
            }
            let held = b.ask(&write("b", 1, Protocol::V1, at + 600, 2.0));
            assert_eq!(held.undated(), "HTTP/1.1 204 No Content\r\n\r\n");
        }
        assert_eq!(stored(&endpoint).len(), 6);
        drop(a);
        await_hand_overs(&proxy, 1);
        assert_eq!(b.ask(&write("b", 1, Protocol::V1, start + 10_600, 2.0)).status, 204);
        let of_a = (0..6).map(|scrape| (start + scrape * 1000, 1.0));
        let of_b = (5..11).map(|scrape| (start + scrape * 1000 + 600, 2.0));
        assert_eq!(stored(&endpoint), of_a.chain(of_b).collect::<Vec<_>>());
        let record = &proxy.history()[0];
        assert_eq!((record.from.as_str(), record.to.as_str()), ("a", "b"));
        assert_eq!((record.cost.replayed, record.cost.lost), (15, 0));
    });
}

#[test]
fn a_held_request_of_version_2_is_answered_with_what_it_carries() {
    on_each_driver(|driver| {
        let endpoint = Endpoint::storage();
        let proxy = Proxy::start(driver, endpoint.address);
        let (mut a, mut b) = (proxy.connect(), proxy.connect());
        assert_eq!(a.ask(&write("a", 5, Protocol::V1, now_ms(), 1.0)).status, 204);
        let held = b.ask(&write("b", 1, Protocol::V2, now_ms(), 2.0));
        for line in
            ["Samples-Written: 3\r\n", "Histograms-Written: 0\r\n", "Exemplars-Written: 0\r\n"]
        {
            assert!(held.head.contains(&format!("X-Prometheus-Remote-Write-{line}")), "{held:?}");
        }
        // An unreadable body is held all the same; its answer cannot say how many samples were
        // written.
        let torn = b.ask(&remote_write("b", 1, "io.prometheus.write.v2.Request", b"torn"));
        assert_eq!(torn.undated(), "HTTP/1.1 204 No Content\r\n\r\n");
        assert_eq!(proxy.count(Counter::Held), 2);
    });
}

#[test]
fn a_body_that_cannot_be_read_is_sent_as_it_is_live_and_in_a_hand_over() {
    on_each_driver(|driver| {
        let endpoint = Endpoint::storage();
        let proxy = Proxy::with(driver, endpoint.address, quick);
        let (mut a, mut b) = (proxy.connect(), proxy.connect());
        let torn = |source, weight, body: &[u8]| {
            remote_write(source, weight, "prometheus.WriteRequest", body)
        };
        assert_eq!(a.ask(&torn("a", 5, b"live")).status, 204);
        assert_eq!(b.ask(&torn("b", 1, b"held")).status, 204);
        drop(a);
        await_hand_overs(&proxy, 1);
        let got = endpoint.got();
        let bodies: Vec<&[u8]> = got.iter().map(|got| got.body.as_slice()).collect();
        assert_eq!(bodies, [b"live".as_slice(), b"held"]);
        assert_eq!(proxy.count(Counter::Unreadable), 2);
    });
}

#[test]
fn a_standby_gets_503_when_there_is_no_room_and_the_promoted_one_goes_on() {
    on_each_driver(|driver| {
        let endpoint = Endpoint::storage();
        let proxy = Proxy::with(driver, endpoint.address, |cli| {
            cli.hold_memory = Some("20KiB".into());
        });
        let (mut a, mut b) = (proxy.connect(), proxy.connect());
        let start = long_ago_ms();
        let mut refused = 0;
        for scrape in 0..200 {
            let at = start + scrape * 100;
            assert_eq!(a.ask(&write("a", 5, Protocol::V1, at, 1.0)).status, 204);
            // The standby is so far ahead that nothing of it is covered.
            let answer = b.ask(&write("b", 1, Protocol::V1, at + 30_000, 2.0));
            if answer.status == 503 {
                assert!(answer.head.contains("Retry-After: "), "{answer:?}");
                refused += 1;
            } else {
                assert_eq!(answer.status, 204);
            }
        }
        assert!(refused > 50, "{refused}");
        assert_eq!(proxy.count(Counter::HoldRefused), refused);
        assert_eq!(stored(&endpoint).len(), 200);
    });
}

#[test]
fn after_a_restart_the_group_waits_for_its_promoted_source() {
    on_each_driver(|driver| {
        let endpoint = Endpoint::storage();
        let folder = Folder::new();
        let file = folder.path().join("state");
        let keeping = |cli: &mut highlander::cli::Cli| {
            quick(cli);
            cli.state = Some(file.display().to_string());
        };
        let proxy = Proxy::with(driver, endpoint.address, keeping);
        let mut a = proxy.connect();
        assert_eq!(a.ask(&write("a", 1, Protocol::V1, now_ms(), 1.0)).status, 204);
        let deadline = Instant::now() + PATIENCE;
        while !std::fs::read_to_string(&file).is_ok_and(|text| text.contains("named\ta")) {
            assert!(Instant::now() < deadline, "nobody wrote it down");
            std::thread::sleep(Duration::from_millis(20));
        }
        proxy.running.stop();
        let proxy = Proxy::with(driver, endpoint.address, keeping);
        let (mut a, mut b) = (proxy.connect(), proxy.connect());
        assert_eq!(b.ask(&write("b", 50, Protocol::V1, now_ms(), 2.0)).status, 503);
        assert_eq!(a.ask(&write("a", 1, Protocol::V1, now_ms(), 1.0)).status, 204);
        assert_eq!(b.ask(&write("b", 50, Protocol::V1, now_ms(), 2.0)).status, 204);
        assert_eq!(stored(&endpoint).len(), 2, "b is held");
    });
}

#[test]
fn a_source_promoted_just_before_the_end_is_written_down() {
    on_each_driver(|driver| {
        let endpoint = Endpoint::storage();
        let folder = Folder::new();
        let file = folder.path().join("state");
        let proxy = Proxy::with(driver, endpoint.address, |cli| {
            cli.state = Some(file.display().to_string());
            // The test ends before the first tick.
            cli.health_tick = Some("1m".into());
            cli.health_expiry = Some("5m".into());
        });
        let mut a = proxy.connect();
        assert_eq!(a.ask(&write("a", 1, Protocol::V1, now_ms(), 1.0)).status, 204);
        proxy.running.stop();
        await_file(&file, "named\ta");
    });
}

#[test]
fn a_promoted_source_that_falls_behind_is_replaced_by_a_fresher_one() {
    on_each_driver(|driver| {
        let endpoint = Endpoint::storage();
        let proxy = Proxy::with(driver, endpoint.address, |cli| cli.max_lag = Some("2s".into()));
        let (mut a, mut b) = (proxy.connect(), proxy.connect());
        let start = now_ms();
        let deadline = Instant::now() + Duration::from_secs(40);
        assert_eq!(a.ask(&write("a", 5, Protocol::V1, start - 1, 1.0)).status, 204);
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            // It must not fall silent while the other one waits for the hand-over.
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) && Instant::now() < deadline {
                    assert_eq!(b.ask(&write("b", 1, Protocol::V1, now_ms(), 2.0)).status, 204);
                    std::thread::sleep(Duration::from_millis(50));
                }
            });
            while proxy.history().is_empty() {
                assert!(Instant::now() < deadline, "it stayed promoted");
                // The source manages to send a tenth of each second.
                let now = now_ms();
                let behind = if now < start + 500 { now } else { start + 500 + (now - start) / 10 };
                assert_eq!(a.ask(&write("a", 5, Protocol::V1, behind, 1.0)).status, 204);
                std::thread::sleep(Duration::from_millis(50));
            }
            is_over.store(true, Ordering::Relaxed);
        });
        let record = &proxy.history()[0];
        assert_eq!((record.to.as_str(), record.cause.to_string().as_str()), ("b", "lag"));
        let stored = stored(&endpoint);
        assert!(stored.is_sorted_by(|one, next| one.0 < next.0), "{stored:?}");
        let gap = stored.windows(2).map(|two| two[1].0 - two[0].0).max();
        assert!(gap < Some(1500), "{gap:?}");
    });
}

#[test]
fn a_lone_source_is_forwarded_unread_and_the_backlog_of_a_new_standby_is_not_stored_again() {
    on_each_driver(|driver| {
        let endpoint = Endpoint::storage();
        let proxy = Proxy::with(driver, endpoint.address, |cli| {
            quick(cli);
            cli.hold_window = Some("3s".into());
        });
        let (mut a, mut b, start) = (proxy.connect(), proxy.connect(), long_ago_ms());
        let mut scrapes = 0;
        let mut push_a = || {
            assert_eq!(
                a.ask(&write("a", 5, Protocol::V1, start + scrapes * 1000, 1.0)).status,
                204
            );
            scrapes += 1;
            // The first timestamp is read four times a second.
            std::thread::sleep(Duration::from_millis(400));
            scrapes
        };
        while proxy.count(Counter::DeliveredDropped) < 8 {
            assert!(push_a() < 100, "it is read for ever");
        }
        let (mut next, mut scrape) = (push_a(), 0);
        while scrape < next + 3 {
            // The backlog waits for a sample of `a` that is read, and only a window of it is taken until then.
            match b.ask(&write("b", 1, Protocol::V1, start + scrape * 1000 + 200, 2.0)).status {
                204 => scrape += 1,
                503 if next < 200 => next = push_a(),
                status => panic!("{status} for scrape {scrape}"),
            }
        }
        let end = push_a();
        drop(a);
        await_hand_overs(&proxy, 1);
        let of_a = (0..end).map(|scrape| (start + scrape * 1000, 1.0));
        let of_b = (end..next + 3).map(|scrape| (start + scrape * 1000 + 200, 2.0));
        assert_eq!(stored(&endpoint), of_a.chain(of_b).collect::<Vec<_>>());
    });
}

#[test]
fn a_clock_that_was_a_minute_ahead_does_not_hide_what_its_successor_says() {
    let endpoint = Endpoint::storage();
    let proxy = Proxy::with("auto", endpoint.address, |cli| {
        cli.health_tick = Some("200ms".into());
        cli.health_expiry = Some("3s".into());
    });
    let (mut ahead, mut right) = (proxy.connect(), proxy.connect());
    for _ in 0..4 {
        let now = now_ms();
        assert_eq!(ahead.ask(&write("ahead", 5, Protocol::V1, now + 60_000, 1.0)).status, 204);
        assert_eq!(right.ask(&write("right", 1, Protocol::V1, now + 300, 2.0)).status, 204);
        // A clock is read once a second.
        std::thread::sleep(Duration::from_millis(1100));
    }
    drop(ahead);
    let mut say = || {
        let now = now_ms();
        assert_eq!(right.ask(&write("right", 1, Protocol::V1, now, 3.0)).status, 204);
        now
    };
    let held = say();
    await_hand_overs(&proxy, 1);
    let live = say();
    let of_successor: Vec<i64> =
        stored(&endpoint).iter().filter(|it| it.1 == 3.0).map(|it| it.0).collect();
    assert_eq!(of_successor, [held, live]);
}
