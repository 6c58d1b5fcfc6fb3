//! Two storages without a `delivery` key, of which one is down.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::proxy::evidence::losses;
use crate::proxy::fan::{config, stanza};
use crate::proxy::handover::{now_ms, quick};
use crate::proxy::refused::{fail_over, until_well};
use crate::proxy::storage::*;
use crate::support::*;

fn down() -> (Storage, Arc<AtomicBool>) {
    until_well(|_| Verdict::refuse(503, "down"))
}

fn start(endpoints: &[&Endpoint], keys: &[&str], folder: Folder) -> Rig {
    start_with(&Vec::from_iter(endpoints.iter().map(|it| stanza(it, "", keys))), folder)
}

fn start_with(stanzas: &[String], folder: Folder) -> Rig {
    let config = config("epoll", stanzas, |cli| {
        quick(cli);
        cli.admin = Some("127.0.0.1:0".into());
        cli.hold_dir = Some(folder.path().display().to_string());
    });
    Rig { proxy: Proxy::run(config), folder }
}

fn push(source: &mut Client, at: i64) -> u16 {
    source.ask(&request("a", 1, "", &scrape(&["s0"], at))).status
}

#[test]
fn a_storage_that_is_down_holds_up_no_other_and_gets_its_backlog_in_order() {
    for is_first in [true, false] {
        let (good, (bad, is_well), at) = (Storage::start(|_| Verdict::take()), down(), now_ms());
        let mut endpoints = [&good.endpoint, &bad.endpoint];
        endpoints.rotate_left(usize::from(is_first));
        let rig = start(&endpoints, &[], Folder::new());
        let (mut source, times) = (rig.proxy.connect(), Vec::from_iter(at..at + 7));
        assert!(times[..5].iter().all(|it| push(&mut source, *it) == 204));
        assert_eq!(good.times("s0"), times[..5]);
        rig.await_wrong(&["answers 503", "queue"]);
        is_well.store(true, Ordering::SeqCst);
        assert_eq!(push(&mut source, times[5]), 204);
        until("the queue is empty", || {
            (0..2).all(|it| rig.status()["endpoints"][it]["queue"]["requests"] == 0)
        });
        let queued = rig.count("queue_requests_stored");
        assert_eq!(push(&mut source, times[6]), 204);
        assert_eq!([good.times("s0"), bad.times("s0")], [&times[..]; 2]);
        assert_eq!((rig.count("queue_requests_stored"), losses(&rig)), (queued, vec![]));
        let folder = rig.stop();
        assert_eq!(folder.path().join("queues").read_dir().expect("it is there").count(), 0);
    }
}

#[test]
fn the_sender_keeps_its_request_if_all_are_down_or_the_entries_say_direct() {
    let (good, (bad, _), (other, _)) = (Storage::start(|_| Verdict::take()), down(), down());
    for (first, keys) in [(&other, &[][..]), (&good, &["delivery: direct"])] {
        let rig = start(&[&first.endpoint, &bad.endpoint], keys, Folder::new());
        assert_eq!(push(&mut rig.proxy.connect(), now_ms()), 503);
        assert_eq!(rig.count("queue_requests_stored"), 0);
        rig.stop();
    }
}

#[test]
fn the_backlog_outlasts_a_restart_in_which_the_other_storage_is_removed() {
    let (good, (bad, is_well), at) = (Storage::start(|_| Verdict::take()), down(), now_ms());
    let rig = start(&[&good.endpoint, &bad.endpoint], &[], Folder::new());
    assert_eq!(push(&mut rig.proxy.connect(), at), 204);
    let rig = start(&[&bad.endpoint], &[], rig.stop());
    assert_eq!(push(&mut rig.proxy.connect(), at + 5_000), 204);
    is_well.store(true, Ordering::SeqCst);
    until("both arrive in order", || bad.times("s0") == [at, at + 5_000]);
    rig.stop();
}

#[test]
fn at_a_restart_the_backlog_follows_its_url_or_its_name_and_is_otherwise_listed_once() {
    for (names, keeps_url) in
        [(["old", "new"], true), (["same"; 2], false), (["old", "new"], false)]
    {
        let ([good, other], at) = ([(); 2].map(|()| Storage::start(|_| Verdict::take())), now_ms());
        let (bad, is_well) = down();
        let start = |second: &Storage, name: &str, folder| {
            let named = stanza(&second.endpoint, "", &[&format!("name: {name}")]);
            start_with(&[stanza(&good.endpoint, "", &[]), named], folder)
        };
        let rig = start(&bad, names[0], Folder::new());
        assert_eq!(push(&mut rig.proxy.connect(), at), 204);
        let (folder, heir) = (rig.stop(), if keeps_url { &bad } else { &other });
        is_well.store(true, Ordering::SeqCst);
        let rig = start(heir, names[1], folder);
        if keeps_url || names[0] == names[1] {
            until("it arrives", || heir.times("s0") == [at]);
            assert!(losses(&rig).is_empty());
            rig.stop();
        } else {
            let rig = start(heir, names[1], rig.stop());
            assert_eq!(losses(&rig), ["dropped"]);
            assert_eq!(
                (rig.status()["losses"][0]["requests"].as_u64(), heir.requests()),
                (Some(1), 0)
            );
            rig.stop();
        }
    }
}

#[test]
fn held_samples_reach_the_healthy_storage_once() {
    let (bad, is_well) = until_well(|got| match got.has("held") {
        true => Verdict::refuse(503, "down"),
        false => Verdict::take(),
    });
    let (good, at) = (Storage::start(|_| Verdict::take()), now_ms());
    let rig = start(&[&good.endpoint, &bad.endpoint], &[], Folder::new());
    let _new = fail_over(&rig.proxy, "", &[scrape(&["held"], at)]);
    until("it is retried from the queue", || rig.count("queue_retries") > 1);
    is_well.store(true, Ordering::SeqCst);
    until("it arrives", || bad.times("held") == [at]);
    assert_eq!(good.times("held"), [at]);
    rig.stop();
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits 15 s")]
fn a_storage_that_hangs_is_not_awaited_until_its_timeout() {
    let good = Storage::start(|_| Verdict::take());
    let mute = Endpoint::raw(|mut stream, _| _ = std::io::copy(&mut stream, &mut std::io::sink()));
    let rig = start(&[&good.endpoint, &mute], &["remote_timeout: 10m"], Folder::new());
    let stream = std::net::TcpStream::connect(rig.proxy.address).expect("it listens");
    let (mut source, at) = (Client::over(stream), now_ms());
    for at in [at, at + 1] {
        assert_eq!(source.ask(&request("a", 1, "", &scrape(&["s0"], at))).status, 204);
    }
    assert_eq!(good.times("s0"), [at, at + 1]);
}
