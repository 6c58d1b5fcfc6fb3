//! Shards of replicas that push to one URL, as those of the prometheus-operator do: each shard is stored,
//! and each has its own failover.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use highlander::election::group_view::Cause;
use highlander::runtime::metrics::Counter;
use highlander::wire::remote_write::labels::each_series;
use highlander::wire::remote_write::protocol::Protocol;
use highlander::wire::remote_write::v1::{self, Sample, WriteRequestBuilder};
use highlander::wire::remote_write::{encoding, snappy};

use crate::process::Program;
use crate::proxy::admin::{admin, get};
use crate::proxy::cluster;
use crate::proxy::handover::{await_hand_overs, now_ms};
use crate::support::*;

const ROUND: Duration = Duration::from_millis(500);
/// The series of all sources are known after this.
const PLACED: usize = 30;

struct Pod {
    name: &'static str,
    targets: std::ops::Range<u32>,
    client: Client,
}

/// The result of a rule, which has no `instance`.
const RECORDED: &str = "job:up:count";

impl Pod {
    fn push(&mut self, timestamp_ms: i64) {
        self.push_after(WriteRequestBuilder::new(), timestamp_ms);
    }

    /// Pushes a scrape, and the number of its targets as a rule records it.
    fn push_with_rule(&mut self, timestamp_ms: i64) {
        let mut message = WriteRequestBuilder::new();
        let labels = [("__name__", RECORDED), ("job", "j"), ("prometheus_replica", self.name)];
        message.push(&labels, &[Sample { value: self.targets.len() as f64, timestamp_ms }]);
        self.push_after(message, timestamp_ms);
    }

