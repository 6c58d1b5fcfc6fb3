//! Nothing is dropped on a guess: the scenes in which Highlander can't know that a request is a duplicate.
//! `a` and `b` scrape every 10 s, and push minutes of that within moments.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use highlander::cli::Cli;
use highlander::wire::remote_write::v1::{Sample, WriteRequestBuilder};

use crate::proxy::handover::{long_ago_ms, now_ms};
use crate::proxy::storage::*;
use crate::support::*;

const INTERVAL_MS: i64 = 10_000;

/// A server that scrapes one target.
pub struct Server {
    client: Client,
    name: String,
    weight: u64,
    start: i64,
    /// Further header lines.
    pub lines: &'static str,
}

impl Server {
    pub fn new(rig: &Rig, name: &str, weight: u64, start: i64) -> Server {
        Server { client: rig.proxy.connect(), name: name.into(), weight, start, lines: "" }
    }

    /// Returns `a`, which has the higher weight, and `b`.
    pub fn pair(rig: &Rig, start: i64) -> [Server; 2] {
        [Server::new(rig, "a", 5, start), Server::new(rig, "b", 1, start + 300)]
    }

    pub fn push(&mut self, round: i64) -> Answer {
        let (mut message, timestamp_ms) =
            (WriteRequestBuilder::new(), self.start + round * INTERVAL_MS);
        for name in ["work", "up"] {
            message.push(
                &[("__name__", name), ("instance", "i"), ("job", "j")],
                &[Sample { value: 1.0, timestamp_ms }],
            );
        }
        self.client.ask(&request(&self.name, self.weight, self.lines, &message.finish()))
    }
}

/// Pushes rounds of these servers in turn, and retries as they would.
pub fn play(servers: &mut [Server], rounds: Range<i64>) {
    for round in rounds {
        for server in &mut *servers {
            until("the round is taken", || server.push(round).status == 204);
        }
        // A loop of rounds must not run into the future while it waits for a tick.
        std::thread::sleep(Duration::from_millis(15));
    }
}

pub fn rig_with(storage: &Storage, change: impl FnOnce(&mut Cli)) -> Rig {
    Rig::with(storage, Way::Direct, Folder::new(), "", change)
}

/// Loses no source, however slow the machine is.
pub fn never_lost(cli: &mut Cli) {
    cli.health_expiry = Some("60s".into());
}

/// Loses a silent source within seconds.
pub fn soon_lost(cli: &mut Cli) {
    cli.health_expiry_max = Some("2s".into());
}

pub fn await_silence(rig: &Rig) {
    let groups = &rig.proxy.running.admin_state.groups;
    until("the sources have been lost for long", || !groups.spare_groups().is_empty());
}

/// Returns a storage that responds with the status in the cell, or stores while that is 0.
pub fn switched_storage(words: &'static str) -> (Storage, Arc<AtomicU16>) {
    let status = Arc::new(AtomicU16::new(0));
    let read = status.clone();
    let storage = Storage::start(move |_| match read.load(Ordering::Relaxed) {
        0 => Verdict::take(),
        status => Verdict::refuse(status, words),
    });
    (storage, status)
}

/// Returns the causes of the listed losses, other than silences.
pub fn losses(rig: &Rig) -> Vec<String> {
    let status = rig.status();
    let causes =
        status["losses"].as_array().into_iter().flatten().filter_map(|it| it["cause"].as_str());
    causes.filter(|it| *it != "silence").map(Into::into).collect()
}

pub fn await_note(rig: &Rig, part: &str) {
    until(part, || rig.status()["notes"].to_string().contains(part));
}

fn await_rounds(storage: &Storage, start: i64, rounds: Range<i64>) {
    let stored =
        || Vec::from_iter(storage.times("work").iter().map(|it| (it - start) / INTERVAL_MS));
    until("the last round is stored", || stored().last() == Some(&(rounds.end - 1)));
    assert_eq!(stored(), Vec::from_iter(rounds));
}

fn otlp(query: &str) -> Vec<u8> {
    format!("POST /otlp/v1/metrics?{query} HTTP/1.1\r\nHost: h\r\nContent-Type: application/json\r\nContent-Length: 1\r\n\r\n\0").into_bytes()
}

#[test]
fn a_standbys_backlog_fills_the_time_before_a_new_ledgers_first_backlog() {
    let (storage, start) = (Storage::start(|_| Verdict::take()), now_ms() - 30 * INTERVAL_MS);
    let rig = rig_with(&storage, never_lost);
    let mut pair = Server::pair(&rig, start);
    play(&mut pair[..1], 15..17);
    play(&mut pair[1..], 0..17);
    play(&mut pair, 17..30);
    await_rounds(&storage, start, 0..30);
    assert_eq!(losses(&rig), [""; 0]);
}

