//! An endpoint that answers 500, for ever, to one series, or breaks or hangs over it: everything else arrives.

use std::time::Duration;

use highlander::cli::Cli;
use highlander::runtime::metrics::Counter;
use highlander::wire::remote_write::snappy;
use highlander::wire::remote_write::v1::{Sample, WriteRequestBuilder};

use crate::proxy::fan::{before_all, quick};
use crate::proxy::handover::{await_hand_overs, now_ms};
use crate::support::*;

/// A request with a sample of each of these series.
fn request(source: &str, weight: u64, series: &[&str]) -> Vec<u8> {
    let mut builder = WriteRequestBuilder::new();
    for name in series {
        builder.push(&[("__name__", name)], &[Sample { value: 1.0, timestamp_ms: now_ms() }]);
    }
    let body = snappy::encode(&builder.finish()).expect("it is small");
    remote_write(source, weight, "prometheus.WriteRequest", &body)
}

fn has(got: &Got, series: &str) -> bool {
    let message = snappy::decode(&got.body, 1 << 20);
    message.is_ok_and(|message| find(&message, series.as_bytes()).is_some())
}

const REFUSAL: &[u8] = b"HTTP/1.1 500 Internal Server Error\r\nContent-Length: 9\r\n\r\nnot twice";
/// As a server whose handler panics. Nothing else tells it from one that is down.
const CLOSED: &[u8] = b"";
/// The rest of this answer never comes.
const HUNG: &[u8] = b"HTTP/1.1 ";

fn refusing() -> Endpoint {
    refusing_with(REFUSAL)
}

fn refusing_with(answer: &'static [u8]) -> Endpoint {
    Endpoint::start(move |got| match has(got, "bad") {
        true => answer.to_vec(),
        false => b"HTTP/1.1 204 No Content\r\n\r\n".to_vec(),
    })
}

fn arrived(endpoint: &Endpoint, series: &str) -> usize {
    endpoint.got().iter().filter(|got| !has(got, "bad") && has(got, series)).count()
}

#[test]
fn a_series_that_the_endpoint_refuses_for_ever_is_dropped_and_the_rest_is_stored_once() {
    for (answer, status) in [(REFUSAL, 500), (CLOSED, 502)] {
        let endpoint = refusing_with(answer);
        let proxy = Proxy::start("auto", endpoint.address);
        let mut source = proxy.connect();
        let bad = request("a", 1, &["first", "bad", "last", "third", "fourth"]);
        assert_eq!(source.ask(&bad).status, status);
        // The source tries again, as each does after a 5xx.
        until("the rest is taken", || {
            std::thread::sleep(Duration::from_millis(200));
            source.ask(&bad).status == 204
        });
        for series in ["first", "last", "third", "fourth"] {
            assert_eq!(arrived(&endpoint, series), 1, "{series}");
        }
        proxy.running.stop();
    }
}

#[test]
fn an_endpoint_that_takes_the_request_gets_no_pieces_of_it() {
    let (all, endpoint) = (Endpoint::storage(), refusing());
    let proxy = before_all("auto", &[&all, &endpoint], |_| {});
    let mut source = proxy.connect();
    let bad = request("a", 1, &["first", "bad", "last"]);
    until("the rest is taken", || {
        std::thread::sleep(Duration::from_millis(200));
        source.ask(&bad).status == 204
    });
    assert_eq!((arrived(&endpoint, "first"), arrived(&endpoint, "last")), (1, 1));
    assert!(all.got().iter().all(|got| has(got, "bad")), "whole requests only");
    proxy.running.stop();
}

#[test]
fn a_hand_over_does_not_wait_for_a_held_series_that_is_refused_for_ever() {
    for answer in [REFUSAL, CLOSED] {
        let endpoint = refusing_with(answer);
        let proxy = Proxy::with("auto", endpoint.address, quick);
        let (mut old, mut new) = (proxy.connect(), proxy.connect());
        assert_eq!(old.ask(&request("old", 2, &["first"])).status, 204);
        assert_eq!(new.ask(&request("new", 1, &["first"])).status, 204);
        let batch = request("new", 1, &["second", "third", "bad", "fourth", "fifth"]);
        assert_eq!(new.ask(&batch).status, 204, "it is held");
        assert_eq!(new.ask(&request("new", 1, &["sixth"])).status, 204, "it is held");
        drop(old);
        await_hand_overs(&proxy, 1);
        for series in ["second", "third", "fourth", "fifth", "sixth"] {
            assert_eq!(arrived(&endpoint, series), 1, "{series}");
        }
        assert_eq!(proxy.running.count(Counter::SamplesLost), 1);
        proxy.running.stop();
    }
}

#[test]
fn what_lies_in_a_queue_behind_such_a_series_arrives() {
    what_lies_behind_arrives(refusing());
    what_lies_behind_arrives(refusing_with(CLOSED));
}

fn what_lies_behind_arrives(endpoint: Endpoint) {
    let folder = Folder::new();
    let config = format!(
        "remote_write:\n- url: http://{}/api/v1/write\n  name: store\n  delivery: queued\n  \
         queue: {{dir: queue, max_size: 1GiB}}\n",
        endpoint.address
    );
    let path = folder.0.join("highlander.yml");
    std::fs::write(&path, config).expect("it is ours");
    let proxy = Proxy::with("auto", endpoint.address, |cli| {
        (cli.remote, cli.config) = (None, Some(path.display().to_string()));
        cli.remote_timeout = Some("3s".into());
    });
    let mut source = proxy.connect();
    for series in [&["first", "bad"][..], &["behind"]] {
        assert_eq!(source.ask(&request("a", 1, series)).status, 204);
    }
    await_arrival(&endpoint, "behind");
    assert_eq!(arrived(&endpoint, "first"), 1);
    proxy.running.stop();
}

