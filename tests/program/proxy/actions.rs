//! Operator requests to the admin listener: a source is promoted, pinned, unpinned or drained while
//! both push, and no sample is lost.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use highlander::wire::remote_write::protocol::Protocol;
use serde_json::Value;

use crate::proxy::admin::{admin, get, push_of, text, with_admin_and};
use crate::proxy::cluster;
use crate::proxy::handover::{await_hand_overs, now_ms, stored, write};
use crate::support::*;

/// The time between two scrapes.
const SCRAPE: Duration = Duration::from_millis(200);

/// A source that pushes at each scrape until it is stopped; all its samples have one value of its
/// own.
pub struct Source {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Vec<i64>>,
}

impl Source {
    pub fn start(proxy: &Proxy, name: &'static str, weight: u64, value: f64) -> Source {
        let (mut client, stop) = (proxy.connect(), Arc::<AtomicBool>::default());
        let stopped = stop.clone();
        let thread = thread::spawn(move || {
            // All sources scrape at the same times, and none misses one when the machine stalls.
            let (mut pushed, step) = (Vec::new(), SCRAPE.as_millis() as i64);
            let mut at = now_ms() / step * step;
            while !stopped.load(Ordering::Relaxed) {
                let answer = client.ask(&write(name, weight, Protocol::V1, at, value));
                assert_eq!(answer.status, 204, "{name}: {}", answer.head);
                pushed.push(at);
                at += step;
                thread::sleep(Duration::from_millis(u64::try_from(at - now_ms()).unwrap_or(0)));
            }
            pushed
        });
        Source { stop, thread }
    }

    /// Stops the source and returns the times of its samples.
    pub fn stop(self) -> Vec<i64> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("it was never refused")
    }
}

fn post(proxy: &Proxy, path: &str) -> (u16, Value) {
    let request = format!("POST {path} HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n");
    let answer = admin(proxy).ask(request.as_bytes());
    assert!(answer.head.contains("\r\nContent-Type: application/json\r\n"), "{}", answer.head);
    (answer.status, serde_json::from_slice(&answer.body).expect("it is JSON"))
}

fn group(proxy: &Proxy) -> Value {
    let status = get(&mut admin(proxy), "/status");
    let status: Value = serde_json::from_slice(&status.body).expect("it is JSON");
    status["groups"][0].clone()
}

fn await_seat(proxy: &Proxy, promoted: &str, pinned: bool) {
    until(&format!("{promoted} promoted, pinned: {pinned}"), || {
        thread::sleep(Duration::from_millis(20));
        let group = group(proxy);
        group["promoted"] == promoted && group["pinned"] == pinned && group["stage"] == "steady"
    });
}

/// Waits until the endpoint has five more samples of the source with this value.
fn await_stored(endpoint: &Endpoint, value: f64) {
    let count = || stored(endpoint).iter().filter(|it| it.1 == value).count();
    let wanted = count() + 5;
    until("the source is stored", || count() >= wanted);
}

