//! A storage that refuses requests: each answer costs what the storage means by it, and no more.

use std::io::Write as _;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::proxy::admin::{admin, get, text, with_admin};
use crate::proxy::completeness::await_status;
use crate::proxy::evidence::losses;
use crate::proxy::fan::{before_all, stanza};
use crate::proxy::handover::{await_hand_overs, now_ms, quick};
use crate::proxy::relabel::rig_of;
use crate::proxy::storage::*;
use crate::support::*;
use serde_json::json;

/// Longer than a search for refused series would take to give them up.
const OUTAGE: Duration = Duration::from_secs(9);

/// A storage that follows `policy` until the returned flag is set, and takes everything then.
pub fn until_well(
    policy: impl Fn(&Received) -> Verdict + Send + Sync + 'static,
) -> (Storage, Arc<AtomicBool>) {
    let is_well = Arc::new(AtomicBool::new(false));
    let flag = is_well.clone();
    let policy = move |got: &Received| match flag.load(Ordering::SeqCst) {
        true => Verdict::take(),
        false => policy(got),
    };
    (Storage::start(policy), is_well)
}

/// Has a standby hold these messages, ends the promoted source, and returns the standby's connection.
pub fn fail_over(proxy: &Proxy, lines: &str, held: &[Vec<u8>]) -> Client {
    let (mut old, mut new) = (proxy.connect(), proxy.connect());
    let first = scrape(&["first"], now_ms() - 1000);
    assert_eq!(old.ask(&request("old", 2, "", &first)).status, 204);
    for message in [&first].into_iter().chain(held) {
        assert_eq!(new.ask(&request("new", 1, lines, message)).status, 204, "it is held");
    }
    new
}