    fn push_after(&mut self, mut message: WriteRequestBuilder, timestamp_ms: i64) {
        for target in self.targets.clone() {
            let instance = format!("node{target}");
            let labels =
                [("__name__", "up"), ("instance", &instance), ("prometheus_replica", self.name)];
            message.push(&labels, &[Sample { value: 1.0, timestamp_ms }]);
        }
        let body = snappy::encode(&message.finish()).expect("a small message");
        let head = format!(
            "POST /api/v1/write HTTP/1.1\r\nHost: proxy\r\nContent-Length: {}\r\n\
             Content-Encoding: snappy\r\nContent-Type: application/x-protobuf\r\n\r\n",
            body.len()
        );
        let deadline = Instant::now() + PATIENCE;
        loop {
            let answer = self.client.ask(&[head.as_bytes(), &body].concat());
            // Without a leader nobody can take it.
            if answer.status == 204 || Instant::now() >= deadline {
                assert_eq!(answer.status, 204, "{}", answer.head);
                return;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

/// Waits until a round is due, and has all pods push it.
fn push_round(pods: &mut [Pod], start: i64, round: usize) {
    push_round_by(Pod::push, pods, start, round);
}

fn push_round_by(push: fn(&mut Pod, i64), pods: &mut [Pod], start: i64, round: usize) {
    let due = start + (ROUND.as_millis() as usize * round) as i64;
    let wait = u64::try_from(due - now_ms()).unwrap_or(0);
    std::thread::sleep(Duration::from_millis(wait));
    pods.iter_mut().enumerate().for_each(|(place, pod)| push(pod, due + 10 * place as i64));
}

/// The rounds that are stored of each target, counted from `start`.
fn stored(endpoint: &Endpoint, start: i64) -> BTreeMap<String, Vec<i64>> {
    let mut all: BTreeMap<String, Vec<i64>> = BTreeMap::new();
    for got in endpoint.got() {
        let message = encoding::decode(&got.body, 1 << 20).expect("it can be read");
        each_series(Protocol::V1, &message, |labels, newest| {
            assert_eq!(labels.len(), 2, "without the replica's label");
            let instance = String::from_utf8_lossy(labels[1].1).into_owned();
            let newest_ms = newest.expect("it has a sample").at_ms;
            all.entry(instance).or_default().push((newest_ms - start) / ROUND.as_millis() as i64);
        })
        .expect("it can be read");
    }
    all
}

fn status(proxy: &Proxy) -> serde_json::Value {
    let status = get(&mut admin(proxy), "/api/v1/status");
    serde_json::from_slice(&status.body).expect("JSON")
}

fn start(endpoint: &Endpoint) -> Proxy {
    Proxy::run(Proxy::config("auto", endpoint.address, |cli| {
        cli.replica_labels = vec!["prometheus_replica".into()];
        cli.health_tick = Some("200ms".into());
        cli.health_expiry = Some("1s".into());
        cli.admin = Some("127.0.0.1:0".into());
    }))
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_promoted_source_that_has_lost_its_targets_gives_way_and_nothing_of_the_other_is_missing() {
    let endpoint = Endpoint::storage();
    let proxy = start(&endpoint);
    let pod = |(name, targets)| Pod { name, targets, client: proxy.connect() };
    let mut pods: Vec<Pod> = [("a", 0..2), ("b", 0..9)].into_iter().map(pod).collect();
    let (start, mut rounds) = (now_ms(), 0);
    while proxy.count(Counter::HandOvers) == 0 || rounds % 8 != 0 {
        assert!(rounds < 120, "the standby is never promoted: {}", status(&proxy)["wrong"]);
        push_round(&mut pods, start, rounds);
        rounds += 1;
    }
    assert_eq!(status(&proxy)["handovers"][0]["reason"], "coverage");
    let expected: Vec<i64> = (0..rounds as i64).collect();
    for (target, mut rounds) in stored(&endpoint, start) {
        // Between two live sources, one round may have a sample of each.
        assert!(rounds.len() <= expected.len() + 1, "{target}: {rounds:?}");
        rounds.dedup();
        assert_eq!(rounds, expected, "{target}");
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn each_shard_behind_one_url_is_stored_whole_and_has_a_failover_of_its_own() {
    let endpoint = Endpoint::storage();
    let proxy = start(&endpoint);
    let pod = |(name, targets)| Pod { name, targets, client: proxy.connect() };
    let names = [("0-a", 0..5), ("1-a", 5..9), ("0-b", 0..5), ("1-b", 5..9)];
    let mut pods: Vec<Pod> = names.into_iter().map(pod).collect();
    let start = now_ms();
    (0..PLACED).for_each(|round| push_round(&mut pods, start, round));
    let status = status(&proxy);
    let seat = |place: usize| {
        let group = &status["groups"][place];
        let sources = group["sources"].as_array().expect("a list").len();
        (group["group"].as_str(), group["promoted"].as_str(), sources)
    };
    assert_eq!((seat(0), seat(1)), ((Some(""), Some("0-a"), 2), (Some("#2"), Some("1-a"), 2)));
    assert_eq!(status["wrong"], serde_json::json!([]));
    pods.remove(1);
    (PLACED..PLACED + 8).for_each(|round| push_round(&mut pods, start, round));
    await_hand_overs(&proxy, 2);
    (PLACED + 8..PLACED + 12).for_each(|round| push_round(&mut pods, start, round));
    let stored = stored(&endpoint, start);
    assert_eq!(stored.len(), 9);
    let expected: Vec<i64> = (0..PLACED as i64 + 12).collect();
    for (target, rounds) in stored {
        assert_eq!(rounds, expected, "{target}");
    }
}

/// Returns round and value of the stored results of the rule, by the value of their replica label.
fn recorded(endpoint: &Endpoint, start: i64) -> BTreeMap<String, Vec<(i64, f64)>> {
    let mut all: BTreeMap<String, Vec<(i64, f64)>> = BTreeMap::new();
    for got in endpoint.got() {
        let message = encoding::decode(&got.body, 1 << 20).expect("it can be read");
        let walked = v1::walk(&message, &mut |series| {
            if series.labels().any(|it| it == (b"__name__", RECORDED.as_bytes())) {
                let replica = series.labels().find(|it| it.0 == b"prometheus_replica");
                let replica = String::from_utf8_lossy(replica.map_or(b"", |it| it.1));
                let round = |it: Sample| (it.timestamp_ms - start) / ROUND.as_millis() as i64;
                let results = series.samples().map(|it| (round(it), it.value));
                all.entry(replica.into_owned()).or_default().extend(results);
            }
        });
        walked.expect("it can be read");
    }
    all
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn the_results_of_one_rule_in_two_shards_stay_two_series_through_a_failover() {
    let endpoint = Endpoint::storage();
    let proxy = start(&endpoint);
    let pod = |(name, targets)| Pod { name, targets, client: proxy.connect() };
    // The names decide which shard gets the label, and not the order in which they come.
    let names = [("1-a", 5..12), ("0-a", 0..5), ("1-b", 5..12), ("0-b", 0..5)];
    let mut pods: Vec<Pod> = names.into_iter().map(pod).collect();
    let (start, failover) = (now_ms(), PLACED + 4);
    (0..failover).for_each(|round| push_round_by(Pod::push_with_rule, &mut pods, start, round));
    let wrong = status(&proxy)["wrong"].to_string();
    assert!(wrong.contains("those of '1-a' keep their replica label"), "{wrong}");
    assert!(wrong.contains(RECORDED), "{wrong}");
    pods.remove(0);
    let mut rounds = failover..failover + 80;
    let due = |value| Vec::from_iter((PLACED..failover + 6).map(|round| (round as i64, value)));
    let judged = |label: &str| {
        let results = recorded(&endpoint, start).remove(label).unwrap_or_default().into_iter();
        Vec::from_iter(results.filter(|it| (PLACED..failover + 6).contains(&(it.0 as usize))))
    };
    while [judged(""), judged("1-a")] != [due(5.0), due(7.0)] {
        let round = rounds.next().unwrap_or_else(|| panic!("{:?}", recorded(&endpoint, start)));
        push_round_by(Pod::push_with_rule, &mut pods, start, round);
    }
    assert_eq!(Vec::from_iter(recorded(&endpoint, start).into_keys()), ["", "1-a"]);
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_series_without_an_instance_is_stored_once_from_agents_that_share_a_target() {
    let endpoint = Endpoint::storage();
    let proxy = start(&endpoint);
    let pod = |(name, targets)| Pod { name, targets, client: proxy.connect() };
    let mut pods: Vec<Pod> = [("a", 0..20), ("b", 19..39)].into_iter().map(pod).collect();
    let start = now_ms();
    (0..PLACED).for_each(|round| push_round_by(Pod::push_with_rule, &mut pods, start, round));
    assert_eq!(promoted(&proxy), ["a", "b"]);
    let due = Vec::from_iter((0..PLACED as i64).map(|round| (round, 20.0)));
    assert_eq!(recorded(&endpoint, start), [(String::new(), due)].into());
}

/// Promoted sources of a node's groups.
fn promoted(node: &Proxy) -> Vec<String> {
    let status = status(node);
    let groups = status["groups"].as_array().expect("a list").iter();
    groups.filter_map(|group| Some(group["promoted"].as_str()?.to_owned())).collect()
}

/// Has two shards push to a cluster of two nodes in this mode, and ends the leader. Returns the rounds that
/// are stored of each target, and the number that were pushed.
fn change_leader(mode: &str) -> (BTreeMap<String, Vec<i64>>, i64) {
    let endpoint = Endpoint::storage();
    let ports = cluster::ports(2);
    let start_node = |place| {
        Proxy::run(Proxy::config("auto", endpoint.address, |cli| {
            cluster::node(&ports, place)(cli);
            cli.cluster_mode = Some(mode.into());
            cli.replica_labels = vec!["prometheus_replica".into()];
            cli.admin = Some("127.0.0.1:0".into());
        }))
    };
    let mut nodes: Vec<Proxy> = (0..2).map(start_node).collect();
    let reach = |node: &Proxy| {
        let names = [("0-a", 0..5), ("1-a", 5..9), ("0-b", 0..5), ("1-b", 5..9)];
        names.map(|(name, targets)| Pod { name, targets, client: node.connect() })
    };
    let mut pods: Vec<Pod> = nodes.iter().flat_map(reach).collect();
    if mode == "relay" {
        pods.truncate(4);
    }
    let start = now_ms();
    (0..PLACED).for_each(|round| push_round(&mut pods, start, round));
    let (mut pushed, mut leader) = (PLACED, None);
    until("one knows both shards", || {
        push_round(&mut pods, start, pushed);
        pushed += 1;
        leader = nodes.iter().position(|node| promoted(node).len() == 2);
        leader.is_some()
    });
    let leader = leader.expect("it was awaited");
    pods = reach(&nodes[1 - leader]).into();
    nodes.remove(leader).running.stop();
    // To list the series takes ten seconds at least.
    let rounds = pushed + 10;
    (pushed..rounds).for_each(|round| push_round(&mut pods, start, round));
    assert_eq!(promoted(&nodes[0]), ["0-a", "1-a"]);
    (stored(&endpoint, start), rounds as i64)
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn the_next_leader_goes_on_with_all_shards_and_lists_none_of_them_first() {
    let (stored, rounds) = change_leader("relay");
    assert_eq!(stored.len(), 9);
    for (target, stored) in stored {
        assert_eq!(stored, (0..rounds).collect::<Vec<_>>(), "{target}");
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn the_next_leader_of_mirrors_sends_no_more_of_a_further_shard_again_than_of_the_first() {
    let (stored, rounds) = change_leader("mirror");
    let mut repeated = BTreeMap::new();
    for (target, mut stored) in stored {
        let count = stored.len();
        stored.sort_unstable();
        stored.dedup();
        assert_eq!(stored, (0..rounds).collect::<Vec<_>>(), "{target}");
        repeated.insert(target, count - stored.len());
    }
    assert!(repeated["node8"] <= repeated["node0"] + 2, "{repeated:?}");
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_replica_that_comes_while_the_first_seat_is_vacant_is_not_stored_beside_its_partner() {
    let endpoint = Endpoint::storage();
    let proxy = start(&endpoint);
    let pod = |(name, targets)| Pod { name, targets, client: proxy.connect() };
    let mut pods: Vec<Pod> = [("0-a", 0..5), ("1-a", 5..9)].into_iter().map(pod).collect();
    let start = now_ms();
    for round in 0..80 {
        match round {
            // The only source of its shard dies.
            30 => _ = pods.remove(0),
            38 => pods.push(pod(("1-b", 5..9))),
            75 => _ = pods.remove(0),
            _ => {}
        }
        push_round(&mut pods, start, round);
    }
    await_hand_overs(&proxy, 3);
    for (target, rounds) in stored(&endpoint, start) {
        let end = if target.as_str() < "node5" { 30 } else { rounds.len() as i64 };
        assert_eq!(rounds, (0..end).collect::<Vec<_>>(), "{target}");
        assert!(end == 30 || end >= 75, "{target}: {end}");
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn two_seats_whose_sources_come_to_send_the_same_series_become_one() {
    let (endpoint, admin) = (Endpoint::storage(), unused_address());
    let flags = format!(
        "--replica-labels prometheus_replica --health-tick 200ms --health-expiry 1s --cores 2 --admin {admin}"
    );
    let remote = format!("http://{}", endpoint.address);
    let (program, address) = Program::start(&remote, &Vec::from_iter(flags.split(' ')));
    let pod = |(name, targets)| Pod { name, targets, client: Client::connect(address) };
    let mut pods: Vec<Pod> = [("a", 0..5), ("b", 5..9)].into_iter().map(pod).collect();
    let start = now_ms();
    // Series are compared by the proxy's clock, so no number of rounds is sure to be enough.
    let mut rounds = 0..400;
    let mut push_until = |pods: &mut [Pod], is_done: fn(&serde_json::Value) -> bool| loop {
        let status = get(&mut Client::connect(admin), "/api/v1/status").body;
        let status: serde_json::Value = serde_json::from_slice(&status).expect("JSON");
        let groups = &status["groups"];
        let round = rounds.next().unwrap_or_else(|| panic!("{groups}"));
        push_round(pods, start, round);
        if is_done(groups) {
            return round + 1;
        }
    };
    push_until(&mut pods, |groups| groups[1]["promoted"] == "b");
    program.line_with("source 'b' sends other series");
    pods[1].targets = 0..5;
    pods.push(pod(("c", 0..5)));
    let merged = push_until(&mut pods, |groups| {
        groups[0]["promoted"] == "a" && groups[0]["sources"].as_array().map(Vec::len) == Some(3)
    });
    program.line_with("source 'b' now shares its series");
    (merged..merged + 10).for_each(|round| push_round(&mut pods, start, round));
    let expected = Vec::from_iter(merged as i64..merged as i64 + 10);
    for (target, mut rounds) in stored(&endpoint, start).into_iter().take(5) {
        rounds.retain(|round| *round >= merged as i64);
        assert_eq!(rounds, expected, "{target}");
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_standby_whose_series_are_all_renamed_does_not_take_over_as_if_it_had_more() {
    let endpoint = Endpoint::storage();
    let proxy = start(&endpoint);
    let pod = |name| Pod { name, targets: 0..5, client: proxy.connect() };
    let (mut pods, start) = (["a", "b"].map(pod), now_ms());
    push_round(&mut pods[..1], start, 0);
    (1..PLACED).for_each(|round| push_round(&mut pods, start, round));
    pods[1].targets = 5..10;
    (PLACED..3 * PLACED).for_each(|round| push_round(&mut pods, start, round));
    assert_eq!(proxy.running.admin_state.groups.promotions(Cause::Coverage), 0);
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_source_beside_a_slow_ruler_is_stored_whole_as_soon_as_that_one_is_heard_again() {
    let endpoint = Endpoint::storage();
    let proxy = start(&endpoint);
    let pod = |(name, targets)| Pod { name, targets, client: proxy.connect() };
    let (mut ruler, mut pods) = (pod(("ruler", 100..102)), vec![pod(("a", 0..5))]);
    let start = now_ms();
    for round in 0..56 {
        if round % 40 == 0 {
            ruler.push(start + round as i64 * 500);
        }
        push_round(&mut pods, start, round);
    }
    await_hand_overs(&proxy, 1);
    for (target, rounds) in stored(&endpoint, start) {
        let is_ruler = target.starts_with("node10");
        let expected = if is_ruler { vec![0, 40] } else { (0..56).collect() };
        assert_eq!(rounds, expected, "{target}");
    }
}