#[test]
fn a_pinned_source_takes_over_without_a_sample_lost_or_doubled() {
    let endpoint = Endpoint::storage();
    let proxy = with_admin_and(&endpoint, |cli| cli.health_tick = Some("200ms".into()));
    let heavy = Source::start(&proxy, "heavy", 50, 1.0);
    await_seat(&proxy, "heavy", false);
    let light = Source::start(&proxy, "light", 5, 2.0);
    until("light is heard", || group(&proxy)["sources"].as_array().map(Vec::len) == Some(2));
    await_stored(&endpoint, 1.0);
    let (status, answer) = post(&proxy, "/-/promote?source=light");
    assert_eq!(status, 409, "{answer}");
    assert!(answer["error"].as_str().is_some_and(|it| it.contains("pin 'light'")), "{answer}");
    let (status, answer) = post(&proxy, "/-/pin?source=light");
    assert_eq!(status, 202, "{answer}");
    await_seat(&proxy, "light", true);
    until("the wish is fulfilled", || group(&proxy)["wish"].is_null());
    let state = group(&proxy);
    assert_eq!(state["sources"][0]["why_not"], "the promoted one is pinned");
    assert_eq!(state["sources"][1]["why_not"], Value::Null);
    assert_eq!(post(&proxy, "/-/pin?source=light").0, 200, "it is already");
    assert_eq!(post(&proxy, "/-/promote?source=heavy").0, 409, "a pin is not passed over");
    await_stored(&endpoint, 2.0);
    assert_eq!(group(&proxy)["promoted"], "light", "the heavier one does not take it back");
    assert_eq!(post(&proxy, "/-/unpin").0, 202);
    // The weight promotes the source again, without an operator.
    await_seat(&proxy, "heavy", false);
    await_hand_overs(&proxy, 2);
    await_stored(&endpoint, 1.0);
    // As before maintenance.
    let (status, answer) = post(&proxy, "/-/drain?source=heavy");
    assert_eq!(status, 202, "{answer}");
    assert!(
        answer["message"].as_str().is_some_and(|it| it.contains("'light' is promoted and pinned"))
    );
    await_seat(&proxy, "light", true);
    assert_eq!(post(&proxy, "/-/drain?source=heavy").0, 200, "it is not promoted");
    await_hand_overs(&proxy, 3);
    await_stored(&endpoint, 2.0);
    let (heavy, light) = (heavy.stop(), light.stop());
    let stored = stored(&endpoint);
    assert!(stored.windows(2).all(|two| two[0].0 < two[1].0), "in order, and none twice");
    // The stored samples come from one source after the other, and at each change from the new
    // one's next sample on.
    let mut runs: Vec<(f64, Vec<i64>)> = Vec::new();
    for (at, value) in stored {
        match runs.last_mut().filter(|(last, _)| *last == value) {
            Some((_, times)) => times.push(at),
            None => runs.push((value, vec![at])),
        }
    }
    assert_eq!(runs.iter().map(|(value, _)| *value).collect::<Vec<_>>(), [1.0, 2.0, 1.0, 2.0]);
    for (value, times) in &runs {
        let pushed = if *value == 1.0 { &heavy } else { &light };
        let from = pushed.iter().position(|at| *at == times[0]).expect("it was pushed");
        assert_eq!(&pushed[from..from + times.len()], times, "nothing is left out of {value}");
    }
    for two in runs.windows(2) {
        let (until, from) = (two[0].1[two[0].1.len() - 1], two[1].1[0]);
        let pushed = if two[1].0 == 1.0 { &heavy } else { &light };
        // A sample nearer than half a scrape is of the round that was delivered.
        let round = until + SCRAPE.as_millis() as i64 / 2;
        let left_out = pushed.iter().filter(|at| **at > round && **at < from).count();
        assert_eq!(left_out, 0, "between {until} and {from}");
    }
    let records = proxy.history();
    assert!(records.iter().all(|record| record.cost.lost == 0));
    let reasons: Vec<String> = records.iter().map(|record| record.cause.to_string()).collect();
    assert_eq!(reasons, ["order", "weight", "order"]);
    proxy.running.stop();
}

#[test]
fn an_impossible_action_is_refused_with_the_reason() {
    let endpoint = Endpoint::storage();
    let proxy = with_admin_and(&endpoint, |_| {});
    assert_eq!(post(&proxy, "/-/promote?source=a").0, 404, "no group is known yet");
    let (mut one, mut two) = (proxy.connect(), proxy.connect());
    assert_eq!(one.ask(&push_of("a", "", "s")).status, 204);
    let (status, answer) = post(&proxy, "/-/promote?source=x%22%3Cb%3E");
    assert_eq!(
        (status, answer["error"].as_str()),
        (404, Some("no such source in group 'a'; there are s"))
    );
    assert_eq!(two.ask(&push_of("b", "t", "s")).status, 204);
    for (path, status, part) in [
        ("/-/promote?source=s", 400, "several groups"),
        ("/-/promote?group=a", 400, "which source?"),
        ("/-/promote?grop=a&source=s", 400, "'grop' is none of"),
        ("/-/promote?group=a&group=b&source=s", 400, "twice"),
        ("/-/promote?group=b&source=s", 404, "group 'b' is not known here"),
        ("/-/unpin?group=a&source=x", 409, "it is 's' that is promoted"),
        ("/-/drain?source=x", 404, "not known here"),
        ("/-/drain?source=s&group=a", 409, "no other replica that is up"),
    ] {
        let (got, answer) = post(&proxy, path);
        let error = answer["error"].as_str().expect("an error");
        assert!(got == status && error.contains(part), "{path}: {got} {error}");
    }
    for (path, part) in [
        ("/-/promote?group=b&tenant=t&source=s", "promoted already"),
        ("/-/unpin?group=a", "nobody is pinned"),
    ] {
        let (status, answer) = post(&proxy, path);
        assert_eq!(status, 200, "{answer}");
        assert!(answer["message"].as_str().is_some_and(|it| it.contains(part)), "{answer}");
    }
    proxy.running.stop();
}