#[test]
fn series_of_a_receiver_that_is_away_wait_at_their_source_and_cost_no_further_request() {
    let (storage, is_well) = until_well(|got| match got.has("s7") {
        true => {
            Verdict { stores: |it| it.0 != "s7", ..Verdict::refuse(503, "target not available") }
        }
        false => Verdict::take(),
    });
    let rig = Rig::start(&storage, Way::Direct);
    let (mut source, push) =
        (rig.proxy.connect(), request("a", 1, "", &scrape(&names(100), now_ms())));
    assert_eq!(source.ask(&push).status, 503);
    let (began, mut tries) = (Instant::now(), 1);
    while began.elapsed() < OUTAGE {
        assert_eq!(source.ask(&push).status, 503);
        tries += 1;
        sleep(Duration::from_millis(200));
    }
    rig.await_wrong(&["503: target not available", "since 20", "Replica 'a' has been retrying"]);
    let waiting = &rig.status()["endpoints"][0]["waiting"][0];
    let waited = now_ms() - waiting["since"].as_i64().expect("a time");
    assert!(waited >= OUTAGE.as_millis() as i64 - 1000, "{waiting}");
    is_well.store(true, Ordering::SeqCst);
    assert_eq!(source.ask(&push).status, 204);
    assert_eq!((storage.points().len(), storage.requests()), (100, tries + 1));
    assert_eq!(rig.status()["endpoints"][0]["waiting"], serde_json::json!([]));
    rig.stop();
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_storage_that_is_down_but_acknowledges_what_it_drops_costs_a_queue_no_sample() {
    let is_allowed = |got: &Received| got.points.iter().any(|point| point.0.starts_with('s'));
    let (storage, is_well) = until_well(move |got| match is_allowed(got) {
        true => Verdict::refuse(500, "no ingester"),
        false => Verdict::take(),
    });
    let rig = Rig::with(&storage, Way::Queued, Folder::new(), ", max_backoff: 500ms", |_| {});
    let mut source = rig.proxy.connect();
    for at in 1..=3 {
        assert_eq!(source.ask(&request("a", 1, "", &scrape(&names(2), at))).status, 204);
    }
    rig.await_wrong(&["500: no ingester", "of replica 'a'", "front of the queue", "ctl skip"]);
    sleep(OUTAGE * 2);
    is_well.store(true, Ordering::SeqCst);
    until("the queue is empty", || storage.times("s1").contains(&3));
    assert_eq!([storage.times("s0"), storage.times("s1")], [[1, 2, 3]; 2]);
    assert_eq!(storage.points().len(), 6, "the storage has no series of ours");
    rig.stop();
}

#[test]
fn a_replay_is_not_sent_again_after_400_or_409() {
    // The messages are those of Cortex 1.21.1 and Thanos 0.41.
    let answers = [
        (400, "per-user series limit of 19 exceeded"),
        (409, "add 1 samples: out of order sample"),
    ];
    for (status, words) in answers {
        let storage = Storage::start(move |got| match got.has("s0") {
            true => Verdict { stores: |it| it.0 != "s0", ..Verdict::refuse(status, words) },
            false => Verdict::take(),
        });
        let rig = Rig::start(&storage, Way::Direct);
        let held: Vec<_> = (0..3).map(|round| scrape(&names(20), now_ms() + round)).collect();
        let _new = fail_over(&rig.proxy, "", &held);
        await_hand_overs(&rig.proxy, 1);
        assert_eq!((storage.requests(), storage.times("s19").len()), (1 + 3, 3));
        assert_eq!(rig.count("handover_samples_lost"), 60, "the storage does not say how many");
        rig.stop();
    }
}

/// As Prometheus 2.42, it stores nothing of a request with a label twice; nor here of unsorted labels.
fn picky() -> Storage {
    Storage::start(|got| match got.label_names.iter().all(|it| it.is_sorted_by(|a, b| a < b)) {
        true => Verdict::take(),
        false => Verdict::refuse(500, "invalid labels"),
    })
}

fn with_invalid_series(at: i64) -> Vec<u8> {
    let twice = series(&[("__name__", "twice"), ("zone", "a"), ("zone", "b")], at);
    let unsorted = series(&[("zone", "a"), ("__name__", "unsorted")], at);
    [scrape(&["before"], at), twice, unsorted, scrape(&["behind"], at)].concat()
}

fn assert_only_the_invalid_series_is_lost(storage: &Storage, rig: &Rig, at: i64) {
    until("it is counted", || rig.count("samples_refused") == 1);
    let times = ["before", "twice", "unsorted", "behind"].map(|name| storage.times(name));
    assert_eq!(times, [vec![at], vec![], vec![at], vec![at]]);
    let loss = &await_status(&rig.proxy, |it| it["losses"][0].is_object())["losses"][0];
    let told = ["cause", "samples", "words"].map(|key| loss[key].clone());
    assert_eq!(json!(told), json!(["invalid", 1, "storage 'store' answers 500: invalid labels"]));
    assert!(loss["examples"][0].as_str().is_some_and(|it| it.contains("twice")), "{loss}");
}

#[test]
fn an_invalid_series_is_taken_out_after_a_5xx_and_the_rest_is_stored_once() {
    for way in [Way::Direct, Way::Queued] {
        let (storage, at) = (picky(), now_ms());
        let rig = Rig::start(&storage, way);
        let answer = rig.proxy.connect().ask(&request("a", 1, "", &with_invalid_series(at)));
        assert_eq!(answer.status, 204, "{way:?}");
        assert_only_the_invalid_series_is_lost(&storage, &rig, at);
        assert_eq!(storage.requests(), 2);
        rig.stop();
    }
}

#[test]
fn an_invalid_series_does_not_hold_up_a_hand_over() {
    let (storage, at) = (picky(), now_ms());
    let rig = Rig::start(&storage, Way::Direct);
    let _new = fail_over(&rig.proxy, "", &[with_invalid_series(at)]);
    await_hand_overs(&rig.proxy, 1);
    assert_only_the_invalid_series_is_lost(&storage, &rig, at);
    rig.stop();
}

#[test]
fn a_source_that_is_forwarded_unread_gets_past_an_invalid_series_too() {
    let (storage, at) = (picky(), now_ms());
    let (rig, mut source) = unread(&storage);
    assert_eq!(source.ask(&request("a", 1, "", &with_invalid_series(at))).status, 204);
    assert_only_the_invalid_series_is_lost(&storage, &rig, at);
    rig.stop();
}

/// Starts a proxy whose requests go out from where they were read, and returns a connection to it.
pub fn unread(storage: &Storage) -> (Rig, Client) {
    let rig =
        Rig::with(storage, Way::Direct, Folder::new(), "", |cli| cli.merge = Some("off".into()));
    let source = rig.proxy.connect();
    (rig, source)
}

#[test]
fn only_the_endpoint_that_stumbles_over_an_invalid_series_gets_the_request_without_it() {
    let (lenient, picky) = (Storage::start(|_| Verdict::take()), picky());
    let proxy = before_all("auto", &[&lenient.endpoint, &picky.endpoint], quick);
    assert_eq!(proxy.connect().ask(&request("a", 1, "", &with_invalid_series(5))).status, 204);
    assert_eq!((lenient.requests(), lenient.points().len(), picky.points().len()), (1, 4, 3));
    proxy.running.stop();
}

#[test]
fn an_outage_costs_a_sender_of_unsorted_labels_nothing() {
    let (storage, is_well) = until_well(|_| Verdict::refuse(500, "no ingester"));
    let rig = Rig::start(&storage, Way::Queued);
    let unsorted = series(&[("zone", "a"), ("__name__", "unsorted")], 5);
    assert_eq!(rig.proxy.connect().ask(&request("a", 1, "", &unsorted)).status, 204);
    until("it was tried again", || rig.count("queue_retries") > 2);
    is_well.store(true, Ordering::SeqCst);
    until("it arrives", || storage.times("unsorted") == [5]);
    rig.stop();
}

/// Takes up to 7 samples at once, and fails at every fourth request that it would take.
fn small_and_shaky() -> Storage {
    let taken = AtomicU64::new(0);
    Storage::start(move |got| match got.points.len() {
        8.. => Verdict::refuse(413, "too many samples"),
        _ if taken.fetch_add(1, Ordering::SeqCst) % 4 == 3 => Verdict::refuse(429, "slow down"),
        _ => Verdict::take(),
    })
}

#[test]
fn after_413_a_queued_or_held_request_is_halved_and_no_piece_is_stored_twice() {
    for way in [Way::Queued, Way::Direct] {
        let (storage, at) = (small_and_shaky(), now_ms());
        let rig = Rig::start(&storage, way);
        let message = [scrape(&names(20), at), scrape(&names(20), at + 1)].concat();
        let _new = fail_over(&rig.proxy, "", &[message]);
        until("all pieces arrive", || storage.points().len() == 1 + 40);
        names(20).iter().for_each(|name| assert_eq!(storage.times(name), [at, at + 1], "{way:?}"));
        assert_eq!(rig.count("requests_halved"), 7);
        rig.stop();
    }
}

#[test]
fn a_queue_halves_a_request_that_is_too_large_whatever_the_status_says() {
    // The first three are from Cortex 1.21.1, and the last is from Mimir's source.
    for (status, words) in [
        (400, "received message larger than max (209498 vs 100000)"),
        (500, "ResourceExhausted desc = grpc: received message larger than max (15025 vs. 3000)"),
        (429, "ingestion rate limit (5) exceeded while adding 20 samples and 0 metadata"),
        (429, "the tenant exceeded the ingestion burst size limit, set to 10, with 20 items"),
    ] {
        let storage = Storage::start(move |got| match got.points.len() {
            11.. => Verdict::refuse(status, words),
            _ => Verdict::take(),
        });
        let rig = Rig::with(&storage, Way::Queued, Folder::new(), ", max_backoff: 30ms", |_| {});
        let push = request("a", 1, "", &scrape(&names(20), now_ms()));
        assert_eq!(rig.proxy.connect().ask(&push).status, 204);
        until(words, || storage.points().len() == 20);
        assert_eq!((rig.count("requests_halved"), &rig.status()["losses"]), (1, &json!([])));
        rig.stop();
    }
}

#[test]
fn a_storage_that_calls_everything_too_large_is_not_asked_for_each_sample() {
    let storage = Storage::start(|_| Verdict::refuse(413, "too many samples"));
    let rig = Rig::start(&storage, Way::Queued);
    assert_eq!(rig.proxy.connect().ask(&request("a", 1, "", &scrape(&names(2000), 1))).status, 204);
    until("it is given up", || rig.count("queue_requests_rejected") == 1);
    assert!(storage.requests() < 60, "{}", storage.requests());
    rig.stop();
}

#[test]
fn a_replay_keeps_the_pause_that_a_429_asks_for() {
    let tries: Arc<Mutex<Vec<Instant>>> = Arc::default();
    let record = tries.clone();
    let storage = Storage::start(move |got| {
        let mut tries = record.lock().expect("no test panics in here");
        tries.extend(got.has("held").then(Instant::now));
        match tries.len() {
            1 => Verdict::refuse_with(429, "Retry-After: 2\r\n", "slow down"),
            _ => Verdict::take(),
        }
    });
    let rig = Rig::start(&storage, Way::Direct);
    let _new = fail_over(&rig.proxy, "", &[scrape(&["held"], now_ms())]);
    rig.await_wrong(&["429: slow down", "of replica 'new'", "have been buffered"]);
    until("it arrives", || storage.times("held").len() == 1);
    let tries = tries.lock().expect("no test panics in here").clone();
    assert!(tries.len() == 2 && tries[1] - tries[0] >= Duration::from_millis(1990), "{tries:?}");
    rig.stop();
}

#[test]
fn a_source_that_is_forwarded_unread_keeps_fresh_samples_through_a_rate_limit() {
    let storage = Storage::start(|got| match got.has("s0") {
        true => Verdict::refuse(429, "ingestion rate limit (10) exceeded"),
        false => Verdict::take(),
    });
    let (rig, mut source) = unread(&storage);
    let mut push = |at| source.ask(&request("old", 1, "", &scrape(&["s0"], at))).status;
    assert_eq!([0, -70_000, 600_000].map(|it| push(now_ms() + it)), [503, 429, 429]);
    rig.stop();
}

#[test]
fn an_empty_body_that_gets_400_is_no_loss_and_any_other_is() {
    let endpoint = Endpoint::start(|_| Verdict::refuse(400, "snappy: corrupt input").answer);
    let storage = Storage::start(|_| Verdict::take());
    let queued = Rig::start(&storage, Way::Queued);
    for rig in [rig_of(&[stanza(&endpoint, "", &[])]), queued] {
        for body in [&b""[..], b"\xff"] {
            let write = remote_write("a", 1, "prometheus.WriteRequest", body);
            assert_eq!(rig.proxy.connect().ask(&write).status, 400);
            until("only that is listed", || losses(&rig).len() == body.len());
        }
        assert_eq!(rig.status()["losses"][0]["requests"], 1);
        rig.stop();
    }
}

#[test]
fn a_source_hears_of_one_endpoints_pause_though_another_has_failed_worse() {
    let busy = Storage::start(|_| Verdict::refuse_with(429, "Retry-After: 17\r\n", "slow down"));
    let down = Storage::start(|_| Verdict::refuse(500, "down"));
    let proxy = before_all("auto", &[&down.endpoint, &busy.endpoint], quick);
    let answer = proxy.connect().ask(&request("a", 1, "", &scrape(&["up"], 1)));
    assert!(answer.status == 503 && answer.head.contains("Retry-After: 17\r\n"), "{}", answer.head);
    proxy.running.stop();
}

#[test]
fn an_endpoints_error_message_is_reported_when_its_body_comes_later_than_its_head() {
    let late = [
        ("Content-Length: 10", "late words"),
        ("Transfer-Encoding: chunked", "a\r\nlate words\r\n0\r\n\r\n"),
        ("Connection: close", "late words"),
    ];
    for (framing, body) in late {
        let endpoint = Endpoint::raw(move |mut stream, connection| {
            read_request(&mut stream, &mut Vec::new(), connection);
            let _ = write!(stream, "HTTP/1.1 400 Bad Request\r\n{framing}\r\n\r\n");
            sleep(Duration::from_millis(300));
            let _ = stream.write_all(body.as_bytes());
        });
        let proxy = with_admin(&endpoint);
        let answer = proxy.connect().ask(&request("a", 1, "", &scrape(&["up"], 1)));
        assert_eq!((answer.status, text(&answer)), (400, "late words".to_owned()), "{framing}");
        let status = text(&get(&mut admin(&proxy), "/status"));
        assert!(status.contains("answers 400: late words"), "{framing}: {status}");
        proxy.running.stop();
    }
}

#[test]
fn an_answer_whose_body_is_later_than_the_wait_for_its_error_message_reaches_the_source_whole() {
    on_each_driver(|driver| {
        let endpoint = Endpoint::raw(|mut stream, connection| {
            read_request(&mut stream, &mut Vec::new(), connection);
            let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 9\r\n\r\nvery ");
            sleep(Duration::from_secs(6));
            let _ = stream.write_all(b"late");
        });
        let proxy = Proxy::start(driver, endpoint.address);
        let answer = proxy.connect().ask(&request("a", 1, "", &scrape(&["up"], 1)));
        assert_eq!((answer.status, text(&answer)), (400, "very late".to_owned()));
        proxy.running.stop();
    });
}

#[test]
fn an_operator_skips_the_request_that_blocks_a_queue_and_learns_what_it_held() {
    let refusals: [fn() -> Verdict; 2] = [
        || Verdict::refuse(500, "can't store that"),
        || {
            sleep(PATIENCE);
            Verdict::close()
        },
    ];
    for (refusal, words) in refusals.into_iter().zip(["500: can't store that", "answer in time"]) {
        let storage =
            Storage::start(move |got| if got.has("bad") { refusal() } else { Verdict::take() });
        let rig = Rig::with(&storage, Way::Queued, Folder::new(), "", |cli| {
            cli.remote_timeout = Some("3s".into());
        });
        let (code, said) = rig.ctl(&["skip"]);
        assert!(code == Some(1) && said.contains("no such request"), "{said}");
        let mut source = rig.proxy.connect();
        for names in [&["good", "bad"][..], &["behind"]] {
            assert_eq!(source.ask(&request("a", 1, "", &scrape(names, 1))).status, 204);
        }
        rig.await_wrong(&[words, "highlander ctl skip --endpoint store"]);
        let (code, said) = rig.ctl(&["skip", "--endpoint", "other"]);
        assert!(code == Some(1) && said.contains("These have a queue: store"), "{said}");
        let (code, said) = rig.ctl(&["skip", "--endpoint", "store"]);
        assert_eq!(code, Some(0), "{said}");
        for part in ["of source 'a'", "2 samples of 2 series", "{__name__=\"bad\"}", words] {
            assert!(said.contains(part), "{part} in {said}");
        }
        until("the queue goes on", || storage.times("behind") == [1]);
        assert_eq!((rig.count("queue_requests_skipped"), storage.points().len()), (1, 1));
        let loss = &rig.status()["losses"][0];
        assert_eq!(
            json!([loss["cause"], loss["samples"], loss["group"]]),
            json!(["dropped", 2, ""])
        );
        rig.stop();
    }
}
