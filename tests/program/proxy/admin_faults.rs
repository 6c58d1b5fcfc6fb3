//! Faults in plain words, as an operator finds them: in the status, in a terminal, in the metrics,
//! and at `/-/ready`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use highlander::wire::remote_write::protocol::Protocol;
use highlander::wire::remote_write::snappy;
use highlander::wire::remote_write::v1::{Sample, WriteRequestBuilder};
use serde_json::Value;

use crate::proxy::actions::{Source, command};
use crate::proxy::admin::*;
use crate::proxy::handover::{await_hand_overs, long_ago_ms, write};
use crate::proxy::storage::series;
use crate::support::*;

/// Some faults take half a minute to be told from a restart.
const FAULT_PATIENCE: Duration = Duration::from_secs(90);

fn status(proxy: &Proxy) -> Value {
    let answer = get(&mut admin(proxy), "/status");
    serde_json::from_slice(&answer.body).expect("it is JSON")
}

fn wrong(proxy: &Proxy) -> Vec<String> {
    let status = status(proxy);
    let texts = status["wrong"].as_array().expect("a list").iter();
    texts.map(|text| text.as_str().expect("a text").to_owned()).collect()
}

/// Does `meanwhile` again and again until a fault contains `part`, and checks that it is counted.
fn await_fault(proxy: &Proxy, kind: &str, part: &str, mut meanwhile: impl FnMut()) {
    let deadline = Instant::now() + FAULT_PATIENCE;
    while !wrong(proxy).iter().any(|text| text.contains(part)) {
        assert!(Instant::now() < deadline, "'{part}' is not in {:?}", wrong(proxy));
        meanwhile();
    }
    assert!(count(proxy, kind) >= 1.0, "{kind}");
}

fn count(proxy: &Proxy, kind: &str) -> f64 {
    let metrics = text(&get(&mut admin(proxy), "/metrics"));
    let sample = format!("highlander_faults{{kind=\"{kind}\"}}");
    value(&metrics, &sample).unwrap_or_else(|| panic!("{sample} in {metrics}"))
}

fn pause() {
    std::thread::sleep(Duration::from_millis(100));
}