/// As Prometheus does, it stores nothing of a request with one bad sample.
const REJECTION: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Length: 12\r\n\r\nout of order";

#[test]
fn of_a_batch_that_is_rejected_after_a_failover_only_the_bad_part_is_lost() {
    let endpoint = refusing_with(REJECTION);
    let proxy = Proxy::with("auto", endpoint.address, quick);
    lose_only_the_bad_part(proxy, &endpoint);
}

#[test]
fn that_holds_for_one_endpoint_of_several_too() {
    let (all, endpoint) = (Endpoint::storage(), refusing_with(REJECTION));
    let proxy = before_all("auto", &[&all, &endpoint], quick);
    lose_only_the_bad_part(proxy, &endpoint);
    let came = all.got().iter().filter(|got| has(got, "second")).count();
    assert_eq!(came, 1, "the other one gets nothing twice");
}

fn lose_only_the_bad_part(proxy: Proxy, endpoint: &Endpoint) {
    let (mut old, mut new) = (proxy.connect(), proxy.connect());
    assert_eq!(old.ask(&request("old", 2, &["first"])).status, 204);
    assert_eq!(new.ask(&request("new", 1, &["first"])).status, 204);
    let batch = request("new", 1, &["second", "third", "bad", "fourth", "fifth"]);
    assert_eq!(new.ask(&batch).status, 204, "it is held");
    drop(old);
    await_hand_overs(&proxy, 1);
    for series in ["second", "third", "fourth", "fifth"] {
        assert_eq!(arrived(endpoint, series), 1, "{series}");
    }
    assert_eq!(proxy.running.count(Counter::SamplesLost), 1);
    proxy.running.stop();
}

/// Waits for longer than [`until`]: a timeout and a whole search come first.
fn await_arrival(endpoint: &Endpoint, series: &str) {
    until("the search begins", || arrived(endpoint, "highlander_probe") > 0);
    until("its first round ends", || arrived(endpoint, "highlander_probe") > 1);
    until(series, || arrived(endpoint, series) == 1);
}

fn with_long_timeout(cli: &mut Cli) {
    quick(cli);
    (cli.remote_timeout, cli.cores) = (Some("10m".into()), Some("1".into()));
}

/// Returns the connection of the new source.
fn hand_over_a_hanging_series(proxy: &Proxy, endpoint: &Endpoint) -> Client {
    let (mut old, mut new) = (proxy.connect(), proxy.connect());
    assert_eq!(old.ask(&request("old", 2, &["first"])).status, 204);
    for series in [&["first"][..], &["second", "bad", "third"], &["bad", "again"], &["behind"]] {
        let before = now_ms();
        until("the next millisecond", || now_ms() > before);
        assert_eq!(new.ask(&request("new", 1, series)).status, 204, "it is held");
    }
    drop(old);
    await_arrival(endpoint, "behind");
    await_hand_overs(proxy, 1);
    assert_eq!(proxy.running.count(Counter::SamplesLost), 2);
    let tries = endpoint.got().iter().filter(|got| has(got, "again")).count();
    assert_eq!((tries, arrived(endpoint, "again")), (1, 1), "the series is left out at once");
    new
}

#[test]
fn a_hand_over_does_not_wait_for_the_timeout_of_one_endpoint_of_several() {
    let (all, endpoint) = (Endpoint::storage(), refusing_with(HUNG));
    let proxy = before_all("auto", &[&all, &endpoint], with_long_timeout);
    hand_over_a_hanging_series(&proxy, &endpoint);
    assert!(all.got().iter().any(|got| has(got, "bad") && has(got, "again")));
    proxy.running.stop();
}

#[test]
fn an_endpoint_that_is_slow_with_everything_gets_a_held_request_once() {
    let endpoint = Endpoint::start(|got| {
        if !has(got, "first") {
            std::thread::sleep(Duration::from_secs(8));
        }
        b"HTTP/1.1 204 No Content\r\n\r\n".to_vec()
    });
    let proxy = Proxy::with("auto", endpoint.address, with_long_timeout);
    let (mut old, mut new) = (proxy.connect(), proxy.connect());
    assert_eq!(old.ask(&request("old", 2, &["first"])).status, 204);
    for series in ["first", "second"] {
        assert_eq!(new.ask(&request("new", 1, &[series])).status, 204, "it is held");
    }
    drop(old);
    await_hand_overs(&proxy, 1);
    assert_eq!(arrived(&endpoint, "second"), 1);
    proxy.running.stop();
}

#[test]
fn a_series_over_which_the_endpoint_hangs_stops_neither_a_hand_over_nor_its_source() {
    let endpoint = refusing_with(HUNG);
    let proxy = Proxy::with("auto", endpoint.address, with_long_timeout);
    let mut new = hand_over_a_hanging_series(&proxy, &endpoint);
    assert_eq!(new.ask(&request("new", 1, &["bad", "live"])).status, 204, "at its first try");
    assert_eq!(["second", "third", "live"].map(|it| arrived(&endpoint, it)), [1; 3]);
    proxy.running.stop();
}

#[test]
fn a_series_over_which_the_endpoint_hangs_does_not_stop_its_queue() {
    what_lies_behind_arrives(refusing_with(HUNG));
}