#[test]
fn a_span_before_a_fresh_first_request_is_named_as_assumed() {
    let (storage, start) = (Storage::start(|_| Verdict::take()), now_ms() - 30 * INTERVAL_MS);
    let rig = rig_with(&storage, never_lost);
    let mut pair = Server::pair(&rig, start);
    play(&mut pair[..1], 30..31);
    play(&mut pair[1..], 0..31);
    await_note(&rig, "is assumed to be stored");
}

#[test]
fn a_ledger_outlasts_its_sources_and_fills_the_gap_of_the_first_to_return() {
    let (storage, start) = (Storage::start(|_| Verdict::take()), long_ago_ms());
    let rig = rig_with(&storage, soon_lost);
    play(&mut Server::pair(&rig, start), 0..5);
    await_silence(&rig);
    assert_eq!(rig.status()["groups"][0]["series"], 2);
    let mut pair = Server::pair(&rig, start);
    play(&mut pair[1..], 5..6);
    play(&mut pair[..1], 15..16);
    play(&mut pair[1..], 6..16);
    play(&mut pair, 16..20);
    await_rounds(&storage, start, 0..20);
}

#[test]
fn a_silent_group_gives_way_to_a_new_one() {
    let (storage, start) = (Storage::start(|_| Verdict::take()), long_ago_ms());
    let rig = rig_with(&storage, |cli| {
        soon_lost(cli);
        cli.max_groups = Some("1".into());
    });
    play(&mut Server::pair(&rig, start), 0..5);
    await_silence(&rig);
    until("the new group is taken", || {
        Server::new(&rig, "c&highlander_group=new", 1, start).push(5).status == 204
    });
    rig.await_wrong(&["no replica", "ctl retire"]);
}

#[test]
fn a_silent_group_gives_way_when_memory_is_short() {
    let storage = Storage::start(|_| Verdict::take());
    let rig = rig_with(&storage, soon_lost);
    play(&mut Server::pair(&rig, long_ago_ms()), 0..5);
    await_silence(&rig);
    let memory = &rig.proxy.running.admin_state.ledgers.context.memory;
    assert!(memory.taken() > 0);
    memory.set_budget(memory.taken());
    until("its ledger is freed", || memory.taken() == 0);
}

#[test]
fn applications_without_a_weight_are_no_replicas_unless_merging_is_off() {
    for (merge, forwarded) in [("series", 3), ("source", 3), ("off", 1)] {
        let endpoint = Endpoint::storage();
        let proxy = Proxy::with("epoll", endpoint.address, |cli| cli.merge = Some(merge.into()));
        for (name, mut client) in ["a", "b", "c"].map(|it| (it, proxy.connect())) {
            assert_eq!(client.ask(&otlp(&format!("highlander_source={name}"))).status, 204);
        }
        assert_eq!(endpoint.got().len(), forwarded, "{merge}");
    }
}

#[test]
fn applications_beside_a_pair_are_forwarded_unless_they_give_a_weight() {
    for merge in ["series", "off"] {
        let storage = Storage::start(|_| Verdict::take());
        let rig = rig_with(&storage, |cli| {
            never_lost(cli);
            cli.merge = Some(merge.into());
        });
        let mut pair = Server::pair(&rig, now_ms());
        play(&mut pair, 0..1);
        for query in [
            "app=1",
            "app=2&highlander_source=shop",
            "app=3&highlander_source=c&highlander_weight=2",
        ] {
            assert_eq!(rig.proxy.connect().ask(&otlp(query)).status, 204);
        }
        let has = |app| storage.endpoint.got().iter().any(|it| it.head.contains(app));
        assert_eq!(["app=1", "app=2", "app=3"].map(has), [true, true, false], "{merge}");
        rig.await_wrong(&["requests of replica 'c' are discarded"]);
    }
}