/// Each connection of this Prometheus is a source of its own, and the first that is found may be a
/// standby.
#[test]
fn one_that_has_several_sources_is_drained_as_a_whole() {
    let endpoint = Endpoint::storage();
    let proxy = with_admin_and(&endpoint, |cli| cli.source_identity = Some("connection".into()));
    let (mut one, mut two) = (proxy.connect(), proxy.connect());
    assert_eq!(one.ask(&push_of("a", "", "x")).status, 204);
    assert_eq!(two.ask(&push_of("a", "", "x")).status, 204);
    let names: Vec<String> = group(&proxy)["sources"]
        .as_array()
        .map(|all| all.iter().map(|it| it["name"].to_string()).collect())
        .unwrap_or_default();
    assert_eq!(names, ["\"127.0.0.1\"", "\"127.0.0.1\""]);
    let (status, answer) = post(&proxy, "/-/drain?source=127.0.0.1");
    let error = answer["error"].as_str().unwrap_or_default();
    assert!(status == 409 && error.contains("no other replica that is up"), "{status} {answer}");
    let (status, answer) = post(&proxy, "/-/promote?source=127.0.0.1");
    assert!(status == 409 && answer["error"].to_string().contains("two sources"), "{answer}");
    proxy.running.stop();
}

#[test]
fn nothing_is_steered_by_a_look_or_by_a_page_of_somebody_else() {
    let endpoint = Endpoint::storage();
    let proxy = with_admin_and(&endpoint, |_| {});
    assert_eq!(proxy.connect().ask(&push_of("a", "", "s")).status, 204);
    let mut client = admin(&proxy);
    for path in ["/-/promote", "/-/pin", "/-/unpin", "/-/drain"] {
        let answer = get(&mut client, &format!("{path}?group=a&source=s"));
        assert_eq!(answer.status, 405, "{path}");
        assert!(answer.head.contains("\r\nAllow: POST\r\n"));
    }
    for (origin, status) in [
        ("http://evil.example", 403),
        ("null", 403),
        ("http://a.evil", 403),
        ("http://evil.example:9092", 403),
        ("http://127.0.0.1:9092", 202),
        ("https://127.0.0.1:9092", 200),
        ("http://[::1]:9092", 200),
        ("http://localhost", 200),
    ] {
        // A hostile name may resolve to this proxy: then the page and the requested host are the
        // same.
        let host = match origin.rsplit_once('/') {
            Some((_, host)) if host != "evil.example" && host != "a.evil" => host,
            _ => "a",
        };
        let request = format!(
            "POST /-/pin?group=a HTTP/1.1\r\nHost: {host}\r\nOrigin: {origin}\r\nContent-Length: 0\r\n\r\n"
        );
        let answer = client.ask(request.as_bytes());
        assert_eq!(answer.status, status, "{origin}: {}", text(&answer));
        if status == 202 {
            await_seat(&proxy, "s", true);
        }
    }
    let request = b"POST /-/pin HTTP/1.1\r\nHost: a\r\nContent-Length: 8\r\n\r\nsource=b";
    assert_eq!(client.ask(request).status, 400, "what it says would not be read");
    proxy.running.stop();
}

/// Runs the program and returns its exit code and its output.
pub fn command(admin: &str, args: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_highlander"));
    let output = command.args(args).args(["--admin", admin]).output().expect("it was built");
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8_lossy(&text).into_owned())
}

