//! A request that waits while its node stops: it is refused only if time runs out.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{sleep, spawn};
use std::time::Duration;

use crate::proxy::handover::now_ms;
use crate::proxy::refused::{fail_over, until_well};
use crate::proxy::storage::*;
use crate::support::*;

/// Stops a proxy in the background, and returns when it takes no more connections.
fn begin_to_stop(proxy: Proxy) -> std::thread::JoinHandle<()> {
    let address = proxy.address;
    let stopping = spawn(move || proxy.running.stop());
    until("it stops listening", || std::net::TcpStream::connect(address).is_err());
    // Some beats, at each of which a waiting request looks at its route.
    sleep(Duration::from_millis(500));
    stopping
}

/// Has a live request wait for a hand-over to a storage that is down until the flag is set.
fn park(shutdown_timeout: &str) -> (Storage, Arc<AtomicBool>, Proxy, Client) {
    let (storage, is_well) = until_well(|got| match got.has("first") {
        true => Verdict::take(),
        false => Verdict::refuse(503, "down"),
    });
    let rig = Rig::with(&storage, Way::Direct, Folder::new(), "", |cli| {
        cli.shutdown_timeout = Some(shutdown_timeout.into());
    });
    let mut new = fail_over(&rig.proxy, "", &[scrape(&["up"], now_ms() - 500)]);
    until("the replay has begun", || storage.requests() > 1);
    new.send(&request("new", 1, "", &scrape(&["up"], now_ms())));
    until("the request waits", || rig.count("requests_parked") == 1);
    (storage, is_well, rig.proxy, new)
}

#[test]
fn a_request_that_waits_for_a_hand_over_is_delivered_by_a_node_that_stops() {
    let (storage, is_well, proxy, mut source) = park("30s");
    let stopping = begin_to_stop(proxy);
    is_well.store(true, Ordering::SeqCst);
    assert_eq!((source.answer().status, storage.times("up").len()), (204, 2));
    stopping.join().expect("it stops");
}

#[test]
fn a_request_that_still_waits_at_the_end_of_the_shutdown_gets_503() {
    let (_storage, _, proxy, mut source) = park("2s");
    let stopping = begin_to_stop(proxy);
    let answer = source.answer();
    assert_eq!((answer.status, &answer.body[..]), (503, &b"highlander: shutting down\n"[..]));
    stopping.join().expect("it stops");
}