#[test]
fn discarded_requests_are_named_and_listed_after_a_failover() {
    let storage = Storage::start(|_| Verdict::take());
    let rig = rig_with(&storage, soon_lost);
    let (mut a, mut b) = (rig.proxy.connect(), rig.proxy.connect());
    let mut push_b =
        || assert_eq!(b.ask(&otlp("highlander_source=b&highlander_weight=1")).status, 204);
    until("the standby is named", || {
        a.ask(&otlp("highlander_source=a&highlander_weight=5"));
        push_b();
        rig.status()["notes"].to_string().contains("replica 'b' are discarded")
    });
    drop(a);
    until("the failover's cost is listed", || {
        push_b();
        losses(&rig) == ["dropped"]
    });
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn machines_whose_targets_only_share_a_name_are_all_stored() {
    for (instance, factor) in [("localhost:9100", 1.0), ("node-exporter:9100", 3.0)] {
        let (storage, start) = (Storage::start(|_| Verdict::take()), long_ago_ms());
        let rig = rig_with(&storage, never_lost);
        let mut machines =
            [("web", 1.0, 0), ("db", factor, 300)].map(|it| (it, rig.proxy.connect()));
        let mut round = 0;
        until("the second machine's rounds are stored", || {
            for ((host, factor, offset), client) in &mut machines {
                let (mut message, timestamp_ms) =
                    (WriteRequestBuilder::new(), start + round * 1000 + *offset);
                let counters =
                    (0..30).map(|it| (format!("c{it}_total"), (1e6 + round as f64) * *factor));
                for (name, value) in counters.chain([("up".into(), 1.0)]) {
                    let labels = [
                        ("__name__", &*name),
                        ("host", *host),
                        ("instance", instance),
                        ("job", "node"),
                    ];
                    message.push(&labels, &[Sample { value, timestamp_ms }]);
                }
                let push = request(host, 0, "", &message.finish());
                until("the round is taken", || client.ask(&push).status == 204);
            }
            round += 1;
            std::thread::sleep(Duration::from_millis(200));
            (0..10).all(|it| storage.times("c0_total").contains(&(start + it * 1000 + 300)))
        });
    }
}

#[test]
fn a_rate_limit_is_a_503_only_for_fresh_samples() {
    let cases = [
        ("ingestion rate limit exceeded", 0, 503),
        ("ingestion rate limit exceeded", now_ms() - long_ago_ms(), 429),
        (THANOS_SERIES_LIMIT, 0, 429),
    ];
    for (words, age_ms, expected) in cases {
        let ((storage, status), start) = (switched_storage(words), now_ms() - age_ms);
        let rig = rig_with(&storage, never_lost);
        let mut pair = Server::pair(&rig, start);
        play(&mut pair, 0..1);
        status.store(429, Ordering::Relaxed);
        assert_eq!(pair[0].push(1).status, expected, "{words}");
        status.store(0, Ordering::Relaxed);
        if expected == 503 {
            play(&mut pair, 1..2);
            await_rounds(&storage, start, 0..2);
            assert_eq!(losses(&rig), [""; 0]);
        }
    }
}

#[test]
fn a_long_retry_after_is_cut_to_the_minute_or_to_15_seconds_beside_another_endpoint() {
    for (endpoints, pauses) in [(1, 20..=60), (2, 1..=15)] {
        let limited = Storage::start(|_| Verdict::refuse_with(429, "Retry-After: 96\r\n", "slow"));
        let well = Storage::start(|_| Verdict::take());
        let stanzas = [&limited, &well].map(|it| crate::proxy::fan::stanza(&it.endpoint, "", &[]));
        let rig = crate::proxy::relabel::rig_of(&stanzas[..endpoints]);
        let answer = Server::new(&rig, "a", 1, now_ms()).push(0);
        let is_asked = pauses.into_iter().any(|it| answer.head.contains(&format!("After: {it}\r")));
        assert!(answer.status == 503 && is_asked, "{answer:?}");
    }
}

#[test]
fn a_source_with_a_higher_weight_is_promoted_only_after_the_failback_delay() {
    let (storage, start) = (Storage::start(|_| Verdict::take()), long_ago_ms());
    let rig = rig_with(&storage, |cli| {
        never_lost(cli);
        cli.failback_delay = Some("3s".into());
    });
    let mut pair = Server::pair(&rig, start);
    play(&mut pair[1..], 0..3);
    let (back, before, mut round) = (Instant::now(), rig.proxy.promotions(), 3);
    until("it is promoted", || {
        play(&mut pair, round..round + 1);
        round += 1;
        rig.proxy.promotions() > before
    });
    // The program's clock is coarser than the test's.
    assert!(back.elapsed() > Duration::from_millis(2_800));
    await_rounds(&storage, start, 0..round);
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits 10 s")]
fn a_pair_does_not_wait_for_the_next_round_of_a_ruler_that_pushed_first() {
    let (storage, start) = (Storage::start(|_| Verdict::take()), now_ms());
    let rig = rig_with(&storage, never_lost);
    let mut ruler = rig.proxy.connect();
    assert_eq!(ruler.ask(&request("ruler", 0, "", &scrape(&["job:work:sum"], start))).status, 204);
    let mut pair =
        [("a", 100), ("b", 400)].map(|(name, later)| Server::new(&rig, name, 0, start + later));
    play(&mut pair, 0..1);
    await_rounds(&storage, start, 0..1);
}

#[test]
fn a_standbys_unreadable_request_is_dropped_with_a_note() {
    let storage = Storage::start(|_| Verdict::take());
    let rig = rig_with(&storage, |cli| {
        soon_lost(cli);
        cli.hold_window = Some("2s".into());
    });
    let mut promoted = Server::new(&rig, "a", 5, now_ms());
    promoted.push(0);
    assert_eq!(rig.proxy.connect().ask(&request("b", 1, "", b"\x0a\xff")).status, 204);
    until("the request is named", || {
        promoted.push(0);
        rig.status()["notes"].to_string().contains("dropped 1 request")
    });
}