#[test]
fn a_node_is_looked_at_and_steered_from_a_terminal() {
    let endpoint = Endpoint::storage();
    let proxy = with_admin_and(&endpoint, |_| {});
    let (mut one, mut two) = (proxy.connect(), proxy.connect());
    assert_eq!(one.ask(&push_of("g%201", "", "a")).status, 204);
    assert_eq!(two.ask(&push_of("g%201", "", "b")).status, 204);
    let admin = proxy.running.admin_address().expect("there is one").to_string();
    let (code, text) = command(&admin, &["status"]);
    assert!(code == Some(0) && text.contains("all is well\n"), "{text}");
    assert!(text.contains("group 'g 1': led here, steady\n"), "{text}");
    assert!(text.contains("its weight is the same"), "{text}");
    let (code, text) = command(&admin, &["ctl", "promote", "--source", "b", "--group", "g 1"]);
    assert!(code == Some(0) && text.contains("\ndone after "), "{code:?} {text}");
    assert_eq!(group(&proxy)["promoted"], "b");
    let (code, text) = command(&admin, &["ctl", "pin"]);
    assert!(code == Some(0) && text.contains("'b' is now pinned\n"), "{code:?} {text}");
    let (code, text) = command(&admin, &["ctl", "drain", "--source", "b"]);
    assert!(code == Some(0) && text.contains("'a' is promoted"), "{code:?} {text}");
    assert_eq!(group(&proxy)["promoted"], "a");
    for (args, expected, part) in [
        (&["ctl", "promote", "--source", "x"][..], 1, "no such source"),
        (&["ctl", "demote", "--source", "a"], 2, "'demote' is no command"),
        (&["ctl"], 2, "act"),
    ] {
        let (code, text) = command(&admin, args);
        assert!(code == Some(expected) && text.contains(part), "{args:?}: {code:?} {text}");
    }
    proxy.running.stop();
    let (code, text) = command(&admin, &["status"]);
    assert!(code == Some(1) && text.contains("Is Highlander running with --admin"), "{text}");
}

#[test]
fn another_node_takes_the_lead_when_an_operator_wants_it_and_no_source_notices() {
    let endpoint = Endpoint::storage();
    let ports = cluster::ports(2);
    let nodes = [0, 1].map(|place| {
        Proxy::with("epoll", endpoint.address, |cli| {
            cluster::node(&ports, place)(cli);
            cli.admin = Some("127.0.0.1:0".into());
        })
    });
    let first = write("a", 5, Protocol::V1, now_ms() - 10_000, 1.0);
    assert_eq!(cluster::ask(&nodes[0], &first).status, 204);
    let source = Source::start(&nodes[0], "a", 5, 1.0);
    await_stored(&endpoint, 1.0);
    let leads = |node: &Proxy| group(node)["lead"] == "us";
    // Moves the lead to the other node and back.
    for _ in 0..2 {
        let leader = nodes.iter().position(leads).expect("one of them leads");
        let other = 1 - leader;
        assert_eq!(post(&nodes[other], "/-/handover").0, 200, "it has nothing to give");
        let (status, answer) = post(&nodes[leader], "/-/handover");
        assert_eq!(status, 202, "{answer}");
        until("the other one leads", || {
            thread::sleep(Duration::from_millis(20));
            leads(&nodes[other]) && !leads(&nodes[leader])
        });
        await_stored(&endpoint, 1.0);
    }
    // The source was answered only with 204.
    let pushed = source.stop();
    let stored: Vec<i64> = stored(&endpoint).into_iter().map(|(at, _)| at).collect();
    assert_eq!(stored[1..], pushed, "all of it, in order, and none twice");
    nodes.into_iter().for_each(|node| node.running.stop());
    // A single node has no other to give the lead to.
    let alone = with_admin_and(&endpoint, |_| {});
    assert_eq!(alone.connect().ask(&push_of("g", "", "s")).status, 204);
    assert_eq!(post(&alone, "/-/handover").0, 409);
    assert_eq!(post(&alone, "/-/handover?source=s").0, 400);
    alone.running.stop();
}
