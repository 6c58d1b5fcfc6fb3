//! A storage that keeps a part of a request that it fails, and later answers with a conflict. The
//! messages are those of Thanos 0.41 and 0.42.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::proxy::completeness::await_status;
use crate::proxy::fan::{config, stanza};
use crate::proxy::handover::{now_ms, quick};
use crate::proxy::refused::{fail_over, unread};
use crate::proxy::storage::*;
use crate::support::*;

const UNAVAILABLE: &str = "backing off forward request for endpoint: target not available";
const CONFLICT: &str = "add 1 samples: out of order sample";
/// One of three Receives is down, one has newer samples, and one takes the request.
const SPLIT: &str = "2 errors: add 1 samples: out of order sample; backing off forward request \
                     for endpoint: target not available";

/// Fails the first request with the series `s0`, and answers all later ones with 409.
fn restarting(first: fn() -> Verdict, words: &'static str) -> Storage {
    let tries = AtomicU64::new(0);
    Storage::start(move |got| match got.has("s0").then(|| tries.fetch_add(1, Ordering::SeqCst)) {
        None => Verdict::take(),
        Some(0) => first(),
        Some(_) => Verdict::refuse(409, words),
    })
}

fn unavailable() -> Verdict {
    Verdict::refuse(503, UNAVAILABLE)
}

fn assert_assumed_and_not_lost(proxy: &Proxy) {
    let note = "answered a retry with a conflict";
    let status = await_status(proxy, |it| it["notes"].to_string().contains(note));
    assert_eq!(status["losses"], json!([]));
    assert!(!status["notes"].to_string().contains("only metadata"), "{status}");
}

fn await_loss(proxy: &Proxy) -> serde_json::Value {
    let status = await_status(proxy, |it| it["losses"][0]["cause"] == "rejected");
    status["losses"][0].clone()
}

#[test]
fn a_conflict_in_answer_to_a_senders_retry_is_no_loss_and_one_of_its_next_request_is() {
    for is_read in [true, false] {
        let (storage, at) = (restarting(unavailable, CONFLICT), now_ms() - 1000);
        let rig = if is_read { Rig::start(&storage, Way::Direct) } else { unread(&storage).0 };
        let mut source = rig.proxy.connect();
        let mut push = |name, at| source.ask(&request("a", 1, "", &scrape(&[name], at))).status;
        assert_eq!([push("first", at), push("s0", at), push("s0", at)], [204, 503, 409]);
        assert_assumed_and_not_lost(&rig.proxy);
        assert_eq!(push("s0", at + 500), 409);
        assert_eq!(await_loss(&rig.proxy)["samples"], 1);
        rig.stop();
    }
}

#[test]
fn a_conflict_in_answer_to_the_retry_of_a_queued_or_held_request_is_no_loss() {
    for way in [Way::Queued, Way::Direct] {
        let storage = restarting(unavailable, CONFLICT);
        let rig = Rig::start(&storage, way);
        let _new = fail_over(&rig.proxy, "", &[scrape(&names(3), now_ms())]);
        assert_assumed_and_not_lost(&rig.proxy);
        if way == Way::Queued {
            assert_eq!(rig.count("queue_requests_rejected"), 0);
        }
        assert_eq!(rig.count("handover_samples_lost"), 0);
        rig.stop();
    }
}

#[test]
fn a_request_without_an_answer_may_have_been_stored_too() {
    let storage = restarting(Verdict::close, CONFLICT);
    let rig = Rig::start(&storage, Way::Queued);
    let push = request("a", 1, "", &scrape(&["s0"], now_ms()));
    assert_eq!(rig.proxy.connect().ask(&push).status, 204);
    assert_assumed_and_not_lost(&rig.proxy);
    rig.stop();
}

#[test]
fn a_retry_that_is_too_old_or_follows_a_rate_limit_is_a_loss() {
    let limited = || Verdict::refuse(429, "ingestion rate limit (10) exceeded");
    let too_old = "add 1 samples: out of bounds";
    for storage in [restarting(unavailable, too_old), restarting(limited, CONFLICT)] {
        let rig = Rig::start(&storage, Way::Queued);
        let push = request("a", 1, "", &scrape(&["s0"], now_ms()));
        assert_eq!(rig.proxy.connect().ask(&push).status, 204);
        assert_eq!(await_loss(&rig.proxy)["samples"], 1);
        rig.stop();
    }
}