fn quick(cli: &mut highlander::cli::Cli) {
    cli.health_tick = Some("200ms".into());
    cli.health_expiry = Some("1s".into());
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_hand_over_that_does_not_end_is_named_and_the_node_is_not_ready_until_it_does() {
    let is_down = Arc::<AtomicBool>::default();
    let down = is_down.clone();
    let endpoint = Endpoint::start(move |_| match down.load(Ordering::Relaxed) {
        true => b"HTTP/1.1 503 No\r\nContent-Length: 0\r\n\r\n".to_vec(),
        false => b"HTTP/1.1 204 No Content\r\n\r\n".to_vec(),
    });
    let proxy = with_admin_and(&endpoint, quick);
    let (mut a, mut b) = (proxy.connect(), proxy.connect());
    let at = long_ago_ms();
    assert_eq!(a.ask(&write("a", 5, Protocol::V1, at, 1.0)).status, 204);
    for step in 0..3 {
        assert_eq!(b.ask(&write("b", 1, Protocol::V1, at + step * 1000, 1.0)).status, 204);
    }
    is_down.store(true, Ordering::Relaxed);
    drop(a);
    let text_of_it = "the failover from 'a' to 'b' has not finished";
    await_fault(&proxy, "slow_handover", text_of_it, pause);
    let answer = get(&mut admin(&proxy), "/-/ready");
    assert_eq!(answer.status, 503);
    assert!(text(&answer).contains("does not accept the buffered samples"), "{answer:?}");
    let address = proxy.running.admin_address().expect("there is one").to_string();
    let (code, text) = command(&address, &["status"]);
    assert!(code == Some(1) && text.contains(&format!("\nwrong: {text_of_it}")), "{text}");
    is_down.store(false, Ordering::Relaxed);
    until("it is ready", || get(&mut admin(&proxy), "/-/ready").status == 200);
    // The node is ready a moment before the thread of hand-overs says that this one goes on.
    until("it is told no more", || !wrong(&proxy).iter().any(|text| text.contains("failover")));
    assert_eq!(count(&proxy, "slow_handover"), 0.0);
    proxy.running.stop();
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn sources_that_get_503_are_named_with_the_limit_that_they_met() {
    let endpoint = Endpoint::storage();
    let proxy = with_admin_and(&endpoint, |cli| {
        (cli.max_groups, cli.max_sources) = (Some("1".into()), Some("2".into()));
        cli.hold_memory = Some("20KiB".into());
    });
    let (mut a, mut b) = (proxy.connect(), proxy.connect());
    let mut at = long_ago_ms();
    let mut push = || {
        at += 100;
        let _ = a.ask(&write("a", 5, Protocol::V1, at, 1.0));
        let _ = b.ask(&write("b", 1, Protocol::V1, at + 300_000, 2.0));
        let _ = proxy.connect().ask(&write("c", 0, Protocol::V1, at, 3.0));
        assert_eq!(proxy.connect().ask(&push_of("other", "", "a")).status, 503);
        std::thread::sleep(Duration::from_millis(10));
    };
    push();
    assert_eq!(wrong(&proxy), Vec::<String>::new(), "one refusal is no fault");
    await_fault(&proxy, "refusals", "some senders get 503 from Highlander: more groups", &mut push);
    let place = "senders get 503 from Highlander: more sources in the group";
    await_fault(&proxy, "refusals", place, &mut push);
    // Its samples are both too far ahead and too many.
    await_fault(&proxy, "refusals", "replica 'b' gets 503 from Highlander", &mut push);
    assert_eq!(get(&mut admin(&proxy), "/-/ready").status, 200, "others are served");
    proxy.running.stop();
}

#[test]
fn a_seat_that_changes_again_and_again_is_named_with_its_sources() {
    let endpoint = Endpoint::storage();
    let proxy = with_admin(&endpoint);
    let mut client = proxy.connect();
    let mut weight = 0;
    await_fault(&proxy, "restless_seat", "again and again between replicas 'a' and 'b'", || {
        weight += 1;
        let source = ["a", "b"][weight % 2];
        let request = format!(
            "POST /w?highlander_source={source}&highlander_weight={weight} HTTP/1.1\r\nHost: a\r\n\
             Content-Length: 1\r\n\r\nx"
        );
        assert_eq!(client.ask(request.as_bytes()).status, 204);
        // The seat is looked at ten times a second.
        std::thread::sleep(Duration::from_millis(250));
    });
    assert!(weight >= 7, "named after {weight} promotions");
    proxy.running.stop();
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_pair_that_has_lost_one_half_says_so_until_that_is_back() {
    let endpoint = Endpoint::storage();
    let proxy = with_admin_and(&endpoint, quick);
    let a = Source::start(&proxy, "a", 5, 1.0);
    let b = Source::start(&proxy, "b", 1, 2.0);
    // Until then a pause of its own may look like its end.
    std::thread::sleep(Duration::from_secs(6));
    assert_eq!(wrong(&proxy), Vec::<String>::new());
    b.stop();
    let gone = "Only 'a' is left, so there is no standby";
    await_fault(&proxy, "lost_standby", gone, pause);
    let b = Source::start(&proxy, "b", 1, 2.0);
    until("it is back", || count(&proxy, "lost_standby") == 0.0);
    assert_eq!(wrong(&proxy), Vec::<String>::new());
    a.stop();
    b.stop();
    proxy.running.stop();
}

#[test]
fn sources_without_common_series_are_named_after_their_first_hand_over() {
    let endpoint = Endpoint::storage();
    let proxy = with_admin_and(&endpoint, quick);
    let (mut a, mut b) = (proxy.connect(), proxy.connect());
    let at = long_ago_ms();
    for (client, name, weight) in [(&mut a, "a", 5), (&mut b, "b", 1)] {
        for step in 0..3 {
            let sample = [Sample { value: 1.0, timestamp_ms: at + step * 1000 }];
            let mut request = WriteRequestBuilder::new();
            request.push(&[("__name__", "up"), ("job", name)], &sample);
            let body = snappy::encode(&request.finish()).expect("a small message");
            let request = remote_write(name, weight, "prometheus.WriteRequest", &body);
            assert_eq!(client.ask(&request).status, 204);
        }
    }
    assert_eq!(wrong(&proxy), Vec::<String>::new(), "nothing has compared them yet");
    drop(a);
    await_hand_overs(&proxy, 1);
    let part = "senders 'a' and 'b' have no series in common";
    await_fault(&proxy, "no_common_series", part, pause);
    assert_eq!(status(&proxy)["handovers"][0]["common_series"], false);
    let (mut a, mut at) = (proxy.connect(), at + 2000);
    until("both have seats of their own, which ends the fault", || {
        at += 1000;
        for (client, name, weight) in [(&mut a, "a", 5), (&mut b, "b", 1)] {
            let body = series(&[("__name__", "up"), ("job", name)], at);
            let body = snappy::encode(&body).expect("a small message");
            client.ask(&remote_write(name, weight, "prometheus.WriteRequest", &body));
        }
        std::thread::sleep(Duration::from_millis(300));
        status(&proxy)["groups"][1].is_object() && count(&proxy, "no_common_series") == 0.0
    });
    proxy.running.stop();
}