/// Like [`restarting`], but Prometheus in remote write 1.0, which keeps nothing of a request with a conflict.
fn prometheus(first: fn() -> Verdict) -> Storage {
    let tries = AtomicU64::new(0);
    Storage::start(move |_| match tries.fetch_add(1, Ordering::SeqCst) {
        0 => first(),
        _ => Verdict::refuse(400, "out of order sample\n"),
    })
}

#[test]
fn a_conflict_in_answer_to_a_retry_is_a_loss_if_the_storage_keeps_nothing_of_such_a_request() {
    let storage = prometheus(|| Verdict::refuse(502, "bad gateway"));
    let rig = Rig::start(&storage, Way::Queued);
    let push = request("a", 1, "", &scrape(&names(3), now_ms()));
    assert_eq!(rig.proxy.connect().ask(&push).status, 204);
    assert_eq!(await_loss(&rig.proxy)["samples"], 3);
    rig.stop();
}

#[test]
fn a_conflict_at_the_endpoint_that_had_taken_a_retried_request_is_no_loss() {
    let well = prometheus(Verdict::take);
    let tries = AtomicU64::new(0);
    let shaky = Storage::start(move |_| match tries.fetch_add(1, Ordering::SeqCst) {
        0 => unavailable(),
        _ => Verdict::take(),
    });
    let stanzas = [&well, &shaky].map(|it| stanza(&it.endpoint, "", &[]));
    let proxy = Proxy::run(config("epoll", &stanzas, |cli| {
        quick(cli);
        cli.admin = Some("127.0.0.1:0".into());
    }));
    let (mut source, push) = (proxy.connect(), request("a", 1, "", &scrape(&["s0"], now_ms())));
    assert_eq!([source.ask(&push).status, source.ask(&push).status], [503, 400]);
    assert_assumed_and_not_lost(&proxy);
    proxy.running.stop();
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn held_samples_that_get_a_5xx_for_being_old_do_not_block_their_series() {
    let at = now_ms();
    let storage = Storage::start(move |got| match got.points.contains(&("s0".into(), at)) {
        true => Verdict::refuse(503, SPLIT),
        false => Verdict::take(),
    });
    let rig = Rig::start(&storage, Way::Direct);
    let (mut new, began) = (fail_over(&rig.proxy, "", &[scrape(&["s0"], at)]), Instant::now());
    while storage.times("s0").is_empty() {
        assert!(began.elapsed() < Duration::from_secs(30), "the series is still blocked");
        sleep(Duration::from_millis(500));
        for name in ["s0", "other"] {
            assert_eq!(new.ask(&request("new", 1, "", &scrape(&[name], now_ms()))).status, 204);
        }
    }
    assert!(began.elapsed() > Duration::from_secs(7), "the storage gets its grace");
    assert_eq!(await_loss(&rig.proxy)["samples"], 1);
    rig.stop();
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_sender_does_not_retry_for_ever_behind_samples_that_a_dead_replica_has_left() {
    let at = now_ms();
    let storage = Storage::start(move |got| match got.points.contains(&("s0".into(), at)) {
        true => unavailable(),
        false => Verdict::refuse(500, SPLIT),
    });
    let (rig, mut old) = unread(&storage);
    assert_eq!(old.ask(&request("old", 1, "", &scrape(&["s0"], at))).status, 503);
    let (mut new, began) = (rig.proxy.connect(), Instant::now());
    while new.ask(&request("new", 2, "", &scrape(&["s0"], at - 100))).status != 204 {
        assert!(began.elapsed() < Duration::from_secs(30), "the sender is still blocked");
        sleep(Duration::from_millis(500));
    }
    assert!(began.elapsed() > Duration::from_secs(6), "the storage gets its grace");
    assert_eq!(await_loss(&rig.proxy)["samples"], 1);
    rig.stop();
}
